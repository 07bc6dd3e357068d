//! Client protocols, and the ports that serve them.
//!
//! Each protocol translates between its wire format and the functions in [`hubbub_app`].
//! Protocols never import each other.

use futures::future::BoxFuture;
use hubbub_app::Server;
use hubbub_broker::Format;
use hubbub_broker::outbox::format;
use hubbub_http::{HttpConnection, HttpContext, WebConfig};
use hubbub_legacy::{blob, fleet, persistent, points};
use hubbub_net::listener::{Port, ProtocolDetector, ProtocolFactory};
use hubbub_net::rt;
use hubbub_services::pool::{ThreadPriority, WorkerPool};
use hubbub_shared::protocol::error::ProtocolError;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The server-wide state of all protocols.
pub struct Protocols {
    server: Arc<Server>,
    data_dir: PathBuf,
    http_context: Arc<HttpContext>,
    mqtt: Arc<hubbub_mqtt::Mqtt>,
    nats: Arc<hubbub_nats::Nats>,
    smtp: Arc<hubbub_smtp::Smtp>,
}

impl Protocols {
    /// Loads the protocols' state and starts their background tasks. Protocols that store files put
    /// them in `data_dir`. Fails with `storage` if the database cannot be read.
    pub async fn start(
        server: &Arc<Server>,
        web: &WebConfig,
        data_dir: &Path,
    ) -> Result<Protocols, ProtocolError> {
        let mut budget = web.max_attachment_bytes;
        if server.store.is_in_memory {
            // Attachments must not fill an in-memory database.
            budget = budget.min(server.broker.limits.max_memory as u64 / 8);
        }
        let attachments = Arc::new(server.open_attachments(budget));
        let files = (budget > 0 && server.has_shared_database()).then(|| attachments.clone());
        rt::spawn(async move { attachments.run_cleanup().await });

        let mqtt = hubbub_mqtt::Mqtt::start(server).await?;
        let nats = hubbub_nats::Nats::start(server);
        let smtp = hubbub_smtp::Smtp::new(
            server,
            web.host().as_deref(),
            &web.other_hosts,
            files.clone(),
        );
        let websocket_protocols = vec![
            ("mqtt", hubbub_mqtt::factory(&mqtt, true)),
            ("nats", hubbub_nats::factory(&nats, true)),
        ];

        let http_context = HttpContext {
            template_pool: WorkerPool::new(ThreadPriority::Normal, 1),
            request_count: Default::default(),
            server: server.clone(),
            web: web.clone(),
            files,
            metrics: Default::default(),
            status: Default::default(),
            native_protocol: native_factory(server),
            websocket_protocols,
        };

        Ok(Protocols {
            server: server.clone(),
            data_dir: data_dir.to_owned(),
            http_context: http_context.into(),
            mqtt,
            nats,
            smtp: smtp.into(),
        })
    }

    /// Loads the state that changed while the server was joining the cluster. Call this after
    /// connecting to the other servers and before accepting clients.
    pub async fn on_peers_connected(&self) {
        self.mqtt.on_peers_connected().await;
    }

    /// Flushes the write-behind buffers. Call this after all clients are closed.
    pub async fn flush(&self) {
        self.mqtt.flush().await;
    }

    /// Returns a future that enters lame duck mode: it asks NATS clients to move to other servers,
    /// and gives them time to do so. Await it before draining the server.
    pub fn lame_duck(&self) -> BoxFuture<'static, ()> {
        let nats = self.nats.clone();
        Box::pin(async move { nats.lame_duck().await })
    }

    /// Notifies NATS clients that the server is draining.
    pub async fn announce_drain(&self) {
        self.nats.broadcast_info().await;
    }

    /// Returns the main client port, which serves the native protocol unless the first bytes
    /// identify another one.
    pub fn client_port(&self) -> Port {
        let server = self.server.clone();
        let http_context = self.http_context.clone();
        Port {
            format: &format::BEFORE_HANDSHAKE,
            detectors: vec![
                hubbub_mqtt::detector(&self.mqtt),
                Box::new(move |client, bytes| hubbub_http::detect(&http_context, client, bytes)),
                Box::new(move |client, bytes| persistent::detect(&server, client, bytes)),
            ],
            default_protocol: with_admission(&self.server, native_factory(&self.server)),
        }
    }

    /// Returns the dedicated port for the protocol called `name`, or `None` if the name is unknown.
    pub fn port(&self, name: &str) -> Option<Port> {
        let http_context = self.http_context.clone();
        let (format, factory): (&'static Format, ProtocolFactory) = match name {
            "https" => return Some(self.client_port()),
            "http" => (
                &hubbub_http::FORMAT,
                Box::new(move |client, _| {
                    Box::new(HttpConnection::on_http_port(&http_context, client))
                }),
            ),
            "mqtt" => (
                &hubbub_mqtt::BEFORE_HANDSHAKE,
                hubbub_mqtt::factory(&self.mqtt, false),
            ),
            "nats" => (
                &hubbub_nats::FORMAT,
                hubbub_nats::factory(&self.nats, false),
            ),
            "smtp" => (&hubbub_smtp::FORMAT, hubbub_smtp::factory(&self.smtp)),
            _ => return legacy_port(name, &self.server, &self.data_dir),
        };
        Some(Port {
            format,
            detectors: Vec::new(),
            default_protocol: with_admission(&self.server, factory),
        })
    }
}

fn native_factory(server: &Arc<Server>) -> ProtocolFactory {
    let server = server.clone();
    Box::new(move |client, turn| {
        Box::new(hubbub_native::NativeSession::new(&server, client, turn.now))
    })
}

/// Returns the port for the legacy protocol called `name`, or `None` if the name is unknown.
fn legacy_port(name: &str, server: &Arc<Server>, data_dir: &Path) -> Option<Port> {
    let shared_server = server.clone();
    let data_dir = data_dir.to_owned();
    let (format, factory): (&'static Format, ProtocolFactory) = match name {
        "blob" => (
            &blob::FRAMED,
            Box::new(move |client, _| Box::new(blob::BlobConnection::new(&shared_server, client))),
        ),
        "points" => (
            &points::FORMAT,
            Box::new(move |client, turn| points::serve(&shared_server, client, turn)),
        ),
        "fleet" => {
            let fleet = fleet::Fleet::new(server.clone(), data_dir);
            (
                &fleet::FORMAT,
                Box::new(move |client, _| Box::new(fleet::FleetConnection::new(&fleet, client))),
            )
        }
        _ => return None,
    };

    // These protocols have no login, and their clients may wait in silence. The connection itself
    // therefore counts as a request.
    let factory: ProtocolFactory = Box::new(move |client, turn| {
        client.has_request.store(true, Ordering::Relaxed);
        factory(client, turn)
    });
    let detector_server = server.clone();
    // Reject HTTP explicitly, because a web page can send requests to any port.
    let detectors: Vec<ProtocolDetector> = vec![Box::new(move |client, bytes| {
        hubbub_http::detect_and_reject(&detector_server, client, bytes)
    })];
    Some(Port {
        format,
        detectors,
        default_protocol: with_admission(server, factory),
    })
}

/// Wraps `factory` so that the server can reject a new client before its protocol starts.
fn with_admission(server: &Arc<Server>, factory: ProtocolFactory) -> ProtocolFactory {
    let server = server.clone();
    Box::new(move |client, turn| {
        server.admit(client, turn);
        factory(client, turn)
    })
}
