//! The `--store` option and its validation against the cluster options.

use super::{ClusterConfig, MaybeDefault, Resolver, is_external, options};
use hubbub_store::PostgresUrl;
use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;

/// Where durable state is stored.
#[derive(Debug, Clone)]
pub enum StoreConfig {
    /// An SQLite file, shared by the servers of one machine.
    Sqlite,
    /// A PostgreSQL database, shared by the servers of any number of machines.
    Postgres(Box<PostgresUrl>),
    /// An in-memory SQLite database, for a standalone server.
    Memory,
    /// A cluster without a shared database. Its servers exchange only live messages.
    MemoryCluster,
}

impl StoreConfig {
    /// Returns the address, if this is PostgreSQL.
    pub fn postgres(&self) -> Option<&PostgresUrl> {
        match self {
            StoreConfig::Postgres(address) => Some(address),
            _ => None,
        }
    }

    fn parse(text: &str, environment: &[(OsString, OsString)]) -> Result<StoreConfig, String> {
        match text.trim() {
            "hubbub.db" => Ok(StoreConfig::Sqlite),
            "memory" => Ok(StoreConfig::Memory),
            url if PostgresUrl::has_scheme(url) => PostgresUrl::parse(url, environment)
                .map(Box::new)
                .map(StoreConfig::Postgres),
            _ => Err(
                "expected hubbub.db, memory or postgres://USER@HOST/DATABASE; to move the SQLite \
                 file, set --data-dir"
                    .to_owned(),
            ),
        }
    }
}

impl fmt::Display for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreConfig::Sqlite => f.write_str("hubbub.db"),
            StoreConfig::Postgres(address) => address.fmt(f),
            StoreConfig::Memory | StoreConfig::MemoryCluster => f.write_str("memory"),
        }
    }
}

impl Resolver {
    pub(super) fn store(
        &mut self,
        cluster: &ClusterConfig,
        peer_listen: &MaybeDefault<SocketAddr>,
        environment: &[(OsString, OsString)],
    ) -> StoreConfig {
        let store = match StoreConfig::parse(&self.get(options::STORE), environment) {
            Ok(store) => store,
            Err(message) => {
                self.reject(options::STORE, &message);
                StoreConfig::Sqlite
            }
        };
        // The configured URL may contain a password.
        self.print_as(options::STORE, store.to_string());

        let has_secret = !cluster.secrets.is_empty();
        let problem = match store {
            StoreConfig::Sqlite => Some(
                "but servers on different machines cannot share an SQLite file; use --store \
                 postgres://… (`hubbubd migrate --to` moves the data), or --store memory with \
                 --cluster-secret-file for live traffic only",
            ),
            StoreConfig::Memory if !has_secret => Some(
                "but without a secret, anyone who can reach the peer port can join the cluster; \
                 give all servers the same --cluster-secret-file",
            ),
            _ => None,
        };
        let is_reachable = !peer_listen.is_default && is_external(peer_listen.value);
        if let Some(problem) = problem {
            if is_reachable {
                let addr = peer_listen.value;
                let message = format!("{addr} is reachable from other machines, {problem}");
                self.reject(options::PEER_LISTEN, &message);
            }
            if let Some(addr) = cluster.join.iter().find(|addr| addr.is_remote()) {
                let message = format!("{addr} is on another machine, {problem}");
                self.reject(options::JOIN, &message);
            }
            if cluster.lan {
                let message = format!("multicast discovers servers on other machines, {problem}");
                self.reject(options::LAN, &message);
            }
        }

        if !matches!(store, StoreConfig::Memory) {
            if has_secret {
                let warning = "ignoring the cluster secret: servers with a database use the secret \
                               stored there";
                self.warn(warning);
            }
            return store;
        }
        if !has_secret && !is_reachable && !cluster.lan && cluster.join.is_empty() {
            return store;
        }
        if self.is_set(options::KEEP) {
            let reason =
                "a cluster with --store memory has no durable channels: use --store postgres://…";
            self.reject(options::KEEP, reason);
        }
        StoreConfig::MemoryCluster
    }
}
