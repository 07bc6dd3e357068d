//! A cluster-wide barrier.

use futures::future::FutureExt;
use hubbub_cluster::ClusterView;
use hubbub_cluster::rpc::Rpc;
use hubbub_net::writer::Writer;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// A cluster-wide barrier: each peer performs a step, such as flushing its write-behind buffer, and
/// acknowledges it.
pub struct Barrier(Arc<Rpc>, Arc<ClusterView>);

impl Barrier {
    /// Starts serving barrier requests from peers. Each request is acknowledged once `step`
    /// completes. `name` identifies this barrier in the messages between servers.
    pub fn start<F: Future + Send + 'static>(
        name: &'static str,
        cluster: &Arc<ClusterView>,
        writer: &Arc<Writer>,
        step: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<Barrier> {
        Arc::new(Barrier(
            Rpc::start(name, cluster, writer, move |(), _| step().map(|_| true)),
            cluster.clone(),
        ))
    }

    /// Returns `true` if the cluster has members to which this server has no link.
    pub(super) fn has_unreachable_peers(&self) -> bool {
        !self.1.all_targets().missing.is_empty()
    }

    /// Asks every connected peer to perform the step. Waits until each has done so or disconnected,
    /// but at most for `timeout`.
    pub async fn wait(&self, timeout: Duration) {
        self.0.call_all(&(), timeout).await;
    }
}
