//! Commits channel metadata changes and keeps this server's caches of channels and monitors in
//! sync with the database.

use crate::chat::sync::Conversations;
use crate::paging::monitors::cache::MonitorCache;
use hubbub_broker::quota::{Quotas, Resource, Tenant};
use hubbub_broker::{Broker, Now};
use hubbub_cluster::ClusterView;
use hubbub_cluster::follower::Follower;
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::Store;
use hubbub_store::feed::FeedCursor;
use hubbub_store::hints::{Hint, POLL_INTERVAL};
use hubbub_store::messages::channels::{self, StoredChannel, StoredMetadata};
use hubbub_store::messages::retention::policy::stored_rules;
use hubbub_store::{Error, Reader, Sql};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// A change to one channel.
pub enum ChannelChange {
    /// Replaces the channel's settings.
    Put(StoredMetadata),
    /// Deletes the channel and all its data.
    Delete,
}

/// Synchronizes a server's channel metadata with the database.
pub struct ChannelSync {
    broker: Arc<Broker>,
    store: Arc<Store>,
    conversations: Arc<Conversations>,
    quotas: Arc<Quotas>,
    monitors: Arc<MonitorCache>,
    /// How far the cache has read the database's log of channel changes, or `None` before the first
    /// load. Locked during updates.
    cursor: Mutex<Option<FeedCursor>>,
    unflushed: Mutex<Unflushed>,
    follower: Follower,
}

/// The channels that have just become durable. Servers may still have unsaved messages that were
/// published to them before. A flush task runs unless both sets are empty.
#[derive(Default)]
struct Unflushed {
    waiting: HashSet<String>,
    in_progress: HashSet<String>,
}

impl ChannelSync {
    /// Creates a synchronizer. [`ChannelSync::start`] loads the cache.
    pub(crate) fn new(
        cluster: &Arc<ClusterView>,
        store: Arc<Store>,
        writer: &Arc<SocketWriter>,
        conversations: Arc<Conversations>,
        quotas: Arc<Quotas>,
        monitors: Arc<MonitorCache>,
    ) -> ChannelSync {
        ChannelSync {
            broker: writer.broker.clone(),
            store,
            conversations,
            quotas,
            monitors,
            cursor: Mutex::default(),
            unflushed: Mutex::default(),
            follower: Follower::new("channels", cluster, writer),
        }
    }

    /// Returns `true` if new messages of a channel are committed to the shared database.
    pub fn is_durable(&self, name: &str) -> bool {
        let channels = &self.broker.channels;
        channels.tail.origin().is_some() && channels.retention(name).is_some()
    }

    /// Returns `true` if a channel's entire history is in the shared database, so that peers need
    /// not be queried.
    pub fn is_fully_stored(&self, name: &str) -> bool {
        let unflushed = self.unflushed.lock();
        self.is_durable(name)
            && !unflushed.waiting.contains(name)
            && !unflushed.in_progress.contains(name)
    }

    /// Commits the change that `plan` derives from a channel's stored state, and returns the
    /// previous state.
    ///
    /// `plan` runs more than once, the last time with the channel locked. The future completes once
    /// this server has applied the change and each peer has done so or timed out. Reads are charged
    /// to `tenant`.
    ///
    /// # Errors
    ///
    /// Returns the error from `plan`, or `storage` if the commit fails.
    pub async fn commit(
        self: Arc<Self>,
        tenant: u64,
        name: String,
        plan: impl Fn(&mut dyn Sql, &StoredChannel) -> Result<ChannelChange, Error>
        + Send
        + Sync
        + 'static,
    ) -> Result<StoredChannel, ProtocolError> {
        let channel = name.clone();
        let plan = Arc::new(move |sql: &mut dyn Sql| {
            let previous = channels::get(sql, &channel)?;
            plan(sql, &previous).map(|change| (previous, change))
        });
        // Do a dry run first, so that a rejected command takes no lock. On PostgreSQL, locking a
        // channel creates its row.
        let dry_run = plan.clone();
        let store = &self.store;
        store.query(tenant, move |sql| dry_run(sql)).await?;

        let transaction = store.transact_channels(vec![name.clone()], move |sql| {
            // Write the channel's buffered messages first, so that `plan` can tell whether the
            // channel has been used.
            sql.flush_channel(&name)?;
            let (previous, change) = plan(sql)?;
            match &change {
                ChannelChange::Put(new) if *new == previous.metadata => {}
                ChannelChange::Put(new) => {
                    channels::put(sql, &name, new)?;
                    if previous.metadata.topic.is_some() {
                        sql.request_scrub();
                    }
                }
                ChannelChange::Delete => super::db::delete(sql.lock_hub()?, &name)?,
            }
            Ok((previous, change))
        });
        let (previous, change) = transaction.await?;
        let affects_messages = match change {
            ChannelChange::Put(new) => new.retention != previous.metadata.retention,
            ChannelChange::Delete => {
                // Signal to all servers that the channel's retained MQTT message has been deleted.
                self.store.hints.broadcast(Hint::Retained);
                true
            }
        };
        if affects_messages {
            store.request_cleanup();
            self.propagate().await?;
        } else {
            futures::join!(self.refresh(), self.follower.refresh_peers()).0?;
        }
        Ok(previous)
    }

