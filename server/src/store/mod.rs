//! The disk: keeps what the hub knows in the server's database ([`hubbub_store`]). One thread writes, another one reads.
//! What waits for them returns to a task of the executor, which goes on with it in a batch.
//!
//! The writer commits what was submitted together, and only then says so ([`WriteOp::finish`]). In between, it saves the
//! channels that have changed ([`saver`]).

pub mod acl;
mod archive;
mod health;
mod policy;
mod saver;
mod transact;

pub use archive::{import, to_message, timestamp_and_hlc, DatabaseArchive};
pub use policy::{to_stored_retention, from_stored_retention, stored_rules, RetentionPolicy};
pub use saver::to_stored_record;

use crate::data_dir::{Flag, Marker};
use crate::services::fair_queue::{FairQueue, Flow};
use futures::channel::oneshot;
use futures::FutureExt;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{memory, AcceptedBatch, TurnContext, CommitReceipt, Hub, RestoredChannel};
use hubbub_shared::refusal::ProtocolError;
use hubbub_shared::reply::StoreInfo;
use hubbub_store::repository::{channels, history};
use hubbub_store::{WriteIntent, Database, Durability, Error, ErrorKind, Replication, Reader, Transaction};
use parking_lot::{Condvar, Mutex};
use saver::{NextTick, HistoryWriter};
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Jobs in one transaction, at the most, and their bytes. A guess at some ten milliseconds.
const MAX_OPS_PER_COMMIT: usize = 4_096;
const MAX_BYTES_PER_COMMIT: usize = 8 << 20;
/// How often a shared database is tried while it is away. A guess.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// Something to write that somebody waits for.
pub trait WriteOp: Send {
    /// Its size in memory, in bytes.
    fn bytes(&self) -> usize;
    /// The messages that it adds, for a database with other writers.
    fn channel_writes(&self) -> Vec<WriteIntent> {
        Vec::new()
    }
    /// Returns what its commit must survive.
    fn durability(&self) -> Durability {
        Durability::Sync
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
    /// Calls `each` with the runs of durable messages that [`WriteOp::write`] has added.
    fn for_each_batch(&self, _visit: &mut dyn FnMut(&AcceptedBatch<'_>)) {}
    /// Nobody knows whether it was committed. Returns a job that finds out, if something follows from that.
    fn in_doubt_check(&self) -> Option<Box<dyn WriteOp>> {
        None
    }
    /// It is on disk, or it is refused. Runs on the executor.
    fn finish(self: Box<Self>, result: Result<(), ProtocolError>, hub: &Hub, turn: &mut TurnContext);
}

/// Stores copies of durable messages in their transaction. It runs on the writer thread.
pub trait CommitHook: Send + Sync {
    /// Handles the runs of `jobs`, which are written and not yet committed. An error fails the transaction.
    fn write(&self, transaction: &mut dyn Transaction, ops: &[Box<dyn WriteOp>]) -> Result<(), Error>;
}

/// What follows when the disk is done. It runs on the executor.
pub type Callback = Box<dyn FnOnce(&Hub, &mut TurnContext) + Send>;

/// Reads something, and returns what follows.
type ReadOp = Box<dyn FnOnce(&mut dyn Reader) -> Callback + Send>;

/// Gives the hub what earlier runs of the server left in the database, and applies the `--keep` rules to the stored
/// channels. Call it before any client comes.
pub fn restore(database: &mut dyn Database, policy: &RetentionPolicy, hub: &Hub) -> Result<(), Error> {
    let (mut reader, last_hlc) = (database.reader()?, database.last_hlc());
    let server = database.server();
    hub.channels.history.resume(server, last_hlc);
    let (mut skipped, mut new_retention) = (0, Vec::new());
    let metadata_version = channels::cursor(&mut *reader)?.version;
    hub.channels.set_metadata_version(metadata_version);
    reader.channels(&mut |row| {
        new_retention.extend(
            policy.new_retention(&row, &hub.channels.history).map(|retention| (row.name.to_owned(), retention)),
        );
        let restored = hub.channels.restore(RestoredChannel {
            name: row.name,
            created_ms: row.created_ms,
            last_seq: row.last_seq,
            messages: row.published,
            has_stored_messages: row.has_messages,
            is_permanent: row.is_permanent,
        });
        skipped += usize::from(!restored);
    })?;
    // A full disk must not prevent the start that frees space.
    if let Err(error) = policy::store_retention(database, &new_retention, metadata_version) {
        log::warn!("cannot apply --keep to the stored channels: {error}");
    }
    let position = history::last_position(&mut *reader)?;
    hub.channels.history.observe(position);
    let now = hub.channels.history.next_id(hubbub_hub::Now::read().unix_ms, 1);
    hub.channels.tail.start(database.origin(), position, now.hlc);
    if skipped > 0 {
        log::warn!(channels = skipped; "there is no room for all channels of the database");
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
    read_signal: async_channel::Sender<()>,
    next_read_id: AtomicU64,
    callbacks: async_channel::Receiver<Vec<Callback>>,
    threads: Mutex<Vec<JoinHandle<Result<(), Error>>>>,
}

/// The state that the two threads share with others.
#[derive(Default)]
struct Shared {
    queue: Mutex<WriteQueue>,
    wakeup: Condvar,
    reads: Mutex<FairQueue<ReadOp>>,
    /// What a shared database says of itself.
    replication: Mutex<Option<Replication>>,
    /// Whether the last transaction has failed.
    is_failing: AtomicBool,
    commit_hook: OnceLock<Arc<dyn CommitHook>>,
}

#[derive(Default)]
struct WriteQueue {
    ops: Vec<Box<dyn WriteOp>>,
    /// The size of all jobs in memory.
    bytes: usize,
    /// Whether a channel has changed since the writer found none.
    has_changes: bool,
    /// Whether a command has made messages obsolete.
    cleanup_requested: bool,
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
        let (callbacks, callback_receiver) = async_channel::unbounded();
        let (read_signal, pending_reads) = async_channel::unbounded();
        let (mut reader, server) = (database.reader()?, database.server());
        let wake = shared.clone();
        hub.channels.history.on_change(Box::new(move || {
            wake.queue.lock().has_changes = true;
            wake.wakeup.notify_one();
        }));
        let writer = WriterThread {
            history_writer: HistoryWriter::new(database, hub, callbacks.clone()),
            shared: shared.clone(),
            marker,
            in_doubt: Vec::new(),
            callbacks: callbacks.clone(),
        };
        let (queue, reader_hub) = (shared.clone(), hub.clone());
        let read = move || {
            while pending_reads.recv_blocking().is_ok() {
                let Some((_, read)) = queue.reads.lock().pop() else { continue };
                reader.set_expiry(saver::expiry(&reader_hub));
                let _ = callbacks.send_blocking(vec![read(&mut *reader)]);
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
            read_signal,
            next_read_id: AtomicU64::new(0),
            callbacks: callback_receiver,
            threads: Mutex::new(threads),
        })
    }

    /// Submits something to write.
    pub fn write(&self, op: Box<dyn WriteOp>) {
        let mut queue = self.shared.queue.lock();
        queue.bytes += op.bytes();
        queue.ops.push(op);
        self.shared.wakeup.notify_one();
    }

    /// Installs the hook for all later transactions. Only the first call has an effect.
    pub fn set_commit_hook(&self, hook: Arc<dyn CommitHook>) {
        let _ = self.shared.commit_hook.set(hook);
    }

    /// Makes the writer delete obsolete messages now, instead of at its next interval.
    pub fn request_cleanup(&self) {
        self.shared.queue.lock().cleanup_requested = true;
        self.shared.wakeup.notify_one();
    }

    /// Saves the buffered messages of non-durable channels now. Some remain if the database fails, or during a flood.
    pub fn flush(&self) -> impl Future<Output = ()> + Send + 'static {
        let (sender, receiver) = oneshot::channel();
        self.shared.queue.lock().flushes.push(sender);
        self.shared.wakeup.notify_one();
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
    pub fn has_capacity(&self, bytes: usize) -> bool {
        memory::may_hold(self.queued_bytes() + bytes)
    }

    /// Returns what a commit survives right now. `None` for an SQLite database that works.
    pub fn health(&self) -> Option<StoreInfo> {
        let replication = (*self.shared.replication.lock())?;
        let is_failing = replication != Replication::ReplicaDown && self.shared.is_failing.load(Ordering::Relaxed);
        health::describe(if is_failing { Replication::Unavailable } else { replication })
    }

    /// Records what a commit survives, and logs changes.
    pub fn set_replication(&self, replication: Replication) {
        let previous = self.shared.replication.lock().replace(replication);
        if let Some(info) = health::describe(replication).filter(|_| previous != Some(replication)) {
            let is_degraded = previous.is_some() && replication != Replication::Sync;
            log::log!(if is_degraded { log::Level::Warn } else { log::Level::Info }, "{}", info.about);
        }
    }

    /// Runs `read` on the reader thread, and then its result on the executor.
    pub fn read(&self, read: impl FnOnce(&mut dyn Reader) -> Callback + Send + 'static) {
        self.read_for(Tenant::default().id, read);
    }

    /// Like [`Store::read`], for the tenant with this id. The reader thread serves tenants round-robin.
    fn read_for(&self, tenant: u64, read: impl FnOnce(&mut dyn Reader) -> Callback + Send + 'static) {
        let key = (Flow { caller: tenant, is_long: false }, self.next_read_id.fetch_add(1, Ordering::Relaxed));
        self.shared.reads.lock().insert(key, Box::new(read));
        // The reader lives until the store is closed.
        let _ = self.read_signal.try_send(());
    }

    /// What follows from the next finished work. `None` after the store is closed.
    pub async fn next_callbacks(&self) -> Option<Vec<Callback>> {
        self.callbacks.recv().await.ok()
    }

    /// Saves everything, and waits for that. Blocks.
    ///
    /// # Errors
    /// Fails if changes are lost, because the database refused them or a thread has panicked.
    pub fn close(&self) -> Result<(), Error> {
        self.shared.queue.lock().is_closing = true;
        self.shared.wakeup.notify_one();
        self.read_signal.close();
        let panicked = || Error::new(ErrorKind::Other, "a thread of the database has panicked");
        let join = |thread: JoinHandle<_>| thread.join().unwrap_or_else(|_| Err(panicked()));
        let results: Vec<_> = self.threads.lock().drain(..).map(join).collect();
        // A database in memory ends with the process anyway.
        results.into_iter().filter(|_| !self.is_in_memory).collect()
    }
}

/// The writer's thread.
struct WriterThread {
    history_writer: HistoryWriter,
    marker: Option<Marker>,
    /// They go first in each transaction, until one is committed.
    in_doubt: Vec<Box<dyn WriteOp>>,
    shared: Arc<Shared>,
    callbacks: async_channel::Sender<Vec<Callback>>,
}

impl WriterThread {
    fn run(mut self) -> Result<(), Error> {
        let mut next = NextTick { at: Instant::now(), on_change: None };
        loop {
            let (ops, is_closing) = self.next_ops(&mut next);
            let is_idle = ops.is_empty();
            if !is_idle || self.is_recovering() {
                self.commit(ops);
            }
            if is_closing && is_idle {
                return self.history_writer.flush_all();
            }
            if *self.shared.replication.lock() == Some(Replication::ReplicaDown) {
                // Publishers cannot retry meanwhile, so their idempotency keys must not expire.
                self.history_writer.next_cleanup = self.history_writer.next_cleanup.max(Instant::now() + RECONNECT_INTERVAL);
            }
            let flushes = std::mem::take(&mut self.shared.queue.lock().flushes);
            if !flushes.is_empty() {
                self.history_writer.flush();
            }
            for flush in flushes {
                let _ = flush.send(());
            }
            if next.at <= Instant::now() {
                next = self.history_writer.tick();
            }
            self.shared.is_failing.store(self.history_writer.last_error.is_some(), Ordering::Relaxed);
            if self.is_recovering() {
                next.at = next.at.min(Instant::now() + RECONNECT_INTERVAL);
            }
        }
    }

    /// Whether it waits for a shared database to come back. It tries even if nobody publishes.
    fn is_recovering(&self) -> bool {
        !self.in_doubt.is_empty() || matches!(self.history_writer.last_error, Some(ErrorKind::Unavailable | ErrorKind::InDoubt))
    }

    /// Waits for jobs, or until channels are to be saved.
    fn next_ops(&mut self, next: &mut NextTick) -> (Vec<Box<dyn WriteOp>>, bool) {
        let mut queue = self.shared.queue.lock();
        loop {
            if let Some(at) = next.on_change.take_if(|_| std::mem::take(&mut queue.has_changes)) {
                next.at = next.at.min(at);
            }
            if std::mem::take(&mut queue.cleanup_requested) {
                next.at = Instant::now();
                self.history_writer.next_cleanup = next.at;
            }
            if !queue.ops.is_empty() || !queue.flushes.is_empty() || queue.is_closing {
                break;
            }
            if self.shared.wakeup.wait_until(&mut queue, next.at).timed_out() {
                break;
            }
        }
        let mut bytes = 0;
        let fits = queue.ops.iter().take(MAX_OPS_PER_COMMIT).take_while(|op| {
            let fits = bytes < MAX_BYTES_PER_COMMIT;
            bytes += op.bytes();
            fits
        });
        let count = fits.count();
        let ops: Vec<Box<dyn WriteOp>> = queue.ops.drain(..count).collect();
        queue.bytes -= ops.iter().map(|op| op.bytes()).sum::<usize>();
        (ops, queue.is_closing)
    }

    /// Writes the jobs in one transaction.
    fn commit(&mut self, mut ops: Vec<Box<dyn WriteOp>>) {
        let fence_error = |op: &dyn WriteOp| op.fence().and_then(CommitReceipt::failure).cloned();
        let fenced: Vec<_> = ops.extract_if(.., |op| fence_error(&**op).is_some()).collect();
        if !fenced.is_empty() {
            self.finish(fenced, |op| fence_error(op).map_or(Ok(()), Err));
            if ops.is_empty() {
                return;
            }
        }

        let hub = self.history_writer.hub.clone();
        let in_doubt_count = self.in_doubt.len();
        ops.splice(..0, self.in_doubt.drain(..));
        let channel_writes: Vec<WriteIntent> = ops.iter().flat_map(|op| op.channel_writes()).collect();
        let is_relaxed = !ops.is_empty() && ops.iter().all(|op| op.durability() == Durability::Relaxed);
        let durability = if is_relaxed { Durability::Relaxed } else { Durability::Sync };
        let written = if !is_relaxed && *self.shared.replication.lock() == Some(Replication::ReplicaDown) {
            // The commit would wait for ever, and hold its channels.
            Err(Error { kind: ErrorKind::Unavailable, message: "the replica is away".to_owned() })
        } else {
            self.history_writer.transact(durability, &channel_writes, |transaction| {
                ops.iter_mut().try_for_each(|op| op.write(transaction, &hub))?;
                self.shared.commit_hook.get().map_or(Ok(()), |hook| hook.write(transaction, &ops))
            })
        };
        self.shared.is_failing.store(self.history_writer.last_error.is_some(), Ordering::Relaxed);
        if let Err(error) = &written {
            self.in_doubt.extend(ops.drain(..in_doubt_count));
            if matches!(error.kind, ErrorKind::Other | ErrorKind::Full) && ops.len() > 1 {
                // One job may be at fault, or the others may fit. Bisect, so that it does not fail them all.
                let second_half = ops.split_off(ops.len() / 2);
                self.commit(ops);
                return self.commit(second_half);
            }
            self.in_doubt
                .extend(ops.iter().filter(|_| error.kind == ErrorKind::InDoubt).filter_map(|op| op.in_doubt_check()));
        }
        if written.is_ok() && ops.iter().any(|op| op.writes_acl()) {
            // SQLite silently ignores a lost or damaged log, which must not undo a revocation.
            if let Err(error) = self.history_writer.database.checkpoint() {
                log::warn!("cannot checkpoint the database: {error}");
            }
            if let Some(Err(error)) = self.marker.as_ref().map(|marker| marker.set(Flag::HasAcl)) {
                log::warn!("cannot record in the data directory that the hub has accounts: {error}");
            }
        }
        let result = written.map_err(|error| health::client_error(&error));
        if let Err(error) = &result {
            ops.iter().filter_map(|op| op.fence()).for_each(|fence| fence.fail(error));
        }
        self.finish(ops, |_| result.clone());
    }

    /// Passes jobs to the executor with their results.
    fn finish(&self, ops: Vec<Box<dyn WriteOp>>, result: impl Fn(&dyn WriteOp) -> Result<(), ProtocolError>) {
        let to_callback = |op: Box<dyn WriteOp>| -> Callback {
            let result = result(&*op);
            Box::new(move |hub, turn| op.finish(result, hub, turn))
        };
        let _ = self.callbacks.send_blocking(ops.into_iter().map(to_callback).collect());
    }
}
