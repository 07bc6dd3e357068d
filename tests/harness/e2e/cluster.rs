//! Clusters of `hubbubd` processes that discover each other through a private runtime directory.

use crate::hub::{self, Builder, Hub};
use crate::{Client, wait};
use hubbub_shared::Encoding;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Server names, by index.
pub const NAMES: [&str; 8] = [
    "alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta", "theta",
];

type Configure = dyn Fn(usize, Builder) -> Builder + Send + Sync;

/// Servers that share a runtime directory. They are killed on drop.
pub struct Cluster {
    // Field order matters: the servers must exit before the directory is removed.
    hubs: Vec<Hub>,
    configure: Box<Configure>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts `count` servers. On return they accept clients, but may not be connected to each
    /// other yet.
    pub fn start(count: usize) -> Cluster {
        Cluster::with(count, |_, builder| builder)
    }

    /// Starts `count` servers and waits until all have joined the cluster.
    pub fn joined(count: usize) -> Cluster {
        let cluster = Cluster::start(count);
        cluster.wait_joined();
        cluster
    }

    /// Like [`Cluster::joined`], with the default `--peer-timeout`, for a test that suspends a
    /// server.
    pub fn with_default_peer_timeout(count: usize) -> Cluster {
        let cluster = Cluster::with(count, |_, builder| builder.default_peer_timeout());
        cluster.wait_joined();
        cluster
    }

    /// Like [`Cluster::start`], but lets `configure` adjust each server's builder, given its index.
    ///
    /// `configure` is called again on every restart.
    pub fn with(
        count: usize,
        configure: impl Fn(usize, Builder) -> Builder + Send + Sync + 'static,
    ) -> Cluster {
        assert!(
            count <= NAMES.len(),
            "at most {} servers are supported",
            NAMES.len()
        );
        let dir = tempfile::Builder::new().prefix("hubbub-run-").tempdir();
        let dir = dir.expect("failed to create a temporary directory");
        let mut cluster = Cluster {
            hubs: Vec::new(),
            configure: Box::new(configure),
            dir,
        };
        cluster.hubs = (0..count)
            .map(|index| cluster.builder_for(index).start())
            .collect();
        cluster
    }

    pub fn hub(&self, index: usize) -> &Hub {
        &self.hubs[index]
    }

    pub fn hub_mut(&mut self, index: usize) -> &mut Hub {
        &mut self.hubs[index]
    }

    pub fn hubs(&self) -> &[Hub] {
        &self.hubs
    }

    /// Connects a client to server `index`.
    pub fn client(&self, index: usize, encoding: Encoding) -> Client {
        self.hubs[index].client(encoding)
    }

    /// Connects a client to server `index` and sets its name.
    pub fn named(&self, index: usize, encoding: Encoding, name: &str) -> Client {
        self.hubs[index].named(encoding, name)
    }

    /// Returns the comma-separated client addresses of all servers, starting with server `first`.
    pub fn addrs(&self, first: usize) -> String {
        let order = (0..self.hubs.len())
            .map(|n| self.hubs[(first + n) % self.hubs.len()].addr().to_string());
        order.collect::<Vec<_>>().join(",")
    }

    /// Returns a builder for an additional server of this cluster.
    pub fn builder(&self) -> Builder {
        // A unique cluster name isolates these servers from those of other tests.
        let name = self
            .dir
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        hub::builder()
            .run_dir(&self.run_dir())
            .env("HUBBUB_CLUSTER", &name)
    }

    /// Adds a server that was started separately.
    pub fn push(&mut self, hub: Hub) {
        self.hubs.push(hub);
    }

    /// Returns the runtime directory through which the servers discover each other.
    pub fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    /// Returns a temporary directory that is removed with the cluster.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the builder that starts and restarts server `index`. Each server has its own data
    /// directory.
    pub fn builder_for(&self, index: usize) -> Builder {
        let data = self.dir.path().join(format!("data-{}", NAMES[index]));
        (self.configure)(index, self.builder().name(NAMES[index]).data_dir(&data))
    }

    /// Kills a server with `SIGKILL` and waits for it to exit.
    pub fn kill(&mut self, index: usize) {
        self.hubs[index].process().signal(Signal::KILL);
        self.hubs[index].wait_exit();
    }

    /// Suspends a server. See [`Hub::pause`].
    pub fn pause(&self, index: usize) {
        self.hubs[index].pause();
    }

    /// Resumes a suspended server.
    pub fn resume(&self, index: usize) {
        self.hubs[index].process().resume();
    }

    /// Stops a server with `SIGTERM` and asserts that it exits successfully.
    pub fn terminate(&mut self, index: usize) {
        self.hubs[index].terminate();
        let status = self.hubs[index].wait_exit();
        assert!(status.success(), "{} exited with {status}", NAMES[index]);
    }

