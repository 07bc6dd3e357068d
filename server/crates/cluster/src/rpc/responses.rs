//! Sends the responses to requests from peers.
//!
//! Large responses are built incrementally. They wait while the link (TCP connection) to the peer
//! is congested, so that they never crowd out published messages.

use super::{PeerRequest, ResponseBuilder};
use crate::link::frame;
use crate::peers::peer::Peer;
use crate::peers::{Peers, ROW_COST};
use hubbub_hub::{Hub, Remote, TurnContext};
use hubbub_services::{RemoteRequest, Services};
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// Large responses wait while more than this many bytes are queued for the peer. The threshold is
/// low enough that adding the largest possible response cannot overflow the peer's outbox.
const CONGESTION_THRESHOLD: usize = 4 << 20;

/// Serves a [`PeerRequest::Call`], given its sender, its ID and its argument as JSON.
pub(crate) type CallHandler = Box<dyn Fn(Arc<Peer>, u64, &str, &mut TurnContext) + Send + Sync>;

/// The large responses that are pending for one peer.
#[derive(Default)]
pub struct ResponseQueue {
    pending: VecDeque<PendingResponse>,
    /// Whether a task is already sending the queued responses to the peer.
    pub has_task: bool,
}

struct PendingResponse {
    id: u64,
    /// When the requester times out.
    deadline: Instant,
    builder: ResponseBuilder,
}

impl ResponseQueue {
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }
}

/// Handles a peer's request. Small responses are sent immediately; large ones are queued.
pub(crate) fn handle_request(
    hub: &Hub,
    peers: &Peers,
    peer: &Arc<Peer>,
    request: &RemoteRequest<'_>,
    turn: &mut TurnContext,
) {
    let parsed = serde_json::from_slice::<PeerRequest>(request.payload.as_bytes());
    let parsed = parsed.map_err(|e| {
        ProtocolError::new(
            Code::BadArgument,
            format!("{} cannot decode the request: {e}", hub.name),
        )
    });
    if let Ok(PeerRequest::Call(name, argument)) = &parsed
        && let Some(serve) = peers.procedures.read().get(name.as_str())
    {
        turn.consume_budget(ROW_COST + argument.len());
        return serve(peer.clone(), request.id, argument, turn);
    }

    let Peers {
        services, access, ..
    } = peers;
    let deadline = turn.now.instant + request.timeout;
    let is_large = parsed.as_ref().is_ok_and(PeerRequest::has_large_response);
    match parsed.and_then(|parsed| super::dispatch(parsed, &peer.origin, access)) {
        Err(error) => send(peer, request.id, Err(&error), turn),
        Ok(builder) if is_large => {
            peer.responses.lock().pending.push_back(PendingResponse {
                id: request.id,
                deadline,
                builder,
            });
            send_pending(hub, services, peer, turn);
        }
        Ok(mut builder) => {
            if let Some(response) = builder(hub, services, turn) {
                send(peer, request.id, response.as_deref(), turn);
            }
        }
    }
}

/// Sends pending responses until the link is congested or the current turn has used up its work
/// budget. Returns `true` if work remains.
pub(crate) fn send_pending(
    hub: &Hub,
    services: &Services,
    peer: &Arc<Peer>,
    turn: &mut TurnContext,
) -> bool {
    let mut responses = peer.responses.lock();
    while let Some(next) = responses.pending.front_mut() {
        if next.deadline > turn.now.instant && peer.outbox.is_open() {
            if is_congested(peer) || turn.should_yield() {
                return true;
            }
            let Some(response) = (next.builder)(hub, services, turn) else {
                return true;
            };
            send(peer, next.id, response.as_deref(), turn);
        }
        responses.pending.pop_front();
    }
    false
}

/// Returns `true` if too many bytes are queued for the peer to add a large response.
pub(crate) fn is_congested(peer: &Peer) -> bool {
    peer.outbox.queued() > CONGESTION_THRESHOLD
}

pub(super) fn send(
    peer: &Arc<Peer>,
    id: u64,
    response: Result<&str, &ProtocolError>,
    turn: &mut TurnContext,
) {
    // The response is JSON but is sent as a text payload, because the receiver validates JSON
    // payloads. A message that is already at the maximum nesting depth would fail that validation
    // when wrapped in a list.
    let remote: Arc<dyn Remote> = peer.clone();
    turn.write_to_peer(&remote, |out| {
        frame::encode_response(id, response.map(Payload::Text), out)
    });
}
