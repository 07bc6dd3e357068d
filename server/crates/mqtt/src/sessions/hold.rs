//! Delays a publisher's `PUBACK` or `PUBREC` until every persistent session's copy of the message
//! has been stored or delivered.
//!
//! Each copy has an [`AckHold`], which is released when the copy is committed or its subscriber
//! acknowledges it. If a hold expires, or is dropped without being released, the publish fails. No
//! code path can therefore acknowledge a message while a copy exists only in memory.

use hubbub_broker::PendingCommand;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// The party waiting for the holds of one batch. It is dropped when the last hold is released or
/// fails.
pub(crate) enum AckWaiter {
    /// The publisher's connection.
    Publisher(PendingCommand),
    /// The task that relays or redelivers the batch. It receives `()` on failure.
    Task(async_channel::Sender<()>),
}

/// A guard that delays the acknowledgment of a batch.
///
/// Any clone can release it. Dropping the last clone of an unreleased hold fails the batch.
#[derive(Clone)]
pub(crate) struct AckHold(Arc<HoldShared>);

struct HoldShared {
    waiter: Mutex<Option<Arc<AckWaiter>>>,
    deadline: Instant,
}

impl AckHold {
    /// Creates a hold. `deadline` bounds the wait during a database outage.
    pub(crate) fn new(waiter: &Arc<AckWaiter>, deadline: Instant) -> AckHold {
        AckHold(Arc::new(HoldShared {
            waiter: Mutex::new(Some(waiter.clone())),
            deadline,
        }))
    }

    /// Creates an independent hold on the same batch. Returns `None` if this one has been released
    /// or has failed.
    pub(crate) fn fork(&self) -> Option<AckHold> {
        let waiter = self.0.waiter.lock();
        Some(AckHold::new(waiter.as_ref()?, self.0.deadline))
    }

    /// Releases the hold, because the copy has been committed or acknowledged, or need not be
    /// delivered.
    pub(crate) fn release(&self) {
        self.0.waiter.lock().take();
    }

    /// Returns `true` if the deadline has passed. In that case, also fails the batch unless the
    /// hold was released.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let is_due = self.0.deadline <= now;
        if is_due {
            self.0.fail();
        }
        is_due
    }
}

impl HoldShared {
    fn fail(&self) {
        let Some(waiter) = self.waiter.lock().take() else {
            return;
        };
        match &*waiter {
            AckWaiter::Publisher(pending) => pending.fail(&ProtocolError::new(
                Code::Storage,
                "a persistent session could not store the message",
            )),
            AckWaiter::Task(failures) => drop(failures.try_send(())),
        }
    }
}

impl Drop for HoldShared {
    fn drop(&mut self) {
        self.fail();
    }
}
