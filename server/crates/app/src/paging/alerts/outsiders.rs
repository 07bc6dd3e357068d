//! Tells whoever an alert was paging that somebody outside its policy has stopped the pages.
//!
//! One action may stop many alerts, each in its own transaction. They are collected in a timer, which
//! is debounced, so that everybody gets one notice.
//!
//! There are no teams: the people whom a policy can page act as one. An *outsider* is somebody whom an
//! alert's policy does not name, and whom it has not paged.

use super::db::{self, Alert, AlertId, PageSummary, TIMER_QUEUE};
use super::escalation::{Pager, reached_ms};
use super::ownership::Ownership;
use super::{clock, transition};
use crate::paging::delivery::db::destinations::DestinationId;
use crate::paging::delivery::destination::authorize_person;
use crate::paging::delivery::{Destination, Notice};
use crate::paging::oncall::coverage::{Coverage, Reach};
use crate::paging::silences::db::Silence;
use hubbub_broker::{AccountId, Principal};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::text::{approximate_duration, pluralize};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::names::{display_name, fold_case};
use hubbub_shared::protocol::delivery::PagingStatus;
use hubbub_shared::protocol::oncall::Obstacle;
use hubbub_store::Error;
use hubbub_store::queue::{self, Job, NewJob};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// The start of a timer's key. The rest is its [`Interruption`], in JSON.
pub(super) const KEY_PREFIX: &str = "outsider:";
/// How long after the last alert an action counts as finished.
const DEBOUNCE: Duration = Duration::from_secs(3);
/// How long after the first alert the notice is sent at the latest.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The number of alerts that a notice names.
const MAX_LISTED: usize = 10;

/// An action that stops the pages of alerts.
#[derive(Serialize, Deserialize)]
pub(super) struct Interruption {
    action: Action,
    author: String,
    /// How long it lasts, if its author has chosen that.
    duration: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Action {
    Acked,
    Resolved,
    Silenced,
}

/// The metadata of a timer.
#[derive(Serialize, Deserialize)]
struct Pending {
    interruption: Interruption,
    since: Timestamp,
    /// Whether none of the alerts has begun to escalate. The notice then makes no sound, because a
    /// silence for maintenance is there to let people sleep.
    is_quiet: bool,
    /// By the name of the account, or else by the outside target's `target:ID`.
    recipients: BTreeMap<String, Addressee>,
}

/// Somebody to tell, and what.
#[derive(Default, Serialize, Deserialize)]
struct Addressee {
    person: Option<AccountId>,
    destinations: BTreeSet<DestinationId>,
    /// The [`MAX_LISTED`] most urgent alerts, each after its priority.
    listed: BTreeSet<(u8, AlertId)>,
    /// The number of further alerts.
    more: usize,
}

/// Notices about outsiders.
impl Pager<'_> {
    /// Plans to tell of an `interruption`, unless `alert` is its `principal`'s own. The alert must be
    /// as it was before.
    pub(super) fn report_outsider(
        &mut self,
        alert: &Alert,
        principal: &Principal,
        interruption: Interruption,
    ) -> Result<(), Error> {
        let Pager {
            table, access, now, ..
        } = *self;
        let Some(policy) = table.policy_of(alert, now) else {
            return Ok(());
        };
        if Ownership::new(table, access, principal, now).owns(self.sql, alert)? {
            return Ok(());
        }

        let key = KEY_PREFIX.to_owned() + &encode(&interruption);
        let timers = queue::open(self.sql, TIMER_QUEUE)?;
        let earlier = queue::get(self.sql, timers, &key)?.and_then(|timer| decode(&timer));
        let mut pending = Pending {
            interruption,
            since: earlier.as_ref().map_or(now, |it| it.since),
            is_quiet: alert.paging_since.is_none() && earlier.as_ref().is_none_or(|it| it.is_quiet),
            recipients: earlier.map(|it| it.recipients).unwrap_or_default(),
        };

        let elapsed_ms = reached_ms(policy, clock::elapsed_ms(alert, now).unwrap_or(0));
        let pages = db::page_summaries(self.sql, alert)?;
        let steps = Coverage::new(table, access).steps(policy, &alert.channel, alert.priority, now);
        let mut told = BTreeSet::new();
        for step in &steps {
            for reach in &step.reaches {
                let mut methods = reach.methods.iter();
                let was_paged =
                    methods.any(|(it, _)| pages.contains_key(&it.definition.fingerprint));
                if (was_paged || step.has_started(elapsed_ms))
                    && let Some(name) = addressee_of(reach)
                    && told.insert(name.clone())
                {
                    let destinations = self.notice_destinations(alert, reach, &pages)?;
                    let addressee = pending.recipients.entry(name).or_default();
                    addressee.person.clone_from(&reach.person);
                    addressee.destinations.extend(destinations);
                    addressee.add(alert);
                }
            }
        }

        let timer = NewJob {
            key: Some(&key),
            due_at: Some((now + DEBOUNCE).min(pending.since + MAX_DELAY)),
            metadata: &encode(&pending),
            ..NewJob::default()
        };
        self.wakeups.add_queue(TIMER_QUEUE);
        queue::set_timer(self.sql, TIMER_QUEUE, timer)
    }

