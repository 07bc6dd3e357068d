//! Destinations, and the keys with which they sign what they send. A destination is a route, a
//! contact method or an outside target of escalation policies.
//!
//! Each destination has one [`queue`] of deliveries. Servers cache the destinations. Every change
//! to a definition updates [`version`] and is logged for [`changed_between`], but changes to a
//! destination's [`DestinationStatus`] are not.
//!
//! The [`HubLock`] that writes take also orders the row locks of concurrent transactions.
//!
//! A change also logs the patterns whose alerts it may affect. Only those alerts plan their pages
//! again.

use crate::paging::alerts;
use crate::paging::alerts::db::TIMER_QUEUE;
use hubbub_shared::Timestamp;
use hubbub_shared::duration::DAY;
use hubbub_shared::names::{HUB_ALERTS, Pattern};
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::conversation::NotifyLevel;
use hubbub_store::queue::{self, Lease, NewJob, QueueId};
use hubbub_store::{Error, FromRow, HubLock, Param, Row, Sql, SqlExt, feed};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// The name of the queue of timers that purge the deliveries of deleted destinations. A timer's key is
/// the destination's id, and its metadata is the source of a route.
pub const PURGE_QUEUE: &str = "route-purges";

/// How long the deliveries of a crashed server stay claimed.
pub const LEASE_DURATION: Duration = Duration::from_secs(10);

/// The longest time for which a failing destination delays the next attempt of an urgent page.
pub const MAX_PAGE_PAUSE: Duration = Duration::from_secs(60);

const FEED: &str = "destinations";

/// The id of a destination, which is also the id of its queue.
pub type DestinationId = QueueId;

/// What the feed logs about a change: the arguments of [`bump_version_for`].
type LoggedChange = (Vec<DestinationId>, Vec<String>);

/// The definition of a destination.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Definition {
    /// The principal that added it.
    pub author: Principal,
    /// The channel or pattern of a route.
    pub source: Option<String>,
    /// The case-folded name of the account of a contact method.
    pub person: Option<String>,
    /// An address outside the hub, which may contain credentials.
    pub target: String,
    /// A value that is equal for targets with the same address.
    pub fingerprint: String,
    /// The conditions, as JSON.
    pub conditions: String,
    /// The delay of a contact method, in seconds.
    pub after_s: u64,
    pub label: Option<String>,
    /// The key that signs webhooks.
    pub secret: Option<String>,
    /// Whether the target is a browser's push subscription.
    pub is_device: bool,
    /// The id of the token that registered a device.
    pub token: Option<String>,
    /// Whether an admin added it, so that it may be in a private network.
    pub is_trusted: bool,
    /// Whether it needs no verification code, or its code has been entered.
    pub is_verified: bool,
    /// Whether it is disabled, because its target no longer exists.
    pub is_ended: bool,
}

/// The results of a destination's latest attempts.
#[derive(Debug, Clone, Default)]
pub struct DestinationStatus {
    /// Whether the latest attempt failed.
    pub is_failing: bool,
    /// Whether it works only in part: for some of a gateway's services, or only for pages.
    pub is_partial: bool,
    /// The number of notifications that the hub has given up on.
    pub dropped: u64,
    pub dropped_at: Option<Timestamp>,
    pub success_at: Option<Timestamp>,
    pub error: Option<String>,
    pub error_at: Option<Timestamp>,
}

/// A stored destination.
#[derive(Clone, Default)]
pub struct StoredDestination {
    pub id: DestinationId,
    pub definition: Definition,
    pub status: DestinationStatus,
    pub created_at: Timestamp,
    /// The channels and patterns that a contact method's person follows, and has not muted.
    pub followed: Vec<(String, NotifyLevel)>,
}

macro_rules! select {
    ($condition:literal) => {
        concat!(
            "SELECT queue, author, source, target, fingerprint, person, conditions, secret,
                is_device, token, is_ended, is_failing, success_ms, error, error_ms, created_ms,
                after_s, label, is_trusted, is_verified, is_partial, dropped, dropped_ms,
                (SELECT string_agg(notify || ' ' || channel, '\n') FROM conversation
                    WHERE account = person AND notify <> 'muted' AND channel NOT LIKE '$dm.%')
                    AS followed
            FROM destination ",
            $condition
        )
    };
}

