//! Stored time zones, weekly hours, and times that recur.
//!
//! A [`Timestamp`] is the same in all zones. A [`LocalTime`] is what the clocks of one zone show,
//! and each of its days has 24 hours.

use hubbub_shared::Timestamp;
use hubbub_shared::datetime::{Day, PLAUSIBLE, Tense, When};
use hubbub_shared::duration::{DAY, whole_months};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::delivery::Conditions;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::zone::{self, ClientZone};
use jiff::civil::{DateTime, Time, Weekday};
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, ZonedDateTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

const MINUTE_MS: i64 = 60_000;
/// The length of a day of [`LocalTime`].
pub(crate) const DAY_MS: i64 = 86_400_000;
/// The length of a week of [`LocalTime`].
pub(crate) const WEEK_MS: i64 = 7 * DAY_MS;
const DAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
const EVERY_DAY: u8 = 0x7f;

/// A date and time of day, in milliseconds since 1970-01-01T00:00 on the same clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LocalTime(pub i64);

/// An IANA time zone. It is stored as its name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone {
    name: String,
    rules: TimeZone,
}

impl Zone {
    /// Looks up a zone, or this server's if `name` is `None`. This may read files.
    ///
    /// # Errors
    /// `bad-argument` if there is no such zone.
    pub fn get(name: Option<&str>) -> Result<Zone, ProtocolError> {
        let rules = match name {
            None => Some(TimeZone::system()),
            Some(name) => zone::find(name),
        };
        if let Some(rules) = rules
            && let Some(name) = rules.iana_name().map(str::to_owned)
        {
            return Ok(Zone { name, rules });
        }
        match name {
            // Other servers could not load a zone without a name.
            None => Ok(Zone {
                name: "UTC".to_owned(),
                rules: TimeZone::UTC,
            }),
            Some(name) => Err(ProtocolError::bad_argument(format!(
                "unknown time zone {}; expected a name such as Europe/Berlin or UTC",
                quote(name)
            ))),
        }
    }

    /// Returns a client's zone, or else this server's. It may have a POSIX rule for a name, and is
    /// not to be stored. Fails with `bad-argument` if it is unknown. This may read files.
    pub(crate) fn of(client: &ClientZone) -> Result<Zone, ProtocolError> {
        let Some(declared) = client.name() else {
            return Zone::get(None);
        };
        let rules = client.rules()?;
        let name = rules.iana_name().unwrap_or(declared).to_owned();
        Ok(Zone { name, rules })
    }

    /// Returns the zone to store with new hours that a client has typed. Fails with `bad-argument`
    /// unless it has an IANA name. This may read files.
    pub(crate) fn for_hours(client: &ClientZone) -> Result<Zone, ProtocolError> {
        Zone::get(client.name()).map_err(|_| {
            ProtocolError::bad_argument(format!(
                "the hub knows no name for your time zone {}; give the time zone too, such as \
                 Europe/Berlin",
                quote(client.name().unwrap_or_default())
            ))
        })
    }

    /// Returns the canonical name, such as `Europe/Berlin`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns `at` as a date and time in this zone, or `None` after the year 9999.
    pub(crate) fn at(&self, at: Timestamp) -> Option<ZonedDateTime> {
        let at = jiff::Timestamp::from_millisecond(at.unix_ms()).ok()?;
        Some(at.to_zoned_datetime(self.rules.clone()))
    }

    /// Formats a time for people, as in `Tue 2 Jan at 09:00 CET`.
    pub fn readable(&self, at: Timestamp) -> String {
        zone::readable(at, self.rules.clone())
    }

    /// Returns what a typed time means in this zone. Fails like [`check_plausible`].
    pub(crate) fn resolve(
        &self,
        when: When,
        tense: Tense,
        now: Timestamp,
    ) -> Result<Timestamp, ProtocolError> {
        check_plausible(when.resolve(now, tense, || Ok(self.rules.clone()))?)
    }

    /// Returns what the zone's clocks show at a point in time.
    pub fn to_local(&self, at: Timestamp) -> LocalTime {
        let offset = jiff::Timestamp::from_millisecond(at.unix_ms())
            .map(|at| self.rules.to_offset(at).seconds());
        LocalTime(at.unix_ms() + i64::from(offset.unwrap_or(0)) * 1000)
    }

    /// Returns the time at which the zone's clocks first show `local`. A time that they skip
    /// moves forward by the length of the gap, as in RFC 5545, section 3.3.5.
    pub fn to_timestamp(&self, local: LocalTime) -> Timestamp {
        let at = self.rules.to_timestamp(local.to_datetime());
        at.map_or(Timestamp::from_unix_ms(local.0), Timestamp::from)
    }

