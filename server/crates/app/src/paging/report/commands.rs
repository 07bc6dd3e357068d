//! The `report` command.

use super::db::{self, Fact, FactSubject};
use super::period::{Period, format_day};
use crate::context::{OwnedCall, Result};
use crate::paging::delivery::DeliveryTable;
use crate::paging::lists;
use crate::paging::time::{DAY_MS, Zone};
use hubbub_net::rt;
use hubbub_notify::first_line;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::protocol::report::{
    NoisyAlert, PersonReport, PolicyReport, ReportReply, ResponseTimes,
};
use hubbub_shared::{Timestamp, clock};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The hours of the day that are not night. PagerDuty calls the others *sleep hours*.
const DAYTIME: Range<i64> = 8..22;
/// The number of a policy's noisiest alerts that a report lists.
const MAX_NOISIEST: usize = 10;
/// The number of different alerts that are counted at a time for one policy. When it is reached, the
/// quieter half is forgotten, which bounds the memory.
const MAX_CANDIDATES: usize = 4_000;

/// The sums of one policy so far.
#[derive(Default)]
struct Tally {
    /// The number of alerts on each day that has any.
    days: BTreeMap<i64, u64>,
    ack_times_ms: Vec<u64>,
    resolve_times_ms: Vec<u64>,
    /// By case-folded name, each with the zone of their nights.
    people: BTreeMap<String, (PersonReport, Zone)>,
    /// By channel and key.
    candidates: BTreeMap<(String, String), NoisyAlert>,
}

pub(crate) async fn report(call: Arc<OwnedCall>) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let begin = call.query(|sql, call| {
        let period = Period::parse(call, clock::timestamp())?;
        let mut gaps = db::gaps(sql, period.times().start)?;
        gaps.retain(|(channel, _)| call.may(Permission::Read, channel));
        Ok((Arc::new(period), gaps.into_iter().map(|(_, end)| end).max()))
    });
    let (period, gap_end) = begin.await?;
    let tallies = count(&call, &period).await?;

    let zone = call.caller.zone.clone();
    let summarize = rt::unblock(move || {
        let warning = gap_end.map(|end| {
            let end = zone.readable(end);
            let message = format!("some alerts and pages before {end} are not counted");
            WarningCode::Incomplete.saying(message)
        });
        let tallies = tallies.into_iter();
        let mut policies = tallies.map(|(name, it)| it.finish(name, &period)).collect();
        ReportReply {
            from: format_day(period.days.start),
            to: format_day(period.days.end - 1),
            tz: period.zone.name().to_owned(),
            incomplete_before: gap_end,
            truncated: lists::truncate(&mut policies, max_bytes),
            policies,
            feedback: Feedback::default().with(warning),
        }
    });
    Ok(Reply::Report(Box::new(summarize.await)))
}

/// Counts the readable facts of a period by policy. They are read in pages, so that other queries
/// need not wait.
async fn count(call: &Arc<OwnedCall>, period: &Arc<Period>) -> Result<BTreeMap<String, Tally>> {
    let mut tallies = BTreeMap::<String, Tally>::new();
    let mut cursor = Some((period.times().start, 0));
    while let Some(after) = cursor {
        let period = period.clone();
        let read = call.query(move |sql, call| {
            let command = call.command();
            let only = command.text("policy")?;
            let table = call.server.delivery.table();
            let facts = db::read(sql, after, period.times().end)?;
            let cursor = facts.get(db::PAGE_ROWS - 1).map(|last| (last.at, last.id));
            for fact in facts {
                if only
                    .as_ref()
                    .is_none_or(|it| it.eq_ignore_ascii_case(&fact.policy))
                    && call.may(Permission::Read, &fact.channel)
                {
                    let tally = tallies.entry(fact.policy.clone()).or_default();
                    tally.add(fact, &period, &table);
                }
            }
            Ok((tallies, cursor))
        });
        (tallies, cursor) = read.await?;
    }
    Ok(tallies)
}

