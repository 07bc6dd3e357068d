//! The content of a delivery, and its rendering as plain text.

use crate::content::{Content, Link};
use crate::markdown::plain_text;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::message::notification::{
    Attachment, DEFAULT_PRIORITY, FILE_PLACEHOLDER, is_url, parse_priority, shorten,
};
use hubbub_shared::message::{BASE64, Headers, ItemBuf};
use hubbub_shared::names::{HUB_DISPLAY_NAME, HUB_SENDER, display_name};
use hubbub_shared::protocol::delivery::DeliveryReason;
use hubbub_shared::protocol::question::QuestionInfo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::borrow::Cow;
use url::Url;

/// The maximum size of the publisher's part of a title, in bytes.
const MAX_HEADLINE_BYTES: usize = 150;

/// The maximum size of the line about a bundled alert, in bytes. It leaves room for the page's text.
const MAX_BUNDLED_BYTES: usize = 100;

/// The maximum size of the list of tags, in bytes.
const MAX_TAGS_BYTES: usize = 400;

/// The paths that the hub serves itself, so that the web client cannot use them for a channel.
const RESERVED_PATHS: [&str; 5] = ["v1", "static", "file", "metrics", "openapi.json"];

/// Everything except the unreserved characters of RFC 3986, section 2.3.
const URL_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

const ELLIPSIS: &str = "…";

/// The content of one delivery.
#[derive(Debug, Clone)]
pub struct OutboundMessage {
    /// Identifies the notification. It is the same in every attempt, so that receivers can discard
    /// duplicates. It contains only ASCII letters, digits, `_` and `-`.
    pub id: String,
    /// The id of the message in its channel. `None` for direct messages and tests.
    pub message_id: Option<String>,
    /// The channel. `None` for a direct message, and for a test of a contact method.
    pub channel: Option<String>,
    /// The publisher's name.
    pub from: String,
    /// The publish time.
    pub at: Timestamp,
    /// The payload and headers. For an alert, these are from the message that opened it.
    pub message: ItemBuf<'static>,
    pub kind: OutboundKind,
    /// The number of other messages or pages that were collapsed into this notification.
    pub more: u64,
    /// The number of routes that the message has passed through, including this one.
    pub hops: u8,
}

/// The kind of an [`OutboundMessage`].
#[derive(Debug, Clone)]
pub enum OutboundKind {
    /// A message in a channel.
    Message,
    /// A message in a channel that mentions the recipient.
    Mention,
    /// A direct message.
    Direct,
    /// A test of a route or a contact method.
    Test,
    /// The code with which a person proves that a contact method reaches them.
    Verification {
        /// The id of the contact method.
        contact: u64,
        /// Six digits.
        code: String,
    },
    /// An alert, or a change of its state.
    Alert(AlertDetails),
}

/// The alert that an [`OutboundMessage`] is about.
#[derive(Debug, Clone)]
pub struct AlertDetails {
    /// The id of the occurrence.
    pub id: u64,
    /// The key that identifies the alert within its channel.
    pub key: String,
    pub reason: DeliveryReason,
    /// The number of messages that have opened the occurrence.
    pub count: u64,
    /// Who acknowledged or resolved the alert, if that is the reason.
    pub by: Option<String>,
    /// Whether the page is sent early, because the previous step reaches nobody.
    pub is_early: bool,
    /// Set if the alert is a question.
    pub question: Option<QuestionInfo>,
    /// The credential in the link `/v1/ack/TOKEN`, which acknowledges the alert without a login.
    /// Only [private](crate::Target::is_private) targets may reveal it.
    pub ack_token: Option<String>,
    /// A few of the alerts that the page [counts](OutboundMessage::more), one line for each.
    pub bundled: Vec<String>,
    pub emergency: Option<Emergency>,
    /// Identifies this page to this target. In a follow-up to a private topic, it identifies the
    /// latest page, which the follow-up replaces.
    pub page_id: i64,
}

