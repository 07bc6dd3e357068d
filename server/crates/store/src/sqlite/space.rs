//! Caps the database size before the disk fills up, so that data can still be deleted.
//!
//! Deletions need space too, because they are appended to the write-ahead log, which is only reused
//! after a checkpoint. Paging may use the same reserve. A cap does not stop other programs from
//! filling the disk, so a *ballast* file holds space that is released when they have.

use super::dialect::ConnectionExt;
use super::files::{Files, private_file_options};
use crate::{DiskSpace, Durability, Urgency};
use hubbub_shared::clock;
use rusqlite::{Connection, Result};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

/// The size of the write-ahead log at which it is checkpointed, which balances throughput and the
/// latency of a checkpointing commit. See `docs/internals/performance-notes.md#database`.
const MAX_LOG_BYTES: u64 = 16_000 << 10;
/// The checkpoint thresholds while most messages are *scattered*: small, and either staged, or
/// durable and the first of their channel in a commit. The log then mostly repeats the same pages,
/// which a checkpoint writes only once. So a larger log writes less, and stalls publishers less often.
///
/// The first applies to commits that wait for the disk, and takes about 30 ms to checkpoint. The
/// second spans three or four merges of the staging table.
const MAX_SCATTERED_LOG_BYTES: u64 = 4 * MAX_LOG_BYTES;
const MAX_DEFERRED_LOG_BYTES: u64 = 8 * MAX_LOG_BYTES;
/// The disk space reserved for the write-ahead log. On a small disk, a quarter of the disk is
/// reserved instead.
const MAX_RESERVE: u64 = 2 * MAX_LOG_BYTES;
/// No limit applies while at least this much disk space is free. Writes cannot use up that much
/// within [`RECHECK_INTERVAL`].
const AMPLE_FREE_BYTES: u64 = 4 << 30;
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// SQLite's largest `max_page_count`.
const UNLIMITED: u64 = 0xffff_fffe;
/// The database counts as full until this many bytes are available, so that its state does not
/// flap.
const MIN_FREE_BYTES: u64 = 512 << 10;
/// The ballast's file name is that of the database with this suffix.
pub(super) const BALLAST_SUFFIX: &str = ".reserve";
/// The bytes that are released first, to test whether this user can allocate the freed space.
const PROBE_BYTES: u64 = 32 << 10;
/// Enough for the files that a server writes when it starts.
const START_BYTES: u64 = 256 << 10;

/// The purpose of a transaction, which determines how much of the reserved space it may use: none
/// for messages, a sixteenth for other writes, and all of it for deletions.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Messages = 0,
    Other = 1,
    Deletion = 2,
}

/// The limits on the sizes of the database and of its log, as applied to one connection. Both depend
/// on the free disk space.
#[derive(Debug)]
pub(super) struct SpaceLimit {
    /// The page size, which was fixed when the database was created.
    page_bytes: u64,
    /// The maximum number of pages for [`Purpose::Messages`] and the number of reserved pages, or
    /// `None` if there is no limit.
    pages: Option<(u64, u64)>,
    /// The `max_page_count` that is currently set on the connection.
    applied: Option<u64>,
    /// The purpose for which the limit was last applied.
    pub purpose: Purpose,
    pub urgency: Urgency,
    /// The free and the total bytes of the disk. Both are 0 if they are unknown.
    free: u64,
    total: u64,
    measured_at: Option<Instant>,
    /// The checkpoint threshold, unless disk space is short.
    log_bytes: u64,
    /// A saturating counter, which scattered messages increment and all others decrement.
    scattered: u8,
    /// Whether the write-ahead log may lack the space to record the zeroing of freed pages.
    pub is_log_cramped: bool,
    /// Whether the connection currently zeroes freed pages.
    zeroes_pages: bool,
    /// Whether [`release_space`] has gained nothing since the disk last had room.
    is_ballast_spent: bool,
}

impl SpaceLimit {
    /// Creates an unlimited state, and sets the checkpoint threshold of `connection`.
    pub(super) fn new(connection: &Connection) -> Result<SpaceLimit> {
        let limit = SpaceLimit {
            page_bytes: read_pragma(connection, "PRAGMA page_size")?,
            pages: None,
            applied: None,
            purpose: Purpose::Messages,
            urgency: Urgency::Ordinary,
            free: 0,
            total: 0,
            measured_at: None,
            log_bytes: MAX_LOG_BYTES,
            scattered: 0,
            is_log_cramped: false,
            zeroes_pages: true,
            is_ballast_spent: false,
        };
        limit.set_checkpoint_threshold(connection)?;
        Ok(limit)
    }

