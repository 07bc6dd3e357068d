//! The registry of channels and wildcard patterns. It adds and removes subscriptions, and evicts
//! idle channels.
//!
//! Commands never scan all channels, so their latency does not grow with the number of channels.

use crate::channel::eviction::IdleChannels;
use crate::channel::metadata::{Metadata, MetadataCache};
use crate::channel::tail::Tail;
use crate::channel::{Channel, ChannelRemoved};
use crate::client::{Client, ClientSubscription};
use crate::groups::group::ConsumerGroup;
use crate::history::History;
use crate::message::{Audience, Delivered, DeliveryScope, Item, MessageBatch, Publisher};
use crate::quota::{Tenant, memory};
use crate::routing::interest::InterestLog;
use crate::routing::matcher::{Matcher, PatternNode};
use crate::routing::private::PrivateChannels;
use crate::routing::remote::{self, Interest, Remote, RemoteInterests};
use crate::time::Now;
use crate::turn::TurnContext;
use dashmap::DashMap;
use hubbub_shared::message::Seq;
use hubbub_shared::names::{Pattern, is_inbox, strip_hash, validate_channel_name};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{Limits, MAX_GROUPS_PER_CHANNEL, MAX_PERMANENT_CHANNELS};
use hubbub_shared::{Retention, Timestamp};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Maximum number of channels examined per eviction, which bounds the latency of a publish.
const MAX_SECOND_CHANCES: usize = 64;
/// While memory is exhausted, publishers cannot create channels if more than this many channels are
/// waiting to be saved. Together, they use about 0.5 MB.
const MAX_UNSAVED_CHANNELS: usize = 1_000;
/// Memory used by one subscription, measured with short patterns of 16 tokens.
const SUBSCRIPTION_BYTES: usize = 1 << 10;

/// Estimates the memory used by a subscription. The pattern is stored twice: whole, and as tokens
/// in the matcher.
fn subscription_bytes(pattern: &Pattern) -> usize {
    let text = pattern.as_str();
    let per_token = SUBSCRIPTION_BYTES / 16;
    SUBSCRIPTION_BYTES.max(2 * text.len() + per_token * text.split('.').count())
}

/// One set of subscribers that receives a channel's messages.
pub enum SubscriberSet {
    /// The subscribers of the channel itself.
    Channel(Arc<Channel>),
    /// The subscribers of a matching wildcard pattern.
    Pattern(Arc<PatternNode>),
}

impl SubscriberSet {
    /// Returns up to `limit` clients.
    pub fn clients(&self, limit: usize) -> Vec<Arc<Client>> {
        match self {
            SubscriberSet::Channel(channel) => channel.clients(limit),
            SubscriberSet::Pattern(node) => node.subscribers.read().clients(limit),
        }
    }

