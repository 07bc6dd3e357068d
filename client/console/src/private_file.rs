//! Helpers for owner-only files and atomic file replacement.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Creates a directory and any missing parents with mode 0700.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Opens or creates a file for writing, with mode 0600.
pub fn open_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    // An existing file may have wider permissions.
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

/// Replaces a file atomically, without the cost of syncing it. On some file systems, a power
/// failure can leave the file empty.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_with(path, content, |_| Ok(()))
}

/// Replaces a file atomically and syncs it, so that a power failure leaves either the old or the
/// new content.
pub fn replace_synced(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_with(path, content, File::sync_data)
}

fn replace_with(path: &Path, content: &[u8], sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".new");
    let mut file = open_private(temp_path.as_ref())?;
    file.set_len(0)?;
    file.write_all(content)?;
    sync(&file)?;
    std::fs::rename(temp_path, path)
}
