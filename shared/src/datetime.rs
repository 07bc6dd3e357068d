//! The grammar of the times that people type, such as `tomorrow at 9:30`, and their formatting.

use crate::clock;
use crate::duration;
use crate::names::quote;
use crate::protocol::error::ProtocolError;
use crate::timestamp::Timestamp;
use crate::zone::to_zoned;
use chrono::{DateTime, Datelike, Days, TimeZone, Timelike};
use jiff::ToSpan;
use jiff::civil::{self, Date, Time, Weekday};
use jiff::fmt::strtime;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

/// The times that a bare number may stand for, and in which shifts and silences may lie: the years
/// from 2000 to 2199.
pub const PLAUSIBLE: Range<Timestamp> =
    Timestamp::from_unix_ms(946_684_800_000)..Timestamp::from_unix_ms(7_258_118_400_000);

/// The maximum input length in bytes, enough for a date with every word spelled out.
const MAX_INPUT_LEN: usize = 128;
/// Words that do not change the meaning of a date.
const FILLER_WORDS: [&str; 5] = ["at", "on", "the", "of", "this"];
/// The days that are named relative to today, and their distance from it.
const NEAR_DAYS: [(&str, i8); 3] = [("yesterday", -1), ("today", 0), ("tomorrow", 1)];
/// Named parts of the day and their hours, as in ntfy.
const DAY_PARTS: [(&str, i8); 5] = [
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

/// Where a command looks for a time that could be earlier or later, such as `2h` or `Fri 9:30`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tense {
    /// Now or before.
    Past,
    /// In the current minute or after it, for the start of a period.
    Present,
    /// After now.
    Future,
}

/// A point in time as somebody has typed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// An RFC 3339 time, or Unix seconds.
    Instant(Timestamp),
    /// A distance from now. It has a tense of its own in `in two hours` and `2h ago`.
    Distance(Duration, Option<Tense>),
    /// A day, a time of day or both, on the clocks of some zone.
    Local(Option<Day>, Option<Time>),
}

/// The day of a [`When`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Day {
    /// A date in figures: `2026-12-24` or `24/12/2026`.
    Date(Date),
    /// A date in words, such as `Dec 24th`.
    Named {
        /// The year, if it was given.
        year: Option<i16>,
        /// The month, from 1.
        month: i8,
        /// The day of the month, from 1.
        day: i8,
    },
    /// A number of days after today: `yesterday`, `today` or `tomorrow`.
    FromToday(i8),
    /// A day of the week. With `next` or `last`, it has a tense of its own, and is never today.
    Weekday(Weekday, Option<Tense>),
}

impl When {
    /// Returns the time that this means at `now`. `zone` is called only for a local time.
    ///
    /// A local time that recurs means its closest occurrence in `tense`. One that the clocks skip
    /// moves forward by the length of the gap, as in RFC 5545, section 3.3.5. A day alone means its
    /// start. In the future tense, a day in words keeps the current time of day, as in ntfy.
    ///
    /// # Errors
    /// Those of `zone`, and `bad-argument` if there is no such day.
    pub fn resolve(
        self,
        now: Timestamp,
        tense: Tense,
        zone: impl FnOnce() -> Result<jiff::tz::TimeZone, ProtocolError>,
    ) -> Result<Timestamp, ProtocolError> {
        match self {
            When::Instant(at) => Ok(at),
            When::Distance(distance, own_tense) => Ok(match own_tense.unwrap_or(tense) {
                Tense::Past => now - distance,
                Tense::Present | Tense::Future => now + distance,
            }),
            When::Local(day, time) => resolve_local(day, time, now, tense, &zone()?)
                .ok_or_else(|| ProtocolError::bad_argument("the calendar has no such day")),
        }
    }

    /// Returns `true` if the meaning does not depend on the current time.
    pub fn is_fixed(self) -> bool {
        matches!(self, When::Instant(_) | When::Local(Some(Day::Date(_)), _))
    }
}

