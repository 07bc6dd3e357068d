//! Commits access control changes and keeps this server's ACL cache in sync with the database.
//!
//! A change reaches all servers before its reply. A server that was suspended meanwhile reloads its
//! ACLs before it reads more input.

use super::db::acl::{self, LastUse, SecretName, SecretUse};
use super::db::logins::{self, PasswordLogin};
use crate::context::Server;
use futures::channel::oneshot;
use hubbub_auth::records::AclChanges;
use hubbub_auth::{AccessControl, token_id_and_hash};
use hubbub_broker::quota::{Tenant, network};
use hubbub_cluster::ClusterView;
use hubbub_cluster::follower::{Follower, RefreshTrigger, SYNC_TIMEOUT};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Store;
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::{Error, HubLock};
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a change waits for this server's earlier changes to commit. After that, the database is
/// presumed unavailable.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the input gate stays open after each renewal. This is less than [`SYNC_TIMEOUT`], so a
/// server that was suspended while a commit waited for it finds its gate closed.
const GATE_TIMEOUT: Duration = Duration::from_millis(1_750);
/// Minimum time between two writes of the same secret's use from one network, in milliseconds.
const USE_INTERVAL_MS: i64 = 60_000;
/// The number of different rejected secrets that a server remembers until it looks them up.
const MAX_REJECTED: usize = 10_000;

/// Synchronizes a server's [`AccessControl`] cache with the database.
pub struct AclSync {
    cluster: Arc<ClusterView>,
    store: Arc<Store>,
    /// Serializes cache updates. A commit holds this lock until its change is in the cache.
    ///
    /// The guarded flag is `true` while database reads are failing, so that the failure is logged
    /// only once.
    update_lock: rt::Mutex<bool>,
    /// Commits that are waiting for connected clients to be re-authorized.
    enforcement_waiters: Mutex<Vec<oneshot::Sender<()>>>,
    /// Makes peers refresh their caches and re-authorize their clients.
    follower: Follower,
    uses: Mutex<SecretUses>,
}

/// The tokens and ping keys that clients have presented to this server, by the ID that
/// [`token_id_and_hash`] derives from them, and the passwords.
#[derive(Default)]
struct SecretUses {
    /// The uses within [`USE_INTERVAL_MS`], by ID and network.
    recent: HashMap<(String, Option<IpAddr>), LastUse>,
    unsaved: Vec<SecretUse>,
    unsaved_passwords: Vec<PasswordLogin>,
    rejected: HashSet<String>,
}

impl SecretUses {
    /// Remembers a use. Returns `false` if there has been a recent one from the same network.
    fn insert(&mut self, id: String, at: Timestamp, addr: Option<IpAddr>) -> bool {
        let Entry::Vacant(entry) = self.recent.entry((id, addr.map(network))) else {
            return false;
        };
        let addr = addr.map(|addr| addr.to_string());
        entry.insert(LastUse { at, addr });
        true
    }
}

impl AclSync {
    /// Creates a synchronizer for the ACL cache of `cluster`. Updates begin with
    /// [`AclSync::start`].
    pub fn new(
        cluster: Arc<ClusterView>,
        store: Arc<Store>,
        writer: &Arc<SocketWriter>,
    ) -> AclSync {
        AclSync {
            follower: Follower::new("acl", &cluster, writer),
            store,
            cluster,
            update_lock: rt::Mutex::new(false),
            enforcement_waiters: Mutex::default(),
            uses: Mutex::default(),
        }
    }