/// The condition that selects the due pages of a destination. Their keys start with `page-`.
macro_rules! due_pages {
    ($destination:literal) => {
        concat!(
            "priority > 0 AND job.queue = ",
            $destination,
            " AND priority IN (1, 2, 3, 4, 5) AND due_ms <= now_ms() AND key LIKE 'page-%'"
        )
    };
}

/// The condition that a destination may send. A pause delays its pages for at most
/// [`MAX_PAGE_PAUSE`] after the error, which must be the parameter `$1` in milliseconds.
macro_rules! may_send {
    () => {
        concat!(
            "(paused_until_ms <= now_ms() OR error_ms + $1 <= now_ms()
                AND EXISTS (SELECT 1 FROM job WHERE ",
            due_pages!("destination.queue"),
            "))"
        )
    };
}

/// Returns the [`feed::etag`] of everything that servers cache for deliveries.
pub fn version(sql: &mut dyn Sql) -> Result<i64, Error> {
    feed::etag(sql, FEED)
}

/// Returns the destinations that were created, changed or deleted between two values of [`version`].
///
/// Returns `None` if the log does not lead from one to the other, as after a long outage, a
/// failover or a restore.
pub fn changed_between(
    sql: &mut dyn Sql,
    from: i64,
    to: i64,
) -> Result<Option<Vec<DestinationId>>, Error> {
    let changes = feed::keys_between::<LoggedChange>(sql, FEED, from, to)?;
    Ok(changes.map(|changes| changes.into_iter().flat_map(|(ids, _)| ids).collect()))
}

/// Returns the patterns of the channels whose alerts must plan their pages again, because of the
/// changes between two values of [`version`]. That is `>` if the log has no such changes.
///
/// No pattern matches the hub's own alerts, which the self-check replans.
pub(crate) fn affected_between(
    sql: &mut dyn Sql,
    from: Option<i64>,
    to: Option<i64>,
) -> Result<Vec<Pattern>, Error> {
    let mut changes = None;
    if let Some((from, to)) = from.zip(to) {
        changes = feed::keys_between::<LoggedChange>(sql, FEED, from, to)?;
    }
    let channels: BTreeSet<String> = match changes {
        Some(changes) => changes.into_iter().flat_map(|(_, names)| names).collect(),
        None => BTreeSet::from([">".to_owned()]),
    };
    let patterns = channels.iter().flat_map(|name| Pattern::parse(name));
    Ok(patterns
        .filter(|pattern| !pattern.matches(HUB_ALERTS))
        .collect())
}

/// Returns all destinations.
pub fn all(sql: &mut dyn Sql) -> Result<Vec<StoredDestination>, Error> {
    sql.query(select!(""), &[])
}

/// Returns the destinations with these ids, oldest first.
pub fn load(sql: &mut dyn Sql, ids: &[DestinationId]) -> Result<Vec<StoredDestination>, Error> {
    sql.query(select!("WHERE queue = ANY($1) ORDER BY queue"), &[&ids])
}

/// Returns the destinations that lead to one address.
pub fn with_fingerprint(
    sql: &mut dyn Sql,
    fingerprint: &str,
) -> Result<Vec<StoredDestination>, Error> {
    sql.query(select!("WHERE fingerprint = $1"), &[&fingerprint])
}

/// Returns the destinations that the principal `author` has added, oldest first.
pub fn added_by(sql: &mut dyn Sql, author: &Principal) -> Result<Vec<StoredDestination>, Error> {
    let select = select!("WHERE author = $1 ORDER BY queue");
    sql.query(select, &[&author.to_json()])
}

/// Returns the ids of the contact methods of the account with this case-folded name.
pub fn contacts_of(sql: &mut dyn Sql, account: &str) -> Result<Vec<DestinationId>, Error> {
    let select = "SELECT queue FROM destination WHERE person = $1";
    sql.query(select, &[&account])
}

/// Returns the destinations whose latest attempt has failed, each with that error.
pub fn all_failing(sql: &mut dyn Sql) -> Result<HashMap<DestinationId, Option<String>>, Error> {
    let select = "SELECT queue, error FROM destination WHERE is_failing";
    sql.query(select, &[]).map(HashMap::from_iter)
}

/// Returns those of `destinations` whose latest attempt has failed, at `since` or later.
pub fn failing(
    sql: &mut dyn Sql,
    destinations: &[DestinationId],
    since: Timestamp,
) -> Result<Vec<DestinationId>, Error> {
    let select =
        "SELECT queue FROM destination WHERE queue = ANY($1) AND is_failing AND error_ms >= $2";
    sql.query(select, &[&destinations, &since])
}

/// Returns the number of destinations that are unverified, untested, working, failing and ended.
pub fn count_by_state(sql: &mut dyn Sql) -> Result<[u64; 5], Error> {
    let select = "SELECT CAST(CASE WHEN NOT is_verified THEN 0 WHEN is_ended THEN 4
            WHEN is_failing OR is_partial THEN 3 WHEN success_ms IS NULL THEN 1 ELSE 2 END AS BIGINT), count(*)
        FROM destination GROUP BY 1";
    let mut counts = [0; 5];
    for (state, count) in sql.query::<(usize, u64)>(select, &[])? {
        counts[state] = count;
    }
    Ok(counts)
}

