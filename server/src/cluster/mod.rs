//! The cluster: several servers that behave as one hub. Discovery, membership, links, and the state that
//! servers share. The logic is pure (`handle`, `poll`, `deadline`; time and randomness are arguments);
//! sockets, files and tasks are in thin shells around it.

pub mod answers;
pub mod balance;
pub mod directory;
pub mod discovery;
pub mod frame;
pub mod handshake;
pub mod hints;
pub mod joining;
pub mod lan;
pub mod link;
pub mod lists;
pub mod member;
pub mod membership;
pub mod node;
pub mod peer;
pub mod peer_port;
pub mod peers;
pub mod questions;
pub mod sealed;
pub mod server_manager;
pub mod settlement;
pub mod shell;
pub mod snapshot;
pub mod tables;

pub use member::{Load, Member};
pub use peer::Peer;
pub use server_manager::ServerManager;
