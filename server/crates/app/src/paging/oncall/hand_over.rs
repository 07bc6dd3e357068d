//! Tells people that their turn in a rotation has begun or ended, and tests the contact methods of the
//! next person beforehand.
//!
//! Each rotation has a timer among those of the alerts. It records what has been announced, and is set
//! anew in the transaction that announces more. It may therefore fire at any time and on any server.

use super::rotation::Rotation;
use crate::paging::alerts::db::{Alert, TIMER_QUEUE};
use crate::paging::alerts::escalation::Pager;
use crate::paging::alerts::{self, timeline, transition};
use crate::paging::delivery::destination::authorize_person;
use crate::paging::delivery::job::{DeliveryJob, JobSubject};
use crate::paging::delivery::{Destination, Notice, enqueue};
use hubbub_auth::{Visibility, digest};
use hubbub_broker::{AccountId, Item};
use hubbub_notify::first_line;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::names::{display_name, fold_case};
use hubbub_store::queue::{self, Job, NewJob};
use hubbub_store::{Error, HubLock, Sql};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::Duration;

/// How long before a hand-over the next person is tested. A test expires after as long.
pub(crate) const LEAD_MS: i64 = 3_600_000;
/// How long after the end of a shift its person is still told.
const MAX_DELAY: Duration = Duration::from_secs(3_600);
/// The pause after a notice or a test, so that many short overrides cannot flood anybody.
const PAUSE: Duration = Duration::from_secs(60);
/// The longest period that is searched for a hand-over.
const HORIZON: Duration = Duration::from_secs(32 * 86_400);
/// The number of unresolved alerts that a notice lists.
const MAX_LISTED_ALERTS: usize = 10;
/// The number of unresolved alerts among which those are chosen.
pub(super) const MAX_EXAMINED_ALERTS: usize = 500;
/// The start of a timer's key. The rest is the case-folded name of its rotation.
const KEY_PREFIX: &str = "rotation:";

/// The metadata of a rotation's timer, which records the notices and tests that have been sent.
#[derive(Default, Serialize, Deserialize)]
struct Announced {
    /// The person who was last announced as on call. A turn continues across the pauses that weekly
    /// hours cause.
    person: Option<AccountId>,
    /// The end of the shift or pause during which the timer last fired.
    #[serde(rename = "until_ms")]
    until: Timestamp,
    /// The people who were tested within [`LEAD_MS`], and when.
    tested: Vec<(AccountId, Timestamp)>,
    /// When the latest notice or test was sent.
    #[serde(rename = "sent_ms")]
    sent_at: Timestamp,
}

/// Returns the case-folded name of a timer's rotation, or `None` for the timer of an alert.
pub(crate) fn rotation_of(timer: &Job) -> Option<&str> {
    timer.key.as_deref()?.strip_prefix(KEY_PREFIX)
}

/// Makes the timer of the rotation with this case-folded name due, after any change to the rotation
/// or to a policy that names it.
pub(crate) fn expedite(sql: &mut dyn HubLock, name: &str) -> Result<(), Error> {
    let announced = load(sql, name)?;
    set_timer(sql, name, &announced, None)
}

