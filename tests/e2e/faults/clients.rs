//! Simulates many raw JSON clients on one thread.
//!
//! The clients publish, subscribe, provide and call services, request lists, and reconnect when
//! they lose their server. All of their traffic is passed to the checker.

use crate::faults::guarantees::Checker;
use crate::faults::history::{Entry, Fault, Time};
use fastrand::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufWriter, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// Number of `room.*` channels.
const ROOM_CHANNELS: u64 = 3;
/// Number of `join.*` channels. Each [`Role::Joiner`] subscribes to them one by one.
const JOIN_CHANNELS: u64 = 12;
/// The request timeout. It is long enough to outlast a short pause of the provider's server.
const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// If the client thread does not run for this long, the machine is overloaded, and the servers may
/// have been starved of CPU too.
const STARVATION_THRESHOLD: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// The behavior of a simulated client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Publishes a few messages every few milliseconds.
    Publisher,
    /// Subscribes to channels by name and through an overlapping pattern.
    Subscriber,
    /// Subscribes, and periodically stops reading for up to three seconds.
    SlowSubscriber,
    /// Periodically subscribes to one more channel.
    Joiner,
    /// Subscribes as a member of a group, to either a channel name or a pattern.
    GroupMember,
    /// Subscribes to `$sys` events.
    Watcher,
    /// Provides the service `far` on the first server, and `near` on all others.
    Provider,
    /// Sends requests to both services.
    Caller,
    /// Requests cluster-wide lists.
    Lister,
    /// Publishes once and disconnects, either gracefully or with a reset.
    Transient,
}

const ROLES: [Role; 11] = [
    Role::Publisher,
    Role::Publisher,
    Role::Subscriber,
    Role::SlowSubscriber,
    Role::Joiner,
    Role::GroupMember,
    Role::Watcher,
    Role::Provider,
    Role::Caller,
    Role::Lister,
    Role::Transient,
];

struct Client {
    role: Role,
    server: usize,
    connection: Option<Connection>,
    next_action_at: Time,
}

struct Connection {
    /// The ID by which the checker identifies this connection.
    conn: usize,
    stream: TcpStream,
    input: Vec<u8>,
    output: VecDeque<u8>,
    /// The client does not read before this time.
    paused_until: Time,
    /// Number of actions performed on this connection.
    steps: u64,
    connected_at: Time,
}

/// All simulated clients, and the checker that verifies their traffic.
pub(crate) struct Clients {
    pub checker: Checker,
    /// Whether the clients are generating load.
    pub is_active: bool,
    clients: Vec<Client>,
    addrs: Vec<SocketAddr>,
    started: Instant,
    last_poll: Time,
    /// Whether no socket was ready in the last poll.
    is_quiet: bool,
    last_conn: usize,
    last_id: u64,
    rng: Rng,
    debug_log: Box<dyn Write>,
}

/// Reports injected faults to the client thread. The `Instant` is the start of the test.
pub(crate) struct FaultLog(Sender<(Time, Entry)>, Instant);

impl FaultLog {
    pub(crate) fn record(&self, entry: Entry) {
        // The receiver is dropped if the client thread panics.
        let _ = self.0.send((self.1.elapsed(), entry));
    }
}

impl Clients {
    /// Creates one client for each entry of [`ROLES`] on each server.
    pub(crate) fn new(addrs: Vec<SocketAddr>, rng: Rng) -> Clients {
        let client = |server, role| Client {
            role,
            server,
            connection: None,
            next_action_at: Time::ZERO,
        };
        let clients = (0..addrs.len())
            .flat_map(|server| ROLES.map(|role| client(server, role)))
            .collect();
        Clients {
            checker: Checker::default(),
            is_active: true,
            clients,
            addrs,
            started: Instant::now(),
            last_poll: Time::ZERO,
            is_quiet: false,
            last_conn: 0,
            last_id: 0,
            rng,
            debug_log: Box::new(std::io::sink()),
        }
    }

    pub(crate) fn now(&self) -> Time {
        self.started.elapsed()
    }

    /// Returns the name and server index of every connected client.
    pub(crate) fn connected(&self) -> Vec<(String, usize)> {
        let connections = self.clients.iter().filter_map(|client| {
            client
                .connection
                .as_ref()
                .map(|connection| (connection, client.server))
        });
        connections
            .map(|(connection, server)| (client_name(connection.conn), server))
            .collect()
    }

    /// Returns `true` if all transient clients have disconnected, and all others are connected and
    /// have nothing left to read.
    pub(crate) fn is_idle(&self) -> bool {
        let is_settled =
            |client: &Client| client.connection.is_some() == (client.role != Role::Transient);
        self.is_quiet
            && self.checker.replies.pending_count() == 0
            && self.clients.iter().all(is_settled)
    }

