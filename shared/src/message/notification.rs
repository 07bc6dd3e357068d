//! The standard notification headers: title, priority, tags, links and attachments.
//!
//! Headers are untrusted input, so invalid values are ignored.

use crate::encoding::lossy;
use crate::encoding::terminal;
use crate::message::headers::Headers;
use mediatype::{MediaType, media_type};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use url::Url;

/// The text that the hub gives a file without one, like ntfy. The file's name follows, if it has one.
pub const FILE_PLACEHOLDER: &str = "You received a file";

/// The names of priorities 1 to 5.
pub const PRIORITIES: [&str; 5] = ["min", "low", "default", "high", "max"];

/// The priority of a message without a `priority` header.
pub const DEFAULT_PRIORITY: u8 = 3;

/// The lowest priority at which a message notifies those who follow its channel at the default level.
pub const URGENT_PRIORITY: u8 = 4;

/// The header that a chat client sets to `true` on messages that its user has typed. Only such a
/// message does not notify its sender, and outlasts a retention that nobody has chosen.
pub const TYPED: &str = "typed";

/// The size in bytes to which the hub shortens a title from another format. The value is ntfy's.
pub const MAX_TITLE_BYTES: usize = 1024;

/// The maximum number of action buttons in a notification.
pub const MAX_ACTIONS: usize = 3;

/// The maximum number of tags parsed per message. The ntfy notification service limits tags to 512
/// bytes in total, which is enough for this many.
const MAX_TAGS: usize = 256;

/// The maximum size of an `actions` header, equal to the limit on the JSON body of an HTTP publish.
/// A larger header is ignored.
const MAX_ACTIONS_BYTES: usize = 64 << 10;

/// The parsed notification headers of a message. Each field's documentation names its header.
#[derive(Debug, Clone, Default)]
pub struct Notification<'a> {
    /// `title`: the heading shown with the text.
    pub title: Option<Cow<'a, str>>,
    /// `priority`: from 1 (min) to 5 (max).
    pub priority: Option<u8>,
    /// `tags`: a comma-separated list.
    pub tags: Vec<String>,
    /// `click`: the URL that opens when the notification is clicked.
    pub click: Option<Cow<'a, str>>,
    /// `icon`: the URL of an image.
    pub icon: Option<Cow<'a, str>>,
    /// `actions`: a JSON list of at most [`MAX_ACTIONS`] [`Action`]s.
    pub actions: Option<Box<RawValue>>,
    /// Whether `content-type` is `text/markdown`.
    pub is_markdown: bool,
    /// `attachment`: the attached file.
    pub attachment: Option<Attachment>,
    /// `sequence`: the key by which the message [replaces](super::update) an earlier one.
    pub sequence: Option<Cow<'a, str>>,
}

/// A file attached to a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attachment {
    /// The file's name.
    pub name: String,
    /// The download URL.
    pub url: String,
    /// The media type, such as `image/png`.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// The file size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// When the download URL expires, in Unix seconds. The hub's own files last as long as their message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
}

/// An action button of a notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Action {
    /// The button's id, unique within the notification.
    pub id: String,
    /// The kind of action.
    pub action: ActionKind,
    /// The button's caption.
    pub label: String,
    /// Whether the button also dismisses the notification.
    #[serde(default)]
    pub clear: bool,
    /// For `view` and `http` actions, the URL to open or request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// For `http` actions, the request method; POST by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// For `http` actions, the request's headers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// For `http` actions, the request's body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// For `broadcast` actions, the Android intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intent: Option<String>,
    /// For `broadcast` actions, the extras of the intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extras: Option<BTreeMap<String, String>>,
    /// For `copy` actions, the text to copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// The kind of action that a button performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ActionKind {
    /// Opens a URL.
    View,
    /// Sends an HTTP request.
    Http,
    /// Sends an Android intent.
    Broadcast,
    /// Copies text to the clipboard.
    Copy,
}

impl Action {
    /// Returns `true` if the fields required by the action's kind are present.
    pub fn is_complete(&self) -> bool {
        match self.action {
            ActionKind::View | ActionKind::Http => self.url.is_some(),
            ActionKind::Broadcast => true,
            ActionKind::Copy => self.value.is_some(),
        }
    }
}

