//! Holds back input after the process has been suspended.
//!
//! A server that was frozen, for example during the migration of its virtual machine, resumes with
//! stale ACLs and with input that was sent after they changed. Whichever task runs first must not
//! process that input. The gate therefore closes by itself unless it is kept open, like a lease.

use event_listener::Event;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// A gate that is open until a deadline. It has no deadline until [`InputGate::open_until`] is
/// first called.
pub struct InputGate {
    created: Instant,
    /// The deadline, in milliseconds since `created`.
    deadline_ms: AtomicU64,
    opened: Event,
}

impl InputGate {
    pub(super) fn new() -> InputGate {
        InputGate {
            created: Instant::now(),
            deadline_ms: AtomicU64::new(u64::MAX),
            opened: Event::new(),
        }
    }

    /// Returns `true` if the deadline has passed at `now`.
    pub fn is_closed(&self, now: Instant) -> bool {
        self.to_ms(now) > self.deadline_ms.load(Ordering::Acquire)
    }

    /// Sets the deadline, and resumes the tasks that are waiting.
    pub fn open_until(&self, deadline: Instant) {
        self.deadline_ms
            .store(self.to_ms(deadline), Ordering::Release);
        self.opened.notify(usize::MAX);
    }

    /// Waits until the gate is open.
    pub async fn wait(&self) {
        while self.is_closed(Instant::now()) {
            let opened = self.opened.listen();
            if self.is_closed(Instant::now()) {
                opened.await;
            }
        }
    }

    fn to_ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.created).as_millis() as u64
    }
}
