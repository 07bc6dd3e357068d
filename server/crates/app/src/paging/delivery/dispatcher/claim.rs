//! Claims a destination's due jobs, and checks that each should still be sent.
//!
//! The check covers the policy's coverage, silences, quiet hours and the alert's state. A delivery is
//! sent at least once, by priority, and in order with those about the same alert.

use super::bundle::{self, RESERVED_PRIORITY};
use super::collapse::Buckets;
use super::recorder::{Attempt, Recorder};
use super::scheduler::MAX_WAIT;
use crate::chat::db::conversations;
use crate::paging::alerts;
use crate::paging::alerts::db::Alert;
use crate::paging::delivery::db::destinations::{self, DestinationId, LEASE_DURATION};
use crate::paging::delivery::emergency::{self, EmergencyTimer};
use crate::paging::delivery::job::{
    self, AlertNotice, COUNTED_OWNER, DeliveryJob, JobSubject, alert_job_key,
};
use crate::paging::delivery::{Destination, ack_denial, quota};
use crate::paging::health::watchdog;
use crate::paging::monitors::recheck;
use crate::paging::oncall::coverage::Coverage;
use crate::paging::oncall::hand_over;
use hubbub_auth::digest;
use hubbub_notify::{OutboundKind, OutboundMessage, SEND_TIMEOUT, ServiceQuota};
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::message::update::control_event;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{HUB_SENDER, overlap};
use hubbub_shared::protocol::conversation::NotifyLevel;
use hubbub_shared::protocol::delivery::DeliveryReason;
use hubbub_shared::protocol::limits::MAX_SECURITY_NOTICE_DELAY;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::{self, ClaimOrder, Job, envelope};
use hubbub_store::{Error, Sql};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of the jobs in one claim. The first job may exceed it.
const MAX_CLAIM_BYTES: usize = 256 << 10;
/// The longest that a held job waits before it is checked again, because a silence may be lifted
/// early.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How often a collected resolution looks whether it may be sent.
const COLLECTION_POLL: Duration = Duration::from_secs(5);
/// How long collected resolutions wait for the delayed pages of their destination, which may join them.
const MAX_COLLECTION_MS: i64 = 180_000;

/// A page by call or text message that has waited this long is dropped. The next repeat makes a new one.
const MAX_PAID_AGE_MS: i64 = 3_600_000;

/// How much of a quota's reserve ordinary messages of the highest priority may use. Each daily or monthly
/// reserve is at least three times as large.
const URGENT_MESSAGE_ALLOWANCE: i64 = 30;

/// How long a person who has a client open has to read a message before their devices are notified.
const READ_GRACE_MS: i64 = 5_000;

/// A job that is ready to be sent.
pub(super) struct Claimed {
    pub attempt: Attempt,
    pub notification: OutboundMessage,
}

/// The result of [`claim`] for one destination.
pub(super) struct Claim {
    pub destination: DestinationId,
    pub jobs: Vec<Claimed>,
    /// Whether the destination may have more due jobs.
    pub has_more: bool,
    /// The new state of the destination's buckets.
    pub buckets: Buckets,
}

/// The disposition of a claimed job.
enum Decision {
    Send,
    /// Return it to the queue for this long, without counting an attempt.
    Postpone(Duration),
    /// Delete it, with the reason if that is an error.
    Cancel(Option<String>),
}

/// Claims jobs for each of `requests`, which names a destination and the number of jobs. Returns those
/// that should be sent now, with the new state of the destination's buckets.
pub(super) fn claim(
    recorder: &mut Recorder<'_>,
    requests: &[(DestinationId, usize, Buckets)],
) -> Result<Vec<Claim>, Error> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }
    let ids: Vec<_> = requests.iter().map(|(id, ..)| *id).collect();
    let table = recorder.table;
    let active = destinations::active(recorder.sql, &ids)?;

    let mut claims = Vec::new();
    let mut ready = Vec::new();
    let mut queues = Vec::new();
    for &(id, max_jobs, buckets) in requests {
        let destination = match table.get(id) {
            Some(destination) if active.contains(&id) => destination,
            _ => continue,
        };
        if destination.person().is_some() && !buckets.collapse(recorder.sql, id, recorder.now)? {
            claims.push(Claim {
                destination: id,
                jobs: Vec::new(),
                has_more: true,
                buckets,
            });
        } else if !waits_for_quota(recorder, destination)? {
            ready.push((destination, buckets));
            queues.push((&**destination, max_jobs));
        }
    }

    let leased = lease(recorder.sql, &queues)?;
    for ((destination, buckets), due) in ready.into_iter().zip(leased) {
        claims.push(check_jobs(recorder, destination, &due, buckets)?);
    }
    Ok(claims)
}

