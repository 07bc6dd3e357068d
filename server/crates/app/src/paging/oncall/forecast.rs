//! Finds the gaps in the [coverage](super::coverage) of the next two weeks.

use super::coverage::{Coverage, Reach, StepCoverage};
use super::policy::{DEFAULT_POLICY, Policy, Recipient};
use crate::paging::delivery::DeliveryTable;
use crate::paging::delivery::db::destinations::{self, DestinationId};
use crate::paging::delivery::destination::authorize_person;
use crate::paging::monitors;
use crate::paging::time::WEEK_MS;
use hubbub_auth::records::EVERYONE;
use hubbub_auth::{AccessControl, digest, random_secret};
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::{Pattern, fold_case, overlap};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::oncall::{CoverageProblem, Impact, Obstacle};
use hubbub_store::{Error, Sql};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::iter::successors;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

/// How far ahead the hub looks.
pub(crate) const HORIZON: Duration = Duration::from_secs(14 * 86_400);
/// The number of channels per policy that are examined because somebody may not read them.
const MAX_RESTRICTED_CHANNELS: usize = 10;

/// The problems of all escalation policies.
pub(crate) struct Forecast {
    problems: BTreeMap<Cause, Extent>,
    now: Timestamp,
}

/// Identifies a problem.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    impact: Reverse<Impact>,
    policy: String,
    step: usize,
    recipient: String,
    person: Option<String>,
    obstacle: Obstacle,
    /// The channel, if the obstacle is specific to it.
    unreadable: Option<String>,
}

/// Where and when a problem exists.
struct Extent {
    /// The first affected channel or pattern, to which the times apply.
    channel: String,
    first: Range<Timestamp>,
    total_ms: i64,
}

/// The inputs of a [`Forecast`] that are not in the cached tables.
pub(crate) struct Observations {
    /// The destinations whose latest attempt has failed, each with that error.
    pub failing: HashMap<DestinationId, Option<String>>,
    /// The channels that have a monitor, if any channel is private.
    monitored: HashSet<String>,
}

impl Observations {
    /// Reads the current observations, for use with the private channels of `access`.
    pub(crate) fn load(sql: &mut dyn Sql, access: &AccessControl) -> Result<Observations, Error> {
        let mut monitored = HashSet::new();
        if access.cache().private_channels().len() > 0 {
            monitored.extend(monitors::db::channels(sql)?);
        }
        Ok(Observations {
            failing: destinations::all_failing(sql)?,
            monitored,
        })
    }
}

impl Forecast {
    /// Examines the two weeks from `now`. A destination that is failing now is assumed to keep
    /// failing.
    pub(crate) fn new(
        table: &DeliveryTable,
        access: &AccessControl,
        observations: &Observations,
        now: Timestamp,
    ) -> Forecast {
        let mut coverage = Coverage::new(table, access);
        coverage.failing.extend(observations.failing.keys());
        let mut forecast = Forecast {
            problems: BTreeMap::new(),
            now,
        };
        for policy in table.policies.iter() {
            for channel in sample_channels(&coverage, policy, &observations.monitored, now) {
                forecast.examine(&coverage, policy, &channel);
            }
        }
        forecast
    }

    /// Iterates over the problems, worst first.
    pub(crate) fn problems(&self) -> impl Iterator<Item = CoverageProblem> {
        self.problems
            .iter()
            .map(|(cause, extent)| self.describe(cause, extent))
    }

    /// Iterates over the problems that are new or last longer than `before`, worst first. Both must
    /// be of the same time. A problem that has become milder is left out.
    pub(crate) fn reductions(&self, before: &Forecast) -> impl Iterator<Item = CoverageProblem> {
        let is_worse =
            |(cause, _): &(&Cause, &Extent)| self.duration_ms(cause) > before.duration_ms(cause);
        let worse = self.problems.iter().filter(is_worse);
        worse.map(|(cause, extent)| self.describe(cause, extent))
    }

    /// Returns for how long a problem has at least the impact of `cause`.
    fn duration_ms(&self, cause: &Cause) -> i64 {
        use Impact::{NobodyPaged, RecipientSkipped, StepSkipped};
        let mut total_ms = 0;
        let mut key = cause.clone();
        for impact in [RecipientSkipped, StepSkipped, NobodyPaged] {
            key.impact = Reverse(impact);
            if impact >= cause.impact.0 {
                total_ms += self.problems.get(&key).map_or(0, |extent| extent.total_ms);
            }
        }
        total_ms
    }

