//! Decides when a publisher gets `PUBACK` or `PUBREC` for the copies of its messages in persistent sessions.
//!
//! Each copy has a [`AckHold`], which is released when the copy is committed, or its subscriber has acknowledged it. A hold that
//! ends in any other way refuses the publisher. So no path can acknowledge a copy that exists only in memory.

use hubbub_hub::PendingCommand;
use hubbub_shared::refusal::{Code, ProtocolError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// Waits for the holds of one run. It is dropped when the last of them has ended.
pub enum AckWaiter {
    /// The publisher's connection.
    Publisher(PendingCommand),
    /// The task that relays or redelivers the run. It receives an item for a refusal.
    Task(async_channel::Sender<()>),
}

/// Delays the acknowledgement of a run. Any clone can release it. Dropping the last one without that refuses the run.
#[derive(Clone)]
pub struct AckHold(Arc<Shared>);

struct Shared {
    waiter: Mutex<Option<Arc<AckWaiter>>>,
    deadline: Instant,
}

impl AckHold {
    /// Creates a hold that may wait until `deadline` while the database fails.
    pub fn new(waiter: &Arc<AckWaiter>, deadline: Instant) -> AckHold {
        AckHold(Arc::new(Shared { waiter: Mutex::new(Some(waiter.clone())), deadline }))
    }

    /// Creates a separate hold on the same run, unless this one has ended.
    pub fn fork(&self) -> Option<AckHold> {
        self.0.waiter.lock().as_ref().map(|waiter| AckHold::new(waiter, self.0.deadline))
    }

    /// Records that the copy is committed or acknowledged, or that its session has no claim to it.
    pub fn release(&self) {
        self.0.waiter.lock().take();
    }

    /// Refuses the run if the hold is not released by its deadline. Returns whether that has passed.
    pub fn expire(&self, now: Instant) -> bool {
        let is_due = self.0.deadline <= now;
        if is_due {
            self.0.fail();
        }
        is_due
    }
}

impl Shared {
    fn fail(&self) {
        let Some(waiter) = self.waiter.lock().take() else { return };
        match &*waiter {
            AckWaiter::Publisher(pending) => {
                pending.fail(&ProtocolError::new(Code::Storage, "a persistent session could not store the message"))
            }
            AckWaiter::Task(failures) => drop(failures.try_send(())),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.fail();
    }
}
