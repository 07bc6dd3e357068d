//! Replies that are sent while the caller's later commands run.

use super::read_queue::ReadTicket;
use super::{RequestContext, Result};
use futures::future::{Either, select};
use hubbub_hub::{Client, Hub, Now, PendingCommand, TurnContext};
use hubbub_net::writer::Writer;
use hubbub_runtime::rt;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::reply::Reply;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The reply to a command that has returned [`Outcome::Deferred`](super::Outcome::Deferred).
/// Until it is sent or dropped, the command counts as pending, and a bulk read keeps its place.
pub(crate) struct DeferredReply {
    pending: PendingCommand,
    id: Option<String>,
    _read_ticket: Option<Arc<ReadTicket>>,
}

impl DeferredReply {
    /// Fails with `not-allowed` if the caller has no connection.
    pub(crate) fn new(ctx: &RequestContext<'_>) -> Result<DeferredReply> {
        Ok(DeferredReply {
            pending: PendingCommand::new(ctx.caller.client()?),
            id: ctx.id.map(str::to_owned),
            _read_ticket: ctx.caller.read_ticket.clone(),
        })
    }

    pub(crate) fn send(self, result: Result<Reply>, hub: &Hub, turn: &mut TurnContext) {
        let client = self.pending.client();
        let id = self.id.as_deref();
        match result {
            Ok(reply) => hub.send(client, &Outgoing::Ok(id, &reply), 0, turn),
            Err(error) => hub.send_error(client, id, &error, turn),
        };
        hub.counters.deferred_replies.add(1);
    }
}

/// The deferred replies that wait for a database read.
#[derive(Default)]
pub(crate) struct PendingReads {
    next_key: AtomicU64,
    replies: Mutex<BTreeMap<u64, DeferredReply>>,
}

impl PendingReads {
    /// Sends the output of `read` as the reply, unless it is `None`. The read is canceled when its
    /// client closes.
    pub(crate) fn spawn(
        self: Arc<Self>,
        writer: Arc<Writer>,
        reply: DeferredReply,
        read: impl Future<Output = Option<Result<Reply>>> + Send + 'static,
    ) {
        let client = reply.pending.client().clone();
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        self.replies.lock().insert(key, reply);
        rt::spawn(async move {
            let result = until_closed(&client, read).await.flatten();
            let reply = self.replies.lock().remove(&key);
            if let Some((reply, result)) = reply.zip(result) {
                let mut turn = TurnContext::new(Now::read());
                reply.send(result, &writer.hub, &mut turn);
                writer.finish_turn(turn).await;
            }
        });
    }

    /// Fails all reads with `draining`.
    pub(super) fn fail_all(&self, hub: &Hub, turn: &mut TurnContext) {
        let replies = std::mem::take(&mut *self.replies.lock());
        for reply in replies.into_values() {
            reply.send(Err(hub.draining_error()), hub, turn);
        }
    }
}

/// Awaits `future`, or drops it and returns `None` as soon as `client` is closed.
pub(crate) async fn until_closed<T>(client: &Client, future: impl Future<Output = T>) -> Option<T> {
    match select(client.on_close()?, pin!(future)).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}
