//! The wire format of the frames that servers exchange over their TCP links.
//!
//! A frame is a 4-byte big-endian length, a kind byte and a body. Messages, requests and responses
//! are frequent and have binary bodies; control frames are JSON.

use crate::peers::tables::{ClientRow, ClosedRow};
use hubbub_broker as broker;
use hubbub_broker::dedup::IdempotencyKeys;
use hubbub_broker::{Audience, Interest, Item, PublishOutcome};
use hubbub_services::{Offer, RemoteRequest};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::names::{validate_channel_name, validate_client_name, validate_sender};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::hints::Hint;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::net::SocketAddr;
use std::time::Duration;

/// The maximum size of a frame, in bytes. Twice the largest configurable message size.
const MAX_FRAME: usize = 256 << 20;
/// The maximum number of rows in one [`Control::Rows`] frame.
pub const MAX_ROWS: usize = 1_000;

// Frame kinds.
const ADOPT: u8 = 0;
const MESSAGES: u8 = 1;
const CONTROL: u8 = 2;
const REQUEST: u8 = 3;
const RESPONSE: u8 = 4;
const CALL: u8 = 5;
const RETURN: u8 = 6;

// Flags of a message batch.
const UNGROUPED: u8 = 1;
const HAS_KEYS: u8 = 2;

/// The typical size of a batch's header, used to reserve capacity.
const BATCH_HEADER_LEN: usize = 76;
/// The size of a message's flags and payload length.
const ITEM_HEADER_LEN: usize = 5;

// Flags of a message or payload.
const IS_JSON: u8 = 1;
const HAS_HEADERS: u8 = 2;
const HAS_REPLY: u8 = 4;
const IS_ERROR: u8 = 8;
const IS_BYTES: u8 = 16;

/// A decoded frame, borrowing from the read buffer.
#[derive(Debug)]
pub enum Frame<'a> {
    /// The sender has selected this link for all further traffic.
    Adopt,
    /// Messages for the receiver's subscribers.
    Messages(RemoteBatch<'a>),
    /// A request to a service that the receiver provides.
    Request(RemoteRequest<'a>),
    /// The response to a request.
    Response {
        /// The ID of the request.
        id: u64,
        result: Result<Payload<'a>, ProtocolError>,
    },
    /// A call of a [`Procedure`](crate::rpc::Procedure).
    Call(CallFrame<'a>),
    /// The result of a call, as JSON in a text payload.
    Return {
        /// The ID of the call.
        id: u64,
        result: Result<Payload<'a>, ProtocolError>,
    },
    Control(Control),
}

/// The body of a [`Frame::Call`].
#[derive(Debug)]
pub struct CallFrame<'a> {
    /// Identifies the call on its link.
    pub id: u64,
    pub procedure: &'a str,
    /// The argument, as JSON.
    pub argument: &'a str,
    /// How long the caller waits for the result.
    pub timeout: Duration,
}

/// A message batch forwarded by the server that accepted it.
#[derive(Debug, PartialEq)]
pub struct RemoteBatch<'a> {
    /// Whether to deliver to the subscribers that are not in a queue group.
    pub ungrouped: bool,
    /// The queue groups to deliver to. Each message goes to one member of each group.
    pub groups: Vec<&'a str>,
    pub channel: &'a str,
    /// The publisher's name.
    pub from: &'a str,
    /// The publish time.
    pub at: Timestamp,
    /// The sequence number of the first message.
    pub first_seq: Seq,
    /// The ID of the first message.
    pub first_id: MessageId,
    pub items: Items<'a>,
    /// The idempotency keys of the messages that have one.
    pub keys: Vec<IdempotencyKeys<'a>>,
    /// For a batch on a durable channel, the position of the message that precedes it in the global
    /// order of all durable messages. The receiver uses it to detect gaps. It is 0 for other
    /// batches.
    pub previous_position: Position,
}

/// The messages of a batch. Up to two are stored inline, because most batches are short when there
/// are many publishers.
pub type Items<'a> = SmallVec<[Item<'a>; 2]>;