impl FromStr for When {
    type Err = ProtocolError;

    /// Parses an RFC 3339 time, Unix seconds, `now`, a distance such as `20m`, `in two hours` or
    /// `3d ago`, or a day and a time of day in any order: `tomorrow at 9:30`, `6am Monday`,
    /// `Dec 24th`, `2026-12-24 18:00`. Fails with `bad-argument`.
    fn from_str(text: &str) -> Result<When, ProtocolError> {
        let text = text.trim();
        if let Ok(seconds) = text.parse::<i64>() {
            let at = Timestamp::from_unix_ms(seconds.saturating_mul(1000));
            if PLAUSIBLE.contains(&at) {
                return Ok(When::Instant(at));
            }
            return Err(ProtocolError::bad_argument(format!(
                "{seconds} is not a Unix time in seconds; a duration needs its unit, as in 90s or \
                 2h, and a time of day its minutes, as in 9:30"
            )));
        }

        let when = (text.len() <= MAX_INPUT_LEN).then(|| parse_text(text));
        when.flatten().ok_or_else(|| {
            ProtocolError::bad_argument(format!(
                "expected a time such as 9:30, \"Fri 18:00\" or \"2027-01-08 18:00\", or a duration \
                 such as 20m, not {}",
                quote(text)
            ))
        })
    }
}

/// Parses any form of a [`When`] but a number.
fn parse_text(text: &str) -> Option<When> {
    if let Ok(at) = text.parse::<jiff::Timestamp>() {
        return Some(When::Instant(at.into()));
    }
    // jiff ends a day before 9999-12-31, which programs write for "never".
    if let Ok(at) = DateTime::parse_from_rfc3339(text) {
        return Some(When::Instant(Timestamp::from_unix_ms(
            at.timestamp_millis(),
        )));
    }

    // Case tells a month from a minute, as in `1M` and `1m`.
    if let Ok(distance) = duration::parse(text) {
        return Some(When::Distance(distance, None));
    }

    let mut lower = text.to_ascii_lowercase();
    for (spelling, normal) in [("a.m.", "am"), ("p.m.", "pm"), (" am", "am"), (" pm", "pm")] {
        lower = lower.replace(spelling, normal);
    }
    if let Some((date, time)) = lower.split_once('t')
        && parse_date(date).is_some()
    {
        lower = format!("{date} {time}");
    }

    let words = split_words(&lower);
    let (distance, tense) = match &words[..] {
        ["now"] => return Some(When::Distance(Duration::ZERO, None)),
        ["in" | "within", distance @ ..] | [distance @ .., "from", "now"] => {
            (distance, Some(Tense::Future))
        }
        [distance @ .., "ago"] => (distance, Some(Tense::Past)),
        words => (words, None),
    };
    match parse_distance(distance) {
        Some(distance) => Some(When::Distance(distance, tense)),
        None => parse_day_and_time(&words),
    }
}

/// Parses a delay whose numbers may be words, such as `two hours` or `in half an hour`.
pub fn parse_delay(text: &str) -> Option<Duration> {
    match text.parse() {
        Ok(When::Distance(delay, None | Some(Tense::Future))) => Some(delay),
        _ => None,
    }
}

fn split_words(text: &str) -> Vec<&str> {
    let words = text.split([' ', ',']);
    words.filter(|word| !word.is_empty()).collect()
}

/// Parses a duration whose numbers may be words.
fn parse_distance(words: &[&str]) -> Option<Duration> {
    if words == ["half", "an", "hour"] {
        return Some(duration::HOUR / 2);
    }
    let normalize_word =
        |word: &&str| match (*word, NUMBER_WORDS.iter().position(|number| number == word)) {
            (_, Some(index)) => (index + 1).to_string(),
            ("a" | "an", _) => "1".to_owned(),
            ("and", _) => String::new(),
            (word, _) => word.to_owned(),
        };
    duration::parse(&words.iter().map(normalize_word).collect::<String>()).ok()
}