    /// Recomputes the limit from the free disk space. In-memory databases are unlimited.
    pub(super) fn measure(&mut self, files: &Files) {
        if self.pages.is_none()
            && self
                .measured_at
                .is_some_and(|at| clock::since(at) < RECHECK_INTERVAL)
        {
            return;
        }
        self.measured_at = Some(clock::now());

        self.pages = statvfs(&files.database).ok().and_then(|disk| {
            let free = disk.f_bavail * disk.f_frsize;
            let total = disk.f_blocks * disk.f_frsize;
            self.free = free;
            self.total = total;
            self.is_ballast_spent &= free == 0;
            // Some file systems report no size.
            self.is_log_cramped = free <= MAX_RESERVE && total > 0;
            (free < AMPLE_FREE_BYTES && total > 0).then(|| {
                let reserve = self.reserve();
                let usable = length(&files.database)
                    + length(&files.companion("-wal")).min(reserve / 2)
                    + free;
                (
                    usable.saturating_sub(reserve) / self.page_bytes,
                    reserve / self.page_bytes,
                )
            })
        });
    }

    /// Returns the number of bytes that messages leave free. The ballast holds half as many again.
    fn reserve(&self) -> u64 {
        reserve(self.total)
    }

    /// Grows the ballast towards its full size. If `is_stopping`, it may use the reserve for that,
    /// so that the space is available at the next start.
    pub(super) fn refill_ballast(&self, files: &Files, is_stopping: bool) -> io::Result<()> {
        let path = files.companion(BALLAST_SUFFIX);
        let size = (self.reserve() / 2).min(length(&path) + self.free);
        if length(&path) < size && (is_stopping || self.free >= self.reserve() + size) {
            let file = private_file_options().open(path)?;
            fallocate(file, FallocateFlags::empty(), 0, size)?;
        }
        // If root fills the disk, the log can use only the space that it already has. Allocating
        // that again would write the inode.
        let log = files.companion("-wal");
        let size = self.reserve() / 8;
        if self.free > self.reserve() && fs::metadata(&log)?.blocks() * 512 < size {
            let log = private_file_options().open(log)?;
            preallocate(&log, 0, size)?;
        }
        Ok(())
    }

    /// Frees an eighth of the ballast if the last write was critical. Freeing more would only give
    /// it to the program that has filled the disk. Returns `true` if a release was attempted.
    pub(super) fn release_ballast(&mut self, files: &Files) -> io::Result<bool> {
        if self.urgency != Urgency::Critical || self.is_ballast_spent {
            return Ok(false);
        }
        let step = self.reserve() / 16;
        let log = private_file_options().open(files.companion("-wal"))?;
        let log_end = log.metadata()?.len();
        self.is_ballast_spent = !release_space(&files.companion(BALLAST_SUFFIX), step)?;
        // Preallocate half of the freed space for the log, before another program takes it.
        let _ = preallocate(&log, log_end, step / 2);
        Ok(true)
    }

    /// Applies the limit to subsequent statements, which fail with `SQLITE_FULL` if they would
    /// exceed it.
    pub(super) fn apply(&mut self, connection: &Connection, purpose: Purpose) -> Result<()> {
        self.purpose = purpose;
        let mut limit = None;
        if let Some((pages, reserve)) = self.pages {
            let used = read_pragma(connection, "PRAGMA page_count")?;
            limit = Some(match (purpose, self.urgency) {
                (Purpose::Deletion, _) | (_, Urgency::Critical) => UNLIMITED,
                (_, Urgency::Alert) => (pages + reserve / 4).max(used),
                _ => (pages + purpose as u64 * reserve / 16).max(used),
            });
        }
        if std::mem::replace(&mut self.applied, limit) != limit {
            connection.pragma_update(None, "max_page_count", limit.unwrap_or(UNLIMITED) as i64)?;
            self.set_checkpoint_threshold(connection)?;
        }
        Ok(())
    }

    /// Counts scattered messages. See [`MAX_SCATTERED_LOG_BYTES`].
    pub(super) fn record_scattered(&mut self, messages: usize) {
        let messages = messages.try_into().unwrap_or(u8::MAX);
        self.scattered = self.scattered.saturating_add(messages);
    }

    /// Counts a message that is not scattered.
    pub(super) fn record_bulk(&mut self) {
        self.scattered = self.scattered.saturating_sub(1);
    }

    /// Sets the checkpoint threshold for the next transaction.
    pub(super) fn pace_checkpoints(
        &mut self,
        connection: &Connection,
        durability: Durability,
    ) -> Result<()> {
        let log_bytes = match durability {
            _ if self.scattered <= u8::MAX / 2 => MAX_LOG_BYTES,
            Durability::Sync => MAX_SCATTERED_LOG_BYTES,
            Durability::Relaxed => MAX_DEFERRED_LOG_BYTES,
        };
        if std::mem::replace(&mut self.log_bytes, log_bytes) != log_bytes {
            self.set_checkpoint_threshold(connection)?;
        }
        Ok(())
    }

