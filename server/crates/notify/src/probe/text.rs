//! The text of a body that is arriving.

use html5gum::{Token, Tokenizer};
use hubbub_shared::encoding::lossy::{self, Charset};

/// How far into a page its `<meta>` tag is sought. The HTML standard asks for 1024 bytes, but
/// browsers look further.
const PRESCAN_BYTES: usize = 8 << 10;
/// The most bytes that any character set needs for one byte of UTF-8.
const MAX_EXPANSION: usize = 4;

/// The start of a body, and the search for texts in it.
///
/// As in browsers, a byte order mark decides the character set, then `Content-Type`, then a `<meta>`
/// tag. Valid UTF-8 is recognized whatever they say.
pub(super) struct BodyText<'a> {
    pub(super) bytes: Vec<u8>,
    content_type: &'a str,
    /// The character set, once further bytes cannot change it.
    settled_charset: Option<Option<Charset>>,
    /// The texts that have not been seen in the first `searched` bytes.
    missing: Vec<&'a str>,
    searched: usize,
}

impl<'a> BodyText<'a> {
    /// Creates an empty body. `content_type` is in lowercase.
    pub(super) fn new(content_type: &'a str, sought: &'a [String]) -> Self {
        BodyText {
            bytes: Vec::new(),
            content_type,
            settled_charset: None,
            missing: sought.iter().map(String::as_str).collect(),
            searched: 0,
        }
    }

    /// Searches the bytes that are new, and returns `true` if all texts have been seen.
    pub(super) fn has_all_sought(&mut self) -> bool {
        let longest = self.missing.iter().map(|text| text.len()).max();
        let overlap = longest.unwrap_or(0) * MAX_EXPANSION;
        // An even offset keeps the units of UTF-16 whole.
        let start = self.searched.saturating_sub(overlap) & !1;
        let charset = self.charset();
        let recent = &self.bytes[start..];
        // The ends of `recent` may split characters, which would hide that it is UTF-8.
        let readings = [
            lossy::decode_as(recent, charset),
            String::from_utf8_lossy(recent),
        ];
        self.missing
            .retain(|text| !readings.iter().any(|reading| reading.contains(text)));
        self.searched = self.bytes.len();
        self.missing.is_empty()
    }

    /// Decodes the whole body.
    pub(super) fn into_string(mut self) -> String {
        let charset = self.charset();
        // If reading has stopped within a character, the rest must still be recognized as UTF-8.
        if let Err(error) = str::from_utf8(&self.bytes)
            && error.error_len().is_none()
            && !self.bytes[..error.valid_up_to()].is_ascii()
        {
            self.bytes.truncate(error.valid_up_to());
        }
        lossy::decode_as(&self.bytes, charset).into_owned()
    }

    fn charset(&mut self) -> Option<Charset> {
        if let Some(charset) = self.settled_charset {
            return charset;
        }
        let start = &self.bytes[..self.bytes.len().min(PRESCAN_BYTES)];
        let may_be_html = self.content_type.is_empty() || self.content_type.contains("html");
        let charset = match (Charset::for_bom(start), charset_label(self.content_type)) {
            (Some((charset, _)), _) => Some(charset),
            (None, Some(label)) => lossy::declared_charset(label),
            (None, None) if may_be_html => meta_charset(start),
            (None, None) => None,
        };
        if start.len() == PRESCAN_BYTES {
            self.settled_charset = Some(charset);
        }
        charset
    }
}

/// Returns the `charset` parameter of a media type in lowercase, as leniently as the HTML standard.
fn charset_label(media_type: &str) -> Option<&str> {
    let (_, rest) = media_type.split_once("charset")?;
    let value = rest.trim_start().strip_prefix('=')?;
    let mut words = value.split([' ', '"', '\'', ';']);
    words.find(|word| !word.is_empty())
}

/// Returns the character set that the first `<meta>` tag about one declares.
fn meta_charset(html: &[u8]) -> Option<Charset> {
    let label = Tokenizer::new(html).flatten().find_map(|token| {
        let Token::StartTag(tag) = token else {
            return None;
        };
        let attribute = |name: &str| {
            let value = tag.attributes.get(name.as_bytes())?;
            Some(String::from_utf8_lossy(value).to_ascii_lowercase())
        };
        if tag.name.as_slice() != b"meta" {
            None
        } else if attribute("http-equiv").as_deref() == Some("content-type") {
            charset_label(&attribute("content")?).map(str::to_owned)
        } else {
            attribute("charset")
        }
    })?;
    // A page in UTF-16 would not have been readable this far.
    lossy::declared_charset(&label).filter(|charset| !charset.name().starts_with("UTF-16"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_wherever_the_body_is_split() {
        let utf16 = "\u{feff}<p>Ein Büro ist offen".encode_utf16();
        let utf16 = Vec::from_iter(utf16.flat_map(u16::to_be_bytes));
        let cases: [(&str, &[u8], &str); 7] = [
            ("", "<p>Büro öde".as_bytes(), "Büro"),
            ("text/html; charset=latin1", "Büro öde".as_bytes(), "Büro"),
            ("text/plain; charset=latin1", b"caf\xe9", "café"),
            ("text/html;charset=\"gbk\"", b"<p>\xc4\xe3\xba\xc3", "你好"),
            ("text/html; charset=gbk", &utf16, "offen"),
            ("text/html", b"<meta charset=koi8-r><p>\xe4\xc1", "Да"),
            (
                "text/html",
                b"<!-- <meta charset=gbk> --><META HTTP-EQUIV=Content-Type \
                  CONTENT='text/html; Charset=windows-1251'>\xc4\xe0",
                "Да",
            ),
        ];
        for (content_type, bytes, word) in cases {
            let sought = [word.to_owned()];
            for size in 1..=bytes.len() {
                let mut body = BodyText::new(content_type, &sought);
                let is_found = bytes.chunks(size).any(|chunk| {
                    body.bytes.extend(chunk);
                    body.has_all_sought()
                });
                assert!(is_found, "{word} in chunks of {size}");
                assert!(body.into_string().contains(word), "{word}, {size}");
            }
        }
    }
}
