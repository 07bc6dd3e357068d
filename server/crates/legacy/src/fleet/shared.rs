//! The state shared by all connections of the legacy fleet protocol.
//!
//! The coordinator is protected by a single lock. The actions that it requests (its
//! [`FleetEffect`]s) are performed in order, outside that lock.

use super::archive;
use super::coordinator::{ClientIdentity, Coordinator, FleetEffect, LineOutcome};
use super::line::FleetLine;
use hubbub_app::{Caller, ChannelUpdate, Messages, Server};
use hubbub_broker::{Client, Item, LogLimit, Now, TurnContext};
use hubbub_net::rt;
use hubbub_shared::encoding::Payload;
use hubbub_shared::legacy::fleet::{FleetReport, REPORTS_CHANNEL};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::ProtocolError;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// The length to which an invalid line is truncated in logs and events.
const MAX_REPORTED_LINE_BYTES: usize = 200;

/// The state of one fleet client that other connections' tasks can access.
pub(crate) struct FleetMember {
    pub client: Arc<Client>,
    /// The identity and permissions with which the client's events are published.
    caller: Caller,
    /// Captured at connection time, since fleet clients cannot change their names.
    identity: ClientIdentity,
    status: AtomicU8,
}

/// The values of `FleetMember::status`.
const NEW: u8 = 0;
const QUEUED: u8 = 1;
const HAS_ID: u8 = 2;

impl FleetMember {
    pub(crate) fn new(client: Arc<Client>) -> Self {
        let identity = ClientIdentity {
            client: client.name().to_string(),
            addr: client.addr.to_string(),
        };
        Self {
            caller: Caller::new(client.clone()),
            client,
            identity,
            status: AtomicU8::new(NEW),
        }
    }

    /// Returns `true` if the client is queued, and therefore exempt from the idle timeout.
    pub(crate) fn is_queued(&self) -> bool {
        self.status.load(Ordering::Acquire) == QUEUED
    }

    /// Returns `true` if the client has been assigned an id, possibly by another connection's task.
    pub(crate) fn has_id(&self) -> bool {
        self.status.load(Ordering::Acquire) == HAS_ID
    }
}

/// A fleet of test clients and its coordinator.
pub struct Fleet {
    /// Used to publish events.
    pub server: Arc<Server>,
    data_dir: PathBuf,
    state: Mutex<FleetState>,
}

struct FleetState {
    coordinator: Coordinator,
    /// The connected clients that have joined, by key.
    members: HashMap<u64, Arc<FleetMember>>,
    /// Effects that have not been performed yet.
    pending_effects: VecDeque<(Arc<FleetMember>, FleetEffect)>,
    /// Whether a task is performing effects. Other tasks then only enqueue theirs, which keeps
    /// events in order.
    is_performing_effects: bool,
    log_limit: LogLimit,
}

impl Fleet {
    /// Creates an empty fleet that archives its reports in `data_dir`.
    pub fn new(server: Arc<Server>, data_dir: PathBuf) -> Arc<Fleet> {
        let state = FleetState {
            coordinator: Coordinator::new(&server.broker.name),
            members: HashMap::new(),
            pending_effects: VecDeque::new(),
            is_performing_effects: false,
            log_limit: LogLimit::default(),
        };
        Arc::new(Fleet {
            server,
            data_dir,
            state: Mutex::new(state),
        })
    }

    /// Checks that a client may participate, which requires write access to the reports channel.
    pub(crate) fn authorize(&self, member: &FleetMember) -> Result<(), ProtocolError> {
        member.caller.authorize(
            Permission::Write,
            SubjectKind::Channel,
            REPORTS_CHANNEL,
            &self.server.access,
        )
    }

    /// Handles a valid line.
    pub(crate) fn handle_line(
        &self,
        member: &Arc<FleetMember>,
        line: FleetLine,
        turn: &mut TurnContext,
    ) -> LineOutcome {
        let key = member.client.key;
        if line == FleetLine::GetCid {
            self.state.lock().members.insert(key, member.clone());
        }
        self.update(turn, |coordinator, now| {
            let outcome = coordinator.handle_line(key, line, || member.identity.clone(), now);
            if coordinator.is_queued(key) {
                member.status.store(QUEUED, Ordering::Release);
            }
            outcome
        })
    }

    /// Logs an invalid line and publishes an event for it, subject to a rate limit.
    pub(crate) fn handle_invalid_line(
        &self,
        member: &FleetMember,
        line: &[u8],
        reason: &str,
        turn: &mut TurnContext,
    ) {
        let Some(suppressed) = self.state.lock().log_limit.try_acquire(turn.now.instant) else {
            return;
        };
        let line =
            String::from_utf8_lossy(&line[..line.len().min(MAX_REPORTED_LINE_BYTES)]).into_owned();
        log::warn!(
            client = member.identity.client.as_str(),
            addr = member.identity.addr.as_str(),
            line = quote(&line).as_str(),
            suppressed;
            "invalid line from fleet client: {reason}"
        );
        self.update(turn, |coordinator, _| {
            coordinator.report_invalid_line(member.client.key, line, reason)
        });
    }