/// Parses at most one day and one time of day. Returns `None` if any word is not recognized.
fn parse_day_and_time(words: &[&str]) -> Option<When> {
    let mut date = None;
    let mut weekday = None;
    let mut tense = None;
    let mut time = None;
    let mut day_part = None;
    let mut month = None;
    let mut day = None;
    let mut year = None;
    for &word in words.iter().filter(|word| !FILLER_WORDS.contains(word)) {
        let is_repeated = if let Some(parsed) = parse_date(word) {
            date.replace(parsed).is_some()
        } else if let Some(parsed) = parse_time(word) {
            time.replace(parsed).is_some()
        } else if let Some((_, hour)) = DAY_PARTS.iter().find(|(name, _)| *name == word) {
            day_part.replace(civil::time(*hour, 0, 0, 0)).is_some()
        } else if let Some(parsed) = parse_fields(word, &["%A", "%a"]) {
            weekday.replace(parsed.weekday()?).is_some()
        } else if let Some(parsed) = parse_fields(word, &["%B", "%b"]) {
            month.replace(parsed.month()?).is_some()
        } else if word == "next" {
            tense.replace(Tense::Future).is_some()
        } else if word == "last" {
            tense.replace(Tense::Past).is_some()
        } else if let Some(parsed) = parse_fields(word, &["%d", "%dst", "%dnd", "%drd", "%dth"]) {
            day.replace(parsed.day()?).is_some()
        } else {
            let parsed = word.parse().ok().filter(|year| *year >= 1970)?;
            year.replace(parsed).is_some()
        };
        if is_repeated {
            return None;
        }
    }

    let day = match (date, month, day, year) {
        (None, None, None, None) => weekday.map(|weekday| Day::Weekday(weekday, tense.take())),
        (date, None, None, None) => date,
        (None, Some(month), Some(day), year) => Some(Day::Named { year, month, day }),
        _ => return None,
    };
    // In `tonight at 9:30`, the part of the day implies `pm`, unless the text says otherwise.
    let says_am = words.iter().any(|word| word.ends_with("am"));
    let time = match (time, day_part) {
        (Some(time), Some(part))
            if part.hour() > 12 && (1..12).contains(&time.hour()) && !says_am =>
        {
            Some(time.wrapping_add(12.hours()))
        }
        _ => time.or(day_part),
    };
    // Only a weekday can be the last one.
    let is_valid = tense != Some(Tense::Past) && (day.is_some() || time.is_some());
    is_valid.then_some(When::Local(day, time))
}

fn parse_date(word: &str) -> Option<Day> {
    if let Some((_, distance)) = NEAR_DAYS.iter().find(|(name, _)| *name == word) {
        return Some(Day::FromToday(*distance));
    }
    let date = parse_fields(word, &["%Y-%m-%d", "%d/%m/%Y"])?
        .to_date()
        .ok()?;
    // A year of two digits would be one in antiquity.
    (date.year() >= 1970).then_some(Day::Date(date))
}

fn parse_time(word: &str) -> Option<Time> {
    let formats = ["%H:%M", "%H:%M:%S%.f", "%I%p", "%I:%M%p", "%I:%M:%S%p"];
    parse_fields(word, &formats)?.to_time().ok()
}

/// Parses `word` with the first `strptime` format that fits.
fn parse_fields(word: &str, formats: &[&str]) -> Option<strtime::BrokenDownTime> {
    formats
        .iter()
        .find_map(|format| strtime::parse(format, word).ok())
}

