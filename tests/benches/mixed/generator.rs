//! The open-loop load generator: one thread that drives all clients and receives the webhooks.
//!
//! An operation starts when it is due, whether or not earlier ones have completed, and its latency
//! counts from that time.

use crate::clients;
use crate::servers::Servers;
use crate::workload::{
    self, ALERT_CHANNEL, BROWSERS, DASHBOARDS, Kind, OPEN_ALERTS, RELOADS, ROOMS,
    ROOMS_PER_BROWSER, SENSORS, SOURCES, Source, VISIBLE_BROWSERS,
};
use anyhow::{Context, Result, ensure};
use hubbub_benches::net::{Net, READ_BYTES, ReadOutcome};
use hubbub_benches::peers::http::{frame_head, frame_len, message_len};
use hubbub_benches::peers::{Protocol, peer};
use hubbub_tests::Socket;
use hubbub_tests::client::brokers::{packet, text};
use memchr::memmem;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

/// The time after which an incomplete operation counts as lost.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most HTTP requests in flight. It bounds the number of file descriptors.
const MAX_REQUESTS: usize = 2_000;

/// The first byte of an MQTT `PUBLISH` packet with QoS 0.
const MQTT_PUBLISH: u8 = 0x30;
/// The first bytes of WebSocket control frames.
const WEBSOCKET_PING: u8 = 0x89;
const WEBSOCKET_PONG: u8 = 0x8a;

/// The times that were measured in one run, in milliseconds.
#[derive(Default)]
pub(crate) struct Samples {
    pub latencies_ms: BTreeMap<Kind, Vec<f64>>,
    /// How late the generator started each operation. The latencies include this.
    pub lags_ms: Vec<f64>,
}

pub(crate) struct Generator<'a> {
    servers: &'a Servers,
    webhook: TcpListener,
    /// The kinds of operation to perform.
    kinds: Vec<Kind>,
    mqtt: &'static dyn Protocol,
    rng: fastrand::Rng,
    net: Net,
    /// The role of each connection in `net`.
    roles: Vec<Role>,
    sensors: Vec<usize>,
    /// The connection on which each visible browser sends.
    senders: Vec<usize>,
    /// When each visible browser may next perform each of the [`RELOADS`].
    reloads_due: Vec<[Instant; RELOADS.len()]>,
    /// The closed connections, which new requests replace.
    free_slots: Vec<usize>,
    requests_in_flight: usize,
    /// The number of operations so far of each of the [`SOURCES`].
    counts: [usize; SOURCES.len()],
    /// All operations, by number. Those before `first_incomplete` are complete.
    operations: Vec<Operation>,
    first_incomplete: usize,
    /// The numbers of the unresolved alerts that have paged, oldest first.
    paged_alerts: VecDeque<usize>,
    pub samples: Samples,
}

#[derive(Debug, Clone, Copy)]
enum Role {
    Mqtt,
    /// The WebSocket of the browser with this number.
    Browser(usize),
    /// A browser's persistent HTTP connection to ntfy.
    KeepAlive,
    /// A connection for one HTTP request, and the operation that its response completes.
    Request(Option<usize>),
    /// A server's connection to the webhook receiver.
    Webhook,
}

struct Operation {
    kind: Kind,
    due: Instant,
    /// The number of deliveries or replies that have yet to arrive.
    outstanding: usize,
}

impl<'a> Generator<'a> {
    /// Connects all long-lived clients. Leaves out the `kinds` that the servers do not support.
    pub(crate) fn connect(
        servers: &'a Servers,
        webhook: TcpListener,
        kinds: &[Kind],
    ) -> Result<Generator<'a>> {
        let is_hub = servers.is_hub();
        let mut kinds = kinds.to_vec();
        if !is_hub {
            kinds.retain(|k| matches!(k, Kind::Chat | Kind::Sensor | Kind::Page | Kind::Script));
        }
        let mut net = Net::new(None)?;
        webhook.set_nonblocking(true)?;
        net.listen(&webhook)?;

