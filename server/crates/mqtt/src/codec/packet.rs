//! Constants from the MQTT specification: packet types, property identifiers and reason codes.

use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::borrow::Cow;

// The first byte of each packet type. For PUBLISH, the low four bits hold flags.
pub(crate) const CONNECT: u8 = 0x10;
pub(crate) const CONNACK: u8 = 0x20;
pub(crate) const PUBLISH: u8 = 0x30;
pub(crate) const PUBACK: u8 = 0x40;
pub(crate) const PUBREC: u8 = 0x50;
pub(crate) const PUBREL: u8 = 0x62;
pub(crate) const PUBCOMP: u8 = 0x70;
pub(crate) const SUBSCRIBE: u8 = 0x82;
pub(crate) const SUBACK: u8 = 0x90;
pub(crate) const UNSUBSCRIBE: u8 = 0xa2;
pub(crate) const UNSUBACK: u8 = 0xb0;
pub(crate) const PINGREQ: u8 = 0xc0;
pub(crate) const PINGRESP: u8 = 0xd0;
pub(crate) const DISCONNECT: u8 = 0xe0;

pub(crate) mod property {
    pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
    pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
    pub(crate) const CONTENT_TYPE: u8 = 0x03;
    pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
    pub(crate) const CORRELATION_DATA: u8 = 0x09;
    pub(crate) const SUBSCRIPTION_ID: u8 = 0x0b;
    pub(crate) const SESSION_EXPIRY: u8 = 0x11;
    pub(crate) const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub(crate) const AUTHENTICATION_METHOD: u8 = 0x15;
    pub(crate) const AUTHENTICATION_DATA: u8 = 0x16;
    pub(crate) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub(crate) const WILL_DELAY: u8 = 0x18;
    pub(crate) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub(crate) const SERVER_REFERENCE: u8 = 0x1c;
    pub(crate) const REASON_STRING: u8 = 0x1f;
    pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;
    pub(crate) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub(crate) const TOPIC_ALIAS: u8 = 0x23;
    pub(crate) const USER_PROPERTY: u8 = 0x26;
    pub(crate) const MAXIMUM_PACKET_SIZE: u8 = 0x27;
}

pub(crate) mod reason {
    pub(crate) const SUCCESS: u8 = 0x00;
    pub(crate) const NO_SUBSCRIBERS: u8 = 0x10;
    pub(crate) const NO_SUBSCRIPTION: u8 = 0x11;
    /// The lowest reason code that indicates a failure.
    pub(crate) const UNSPECIFIED: u8 = 0x80;
    pub(crate) const MALFORMED: u8 = 0x81;
    pub(crate) const PROTOCOL_ERROR: u8 = 0x82;
    pub(crate) const UNSUPPORTED_VERSION: u8 = 0x84;
    pub(crate) const BAD_CLIENT_ID: u8 = 0x85;
    pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
    pub(crate) const SHUTTING_DOWN: u8 = 0x8b;
    pub(crate) const BAD_AUTHENTICATION_METHOD: u8 = 0x8c;
    pub(crate) const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    pub(crate) const TAKEN_OVER: u8 = 0x8e;
    pub(crate) const BAD_FILTER: u8 = 0x8f;
    pub(crate) const BAD_TOPIC: u8 = 0x90;
    pub(crate) const BAD_ALIAS: u8 = 0x94;
    pub(crate) const TOO_LARGE: u8 = 0x95;
    pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
}

/// An error that closes the connection: a reason code and a reason string.
#[derive(Debug, PartialEq)]
pub(crate) struct MqttError(pub u8, pub Cow<'static, str>);

impl From<ProtocolError> for MqttError {
    fn from(error: ProtocolError) -> MqttError {
        MqttError(reason_code(error.code), error.message)
    }
}

/// Fails with the reason code Malformed Packet.
#[cold]
pub(crate) fn malformed<T>(message: &'static str) -> Result<T, MqttError> {
    Err(MqttError(reason::MALFORMED, message.into()))
}

/// Fails with the reason code Protocol Error.
#[cold]
pub(crate) fn protocol_error<T>(message: &'static str) -> Result<T, MqttError> {
    Err(MqttError(reason::PROTOCOL_ERROR, message.into()))
}

/// Maps a hub error code to an MQTT reason code.
pub(crate) fn reason_code(code: Code) -> u8 {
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
