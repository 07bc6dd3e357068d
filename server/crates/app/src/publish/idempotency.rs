//! Deduplicates publishes by idempotency key, and scopes the keys, so that those of different
//! accounts never collide.
//!
//! Clients choose their own keys, so keys are predictable. Without a scope, one account could
//! suppress another's messages or read the cached replies to its requests. A scoped key has the
//! form `SCOPE<TAB>KEY`. A client cannot forge one, because its own keys cannot contain a tab.

use super::save::{SaveBatch, SavedForm};
use super::submission::{Submission, submit};
use super::{Messages, PublishGrant, Published, Segment, sender_id, total_bytes};
use crate::context::{Caller, Result, Server};
use hubbub_auth::digest;
use hubbub_broker::dedup::{DedupCache, IdempotencyKeys, PublishReceipt};
use hubbub_broker::quota::network;
use hubbub_broker::{Channel, DeliveryScope, Item, Principal, Publisher, TurnContext, check_size};
use hubbub_shared::message::TRANSIENT_SEQ;
use std::borrow::Cow;

/// The arguments that all segments of a batch with idempotency keys share.
struct KeyedBatch<'a> {
    server: &'a Server,
    caller: &'a Caller,
    grant: &'a PublishGrant,
    dedup: &'a mut DedupCache,
    turn: &'a mut TurnContext,
}

impl KeyedBatch<'_> {
    /// Publishes new messages, which start at `offset` in the batch, and records their keys.
    /// Returns `None` if they wait for a commit.
    fn accept_new(
        &mut self,
        messages: Messages<'_>,
        offset: usize,
    ) -> Result<Option<PublishReceipt>> {
        let accepted =
            (self.server).accept(self.caller, self.grant, messages, offset, self.turn)?;
        let (Published::Delivered(published)
        | Published::Journaling(published)
        | Published::Enqueuing(published)) = accepted
        else {
            return Ok(None);
        };

        let receipt = PublishReceipt {
            origin: None,
            published,
        };
        let channel = &self.grant.channel.name;
        let now = self.turn.now.instant;
        self.dedup.record(channel, messages.keys, &receipt, now);
        let peers = &self.server.cluster.peers;
        peers.send_keys(channel, messages.keys, published, self.turn);
        if matches!(accepted, Published::Delivered(_)) {
            return Ok(Some(receipt));
        }
        for keys in messages.keys {
            self.dedup.queue_unsaved(receipt.with_keys(channel, keys));
        }
        Ok(None)
    }

    /// Returns the `receipt` of the originals for duplicates, which start at `offset` in the batch.
    /// Returns `None` if they wait for a commit.
    fn accept_duplicates(
        &mut self,
        messages: Messages<'_>,
        offset: usize,
        receipt: PublishReceipt,
    ) -> Result<Option<PublishReceipt>> {
        let KeyedBatch {
            server,
            caller,
            grant,
            ..
        } = *self;
        let turn = &mut *self.turn;
        let Some(save) = server.save_again(caller, grant, messages, offset, &receipt, turn)? else {
            return Ok(Some(receipt));
        };
        for keys in messages.keys {
            self.dedup.renew(grant.name(), keys, turn.now.instant);
        }
        submit(save, server).map(|()| None)
    }
}

impl Server {
    /// Splits a batch into segments of new messages and of duplicates, and publishes the new ones.
    /// Returns the segments that do not wait for a commit.
    pub(super) fn deduplicate(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        turn: &mut TurnContext,
    ) -> Vec<Segment> {
        let scope = self.key_scope(caller);
        let keys = Vec::from_iter(messages.keys.iter().map(|keys| scope_keys(&scope, keys)));

        // Held until the messages are published, so that a concurrent publish with the same key
        // waits.
        let mut dedup = self.broker.dedup.lock();
        let segments = dedup.partition(grant.name(), &keys, messages.items.len(), turn.now.instant);
        let mut batch = KeyedBatch {
            server: self,
            caller,
            grant,
            dedup: &mut dedup,
            turn,
        };

        let mut answered = Vec::new();
        for segment in segments {
            let range = segment.messages;
            let keys = Vec::from_iter(keys.iter().filter_map(|keys| keys.slice(&range)));
            let messages = Messages {
                items: &messages.items[range.clone()],
                keys: &keys,
                ..messages
            };
            let result = match segment.receipt {
                Some(receipt) => batch.accept_duplicates(messages, range.start, receipt),
                None => batch.accept_new(messages, range.start),
            };
            if let Some(result) = result.transpose() {
                answered.push(Segment {
                    messages: range,
                    result,
                });
            }
        }
        answered
    }

