//! Byte transports to a hub: TCP, TLS and WebSocket.

pub(crate) mod addresses;
pub(crate) mod dial;
pub(crate) mod http;
pub(crate) mod tls;
pub(crate) mod websocket;
