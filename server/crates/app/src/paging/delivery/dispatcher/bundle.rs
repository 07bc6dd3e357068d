//! Bundles a storm of pages to one reader into a few notifications: "and 37 more alerts".
//!
//! Each destination has a token bucket for pages, which all servers share. The higher its priority,
//! the further a page may drain the bucket, so warnings always leave tokens for a critical alert.
//!
//! Calls and text messages have a stricter limit instead, which no priority or wait overrides.
//!
//! The bundled pages stay in the queue until the notification that includes them is accepted. When their
//! alerts end, the resolutions are collected for a while, and bundled in the same way.

use super::recorder::Recorder;
use crate::paging::alerts;
use crate::paging::alerts::db::AlertId;
use crate::paging::alerts::transition;
use crate::paging::delivery::db::destinations;
use crate::paging::delivery::destination::Destination;
use crate::paging::delivery::job::{COUNTED_OWNER, QUESTION_OWNER, alert_of_key};
use hubbub_shared::Timestamp;
use hubbub_shared::names::display_name;
use hubbub_shared::protocol::limits::{
    MAX_CALLS_PER_WINDOW, MAX_SMS_PER_WINDOW, MIN_PAID_PAGE_INTERVAL, PAID_PAGE_WINDOW,
};
use hubbub_shared::token_bucket::TokenBucket;
use hubbub_store::queue::{self, Job, Lease};
use hubbub_store::{Error, HubLock, Sql};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The interval at which a bucket regains one page.
const REFILL_MS: i64 = 10_000;
/// The refill interval for a high priority on a shared mailbox or chat, which may file each page.
const SHARED_REFILL_MS: i64 = 500;
/// The refill interval while only the reserve of a service's quota is left.
const RESERVE_REFILL_MS: i64 = 3 * REFILL_MS;

/// A page that has waited this long needs no token, because more urgent pages may take them all.
/// The wait starts again when the destination fails, so that the retries of a storm do not multiply.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Up to this many senders of one priority get bundles of their own, so that one sender's storm
/// does not hide another's alert. With more senders, all share one bundle.
const MAX_SENDERS: usize = 4;

/// Pages below this priority leave the last call or text message of a window to the others, and messages
/// below it leave the whole reserve of a service's quota.
pub(super) const RESERVED_PRIORITY: u8 = 5;

/// The number of a bundle's alerts that are read to describe it.
const MAX_DESCRIBED: usize = 1_000;
/// The number of a bundle's alerts that it names. A phone shows only a few lines.
const MAX_NAMED: usize = 3;

/// Takes a token for a page with this priority, which has been claimed from a destination's queue.
/// Returns the other due pages that are bundled into it, because the tokens or the `spare` part of the
/// service's quota do not suffice for them.
///
/// Returns `None` if there is no token. The page then waits in the queue, with the pages that would
/// be bundled into it.
pub(super) fn admit(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
    priority: u8,
    spare: i64,
) -> Result<Option<Vec<Lease>>, Error> {
    let now = recorder.now;
    let sql = &mut *recorder.sql;
    if destination.target.is_paid() {
        return admit_paid(sql, destination, job, priority, now);
    }

    let cost_ms = if spare <= 0 {
        RESERVE_REFILL_MS
    } else if destination.person().is_none() && priority >= 4 {
        SHARED_REFILL_MS
    } else {
        REFILL_MS
    };
    let mut bucket = TokenBucket::new(destinations::bucket_full(sql, destination.id)?);
    if bucket.full_at > now.add_ms(capacity_ms(5)) {
        // The clock was set back while the hub had no deadline, so nothing has reset the bucket.
        bucket = TokenBucket::new(now);
    }
    bucket.charge(Duration::from_millis(cost_ms as u64), now);
    let left_ms = now.add_ms(capacity_ms(priority)).ms_since(bucket.full_at);
    let (competitors, senders) = destinations::count_due_pages(sql, destination.id, priority)?;
    let owner = match senders {
        ..=MAX_SENDERS => job.owner.as_deref(),
        _ => None,
    };

    if left_ms >= 0 {
        destinations::set_bucket_full(sql, destination.id, bucket.full_at)?;
    } else if !is_overdue(sql, destination, job, priority, owner, now)? {
        queue::release(sql, &[job.lease])?;
        // The waiting pages wake up together, so that the oldest can bundle the others.
        let wait_ms = (-left_ms).min(REFILL_MS - now.unix_ms() % REFILL_MS);
        destinations::hold_pages(
            sql,
            destination.id,
            priority,
            owner,
            None,
            now.add_ms(wait_ms),
        )?;
        return Ok(None);
    }

    if competitors.max(1) <= spare.min(left_ms / cost_ms) {
        return Ok(Some(Vec::new()));
    }
    gather_pages(
        sql,
        destination,
        job,
        priority,
        owner,
        now.add_ms(REFILL_MS),
    )
    .map(Some)
}

