//! Parsing and formatting of numbers, sizes and durations.

use hubbub_shared::{datetime, duration};
use std::str::FromStr;
use std::time::Duration;

/// The longest accepted duration: ten years. The bound catches typos and prevents overflow in
/// deadlines.
const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Parses a duration greater than zero.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => {
            Err("must be greater than 0; omit it for the default, or try 500ms, 5s or 2m".into())
        }
        time => Ok(time),
    }
}

/// Parses a duration such as `500ms` or `2m 30s`. A bare number means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = match text.parse::<f64>() {
        Ok(seconds) if seconds.is_nan() || seconds < 0.0 => None,
        Ok(seconds) => Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)),
        Err(_) => match duration::parse(text) {
            Ok(time) => Some(time),
            Err(duration::DurationError::OutOfRange) => Some(Duration::MAX),
            Err(_) => None,
        },
    };
    match time {
        Some(time) if time > MAX_DURATION => {
            Err("must be at most ten years; try 500ms, 5s or 2m".into())
        }
        Some(time) => Ok(time),
        None => {
            Err("invalid duration; try 500ms, 5s or 2m, or a number of seconds such as 0.5".into())
        }
    }
}

/// Like [`parse_duration`], but also accepts words, such as `two hours`.
pub fn parse_delay(text: &str) -> Result<Duration, String> {
    parse_duration(text).or_else(|error| {
        datetime::parse_delay(text)
            .filter(|delay| *delay <= MAX_DURATION)
            .ok_or(error)
    })
}

/// Like [`parse_delay`], for periods of minutes or more. Rejects a positive number below 120
/// without a unit, because `--every 24` is unlikely to mean seconds.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    let is_ambiguous = text.parse().is_ok_and(|it: f64| it > 0.0 && it < 120.0);
    match parse_delay(text) {
        Ok(period) if !is_ambiguous => Ok(period),
        _ => Err("expected a duration with its unit, such as 90s, 15m, 24h, 1d or 1w".into()),
    }
}

/// Parses a positive integer. `T` must be a `NonZero` type.
pub fn parse_positive<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| "must be a positive integer, such as 4".to_owned())
}

/// Parses a positive count, which may contain underscores and end in `k` or `M`: `5000`, `100_000`,
/// `10k`, `2M`.
pub fn parse_count(text: &str) -> Result<u64, String> {
    let (digits, unit) = match text.strip_suffix(['k', 'K']) {
        Some(digits) => (digits, 1_000),
        None => text
            .strip_suffix('M')
            .map_or((text, 1), |digits| (digits, 1_000_000)),
    };
    let number = digits
        .replace('_', "")
        .parse::<u64>()
        .ok()
        .and_then(|n| n.checked_mul(unit));
    number
        .filter(|n| *n > 0)
        .ok_or_else(|| "must be a positive integer, such as 5000, 10k or 2M".to_owned())
}

/// Formats a number with thousands separators: `1,234,567`.
pub fn format_count(number: u64) -> String {
    indicatif::HumanCount(number).to_string()
}

/// Formats a size with a decimal prefix: `12 B`, `900 kB`, `2.4 MB`.
pub fn format_bytes(count: u64) -> String {
    match count {
        0..1_000 => format!("{count} B"),
        1_000..1_000_000 => format!("{} kB", count / 1_000),
        _ => format!("{:.1} MB", count as f64 / 1e6),
    }
}

/// Formats a duration in microseconds or milliseconds.
pub fn format_latency(time: Duration) -> String {
    match time.as_micros() {
        us @ 0..=999 => format!("{us} µs"),
        us @ 1_000..=99_999 => format!("{:.1} ms", us as f64 / 1e3),
        us => format!("{} ms", us / 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_bounded() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2m 30s"), Ok(Duration::from_secs(150)));
        assert_eq!(
            (parse_duration("0"), parse_timeout("1ms")),
            (Ok(Duration::ZERO), Ok(Duration::from_millis(1)))
        );
        assert!(parse_timeout("0").is_err() && parse_timeout("0ms").is_err());
        assert!(
            parse_duration("-1").is_err()
                && parse_duration("soon").is_err()
                && parse_duration("NaN").is_err()
        );
        assert_eq!(
            (parse_duration("3650days"), parse_duration("315360000")),
            (Ok(MAX_DURATION), Ok(MAX_DURATION))
        );
        for too_long in [
            "3651days",
            "315360001",
            "1e19",
            "1e300",
            "inf",
            "500000000000years",
        ] {
            let error = parse_duration(too_long).expect_err(too_long);
            assert!(
                error.contains("try 500ms") && error.contains("ten years"),
                "{error}"
            );
        }
    }

    #[test]
    fn delays_accept_words() {
        for text in [
            "two hours",
            "In two hours",
            "an hour and 60 minutes",
            "2h",
            "7200",
        ] {
            assert_eq!(parse_delay(text), Ok(Duration::from_secs(7200)), "{text}");
        }
        assert!(
            ["soon", "in", "-1", "eleven years"]
                .iter()
                .all(|text| parse_delay(text).is_err())
        );
    }

    #[test]
    fn counts_accept_suffixes_and_underscores() {
        assert_eq!(parse_count("5000"), Ok(5_000));
        assert_eq!(parse_count("100_000"), Ok(100_000));
        assert_eq!(parse_count("10k"), Ok(10_000));
        assert_eq!(parse_count("2M"), Ok(2_000_000));
        for invalid in [
            "",
            "0",
            "-1",
            "k",
            "1.5",
            "99999999999999999999",
            "99999999999999M",
        ] {
            assert!(parse_count(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn counts_have_thousands_separators() {
        assert_eq!(
            [0, 999, 1000, 1234567].map(format_count),
            ["0", "999", "1,000", "1,234,567"]
        );
    }

    #[test]
    fn latency_unit_depends_on_magnitude() {
        assert_eq!(format_latency(Duration::from_micros(95)), "95 µs");
        assert_eq!(format_latency(Duration::from_micros(1540)), "1.5 ms");
        assert_eq!(format_latency(Duration::from_secs(2)), "2000 ms");
    }
}