/// Returns `true` if the account with this case-folded name and serial number exists.
pub fn account_exists(sql: &mut dyn Sql, account: &str, serial: u64) -> Result<bool, Error> {
    let select = "SELECT key FROM account WHERE key = $1 AND serial = $2";
    sql.exists(select, &[&account, &(serial as i64)])
}

/// Creates a destination with an empty queue, and returns its id.
pub fn create(sql: &mut dyn HubLock, destination: &Definition) -> Result<DestinationId, Error> {
    // A queue's name must be unique, but the id that makes it so is not known yet.
    let id = queue::open(sql, "route/new")?;
    let update = "UPDATE queue SET name = $2 WHERE id = $1";
    sql.execute(update, &[&id, &format!("route/{id}")])?;

    let insert = "INSERT INTO destination (queue, author, source, target, fingerprint, person,
            conditions, secret, is_device, token, after_s, label, is_trusted, is_verified, created_ms)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, now_ms())";
    sql.execute(
        insert,
        &[
            &id,
            &destination.author.to_json(),
            &destination.source,
            &destination.target,
            &destination.fingerprint,
            &destination.person,
            &destination.conditions,
            &destination.secret,
            &destination.is_device,
            &destination.token,
            &destination.after_s,
            &destination.label,
            &destination.is_trusted,
            &destination.is_verified,
        ],
    )?;
    let channels = alert_scope(&destination.source, &destination.person);
    bump_version_for(sql, &[id], channels.as_slice())?;
    Ok(id)
}

/// Replaces the definition of a destination, except for its author, its person and its trust. A new address
/// starts without the results of the old one.
pub fn update(
    sql: &mut dyn HubLock,
    id: DestinationId,
    destination: &Definition,
) -> Result<(), Error> {
    let reset = "UPDATE destination SET success_ms = NULL, error = NULL, error_ms = NULL,
            is_failing = false, is_partial = false, is_failure_reported = false, paused_until_ms = 0
        WHERE queue = $1 AND fingerprint <> $2";
    sql.execute(reset, &[&id, &destination.fingerprint])?;

    let update =
        "UPDATE destination SET target = $2, fingerprint = $3, conditions = $4, token = $5,
            is_ended = $6, after_s = $7, label = $8, is_verified = $9, source = $10, secret = $11
        WHERE queue = $1";
    sql.execute(
        update,
        &[
            &id,
            &destination.target,
            &destination.fingerprint,
            &destination.conditions,
            &destination.token,
            &destination.is_ended,
            &destination.after_s,
            &destination.label,
            &destination.is_verified,
            &destination.source,
            &destination.secret,
        ],
    )?;
    bump_version(sql, &[id])
}

/// Replaces the verification code of a contact method with one that is valid for `ttl`.
pub fn set_code(
    sql: &mut dyn HubLock,
    id: DestinationId,
    code: &str,
    ttl: Duration,
) -> Result<(), Error> {
    let update =
        "UPDATE destination SET code = $2, code_expires_ms = now_ms() + $3, code_attempts = 0
        WHERE queue = $1";
    sql.execute(update, &[&id, &code, &ttl]).map(drop)
}

/// Counts an attempt to enter a contact method's verification code, and returns that code. Returns
/// `None` if it has expired or has had `max_attempts`.
pub fn attempt_code(
    sql: &mut dyn HubLock,
    id: DestinationId,
    max_attempts: u32,
) -> Result<Option<String>, Error> {
    let update = "UPDATE destination SET code_attempts = code_attempts + 1
        WHERE queue = $1 AND code_expires_ms > now_ms() AND code_attempts < $2 RETURNING code";
    sql.query_opt(update, &[&id, &max_attempts])
}

