//! Subscribers on other servers: knows which servers want a channel's messages, and sends runs to them. A run is
//! queued once per server, however many subscribers it has there. Runs from other servers never pass through here,
//! so they cannot be forwarded.

use crate::batch::TurnContext;
use crate::block::EncodedBlock;
use crate::message::{MessageBatch, Audience};
use crate::outbox::Outbox;
use crate::stream::Stream;
use hubbub_shared::message::TRANSIENT_SEQ;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Another server. It has an outbox, like a client.
pub trait Remote: Send + Sync {
    /// A number that is unique among all clients and servers.
    fn key(&self) -> u64;
    /// Its name.
    fn name(&self) -> &Arc<str>;
    /// The queue of bytes to it.
    fn outbox(&self) -> &Outbox;
    /// The stream that carries its bytes; `None` in tests.
    fn stream(&self) -> Option<&dyn Stream>;
    /// Wakes the task that reads from it, because the connection may have to end.
    fn wake(&self);
    /// Appends a run in the encoding of the links.
    fn encode_batch(&self, batch: &MessageBatch<'_>, audience: Audience<'_>, out: &mut Vec<u8>);
}

/// How many subscribers a server has for one channel or pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Interest {
    /// Clients that receive every message.
    #[serde(rename = "n", default)]
    pub ungrouped: u32,
    /// The members of each group.
    #[serde(rename = "g", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
}

impl Interest {
    /// Whether there are no subscribers.
    pub fn is_empty(&self) -> bool {
        self.ungrouped == 0 && self.groups.is_empty()
    }
}

/// The subscribers that one server has for a channel or pattern.
#[derive(Clone)]
pub struct RemoteInterest {
    /// The server.
    pub peer: Arc<dyn Remote>,
    /// How many there are.
    pub interest: Interest,
}

/// The subscribers on all other servers for a channel or pattern.
pub type RemoteInterests = Vec<RemoteInterest>;

/// Replaces the entry of one server.
pub fn set_interest(interests: &mut RemoteInterests, peer: &Arc<dyn Remote>, interest: Option<Interest>) {
    let index = interests.iter().position(|s| s.peer.key() == peer.key());
    match (index, interest.filter(|interest| !interest.is_empty())) {
        (Some(index), Some(interest)) => interests[index].interest = interest,
        (None, Some(interest)) => interests.push(RemoteInterest { peer: peer.clone(), interest }),
        (Some(index), None) => drop(interests.remove(index)),
        (None, None) => {}
    }
}

/// One server that gets a run.
struct Target<'a> {
    peer: &'a Arc<dyn Remote>,
    /// Whether it has subscribers outside of groups.
    ungrouped: bool,
    /// Groups in which one of its members gets each message.
    groups: SmallVec<[&'a str; 2]>,
}

#[derive(Default)]
struct Targets<'a>(SmallVec<[Target<'a>; 4]>);

impl<'a> Targets<'a> {
    fn get_or_insert(&mut self, peer: &'a Arc<dyn Remote>) -> &mut Target<'a> {
        let index = self.0.iter().position(|target| target.peer.key() == peer.key()).unwrap_or_else(|| {
            self.0.push(Target { peer, ungrouped: false, groups: SmallVec::new() });
            self.0.len() - 1
        });
        &mut self.0[index]
    }

    /// Whether one of the servers already serves the group.
    fn serves(&self, group: &str) -> bool {
        self.0.iter().any(|target| target.groups.contains(&group))
    }
}

/// Queues the run to every server with subscribers outside of groups. For each group without a member here, it also
/// chooses one server that has members. Returns how many clients will get it, as far as is known here.
pub fn forward<'a>(
    batch: &MessageBatch<'_>,
    interests: impl Iterator<Item = &'a RemoteInterest> + Clone,
    is_served: impl Fn(&str) -> bool,
    turn: &mut TurnContext,
) -> u64 {
    let mut targets = Targets::default();
    let mut receivers = 0;
    for RemoteInterest { peer, interest } in interests.clone() {
        if interest.ungrouped > 0 {
            // All servers get durable runs anyway.
            if batch.first_id.position().is_none() {
                targets.get_or_insert(peer).ungrouped = true;
            }
            receivers += u64::from(interest.ungrouped);
        }
        for group in interest.groups.keys() {
            if is_served(group) || targets.serves(group) {
                continue;
            }
            let rotation = if batch.first_seq == TRANSIENT_SEQ { fastrand::u64(..) } else { batch.first_seq };
            if let Some(peer) = select_peer(interests.clone(), group, rotation) {
                targets.get_or_insert(peer).groups.push(group);
                receivers += 1;
            }
        }
    }
    enqueue(batch, &targets.0, turn);
    receivers
}

/// Queues the run to one server that has members of `group`, for that group only. Returns whether there is such a server.
pub fn forward_to_group<'a>(
    batch: &MessageBatch<'_>,
    interests: impl Iterator<Item = &'a RemoteInterest> + Clone,
    group: &'a str,
    turn: &mut TurnContext,
) -> bool {
    let Some(peer) = select_peer(interests, group, batch.first_id.hlc) else { return false };
    enqueue(batch, &[Target { peer, ungrouped: false, groups: SmallVec::from_slice(&[group]) }], turn);
    true
}

fn enqueue(batch: &MessageBatch<'_>, targets: &[Target<'_>], turn: &mut TurnContext) {
    let encode = |target: &Target<'_>, out: &mut Vec<u8>| {
        let audience = Audience { ungrouped: target.ungrouped, groups: &target.groups };
        target.peer.encode_batch(batch, audience, out);
    };
    let mut shared_block: Option<EncodedBlock> = None;
    for target in targets {
        // Usually there is one server; encode straight into its outbox.
        if targets.len() == 1 || !target.groups.is_empty() {
            turn.write_to_peer(target.peer, |out| encode(target, out));
            continue;
        }
        let block = shared_block.get_or_insert_with(|| {
            let mut block = turn.new_block();
            encode(target, block.buffer_mut());
            EncodedBlock::new(block)
        });
        turn.send_to_peer(target.peer, block);
    }
    if let Some(block) = shared_block {
        turn.recycle(block);
    }
}

/// Chooses a server for a group: in turn, weighted by the number of members.
fn select_peer<'a>(
    interests: impl Iterator<Item = &'a RemoteInterest> + Clone,
    group: &str,
    rotation: u64,
) -> Option<&'a Arc<dyn Remote>> {
    let candidates = || {
        let members = |s: &RemoteInterest| s.interest.groups.get(group).copied().map_or(0, u64::from);
        interests.clone().filter(|s| s.peer.outbox().is_open()).map(move |s| (s, members(s)))
    };
    let total: u64 = candidates().map(|(_, members)| members).sum();
    let mut rotation = rotation.checked_rem(total)?;
    candidates().find_map(|(interest, members)| match rotation.checked_sub(members) {
        Some(remaining) => {
            rotation = remaining;
            None
        }
        None => Some(&interest.peer),
    })
}
