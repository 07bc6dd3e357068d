//! The logins that `hubbub login` has made: for each server, an account and its token. They are in a file of the
//! configuration folder that only its owner can read.

use crate::connect::config_folder;
use crate::exit::Failure;
use crate::files::{private, private_folder, replace_synced};
use rustix::fs::{flock, FlockOperation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

const FILE: &str = "logins.json";
/// The file with the address that was last named to `hubbub login`.
const DEFAULT_SERVER: &str = "default_server";

/// One login. Has no `Debug`, so that the token is not shown by accident.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// The account.
    pub account: String,
    /// Its token for this machine.
    pub token: String,
    /// Whether the token was issued for the account's password, and so has all its rights.
    #[serde(default)]
    pub from_password: bool,
}

/// By the server's address, as it is connected to.
type Logins = BTreeMap<String, Saved>;

/// The login for one of these servers, which are separated by commas.
pub fn find(servers: &str) -> Result<Option<Saved>, Failure> {
    let Some(folder) = config_folder() else { return Ok(None) };
    let logins = read(&folder).map_err(|why| cannot("read", &folder, &why))?;
    Ok(servers.split(',').find_map(|server| logins.get(server)).cloned())
}

/// Keeps a login for these servers, or forgets it.
pub fn keep(servers: &str, login: Option<&Saved>) -> Result<(), Failure> {
    let missing = || Failure::local("there is no folder for logins: neither XDG_CONFIG_HOME nor HOME is set");
    let folder = config_folder().ok_or_else(missing)?;
    change(&folder, servers, login).map_err(|why| cannot("write", &folder, &why))
}

/// Returns the server for commands that name none, if a login has set one.
pub fn default_server() -> Option<String> {
    let text = std::fs::read_to_string(config_folder()?.join(DEFAULT_SERVER)).ok()?;
    Some(text.trim().to_owned()).filter(|server| !server.is_empty())
}

/// Sets or clears the server for commands that name none. The configuration folder must exist, as it does after [`keep`].
pub fn set_default_server(server: Option<&str>) -> Result<(), Failure> {
    let Some(path) = config_folder().map(|folder| folder.join(DEFAULT_SERVER)) else { return Ok(()) };
    let changed = match server {
        Some(server) => replace_synced(&path, format!("{server}\n").as_bytes()),
        None => std::fs::remove_file(&path),
    };
    changed.map_err(|why| Failure::local(format!("cannot write {}: {why}", path.display())))
}

fn cannot(what: &str, folder: &Path, why: &io::Error) -> Failure {
    Failure::local(format!("cannot {what} {}, which has your logins: {why}", folder.join(FILE).display()))
}

fn read(folder: &Path) -> io::Result<Logins> {
    match std::fs::read(folder.join(FILE)) {
        Ok(text) => Ok(serde_json::from_slice(&text)?),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(Logins::new()),
        Err(why) => Err(why),
    }
}

fn change(folder: &Path, servers: &str, login: Option<&Saved>) -> io::Result<()> {
    private_folder(folder)?;
    // Two of these at a time must not lose one.
    let lock = private(&folder.join("logins.lock"))?;
    flock(&lock, FlockOperation::LockExclusive)?;
    let mut logins = read(folder)?;
    for server in servers.split(',') {
        match login {
            Some(login) => drop(logins.insert(server.to_owned(), login.clone())),
            None => drop(logins.remove(server)),
        }
    }
    replace_synced(&folder.join(FILE), &serde_json::to_vec_pretty(&logins)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn logins_are_kept_by_server_in_a_private_file() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("hubbub");
        assert!(read(&folder).unwrap().is_empty());
        let ann = Saved { account: "ann".into(), token: "tk_1".into(), from_password: true };
        change(&folder, "a:1,b:1", Some(&ann)).unwrap();
        change(&folder, "c:1", Some(&ann)).unwrap();
        change(&folder, "a:1", None).unwrap();
        assert_eq!(read(&folder).unwrap().keys().collect::<Vec<_>>(), ["b:1", "c:1"]);
        let mode = std::fs::metadata(folder.join(FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(folder.join(FILE), "{").unwrap();
        assert!(change(&folder, "a:1", None).is_err(), "what cannot be read is not replaced");
    }
}
