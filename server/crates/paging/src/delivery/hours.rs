//! The time of day during which a destination sends, and the time zones that it is expressed in.

use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use jiff::civil::Time;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use std::fmt;

const MINUTES_PER_DAY: i16 = 24 * 60;

/// A daily period of local time, which may span midnight.
#[derive(Debug, Clone)]
pub struct Hours {
    /// The first minute of the day that is inside the period.
    start: i16,
    /// The first minute of the day after the period.
    end: i16,
    zone: TimeZone,
}

impl Hours {
    /// Parses a period such as `8-22` or `22:30-06:00`. Fails with `bad-argument`.
    pub fn parse(text: &str, zone: TimeZone) -> Result<Hours, ProtocolError> {
        let range = text
            .split_once('-')
            .and_then(|(start, end)| Some((parse_minute(start)?, parse_minute(end)?)));
        match range {
            Some((start, end)) if start != end && start < MINUTES_PER_DAY => {
                Ok(Hours { start, end, zone })
            }
            _ => Err(ProtocolError::bad_argument(format!(
                "hours must be two different times of day, such as 8-22 or 22:30-06:00, not {}",
                quote(text)
            ))),
        }
    }

    /// Returns when the period next begins, or `None` if `now_ms` is inside it. Times are in
    /// milliseconds since the Unix epoch.
    pub(crate) fn quiet_until(&self, now_ms: i64) -> Option<i64> {
        let now = local_time(now_ms, &self.zone)?;
        let minute = i16::from(now.hour()) * 60 + i16::from(now.minute());
        let is_inside = if self.start < self.end {
            (self.start..self.end).contains(&minute)
        } else {
            !(self.end..self.start).contains(&minute)
        };
        if is_inside {
            return None;
        }

        let day = if minute < self.start {
            now.date()
        } else {
            now.date().tomorrow().ok()?
        };
        let time = Time::new((self.start / 60) as i8, (self.start % 60) as i8, 0, 0).ok()?;
        let start = self.zone.to_ambiguous_timestamp(day.to_datetime(time));
        // When clocks are set back, the start occurs twice, and the first time may have passed.
        [start.compatible(), start.later()]
            .into_iter()
            .flatten()
            .map(Timestamp::as_millisecond)
            .find(|start_ms| *start_ms > now_ms)
    }
}

impl fmt::Display for Hours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hours { start, end, .. } = self;
        write!(
            f,
            "{:02}:{:02}-{:02}:{:02}",
            start / 60,
            start % 60,
            end / 60,
            end % 60
        )
    }
}

/// Looks up an IANA time zone, or this server's zone if `name` is `None`. Returns the zone and its
/// canonical name. This may read files.
///
/// # Errors
/// `bad-argument` if there is no such zone.
pub fn time_zone(name: Option<&str>) -> Result<(TimeZone, String), ProtocolError> {
    let zone = match name {
        None => Some(TimeZone::system()),
        Some(name) => TimeZone::get(name).ok(),
    };
    let canonical = zone
        .as_ref()
        .and_then(TimeZone::iana_name)
        .map(str::to_owned);

    match (zone.zip(canonical), name) {
        (Some(found), _) => Ok(found),
        // Other servers could not load a zone without a name.
        (None, None) => Ok((TimeZone::UTC, "UTC".to_owned())),
        (None, Some(name)) => Err(ProtocolError::bad_argument(format!(
            "unknown time zone {}; expected a name such as Europe/Berlin or UTC",
            quote(name)
        ))),
    }
}

/// Converts milliseconds since the Unix epoch to local time. Returns `None` after the year 9999.
pub(crate) fn local_time(unix_ms: i64, zone: &TimeZone) -> Option<ZonedDateTime> {
    Some(
        Timestamp::from_millisecond(unix_ms)
            .ok()?
            .to_zoned_datetime(zone.clone()),
    )
}

/// Parses `H` or `H:MM` into the minute of the day, up to and including `24:00`.
fn parse_minute(text: &str) -> Option<i16> {
    let (hour, minute) = text.trim().split_once(':').unwrap_or((text.trim(), "0"));
    let hour = hour.parse::<u8>().ok()?;
    let minute = minute.parse::<u8>().ok()?;
    let total = i16::from(hour) * 60 + i16::from(minute);
    (minute < 60 && total <= MINUTES_PER_DAY).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn quiet_until(hours: &str, now: &str) -> Option<String> {
        let (zone, _) = time_zone(Some("europe/berlin")).expect("a known zone");
        let now: Timestamp = now.parse().expect("a time");
        let until = Hours::parse(hours, zone)
            .expect("valid hours")
            .quiet_until(now.as_millisecond())?;
        Some(Timestamp::from_millisecond(until).ok()?.to_string())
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
        ] {
            assert_eq!(
                quiet_until(hours, now).as_deref(),
                expected,
                "{hours} {now}"
            );
        }
    }

    #[test]
    fn quiet_hours_follow_daylight_saving_time() {
        for (hours, now, expected) in [
            ("8-22", "2027-03-27T22:00:00Z", "2027-03-28T06:00:00Z"),
            // 02:30 does not exist on this day.
            ("2:30-22", "2027-03-28T00:00:00Z", "2027-03-28T01:30:00Z"),
            // 02:10 for the second time.
            ("2:30-22", "2027-10-31T01:10:00Z", "2027-10-31T01:30:00Z"),
        ] {
            assert_eq!(quiet_until(hours, now).as_deref(), Some(expected), "{now}");
        }
    }

    #[test]
    fn invalid_hours_and_zones_are_rejected_with_an_example() {
        for text in ["8", "8-8", "8-25", "24-8", "8:60-9", "-1-5", "nine-five"] {
            let error = Hours::parse(text, TimeZone::UTC).expect_err(text);
            assert!(error.message.contains("8-22"), "{text}");
        }
        for name in ["Mars/Olympus", "", "../../etc/passwd", "Etc/Unknown"] {
            let error = time_zone(Some(name)).expect_err(name);
            assert!(error.message.contains("Europe/Berlin"), "{name}");
        }
    }

    proptest! {
        #[test]
        fn hours_round_trip(text in "[ +]?[0-2]?[0-4](:[0-6]?0)?-[0-2]?[0-4](:[0-6]?[09])? ?") {
            if let Ok(hours) = Hours::parse(&text, TimeZone::UTC) {
                let loaded = Hours::parse(&hours.to_string(), TimeZone::UTC)?;
                prop_assert_eq!((loaded.start, loaded.end), (hours.start, hours.end));
            }
        }
    }
}