/// Makes a page ring until it is acknowledged, if the target [can](crate::Target::has_emergencies).
#[derive(Debug, Clone)]
pub struct Emergency {
    /// Identifies the pages of one alert to one target. It contains only ASCII letters and digits.
    pub tag: String,
    /// Whether an earlier page with this tag may be ringing, which this one replaces.
    pub is_ringing: bool,
}

/// The plain text below a title.
pub(crate) struct BodyText {
    text: String,
    /// The tags that are not emojis, separated by commas.
    tags: String,
    /// Its name and its URL follow the text, and survive its truncation.
    attachment: Option<Attachment>,
    /// Lines that follow the text and survive its truncation, each with a leading line feed.
    footer: String,
}

impl OutboundMessage {
    pub(crate) fn alert(&self) -> Option<&AlertDetails> {
        match &self.kind {
            OutboundKind::Alert(alert) => Some(alert),
            _ => None,
        }
    }

    /// Returns `true` if the notification asks for an acknowledgment.
    pub(crate) fn is_page(&self) -> bool {
        self.alert().is_some_and(|alert| alert.reason.is_page())
    }

    /// Returns `true` if the notification should make no sound: it reports an acknowledgment or a
    /// resolution, or is a direct message of low priority.
    pub(crate) fn is_silent(&self) -> bool {
        match &self.kind {
            OutboundKind::Alert(alert) => !alert.reason.is_page(),
            OutboundKind::Direct => self.priority() < DEFAULT_PRIORITY,
            _ => false,
        }
    }

    /// Returns the priority, from 1 to 5.
    pub(crate) fn priority(&self) -> u8 {
        let default = self
            .alert()
            .map_or(DEFAULT_PRIORITY, |_| DEFAULT_ALERT_PRIORITY);
        self.header("priority")
            .and_then(|text| parse_priority(&text))
            .unwrap_or(default)
    }