    pub fn len(&self) -> usize {
        match self {
            SubscriberSet::Channel(channel) => channel.subscriber_count(),
            SubscriberSet::Pattern(node) => node.subscribers.read().len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The stored state of a channel, loaded at startup.
#[derive(Debug)]
pub struct RestoredChannel<'a> {
    pub name: &'a str,
    pub created_at: Timestamp,
    pub last_seq: Seq,
    /// Total number of messages ever published to the channel.
    pub messages: u64,
    /// Whether the database holds messages for the channel, from any server.
    pub has_stored_messages: bool,
    pub is_permanent: bool,
}

/// The channels and patterns of one server.
pub struct ChannelManager {
    by_name: DashMap<Arc<str>, Arc<Channel>, foldhash::fast::RandomState>,
    pub matcher: Matcher,
    /// All channels sorted by name, for listings.
    sorted: Mutex<BTreeMap<Arc<str>, Arc<Channel>>>,
    /// Eviction candidates: channels that are not permanent and have no subscribers.
    idle: Mutex<IdleChannels>,
    pub history: History,
    /// Tracks this server's progress in delivering durable messages, which are ordered across all
    /// channels.
    pub tail: Tail,
    /// The highest sequence number of any removed channel. New channels start counting from here,
    /// so that a recreated channel never reuses a sequence number.
    channel_watermark: AtomicU64,
    /// Like `channel_watermark`, for inboxes (temporary reply channels), which are removed much
    /// more often.
    inbox_watermark: AtomicU64,
    subscription_count: AtomicU64,
    /// The number of subscriptions that have ever been removed.
    removed_subscriptions: AtomicU64,
    /// The subscriptions of peers (other servers) by channel name, including channels that do not
    /// exist locally.
    remote: DashMap<Arc<str>, RemoteInterests, foldhash::fast::RandomState>,
    /// Subscription changes not yet advertised to peers.
    pub interest: InterestLog,
    pub metadata: MetadataCache,
    /// The current version of the channel metadata in the database. New channels record it, so that
    /// earlier deletions do not affect them.
    metadata_version: AtomicI64,
    max_channels: usize,
}

/// The channels that are treated specially because of their names.
#[derive(Default)]
pub struct ChannelPolicy {
    /// The channels that wildcards never match.
    pub private: Arc<PrivateChannels>,
    /// The `--keep` rules. On a server with a database, they make matching channels durable.
    pub retention_rules: Vec<(Pattern, Retention)>,
}

impl ChannelManager {
    pub fn new(limits: &Limits, policy: ChannelPolicy) -> Self {
        ChannelManager {
            by_name: DashMap::default(),
            matcher: Matcher::new(policy.private),
            sorted: Mutex::default(),
            idle: Mutex::default(),
            history: History::new(limits, policy.retention_rules),
            tail: Tail::default(),
            channel_watermark: AtomicU64::new(0),
            inbox_watermark: AtomicU64::new(0),
            subscription_count: AtomicU64::new(0),
            removed_subscriptions: AtomicU64::new(0),
            remote: DashMap::default(),
            interest: InterestLog::default(),
            metadata: MetadataCache::new(limits.max_channels.min(MAX_PERMANENT_CHANNELS)),
            metadata_version: AtomicI64::new(0),
            max_channels: limits.max_channels,
        }
    }

    #[inline]
    pub fn find(&self, name: &str) -> Option<Arc<Channel>> {
        self.by_name.get(strip_hash(name)).map(|c| c.clone())
    }

    /// Returns the channel with this name, creating it if necessary.
    pub fn open(&self, name: &str, now: Now) -> Result<Arc<Channel>, ProtocolError> {
        self.open_with_key(name, || IdleChannels::key(Tenant::default()), now)
    }

    /// Returns `true` if the channel limit is reached, and no channel can be evicted.
    pub fn is_full(&self) -> bool {
        self.by_name.len() >= self.max_channels && self.idle.lock().is_empty()
    }

    /// Like [`ChannelManager::open`]. For a new channel, `eviction_key` selects the eviction queue.
    fn open_with_key(
        &self,
        name: &str,
        eviction_key: impl FnOnce() -> u64,
        now: Now,
    ) -> Result<Arc<Channel>, ProtocolError> {
        // Only new names need validation.
        if let Some(channel) = self.find(name) {
            return Ok(channel);
        }

        let name = validate_channel_name(name)?;
        let eviction_key = eviction_key();
        if memory::is_low() && !self.evict_one(false) && memory::is_exhausted() {
            return Err(memory::exhausted_error());
        }
        while self.by_name.len() >= self.max_channels {
            if !self.evict_one(true) {
                let max = self.max_channels;
                let message = format!("this server has reached its limit of {max} channels");
                return Err(ProtocolError::new(Code::TooMany, message));
            }
        }

        let name: Arc<str> = name.into();
        // The peers' subscriptions may change before the channel is inserted, so they are read
        // again below.
        let remote = self.remote.get(&name).map(|interests| interests.clone());
        let mut is_new = false;
        let entry = self.by_name.entry(name.clone()).or_insert_with(|| {
            is_new = true;
            let base = Seq::new(self.seq_watermark(&name).load(Ordering::Acquire));
            let mut channel = Channel::new(name, now.wall, base, 0);
            // The map entry is locked here. A concurrent `set_metadata` has therefore either
            // updated the cache already, or will find this channel afterwards.
            channel.clamp_epoch(self.metadata_version.load(Ordering::Acquire));
            let _ = self.configure(&channel);
            channel.eviction_key = eviction_key;
            channel.set_remote(remote.unwrap_or_default());
            Arc::new(channel)
        });
        let channel = entry.clone();
        drop(entry);

        if is_new {
            self.sorted
                .lock()
                .insert(channel.name.clone(), channel.clone());
            self.update_idle(&channel);
            if let Some(interests) = self.remote.get(&channel.name) {
                // Hold the entry's lock, as `set_remote` does, so that the latest value wins.
                channel.set_remote(interests.clone());
            }
        }
        Ok(channel)
    }

    /// Returns the channel with this name, creating it if necessary. `tenant` is the account or
    /// address that is about to publish, and `messages` is the size of its batch.
    ///
    /// An inbox without subscribers gets a temporary channel that is not registered. Otherwise
    /// inboxes would fill the registry, because every reply uses a new inbox and even read-only
    /// clients may publish to one.
    pub fn open_for_publish(
        &self,
        name: &str,
        messages: usize,
        tenant: impl FnOnce() -> Tenant,
        now: Now,
    ) -> Result<Arc<Channel>, ProtocolError> {
        let bare = strip_hash(name);
        if !is_inbox(bare) || self.by_name.contains_key(bare) {
            return self.open_with_key(name, || IdleChannels::key(tenant()), now);
        }

        let base = self
            .inbox_watermark
            .fetch_add(messages as u64, Ordering::AcqRel);
        let base = Seq::new(base);
        let channel = Channel::unregistered(validate_channel_name(name)?.into(), now.wall, base);
        if let Some(interests) = self.remote.get(bare) {
            channel.set_remote(interests.clone());
        }
        Ok(Arc::new(channel))
    }

    /// Fails with `too-many` if a publish would create a channel while memory is low and many
    /// channels are waiting to be saved.
    ///
    /// Evicted channels remain in memory until they are saved, so a flood of new channels would
    /// otherwise use up the remaining memory.
    #[inline]
    pub fn check_memory_for_publish(&self, name: &str) -> Result<(), ProtocolError> {
        let is_new = || !is_inbox(name) && !self.by_name.contains_key(name);
        if memory::fair_share() == 0
            && is_new()
            && self.history.backlog().len() > MAX_UNSAVED_CHANNELS
        {
            return Err(memory::exhausted_error());
        }
        Ok(())
    }

    /// Restores a stored channel at startup. Returns `false` if it was skipped because of the
    /// channel limit or low memory.
    pub fn restore(&self, row: RestoredChannel<'_>) -> bool {
        // The row of a deleted channel is kept only for its last sequence number.
        let is_tombstone = !row.is_permanent && row.messages == 0 && !row.has_stored_messages;
        if is_tombstone || self.by_name.len() >= self.max_channels || memory::is_low() {
            self.seq_watermark(row.name)
                .fetch_max(row.last_seq.get(), Ordering::Relaxed);
            return is_tombstone;
        }

        let name: Arc<str> = row.name.into();
        let channel = Channel::new(name.clone(), row.created_at, row.last_seq, row.messages);
        let channel = Arc::new(channel);
        channel.clamp_epoch(self.metadata_version.load(Ordering::Acquire));
        // A new channel cannot have been removed.
        let _ = self.configure(&channel);
        self.by_name.insert(name.clone(), channel.clone());
        self.sorted.lock().insert(name, channel.clone());
        self.update_idle(&channel);
        true
    }

    /// Returns the maximum length of a batch for this channel, which bounds the duration of one
    /// publish.
    #[inline]
    pub fn max_batch_len(&self, channel: &Channel) -> usize {
        channel.max_batch_len(&self.matcher)
    }

    /// Publishes a batch, recreating the channel if it was removed concurrently.
    #[inline(always)]
    pub fn publish(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        turn: &mut TurnContext,
    ) -> Result<Delivered, ProtocolError> {
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.publish(publisher, items, origin, &self.matcher, &self.history, turn) {
                Ok((delivered, is_log_full)) => {
                    if is_log_full {
                        self.history.reclaim();
                    }
                    return Ok(delivered);
                }
                Err(ChannelRemoved) => channel = Cow::Owned(self.reopen(&channel, turn.now)?),
            }
        }
    }

    /// Delivers a batch that this server has committed. Returns the number of receivers, including
    /// those that will receive the batch later because it is out of order.
    pub(crate) fn publish_committed(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        batch: &MessageBatch<'_>,
        turn: &mut TurnContext,
    ) -> Result<u64, ProtocolError> {
        let local_receivers = self.deliver_durable(batch, turn);
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.accept_committed(batch, publisher, &self.matcher, turn) {
                Ok((grouped_and_remote, ungrouped)) => {
                    self.history.mark_changed(&channel);
                    return Ok(grouped_and_remote + local_receivers.unwrap_or(ungrouped));
                }
                Err(ChannelRemoved) => channel = Cow::Owned(self.reopen(&channel, turn.now)?),
            }
        }
    }

