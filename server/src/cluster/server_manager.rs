//! This server's view of the cluster: itself, the members known from gossip, and the linked peers. Operations
//! ask here; [`super::shell`] keeps it up to date. Never sends anything itself.

use super::balance::{Balance, OtherServer, Place};
use super::member::{origin, Load, Member};
use super::membership::{State, Traffic};
use super::peers::Peers;
use super::Peer;
use crate::access::Access;
use crate::config::DEFAULT_PEER_TIMEOUT;
use crate::net::tls::Tls;
use crate::services::{Asked, RemoteServer, Services};
use hubbub_hub::{seconds, Batch, Client, Hub, Now, Observer, Owner};
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::reply::{ClientInfo, ServerInfo};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

/// How long after a start without all links there may be servers that gossip does not know yet. A guess.
const DISCOVERY: Duration = Duration::from_secs(60);

/// What gossip says about another server.
#[derive(Debug, Clone)]
pub struct Seen {
    /// The server.
    pub member: Member,
    /// Whether it is alive.
    pub state: State,
    /// Its load.
    pub load: Load,
    /// When it was reported.
    pub told: Now,
}

/// This server and the others that it knows.
pub struct ServerManager {
    /// This server's name.
    pub name: String,
    /// The uuid of this run.
    pub id: Uuid,
    /// Identifies this run in messages: the name and six hex digits of the uuid.
    pub origin: String,
    /// When it started.
    pub started: Now,
    /// Who may do what. All servers share it.
    pub access: Arc<Access>,
    /// The linked servers.
    pub peers: Peers,
    /// How long a command waits for the answers of other servers (`--peer-timeout`).
    pub peer_timeout: Duration,
    /// How clients connect to this server over TLS, if they may.
    pub tls: OnceLock<Arc<Tls>>,
    addrs: Mutex<Addrs>,
    seen: Mutex<Vec<Seen>>,
    balance: Mutex<Balance>,
    /// This server's load at the last heartbeat.
    load: Mutex<Load>,
    /// Gossip bytes received and sent.
    gossip: [AtomicU64; 2],
    /// Whether this server is about to stop and accepts no more clients.
    is_leaving: AtomicBool,
    /// Whether this server began to serve before it was linked with all that it expected.
    pub(super) has_started_unlinked: AtomicBool,
}

#[derive(Default, Clone, Copy)]
struct Addrs {
    client: Option<SocketAddr>,
    peer: Option<SocketAddr>,
}

impl ServerManager {
    /// A server that does not listen yet.
    pub fn new(name: &str, id: Uuid, started: Now, services: Arc<Services>, access: Arc<Access>) -> Self {
        ServerManager {
            name: name.to_owned(),
            id,
            origin: origin(name, id),
            started,
            peers: Peers::new(services, access.clone(), started),
            access,
            peer_timeout: DEFAULT_PEER_TIMEOUT,
            tls: OnceLock::new(),
            addrs: Mutex::default(),
            seen: Mutex::default(),
            balance: Mutex::new(Balance::new(id)),
            load: Mutex::default(),
            gossip: Default::default(),
            is_leaving: AtomicBool::new(false),
            has_started_unlinked: AtomicBool::new(false),
        }
    }

    /// Sets the addresses that this server listens on.
    pub fn serves_at(&self, client: SocketAddr, peer: Option<SocketAddr>) {
        *self.addrs.lock() = Addrs { client: Some(client), peer };
    }

    /// Where clients reach it.
    pub fn client_addr(&self) -> Option<SocketAddr> {
        self.addrs.lock().client
    }

    /// Replaces what gossip says about the other servers.
    pub fn see(&self, seen: Vec<Seen>) {
        *self.seen.lock() = seen;
        self.peers.changed.notify(usize::MAX);
    }

    /// Sets the gossip counters.
    pub fn set_gossip(&self, traffic: Traffic) {
        let [came, went] = &self.gossip;
        came.store(traffic.bytes_in, Ordering::Relaxed);
        went.store(traffic.bytes_out, Ordering::Relaxed);
    }

    /// Gossip bytes received and sent.
    pub fn gossip_bytes(&self) -> (u64, u64) {
        let [came, went] = &self.gossip;
        (came.load(Ordering::Relaxed), went.load(Ordering::Relaxed))
    }

