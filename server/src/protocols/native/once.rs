//! Publishes that carry a key, because they may come again: adds their keys to the run, and has the client wait while the
//! other servers are asked what they know of a repeated one. What was taken before is known by [`hubbub_hub::once`].

use super::{PendingBatch, Session};
use crate::operations::{PublishGrant, Server};
use hubbub_hub::once::IdempotencyKeys;
use hubbub_hub::{TurnContext, Item};
use hubbub_shared::command::Command;
use hubbub_shared::encoding::PublishPrefix;
use hubbub_shared::refusal::ProtocolError;

/// Keys of one run, if they do not count up. A guess: each new key is compared with all of them.
const MAX_KEY_RANGES: usize = 32;
/// Questions to the other servers that are remembered. A guess: a client repeats what it sent to a few channels.
const MAX_PEER_LOOKUPS: usize = 64;

/// What is known of a client that publishes with keys.
#[derive(Default)]
pub(super) struct IdempotencyState {
    /// The bytes around the last key, if the payload came last.
    pub prefix: PublishPrefix,
    /// The channels, the stems of keys and the first numbers that the other servers were asked about.
    peer_lookups: Vec<(Box<str>, Box<str>, u64)>,
    /// Whether they have not answered yet. The client's commands wait.
    awaiting_peers: bool,
}

impl Session {
    /// Adds the key of the next message to the run. Returns false if the message may have been taken by another server:
    /// the command runs again when they have answered.
    pub(super) fn check_idempotency_key<'b>(
        &mut self,
        command: &Command<'b>,
        batch: &mut PendingBatch<'b>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<bool, ProtocolError> {
        let (Some(key), Some(grant)) = (command.text("once")?, batch.grant.clone()) else { return Ok(true) };
        let keys = IdempotencyKeys::new(key, batch.items.len())?;
        let state = self.idempotency.get_or_insert_default();
        if command.flag("repeat")?.unwrap_or(false) {
            let already_fetched = state.peer_lookups.iter().any(|(channel, key_prefix, first_number)| {
                **channel == *grant.name() && **key_prefix == *keys.prefix && *first_number <= keys.number
            });
            if !already_fetched {
                state.peer_lookups.truncate(MAX_PEER_LOOKUPS - 1);
                state.peer_lookups.insert(0, (grant.name().into(), (&*keys.prefix).into(), keys.number));
                state.awaiting_peers = server.fetch_peer_receipts(&self.caller, &grant, &keys, turn);
                if state.awaiting_peers {
                    return Ok(false);
                }
            }
        }
        self.add_key(keys, grant, batch, server, turn);
        Ok(true)
    }

    /// Adds the key of the next message to the run, which is published first if it has the same key, or too many.
    fn add_key<'b>(
        &mut self,
        mut keys: IdempotencyKeys<'b>,
        grant: PublishGrant,
        batch: &mut PendingBatch<'b>,
        server: &Server,
        turn: &mut TurnContext,
    ) {
        let is_duplicate = batch.idempotency_keys.iter().any(|other| other.overlaps(&keys));
        if !is_duplicate && batch.idempotency_keys.last_mut().is_some_and(|last| last.try_extend(&keys)) {
            return;
        }
        if is_duplicate || batch.idempotency_keys.len() == MAX_KEY_RANGES {
            self.flush_batch(batch, server, turn);
            batch.begin(grant, server);
            keys.index = 0;
        }
        batch.idempotency_keys.push(keys);
    }

    /// Fast path for a publish that looks like the last one, except for its key. Returns whether it applied.
    pub(super) fn try_fast_publish_with_key<'b>(
        &mut self,
        unit: &'b str,
        batch: &mut PendingBatch<'b>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> bool {
        let (Some(state), Some(last)) = (&self.idempotency, &self.last_grant) else { return false };
        // An escaped key takes the long way.
        let parse_key = |key: &'b str| IdempotencyKeys::new(key.into(), batch.items.len()).ok().filter(|_| !key.contains('\\'));
        let Some((payload, mut keys)) = state.prefix.match_any_name(self.encoding(), unit, parse_key) else {
            return false;
        };
        let grant = last.clone();
        if !batch.grant.as_ref().is_some_and(|current| current.is_same_channel(&grant)) {
            self.flush_batch(batch, server, turn);
            batch.begin(grant.clone(), server);
            keys.index = 0;
        }
        self.add_key(keys, grant, batch, server, turn);
        self.push_message(Item::new(payload), batch, server, turn);
        true
    }

    /// A command runs, so they have answered. It may fail before it asks again.
    pub(super) fn clear_awaiting_peers(&mut self) {
        if let Some(state) = &mut self.idempotency {
            state.awaiting_peers = false;
        }
    }

    /// Whether the other servers have not answered yet.
    pub(super) fn is_awaiting_peers(&self) -> bool {
        self.idempotency.as_ref().is_some_and(|state| state.awaiting_peers)
    }
}