/// Returns `true` if only the reserve of a brief quota is left, and a destination has no page to spend
/// it on.
fn waits_for_quota(recorder: &mut Recorder<'_>, destination: &Destination) -> Result<bool, Error> {
    let quotas = destination.target.quotas(&recorder.table.providers);
    Ok(destination.yields_to_pages()
        && quota::spare(recorder.sql, quotas.iter().filter(|quota| quota.is_brief()))? <= 0
        && !destinations::has_due_page(recorder.sql, destination.id)?)
}

/// Returns a job to its queue because only the reserve of one of `quotas` is left, or gives up on it if
/// it would wait for hours.
fn yield_to_pages(
    recorder: &mut Recorder<'_>,
    attempt: &Attempt,
    quotas: &[ServiceQuota],
) -> Result<(), Error> {
    const REASON: &str = "the service's quota is nearly used up, and the rest is kept for pages";

    let lasting = quotas.iter().filter(|quota| !quota.is_brief());
    if quota::spare(recorder.sql, lasting)? > 0 {
        return queue::release(recorder.sql, &[attempt.lease]).map(drop);
    }
    destinations::record_shortage(recorder.sql, attempt.destination.id, REASON)?;
    recorder.fail(attempt, REASON)
}

/// Leases up to the given number of jobs from each destination: those about alerts if any are due, and
/// otherwise ordinary ones.
fn lease(
    sql: &mut dyn Sql,
    destinations: &[(&Destination, usize)],
) -> Result<Vec<Vec<Job>>, Error> {
    let mut claim = |queues: Vec<_>, order| {
        queue::claim_many(sql, &queues, MAX_CLAIM_BYTES, LEASE_DURATION, order)
    };
    // Pages that people read are leased one at a time, because each may bundle the others.
    let queues = destinations.iter().map(|&(destination, max_jobs)| {
        let count = if destination.can_bundle() {
            1
        } else {
            max_jobs
        };
        (destination.id, count)
    });
    let mut leased = claim(queues.collect(), ClaimOrder::Priority)?;

    let (queues, slots): (_, Vec<_>) = std::iter::zip(destinations, &mut leased)
        .filter(|(_, jobs)| jobs.is_empty())
        .map(|((destination, max_jobs), jobs)| ((destination.id, *max_jobs), jobs))
        .unzip();
    for (slot, jobs) in slots.into_iter().zip(claim(queues, ClaimOrder::Due)?) {
        *slot = jobs;
    }
    Ok(leased)
}

