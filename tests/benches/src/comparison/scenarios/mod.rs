//! The scenarios: their parameters, the rows that they add to the report, and how to run them.
//!
//! A scenario runs against a fresh server and yields one sample for each of its rows.

mod bench;
mod catalog;
mod churn;
mod cluster;
mod durable;
mod inserts;
mod latency;
mod many_clients;
mod mqtt;
mod posts;
mod request_reply;
mod throughput;

pub(crate) use catalog::all;

use crate::net::{Net, READ_BYTES};
use crate::peers::{Feature, Peer, Role};
use crate::server::{self, Deployment};
use anyhow::{Result, anyhow};
use bench::{
    Bench, CONNECT_CONCURRENCY, Measurement, PAYLOAD_LEN, SENTENCES, TIMEOUT, channel_name, filler,
    for_each_packet, publisher_name, stamped, subscriber_name,
};
use catalog::Suite;
use durable::Durable;
use mqtt::Qos;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

/// The duration of a churn run relative to other runs. It needs longer to reach a steady state.
const CHURN_DURATION_FACTOR: f64 = 2.0;

/// The duration of a run with a target relative to other runs. By default, it then includes a flush
/// of the hub's history.
const TARGET_DURATION_FACTOR: f64 = 2.0;

/// How long the hub must be idle before its deferred work counts as done. It pauses its background
/// work, such as search indexing, for up to 5 s, and truncates its journal 10 s after the first message.
const HUB_MIN_IDLE: Duration = Duration::from_secs(8);
/// The same for other servers. Redis starts a rewrite of its log within 100 ms, and does not pause it.
const PEER_MIN_IDLE: Duration = Duration::from_secs(1);

/// The number of wildcard subscriptions that each additional client holds.
const MAX_SUBSCRIPTIONS: usize = 1000;

/// The files that a server may need in addition to its clients' sockets.
const SPARE_FILES: u64 = 200;

/// A workload, and the suite that it belongs to.
pub(crate) struct Scenario {
    /// The name in `--rows`.
    pub key: &'static str,
    pub title: String,
    pub kind: Kind,
    pub suite: Suite,
    /// Whether the scenario runs only if `--rows` selects it.
    pub is_optional: bool,
    pub target: Option<Target>,
}

/// What the hub must achieve in a scenario, in multiples of a peer's results.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Target {
    /// The peer's key.
    pub peer: String,
    pub min_rate: f64,
    /// The limit on the CPU time per operation, which includes deferred work.
    pub max_cpu: f64,
}

/// One row of the report.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    /// The name in the JSON output.
    pub key: String,
    pub title: String,
    /// The title of the suite.
    pub suite: String,
    pub unit: Unit,
    /// The operation by which CPU time is divided, such as `message`. Empty if the row has no CPU
    /// time.
    pub per: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,
}

