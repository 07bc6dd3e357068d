//! The `--store` option and its validation against the cluster options.

use super::{ClusterConfig, MaybeDefault, Resolver, is_external};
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
        let store = self.resolve(
            "store",
            StoreConfig::Sqlite,
            |text| StoreConfig::parse(text, environment),
            StoreConfig::to_string,
        );

        // The options that imply that there are peers on other machines, each with the reason.
        let mut remote_options = Vec::new();
        if !peer_listen.is_default && is_external(peer_listen.value) {
            remote_options.push((
                "peer-listen",
                format!("{} is reachable from other machines", peer_listen.value),
            ));
        }
        if let Some(addr) = cluster.join.iter().find(|addr| addr.is_remote()) {
            remote_options.push(("join", format!("{addr} is on another machine")));
        }
        if cluster.lan {
            remote_options.push((
                "lan",
                "multicast discovers servers on other machines".to_owned(),
            ));
        }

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
        for (option, reason) in &remote_options {
            if let Some(problem) = problem {
                self.reject(option, format!("{reason}, {problem}"));
            }
        }

        if !matches!(store, StoreConfig::Memory) {
            if has_secret {
                let warning = "ignoring the cluster secret: servers with a database use the secret \
                               stored there";
                self.raw.warnings.push(warning.to_owned());
            }
            return store;
        }
        if !has_secret && remote_options.is_empty() && cluster.join.is_empty() {
            return store;
        }
        if self.is_set("keep") {
            let reason =
                "a cluster with --store memory has no durable channels: use --store postgres://…";
            self.reject("keep", reason.to_owned());
        }
        StoreConfig::MemoryCluster
    }
}
