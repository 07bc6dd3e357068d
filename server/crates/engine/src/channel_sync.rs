//! Commits channel metadata changes and keeps this server's cache in sync with the database.

use super::conversations::Conversations;
use super::poller::SYNC_TIMEOUT;
use super::{Barrier, Engine, Hint, POLL_INTERVAL};
use hubbub_cluster::ClusterView;
use hubbub_hub::quota::{Quotas, Resource, Tenant};
use hubbub_hub::{Hub, Now, Topic};
use hubbub_net::writer::Writer;
use hubbub_persistence::{from_stored_retention, stored_rules};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::repository::FeedCursor;
use hubbub_store::repository::channels::{self, Metadata, StoredChannel};
use hubbub_store::{Error, Reader, Sql};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::future::Future;
use std::sync::{Arc, OnceLock};

/// A change to one channel.
pub enum ChannelChange {
    /// Replaces the channel's settings.
    Put(Metadata),
    /// Deletes the channel and all its data.
    Delete,
}

/// Synchronizes a server's channel metadata with the database.
pub struct ChannelSync {
    hub: Arc<Hub>,
    cluster: Arc<ClusterView>,
    quotas: Arc<Quotas>,
    /// How far the cache has read the database's log of channel changes, or `None` before the first
    /// load. Locked during updates.
    cursor: Mutex<Option<FeedCursor>>,
    unflushed: Mutex<Unflushed>,
    started: OnceLock<Started>,
}

/// The channels that have just become durable. Servers may still have unsaved messages that were
/// published to them before. A flush task runs unless both sets are empty.
#[derive(Default)]
struct Unflushed {
    waiting: HashSet<String>,
    in_progress: HashSet<String>,
}

struct Started {
    engine: Engine,
    conversations: Arc<Conversations>,
    /// Makes peers refresh their caches.
    barrier: Arc<Barrier>,
}

impl ChannelSync {
    /// Creates a synchronizer for the channels of `hub`. The first [`ChannelSync::refresh`] loads
    /// the cache.
    pub fn new(hub: Arc<Hub>, cluster: Arc<ClusterView>, quotas: Arc<Quotas>) -> ChannelSync {
        ChannelSync {
            hub,
            cluster,
            quotas,
            cursor: Mutex::default(),
            unflushed: Mutex::default(),
            started: OnceLock::new(),
        }
    }

    /// Returns `true` if new messages of a channel are committed to the shared database.
    pub fn is_durable(&self, name: &str) -> bool {
        let channels = &self.hub.channels;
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
        engine: Engine,
        tenant: u64,
        name: String,
        plan: impl Fn(
            &mut dyn Sql,
            &StoredChannel,
        ) -> Result<Result<ChannelChange, ProtocolError>, Error>
        + Send
        + Sync
        + 'static,
    ) -> Result<StoredChannel, ProtocolError> {
        let channel = name.clone();
        let plan = Arc::new(move |sql: &mut dyn Sql| {
            let previous = channels::get(sql, &channel)?;
            Ok(plan(sql, &previous)?.map(|change| (previous, change)))
        });
        // Do a dry run first, so that a rejected command takes no lock. On PostgreSQL, locking a
        // channel creates its row.
        let dry_run = plan.clone();
        engine
            .store
            .query(tenant, move |sql| dry_run(sql))
            .await??;

        let transaction = engine
            .store
            .transact_channels(vec![name.clone()], move |sql| {
                // Write the channel's buffered messages first, so that `plan` can tell whether the
                // channel has been used.
                sql.flush_channel(&name)?;
                let planned = plan(sql)?;
                match &planned {
                    Ok((previous, ChannelChange::Put(new))) if *new != previous.metadata => {
                        channels::put(sql, &previous.name, new)?;
                        if previous.metadata.topic.is_some() {
                            sql.request_scrub();
                        }
                    }
                    Ok((previous, ChannelChange::Delete)) => channels::delete(sql, &previous.name)?,
                    _ => {}
                }
                Ok(planned)
            });
        let (previous, change) = transaction.await??;
        let affects_messages = match change {
            ChannelChange::Put(new) => new.retention != previous.metadata.retention,
            ChannelChange::Delete => {
                // Signal to all servers that the channel's retained MQTT message has been deleted.
                engine.hints.broadcast(Hint::Retained);
                true
            }
        };
        if affects_messages {
            engine.store.request_cleanup();
        }

        self.propagate(&engine, affects_messages).await?;
        Ok(previous)
    }

