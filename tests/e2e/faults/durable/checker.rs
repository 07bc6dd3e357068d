//! Compares what the hub has acknowledged with what clients have observed. Performs no I/O.
//!
//! Every message, job, schedule, attachment and token is an *item* with a unique, ascending id. A
//! client may observe an item before the hub acknowledges it. The test runs in rounds of faults and
//! recovery; to bound memory, items are dropped after [`RETAINED_ROUNDS`] rounds.

use crate::faults::guarantees::{Guarantee, Violations, define_guarantees};
use crate::faults::history::Time;
use std::collections::{BTreeMap, BTreeSet, HashMap};

define_guarantees! {
    "guides/retention.md":
    CURSOR "receives the missed messages and then the new ones, without a gap",
    "reference/rust-client.md":
    DELIVERED_ONCE "no message is delivered twice",
    ORDER "Retried messages stay in order and are stored exactly once.",
    "reference/protocol.md":
    JOB_AT_LEAST_ONCE "Every job is processed at least once.",
    ACK_IS_FINAL "The replies to `ack` and `nack` are sent after the commit.",
    SCHEDULE_ONCE "exactly once if the channel is durable",
    CANCELED "`cancel` prevents a scheduled message from being published.",
    "guides/authentication.md":
    REVOKED "it is committed and then takes effect, or it fails with `storage`",
    "guides/mqtt.md":
    SESSION "A client can reconnect to any server and receives the messages it missed",
    "reference/http-api.md":
    ATTACHMENT "Attachments are stored in the database, so every server can serve them",
}

/// The number of servers, which is also the number of subscribers to durable messages.
pub(crate) const SERVERS: usize = 3;
/// The number of rounds for which an item is kept. During that time, it is checked for duplicates,
/// and attachments and revocations are verified again in each round.
pub(crate) const RETAINED_ROUNDS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A durable message, which every subscriber must receive.
    Message,
    Job,
    /// A scheduled message that was not canceled.
    Schedule,
    /// A scheduled message that was canceled, and so must never be published.
    Cancellation,
    /// A message for the persistent MQTT session.
    Mqtt,
    /// An attachment, which every server must serve.
    Attachment,
    /// The revocation of a token, which every server must then reject.
    Revocation,
}

pub(crate) const KINDS: [Kind; 7] = [
    Kind::Message,
    Kind::Job,
    Kind::Schedule,
    Kind::Cancellation,
    Kind::Mqtt,
    Kind::Attachment,
    Kind::Revocation,
];

/// An observation by a client or the harness.
///
/// `slot` is the index of a server. When a server is replaced, the new one takes the same slot.
#[derive(Debug, Clone)]
pub(crate) enum Observation {
    /// A server is about to start.
    Starting {
        slot: usize,
        server: String,
    },
    /// The hub has acknowledged an item other than an attachment or a revocation.
    Acknowledged(Kind, u64),
    /// A subscriber has received a durable message. A stream is one publisher on one channel.
    Received {
        id: u64,
        subscriber: usize,
        stream: String,
    },
    JobDelivered {
        id: u64,
        attempt: u32,
    },
    /// A worker has processed a job, and is about to acknowledge it.
    JobProcessed(u64),
    /// The hub has confirmed a worker's `ack`.
    JobAcked {
        id: u64,
        attempt: u32,
    },
    /// A scheduled message was found in the channel's history.
    Fired {
        id: u64,
        seq: u64,
    },
    MqttReceived(u64),
    /// A `CONNACK` reported that the session is not present.
    SessionLost,
    Uploaded {
        id: u64,
        path: String,
    },
    /// A server has served an attachment with the correct content.
    Downloaded {
        id: u64,
        slot: usize,
    },
    /// A server has responded with 404 or with the wrong content.
    Damaged {
        id: u64,
        slot: usize,
    },
    /// A server has confirmed the deletion of a token.
    Revoked {
        id: u64,
        secret: String,
        server: String,
    },
    /// A server has responded to a login that began after the revocation.
    Login {
        id: u64,
        slot: usize,
        server: String,
        is_accepted: bool,
    },
}