    fn describe(&self, cause: &Cause, Extent { channel, first, .. }: &Extent) -> CoverageProblem {
        CoverageProblem {
            policy: cause.policy.clone(),
            step: cause.step,
            recipient: cause.recipient.clone(),
            person: cause.person.clone(),
            channel: channel.clone(),
            obstacle: cause.obstacle,
            impact: cause.impact.0,
            from: (first.start > self.now).then_some(first.start),
            until: (first.end < self.now + HORIZON).then_some(first.end),
        }
    }

    /// Adds the problems that a policy has in one channel or pattern.
    fn examine(&mut self, coverage: &Coverage<'_>, policy: &Policy, pattern: &str) {
        let table = coverage.table;
        let channel = &example_channel(pattern);
        let end = self.now + HORIZON;
        let mut at = self.now;
        while at < end {
            let change = table.next_change(Some(policy), channel, at);
            let mut period = at..change.min(end);
            let priorities = [DEFAULT_ALERT_PRIORITY, 5, 3, 2, 1];
            let priority = priorities.into_iter().find(|priority| {
                let selected = table.policies.select(channel, *priority, at);
                selected.is_some_and(|selected| selected.name == policy.name)
            });
            let steps = priority.map_or_else(Vec::new, |priority| {
                coverage.steps(policy, channel, priority, at)
            });
            for reach in steps.iter().flat_map(|step| &step.reaches) {
                period.end = period.end.min(reach.quiet_until.unwrap_or(Timestamp::MAX));
                period.end = period.end.min(ban_end(coverage.access, reach));
                for (destination, _) in &reach.methods {
                    period.end = period.end.min(destination.filter.is_open(at).1);
                }
            }
            at = period.end;

            for cause in causes(policy, &steps, pattern) {
                let extent = self.problems.entry(cause).or_insert(Extent {
                    channel: pattern.to_owned(),
                    first: period.clone(),
                    total_ms: 0,
                });
                if extent.channel == pattern {
                    extent.total_ms += period.end.ms_since(period.start);
                    if extent.first.end == period.start {
                        extent.first.end = period.end;
                    }
                }
            }
        }
    }
}

/// Returns an example of a channel that a pattern matches. It is random, so that nobody can make it
/// private, and long, so that a pattern with `*` does not take the place of one with `>`.
pub(crate) fn example_channel(pattern: &str) -> String {
    static TOKEN: LazyLock<String> =
        LazyLock::new(|| digest(&[&random_secret().unwrap_or_default()])[..12].to_owned());
    pattern.replace('>', "*.*.*").replace('*', &TOKEN)
}

/// Returns `true` if other policies take all alerts of `policy`, at all times. The default policy
/// is never shadowed, because it handles the hub's own alerts.
pub(crate) fn is_shadowed(table: &DeliveryTable, policy: &Policy, now: Timestamp) -> bool {
    let is_followed = |pattern: &Pattern| {
        followed_policies([table], pattern.as_str(), now).any(|it| it.policies == [Some(policy)])
    };
    policy.name != DEFAULT_POLICY && !policy.channels.iter().any(is_followed)
}

/// An alert that stands for many, with the policy that it follows in each of `N` tables.
pub(crate) struct SampleAlert<'a, const N: usize> {
    pub priority: u8,
    pub at: Timestamp,
    pub policies: [Option<&'a Policy>; N],
}

/// Iterates over sample alerts in the channels of `pattern`, of all priorities and at all times of the
/// week from `now`.
pub(crate) fn followed_policies<'a, const N: usize>(
    tables: [&'a DeliveryTable; N],
    pattern: &str,
    now: Timestamp,
) -> impl Iterator<Item = SampleAlert<'a, N>> {
    let channels = [pattern, &pattern.replace('>', "*")].map(example_channel);
    let samples = channels.into_iter().flat_map(move |channel| {
        successors(Some((channel, now)), move |(channel, at)| {
            let changes = tables.map(|it| it.next_change(None, channel, *at));
            let next = changes.into_iter().min()?;
            (next < now.add_ms(WEEK_MS)).then(|| (channel.clone(), next))
        })
    });
    samples.flat_map(move |(channel, at)| {
        (1..=5).map(move |priority| SampleAlert {
            priority,
            at,
            policies: tables.map(|it| it.policies.select(&channel, priority, at)),
        })
    })
}

