//! Synchronizes the messages of conversations between the servers' caches and the database.
//!
//! Messages of non-durable channels reach the database with a delay, so a command that reads or
//! changes them there first asks all servers to flush. In the other direction, each server follows
//! the edits and deletions in the database, and passes them on to its history cache and its
//! subscribers. It also tells them when a whole channel is deleted.

use futures::FutureExt;
use futures::future::join_all;
use futures::lock::Mutex;
use hubbub_broker::SubscriberSet;
use hubbub_broker::quota::Tenant;
use hubbub_cluster::ClusterView;
use hubbub_cluster::follower::Follower;
use hubbub_cluster::rpc::{Procedure, Rpc};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::clock;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::names::direct::TOPIC_CHANNEL_PREFIX;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::Message;
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::messages::amendments;
use hubbub_store::messages::convert::to_message;
use hubbub_store::{ALL_CHANNELS, Store};
use hubbub_store::{Error, Reader};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a server tries to flush the channels that a command names.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server tries to flush all channels.
const FULL_FLUSH_TIMEOUT: Duration = POLL_INTERVAL;
/// How much longer than these timeouts a command waits for a peer's response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(250);
/// The maximum number of channels in one flush request.
const MAX_FLUSH_NAMES: usize = 200;
/// The number of amended messages that are read at once.
const PAGE_SIZE: usize = 16;

/// Saves the messages of the channels that match some patterns. Returns whether all were saved.
const FLUSH: Procedure<Vec<String>, bool> = Procedure::new("flush");
/// Tells the subscribers of a channel that it was deleted.
const DELETED: Procedure<String, ()> = Procedure::new("deleted");

/// Flushes messages on all servers, and applies the edits and deletions in the database to this
/// server.
pub(crate) struct Conversations {
    store: Arc<Store>,
    writer: Arc<SocketWriter>,
    cluster: Arc<ClusterView>,
    /// The version of the last amendment that was applied. Locked while amendments are applied.
    version: Mutex<i64>,
    rpc: Rpc,
    amendments: Follower,
}

impl Conversations {
    pub(crate) fn new(
        cluster: Arc<ClusterView>,
        store: Arc<Store>,
        writer: Arc<SocketWriter>,
    ) -> Conversations {
        Conversations {
            rpc: Rpc::new(&cluster, &writer),
            amendments: Follower::new("amendments", &cluster, &writer),
            version: Mutex::new(0),
            store,
            writer,
            cluster,
        }
    }

    /// Starts serving the requests of peers and following amendments. Must be called before the
    /// first peer or client connects.
    ///
    /// # Errors
    /// `storage` if the database cannot be read.
    pub(crate) async fn start(self: &Arc<Self>) -> Result<(), ProtocolError> {
        let cursor = self.store.query(Tenant::default().id, amendments::cursor);
        *self.version.lock().await = cursor.await?.version;

        let store = self.store.clone();
        self.rpc.serve(&FLUSH, move |patterns| {
            flush_local(&store, &patterns).map(Ok)
        });
        let conversations = Arc::downgrade(self);
        self.rpc.serve(&DELETED, move |channel| {
            let conversations = conversations.upgrade();
            async move {
                if let Some(this) = conversations {
                    this.notify(&channel, Outgoing::Deleted(&channel)).await;
                }
                Ok(())
            }
        });
        self.amendments
            .start(self, |this, _| async move { this.apply_amendments().await });
        Ok(())
    }

    /// Makes all servers save the messages that they have accepted for `channels`, ahead of any
    /// backlog. This costs nothing on a server that has no such messages. A pattern among the
    /// channels also flushes the backlog, as far as time allows.
    ///
    /// # Errors
    /// `storage` if a server fails to save them in time. The journal of a peer that does not respond
    /// is recovered instead.
    pub(crate) async fn flush_channels(&self, channels: Vec<String>) -> Result<(), ProtocolError> {
        let flushes = channels
            .chunks(MAX_FLUSH_NAMES)
            .map(|names| self.flush_all_servers(names.to_vec()));
        if join_all(flushes).await.contains(&false) {
            let message = "the newest messages are not in the database yet; try again";
            return Err(ProtocolError::new(Code::Storage, message));
        }
        Ok(())
    }

    /// Waits until all servers have applied the committed amendments.
    pub(crate) async fn propagate(&self) {
        // If this server cannot read the change now, its next poll applies it.
        let _ = self.amendments.propagate(self.apply_amendments()).await;
    }

