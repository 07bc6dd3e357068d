//! Scrollback entries: messages, notices, errors, command output and gaps.

use crate::alerts;
use crate::full::text::json::{self, HighlightedText};
use hubbub_client::{Message, MessageId};
use hubbub_console::render;
use hubbub_shared::encoding::json as wire;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::text::delivery::alert_label;
use hubbub_shared::message::alert::{AlertState, is_probe_reading};
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::message::update::{control_event, series_name};
use hubbub_shared::message::{Seq, TRANSIENT_SEQ};
use hubbub_shared::names::display_name;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;

/// Minimum size of a JSON payload whose highlighted text is cached. From this size on, formatting
/// the payload costs more than drawing it.
const JSON_CACHE_MIN_BYTES: usize = 2 << 10;

/// Maximum displayed size of a message's prefix (its title) and of its suffix (all its tags and
/// links).
const MAX_AFFIX_BYTES: usize = 2 << 10;

/// Approximate size of an entry in bytes, excluding its strings.
const ENTRY_OVERHEAD: usize = size_of::<Entry>() + 48;

/// An item in the scrollback.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// Unique within the scrollback and increasing in insertion order. This can differ from display
    /// order, because fetched history is inserted before existing entries.
    pub id: u64,
    /// The time in Unix milliseconds, taken from the hub's clock for a message and from the local
    /// clock otherwise.
    pub timestamp: i64,
    pub kind: EntryKind,
    /// Whether the entry is displayed in full. If not, JSON is folded to one line and long text is
    /// truncated.
    pub expanded: bool,
}

/// The content of an [`Entry`].
#[derive(Debug, Clone)]
pub(crate) enum EntryKind {
    Message(ChatMessage),
    Notice(Box<str>),
    Error(Box<str>),
    /// Multi-line command output.
    Reply {
        text: Box<str>,
        /// Whether it contains the text of stored messages.
        lists_messages: bool,
    },
    /// A marker that describes missed messages.
    Gap(Box<str>),
}

/// A channel message or direct message, prepared for display.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChatMessage {
    /// The sender's name.
    pub from: Box<str>,
    /// The payload as received.
    pub data: Box<RawValue>,
    /// The channel name, set only in conversations for a wildcard pattern.
    pub channel: Option<Box<str>>,
    /// The hub's id. `None` for a direct message that the hub does not store.
    pub id: Option<MessageId>,
    /// The origin (the server or database that numbered the message) and the sequence number, used
    /// to detect gaps. `None` for transient messages and for direct messages that are not stored.
    pub origin_seq: Option<(Box<str>, Seq)>,
    /// The number of messages that are missing directly before this one.
    pub missing_before: u64,
    /// Whether the user has typed it, on any device.
    pub own: bool,
    /// Whether it is included in the conversation's unread count.
    pub unread: bool,
    /// Whether it is the tombstone of a deleted message.
    pub deleted: bool,
    /// Whether it is a probe's reading, which is never unread.
    pub is_reading: bool,
    /// Whether it counts as a mention, by the hub's rule.
    pub mention: bool,
    /// Whether it is a mention, contains a `highlight` word, has a high priority or opens an alert.
    pub important: bool,
    /// For an alert's message or a monitor's ping, whether it should notify the user.
    pub notifies: Option<bool>,
    /// The ID and the current state of the alert that the message is about.
    pub alert: Option<(u64, AlertState)>,
    /// The [`series_name`] of a message that has a key.
    pub series: Option<Box<str>>,
    /// Whether it only removes the earlier message of its series.
    pub is_removal: bool,
    /// The notification priority, from 1 to 5.
    pub priority: u8,
    /// The alert's label and the title, displayed before the payload.
    pub prefix: Box<str>,
    /// Tags, links and the note on an edit or deletion, displayed after the payload.
    pub suffix: Box<str>,
    pub json_cache: JsonCache,
}

/// The most recent rendering of a large JSON payload, and whether it is the expanded form.
pub(crate) type JsonCache = RefCell<Option<(bool, Rc<HighlightedText>)>>;

impl Entry {
    pub(crate) fn message(&self) -> Option<&ChatMessage> {
        match &self.kind {
            EntryKind::Message(message) => Some(message),
            _ => None,
        }
    }

    pub(crate) fn message_mut(&mut self) -> Option<&mut ChatMessage> {
        match &mut self.kind {
            EntryKind::Message(message) => Some(message),
            _ => None,
        }
    }

    /// Returns the hub's id if the entry is a message that has one.
    pub(crate) fn message_id(&self) -> Option<MessageId> {
        self.message()?.id
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn size(&self) -> usize {
        ENTRY_OVERHEAD
            + match &self.kind {
                EntryKind::Message(message) => {
                    message.from.len()
                        + message.data.get().len()
                        + message.prefix.len()
                        + message.suffix.len()
                }
                EntryKind::Notice(text)
                | EntryKind::Error(text)
                | EntryKind::Reply { text, .. }
                | EntryKind::Gap(text) => text.len(),
            }
    }

    /// Returns the unstyled text, for searching and copying.
    pub(crate) fn plain_text(&self) -> Cow<'_, str> {
        match &self.kind {
            EntryKind::Message(message) => {
                let from = display_name(&message.from);
                let text = message.text();
                match text.strip_prefix(ACTION_PREFIX) {
                    Some(action) => Cow::Owned(format!("* {from} {action}")),
                    None => Cow::Owned(format!(
                        "{from}: {}{text}{}",
                        message.prefix, message.suffix
                    )),
                }
            }
            EntryKind::Notice(text) | EntryKind::Gap(text) => Cow::Owned(format!("* {text}")),
            EntryKind::Error(text) => Cow::Owned(format!("! {text}")),
            EntryKind::Reply { text, .. } => Cow::Borrowed(text),
        }
    }
}