/// Implements [`When::resolve`] for a local time. Returns `None` if there is no such day.
fn resolve_local(
    day: Option<Day>,
    time: Option<Time>,
    now: Timestamp,
    tense: Tense,
    zone: &jiff::tz::TimeZone,
) -> Option<Timestamp> {
    let local_now = to_zoned(now, zone.clone());
    let today = local_now.date();
    let is_day_alone = time.is_none();
    let time = time.unwrap_or(match (day, tense) {
        (Some(Day::Date(_) | Day::FromToday(..0) | Day::Weekday(_, Some(Tense::Past))), _) => {
            Time::midnight()
        }
        (Some(Day::FromToday(0)), Tense::Present) | (_, Tense::Future) => local_now.time(),
        (_, Tense::Past | Tense::Present) => Time::midnight(),
    });
    let (weekday, skips_today, tense) = match day {
        Some(Day::Weekday(weekday, Some(own_tense))) => (Some(weekday), true, own_tense),
        Some(Day::Weekday(weekday, None)) => {
            (Some(weekday), is_day_alone && tense != Tense::Past, tense)
        }
        _ => (None, false, tense),
    };
    let step = if tense == Tense::Past { -1 } else { 1 };

    let date = match day {
        Some(Day::Date(date)) => date,
        Some(Day::FromToday(distance)) => today.checked_add(distance.days()).ok()?,
        Some(Day::Named {
            year: Some(year),
            month,
            day,
        }) => Date::new(year, month, day).ok()?,
        Some(Day::Named {
            year: None,
            month,
            day,
        }) => {
            let mut dates = today.series(step.days()).take(366);
            dates.find(|date| (date.month(), date.day()) == (month, day))?
        }
        Some(Day::Weekday(..)) | None => {
            let dates = today.series(step.days()).take(8).skip(skips_today.into());
            let dates = dates.filter(|date| weekday.is_none_or(|it| it == date.weekday()));
            return closest_occurrence(dates, time, now, tense, zone);
        }
    };
    Some(zone.to_timestamp(date.to_datetime(time)).ok()?.into())
}

/// Returns the moment in `tense` that is closest to `now`, and at which the clocks of `zone` show
/// `time` on one of `dates`.
fn closest_occurrence(
    dates: impl Iterator<Item = Date>,
    time: Time,
    now: Timestamp,
    tense: Tense,
    zone: &jiff::tz::TimeZone,
) -> Option<Timestamp> {
    let occurrences = dates.flat_map(|date| {
        // A time occurs twice when the clocks are set back.
        let local = zone.to_ambiguous_timestamp(date.to_datetime(time));
        [local.compatible(), local.later()]
    });
    let occurrences = occurrences.flatten().map(Timestamp::from);
    match tense {
        Tense::Past => occurrences.filter(|at| *at <= now).max(),
        Tense::Present => occurrences.filter(|at| now.ms_since(*at) < 60_000).min(),
        Tense::Future => occurrences.filter(|at| *at > now).min(),
    }
}

