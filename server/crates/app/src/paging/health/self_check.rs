//! The task with which every server watches the hub.
//!
//! Each check probes the database, updates the hub's own alerts, and pings the watchdog if the hub
//! can page. It writes nothing while nothing changes. If several checks in a row fail or hang, the
//! server notifies the admins without the database.

use super::notice::send_notices;
use super::problems::{Inspection, REDUNDANCY_KEY};
use super::status::{self, PagingHealth};
use super::watchdog::{self, Watchdog, WatchdogUrl};
use crate::context::{Result, Server};
use crate::paging::alerts;
use crate::paging::delivery::commands::providers;
use crate::paging::delivery::db::destinations;
use hubbub_broker::quota::{Tenant, memory};
use hubbub_cluster::discovery::db::redundancy::{self, Sighting};
use hubbub_net::rt;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{HUB_ALERTS, Pattern};
use hubbub_shared::protocol::limits::MAX_PERMANENT_CHANNELS;
use hubbub_store::{DiskSpace, Transaction, Urgency, queue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause between checks. A check that is still running fails once per interval.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after replanning the alerts, for each alert. It limits the database load that frequent
/// changes of the configuration can cause.
const PAUSE_PER_ALERT: Duration = Duration::from_millis(10);
/// The number of consecutive failed checks that begin an outage. A restart of the database is over
/// sooner.
const OUTAGE_CHECKS: u32 = 3;
/// The number of consecutive successful checks that end an outage.
const RECOVERY_CHECKS: u32 = 2;

impl Server {
    /// Returns `true` unless the database has failed this server's latest write, or its latest
    /// self-check. A database that refuses only some writes fails every self-check.
    pub fn is_database_healthy(&self) -> bool {
        self.store.is_writable() && *self.paging.health.lock() != Err(status::DATABASE_FAILURE)
    }

    /// Returns `true` if this server runs a restore drill, in which it sends nothing outside.
    pub fn is_drill(&self) -> bool {
        self.delivery.sender.settings.is_drill
    }

    /// Returns whether the hub can page, according to this server's latest self-check.
    pub fn paging_health(&self) -> PagingHealth {
        if self.is_drill() {
            Err("this is a drill, so nothing is sent")
        } else if !self.has_shared_database() {
            Err("the servers share no database")
        } else if self.broker.is_draining() {
            Err("the server is stopping")
        } else {
            *self.paging.health.lock()
        }
    }
}

/// Checks the hub until the server drains.
pub(crate) async fn run(server: Arc<Server>, watchdog: Option<WatchdogUrl>) {
    if !server.has_shared_database() {
        return;
    }
    let watchdog = match watchdog {
        Some(url) => Some(Arc::new(rt::unblock(|| Watchdog::new(url)).await)),
        None => None,
    };
    if !server.delivery.table().is_empty() {
        let current = watchdog.clone();
        // If this fails, an unused route remains until the next start.
        drop(server.store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            watchdog::delete_other_routes(sql, current.as_deref())
        }));
    }

    rt::spawn(follow_configuration(server.clone()));
    rt::spawn(providers::watch(server.clone()));
    let mut detector = OutageDetector::new(server.clone());
    let mut applied = None;
    while !server.broker.is_draining() {
        let current = Some(configuration_version(&server));
        let is_suspicious = detector.is_suspicious();
        let mut check = pin!(async {
            let result = check(&server, watchdog.clone(), is_suspicious).await;
            // A change may have solved a problem, so the hub's own alerts look for new recipients
            // only after a check. They do so even if the check has failed, because a needless page
            // is better than a missed one.
            if current != applied && expedite_own_alerts(&server).await.is_ok() {
                applied = current;
            }
            result
        });
        // Waiting for the same check keeps work from piling up behind a hanging database.
        let result = loop {
            match rt::timeout_at(rt::next_tick(INTERVAL), &mut check).await {
                Some(result) => break result,
                None => detector.record(None),
            }
        };
        detector.record(result.ok());
        rt::tick(INTERVAL).await;
    }
}