/// Returns the leased jobs of a destination that should be sent now, and disposes of the others.
fn check_jobs(
    recorder: &mut Recorder<'_>,
    destination: &Arc<Destination>,
    due: &[Job],
    mut buckets: Buckets,
) -> Result<Claim, Error> {
    let table = recorder.table;
    let access = &recorder.service.access;
    let quotas = destination.target.quotas(&table.providers);
    let mut jobs = Vec::new();
    let mut remaining = VecDeque::from_iter(due);
    while let Some(job) = remaining.pop_front() {
        let decoded = match envelope::decode::<DeliveryJob>(job) {
            Ok(decoded) => decoded,
            Err(error) => {
                let attempt = Attempt::new(destination, job, None, recorder.now);
                recorder.fail(&attempt, &error.message)?;
                continue;
            }
        };
        let mut attempt = Attempt::new(destination, job, Some(&decoded), recorder.now);
        let (mut delivery, message) = decoded;
        if destination.definition.is_ended {
            recorder.fail(&attempt, "the target no longer exists")?;
            continue;
        }

        let priority = job::priority(&message.headers);
        let mut decision = match control_event(&message.headers) {
            Some(_) => Decision::Send,
            None => check_conversation(recorder, destination, job, &delivery, priority)?,
        };
        if let Decision::Send = decision {
            decision = decide(recorder, destination, job, &delivery, &message)?;
        }
        if let (Decision::Send, JobSubject::Update(replaced)) = (&decision, &delivery.subject) {
            decision = pace_update(recorder, destination, *replaced, &buckets)?;
            attempt.skips_wake_up = true;
        }
        match decision {
            Decision::Send => {}
            Decision::Postpone(delay) => {
                queue::postpone(recorder.sql, &[job.lease], delay)?;
                continue;
            }
            Decision::Cancel(reason) => {
                recorder.cancel(&attempt, job.attempts - 1, reason.as_deref())?;
                continue;
            }
        }

        let spare = quota::spare(recorder.sql, &quotas)?;
        let may_use_reserve = attempt.is_page()
            || priority >= RESERVED_PRIORITY && spare > -URGENT_MESSAGE_ALLOWANCE
            || matches!(delivery.subject, JobSubject::Security | JobSubject::Test);
        if spare <= 0 && !may_use_reserve {
            // A follow-up is sent, because its page would otherwise seem to stay open.
            if attempt.alert.is_none() && destination.yields_to_pages() {
                yield_to_pages(recorder, &attempt, &quotas)?;
                continue;
            }
            attempt.skips_wake_up = destination.target.private_topic().is_some();
        }
        if attempt.is_page() && destination.can_bundle() {
            let admitted = bundle::admit(recorder, destination, job, attempt.priority, spare)?;
            let Some(bundled) = admitted else {
                continue;
            };
            attempt.bundled = bundled.into();
        } else if is_counted(job) {
            // A webhook's jobs are leased together, and only those that are not leased can be bundled.
            let others = remaining.iter().filter(|other| is_counted(other));
            queue::release(
                recorder.sql,
                &Vec::from_iter(others.map(|other| other.lease)),
            )?;
            remaining.retain(|other| !is_counted(other));
            attempt.bundled = bundle::gather_resolutions(recorder, destination, job)?.into();
        }
        delivery.more += attempt.bundled.len() as u64;

        if !attempt.skips_wake_up {
            quota::charge(recorder.sql, &quotas, recorder.now)?;
        }
        if destination.person().is_some() && job.attempts == 1 {
            buckets.charge(&delivery.subject, priority, recorder.now);
        }

        let mut notification = if let Some(channel) = &job.channel
            && table.withholds(destination, channel, access)
        {
            withhold(to_notification(job, delivery, message, None))
        } else {
            to_notification(job, delivery, message, ack_token(recorder, &attempt)?)
        };
        if let OutboundKind::Alert(details) = &mut notification.kind {
            details.bundled = bundle::describe(recorder, destination, &attempt.bundled)?;
            // Others may have resolved the rest of a bundle.
            details.by.take_if(|_| !attempt.bundled.is_empty());
        }
        mark_emergency(recorder, &mut attempt, &mut notification)?;
        mark_replaced_page(recorder, &attempt, &mut notification)?;
        jobs.push(Claimed {
            attempt,
            notification,
        });
    }
    Ok(Claim {
        destination: destination.id,
        jobs,
        buckets,
        has_more: !due.is_empty(),
    })
}

/// Returns `true` for a resolution that is collected, and bundled with others.
fn is_counted(job: &Job) -> bool {
    job.owner.as_deref() == Some(COUNTED_OWNER)
}

