//! MQTT and NATS against the real hub: by hand, with the libraries of others, and beside mosquitto and nats-server.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod compared;
mod crossing;
mod mqtt;
mod names;
mod nats;
mod retained;
mod rights;
mod sessions;
mod shared;
mod tours;

/// The options for a port of each.
const PORTS: [&str; 4] = ["--mqtt", "127.0.0.1:0", "--nats", "127.0.0.1:0"];
