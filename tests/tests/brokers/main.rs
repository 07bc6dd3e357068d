//! MQTT and NATS against a real server: with raw sockets, with third-party client libraries, and in
//! comparison with mosquitto and nats-server.

#![allow(clippy::unwrap_used)]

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