    /// Delivers a durable batch to the local subscribers that are not in a group. Returns the
    /// number of receivers.
    ///
    /// Returns `None` if the batch was already delivered, or if it is out of order and will be read
    /// from the database instead.
    pub fn deliver_durable(&self, batch: &MessageBatch<'_>, turn: &mut TurnContext) -> Option<u64> {
        let mut tail = self.tail.lock();
        let last_hlc = self.history.observe(batch.last_id().hlc);
        let Some((already_delivered, local_publisher)) = tail.advance(batch, last_hlc) else {
            self.tail.request_catch_up();
            return None;
        };
        if already_delivered == batch.items.len() {
            return None;
        }

        let publisher = Publisher {
            client: local_publisher.as_ref().map(|local| &local.client),
            echo: local_publisher.as_ref().is_none_or(|local| local.echo),
            ..Publisher::named(batch.from, DeliveryScope::Server)
        };
        let batch = batch.skip(already_delivered);
        let audience = Audience::UNGROUPED;
        if let Ok(receivers) = self.deliver_as(&batch, &publisher, audience, turn) {
            return Some(receivers);
        }
        // Wildcard subscribers must receive the batch even if the channel cannot be created.
        Channel::unregistered(batch.channel.into(), turn.now.wall, Seq::ZERO)
            .deliver_numbered(&batch, &publisher, audience, &self.matcher, turn)
            .ok()
    }

