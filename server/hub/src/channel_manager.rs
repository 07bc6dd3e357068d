//! All channels and wildcard patterns: who is subscribed to what, and which channels and histories are dropped when
//! there is no room for more. Nothing here takes longer because there are many channels, so that no command does.

use crate::batch::TurnContext;
use crate::channel::{Channel, ChannelRemoved, Retention};
use crate::client::{Client, Subscription};
use crate::eviction::IdleChannels;
use crate::groups::group::ConsumerGroup;
use crate::history::History;
use crate::interest::InterestLog;
use crate::matcher::{Matcher, PatternNode};
use crate::memory;
use crate::message::{Item, PublishOutcome, Publisher, DeliveryScope, MessageBatch, Audience};
use crate::metadata::{Metadata, MetadataCache};
use crate::quota::Tenant;
use crate::remote::{self, Remote, RemoteInterests, Interest};
use crate::tail::Tail;
use crate::time::Now;
use dashmap::DashMap;
use hubbub_shared::limits::{Limits, MAX_GROUPS_PER_CHANNEL, MAX_PERMANENT_CHANNELS};
use hubbub_shared::names::{validate_channel_name, is_dead_letter_channel, is_system_channel, is_inbox, Pattern};
use hubbub_shared::refusal::{Code, ProtocolError};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::Arc;

/// Channels that get a second chance when room is needed. It bounds the time of one publish. A guess.
const MAX_SECOND_CHANCES: usize = 64;
/// With more unsaved channels and no memory to spare, publishers cannot open new ones. A guess at half a megabyte.
const MAX_UNSAVED_CHANNELS: usize = 1_000;
/// Memory that a subscription takes. Measured with short patterns of 16 tokens.
const SUBSCRIPTION_BYTES: usize = 1 << 10;

/// Estimates the memory of a subscription. Its pattern is stored whole, and token by token in the matcher.
fn subscription_bytes(pattern: &Pattern) -> usize {
    let (text, per_token) = (pattern.as_str(), SUBSCRIPTION_BYTES / 16);
    SUBSCRIPTION_BYTES.max(2 * text.len() + per_token * text.split('.').count())
}

/// Whether each server has its own channel of that name, for events about itself.
pub fn is_server_local(name: &str) -> bool {
    is_system_channel(name) && !is_inbox(name) && !is_dead_letter_channel(name)
}

/// Subscribers of a channel: those by its name, or those of one pattern that covers it.
pub enum SubscriberSet {
    /// Those by name.
    Channel(Arc<Channel>),
    /// Those of a pattern.
    Pattern(Arc<PatternNode>),
}

impl SubscriberSet {
    /// The clients, at most so many.
    pub fn clients(&self, limit: usize) -> Vec<Arc<Client>> {
        match self {
            SubscriberSet::Channel(channel) => channel.clients(limit),
            SubscriberSet::Pattern(node) => node.subscribers.read().clients().take(limit).cloned().collect(),
        }
    }

