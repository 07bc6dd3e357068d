//! Commits changes to channel metadata, and keeps this server's cache in step with the database.

use super::poller::SYNC_TIMEOUT;
use super::{Barrier, Engine, Hint};
use crate::cluster::ServerManager;
use crate::net::writer::Writer;
use crate::rt;
use crate::store::{from_stored_retention, stored_rules};
use hubbub_hub::quota::{Quotas, Resource, Tenant};
use hubbub_hub::{Hub, Now, Topic};
use hubbub_shared::refusal::ProtocolError;
use hubbub_store::repository::channels::{self, Metadata, StoredChannel};
use hubbub_store::repository::FeedCursor;
use hubbub_store::{Error, Reader, Sql};
use parking_lot::Mutex;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// A change to one channel.
pub enum ChannelChange {
    /// Replaces its settings.
    Put(Metadata),
    /// Deletes it, with everything that belongs to it.
    Delete,
}

/// Connects a server's channels with their metadata in the database.
pub struct ChannelSync {
    hub: Arc<Hub>,
    cluster: Arc<ServerManager>,
    quotas: Arc<Quotas>,
    /// How far the cache has followed the database, once it is loaded. Locked while the cache is updated.
    cursor: Mutex<Option<FeedCursor>>,
    /// Makes the linked servers update their caches.
    barrier: OnceLock<Arc<Barrier>>,
}

impl ChannelSync {
    /// Creates it for the channels of `hub`. The first [`ChannelSync::refresh`] loads the cache.
    pub fn new(hub: Arc<Hub>, cluster: Arc<ServerManager>, quotas: Arc<Quotas>) -> ChannelSync {
        ChannelSync { hub, cluster, quotas, cursor: Mutex::default(), barrier: OnceLock::new() }
    }

    /// Commits the change that `plan` returns for the stored state of a channel, and returns that earlier state.
    ///
    /// `plan` runs several times, the last time while the channel is locked. The future completes when this server has
    /// applied the change, and the others have done so or timed out. The reads are charged to `tenant`.
    ///
    /// # Errors
    /// The refusal of `plan`, or `storage`.
    pub async fn commit(
        self: Arc<Self>,
        engine: Engine,
        tenant: u64,
        name: String,
        plan: impl Fn(&mut dyn Sql, &StoredChannel) -> Result<Result<ChannelChange, ProtocolError>, Error>
            + Send
            + Sync
            + 'static,
    ) -> Result<StoredChannel, ProtocolError> {
        let channel = name.clone();
        let plan = Arc::new(move |sql: &mut dyn Sql| {
            let previous = channels::get(sql, &channel)?;
            Ok(plan(sql, &previous)?.map(|change| (previous, change)))
        });
        // A dry run, so that a refused command takes no lock. On PostgreSQL, locking a channel creates its row.
        let dry_run = plan.clone();
        engine.store.query(tenant, move |sql| dry_run(sql)).await??;

        let transaction = engine.store.transact_channels(vec![name.clone()], move |sql| {
            // Staged messages count as use.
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
                engine.hints.announce(Hint::Retained);
                true
            }
        };
        if affects_messages {
            engine.store.request_cleanup();
        }

        let deadline = Instant::now() + SYNC_TIMEOUT;
        let barrier = self.barrier.get().expect("a server with an engine has started it");
        futures::join!(self.refresh(&engine), barrier.wait(SYNC_TIMEOUT)).0?;
        if affects_messages && !self.cluster.all_targets().missing.is_empty() {
            rt::sleep(deadline.saturating_duration_since(Instant::now())).await;
        }
        Ok(previous)
    }

    /// Updates the cache from the database. The future fails with `storage`.
    pub fn refresh(
        self: &Arc<Self>,
        engine: &Engine,
    ) -> impl Future<Output = Result<(), ProtocolError>> + Send + 'static {
        let this = self.clone();
        engine.store.query(Tenant::default().id, move |sql| this.update(sql))
    }

    /// Starts to apply the changes of other servers: at once if they are linked, and otherwise by polling. Call it before
    /// the first link and the first [`ChannelSync::commit`].
    pub fn start(self: &Arc<Self>, engine: &Engine, writer: &Arc<Writer>) {
        let (this, engine) = (self.clone(), engine.clone());
        self.barrier.get_or_init(|| {
            Barrier::for_cache("channels", &self.cluster, writer, move |_| this.refresh(&engine))
        });
    }

    fn update(&self, sql: &mut dyn Reader) -> Result<(), Error> {
        let (cache, mut cached) = (&self.hub.channels, self.cursor.lock());
        // The cursor is read first: rows that are newer are applied again the next time.
        let cursor = channels::cursor(sql)?;
        if *cached == Some(cursor) {
            return Ok(());
        }

        cache.metadata.set_stored_rules(stored_rules(sql)?);
        cache.set_metadata_version(cursor.version);
        match *cached {
            Some(cached) if cursor.continues(cached) => {
                channels::changed_after(sql, cached.version)?
                    .into_iter()
                    .for_each(|channel| self.apply(channel));
            }
            // The server starts, or the database may have lost commits and used their versions again.
            _ => {
                let mut stale = cache.metadata.names();
                channels::for_each(sql, |channel| {
                    stale.remove(channel.name.as_str());
                    self.apply(channel);
                })?;
                for name in stale {
                    self.apply(StoredChannel { name: name.into(), ..StoredChannel::default() });
                }
            }
        }
        *cached = Some(cursor);
        Ok(())
    }

    fn apply(&self, StoredChannel { name, metadata, deleted_version, .. }: StoredChannel) {
        let tenant = metadata.tenant.as_deref().and_then(Tenant::parse).unwrap_or_default();
        let metadata = hubbub_hub::Metadata {
            is_permanent: metadata.is_permanent,
            topic: metadata.topic.map(|channels::Topic { text, by, at_ms }| Topic { text, by, at_ms }),
            retention: metadata.retention.map(from_stored_retention),
            lease: self.quotas.record_shared(tenant, Resource::Channels, &name),
        };
        self.hub.channels.set_metadata(&name, metadata, deleted_version, Now::read());
    }
}
