//! Remote procedure calls between servers.
//!
//! A feature declares a [`Procedure`], registers its handler with [`Rpc::serve`] on every server,
//! and calls it with [`Rpc::call`] or [`Rpc::gather`]. Arguments and results travel as JSON over the
//! link, in order with all other frames.

use crate::link::frame::{self, CallFrame};
use crate::peers::peer::Peer;
use crate::peers::{CONGESTION_BACKOFF, ROW_COST};
use crate::view::ClusterView;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, join_all};
use hubbub_broker::{Remote, TurnContext};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, HashMap};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Decoding a result of more than this many bytes takes long enough to need a time slice.
const LARGE_RESULT_BYTES: usize = 32 << 10;
/// The length of a slice from [`rt::acquire_time_slice`]. Short bulk calls share one, because a busy
/// server grants only a few per second to each task.
const TIME_SLICE: Duration = Duration::from_millis(1);

type Result<T> = std::result::Result<T, ProtocolError>;

/// The name and signature of a procedure that takes an `A` and returns an `R`.
pub struct Procedure<A, R> {
    name: &'static str,
    is_bulk: bool,
    signature: PhantomData<fn(A) -> R>,
}

impl<A, R> Procedure<A, R> {
    /// Declares a procedure with a small result. Its handler starts before the next frame of the
    /// link is processed, and runs to completion.
    pub const fn new(name: &'static str) -> Self {
        Procedure {
            name,
            is_bulk: false,
            signature: PhantomData,
        }
    }

    /// Declares a read whose result may be large.
    ///
    /// The bulk calls of one peer run one at a time, and wait while the link is congested, so that
    /// they never crowd out messages. A call is canceled when its caller times out.
    pub const fn bulk(name: &'static str) -> Self {
        Procedure {
            is_bulk: true,
            ..Procedure::new(name)
        }
    }
}

/// The servers that a call is meant for.
#[derive(Default)]
pub struct Targets {
    /// The targets to which this server has a link.
    pub peers: Vec<Arc<Peer>>,
    /// The names of the targets without a link.
    pub missing: Vec<String>,
}

impl From<Vec<Arc<Peer>>> for Targets {
    fn from(peers: Vec<Arc<Peer>>) -> Targets {
        let missing = Vec::new();
        Targets { peers, missing }
    }
}

/// The outcome of [`Rpc::gather`].
pub struct Responses<R> {
    /// The result of each peer that has succeeded.
    pub results: Vec<R>,
    /// The origins of those peers.
    pub origins: Vec<Arc<str>>,
    /// The error of a peer that has failed, if any has. It is `internal` for a result that cannot be
    /// decoded.
    pub error: Option<ProtocolError>,
    /// The sorted names of the targets that were unreachable, failed or timed out.
    pub missing: Vec<String>,
}

/// A handle for calling and serving procedures.
#[derive(Clone)]
pub struct Rpc {
    cluster: Arc<ClusterView>,
    writer: Arc<SocketWriter>,
}

impl Rpc {
    pub fn new(cluster: &Arc<ClusterView>, writer: &Arc<SocketWriter>) -> Rpc {
        Rpc {
            cluster: cluster.clone(),
            writer: writer.clone(),
        }
    }

