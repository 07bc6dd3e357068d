//! A fair semaphore per tenant for *bulk reads*: replays, and commands that return stored messages.
//!
//! A bulk read holds megabytes until its client has received them. A tenant's further reads wait
//! before they allocate anything, so clients that stop reading delay only their own tenant.

use futures::channel::oneshot;
use hubbub_broker::Client;
use hubbub_net::rt;
use hubbub_shared::protocol::limits::{MAX_BULK_READS, MEMORY_PER_BULK_READ};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// A read ends once its client has at most this many bytes left to receive.
const MAX_UNSENT_BYTES: usize = 16 << 10;
/// The interval at which the output of a finished read is checked.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A tenant's ID, and a number that orders its reads.
type ReadKey = (u64, u64);

/// The running and waiting bulk reads of one server.
pub(crate) struct ReadQueue {
    /// The number of reads that one tenant may run at once.
    concurrency: usize,
    /// A waiting read has a sender, which is dropped when the read may start.
    reads: Mutex<BTreeMap<ReadKey, Option<oneshot::Sender<()>>>>,
}

impl ReadQueue {
    /// Creates the queue of a server that may use `max_memory` bytes.
    pub(crate) fn new(max_memory: usize) -> ReadQueue {
        ReadQueue {
            concurrency: (max_memory / MEMORY_PER_BULK_READ).clamp(1, MAX_BULK_READS),
            reads: Mutex::default(),
        }
    }

    /// Adds a read behind the others of the client's tenant, and waits until it may start.
    pub(crate) async fn enter(self: &Arc<Self>, client: &Arc<Client>) -> ReadTicket {
        let (sender, started) = oneshot::channel();
        let ticket = ReadTicket {
            queue: self.clone(),
            client: client.clone(),
            key: self.push(client.tenant().id, sender),
        };
        let _ = started.await;
        ticket
    }

    fn push(&self, tenant: u64, sender: oneshot::Sender<()>) -> ReadKey {
        let mut reads = self.reads.lock();
        let last = reads.range(keys_of(tenant)).next_back();
        let key = (tenant, last.map_or(0, |((_, number), _)| number + 1));
        let must_wait = reads
            .range(keys_of(tenant))
            .nth(self.concurrency - 1)
            .is_some();
        reads.insert(key, must_wait.then_some(sender));
        key
    }

    fn leave(&self, key: ReadKey) {
        let mut reads = self.reads.lock();
        reads.remove(&key);
        for (_, waiting) in reads.range_mut(keys_of(key.0)).take(self.concurrency) {
            *waiting = None;
        }
    }
}

/// A place in the [`ReadQueue`]. It is released when the ticket has been dropped and the client has
/// received its output.
pub(crate) struct ReadTicket {
    queue: Arc<ReadQueue>,
    client: Arc<Client>,
    key: ReadKey,
}

impl Drop for ReadTicket {
    fn drop(&mut self) {
        let queue = self.queue.clone();
        let client = self.client.clone();
        let key = self.key;
        rt::spawn(async move {
            while !client.is_closed() && client.unsent_bytes() > MAX_UNSENT_BYTES {
                rt::sleep(DRAIN_CHECK_INTERVAL).await;
            }
            queue.leave(key);
        });
    }
}

fn keys_of(tenant: u64) -> RangeInclusive<ReadKey> {
    (tenant, 0)..=(tenant, u64::MAX)
}