    /// Returns the time that is `length` after `start`. Its days, weeks and months are those
    /// of the zone's calendar. `seconds` is `length` as [`hubbub_shared::duration`] parses it.
    pub fn add(&self, start: Timestamp, length: &str, seconds: u64) -> Timestamp {
        let span = match whole_months(seconds) {
            Some(months) => Span::new().try_months(months as i64),
            None => length.parse(),
        };
        match (self.at(start), span) {
            (Some(start), Ok(span)) if let Ok(end) = start.checked_add(span) => {
                end.timestamp().into()
            }
            _ => start.add_ms(seconds as i64 * 1000),
        }
    }
}

impl TryFrom<String> for Zone {
    type Error = ProtocolError;

    fn try_from(name: String) -> Result<Zone, ProtocolError> {
        Zone::get(Some(&name))
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> String {
        zone.name
    }
}

impl LocalTime {
    /// Returns the minute in `zone` at which a typed time has a shift begin. Fails with
    /// `bad-argument`, also for a day in words without a time of day.
    pub(crate) fn resolve(
        when: When,
        zone: &Zone,
        now: Timestamp,
    ) -> Result<LocalTime, ProtocolError> {
        if matches!(when, When::Local(_, None)) && !when.is_fixed() {
            let message = "a hand-over needs a time of day too, as in \"Fri 18:00\"";
            return Err(ProtocolError::bad_argument(message));
        }
        let local = zone.to_local(zone.resolve(when, Tense::Present, now)?);
        Ok(LocalTime(local.0 - local.0.rem_euclid(MINUTE_MS)))
    }

    pub(crate) fn to_datetime(self) -> DateTime {
        Offset::UTC.to_datetime(jiff::Timestamp::from_millisecond(self.0).unwrap_or_default())
    }

    /// Returns the same time of day `count` months later, on the same day or else the month's last.
    fn add_months(self, count: i64) -> LocalTime {
        let span = Span::new().try_months(count);
        let later = span.and_then(|span| self.to_datetime().checked_add(span));
        let at = later.and_then(|later| Offset::UTC.to_timestamp(later));
        LocalTime(at.unwrap_or(jiff::Timestamp::MAX).as_millisecond())
    }

    /// Returns the number of whole months since the year 0.
    pub(crate) fn month(self) -> i64 {
        let datetime = self.to_datetime();
        i64::from(datetime.year()) * 12 + i64::from(datetime.month()) - 1
    }

    /// Returns the day of the week, from 0 for Monday.
    fn weekday(self) -> usize {
        (self.0.div_euclid(DAY_MS) + 3).rem_euclid(7) as usize
    }
}

/// A local time that may recur.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeSpec {
    /// One date and time.
    Once(LocalTime),
    /// A time of any day, in milliseconds since midnight.
    Daily(i64),
    /// A time of any week, given by one of its occurrences.
    Weekly(LocalTime),
}

impl TimeSpec {
    /// Converts a typed time. A time of day recurs daily, or weekly with a weekday. Any other is
    /// [one time](LocalTime::resolve). Fails with `bad-argument`.
    pub fn new(when: When, zone: &Zone, now: Timestamp) -> Result<TimeSpec, ProtocolError> {
        let ms_of = |time: Time| {
            i64::from(time.hour()) * 60 * MINUTE_MS + i64::from(time.minute()) * MINUTE_MS
        };
        match when {
            When::Local(None, Some(time)) => Ok(TimeSpec::Daily(ms_of(time))),
            When::Local(Some(Day::Weekday(day, None)), Some(time)) => {
                Ok(TimeSpec::weekly(day, ms_of(time)))
            }
            when => LocalTime::resolve(when, zone, now).map(TimeSpec::Once),
        }
    }

    /// Returns the time that recurs on `day`, `ms` milliseconds after midnight.
    pub(crate) fn weekly(day: Weekday, ms: i64) -> TimeSpec {
        // 1970-01-05 was a Monday.
        let days = 4 + i64::from(day.to_monday_zero_offset());
        TimeSpec::Weekly(LocalTime(days * DAY_MS + ms))
    }

    /// Returns the latest occurrence that is not after `local`, or the only one.
    pub fn previous(self, local: LocalTime) -> LocalTime {
        match self {
            TimeSpec::Once(at) => at,
            TimeSpec::Daily(ms) => LocalTime(local.0 - (local.0 - ms).rem_euclid(DAY_MS)),
            TimeSpec::Weekly(at) => LocalTime(local.0 - (local.0 - at.0).rem_euclid(WEEK_MS)),
        }
    }

