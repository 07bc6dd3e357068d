//! Runs database work on one writer thread and the threads of the readers. On PostgreSQL,
//! another updates the search index, and yet another rebuilds indexes.
//!
//! The writer applies all queued [`WriteOp`]s in one transaction (a group commit) and reports their
//! results only afterward. Between commits, it saves the buffered messages of non-durable channels.
//! Results return to the async executor as [`Callback`]s.

mod commit;
mod flood;
pub(crate) mod flush;
mod health;
mod history_writer;
mod indexer;
mod journal;
mod pacer;
mod readers;
mod transaction;
mod unmarked;

use crate::messages::retention::policy::{self, RetentionPolicy};
pub use flush::ALL_CHANNELS;
pub use flush::to_stored_record;
pub use health::{READ_TIMEOUT, read_error};
use hubbub_net::writer::SocketWriter;
pub use transaction::Pending;

use crate::hints::Hints;
use crate::journal::JournalEntry;
use crate::messages::{channels, history, unclean_stop};
use crate::{
    Database, Durability, Error, Replication, SqlExt, TimelineFence, Transaction, WriteIntent,
};
use flush::FlushRequest;
use futures::task::AtomicWaker;
use history_writer::{DatabaseWriter, NextTick};
use hubbub_auth::AccessControl;
use hubbub_broker::quota::memory;
use hubbub_broker::{AcceptedBatch, Broker, CommitStatus, RestoredChannel, TurnContext};
use hubbub_net::files::data_dir::Marker;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::reply::StoreInfo;
use hubbub_shared::token_bucket::TokenBucket;
use parking_lot::Mutex;
use readers::{Readers, ThreadHandle};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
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
    /// Returns `true` if the operation is an alert or a ping, which may use the reserve of memory.
    fn is_paging(&self) -> bool {
        false
    }
    /// Returns `true` if the operation writes an account, a rule or a ban, or revokes a token.
    fn writes_acl(&self) -> bool {
        false
    }
    /// Returns `true` if the operation's client would rather go on without it than wait for a
    /// database that is down.
    fn is_best_effort(&self) -> bool {
        false
    }
    /// Returns the messages to append to the [`crate::journal`] in the operation's commit.
    fn journal_entry(&self) -> Option<&JournalEntry> {
        None
    }
    /// Returns the commit status shared by all operations that a client has pipelined.
    ///
    /// Once one of these operations fails, the writer rejects the later ones. Otherwise, they would
    /// be stored before the client's retry of the failed one.
    fn pipeline_status(&self) -> Option<&CommitStatus> {
        None
    }
    /// Executes the write inside `transaction`.
    fn write(&mut self, transaction: &mut dyn Transaction, broker: &Broker) -> Result<(), Error>;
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
        broker: &Broker,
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
pub type Callback = Box<dyn FnOnce(&Broker, &mut TurnContext) + Send>;

/// Restores the broker's channels from the database and applies the `--keep` retention rules to them.
/// Must be called before clients are accepted.
pub fn restore(
    database: &mut dyn Database,
    policy: &RetentionPolicy,
    broker: &Broker,
) -> Result<(), Error> {
    // Not fatal, because the server must be able to start on a full disk. Reads try again.
    let limits = flush::history_limits(broker);
    if let Err(error) = crate::journal::recover_own(database, limits) {
        log::warn!("cannot recover the messages in the journal yet: {error}");
    }

    let mut reader = database.reader()?;
    let select = "SELECT coalesce(max(last_hlc), 0) FROM channel";
    let last_hlc = database.last_hlc().max(reader.query_one(select, &[])?);
    let server = database.server();
    broker.channels.history.resume(server, last_hlc);

    let mut skipped = 0;
    let mut new_retention = Vec::new();
    let metadata_version = channels::cursor(&mut *reader)?.version;
    broker.channels.set_metadata_version(metadata_version);
    channels::for_each_row(&*database, |row| {
        if let Some(retention) = policy.new_retention(&row, &broker.channels.history) {
            new_retention.push((row.name.to_owned(), retention));
        }
        let restored = broker.channels.restore(RestoredChannel {
            name: row.name,
            created_at: row.created_at,
            last_seq: row.last_seq,
            messages: row.published,
            has_stored_messages: row.has_messages,
            is_permanent: row.is_permanent,
        });
        skipped += usize::from(!restored);
    })?;

    // Not fatal, because the server must be able to start on a full disk in order to free space.
    if let Err(error) = policy::store_retention(database, &new_retention, metadata_version) {
        log::warn!("cannot apply --keep to the stored channels: {error}");
    }

    // Delivery of durable messages starts after the last stored one. New IDs must be greater than
    // its position.
    let position = history::last_position(&mut *reader)?;
    broker.channels.history.observe(position.hlc());
    let current_id = broker.channels.history.next_id(clock::timestamp(), 1);
    broker
        .channels
        .tail
        .start(database.origin(), position, current_id.hlc);
    let started = database.transact(Durability::Relaxed, &[], |transaction| {
        unclean_stop::record_start(transaction, server, current_id.hlc)
    });
    if let Err(error) = started {
        log::debug!("cannot record the start: {error}");
    }
    if skipped > 0 {
        log::warn!(channels = skipped; "cannot restore all stored channels: capacity exceeded");
    }
    Ok(())
}

