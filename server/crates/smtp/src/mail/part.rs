//! One MIME part (RFC 2045).
//!
//! `mailparse` splits the headers and decodes the body. Its own tree is not used, because it limits
//! neither the number of parts nor that of headers, and so can take a hundred times the size of the
//! mail.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use hubbub_app::{Result, decode_words};
use hubbub_shared::encoding::lossy;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_MAIL_HEADER_BYTES;
use mailparse::body::Body;
use mailparse::{MailHeader, MailHeaderMap, ParsedContentType, parse_content_type, parse_header};
use std::borrow::Cow;
use std::io::Write;

/// How many bytes of a header are decoded. That can take quadratic time.
const MAX_DECODED_HEADER_BYTES: usize = 2 << 10;

/// The names of the usual headers. One that ends with a hyphen is a prefix.
const KNOWN_HEADERS: &str = "accept-language apparently-to arc- authentication-results \
    authorization auto-submitted autocrypt bcc cc content- date delivered-to \
    disposition-notification- dkim- domainkey-signature envelope- errors-to feedback-id from \
    hubbub- importance in-reply-to list- message-id mime-version msip_labels organization \
    original- precedence proxy-authorization received received-spf references reply-to resent- \
    return-path return-receipt-to sender subject thread- to user-agent x-";

pub(super) struct Part<'a> {
    headers: Vec<MailHeader<'a>>,
    /// The lines of the other headers, which may be text such as `ERROR: disk full`.
    pub unknown_headers: Vec<u8>,
    /// Whether an empty line ends the headers, as it should.
    pub has_separator: bool,
    pub content_type: ParsedContentType,
    /// The body in its transfer encoding.
    pub body: &'a [u8],
}

impl<'a> Part<'a> {
    /// Splits `raw` into headers and a body, which starts at the first line that is not a header.
    /// Fails with `too-large` if the headers exceed [`MAX_MAIL_HEADER_BYTES`].
    pub(super) fn parse(raw: &'a [u8]) -> Result<Part<'a>> {
        let mut headers = Vec::new();
        let mut unknown_headers = Vec::new();
        let mut rest = raw;
        // The first line may be that of an mbox file.
        while (starts_with_header(rest) || headers.is_empty() && rest.starts_with(b"From "))
            && let Ok((_, length)) = parse_header(rest)
        {
            if let Ok((header, _)) = parse_header(&rest[..length.min(MAX_DECODED_HEADER_BYTES)]) {
                if !is_known_header(&header.get_key_ref()) {
                    unknown_headers.extend_from_slice(&rest[..length]);
                }
                headers.push(header);
            }
            rest = &rest[length..];
            if raw.len() - rest.len() > MAX_MAIL_HEADER_BYTES {
                let message = format!("headers may have at most {MAX_MAIL_HEADER_BYTES} bytes");
                return Err(ProtocolError::new(Code::TooLarge, message));
            }
        }

        let content_type = headers.get_first_value("content-type");
        Ok(Part {
            headers,
            unknown_headers,
            has_separator: matches!(rest, [b'\r', b'\n', ..] | [b'\n', ..]),
            content_type: parse_content_type(content_type.as_deref().unwrap_or("text/plain")),
            body: match rest {
                [b'\r', b'\n', body @ ..] | [b'\n', body @ ..] | body => body,
            },
        })
    }

    /// Returns the first header with this name, decoded (RFC 2047).
    pub(super) fn header(&self, name: &str) -> Option<String> {
        let raw = self.headers.get_first_header(name)?.get_value_raw();
        let may_be_truncated = raw.len() > MAX_DECODED_HEADER_BYTES / 2;
        let folded = match str::from_utf8(raw) {
            // Without an `error_len`, the only error is a last character that is incomplete.
            Err(error) if error.error_len().is_some() || !may_be_truncated => {
                Some(self.decode_text(raw))
                    .filter(|text| !text.contains(char::REPLACEMENT_CHARACTER))
                    .unwrap_or_else(|| lossy::decode(raw))
            }
            _ => String::from_utf8_lossy(raw),
        };
        let value = Vec::from_iter(folded.lines().map(str::trim)).join(" ");
        Some(decode_words(&value).trim().to_owned())
    }

    /// Returns the first word of a header in lower case, without comments or parameters.
    pub(super) fn keyword(&self, name: &str) -> Option<String> {
        let value = self.header(name)?;
        let word = value.split([' ', '\t', ';', '(']).next()?;
        Some(word.to_ascii_lowercase())
    }

    /// Returns the first `max` parts of a multipart (RFC 2046 §5.1.1). Other types have none.
    pub(super) fn children(&self, max: usize) -> Vec<&'a [u8]> {
        let mut children = Vec::new();
        let is_multipart = self.content_type.mimetype.starts_with("multipart/");
        let boundary = match self.content_type.params.get("boundary") {
            Some(boundary) if is_multipart => format!("--{boundary}"),
            _ => return children,
        };

        let mut start = None;
        for offset in memchr::memmem::find_iter(self.body, &boundary) {
            if !matches!(self.body[..offset], [] | [.., b'\n']) {
                continue;
            }
            let rest = &self.body[offset..];
            let line = memchr::memchr(b'\n', rest).map_or(rest, |end| &rest[..=end]);
            let suffix = line.trim_ascii_end().strip_prefix(boundary.as_bytes());
            if let Some(suffix @ (b"" | b"--")) = suffix {
                // The preceding line ending belongs to the boundary.
                children.extend(start.map(|start| match &self.body[start..offset] {
                    [child @ .., b'\r', b'\n'] | [child @ .., b'\n'] | child => child,
                }));
                if !suffix.is_empty() || children.len() == max {
                    return children;
                }
                start = Some(offset + line.len());
            }
        }
        children.extend(start.map(|start| &self.body[start..]));
        children
    }

