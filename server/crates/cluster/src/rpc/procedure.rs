//! Remote procedures that the layers above the cluster define.

use super::PeerRequest;
use super::responses::{self, CallHandler};
use crate::view::{ClusterView, into_remote_servers};
use futures::channel::oneshot;
use futures::future::join_all;
use hubbub_hub::{Now, TurnContext};
use hubbub_net::writer::Writer;
use hubbub_runtime::rt;
use hubbub_services::{GatherRequest, GatherTargets, ReplyTo};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// A procedure that every server offers to its peers. It returns whether it has succeeded.
pub struct Rpc {
    name: &'static str,
    cluster: Arc<ClusterView>,
    writer: Arc<Writer>,
}

impl Rpc {
    /// Creates a handle to the procedure that all servers know as `name`.
    pub fn new(name: &'static str, cluster: &Arc<ClusterView>, writer: &Arc<Writer>) -> Rpc {
        Rpc {
            name,
            cluster: cluster.clone(),
            writer: writer.clone(),
        }
    }

    /// Starts serving the procedure. `handler` is called for each request in order, and must not
    /// block.
    pub fn serve<T: DeserializeOwned, F: Future<Output = bool> + Send + 'static>(
        &self,
        handler: impl Fn(T, &mut TurnContext) -> F + Send + Sync + 'static,
    ) {
        let responder = self.writer.clone();
        let serve: CallHandler = Box::new(move |peer, id, argument, turn| {
            let Ok(argument) = serde_json::from_str(argument) else {
                return;
            };
            let response = handler(argument, turn);
            let writer = responder.clone();
            rt::spawn(async move {
                let response = response.await.to_string();
                let mut turn = TurnContext::new(Now::read());
                responses::send(&peer, id, Ok(&response), &mut turn);
                let _ = writer.submit(turn);
            });
        });
        let procedures = &self.cluster.peers.procedures;
        procedures.write().insert(self.name, serve);
    }

    /// Sends a request at once to the peer whose origin is `to`. The future resolves to `None` if
    /// that peer is not linked, disconnects or times out.
    pub fn call<T: Serialize>(
        &self,
        to: Arc<str>,
        argument: T,
        timeout: Duration,
    ) -> impl Future<Output = Option<bool>> + Send + use<T> {
        let (sender, response) = oneshot::channel();
        let mut peers = self.cluster.peers.all();
        peers.retain(|peer| peer.origin == to);
        if !peers.is_empty() {
            let argument = serde_json::to_string(&argument).expect("arguments serialize to JSON");
            let request = GatherRequest {
                query: &PeerRequest::Call(self.name.to_owned(), argument).to_json(),
                targets: GatherTargets {
                    servers: into_remote_servers(peers),
                    ..GatherTargets::default()
                },
                timeout,
                reply_to: ReplyTo::Nobody,
                on_complete: Box::new(|mut gathered| {
                    let _ = sender.send(gathered.responses.pop());
                    Ok(None)
                }),
            };
            let mut turn = TurnContext::new(Now::read());
            let services = &self.cluster.peers.services;
            services.scatter_gather(request, &mut turn);
            let _ = self.writer.submit(turn);
        }
        async { response.await.ok()??.ok()?.parse().ok() }
    }

    /// Calls the procedure on all linked peers, and waits for each like [`Rpc::call`]. Returns
    /// `false` if any of them reports a failure.
    pub async fn call_all(&self, argument: &(impl Serialize + Sync), timeout: Duration) -> bool {
        let origins = self.cluster.peers.origins().into_iter();
        let calls = origins.map(|to| self.call(to, argument, timeout));
        !join_all(calls).await.contains(&Some(false))
    }
}
