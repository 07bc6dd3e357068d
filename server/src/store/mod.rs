//! The disk: keeps what the hub knows in the server's database ([`hubbub_store`]). One thread writes, another one reads.
//! What waits for them returns to a task of the executor, which goes on with it in a batch.
//!
//! The writer commits what was submitted together, and only then says so ([`Job::finish`]). In between, it saves the
//! channels that have changed ([`saver`]).

pub mod acl;
mod archive;
mod health;
mod policy;
mod saver;
mod transact;

pub use archive::{import, message, time_and_place, OnDisk};
pub use policy::{as_keep, as_retention, stored_rules, RetentionPolicy};
pub use saver::as_stored;

use crate::data_dir::{Flag, Marker};
use crate::services::fair_queue::{FairQueue, Turn};
use futures::channel::oneshot;
use futures::FutureExt;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{memory, Accepted, Batch, CommitReceipt, Hub, Restored};
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::StoreInfo;
use hubbub_store::repository::{channels, history};
use hubbub_store::{Adds, Database, Durability, Error, Kind, Promise, Reader, Transaction};
use parking_lot::{Condvar, Mutex};
use saver::{NextSave, Saver};
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Jobs in one transaction, at the most, and their bytes. A guess at some ten milliseconds.
const MAX_JOBS: usize = 4_096;
const MAX_JOB_BYTES: usize = 8 << 20;
/// How often a shared database is tried while it is away. A guess.
const AGAIN: Duration = Duration::from_millis(500);