/// Runs the callbacks of completed database operations on the executor until the store is closed.
pub async fn run_store_callbacks(store: Arc<Store>, writer: Arc<SocketWriter>) {
    while let Some(callbacks) = store.next_callbacks().await {
        let mut turn = writer.turn();
        for callback in callbacks {
            turn.yield_if_needed().await;
            callback(&writer.broker, &mut turn);
        }
        turn.finish().await;
    }
}

/// Wakes the writer thread for each signal, once the tasks that are ready have run.
///
/// Their messages then share a commit. On one core, the writer would otherwise preempt the executor
/// after the first message, and before its delivery.
async fn wake_writer_last(signals: async_channel::Receiver<()>, shared: Arc<StoreShared>) {
    while signals.recv().await.is_ok() {
        rt::yield_now().await;
        let _ = signals.try_recv();
        shared.wakeup.wake();
    }
}

/// A handle to a database's writer and reader threads.
pub struct Store {
    /// Whether the database is in memory and therefore lost on exit.
    pub is_in_memory: bool,
    /// The number that identifies this server in the IDs of stored messages.
    pub server: u16,
    /// The newest PostgreSQL timeline that this server knows of.
    pub fence: Arc<TimelineFence>,
    /// Notifies this server and its peers of changes to the database.
    pub hints: Arc<Hints>,
    shared: Arc<StoreShared>,
    broker: Arc<Broker>,
    readers: Readers,
    /// Wakes the writer thread by way of the executor. See [`wake_writer_last`].
    journal_signal: async_channel::Sender<()>,
    /// Held while a segment of another server's journal is recovered.
    recovery_permit: rt::Mutex<()>,
    callbacks: async_channel::Receiver<Vec<Callback>>,
    threads: Mutex<Vec<ThreadHandle>>,
}

/// State shared between the [`Store`] handle and its threads.
#[derive(Default)]
struct StoreShared {
    queue: Mutex<WriteQueue>,
    /// Wakes the writer thread after a change to `queue`.
    wakeup: AtomicWaker,
    /// The replication state last reported by the database.
    replication: Mutex<Option<Replication>>,
    /// See [`Store::take_saw_replica`].
    saw_replica: AtomicBool,
    /// Whether the last transaction failed.
    is_failing: AtomicBool,
    /// Whether it failed because of the database, and not because of one operation.
    is_down: AtomicBool,
    is_postgres: bool,
    /// Measures the rate of synchronous commits. `None` before the first one.
    commits: Mutex<Option<TokenBucket>>,
    /// The time before which the search index is not updated.
    indexing_deferred_until: Mutex<Option<Instant>>,
    commit_hook: OnceLock<Arc<dyn CommitHook>>,
    /// Decides which channels anonymous clients may write to.
    access: Option<Arc<AccessControl>>,
}

impl StoreShared {
    fn is_replica_down(&self) -> bool {
        *self.replication.lock() == Some(Replication::ReplicaDown)
    }
}

#[derive(Default)]
struct WriteQueue {
    ops: Vec<Box<dyn WriteOp>>,
    /// Total size of `ops` in memory.
    bytes: usize,
    /// Set by [`Store::request_cleanup`].
    cleanup_requested: bool,
    /// Set by [`Store::purge_journal`].
    purge_requested: bool,
    /// The pending calls of [`Store::flush`].
    flushes: Vec<FlushRequest>,
    is_closing: bool,
}

