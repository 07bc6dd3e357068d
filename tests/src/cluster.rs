//! Starts several real `hubbubd` that find each other through their own run folder, on free ports. Tests can kill,
//! suspend, stop and restart them. Every wait has a deadline.

use crate::hub::{self, Builder, Hub};
use crate::wait;
use crate::Client;
use hubbub_shared::Encoding;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The names of a test's servers, in order.
pub const NAMES: [&str; 8] = ["alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta", "theta"];

type More = dyn Fn(usize, Builder) -> Builder + Send + Sync;

/// Servers that share a run folder. Those still running are killed on drop.
pub struct Cluster {
    // Field order matters: the servers must end before the folder is removed.
    hubs: Vec<Hub>,
    more: Box<More>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts this many servers. They accept clients, but may not be linked yet.
    pub fn start(count: usize) -> Cluster {
        Cluster::with(count, |_, builder| builder)
    }

    /// The same, and waits until all are linked.
    pub fn joined(count: usize) -> Cluster {
        let cluster = Cluster::start(count);
        cluster.wait_joined();
        cluster
    }

    /// Like [`Cluster::joined`], with the default `--peer-timeout`, for a test that suspends a server.
    pub fn with_default_peer_timeout(count: usize) -> Cluster {
        let cluster = Cluster::with(count, |_, builder| builder.default_peer_timeout());
        cluster.wait_joined();
        cluster
    }

    /// Like [`Cluster::start`], with more settings for each server. `more` gets the server's number, and is called again at every
    /// restart.
    pub fn with(count: usize, more: impl Fn(usize, Builder) -> Builder + Send + Sync + 'static) -> Cluster {
        assert!(count <= NAMES.len(), "there are names for {}", NAMES.len());
        let dir = tempfile::Builder::new().prefix("hubbub-run-").tempdir();
        let dir = dir.expect("a temporary folder can be made");
        let mut cluster = Cluster { hubs: Vec::new(), more: Box::new(more), dir };
        cluster.hubs = (0..count).map(|at| cluster.of(at).start()).collect();
        cluster
    }

    /// One of the servers.
    pub fn hub(&self, at: usize) -> &Hub {
        &self.hubs[at]
    }

    /// One of the servers, to stop it.
    pub fn hub_mut(&mut self, at: usize) -> &mut Hub {
        &mut self.hubs[at]
    }

    /// All servers.
    pub fn hubs(&self) -> &[Hub] {
        &self.hubs
    }

    /// A client of one of the servers.
    pub fn client(&self, at: usize, encoding: Encoding) -> Client {
        self.hubs[at].client(encoding)
    }

    /// A client with a name.
    pub fn named(&self, at: usize, encoding: Encoding, name: &str) -> Client {
        self.hubs[at].named(encoding, name)
    }

    /// The client addresses of all servers, separated by commas, starting with this one's.
    pub fn addrs(&self, first: usize) -> String {
        let order = (0..self.hubs.len()).map(|n| self.hubs[(first + n) % self.hubs.len()].addr().to_string());
        order.collect::<Vec<_>>().join(",")
    }

    /// Builds one more server, which will find the others.
    pub fn builder(&self) -> Builder {
        // A unique cluster name isolates these servers from those of other tests.
        let name = self.dir.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        hub::builder().run_dir(&self.run_dir()).env("HUBBUB_CLUSTER", &name)
    }

    /// Adds a server that was started separately.
    pub fn push(&mut self, hub: Hub) {
        self.hubs.push(hub);
    }

    /// The folder through which they find each other.
    pub fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    /// A temporary folder that is removed with them.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The configuration with which this server is started and restarted, with its own data folder.
    pub fn of(&self, at: usize) -> Builder {
        let data = self.dir.path().join(format!("data-{}", NAMES[at]));
        (self.more)(at, self.builder().name(NAMES[at]).data_dir(&data))
    }

    /// Kills a server.
    pub fn kill(&mut self, at: usize) {
        self.hubs[at].process().signal(Signal::KILL);
        self.hubs[at].wait_end();
    }

    /// Suspends a server. See [`Hub::pause`].
    pub fn stop(&self, at: usize) {
        self.hubs[at].pause();
    }

    /// Resumes a server.
    pub fn cont(&self, at: usize) {
        self.hubs[at].process().resume();
    }

    /// Stops a server as a service manager does, and checks that it exits successfully.
    pub fn terminate(&mut self, at: usize) {
        self.hubs[at].terminate();
        let status = self.hubs[at].wait_end();
        assert!(status.success(), "{} ended with {status}", NAMES[at]);
    }

    /// Restarts a server that has ended: a new run with the same name, on other ports.
    pub fn restart(&mut self, at: usize) {
        self.hubs[at] = self.of(at).start();
    }

    /// The same, on the old ports.
    pub fn restart_in_place(&mut self, at: usize) {
        let ready = self.hubs[at].ready();
        let addr = |key: &str| ready[key].as_str().expect("the ready file names both addresses").to_owned();
        let again = self.of(at).listen(addr("client_addr")).peer_listen(addr("peer_addr"));
        self.hubs[at] = again.start();
    }

    /// Waits until the running servers form one hub: each sees all others as alive, and gets answers from them.
    pub fn wait_joined(&self) {
        self.wait_joined_within(wait::PATIENCE);
    }

    /// The same with a limit. Returns how long it took.
    #[track_caller]
    pub fn wait_joined_within(&self, limit: Duration) -> Duration {
        let running: Vec<&Hub> = self.hubs.iter().filter(|hub| hub.process().is_alive()).collect();
        wait_one_hub(&running, limit)
    }
}

/// Waits until these servers form one hub: each sees exactly the others as alive, and gets answers from them.
/// Returns how long it took.
#[track_caller]
pub fn wait_one_hub(hubs: &[&Hub], limit: Duration) -> Duration {
    let started = Instant::now();
    let mut views = Vec::new();
    let joined = wait::within(limit, || {
        views = hubs.iter().map(|hub| view(&mut hub.operator())).collect();
        let names: BTreeSet<&str> = views.iter().map(|view| view.own.as_str()).collect();
        let is_whole = |view: &View| view.missing.is_empty() && view.alive.iter().eq(names.iter().copied());
        views.iter().all(is_whole).then_some(())
    });
    assert!(joined.is_some(), "not one hub after {limit:?}: {views:#?}");
    started.elapsed()
}

/// The cluster as one server sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// Its name.
    pub own: String,
    /// The servers that are alive, sorted.
    pub alive: Vec<String>,
    /// Other known servers, as `name state`.
    pub others: Vec<String>,
    /// The servers that did not answer.
    pub missing: Vec<String>,
}

/// The cluster as the client's server sees it.
pub fn view(client: &mut Client) -> View {
    let servers = client.ask("servers").json()["servers"].clone();
    let servers = servers.as_array().cloned().unwrap_or_default();
    let name = |server: &Value| server["name"].as_str().unwrap_or_default().to_owned();
    let own = servers.iter().find(|server| server["self"] == true).map(name).unwrap_or_default();
    let is_alive = |server: &&Value| server["state"] == "alive";
    let mut alive: Vec<String> = servers.iter().filter(is_alive).map(name).collect();
    alive.sort();
    let others = servers.iter().filter(|server| !is_alive(server));
    let others = others.map(|server| format!("{} {}", name(server), server["state"])).collect();
    View { own, alive, others, missing: missing(&client.ask("clients").json()["missing"]) }
}

/// The names in the `missing` of a reply.
pub fn missing(value: &Value) -> Vec<String> {
    let names = value.as_array().map(Vec::as_slice).unwrap_or_default();
    names.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}
