//! A single-threaded executor with virtual time. Its state is thread-local.

use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use hubbub_net::rt::{self, BoxTimer};
use hubbub_shared::clock::{self, Reading};
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The Unix time at which every simulation starts: Monday, 2035-01-01, 00:00 UTC.
const START: Duration = Duration::from_secs(2_051_222_400);
/// The time that one poll takes. Without it, a busy loop would stop the clock.
const POLL_TIME: Duration = Duration::from_micros(10);
/// A thread stays busy for up to this many microseconds after each poll, so that work queues up.
const MAX_BUSY_US: u64 = 2_000;

/// A group of tasks that crash together. The default is the test itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ProcessId(pub u64);

#[derive(Default)]
struct Executor {
    tasks: BTreeMap<u64, Task>,
    /// A set, so that the order of wakeups, which may be that of a hash table, has no effect.
    ready: Arc<Mutex<BTreeSet<u64>>>,
    timers: BTreeMap<(Instant, u64), Waker>,
    /// The end of each pause, by process and by whether it applies to threads or other tasks.
    pauses: BTreeMap<(u64, bool), Instant>,
    current: ProcessId,
    last_id: u64,
    rng: fastrand::Rng,
}

struct Task {
    process: ProcessId,
    is_thread: bool,
    busy_until: Instant,
    future: LocalBoxFuture<'static, ()>,
    waker: Waker,
}

thread_local! {
    static EXECUTOR: RefCell<Executor> = RefCell::default();
}

/// Runs `f` with a new executor and virtual clocks.
pub(crate) fn scope<T>(seed: u64, f: impl FnOnce() -> T) -> T {
    struct Reset;

    impl Drop for Reset {
        fn drop(&mut self) {
            cancel(|_| true);
            EXECUTOR.take();
        }
    }

    rt::inject(&Simulated);
    EXECUTOR.with_borrow_mut(|executor| executor.rng.seed(seed));
    fastrand::seed(!seed);
    let start = Reading {
        monotonic: Instant::now(),
        wall: UNIX_EPOCH + START,
    };
    clock::scope(start, || {
        let _reset = Reset;
        f()
    })
}

/// Returns a number that is unique in this simulation, and is not 0.
pub(crate) fn next_id() -> u64 {
    EXECUTOR.with_borrow_mut(Executor::next_id)
}

/// Moves both clocks forward without running any task.
pub(crate) fn elapse(duration: Duration) {
    clock::set(Reading {
        monotonic: clock::now() + duration,
        wall: clock::wall() + duration,
    });
}

/// Runs tasks until `is_done` returns `true`. Returns `false` if `timeout` passes first.
pub(crate) fn run_until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = clock::now() + timeout;
    while !is_done() {
        let Some((id, mut task)) =
            EXECUTOR.with_borrow_mut(|executor| executor.next_task(deadline))
        else {
            return false;
        };
        let poll = task
            .future
            .poll_unpin(&mut Context::from_waker(&task.waker));
        elapse(POLL_TIME);
        if poll.is_pending() {
            EXECUTOR.with_borrow_mut(|executor| executor.tasks.insert(id, task));
        }
    }
    true
}

impl ProcessId {
    /// Returns the process whose task was polled last.
    pub(crate) fn current() -> ProcessId {
        EXECUTOR.with_borrow(|executor| executor.current)
    }

    pub(crate) fn spawn(self, future: impl Future<Output = ()> + 'static) {
        EXECUTOR.with_borrow_mut(|executor| executor.spawn(self, false, future.boxed_local()));
    }

    /// Runs all tasks until `future` completes. Panics after a minute.
    pub(crate) fn block_on<T: 'static>(self, future: impl Future<Output = T> + 'static) -> T {
        let (task, mut handle) = future.remote_handle();
        self.spawn(task);
        let mut output = None;
        run_until(crate::MINUTE, || {
            output = (&mut handle).now_or_never();
            output.is_some()
        });
        output.expect("the server is stuck")
    }

    /// Stops polling either the threads or the other tasks for `duration`.
    pub(crate) fn pause(self, threads: bool, duration: Duration) {
        let until = clock::now() + duration;
        EXECUTOR.with_borrow_mut(|executor| executor.pauses.insert((self.0, threads), until));
    }

    /// Returns how much longer the process or its threads are paused.
    pub(crate) fn remaining_pause(self) -> Duration {
        let until = |threads| {
            EXECUTOR.with_borrow(|executor| executor.pauses.get(&(self.0, threads)).copied())
        };
        let until = until(false).max(until(true));
        until.map_or(Duration::ZERO, |until| {
            until.saturating_duration_since(clock::now())
        })
    }

    pub(crate) fn kill(self) {
        EXECUTOR.with_borrow_mut(|executor| executor.current = self);
        cancel(|task| task.process == self);
    }
}

