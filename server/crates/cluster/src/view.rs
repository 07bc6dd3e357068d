//! This server's view of the cluster: its own identity, the members, and the links (TCP
//! connections) to them.
//!
//! A server that cannot store messages while a peer can is not ready, and sheds its senders.

use super::balancer::{Balancer, PeerLoad};
use super::config::LocalServer;
use super::membership::member::{Load, Member, origin};
use super::membership::{GossipTraffic, MemberState};
use super::peers::Peers;
use super::peers::peer::Peer;
use super::rpc::Targets;
use async_channel::{Receiver, Sender};
use hubbub_auth::AccessControl;
use hubbub_broker::{Broker, Client, Now, Observer, Owner, TurnContext, seconds};
use hubbub_net::tls::TlsAcceptor;
use hubbub_services::Services;
use hubbub_shared::RunId;
use hubbub_shared::fingerprint::Fingerprint;
use hubbub_shared::protocol::reply::{ClientInfo, ServerInfo};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// If startup timed out waiting for links, this server assumes for this long after its start that
/// there may be peers that it has not discovered yet.
const DISCOVERY_GRACE: Duration = Duration::from_secs(60);

/// The number of consecutive heartbeats for which a server must be unable to write to the database,
/// while a peer can, before it is not ready. This exceeds the time that all servers need to notice
/// a failure or recovery of the database itself.
const UNREADY_HEARTBEATS: u32 = 3;

/// The gossiped state and load of another server.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    pub member: Member,
    pub state: MemberState,
    pub load: Load,
    /// When this entry was copied from the membership.
    pub updated: Now,
}

impl MemberStatus {
    /// Returns the member's row of the `servers` command.
    fn info(&self, now: Now) -> ServerInfo {
        let MemberStatus { member, load, .. } = self;
        let age_s = seconds(now.since(self.updated));
        ServerInfo {
            id: member.id.to_string(),
            name: member.name.clone(),
            version: member.version.clone(),
            pid: member.pid,
            client_addr: member.client_addr.to_string(),
            peer_addr: Some(member.peer_addr.to_string()),
            state: self.state.as_str().to_owned(),
            clients: load.clients.into(),
            channels: Some(load.channels.into()),
            load: load_ratio(load.clients.into(), load.max_clients.into()),
            uptime_s: f64::from(load.uptime_s) + if self.state.is_live() { age_s } else { 0.0 },
            is_self: false,
        }
    }
}

/// The origin of a member that is declared dead or alive, and whether it is alive.
type LivenessChange = (String, bool);

/// The servers of the cluster, as far as this server knows them.
///
/// The view selects the targets of requests and balances clients across servers. The
/// `ServerManager` keeps it up to date; without one, this server is the only member.
pub struct ClusterView {
    /// This server's name.
    pub name: String,
    /// This server's run ID.
    pub id: RunId,
    /// The string that identifies this process in the `origin` field of its messages; see
    /// [`Member::origin`].
    pub origin: String,
    pub started: Now,
    /// Accounts and ACLs, which are the same on all servers.
    pub access: Arc<AccessControl>,
    pub peers: Peers,
    /// How long a command waits for responses from peers (`--peer-timeout`).
    pub peer_timeout: Duration,
    /// The TLS configuration for client connections. `None` if TLS is disabled.
    pub tls: Option<Arc<TlsAcceptor>>,
    liveness_changes: (Sender<LivenessChange>, Receiver<LivenessChange>),
    addrs: Mutex<Addrs>,
    members: Mutex<Vec<MemberStatus>>,
    balancer: Mutex<Balancer>,
    /// This server's load at the last heartbeat.
    load: Mutex<Load>,
    /// Gossip bytes received and sent.
    gossip_traffic: Mutex<GossipTraffic>,
    /// Whether this server is shutting down and accepts no new clients.
    is_leaving: AtomicBool,
    /// The number of consecutive heartbeats at which a peer could write to the database and this
    /// server could not.
    heartbeats_behind: AtomicU32,
    /// Whether this server began serving clients before all expected links were established.
    pub(super) started_without_all_links: AtomicBool,
}

#[derive(Clone, Copy)]
struct Addrs {
    client: SocketAddr,
    peer: Option<SocketAddr>,
}

