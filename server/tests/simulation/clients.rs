//! Simulated clients. Each one drives a real session of the native protocol, without a socket.
//!
//! Everything that a client receives is parsed and checked against the invariants.

use crate::checks::DeliveryLog;
use crate::connections::take_bytes;
use crate::world::{Event, MS, World, trace};
use hubbub_broker::outbox::{Chunk, NextWrite, format};
use hubbub_broker::{Client, CloseReason};
use hubbub_native::NativeSession;
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_shared::names::Pattern;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// The role of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Role {
    /// Subscribes, publishes, sends requests and offers services.
    Plain,
    /// Subscribes only as a member of the named group. Each message goes to one member of a group.
    Member(&'static str),
    /// Subscribes to client connection events.
    Watcher,
    /// Publishes probe messages and sends requests to verify delivery once all faults are repaired.
    Prober,
}

pub(crate) struct SimClient {
    pub host: usize,
    /// Identifies the server process that the client is connected to.
    pub incarnation: u64,
    pub role: Role,
    pub client: Arc<Client>,
    pub disconnected: bool,
    /// Every pattern that the client has ever subscribed to.
    pub subscription_history: Vec<Pattern>,
    pub services: BTreeSet<String>,
    /// Commands that are waiting for a reply, by id.
    pub pending: BTreeMap<u64, String>,
    /// Replies by command id, if `records_replies` is set.
    pub replies: BTreeMap<u64, Value>,
    pub records_replies: bool,
    /// The received copies of the latest probe message. See [`Role::Prober`].
    pub probes: Vec<Value>,
    pub deliveries: DeliveryLog,
    session: NativeSession,
    last_id: u64,
    /// The number of published messages, by channel.
    published: BTreeMap<&'static str, u64>,
}

impl World {
    /// Connects a client and returns its index.
    pub(crate) fn connect(&mut self, host: usize, role: Role) -> usize {
        let now = self.now(host);
        let server = self.server(host).expect("the server is running");
        let index = self.clients.len();
        let addr = SocketAddr::from(([192, 0, 2, host as u8], 10_000 + (index % 50_000) as u16));
        let mut turn = self.begin_turn(host);
        let client = server
            .broker
            .open(addr, None, &format::BEFORE_HANDSHAKE, &mut turn);
        let process = self.process_mut(host).expect("the server is running");
        process.clients.insert(client.key, index);
        let incarnation = process.incarnation;
        self.clients.push(SimClient {
            host,
            incarnation,
            role: role.clone(),
            client: client.clone(),
            disconnected: false,
            subscription_history: Vec::new(),
            services: BTreeSet::new(),
            pending: BTreeMap::new(),
            replies: BTreeMap::new(),
            records_replies: false,
            probes: Vec::new(),
            deliveries: DeliveryLog::default(),
            session: NativeSession::new(&server, &client, now),
            last_id: 0,
            published: BTreeMap::new(),
        });
        self.checks.clients_by_id.insert(client.id, index);
        trace!(
            self,
            "client {index} connects to {} as {:?}", server.broker.name, role
        );
        self.finish_turn(host, turn);
        index
    }

