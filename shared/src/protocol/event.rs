//! Events and replies, in the form in which clients deserialize them.
//!
//! The server encodes the same objects directly through [`crate::encoding`], without these types.

use crate::encoding::{MessageRef, Payload};
use crate::message::amendment;
use crate::message::headers::Headers;
use crate::message::id::{MessageId, Seq};
use crate::message::notification::Notification;
use crate::protocol::error::ProtocolError;
use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;

/// An object received by a JSON or frame client: either a command reply or an event.
#[derive(Debug)]
// Almost all values are messages, so boxing would add an allocation per message.
#[allow(clippy::large_enum_variant)]
pub enum Incoming {
    /// The reply to a command.
    Reply {
        /// The raw `id` of the command, or `None` if a command without an id was rejected.
        re: Option<Box<RawValue>>,
        /// The `ok` object, or the error.
        result: Result<Box<RawValue>, ProtocolError>,
    },
    /// An event pushed by the server.
    Event(ServerEvent),
}

/// An event pushed by the server. Its first key, `event`, identifies the variant.
#[derive(Debug)]
pub enum ServerEvent {
    /// A message published to a subscribed channel.
    Message(Message),
    /// The new form of a message that was edited or deleted. See [`crate::message::amendment`].
    Amended(Message),
    /// A direct message to this client.
    Direct(Direct),
    /// A request to a service that this client provides.
    Request(Request),
    /// An informational notice.
    Notice(Notice),
    /// The hub is about to close the connection.
    Closing(Closing),
    /// A heartbeat. The client must respond, but any data counts as a response.
    Ping,
    /// The name of an event that this version does not recognize. Clients should ignore it.
    Unknown(String),
}

impl Incoming {
    /// Parses a JSON object received from the hub, without its line terminator or length prefix.
    ///
    /// Fails if the object is malformed, or is neither a reply nor an event.
    pub fn parse(json: &[u8]) -> Result<Incoming, serde_json::Error> {
        #[derive(Deserialize)]
        struct TopLevel {
            re: Option<Box<RawValue>>,
            ok: Option<Box<RawValue>>,
            error: Option<ProtocolError>,
            event: Option<String>,
        }

        // Most objects are messages. Recognizing them by their first key avoids parsing them twice.
        if json.starts_with(br#"{"event":"message""#) {
            let message = simdutf8::basic::from_utf8(json)
                .ok()
                .and_then(Message::parse_canonical);
            let message = message.map_or_else(|| serde_json::from_slice(json), Ok);
            return message.map(|message| Incoming::Event(ServerEvent::Message(message)));
        }

        let object: TopLevel = serde_json::from_slice(json)?;
        let Some(event) = object.event else {
            let result = match (object.ok, object.error) {
                (Some(ok), None) => Ok(ok),
                (_, Some(error)) => Err(error),
                (None, None) => {
                    return Err(serde::de::Error::custom("neither a reply nor an event"));
                }
            };
            return Ok(Incoming::Reply {
                re: object.re,
                result,
            });
        };

        Ok(Incoming::Event(match event.as_str() {
            "message" => ServerEvent::Message(serde_json::from_slice(json)?),
            "amended" => ServerEvent::Amended(serde_json::from_slice(json)?),
            "direct" => ServerEvent::Direct(serde_json::from_slice(json)?),
            "request" => ServerEvent::Request(serde_json::from_slice(json)?),
            "notice" => ServerEvent::Notice(serde_json::from_slice(json)?),
            "closing" => ServerEvent::Closing(serde_json::from_slice(json)?),
            "ping" => ServerEvent::Ping,
            _ => ServerEvent::Unknown(event),
        }))
    }
}

/// A channel message. `channel`, `origin` and `seq` identify it across the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Message {
    /// The channel that the message was published to.
    pub channel: String,
    /// The publisher's name.
    pub from: String,
    /// The message's sequence number within its channel and origin. It starts at 1 and has no gaps.
    #[schemars(with = "u64")]
    pub seq: Seq,
    /// The source that assigned `seq`: the database for a durable channel, otherwise a server
    /// process. A server has a new origin after each restart.
    pub origin: String,
    /// When the server accepted the message (RFC 3339).
    pub at: String,
    /// The message's id. Live messages include it only if the client requested ids in `hello`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<MessageId>,
    /// The payload: any JSON value, exactly as published.
    pub data: Box<RawValue>,
    /// The wildcard pattern that matched, if the message was received through one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The message's headers.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
    /// The channel to reply to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// The delivery id to pass to `ack`. Present only if the message was delivered to a consumer
    /// group that uses acknowledgments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// How many times the message has been delivered to the consumer group, including this time. It
    /// is 0 unless the group uses acknowledgments.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u32,
}