impl<'a> Notification<'a> {
    /// Parses the notification headers of a message.
    pub fn from_headers(headers: &'a Headers<'_>) -> Notification<'a> {
        let mut notification = Notification::default();
        headers.for_each(|name, value| notification.set(name, value));
        notification
    }

    /// Decodes [`Notification::actions`].
    pub fn buttons(&self) -> Vec<Action> {
        let json = self.actions.as_ref().map_or("[]", |json| json.get());
        serde_json::from_str(json).unwrap_or_default()
    }

    fn set(&mut self, name: &str, value: Cow<'a, str>) {
        match name {
            "title" => self.title = non_blank(value),
            "priority" => self.priority = parse_priority(&value),
            "tags" => self.tags = parse_tags(&value),
            "click" => self.click = Some(value).filter(|url| is_url(url)),
            "icon" => self.icon = Some(value).filter(|url| is_url(url)),
            "actions" if value.len() <= MAX_ACTIONS_BYTES => self.actions = parse_actions(&value),
            "content-type" => self.is_markdown = is_markdown(&value),
            "attachment" => self.attachment = serde_json::from_str(&value).ok(),
            "sequence" => self.sequence = non_blank(value),
            _ => {}
        }
    }
}

/// Shortens `text` to at most `max_bytes` by cutting out its middle. Two thirds of the result are
/// the end, where a log has its error. A text that is too long is first [rendered](terminal::render),
/// so that progress bars do not crowd out the rest.
pub fn shorten(text: &str, max_bytes: usize) -> Cow<'_, str> {
    const CUT: &str = " […] ";
    if text.len() <= max_bytes {
        return text.into();
    }
    let text = terminal::render(text);
    if text.len() <= max_bytes {
        return text;
    }
    let Some(room) = max_bytes.checked_sub(CUT.len()) else {
        return "".into();
    };
    let start = &text[..text.floor_char_boundary(room / 3)];
    let end = &text[text.ceil_char_boundary(text.len() - (room - start.len()))..];
    format!("{start}{CUT}{end}").into()
}