    /// Tells the subscribers of a channel, on all servers, that it was deleted. Also propagates the
    /// amendments of the messages that were derived from it.
    pub(crate) async fn announce_deletion(&self, channel: &str) {
        let peers = self.cluster.peers.all().into();
        let name = channel.to_owned();
        futures::join!(
            self.rpc.gather(&DELETED, &name, peers, POLL_INTERVAL),
            self.notify(channel, Outgoing::Deleted(channel)),
            self.propagate(),
        );
    }

    /// Returns `false` if a server reports that it has not saved all messages in `patterns`.
    async fn flush_all_servers(&self, patterns: Vec<String>) -> bool {
        let timeout = flush_timeout(&patterns) + RESPONSE_MARGIN;
        let peers = self.cluster.peers.all().into();
        let remote = self.rpc.gather(&FLUSH, &patterns, peers, timeout);
        let (is_saved, remote) = futures::join!(flush_local(&self.store, &patterns), remote);
        if !is_saved || remote.results.contains(&false) {
            return false;
        }
        let recovery = self.store.recover_journals(&remote.origins);
        let recovered = rt::timeout_at(clock::now() + FLUSH_TIMEOUT, recovery).await;
        recovered.is_some_and(|result| result.is_ok())
    }

    async fn apply_amendments(&self) -> Result<(), ProtocolError> {
        let mut version = self.version.lock().await;
        loop {
            let after = *version;
            let read = move |sql: &mut dyn Reader| read_page(sql, after);
            let (messages, end, has_more) = self.store.query(Tenant::default().id, read).await?;
            if !messages.is_empty() {
                self.store.purge_journal();
            }
            for message in &messages {
                self.apply(message).await;
            }
            *version = end;
            if !has_more {
                return Ok(());
            }
        }
    }

    async fn apply(&self, message: &Message) {
        let writer = &self.writer;
        writer.input_gate.wait().await;
        let broker = &writer.broker;
        let name = &message.channel;
        // Only the server that accepted a message caches it.
        if message.origin == broker.origin
            && let Some(channel) = broker.channels.find(name)
        {
            channel.invalidate_history(message.seq);
        }

        self.notify(name, Outgoing::Amended(message)).await;
    }

    /// Sends an event to this server's subscribers of the channel `name`.
    async fn notify(&self, name: &str, event: Outgoing<'_>) {
        let writer = &self.writer;
        let broker = &writer.broker;
        let mut sets = broker.channels.subscriber_sets(name).unwrap_or_default();
        // No rule lets anybody read a private topic. Its subscribers have presented its secret name.
        let is_topic = name.starts_with(TOPIC_CHANNEL_PREFIX);
        if is_topic {
            sets.retain(|set| matches!(set, SubscriberSet::Channel(_)));
        }
        let mut clients: Vec<_> = sets
            .iter()
            .flat_map(|set| set.clients(usize::MAX))
            .collect();
        let mut seen = HashSet::new();
        clients.retain(|client| seen.insert(client.key));

        let access = &self.cluster.access;
        let mut turn = writer.turn();
        for client in clients {
            turn.yield_if_needed().await;
            let login = client.login();
            let login = login.as_deref();
            if is_topic || access.allows(login, Permission::Read, SubjectKind::Channel, name) {
                broker.send(&client, &event, 0, &mut turn);
            }
        }
        turn.finish().await;
    }
}

/// Flushes this server's messages. Resolves to `false` if that fails or times out.
fn flush_local(store: &Store, patterns: &[String]) -> impl Future<Output = bool> + Send + use<> {
    let deadline = clock::now() + flush_timeout(patterns);
    rt::timeout_at(deadline, store.flush(patterns)).map(|is_saved| is_saved == Some(true))
}

fn flush_timeout(patterns: &[String]) -> Duration {
    if patterns == [ALL_CHANNELS] {
        FULL_FLUSH_TIMEOUT
    } else {
        FLUSH_TIMEOUT
    }
}

/// Returns the current form of the next messages that were amended after `version`, the version
/// from which to continue, and whether there may be more.
fn read_page(sql: &mut dyn Reader, version: i64) -> Result<(Vec<Message>, i64, bool), Error> {
    // The latest version is lower than `version` if the database was restored from a backup.
    let latest = amendments::cursor(sql)?.version;
    if latest <= version {
        return Ok((Vec::new(), latest, false));
    }

    let page = amendments::after(sql, version, PAGE_SIZE)?;
    let mut messages = Vec::new();
    for amendment in &page {
        let stored = amendments::get(sql, &amendment.channel, amendment.id)?;
        for (name, record) in stored.iter() {
            messages.extend(to_message(name, &record));
        }
    }
    let end = page.last().map_or(latest, |last| last.version);
    Ok((messages, end, end < latest))
}
