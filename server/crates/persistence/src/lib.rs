//! Runs database work ([`hubbub_store`]) on one writer thread and one reader thread.
//!
//! The writer applies all queued [`WriteOp`]s in one transaction (a group commit) and reports their
//! results only afterward. Between commits, it saves the buffered messages of non-durable channels.
//! Results return to the async executor as [`Callback`]s.

pub mod acl;
mod flush;
mod health;
mod history_writer;
mod messages;
mod people;
mod retention_policy;
mod transaction;

pub use flush::ALL_CHANNELS;
pub use health::{READ_TIMEOUT, read_error};
pub use history_writer::to_stored_record;
pub use messages::{import, message_id, timestamp_and_hlc, to_message};
pub use retention_policy::{
    RetentionPolicy, from_stored_retention, stored_rules, to_stored_retention,
};

use flush::FlushRequest;
use futures::channel::oneshot;
use futures::task::AtomicWaker;
use history_writer::{HistoryWriter, NextTick};
use hubbub_hub::quota::memory;
use hubbub_hub::{AcceptedBatch, CommitReceipt, Hub, RestoredChannel, TurnContext};
use hubbub_runtime::files::data_dir::Marker;
use hubbub_runtime::rt;
use hubbub_services::fair_queue::{FairQueue, Flow};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::reply::StoreInfo;
use hubbub_store::repository::{channels, history};
use hubbub_store::{
    Database, Durability, Error, ErrorKind, Reader, Replication, Transaction, Urgency, WriteIntent,
};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

