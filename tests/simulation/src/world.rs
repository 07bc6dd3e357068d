//! The environment of the servers: time, the database and the network.

use crate::database::{Injector, connect, remove_virtual_clock};
use crate::executor::{self, ProcessId};
use crate::logger::FailureReport;
use crate::mesh::Mesh;
use crate::snapshot::Snapshot;
use crate::{Builder, DatabaseFault, Hub, SECOND, dump, receiver};
use hubbub_shared::Timestamp;
use hubbub_shared::clock::{self, Reading};
use hubbub_store::{DiskSpace, Reader, SqlExt};
use hubbub_tests::{Backend, Storage};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The time after which every server has polled the database, and has acted on the result.
const POLL_ROUND: Duration = Duration::from_millis(1_100);
/// How long PostgreSQL leaves a commit unflushed: three times the default `wal_writer_delay`.
const POSTGRES_WRITEBACK: Duration = Duration::from_millis(600);
/// How long Linux leaves a write of SQLite unflushed: the default `vm.dirty_expire_centisecs`.
const SQLITE_WRITEBACK: Duration = Duration::from_secs(30);

/// Returns the seeds to run: `HUBBUB_SEED`, or the first `HUBBUB_SEEDS`, or the first `count`.
pub fn seeds(count: u64) -> Range<u64> {
    let variable = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect(name));
    match variable("HUBBUB_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("HUBBUB_SEEDS").unwrap_or(count),
    }
}

/// One run of a simulation. It starts on Monday, 2035-01-01, at 00:00 UTC.
pub struct World {
    pub(crate) injector: Arc<Mutex<Injector>>,
    pub(crate) mesh: Rc<Mesh>,
    /// A connection that faults do not affect.
    pub(crate) reader: Rc<RefCell<Box<dyn Reader>>>,
    pub(crate) storage: Storage,
}

impl World {
    /// Runs `test` on an empty database. If it panics, prints the log and the seed.
    ///
    /// The seed also applies to the global functions of `fastrand`. Secrets, client IDs and the
    /// order of hash tables stay random.
    pub fn run<T>(backend: Backend, seed: u64, test: impl FnOnce(&World) -> T) -> T {
        World::run_with(backend, seed, None, test)
    }

    /// Like [`World::run`], on the database in the file at `path`, which [`World::dump`] has produced.
    pub fn run_on_dump(backend: Backend, path: &Path, test: impl Fn(&World)) {
        for seed in seeds(1) {
            World::run_with(backend, seed, Some(path), &test);
        }
    }

    /// Returns the lines that all servers have logged.
    pub fn log(&self) -> Vec<String> {
        crate::logger::lines()
    }

    fn run_with<T>(
        backend: Backend,
        seed: u64,
        dump: Option<&Path>,
        test: impl FnOnce(&World) -> T,
    ) -> T {
        let _report = FailureReport::new(seed);
        receiver::reset();
        // On a disk, waiting for fsync would take half of the time.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let storage = backend.storage_in(dir.expect("failed to create a temporary directory"));
        if let Some(path) = dump {
            dump::restore(&storage, path);
        }
        let reader = connect(&*storage.open("simulation"));
        let world = World {
            injector: Arc::new(Mutex::new(Injector::new(&storage))),
            mesh: Rc::default(),
            reader: Rc::new(RefCell::new(reader)),
            storage,
        };
        executor::scope(seed, || test(&world))
    }

