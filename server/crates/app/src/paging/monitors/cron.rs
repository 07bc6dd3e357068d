//! Cron expressions, as Vixie cron interprets them.

use crate::paging::time::Zone;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use hubbub_shared::Timestamp;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;

/// The maximum length of an expression, in bytes. Listing every minute takes 169.
const MAX_EXPRESSION_BYTES: usize = 256;

/// A cron expression in a time zone.
pub(crate) struct CronSchedule {
    cron: Cron,
    zone: Zone,
}

impl CronSchedule {
    /// Parses five fields, or a nickname such as `@daily`. Fails with `bad-argument`.
    pub(crate) fn parse(expression: &str, zone: Zone) -> Result<CronSchedule, ProtocolError> {
        if expression.len() > MAX_EXPRESSION_BYTES {
            return Err(invalid(expression, "it is too long"));
        }

        // A day must match both day fields if either starts with `*`, and otherwise only one.
        let mut day_fields = expression.split_whitespace().skip(2).step_by(2);
        // When clocks change, a job whose minute or hour starts with `*` follows the new time. Any
        // other runs once in a repeated hour, and makes up for a skipped one.
        let mut time_fields = expression.split_whitespace().take(2);
        let has_wildcard =
            time_fields.any(|f| f.starts_with('*') || f.eq_ignore_ascii_case("@hourly"));
        let parser = CronParser::builder()
            .fixed_time_rule(if has_wildcard {
                FixedTimeRule::NoWildcard
            } else {
                FixedTimeRule::All
            })
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .dom_and_dow(day_fields.any(|field| field.starts_with('*')))
            .sloppy_ranges(true)
            .build();
        match parser.parse(expression) {
            Ok(cron) => Ok(CronSchedule { cron, zone }),
            Err(error) => Err(invalid(expression, &error.to_string())),
        }
    }

    /// Like [`CronSchedule::parse`], but also rejects an expression that never matches, such as the
    /// 31st of February. That can take a large fraction of a second.
    pub(crate) fn validate(
        expression: &str,
        zone: Zone,
        now: Timestamp,
    ) -> Result<(), ProtocolError> {
        match CronSchedule::parse(expression, zone)?.next_after(now) {
            Some(_) => Ok(()),
            None => Err(invalid(expression, "no date matches it")),
        }
    }

    /// Returns the first matching time after `after`.
    pub(crate) fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let start = self
            .zone
            .at(after.sub_ms(after.unix_ms().rem_euclid(1000)))?;
        let next = self.cron.find_next_occurrence(&start, false).ok()?;
        Some(Timestamp::from_unix_ms(next.timestamp().as_millisecond()))
    }
}

fn invalid(expression: &str, reason: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "invalid cron expression {}: {}; expected minute, hour, day, month and weekday, such as \
         \"30 2 * * *\"",
        quote(expression),
        reason.trim_end_matches('.').escape_debug()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_time_agrees_with_vixie_cron() {
        let zone = Zone::get(Some("Europe/Berlin")).expect("a known zone");
        for (expression, after, expected) in [
            (
                "30 2 * * *",
                "2027-01-10T01:30:00.4Z",
                "2027-01-11T01:30:00Z",
            ),
            ("@hourly", "2027-01-10T01:30:00Z", "2027-01-10T02:00:00Z"),
            // 02:30 does not exist on this day, so the job runs when the clocks change.
            ("30 2 * * *", "2027-03-27T12:00:00Z", "2027-03-28T01:00:00Z"),
            // 02:30 occurs twice on this day, but the job runs once.
            ("30 2 * * *", "2027-10-31T00:31:00Z", "2027-11-01T01:30:00Z"),
            (
                "0 2,14 * * *",
                "2027-10-31T00:05:00Z",
                "2027-10-31T13:00:00Z",
            ),
            (
                "0 0-6/2 * * *",
                "2027-10-31T00:05:00Z",
                "2027-10-31T03:00:00Z",
            ),
            (
                "0 2,14 * * *",
                "2027-03-27T13:00:00Z",
                "2027-03-28T01:00:00Z",
            ),
            // A job with a wildcard runs in both of the repeated hours, and not in the skipped one.
            (
                "0 */2 * * *",
                "2027-10-31T00:05:00Z",
                "2027-10-31T01:00:00Z",
            ),
            ("@hourly", "2027-10-31T00:05:00Z", "2027-10-31T01:00:00Z"),
            (
                "*/30 2 * * *",
                "2027-03-27T12:00:00Z",
                "2027-03-29T00:00:00Z",
            ),
            // An odd day that is also a Monday.
            (
                "0 0 */2 * 1",
                "2027-01-01T12:00:00Z",
                "2027-01-10T23:00:00Z",
            ),
            // The 20th or a Monday.
            ("0 0 20 * 1", "2027-01-01T12:00:00Z", "2027-01-03T23:00:00Z"),
        ] {
            let schedule = CronSchedule::parse(expression, zone.clone()).expect(expression);
            let [after, expected] = [after, expected]
                .map(|time| {
                    time.parse::<jiff::Timestamp>()
                        .expect(time)
                        .as_millisecond()
                })
                .map(Timestamp::from_unix_ms);
            assert_eq!(schedule.next_after(after), Some(expected), "{expression}");
        }
    }

    #[test]
    fn invalid_expressions_are_rejected_with_an_example() {
        let now = Timestamp::from_unix_ms(1 << 40);
        for expression in ["", "daily", "61 * * * *", "* * * * * *", "0 0 31 2 *"] {
            let error =
                CronSchedule::validate(expression, Zone::get(Some("UTC")).expect("UTC"), now)
                    .expect_err(expression);
            assert!(error.message.contains("30 2 * * *"), "{expression}");
        }
    }
}
