//! This server's view of the cluster: itself, the members known from gossip, and the linked peers. Operations
//! ask here; [`super::shell`] keeps it up to date. Never sends anything itself.

use super::balance::{Balancer, PeerLoad, Placement};
use super::member::{origin, Load, Member};
use super::membership::{State, Traffic};
use super::peers::Peers;
use super::Peer;
use crate::access::AccessControl;
use crate::config::DEFAULT_PEER_TIMEOUT;
use crate::net::tls::TlsAcceptor;
use crate::services::{GatherTargets, RemoteServer, Services};
use hubbub_hub::{seconds, TurnContext, Client, Hub, Now, Observer, Owner};
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::reply::{ClientInfo, ServerInfo};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

/// How long after a start without all links there may be servers that gossip does not know yet. A guess.
const DISCOVERY_GRACE: Duration = Duration::from_secs(60);

/// What gossip says about another server.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The server.
    pub member: Member,
    /// Whether it is alive.
    pub state: State,
    /// Its load.
    pub load: Load,
    /// When it was reported.
    pub updated: Now,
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
    pub access: Arc<AccessControl>,
    /// The linked servers.
    pub peers: Peers,
    /// How long a command waits for the answers of other servers (`--peer-timeout`).
    pub peer_timeout: Duration,
    /// How clients connect to this server over TLS, if they may.
    pub tls: OnceLock<Arc<TlsAcceptor>>,
    addrs: Mutex<Addrs>,
    members: Mutex<Vec<MemberStatus>>,
    balancer: Mutex<Balancer>,
    /// This server's load at the last heartbeat.
    load: Mutex<Load>,
    /// Gossip bytes received and sent.
    gossip: [AtomicU64; 2],
    /// Whether this server is about to stop and accepts no more clients.
    is_leaving: AtomicBool,
    /// Whether this server began to serve before it was linked with all that it expected.
    pub(super) started_without_all_links: AtomicBool,
}

#[derive(Default, Clone, Copy)]
struct Addrs {
    client: Option<SocketAddr>,
    peer: Option<SocketAddr>,
}

