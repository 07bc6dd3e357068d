//! Files in the user's state folder: only their owner can read them, and nobody reads half of one. It knows nothing of
//! what they hold.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Makes a folder that only its owner can read.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Opens a file that only its owner can read, and creates it if necessary.
pub fn open_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    // An existing file may be open to others.
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

/// Replaces a whole file at once. It is not synced to disk, because that takes long: after a power cut, some file systems
/// have an empty one.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_with(path, content, |_| Ok(()))
}

/// The same, synced to disk: a power cut leaves the old file or the new one.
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
