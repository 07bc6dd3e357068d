//! Benchmarks a local cluster: formation time, join time, failure detection time, and idle
//! overhead.
//!
//! ```text
//! cargo bench -p hubbub-benches --bench cluster -- [OPTIONS]
//! ```
//!
//! Each server has a subscriber thread that timestamps membership events and probes, which are test
//! messages that show whether two servers are connected. State changes that produce no event are
//! polled every few milliseconds.

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use hubbub_tests::hub::{self, Hub};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout of every wait, far above any observed time.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of membership polls, which limits the precision of the discovery times.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval between probe messages. Longer than the poll interval, because each probe fans out
/// to all servers.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The time after formation at which a cluster counts as idle.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The cluster size for the failure detection benchmarks.
const FAILURE_CLUSTER_SIZE: usize = 5;

/// Benchmark cluster formation, failure detection and idle overhead.
#[derive(Parser)]
#[command(
    name = "cluster",
    bin_name = "cargo bench -p hubbub-benches --bench cluster --"
)]
struct Options {
    /// Number of runs for each cluster size.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Cluster sizes, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "5,20")]
    servers: Vec<usize>,
    /// Number of times to kill one of five servers.
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// Number of times to suspend one of five servers.
    #[arg(long, default_value_t = 20)]
    stops: usize,
    /// Seconds for which to measure an idle cluster.
    #[arg(long, default_value_t = 10)]
    rest: u64,
    /// Write all results to this JSON file.
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    if !hubbub_benches::is_requested("cluster") {
        return ExitCode::SUCCESS;
    }
    match measure(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cluster: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The samples of one metric.
#[derive(Serialize)]
struct Row {
    title: String,
    unit: &'static str,
    values: Vec<f64>,
}

impl Row {
    fn quantile(&self, q: f64) -> f64 {
        let mut values = self.values.clone();
        values.sort_unstable_by(f64::total_cmp);
        let last = values.len().saturating_sub(1);
        values
            .get(((values.len() as f64 * q) as usize).min(last))
            .copied()
            .unwrap_or(f64::NAN)
    }
}

#[derive(Default)]
struct Table(Vec<Row>);

impl Table {
    fn add(&mut self, title: String, unit: &'static str, value: f64) {
        match self.0.iter_mut().find(|row| row.title == title) {
            Some(row) => row.values.push(value),
            None => self.0.push(Row {
                title,
                unit,
                values: vec![value],
            }),
        }
    }

    fn print(&self) {
        println!(
            "{:<58}{:>7}{:>11}{:>11}{:>11}",
            "", "samples", "median", "p99", "worst"
        );
        for row in &self.0 {
            let median = row.quantile(0.5);
            let p99 = row.quantile(0.99);
            let worst = row.quantile(1.0);
            let title = format!("{}, {}", row.title, row.unit);
            println!(
                "{title:<58}{:>7}{median:>11.1}{p99:>11.1}{worst:>11.1}",
                row.values.len()
            );
        }
    }
}

fn measure(options: &Options) -> Result<()> {
    // Build the server now, so that the first sample does not include that.
    hubbub_tests::process::binaries::hubbubd();

    let mut table = Table::default();
    for round in 0..options.rounds {
        for &size in &options.servers {
            eprintln!("round {} of {}: {size} servers", round + 1, options.rounds);
            measure_formation(size, Duration::from_secs(options.rest), &mut table)?;
        }
    }
    measure_failure_detection(options.kills, Failure::Killed, &mut table)?;
    measure_failure_detection(options.stops, Failure::Stopped, &mut table)?;

    table.print();
    if let Some(path) = &options.json {
        let arguments: Vec<_> = std::env::args()
            .skip(1)
            .filter(|a| a != "--bench")
            .collect();
        let command = format!(
            "cargo bench -p hubbub-benches --bench cluster -- {}",
            arguments.join(" ")
        );
        let report = json!({ "format_version": 2, "command": command, "rows": table.0 });
        std::fs::write(path, serde_json::to_string_pretty(&report)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Measures the formation time, the idle overhead, and the time for one more server to join.
fn measure_formation(size: usize, idle_time: Duration, table: &mut Table) -> Result<()> {
    let start = Instant::now();
    let mut cluster = BenchCluster::start(size)?;
    cluster.wait_alive(size)?;
    table.add(
        format!("{size} servers started together: full discovery"),
        "ms",
        elapsed_ms(start),
    );
    cluster.wait_for_full_mesh()?;
    table.add(
        format!("{size} servers started together: delivery between all servers"),
        "ms",
        elapsed_ms(start),
    );

    if !idle_time.is_zero() {
        std::thread::sleep(SETTLE_TIME);
        let before = cluster.usage()?;
        let since = Instant::now();
        std::thread::sleep(idle_time);
        let after = cluster.usage()?;
        let seconds = since.elapsed().as_secs_f64();
        for (before, after) in before.iter().zip(&after) {
            let rate = |metric: fn(&Usage) -> f64| (metric(after) - metric(before)) / seconds;
            table.add(
                format!("{size} idle servers: gossip per server"),
                "B/s",
                rate(|s| s.gossip_bytes),
            );
            table.add(
                format!("{size} idle servers: link traffic per server"),
                "B/s",
                rate(|s| s.link_bytes),
            );
            table.add(
                format!("{size} idle servers: CPU time per server"),
                "ms/s",
                rate(|s| s.cpu_ms),
            );
        }
    }

    let start = Instant::now();
    cluster.add(size)?;
    cluster.wait_alive(size + 1)?;
    table.add(
        format!("one server joins {size} others: full discovery"),
        "ms",
        elapsed_ms(start),
    );
    Ok(())
}

/// The way in which a server fails.
#[derive(Clone, Copy, PartialEq)]
enum Failure {
    /// `SIGKILL`, which closes its connections.
    Killed,
    /// `SIGSTOP`, which leaves its connections open.
    Stopped,
}

/// Repeatedly fails one server, and records when each peer reports it as down.
fn measure_failure_detection(rounds: usize, failure: Failure, table: &mut Table) -> Result<()> {
    if rounds == 0 {
        return Ok(());
    }
    let label = if failure == Failure::Killed {
        "killed"
    } else {
        "suspended"
    };
    let mut cluster = BenchCluster::start(FAILURE_CLUSTER_SIZE)?;
    cluster.wait_alive(FAILURE_CLUSTER_SIZE)?;
    cluster.wait_for_full_mesh()?;
    for round in 0..rounds {
        eprintln!("{label}: {} of {rounds}", round + 1);
        let index = round % FAILURE_CLUSTER_SIZE;
        let name = server_name(index);
        let Some(hub) = cluster.servers.remove(&index) else {
            bail!("no server with index {index}")
        };
        cluster.discard_events();
        let start = Instant::now();

        let hub = match failure {
            Failure::Killed => {
                hub.kill();
                None
            }
            Failure::Stopped => {
                hub.process().pause();
                Some(hub)
            }
        };

        let mut reporters = BTreeSet::new();
        while reporters.len() < FAILURE_CLUSTER_SIZE - 1 {
            let remaining = TIMEOUT.saturating_sub(start.elapsed());
            let event = cluster.events.recv_timeout(remaining).ok();
            let Some(Event {
                received_at,
                index: reporter,
                object,
            }) = event
            else {
                bail!(
                    "{name} was {label}, but only {reporters:?} reported it within {} s",
                    TIMEOUT.as_secs()
                );
            };
            let is_down_event =
                object["channel"] == "$sys.server.down" && object["data"]["name"] == *name;
            if is_down_event && reporter != index && reporters.insert(reporter) {
                let latency_ms = received_at.saturating_duration_since(start).as_secs_f64() * 1e3;
                table.add(
                    format!(
                        "one of {FAILURE_CLUSTER_SIZE} servers {label}: detection by each peer"
                    ),
                    "ms",
                    latency_ms,
                );
            }
        }

        drop(hub);
        cluster.add(index)?;
        cluster.wait_alive(FAILURE_CLUSTER_SIZE)?;
        cluster.wait_for_full_mesh()?;
    }
    Ok(())
}

/// An event received by the subscriber on server `index`.
struct Event {
    received_at: Instant,
    index: usize,
    object: Value,
}

/// A server's cumulative resource usage.
struct Usage {
    gossip_bytes: f64,
    /// Bytes sent on links, the TCP connections between servers.
    link_bytes: f64,
    cpu_ms: f64,
}

/// Servers that share a runtime directory, by index.
struct BenchCluster {
    servers: BTreeMap<usize, Hub>,
    sender: Sender<Event>,
    events: Receiver<Event>,
    run_dir: TempDir,
}

impl BenchCluster {
    /// Starts `size` servers concurrently. On return they accept clients, but may not be connected
    /// to each other yet.
    fn start(size: usize) -> Result<BenchCluster> {
        let (sender, events) = channel();
        let run_dir = tempfile::Builder::new().prefix("hubbub-run-").tempdir()?;
        let mut cluster = BenchCluster {
            servers: BTreeMap::new(),
            sender,
            events,
            run_dir,
        };
        let threads: Vec<_> = (0..size)
            .map(|index| {
                let builder = cluster.builder(index);
                std::thread::spawn(move || builder.try_start())
            })
            .collect();
        for (index, thread) in threads.into_iter().enumerate() {
            let Ok(result) = thread.join() else {
                bail!("starting server {index} failed")
            };
            cluster.register(index, result.map_err(anyhow::Error::msg)?)?;
        }
        Ok(cluster)
    }

    /// Starts an additional server.
    fn add(&mut self, index: usize) -> Result<()> {
        let hub = self.builder(index).try_start();
        self.register(index, hub.map_err(anyhow::Error::msg)?)
    }

    /// Configures a server. Its data directory outlives it, because that may hold the cluster's
    /// database.
    fn builder(&self, index: usize) -> hub::Builder {
        let name = server_name(index);
        hub::builder()
            .default_peer_timeout()
            .name(&name)
            .run_dir(self.run_dir.path())
            .data_dir(&self.run_dir.path().join("data").join(name))
    }

    fn register(&mut self, index: usize, hub: Hub) -> Result<()> {
        let mut stream = TcpStream::connect(hub.addr())?;
        stream.write_all(b"{\"op\":\"subscribe\",\"channels\":[\"$sys.server.>\",\"probe\"]}\n")?;
        let sender = self.sender.clone();
        // The thread exits when the server does.
        std::thread::spawn(move || {
            for line in BufReader::new(stream).lines().map_while(Result::ok) {
                let received_at = Instant::now();
                let Ok(object) = serde_json::from_str(&line) else {
                    continue;
                };
                if sender
                    .send(Event {
                        received_at,
                        index,
                        object,
                    })
                    .is_err()
                {
                    break;
                }
            }
        });
        self.servers.insert(index, hub);
        Ok(())
    }

    fn discard_events(&self) {
        while self.events.try_recv().is_ok() {}
    }

    /// Waits until every server lists `size` members as alive.
    fn wait_alive(&self, size: usize) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        for (index, hub) in &self.servers {
            let mut connection = Connection::connect(hub.addr())?;
            loop {
                let reply = connection.call("servers")?;
                let servers = reply["servers"]
                    .as_array()
                    .map(Vec::as_slice)
                    .unwrap_or_default();
                let alive = servers
                    .iter()
                    .filter(|server| server["state"] == "alive")
                    .count();
                if alive == size {
                    break;
                }
                ensure!(
                    Instant::now() < deadline,
                    "{} lists {alive} of {size} servers as alive",
                    server_name(*index)
                );
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Waits until a message from every server has reached a subscriber on every server.
    fn wait_for_full_mesh(&self) -> Result<()> {
        self.discard_events();
        let mut publishers = Vec::new();
        for (index, hub) in &self.servers {
            publishers.push((*index, TcpStream::connect(hub.addr())?));
        }

        let mut reached = BTreeSet::new();
        let pair_count = publishers.len() * publishers.len();
        let deadline = Instant::now() + TIMEOUT;
        while reached.len() < pair_count {
            ensure!(
                Instant::now() < deadline,
                "only {} of {pair_count} server pairs are linked",
                reached.len()
            );
            for (index, publisher) in &mut publishers {
                // Skip servers whose probe has already reached all subscribers.
                if self
                    .servers
                    .keys()
                    .any(|to| !reached.contains(&(*index, *to)))
                {
                    writeln!(
                        publisher,
                        "{{\"op\":\"publish\",\"channel\":\"probe\",\"data\":{index}}}"
                    )?;
                }
            }

            let next = Instant::now() + PROBE_INTERVAL;
            while let Ok(event) = self
                .events
                .recv_timeout(next.saturating_duration_since(Instant::now()))
            {
                let from = event.object["data"].as_u64().map(|index| index as usize);
                if let Some(from) = from
                    && event.object["channel"] == "probe"
                {
                    reached.insert((from, event.index));
                }
                if reached.len() == pair_count {
                    break;
                }
            }
        }
        Ok(())
    }

    fn usage(&self) -> Result<Vec<Usage>> {
        let read_usage = |hub: &Hub| {
            let stats = Connection::connect(hub.addr())?.call("stats")?;
            let cpu_ms = hub.process().cpu_time().as_secs_f64() * 1e3;
            let number = |key: &str| {
                stats[key]
                    .as_f64()
                    .with_context(|| format!("stats has no {key}"))
            };
            Ok(Usage {
                gossip_bytes: number("gossip_bytes_out")?,
                link_bytes: number("link_bytes_out")?,
                cpu_ms,
            })
        };
        self.servers.values().map(read_usage).collect()
    }
}

/// A JSON connection for polling a server.
struct Connection {
    stream: TcpStream,
    lines: BufReader<TcpStream>,
}

impl Connection {
    fn connect(addr: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(addr)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let lines = BufReader::new(stream.try_clone()?);
        Ok(Connection { stream, lines })
    }

    /// Sends a command without arguments and returns the `ok` object of its reply.
    fn call(&mut self, op: &str) -> Result<Value> {
        writeln!(self.stream, "{{\"op\":\"{op}\",\"id\":1}}")?;
        loop {
            let mut line = String::new();
            ensure!(
                self.lines.read_line(&mut line)? > 0,
                "connection closed by the server"
            );
            let mut object: Value = serde_json::from_str(&line)?;
            if object["re"] == 1 {
                return Ok(object["ok"].take());
            }
        }
    }
}

fn server_name(index: usize) -> String {
    format!("s{index:03}")
}

fn elapsed_ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
