//! Commits changes to access control, and keeps this server's cache in step with the database.

use super::poller::SYNC_TIMEOUT;
use super::{Barrier, Engine, Hint, RefreshTrigger};
use crate::access::records::Changes;
use crate::access::AccessControl;
use crate::cluster::ServerManager;
use crate::net::writer::Writer;
use crate::rt;
use crate::store::acl;
use futures::channel::oneshot;
use hubbub_hub::quota::Tenant;
use hubbub_hub::Now;
use hubbub_shared::refusal::{Code, ProtocolError};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// How long a change waits for the earlier changes of this server. A guess: the database is down after that.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// A server stores the use of a token once in this time, in milliseconds.
const TOKEN_USE_INTERVAL_MS: i64 = 60_000;

/// Connects a server's [`AccessControl`] with the database.
pub struct AclSync {
    cluster: Arc<ServerManager>,
    /// Held while the cache is updated, and from the start of a change until the cache has it. True while reads fail.
    update_lock: rt::Mutex<bool>,
    /// The changes that wait until connected clients are re-authorized.
    enforcement_waiters: Mutex<Vec<oneshot::Sender<()>>>,
    /// Makes the linked servers update their caches and re-authorize their clients.
    barrier: OnceLock<Arc<Barrier>>,
    token_uses: Mutex<TokenUses>,
}

/// The times at which tokens were used on this server, in milliseconds since the Unix epoch.
#[derive(Default)]
struct TokenUses {
    recent: HashMap<String, i64>,
    unsaved: Vec<(String, i64)>,
}

impl AclSync {
    /// Creates it for the cache of `cluster`. [`AclSync::start`] starts the updates.
    pub fn new(cluster: Arc<ServerManager>) -> AclSync {
        AclSync {
            cluster,
            update_lock: rt::Mutex::new(false),
            enforcement_waiters: Mutex::default(),
            barrier: OnceLock::new(),
            token_uses: Mutex::default(),
        }
    }

    /// Commits the changes that `plan` returns, together with the deletion of the tokens that they revoke.
    ///
    /// `plan` runs on the writer thread, possibly more than once, while the cache equals the database and no other server
    /// can change it. `committed` runs just before the cache is updated. The future completes when this server has
    /// re-authorized its clients, and linked servers have done so or timed out. It must not be cancelled.
    ///
    /// # Errors
    /// The refusal of `plan`, or `storage`.
    pub async fn commit(
        &self,
        engine: &Engine,
        mut plan: impl FnMut(&AccessControl) -> Result<Changes, ProtocolError> + Send + 'static,
        on_commit: impl FnOnce(&Changes),
    ) -> Result<(), ProtocolError> {
        let busy =
            || ProtocolError::new(Code::Storage, "the database does not accept changes right now; try again later");
        let guard = rt::timeout_at(Instant::now() + QUEUE_TIMEOUT, self.update_lock.lock()).await.ok_or_else(busy)?;

        let access = self.cluster.access.clone();
        let transaction = engine.store.transact_acl(
            move |sql| {
                acl::lock(sql, &access)?;
                let mut changes = match plan(&access) {
                    Ok(changes) => changes,
                    Err(error) => return Ok(Err(error)),
                };
                let cache = access.cache();
                cache.revoke_orphans(&mut changes);
                let version = acl::write(sql, &cache, &changes)?;
                Ok(Ok((version, acl::notify_admins(sql, &cache, &changes)?, changes)))
            },
            |output| output.as_ref().is_ok_and(|(.., changes)| changes.has_acl() || changes.revokes_token()),
        );
        let (version, notified, changes) = transaction.await??;
        on_commit(&changes);
        self.cluster.access.apply(version, changes);
        drop(guard);
        notified.into_iter().for_each(|admin| engine.hints.announce(Hint::Inbox(admin)));

        let barrier = self.barrier.get().expect("a server with an engine has started it");
        futures::join!(barrier.wait(self.cluster.peer_timeout.min(SYNC_TIMEOUT)), self.await_local_enforcement());
        Ok(())
    }

