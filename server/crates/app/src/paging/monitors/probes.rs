//! Runs the checks of probes, and turns their outcomes into readings.
//!
//! Each probe belongs to one of the ready servers, by rendezvous hashing (Thaler and Ravishankar,
//! 1998), so that only those of a lost server move. Each check has a thread of its own.
//!
//! A check takes a share of a budget (`hubbub_notify::probe`), and its outcome is saved like a reading.
//! A check that the hub cannot make is no reading.

use super::checks::{self, JudgedCheck};
use super::definition::{MonitorDefinition, MonitorSchedule};
use super::readings::Arrival;
use super::rules::PROBE_KEY;
use crate::context::{Result, Server};
use crate::paging::health::unchecked::TOLERATED_TIME;
use crate::publish::single::SingleMessage;
use async_channel::{Receiver, Sender};
use futures::future::{AbortHandle, Either, FutureExt, abortable, select};
use hubbub_auth::digest;
use hubbub_broker::Item;
use hubbub_net::rt;
use hubbub_notify::probe::{CheckPermit, LocalError, Prognosis};
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HEARTBEAT, PROBE_SIGNAL};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MIN_PROBE_INTERVAL;
use hubbub_store::hints::Hint;
use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between the first checks of two probes, which spreads the load after a start.
const START_SPACING: Duration = Duration::from_millis(4);
/// How soon a good check is confirmed by another at the latest.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(60);
/// A target hangs if its check takes this long to fail.
const HANGING_TIME: Duration = Duration::from_secs(1);
/// The shortest time between the start of a check and that of one which a page has requested.
const REQUEST_SPACING: Duration = Duration::from_secs(1);

/// The task that runs [`repeat`] for a probe.
struct ProbeTask {
    monitor: Arc<MonitorDefinition>,
    handle: AbortHandle,
    /// Requests a check before it is due.
    requests: Sender<()>,
}

/// Keeps a task running for each probe of this server, until the server drains.
pub(crate) async fn run(server: Arc<Server>) {
    let cache = &server.effects.monitors;
    let mut tasks = HashMap::<String, ProbeTask>::new();
    let hints = &server.store.hints;
    let requests = hints.subscribe(|hint| matches!(hint, Hint::Check(_)));
    let own_name = Arc::<str>::from(server.cluster.name.as_str());
    let mut applied = None;
    let mut next_start = clock::now();
    while !server.broker.is_draining() {
        let changed = cache.changed.listen();
        let mut servers = server.cluster.ready_peer_names();
        if server.cluster.is_ready() {
            servers.push(own_name.clone());
        }

        let current = Some((cache.probes_etag(), servers.clone()));
        if current != applied {
            let has_same_servers = applied.is_some_and(|(_, previous)| previous == servers);
            applied = current;
            let mut old = std::mem::take(&mut tasks);
            for monitor in cache.probes() {
                let channel = &monitor.channel;
                let is_running = old.get(channel).is_some_and(|task| task.monitor == monitor);
                let owner = || servers.iter().max_by_key(|name| digest(&[name, channel]));
                let is_own = is_running && has_same_servers || owner() == Some(&own_name);
                if !is_own {
                    continue;
                }
                if is_running {
                    tasks.extend(old.remove_entry(channel));
                    continue;
                }
                next_start = (next_start + START_SPACING).max(clock::now());
                tasks.insert(
                    channel.clone(),
                    ProbeTask::spawn(&server, monitor, next_start),
                );
            }
            for (channel, task) in &old {
                task.handle.abort();
                server.paging.unchecked.remove(channel);
            }
        }

        let requested = pin!(requests.next());
        let event = select(requested, changed).map(|event| match event {
            Either::Left((hints, _)) => hints,
            Either::Right(_) => BTreeSet::new(),
        });
        let hints = rt::timeout_at(rt::next_tick(Duration::from_secs(1)), event).await;
        for hint in hints.into_iter().flatten() {
            if let Hint::Check(channel) = hint
                && let Some(task) = tasks.get(&channel)
            {
                let _ = task.requests.try_send(());
            }
        }
    }
    for task in tasks.values() {
        task.handle.abort();
    }
}

impl ProbeTask {
    fn spawn(server: &Arc<Server>, monitor: Arc<MonitorDefinition>, start: Instant) -> ProbeTask {
        let (requests, receiver) = async_channel::bounded(1);
        let (task, handle) = abortable(repeat(server.clone(), monitor.clone(), start, receiver));
        rt::spawn(task.map(drop));
        ProbeTask {
            monitor,
            handle,
            requests,
        }
    }
}