/// Something to write that somebody waits for.
pub trait Job: Send {
    /// Its size in memory, in bytes.
    fn bytes(&self) -> usize;
    /// The messages that it adds, for a database with other writers.
    fn adds(&self) -> Vec<Adds> {
        Vec::new()
    }
    /// Returns what its commit must survive.
    fn durability(&self) -> Durability {
        Durability::Disk
    }
    /// Returns whether it writes an account, a rule or a ban, or revokes a token.
    fn writes_acl(&self) -> bool {
        false
    }
    /// Returns the receipt that it shares with the other jobs of its pipeline. Once one of them fails, the writer refuses all
    /// later ones, so that none overtakes its retry.
    fn fence(&self) -> Option<&CommitReceipt> {
        None
    }
    /// Writes it. It is on disk when the transaction is committed.
    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error>;
    /// Calls `each` with the runs of durable messages that [`Job::write`] has added.
    fn each_run(&self, _each: &mut dyn FnMut(&Accepted<'_>)) {}
    /// Nobody knows whether it was committed. Returns a job that finds out, if something follows from that.
    fn doubt(&self) -> Option<Box<dyn Job>> {
        None
    }
    /// It is on disk, or it is refused. Runs on the executor.
    fn finish(self: Box<Self>, result: Result<(), Refusal>, hub: &Hub, batch: &mut Batch);
}

/// Stores copies of durable messages in their transaction. It runs on the writer thread.
pub trait CommitHook: Send + Sync {
    /// Handles the runs of `jobs`, which are written and not yet committed. An error fails the transaction.
    fn write(&self, transaction: &mut dyn Transaction, jobs: &[Box<dyn Job>]) -> Result<(), Error>;
}

/// What follows when the disk is done. It runs on the executor.
pub type Then = Box<dyn FnOnce(&Hub, &mut Batch) + Send>;

/// Reads something, and returns what follows.
type Read = Box<dyn FnOnce(&mut dyn Reader) -> Then + Send>;

/// Gives the hub what earlier runs of the server left in the database, and applies the `--keep` rules to the stored
/// channels. Call it before any client comes.
pub fn restore(database: &mut dyn Database, policy: &RetentionPolicy, hub: &Hub) -> Result<(), Error> {
    let (mut reader, last_place) = (database.reader()?, database.last_place());
    let server = database.server();
    hub.channels.history.resume(server, last_place);
    let (mut left_out, mut new_retention) = (0, Vec::new());
    let read_at = channels::cursor(&mut *reader)?.version;
    hub.channels.set_metadata_version(read_at);
    reader.channels(&mut |row| {
        new_retention.extend(
            policy.new_retention(&row, &hub.channels.history).map(|keep| (row.name.to_owned(), keep)),
        );
        let restored = hub.channels.restore(Restored {
            name: row.name,
            created_ms: row.created_ms,
            last_seq: row.last_seq,
            messages: row.published,
            is_on_disk: row.has_messages,
            is_permanent: row.stays,
        });
        left_out += usize::from(!restored);
    })?;
    // A full disk must not prevent the start that frees space.
    if let Err(error) = policy::store_retention(database, &new_retention, read_at) {
        log::warn!("cannot apply --keep to the stored channels: {error}");
    }
    let position = history::last_position(&mut *reader)?;
    hub.channels.history.observe(position);
    let now = hub.channels.history.next_id(hubbub_hub::Now::read().unix_ms, 1);
    hub.channels.tail.start(database.origin(), position, now.place);
    if left_out > 0 {
        log::warn!(channels = left_out; "there is no room for all channels of the database");
    }
    Ok(())
}

/// The two threads of one database.
pub struct Store {
    /// Whether the database is in memory, and ends with the process.
    pub is_in_memory: bool,
    /// This server's number in the ids of stored messages.
    pub server: u16,
    shared: Arc<Shared>,
    hub: Arc<Hub>,
    /// One item for each of [`Shared::reads`].
    reads: async_channel::Sender<()>,
    next_read: AtomicU64,
    results: async_channel::Receiver<Vec<Then>>,
    threads: Mutex<Vec<JoinHandle<Result<(), Error>>>>,
}

/// The state that the two threads share with others.
#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    more: Condvar,
    reads: Mutex<FairQueue<Read>>,
    /// What a shared database says of itself.
    promise: Mutex<Option<Promise>>,
    /// Whether the last transaction has failed.
    is_failing: AtomicBool,
    commit_hook: OnceLock<Arc<dyn CommitHook>>,
}

#[derive(Default)]
struct Queue {
    jobs: Vec<Box<dyn Job>>,
    /// The size of all jobs in memory.
    bytes: usize,
    /// Whether a channel has changed since the writer found none.
    has_changes: bool,
    /// Whether a command has made messages obsolete.
    wants_clean: bool,
    /// The pending calls of [`Store::flush`].
    flushes: Vec<oneshot::Sender<()>>,
    is_closing: bool,
}

impl Store {
    /// Starts the threads. The hub has what is in the database already.
    pub fn start(
        database: Box<dyn Database>,
        marker: Option<Marker>,
        hub: &Arc<Hub>,
    ) -> Result<Store, Error> {
        let (shared, is_in_memory) = (Arc::new(Shared::default()), marker.is_none());
        let (results, received) = async_channel::unbounded();
        let (reads, to_read) = async_channel::unbounded();
        let (mut reader, server) = (database.reader()?, database.server());
        let wake = shared.clone();
        hub.channels.history.on_change(Box::new(move || {
            wake.queue.lock().has_changes = true;
            wake.more.notify_one();
        }));
        let writer = Writer {
            saver: Saver::new(database, hub, results.clone()),
            shared: shared.clone(),
            marker,
            doubts: Vec::new(),
            results: results.clone(),
        };
        let (queue, reading_hub) = (shared.clone(), hub.clone());
        let read = move || {
            while to_read.recv_blocking().is_ok() {
                let Some((_, read)) = queue.reads.lock().pop() else { continue };
                reader.set_expiry(saver::expiry(&reading_hub));
                let _ = results.send_blocking(vec![read(&mut *reader)]);
            }
            Ok(())
        };
        let thread = |name: &str, work: Box<dyn FnOnce() -> Result<(), Error> + Send>| {
            thread::Builder::new()
                .name(name.to_owned())
                .spawn(work)
                .expect("the system has room for a thread")
        };
        let threads = vec![thread("store", Box::new(|| writer.run())), thread("read", Box::new(read))];
        Ok(Store {
            is_in_memory,
            server,
            shared,
            hub: hub.clone(),
            reads,
            next_read: AtomicU64::new(0),
            results: received,
            threads: Mutex::new(threads),
        })
    }

    /// Submits something to write.
    pub fn write(&self, job: Box<dyn Job>) {
        let mut queue = self.shared.queue.lock();
        queue.bytes += job.bytes();
        queue.jobs.push(job);
        self.shared.more.notify_one();
    }

    /// Installs the hook for all later transactions. Only the first call has an effect.
    pub fn set_commit_hook(&self, hook: Arc<dyn CommitHook>) {
        let _ = self.shared.commit_hook.set(hook);
    }

    /// Makes the writer delete obsolete messages now, instead of at its next interval.
    pub fn clean_soon(&self) {
        self.shared.queue.lock().wants_clean = true;
        self.shared.more.notify_one();
    }

    /// Saves the buffered messages of non-durable channels now. Some remain if the database fails, or during a flood.
    pub fn flush(&self) -> impl Future<Output = ()> + Send + 'static {
        let (sender, receiver) = oneshot::channel();
        self.shared.queue.lock().flushes.push(sender);
        self.shared.more.notify_one();
        receiver.map(drop)
    }

    /// Returns [`Hub::may_expire`] for the current time.
    pub fn may_expire(&self) -> bool {
        self.hub.may_expire(hubbub_hub::Now::read())
    }

