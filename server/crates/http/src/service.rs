//! The hyper service that passes a connection's requests to its session, one at a time.

use super::response::Response;
use super::session::completion::ResponseTask;
use super::session::{HttpSession, Successor};
use super::transport::SharedSocket;
use futures::SinkExt;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::lock::{Mutex, OwnedMutexGuard};
use hubbub_net::rt;
use hyper::body::{Body, Incoming};
use std::convert::Infallible;
use std::sync::Arc;

/// The number of pipelined requests in a batch. To keep pipelining fast, only the first request of
/// each batch waits until the messages that it published have been flushed to subscribers.
const PIPELINE_BATCH: usize = 32;

/// Work that a handler leaves to its connection, besides sending the response.
pub(super) enum FollowUp {
    /// Runs a task while the body is sent. The next request waits for the session's lock.
    Complete(OwnedMutexGuard<HttpSession>, ResponseTask),
    /// Passes the connection to another protocol.
    Switch(Successor),
}

/// The hyper service of one connection.
pub(super) struct HttpService(Arc<Handler>);

struct Handler {
    session: Arc<Mutex<HttpSession>>,
    socket: Arc<SharedSocket>,
    /// A rendezvous channel, so a follow-up is received before hyper gets its response and finishes.
    follow_ups: mpsc::Sender<FollowUp>,
    /// Whether the connection serves only redirects and ACME challenges.
    is_redirecting: bool,
}

impl HttpService {
    /// Returns the service and the receiver of its follow-ups, which must be polled with hyper.
    pub(super) fn new(
        session: HttpSession,
        is_redirecting: bool,
    ) -> (HttpService, mpsc::Receiver<FollowUp>) {
        let (follow_ups, receiver) = mpsc::channel(0);
        let handler = Handler {
            socket: session.socket.clone(),
            session: Arc::new(Mutex::new(session)),
            follow_ups,
            is_redirecting,
        };
        (HttpService(Arc::new(handler)), receiver)
    }
}

impl hyper::service::Service<hyper::Request<Incoming>> for HttpService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn call(&self, request: hyper::Request<Incoming>) -> Self::Future {
        // hyper reads the body before it polls the future.
        let pipeline_index = self.0.socket.activity.lock().begin_request();
        Box::pin(self.0.clone().respond(request, pipeline_index))
    }
}

impl Handler {
    /// Answers a request. `pipeline_index` is the number of requests before it in the same read.
    async fn respond(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
        pipeline_index: usize,
    ) -> Result<Response, Infallible> {
        if pipeline_index > 0 {
            // A single read may contain a thousand pipelined requests, so let other connections run
            // between them.
            rt::acquire_time_slice().await;
        }
        let mut session = self.session.clone().lock_owned().await;
        if self.is_redirecting {
            let (head, _body) = request.into_parts();
            return Ok(Box::pin(session.redirect_or_answer_challenge(&head)).await);
        }
        session.is_batched = !pipeline_index.is_multiple_of(PIPELINE_BATCH);
        let response = session.handle(request).await;
        self.socket.activity.lock().is_streaming = response.size_hint().exact().is_none();

        if let Some(task) = session.completion.take() {
            self.send(FollowUp::Complete(session, task)).await;
        } else if let Some(successor) = session.successor.take() {
            self.send(FollowUp::Switch(successor)).await;
        } else if pipeline_index == 0 && session.count_request() {
            // Other connections are active, so let them run before responding. Otherwise this
            // client's next request would interrupt them, which costs a context switch.
            rt::yield_now().await;
        }
        Ok(response)
    }

    async fn send(&self, follow_up: FollowUp) {
        // The receiver is dropped after a switch.
        let _ = self.follow_ups.clone().send(follow_up).await;
    }
}
