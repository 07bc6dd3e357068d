//! Conversion between MQTT messages and hub messages, and the output formats for MQTT clients.
//!
//! MQTT properties are stored as hub headers, except for the response topic, which becomes the
//! message's reply channel.

use super::decode::{self, PropValue};
use super::encode::{WireFormat, push_bytes, push_text, push_varint, text_property, u32_property};
use super::packet::property::*;
use super::packet::{PUBLISH, reason_code};
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_app::interop::translate::{HeadersBuilder, TOPICS, original_header_name};
use hubbub_broker::outbox::format::ZeroCopyEncoder;
use hubbub_broker::{Format, Item};
use hubbub_shared::encoding::{MessageRef, Outgoing, Payload};
use hubbub_shared::message::headers::MQTT_ATTEMPTS;
use hubbub_shared::message::{Headers, ItemBuf, Seq, TRANSIENT_SEQ, unpack};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::{Timestamp, clock};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt::NumBuffer;

const QOS_HEADER: &str = "mqtt-qos";
const RETAIN_HEADER: &str = "mqtt-retain";
/// The expiry time, in milliseconds since the Unix epoch.
const EXPIRES_HEADER: &str = "mqtt-expires";
/// The correlation data, in Base64.
const CORRELATION_HEADER: &str = "mqtt-correlation";
const UTF8_HEADER: &str = "mqtt-utf8";
const CONTENT_TYPE_HEADER: &str = "content-type";

/// The serialized headers of a message without properties, indexed by QoS. This common case skips
/// building and parsing JSON.
const QOS_ONLY_HEADERS: [&str; 3] = [
    r#"{"mqtt-qos":"0"}"#,
    r#"{"mqtt-qos":"1"}"#,
    r#"{"mqtt-qos":"2"}"#,
];
/// Like [`QOS_ONLY_HEADERS`], for a binary payload.
const BINARY_QOS_ONLY_HEADERS: [&str; 3] = [
    r#"{"mqtt-qos":"0","encoding":"base64"}"#,
    r#"{"mqtt-qos":"1","encoding":"base64"}"#,
    r#"{"mqtt-qos":"2","encoding":"base64"}"#,
];

/// Returns the QoS if `headers` are those of a message without properties.
#[inline]
fn qos_without_properties(headers: &str) -> Option<u8> {
    let find = |table: &[&str; 3]| table.iter().position(|candidate| *candidate == headers);
    let qos = find(&QOS_ONLY_HEADERS).or_else(|| find(&BINARY_QOS_ONLY_HEADERS))?;
    Some(qos as u8)
}

/// Converts a client's message to a hub message. The expiry interval is ignored if `now` is
/// `None`.
#[inline]
pub(crate) fn to_hub_message<'a>(
    incoming: &decode::ApplicationMessage<'a>,
    now: Option<Timestamp>,
) -> Result<ItemBuf<'a>, ProtocolError> {
    let properties = &incoming.properties;
    if properties.0.iter().all(|(id, _)| *id == TOPIC_ALIAS) && !incoming.retain {
        let qos = usize::from(incoming.qos);
        let (payload, headers) = match Payload::detect(incoming.payload) {
            text @ Payload::Text(_) => (text, QOS_ONLY_HEADERS[qos]),
            binary => (binary, BINARY_QOS_ONLY_HEADERS[qos]),
        };
        return Ok(ItemBuf {
            payload: payload.into(),
            headers: Headers::trusted(Some(headers)),
            reply: None,
        });
    }

    let mut headers = HeadersBuilder::default();
    let mut reply = None;
    headers.reserve(CONTENT_TYPE_HEADER);
    headers.append_protocol_header(QOS_HEADER, incoming.qos.format_into(&mut NumBuffer::new()));
    if incoming.retain {
        headers.append_protocol_header(RETAIN_HEADER, "1");
    }
    for property in &properties.0 {
        match *property {
            (PAYLOAD_FORMAT, PropValue::Number(format)) => {
                headers.append_protocol_header(UTF8_HEADER, &format.to_string())
            }
            (CONTENT_TYPE, PropValue::Text(text)) => {
                headers.append_protocol_header(CONTENT_TYPE_HEADER, text)
            }
            (RESPONSE_TOPIC, PropValue::Text(topic)) => reply = Some(TOPICS.valid_channel(topic)?),
            (CORRELATION_DATA, PropValue::Bytes(bytes)) => {
                headers.append_protocol_header(CORRELATION_HEADER, &BASE64_STANDARD.encode(bytes))
            }
            (USER_PROPERTY, PropValue::Pair(name, value)) => {
                headers.append_user_header(name, value)?
            }
            _ => {}
        }
    }

    let mut message = ItemBuf::from_bytes(incoming.payload, headers.headers, reply);
    if let Some(now) = now {
        set_expiry(&mut message, properties.number(MESSAGE_EXPIRY), now);
    }
    Ok(message)
}

