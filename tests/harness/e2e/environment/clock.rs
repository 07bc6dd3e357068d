//! An adjustable wall clock for running hubs, based on libfaketime. The monotonic clock is
//! unaffected.

use crate::hub::Builder;
use crate::prerequisite;
use std::fs;
use std::path::PathBuf;

/// A fake wall clock that initially matches real time.
pub struct Clock {
    library: PathBuf,
    dir: tempfile::TempDir,
}

impl Clock {
    /// Creates a clock. libfaketime is a [`prerequisite`].
    pub fn start() -> Clock {
        let architectures = fs::read_dir("/usr/lib")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let directories = architectures.chain(["/usr/lib".into(), "/usr/lib64".into()]);
        let library = directories
            .map(|path| path.join("faketime/libfaketimeMT.so.1"))
            .find(|path| path.is_file());
        let library = prerequisite::require("libfaketime", library.ok_or("not found"));

        let clock = Clock {
            library,
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };
        clock.set_offset(0);
        clock
    }

    /// Configures a hub to use this clock.
    pub fn apply(&self, hub: Builder) -> Builder {
        hub.env("LD_PRELOAD", &self.library.to_string_lossy())
            .env(
                "FAKETIME_TIMESTAMP_FILE",
                &self.dir.path().join("offset").to_string_lossy(),
            )
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1")
    }

    /// Sets the offset from real time. Hubs pick it up within two seconds.
    pub fn set_offset(&self, seconds: i64) {
        let staging_file = self.dir.path().join("next");
        fs::write(&staging_file, format!("{seconds:+}\n"))
            .expect("failed to write the offset file");
        fs::rename(staging_file, self.dir.path().join("offset"))
            .expect("failed to replace the offset file");
    }
}