/// Returns the version of the routes, contact methods and policies, and that of the permissions.
fn configuration_version(server: &Server) -> (Option<i64>, u32) {
    let table = server.delivery.table();
    (table.version, server.access.rules_version())
}

/// Makes alerts, except the hub's own, plan their pages again after a change of the configuration that
/// may have left them without a recipient, or given them one.
async fn follow_configuration(server: Arc<Server>) {
    let mut applied = None;
    while !server.broker.is_draining() {
        let current @ (version, permissions) = configuration_version(&server);
        if applied != Some(current) {
            // A change of the permissions may affect any alert.
            let since = applied.filter(|&(_, earlier)| earlier == permissions);
            let since = since.and_then(|(version, _)| version);
            let affected = server.store.query(Tenant::default().id, move |sql| {
                destinations::affected_between(sql, since, version)
            });
            if let Ok(patterns) = affected.await
                && let Ok(count) = expedite_alerts(&server, patterns).await
            {
                applied = Some(current);
                rt::sleep((PAUSE_PER_ALERT * count).saturating_sub(INTERVAL)).await;
            }
        }
        rt::tick(INTERVAL).await;
    }
}

async fn expedite_own_alerts(server: &Server) -> Result<u32> {
    expedite_alerts(server, vec![Pattern::parse(HUB_ALERTS)?]).await
}

/// Makes the timers of the unresolved alerts whose channel matches one of `patterns` due. Returns their
/// number, and writes nothing if there are none.
async fn expedite_alerts(server: &Server, patterns: Vec<Pattern>) -> Result<u32> {
    let store = &server.store;
    let read = store.query(Tenant::default().id, move |sql| {
        Ok((alerts::db::matching(sql, &patterns)?.len(), patterns))
    });
    let (count, patterns) = read.await?;
    if count > 0 {
        let expedite = store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            alerts::db::expedite_timers(sql, &patterns)
        });
        expedite.await?;
        store.queue(alerts::db::TIMER_QUEUE).wake_consumers();
    }
    Ok(count as u32)
}

/// Runs one check. Fails with `storage` if the database cannot be read or written.
async fn check(
    server: &Arc<Server>,
    watchdog: Option<Arc<Watchdog>>,
    is_suspicious: bool,
) -> Result<PagingHealth> {
    let disk = probe(server, is_suspicious).await?;
    let rejected = server.accounts.acl.take_rejected().await?;
    let capacity = check_capacity(server);
    let this = server.clone();
    let read = server.store.query(Tenant::default().id, move |sql| {
        let inspection = Inspection {
            server: &this,
            table: &*this.delivery.current_table(sql)?,
            now: hubbub_store::now(sql)?,
            disk,
            rejected,
        };
        let health = status::check_progress(sql, inspection.table, &this.access, inspection.now)?;
        let health = capacity.and(health);
        let due = match watchdog {
            Some(watchdog) if health.is_ok() && watchdog.is_due(sql)? => Some(watchdog),
            _ => None,
        };
        Ok((health, inspection.alert_messages(sql)?, due))
    });
    let (health, messages, due) = read.await?;

    for message in messages {
        let Ok(commit) = server.publish_hub_alert(message).await else {
            return Ok(Err("the server has no memory or channels left for alerts"));
        };
        commit.await?;
    }
    if let Some(watchdog) = due {
        let ping = server.store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            watchdog.ping(sql)
        });
        server.delivery.wake(ping.await?);
    }
    Ok(health)
}

/// Checks that the server has room for another sender and its alert.
fn check_capacity(server: &Server) -> PagingHealth {
    let broker = &server.broker;
    if memory::is_exhausted() {
        Err("the server has no memory left for new alerts")
    } else if broker.channels.is_full()
        || broker.channels.metadata.permanent_count() >= MAX_PERMANENT_CHANNELS
    {
        Err("the server has no room for the channel of a new alert")
    } else if server.writer.sockets.count() >= broker.limits.max_clients as u64
        && broker.provisional.bytes() == 0
    {
        Err("the server has no room for another sender's connection")
    } else {
        Ok(())
    }
}

