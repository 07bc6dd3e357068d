//! Events and replies as the client library parses them. The server writes the same shapes through
//! [`crate::encoding`], without these types.

use crate::encoding::{MessageRef, Payload};
use crate::message::headers::Headers;
use crate::message_id::MessageId;
use crate::notification::Notification;
use crate::refusal::ProtocolError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Anything that the hub sends to a JSON or frame client: the reply to a command, or an event.
#[derive(Debug)]
// Nearly all are messages: a box would cost each an allocation.
#[allow(clippy::large_enum_variant)]
pub enum Incoming {
    /// A reply.
    Reply {
        /// The command's `id` as it was written; `None` if a refused command had none.
        re: Option<Box<RawValue>>,
        /// The `ok` object, or the refusal.
        result: Result<Box<RawValue>, ProtocolError>,
    },
    /// An event.
    Event(Event),
}

/// An event. Its first key, `event`, names the kind.
#[derive(Debug)]
pub enum Event {
    /// A message of a channel.
    Message(Message),
    /// A message to this client alone.
    Direct(Direct),
    /// A request to a service that this client offers.
    Request(Request),
    /// A notice.
    Notice(Notice),
    /// The hub is about to close the connection.
    Closing(Closing),
    /// A heartbeat. Any byte answers it.
    Ping,
    /// An event that this release does not know, by its name. Ignore it.
    Unknown(String),
}

impl Incoming {
    /// Reads one JSON object that the hub sent, without its line end or length.
    pub fn parse(json: &[u8]) -> Result<Incoming, serde_json::Error> {
        #[derive(Deserialize)]
        struct Envelope {
            re: Option<Box<RawValue>>,
            ok: Option<Box<RawValue>>,
            error: Option<ProtocolError>,
            event: Option<String>,
        }
        // Nearly all that arrives is messages. The first key identifies them, so that they are parsed only once.
        if json.starts_with(br#"{"event":"message""#) {
            let message = simdutf8::basic::from_utf8(json).ok().and_then(Message::parse_canonical);
            let message = message.map_or_else(|| serde_json::from_slice(json), Ok);
            return message.map(|message| Incoming::Event(Event::Message(message)));
        }
        let envelope: Envelope = serde_json::from_slice(json)?;
        let Some(event) = envelope.event else {
            let result = match (envelope.ok, envelope.error) {
                (Some(ok), None) => Ok(ok),
                (_, Some(error)) => Err(error),
                (None, None) => return Err(serde::de::Error::custom("neither a reply nor an event")),
            };
            return Ok(Incoming::Reply { re: envelope.re, result });
        };
        Ok(Incoming::Event(match event.as_str() {
            "message" => Event::Message(serde_json::from_slice(json)?),
            "direct" => Event::Direct(serde_json::from_slice(json)?),
            "request" => Event::Request(serde_json::from_slice(json)?),
            "notice" => Event::Notice(serde_json::from_slice(json)?),
            "closing" => Event::Closing(serde_json::from_slice(json)?),
            "ping" => Event::Ping,
            _ => Event::Unknown(event),
        }))
    }
}

/// A channel message. `channel`, `origin` and `seq` identify it in the whole cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Message {
    /// The channel.
    pub channel: String,
    /// The publisher's name.
    pub from: String,
    /// The message's sequence number within its channel and origin. It starts at 1 and has no gaps.
    pub seq: u64,
    /// The id of the server run that accepted the message.
    pub origin: String,
    /// When the server accepted the message (RFC 3339).
    pub at: String,
    /// The message's id. Live messages have it only if `hello` asked for ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<MessageId>,
    /// The payload: any JSON value, as it was written.
    pub data: Box<RawValue>,
    /// The pattern that matched, for wildcard subscriptions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The message's headers.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
    /// The channel to reply to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// The argument for `ack`, in a consumer group with acknowledgements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// The number of deliveries to the consumer group, including this one; 0 outside of such groups.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u32,
}

fn is_zero(attempt: &u32) -> bool {
    *attempt == 0
}

