//! The registry of connected clients, indexed by name.
//!
//! Several connections may share a name if they have the same [`Owner`](crate::Owner).

use crate::client::{Client, ClosedClient};
use crate::outbox::format::Format;
use crate::outbox::stream::Stream;
use crate::time::{Now, seconds};
use dashmap::DashMap;
use dashmap::mapref::entry::Entry;
use hubbub_shared::names::ANONYMOUS_PREFIX;
use hubbub_shared::names::{ClientName, fold_case};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_CLOSED_CLIENTS;
use hubbub_shared::protocol::reply::ClientInfo;
use parking_lot::Mutex;
use smallvec::{SmallVec, smallvec};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Maximum number of subscriptions listed in the record of a closed connection. Bounds the memory
/// used by these records.
const MAX_CLOSED_CHANNELS: usize = 16;

/// Generates a name for a client that has not chosen one. The name may already be in use.
pub fn random_name() -> Option<ClientName> {
    let number = fastrand::u32(..1 << 24);
    ClientName::parse(&format!("{ANONYMOUS_PREFIX}{number:06x}")).ok()
}

/// The connections that share a name, in the order in which they claimed it.
type NamedClients = SmallVec<[Arc<Client>; 1]>;

/// Tracks connected clients and recently closed connections.
pub struct ClientManager {
    by_name: DashMap<Arc<str>, NamedClients, foldhash::fast::RandomState>,
    client_count: AtomicUsize,
    next_key: AtomicU64,
    version: AtomicU64,
    closed: Mutex<VecDeque<Arc<ClientInfo>>>,
    max_queue: usize,
}

impl ClientManager {
    pub fn new(max_queue: usize) -> Self {
        ClientManager {
            by_name: DashMap::default(),
            client_count: AtomicUsize::new(0),
            next_key: AtomicU64::new(1),
            version: AtomicU64::new(0),
            closed: Mutex::new(VecDeque::new()),
            max_queue,
        }
    }

    /// Registers a new client under a unique generated name.
    pub fn open(
        &self,
        addr: SocketAddr,
        stream: Option<Box<dyn Stream>>,
        format: &'static Format,
        now: Now,
    ) -> Arc<Client> {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        loop {
            let Some(name) = random_name() else {
                continue;
            };
            if let Entry::Vacant(vacant) = self.by_name.entry(name.folded()) {
                let client = Client::new(key, name, addr, stream, format, self.max_queue, now);
                let client = Arc::new(client);
                vacant.insert(smallvec![client.clone()]);
                self.client_count.fetch_add(1, Ordering::Relaxed);
                return client;
            }
        }
    }

    /// Creates a client that has no connection and is not registered. It cannot queue output, so
    /// each of its subscriptions must have a [`Handler`](crate::Handler).
    pub fn detached(&self, name: ClientName, format: &'static Format, now: Now) -> Arc<Client> {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        let addr = SocketAddr::from(([0; 4], 0));
        Arc::new(Client::new(key, name, addr, None, format, 0, now))
    }

    /// Renames a client.
    ///
    /// Set `is_reserved` if the name is reserved for the client's account. The rename then succeeds
    /// even if the name is in use.
    ///
    /// # Errors
    /// `name-taken` if a client with a different owner uses the name.
    pub fn rename(
        &self,
        client: &Arc<Client>,
        name: ClientName,
        is_reserved: bool,
    ) -> Result<(), ProtocolError> {
        let old = client.name();
        if old.folded() != name.folded() {
            let owner = client.owner();
            let mut connections = self.by_name.entry(name.folded()).or_default();
            // Skip closed clients, which are about to be removed.
            let latest = connections.iter().rfind(|other| !other.is_closed());
            if !is_reserved && latest.is_some_and(|latest| latest.owner() != owner) {
                let message =
                    format!("{name} is taken by another user on this server; choose another name");
                return Err(ProtocolError::new(Code::NameTaken, message));
            }
            connections.push(client.clone());
            drop(connections);
            self.unregister_name(client, &old);
        }

        client.set_name(name.clone());
        // If the client was closed concurrently, only its old name was unregistered.
        if client.is_closed() {
            self.unregister_name(client, &name);
        }
        Ok(())
    }

