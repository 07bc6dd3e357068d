//! Turns a mail (RFC 5322 and MIME) into a title, a text and files.
//!
//! A malformed mail is read as far as possible, because the devices that send them cannot be fixed.
//! A mail is refused only if it exceeds a limit.

mod html;
mod part;

use crate::address::find_secret;
use bytes::Bytes;
use hubbub_app::Result;
use hubbub_app::attachments::{MAX_FILENAME_BYTES, MIN_CHARGE};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HOPS_HTTP_HEADER, MAIL_ID_MARK};
use hubbub_shared::message::notification::{MAX_TITLE_BYTES, shorten};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_HOPS, MAX_MAIL_DEPTH, MAX_MAIL_PARTS};
use mailparse::{DispositionType, parse_content_disposition, parse_content_type};
use part::Part;
use std::borrow::Cow;

/// HTML of more bytes than this stays a file. Its tokens can take 30 times as much memory.
const MAX_HTML_BYTES: usize = 1 << 20;
/// How many files of a mail are stored.
pub(crate) const MAX_STORED_FILES: usize = 10;
/// The longest text that may be only a stub such as "Use an HTML viewer".
const MAX_STUB_BYTES: usize = 1024;

/// The content of a received mail.
#[derive(Debug)]
pub struct InboundMail {
    /// The subject on one line, or an empty string.
    pub subject: String,
    /// The text, with LF as its line ending. If it was shortened, one of the files has all of it.
    pub text: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) message_id: Option<String>,
    pub(crate) priority: Option<u8>,
    /// Explicit attachments come first, and embedded images such as logos last.
    pub(crate) files: Vec<MailFile>,
    /// The hop count of a mail that a hub has sent.
    pub(crate) hops: Option<u8>,
    /// Whether this is a bounce, an automatic reply, or any reply to a hub's mail.
    pub(crate) is_response: bool,
    /// Whether the sender or the body suggests a bounce. It counts only if the reverse path is
    /// empty, which alone proves nothing, because devices leave it empty too.
    pub(crate) resembles_response: bool,
}

#[derive(Debug)]
pub(crate) struct MailFile {
    /// The sender's name for the file, or an empty string.
    pub name: String,
    pub content: Bytes,
    is_embedded: bool,
}

impl InboundMail {
    /// Parses a mail, overwrites tokens and ping keys, and shortens the text to `max_text_bytes`.
    /// This can take seconds, so call it off the executor thread.
    ///
    /// # Errors
    /// `too-deep` or `too-large` if the parts or their headers exceed the limits.
    pub fn parse(raw: &[u8], max_text_bytes: usize) -> Result<InboundMail> {
        let root = Part::parse(raw)?;
        let mut reader = PartReader::default();
        let mut text = reader.read(&root, 0)?;
        if root.body.trim_ascii().is_empty()
            || !root.has_separator
            || root.header("subject").is_none()
        {
            // A script has sent lines such as "ERROR: disk full", with no empty line before them.
            let lines = root.decode_text(&root.unknown_headers);
            text.insert_str(0, &lines.replace("\r\n", "\n"));
            text.truncate(text.trim_end().len());
        }
        // Firmware may send the NUL that ends a C string. Targets would then treat the text as
        // binary.
        text.retain(|c| c != '\0');
        text = mask(text);
        reader.files.sort_by_key(|file| file.is_embedded);
        if text.len() > max_text_bytes {
            let short = shorten(&text, max_text_bytes).into_owned();
            let index = reader.files.partition_point(|file| !file.is_embedded);
            reader.files.insert(
                index.min(MAX_STORED_FILES - 1),
                MailFile {
                    name: "message.txt".to_owned(),
                    content: std::mem::replace(&mut text, short).into(),
                    is_embedded: false,
                },
            );
        }

        let line = |name| one_line(&root.header(name).unwrap_or_default(), MAX_TITLE_BYTES);
        let hops = root.header(HOPS_HTTP_HEADER);
        Ok(InboundMail {
            subject: line("subject"),
            from: line("from"),
            to: root.header("to").unwrap_or_default(),
            message_id: root.header("message-id"),
            text,
            priority: priority(&root),
            files: reader.files,
            hops: hops.map(|hops| hops.parse().unwrap_or(MAX_HOPS)),
            is_response: is_response(&root),
            resembles_response: resembles_response(&root),
        })
    }

