//! The transport layer: accepts connections, detects their protocol and performs socket I/O.
//!
//! Individual protocols plug in through [`connection_handler::Protocol`].

pub mod connection_handler;
pub mod input_gate;
pub mod listener;
pub mod proxy_protocol;
pub(crate) mod request_line;
pub(crate) mod tcp;
pub(crate) mod tls;
pub mod websocket;
pub mod writer;