/// An update to one of the tables that each server replicates to its peers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RowUpdate {
    /// A summary of the sender's subscribers to a pattern, or `None` if it has none left.
    Interest(String, Option<Interest>),
    /// The sender's providers of a service, or `None` if it has none left.
    Service(String, Option<Offer>),
    /// A client connected or changed its name.
    Client(String, ClientRow),
    /// A client disconnected.
    Closed(String, ClosedRow),
}

/// The state of a server's connection to the database.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct StoreStatus {
    pub is_writable: bool,
    /// Whether the server is not [ready](crate::ClusterView::is_ready), and redirects its senders.
    pub is_shedding: bool,
    /// The newest PostgreSQL timeline that the server knows of.
    pub timeline: Option<hubbub_store::Timeline>,
}

/// The body of a control frame.
#[derive(Debug, Serialize, Deserialize)]
pub enum Control {
    /// Table updates, to be applied in order.
    Rows(Vec<RowUpdate>),
    /// Starts a snapshot of the sender's tables. At [`Control::SnapshotEnd`], the receiver removes
    /// any rows that the snapshot did not include.
    SnapshotBegin,
    /// Ends a snapshot.
    SnapshotEnd,
    /// A liveness signal, sent every second.
    Heartbeat {
        /// The digests of the sender's replicated tables, in the order interest, services, clients.
        /// They cover all updates sent so far.
        digests: [u64; 3],
        /// The sender's clock, in microseconds. Echoed in the acknowledgment.
        sent_us: u64,
        /// The hybrid logical clock from which the sender generates message IDs. The receiver
        /// advances its own clock to at least this value.
        id_clock: Hlc,
    },
    /// Acknowledges a heartbeat, and thereby all frames that preceded it.
    HeartbeatAck {
        /// The `sent_us` of the acknowledged heartbeat.
        sent_us: u64,
        /// Whether the sender has had no clients since it started. If so, it has published nothing
        /// that the receiver could have missed.
        is_new: bool,
    },
    /// The idempotency keys of messages that the sender has just delivered.
    Keys {
        channel: String,
        keys: Vec<IdempotencyKeys<'static>>,
        /// The outcome of the batch to which the keys' indexes refer.
        published: PublishOutcome,
    },
    /// The state of the sender's database, sent with each heartbeat.
    Store(StoreStatus),
    /// Requests a new snapshot after a digest mismatch.
    Resync,
    /// Cache invalidation hints, which name the parts of the database that the sender has changed.
    Changed(Vec<Hint>),
    /// The address of the sender's NATS listener.
    NatsAddr(SocketAddr),
    /// The sender is shutting down and will close the link once its queued frames are delivered.
    Leaving,
}

/// A frame that cannot be decoded. Fatal for the link.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    /// The length prefix exceeds the limit.
    #[error("frame of {0} bytes exceeds the limit of {MAX_FRAME}")]
    TooLong(usize),
    /// The body is invalid for the frame kind.
    #[error("invalid frame of kind {0}: {1}")]
    Malformed(u8, String),
}

/// Decodes the first frame in `bytes` and returns it with its encoded size, or `None` if it is
/// incomplete.
pub fn decode(bytes: &[u8]) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let Some((length, rest)) = bytes.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > MAX_FRAME {
        return Err(FrameError::TooLong(length));
    }
    let Some(body) = rest.get(..length) else {
        return Ok(None);
    };

    let (kind, body) = body
        .split_first()
        .ok_or_else(|| FrameError::Malformed(0, "empty frame".into()))?;
    let malformed = |reason: &str| FrameError::Malformed(*kind, reason.into());
    let frame = match *kind {
        ADOPT => Frame::Adopt,
        MESSAGES => Frame::Messages(decode_batch(body).map_err(malformed)?),
        REQUEST => Frame::Request(decode_request(body).map_err(malformed)?),
        RESPONSE => {
            let (id, result) = decode_result(body).map_err(malformed)?;
            Frame::Response { id, result }
        }
        CALL => Frame::Call(decode_call(body).map_err(malformed)?),
        RETURN => {
            let (id, result) = decode_result(body).map_err(malformed)?;
            Frame::Return { id, result }
        }
        CONTROL => {
            Frame::Control(serde_json::from_slice(body).map_err(|e| malformed(&e.to_string()))?)
        }
        _ => return Err(malformed("unknown kind")),
    };
    Ok(Some((frame, 4 + length)))
}

