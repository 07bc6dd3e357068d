//! All scenarios, grouped into suites that compare the same servers.
//!
//! In a title, `1 → 10` means one publisher and ten subscribers. In a key, `nobody` means no
//! subscribers, `crowd` many clients, `cross` two servers, and `kept` HTTP keep-alive.

use super::durable::CHANNELS;
use super::{Durable, Kind, PAYLOAD_LEN, Qos, Scenario, Target, Throughput};
use crate::peers::Feature;

/// A group of scenarios that forms one table of the results.
#[derive(Clone, Copy)]
pub(crate) struct Suite {
    pub title: &'static str,
    /// The feature that a server must have.
    pub needs: Feature,
    /// The keys of the servers that take part, unless `--peers` selects others.
    pub peers: &'static [&'static str],
}

/// The number of unacknowledged messages per MQTT publisher: the default of Paho and Mosquitto.
const MQTT_WINDOW: usize = 20;

/// Returns all scenarios in report order. The `crowd` scenario connects `max_clients` clients.
pub(crate) fn all(max_clients: usize) -> Vec<Scenario> {
    let suites = [
        saved(),
        floods(),
        pub_sub(max_clients),
        frames(),
        binary(),
        mqtt(),
        ntfy(),
        ntfy_websocket(),
        nchan(),
        websocket(),
        durable(),
        postgres(),
        cluster(),
        tls(),
    ];
    suites.into_iter().flatten().collect()
}

/// Acknowledged publishes on ordinary channels.
#[rustfmt::skip]
fn saved() -> Vec<Scenario> {
    let http = Suite {
        title: "Saving a POST",
        needs: Feature::Http,
        peers: &["hubbub-sse", "ntfy-sqlite"],
    };
    let native = Suite {
        title: "Saving over the native protocol",
        needs: Feature::Durable,
        peers: &["hubbub-json", "redis-always"],
    };
    let mqtt = Suite {
        title: "Saving over MQTT, beside Mosquitto, which saves nothing",
        needs: Feature::Mqtt,
        peers: &["hubbub-mqtt", "mosquitto"],
    };
    let saved = |clients, window, channels| {
        Kind::Durable(Durable { clients, window, channels, is_ordinary: true })
    };
    let qos1 = Qos { level: 1, publishers: 1, window: MQTT_WINDOW, is_persistent: false };
    vec![
        http.scenario("saved-post-1", "saved POST, 1 client", saved(1, 1, 1))
            .with_target("ntfy-sqlite", 4.0, 0.25),
        http.scenario("saved-post-64", "saved POST, 64 clients", saved(64, 1, 1))
            .with_target("ntfy-sqlite", 50.0, 0.03),
        native.scenario("saved-64", "saved, 64 publishers → 100 channels", saved(64, 1, 100))
            .with_target("redis-always", 0.8, 2.0),
        native.scenario("saved-pipelined", "saved, 1 publisher, 1,000 in flight", saved(1, 1_000, 1))
            .with_target("redis-always", 2.0, 0.75),
        mqtt.scenario("saved-qos1", "QoS 1, 20 in flight, saved only by Hubbub", Kind::Qos(qos1))
            .with_target("mosquitto", 1.0, 1.5),
    ]
}

/// Publishes without replies, which must stay within 10 % of the `--before` build.
#[rustfmt::skip]
fn floods() -> Vec<Scenario> {
    let text = Suite {
        title: "Floods over the native protocol",
        needs: Feature::PubSub,
        peers: &["hubbub-text"],
    };
    let mqtt = Suite { title: "Floods over MQTT", peers: &["hubbub-mqtt"], ..text };
    vec![
        text.optional("flood-text", "flood without replies, 1 → 1", fan_out(1))
            .with_target("before-text", 0.9, 1.1),
        mqtt.optional("flood-qos0", "flood with QoS 0, 1 → 10 channels", channels(10, 10))
            .with_target("before-mqtt", 0.9, 1.1),
    ]
}