    /// Delivers a batch from a peer to local subscribers. Returns the number of receivers.
    pub fn deliver_from_peer(
        &self,
        batch: &MessageBatch<'_>,
        audience: Audience<'_>,
        turn: &mut TurnContext,
    ) -> Result<u64, ProtocolError> {
        if audience.ungrouped && batch.first_id.position().is_some() {
            return Ok(self.deliver_durable(batch, turn).unwrap_or(0));
        }
        self.history.observe(batch.last_id().hlc);
        let publisher = Publisher::named(batch.from, DeliveryScope::Server);
        self.deliver_as(batch, &publisher, audience, turn)
    }

    /// Redelivers an unacknowledged batch to one member of `group` on any server, without adding it
    /// to the history. Returns `false` if there is no member.
    ///
    /// # Errors
    /// `too-many` if the channel cannot be created.
    pub fn redeliver(
        &self,
        batch: &MessageBatch<'_>,
        group: &str,
        turn: &mut TurnContext,
    ) -> Result<bool, ProtocolError> {
        let mut channel =
            self.open_for_publish(batch.channel, 0, || IdleChannels::PEERS, turn.now)?;
        loop {
            match channel.redeliver(batch, group, &self.matcher, turn) {
                Ok(is_served) => return Ok(is_served),
                Err(ChannelRemoved) => channel = self.reopen(&channel, turn.now)?,
            }
        }
    }

