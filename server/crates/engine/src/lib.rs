//! The typed, asynchronous interface to durable state, independent of client connections.

mod acl_sync;
pub mod attachments;
pub mod channel_sync;
pub mod conversations;
mod follower;
pub mod history;
mod inbox;
mod queue;
pub mod schedules;
mod tail;

pub use acl_sync::AclSync;
pub use follower::{Follower, Poller, RefreshTrigger};
pub use hubbub_cluster::peers::hints::Hint;
pub use hubbub_cluster::rpc::{Procedure, Rpc};
pub use hubbub_persistence::{ALL_CHANNELS, CommitHook, WriteOp};
pub use inbox::Inboxes;
pub use queue::group_job::{Envelope, GroupJob, JobFailure};
pub use queue::{ClaimOutcome, Consumer, Queue};
pub use tail::{await_commits, follow_commits};

use hubbub_cluster::peers::hints::Hints;
use hubbub_net::writer::Writer;
use hubbub_persistence::Store;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which caches and queue consumers poll the database. Changes are normally signaled
/// immediately by an invalidation hint (a best-effort notification), but a hint can be lost.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A cheaply cloneable handle to the database shared by all servers of the hub.
///
/// All methods fail with `storage` if the database is unavailable.
#[derive(Clone)]
pub struct Engine {
    /// Runs transactions and queries.
    pub store: Arc<Store>,
    /// Distributes invalidation hints, which signal that something in the database has changed,
    /// within this server and to peers.
    pub hints: Arc<Hints>,
}

/// Runs the callbacks of completed database operations on the executor until the store is closed.
pub async fn run_store_callbacks(store: Arc<Store>, writer: Arc<Writer>) {
    while let Some(callbacks) = store.next_callbacks().await {
        let mut turn = writer.turn();
        for callback in callbacks {
            turn.yield_if_needed().await;
            callback(&writer.hub, &mut turn);
        }
        turn.finish().await;
    }
}
