//! Coverage: whom an escalation policy reaches at a given time, and how.
//!
//! [`Coverage::steps`] is the only function that decides this. Escalations, previews, warnings and
//! the hub's own alerts all use it.

use super::policy::{Policy, Recipient};
use crate::paging::alerts::db::Alert;
use crate::paging::delivery::DeliveryTable;
use crate::paging::delivery::db::destinations::DestinationId;
use crate::paging::delivery::destination::{Destination, authorize_person};
use hubbub_auth::AccessControl;
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::names::direct::{QUESTIONS_PREFIX, key_name};
use hubbub_shared::names::{HUB_ALERTS, fold_case};
use hubbub_shared::protocol::oncall::Obstacle;
use std::cell::OnceCell;
use std::collections::HashSet;

/// The state of the hub from which coverage is computed.
pub(crate) struct Coverage<'a> {
    pub table: &'a DeliveryTable,
    pub access: &'a AccessControl,
    /// The destinations whose deliveries fail.
    pub failing: HashSet<DestinationId>,
    admins: OnceCell<Vec<AccountId>>,
}

/// The recipients of one step of a policy, and when it starts.
pub(crate) struct StepCoverage<'a> {
    /// The configured delay, in seconds.
    pub after_s: u64,
    /// The delay that applies, in seconds. If the previous step reaches nobody and is not waited
    /// for, this step starts in its place.
    pub starts_s: u64,
    /// When the quiet hours end, if only they keep the step from reaching somebody, and the alert is
    /// not urgent. It then waits for them.
    pub waits_until: Option<Timestamp>,
    pub reaches: Vec<Reach<'a>>,
}

/// How one person or outside target of a step is paged.
pub(crate) struct Reach<'a> {
    pub recipient: &'a Recipient,
    pub person: Option<AccountId>,
    /// The destinations to page, each with its delay from the start of the step, in seconds. Those
    /// that are failing are still tried.
    pub methods: Vec<(&'a Destination, u64)>,
    /// Why no page arrives.
    pub obstacle: Option<Obstacle>,
    /// The earliest end of the quiet hours that exclude a destination from `methods`.
    pub quiet_until: Option<Timestamp>,
}

impl StepCoverage<'_> {
    /// Returns `true` if a page of this step would arrive.
    pub(crate) fn reaches_anybody(&self) -> bool {
        self.reaches.iter().any(|reach| reach.obstacle.is_none())
    }

    /// Returns `true` if the step has started when the escalation clock reads `elapsed_ms`.
    pub(crate) fn has_started(&self, elapsed_ms: i64) -> bool {
        self.starts_s as i64 * 1000 <= elapsed_ms
    }

    /// Returns `true` if the next step takes the place of this one.
    fn is_skipped(&self) -> bool {
        !self.reaches_anybody() && self.waits_until.is_none()
    }
}

/// Iterates over the destinations of all `steps`, with repetitions.
pub(crate) fn paged_destinations<'a>(
    steps: &[StepCoverage<'a>],
) -> impl Iterator<Item = &'a Destination> {
    let reaches = steps.iter().flat_map(|step| &step.reaches);
    reaches
        .flat_map(|reach| &reach.methods)
        .map(|(destination, _)| *destination)
}