    /// Updates the cache from the database.
    ///
    /// # Errors
    /// `storage`.
    pub async fn refresh(&self, engine: &Engine) -> Result<(), ProtocolError> {
        let mut is_failing = self.update_lock.lock().await;
        let access = self.cluster.access.clone();
        let refreshed = engine.store.query(Tenant::default().id, move |sql| Ok(acl::refresh(sql, &access)));
        let error = refreshed.await?.err();
        if let Some(error) = error.as_ref().filter(|_| !*is_failing) {
            log::warn!("cannot read accounts and rules, so the cached ones stay in force: {error}");
        }
        *is_failing = error.is_some();
        error.map_or(Ok(()), |_| Err(ProtocolError::new(Code::Storage, "cannot read accounts and rules")))
    }

    /// Starts to apply the changes of other servers: at once if they are linked, and otherwise by polling. Call it before
    /// the first link and the first [`AclSync::commit`].
    pub fn start(self: &Arc<Self>, engine: &Engine, writer: &Arc<Writer>) {
        let (this, engine) = (self.clone(), engine.clone());
        let refresh = move |trigger| this.clone().handle_refresh(engine.clone(), trigger);
        self.barrier.get_or_init(|| Barrier::for_cache("acl", &self.cluster, writer, refresh));
    }

    /// Takes the changes that wait for re-authorization. Dropping the result lets them continue.
    pub fn take_enforcement_waiters(&self) -> Vec<oneshot::Sender<()>> {
        std::mem::take(&mut self.enforcement_waiters.lock())
    }

    /// Records that a token was used, unless its previous use was recent.
    pub fn record_token_use(&self, id: &str, now_ms: i64) {
        let mut uses = self.token_uses.lock();
        if !uses.recent.contains_key(id) {
            uses.recent.insert(id.to_owned(), now_ms);
            uses.unsaved.push((id.to_owned(), now_ms));
        }
    }

    /// Queues the unsaved uses of tokens for the database writer. They are lost if that fails.
    pub fn save_token_uses(&self, engine: &Engine) {
        let (mut uses, now_ms) = (self.token_uses.lock(), Now::read().unix_ms);
        uses.recent.retain(|_, at_ms| (now_ms - *at_ms).abs() < TOKEN_USE_INTERVAL_MS);
        let unsaved = std::mem::take(&mut uses.unsaved);
        if !unsaved.is_empty() {
            drop(engine.store.transact_relaxed(move |sql| acl::save_token_uses(sql, &unsaved)));
        }
    }

    /// Returns when the tokens of one account or of all were last used, by id. While the database is unavailable, only the
    /// recent uses on this server are known.
    pub async fn last_used(&self, engine: &Engine, tenant: u64, account: Option<String>) -> HashMap<String, i64> {
        let stored = engine.store.query(tenant, move |sql| acl::token_uses(sql, account.as_deref()));
        let stored = rt::timeout_at(Instant::now() + SYNC_TIMEOUT, stored).await;
        let mut uses = stored.and_then(Result::ok).unwrap_or_default();
        for (id, at_ms) in &self.token_uses.lock().recent {
            let latest = uses.entry(id.clone()).or_default();
            *latest = (*latest).max(*at_ms);
        }
        uses
    }

    async fn await_local_enforcement(&self) {
        let (sender, receiver) = oneshot::channel();
        self.enforcement_waiters.lock().push(sender);
        self.cluster.access.changed.notify(usize::MAX);
        let _ = receiver.await;
    }

    async fn handle_refresh(self: Arc<Self>, engine: Engine, trigger: RefreshTrigger) -> Result<(), ProtocolError> {
        self.refresh(&engine).await?;
        match trigger {
            RefreshTrigger::Hint => self.await_local_enforcement().await,
            RefreshTrigger::Poll => self.save_token_uses(&engine),
        }
        Ok(())
    }
}