impl WriteQueue {
    /// Removes the operations for one group commit. While the journal `is_congested`, those with an
    /// entry for it stay queued, so that only their publishers wait.
    fn take_group(&mut self, is_congested: bool) -> Vec<Box<dyn WriteOp>> {
        let mut bytes = 0;
        let mut count = 0;
        self.take(|op| {
            let is_held = is_congested && op.journal_entry().is_some();
            if is_held || count == MAX_OPS_PER_COMMIT || bytes >= MAX_BYTES_PER_COMMIT {
                return false;
            }
            bytes += op.bytes();
            count += 1;
            true
        })
    }

    /// Removes the operations that are `selected`.
    fn take(&mut self, mut selected: impl FnMut(&dyn WriteOp) -> bool) -> Vec<Box<dyn WriteOp>> {
        let ops = Vec::from_iter(self.ops.extract_if(.., |op| selected(&**op)));
        self.bytes -= ops.iter().map(|op| op.bytes()).sum::<usize>();
        ops
    }
}

impl Store {
    /// Starts the threads. The broker must already have been restored from the database. `marker` is
    /// the data directory's marker file, or `None` for an in-memory database.
    pub fn start(
        database: Box<dyn Database>,
        marker: Option<Marker>,
        broker: &Arc<Broker>,
        hints: Arc<Hints>,
        access: Option<Arc<AccessControl>>,
    ) -> Result<Store, Error> {
        let shared = Arc::new(StoreShared {
            access,
            is_postgres: database.postgres_url().is_some(),
            ..StoreShared::default()
        });
        let is_in_memory = marker.is_none();
        let (callbacks, callback_receiver) = async_channel::unbounded();
        let (journal_signal, journal_signals) = async_channel::bounded(1);
        rt::spawn(wake_writer_last(journal_signals, shared.clone()));
        let mut reader = database.reader()?;
        let server = database.server();
        let url = database.postgres_url().cloned();

        let mut writer = DatabaseWriter::new(database, broker, shared.clone(), marker, callbacks);
        if !is_in_memory {
            writer.journal = journal::Journal::new(crate::journal::next_id(&mut *reader, server)?);
        }
        let (readers, mut threads) = Readers::start(reader, &*writer.database, broker)?;
        if let Some(database) = writer.database.concurrent_writer()
            && let Some(indexer) = writer.indexer.take()
        {
            // Nothing is lost if the process exits during a batch, so the thread is not joined.
            let run = indexer.run(database, shared.clone(), broker.clone());
            drop(rt::spawn_thread("index", None, run).expect("failed to spawn a database thread"));
        }
        if let Some(url) = &url {
            let run = indexer::rebuild_indexes(url.clone(), shared.clone());
            drop(
                rt::spawn_thread("reindex", None, run).expect("failed to spawn a database thread"),
            );
        }
        let writer = WriterThread {
            writer,
            timer: rt::LazyTimer::default(),
            next_flush_round: clock::now(),
        };

        let writer = rt::spawn_thread("store", None, writer.run());
        threads.insert(0, writer.expect("failed to spawn a database thread"));
        Ok(Store {
            is_in_memory,
            server,
            fence: url.map(|url| url.fence).unwrap_or_default(),
            hints,
            shared,
            broker: broker.clone(),
            readers,
            journal_signal,
            recovery_permit: rt::Mutex::default(),
            callbacks: callback_receiver,
            threads: Mutex::new(threads),
        })
    }

