//! Test fixtures: an in-process server, a TCP relay for injecting faults, and a scripted mock
//! server.

#![allow(clippy::unwrap_used)]

use async_std::net::{TcpListener, TcpStream};
use async_std::task::{self, JoinHandle};
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_app::Server;
use hubbub_auth::records::{Account, AclChanges, Role, Token};
use hubbub_auth::{new_token, token_id_and_hash};
use hubbub_broker::{
    AccountId, Audience, CloseReason, Credential, DeliveryScope, Item, MessageBatch, Now,
    Principal, Publisher, TurnContext,
};
use hubbub_client::Client;
use hubbub_cluster::membership::MemberState;
use hubbub_cluster::view::MemberStatus;
use hubbub_cluster::{Load, Member};
use hubbub_http::WebConfig;
use hubbub_net::listener::Listener;
use hubbub_server::protocols;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::protocol::limits::Limits;
use hubbub_shared::{RunId, Timestamp};
use std::future::{Future, pending};
use std::net::Shutdown;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// A reply to `hello` for mock servers.
pub const HELLO: &str = concat!(
    r#"{"re":0,"ok":{"client_id":"c","name":"alice","server":"odd","#,
    r#""origin":"odd-1","version":"9","limits":{}}}"#,
    "\n"
);

/// Runs an async test, panicking if it exceeds `TEST_TIMEOUT`.
pub fn run(test: impl Future<Output = ()>) {
    async_std::task::block_on(async_std::future::timeout(TEST_TIMEOUT, test))
        .expect("the test timed out");
}

/// An in-process server on a free port, without a shared database, signal handlers or connections
/// to other servers.
pub struct Hub {
    addr: String,
    pub server: Arc<Server>,
    accept_task: Option<JoinHandle<()>>,
}

impl Hub {
    pub fn start(name: &str) -> Hub {
        Hub::with_limits(name, Limits::default())
    }

    pub fn with_limits(name: &str, limits: Limits) -> Hub {
        let listener = Listener::bind(hubbub_testkit::port::reserve()).unwrap();
        let addr = listener.local_addr().unwrap();
        let mut config = hubbub_test_app::config(name);
        config.limits = limits;
        config.local.client_addr = addr;
        let server = hubbub_test_app::server(config);
        let web = WebConfig::default();
        let protocols = protocols::Protocols::start(&server, &web, Path::new(""));
        let port = Arc::new(
            futures::executor::block_on(protocols)
                .unwrap()
                .client_port(),
        );
        let accept_task = Some(task::spawn(listener.run(port, server.writer.clone())));
        Hub {
            addr: addr.to_string(),
            server,
            accept_task,
        }
    }

    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Runs `f` with a new [`TurnContext`], the state of one scheduling slice. Then flushes the
    /// client output that `f` queued.
    fn with_turn<T>(&self, f: impl FnOnce(&hubbub_broker::Broker, &mut TurnContext) -> T) -> T {
        let mut turn = self.server.writer.turn();
        let result = f(&self.server.broker, &mut turn);
        drop(turn);
        result
    }

    /// Publishes a message as the server itself and returns its sequence number.
    pub fn publish(&self, channel: &str, json: &str) -> u64 {
        self.with_turn(|broker, turn| {
            let channel = broker.channels.open(channel, turn.now).unwrap();
            let items = [Item::new(Payload::Json(json))];
            broker
                .publish(
                    &channel,
                    &Publisher::named("hub", DeliveryScope::Server),
                    &items,
                    turn,
                )
                .unwrap()
                .outcome
                .first_seq
                .get()
        })
    }

    /// Delivers a message as if it came from the peer identified by `origin`. Skipping sequence
    /// numbers simulates loss.
    pub fn inject_from_peer(&self, origin: &str, first_seq: u64, channel: &str, json: &str) {
        self.with_turn(|broker, turn| {
            let at = turn.timestamp;
            let items = [Item::new(Payload::Json(json))];
            let first_id = MessageId {
                server: 7,
                ..broker.channels.history.next_id(turn.now.wall, 1)
            };
            let messages = MessageBatch {
                channel,
                origin,
                from: "hub",
                at: &at,
                first_seq: Seq::new(first_seq),
                first_id,
                items: &items,
                idempotency_keys: &[],
                previous_position: Position::ZERO,
            };
            broker
                .channels
                .deliver_from_peer(
                    &messages,
                    Audience {
                        ungrouped: true,
                        groups: &[],
                    },
                    turn,
                )
                .unwrap();
        });
    }