impl ClusterView {
    /// Creates a view with no known members.
    pub fn new(local: LocalServer, services: Arc<Services>, access: Arc<AccessControl>) -> Self {
        ClusterView {
            peers: Peers::new(services, &local),
            origin: origin(&local.name, local.id),
            name: local.name,
            id: local.id,
            started: local.started,
            access,
            peer_timeout: local.peer_timeout,
            tls: local.tls,
            addrs: Mutex::new(Addrs {
                client: local.client_addr,
                peer: None,
            }),
            members: Mutex::default(),
            balancer: Mutex::new(Balancer::new(local.id)),
            load: Mutex::default(),
            gossip_traffic: Mutex::default(),
            is_leaving: AtomicBool::new(false),
            heartbeats_behind: AtomicU32::new(0),
            liveness_changes: async_channel::unbounded(),
            started_without_all_links: AtomicBool::new(false),
        }
    }

    /// Sets the addresses that this server listens on.
    pub fn set_addrs(&self, client: SocketAddr, peer: Option<SocketAddr>) {
        *self.addrs.lock() = Addrs { client, peer };
    }

    /// Returns the address that clients connect to.
    pub fn client_addr(&self) -> SocketAddr {
        self.addrs.lock().client
    }

    /// Replaces the member list.
    pub fn set_members(&self, members: Vec<MemberStatus>) {
        *self.members.lock() = members;
        self.peers.changed.notify(usize::MAX);
    }

    /// Queues the news that the member with this origin has been declared dead or alive.
    pub fn report_liveness(&self, origin: &str, is_alive: bool) {
        let _ = (self.liveness_changes.0).try_send((origin.to_owned(), is_alive));
    }

    /// Waits for the arguments of the next call of [`ClusterView::report_liveness`].
    pub async fn next_liveness_change(&self) -> (String, bool) {
        let change = self.liveness_changes.1.recv().await;
        change.expect("the view holds a sender")
    }

    /// Updates the gossip byte counters.
    pub fn set_gossip_traffic(&self, traffic: GossipTraffic) {
        *self.gossip_traffic.lock() = traffic;
    }

    /// Returns the gossip bytes received and sent.
    pub fn gossip_bytes(&self) -> (u64, u64) {
        let traffic = self.gossip_traffic.lock();
        (traffic.bytes_in, traffic.bytes_out)
    }

    /// Records this server's latest load.
    pub fn set_load(&self, load: Load) {
        *self.load.lock() = load;
    }

    /// Returns the addresses to redirect a new client to, best first, or `None` to serve it
    /// locally.
    ///
    /// `clients` is the current number of local clients.
    pub fn redirect_targets(&self, clients: usize) -> Option<Vec<String>> {
        let others = self.reachable_servers();
        if others.is_empty() {
            return None;
        }
        let mut own_load = *self.load.lock();
        own_load.clients = clients as u32;
        own_load.draining |= !self.is_ready();
        self.balancer.lock().place(&own_load, &others)
    }

    /// Returns the addresses to redirect one client to while this server drains, best first.
    pub fn drain_targets(&self) -> Vec<String> {
        self.balancer
            .lock()
            .drain_targets(&self.reachable_servers())
    }

    /// Returns the other live and ready servers that this server's clients can connect to.
    fn reachable_servers(&self) -> Vec<PeerLoad> {
        let mut shedding = self.peers.all();
        shedding.retain(|peer| peer.store.lock().is_shedding);
        let members = self.members.lock();
        let own_addr = self.addrs.lock().peer;
        members
            .iter()
            .filter(|s| s.state == MemberState::Alive && is_reachable(&s.member, own_addr))
            .filter(|s| !shedding.iter().any(|peer| peer.member.id == s.member.id))
            .map(|s| PeerLoad {
                id: s.member.id,
                addr: s.member.client_addr,
                load: s.load,
            })
            .collect()
    }

    /// Returns `false` if senders should use another server, because this one cannot store their
    /// messages. While no server can, all are ready, so that live traffic continues.
    pub fn is_ready(&self) -> bool {
        self.heartbeats_behind.load(Ordering::Relaxed) < UNREADY_HEARTBEATS
    }

    /// Returns `true` if a linked peer can write to the database.
    pub fn has_writable_peer(&self) -> bool {
        let peers = self.peers.all();
        peers.iter().any(|peer| peer.store.lock().is_writable)
    }

