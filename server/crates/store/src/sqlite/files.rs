//! Paths and permissions of the database file and its companion files, such as `hubbub.db-wal`.
//!
//! This module must never open an existing database file, because closing the descriptor would
//! release SQLite's POSIX locks on it.

use crate::{Error, ErrorKind};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const IN_MEMORY_SUFFIX: &str = "?vfs=memdb";

/// The location of a database's files.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    /// The path of `hubbub.db`.
    pub database: PathBuf,
}

impl Files {
    pub(crate) fn new(dir: &Path) -> Files {
        Files {
            database: dir.join("hubbub.db"),
        }
    }

    /// Returns a unique URI for an in-memory database that all connections in this process can
    /// open.
    pub(crate) fn in_memory() -> Files {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let database = format!("file:/hubbub-{number}{IN_MEMORY_SUFFIX}").into();
        Files { database }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        let path = self.database.as_os_str().as_encoded_bytes();
        path.ends_with(IN_MEMORY_SUFFIX.as_bytes())
    }

    /// Returns the database path with `suffix` appended.
    pub(crate) fn companion(&self, suffix: &str) -> PathBuf {
        with_suffix(&self.database, suffix)
    }

    /// Returns the path of the database with all symbolic links resolved, if it exists.
    pub(crate) fn canonical_path(&self) -> PathBuf {
        let resolved = self.database.canonicalize();
        resolved.unwrap_or_else(|_| self.database.clone())
    }

    /// Syncs the write-ahead log to disk. SQLite holds no locks on that file.
    pub(crate) fn sync_log(&self) -> Result<(), Error> {
        if self.is_in_memory() {
            return Ok(());
        }
        // If the database is a symbolic link, its log is next to the link's target.
        let path = with_suffix(&self.canonical_path(), "-wal");
        File::open(&path)
            .and_then(|file| file.sync_data())
            .map_err(|error| Error::io(format!("cannot sync {}", path.display()), error))
    }

    /// Converts an SQLite error. If it indicates corruption, also calls [`Files::mark_suspect`].
    pub(crate) fn convert_error(&self, error: rusqlite::Error) -> Error {
        let error = Error::from(error);
        if error.kind == ErrorKind::Corrupt {
            self.mark_suspect(&error.message);
        }
        error
    }

    /// Creates a marker file that triggers a full integrity check at the next startup.
    pub(crate) fn mark_suspect(&self, reason: &str) {
        if let Err(error) = private_file_options()
            .truncate(true)
            .open(self.companion(".suspect"))
            .and_then(|mut file| file.write_all(reason.as_bytes()))
        {
            log::warn!("cannot mark the database as corrupt: {error}");
        }
    }

    /// Returns `true` if corruption was reported since the last successful integrity check.
    pub(crate) fn is_suspect(&self) -> bool {
        self.companion(".suspect").exists()
    }

    /// Removes the marker file created by [`Files::mark_suspect`].
    pub(crate) fn clear_suspect(&self) {
        // The marker usually does not exist.
        let _ = fs::remove_file(self.companion(".suspect"));
    }

    /// Creates an empty database file unless it exists. SQLite copies its permissions to the `-wal`
    /// and `-shm` files.
    pub(crate) fn create(&self) -> Result<(), Error> {
        let path = &self.database;
        if !path.exists()
            && let Err(error) = private_file_options().open(path)
        {
            let context = format!("cannot create {}", path.display());
            return Err(Error::io(context, error));
        }
        Ok(())
    }
}

/// Returns options that open a file for writing, creating it with mode 0600 if necessary.
pub(super) fn private_file_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    PathBuf::from(name)
}
