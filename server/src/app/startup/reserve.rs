//! The disk space with which a server starts on a full disk.
//!
//! The space is released in small steps, each just before a write, because whatever has filled the
//! disk would take the rest too. It is separate from SQLite's reserve, which alerts may use up.

use hubbub_store::ErrorKind;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The size of the reserve, unless that is more than 1/64 of the disk.
const MAX_BYTES: u64 = 4 << 20;
/// The size of the largest file that a start writes, SQLite's `-shm`.
const STEP_BYTES: u64 = 32 << 10;

/// A file in the data directory that holds nothing but disk space. It is refilled on drop, which
/// takes back the space of the files that a stop or a failed start has removed.
pub(crate) struct StartReserve(PathBuf);

impl StartReserve {
    pub(crate) fn new(data_dir: &Path) -> StartReserve {
        StartReserve(data_dir.join("start.reserve"))
    }

    /// Calls `write`, and again with more space for as long as it finds the disk full.
    pub(crate) fn spend_on<T, E: Into<anyhow::Error>>(
        &self,
        mut write: impl FnMut() -> Result<T, E>,
    ) -> anyhow::Result<T> {
        loop {
            match write().map_err(Into::into) {
                Err(error) if is_disk_full(&error) && self.release().is_ok() => {}
                result => return result,
            }
        }
    }

    /// Grows the reserve towards its full size, as far as the disk has room.
    fn refill(&self) -> io::Result<()> {
        let file = (File::options().append(true).create(true).mode(0o600)).open(&self.0)?;
        let disk = statvfs(&self.0)?;
        let full_size = MAX_BYTES.min(disk.f_blocks * disk.f_frsize / 64);
        let size = full_size.min(file.metadata()?.len() + disk.f_bavail * disk.f_frsize);
        Ok(fallocate(file, FallocateFlags::empty(), 0, size)?)
    }

    /// Frees one step. Fails if the reserve is used up.
    fn release(&self) -> io::Result<()> {
        let file = File::options().write(true).open(&self.0)?;
        let size = file.metadata()?.len().checked_sub(STEP_BYTES);
        file.set_len(size.ok_or(io::ErrorKind::StorageFull)?)
    }
}

impl Drop for StartReserve {
    fn drop(&mut self) {
        // Some file systems cannot reserve space.
        let _ = self.refill();
    }
}

fn is_disk_full(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<hubbub_store::Error>() {
        Some(error) => error.kind == ErrorKind::Full,
        None => error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::StorageFull),
    }
}
