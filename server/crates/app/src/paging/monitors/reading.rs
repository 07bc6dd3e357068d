//! A reading, and the numbers, Booleans and times in its values.

use super::fields::{RawValue, WrongShape};
use hubbub_shared::encoding::{Payload, lossy};
use hubbub_shared::protocol::limits::MAX_READING_JSON_BYTES;
use hubbub_shared::{Rfc3339, Timestamp};
use std::borrow::Cow;

/// The longest number, and the longest part of a value that is kept, in bytes.
pub(super) const MAX_VALUE_BYTES: usize = 64;

/// What devices and gateways send in place of a value that they do not have.
const PLACEHOLDERS: [&str; 6] = ["", "null", "nan", "-nan", "unavailable", "unknown"];

/// The text that conditions judge: a payload, or the body of a probed address.
pub(crate) struct Reading<'a> {
    text: Cow<'a, str>,
    /// Whether `text` is only the start of the reading.
    pub(super) is_cut: bool,
    /// Whether it is the will of an MQTT client.
    pub(super) is_will: bool,
    /// Whether the reading is short enough to be searched for fields.
    has_fields: bool,
}

impl<'a> Reading<'a> {
    /// Returns a reading that the hub has composed or fetched, and that therefore has no limit here.
    pub(crate) fn new(text: &'a str) -> Reading<'a> {
        Reading {
            text: text.into(),
            is_cut: false,
            is_will: false,
            has_fields: true,
        }
    }

    /// Returns the reading in a published payload.
    pub(crate) fn published(payload: Payload<'a>) -> Reading<'a> {
        let text = match payload {
            Payload::Bytes(bytes) => lossy::decode(bytes),
            _ => payload.to_text(),
        };
        Reading {
            has_fields: text.len() <= MAX_READING_JSON_BYTES,
            is_cut: false,
            is_will: false,
            text,
        }
    }

    /// Returns the text without blanks, a byte order mark and the terminator of a C string.
    pub(super) fn text(&self) -> &str {
        let is_padding = |char: char| char.is_whitespace() || matches!(char, '\0' | '\u{feff}');
        self.text.trim_matches(is_padding)
    }

    /// Returns the value at a dotted path, or the whole reading without one.
    pub(super) fn value(&self, path: Option<&str>) -> Result<Option<RawValue<'_>>, WrongShape> {
        let document = RawValue(self.text());
        match path {
            None => Ok(Some(document)),
            // An empty message clears an MQTT topic, as when a device is removed.
            Some(_) if document.0.is_empty() => Ok(None),
            Some(path) if self.has_fields => document.look_up(path),
            Some(_) => Err(WrongShape),
        }
    }
}

/// Returns `true` if `value` only says that there is no value.
pub(super) fn is_placeholder(value: &str) -> bool {
    let mut placeholders = PLACEHOLDERS.iter();
    placeholders.any(|placeholder| value.trim().eq_ignore_ascii_case(placeholder))
}

/// Parses a finite number as programs write it.
pub(super) fn number(text: &str) -> Option<f64> {
    if text.len() > MAX_VALUE_BYTES {
        return None;
    }
    let number: f64 = text.trim().parse().ok()?;
    number.is_finite().then_some(number)
}

/// Parses a number as devices write it: it may have a decimal comma, and a unit after it.
pub(super) fn quantity(text: &str) -> Option<f64> {
    if text.len() > MAX_VALUE_BYTES {
        return None;
    }
    if let Some(number) = number(text) {
        return Some(number);
    }

    let text = text.trim().replace('−', "-");
    let is_numeric = |char: char| char.is_ascii_digit() || matches!(char, '+' | '-' | '.' | ',');
    let digits_len = text.find(|char| !is_numeric(char)).unwrap_or(text.len());
    let (digits, unit) = text.split_at(digits_len);
    let is_hexadecimal = digits == "0" && unit.starts_with(['x', 'X']);
    if is_hexadecimal || !is_unit(unit.trim_start()) || may_be_thousands(digits) {
        return None;
    }
    number(&digits.replacen(',', ".", 1))
}

/// Returns `true` for nothing, and for a word such as `°C`, `%`, `dBm` or `ug/m3`. The rest of a
/// date, a time or a sentence is none.
fn is_unit(text: &str) -> bool {
    let text = text.strip_prefix("° ").unwrap_or(text);
    let text = (text.strip_suffix("m2").or(text.strip_suffix("m3"))).unwrap_or(text);
    let is_foreign = |char: char| char.is_ascii_digit() || char.is_whitespace() || char == ':';
    !text.contains(is_foreign)
}

/// Returns `true` if the comma in a number such as `1,234` could separate thousands.
fn may_be_thousands(digits: &str) -> bool {
    let Some((whole, fraction)) = digits.trim_start_matches(['+', '-']).split_once(',') else {
        return false;
    };
    fraction.len() == 3 && (1..=3).contains(&whole.len()) && !whole.starts_with('0')
}

/// Parses the ways in which devices write a Boolean.
pub(super) fn boolean(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 4]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_any(["true", "1", "on", "yes"]) {
        Some(true)
    } else {
        is_any(["false", "0", "off", "no"]).then_some(false)
    }
}

/// Parses a time in RFC 3339, or in seconds or milliseconds since the Unix epoch.
pub(super) fn time(text: &str) -> Option<Timestamp> {
    // In seconds, this is the year 5138. In milliseconds, it is 1973.
    const FIRST_MS: f64 = 1e11;
    let unix_ms = match number(text) {
        Some(seconds) if seconds < FIRST_MS => seconds * 1000.0,
        Some(unix_ms) => unix_ms,
        None => return Rfc3339::parse(text.trim()),
    };
    Some(Timestamp::from_unix_ms(unix_ms as i64))
}