    /// Sets whether freed pages are zeroed. On a full disk they never are, or deletions would fail.
    pub(super) fn zero_pages(&mut self, connection: &Connection, zero: bool) -> Result<()> {
        let zero = zero && !self.is_log_cramped;
        if self.zeroes_pages != zero {
            connection.pragma_update(None, "secure_delete", if zero { "ON" } else { "FAST" })?;
            self.zeroes_pages = zero;
        }
        Ok(())
    }

    fn set_checkpoint_threshold(&self, connection: &Connection) -> Result<()> {
        let unlimited = self.log_bytes / self.page_bytes;
        let log_pages = match self.pages {
            None => unlimited,
            // The log must be reused before it has consumed the ballast.
            Some((_, reserve)) if self.free < self.reserve() / 4 => reserve / 32,
            Some((_, reserve)) => reserve / 4,
        };
        connection.pragma_update(None, "wal_autocheckpoint", log_pages as i64)
    }

    /// Returns `true` if almost no space is left for messages.
    pub(super) fn is_reached(&self, connection: &Connection) -> Result<bool> {
        let scarce = self.scarce_bytes(connection)?;
        Ok(scarce.is_some_and(|bytes| bytes < MIN_FREE_BYTES))
    }

    /// Returns the number of bytes that are left for messages, or `None` if there is no limit.
    pub(super) fn scarce_bytes(&self, connection: &Connection) -> Result<Option<u64>> {
        self.pages.map(|_| self.available(connection)).transpose()
    }

    /// Returns the state of the disk, if it is known.
    pub(super) fn disk_space(&self, connection: &Connection) -> Result<Option<DiskSpace>> {
        let space = DiskSpace {
            available: self.available(connection)?,
            total: self.total,
        };
        Ok((self.total > 0).then_some(space))
    }

    /// Returns the number of bytes that are left for messages.
    fn available(&self, connection: &Connection) -> Result<u64> {
        let Some((pages, _)) = self.pages else {
            return Ok(self.free);
        };
        let unused = pages.saturating_sub(read_pragma(connection, "PRAGMA page_count")?);
        let free = unused + read_pragma(connection, "PRAGMA freelist_count")?;
        Ok(free * self.page_bytes)
    }
}

/// Releases the space for one start from the ballast of the database in `dir`, if the disk lacks it.
pub fn make_room(dir: &Path) {
    if statvfs(dir).is_ok_and(|disk| disk.f_bavail * disk.f_frsize < START_BYTES) {
        // There may be no ballast.
        let _ = release_space(&Files::new(dir).companion(BALLAST_SUFFIX), START_BYTES);
    }
}

/// Returns how many more bytes must be free on the disk of `dir`, for a new file of `bytes` to leave
/// room for the reserve and some messages. Returns `None` if it fits, or if the disk's size is unknown.
pub(super) fn shortfall(dir: &Path, bytes: u64) -> Option<u64> {
    let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
    let needed = bytes + reserve(disk.f_blocks * disk.f_frsize) + MIN_FREE_BYTES;
    let free = disk.f_bavail * disk.f_frsize;
    (needed > free).then(|| needed - free)
}

/// Returns the number of bytes that messages leave free on a disk of `total` bytes.
fn reserve(total: u64) -> u64 {
    MAX_RESERVE.min(total / 4)
}

/// Shortens the file at `path` by up to `bytes`. Returns `false` if that gains no space, because the
/// file is empty, or because root has filled the disk: on ext4, what is freed then goes to root's
/// share, so only a little is given up. Fails if the file cannot be written.
fn release_space(path: &Path, bytes: u64) -> io::Result<bool> {
    let size = length(path);
    let free_blocks = statvfs(path)?.f_bfree;
    let file = private_file_options().open(path)?;
    file.set_len(size.saturating_sub(PROBE_BYTES))?;
    let disk = statvfs(path)?;
    if disk.f_bfree > free_blocks && disk.f_bavail == 0 && !geteuid().is_root() {
        return Ok(false);
    }
    file.set_len(size.saturating_sub(bytes.max(PROBE_BYTES)))?;
    Ok(size > 0)
}

/// Allocates `bytes` of disk space at `offset`, without changing the size of the file.
#[cfg(target_os = "linux")]
fn preallocate(file: &fs::File, offset: u64, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes)?)
}

/// Does nothing, because only Linux has `FALLOC_FL_KEEP_SIZE`.
#[cfg(not(target_os = "linux"))]
fn preallocate(_file: &fs::File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// Returns the size of a file in bytes, or 0 if it does not exist.
pub(super) fn length(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

fn read_pragma(connection: &Connection, pragma: &str) -> Result<u64> {
    connection.query_value::<u32>(pragma, []).map(u64::from)
}