fn is_zero(attempt: &u32) -> bool {
    *attempt == 0
}

impl Message {
    /// Parses [`Message::at`], which stays text because most messages are only passed on.
    pub fn time(&self) -> Option<Timestamp> {
        Rfc3339::parse(&self.at)
    }

    /// Copies a borrowed message. Returns `None` if its payload is invalid JSON.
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

    /// Parses the message's notification headers.
    pub fn notification(&self) -> Notification<'_> {
        Notification::from_headers(&self.headers)
    }

    /// Returns `true` if the message was edited after it was published.
    pub fn is_edited(&self) -> bool {
        self.headers.get(amendment::EDITED).is_some()
    }

    /// Returns the name of the user who deleted the message, or `None` if it is not a tombstone.
    pub fn deleted_by(&self) -> Option<Cow<'_, str>> {
        let name = self.headers.get(amendment::DELETED_BY)?;
        (self.data.get() == r#""""#).then_some(name)
    }

    /// Borrows the message for encoding.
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

    /// Parses a message in the exact form that the hub emits: keys in order, no whitespace before
    /// the payload, and no escapes in names.
    ///
    /// Returns `None` for any other form. The caller then falls back to serde, which takes about
    /// twice as long.
    fn parse_canonical(json: &str) -> Option<Message> {
        let mut rest = json.strip_prefix(r#"{"event":"message","channel":""#)?;
        let channel = take_string(&mut rest, r#"","from":""#)?;
        let from = take_string(&mut rest, r#"","seq":"#)?;

        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (seq, after) = rest.split_at(digits);
        // JSON does not allow leading zeros.
        let seq = seq
            .parse()
            .ok()
            .filter(|n: &u64| *n > 0 && !seq.starts_with('0'))
            .map(Seq::new)?;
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
        let value = data.next()?.ok()?;
        rest = &rest[data.byte_offset()..];

        let trailing = match rest.strip_prefix(',') {
            Some(fields) => serde_json::from_str(&format!("{{{fields}")).ok()?,
            None if rest == "}" => TrailingFields::default(),
            None => return None,
        };
        Some(Message {
            channel,
            from,
            seq,
            origin,
            at,
            id,
            data: value,
            via: trailing.via,
            headers: trailing.headers,
            reply: trailing.reply,
            delivery: trailing.delivery,
            attempt: trailing.attempt,
        })
    }
}

/// The optional fields that follow the payload.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TrailingFields {
    via: Option<String>,
    headers: Headers<'static>,
    reply: Option<String>,
    delivery: Option<String>,
    attempt: u32,
}

/// Consumes a string that has no escapes, and then `suffix`, from the start of `rest`. `suffix`
/// must begin with the string's closing quote.
fn take_string(rest: &mut &str, suffix: &str) -> Option<String> {
    let (text, after) = rest.split_at(memchr::memchr2(b'"', b'\\', rest.as_bytes())?);
    *rest = after.strip_prefix(suffix)?;
    text.bytes().all(|b| b >= b' ').then(|| text.to_owned())
}

/// A direct message from one client to another.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Direct {
    /// The sender's name.
    pub from: String,
    /// Identifies the server that accepted the message. Changes when that server restarts.
    pub origin: String,
    /// When the server accepted the message (RFC 3339).
    pub at: String,
    /// The payload: any JSON value, exactly as sent.
    pub data: Box<RawValue>,
    /// The channel of the conversation, if the hub has stored the message. A client that subscribes
    /// to that channel receives the message there too.
    #[serde(default)]
    pub channel: Option<String>,
    /// The id of the stored message.
    #[serde(default)]
    pub id: Option<MessageId>,
}

/// The location of a direct message between two accounts in the hub's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoredDirect {
    /// The channel of the conversation.
    pub channel: String,
    /// The message's id.
    pub id: MessageId,
}

/// A request to a service.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceRequest")]
pub struct Request {
    /// The id to pass to `respond`.
    pub request_id: String,
    /// The name of the requested service.
    pub service: String,
    /// The caller's name.
    pub from: String,
    /// The payload: any JSON value.
    pub data: Box<RawValue>,
}

/// An informational notice from the server.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
pub struct Notice {
    /// The kind of notice: `welcome`, `rename`, `gap`, `drain`, `deleted` or `access`.
    pub code: String,
    /// A human-readable description.
    pub message: String,
    /// In an `access` notice, the channel or pattern whose subscription was revoked. In a `deleted`
    /// notice, the channel that was deleted.
    #[serde(default)]
    pub channel: Option<String>,
    /// In an `access` notice, the consumer group whose deletion ended the subscription to
    /// `channel`. `None` if the client lost a permission.
    #[serde(default)]
    pub group: Option<String>,
    /// In an `access` notice, the service that the client may no longer provide.
    #[serde(default)]
    pub service: Option<String>,
}