    /// Updates [`ClusterView::is_ready`]. Call it once per heartbeat.
    pub(crate) fn update_readiness(&self, is_writable: bool) {
        if is_writable || !self.has_writable_peer() {
            self.heartbeats_behind.store(0, Ordering::Relaxed);
        } else if self.heartbeats_behind.fetch_add(1, Ordering::Relaxed) + 1 == UNREADY_HEARTBEATS {
            log::warn!("not ready: this server has lost the database, so its senders must move on");
        }
    }

    /// Marks this server as shutting down.
    pub fn set_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if this server is shutting down.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Returns the microseconds elapsed since this server started, as sent in heartbeats.
    pub fn clock_us(&self, now: Now) -> u64 {
        self.peers.clock_us(now)
    }

    /// Returns the client addresses of this server and of all reachable peers that are not
    /// draining, in that order.
    pub fn client_addrs(&self) -> Vec<String> {
        let others = self
            .reachable_servers()
            .into_iter()
            .filter(|s| !s.load.draining)
            .map(|s| s.addr);
        std::iter::once(self.client_addr())
            .chain(others)
            .map(|addr| addr.to_string())
            .collect()
    }

    /// Returns the fingerprint of this server's certificate.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        self.tls.as_ref().map(|tls| tls.fingerprint())
    }

    /// Returns the certificate fingerprints that the linked peers presented when their links were
    /// established.
    pub fn peer_fingerprints(&self) -> Vec<Fingerprint> {
        self.peers
            .all()
            .iter()
            .filter_map(|peer| peer.tls)
            .collect()
    }

    /// Returns the targets of a cluster-wide request, which are all linked peers. Live members that
    /// have no link are listed in `missing`.
    pub fn all_targets(&self) -> Targets {
        let peers = self.peers.all();
        let members = self.members.lock();
        let live = members.iter().filter(|s| s.state.is_live());
        let missing = live.filter(|s| !peers.iter().any(|p| p.member.id == s.member.id));
        Targets {
            missing: missing.map(|s| s.member.name.clone()).collect(),
            peers,
        }
    }

    /// Returns `true` if another server may have subscriptions that have not been replicated to
    /// this server.
    ///
    /// This includes servers that are marked down, because they may still be running behind a
    /// network partition.
    pub fn may_have_unknown_interest(&self, now: Now) -> bool {
        let peers = self.peers.all();
        let is_synced = |id| {
            peers
                .iter()
                .any(|peer| peer.member.id == id && peer.is_confirmed())
        };
        let may_have_undiscovered_peers = self.started_without_all_links.load(Ordering::Relaxed)
            && now.since(self.started) < DISCOVERY_GRACE;
        let is_unsynced = |status: &MemberStatus| {
            status.state != MemberState::Left && !is_synced(status.member.id)
        };
        may_have_undiscovered_peers || self.members.lock().iter().any(is_unsynced)
    }

    /// Returns the names of the linked peers that are not draining.
    pub fn serving_peer_names(&self) -> Vec<Arc<str>> {
        let mut peers = self.peers.all();
        for status in self.members.lock().iter() {
            if status.load.draining {
                peers.retain(|peer| peer.member.id != status.member.id);
            }
        }
        peers.iter().map(|peer| peer.name.clone()).collect()
    }

    /// Like [`ClusterView::serving_peer_names`], without the peers that are not ready.
    pub fn ready_peer_names(&self) -> Vec<Arc<str>> {
        let mut names = self.serving_peer_names();
        for peer in self.peers.all() {
            if peer.store.lock().is_shedding {
                names.retain(|name| *name != peer.name);
            }
        }
        names
    }

    /// Returns the linked peer named `name` as the target of a request.
    pub fn target_by_name(&self, name: &str) -> Option<Targets> {
        let mut peers = self.peers.all();
        peers.retain(|peer| peer.name.eq_ignore_ascii_case(name));
        (!peers.is_empty()).then(|| peers.into())
    }

    /// Returns the names of the linked servers.
    pub fn peer_names(&self) -> Vec<String> {
        self.peers
            .all()
            .iter()
            .map(|peer| peer.name.to_string())
            .collect()
    }

    /// Returns the other servers that have a client named `name`. Servers without a link are
    /// returned only if no linked server has such a client.
    pub fn locate_client(&self, name: &str) -> Vec<ClientLocation> {
        let servers = self.peers.directory().servers_of(name);
        let mut locations = Vec::new();
        for (id, server, mut owner) in servers {
            let peer = self.peers.get(id);
            if let Some(peer) = &peer {
                owner = owner.with_host(peer.member.peer_addr.ip());
            }
            locations.push(ClientLocation {
                server,
                owner,
                peer,
            });
        }
        if locations.iter().any(|location| location.peer.is_some()) {
            locations.retain(|location| location.peer.is_some());
        }
        locations
    }

    /// Returns the owner of a local client: its account, or its IP address if it is anonymous. The
    /// result can be compared with [`ClientLocation::owner`].
    pub fn owner(&self, client: &Client) -> Owner {
        let owner = client.owner();
        match self.addrs.lock().peer {
            Some(addr) => owner.with_host(addr.ip()),
            None => owner,
        }
    }

    /// Returns the seconds elapsed since this server started.
    pub fn uptime_s(&self, now: Now) -> f64 {
        seconds(now.since(self.started))
    }

    /// Returns the rows of the `servers` command, with this server first.
    pub fn list(&self, broker: &Broker, now: Now) -> Vec<ServerInfo> {
        let clients = broker.clients.count() as u64;
        let addrs = *self.addrs.lock();
        let me = ServerInfo {
            id: self.id.to_string(),
            name: self.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            client_addr: addrs.client.to_string(),
            peer_addr: addrs.peer.map(|a| a.to_string()),
            state: if broker.is_draining() {
                MemberState::Left
            } else {
                MemberState::Alive
            }
            .as_str()
            .to_owned(),
            clients,
            channels: Some(broker.channels.count() as u64),
            load: load_ratio(clients, broker.limits.max_clients as u64),
            uptime_s: self.uptime_s(now),
            is_self: true,
        };

        let mut rows = vec![me];
        let members = self.members.lock();
        // After a restart, hide the entry of the server's previous process.
        let is_replaced = |old: &MemberStatus| {
            let is_newer = |new: &MemberStatus| {
                new.member.name.eq_ignore_ascii_case(&old.member.name)
                    && new.member.id > old.member.id
            };
            !old.state.is_live() && members.iter().any(is_newer)
        };
        let mut others: Vec<_> = members
            .iter()
            .filter(|server| !is_replaced(server))
            .map(|server| server.info(now))
            .collect();
        others.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        rows.extend(others);
        rows
    }
}

