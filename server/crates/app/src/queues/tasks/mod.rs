//! Background tasks for consumer groups, run by every server.
//!
//! The tasks refresh the group cache, dispatch and retry jobs, publish dead letters, backfill new
//! groups, enforce quotas and delete unused groups.

mod dispatcher;
mod quota;

use super::backfill;
use super::db::{self, DEAD_LETTER_QUEUE};
use crate::context::{Result, Server};
use crate::queues::create::group_definition;
use dispatcher::{GroupDispatcher, LEASE_DURATION, RENEWAL_INTERVAL};
use futures::channel::oneshot;
use futures::future::{join_all, pending};
use hubbub_broker::groups::GroupId;
use hubbub_broker::quota::Tenant;
use hubbub_cluster::follower::Poller;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::error::Code;
use hubbub_shared::protocol::limits::CONSUMER_GROUP_TTL;
use hubbub_store::ALL_CHANNELS;
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use hubbub_store::queue::consumer::{ClaimOutcome, Consumer};
use hubbub_store::queue::{ClaimLimits, Job};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval at which each group's last-used time is stored and unused groups are deleted.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Maximum number of jobs that one transaction purges from deleted groups, which takes roughly 10
/// ms.
const PURGE_BATCH: usize = 1_000;
/// The limits on claiming one batch of dead letters. Delivering a batch takes roughly a
/// millisecond.
const DEAD_LETTER_CLAIM: ClaimLimits = ClaimLimits {
    max_jobs: 256,
    max_bytes: 1 << 20,
    lease_duration: LEASE_DURATION,
};

/// A handle to the running tasks.
pub(crate) struct GroupTasks {
    server: Arc<Server>,
    stop: async_channel::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

impl GroupTasks {
    /// Loads the groups and starts the tasks. Must be called before anything is published.
    ///
    /// # Errors
    /// Fails with `storage` if the groups cannot be read.
    pub(crate) async fn start(server: &Arc<Server>) -> Result<GroupTasks> {
        reload(server).await?;

        let (stop, stop_signal) = async_channel::bounded(1);
        let (sender, stopped) = oneshot::channel();
        let dispatcher = GroupDispatcher::new(server.clone());
        rt::spawn(async move {
            dispatcher.run(stop_signal).await;
            let _ = sender.send(());
        });
        let (wake_maintenance, maintenance) = async_channel::bounded(1);
        rt::spawn(poll_database(server.clone(), wake_maintenance));
        rt::spawn(maintain(server.clone(), maintenance));
        rt::spawn(expire_unused_groups(server.clone()));
        rt::spawn(quota::enforce_quota(server.clone()));
        Ok(GroupTasks {
            server: server.clone(),
            stop,
            stopped,
        })
    }

    /// Catches up with the cluster. Call this after the server has connected to its peers and
    /// before it accepts clients.
    pub(crate) async fn on_peers_connected(&self) {
        let server = &self.server;
        // Notifications of group changes were missed until now, so reload the groups. If this
        // fails, the next poll reloads them.
        let _ = reload(server).await;
        // Start this task only now, because dead letters must also reach the subscribers on other
        // servers.
        rt::spawn(relay_dead_letters(server.clone()));

        let others = server.cluster.all_targets();
        if others.peers.is_empty()
            && others.missing.is_empty()
            && !server.broker.groups.all().is_empty()
        {
            // There are no peers, so any leases (time-limited claims on jobs) probably belong to a
            // crashed server. Shorten them to free those jobs sooner. If that server is in fact
            // running, it still has time to renew them.
            let reduction = LEASE_DURATION - RENEWAL_INTERVAL.mul_f32(1.5);
            let store = &server.store;
            drop(store.transact_without_fsync(move |sql| db::shorten_leases(sql, reduction)));
        }
    }

