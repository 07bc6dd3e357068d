//! Exports server metrics in the OpenMetrics format. No label value is client-controlled, so
//! cardinality is bounded.

use hubbub_app::paging::delivery::db::destinations;
use hubbub_app::paging::{alerts, monitors};
use hubbub_app::{Server, schedules};
use hubbub_broker::{Broker, Traffic};
use hubbub_cluster::discovery::db::redundancy;
use hubbub_net::logging::audit;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::reply::StatsReply;
use hubbub_store::{Error, Sql, queue};
use parking_lot::Mutex;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

pub(crate) const MEDIA_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The kinds of durable queues, each with an SQL `LIKE` pattern for its queue names.
const QUEUES: [(&str, &str); 5] = [
    ("group", "group/%"),
    ("schedule", schedules::db::QUEUE),
    ("inbox", "inbox/%"),
    ("mqtt", "mqtt/session/%"),
    ("delivery", "route/%"),
];
/// The maximum number of jobs to count for each kind of queue. Counting this many is estimated to
/// occupy a database connection for 10 ms.
const MAX_COUNTED_JOBS: usize = 100_000;
/// How long a scrape waits for the database. Prometheus times out after ten seconds by default.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts the inbound webhooks whose body could not be converted, by `format`.
pub(super) static REJECTED_WEBHOOKS: LazyLock<Family<[(&str, String); 1], Counter>> =
    LazyLock::new(Family::default);

type Label = [(&'static str, &'static str); 1];

/// State retained between scrapes.
#[derive(Default)]
pub struct Metrics {
    /// The highest totals reported for each protocol. A scrape can miss clients that close while it
    /// is counting, and counters must never decrease.
    totals: Mutex<BTreeMap<&'static str, Traffic>>,
}

impl Metrics {
    /// Encodes all metrics. The database query that this needs counts against the quota of
    /// `tenant`.
    pub(crate) async fn scrape(&self, server: &Server, stats: &StatsReply, tenant: u64) -> String {
        let mut registry = Registry::with_prefix("hubbub");
        register_stats(stats, &mut registry);
        let version = gauges("version", [(env!("CARGO_PKG_VERSION"), 1)]);
        registry.register("build_info", "The version, as a label", version);
        let help = "Time from reading client input until all resulting output is written";
        registry.register(
            "delivery_seconds",
            help,
            server.broker.counters.delivery_latency.0.clone(),
        );
        registry.register(
            "logins",
            "Logins by method and result",
            audit::LOGINS.clone(),
        );
        registry.register(
            "webhooks_rejected",
            "Inbound webhooks that were not understood",
            REJECTED_WEBHOOKS.clone(),
        );
        self.register_protocols(
            server.broker.clone(),
            registry.sub_registry_with_prefix("protocol"),
        )
        .await;
        hubbub_app::register_delivery_metrics(&mut registry);
        let can_page = ConstGauge::new(i64::from(server.paging_health().is_ok()));
        let help = "Whether the database accepts alerts, and no timer or page is overdue";
        registry.register("can_page", help, can_page);
        register_store(server, tenant, &mut registry).await;

        let mut encoded = String::new();
        text::encode(&mut encoded, &registry).expect("writing to a String cannot fail");
        encoded
    }

    async fn register_protocols(&self, broker: Arc<Broker>, registry: &mut Registry) {
        let count = move || {
            // Read the closed clients' totals first, so that no client is counted twice.
            let mut traffic = broker.counters.closed_traffic.lock().clone();
            let mut connected = BTreeMap::new();
            for client in broker.clients.all() {
                let name = client.format().name;
                traffic.entry(name).or_default().add(
                    client.messages_in.load(Ordering::Relaxed),
                    client.outbox.messages(),
                );
                *connected.entry(name).or_default() += 1;
            }
            (traffic, connected)
        };
        let (traffic, connected) = rt::unblock(count).await;
        registry.register(
            "clients",
            "Connected clients",
            gauges("protocol", connected),
        );

        let mut totals = self.totals.lock();
        for (name, current) in traffic {
            let total = totals.entry(name).or_default();
            total.messages_in = total.messages_in.max(current.messages_in);
            total.messages_out = total.messages_out.max(current.messages_out);
        }
        let [received, sent] = [(); 2].map(|()| Family::<Label, Counter>::default());
        for (name, total) in totals.iter() {
            received
                .get_or_create(&[("protocol", name)])
                .inc_by(total.messages_in);
            sent.get_or_create(&[("protocol", name)])
                .inc_by(total.messages_out);
        }
        registry.register(
            "messages_received",
            "Messages published by clients",
            received,
        );
        registry.register("messages_sent", "Messages queued to clients", sent);
    }
}