    /// How many clients there are.
    pub fn len(&self) -> usize {
        match self {
            SubscriberSet::Channel(channel) => channel.subscriber_count(),
            SubscriberSet::Pattern(node) => node.subscribers.read().len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A channel as an earlier run of the server left it.
#[derive(Debug)]
pub struct RestoredChannel<'a> {
    /// Its name.
    pub name: &'a str,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// The number of its last message.
    pub last_seq: u64,
    /// How many messages were ever published to it.
    pub messages: u64,
    /// Whether the database has messages of it, from any server.
    pub has_stored_messages: bool,
    /// Whether it exists until it is deleted.
    pub is_permanent: bool,
}

/// The channels and patterns of one server.
pub struct ChannelManager {
    by_name: DashMap<Arc<str>, Arc<Channel>, foldhash::fast::RandomState>,
    /// The wildcard patterns.
    pub matcher: Matcher,
    /// The same in alphabetical order, for lists.
    sorted: Mutex<BTreeMap<Arc<str>, Arc<Channel>>>,
    /// Those that may be removed when there are too many: not permanent, and without subscribers.
    idle: Mutex<IdleChannels>,
    /// What was published.
    pub history: History,
    /// The position in the order of durable messages.
    pub tail: Tail,
    /// The highest last number of all removed channels, and separately of inboxes, which are removed often.
    last_seq: AtomicU64,
    last_inbox_seq: AtomicU64,
    subscriptions: AtomicU64,
    /// Subscribers on other servers, by channel. It includes channels that do not exist here.
    remote: DashMap<Arc<str>, RemoteInterests, foldhash::fast::RandomState>,
    /// What changed here since other servers were told.
    pub interest: InterestLog,
    /// Topics, retention and permanence, as the database has them.
    pub metadata: MetadataCache,
    /// The version of the metadata at which new channels start.
    epoch: AtomicI64,
    max_channels: usize,
}

impl ChannelManager {
    /// No channels.
    pub fn new(limits: &Limits) -> Self {
        ChannelManager {
            by_name: DashMap::default(),
            matcher: Matcher::default(),
            sorted: Mutex::default(),
            idle: Mutex::default(),
            history: History::new(limits),
            tail: Tail::default(),
            last_seq: AtomicU64::new(0),
            last_inbox_seq: AtomicU64::new(0),
            subscriptions: AtomicU64::new(0),
            remote: DashMap::default(),
            interest: InterestLog::default(),
            metadata: MetadataCache::new(limits.max_channels.min(MAX_PERMANENT_CHANNELS)),
            epoch: AtomicI64::new(0),
            max_channels: limits.max_channels,
        }
    }

    /// The channel with this name, if it exists.
    pub fn find(&self, name: &str) -> Option<Arc<Channel>> {
        self.by_name.get(name.strip_prefix('#').unwrap_or(name)).map(|c| c.clone())
    }

    /// The channel with this name. It is created if it does not exist.
    pub fn open(&self, name: &str, now: Now) -> Result<Arc<Channel>, ProtocolError> {
        self.open_with_key(name, || IdleChannels::key(Tenant::default()), now)
    }

    /// Returns the channel with this name. If it is new, `opener` supplies the key of its eviction queue.
    fn open_with_key(&self, name: &str, eviction_key: impl FnOnce() -> u64, now: Now) -> Result<Arc<Channel>, ProtocolError> {
        // An existing channel has a valid name, so only new names are checked.
        if let Some(channel) = self.find(name) {
            return Ok(channel);
        }
        let (name, eviction_key) = (validate_channel_name(name)?, eviction_key());
        if memory::is_low() && !self.evict_one(false) && memory::is_exhausted() {
            return Err(memory::exhausted_error());
        }
        while self.by_name.len() >= self.max_channels {
            if !self.evict_one(true) {
                return Err(ProtocolError::new(
                    Code::TooMany,
                    format!("this server has reached its limit of {} channels", self.max_channels),
                ));
            }
        }
        let name: Arc<str> = name.into();
        // Read here for the new channel, and again below, because it may change in between.
        let remote = self.remote.get(&name).map(|interests| interests.clone()).unwrap_or_default();
        let mut is_new = false;
        let entry = self.by_name.entry(name.clone()).or_insert_with(|| {
            is_new = true;
            let base = self.seq_watermark(&name).load(Ordering::Acquire);
            let mut channel = Channel::new(name, now.unix_ms, base, 0);
            // Under the entry's lock: `set_metadata` either finds the channel, or has updated the cache before.
            channel.clamp_epoch(self.epoch.load(Ordering::Acquire));
            let _ = self.configure(&channel);
            channel.eviction_key = eviction_key;
            channel.set_remote(remote);
            Arc::new(channel)
        });
        let channel = entry.clone();
        drop(entry);
        if is_new {
            self.sorted.lock().insert(channel.name.clone(), channel.clone());
            self.update_idle(&channel);
            if let Some(interests) = self.remote.get(&channel.name) {
                // Under the entry's lock, as in `set_remote`, so that the latest value wins.
                channel.set_remote(interests.clone());
            }
        }
        Ok(channel)
    }

    /// Returns the channel to which `tenant` is about to publish so many messages, and creates it if necessary.
    ///
    /// An inbox without subscribers is not registered: each reply has another one, and readers may publish to them.
    pub fn open_for_publish(
        &self,
        name: &str,
        messages: usize,
        tenant: impl FnOnce() -> Tenant,
        now: Now,
    ) -> Result<Arc<Channel>, ProtocolError> {
        let bare = name.strip_prefix('#').unwrap_or(name);
        if !is_inbox(bare) || self.by_name.contains_key(bare) {
            return self.open_with_key(name, || IdleChannels::key(tenant()), now);
        }
        let base = self.last_inbox_seq.fetch_add(messages as u64, Ordering::AcqRel);
        let channel = Channel::unregistered(validate_channel_name(name)?.into(), now.unix_ms, base);
        if let Some(interests) = self.remote.get(bare) {
            channel.set_remote(interests.clone());
        }
        Ok(Arc::new(channel))
    }

    /// Fails with `too-many` if a publish would open a channel while memory is short and the saver is behind.
    ///
    /// An evicted channel stays in memory until the saver has seen it, so a flood of new ones would use up the reserve.
    pub fn admit_publish(&self, name: &str) -> Result<(), ProtocolError> {
        let is_new = || !is_inbox(name) && !self.by_name.contains_key(name);
        if memory::fair_share() == 0 && is_new() && self.history.changed_count() > MAX_UNSAVED_CHANNELS {
            return Err(memory::exhausted_error());
        }
        Ok(())
    }

    /// Adds a channel of an earlier run of this server, before any client comes. Returns whether there was room.
    pub fn restore(&self, row: RestoredChannel<'_>) -> bool {
        let is_only_deleted = !row.is_permanent && row.messages == 0 && !row.has_stored_messages;
        if is_only_deleted || self.by_name.len() >= self.max_channels || memory::is_low() {
            self.seq_watermark(row.name).fetch_max(row.last_seq, Ordering::Relaxed);
            return is_only_deleted;
        }
        let name: Arc<str> = row.name.into();
        let channel = Arc::new(Channel::new(name.clone(), row.created_ms, row.last_seq, row.messages));
        channel.clamp_epoch(self.epoch.load(Ordering::Acquire));
        // It cannot be dead yet.
        let _ = self.configure(&channel);
        self.by_name.insert(name.clone(), channel.clone());
        self.sorted.lock().insert(name, channel.clone());
        self.update_idle(&channel);
        true
    }

    /// How many messages a run to this channel may have, so that it does not take long.
    #[inline]
    pub fn max_batch_len(&self, channel: &Channel) -> usize {
        channel.max_batch_len(&self.matcher)
    }

    /// Publishes a run of messages to a channel. If the channel has just been removed, it is created again.
    pub fn publish(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        turn: &mut TurnContext,
    ) -> Result<PublishOutcome, ProtocolError> {
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.publish(publisher, items, origin, &self.matcher, &self.history, turn) {
                Ok((published, is_full)) => {
                    if is_full {
                        self.history.reclaim();
                    }
                    return Ok(published);
                }
                Err(ChannelRemoved) => channel = Cow::Owned(self.reopen(&channel, turn.now)?),
            }
        }
    }

    /// Delivers a run that this server has committed. Returns the number of its receivers, including those that get it later.
    pub(crate) fn publish_committed(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        batch: &MessageBatch<'_>,
        turn: &mut TurnContext,
    ) -> Result<u64, ProtocolError> {
        let delivered = self.deliver_durable(batch, turn);
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.accept_committed(batch, publisher, &self.matcher, turn) {
                Ok((grouped_and_remote, ungrouped)) => {
                    self.history.mark_changed(&channel);
                    return Ok(grouped_and_remote + delivered.unwrap_or(ungrouped));
                }
                Err(ChannelRemoved) => channel = Cow::Owned(self.reopen(&channel, turn.now)?),
            }
        }
    }

