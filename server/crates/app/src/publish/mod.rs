//! The publish path that all protocols share.
//!
//! There are two entries:
//!
//! - A connection obtains a [`PublishGrant`] from [`Server::authorize_publish`], and passes it to
//!   [`Server::publish`] with a batch of [`Messages`]. Nothing waits: if the batch needs a commit,
//!   its acknowledgments are sent to the connection afterwards.
//! - A task or a command passes one message to [`Server::publish_message`], and awaits the commit.

pub(crate) mod claims;
pub(crate) mod database_watcher;
pub(crate) mod durable;
pub(crate) mod effects;
pub(crate) mod idempotency;
pub(crate) mod incoming;
mod jobs;
mod path;
pub(crate) mod receipts;
pub(crate) mod request;
pub(crate) mod retries;
mod save;
pub(crate) mod single;
pub(crate) mod submission;
pub(crate) mod typed;

use self::durable::DurableBatch;
use self::effects::{AlertAuthor, BatchEffects};
use self::path::PublishPath;
use self::retries::{Attempt, SenderId};
use self::save::DeliveredBatch;
use self::submission::{Acks, Submission, submit};
use self::typed::{is_chatting, mark_as_typed};
use super::context::{Caller, Server, payload};
use crate::mqtt::db::sessions::{Fence, Mutation};
use hubbub_auth::changes_channel;
use hubbub_auth::records::Account;
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_broker::outbox::buffers::ReceiveBuffer;
use hubbub_broker::quota::memory;
use hubbub_broker::{
    Channel, CommitStatus, DeliveryScope, Item, Now, PublishOutcome, Publisher, TurnContext,
    check_size,
};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{strip_hash, validate_channel_name};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::conversation::ConversationChange;
use hubbub_shared::protocol::error::ProtocolError;
use std::net::Ipv4Addr;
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
    /// The messages' idempotency keys. A message whose key is known is not published again.
    pub keys: &'a [IdempotencyKeys<'a>],
    /// The messages to acknowledge to the caller's connection if they have to wait for a commit.
    pub acks: Acks<'a>,
    pub acknowledgment: Acknowledgment,
    /// Identifies the only message of the batch, if a refusal has to be remembered for its retry.
    pub attempt: Option<Attempt>,
    /// Whether the publisher also receives the messages if it is subscribed.
    pub echo: bool,
    /// The receive buffer that contains the payloads. If it is set, large payloads are referenced
    /// in place instead of being copied.
    pub receive_buffer: Option<&'a ReceiveBuffer>,
    /// Records the failure of any commit that the messages depend on.
    pub commit_status: Option<&'a CommitStatus>,
    /// Changes to the publisher's MQTT session, to be committed with the messages. Applied only on
    /// a durable channel.
    pub session: Option<&'a (Fence, Vec<Mutation>)>,
    pub delivery_scope: DeliveryScope,
}

impl<'a> Messages<'a> {
    /// Creates a batch for the whole cluster, with echo, and without keys or acknowledgments.
    pub fn new(items: &'a [Item<'a>]) -> Messages<'a> {
        Messages {
            items,
            keys: &[],
            acks: Acks::ById(&[]),
            acknowledgment: Acknowledgment::None,
            attempt: None,
            echo: true,
            receive_buffer: None,
            commit_status: None,
            session: None,
            delivery_scope: DeliveryScope::Cluster,
        }
    }
}

/// What the acknowledgment of a batch on a non-durable channel promises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acknowledgment {
    /// There is none. The messages are saved later (write-behind).
    None,
    /// The messages survive a crash of the server, unless the database is down. This is for MQTT,
    /// where a flush for each reading would wear out a memory card, and an error is a disconnect.
    Written,
    /// The messages survive a power failure.
    Flushed,
}

/// Returns `true` if a message with these headers, a JSON object, must be the only one in its batch,
/// because it changes an alert.
///
/// Rejecting the alert then rejects no other message. A connection may have only a few batches
/// pending, so this also limits how many of its alerts can be queued ahead of another sender's.
#[inline]
pub fn needs_own_batch(headers: Option<&str>) -> bool {
    AlertState::from_headers(headers).is_some()
}

