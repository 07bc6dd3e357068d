//! Discovery through the database: registers this server, and follows the others and the cluster secret.

use crate::cluster::sealed::KeyRing;
use crate::cluster::shell::Shell;
use crate::cluster::Member;
use crate::rt;
use crate::store::Store;
use hubbub_hub::quota::Tenant;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::peers::{self, Peer};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// How often the registry is read. A new server does not wait for this: its first packet causes a read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two reads, whatever packets arrive.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// How often a server renews its row. One that is alone does not, so that an idle hub writes nothing.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// How long a run stays admitted after its row has gone. Its last packets follow the deletion, and a restored backup
/// lacks the rows of running servers until they register again.
const GRACE: Duration = Duration::from_secs(600);

/// This server's registration, and its view of the others.
pub struct Registry {
    store: Arc<Store>,
    keys: KeyRing,
    own: Peer,
    /// The other servers, as of the last read.
    others: Vec<Peer>,
    /// When each run was last registered.
    last_seen: HashMap<Uuid, Instant>,
    is_registered: bool,
}

impl Registry {
    /// Registers a server, and reads the secret and the other servers.
    ///
    /// # Errors
    /// `storage` if the database cannot be read. If it cannot be written, [`Registry::run`] retries.
    pub async fn join(store: Arc<Store>, cluster: &str, me: &Member) -> Result<Registry, Refusal> {
        let own = Peer {
            id: me.id.to_string(),
            name: me.name.clone(),
            address: me.peer_addr.to_string(),
            renewed_ms: 0,
        };
        // The first read replaces this secret.
        let keys = KeyRing::new(cluster, &[crate::access::new_token()?]);
        let mut registry = Registry {
            store,
            keys,
            own,
            others: Vec::new(),
            last_seen: HashMap::new(),
            is_registered: false,
        };

        // In this order, of two servers that start together at least one sees the other.
        registry.register(false).await;
        registry.read().await?;
        Ok(registry)
    }

    /// Returns the keys, which follow the database.
    pub fn keys(&self) -> KeyRing {
        self.keys.clone()
    }

    /// Returns the run ids of the other registered servers.
    pub fn others(&self) -> Vec<String> {
        self.others.iter().map(|peer| peer.id.clone()).collect()
    }

    /// Contacts the registered servers and keeps the registration alive, until the server drains.
    pub async fn run(mut self, shell: Arc<Shell>) {
        let mut next_renewal = Instant::now() + RENEW_INTERVAL;
        let mut unregistered = shell.unregistered.listen();
        while !shell.hub.is_draining() {
            for peer in &self.others {
                if let Ok(address) = peer.address.parse() {
                    shell.look_at(address);
                }
            }

            let is_due = next_renewal <= Instant::now();
            if is_due {
                next_renewal = Instant::now() + RENEW_INTERVAL;
            }
            if !self.is_registered || is_due && !self.others.is_empty() {
                // A write may block for seconds, and new servers must be admitted meanwhile.
                rt::before(Instant::now() + MIN_INTERVAL, self.register(self.is_registered)).await;
            }

            rt::sleep(MIN_INTERVAL).await;
            rt::before(Instant::now() + POLL_INTERVAL, unregistered).await;
            unregistered = shell.unregistered.listen();
            let before = self.others.clone();
            if self.read().await.is_ok() {
                shell.registry_read.notify(usize::MAX);
                self.warn_of_unlinked(&before, &shell);
            }
        }
    }

    async fn register(&self, expires_others: bool) {
        let own = self.own.clone();
        // Failures are logged by the store.
        let _ = self
            .store
            .transact_relaxed(move |sql| {
                peers::register(sql, &own)?;
                if expires_others {
                    peers::expire(sql)?;
                }
                Ok(())
            })
            .await;
    }

    async fn read(&mut self) -> Result<(), Refusal> {
        let query =
            self.store.query(Tenant::default().id, |sql| Ok((peers::list(sql)?, peers::secrets(sql)?)));
        let (mut rows, secrets) = query.await?;

        let now = Instant::now();
        self.last_seen.extend(rows.iter().filter_map(|peer| Some((peer.id.parse::<Uuid>().ok()?, now))));
        self.last_seen.retain(|_, at| now.duration_since(*at) < GRACE);
        self.keys.update(&secrets, self.last_seen.keys().copied().collect());

        self.is_registered = rows.iter().any(|peer| peer.id == self.own.id);
        rows.retain(|peer| peer.id != self.own.id);
        self.others = rows;
        Ok(())
    }

    /// Logs the servers that have just renewed their rows, and so are running, but have no link to this one.
    fn warn_of_unlinked(&self, before: &[Peer], shell: &Shell) {
        for peer in &self.others {
            let has_renewed = before.iter().any(|old| old.id == peer.id && old.renewed_ms != peer.renewed_ms);
            if has_renewed && peer.id.parse().is_ok_and(|id| shell.servers.peers.of(id).is_none()) {
                log::warn!(
                    server = peer.name.as_str(), addr = peer.address.as_str();
                    "a server uses the same database but has no link to this one: give both the same --cluster, and a \
                     --peer-listen address that the other can reach over UDP and TCP"
                );
            }
        }
    }
}

/// Queues the deletion of a server's row. Call it when the server has left the cluster.
pub fn unregister(store: &Store, run: Uuid) {
    drop(store.transact_relaxed(move |sql| peers::unregister(sql, &run.to_string())));
}
