//! The guarantees under test, quoted verbatim from the documentation, and the checker that reports
//! violations of them.

use crate::faults::delivery::DeliveryChecker;
use crate::faults::events::EventChecker;
use crate::faults::history::{Entry, History, Time};
use crate::faults::replies::ReplyChecker;
use std::collections::BTreeMap;
use std::time::Duration;

/// A guarantee quoted from the documentation.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
pub(crate) struct Guarantee {
    pub document: &'static str,
    pub quote: &'static str,
}

macro_rules! define_guarantees {
    ($($document:literal: $($name:ident $quote:literal,)*)*) => {
        $($(
            pub(crate) const $name: Guarantee = Guarantee { document: $document, quote: $quote };
        )*)*
        /// All guarantees declared in this module.
        pub(crate) const ALL: &[Guarantee] = &[$($($name,)*)*];
    };
}
pub(crate) use define_guarantees;

define_guarantees! {
    "reference/protocol.md":
    ONE_REPLY "A command with an `id` receives exactly one reply, whose first field is `re`.",
    ORDER
        "Messages from one publisher on one channel arrive in the order in which they were \
         published.",
    SEQ_CONTIGUOUS "`seq` numbers the messages of that origin on that channel, without gaps.",
    SEQ_UNIQUE "a `seq` never identifies two messages",
    NO_DUPLICATES "A client receives a message once, however many of its subscriptions match.",
    SUBSCRIBER_COUNT "counts the clients that the message was queued for, and each group as one.",
    CLOSING_AFTER_QUEUED_DATA
        "When the server closes a connection, it first sends the queued data and then `closing`.",
    CLOSING_IS_LAST "`closing` is the last event on a connection.",
    CLOSING_REASON "| `draining` | server | The server is about to stop. |",
    CLOSING_RETRY_DELAY
        "below 200 if `alternate_servers` lists other servers, and otherwise between 200 and 1,500.",
    CLOSING_SUGGESTS_PEERS
        "`alternate_servers` lists the client addresses of other servers in order of preference.",
    DRAIN_COMPLETES_REQUESTS
        "It rejects new requests with `draining`, but still delivers the responses to pending \
         ones.",
    REQUEST_FAILOVER
        "If a provider disconnects before responding, the request goes to another provider",
    REQUEST_DEADLINE "A request fails with `timeout` after `timeout_ms`, which defaults to 5,000.",
    CLUSTER_EVENTS "Each server reports the events of the whole cluster to its own clients.",
    "reference/guarantees.md":
    LOSS_DETECTABLE
        "a jump in `seq`, a `gap` notice or a disconnect",
    "reference/server.md":
    CLUSTER_DELIVERY
        "A message published on one server is delivered once to each subscriber on every server",
    GROUP_AT_MOST_ONCE
        "each message goes to at most one member, if possible on the publisher's server.",
    SUBSCRIBE_DEADLINE
        "`subscribe` is acknowledged when all linked servers have confirmed the subscription, or \
         after 250 ms",
    LIST_DEADLINE "Each server has one second to respond",
    CLOSED_ONCE "each of its clients is reported as closed once",
    CONVERGENCE "Ten seconds after it heals, all servers agree again.",
}

/// Violations less than this far apart usually share a cause, and are reported as one burst.
const BURST_GAP: Duration = Duration::from_millis(300);
/// Maximum number of bursts reported per guarantee.
const MAX_BURSTS: usize = 8;

/// A violation of a guarantee.
#[derive(Debug)]
pub(crate) struct Violation {
    pub guarantee: Guarantee,
    pub at: Time,
    pub details: String,
}

/// The violations collected by the checks.
#[derive(Debug, Default)]
pub(crate) struct Violations(pub Vec<Violation>);

impl Violations {
    pub(crate) fn push(&mut self, guarantee: Guarantee, at: Time, details: String) {
        self.0.push(Violation {
            guarantee,
            at,
            details,
        });
    }

    /// Formats the number of violations of each guarantee, and the first violation of each burst.
    pub(crate) fn report(&self) -> String {
        let mut by_guarantee: BTreeMap<Guarantee, Vec<&Violation>> = BTreeMap::new();
        for violation in &self.0 {
            by_guarantee
                .entry(violation.guarantee)
                .or_default()
                .push(violation);
        }
        let mut out = String::new();
        for (guarantee, mut violations) in by_guarantee {
            violations.sort_by_key(|violation| violation.at);
            out += &format!(
                "\n{} times: docs/{}: \"{}\"\n",
                violations.len(),
                guarantee.document,
                guarantee.quote
            );
            let bursts = violations.chunk_by(|a, b| b.at < a.at + BURST_GAP);
            for burst in bursts.take(MAX_BURSTS) {
                let at = burst[0].at.as_secs_f64();
                let details = &burst[0].details;
                out += &format!(
                    "    {} times starting at {at:.3} s: {details}\n",
                    burst.len()
                );
            }
        }
        out
    }
}

/// Checks the history of a test run entry by entry, retaining only the state that later checks
/// need.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    pub history: History,
    pub delivery: DeliveryChecker,
    pub replies: ReplyChecker,
    events: EventChecker,
    pub violations: Violations,
}

impl Checker {
    pub(crate) fn observe(&mut self, at: Time, entry: &Entry) {
        self.history.observe(at, entry);
        self.delivery
            .observe(&self.history, at, entry, &mut self.violations);
        self.replies
            .observe(&self.history, at, entry, &mut self.violations);
        self.events
            .observe(&self.history, at, entry, &mut self.violations);
    }

    /// Runs the end-of-round checks. Call it once all faults are healed and all messages have
    /// arrived.
    pub(crate) fn finish_round(&mut self, at: Time) {
        self.replies
            .finish_round(&self.delivery, at, &mut self.violations);
        self.delivery
            .finish_round(&self.history, &mut self.violations);
        self.events
            .finish_round(&self.history, at, &mut self.violations);
        self.history.finish_round();
    }
}
