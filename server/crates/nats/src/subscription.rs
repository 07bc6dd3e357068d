//! NATS subscriptions, and the output formats through which the hub writes to NATS clients.

use super::encode::{
    bare_payload, permissions_violation, push_closing, push_envelope, push_error, push_hub_message,
    push_message,
};
use super::services::{RESPONSE_PREFIX, ReplyTarget};
use hubbub_app::interop::translate::SUBJECTS;
use hubbub_auth::ReadFilter;
use hubbub_broker::outbox::format::ZeroCopyEncoder;
use hubbub_broker::{ChannelFilter, Client, Format, Handler, HandlerAction, TurnContext};
use hubbub_net::websocket::{push_binary, rewrite_binary};
use hubbub_shared::encoding::{MessageRef, Outgoing, Revocation};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::reply::Reply;
use std::fmt::NumBuffer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The NATS wire format.
///
/// The hub encodes a message once for all subscriptions that have the same *encoding key*. Here,
/// the key is twice the numeric subscription ID (`sid`), plus 1 if the client supports headers.
pub static FORMAT: Format = Format {
    encode_message: push_for_encoding_key,
    zero_copy: Some(ZeroCopyEncoder {
        payload: bare_payload,
        encode_envelope: |message, encoding_key, length, out| {
            push_envelope(
                message,
                (encoding_key / 2).format_into(&mut NumBuffer::new()),
                length,
                out,
            )
        },
    }),
    skips_monitor_alerts: true,
    ..Format::replies_only("nats", push_outgoing)
};

/// The NATS wire format, in binary WebSocket frames.
pub(super) static WEBSOCKET_FORMAT: Format = Format {
    encode_message: |message, encoding_key, out| {
        push_binary(out, |out| push_for_encoding_key(message, encoding_key, out))
    },
    skips_monitor_alerts: true,
    ..Format::replies_only("nats", |outgoing, out| {
        push_binary(out, |out| push_outgoing(outgoing, out))
    })
};

/// Returns `true` if the client is connected over a WebSocket.
pub(super) fn is_websocket(client: &Client) -> bool {
    *client.format() == WEBSOCKET_FORMAT
}

/// Queues the bytes that `write` appends, framing them for WebSocket clients. `message_count` is
/// the number of messages in those bytes.
#[inline]
pub(super) fn send(
    client: &Arc<Client>,
    message_count: u64,
    turn: &mut TurnContext,
    write: impl FnOnce(&mut Vec<u8>),
) {
    turn.write(client, message_count, |out| {
        if is_websocket(client) {
            push_binary(out, write)
        } else {
            write(out)
        }
    });
}

#[inline]
fn push_for_encoding_key(message: &MessageRef<'_>, encoding_key: u64, out: &mut Vec<u8>) {
    push_message(
        message,
        (encoding_key / 2).format_into(&mut NumBuffer::new()),
        encoding_key % 2 == 1,
        out,
    );
}

fn push_outgoing(outgoing: &Outgoing<'_>, out: &mut Vec<u8>) {
    let reply_target = |id| serde_json::from_str::<ReplyTarget>(id).ok();
    match *outgoing {
        Outgoing::Request(id, address, _, payload) => push_hub_message(
            &format!("{address} {RESPONSE_PREFIX}{id}"),
            "",
            payload,
            out,
        ),
        Outgoing::Response(Some(id), _, payload) => {
            if let Some(target) = reply_target(id) {
                target.push_reply(Ok(payload), out);
            }
        }
        Outgoing::Ok(Some(id), Reply::Services(list)) => {
            if let Some(target) = reply_target(id) {
                target.push_discovery_replies(&list.services, out);
            }
        }
        Outgoing::Error(Some(id), error) => {
            if let Some(target) = reply_target(id) {
                target.push_reply(Err(error), out);
            }
        }
        Outgoing::Error(None, error) => push_error(
            &permissions_violation("Publish", "a durable channel", Some(error)),
            out,
        ),
        Outgoing::Revoked(Revocation::Subscription(pattern)) => push_error(
            &permissions_violation("Subscription", &SUBJECTS.name(pattern), None),
            out,
        ),
        Outgoing::Closing(error, ..) => push_closing(error, out),
        _ => {}
    }
}

/// A subscription created by `SUB`.
pub(super) struct NatsSubscription {
    pub client: Arc<Client>,
    /// The client-chosen subscription ID: any word, but usually a number.
    pub sid: Arc<str>,
    /// `sid` as an integer, if it consists of digits without leading zeros.
    pub numeric_sid: Option<u32>,
    /// The number that identifies this subscription in the hub.
    pub number: u64,
    pub pattern: Pattern,
    /// Filters out the channels that match `pattern` but that the client may not read.
    pub acl: Option<ReadFilter>,
    /// Whether the subscription has a queue group and no wildcards, as the endpoints of a NATS
    /// service do.
    pub may_be_endpoint: bool,
    pub supports_headers: bool,
    /// The number of messages matched so far.
    pub matched: AtomicU64,
    /// The auto-unsubscribe limit, or `u64::MAX` for none.
    pub max_messages: AtomicU64,
    /// Shared with the connection, and set when any of its subscriptions reaches its limit.
    pub exhausted_flag: Arc<AtomicBool>,
}

impl NatsSubscription {
    /// Counts `messages` against the auto-unsubscribe limit and returns how many of them may be
    /// delivered.
    #[inline]
    pub(super) fn count_against_limit(&self, messages: usize) -> usize {
        let matched = self.matched.fetch_add(messages as u64, Ordering::Relaxed);
        let remaining = self
            .max_messages
            .load(Ordering::Relaxed)
            .saturating_sub(matched);
        if remaining <= messages as u64 {
            self.exhausted_flag.store(true, Ordering::Release);
            self.client.waker.wake();
        }
        remaining.min(messages as u64) as usize
    }
}

impl Handler for NatsSubscription {
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction {
        let count = self.count_against_limit(messages.len());
        if let Some(sid) = self.numeric_sid {
            return HandlerAction::Deliver(
                count,
                2 * u64::from(sid) + u64::from(self.supports_headers),
            );
        }
        send(&self.client, count as u64, turn, |out| {
            for message in messages.take(count) {
                push_message(&message, &self.sid, self.supports_headers, out);
            }
        });
        HandlerAction::Handled
    }

    fn on_large_messages(&self, count: usize) -> Option<(usize, u64)> {
        Some((
            self.count_against_limit(count),
            u64::from(self.supports_headers),
        ))
    }

    /// Adapts a message that was encoded for another subscription by replacing its `sid`, which is
    /// the third word of `MSG` and `HMSG`.
    fn rewrite_prefix(&self, encoded: &[u8], out: &mut Vec<u8>) -> usize {
        let rewrite = |message: &[u8], out: &mut Vec<u8>| {
            let mut spaces = memchr::memchr_iter(b' ', message).skip(1);
            let (sid_start, sid_end) = spaces
                .next()
                .zip(spaces.next())
                .expect("a control line has at least four words");
            out.extend_from_slice(&message[..=sid_start]);
            out.extend_from_slice(self.sid.as_bytes());
            sid_end
        };
        if is_websocket(&self.client) {
            rewrite_binary(encoded, out, rewrite)
        } else {
            rewrite(encoded, out)
        }
    }

    fn filter(&self) -> Option<&dyn ChannelFilter> {
        Some(self.acl.as_ref()?)
    }

    fn has_capacity(&self) -> bool {
        self.matched.load(Ordering::Relaxed) < self.max_messages.load(Ordering::Relaxed)
    }
}
