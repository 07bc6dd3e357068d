//! Clustering: several servers that behave as one hub.
//!
//! - `discovery` finds the addresses of other servers, which are called peers.
//! - `membership` tracks the peers by gossip.
//! - `link` maintains one TCP connection, called a link, to each peer.
//! - `peers` replicates each server's subscriptions, services and clients over the links.
//! - `rpc` carries calls over the links.
//!
//! Membership and the choice between duplicate links are sans-I/O state machines, which `driver`
//! connects to sockets and timers. `ServerManager` starts and stops all of these parts. The rest of
//! the server queries the cluster through [`ClusterView`].

pub(crate) mod balancer;
pub mod config;
pub mod crypto;
pub mod discovery;
pub mod driver;
pub mod follower;
pub mod link;
pub mod membership;
pub mod node;
pub mod peer_port;
pub mod peers;
pub mod rpc;
pub mod server_manager;
pub mod timeline;
pub mod view;

pub use config::LocalServer;
pub use membership::member::{Load, Member};
pub use peers::peer::Peer;
pub use view::ClusterView;
