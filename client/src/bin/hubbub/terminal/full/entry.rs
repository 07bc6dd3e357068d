//! One entry of a conversation: a message, a notice, the answer to a command, a gap. Pure values; `lay.rs`
//! turns them into rows.

use super::json::{self, Marked};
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
const LARGE: usize = 2 << 10;

/// Bytes of a title, and of all tags and links. A guess: more than anybody reads.
const MAX_AROUND: usize = 2 << 10;

/// Bytes of an entry without its texts, roughly.
const FIXED: usize = size_of::<Entry>() + 48;

/// One thing in a scrollback.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Its id within the scrollback. Later entries have larger ids, except fetched ones.
    pub id: u64,
    /// When the hub accepted it, or when it happened: milliseconds of UTC.
    pub at: i64,
    /// What it is.
    pub what: What,
    /// Whether all of it is shown, however long.
    pub expanded: bool,
}

/// What an entry is.
#[derive(Debug, Clone)]
pub enum What {
    /// Somebody said something.
    Said(Said),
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
pub struct Said {
    /// The sender's name.
    pub from: Box<str>,
    /// The payload, as it was written.
    pub data: Box<RawValue>,
    /// The channel, in conversations that show several.
    pub channel: Option<Box<str>>,
    /// The identity of the message: the server's run and the sequence number.
    pub stamp: Option<(Box<str>, u64)>,
    /// Whether the user sent it.
    pub own: bool,
    /// Whether the user should notice it: it mentions them, or its priority is high.
    pub mention: bool,
    /// From 1 to 5.
    pub priority: u8,
    /// What is shown before the text: the title.
    pub before: Box<str>,
    /// What is shown after the text: tags and links.
    pub after: Box<str>,
    /// The formatted text of a large JSON payload, once it was shown.
    pub looks: Looks,
}

/// The formatted text of a payload, and whether it is the expanded form.
pub type Looks = RefCell<Option<(bool, Rc<Marked>)>>;

impl Entry {
    /// Its size in bytes, roughly.
    pub fn cost(&self) -> usize {
        FIXED
            + match &self.what {
                What::Said(said) => {
                    said.from.len() + said.data.get().len() + said.before.len() + said.after.len()
                }
                What::Notice(text) | What::Error(text) | What::Reply(text) | What::Gap(text) => text.len(),
            }
    }

    /// The plain text, for searching and copying.
    pub fn plain(&self) -> Cow<'_, str> {
        match &self.what {
            What::Said(said) => {
                let text = said.text();
                match text.strip_prefix(ME) {
                    Some(done) => Cow::Owned(format!("* {} {done}", said.from)),
                    None => Cow::Owned(format!("{}: {}{text}{}", said.from, said.before, said.after)),
                }
            }
            What::Notice(text) | What::Gap(text) => Cow::Owned(format!("* {text}")),
            What::Error(text) => Cow::Owned(format!("! {text}")),
            What::Reply(text) => Cow::Borrowed(text),
        }
    }
}

/// The prefix of a text that describes an action (XEP-0245).
pub const ME: &str = "/me ";

impl Said {
    /// A message with only its sender and payload.
    pub fn new(from: impl Into<Box<str>>, data: Box<RawValue>) -> Said {
        Said {
            from: from.into(),
            data,
            channel: None,
            stamp: None,
            own: false,
            mention: false,
            priority: DEFAULT_PRIORITY,
            before: "".into(),
            after: "".into(),
            looks: Looks::default(),
        }
    }

    /// A message of a channel.
    pub fn of(message: Message) -> Said {
        let shown = message.notification();
        let before = shown.title.map(|title| format!("{}: ", start(&title))).unwrap_or_default();
        let tags = shown.tags.iter().map(|tag| format!(" #{tag}"));
        let file = shown.attachment.iter().map(|file| show::attachment(file, &message));
        let after: String = tags.chain(file).chain(shown.click.map(|url| format!(" {url}"))).collect();
        let summary = show::binary_summary(&message).and_then(|text| to_raw_value(&text).ok());
        Said {
            priority: shown.priority.unwrap_or(DEFAULT_PRIORITY),
            before: before.into(),
            after: start(&after).into(),
            stamp: (message.seq != TRANSIENT_SEQ).then(|| (message.origin.into(), message.seq)),
            ..Said::new(message.from, summary.unwrap_or(message.data))
        }
    }

    /// The formatted text of an object or array.
    pub fn marked(&self, expanded: bool) -> Rc<Marked> {
        let raw = self.data.get();
        if let Some((_, marked)) = self.looks.borrow().as_ref().filter(|(kept, _)| *kept == expanded) {
            return marked.clone();
        }
        let marked = Rc::new(if expanded { json::expanded(raw) } else { json::folded(raw) });
        if raw.len() >= LARGE {
            *self.looks.borrow_mut() = Some((expanded, marked.clone()));
        }
        marked
    }

    /// The payload as text: a string without its quotes, other JSON as it was written.
    pub fn text(&self) -> Cow<'_, str> {
        wire::string(self.data.get()).unwrap_or(Cow::Borrowed(self.data.get()))
    }
}

/// As much of a text as is shown in one line.
fn start(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_AROUND)]
}

/// A payload of a plain text, for what is said from here.
pub fn payload(text: &str) -> Box<RawValue> {
    let mut raw = Vec::with_capacity(text.len() + 2);
    hubbub_shared::encoding::escape::push_json_string(text, &mut raw);
    let raw = String::from_utf8(raw).expect("quoting keeps UTF-8");
    RawValue::from_string(raw).expect("a quoted text is JSON")
}

/// Parses the hub's time. An invalid one becomes 0.
pub fn millis(at: &str) -> i64 {
    chrono::DateTime::parse_from_rfc3339(at).map(|at| at.timestamp_millis()).unwrap_or_default()
}