impl ServerManager {
    /// A server that does not listen yet.
    pub fn new(name: &str, id: Uuid, started: Now, services: Arc<Services>, access: Arc<AccessControl>) -> Self {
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
            members: Mutex::default(),
            balancer: Mutex::new(Balancer::new(id)),
            load: Mutex::default(),
            gossip: Default::default(),
            is_leaving: AtomicBool::new(false),
            started_without_all_links: AtomicBool::new(false),
        }
    }

    /// Sets the addresses that this server listens on.
    pub fn set_addrs(&self, client: SocketAddr, peer: Option<SocketAddr>) {
        *self.addrs.lock() = Addrs { client: Some(client), peer };
    }

    /// Where clients reach it.
    pub fn client_addr(&self) -> Option<SocketAddr> {
        self.addrs.lock().client
    }

    /// Replaces what gossip says about the other servers.
    pub fn set_members(&self, members: Vec<MemberStatus>) {
        *self.members.lock() = members;
        self.peers.changed.notify(usize::MAX);
    }

    /// Sets the gossip counters.
    pub fn set_gossip_traffic(&self, traffic: Traffic) {
        let [received, sent] = &self.gossip;
        received.store(traffic.bytes_in, Ordering::Relaxed);
        sent.store(traffic.bytes_out, Ordering::Relaxed);
    }

    /// Gossip bytes received and sent.
    pub fn gossip_bytes(&self) -> (u64, u64) {
        let [received, sent] = &self.gossip;
        (received.load(Ordering::Relaxed), sent.load(Ordering::Relaxed))
    }

    /// Sets this server's load.
    pub fn set_load(&self, load: Load) {
        *self.load.lock() = load;
    }

    /// Where to redirect a new client that can follow; `None` to keep it here.
    pub fn redirect_targets(&self, clients: usize) -> Option<Vec<String>> {
        let others = self.reachable_servers();
        if others.is_empty() {
            return None;
        }
        let own_load = Load { clients: clients as u32, ..*self.load.lock() };
        match self.balancer.lock().place(&own_load, &others) {
            Placement::Local => None,
            Placement::Redirect(addrs) => Some(addrs),
        }
    }

    /// Where to redirect one client of this server when it stops.
    pub fn drain_targets(&self) -> Vec<String> {
        self.balancer.lock().drain_targets(&self.reachable_servers())
    }

    fn reachable_servers(&self) -> Vec<PeerLoad> {
        let members = self.members.lock();
        let own_addr = self.addrs.lock().peer;
        let alive = members.iter().filter(|s| s.state == State::Alive && is_reachable(&s.member, own_addr));
        alive.map(|s| PeerLoad { id: s.member.id, addr: s.member.client_addr, load: s.load }).collect()
    }

    /// Marks this server as about to stop.
    pub fn set_leaving(&self) {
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
        let others = self.reachable_servers().into_iter().filter(|s| !s.load.draining).map(|s| s.addr);
        self.client_addr().into_iter().chain(others).map(|addr| addr.to_string()).collect()
    }

    /// The fingerprint of this server's certificate.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.tls.get().map(|tls| tls.fingerprint())
    }

    /// The fingerprints of the linked servers' certificates. One that was changed since then is not among them.
    pub fn peer_fingerprints(&self) -> Vec<Fingerprint> {
        self.peers.all().iter().filter_map(|peer| peer.tls).collect()
    }

    /// All linked servers, and the names of live members without a link. For questions to the whole cluster.
    pub fn all_targets(&self) -> GatherTargets {
        let peers = self.peers.all();
        let members = self.members.lock();
        let live = members.iter().filter(|s| s.state.is_live());
        let missing = live.filter(|s| !peers.iter().any(|p| p.member.id == s.member.id));
        GatherTargets {
            missing: missing.map(|s| s.member.name.clone()).collect(),
            servers: into_remote_servers(peers),
            lookup: None,
        }
    }

    /// Returns whether a server may be running whose subscriptions are unknown here. One that is down may only be cut off.
    pub fn may_have_unknown_interest(&self, now: Now) -> bool {
        let peers = self.peers.all();
        let is_synced = |id| peers.iter().any(|peer| peer.member.id == id && peer.is_confirmed());
        self.started_without_all_links.load(Ordering::Relaxed) && now.since(self.started) < DISCOVERY_GRACE
            || self.members.lock().iter().any(|status| status.state != State::Left && !is_synced(status.member.id))
    }

    /// The names of the linked servers that are not about to stop.
    pub fn serving_peer_names(&self) -> Vec<Arc<str>> {
        let peers = self.peers.all();
        let members = self.members.lock();
        let is_draining =
            |peer: &Peer| members.iter().any(|status| status.member.id == peer.member.id && status.load.draining);
        peers.iter().filter(|peer| !is_draining(peer)).map(|peer| peer.name.clone()).collect()
    }

    /// The linked server with this name.
    pub fn target_by_name(&self, name: &str) -> Option<GatherTargets> {
        let mut peers = self.peers.all();
        peers.retain(|peer| peer.name.eq_ignore_ascii_case(name));
        (!peers.is_empty()).then_some(GatherTargets { servers: into_remote_servers(peers), ..GatherTargets::default() })
    }

    /// Where else in the cluster a name is in use, and by whom. Servers without a link are left out if others have one.
    pub fn locate_client(&self, name: &str) -> Vec<ClientLocation> {
        let locations = self.peers.directory().servers_of(name);
        let mut locations: Vec<_> = locations
            .into_iter()
            .map(|(id, server, owner)| {
                let peer = self.peers.get(id);
                let owner = match &peer {
                    Some(peer) => owner.with_host(peer.member.peer_addr.ip()),
                    None => owner,
                };
                ClientLocation { server, owner, peer }
            })
            .collect();
        if locations.iter().any(|location| location.peer.is_some()) {
            locations.retain(|location| location.peer.is_some());
        }
        locations
    }

    /// Whose a client of this server is, to be compared with those [`locate_client`](Self::locate_client).
    pub fn owner(&self, client: &Client) -> Owner {
        let owner = client.owner();
        match self.addrs.lock().peer {
            Some(addr) => owner.with_host(addr.ip()),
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
            load: load_ratio(clients, hub.limits.max_clients as u64),
            uptime_s: self.uptime_s(now),
            is_self: true,
        };
        let to_info = |status: &MemberStatus| {
            let Load { clients, max_clients, channels, uptime_s, .. } = status.load;
            let age_s = seconds(now.since(status.updated));
            ServerInfo {
                id: status.member.id.to_string(),
                name: status.member.name.clone(),
                pid: status.member.pid,
                client_addr: status.member.client_addr.to_string(),
                peer_addr: Some(status.member.peer_addr.to_string()),
                state: status.state.as_str().to_owned(),
                clients: u64::from(clients),
                channels: u64::from(channels),
                load: load_ratio(u64::from(clients), u64::from(max_clients)),
                uptime_s: f64::from(uptime_s) + if status.state.is_live() { age_s } else { 0.0 },
                is_self: false,
            }
        };
        let mut rows = vec![me];
        let members = self.members.lock();
        // A server that was started again is one row.
        let is_replaced = |old: &MemberStatus| {
            let is_newer = |new: &MemberStatus| {
                new.member.name.eq_ignore_ascii_case(&old.member.name) && new.member.id > old.member.id
            };
            !old.state.is_live() && members.iter().any(is_newer)
        };
        let mut others: Vec<_> = members.iter().filter(|server| !is_replaced(server)).map(to_info).collect();
        others.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        rows.extend(others);
        rows
    }
}

