//! The protocols that clients may use, one module each, and which are available on which port. A protocol
//! translates between its bytes and operations. It never imports another protocol.

pub mod http;
pub mod legacy;
pub mod mqtt;
pub mod native;
pub mod nats;

use crate::config::WebConfig;
use crate::engine::attachments::Attachments;
use crate::net::listener::{ProtocolDetector, Port, ProtocolFactory};
use crate::net::writer::Writer;
use crate::operations::Server;
use crate::rt;
use futures::future::BoxFuture;
use http::{HttpConnection, HttpContext};
use hubbub_hub::{format, TurnContext, Format, Now};
use hubbub_shared::refusal::ProtocolError;
use legacy::{blob, fleet, persistent, points};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What the connections of each protocol share.
pub struct Protocols {
    server: Arc<Server>,
    data_dir: PathBuf,
    site: Arc<HttpContext>,
    attachments: Option<Arc<Attachments>>,
    mqtt: Arc<mqtt::Mqtt>,
    nats: Arc<nats::Nats>,
}

impl Protocols {
    /// The protocols of a server. Their files go to the data folder.
    pub fn new(server: &Arc<Server>, web: &WebConfig, data_dir: &Path) -> Protocols {
        let attachments = server.engine().ok().map(|engine| {
            // A database in memory must keep room for everything else.
            let limit = if engine.store.is_in_memory { server.hub.limits.max_memory / 8 } else { usize::MAX };
            Arc::new(Attachments::new(engine, web.max_attachment_bytes.min(limit)))
        });
        let files = attachments.clone().filter(|_| web.max_attachment_bytes > 0);
        let mqtt = mqtt::Mqtt::new(server);
        let nats = nats::Nats::new(server);
        let websocket_protocols = vec![("mqtt", mqtt::factory(&mqtt, true)), ("nats", nats::factory(&nats, true))];
        let site = HttpContext {
            request_count: Default::default(),
            server: server.clone(),
            web: web.clone(),
            files,
            metrics: Default::default(),
            native_protocol: native_factory(server),
            websocket_protocols,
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
    ) -> Result<(), ProtocolError> {
        if let Some(attachments) = self.attachments.clone() {
            rt::spawn(async move { attachments.run_cleanup().await });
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
        let mut turn = TurnContext::new(Now::read());
        self.nats.broadcast_info(&mut turn);
        writer.finish_turn(turn).await;
    }

    /// The client port: the native protocol, unless the first bytes show another one.
    pub fn client_port(&self) -> Port {
        let (server, site) = (self.server.clone(), self.site.clone());
        Port {
            format: &format::UNDECIDED,
            detectors: vec![
                mqtt::detector(&self.mqtt),
                Box::new(move |client, bytes| http::detect(&site, client, bytes)),
                Box::new(move |client, bytes| persistent::detect(&server, client, bytes)),
            ],
            default_protocol: with_admission(&self.server, native_factory(&self.server)),
        }
    }

    /// The port of one protocol, or of an older system, by its name.
    pub fn port(&self, name: &str) -> Option<Port> {
        let site = self.site.clone();
        let (format, factory): (&'static Format, ProtocolFactory) = match name {
            "http" => (&http::UNDECIDED, Box::new(move |client, _| Box::new(HttpConnection::new(&site, client)))),
            "mqtt" => (&mqtt::UNDECIDED, mqtt::factory(&self.mqtt, false)),
            "nats" => (&nats::FORMAT, nats::factory(&self.nats, false)),
            _ => return legacy_port(name, &self.server, &self.data_dir),
        };
        Some(Port { format, detectors: Vec::new(), default_protocol: with_admission(&self.server, factory) })
    }
}

fn native_factory(server: &Arc<Server>) -> ProtocolFactory {
    let server = server.clone();
    Box::new(move |client, turn| Box::new(native::Session::new(&server, client, turn.now)))
}

/// The port of an older system, by its name. Its files go to the data folder.
fn legacy_port(name: &str, server: &Arc<Server>, data_dir: &Path) -> Option<Port> {
    let (shared_server, data_dir) = (server.clone(), data_dir.to_owned());
    let (format, factory): (&'static Format, ProtocolFactory) = match name {
        "blob" => (&blob::FRAMED, Box::new(move |client, _| Box::new(blob::BlobConnection::new(&shared_server, client)))),
        "points" => (&points::FORMAT, Box::new(move |client, turn| points::serve(&shared_server, client, turn))),
        "fleet" => {
            let fleet = fleet::Fleet::new(server.clone(), data_dir);
            (&fleet::FORMAT, Box::new(move |client, _| Box::new(fleet::FleetConnection::new(&fleet, client))))
        }
        _ => return None,
    };
    let detector_server = server.clone();
    // A web page can send HTTP requests to any port.
    let detectors: Vec<ProtocolDetector> = vec![Box::new(move |client, bytes| http::detect_and_reject(&detector_server, client, bytes))];
    Some(Port { format, detectors, default_protocol: with_admission(server, factory) })
}

/// Looks at each client before its protocol starts.
fn with_admission(server: &Arc<Server>, factory: ProtocolFactory) -> ProtocolFactory {
    let server = server.clone();
    Box::new(move |client, turn| {
        server.admit(client, turn);
        factory(client, turn)
    })
}