    /// Pauses expiry, as if the wall clock had jumped.
    #[cfg(test)]
    pub fn simulate_clock_jump(&self) {
        self.hub.may_expire(hubbub_hub::Now { unix_ms: 0, ..hubbub_hub::Now::read() });
    }

    /// Returns the bytes that wait for the writer.
    pub fn queued_bytes(&self) -> usize {
        self.shared.queue.lock().bytes
    }

    /// Whether there is memory for so many bytes more that wait to be written.
    pub fn has_room(&self, bytes: usize) -> bool {
        memory::may_hold(self.queued_bytes() + bytes)
    }

    /// Returns what a commit survives right now. `None` for an SQLite database that works.
    pub fn health(&self) -> Option<StoreInfo> {
        let promise = (*self.shared.promise.lock())?;
        let is_failing = promise != Promise::NoReplica && self.shared.is_failing.load(Ordering::Relaxed);
        health::describe(if is_failing { Promise::Unavailable } else { promise })
    }

    /// Records what a commit survives, and logs changes.
    pub fn note_promise(&self, promise: Promise) {
        let before = self.shared.promise.lock().replace(promise);
        if let Some(info) = health::describe(promise).filter(|_| before != Some(promise)) {
            let is_news = before.is_some() && promise != Promise::TwoMachines;
            log::log!(if is_news { log::Level::Warn } else { log::Level::Info }, "{}", info.about);
        }
    }

    /// Runs `read` on the reader thread, and then its result on the executor.
    pub fn read(&self, read: impl FnOnce(&mut dyn Reader) -> Then + Send + 'static) {
        self.read_for(Tenant::default().id, read);
    }

    /// Like [`Store::read`], for the tenant with this id. The reader thread serves tenants round-robin.
    fn read_for(&self, tenant: u64, read: impl FnOnce(&mut dyn Reader) -> Then + Send + 'static) {
        let place = (Turn { caller: tenant, is_long: false }, self.next_read.fetch_add(1, Ordering::Relaxed));
        self.shared.reads.lock().add(place, Box::new(read));
        // The reader lives until the store is closed.
        let _ = self.reads.try_send(());
    }

    /// What follows from the next finished work. `None` after the store is closed.
    pub async fn results(&self) -> Option<Vec<Then>> {
        self.results.recv().await.ok()
    }

    /// Saves everything, and waits for that. Blocks.
    ///
    /// # Errors
    /// Fails if changes are lost, because the database refused them or a thread has panicked.
    pub fn close(&self) -> Result<(), Error> {
        self.shared.queue.lock().is_closing = true;
        self.shared.more.notify_one();
        self.reads.close();
        let panicked = || Error::new(Kind::Other, "a thread of the database has panicked");
        let join = |thread: JoinHandle<_>| thread.join().unwrap_or_else(|_| Err(panicked()));
        let results: Vec<_> = self.threads.lock().drain(..).map(join).collect();
        // A database in memory ends with the process anyway.
        results.into_iter().filter(|_| !self.is_in_memory).collect()
    }
}

/// The writer's thread.
struct Writer {
    saver: Saver,
    marker: Option<Marker>,
    /// They go first in each transaction, until one is committed.
    doubts: Vec<Box<dyn Job>>,
    shared: Arc<Shared>,
    results: async_channel::Sender<Vec<Then>>,
}

impl Writer {
    fn run(mut self) -> Result<(), Error> {
        let mut next = NextSave { at: Instant::now(), on_change: None };
        loop {
            let (jobs, is_closing) = self.next_jobs(&mut next);
            let is_idle = jobs.is_empty();
            if !is_idle || self.is_waiting() {
                self.commit(jobs);
            }
            if is_closing && is_idle {
                return self.saver.save_all();
            }
            if *self.shared.promise.lock() == Some(Promise::NoReplica) {
                // Publishers cannot retry meanwhile, so their idempotency keys must not expire.
                self.saver.next_clean = self.saver.next_clean.max(Instant::now() + AGAIN);
            }
            let flushes = std::mem::take(&mut self.shared.queue.lock().flushes);
            if !flushes.is_empty() {
                self.saver.flush();
            }
            for flush in flushes {
                let _ = flush.send(());
            }
            if next.at <= Instant::now() {
                next = self.saver.save();
            }
            self.shared.is_failing.store(self.saver.problem.is_some(), Ordering::Relaxed);
            if self.is_waiting() {
                next.at = next.at.min(Instant::now() + AGAIN);
            }
        }
    }