    /// Accepts a message that repeats a refused one, which has this `receipt`.
    pub(super) fn accept_retry(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        receipt: PublishReceipt,
        turn: &mut TurnContext,
    ) -> Result<Published> {
        let scope = self.key_scope(caller);
        let keys = Vec::from_iter(messages.keys.iter().map(|keys| scope_keys(&scope, keys)));
        let messages = Messages {
            keys: &keys,
            ..messages
        };
        let published = receipt.published;
        let Some(save) = self.save_again(caller, grant, messages, 0, &receipt, turn)? else {
            return Ok(Published::Delivered(published));
        };
        // A device that repeats its reading without ever retrying looks the same, and is alive.
        let channel = &grant.channel;
        if channel.is_monitored() {
            let id = self.broker.channels.history.next_id(turn.now.wall, 1);
            self.record_activity(
                &channel.name,
                self.source_of(caller),
                messages.items,
                id,
                turn,
            );
        }
        submit(save, self)?;
        Ok(Published::Enqueuing(published))
    }

    /// Returns the operation that saves duplicates and enqueues their jobs, in case that has failed
    /// for the originals, which have this `receipt`. Returns `None` if there is nothing to commit.
    fn save_again(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        offset: usize,
        receipt: &PublishReceipt,
        turn: &TurnContext,
    ) -> Result<Option<SaveBatch>> {
        // A durable message gets its receipt after its commit.
        let is_committed = receipt.published.first_id.position().is_some();
        let is_transient = receipt.published.first_seq == TRANSIENT_SEQ;
        if is_committed || is_transient {
            return Ok(None);
        }
        let channel = &grant.channel;
        let Messages {
            items,
            acknowledgment,
            ..
        } = messages;
        let queue_count = self.queue_count(channel, items);
        let form = if self.must_save(channel, items, DeliveryScope::Cluster, acknowledgment) {
            SavedForm::Rows
        } else if queue_count > 0 {
            SavedForm::Nothing
        } else {
            return Ok(None);
        };

        self.renew_grant(caller, grant, turn.now)?;
        for item in items {
            check_size(item.payload, item.headers, &self.broker.limits)?;
        }
        caller.charge_rate_limit(items.len(), || total_bytes(items), turn.now)?;
        let publisher = Publisher {
            client: caller.client.as_ref(),
            commit_status: messages.commit_status,
            idempotency_keys: messages.keys,
            ..Publisher::named(caller.name.as_str(), DeliveryScope::Cluster)
        };
        let acks = messages.acks.to_pending(offset..offset + items.len());
        let batch = Submission::new(channel, items.len(), acks, turn.timestamp);
        let batch = batch.copy_messages(&publisher, items);
        let receipt = receipt.clone();
        let mut save = SaveBatch::new(self, batch, receipt, form, queue_count, acknowledgment);
        let sender = || sender_id(caller, grant);
        save.attempt = messages.attempt.map(|attempt| (sender(), attempt));
        Ok(Some(save))
    }

    /// Returns the number of consumer groups and routes that take each of `items`.
    pub(super) fn queue_count(&self, channel: &Channel, items: &[Item<'_>]) -> usize {
        let is_private = self.access.is_private(&channel.name);
        let (groups, _) = self.broker.groups.matching(&channel.name, is_private);
        groups.len() + self.delivery.jobs_per_message(channel, items)
    }

    /// Returns the scope of a caller's keys: its account, or its address. It is empty on a hub
    /// without accounts.
    pub(crate) fn key_scope(&self, caller: &Caller) -> String {
        match (caller.principal(), &caller.client) {
            (Principal::Anonymous, Some(client))
                if !self.access.is_open() && self.access.has_accounts() =>
            {
                format!("@{}", network(client.ip()))
            }
            (principal, _) => principal.namespace(),
        }
    }

    /// Scopes the key of a request or a direct message to the caller and to `target`, the service
    /// or recipient. The key's prefix is hashed, but its numeric suffix is not, so consecutive keys
    /// stay consecutive.
    ///
    /// # Errors
    /// `bad-argument` if the key is malformed.
    pub(crate) fn scoped_idempotency_key(
        &self,
        caller: &Caller,
        target: &str,
        key: Option<Cow<'_, str>>,
    ) -> Result<Option<String>> {
        let Some(key) = key else {
            return Ok(None);
        };
        let IdempotencyKeys { prefix, number, .. } = IdempotencyKeys::new(key, 0)?;
        let scope = self.key_scope(caller);
        let hash = digest(&[target, &prefix]);
        Ok(Some(format!("{scope}\t{hash}-{number}")))
    }
}

/// Scopes the keys of publishes. The channel is not part of the scope, because the deduplication
/// cache already keeps channels apart.
pub(crate) fn scope_keys<'a>(scope: &str, keys: &IdempotencyKeys<'a>) -> IdempotencyKeys<'a> {
    if scope.is_empty() {
        return keys.clone();
    }
    IdempotencyKeys {
        prefix: format!("{scope}\t{}", keys.prefix).into(),
        ..*keys
    }
}