/// Deletes destinations. A timer in [`PURGE_QUEUE`] empties their queues later.
pub fn delete(sql: &mut dyn HubLock, ids: &[DestinationId]) -> Result<(), Error> {
    if ids.is_empty() {
        return Ok(());
    }

    sql.request_scrub();
    let delete = "DELETE FROM destination WHERE queue = ANY($1) RETURNING queue, source, person";
    let mut deleted: Vec<(DestinationId, Option<String>, Option<String>)> =
        sql.query(delete, &[&ids])?;
    deleted.sort();
    let mut channels = Vec::new();
    for (id, source, person) in &deleted {
        channels.extend(alert_scope(source, person));
        let timer = NewJob {
            key: Some(&id.to_string()),
            metadata: source.as_deref().unwrap_or_default(),
            ..NewJob::default()
        };
        queue::set_timer(sql, PURGE_QUEUE, timer)?;
    }
    alerts::db::cancel_deliveries(sql, ids)?;
    bump_version_for(sql, ids, &channels)
}

/// Returns the pattern of the channels whose alerts depend on whether a destination exists. An outside
/// target has none, because it comes and goes with a change of the policy that names it.
fn alert_scope<'a>(source: &'a Option<String>, person: &Option<String>) -> Option<&'a str> {
    match person {
        Some(_) => Some(">"),
        None => source.as_deref(),
    }
}

/// Deletes an account's contact methods, and makes `new_author` the author of the other
/// destinations that the principal `author` has added.
pub fn remove_account(
    sql: &mut dyn HubLock,
    account: &str,
    author: &Principal,
    new_author: &Principal,
) -> Result<(), Error> {
    let contacts = contacts_of(sql, account)?;
    delete(sql, &contacts)?;

    let update = "UPDATE destination SET author = $2 WHERE author = $1 RETURNING queue";
    let transferred: Vec<DestinationId> =
        sql.query(update, &[&author.to_json(), &new_author.to_json()])?;
    if !transferred.is_empty() {
        bump_version(sql, &transferred)?;
    }
    Ok(())
}

/// Returns the destinations that have a due delivery and are not paused, each with whether one is
/// about an alert.
pub fn with_due_jobs(sql: &mut dyn Sql) -> Result<Vec<(DestinationId, bool)>, Error> {
    let select = concat!(
        "SELECT queue, EXISTS (SELECT 1 FROM job
            WHERE priority > 0 AND job.queue = destination.queue AND due_ms <= now_ms())
        FROM destination
        WHERE (SELECT min(due_ms) FROM job WHERE job.queue = destination.queue) <= now_ms() AND ",
        may_send!()
    );
    sql.query(select, &[&MAX_PAGE_PAUSE])
}

/// Returns the subset of `destinations` that exist and are not paused.
pub fn active(
    sql: &mut dyn Sql,
    destinations: &[DestinationId],
) -> Result<Vec<DestinationId>, Error> {
    let select = concat!(
        "SELECT queue FROM destination WHERE queue = ANY($2) AND ",
        may_send!()
    );
    sql.query(select, &[&MAX_PAGE_PAUSE, &destinations])
}

/// Returns `true` if a destination has a due page, or a follow-up that one is waiting for.
pub fn has_due_page(sql: &mut dyn Sql, destination: DestinationId) -> Result<bool, Error> {
    let select = "SELECT 1 FROM job
        WHERE priority > 0 AND queue = $1 AND priority IN (1, 2, 3, 4, 5) AND due_ms <= now_ms()
            AND (priority > 1 OR key LIKE 'page-%') LIMIT 1";
    sql.exists(select, &[&destination])
}

/// Returns the number of a destination's due pages that have exactly this priority, and of their
/// owners.
pub fn count_due_pages(
    sql: &mut dyn Sql,
    destination: DestinationId,
    priority: u8,
) -> Result<(i64, usize), Error> {
    let select = concat!(
        "SELECT count(*), count(DISTINCT owner) FROM job WHERE priority = $2 AND ",
        due_pages!("$1")
    );
    sql.query_one(select, &[&destination, &priority])
}

