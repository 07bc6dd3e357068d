//! Tells people of the unresolved alerts that they take over because the hours of a rotation or a
//! policy begin or end, as happens daily between time zones.
//!
//! Unlike a [hand-over](super::hand_over), that is routine, so nothing is sent if there are none. An
//! alert that would not page its next responder sets a timer for the time at which that may change.

use super::coverage::Coverage;
use super::hand_over::MAX_EXAMINED_ALERTS;
use super::policy::Recipient;
use crate::paging::alerts::db::{self, Alert, TIMER_QUEUE};
use crate::paging::alerts::escalation::Pager;
use crate::paging::delivery::destination::authorize_person;
use crate::paging::time::WEEK_MS;
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_store::Error;
use hubbub_store::queue::{self, Job, NewJob};
use std::collections::{BTreeMap, BTreeSet};

/// The start of a timer's key. The rest is the time of the change, in Unix milliseconds.
const KEY_PREFIX: &str = "take-over:";

/// Returns the time of the change that a timer is about, or `None` for any other timer.
pub(crate) fn change_of(timer: &Job) -> Option<Timestamp> {
    let unix_ms = timer.key.as_deref()?.strip_prefix(KEY_PREFIX)?;
    unix_ms.parse().ok().map(Timestamp::from_unix_ms)
}

/// The alerts that one person takes over.
struct Share<'a> {
    person: AccountId,
    policies: BTreeSet<&'a str>,
    alerts: Vec<Alert>,
}

/// Take-overs.
impl<'a> Pager<'a> {
    /// Sets a timer for the next time at which somebody else may take over an unresolved alert.
    pub(crate) fn plan_take_over(&mut self, alert: &Alert) -> Result<(), Error> {
        let policy = self.table.policy_of(alert, self.now);
        match self.table.next_change(policy, &alert.channel, self.now) {
            Timestamp::MAX => Ok(()),
            change => self.set_take_over_timer(change),
        }
    }

    /// Sends the notices about a `change`, whose `timer` has been claimed.
    pub(crate) fn announce_take_over(
        &mut self,
        timer: &Job,
        change: Timestamp,
    ) -> Result<(), Error> {
        let Pager {
            table, access, now, ..
        } = *self;
        if change > now {
            // The clock was set back.
            return self.set_take_over_timer(change);
        }
        if queue::ack(self.sql, &[timer.lease])? != [true] {
            return Ok(());
        }

        let before = change.sub_ms(1);
        let is_affected = |channel: &str, priority| {
            let policy = table.policies.select(channel, priority, before);
            table.next_change(policy, channel, before) == change
        };
        let ids = db::most_urgent(self.sql, MAX_EXAMINED_ALERTS, |channel| {
            (1..=5).any(|priority| is_affected(channel, priority))
        })?;

        let mut shares = BTreeMap::new();
        for alert in db::load(self.sql, &ids)? {
            self.plan_take_over(&alert)?;
            let Some(policy) = table.policy_of(&alert, now) else {
                continue;
            };
            let previous = self.responders(&alert, before);
            for (person, recipient) in self.responders(&alert, now) {
                if previous.iter().any(|(other, _)| *other == person)
                    || self.begins_turn(&person, recipient, change)
                    || authorize_person(&person, Some(&alert.channel), access, now).is_err()
                {
                    continue;
                }
                let share = shares.entry(person.name.clone()).or_insert(Share {
                    person,
                    policies: BTreeSet::new(),
                    alerts: Vec::new(),
                });
                share.policies.insert(&policy.name);
                if share.alerts.last().is_none_or(|last| last.id != alert.id) {
                    share.alerts.push(alert.clone());
                }
            }
        }

        for share in shares.into_values() {
            let policies = Vec::from_iter(share.policies).join(" and ");
            let list = self.list_alerts(share.alerts, &share.person)?;
            self.report(
                &share.person,
                &format!("You are now on call for {policies}.{list}"),
            )?;
        }
        Ok(())
    }

    /// Returns the people of the first step that has any for `alert` at `at`, each with the recipient
    /// that stands for them.
    fn responders(&self, alert: &Alert, at: Timestamp) -> Vec<(AccountId, &'a Recipient)> {
        let mut people = Vec::new();
        if let Some(policy) = self.table.policy_of(alert, at) {
            let coverage = Coverage::new(self.table, self.access);
            for step in coverage.steps(policy, &alert.channel, alert.priority, at) {
                let reaches = step.reaches.into_iter();
                people.extend(reaches.filter_map(|it| Some((it.person?, it.recipient))));
                if !people.is_empty() {
                    break;
                }
            }
        }
        people
    }

    /// Returns `true` if a hand-over announces `person` at the time of the `change`, because somebody
    /// else has had the previous shift of their rotation.
    fn begins_turn(&self, person: &AccountId, recipient: &Recipient, change: Timestamp) -> bool {
        let Recipient::OnCall(name) = recipient else {
            return false;
        };
        let rotation = self.table.rotation(name);
        let previous = rotation.and_then(|it| it.shifts(change.sub_ms(WEEK_MS)..change).last());
        previous.and_then(|shift| shift.person) != Some(person)
    }

    fn set_take_over_timer(&mut self, change: Timestamp) -> Result<(), Error> {
        let timer = NewJob {
            key: Some(&format!("{KEY_PREFIX}{}", change.unix_ms())),
            due_at: Some(change),
            ..NewJob::default()
        };
        self.wakeups.add_queue(TIMER_QUEUE);
        queue::set_timer(self.sql, TIMER_QUEUE, timer)
    }
}