    fn deliver_as(
        &self,
        batch: &MessageBatch<'_>,
        publisher: &Publisher<'_>,
        audience: Audience<'_>,
        turn: &mut TurnContext,
    ) -> Result<u64, ProtocolError> {
        let mut channel =
            self.open_for_publish(batch.channel, 0, || IdleChannels::PEERS, turn.now)?;
        loop {
            match channel.deliver_numbered(batch, publisher, audience, &self.matcher, turn) {
                Ok(receivers) => return Ok(receivers),
                Err(ChannelRemoved) => channel = self.reopen(&channel, turn.now)?,
            }
        }
    }

    /// Records how many subscribers a peer has for a channel or pattern.
    pub fn set_remote(
        &self,
        pattern: &Pattern,
        peer: &Arc<dyn Remote>,
        interest: Option<Interest>,
    ) {
        if pattern.has_wildcards() {
            return self.matcher.set_remote(pattern, peer, interest);
        }

        let name: Arc<str> = pattern.as_str().into();
        let mut entry = self.remote.entry(name.clone()).or_default();
        remote::set_interest(&mut entry, peer, interest);
        if let Some(channel) = self.find(&name) {
            channel.set_remote(entry.clone());
        }

        let is_empty = entry.is_empty();
        drop(entry);
        if is_empty {
            self.remote
                .remove_if(&name, |_, interests| interests.is_empty());
        }
    }

    /// Returns the local subscriber counts for a channel or pattern.
    pub fn interest(&self, pattern: &Pattern) -> Interest {
        if pattern.has_wildcards() {
            return self.matcher.interest(pattern);
        }
        self.find(pattern.as_str())
            .map(|channel| channel.interest())
            .unwrap_or_default()
    }

    /// Returns the number of members of `group` for a channel or pattern, across all servers.
    pub fn member_count(&self, pattern: &Pattern, group: &str) -> u32 {
        let remote = match self.remote.get(pattern.as_str()) {
            Some(interests) => interests.clone(),
            None => self.matcher.remote(pattern),
        };
        let on_peers = remote.iter().map(|peer| peer.interest.member_count(group));
        self.interest(pattern).member_count(group) + on_peers.sum::<u32>()
    }

    /// Returns `true` if the channel has a non-wildcard subscriber on a peer.
    pub fn is_subscribed_on_peer(&self, name: &str) -> bool {
        self.remote.contains_key(name)
    }

    /// Returns `true` if the channel has a non-wildcard subscriber on any server.
    pub fn is_subscribed(&self, name: &str) -> bool {
        self.is_subscribed_on_peer(name)
            || self
                .find(name)
                .is_some_and(|channel| channel.subscriber_count() > 0)
    }

    /// Returns the subscriber sets that receive a channel's messages, or `None` if the channel does
    /// not exist locally and no wildcard subscriber matches it.
    pub fn subscriber_sets(&self, name: &str) -> Option<Vec<SubscriberSet>> {
        let mut sets = Vec::from_iter(self.find(name).map(SubscriberSet::Channel));
        let exists = !sets.is_empty();
        let nodes = self.matcher.matching(name).nodes;
        sets.extend(nodes.into_iter().map(SubscriberSet::Pattern));
        (exists || sets.iter().any(|set| !set.is_empty())).then_some(sets)
    }

    /// Returns the channel's retention, or `None` if it is not durable.
    pub fn retention(&self, name: &str) -> Option<Retention> {
        self.metadata
            .retention(name, self.history.configured_retention(name))
    }

