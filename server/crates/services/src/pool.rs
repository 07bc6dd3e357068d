//! A worker pool that keeps CPU-heavy requests off the executor.
//!
//! The queue is bounded and serves callers round-robin. Threads start on demand, run at low
//! priority by default, and take no broker locks. Results return to the executor through a channel.
//! Dropping a [`JobHandle`] cancels its job, even after it has started.

use crate::builtin::CancellationFlag;
use event_listener::Event;
use hubbub_broker::fair_queue::{EntryKey, FairQueue, Flow};
use hubbub_net::{rt, supervisor};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use std::sync::Arc;

/// The nice value of [`ThreadPriority::Low`]. The maximum, 19, would cause requests to time out on busy
/// machines.
const NICENESS: i32 = 10;
/// The number of results that can be buffered before the workers block. It is small because a
/// result can be very large.
const MAX_OUTCOMES: usize = 16;

/// The scheduling priority of a pool's threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThreadPriority {
    /// For work that may take seconds. On a busy machine, these threads get a tenth of a normal
    /// thread's CPU time.
    Low,
    /// For short work that clients await with a timeout.
    Normal,
}

/// The result of a request.
pub struct ServiceResult {
    /// The request's ID in the table of pending replies.
    pub request_id: u64,
    /// The response as JSON, or an error.
    pub response: Result<String, ProtocolError>,
}

/// A handle to a queued or running job. Dropping it cancels the job.
pub struct JobHandle {
    shared: Arc<PoolShared>,
    key: EntryKey,
    cancelled: Arc<CancellationFlag>,
}

impl JobHandle {
    /// Returns `true` if the job has not started yet.
    pub fn is_waiting(&self) -> bool {
        self.shared.queue.lock().waiting.contains(self.key)
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        self.cancelled.set();
        self.shared.queue.lock().waiting.remove(self.key);
    }
}

/// A pool of worker threads with a fair queue.
pub struct WorkerPool {
    shared: Arc<PoolShared>,
    outcomes: async_channel::Receiver<ServiceResult>,
}

struct PoolShared {
    priority: ThreadPriority,
    queue: Mutex<PoolQueue>,
    work_available: Event,
    outcomes: async_channel::Sender<ServiceResult>,
}

/// Computes the reply, as JSON.
type Work = dyn FnOnce(&CancellationFlag) -> Result<String, ProtocolError> + Send;

struct PoolJob {
    work: Box<Work>,
    cancelled: Arc<CancellationFlag>,
}

/// The waiting jobs, and the state of the threads.
#[derive(Default)]
struct PoolQueue {
    waiting: FairQueue<PoolJob>,
    max_threads: usize,
    threads: usize,
    /// Threads without work.
    idle: usize,
    closed: bool,
}

impl WorkerPool {
    /// Creates a pool that starts up to `max_threads` threads, and at least one, on demand.
    pub fn new(priority: ThreadPriority, max_threads: usize) -> Self {
        let (sender, outcomes) = async_channel::bounded(MAX_OUTCOMES);
        let queue = PoolQueue {
            max_threads: max_threads.max(1),
            ..PoolQueue::default()
        };
        let shared = PoolShared {
            priority,
            queue: Mutex::new(queue),
            work_available: Event::new(),
            outcomes: sender,
        };
        WorkerPool {
            shared: Arc::new(shared),
            outcomes,
        }
    }

    /// Queues a job for a request. Fails with `too-many` if the caller's share of the queue is
    /// full.
    pub fn submit(
        &self,
        flow: Flow,
        request_id: u64,
        work: impl FnOnce(&CancellationFlag) -> Result<String, ProtocolError> + Send + 'static,
    ) -> Result<JobHandle, ProtocolError> {
        let mut queue = self.shared.queue.lock();
        if !queue.waiting.has_capacity_for(flow) {
            let message = "the queue for this service is full; try again later";
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let needs_thread = queue.threads < queue.max_threads && queue.waiting.len() >= queue.idle;
        if needs_thread && !self.start_thread(&mut queue) && queue.threads == 0 {
            let message = "cannot start a worker thread";
            return Err(ProtocolError::new(Code::Internal, message));
        }

        let key = (flow, request_id);
        let cancelled = Arc::<CancellationFlag>::default();
        let job = PoolJob {
            work: Box::new(work),
            cancelled: cancelled.clone(),
        };
        queue.waiting.insert(key, job);
        drop(queue);
        self.shared.work_available.notify_additional(1);
        Ok(JobHandle {
            shared: self.shared.clone(),
            key,
            cancelled,
        })
    }

    /// Returns the number of jobs that have not started.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.shared.queue.lock().waiting.len()
    }