    /// Commits the changes returned by `plan`, and deletes the tokens that these changes revoke.
    ///
    /// `plan` runs on the database writer thread, possibly more than once. While it runs, the cache
    /// is up to date and no other server can change the ACLs. `write` then stores the changes in
    /// the same transaction. `on_commit` receives its output just before the cache is updated.
    ///
    /// The future completes once this server has re-authorized its clients and each peer has done
    /// so or timed out. It must not be canceled.
    ///
    /// # Errors
    ///
    /// Returns the error from `plan`, or `storage` if the commit fails.
    pub async fn commit<T: Send + 'static>(
        &self,
        mut plan: impl FnMut(&AccessControl) -> Result<AclChanges, ProtocolError> + Send + 'static,
        write: impl Fn(&mut dyn HubLock, &AclChanges) -> Result<(i64, T), Error> + Send + 'static,
        on_commit: impl FnOnce(&AclChanges, &T),
    ) -> Result<T, ProtocolError> {
        let deadline = clock::now() + QUEUE_TIMEOUT;
        let Some(guard) = rt::timeout_at(deadline, self.update_lock.lock()).await else {
            let message = "the database is not accepting writes; try again later";
            return Err(ProtocolError::new(Code::Storage, message));
        };

        let access = self.cluster.access.clone();
        let transaction = self.store.transact_acl(
            move |sql| {
                let sql = sql.lock_hub()?;
                acl::refresh_locked(sql, &access)?;
                let mut changes = plan(&access)?;
                access.cache().cascade(&mut changes);
                let (version, output) = write(sql, &changes)?;
                Ok((version, output, changes))
            },
            |(.., changes)| changes.affects_acl() || changes.revokes_token(),
        );
        let (version, output, changes) = transaction.await?;
        on_commit(&changes, &output);
        self.cluster.access.apply(version, changes);
        drop(guard);

        futures::join!(
            self.follower.refresh_peers(),
            self.await_local_enforcement()
        );
        Ok(output)
    }

    /// Updates the cache from the database. Fails with `storage` if it cannot be read.
    pub async fn refresh(&self) -> Result<(), ProtocolError> {
        let mut is_failing = self.update_lock.lock().await;
        let access = self.cluster.access.clone();
        let refreshed = self.store.query(Tenant::default().id, move |sql| {
            Ok(acl::refresh(sql, &access))
        });
        let result = refreshed.await?;
        let was_failing = std::mem::replace(&mut *is_failing, result.is_err());
        let Err(error) = result else { return Ok(()) };
        if !was_failing {
            log::warn!("cannot read accounts and rules; using the cached ones: {error}");
        }
        let message = "cannot read accounts and rules";
        Err(ProtocolError::new(Code::Storage, message))
    }

    /// Starts applying the changes that other servers make. Changes by connected peers are applied
    /// immediately, and all others at the next database poll.
    ///
    /// Must be called before the first peer connects.
    pub fn start(self: &Arc<Self>, server: &Arc<Server>) {
        rt::spawn(self.clone().keep_gate_open(server.clone()));
        self.follower.start(self, AclSync::handle_refresh);
    }

    /// Takes the senders of commits that are waiting for re-authorization. Dropping them resumes
    /// the commits.
    pub fn take_enforcement_waiters(&self) -> Vec<oneshot::Sender<()>> {
        std::mem::take(&mut self.enforcement_waiters.lock())
    }

    /// Records a use of the token or ping key with this ID, unless one was recorded recently. `name`
    /// returns [`SecretUse::name`].
    pub fn record_use(
        &self,
        id: &str,
        at: Timestamp,
        addr: Option<IpAddr>,
        name: impl FnOnce() -> Option<SecretName>,
    ) {
        let mut uses = self.uses.lock();
        if uses.insert(id.to_owned(), at, addr) {
            let (id, name) = (id.to_owned(), name());
            uses.unsaved.push(SecretUse { id, at, addr, name });
        }
    }

    /// Like [`AclSync::record_use`], for the password of the account with this case-folded name.
    pub fn record_password_use(&self, account: &str, protocol: &str, at: Timestamp, addr: IpAddr) {
        let mut uses = self.uses.lock();
        if uses.insert(format!("{account} {protocol}"), at, Some(addr)) {
            uses.unsaved_passwords.push(PasswordLogin {
                account: account.to_owned(),
                protocol: protocol.to_owned(),
                addr: addr.to_string(),
                at,
            });
        }
    }

    /// Records that a client has presented a token or a ping key that does not work.
    pub fn record_rejection(&self, secret: &str) {
        let rejected = &mut self.uses.lock().rejected;
        if rejected.len() < MAX_REJECTED {
            rejected.insert(token_id_and_hash(secret.trim()).0);
        }
    }

    /// Returns the ID and the name of each secret that was rejected since the last call, but has
    /// been in use before. Fails with `storage`.
    pub async fn take_rejected(&self) -> Result<Vec<(String, SecretName)>, ProtocolError> {
        let ids = Vec::from_iter(std::mem::take(&mut self.uses.lock().rejected));
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        // Unlike a query, a transaction runs after this write.
        self.save_uses();
        self.store
            .transact_without_fsync(move |sql| acl::record_rejections(sql, &ids))
            .await
    }

    /// Queues unsaved last-used times for the database writer. They are lost if the write fails.
    pub fn save_uses(&self) {
        let mut uses = self.uses.lock();
        let now = clock::timestamp();
        uses.recent
            .retain(|_, used| now.ms_since(used.at).abs() < USE_INTERVAL_MS);
        let unsaved = std::mem::take(&mut uses.unsaved);
        let passwords = std::mem::take(&mut uses.unsaved_passwords);
        if !unsaved.is_empty() || !passwords.is_empty() {
            drop(self.store.transact_without_fsync(move |sql| {
                let sql = sql.lock_hub()?;
                acl::save_uses(sql, &unsaved)?;
                logins::save_password_logins(sql, &passwords)
            }));
        }
    }

    /// Returns the last use of each token by ID, optionally for one account only. While the
    /// database is unavailable, returns only this server's recent uses.
    pub async fn token_last_used(
        &self,
        tenant_id: u64,
        account: Option<String>,
    ) -> HashMap<String, LastUse> {
        let stored = self.store.query(tenant_id, move |sql| {
            acl::token_uses(sql, account.as_deref())
        });
        let stored = rt::timeout_at(clock::now() + SYNC_TIMEOUT, stored).await;
        let mut uses = stored.and_then(Result::ok).unwrap_or_default();
        for ((id, _), recent) in &self.uses.lock().recent {
            let latest = uses.entry(id.clone()).or_default();
            if recent.at > latest.at {
                latest.clone_from(recent);
            }
        }
        uses
    }

    /// Returns the account that set each `rule/GRANTEE/SUBJECT` and `ban/TARGET`, or nothing while
    /// the database is unavailable.
    pub async fn authors(&self, tenant_id: u64) -> BTreeMap<String, String> {
        let stored = self.store.query(tenant_id, |sql| acl::authors(sql));
        let stored = rt::timeout_at(clock::now() + SYNC_TIMEOUT, stored).await;
        stored.and_then(Result::ok).unwrap_or_default()
    }

    /// Waits until this server has re-authorized its connected clients.
    async fn await_local_enforcement(&self) {
        let (sender, receiver) = oneshot::channel();
        self.enforcement_waiters.lock().push(sender);
        self.cluster.access.changed.notify(usize::MAX);
        let _ = receiver.await;
    }

    /// Renews the input gate and saves the last-used times periodically. If the gate has closed, this
    /// server may have missed a change, and first catches up. If the database does not respond in
    /// time, the cached ACLs apply.
    async fn keep_gate_open(self: Arc<Self>, server: Arc<Server>) {
        let writer = &server.writer;
        loop {
            let mut now = clock::wall();
            if writer.input_gate.is_closed(now) {
                let (done, caught_up) = oneshot::channel();
                let refresh = self.clone().handle_refresh(RefreshTrigger::Hint);
                let keys = server.clone().catch_up_with_keys();
                // A refresh must not be canceled, so it runs in a task of its own.
                rt::spawn(async move { drop(done.send(futures::join!(refresh, keys))) });
                rt::timeout_at(clock::now() + SYNC_TIMEOUT, caught_up).await;
                now = clock::wall();
            }
            writer.input_gate.open_until(now + GATE_TIMEOUT);
            self.save_uses();
            rt::tick(POLL_INTERVAL).await;
        }
    }

    async fn handle_refresh(self: Arc<Self>, trigger: RefreshTrigger) -> Result<(), ProtocolError> {
        self.refresh().await?;
        if trigger == RefreshTrigger::Hint {
            self.await_local_enforcement().await;
        }
        Ok(())
    }
}