    /// Returns the message's text, which is never empty.
    pub(crate) fn text_or_subject(&self) -> &str {
        match (self.text.as_str(), self.subject.as_str()) {
            ("", "") => "(no text)",
            ("", text) | (text, _) => text,
        }
    }

    /// Returns the message's headers, except for the attachment.
    pub(crate) fn headers(&self) -> Headers<'static> {
        let mut headers = Headers::default();
        for (name, value) in [("title", &self.subject), ("mail-from", &self.from)] {
            if !value.is_empty() {
                headers.append(name, value);
            }
        }
        if let Some(priority) = self.priority {
            headers.append("priority", &priority.to_string());
        }
        headers
    }

    /// Returns the size that counts toward the rate limit.
    pub(crate) fn byte_len(&self) -> usize {
        let files = self.files.iter().take(MAX_STORED_FILES);
        self.subject.len() + self.text.len() + files.map(MailFile::stored_len).sum::<usize>()
    }
}

impl MailFile {
    pub(crate) fn stored_len(&self) -> usize {
        self.content.len().max(MIN_CHARGE)
    }
}

/// Walks the parts of a mail, and collects its files.
#[derive(Default)]
struct PartReader {
    part_count: usize,
    files: Vec<MailFile>,
}

impl PartReader {
    /// Returns the text of a part and its descendants.
    fn read(&mut self, part: &Part<'_>, depth: usize) -> Result<String> {
        self.part_count += 1;
        if depth > MAX_MAIL_DEPTH || self.part_count > MAX_MAIL_PARTS {
            let message = format!(
                "a mail may have at most {MAX_MAIL_PARTS} parts, nested {MAX_MAIL_DEPTH} deep"
            );
            return Err(ProtocolError::new(Code::TooDeep, message));
        }

        let media_type = part.content_type.mimetype.as_str();
        let children = part.children(MAX_MAIL_PARTS);
        if !children.is_empty() {
            let mut texts = Vec::new();
            for child in children {
                texts.push(self.read(&Part::parse(child)?, depth + 1)?);
            }
            texts.retain(|text| !text.is_empty());
            // The first alternative is the plainest (RFC 2046 §5.1.4).
            if media_type == "multipart/alternative"
                && let [plain, .., rich] = &texts[..]
                && !is_stub(plain, rich)
            {
                texts.truncate(1);
            }
            return Ok(texts.join("\n\n"));
        }

        match part.content() {
            // An encoded message is kept as a file, because decoding would copy it at every level
            // of nesting.
            Cow::Borrowed(content) if media_type == "message/rfc822" => {
                let forwarded = Part::parse(content)?;
                let subject = forwarded.header("subject").unwrap_or_default();
                let subject = one_line(&subject, MAX_TITLE_BYTES);
                let text = self.read(&forwarded, depth + 1)?;
                Ok(format!("{subject}\n{text}").trim().to_owned())
            }
            content => Ok(self.read_leaf(part, content.into_owned())),
        }
    }