    /// Restarts a stopped server with the same name, on new ports.
    pub fn restart(&mut self, index: usize) {
        self.hubs[index] = self.builder_for(index).start();
    }

    /// Restarts a stopped server with the same name, on its previous ports.
    pub fn restart_in_place(&mut self, index: usize) {
        let ready = self.hubs[index].ready();
        let addr = |key: &str| {
            ready[key]
                .as_str()
                .expect("ready file lacks an address")
                .to_owned()
        };
        let builder = self
            .builder_for(index)
            .listen(addr("client_addr"))
            .peer_listen(addr("peer_addr"));
        self.hubs[index] = builder.start();
    }

    /// Waits until the running servers have [converged](wait_converged).
    pub fn wait_joined(&self) {
        self.wait_joined_within(wait::DEFAULT_TIMEOUT);
    }

    /// Like [`Cluster::wait_joined`], with a custom timeout. Returns the elapsed time.
    #[track_caller]
    pub fn wait_joined_within(&self, timeout: Duration) -> Duration {
        let running: Vec<&Hub> = self
            .hubs
            .iter()
            .filter(|hub| hub.process().is_alive())
            .collect();
        wait_converged(&running, timeout)
    }
}

/// Waits until `hubs` are connected to each other, have flushed their history, and have the same
/// accounts, tokens, rules and bans in their caches.
///
/// A flush may not save the whole backlog of a flood. If the database is unavailable, use
/// [`wait_converged`].
#[track_caller]
pub fn settle<'a>(hubs: impl IntoIterator<Item = &'a Hub>) {
    let hubs = Vec::from_iter(hubs);
    wait_converged(&hubs, wait::current_timeout());

    let mut operators: Vec<Client> = hubs.iter().map(|hub| hub.operator()).collect();
    // A search of all channels first makes every server flush.
    operators[0].call("search settle").ok();

    wait::until("the access caches to agree", || {
        let caches: Vec<Value> = operators.iter_mut().map(cached_access).collect();
        caches.iter().all(|cache| *cache == caches[0]).then_some(())
    });
}

fn cached_access(operator: &mut Client) -> Value {
    let mut access = operator.call("access").json().clone();
    // Compare tokens by id, because servers share the time of last use lazily.
    for token in access["tokens"].as_array_mut().into_iter().flatten() {
        *token = token["id"].take();
    }
    access
}

/// Waits until every server lists exactly `hubs` as alive, and gets a response from each of them to
/// a cluster-wide query. Returns the elapsed time.
#[track_caller]
pub fn wait_converged(hubs: &[&Hub], timeout: Duration) -> Duration {
    let started = Instant::now();
    let mut views = Vec::new();
    let joined = wait::within(timeout, || {
        views = hubs.iter().map(|hub| view(&mut hub.operator())).collect();
        let names: BTreeSet<&str> = views.iter().map(|view| view.name.as_str()).collect();
        let is_complete =
            |view: &View| view.missing.is_empty() && view.alive.iter().eq(names.iter().copied());
        views.iter().all(is_complete).then_some(())
    });
    assert!(
        joined.is_some(),
        "cluster did not converge within {timeout:?}: {views:#?}"
    );
    started.elapsed()
}

/// One server's view of the cluster membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// The name of the reporting server.
    pub name: String,
    /// The servers that are alive, sorted.
    pub alive: Vec<String>,
    /// The remaining known servers, each as `name state`.
    pub not_alive: Vec<String>,
    /// The servers that did not respond to a cluster-wide query.
    pub missing: Vec<String>,
}

/// Queries the membership view of the server that `client` is connected to.
pub fn view(client: &mut Client) -> View {
    let servers = client.call("servers").json()["servers"].clone();
    let servers = servers.as_array().cloned().unwrap_or_default();
    let name_of = |server: &Value| server["name"].as_str().unwrap_or_default().to_owned();

    let name = servers
        .iter()
        .find(|server| server["self"] == true)
        .map(name_of)
        .unwrap_or_default();
    let is_alive = |server: &&Value| server["state"] == "alive";
    let mut alive: Vec<String> = servers.iter().filter(is_alive).map(name_of).collect();
    alive.sort();

    let not_alive = servers.iter().filter(|server| !is_alive(server));
    let not_alive = not_alive
        .map(|server| format!("{} {}", name_of(server), server["state"]))
        .collect();
    View {
        name,
        alive,
        not_alive,
        missing: missing(&client.call("clients").json()["missing"]),
    }
}

/// Converts a reply's `missing` array, which names the servers that did not respond, to strings.
pub fn missing(value: &Value) -> Vec<String> {
    let names = value.as_array().map(Vec::as_slice).unwrap_or_default();
    names
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}
