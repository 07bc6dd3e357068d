//! Invariants: what must never happen, whatever the network does. Everything that a client or a server receives is
//! checked.

use crate::people::Kind;
use crate::world::{trace, World};
use hubbub_server::cluster::frame::Run;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use uuid::Uuid;

/// What one client has received.
#[derive(Default)]
pub struct Seen {
    /// The last `seq`, by origin and channel.
    last: HashMap<(String, String), u64>,
    /// The last of a publisher's own numbers, by publisher and channel.
    order: HashMap<(u64, String), u64>,
    /// For a watcher: whether each client is connected, as the events say.
    pub open: BTreeMap<Uuid, bool>,
    /// Messages that it missed, according to gaps in `seq`.
    pub holes: u64,
}

/// What all clients together have received.
#[derive(Default)]
pub struct Checks {
    pub people_by_id: HashMap<Uuid, usize>,
    /// What was delivered to a group: its name, origin, channel, `seq`.
    groups: HashSet<(&'static str, String, String, u64)>,
    direct: HashSet<(u64, usize)>,
    pub last_direct: u64,
    /// How many messages were received, to notice a simulation in which nothing happens.
    pub messages: u64,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl World {
    /// Checks a run from another server: all messages must have been published there.
    pub fn check_run(&self, run: &Run<'_>, from_boot: u64) {
        assert!(!run.channel.starts_with('$'), "{} was sent between servers", run.channel);
        for item in &run.items {
            let raw = &*item.payload.to_str();
            let data: Value = serde_json::from_str(raw).expect("what was published");
            let publisher = data["p"].as_u64().expect("a publisher") as usize;
            let boot = self.people[publisher].boot;
            assert_eq!(boot, from_boot, "run {from_boot} sent what run {boot} accepted: {raw}");
        }
    }

    /// Checks a message that a client received.
    pub fn received(&mut self, person: usize, said: Value) {
        let (channel, origin) = (text(&said["channel"]), text(&said["origin"]));
        let seq = said["seq"].as_u64().expect("a count");
        let data = &said["data"];
        self.checks.messages += 1;
        let who = &mut self.people[person];
        assert!(
            who.ever.iter().any(|pattern| pattern.matches(&channel)),
            "client {person} was never subscribed to {channel}"
        );
        let last = who.seen.last.insert((origin.clone(), channel.clone()), seq);
        assert!(
            last.is_none_or(|last| last < seq),
            "client {person} got {seq} after {last:?} of {origin} {channel}"
        );
        who.seen.holes += last.map_or(0, |last| seq - last - 1);
        if channel.starts_with("$sys") {
            return self.told_of(person, &channel, data);
        }
        let (publisher, n) =
            (data["p"].as_u64().expect("a publisher"), data["n"].as_u64().expect("a number"));
        trace!(self, "client {person} receives {channel} {seq} of {origin}: {publisher} {n}");
        let who = &mut self.people[person];
        let last = who.seen.order.insert((publisher, channel.clone()), n);
        assert!(last.is_none_or(|last| last < n), "client {person} got {n} of {publisher} after {last:?}");
        if let Kind::Member(group) = who.kind {
            let is_first = self.checks.groups.insert((group, origin.clone(), channel.clone(), seq));
            assert!(is_first, "{group} got {origin} {channel} {seq} twice");
        }
        if self.is_calm {
            self.people[person].probes.push(said);
        }
    }

    /// Checks an event that a watcher received about a client.
    fn told_of(&mut self, person: usize, channel: &str, data: &Value) {
        let Some(id) = data["client_id"].as_str().and_then(|id| Uuid::parse_str(id).ok()) else { return };
        let client = self.checks.people_by_id.get(&id).copied();
        trace!(self, "watcher {person} hears {channel} of {client:?}: {}", data["reason"]);
        let is_open = channel == "$sys.client.opened";
        let client = client.map_or("a client that is just coming".to_owned(), |n| format!("client {n}"));
        let was_open = self.people[person].seen.open.insert(id, is_open);
        assert!(
            was_open != Some(is_open),
            "watcher {person} got the same event twice in a row: {channel} of {client}"
        );
        assert!(
            is_open || was_open.is_some(),
            "watcher {person} was told that {client} closed, but not that it connected"
        );
    }

    pub fn received_direct(&mut self, person: usize, said: &Value) {
        let number = said["data"]["d"].as_u64().expect("a number");
        trace!(self, "client {person} receives direct message {number}");
        // Several connections may have one name. Each gets the message once.
        assert!(self.checks.direct.insert((number, person)), "direct message {number} came twice");
    }
}
