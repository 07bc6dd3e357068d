//! The scenario table and the code that scenarios share.
//!
//! A scenario runs against a fresh server and yields one sample for each of its rows.

mod churn;
mod cluster;
mod durable;
mod latency;
mod many_clients;
mod posts;
mod request_reply;
mod throughput;

use crate::net::{Conn, Net, READ_BYTES};
use crate::peers::{Feature, Protocol};
use crate::server::{Deployment, cpu_seconds};
use anyhow::Result;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A benchmark scenario and the report rows that it produces.
pub(crate) struct Scenario {
    /// The name in `--rows`.
    pub key: &'static str,
    pub kind: Kind,
    pub rows: &'static [Row],
    /// Whether `--quick` skips the scenario.
    pub slow: bool,
    /// The feature that a server must have.
    pub needs: Feature,
}

/// One row of the report.
pub(crate) struct Row {
    /// The name in the JSON output.
    pub key: &'static str,
    pub title: &'static str,
    pub unit: Unit,
    /// The operation by which CPU time is divided, such as `message`. Empty if the row has no CPU
    /// time.
    pub per: &'static str,
}

/// The unit of a row's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Operations per second; higher is better.
    Rate,
    /// Microseconds; lower is better.
    Micros,
    /// Milliseconds; lower is better.
    Millis,
    /// KiB; lower is better.
    Kib,
}

/// The type and parameters of a scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Throughput(Throughput),
    /// Requests to one provider, with a fixed number in flight.
    RequestReply {
        in_flight: u64,
    },
    /// One publisher and one subscriber, at a fixed rate.
    Latency,
    /// Like `Latency`, while clients connect and disconnect at a fixed rate.
    Churn {
        per_second: u32,
    },
    /// Many subscribers on one channel.
    ManyClients {
        clients: usize,
    },
    /// Publishers that each wait until their message is stored.
    Durable {
        clients: usize,
    },
    /// Like `Durable`, but on non-durable channels, to one persistent session that acknowledges
    /// each message.
    Session {
        clients: usize,
    },
    /// HTTP publishers that each wait for the response, without subscribers.
    Posts {
        clients: usize,
        keep_alive: bool,
    },
}

/// The parameters of a scenario that publishes as fast as the server allows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Throughput {
    pub publishers: usize,
    pub channels: usize,
    /// With one channel, all subscribers receive every message. Otherwise the channels are divided
    /// among them.
    pub subscribers: usize,
    pub payload: usize,
    /// The number of non-matching wildcard subscriptions held by additional clients.
    pub wildcards: usize,
    /// Whether the payload is not UTF-8.
    pub is_binary: bool,
}

/// The result of one run for one row.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub value: f64,
    /// The servers' total CPU time per operation, in microseconds.
    pub cpu_us: Option<f64>,
    /// The CPU time per operation on the publishers' server and on the subscribers' server of a
    /// cluster, in microseconds.
    pub cpu_us_per_server: Option<[f64; 2]>,
    /// The generator's CPU utilization, from 0 to 1.
    pub generator_utilization: f64,
    /// The servers' CPU utilization, from 0 to 1.
    pub server_utilization: f64,
}

/// The default payload size in bytes.
const PAYLOAD_LEN: usize = 128;

const fn throughput(
    key: &'static str,
    rows: &'static [Row],
    publishers: usize,
    channels: usize,
    subscribers: usize,
    payload: usize,
) -> Scenario {
    let config = Throughput {
        publishers,
        channels,
        subscribers,
        payload,
        wildcards: 0,
        is_binary: false,
    };
    Scenario {
        key,
        kind: Kind::Throughput(config),
        rows,
        slow: false,
        needs: Feature::PubSub,
    }
}

const fn with_wildcards(scenario: Scenario, wildcards: usize) -> Scenario {
    match scenario.kind {
        Kind::Throughput(config) => Scenario {
            kind: Kind::Throughput(Throughput {
                wildcards,
                ..config
            }),
            ..scenario
        },
        _ => scenario,
    }
}

/// Returns a throughput scenario with binary payloads, one publisher and one channel.
const fn binary(
    key: &'static str,
    rows: &'static [Row],
    subscribers: usize,
    payload: usize,
) -> Scenario {
    let config = Throughput {
        publishers: 1,
        channels: 1,
        subscribers,
        payload,
        wildcards: 0,
        is_binary: true,
    };
    Scenario {
        key,
        kind: Kind::Throughput(config),
        rows,
        slow: false,
        needs: Feature::Binary,
    }
}