    /// Returns the occurrence that is closest to `local`.
    pub fn nearest(self, local: LocalTime) -> LocalTime {
        self.previous(LocalTime(local.0 + self.period_ms() / 2))
    }

    /// Returns the time closest to `local` that is a multiple of `step_ms` away from an occurrence.
    pub(crate) fn align(self, local: LocalTime, step_ms: i64) -> LocalTime {
        let mut grid_ms = step_ms;
        if !matches!(self, TimeSpec::Once(_)) {
            // Euclid's algorithm for the greatest common divisor.
            let mut rest_ms = self.period_ms();
            while rest_ms > 0 {
                (grid_ms, rest_ms) = (rest_ms, grid_ms % rest_ms);
            }
        }
        let latest = local.0 + grid_ms / 2;
        LocalTime(latest - (latest - self.previous(local).0).rem_euclid(grid_ms))
    }

    /// Returns the first occurrence in a [`LocalTime::month`]. A date recurs on its day of the month,
    /// or on the last day of a month that is too short.
    pub(crate) fn in_month(self, month: i64) -> LocalTime {
        if let TimeSpec::Once(at) = self {
            return at.add_months(month - at.month());
        }
        let first = LocalTime(0).add_months(month - LocalTime(0).month());
        self.previous(LocalTime(first.0 + self.period_ms() - 1))
    }

    fn period_ms(self) -> i64 {
        match self {
            TimeSpec::Daily(_) => DAY_MS,
            _ => WEEK_MS,
        }
    }
}

impl fmt::Display for TimeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (local, format) = match *self {
            TimeSpec::Once(at) => (at, "%Y-%m-%dT%H:%M"),
            TimeSpec::Daily(ms) => (LocalTime(ms), "%H:%M"),
            TimeSpec::Weekly(at) => (at, "%a %H:%M"),
        };
        write!(f, "{}", local.to_datetime().strftime(format))
    }
}

/// Fails with `bad-argument` unless `at` is in the years for which shifts can be computed.
pub(crate) fn check_plausible(at: Timestamp) -> Result<Timestamp, ProtocolError> {
    if !PLAUSIBLE.contains(&at) {
        let message = "expected a time in the years from 2000 to 2199";
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(at)
}

/// A period of local time on some days of the week. It may span midnight, and then belongs to the
/// day on which it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hours {
    /// One bit for each day, from the lowest for Monday.
    days: u8,
    /// The first minute of the day that is inside the period.
    start: i64,
    /// The first minute of the day after the period.
    end: i64,
}

impl Hours {
    /// Parses hours such as `8-22`, `22:30-06:00` or `Mon-Fri,Sun 8-20`. Fails with `bad-argument`.
    pub fn parse(text: &str) -> Result<Hours, ProtocolError> {
        let parse = || {
            let (days, times) = match text.trim().split_once(' ') {
                Some((days, times)) if days.starts_with(char::is_alphabetic) => {
                    (parse_days(days)?, times)
                }
                _ => (EVERY_DAY, text),
            };
            let (start, end) = times.split_once('-')?;
            let start = parse_minute(start)?;
            let end = parse_minute(end)?;
            (start != end && start < 24 * 60).then_some(Hours { days, start, end })
        };
        parse().ok_or_else(|| {
            ProtocolError::bad_argument(format!(
                "hours must be two different times of day, optionally after days, such as 8-22 or \
                 \"Mon-Fri 22:30-06:00\", not {}",
                quote(text)
            ))
        })
    }

    /// Returns the time of day at which the hours begin, in milliseconds since midnight.
    pub fn start_ms(&self) -> i64 {
        self.start * MINUTE_MS
    }

    /// Returns whether `at` is inside the hours, and the times between which that stays so.
    pub fn period_at(&self, zone: &Zone, at: Timestamp) -> (bool, Range<Timestamp>) {
        let today = zone.to_local(at).0.div_euclid(DAY_MS);

        // The starts and ends of the periods alternate. Periods that touch are joined.
        let mut bounds = Vec::new();
        for period in (today - 8..=today + 8).filter_map(|day| self.on_day(day)) {
            let start = zone.to_timestamp(period.start);
            if bounds.pop_if(|end| *end >= start).is_none() {
                bounds.push(start);
            }
            bounds.push(zone.to_timestamp(period.end).max(start));
        }
        let index = bounds.partition_point(|bound| *bound <= at);
        let start = index
            .checked_sub(1)
            .map_or(Timestamp::MIN, |index| bounds[index]);
        let end = *bounds.get(index).unwrap_or(&Timestamp::MAX);
        (index % 2 == 1, start..end)
    }

