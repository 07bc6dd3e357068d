//! Deduplicates publishes by idempotency key, and scopes the keys, so that those of different
//! accounts never collide.
//!
//! Clients choose their own keys, so keys are predictable. Without a scope, one account could
//! suppress another's messages or read the cached replies to its requests. A scoped key has the
//! form `SCOPE<TAB>KEY`. A client cannot forge one, because its own keys cannot contain a tab.

use super::enqueue::EnqueueJobs;
use super::submission::{Submission, submit};
use super::{Messages, PublishGrant, Published, Segment};
use crate::context::{Caller, Result, Server};
use hubbub_auth::digest;
use hubbub_broker::dedup::{DedupCache, IdempotencyKeys, PublishReceipt};
use hubbub_broker::quota::network;
use hubbub_broker::{Channel, DeliveryScope, Item, Principal, Publisher, TurnContext};
use hubbub_shared::protocol::access::Permission;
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
        let (Published::Delivered(published) | Published::Enqueuing(published)) = accepted else {
            return Ok(None);
        };

        let receipt = PublishReceipt {
            origin: None,
            published,
        };
        let now = self.turn.now.instant;
        self.dedup
            .record(self.grant.name(), messages.keys, &receipt, now);
        Ok(matches!(accepted, Published::Delivered(_)).then_some(receipt))
    }

    /// Returns the `receipt` of the originals for duplicates, which start at `offset` in the batch.
    ///
    /// The originals were delivered, but may have failed to enqueue their jobs. If they have any,
    /// this submits those again and returns `None`.
    fn accept_duplicates(
        &mut self,
        messages: Messages<'_>,
        offset: usize,
        receipt: PublishReceipt,
    ) -> Result<Option<PublishReceipt>> {
        let KeyedBatch { server, caller, .. } = *self;
        let channel = &self.grant.channel;
        let items = messages.items;
        let queue_count = server.queue_count(channel, items);
        if queue_count == 0 {
            return Ok(Some(receipt));
        }

        for keys in messages.keys {
            self.dedup.renew(&channel.name, keys, self.turn.now.instant);
        }
        server.authorize(caller, Permission::Write, &channel.name)?;
        let publisher = Publisher {
            client: caller.client.as_ref(),
            commit_status: messages.commit_status,
            idempotency_keys: messages.keys,
            ..Publisher::named(caller.name.as_str(), DeliveryScope::Cluster)
        };
        let acks = messages.acks.to_pending(offset..offset + items.len());
        let batch = Submission::new(channel, &publisher, items, acks, self.turn.timestamp);
        let jobs = EnqueueJobs::new(batch, receipt.published, queue_count, &server.delivery);
        submit(jobs.into_retry(receipt.origin, &server.broker), server)?;
        Ok(None)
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

    /// Returns the number of consumer groups and routes whose jobs for `items` are committed after
    /// the delivery. It is 0 on a durable channel.
    fn queue_count(&self, channel: &Channel, items: &[Item<'_>]) -> usize {
        if channel.is_durable() {
            return 0;
        }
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
