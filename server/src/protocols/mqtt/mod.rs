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

use crate::net::connection::Detected;
use crate::net::listener::{Detect, Start};
use connect::Connecting;
use hubbub_hub::Format;
use std::sync::Arc;

/// A client whose version is not known yet. Nothing can be said to it.
pub static UNDECIDED: Format = Format::replies_only("mqtt", |_, _| {});

/// Starts the connections of a port, or of WebSockets.
pub fn start(mqtt: &Arc<Mqtt>, is_socket: bool) -> Start {
    let mqtt = mqtt.clone();
    Box::new(move |client, _| Box::new(Connecting::new(&mqtt, client, is_socket)))
}

/// Recognises a client by its first byte.
pub fn detect(mqtt: &Arc<Mqtt>) -> Detect {
    let mqtt = mqtt.clone();
    Box::new(move |client, bytes| match bytes.first() {
        Some(&packet::CONNECT) => {
            client.set_format(&UNDECIDED);
            Detected::Yes(Box::new(Connecting::new(&mqtt, client, false)))
        }
        _ => Detected::No,
    })
}
