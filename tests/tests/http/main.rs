//! HTTP: requests, streams and WebSockets, as the clients of ntfy, browsers and curl send them.

mod commands;
mod files;
mod framing;
mod metrics;
mod pages;
mod publishing;
mod streams;
mod websockets;
