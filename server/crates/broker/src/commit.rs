//! Tells a publisher whether all the commits that its batch needs have succeeded.
//!
//! One batch may be committed several times: to the history, as the jobs of consumer groups and
//! routes, and to MQTT sessions. Each of these writes holds a clone of the batch's [`CommitStatus`]
//! until it has been committed or has failed. Like a wait group, the commit status is complete when
//! its last clone is dropped.

use hubbub_shared::protocol::error::ProtocolError;
use std::any::Any;
use std::sync::{Arc, OnceLock};

/// The first failure among the commits of a batch. Clones share it.
#[derive(Clone, Default)]
pub struct CommitStatus(Arc<Shared>);

#[derive(Default)]
struct Shared {
    failure: OnceLock<ProtocolError>,
    callback: Option<Box<dyn CommitCallback>>,
}

/// The work that follows all the commits of a batch.
pub trait CommitCallback: Any + Send + Sync {
    /// Receives the first failure, if there was one.
    ///
    /// It runs on the thread that drops the last clone of the commit status, which may hold any
    /// lock. It must therefore only pass the result on, for example to a channel or a write buffer.
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>);
}

impl CommitStatus {
    /// Creates a commit status that calls `callback` when it is complete.
    pub fn with_callback(callback: impl CommitCallback) -> CommitStatus {
        CommitStatus(Arc::new(Shared {
            failure: OnceLock::new(),
            callback: Some(Box::new(callback)),
        }))
    }

    /// Returns the callback if it is a `T`. A write can thus find out what would follow it, and do
    /// that in its own transaction instead, as MQTT does with the packet IDs of QoS 2.
    pub fn downcast_callback<T: CommitCallback>(&self) -> Option<&T> {
        let callback: &dyn Any = self.0.callback.as_deref()?;
        callback.downcast_ref()
    }

    /// Returns the first failure so far. It is final once the publisher has no
    /// [`PendingCommand`](crate::PendingCommand).
    pub fn failure(&self) -> Option<&ProtocolError> {
        self.0.failure.get()
    }

    /// Records a failed commit, unless another has failed before.
    pub fn fail(&self, error: &ProtocolError) {
        self.0.failure.get_or_init(|| error.clone());
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback.complete(self.failure.get());
        }
    }
}
