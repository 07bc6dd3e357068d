//! Hands the replies to an HTTP client's commands to its request handler, as values.
//!
//! They bypass the outbox, because hyper frames the response. They still count against the outbox's
//! limit and the turn's budget, and as unsent output.

use crate::client::Client;
use crate::outbox::pipe::Pipe;
use crate::turn::TurnContext;
use hubbub_shared::encoding::{Outgoing, json};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::reply::{PublishedReply, Reply, ScheduleReply};
use parking_lot::Mutex;
use std::sync::Arc;

/// The result of a command of an HTTP client.
pub type CommandResult = Result<HttpReply, ProtocolError>;

/// The reply to a successful command of an HTTP client.
pub enum HttpReply {
    Published(PublishedReply),
    Scheduled(ScheduleReply),
    /// Any other reply, or the response of a service, as a JSON object.
    Json(Vec<u8>),
}

/// The destinations of an HTTP client's output.
#[derive(Default)]
pub(super) struct HttpOutput {
    /// Receives streams instead of the socket, which the HTTP library owns.
    pub pipe: Arc<Pipe>,
    reply_slot: Mutex<ReplySlot>,
}

impl HttpOutput {
    /// Returns the bytes in the pipe, and in a reply that has not been taken.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.pipe.unsent_bytes() + self.reply_slot.lock().reply.as_ref().map_or(0, json_len)
    }
}

/// Holds a reply until the request handler takes it.
#[derive(Default)]
struct ReplySlot {
    reply: Option<CommandResult>,
    /// Whether the handler must be woken. Most replies arrive while it is running.
    is_awaited: bool,
}

impl Client {
    /// Returns `true` if [`Client::take_reply`] would return a reply. Otherwise, the connection's
    /// task is woken when one arrives.
    pub fn has_reply(&self) -> bool {
        let mut slot = self.http().reply_slot.lock();
        slot.is_awaited = slot.reply.is_none();
        slot.reply.is_some()
    }

    /// Removes the reply to an HTTP client's command, or the error with which the client was closed
    /// before the reply. It counts as unsent until the socket is next flushed.
    pub fn take_reply(&self) -> Option<CommandResult> {
        let http = self.http();
        let reply = http.reply_slot.lock().reply.take()?;
        http.pipe.record_unsent(json_len(&reply));
        Some(reply)
    }

    /// Keeps `output` for [`Client::take_reply`], unless it is not a reply or an earlier one has
    /// not been taken.
    ///
    /// Returns `false` if the client is closed. A reply that does not fit overflows the outbox.
    pub(crate) fn put_reply(
        self: &Arc<Self>,
        output: &Outgoing<'_>,
        turn: &mut TurnContext,
    ) -> bool {
        let Some(reply) = to_reply(output) else {
            return self.outbox.is_open();
        };
        turn.consume_budget(json_len(&reply));
        if !self.outbox.has_room(json_len(&reply)) {
            return turn.record_push(self, self.outbox.overflow());
        }

        let mut slot = self.http().reply_slot.lock();
        slot.reply.get_or_insert(reply);
        if slot.is_awaited {
            self.waker.wake();
        }
        true
    }

    fn http(&self) -> &HttpOutput {
        self.http
            .get()
            .expect("only HTTP clients receive replies as values")
    }
}

/// Returns the size of a reply's JSON in bytes, or 0 for the other replies, which are small.
fn json_len(reply: &CommandResult) -> usize {
    match reply {
        Ok(HttpReply::Json(body)) => body.len(),
        _ => 0,
    }
}

/// Returns `None` for a notice or another event.
fn to_reply(output: &Outgoing<'_>) -> Option<CommandResult> {
    let reply = match *output {
        Outgoing::Ok(_, Reply::Published(reply)) => HttpReply::Published(reply.clone()),
        Outgoing::Ok(_, Reply::Schedule(reply)) => HttpReply::Scheduled(reply.clone()),
        Outgoing::Ok(_, reply) => {
            let mut body = Vec::new();
            json::push_reply(reply, &mut body);
            HttpReply::Json(body)
        }
        Outgoing::Published(_, _, published) => HttpReply::Published(PublishedReply {
            origin: published.origin.to_owned(),
            seq: published.seq,
            id: published.id,
            subscribers: published.subscribers,
        }),
        Outgoing::Response(_, _, payload) => {
            let mut body = br#"{"data":"#.to_vec();
            json::push_payload(payload, &mut body);
            body.push(b'}');
            HttpReply::Json(body)
        }
        Outgoing::Error(_, error) | Outgoing::Closing(error, ..) => {
            return Some(Err(error.clone()));
        }
        _ => return None,
    };
    Some(Ok(reply))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Broker, CloseReason, Format, Now};
    use hubbub_shared::encoding::Payload;
    use hubbub_shared::protocol::limits::Limits;

    fn http_client() -> (Broker, Arc<Client>, TurnContext) {
        static HTTP: Format = Format::replies_only("http", |_, _| {});
        let broker = Broker::new("alpha", "a", Limits::default(), Default::default(), vec![]);
        let mut turn = TurnContext::new(Now::read());
        let client = broker.open(([127, 0, 0, 1], 9).into(), None, &HTTP, &mut turn);
        client.redirect();
        (broker, client, turn)
    }

    const RESPONSE: Outgoing<'_> = Outgoing::Response(None, "echo", Payload::Json("1"));

    #[test]
    fn reply_survives_a_close_and_is_unsent_until_flushed() {
        let (broker, client, mut turn) = http_client();
        assert!(broker.send(&client, &RESPONSE, 0, &mut turn));
        broker.close(
            &client,
            CloseReason::Error(broker.draining_error()),
            &mut turn,
        );
        client.redirect().record_flush();
        assert_eq!(client.unsent_bytes(), 10);

        let reply = client.take_reply();
        assert!(matches!(reply, Some(Ok(HttpReply::Json(body))) if body == br#"{"data":1}"#));
        assert_eq!(client.unsent_bytes(), 10);
        client.redirect().record_flush();
        assert_eq!(client.unsent_bytes(), 0);
    }

    #[test]
    fn close_reason_replaces_a_missing_reply() {
        let (broker, client, mut turn) = http_client();
        broker.send(&client, &Outgoing::Notice("drain", "bye"), 0, &mut turn);
        broker.close(
            &client,
            CloseReason::Error(broker.draining_error()),
            &mut turn,
        );
        assert!(!broker.send(&client, &RESPONSE, 0, &mut turn));
        assert!(
            matches!(client.take_reply(), Some(Err(error)) if error == broker.draining_error())
        );
    }

    #[test]
    fn reply_above_the_limit_overflows_the_outbox() {
        let (broker, client, mut turn) = http_client();
        client.outbox.set_max(9);
        assert!(!broker.send(&client, &RESPONSE, 0, &mut turn));
        assert!(client.outbox.is_overflowed() && !client.has_reply());
    }
}
