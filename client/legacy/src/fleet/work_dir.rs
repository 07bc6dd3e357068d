//! The temporary directory in which a fleet test client writes its files.
//!
//! The client normally removes the directory itself. If the client is killed, its child process,
//! which does the writing, removes the directory instead.

use hubbub_console::exit::Failure;
use rustix::process::geteuid;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of attempts to remove a directory in which another thread or process may still be
/// creating files.
const REMOVE_ATTEMPTS: u32 = 50;

/// A temporary directory that is removed on drop.
pub(super) struct WorkDir(PathBuf);

/// The name prefix of a test client's directory.
pub(super) const PREFIX: &str = "hubbub-fleet";

impl WorkDir {
    /// Creates a private directory with a random name in `parent`.
    pub(super) fn create(parent: &Path, prefix: &str) -> io::Result<WorkDir> {
        loop {
            let path = parent.join(format!("{prefix}-{:08x}", fastrand::u32(..)));
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(WorkDir(path)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Leaves the directory in place. Use this if the disk is unresponsive, because removing the
    /// directory could then block indefinitely.
    pub(super) fn leak(self) {
        std::mem::forget(self);
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Returns `true` if `path` appears to have just been created by [`WorkDir::create`]: its name
/// starts with [`PREFIX`], it belongs to this user, and it is empty.
pub(super) fn is_newly_created(path: &Path) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(path)?;
    let has_prefix = path
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    let is_owned = metadata.is_dir() && metadata.uid() == geteuid().as_raw();
    Ok(has_prefix && is_owned && fs::read_dir(path)?.next().is_none())
}

/// Removes a directory recursively, retrying in case files are being created concurrently.
pub(super) fn remove(path: &Path) {
    for _ in 0..REMOVE_ATTEMPTS {
        match fs::remove_dir_all(path) {
            Ok(()) => return,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => return,
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

/// Returns the error for a directory, selected by `--dir`, that cannot be written.
pub(super) fn write_error(parent: &Path, error: io::Error) -> Failure {
    Failure::usage(format!(
        "cannot write in {}: {error}; choose another directory with --dir",
        parent.display()
    ))
}

/// Returns the bytes available to unprivileged users on the file system that contains `path`.
pub(super) fn available_space(path: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn drop_removes_directory_recursively() {
        let parent = tempfile::tempdir().unwrap();
        let dir = WorkDir::create(parent.path(), PREFIX).unwrap();
        assert!(is_newly_created(dir.path()).unwrap());
        fs::write(dir.path().join("file"), "x").unwrap();
        assert!(
            !is_newly_created(dir.path()).unwrap(),
            "the directory is not empty"
        );
        assert!(
            !is_newly_created(parent.path()).unwrap(),
            "the name lacks the prefix"
        );
        assert!(available_space(dir.path()).unwrap() > 0);
        drop(dir);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        assert!(WorkDir::create(&parent.path().join("absent"), "fleet").is_err());
    }
}