    /// Returns the retention that the `--keep` rules specify for a channel. It is assigned to the
    /// channel when its first durable message is published.
    pub fn rule_retention(&self, name: &str) -> Option<Retention> {
        self.history
            .configured_retention(name)
            .or_else(|| self.metadata.adopted_rule(name))
    }

    /// Sets the metadata version that new channels record. Call this before applying the metadata
    /// changes up to that version.
    ///
    /// If the version decreases, every existing channel is updated too.
    pub fn set_metadata_version(&self, version: i64) {
        if self.metadata_version.swap(version, Ordering::AcqRel) > version {
            let channels: Vec<_> = self.by_name.iter().map(|channel| channel.clone()).collect();
            for channel in &channels {
                channel.clamp_epoch(version);
            }
        }
    }

    /// Applies a channel's stored metadata. `deleted_version` is the metadata version at which the
    /// channel was last deleted, or 0 if it never was.
    ///
    /// If this server has not applied that deletion yet, the channel's history is dropped. Its
    /// subscribers remain.
    pub fn set_metadata(&self, name: &str, metadata: Metadata, deleted_version: i64, now: Now) {
        let is_permanent = metadata.is_permanent;
        self.metadata
            .set(name, metadata, self.history.configured_retention(name));
        if let Some(channel) = self.find(name) {
            let freed = channel.delete(deleted_version, self.seq_watermark(name));
            self.history.record_spill(&channel, -(freed as isize));
        }

        // If a permanent channel cannot be created now, it is configured when it is next opened.
        while let Some(channel) = if is_permanent {
            self.open(name, now).ok()
        } else {
            self.find(name)
        } {
            match self.configure(&channel) {
                Ok(()) => return self.update_idle(&channel),
                Err(ChannelRemoved) => self.remove(&channel),
            }
        }
    }

    /// Sets whether each of some patterns has a monitor, and updates [`Channel::is_monitored`]. If
    /// that is a change, the cost is linear in the number of channels.
    pub fn set_monitored_patterns(&self, mut changes: Vec<(Pattern, bool)>) {
        changes
            .retain(|(pattern, is_monitored)| self.metadata.set_monitored(pattern, *is_monitored));
        let prefix = match &changes[..] {
            [] => return,
            [(pattern, _)] => pattern.literal_prefix(),
            _ => "",
        };
        let affected = (self.by_name.iter()).filter(|entry| entry.key().starts_with(prefix));
        let channels = Vec::from_iter(affected.map(|entry| entry.value().clone()));
        for channel in channels {
            if channel.is_monitored() != self.metadata.is_monitored(&channel.name) {
                // A channel that has been removed is configured when it is created again.
                let _ = self.configure(&channel);
            }
        }
    }

    fn configure(&self, channel: &Channel) -> Result<(), ChannelRemoved> {
        channel.configure(
            self.metadata.is_permanent(&channel.name),
            self.retention(&channel.name).is_some(),
            self.metadata.is_monitored(&channel.name),
        )
    }

    /// Removes the handler from a client's subscription, if it has one. Calls `flush` first, with
    /// delivery blocked, so that the handler can send the messages that it has buffered.
    pub fn remove_handler(&self, client: &Arc<Client>, pattern: &Pattern, flush: impl FnOnce()) {
        client.remove_handler(pattern, |subscription| {
            if pattern.has_wildcards() {
                self.matcher.remove_handler(client, subscription, flush);
            } else if let Some(channel) = self.find(pattern.as_str()) {
                channel.remove_handler(client, subscription, flush);
            }
        });
    }

    /// Attaches a consumer group to its channel or pattern, so that publishes match it.
    pub fn attach_group(&self, group: &Arc<ConsumerGroup>, now: Now) -> Result<(), ProtocolError> {
        let pattern = group.pattern();
        if pattern.has_wildcards() {
            self.matcher.attach_group(group);
            return Ok(());
        }
        let mut channel = self.open(pattern.as_str(), now)?;
        while channel.attach_group(group).is_err() {
            channel = self.reopen(&channel, now)?;
        }
        self.update_idle(&channel);
        Ok(())
    }

