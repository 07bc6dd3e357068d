//! MQTT and NATS against a real server: with raw sockets, with third-party client libraries, and in
//! comparison with mosquitto and nats-server.

mod cross_protocol;
mod differential;
mod libraries;
mod mqtt;
mod names;
mod nats;
mod permissions;
mod retained;
mod sessions;
mod shared_subscriptions;

/// Options that open an MQTT and a NATS listener on ephemeral ports.
const LISTENER_ARGS: [&str; 4] = ["--mqtt", "127.0.0.1:0", "--nats", "127.0.0.1:0"];

/// Names for the bytes of MQTT packets.
mod wire {
    // The first byte of each packet: its type and flags (MQTT 5.0 §2.1).
    pub(crate) const CONNECT: u8 = 0x10;
    pub(crate) const CONNACK: u8 = 0x20;
    pub(crate) const PUBLISH_QOS_0: u8 = 0x30;
    pub(crate) const PUBLISH_QOS_0_RETAINED: u8 = 0x31;
    pub(crate) const PUBLISH_QOS_1: u8 = 0x32;
    pub(crate) const PUBLISH_QOS_1_RETAINED: u8 = 0x33;
    pub(crate) const PUBLISH_QOS_2: u8 = 0x34;
    pub(crate) const PUBACK: u8 = 0x40;
    pub(crate) const PUBREC: u8 = 0x50;
    pub(crate) const PUBREL: u8 = 0x62;
    pub(crate) const PUBCOMP: u8 = 0x70;
    pub(crate) const SUBSCRIBE: u8 = 0x82;
    pub(crate) const SUBACK: u8 = 0x90;
    pub(crate) const UNSUBSCRIBE: u8 = 0xa2;
    pub(crate) const UNSUBACK: u8 = 0xb0;
    pub(crate) const DISCONNECT: u8 = 0xe0;

    /// The flag in the first byte that marks a retransmission.
    pub(crate) const DUP: u8 = 0x08;

    // Reason codes (MQTT 5.0 §2.4).
    pub(crate) const SUCCESS: u8 = 0x00;
    pub(crate) const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
    pub(crate) const UNSPECIFIED_ERROR: u8 = 0x80;
    pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
    pub(crate) const SERVER_SHUTTING_DOWN: u8 = 0x8b;
    pub(crate) const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    pub(crate) const SESSION_TAKEN_OVER: u8 = 0x8e;
    pub(crate) const PACKET_TOO_LARGE: u8 = 0x95;

    /// The lowest reason code that indicates a failure.
    pub(crate) const MIN_ERROR_CODE: u8 = 0x80;

    // The QoS that `SUBSCRIBE` requests and `SUBACK` grants.
    pub(crate) const QOS_0: u8 = 0;
    pub(crate) const QOS_1: u8 = 1;
    pub(crate) const QOS_2: u8 = 2;

    // The values of the retain flag.
    pub(crate) const RETAIN: bool = true;
    pub(crate) const NO_RETAIN: bool = false;

    /// The identifier of the Receive Maximum property, which has a two-byte value.
    pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;

    /// An empty property list.
    pub(crate) const NO_PROPERTIES: &[u8] = &[0];

    /// The body of an MQTT 3.1.1 `CONNECT` packet with Clean Session and an empty client ID.
    pub(crate) const ANONYMOUS_V3_CONNECT: &[u8] = b"\0\x04MQTT\x04\x02\0\0\0\0";

    /// Encodes a packet identifier followed by an empty property list.
    pub(crate) fn id_without_properties(id: u8) -> [u8; 3] {
        [0, id, 0]
    }
}
