//! The results that the hub has yet to acknowledge, each in a file that only its owner can read.
//!
//! A process locks a file for as long as it tries to deliver it, so no two send the same result.

use super::report::{self, Report};
use hubbub_console::connect::{Globals, state_dir};
use hubbub_console::private_file::{create_private_dir, open_private};
use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

/// The results for one hub and one set of credentials.
#[derive(Clone)]
pub(super) struct Spool {
    /// `None` if the user has no home directory.
    directory: Option<PathBuf>,
}

/// A result that this process is responsible for.
pub(super) struct Entry {
    pub report: Report,
    /// The locked file, unless the result could not be saved.
    file: Option<(PathBuf, File)>,
}

impl Spool {
    pub(super) fn new(globals: &Globals) -> Spool {
        let sender = format!(
            "{:?}",
            (globals.addresses(None), &globals.token, &globals.cert)
        );
        Spool {
            directory: state_dir().map(|state| state.join("spool").join(report::hash(&sender))),
        }
    }

    /// Saves a result. Returns its entry even if that fails.
    pub(super) fn add(&self, report: Report) -> (Entry, io::Result<()>) {
        let (file, result) = match self.write(&report) {
            Ok(file) => (Some(file), Ok(())),
            Err(error) => (None, Err(error)),
        };
        (Entry { report, file }, result)
    }

    fn write(&self, report: &Report) -> io::Result<(PathBuf, File)> {
        let directory = self.directory.as_ref();
        let directory = directory.ok_or_else(|| io::Error::other("HOME is not set"))?;
        create_private_dir(directory)?;
        // The file gets its name only once it is locked and complete.
        let path = directory.join(format!("{}.json", report.id));
        let unfinished = path.with_extension("new");
        let mut file = open_private(&unfinished)?;
        let written = file.lock().and_then(|()| {
            file.write_all(&serde_json::to_vec(report)?)?;
            file.sync_data()?;
            fs::rename(&unfinished, &path)
        });
        if written.is_err() {
            let _ = fs::remove_file(&unfinished);
        }
        written.map(|()| (path, file))
    }

    /// Takes the results that no other process is delivering, oldest first.
    pub(super) fn claim(&self) -> Vec<Entry> {
        let files = self.directory.iter().flat_map(fs::read_dir).flatten();
        let paths = files.flatten().map(|file| file.path());
        let finished = paths.filter(|path| path.extension().is_some_and(|end| end == "json"));
        let mut entries = Vec::from_iter(finished.filter_map(|path| Entry::claim(&path)));
        entries.sort_by_key(|entry| entry.report.at);
        entries
    }
}

impl Entry {
    fn claim(path: &Path) -> Option<Entry> {
        // NFS grants an exclusive lock only to a writer.
        let file = File::options().read(true).write(true).open(path).ok()?;
        file.try_lock().ok()?;
        // Its previous owner may have delivered it since it was opened.
        if !path.exists() {
            return None;
        }
        let mut report: Report = serde_json::from_reader(BufReader::new(&file)).ok()?;
        report.is_late = true;
        let file = Some((path.to_owned(), file));
        Some(Entry { report, file })
    }

    /// Deletes the result from the spool.
    pub(super) fn remove(self) {
        if let Some((path, _lock)) = self.file {
            let _ = fs::remove_file(path);
        }
    }
}