    /// Registers the handler of a procedure. Call this before the first peer connects.
    ///
    /// # Panics
    /// If a procedure of the same name has a handler.
    pub fn serve<A, R, F>(
        &self,
        procedure: &Procedure<A, R>,
        handler: impl Fn(A) -> F + Send + Sync + 'static,
    ) where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        let handler = Handler {
            is_bulk: procedure.is_bulk,
            writer: Arc::downgrade(&self.writer),
            start: Box::new(move |argument| {
                let result = handler(decode(argument)?);
                Ok(async { Ok(encode(&result.await?)) }.boxed())
            }),
        };
        let mut handlers = self.cluster.peers.handlers.0.write();
        let name = procedure.name;
        let is_new = handlers.insert(name, handler).is_none();
        assert!(is_new, "two procedures are named {name}");
    }

    /// Calls a procedure on the peer whose origin is `to`. The call is sent at once.
    ///
    /// The future resolves to `None` if that peer is not linked, fails or times out.
    pub fn call<A: Serialize, R: DeserializeOwned>(
        &self,
        procedure: &Procedure<A, R>,
        argument: &A,
        to: &str,
        timeout: Duration,
    ) -> impl Future<Output = Option<R>> + use<A, R> {
        let mut peers = self.cluster.peers.all();
        peers.retain(|peer| *peer.origin == *to);
        let responses = self.gather(procedure, argument, peers.into(), timeout);
        async { responses.await.results.pop() }
    }

    /// Calls a procedure on all `targets`. The calls are sent at once.
    ///
    /// The future completes when each target has responded, disconnected or timed out.
    pub fn gather<A: Serialize, R: DeserializeOwned>(
        &self,
        procedure: &Procedure<A, R>,
        argument: &A,
        targets: Targets,
        timeout: Duration,
    ) -> impl Future<Output = Responses<R>> + use<A, R> {
        let Targets { peers, missing } = targets;
        let mut calls = Vec::new();
        if !peers.is_empty() {
            calls = self.send(procedure.name, &encode(argument), &peers, timeout);
        }

        async move {
            let mut responses = Responses {
                results: Vec::new(),
                origins: Vec::new(),
                error: None,
                missing,
            };
            let results = join_all(calls.into_iter().map(OutgoingCall::result)).await;
            for (peer, result) in peers.iter().zip(results) {
                match result.map(|json| decode(&json?)) {
                    Some(Ok(result)) => {
                        responses.results.push(result);
                        responses.origins.push(peer.origin.clone());
                    }
                    Some(Err(error)) => {
                        responses.error = Some(error);
                        responses.missing.push(peer.name.to_string());
                    }
                    None => responses.missing.push(peer.name.to_string()),
                }
            }
            responses.missing.sort();
            responses
        }
    }

    fn send(
        &self,
        procedure: &str,
        argument: &str,
        peers: &[Arc<Peer>],
        timeout: Duration,
    ) -> Vec<OutgoingCall> {
        let mut turn = self.writer.turn();
        let mut calls = Vec::new();
        for peer in peers {
            let call = OutgoingCall::new(peer, turn.now.instant + timeout);
            let frame = CallFrame {
                id: call.id,
                procedure,
                argument,
                timeout,
            };
            let remote: Arc<dyn Remote> = peer.clone();
            turn.write_to_peer(&remote, |out| frame::encode_call(&frame, out));
            calls.push(call);
        }
        calls
    }
}

/// The calls in progress on one link.
#[derive(Default)]
pub(crate) struct LinkCalls {
    next_id: AtomicU64,
    /// The calls of this server that await their result, by ID.
    outgoing: Mutex<BTreeMap<u64, oneshot::Sender<Result<String>>>>,
    /// Held by the peer's bulk call that is being served. It counts the time that those calls have
    /// taken since one of them waited for a time slice.
    bulk_permit: rt::Mutex<Duration>,
}

impl LinkCalls {
    /// Passes a result, as JSON, to the call that awaits it.
    pub(crate) fn complete(&self, id: u64, result: Result<String>) {
        if let Some(caller) = self.outgoing.lock().remove(&id) {
            let _ = caller.send(result);
        }
    }

    /// Ends all outgoing calls without a result.
    pub(crate) fn cancel_all(&self) {
        self.outgoing.lock().clear();
    }
}

/// A call that awaits its result. Dropping it forgets the call.
struct OutgoingCall {
    peer: Arc<Peer>,
    id: u64,
    deadline: Instant,
    result: oneshot::Receiver<Result<String>>,
}

