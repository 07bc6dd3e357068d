//! Parsing and formatting of natural-language times, such as `tomorrow at 9:30`, in the caller's
//! time zone.

use crate::{clock, duration};
use chrono::{
    DateTime, Datelike, Days, Duration, Month, NaiveDate, NaiveDateTime, NaiveTime, TimeZone,
    Timelike, Weekday,
};

/// The maximum input length in bytes, enough for a date with every word spelled out.
const MAX_INPUT_LEN: usize = 128;
/// Words that do not change the meaning of a date.
const FILLER_WORDS: [&str; 6] = ["at", "on", "the", "of", "this", "next"];
/// Named parts of the day and their hours, as in ntfy.
const DAY_PARTS: [(&str, u32); 5] = [
    ("morning", 8),
    ("noon", 12),
    ("afternoon", 15),
    ("evening", 18),
    ("tonight", 23),
];
const NUMBER_WORDS: [&str; 12] = [
    "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven",
    "twelve",
];

/// Parses an RFC 3339 time, a delay such as `in two hours`, or a day and a time of day in any
/// order: `tomorrow at 9:30`, `6am Monday`, `Dec 24th`, `2026-12-24 18:00`.
///
/// A time without a day means its next occurrence, and a day without a time uses the time of `now`.
/// A weekday means its next occurrence. That is today if a time is given whose minute has not
/// passed, unless the text says `next`.
///
/// # Errors
///
/// Fails if a word is not recognized, or if the time does not exist in the time zone of `now`.
pub fn parse<Tz: TimeZone>(text: &str, now: &DateTime<Tz>) -> Result<DateTime<Tz>, String> {
    let zone = now.timezone();
    if let Ok(time) = DateTime::parse_from_rfc3339(text.trim()) {
        return Ok(time.with_timezone(&zone));
    }
    let invalid =
        || format!("invalid time \"{text}\": try 9:30, 'tomorrow 9:30' or '2026-12-24 18:00'");
    if text.len() > MAX_INPUT_LEN {
        return Err(invalid());
    }

    let mut lower = text
        .trim()
        .to_ascii_lowercase()
        .replace("a.m.", "am")
        .replace("p.m.", "pm");
    if NaiveDate::parse_and_remainder(&lower, "%Y-%m-%dt").is_ok() {
        lower = lower.replacen('t', " ", 1);
    }
    let lower = lower.replace(" am", "am").replace(" pm", "pm");
    let words = split_words(&lower);
    if let ["in" | "within", delay @ ..] | [delay @ .., "from", "now"] = &words[..] {
        return parse_delay_words(delay)
            .and_then(|delay| now.clone().checked_add_signed(delay))
            .ok_or_else(invalid);
    }

    let today = now.date_naive();
    let local = match parse_day_and_time(&words, now.naive_local()).ok_or_else(invalid)? {
        (None, None) => return Err(invalid()),
        (None, Some(time)) if time <= now.time() => (today + Days::new(1)).and_time(time),
        (date, time) => date.unwrap_or(today).and_time(time.unwrap_or(now.time())),
    };
    // A local time is ambiguous when daylight saving time ends. Use its first occurrence.
    let resolved = zone.from_local_datetime(&local).earliest();
    resolved.ok_or_else(|| {
        format!("{text} does not exist in your time zone because of a daylight saving time change")
    })
}

/// Parses a delay whose numbers may be words, such as `two hours` or `in half an hour`.
pub fn parse_delay(text: &str) -> Option<std::time::Duration> {
    let lower = text.to_ascii_lowercase();
    let words = split_words(&lower);
    parse_delay_words(words.strip_prefix(&["in"]).unwrap_or(&words))?
        .to_std()
        .ok()
}

fn split_words(text: &str) -> Vec<&str> {
    let words = text.split([' ', ',']);
    words.filter(|word| !word.is_empty()).collect()
}

/// Parses a duration whose numbers may be words.
fn parse_delay_words(words: &[&str]) -> Option<Duration> {
    if words == ["half", "an", "hour"] {
        return Some(Duration::minutes(30));
    }
    let normalize_word =
        |word: &&str| match (*word, NUMBER_WORDS.iter().position(|number| number == word)) {
            (_, Some(index)) => (index + 1).to_string(),
            ("a" | "an", _) => "1".to_owned(),
            ("and", _) => String::new(),
            (word, _) => word.to_owned(),
        };
    Duration::from_std(duration::parse(&words.iter().map(normalize_word).collect::<String>()).ok()?)
        .ok()
}

