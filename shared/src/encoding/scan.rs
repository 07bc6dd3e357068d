//! A validating, zero-copy JSON scanner.
//!
//! The scanner yields the keys and values of an object as slices of the input. Payloads are
//! validated once, here, and then forwarded to subscribers unchanged.
//!
//! The scanner is stricter than RFC 8259, so that every subscriber can parse the payloads. It
//! rejects lone surrogates in `\u` escapes and numbers that overflow an IEEE 754 double.

use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::limits::MAX_JSON_DEPTH;
use std::borrow::Cow;

/// An error from scanning JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanError {
    /// A syntax error: a description of the expected input, and the byte offset.
    Syntax(&'static str, usize),
    /// Nested deeper than [`MAX_JSON_DEPTH`].
    TooDeep,
    /// The number at this byte offset overflows an IEEE 754 double.
    NumberTooLarge(usize),
}

impl ScanError {
    /// Converts to the error that is sent to the client.
    pub fn into_protocol_error(self) -> ProtocolError {
        match self {
            ScanError::TooDeep => {
                let text = format!("JSON may be nested at most {MAX_JSON_DEPTH} levels deep");
                ProtocolError::new(Code::TooDeep, text)
            }
            ScanError::Syntax(expected, offset) => ProtocolError::new(
                Code::BadJson,
                format!("invalid JSON at byte {offset}: expected {expected}"),
            ),
            ScanError::NumberTooLarge(offset) => {
                let message = format!(
                    "the number at byte {offset} is out of range for a 64-bit float; send it as a \
                     string"
                );
                ProtocolError::new(Code::TooLarge, message)
            }
        }
    }
}

/// A single-pass scanner over a JSON text.
pub struct Scanner<'a> {
    text: &'a str,
    pos: usize,
    /// The offset of the first number that overflows a double.
    first_overflow: Option<usize>,
}

impl<'a> Scanner<'a> {
    /// Creates a scanner positioned at the start of `text`.
    pub fn new(text: &'a str) -> Self {
        Scanner {
            text,
            pos: 0,
            first_overflow: None,
        }
    }

    /// Scans an object, calling `member` with each unquoted key and raw value. Only whitespace may
    /// surround the object.
    pub fn object(mut self, mut member: impl FnMut(&'a str, &'a str)) -> Result<(), ScanError> {
        self.skip_whitespace();
        self.expect(b'{', "an object")?;
        self.scan_members(1, Some(&mut member))?;
        self.expect_end()
    }

    /// Scans the first member of an object. Returns its unquoted key, its raw value, and the
    /// unvalidated remainder, which starts with a comma or closing brace.
    pub fn first_member(mut self) -> Result<(&'a str, &'a str, &'a str), ScanError> {
        self.skip_whitespace();
        self.expect(b'{', "an object")?;
        let (key, value) = self.member(1)?;
        match self.peek() {
            Some(b',' | b'}') => {
                self.check_overflow()?;
                Ok((key, value, &self.text[self.pos..]))
            }
            _ => Err(self.syntax_error("a comma or }")),
        }
    }

    /// Checks that the text is one value, nested at most [`MAX_JSON_DEPTH`] deep.
    pub fn value(mut self) -> Result<(), ScanError> {
        self.skip_whitespace();
        self.skip_value(0)?;
        self.expect_end()
    }

