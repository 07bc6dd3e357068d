//! One subscription of a NATS client, which counts its messages, and the format in which the hub writes to such clients.

use super::services::{Waiting, RESPOND};
use super::write::{bare_payload, push_around, push_closing, push_error, push_message, push_own, violation};
use crate::access::ReadFilter;
use crate::net::websocket::{push_binary, rewrite_binary};
use crate::translate::SUBJECTS;
use hubbub_hub::format::Verbatim;
use hubbub_hub::{Batch, ChannelFilter, Client, Format, Handler, Take};
use hubbub_shared::encoding::{MessageRef, Out};
use hubbub_shared::names::Pattern;
use hubbub_shared::reply::Reply;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;

/// How NATS clients are written to. The number is twice the subscription's id, and one more if the client knows headers.
pub static FORMAT: Format = Format {
    message: push_numbered,
    verbatim: Some(Verbatim {
        payload: bare_payload,
        around: |message, number, length, out| {
            push_around(message, itoa::Buffer::new().format(number / 2), length, out)
        },
    }),
    ..Format::replies_only("nats", push)
};

/// The NATS wire format, in binary WebSocket frames.
pub static FRAMED: Format = Format {
    message: |message, number, out| push_binary(out, |out| push_numbered(message, number, out)),
    ..Format::replies_only("nats", |what, out| push_binary(out, |out| push(what, out)))
};

/// Returns whether a client is connected over a WebSocket.
pub fn is_framed(client: &Client) -> bool {
    *client.format() == FRAMED
}

/// Queues what `write` appends, which contains this many messages. A client on a WebSocket gets it in a frame.
#[inline]
pub fn send(client: &Arc<Client>, messages: u64, batch: &mut Batch, write: impl FnOnce(&mut Vec<u8>)) {
    batch.write(client, messages, |out| if is_framed(client) { push_binary(out, write) } else { write(out) });
}

#[inline]
fn push_numbered(message: &MessageRef<'_>, number: u64, out: &mut Vec<u8>) {
    push_message(message, itoa::Buffer::new().format(number / 2), number % 2 == 1, out);
}

fn push(what: &Out<'_>, out: &mut Vec<u8>) {
    let waiting = |id| serde_json::from_str::<Waiting>(id).into_iter();
    match *what {
        Out::Request(id, address, _, payload) => {
            push_own(&format!("{address} {RESPOND}{id}"), "", payload, out)
        }
        Out::Answered(Some(id), _, payload) => waiting(id).for_each(|one| one.push(Ok(payload), out)),
        Out::Ok(Some(id), Reply::Services(list)) => {
            waiting(id).for_each(|one| one.push_services(&list.services, out))
        }
        Out::Error(Some(id), refusal) => waiting(id).for_each(|one| one.push(Err(refusal), out)),
        Out::Error(None, refusal) => push_error(&violation("Publish", "a kept channel", Some(refusal)), out),
        Out::Closed(pattern) => push_error(&violation("Subscription", &SUBJECTS.name(pattern), None), out),
        Out::Closing(why, ..) => push_closing(why, out),
        _ => {}
    }
}

/// A subscription.
pub struct Sub {
    /// Whose it is.
    pub client: Arc<Client>,
    /// The client's id for it: any word, but usually a number.
    pub sid: Arc<str>,
    /// The same as a number, if it is one.
    pub numeric: Option<u32>,
    /// What the hub knows it by.
    pub number: u64,
    /// What it is subscribed to.
    pub pattern: Pattern,
    /// Leaves out the channels of the pattern that the client may not read.
    pub acl: Option<ReadFilter>,
    /// Whether it is in a queue group and has no wildcards, like the endpoint of a service.
    pub may_be_endpoint: bool,
    /// Whether the client knows headers.
    pub takes_headers: bool,
    /// Messages so far.
    pub count: AtomicU64,
    /// It ends after so many.
    pub most: AtomicU64,
    /// Tells the connection that one of its subscriptions has had them.
    pub has_ended: Arc<AtomicBool>,
}

impl Sub {
    /// Counts messages. Returns how many of them it still wants.
    #[inline]
    pub fn admit(&self, messages: usize) -> usize {
        let before = self.count.fetch_add(messages as u64, Ordering::Relaxed);
        let left = self.most.load(Ordering::Relaxed).saturating_sub(before);
        if left <= messages as u64 {
            self.has_ended.store(true, Ordering::Release);
            self.client.task.wake();
        }
        left.min(messages as u64) as usize
    }
}

impl Handler for Sub {
    fn take<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        batch: &mut Batch,
    ) -> Take {
        let count = self.admit(messages.len());
        if let Some(sid) = self.numeric {
            return Take::First(count, 2 * u64::from(sid) + u64::from(self.takes_headers));
        }
        send(&self.client, count as u64, batch, |out| {
            messages
                .take(count)
                .for_each(|message| push_message(&message, &self.sid, self.takes_headers, out));
        });
        Take::Queued
    }

    fn take_templates(&self, count: usize) -> Option<(usize, u64)> {
        Some((self.admit(count), u64::from(self.takes_headers)))
    }

    /// Replaces the subscription id, the third word of `MSG` and `HMSG`.
    fn rewrite_head(&self, template: &[u8], out: &mut Vec<u8>) -> usize {
        let rewrite = |message: &[u8], out: &mut Vec<u8>| {
            let mut spaces = memchr::memchr_iter(b' ', message).skip(1);
            let (before, after) = spaces.next().zip(spaces.next()).expect("a message has four words or more");
            out.extend_from_slice(&message[..=before]);
            out.extend_from_slice(self.sid.as_bytes());
            after
        };
        if is_framed(&self.client) {
            rewrite_binary(template, out, rewrite)
        } else {
            rewrite(template, out)
        }
    }

    fn filter(&self) -> Option<&dyn ChannelFilter> {
        Some(self.acl.as_ref()?)
    }

    fn wants_more(&self) -> bool {
        self.count.load(Ordering::Relaxed) < self.most.load(Ordering::Relaxed)
    }
}
