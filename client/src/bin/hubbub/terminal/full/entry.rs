//! One entry of a conversation: a message, a notice, the answer to a command, a gap. Pure values; `lay.rs`
//! turns them into rows.

use super::json::{self, HighlightedText};
use crate::show;
use hubbub_client::Message;
use hubbub_shared::encoding::json as wire;
use hubbub_shared::message::TRANSIENT_SEQ;
use hubbub_shared::notification::DEFAULT_PRIORITY;
use serde_json::value::{to_raw_value, RawValue};
use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;

/// JSON payloads from this size on keep their formatted text: formatting them takes longer than drawing them.
const JSON_CACHE_MIN_BYTES: usize = 2 << 10;

/// Bytes of a title, and of all tags and links. A guess: more than anybody reads.
const MAX_AFFIX_BYTES: usize = 2 << 10;

/// Bytes of an entry without its texts, roughly.
const ENTRY_OVERHEAD: usize = size_of::<Entry>() + 48;

/// One thing in a scrollback.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its id within the scrollback. Later entries have larger ids, except fetched ones.
    pub id: u64,
    /// When the hub accepted it, or when it happened: milliseconds of UTC.
    pub timestamp: i64,
    /// What it is.
    pub kind: EntryKind,
    /// Whether all of it is shown, however long.
    pub expanded: bool,
}

/// What an entry is.
#[derive(Debug, Clone)]
pub enum EntryKind {
    /// Somebody said something.
    Message(ChatMessage),
    /// Something to know.
    Notice(Box<str>),
    /// Something that went wrong.
    Error(Box<str>),
    /// The answer to a command, with its line breaks.
    Reply(Box<str>),
    /// What is missing here, in words.
    Gap(Box<str>),
}

/// What somebody said.
#[derive(Debug, Clone)]
pub struct ChatMessage {
    /// The sender's name.
    pub from: Box<str>,
    /// The payload, as it was written.
    pub data: Box<RawValue>,
    /// The channel, in conversations that show several.
    pub channel: Option<Box<str>>,
    /// The identity of the message: the server's run and the sequence number.
    pub origin_seq: Option<(Box<str>, u64)>,
    /// Whether the user sent it.
    pub own: bool,
    /// Whether the user should notice it: it mentions them, or its priority is high.
    pub mention: bool,
    /// From 1 to 5.
    pub priority: u8,
    /// What is shown before the text: the title.
    pub prefix: Box<str>,
    /// What is shown after the text: tags and links.
    pub suffix: Box<str>,
    /// The formatted text of a large JSON payload, once it was shown.
    pub json_cache: JsonCache,
}

/// The formatted text of a payload, and whether it is the expanded form.
pub type JsonCache = RefCell<Option<(bool, Rc<HighlightedText>)>>;

impl Entry {
    /// Its size in bytes, roughly.
    pub fn size(&self) -> usize {
        ENTRY_OVERHEAD
            + match &self.kind {
                EntryKind::Message(message) => {
                    message.from.len() + message.data.get().len() + message.prefix.len() + message.suffix.len()
                }
                EntryKind::Notice(text) | EntryKind::Error(text) | EntryKind::Reply(text) | EntryKind::Gap(text) => text.len(),
            }
    }

    /// The plain text, for searching and copying.
    pub fn plain_text(&self) -> Cow<'_, str> {
        match &self.kind {
            EntryKind::Message(message) => {
                let text = message.text();
                match text.strip_prefix(ACTION_PREFIX) {
                    Some(action) => Cow::Owned(format!("* {} {action}", message.from)),
                    None => Cow::Owned(format!("{}: {}{text}{}", message.from, message.prefix, message.suffix)),
                }
            }
            EntryKind::Notice(text) | EntryKind::Gap(text) => Cow::Owned(format!("* {text}")),
            EntryKind::Error(text) => Cow::Owned(format!("! {text}")),
            EntryKind::Reply(text) => Cow::Borrowed(text),
        }
    }
}

/// The prefix of a text that describes an action (XEP-0245).
pub const ACTION_PREFIX: &str = "/me ";

impl ChatMessage {
    /// A message with only its sender and payload.
    pub fn new(from: impl Into<Box<str>>, data: Box<RawValue>) -> ChatMessage {
        ChatMessage {
            from: from.into(),
            data,
            channel: None,
            origin_seq: None,
            own: false,
            mention: false,
            priority: DEFAULT_PRIORITY,
            prefix: "".into(),
            suffix: "".into(),
            json_cache: JsonCache::default(),
        }
    }

    /// A message of a channel.
    pub fn from_message(message: Message) -> ChatMessage {
        let notification = message.notification();
        let prefix = notification.title.map(|title| format!("{}: ", truncate_affix(&title))).unwrap_or_default();
        let tags = notification.tags.iter().map(|tag| format!(" #{tag}"));
        let file = notification.attachment.iter().map(|file| show::attachment(file, &message));
        let suffix: String = tags.chain(file).chain(notification.click.map(|url| format!(" {url}"))).collect();
        let summary = show::binary_summary(&message).and_then(|text| to_raw_value(&text).ok());
        ChatMessage {
            priority: notification.priority.unwrap_or(DEFAULT_PRIORITY),
            prefix: prefix.into(),
            suffix: truncate_affix(&suffix).into(),
            origin_seq: (message.seq != TRANSIENT_SEQ).then(|| (message.origin.into(), message.seq)),
            ..ChatMessage::new(message.from, summary.unwrap_or(message.data))
        }
    }

    /// The formatted text of an object or array.
    pub fn highlighted_json(&self, expanded: bool) -> Rc<HighlightedText> {
        let raw = self.data.get();
        if let Some((_, highlighted)) = self.json_cache.borrow().as_ref().filter(|(cached_expanded, _)| *cached_expanded == expanded) {
            return highlighted.clone();
        }
        let highlighted = Rc::new(if expanded { json::expanded(raw) } else { json::folded(raw) });
        if raw.len() >= JSON_CACHE_MIN_BYTES {
            *self.json_cache.borrow_mut() = Some((expanded, highlighted.clone()));
        }
        highlighted
    }

    /// The payload as text: a string without its quotes, other JSON as it was written.
    pub fn text(&self) -> Cow<'_, str> {
        wire::parse_string(self.data.get()).unwrap_or(Cow::Borrowed(self.data.get()))
    }
}

/// As much of a text as is shown in one line.
fn truncate_affix(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_AFFIX_BYTES)]
}

/// A payload of a plain text, for what is said from here.
pub fn text_payload(text: &str) -> Box<RawValue> {
    let mut raw = Vec::with_capacity(text.len() + 2);
    hubbub_shared::encoding::escape::push_json_string(text, &mut raw);
    let raw = String::from_utf8(raw).expect("quoting keeps UTF-8");
    RawValue::from_string(raw).expect("a quoted text is JSON")
}

/// Parses the hub's time. An invalid one becomes 0.
pub fn parse_timestamp(rfc3339: &str) -> i64 {
    chrono::DateTime::parse_from_rfc3339(rfc3339).map(|time| time.timestamp_millis()).unwrap_or_default()
}
