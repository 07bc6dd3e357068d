//! What a server tells NATS clients about itself and the others: first when they connect, and again when that changes.

use crate::net::writer::Writer;
use crate::operations::Server;
use crate::rt;
use hubbub_hub::{Batch, Client, Now};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Libraries choose features by the version of nats-server. This one has what the hub has.
const VERSION: &str = "2.10.0";

/// What all NATS connections share.
pub struct Nats {
    pub(super) server: Arc<Server>,
    /// The clients that want to hear of changes, by their keys.
    pub(super) listening: Mutex<HashMap<u64, Arc<Client>>>,
    /// The ports of all servers, this one's first.
    addrs: Mutex<Vec<SocketAddr>>,
}

#[derive(Serialize)]
struct Info<'a> {
    server_id: &'a str,
    server_name: &'a str,
    version: &'a str,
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
    /// Without clients.
    pub fn new(server: &Arc<Server>) -> Arc<Nats> {
        Arc::new(Nats { server: server.clone(), listening: Mutex::default(), addrs: Mutex::default() })
    }

    /// Tells the other servers where clients reach this one, and keeps track of theirs.
    pub fn start(self: &Arc<Self>, addr: Option<SocketAddr>, writer: &Arc<Writer>) {
        if let Some(addr) = addr {
            let _ = self.server.cluster.peers.nats_addr.set(addr);
            *self.addrs.lock() = vec![addr];
            rt::spawn(self.clone().keep_told(addr, writer.clone()));
        }
    }

    async fn keep_told(self: Arc<Self>, own: SocketAddr, writer: Arc<Writer>) {
        let cluster = &self.server.cluster;
        loop {
            let changed = cluster.peers.changed.listen();
            let (serving, peers) = (cluster.serving(), cluster.peers.all());
            let others = peers.iter().filter(|peer| serving.contains(&peer.name));
            let addrs: Vec<_> =
                [own].into_iter().chain(others.filter_map(|peer| peer.nats_addr.get().copied())).collect();
            if std::mem::replace(&mut *self.addrs.lock(), addrs.clone()) != addrs {
                let mut batch = Batch::new(Now::read());
                self.tell_all(&mut batch);
                writer.finish(batch).await;
            }
            changed.await;
        }
    }

    /// Tells all clients that want to hear of changes.
    pub fn tell_all(&self, batch: &mut Batch) {
        self.listening.lock().values().for_each(|client| self.tell(client, batch));
    }

    /// Tells a client of changes from now on. It hears of the other servers once more: libraries do not trust what came before
    /// TLS began.
    pub(super) fn keep_telling(&self, client: &Arc<Client>, batch: &mut Batch) {
        self.listening.lock().insert(client.key, client.clone());
        if self.addrs.lock().len() > 1 {
            self.tell(client, batch);
        }
    }

    /// Tells one client.
    pub(super) fn tell(&self, client: &Arc<Client>, batch: &mut Batch) {
        let Server { hub, cluster, access, .. } = &*self.server;
        let (addrs, ldm) = (self.addrs.lock().clone(), cluster.is_leaving());
        let client_ip = client.addr.ip().to_canonical();
        let is_reached =
            |addr: &SocketAddr| addrs.len() > 1 && (client_ip.is_loopback() || !addr.ip().is_loopback());
        let info = Info {
            server_id: &hub.origin,
            server_name: &hub.name,
            version: VERSION,
            hubbub: env!("CARGO_PKG_VERSION"),
            go: "",
            proto: 1,
            host: addrs.first().map(SocketAddr::ip),
            port: addrs.first().map(SocketAddr::port),
            headers: true,
            max_payload: hub.limits.max_frame,
            client_id: client.key,
            client_ip,
            // Some libraries send their password only then.
            auth_required: access.has_accounts() || !access.may_something(None, None),
            tls_required: cluster.tls.get().is_some_and(|tls| tls.is_required),
            tls_available: cluster.tls.get().is_some(),
            connect_urls: addrs.iter().copied().skip(usize::from(ldm)).filter(is_reached).collect(),
            ldm,
        };
        batch.write(client, 0, |out| {
            out.extend_from_slice(b"INFO ");
            serde_json::to_writer(&mut *out, &info).expect("plain fields serialize to JSON");
            out.extend_from_slice(b"\r\n");
        });
    }
}
