//! The days that a report covers.

use crate::context::{OwnedCall, Result};
use crate::paging::arguments;
use crate::paging::time::{DAY_MS, LocalTime, TimeSpec, Zone};
use hubbub_shared::Timestamp;
use hubbub_shared::datetime::Tense;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::REPORT_MONTHS;
use std::ops::Range;

/// The length of a period without a given start.
const DEFAULT_DAYS: i64 = 30;

/// Whole days in one time zone, which end today at the latest.
pub(super) struct Period {
    /// Not empty. Days are counted from 1970-01-01.
    pub days: Range<i64>,
    pub zone: Zone,
    /// For the nights of people whose zone is unknown, which must not depend on the reader.
    pub server_zone: Zone,
}

impl Period {
    /// Parses the arguments `month`, `from`, `to` and `tz`. Fails with `bad-argument`. This may read
    /// files.
    pub(super) fn parse(call: &OwnedCall, now: Timestamp) -> Result<Period> {
        let command = &call.command();
        let zone = Zone::of(&arguments::zone(call)?)?;
        let parse = |text: &str| -> Result<LocalTime> {
            Ok(zone.to_local(zone.resolve(text.parse()?, Tense::Past, now)?))
        };
        let today = zone.to_local(now);
        let tomorrow = day_of(today) + 1;
        let earliest = first_day(today.month() - i64::from(REPORT_MONTHS));

        let [month, from, to] = ["month", "from", "to"].map(|name| command.word(name));
        let days = match (month?, from?, to?) {
            (Some(month), None, None) => {
                let first = parse(&format!("{month}-01")).map_err(|_| {
                    let message =
                        format!("expected a month such as 2027-01, not {}", quote(&month));
                    ProtocolError::bad_argument(message)
                })?;
                let month = first.month();
                first_day(month)..first_day(month + 1)
            }
            (None, from, to) => {
                let end = to.map_or(Ok(tomorrow), |to| parse(&to).map(|last| day_of(last) + 1))?;
                let default = earliest.max(end - DEFAULT_DAYS);
                from.map_or(Ok(default), |from| parse(&from).map(day_of))?..end
            }
            _ => {
                let message = "give either a month, or the first and the last day";
                return Err(ProtocolError::bad_argument(message));
            }
        };

        let days = days.start..days.end.min(tomorrow);
        if days.is_empty() || days.start < earliest {
            return Err(ProtocolError::bad_argument(format!(
                "a report must begin between {} and today, and not after its last day",
                format_day(earliest)
            )));
        }
        Ok(Period {
            days,
            zone,
            server_zone: Zone::get(None)?,
        })
    }

    /// Returns the times from the start of the first day to the end of the last.
    pub(super) fn times(&self) -> Range<Timestamp> {
        let midnight = |day| self.zone.to_timestamp(LocalTime(day * DAY_MS));
        midnight(self.days.start)..midnight(self.days.end)
    }

    /// Returns the day of a time.
    pub(super) fn day_at(&self, at: Timestamp) -> i64 {
        day_of(self.zone.to_local(at))
    }
}

/// Formats a day as in `2027-01-31`.
pub(super) fn format_day(day: i64) -> String {
    LocalTime(day * DAY_MS).to_datetime().date().to_string()
}

fn day_of(local: LocalTime) -> i64 {
    local.0.div_euclid(DAY_MS)
}

/// Returns the first day of a [`LocalTime::month`].
fn first_day(month: i64) -> i64 {
    day_of(TimeSpec::Daily(0).in_month(month))
}
