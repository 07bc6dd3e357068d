//! The transport layer: accepts connections, detects their protocol and performs socket I/O.
//!
//! Individual protocols plug in through [`connection::Protocol`].

pub mod connection;
pub mod listener;
pub mod stream;
pub mod tls;
pub mod websocket;
pub mod writer;