/// The prefix that marks a message as an IRC-style action, such as `/me waves` (XEP-0245).
pub(crate) const ACTION_PREFIX: &str = "/me ";

impl ChatMessage {
    /// Creates a message without notification metadata.
    pub(crate) fn new(from: impl Into<Box<str>>, data: Box<RawValue>) -> ChatMessage {
        ChatMessage {
            from: from.into(),
            data,
            priority: DEFAULT_PRIORITY,
            ..ChatMessage::default()
        }
    }

    /// Converts a channel message, extracting its title, tags and links.
    pub(crate) fn from_message(message: Message) -> ChatMessage {
        let notification = message.notification();
        let alert = render::alert_of(&message);
        let label = alert_label(&message.headers).unwrap_or_default();
        let mut prefix = truncate_affix(&label).to_owned();
        if let Some(title) = &notification.title {
            prefix += &format!("{}: ", truncate_affix(&terminal::render(title)));
        }
        let mut suffix = String::new();
        if let Some(file) = &notification.attachment {
            suffix = render::attachment(file, &message);
        }
        suffix += &render::tags_and_links(&message.headers);
        let suffix = truncate_affix(&suffix);
        let deleted_by = message.deleted_by();
        let suffix = match &deleted_by {
            Some(name) if *name == message.from => "(deleted)".to_owned(),
            Some(name) => format!("(deleted by {})", truncate_affix(name)),
            None if message.is_edited() => format!("{suffix} (edited)"),
            None => suffix.to_owned(),
        };
        let summary = render::binary_summary(&message).and_then(|text| to_raw_value(&text).ok());
        ChatMessage {
            priority: notification.priority.unwrap_or(DEFAULT_PRIORITY),
            notifies: alerts::notifies(&message.headers),
            alert,
            series: series_name(&message.channel, &message.from, &message.headers).map(Into::into),
            is_removal: control_event(&message.headers).is_some() && deleted_by.is_none(),
            prefix: prefix.into(),
            suffix: suffix.into(),
            deleted: deleted_by.is_some(),
            is_reading: is_probe_reading(&message.from, message.headers.as_json()),
            id: message.id,
            origin_seq: (message.seq != TRANSIENT_SEQ)
                .then(|| (message.origin.into(), message.seq)),
            ..ChatMessage::new(message.from, summary.unwrap_or(message.data))
        }
    }

    /// Returns the payload as syntax-highlighted JSON.
    pub(crate) fn highlighted_json(&self, expanded: bool) -> Rc<HighlightedText> {
        let raw = self.data.get();
        if let Some((is_expanded, highlighted)) = &*self.json_cache.borrow()
            && *is_expanded == expanded
        {
            return highlighted.clone();
        }
        let highlighted = Rc::new(if expanded {
            json::expanded(raw)
        } else {
            json::folded(raw)
        });
        if raw.len() >= JSON_CACHE_MIN_BYTES {
            *self.json_cache.borrow_mut() = Some((expanded, highlighted.clone()));
        }
        highlighted
    }

    /// Returns the payload as text: the [plain text](terminal::render) of a JSON string, or any
    /// other JSON verbatim.
    pub(crate) fn text(&self) -> Cow<'_, str> {
        match wire::parse_string(self.data.get()) {
            Some(Cow::Borrowed(text)) => terminal::render(text),
            Some(Cow::Owned(text)) => terminal::render(&text).into_owned().into(),
            None => Cow::Borrowed(self.data.get()),
        }
    }
}

/// Returns an id just before `id`, for a range that starts after it and must include `id`.
pub(crate) fn id_before(id: MessageId) -> MessageId {
    MessageId {
        hlc: id.hlc.saturating_sub(1),
        ..id
    }
}

/// Returns an id just after `id`, for a range that ends before it and must include `id`.
pub(crate) fn id_after(id: MessageId) -> MessageId {
    id.offset_by(1)
}

/// Truncates `text` to [`MAX_AFFIX_BYTES`].
fn truncate_affix(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_AFFIX_BYTES)]
}

/// Encodes `text` as a JSON string payload.
pub(crate) fn text_payload(text: &str) -> Box<RawValue> {
    to_raw_value(text).expect("a string is valid JSON")
}

/// Parses an RFC 3339 timestamp into Unix milliseconds, or returns 0 if it is invalid.
pub(crate) fn parse_timestamp(rfc3339: &str) -> i64 {
    chrono::DateTime::parse_from_rfc3339(rfc3339)
        .map(|time| time.timestamp_millis())
        .unwrap_or_default()
}
