//! Connections: accepts them, detects their protocol, reads and writes. It knows the hub, but no particular
//! protocol, no command and no other server.

pub mod connection;
pub mod listener;
pub mod stream;
pub mod tls;
pub mod websocket;
pub mod writer;
