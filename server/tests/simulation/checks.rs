//! Safety invariants, which are checked on every message that a client or a server receives.
//!
//! Published payloads have the form `{"p": publisher index, "n": counter}`, and direct messages
//! have the form `{"d": number}`.

use crate::clients::Role;
use crate::world::{World, trace};
use hubbub_cluster::link::frame::RemoteBatch;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use uuid::Uuid;

/// The delivery history of one client.
#[derive(Default)]
pub(crate) struct DeliveryLog {
    /// The last `seq` received, by channel and origin (the server process that assigned the `seq`).
    last_seq: HashMap<(String, String), u64>,
    /// The last counter (`n` in the payload) received, by publisher and channel.
    last_counter: HashMap<(u64, String), u64>,
    /// Whether each other client is connected, according to the events received. Used only by
    /// clients with [`Role::Watcher`].
    pub connected: BTreeMap<Uuid, bool>,
}

/// The delivery history across all clients.
#[derive(Default)]
pub(crate) struct Checks {
    pub clients_by_id: HashMap<Uuid, usize>,
    /// Deliveries to subscriber groups, as `(group, origin, channel, seq)`.
    group_deliveries: HashSet<(&'static str, String, String, u64)>,
    /// Deliveries of direct messages, as `(message number, recipient index)`.
    direct_deliveries: HashSet<(u64, usize)>,
    /// The number of the last direct message that was sent.
    pub last_direct_number: u64,
    /// The total number of received messages, to detect a simulation in which nothing was
    /// delivered.
    pub received_count: u64,
}

fn string_or_empty(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl World {
    /// Checks that every message in a batch from a peer was published on that peer.
    pub(crate) fn check_batch(&self, batch: &RemoteBatch<'_>, sender_incarnation: u64) {
        assert!(
            !batch.channel.starts_with('$'),
            "{} was sent between servers",
            batch.channel
        );
        for item in &batch.items {
            let raw = &*item.payload.to_str();
            let data: Value = serde_json::from_str(raw).expect("a published payload");
            let publisher = data["p"].as_u64().expect("a publisher") as usize;
            let incarnation = self.clients[publisher].incarnation;
            assert_eq!(
                incarnation, sender_incarnation,
                "incarnation {sender_incarnation} forwarded a message published on {incarnation}: \
                 {raw}"
            );
        }
    }

    /// Checks a message that a client received.
    pub(crate) fn check_message(&mut self, client_idx: usize, event: Value) {
        let channel = string_or_empty(&event["channel"]);
        let origin = string_or_empty(&event["origin"]);
        let seq = event["seq"].as_u64().expect("a sequence number");
        let data = &event["data"];
        self.checks.received_count += 1;

        let sim_client = &mut self.clients[client_idx];
        assert!(
            sim_client
                .subscription_history
                .iter()
                .any(|pattern| pattern.matches(&channel)),
            "client {client_idx} was never subscribed to {channel}"
        );

        let last = sim_client
            .deliveries
            .last_seq
            .insert((origin.clone(), channel.clone()), seq);
        assert!(
            last.is_none_or(|last| last < seq),
            "client {client_idx} received seq {seq} after {last:?} from {origin} on {channel}"
        );
        if channel.starts_with("$sys") {
            return self.check_client_event(client_idx, &channel, data);
        }

        let publisher = data["p"].as_u64().expect("a publisher");
        let n = data["n"].as_u64().expect("a number");
        trace!(
            self,
            "client {client_idx} receives seq {seq} from {origin} on {channel}: \
             message {n} of publisher {publisher}"
        );
        let sim_client = &mut self.clients[client_idx];
        let last = sim_client
            .deliveries
            .last_counter
            .insert((publisher, channel.clone()), n);
        assert!(
            last.is_none_or(|last| last < n),
            "client {client_idx} received message {n} after {last:?} from publisher {publisher}"
        );
        if let Role::Member(group) = sim_client.role {
            let is_first =
                self.checks
                    .group_deliveries
                    .insert((group, origin.clone(), channel.clone(), seq));
            assert!(
                is_first,
                "group {group} received {origin} {channel} {seq} twice"
            );
        }
        if self.is_healed {
            self.clients[client_idx].probes.push(event);
        }
    }

    /// Checks that the `opened` and `closed` events for each client alternate.
    fn check_client_event(&mut self, client_idx: usize, channel: &str, data: &Value) {
        let Some(id) = data["client_id"]
            .as_str()
            .and_then(|id| Uuid::parse_str(id).ok())
        else {
            return;
        };
        let client = self.checks.clients_by_id.get(&id).copied();
        trace!(
            self,
            "watcher {client_idx} receives {channel} for {client:?}: {}", data["reason"]
        );
        let is_open = channel == "$sys.client.opened";
        let client = client.map_or("a connecting client".to_owned(), |n| format!("client {n}"));
        let was_open = self.clients[client_idx]
            .deliveries
            .connected
            .insert(id, is_open);
        assert!(
            was_open != Some(is_open),
            "watcher {client_idx} received {channel} twice in a row for {client}"
        );
        assert!(
            is_open || was_open.is_some(),
            "watcher {client_idx} received a closed event without an opened event for {client}"
        );
    }

    pub(crate) fn check_direct_message(&mut self, client_idx: usize, event: &Value) {
        let number = event["data"]["d"].as_u64().expect("a number");
        trace!(self, "client {client_idx} receives direct message {number}");
        // Several connections may share a name, and each receives the message once.
        assert!(
            self.checks.direct_deliveries.insert((number, client_idx)),
            "direct message {number} was delivered twice"
        );
    }
}
