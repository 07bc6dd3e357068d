//! Simple RPCs to peers, and a cluster-wide barrier built on them.

use futures::channel::oneshot;
use futures::future::{Either, FutureExt, join_all, select};
use hubbub_cluster::ClusterView;
use hubbub_hub::{Now, TurnContext};
use hubbub_net::writer::Writer;
use hubbub_runtime::rt;
use hubbub_shared::clock;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A cluster-wide barrier: each peer performs a step, such as flushing its write-behind buffer, and
/// acknowledges it.
pub struct Barrier(Arc<Rpc>);

impl Barrier {
    /// Starts serving barrier requests from peers. Each request is acknowledged once `step`
    /// completes. `name` identifies this barrier in the messages between servers.
    pub fn start<F: Future + Send + 'static>(
        name: &'static str,
        cluster: &Arc<ClusterView>,
        writer: &Arc<Writer>,
        step: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<Barrier> {
        Arc::new(Barrier(Rpc::start(name, cluster, writer, move |(), _| {
            step().map(|_| true)
        })))
    }

    /// Returns `true` if the cluster has members to which this server has no link.
    pub(super) fn has_unreachable_peers(&self) -> bool {
        !self.0.cluster.all_targets().missing.is_empty()
    }

    /// Asks every connected peer to perform the step. Waits until each has done so or disconnected,
    /// but at most for `timeout`.
    pub async fn wait(&self, timeout: Duration) {
        join_all(
            self.0
                .cluster
                .peers
                .origins()
                .into_iter()
                .map(|to| self.0.call(to, (), timeout)),
        )
        .await;
    }
}

#[derive(Serialize, Deserialize)]
enum RpcMessage<T> {
    Request(u64, T),
    Reply(u64, bool),
}

/// The client and server side of an RPC whose response is a boolean.
pub struct Rpc {
    /// Identifies this RPC in the messages between servers.
    name: &'static str,
    cluster: Arc<ClusterView>,
    writer: Arc<Writer>,
    next_id: AtomicU64,
    pending: Mutex<HashMap<u64, oneshot::Sender<bool>>>,
}

impl Rpc {
    /// Starts serving requests from peers. `handler` is called for each request in order and must
    /// not block. It receives the context of the current turn (one scheduling slice of a
    /// connection).
    pub fn start<T: DeserializeOwned, F: Future<Output = bool> + Send + 'static>(
        name: &'static str,
        cluster: &Arc<ClusterView>,
        writer: &Arc<Writer>,
        handler: impl Fn(T, &mut TurnContext) -> F + Send + Sync + 'static,
    ) -> Arc<Rpc> {
        let rpc = Arc::new(Rpc {
            name,
            cluster: cluster.clone(),
            writer: writer.clone(),
            next_id: AtomicU64::new(0),
            pending: Mutex::default(),
        });
        let this = rpc.clone();
        cluster
            .peers
            .on_protocol_message(name, move |from, message, turn| match message {
                RpcMessage::Request(id, request) => {
                    let this = this.clone();
                    let from = from.clone();
                    let reply = handler(request, turn);
                    rt::spawn(async move {
                        this.send(&from, &RpcMessage::<()>::Reply(id, reply.await))
                    });
                }
                RpcMessage::Reply(id, is_ok) => {
                    if let Some(reply) = this.pending.lock().remove(&id) {
                        let _ = reply.send(is_ok);
                    }
                }
            });
        rpc
    }

    /// Sends a request immediately to the peer `to`, which is identified by its origin (a name that
    /// is unique to each start of a server).
    ///
    /// The future resolves to the response. It resolves to `None` if the peer disconnects or the
    /// request times out.
    pub fn call(
        self: &Arc<Self>,
        to: Arc<str>,
        request: impl Serialize,
        timeout: Duration,
    ) -> impl Future<Output = Option<bool>> + Send + 'static {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let deadline = clock::now() + timeout;
        let (sender, reply) = oneshot::channel();
        self.pending.lock().insert(id, sender);
        self.send(&to, &RpcMessage::Request(id, request));
        self.clone().await_reply(id, to, reply, deadline)
    }

    async fn await_reply(
        self: Arc<Self>,
        id: u64,
        from: Arc<str>,
        mut reply: oneshot::Receiver<bool>,
        deadline: Instant,
    ) -> Option<bool> {
        let peers = &self.cluster.peers;
        loop {
            let changed = peers.changed.listen();
            if !peers.is_linked(&from) {
                break;
            }
            match rt::timeout_at(deadline, select(&mut reply, changed)).await {
                Some(Either::Left((response, _))) => return response.ok(),
                Some(Either::Right(_)) => {}
                None => break,
            }
        }
        self.pending.lock().remove(&id);
        None
    }

    fn send(&self, to: &str, message: &RpcMessage<impl Serialize>) {
        let mut turn = TurnContext::new(Now::read());
        self.cluster
            .peers
            .send_protocol_message(to, self.name, message, &mut turn);
        let _ = self.writer.submit(turn);
    }
}