/// Formats `time` relative to `now`: `today at 9:30`, `tomorrow at 9:30` or
/// `on 24 Dec 2026 at 18:00`. Seconds are included only within five minutes of `now`.
pub fn format_relative<Tz: TimeZone>(time: &DateTime<Tz>, now: &DateTime<Tz>) -> String {
    let date = time.date_naive();
    let today = now.date_naive();
    let is_near = time
        .clone()
        .signed_duration_since(now.clone())
        .num_minutes()
        .abs()
        < 5;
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

/// Formats a time in this machine's zone, such as `4 Jan 09:00:30`. The year is included unless it is
/// the current one.
pub fn format_local(at: Timestamp) -> String {
    format_in(at, jiff::tz::TimeZone::system(), clock::timestamp())
}

fn format_in(at: Timestamp, zone: jiff::tz::TimeZone, now: Timestamp) -> String {
    let local = to_zoned(at, zone.clone());
    let format = if local.year() == to_zoned(now, zone).year() {
        "%-d %b %T"
    } else {
        "%-d %b %Y %T"
    };
    local.strftime(format).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::FixedOffset;

    fn now() -> DateTime<FixedOffset> {
        DateTime::parse_from_rfc3339("2026-12-17T20:15:30+01:00").expect("a time")
    }

    #[test]
    fn local_times_have_a_year_unless_it_is_the_current_one() {
        let time = |text| crate::rfc3339::Rfc3339::parse(text).expect("a time");
        let berlin = jiff::tz::TimeZone::fixed(jiff::tz::offset(1));
        for (utc, expected) in [
            ("2026-12-17T23:15:30.123Z", "18 Dec 00:15:30"),
            ("2026-12-31T23:30:00Z", "1 Jan 2027 00:30:00"),
        ] {
            let now = time("2026-12-17T19:15:30Z");
            assert_eq!(format_in(time(utc), berlin.clone(), now), expected);
        }
    }

    /// Returns what `text` means in Berlin, where it is `now`.
    fn resolve(text: &str, now: &str, tense: Tense) -> Result<String, ProtocolError> {
        let berlin = crate::zone::find("Europe/Berlin").expect("a zone");
        let now: jiff::Timestamp = now.parse().expect("a time");
        let when: When = text.parse()?;
        let at = when.resolve(now.into(), tense, || Ok(berlin.clone()))?;
        Ok(to_zoned(at, berlin).strftime("%F %T %Z").to_string())
    }

    /// A Thursday.
    const NOW: &str = "2026-12-17T20:15:30+01:00";

    #[test]
    fn coming_times_are_parsed() {
        for (text, expected) in [
            ("21:30", "2026-12-17 21:30:00"),
            ("9:30", "2026-12-18 09:30:00"),
            ("20:15", "2026-12-18 20:15:00"),
            ("tomorrow 21:30", "2026-12-18 21:30:00"),
            ("9:30 PM", "2026-12-17 21:30:00"),
            ("12am", "2026-12-18 00:00:00"),
            ("Tomorrow, 10am", "2026-12-18 10:00:00"),
            ("10 a.m. tomorrow", "2026-12-18 10:00:00"),
            ("tomorrow", "2026-12-18 20:15:30"),
            ("noon", "2026-12-18 12:00:00"),
            ("tonight at 9:30", "2026-12-17 21:30:00"),
            ("tonight at 1am", "2026-12-18 01:00:00"),
            ("on Monday at 6pm", "2026-12-21 18:00:00"),
            ("thu 11pm", "2026-12-17 23:00:00"),
            ("thu 20:14", "2026-12-24 20:14:00"),
            ("next thu 11pm", "2026-12-24 23:00:00"),
            ("Thursday", "2026-12-24 20:15:30"),
            ("Jan 2nd, 9am", "2027-01-02 09:00:00"),
            ("Sat 2 January 2027 at 9:00", "2027-01-02 09:00:00"),
            ("20m", "2026-12-17 20:35:30"),
            ("in an hour and five minutes", "2026-12-17 21:20:30"),
            ("2 days from now", "2026-12-19 20:15:30"),
            ("1month", "2027-01-17 06:49:06"),
            ("1M", "2027-01-17 06:49:06"),
        ] {
            let actual = resolve(text, NOW, Tense::Future);
            assert_eq!(actual, Ok(format!("{expected} CET")), "{text}");
        }
    }

    #[test]
    fn past_times_are_parsed() {
        for (text, expected) in [
            ("9:30", "2026-12-17 09:30:00"),
            ("21:30", "2026-12-16 21:30:00"),
            ("today", "2026-12-17 00:00:00"),
            ("Thursday", "2026-12-17 00:00:00"),
            ("thu 21:00", "2026-12-10 21:00:00"),
            ("Mon", "2026-12-14 00:00:00"),
            ("Dec 24", "2025-12-24 00:00:00"),
            ("10m", "2026-12-17 20:05:30"),
        ] {
            let actual = resolve(text, NOW, Tense::Past);
            assert_eq!(actual, Ok(format!("{expected} CET")), "{text}");
        }
    }

    #[test]
    fn explicit_times_do_not_depend_on_the_tense() {
        for (text, expected) in [
            ("now", "2026-12-17 20:15:30"),
            ("2h ago", "2026-12-17 18:15:30"),
            ("in 2h", "2026-12-17 22:15:30"),
            ("yesterday", "2026-12-16 00:00:00"),
            ("tomorrow 9:30", "2026-12-18 09:30:00"),
            ("last thu 9:30", "2026-12-10 09:30:00"),
            ("2026-12-24", "2026-12-24 00:00:00"),
            ("24/12/2026 18:00", "2026-12-24 18:00:00"),
            ("2026-12-24T18:00:05.5", "2026-12-24 18:00:05"),
            ("2026-12-24T18:00:00Z", "2026-12-24 19:00:00"),
            ("1798135200", "2026-12-24 19:00:00"),
        ] {
            for tense in [Tense::Past, Tense::Present, Tense::Future] {
                let actual = resolve(text, NOW, tense);
                assert_eq!(actual, Ok(format!("{expected} CET")), "{text}");
            }
        }
        assert!("9999-12-31T23:59:59Z".parse::<When>().is_ok());
    }

    #[test]
    fn period_may_start_in_the_current_minute() {
        let start = |text| resolve(text, NOW, Tense::Present).expect(text);
        assert_eq!(start("20:15"), "2026-12-17 20:15:00 CET");
        assert_eq!(start("Thu 20:15"), "2026-12-17 20:15:00 CET");
        assert_eq!(start("20:14"), "2026-12-18 20:14:00 CET");
    }

    #[test]
    fn period_starts_with_its_day() {
        let start = |text| resolve(text, NOW, Tense::Present).expect(text);
        assert_eq!(start("tomorrow"), "2026-12-18 00:00:00 CET");
        assert_eq!(start("Mon"), "2026-12-21 00:00:00 CET");
        assert_eq!(start("next Mon"), "2026-12-21 00:00:00 CET");
        assert_eq!(start("today"), start("now"));
    }

    #[test]
    fn clock_changes_are_followed() {
        for (text, now, expected) in [
            (
                "tomorrow 9:30",
                "2027-03-27T12:00Z",
                "2027-03-28 09:30:00 CEST",
            ),
            ("2:30", "2027-03-27T12:00Z", "2027-03-28 03:30:00 CEST"),
            ("2:30", "2027-10-31T00:10Z", "2027-10-31 02:30:00 CEST"),
            ("2:30", "2027-10-31T01:10Z", "2027-10-31 02:30:00 CET"),
        ] {
            let actual = resolve(text, now, Tense::Future);
            assert_eq!(actual.as_deref(), Ok(expected), "{text} at {now}");
        }
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "25:00",
            "24:00",
            "at",
            "in",
            "ago",
            "24.12. 18:00",
            "13pm",
            "am",
            "monday 6",
            "9am 10am",
            "feb 30",
            "Fry 9:00",
            "last 9:30",
            "24/12/26",
            "2027-02-30T09:00",
            "9",
            "0",
            "-5",
            "3600",
            "20261224",
            "1798135200000",
        ] {
            assert!(resolve(text, NOW, Tense::Future).is_err(), "{text}");
        }
    }

    #[test]
    fn formats_times_relative_to_now() {
        for (time, expected) in [
            ("2026-12-17T21:30:00+01:00", "today at 21:30"),
            ("2026-12-17T20:16:00+01:00", "today at 20:16:00"),
            ("2026-12-18T09:05:00+01:00", "tomorrow at 9:05"),
            ("2027-01-02T18:00:00+01:00", "on 2 Jan 2027 at 18:00"),
        ] {
            let time = DateTime::parse_from_rfc3339(time).expect(time);
            assert_eq!(format_relative(&time, &now()), expected);
        }
    }
}
