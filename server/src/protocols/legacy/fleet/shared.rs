//! The state that all clients of the fleet share: the coordinator behind one lock. Its decisions are carried out
//! outside of that lock, in order. Called by the clients' connections.

use super::archive;
use super::coordinator::{Coordinator, Effect, Verdict, Who};
use super::line::Line;
use crate::operations::{Caller, ChannelUpdate, Messages, Server};
use crate::rt;
use hubbub_hub::{Batch, Client, Item, LogLimit};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::Payload;
use hubbub_shared::fleet::{Report, REPORTS};
use hubbub_shared::names::quote;
use hubbub_shared::refusal::Refusal;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::Arc;

/// How much of an invalid line is published, in bytes. A guess: enough to recognise it.
const MAX_TOLD: usize = 200;

/// One client, as the other clients' tasks see it.
pub struct Seat {
    /// The client.
    pub client: Arc<Client>,
    /// The caller for publishing the client's events.
    caller: Caller,
    /// Its name and address. Clients of the fleet never change their names.
    who: Who,
    place: AtomicU8,
}

/// The values of `Seat::place`.
const NEW: u8 = 0;
const IN_LINE: u8 = 1;
const HAS_ID: u8 = 2;

impl Seat {
    /// A client that has sent nothing yet.
    pub fn new(client: Arc<Client>) -> Seat {
        let who = Who { client: client.name().to_string(), addr: client.addr.to_string() };
        Seat { caller: Caller::new(client.clone()), client, who, place: AtomicU8::new(NEW) }
    }

    /// Whether it waits in line. Then it may be silent for as long as it likes.
    pub fn is_in_line(&self) -> bool {
        self.place.load(Ordering::Acquire) == IN_LINE
    }

    /// Whether it has its id. Another client's task may have given it.
    pub fn has_id(&self) -> bool {
        self.place.load(Ordering::Acquire) == HAS_ID
    }
}

/// The state of the fleet.
pub struct Fleet {
    /// Used to publish events.
    pub server: Arc<Server>,
    data_dir: PathBuf,
    state: Mutex<State>,
}

struct State {
    coordinator: Coordinator,
    /// The connected clients that have joined, by key.
    seats: HashMap<u64, Arc<Seat>>,
    /// Decisions that are not carried out yet.
    due: VecDeque<(Arc<Seat>, Effect)>,
    /// Whether a task is carrying them out. Others then leave theirs to that task, so that everything is published
    /// in order.
    is_busy: bool,
    log_limit: LogLimit,
}

impl Fleet {
    /// A fleet without clients. Its reports are stored in the data folder.
    pub fn new(server: Arc<Server>, data_dir: PathBuf) -> Arc<Fleet> {
        let state = State {
            coordinator: Coordinator::new(&server.hub.name),
            seats: HashMap::new(),
            due: VecDeque::new(),
            is_busy: false,
            log_limit: LogLimit::default(),
        };
        Arc::new(Fleet { server, data_dir, state: Mutex::new(state) })
    }

    /// Checks that a client may take part, which needs write access to the channel of the reports.
    pub fn authorize(&self, seat: &Seat) -> Result<(), Refusal> {
        seat.caller.may(Right::Write, Kind::Channel, REPORTS, &self.server.access)
    }

    /// Handles a valid line.
    pub fn said(&self, seat: &Arc<Seat>, line: Line, batch: &mut Batch) -> Verdict {
        let key = seat.client.key;
        let verdict = {
            let mut state = self.state.lock();
            if line == Line::GetCid {
                state.seats.entry(key).or_insert_with(|| seat.clone());
            }
            let verdict = state.coordinator.said(key, line, || seat.who.clone(), batch.now);
            if state.coordinator.is_in_line(key) {
                seat.place.store(IN_LINE, Ordering::Release);
            }
            state.collect();
            if matches!(verdict, Verdict::Done | Verdict::Full) {
                state.seats.remove(&key);
            }
            verdict
        };
        self.work(batch);
        verdict
    }

    /// Handles an invalid line: logs and publishes it, at a limited rate.
    pub fn nonsense(&self, seat: &Seat, line: &[u8], why: &str, batch: &mut Batch) {
        let Some(left_out) = self.state.lock().log_limit.one_more(batch.now.instant) else { return };
        let line = String::from_utf8_lossy(&line[..line.len().min(MAX_TOLD)]).into_owned();
        log::warn!(
            client = seat.who.client.as_str(), addr = seat.who.addr.as_str(), line = quote(&line).as_str(),
            left_out;
            "a client of the fleet sent a line that makes no sense: {why}"
        );
        {
            let mut state = self.state.lock();
            state.coordinator.report_nonsense(seat.client.key, line, why);
            state.collect();
        }
        self.work(batch);
    }

