//! The HTTP/1.1 server, which shares the client port with the other protocols.
//!
//! hyper parses requests and frames responses. Each connection is still a hub client with quotas.
//! Handlers receive the replies to their commands as values. A message stream passes through the
//! client's outbox, which is written to a [`hubbub_broker::Pipe`] instead of the socket.

mod body;
mod config;
mod connection;
pub mod detect;
mod endpoint;
pub(crate) mod error;
mod ntfy;
pub(crate) mod request;
mod response;
mod routes;
mod service;
mod session;
mod timeouts;
mod transport;
mod web;

pub use config::WebConfig;
pub use connection::HttpConnection;
pub use detect::{detect, detect_and_reject};
pub use session::HttpContext;

use hubbub_broker::Format;

/// The output format of an HTTP client that is not streaming. It encodes nothing, so if the hub
/// closes the client between requests, no response is sent.
pub static FORMAT: Format = Format::replies_only("http", |_, _| {});