fn non_blank(value: Cow<'_, str>) -> Option<Cow<'_, str>> {
    Some(value).filter(|value| !value.trim().is_empty())
}

/// Parses a priority given as a number from 1 to 5 or as a name. `urgent` is an alias of `max`.
pub fn parse_priority(text: &str) -> Option<u8> {
    let text = text.trim();
    let is_named = |name: &str| text.eq_ignore_ascii_case(name);
    match PRIORITIES.into_iter().position(is_named) {
        Some(index) => Some(index as u8 + 1),
        None if is_named("urgent") => Some(5),
        None => text.parse().ok().filter(|number| (1..=5).contains(number)),
    }
}

/// Returns `true` for `1`, `yes`, `true` and `on`, ignoring case.
pub fn is_truthy(text: &str) -> bool {
    ["1", "yes", "true", "on"]
        .iter()
        .any(|truthy| text.eq_ignore_ascii_case(truthy))
}

fn parse_tags(text: &str) -> Vec<String> {
    text.split(',')
        .take(MAX_TAGS)
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns `true` if `text` is an absolute URL without whitespace or control characters.
pub fn is_url(text: &str) -> bool {
    // The parser would remove or escape those.
    let has_blank = text.contains(|c: char| c.is_whitespace() || c.is_control());
    !has_blank && !text.ends_with(':') && Url::parse(text).is_ok()
}

/// Returns the decoded last segment of a URL's path, or else `attachment`.
pub fn file_name(url: &str) -> String {
    let url = Url::parse(url).ok();
    let segments = url.as_ref().and_then(Url::path_segments);
    let last = segments.and_then(|mut segments| segments.rfind(|segment| !segment.is_empty()));
    let name = Cow::from(percent_decode_str(last.unwrap_or("attachment")));
    lossy::decode(&name).into_owned()
}

/// Returns `true` if a `Content-Type` value is `text/markdown`, ignoring case and parameters.
pub fn is_markdown(content_type: &str) -> bool {
    MediaType::parse(content_type.trim())
        .is_ok_and(|parsed| parsed.essence() == media_type!(TEXT / MARKDOWN))
}

/// Validates a list of actions and re-serializes it without unknown fields. Returns `None` if any
/// action is invalid.
fn parse_actions(text: &str) -> Option<Box<RawValue>> {
    let list: Vec<Action> = serde_json::from_str(text).ok()?;
    let is_valid = (1..=MAX_ACTIONS).contains(&list.len()) && list.iter().all(Action::is_complete);
    is_valid.then(|| serde_json::value::to_raw_value(&list).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_all_standard_headers() {
        let actions = json!([{
            "id": "a",
            "action": "http",
            "label": "Close it",
            "url": "https://door/1",
            "method": "PUT",
        }]);
        let attachment = json!({
            "name": "door.jpg",
            "url": "https://hub/file/1.jpg",
            "type": "image/jpeg",
            "size": 7,
        });
        let headers = json!({
            "title": "The \"door\"",
            "priority": "high",
            "tags": "warning, door,,",
            "click": "https://door",
            "icon": "https://door/icon.png",
            "actions": actions.to_string(),
            "sequence": "door-1",
            "content-type": "text/markdown; charset=utf-8",
            "attachment": attachment.to_string(),
            "branch": "main",
        });
        let headers = Headers::trusted(Some(headers.to_string()));
        let notification = Notification::from_headers(&headers);
        assert_eq!(notification.title.as_deref(), Some("The \"door\""));
        assert_eq!(
            (notification.priority, notification.is_markdown),
            (Some(4), true)
        );
        assert_eq!(notification.tags, ["warning", "door"]);
        assert_eq!(notification.click.as_deref(), Some("https://door"));
        assert_eq!(notification.icon.as_deref(), Some("https://door/icon.png"));
        assert_eq!(notification.sequence.as_deref(), Some("door-1"));
        let parsed_actions = notification.actions.expect("one action");
        assert_eq!(
            parsed_actions.get(),
            r#"[{"id":"a","action":"http","label":"Close it","clear":false,"url":"https://door/1","method":"PUT"}]"#
        );
        let file = notification.attachment.expect("an attachment");
        assert_eq!(
            (file.name.as_str(), file.size, file.expires),
            ("door.jpg", Some(7), None)
        );
        assert_eq!(json!(file), attachment);
    }

    #[test]
    fn invalid_values_are_ignored() {
        let action =
            |action: &str| json!({"id": "a", "label": "b", "action": action, "url": "https://a"});
        let bad_actions = [
            json!("view, Open door, https://door"),
            json!([]),
            json!([{"action": "view", "url": "https://a"}]),
            json!([action("copy")]),
            json!([action("format-disk")]),
            json!([
                action("view"),
                action("view"),
                action("view"),
                action("view")
            ]),
        ];
        for actions in bad_actions {
            let headers =
                Headers::trusted(Some(json!({"actions": actions.to_string()}).to_string()));
            assert!(
                Notification::from_headers(&headers).actions.is_none(),
                "{actions}"
            );
        }
        for (name, value) in [
            ("title", " "),
            ("priority", "6"),
            ("priority", "u=1, i"),
            ("tags", " ,"),
            ("click", "door.example"),
            ("click", "https://a b"),
            ("icon", "https:"),
            ("icon", "https://a\u{1b}]8;;"),
            ("content-type", "text/html"),
            ("attachment", r#"{"name":"a"}"#),
            ("sequence", ""),
        ] {
            let headers = Headers::trusted(Some(json!({ name: value }).to_string()));
            let notification = format!("{:?}", Notification::from_headers(&headers));
            assert_eq!(
                notification,
                format!("{:?}", Notification::default()),
                "{headers:?}"
            );
        }
        assert!(
            Notification::from_headers(&Headers::trusted(Some("[1")))
                .title
                .is_none()
        );
    }

    #[test]
    fn shortened_text_keeps_both_ends_and_whole_characters() {
        let log = format!("start {} error", "🔥".repeat(100));
        for max_bytes in 0..=log.len() {
            let short = shorten(&log, max_bytes);
            assert!(short.len() <= max_bytes);
            assert!(max_bytes < 30 || short.starts_with("start") && short.ends_with("error"));
        }
    }

    #[test]
    fn priority_accepts_numbers_and_names() {
        for (number, word) in (1..).zip(PRIORITIES) {
            assert_eq!(
                (parse_priority(word), parse_priority(&number.to_string())),
                (Some(number), Some(number))
            );
        }
        assert_eq!(
            (
                parse_priority(" Urgent"),
                parse_priority("0"),
                parse_priority("")
            ),
            (Some(5), None, None)
        );
    }
}