/// Checks one address at its interval, starting at `due_at`, and for `requests`. Never returns.
async fn repeat(
    server: Arc<Server>,
    monitor: Arc<MonitorDefinition>,
    mut due_at: Instant,
    requests: Receiver<()>,
) {
    let mut last_faults = None;
    let mut prognosis = Prognosis::Prompt;
    let mut earliest = due_at;
    loop {
        rt::sleep(earliest.saturating_duration_since(clock::now())).await;
        let mut is_requested = rt::timeout_at(due_at, requests.recv()).await.is_some();
        let permit = admit(&server, &monitor, prognosis).await;
        is_requested |= requests.try_recv().is_ok();
        // After a pause of the process or a wait for the permit, the missed checks are skipped.
        let at = Arrival::now();
        if is_requested || clock::since(due_at) > Duration::from_secs(1) {
            due_at = at.instant;
        }
        earliest = at.instant + REQUEST_SPACING;

        // A check that the hub cannot make is no reading.
        let mut check = match server.run_check(monitor.clone(), permit).await {
            Ok(check) => check,
            Err(error) => {
                server.paging.unchecked.insert(&monitor, at.instant, &error);
                due_at += MIN_PROBE_INTERVAL;
                continue;
            }
        };
        server.paging.unchecked.remove(&monitor.channel);
        let is_slow = clock::since(at.instant) >= HANGING_TIME;
        server.publish_check(&monitor.channel, &mut check, at).await;

        let faults = check.faults();
        prognosis = if !has_answered(&faults) && is_slow {
            Prognosis::Hanging
        } else {
            Prognosis::Prompt
        };

        if is_requested || last_faults.as_ref() != Some(&faults) {
            server.paging.activity.urgent.notify(1);
        }
        // Which faults of its dependents it explains depends on when exactly it has failed.
        if !check.is_ok && server.effects.monitors.is_needed(&monitor.channel) {
            due_at += MIN_PROBE_INTERVAL;
        } else {
            due_at += next_interval(&monitor, last_faults.as_deref(), &faults);
        }
        last_faults = Some(faults);
    }
}

/// Waits until a check may start. A long wait is the hub's problem.
async fn admit(server: &Server, monitor: &MonitorDefinition, prognosis: Prognosis) -> CheckPermit {
    let since = clock::now();
    let mut admission = pin!(server.delivery.sender.admit_check(prognosis));
    // A target that hangs is known to be down, so its wait hides nothing.
    if prognosis == Prognosis::Prompt {
        if let Some(permit) = rt::timeout_at(since + TOLERATED_TIME, &mut admission).await {
            return permit;
        }
        let reason = "the hub's limit on open files is too low for so many checks at once";
        server.paging.unchecked.insert(monitor, since, &reason);
    }
    admission.await
}

/// Returns the time from the start of a check with these `faults` to that of the next one.
/// `last_faults` are those of the previous check, if there was one.
fn next_interval(
    monitor: &MonitorDefinition,
    last_faults: Option<&[Arc<str>]>,
    faults: &[Arc<str>],
) -> Duration {
    let every_s = monitor.schedule.as_ref().and_then(MonitorSchedule::every_s);
    let mut interval = Duration::from_secs(every_s.unwrap_or_default());

    // Only another check can show that a new fault has lasted.
    if monitor.for_s > 0 && !faults.is_empty() && last_faults != Some(faults) {
        interval = interval.min(Duration::from_secs(monitor.for_s));
    }
    // An alert needs two good checks to resolve. Before the first check, any alert may be open.
    let has_recovered = |key| has_answered(faults) && !faults.contains(key);
    if last_faults.is_none_or(|keys| keys.iter().any(has_recovered)) {
        interval = interval.min(CONFIRMATION_INTERVAL);
    }
    interval.max(MIN_PROBE_INTERVAL)
}

/// Returns `true` if a check with these `faults` has had a proper answer, and so judged every rule.
fn has_answered(faults: &[Arc<str>]) -> bool {
    !faults.contains(&PROBE_KEY.into())
}

impl Server {
    /// Checks the address of a monitor, which must be a probe. Waits for a permit, and then for up
    /// to the probe's timeout. Fails with `too-many` if the hub cannot make the check.
    pub(super) async fn check(
        self: &Arc<Self>,
        monitor: Arc<MonitorDefinition>,
    ) -> Result<JudgedCheck> {
        let permit = self.delivery.sender.admit_check(Prognosis::Prompt).await;
        let result = self.run_check(monitor, permit).await;
        result.map_err(|error| ProtocolError::new(Code::TooMany, format!("cannot probe: {error}")))
    }

    async fn run_check(
        &self,
        monitor: Arc<MonitorDefinition>,
        permit: CheckPermit,
    ) -> std::result::Result<JudgedCheck, LocalError> {
        let delivery = self.delivery.clone();
        let check = rt::unblock_alone("probe", move || {
            // The thread holds the permit, because it outlives a task that is aborted.
            let _permit = permit;
            let probe = monitor.source.probe().expect("the caller passes a probe");
            let outcome = delivery.sender.check(probe, &checks::plan(&monitor))?;
            Ok(checks::judge(&monitor, outcome, clock::timestamp()))
        });
        check.await?
    }

    /// Publishes a check's reading, and passes it to the channel's monitor.
    async fn publish_check(&self, channel: &str, check: &mut JudgedCheck, at: Arrival) {
        let definitions = self.effects.monitors.get(channel);
        check.judge_inherited(definitions.inherited(channel), clock::timestamp());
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