/// Appends a [`Frame::Adopt`].
pub fn encode_adopt(out: &mut Vec<u8>) {
    encode_frame(out, ADOPT, |_| {});
}

/// Appends a control frame.
pub fn encode_control(control: &Control, out: &mut Vec<u8>) {
    encode_frame(out, CONTROL, |out| {
        serde_json::to_writer(&mut *out, control).expect("control frames serialize to JSON");
    });
}

/// Appends a request.
pub fn encode_request(request: &RemoteRequest<'_>, out: &mut Vec<u8>) {
    encode_frame(out, REQUEST, |out| {
        out.extend_from_slice(&request.id.to_be_bytes());
        out.extend_from_slice(&(request.timeout.as_millis() as u64).to_be_bytes());
        encode_short_str(request.service, out);
        encode_short_str(request.from, out);
        encode_payload(request.payload, out);
    });
}

/// Appends the response to a request.
pub fn encode_response(id: u64, result: Result<Payload<'_>, &ProtocolError>, out: &mut Vec<u8>) {
    encode_result(RESPONSE, id, result, out);
}

/// Appends a [`Frame::Call`].
pub(crate) fn encode_call(call: &CallFrame<'_>, out: &mut Vec<u8>) {
    encode_frame(out, CALL, |out| {
        out.extend_from_slice(&call.id.to_be_bytes());
        out.extend_from_slice(&(call.timeout.as_millis() as u64).to_be_bytes());
        encode_short_str(call.procedure, out);
        encode_long_bytes(call.argument, out);
    });
}

/// Appends a [`Frame::Return`].
pub(crate) fn encode_return(id: u64, json: Result<&str, &ProtocolError>, out: &mut Vec<u8>) {
    // The receiver limits the depth of a JSON payload, which a list of messages may exceed.
    encode_result(RETURN, id, json.map(Payload::Text), out);
}

fn encode_result(
    kind: u8,
    id: u64,
    result: Result<Payload<'_>, &ProtocolError>,
    out: &mut Vec<u8>,
) {
    encode_frame(out, kind, |out| {
        out.extend_from_slice(&id.to_be_bytes());
        match result {
            Ok(payload) => encode_payload(payload, out),
            Err(error) => {
                let text = serde_json::to_string(error).expect("errors serialize to JSON");
                out.push(IS_ERROR);
                encode_long_bytes(&text, out);
            }
        }
    });
}

fn encode_payload(payload: Payload<'_>, out: &mut Vec<u8>) {
    out.push(kind_flag(payload));
    encode_long_bytes(payload.as_bytes(), out);
}

fn kind_flag(payload: Payload<'_>) -> u8 {
    match payload {
        Payload::Text(_) => 0,
        Payload::Json(_) => IS_JSON,
        Payload::Bytes(_) => IS_BYTES,
    }
}