/// Returns the due pages of `owner` that are bundled into `job`, and holds them `until` then.
fn gather_pages(
    sql: &mut dyn HubLock,
    destination: &Destination,
    job: &Job,
    priority: u8,
    owner: Option<&str>,
    until: Timestamp,
) -> Result<Vec<Lease>, Error> {
    let questions = Some(QUESTION_OWNER);
    if job.owner.as_deref() == questions {
        return Ok(Vec::new());
    }
    destinations::hold_pages(sql, destination.id, priority, owner, questions, until)
}

/// Returns the other resolutions that are bundled into `job`, whose owner is [`COUNTED_OWNER`].
pub(super) fn gather_resolutions(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    job: &Job,
) -> Result<Vec<Lease>, Error> {
    // If the attempt fails, the others back off with it.
    let age = recorder.now.since(job.created_at);
    let until = recorder.now + age.clamp(MAX_WAIT, Duration::from_hours(1));
    destinations::hold_follow_ups(recorder.sql, destination.id, COUNTED_OWNER, until)
}

/// Returns the alerts that these jobs are about.
pub(super) fn alerts_of(sql: &mut dyn Sql, jobs: &[Lease]) -> Result<Vec<AlertId>, Error> {
    let keys = queue::keys(sql, jobs)?;
    Ok(keys.iter().filter_map(|key| alert_of_key(key)).collect())
}

/// Returns a line for each of the least typical alerts among the `bundled` jobs, so that a storm
/// does not hide the one that differs.
pub(super) fn describe(
    recorder: &mut Recorder<'_>,
    destination: &Destination,
    bundled: &[Lease],
) -> Result<Vec<String>, Error> {
    if bundled.is_empty() {
        return Ok(Vec::new());
    }
    let access = &recorder.service.access;
    let mut ids = alerts_of(recorder.sql, bundled)?;
    ids.truncate(MAX_DESCRIBED);

    let mut lines = Vec::new();
    for alert in alerts::db::load(recorder.sql, &ids)? {
        // Bundled pages are not claimed, so nothing has checked them since they were queued.
        let channel = &alert.channel;
        let authorized = destination.authorize(Some(channel), access, recorder.now);
        if authorized.is_err() || recorder.table.withholds(destination, channel, access) {
            continue;
        }
        let headline = transition::headline(&alert);
        lines.push(format!("{headline} ({})", display_name(channel)));
    }
    Ok(least_typical(&lines))
}

/// Returns the [`MAX_NAMED`] lines whose words are the least frequent among all `lines`. Of those that
/// have the same words, it returns only one.
fn least_typical(lines: &[String]) -> Vec<String> {
    let mut frequencies = HashMap::<&str, usize>::new();
    for word in lines.iter().flat_map(|line| words(line)) {
        *frequencies.entry(word).or_default() += 1;
    }

    let mut ranked = Vec::from_iter(lines);
    let mut seen = HashSet::new();
    ranked.retain(|line| seen.insert(Vec::from_iter(words(line))));
    ranked.sort_by_cached_key(|line| words(line).map(|word| frequencies[word]).sum::<usize>());
    ranked.into_iter().take(MAX_NAMED).cloned().collect()
}

/// Splits a text into runs of letters, so that `db1` and `db2` are the same word.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic())
        .filter(|word| !word.is_empty())
}