/// Cancels a notification to a person who has read its message, or whose notification level excludes
/// it. If the person has a client open, it first waits for [`READ_GRACE_MS`]. Pages are not affected.
fn check_conversation(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
    delivery: &DeliveryJob,
    priority: u8,
) -> Result<Decision, Error> {
    let is_chat = delivery
        .alert()
        .is_none_or(|notice| notice.is_forwarded && notice.reason.is_page());
    let (Some(person), Some(channel), true) = (destination.person(), &job.channel, is_chat) else {
        return Ok(Decision::Send);
    };
    // A collapsed notification may also stand for messages of other conversations.
    let Some(span) = delivery.span(job) else {
        return Ok(Decision::Send);
    };
    let access = &recorder.service.access;
    let mut containing = conversations::channel_and_patterns(recorder.sql, person, channel)?;
    containing.retain(|conversation| {
        let is_match = overlap(&conversation.channel, channel).is_some();
        conversation.channel == *channel || is_match && !access.is_private(channel)
    });

    // The level of the channel itself takes precedence over those of patterns.
    let exact = containing.iter().position(|it| it.channel == *channel);
    let deciding = exact.map_or(&containing[..], |index| &containing[index..=index]);
    let mut levels = deciding.iter().map(|conversation| conversation.notify);
    let is_wanted = match delivery.subject {
        JobSubject::Mention | JobSubject::Direct | JobSubject::Update(_) => {
            deciding.is_empty() || levels.any(|level| level != NotifyLevel::Muted)
        }
        JobSubject::Message if priority >= URGENT_PRIORITY => {
            levels.any(|level| level != NotifyLevel::Muted)
        }
        _ => levels.any(|level| level == NotifyLevel::All),
    };
    let read = containing
        .iter()
        .map(|conversation| conversation.read)
        .max();
    if !is_wanted || read >= Some(span.last) {
        return Ok(Decision::Cancel(None));
    }
    let Some(read) = read else {
        return Ok(Decision::Send);
    };
    // Somebody who keeps up with a burst has no message that has been unread for long.
    let unread_since = span.since.max(read.timestamp());
    let remaining_ms = READ_GRACE_MS - recorder.now.ms_since(unread_since);
    if (1..=READ_GRACE_MS).contains(&remaining_ms) && recorder.service.is_present(person) {
        let remaining = Duration::from_millis(remaining_ms as u64);
        return Ok(Decision::Postpone(remaining));
    }
    Ok(Decision::Send)
}

fn decide(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
    delivery: &DeliveryJob,
    message: &ItemBuf<'_>,
) -> Result<Decision, Error> {
    let table = recorder.table;
    let access = &recorder.service.access;
    let channel = delivery.source(job);
    let now = recorder.now;
    let age_ms = now.ms_since(job.created_at);
    if destination.target.is_paid() && delivery.alert().is_some() && age_ms >= MAX_PAID_AGE_MS {
        // If its alert is still open, a page with the current text takes its place.
        return Ok(Decision::Cancel(Some("it is an hour old".to_owned())));
    }
    let is_stale_test = matches!(delivery.subject, JobSubject::Test) && age_ms > hand_over::LEAD_MS;
    if is_stale_test || watchdog::is_stale_ping(job, now) {
        return Ok(Decision::Cancel(None));
    }
    let follow_up = delivery.alert().filter(|notice| !notice.reason.is_page());
    if let Err(obstacle) = destination.authorize(channel, access, now) {
        let recipient = destination.person().unwrap_or("the route");
        let reason = format!("{recipient} {}", obstacle.predicate(recipient));
        return Ok(Decision::Cancel(Some(reason)));
    }
    let priority = job::priority(&message.headers);
    if matches!(delivery.subject, JobSubject::Security) {
        return Ok(decide_security_notice(recorder, destination, job, priority));
    }
    let silenced_until = channel.and_then(|channel| table.silenced_until(channel, now));
    // Neither silences nor quiet hours hold a follow-up or a silent update.
    let held_until = match follow_up {
        Some(_) => None,
        None if matches!(delivery.subject, JobSubject::Update(_)) => None,
        None => silenced_until.max(destination.filter.quiet_until(priority, now)),
    };

    if let Some(notice) = delivery.alert() {
        let alert = alerts::db::get(recorder.sql, notice.alert)?;
        let state = alert.as_ref().map(Alert::state);
        let is_open = state == Some(AlertState::Open);
        let outlasts_alert = destination.keeps_record()
            || notice.reason != DeliveryReason::Repeated
                && alert.as_ref().is_some_and(Alert::is_brief_fault);
        let is_obsolete = match notice.reason {
            DeliveryReason::Acked => is_open,
            DeliveryReason::Resolved if state.is_none() => {
                return decide_orphan(recorder, destination, job, notice);
            }
            DeliveryReason::Resolved => false,
            _ => !is_open && (held_until.is_some() || !outlasts_alert),
        };
        if is_obsolete {
            return Ok(Decision::Cancel(None));
        }
        // Cancel a page whose recipient is no longer paged, as after a hand-over. A follow-up is
        // still sent, so that the recipient of a page learns how the alert ended.
        if let Some(alert) = &alert
            && notice.reason.is_page()
            && !notice.is_forwarded
            && !(Coverage::new(table, access).pages(alert, destination.id, now)
                && alerts::db::is_in_current_round(recorder.sql, notice.record)?)
        {
            let reason = "the escalation policy no longer pages this target";
            return Ok(Decision::Cancel(Some(reason.to_owned())));
        }
        let job_priority = delivery.priority(&message.headers);
        if await_predecessor(recorder, destination, notice, job_priority)? {
            return Ok(Decision::Postpone(RECHECK_INTERVAL));
        }
        if follow_up.is_some()
            && !is_counted(job)
            && !alerts::db::wants_follow_up(recorder.sql, notice.alert, destination.id)?
        {
            return Ok(Decision::Cancel(None));
        }
        if let Some(alert) = alert.filter(|_| held_until.is_none())
            && let Some(delay) = await_checks(recorder, destination, job, notice, &alert)?
        {
            return Ok(Decision::Postpone(delay));
        }
    }

    Ok(held_until.map_or(Decision::Send, |until| hold(until, now)))
}

