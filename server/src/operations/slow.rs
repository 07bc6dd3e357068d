//! Slow work for one client, done by the worker pool while the client's next commands wait. Passwords are hashed this way.

use super::context::{Result, Server};
use crate::services::pool::{Ticket, Turn};
use crate::supervisor;
use hubbub_hub::Client;
use parking_lot::Mutex;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// Work that somebody waits for. Dropping it cancels the work.
pub struct Slow<T> {
    result: Arc<Mutex<Option<T>>>,
    _ticket: Ticket,
}

impl<T: Send + 'static> Slow<T> {
    /// Has something done. The clients of one address take turns with all others.
    pub fn start(
        server: &Server,
        client: &Arc<Client>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Slow<T>> {
        /// Far from the numbers of requests.
        static NEXT: AtomicU64 = AtomicU64::new(1 << 63);
        let caller = foldhash::fast::FixedState::default().hash_one(client.ip());
        let turn = Turn { caller: caller | 1 << 63, is_long: true };
        let result = Arc::<Mutex<Option<T>>>::default();
        let (done, waiting) = (result.clone(), client.clone());
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        client.pending_commands.fetch_add(1, Ordering::AcqRel);
        let submitted = server.services.pool.submit(turn, id, move |_| {
            match supervisor::isolate(work) {
                Some(value) => *done.lock() = Some(value),
                // No result will come, so end the connection that waits for it.
                None => waiting.outbox.fail(),
            }
            waiting.pending_commands.fetch_sub(1, Ordering::AcqRel);
            waiting.task.wake();
            Ok(String::new())
        });
        if submitted.is_err() {
            client.pending_commands.fetch_sub(1, Ordering::AcqRel);
        }
        Ok(Slow { result, _ticket: submitted? })
    }

    /// The result, once it is there.
    pub fn take(&self) -> Option<T> {
        self.result.lock().take()
    }
}