    /// Connects a [`Role::Watcher`] to a new server, before that server has connected to any peer.
    pub(crate) fn connect_watcher(&mut self, host: usize) {
        let watcher = self.connect(host, Role::Watcher);
        let channels = r#"["$sys.client.opened","$sys.client.closed","$sys.server.down"]"#;
        self.send_command(
            watcher,
            &format!(r#""op":"subscribe","channels":{channels}"#),
        );
        for channel in [
            "$sys.client.opened",
            "$sys.client.closed",
            "$sys.server.down",
        ] {
            self.clients[watcher]
                .subscription_history
                .push(Pattern::parse(channel).expect("a channel"));
        }
    }

    /// Sends a JSON command with a new id, and returns the id. `command` holds the members of the
    /// JSON object, without the braces.
    pub(crate) fn send_command(&mut self, client_idx: usize, command: &str) -> u64 {
        let sim_client = &mut self.clients[client_idx];
        sim_client.last_id += 1;
        let id = sim_client.last_id;
        sim_client.pending.insert(id, command.to_owned());
        self.send_lines(client_idx, &format!("{{{command},\"id\":{id}}}\n"));
        id
    }

    /// Sends raw protocol lines.
    pub(crate) fn send_lines(&mut self, client_idx: usize, lines: &str) {
        let host = self.clients[client_idx].host;
        let sim_client = &self.clients[client_idx];
        if sim_client.disconnected || sim_client.client.is_closed() {
            return;
        }
        let Some(process) = self.hosts[host].process.as_mut() else {
            return;
        };
        if process.suspended {
            return process
                .deferred
                .push(Event::ClientInput(client_idx, lines.to_owned()));
        }
        trace!(self, "client {client_idx} sends {}", lines.trim_end());
        let mut turn = self.begin_turn(host);
        let sim_client = &mut self.clients[client_idx];
        let consumed = sim_client
            .session
            .on_data(&mut turn, Input::Borrowed(lines.as_bytes()));
        self.finish_turn(host, turn);
        if consumed < lines.len() {
            // Backpressure: too many of the client's commands are waiting for peers.
            self.schedule(
                host,
                10 * MS,
                Event::ClientInput(client_idx, lines[consumed..].to_owned()),
            );
        }
    }

    pub(crate) fn disconnect(&mut self, client_idx: usize) {
        let sim_client = &mut self.clients[client_idx];
        sim_client.disconnected = true;
        let host = sim_client.host;
        let Some(server) = self.server(host) else {
            return;
        };
        trace!(self, "client {client_idx} disconnects");
        let mut turn = self.begin_turn(host);
        server.broker.close(
            &self.clients[client_idx].client,
            CloseReason::Silent("closed by client"),
            &mut turn,
        );
        let key = self.clients[client_idx].client.key;
        self.finish_turn(host, turn);
        if let Some(process) = self.process_mut(host) {
            process.clients.remove(&key);
        }
    }

    /// Publishes `count` messages in one write.
    pub(crate) fn publish(&mut self, client_idx: usize, channel: &'static str, count: u64) {
        let sim_client = &mut self.clients[client_idx];
        let mut lines = String::new();
        for _ in 0..count {
            let n = sim_client.published.entry(channel).or_default();
            *n += 1;
            let data = format!(r#"{{"p":{client_idx},"n":{n}}}"#);
            lines += &format!("{{\"op\":\"publish\",\"channel\":\"{channel}\",\"data\":{data}}}\n");
        }
        self.send_lines(client_idx, &lines);
    }

    /// Drains a client's outbox and handles each line.
    pub(crate) fn flush_client(&mut self, host: usize, client: &Arc<Client>) {
        let client_idx = self
            .process(host)
            .and_then(|process| process.clients.get(&client.key))
            .copied();
        let mut bytes = Vec::new();
        let mut written_chunk = Chunk::default();
        let closed = loop {
            match client.outbox.next_chunk(written_chunk) {
                NextWrite::Idle => break false,
                NextWrite::Ended => break true,
                NextWrite::Chunk(mut chunk) => {
                    bytes.extend(take_bytes(&mut chunk));
                    written_chunk = chunk;
                }
            }
        };

        let Some(client_idx) = client_idx else {
            return;
        };
        for line in bytes
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            let value: Value = serde_json::from_slice(line).unwrap_or_else(|e| {
                panic!(
                    "client {client_idx} received invalid JSON {}: {e}",
                    String::from_utf8_lossy(line)
                )
            });
            self.handle_line(client_idx, value);
        }
        if closed {
            self.clients[client_idx].disconnected = true;
        }
    }

    fn handle_line(&mut self, client_idx: usize, value: Value) {
        // In a reply, `re` is the id of the command.
        if let Some(command_id) = value.get("re") {
            return self.handle_reply(client_idx, command_id.as_u64(), &value);
        }
        match value["event"].as_str().unwrap_or_default() {
            "message" => self.check_message(client_idx, value),
            "direct" => self.check_direct_message(client_idx, &value),
            "request" => self.handle_request(client_idx, &value),
            event => trace!(
                self,
                "client {client_idx} receives {event}: {}", value["message"]
            ),
        }
    }

    fn handle_reply(&mut self, client_idx: usize, command_id: Option<u64>, reply: &Value) {
        let outcome = match reply.get("error") {
            None => "ok".to_owned(),
            Some(error) => format!("{} {}", error["code"], error["message"]),
        };
        let sim_client = &mut self.clients[client_idx];
        // A publish without an id gets a reply only if it fails.
        let id = command_id
            .unwrap_or_else(|| panic!("client {client_idx}'s publish was rejected: {outcome}"));
        // Id 0 is reserved for the `respond` commands that `handle_request` sends.
        if id == 0 {
            return trace!(self, "client {client_idx} has responded: {outcome}");
        }
        let Some(command) = sim_client.pending.remove(&id) else {
            panic!("client {client_idx} got a second reply to {id}: {reply}");
        };
        if sim_client.records_replies {
            sim_client.replies.insert(id, reply.clone());
        }
        // Services echo the request's random `q` field, which shows whether the reply belongs to
        // this command.
        let echoed = reply["ok"]["data"]["q"].as_u64();
        assert!(
            echoed.is_none_or(|q| command.contains(&format!("\"q\":{q}}}"))),
            "{command} got {reply}"
        );
        trace!(self, "client {client_idx} receives reply {id}: {outcome}");
    }

    /// Handles a service request. The client responds after a random delay. While faults are being
    /// injected, it sometimes does not respond at all.
    fn handle_request(&mut self, client_idx: usize, request: &Value) {
        trace!(
            self,
            "client {client_idx} receives request {}", request["data"]
        );
        let responds = self.is_healed || self.rng.u32(0..5) > 0;
        if responds {
            let id = &request["request_id"];
            let data = &request["data"];
            let delay = self.rng.u64(0..300 * MS);
            let line =
                format!("{{\"op\":\"respond\",\"request_id\":{id},\"data\":{data},\"id\":0}}\n");
            let host = self.clients[client_idx].host;
            self.schedule(host, delay, Event::ClientInput(client_idx, line));
        }
    }
}
