//! The HTTP/1.1 server, which shares the client port with the other protocols.
//!
//! hyper parses requests and frames responses. Each connection is still a hub client with quotas
//! and an outbox, but its outbox is written to a [`hubbub_hub::Pipe`] instead of the socket.
//! Handlers read command replies and streamed response bodies from that pipe.

mod body;
mod config;
mod connection;
mod detect;
mod endpoint;
pub(crate) mod error;
mod ntfy;
pub(crate) mod request;
mod response;
mod routes;
mod session;
mod transport;
mod web;

pub use config::WebConfig;
pub use connection::HttpConnection;
pub use detect::{detect, detect_and_reject};
pub use session::HttpContext;

use hubbub_hub::Format;

/// The output format of a client on the HTTP port before its first request. It encodes nothing, so
/// if the hub rejects the client at this stage, it closes the connection without sending a
/// response.
pub static BEFORE_HANDSHAKE: Format = Format::replies_only("http", |_, _| {});
