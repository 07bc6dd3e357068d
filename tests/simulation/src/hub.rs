//! Starts and stops simulated servers.

use crate::database::Faulty;
use crate::executor::{self, ProcessId};
use crate::mesh::{Host, Mesh};
use crate::{Pipe, SECOND, World, receiver};
use hubbub_auth::operator::OperatorToken;
use hubbub_auth::{AccessControl, AnonymousPolicy};
use hubbub_cluster::Member;
use hubbub_net::connection_handler;
use hubbub_net::files::data_dir::{Location, Marker};
use hubbub_net::listener::Port;
use hubbub_net::tls::TlsAcceptor;
use hubbub_net::tls::certificates::TlsFiles;
use hubbub_server::app::{Instance, Resources};
use hubbub_server::config::{self, Config, HostInfo};
use hubbub_shared::RunId;
use hubbub_shared::{Encoding, clock};
use hubbub_store::{Reader, Replication, SqlExt};
use hubbub_tests::client::http::{self, Response};
use hubbub_tests::{Client, Socket};
use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The address of every server and client.
const ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7411);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Configures and starts a [`Hub`].
pub struct Builder<'a> {
    pub(crate) world: &'a World,
    pub(crate) name: String,
    pub(crate) args: Vec<String>,
    pub(crate) tls: Option<TlsFiles>,
}

/// A running server. It crashes on drop.
pub struct Hub {
    instance: Instance,
    port: Arc<Port>,
    /// The operator token.
    pub token: String,
    reader: Rc<RefCell<Box<dyn Reader>>>,
    guard: CrashGuard,
}

struct CrashGuard {
    host: Rc<Host>,
    mesh: Rc<Mesh>,
}

impl Drop for CrashGuard {
    fn drop(&mut self) {
        self.mesh.leave(&self.host);
        self.host.process.kill();
        log::info!("{} has exited", self.host.member.name);
    }
}

impl Builder<'_> {
    /// Adds command-line arguments.
    pub fn args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Gives the server a certificate. Its clients still connect without TLS.
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = Some(files);
        self
    }

    /// Starts the server, and links it to the others. Panics if the database is down.
    pub fn start(self) -> Hub {
        let Builder { world, name, .. } = &self;
        let process = ProcessId(executor::next_id());
        let id = RunId::from_u128(process.0.into());
        let dir = world.storage.path();
        let token = OperatorToken::create(dir).expect("failed to create the token");
        let database = Faulty::new(world.storage.open(name), &world.injector);
        let marker = Marker::new(dir);
        marker
            .set_location(&Location::Own)
            .expect("failed to write the marker");
        let mut config = self.config();
        let tls = self
            .tls
            .clone()
            .map(|files| TlsAcceptor::open(files, false, false));
        let resources = Resources {
            tls: tls.map(|tls| Arc::new(tls.expect("failed to load the certificate"))),
            access: AccessControl::new(token, AnonymousPolicy::Open),
            marker: Some(marker),
            http_override: Some(receiver::serve),
            name: name.to_owned(),
            id,
            database,
            client_addr: ADDR,
            nats_addr: None,
        };
        let instance = process
            .block_on(async move {
                let server = Instance::restore(&mut config, resources)?;
                Instance::start(server, &config, Path::new("")).await
            })
            .expect("failed to start the server");
        instance
            .server
            .store
            .set_replication(Replication::LocalFile);

        let host = Rc::new(Host {
            process,
            member: Member {
                id,
                generation: 0,
                name: name.clone(),
                pid: 0,
                client_addr: ADDR,
                peer_addr: ADDR,
                version: String::new(),
            },
            view: instance.server.cluster.clone(),
            writer: instance.server.writer.clone(),
            connections: Default::default(),
        });
        world.mesh.join(&host);
        process.spawn(host.clone().send_heartbeats());
        world.advance(SECOND / 100);
        let instance = process.block_on(async move {
            instance.on_peers_connected().await;
            instance
        });
        log::info!("{name} is ready");

        let token = std::fs::read_to_string(dir.join("operator.token"));
        Hub {
            port: Arc::new(instance.protocols.client_port()),
            instance,
            token: token.expect("failed to read the token").trim().to_owned(),
            reader: world.reader.clone(),
            guard: CrashGuard {
                host,
                mesh: world.mesh.clone(),
            },
        }
    }

    fn config(&self) -> Config {
        let dir = self.world.storage.path();
        let host = HostInfo {
            environment: Default::default(),
            host_name: self.name.clone(),
            temp_dir: dir.to_owned(),
            data_home: Some(dir.to_owned()),
            runtime_dir: None,
            uid: 1000,
            prefers_text_logs: false,
            fd_limit: Some(65_536),
            cores: 2,
            memory: 4 << 30,
        };
        let matches = config::command()
            .no_binary_name(true)
            .try_get_matches_from(&self.args)
            .expect("invalid arguments");
        config::load(&matches, &host)
            .expect("invalid configuration")
            .config
    }
}