    /// Queues an operation for the next group commit.
    pub fn write(&self, op: Box<dyn WriteOp>) {
        let is_journaled = op.journal_entry().is_some();
        let mut queue = self.shared.queue.lock();
        queue.bytes += op.bytes();
        queue.ops.push(op);
        // The writer may preempt this thread, and would then find the queue locked.
        drop(queue);
        if is_journaled {
            let _ = self.journal_signal.try_send(());
        } else {
            self.shared.wakeup.wake();
        }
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

    /// Returns `true` if data may currently be expired by age. See [`Broker::may_expire`].
    pub fn may_expire(&self) -> bool {
        self.broker.may_expire(hubbub_broker::Now::read())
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
        let mut replication = (*self.shared.replication.lock())?;
        if replication != Replication::ReplicaDown && self.shared.is_failing.load(Ordering::Relaxed)
        {
            replication = Replication::Unavailable;
        }
        health::describe(replication)
    }

    /// Returns `true` unless the database is known to reject commits.
    pub fn is_writable(&self) -> bool {
        self.health().is_none_or(|health| health.writable)
    }

    /// Returns `true` if the database is unreachable, locked or full, as far as this server knows.
    pub fn is_down(&self) -> bool {
        self.shared.is_down.load(Ordering::Relaxed) || self.is_replica_down()
    }

    /// Returns `true` if the database is PostgreSQL.
    pub fn is_postgres(&self) -> bool {
        self.shared.is_postgres
    }

    /// Returns `true` if PostgreSQL has had a replica at any time since the previous call.
    pub fn take_saw_replica(&self) -> bool {
        self.shared.saw_replica.swap(false, Ordering::Relaxed)
    }

    /// Returns `true` while PostgreSQL waits for its replica. Only commits without an fsync succeed.
    pub fn is_replica_down(&self) -> bool {
        self.shared.is_replica_down()
    }

    /// Records the replication state and logs it if it changed.
    pub fn set_replication(&self, replication: Replication) {
        if matches!(replication, Replication::Sync | Replication::Async) {
            self.shared.saw_replica.store(true, Ordering::Relaxed);
        }
        let previous = self.shared.replication.lock().replace(replication);
        if let Some(info) = health::describe(replication)
            && previous != Some(replication)
        {
            if !info.writable || previous.is_some() && replication != Replication::Sync {
                log::warn!("{}", info.description);
            } else {
                log::info!("{}", info.description);
            }
        }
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
        self.readers.close();
        let panicked = || Error::other("a database thread panicked");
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
    writer: DatabaseWriter,
    timer: rt::LazyTimer,
    /// The earliest time at which to serve calls of [`Store::flush`].
    next_flush_round: Instant,
}

impl WriterThread {
    fn run_requested_flushes(&mut self) {
        let mut requests = std::mem::take(&mut self.writer.shared.queue.lock().flushes);
        if !requests.is_empty() {
            self.next_flush_round = flush::serve(&mut self.writer, &mut requests);
            self.writer
                .shared
                .queue
                .lock()
                .flushes
                .splice(..0, requests);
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
            if !is_idle || self.writer.is_recovering() {
                self.writer.commit(ops);
            }
            if is_closing && is_idle {
                return self.writer.flush_all();
            }

            if self.writer.shared.is_replica_down() {
                // Publishers cannot retry while the replica is down. Postpone cleanup so that their
                // idempotency keys do not expire.
                let earliest = clock::now() + RECONNECT_INTERVAL;
                self.writer.next_cleanup = self.writer.next_cleanup.max(earliest);
            }

            if self.next_flush_round <= clock::now() {
                self.run_requested_flushes();
            }
            if (self.writer.journal.next_step()).is_some_and(|at| at <= clock::now()) {
                // A failure is logged, and the step is repeated.
                let _ = self.writer.truncate_journal();
            }
            if next.at <= clock::now() {
                next = self.writer.tick();
            }
            self.writer.update_unmarked();
            next.at = next.at.min(self.writer.next_sync.unwrap_or(next.at));
            if self.writer.is_recovering() {
                next.at = next.at.min(clock::now() + RECONNECT_INTERVAL);
            }
        }
    }

    /// Waits until operations are queued or a flush is due. Returns the next group to commit and
    /// whether the store is closing.
    fn poll_ops(
        &mut self,
        next: &mut NextTick,
        context: &mut Context<'_>,
    ) -> Poll<(Vec<Box<dyn WriteOp>>, bool)> {
        self.writer.shared.wakeup.register(context.waker());
        let history = &self.writer.broker.channels.history;
        if let Some(at) = next.on_change
            && history.poll_changed(context.waker())
        {
            next.at = next.at.min(at);
        }
        if !self.writer.unmarked.has_row() {
            history.write_behind_waker.register(context.waker());
        }
        let is_unmarked_outdated = self.writer.is_unmarked_outdated();
        let mut queue = self.writer.shared.queue.lock();
        if std::mem::take(&mut queue.cleanup_requested) {
            next.at = clock::now();
            self.writer.next_cleanup = next.at;
        }
        let journal = &mut self.writer.journal;
        journal.set_reconnects(self.writer.database.reconnects());
        if std::mem::take(&mut queue.purge_requested) {
            journal.purge();
        }
        if !queue.flushes.is_empty() {
            next.at = next.at.min(self.next_flush_round);
        }
        if queue.ops.is_empty() && !queue.is_closing && !is_unmarked_outdated {
            drop(queue);
            let at = journal.next_step().map_or(next.at, |at| at.min(next.at));
            ready!(self.timer.poll(Some(at), context));
            return Poll::Ready((Vec::new(), false));
        }

        let is_congested = journal.is_congested() && !queue.is_closing;
        Poll::Ready((queue.take_group(is_congested), queue.is_closing))
    }
}
