//! Runs queries on two pools of threads, each of which has a connection of its own.
//!
//! Paging, publishing and the caches wait only for the first pool, which is a single thread. All
//! reading whose cost depends on what a user asks for is a *scan*, and runs in the second.
//!
//! Searches, lists, previews and history are scans. A tenant occupies at most one thread, and a scan
//! ends when its client stops waiting.

use super::{Pending, Store, history_writer};
use crate::sql::SqlDialect;
use crate::{Database, Error, Execution, Expiry, Param, Reader, Sql};
use futures::channel::oneshot;
use hubbub_broker::Broker;
use hubbub_broker::fair_queue::{FairQueue, Flow};
use hubbub_net::rt;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The number of tenants whose scans run at once.
const SCAN_THREADS: usize = 3;
/// Lets the threads that page and publish preempt a scan. See sched(7).
const SCAN_NICENESS: i32 = 5;
/// SQLite reuses its write-ahead log only after a commit during which nothing reads. Once the log
/// has grown by this much during the scans of a thread, all scans therefore pause for a while. See
/// "checkpoint starvation" in <https://sqlite.org/wal.html>.
const MAX_LOG_GROWTH: u64 = 16 << 20;
/// The length of that pause, from the end of the last scan that was in progress.
const SCAN_PAUSE: Duration = Duration::from_millis(100);

type ReadOp = Box<dyn FnOnce(&mut dyn Reader) + Send>;
/// Yields the result of a thread once it has finished.
pub(super) type ThreadHandle = oneshot::Receiver<Result<(), Error>>;

impl Store {
    /// Runs `work` on the reader thread, which serves tenants round-robin. All completed
    /// transactions are visible to `work`. Pages wait for this thread, so `work` must be short, or
    /// the hub's own.
    ///
    /// The work is queued immediately, and skipped if the future is dropped before it starts.
    ///
    /// # Errors
    ///
    /// Returns the refusal of `work`, or fails with [`Code::Storage`] if the database cannot be read.
    pub fn query<T: Send + 'static>(
        &self,
        tenant: u64,
        work: impl FnOnce(&mut dyn Reader) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let (sender, receiver) = oneshot::channel();
        let read: ReadOp = Box::new(move |reader| {
            if !sender.is_canceled() {
                let _ = sender.send(work(reader).map_err(|error| query_error(&error)));
            }
        });
        self.readers.queries.push(tenant, read);
        Pending(receiver)
    }

    /// Like [`Store::query`], for a user's search, list or export, however long it takes. It delays
    /// only the later scans of `tenant`, unless other tenants occupy all threads, or all scans pause
    /// for the sake of SQLite's log.
    ///
    /// Once the future is dropped, the next statement of `work` fails with a refusal.
    pub fn scan<T: Send + 'static>(
        &self,
        tenant: u64,
        work: impl FnOnce(&mut dyn Reader) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let (sender, receiver) = oneshot::channel();
        let read: ReadOp = Box::new(move |reader| {
            let is_canceled = &|| sender.is_canceled();
            if !is_canceled() {
                let result = work(&mut CancelableReader {
                    reader,
                    is_canceled,
                });
                let _ = sender.send(result.map_err(|error| query_error(&error)));
            }
        });
        self.readers.scans.push(tenant, read);
        Pending(receiver)
    }
}

/// Converts the error of a query into the one that is reported to the client.
fn query_error(error: &Error) -> ProtocolError {
    if let Some(refusal) = error.refusal() {
        return refusal;
    }
    log::debug!("cannot read from the database: {error}");
    super::read_error()
}

/// The pools of a [`Store`]. Dropping them ends their threads.
pub(super) struct Readers {
    queries: Arc<Pool>,
    scans: Arc<Pool>,
}

impl Readers {
    /// Starts the threads. The one for queries reads with `reader`.
    pub(super) fn start(
        reader: Box<dyn Reader>,
        database: &dyn Database,
        broker: &Arc<Broker>,
    ) -> Result<(Readers, Vec<ThreadHandle>), Error> {
        let readers = Readers {
            queries: Arc::default(),
            scans: Arc::default(),
        };
        let run = readers.queries.clone().run_queries(reader, broker.clone());
        let mut threads = vec![rt::spawn_thread("read", None, run)];
        for _ in 0..SCAN_THREADS {
            let run = (readers.scans.clone()).run_scans(database.reader()?, broker.clone());
            threads.push(rt::spawn_thread("scan", Some(SCAN_NICENESS), run));
        }
        let threads = threads
            .into_iter()
            .map(|thread| thread.expect("failed to spawn a database thread"));
        Ok((readers, threads.collect()))
    }