/// Returns when the ban that keeps a person from being reached ends, or [`Timestamp::MAX`].
fn ban_end(access: &AccessControl, reach: &Reach<'_>) -> Timestamp {
    let (Some(Obstacle::Banned), Some(person)) = (reach.obstacle, &reach.person) else {
        return Timestamp::MAX;
    };
    let until = access.cache().ban(&person.name).and_then(|ban| ban.until);
    until.unwrap_or(Timestamp::MAX)
}

/// Returns the problems that `steps` show.
fn causes(policy: &Policy, steps: &[StepCoverage<'_>], channel: &str) -> BTreeSet<Cause> {
    let is_gap = !steps.iter().any(StepCoverage::reaches_anybody);
    let mut causes = BTreeSet::new();
    for (number, step) in (1..).zip(steps) {
        let impact = match (is_gap, step.reaches_anybody()) {
            (true, _) => Impact::NobodyPaged,
            (false, false) => Impact::StepSkipped,
            (false, true) => Impact::RecipientSkipped,
        };
        for reach in &step.reaches {
            let is_admins = *reach.recipient == Recipient::Admins;
            let obstacle = match reach.obstacle {
                // Hours and priority filters are intended, so they are a problem only if nobody is
                // paged. An unreachable admin is ignored if the step reaches somebody else.
                Some(Obstacle::OffHours | Obstacle::QuietHours | Obstacle::BelowPriority)
                    if !is_gap =>
                {
                    continue;
                }
                Some(_) if is_admins && step.reaches_anybody() => continue,
                Some(obstacle) => obstacle,
                None => continue,
            };
            let person = match obstacle {
                Obstacle::NoContactMethod if is_admins => None,
                _ => reach.person.as_ref(),
            };
            causes.insert(Cause {
                impact: Reverse(impact),
                policy: policy.name.clone(),
                step: number,
                recipient: reach.recipient.to_string(),
                person: person.map(|account| account.name.to_string()),
                obstacle,
                unreadable: (obstacle == Obstacle::CannotRead).then(|| channel.to_owned()),
            });
        }
    }
    causes
}

/// Returns a policy's own patterns, and then those within them that one of its people may not read.
///
/// Any member can create a private channel within a pattern that starts with a wildcard, so that
/// counts only if it is `monitored`.
fn sample_channels(
    coverage: &Coverage<'_>,
    policy: &Policy,
    monitored: &HashSet<String>,
    now: Timestamp,
) -> Vec<String> {
    let mut patterns = Vec::from_iter(policy.patterns().into_iter().map(str::to_owned));
    let people = coverage.table.people_of(policy, now..=Timestamp::MAX);
    if people.is_empty() {
        return patterns;
    }

    let mut restricted = BTreeSet::new();
    let cache = coverage.access.cache();
    for name in cache.private_channel_names() {
        let covers = |pattern: &String| {
            (!pattern.starts_with(['*', '>']) || monitored.contains(name))
                && overlap(pattern, name).is_some()
        };
        if patterns.iter().any(covers) {
            restricted.insert(name.to_owned());
        }
    }
    let grantees = people.iter().map(|person| fold_case(&person.name));
    let grantees = grantees.chain([EVERYONE.into()]);
    for rule in grantees.flat_map(|name| cache.rules_of(&name)) {
        let subject = &rule.subject;
        if subject.kind == SubjectKind::Channel
            && !subject.is_push_topics()
            && !rule.access.grants(Permission::Read)
            && patterns
                .iter()
                .any(|pattern| overlap(pattern, &subject.pattern) == Some(true))
        {
            restricted.insert(subject.pattern.to_string());
        }
    }
    drop(cache);

    restricted.retain(|pattern| !patterns.contains(pattern));
    let is_unreadable = |pattern: &String| {
        let channel = example_channel(pattern);
        people.iter().any(|person| {
            authorize_person(person, Some(&channel), coverage.access, now)
                == Err(Obstacle::CannotRead)
        })
    };
    let restricted = restricted.into_iter().filter(is_unreadable);
    patterns.extend(restricted.take(MAX_RESTRICTED_CHANNELS));
    patterns
}
