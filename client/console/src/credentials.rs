//! Credentials saved by `hubbub login`.
//!
//! An account name and a token are stored for each server. The file is in the configuration
//! directory, and only its owner can read it.

use crate::connect::config_dir;
use crate::exit::Failure;
use crate::private_file::{create_private_dir, open_private, replace_synced};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

const LOGINS_FILE: &str = "logins.json";
/// The file that holds the address last passed to `hubbub login`.
const DEFAULT_SERVER_FILE: &str = "default_server";

/// The credentials for one server. Does not implement `Debug`, to keep the token out of logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLogin {
    pub account: String,
    pub token: String,
    /// Whether the token was created by a password login, so that logging out revokes it. Otherwise
    /// the user has supplied it, and may also use it elsewhere.
    #[serde(default)]
    pub from_password: bool,
    /// The addresses of the hub's servers, when it last had several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster: Vec<String>,
}

/// Saved logins by server address.
type Logins = BTreeMap<String, SavedLogin>;

/// Returns the key of a server's login. `http://HOST:PORT` and `HOST:PORT` share one, because they
/// name the same unencrypted listener.
fn key(server: &str) -> &str {
    server.strip_prefix("http://").unwrap_or(server)
}

/// Returns the first login saved for any of the comma-separated `servers`.
pub fn find(servers: &str) -> Result<Option<SavedLogin>, Failure> {
    let Some(dir) = config_dir() else {
        return Ok(None);
    };
    let logins = read(&dir).map_err(|error| file_error("read", &dir, &error))?;
    Ok(servers
        .split(',')
        .find_map(|server| logins.get(key(server)))
        .cloned())
}

/// Sets the [cluster](SavedLogin::cluster) of the logins with this `token`. If that fails, the earlier
/// addresses remain.
pub(crate) fn set_cluster(token: &str, cluster: &[String]) {
    let Some(dir) = config_dir() else {
        return;
    };
    let _ = modify(&dir, |logins| {
        for login in logins.values_mut().filter(|login| login.token == token) {
            login.cluster = cluster.to_vec();
        }
    });
}

/// Saves `login` for each of the comma-separated `servers`. If `login` is `None`, removes their
/// saved logins.
pub fn save(servers: &str, login: Option<&SavedLogin>) -> Result<(), Failure> {
    let no_config_dir =
        || Failure::usage("cannot save the login: neither XDG_CONFIG_HOME nor HOME is set");
    let dir = config_dir().ok_or_else(no_config_dir)?;
    update(&dir, servers, login).map_err(|error| file_error("write", &dir, &error))
}

/// Returns the default server set by `hubbub login SERVER`, if any.
pub fn default_server() -> Option<String> {
    let text = hubbub_shared::config_file::read(&config_dir()?.join(DEFAULT_SERVER_FILE)).ok()?;
    Some(text.trim().to_owned()).filter(|server| !server.is_empty())
}

/// Sets or clears the default server. The configuration directory must exist, as it does after
/// [`save`].
pub fn set_default_server(server: Option<&str>) -> Result<(), Failure> {
    let Some(path) = config_dir().map(|dir| dir.join(DEFAULT_SERVER_FILE)) else {
        return Ok(());
    };
    let result = match server {
        Some(server) => replace_synced(&path, format!("{server}\n").as_bytes()),
        None => std::fs::remove_file(&path),
    };
    result.map_err(|error| Failure::usage(format!("cannot write {}: {error}", path.display())))
}

fn file_error(action: &str, dir: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!(
        "cannot {action} the saved logins in {}: {error}",
        dir.join(LOGINS_FILE).display()
    ))
}

fn read(dir: &Path) -> io::Result<Logins> {
    match std::fs::read(dir.join(LOGINS_FILE)) {
        Ok(text) => Ok(serde_json::from_slice(&text)?),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Logins::new()),
        Err(error) => Err(error),
    }
}

fn update(dir: &Path, servers: &str, login: Option<&SavedLogin>) -> io::Result<()> {
    modify(dir, |logins| {
        for server in servers.split(',') {
            if let Some(login) = login {
                logins.insert(key(server).to_owned(), login.clone());
            } else {
                logins.remove(key(server));
            }
        }
    })
}

fn modify(dir: &Path, change: impl FnOnce(&mut Logins)) -> io::Result<()> {
    create_private_dir(dir)?;
    // The lock prevents concurrent updates from overwriting each other.
    let lock = open_private(&dir.join("logins.lock"))?;
    flock(&lock, FlockOperation::LockExclusive)?;

    let mut logins = read(dir)?;
    change(&mut logins);
    replace_synced(&dir.join(LOGINS_FILE), &serde_json::to_vec_pretty(&logins)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn logins_are_saved_per_server_in_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("hubbub");
        assert!(read(&dir).unwrap().is_empty());
        let ann = SavedLogin {
            account: "ann".into(),
            token: "tk_1".into(),
            from_password: true,
            cluster: Vec::new(),
        };
        update(&dir, "a:1,b:1", Some(&ann)).unwrap();
        update(&dir, "c:1", Some(&ann)).unwrap();
        update(&dir, "a:1", None).unwrap();
        assert_eq!(
            read(&dir).unwrap().keys().collect::<Vec<_>>(),
            ["b:1", "c:1"]
        );
        let mode = std::fs::metadata(dir.join(LOGINS_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(dir.join(LOGINS_FILE), "{").unwrap();
        assert!(
            update(&dir, "a:1", None).is_err(),
            "a corrupt file is not overwritten"
        );
    }
}
