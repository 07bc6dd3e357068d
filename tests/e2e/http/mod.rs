//! HTTP requests, streams and WebSockets, as used by ntfy clients, browsers and curl.

pub(crate) mod alerts;
mod attachments;
mod browsers;
mod commands;
mod framing;
mod inbound;
mod metrics;
mod pings;
mod publishing;
mod streams;
mod websockets;
