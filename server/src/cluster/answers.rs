//! Answers to the questions of other servers. Lists are made in parts, and wait until the link has room: an answer
//! must never displace a message. [`super::peers`] passes the questions on, [`super::link`] goes on with what takes
//! longer.

use super::frame;
use super::peer::Peer;
use super::questions::{self, ResponseBuilder, PeerRequest};
use crate::access::AccessControl;
use crate::services::{RemoteRequest, Services};
use hubbub_hub::{TurnContext, Hub, Remote};
use hubbub_shared::encoding::Payload;
use hubbub_shared::refusal::{Code, ProtocolError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// Lists wait while more than this is queued to the other server. A guess: the longest answers together with it are a
/// small part of the queue's limit.
const CONGESTION_THRESHOLD: usize = 4 << 20;

/// The lists that a server waits for.
#[derive(Default)]
pub struct ResponseQueue {
    pending: VecDeque<PendingResponse>,
    /// Whether a task goes on with them.
    pub has_task: bool,
}

struct PendingResponse {
    id: u64,
    /// When the other server stops waiting.
    deadline: Instant,
    builder: ResponseBuilder,
}

impl ResponseQueue {
    /// Whether there are any.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }
}

/// Answers another server's question, or begins to.
pub fn handle_request(
    hub: &Hub,
    services: &Services,
    access: &Arc<AccessControl>,
    peer: &Arc<Peer>,
    request: &RemoteRequest<'_>,
    turn: &mut TurnContext,
) {
    let parsed = serde_json::from_slice::<PeerRequest>(request.payload.as_bytes());
    let parsed = parsed
        .map_err(|e| ProtocolError::new(Code::BadArgument, format!("{} cannot answer that: {e}", hub.name)));
    let deadline = turn.now.instant + request.timeout;
    let is_large = parsed.as_ref().is_ok_and(PeerRequest::has_large_response);
    match parsed.and_then(|parsed| questions::dispatch(parsed, &peer.origin, access)) {
        Err(error) => send(peer, request.id, Err(&error), turn),
        Ok(builder) if is_large => {
            peer.responses.lock().pending.push_back(PendingResponse { id: request.id, deadline, builder });
            send_pending(hub, services, peer, turn);
        }
        Ok(mut builder) => {
            if let Some(response) = builder(hub, services, turn) {
                send(peer, request.id, response.as_deref(), turn);
            }
        }
    }
}

/// Goes on with the lists, until the batch is long or the link is full. Returns whether there is more to do.
pub fn send_pending(hub: &Hub, services: &Services, peer: &Arc<Peer>, turn: &mut TurnContext) -> bool {
    let mut responses = peer.responses.lock();
    while let Some(next) = responses.pending.front_mut() {
        if next.deadline > turn.now.instant && peer.outbox.is_open() {
            if is_congested(peer) || turn.should_yield() {
                return true;
            }
            let Some(response) = (next.builder)(hub, services, turn) else { return true };
            send(peer, next.id, response.as_deref(), turn);
        }
        responses.pending.pop_front();
    }
    false
}

/// Whether lists have to wait for the link.
pub fn is_congested(peer: &Peer) -> bool {
    peer.outbox.queued() > CONGESTION_THRESHOLD
}

fn send(peer: &Arc<Peer>, id: u64, response: Result<&str, &ProtocolError>, turn: &mut TurnContext) {
    // As text: it may contain payloads as deep as any may be, and is one level more for each list around them.
    let remote: Arc<dyn Remote> = peer.clone();
    turn.write_to_peer(&remote, |out| frame::encode_response(id, response.map(Payload::Text), out));
}