    /// Commits the outcomes of the remaining deliveries and publishes their dead letters. Call it
    /// after all clients are closed.
    pub(crate) async fn stop(&mut self) {
        self.stop.close();
        let _ = (&mut self.stopped).await;
        if self.server.broker.groups.all().is_empty() {
            return;
        }

        let consumer = self.server.store.queue(DEAD_LETTER_QUEUE).consumer();
        while let Ok(ClaimOutcome::Jobs(jobs)) = consumer.try_claim(DEAD_LETTER_CLAIM).await {
            if !publish_dead_letters(&self.server, &consumer, jobs).await {
                break;
            }
        }
    }
}

/// Reloads the group cache and re-authorizes the members of groups whose owner changed.
async fn reload(server: &Server) -> Result<()> {
    let read_at = clock::now();
    // Read the version first. If the rows are newer, the next poll reloads them.
    let read = server.store.query(Tenant::default().id, |sql| {
        let version = db::version(sql)?;
        let rows = db::all(sql)?.into_iter();
        Ok((version, rows.map(group_definition).collect()))
    });
    let (version, snapshot) = read.await?;

    let broker = &server.broker;
    let mut turn = server.writer.turn();
    let previous = broker.groups.all();
    let owners: Vec<_> = previous.iter().map(|group| group.owner()).collect();
    broker
        .groups
        .reload(version, snapshot, read_at, &broker.channels, &mut turn);
    for (group, owner) in previous.iter().zip(owners) {
        if group.owner() == owner {
            continue;
        }
        for member in group.members() {
            server.reauthorize(&member, &mut turn);
            turn.yield_if_needed().await;
        }
    }
    turn.finish().await;
    Ok(())
}

/// Polls the database for jobs whose leases have expired, and for changes that this server was
/// not notified of. Also stores the time of each group's last use.
async fn poll_database(server: Arc<Server>, wake_maintenance: async_channel::Sender<()>) {
    let store = &server.store;
    let hints = &store.hints;
    let cache = &server.broker.groups;
    let mut poller = Poller::new(&server.store, Hint::Groups);
    let mut use_stored_at = HashMap::<GroupId, Instant>::new();
    loop {
        let (active, _): (Vec<_>, Vec<_>) = cache.member_counts().into_iter().unzip();
        let poll = store.query(Tenant::default().id, move |sql| {
            let due = if active.is_empty() {
                Vec::new()
            } else {
                db::with_due_jobs(sql, &active)?
            };
            Ok((db::status(sql)?, due))
        });
        if let Ok((status, due)) = poll.await {
            if cache.version() != Some(status.version) {
                let _ = reload(&server).await;
                // Flush buffered messages, because a new group's backfill reads only from the
                // database.
                if status.needs_maintenance {
                    store.flush(&[ALL_CHANNELS.into()]).await;
                }
            }
            for hint in due.into_iter().map(Hint::Queue) {
                hints.notify_local(&hint);
            }
            if status.needs_maintenance {
                let _ = wake_maintenance.try_send(());
            }
        }

        use_stored_at.retain(|_, at| clock::since(*at) < EXPIRY_INTERVAL);
        let mut used = Vec::new();
        for group in cache.all() {
            if !use_stored_at.contains_key(&group.id) && group.check_and_reset_activity() {
                use_stored_at.insert(group.id, clock::now());
                used.push(group.id);
            }
        }
        if !used.is_empty() {
            drop(store.transact_without_fsync(move |sql| db::touch(sql, &used)));
        }
        poller.wait(None, pending::<()>()).await;
    }
}

/// Resumes backfills, and purges the jobs of deleted groups.
async fn maintain(server: Arc<Server>, wakeups: async_channel::Receiver<()>) {
    while wakeups.recv().await.is_ok() {
        while maintain_once(&server).await == Ok(true) {}
    }
}

/// Advances each backfill by one page and purges one batch of jobs. Returns `true` if there was
/// any work.
async fn maintain_once(server: &Server) -> Result<bool> {
    let store = &server.store;
    let private = &server.access.private;
    let tenant = Tenant::default().id;
    let now_hlc = Hlc::at(server.broker.channels.history.clock_at(clock::timestamp()));
    let read = store.query(tenant, move |sql| db::backfills(sql, now_hlc));
    let backfills = read.await?;
    let has_backfills = !backfills.is_empty();
    for backfill in backfills {
        backfill::advance(store, backfill, private, tenant).await?;
    }
    let purged = store.transact_without_fsync(|sql| db::purge(sql, PURGE_BATCH));
    Ok(purged.await? || has_backfills)
}

async fn relay_dead_letters(server: Arc<Server>) {
    let consumer = server.store.queue(DEAD_LETTER_QUEUE).consumer();
    loop {
        publish_dead_letters(&server, &consumer, consumer.claim(DEAD_LETTER_CLAIM).await).await;
    }
}

/// Publishes the dead letters that were claimed. Returns `false` if any
/// must be retried.
async fn publish_dead_letters(server: &Server, consumer: &Consumer, jobs: Vec<Job>) -> bool {
    let mut publishes = Vec::new();
    let mut turn = server.writer.turn();
    for job in &jobs {
        turn.yield_if_needed().await;
        let publish = server.publish_dead_letter(job, &mut turn);
        publishes.push(async move { publish?.await });
    }
    turn.finish().await;

    let mut corrupt = Vec::new();
    let mut failed = Vec::new();
    for (job, result) in jobs.iter().zip(join_all(publishes).await) {
        match result {
            Ok(_) => {}
            Err(error) if error.code == Code::Internal => {
                log::error!(job = job.lease.job; "deleting a dead letter: {error}");
                corrupt.push(job.lease);
            }
            Err(_) => failed.push(job.lease),
        }
    }

    // If the ack or nack fails, the jobs become due again when their leases expire.
    let is_complete = failed.is_empty();
    let _ = consumer.ack(corrupt).await;
    let _ = consumer.nack(failed, POLL_INTERVAL).await;
    is_complete
}

/// Periodically deletes unused groups. The first pass is delayed by one interval, so that
/// workers can reconnect after a long downtime.
async fn expire_unused_groups(server: Arc<Server>) {
    loop {
        rt::sleep(EXPIRY_INTERVAL).await;
        if !server.store.may_expire() || server.broker.groups.all().is_empty() {
            continue;
        }

        let store = &server.store;
        let expired =
            store.transact_without_fsync(|sql| db::expire(sql.lock_hub()?, CONSUMER_GROUP_TTL));
        for group in expired.await.unwrap_or_default() {
            log::info!(
                group = group.name.as_str(), channel = group.pattern.as_str();
                "deleted an unused group"
            );
            server.store.hints.broadcast(Hint::Groups);
        }
    }
}