    /// Returns `true` if any part of `period` is inside the hours.
    pub(crate) fn overlaps(&self, period: Range<LocalTime>) -> bool {
        let days = period.start.0.div_euclid(DAY_MS) - 1..=period.end.0.div_euclid(DAY_MS);
        days.filter_map(|day| self.on_day(day))
            .any(|inside| inside.start < period.end && period.start < inside.end)
    }

    /// Returns the period that begins on a day, which is counted from 1970-01-01.
    fn on_day(&self, day: i64) -> Option<Range<LocalTime>> {
        let last_day = day + i64::from(self.end < self.start);
        let start = LocalTime(day * DAY_MS + self.start * MINUTE_MS);
        let end = LocalTime(last_day * DAY_MS + self.end * MINUTE_MS);
        (self.days & 1 << start.weekday() != 0).then_some(start..end)
    }
}

impl fmt::Display for Hours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hours { days, start, end } = *self;
        if days != EVERY_DAY {
            let days: Vec<usize> = (0..7).filter(|day| days & 1 << day != 0).collect();
            let name = |day: usize| &DAYS[day][..3];
            let runs = days
                .chunk_by(|day, next| day + 1 == *next)
                .map(|run| match run {
                    [first, .., last] => format!("{}-{}", name(*first), name(*last)),
                    _ => name(run[0]).to_owned(),
                });
            write!(f, "{} ", runs.collect::<Vec<_>>().join(","))?;
        }
        write!(f, "{:02}:{:02}-", start / 60, start % 60)?;
        write!(f, "{:02}:{:02}", end / 60, end % 60)
    }
}

/// Validated [`Conditions`]. It is stored as those.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Conditions", into = "Conditions")]
pub struct Filter {
    /// The lowest priority that passes, from 2 to 5.
    priority: Option<u8>,
    hours: Option<(Hours, Zone)>,
}

impl Filter {
    /// Returns the lowest priority that passes, from 1 to 5.
    pub fn min_priority(&self) -> u8 {
        self.priority.unwrap_or(1)
    }

    /// Returns the time zone of the filter's weekly hours, if it has any.
    pub fn zone(&self) -> Option<&Zone> {
        self.hours.as_ref().map(|(_, zone)| zone)
    }

    /// Returns `true` if the filter has weekly hours.
    pub fn has_hours(&self) -> bool {
        self.hours.is_some()
    }

    /// Returns whether `at` is inside the filter's hours, and the time at which that changes.
    pub fn is_open(&self, at: Timestamp) -> (bool, Timestamp) {
        let Some((hours, zone)) = &self.hours else {
            return (true, Timestamp::MAX);
        };
        let (is_inside, period) = hours.period_at(zone, at);
        (is_inside, period.end)
    }

    /// Returns the time until which quiet hours hold back a notification with this priority.
    /// They never hold back priority 5.
    pub fn quiet_until(&self, priority: u8, at: Timestamp) -> Option<Timestamp> {
        let (is_open, until) = self.is_open(at);
        (!is_open && priority < 5).then_some(until)
    }

    /// Returns the conditions in their canonical form.
    pub fn conditions(&self) -> Conditions {
        Conditions {
            priority: self.priority,
            hours: self.hours.as_ref().map(|(hours, _)| hours.to_string()),
            tz: self.hours.as_ref().map(|(_, zone)| zone.name.clone()),
        }
    }
}

impl TryFrom<Conditions> for Filter {
    type Error = ProtocolError;

    /// Fails with `bad-argument`. This may read files.
    fn try_from(conditions: Conditions) -> Result<Filter, ProtocolError> {
        let hours = match (conditions.hours, conditions.tz) {
            (Some(hours), tz) => Some((Hours::parse(&hours)?, Zone::get(tz.as_deref())?)),
            (None, None) => None,
            (None, Some(_)) => {
                let message = "a time zone needs hours, such as 8-22";
                return Err(ProtocolError::bad_argument(message));
            }
        };
        let priority = conditions.priority.filter(|priority| *priority > 1);
        Ok(Filter { priority, hours })
    }
}

impl From<Filter> for Conditions {
    fn from(filter: Filter) -> Conditions {
        filter.conditions()
    }
}

/// Parses `H` or `H:MM` into the minute of the day, up to and including `24:00`.
fn parse_minute(text: &str) -> Option<i64> {
    let (hour, minute) = text.trim().split_once(':').unwrap_or((text.trim(), "0"));
    let hour = hour.parse::<u8>().ok()?;
    let minute = minute.parse::<u8>().ok()?;
    let total = i64::from(hour) * 60 + i64::from(minute);
    (minute < 60 && total <= 24 * 60).then_some(total)
}