    /// Returns the value of a header, unless it is blank.
    pub(crate) fn header(&self, name: &str) -> Option<Cow<'_, str>> {
        self.message
            .headers
            .get(name)
            .filter(|value| !value.trim().is_empty())
    }

    /// Returns a single line that is never empty, such as `Alert: disk full (ops)`.
    pub(crate) fn title(&self) -> String {
        let from = display_name(&self.from);
        let channel = self.channel.as_deref();
        let channel = truncate(
            channel.map_or(HUB_DISPLAY_NAME, display_name),
            MAX_HEADLINE_BYTES,
        );
        let headline = self.header("title").map(|title| first_line(&title));

        let title = match (&self.kind, headline) {
            (OutboundKind::Message, Some(headline)) => with_channel(&headline, &channel),
            (OutboundKind::Message, None) => format!("{from} in {channel}"),
            (OutboundKind::Mention, Some(headline)) => {
                format!("{from} mentioned you in {channel}: {headline}")
            }
            (OutboundKind::Mention, None) => format!("{from} mentioned you in {channel}"),
            (OutboundKind::Direct, Some(headline)) => format!("Message from {from}: {headline}"),
            (OutboundKind::Direct, None) => format!("Message from {from}"),
            (OutboundKind::Test, headline) => {
                headline.unwrap_or_else(|| "Hubbub test notification".into())
            }
            (OutboundKind::Verification { code, .. }, _) => {
                format!("Your Hubbub verification code is {code}")
            }
            (OutboundKind::Alert(alert), headline) => {
                let headline = headline
                    .or_else(|| Some(first_line(&self.text())).filter(|line| !line.is_empty()))
                    .or_else(|| Some(first_line(&self.attachment()?.name)))
                    .unwrap_or_else(|| first_line(&alert.key));
                format!("{}: {}", alert.prefix(), with_channel(&headline, &channel))
            }
        };
        match self.alert() {
            Some(_) if self.more > 0 => {
                let more = pluralize(self.more, "more alert");
                format!("{} and {more}", single_line(&title))
            }
            _ => single_line(&title),
        }
    }

    /// Returns the title, preceded by the emojis of the tags. The report that an alert is over has
    /// none, because they describe the problem.
    pub(crate) fn decorated_title(&self) -> String {
        let emojis = self.content().emojis.concat();
        if emojis.is_empty() || self.alert().is_some() && !self.is_page() {
            return self.title();
        }
        format!("{emojis} {}", self.title())
    }

    pub(crate) fn content(&self) -> Content {
        Content::new(&self.message.headers)
    }

    /// Returns `true` if a tap should open the publisher's link. For an alert, and for several
    /// messages at once, it opens a page of the hub.
    pub(crate) fn follows_click(&self) -> bool {
        self.alert().is_none() && self.more == 0
    }

    /// Returns the publisher's link, if a tap [should open it](Self::follows_click).
    pub(crate) fn click(&self) -> Option<Link> {
        if !self.follows_click() {
            return None;
        }
        self.content().click
    }

    /// Returns the attached file, if it has a URL of the web.
    pub(crate) fn attachment(&self) -> Option<Attachment> {
        let mut file: Attachment = serde_json::from_str(&self.header("attachment")?).ok()?;
        file.url = file.url.replace(' ', "%20");
        (file.url.starts_with("http") && is_url(&file.url)).then_some(file)
    }

    /// Returns a copy whose attachment is below `hub_url`, if the file was uploaded to a loopback
    /// address. Its URL then has that host, unless the hub has a base URL.
    pub(crate) fn with_reachable_attachment(&self, hub_url: &str) -> Option<OutboundMessage> {
        // Only the hub's own files have a known size.
        let mut file = self.attachment().filter(|file| file.size.is_some())?;
        let url = Url::parse(&file.url).ok()?;
        if !matches!(url.host_str()?, "localhost" | "127.0.0.1" | "[::1]") {
            return None;
        }
        file.url = format!("{hub_url}/file/{}", url.path().rsplit_once("/file/")?.1);
        let mut copy = self.clone();
        let json = serde_json::to_string(&file).ok()?;
        copy.message.headers.set("attachment", &json);
        Some(copy)
    }

    pub(crate) fn body(&self) -> BodyText {
        let mut footer = String::new();
        let mut text = self.text();
        if let Some(alert) = self.alert() {
            if alert.count > 1 {
                footer += &format!("\nReported {} times", alert.count);
            }
            if alert.is_early {
                footer += "\nEscalated early, because those before you cannot be reached";
            }
            let also = match alert.reason {
                DeliveryReason::Resolved => "Also resolved",
                _ => "Also",
            };
            for line in &alert.bundled {
                footer += &format!("\n{also}: {}", truncate(line, MAX_BUNDLED_BYTES));
            }
            if alert.reason == DeliveryReason::Resolved && !text.is_empty() {
                let noun = alert.question.as_ref().map_or("alert", |_| "question");
                text.insert_str(0, &format!("The {noun} was: "));
            }
        } else if self.more > 0 {
            footer += &format!("\nand {}", pluralize(self.more, "more message"));
        }
        BodyText {
            text,
            tags: self.content().tags.join(", "),
            attachment: self.attachment(),
            footer,
        }
    }

    /// Returns the title and the body as one text. The body is truncated to fit into `max_bytes`.
    pub(crate) fn chat_text(&self, max_bytes: usize) -> String {
        let title = self.decorated_title();
        let mut body = self.body();
        // The title of an untitled alert already contains a short text.
        if self.alert().is_some() && self.header("title").is_none() && title.contains(&self.text())
        {
            body.text.clear();
        }

        let body = body.fit(max_bytes.saturating_sub(title.len() + 1));
        if body.is_empty() {
            title
        } else {
            format!("{title}\n{body}")
        }
    }

    /// Returns a line for each of the publisher's links, each with a leading line feed. Those that
    /// do not fit into `max_bytes` are left out, because the page in the hub has them too.
    pub(crate) fn link_lines(&self, max_bytes: usize, format: fn(&Link) -> String) -> String {
        let mut lines = String::new();
        for link in self.content().links() {
            let line = format!("\n{}", format(link));
            if lines.len() + line.len() <= max_bytes {
                lines += &line;
            }
        }
        lines
    }

    /// Returns the URL of the web client's page for the notification. It grants no access.
    pub(crate) fn link(&self, hub_url: &str) -> String {
        match (&self.kind, &self.channel) {
            (OutboundKind::Alert(_), _) if self.more > 0 => format!("{hub_url}/?alerts"),
            (OutboundKind::Alert(alert), _) => format!("{hub_url}/?alerts={}", alert.id),
            // The others may be in any channel.
            (OutboundKind::Message, _) if self.more > 0 => format!("{hub_url}/?inbox"),
            (OutboundKind::Test, Some(_)) => format!("{hub_url}/?admin=routes"),
            (OutboundKind::Test, None) => format!("{hub_url}/?contacts"),
            (OutboundKind::Verification { contact, code }, _) => {
                format!("{hub_url}/?contacts={contact}-{code}")
            }
            (OutboundKind::Direct, _) | (_, None) => {
                conversation_url(hub_url, &format!("@{}", self.from))
            }
            (_, Some(channel)) => conversation_url(hub_url, channel),
        }
    }

    /// Returns the URL that acknowledges a page without a login. Only private targets may send it.
    pub(crate) fn ack_link(&self, hub_url: &str) -> Option<String> {
        let alert = self.alert().filter(|alert| alert.reason.is_page())?;
        Some(format!("{hub_url}/v1/ack/{}", alert.ack_token.as_ref()?))
    }

    /// Returns what the [link](Self::ack_link) of a page is for.
    pub(crate) fn ack_label(&self) -> &'static str {
        match self.choices() {
            [] => "Acknowledge",
            _ => "Answer",
        }
    }

    /// Returns the choices of the question that the notification is about, if it is.
    pub(crate) fn choices(&self) -> &[String] {
        let question = self.alert().and_then(|alert| alert.question.as_ref());
        question.map_or(&[], |question| &question.choices)
    }

    /// Returns a copy whose text has at most `max_bytes`, and whose headers have half as many.
    pub(crate) fn shortened(&self, max_bytes: usize) -> OutboundMessage {
        let mut headers = Headers::default();
        self.message.headers.for_each(|name, value| {
            if name == "title" {
                headers.append(name, &first_line(&value));
            } else if name == "priority"
                || name == "attachment" && value.len() < max_bytes
                || headers.byte_len() + name.len() + value.len() < max_bytes / 2
            {
                headers.append(name, &value);
            }
        });
        // The text is plain from now on.
        headers.remove(BASE64.0);
        headers.remove("content-type");
        OutboundMessage {
            message: ItemBuf::text(shorten(&self.text(), max_bytes).into_owned(), headers),
            ..self.clone()
        }
    }

    /// Returns the payload as plain text, or a description of it if it is binary.
    fn text(&self) -> String {
        let bytes = self.message.to_bytes();
        match str::from_utf8(&bytes) {
            Ok(text) if self.is_file_placeholder(text) => String::new(),
            Ok(text) if !self.message.headers.is_base64() && !text.contains('\0') => {
                let text = terminal::render(text);
                plain_text(&text, &self.message.headers).trim().to_owned()
            }
            _ => format!("Binary message ({} bytes)", bytes.len()),
        }
    }

    fn is_file_placeholder(&self, text: &str) -> bool {
        let (Some(rest), Some(file)) = (text.strip_prefix(FILE_PLACEHOLDER), self.attachment())
        else {
            return false;
        };
        rest.is_empty() || rest.strip_prefix(": ") == Some(&file.name)
    }
}