    /// Returns a builder for a server named `alpha`.
    pub fn hub(&self) -> Builder<'_> {
        self.hub_named("alpha")
    }

    /// Returns a builder for a server named `name`.
    pub fn hub_named(&self, name: &str) -> Builder<'_> {
        Builder {
            world: self,
            name: name.to_owned(),
            args: Vec::new(),
            tls: None,
        }
    }

    /// Returns the kind of the database.
    pub fn backend(&self) -> Backend {
        match self.storage.postgres_url() {
            Some(_) => Backend::Postgres,
            None => Backend::Sqlite,
        }
    }

    /// Executes a statement. See [`Storage::sql`].
    pub fn sql(&self, sql: &str) -> Vec<String> {
        self.storage.sql(sql)
    }

    /// Returns the database as SQL text. No server may run during or after the call.
    pub fn dump(&self) -> String {
        remove_virtual_clock(&self.storage);
        dump::dump(&self.storage)
    }

    /// Starts a task, such as a concurrent client. It can use [`hubbub_net::rt`] for timers, and
    /// must not call functions that run the simulation.
    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        ProcessId::default().spawn(future);
    }

    /// Runs the servers for `duration`. Every timer fires on time.
    pub fn advance(&self, duration: Duration) {
        executor::run_until(duration, || false);
    }

    /// Like [`World::advance`], but skips the periods in which no stored job is leased or due, so
    /// that the cost depends on the number of events rather than on `duration`.
    ///
    /// Deliveries, schedules and the timers of alerts, monitors and MQTT sessions are jobs, and run
    /// on time. Timers in memory, such as polls and keepalives, fire once after each skipped period,
    /// as if the servers had been frozen. For monitors, a skipped period is an outage only if all
    /// servers are stopped or frozen, or the database has a fault.
    pub fn fast_forward(&self, duration: Duration) {
        self.skip_idle_time(duration, POLL_ROUND);
    }

    /// Like [`World::fast_forward`], at half the cost. Timers in memory fire only once around each
    /// job, so an effect that takes two polls can be delayed until the next job.
    pub fn fast_forward_roughly(&self, duration: Duration) {
        self.skip_idle_time(duration, SECOND / 5);
    }

    /// Alternates between running the servers for `round`, and skipping to the next job.
    fn skip_idle_time(&self, duration: Duration, round: Duration) {
        let end = clock::now() + duration;
        let remaining = || end.saturating_duration_since(clock::now());
        while !remaining().is_zero() {
            self.advance(remaining().min(round));
            let since = clock::timestamp() - POLL_ROUND;
            let idle = self.idle_time(since).min(remaining().saturating_sub(round));

            let mut injector = self.injector.lock();
            if injector.fault.is_none()
                && let Some(downtime) = self.mesh.downtime()
            {
                injector.skipped_ms += idle.saturating_sub(downtime).as_millis() as i64;
            }
            executor::elapse(idle);
        }
    }

    /// Lets `duration` pass in one step while nothing runs, as if all machines were suspended. For
    /// monitors, this is an outage.
    pub fn suspend(&self, duration: Duration) {
        log::info!("suspended for {duration:?}");
        executor::elapse(duration);
    }

    /// Returns the number of commits that the servers have attempted.
    pub fn commit_count(&self) -> u64 {
        self.injector.lock().commits
    }

    /// Runs the servers until one has tried to commit, and has not yet acted on the result. Gives up
    /// after a second.
    pub fn advance_to_commit(&self) {
        let commits = self.injector.lock().commits;
        executor::run_until(SECOND, || self.injector.lock().commits > commits);
    }

    /// Returns the number of rows that the servers read from the database during `work`, outside snapshots.
    pub fn rows_read(&self, work: impl FnOnce()) -> usize {
        let before = self.injector.lock().rows_read;
        work();
        self.injector.lock().rows_read - before
    }

    /// Sets the wall clock of all servers and of the database forward or, if negative, back.
    pub fn jump_clock(&self, seconds: i64) {
        log::info!("the clock jumps by {seconds} s");
        let distance = Duration::from_secs(seconds.unsigned_abs());
        let wall = if seconds < 0 {
            clock::wall() - distance
        } else {
            clock::wall() + distance
        };
        clock::set(Reading {
            monotonic: clock::now(),
            wall,
        });
    }

    /// Makes the database fail, or with `None`, recover.
    pub fn set_database_fault(&self, fault: Option<DatabaseFault>) {
        log::info!("database fault: {fault:?}");
        self.injector.lock().fault = fault;
    }

    /// Cuts the power at the worst moment: runs the servers until one tries to flush the database to
    /// disk, and then kills them all and undoes the commits since this call.
    ///
    /// `hubs` must return all running servers. It is called when the power fails.
    pub fn cut_power<H: IntoIterator<Item = Hub>>(&self, hubs: impl FnOnce() -> H) {
        self.lose_unflushed_commits();
        log::info!("the power fails");
        hubs().into_iter().for_each(Hub::kill);
        self.set_database_fault(None);
    }

    /// Fails over to a synchronous replica of PostgreSQL, which lacks the commits that
    /// [`World::cut_power`] would undo. The servers keep running, and lose their connections. The
    /// database is down until [`World::set_database_fault`] ends that.
    pub fn fail_over(&self) {
        self.lose_unflushed_commits();
        log::info!("the database fails over");
        self.sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE datname = current_database() AND pid <> pg_backend_pid()
                AND application_name <> 'simulation'",
        );
    }

    /// Runs the servers until just before the next flush, takes the database down, and undoes the
    /// commits since this call.
    fn lose_unflushed_commits(&self) {
        let snapshot = Snapshot::take(&self.storage);
        log::info!("commits from now on will be lost");
        let writeback = match self.backend() {
            Backend::Sqlite => SQLITE_WRITEBACK,
            Backend::Postgres => POSTGRES_WRITEBACK,
        };
        self.injector.lock().fails_at_flush = true;
        executor::run_until(writeback, || {
            self.injector.lock().fault == Some(DatabaseFault::Down)
        });
        self.injector.lock().fails_at_flush = false;

        self.set_database_fault(Some(DatabaseFault::Down));
        snapshot.restore(&self.storage);
    }

    /// Makes the database silently discard new rows of the journal, so that servers acknowledge
    /// messages that are only in memory. This tests whether a check detects their loss.
    pub fn discard_journal(&self) {
        self.injector.lock().discards_journal = true;
    }

    /// Makes the database report that `percent` of a disk of 100 MiB are available.
    pub fn set_available_disk(&self, percent: u64) {
        self.injector.lock().disk = Some(DiskSpace {
            available: percent << 20,
            total: 100 << 20,
        });
    }

    /// Closes the links between the running servers. They can still reach the database.
    pub fn partition(&self) {
        self.mesh.partition();
    }

    /// Ends a [partition](World::partition).
    pub fn heal(&self) {
        self.mesh.heal();
    }

    /// Returns the time until a job needs a server. Jobs that were already due at `since` do not
    /// count, because they wait for something else, such as a worker. The retry of a page counts two
    /// seconds longer, because a server on which it has failed leaves it to the others first.
    fn idle_time(&self, since: Timestamp) -> Duration {
        let select = "SELECT min(at_ms) FROM (
                SELECT CASE WHEN is_leased THEN 0 ELSE due_ms END AS at_ms FROM job WHERE due_ms > $1
                UNION ALL SELECT due_ms FROM job
                    WHERE priority > 0 AND attempts > 0 AND due_ms > $1 - 2200
                UNION ALL SELECT paused_until_ms FROM destination WHERE paused_until_ms > $1
                UNION ALL SELECT error_ms + 60000 FROM destination
                    WHERE paused_until_ms > $1 AND error_ms + 60000 > $1
            ) AS events";
        let row = self.reader.borrow_mut().query_one(select, &[&since]);
        let next: Option<Timestamp> = row.expect("failed to read the jobs");
        next.map_or(Duration::MAX, |at| at.since(clock::timestamp()))
    }
}
