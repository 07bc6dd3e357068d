//! Duration parsing for commands, configuration files and command-line options.

use crate::protocol::limits::MAX_DURATION;
use std::time::Duration;

/// One hour.
pub const HOUR: Duration = Duration::from_secs(3_600);
/// Twenty-four hours.
pub const DAY: Duration = Duration::from_secs(86_400);

/// The maximum input length in bytes, enough to spell out every unit once.
const MAX_INPUT_LEN: usize = 128;

/// The seconds into which [`parse`] turns a month, and a year. The values are humantime's.
pub const MONTH_S: u64 = 2_630_016;
/// The length of a year in seconds, which is slightly less than that of 12 months.
pub const YEAR_S: u64 = 31_557_600;

/// The error returned by [`parse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurationError {
    /// The text is not a sequence of numbers with units.
    Invalid,
    /// The value exceeds [`MAX_DURATION`].
    OutOfRange,
}

/// Parses a duration such as `500ms` or `1h 30m`.
///
/// The result is at most [`MAX_DURATION`], so adding it to the current time cannot overflow.
///
/// # Errors
///
/// Fails if the text is malformed or the value is out of range.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    if text.is_empty() || text.len() > MAX_INPUT_LEN {
        return Err(DurationError::Invalid);
    }

    // humantime panics if the sum of several terms overflows, so parse one term at a time.
    let mut total = Duration::ZERO;
    let mut rest = text;
    while !rest.is_empty() {
        let unit_start = rest.find(char::is_alphabetic).unwrap_or(rest.len());
        let end = rest[unit_start..]
            .find(|c: char| c.is_ascii_digit())
            .map_or(rest.len(), |at| unit_start + at);
        let term = humantime::parse_duration(&rest[..end]).map_err(|error| match error {
            humantime::DurationError::NumberOverflow => DurationError::OutOfRange,
            _ => DurationError::Invalid,
        })?;
        total = total
            .checked_add(term)
            .filter(|sum| *sum <= MAX_DURATION)
            .ok_or(DurationError::OutOfRange)?;
        rest = &rest[end..];
    }
    Ok(total)
}

/// Returns the number of months, if `seconds` is what [`parse`] returns for whole months or a year.
pub fn whole_months(seconds: u64) -> Option<u64> {
    match seconds {
        YEAR_S => Some(12),
        _ => seconds.is_multiple_of(MONTH_S).then_some(seconds / MONTH_S),
    }
}

/// Formats a number of seconds exactly, in a form that commands accept, such as `1d12h`.
pub fn format_seconds(seconds: u64) -> String {
    let days = seconds / 86_400;
    let rest = Duration::from_secs(seconds % 86_400);
    let rest = humantime::format_duration(rest)
        .to_string()
        .replace(' ', "");
    match (days, rest.as_str()) {
        (0, _) => rest,
        (_, "0s") => format!("{days}d"),
        _ => format!("{days}d{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_seconds_parse_to_the_same_duration() {
        for (seconds, text) in [
            (0, "0s"),
            (90, "1m30s"),
            (129_600, "1d12h"),
            (3_456_000, "40d"),
        ] {
            assert_eq!(format_seconds(seconds), text);
            assert_eq!(parse(text), Ok(Duration::from_secs(seconds)));
        }
    }
}