    /// Returns the body without its transfer encoding. Invalid parts are left encoded.
    pub(super) fn content(&self) -> Cow<'a, [u8]> {
        let encoding = self.keyword("content-transfer-encoding");
        let mut encoded = Cow::from(self.body);
        if encoding.as_deref() == Some("quoted-printable") && !encoded.is_ascii() {
            encoded = quote_non_ascii(self.body).into();
        }
        match Body::new(&encoded, &self.content_type, &encoding) {
            Body::Base64(body) => {
                let content = body.get_decoded();
                content
                    .unwrap_or_else(|_| decode_base64_lines(self.body))
                    .into()
            }
            Body::QuotedPrintable(body) => body.get_decoded().map_or(self.body.into(), Cow::Owned),
            _ => self.body.into(),
        }
    }

    /// Converts `content` from the part's character set.
    pub(super) fn decode_text<'b>(&self, content: &'b [u8]) -> Cow<'b, str> {
        lossy::decode_as(content, lossy::declared_charset(&self.content_type.charset))
    }
}

/// Encodes the bytes that the decoder of quoted-printable would drop, and each `=` before them.
fn quote_non_ascii(body: &[u8]) -> Vec<u8> {
    let mut quoted = Vec::with_capacity(body.len());
    for (at, &byte) in body.iter().enumerate() {
        let mut code = body[at + 1..]
            .iter()
            .take(2)
            .take_while(|next| **next != b'\n');
        if byte.is_ascii() && (byte != b'=' || code.all(u8::is_ascii)) {
            quoted.push(byte);
        } else {
            let _ = write!(quoted, "={byte:02X}");
        }
    }
    quoted
}

/// Decodes lines with or without padding, and keeps the rest, such as a relay's footer.
fn decode_base64_lines(body: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    let mut rest = body;
    for line in body.split_inclusive(|byte| *byte == b'\n') {
        let Ok(decoded) = STANDARD_PAD_INDIFFERENT.decode(line.trim_ascii()) else {
            if !content.is_empty() {
                content.push(b'\n');
            }
            break;
        };
        content.extend(decoded);
        rest = &rest[line.len()..];
    }
    content.extend(rest);
    content
}

fn is_known_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut known = KNOWN_HEADERS.split(' ');
    known.any(|known| name == known || known.ends_with('-') && name.starts_with(known))
}

/// Returns `true` if `bytes` starts with a header's name and a colon.
fn starts_with_header(bytes: &[u8]) -> bool {
    let is_name = |byte: &&u8| byte.is_ascii_graphic() && **byte != b':';
    let length = bytes.iter().take_while(is_name).count();
    bytes.get(length) == Some(&b':') && bytes[0].is_ascii_alphabetic()
}