    /// Waits for the next result. Returns `None` after the threads have exited.
    pub async fn next_outcome(&self) -> Option<ServiceResult> {
        self.outcomes.recv().await.ok()
    }

    fn start_thread(&self, queue: &mut PoolQueue) -> bool {
        let niceness = (self.shared.priority == ThreadPriority::Low).then_some(NICENESS);
        let started = rt::spawn_thread("worker", niceness, self.shared.clone().run_worker());
        match started {
            Ok(_) => queue.threads += 1,
            Err(ref error) => log::warn!(error:%; "cannot start a worker thread"),
        }
        started.is_ok()
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.work_available.notify(usize::MAX);
    }
}

/// Runs `work`, converting a panic into an `internal` error.
pub(crate) fn catch_panic(
    work: impl FnOnce() -> Result<String, ProtocolError>,
) -> Result<String, ProtocolError> {
    supervisor::isolate(work).unwrap_or_else(|| {
        let message = "the service failed on this request; see the hub's log";
        Err(ProtocolError::new(Code::Internal, message))
    })
}

impl PoolShared {
    async fn run_worker(self: Arc<Self>) {
        while let Some((key, PoolJob { work, cancelled })) = self.next_job().await {
            let outcome = ServiceResult {
                request_id: key.1,
                response: catch_panic(|| work(&cancelled)),
            };
            if !cancelled.is_set() && self.outcomes.send(outcome).await.is_err() {
                return;
            }
        }
    }

    async fn next_job(&self) -> Option<(EntryKey, PoolJob)> {
        loop {
            let work_available = {
                let mut queue = self.queue.lock();
                if queue.closed {
                    return None;
                }
                if let Some(next) = queue.waiting.pop() {
                    return Some(next);
                }
                queue.idle += 1;
                self.work_available.listen()
            };
            work_available.await;
            self.queue.lock().idle -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(caller: u64) -> Flow {
        Flow {
            caller,
            is_long: false,
        }
    }

    #[test]
    fn cancelled_work_is_not_started() {
        let pool = WorkerPool::new(ThreadPriority::Low, 1);
        let (sender, receiver) = std::sync::mpsc::channel::<()>();
        let first = pool.submit(flow(1), 1, move |_| {
            receiver
                .recv()
                .map(|()| "first".to_owned())
                .map_err(|e| ProtocolError::bad_argument(e.to_string()))
        });
        let second = pool.submit(flow(1), 2, |_| panic!("a canceled job must not start"));
        drop(second);
        let third = pool.submit(flow(2), 3, |_| Ok("third".to_owned()));
        sender.send(()).expect("the first job is still waiting");
        let outcomes = [(); 2]
            .map(|()| futures::executor::block_on(pool.next_outcome()).expect("the job completes"));
        let responses =
            outcomes.map(|outcome| (outcome.request_id, outcome.response.unwrap_or_default()));
        assert_eq!(
            responses,
            [(1, "first".to_owned()), (3, "third".to_owned())]
        );
        assert!(first.is_ok() && third.is_ok());
    }

    #[test]
    fn dropping_pool_stops_threads() {
        let pool = WorkerPool::new(ThreadPriority::Low, 3);
        let tickets: Vec<_> = (0..9)
            .map(|n| pool.submit(flow(n), n, |_| Ok(String::new())))
            .collect();
        for _ in &tickets {
            assert!(futures::executor::block_on(pool.next_outcome()).is_some());
        }
        let WorkerPool { shared, .. } = &pool;
        assert!((1..=3).contains(&shared.queue.lock().threads));
        let shared = Arc::downgrade(shared);
        drop((tickets, pool));
        while shared.strong_count() > 0 {
            std::thread::yield_now();
        }
    }
}