/// Runs `scenario` on a two-node cluster, with publishers and callers on one server, and
/// subscribers and services on the other.
const fn clustered(scenario: Scenario) -> Scenario {
    Scenario {
        needs: Feature::Cluster,
        ..scenario
    }
}

/// Runs `scenario` with all clients on TLS.
const fn over_tls(scenario: Scenario) -> Scenario {
    Scenario {
        needs: Feature::Tls,
        ..scenario
    }
}

/// Returns a scenario that publishes with HTTP requests. Without `keep_alive`, each request uses a
/// new connection.
const fn posts(
    key: &'static str,
    rows: &'static [Row],
    clients: usize,
    keep_alive: bool,
) -> Scenario {
    let kind = Kind::Posts {
        clients,
        keep_alive,
    };
    over_http(Scenario {
        key,
        kind,
        rows,
        slow: false,
        needs: Feature::PubSub,
    })
}

/// Runs `scenario` over HTTP.
const fn over_http(scenario: Scenario) -> Scenario {
    Scenario {
        needs: Feature::Http,
        ..scenario
    }
}

const fn durable(key: &'static str, clients: usize, rows: &'static [Row]) -> Scenario {
    Scenario {
        key,
        kind: Kind::Durable { clients },
        rows,
        slow: false,
        needs: Feature::Durable,
    }
}

const fn session(key: &'static str, clients: usize, rows: &'static [Row]) -> Scenario {
    Scenario {
        key,
        kind: Kind::Session { clients },
        rows,
        slow: false,
        needs: Feature::Sessions,
    }
}

const fn slow(scenario: Scenario) -> Scenario {
    Scenario {
        slow: true,
        ..scenario
    }
}

macro_rules! rows {
    ($($key:literal $title:literal $unit:ident $per:literal),*) => {
        &[$(Row { key: $key, title: $title, unit: Unit::$unit, per: $per }),*]
    };
}

