//! Starts and configures the servers, and reads their resource usage.

use crate::workload::{self, ALERT_CHANNEL, BROWSERS, HISTORY_MESSAGES, MONITORS, ROOMS};
use anyhow::{Context, Result};
use clap::ValueEnum;
use hubbub_benches::peers::{Peer, peer};
use hubbub_benches::server;
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::process::Process;
use hubbub_tests::process::third_party::{install_dir, program};
use hubbub_tests::{Client, Hub, hub, port, wait};
use serde_json::{Value, json};
use std::any::Any;
use std::net::SocketAddr;

/// The keys of servers of the `peers` benchmark.
const NTFY: &str = "ntfy-sqlite";
const MOSQUITTO: &str = "mosquitto";
/// The executable that `tests/system/install` extracts.
const ALERTMANAGER: &str = "alertmanager/usr/bin/prometheus-alertmanager";

/// The servers that share the workload.
#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Stack {
    /// Hubbub on SQLite.
    Sqlite,
    /// Hubbub and PostgreSQL.
    Postgres,
    /// ntfy, Mosquitto and Alertmanager.
    Peers,
}

/// A running [`Stack`], which is stopped on drop.
pub(crate) struct Servers {
    pub mqtt: SocketAddr,
    /// The address for browsers, scripts and monitors.
    pub http: SocketAddr,
    pub alerts: SocketAddr,
    /// `None` for the peers, whose clients are anonymous.
    pub credentials: Option<Credentials>,
    pub processes: Vec<(&'static str, Process)>,
    _guards: Box<dyn Any>,
}

/// The tokens of the hub's clients.
pub(crate) struct Credentials {
    pub browsers: Vec<String>,
    /// The token of the sensors and dashboards.
    pub devices: String,
    /// The token of the scripts and the source of alerts.
    pub scripts: String,
    /// The path of each monitor's ping URL.
    pub ping_paths: Vec<String>,
}

/// The resources of a process and its children.
pub(crate) struct Usage {
    /// The user and system time so far, in seconds.
    pub cpu_s: f64,
    /// The proportional set size, which counts shared memory once.
    pub memory_bytes: u64,
    /// The bytes written to disk so far.
    pub written_bytes: u64,
}

impl Stack {
    /// Returns the name and version of each server. Rebuilds a stale `hubbubd`, and fails if
    /// another server is missing or too old.
    pub(crate) fn versions(self) -> Result<Vec<String>> {
        let peers: &[Peer] = match self {
            Stack::Sqlite => &[*peer("hubbub-json")],
            Stack::Postgres => &[*peer("hubbub-json"), *peer("postgres-inserts")],
            Stack::Peers => &[*peer(NTFY), *peer(MOSQUITTO)],
        };
        let mut versions = Vec::new();
        for peer in peers {
            let version = server::version(peer, &server::require(peer)?);
            versions.push(format!("{} {version}", peer.program));
        }
        if self == Stack::Peers {
            let output = program(ALERTMANAGER).arg("--version").output()?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            versions.push(format!("alertmanager {}", server::version_number(&text)));
        }
        Ok(versions)
    }
}

impl Servers {
    /// Starts servers that send their pages to the URL `webhook`.
    pub(crate) fn start(stack: Stack, webhook: &str) -> Result<Servers> {
        match stack {
            Stack::Sqlite => start_hub(None, webhook),
            // The server that the tests share does not sync its writes.
            Stack::Postgres => start_hub(Some(Postgres::start(&[])), webhook),
            Stack::Peers => start_peers(webhook),
        }
    }

    /// Returns `true` for Hubbub, and `false` for the peers.
    pub(crate) fn is_hub(&self) -> bool {
        self.credentials.is_some()
    }
}

impl Usage {
    pub(crate) fn read(process: Process) -> Result<Usage> {
        let mut total = Usage::read_one(process).context("a server has exited")?;
        // Once a child has exited, its time and writes count as its parent's.
        for child in process.children().into_iter().filter_map(Usage::read_one) {
            total.cpu_s += child.cpu_s;
            total.memory_bytes += child.memory_bytes;
            total.written_bytes += child.written_bytes;
        }
        Ok(total)
    }

