//! HTTP/1.1 on the port of all other protocols.
//!
//! hyper parses requests and frames responses. A connection is still a client of the hub, with its quotas and its outbox, but
//! the outbox is written to a [`hubbub_hub::Pipe`]. A handler takes the reply to its command from there, and a stream its body.

mod body;
mod commands;
mod completion;
mod connect;
mod connection;
mod credentials;
mod detect;
mod files;
mod metrics;
mod ntfy;
mod openapi;
mod origin;
mod problem;
mod proxy;
mod request;
mod response;
mod routes;
mod session;
mod transport;
mod web;

pub use connection::HttpConnection;
pub use detect::{detect, detect_and_reject};
pub use session::HttpContext;

use hubbub_hub::Format;

/// The format of a client of the HTTP port that is rejected before its first request. It gets no message.
pub static UNDECIDED: Format = Format::replies_only("http", |_, _| {});