/// Returns when the oldest of the pages that [`hold_pages`] would select was created.
pub fn oldest_due_page_at(
    sql: &mut dyn Sql,
    destination: DestinationId,
    priority: u8,
    owner: Option<&str>,
) -> Result<Option<Timestamp>, Error> {
    let select = concat!(
        "SELECT min(created_ms) FROM job
        WHERE priority <= $2 AND owner = coalesce($3, owner) AND NOT is_leased AND ",
        due_pages!("$1")
    );
    sql.query_one(select, &[&destination, &priority, &owner])
}

/// Returns `true` if the latest attempt of a destination has failed, at `since` or later.
pub fn has_failed_since(
    sql: &mut dyn Sql,
    destination: DestinationId,
    since: Timestamp,
) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM destination
        WHERE queue = $1 AND is_failing AND error_ms BETWEEN $2 AND now_ms())";
    sql.query_one(select, &[&destination, &since])
}

/// Returns `true` if any attempt of a destination has failed at `since` or later.
pub(crate) fn has_had_error_since(
    sql: &mut dyn Sql,
    destination: DestinationId,
    since: Timestamp,
) -> Result<bool, Error> {
    let select = "SELECT 1 FROM destination WHERE queue = $1 AND error_ms >= $2";
    sql.exists(select, &[&destination, &since])
}

/// Returns when a destination's token bucket for pages is full again.
pub fn bucket_full(sql: &mut dyn Sql, destination: DestinationId) -> Result<Timestamp, Error> {
    let select = "SELECT bucket_full_ms FROM destination WHERE queue = $1";
    sql.query_one(select, &[&destination])
}

/// Sets [`bucket_full`].
pub fn set_bucket_full(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    full_at: Timestamp,
) -> Result<(), Error> {
    let update = "UPDATE destination SET bucket_full_ms = $2 WHERE queue = $1";
    sql.execute(update, &[&destination, &full_at]).map(drop)
}

/// Returns the times of the latest pages that a destination was charged for, oldest first.
pub fn paid_pages(sql: &mut dyn Sql, destination: DestinationId) -> Result<Vec<Timestamp>, Error> {
    let select = "SELECT paid_pages FROM destination WHERE queue = $1";
    let times: Option<String> = sql.query_opt(select, &[&destination])?;
    let times = times.unwrap_or_default();
    let times_ms = times.split(' ').flat_map(str::parse);
    Ok(times_ms.map(Timestamp::from_unix_ms).collect())
}

/// Sets [`paid_pages`].
pub fn set_paid_pages(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    times: &[Timestamp],
) -> Result<(), Error> {
    let times: Vec<_> = times.iter().map(|at| at.unix_ms().to_string()).collect();
    let update = "UPDATE destination SET paid_pages = $2 WHERE queue = $1";
    sql.execute(update, &[&destination, &times.join(" ")])
        .map(drop)
}

/// Postpones a destination's due pages of at most this priority to `until`. If `owner` is set,
/// only the pages of that job owner are postponed. Those of the owner `except` never are.
///
/// Returns leases on them, which last until they are claimed, held again or replaced.
pub fn hold_pages(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    priority: u8,
    owner: Option<&str>,
    except: Option<&str>,
    until: Timestamp,
) -> Result<Vec<Lease>, Error> {
    let update = concat!(
        "UPDATE job SET due_ms = $3, fence = fence + 1
        WHERE priority <= $2 AND owner = coalesce($4, owner) AND owner <> coalesce($5, '')
            AND NOT is_leased AND ",
        due_pages!("$1"),
        " RETURNING id, fence"
    );
    sql.query(update, &[&destination, &priority, &until, &owner, &except])
}

/// Like [`hold_pages`], for all of a destination's follow-ups that have this job owner, even if they are
/// not due.
pub fn hold_follow_ups(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    owner: &str,
    until: Timestamp,
) -> Result<Vec<Lease>, Error> {
    let update = "UPDATE job SET due_ms = $3, fence = fence + 1
        WHERE priority > 0 AND queue = $1 AND owner = $2 AND NOT is_leased RETURNING id, fence";
    sql.query(update, &[&destination, &owner, &until])
}

/// Sets the owner of a destination's jobs with these keys.
pub fn reassign_jobs(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    keys: &[String],
    owner: &str,
) -> Result<(), Error> {
    let update = "UPDATE job SET owner = $3 WHERE queue = $1 AND key = ANY($2)";
    sql.execute(update, &[&destination, &keys, &owner])
        .map(drop)
}