/// All scenarios, in report order.
///
/// The numeric arguments of [`throughput`] are the numbers of publishers, channels, subscribers and
/// payload bytes. In a title, `1 → 10` means one publisher and ten subscribers. In a key, `nobody`
/// means no subscribers, `crowd` many clients, `cross` two servers, and `kept` HTTP keep-alive.
pub(crate) const SCENARIOS: &[Scenario] = &[
    throughput(
        "fan-10",
        rows!["fan-10" "fan-out 1 → 10" Rate "delivery"],
        1,
        1,
        10,
        PAYLOAD_LEN,
    ),
    throughput(
        "fan-100",
        rows!["fan-100" "fan-out 1 → 100" Rate "delivery"],
        1,
        1,
        100,
        PAYLOAD_LEN,
    ),
    throughput(
        "fan-1000",
        rows!["fan-1000" "fan-out 1 → 1,000" Rate "delivery"],
        1,
        1,
        1000,
        PAYLOAD_LEN,
    ),
    throughput(
        "one",
        rows!["one" "1 → 1" Rate "message"],
        1,
        1,
        1,
        PAYLOAD_LEN,
    ),
    throughput(
        "many",
        rows!["many" "10 publishers → 100 channels" Rate "message"],
        10,
        100,
        100,
        PAYLOAD_LEN,
    ),
    throughput(
        "nobody",
        rows!["nobody" "publish without subscribers" Rate "message"],
        1,
        1,
        0,
        PAYLOAD_LEN,
    ),
    Scenario {
        key: "request",
        kind: Kind::RequestReply { in_flight: 100 },
        rows: rows!["request" "request/reply, 100 in flight" Rate "request"],
        slow: false,
        needs: Feature::PubSub,
    },
    throughput(
        "one-16",
        rows!["one-16" "1 → 1, 16 B" Rate "message"],
        1,
        1,
        1,
        16,
    ),
    throughput(
        "one-4k",
        rows!["one-4k" "1 → 1, 4 KiB" Rate "message"],
        1,
        1,
        1,
        4 << 10,
    ),
    throughput(
        "one-64k",
        rows!["one-64k" "1 → 1, 64 KiB" Rate "message"],
        1,
        1,
        1,
        64 << 10,
    ),
    throughput(
        "fan-100-16",
        rows!["fan-100-16" "fan-out 1 → 100, 16 B" Rate "delivery"],
        1,
        1,
        100,
        16,
    ),
    throughput(
        "fan-100-4k",
        rows!["fan-100-4k" "fan-out 1 → 100, 4 KiB" Rate "delivery"],
        1,
        1,
        100,
        4 << 10,
    ),
    throughput(
        "fan-100-64k",
        rows!["fan-100-64k" "fan-out 1 → 100, 64 KiB" Rate "delivery"],
        1,
        1,
        100,
        64 << 10,
    ),
    binary(
        "binary-one",
        rows!["binary-one" "1 → 1, binary" Rate "message"],
        1,
        PAYLOAD_LEN,
    ),
    binary(
        "binary-4k",
        rows!["binary-4k" "1 → 1, 4 KiB, binary" Rate "message"],
        1,
        4 << 10,
    ),
    binary(
        "binary-256k",
        rows!["binary-256k" "1 → 1, 256 KiB, binary" Rate "message"],
        1,
        256 << 10,
    ),
    binary(
        "binary-fan-100",
        rows!["binary-fan-100" "fan-out 1 → 100, 4 KiB, binary" Rate "delivery"],
        100,
        4 << 10,
    ),
    Scenario {
        key: "latency",
        kind: Kind::Latency,
        rows: rows![
            "latency-p50" "latency at 2,000/s, p50" Micros "message",
            "latency-p99" "latency at 2,000/s, p99" Micros "message",
            "latency-p999" "latency at 2,000/s, p99.9" Micros "message"
        ],
        slow: false,
        needs: Feature::PubSub,
    },
    Scenario {
        key: "crowd",
        kind: Kind::ManyClients { clients: 10_000 },
        rows: rows![
            "crowd-connect" "10,000 clients connect and subscribe" Millis "client",
            "crowd-memory" "memory per connection, 10,000 idle clients" Kib "",
            "crowd-reach" "one message to 10,000 subscribers" Millis "delivery"
        ],
        slow: false,
        needs: Feature::PubSub,
    },
    Scenario {
        key: "churn",
        kind: Kind::Churn { per_second: 1_000 },
        rows: rows![
            "churn-rate" "churn: 1,000 clients/s with 2,000 messages/s" Rate "client",
            "churn-in-p99" "churn: time to subscribe, p99" Micros "",
            "churn-latency-p99" "churn: message latency, p99" Micros ""
        ],
        slow: false,
        needs: Feature::PubSub,
    },
    clustered(throughput(
        "cross-1",
        rows!["cross-1" "two servers: 1 → 1" Rate "message"],
        1,
        1,
        1,
        PAYLOAD_LEN,
    )),
    clustered(throughput(
        "cross-10",
        rows!["cross-10" "two servers: 1 → 10" Rate "message"],
        1,
        1,
        10,
        PAYLOAD_LEN,
    )),
    clustered(throughput(
        "cross-100",
        rows!["cross-100" "two servers: 1 → 100" Rate "message"],
        1,
        1,
        100,
        PAYLOAD_LEN,
    )),
    clustered(throughput(
        "cross-many",
        rows!["cross-many" "two servers: 10 publishers → 100 channels" Rate "message"],
        10,
        100,
        100,
        PAYLOAD_LEN,
    )),
    clustered(throughput(
        "cross-nobody",
        rows!["cross-nobody" "two servers: publish without subscribers" Rate "message"],
        1,
        1,
        0,
        PAYLOAD_LEN,
    )),
    clustered(Scenario {
        key: "cross-request",
        kind: Kind::RequestReply { in_flight: 100 },
        rows: rows!["cross-request" "two servers: request/reply, 100 in flight" Rate "request"],
        slow: false,
        needs: Feature::PubSub,
    }),
    clustered(Scenario {
        key: "cross-latency",
        kind: Kind::Latency,
        rows: rows![
            "cross-latency-p50" "two servers: latency at 2,000/s, p50" Micros "message",
            "cross-latency-p99" "two servers: latency at 2,000/s, p99" Micros "message",
            "cross-latency-p999" "two servers: latency at 2,000/s, p99.9" Micros "message"
        ],
        slow: false,
        needs: Feature::PubSub,
    }),
    over_tls(throughput(
        "tls-fan-100",
        rows!["tls-fan-100" "fan-out 1 → 100 over TLS" Rate "delivery"],
        1,
        1,
        100,
        PAYLOAD_LEN,
    )),
    over_tls(throughput(
        "tls-one",
        rows!["tls-one" "1 → 1 over TLS" Rate "message"],
        1,
        1,
        1,
        PAYLOAD_LEN,
    )),
    over_tls(throughput(
        "tls-nobody",
        rows!["tls-nobody" "publish without subscribers over TLS" Rate "message"],
        1,
        1,
        0,
        PAYLOAD_LEN,
    )),
    over_tls(Scenario {
        key: "tls-request",
        kind: Kind::RequestReply { in_flight: 100 },
        rows: rows!["tls-request" "request/reply over TLS, 100 in flight" Rate "request"],
        slow: false,
        needs: Feature::PubSub,
    }),
    over_http(throughput(
        "http-one",
        rows!["http-one" "1 → 1 stream" Rate "message"],
        1,
        1,
        1,
        PAYLOAD_LEN,
    )),
    over_http(throughput(
        "http-fan-100",
        rows!["http-fan-100" "1 → 100 streams" Rate "delivery"],
        1,
        1,
        100,
        PAYLOAD_LEN,
    )),
    over_http(Scenario {
        key: "http-crowd",
        kind: Kind::ManyClients { clients: 10_000 },
        rows: rows![
            "http-crowd-connect" "opening 10,000 streams" Millis "stream",
            "http-crowd-memory" "memory per stream, 10,000 idle streams" Kib "",
            "http-crowd-reach" "one message to 10,000 streams" Millis "delivery"
        ],
        slow: false,
        needs: Feature::PubSub,
    }),
    posts(
        "http-kept",
        rows!["http-kept" "POST, 1 client" Rate "message"],
        1,
        true,
    ),
    posts(
        "http-kept-64",
        rows!["http-kept-64" "POST, 64 clients" Rate "message"],
        64,
        true,
    ),
    posts(
        "http-new",
        rows!["http-new" "POST, 1 client, new connections" Rate "message"],
        1,
        false,
    ),
    posts(
        "http-new-64",
        rows!["http-new-64" "POST, 64 clients, new connections" Rate "message"],
        64,
        false,
    ),
    slow(throughput(
        "fan-10000",
        rows!["fan-10000" "fan-out 1 → 10,000" Rate "delivery"],
        1,
        1,
        10_000,
        PAYLOAD_LEN,
    )),
    throughput(
        "chan-10",
        rows!["chan-10" "1 → 10 channels" Rate "message"],
        1,
        10,
        10,
        PAYLOAD_LEN,
    ),
    throughput(
        "chan-1e3",
        rows!["chan-1e3" "1 → 1,000 channels" Rate "message"],
        1,
        1_000,
        10,
        PAYLOAD_LEN,
    ),
    slow(with_wildcards(
        throughput(
            "chan-wild",
            rows!["chan-wild" "1 → 1,000 channels, 100,000 wildcards" Rate "message"],
            1,
            1_000,
            10,
            PAYLOAD_LEN,
        ),
        100_000,
    )),
    throughput(
        "chan-1000-nobody",
        rows!["chan-1000-nobody" "1 → 1,000 channels, no subscribers" Rate "message"],
        1,
        1_000,
        0,
        PAYLOAD_LEN,
    ),
    throughput(
        "chan-10000-nobody",
        rows!["chan-10000-nobody" "1 → 10,000 channels, no subscribers" Rate "message"],
        1,
        10_000,
        0,
        PAYLOAD_LEN,
    ),
    throughput(
        "chan-1e5",
        rows!["chan-1e5" "1 → 100,000 channels" Rate "message"],
        1,
        100_000,
        100,
        PAYLOAD_LEN,
    ),
    slow(throughput(
        "chan-1e6",
        rows!["chan-1e6" "1 → 1,000,000 channels" Rate "message"],
        1,
        1_000_000,
        1000,
        PAYLOAD_LEN,
    )),
    durable(
        "stored-1",
        1,
        rows![
            "stored-1" "durable, 1 publisher" Rate "message",
            "stored-1-p50" "durable, 1 publisher, p50" Micros "message",
            "stored-1-p99" "durable, 1 publisher, p99" Micros "message"
        ],
    ),
    durable(
        "stored-64",
        64,
        rows![
            "stored-64" "durable, 64 publishers" Rate "message",
            "stored-64-p50" "durable, 64 publishers, p50" Micros "message",
            "stored-64-p99" "durable, 64 publishers, p99" Micros "message"
        ],
    ),
    durable(
        "stored-1024",
        1024,
        rows![
            "stored-1024" "durable, 1,024 publishers" Rate "message",
            "stored-1024-p50" "durable, 1,024 publishers, p50" Micros "message",
            "stored-1024-p99" "durable, 1,024 publishers, p99" Micros "message"
        ],
    ),
    session(
        "qos1-1",
        1,
        rows!["qos1-1" "QoS 1, 1 publisher → persistent session" Rate "message"],
    ),
    session(
        "qos1-64",
        64,
        rows!["qos1-64" "QoS 1, 64 publishers → persistent session" Rate "message"],
    ),
];