    /// Whether it waits for a shared database to come back. It tries even if nobody publishes.
    fn is_waiting(&self) -> bool {
        !self.doubts.is_empty() || matches!(self.saver.problem, Some(Kind::Away | Kind::Unsure))
    }

    /// Waits for jobs, or until channels are to be saved.
    fn next_jobs(&mut self, next: &mut NextSave) -> (Vec<Box<dyn Job>>, bool) {
        let mut queue = self.shared.queue.lock();
        loop {
            if let Some(at) = next.on_change.take_if(|_| std::mem::take(&mut queue.has_changes)) {
                next.at = next.at.min(at);
            }
            if std::mem::take(&mut queue.wants_clean) {
                next.at = Instant::now();
                self.saver.next_clean = next.at;
            }
            if !queue.jobs.is_empty() || !queue.flushes.is_empty() || queue.is_closing {
                break;
            }
            if self.shared.more.wait_until(&mut queue, next.at).timed_out() {
                break;
            }
        }
        let mut bytes = 0;
        let fits = queue.jobs.iter().take(MAX_JOBS).take_while(|job| {
            let fits = bytes < MAX_JOB_BYTES;
            bytes += job.bytes();
            fits
        });
        let count = fits.count();
        let jobs: Vec<Box<dyn Job>> = queue.jobs.drain(..count).collect();
        queue.bytes -= jobs.iter().map(|job| job.bytes()).sum::<usize>();
        (jobs, queue.is_closing)
    }

    /// Writes the jobs in one transaction.
    fn commit(&mut self, mut jobs: Vec<Box<dyn Job>>) {
        let refusal = |job: &dyn Job| job.fence().and_then(CommitReceipt::failure).cloned();
        let fenced: Vec<_> = jobs.extract_if(.., |job| refusal(&**job).is_some()).collect();
        if !fenced.is_empty() {
            self.finish(fenced, |job| refusal(job).map_or(Ok(()), Err));
            if jobs.is_empty() {
                return;
            }
        }

        let hub = self.saver.hub.clone();
        let doubts = self.doubts.len();
        jobs.splice(..0, self.doubts.drain(..));
        let adds: Vec<Adds> = jobs.iter().flat_map(|job| job.adds()).collect();
        let is_relaxed = !jobs.is_empty() && jobs.iter().all(|job| job.durability() == Durability::Soon);
        let durability = if is_relaxed { Durability::Soon } else { Durability::Disk };
        let written = if !is_relaxed && *self.shared.promise.lock() == Some(Promise::NoReplica) {
            // The commit would wait for ever, and hold its channels.
            Err(Error { kind: Kind::Away, message: "the replica is away".to_owned() })
        } else {
            self.saver.transact(durability, &adds, |transaction| {
                jobs.iter_mut().try_for_each(|job| job.write(transaction, &hub))?;
                self.shared.commit_hook.get().map_or(Ok(()), |hook| hook.write(transaction, &jobs))
            })
        };
        self.shared.is_failing.store(self.saver.problem.is_some(), Ordering::Relaxed);
        if let Err(error) = &written {
            self.doubts.extend(jobs.drain(..doubts));
            if matches!(error.kind, Kind::Other | Kind::Full) && jobs.len() > 1 {
                // One job may be at fault, or the others may fit. Bisect, so that it does not fail them all.
                let second_half = jobs.split_off(jobs.len() / 2);
                self.commit(jobs);
                return self.commit(second_half);
            }
            self.doubts
                .extend(jobs.iter().filter(|_| error.kind == Kind::Unsure).filter_map(|job| job.doubt()));
        }
        if written.is_ok() && jobs.iter().any(|job| job.writes_acl()) {
            // SQLite silently ignores a lost or damaged log, which must not undo a revocation.
            if let Err(error) = self.saver.database.checkpoint() {
                log::warn!("cannot checkpoint the database: {error}");
            }
            if let Some(Err(error)) = self.marker.as_ref().map(|marker| marker.set(Flag::HasAcl)) {
                log::warn!("cannot record in the data directory that the hub has accounts: {error}");
            }
        }
        let result = written.map_err(|error| health::refusal(&error));
        if let Err(refusal) = &result {
            jobs.iter().filter_map(|job| job.fence()).for_each(|fence| fence.fail(refusal));
        }
        self.finish(jobs, |_| result.clone());
    }

    /// Passes jobs to the executor with their results.
    fn finish(&self, jobs: Vec<Box<dyn Job>>, result: impl Fn(&dyn Job) -> Result<(), Refusal>) {
        let then = |job: Box<dyn Job>| -> Then {
            let result = result(&*job);
            Box::new(move |hub, batch| job.finish(result, hub, batch))
        };
        let _ = self.results.send_blocking(jobs.into_iter().map(then).collect());
    }
}
