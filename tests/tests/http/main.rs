//! HTTP requests, streams and WebSockets, as used by ntfy clients, browsers and curl.

mod attachments;
mod browsers;
mod commands;
mod framing;
mod metrics;
mod publishing;
mod streams;
mod websockets;
