//! The folder of one test client: its own from the first to the last moment, with everything in it. It
//! goes when this is dropped, and when its writer finds itself alone.

use rustix::process::geteuid;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often a folder is tried to be removed in which somebody may still write. A guess.
const REMOVE_ATTEMPTS: u32 = 50;

/// A folder that goes with this.
pub struct WorkDir(PathBuf);

/// How the names of the folders of test clients begin.
pub const PREFIX: &str = "hubbub-fleet";

impl WorkDir {
    /// Makes a folder of its own in another one.
    pub fn create(parent: &Path, prefix: &str) -> io::Result<WorkDir> {
        loop {
            let path = parent.join(format!("{prefix}-{:08x}", fastrand::u32(..)));
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(WorkDir(path)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Leaves it where it is: to remove it would last for ever.
    pub fn leak(self) {
        std::mem::forget(self);
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Whether this is a folder that [`WorkDir::create`] has just made, of this user: what is in it may go.
pub fn is_fresh(path: &Path) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(path)?;
    let has_prefix = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    let is_owned = metadata.is_dir() && metadata.uid() == geteuid().as_raw();
    Ok(has_prefix && is_owned && fs::read_dir(path)?.next().is_none())
}

/// Removes a folder with all that is in it, also while somebody makes more.
pub fn remove(path: &Path) {
    for _ in 0..REMOVE_ATTEMPTS {
        match fs::remove_dir_all(path) {
            Ok(()) => return,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.exists() => return,
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

/// Bytes that this user may still write where a path is.
pub fn available_space(path: &Path) -> io::Result<u64> {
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
        assert!(is_fresh(dir.path()).unwrap());
        fs::write(dir.path().join("file"), "x").unwrap();
        assert!(!is_fresh(dir.path()).unwrap(), "somebody's files are in it");
        assert!(!is_fresh(parent.path()).unwrap(), "it has another name");
        assert!(available_space(dir.path()).unwrap() > 0);
        drop(dir);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        assert!(WorkDir::create(&parent.path().join("absent"), "fleet").is_err());
    }
}
