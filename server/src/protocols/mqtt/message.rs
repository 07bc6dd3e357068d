//! MQTT's messages as the hub's, and back: properties are headers, and the response topic is `reply`. Also the formats in
//! which the hub writes to MQTT clients. Pure, but for the clock that messages with an expiry need.

use super::packet::property::*;
use super::packet::{reason_of, PUBLISH};
use super::read::{self, Value};
use super::write::{long_property, push_bytes, push_text, push_varint, text_property, Wire};
use crate::translate::{publishers_name, HeadersBuilder, TOPICS};
use base64::prelude::{Engine, BASE64_STANDARD};
use hubbub_hub::format::Verbatim;
use hubbub_hub::{Format, Item, Now};
use hubbub_shared::encoding::{MessageRef, Out, Payload};
use hubbub_shared::message::{unpack, Headers, Message, TRANSIENT_SEQ};
use hubbub_shared::refusal::Refusal;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

const QOS: &str = "mqtt-qos";
const RETAIN: &str = "mqtt-retain";
/// When the message expires, in milliseconds since 1970.
const EXPIRES: &str = "mqtt-expires";
/// Marks a redelivery, and counts the members of its shared subscription that were sent it without acknowledging it.
const ATTEMPTS: &str = "mqtt-attempts";
/// In Base64.
const CORRELATION: &str = "mqtt-correlation";
const IS_UTF8: &str = "mqtt-utf8";
const MEDIA_TYPE: &str = "content-type";

/// The headers of most messages, by QoS. They are neither built nor parsed.
const PLAIN: [&str; 3] = [r#"{"mqtt-qos":"0"}"#, r#"{"mqtt-qos":"1"}"#, r#"{"mqtt-qos":"2"}"#];

/// A client's message as the hub publishes it. Without the time, it does not expire.
#[inline]
pub fn draft<'a>(message: &read::Message<'a>, now_ms: Option<i64>) -> Result<Message<'a>, Refusal> {
    if message.properties.0.iter().all(|(id, _)| *id == TOPIC_ALIAS) && !message.retain {
        if let Ok(text) = simdutf8::basic::from_utf8(message.payload) {
            return Ok(Message {
                payload: Payload::Text(text).into(),
                headers: Headers::trusted(Some(PLAIN[usize::from(message.qos)])),
                reply: None,
            });
        }
    }
    let (mut headers, mut reply) = (HeadersBuilder::default(), None);
    headers.reserve(MEDIA_TYPE);
    headers.set(QOS, itoa::Buffer::new().format(message.qos));
    if message.retain {
        headers.set(RETAIN, "1");
    }
    for property in &message.properties.0 {
        match *property {
            (PAYLOAD_FORMAT, Value::Number(format)) => headers.set(IS_UTF8, &format.to_string()),
            (CONTENT_TYPE, Value::Text(text)) => headers.set(MEDIA_TYPE, text),
            (RESPONSE_TOPIC, Value::Text(topic)) => reply = Some(TOPICS.valid_channel(topic)?),
            (CORRELATION_DATA, Value::Bytes(bytes)) => {
                headers.set(CORRELATION, &BASE64_STANDARD.encode(bytes))
            }
            (USER, Value::Pair(name, value)) => headers.add(name, value)?,
            _ => {}
        }
    }
    let mut draft = Message::from_bytes(message.payload, headers.headers, reply);
    now_ms
        .into_iter()
        .for_each(|now_ms| expire(&mut draft, message.properties.number(MESSAGE_EXPIRY), now_ms));
    Ok(draft)
}

/// Has a draft of [`draft`] expire after so many seconds. 0 is never, as with mosquitto.
pub fn expire(draft: &mut Message<'_>, seconds: Option<u32>, now_ms: i64) {
    if let Some(seconds @ 1..) = seconds {
        draft.headers.append(EXPIRES, &(now_ms + 1000 * i64::from(seconds)).to_string());
    }
}

/// Marks a message as a redelivery after so many failed attempts.
pub fn set_attempts(draft: &mut Message<'_>, attempts: u8) {
    draft.headers.set(ATTEMPTS, itoa::Buffer::new().format(attempts));
}

/// What the headers of a message say about its delivery.
#[derive(Clone, Copy)]
pub struct Terms {
    /// The publisher's QoS. Messages of other protocols get whatever the subscriber has asked for.
    pub qos: u8,
    /// Whether it was published as a retained one.
    pub retain: bool,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: i64,
    /// For a redelivery, the number of its failed attempts.
    pub attempts: Option<u8>,
}

impl Terms {
    /// Reads them.
    #[inline]
    pub fn of(headers: Option<&str>) -> Terms {
        let mut terms = Terms { qos: 2, retain: false, expires_ms: i64::MAX, attempts: None };
        let Some(headers) = headers else { return terms };
        match PLAIN.iter().position(|plain| *plain == headers) {
            Some(qos) => terms.qos = qos as u8,
            None => Headers::trusted(Some(headers)).for_each(|name, value| match name {
                QOS => terms.qos = value.parse().unwrap_or(2),
                RETAIN => terms.retain = true,
                EXPIRES => terms.expires_ms = value.parse().unwrap_or(i64::MAX),
                ATTEMPTS => terms.attempts = value.parse().ok(),
                _ => {}
            }),
        }
        terms
    }

    /// Returns whether no session may store the message with this `seq`. A redelivery has no `seq` either.
    #[inline]
    pub fn is_transient(&self, seq: u64) -> bool {
        seq == TRANSIENT_SEQ && self.attempts.is_none()
    }
}

