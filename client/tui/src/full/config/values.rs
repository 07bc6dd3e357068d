//! Parsers for the individual configuration values. The caller adds the key and position to their
//! errors.

use super::{ConfigError, ConfigValue};
use crate::full::input::keys::Keymap;
use chrono::NaiveDate;
use chrono::format::{Item, StrftimeItems};
use hubbub_shared::duration;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::names::{ClientName, Pattern, closest_match, quote};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::RangeInclusive;
use std::time::Duration;
use toml::Spanned;
use toml::de::DeValue;
use unicode_width::UnicodeWidthStr;

/// Maximum width of a formatted timestamp: about a third of a narrow terminal.
const MAX_TIME_COLUMNS: usize = 12;
/// Maximum size of the timestamp format string.
const MAX_TIME_FORMAT_BYTES: usize = 64;
/// Maximum number of words in the `highlight` setting. It is limited because every message is
/// searched for each word.
const MAX_HIGHLIGHT_WORDS: usize = 100;
/// Maximum length of a highlight word.
const MAX_WORD_CHARS: usize = 100;
/// Maximum number of channels in the `join` setting.
const MAX_JOIN_CHANNELS: usize = 1000;
/// The valid range of `away-after`.
const AWAY_AFTER_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(7 * 86_400);

/// Describes a value in an error message.
fn describe(value: ConfigValue<'_>) -> String {
    match value.get_ref() {
        DeValue::String(text) => quote(text),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(flag) => flag.to_string(),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// Returns an "expected …, found …" error for `value`.
fn mismatch(value: ConfigValue<'_>, expected: impl AsRef<str>) -> ConfigError {
    let message = format!("expected {}, found {}", expected.as_ref(), describe(value));
    ConfigError::new(value.span(), message)
}

fn string<'a>(value: &'a Spanned<DeValue<'_>>, expected: &str) -> Result<&'a str, ConfigError> {
    value
        .get_ref()
        .as_str()
        .ok_or_else(|| mismatch(value, expected))
}

pub(super) fn boolean(value: ConfigValue<'_>) -> Result<bool, ConfigError> {
    value
        .get_ref()
        .as_bool()
        .ok_or_else(|| mismatch(value, "true or false"))
}

/// Parses an integer within `bounds`.
pub(super) fn integer<T>(
    value: ConfigValue<'_>,
    bounds: RangeInclusive<T>,
) -> Result<T, ConfigError>
where
    T: TryFrom<i64> + PartialOrd + std::fmt::Display,
{
    let number = match value.get_ref() {
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix()).ok(),
        _ => None,
    };
    if let Some(Ok(number)) = number.map(T::try_from)
        && bounds.contains(&number)
    {
        return Ok(number);
    }
    let expected = format!("an integer from {} to {}", bounds.start(), bounds.end());
    Err(mismatch(value, expected))
}

/// Parses one of the keywords in `words`, ignoring ASCII case.
pub(super) fn one_of<T: Copy>(
    value: ConfigValue<'_>,
    words: &[(&'static str, T)],
) -> Result<T, ConfigError> {
    let names = || words.iter().map(|(word, _)| *word);
    let expected = format!("one of {}", Vec::from_iter(names()).join(", "));
    let given = string(value, &expected)?;
    if let Some(index) = names().position(|word| word.eq_ignore_ascii_case(given)) {
        return Ok(words[index].1);
    }
    let mut error = mismatch(value, expected);
    if let Some(suggestion) = closest_match(given, names()) {
        error.message += &format!("; did you mean {suggestion}?");
    }
    Err(error)
}

/// Parses a client name.
pub(super) fn name(value: ConfigValue<'_>) -> Result<Option<String>, ConfigError> {
    let name = string(value, "a quoted name")?;
    let name =
        ClientName::parse(name).map_err(|error| ConfigError::new(value.span(), error.message))?;
    Ok(Some(name.to_string()))
}

/// Parses a list of up to `max_len` strings, converting each with `convert`.
fn list<T>(
    value: ConfigValue<'_>,
    max_len: usize,
    expected: &str,
    convert: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, ConfigError> {
    let items = value
        .get_ref()
        .as_array()
        .ok_or_else(|| mismatch(value, expected))?;
    if items.len() > max_len {
        let message = format!("too many items: {} (the limit is {max_len})", items.len());
        return Err(ConfigError::new(value.span(), message));
    }
    let item = |item: &Spanned<DeValue<'_>>| {
        let text = string(item, "a string")?;
        convert(text).map_err(|message| ConfigError::new(item.span(), message))
    };
    items.iter().map(item).collect()
}

/// Parses a list of channels and patterns.
pub(super) fn patterns(value: ConfigValue<'_>) -> Result<Vec<Pattern>, ConfigError> {
    let check = |text: &str| Pattern::parse(text).map_err(|error| error.message.into());
    let expected = "a list of channels, such as [\"ops\", \"build.>\"]";
    list(value, MAX_JOIN_CHANNELS, expected, check)
}

/// Parses a list of highlight words.
pub(super) fn words(value: ConfigValue<'_>) -> Result<Vec<String>, ConfigError> {
    let check = |text: &str| match text {
        text if text.trim().is_empty() => Err("a highlight word must not be empty".to_owned()),
        text if text.chars().any(needs_escape) => {
            Err(format!("{} contains unprintable characters", quote(text)))
        }
        text if text.chars().count() > MAX_WORD_CHARS => Err(format!(
            "{} is too long: at most {MAX_WORD_CHARS} characters",
            quote(text)
        )),
        text => Ok(text.trim().to_owned()),
    };
    let expected = "a list of words, such as [\"deploy\", \"outage\"]";
    list(value, MAX_HIGHLIGHT_WORDS, expected, check)
}

/// Parses an idle duration, or `"never"`.
pub(super) fn away_after(value: ConfigValue<'_>) -> Result<Option<Duration>, ConfigError> {
    let expected = "a duration from 10s to 7days, such as \"15m\" or \"1h 30m\", or \"never\"";
    let given = string(value, expected)?.trim();
    if given.eq_ignore_ascii_case("never") {
        return Ok(None);
    }
    let time = duration::parse(given)
        .ok()
        .filter(|time| AWAY_AFTER_RANGE.contains(time));
    time.map(Some).ok_or_else(|| mismatch(value, expected))
}

/// Parses a `strftime` format and checks its maximum width.
pub(super) fn time(value: ConfigValue<'_>) -> Result<String, ConfigError> {
    let format = string(value, "a time format such as \"%H:%M\"")?;
    let problem = match max_time_width(format) {
        Ok(columns) if columns <= MAX_TIME_COLUMNS => return Ok(format.to_owned()),
        Ok(columns) => format!("is up to {columns} columns wide (the limit is {MAX_TIME_COLUMNS})"),
        Err(problem) => problem,
    };
    let message = format!("{} {problem}", quote(format));
    Err(ConfigError::new(value.span(), message))
}

/// Returns the maximum width of a timestamp in this format.
///
/// Formats one sample time for every combination of month and weekday, because their names vary in
/// length. The samples use a two-digit day and the last nanosecond of that day, so every numeric
/// field is at its widest.
fn max_time_width(format: &str) -> Result<usize, String> {
    const INVALID: &str = "is not a valid time format: use %H (hour), %M (minute), %S (second), \
                           %d (day), %m (month) or %%";
    if format.len() > MAX_TIME_FORMAT_BYTES {
        return Err(format!(
            "is too long: at most {MAX_TIME_FORMAT_BYTES} bytes"
        ));
    }
    let items: Vec<Item<'_>> = StrftimeItems::new(format).collect();
    // Formatting an invalid item fails, which would make `to_string` panic.
    if items.contains(&Item::Error) {
        return Err(INVALID.to_owned());
    }

    let mut widest = 0;
    for (month, day) in (1..=12).flat_map(|month| (22..=28).map(move |day| (month, day))) {
        // Use a time without a zone, because message timestamps are formatted that way too.
        let day = NaiveDate::from_ymd_opt(2025, month, day).ok_or(INVALID)?;
        let time = day
            .and_hms_nano_opt(23, 59, 59, 999_999_999)
            .ok_or(INVALID)?;
        let mut formatted = String::new();
        write!(formatted, "{}", time.format_with_items(items.iter())).map_err(|_| INVALID)?;
        if formatted.chars().any(needs_escape) {
            return Err("contains line breaks or unprintable characters".to_owned());
        }
        widest = widest.max(formatted.width());
    }
    Ok(widest)
}

/// Parses the `[keys]` table, which maps each action to a key or a list of keys.
pub(super) fn keys(value: ConfigValue<'_>) -> Result<Keymap, ConfigError> {
    let DeValue::Table(table) = value.get_ref() else {
        return Err(mismatch(
            value,
            "a [keys] section with entries such as switcher = \"ctrl-k\"",
        ));
    };
    let with_key = |action: &str, error| ConfigError {
        key: Some(format!("keys: {}", display_action(action))),
        ..error
    };
    let mut overrides = BTreeMap::new();
    for (action, value) in table.iter() {
        let expected = "a key such as \"ctrl-k\", or a list of keys";
        let keys = match value.get_ref() {
            DeValue::String(key) => Ok(vec![key.to_string()]),
            // Limit the list, because conflict detection is quadratic.
            _ => list(value, 20, expected, |key| Ok(key.to_owned())),
        };
        let keys = keys.map_err(|error| with_key(action.get_ref(), error))?;
        overrides.insert(action.get_ref().to_string(), keys);
    }

    Keymap::with_overrides(&overrides).map_err(|error| {
        let entry = table
            .iter()
            .find(|(action, _)| action.get_ref().as_ref() == error.action);
        let span = entry.map_or_else(|| value.span(), |(action, _)| action.span());
        with_key(&error.action, ConfigError::new(span, error.message))
    })
}

/// Formats an action name for an error message, quoting it unless it is a short identifier.
fn display_action(action: &str) -> String {
    let is_word_byte = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if (1..=40).contains(&action.len()) && action.bytes().all(is_word_byte) {
        action.to_owned()
    } else {
        quote(action)
    }
}
