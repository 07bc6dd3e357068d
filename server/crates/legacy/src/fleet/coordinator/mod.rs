//! The sans-I/O state machine that coordinates a fleet of test clients.
//!
//! The caller supplies the time and performs the [`FleetEffect`]s returned by
//! [`Coordinator::poll_effect`]. A test run starts when the first client joins, and ends when no
//! client is active or queued.
//!
//! A client has two numbers: a *key*, which identifies its connection, and an *id*, which it is
//! assigned when it becomes active. Ids start at 100 in each run.

use super::line::FleetLine;
use hubbub_hub::{Now, Timestamp, seconds};
use hubbub_shared::legacy::fleet::{ClientReport, FleetEvent, FleetReport, FleetStatus};
use std::collections::{HashSet, VecDeque};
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
    /// The keys of the clients in `queue`, to avoid scanning the queue for every line received.
    queued_keys: HashSet<u64>,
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
            queued_keys: HashSet::new(),
            last_run_name: (String::new(), 0),
            effects: VecDeque::new(),
        }
    }

    /// Returns the next effect to perform, if any.
    pub(super) fn poll_effect(&mut self) -> Option<FleetEffect> {
        self.effects.pop_front()
    }

    pub(super) fn is_queued(&self, key: u64) -> bool {
        self.queued_keys.contains(&key)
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
        self.publish_event(key, event);
        LineOutcome::Accepted
    }

    /// Publishes an event about an invalid line, if the client is active.
    pub(super) fn report_invalid_line(&mut self, key: u64, line: String, reason: &str) {
        if let Some(id) = self.id(key) {
            self.publish_event(
                key,
                FleetEvent::InvalidLine {
                    id,
                    line,
                    reason: reason.to_owned(),
                },
            );
        }
    }

    /// Handles a disconnect. Does nothing if the client has already sent `done` or never joined.
    pub(super) fn handle_disconnect(&mut self, key: u64, reason: &str, now: Now) {
        if self.queued_keys.remove(&key) {
            let Some(index) = self.queue.iter().position(|queued| queued.key == key) else {
                return;
            };
            let queued = self.queue.remove(index);
            if let (Some(queued), Some(run)) = (queued, &self.run) {
                let channel = queue_channel(run);
                let event = FleetEvent::LeftQueue {
                    client: queued.identity.client,
                };
                self.effects
                    .push_back(FleetEffect::Publish(key, channel, event));
            }
        } else if self.id(key).is_some() {
            self.finish_client(key, FleetStatus::Aborted, reason, now);
        }
    }

    /// Returns the id of an active client.
    fn id(&self, key: u64) -> Option<u64> {
        let active = self
            .run
            .as_ref()?
            .active
            .iter()
            .find(|active| active.key == key)?;
        Some(active.report.id)
    }

    fn enqueue(&mut self, key: u64, identity: ClientIdentity, now: Now) -> LineOutcome {
        if self.queue.len() >= MAX_QUEUED {
            return LineOutcome::QueueFull;
        }
        self.ensure_run(now);
        self.queued_keys.insert(key);
        self.queue.push_back(QueuedClient {
            key,
            identity,
            queued_at: now.instant,
        });
        self.activate_queued(now);
        if let (Some(queued), Some(run)) =
            (self.queue.back().filter(|last| last.key == key), &self.run)
        {
            let event = FleetEvent::Waiting {
                client: queued.identity.client.clone(),
                position: self.queue.len(),
            };
            self.effects
                .push_back(FleetEffect::Publish(key, queue_channel(run), event));
        }
        LineOutcome::Accepted
    }

    fn ensure_run(&mut self, now: Now) {
        if self.run.is_none() {
            let name = self.next_run_name(now);
            self.run = Some(TestRun {
                name,
                started_at: now,
                next_id: FIRST_ID,
                active: Vec::new(),
                ended: Vec::new(),
            });
        }
    }

    /// Generates a run name of the form `SERVER-20260501T093000Z`, with a numeric suffix if several
    /// runs start in the same second. Characters that are invalid in channel names are replaced.
    fn next_run_name(&mut self, now: Now) -> String {
        let sanitize = |ch: char| {
            if ch.is_ascii_alphanumeric() || ch == '_' {
                ch
            } else {
                '-'
            }
        };
        let server: String = self.server.chars().map(sanitize).collect();
        let timestamp: String = now
            .timestamp()
            .as_str()
            .chars()
            .take(19)
            .filter(|ch| !"-:".contains(*ch))
            .collect();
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

    /// Assigns ids to queued clients while capacity remains.
    fn activate_queued(&mut self, now: Now) {
        let Some(run) = &mut self.run else {
            return;
        };
        while run.active.len() < MAX_ACTIVE && run.next_id < FIRST_ID + MAX_CLIENTS_PER_RUN {
            let Some(QueuedClient {
                key,
                identity,
                queued_at,
            }) = self.queue.pop_front()
            else {
                return;
            };
            self.queued_keys.remove(&key);
            let id = run.next_id;
            run.next_id += 1;
            let event = FleetEvent::Joined {
                id,
                client: identity.client.clone(),
                addr: identity.addr.clone(),
                waited_s: seconds(now.instant.saturating_duration_since(queued_at)),
            };
            run.active.push(ActiveClient {
                key,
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
            self.effects.push_back(FleetEffect::Activate(key));
            self.effects
                .push_back(FleetEffect::Send(key, format!("set_cid:{id}\n")));
            self.effects
                .push_back(FleetEffect::Publish(key, client_channel(run, id), event));
        }
    }

    fn publish_event(&mut self, key: u64, event: FleetEvent) {
        let Some(run) = &self.run else {
            return;
        };
        if let Some(active) = run.active.iter().find(|active| active.key == key) {
            self.effects.push_back(FleetEffect::Publish(
                key,
                client_channel(run, active.report.id),
                event,
            ));
        }
    }

    fn finish_client(&mut self, key: u64, status: FleetStatus, reason: &str, now: Now) {
        let Some(run) = &mut self.run else {
            return;
        };
        let Some(index) = run.active.iter().position(|active| active.key == key) else {
            return;
        };
        let ActiveClient {
            phase,
            mut report,
            cpu,
            memory,
            ..
        } = run.active.remove(index);
        if let Phase::Started(started_at) = phase {
            report.ran_s = seconds(now.instant.saturating_duration_since(started_at));
        }
        report.status = status;
        reason.clone_into(&mut report.reason);
        report.cpu_percent = cpu.value();
        report.memory_percent = memory.value();
        run.ended.push(report.clone());
        let effect = FleetEffect::Publish(
            key,
            client_channel(run, report.id),
            FleetEvent::Ended(report),
        );
        self.effects.push_back(effect);

        self.activate_queued(now);
        if self.run.as_ref().is_some_and(|run| run.active.is_empty()) {
            self.finish_run(key, now);
            // Clients can only remain queued here if the run reached `MAX_CLIENTS_PER_RUN`.
            if !self.queue.is_empty() {
                self.ensure_run(now);
                self.activate_queued(now);
            }
        }
    }

    fn finish_run(&mut self, key: u64, now: Now) {
        let Some(TestRun {
            name,
            started_at,
            mut ended,
            ..
        }) = self.run.take()
        else {
            return;
        };
        ended.sort_by_key(|client| client.id);
        let passed = ended
            .iter()
            .filter(|client| client.status == FleetStatus::Pass)
            .count() as u64;
        let report = FleetReport {
            server: self.server.clone(),
            started_at: started_at.timestamp().to_string(),
            // The wall clock may have been set back, but the end must not be before the start.
            ended_at: Timestamp::from_unix_ms(now.unix_ms.max(started_at.unix_ms)).to_string(),
            seconds: seconds(now.instant.saturating_duration_since(started_at.instant)),
            passed,
            aborted: ended.len() as u64 - passed,
            clients: ended,
            run: name,
        };
        let effect = FleetEffect::Publish(
            key,
            format!("fleet.{}.report", report.run),
            FleetEvent::Report(report.clone()),
        );
        self.effects.push_back(effect);
        self.effects
            .push_back(FleetEffect::Report(key, Box::new(report)));
    }
}

fn client_channel(run: &TestRun, id: u64) -> String {
    format!("fleet.{}.{id}", run.name)
}

/// Returns the channel for events about queued clients. Its last token, `line`, means the waiting
/// line.
fn queue_channel(run: &TestRun) -> String {
    format!("fleet.{}.line", run.name)
}

#[cfg(test)]
mod tests;