    /// Delivers a durable run to the subscribers here that are in no group, and returns their number.
    ///
    /// Returns `None` if the run was delivered before, or if it is not next. Then it will be read from the database.
    pub fn deliver_durable(&self, batch: &MessageBatch<'_>, turn: &mut TurnContext) -> Option<u64> {
        let mut tail = self.tail.lock();
        let last_hlc = self.history.observe(batch.first_id.after(batch.items.len().saturating_sub(1)).hlc);
        let Some((delivered, local)) = tail.advance(batch, last_hlc) else {
            self.tail.request_read();
            return None;
        };
        if delivered == batch.items.len() {
            return None;
        }

        let publisher = Publisher {
            client: local.as_ref().map(|local| &local.client),
            echo: local.as_ref().is_none_or(|local| local.echo),
            ..Publisher::named(batch.from, DeliveryScope::Server)
        };
        let (batch, audience) = (batch.skip(delivered), Audience { ungrouped: true, groups: &[] });
        // If there is no room for the channel, wildcard subscribers must still get the run.
        self.deliver_as(&batch, &publisher, audience, turn).ok().or_else(|| {
            let unregistered = Channel::unregistered(batch.channel.into(), turn.now.unix_ms, 0);
            unregistered.deliver(&batch, &publisher, audience, &self.matcher, turn).ok()
        })
    }