#[rustfmt::skip]
fn pub_sub(max_clients: usize) -> Vec<Scenario> {
    let suite = Suite {
        title: "Publish and subscribe",
        needs: Feature::PubSub,
        peers: &[
            "hubbub-text", "hubbub-json", "hubbub-nats", "hubbub-mqtt",
            "hubbub-nats-no-history", "hubbub-mqtt-no-history",
            "nats", "redis", "mosquitto",
        ],
    };
    let crowd = format!("{},000 clients", max_clients / 1000);
    let wildcards = Throughput { wildcards: 100_000, ..channels(1_000, 10) };
    vec![
        suite.optional("fan-10", "fan-out 1 → 10", fan_out(10)),
        suite.scenario("fan-100", "fan-out 1 → 100", fan_out(100)),
        suite.scenario("fan-1000", "fan-out 1 → 1,000", fan_out(1_000)),
        suite.optional("fan-10000", "fan-out 1 → 10,000", fan_out(10_000)),
        suite.optional("fan-100-16", "fan-out 1 → 100, 16 B", text(100, 16)),
        suite.optional("fan-100-4k", "fan-out 1 → 100, 4 KiB", text(100, 4 << 10)),
        suite.optional("fan-100-64k", "fan-out 1 → 100, 64 KiB", text(100, 64 << 10)),
        suite.scenario("one", "1 → 1", fan_out(1)),
        suite.optional("one-16", "1 → 1, 16 B", text(1, 16)),
        suite.scenario("one-4k", "1 → 1, 4 KiB", text(1, 4 << 10)),
        suite.scenario("one-64k", "1 → 1, 64 KiB", text(1, 64 << 10)),
        suite.scenario("many", "10 publishers → 100 channels", many_publishers()),
        suite.optional("chan-10", "1 → 10 channels", channels(10, 10)),
        suite.optional("chan-1e3", "1 → 1,000 channels", channels(1_000, 10)),
        suite.optional("chan-wild", "1 → 1,000 channels, 100,000 wildcards", wildcards),
        suite.scenario("chan-1e5", "1 → 100,000 channels", channels(100_000, 100)),
        suite.optional("chan-1e6", "1 → 1,000,000 channels", channels(1_000_000, 1_000)),
        suite.optional("nobody", "1 channel, no subscribers", fan_out(0)),
        suite.scenario("chan-1000-nobody", "1,000 channels, no subscribers", channels(1_000, 0)),
        suite.scenario("chan-10000-nobody", "10,000 channels, no subscribers", channels(10_000, 0)),
        suite.scenario("request", "request/reply, 100 in flight", REQUESTS),
        suite.scenario("latency", "latency at 2,000 messages/s", Kind::Latency),
        suite.scenario("crowd", &crowd, Kind::ManyClients { clients: max_clients }),
        suite.scenario("churn", "1,000 new clients/s", Kind::Churn { per_second: 1_000 }),
    ]
}

#[rustfmt::skip]
fn frames() -> Vec<Scenario> {
    let suite = Suite {
        title: "JSON in frames",
        needs: Feature::PubSub,
        peers: &["hubbub-frame", "nats", "redis"],
    };
    vec![suite.scenario("frames-many", "frames, 10 publishers → 100 channels", many_publishers())]
}

#[rustfmt::skip]
fn binary() -> Vec<Scenario> {
    let suite = Suite {
        title: "Binary payloads",
        needs: Feature::Binary,
        peers: &[
            "hubbub-nats", "hubbub-mqtt", "hubbub-nats-no-history", "hubbub-mqtt-no-history",
            "nats", "mosquitto",
        ],
    };
    let binary = |subscribers, payload| {
        Throughput { is_binary: true, ..text(subscribers, payload) }
    };
    vec![
        suite.scenario("binary-one", "binary 1 → 1", binary(1, PAYLOAD_LEN)),
        suite.scenario("binary-4k", "binary 1 → 1, 4 KiB", binary(1, 4 << 10)),
        suite.scenario("binary-100k", "binary 1 → 1, 100 kB", binary(1, 100_000)),
        suite.scenario("binary-256k", "binary 1 → 1, 256 KiB", binary(1, 256 << 10)),
        suite.optional("binary-fan-100", "binary 1 → 100, 4 KiB", binary(100, 4 << 10)),
    ]
}