    /// Returns the text of a part without children, or adds it to the files.
    fn read_leaf(&mut self, part: &Part<'_>, mut content: Vec<u8>) -> String {
        let disposition = part.header("content-disposition");
        let disposition = parse_content_disposition(disposition.as_deref().unwrap_or("inline"));
        let name = disposition.params.get("filename");
        let content_type = parse_content_type(&part.header("content-type").unwrap_or_default());
        let name = name.or(content_type.params.get("name"));
        let is_attached = disposition.disposition == DispositionType::Attachment;
        let media_type = part.content_type.mimetype.as_str();
        let is_html = media_type == "text/html";
        // An invalid type, and a multipart whose boundary is missing, also count as plain text.
        let is_plain = matches!(media_type, "text/plain" | "message/delivery-status")
            || media_type.starts_with("multipart/")
            || !media_type.contains('/');

        let is_text = is_plain || is_html && content.len() <= MAX_HTML_BYTES;
        if is_text && !is_attached && name.is_none() {
            let mut text = part.decode_text(&content).replace("\r\n", "\n");
            if is_html {
                let images = html::images(&text).take(MAX_STORED_FILES);
                self.files.extend(images.map(|image| MailFile {
                    name: String::new(),
                    content: image.into(),
                    is_embedded: true,
                }));
                text = html::to_text(&text);
            }
            return text.trim_start_matches('\n').trim_end().to_owned();
        }

        mask_bytes(&mut content);
        let default_name = if is_html { "message.html" } else { "" };
        self.files.push(MailFile {
            name: one_line(
                name.map_or(default_name, String::as_str),
                MAX_FILENAME_BYTES,
            ),
            content: content.into(),
            is_embedded: !is_attached && part.header("content-id").is_some(),
        });
        String::new()
    }
}

/// Returns `true` if `plain` is short and lacks most of the first words of its alternative.
fn is_stub(plain: &str, rich: &str) -> bool {
    let words = rich.split_whitespace().take(100);
    let missing = words.clone().filter(|word| !plain.contains(word));
    plain.len() <= MAX_STUB_BYTES && 2 * missing.count() >= words.count()
}

fn one_line(text: &str, max_bytes: usize) -> String {
    let line = mask(text.replace(char::is_control, " "));
    shorten(line.trim(), max_bytes).into_owned()
}

fn mask(text: String) -> String {
    let mut bytes = text.into_bytes();
    mask_bytes(&mut bytes);
    String::from_utf8(bytes).expect("a secret consists of ASCII characters")
}

/// Overwrites tokens and ping keys. Test mails and bounces quote addresses and settings.
fn mask_bytes(mut bytes: &mut [u8]) {
    while let Some(secret) = find_secret(bytes) {
        bytes[secret.clone()].fill(b'*');
        bytes = &mut bytes[secret.end..];
    }
}

/// Returns the priority from `Importance` (RFC 2156), or from `X-Priority`, where 1 is the highest.
fn priority(mail: &Part<'_>) -> Option<u8> {
    match mail.keyword("importance").as_deref() {
        Some("high") => Some(4),
        Some("low") => Some(2),
        _ => match mail.keyword("x-priority")?.parse::<u8>() {
            Ok(level @ 1..=5) => Some(6 - level),
            _ => None,
        },
    }
}

/// Returns `true` for a bounce, an automatic reply, or a reply to a hub's mail. `auto-generated`
/// (RFC 3834) does not count, because cron sends it.
fn is_response(mail: &Part<'_>) -> bool {
    let refers_to_hub = |name| {
        mail.header(name)
            .is_some_and(|ids| ids.contains(MAIL_ID_MARK))
    };
    mail.content_type.mimetype == "multipart/report"
        || matches!(
            mail.keyword("auto-submitted").as_deref(),
            Some("auto-replied" | "auto-notified")
        )
        || mail.keyword("precedence").as_deref() == Some("auto_reply")
        || ["x-autoreply", "x-autorespond", "x-failed-recipients"]
            .iter()
            .any(|name| mail.header(name).is_some())
        || refers_to_hub("in-reply-to")
        || refers_to_hub("references")
}

fn resembles_response(mail: &Part<'_>) -> bool {
    let from = mail.header("from").unwrap_or_default().to_ascii_lowercase();
    let quotes = |mark: &str| memchr::memmem::find(mail.body, mark.as_bytes()).is_some();
    from.contains("mailer-daemon")
        || from.contains("postmaster")
        || quotes(MAIL_ID_MARK)
        || quotes(HOPS_HTTP_HEADER)
}