/// The unit of a row's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
    /// One publisher, which sends its next message when all subscribers have received the last.
    Broadcast {
        clients: usize,
    },
    /// Publishers that wait until their messages are stored.
    Durable(Durable),
    /// MQTT publishers and one subscriber, with QoS 1 or 2.
    Qos(Qos),
    /// An MQTT subscription to wildcard filters that match none of the retained topics.
    Retained {
        topics: u16,
        filters: usize,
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
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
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

impl From<Throughput> for Kind {
    fn from(config: Throughput) -> Kind {
        Kind::Throughput(config)
    }
}

impl Sample {
    /// Returns a sample without CPU time.
    pub(crate) fn of(value: f64) -> Sample {
        Sample {
            value,
            ..Sample::default()
        }
    }
}

/// Returns how many clients the `crowd` scenario connects if a process may open `file_limit`
/// files: a multiple of 1,000, up to 100,000.
pub(crate) fn max_clients(file_limit: u64) -> usize {
    (file_limit.saturating_sub(SPARE_FILES) / 1000).clamp(1, 100) as usize * 1000
}

impl Scenario {
    /// Returns the rows of the report, in the order of the samples from [`Scenario::run`].
    pub(crate) fn rows(&self) -> Vec<Row> {
        let row = |key_suffix, title_suffix, unit, per: &str| Row {
            key: format!("{}{key_suffix}", self.key),
            title: format!("{}{title_suffix}", self.title),
            suite: self.suite.title.to_owned(),
            unit,
            per: per.to_owned(),
            target: self.target.clone().filter(|_| unit == Unit::Rate),
        };
        let rate = |per| row("", "", Unit::Rate, per);
        let is_cluster = self.suite.needs == Feature::Cluster;

        match self.kind {
            Kind::Throughput(config)
                if config.channels == 1 && config.subscribers > 1 && !is_cluster =>
            {
                vec![rate("delivery")]
            }
            Kind::Broadcast { .. } => vec![rate("delivery")],
            Kind::Throughput(_) | Kind::Qos(_) | Kind::Posts { .. } => vec![rate("message")],
            Kind::RequestReply { .. } => vec![rate("request")],
            Kind::Retained { .. } => vec![row("", "", Unit::Micros, "")],
            Kind::Latency => vec![
                row("-p50", ": p50", Unit::Micros, ""),
                row("-p99", ": p99", Unit::Micros, ""),
            ],
            Kind::Churn { .. } => vec![
                row("-cpu", ": CPU time per client", Unit::Micros, ""),
                row("-in-p99", ": time to subscribe, p99", Unit::Micros, ""),
                row("-latency-p99", ": message latency, p99", Unit::Micros, ""),
            ],
            Kind::ManyClients { .. } => vec![
                row("-connect", ": connect all", Unit::Millis, "client"),
                row("-memory", ": memory for each", Unit::Kib, ""),
                row("-reach", ": one message to all", Unit::Millis, "delivery"),
            ],
            Kind::Durable(_) => vec![
                rate("message"),
                row("-p99", ": latency, p99", Unit::Micros, ""),
            ],
        }
    }

    /// Returns an upper bound on the files that the generator or the server has open.
    pub(crate) fn max_open_files(&self, seconds: f64) -> u64 {
        let connections = match self.kind {
            Kind::Throughput(config) => {
                config.publishers + config.subscribers + config.wildcards / MAX_SUBSCRIPTIONS
            }
            Kind::ManyClients { clients }
            | Kind::Broadcast { clients }
            | Kind::Durable(Durable { clients, .. })
            | Kind::Posts { clients, .. } => clients,
            Kind::Qos(config) => config.publishers,
            Kind::RequestReply { .. } | Kind::Latency | Kind::Retained { .. } => 2,
            // The generator does not release the descriptors of closed connections.
            Kind::Churn { per_second } => {
                (per_second as f64 * CHURN_DURATION_FACTOR * seconds) as usize
            }
        };
        connections as u64 + SPARE_FILES
    }

    /// Returns `true` if `peer` takes part unless `--peers` selects others. A scenario that hardly
    /// publishes while it measures is not repeated without history.
    pub(crate) fn includes(&self, peer: &Peer) -> bool {
        let publishes = !matches!(self.kind, Kind::ManyClients { .. } | Kind::Retained { .. });
        self.suite.peers.contains(&peer.key) && (publishes || peer.role != Role::HubWithoutHistory)
    }

    /// Returns `true` if `peer` and its protocol have the features that the scenario needs.
    pub(crate) fn supports(&self, peer: &Peer) -> bool {
        peer.features.contains(&self.suite.needs)
            && match self.kind {
                Kind::RequestReply { .. } => peer.protocol.request_reply().is_some(),
                Kind::Durable(_) => peer.protocol.durable_publish().is_some(),
                Kind::Posts { .. } => peer.protocol.acks_publish(),
                _ => true,
            }
    }

    /// Starts `program`, runs the scenario against it, and returns one sample per row.
    ///
    /// # Errors
    ///
    /// Fails if the server does not start, stops responding, or loses or corrupts a message.
    pub(crate) fn run(&self, peer: &Peer, program: &Path, seconds: f64) -> Result<Vec<Sample>> {
        // Generating the payloads must not be part of a measurement.
        LazyLock::force(&SENTENCES);
        if self.measures_storage() {
            server::require_disk()?;
        }
        if let (Kind::Durable(config), Role::Database) = (self.kind, peer.role) {
            return inserts::run(config.clients, seconds);
        }

        let deployment = Deployment::start(peer, program, self.suite.needs)?;
        self.run_on(&deployment, peer, seconds)
            .map_err(|error| anyhow!("{error:#}; {}", deployment.log_tail()))
    }

    /// Returns `true` if the results include the writes to disk, also those that a server defers.
    fn measures_storage(&self) -> bool {
        self.target.is_some() || matches!(self.kind, Kind::Durable(_))
    }

    fn run_on(
        &self,
        deployment: &Deployment,
        peer: &Peer,
        mut seconds: f64,
    ) -> Result<Vec<Sample>> {
        if self.target.is_some() {
            seconds *= TARGET_DURATION_FACTOR;
        }
        let min_idle = if peer.is_hub() || peer.role == Role::Baseline {
            HUB_MIN_IDLE
        } else {
            PEER_MIN_IDLE
        };
        let protocol = peer.protocol;
        let bench = Bench {
            deployment,
            protocol,
            seconds,
            min_idle: self.measures_storage().then_some(min_idle),
            net: Net::new(deployment.tls.clone())?,
            buffer: vec![0; READ_BYTES],
        };
        let unsupported = || anyhow!("the protocol does not support this scenario");

        Ok(match self.kind {
            Kind::Throughput(config) => vec![bench.throughput(&config)?],
            Kind::RequestReply { in_flight } => {
                let request_reply = protocol.request_reply().ok_or_else(unsupported)?;
                vec![bench.request_reply(request_reply, in_flight)?]
            }
            Kind::Latency => bench.latency()?,
            Kind::Churn { per_second } => bench.churn(per_second)?,
            Kind::ManyClients { clients } => bench.many_clients(clients)?,
            Kind::Broadcast { clients } => vec![bench.broadcast(clients)?],
            Kind::Durable(config) => {
                let durable_publish = protocol.durable_publish().ok_or_else(unsupported)?;
                bench.durable(durable_publish, &config)?
            }
            Kind::Qos(config) => vec![bench.qos(&config)?],
            Kind::Retained { topics, filters } => vec![bench.retained(topics, filters)?],
            Kind::Posts {
                clients,
                keep_alive,
            } => vec![bench.posts(clients, keep_alive)?],
        })
    }
}
