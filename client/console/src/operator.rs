//! Decides which server gets an *operator token*.
//!
//! Each server writes such a token to its data directory. It grants admin privileges, so that the
//! user who runs a server can administer it without an account. It is sent only to that server.

use crate::connect::{Globals, default_data_dir};
use crate::exit::Failure;
use crate::local_servers;
use hubbub_shared::host::canonical;
use hubbub_shared::run_file::{ReadyInfo, SERVER_FILE, TOKEN_FILE};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// How the server at the other end of a connection has identified itself.
#[derive(Debug, Clone, Copy)]
pub enum ServerId<'a> {
    /// The `origin` in its reply to `hello`, which changes at every start.
    Origin(&'a str),
    /// Its process ID, which is all that the legacy protocol reports.
    Process(u64),
}

impl Globals {
    /// Returns the token in `--data-dir`, if that option is set. `addrs` holds the local and the
    /// remote address of a connection to `server`.
    ///
    /// # Errors
    /// Fails if the token cannot be read, or belongs to another server.
    pub fn data_dir_token(
        &self,
        addrs: Option<(SocketAddr, SocketAddr)>,
        server: ServerId<'_>,
    ) -> Result<Option<String>, Failure> {
        let Some(dir) = &self.data_dir else {
            return Ok(None);
        };
        let token = read_token(dir)?;
        if addrs.is_some_and(|addrs| self.is_server_of(dir, addrs, server)) {
            return Ok(Some(token));
        }
        Err(Failure::usage(format!(
            "the operator token in {} (--data-dir or HUBBUB_DATA_DIR) is only for the server that \
             runs there, at an address of this machine",
            dir.display()
        )))
    }

    /// Returns the token of the server at the other end of a connection, if the current user runs
    /// that process on this machine.
    pub(crate) fn discovered_token(
        &self,
        addrs: (SocketAddr, SocketAddr),
    ) -> Result<Option<String>, Failure> {
        let dir = self.data_dir_of_process(default_data_dir(), addrs);
        dir.as_deref().map(read_token).transpose()
    }

    fn is_server_of(
        &self,
        dir: &Path,
        addrs: (SocketAddr, SocketAddr),
        server: ServerId<'_>,
    ) -> bool {
        // The process cannot be inspected if it runs in a container or has a capability, so the
        // server's word counts. That of another machine does not, because an origin is public.
        let [local, peer] = [addrs.0, addrs.1].map(|addr| canonical(addr).ip());
        if !peer.is_loopback() && peer != local {
            return false;
        }
        let is_named = read_ready_info(dir).is_some_and(|info| match server {
            ServerId::Origin(origin) => info.origin == origin,
            ServerId::Process(pid) => u64::from(info.pid) == pid,
        });

        // On a full disk, the server may have failed to write that file.
        let is_same_dir = |found: PathBuf| found.canonicalize().ok() == dir.canonicalize().ok();
        is_named
            || self
                .data_dir_of_process(Some(dir.to_owned()), addrs)
                .is_some_and(is_same_dir)
    }

    fn data_dir_of_process(
        &self,
        unregistered_dir: Option<PathBuf>,
        addrs: (SocketAddr, SocketAddr),
    ) -> Option<PathBuf> {
        local_servers::data_dir_of_connected_server(&self.runtime_dir(), unregistered_dir, addrs)
    }
}

/// Reads what the server that runs in the data directory `dir` has written about itself.
fn read_ready_info(dir: &Path) -> Option<ReadyInfo> {
    let json = std::fs::read(dir.join(SERVER_FILE)).ok()?;
    serde_json::from_slice(&json).ok()
}

fn read_token(dir: &Path) -> Result<String, Failure> {
    let path = dir.join(TOKEN_FILE);
    match std::fs::read_to_string(&path) {
        Ok(token) if !token.trim().is_empty() => Ok(token.trim().to_owned()),
        Ok(_) => Err(Failure::usage(format!(
            "operator token file {} is empty",
            path.display()
        ))),
        Err(e) => Err(Failure::usage(format!(
            "cannot read the operator token from {}: {e}; pass the server's data directory with \
             --data-dir or HUBBUB_DATA_DIR",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn unreadable_token_error_includes_hint() {
        let failure = read_token(Path::new("/nonexistent")).expect_err("no such file");
        assert_eq!(failure.exit, Exit::Usage);
        assert!(
            failure.message.contains("--data-dir") && failure.message.contains("/nonexistent/")
        );
    }
}
