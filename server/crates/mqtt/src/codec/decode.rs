//! Decodes and validates the packets of MQTT 3.1, 3.1.1 and 5 clients, without copying payloads.

use super::packet::property::*;
use super::packet::reason::{MALFORMED, PROTOCOL_ERROR, TOO_LARGE, UNSUPPORTED_VERSION};
use super::packet::*;
use crate::filter::{self, NO_LOCAL, SHARE_PREFIX};
use hubbub_app::interop::translate::is_printable;

type Result<T> = std::result::Result<T, MqttError>;

/// The maximum number of properties per packet. Arbitrary, but far more than the hub uses.
const MAX_PROPERTIES: usize = 256;
/// The maximum number of topic filters per packet. Equal to the default subscription limit.
const MAX_FILTERS: usize = 10_000;

/// The reason codes of `PUBACK` and `PUBREC` (MQTT 5.0, section 3.4.2.1).
const PUBACK_CODES: &[u8] = &[0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99];
/// The reason codes of `PUBREL` and `PUBCOMP` (MQTT 5.0, section 3.6.2.1).
const PUBREL_CODES: &[u8] = &[0x00, 0x92];
/// The fixed-header flag that marks a retransmission.
const DUP: u8 = 0x08;

/// A control packet sent by a client.
#[derive(Debug, PartialEq)]
pub(crate) enum Packet<'a> {
    Connect(Box<Connect<'a>>),
    /// `PUBLISH`, with its packet ID (0 for QoS 0).
    Publish(ApplicationMessage<'a>, u16),
    /// `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`, as the packet type, the packet ID and the reason
    /// code.
    Ack(u8, u16, u8),
    /// `SUBSCRIBE`, with the packet ID, the subscription identifier (0 if absent), and each filter
    /// with its options.
    Subscribe(u16, u32, Vec<(&'a str, u8)>),
    /// `UNSUBSCRIBE`, with the packet ID and the filters.
    Unsubscribe(u16, Vec<&'a str>),
    Ping,
    /// `DISCONNECT`, with the reason code and an updated session expiry interval.
    Disconnect(u8, Option<u32>),
}

/// A `CONNECT` packet.
#[derive(Debug, PartialEq)]
pub(crate) struct Connect<'a> {
    pub version: MqttVersion,
    /// Whether the client is a Mosquitto bridge, which implies No Local and Retain As Published.
    pub is_bridge: bool,
    /// Whether to discard any existing session.
    pub clean_start: bool,
    /// The keep-alive interval in seconds, or 0 if disabled.
    pub keep_alive_s: u16,
    pub properties: Properties<'a>,
    /// Empty if the server should assign one.
    pub client_id: &'a str,
    /// The message to publish if the connection is lost.
    pub will: Option<ApplicationMessage<'a>>,
    /// Empty if absent.
    pub user: &'a str,
    /// Empty if absent.
    pub password: &'a [u8],
}

/// The message in a `PUBLISH`, or the will in a `CONNECT`.
#[derive(Debug, PartialEq)]
pub(crate) struct ApplicationMessage<'a> {
    /// Empty if a topic alias is used instead. Not yet validated; see [`validate_topic`].
    pub topic: &'a str,
    pub qos: u8,
    pub retain: bool,
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

/// `(identifier, value)` pairs, in wire order.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Properties<'a>(pub Vec<(u8, PropValue<'a>)>);

/// The value of a property.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum PropValue<'a> {
    Number(u32),
    Text(&'a str),
    Bytes(&'a [u8]),
    Pair(&'a str, &'a str),
}

impl Properties<'_> {
    pub(crate) fn contains(&self, id: u8) -> bool {
        self.0.iter().any(|(property_id, _)| *property_id == id)
    }

    /// Returns the value of a numeric property.
    #[inline]
    pub(crate) fn number(&self, id: u8) -> Option<u32> {
        self.0.iter().find_map(|property| match *property {
            (property_id, PropValue::Number(number)) if property_id == id => Some(number),
            _ => None,
        })
    }
}

/// A version of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MqttVersion {
    V31,
    V311,
    V5,
}

impl MqttVersion {
    /// Returns the protocol version of the `CONNECT` at the start of `bytes`, defaulting to 3.1.1.
    pub(crate) fn detect(bytes: &[u8]) -> Self {
        let mut reader = PacketReader {
            rest: bytes.get(1..).unwrap_or_default(),
            version: Self::V311,
        };
        match reader
            .read_varint()
            .and_then(|_| reader.read_binary())
            .and_then(|_| reader.read_u8())
        {
            // The high bit of the protocol level marks a Mosquitto bridge.
            Ok(3 | 0x83) => Self::V31,
            Ok(5) => Self::V5,
            _ => Self::V311,
        }
    }
}

/// Decodes the first packet in `bytes` and returns it with its length, or `None` if it is
/// incomplete.
#[inline]
pub(crate) fn decode(
    bytes: &[u8],
    version: MqttVersion,
    max_len: usize,
) -> Result<Option<(Packet<'_>, usize)>> {
    let Some((&first_byte, rest)) = bytes.split_first() else {
        return Ok(None);
    };
    // The remaining length has up to four bytes, and the high bit means that another follows.
    if rest.len() < 4 && rest.iter().all(|byte| byte & 0x80 != 0) {
        return Ok(None);
    }

    let mut reader = PacketReader { rest, version };
    let length = reader.read_varint()? as usize;
    let total = bytes.len() - reader.rest.len() + length;
    if total > max_len {
        let message = format!("a packet may have at most {max_len} bytes, not {total}");
        return Err(MqttError(TOO_LARGE, message.into()));
    }

    let Some(rest) = reader.rest.get(..length) else {
        return Ok(None);
    };
    reader.rest = rest;
    let packet = if first_byte & 0xf0 == PUBLISH {
        reader.publish(first_byte)?
    } else {
        reader.non_publish_packet(first_byte)?
    };
    if !reader.rest.is_empty() {
        return malformed("unexpected bytes after the last field of a packet");
    }
    Ok(Some((packet, total)))
}

/// Validates the topic name of a published message.
#[inline]
pub(crate) fn validate_topic(topic: &str) -> Result<()> {
    if topic.is_empty() || topic.contains(|c| c == '+' || c == '#' || !is_printable(c)) {
        return malformed("a topic must be non-empty, without wildcards or control characters");
    }
    Ok(())
}

struct PacketReader<'a> {
    rest: &'a [u8],
    version: MqttVersion,
}

impl<'a> PacketReader<'a> {
    #[inline]
    fn is_v5(&self) -> bool {
        self.version == MqttVersion::V5
    }

    #[inline]
    fn publish(&mut self, flags: u8) -> Result<Packet<'a>> {
        let qos = flags >> 1 & 3;
        let retain = flags & 1 != 0;
        if qos > 2 {
            return malformed("QoS must be 0, 1 or 2");
        }
        if qos == 0 && flags & DUP != 0 {
            return malformed("a message with QoS 0 must not have the DUP flag");
        }
        let topic = self.read_utf8()?;
        let packet_id = if qos > 0 { self.read_packet_id()? } else { 0 };
        let message = ApplicationMessage {
            topic,
            qos,
            retain,
            properties: self.message_properties(TOPIC_ALIAS)?,
            payload: std::mem::take(&mut self.rest),
        };
        Ok(Packet::Publish(message, packet_id))
    }

    /// Decodes any packet other than `PUBLISH`.
    fn non_publish_packet(&mut self, kind: u8) -> Result<Packet<'a>> {
        // MQTT 3.1 sets DUP on every retransmitted packet that expects an acknowledgment.
        let allows_dup = self.version == MqttVersion::V31
            && matches!(kind & !DUP, PUBREL | SUBSCRIBE | UNSUBSCRIBE);
        let kind = if allows_dup { kind & !DUP } else { kind };
        Ok(match kind {
            CONNECT => Packet::Connect(self.connect()?.into()),
            PUBACK | PUBREC | PUBREL | PUBCOMP => {
                let packet_id = self.read_packet_id()?;
                let (code, _) = self.reason(&[REASON_STRING])?;
                let codes = match kind {
                    PUBACK | PUBREC => PUBACK_CODES,
                    _ => PUBREL_CODES,
                };
                if !codes.contains(&code) {
                    return protocol_error("invalid reason code for this packet type");
                }
                Packet::Ack(kind, packet_id, code)
            }
            SUBSCRIBE => {
                let packet_id = self.read_subscribe_packet_id()?;
                let id = self.properties(&[SUBSCRIPTION_ID])?.number(SUBSCRIPTION_ID);
                let filters = self.filters(PacketReader::filter_with_options)?;
                Packet::Subscribe(packet_id, id.unwrap_or(0), filters)
            }
            UNSUBSCRIBE => {
                let packet_id = self.read_subscribe_packet_id()?;
                self.properties(&[])?;
                Packet::Unsubscribe(packet_id, self.filters(PacketReader::filter)?)
            }
            PINGREQ => Packet::Ping,
            DISCONNECT => {
                let (reason, properties) =
                    self.reason(&[SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE])?;
                Packet::Disconnect(reason, properties.number(SESSION_EXPIRY))
            }
            _ => {
                // The packet type is one that clients may not send, or else its flags are invalid.
                let reason = match kind >> 4 {
                    1 | 3..=8 | 10 | 12 | 14 => MALFORMED,
                    _ => PROTOCOL_ERROR,
                };
                let message = format!("invalid packet type or flags {kind:#04x}");
                return Err(MqttError(reason, message.into()));
            }
        })
    }

    fn connect(&mut self) -> Result<Connect<'a>> {
        let name = self.read_binary()?;
        let level = self.read_u8()?;
        // The high bit of the protocol level marks a Mosquitto bridge.
        let is_supported = matches!(
            (name, level),
            (b"MQIsdp", 3 | 0x83) | (b"MQTT", 4 | 0x84 | 5)
        );
        if !is_supported {
            let message = "unsupported protocol version: expected MQTT 3.1, 3.1.1 or 5";
            return Err(MqttError(UNSUPPORTED_VERSION, message.into()));
        }

        // The bit positions of the connect flags (MQTT 5.0, section 3.1.2.3).
        const RESERVED: u8 = 0;
        const CLEAN_START: u8 = 1;
        const WILL: u8 = 2;
        const WILL_RETAIN: u8 = 5;
        const PASSWORD: u8 = 6;
        const USER_NAME: u8 = 7;

        let flags = self.read_u8()?;
        let keep_alive_s = self.read_u16()?;
        let flag = |bit: u8| flags & 1 << bit != 0;
        let qos = flags >> 3 & 3;
        if flag(RESERVED) || qos > 2 || !flag(WILL) && (qos > 0 || flag(WILL_RETAIN)) {
            return malformed("invalid CONNECT flags");
        }

        let properties = self.properties(&[
            SESSION_EXPIRY,
            RECEIVE_MAXIMUM,
            MAXIMUM_PACKET_SIZE,
            TOPIC_ALIAS_MAXIMUM,
            REQUEST_RESPONSE_INFORMATION,
            REQUEST_PROBLEM_INFORMATION,
            AUTHENTICATION_METHOD,
            AUTHENTICATION_DATA,
        ])?;
        if properties.contains(AUTHENTICATION_DATA) && !properties.contains(AUTHENTICATION_METHOD) {
            return protocol_error("authentication data requires an authentication method");
        }
        if !self.is_v5() && flag(PASSWORD) && !flag(USER_NAME) {
            return malformed("before MQTT 5, a password requires a user name");
        }

        let mut connect = Connect {
            version: self.version,
            is_bridge: level > 0x80,
            clean_start: flag(CLEAN_START),
            keep_alive_s,
            properties,
            client_id: self.read_string()?,
            will: None,
            user: "",
            password: &[],
        };
        if flag(WILL) {
            let properties = self.message_properties(WILL_DELAY)?;
            let topic = self.read_utf8()?;
            let payload = self.read_binary()?;
            connect.will = Some(ApplicationMessage {
                topic,
                qos,
                retain: flag(WILL_RETAIN),
                properties,
                payload,
            });
        }
        if flag(USER_NAME) {
            connect.user = self.read_string()?;
        }
        if flag(PASSWORD) {
            connect.password = self.read_binary()?;
        }
        Ok(connect)
    }

    fn filter(&mut self) -> Result<&'a str> {
        let text = self.read_string()?;
        if !text.chars().all(is_printable) {
            return malformed("a filter must not contain control characters");
        }
        if !filter::is_well_formed(text) {
            return malformed(
                "invalid filter: expected a form such as a/+/c, a/# or $share/GROUP/a",
            );
        }
        Ok(text)
    }

    /// Reads a filter of a `SUBSCRIBE`, and its subscription options.
    fn filter_with_options(&mut self) -> Result<(&'a str, u8)> {
        let filter = self.filter()?;
        let options = self.read_u8()?;
        // The low two bits are the QoS. MQTT 5 adds flags, and Retain Handling (0 to 2) in bits 4
        // and 5.
        let limit = if self.is_v5() { 0x30 } else { 3 };
        if options & 3 == 3 || options >= limit {
            return malformed("invalid subscription options");
        }
        if options & NO_LOCAL != 0 && filter.starts_with(SHARE_PREFIX) {
            return protocol_error("a shared subscription must not set No Local");
        }
        Ok((filter, options))
    }

    fn filters<T>(&mut self, read_one: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut filters = vec![read_one(self)?];
        while !self.rest.is_empty() {
            if filters.len() >= MAX_FILTERS {
                let message = "a packet may have at most 10000 filters";
                return Err(MqttError(TOO_LARGE, message.into()));
            }
            filters.push(read_one(self)?);
        }
        Ok(filters)
    }

    /// Reads a reason code and properties. A packet may end before either of them.
    fn reason(&mut self, allowed: &[u8]) -> Result<(u8, Properties<'a>)> {
        let mut reason = 0;
        if self.is_v5() && !self.rest.is_empty() {
            reason = self.read_u8()?;
        }
        if self.rest.is_empty() {
            return Ok((reason, Properties::default()));
        }
        Ok((reason, self.properties(allowed)?))
    }

    /// Reads the properties of a `PUBLISH` or a will. `extra_id` is the one property that is
    /// specific to the caller: the topic alias or the will delay.
    #[inline]
    fn message_properties(&mut self, extra_id: u8) -> Result<Properties<'a>> {
        self.properties(&[
            extra_id,
            PAYLOAD_FORMAT,
            MESSAGE_EXPIRY,
            CONTENT_TYPE,
            RESPONSE_TOPIC,
            CORRELATION_DATA,
        ])
    }

    /// Reads a property list, rejecting any property that is neither in `allowed` nor a user
    /// property.
    #[inline]
    fn properties(&mut self, allowed: &[u8]) -> Result<Properties<'a>> {
        let length = if self.is_v5() { self.read_varint()? } else { 0 };
        let mut reader = PacketReader {
            rest: self.take(length as usize)?,
            version: MqttVersion::V5,
        };
        let mut properties = Properties::default();
        while !reader.rest.is_empty() {
            let id = reader.read_u8()?;
            if id != USER_PROPERTY && !allowed.contains(&id) {
                return malformed("property not allowed in this packet type");
            }
            if id != USER_PROPERTY && properties.contains(id) {
                return protocol_error("a property may appear only once");
            }
            if properties.0.len() >= MAX_PROPERTIES {
                let message = "a packet may have at most 256 properties";
                return Err(MqttError(TOO_LARGE, message.into()));
            }
            properties.0.push((id, reader.value(id)?));
        }
        Ok(properties)
    }

    fn value(&mut self, id: u8) -> Result<PropValue<'a>> {
        let (number, range) = match id {
            USER_PROPERTY => return Ok(PropValue::Pair(self.read_string()?, self.read_string()?)),
            RESPONSE_TOPIC => {
                let topic = self.read_string()?;
                if topic.is_empty() || topic.contains(['+', '#']) {
                    return protocol_error("a response topic must be non-empty, without wildcards");
                }
                return Ok(PropValue::Text(topic));
            }
            CONTENT_TYPE | REASON_STRING | SERVER_REFERENCE | AUTHENTICATION_METHOD => {
                return self.read_string().map(PropValue::Text);
            }
            CORRELATION_DATA | AUTHENTICATION_DATA => {
                return self.read_binary().map(PropValue::Bytes);
            }
            PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
                (self.read_u8()?.into(), 0..=1)
            }
            TOPIC_ALIAS | TOPIC_ALIAS_MAXIMUM => (self.read_u16()?.into(), 0..=u32::MAX),
            RECEIVE_MAXIMUM => (self.read_u16()?.into(), 1..=u32::MAX),
            SUBSCRIPTION_ID => (self.read_varint()?, 1..=u32::MAX),
            MAXIMUM_PACKET_SIZE => (self.read_u32()?, 1..=u32::MAX),
            _ => (self.read_u32()?, 0..=u32::MAX),
        };
        if !range.contains(&number) {
            return protocol_error("property value out of range");
        }
        Ok(PropValue::Number(number))
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        match self.rest.split_off(..length) {
            Some(field) => Ok(field),
            None => malformed("packet ends in the middle of a field"),
        }
    }

    #[inline]
    fn read_u8(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    #[inline]
    fn read_u16(&mut self) -> Result<u16> {
        Ok(u16::from_be_bytes([self.read_u8()?, self.read_u8()?]))
    }

    fn read_u32(&mut self) -> Result<u32> {
        Ok(u32::from(self.read_u16()?) << 16 | u32::from(self.read_u16()?))
    }

    fn read_packet_id(&mut self) -> Result<u16> {
        match self.read_u16()? {
            0 => protocol_error("a packet ID must not be 0"),
            id => Ok(id),
        }
    }

    /// Reads the packet ID of a `SUBSCRIBE` or `UNSUBSCRIBE`. As in Mosquitto, an ID of 0 is
    /// reported as a malformed packet instead of a protocol error.
    fn read_subscribe_packet_id(&mut self) -> Result<u16> {
        self.read_packet_id()
            .map_err(|MqttError(_, message)| MqttError(MALFORMED, message))
    }

    #[inline]
    fn read_varint(&mut self) -> Result<u32> {
        let mut number = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.read_u8()?;
            number |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                if self.is_v5() && byte == 0 && shift > 0 {
                    return malformed("a length must use the shortest encoding");
                }
                return Ok(number);
            }
        }
        malformed("a length must not exceed four bytes")
    }

    #[inline]
    fn read_binary(&mut self) -> Result<&'a [u8]> {
        let length = self.read_u16()?;
        self.take(length.into())
    }

    #[inline]
    fn read_utf8(&mut self) -> Result<&'a str> {
        std::str::from_utf8(self.read_binary()?).or_else(|_| malformed("strings must be UTF-8"))
    }

    fn read_string(&mut self) -> Result<&'a str> {
        let text = self.read_utf8()?;
        if text.contains('\0') {
            return malformed("strings must not contain U+0000");
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn partial_input_is_incomplete_or_decodes_identically(
            kind in prop::sample::select(vec![
                CONNECT, PUBLISH, PUBLISH | 3, PUBREC, SUBSCRIBE, UNSUBSCRIBE, DISCONNECT,
            ]),
            body in prop::collection::vec(prop_oneof![5 => 0..4_u8, 1 => any::<u8>()], 0..16),
            version in prop::sample::select(vec![MqttVersion::V31, MqttVersion::V311, MqttVersion::V5]),
        ) {
            let bytes = [&[kind, body.len() as u8], &body[..]].concat();
            let whole = decode(&bytes, version, 16);
            prop_assert!(whole != Ok(None));
            for len in 0..bytes.len() {
                let partial = decode(&bytes[..len], version, 16);
                prop_assert!(partial == Ok(None) || partial == whole);
            }
        }
    }
}
