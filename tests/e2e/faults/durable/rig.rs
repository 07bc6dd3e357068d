//! Three disposable servers on one database, and the faults that are injected into them.

use super::Recorder;
use super::checker::{Observation, SERVERS};
use fastrand::Rng;
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Clock, Hub, hub, port, wait};
use std::fs::File;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

/// The largest offset of a server's clock, in seconds.
const MAX_SKEW_S: i64 = 20;

/// A fault. A server is identified by its slot: an index that its replacement takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL, followed by the start of a replacement with a new name and an empty data directory.
    Replace(usize),
    /// SIGSTOP.
    Freeze(usize),
    /// A database outage: PostgreSQL is stopped, or the test holds SQLite's write lock.
    Outage,
}

/// A sequence of overlapping faults. Each fault is paired with the delay before the next one
/// starts. After the last delay, all faults end.
pub(super) type Episode = Vec<(Fault, Duration)>;

/// The faults of one round.
#[derive(Debug)]
pub(super) struct Plan {
    /// The slot whose clock is skewed during all episodes, and the offset in seconds.
    pub skew: (usize, i64),
    pub episodes: Vec<Episode>,
}

impl Plan {
    /// Generates three episodes, each starting with a different kind of fault. At least one server
    /// always keeps running.
    pub(super) fn generate(rng: &mut Rng) -> Plan {
        let mut kinds = [0, 1, 2];
        rng.shuffle(&mut kinds);
        let fault = |kind, slot| [Fault::Replace(slot), Fault::Freeze(slot), Fault::Outage][kind];
        let mut episode = |kind| {
            let slot = rng.usize(..SERVERS);
            let first = fault(kind, slot);
            let second = fault(rng.usize(..3), (slot + rng.usize(1..SERVERS)) % SERVERS);
            // Half of the episodes last longer than five seconds. After that long, connections
            // between servers time out, leases expire, and attempts to acquire SQLite's lock fail.
            let total_ms = if rng.bool() {
                rng.u64(500..3_000)
            } else {
                rng.u64(5_500..8_000)
            };
            let split_ms = rng.u64(..total_ms);
            let steps = if first == second {
                vec![(first, total_ms)]
            } else {
                vec![(first, split_ms), (second, total_ms - split_ms)]
            };
            steps
                .into_iter()
                .map(|(fault, ms)| (fault, Duration::from_millis(ms)))
                .collect()
        };
        let episodes = kinds.map(&mut episode).into();
        Plan {
            skew: (rng.usize(..SERVERS), rng.i64(-MAX_SKEW_S..=MAX_SKEW_S)),
            episodes,
        }
    }
}

/// The servers and their database.
pub(super) struct Rig {
    // Field order matters: the servers must be dropped before their database.
    hubs: [Option<Hub>; SERVERS],
    /// The client address of each slot, which a replacement takes over.
    pub addrs: [SocketAddr; SERVERS],
    /// The clock of each slot, or `None` if clocks are not skewed.
    clocks: Option<[Clock; SERVERS]>,
    start_count: usize,
    /// The PostgreSQL server and the database URL, or `None` for SQLite.
    postgres: Option<(Postgres, String)>,
    sqlite_lock: Option<File>,
    dir: tempfile::TempDir,
}

impl Rig {
    /// Starts the database and the servers.
    pub(super) fn start(store: Backend, has_skew: bool, recorder: &Recorder) -> Rig {
        let clocks = has_skew.then(|| std::array::from_fn(|_| Clock::start()));
        let postgres = match store {
            Backend::Sqlite => None,
            Backend::Postgres => {
                let server = Postgres::start(&["fsync=off"]);
                let url = server.create_database();
                Some((server, url))
            }
        };
        let mut rig = Rig {
            hubs: Default::default(),
            addrs: std::array::from_fn(|_| port::reserve()),
            clocks,
            start_count: 0,
            postgres,
            sqlite_lock: None,
            dir: tempfile::tempdir().unwrap(),
        };
        for slot in 0..SERVERS {
            rig.start_server(slot, recorder);
        }
        rig.wait_joined();
        rig
    }

    /// Returns the running server of a slot.
    pub(super) fn hub(&self, slot: usize) -> &Hub {
        self.hubs[slot]
            .as_ref()
            .expect("slot has no running server")
    }