/// Returns how long a job waits for the checks of probes: a delayed or later page for its own, and a
/// collected resolution for all whose pages were delayed, so that what has ended is told together.
fn await_checks(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
    notice: &AlertNotice,
    alert: &Alert,
) -> Result<Option<Duration>, Error> {
    let Recorder {
        sql, now, wakeups, ..
    } = recorder;
    if is_counted(job) {
        let may_wait = now.ms_since(job.created_at) < MAX_COLLECTION_MS;
        let must_wait = may_wait && alerts::db::has_delayed_pages(*sql, destination.id)?;
        return Ok(must_wait.then_some(COLLECTION_POLL));
    }
    let is_probed = notice.reason.is_page() && alert.is_unresolved() && alert.has_monitor_header();
    if !is_probed || destination.keeps_record() {
        return Ok(None);
    }
    // A silence or quiet hours delay even the creation of the first page.
    let is_first = notice.reason == DeliveryReason::Opened;
    let is_delayed = is_first && job.created_at.since(alert.opened_at) > RECHECK_INTERVAL
        || destination.has_delayed(*sql, job)?;
    if is_first && !is_delayed {
        return Ok(None);
    }
    let delay = recheck::delay(*sql, alert, notice.record, is_delayed, *now, wakeups)?;
    if delay.is_some() {
        destinations::clear_failed_pages(*sql, &[destination.id])?;
    }
    Ok(delay)
}

/// Makes a silent update wait for a token, and for the notification of the message that it `replaces`.
fn pace_update(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    replaces: MessageId,
    buckets: &Buckets,
) -> Result<Decision, Error> {
    let earlier = queue::get(
        recorder.sql,
        destination.id,
        &job::message_job_key(replaces),
    )?;
    // The first attempt publishes to the topic, and later ones only wake the app.
    if let Some(earlier) = earlier.filter(|earlier| earlier.attempts == 0) {
        return Ok(hold(earlier.due_at.add_ms(1), recorder.now));
    }
    Ok(match buckets.update_delay(recorder.now) {
        Duration::ZERO => Decision::Send,
        delay => Decision::Postpone(delay),
    })
}

fn hold(until: Timestamp, now: Timestamp) -> Decision {
    let remaining = Duration::from_millis(until.ms_since(now).max(1) as u64);
    Decision::Postpone(remaining.min(RECHECK_INTERVAL))
}