/// The time without progress after which a run fails. Also the limit for setting up a group of
/// connections.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The duration of a churn run relative to other runs. It needs longer to reach a steady state.
const CHURN_DURATION_FACTOR: f64 = 3.0;

/// The hub's limit on subscriptions per client.
const MAX_SUBSCRIPTIONS: usize = 1000;

/// The number of concurrent connection attempts, unless connecting is being measured.
const CONNECT_CONCURRENCY: usize = 100;

impl Scenario {
    /// Returns an upper bound on the files that the generator or the server has open.
    pub(crate) fn max_open_files(&self, seconds: f64) -> u64 {
        let connections = match self.kind {
            Kind::Throughput(config) => {
                config.publishers + config.subscribers + config.wildcards / MAX_SUBSCRIPTIONS
            }
            Kind::ManyClients { clients }
            | Kind::Durable { clients }
            | Kind::Session { clients }
            | Kind::Posts { clients, .. } => clients + 2,
            Kind::RequestReply { .. } | Kind::Latency => 2,
            // The generator does not release the descriptors of closed connections.
            Kind::Churn { per_second } => {
                (per_second as f64 * CHURN_DURATION_FACTOR * seconds) as usize + 2
            }
        };
        connections as u64 + 100
    }

    /// Runs the scenario and returns one sample per row, or `None` if the protocol does not support
    /// it.
    pub(crate) fn run(
        &self,
        deployment: &Deployment,
        protocol: &dyn Protocol,
        seconds: f64,
    ) -> Result<Option<Vec<Sample>>> {
        let net = Net::new(deployment.tls.clone())?;
        let bench = Bench {
            deployment,
            protocol,
            seconds,
            net,
            buffer: vec![0; READ_BYTES],
        };
        match self.kind {
            Kind::Throughput(config) => bench.throughput(&config).map(|sample| Some(vec![sample])),
            Kind::RequestReply { in_flight } => match protocol.request_reply() {
                Some(request_reply) => bench
                    .request_reply(request_reply, in_flight)
                    .map(|sample| Some(vec![sample])),
                None => Ok(None),
            },
            Kind::Latency => bench.latency().map(Some),
            Kind::Churn { per_second } => bench.churn(per_second).map(Some),
            Kind::ManyClients { clients } => bench.many_clients(clients).map(Some),
            Kind::Durable { clients } => match protocol.durable_publish() {
                Some(durable_publish) => bench.durable(durable_publish, clients).map(Some),
                None => Ok(None),
            },
            Kind::Session { clients } => match protocol.persistent_session() {
                Some(persistent_session) => bench
                    .session(persistent_session, clients)
                    .map(|sample| Some(vec![sample])),
                None => Ok(None),
            },
            Kind::Posts {
                clients,
                keep_alive,
            } if protocol.acks_publish() => bench
                .posts(clients, keep_alive)
                .map(|sample| Some(vec![sample])),
            Kind::Posts { .. } => Ok(None),
        }
    }
}