    /// Reverts [`ChannelManager::attach_group`].
    pub fn detach_group(&self, group: &ConsumerGroup) {
        if group.pattern().has_wildcards() {
            self.matcher.detach_group(group);
        } else if let Some(channel) = self.find(group.pattern().as_str()) {
            channel.detach_group(group);
            self.update_idle(&channel);
        }
    }

    /// Subscribes a client, replacing any existing subscription to the same channel or pattern.
    pub fn subscribe(
        &self,
        client: &Arc<Client>,
        new: ClientSubscription,
        max: usize,
        now: Now,
    ) -> Result<(), ProtocolError> {
        let pattern = new.pattern.clone();
        let limit_error = || {
            let message = format!(
                "too many subscriptions: the limit is {max} per client; unsubscribe from one first"
            );
            ProtocolError::new(Code::TooMany, message)
        };

        let old = client.replaced_by(&new);
        if old.is_none() && client.subscription_count() >= max {
            return Err(limit_error());
        }
        let bytes = subscription_bytes(&pattern);
        // Replacing a subscription needs no additional memory, unless it joins another group.
        let is_free = |old: &ClientSubscription| new.group.is_none() || new.group == old.group;
        if !memory::may_hold(client.subscription_count().saturating_mul(bytes))
            && !old.as_ref().is_some_and(is_free)
        {
            return Err(memory::exhausted_error());
        }
        if let Some(group) = &new.group {
            let groups = self.interest(&pattern).groups;
            if groups.len() >= MAX_GROUPS_PER_CHANNEL && !groups.contains_key(&**group) {
                let message =
                    format!("too many groups on {pattern}: the limit is {MAX_GROUPS_PER_CHANNEL}");
                return Err(ProtocolError::new(Code::TooMany, message));
            }
        }

        let new = ClientSubscription {
            permits: client.reserve_subscription(&new, old, bytes)?,
            ..new
        };
        // Opening a channel may evict another, so do it before locking the client.
        let literal = pattern.to_channel();
        let eviction_key = || IdleChannels::key(client.tenant());
        let mut channel = literal
            .map(|name| self.open_with_key(name.as_str(), eviction_key, now))
            .transpose()?;

        let mut failure = None;
        let result = client.subscribe(new, max, |old, new| {
            match old {
                Some(old) => self.remove_subscriber(client, old),
                None => {
                    self.subscription_count.fetch_add(1, Ordering::Relaxed);
                }
            }
            while let Some(opened) = &channel {
                if opened.subscribe(client, new).is_ok() {
                    return self.update_idle(opened);
                }
                match self.reopen(opened, now) {
                    Ok(reopened) => channel = Some(reopened),
                    Err(error) => return failure = Some(error),
                }
            }
            self.matcher.subscribe(client, new);
        });

        if let Some(error) = failure {
            self.unsubscribe(client, &pattern);
            return Err(error);
        }
        self.interest.record(&pattern);
        result.map_err(|_| limit_error())
    }

    /// Removes a subscription. Returns `true` if it existed.
    pub fn unsubscribe(&self, client: &Client, pattern: &Pattern) -> bool {
        self.unsubscribe_first(client, |subscription| subscription.pattern == *pattern)
    }

    /// Removes all of a client's subscriptions whose [`ClientSubscription::number`] is `number`.
    pub fn unsubscribe_number(&self, client: &Client, number: u64) {
        while self.unsubscribe_first(client, |subscription| subscription.number == number) {}
    }

    /// Removes the first subscription that matches `predicate`. Returns `true` if there was one.
    pub fn unsubscribe_first(
        &self,
        client: &Client,
        predicate: impl Fn(&ClientSubscription) -> bool,
    ) -> bool {
        let Some(subscription) = client.unsubscribe(predicate) else {
            return false;
        };
        self.remove_subscription(client, &subscription);
        true
    }

