//! The transport layer: accepts connections, detects their protocol and performs socket I/O.
//!
//! Individual protocols plug in through [`connection_handler::Protocol`].

pub mod connection_handler;
mod eviction;
pub mod input_gate;
pub mod listener;
pub mod proxy_protocol;
pub mod request_line;
pub mod tcp;
pub mod tls;
pub mod websocket;
pub mod writer;