    /// Waits until all servers have applied a committed change. Fails with `storage` if this server
    /// cannot read it.
    pub async fn propagate(self: &Arc<Self>) -> Result<(), ProtocolError> {
        self.follower.propagate(self.refresh()).await
    }

    /// Applies a channel's settings that a publish has just committed, and asks the peers to do the
    /// same without waiting for them.
    pub fn announce(self: &Arc<Self>, channel: StoredChannel) {
        self.apply(channel, false);
        let this = self.clone();
        rt::spawn(async move { this.follower.refresh_peers().await });
    }

    /// Updates the cache from the database. Fails with `storage` if it cannot be read.
    pub fn refresh(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<(), ProtocolError>> + Send + use<> {
        let this = self.clone();
        self.store
            .query(Tenant::default().id, move |sql| this.update(sql))
    }

    /// Loads the cache, and starts applying the changes that other servers make. Must be called
    /// before the first peer connects. Fails with `storage` if the database cannot be read.
    pub async fn start(self: &Arc<Self>) -> Result<(), ProtocolError> {
        self.refresh().await?;
        self.follower.start(self, |this, _| this.refresh());
        Ok(())
    }

    /// Makes all servers save the messages of the [`Unflushed`] channels, until none are left.
    async fn flush_earlier_messages(self: Arc<Self>) {
        loop {
            let names = {
                let unflushed = &mut *self.unflushed.lock();
                unflushed.in_progress = std::mem::take(&mut unflushed.waiting);
                Vec::from_iter(unflushed.in_progress.iter().cloned())
            };
            if names.is_empty() {
                return;
            }

            // Once a peer has refreshed its cache, it accepts no more non-durable messages for
            // these channels.
            self.follower.refresh_peers().await;
            let flush = || self.conversations.flush_channels(names.clone());
            while flush().await.is_err() {
                rt::sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn update(self: &Arc<Self>, sql: &mut dyn Reader) -> Result<(), Error> {
        let cache = &self.broker.channels;
        let mut cached_cursor = self.cursor.lock();
        self.monitors.update(sql, &self.broker)?;
        // Read the cursor before the rows. Any newer rows are simply applied again on the next
        // update.
        let cursor = channels::cursor(sql)?;
        if *cached_cursor == Some(cursor) {
            return Ok(());
        }

        cache.metadata.set_stored_rules(stored_rules(sql)?);
        cache.set_metadata_version(cursor.version);
        match *cached_cursor {
            Some(previous) if cursor.is_reachable_from(previous) => {
                for channel in channels::changed_after(sql, previous.version)? {
                    if channel.deleted_version > previous.version {
                        self.store.purge_journal();
                    }
                    self.apply(channel, false);
                }
            }
            // Reload everything at startup, or if the database may have lost commits and reused
            // their versions.
            _ => {
                let mut stale = cache.metadata.names();
                channels::for_each(sql, |channel| {
                    stale.remove(channel.name.as_str());
                    self.apply(channel, cached_cursor.is_none());
                })?;
                for name in stale {
                    let removed = StoredChannel {
                        name: name.into(),
                        ..StoredChannel::default()
                    };
                    self.apply(removed, false);
                }
            }
        }
        *cached_cursor = Some(cursor);
        Ok(())
    }

    fn apply(self: &Arc<Self>, channel: StoredChannel, is_first_load: bool) {
        let StoredChannel { name, metadata, .. } = channel;
        let tenant = metadata.tenant.unwrap_or_default();
        let metadata = hubbub_broker::Metadata {
            is_permanent: metadata.is_permanent,
            is_monitored: channel.is_monitored,
            topic: metadata.topic,
            retention: metadata.retention,
            permit: self.quotas.record_shared(tenant, Resource::Channels, &name),
        };
        let becomes_durable =
            metadata.retention.is_some() && !is_first_load && !self.is_durable(&name);
        // Holding the lock keeps the flush task from starting on a channel that is not durable yet.
        let unflushed = becomes_durable.then(|| self.unflushed.lock());
        self.broker
            .channels
            .set_metadata(&name, metadata, channel.deleted_version, Now::read());
        if let Some(mut unflushed) = unflushed {
            if unflushed.waiting.is_empty() && unflushed.in_progress.is_empty() {
                rt::spawn(self.clone().flush_earlier_messages());
            }
            unflushed.waiting.insert(name);
        }
    }
}