impl OutboundKind {
    /// Returns the name by which webhooks and the web client know the kind.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            OutboundKind::Message => "message",
            OutboundKind::Mention => "mention",
            OutboundKind::Direct => "direct",
            OutboundKind::Test | OutboundKind::Verification { .. } => "test",
            OutboundKind::Alert(_) => "alert",
        }
    }
}

impl AlertDetails {
    fn prefix(&self) -> String {
        // If the hub has resolved the alert itself, there is no person to name.
        let by = self.by.as_deref().filter(|by| *by != HUB_SENDER);
        let by = by.map(display_name);
        let state = match self.reason {
            reason if reason.is_page() && self.question.is_some() => "Question",
            DeliveryReason::Resolved if let Some(question) = &self.question => {
                return question.describe_end(by);
            }
            DeliveryReason::Opened => "Alert",
            DeliveryReason::Escalated => "Escalated",
            DeliveryReason::Repeated => "Still open",
            DeliveryReason::Acked => "Acknowledged",
            DeliveryReason::Resolved => "Resolved",
        };
        match by {
            None => state.to_owned(),
            Some(by) => format!("{state} by {by}"),
        }
    }
}

impl BodyText {
    /// Appends a line that survives truncation.
    pub(crate) fn push_line(&mut self, line: &str) {
        self.footer += &format!("\n{line}");
    }

