//! Tasks that claim the due timers of alerts and heartbeat monitors. They run on every server.

use super::timers::TimerMessage;
use crate::context::{Result, Server};
use futures::future::join_all;
use hubbub_engine::{Engine, POLL_INTERVAL};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Now, TurnContext};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_store::repository::queue::{ClaimLimits, Job};
use hubbub_store::repository::{alerts, lock_hub, monitors};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The limits for one batch of timers, whose transaction takes a few milliseconds.
const CLAIM: ClaimLimits = ClaimLimits {
    max_jobs: 64,
    max_bytes: usize::MAX,
    lease_duration: Duration::from_secs(10),
};
/// Peers that have been running for less than this many seconds count as having started together
/// with this server.
const JOINT_START_S: f64 = 10.0;
/// The number of consecutive polls for which the database must be unavailable to count as an outage.
const OUTAGE_POLLS: u32 = 3;

/// Starts the tasks. Call this after the server has connected to its peers.
pub(crate) async fn start(server: &Arc<Server>) {
    let engine = &server.engine;
    let now = Now::read();
    let servers = server.cluster.list(&server.hub, now);
    let was_running = servers
        .iter()
        .any(|peer| !peer.is_self && peer.state == "alive" && peer.uptime_s >= JOINT_START_S);
    let outage_ms = Arc::new(AtomicI64::new(0));
    if !was_running {
        outage_ms.store(now.unix_ms, Ordering::Relaxed);
        record_outage(engine, now.unix_ms).await;
    }
    rt::spawn(watch_outages(engine.clone(), outage_ms.clone()));

    let handler = server.clone();
    rt::spawn(run(server.clone(), alerts::TIMER_QUEUE, move |timers| {
        let server = handler.clone();
        async move { server.handle_alert_timers(timers).await }
    }));
    let handler = server.clone();
    rt::spawn(run(server.clone(), monitors::TIMER_QUEUE, move |timers| {
        let server = handler.clone();
        let outage_ms = outage_ms.load(Ordering::Relaxed);
        async move { server.handle_monitor_timers(timers, outage_ms).await }
    }));
}

/// Passes the due timers of a queue to `handle`, and publishes the messages that it returns, until
/// the server drains.
///
/// Errors are ignored, because the timers fire again when their leases expire.
async fn run<F: Future<Output = Result<Vec<TimerMessage>>>>(
    server: Arc<Server>,
    queue: &'static str,
    handle: impl Fn(Vec<Job>) -> F,
) {
    let consumer = server.engine.queue(queue).consumer().for_paging();
    while !server.hub.is_draining() {
        let messages = handle(consumer.claim(CLAIM).await)
            .await
            .unwrap_or_default();

        let mut turn = TurnContext::new(Now::read());
        let mut receipts = Vec::new();
        for message in messages {
            receipts.extend(server.publish_timer_message(message, &mut turn));
        }
        server.writer.finish_turn(turn).await;
        join_all(receipts).await;
    }
}

/// Keeps `outage_ms` at the last time at which the database rejected writes. Heartbeats are lost
/// during such an outage, as when all servers are down.
async fn watch_outages(engine: Engine, outage_ms: Arc<AtomicI64>) {
    let mut failed_polls = 0;
    loop {
        rt::sleep(POLL_INTERVAL).await;
        if engine.store.health().is_some_and(|health| !health.writable) {
            failed_polls += 1;
            if failed_polls >= OUTAGE_POLLS {
                outage_ms.store(clock::unix_ms(), Ordering::Relaxed);
            }
        } else if std::mem::take(&mut failed_polls) >= OUTAGE_POLLS {
            record_outage(&engine, outage_ms.load(Ordering::Relaxed)).await;
        }
    }
}

/// Stores the end of an outage for the other servers, if the hub has monitors. If this fails, it is
/// stored when this server next handles a monitor's timer.
async fn record_outage(engine: &Engine, at_ms: i64) {
    let counts = engine
        .store
        .query(Tenant::default().id, |sql| monitors::count_by_state(sql));
    if counts.await.is_ok_and(|counts| counts != [0, 0]) {
        drop(engine.store.transact_without_fsync(move |sql| {
            lock_hub(sql)?;
            monitors::set_resumed_ms(sql, at_ms)
        }));
    }
}
