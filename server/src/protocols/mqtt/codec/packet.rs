//! Constants from the MQTT specification: packet types, property identifiers and reason codes.

use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::borrow::Cow;

// The first byte of each packet type. For PUBLISH, the low four bits hold flags.
pub const CONNECT: u8 = 0x10;
pub const CONNACK: u8 = 0x20;
pub const PUBLISH: u8 = 0x30;
pub const PUBACK: u8 = 0x40;
pub const PUBREC: u8 = 0x50;
pub const PUBREL: u8 = 0x62;
pub const PUBCOMP: u8 = 0x70;
pub const SUBSCRIBE: u8 = 0x82;
pub const SUBACK: u8 = 0x90;
pub const UNSUBSCRIBE: u8 = 0xa2;
pub const UNSUBACK: u8 = 0xb0;
pub const PINGREQ: u8 = 0xc0;
pub const PINGRESP: u8 = 0xd0;
pub const DISCONNECT: u8 = 0xe0;

pub mod property {
    pub const PAYLOAD_FORMAT: u8 = 0x01;
    pub const MESSAGE_EXPIRY: u8 = 0x02;
    pub const CONTENT_TYPE: u8 = 0x03;
    pub const RESPONSE_TOPIC: u8 = 0x08;
    pub const CORRELATION_DATA: u8 = 0x09;
    pub const SUBSCRIPTION_ID: u8 = 0x0b;
    pub const SESSION_EXPIRY: u8 = 0x11;
    pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub const AUTHENTICATION_METHOD: u8 = 0x15;
    pub const AUTHENTICATION_DATA: u8 = 0x16;
    pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub const WILL_DELAY: u8 = 0x18;
    pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub const SERVER_REFERENCE: u8 = 0x1c;
    pub const REASON_STRING: u8 = 0x1f;
    pub const RECEIVE_MAXIMUM: u8 = 0x21;
    pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub const TOPIC_ALIAS: u8 = 0x23;
    pub const USER_PROPERTY: u8 = 0x26;
    pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
}

pub mod reason {
    pub const SUCCESS: u8 = 0x00;
    pub const NO_SUBSCRIBERS: u8 = 0x10;
    pub const NO_SUBSCRIPTION: u8 = 0x11;
    /// The lowest reason code that indicates a failure.
    pub const UNSPECIFIED: u8 = 0x80;
    pub const MALFORMED: u8 = 0x81;
    pub const PROTOCOL_ERROR: u8 = 0x82;
    pub const UNSUPPORTED_VERSION: u8 = 0x84;
    pub const BAD_CLIENT_ID: u8 = 0x85;
    pub const NOT_AUTHORIZED: u8 = 0x87;
    pub const SHUTTING_DOWN: u8 = 0x8b;
    pub const BAD_AUTHENTICATION_METHOD: u8 = 0x8c;
    pub const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    pub const TAKEN_OVER: u8 = 0x8e;
    pub const BAD_FILTER: u8 = 0x8f;
    pub const BAD_TOPIC: u8 = 0x90;
    pub const BAD_ALIAS: u8 = 0x94;
    pub const TOO_LARGE: u8 = 0x95;
    pub const QUOTA_EXCEEDED: u8 = 0x97;
}

/// An error that closes the connection: a reason code and a reason string.
#[derive(Debug, PartialEq)]
pub struct MqttError(pub u8, pub Cow<'static, str>);

impl From<ProtocolError> for MqttError {
    fn from(error: ProtocolError) -> MqttError {
        MqttError(reason_code(error.code), error.message)
    }
}

/// Returns an [`MqttError`] unless `condition` is true.
#[inline]
pub fn ensure(condition: bool, reason: u8, message: &'static str) -> Result<(), MqttError> {
    if condition {
        Ok(())
    } else {
        Err(MqttError(reason, Cow::Borrowed(message)))
    }
}

/// Maps a hub error code to an MQTT reason code.
pub fn reason_code(code: Code) -> u8 {
    match code {
        Code::NotAllowed => reason::NOT_AUTHORIZED,
        Code::BadChannel => reason::BAD_TOPIC,
        Code::NameTaken => reason::TAKEN_OVER,
        Code::Timeout => reason::KEEP_ALIVE_TIMEOUT,
        Code::Draining => reason::SHUTTING_DOWN,
        Code::TooMany | Code::TooLarge | Code::RateLimited | Code::SlowConsumer => {
            reason::QUOTA_EXCEEDED
        }
        _ => reason::UNSPECIFIED,
    }
}