    /// Scans input that starts at the value of an object's last member, up to and including the
    /// closing brace. Returns the raw value.
    pub fn last_member(mut self) -> Result<&'a str, ScanError> {
        self.skip_value(1)?;
        let value = &self.text[..self.pos];
        self.expect(b'}', "}")?;
        self.expect_end()?;
        Ok(value)
    }

    fn expect_end(&mut self) -> Result<(), ScanError> {
        self.skip_whitespace();
        if self.pos == self.text.len() {
            self.check_overflow()
        } else {
            Err(self.syntax_error("the end of the input"))
        }
    }

    fn check_overflow(&self) -> Result<(), ScanError> {
        self.first_overflow
            .map_or(Ok(()), |offset| Err(ScanError::NumberTooLarge(offset)))
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.pos).copied()
    }

    fn syntax_error(&self, expected: &'static str) -> ScanError {
        ScanError::Syntax(expected, self.pos)
    }

    fn expect(&mut self, byte: u8, expected: &'static str) -> Result<(), ScanError> {
        if self.peek() == Some(byte) {
            self.pos += 1;
            Ok(())
        } else {
            Err(self.syntax_error(expected))
        }
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.peek() {
            self.pos += 1;
        }
    }

    /// Scans an object member and its surrounding whitespace. Returns the key and raw value.
    #[inline(always)] // on the hot path of every command
    fn member(&mut self, depth: usize) -> Result<(&'a str, &'a str), ScanError> {
        self.skip_whitespace();
        self.expect(b'"', "a key in quotes")?;
        let key_start = self.pos;
        self.skip_string()?;
        let key = &self.text[key_start..self.pos - 1];
        self.skip_whitespace();
        self.expect(b':', "a colon")?;
        self.skip_whitespace();
        let value_start = self.pos;
        self.skip_value(depth)?;
        let value = &self.text[value_start..self.pos];
        self.skip_whitespace();
        Ok((key, value))
    }

    fn scan_members(
        &mut self,
        depth: usize,
        mut member: Option<&mut dyn FnMut(&'a str, &'a str)>,
    ) -> Result<(), ScanError> {
        if depth > MAX_JSON_DEPTH {
            return Err(ScanError::TooDeep);
        }
        self.skip_whitespace();
        if self.peek() == Some(b'}') {
            self.pos += 1;
            return Ok(());
        }
        loop {
            let (key, value) = self.member(depth)?;
            if let Some(member) = member.as_mut() {
                member(key, value);
            }
            match self.peek() {
                Some(b',') => self.pos += 1,
                Some(b'}') => {
                    self.pos += 1;
                    return Ok(());
                }
                _ => return Err(self.syntax_error("a comma or }")),
            }
        }
    }

    fn skip_elements(&mut self, depth: usize) -> Result<(), ScanError> {
        if depth > MAX_JSON_DEPTH {
            return Err(ScanError::TooDeep);
        }
        self.skip_whitespace();
        if self.peek() == Some(b']') {
            self.pos += 1;
            return Ok(());
        }
        loop {
            self.skip_whitespace();
            self.skip_value(depth)?;
            self.skip_whitespace();
            match self.peek() {
                Some(b',') => self.pos += 1,
                Some(b']') => {
                    self.pos += 1;
                    return Ok(());
                }
                _ => return Err(self.syntax_error("a comma or ]")),
            }
        }
    }

    /// Skips a value at nesting level `depth`.
    fn skip_value(&mut self, depth: usize) -> Result<(), ScanError> {
        match self.peek() {
            Some(b'"') => {
                self.pos += 1;
                self.skip_string()
            }
            Some(b'{') => {
                self.pos += 1;
                self.scan_members(depth + 1, None)
            }
            Some(b'[') => {
                self.pos += 1;
                self.skip_elements(depth + 1)
            }
            Some(b't') => self.skip_literal("true"),
            Some(b'f') => self.skip_literal("false"),
            Some(b'n') => self.skip_literal("null"),
            Some(b'-' | b'0'..=b'9') => self.skip_number(),
            _ => Err(self.syntax_error("a value")),
        }
    }

    fn skip_literal(&mut self, literal: &'static str) -> Result<(), ScanError> {
        if self.text.as_bytes()[self.pos..].starts_with(literal.as_bytes()) {
            self.pos += literal.len();
            Ok(())
        } else {
            Err(self.syntax_error(literal))
        }
    }

    fn skip_digits(&mut self) -> Result<(), ScanError> {
        let start = self.pos;
        while let Some(b'0'..=b'9') = self.peek() {
            self.pos += 1;
        }
        if self.pos > start {
            Ok(())
        } else {
            Err(self.syntax_error("a digit"))
        }
    }

    fn skip_number(&mut self) -> Result<(), ScanError> {
        let start = self.pos;
        if self.peek() == Some(b'-') {
            self.pos += 1;
        }
        match self.peek() {
            Some(b'0') => self.pos += 1,
            _ => self.skip_digits()?,
        }
        let mut has_exponent = false;
        if self.peek() == Some(b'.') {
            self.pos += 1;
            self.skip_digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            has_exponent = true;
            self.pos += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.pos += 1;
            }
            self.skip_digits()?;
        }
        // Only a number with an exponent or more than 300 digits can overflow a double.
        if has_exponent || self.pos - start > 300 {
            let finite = self.text[start..self.pos]
                .parse::<f64>()
                .is_ok_and(f64::is_finite);
            if !finite {
                self.first_overflow.get_or_insert(start);
            }
        }
        Ok(())
    }

    /// Skips the rest of a string, after its opening quote.
    fn skip_string(&mut self) -> Result<(), ScanError> {
        let bytes = self.text.as_bytes();
        loop {
            self.pos += plain_prefix_len(&bytes[self.pos..]);
            match self.peek() {
                Some(b'"') => {
                    self.pos += 1;
                    return Ok(());
                }
                Some(b'\\') => {
                    self.pos += 1;
                    self.skip_escape()?;
                }
                Some(_) => return Err(self.syntax_error("control characters to be escaped")),
                None => return Err(self.syntax_error("a closing quote")),
            }
        }
    }

    fn skip_escape(&mut self) -> Result<(), ScanError> {
        match self.peek() {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => {
                self.pos += 1;
                Ok(())
            }
            Some(b'u') => {
                self.pos += 1;
                match self.hex4()? {
                    0xdc00..=0xdfff => {
                        Err(self.syntax_error("a high surrogate before a low surrogate"))
                    }
                    0xd800..=0xdbff => {
                        self.expect(b'\\', "the second half of a surrogate pair")?;
                        self.expect(b'u', "the second half of a surrogate pair")?;
                        match self.hex4()? {
                            0xdc00..=0xdfff => Ok(()),
                            _ => Err(self.syntax_error("the second half of a surrogate pair")),
                        }
                    }
                    _ => Ok(()),
                }
            }
            _ => Err(self.syntax_error("a valid escape sequence")),
        }
    }

    fn hex4(&mut self) -> Result<u32, ScanError> {
        let mut code = 0;
        for _ in 0..4 {
            let digit = self.peek().and_then(|b| char::from(b).to_digit(16));
            code = code * 16 + digit.ok_or_else(|| self.syntax_error("four hexadecimal digits"))?;
            self.pos += 1;
        }
        Ok(code)
    }
}