/// Hand-overs.
impl Pager<'_> {
    /// Sends what is due for the rotation with this case-folded name, and sets its timer to the next
    /// event. Deletes the timer if the rotation no longer exists, or no policy uses it.
    pub(crate) fn advance_rotation(&mut self, name: &str) -> Result<(), Error> {
        let now = self.now;
        let (Some(rotation), Some(_)) =
            (self.table.rotation(name), self.table.policies.user_of(name))
        else {
            return queue::cancel_timers(self.sql, TIMER_QUEUE, &[format!("{KEY_PREFIX}{name}")]);
        };
        let mut announced = load(self.sql, name)?;
        let pause = announced.sent_at..announced.sent_at + PAUSE;
        if pause.contains(&now) {
            return set_timer(self.sql, name, &announced, Some(pause.end));
        }
        let tested = &mut announced.tested;
        tested.retain(|(_, at)| (0..LEAD_MS).contains(&now.ms_since(*at)));

        // During a long outage, others may have had their turns.
        let mut previous = announced.person.as_ref();
        let missed = announced.until.max(now - HORIZON)..now - MAX_DELAY;
        let is_late = !missed.is_empty();
        if is_late && rotation.shifts(missed).any(|it| it.person != previous) {
            previous = None;
        }
        // While nobody is on call, the turn lasts if the same person is next.
        let shift = rotation.shift_at(now);
        let next = rotation.shifts(now..now + HORIZON).next();
        let is_paused = next.is_some_and(|next| next.person == previous);
        let current = shift.person.or(if is_paused { previous } else { None });
        if current != previous {
            let outgoing = if is_late { None } else { previous };
            self.announce(rotation, outgoing, current)?;
            announced.sent_at = now;
        }

        let mut due_at = shift.period.end;
        let mut upcoming = rotation.shifts(shift.period.end..shift.period.end.add_ms(LEAD_MS));
        if let Some(next) = upcoming.find(|next| next.person != current)
            && let Some(person) = next.person
        {
            let start = next.period.start;
            if now < start.sub_ms(LEAD_MS) {
                due_at = start.sub_ms(LEAD_MS);
            } else if announced.tested.iter().all(|(other, _)| other != person) {
                self.test(rotation, person, start)?;
                announced.tested.push((person.clone(), now));
                announced.sent_at = now;
            }
        }

        announced.person = current.cloned();
        announced.until = shift.period.end;
        set_timer(self.sql, name, &announced, Some(due_at))
    }

    fn announce(
        &mut self,
        rotation: &Rotation,
        outgoing: Option<&AccountId>,
        incoming: Option<&AccountId>,
    ) -> Result<(), Error> {
        let name = &rotation.name;
        if let Some(person) = outgoing {
            let mut text = format!("You are no longer on call for {name}.");
            if let Some(other) = incoming {
                let other = self.name_for(person, &other.name);
                text += &format!(" It is now the turn of {other}.");
            }
            self.report(person, &text)?;
        }
        if let Some(person) = incoming {
            let mut text = format!("You are now on call for {name}");
            let mut end = self.now;
            for shift in rotation.shifts(self.now..self.now + HORIZON) {
                if shift.person != incoming {
                    text += &format!(", until {}", self.time_for(person, rotation, end));
                    break;
                }
                end = shift.period.end;
            }
            text.push('.');
            text += &self.list_unresolved(rotation, person)?;
            self.report(person, &text)?;
        }
        Ok(())
    }

    /// Returns a paragraph with the unresolved alerts that `reader` takes over, most urgent first.
    /// It is empty if there are none.
    fn list_unresolved(
        &mut self,
        rotation: &Rotation,
        reader: &AccountId,
    ) -> Result<String, Error> {
        let policies = &self.table.policies;
        let uses_rotation = |channel: &str, priority| {
            // A policy with hours may take an alert over during the shift.
            let later = policies.iter().filter(|policy| {
                policy.filter.has_hours()
                    && policy.filter.min_priority() <= priority
                    && policy.matching_pattern(channel).is_some()
            });
            let mut followed = later.chain(policies.select(channel, priority, self.now));
            followed.any(|policy| policy.uses_rotation(&rotation.name))
        };
        let ids = alerts::db::most_urgent(self.sql, MAX_EXAMINED_ALERTS, |channel| {
            (1..=5).any(|priority| uses_rotation(channel, priority))
                && authorize_person(reader, Some(channel), self.access, self.now).is_ok()
        })?;
        let mut unresolved = alerts::db::load(self.sql, &ids)?;
        unresolved.retain(|alert| uses_rotation(&alert.channel, alert.priority));
        if unresolved.is_empty() {
            return Ok(String::new());
        }
        self.list_alerts(unresolved, reader)
    }

    /// Returns a paragraph with the most urgent of the `unresolved` alerts.
    pub(super) fn list_alerts(
        &mut self,
        mut unresolved: Vec<Alert>,
        reader: &AccountId,
    ) -> Result<String, Error> {
        unresolved.sort_by_key(|alert| Reverse(alert.priority));
        let mut text = "\n\nUnresolved alerts:".to_owned();
        for alert in unresolved.iter().take(MAX_LISTED_ALERTS) {
            text += &format!("\n- {}", self.describe(alert, reader)?);
        }
        if unresolved.len() > MAX_LISTED_ALERTS {
            text += "\n\nThere are more under \"Alerts\".";
        }
        Ok(text)
    }

    /// Describes an unresolved alert, as in `disk full (ops), acknowledged by ann`. Its last note
    /// follows in a second line.
    fn describe(&mut self, alert: &Alert, reader: &AccountId) -> Result<String, Error> {
        let headline = transition::headline(alert);
        let state = match (alert.acked_at, &alert.acked_by) {
            (Some(_), Some(name)) => format!("acknowledged by {}", self.name_for(reader, name)),
            _ => "open".to_owned(),
        };
        let mut text = format!("{headline} ({}), {state}", display_name(&alert.channel));
        if let Some((author, note)) = timeline::last_note(self.sql, alert.id)? {
            let author = self.name_for(reader, &author);
            let words = Vec::from_iter(note.split_whitespace()).join(" ");
            text += &format!("\n  Note from {author}: {}", first_line(&words));
        }
        Ok(text)
    }

    pub(super) fn report(&mut self, person: &AccountId, text: &str) -> Result<(), Error> {
        let recipients = std::slice::from_ref(person);
        Notice::new(text, None).send(self.sql, self.table, recipients, self.wakeups)
    }

    /// Formats a time in the zone of `reader`, or else in that of the rotation.
    fn time_for(&self, reader: &AccountId, rotation: &Rotation, at: Timestamp) -> String {
        let zone = self.table.zone_of(&reader.name);
        zone.unwrap_or(&rotation.schedule().0.zone).readable(at)
    }

    /// Returns the name of `other`, unless it is hidden from `reader`.
    pub(crate) fn name_for(&self, reader: &AccountId, other: &str) -> String {
        let principal = self.access.cache().password_principal(&reader.name);
        let mut name = other.to_owned();
        Visibility::remote(self.access, principal.unwrap_or_default()).redact_names([&mut name]);
        display_name(&name).to_owned()
    }

    /// Queues a test for the contact methods of the `person` whose shift begins at `start`.
    fn test(
        &mut self,
        rotation: &Rotation,
        person: &AccountId,
        start: Timestamp,
    ) -> Result<(), Error> {
        if authorize_person(person, None, self.access, self.now).is_err() {
            return Ok(());
        }
        let text = format!(
            "You are on call for {} from {}. This test shows that pages reach you here.",
            rotation.name,
            self.time_for(person, rotation, start)
        );
        let id = format!("test_{}", digest(&[&text, &self.now.unix_ms().to_string()]));
        let delivery = DeliveryJob::from_hub(id, JobSubject::Test, self.now);
        let jobs = [delivery.encode(None, Item::new(Payload::Text(&text)))];
        // Quiet hours that end before the shift only delay the test.
        for contact in self.table.contacts_of(&fold_case(&person.name)) {
            if is_tested(contact, self.now) || is_tested(contact, start.sub_ms(1)) {
                enqueue::write(self.sql, contact.id, &jobs, self.wakeups)?;
            }
        }
        Ok(())
    }
}

/// Returns `true` if a contact method may be sent a test at `at`: it costs nothing, and is outside
/// its quiet hours.
pub(crate) fn is_tested(contact: &Destination, at: Timestamp) -> bool {
    let quiet_until = contact.filter.quiet_until(DEFAULT_PRIORITY, at);
    !contact.target.is_paid() && quiet_until.is_none()
}

fn load(sql: &mut dyn Sql, name: &str) -> Result<Announced, Error> {
    let timers = queue::open(sql, TIMER_QUEUE)?;
    let timer = queue::get(sql, timers, &format!("{KEY_PREFIX}{name}"))?;
    let announced = timer.and_then(|timer| serde_json::from_str(&timer.metadata).ok());
    Ok(announced.unwrap_or_default())
}

fn set_timer(
    sql: &mut dyn Sql,
    name: &str,
    announced: &Announced,
    due_at: Option<Timestamp>,
) -> Result<(), Error> {
    let timer = NewJob {
        key: Some(&format!("{KEY_PREFIX}{name}")),
        due_at,
        metadata: &serde_json::to_string(announced).expect("the state serializes to JSON"),
        ..NewJob::default()
    };
    queue::set_timer(sql, TIMER_QUEUE, timer)
}
