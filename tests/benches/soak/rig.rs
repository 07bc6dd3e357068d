//! Three servers on one database, and their restarts.

use crate::worker::Run;
use hubbub_tests::cluster::NAMES;
use hubbub_tests::{Cluster, Hub, Storage, port};
use std::net::SocketAddr;

pub(crate) const SERVERS: usize = 3;

/// The server that is never restarted, because a restart would hide its leaks.
pub(crate) const STEADY: usize = 0;

/// Limits that the load reaches within a third of an hour. Messages are retained for longer than
/// the ledger's deadline, and so are attachments at the rate at which they are uploaded.
const RETENTION: [&str; 4] = [
    "--history-age=3m",
    "--keep=durable.>=3m,alerts.>=3m,beats.>=3m,$dead.>=3m,$dm.>=3m",
    "--max-channels=1000",
    "--files=2MiB",
];

/// The listeners of one server, which keep their addresses across restarts.
#[derive(Clone, Copy)]
pub(crate) struct Addrs {
    pub client: SocketAddr,
    pub nats: SocketAddr,
    pub smtp: SocketAddr,
    pub blob: SocketAddr,
    pub fleet: SocketAddr,
    pub points: SocketAddr,
}

/// A way to stop a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// `SIGTERM`.
    Graceful,
    /// `SIGKILL`.
    Kill,
}

/// The servers and their database.
pub(crate) struct Rig {
    // Field order matters: the servers must be dropped before their database.
    pub cluster: Cluster,
    pub storage: Storage,
    pub addrs: [Addrs; SERVERS],
}

impl Rig {
    /// Starts the servers and waits until they have formed a cluster.
    pub(crate) fn start(storage: Storage) -> Rig {
        let addrs = [(); SERVERS].map(|()| Addrs {
            client: port::reserve(),
            nats: port::reserve(),
            smtp: port::reserve(),
            blob: port::reserve(),
            fleet: port::reserve(),
            points: port::reserve(),
        });
        let store_args = storage.store_args();
        let data_dir = storage.path().to_owned();
        let cluster = Cluster::with(SERVERS, move |server, builder| {
            let addrs = addrs[server];
            let builder = builder
                .listen(addrs.client)
                .default_peer_timeout()
                .args(RETENTION)
                .args(["--tls=self-signed", "--log-level=warn", "--log-format=text"])
                .args([
                    format!("--nats={}", addrs.nats),
                    format!("--smtp={}", addrs.smtp),
                    format!("--legacy=blob={}", addrs.blob),
                    format!("--legacy=fleet={}", addrs.fleet),
                    format!("--legacy=points={}", addrs.points),
                ])
                .args(&store_args);
            // The other servers find an SQLite file through the runtime directory.
            if server == STEADY {
                builder.data_dir(&data_dir)
            } else {
                builder
            }
        });
        cluster.wait_joined();
        Rig {
            cluster,
            storage,
            addrs,
        }
    }

    pub(crate) fn steady_server(&self) -> &Hub {
        self.cluster.hub(STEADY)
    }

    /// Says where to find the steady server and the database, for inspecting a run.
    pub(crate) fn describe(&self) -> String {
        let hub = self.steady_server();
        let file = self.storage.path().join("hubbub.db").display().to_string();
        format!(
            "{} has process ID {} and listens on {}; the database is {}",
            NAMES[STEADY],
            hub.process().0,
            hub.addr(),
            self.storage.postgres_url().unwrap_or(&file)
        )
    }

    /// Stops a server, starts it again, and waits until it has rejoined the cluster.
    pub(crate) fn restart(&mut self, server: usize, stop: Stop, run: &Run) {
        run.log(format_args!("restarting {} ({stop:?})", NAMES[server]));
        run.disrupt(|| {
            match stop {
                Stop::Graceful => self.cluster.terminate(server),
                Stop::Kill => {
                    self.cluster.kill(server);
                    run.ledger.record_crash(server);
                }
            }
            self.check_log(server, run);
            self.cluster.restart_in_place(server);
            self.cluster.wait_joined();
        });
    }

    /// Stops all servers gracefully.
    pub(crate) fn stop(&mut self, run: &Run) {
        run.finish();
        for server in 0..SERVERS {
            self.cluster.terminate(server);
            self.check_log(server, run);
        }
    }

    /// Prints the first warnings of a stopped server, and fails the run if the server panicked.
    fn check_log(&self, server: usize, run: &Run) {
        const MAX_LINES: usize = 20;
        let name = NAMES[server];
        let log = self.cluster.hub(server).log();
        for line in log.lines().take(MAX_LINES) {
            run.log(format_args!("{name} logged: {line}"));
        }
        if let Some(more @ 1..) = log.lines().count().checked_sub(MAX_LINES) {
            run.log(format_args!("{name} logged {more} more lines"));
        }
        if let Some(line) = log.lines().find(|line| line.contains("panicked")) {
            run.fail(format!("{name}: {line}"));
        }
    }
}
