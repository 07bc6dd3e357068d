//! MQTT 3.1, 3.1.1 and 5.
//!
//! MQTT topics map to hub channels, and shared subscriptions map to hub groups, which deliver each
//! message to one member. See `docs/reference/mqtt.md` for what clients observe.
//!
//! After the `CONNECT` handshake, [`connection`] processes a client's packets and [`session`]
//! delivers its messages. [`sessions`] stores the sessions that outlive their connection. QoS 0
//! messages are encoded once for all subscribers.

pub(crate) mod codec;
mod connection;
mod filter;
mod queue;
mod quota;
mod retained;
mod session;
mod sessions;

pub use sessions::Mqtt;

use connection::handshake::Handshake;
use hubbub_broker::Format;
use hubbub_net::connection_handler::Detection;
use hubbub_net::listener::{ProtocolDetector, ProtocolFactory};
use std::sync::Arc;

/// The format of a client whose protocol version is not yet known. It discards all output.
pub static BEFORE_HANDSHAKE: Format = Format::replies_only("mqtt", |_, _| {});

/// Returns the factory for MQTT connections over TCP or WebSocket.
pub fn factory(mqtt: &Arc<Mqtt>, is_websocket: bool) -> ProtocolFactory {
    let mqtt = mqtt.clone();
    Box::new(move |client, _| Box::new(Handshake::new(&mqtt, client, is_websocket)))
}

/// Returns a detector that recognizes MQTT by the first byte of `CONNECT`.
pub fn detector(mqtt: &Arc<Mqtt>) -> ProtocolDetector {
    let mqtt = mqtt.clone();
    Box::new(move |client, bytes| match bytes.first() {
        Some(&codec::packet::CONNECT) => {
            client.set_format(&BEFORE_HANDSHAKE);
            Detection::Yes(Box::new(Handshake::new(&mqtt, client, false)))
        }
        _ => Detection::No,
    })
}