impl Observer for ClusterView {
    fn client_updated(&self, _: &Broker, client: &Arc<Client>, turn: &mut TurnContext) {
        self.peers.replicate_client(client, turn);
    }

    fn client_closed(
        &self,
        _: &Broker,
        _: &Arc<Client>,
        info: &ClientInfo,
        turn: &mut TurnContext,
    ) {
        self.peers
            .replicate_client_close(info, info.reason.as_deref().unwrap_or_default(), turn);
    }

    fn batch_committed(&self, batch: &hubbub_broker::MessageBatch<'_>, turn: &mut TurnContext) {
        self.peers.send_committed(batch, turn);
    }

    fn turn_ended(&self, broker: &Broker, turn: &mut TurnContext) {
        if self.peers.has_links() {
            self.peers.replicate_changes(broker, turn);
        }
    }
}

/// Another server on which a client name is in use.
pub struct ClientLocation {
    /// The server name.
    pub server: Arc<str>,
    /// The account that uses the name on that server, or the IP address of an anonymous client.
    pub owner: Owner,
    /// `None` while the server is not linked.
    pub peer: Option<Arc<Peer>>,
}

/// Returns `true` if this server's clients can connect to `member`. A loopback client address only
/// works on the same host.
fn is_reachable(member: &Member, own_addr: Option<SocketAddr>) -> bool {
    let is_same_host = member.peer_addr.ip().is_loopback()
        || own_addr.is_some_and(|own| own.ip() == member.peer_addr.ip());
    is_same_host || !member.client_addr.ip().to_canonical().is_loopback()
}

/// Returns `clients / max_clients`, rounded to four decimal places.
fn load_ratio(clients: u64, max_clients: u64) -> f64 {
    (clients as f64 / max_clients.max(1) as f64 * 1e4).round() / 1e4
}
