//! The settings of a cluster.

use hubbub_broker::Now;
use hubbub_net::tls::TlsAcceptor;
use hubbub_shared::RunId;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The minimum length of a secret. Sixteen random letters are enough to resist brute force.
pub const MIN_SECRET_CHARS: usize = 16;

/// The identity, addresses and settings of this server. [`crate::ClusterView`] describes each field.
pub struct LocalServer {
    pub name: String,
    pub id: RunId,
    pub started: Now,
    pub client_addr: SocketAddr,
    pub nats_addr: Option<SocketAddr>,
    pub tls: Option<Arc<TlsAcceptor>>,
    pub peer_timeout: Duration,
}

/// The cluster to join and how to discover its servers.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    pub name: String,
    /// Seed addresses, from `--join`.
    pub join: Vec<JoinAddr>,
    /// The shared secrets. Encryption uses the first, and decryption tries all of them.
    pub secrets: Vec<Secret>,
    /// Whether multicast discovery is enabled.
    pub lan: bool,
    /// The runtime directory, through which servers on this machine discover each other.
    pub run_dir: PathBuf,
}

/// The address of a server to contact in order to join the cluster (a seed). If the host is a name,
/// it is resolved on each use.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct JoinAddr {
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The peer port.
    pub port: u16,
}

impl JoinAddr {
    /// Returns the socket address, or `None` if the host is a name.
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.host.parse().ok()?, self.port))
    }

    /// Returns `true` if the host may be another machine.
    pub fn is_remote(&self) -> bool {
        match self.socket_addr() {
            Some(addr) => !addr.ip().to_canonical().is_loopback(),
            None => !self.host.eq_ignore_ascii_case("localhost"),
        }
    }
}

impl fmt::Display for JoinAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.socket_addr() {
            Some(addr) => write!(f, "{addr}"),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// A cluster secret, redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns the plaintext, for key derivation.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Parses a secret. Fails with a message for the operator if it is too short.
    pub fn parse(text: &str) -> Result<Secret, String> {
        let text = text.trim();
        let length = text.chars().count();
        if length < MIN_SECRET_CHARS {
            return Err(format!(
                "a secret of {length} characters is too weak; use at least {MIN_SECRET_CHARS}, \
                 for example from `openssl rand -hex 32`"
            ));
        }
        Ok(Secret(text.into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(set)")
    }
}
