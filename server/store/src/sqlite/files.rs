//! The files of a database: their names and permissions. Never opens an existing database file: if this process
//! closed it, the locks of SQLite on it would be gone.

use crate::{Error, ErrorKind};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Where the files of one database are.
#[derive(Debug, Clone)]
pub struct Files {
    /// `hubbub.db`.
    pub database: PathBuf,
}

impl Files {
    pub fn new(dir: &Path) -> Files {
        Files { database: dir.join("hubbub.db") }
    }

    /// Names a new database in memory. All connections of this process can open it.
    pub fn in_memory() -> Files {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Files { database: format!("file:/hubbub-{}?vfs=memdb", NEXT.fetch_add(1, Ordering::Relaxed)).into() }
    }

    /// Returns the path of a companion file.
    pub fn companion(&self, suffix: &str) -> PathBuf {
        with_suffix(&self.database, suffix)
    }

    /// Turns an error of SQLite into one for the caller. If the file is damaged, the next start is told to check it.
    pub fn convert_error(&self, error: rusqlite::Error) -> Error {
        let error = Error::from(error);
        if error.kind == ErrorKind::Corrupt {
            self.mark_suspect(&error.message);
        }
        error
    }

    /// Tells the next start to read the whole file.
    pub fn mark_suspect(&self, reason: &str) {
        if let Err(error) = private_file_options()
            .truncate(true)
            .open(self.companion(".suspect"))
            .and_then(|mut file| file.write_all(reason.as_bytes()))
        {
            log::warn!("cannot note that the database is damaged: {error}");
        }
    }

    /// Whether somebody found damage.
    pub fn is_suspect(&self) -> bool {
        self.companion(".suspect").exists()
    }

    /// The file is good, or gone.
    pub fn clear_suspect(&self) {
        // It is rarely there.
        let _ = fs::remove_file(self.companion(".suspect"));
    }

    /// Creates an empty database file unless it exists. SQLite copies its permissions to the `-wal` and `-shm` files.
    pub fn create(&self) -> Result<(), Error> {
        if !self.database.exists() {
            let create_error = |error| Error::io(format!("cannot create {}", self.database.display()), error);
            private_file_options().open(&self.database).map_err(create_error)?;
        }
        Ok(())
    }
}

/// Options that open a file for writing, and create it with access for its owner only.
pub fn private_file_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    PathBuf::from(name)
}