/// Drops the selected tasks, including those that their destructors spawn.
fn cancel(is_selected: impl Fn(&Task) -> bool) {
    let take = |executor: &mut Executor| {
        executor
            .tasks
            .extract_if(.., |_, task| is_selected(task))
            .next()
    };
    while EXECUTOR.with_borrow_mut(take).is_some() {}
}

impl Executor {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn spawn(&mut self, process: ProcessId, is_thread: bool, future: LocalBoxFuture<'static, ()>) {
        let id = self.next_id();
        let ready = self.ready.clone();
        let waker = Waker::from(Arc::new(TaskWaker { id, ready }));
        waker.wake_by_ref();
        let task = Task {
            process,
            is_thread,
            busy_until: clock::now(),
            future,
            waker,
        };
        self.tasks.insert(id, task);
    }

    /// Removes a random ready task, letting time pass until there is one or until `deadline`.
    fn next_task(&mut self, deadline: Instant) -> Option<(u64, Task)> {
        loop {
            let now = clock::now();
            if now >= deadline {
                return None;
            }
            while let Some(timer) = self.timers.first_entry()
                && timer.key().0 <= now
            {
                timer.remove().wake();
            }

            let mut ready = self.ready.lock();
            let Some(&id) = self.rng.choice(ready.iter()) else {
                let next = self.timers.keys().next().map_or(deadline, |(at, _)| *at);
                elapse(next.min(deadline) - now);
                continue;
            };
            ready.remove(&id);
            let Some(task) = self.tasks.get_mut(&id) else {
                continue;
            };

            let paused_until = self.pauses.get(&(task.process.0, task.is_thread));
            let resume_at = task.busy_until.max(*paused_until.unwrap_or(&now));
            if resume_at > now {
                self.timers.insert((resume_at, id), task.waker.clone());
                continue;
            }
            if task.is_thread {
                task.busy_until = now + Duration::from_micros(self.rng.u64(..MAX_BUSY_US));
            }
            self.current = task.process;
            return self.tasks.remove_entry(&id);
        }
    }
}

struct TaskWaker {
    id: u64,
    ready: Arc<Mutex<BTreeSet<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.lock().insert(self.id);
    }
}

struct Timer {
    deadline: Instant,
    /// Assigned by the first poll.
    id: Option<u64>,
}

impl Future for Timer {
    type Output = Instant;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Instant> {
        if self.id.is_some() && self.deadline <= clock::now() {
            return Poll::Ready(self.deadline);
        }
        let key = (self.deadline, *self.id.get_or_insert_with(next_id));
        EXECUTOR.with_borrow_mut(|executor| executor.timers.insert(key, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            EXECUTOR.with_borrow_mut(|executor| executor.timers.remove(&(self.deadline, id)));
        }
    }
}

struct Simulated;

impl rt::Runtime for Simulated {
    fn spawn(&self, future: BoxFuture<'static, ()>) {
        EXECUTOR.with_borrow_mut(|executor| executor.spawn(executor.current, false, future));
    }

    fn spawn_thread(&self, future: BoxFuture<'static, ()>) {
        EXECUTOR.with_borrow_mut(|executor| executor.spawn(executor.current, true, future));
    }

    /// The work has its own clocks, and blocks by calling [`elapse`]. Its result is delayed until
    /// the other tasks have caught up.
    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let start = Reading {
            monotonic: clock::now(),
            wall: clock::wall(),
        };
        let end = clock::scope(start, || {
            work();
            clock::now()
        });
        self.timer(end).map(drop).boxed()
    }

    fn timer(&self, deadline: Instant) -> BoxTimer {
        Box::pin(Timer { deadline, id: None })
    }
}