impl Observer for ServerManager {
    fn client_updated(&self, _: &Hub, client: &Arc<Client>, turn: &mut TurnContext) {
        self.peers.replicate_client(client, turn);
    }

    fn client_closed(&self, _: &Hub, _: &Arc<Client>, info: &ClientInfo, turn: &mut TurnContext) {
        self.peers.replicate_client_close(info, info.reason.as_deref().unwrap_or_default(), turn);
    }

    fn batch_committed(&self, batch: &hubbub_hub::MessageBatch<'_>, turn: &mut TurnContext) {
        self.peers.send_committed(batch, turn);
    }

    fn turn_ended(&self, hub: &Hub, turn: &mut TurnContext) {
        if self.peers.has_links() {
            self.peers.replicate_changes(hub, turn);
        }
    }
}

/// Another server on which a name is in use.
pub struct ClientLocation {
    /// The server's name.
    pub server: Arc<str>,
    /// Who uses the name there.
    pub owner: Owner,
    /// The link, if there is one.
    pub peer: Option<Arc<Peer>>,
}

/// Linked servers as those to ask.
pub fn into_remote_servers(peers: Vec<Arc<Peer>>) -> Vec<Arc<dyn RemoteServer>> {
    peers.into_iter().map(|peer| peer as Arc<dyn RemoteServer>).collect()
}

/// Whether clients of this server can reach another one at its address: a loopback address works only on the
/// same machine.
fn is_reachable(member: &Member, own_addr: Option<SocketAddr>) -> bool {
    let is_same_host =
        member.peer_addr.ip().is_loopback() || own_addr.is_some_and(|own| own.ip() == member.peer_addr.ip());
    is_same_host || !member.client_addr.ip().to_canonical().is_loopback()
}

/// Clients as a fraction of the server's limit, to four decimal places.
fn load_ratio(clients: u64, max_clients: u64) -> f64 {
    (clients as f64 / max_clients.max(1) as f64 * 1e4).round() / 1e4
}