    /// Adds fake peers at `addrs` to the membership list, each with the client limit `max_clients`.
    ///
    /// This server has not measured its own load, so it counts as full. It therefore redirects
    /// clients to the peers that have capacity, in the order of `addrs`.
    pub fn set_peers(&self, addrs: &[&str], max_clients: u32) {
        let peer_status = |(n, addr): (usize, &&str)| MemberStatus {
            member: Member {
                id: RunId::generate(),
                generation: 0,
                name: format!("server{n}"),
                pid: 1,
                client_addr: addr.parse().unwrap(),
                peer_addr: ([127, 0, 0, 1], 1).into(),
                version: "1".into(),
            },
            state: MemberState::Alive,
            load: Load {
                clients: 10 * n as u32,
                max_clients,
                ..Load::default()
            },
            updated: Now::read(),
        };
        self.server
            .cluster
            .set_members(addrs.iter().enumerate().map(peer_status).collect());
    }

    /// Applies `change` to the ACL cache, as if it had been committed to the database, and
    /// re-authorizes all clients.
    fn change_acl(&self, change: impl FnOnce(&mut AclChanges)) {
        let mut changes = AclChanges::default();
        change(&mut changes);
        self.server.access.apply(0, changes);
        self.with_turn(|broker, turn| {
            broker
                .clients
                .all()
                .iter()
                .for_each(|client| self.server.enforce_acl(client, turn));
        });
    }

    pub fn set_rule(
        &self,
        principal: &str,
        subject: &str,
        access: hubbub_shared::protocol::access::Access,
    ) {
        let key = (principal.to_owned(), subject.parse().unwrap());
        self.change_acl(|changes| changes.rules.extend([(key, Some(access))]));
    }

    pub fn delete_token(&self, id: &str) {
        self.change_acl(|changes| changes.tokens.extend([(id.to_owned(), None)]));
    }

    /// Adds an account and returns a token for it.
    pub fn add_account(&self, name: &str) -> String {
        let account = Account {
            name: name.to_owned(),
            role: Role::User,
            password: None,
            serial: 0,
            password_version: 0,
            name_reused_at: None,
            created_at: Timestamp::EPOCH,
            display_name: None,
            oidc_id: None,
            has_second_factor: false,
        };
        let secret = new_token().unwrap();
        let (id, hash) = token_id_and_hash(&secret);
        let token = Token {
            account: name.to_owned(),
            hash,
            label: String::new(),
            expires_at: None,
            restrictions: None,
            serial: 0,
            issued_by: account.password_principal(),
            logged_out: false,
            created_at: Timestamp::EPOCH,
        };
        self.change_acl(|changes| {
            changes.names.insert(name.to_owned(), None);
            changes.accounts.insert(name.to_owned(), Some(account));
            changes.tokens.insert(id, Some(token));
        });
        secret
    }

    /// Redirects all clients to the peers.
    pub fn drain(&self) {
        let skip_busy = false;
        self.with_turn(|_, turn| self.server.drain_clients(skip_busy, turn));
    }

    /// Closes a client's connection without a closing event.
    pub fn drop_connection(&self, name: &str) {
        self.with_turn(|broker, turn| {
            broker.close(
                &broker.clients.find(name)[0],
                CloseReason::Silent("dropped by the test"),
                turn,
            )
        });
    }

    /// Assigns a connected client to an account.
    pub fn log_in(&self, client: &Client, account: &str) {
        let id = client.client_id();
        let client = self
            .server
            .broker
            .clients
            .all()
            .into_iter()
            .find(|candidate| candidate.id.to_string() == id);
        let account = AccountId {
            name: account.into(),
            serial: 0,
        };
        let login = self
            .server
            .access
            .login(Principal::Account(account, Credential::External));
        client.unwrap().set_login(Arc::new(login));
    }

    /// Closes all connections without a closing event.
    pub fn drop_connections(&self) {
        self.with_turn(|broker, turn| {
            broker.clients.all().iter().for_each(|client| {
                broker.close(client, CloseReason::Silent("dropped by the test"), turn)
            });
        });
    }