/// Returns the number of a destination's deliveries. The cost is linear in their number.
pub fn count_jobs(sql: &mut dyn Sql, destination: DestinationId) -> Result<u64, Error> {
    sql.query_one("SELECT count(*) FROM job WHERE queue = $1", &[&destination])
}

/// Returns [`count_jobs`] for each of `destinations`.
pub fn count_jobs_of_each(
    sql: &mut dyn Sql,
    destinations: &[StoredDestination],
) -> Result<HashMap<DestinationId, u64>, Error> {
    let ids = Vec::from_iter(destinations.iter().map(|stored| stored.id));
    let select = "SELECT id, (SELECT count(*) FROM job WHERE job.queue = queue.id)
        FROM queue WHERE id = ANY($1)";
    Ok(HashMap::from_iter(sql.query(select, &[&ids])?))
}

/// Returns the ids of a destination's `limit` oldest deliveries.
pub fn oldest_jobs(
    sql: &mut dyn Sql,
    destination: DestinationId,
    limit: usize,
) -> Result<Vec<i64>, Error> {
    let select = "SELECT id FROM job WHERE queue = $1 ORDER BY id LIMIT $2";
    sql.query(select, &[&destination, &limit])
}

/// Returns when the oldest of the deliveries that a destination has attempted, or is attempting, was
/// created.
pub fn oldest_attempted_job_at(
    sql: &mut dyn Sql,
    destination: DestinationId,
) -> Result<Option<Timestamp>, Error> {
    let select = "SELECT min(created_ms) FROM job WHERE queue = $1 AND attempts > 0";
    sql.query_one(select, &[&destination])
}

/// Returns the ids of a destination's oldest deliveries, without which the rest fit into
/// `max_bytes`. The cost is linear in the number of deliveries.
pub fn excess_jobs(
    sql: &mut dyn Sql,
    destination: DestinationId,
    max_bytes: usize,
) -> Result<Vec<i64>, Error> {
    let select = "SELECT id FROM (
            SELECT id, sum(bytes) OVER (ORDER BY id DESC) AS total FROM job WHERE queue = $1
        ) AS newer WHERE total > CAST($2 AS BIGINT) ORDER BY id";
    sql.query(select, &[&destination, &max_bytes])
}

/// Records that the targets of `destinations` have accepted a delivery. If one had been failing, the
/// deliveries about alerts that wait for a retry become due within a second.
pub fn record_success(sql: &mut dyn HubLock, destinations: &[DestinationId]) -> Result<(), Error> {
    /// After this many attempts, a follow-up is no longer retried early, so that it does not use up
    /// its remaining attempts.
    const MAX_EARLY_ATTEMPTS: i64 = 15;

    // The delay bounds the retries of a page that fails while other deliveries succeed.
    let retry = "UPDATE job SET due_ms = now_ms() + 1000
        WHERE priority > 0 AND queue = (SELECT queue FROM destination WHERE queue = $1 AND is_failing)
            AND due_ms > now_ms() + 1000 AND attempts > 0 AND NOT is_leased
            AND (key LIKE 'page-%' OR attempts < $2)";
    let params = |id: &DestinationId| vec![Param::Int(*id), Param::Int(MAX_EARLY_ATTEMPTS)];
    sql.execute_many(retry, &Vec::from_iter(destinations.iter().map(params)))?;

    let update = "UPDATE destination SET success_ms = now_ms(), is_failing = false,
            is_partial = false, is_failure_reported = false
        WHERE queue = ANY($1)";
    sql.send(update, &[&destinations])?;
    clear_failed_pages(sql, destinations)
}

/// Returns `true` if the target of `destination` has accepted a delivery after `time`.
pub(crate) fn has_worked_since(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    time: Timestamp,
) -> Result<bool, Error> {
    let select = "SELECT 1 FROM destination WHERE queue = $1 AND success_ms > $2";
    sql.exists(select, &[&destination, &time])
}

/// Ends [`record_failed_page`] for the `destinations` that work, and have caught up with their pages.
/// A page that waits for a probe's checks is not behind.
pub(crate) fn clear_failed_pages(
    sql: &mut dyn HubLock,
    destinations: &[DestinationId],
) -> Result<(), Error> {
    let update = "UPDATE destination SET failed_priority = 0
        WHERE queue = ANY($1) AND failed_priority > 0 AND NOT is_failing
            AND NOT EXISTS (SELECT 1 FROM alert_delivery
                WHERE alert_delivery.destination = destination.queue AND state IN ('queued', 'retrying')
                    AND attempts > 0 AND step >= 0 AND recheck_ms IS NULL)";
    sql.send(update, &[&destinations])
}

