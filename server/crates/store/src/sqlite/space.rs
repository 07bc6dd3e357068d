//! Caps the database size before the disk fills up, so that data can still be deleted.
//!
//! Deletions need space too, because they are appended to the write-ahead log, which is only reused
//! after a checkpoint.

use super::files::Files;
use rusqlite::{Connection, Result};
use std::fs;
use std::time::{Duration, Instant};

const PAGE_BYTES: u64 = 4_096;
/// The disk space reserved for the write-ahead log: twice the size at which it is checkpointed. On
/// a small disk, a quarter of the disk is reserved instead.
const MAX_RESERVE: u64 = 2 * MAX_LOG_PAGES * PAGE_BYTES;
const MAX_LOG_PAGES: u64 = 4_000;
/// No limit applies while at least this much disk space is free. Writes cannot use up that much
/// within [`RECHECK_INTERVAL`].
const AMPLE_FREE_BYTES: u64 = 4 << 30;
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// SQLite's largest `max_page_count`.
const UNLIMITED: u64 = 0xffff_fffe;
/// The database counts as full until this many pages are available, so that its state does not
/// flap.
const MIN_FREE_PAGES: u64 = 128;

/// The purpose of a transaction, which determines how much of the reserved space it may use: none
/// for messages, a sixteenth for other writes, and all of it for deletions.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Messages = 0,
    Other = 1,
    Deletion = 2,
}

/// The limit on the database size, as applied to one connection.
#[derive(Debug, Default)]
pub(super) struct SpaceLimit {
    /// The maximum number of pages for [`Purpose::Messages`] and the number of reserved pages, or
    /// `None` if there is no limit.
    pages: Option<(u64, u64)>,
    /// The `max_page_count` that is currently set on the connection.
    applied: Option<u64>,
    measured_at: Option<Instant>,
}

impl SpaceLimit {
    /// Recomputes the limit from the free disk space. In-memory databases are unlimited.
    pub(super) fn measure(&mut self, files: &Files) {
        if self.pages.is_none()
            && self
                .measured_at
                .is_some_and(|at| at.elapsed() < RECHECK_INTERVAL)
        {
            return;
        }
        self.measured_at = Some(Instant::now());

        let length = |path| fs::metadata(path).map_or(0, |file| file.len());
        self.pages = rustix::fs::statvfs(&files.database).ok().and_then(|disk| {
            let (free, total) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
            // Some file systems report no size.
            (free < AMPLE_FREE_BYTES && total > 0).then(|| {
                let reserve = MAX_RESERVE.min(total / 4);
                let usable = length(files.database.clone())
                    + length(files.companion("-wal")).min(reserve / 2)
                    + free;
                (
                    usable.saturating_sub(reserve) / PAGE_BYTES,
                    reserve / PAGE_BYTES,
                )
            })
        });
    }

    /// Applies the limit to subsequent statements, which fail with `SQLITE_FULL` if they would
    /// exceed it.
    pub(super) fn apply(&mut self, connection: &Connection, purpose: Purpose) -> Result<()> {
        let mut limit = None;
        if let Some((pages, reserve)) = self.pages {
            let used = page_count(connection, "PRAGMA page_count")?;
            limit = Some(match purpose {
                Purpose::Deletion => UNLIMITED,
                _ => (pages + purpose as u64 * reserve / 16).max(used),
            });
        }
        if std::mem::replace(&mut self.applied, limit) != limit {
            connection.pragma_update(None, "max_page_count", limit.unwrap_or(UNLIMITED) as i64)?;
            let log_pages = self.pages.map_or(MAX_LOG_PAGES, |(_, reserve)| reserve / 4);
            connection.pragma_update(None, "wal_autocheckpoint", log_pages as i64)?;
        }
        Ok(())
    }

    /// Returns `true` if almost no space is left for messages.
    pub(super) fn is_reached(&self, connection: &Connection) -> Result<bool> {
        let Some((pages, _)) = self.pages else {
            return Ok(false);
        };
        let unused = pages.saturating_sub(page_count(connection, "PRAGMA page_count")?);
        Ok(unused + page_count(connection, "PRAGMA freelist_count")? < MIN_FREE_PAGES)
    }
}

fn page_count(connection: &Connection, pragma: &str) -> Result<u64> {
    connection
        .prepare_cached(pragma)?
        .query_row([], |row| row.get::<_, u32>(0))
        .map(u64::from)
}
