//! Decides whether a panic fails one connection or exits the process.
//!
//! A panic inside [`isolate`] or [`isolate_task`] fails one connection or request. Any other panic
//! exits the process, so that the service manager can restart it. Such a panic may have killed the
//! task that writes output, runs timers or enforces ACLs, and the server must not keep accepting
//! clients without it.

use crate::logging;
use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::{self, AssertUnwindSafe};
use std::task::Poll;
use std::time::Duration;
use std::{process, thread};

/// How long a fatal panic waits for the log to flush. A limit is needed because the panicking
/// thread may be one of the logger's own, in which case the flush cannot complete.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    static IS_ISOLATED: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook. For a panic that is not isolated, the hook calls the previous hook and
/// then exits with status 1.
pub fn install() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if IS_ISOLATED.get() {
            return report(info);
        }

        let _ = thread::Builder::new().spawn(|| {
            thread::sleep(LOG_TIMEOUT);
            process::exit(1);
        });
        report(info);
        log::error!("a background task failed; exiting");
        logging::finish();
        process::exit(1);
    }));
}

/// Runs `work`, and returns `None` if it panics.
pub fn isolate<T>(work: impl FnOnce() -> T) -> Option<T> {
    let was_isolated = IS_ISOLATED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_ISOLATED.set(was_isolated);
    result.ok()
}

/// Wraps a future so that a panic completes it with the default output. The future must release its
/// resources on drop.
pub fn isolate_task<T: Default>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    let mut future = Box::pin(future);
    poll_fn(move |context| {
        isolate(|| future.as_mut().poll(context)).unwrap_or_else(|| Poll::Ready(T::default()))
    })
}