    fn unregister_name(&self, client: &Client, name: &ClientName) {
        self.record_change(client);
        if let Entry::Occupied(mut connections) = self.by_name.entry(name.folded()) {
            connections
                .get_mut()
                .retain(|other| !std::ptr::eq(&**other, client));
            if connections.get().is_empty() {
                connections.remove();
            }
        }
    }

    /// Returns the connections with this name, ignoring case. The connection that claimed the name
    /// last comes first.
    ///
    /// The result includes only connections with the same owner as that one. Owners can differ,
    /// because a client may log in to another account after it has claimed the name.
    pub fn find(&self, name: &str) -> Vec<Arc<Client>> {
        let Some(connections) = self.by_name.get(&*fold_case(name)) else {
            return Vec::new();
        };
        let mut clients: Vec<_> = connections
            .iter()
            .rev()
            .filter(|client| !client.is_closed())
            .cloned()
            .collect();
        drop(connections);
        let owner = clients.first().map(|client| client.owner());
        clients.retain(|client| Some(client.owner()) == owner);
        clients
    }

    pub fn count(&self) -> usize {
        self.client_count.load(Ordering::Relaxed)
    }

    /// Advances [`ClientManager::version`], unless `client` only makes HTTP requests.
    pub fn record_change(&self, client: &Client) {
        if !client.is_plain_http() {
            self.version.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns a number that grows whenever a client is renamed or closed, or sets its welcome text.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// Returns the bytes that are queued for all clients.
    pub fn queued_bytes(&self) -> u64 {
        let queued = |client: &Arc<Client>| client.outbox.queued() as u64;
        let by_name = self.by_name.iter();
        by_name.map(|it| it.iter().map(queued).sum::<u64>()).sum()
    }

    /// Returns all connected clients, oldest first.
    pub fn all(&self) -> Vec<Arc<Client>> {
        let mut clients = Vec::with_capacity(self.count());
        for connections in self.by_name.iter() {
            clients.extend(connections.iter().cloned());
        }
        clients.sort_unstable_by_key(|client| client.key);
        // A client is briefly listed under both names during a rename.
        clients.dedup_by_key(|client| client.key);
        clients
    }

    /// Returns the recently closed connections, newest first.
    pub fn closed(&self) -> Vec<Arc<ClientInfo>> {
        self.closed.lock().iter().rev().cloned().collect()
    }

    /// Unregisters a client and records the closed connection. Returns `None` if it was already
    /// closed.
    pub fn close(
        &self,
        client: &Client,
        reason: &str,
        server: &str,
        now: Now,
    ) -> Option<(ClosedClient, ClientInfo)> {
        if client.is_closed() {
            return None;
        }
        let mut info = client.info(server, now);
        let removed = client.mark_closed()?;
        self.unregister_name(client, &removed.name);
        self.client_count.fetch_sub(1, Ordering::Relaxed);

        info.name = removed.name.to_string();
        info.closed_at = Some(now.wall);
        info.duration_s = seconds(now.since(client.connected));
        info.reason = Some(reason.to_owned());
        info.messages_in = Some(client.messages_in.load(Ordering::Relaxed));
        info.messages_out = Some(client.outbox.messages());
        info.channels.truncate(MAX_CLOSED_CHANNELS);

        let mut closed = self.closed.lock();
        if closed.len() == MAX_CLOSED_CLIENTS {
            closed.pop_front();
        }
        closed.push_back(Arc::new(info.clone()));
        Some((removed, info))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Login;
    use crate::outbox::format::TEXT;
    use hubbub_shared::principal::{AccountId, Credential, Principal};

    fn manager() -> (ClientManager, SocketAddr) {
        (
            ClientManager::new(1000),
            SocketAddr::from(([127, 0, 0, 1], 9)),
        )
    }

    fn name(text: &str) -> ClientName {
        ClientName::parse(text).expect(text)
    }

    /// Connects a client from `ip`, logs it in to `account` if given, and renames it to `new_name`.
    fn connect(
        clients: &ClientManager,
        ip: &str,
        account: Option<&str>,
        new_name: &str,
    ) -> Result<Arc<Client>, Code> {
        let addr = SocketAddr::new(ip.parse().expect("valid address"), 9);
        let client = clients.open(addr, None, &TEXT, Now::read());
        login(&client, account);
        let is_reserved = new_name.eq_ignore_ascii_case("ann");
        clients
            .rename(&client, name(new_name), is_reserved)
            .map_err(|error| error.code)
            .map(|()| client)
    }

    fn login(client: &Client, account: Option<&str>) {
        let principal = account.map_or(Principal::Anonymous, |name| {
            Principal::Account(
                AccountId {
                    name: name.into(),
                    serial: 1,
                },
                Credential::External,
            )
        });
        client.set_login(Arc::new(Login {
            proof: None,
            number: 1,
            principal,
        }));
    }

    fn keys_named(clients: &ClientManager, name: &str) -> Vec<u64> {
        clients.find(name).iter().map(|client| client.key).collect()
    }

    #[test]
    fn only_connections_with_same_owner_share_name() {
        let (clients, _) = manager();
        let bob = connect(&clients, "127.0.0.1", None, "Bob").expect("name is available");
        let second =
            connect(&clients, "::1", None, "bOB").expect("loopback addresses share one owner");
        assert_eq!(keys_named(&clients, "BOB"), [second.key, bob.key]);
        assert_eq!(
            connect(&clients, "192.0.2.1", None, "bob").err(),
            Some(Code::NameTaken)
        );
        assert_eq!(
            connect(&clients, "127.0.0.1", Some("eve"), "bob").err(),
            Some(Code::NameTaken)
        );
        clients
            .rename(&bob, name("BOB"), false)
            .expect("only the case differs");
        clients
            .rename(&bob, name("carl"), false)
            .expect("name is available");
        assert_eq!(keys_named(&clients, "bob"), [second.key]);
        clients.close(&second, "test", "alpha", Now::read());
        connect(&clients, "192.0.2.1", None, "bob").expect("name was released");
        connect(&clients, "::ffff:192.0.2.1", None, "bob")
            .expect("IPv4-mapped address has the same owner");
        assert_eq!((clients.count(), clients.all().len()), (5, 5));
    }

    #[test]
    fn account_connections_share_name_across_addresses() {
        let (clients, _) = manager();
        for ip in ["127.0.0.1", "192.0.2.1", "192.0.2.2"] {
            connect(&clients, ip, Some("deploy"), "backup").expect("same account");
        }
        assert_eq!(clients.find("backup").len(), 3);
        assert_eq!(
            connect(&clients, "192.0.2.1", None, "backup").err(),
            Some(Code::NameTaken)
        );
    }

    #[test]
    fn account_can_always_claim_its_name() {
        let (clients, addr) = manager();
        // This client claimed the name before the account existed.
        let old = clients.open(addr, None, &TEXT, Now::read());
        clients
            .rename(&old, name("ann"), false)
            .expect("name is available");
        let ann = connect(&clients, "192.0.2.1", Some("Ann"), "ann")
            .expect("name is reserved for the account");
        assert_eq!(keys_named(&clients, "ann"), [ann.key]);
        login(&old, Some("Ann"));
        assert_eq!(keys_named(&clients, "ann"), [ann.key, old.key]);
    }

    #[test]
    fn close_during_rename_leaks_no_entry() {
        let (clients, _) = manager();
        let [first, other] =
            [1, 2].map(|_| connect(&clients, "127.0.0.1", None, "bob").expect("name is available"));
        clients.close(&first, "test", "alpha", Now::read());
        clients
            .rename(&first, name("carl"), false)
            .expect("name is available");
        assert_eq!(
            (keys_named(&clients, "carl"), keys_named(&clients, "bob")),
            (vec![], vec![other.key])
        );
        clients.close(&other, "test", "alpha", Now::read());
        assert_eq!((clients.count(), clients.by_name.len()), (0, 0));
    }

    #[test]
    fn closed_list_is_bounded_and_has_no_duplicates() {
        let (clients, addr) = manager();
        for _ in 0..MAX_CLOSED_CLIENTS + 5 {
            let client = clients.open(addr, None, &TEXT, Now::read());
            assert!(
                clients
                    .close(&client, "test", "alpha", Now::read())
                    .is_some()
            );
            assert!(
                clients
                    .close(&client, "again", "alpha", Now::read())
                    .is_none()
            );
        }
        let closed = clients.closed();
        assert_eq!((closed.len(), clients.count()), (MAX_CLOSED_CLIENTS, 0));
        assert!(
            closed
                .iter()
                .all(|info| info.reason.as_deref() == Some("test"))
        );
    }
}
