//! Answers to the questions of other servers. Lists are made in parts, and wait until the link has room: an answer
//! must never displace a message. [`super::peers`] passes the questions on, [`super::link`] goes on with what takes
//! longer.

use super::frame;
use super::peer::Peer;
use super::questions::{self, Answer, Question};
use crate::access::Access;
use crate::services::{RemoteRequest, Services};
use hubbub_hub::{Batch, Hub, Remote};
use hubbub_shared::encoding::Payload;
use hubbub_shared::refusal::{Code, Refusal};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// Lists wait while more than this is queued to the other server. A guess: the longest answers together with it are a
/// small part of the queue's limit.
const ROOM: usize = 4 << 20;

/// The lists that a server waits for.
#[derive(Default)]
pub struct Answers {
    waiting: VecDeque<Waiting>,
    /// Whether a task goes on with them.
    pub has_task: bool,
}

struct Waiting {
    id: u64,
    /// When the other server stops waiting.
    deadline: Instant,
    answer: Answer,
}

impl Answers {
    /// Whether there are any.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

/// Answers another server's question, or begins to.
pub fn answer(
    hub: &Hub,
    services: &Services,
    access: &Arc<Access>,
    peer: &Arc<Peer>,
    request: &RemoteRequest<'_>,
    batch: &mut Batch,
) {
    let question = serde_json::from_slice::<Question>(request.payload.as_bytes());
    let question = question
        .map_err(|e| Refusal::new(Code::BadArgument, format!("{} cannot answer that: {e}", hub.name)));
    let deadline = batch.now.instant + request.within;
    let is_long = question.as_ref().is_ok_and(Question::is_long);
    match question.and_then(|question| questions::answer(question, &peer.origin, access)) {
        Err(refusal) => send(peer, request.id, Err(&refusal), batch),
        Ok(answer) if is_long => {
            peer.answers.lock().waiting.push_back(Waiting { id: request.id, deadline, answer });
            go_on(hub, services, peer, batch);
        }
        Ok(mut answer) => {
            if let Some(answer) = answer(hub, services, batch) {
                send(peer, request.id, answer.as_deref(), batch);
            }
        }
    }
}

/// Goes on with the lists, until the batch is long or the link is full. Returns whether there is more to do.
pub fn go_on(hub: &Hub, services: &Services, peer: &Arc<Peer>, batch: &mut Batch) -> bool {
    let mut answers = peer.answers.lock();
    while let Some(next) = answers.waiting.front_mut() {
        if next.deadline > batch.now.instant && peer.outbox.is_open() {
            if is_full(peer) || batch.is_long() {
                return true;
            }
            let Some(answer) = (next.answer)(hub, services, batch) else { return true };
            send(peer, next.id, answer.as_deref(), batch);
        }
        answers.waiting.pop_front();
    }
    false
}

/// Whether lists have to wait for the link.
pub fn is_full(peer: &Peer) -> bool {
    peer.outbox.queued() > ROOM
}

fn send(peer: &Arc<Peer>, id: u64, answer: Result<&str, &Refusal>, batch: &mut Batch) {
    // As text: it may contain payloads as deep as any may be, and is one level more for each list around them.
    let remote: Arc<dyn Remote> = peer.clone();
    batch.write_to(&remote, |out| frame::push_respond(id, answer.map(Payload::Text), out));
}