    /// Sets this server's load.
    pub fn set_load(&self, load: Load) {
        *self.load.lock() = load;
    }

    /// Where to redirect a new client that can follow; `None` to keep it here.
    pub fn place(&self, clients: usize) -> Option<Vec<String>> {
        let others = self.others();
        if others.is_empty() {
            return None;
        }
        let own = Load { clients: clients as u32, ..*self.load.lock() };
        match self.balance.lock().place(&own, &others) {
            Place::Stay => None,
            Place::Go(addrs) => Some(addrs),
        }
    }

    /// Where to redirect one client of this server when it stops.
    pub fn away(&self) -> Vec<String> {
        self.balance.lock().away(&self.others())
    }

    fn others(&self) -> Vec<OtherServer> {
        let seen = self.seen.lock();
        let own = self.addrs.lock().peer;
        let alive = seen.iter().filter(|s| s.state == State::Alive && is_reachable(&s.member, own));
        alive.map(|s| OtherServer { id: s.member.id, addr: s.member.client_addr, load: s.load }).collect()
    }

    /// Marks this server as about to stop.
    pub fn prepare_to_leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Whether the server is about to stop.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Microseconds since the start: the clock in heartbeats.
    pub fn clock_us(&self, now: Now) -> u64 {
        self.peers.clock_us(now)
    }

    /// The client addresses of all servers in the cluster, this one's first.
    pub fn client_addrs(&self) -> Vec<String> {
        let others = self.others().into_iter().filter(|s| !s.load.draining).map(|s| s.addr);
        self.client_addr().into_iter().chain(others).map(|addr| addr.to_string()).collect()
    }

    /// The fingerprint of this server's certificate.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.tls.get().map(|tls| tls.fingerprint())
    }

    /// The fingerprints of the linked servers' certificates. One that was changed since then is not among them.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.peers.all().iter().filter_map(|peer| peer.tls).collect()
    }

    /// All linked servers, and the names of live members without a link. For questions to the whole cluster.
    pub fn everyone(&self) -> Asked {
        let peers = self.peers.all();
        let seen = self.seen.lock();
        let there = seen.iter().filter(|s| s.state.is_there());
        let missing = there.filter(|s| !peers.iter().any(|p| p.member.id == s.member.id));
        Asked {
            missing: missing.map(|s| s.member.name.clone()).collect(),
            servers: as_servers(peers),
            look_up: None,
        }
    }

    /// Returns whether a server may be running whose subscriptions are unknown here. One that is down may only be cut off.
    pub fn may_lack_servers(&self, now: Now) -> bool {
        let peers = self.peers.all();
        let is_known = |id| peers.iter().any(|peer| peer.member.id == id && peer.is_confirmed());
        self.has_started_unlinked.load(Ordering::Relaxed) && now.since(self.started) < DISCOVERY
            || self.seen.lock().iter().any(|seen| seen.state != State::Left && !is_known(seen.member.id))
    }

    /// The names of the linked servers that are not about to stop.
    pub fn serving(&self) -> Vec<Arc<str>> {
        let peers = self.peers.all();
        let seen = self.seen.lock();
        let drains =
            |peer: &Peer| seen.iter().any(|seen| seen.member.id == peer.member.id && seen.load.draining);
        peers.iter().filter(|peer| !drains(peer)).map(|peer| peer.name.clone()).collect()
    }

    /// The linked server with this name.
    pub fn linked(&self, name: &str) -> Option<Asked> {
        let mut peers = self.peers.all();
        peers.retain(|peer| peer.name.eq_ignore_ascii_case(name));
        (!peers.is_empty()).then_some(Asked { servers: as_servers(peers), ..Asked::default() })
    }

    /// Where else in the cluster a name is in use, and by whom. Servers without a link are left out if others have one.
    pub fn elsewhere(&self, name: &str) -> Vec<Elsewhere> {
        let places = self.peers.directory().servers_of(name);
        let mut places: Vec<_> = places
            .into_iter()
            .map(|(id, server, owner)| {
                let peer = self.peers.of(id);
                let owner = match &peer {
                    Some(peer) => owner.on(peer.member.peer_addr.ip()),
                    None => owner,
                };
                Elsewhere { server, owner, peer }
            })
            .collect();
        if places.iter().any(|place| place.peer.is_some()) {
            places.retain(|place| place.peer.is_some());
        }
        places
    }

    /// Whose a client of this server is, to be compared with those [`elsewhere`](Self::elsewhere).
    pub fn owner(&self, client: &Client) -> Owner {
        let owner = client.owner();
        match self.addrs.lock().peer {
            Some(addr) => owner.on(addr.ip()),
            None => owner,
        }
    }

    /// Seconds since the start.
    pub fn uptime_s(&self, now: Now) -> f64 {
        seconds(now.since(self.started))
    }

    /// The rows of the `servers` command, this server first.
    pub fn list(&self, hub: &Hub, now: Now) -> Vec<ServerInfo> {
        let clients = hub.clients.count() as u64;
        let addrs = *self.addrs.lock();
        let me = ServerInfo {
            id: self.id.to_string(),
            name: self.name.clone(),
            pid: std::process::id(),
            client_addr: addrs.client.map(|a| a.to_string()).unwrap_or_default(),
            peer_addr: addrs.peer.map(|a| a.to_string()),
            state: if hub.is_draining() { State::Left } else { State::Alive }.as_str().to_owned(),
            clients,
            channels: hub.channels.count() as u64,
            load: share(clients, hub.limits.max_clients as u64),
            uptime_s: self.uptime_s(now),
            is_self: true,
        };
        let other = |seen: &Seen| {
            let Load { clients, max_clients, channels, uptime_s, .. } = seen.load;
            let since = seconds(now.since(seen.told));
            ServerInfo {
                id: seen.member.id.to_string(),
                name: seen.member.name.clone(),
                pid: seen.member.pid,
                client_addr: seen.member.client_addr.to_string(),
                peer_addr: Some(seen.member.peer_addr.to_string()),
                state: seen.state.as_str().to_owned(),
                clients: u64::from(clients),
                channels: u64::from(channels),
                load: share(u64::from(clients), u64::from(max_clients)),
                uptime_s: f64::from(uptime_s) + if seen.state.is_there() { since } else { 0.0 },
                is_self: false,
            }
        };
        let mut all = vec![me];
        let seen = self.seen.lock();
        // A server that was started again is one row.
        let is_replaced = |old: &Seen| {
            let is_newer = |new: &Seen| {
                new.member.name.eq_ignore_ascii_case(&old.member.name) && new.member.id > old.member.id
            };
            !old.state.is_there() && seen.iter().any(is_newer)
        };
        let mut others: Vec<_> = seen.iter().filter(|server| !is_replaced(server)).map(other).collect();
        others.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        all.extend(others);
        all
    }
}

