//! The NATS `INFO` message, which is sent on connect and whenever the cluster topology changes.

use super::subscription::{is_websocket, send};
use event_listener::Event;
use hubbub_app::Server;
use hubbub_broker::{Client, TurnContext};
use hubbub_net::rt;
use hubbub_shared::clock;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The nats-server version to report. Client libraries use it for feature detection.
const VERSION: &str = "2.10.0";

/// How long clients may stay connected in lame duck mode, which precedes a shutdown. Matches
/// nats-server's default `lame_duck_grace_period`.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The state shared by all NATS connections of a server.
pub struct Nats {
    pub(super) server: Arc<Server>,
    /// The clients that accept asynchronous `INFO` updates, by client key.
    info_clients: Mutex<HashMap<u64, Arc<Client>>>,
    /// Notified when a client disconnects.
    disconnected: Event,
    is_lame_duck: AtomicBool,
    /// The NATS addresses of all servers, starting with this one.
    addrs: Mutex<Vec<SocketAddr>>,
}

#[derive(Serialize)]
struct Info<'a> {
    server_id: &'a str,
    server_name: &'a str,
    version: &'a str,
    /// The Hubbub version. `version` holds the nats-server version that it imitates.
    hubbub: &'a str,
    go: &'a str,
    proto: u8,
    host: Option<IpAddr>,
    port: Option<u16>,
    headers: bool,
    max_payload: usize,
    client_id: u64,
    client_ip: IpAddr,
    auth_required: bool,
    tls_required: bool,
    tls_available: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    connect_urls: Vec<SocketAddr>,
    /// Lame duck mode: the server is about to stop.
    ldm: bool,
}

impl Nats {
    /// Creates the state. If the server has a NATS port, starts tracking those of its peers.
    pub fn start(server: &Arc<Server>) -> Arc<Nats> {
        let addr = server.cluster.peers.nats_addr;
        let nats = Arc::new(Nats {
            server: server.clone(),
            info_clients: Mutex::default(),
            disconnected: Event::new(),
            is_lame_duck: AtomicBool::new(false),
            addrs: Mutex::new(Vec::from_iter(addr)),
        });
        if let Some(addr) = addr {
            rt::spawn(nats.clone().watch_peers(addr));
        }
        nats
    }

    /// Broadcasts `INFO` whenever the set of NATS addresses changes.
    async fn watch_peers(self: Arc<Self>, own_addr: SocketAddr) {
        let cluster = &self.server.cluster;
        loop {
            let changed = cluster.peers.changed.listen();
            let serving_names = cluster.serving_peer_names();
            let peers = cluster.peers.all();
            let serving_peers = peers
                .iter()
                .filter(|peer| serving_names.contains(&peer.name));
            let addrs: Vec<_> = [own_addr]
                .into_iter()
                .chain(serving_peers.filter_map(|peer| peer.nats_addr.get().copied()))
                .collect();
            if std::mem::replace(&mut *self.addrs.lock(), addrs.clone()) != addrs {
                self.broadcast_info().await;
            }
            changed.await;
        }
    }

    /// Announces lame duck mode and rejects new clients. Returns when the notified clients have
    /// disconnected or the grace period ends.
    pub async fn lame_duck(&self) {
        self.is_lame_duck.store(true, Ordering::Relaxed);
        self.broadcast_info().await;

        let deadline = clock::now() + GRACE_PERIOD;
        loop {
            let disconnected = self.disconnected.listen();
            if self.info_clients.lock().is_empty()
                || rt::timeout_at(deadline, disconnected).await.is_none()
            {
                return;
            }
        }
    }

    pub(super) fn is_lame_duck(&self) -> bool {
        self.is_lame_duck.load(Ordering::Relaxed)
    }

    /// Stops sending `INFO` to a client that has disconnected.
    pub(super) fn remove(&self, client: &Client) {
        self.info_clients.lock().remove(&client.key);
        self.disconnected.notify(usize::MAX);
    }

    /// Sends `INFO` to every client that accepts updates.
    pub async fn broadcast_info(&self) {
        let mut turn = self.server.writer.turn();
        for client in self.info_clients.lock().values() {
            self.send_info(client, &mut turn);
        }
        turn.finish().await;
    }

    /// Registers a client for `INFO` updates.
    ///
    /// Also resends `INFO` with the addresses of the other servers, because client libraries ignore
    /// the addresses in an `INFO` that precedes the TLS handshake.
    pub(super) fn subscribe_to_info(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        self.info_clients.lock().insert(client.key, client.clone());
        if self.is_lame_duck() || self.addrs.lock().len() > 1 {
            self.send_info(client, turn);
        }
    }

    pub(super) fn send_info(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        let Server {
            broker,
            cluster,
            access,
            ..
        } = &*self.server;
        let ldm = cluster.is_leaving() || self.is_lame_duck();
        // Addresses and TLS settings describe the NATS port, so they do not apply to WebSocket
        // clients.
        let addrs = if is_websocket(client) {
            Vec::new()
        } else if client.is_proxied() {
            // The client must keep using the proxy's address.
            let own_addr = self.addrs.lock().first().copied();
            Vec::from_iter(own_addr.map(|addr| (Ipv4Addr::UNSPECIFIED, addr.port()).into()))
        } else {
            self.addrs.lock().clone()
        };
        let tls = match &cluster.tls {
            Some(tls) if !is_websocket(client) => Some(tls),
            _ => None,
        };
        let client_ip = client.addr.ip().to_canonical();
        let is_advertised = |addr: &SocketAddr| {
            addrs.len() > 1 && (client_ip.is_loopback() || !addr.ip().is_loopback())
        };

        let info = Info {
            server_id: &broker.origin,
            server_name: &broker.name,
            version: VERSION,
            hubbub: env!("CARGO_PKG_VERSION"),
            go: "",
            proto: 1,
            host: addrs.first().map(SocketAddr::ip),
            port: addrs.first().map(SocketAddr::port),
            headers: true,
            max_payload: broker.limits.max_frame,
            client_id: client.key,
            client_ip,
            // Some libraries send credentials only if this is set.
            auth_required: access.has_accounts() || !access.has_any_permission(None, None),
            tls_required: tls.is_some_and(|tls| tls.is_required || tls.nats_handshake_first),
            tls_available: tls.is_some(),
            // The first address is this server's own, which is omitted in lame duck mode.
            connect_urls: addrs
                .iter()
                .copied()
                .skip(usize::from(ldm))
                .filter(is_advertised)
                .collect(),
            ldm,
        };

        send(client, 0, turn, |out| {
            out.extend_from_slice(b"INFO ");
            serde_json::to_writer(&mut *out, &info).expect("plain fields serialize to JSON");
            out.extend_from_slice(b"\r\n");
        });
    }
}
