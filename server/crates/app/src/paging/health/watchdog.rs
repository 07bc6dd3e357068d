//! The pings with which the hub proves to an outside monitor that it can page.
//!
//! A ping is a job on an ordinary webhook route, so it takes the same way as a page: through the
//! database, the route's queue and a dispatcher. All servers with the same URL share that route.

use crate::paging::delivery::DeliveryTable;
use crate::paging::delivery::db::destinations::{self, Definition, StoredDestination};
use crate::paging::delivery::job::{DeliveryJob, JobSubject};
use crate::paging::delivery::wakeups::Wakeups;
use hubbub_broker::{Item, Principal};
use hubbub_notify::{Invalid, Target, new_signing_secret};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_store::queue::{self, Job, NewJob};
use hubbub_store::{Error, HubLock, Sql};
use std::fmt;
use std::str::FromStr;

/// The source of the route. No command can add a route from it, or silence it.
pub(crate) const SOURCE: &str = hubbub_shared::protocol::delivery::WATCHDOG_SOURCE;
/// The key of the job, so that a ping replaces the previous one.
const JOB_KEY: &str = "ping";
/// The age at which a ping is replaced. The self-check notices that within the minute.
const INTERVAL_MS: u64 = 54_000;
/// How long the outside monitor may reject the pings before the admins are told.
const MAX_FAILURE_MS: u64 = 120_000;

/// The ping URL of an outside monitor. It is displayed without its secrets.
#[derive(Clone)]
pub struct WatchdogUrl {
    text: String,
    target: Target,
}

impl FromStr for WatchdogUrl {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<WatchdogUrl, Invalid> {
        match Target::parse(text) {
            Ok(target) if target.kind() == "webhook" => Ok(WatchdogUrl {
                text: text.to_owned(),
                target,
            }),
            _ => Err(Invalid(
                "expected an HTTP URL, such as https://hc-ping.com/UUID".to_owned(),
            )),
        }
    }
}

impl fmt::Display for WatchdogUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.target.masked())
    }
}

impl fmt::Debug for WatchdogUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.fmt(f)
    }
}

/// The route to an outside monitor, which may not be stored yet.
pub(crate) struct Watchdog(Definition);

impl Watchdog {
    /// Defines the route. This generates a key, so call it neither on the executor nor in a
    /// transaction.
    pub(crate) fn new(url: WatchdogUrl) -> Watchdog {
        Watchdog(Definition {
            author: Principal::Operator,
            source: Some(SOURCE.to_owned()),
            fingerprint: url.target.fingerprint(),
            target: url.text,
            conditions: "{}".to_owned(),
            secret: Some(new_signing_secret()),
            is_trusted: true,
            is_verified: true,
            ..Definition::default()
        })
    }

    /// Returns `true` if no server has recently queued or attempted a ping.
    pub(crate) fn is_due(&self, sql: &mut dyn Sql) -> Result<bool, Error> {
        let Some(route) = self.find(sql)? else {
            return Ok(true);
        };
        let now = hubbub_store::now(sql)?;
        let queued_at = queue::get(sql, route.id, JOB_KEY)?.map(|job| job.created_at);
        let is_recent = [queued_at, route.status.success_at, route.status.error_at]
            .into_iter()
            .flatten()
            .any(|at| at.ms_since(now).unsigned_abs() < INTERVAL_MS);
        Ok(!is_recent && !route.definition.is_ended)
    }

    /// Queues a ping if one is due, and creates the route if it is missing.
    pub(crate) fn ping(&self, sql: &mut dyn HubLock) -> Result<Wakeups, Error> {
        let mut wakeups = Wakeups::default();
        if !self.is_due(sql)? {
            return Ok(wakeups);
        }
        let route = match self.find(sql)? {
            Some(route) => route.id,
            None => destinations::create(sql, &self.0)?,
        };

        let at = hubbub_store::now(sql)?;
        let job = DeliveryJob::from_hub(format!("ping_{}", at.unix_ms()), JobSubject::Message, at)
            .encode(Some(SOURCE), Item::new(Payload::Text("The hub can page.")));
        let row = NewJob {
            key: Some(JOB_KEY),
            ..job.to_row()
        };
        queue::enqueue(sql, route, &[row])?;
        wakeups.add_destination(route, row.bytes(), false);
        Ok(wakeups)
    }

    fn find(&self, sql: &mut dyn Sql) -> Result<Option<StoredDestination>, Error> {
        let routes = destinations::with_fingerprint(sql, &self.0.fingerprint)?;
        Ok(routes.into_iter().find(is_watchdog))
    }
}

/// Returns `true` for the route to an outside monitor.
fn is_watchdog(route: &StoredDestination) -> bool {
    route.definition.source.as_deref() == Some(SOURCE)
}

/// Deletes the routes to other monitors than `current`, which remain from an earlier configuration.
/// A server that still uses one creates it again.
pub(crate) fn delete_other_routes(
    sql: &mut dyn HubLock,
    current: Option<&Watchdog>,
) -> Result<(), Error> {
    let is_current = |route: &Definition| current.is_some_and(|own| own.0.target == route.target);
    let others: Vec<_> = destinations::added_by(sql, &Principal::Operator)?
        .iter()
        .filter(|route| is_watchdog(route) && !is_current(&route.definition))
        .map(|route| route.id)
        .collect();
    destinations::delete(sql, &others)
}

/// Returns `true` if the pings on a watchdog's route have been failing for two minutes at `now`.
pub(crate) fn is_failing(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    now: Timestamp,
) -> Result<bool, Error> {
    let ids = Vec::from_iter(table.subscribed_to(SOURCE).iter().map(|route| route.id));
    if ids.is_empty() {
        return Ok(false);
    }
    Ok(destinations::load(sql, &ids)?.iter().any(|route| {
        let since = route.status.success_at.unwrap_or(route.created_at);
        route.status.is_failing && now.ms_since(since).unsigned_abs() >= MAX_FAILURE_MS
    }))
}

/// Returns `true` for a ping that is older than the ping interval, and so must not be sent.
pub(crate) fn is_stale_ping(job: &Job, now: Timestamp) -> bool {
    job.channel.as_deref() == Some(SOURCE)
        && job.created_at.ms_since(now).unsigned_abs() >= INTERVAL_MS
}
