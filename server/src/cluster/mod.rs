//! Clustering: several servers that behave as one hub.
//!
//! `discovery` finds the addresses of other servers, `membership` tracks them by gossip, and `link`
//! maintains one TCP connection to each. Over the links, `peers` replicates interest, services and
//! clients, and `rpc` carries requests. Membership and link arbitration are sans-I/O state
//! machines; `driver` connects them to sockets and timers. The rest of the server queries the
//! cluster through [`ServerManager`].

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
