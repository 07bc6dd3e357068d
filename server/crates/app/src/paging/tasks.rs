//! The tasks that send deliveries, claim the due timers of alerts and monitors, show pages in open
//! clients, and write the liveness stamp. They run on every server.

use super::delivery::{dispatcher, emergency, receipts};
use super::health::liveness::{self, Liveness};
use super::hub_message::HubMessage;
use super::{alerts, monitors};
use crate::context::{Result, Server, SqlResult};
use futures::channel::oneshot;
use futures::future::join_all;
use hubbub_broker::Now;
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::conversation::{ConversationChange, PageEvent};
use hubbub_shared::protocol::limits::MAX_ROUTE_BACKLOG_BYTES;
use hubbub_store::Transaction;
use hubbub_store::queue::{ClaimLimits, Job};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The limits for one batch of timers, whose transaction takes a few milliseconds.
const CLAIM: ClaimLimits = ClaimLimits {
    max_jobs: 64,
    max_bytes: usize::MAX,
    lease_duration: Duration::from_secs(10),
};

/// The shortest interval between two pages that a server shows in one client.
const RING_INTERVAL: Duration = Duration::from_millis(500);

/// Loads the paging configuration, and starts to send deliveries. The result completes once they
/// have stopped in a drain. Fails with `storage` if the database cannot be read.
pub(crate) async fn start(server: &Arc<Server>) -> Result<oneshot::Receiver<()>> {
    server.delivery.start().await?;
    rt::spawn(monitors::activity::keep_saving(server.clone()));
    let (guard, stopped) = oneshot::channel();
    // In a drill, the deliveries stay in their queues, with all of their attempts left.
    if !server.is_drill() {
        rt::spawn(dispatch_routes(server.clone(), guard));
    }
    Ok(stopped)
}

/// Sends the routes' deliveries until the server drains, and then drops `_guard`.
async fn dispatch_routes(server: Arc<Server>, _guard: oneshot::Sender<()>) {
    let max_backlog_bytes = MAX_ROUTE_BACKLOG_BYTES.min(server.broker.limits.max_job_bytes);
    let draining = server.clone();
    let stop = async move { draining.drain_requested().await };
    dispatcher::run(server, max_backlog_bytes as usize, stop).await;
}

/// Starts the tasks that publish messages. Call this after the server has connected to its peers.
pub(crate) async fn start_timers(server: &Arc<Server>) {
    let servers = server.cluster.list(&server.broker, Now::read());
    let peers = servers
        .iter()
        .filter(|it| !it.is_self && it.state == "alive");
    let peer_uptime_s = peers.map(|peer| peer.uptime_s).reduce(f64::max);
    // If this fails, the outage lasts until the next stamp.
    let _ = stamp(server, move |liveness, sql| {
        let sql = sql.lock_hub()?;
        if let Some(seconds) = peer_uptime_s {
            // The uptime is rounded down, and may be a few seconds old.
            liveness::join(
                sql,
                Duration::from_secs_f64(seconds) + liveness::STAMP_INTERVAL,
            )?;
        }
        liveness.stamp(sql, peer_uptime_s.is_none()).map(drop)
    })
    .await;
    set_available(server, true);
    rt::spawn(keep_stamping(server.clone()));
    rt::spawn(ring_clients(server.clone()));
    rt::spawn(monitors::status_page::keep_current(server.clone()));
    if !server.is_drill() {
        rt::spawn(monitors::probes::run(server.clone()));
    }

    spawn_consumer(server, alerts::db::TIMER_QUEUE, Server::handle_alert_timers);
    spawn_consumer(
        server,
        monitors::db::TIMER_QUEUE,
        Server::handle_monitor_timers,
    );
    spawn_consumer(
        server,
        emergency::TIMER_QUEUE,
        Server::handle_emergency_timers,
    );
    spawn_consumer(server, receipts::TIMER_QUEUE, Server::handle_receipt_timers);
}