/// The length at which [`plain_prefix_len`] switches to [`long_plain_prefix_len`]. Must be a
/// multiple of 32.
const LONG_PREFIX_THRESHOLD: usize = 256;

/// Returns the number of bytes before the first quote, backslash or control character.
fn plain_prefix_len(bytes: &[u8]) -> usize {
    let mut len = 0;
    // No early exit within a chunk, so that the compiler can vectorize it.
    while let Some(chunk) = bytes[len..].first_chunk::<32>() {
        let is_special = |b: u8| u8::from(b == b'"') | u8::from(b == b'\\') | u8::from(b < 0x20);
        if chunk.iter().fold(0, |found, &b| found | is_special(b)) != 0 {
            break;
        }
        len += chunk.len();
        if len == LONG_PREFIX_THRESHOLD {
            len += long_plain_prefix_len(&bytes[len..]);
        }
    }

    while let Some(word) = bytes[len..].first_chunk::<8>() {
        let special = special_bytes(u64::from_le_bytes(*word));
        if special != 0 {
            return len + special.trailing_zeros() as usize / 8;
        }
        len += word.len();
    }

    let is_plain = |b: &u8| *b >= 0x20 && *b != b'"' && *b != b'\\';
    len + bytes[len..].iter().take_while(|b| is_plain(b)).count()
}

/// A variant of [`plain_prefix_len`] that is faster on long inputs. If the input contains a control
/// character, the result may be too small, and the caller must scan the rest.
fn long_plain_prefix_len(bytes: &[u8]) -> usize {
    let mut len = 0;
    // Work in blocks, so that the second pass hits the CPU cache.
    for block in bytes.chunks(4 << 10) {
        let length = memchr::memchr2(b'"', b'\\', block).unwrap_or(block.len());
        if block[..length].iter().fold(u8::MAX, |min, &b| min.min(b)) < 0x20 {
            break;
        }
        len += length;
        if length < block.len() {
            break;
        }
    }
    len
}