/// Parses at most one day and one time of day. Returns `None` if any word is not recognized.
fn parse_day_and_time(
    words: &[&str],
    now: NaiveDateTime,
) -> Option<(Option<NaiveDate>, Option<NaiveTime>)> {
    let today = now.date();
    let mut date = None;
    let mut weekday = None;
    let mut time = None;
    let mut day_part = None;
    let mut month = None;
    let mut day = None;
    let mut year = None;
    for &word in words.iter().filter(|word| !FILLER_WORDS.contains(word)) {
        let ordinal = ["st", "nd", "rd", "th"]
            .iter()
            .find_map(|suffix| word.strip_suffix(suffix));
        let is_repeated = if let Some(parsed) = parse_date(word, today) {
            date.replace(parsed).is_some()
        } else if let Some(parsed) = parse_time(word) {
            time.replace(parsed).is_some()
        } else if let Some((_, hour)) = DAY_PARTS.iter().find(|(name, _)| *name == word) {
            day_part
                .replace(NaiveTime::from_hms_opt(*hour, 0, 0)?)
                .is_some()
        } else if let Ok(parsed) = word.parse::<Weekday>() {
            weekday.replace(parsed).is_some()
        } else if let Ok(parsed) = word.parse::<Month>() {
            month.replace(parsed.number_from_month()).is_some()
        } else {
            match ordinal.unwrap_or(word).parse::<u16>().ok()? {
                number @ 1..=31 => day.replace(u32::from(number)).is_some(),
                number => year.replace(i32::from(number)).is_some(),
            }
        };
        if is_repeated {
            return None;
        }
    }

    let date = match (date, month, day, year) {
        (date, None, None, None) => date,
        (None, Some(month), Some(day), year) => {
            let has_passed = (month, day) < (today.month(), today.day());
            let year = year.unwrap_or(today.year() + i32::from(has_passed));
            Some(NaiveDate::from_ymd_opt(year, month, day)?)
        }
        _ => return None,
    };
    // In `tonight at 9:30`, the part of the day implies `pm`.
    let time = match (time, day_part) {
        (Some(time), Some(part)) if part.hour() > 12 && time.hour() < 12 => {
            Some(time + Duration::hours(12))
        }
        _ => time.or(day_part),
    };

    let has_passed = time.is_none_or(|time| now.time() - time >= Duration::minutes(1));
    let skips_today = has_passed || words.contains(&"next");
    let mut week = today.iter_days().skip(skips_today.into()).take(7);
    let date = date.or_else(|| week.find(|date| Some(date.weekday()) == weekday));
    Some((date, time))
}

fn parse_date(word: &str, today: NaiveDate) -> Option<NaiveDate> {
    match word {
        "today" => Some(today),
        "tomorrow" => today.succ_opt(),
        _ => ["%Y-%m-%d", "%d/%m/%Y"]
            .iter()
            .find_map(|format| NaiveDate::parse_from_str(word, format).ok()),
    }
}

fn parse_time(word: &str) -> Option<NaiveTime> {
    // chrono requires minutes, so expand `9am` to `9:00am`.
    let is_hour_only = word.ends_with('m') && !word.contains(':');
    let word = if is_hour_only {
        word.replace("am", ":00am").replace("pm", ":00pm")
    } else {
        word.to_owned()
    };
    let formats = ["%H:%M", "%H:%M:%S", "%I:%M%p", "%I:%M:%S%p"];
    formats
        .iter()
        .find_map(|format| NaiveTime::parse_from_str(&word, format).ok())
}

/// Formats `time` relative to `now`: `today at 9:30`, `tomorrow at 9:30` or
/// `on 24 Dec 2026 at 18:00`. Seconds are included only within five minutes of `now`.
pub fn format_relative<Tz: TimeZone>(time: &DateTime<Tz>, now: &DateTime<Tz>) -> String {
    let date = time.date_naive();
    let today = now.date_naive();
    let is_near = time.clone().signed_duration_since(now.clone()).abs() < Duration::minutes(5);
    let seconds = if is_near {
        format!(":{:02}", time.second())
    } else {
        String::new()
    };
    let clock = format!("{}:{:02}{seconds}", time.hour(), time.minute());
    if date == today {
        format!("today at {clock}")
    } else if date == today + Days::new(1) {
        format!("tomorrow at {clock}")
    } else {
        let month = date.format("%b");
        format!("on {} {month} {} at {clock}", date.day(), date.year())
    }
}