/// What a `PUBLISH` says beside the message.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Delivery {
    /// 0, 1 or 2.
    pub qos: u8,
    /// The retain flag.
    pub retain: bool,
    /// The subscription identifier, or 0.
    pub id: u32,
    /// The packet id, or 0 before it has one.
    pub packet: u16,
    /// Whether it was sent before.
    #[serde(skip)]
    pub is_repeated: bool,
}

impl Delivery {
    /// Appends the packet.
    #[inline]
    pub fn push(self, channel: &str, item: &Item<'_>, wire: Wire, out: &mut Vec<u8>) {
        let payload = self.push_head(channel, item, wire, out);
        out.extend_from_slice(&payload);
    }

    /// Appends all but the payload, which it returns.
    #[inline]
    fn push_head<'a>(self, channel: &str, item: &Item<'a>, wire: Wire, out: &mut Vec<u8>) -> Cow<'a, [u8]> {
        let mut properties = Vec::new();
        let payload =
            unpack(item.payload, item.headers.filter(|headers| !PLAIN.contains(headers)), |name, value| {
                if wire.is_v5 {
                    push_property(name, value, &mut properties);
                }
            });
        if let Some(reply) = item.reply.as_ref().filter(|_| wire.is_v5) {
            properties.extend(text_property(RESPONSE_TOPIC, &TOPICS.name(reply.trim_start_matches('#'))));
        }
        if self.id > 0 {
            properties.push(SUBSCRIPTION_ID);
            push_varint(self.id as usize, &mut properties);
        }
        out.push(PUBLISH | u8::from(self.is_repeated) << 3 | self.qos << 1 | u8::from(self.retain));
        let start = out.len();
        out.extend_from_slice(&[0; 2]);
        TOPICS.push(channel, out);
        let topic = (out.len() - start - 2) as u16;
        out[start..start + 2].copy_from_slice(&topic.to_be_bytes());
        if self.qos > 0 {
            out.extend_from_slice(&self.packet.to_be_bytes());
        }
        wire.push_properties(&properties, out);
        // The length is known only now, and belongs in front.
        let end = out.len();
        push_varint(end - start + payload.len(), out);
        out[start..].rotate_left(end - start);
        payload
    }
}

fn push_property(name: &str, value: &str, out: &mut Vec<u8>) {
    match (name, publishers_name(name)) {
        (MEDIA_TYPE, _) => out.extend(text_property(CONTENT_TYPE, value)),
        (IS_UTF8, _) => out.extend([PAYLOAD_FORMAT, u8::from(value == "1")]),
        (EXPIRES, _) => {
            let left_ms = value.parse().unwrap_or(i64::MAX).saturating_sub(Now::read().unix_ms).max(0) as u64;
            out.extend(long_property(MESSAGE_EXPIRY, left_ms.div_ceil(1000).try_into().unwrap_or(u32::MAX)));
        }
        (CORRELATION, _) => {
            out.push(CORRELATION_DATA);
            push_bytes(&BASE64_STANDARD.decode(value).unwrap_or_default(), out);
        }
        (_, Some(name)) => {
            out.extend(text_property(USER, name));
            push_text(value, out);
        }
        (_, None) => {}
    }
}

/// A message without what its run has in common.
#[inline]
pub fn item<'a>(message: &MessageRef<'a>) -> Item<'a> {
    Item { payload: message.payload, headers: message.headers, reply: message.reply.map(Cow::Borrowed) }
}

/// The number under which subscribers share the bytes of messages with QoS 0.
pub fn shared_number(id: u32, keeps_retain: bool) -> u64 {
    2 * u64::from(id) + u64::from(keeps_retain)
}

#[inline]
fn shared(message: &MessageRef<'_>, number: u64) -> Delivery {
    Delivery {
        id: (number / 2) as u32,
        retain: number % 2 == 1 && Terms::of(message.headers).retain,
        ..Delivery::default()
    }
}

const fn format_of<const IS_V5: bool, const IS_SOCKET: bool>() -> Format {
    macro_rules! wire {
        () => {
            Wire { is_v5: IS_V5, is_socket: IS_SOCKET }
        };
    }
    Format {
        message: |message, number, out| {
            wire!()
                .push(out, |out| shared(message, number).push(message.channel, &item(message), wire!(), out));
        },
        verbatim: Some(Verbatim {
            payload: |message| match message.payload {
                Payload::Text(text)
                    if !IS_SOCKET && message.headers.is_none_or(|headers| PLAIN.contains(&headers)) =>
                {
                    Some(text.as_bytes())
                }
                Payload::Bytes(bytes) if !IS_SOCKET => Some(bytes),
                _ => None,
            },
            around: |message, number, _, out| {
                shared(message, number).push_head(message.channel, &item(message), wire!(), out);
                out.len()
            },
        }),
        has_ids: true,
        ..Format::replies_only("mqtt", |what, out| {
            if let Out::Closing(why, _, others) = what {
                wire!()
                    .push(out, |out| wire!().push_disconnect(reason_of(why.code), &why.message, others, out));
            }
        })
    }
}

/// How a connection is written to.
pub fn format(wire: Wire) -> &'static Format {
    static ALL: [[Format; 2]; 2] = [
        [format_of::<false, false>(), format_of::<false, true>()],
        [format_of::<true, false>(), format_of::<true, true>()],
    ];
    &ALL[usize::from(wire.is_v5)][usize::from(wire.is_socket)]
}
