//! Runs the checks of probes, and turns their outcomes into readings.
//!
//! Each probe belongs to one of the ready servers, by rendezvous hashing (Thaler and Ravishankar,
//! 1998), so that only those of a lost server move. Each check has a thread of its own.

use super::condition::{Condition, Observation, Reading};
use super::definition::{MonitorDefinition, MonitorSchedule};
use super::readings::{Arrival, Readings};
use super::rules::{CERTIFICATE_KEY, PROBE_KEY};
use crate::context::{Result, Server};
use crate::paging::time::certificate_notice;
use crate::publish::single::SingleMessage;
use futures::future::{AbortHandle, FutureExt, abortable};
use hubbub_auth::digest;
use hubbub_broker::Item;
use hubbub_net::rt;
use hubbub_notify::probe::{CheckOutcome, Probe};
use hubbub_shared::encoding::Payload;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{HEARTBEAT, PROBE_SIGNAL};
use hubbub_shared::names::{ClientName, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MIN_PROBE_INTERVAL;
use hubbub_shared::{Timestamp, clock};
use serde::Serialize;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between the first checks of two probes, which spreads the load after a start.
const START_SPACING: Duration = Duration::from_millis(4);

/// The payload of a probe's reading.
#[derive(Serialize)]
struct ProbeReading {
    /// Whether the check has succeeded, and no condition but a warning fails. It decides the uptime.
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cert_days: Option<i64>,
}

impl ProbeReading {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a reading serializes to JSON")
    }
}

/// A finished check, judged by the probe's own rules.
pub(super) struct JudgedCheck {
    /// A [`ProbeReading`] as JSON.
    pub reading: String,
    /// Whether the address has answered properly. Otherwise the conditions are suspended.
    has_answered: bool,
    observations: Vec<(Arc<str>, Observation)>,
    /// If a condition has found no usable value, a sentence that says so.
    unusable: Option<String>,
}

impl JudgedCheck {
    /// Adds the check to the readings of its channel.
    pub(super) fn add_to(&self, readings: &mut Readings, at: Arrival) {
        readings.is_probe = true;
        for (key, observation) in &self.observations {
            readings.observe(key, observation.clone(), at);
        }
        readings.alive_at = Some(at.instant);
        readings.unusable.clone_from(&self.unusable);
    }

    /// Returns the keys of the rules that the check breaks.
    fn faults(&self) -> Vec<Arc<str>> {
        let faults = self.observations.iter().filter(|(_, it)| !it.holds);
        faults.map(|(key, _)| key.clone()).collect()
    }
}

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
            let wants_body = monitor.conditions().any(is_about_body);
            let outcome = delivery.sender.check(probe, wants_body);
            judge(&monitor, outcome, clock::timestamp())
        });
        let failed = |error| ProtocolError::new(Code::TooMany, format!("cannot probe: {error}"));
        check.await.map_err(failed)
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

/// Returns `true` if a condition is about the body or one of its fields.
fn is_about_body(condition: &Condition) -> bool {
    let field = condition.field.as_deref();
    field.is_none_or(|field| field == "body" || field.starts_with("body."))
}

/// Fails with `bad-argument` if a monitor is a probe, and a condition names a field that its checks
/// never have.
pub(super) fn check_fields(monitor: &MonitorDefinition) -> Result<()> {
    let Some(probe) = monitor.source.probe() else {
        return Ok(());
    };
    for condition in monitor.conditions() {
        let is_known = match condition.field.as_deref() {
            Some("ok" | "ms" | "cert_days") => true,
            Some("status") => probe.is_http(),
            _ => probe.is_http() && is_about_body(condition),
        };
        if !is_known {
            return Err(ProtocolError::bad_argument(format!(
                "this probe cannot check {}; it has the fields ms and cert_days, and for HTTP also \
                 status, body and body.FIELD, as in 'body.database == up'",
                quote(&condition.text)
            )));
        }
    }
    Ok(())
}

/// Judges an outcome by the monitor's own rules. If the check has failed, the others are suspended.
fn judge(monitor: &MonitorDefinition, outcome: CheckOutcome, now: Timestamp) -> JudgedCheck {
    let error = outcome
        .error
        .or_else(|| status_error(monitor, outcome.status?));
    let certificate = outcome.certificate.as_ref();
    let mut reading = ProbeReading {
        ok: error.is_none(),
        error: error.clone(),
        status: outcome.status,
        ms: outcome.duration.as_millis() as u64,
        cert_days: certificate.map(|it| it.end.ms_since(now).div_euclid(86_400_000)),
    };
    let mut check = JudgedCheck {
        reading: reading.to_json(),
        has_answered: reading.ok,
        observations: vec![(PROBE_KEY.into(), observe_fault(error))],
        unusable: None,
    };
    if !check.has_answered {
        return check;
    }

    // An insecure probe accepts an expired certificate, so it gives no warning either.
    let is_insecure = monitor.source.probe().is_some_and(Probe::is_insecure);
    let remaining = certificate.and_then(|validity| expires_soon(validity, now));
    let expiry = if is_insecure { None } else { remaining };
    let expiry = observe_fault(expiry.map(approximate_duration));
    check.observations.push((CERTIFICATE_KEY.into(), expiry));

    let fields = Reading::new(&check.reading);
    let body = Reading::new(&outcome.body);
    for condition in monitor.conditions() {
        let observation = if is_about_body(condition) {
            let field = condition.field.as_deref();
            condition.judge_field(&body, field.and_then(|it| it.strip_prefix("body.")))
        } else {
            condition.judge(&fields)
        };
        if let Some(fault) = observation.as_ref().filter(|it| !it.holds)
            && monitor.expect.contains(condition)
        {
            reading.ok = false;
            reading.error = Some(condition.describe_fault(fault));
        }
        match observation {
            Some(observation) => check
                .observations
                .push((condition.key.clone(), observation)),
            None => {
                let field = condition.field.as_deref().unwrap_or("body");
                check.unusable = Some(format!("The answer has no usable value for {field}"));
            }
        }
    }
    check.reading = reading.to_json();
    check
}

/// Returns the observation for a rule that holds unless there is a description of a `fault`.
fn observe_fault(fault: Option<String>) -> Observation {
    Observation {
        holds: fault.is_none(),
        value: fault.unwrap_or_default(),
    }
}

/// Returns why an HTTP status fails the check. It must be 2xx, unless a condition names it.
fn status_error(monitor: &MonitorDefinition, status: u16) -> Option<String> {
    let names_status = |condition: &&Condition| condition.field.as_deref() == Some("status");
    if monitor.conditions().find(names_status).is_none() {
        return (!(200..300).contains(&status)).then(|| format!("The answer has status {status}"));
    }
    let status = status.to_string();
    let mut expectations = monitor.expect.iter().filter(names_status);
    expectations.find_map(|condition| {
        let observation = condition.judge_field(&Reading::new(&status), None)?;
        (!observation.holds).then(|| format!("The {}", condition.describe_fault(&observation)))
    })
}

/// Returns the time that a certificate has left, if that is short.
fn expires_soon(validity: &Range<Timestamp>, now: Timestamp) -> Option<Duration> {
    let until_end = |from| Duration::from_millis(validity.end.ms_since(from).max(0) as u64);
    let remaining = until_end(now);
    (remaining < certificate_notice(until_end(validity.start))).then_some(remaining)
}
