//! The sans-I/O state machine that coordinates a fleet of test clients.
//!
//! The caller supplies the time and performs the [`FleetEffect`]s returned by
//! [`Coordinator::poll_effect`]. A test run starts when the first client joins, and ends when no
//! client is active or queued.
//!
//! A client has two numbers: a *key*, which identifies its connection, and an *id*, which it is
//! assigned when it becomes active. Ids start at 100 in each run.

use super::line::FleetLine;
use hubbub_broker::{Now, Rfc3339, seconds};
use hubbub_shared::legacy::fleet::{ClientReport, FleetEvent, FleetReport, FleetStatus};
use std::collections::VecDeque;
use std::time::Instant;

/// The maximum number of concurrently running clients, as in the protocol's original server.
/// Further clients are queued.
pub(super) const MAX_ACTIVE: usize = 5;
/// The maximum number of queued clients, a tenth of the default `max-clients`. Further clients are
/// disconnected. Queued clients are exempt from the idle timeout.
pub(super) const MAX_QUEUED: usize = 100;
/// The first client id of a run, as in the protocol's original server.
pub(super) const FIRST_ID: u64 = 100;
/// The maximum number of clients in one run, which keeps the report within a channel's default
/// history size of 256 KiB. Later clients wait for the next run.
pub(super) const MAX_CLIENTS_PER_RUN: u64 = 800;

/// The identity of a client on the hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    /// The client's name.
    pub client: String,
    /// The client's remote address.
    pub addr: String,
}

/// The result of handling a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineOutcome {
    Accepted,
    /// The client has finished, and its connection must be closed.
    Done,
    /// The line was invalid for the given reason.
    Invalid(&'static str),
    /// The queue is full, and the connection must be closed.
    QueueFull,
}

/// An action for the caller to perform. The first field is always the client's key.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum FleetEffect {
    /// Send a line to the client.
    Send(u64, String),
    /// Mark the client as active, now that it has been assigned an id.
    Activate(u64),
    /// Publish an event to a channel on behalf of the client.
    Publish(u64, String, FleetEvent),
    /// Store the report of the finished run. The key is that of the last client to leave.
    Report(u64, Box<FleetReport>),
}

/// The progress of an active client through the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    HasId,
    Ready,
    Started(Instant),
}

#[derive(Debug)]
struct ActiveClient {
    key: u64,
    /// The channel of the client's events.
    channel: String,
    phase: Phase,
    report: ClientReport,
    cpu: Mean,
    memory: Mean,
}

/// A running arithmetic mean.
#[derive(Debug, Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Mean {
    fn add(&mut self, value: f64) {
        self.sum += value;
        self.count = self.count.saturating_add(1);
    }

    fn value(&self) -> Option<f64> {
        (self.count > 0).then(|| self.sum / f64::from(self.count))
    }
}

#[derive(Debug)]
struct QueuedClient {
    key: u64,
    identity: ClientIdentity,
    queued_at: Instant,
}

#[derive(Debug)]
struct TestRun {
    name: String,
    started_at: Now,
    next_id: u64,
    active: Vec<ActiveClient>,
    ended: Vec<ClientReport>,
}

impl TestRun {
    fn find(&mut self, key: u64) -> Option<&mut ActiveClient> {
        self.active.iter_mut().find(|active| active.key == key)
    }
}

/// The state of the current run and of the queue of waiting clients.
#[derive(Debug)]
pub(super) struct Coordinator {
    server: String,
    run: Option<TestRun>,
    queue: VecDeque<QueuedClient>,
    /// The base name and numeric suffix of the previous run.
    last_run_name: (String, u32),
    effects: VecDeque<FleetEffect>,
}

impl Coordinator {
    /// Creates an idle coordinator. `server` is the server name, which prefixes run names.
    pub(super) fn new(server: &str) -> Self {
        Coordinator {
            server: server.to_owned(),
            run: None,
            queue: VecDeque::new(),
            last_run_name: (String::new(), 0),
            effects: VecDeque::new(),
        }
    }

    /// Returns the next effect to perform, if any.
    pub(super) fn poll_effect(&mut self) -> Option<FleetEffect> {
        self.effects.pop_front()
    }

    pub(super) fn is_queued(&self, key: u64) -> bool {
        self.queue.iter().any(|queued| queued.key == key)
    }