/// The state of one scenario run against one deployment.
struct Bench<'a> {
    deployment: &'a Deployment,
    protocol: &'a dyn Protocol,
    seconds: f64,
    net: Net,
    buffer: Vec<u8>,
}

impl Bench<'_> {
    /// Returns the address that publishers and callers connect to.
    fn publisher_addr(&self) -> SocketAddr {
        self.deployment.first().addr
    }

    /// Returns the address that subscribers and services connect to.
    fn subscriber_addr(&self) -> SocketAddr {
        self.deployment.last().addr
    }

    /// Connects `count` clients, which get consecutive indices, and waits until the server has
    /// processed their setup.
    ///
    /// `encode_setup` appends the commands that each client sends after its greeting.
    fn connect(
        &mut self,
        addr: SocketAddr,
        count: usize,
        concurrency: usize,
        name: impl Fn(usize) -> String,
        encode_setup: impl Fn(usize, &mut Vec<u8>),
    ) -> Result<()> {
        let protocol = self.protocol;
        let first = self.net.conns.len();
        let ready = Cell::new(0);
        let mut dialed = 0;
        // The setup that each client sends once its handshake is complete.
        let deferred_setup = RefCell::new(Vec::<Option<Vec<u8>>>::new());

        self.net.run_until(
            "setting up connections",
            TIMEOUT,
            &mut self.buffer,
            |index, conn, data| {
                for_each_packet(protocol, conn, data, |conn, packet| {
                    ready.set(ready.get() + usize::from(protocol.is_barrier(packet)));
                    let setup = index
                        .checked_sub(first)
                        .and_then(|n| deferred_setup.borrow_mut().get_mut(n)?.take());
                    Ok(conn.send_all(&setup.unwrap_or_default())?)
                })
            },
            |net| {
                // Dial in small batches, so that responses are read in between.
                let limit = count
                    .min(ready.get() + concurrency)
                    .min(dialed + CONNECT_CONCURRENCY);
                while dialed < limit {
                    let index = net.dial(addr)?;
                    let (mut handshake, mut setup) = (Vec::new(), Vec::new());
                    protocol.handshake(&name(dialed), &mut handshake);
                    protocol.hello(&name(dialed), &mut setup);
                    encode_setup(dialed, &mut setup);
                    protocol.barrier(&mut setup);
                    net.conns[index].send_all(if handshake.is_empty() {
                        &setup
                    } else {
                        &handshake
                    })?;
                    deferred_setup
                        .borrow_mut()
                        .push((!handshake.is_empty()).then_some(setup));
                    dialed += 1;
                }
                Ok(ready.get() == count)
            },
        )
    }
}

