//! Invariants: what must never happen, whatever the network does. Everything that a client or a server receives is
//! checked.

use crate::people::Role;
use crate::world::{trace, World};
use hubbub_server::cluster::frame::RemoteBatch;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use uuid::Uuid;

/// What one client has received.
#[derive(Default)]
pub struct DeliveryLog {
    /// The last `seq`, by origin and channel.
    last_seq: HashMap<(String, String), u64>,
    /// The last of a publisher's own numbers, by publisher and channel.
    last_counter: HashMap<(u64, String), u64>,
    /// For a watcher: whether each client is connected, as the events say.
    pub connected: BTreeMap<Uuid, bool>,
    /// Messages that it missed, according to gaps in `seq`.
    pub missed: u64,
}

/// What all clients together have received.
#[derive(Default)]
pub struct Checks {
    pub clients_by_id: HashMap<Uuid, usize>,
    /// What was delivered to a group: its name, origin, channel, `seq`.
    group_deliveries: HashSet<(&'static str, String, String, u64)>,
    direct_deliveries: HashSet<(u64, usize)>,
    pub last_direct: u64,
    /// How many messages were received, to notice a simulation in which nothing happens.
    pub messages: u64,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl World {
    /// Checks a run from another server: all messages must have been published there.
    pub fn check_batch(&self, batch: &RemoteBatch<'_>, sender_incarnation: u64) {
        assert!(!batch.channel.starts_with('$'), "{} was sent between servers", batch.channel);
        for item in &batch.items {
            let raw = &*item.payload.to_str();
            let data: Value = serde_json::from_str(raw).expect("what was published");
            let publisher = data["p"].as_u64().expect("a publisher") as usize;
            let incarnation = self.clients[publisher].incarnation;
            assert_eq!(incarnation, sender_incarnation, "run {sender_incarnation} sent what run {incarnation} accepted: {raw}");
        }
    }

    /// Checks a message that a client received.
    pub fn check_message(&mut self, client_idx: usize, event: Value) {
        let (channel, origin) = (text(&event["channel"]), text(&event["origin"]));
        let seq = event["seq"].as_u64().expect("a count");
        let data = &event["data"];
        self.checks.messages += 1;
        let sim_client = &mut self.clients[client_idx];
        assert!(
            sim_client.subscription_history.iter().any(|pattern| pattern.matches(&channel)),
            "client {client_idx} was never subscribed to {channel}"
        );
        let last = sim_client.deliveries.last_seq.insert((origin.clone(), channel.clone()), seq);
        assert!(
            last.is_none_or(|last| last < seq),
            "client {client_idx} got {seq} after {last:?} of {origin} {channel}"
        );
        sim_client.deliveries.missed += last.map_or(0, |last| seq - last - 1);
        if channel.starts_with("$sys") {
            return self.check_client_event(client_idx, &channel, data);
        }
        let (publisher, n) =
            (data["p"].as_u64().expect("a publisher"), data["n"].as_u64().expect("a number"));
        trace!(self, "client {client_idx} receives {channel} {seq} of {origin}: {publisher} {n}");
        let sim_client = &mut self.clients[client_idx];
        let last = sim_client.deliveries.last_counter.insert((publisher, channel.clone()), n);
        assert!(last.is_none_or(|last| last < n), "client {client_idx} got {n} of {publisher} after {last:?}");
        if let Role::Member(group) = sim_client.role {
            let is_first = self.checks.group_deliveries.insert((group, origin.clone(), channel.clone(), seq));
            assert!(is_first, "{group} got {origin} {channel} {seq} twice");
        }
        if self.is_healed {
            self.clients[client_idx].probes.push(event);
        }
    }

    /// Checks an event that a watcher received about a client.
    fn check_client_event(&mut self, client_idx: usize, channel: &str, data: &Value) {
        let Some(id) = data["client_id"].as_str().and_then(|id| Uuid::parse_str(id).ok()) else { return };
        let client = self.checks.clients_by_id.get(&id).copied();
        trace!(self, "watcher {client_idx} hears {channel} of {client:?}: {}", data["reason"]);
        let is_open = channel == "$sys.client.opened";
        let client = client.map_or("a client that is just coming".to_owned(), |n| format!("client {n}"));
        let was_open = self.clients[client_idx].deliveries.connected.insert(id, is_open);
        assert!(
            was_open != Some(is_open),
            "watcher {client_idx} got the same event twice in a row: {channel} of {client}"
        );
        assert!(
            is_open || was_open.is_some(),
            "watcher {client_idx} was told that {client} closed, but not that it connected"
        );
    }

    pub fn check_direct_message(&mut self, client_idx: usize, event: &Value) {
        let number = event["data"]["d"].as_u64().expect("a number");
        trace!(self, "client {client_idx} receives direct message {number}");
        // Several connections may have one name. Each gets the message once.
        assert!(self.checks.direct_deliveries.insert((number, client_idx)), "direct message {number} came twice");
    }
}
