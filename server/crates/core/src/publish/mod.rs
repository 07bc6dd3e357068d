//! The publish path that all protocols share.
//!
//! A protocol obtains a [`PublishGrant`] from [`Server::authorize_publish`] and passes it to
//! [`Server::publish`]. If the ACLs or the caller's login have changed since the grant was issued,
//! the caller is authorized again.

pub(crate) mod durable;
pub(crate) mod effects;
pub(crate) mod enqueue;
pub(crate) mod idempotency;
pub(crate) mod incoming;
pub(crate) mod submission;

use self::durable::DurableBatch;
use self::effects::{AlertAuthor, alert_state};
use self::enqueue::EnqueueJobs;
use self::idempotency::scope_keys;
use self::submission::{PublishAck, Submission, submit};
use super::context::{Caller, Outcome, RequestContext, Server, payload, scatter_gather};
use futures::future::{BoxFuture, FutureExt};
use hubbub_auth::changes_channel;
use hubbub_auth::records::Account;
use hubbub_cluster::rpc::{PeerRequest, RemoteReceipt};
use hubbub_hub::dedup::{BatchSegment, IdempotencyKeys, PublishReceipt};
use hubbub_hub::outbox::buffers::ReceiveBuffer;
use hubbub_hub::{
    Channel, CommitReceipt, DeliveryScope, Hub, Item, Now, PublishOutcome, Publisher, TurnContext,
    check_size,
};
use hubbub_paging::alerts::monitor::Source;
use hubbub_services::GatherTargets;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::alert::{AlertState, HEARTBEAT};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, strip_hash, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::conversation::ConversationChange;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::reply::{Done, PublishedReply, Reply};
use hubbub_store::repository::mqtt::sessions::{Fence, Mutation};
use hubbub_store::repository::queue::{self, Lease};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Proof that a caller was authorized to publish to a channel.
///
/// Protocols cache the most recent grant, so that authorizing a publish usually costs one
/// comparison.
#[derive(Clone)]
pub struct PublishGrant {
    channel: Arc<Channel>,
    /// The caller's [ACL version](hubbub_auth::AccessControl::acl_version) when the grant was
    /// issued.
    acl_version: u64,
    /// The largest batch that the caller's rate limit allows.
    max_batch_len: usize,
}

impl PublishGrant {
    /// Returns the channel's name.
    #[inline]
    pub fn name(&self) -> &str {
        &self.channel.name
    }

    /// Returns whether the channel is durable.
    pub(super) fn is_durable(&self) -> bool {
        self.channel.is_durable()
    }

    /// Returns `true` if both grants are for the same channel.
    #[inline]
    pub fn is_same_channel(&self, other: &PublishGrant) -> bool {
        Arc::ptr_eq(&self.channel, &other.channel)
    }
}

/// A batch of messages for one channel, with its publish options.
#[derive(Clone, Copy)]
pub struct Messages<'a> {
    pub items: &'a [Item<'a>],
    /// Whether the publisher also receives the messages if it is subscribed.
    pub echo: bool,
    /// The receive buffer that contains the payloads. If it is set, large payloads are referenced
    /// in place instead of being copied.
    pub receive_buffer: Option<&'a ReceiveBuffer>,
    /// Records the failure of any commit that the messages depend on.
    pub receipt: Option<&'a CommitReceipt>,
    /// Changes to the publisher's MQTT session, to be committed with the messages. Applied only on
    /// a durable channel.
    pub session: Option<&'a (Fence, Vec<Mutation>)>,
    pub delivery_scope: DeliveryScope,
}

impl<'a> Messages<'a> {
    /// Creates a batch with echo enabled, for delivery to the whole cluster.
    pub fn new(items: &'a [Item<'a>]) -> Messages<'a> {
        Messages {
            items,
            echo: true,
            receive_buffer: None,
            receipt: None,
            session: None,
            delivery_scope: DeliveryScope::Cluster,
        }
    }
}

