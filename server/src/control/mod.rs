//! Implements the administrative subcommands (`status`, `shutdown`, `check --database`, `backup`,
//! `migrate`, `rotate-secret`), and manages the pid file and the ready file.
//!
//! All I/O in this module is blocking. The server itself uses it only during startup and shutdown.

mod database;
mod find;
mod migrate;
mod owner;
mod pid_file;
mod port_owner;
mod shutdown;
mod status;

pub use database::{backup, check_database, rotate_secret};
pub use hubbub_shared::run_file::ReadyInfo;
pub use migrate::{migrate_from, migrate_to};
pub use pid_file::{PidFile, skip_if_full};
pub use port_owner::describe_port_owner;
pub use shutdown::shutdown;
pub use status::status;

use hubbub_net::files;
use std::io;
use std::path::Path;

/// Writes the ready file atomically, so that a program waiting for it never reads partial content.
pub fn write_ready_file(path: &Path, ready_info: &ReadyInfo) -> io::Result<()> {
    files::write_atomic(path, &ready_info.to_json(), 0o644)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeMap;
    use std::fs;

    pub(super) fn example() -> ReadyInfo {
        ReadyInfo {
            pid: std::process::id(),
            name: "alpha".into(),
            origin: "alpha-3f2a9c".into(),
            client_addr: "127.0.0.1:7411".parse().unwrap(),
            peer_addr: None,
            legacy: BTreeMap::from([("blob".into(), "127.0.0.1:9500".parse().unwrap())]),
            ports: Default::default(),
            tls: None,
            database: None,
        }
    }

    #[test]
    fn ready_file_matches_documented_format() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ready");
        write_ready_file(&path, &example()).unwrap();
        let written = fs::read_to_string(&path).unwrap();
        let pid = std::process::id();
        // `origin` identifies this run of the server, and `legacy` lists its legacy listeners.
        assert_eq!(
            written,
            format!(
                "{{\"pid\":{pid},\"name\":\"alpha\",\"origin\":\"alpha-3f2a9c\",\
                 \"client_addr\":\"127.0.0.1:7411\",\"peer_addr\":null,\
                 \"legacy\":{{\"blob\":\"127.0.0.1:9500\"}}}}\n"
            )
        );
        assert_eq!(
            serde_json::from_str::<ReadyInfo>(&written).unwrap(),
            example()
        );
    }
}