    /// Plans to tell of a `silence` that is about to hold `alert`, if it is an outsider's.
    pub(super) fn report_silence(&mut self, alert: &Alert, silence: &Silence) -> Result<(), Error> {
        let period = silence.period(self.now);
        let is_news = match alert.paging {
            Some((PagingStatus::Silenced, until)) if until >= period.end => false,
            Some(_) if alert.paging_since.is_some() => true,
            _ => silence.recurrence.is_none() && self.is_first_held(alert, silence)?,
        };
        if !is_news {
            return Ok(());
        }
        let length = Duration::from_millis(period.end.ms_since(period.start).unsigned_abs());
        let interruption = Interruption::new(Action::Silenced, &silence.author, Some(length));
        self.report_outsider(alert, &silence.principal, interruption)
    }

    /// Returns `true` unless `silence` has held another alert of the same policy and priority. A timer
    /// without any effect remembers that until the silence ends.
    fn is_first_held(&mut self, alert: &Alert, silence: &Silence) -> Result<bool, Error> {
        let policy = self.table.policy_of(alert, self.now).map(|it| &it.name);
        let identity = (&silence.pattern, silence.until, policy, alert.priority);
        let key = format!("held:{}", encode(&identity));
        let timers = queue::open(self.sql, TIMER_QUEUE)?;
        if queue::get(self.sql, timers, &key)?.is_some() {
            return Ok(false);
        }
        let timer = NewJob {
            key: Some(&key),
            due_at: Some(silence.until),
            ..NewJob::default()
        };
        queue::set_timer(self.sql, TIMER_QUEUE, timer)?;
        Ok(true)
    }

    /// Sends the notices that a claimed `timer` has collected, unless it has been set anew.
    pub(super) fn send_outsider_notices(&mut self, timer: &Job) -> Result<(), Error> {
        let is_current = queue::ack(self.sql, &[timer.lease])? == [true];
        let Some(pending) = decode(timer).filter(|_| is_current) else {
            return Ok(());
        };
        for addressee in pending.recipients.values() {
            let Some(text) = self.describe_interruption(&pending.interruption, addressee)? else {
                continue;
            };
            let notice = Notice {
                is_quiet: pending.is_quiet,
                ..Notice::new(&text, None)
            };
            if let Some(person) = &addressee.person {
                notice.store(self.sql, person, self.wakeups)?;
            }
            for id in &addressee.destinations {
                if let Some(destination) = self.table.get(*id) {
                    notice.enqueue(self.sql, destination, self.wakeups)?;
                }
            }
        }
        Ok(())
    }