/// Returns `true` if a message with these headers, a JSON object, must be the only one in its batch,
/// because it changes an alert.
///
/// A rejected alert then takes no other message along. And since a connection may have only a few
/// batches pending, a storm of alerts cannot queue much work ahead of another sender's.
#[inline]
pub fn needs_own_batch(headers: Option<&str>) -> bool {
    AlertState::from_headers(headers).is_some()
}

/// The pending result of [`Server::publish_message`].
///
/// Resolves to `None` if the publish was meant to complete a queue job, but another consumer has
/// taken that job over. Nothing is published in that case.
pub type PublishFuture = BoxFuture<'static, Result<Option<PublishOutcome>, ProtocolError>>;

/// The state of an accepted batch.
enum PublishState {
    /// The batch was delivered.
    Delivered(PublishOutcome),
    /// The batch was delivered, and will be acknowledged once its jobs are committed.
    Enqueuing(PublishOutcome),
    /// The batch will be delivered and acknowledged once it is committed.
    Committing,
}

impl PublishState {
    /// Returns the result if it can be sent to the publisher immediately.
    fn immediate_result(&self) -> Option<PublishOutcome> {
        match self {
            PublishState::Delivered(published) => Some(*published),
            PublishState::Enqueuing(_) | PublishState::Committing => None,
        }
    }
}

/// A range of messages in a batch, and its result. The receipt is `None` while the commit is
/// pending.
pub(super) type SegmentResult = (Range<usize>, Result<Option<PublishReceipt>, ProtocolError>);

impl Server {
    /// Checks that a caller may publish to a channel, and creates the channel if it does not exist.
    pub fn authorize_publish(
        &self,
        caller: &Caller,
        name: &str,
        now: Now,
    ) -> Result<PublishGrant, ProtocolError> {
        let bare_name = strip_hash(name);
        let acl_version = self.access.acl_version(caller.login.as_ref());
        if let Err(error) = caller.authorize(
            Permission::Write,
            SubjectKind::Channel,
            bare_name,
            &self.access,
        ) && !(caller.is_pushing && self.access.may_only_push(caller.login.as_deref(), name))
        {
            // An invalid name takes precedence over the permission error.
            validate_channel_name(name)?;
            return Err(error);
        }

        self.require_admitted(caller.client.as_ref())?;
        self.hub.channels.check_memory_for_publish(bare_name)?;
        let channel =
            self.hub
                .channels
                .open_for_publish(name, 0, || self.tenant_of(caller), now)?;
        Ok(PublishGrant {
            channel,
            acl_version,
            max_batch_len: caller.max_batch_len(),
        })
    }

    /// Like [`Server::authorize_publish`], for the exact name of an existing channel.
    ///
    /// Returns `None` if the channel does not exist or permission is denied.
    #[inline]
    pub fn authorize_publish_existing(&self, caller: &Caller, name: &str) -> Option<PublishGrant> {
        let acl_version = self.access.acl_version(caller.login.as_ref());
        caller
            .authorize(Permission::Write, SubjectKind::Channel, name, &self.access)
            .ok()?;
        Some(PublishGrant {
            channel: self.hub.channels.find(name)?,
            acl_version,
            max_batch_len: caller.max_batch_len(),
        })
    }

    /// Returns the maximum number of messages that may be published in one batch.
    #[inline]
    pub fn max_batch_len(&self, grant: &PublishGrant) -> usize {
        /// Upper bound on the bytes that an encoding adds to a payload for metadata such as the
        /// channel, sender, id and time.
        const MAX_ENVELOPE_BYTES: usize = 512;
        /// The number of deliveries that a batch may create, which takes roughly 10 ms.
        const MAX_ROUTE_JOBS: usize = 1_000;
        // A batch is added to an outbox all at once, so limit it to a quarter of the outbox. The
        // size of the input is no guide, because it can expand greatly: an MQTT publish with a
        // topic alias is only eight bytes.
        let outbox_limit = self.hub.limits.max_queue.div_ceil(4 * MAX_ENVELOPE_BYTES);
        let route_limit = match self.delivery.target_count(&grant.channel) {
            0 => usize::MAX,
            targets => MAX_ROUTE_JOBS.div_ceil(targets),
        };
        self.hub
            .channels
            .max_batch_len(&grant.channel)
            .min(outbox_limit)
            .min(route_limit)
            .min(grant.max_batch_len)
    }