/// Like [`record_success`], for a delivery that only some of a gateway's services have, because of
/// `error`. Returns `false` if that was also so for the previous one.
pub fn record_partial_success(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    error: &str,
) -> Result<bool, Error> {
    let select = "SELECT 1 FROM destination WHERE queue = $1 AND NOT is_partial";
    let is_new = sql.exists(select, &[&destination])?;
    record_success(sql, &[destination])?;
    let update = "UPDATE destination SET is_partial = true, error = $2, error_ms = now_ms() WHERE queue = $1";
    sql.execute(update, &[&destination, &error])?;
    Ok(is_new)
}

/// Records that a destination takes only pages, because of `error`. If it has dropped a notification
/// within a day, that counts as reported, although each page is a success.
pub fn record_shortage(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    error: &str,
) -> Result<(), Error> {
    let update = "UPDATE destination SET is_partial = true, error = $2, error_ms = now_ms(),
            is_failure_reported = coalesce(dropped_ms + $3 > now_ms(), false)
        WHERE queue = $1";
    sql.execute(update, &[&destination, &error, &DAY]).map(drop)
}

/// Counts a notification that the hub has given up on.
pub fn record_drop(sql: &mut dyn HubLock, destination: DestinationId) -> Result<(), Error> {
    let update =
        "UPDATE destination SET dropped = dropped + 1, dropped_ms = now_ms() WHERE queue = $1";
    sql.execute(update, &[&destination]).map(drop)
}

/// Records that a page with this priority is overdue because its destination fails.
pub fn record_failed_page(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    priority: u8,
) -> Result<(), Error> {
    let update =
        "UPDATE destination SET failed_priority = $2 WHERE queue = $1 AND failed_priority < $2";
    sql.execute(update, &[&destination, &priority]).map(drop)
}

/// Returns the destinations that have not caught up with their pages since [`record_failed_page`],
/// each with the highest priority of those.
pub fn with_failed_pages(sql: &mut dyn Sql) -> Result<Vec<(DestinationId, u8)>, Error> {
    let select =
        "SELECT queue, failed_priority FROM destination WHERE failed_priority > 0 ORDER BY queue";
    sql.query(select, &[])
}

/// Records a failed attempt, and stops the destination's deliveries for `pause`. Unless it has also
/// failed within [`MAX_PAGE_PAUSE`], the timers of the alerts that wait for it become due, so that
/// they can escalate.
pub fn record_error(
    sql: &mut dyn HubLock,
    destination: DestinationId,
    error: &str,
    is_outage: bool,
    pause: Duration,
) -> Result<(), Error> {
    // `+ 0` keeps SQLite from reading all timers through the index of due times.
    let escalate = "UPDATE job SET due_ms = now_ms()
        WHERE queue = (SELECT id FROM queue WHERE name = $2) AND due_ms + 0 > now_ms() AND NOT is_leased
            AND key IN (SELECT CAST(alert AS TEXT) FROM alert_delivery
                WHERE destination = (SELECT queue FROM destination
                        WHERE queue = $1 AND NOT (is_failing AND error_ms + $3 > now_ms()))
                    AND state IN ('queued', 'retrying') AND policy IS NOT NULL)";
    sql.execute(escalate, &[&destination, &TIMER_QUEUE, &MAX_PAGE_PAUSE])?;

    let update = "UPDATE destination SET error = $2, error_ms = now_ms(), is_failing = true,
            is_outage = $4,
            paused_until_ms = CASE WHEN CAST($3 AS BIGINT) > 0 THEN now_ms() + $3
                ELSE paused_until_ms END
        WHERE queue = $1";
    sql.execute(update, &[&destination, &error, &pause, &is_outage])
        .map(drop)
}

/// Returns the destinations whose latest attempt has failed because their service was down, and
/// that have no page left to retry.
pub fn in_outage(sql: &mut dyn Sql) -> Result<Vec<StoredDestination>, Error> {
    let select = select!(
        "WHERE is_failing AND is_outage AND NOT EXISTS (SELECT 1 FROM job
            WHERE priority > 0 AND job.queue = destination.queue AND key LIKE 'page-%')"
    );
    sql.query(select, &[])
}

