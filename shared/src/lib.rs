//! Protocol types shared by the Hubbub server and its clients: names and patterns, commands,
//! replies, events, errors, limits, and the three native encodings.
//!
//! This crate opens no sockets, reads no clocks and spawns no tasks. Input is decoded into a
//! [`Command`], and replies and events are encoded by an [`Encoding`].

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

/// The default address that the server listens on and clients connect to.
pub const DEFAULT_CLIENT_ADDR: &str = "127.0.0.1:7411";