    /// Returns where a recipient is told: on the destinations that `alert` has paged or would page
    /// first, but never by a call.
    fn notice_destinations(
        &mut self,
        alert: &Alert,
        reach: &Reach<'_>,
        pages: &HashMap<String, PageSummary>,
    ) -> Result<Vec<DestinationId>, Error> {
        // Unlike `reach.methods`, these include the ones in their quiet hours.
        let mut all: Vec<&Destination> = match (&reach.person, reach.recipient.target()) {
            (Some(person), _) => {
                let contacts = self.table.contacts_of(&fold_case(&person.name));
                contacts.iter().map(|it| &**it).collect()
            }
            (None, target) => {
                Vec::from_iter(target.and_then(|id| self.table.get(id)).map(|it| &**it))
            }
        };
        all.retain(|it| {
            it.filter.min_priority() <= alert.priority
                && (it.definition.after_s == 0 || pages.contains_key(&it.definition.fingerprint))
                && !it.target.needs_channel()
        });
        let (paid, free): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.target.is_paid());
        if !free.is_empty() || alert.state() != AlertState::Open {
            return Ok(free.iter().map(|it| it.id).collect());
        }

        // A text message only follows one that has paged, so that the limit on those applies.
        let mut ids = Vec::new();
        for phone in paid.iter().filter(|it| it.target.kind() == "sms") {
            if let Some(page) = db::latest_sent_page(self.sql, alert.id, phone.id)?
                && db::is_in_current_round(self.sql, page)?
            {
                ids.push(phone.id);
            }
        }
        Ok(ids)
    }

    /// Returns the text of a notice, or `None` if its addressee may read none of the alerts any more.
    fn describe_interruption(
        &mut self,
        interruption: &Interruption,
        addressee: &Addressee,
    ) -> Result<Option<String>, Error> {
        let Pager { access, now, .. } = *self;
        let ids = Vec::from_iter(addressee.listed.iter().map(|(_, id)| *id));
        let mut alerts = db::load(self.sql, &ids)?;
        let mut author = display_name(&interruption.author).to_owned();
        if let Some(person) = &addressee.person {
            alerts.retain(|it| authorize_person(person, Some(&it.channel), access, now).is_ok());
            author = self.name_for(person, &interruption.author);
        } else {
            let targets = addressee.destinations.iter();
            for target in targets.filter_map(|id| self.table.get(*id)) {
                alerts.retain(|it| !self.table.withholds(target, &it.channel, access));
            }
        }
        if alerts.is_empty() {
            return Ok(None);
        }

        let count = pluralize(alerts.len() + addressee.more, "alert");
        let verb = match interruption.action {
            Action::Acked => "acknowledged",
            Action::Resolved => "resolved",
            Action::Silenced => "silenced",
        };
        let mut text = format!("{author} has {verb} {count} of yours");
        if let Some(duration) = interruption.duration {
            text += &format!(" for {}", approximate_duration(duration));
        }
        text.push(':');
        alerts.sort_by_key(|alert| (std::cmp::Reverse(alert.priority), alert.id));
        for alert in &alerts {
            let headline = transition::headline(alert);
            text += &format!("\n- {headline} ({})", display_name(&alert.channel));
        }
        if addressee.more > 0 {
            text += &format!("\n- and {} more", addressee.more);
        }
        text += &format!(
            "\n\nThat has stopped the pages, and {author} is not on your team. Check that somebody \
             is working on it."
        );
        Ok(Some(text))
    }
}

impl Interruption {
    pub(super) fn new(action: Action, author: &str, duration: Option<Duration>) -> Interruption {
        Interruption {
            action,
            author: author.to_owned(),
            duration,
        }
    }
}

impl Addressee {
    fn add(&mut self, alert: &Alert) {
        self.listed.insert((alert.priority, alert.id));
        if self.listed.len() > MAX_LISTED {
            self.listed.pop_first();
            self.more += 1;
        }
    }
}

/// Returns the key of a recipient in [`Pending::recipients`], unless it stands for nobody who may
/// read the alert.
fn addressee_of(reach: &Reach<'_>) -> Option<String> {
    match (&reach.person, reach.obstacle) {
        (_, Some(Obstacle::Deleted | Obstacle::Banned | Obstacle::CannotRead)) => None,
        (Some(person), _) => Some(person.name.to_string()),
        (None, _) => reach
            .recipient
            .target()
            .map(|_| reach.recipient.to_string()),
    }
}

fn encode(state: &impl Serialize) -> String {
    serde_json::to_string(state).expect("the state serializes to JSON")
}

fn decode(timer: &Job) -> Option<Pending> {
    serde_json::from_str(&timer.metadata).ok()
}