    /// Leaves only the name of the attachment, for a target that shows the file itself.
    pub(crate) fn hide_attachment_url(&mut self) {
        if let Some(file) = &mut self.attachment {
            file.url.clear();
        }
    }

    /// Removes the tags, for a target that has a place for them.
    pub(crate) fn hide_tags(&mut self) {
        self.tags.clear();
    }

    /// Returns the body in at most `max_bytes`, without control characters other than line feeds
    /// and tabs.
    pub(crate) fn fit(&self, max_bytes: usize) -> String {
        let mut footer = String::new();
        if let Some(file) = &self.attachment {
            footer = format!("\nAttachment: {}", first_line(&file.name));
            // A part of a URL is useless, and the link to the message also leads to the file.
            let fits = footer.len() + file.url.len() + self.footer.len() < max_bytes / 8 * 7;
            if fits && !file.url.is_empty() {
                footer += &format!("\n{}", file.url);
            }
        }
        footer += &self.footer;
        if !self.tags.is_empty() {
            let room = max_bytes.saturating_sub(footer.len()) / 2;
            let tags = format!("\nTags: {}", self.tags);
            footer.insert_str(0, &truncate(&tags, room.min(MAX_TAGS_BYTES)));
        }

        let text = shorten(&self.text, max_bytes.saturating_sub(footer.len()));
        let mut body = format!("{text}{footer}");
        body.retain(|c| !c.is_control() || matches!(c, '\n' | '\t'));
        truncate(body.trim_start(), max_bytes).into_owned()
    }
}

/// Appends the channel to a headline, unless that begins with it, as in `backup is down`.
fn with_channel(headline: &str, channel: &str) -> String {
    let rest = headline.strip_prefix(channel);
    if rest.is_some_and(|rest| rest.starts_with(' ') || rest.starts_with(": ")) {
        headline.to_owned()
    } else {
        format!("{headline} ({channel})")
    }
}

/// Shortens `text` to at most `max_bytes` at a character boundary, and marks the cut.
pub(crate) fn truncate(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return text.into();
    }
    match max_bytes.checked_sub(ELLIPSIS.len()) {
        Some(end) => format!("{}{ELLIPSIS}", &text[..text.floor_char_boundary(end)]).into(),
        None => "".into(),
    }
}

/// Replaces each run of whitespace and control characters by one space.
pub(crate) fn single_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the start of the first line of `text`, without escape sequences and control characters.
pub fn first_line(text: &str) -> String {
    let plain = terminal::render(text);
    let line = plain.trim().lines().next().unwrap_or_default();
    let line = single_line(&truncate(line, MAX_HEADLINE_BYTES));
    if line.is_empty() && !text.is_empty() {
        ELLIPSIS.to_owned()
    } else {
        line
    }
}