    pub(crate) fn handle_disconnect(
        &self,
        member: &FleetMember,
        reason: &str,
        turn: &mut TurnContext,
    ) {
        let key = member.client.key;
        self.update(turn, |coordinator, now| {
            coordinator.handle_disconnect(key, reason, now)
        });
        self.state.lock().members.remove(&key);
    }

    /// Applies `change` to the coordinator. Then performs the resulting effects, unless another task
    /// is already performing effects and will reach them.
    fn update<T>(
        &self,
        turn: &mut TurnContext,
        change: impl FnOnce(&mut Coordinator, Now) -> T,
    ) -> T {
        let mut state = self.state.lock();
        let output = change(&mut state.coordinator, turn.now);
        state.collect_effects();

        if !state.is_performing_effects {
            state.is_performing_effects = true;
            while let Some((member, effect)) = state.pending_effects.pop_front() {
                MutexGuard::unlocked(&mut state, || self.perform(member, effect, turn));
            }
            state.is_performing_effects = false;
        }
        output
    }

    fn perform(&self, member: Arc<FleetMember>, effect: FleetEffect, turn: &mut TurnContext) {
        match effect {
            FleetEffect::Send(_, line) => {
                turn.write(&member.client, 0, |out| {
                    out.extend_from_slice(line.as_bytes())
                });
            }
            // Wake the client's task so that it starts the idle timeout.
            FleetEffect::Activate(_) => {
                member.status.store(HAS_ID, Ordering::Release);
                member.client.waker.wake();
            }
            FleetEffect::Publish(_, channel, event) => {
                let event = serde_json::to_string(&event)
                    .expect("events have string keys and finite numbers");
                self.publish(&member, &channel, &event, turn);
            }
            FleetEffect::Report(_, report) => self.publish_report(member, *report, turn),
        }
    }

    /// Logs a report, publishes it to the reports channel and archives it on disk.
    fn publish_report(
        &self,
        member: Arc<FleetMember>,
        report: FleetReport,
        turn: &mut TurnContext,
    ) {
        log::info!(
            run = report.run.as_str(), clients = report.clients.len(), passed = report.passed,
            aborted = report.aborted, seconds = report.seconds;
            "{}", report.headline()
        );
        if let Err(error) = self.authorize(&member) {
            return log::warn!(run = report.run.as_str(); "fleet report not stored: {error}");
        }

        // Make the channel permanent so that its history retains recent reports.
        let server = &self.server;
        let mut created = None;
        if !server
            .broker
            .channels
            .metadata
            .is_permanent(REPORTS_CHANNEL)
        {
            let update = ChannelUpdate {
                topic: Some("the reports of test fleets".to_owned()),
                ..Default::default()
            };
            created = Some(server.update_channel(None, REPORTS_CHANNEL, update, turn.now));
        }
        self.publish(&member, REPORTS_CHANNEL, &report.to_json(), turn);

        let data_dir = self.data_dir.clone();
        // The task holds `member`, so the client's socket still counts as open. That makes a
        // shutdown wait until the report is written.
        rt::spawn(async move {
            let run = report.run.clone();
            match rt::unblock(move || archive::write(&data_dir, &report)).await {
                Ok(path) => {
                    log::info!(run = run.as_str(), path:% = path.display(); "report written")
                }
                Err(error) => log::warn!(
                    run = run.as_str();
                    "report published to {REPORTS_CHANNEL} but not written to disk: {error}"
                ),
            }
            if let Some(created) = created
                && let Err(error) = async { created?.await }.await
            {
                log::debug!(
                    channel = REPORTS_CHANNEL;
                    "cannot make the reports channel permanent: {error}"
                );
            }
            drop(member);
        });
    }

    /// Publishes on behalf of a client, with that client's permissions.
    fn publish(&self, member: &FleetMember, channel: &str, data: &str, turn: &mut TurnContext) {
        let server = &self.server;
        let caller = &member.caller;
        let item = Item::new(Payload::Json(data));
        let published = server
            .authorize_publish(caller, channel, turn.now)
            .and_then(|grant| server.publish(caller, &grant, Messages::new(&[item]), turn));
        if let Err(error) = published {
            // For example, the channel limit was reached. The run continues regardless.
            log::debug!(channel; "cannot publish fleet event: {error}");
        }
    }
}

impl FleetState {
    /// Moves the coordinator's effects to `pending_effects`, pairing each with its client.
    fn collect_effects(&mut self) {
        while let Some(effect) = self.coordinator.poll_effect() {
            let key = match &effect {
                FleetEffect::Send(key, _)
                | FleetEffect::Activate(key)
                | FleetEffect::Publish(key, ..)
                | FleetEffect::Report(key, _) => key,
            };
            if let Some(member) = self.members.get(key) {
                self.pending_effects.push_back((member.clone(), effect));
            }
        }
    }
}
