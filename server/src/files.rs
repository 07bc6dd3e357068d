//! Writes files that other processes read: each appears with its whole content or not at all. Called for the
//! pid file, the ready file, the run folder and the operator token; never decides what a file contains.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The suffix of a temporary file, which is not complete yet.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// Writes a temporary file next to the path, syncs it, and renames it: readers see either the old or the new
/// content, never a part. `mode` applies from the first byte.
pub fn write_atomic(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write_atomic_with(path, content, mode, |_| Ok(())).map(drop)
}

/// Like [`write_atomic`], but first calls `before_rename` with the open file, for example to lock it before it has its
/// name. The path names the returned file.
pub fn write_atomic_with(
    path: &Path,
    content: &[u8],
    mode: u32,
    before_rename: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<File> {
    let temporary = with_suffix(path, &format!(".{}{TEMPORARY_SUFFIX}", std::process::id()));
    // A file with this name can only be left from a crashed run that had our process id.
    let _ = fs::remove_file(&temporary);
    let result = (|| {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;
        before_rename(&file)?;
        fs::rename(&temporary, path)?;
        Ok(file)
    })();
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    result
}

/// Creates a folder and its parents, accessible only to this user. Does not change an existing folder.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Like [`create_private_dir`], for places such as the temporary directory, where another user may have
/// created the folder first: refuses a folder that is not private to this user.
pub fn ensure_private_dir(path: &Path) -> io::Result<()> {
    create_private_dir(path)?;
    let metadata = fs::symlink_metadata(path)?;
    let uid = rustix::process::geteuid().as_raw();
    if metadata.is_dir() && metadata.uid() == uid && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    let message =
        format!("{} is not private to this user; choose another folder with --data-dir", path.display());
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

/// Appends a suffix to the whole name: `hubbubd.pid` and `.json` make `hubbubd.pid.json`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn atomic_write_replaces_file_without_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "a longer old content").unwrap();
        write_atomic(&path, b"new", 0o600).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failed_write_removes_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        // A folder is in the way of the file, so the rename fails after the write.
        let path = dir.path().join("taken");
        fs::create_dir_all(path.join("inside")).unwrap();
        assert!(write_atomic(&path, b"x", 0o600).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(write_atomic(&dir.path().join("absent/file"), b"x", 0o600).is_err());
    }

    #[test]
    fn private_dir_has_mode_0700() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        create_private_dir(&path).unwrap();
        create_private_dir(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn ensure_private_dir_rejects_open_mode_and_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbub-1000");
        ensure_private_dir(&path).unwrap();
        ensure_private_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(ensure_private_dir(&path).unwrap_err().to_string().contains("--data-dir"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(ensure_private_dir(&link).is_err());
    }
}
