//! Clustering: several servers that behave as one hub.
//!
//! `discovery` finds the addresses of other servers, `membership` tracks them by gossip, and `link`
//! maintains one TCP connection to each. Over the links, `peers` replicates interest, services and
//! clients, and `rpc` carries requests. Membership and link arbitration are sans-I/O state
//! machines; `driver` connects them to sockets and timers. [`ServerManager`] starts and stops
//! these parts, and the rest of the server queries the cluster through it.

pub(crate) mod balancer;
pub mod crypto;
pub(crate) mod discovery;
pub mod driver;
pub mod link;
pub mod membership;
pub mod node;
pub(crate) mod peer_port;
pub mod peers;
pub(crate) mod rpc;
pub mod server_manager;

pub use membership::member::{Load, Member};
pub use peers::peer::Peer;
pub use server_manager::ServerManager;
