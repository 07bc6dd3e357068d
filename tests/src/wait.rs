//! Waits for conditions that cannot be awaited, by checking them again and again until a deadline. Each pause is
//! short.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The default limit of every wait. It is far longer than anything takes on a busy machine, so only a bug reaches
/// it. It is shorter than the hub's idle timeouts of 60 s, which must not end a wait in place of the expected event.
pub const PATIENCE: Duration = Duration::from_secs(45);

thread_local! {
    static LIMIT: Cell<Duration> = const { Cell::new(PATIENCE) };
}

/// Returns the limit of [`until`], and of new sockets, on this thread.
pub fn patience() -> Duration {
    LIMIT.get()
}

/// Raises [`patience`] on this thread, for a test that waits for many seconds of the hub's CPU time.
pub fn allow_long_operations() {
    LIMIT.set(7 * PATIENCE);
}

/// Waits until the closure returns a value. Panics at the default limit, and names what it waited for.
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    within(patience(), look).unwrap_or_else(|| panic!("waited {:?} for {what}", patience()))
}

/// Waits until the closure returns a value, or until the limit.
pub fn within<T>(limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50));
    }
}