impl OutgoingCall {
    fn new(peer: &Arc<Peer>, deadline: Instant) -> OutgoingCall {
        let id = peer.calls.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, result) = oneshot::channel();
        peer.calls.outgoing.lock().insert(id, sender);
        OutgoingCall {
            peer: peer.clone(),
            id,
            deadline,
            result,
        }
    }

    /// Returns the result as JSON, or `None` if the link is lost or the deadline passes.
    async fn result(mut self) -> Option<Result<String>> {
        let result = rt::timeout_at(self.deadline, &mut self.result)
            .await?
            .ok()?;
        if result
            .as_ref()
            .is_ok_and(|json| json.len() > LARGE_RESULT_BYTES)
        {
            rt::acquire_time_slice().await;
        }
        Some(result)
    }
}

impl Drop for OutgoingCall {
    fn drop(&mut self) {
        self.peer.calls.outgoing.lock().remove(&self.id);
    }
}

/// The handlers of this server, by the name of their procedure.
#[derive(Default)]
pub(crate) struct Handlers(RwLock<HashMap<&'static str, Handler>>);

/// A running handler. Its output is JSON.
type HandlerFuture = BoxFuture<'static, Result<String>>;
/// Decodes an argument, and calls a handler with it.
type StartHandler = dyn Fn(&str) -> Result<HandlerFuture> + Send + Sync;

struct Handler {
    is_bulk: bool,
    /// Weak, because the writer's broker owns the handlers.
    writer: Weak<SocketWriter>,
    start: Box<StartHandler>,
}

impl Handlers {
    /// Serves a peer's call, in a task unless its handler completes at once.
    pub(crate) fn dispatch(&self, peer: &Arc<Peer>, call: &CallFrame<'_>, turn: &mut TurnContext) {
        turn.consume_budget(ROW_COST + call.argument.len());
        let id = call.id;
        let handlers = self.0.read();
        let Some(handler) = handlers.get(call.procedure) else {
            let error = ProtocolError::bad_argument("unsupported request");
            return respond(peer, id, Err(error), turn);
        };

        let Some(writer) = handler.writer.upgrade() else {
            return;
        };
        let mut future = match (handler.start)(call.argument) {
            Ok(future) => future,
            Err(error) => return respond(peer, id, Err(error), turn),
        };
        if handler.is_bulk {
            let served = serve_bulk(peer.clone(), id, future, writer);
            return rt::spawn(rt::timeout_at(turn.now.instant + call.timeout, served).map(drop));
        }

        match writer.poll_once(&mut future, turn) {
            Some(result) => respond(peer, id, result, turn),
            None => rt::spawn(serve(peer.clone(), id, future, writer)),
        }
    }
}

async fn serve_bulk(peer: Arc<Peer>, id: u64, future: HandlerFuture, writer: Arc<SocketWriter>) {
    let mut time_used = peer.calls.bulk_permit.lock().await;
    while peer.is_congested() {
        rt::sleep(CONGESTION_BACKOFF).await;
    }
    if *time_used >= TIME_SLICE {
        rt::acquire_time_slice().await;
        *time_used = Duration::ZERO;
    }
    if peer.outbox.is_open() {
        let started = clock::now();
        serve(peer.clone(), id, future, writer).await;
        *time_used += clock::since(started);
    }
}

async fn serve(peer: Arc<Peer>, id: u64, future: HandlerFuture, writer: Arc<SocketWriter>) {
    let result = future.await;
    respond(&peer, id, result, &mut writer.turn());
}

fn respond(peer: &Arc<Peer>, id: u64, result: Result<String>, turn: &mut TurnContext) {
    let remote: Arc<dyn Remote> = peer.clone();
    turn.write_to_peer(&remote, |out| {
        frame::encode_return(id, result.as_deref(), out)
    });
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("arguments and results serialize to JSON")
}

fn decode<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| {
        log::warn!("cannot decode the data of a peer: {error}");
        ProtocolError::new(Code::Internal, format!("unexpected data: {error}"))
    })
}