/// Sets a message to expire `seconds` after `now`. As in Mosquitto, 0 means never.
pub(crate) fn set_expiry(message: &mut ItemBuf<'_>, seconds: Option<u32>, now: Timestamp) {
    if let Some(seconds @ 1..) = seconds {
        let at = now.add_ms(1000 * i64::from(seconds));
        message
            .headers
            .append(EXPIRES_HEADER, &at.unix_ms().to_string());
    }
}

/// Parses the value of [`EXPIRES_HEADER`]. An invalid one means never.
fn parse_expiry(value: &str) -> Timestamp {
    value
        .parse()
        .map_or(Timestamp::MAX, Timestamp::from_unix_ms)
}

/// Marks a message as a redelivery and records its number of failed attempts.
pub(crate) fn set_attempts(message: &mut ItemBuf<'_>, attempts: u8) {
    message.headers.set(MQTT_ATTEMPTS, &attempts.to_string());
}

/// The MQTT delivery attributes stored in a message's headers.
#[derive(Clone, Copy)]
pub struct MessageAttributes {
    /// The publisher's QoS. Messages from other protocols count as QoS 2, so the subscription's QoS
    /// applies.
    pub qos: u8,
    /// Whether the publisher set the retain flag.
    pub retain: bool,
    /// The expiry time, or [`Timestamp::MAX`] for none.
    pub expires_at: Timestamp,
    /// The number of failed attempts, if this is a redelivery.
    pub attempts: Option<u8>,
}

impl MessageAttributes {
    /// Reads the attributes from the headers of `message`.
    #[inline]
    pub fn of(message: &ItemBuf<'_>) -> MessageAttributes {
        MessageAttributes::from_headers(message.headers.as_json())
    }

    /// Reads the attributes from serialized headers.
    #[inline]
    pub fn from_headers(headers: Option<&str>) -> MessageAttributes {
        let mut attrs = MessageAttributes {
            qos: 2,
            retain: false,
            expires_at: Timestamp::MAX,
            attempts: None,
        };
        let Some(headers) = headers else {
            return attrs;
        };
        match qos_without_properties(headers) {
            Some(qos) => attrs.qos = qos,
            None => Headers::trusted(Some(headers)).for_each(|name, value| match name {
                QOS_HEADER => attrs.qos = value.parse().unwrap_or(2),
                RETAIN_HEADER => attrs.retain = true,
                EXPIRES_HEADER => attrs.expires_at = parse_expiry(&value),
                MQTT_ATTEMPTS => attrs.attempts = value.parse().ok(),
                _ => {}
            }),
        }
        attrs
    }

    /// Returns `true` if the message with sequence number `seq` is transient, which means that it
    /// must never be stored.
    ///
    /// Transient messages and redeliveries both have the placeholder `TRANSIENT_SEQ`, but only
    /// redeliveries have `attempts`.
    #[inline]
    pub fn is_transient(&self, seq: Seq) -> bool {
        seq == TRANSIENT_SEQ && self.attempts.is_none()
    }
}

/// The per-subscriber fields of an outgoing `PUBLISH`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct PublishFields {
    pub qos: u8,
    pub retain: bool,
    /// The subscription identifier, or 0 for none.
    pub subscription_id: u32,
    /// The packet ID, or 0 if none is assigned yet.
    pub packet_id: u16,
    /// Whether this is a retransmission.
    #[serde(skip)]
    pub is_dup: bool,
}

impl PublishFields {
    /// Appends a `PUBLISH` packet for `item`.
    #[inline]
    pub fn push_publish(self, channel: &str, item: &Item<'_>, wire: WireFormat, out: &mut Vec<u8>) {
        let payload = self.push_headers(channel, item, wire, out);
        out.extend_from_slice(&payload);
    }

    /// Appends a `PUBLISH` packet without its payload, and returns the payload.
    #[inline]
    fn push_headers<'a>(
        self,
        channel: &str,
        item: &Item<'a>,
        wire: WireFormat,
        out: &mut Vec<u8>,
    ) -> Cow<'a, [u8]> {
        let mut properties = Vec::new();
        // A text payload with the Base64 header must still be decoded.
        let plain_headers = match item.payload {
            Payload::Bytes(_) => &BINARY_QOS_ONLY_HEADERS,
            Payload::Text(_) | Payload::Json(_) => &QOS_ONLY_HEADERS,
        };
        let headers = item.headers.filter(|json| !plain_headers.contains(json));
        let payload = unpack(item.payload, headers, |name, value| {
            if wire.is_v5 {
                push_property(name, value, &mut properties);
            }
        });
        if let Some(reply) = &item.reply
            && wire.is_v5
        {
            let topic = TOPICS.name(reply.trim_start_matches('#'));
            properties.extend(text_property(RESPONSE_TOPIC, &topic));
        }
        if self.subscription_id > 0 {
            properties.push(SUBSCRIPTION_ID);
            push_varint(self.subscription_id as usize, &mut properties);
        }

        out.push(PUBLISH | u8::from(self.is_dup) << 3 | self.qos << 1 | u8::from(self.retain));
        let start = out.len();
        out.extend_from_slice(&[0; 2]);
        TOPICS.push(channel, out);
        let topic_len = (out.len() - start - 2) as u16;
        out[start..start + 2].copy_from_slice(&topic_len.to_be_bytes());
        if self.qos > 0 {
            out.extend_from_slice(&self.packet_id.to_be_bytes());
        }
        wire.push_properties(&properties, out);

        // The remaining length precedes the body but is known only now, so rotate it into place.
        let end = out.len();
        push_varint(end - start + payload.len(), out);
        out[start..].rotate_left(end - start);
        payload
    }
}

