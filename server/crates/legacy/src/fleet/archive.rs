//! Archives the report of each finished test run in the data directory, as `fleet/RUN.txt` and
//! `fleet/RUN.json`.
//!
//! Files are written atomically and old reports are pruned. All functions block, so they must not
//! run on an executor thread.

use hubbub_net::files;
use hubbub_shared::legacy::fleet::FleetReport;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The number of reports to retain, matching the default history length of a channel.
const MAX_REPORTS: usize = 100;
/// The maximum number of directory entries to examine, which bounds the cost of a directory full of
/// unrelated files.
const MAX_SCANNED_ENTRIES: usize = 10_000;

/// Writes a report and returns the path of its text file.
pub(super) fn write(data_dir: &Path, report: &FleetReport) -> io::Result<PathBuf> {
    let dir = data_dir.join("fleet");
    let cannot_write = |path: &Path, error: io::Error| {
        io::Error::new(
            error.kind(),
            format!("cannot write {}: {error}", path.display()),
        )
    };
    files::create_private_dir(&dir).map_err(|error| cannot_write(&dir, error))?;
    let text = dir.join(format!("{}.txt", report.run));
    let json = dir.join(format!("{}.json", report.run));
    files::write_atomic(&json, (report.to_json() + "\n").as_bytes(), 0o600)
        .map_err(|e| cannot_write(&json, e))?;
    files::write_atomic(&text, report.to_text().as_bytes(), 0o600)
        .map_err(|e| cannot_write(&text, e))?;
    prune(&dir);
    Ok(text)
}

/// Removes the oldest reports. Failures are ignored, because pruning runs again after the next
/// report.
fn prune(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else {
        return;
    };
    let mut reports = Vec::new();
    for entry in entries.take(MAX_SCANNED_ENTRIES).flatten() {
        let path = entry.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        if path
            .extension()
            .is_some_and(|extension| extension == "json")
            && stem.is_some_and(is_run_name)
            && let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified())
        {
            reports.push((modified, path));
        }
    }
    reports.sort();
    for (_, json) in reports
        .iter()
        .take(reports.len().saturating_sub(MAX_REPORTS))
    {
        let _ = fs::remove_file(json.with_extension("txt"));
        let _ = fs::remove_file(json);
    }
}

/// Returns `true` if a file stem is the name of a test run, such as `alpha-20260501T093000Z` or
/// `alpha-20260501T093000Z-2`. Pruning leaves all other files alone.
fn is_run_name(stem: &str) -> bool {
    let is_timestamp = |part: &str| {
        let bytes = part.as_bytes();
        let digits = |range: std::ops::Range<usize>| bytes[range].iter().all(u8::is_ascii_digit);
        bytes.len() == 16 && bytes[8] == b'T' && bytes[15] == b'Z' && digits(0..8) && digits(9..15)
    };
    let mut parts = stem.rsplit('-');
    match parts.next() {
        Some(last) if is_timestamp(last) => true,
        Some(number) if number.bytes().all(|b| b.is_ascii_digit()) => {
            parts.next().is_some_and(is_timestamp)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn report(run: String) -> FleetReport {
        FleetReport {
            run,
            server: "alpha".into(),
            started_at: String::new(),
            ended_at: String::new(),
            seconds: 1.0,
            passed: 0,
            aborted: 0,
            clients: Vec::new(),
        }
    }

    #[test]
    fn pruning_keeps_latest_reports_and_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        for n in 0..MAX_REPORTS + 3 {
            let path = write(dir.path(), &report(format!("alpha-20260501T{n:06}Z"))).unwrap();
            assert!(
                fs::read_to_string(&path)
                    .unwrap()
                    .starts_with("Fleet run alpha-20260501T")
            );
            // The reports may get equal modification times, in which case pruning orders them by
            // name.
            fs::write(dir.path().join("fleet/notes.json"), "mine").unwrap();
        }
        let remaining = fs::read_dir(dir.path().join("fleet")).unwrap().count();
        assert_eq!(remaining, 2 * MAX_REPORTS + 1);
        assert!(!dir.path().join("fleet/alpha-20260501T000002Z.txt").exists());
        assert!(
            dir.path()
                .join("fleet/alpha-20260501T000003Z.json")
                .exists()
        );
    }

    #[test]
    fn write_error_includes_path() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("fleet"), "not a directory").unwrap();
        let error = write(dir.path(), &report("alpha-20260501T093000Z".into())).unwrap_err();
        assert!(error.to_string().contains("fleet"), "{error}");
    }

    #[test]
    fn run_names_are_recognized() {
        for run in ["alpha-20260501T093000Z", "a-b-20260501T093000Z-2"] {
            assert!(is_run_name(run), "{run}");
        }
        for other in [
            "notes",
            "alpha",
            "alpha-2",
            "alpha-20260501T0930Z",
            "20260501-093000",
            "",
        ] {
            assert!(!is_run_name(other), "{other}");
        }
    }
}
