//! A single-threaded executor for the tasks of one simulated server, such as commands that wait for
//! peers. Its timers follow the injected clock.

use futures::future::{BoxFuture, pending, poll_fn};
use hubbub_net::rt;
use hubbub_shared::clock;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

thread_local! {
    /// The tasks that were spawned since [`Tasks::run`] last returned.
    static SPAWNED: RefCell<Vec<BoxFuture<'static, ()>>> = const { RefCell::new(Vec::new()) };
    /// Whether any task was woken while the tasks were polled.
    static IS_WOKEN: Cell<bool> = const { Cell::new(false) };
    /// The earliest deadline of the timers that were polled.
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The unfinished tasks of a server.
pub(crate) struct Tasks {
    futures: Vec<BoxFuture<'static, ()>>,
    /// When [`Tasks::run`] must next be called.
    pub deadline: Option<Instant>,
}

impl Tasks {
    /// Also makes the current thread keep the tasks that it spawns from now on.
    pub(crate) fn new() -> Tasks {
        rt::inject(&Executor);
        Tasks {
            futures: Vec::new(),
            deadline: None,
        }
    }

    /// Adopts the tasks that were just spawned, and polls all tasks until none can proceed.
    pub(crate) fn run(&mut self) {
        let waker = Waker::from(Arc::new(Executor));
        let context = &mut Context::from_waker(&waker);
        IS_WOKEN.set(true);
        while IS_WOKEN.take() {
            self.futures.extend(SPAWNED.take());
            DEADLINE.set(None);
            self.futures
                .retain_mut(|future| future.as_mut().poll(context).is_pending());
        }
        self.deadline = DEADLINE.take();
    }
}

struct Executor;

impl Wake for Executor {
    fn wake(self: Arc<Self>) {
        IS_WOKEN.set(true);
    }
}

impl rt::Runtime for Executor {
    fn spawn(&self, future: BoxFuture<'static, ()>) {
        SPAWNED.with_borrow_mut(|spawned| spawned.push(future));
        IS_WOKEN.set(true);
    }

    fn spawn_thread(&self, _: BoxFuture<'static, ()>) {}

    fn unblock(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        Box::pin(pending())
    }

    fn timer(&self, deadline: Instant) -> rt::BoxTimer {
        let mut has_yielded = false;
        Box::pin(poll_fn(move |context| {
            if clock::now() < deadline {
                DEADLINE.set(DEADLINE.get().into_iter().chain([deadline]).min());
            } else if has_yielded {
                return Poll::Ready(deadline);
            } else {
                context.waker().wake_by_ref();
            }
            has_yielded = true;
            Poll::Pending
        }))
    }
}