impl Observer for ServerManager {
    fn client_is(&self, _: &Hub, client: &Arc<Client>, batch: &mut Batch) {
        self.peers.client_is(client, batch);
    }

    fn client_closed(&self, _: &Hub, _: &Arc<Client>, info: &ClientInfo, batch: &mut Batch) {
        self.peers.client_closed(info, info.reason.as_deref().unwrap_or_default(), batch);
    }

    fn committed(&self, run: &hubbub_hub::Run<'_>, batch: &mut Batch) {
        self.peers.send_committed(run, batch);
    }

    fn batch_ends(&self, hub: &Hub, batch: &mut Batch) {
        if self.peers.any() {
            self.peers.tell_changes(hub, batch);
        }
    }
}

/// Another server on which a name is in use.
pub struct Elsewhere {
    /// The server's name.
    pub server: Arc<str>,
    /// Who uses the name there.
    pub owner: Owner,
    /// The link, if there is one.
    pub peer: Option<Arc<Peer>>,
}

/// Linked servers as those to ask.
pub fn as_servers(peers: Vec<Arc<Peer>>) -> Vec<Arc<dyn RemoteServer>> {
    peers.into_iter().map(|peer| peer as Arc<dyn RemoteServer>).collect()
}

/// Whether clients of this server can reach another one at its address: a loopback address works only on the
/// same machine.
fn is_reachable(member: &Member, own: Option<SocketAddr>) -> bool {
    let is_here =
        member.peer_addr.ip().is_loopback() || own.is_some_and(|own| own.ip() == member.peer_addr.ip());
    is_here || !member.client_addr.ip().to_canonical().is_loopback()
}

/// Clients as a fraction of the server's limit, to four decimal places.
fn share(clients: u64, most: u64) -> f64 {
    (clients as f64 / most.max(1) as f64 * 1e4).round() / 1e4
}
