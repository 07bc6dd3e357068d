//! Commits channel metadata changes and keeps this server's cache in sync with the database.

use super::poller::SYNC_TIMEOUT;
use super::{Barrier, Engine, Hint};
use crate::cluster::ClusterView;
use crate::net::writer::Writer;
use crate::rt;
use crate::store::{from_stored_retention, stored_rules};
use hubbub_hub::quota::{Quotas, Resource, Tenant};
use hubbub_hub::{Hub, Now, Topic};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::repository::FeedCursor;
use hubbub_store::repository::channels::{self, Metadata, StoredChannel};
use hubbub_store::{Error, Reader, Sql};
use parking_lot::Mutex;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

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
    /// Makes peers refresh their caches.
    barrier: OnceLock<Arc<Barrier>>,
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
            barrier: OnceLock::new(),
        }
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
        let deadline = Instant::now() + SYNC_TIMEOUT;
        let barrier = self
            .barrier
            .get()
            .expect("ChannelSync::start was called at startup");
        futures::join!(self.refresh(engine), barrier.wait(SYNC_TIMEOUT)).0?;

        // An unreachable peer sees the change only when it polls the database.
        if affects_messages && !self.cluster.all_targets().missing.is_empty() {
            rt::sleep(deadline.saturating_duration_since(Instant::now())).await;
        }
        Ok(())
    }

    /// Applies a channel's settings that a publish has just committed, and asks the peers to do the
    /// same without waiting for them.
    pub fn announce(&self, channel: StoredChannel) {
        self.apply(channel);
        if let Some(barrier) = self.barrier.get().cloned() {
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
    pub fn start(self: &Arc<Self>, engine: &Engine, writer: &Arc<Writer>) {
        let (this, engine) = (self.clone(), engine.clone());
        self.barrier.get_or_init(|| {
            Barrier::start_for_cache("channels", &self.cluster, writer, move |_| {
                this.refresh(&engine)
            })
        });
    }

    fn update(&self, sql: &mut dyn Reader) -> Result<(), Error> {
        let (cache, mut cached_cursor) = (&self.hub.channels, self.cursor.lock());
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
        &self,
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
        self.hub
            .channels
            .set_metadata(&name, metadata, deleted_version, Now::read());
    }
}