    /// Unregisters a subscription that was already removed from the client's own list.
    pub fn remove_subscription(&self, client: &Client, subscription: &ClientSubscription) {
        self.subscription_count.fetch_sub(1, Ordering::Relaxed);
        self.removed_subscriptions.fetch_add(1, Ordering::Relaxed);
        self.remove_subscriber(client, subscription);
        self.interest.record(&subscription.pattern);
    }

    fn remove_subscriber(&self, client: &Client, subscription: &ClientSubscription) {
        if subscription.pattern.has_wildcards() {
            self.matcher.unsubscribe(client, subscription);
        } else if let Some(channel) = self.find(subscription.pattern.as_str()) {
            if channel.unsubscribe(client, subscription, self.seq_watermark(&channel.name)) {
                self.remove(&channel);
            } else {
                self.update_idle(&channel);
            }
        }
    }

    /// Returns up to `limit` channels in name order, beginning at `start`.
    pub fn list_from(&self, start: Bound<&str>, limit: usize) -> Vec<Arc<Channel>> {
        let channels = self.sorted.lock();
        let next = channels
            .range::<str, _>((start, Bound::Unbounded))
            .take(limit);
        next.map(|(_, channel)| channel.clone()).collect()
    }

    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    pub fn subscription_count(&self) -> u64 {
        self.subscription_count.load(Ordering::Relaxed)
    }

    /// Returns a number that grows by one whenever a subscription is added or removed.
    pub fn subscription_version(&self) -> u64 {
        self.subscription_count() + 2 * self.removed_subscriptions.load(Ordering::Relaxed)
    }

    /// Returns `inbox_watermark` if `name` is an inbox, and `channel_watermark` otherwise.
    fn seq_watermark(&self, name: &str) -> &AtomicU64 {
        if is_inbox(name) {
            &self.inbox_watermark
        } else {
            &self.channel_watermark
        }
    }

    fn remove(&self, channel: &Arc<Channel>) {
        self.by_name
            .remove_if(&channel.name, |_, c| Arc::ptr_eq(c, channel));
        let mut sorted = self.sorted.lock();
        if sorted
            .get(&channel.name)
            .is_some_and(|c| Arc::ptr_eq(c, channel))
        {
            sorted.remove(&channel.name);
        }
        drop(sorted);
        self.history.activity.remove(channel.activity_key());
        self.update_idle(channel);
    }

    fn reopen(&self, removed: &Arc<Channel>, now: Now) -> Result<Arc<Channel>, ProtocolError> {
        self.remove(removed);
        self.open_with_key(&removed.name, || removed.eviction_key, now)
    }

    /// Returns `true` if the channel is in memory, or has a non-wildcard subscriber on a peer.
    pub fn is_in_use(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || self.remote.contains_key(name)
    }

    /// Adds the channel to the eviction candidates or removes it, according to its current state.
    fn update_idle(&self, channel: &Arc<Channel>) {
        let mut idle = self.idle.lock();
        idle.set(channel, channel.is_idle());
    }

    /// Evicts one idle channel. Returns `false` if there is none. With `discard_history`, the
    /// channel's history is also deleted from the database.
    fn evict_one(&self, discard_history: bool) -> bool {
        for step in 1.. {
            let mut idle = self.idle.lock();
            let Some(channel) = idle.pop() else {
                return false;
            };
            let force = step >= MAX_SECOND_CHANCES;
            let Some(freed) = channel.try_evict(force, self.seq_watermark(&channel.name)) else {
                idle.set(&channel, channel.is_idle());
                continue;
            };
            drop(idle);
            self.history.record_spill(&channel, -(freed as isize));
            channel
                .is_discarded
                .store(discard_history, Ordering::Relaxed);
            self.history.record_eviction(&channel);
            self.remove(&channel);
            return true;
        }
        false
    }
}