impl<'a> Coverage<'a> {
    /// Creates a view in which no attempt has failed.
    pub(crate) fn new(table: &'a DeliveryTable, access: &'a AccessControl) -> Coverage<'a> {
        Coverage {
            table,
            access,
            failing: HashSet::new(),
            admins: OnceCell::new(),
        }
    }

    /// Returns `true` if a destination's deliveries fail, or would for lack of its provider.
    pub(crate) fn is_failing(&self, destination: &Destination) -> bool {
        self.failing.contains(&destination.id)
            || self.table.providers.check(&destination.target).is_err()
    }

    /// Returns whom `policy` pages at `at` for an alert with this channel and priority.
    ///
    /// For the hub's own alerts, a further step pages the admins at once, unless the policy names
    /// their channel and reaches somebody.
    pub(crate) fn steps(
        &self,
        policy: &'a Policy,
        channel: &str,
        priority: u8,
        at: Timestamp,
    ) -> Vec<StepCoverage<'a>> {
        let mut steps: Vec<StepCoverage<'a>> = Vec::new();
        for step in &policy.steps {
            let skipped = steps.last().filter(|previous| previous.is_skipped());
            let recipients = step.recipients.iter();
            let reaches = recipients.flat_map(|it| self.resolve(it, channel, priority, at));
            let mut covered = StepCoverage {
                after_s: step.after_s,
                starts_s: skipped.map_or(step.after_s, |previous| previous.starts_s),
                waits_until: None,
                reaches: reaches.collect(),
            };
            if priority < URGENT_PRIORITY && !covered.reaches_anybody() {
                let reaches = covered.reaches.iter();
                let quiet = reaches.filter(|it| it.obstacle == Some(Obstacle::QuietHours));
                covered.waits_until = quiet.filter_map(|it| it.quiet_until).min();
            }
            steps.push(covered);
        }
        let is_named = !policy.channels.is_empty();
        if channel == HUB_ALERTS
            && *policy != Policy::default()
            && (!is_named || steps.iter().all(StepCoverage::is_skipped))
        {
            steps.push(StepCoverage {
                after_s: 0,
                starts_s: 0,
                waits_until: None,
                reaches: self.resolve(&Recipient::Admins, channel, priority, at),
            });
        }
        steps
    }

    /// Returns the destinations that an alert's policy may page at `at`, in any step, including
    /// those that are failing. Each appears once.
    pub(crate) fn paged(&self, channel: &str, priority: u8, at: Timestamp) -> Vec<&'a Destination> {
        let mut reaches = Vec::new();
        if let Some(policy) = self.table.policies.select(channel, priority, at) {
            let steps = self.steps(policy, channel, priority, at);
            reaches.extend(steps.into_iter().flat_map(|step| step.reaches));
        }
        if channel == HUB_ALERTS {
            reaches.extend(self.resolve(&Recipient::Admins, channel, priority, at));
        }
        let mut seen = HashSet::new();
        let methods = reaches.into_iter().flat_map(|reach| reach.methods);
        methods
            .map(|(destination, _)| destination)
            .filter(|it| seen.insert(it.id))
            .collect()
    }

    /// Returns `true` if [`Coverage::paged`] includes `destination` for `alert`.
    pub(crate) fn pages(&self, alert: &Alert, destination: DestinationId, at: Timestamp) -> bool {
        let paged = self.paged(&alert.channel, alert.priority, at);
        paged.iter().any(|it| it.id == destination)
    }

    /// Returns the destinations that [`Coverage::paged`] or a route send an alert to. Each address
    /// appears once.
    pub(crate) fn notified(
        &self,
        channel: &str,
        priority: u8,
        at: Timestamp,
    ) -> Vec<&'a Destination> {
        let mut routes = self.table.subscribers(channel, self.access, at);
        routes.retain(|route| route.source().is_some() && priority >= route.filter.min_priority());

        let mut seen = HashSet::new();
        let mut all = self.paged(channel, priority, at);
        all.extend(routes);
        all.retain(|destination| seen.insert(destination.definition.fingerprint.clone()));
        all
    }

    fn resolve(
        &self,
        recipient: &'a Recipient,
        channel: &str,
        priority: u8,
        at: Timestamp,
    ) -> Vec<Reach<'a>> {
        let nobody = |obstacle| Reach {
            recipient,
            person: None,
            methods: Vec::new(),
            obstacle: Some(obstacle),
            quiet_until: None,
        };
        let reach_person = |account: &AccountId| {
            let mut reach = nobody(Obstacle::NoContactMethod);
            reach.person = Some(account.clone());
            match authorize_person(account, Some(channel), self.access, at) {
                Ok(()) => {
                    let contacts = self.table.contacts_of(&fold_case(&account.name));
                    self.add_methods(&mut reach, contacts.iter().map(|it| &**it), priority, at);
                }
                Err(obstacle) => reach.obstacle = Some(obstacle),
            }
            reach
        };

        let reach = match recipient {
            Recipient::Admins if self.admins().is_empty() => nobody(Obstacle::NoContactMethod),
            Recipient::Admins => return self.admins().iter().map(reach_person).collect(),
            Recipient::Person(account) => reach_person(account),
            Recipient::Addressee => {
                let name = channel.strip_prefix(QUESTIONS_PREFIX).and_then(key_name);
                let account = name.and_then(|name| Some(self.access.cache().account(&name)?.id()));
                account.map_or_else(
                    || nobody(Obstacle::Deleted),
                    |account| reach_person(&account),
                )
            }
            Recipient::OnCall(name) | Recipient::NextOnCall(name) => {
                let rotation = self.table.rotation(name);
                let shift = rotation.map(|rotation| rotation.shift_at(at));
                let mut person = shift.as_ref().and_then(|shift| shift.person);
                if matches!(recipient, Recipient::NextOnCall(_)) {
                    person = rotation.and_then(|rotation| rotation.backup_at(at));
                }
                match person {
                    Some(person) => reach_person(person),
                    None if shift.is_some_and(|shift| shift.is_off_hours) => {
                        nobody(Obstacle::OffHours)
                    }
                    None => nobody(Obstacle::NobodyOnCall),
                }
            }
            Recipient::Target(id) => {
                let mut reach = nobody(Obstacle::Failing);
                let target = self.table.get(*id).filter(|target| target.is_enabled());
                self.add_methods(&mut reach, target.map(|it| &**it), priority, at);
                reach
            }
        };
        vec![reach]
    }

    /// Adds those of `destinations` that accept a page, which are sorted by their delay. A delay
    /// applies only while an earlier destination works.
    fn add_methods(
        &self,
        reach: &mut Reach<'a>,
        destinations: impl IntoIterator<Item = &'a Destination>,
        priority: u8,
        at: Timestamp,
    ) {
        let mut first_working_s = None;
        let mut is_below_priority = false;
        for destination in destinations {
            if priority < destination.filter.min_priority() {
                is_below_priority = true;
            } else if let Some(until) = destination.filter.quiet_until(priority, at) {
                reach.quiet_until = Some(until.min(reach.quiet_until.unwrap_or(until)));
            } else {
                let after_s = destination.definition.after_s;
                let has_to_wait = first_working_s.is_some_and(|first_s| first_s < after_s);
                let delay_s = if has_to_wait { after_s } else { 0 };
                reach.methods.push((destination, delay_s));
                if !self.is_failing(destination) {
                    first_working_s.get_or_insert(after_s);
                }
            }
        }

        if first_working_s.is_some() {
            reach.obstacle = None;
        } else if !reach.methods.is_empty() {
            reach.obstacle = Some(Obstacle::Failing);
        } else if reach.quiet_until.is_some() {
            reach.obstacle = Some(Obstacle::QuietHours);
        } else if is_below_priority {
            reach.obstacle = Some(Obstacle::BelowPriority);
        }
    }

    fn admins(&self) -> &[AccountId] {
        self.admins.get_or_init(|| self.access.cache().admin_ids())
    }
}