#[rustfmt::skip]
fn mqtt() -> Vec<Scenario> {
    let suite = Suite {
        title: "MQTT, beside Mosquitto, which saves nothing",
        needs: Feature::Mqtt,
        peers: &["hubbub-mqtt", "hubbub-mqtt-no-history", "mosquitto"],
    };
    let windowed = |level, is_persistent| {
        Kind::Qos(Qos { level, publishers: 1, window: MQTT_WINDOW, is_persistent })
    };
    let single = |level, publishers| {
        Kind::Qos(Qos { level, publishers, window: 1, is_persistent: true })
    };
    let retained = Kind::Retained { topics: 4_000, filters: 200 };
    vec![
        suite.optional("qos1-clean", "QoS 1, 20 in flight → clean session", windowed(1, false)),
        suite.scenario("qos1-20", "QoS 1, 20 in flight → persistent session", windowed(1, true)),
        suite.scenario("qos1-1", "QoS 1, 1 in flight → persistent session", single(1, 1)),
        suite.scenario("qos1-64", "QoS 1, 64 publishers → persistent session", single(1, 64)),
        suite.scenario("qos2-clean", "QoS 2, 20 in flight → clean session", windowed(2, false)),
        suite.scenario("qos2-20", "QoS 2, 20 in flight → persistent session", windowed(2, true)),
        suite.scenario("qos2-1", "QoS 2, 1 in flight → persistent session", single(2, 1)),
        suite.optional("qos2-64", "QoS 2, 64 publishers → persistent session", single(2, 64)),
        suite.scenario("retained", "200 wildcard filters, 4,000 retained topics", retained),
    ]
}

#[rustfmt::skip]
fn ntfy() -> Vec<Scenario> {
    let suite = Suite {
        title: "ntfy: POST and server-sent events",
        needs: Feature::Http,
        peers: &["hubbub-sse", "ntfy", "ntfy-sqlite"],
    };
    vec![
        suite.scenario("ntfy-fan-1000", "POST → 1,000 SSE streams", BROADCAST),
        suite.scenario("ntfy-crowd", "10,000 SSE streams", STREAMS),
    ]
}

#[rustfmt::skip]
fn ntfy_websocket() -> Vec<Scenario> {
    let suite = Suite {
        title: "ntfy: WebSocket streams",
        needs: Feature::Http,
        peers: &["hubbub-ws", "ntfy-ws"],
    };
    vec![
        suite.scenario("ntfy-ws-fan-1000", "POST → 1,000 WebSocket streams", BROADCAST),
        suite.scenario("ntfy-ws-crowd", "10,000 WebSocket streams", STREAMS),
    ]
}

#[rustfmt::skip]
fn nchan() -> Vec<Scenario> {
    let suite = Suite {
        title: "nginx with Nchan, which saves nothing",
        needs: Feature::Http,
        peers: &["hubbub-sse", "hubbub-sse-no-history", "nchan-sse"],
    };
    let reconnecting = |clients| Kind::Posts { clients, keep_alive: false };
    vec![
        suite.scenario("http-kept", "POST, 1 client", posts(1)),
        suite.scenario("http-kept-64", "POST, 64 clients", posts(64)),
        suite.scenario("http-new", "POST, 1 client, new connections", reconnecting(1)),
        suite.scenario("http-new-64", "POST, 64 clients, new connections", reconnecting(64)),
        suite.optional("http-one", "pipelined POST → 1 SSE stream", fan_out(1)),
        suite.optional("http-fan-100", "pipelined POST → 100 SSE streams", fan_out(100)),
        suite.scenario("http-fan-1000", "POST → 1,000 SSE streams", BROADCAST),
        suite.scenario("http-crowd", "10,000 SSE streams", STREAMS),
    ]
}

fn websocket() -> Vec<Scenario> {
    let suite = Suite {
        title: "Publishing over a WebSocket",
        needs: Feature::Http,
        peers: &["hubbub-native-ws", "nats-ws"],
    };
    vec![
        suite.scenario("ws-one", "WebSocket 1 → 1", fan_out(1)),
        suite.optional("ws-fan-100", "WebSocket 1 → 100", fan_out(100)),
    ]
}

#[rustfmt::skip]
fn durable() -> Vec<Scenario> {
    let suite = Suite {
        title: "Durable channels on SQLite",
        needs: Feature::Durable,
        peers: &["hubbub-json", "jetstream", "redis-always"],
    };
    vec![
        suite.scenario("stored-1", "durable, 1 publisher", stored(1)),
        suite.scenario("stored-64", "durable, 64 publishers", stored(64)),
        suite.scenario("stored-1024", "durable, 1,024 publishers", stored(1_024)),
    ]
}