/// Appends the MQTT property that corresponds to a hub header, if there is one.
fn push_property(name: &str, value: &str, out: &mut Vec<u8>) {
    match (name, original_header_name(name)) {
        (CONTENT_TYPE_HEADER, _) => out.extend(text_property(CONTENT_TYPE, value)),
        (UTF8_HEADER, _) => out.extend([PAYLOAD_FORMAT, u8::from(value == "1")]),
        (EXPIRES_HEADER, _) => {
            let remaining_ms = parse_expiry(value).ms_since(clock::timestamp()).max(0) as u64;
            let seconds = remaining_ms.div_ceil(1000).try_into().unwrap_or(u32::MAX);
            out.extend(u32_property(MESSAGE_EXPIRY, seconds));
        }
        (CORRELATION_HEADER, _) => {
            out.push(CORRELATION_DATA);
            push_bytes(&BASE64_STANDARD.decode(value).unwrap_or_default(), out);
        }
        (_, Some(name)) => {
            out.extend(text_property(USER_PROPERTY, name));
            push_text(value, out);
        }
        (_, None) => {}
    }
}

/// Extracts the payload, headers and reply channel of a message.
#[inline]
pub(crate) fn to_item<'a>(message: &MessageRef<'a>) -> Item<'a> {
    Item {
        payload: message.payload,
        headers: message.headers,
        reply: message.reply.map(Cow::Borrowed),
    }
}

/// Packs the subscription options that affect the encoding of a QoS 0 message into one number. The
/// hub encodes a message once for all subscribers that have the same key.
pub(crate) fn encoding_key(subscription_id: u32, retain_as_published: bool) -> u64 {
    2 * u64::from(subscription_id) + u64::from(retain_as_published)
}

/// Returns the `PUBLISH` fields for subscribers whose [`encoding_key`] is `key`.
#[inline]
fn delivery_for_encoding_key(message: &MessageRef<'_>, key: u64) -> PublishFields {
    PublishFields {
        subscription_id: (key / 2) as u32,
        retain: key % 2 == 1 && MessageAttributes::from_headers(message.headers).retain,
        ..PublishFields::default()
    }
}

const fn format_of<const IS_V5: bool, const IS_WEBSOCKET: bool>() -> Format {
    macro_rules! wire {
        () => {
            WireFormat {
                is_v5: IS_V5,
                is_websocket: IS_WEBSOCKET,
            }
        };
    }
    Format {
        encode_message: |message, key, out| {
            wire!().push_framed(out, |out| {
                let fields = delivery_for_encoding_key(message, key);
                fields.push_publish(message.channel, &to_item(message), wire!(), out)
            });
        },
        zero_copy: Some(ZeroCopyEncoder {
            payload: |message| match (message.payload, message.headers) {
                _ if IS_WEBSOCKET => None,
                (Payload::Text(_), Some(json)) if !QOS_ONLY_HEADERS.contains(&json) => None,
                (Payload::Text(text), _) => Some(text.as_bytes()),
                (Payload::Bytes(bytes), _) => Some(bytes),
                (Payload::Json(_), _) => None,
            },
            encode_envelope: |message, key, _, out| {
                let fields = delivery_for_encoding_key(message, key);
                fields.push_headers(message.channel, &to_item(message), wire!(), out);
                out.len()
            },
        }),
        has_ids: true,
        skips_monitor_alerts: true,
        ..Format::replies_only("mqtt", |outgoing, out| {
            if let Outgoing::Closing(error, _, alternatives) = outgoing {
                wire!().push_framed(out, |out| {
                    let code = reason_code(error.code);
                    wire!().push_disconnect(code, &error.message, alternatives, out)
                });
            }
        })
    }
}

/// Returns the hub output format that corresponds to `wire`.
pub(crate) fn output_format(wire: WireFormat) -> &'static Format {
    static FORMATS: [[Format; 2]; 2] = [
        [format_of::<false, false>(), format_of::<false, true>()],
        [format_of::<true, false>(), format_of::<true, true>()],
    ];
    &FORMATS[usize::from(wire.is_v5)][usize::from(wire.is_websocket)]
}