/// Checks that the database would accept a critical alert, records which servers and replicas are
/// present, and measures the disk.
///
/// An idle hub should not wear out its disk, so the transaction changes nothing unless a write has
/// failed. From then on, only a synced write counts as evidence.
async fn probe(server: &Server, is_suspicious: bool) -> Result<Option<DiskSpace>> {
    let store = &server.store;
    let must_write = is_suspicious || !store.is_writable();
    let own_name = server.broker.name.clone();
    let watched = store.clone();
    let work = move |sql: &mut dyn Transaction| {
        sql.set_urgency(Urgency::Critical)?;
        if must_write {
            let sql = sql.lock_hub()?;
            let id = queue::open(sql, "probe")?;
            queue::delete(sql, id)?;
        }
        if watched.is_postgres() {
            status::check_postgres_writes(sql)?;
        }
        // If an admin has resolved the alert, the servers and replicas lost before then are
        // forgotten.
        let alert = alerts::db::latest(sql, HUB_ALERTS, REDUNDANCY_KEY)?;
        let sighting = Sighting {
            own_name: &own_name,
            has_replica: watched.take_saw_replica(),
            accepted_at: alert.and_then(|alert| alert.resolved_at),
        };
        redundancy::update(sql, &sighting)?;
        sql.check_disk()
    };
    if must_write {
        store.transact(work).await
    } else {
        store.transact_without_fsync(work).await
    }
}

/// Records the results of the checks, and sends one notice when an outage of the database begins and
/// one when it ends.
struct OutageDetector {
    server: Arc<Server>,
    is_down: bool,
    /// The number of consecutive checks that contradict `is_down`.
    streak: u32,
    /// The queue of a task that sends one notice at a time.
    notices: async_channel::Sender<ItemBuf<'static>>,
}

impl OutageDetector {
    fn new(server: Arc<Server>) -> OutageDetector {
        let (notices, pending) = async_channel::unbounded();
        rt::spawn(send_notices(server.clone(), pending));
        OutageDetector {
            server,
            is_down: false,
            streak: 0,
            notices,
        }
    }

    /// Returns `true` if the last check has failed, or an outage has not ended yet.
    fn is_suspicious(&self) -> bool {
        self.is_down || self.streak > 0
    }

    /// Records the result of a check, which is `None` if the database has failed it.
    fn record(&mut self, result: Option<PagingHealth>) {
        let health = result.unwrap_or(Err(status::DATABASE_FAILURE));
        if std::mem::replace(&mut *self.server.paging.health.lock(), health) != health
            && let Err(reason) = health
        {
            log::warn!("the hub cannot page: {reason}");
        }

        // If only this server is cut off, the others still page, and report that it is lost.
        let is_outage =
            result.is_none() && (self.is_down || !self.server.cluster.has_writable_peer());
        if is_outage == self.is_down {
            self.streak = 0;
            return;
        }
        self.streak += 1;
        let needed = if is_outage {
            OUTAGE_CHECKS
        } else {
            RECOVERY_CHECKS
        };
        if self.streak == needed {
            self.is_down = is_outage;
            self.streak = 0;
            let _ = self.notices.try_send(self.notice());
        }
    }

    fn notice(&self) -> ItemBuf<'static> {
        let state = if !self.is_down {
            "works again"
        } else if self.server.store.is_replica_down() {
            "is waiting for its synchronous replica"
        } else {
            "does not work"
        };
        let name = &self.server.broker.name;
        let mut text = format!("The database of the server {name} {state}");
        let (title, priority) = if self.is_down {
            text += ", so new alerts are rejected and open ones page nobody. You get this message \
                     only once.";
            ("The hub cannot page", "5")
        } else {
            text += ".";
            ("The hub can page again", "2")
        };

        let mut headers = Headers::default();
        headers.set("title", title);
        headers.set("priority", priority);
        ItemBuf::text(text, headers)
    }
}
