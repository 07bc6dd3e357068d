//! Protocol types shared by the Hubbub server and its clients: names and patterns, commands,
//! replies, events, errors, limits, and the three native encodings.
//!
//! This crate opens no sockets and spawns no tasks. Input is decoded into a
//! [`Command`], and replies and events are encoded by an [`Encoding`].

#![warn(missing_docs)]

pub mod clock;
pub mod config_file;
pub mod datetime;
pub mod duration;
pub mod encoding;
pub mod fingerprint;
#[cfg(unix)]
pub mod host;
pub mod legacy;
pub mod message;
pub mod names;
pub mod principal;
pub mod protocol;
mod retention;
mod rfc3339;
pub mod run_file;
mod run_id;
pub mod tenant;
mod timestamp;
pub mod token_bucket;
mod topic;
pub mod zone;

pub use encoding::Encoding;
pub use fingerprint::Fingerprint;
pub use protocol::command::{Command, CommandSpec, Op};
pub use protocol::error::{Code, DenialReason, ProtocolError};
pub use retention::Retention;
pub use rfc3339::Rfc3339;
pub use run_id::RunId;
pub use timestamp::Timestamp;
pub use topic::Topic;

/// The default address that the server listens on and clients connect to.
pub const DEFAULT_CLIENT_ADDR: &str = "127.0.0.1:7411";
/// The port of [`DEFAULT_CLIENT_ADDR`].
pub const DEFAULT_CLIENT_PORT: u16 = 7411;