    /// Returns `None` if the process has exited.
    fn read_one(process: Process) -> Option<Usage> {
        let Process(pid) = process;
        let memory = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let line = memory.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        Some(Usage {
            cpu_s: server::cpu_field_seconds(&pid.to_string(), 4).ok()?,
            memory_bytes: line.split_whitespace().next()?.parse::<u64>().ok()? * 1024,
            written_bytes: process.bytes_written_to_disk(),
        })
    }
}

fn start_hub(postgres: Option<Postgres>, webhook: &str) -> Result<Servers> {
    let mut builder = hub::builder();
    if let Some(postgres) = &postgres {
        builder = builder.args(["--store", &postgres.create_database()]);
    }
    let hub = builder.try_start().map_err(anyhow::Error::msg)?;
    let credentials = configure_hub(&hub, webhook)?;

    let mut processes = vec![("hubbubd", hub.process())];
    processes.extend(postgres.as_ref().map(|p| ("PostgreSQL", p.process())));
    Ok(Servers {
        mqtt: hub.addr(),
        http: hub.addr(),
        alerts: hub.addr(),
        credentials: Some(credentials),
        processes,
        _guards: Box::new((hub, postgres)),
    })
}

/// Creates the accounts, rooms, history, monitors and escalation policy.
fn configure_hub(hub: &Hub, webhook: &str) -> Result<Credentials> {
    let mut operator = hub.operator();
    operator.call("account add admin role=admin").ok();
    let policy = format!("policy set pager channels={ALERT_CHANNEL} {webhook}");
    operator.call(&policy).ok();
    for room in (0..ROOMS).map(workload::room) {
        operator.call(&format!("create {room} keep=90d")).ok();
    }
    store_history(&mut operator);

    let mut ping_paths = Vec::new();
    for monitor in 0..MONITORS {
        let reply = operator.call(&format!("monitor add jobs.{monitor} every=5m"));
        let url = string(&reply.json()["ping_url"])?;
        let path_start = url.find("/v1/ping/").context("unexpected ping URL")?;
        ping_paths.push(url[path_start..].to_owned());
    }

    let mut add_account = |name: &str, options: &str| {
        operator.call(&format!("account add {name} {options}")).ok();
        string(&operator.call(&format!("token create {name}")).json()["token"])
    };
    Ok(Credentials {
        browsers: (0..BROWSERS)
            .map(|browser| add_account(&workload::account(browser), "role=member"))
            .collect::<Result<_>>()?,
        devices: add_account("devices", "can=read-write=sensors.>")?,
        scripts: add_account("scripts", "can=write=>")?,
        ping_paths,
    })
}

/// Fills the rooms with messages, and waits until a search finds the last.
fn store_history(operator: &mut Client) {
    let mut rng = fastrand::Rng::with_seed(2);
    for room in (0..ROOMS).map(workload::room) {
        for _ in 0..HISTORY_MESSAGES / ROOMS {
            operator.send(&format!("publish {room} {}", workload::sentence(&mut rng)));
        }
        for _ in 0..HISTORY_MESSAGES / ROOMS {
            operator.reply("publish").ok();
        }
    }
    let room = workload::room(0);
    operator.call(&format!("publish {room} last")).ok();
    wait::until("the search index", || {
        let reply = operator.call("search last");
        reply.json()["messages"].get(0).map(drop)
    });
}

fn start_peers(webhook: &str) -> Result<Servers> {
    let dir = tempfile::tempdir()?;
    let (http, ntfy) = server::start_peer(NTFY, dir.path())?;
    let (mqtt, mosquitto) = server::start_peer(MOSQUITTO, dir.path())?;

    // Each alert is a group of its own. Its resolution is sent after `group_interval`.
    let config = json!({
        "route": {
            "receiver": "pager",
            "group_by": ["alertname"],
            "group_wait": "0s",
            "group_interval": "10s",
        },
        "receivers": [{ "name": "pager", "webhook_configs": [{ "url": webhook }] }],
    });
    let config_path = dir.path().join("alertmanager.yml");
    std::fs::write(&config_path, config.to_string())?;
    let alerts = port::reserve();
    let mut command = program(ALERTMANAGER);
    // The extracted program finds its templates relative to the working directory.
    command
        .current_dir(install_dir().join("alertmanager"))
        .arg(format!("--config.file={}", config_path.display()))
        .arg(format!("--storage.path={}", dir.path().display()))
        .arg(format!("--web.listen-address={alerts}"))
        .arg("--cluster.listen-address=");
    let alertmanager = server::listen(command, alerts);

    Ok(Servers {
        mqtt,
        http,
        alerts,
        credentials: None,
        processes: vec![
            ("ntfy", ntfy.process()),
            ("Mosquitto", mosquitto.process()),
            ("Alertmanager", alertmanager.process()),
        ],
        _guards: Box::new((ntfy, mosquitto, alertmanager, dir)),
    })
}

fn string(value: &Value) -> Result<String> {
    let text = value.as_str().context("the reply lacks a field")?;
    Ok(text.to_owned())
}