/// Sets the high bit of each byte in `word` that is a quote, backslash or control character,
/// testing all eight bytes at once. Only the lowest set bit is reliable, because a borrow in
/// the subtractions can cause false positives in higher bytes.
fn special_bytes(word: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH_BITS: u64 = 0x8080_8080_8080_8080;
    let equals = |byte: u8| {
        let x = word ^ (ONES * byte as u64);
        x.wrapping_sub(ONES) & !x
    };
    let control = word.wrapping_sub(ONES * 0x20) & !word;
    (equals(b'"') | equals(b'\\') | control) & HIGH_BITS
}

/// Unquotes and unescapes a JSON string that the scanner has validated. Returns `None` for any
/// other value.
pub fn parse_string(raw: &str) -> Option<Cow<'_, str>> {
    let inner = raw.strip_prefix('"')?.strip_suffix('"')?;
    if memchr::memchr(b'\\', inner.as_bytes()).is_some() {
        serde_json::from_str(raw).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is_valid(text: &str) -> bool {
        Scanner::new(text).value().is_ok()
    }

    #[test]
    fn rejects_invalid_and_non_interoperable_json() {
        for invalid in [
            r#""\ud800""#,
            r#""\udc00""#,
            r#""\ud800x""#,
            "1e999",
            "-1e999",
            "[1,]",
            "{\"a\":1,}",
            "01",
            "1.",
            "+1",
            "nul",
            "\"\u{1}\"",
            "\"",
            "{\"a\"}",
            "",
            "1 2",
            "'a'",
            "[",
            "NaN",
        ] {
            assert!(!is_valid(invalid), "{invalid}");
        }
        assert!(!is_valid(&"9".repeat(400)) && is_valid(&"9".repeat(300)));
        for valid in [
            "0",
            "-0.5e-7",
            r#""\ud83d\ude00""#,
            r#"{"a":[{},[],"",null,true,false]}"#,
            " 1 ",
            "1e308",
        ] {
            assert!(is_valid(valid), "{valid}");
        }
    }

    #[test]
    fn deep_nesting_is_rejected_without_stack_overflow() {
        let nested = |n: usize| format!("{}1{}", "[".repeat(n), "]".repeat(n));
        assert!(is_valid(&nested(MAX_JSON_DEPTH)));
        assert_eq!(
            Scanner::new(&nested(MAX_JSON_DEPTH + 1)).value(),
            Err(ScanError::TooDeep)
        );
        assert_eq!(
            Scanner::new(&"[".repeat(100_000)).value(),
            Err(ScanError::TooDeep)
        );
        assert_eq!(
            Scanner::new(&"{\"a\":".repeat(100_000)).value(),
            Err(ScanError::TooDeep)
        );
    }

    proptest! {
        #[test]
        fn plain_prefix_ends_at_first_special_byte(
            at in 0usize..6000,
            after in 0usize..400,
            end in prop::sample::select(b"\"\\\n\0\x1fa\x7f\xff".to_vec()),
        ) {
            let mut bytes = vec![b'x'; at + 1 + after];
            bytes[at] = end;
            let plain = end > 0x1f && end != b'"' && end != b'\\';
            prop_assert_eq!(plain_prefix_len(&bytes), if plain { bytes.len() } else { at });
        }

        #[test]
        fn agrees_with_serde_json(text in r#"[\[\]{}:,"\\ue0-9a-f.\-+ntrl\x01 ]{0,24}"#) {
            let expected = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(is_valid(&text), expected, "{}", text);
        }

        #[test]
        fn accepts_every_value_that_serde_json_writes(
            parts in prop::collection::vec((any::<String>(), any::<f64>()), 0..6),
        ) {
            let value = serde_json::json!(parts);
            prop_assert!(is_valid(&value.to_string()));
        }
    }
}