/// Returns the URL to which a `POST` gives `choice` as the answer, given the link of a page.
pub fn answer_link(ack_link: &str, choice: &str) -> String {
    format!(
        "{ack_link}?answer={}",
        utf8_percent_encode(choice, URL_COMPONENT)
    )
}

/// Returns the web client's URL for a channel, or for `@NAME`.
fn conversation_url(hub_url: &str, key: &str) -> String {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"_~.:=+-".contains(&byte);
    if key.bytes().all(is_safe) && !RESERVED_PATHS.contains(&key) {
        format!("{hub_url}/{key}")
    } else {
        format!("{hub_url}/#{}", utf8_percent_encode(key, URL_COMPONENT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{alert, message};

    #[test]
    fn alert_titles_state_the_reason() {
        for (reason, title) in [
            (DeliveryReason::Opened, "Alert: disk full (ops)"),
            (DeliveryReason::Escalated, "Escalated: disk full (ops)"),
            (DeliveryReason::Repeated, "Still open: disk full (ops)"),
            (
                DeliveryReason::Acked,
                "Acknowledged by ann: disk full (ops)",
            ),
            (DeliveryReason::Resolved, "Resolved by ann: disk full (ops)"),
        ] {
            assert_eq!(alert(reason).title(), title);
        }
    }

    #[test]
    fn resolution_puts_the_problem_in_the_past() {
        let page = alert(DeliveryReason::Opened).body().fit(100);
        let resolution = alert(DeliveryReason::Resolved).body().fit(100);
        assert_eq!(resolution, format!("The alert was: {page}"));
    }

    #[test]
    fn truncation_keeps_the_footer_and_whole_characters() {
        let notification = OutboundMessage {
            more: 40,
            ..message(&"🔥".repeat(100))
        };
        for max_bytes in 0..60 {
            let body = notification.body().fit(max_bytes);
            assert!(body.len() <= max_bytes);
            assert!(
                max_bytes < 20 || body.ends_with("and 40 more messages"),
                "{body}"
            );
        }
    }

    #[test]
    fn terminal_sequences_reach_neither_title_nor_body() {
        let mut notification = message("\x1b[31mFAILED\x1b[0m backup\x1b[K");
        notification
            .message
            .headers
            .set("title", "\x1b]0;x\x07\x1b[1mdb1");
        assert_eq!(notification.title(), "db1 (ops)");
        assert_eq!(notification.body().fit(100), "FAILED backup");
    }

    #[test]
    fn file_without_a_text_is_named() {
        let mut page = alert(DeliveryReason::Opened);
        page.message = message("You received a file: door.jpg").message;
        let file = r#"{"name":"door.jpg","url":"https://cam/1"}"#;
        page.message.headers.set("attachment", file);
        assert_eq!(page.title(), "Alert: door.jpg (ops)");
        assert_eq!(page.body().fit(100), "Attachment: door.jpg\nhttps://cam/1");
    }

    #[test]
    fn binary_payloads_are_described() {
        let message = ItemBuf::from_bytes(b"\xff\xfe\x01", Headers::default(), None);
        let notification = OutboundMessage {
            message,
            ..crate::tests::message("")
        };
        assert_eq!(notification.body().fit(100), "Binary message (3 bytes)");
    }

    #[test]
    fn links_open_the_conversation() {
        for (channel, link) in [
            ("ops.db", "/ops.db"),
            ("v1", "/#v1"),
            ("a/b%2E", "/#a%2Fb%252E"),
        ] {
            let notification = OutboundMessage {
                channel: Some(channel.into()),
                ..message("")
            };
            assert_eq!(notification.link(""), link);
        }
        let direct = OutboundMessage {
            kind: OutboundKind::Direct,
            channel: None,
            ..message("")
        };
        assert_eq!(direct.link(""), "/#%40bob");
    }
}