    /// Ends the threads once they have run the queued reads. Later reads are discarded.
    pub(super) fn close(&self) {
        for pool in [&self.queries, &self.scans] {
            let mut state = pool.state.lock();
            state.is_closed = true;
            state.idle.clear();
        }
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.close();
    }
}

/// Threads that serve tenants round-robin. A tenant's reads run one at a time, in order.
#[derive(Default)]
struct Pool {
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    waiting: FairQueue<ReadOp>,
    next_id: u64,
    /// The tenants that have a read in progress.
    running: Vec<u64>,
    /// Each idle thread, which wakes when its sender is dropped. The last to finish is the first to
    /// be woken, so that the others need neither a connection to PostgreSQL nor a cache.
    idle: Vec<oneshot::Sender<()>>,
    /// Whether no read may start. See [`MAX_LOG_GROWTH`].
    is_paused: bool,
    is_closed: bool,
}

impl Pool {
    async fn run_queries(
        self: Arc<Self>,
        mut reader: Box<dyn Reader>,
        broker: Arc<Broker>,
    ) -> Result<(), Error> {
        while let Some((tenant, read)) = self.next().await {
            reader.set_expiry(history_writer::expiry(&broker));
            read(&mut *reader);
            self.finish(tenant, false);
        }
        Ok(())
    }

    async fn run_scans(
        self: Arc<Self>,
        mut reader: Box<dyn Reader>,
        broker: Arc<Broker>,
    ) -> Result<(), Error> {
        let mut log_growth = 0;
        while let Some((tenant, read)) = self.next().await {
            let log_bytes = reader.log_bytes();
            reader.set_expiry(history_writer::expiry(&broker));
            read(&mut *reader);

            log_growth += reader.log_bytes().saturating_sub(log_bytes);
            let must_pause = log_growth >= MAX_LOG_GROWTH;
            if must_pause {
                log_growth = 0;
            }
            if self.finish(tenant, must_pause) {
                rt::sleep(SCAN_PAUSE).await;
                let mut state = self.state.lock();
                state.is_paused = false;
                state.idle.clear();
            }
        }
        Ok(())
    }

    fn push(&self, tenant: u64, read: ReadOp) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let flow = Flow {
            caller: tenant,
            is_long: false,
        };
        state.next_id += 1;
        let key = (flow, state.next_id);
        state.waiting.insert(key, read);
        if !state.running.contains(&tenant) {
            let thread = state.idle.pop();
            // The thread may preempt this one, and would then find the state locked.
            drop(state);
            drop(thread);
        }
    }

    /// Ends the read of `tenant`. Returns `true` if it was the last before a pause, which the caller
    /// must then end.
    fn finish(&self, tenant: u64, must_pause: bool) -> bool {
        let mut state = self.state.lock();
        state.running.retain(|other| *other != tenant);
        state.is_paused |= must_pause;
        state.is_paused && state.running.is_empty()
    }

    /// Waits for a read and its tenant. Returns `None` if the pool is closed and has none to start.
    async fn next(&self) -> Option<(u64, ReadOp)> {
        loop {
            let woken = {
                let state = &mut *self.state.lock();
                let may_run =
                    |flow: Flow| !state.is_paused && !state.running.contains(&flow.caller);
                if let Some(((flow, _), read)) = state.waiting.pop_if(may_run) {
                    state.running.push(flow.caller);
                    return Some((flow.caller, read));
                }
                if state.is_closed {
                    return None;
                }
                let (sender, woken) = oneshot::channel();
                state.idle.push(sender);
                woken
            };
            let _ = woken.await;
        }
    }
}

/// A reader that refuses all statements once nobody waits for their results.
struct CancelableReader<'a> {
    reader: &'a mut dyn Reader,
    is_canceled: &'a (dyn Fn() -> bool + Sync),
}

impl Sql for CancelableReader<'_> {
    fn dialect(&self) -> SqlDialect {
        self.reader.dialect()
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        if (self.is_canceled)() {
            return Err(ProtocolError::new(Code::Internal, "the read was canceled").into());
        }
        self.reader.execute_many(sql, rows)
    }
}

impl Reader for CancelableReader<'_> {
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let is_canceled = self.is_canceled;
        self.reader.with_snapshot(&mut |reader| {
            work(&mut CancelableReader {
                reader,
                is_canceled,
            })
        })
    }

    fn generation(&self) -> u64 {
        self.reader.generation()
    }

    fn set_expiry(&mut self, expiry: Expiry) {
        self.reader.set_expiry(expiry);
    }

    fn expiry(&self) -> Expiry {
        self.reader.expiry()
    }
}