    /// Simulates a killed process by closing the listener and all connections.
    pub async fn kill(&mut self) {
        if let Some(accept_task) = self.accept_task.take() {
            accept_task.cancel().await;
        }
        self.drop_connections();
    }

    /// Returns the total number of connections accepted so far.
    pub fn total_connections(&self) -> u64 {
        self.server.broker.counters.clients_total.get()
    }

    /// Returns the patterns that the client named `name` is subscribed to.
    pub fn subscriptions(&self, name: &str) -> Vec<String> {
        let clients = self.server.broker.clients.find(name);
        let subscriptions = clients.iter().flat_map(|client| client.subscriptions());
        subscriptions
            .map(|subscription| subscription.pattern.to_string())
            .collect()
    }

    /// Returns `true` if a client provides `service`.
    pub fn has_provider(&self, service: &str) -> bool {
        self.server.services.local_offer(service).is_some()
    }
}

/// A TCP proxy between clients and a hub, for injecting network faults.
pub struct Relay {
    addr: String,
    target: Arc<Mutex<Option<String>>>,
    is_one_shot: Arc<AtomicBool>,
    is_frozen: Arc<AtomicBool>,
}

impl Relay {
    pub async fn to(hub: &Hub) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Advertise the relay's address, so that clients do not bypass it when they reconnect.
        hub.server
            .cluster
            .set_addrs(listener.local_addr().unwrap(), None);
        let addr = listener.local_addr().unwrap().to_string();
        let relay = Relay {
            addr,
            target: Arc::default(),
            is_one_shot: Arc::default(),
            is_frozen: Arc::default(),
        };
        relay.set_target(Some(&hub.addr));
        let target = relay.target.clone();
        let is_frozen = relay.is_frozen.clone();
        let is_one_shot = relay.is_one_shot.clone();
        task::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let addr = if is_one_shot.swap(false, Ordering::Relaxed) {
                    target.lock().unwrap().take()
                } else {
                    target.lock().unwrap().clone()
                };
                let Some(addr) = addr else {
                    continue;
                };
                let Ok(hub) = TcpStream::connect(addr).await else {
                    continue;
                };
                task::spawn(forward(client.clone(), hub.clone(), is_frozen.clone()));
                task::spawn(forward(hub, client, is_frozen.clone()));
            }
        });
        relay
    }

    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Sets where new connections are forwarded. With `None`, they are closed immediately.
    pub fn set_target(&self, addr: Option<&str>) {
        *self.target.lock().unwrap() = addr.map(str::to_owned);
    }

    /// Forwards the next connection, and closes later ones until [`Relay::set_target`] is called.
    pub fn forward_once(&self) {
        self.is_one_shot.store(true, Ordering::Relaxed);
    }

    /// Stops forwarding data, including the end of the stream.
    pub fn freeze(&self) {
        self.is_frozen.store(true, Ordering::Relaxed);
    }
}

async fn forward(mut from: TcpStream, mut to: TcpStream, is_frozen: Arc<AtomicBool>) {
    let mut buf = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut buf).await.unwrap_or(0);
        if is_frozen.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
        if count == 0 || to.write_all(&buf[..count]).await.is_err() {
            let _ = to.shutdown(Shutdown::Write);
            return;
        }
    }
}

/// Starts a mock server. After each read from a client, it sends the next entry of `responses`.
///
/// Returns its address and a log of all received data. The word `gone` is appended to the log when
/// a client disconnects.
pub async fn mock_server(responses: &[&str]) -> (String, Arc<Mutex<String>>) {
    let responses: Vec<String> = responses.iter().map(|text| (*text).to_owned()).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let received = Arc::<Mutex<String>>::default();
    let received_log = received.clone();
    task::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut responses = responses.clone().into_iter();
            let received_log = received_log.clone();
            task::spawn(async move {
                let mut buf = vec![0; 64 << 10];
                while let Ok(count @ 1..) = client.read(&mut buf).await {
                    received_log
                        .lock()
                        .unwrap()
                        .push_str(&String::from_utf8_lossy(&buf[..count]));
                    let _ = client
                        .write_all(responses.next().unwrap_or_default().as_bytes())
                        .await;
                }
                received_log.lock().unwrap().push_str("gone");
            });
        }
    });
    (addr, received)
}