/// Removes a destination's latest call or text message from its rate limit. Call this only if that
/// page has certainly not been sent.
pub(super) fn refund(sql: &mut dyn HubLock, destination: &Destination) -> Result<(), Error> {
    if !destination.target.is_paid() {
        return Ok(());
    }
    let mut sent = destinations::paid_pages(sql, destination.id)?;
    sent.pop();
    destinations::set_paid_pages(sql, destination.id, &sent)
}

/// Like [`admit`], with a sliding window. Only the pages of one sender are ever bundled, because the
/// recipient acknowledges them all after hearing of one.
fn admit_paid(
    sql: &mut dyn HubLock,
    destination: &Destination,
    job: &Job,
    priority: u8,
    now: Timestamp,
) -> Result<Option<Vec<Lease>>, Error> {
    let interval = MIN_PAID_PAGE_INTERVAL;
    let window = PAID_PAGE_WINDOW;
    let limit = match destination.target.kind() {
        "call" => MAX_CALLS_PER_WINDOW,
        _ => MAX_SMS_PER_WINDOW,
    } - usize::from(priority < RESERVED_PRIORITY);

    // Times in the future mean that the clock was set back.
    let mut sent = destinations::paid_pages(sql, destination.id)?;
    sent.retain(|&at| (at..at + window).contains(&now));
    let after_interval = sent.last().map(|&at| at + interval);
    let after_window = sent.iter().nth_back(limit - 1).map(|&at| at + window);
    if let Some(until) = after_interval.max(after_window)
        && until > now
    {
        queue::release(sql, &[job.lease])?;
        let held = destinations::hold_pages(sql, destination.id, priority, None, None, until)?;
        if until > now + interval {
            // Their alerts must not wait that long for the next recipient.
            for alert in alerts_of(sql, &held)? {
                alerts::db::set_timer(sql, alert, priority, now)?;
            }
        }
        return Ok(None);
    }

    sent.push(now);
    destinations::set_paid_pages(sql, destination.id, &sent)?;
    let owner = job.owner.as_deref();
    gather_pages(sql, destination, job, priority, owner, now + interval).map(Some)
}

/// Returns `true` if a page, or one that would be bundled into it, has waited for [`MAX_WAIT`].
fn is_overdue(
    sql: &mut dyn Sql,
    destination: &Destination,
    job: &Job,
    priority: u8,
    owner: Option<&str>,
    now: Timestamp,
) -> Result<bool, Error> {
    let since = now - MAX_WAIT;
    let oldest = destinations::oldest_due_page_at(sql, destination.id, priority, owner)?;
    let has_waited = job.created_at <= since || oldest.is_some_and(|at| at <= since);
    Ok(has_waited && !destinations::has_failed_since(sql, destination.id, since)?)
}

/// Returns how much of the bucket a page with this priority may use.
fn capacity_ms(priority: u8) -> i64 {
    let tokens = match priority {
        ..5 => 2 * i64::from(priority) + 2,
        _ => 20,
    };
    tokens * REFILL_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_that_differs_comes_first() {
        for (storm, odd) in [
            ("Timeout: HOST (pay)", "LedgerMismatch: eu (pay)"),
            (
                "Problem: HOST unreachable (ops)",
                "Problem: ledger corrupt (ops)",
            ),
            ("HOST is down (web)", "checkout is down (shop)"),
            ("CrashLoop: HOST-1HOSTx-2HOSTy (k8s)", "DiskFull: api (k8s)"),
        ] {
            let hosts = ('a'..='z').map(|letter| format!("web{letter}"));
            let mut lines = Vec::from_iter(hosts.map(|host| storm.replace("HOST", &host)));
            lines.insert(20, odd.to_owned());
            assert_eq!(least_typical(&lines)[0], odd);
        }
    }

    #[test]
    fn smaller_storm_takes_one_line() {
        let mut lines = Vec::from_iter((0..80).map(|n| format!("host{n} is down")));
        lines.extend((0..20).map(|n| format!("Timeout: api{n}")));
        lines.push("database is down".to_owned());
        assert_eq!(
            least_typical(&lines),
            ["Timeout: api0", "database is down", "host0 is down"]
        );
    }
}
