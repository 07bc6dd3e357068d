//! Records what the publishers have been told, and compares the history with it.

use crate::random::Run;
use crate::random::client::text;
use crate::random::nemesis::{Fault, Injection};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::{Timestamp, clock};
use hubbub_tests::Backend;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time within which SQLite flushes a message that MQTT has acknowledged, and a little for the
/// writer to get to it.
const MQTT_FLUSH_DELAY: Duration = Duration::from_millis(5_100);
/// The time that a server needs to notice that the database is back.
const OUTAGE_DETECTION: Duration = Duration::from_secs(2);

/// The messages that have been sent, by their text, which is unique.
pub(super) struct Ledger {
    backend: Backend,
    retention: Option<usize>,
    messages: RefCell<BTreeMap<String, Message>>,
}

struct Message {
    channel: &'static str,
    is_mqtt: bool,
    /// The time of the first attempt.
    sent_at: Instant,
    /// The same on the wall clock.
    timestamp: Timestamp,
    acknowledged_at: Option<Instant>,
}

impl Ledger {
    /// `retention` is the number of messages that a non-durable channel keeps.
    pub(super) fn new(backend: Backend, retention: Option<usize>) -> Ledger {
        Ledger {
            backend,
            retention,
            messages: RefCell::default(),
        }
    }

    /// Records a message before its first attempt.
    pub(super) fn send(&self, channel: &'static str, data: &str, is_mqtt: bool) {
        log::info!("sending to {channel}: {data}");
        let message = Message {
            channel,
            is_mqtt,
            sent_at: clock::now(),
            timestamp: clock::timestamp(),
            acknowledged_at: None,
        };
        self.messages.borrow_mut().insert(data.to_owned(), message);
    }

    pub(super) fn acknowledge(&self, run: &Run, data: &str) {
        run.record("acknowledged", data);
        let mut messages = self.messages.borrow_mut();
        messages.get_mut(data).unwrap().acknowledged_at = Some(clock::now());
    }

    /// Records a `violation` if the `reply` to `history` has a message twice, or lacks one that was
    /// acknowledged before `asked_at`.
    pub(super) fn check(&self, run: &Run, channel: &str, asked_at: Instant, reply: &Value) {
        let messages = reply["messages"].as_array().unwrap();
        let texts = Vec::from_iter(messages.iter().map(|message| text(&message["data"])));
        let mut history = BTreeSet::new();
        let repeated = Vec::from_iter(texts.iter().filter(|data| !history.insert(data.as_str())));

        let faults = run.faults.borrow();
        let mut lost = Vec::new();
        for (data, message) in self.messages.borrow().iter() {
            let is_due = message.channel == channel
                && message.acknowledged_at.is_some_and(|at| at < asked_at);
            if !is_due || history.contains(data.as_str()) || self.has_expired(message, messages) {
                continue;
            }
            if !faults.iter().any(|fault| self.may_lose(fault, message)) {
                lost.push(data.clone());
            }
        }

        if !lost.is_empty() || !repeated.is_empty() {
            log::info!("the history of {channel}: {reply}");
            let violation = format!("{channel} repeats {repeated:?}, and lacks {lost:?}");
            run.record("violation", violation);
        }
    }

    /// Returns `true` if `history` has enough newer messages for the retention to have dropped
    /// `message`.
    fn has_expired(&self, message: &Message, history: &[Value]) -> bool {
        let Some(retention) = self.retention.filter(|_| message.channel != "durable") else {
            return false;
        };
        let is_newer = |other: &&Value| {
            let id: MessageId = text(&other["id"]).parse().unwrap();
            id.timestamp() >= message.timestamp
        };
        history.iter().filter(is_newer).count() >= retention
    }

    /// Returns `true` if a fault exempts an acknowledged message from the guarantee.
    fn may_lose(&self, Injection { fault, period }: &Injection, message: &Message) -> bool {
        // On the other channels, MQTT waits for a flushed commit, like every other protocol.
        let is_best_effort = message.is_mqtt && matches!(message.channel, "plain" | "monitored");
        let Some(acknowledged_at) = message.acknowledged_at.filter(|_| is_best_effort) else {
            return false;
        };
        match fault {
            Fault::PowerCut => {
                let is_recent = period.start <= acknowledged_at + MQTT_FLUSH_DELAY;
                self.backend == Backend::Sqlite && message.sent_at <= period.start && is_recent
            }
            Fault::Database(_) | Fault::CrashInDoubt | Fault::Failover => {
                acknowledged_at >= period.start && message.sent_at < period.end + OUTAGE_DETECTION
            }
            _ => false,
        }
    }
}