#[derive(Debug, Default)]
struct Item {
    round: usize,
    /// Set once the hub has acknowledged the item.
    kind: Option<Kind>,
    /// The path of an attachment, or the secret of a token.
    path_or_secret: String,
    /// The indexes of the subscribers or servers that have confirmed the item. Jobs, schedules and
    /// MQTT messages need only one confirmation, which is recorded as index 0.
    observers: BTreeSet<usize>,
    /// The highest attempt number with which a job was delivered.
    last_attempt: u32,
    acked_attempts: Vec<u32>,
    /// The sequence numbers under which a schedule was published.
    seqs: BTreeSet<u64>,
    /// The servers that may not have applied a revocation yet, because they were frozen or the
    /// database was down.
    stale_servers: BTreeSet<String>,
}

/// An acknowledged item, paired with an observer (a subscriber or server) that has yet to confirm
/// it.
#[derive(Debug)]
pub(crate) struct Outstanding {
    pub kind: Kind,
    pub id: u64,
    pub path_or_secret: String,
    pub observer: usize,
}

/// Tracks the items of the last [`RETAINED_ROUNDS`] rounds.
#[derive(Debug, Default)]
pub(crate) struct DurabilityChecker {
    pub violations: Violations,
    round: usize,
    items: BTreeMap<u64, Item>,
    /// All items up to this id have been dropped.
    last_dropped_id: u64,
    /// The name of the current server in each slot.
    servers: [String; SERVERS],
    /// The last id received, keyed by subscriber and stream.
    last_received: HashMap<(usize, String), u64>,
}

impl DurabilityChecker {
    /// Records an observation, and any violation that it reveals.
    pub(crate) fn observe(&mut self, at: Time, observation: &Observation) {
        if let Some(guarantee) = self.apply(observation) {
            self.violations
                .push(guarantee, at, format!("{observation:?}"));
        }
    }

    fn apply(&mut self, observation: &Observation) -> Option<Guarantee> {
        match observation {
            Observation::Starting { slot, server } => self.servers[*slot].clone_from(server),
            Observation::Acknowledged(kind, id) => {
                let item = self.item(*id)?;
                item.kind = Some(*kind);
                return (*kind == Kind::Cancellation && !item.seqs.is_empty()).then_some(CANCELED);
            }
            Observation::Received {
                id,
                subscriber,
                stream,
            } => {
                if !self.item(*id)?.observers.insert(*subscriber) {
                    return Some(DELIVERED_ONCE);
                }
                let last = self
                    .last_received
                    .insert((*subscriber, stream.clone()), *id);
                return (last > Some(*id)).then_some(ORDER);
            }
            // A slow worker may receive an earlier attempt after a later one was acknowledged.
            // Compare attempt numbers instead of arrival times.
            Observation::JobDelivered { id, attempt } => {
                let item = self.item(*id)?;
                item.last_attempt = item.last_attempt.max(*attempt);
                return item
                    .acked_attempts
                    .iter()
                    .any(|acked| acked < attempt)
                    .then_some(ACK_IS_FINAL);
            }
            Observation::JobAcked { id, attempt } => {
                let item = self.item(*id)?;
                item.acked_attempts.push(*attempt);
                return (item.acked_attempts.len() > 1 || item.last_attempt > *attempt)
                    .then_some(ACK_IS_FINAL);
            }
            Observation::Fired { id, seq } => {
                let item = self.item(*id)?;
                item.observers.insert(0);
                if item.seqs.insert(*seq) {
                    let is_canceled = item.kind == Some(Kind::Cancellation);
                    return is_canceled
                        .then_some(CANCELED)
                        .or((item.seqs.len() > 1).then_some(SCHEDULE_ONCE));
                }
            }
            Observation::JobProcessed(id) | Observation::MqttReceived(id) => {
                self.item(*id)?.observers.insert(0);
            }
            Observation::SessionLost => return Some(SESSION),
            Observation::Uploaded { id, path } => {
                let item = self.item(*id)?;
                (item.kind, item.path_or_secret) = (Some(Kind::Attachment), path.clone());
            }
            Observation::Downloaded { id, slot } => drop(self.item(*id)?.observers.insert(*slot)),
            Observation::Damaged { id, slot } => {
                return self
                    .item(*id)?
                    .observers
                    .insert(*slot)
                    .then_some(ATTACHMENT);
            }
            Observation::Revoked { id, secret, server } => {
                let stale_servers = self
                    .servers
                    .iter()
                    .filter(|other| *other != server)
                    .cloned()
                    .collect();
                let item = self.item(*id)?;
                (item.kind, item.path_or_secret, item.stale_servers) =
                    (Some(Kind::Revocation), secret.clone(), stale_servers);
            }
            Observation::Login {
                id,
                slot,
                server,
                is_accepted,
            } => {
                let item = self.item(*id)?;
                if *is_accepted {
                    return (!item.stale_servers.contains(server)).then_some(REVOKED);
                }
                item.observers.insert(*slot);
            }
        }
        None
    }

