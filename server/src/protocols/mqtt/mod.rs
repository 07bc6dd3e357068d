//! MQTT 3.1, 3.1.1 and 5. Topics are channels, and shared subscriptions are groups. `docs/guides/mqtt.md` says what clients see.
//!
//! A client begins in [`connect`] and goes on in [`connection`]. Messages reach it through its [`session`].
//! [`sessions`] stores those that outlive their connection. Messages with QoS 0 are encoded once for all subscribers.

mod buffer;
mod connect;
mod connection;
mod filter;
mod hold;
mod index;
mod message;
mod packet;
mod packet_ids;
mod queue;
mod quota;
mod read;
mod record;
mod retained;
mod scan;
mod session;
mod sessions;
mod write;

pub use sessions::Mqtt;

use crate::net::connection::Detection;
use crate::net::listener::{ProtocolDetector, ProtocolFactory};
use connect::Handshake;
use hubbub_hub::Format;
use std::sync::Arc;

/// A client whose version is not known yet. Nothing can be said to it.
pub static UNDECIDED: Format = Format::replies_only("mqtt", |_, _| {});

/// Starts the connections of a port, or of WebSockets.
pub fn factory(mqtt: &Arc<Mqtt>, is_websocket: bool) -> ProtocolFactory {
    let mqtt = mqtt.clone();
    Box::new(move |client, _| Box::new(Handshake::new(&mqtt, client, is_websocket)))
}

/// Recognises a client by its first byte.
pub fn detector(mqtt: &Arc<Mqtt>) -> ProtocolDetector {
    let mqtt = mqtt.clone();
    Box::new(move |client, bytes| match bytes.first() {
        Some(&packet::CONNECT) => {
            client.set_format(&UNDECIDED);
            Detection::Yes(Box::new(Handshake::new(&mqtt, client, false)))
        }
        _ => Detection::No,
    })
}