    /// A client has disconnected.
    pub fn gone(&self, seat: &Seat, reason: &str, batch: &mut Batch) {
        {
            let mut state = self.state.lock();
            state.coordinator.gone(seat.client.key, reason, batch.now);
            state.collect();
            state.seats.remove(&seat.client.key);
        }
        self.work(batch);
    }

    /// Carries out the pending decisions, unless another task is doing that.
    fn work(&self, batch: &mut Batch) {
        if std::mem::replace(&mut self.state.lock().is_busy, true) {
            return;
        }
        loop {
            let (seat, effect) = {
                let mut state = self.state.lock();
                let Some(next) = state.due.pop_front() else {
                    state.is_busy = false;
                    return;
                };
                next
            };
            self.perform(seat, effect, batch);
        }
    }

    fn perform(&self, seat: Arc<Seat>, effect: Effect, batch: &mut Batch) {
        match effect {
            Effect::Send(_, line) => {
                batch.write(&seat.client, 0, |out| out.extend_from_slice(line.as_bytes()));
            }
            // Wake its own task, which must now watch for silence.
            Effect::Turn(_) => {
                seat.place.store(HAS_ID, Ordering::Release);
                seat.client.task.wake();
            }
            Effect::Publish(_, channel, event) => {
                let event =
                    serde_json::to_string(&event).expect("events have texts for keys and finite numbers");
                self.publish(&seat, &channel, &event, batch);
            }
            Effect::Report(_, report) => self.report(seat, *report, batch),
        }
    }

    /// Logs a report, publishes it on the reports channel, and writes it to the disk.
    fn report(&self, seat: Arc<Seat>, report: Report, batch: &mut Batch) {
        log::info!(
            run = report.run.as_str(), clients = report.clients.len(), passed = report.passed,
            aborted = report.aborted, seconds = report.seconds;
            "{}", report.headline()
        );
        if let Err(refusal) = self.authorize(&seat) {
            return log::warn!(run = report.run.as_str(); "the report is not stored: {refusal}");
        }
        // Keep the channel, so that its history has the last reports.
        let created = (!self.server.hub.channels.metadata.is_permanent(REPORTS)).then(|| {
            let topic = Some("the reports of test fleets".to_owned());
            self.server.update_channel(
                None,
                REPORTS,
                ChannelUpdate { topic, ..Default::default() },
                batch.now,
            )
        });
        self.publish(&seat, REPORTS, &report.to_json(), batch);
        let data_dir = self.data_dir.clone();
        // The client's socket counts as open until the report is written, so a server that stops waits for it.
        rt::spawn(async move {
            let run = report.run.clone();
            match rt::unblock(move || archive::write(&data_dir, &report)).await {
                Ok(path) => log::info!(run = run.as_str(), path:% = path.display(); "report written"),
                Err(error) => log::warn!(
                    run = run.as_str();
                    "the report is on the channel {REPORTS}, but not on the disk: {error}"
                ),
            }
            if let Some(created) = created {
                if let Err(refusal) = async { created?.await }.await {
                    log::debug!(channel = REPORTS; "the reports may be forgotten soon: {refusal}");
                }
            }
            drop(seat);
        });
    }
}

impl Fleet {
    /// Publishes in a client's name, with that client's rights.
    fn publish(&self, seat: &Seat, channel: &str, data: &str, batch: &mut Batch) {
        let (server, caller, item) = (&self.server, &seat.caller, Item::new(Payload::Json(data)));
        let published = server
            .authorize(caller, channel, batch.now)
            .and_then(|grant| server.publish(caller, &grant, Messages::new(&[item]), Vec::new, batch));
        if let Err(refusal) = published {
            // There is no room for the channel. The run continues.
            log::debug!(channel; "cannot publish an event of a fleet: {refusal}");
        }
    }
}

impl State {
    /// Takes the coordinator's decisions, with the clients that they are about.
    fn collect(&mut self) {
        while let Some(effect) = self.coordinator.next() {
            let key = match &effect {
                Effect::Send(key, _)
                | Effect::Turn(key)
                | Effect::Publish(key, ..)
                | Effect::Report(key, _) => key,
            };
            if let Some(seat) = self.seats.get(key) {
                self.due.push_back((seat.clone(), effect));
            }
        }
    }
}
