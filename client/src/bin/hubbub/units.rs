//! How numbers and lengths of time are typed, and how they are printed. Pure; every command uses it.

use hubbub_shared::{clock, duration};
use std::str::FromStr;
use std::time::Duration;

/// The longest time that may be named: ten years. A guess: more is a slip, and a moment so far away must
/// still be one that a clock can tell.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// A length of time that is not nothing, for limits.
pub fn some_time(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => {
            Err("it must be more than 0; omit it for the default, or try 500ms, 5s or 2m".into())
        }
        time => Ok(time),
    }
}

/// A length of time: `500ms`, `2m 30s`; a bare number is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let time = match text.parse::<f64>() {
        Ok(seconds) if seconds.is_nan() || seconds < 0.0 => None,
        Ok(seconds) => Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)),
        Err(_) => match duration::parse(text) {
            Ok(time) => Some(time),
            Err(duration::ParseError::OutOfRange) => Some(Duration::MAX),
            Err(_) => None,
        },
    };
    match time {
        Some(time) if time > LONGEST => Err("at most ten years; try 500ms, 5s or 2m".into()),
        Some(time) => Ok(time),
        None => Err("try 500ms, 5s or 2m, or seconds alone, such as 0.5".into()),
    }
}

/// Parses a [`duration()`], or one in words: `two hours`.
pub fn delay(text: &str) -> Result<Duration, String> {
    duration(text).or_else(|why| clock::delay(text).filter(|delay| *delay <= LONGEST).ok_or(why))
}

/// A number of things, of which there is one at least.
pub fn some_number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "try a whole number from 1 on, such as 4".to_owned())
}

/// A number of at least 1: `5000`, `100_000`, `10k`, `2M`.
pub fn amount(text: &str) -> Result<u64, String> {
    let (digits, unit) = match text.strip_suffix(['k', 'K']) {
        Some(digits) => (digits, 1_000),
        None => text.strip_suffix('M').map_or((text, 1), |digits| (digits, 1_000_000)),
    };
    let number = digits.replace('_', "").parse::<u64>().ok().and_then(|n| n.checked_mul(unit));
    number.filter(|n| *n > 0).ok_or_else(|| "try a number such as 5000, 10k or 2M".to_owned())
}

/// `1234567` as `1,234,567`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a size with a decimal prefix: `12 B`, `900 kB`, `2.4 MB`.
pub fn bytes(count: u64) -> String {
    match count {
        0..1_000 => format!("{count} B"),
        1_000..1_000_000 => format!("{} kB", count / 1_000),
        _ => format!("{:.1} MB", count as f64 / 1e6),
    }
}

/// A length of time in the unit that suits it.
pub fn short(time: Duration) -> String {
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
    fn lengths_of_time() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2m 30s"), Ok(Duration::from_secs(150)));
        assert_eq!((duration("0"), some_time("1ms")), (Ok(Duration::ZERO), Ok(Duration::from_millis(1))));
        assert!(some_time("0").is_err() && some_time("0ms").is_err());
        assert!(duration("-1").is_err() && duration("soon").is_err() && duration("NaN").is_err());
        assert_eq!((duration("3650days"), duration("315360000")), (Ok(LONGEST), Ok(LONGEST)));
        for long in ["3651days", "315360001", "1e19", "1e300", "inf", "500000000000years"] {
            let why = duration(long).expect_err(long);
            assert!(why.contains("try 500ms") && why.contains("ten years"), "{why}");
        }
    }

    #[test]
    fn delays_may_be_words() {
        for text in ["two hours", "In two hours", "an hour and 60 minutes", "2h", "7200"] {
            assert_eq!(delay(text), Ok(Duration::from_secs(7200)), "{text}");
        }
        assert!(["soon", "in", "-1", "eleven years"].iter().all(|text| delay(text).is_err()));
    }

    #[test]
    fn numbers_are_typed_as_people_say_them() {
        assert_eq!(amount("5000"), Ok(5_000));
        assert_eq!(amount("100_000"), Ok(100_000));
        assert_eq!(amount("10k"), Ok(10_000));
        assert_eq!(amount("2M"), Ok(2_000_000));
        for wrong in ["", "0", "-1", "k", "1.5", "99999999999999999999", "99999999999999M"] {
            assert!(amount(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn numbers_are_grouped() {
        assert_eq!([0, 999, 1000, 1234567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn times_are_short() {
        assert_eq!(short(Duration::from_micros(95)), "95 µs");
        assert_eq!(short(Duration::from_micros(1540)), "1.5 ms");
        assert_eq!(short(Duration::from_secs(2)), "2000 ms");
    }
}