impl Message {
    /// A message as the server has it.
    pub fn from_ref(message: &MessageRef<'_>) -> Option<Message> {
        Some(Message {
            channel: message.channel.to_owned(),
            from: message.from.to_owned(),
            seq: message.seq,
            origin: message.origin.to_owned(),
            at: message.at.to_owned(),
            id: message.id,
            data: message.payload.to_json()?,
            via: message.via.map(str::to_owned),
            headers: Headers::trusted(message.headers).into_owned(),
            reply: message.reply.map(str::to_owned),
            delivery: None,
            attempt: 0,
        })
    }

    /// What its headers say about how to show it.
    pub fn notification(&self) -> Notification<'_> {
        Notification::from_headers(&self.headers)
    }

    /// The message, ready to be encoded.
    pub fn to_ref(&self) -> MessageRef<'_> {
        MessageRef {
            channel: &self.channel,
            from: &self.from,
            seq: self.seq,
            id: self.id,
            origin: &self.origin,
            at: &self.at,
            payload: Payload::Json(self.data.get()),
            via: self.via.as_deref(),
            headers: self.headers.as_json(),
            reply: self.reply.as_deref(),
        }
    }

    /// Fast path for messages in the exact form that the hub writes: keys in order, no spaces before the payload,
    /// no escapes in names. `None` for any other form; the general parser then reads it, at twice the cost.
    fn parse_canonical(json: &str) -> Option<Message> {
        let mut rest = json.strip_prefix(r#"{"event":"message","channel":""#)?;
        let channel = take_string(&mut rest, r#"","from":""#)?;
        let from = take_string(&mut rest, r#"","seq":"#)?;
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (seq, after) = rest.split_at(digits);
        // The general parser refuses leading zeros too.
        let seq = seq.parse().ok().filter(|n: &u64| *n > 0 && !seq.starts_with('0'))?;
        rest = after.strip_prefix(r#","origin":""#)?;
        let origin = take_string(&mut rest, r#"","at":""#)?;
        let at = take_string(&mut rest, r#"",""#)?;
        let id = match rest.strip_prefix(r#"id":""#) {
            Some(after) => {
                rest = after;
                Some(take_string(&mut rest, r#"",""#)?.parse().ok()?)
            }
            None => None,
        };
        rest = rest.strip_prefix(r#"data":"#)?;
        let mut data = serde_json::Deserializer::from_str(rest).into_iter::<Box<RawValue>>();
        let (value, end) = (data.next()?.ok()?, data.byte_offset());
        rest = &rest[end..];
        let trailing = match rest.strip_prefix(',') {
            Some(fields) => serde_json::from_str(&format!("{{{fields}")).ok()?,
            None if rest == "}" => TrailingFields::default(),
            None => return None,
        };
        let TrailingFields { via, headers, reply, delivery, attempt } = trailing;
        let data = value;
        Some(Message { channel, from, seq, origin, at, id, data, via, headers, reply, delivery, attempt })
    }
}

/// The keys that may follow the payload.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrailingFields {
    via: Option<String>,
    headers: Headers<'static>,
    reply: Option<String>,
    delivery: Option<String>,
    attempt: u32,
}

/// Takes a text without escapes, its closing quote, and `then`.
fn take_string(rest: &mut &str, suffix: &str) -> Option<String> {
    let (name, after) = rest.split_at(memchr::memchr2(b'"', b'\\', rest.as_bytes())?);
    *rest = after.strip_prefix(suffix)?;
    name.bytes().all(|b| b >= b' ').then(|| name.to_owned())
}

/// A message to one client.
#[derive(Debug, Clone, Deserialize)]
pub struct Direct {
    /// The sender's name.
    pub from: String,
    /// The id of the server run that accepted the message.
    pub origin: String,
    /// When the server accepted it, UTC with milliseconds.
    pub at: String,
    /// The payload, as it was written.
    pub data: Box<RawValue>,
}

/// A request to a service.
#[derive(Debug, Clone, Deserialize)]
pub struct Request {
    /// Repeat it in `respond`.
    pub request_id: String,
    /// The service.
    pub service: String,
    /// The caller's name.
    pub from: String,
    /// The payload.
    pub data: Box<RawValue>,
}

/// A notice: `welcome`, `rename`, `gap`, `drain` or `access`.
#[derive(Debug, Clone, Deserialize)]
pub struct Notice {
    /// Its kind.
    pub code: String,
    /// The text for people.
    pub message: String,
    /// For `access`: what the client is no longer subscribed to.
    #[serde(default)]
    pub channel: Option<String>,
    /// For `access`: the service that the client no longer offers.
    #[serde(default)]
    pub service: Option<String>,
}

/// The hub is about to close the connection.
#[derive(Debug, Clone, Deserialize)]
pub struct Closing {
    /// The reason.
    #[serde(flatten)]
    pub error: ProtocolError,
    /// When to reconnect at the earliest, in milliseconds.
    #[serde(default)]
    pub retry_ms: u64,
    /// Other servers to connect to.
    #[serde(default, rename = "try")]
    pub alternate_servers: Vec<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn message_json(replacement: (&str, &str)) -> String {
        concat!(
            r#"{"event":"message","channel":"ops.builds","from":"bob","seq":17,"origin":"alpha-1","#,
            r#""at":"2026-05-01T09:30:00.123Z","id":"Ve5QRQ800H39","data":{"n":[1, "x"]},"via":"ops.*"}"#
        )
        .replace(replacement.0, replacement.1)
    }

    #[test]
    fn fast_path_parses_canonical_messages() {
        let without_via = message_json((r#","via":"ops.*""#, ""));
        let with_headers = message_json((r#","via":"ops.*""#, r#","headers":{"a":"b\n"},"reply":"r""#));
        for data in [r#"{"n":[1, "x"]}"#, r#""a\"b\u00fc ü""#, "17", "null", "-1.5e3", r#""""#] {
            for json in [&message_json(("", "")), &without_via, &with_headers] {
                let json = json.replace(r#"{"n":[1, "x"]}"#, data);
                let message = Message::parse_canonical(&json).expect(&json);
                assert_eq!(
                    format!("{message:?}"),
                    format!("{:?}", serde_json::from_str::<Message>(&json).unwrap())
                );
                assert_eq!(message.data.get(), data);
            }
        }
    }

    #[test]
    fn fast_path_declines_non_canonical_messages() {
        for replacement in [
            (r#""bob""#, r#""b\u006fb""#),
            (r#""bob""#, "\"b\tb\""),
            ("17", "017"),
            ("17", "-17"),
            ("17", "99999999999999999999"),
            (r#","at""#, r#", "at""#),
            (r#","via":"ops.*""#, r#","seq":18"#),
            (r#","via":"ops.*""#, r#","later":true"#),
            (r#","via":"ops.*""#, r#","via":"ops.*",""#),
            (r#"[1, "x"]"#, "[1, "),
            (r#""ops.*"}"#, r#""ops.*"}}"#),
            (r#""ops.*"}"#, r#""ops.*""#),
        ] {
            assert!(Message::parse_canonical(&message_json(replacement)).is_none(), "{replacement:?}");
        }
        let unknown_field = message_json((r#","via":"ops.*""#, r#","later":true"#));
        assert!(matches!(Incoming::parse(unknown_field.as_bytes()), Ok(Incoming::Event(Event::Message(_)))));
    }

    proptest! {
        /// For any damaged input: if the fast path reads it, the general parser reads the same.
        #[test]
        fn fast_path_agrees_with_serde(at in 0usize..200, inserted in "[\\PC\t]{0,3}", deleted in 0usize..4) {
            let line = message_json(("", ""));
            let boundary = |at: usize| (at.min(line.len())..=line.len()).find(|at| line.is_char_boundary(*at)).unwrap();
            let mutated = format!("{}{inserted}{}", &line[..boundary(at)], &line[boundary(at + deleted)..]);
            if let Some(message) = Message::parse_canonical(&mutated) {
                let general = serde_json::from_str::<Message>(&mutated);
                prop_assert_eq!(format!("{message:?}"), format!("{:?}", general.unwrap()));
            }
        }
    }
}
