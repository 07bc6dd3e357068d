//! The server's I/O: the async runtime, sockets, logs and private files.
//!
//! The [`listener`] accepts connections, and hands each to a [`connection_handler`], which detects
//! its protocol. Protocols plug in through [`connection_handler::Protocol`].

pub mod connection_handler;
mod eviction;
pub mod files;
pub mod input_gate;
pub mod listener;
pub mod logging;
pub mod proxy_protocol;
pub mod request_line;
pub mod rt;
pub mod supervisor;
pub mod tcp;
pub mod tls;
pub mod websocket;
pub mod writer;