/// Holds a security notice during quiet hours, but not for as long as a thief could make them.
fn decide_security_notice(
    recorder: &Recorder<'_>,
    destination: &Destination,
    job: &Job,
    priority: u8,
) -> Decision {
    let now = recorder.now;
    let deadline = job.created_at + MAX_SECURITY_NOTICE_DELAY;
    if let Some(until) = destination.filter.quiet_until(priority, now)
        && now < deadline
    {
        return hold(until.min(deadline), now);
    }
    let number = &destination.definition.fingerprint;
    let quota = &recorder.service.paid_notice_quota;
    if destination.target.is_paid() && job.attempts == 1 && !quota.consume(number, 1, clock::now())
    {
        return Decision::Cancel(None);
    }
    Decision::Send
}

/// Decides on the resolution of an alert that was deleted with its channel. No record of its pages
/// is left to keep them in order.
fn decide_orphan(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
    notice: &AlertNotice,
) -> Result<Decision, Error> {
    // A page that was claimed before the resolution may still be on its way.
    let age = Duration::from_millis(recorder.now.ms_since(job.created_at).unsigned_abs());
    let remaining = (MAX_WAIT + SEND_TIMEOUT).saturating_sub(age);
    if !remaining.is_zero() {
        return Ok(Decision::Postpone(remaining));
    }

    // If the alert has opened again, this resolution must not arrive after the new page.
    let channel = job.channel.as_deref().unwrap_or_default();
    let Some(alert) = alerts::db::latest(recorder.sql, channel, &notice.key)? else {
        return Ok(Decision::Send);
    };
    let recipients = alerts::db::recipients(recorder.sql, alert.id)?;
    let is_recipient = recipients.iter().any(|it| it.destination == destination.id);
    if alerts::db::wants_follow_up(recorder.sql, alert.id, destination.id)?
        || alerts::db::was_counted(recorder.sql, alert.id, destination.id)?
    {
        Ok(Decision::Cancel(None))
    } else if is_recipient && alert.is_unresolved() {
        // That page is still waiting, so it may get no resolution of its own.
        Ok(Decision::Postpone(RECHECK_INTERVAL))
    } else {
        Ok(Decision::Send)
    }
}

