//! Waits for conditions that cannot be awaited, by checking them again and again until a deadline. Each pause is
//! short.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The default limit of every wait. It is far longer than anything takes on a busy machine, so only a bug reaches
/// it. It is shorter than the hub's idle timeouts of 60 s, which must not end a wait in place of the expected event.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(45);

thread_local! {
    static THREAD_TIMEOUT: Cell<Duration> = const { Cell::new(DEFAULT_TIMEOUT) };
}

/// Returns the limit of [`until`], and of new sockets, on this thread.
pub fn current_timeout() -> Duration {
    THREAD_TIMEOUT.get()
}

/// Raises [`current_timeout`] on this thread, for a test that waits for many seconds of the hub's CPU time.
pub fn allow_long_operations() {
    THREAD_TIMEOUT.set(7 * DEFAULT_TIMEOUT);
}

/// Waits until the closure returns a value. Panics at the default limit, and names what it waited for.
pub fn until<T>(description: &str, poll: impl FnMut() -> Option<T>) -> T {
    within(current_timeout(), poll).unwrap_or_else(|| panic!("waited {:?} for {description}", current_timeout()))
}

/// Waits until the closure returns a value, or until the limit.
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