    fn set_clock_offset(&self, slot: usize, seconds: i64) {
        if let Some(clocks) = &self.clocks {
            clocks[slot].set_offset(seconds);
        }
    }

    /// Injects the faults. On return, all servers are running and no clock is skewed.
    pub(super) fn inject(&mut self, plan: &Plan, recorder: &Recorder) {
        let (skewed, seconds) = plan.skew;
        self.set_clock_offset(skewed, seconds);
        for episode in &plan.episodes {
            // These sleeps pace the faults and the recovery between them; they do not wait for a
            // condition.
            sleep(Duration::from_millis(1_500));
            for (fault, duration) in episode {
                recorder.log(format_args!("begin {fault:?}"));
                self.begin_fault(*fault, recorder);
                sleep(*duration);
            }

            // Start replacements last: they need the database, which a frozen server may have
            // locked.
            let mut faults: Vec<Fault> = episode.iter().map(|(fault, _)| *fault).collect();
            faults.sort_by_key(|fault| matches!(fault, Fault::Replace(_)));
            for fault in faults {
                self.end_fault(fault, recorder);
                recorder.log(format_args!("end {fault:?}"));
            }
        }
        self.set_clock_offset(skewed, 0);
    }

    /// Copies the logs of the running servers to the debug log.
    pub(super) fn save_logs(&self, recorder: &Recorder) {
        for hub in self.hubs.iter().flatten() {
            save_log(hub, recorder);
        }
    }

    fn begin_fault(&mut self, fault: Fault, recorder: &Recorder) {
        match (fault, &mut self.postgres) {
            (Fault::Replace(slot), _) => {
                let mut hub = self.hubs[slot].take().expect("slot has no running server");
                save_log(&hub, recorder);
                assert!(hub.is_running(), "server exited unexpectedly");
                hub.kill();
            }
            (Fault::Freeze(slot), _) => self.hub(slot).process().pause(),
            (Fault::Outage, Some((server, _))) => server.stop(),
            (Fault::Outage, None) => {
                let lock = File::open(self.dir.path().join("data/hubbub.db.lock")).unwrap();
                // If this times out, a frozen server already holds the lock.
                self.sqlite_lock =
                    wait::within(Duration::from_secs(2), || lock.try_lock().ok()).map(|()| lock);
            }
        }
    }

    fn end_fault(&mut self, fault: Fault, recorder: &Recorder) {
        match (fault, &mut self.postgres) {
            (Fault::Replace(slot), _) => self.start_server(slot, recorder),
            (Fault::Freeze(slot), _) => self.hub(slot).process().resume(),
            (Fault::Outage, Some((server, _))) => server.restart(),
            (Fault::Outage, None) => {
                if let Some(lock) = self.sqlite_lock.take() {
                    lock.unlock().unwrap();
                }
            }
        }
    }

    fn start_server(&mut self, slot: usize, recorder: &Recorder) {
        let server = format!("pod-{}", self.start_count);
        let builder = hub::builder()
            .name(&server)
            .listen(self.addrs[slot])
            .default_peer_timeout()
            .args(["--keep", "*.durable.>=1d"]);
        let builder = match &self.clocks {
            Some(clocks) => clocks[slot].apply(builder),
            None => builder,
        };
        let builder = match &self.postgres {
            Some((_, url)) => builder.args(["--store", url]),
            // The database file is in the first server's data directory. The others find it through
            // the runtime directory.
            None if self.start_count == 0 => builder
                .run_dir(&self.dir.path().join("run"))
                .data_dir(&self.dir.path().join("data")),
            None => builder.run_dir(&self.dir.path().join("run")),
        };
        recorder.record(Observation::Starting { slot, server });
        self.hubs[slot] = Some(builder.start());
        self.start_count += 1;
    }

    /// Waits until all servers are connected to each other.
    pub(super) fn wait_joined(&self) {
        wait_converged(
            &self.hubs.iter().flatten().collect::<Vec<_>>(),
            wait::DEFAULT_TIMEOUT,
        );
    }
}

fn save_log(hub: &Hub, recorder: &Recorder) {
    recorder.log(format_args!("log of {}:\n{}", hub.origin(), hub.log()));
}