/// The state of a batch that [`Server::publish`] has accepted.
pub enum Published {
    /// The batch was delivered, and the protocol acknowledges it now.
    Delivered(PublishOutcome),
    /// The batch was delivered, and will be acknowledged once it is in the journal.
    Journaling(PublishOutcome),
    /// The batch was delivered, and will be acknowledged once it is saved and the jobs for its
    /// consumer groups and routes are committed. Each route will add a receiver.
    Enqueuing(PublishOutcome),
    /// The batch will be delivered and acknowledged once it is committed.
    Committing,
    /// The batch has idempotency keys, so it was split into segments of new messages and of
    /// duplicates. The protocol answers these segments now. Any others wait for a commit.
    Segments(Vec<Segment>),
}

/// Consecutive messages of a batch that have the same result.
pub struct Segment {
    /// The indexes of the messages in the batch.
    pub messages: Range<usize>,
    /// For duplicates, the receipt of the originals.
    pub result: Result<PublishReceipt, ProtocolError>,
}

impl Published {
    /// Returns the outcome of a batch that has no keys or only one message, or `None` if it waits
    /// for a commit.
    #[inline]
    pub fn into_outcome(self) -> Result<Option<PublishOutcome>, ProtocolError> {
        match self {
            Published::Delivered(outcome) => Ok(Some(outcome)),
            Published::Journaling(_) | Published::Enqueuing(_) | Published::Committing => Ok(None),
            Published::Segments(mut segments) => match segments.pop() {
                Some(segment) => Ok(Some(segment.result?.published)),
                None => Ok(None),
            },
        }
    }
}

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
        if let Err(error) = self.authorize(caller, Permission::Write, bare_name)
            && !(caller.is_pushing && self.access.may_only_push(caller.login.as_deref(), name))
        {
            // An invalid name takes precedence over the permission error.
            validate_channel_name(name)?;
            return Err(error);
        }

        self.require_admitted(caller.client.as_ref())?;
        self.broker.channels.check_memory_for_publish(bare_name)?;
        Ok(PublishGrant {
            channel: self.open_channel_for(caller, name, 0, now)?,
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
        self.authorize(caller, Permission::Write, name).ok()?;
        Some(PublishGrant {
            channel: self.broker.channels.find(name)?,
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
        let outbox_limit = self
            .broker
            .limits
            .max_queue
            .div_ceil(4 * MAX_ENVELOPE_BYTES);
        let route_limit = match self.delivery.target_count(&grant.channel) {
            0 => usize::MAX,
            targets => MAX_ROUTE_JOBS.div_ceil(targets),
        };
        self.broker
            .channels
            .max_batch_len(&grant.channel)
            .min(outbox_limit)
            .min(route_limit)
            .min(grant.max_batch_len)
    }

    /// Publishes a batch of messages. The caller is authorized again if the ACLs or its login have
    /// changed since `grant` was issued.
    ///
    /// # Errors
    /// `not-allowed`, `too-large` or `rate-limited` if the batch is refused, and `too-many` if the
    /// server is out of memory.
    #[inline(always)]
    pub fn publish(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        turn: &mut TurnContext,
    ) -> Result<Published, ProtocolError> {
        if let Some(attempt) = messages.attempt
            && messages.delivery_scope == DeliveryScope::Cluster
            && let sender = sender_id(caller, grant)
            && let Some(receipt) = self.retries.find(sender, attempt, turn.now.instant)
        {
            return self.accept_retry(caller, grant, messages, receipt, turn);
        }
        if messages.keys.is_empty() {
            return self.accept(caller, grant, messages, 0, turn);
        }
        let segments = self.deduplicate(caller, grant, messages, turn);
        Ok(Published::Segments(segments))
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
        let channels = &self.broker.channels;
        let name = changes_channel(&account);
        if channels.is_subscribed(&name)
            && let Ok(channel) = channels.open(&name, turn.now)
        {
            let json = serde_json::to_string(change).expect("a change serializes to JSON");
            let publisher = Publisher::named(&account.name, DeliveryScope::Transient);
            let items = [Item::new(Payload::Json(&json))];
            // Clients reload their conversations after a reconnect, so a failure is harmless.
            let _ = self.broker.publish(&channel, &publisher, &items, turn);
        }
    }

    /// Authorizes the caller again if the ACLs or its login have changed since `grant` was issued.
    #[inline(always)]
    fn renew_grant(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        now: Now,
    ) -> Result<Option<PublishGrant>, ProtocolError> {
        if grant.acl_version == self.access.acl_version(caller.login.as_ref()) {
            return Ok(None);
        }
        self.authorize_publish(caller, grant.name(), now).map(Some)
    }

    /// Checks messages that are not duplicates, and delivers them or submits them for a commit.
    /// `offset` is the index of the first message in the batch that `messages.acks` refers to.
    // Copying the arguments and the result between stack frames took a tenth of a publish.
    #[inline(always)]
    fn accept(
        &self,
        caller: &Caller,
        grant: &PublishGrant,
        messages: Messages<'_>,
        offset: usize,
        turn: &mut TurnContext,
    ) -> Result<Published, ProtocolError> {
        let renewed = self.renew_grant(caller, grant, turn.now)?;
        let grant = renewed.as_ref().unwrap_or(grant);

        // A turn has a work budget, but authorization does not consume it. Count this publish as a
        // command instead, because the elapsed time is charged to the budget after every few
        // commands.
        turn.record_command();
        let is_typed = messages.acknowledgment != Acknowledgment::None && is_chatting(caller);
        let marked = is_typed.then(|| mark_as_typed(messages.items));
        let marked = (marked.as_ref()).map(|items| Vec::from_iter(items.iter().map(ItemBuf::item)));
        let items = marked.as_deref().unwrap_or(messages.items);
        let mut max_payload_len = 0;
        for item in items {
            max_payload_len = max_payload_len.max(item.payload.len());
            check_size(item.payload, item.headers, &self.broker.limits)?;
        }
        charge(caller, items, turn.now)?;

        let mut publisher = Publisher {
            name: caller.name.as_str(),
            client: caller.client.as_ref(),
            commit_status: messages.commit_status,
            echo: messages.echo,
            // Without it, messages can be encoded directly into the outboxes.
            receive_buffer: (messages.receive_buffer)
                .filter(|buffer| buffer.should_share(max_payload_len)),
            idempotency_keys: messages.keys,
            scope: messages.delivery_scope,
            will_enqueue_routes: false,
            will_journal: false,
        };
        let reopened;
        let channel = if grant.channel.needs_slow_path() {
            // The channel may have been removed and recreated as a durable channel.
            reopened = self.open_channel_for(caller, grant.name(), items.len(), turn.now)?;
            &reopened
        } else {
            &grant.channel
        };

        let is_held_back =
            channel.is_monitored() && (self.is_held_back(caller) || self.has_probe(channel));
        let path = PublishPath::choose(channel, items, publisher.scope, is_held_back);
        let range = offset..offset + items.len();
        if path == PublishPath::Commit {
            let acks = messages.acks.to_pending(range);
            let batch = Submission::new(channel, items.len(), acks, turn.timestamp);
            let batch = batch.copy_messages(&publisher, items);
            self.submit_durable(caller, batch, items, messages.session)?;
            if messages.attempt.is_some() {
                self.retries.supersede(sender_id(caller, grant));
            }
            return Ok(Published::Committing);
        }

        publisher.will_journal =
            self.must_save(channel, items, publisher.scope, messages.acknowledgment);
        if publisher.will_journal && !self.store.has_capacity(total_bytes(items)) {
            return Err(memory::exhausted_error());
        }
        let (published, queue_count) =
            self.deliver_and_route(channel, &mut publisher, items, turn)?;
        if channel.is_monitored() && publisher.scope != DeliveryScope::Transient {
            let source = self.source_of(caller);
            self.record_activity(&channel.name, source, items, published.first_id, turn);
        }
        self.note_chat(caller, channel, published, turn.now);
        if queue_count == 0 && !publisher.will_journal {
            return Ok(Published::Delivered(published));
        }

        let acks = messages.acks.to_pending(range);
        let batch = Submission::new(channel, items.len(), acks, turn.timestamp);
        let delivered = DeliveredBatch {
            publisher: &publisher,
            items,
            published,
            queue_count,
            is_typed,
        };
        let mut save = delivered.to_op(self, batch, messages.acknowledgment);
        if let Some(attempt) = messages.attempt {
            let sender = sender_id(caller, grant);
            (self.retries).begin(sender, attempt, published, turn.now.instant);
            save.attempt = Some((sender, attempt));
        }
        if queue_count == 0 && !is_typed {
            self.store.write(Box::new(save));
            return Ok(Published::Journaling(published));
        }
        submit(save, self)?;
        Ok(Published::Enqueuing(published))
    }

    /// Returns `true` if the caller's readings on a monitored channel need a commit. They must not
    /// overtake an earlier signal. If only this server has lost the database, a failed commit sends
    /// the device to another. And a backlog of unsaved readings must not grow.
    fn is_held_back(&self, caller: &Caller) -> bool {
        let client = caller.client.as_ref();
        client.is_some_and(|client| client.pending_commands() > 0)
            || !self.cluster.is_ready()
            || self.has_activity_backlog()
    }

    /// Returns `true` if a monitored channel has a probe. All messages but its readings are then
    /// committed, so that those can be counted as unread without reading every row.
    fn has_probe(&self, channel: &Channel) -> bool {
        self.effects.monitors.is_probe(&channel.name)
    }

    /// Delivers a batch that needs no commit. Also returns the number of routes and consumer groups
    /// that take each message. Unless it is 0, the caller must submit their jobs.
    #[inline(always)]
    fn deliver_and_route(
        &self,
        channel: &Arc<Channel>,
        publisher: &mut Publisher<'_>,
        items: &[Item<'_>],
        turn: &mut TurnContext,
    ) -> Result<(PublishOutcome, usize), ProtocolError> {
        let routes = if publisher.scope == DeliveryScope::Transient {
            0
        } else {
            self.delivery.jobs_per_message(channel, items)
        };
        publisher.will_enqueue_routes = routes > 0;
        let delivered = self.broker.publish(channel, publisher, items, turn)?;
        Ok((delivered.outcome, routes + delivered.consumer_groups))
    }

    /// Records that people chat on the channel, if a delivered batch shows that. For any other
    /// sender, it takes no lock.
    #[inline(always)]
    fn note_chat(
        &self,
        caller: &Caller,
        channel: &Arc<Channel>,
        published: PublishOutcome,
        now: Now,
    ) {
        // Chat clients log in and ask for ids.
        if caller.login.is_some()
            && (caller.client.as_ref()).is_some_and(|client| client.format().has_ids)
            && (channel.starts_at(published.first_seq) || self.is_default_channel(&channel.name))
        {
            self.keep_chat(caller, channel, now);
        }
    }

    /// Submits a caller's batch, which is a copy of `items`, to be committed and then delivered.
    fn submit_durable(
        &self,
        caller: &Caller,
        batch: Submission,
        items: &[Item<'_>],
        session: Option<&(Fence, Vec<Mutation>)>,
    ) -> Result<(), ProtocolError> {
        let has_keys = !batch.keys.is_empty();
        let effects =
            BatchEffects::new(&self.effects, &batch, items, self.source_of(caller), || {
                self.alert_author(caller)
            });
        let mut batch = DurableBatch::new(batch, caller.name.clone(), effects);
        batch.session = session.cloned();
        // After a failed commit, the pipeline status makes all publishes fail until the client
        // retries. Clients retry only publishes with idempotency keys, so it applies only to those.
        if has_keys {
            batch.pipeline_status = caller.pipeline_status.clone();
        }
        submit(batch, self)
    }

    /// Opens the channel to which `caller` is about to publish `count` messages.
    pub(crate) fn open_channel_for(
        &self,
        caller: &Caller,
        name: &str,
        count: usize,
        now: Now,
    ) -> Result<Arc<Channel>, ProtocolError> {
        let channels = &self.broker.channels;
        channels.open_for_publish(name, count, || self.tenant_of(caller), now)
    }

    /// Returns the author of the changes that a caller's messages make to alerts.
    pub(crate) fn alert_author(&self, caller: &Caller) -> AlertAuthor {
        // A mail has the login of its recipient's token, but the connection of whoever relays it.
        let tenant = match caller.login.as_deref() {
            Some(login) if login.is_authenticated() => {
                self.tenant(Some(login), Ipv4Addr::UNSPECIFIED.into())
            }
            _ => self.tenant_of(caller),
        };
        AlertAuthor::publisher(tenant, Some(caller.actor()))
    }
}

fn sender_id(caller: &Caller, grant: &PublishGrant) -> SenderId {
    let address = caller.client.as_ref().map(|client| client.ip());
    SenderId::new((caller.principal().namespace(), address, grant.name()))
}

/// Charges `items` to the caller's rate limit, and counts them for its connection.
#[inline(always)]
fn charge(caller: &Caller, items: &[Item<'_>], now: Now) -> Result<(), ProtocolError> {
    caller.charge_rate_limit(items.len(), || total_bytes(items), now)?;
    if let Some(client) = &caller.client {
        // Only the client's own task writes this counter, so it needs no atomic increment.
        let count = client.messages_in.load(Ordering::Relaxed) + items.len() as u64;
        client.messages_in.store(count, Ordering::Relaxed);
    }
    Ok(())
}

#[inline]
fn total_bytes(items: &[Item<'_>]) -> usize {
    items.iter().map(Item::byte_len).sum()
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
