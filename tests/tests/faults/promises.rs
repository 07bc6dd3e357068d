//! The promises of the documents that are checked, word for word, and what breaks them. Each check names one.

use crate::record::{Entry, Record, Time};
use crate::{answers::Answers, delivery::Delivery, events::Events};
use std::collections::BTreeMap;
use std::time::Duration;

/// A sentence of a document.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
pub struct Promise {
    pub document: &'static str,
    pub says: &'static str,
}

macro_rules! promises {
    ($($document:literal: $($name:ident $says:literal,)*)*) => {
        $($(pub const $name: Promise = Promise { document: $document, says: $says };)*)*
        /// All of them.
        pub const ALL: &[Promise] = &[$($($name,)*)*];
    };
}
pub(crate) use promises;

promises! {
    "reference/protocol.md":
    ONE_ANSWER "A command with an `id` receives exactly one reply, whose first field is `re`.",
    ORDER "Messages from one publisher on one channel arrive in the order in which they were published.",
    COUNTED "`seq` numbers the messages of that origin on that channel, without gaps.",
    ONE_NAME "a `seq` never identifies two messages",
    ONE_COPY "A client receives a message once, however many of its subscriptions match.",
    SUBSCRIBERS "counts the clients that the message was queued for, and each group as one.",
    CLOSING_COMES "When the server closes a connection, it first sends the queued data and then `closing`.",
    CLOSING_IS_LAST "`closing` is the last event on a connection.",
    CLOSING_REASON "| `draining` | server | The server is about to stop. |",
    CLOSING_RETRY "below 200 if `try` lists other servers, and otherwise between 200 and 1,500.",
    CLOSING_TRY "`try` lists the client addresses of other servers in order of preference.",
    DRAIN_ANSWERS "It rejects new requests with `draining`, but still delivers the responses to pending ones.",
    REQUESTS "If a provider disconnects before responding, the request goes to another provider",
    REQUEST_TIME "A request fails with `timeout` after `timeout_ms`, which defaults to 5,000.",
    EVENTS "Each server reports the events of the whole cluster to its own clients.",
    "reference/guarantees.md":
    LOSS_SHOWS "A subscriber that misses messages observes a jump in `seq`, a `gap` notice, or a disconnect.",
    "guides/high-availability.md":
    REACHES_ALL "A message published on one server reaches the subscribers on all servers once each",
    ONE_MEMBER "each message goes to at most one member, if possible on the publisher's server.",
    SUBSCRIBE_TIME "`subscribe` is acknowledged when all linked servers have confirmed the subscription, or after 250 ms",
    LIST_TIME "Each server has one second to respond",
    CLOSED_ONCE "each of its clients is reported as closed once",
    AGREE "Ten seconds after it heals, all servers agree again.",
}

/// Violations that follow each other so closely have one cause, as a rule.
const BURST: Duration = Duration::from_millis(300);
/// The most bursts of one kind in a report.
const EXAMPLES: usize = 8;

/// A broken promise.
#[derive(Debug)]
pub struct Violation {
    pub promise: Promise,
    pub at: Time,
    pub what: String,
}

/// Where checks put what they find.
#[derive(Debug, Default)]
pub struct Found(pub Vec<Violation>);

impl Found {
    pub fn push(&mut self, promise: Promise, at: Time, what: String) {
        self.0.push(Violation { promise, at, what });
    }

    /// By promise: how often it was broken, and the first example of each burst.
    pub fn report(&self) -> String {
        let mut by_promise: BTreeMap<Promise, Vec<&Violation>> = BTreeMap::new();
        for violation in &self.0 {
            by_promise.entry(violation.promise).or_default().push(violation);
        }
        let mut out = String::new();
        for (promise, mut broken) in by_promise {
            broken.sort_by_key(|violation| violation.at);
            out += &format!("\n{} times: docs/{}: \"{}\"\n", broken.len(), promise.document, promise.says);
            let bursts = broken.chunk_by(|a, b| b.at < a.at + BURST);
            for burst in bursts.take(EXAMPLES) {
                let (at, what) = (burst[0].at.as_secs_f64(), &burst[0].what);
                out += &format!("    {} times from {at:.3} s on: {what}\n", burst.len());
            }
        }
        out
    }
}

/// Reads a record entry by entry, and collects the promises that it breaks. It remembers only what it still needs.
#[derive(Debug, Default)]
pub struct Checker {
    pub record: Record,
    pub delivery: Delivery,
    pub answers: Answers,
    events: Events,
    pub found: Found,
}

impl Checker {
    pub fn note(&mut self, at: Time, entry: &Entry) {
        self.record.note(at, entry);
        self.delivery.note(&self.record, at, entry, &mut self.found);
        self.answers.note(&self.record, at, entry, &mut self.found);
        self.events.note(&self.record, at, entry, &mut self.found);
    }

    /// Checks what can only be known at the end: call it when all faults are over and everything has arrived.
    pub fn settle(&mut self, at: Time) {
        self.answers.settle(&self.delivery, at, &mut self.found);
        self.delivery.settle(&self.record, &mut self.found);
        self.events.settle(&self.record, at, &mut self.found);
        self.record.settle();
    }
}