/// Returns the filler for a payload of `payload` bytes. It follows the stamp, which holds the
/// publisher's index and the sequence number.
fn filler(payload: usize) -> Vec<u8> {
    (b'a'..=b'z')
        .cycle()
        .take(payload - crate::count::STAMP_LEN)
        .collect()
}

fn channel_name(number: usize) -> String {
    format!("c{number:06}")
}

/// Returns a four-byte name. Protocols recognize publishers by the `p` prefix.
fn publisher_name(number: usize) -> String {
    format!("p{number:03}")
}

fn subscriber_name(_: usize) -> String {
    "subs".into()
}

/// The wall clock and CPU times at the start of a measurement.
struct Measurement {
    started: Instant,
    server_cpu: [f64; 2],
    load_cpu: f64,
}

impl Measurement {
    fn start(deployment: &Deployment) -> Result<Measurement> {
        Ok(Measurement {
            server_cpu: deployment.cpu()?,
            load_cpu: cpu_seconds("self")?,
            started: Instant::now(),
        })
    }

    /// Returns the elapsed seconds, and a sample whose `value` the caller must set.
    fn finish(self, deployment: &Deployment, operations: u64) -> Result<(f64, Sample)> {
        let wall = self.started.elapsed().as_secs_f64();
        let (now, load) = (deployment.cpu()?, cpu_seconds("self")? - self.load_cpu);
        let cpu_per_server = [now[0] - self.server_cpu[0], now[1] - self.server_cpu[1]];
        let server = cpu_per_server[0] + cpu_per_server[1];
        let cpu_us = Some(server * 1e6 / operations as f64);
        let cpu_us_per_server = deployment
            .is_cluster()
            .then(|| cpu_per_server.map(|seconds| seconds * 1e6 / operations as f64));
        Ok((
            wall,
            Sample {
                value: 0.0,
                cpu_us,
                cpu_us_per_server,
                generator_utilization: load / wall,
                server_utilization: server / wall,
            },
        ))
    }
}

/// Passes each complete packet (message, reply or control traffic) received on `conn` to
/// `on_packet`.
fn for_each_packet(
    protocol: &dyn Protocol,
    conn: &mut Conn,
    data: &[u8],
    on_packet: impl FnMut(&mut Conn, &[u8]) -> Result<()>,
) -> Result<()> {
    conn.for_each_packet(data, |unread| protocol.packet_len(unread), on_packet)
}