/// Records that the outage of `destinations` had ended at `at`. Later errors stay.
pub fn record_recovery(
    sql: &mut dyn HubLock,
    destinations: &[DestinationId],
    at: Timestamp,
) -> Result<(), Error> {
    let update = "UPDATE destination SET is_failing = false, failed_priority = 0
        WHERE queue = ANY($1) AND error_ms <= $2";
    sql.execute(update, &[&destinations, &at]).map(drop)
}

/// Records that somebody is being notified of a failure. Returns `false` if that has already
/// happened since the destination's last success.
pub fn mark_failure_reported(
    sql: &mut dyn HubLock,
    destination: DestinationId,
) -> Result<bool, Error> {
    let update = "UPDATE destination SET is_failure_reported = true
        WHERE queue = $1 AND NOT is_failure_reported";
    Ok(sql.execute(update, &[&destination])? > 0)
}

/// Ends a destination's pause, and makes its deliveries due now, in their original order.
pub fn retry_now(sql: &mut dyn HubLock, destination: DestinationId) -> Result<(), Error> {
    let update = "UPDATE destination SET paused_until_ms = 0 WHERE queue = $1";
    sql.execute(update, &[&destination])?;
    let update = "UPDATE job SET due_ms = created_ms
        WHERE queue = $1 AND due_ms > now_ms() AND NOT is_leased";
    sql.execute(update, &[&destination]).map(drop)
}

/// Returns the signing key with this name, if it has been generated.
pub fn signing_key(sql: &mut dyn Sql, name: &str) -> Result<Option<String>, Error> {
    sql.query_opt("SELECT secret FROM signing_key WHERE name = $1", &[&name])
}

/// Deletes all signing keys.
pub fn delete_signing_keys(sql: &mut dyn HubLock) -> Result<(), Error> {
    sql.execute("DELETE FROM signing_key", &[]).map(drop)
}

/// Stores `secret` as the signing key with this name, unless there already is one.
pub fn ensure_signing_key(sql: &mut dyn HubLock, name: &str, secret: &str) -> Result<(), Error> {
    if signing_key(sql, name)?.is_some() {
        return Ok(());
    }
    let insert = "INSERT INTO signing_key (name, secret) VALUES ($1, $2)";
    sql.execute(insert, &[&name, &secret])?;
    bump_version_for(sql, &[], &[])
}

/// Like [`bump_version_for`], for a change that may affect the alerts of any channel.
pub(crate) fn bump_version(sql: &mut dyn HubLock, changed: &[DestinationId]) -> Result<(), Error> {
    bump_version_for(sql, changed, &[">"])
}

/// Advances [`version`]. Logs the destinations that have `changed`, and the patterns of the `channels`
/// whose alerts the change may affect.
pub(crate) fn bump_version_for(
    sql: &mut dyn HubLock,
    changed: &[DestinationId],
    channels: &[&str],
) -> Result<(), Error> {
    let keys = serde_json::json!((changed, channels));
    feed::record(sql, FEED, Some(keys.to_string())).map(drop)
}

impl FromRow for StoredDestination {
    fn from_row(row: &mut Row) -> Result<StoredDestination, Error> {
        let followed = row.take::<Option<String>>("followed")?.unwrap_or_default();
        let followed = followed.lines().filter_map(|line| {
            let (level, channel) = line.split_once(' ')?;
            Some((channel.to_owned(), NotifyLevel::parse(level)?))
        });
        Ok(StoredDestination {
            followed: followed.collect(),
            id: row.take("queue")?,
            definition: Definition {
                author: row.take("author")?,
                after_s: row.take("after_s")?,
                label: row.take("label")?,
                is_trusted: row.take("is_trusted")?,
                is_verified: row.take("is_verified")?,
                source: row.take("source")?,
                target: row.take("target")?,
                fingerprint: row.take("fingerprint")?,
                person: row.take("person")?,
                conditions: row.take("conditions")?,
                secret: row.take("secret")?,
                is_device: row.take("is_device")?,
                token: row.take("token")?,
                is_ended: row.take("is_ended")?,
            },
            status: DestinationStatus {
                is_failing: row.take("is_failing")?,
                is_partial: row.take("is_partial")?,
                dropped: row.take("dropped")?,
                dropped_at: row.take("dropped_ms")?,
                success_at: row.take("success_ms")?,
                error: row.take("error")?,
                error_at: row.take("error_ms")?,
            },
            created_at: row.take("created_ms")?,
        })
    }
}
