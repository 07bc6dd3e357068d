//! Forwards message batches to the peers (other servers) that have matching subscribers.
//!
//! A batch is queued once per peer, however many subscribers the peer has. Batches received from
//! peers never pass through this module, which prevents forwarding loops.

use crate::message::{Audience, MessageBatch, ServedGroups};
use crate::outbox::Outbox;
use crate::outbox::block::EncodedBlock;
use crate::outbox::stream::Stream;
use crate::turn::TurnContext;
use hubbub_shared::message::TRANSIENT_SEQ;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A peer server, as seen by the routing code.
pub trait Remote: Send + Sync {
    /// Returns an ID that is unique among all clients and peers.
    fn key(&self) -> u64;
    fn name(&self) -> &Arc<str>;
    fn outbox(&self) -> &Outbox;
    /// Returns the connection to the peer, or `None` in tests.
    fn stream(&self) -> Option<&dyn Stream>;
    /// Wakes the task that reads from the peer, so that it can close the connection if necessary.
    fn wake(&self);
    /// Appends `batch` to `out`, encoded in the protocol that servers use with each other.
    fn encode_batch(&self, batch: &MessageBatch<'_>, audience: Audience<'_>, out: &mut Vec<u8>);
}

/// One server's subscriber counts for a channel or pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Interest {
    /// Number of subscribers outside any group.
    #[serde(rename = "n", default)]
    pub ungrouped: u32,
    /// Number of members, by group name.
    #[serde(rename = "g", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
}

impl Interest {
    pub fn is_empty(&self) -> bool {
        self.ungrouped == 0 && self.groups.is_empty()
    }

    pub(crate) fn member_count(&self, group: &str) -> u32 {
        self.groups.get(group).copied().unwrap_or(0)
    }
}

/// A peer and its subscriber counts for a channel or pattern.
#[derive(Clone)]
pub struct RemoteInterest {
    pub peer: Arc<dyn Remote>,
    pub interest: Interest,
}

/// The subscriber counts of all peers for a channel or pattern.
pub(crate) type RemoteInterests = Vec<RemoteInterest>;

/// Replaces the entry for `peer`, or removes it if `interest` is `None` or empty.
pub(crate) fn set_interest(
    interests: &mut RemoteInterests,
    peer: &Arc<dyn Remote>,
    interest: Option<Interest>,
) {
    let index = interests
        .iter()
        .position(|entry| entry.peer.key() == peer.key());
    match (index, interest.filter(|interest| !interest.is_empty())) {
        (Some(index), Some(interest)) => interests[index].interest = interest,
        (None, Some(interest)) => interests.push(RemoteInterest {
            peer: peer.clone(),
            interest,
        }),
        (Some(index), None) => drop(interests.remove(index)),
        (None, None) => {}
    }
}

/// A peer that a batch is forwarded to.
struct ForwardTarget<'a> {
    peer: &'a Arc<dyn Remote>,
    /// Whether the batch is for the peer's subscribers outside any group.
    ungrouped: bool,
    /// The groups that the peer was selected to serve.
    groups: SmallVec<[&'a str; 2]>,
}

#[derive(Default)]
struct Targets<'a>(SmallVec<[ForwardTarget<'a>; 4]>);

impl<'a> Targets<'a> {
    fn get_or_insert(&mut self, peer: &'a Arc<dyn Remote>) -> &mut ForwardTarget<'a> {
        let key = peer.key();
        if let Some(index) = self.0.iter().position(|target| target.peer.key() == key) {
            return &mut self.0[index];
        }
        self.0.push(ForwardTarget {
            peer,
            ungrouped: false,
            groups: SmallVec::new(),
        });
        self.0.last_mut().expect("a target was just added")
    }
}

/// Forwards a batch to every peer that has ungrouped subscribers. For each group, it also selects
/// one peer that has members. The groups in `served` are skipped, because a local member has
/// received the batch.
///
/// Returns the expected number of remote receivers.
pub(crate) fn forward<'a>(
    batch: &MessageBatch<'_>,
    interests: impl Iterator<Item = &'a RemoteInterest>,
    served: &ServedGroups,
    turn: &mut TurnContext,
) -> u64 {
    let mut targets = Targets::default();
    let mut receivers = 0;
    let mut candidates = SmallVec::<[(&str, &RemoteInterest); 4]>::new();
    for entry @ RemoteInterest { peer, interest } in interests {
        if interest.ungrouped > 0 {
            // Durable batches are already broadcast to all peers.
            if batch.first_id.position().is_none() {
                targets.get_or_insert(peer).ungrouped = true;
            }
            receivers += u64::from(interest.ungrouped);
        }
        for group in interest.groups.keys() {
            let is_served = served
                .as_ref()
                .is_some_and(|names| names.contains(&**group));
            if !is_served {
                candidates.push((group, entry));
            }
        }
    }

    // The patterns that match a channel can have thousands of groups between them.
    candidates.sort_by_key(|(group, _)| *group);
    for candidates in candidates.chunk_by(|(a, _), (b, _)| a == b) {
        let (group, _) = candidates[0];
        // Transient messages all have the same sequence number, so it cannot drive the round-robin.
        let rotation = if batch.first_seq == TRANSIENT_SEQ {
            fastrand::u64(..)
        } else {
            batch.first_seq.get()
        };
        let interests = candidates.iter().map(|(_, entry)| *entry);
        if let Some(peer) = select_peer(interests, group, rotation) {
            targets.get_or_insert(peer).groups.push(group);
            receivers += 1;
        }
    }

    enqueue(batch, &targets.0, turn);
    receivers
}

/// Forwards a batch to one peer with members of `group`, for that group only. Returns `false` if
/// there is no such peer.
pub(crate) fn forward_to_group<'a>(
    batch: &MessageBatch<'_>,
    interests: impl Iterator<Item = &'a RemoteInterest> + Clone,
    group: &'a str,
    turn: &mut TurnContext,
) -> bool {
    let Some(peer) = select_peer(interests, group, batch.first_id.hlc.get()) else {
        return false;
    };
    let target = ForwardTarget {
        peer,
        ungrouped: false,
        groups: SmallVec::from_slice(&[group]),
    };
    enqueue(batch, &[target], turn);
    true
}

fn enqueue(batch: &MessageBatch<'_>, targets: &[ForwardTarget<'_>], turn: &mut TurnContext) {
    let encode = |target: &ForwardTarget<'_>, out: &mut Vec<u8>| {
        debug_assert!(target.groups.is_sorted());
        let audience = Audience {
            ungrouped: target.ungrouped,
            groups: &target.groups,
        };
        target.peer.encode_batch(batch, audience, out);
    };

    let mut shared_block: Option<EncodedBlock> = None;
    for target in targets {
        // Encode directly into the outbox if the bytes cannot be shared. This is the case if there
        // is only one peer, or if the encoding lists groups that are specific to this peer.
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

/// Selects a peer for `group` by round-robin, weighted by member count. `rotation` is the
/// round-robin counter.
fn select_peer<'a>(
    interests: impl Iterator<Item = &'a RemoteInterest> + Clone,
    group: &str,
    rotation: u64,
) -> Option<&'a Arc<dyn Remote>> {
    let candidates = interests.filter(|entry| entry.peer.outbox().is_open());
    let members = |entry: &RemoteInterest| u64::from(entry.interest.member_count(group));
    let mut rotation = rotation.checked_rem(candidates.clone().map(members).sum())?;
    for entry in candidates {
        match rotation.checked_sub(members(entry)) {
            Some(remaining) => rotation = remaining,
            None => return Some(&entry.peer),
        }
    }
    None
}