    /// Returns the item with this id, creating it if it is new. Returns `None` if it has been
    /// dropped.
    fn item(&mut self, id: u64) -> Option<&mut Item> {
        let round = self.round;
        (id > self.last_dropped_id).then(|| {
            self.items.entry(id).or_insert_with(|| Item {
                round,
                ..Item::default()
            })
        })
    }

    /// Returns how many items of a kind the hub has acknowledged in this round.
    pub(crate) fn acknowledged_count(&self, kind: Kind) -> usize {
        self.items
            .values()
            .filter(|item| item.round == self.round && item.kind == Some(kind))
            .count()
    }

    /// Returns the id and the secret of the most recently revoked tokens.
    pub(crate) fn last_revoked(&self, count: usize) -> Vec<(u64, String)> {
        let revoked = self
            .items
            .iter()
            .rev()
            .filter(|(_, item)| item.kind == Some(Kind::Revocation));
        revoked
            .take(count)
            .map(|(id, item)| (*id, item.path_or_secret.clone()))
            .collect()
    }

    /// Requires every server to confirm all attachments and revocations again. Call it when the
    /// faults are over.
    pub(crate) fn reset_confirmations(&mut self) {
        for item in self.items.values_mut() {
            if matches!(item.kind, Some(Kind::Attachment | Kind::Revocation)) {
                item.observers.clear();
            }
        }
    }

    /// Returns the confirmations that are still missing.
    pub(crate) fn outstanding(&self) -> Vec<Outstanding> {
        let mut outstanding = Vec::new();
        for (id, item) in &self.items {
            let Some(kind) = item.kind else {
                continue;
            };
            let required_observers = match kind {
                Kind::Attachment | Kind::Revocation => SERVERS,
                _ if item.round < self.round => 0,
                Kind::Message => SERVERS,
                Kind::Job | Kind::Schedule | Kind::Mqtt => 1,
                Kind::Cancellation => 0,
            };
            let missing =
                (0..required_observers).filter(|observer| !item.observers.contains(observer));
            outstanding.extend(missing.map(|observer| Outstanding {
                kind,
                id: *id,
                path_or_secret: item.path_or_secret.clone(),
                observer,
            }));
        }
        outstanding
    }

    /// Ends a round, reporting every outstanding item as lost.
    pub(crate) fn finish_round(&mut self, at: Time) {
        for Outstanding {
            kind, id, observer, ..
        } in self.outstanding()
        {
            let guarantee = match kind {
                Kind::Message => CURSOR,
                Kind::Job => JOB_AT_LEAST_ONCE,
                Kind::Schedule | Kind::Cancellation => SCHEDULE_ONCE,
                Kind::Mqtt => SESSION,
                Kind::Attachment => ATTACHMENT,
                Kind::Revocation => REVOKED,
            };
            self.violations.push(
                guarantee,
                at,
                format!("{kind:?} {id} was never confirmed by observer {observer}"),
            );
        }

        self.round += 1;
        self.last_received.clear();
        for item in self.items.values_mut() {
            item.stale_servers.clear();
        }
        while let Some(oldest) = self.items.first_entry() {
            if oldest.get().round + RETAINED_ROUNDS > self.round {
                break;
            }
            self.last_dropped_id = oldest.remove_entry().0;
        }
    }

    /// Returns the number of items in memory.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }
}