#[rustfmt::skip]
fn postgres() -> Vec<Scenario> {
    let suite = Suite {
        title: "Durable channels on PostgreSQL",
        needs: Feature::Postgres,
        peers: &["hubbub-postgres", "postgres-inserts"],
    };
    vec![
        suite.optional("postgres-1", "PostgreSQL, 1 publisher", stored(1)),
        suite.scenario("postgres-64", "PostgreSQL, 64 publishers", stored(64)),
        suite.scenario("postgres-1024", "PostgreSQL, 1,024 publishers", stored(1_024)),
    ]
}

#[rustfmt::skip]
fn cluster() -> Vec<Scenario> {
    let suite = Suite {
        title: "Across two servers",
        needs: Feature::Cluster,
        peers: &["hubbub-json", "hubbub-nats", "hubbub-nats-no-history", "nats"],
    };
    vec![
        suite.scenario("cross-1", "two servers, 1 → 1", fan_out(1)),
        suite.optional("cross-10", "two servers, 1 → 10", fan_out(10)),
        suite.optional("cross-100", "two servers, 1 → 100", fan_out(100)),
        suite.scenario("cross-many", "two servers, 10 → 100 channels", many_publishers()),
        suite.optional("cross-nobody", "two servers, no subscribers", fan_out(0)),
        suite.scenario("cross-request", "two servers, request/reply", REQUESTS),
        suite.optional("cross-latency", "two servers, latency", Kind::Latency),
    ]
}

fn tls() -> Vec<Scenario> {
    let suite = Suite {
        title: "TLS",
        needs: Feature::Tls,
        peers: &["hubbub-json", "nats-tls"],
    };
    vec![
        suite.scenario("tls-fan-100", "TLS, fan-out 1 → 100", fan_out(100)),
        suite.scenario("tls-one", "TLS, 1 → 1", fan_out(1)),
        suite.optional("tls-nobody", "TLS, no subscribers", fan_out(0)),
        suite.optional("tls-request", "TLS, request/reply", REQUESTS),
    ]
}

impl Suite {
    fn scenario(self, key: &'static str, title: &str, kind: impl Into<Kind>) -> Scenario {
        Scenario {
            key,
            title: title.to_owned(),
            kind: kind.into(),
            suite: self,
            is_optional: false,
            target: None,
        }
    }

    /// Returns a scenario that runs only if `--rows` selects it.
    fn optional(self, key: &'static str, title: &str, kind: impl Into<Kind>) -> Scenario {
        Scenario {
            is_optional: true,
            ..self.scenario(key, title, kind)
        }
    }
}

impl Scenario {
    fn with_target(self, peer: &str, min_rate: f64, max_cpu: f64) -> Scenario {
        let target = Target {
            peer: peer.to_owned(),
            min_rate,
            max_cpu,
        };
        Scenario {
            target: Some(target),
            ..self
        }
    }
}

const REQUESTS: Kind = Kind::RequestReply { in_flight: 100 };
const BROADCAST: Kind = Kind::Broadcast { clients: 1_000 };
const STREAMS: Kind = Kind::ManyClients { clients: 10_000 };

/// One publisher of `payload` bytes of text, on one channel.
fn text(subscribers: usize, payload: usize) -> Throughput {
    Throughput {
        publishers: 1,
        channels: 1,
        subscribers,
        payload,
        wildcards: 0,
        is_binary: false,
    }
}

fn fan_out(subscribers: usize) -> Throughput {
    text(subscribers, PAYLOAD_LEN)
}

fn channels(channels: usize, subscribers: usize) -> Throughput {
    Throughput {
        channels,
        ..fan_out(subscribers)
    }
}

fn many_publishers() -> Throughput {
    Throughput {
        publishers: 10,
        ..channels(100, 100)
    }
}

fn posts(clients: usize) -> Kind {
    Kind::Posts {
        clients,
        keep_alive: true,
    }
}

fn stored(clients: usize) -> Kind {
    Kind::Durable(Durable {
        clients,
        window: 1,
        channels: CHANNELS,
        is_ordinary: false,
    })
}
