//! Keeps a server from returning to the old primary after a failover.
//!
//! Each promotion of a replica starts a PostgreSQL [timeline] with a higher number. A primary on an
//! older timeline lacks everything that was committed since, including revocations.
//!
//! A server learns of a newer timeline from its data directory, from the other database hosts, and from
//! its peers.
//!
//! [timeline]: https://www.postgresql.org/docs/current/continuous-archiving.html#BACKUP-TIMELINES

use crate::Error;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// The timeline of a PostgreSQL primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// The system identifier, which replicas share with their primary. `pg_upgrade` and the restore
    /// of a dump yield a new one, whose timelines begin at 1 again.
    pub system: i64,
    pub number: u32,
}

impl Timeline {
    fn precedes(self, other: Timeline) -> bool {
        self.system == other.system && self.number < other.number
    }
}

/// The newest timeline that a server knows of. All its connections share one fence.
#[derive(Debug, Default)]
pub struct TimelineFence {
    newest: Mutex<Option<Timeline>>,
    /// The file that carries `newest` across restarts, and its content.
    file: Mutex<Option<(PathBuf, Option<Timeline>)>>,
}

impl TimelineFence {
    /// Reads the newest timeline from the file at `path`, if it exists, and saves later ones there.
    pub fn load(&self, path: PathBuf) -> io::Result<()> {
        let saved = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // A full disk can leave the file empty.
            content => serde_json::from_slice(&content?).ok(),
        };
        *self.newest.lock() = saved;
        *self.file.lock() = Some((path, saved));
        Ok(())
    }

    /// Returns `None` until a timeline is known, and always for SQLite.
    pub fn newest(&self) -> Option<Timeline> {
        *self.newest.lock()
    }

    /// Records the timeline that a peer reports. If it is newer, connections to the old primary end
    /// before their next use. Does not block.
    pub fn observe(&self, timeline: Timeline) {
        let mut newest = self.newest.lock();
        if newest.is_none_or(|newest| newest.precedes(timeline)) {
            *newest = Some(timeline);
        }
    }

    pub(super) fn is_outdated(&self, timeline: Timeline) -> bool {
        self.newest()
            .is_some_and(|newest| timeline.precedes(newest))
    }

    /// Checks the timeline of a new connection. Fails with [`crate::ErrorKind::Unavailable`] if it
    /// is outdated.
    pub(super) fn admit(&self, timeline: Timeline) -> Result<(), Error> {
        let mut newest = self.newest.lock();
        if let Some(newest) = *newest
            && timeline.precedes(newest)
        {
            let message = format!(
                "an old primary, on timeline {} although the hub has used timeline {}; keep it \
                 stopped. If you have restored a backup on purpose, stop all servers and delete \
                 the file `timeline` in their data directories",
                timeline.number, newest.number
            );
            return Err(Error::unavailable(message));
        }
        *newest = Some(timeline);
        Ok(())
    }

    /// Writes the newest timeline to the file, if it has changed.
    pub(super) fn save(&self) {
        let Some((path, saved)) = &mut *self.file.lock() else {
            return;
        };
        let newest = self.newest();
        if std::mem::replace(saved, newest) == newest {
            return;
        }
        // Overwriting a fixed length within one sector is atomic, and needs no free space.
        let content = format!("{:79}\n", serde_json::json!(newest).to_string());
        let written = File::options()
            .create(true)
            .write(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| file.write_all(content.as_bytes()).and(file.sync_all()));
        if let Err(error) = written {
            log::warn!("cannot write {}: {error}", path.display());
        }
    }
}