/// Appends a message batch.
pub fn encode_batch(batch: &broker::MessageBatch<'_>, audience: Audience<'_>, out: &mut Vec<u8>) {
    let Audience { ungrouped, groups } = audience;
    let keys = batch.idempotency_keys;
    // Reserve up front, because `out` may have no capacity yet.
    let payload_len: usize = batch.items.iter().map(|item| item.payload.len()).sum();
    out.reserve(BATCH_HEADER_LEN + ITEM_HEADER_LEN * batch.items.len() + payload_len);
    encode_frame(out, MESSAGES, |out| {
        out.push(flag(ungrouped, UNGROUPED) | flag(!keys.is_empty(), HAS_KEYS));
        out.extend_from_slice(&(groups.len() as u32).to_be_bytes());
        for group in groups {
            encode_short_str(group, out);
        }
        encode_short_str(batch.channel, out);
        encode_short_str(batch.from, out);
        out.extend_from_slice(&batch.at.at().unix_ms().to_be_bytes());
        out.extend_from_slice(&batch.first_seq.get().to_be_bytes());
        out.extend_from_slice(&batch.first_id.hlc.get().to_be_bytes());
        out.extend_from_slice(&batch.first_id.server.to_be_bytes());
        if batch.first_id.position().is_some() {
            out.extend_from_slice(&batch.previous_position.get().to_be_bytes());
        }

        out.extend_from_slice(&(batch.items.len() as u32).to_be_bytes());
        for item in batch.items {
            let flags = kind_flag(item.payload)
                | flag(item.headers.is_some(), HAS_HEADERS)
                | flag(item.reply.is_some(), HAS_REPLY);
            let raw = item.payload.as_bytes();
            let length = length_prefix(raw.len());
            out.extend_from_slice(&[flags, length[0], length[1], length[2], length[3]]);
            out.extend_from_slice(raw);
            if let Some(headers) = item.headers {
                encode_long_bytes(headers, out);
            }
            if let Some(reply) = &item.reply {
                encode_short_str(reply, out);
            }
        }

        for range in keys {
            out.extend_from_slice(&(range.index as u32).to_be_bytes());
            out.extend_from_slice(&(range.count as u32).to_be_bytes());
            out.extend_from_slice(&range.number.to_be_bytes());
            encode_short_str(&range.prefix, out);
        }
    });
}

fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

fn length_prefix(length: usize) -> [u8; 4] {
    let length = u32::try_from(length).expect("messages are shorter than 4 GiB");
    length.to_be_bytes()
}

fn encode_frame(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind]);
    body(out);
    let length = length_prefix(out.len() - start - 4);
    out[start..start + 4].copy_from_slice(&length);
}

/// Appends `text` with a `u16` length prefix.
fn encode_short_str(text: &str, out: &mut Vec<u8>) {
    let length = u16::try_from(text.len()).expect("names are validated on input");
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// Appends `bytes` with a `u32` length prefix.
fn encode_long_bytes(bytes: impl AsRef<[u8]>, out: &mut Vec<u8>) {
    let bytes = bytes.as_ref();
    out.extend_from_slice(&length_prefix(bytes.len()));
    out.extend_from_slice(bytes);
}

fn decode_batch(body: &[u8]) -> Result<RemoteBatch<'_>, &'static str> {
    let mut reader = FrameReader { rest: body };
    let flags = reader.byte()?;
    let groups = u32::from_be_bytes(reader.array()?);
    // Collecting does not preallocate, so a forged count cannot cause a large allocation.
    let groups = (0..groups)
        .map(|_| reader.name())
        .collect::<Result<_, _>>()?;
    let channel = reader.channel()?;
    let from = validate_sender(reader.short_str()?).map_err(|_| "invalid name")?;
    let at = Timestamp::from_unix_ms(i64::from_be_bytes(reader.array()?));
    let first_seq = Seq::new(u64::from_be_bytes(reader.array()?));
    let hlc = Hlc::new(u64::from_be_bytes(reader.array()?));
    let server = u16::from_be_bytes(reader.array()?);
    let first_id = MessageId { hlc, server };
    let previous_position = if first_id.position().is_some() {
        Position::new(u64::from_be_bytes(reader.array()?))
    } else {
        Position::ZERO
    };

    let count = u32::from_be_bytes(reader.array()?) as usize;
    let mut items = Items::with_capacity(count.min(reader.rest.len() / ITEM_HEADER_LEN));
    for _ in 0..count {
        let flags = reader.byte()?;
        let payload = reader.payload(flags)?;
        let headers = if flags & HAS_HEADERS != 0 {
            Some(validate_json(reader.long_str()?)?)
        } else {
            None
        };
        let reply = if flags & HAS_REPLY != 0 {
            Some(reader.channel()?.into())
        } else {
            None
        };
        items.push(Item {
            payload,
            headers,
            reply,
        });
    }

    let mut keys = Vec::new();
    while flags & HAS_KEYS != 0 && !reader.rest.is_empty() {
        let index = u32::from_be_bytes(reader.array()?) as usize;
        let count = u32::from_be_bytes(reader.array()?) as usize;
        let number = u64::from_be_bytes(reader.array()?);
        if index.checked_add(count).is_none_or(|end| end > items.len()) {
            return Err("idempotency key range out of bounds");
        }
        keys.push(IdempotencyKeys {
            index,
            count,
            prefix: reader.short_str()?.into(),
            number,
        });
    }

    reader.finish()?;
    let ungrouped = flags & UNGROUPED != 0;
    Ok(RemoteBatch {
        ungrouped,
        groups,
        channel,
        from,
        at,
        first_seq,
        first_id,
        items,
        keys,
        previous_position,
    })
}

fn decode_request(body: &[u8]) -> Result<RemoteRequest<'_>, &'static str> {
    let mut reader = FrameReader { rest: body };
    let request = RemoteRequest {
        id: u64::from_be_bytes(reader.array()?),
        timeout: Duration::from_millis(u64::from_be_bytes(reader.array()?)),
        service: reader.channel()?,
        from: reader.name()?,
        payload: reader.byte().and_then(|flags| reader.payload(flags))?,
    };
    reader.finish()?;
    Ok(request)
}

fn decode_call(body: &[u8]) -> Result<CallFrame<'_>, &'static str> {
    let mut reader = FrameReader { rest: body };
    let call = CallFrame {
        id: u64::from_be_bytes(reader.array()?),
        timeout: Duration::from_millis(u64::from_be_bytes(reader.array()?)),
        procedure: reader.short_str()?,
        argument: reader.long_str()?,
    };
    reader.finish()?;
    Ok(call)
}

fn decode_result(body: &[u8]) -> Result<(u64, Result<Payload<'_>, ProtocolError>), &'static str> {
    let mut reader = FrameReader { rest: body };
    let id = u64::from_be_bytes(reader.array()?);
    let flags = reader.byte()?;
    let result = if flags & IS_ERROR != 0 {
        Err(serde_json::from_str(reader.long_str()?).map_err(|_| "invalid error body")?)
    } else {
        Ok(reader.payload(flags)?)
    };
    reader.finish()?;
    Ok((id, result))
}

/// Checks that `raw` is valid JSON, since it is forwarded to clients verbatim.
fn validate_json(raw: &str) -> Result<&str, &'static str> {
    Scanner::new(raw)
        .value()
        .map(|()| raw)
        .map_err(|_| "invalid JSON payload")
}

struct FrameReader<'a> {
    rest: &'a [u8],
}