/// Registers the numbers that the `stats` command reports.
fn register_stats(stats: &StatsReply, registry: &mut Registry) {
    let uptime = ConstGauge::new(stats.uptime_s);
    registry.register("uptime_seconds", "Seconds since the server started", uptime);

    let mut gauge = |name: &str, help: &str, value: u64| {
        registry.register(name, help, ConstGauge::new(value as i64));
    };
    gauge("clients", "Connected clients", stats.clients);
    gauge("channels", "Current number of channels", stats.channels);
    let help = "Current number of subscriptions";
    gauge("subscriptions", help, stats.subscriptions);
    gauge("services", "Registered services", stats.services);
    let help = "Requests awaiting a reply";
    gauge("requests_open", help, stats.requests_open);
    let help = "Size of the history cache in bytes";
    gauge("history_bytes", help, stats.history_bytes);
    let help = "Allocated memory in bytes";
    gauge("memory_bytes", help, stats.memory_bytes);
    gauge("peers", "Connected peer servers", stats.peers);

    let mut counter = |name: &str, help: &str, value: u64| {
        registry.register(name, help, ConstCounter::new(value));
    };
    counter("connections", "Connections accepted", stats.clients_total);
    let help = "Connections rejected because the server was full";
    counter("clients_refused", help, stats.clients_refused);
    let help = "Messages published by clients";
    counter("messages_received", help, stats.messages_in);
    let help = "Messages queued to clients";
    counter("messages_sent", help, stats.messages_out);
    counter("received_bytes", "Bytes read", stats.bytes_in);
    counter("sent_bytes", "Bytes written", stats.bytes_out);
    let help = "Clients disconnected for reading too slowly";
    counter("slow_consumers", help, stats.slow_consumers);
    counter("errors", "Commands rejected", stats.errors);
    counter("requests", "Requests to services", stats.requests_total);
    let help = "Bytes read from peers";
    counter("link_received_bytes", help, stats.link_bytes_in);
    let help = "Bytes written to peers";
    counter("link_sent_bytes", help, stats.link_bytes_out);
}

async fn register_store(server: &Server, tenant: u64, registry: &mut Registry) {
    let store = &server.store;
    let counters = &server.broker.counters;
    let in_flight = server.broker.groups.deliveries.leases().len();
    registry.register(
        "store_commit_seconds",
        "Transaction duration",
        counters.commit_latency.0.clone(),
    );
    let failures = ConstCounter::new(counters.failed_commits.get());
    registry.register("store_commit_failures", "Failed transactions", failures);
    let mut gauge = |name: &str, help: &str, value: usize| {
        registry.register(name, help, ConstGauge::new(value as i64));
    };
    let help = "Bytes waiting to be committed";
    gauge("store_queued_bytes", help, store.queued_bytes());
    let help = "Whether the database accepts commits";
    gauge("store_writable", help, usize::from(store.is_writable()));
    let help = "Jobs being processed by clients of this server";
    gauge("queue_jobs_in_flight", help, in_flight);

    let is_replica_down = store.is_replica_down();
    let counts = store.scan(tenant, move |sql| StoredCounts::read(sql, is_replica_down));
    // The series are omitted while the database is unavailable.
    let counts = rt::timeout_at(clock::now() + DATABASE_TIMEOUT, counts)
        .await
        .and_then(Result::ok)
        .unwrap_or_default();
    let help = "Jobs in the cluster's durable queues, counted up to 100,000 per kind";
    registry.register("queue_jobs", help, gauges("kind", counts.jobs));
    let help = "Servers and database replicas that the hub has had, and is missing";
    registry.register("redundancy_lost", help, gauges("kind", counts.lost));
    for (name, help, values) in [
        (
            "destinations",
            "Routes, contact methods and outside targets of escalation policies",
            counts.destinations,
        ),
        ("alerts", "Unresolved alerts in the cluster", counts.alerts),
        ("monitors", "Monitors in the cluster", counts.monitors),
    ] {
        registry.register(name, help, gauges("state", values));
    }
}

/// The gauges that are read from the database, each as a list of label values and counts.
#[derive(Default)]
struct StoredCounts {
    jobs: Vec<(&'static str, i64)>,
    destinations: Vec<(&'static str, i64)>,
    alerts: Vec<(&'static str, i64)>,
    monitors: Vec<(&'static str, i64)>,
    lost: Vec<(&'static str, i64)>,
}

impl StoredCounts {
    /// The loss of a synchronous replica cannot be stored, so the caller says if it `is_replica_down`.
    fn read(sql: &mut dyn Sql, is_replica_down: bool) -> Result<StoredCounts, Error> {
        let depth =
            |(kind, pattern)| Ok((kind, queue::depth(sql, pattern, MAX_COUNTED_JOBS)? as i64));
        let jobs = QUEUES
            .into_iter()
            .map(depth)
            .collect::<Result<_, Error>>()?;

        let states = ["unverified", "untested", "ok", "failing", "ended"];
        let counts = destinations::count_by_state(sql)?.map(|count| count as i64);
        let [open, acked] = alerts::db::count_unresolved(sql)?.map(|count| count as i64);
        let [up, down] = monitors::db::count_by_state(sql)?.map(|count| count as i64);
        let lost = redundancy::lost(sql)?;
        let servers = lost
            .iter()
            .filter(|name| *name != redundancy::REPLICA)
            .count();
        let replicas = i64::from(is_replica_down || servers < lost.len());
        Ok(StoredCounts {
            lost: vec![("server", servers as i64), ("replica", replicas)],
            jobs,
            destinations: states.into_iter().zip(counts).collect(),
            alerts: vec![("open", open), ("acked", acked)],
            monitors: vec![("up", up), ("down", down)],
        })
    }
}

/// Builds a family of gauges, with one gauge for each value of `label`.
fn gauges(
    label: &'static str,
    values: impl IntoIterator<Item = (&'static str, i64)>,
) -> Family<Label, Gauge> {
    let family = Family::<Label, Gauge>::default();
    for (name, value) in values {
        family.get_or_create(&[(label, name)]).set(value);
    }
    family
}
