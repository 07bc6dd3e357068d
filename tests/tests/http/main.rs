//! HTTP requests, streams and WebSockets, as used by ntfy clients, browsers and curl.

mod commands;
mod attachments;
mod framing;
mod metrics;
mod browsers;
mod publishing;
mod streams;
mod websockets;
