//! Fits the CPU-bound tests to the machine and the build.
//!
//! Most tests wait for other processes, so more tests run at once than a small machine has cores.

use std::sync::{Condvar, Mutex, PoisonError};

static RESERVED_CORES: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// Blocks until a core is free of other CPU-bound tests, and reserves it until this thread ends.
/// Call this on the test's own thread. Further calls have no effect.
pub fn reserve_core() {
    thread_local!(static RESERVATION: Reservation = Reservation::acquire());
    RESERVATION.with(|_| ());
}

/// Returns the size of a flood: `count` in an optimized build, and a tenth of it in a debug build,
/// where each operation takes about ten times as long.
pub const fn scaled(count: usize) -> usize {
    if cfg!(debug_assertions) {
        count.div_ceil(10)
    } else {
        count
    }
}

struct Reservation;

impl Reservation {
    fn acquire() -> Reservation {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let reserved = RESERVED_CORES
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut reserved = RELEASED
            .wait_while(reserved, |reserved| *reserved >= cores)
            .unwrap_or_else(PoisonError::into_inner);
        *reserved += 1;
        Reservation
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *RESERVED_CORES
            .lock()
            .unwrap_or_else(PoisonError::into_inner) -= 1;
        RELEASED.notify_one();
    }
}
