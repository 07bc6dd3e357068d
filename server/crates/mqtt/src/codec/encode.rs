//! Encoding of the packets sent to MQTT clients.

use super::packet::{CONNACK, DISCONNECT, property, reason};
use hubbub_app::interop::translate::is_printable;
use hubbub_net::websocket::push_binary;

/// The encoding parameters of one connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct WireFormat {
    /// Whether packets have properties and reason codes.
    pub is_v5: bool,
    /// Whether packets are wrapped in WebSocket frames.
    pub is_websocket: bool,
}

impl WireFormat {
    /// Appends the output of `write_packets`, in a WebSocket frame if necessary.
    #[inline]
    pub fn push_framed(self, out: &mut Vec<u8>, write_packets: impl FnOnce(&mut Vec<u8>)) {
        if self.is_websocket {
            push_binary(out, write_packets);
        } else {
            write_packets(out);
        }
    }

    /// Appends a length-prefixed property list, or nothing before MQTT 5.
    #[inline]
    pub fn push_properties(self, properties: &[u8], out: &mut Vec<u8>) {
        if self.is_v5 {
            push_varint(properties.len(), out);
            out.extend_from_slice(properties);
        }
    }

    /// Appends a packet of type `kind`, whose body consists of `variable_header`, `properties` and
    /// `payload`.
    pub fn push_packet(
        self,
        kind: u8,
        variable_header: &[u8],
        properties: &[u8],
        payload: &[u8],
        out: &mut Vec<u8>,
    ) {
        let mut encoded_properties = Vec::new();
        self.push_properties(properties, &mut encoded_properties);
        out.push(kind);
        let length = variable_header.len() + encoded_properties.len() + payload.len();
        push_varint(length, out);
        for part in [variable_header, &encoded_properties, payload] {
            out.extend_from_slice(part);
        }
    }

    /// Appends a `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`.
    pub fn push_ack(self, kind: u8, packet_id: u16, reason: u8, out: &mut Vec<u8>) {
        let [high, low] = packet_id.to_be_bytes();
        if self.is_v5 && reason > 0 {
            out.extend([kind, 3, high, low, reason]);
        } else {
            out.extend([kind, 2, high, low]);
        }
    }

    /// Appends a `CONNACK` that rejects the connection. Before MQTT 5, appends nothing if `code`
    /// has no equivalent return code.
    pub fn push_connack_error(self, code: u8, message: &str, out: &mut Vec<u8>) {
        // Older versions have their own return codes (MQTT 3.1.1, section 3.2.2.3).
        let code = match code {
            _ if self.is_v5 => code,
            reason::UNSUPPORTED_VERSION => 1,
            reason::BAD_CLIENT_ID => 2,
            reason::QUOTA_EXCEEDED | reason::UNSPECIFIED => 3,
            reason::NOT_AUTHORIZED => 5,
            _ => return,
        };
        let properties = text_property(property::REASON_STRING, message);
        self.push_packet(CONNACK, &[0, code], &properties, &[], out);
    }

    /// Appends a `DISCONNECT` that refers the client to the servers in `alternatives`. Appends
    /// nothing before MQTT 5, where only clients send `DISCONNECT`.
    pub fn push_disconnect(
        self,
        code: u8,
        message: &str,
        alternatives: &[String],
        out: &mut Vec<u8>,
    ) {
        if self.is_v5 {
            let mut properties = text_property(property::REASON_STRING, message);
            if !alternatives.is_empty() {
                let servers = alternatives.join(" ");
                properties.extend(text_property(property::SERVER_REFERENCE, &servers));
            }
            self.push_packet(DISCONNECT, &[code], &properties, &[], out);
        }
    }
}

/// Appends a variable byte integer (MQTT 5.0, section 1.5.5).
#[inline]
pub(crate) fn push_varint(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends length-prefixed binary data, truncated to 65,535 bytes.
pub(crate) fn push_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.extend(length.to_be_bytes());
    out.extend_from_slice(&bytes[..length.into()]);
}

/// Appends a length-prefixed string, replacing the characters that MQTT forbids with spaces. Text
/// from other protocols may contain such characters.
pub(crate) fn push_text(text: &str, out: &mut Vec<u8>) {
    let text = &text[..text.floor_char_boundary(u16::MAX.into())];
    push_bytes(text.replace(|c| !is_printable(c), " ").as_bytes(), out);
}

/// Encodes a string property.
pub(crate) fn text_property(id: u8, text: &str) -> Vec<u8> {
    let mut out = vec![id];
    push_text(text, &mut out);
    out
}

/// Encodes a four-byte integer property.
pub(crate) fn u32_property(id: u8, number: u32) -> impl Iterator<Item = u8> {
    [id].into_iter().chain(number.to_be_bytes())
}