impl<'a> FrameReader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], &'static str> {
        self.rest
            .split_off(..length)
            .ok_or("unexpected end of frame")
    }

    fn finish(&self) -> Result<(), &'static str> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err("trailing bytes")
        }
    }

    fn payload(&mut self, flags: u8) -> Result<Payload<'a>, &'static str> {
        if flags & IS_BYTES != 0 {
            let length = u32::from_be_bytes(self.array()?);
            return self.take(length as usize).map(Payload::Bytes);
        }
        let raw = self.long_str()?;
        Ok(if flags & IS_JSON != 0 {
            Payload::Json(validate_json(raw)?)
        } else {
            Payload::Text(raw)
        })
    }

    fn byte(&mut self) -> Result<u8, &'static str> {
        Ok(self.take(1)?[0])
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let (bytes, rest) = self
            .rest
            .split_first_chunk()
            .ok_or("unexpected end of frame")?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn text(&mut self, length: usize) -> Result<&'a str, &'static str> {
        simdutf8::basic::from_utf8(self.take(length)?).map_err(|_| "invalid UTF-8")
    }

    fn short_str(&mut self) -> Result<&'a str, &'static str> {
        let length = u16::from_be_bytes(self.array()?);
        self.text(usize::from(length))
    }

    /// Reads and validates a client or group name.
    fn name(&mut self) -> Result<&'a str, &'static str> {
        validate_client_name(self.short_str()?).map_err(|_| "invalid name")
    }

    /// Reads and validates a channel or service name, which share their syntax.
    fn channel(&mut self) -> Result<&'a str, &'static str> {
        validate_channel_name(self.short_str()?).map_err(|_| "invalid channel name")
    }

    fn long_str(&mut self) -> Result<&'a str, &'static str> {
        let length = u32::from_be_bytes(self.array()?);
        self.text(length as usize)
    }
}