    /// Publishes a batch with idempotency keys. The batch is split into segments of consecutive
    /// messages that are all new or all duplicates, and each segment gets its own result.
    ///
    /// Duplicates are not published again, and get the receipt of the original. A segment that must
    /// be committed first has no receipt yet. For such a segment, `acks` supplies the replies to
    /// send after the commit.
    pub fn publish_idempotent(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        batch_keys: &[IdempotencyKeys<'_>],
        acks: impl Fn(&Range<usize>) -> Vec<PublishAck>,
        turn: &mut TurnContext,
    ) -> Vec<SegmentResult> {
        let scope = self.key_scope(caller);
        let batch_keys: &[IdempotencyKeys<'_>] = &batch_keys
            .iter()
            .map(|keys| scope_keys(&scope, keys))
            .collect::<Vec<_>>();

        // Held until the messages are published, so that a concurrent publish with the same key
        // waits.
        let mut dedup = self.hub.dedup.lock();
        let segments = dedup.partition(
            grant.name(),
            batch_keys,
            messages.items.len(),
            turn.now.instant,
        );

        let publish = |segment: BatchSegment| {
            let range = segment.messages;
            let keys: Vec<_> = batch_keys
                .iter()
                .filter_map(|keys| keys.slice(&range))
                .collect();
            let messages = Messages {
                items: &messages.items[range.clone()],
                ..messages
            };
            if let Some(receipt) = segment.receipt {
                let channel = &grant.channel;
                let queue_count = if channel.is_durable() {
                    0
                } else {
                    let is_private = self.access.is_private(&channel.name);
                    self.hub.groups.matching(&channel.name, is_private).0.len()
                        + self.delivery.jobs_per_message(channel, messages.items)
                };
                if queue_count == 0 {
                    return (range, Ok(Some(receipt)));
                }

                // The first attempt was delivered, but may have failed to enqueue its jobs.
                for segment_keys in &keys {
                    dedup.renew(grant.name(), segment_keys, turn.now.instant);
                }
                let publisher = Publisher {
                    client: caller.client.as_ref(),
                    receipt: messages.receipt,
                    idempotency_keys: &keys,
                    ..Publisher::named(caller.name.as_str(), DeliveryScope::Cluster)
                };
                let submitted = caller
                    .authorize(
                        Permission::Write,
                        SubjectKind::Channel,
                        &channel.name,
                        &self.access,
                    )
                    .and_then(|()| {
                        let at = turn.timestamp;
                        let batch =
                            Submission::new(channel, &publisher, messages.items, acks(&range), at);
                        let jobs =
                            EnqueueJobs::new(batch, receipt.published, queue_count, &self.delivery);
                        submit(jobs.retry_of(receipt, &self.hub), self)
                    });
                return (range, submitted.map(|()| None));
            }

            let accepted =
                self.publish_with_keys(caller, grant, messages, &keys, || acks(&range), turn);
            let to_receipt = |published| PublishReceipt {
                origin: None,
                published,
            };
            if let Ok(PublishState::Delivered(published) | PublishState::Enqueuing(published)) =
                accepted
            {
                dedup.record(
                    grant.name(),
                    &keys,
                    &to_receipt(published),
                    turn.now.instant,
                );
            }
            (
                range,
                accepted.map(|accepted| accepted.immediate_result().map(to_receipt)),
            )
        };
        segments.into_iter().map(publish).collect()
    }

    /// Queries the peers for messages that they have accepted under `keys`, or under keys with the
    /// same prefix and a higher number. The receipts are added to the local deduplication cache.
    ///
    /// Call this before publishing a message that a peer may already have accepted. Returns `false`
    /// if no request was sent.
    pub fn fetch_peer_receipts(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        keys: &IdempotencyKeys<'_>,
        turn: &mut TurnContext,
    ) -> bool {
        // Ignore unreachable peers.
        let targets = GatherTargets {
            missing: Vec::new(),
            ..self.cluster.all_targets()
        };
        if targets.servers.is_empty() {
            return false;
        }

        let keys = scope_keys(&self.key_scope(caller), keys);
        let channel = grant.name().to_owned();
        let prefix = keys.prefix.into_owned();
        let number = keys.number;
        let request = PeerRequest::Receipts {
            channel: channel.clone(),
            prefix: prefix.clone(),
            number,
        };

        // The request has no id, so the client is not sent a reply.
        let ctx = RequestContext {
            server: self,
            caller,
            id: None,
            turn,
        };
        let outcome = scatter_gather(ctx, &request, targets, move |gathered| {
            let responses = gathered.responses.iter().flatten();
            let rows = responses
                .filter_map(|response| serde_json::from_str::<Vec<RemoteReceipt>>(response).ok());
            let mut rows: Vec<_> = rows.flatten().collect();
            // Prefer the receipt from the server that accepted the message, because only that
            // server has the complete subscriber count.
            rows.sort_by_key(|row| !row.is_own);

            let mut dedup = gathered.hub.dedup.lock();
            for RemoteReceipt {
                number,
                count,
                origin,
                seq,
                id,
                subscribers,
                ..
            } in rows
            {
                let published = PublishOutcome {
                    first_seq: seq,
                    first_id: id,
                    receivers: subscribers,
                };
                let receipt = PublishReceipt {
                    origin: Some(origin.into()),
                    published,
                };
                let Ok(count) = usize::try_from(count) else {
                    continue;
                };
                let keys = IdempotencyKeys {
                    index: 0,
                    count,
                    prefix: prefix.as_str().into(),
                    number,
                };
                dedup.record_remote(&channel, &keys, &receipt, gathered.turn.now.instant);
            }
            Ok(Reply::Done(Done::new(String::new())))
        });
        outcome.is_ok()
    }

    /// Publishes a batch of messages.
    ///
    /// Returns `None` if the channel is durable or has a consumer group or a route. The replies in `acks` are
    /// then sent once the messages or their jobs are committed.
    #[inline(always)]
    pub fn publish(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        acks: impl FnOnce() -> Vec<PublishAck>,
        turn: &mut TurnContext,
    ) -> Result<Option<PublishOutcome>, ProtocolError> {
        self.publish_with_keys(caller, grant, messages, &[], acks, turn)
            .map(|accepted| accepted.immediate_result())
    }

    /// Authorizes and publishes one message. The caller does not need a connection.
    ///
    /// `job` is the lease (time-limited claim) on a queue job that this publish completes, such as
    /// a schedule. On a durable channel, the job is acknowledged in the same transaction, so the
    /// message is published exactly once. On other channels, the job is acknowledged after
    /// delivery.
    ///
    /// # Errors
    /// Fails immediately if the message is invalid or permission is denied. The future can fail
    /// with `storage`.
    pub fn publish_message(
        &self,
        caller: &Caller,
        channel: &str,
        message: &ItemBuf<'_>,
        job: Option<Lease>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture, ProtocolError> {
        message
            .reply
            .as_deref()
            .map(validate_channel_name)
            .transpose()?;
        let grant = self.authorize_publish(caller, channel, turn.now)?;
        let item = message.item();
        check_size(item.payload, item.headers, &self.hub.limits)?;
        let author = AlertAuthor::publisher(self.tenant_of(caller), Some(caller.actor()));
        self.publish_authorized(&grant.channel, &caller.name, item, author, job, turn)
    }

    /// Like [`Server::publish_message`], for a message that the hub generated or that is already
    /// authorized. If the message changes an alert, it does so on behalf of `author`.
    pub(crate) fn publish_authorized(
        &self,
        channel: &Arc<Channel>,
        from: &ClientName,
        item: Item<'_>,
        author: AlertAuthor,
        job: Option<Lease>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture, ProtocolError> {
        let publisher = Publisher::named(from.as_str(), DeliveryScope::Cluster);
        let items = [item];
        if channel.is_durable() || alert_state(&channel.name, &items[0]).is_some() {
            let batch = Submission::new(channel, &publisher, &items, Vec::new(), turn.timestamp);
            return Ok(batch.submit_and_wait(job, self, |batch| {
                DurableBatch::new(batch, &items, from, &self.effects).with_alert_author(|| author)
            }));
        }

        turn.matched_queues = self.delivery.jobs_per_message(channel, &items);
        let published = publish_authorized(&self.hub, channel, &publisher, &items, turn)?;
        if turn.matched_queues > 0 {
            let batch = Submission::new(channel, &publisher, &items, Vec::new(), turn.timestamp);
            return Ok(batch.submit_and_wait(job, self, |batch| {
                EnqueueJobs::new(batch, published, turn.matched_queues, &self.delivery)
            }));
        }
        Ok(self.ack_job(Some(published), job))
    }

    /// Commits a request to a ping URL as a message of `from`, with the permissions of `caller`.
    /// Fails like [`Server::publish_message`].
    pub(crate) fn commit_ping(
        &self,
        caller: &Caller,
        channel: &str,
        from: &ClientName,
        item: Item<'_>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture, ProtocolError> {
        let grant = self.authorize_publish(caller, channel, turn.now)?;
        check_size(item.payload, item.headers, &self.hub.limits)?;
        // A note does not affect its monitor, so it must not use up the disk's reserve for pings.
        let source = match Headers::trusted(item.headers).get(HEARTBEAT).as_deref() {
            Some("log") => Source::Other,
            _ => Source::Ping,
        };
        let publisher = Publisher::named(from.as_str(), DeliveryScope::Cluster);
        let items = [item];
        let batch = Submission::new(
            &grant.channel,
            &publisher,
            &items,
            Vec::new(),
            turn.timestamp,
        );
        Ok(batch.submit_and_wait(None, self, |batch| {
            DurableBatch::new(batch, &items, from, &self.effects).with_source(source)
        }))
    }

    /// Commits a direct message, which is already authorized, to the channel of its conversation.
    /// A repeated idempotency `key` yields the outcome of the original.
    pub(crate) fn publish_direct(
        &self,
        caller: &Caller,
        channel: &str,
        from: &ClientName,
        item: Item<'_>,
        key: Option<Cow<'_, str>>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture, ProtocolError> {
        let tenant = || self.tenant_of(caller);
        let channels = &self.hub.channels;
        let channel = channels.open_for_publish(channel, 1, tenant, turn.now)?;
        let key = key.map(|key| IdempotencyKeys::new(key, 0)).transpose()?;
        let key = key.map(|key| scope_keys(&self.key_scope(caller), &key));
        let publisher = Publisher {
            idempotency_keys: key.as_slice(),
            ..Publisher::named(from.as_str(), DeliveryScope::Cluster)
        };
        let items = [item];
        let batch = Submission::new(&channel, &publisher, &items, Vec::new(), turn.timestamp);
        Ok(batch.submit_and_wait(None, self, |batch| {
            DurableBatch::new(batch, &items, from, &self.effects)
        }))
    }

    /// Tells the clients of the account with this name, on all servers, that one of its
    /// conversations has changed.
    pub(crate) fn announce_conversation(
        &self,
        account: &str,
        change: &ConversationChange,
        turn: &mut TurnContext,
    ) {
        let Some(account) = self.access.cache().account(account).map(Account::id) else {
            return;
        };
        let channels = &self.hub.channels;
        let name = changes_channel(&account);
        if channels.is_subscribed(&name)
            && let Ok(channel) = channels.open(&name, turn.now)
        {
            let json = serde_json::to_string(change).expect("a change serializes to JSON");
            let publisher = Publisher::named(&account.name, DeliveryScope::Transient);
            let items = [Item::new(Payload::Json(&json))];
            // Clients reload their conversations after a reconnect, so a failure is harmless.
            let _ = publish_authorized(&self.hub, &channel, &publisher, &items, turn);
        }
    }

    /// Acknowledges `job`, if any, in a transaction of its own. The future then resolves to
    /// `published`.
    pub(super) fn ack_job(
        &self,
        published: Option<PublishOutcome>,
        job: Option<Lease>,
    ) -> PublishFuture {
        let acked = job.map(|lease| {
            self.store
                .transact_without_fsync(move |sql| queue::ack(sql, &[lease]))
        });
        async move {
            if let Some(acked) = acked {
                acked.await?;
            }
            Ok(published)
        }
        .boxed()
    }

    // Copying the arguments and the result between stack frames took a tenth of a publish.
    #[inline(always)]
    fn publish_with_keys(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        keys: &[IdempotencyKeys<'_>],
        acks: impl FnOnce() -> Vec<PublishAck>,
        turn: &mut TurnContext,
    ) -> Result<PublishState, ProtocolError> {
        let renewed;
        let grant = if grant.acl_version == self.access.acl_version(caller.login.as_ref()) {
            grant
        } else {
            renewed = self.authorize_publish(caller, grant.name(), turn.now)?;
            &renewed
        };

        // A turn has a work budget, but authorization does not consume it. Count this publish as a
        // command instead, because the elapsed time is charged to the budget after every few
        // commands.
        turn.record_command();
        let Messages {
            items,
            echo,
            receive_buffer,
            receipt,
            session,
            delivery_scope,
        } = messages;
        let mut has_alert = false;
        let mut max_payload_len = 0;
        for item in items {
            max_payload_len = max_payload_len.max(item.payload.len());
            check_size(item.payload, item.headers, &self.hub.limits)?;
            has_alert |= alert_state(grant.name(), item).is_some();
        }
        let size = |item: &Item<'_>| {
            item.payload.len()
                + item.headers.map_or(0, str::len)
                + item.reply.as_deref().map_or(0, str::len)
        };
        let bytes = || items.iter().map(size).sum();
        caller.charge_rate_limit(items.len(), bytes, turn.now)?;

        let client = caller.client.as_ref();
        let publisher = Publisher {
            name: caller.name.as_str(),
            client,
            receipt,
            echo,
            // Without it, messages can be encoded directly into the outboxes.
            receive_buffer: receive_buffer.filter(|buffer| buffer.should_share(max_payload_len)),
            idempotency_keys: keys,
            scope: delivery_scope,
            commit: None,
        };
        if let Some(client) = client {
            // Only the client's own task writes this counter, so it needs no atomic increment.
            let count = client.messages_in.load(Ordering::Relaxed);
            client
                .messages_in
                .store(count + items.len() as u64, Ordering::Relaxed);
        }

        let is_transient = delivery_scope == DeliveryScope::Transient;
        turn.matched_queues = if is_transient {
            0
        } else {
            self.delivery.jobs_per_message(&grant.channel, items)
        };
        let reopened;
        let channel = if has_alert || grant.channel.needs_slow_path() {
            // The channel may have been removed and recreated as a durable channel.
            let tenant = || self.tenant_of(caller);
            reopened =
                self.hub
                    .channels
                    .open_for_publish(grant.name(), items.len(), tenant, turn.now)?;
            if has_alert || reopened.is_durable() && !is_transient {
                let batch = Submission::new(&reopened, &publisher, items, acks(), turn.timestamp);
                // After a failed commit, the pipeline receipt makes all publishes fail until the
                // client retries. Clients retry only publishes with idempotency keys, so it applies
                // only to those.
                let pipeline_receipt = if keys.is_empty() {
                    None
                } else {
                    caller.pipeline_receipt.clone()
                };
                let batch = DurableBatch::new(batch, items, &caller.name, &self.effects)
                    .with_pipeline_receipt(pipeline_receipt)
                    .with_session(session.cloned())
                    .with_source(self.source_of(caller))
                    .with_alert_author(|| AlertAuthor::publisher(tenant(), Some(caller.actor())));
                return submit(batch, self).map(|()| PublishState::Committing);
            }
            &reopened
        } else {
            &grant.channel
        };

        let published = publish_authorized(&self.hub, channel, &publisher, items, turn)?;
        // Chat clients log in and ask for ids. None of these checks takes a lock.
        if caller.login.is_some()
            && client.is_some_and(|client| client.format().has_ids)
            && (channel.starts_at(published.first_seq) || self.is_default_channel(&channel.name))
        {
            self.keep_chat(caller, channel, turn.now);
        }
        if turn.matched_queues == 0 {
            return Ok(PublishState::Delivered(published));
        }

        let batch = Submission::new(channel, &publisher, items, acks(), turn.timestamp);
        let jobs = EnqueueJobs::new(batch, published, turn.matched_queues, &self.delivery);
        submit(jobs, self)?;
        Ok(PublishState::Enqueuing(published))
    }
}

/// Delivers messages that have already been authorized.
#[inline(always)]
pub(super) fn publish_authorized(
    hub: &Hub,
    channel: &Arc<Channel>,
    publisher: &Publisher<'_>,
    items: &[Item<'_>],
    turn: &mut TurnContext,
) -> Result<PublishOutcome, ProtocolError> {
    hub.publish(channel, publisher, items, turn)
}

/// Runs a single `publish` command, for protocols that do not batch.
pub fn publish_one(
    server: &Server,
    caller: &Caller,
    command: &Command<'_>,
    delivery_scope: DeliveryScope,
    turn: &mut TurnContext,
) -> Result<Outcome, ProtocolError> {
    let message = parse_message(caller, command)?;
    let grant = server.authorize_publish(caller, &command.required("channel")?, turn.now)?;
    let items = [message.item()];
    let acks = || {
        vec![PublishAck {
            index: 0,
            id: command.id.map(Box::from),
        }]
    };
    let messages = Messages {
        delivery_scope,
        ..Messages::new(&items)
    };

    // `once` is the protocol's name for the idempotency key.
    let published = match command.text("once")? {
        None => server.publish(caller, &grant, messages, acks, turn)?,
        Some(key) => {
            let keys = [IdempotencyKeys::new(key, 0)?];
            let mut segments =
                server.publish_idempotent(caller, &grant, messages, &keys, |_| acks(), turn);
            segments
                .pop()
                .map_or(Ok(None), |(_, receipt)| receipt)?
                .map(|receipt| receipt.published)
        }
    };

    Ok(published.map_or(Outcome::Deferred, |published| {
        let PublishOutcome {
            first_seq: seq,
            first_id: id,
            receivers: subscribers,
        } = published;
        let is_durable = grant.channel.is_durable() && delivery_scope != DeliveryScope::Transient;
        let origin = match server.hub.channels.tail.origin() {
            Some(origin) if is_durable => origin.to_string(),
            _ => server.hub.origin.clone(),
        };
        Outcome::Reply(Reply::Published(PublishedReply {
            origin,
            seq,
            id,
            subscribers,
        }))
    }))
}

/// Builds a message from a command's `data`, `headers` and `reply` arguments, and validates it.
pub(super) fn parse_message<'a>(
    caller: &Caller,
    command: &Command<'a>,
) -> Result<ItemBuf<'a>, ProtocolError> {
    let payload = payload(command, "data").ok_or_else(|| command.missing_argument("data"))?;
    let headers = parse_headers(caller, command)?;
    let reply = command.text("reply")?;
    reply.as_deref().map(validate_channel_name).transpose()?;
    Ok(ItemBuf {
        payload: payload.into(),
        headers,
        reply,
    })
}

/// Parses and validates a command's `headers` argument, and adds the caller's hop count.
pub(super) fn parse_headers<'a>(
    caller: &Caller,
    command: &Command<'a>,
) -> Result<Headers<'a>, ProtocolError> {
    let mut headers = match command.value("headers") {
        None | Some(Value::Json("null")) => Headers::default(),
        Some(Value::Text(raw) | Value::Json(raw)) => Headers::parse(raw)?,
    };
    caller.add_hops(&mut headers);
    Ok(headers)
}