    /// Queues a run from another server to the subscribers here. Returns how many there are.
    pub fn deliver(&self, batch: &MessageBatch<'_>, audience: Audience<'_>, turn: &mut TurnContext) -> Result<u64, ProtocolError> {
        if audience.ungrouped && batch.first_id.position().is_some() {
            return Ok(self.deliver_durable(batch, turn).unwrap_or(0));
        }
        self.history.observe(batch.first_id.after(batch.items.len().saturating_sub(1)).hlc);
        self.deliver_as(batch, &Publisher::named(batch.from, DeliveryScope::Server), audience, turn)
    }

    /// Queues a run that a member of `group` has left unacknowledged to another member on any server. Nobody else gets it, and
    /// it is not added to the history. Returns whether there is such a member.
    ///
    /// # Errors
    /// `too-many` if there is no room for the channel.
    pub fn redeliver(&self, batch: &MessageBatch<'_>, group: &str, turn: &mut TurnContext) -> Result<bool, ProtocolError> {
        let mut channel = self.open_for_publish(batch.channel, 0, || IdleChannels::PEERS, turn.now)?;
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
        let mut channel = self.open_for_publish(batch.channel, 0, || IdleChannels::PEERS, turn.now)?;
        loop {
            match channel.deliver(batch, publisher, audience, &self.matcher, turn) {
                Ok(receivers) => return Ok(receivers),
                Err(ChannelRemoved) => channel = self.reopen(&channel, turn.now)?,
            }
        }
    }