/// Parses the English name of a day, or its first three letters, into a number from 0 for Monday.
fn parse_day(text: &str) -> Option<usize> {
    DAYS.iter()
        .position(|day| day.eq_ignore_ascii_case(text) || day[..3].eq_ignore_ascii_case(text))
}

/// Parses days such as `Mon-Wed,Fri` into [`Hours::days`].
fn parse_days(text: &str) -> Option<u8> {
    text.split(',').try_fold(0, |days, range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = parse_day(first)?;
        let length = (parse_day(last)? + 7 - first) % 7;
        Some((first..=first + length).fold(days, |days, day| days | 1 << (day % 7)))
    })
}

/// Returns for how long before its end a certificate with this `lifetime` expires soon: the last
/// sixth, and at most 14 days. ACME clients renew it when a third is left.
pub(crate) fn certificate_notice(lifetime: Duration) -> Duration {
    (lifetime / 6).min(14 * DAY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn berlin() -> Zone {
        Zone::get(Some("europe/berlin")).expect("a known zone")
    }

    fn at(text: &str) -> Timestamp {
        text.parse::<jiff::Timestamp>().expect("a time").into()
    }

    #[test]
    fn quiet_hours_end_at_the_next_local_start() {
        for (hours, now, expected) in [
            ("8-22", "2027-01-10T07:00:00Z", None),
            ("8-22", "2027-01-10T06:59:59Z", Some("2027-01-10T07:00:00Z")),
            ("8-22", "2027-01-10T21:00:00Z", Some("2027-01-11T07:00:00Z")),
            ("0-24", "2027-01-10T22:59:59Z", None),
            ("22:30-6", "2027-01-10T02:00:00Z", None),
            (
                "22:30-6",
                "2027-01-10T12:00:00Z",
                Some("2027-01-10T21:30:00Z"),
            ),
            // The 8th is a Friday.
            (
                "Mon-Fri 8-20",
                "2027-01-08T19:00:00Z",
                Some("2027-01-11T07:00:00Z"),
            ),
            ("Fri 22-6", "2027-01-09T04:59:00Z", None),
            (
                "Fri 22-6",
                "2027-01-09T05:00:00Z",
                Some("2027-01-15T21:00:00Z"),
            ),
            ("sat-monday 0-24", "2027-01-11T22:59:00Z", None),
            // Clocks go forward on this day, and skip 02:30.
            ("8-22", "2027-03-27T22:00:00Z", Some("2027-03-28T06:00:00Z")),
            (
                "2:30-22",
                "2027-03-28T00:00:00Z",
                Some("2027-03-28T01:30:00Z"),
            ),
            // 02:10 for the second time, after 02:30 has passed once.
            ("2:30-22", "2027-10-31T01:10:00Z", None),
        ] {
            let filter = Filter {
                priority: None,
                hours: Some((Hours::parse(hours).expect("valid hours"), berlin())),
            };
            assert_eq!(
                filter.quiet_until(4, at(now)),
                expected.map(at),
                "{hours} {now}"
            );
            assert_eq!(filter.quiet_until(5, at(now)), None);
        }
    }

    #[test]
    fn invalid_input_is_rejected_with_an_example() {
        for text in [
            "8",
            "8-8",
            "8-25",
            "24-8",
            "8:60-9",
            "-1-5",
            "nine-five",
            "Mo 8-9",
            "Mon",
        ] {
            let error = Hours::parse(text).expect_err(text);
            assert!(error.message.contains("8-22"), "{text}");
        }
        for name in ["Mars/Olympus", "", "../../etc/passwd", "Etc/Unknown"] {
            let error = Zone::get(Some(name)).expect_err(name);
            assert!(error.message.contains("Europe/Berlin"), "{name}");
        }
        for text in ["Fri", "tomorrow", "9999-01-01T00:00Z"] {
            let when = text.parse().expect(text);
            assert!(
                TimeSpec::new(when, &berlin(), at("2027-01-12T13:20Z")).is_err(),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn hours_round_trip(
            text in "((Mon|wed|Sun)(-(Tue|Sat))?(,Fri)? )?[ +]?[0-2]?[0-4](:[0-6]?0)?-[0-2]?[0-4](:[0-6]?[09])? ?"
        ) {
            if let Ok(hours) = Hours::parse(&text) {
                prop_assert_eq!(Hours::parse(&hours.to_string())?, hours);
            }
        }
    }
}
