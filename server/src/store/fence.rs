//! Keeps pipelined writes in order across failures, as Kafka's idempotent producer does.

use hubbub_shared::refusal::Refusal;
use std::sync::{Arc, OnceLock};

/// Shared by the jobs of one pipeline. Once one of them fails, the writer refuses all later ones, so that none overtakes
/// its retry.
#[derive(Debug, Clone, Default)]
pub struct Fence(Arc<OnceLock<Refusal>>);

impl Fence {
    /// Records that a job has failed.
    pub(super) fn close(&self, refusal: &Refusal) {
        self.0.get_or_init(|| refusal.clone());
    }

    /// Returns the first failure, if there was one.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.0.get().cloned()
    }
}
