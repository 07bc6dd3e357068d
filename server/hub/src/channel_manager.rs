//! All channels and wildcard patterns: who is subscribed to what, and which channels and histories are dropped when
//! there is no room for more. Nothing here takes longer because there are many channels, so that no command does.

use crate::batch::Batch;
use crate::channel::{Channel, Dead, Retention};
use crate::client::{Client, Subscription};
use crate::eviction::IdleChannels;
use crate::groups::group::ConsumerGroup;
use crate::history::History;
use crate::interest::InterestLog;
use crate::matcher::{Matcher, PatternNode};
use crate::memory;
use crate::message::{Item, Published, Publisher, Reach, Run, Wanted};
use crate::metadata::{Metadata, MetadataCache};
use crate::quota::Tenant;
use crate::remote::{self, Remote, RemoteShares, Share};
use crate::tail::Tail;
use crate::time::Now;
use dashmap::DashMap;
use hubbub_shared::limits::{Limits, MAX_GROUPS, MAX_KEPT_CHANNELS};
use hubbub_shared::names::{channel_str, is_dead, is_hubs_own, is_inbox, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::Arc;

/// Channels that get a second chance when room is needed. It bounds the time of one publish. A guess.
const MAX_STEPS: usize = 64;
/// With more unsaved channels and no memory to spare, publishers cannot open new ones. A guess at half a megabyte.
const MAX_UNSAVED: usize = 1_000;
/// Memory that a subscription takes. Measured with short patterns of 16 tokens.
const SUBSCRIPTION_BYTES: usize = 1 << 10;

/// Estimates the memory of a subscription. Its pattern is stored whole, and token by token in the matcher.
fn subscription_bytes(pattern: &Pattern) -> usize {
    let (text, per_token) = (pattern.as_str(), SUBSCRIPTION_BYTES / 16);
    SUBSCRIPTION_BYTES.max(2 * text.len() + per_token * text.split('.').count())
}

/// Whether each server has its own channel of that name, for events about itself.
pub fn is_servers_own(name: &str) -> bool {
    is_hubs_own(name) && !is_inbox(name) && !is_dead(name)
}

/// Subscribers of a channel: those by its name, or those of one pattern that covers it.
pub enum Source {
    /// Those by name.
    Channel(Arc<Channel>),
    /// Those of a pattern.
    Pattern(Arc<PatternNode>),
}

impl Source {
    /// The clients, at most so many.
    pub fn clients(&self, most: usize) -> Vec<Arc<Client>> {
        match self {
            Source::Channel(channel) => channel.clients(most),
            Source::Pattern(node) => node.subscribers.read().everyone().take(most).cloned().collect(),
        }
    }

    /// How many clients there are.
    pub fn len(&self) -> usize {
        match self {
            Source::Channel(channel) => channel.subscriber_count(),
            Source::Pattern(node) => node.subscribers.read().len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A channel as an earlier run of the server left it.
#[derive(Debug)]
pub struct Restored<'a> {
    /// Its name.
    pub name: &'a str,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: i64,
    /// The number of its last message.
    pub last_seq: u64,
    /// How many messages were ever published to it.
    pub messages: u64,
    /// Whether the database has messages of it, from any server.
    pub is_on_disk: bool,
    /// Whether it exists until it is deleted.
    pub is_permanent: bool,
}

/// The channels and patterns of one server.
pub struct ChannelManager {
    by_name: DashMap<Arc<str>, Arc<Channel>, foldhash::fast::RandomState>,
    /// The wildcard patterns.
    pub matcher: Matcher,
    /// The same in alphabetical order, for lists.
    in_order: Mutex<BTreeMap<Arc<str>, Arc<Channel>>>,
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
    remote: DashMap<Arc<str>, RemoteShares, foldhash::fast::RandomState>,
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
            in_order: Mutex::default(),
            idle: Mutex::default(),
            history: History::new(limits),
            tail: Tail::default(),
            last_seq: AtomicU64::new(0),
            last_inbox_seq: AtomicU64::new(0),
            subscriptions: AtomicU64::new(0),
            remote: DashMap::default(),
            interest: InterestLog::default(),
            metadata: MetadataCache::new(limits.max_channels.min(MAX_KEPT_CHANNELS)),
            epoch: AtomicI64::new(0),
            max_channels: limits.max_channels,
        }
    }

    /// The channel with this name, if it exists.
    pub fn find(&self, name: &str) -> Option<Arc<Channel>> {
        self.by_name.get(name.strip_prefix('#').unwrap_or(name)).map(|c| c.clone())
    }

    /// The channel with this name. It is created if it does not exist.
    pub fn open(&self, name: &str, now: Now) -> Result<Arc<Channel>, Refusal> {
        self.open_as(name, || IdleChannels::key(Tenant::default()), now)
    }

    /// Returns the channel with this name. If it is new, `opener` supplies the key of its eviction queue.
    fn open_as(&self, name: &str, opener: impl FnOnce() -> u64, now: Now) -> Result<Arc<Channel>, Refusal> {
        // An existing channel has a valid name, so only new names are checked.
        if let Some(channel) = self.find(name) {
            return Ok(channel);
        }
        let (name, opener) = (channel_str(name)?, opener());
        if memory::is_short() && !self.make_room(false) && memory::is_full() {
            return Err(memory::refusal());
        }
        while self.by_name.len() >= self.max_channels {
            if !self.make_room(true) {
                return Err(Refusal::new(
                    Code::TooMany,
                    format!("this server has reached its limit of {} channels", self.max_channels),
                ));
            }
        }
        let name: Arc<str> = name.into();
        // Read here for the new channel, and again below, because it may change in between.
        let remote = self.remote.get(&name).map(|shares| shares.clone()).unwrap_or_default();
        let mut is_new = false;
        let entry = self.by_name.entry(name.clone()).or_insert_with(|| {
            is_new = true;
            let base = self.last_seq(&name).load(Ordering::Acquire);
            let mut channel = Channel::new(name, now.unix_ms, base, 0);
            // Under the entry's lock: `set_metadata` either finds the channel, or has updated the cache before.
            channel.limit_epoch(self.epoch.load(Ordering::Acquire));
            let _ = self.configure(&channel);
            channel.opener = opener;
            channel.set_remote(remote);
            Arc::new(channel)
        });
        let channel = entry.clone();
        drop(entry);
        if is_new {
            self.in_order.lock().insert(channel.name.clone(), channel.clone());
            self.note_idle(&channel);
            if let Some(shares) = self.remote.get(&channel.name) {
                // Under the entry's lock, as in `set_remote`, so that the latest value wins.
                channel.set_remote(shares.clone());
            }
        }
        Ok(channel)
    }

    /// Returns the channel to which `tenant` is about to publish so many messages, and creates it if necessary.
    ///
    /// An inbox without subscribers is not registered: each reply has another one, and readers may publish to them.
    pub fn open_for(
        &self,
        name: &str,
        messages: usize,
        tenant: impl FnOnce() -> Tenant,
        now: Now,
    ) -> Result<Arc<Channel>, Refusal> {
        let bare = name.strip_prefix('#').unwrap_or(name);
        if !is_inbox(bare) || self.by_name.contains_key(bare) {
            return self.open_as(name, || IdleChannels::key(tenant()), now);
        }
        let base = self.last_inbox_seq.fetch_add(messages as u64, Ordering::AcqRel);
        let channel = Channel::passing(channel_str(name)?.into(), now.unix_ms, base);
        if let Some(shares) = self.remote.get(bare) {
            channel.set_remote(shares.clone());
        }
        Ok(Arc::new(channel))
    }

    /// Fails with `too-many` if a publish would open a channel while memory is short and the saver is behind.
    ///
    /// An evicted channel stays in memory until the saver has seen it, so a flood of new ones would use up the reserve.
    pub fn admit_publish(&self, name: &str) -> Result<(), Refusal> {
        let is_new = || !is_inbox(name) && !self.by_name.contains_key(name);
        if memory::share() == 0 && is_new() && self.history.changed() > MAX_UNSAVED {
            return Err(memory::refusal());
        }
        Ok(())
    }

    /// Adds a channel of an earlier run of this server, before any client comes. Returns whether there was room.
    pub fn restore(&self, row: Restored<'_>) -> bool {
        let is_only_deleted = !row.is_permanent && row.messages == 0 && !row.is_on_disk;
        if is_only_deleted || self.by_name.len() >= self.max_channels || memory::is_short() {
            self.last_seq(row.name).fetch_max(row.last_seq, Ordering::Relaxed);
            return is_only_deleted;
        }
        let name: Arc<str> = row.name.into();
        let channel = Arc::new(Channel::new(name.clone(), row.created_ms, row.last_seq, row.messages));
        channel.limit_epoch(self.epoch.load(Ordering::Acquire));
        // It cannot be dead yet.
        let _ = self.configure(&channel);
        self.by_name.insert(name.clone(), channel.clone());
        self.in_order.lock().insert(name, channel.clone());
        self.note_idle(&channel);
        true
    }

    /// How many messages a run to this channel may have, so that it does not take long.
    #[inline]
    pub fn max_run(&self, channel: &Channel) -> usize {
        channel.max_run(&self.matcher)
    }

    /// Publishes a run of messages to a channel. If the channel has just been removed, it is created again.
    pub fn publish(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        items: &[Item<'_>],
        origin: &str,
        batch: &mut Batch,
    ) -> Result<Published, Refusal> {
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.publish(publisher, items, origin, &self.matcher, &self.history, batch) {
                Ok((published, is_full)) => {
                    if is_full {
                        self.history.make_room();
                    }
                    return Ok(published);
                }
                Err(Dead) => channel = Cow::Owned(self.reopen(&channel, batch.now)?),
            }
        }
    }

    /// Delivers a run that this server has committed. Returns the number of its receivers, including those that get it later.
    pub(crate) fn publish_committed(
        &self,
        channel: &Arc<Channel>,
        publisher: &Publisher<'_>,
        run: &Run<'_>,
        batch: &mut Batch,
    ) -> Result<u64, Refusal> {
        let delivered = self.deliver_durable(run, batch);
        let mut channel = Cow::Borrowed(channel);
        loop {
            match channel.accept_committed(run, publisher, &self.matcher, batch) {
                Ok((others, plain)) => {
                    self.history.note_changed(&channel);
                    return Ok(others + delivered.unwrap_or(plain));
                }
                Err(Dead) => channel = Cow::Owned(self.reopen(&channel, batch.now)?),
            }
        }
    }

    /// Delivers a durable run to the subscribers here that are in no group, and returns their number.
    ///
    /// Returns `None` if the run was delivered before, or if it is not next. Then it will be read from the database.
    pub fn deliver_durable(&self, run: &Run<'_>, batch: &mut Batch) -> Option<u64> {
        let mut tail = self.tail.lock();
        let last_place = self.history.observe(run.first_id.after(run.items.len().saturating_sub(1)).place);
        let Some((delivered, local)) = tail.advance(run, last_place) else {
            self.tail.request_read();
            return None;
        };
        if delivered == run.items.len() {
            return None;
        }

        let publisher = Publisher {
            client: local.as_ref().map(|local| &local.client),
            echo: local.as_ref().is_none_or(|local| local.echo),
            ..Publisher::named(run.from, Reach::Server)
        };
        let (run, wanted) = (run.skip(delivered), Wanted { plain: true, groups: &[] });
        // If there is no room for the channel, wildcard subscribers must still get the run.
        self.deliver_as(&run, &publisher, wanted, batch).ok().or_else(|| {
            let unlisted = Channel::passing(run.channel.into(), batch.now.unix_ms, 0);
            unlisted.deliver(&run, &publisher, wanted, &self.matcher, batch).ok()
        })
    }

    /// Queues a run from another server to the subscribers here. Returns how many there are.
    pub fn deliver(&self, run: &Run<'_>, wanted: Wanted<'_>, batch: &mut Batch) -> Result<u64, Refusal> {
        if wanted.plain && run.first_id.position().is_some() {
            return Ok(self.deliver_durable(run, batch).unwrap_or(0));
        }
        self.history.observe(run.first_id.after(run.items.len().saturating_sub(1)).place);
        self.deliver_as(run, &Publisher::named(run.from, Reach::Server), wanted, batch)
    }

    /// Queues a run that a member of `group` has left unacknowledged to another member on any server. Nobody else gets it, and
    /// it is not added to the history. Returns whether there is such a member.
    ///
    /// # Errors
    /// `too-many` if there is no room for the channel.
    pub fn redeliver(&self, run: &Run<'_>, group: &str, batch: &mut Batch) -> Result<bool, Refusal> {
        let mut channel = self.open_for(run.channel, 0, || IdleChannels::PEERS, batch.now)?;
        loop {
            match channel.redeliver(run, group, &self.matcher, batch) {
                Ok(is_served) => return Ok(is_served),
                Err(Dead) => channel = self.reopen(&channel, batch.now)?,
            }
        }
    }

    fn deliver_as(
        &self,
        run: &Run<'_>,
        publisher: &Publisher<'_>,
        wanted: Wanted<'_>,
        batch: &mut Batch,
    ) -> Result<u64, Refusal> {
        let mut channel = self.open_for(run.channel, 0, || IdleChannels::PEERS, batch.now)?;
        loop {
            match channel.deliver(run, publisher, wanted, &self.matcher, batch) {
                Ok(receivers) => return Ok(receivers),
                Err(Dead) => channel = self.reopen(&channel, batch.now)?,
            }
        }
    }

    /// Records how many subscribers another server has for a channel or pattern.
    pub fn set_remote(&self, pattern: &Pattern, server: &Arc<dyn Remote>, share: Option<Share>) {
        if pattern.is_wild() {
            return self.matcher.set_remote(pattern, server, share);
        }
        let name: Arc<str> = pattern.as_str().into();
        let mut entry = self.remote.entry(name.clone()).or_default();
        remote::set(&mut entry, server, share);
        if let Some(channel) = self.find(&name) {
            channel.set_remote(entry.clone());
        }
        let is_empty = entry.is_empty();
        drop(entry);
        if is_empty {
            self.remote.remove_if(&name, |_, shares| shares.is_empty());
        }
    }

    /// How many clients here are subscribed to a channel or pattern.
    pub fn share(&self, pattern: &Pattern) -> Share {
        if pattern.is_wild() {
            return self.matcher.share(pattern);
        }
        self.find(pattern.as_str()).map(|channel| channel.share()).unwrap_or_default()
    }

    /// How many members a group has for a channel or pattern, on all servers.
    pub fn members(&self, pattern: &Pattern, group: &str) -> u32 {
        let there = self.remote.get(pattern.as_str()).map(|shares| shares.clone());
        let there =
            there.unwrap_or_else(|| self.matcher.remote(pattern)).into_iter().map(|there| there.share);
        there.chain([self.share(pattern)]).filter_map(|share| share.groups.get(group).copied()).sum()
    }

    /// Whether a client of any server is subscribed to a channel by its name.
    pub fn is_subscribed(&self, name: &str) -> bool {
        self.remote.contains_key(name)
            || self.find(name).is_some_and(|channel| channel.subscriber_count() > 0)
    }

    /// Where the receivers of a channel's messages are listed. `None` if the channel does not exist here and nobody
    /// would receive any.
    pub fn sources(&self, name: &str) -> Option<Vec<Source>> {
        let channel = self.find(name).map(Source::Channel);
        let patterns = self.matcher.matching(name).nodes.into_iter().map(Source::Pattern);
        let sources: Vec<_> = channel.into_iter().chain(patterns).collect();
        let exists = matches!(sources.first(), Some(Source::Channel(_)));
        (exists || sources.iter().any(|source| !source.is_empty())).then_some(sources)
    }

    /// Returns the retention of a channel, or `None` unless it is durable.
    pub fn retention(&self, name: &str) -> Option<Retention> {
        self.metadata.retention(name, self.history.rule(name))
    }

    /// Returns the retention that a channel gets with its first durable message.
    pub fn rule(&self, name: &str) -> Option<Retention> {
        self.history.rule(name).or_else(|| self.metadata.adopted_rule(name))
    }

    /// Makes new channels start at this version of the metadata. Call it before applying the changes up to it.
    ///
    /// If it is an earlier one, this visits every channel.
    pub fn set_metadata_version(&self, version: i64) {
        if self.epoch.swap(version, Ordering::AcqRel) > version {
            let channels: Vec<_> = self.by_name.iter().map(|channel| channel.clone()).collect();
            channels.iter().for_each(|channel| channel.limit_epoch(version));
        }
    }

    /// Applies the stored state of a channel. `deleted_version` is the version of its last deletion, or 0.
    ///
    /// A deletion that is new here drops the history. The subscribers stay.
    pub fn set_metadata(&self, name: &str, metadata: Metadata, deleted_version: i64, now: Now) {
        let is_permanent = metadata.is_permanent;
        self.metadata.set(name, metadata, self.history.rule(name));
        if let Some(channel) = self.find(name) {
            let freed = channel.delete(deleted_version, self.last_seq(name));
            self.history.note_past(&channel, -(freed as isize));
        }

        // Without room for it, a permanent channel gets its settings when it is opened.
        while let Some(channel) = if is_permanent { self.open(name, now).ok() } else { self.find(name) } {
            match self.configure(&channel) {
                Ok(()) => return self.note_idle(&channel),
                Err(Dead) => self.remove(&channel),
            }
        }
    }

    fn configure(&self, channel: &Channel) -> Result<(), Dead> {
        channel.configure(self.metadata.is_permanent(&channel.name), self.retention(&channel.name).is_some())
    }

    /// Removes the handler of a client's subscription, if it still has that. Nothing is delivered to it while `flush` runs.
    pub fn remove_handler(&self, client: &Arc<Client>, pattern: &Pattern, flush: impl FnOnce()) {
        client.remove_handler(pattern, |subscription| {
            if pattern.is_wild() {
                self.matcher.remove_handler(client, subscription, flush);
            } else if let Some(channel) = self.find(pattern.as_str()) {
                channel.remove_handler(client, subscription, flush);
            }
        });
    }

    /// Makes publishes match a consumer group.
    pub fn attach(&self, group: &Arc<ConsumerGroup>, now: Now) -> Result<(), Refusal> {
        let pattern = &group.key.0;
        if pattern.is_wild() {
            self.matcher.attach(group);
            return Ok(());
        }
        let mut channel = self.open(pattern.as_str(), now)?;
        while channel.attach(group).is_err() {
            channel = self.reopen(&channel, now)?;
        }
        self.note_idle(&channel);
        Ok(())
    }

    /// Removes a consumer group.
    pub fn detach(&self, group: &ConsumerGroup) {
        if group.key.0.is_wild() {
            self.matcher.detach(group);
        } else if let Some(channel) = self.find(group.key.0.as_str()) {
            channel.detach(group);
            self.note_idle(&channel);
        }
    }

    /// Subscribes a client. A subscription to the same channel or pattern is replaced.
    pub fn subscribe(
        &self,
        client: &Arc<Client>,
        new: Subscription,
        max: usize,
        now: Now,
    ) -> Result<(), Refusal> {
        let pattern = new.pattern.clone();
        let full = || {
            let message =
                format!("a client may have at most {max} subscriptions; unsubscribe from one first");
            Refusal::new(Code::TooMany, message)
        };
        if !client.has_room_for(&new, max) {
            return Err(full());
        }
        let bytes = subscription_bytes(&pattern);
        if !memory::may_hold(client.subscription_count() * bytes) {
            return Err(memory::refusal());
        }
        if let Some(group) = &new.group {
            let groups = self.share(&pattern).groups;
            if groups.len() >= MAX_GROUPS && !groups.contains_key(&**group) {
                let message = format!("{pattern} has {MAX_GROUPS} groups, and that is the most");
                return Err(Refusal::new(Code::TooMany, message));
            }
        }
        let new = Subscription { leases: client.lease_subscription(&new, bytes)?, ..new };
        // Open the channel before taking the client's lock, because that may have to make room.
        let literal = pattern.to_channel();
        let opener = || IdleChannels::key(client.tenant());
        let mut channel = literal.map(|name| self.open_as(name.as_str(), opener, now)).transpose()?;
        let mut failed = None;
        let entered = client.subscribe(new, max, |old, new| {
            match old {
                Some(old) => self.end(client, old),
                None => {
                    self.subscriptions.fetch_add(1, Ordering::Relaxed);
                }
            }
            while let Some(opened) = &channel {
                if opened.subscribe(client, new).is_ok() {
                    return self.note_idle(opened);
                }
                match self.reopen(opened, now) {
                    Ok(again) => channel = Some(again),
                    Err(refusal) => return failed = Some(refusal),
                }
            }
            self.matcher.subscribe(client, new);
        });
        if let Some(refusal) = failed {
            self.unsubscribe(client, &pattern);
            return Err(refusal);
        }
        self.interest.changed(&pattern);
        entered.map_err(|_| full())
    }

    /// Ends a subscription. Returns whether there was one.
    pub fn unsubscribe(&self, client: &Client, pattern: &Pattern) -> bool {
        self.end_first(client, |subscription| subscription.pattern == *pattern)
    }

    /// Ends the subscriptions to which a client has given this number.
    pub fn unsubscribe_number(&self, client: &Client, number: u64) {
        while self.end_first(client, |subscription| subscription.number == number) {}
    }

    /// Ends the first such subscription. Returns whether there was one.
    pub fn end_first(&self, client: &Client, which: impl Fn(&Subscription) -> bool) -> bool {
        match client.unsubscribe(which) {
            Some(subscription) => {
                self.leave(client, &subscription);
                true
            }
            None => false,
        }
    }

    /// Removes a client that has gone from a channel or pattern. Its own list of subscriptions is empty by then.
    pub fn leave(&self, client: &Client, subscription: &Subscription) {
        self.subscriptions.fetch_sub(1, Ordering::Relaxed);
        self.end(client, subscription);
        self.interest.changed(&subscription.pattern);
    }

    fn end(&self, client: &Client, subscription: &Subscription) {
        if subscription.pattern.is_wild() {
            self.matcher.unsubscribe(client, subscription);
        } else if let Some(channel) = self.find(subscription.pattern.as_str()) {
            if channel.unsubscribe(client, subscription, self.last_seq(&channel.name)) {
                self.remove(&channel);
            } else {
                self.note_idle(&channel);
            }
        }
    }

    /// The next channels in alphabetical order.
    pub fn after(&self, name: Bound<&str>, most: usize) -> Vec<Arc<Channel>> {
        let channels = self.in_order.lock();
        let next = channels.range::<str, _>((name, Bound::Unbounded)).take(most);
        next.map(|(_, channel)| channel.clone()).collect()
    }

    /// Channels now.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Subscriptions now.
    pub fn subscriptions(&self) -> u64 {
        self.subscriptions.load(Ordering::Relaxed)
    }

    /// Where the last numbers of removed channels are recorded, separately for inboxes.
    fn last_seq(&self, name: &str) -> &AtomicU64 {
        if is_inbox(name) {
            &self.last_inbox_seq
        } else {
            &self.last_seq
        }
    }

    fn remove(&self, channel: &Arc<Channel>) {
        self.by_name.remove_if(&channel.name, |_, c| Arc::ptr_eq(c, channel));
        let mut in_order = self.in_order.lock();
        if in_order.get(&channel.name).is_some_and(|c| Arc::ptr_eq(c, channel)) {
            in_order.remove(&channel.name);
        }
        drop(in_order);
        self.note_idle(channel);
    }

    fn reopen(&self, dead: &Arc<Channel>, now: Now) -> Result<Arc<Channel>, Refusal> {
        self.remove(dead);
        self.open_as(&dead.name, || dead.opener, now)
    }

    /// Returns whether a channel is in memory here, or has subscribers to its name on another server.
    pub fn is_in_use(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || self.remote.contains_key(name)
    }

    /// Notes whether a channel may be removed, after a change.
    fn note_idle(&self, channel: &Arc<Channel>) {
        let mut idle = self.idle.lock();
        idle.set(channel, channel.is_idle());
    }

    /// Evicts an idle channel, and with `discards` also its stored history. Returns whether there was one.
    fn make_room(&self, discards: bool) -> bool {
        for step in 1.. {
            let mut idle = self.idle.lock();
            let Some(channel) = idle.pop() else { return false };
            match channel.retire(step >= MAX_STEPS, self.last_seq(&channel.name)) {
                Some(freed) => {
                    drop(idle);
                    self.history.note_past(&channel, -(freed as isize));
                    channel.is_discarded.store(discards, Ordering::Relaxed);
                    self.history.note_evicted(&channel);
                    self.remove(&channel);
                    return true;
                }
                None => idle.set(&channel, channel.is_idle()),
            }
        }
        false
    }
}
