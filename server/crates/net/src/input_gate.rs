//! Holds back input after the process has been suspended.
//!
//! A server that was frozen, for example during the migration of its virtual machine, resumes with
//! stale ACLs and with input that was sent after they changed. Whichever task runs first must not
//! process that input. The gate therefore closes by itself unless it is kept open, like a lease.
//!
//! It uses the wall clock, because the monotonic clock stops while the machine is suspended. If the
//! wall clock is set forward, the gate closes until it is next renewed.

use event_listener::Event;
use hubbub_shared::clock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// A gate that is open until a deadline. It has no deadline until [`InputGate::open_until`] is
/// first called.
pub struct InputGate {
    /// The deadline, in Unix milliseconds.
    deadline_ms: AtomicU64,
    opened: Event,
}

impl InputGate {
    pub(super) fn new() -> InputGate {
        InputGate {
            deadline_ms: AtomicU64::new(u64::MAX),
            opened: Event::new(),
        }
    }

    /// Returns `true` if the deadline has passed at `now`.
    pub fn is_closed(&self, now: SystemTime) -> bool {
        unix_ms(now) > self.deadline_ms.load(Ordering::Acquire)
    }

    /// Sets the deadline, and resumes the tasks that are waiting.
    pub fn open_until(&self, deadline: SystemTime) {
        self.deadline_ms.store(unix_ms(deadline), Ordering::Release);
        self.opened.notify(usize::MAX);
    }

    /// Waits until the gate is open.
    pub async fn wait(&self) {
        while self.is_closed(clock::wall()) {
            let opened = self.opened.listen();
            if self.is_closed(clock::wall()) {
                opened.await;
            }
        }
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    elapsed.as_millis() as u64
}