/// The limits of one group commit, chosen so that it takes on the order of 10 ms.
const MAX_OPS_PER_COMMIT: usize = 4_096;
const MAX_BYTES_PER_COMMIT: usize = 8 << 20;
/// Interval between attempts to reach an unavailable shared database.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// A write that is executed as part of a group commit.
pub trait WriteOp: Send {
    /// Returns the operation's size in memory, in bytes.
    fn bytes(&self) -> usize;
    /// Returns the channels and idempotency keys that the operation writes, so that a shared
    /// database can lock them up front.
    fn write_intents(&self) -> Vec<WriteIntent> {
        Vec::new()
    }
    /// Returns the required durability of the commit.
    fn durability(&self) -> Durability {
        Durability::Sync
    }
    /// Returns `true` if the operation writes an account, a rule or a ban, or revokes a token.
    fn writes_acl(&self) -> bool {
        false
    }
    /// Returns the receipt shared by all operations that a client has pipelined.
    ///
    /// Once one of these operations fails, the writer rejects the later ones. Otherwise, they would
    /// be stored before the client's retry of the failed one.
    fn pipeline_receipt(&self) -> Option<&CommitReceipt> {
        None
    }
    /// Executes the write inside `transaction`.
    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> Result<(), Error>;
    /// Visits each batch of durable messages added by [`WriteOp::write`].
    fn for_each_batch(&self, _visit: &mut dyn FnMut(&AcceptedBatch<'_>)) {}
    /// Returns an operation that determines whether this one was stored, for use after the database
    /// failed to confirm the commit. Returns `None` if no such check is needed.
    fn in_doubt_check(&self) -> Option<Box<dyn WriteOp>> {
        None
    }
    /// Called on the executor with the result of the commit. `turn` is the state of the executor's
    /// current scheduling slice.
    fn finish(
        self: Box<Self>,
        result: Result<(), ProtocolError>,
        hub: &Hub,
        turn: &mut TurnContext,
    );
}

/// A hook that stores copies of durable messages in the transaction that stores the originals. It
/// runs on the writer thread.
pub trait CommitHook: Send + Sync {
    /// Called after `ops` are written and before they are committed. An error fails the
    /// transaction.
    fn write(
        &self,
        transaction: &mut dyn Transaction,
        ops: &[Box<dyn WriteOp>],
    ) -> Result<(), Error>;
}

/// A closure that runs on the executor after a database operation completes.
pub type Callback = Box<dyn FnOnce(&Hub, &mut TurnContext) + Send>;

/// A closure that runs on the reader thread.
type ReadOp = Box<dyn FnOnce(&mut dyn Reader) + Send>;

/// Restores the hub's channels from the database and applies the `--keep` retention rules to them.
/// Must be called before clients are accepted.
pub fn restore(
    database: &mut dyn Database,
    policy: &RetentionPolicy,
    hub: &Hub,
) -> Result<(), Error> {
    let mut reader = database.reader()?;
    let last_hlc = database.last_hlc();
    let server = database.server();
    hub.channels.history.resume(server, last_hlc);

    let mut skipped = 0;
    let mut new_retention = Vec::new();
    let metadata_version = channels::cursor(&mut *reader)?.version;
    hub.channels.set_metadata_version(metadata_version);
    reader.for_each_channel(&mut |row| {
        new_retention.extend(
            policy
                .new_retention(&row, &hub.channels.history)
                .map(|retention| (row.name.to_owned(), retention)),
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

    // Not fatal, because the server must be able to start on a full disk in order to free space.
    if let Err(error) =
        retention_policy::store_retention(database, &new_retention, metadata_version)
    {
        log::warn!("cannot apply --keep to the stored channels: {error}");
    }

    // Delivery of durable messages starts after the last stored one. New IDs must be greater than
    // its position.
    let position = history::last_position(&mut *reader)?;
    hub.channels.history.observe(position.hlc());
    let current_id = hub.channels.history.next_id(clock::unix_ms(), 1);
    hub.channels
        .tail
        .start(database.origin(), position, current_id.hlc);
    if skipped > 0 {
        log::warn!(channels = skipped; "cannot restore all stored channels: capacity exceeded");
    }
    Ok(())
}

/// A handle to a database's writer and reader threads.
pub struct Store {
    /// Whether the database is in memory and therefore lost on exit.
    pub is_in_memory: bool,
    /// The number that identifies this server in the IDs of stored messages.
    pub server: u16,
    shared: Arc<StoreShared>,
    hub: Arc<Hub>,
    /// Wakes the reader thread, once per entry in [`StoreShared::reads`].
    read_signal: async_channel::Sender<()>,
    next_read_id: AtomicU64,
    callbacks: async_channel::Receiver<Vec<Callback>>,
    threads: Mutex<Vec<oneshot::Receiver<Result<(), Error>>>>,
}

/// State shared between the [`Store`] handle and its threads.
#[derive(Default)]
struct StoreShared {
    queue: Mutex<WriteQueue>,
    /// Wakes the writer thread after a change to `queue`.
    wakeup: AtomicWaker,
    reads: Mutex<FairQueue<ReadOp>>,
    /// The replication state last reported by the database.
    replication: Mutex<Option<Replication>>,
    /// Whether the last transaction failed.
    is_failing: AtomicBool,
    commit_hook: OnceLock<Arc<dyn CommitHook>>,
}

#[derive(Default)]
struct WriteQueue {
    ops: Vec<Box<dyn WriteOp>>,
    /// Total size of `ops` in memory.
    bytes: usize,
    /// Set by [`Store::request_cleanup`].
    cleanup_requested: bool,
    /// The pending calls of [`Store::flush`].
    flushes: Vec<FlushRequest>,
    is_closing: bool,
}

impl Store {
    /// Starts the threads. The hub must already have been restored from the database. `marker` is
    /// the data directory's marker file, or `None` for an in-memory database.
    pub fn start(
        database: Box<dyn Database>,
        marker: Option<Marker>,
        hub: &Arc<Hub>,
    ) -> Result<Store, Error> {
        let shared = Arc::new(StoreShared::default());
        let is_in_memory = marker.is_none();
        let (callbacks, callback_receiver) = async_channel::unbounded();
        let (read_signal, pending_reads) = async_channel::unbounded();
        let mut reader = database.reader()?;
        let server = database.server();

        let writer = WriterThread {
            history_writer: HistoryWriter::new(database, hub, callbacks.clone()),
            shared: shared.clone(),
            marker,
            in_doubt: Vec::new(),
            timer: rt::LazyTimer::default(),
            next_flush_round: clock::now(),
            callbacks,
        };

        let reader_shared = shared.clone();
        let reader_hub = hub.clone();
        let run_reader = async move {
            while pending_reads.recv().await.is_ok() {
                let Some((_, read)) = reader_shared.reads.lock().pop() else {
                    continue;
                };
                reader.set_expiry(history_writer::expiry(&reader_hub));
                read(&mut *reader);
            }
            Ok(())
        };

        let threads = [
            rt::spawn_thread("store", None, writer.run()),
            rt::spawn_thread("read", None, run_reader),
        ]
        .map(|thread| thread.expect("failed to spawn a database thread"));
        Ok(Store {
            is_in_memory,
            server,
            shared,
            hub: hub.clone(),
            read_signal,
            next_read_id: AtomicU64::new(0),
            callbacks: callback_receiver,
            threads: Mutex::new(threads.into()),
        })
    }

    /// Queues an operation for the next group commit.
    pub fn write(&self, op: Box<dyn WriteOp>) {
        let mut queue = self.shared.queue.lock();
        queue.bytes += op.bytes();
        queue.ops.push(op);
        // The writer may preempt this thread, and would then find the queue locked.
        drop(queue);
        self.shared.wakeup.wake();
    }

    /// Installs the hook for all later transactions. Only the first call has an effect.
    pub fn set_commit_hook(&self, hook: Arc<dyn CommitHook>) {
        let _ = self.shared.commit_hook.set(hook);
    }

    /// Makes the writer delete obsolete messages now, instead of at its next interval.
    pub fn request_cleanup(&self) {
        self.shared.queue.lock().cleanup_requested = true;
        self.shared.wakeup.wake();
    }

    /// Returns `true` if data may currently be expired by age. See [`Hub::may_expire`].
    pub fn may_expire(&self) -> bool {
        self.hub.may_expire(hubbub_hub::Now::read())
    }

    /// Returns the total size of the queued writes, in bytes.
    pub fn queued_bytes(&self) -> usize {
        self.shared.queue.lock().bytes
    }

    /// Returns `true` if the memory limit allows queuing another `bytes`.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        memory::may_hold(self.queued_bytes() + bytes)
    }

    /// Returns the current replication state, or `None` for a healthy SQLite database.
    pub fn health(&self) -> Option<StoreInfo> {
        let replication = (*self.shared.replication.lock())?;
        let is_failing = replication != Replication::ReplicaDown
            && self.shared.is_failing.load(Ordering::Relaxed);
        health::describe(if is_failing {
            Replication::Unavailable
        } else {
            replication
        })
    }

    /// Returns `true` while PostgreSQL waits for its replica. Only commits without an fsync succeed.
    pub fn is_replica_down(&self) -> bool {
        *self.shared.replication.lock() == Some(Replication::ReplicaDown)
    }

    /// Records the replication state and logs it if it changed.
    pub fn set_replication(&self, replication: Replication) {
        let previous = self.shared.replication.lock().replace(replication);
        if let Some(info) = health::describe(replication)
            && previous != Some(replication)
        {
            let is_degraded = previous.is_some() && replication != Replication::Sync;
            log::log!(
                if is_degraded {
                    log::Level::Warn
                } else {
                    log::Level::Info
                },
                "{}",
                info.description
            );
        }
    }

    /// Runs `read` on the reader thread, which serves tenants round-robin.
    fn read_for(&self, tenant: u64, read: impl FnOnce(&mut dyn Reader) + Send + 'static) {
        let key = (
            Flow {
                caller: tenant,
                is_long: false,
            },
            self.next_read_id.fetch_add(1, Ordering::Relaxed),
        );
        self.shared.reads.lock().insert(key, Box::new(read));
        // Sending fails only after the store is closed.
        let _ = self.read_signal.try_send(());
    }

    /// Waits for the callbacks of the next completed operations. Returns `None` after the store is
    /// closed.
    pub async fn next_callbacks(&self) -> Option<Vec<Callback>> {
        self.callbacks.recv().await.ok()
    }

    /// Flushes all pending writes and waits until the threads have finished.
    ///
    /// # Errors
    ///
    /// Fails if changes were lost because of a database error or a panic in one of the threads.
    pub async fn close(&self) -> Result<(), Error> {
        self.shared.queue.lock().is_closing = true;
        self.shared.wakeup.wake();
        self.read_signal.close();
        let panicked = || Error::new(ErrorKind::Other, "a database thread panicked");
        let threads = std::mem::take(&mut *self.threads.lock());
        let mut result = Ok(());
        for thread in threads {
            result = result.and(thread.await.unwrap_or_else(|_| Err(panicked())));
        }
        // Ignore errors for an in-memory database, which is lost on exit anyway.
        if self.is_in_memory { Ok(()) } else { result }
    }
}

/// The state of the writer thread.
struct WriterThread {
    history_writer: HistoryWriter,
    /// The data directory's marker file, which records that the hub has access control.
    marker: Option<Marker>,
    /// Operations that determine the outcome of unconfirmed (in-doubt) commits. They are prepended
    /// to every transaction until a transaction commits.
    in_doubt: Vec<Box<dyn WriteOp>>,
    timer: rt::LazyTimer,
    /// The earliest time at which to serve calls of [`Store::flush`].
    next_flush_round: Instant,
    shared: Arc<StoreShared>,
    callbacks: async_channel::Sender<Vec<Callback>>,
}

impl WriterThread {
    fn run_requested_flushes(&mut self) {
        let mut requests = std::mem::take(&mut self.shared.queue.lock().flushes);
        if !requests.is_empty() {
            self.next_flush_round = flush::serve(&mut self.history_writer, &mut requests);
            self.shared.queue.lock().flushes.splice(..0, requests);
        }
    }

    async fn run(mut self) -> Result<(), Error> {
        let mut next = NextTick {
            at: clock::now(),
            on_change: None,
        };
        loop {
            let (ops, is_closing) = poll_fn(|context| self.poll_ops(&mut next, context)).await;
            let is_idle = ops.is_empty();
            if !is_idle || self.is_recovering() {
                self.commit(ops);
            }
            if is_closing && is_idle {
                return self.history_writer.flush_all();
            }

            if *self.shared.replication.lock() == Some(Replication::ReplicaDown) {
                // Publishers cannot retry while the replica is down. Postpone cleanup so that their
                // idempotency keys do not expire.
                self.history_writer.next_cleanup = self
                    .history_writer
                    .next_cleanup
                    .max(clock::now() + RECONNECT_INTERVAL);
            }

            if self.next_flush_round <= clock::now() {
                self.run_requested_flushes();
            }
            if next.at <= clock::now() {
                next = self.history_writer.tick();
            }
            self.shared
                .is_failing
                .store(self.history_writer.last_error.is_some(), Ordering::Relaxed);
            if self.is_recovering() {
                next.at = next.at.min(clock::now() + RECONNECT_INTERVAL);
            }
        }
    }

    /// Returns `true` while the database is unreachable or a commit is in doubt. The writer then
    /// retries even without new operations.
    fn is_recovering(&self) -> bool {
        !self.in_doubt.is_empty()
            || matches!(
                self.history_writer.last_error,
                Some(ErrorKind::Unavailable | ErrorKind::InDoubt)
            )
    }

    /// Waits until operations are queued or a flush is due. Returns the next group to commit and
    /// whether the store is closing.
    fn poll_ops(
        &mut self,
        next: &mut NextTick,
        context: &mut Context<'_>,
    ) -> Poll<(Vec<Box<dyn WriteOp>>, bool)> {
        self.shared.wakeup.register(context.waker());
        let history = &self.history_writer.hub.channels.history;
        if let Some(at) = next.on_change
            && history.poll_changed(context.waker())
        {
            next.at = next.at.min(at);
        }
        let mut queue = self.shared.queue.lock();
        if std::mem::take(&mut queue.cleanup_requested) {
            next.at = clock::now();
            self.history_writer.next_cleanup = next.at;
        }
        if !queue.flushes.is_empty() {
            next.at = next.at.min(self.next_flush_round);
        }
        if queue.ops.is_empty() && !queue.is_closing {
            drop(queue);
            ready!(self.timer.poll(Some(next.at), context));
            return Poll::Ready((Vec::new(), false));
        }

        let mut bytes = 0;
        let fitting = queue.ops.iter().take(MAX_OPS_PER_COMMIT).take_while(|op| {
            let fits = bytes < MAX_BYTES_PER_COMMIT;
            bytes += op.bytes();
            fits
        });
        let count = fitting.count();
        let ops: Vec<Box<dyn WriteOp>> = queue.ops.drain(..count).collect();
        queue.bytes -= ops.iter().map(|op| op.bytes()).sum::<usize>();
        Poll::Ready((ops, queue.is_closing))
    }

    /// Commits `ops` in one transaction and reports their results.
    fn commit(&mut self, mut ops: Vec<Box<dyn WriteOp>>) {
        let earlier_failure = |op: &dyn WriteOp| {
            op.pipeline_receipt()
                .and_then(CommitReceipt::failure)
                .cloned()
        };
        let rejected: Vec<_> = ops
            .extract_if(.., |op| earlier_failure(&**op).is_some())
            .collect();
        if !rejected.is_empty() {
            self.finish(rejected, |op| earlier_failure(op).map_or(Ok(()), Err));
            if ops.is_empty() {
                return;
            }
        }

        let hub = self.history_writer.hub.clone();
        let in_doubt_count = self.in_doubt.len();
        ops.splice(..0, self.in_doubt.drain(..));
        let intents: Vec<WriteIntent> = ops.iter().flat_map(|op| op.write_intents()).collect();
        let is_relaxed =
            !ops.is_empty() && ops.iter().all(|op| op.durability() == Durability::Relaxed);
        let durability = if is_relaxed {
            Durability::Relaxed
        } else {
            Durability::Sync
        };
        let commit_result =
            if !is_relaxed && *self.shared.replication.lock() == Some(Replication::ReplicaDown) {
                // The commit would block indefinitely while holding its channel locks.
                Err(Error {
                    kind: ErrorKind::Unavailable,
                    message: "the replica is unavailable".to_owned(),
                })
            } else {
                self.history_writer
                    .transact(durability, &intents, |transaction| {
                        for op in &mut ops {
                            // No operation inherits the urgency of the previous one.
                            transaction.set_urgency(Urgency::Ordinary)?;
                            op.write(transaction, &hub)?;
                        }
                        self.shared
                            .commit_hook
                            .get()
                            .map_or(Ok(()), |hook| hook.write(transaction, &ops))
                    })
            };
        self.shared
            .is_failing
            .store(self.history_writer.last_error.is_some(), Ordering::Relaxed);

        if let Err(error) = &commit_result {
            self.in_doubt.extend(ops.drain(..in_doubt_count));
            if matches!(error.kind, ErrorKind::Other | ErrorKind::Full) && ops.len() > 1 {
                // Bisect, so that one faulty or oversized operation does not fail the rest.
                let second_half = ops.split_off(ops.len() / 2);
                self.commit(ops);
                return self.commit(second_half);
            }
            if error.kind == ErrorKind::InDoubt {
                self.in_doubt
                    .extend(ops.iter().filter_map(|op| op.in_doubt_check()));
            }
        }

        if commit_result.is_ok() && !intents.is_empty() {
            let bytes = ops.iter().map(|op| op.bytes()).sum();
            self.history_writer.record_growth(bytes);
        }
        if commit_result.is_ok() && ops.iter().any(|op| op.writes_acl()) {
            // SQLite silently ignores a lost or corrupt write-ahead log. Checkpoint now, so that
            // such a loss cannot undo a revocation.
            if let Err(error) = self.history_writer.database.checkpoint() {
                log::warn!("cannot checkpoint the database: {error}");
            }
            if let Some(Err(error)) = self.marker.as_ref().map(Marker::set_has_acl) {
                log::warn!(
                    "cannot record in the data directory that the hub has accounts: {error}"
                );
            }
        }

        self.history_writer.scrub();

        let result = commit_result.map_err(|error| health::client_error(&error));
        if let Err(error) = &result {
            for receipt in ops.iter().filter_map(|op| op.pipeline_receipt()) {
                receipt.fail(error);
            }
        }
        self.finish(ops, |_| result.clone());
    }

    /// Sends the operations and their results to the executor.
    fn finish(
        &self,
        ops: Vec<Box<dyn WriteOp>>,
        result: impl Fn(&dyn WriteOp) -> Result<(), ProtocolError>,
    ) {
        let to_callback = |op: Box<dyn WriteOp>| -> Callback {
            let result = result(&*op);
            Box::new(move |hub, turn| op.finish(result, hub, turn))
        };
        let _ = self
            .callbacks
            .send_blocking(ops.into_iter().map(to_callback).collect());
    }
}