    /// Starts logging all traffic and faults to `path`.
    pub(crate) fn open_debug_log(&mut self, path: &Path) {
        self.debug_log = Box::new(BufWriter::new(
            File::create(path).expect("failed to create the debug log"),
        ));
    }

    /// Appends all violations to the debug log, clears them, and returns a summary.
    pub(crate) fn take_report(&mut self) -> String {
        let violations = std::mem::take(&mut self.checker.violations);
        for violation in &violations.0 {
            let _ = writeln!(
                self.debug_log,
                "{:.4} violation: {violation:?}",
                violation.at.as_secs_f64()
            );
        }
        let _ = self.debug_log.flush();
        violations.report()
    }

    /// Writes `entry` to the debug log and passes it to the checker.
    pub(crate) fn record(&mut self, at: Time, entry: &Entry) {
        let time = at.as_secs_f64();
        let _ = match entry {
            Entry::Received { conn, object } => {
                writeln!(self.debug_log, "{time:.4} {conn} < {object}")
            }
            Entry::Sent { conn, command } => {
                writeln!(self.debug_log, "{time:.4} {conn} > {command}")
            }
            other => writeln!(self.debug_log, "{time:.4} {other:?}"),
        };
        self.checker.observe(at, entry);
    }

    /// Drives the clients while `job` runs on another thread.
    pub(crate) fn run_during<T: Send>(&mut self, job: impl FnOnce(&FaultLog) -> T + Send) -> T {
        let (sender, entries) = channel();
        let log = FaultLog(sender, self.started);
        self.last_poll = self.now();
        std::thread::scope(|scope| {
            let job = scope.spawn(move || job(&log));
            while !job.is_finished() {
                self.poll_once(&entries);
            }
            self.poll_once(&entries);
            job.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Drives the clients until `condition` holds. Returns `false` on timeout.
    pub(crate) fn run_until(
        &mut self,
        timeout: Duration,
        mut condition: impl FnMut(&Clients) -> bool,
    ) -> bool {
        let (_sender, no_faults) = channel();
        let deadline = self.now() + timeout;
        self.last_poll = self.now();
        self.is_quiet = false; // unknown until the next poll
        while !condition(self) {
            if self.now() > deadline {
                return false;
            }
            // Poll for a while between checks, because evaluating the condition can be expensive.
            let next = self.now() + Duration::from_millis(20);
            while self.now() < next {
                self.poll_once(&no_faults);
            }
        }
        true
    }

    /// Publishes a final message from every publisher to every channel.
    pub(crate) fn publish_final_messages(&mut self) {
        for index in 0..self.clients.len() {
            if self.clients[index].role == Role::Publisher {
                for channel in channels() {
                    self.publish(index, &channel);
                }
            }
        }
    }

    /// Disconnects every [`Role::Joiner`], so that it subscribes again during the next round's
    /// faults.
    pub(crate) fn reset_joiners(&mut self) {
        for index in 0..self.clients.len() {
            if self.clients[index].role == Role::Joiner {
                self.disconnect(index, /* gracefully */ true);
            }
        }
    }

    /// Polls the sockets briefly, performs all ready I/O, and runs the client actions that are due.
    fn poll_once(&mut self, entries: &Receiver<(Time, Entry)>) {
        let now = self.now();
        let last = std::mem::replace(&mut self.last_poll, now);
        if now - last > STARVATION_THRESHOLD {
            // The starvation affects all servers, so `usize::MAX` stands in for the server index.
            self.record(
                last,
                &Entry::Fault {
                    fault: Fault::CpuStarvation,
                    server: usize::MAX,
                    peers: Vec::new(),
                },
            );
            self.record(now, &Entry::Healed { server: usize::MAX });
        }

        let polled_clients: Vec<usize> = (0..self.clients.len())
            .filter(|index| {
                self.clients[*index]
                    .connection
                    .as_ref()
                    .is_some_and(|connection| connection.paused_until <= now || !self.is_active)
            })
            .collect();
        let mut fds: Vec<PollFd> = Vec::new();
        for connection in polled_clients
            .iter()
            .filter_map(|index| self.clients[*index].connection.as_ref())
        {
            let write_flag = if connection.output.is_empty() {
                PollFlags::empty()
            } else {
                PollFlags::OUT
            };
            fds.push(PollFd::new(&connection.stream, PollFlags::IN | write_flag));
        }
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: 4_000_000,
        };
        let _ = poll(&mut fds, Some(&timeout)); // EINTR is just an early wakeup
        let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        drop(fds);
        self.is_quiet = !ready.contains(&true);

        self.record_faults(entries);
        for index in polled_clients
            .into_iter()
            .zip(ready)
            .filter(|(_, ready)| *ready)
            .map(|(index, _)| index)
        {
            self.read(index, entries);
        }
        for index in 0..self.clients.len() {
            if self.clients[index].next_action_at <= self.now() {
                self.act(index);
            }
            self.write(index);
        }
    }

    fn record_faults(&mut self, entries: &Receiver<(Time, Entry)>) {
        while let Ok((at, entry)) = entries.try_recv() {
            self.record(at, &entry);
        }
    }

    fn read(&mut self, index: usize, entries: &Receiver<(Time, Entry)>) {
        let Some(connection) = self.clients[index].connection.as_mut() else {
            return;
        };
        let mut buffer = [0; 64 << 10];
        let is_closed = match connection.stream.read(&mut buffer) {
            Ok(0) => true,
            Ok(n) => {
                connection.input.extend_from_slice(&buffer[..n]);
                false
            }
            Err(e) => !matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        };

        let conn = connection.conn;
        let mut input = std::mem::take(&mut connection.input);
        // A fault is reported before it is injected. Record pending faults first, so that the
        // history lists a fault before any data that it affected.
        self.record_faults(entries);
        let complete_len = input
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        for line in input[..complete_len]
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
        {
            let object = parse_line(line);
            let response = (object["event"] == "request").then(|| {
                json!({"op": "respond", "request_id": object["request_id"], "data": object["data"]})
            });
            let time = self.now();
            self.record(time, &Entry::Received { conn, object });
            if let Some(response) = response {
                self.send(index, response);
            }
        }

        if is_closed {
            return self.on_disconnect(index, /* by_client */ false);
        }
        input.drain(..complete_len);
        if let Some(connection) = self.clients[index].connection.as_mut() {
            connection.input = input;
        }
    }

    fn write(&mut self, index: usize) {
        let Some(connection) = self.clients[index].connection.as_mut() else {
            return;
        };
        while !connection.output.is_empty() {
            match connection.stream.write(connection.output.as_slices().0) {
                Ok(n) => drop(connection.output.drain(..n)),
                // Ignore the error. `read` detects a broken connection after it has received any
                // remaining data.
                Err(_) => return,
            }
        }
    }

    /// Records a closed connection and schedules the reconnect.
    fn on_disconnect(&mut self, index: usize, by_client: bool) {
        let now = self.now();
        if let Some(connection) = self.clients[index].connection.take() {
            self.clients[index].next_action_at = now + RECONNECT_DELAY;
            self.record(
                now,
                &Entry::Closed {
                    conn: connection.conn,
                    by_client,
                },
            );
        }
    }

    /// Closes a client's connection, either gracefully or with a reset.
    fn disconnect(&mut self, index: usize, gracefully: bool) {
        if !gracefully && let Some(connection) = &self.clients[index].connection {
            let _ =
                rustix::net::sockopt::set_socket_linger(&connection.stream, Some(Duration::ZERO));
        }
        self.on_disconnect(index, /* by_client */ true);
    }

    fn send(&mut self, index: usize, mut command: Value) {
        let now = self.now();
        let Some(connection) = self.clients[index].connection.as_mut() else {
            return;
        };
        self.last_id += 1;
        command["id"] = json!(self.last_id);
        connection.output.extend(format!("{command}\n").bytes());
        let conn = connection.conn;
        self.record(now, &Entry::Sent { conn, command });
    }

    fn publish(&mut self, index: usize, channel: &str) {
        // The payload starts with the command's id, which identifies the message to the checker.
        let padding = if self.rng.u32(..50) == 0 {
            "x".repeat(self.rng.usize(..4000))
        } else {
            String::new()
        };
        let data = format!("{} {padding}", self.last_id + 1);
        self.send(
            index,
            json!({"op": "publish", "channel": channel, "data": data}),
        );
    }

    fn connect(&mut self, index: usize) {
        let role = self.clients[index].role;
        let server = self.clients[index].server;
        let now = self.now();
        self.clients[index].next_action_at = now + RECONNECT_DELAY;
        // This does not block. A dead server refuses the connection immediately, and the kernel
        // accepts it on behalf of a paused server.
        let Ok(stream) =
            TcpStream::connect_timeout(&self.addrs[server], Duration::from_millis(200))
        else {
            return;
        };
        stream
            .set_nonblocking(true)
            .expect("failed to make the socket non-blocking");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");

        self.last_conn += 1;
        let conn = self.last_conn;
        let input = Vec::new();
        let output = VecDeque::new();
        self.clients[index].connection = Some(Connection {
            conn,
            stream,
            input,
            output,
            paused_until: Time::ZERO,
            steps: 0,
            connected_at: now,
        });
        self.record(now, &Entry::Opened { conn, server });
        self.send(index, json!({"op": "hello", "name": client_name(conn)}));

        let subscribe = |channel: &str| json!({"op": "subscribe", "channel": channel});
        let member =
            |channel: &str| json!({"op": "subscribe", "channel": channel, "group": "workers"});
        let commands = match role {
            Role::Subscriber => vec![
                subscribe("room.0"),
                subscribe("room.*"),
                subscribe("jobs.a"),
            ],
            // Subscribe to `join.>` on the first server only. On the other servers, each `Joiner`
            // is then the first subscriber of its channels.
            Role::SlowSubscriber if server == 0 => vec![subscribe("room.1"), subscribe("join.>")],
            Role::SlowSubscriber => vec![subscribe("room.1")],
            Role::GroupMember if server.is_multiple_of(2) => vec![member("jobs.a")],
            Role::GroupMember => vec![member("jobs.*")],
            Role::Watcher => vec![subscribe("$sys.client.*"), subscribe("$sys.server.*")],
            Role::Provider if server == 0 => vec![json!({"op": "serve", "service": "far"})],
            Role::Provider => vec![json!({"op": "serve", "service": "near"})],
            _ => Vec::new(),
        };
        for command in commands {
            self.send(index, command);
        }
    }

    /// Performs a client's next action and schedules the following one.
    fn act(&mut self, index: usize) {
        let role = self.clients[index].role;
        let server = self.clients[index].server;
        let now = self.now();
        let Some(connection) = self.clients[index].connection.as_mut() else {
            if self.is_active || role != Role::Transient {
                self.connect(index);
            }
            return;
        };

        connection.steps += 1;
        let steps = connection.steps;
        let is_new = now < connection.connected_at + Duration::from_secs(1);
        let delay_ms = match role {
            Role::Publisher if self.is_active => {
                // Publish more on a new connection, since its server may have just started.
                for _ in 0..self.rng.u32(1..=if is_new { 4 } else { 2 }) {
                    let channels = channels();
                    let channel = &channels[self.rng.usize(..channels.len())];
                    self.publish(index, channel);
                }
                self.rng.u64(5..40)
            }
            Role::Joiner if self.is_active && steps <= JOIN_CHANNELS => {
                self.send(
                    index,
                    json!({"op": "subscribe", "channel": format!("join.{}", steps - 1)}),
                );
                self.rng.u64(200..1500)
            }
            Role::SlowSubscriber if self.is_active => {
                connection.paused_until = now + Duration::from_millis(self.rng.u64(..3000));
                self.rng.u64(1000..6000)
            }
            Role::Caller if self.is_active => {
                let service = if self.rng.bool() { "near" } else { "far" };
                let request = json!({
                    "op": "request",
                    "service": service,
                    // Identifies the request to the checker.
                    "data": self.rng.u64(..),
                    "timeout_ms": REQUEST_TIMEOUT_MS,
                });
                self.send(index, request);
                self.rng.u64(20..200)
            }
            Role::Lister if self.is_active => {
                let list = match self.rng.u32(..5) {
                    0 => json!({"op": "clients"}),
                    1 => json!({"op": "channels"}),
                    2 => json!({"op": "services"}),
                    3 => json!({"op": "who", "channel": "room.0"}),
                    _ => json!({"op": "history", "channel": "room.0", "limit": 5}),
                };
                self.send(index, list);
                self.rng.u64(100..800)
            }
            // Disconnect this provider periodically, so that its requests must fail over to another
            // one.
            Role::Provider if self.is_active && server == 1 && steps > 1 => {
                return self.disconnect(index, /* gracefully */ false);
            }
            Role::Provider if server == 1 => self.rng.u64(3000..15_000),
            Role::Transient if steps == 1 => {
                self.publish(index, "room.0");
                self.rng.u64(10..2000)
            }
            Role::Transient => {
                let gracefully = self.rng.bool();
                return self.disconnect(index, gracefully);
            }
            _ => 100,
        };
        self.clients[index].next_action_at = now + Duration::from_millis(delay_ms);
    }
}

/// Parses a reply or event. If the hub closes a connection before reading from it, the reason
/// arrives in the text encoding.
fn parse_line(line: &[u8]) -> Value {
    let text = String::from_utf8_lossy(line);
    match text
        .strip_prefix("* ")
        .map(|notice| notice.strip_prefix("closing: "))
    {
        Some(Some(reason)) => {
            json!({"event": "closing", "code": reason.split(':').next(), "text": reason})
        }
        Some(None) => json!({"event": "notice", "text": text}),
        None => serde_json::from_slice(line).unwrap_or_else(|e| panic!("{e}: {text}")),
    }
}

fn client_name(conn: usize) -> String {
    format!("c{conn}")
}

/// Returns all channels that publishers write to.
fn channels() -> Vec<String> {
    let rooms = (0..ROOM_CHANNELS).map(|n| format!("room.{n}"));
    rooms
        .chain((0..JOIN_CHANNELS).map(|n| format!("join.{n}")))
        .chain(["jobs.a".into(), "jobs.b".into()])
        .collect()
}