impl Hub {
    /// Connects to the client port, for use in a [task](World::spawn).
    pub fn connect(&self) -> Pipe {
        self.connect_to(self.port.clone())
    }

    fn connect_to(&self, port: Arc<Port>) -> Pipe {
        let host = &self.guard.host;
        let client_end = Pipe::default();
        let mut server_end = client_end.opposite();
        host.connections.borrow_mut().push(client_end.opposite());

        let writer = host.writer.clone();
        host.process.spawn(async move {
            server_end.guard = Some(writer.sockets.register());
            connection_handler::start(&writer, &port, Box::new(server_end), ADDR);
        });
        client_end
    }

    /// Opens a blocking connection to the client port.
    pub fn socket(&self) -> Socket {
        Socket::new(self.connect())
    }

    /// Opens a blocking connection to the dedicated port of `protocol`.
    pub fn protocol_socket(&self, protocol: &str) -> Socket {
        let port = self.instance.protocols.port(protocol);
        Socket::new(self.connect_to(port.expect("unknown protocol").into()))
    }

    /// Connects an anonymous client.
    pub fn client(&self, encoding: Encoding) -> Client {
        Client::from_socket(self.socket(), encoding)
    }

    /// Connects a client and sets its name.
    pub fn named(&self, encoding: Encoding, name: &str) -> Client {
        let mut client = self.client(encoding);
        client.call(&format!("name {name}")).ok();
        client
    }

    /// Connects a JSON client that is authenticated as the operator.
    pub fn operator(&self) -> Client {
        let mut client = self.client(Encoding::Json);
        client.call(&format!("operator {}", self.token)).ok();
        client
    }

    /// Sends an HTTP request on a new connection.
    pub fn http(
        &self,
        method_and_path: &str,
        headers: &[&str],
        body: impl AsRef<[u8]>,
    ) -> Response {
        http::request_on(&mut self.socket(), method_and_path, headers, body)
    }

    /// Runs a query that counts rows, with `id` as its parameter. Faults do not affect it.
    pub fn count(&self, select: &'static str, id: u64) -> i64 {
        let row = self.reader.borrow_mut().query_one(select, &[&(id as i64)]);
        row.expect("failed to count")
    }

    /// Suspends the server for the next `duration`, like `SIGSTOP`.
    pub fn freeze(&self, duration: Duration) {
        self.guard.host.process.pause(/* threads */ false, duration);
        self.stall_database(duration);
    }

    /// Blocks the server's database and worker threads for the next `duration`.
    pub fn stall_database(&self, duration: Duration) {
        self.guard.host.process.pause(/* threads */ true, duration);
    }

    /// Crashes the server. Only what it has committed survives.
    pub fn kill(self) {}

    /// Shuts the server down gracefully. Panics if it cannot save its data.
    pub fn stop(self) {
        let mut instance = self.instance;
        let closed = self.guard.host.process.block_on(async move {
            instance.server.request_drain(DRAIN_TIMEOUT);
            instance.drain(clock::now() + DRAIN_TIMEOUT).await;
            instance.flush().await;
            instance.close().await
        });
        closed.expect("failed to stop the server");
    }
}