        let mut roles = Vec::new();
        let mut adopt = |socket: Socket, role| {
            let stream = socket.stream().try_clone()?;
            stream.set_nonblocking(true)?;
            roles.push(role);
            net.adopt(stream)
        };
        let mut sensors = Vec::new();
        for number in 0..SENSORS {
            sensors.push(adopt(clients::sensor(servers, number)?, Role::Mqtt)?);
        }
        for number in 0..DASHBOARDS {
            adopt(clients::dashboard(servers, number)?, Role::Mqtt)?;
        }
        let mut senders = Vec::new();
        for number in 0..BROWSERS {
            let is_watching = number < VISIBLE_BROWSERS && kinds.contains(&Kind::Reload);
            let socket = clients::browser(servers, number, is_watching)?;
            let websocket = adopt(socket, Role::Browser(number))?;
            if number < VISIBLE_BROWSERS && is_hub {
                senders.push(websocket);
            } else if number < VISIBLE_BROWSERS {
                senders.push(adopt(Socket::connect(servers.http), Role::KeepAlive)?);
            }
        }

        Ok(Generator {
            servers,
            webhook,
            kinds,
            mqtt: peer("mosquitto").protocol,
            rng: fastrand::Rng::with_seed(1),
            net,
            roles,
            sensors,
            senders,
            reloads_due: vec![[Instant::now(); RELOADS.len()]; VISIBLE_BROWSERS],
            free_slots: Vec::new(),
            requests_in_flight: 0,
            counts: [0; SOURCES.len()],
            operations: Vec::new(),
            first_incomplete: 0,
            paged_alerts: VecDeque::new(),
            samples: Samples::default(),
        })
    }

    /// Generates `multiple` times the rates of the workload for `duration`, and waits until all
    /// operations are complete.
    ///
    /// # Errors
    ///
    /// Fails if a message is lost or duplicated, a request is rejected, or a client is disconnected.
    pub(crate) fn run(&mut self, multiple: f64, duration: Duration) -> Result<()> {
        // The schedule has a generator of its own, so that it is the same for all servers.
        let mut rng = fastrand::Rng::with_seed(3);
        let mut gap = |source: &Source| {
            let mean_s = source.period_s / source.clients as f64 / multiple;
            Duration::from_secs_f64(-(1.0 - rng.f64()).ln() * mean_s)
        };
        let mut buffer = vec![0; READ_BYTES];
        let start = Instant::now();
        let end = start + duration;
        let mut schedule = SOURCES.map(|source| start + gap(&source));

        loop {
            let now = Instant::now();
            let next_due = loop {
                let next = schedule.iter_mut().enumerate().min_by_key(|(_, due)| **due);
                let (index, due) = next.expect("there are sources");
                if *due > now.min(end) {
                    break *due;
                }
                if self.kinds.contains(&SOURCES[index].kind) {
                    self.samples.lags_ms.push(elapsed_ms(*due));
                    self.start(index, *due)?;
                }
                *due += gap(&SOURCES[index]);
            };
            if self.is_complete()? && self.requests_in_flight == 0 && now >= end {
                return Ok(());
            }
            ensure!(now < end + 2 * TIMEOUT, "an HTTP request got no response");

            // epoll rounds a timeout up to milliseconds, so the last one is spent spinning.
            let timeout = next_due.saturating_duration_since(Instant::now());
            let timeout_ms = timeout.as_millis() as u64;
            self.net.wait(Some(Duration::from_millis(timeout_ms)))?;
            self.accept_webhook()?;
            for index in std::mem::take(&mut self.net.readable) {
                self.read(index, &mut buffer)?;
            }
        }
    }

    /// Starts the next operation of one of the [`SOURCES`].
    fn start(&mut self, index: usize, due: Instant) -> Result<()> {
        let source = SOURCES[index];
        let client = self.counts[index] % source.clients;
        self.counts[index] += 1;
        let servers = self.servers;

        match source.kind {
            Kind::Chat => {
                let number = self.begin(Kind::Chat, due, BROWSERS * ROOMS_PER_BROWSER / ROOMS);
                let room = workload::room(client);
                let text = workload::message(number, &mut self.rng);
                let bytes = if servers.is_hub() {
                    let once = format!("{client}x-{number}");
                    clients::frame(&json!({
                        "op": "publish", "channel": room, "data": text, "once": once, "id": "chat",
                    }))
                } else {
                    clients::post(&format!("/{room}"), "", &text).into_bytes()
                };
                self.send(self.senders[client], &bytes)
            }
            Kind::Sensor => {
                let number = self.begin(Kind::Sensor, due, DASHBOARDS);
                let topic = text(&format!("sensors/{client}/state"));
                let reading = workload::reading(number, &mut self.rng);
                let no_properties = [0];
                let bytes = packet(MQTT_PUBLISH, &[&topic, &no_properties, reading.as_bytes()]);
                self.send(self.sensors[client], &bytes)
            }
            Kind::Page => {
                let number = self.begin(Kind::Page, due, 1);
                let text = workload::message(number, &mut self.rng);
                self.report_alert(number, Some(text))
            }
            Kind::Script => {
                let number = self.begin(Kind::Script, due, BROWSERS / ROOMS);
                let path = format!("/{}", workload::script_channel(client));
                let text = workload::message(number, &mut self.rng);
                self.request(servers.http, &path, &self.authorization(), &text, None)
            }
            Kind::Search => {
                let text = workload::search_term(&mut self.rng);
                let search = json!({ "op": "search", "text": text, "limit": 50 });
                self.call(Kind::Search, due, client, search)
            }
            Kind::Monitor => {
                let credentials = servers.credentials.as_ref().context("no monitors")?;
                let path = &credentials.ping_paths[client];
                let number = self.begin(Kind::Monitor, due, 1);
                self.request(servers.http, path, "", "", Some(number))
            }
            Kind::Marker | Kind::Reload => unreachable!("these follow events"),
        }
    }

    /// Records an operation, and returns its number.
    fn begin(&mut self, kind: Kind, due: Instant, outstanding: usize) -> usize {
        self.operations.push(Operation {
            kind,
            due,
            outstanding,
        });
        self.operations.len() - 1
    }

    /// Records a delivery or reply, and returns the kind of its operation.
    fn arrive(&mut self, number: usize) -> Result<Kind> {
        let operation = self.operations.get_mut(number).context("unknown number")?;
        let kind = operation.kind;
        ensure!(operation.outstanding > 0, "{kind:?}: got a duplicate");
        operation.outstanding -= 1;
        let latencies_ms = self.samples.latencies_ms.entry(kind).or_default();
        latencies_ms.push(elapsed_ms(operation.due));
        Ok(kind)
    }

    /// Returns `true` if all operations are complete. Fails if one has timed out.
    fn is_complete(&mut self) -> Result<bool> {
        while let Some(operation) = self.operations.get(self.first_incomplete) {
            let Operation {
                kind, outstanding, ..
            } = *operation;
            if outstanding > 0 {
                ensure!(
                    operation.due.elapsed() < TIMEOUT,
                    "{kind:?}: {outstanding} deliveries or replies are missing after {TIMEOUT:?}"
                );
                return Ok(false);
            }
            self.first_incomplete += 1;
        }
        Ok(true)
    }

    fn send(&mut self, index: usize, bytes: &[u8]) -> Result<()> {
        Ok(self.net.conns[index].send_all(bytes)?)
    }

    /// Starts an operation that the reply to a browser's command completes.
    fn call(&mut self, kind: Kind, due: Instant, browser: usize, mut command: Value) -> Result<()> {
        command["id"] = self.begin(kind, due, 1).into();
        self.send(self.senders[browser], &clients::frame(&command))
    }

    /// Opens an alert with `text`, or resolves it if there is none.
    fn report_alert(&mut self, number: usize, text: Option<String>) -> Result<()> {
        let key = format!("problem{number}");
        let (path, body) = if self.servers.is_hub() {
            let action = if text.is_some() { "open" } else { "resolve" };
            let body =
                json!({ "action": action, "channel": ALERT_CHANNEL, "key": key, "text": text });
            ("/v1/alert", body)
        } else {
            let labels = json!({ "alertname": key });
            let alert = match text {
                Some(text) => json!({ "labels": labels, "annotations": { "summary": text } }),
                None => json!({ "labels": labels, "endsAt": "2000-01-01T00:00:00Z" }),
            };
            ("/api/v2/alerts", json!([alert]))
        };
        let headers = self.authorization() + "Content-Type: application/json\r\n";
        self.request(self.servers.alerts, path, &headers, &body.to_string(), None)
    }

    /// Returns the header with which scripts log in, if they do.
    fn authorization(&self) -> String {
        let credentials = self.servers.credentials.as_ref();
        let header = credentials.map(|c| format!("Authorization: Bearer {}\r\n", c.scripts));
        header.unwrap_or_default()
    }

    /// Sends a `POST` request on a new connection, as `curl` does. Its response completes
    /// `operation`.
    fn request(
        &mut self,
        addr: SocketAddr,
        path: &str,
        headers: &str,
        body: &str,
        operation: Option<usize>,
    ) -> Result<()> {
        ensure!(
            self.requests_in_flight < MAX_REQUESTS,
            "{MAX_REQUESTS} HTTP requests are waiting for a response"
        );
        self.requests_in_flight += 1;
        let index = if let Some(index) = self.free_slots.pop() {
            self.net.redial(index, addr)?;
            self.roles[index] = Role::Request(operation);
            index
        } else {
            self.roles.push(Role::Request(operation));
            self.net.dial(addr)?
        };
        let request = clients::post(path, &format!("{headers}Connection: close\r\n"), body);
        self.send(index, request.as_bytes())
    }

    fn accept_webhook(&mut self) -> Result<()> {
        while self.net.acceptable {
            match self.webhook.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(true)?;
                    self.net.adopt(stream)?;
                    self.roles.push(Role::Webhook);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Drains a connection, and handles the packets that are complete.
    fn read(&mut self, index: usize, buffer: &mut [u8]) -> Result<()> {
        let role = self.roles[index];
        let may_close = matches!(role, Role::Request(_) | Role::Webhook);
        let conn = &mut self.net.conns[index];
        let mut inbox = std::mem::take(&mut conn.inbox);
        let is_closed = loop {
            match conn.read(buffer)? {
                ReadOutcome::Closed => break true,
                ReadOutcome::Drained(0) => break false,
                ReadOutcome::Drained(length) if !may_close => {
                    inbox.extend_from_slice(&buffer[..length]);
                    break false;
                }
                // The end of the stream may follow without another event.
                ReadOutcome::Drained(length) | ReadOutcome::More(length) => {
                    inbox.extend_from_slice(&buffer[..length]);
                }
            }
        };

        if let Role::Request(operation) = role
            && is_closed
        {
            check_status(&inbox)?;
            self.requests_in_flight -= 1;
            self.net.close(index)?;
            self.free_slots.push(index);
            return operation.map_or(Ok(()), |number| self.arrive(number).map(drop));
        }

        let mut unread = inbox.as_slice();
        while let Some(length) = self.packet_len(role, unread) {
            let (packet, rest) = unread.split_at(length);
            self.handle(index, packet)
                .with_context(|| format!("{role:?} got {}", preview(packet)))?;
            unread = rest;
        }
        inbox.drain(..inbox.len() - unread.len());
        self.net.conns[index].inbox = inbox;

        if is_closed {
            ensure!(may_close, "{role:?} was disconnected");
            self.net.close(index)?;
            self.free_slots.push(index);
        }
        Ok(())
    }

    /// Returns the length of the first packet in `unread`, or `None` if it is incomplete.
    fn packet_len(&self, role: Role, unread: &[u8]) -> Option<usize> {
        match role {
            Role::Mqtt => self.mqtt.packet_len(unread),
            Role::Browser(_) => frame_len(unread),
            Role::KeepAlive | Role::Webhook => message_len(unread),
            // The response lasts until the connection closes.
            Role::Request(_) => None,
        }
    }

    fn handle(&mut self, index: usize, packet: &[u8]) -> Result<()> {
        match self.roles[index] {
            Role::Mqtt => {
                self.arrive(workload::find_number(packet).context("not a reading")?)?;
                Ok(())
            }
            Role::Browser(browser) => {
                let (start, length) = frame_head(packet).context("invalid frame")?;
                let payload = &packet[start..];
                if packet[0] == WEBSOCKET_PING {
                    let head = [WEBSOCKET_PONG, 0x80 | length as u8, 0, 0, 0, 0];
                    self.send(index, &[&head, payload].concat())
                } else if let Some(reply) = payload.strip_prefix(br#"{"re":"#) {
                    self.handle_reply(reply)
                } else {
                    self.handle_event(browser, payload)
                }
            }
            Role::KeepAlive | Role::Request(_) => check_status(packet),
            Role::Webhook => {
                self.send(index, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
                self.handle_webhook(packet)
            }
        }
    }

    /// Handles a reply from its ID on. Parsing all of a long list would delay the other clients.
    fn handle_reply(&mut self, reply: &[u8]) -> Result<()> {
        let comma = memchr::memchr(b',', reply).context("invalid reply")?;
        let (id, result) = reply.split_at(comma);
        ensure!(result.starts_with(br#","ok":"#), "a command failed");
        if id != br#""chat""# && self.arrive(str::from_utf8(id)?.parse()?)? == Kind::Search {
            let has_results = memmem::find(result, br#""messages":[{"#).is_some();
            ensure!(has_results, "a search found nothing");
        }
        Ok(())
    }

    /// Records a message, and marks it as read if the browser shows its room.
    fn handle_event(&mut self, browser: usize, event: &[u8]) -> Result<()> {
        if event.starts_with(br#"{"event":"notice","code":"changed""#) {
            return self.reload(browser, &serde_json::from_slice(event)?);
        }
        let Some(number) = workload::find_number(event) else {
            return Ok(());
        };
        let kind = self.arrive(number)?;
        if kind == Kind::Chat && browser < VISIBLE_BROWSERS && self.kinds.contains(&Kind::Marker) {
            let message: Value = serde_json::from_slice(event)?;
            let room = workload::room(browser);
            if message["channel"] == room {
                let read = json!({ "op": "read", "channel": room, "message_id": message["id"] });
                self.call(Kind::Marker, Instant::now(), browser, read)?;
            }
        }
        Ok(())
    }

    /// Reloads the lists that a notice names, unless they were reloaded recently.
    fn reload(&mut self, browser: usize, notice: &Value) -> Result<()> {
        let changed = notice["message"].as_str().context("invalid notice")?;
        let now = Instant::now();
        for (index, (kinds, interval_s, commands)) in RELOADS.into_iter().enumerate() {
            let due = &mut self.reloads_due[browser][index];
            if now < *due || !changed.split(' ').any(|kind| kinds.contains(&kind)) {
                continue;
            }
            *due = now + Duration::from_secs(interval_s);
            for &op in commands {
                let room = workload::room(browser);
                let command = match op {
                    "who" | "topic" | "members" => json!({ "op": op, "channel": room }),
                    "schedules" => json!({ "op": op, "match": room }),
                    "contacts" => json!({ "op": op, "person": workload::account(browser) }),
                    _ => json!({ "op": op }),
                };
                self.call(Kind::Reload, now, browser, command)?;
            }
        }
        Ok(())
    }

    /// Records an alert's first page, and resolves an older alert.
    fn handle_webhook(&mut self, request: &[u8]) -> Result<()> {
        if memmem::find(request, br#"resolved""#).is_some() {
            return Ok(());
        }
        let number = workload::find_number(request).context("not a page")?;
        // Pages are sent at least once.
        if self
            .operations
            .get(number)
            .is_some_and(|page| page.outstanding == 0)
        {
            return Ok(());
        }
        self.arrive(number)?;

        self.paged_alerts.push_back(number);
        if self.paged_alerts.len() > OPEN_ALERTS
            && let Some(oldest) = self.paged_alerts.pop_front()
        {
            self.report_alert(oldest, None)?;
        }
        Ok(())
    }
}

fn check_status(response: &[u8]) -> Result<()> {
    let is_success = response.starts_with(b"HTTP/1.1 200");
    ensure!(is_success, "an HTTP request got {}", preview(response));
    Ok(())
}

fn preview(packet: &[u8]) -> String {
    format!(
        "{:?}",
        String::from_utf8_lossy(&packet[..packet.len().min(500)])
    )
}

fn elapsed_ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