    /// Waits until this server has applied a committed change, and each peer has done so or timed
    /// out. If the change `affects_messages`, unreachable peers are also given time to apply it.
    ///
    /// # Errors
    ///
    /// Fails with `storage` if the change cannot be read.
    pub async fn propagate(
        self: &Arc<Self>,
        engine: &Engine,
        affects_messages: bool,
    ) -> Result<(), ProtocolError> {
        let deadline = clock::now() + SYNC_TIMEOUT;
        let barrier = &self.started().barrier;
        futures::join!(self.refresh(engine), barrier.wait(SYNC_TIMEOUT)).0?;

        // An unreachable peer sees the change only when it polls the database.
        if affects_messages && !self.cluster.all_targets().missing.is_empty() {
            rt::sleep(deadline.saturating_duration_since(clock::now())).await;
        }
        Ok(())
    }

    /// Applies a channel's settings that a publish has just committed, and asks the peers to do the
    /// same without waiting for them.
    pub fn announce(self: &Arc<Self>, channel: StoredChannel) {
        self.apply(channel);
        if let Some(barrier) = self.started.get().map(|started| started.barrier.clone()) {
            rt::spawn(async move { barrier.wait(SYNC_TIMEOUT).await });
        }
    }

    /// Updates the cache from the database. Fails with `storage` if it cannot be read.
    pub fn refresh(
        self: &Arc<Self>,
        engine: &Engine,
    ) -> impl Future<Output = Result<(), ProtocolError>> + Send + use<> {
        let this = self.clone();
        engine
            .store
            .query(Tenant::default().id, move |sql| this.update(sql))
    }

    /// Starts applying the changes that other servers make. Changes by connected peers are applied
    /// immediately, and all others at the next database poll.
    ///
    /// Must be called before the first peer connects and before the first [`ChannelSync::commit`].
    pub fn start(
        self: &Arc<Self>,
        engine: &Engine,
        conversations: &Arc<Conversations>,
        writer: &Arc<Writer>,
    ) {
        let handles = (self.clone(), engine.clone());
        let refresh = move |_| handles.0.refresh(&handles.1);
        self.started.get_or_init(|| Started {
            engine: engine.clone(),
            conversations: conversations.clone(),
            barrier: Barrier::start_for_cache("channels", &self.cluster, writer, refresh),
        });
    }

    fn started(&self) -> &Started {
        self.started
            .get()
            .expect("ChannelSync::start was called at startup")
    }

    /// Makes all servers save the messages of the [`Unflushed`] channels, until none are left.
    async fn flush_earlier_messages(self: Arc<Self>) {
        let Started {
            engine,
            conversations,
            barrier,
        } = self.started();
        loop {
            let names = {
                let unflushed = &mut *self.unflushed.lock();
                unflushed.in_progress = std::mem::take(&mut unflushed.waiting);
                Vec::from_iter(unflushed.in_progress.iter().cloned())
            };
            if names.is_empty() {
                return;
            }

            // A peer that has passed the barrier accepts no more non-durable messages for them.
            barrier.wait(SYNC_TIMEOUT).await;
            let flush = || conversations.flush_channels(engine, names.clone());
            while flush().await.is_err() {
                rt::sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn update(self: &Arc<Self>, sql: &mut dyn Reader) -> Result<(), Error> {
        let cache = &self.hub.channels;
        let mut cached_cursor = self.cursor.lock();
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
                    self.apply(channel);
                }
            }
            // Reload everything at startup, or if the database may have lost commits and reused
            // their versions.
            _ => {
                let mut stale = cache.metadata.names();
                channels::for_each(sql, |channel| {
                    stale.remove(channel.name.as_str());
                    self.apply(channel);
                })?;
                for name in stale {
                    self.apply(StoredChannel {
                        name: name.into(),
                        ..StoredChannel::default()
                    });
                }
            }
        }
        *cached_cursor = Some(cursor);
        Ok(())
    }

    fn apply(
        self: &Arc<Self>,
        StoredChannel {
            name,
            metadata,
            deleted_version,
            ..
        }: StoredChannel,
    ) {
        let tenant = metadata
            .tenant
            .as_deref()
            .and_then(Tenant::parse)
            .unwrap_or_default();
        let metadata = hubbub_hub::Metadata {
            is_permanent: metadata.is_permanent,
            topic: metadata
                .topic
                .map(|channels::Topic { text, by, at_ms }| Topic { text, by, at_ms }),
            retention: metadata.retention.map(from_stored_retention),
            lease: self.quotas.record_shared(tenant, Resource::Channels, &name),
        };
        let becomes_durable =
            metadata.retention.is_some() && self.started.get().is_some() && !self.is_durable(&name);
        // Holding the lock keeps the flush task from starting on a channel that is not durable yet.
        let unflushed = becomes_durable.then(|| self.unflushed.lock());
        self.hub
            .channels
            .set_metadata(&name, metadata, deleted_version, Now::read());
        if let Some(mut unflushed) = unflushed {
            if unflushed.waiting.is_empty() && unflushed.in_progress.is_empty() {
                rt::spawn(self.clone().flush_earlier_messages());
            }
            unflushed.waiting.insert(name);
        }
    }
}