    /// Handles a line from a client.
    pub(super) fn handle_line(
        &mut self,
        key: u64,
        line: FleetLine,
        identity: impl FnOnce() -> ClientIdentity,
        now: Now,
    ) -> LineOutcome {
        if self.is_queued(key) {
            return LineOutcome::Invalid("no commands are allowed while waiting for an id");
        }
        let Some(active) = self.run.as_mut().and_then(|run| run.find(key)) else {
            return match line {
                FleetLine::GetCid => self.enqueue(key, identity(), now),
                // A client may leave without ever joining.
                FleetLine::Done => LineOutcome::Done,
                _ => LineOutcome::Invalid("get_cid must be sent first"),
            };
        };

        let id = active.report.id;
        let event = match line {
            FleetLine::GetCid => return LineOutcome::Invalid("an id was already assigned"),
            FleetLine::Ready => {
                if active.phase != Phase::HasId {
                    return LineOutcome::Invalid("ready is only allowed once, before start");
                }
                active.phase = Phase::Ready;
                self.effects
                    .push_back(FleetEffect::Send(key, "run_tests\n".to_owned()));
                FleetEvent::Ready { id }
            }
            FleetLine::FileStats { chunk_mb, file_mb } => {
                active.report.chunk_mb = Some(chunk_mb);
                active.report.file_mb = Some(file_mb);
                FleetEvent::FileStats {
                    id,
                    chunk_mb,
                    file_mb,
                }
            }
            FleetLine::Start => {
                if let Phase::Started(_) = active.phase {
                    return LineOutcome::Invalid("start was already sent");
                }
                active.phase = Phase::Started(now.instant);
                FleetEvent::Started { id }
            }
            FleetLine::Heartbeat => {
                active.report.heartbeats += 1;
                FleetEvent::Heartbeat { id }
            }
            FleetLine::Stats { .. } | FleetLine::FileRoll
                if !matches!(active.phase, Phase::Started(_)) =>
            {
                return LineOutcome::Invalid("start must be sent first");
            }
            FleetLine::Stats { cpu, memory } => {
                active.cpu.add(cpu);
                active.memory.add(memory);
                FleetEvent::Stats {
                    id,
                    cpu_percent: cpu,
                    memory_percent: memory,
                }
            }
            FleetLine::FileRoll => {
                active.report.files += 1;
                FleetEvent::FileRoll {
                    id,
                    files: active.report.files,
                }
            }
            FleetLine::Done => {
                self.finish_client(key, FleetStatus::Pass, "done", now);
                return LineOutcome::Done;
            }
        };
        let effect = FleetEffect::Publish(key, active.channel.clone(), event);
        self.effects.push_back(effect);
        LineOutcome::Accepted
    }

    /// Publishes an event about an invalid line, if the client is active.
    pub(super) fn report_invalid_line(&mut self, key: u64, line: String, reason: &str) {
        if let Some(active) = self.run.as_mut().and_then(|run| run.find(key)) {
            let id = active.report.id;
            let reason = reason.to_owned();
            let event = FleetEvent::InvalidLine { id, line, reason };
            let effect = FleetEffect::Publish(key, active.channel.clone(), event);
            self.effects.push_back(effect);
        }
    }

    /// Handles a disconnect. Does nothing if the client has already sent `done` or never joined.
    pub(super) fn handle_disconnect(&mut self, key: u64, reason: &str, now: Now) {
        let index = self.queue.iter().position(|queued| queued.key == key);
        match index.and_then(|index| self.queue.remove(index)) {
            Some(queued) => {
                let client = queued.identity.client;
                self.publish_queue_event(key, FleetEvent::LeftQueue { client });
            }
            None => self.finish_client(key, FleetStatus::Aborted, reason, now),
        }
    }

    fn enqueue(&mut self, key: u64, identity: ClientIdentity, now: Now) -> LineOutcome {
        if self.queue.len() >= MAX_QUEUED {
            return LineOutcome::QueueFull;
        }
        let client = identity.client.clone();
        self.queue.push_back(QueuedClient {
            key,
            identity,
            queued_at: now.instant,
        });
        self.activate_queued(now);
        if self.is_queued(key) {
            let position = self.queue.len();
            self.publish_queue_event(key, FleetEvent::Waiting { client, position });
        }
        LineOutcome::Accepted
    }

