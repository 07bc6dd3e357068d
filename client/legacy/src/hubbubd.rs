//! Helpers for launching `hubbubd`, shared by `blob start` and `fleet demo`.

use async_io::Timer;
use async_process::{Child, Command};
use hubbub_console::exit::Failure;
use hubbub_shared::clock;
use hubbub_shared::run_file::ReadyInfo;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

/// The file name of the server executable.
pub(super) const PROGRAM: &str = "hubbubd";
/// The interval between checks of the ready file.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of bytes and lines that [`last_log_lines`] returns.
const TAIL_BYTES: u64 = 8 << 10;
const TAIL_LINES: usize = 12;

/// Locates the server executable: `explicit_path` if set, otherwise next to the current executable
/// or in `PATH`.
pub(super) fn find_program(explicit_path: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(explicit_path) = explicit_path {
        let absolute = std::path::absolute(explicit_path).map_err(path_failure(explicit_path))?;
        if is_executable(&absolute) {
            return Ok(absolute);
        }
        let message = format!("{} is not an executable file", explicit_path.display());
        return Err(Failure::usage(message));
    }

    let sibling = std::env::current_exe()
        .ok()
        .map(|exe| exe.with_file_name(PROGRAM));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).map(|dir| dir.join(PROGRAM));
    let found = sibling
        .into_iter()
        .chain(in_path)
        .find(|path| path.is_absolute() && is_executable(path));
    found.ok_or_else(|| {
        Failure::usage(format!(
            "cannot find {PROGRAM} next to this executable or in PATH; specify it with --hubbubd"
        ))
    })
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
}

/// Returns a function that converts an I/O error on `path` into a command failure.
pub(super) fn path_failure(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::usage(format!("cannot use {}: {error}", path.display()))
}

/// Makes the server listen for clients and peers on free loopback ports, store its data in
/// `data_dir`, and create `ready_file` once it accepts connections.
pub(super) fn add_local_args(command: &mut Command, data_dir: &Path, ready_file: &Path) {
    command.args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    command.arg("--data-dir").arg(data_dir);
    command.arg("--ready-file").arg(ready_file);
}

/// Turns the error of removing or renaming a file into success if the file does not exist.
pub(super) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Waits until the server has written its ready file, which signals that it accepts connections.
///
/// Fails with the exit status if the server exits first, or with `None` on timeout.
pub(super) async fn wait_until_ready(
    child: &mut Child,
    ready_file: &Path,
    timeout: Duration,
) -> Result<ReadyInfo, Option<ExitStatus>> {
    let deadline = clock::now() + timeout;
    loop {
        let info = fs::read(ready_file)
            .ok()
            .and_then(|json| serde_json::from_slice::<ReadyInfo>(&json).ok());
        if let Some(info) = info.filter(|info| info.pid == child.id()) {
            return Ok(info);
        }
        if let Ok(Some(status)) = child.try_status() {
            return Err(Some(status));
        }
        if clock::now() >= deadline {
            return Err(None);
        }
        Timer::after(POLL_INTERVAL).await;
    }
}

/// Returns the last non-empty lines of a log file.
pub(super) fn last_log_lines(log: &Path) -> io::Result<Vec<String>> {
    let mut file = File::open(log)?;
    let start = file.metadata()?.size().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.lines().map(|line| line.trim_end().to_owned());
    let mut lines: Vec<String> = lines.filter(|line| !line.is_empty()).collect();
    Ok(lines.split_off(lines.len().saturating_sub(TAIL_LINES)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_console::exit::Exit;

    #[test]
    fn only_last_log_lines_are_returned() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(last_log_lines(file.path()).unwrap().is_empty());
        let lines: Vec<String> = (0..10_000).map(|n| format!("line {n}")).collect();
        fs::write(file.path(), lines.join("\n")).unwrap();
        assert_eq!(
            last_log_lines(file.path()).unwrap(),
            &lines[lines.len() - TAIL_LINES..]
        );
    }

    #[test]
    fn missing_or_non_executable_program_is_rejected() {
        let failure = find_program(Some(Path::new("/nonexistent/hubbubd"))).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(
            find_program(Some(file.path())).is_err(),
            "the file is not executable"
        );
    }
}
