//! The protocols that clients may use, one module each, and which are available on which port. A protocol
//! translates between its bytes and operations. It never imports another protocol.

pub mod http;
pub mod legacy;
pub mod mqtt;
pub mod native;
pub mod nats;

use crate::config::Web;
use crate::engine::attachments::Attachments;
use crate::net::listener::{Detect, Port, Start};
use crate::net::writer::Writer;
use crate::operations::Server;
use crate::rt;
use futures::future::BoxFuture;
use http::{Http, Site};
use hubbub_hub::{format, Batch, Format, Now};
use hubbub_shared::refusal::Refusal;
use legacy::{blob, fleet, persistent, points};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What the connections of each protocol share.
pub struct Protocols {
    server: Arc<Server>,
    data_dir: PathBuf,
    site: Arc<Site>,
    attachments: Option<Arc<Attachments>>,
    mqtt: Arc<mqtt::Mqtt>,
    nats: Arc<nats::Nats>,
}

impl Protocols {
    /// The protocols of a server. Their files go to the data folder.
    pub fn new(server: &Arc<Server>, web: &Web, data_dir: &Path) -> Protocols {
        let attachments = server.engine().ok().map(|engine| {
            // A database in memory must keep room for everything else.
            let limit = if engine.store.is_in_memory { server.hub.limits.max_memory / 8 } else { usize::MAX };
            Arc::new(Attachments::new(engine, web.files.min(limit)))
        });
        let files = attachments.clone().filter(|_| web.files > 0);
        let mqtt = mqtt::Mqtt::new(server);
        let nats = nats::Nats::new(server);
        let sockets = vec![("mqtt", mqtt::start(&mqtt, true)), ("nats", nats::start(&nats, true))];
        let site = Site {
            requests: Default::default(),
            server: server.clone(),
            web: web.clone(),
            files,
            metrics: Default::default(),
            lines: native(server),
            sockets,
        };
        Protocols {
            server: server.clone(),
            data_dir: data_dir.to_owned(),
            site: site.into(),
            attachments,
            mqtt,
            nats,
        }
    }

    /// Loads their state and starts their tasks. `addr_of` says where clients reach the port of a protocol.
    ///
    /// # Errors
    /// `storage` if the database cannot be read.
    pub async fn start(
        &self,
        writer: &Arc<Writer>,
        addr_of: impl Fn(&str) -> Option<SocketAddr>,
    ) -> Result<(), Refusal> {
        if let Some(attachments) = self.attachments.clone() {
            rt::spawn(async move { attachments.clean_up().await });
        }
        self.nats.start(addr_of("nats"), writer);
        self.mqtt.start(writer).await
    }

    /// Catches up with the cluster. Call it once this server is linked, before it accepts clients.
    pub async fn on_linked(&self) {
        self.mqtt.on_linked().await;
    }

    /// Saves what they write behind. Call it when all clients are closed.
    pub async fn flush(&self) {
        self.mqtt.flush().await;
    }

    /// Returns a future that gives NATS clients time to move to other servers, before a drain.
    pub fn lame_duck(&self, writer: &Arc<Writer>) -> BoxFuture<'static, ()> {
        let (nats, writer) = (self.nats.clone(), writer.clone());
        Box::pin(async move { nats.lame_duck(&writer).await })
    }

    /// The server is about to send its clients away.
    pub async fn drain(&self, writer: &Writer) {
        let mut batch = Batch::new(Now::read());
        self.nats.tell_all(&mut batch);
        writer.finish(batch).await;
    }

    /// The client port: the native protocol, unless the first bytes show another one.
    pub fn client_port(&self) -> Port {
        let (server, site) = (self.server.clone(), self.site.clone());
        Port {
            format: &format::UNDECIDED,
            detect: vec![
                mqtt::detect(&self.mqtt),
                Box::new(move |client, bytes| http::detect(&site, client, bytes)),
                Box::new(move |client, bytes| persistent::detect(&server, client, bytes)),
            ],
            start: admitted(&self.server, native(&self.server)),
        }
    }

    /// The port of one protocol, or of an older system, by its name.
    pub fn port(&self, name: &str) -> Option<Port> {
        let site = self.site.clone();
        let (format, start): (&'static Format, Start) = match name {
            "http" => (&http::UNDECIDED, Box::new(move |client, _| Box::new(Http::new(&site, client)))),
            "mqtt" => (&mqtt::UNDECIDED, mqtt::start(&self.mqtt, false)),
            "nats" => (&nats::FORMAT, nats::start(&self.nats, false)),
            _ => return legacy_port(name, &self.server, &self.data_dir),
        };
        Some(Port { format, detect: Vec::new(), start: admitted(&self.server, start) })
    }
}

fn native(server: &Arc<Server>) -> Start {
    let server = server.clone();
    Box::new(move |client, batch| Box::new(native::Session::new(&server, client, batch.now)))
}

/// The port of an older system, by its name. Its files go to the data folder.
fn legacy_port(name: &str, server: &Arc<Server>, data_dir: &Path) -> Option<Port> {
    let (shared, data_dir) = (server.clone(), data_dir.to_owned());
    let (format, start): (&'static Format, Start) = match name {
        "blob" => (&blob::FRAMED, Box::new(move |client, _| Box::new(blob::Blob::new(&shared, client)))),
        "points" => (&points::FORMAT, Box::new(move |client, batch| points::serve(&shared, client, batch))),
        "fleet" => {
            let fleet = fleet::Fleet::new(server.clone(), data_dir);
            (&fleet::FORMAT, Box::new(move |client, _| Box::new(fleet::Tester::new(&fleet, client))))
        }
        _ => return None,
    };
    let refusing = server.clone();
    // A web page can send HTTP requests to any port.
    let detect: Vec<Detect> = vec![Box::new(move |client, bytes| http::refuse(&refusing, client, bytes))];
    Some(Port { format, detect, start: admitted(server, start) })
}

/// Looks at each client before its protocol starts.
fn admitted(server: &Arc<Server>, start: Start) -> Start {
    let server = server.clone();
    Box::new(move |client, batch| {
        server.admit(client, batch);
        start(client, batch)
    })
}