    /// Records how many subscribers another server has for a channel or pattern.
    pub fn set_remote(&self, pattern: &Pattern, peer: &Arc<dyn Remote>, interest: Option<Interest>) {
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
            self.remote.remove_if(&name, |_, interests| interests.is_empty());
        }
    }

    /// How many clients here are subscribed to a channel or pattern.
    pub fn interest(&self, pattern: &Pattern) -> Interest {
        if pattern.has_wildcards() {
            return self.matcher.interest(pattern);
        }
        self.find(pattern.as_str()).map(|channel| channel.interest()).unwrap_or_default()
    }

    /// How many members a group has for a channel or pattern, on all servers.
    pub fn member_count(&self, pattern: &Pattern, group: &str) -> u32 {
        let remote = self.remote.get(pattern.as_str()).map(|interests| interests.clone());
        let remote =
            remote.unwrap_or_else(|| self.matcher.remote(pattern)).into_iter().map(|remote| remote.interest);
        remote.chain([self.interest(pattern)]).filter_map(|interest| interest.groups.get(group).copied()).sum()
    }

    /// Whether a client of any server is subscribed to a channel by its name.
    pub fn is_subscribed(&self, name: &str) -> bool {
        self.remote.contains_key(name)
            || self.find(name).is_some_and(|channel| channel.subscriber_count() > 0)
    }

    /// Where the receivers of a channel's messages are listed. `None` if the channel does not exist here and nobody
    /// would receive any.
    pub fn subscriber_sets(&self, name: &str) -> Option<Vec<SubscriberSet>> {
        let channel = self.find(name).map(SubscriberSet::Channel);
        let patterns = self.matcher.matching(name).nodes.into_iter().map(SubscriberSet::Pattern);
        let sets: Vec<_> = channel.into_iter().chain(patterns).collect();
        let exists = matches!(sets.first(), Some(SubscriberSet::Channel(_)));
        (exists || sets.iter().any(|set| !set.is_empty())).then_some(sets)
    }

    /// Returns the retention of a channel, or `None` unless it is durable.
    pub fn retention(&self, name: &str) -> Option<Retention> {
        self.metadata.retention(name, self.history.rule(name))
    }

    /// Returns the retention that a channel gets with its first durable message.
    pub fn rule_retention(&self, name: &str) -> Option<Retention> {
        self.history.rule(name).or_else(|| self.metadata.adopted_rule(name))
    }

    /// Makes new channels start at this version of the metadata. Call it before applying the changes up to it.
    ///
    /// If it is an earlier one, this visits every channel.
    pub fn set_metadata_version(&self, version: i64) {
        if self.epoch.swap(version, Ordering::AcqRel) > version {
            let channels: Vec<_> = self.by_name.iter().map(|channel| channel.clone()).collect();
            channels.iter().for_each(|channel| channel.clamp_epoch(version));
        }
    }

    /// Applies the stored state of a channel. `deleted_version` is the version of its last deletion, or 0.
    ///
    /// A deletion that is new here drops the history. The subscribers stay.
    pub fn set_metadata(&self, name: &str, metadata: Metadata, deleted_version: i64, now: Now) {
        let is_permanent = metadata.is_permanent;
        self.metadata.set(name, metadata, self.history.rule(name));
        if let Some(channel) = self.find(name) {
            let freed = channel.delete(deleted_version, self.seq_watermark(name));
            self.history.record_spill(&channel, -(freed as isize));
        }

        // Without room for it, a permanent channel gets its settings when it is opened.
        while let Some(channel) = if is_permanent { self.open(name, now).ok() } else { self.find(name) } {
            match self.configure(&channel) {
                Ok(()) => return self.update_idle(&channel),
                Err(ChannelRemoved) => self.remove(&channel),
            }
        }
    }

    fn configure(&self, channel: &Channel) -> Result<(), ChannelRemoved> {
        channel.configure(self.metadata.is_permanent(&channel.name), self.retention(&channel.name).is_some())
    }

    /// Removes the handler of a client's subscription, if it still has that. Nothing is delivered to it while `flush` runs.
    pub fn remove_handler(&self, client: &Arc<Client>, pattern: &Pattern, flush: impl FnOnce()) {
        client.remove_handler(pattern, |subscription| {
            if pattern.has_wildcards() {
                self.matcher.remove_handler(client, subscription, flush);
            } else if let Some(channel) = self.find(pattern.as_str()) {
                channel.remove_handler(client, subscription, flush);
            }
        });
    }

    /// Makes publishes match a consumer group.
    pub fn attach_group(&self, group: &Arc<ConsumerGroup>, now: Now) -> Result<(), ProtocolError> {
        let pattern = &group.key.0;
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

    /// Removes a consumer group.
    pub fn detach_group(&self, group: &ConsumerGroup) {
        if group.key.0.has_wildcards() {
            self.matcher.detach_group(group);
        } else if let Some(channel) = self.find(group.key.0.as_str()) {
            channel.detach_group(group);
            self.update_idle(&channel);
        }
    }

    /// Subscribes a client. A subscription to the same channel or pattern is replaced.
    pub fn subscribe(
        &self,
        client: &Arc<Client>,
        new: Subscription,
        max: usize,
        now: Now,
    ) -> Result<(), ProtocolError> {
        let pattern = new.pattern.clone();
        let limit_error = || {
            let message =
                format!("a client may have at most {max} subscriptions; unsubscribe from one first");
            ProtocolError::new(Code::TooMany, message)
        };
        if !client.can_subscribe(&new, max) {
            return Err(limit_error());
        }
        let bytes = subscription_bytes(&pattern);
        if !memory::may_hold(client.subscription_count() * bytes) {
            return Err(memory::exhausted_error());
        }
        if let Some(group) = &new.group {
            let groups = self.interest(&pattern).groups;
            if groups.len() >= MAX_GROUPS_PER_CHANNEL && !groups.contains_key(&**group) {
                let message = format!("{pattern} has {MAX_GROUPS_PER_CHANNEL} groups, and that is the most");
                return Err(ProtocolError::new(Code::TooMany, message));
            }
        }
        let new = Subscription { leases: client.lease_subscription(&new, bytes)?, ..new };
        // Open the channel before taking the client's lock, because that may have to make room.
        let literal = pattern.to_channel();
        let eviction_key = || IdleChannels::key(client.tenant());
        let mut channel = literal.map(|name| self.open_with_key(name.as_str(), eviction_key, now)).transpose()?;
        let mut failure = None;
        let result = client.subscribe(new, max, |old, new| {
            match old {
                Some(old) => self.remove_subscriber(client, old),
                None => {
                    self.subscriptions.fetch_add(1, Ordering::Relaxed);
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

    /// Ends a subscription. Returns whether there was one.
    pub fn unsubscribe(&self, client: &Client, pattern: &Pattern) -> bool {
        self.unsubscribe_first(client, |subscription| subscription.pattern == *pattern)
    }

    /// Ends the subscriptions to which a client has given this number.
    pub fn unsubscribe_number(&self, client: &Client, number: u64) {
        while self.unsubscribe_first(client, |subscription| subscription.number == number) {}
    }

    /// Ends the first such subscription. Returns whether there was one.
    pub fn unsubscribe_first(&self, client: &Client, predicate: impl Fn(&Subscription) -> bool) -> bool {
        match client.unsubscribe(predicate) {
            Some(subscription) => {
                self.remove_subscription(client, &subscription);
                true
            }
            None => false,
        }
    }

    /// Removes a client that has gone from a channel or pattern. Its own list of subscriptions is empty by then.
    pub fn remove_subscription(&self, client: &Client, subscription: &Subscription) {
        self.subscriptions.fetch_sub(1, Ordering::Relaxed);
        self.remove_subscriber(client, subscription);
        self.interest.record(&subscription.pattern);
    }

    fn remove_subscriber(&self, client: &Client, subscription: &Subscription) {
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

    /// The next channels in alphabetical order.
    pub fn list_from(&self, start: Bound<&str>, limit: usize) -> Vec<Arc<Channel>> {
        let channels = self.sorted.lock();
        let next = channels.range::<str, _>((start, Bound::Unbounded)).take(limit);
        next.map(|(_, channel)| channel.clone()).collect()
    }

    /// Channels now.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Subscriptions now.
    pub fn subscription_count(&self) -> u64 {
        self.subscriptions.load(Ordering::Relaxed)
    }

    /// Where the last numbers of removed channels are recorded, separately for inboxes.
    fn seq_watermark(&self, name: &str) -> &AtomicU64 {
        if is_inbox(name) {
            &self.last_inbox_seq
        } else {
            &self.last_seq
        }
    }

    fn remove(&self, channel: &Arc<Channel>) {
        self.by_name.remove_if(&channel.name, |_, c| Arc::ptr_eq(c, channel));
        let mut sorted = self.sorted.lock();
        if sorted.get(&channel.name).is_some_and(|c| Arc::ptr_eq(c, channel)) {
            sorted.remove(&channel.name);
        }
        drop(sorted);
        self.update_idle(channel);
    }

    fn reopen(&self, removed: &Arc<Channel>, now: Now) -> Result<Arc<Channel>, ProtocolError> {
        self.remove(removed);
        self.open_with_key(&removed.name, || removed.eviction_key, now)
    }

    /// Returns whether a channel is in memory here, or has subscribers to its name on another server.
    pub fn is_in_use(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || self.remote.contains_key(name)
    }

    /// Notes whether a channel may be removed, after a change.
    fn update_idle(&self, channel: &Arc<Channel>) {
        let mut idle = self.idle.lock();
        idle.set(channel, channel.is_idle());
    }

    /// Evicts an idle channel, and with `discards` also its stored history. Returns whether there was one.
    fn evict_one(&self, discard_history: bool) -> bool {
        for step in 1.. {
            let mut idle = self.idle.lock();
            let Some(channel) = idle.pop() else { return false };
            match channel.try_evict(step >= MAX_SECOND_CHANCES, self.seq_watermark(&channel.name)) {
                Some(freed) => {
                    drop(idle);
                    self.history.record_spill(&channel, -(freed as isize));
                    channel.is_discarded.store(discard_history, Ordering::Relaxed);
                    self.history.record_eviction(&channel);
                    self.remove(&channel);
                    return true;
                }
                None => idle.set(&channel, channel.is_idle()),
            }
        }
        false
    }
}
