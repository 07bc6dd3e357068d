//! Handles native-protocol publishes that carry an idempotency key.
//!
//! Keys are collected alongside the pending batch and deduplicated by the hub. When a client marks
//! a publish as a retry, the original may have been accepted by another server (a peer), even one
//! that has crashed since. The client's commands then block during a *peer lookup*, which asks the
//! peers and the database for their receipts.

use super::{NativeSession, PendingBatch};
use hubbub_app::PublishGrant;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{Item, TurnContext};
use hubbub_shared::encoding::PublishPrefix;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::ProtocolError;

/// The maximum number of key ranges per batch. A key is a prefix followed by a number, and a range
/// holds keys with the same prefix and consecutive numbers. The limit is small because each new key
/// is compared with every range.
const MAX_KEY_RANGES: usize = 32;
/// The number of peer lookups cached per client. A client usually retries on only a few channels.
const MAX_PEER_LOOKUPS: usize = 64;

/// The state of a client that publishes with idempotency keys.
#[derive(Default)]
pub(super) struct IdempotencyState {
    /// The bytes of the previous publish that precede and follow its key. A publish with the same
    /// bytes skips parsing. This works only if the payload is the last field.
    pub prefix: PublishPrefix,
    /// The `(channel, key prefix, first key number)` of recent peer lookups, newest first.
    peer_lookups: Vec<(Box<str>, Box<str>, u64)>,
    /// Whether a peer lookup is in flight, which blocks the client's commands.
    awaiting_peers: bool,
}

impl IdempotencyState {
    /// Returns `true` if a recent peer lookup has covered `keys`.
    fn has_looked_up(&self, channel: &str, keys: &IdempotencyKeys<'_>) -> bool {
        self.peer_lookups.iter().any(|(name, prefix, first)| {
            **name == *channel && **prefix == *keys.prefix && *first <= keys.number
        })
    }
}

impl NativeSession {
    /// Adds the command's idempotency key to `batch`.
    ///
    /// Returns `false` if a peer may have accepted the message already. The command is then retried
    /// once the peers have responded.
    pub(super) fn check_idempotency_key<'b>(
        &mut self,
        command: &Command<'b>,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) -> Result<bool, ProtocolError> {
        // On the wire, `once` is the idempotency key and `repeat` marks a retry.
        let (Some(key), Some(grant)) = (command.text("once")?, batch.grant.clone()) else {
            return Ok(true);
        };
        let keys = IdempotencyKeys::new(key, batch.items.len())?;
        let state = self.idempotency.get_or_insert_default();

        if command.flag("repeat")?.unwrap_or(false) && !state.has_looked_up(grant.name(), &keys) {
            state.peer_lookups.truncate(MAX_PEER_LOOKUPS - 1);
            let lookup = (grant.name().into(), (&*keys.prefix).into(), keys.number);
            state.peer_lookups.insert(0, lookup);
            state.awaiting_peers = self
                .server
                .fetch_receipts(&self.caller, grant.name(), &keys);
            if state.awaiting_peers {
                return Ok(false);
            }
        }

        self.add_key(keys, grant, batch, turn);
        Ok(true)
    }

    /// Adds the next message's key to `batch`. If the batch already contains that key or has too
    /// many key ranges, it is flushed first.
    fn add_key<'b>(
        &mut self,
        mut keys: IdempotencyKeys<'b>,
        grant: PublishGrant,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) {
        let ranges = &mut batch.idempotency_keys;
        let is_duplicate = ranges.iter().any(|other| other.overlaps(&keys));
        if !is_duplicate
            && let Some(last) = ranges.last_mut()
            && last.try_extend(&keys)
        {
            return;
        }
        if is_duplicate || ranges.len() == MAX_KEY_RANGES {
            self.flush_batch(batch, turn);
            batch.begin(grant, &self.server);
            keys.index = 0;
        }
        batch.idempotency_keys.push(keys);
    }

    /// Handles a publish without parsing it, if it matches the previous one apart from its key and
    /// payload.
    ///
    /// Returns `false` if `raw_command` must be parsed in full.
    pub(super) fn try_fast_publish_with_key<'b>(
        &mut self,
        raw_command: &'b str,
        batch: &mut PendingBatch<'b>,
        turn: &mut TurnContext,
    ) -> bool {
        let (Some(state), Some(last)) = (&self.idempotency, &self.last_grant) else {
            return false;
        };
        // A key with escape sequences needs the full parser.
        let parse_key = |key: &'b str| {
            if key.contains('\\') {
                return None;
            }
            IdempotencyKeys::new(key.into(), batch.items.len()).ok()
        };
        let Some((payload, mut keys)) =
            state
                .prefix
                .match_any_name(self.encoding(), raw_command, parse_key)
        else {
            return false;
        };

        let grant = last.clone();
        if !batch.is_for(&grant) {
            self.flush_batch(batch, turn);
            batch.begin(grant.clone(), &self.server);
            keys.index = 0;
        }
        self.add_key(keys, grant, batch, turn);
        self.push_message(Item::new(payload), batch, turn);
        true
    }

    /// Marks the peer lookup as complete.
    ///
    /// This is called before each command, because a retried publish may fail before it reaches the
    /// key check.
    pub(super) fn clear_awaiting_peers(&mut self) {
        if let Some(state) = &mut self.idempotency {
            state.awaiting_peers = false;
        }
    }

    /// Returns `true` while a peer lookup is in flight.
    pub(super) fn is_awaiting_peers(&self) -> bool {
        self.idempotency
            .as_ref()
            .is_some_and(|state| state.awaiting_peers)
    }
}