/// Starts a task that passes the due timers of a queue to `handle`, and publishes the messages that
/// it returns, until the server drains.
///
/// Errors are ignored, because the timers fire again when their leases expire.
fn spawn_consumer<F>(
    server: &Arc<Server>,
    queue: &'static str,
    handle: fn(Arc<Server>, Vec<Job>) -> F,
) where
    F: Future<Output = Result<Vec<HubMessage>>> + Send + 'static,
{
    let server = server.clone();
    rt::spawn(async move {
        let consumer = server.store.queue(queue).consumer().for_paging();
        while !server.broker.is_draining() {
            let timers = consumer.claim(CLAIM).await;
            let messages = handle(server.clone(), timers).await.unwrap_or_default();

            let mut turn = server.writer.turn();
            let mut publishes = Vec::new();
            for message in messages {
                publishes.extend(server.publish_hub_message(message, &mut turn));
            }
            turn.finish().await;
            join_all(publishes).await;
        }
    });
}

/// Shows pages in people's open clients. Of the pages within one [`RING_INTERVAL`], each person
/// gets the one with the highest priority, with a count of the others. Questions are shown singly.
async fn ring_clients(server: Arc<Server>) {
    let pages = server.delivery.pages();
    while let Ok(first) = pages.recv().await {
        let mut worst = BTreeMap::<(Box<str>, Option<u64>), (PageEvent, BTreeSet<u64>)>::new();
        for (person, page) in iter::once(first).chain(iter::from_fn(|| pages.try_recv().ok())) {
            let question = (!page.choices.is_empty()).then_some(page.alert_id);
            let entry = worst.entry((person, question));
            let (shown, ids) = entry.or_insert_with(|| (page.clone(), BTreeSet::new()));
            ids.insert(page.alert_id);
            if page.priority > shown.priority {
                *shown = page;
            }
        }

        let mut turn = server.writer.turn();
        for ((person, _), (mut page, mut ids)) in worst {
            ids.remove(&page.alert_id);
            page.more = ids.len() as u64;
            page.more_ids.extend(ids);
            server.announce_conversation(&person, &ConversationChange::Paged(page), &mut turn);
        }
        turn.finish().await;
        rt::sleep(RING_INTERVAL).await;
    }
}

/// Advances the hub's [`liveness`] stamp, for the last time when the server begins to drain.
async fn keep_stamping(server: Arc<Server>) {
    let failed_commits = &server.broker.counters.failed_commits;
    let mut was_down = false;
    let mut known_failures = failed_commits.get();
    while server.drain_timeout().is_none() {
        let next = rt::next_tick(liveness::STAMP_INTERVAL);
        let is_last = rt::timeout_at(next, server.drain_requested())
            .await
            .is_some();
        // After a crash, the outage must cover the messages whose times are lost.
        let _ = server.save_activity().await;
        // Only a write shows whether a database that has failed works again.
        let has_failed = failed_commits.get() > known_failures;
        known_failures = failed_commits.get();
        let renewal = stamp(&server, move |liveness, sql| {
            if was_down || has_failed || is_last {
                return liveness.stamp(sql.lock_hub()?, was_down).map(drop);
            }
            liveness.renew(sql)
        });
        was_down = server.store.is_replica_down() || renewal.await.is_err();
        set_available(&server, !was_down);
    }
}

fn set_available(server: &Server, is_available: bool) {
    let since_ms = &server.delivery.available_since_ms;
    if is_available {
        since_ms.fetch_min(clock::timestamp().unix_ms(), Ordering::Relaxed);
    } else {
        since_ms.store(i64::MAX, Ordering::Relaxed);
    }
}

/// Runs `write` in a transaction, unless the hub needs no stamps.
async fn stamp(
    server: &Server,
    write: impl Fn(&Liveness, &mut dyn Transaction) -> SqlResult<()> + Send + 'static,
) -> Result<()> {
    let store = &server.store;
    let is_needed = store.query(Tenant::default().id, |sql| liveness::is_needed(sql));
    if is_needed.await? {
        let delivery = server.delivery.clone();
        let write = store.transact_without_fsync(move |sql| write(&delivery.liveness, sql));
        write.await?;
    }
    Ok(())
}
