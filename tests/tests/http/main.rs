//! HTTP requests, streams and WebSockets, as used by ntfy clients, browsers and curl.

mod commands;
mod files;
mod framing;
mod metrics;
mod pages;
mod publishing;
mod streams;
mod websockets;
