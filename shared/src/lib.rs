//! The vocabulary of Hubbub, shared by the server, the client library and the tests: names and
//! patterns, the table of commands, refusals, replies, events, limits, and the three encodings.
//!
//! Nothing here opens a socket, reads a clock or starts a task. Data flows `bytes → encoding → Command` on the way
//! in, and `Reply | Event → encoding → bytes` on the way out.

pub mod access;
pub mod clock;
pub mod command;
pub mod cursor;
pub mod duration;
pub mod encoding;
pub mod event;
pub mod fingerprint;
pub mod fleet;
pub mod legacy;
pub mod limits;
pub mod message;
pub mod message_id;
pub mod names;
pub mod notification;
pub mod persistent;
pub mod points;
pub mod refusal;
pub mod reply;
pub mod run;
pub mod settings;

pub use command::{Command, Op, CommandSpec};
pub use encoding::Encoding;
pub use fingerprint::Fingerprint;
pub use refusal::{Code, ProtocolError};

/// The default address of a hub, for the server and its clients.
pub const DEFAULT_CLIENT_ADDR: &str = "127.0.0.1:7411";
