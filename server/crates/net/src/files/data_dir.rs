//! The data directory: its lock, its permissions, and the marker file that identifies its database.
//!
//! A hub with an empty database is open to anonymous clients, so startup must distinguish a first
//! start from data loss. The marker file makes that possible, because it is stored outside the
//! database. Its first line is a [`Location`], and a second line records [`Marker::has_acl`].

use crate::files;
use anyhow::{Context, bail};
use hubbub_shared::run_file::TOKEN_FILE;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The file name of the SQLite database, and the prefix of its companion files.
pub const SQLITE_FILE: &str = "hubbub.db";
const MARKER_FILE: &str = "store";
const HAS_ACL_LINE: &str = "has-acl";

/// The database that a data directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// `hubbub.db` in the directory itself.
    Own,
    /// `hubbub.db` in another directory, given by its absolute path. That directory's marker file
    /// then records [`Marker::has_acl`].
    Shared(PathBuf),
    /// A PostgreSQL database, identified by its URL without the password.
    Postgres(String),
}

/// Returns whether a directory has, or once had, an SQLite file of its own.
pub fn has_own_database(data_dir: &Path) -> io::Result<bool> {
    let exists = |suffix| data_dir.join(format!("{SQLITE_FILE}{suffix}")).exists();
    Ok(Marker::new(data_dir).location()?.map_or_else(
        || ["", "-wal", ".lock"].into_iter().any(exists),
        |location| location == Location::Own,
    ))
}

/// Follows [`Location::Shared`] references from `data_dir` and returns the directory that contains
/// the SQLite file.
pub fn resolve(data_dir: &Path) -> io::Result<PathBuf> {
    let mut visited = Vec::new();
    let mut directory = data_dir.to_owned();
    while let Some(Location::Shared(next)) = Marker::new(&directory).location()? {
        if visited.contains(&next) {
            return Err(io::Error::other(format!(
                "the marker in {} is part of a reference cycle",
                next.display()
            )));
        }
        visited.push(std::mem::replace(&mut directory, next));
    }
    Ok(directory)
}

/// Locks a data directory until the returned file is dropped.
///
/// Servers may share a database but not a data directory, which holds each server's operator token.
pub fn lock(data_dir: &Path) -> anyhow::Result<File> {
    let context = || format!("cannot lock {}", data_dir.display());
    let directory = File::open(data_dir).with_context(context)?;
    if let Err(fs::TryLockError::WouldBlock) = directory.try_lock() {
        bail!(
            "the data directory {} is in use by another server; choose a different --data-dir",
            data_dir.display()
        );
    }
    // Ignore other errors: some network file systems cannot lock a directory, and the pid file
    // still guards it.
    Ok(directory)
}

/// The marker file of a data directory. All methods block, and treat a missing file as empty.
#[derive(Debug, Clone)]
pub struct Marker(PathBuf);

impl Marker {
    /// Creates a handle to the marker in `data_dir` without accessing the file.
    pub fn new(data_dir: &Path) -> Marker {
        Marker(data_dir.join(MARKER_FILE))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the recorded database, if any.
    pub fn location(&self) -> io::Result<Option<Location>> {
        let text = self.read()?;
        let Some(line) = text.lines().next() else {
            return Ok(None);
        };
        Ok(Some(match line.strip_suffix(SQLITE_FILE) {
            Some("") => Location::Own,
            Some(directory) if line.starts_with('/') => {
                Location::Shared(Path::new(directory).components().collect())
            }
            _ => Location::Postgres(line.to_owned()),
        }))
    }

    /// Records which database the directory belongs to.
    pub fn set_location(&self, location: &Location) -> io::Result<()> {
        let old = self.read()?;
        let first_line = match location {
            Location::Own => SQLITE_FILE.to_owned(),
            Location::Shared(directory) => directory.join(SQLITE_FILE).display().to_string(),
            Location::Postgres(address) => address.clone(),
        };
        let (_, rest) = old.split_once('\n').unwrap_or_default();
        let new = format!("{first_line}\n{rest}");
        if new != old {
            files::write_atomic(&self.0, new.as_bytes(), 0o600)?;
        }
        Ok(())
    }

    /// Returns whether an account, rule or ban has ever been committed to the database.
    pub fn has_acl(&self) -> io::Result<bool> {
        Ok(self.read()?.lines().any(|line| line == HAS_ACL_LINE))
    }

    /// Sets [`Marker::has_acl`] permanently. Fails if no database has been recorded.
    pub fn set_has_acl(&self) -> io::Result<()> {
        if !self.has_acl()? {
            let mut file = File::options().append(true).open(&self.0)?;
            file.write_all(format!("{HAS_ACL_LINE}\n").as_bytes())?;
            file.sync_all()?;
        }
        Ok(())
    }

    fn read(&self) -> io::Result<String> {
        match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            result => result,
        }
    }
}

/// Removes group and world access from the server's files. A restored backup may have left them too
/// permissive.
///
/// The directory itself and unrelated files are left unchanged, because the directory may be shared
/// with other programs.
pub fn restrict_permissions(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        // `fleet` holds the test reports of the legacy Fleet protocol.
        let is_data = name.starts_with(SQLITE_FILE)
            || name.starts_with("acme-") && name.ends_with(".pem")
            || [MARKER_FILE, "fleet", TOKEN_FILE, "tls-key.pem"].contains(&name);
        let mode = path
            .metadata()
            .map_or(0, |metadata| metadata.permissions().mode());
        if is_data && mode & 0o077 != 0 {
            // Not fatal: some volumes do not support modes or belong to another user.
            if let Err(error) = fs::set_permissions(&path, Permissions::from_mode(mode & 0o700)) {
                log::warn!(
                    "other users can access {}: {error}; run chmod go= on it",
                    path.display()
                );
            }
        }
    }
    Ok(())
}