impl Tally {
    fn add(&mut self, fact: Fact, period: &Period, table: &DeliveryTable) {
        if self.candidates.len() >= MAX_CANDIDATES {
            let kept = self.take_noisiest(MAX_CANDIDATES / 2).into_iter();
            self.candidates = kept
                .map(|it| ((it.channel.clone(), it.key.clone()), it))
                .collect();
        }
        let alert = self.candidates.entry((fact.channel, fact.key)).or_default();

        match fact.subject {
            FactSubject::Alert {
                headline,
                acked_at,
                resolved_at,
            } => {
                alert.alerts += 1;
                alert.title = headline;
                *self.days.entry(period.day_at(fact.at)).or_default() += 1;

                let elapsed_ms = |end: Timestamp| end.ms_since(fact.at).max(0) as u64;
                self.ack_times_ms.extend(acked_at.map(elapsed_ms));
                self.resolve_times_ms.extend(resolved_at.map(elapsed_ms));
            }
            FactSubject::Page(name) => {
                alert.pages += 1;
                let (person, zone) = self.people.entry(name).or_insert_with_key(|name| {
                    let zone = zone_of(table, name).unwrap_or(&period.server_zone);
                    (PersonReport::default(), zone.clone())
                });
                let hour = zone.to_local(fact.at).0.rem_euclid(DAY_MS) / (DAY_MS / 24);
                person.pages += 1;
                person.night_pages += u64::from(!DAYTIME.contains(&hour));
            }
        }
    }

    /// Removes all candidates, and returns the `count` with most occurrences, and then most pages.
    fn take_noisiest(&mut self, count: usize) -> Vec<NoisyAlert> {
        let candidates = std::mem::take(&mut self.candidates).into_iter();
        let mut alerts = Vec::from_iter(candidates.map(|((channel, key), alert)| NoisyAlert {
            channel,
            key,
            ..alert
        }));
        alerts.sort_by_key(|alert| Reverse((alert.alerts, alert.pages)));
        alerts.truncate(count);
        alerts
    }

    fn finish(mut self, policy: String, period: &Period) -> PolicyReport {
        let mut noisiest = self.take_noisiest(MAX_NOISIEST);
        noisiest.retain(|alert| alert.alerts > 0);
        for NoisyAlert { title, key, .. } in &mut noisiest {
            *title = first_line(if title.is_empty() { key } else { title });
        }

        let people = self.people.into_iter();
        let mut people = Vec::from_iter(people.map(|(person, (counts, zone))| PersonReport {
            person,
            tz: zone.name().to_owned(),
            ..counts
        }));
        people.sort_by_key(|person| Reverse(person.pages));

        let days = period.days.clone();
        let counts = days.map(|day| (format_day(day), self.days.get(&day).copied().unwrap_or(0)));
        PolicyReport {
            policy,
            alerts: self.days.values().sum(),
            alerts_per_day: counts.collect(),
            time_to_ack: summarize(self.ack_times_ms),
            time_to_resolve: summarize(self.resolve_times_ms),
            people,
            noisiest,
        }
    }
}

/// Returns the zone of a person's quiet hours, or else of their first rotation.
fn zone_of<'a>(table: &'a DeliveryTable, person: &str) -> Option<&'a Zone> {
    let mut schedules = table.rotations.values().map(|it| it.schedule().0);
    let own = schedules.find(|it| {
        it.people
            .iter()
            .any(|id| id.name.eq_ignore_ascii_case(person))
    });
    table.zone_of(person).or(own.map(|it| &it.zone))
}

fn summarize(mut times_ms: Vec<u64>) -> Option<ResponseTimes> {
    times_ms.sort_unstable();
    let count = times_ms.len();
    let middle_ms = times_ms.get(count / 2)? + times_ms[(count - 1) / 2];
    Some(ResponseTimes {
        count: count as u64,
        median_s: middle_ms / 2_000,
        mean_s: times_ms.iter().sum::<u64>() / count as u64 / 1_000,
    })
}