/// Rewrites the UTC times in `text` in the local time zone, such as `4 Jan 09:00:30` for
/// `2027-01-04T08:00:30.123Z`. The year is included unless it is the current one.
pub fn localize(text: &str) -> String {
    let now = clock::local();
    let words: Vec<String> = text
        .split(' ')
        .map(|word| localize_word(word, &now).unwrap_or_else(|| word.to_owned()))
        .collect();
    words.join(" ")
}

/// Rewrites the UTC time at the start of `word`, if there is one, in the time zone of `now`.
fn localize_word<Tz: TimeZone>(word: &str, now: &DateTime<Tz>) -> Option<String> {
    let (utc, rest) = NaiveDateTime::parse_and_remainder(word, "%FT%T%.fZ")
        .or_else(|_| NaiveDateTime::parse_and_remainder(word, "%FT%RZ"))
        .ok()?;
    // Leaves out the years at which adding the zone's offset could overflow.
    if !(0..=9999).contains(&utc.year()) {
        return None;
    }

    let local = now.timezone().from_utc_datetime(&utc).naive_local();
    let format = if local.year() == now.year() {
        "%-d %b %T"
    } else {
        "%-d %b %Y %T"
    };
    Some(format!("{}{rest}", local.format(format)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::FixedOffset;

    fn now() -> DateTime<FixedOffset> {
        DateTime::parse_from_rfc3339("2026-12-17T20:15:30+01:00").expect("a time")
    }

    #[test]
    fn utc_times_are_shown_in_the_local_zone() {
        for (word, expected) in [
            ("2026-12-17T23:15:30.123Z", Some("18 Dec 00:15:30")),
            ("2026-12-31T23:30Z;", Some("1 Jan 2027 00:30:00;")),
            ("2026-12-17T09:00", None),
            ("+262142-12-31T23:59Z", None),
        ] {
            assert_eq!(localize_word(word, &now()).as_deref(), expected, "{word}");
        }
    }

    #[test]
    fn parses_natural_language_times() {
        for (text, time) in [
            ("21:30", "2026-12-17T21:30:00+01:00"),
            ("9:30", "2026-12-18T09:30:00+01:00"),
            ("tomorrow 21:30", "2026-12-18T21:30:00+01:00"),
            ("9:30 PM", "2026-12-17T21:30:00+01:00"),
            ("Tomorrow, 10am", "2026-12-18T10:00:00+01:00"),
            ("10 a.m. tomorrow", "2026-12-18T10:00:00+01:00"),
            ("tomorrow", "2026-12-18T20:15:30+01:00"),
            ("noon", "2026-12-18T12:00:00+01:00"),
            ("tonight at 9:30", "2026-12-17T21:30:00+01:00"),
            ("on Monday at 6pm", "2026-12-21T18:00:00+01:00"),
            ("thu 11pm", "2026-12-17T23:00:00+01:00"),
            ("thu 20:15", "2026-12-17T20:15:00+01:00"),
            ("thu 20:14", "2026-12-24T20:14:00+01:00"),
            ("next thu 11pm", "2026-12-24T23:00:00+01:00"),
            ("Thursday", "2026-12-24T20:15:30+01:00"),
            ("Jan 2nd, 9am", "2027-01-02T09:00:00+01:00"),
            ("in an hour and five minutes", "2026-12-17T21:20:30+01:00"),
            ("2 days from now", "2026-12-19T20:15:30+01:00"),
            ("2026-12-24 18:00", "2026-12-24T18:00:00+01:00"),
            ("2026-12-24T18:00:05", "2026-12-24T18:00:05+01:00"),
            ("2026-12-24T18:00:00Z", "2026-12-24T19:00:00+01:00"),
        ] {
            assert_eq!(
                parse(text, &now()).map(|time| time.to_rfc3339()).as_deref(),
                Ok(time),
                "{text}"
            );
        }
        for text in [
            "",
            "25:00",
            "at",
            "in",
            "24.12. 18:00",
            "9",
            "13pm",
            "am",
            "monday 6",
            "9am 10am",
            "feb 30",
        ] {
            assert!(
                parse(text, &now()).expect_err(text).contains("try 9:30"),
                "{text}"
            );
        }
    }

    #[test]
    fn formats_times_relative_to_now() {
        for (text, expected) in [
            ("21:30", "today at 21:30"),
            ("20:16", "today at 20:16:00"),
            ("9:05", "tomorrow at 9:05"),
            ("2027-01-02 18:00", "on 2 Jan 2027 at 18:00"),
        ] {
            assert_eq!(
                format_relative(&parse(text, &now()).expect(text), &now()),
                expected
            );
        }
    }
}