impl Notice {
    /// The cause that ends a `gap` notice if a crash may have lost unacknowledged messages.
    pub const CRASH_CAUSE: &str = "a server has crashed, and had not acknowledged them";

    /// How a `gap` notice starts if messages did not reach the client, as opposed to messages that
    /// the history lacks.
    pub const RECOVERABLE_GAPS: [&str; 3] =
        ["messages from ", "no response from ", "live messages "];

    /// Returns `true` for a `gap` notice about messages that the history may have.
    pub fn is_recoverable_gap(&self) -> bool {
        let mut prefixes = Notice::RECOVERABLE_GAPS.into_iter();
        self.code == "gap" && prefixes.any(|prefix| self.message.starts_with(prefix))
    }

    /// Returns `true` for the `gap` notice that follows a crash, whether or not anything was lost.
    pub fn is_crash_warning(&self) -> bool {
        self.code == "gap" && self.message.ends_with(Notice::CRASH_CAUSE)
    }
}

/// The last event before the hub closes the connection.
#[derive(Debug, Clone, Deserialize)]
pub struct Closing {
    /// The reason for closing.
    #[serde(flatten)]
    pub error: ProtocolError,
    /// The minimum delay before reconnecting, in milliseconds.
    #[serde(default)]
    pub retry_ms: u64,
    /// The addresses of other servers to try.
    #[serde(default)]
    pub alternate_servers: Vec<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    /// Returns a sample message in which `replacement.0` is replaced with `replacement.1`.
    fn message_json(replacement: (&str, &str)) -> String {
        concat!(
            r#"{"event":"message","channel":"ops.builds","from":"bob","seq":17,"#,
            r#""origin":"alpha-1","at":"2026-05-01T09:30:00.123Z","id":"Ve5QRQ800H39","#,
            r#""data":{"n":[1, "x"]},"via":"ops.*"}"#
        )
        .replace(replacement.0, replacement.1)
    }

    #[test]
    fn closing_event_carries_denial_reason() {
        use crate::protocol::error::DenialReason;

        let error = ProtocolError::denied(DenialReason::LoginRequired, "no");
        let mut out = Vec::new();
        crate::encoding::json::push_closing(&error, 0, &[], &mut out);
        let event = String::from_utf8(out).unwrap();
        let parse = |event: &str| serde_json::from_str::<Closing>(event).unwrap().error;
        assert_eq!(parse(&event), error);

        let newer = event.replace("login-required", "added-later");
        assert_eq!(parse(&newer).reason, Some(DenialReason::Unknown));
    }

    #[test]
    fn fast_path_parses_canonical_messages() {
        let without_via = message_json((r#","via":"ops.*""#, ""));
        let with_headers =
            message_json((r#","via":"ops.*""#, r#","headers":{"a":"b\n"},"reply":"r""#));
        for data in [
            r#"{"n":[1, "x"]}"#,
            r#""a\"b\u00fc ü""#,
            "17",
            "null",
            "-1.5e3",
            r#""""#,
        ] {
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
            assert!(
                Message::parse_canonical(&message_json(replacement)).is_none(),
                "{replacement:?}"
            );
        }
        let unknown_field = message_json((r#","via":"ops.*""#, r#","later":true"#));
        assert!(matches!(
            Incoming::parse(unknown_field.as_bytes()),
            Ok(Incoming::Event(ServerEvent::Message(_)))
        ));
    }

    proptest! {
        /// If the fast path accepts a mutated message, serde must produce the same result.
        #[test]
        fn fast_path_agrees_with_serde(
            at in 0usize..200,
            inserted in "[\\PC\t]{0,3}",
            deleted in 0usize..4,
        ) {
            let line = message_json(("", ""));
            let boundary = |at: usize| {
                (at.min(line.len())..=line.len()).find(|at| line.is_char_boundary(*at)).unwrap()
            };
            let head = &line[..boundary(at)];
            let tail = &line[boundary(at + deleted)..];
            let mutated = format!("{head}{inserted}{tail}");
            if let Some(message) = Message::parse_canonical(&mutated) {
                let general = serde_json::from_str::<Message>(&mutated);
                prop_assert_eq!(format!("{message:?}"), format!("{:?}", general.unwrap()));
            }
        }
    }
}