    /// Generates a run name of the form `SERVER-20260501T093000Z`, with a numeric suffix if several
    /// runs start in the same second. Characters that are invalid in channel names are replaced.
    fn next_run_name(&mut self, now: Now) -> String {
        let is_invalid = |ch: char| !ch.is_ascii_alphanumeric() && ch != '_';
        let server = self.server.replace(is_invalid, "-");
        // The first 19 characters of an RFC 3339 time end with the seconds.
        let timestamp = format!("{:.19}", now.rfc3339().as_str()).replace(['-', ':'], "");
        let name = format!("{server}-{timestamp}Z");
        let number = if self.last_run_name.0 == name {
            self.last_run_name.1 + 1
        } else {
            1
        };
        self.last_run_name = (name.clone(), number);
        if number == 1 {
            name
        } else {
            format!("{name}-{number}")
        }
    }

    /// Assigns ids to queued clients while capacity remains. Starts a run if there is none.
    fn activate_queued(&mut self, now: Now) {
        let mut run = self.run.take().unwrap_or_else(|| TestRun {
            name: self.next_run_name(now),
            started_at: now,
            next_id: FIRST_ID,
            active: Vec::new(),
            ended: Vec::new(),
        });
        while run.active.len() < MAX_ACTIVE
            && run.next_id < FIRST_ID + MAX_CLIENTS_PER_RUN
            && let Some(queued) = self.queue.pop_front()
        {
            let QueuedClient { key, identity, .. } = queued;
            let id = run.next_id;
            run.next_id += 1;
            let event = FleetEvent::Joined {
                id,
                client: identity.client.clone(),
                addr: identity.addr.clone(),
                waited_s: seconds(now.instant.saturating_duration_since(queued.queued_at)),
            };
            let channel = format!("fleet.{}.{id}", run.name);
            run.active.push(ActiveClient {
                key,
                channel: channel.clone(),
                phase: Phase::HasId,
                report: ClientReport {
                    id,
                    client: identity.client,
                    addr: identity.addr,
                    ..ClientReport::default()
                },
                cpu: Mean::default(),
                memory: Mean::default(),
            });
            self.effects.extend([
                FleetEffect::Activate(key),
                FleetEffect::Send(key, format!("set_cid:{id}\n")),
                FleetEffect::Publish(key, channel, event),
            ]);
        }
        self.run = Some(run);
    }

    /// Publishes an event about a queued client. The channel's last token means the waiting line.
    fn publish_queue_event(&mut self, key: u64, event: FleetEvent) {
        if let Some(run) = &self.run {
            let channel = format!("fleet.{}.line", run.name);
            self.effects
                .push_back(FleetEffect::Publish(key, channel, event));
        }
    }

    /// Adds an active client to the report of its run. Does nothing if `key` is not active.
    fn finish_client(&mut self, key: u64, status: FleetStatus, reason: &str, now: Now) {
        let Some(run) = &mut self.run else {
            return;
        };
        let Some(index) = run.active.iter().position(|active| active.key == key) else {
            return;
        };
        let active = run.active.remove(index);
        let mut report = active.report;
        if let Phase::Started(started_at) = active.phase {
            report.ran_s = seconds(now.instant.saturating_duration_since(started_at));
        }
        report.status = status;
        reason.clone_into(&mut report.reason);
        report.cpu_percent = active.cpu.value();
        report.memory_percent = active.memory.value();
        run.ended.push(report.clone());
        let effect = FleetEffect::Publish(key, active.channel, FleetEvent::Ended(report));
        self.effects.push_back(effect);

        self.activate_queued(now);
        if let Some(run) = self.run.take_if(|run| run.active.is_empty()) {
            self.finish_run(run, key, now);
            // Clients can only remain queued here if the run reached `MAX_CLIENTS_PER_RUN`.
            if !self.queue.is_empty() {
                self.activate_queued(now);
            }
        }
    }

    fn finish_run(&mut self, run: TestRun, key: u64, now: Now) {
        let started_at = run.started_at;
        let mut ended = run.ended;
        ended.sort_by_key(|client| client.id);
        let passed = ended
            .iter()
            .filter(|client| client.status == FleetStatus::Pass)
            .count() as u64;
        let report = FleetReport {
            server: self.server.clone(),
            started_at: started_at.rfc3339().to_string(),
            // The wall clock may have been set back, but the end must not be before the start.
            ended_at: Rfc3339::new(now.wall.max(started_at.wall)).to_string(),
            seconds: seconds(now.instant.saturating_duration_since(started_at.instant)),
            passed,
            aborted: ended.len() as u64 - passed,
            clients: ended,
            run: run.name,
        };
        let channel = format!("fleet.{}.report", report.run);
        self.effects.extend([
            FleetEffect::Publish(key, channel, FleetEvent::Report(report.clone())),
            FleetEffect::Report(key, Box::new(report)),
        ]);
    }
}

#[cfg(test)]
mod tests;
