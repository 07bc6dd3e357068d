//! Polling with a deadline, for conditions that offer no notification.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The default timeout of every wait in the tests.
///
/// It is long enough that only a bug makes it expire, even on a busy machine. It is shorter than
/// the hub's 60 s idle timeouts, so that an idle disconnect cannot be mistaken for the expected
/// event.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(45);

thread_local! {
    static THREAD_TIMEOUT: Cell<Duration> = const { Cell::new(DEFAULT_TIMEOUT) };
}

/// Returns this thread's timeout for [`until`], for the output of programs and for new sockets.
pub fn current_timeout() -> Duration {
    THREAD_TIMEOUT.get()
}

/// Raises [`current_timeout`] on this thread, for a test that needs many seconds of CPU
/// time, and [reserves a core](crate::load::reserve_core).
pub fn allow_long_operations() {
    crate::load::reserve_core();
    THREAD_TIMEOUT.set(7 * DEFAULT_TIMEOUT);
}

/// Calls `poll` until it returns a value. Panics with `description` after [`current_timeout`].
pub fn until<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    within(current_timeout(), poll)
        .unwrap_or_else(|| panic!("waited {:?} for {description}", current_timeout()))
}

/// Calls `poll` until it returns a value. Returns `None` after `timeout`.
pub fn within<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    let mut backoff = Duration::from_millis(1);
    loop {
        if let Some(value) = poll() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(backoff);
        backoff = (backoff * 2).min(Duration::from_millis(50));
    }
}
