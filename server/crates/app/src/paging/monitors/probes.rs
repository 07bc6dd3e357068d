//! Runs the checks of probes, and turns their outcomes into readings.
//!
//! Each probe belongs to one of the ready servers, by rendezvous hashing (Thaler and Ravishankar,
//! 1998), so that only those of a lost server move. Each check has a thread of its own.

use super::checks::{self, JudgedCheck};
use super::condition::Reading;
use super::definition::{MonitorDefinition, MonitorSchedule};
use super::readings::Arrival;
use crate::context::{Result, Server};
use crate::publish::single::SingleMessage;
use futures::future::{AbortHandle, FutureExt, abortable};
use hubbub_auth::digest;
use hubbub_broker::Item;
use hubbub_net::rt;
use hubbub_notify::probe::LocalError;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HEARTBEAT, PROBE_SIGNAL};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MIN_PROBE_INTERVAL;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between the first checks of two probes, which spreads the load after a start.
const START_SPACING: Duration = Duration::from_millis(4);

/// Keeps a task running for each probe of this server, until the server drains.
pub(crate) async fn run(server: Arc<Server>) {
    let cache = &server.effects.monitors;
    let mut tasks = HashMap::<String, (Arc<MonitorDefinition>, AbortHandle)>::new();
    let own_name = Arc::<str>::from(server.cluster.name.as_str());
    let mut applied = None;
    let mut next_start = clock::now();
    while !server.broker.is_draining() {
        let changed = cache.changed.listen();
        let mut servers = server.cluster.ready_peer_names();
        if server.cluster.is_ready() {
            servers.push(own_name.clone());
        }

        let current = Some((cache.etag(), servers.clone()));
        if current != applied {
            applied = current;
            let mut old = std::mem::take(&mut tasks);
            for monitor in cache.probes() {
                let channel = monitor.channel.clone();
                let owner = servers.iter().max_by_key(|name| digest(&[name, &channel]));
                if owner != Some(&own_name) {
                    continue;
                }
                if old
                    .get(&channel)
                    .is_some_and(|(running, _)| *running == monitor)
                {
                    tasks.extend(old.remove_entry(&channel));
                    continue;
                }
                next_start = (next_start + START_SPACING).max(clock::now());
                let (task, handle) = abortable(repeat(server.clone(), monitor.clone(), next_start));
                rt::spawn(task.map(drop));
                tasks.insert(channel, (monitor, handle));
            }
            for (_, handle) in old.values() {
                handle.abort();
            }
        }
        rt::timeout_at(rt::next_tick(Duration::from_secs(1)), changed).await;
    }
    for (_, handle) in tasks.values() {
        handle.abort();
    }
}

/// Checks one address at its interval, starting at `due_at`. Never returns.
async fn repeat(server: Arc<Server>, monitor: Arc<MonitorDefinition>, mut due_at: Instant) {
    let every_s = monitor.schedule.as_ref().and_then(MonitorSchedule::every_s);
    let every = Duration::from_secs(every_s.unwrap_or_default());
    let tolerance = Duration::from_secs(monitor.for_s);
    let mut last_faults = None;
    loop {
        rt::sleep(due_at.saturating_duration_since(clock::now())).await;
        // After a pause of the process, the missed checks are skipped.
        let at = Arrival::now();
        if clock::since(due_at) > Duration::from_secs(1) {
            due_at = at.instant;
        }
        let mut interval = every;
        // If the check cannot run, the monitor's deadline passes.
        match server.check(monitor.clone()).await {
            Ok(mut check) => {
                server.publish_check(&monitor.channel, &mut check, at).await;
                let faults = Some(check.faults());
                if faults != last_faults {
                    server.paging.activity.urgent.notify(1);
                    // Only another check can show that a new fault has lasted.
                    if !tolerance.is_zero() && faults != Some(Vec::new()) {
                        interval = every.min(tolerance);
                    }
                }
                last_faults = faults;
            }
            Err(error) => log::warn!(channel = monitor.channel; "{}", error.message),
        }
        due_at += interval.max(MIN_PROBE_INTERVAL);
    }
}

impl Server {
    /// Checks the address of a monitor, which must be a probe. Takes up to 10 seconds. Fails with
    /// `too-many` if the system cannot create a thread.
    pub(super) async fn check(
        self: &Arc<Self>,
        monitor: Arc<MonitorDefinition>,
    ) -> Result<JudgedCheck> {
        let delivery = self.delivery.clone();
        let check = rt::unblock_alone("probe", move || {
            let probe = monitor.source.probe().expect("the caller passes a probe");
            let outcome = delivery.sender.check(probe, &checks::plan(&monitor))?;
            Ok(checks::judge(&monitor, outcome, clock::timestamp()))
        });
        let result = check.await.map_err(LocalError::from).flatten();
        result.map_err(|error| ProtocolError::new(Code::TooMany, format!("cannot probe: {error}")))
    }

    /// Publishes a check's reading, and passes it to the channel's monitor. The conditions of
    /// patterns see only that reading, because the body may be secret.
    async fn publish_check(&self, channel: &str, check: &mut JudgedCheck, at: Arrival) {
        if check.has_answered {
            let reading = Reading::new(&check.reading);
            let definitions = self.effects.monitors.get(channel);
            for condition in definitions.inherited(channel) {
                if check
                    .observations
                    .iter()
                    .all(|(key, _)| *key != condition.key)
                {
                    let observation = condition.judge(&reading);
                    let observation = observation.map(|it| (condition.key.clone(), it));
                    check.observations.extend(observation);
                }
            }
        }
        let unsaved = &self.paging.activity.unsaved;
        check.add_to(unsaved.lock().entry(channel.into()).or_default(), at);

        let mut headers = Headers::default();
        headers.set(HEARTBEAT, PROBE_SIGNAL);
        headers.set("priority", "1");
        let item = Item {
            headers: headers.as_json(),
            ..Item::new(Payload::Json(&check.reading))
        };
        let from = ClientName::hub();
        let mut turn = self.writer.turn();
        // If this fails, the verdict counts all the same, and only the chart has a gap.
        if let Ok(channel) = self.broker.channels.open(channel, turn.now) {
            drop(self.publish_message(SingleMessage::new(channel, &from, item), &mut turn));
        }
        turn.finish().await;
    }
}