/// Returns `true` if an earlier notification about any occurrence of the same alert is pending on
/// the destination. They are sent one at a time and in order, so that the last shows the true state.
///
/// The earliest pending job inherits `priority` and is retried at once, unless it is a page and
/// `notice` is a follow-up. When a job is done, it makes the next one due.
fn await_predecessor(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    notice: &AlertNotice,
    priority: u8,
) -> Result<bool, Error> {
    let pending = alerts::db::pending_notices(recorder.sql, notice.alert, destination.id)?;
    for earlier in pending.iter().filter(|other| other.record < notice.record) {
        let key = alert_job_key(earlier.alert, earlier.reason);
        if queue::get(recorder.sql, destination.id, &key)?.is_some() {
            if notice.reason.is_page() || !earlier.reason.is_page() {
                recorder.expedite(destination.id, &key, priority)?;
            }
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the token of an acknowledgment link, if an attempt pages one person who may acknowledge
/// its alert, or one of the alerts bundled into it. The token is valid for exactly these alerts.
fn ack_token(recorder: &mut Recorder<'_>, attempt: &Attempt) -> Result<Option<String>, Error> {
    let access = &recorder.service.access;
    let destination = &attempt.destination;
    if let Some(notice) = &attempt.alert
        && notice.reason.is_page()
        && destination.target.is_private()
        && let Some(key) = &recorder.table.link_key
        && let Some(login) = destination.link_login(access)
        && let Some(alert) = alerts::db::get(recorder.sql, notice.alert)?
    {
        let counted = bundle::alerts_of(recorder.sql, &attempt.bundled)?;
        for &id in [alert.id].iter().chain(&counted) {
            if let Some(any) = alerts::db::get(recorder.sql, id)?
                && ack_denial(recorder.sql, access, Some(&login), &any)?.is_none()
            {
                let context = destination.link_context(alert.opened_at, &counted);
                let token = key.sign(alert.id, destination.id, &context);
                if !counted.is_empty() {
                    alerts::db::add_bundle(recorder.sql, &digest(&[&token]), alert.id, &counted)?;
                }
                return Ok(Some(token));
            }
        }
    }
    Ok(None)
}

/// Turns an urgent page into an emergency message, if its target has them. A brief fault is over,
/// so its page need not ring until it is acknowledged.
fn mark_emergency(
    recorder: &mut Recorder<'_>,
    attempt: &mut Attempt,
    notification: &mut OutboundMessage,
) -> Result<(), Error> {
    let target = &attempt.destination.target;
    if target.has_emergencies()
        && recorder.table.providers.check(target).is_ok()
        && attempt.priority >= emergency::MIN_PRIORITY
        && let Some(notice) = attempt.alert.as_ref().filter(|notice| !notice.is_forwarded)
        && let OutboundKind::Alert(details) = &mut notification.kind
        && let Some(alert) = alerts::db::get(recorder.sql, notice.alert)?
        && !alert.is_brief_fault()
    {
        let timer = EmergencyTimer::new(&alert, &attempt.destination, details.ack_token.clone());
        details.emergency = Some(timer.start(recorder.sql, recorder.now)?);
        attempt.emergency = Some(timer.into());
    }
    Ok(())
}

/// Makes a follow-up replace the latest page about its alert, if its target is a private topic.
fn mark_replaced_page(
    recorder: &mut Recorder<'_>,
    attempt: &Attempt,
    notification: &mut OutboundMessage,
) -> Result<(), Error> {
    let destination = &attempt.destination;
    if destination.target.private_topic().is_some()
        && let Some(notice) = attempt.alert.as_ref().filter(|it| !it.reason.is_page())
        && let OutboundKind::Alert(details) = &mut notification.kind
        && let Some(page) =
            alerts::db::latest_sent_page(recorder.sql, notice.alert, destination.id)?
    {
        details.page_id = page;
    }
    Ok(())
}

/// Removes everything from a notification about an alert that comes from its private channel.
fn withhold(mut notification: OutboundMessage) -> OutboundMessage {
    let mut headers = Headers::default();
    let priority = job::priority(&notification.message.headers);
    headers.set("priority", &priority.to_string());
    if let OutboundKind::Alert(alert) = &mut notification.kind {
        alert.key = alert.id.to_string();
        alert.by = None;
        alert.question = None;
    }
    OutboundMessage {
        message_id: None,
        channel: None,
        from: HUB_SENDER.to_owned(),
        message: ItemBuf::text("An alert in a private channel", headers),
        ..notification
    }
}

fn to_notification(
    job: &Job,
    delivery: DeliveryJob,
    message: ItemBuf<'_>,
    ack_token: Option<String>,
) -> OutboundMessage {
    let channel = delivery.source(job).map(str::to_owned);
    let is_stored = job.channel.is_some();
    let kind = match delivery.subject {
        JobSubject::Message | JobSubject::Update(_) => OutboundKind::Message,
        JobSubject::Mention => OutboundKind::Mention,
        JobSubject::Direct | JobSubject::Security => OutboundKind::Direct,
        JobSubject::Test => OutboundKind::Test,
        JobSubject::Alert(notice) => OutboundKind::Alert(hubbub_notify::AlertDetails {
            id: notice.alert as u64,
            key: notice.key,
            reason: notice.reason,
            count: notice.count,
            by: notice.by,
            is_early: notice.is_early,
            question: notice.question,
            ack_token,
            bundled: Vec::new(),
            emergency: None,
            page_id: notice.record,
        }),
    };
    OutboundMessage {
        id: delivery.notification_id,
        message_id: is_stored.then(|| delivery.message.id.to_string()),
        channel,
        from: delivery.message.from,
        at: delivery.message.at,
        hops: job::hops(&message.headers).saturating_add(1),
        message: message.into_owned(),
        kind,
        more: delivery.more,
    }
}
