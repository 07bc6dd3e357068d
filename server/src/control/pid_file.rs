//! The pid file, which shows that a server is running and where to reach it.
//!
//! The file contains only the process ID, so that `kill $(cat …)` works. Once the server is ready,
//! a `.json` file next to it holds its [`ReadyInfo`]. Liveness is determined by an exclusive
//! `flock` on the pid file, which the kernel releases when the process exits. An unlocked file is
//! stale and is ignored.

use super::ReadyInfo;
use anyhow::{Context, bail};
use hubbub_net::files;
use hubbub_shared::clock;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// How long a starting server waits for an exiting one to release the lock.
const PREVIOUS_SERVER_EXIT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait for another process to finish a [`probe`], or to write its pid after it has
/// locked the file. Both take microseconds unless the process is descheduled.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The read limit for a pid file. A process ID has at most ten digits.
const MAX_PID_FILE_BYTES: u64 = 64;

/// This process's pid file. Dropping it removes the pid file and its `.json` file. The lock is held
/// until the process exits, because [`RunningServer::wait_for_exit`] uses it to detect the exit.
pub struct PidFile {
    path: PathBuf,
    // Never closed, so that the lock is held until the process exits.
    _locked: ManuallyDrop<File>,
}

/// The result of [`probe`].
#[allow(clippy::large_enum_variant)] // only one short-lived value exists
pub(super) enum PidFileState {
    /// No server holds the lock.
    NotRunning {
        /// Whether a crashed server has left the file behind.
        stale: bool,
    },
    /// A server holds the lock.
    Running(RunningServer),
}

/// The running server that holds a pid file.
pub(super) struct RunningServer {
    pub pid: u32,
    /// The user ID of the pid file's owner.
    pub owner: u32,
    /// `None` until the server is ready.
    pub ready_info: Option<ReadyInfo>,
    file: File,
}

impl PidFile {
    /// Locks and writes the pid file, creating its directory if needed. If another server holds the
    /// lock, the error identifies that server.
    pub fn acquire(path: &Path) -> anyhow::Result<PidFile> {
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            files::create_private_dir(dir).with_context(|| {
                format!(
                    "cannot create the directory {} for the pid file",
                    dir.display()
                )
            })?;
        }
        let context = || format!("cannot acquire the pid file {}", path.display());
        let started = clock::now();
        loop {
            let file = open_to_lock(path).with_context(context)?;
            if try_lock(&file, FlockOperation::NonBlockingLockExclusive).with_context(context)? {
                // The previous server may have removed the file between our `open` and `flock`.
                if !is_same_file(&file, path) {
                    continue;
                }
                return Self::initialize(path, file).with_context(context);
            }

            // A server locks the file exclusively, whereas `probe` takes a shared lock. So if a
            // shared lock is available, the file is locked only by a probe.
            let is_probed = flock(&file, FlockOperation::NonBlockingLockShared).is_ok();
            let timeout = if is_probed {
                PROBE_TIMEOUT
            } else {
                PREVIOUS_SERVER_EXIT_TIMEOUT
            };
            if clock::since(started) >= timeout {
                bail!(conflict_message(path, &file));
            }
            drop(file);
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn initialize(path: &Path, mut file: File) -> io::Result<PidFile> {
        let length = file.metadata()?.len();
        if length > MAX_PID_FILE_BYTES || length > 0 && read_pid(&mut file).is_none() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the file contains something other than a process ID; remove it or choose another \
                 path",
            ));
        }

        // Remove stale addresses left by a crashed server.
        let _ = fs::remove_file(ready_info_path(path));
        file.set_len(0)?;
        io::Seek::rewind(&mut file)?;
        let line = format!("{}\n", std::process::id());
        skip_if_full(file.write_all(line.as_bytes()), path)?;
        Ok(PidFile {
            path: path.into(),
            _locked: ManuallyDrop::new(file),
        })
    }

    /// Writes the server's addresses to the `.json` file next to the pid file. `status` reads them,
    /// and so does a second server that fails to acquire the pid file, for its error message.
    pub fn write_ready_info(&self, ready_info: &ReadyInfo) -> io::Result<()> {
        let path = ready_info_path(&self.path);
        let written = files::write_atomic(&path, &ready_info.to_json(), 0o644);
        skip_if_full(written, &path)
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(ready_info_path(&self.path));
        let _ = fs::remove_file(&self.path);
    }
}

/// Turns a full disk into a log entry, for a `file` without which the server can run.
pub fn skip_if_full(written: io::Result<()>, file: &Path) -> io::Result<()> {
    written.or_else(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            log::error!("the disk is full; running without {}", file.display());
            Ok(())
        }
        _ => Err(error),
    })
}

/// Checks whether a server holds the pid file.
pub(super) fn probe(path: &Path) -> io::Result<PidFileState> {
    let deadline = clock::now() + PROBE_TIMEOUT;
    loop {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(PidFileState::NotRunning { stale: false });
            }
            opened => opened?,
        };
        if try_lock(&file, FlockOperation::NonBlockingLockShared)? {
            let stale = is_same_file(&file, path);
            return Ok(PidFileState::NotRunning { stale });
        }
        // A server that has just acquired the lock may not have written its pid yet.
        if let Some(pid) = read_pid(&mut file) {
            let owner = file.metadata()?.uid();
            return Ok(PidFileState::Running(RunningServer {
                pid,
                owner,
                ready_info: read_ready_info(path, pid),
                file,
            }));
        }
        if clock::now() >= deadline {
            let message = format!("{} is locked but contains no process ID", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

impl RunningServer {
    /// Waits for the process to exit, calling `tick` every `interval`. Returns `false` if it is
    /// still running after `timeout`.
    pub(super) fn wait_for_exit(
        self,
        timeout: Duration,
        interval: Duration,
        mut tick: impl FnMut(),
    ) -> io::Result<bool> {
        let deadline = clock::now() + timeout;
        let (sender, receiver) = mpsc::channel();
        // The lock becomes available when the process exits. `flock` has no timeout, so wait on a
        // separate thread, which is abandoned on timeout.
        std::thread::Builder::new()
            .name("wait".into())
            .spawn(move || {
                let result = loop {
                    match flock(&self.file, FlockOperation::LockShared) {
                        Err(rustix::io::Errno::INTR) => {}
                        result => break result,
                    }
                };
                let _ = sender.send(result);
            })?;
        loop {
            let remaining = deadline.saturating_duration_since(clock::now());
            match receiver.recv_timeout(remaining.min(interval)) {
                Ok(result) => return result.map(|()| true).map_err(io::Error::from),
                Err(_) if remaining.is_zero() => return Ok(false),
                Err(_) => tick(),
            }
        }
    }
}

/// Opens or creates the pid file. Its mode is 0600, because any user who could read the file could
/// also lock it and prevent the server from starting.
fn open_to_lock(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

/// Applies a non-blocking `flock`. Returns `false` if another lock conflicts with it.
fn try_lock(file: &File, operation: FlockOperation) -> io::Result<bool> {
    match flock(file, operation) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn ready_info_path(path: &Path) -> PathBuf {
    files::with_suffix(path, ".json")
}

/// Returns `true` if `path` still refers to the open `file`.
fn is_same_file(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::metadata(path)) {
        (Ok(opened), Ok(current)) => (opened.dev(), opened.ino()) == (current.dev(), current.ino()),
        _ => false,
    }
}

fn read_pid(file: &mut impl Read) -> Option<u32> {
    let mut text = String::new();
    file.take(MAX_PID_FILE_BYTES)
        .read_to_string(&mut text)
        .ok()?;
    parse_pid(&text)
}

fn parse_pid(text: &str) -> Option<u32> {
    // The pid must be a positive `pid_t`, because `kill` interprets zero and negative values as
    // process groups.
    text.trim_ascii()
        .parse()
        .ok()
        .filter(|pid| (1..=i32::MAX as u32).contains(pid))
}

fn read_ready_info(path: &Path, pid: u32) -> Option<ReadyInfo> {
    let json = fs::read(ready_info_path(path)).ok()?;
    serde_json::from_slice(&json)
        .ok()
        .filter(|ready_info: &ReadyInfo| ready_info.pid == pid)
}

fn conflict_message(path: &Path, mut file: &File) -> String {
    let lock_owner = match read_pid(&mut file) {
        None => "held by another process".to_owned(),
        Some(pid) => match read_ready_info(path, pid) {
            None => format!("held by a server that is still starting (pid {pid})"),
            Some(ready_info) => {
                format!(
                    "held by a running server (pid {pid}, {} at {})",
                    ready_info.name, ready_info.client_addr
                )
            }
        },
    };
    format!(
        "cannot acquire the pid file {}: {lock_owner}; stop it with `hubbubd shutdown`, or choose \
         a different --data-dir or --pid-file",
        path.display()
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::tests::example;
    use super::*;

    fn expect_running(path: &Path) -> RunningServer {
        match probe(path).unwrap() {
            PidFileState::Running(server) => server,
            PidFileState::NotRunning { stale } => panic!("no server is running (stale: {stale})"),
        }
    }

    /// Returns whether the pid file is stale, or `None` if a server holds it.
    fn staleness(path: &Path) -> Option<bool> {
        match probe(path).unwrap() {
            PidFileState::Running(_) => None,
            PidFileState::NotRunning { stale } => Some(stale),
        }
    }

    #[test]
    fn probe_finds_server_and_drop_removes_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("made/hubbubd.pid");
        assert_eq!(staleness(&path), Some(false));

        let pid_file = PidFile::acquire(&path).unwrap();
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            format!("{}\n", std::process::id())
        );
        assert!(expect_running(&path).ready_info.is_none());

        pid_file.write_ready_info(&example()).unwrap();
        let server = expect_running(&path);
        assert_eq!(
            (server.pid, server.ready_info),
            (std::process::id(), Some(example()))
        );

        drop(pid_file);
        assert_eq!(staleness(&path), Some(false));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
        // Another server can start even though the removed file is still locked.
        PidFile::acquire(&path).unwrap();
    }

    #[test]
    fn conflict_error_identifies_running_server() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        let pid_file = PidFile::acquire(&path).unwrap();
        let pid = std::process::id();
        let error_while_starting = PidFile::acquire(&path).err().unwrap().to_string();
        assert!(
            error_while_starting.contains(&format!("pid {pid}"))
                && error_while_starting.contains("still starting"),
            "{error_while_starting}"
        );
        pid_file.write_ready_info(&example()).unwrap();
        let error = PidFile::acquire(&path).err().unwrap().to_string();
        assert!(
            error.contains(&format!("pid {pid}, alpha at 127.0.0.1:7411")),
            "{error}"
        );
        assert!(error.contains("hubbubd shutdown"), "{error}");
        // The failed attempts did not touch the running server's files.
        assert_eq!(expect_running(&path).ready_info, Some(example()));
    }

    #[test]
    fn acquire_waits_for_slow_probe() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        let probed = File::create(&path).unwrap();
        flock(&probed, FlockOperation::LockShared).unwrap();
        let prober = std::thread::spawn(move || {
            std::thread::sleep(2 * PREVIOUS_SERVER_EXIT_TIMEOUT);
            flock(&probed, FlockOperation::Unlock).unwrap();
        });
        PidFile::acquire(&path).unwrap();
        prober.join().unwrap();
    }

    #[test]
    fn stale_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        fs::write(&path, "2147483647\n").unwrap();
        fs::write(ready_info_path(&path), example().to_json()).unwrap();
        assert_eq!(staleness(&path), Some(true));
        let _pid_file = PidFile::acquire(&path).unwrap();
        assert_eq!(expect_running(&path).pid, std::process::id());
        // The stale addresses must be removed even though they carry the same pid.
        assert!(expect_running(&path).ready_info.is_none());
    }

    #[test]
    fn unrelated_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        for content in [
            b"listen = 1\n".to_vec(),
            b"1".repeat(5000),
            b"-1".into(),
            b"0".into(),
            vec![0xff; 9],
        ] {
            let path = dir.path().join("hubbub.toml");
            fs::write(&path, &content).unwrap();
            let error = format!("{:#}", PidFile::acquire(&path).err().unwrap());
            assert!(
                error.contains("something other than a process ID"),
                "{error}"
            );
            assert_eq!(fs::read(&path).unwrap(), content);
        }
    }

    #[test]
    fn wait_for_exit_returns_on_unlock_or_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        // Lock the file directly, because a `PidFile` holds its lock until this process exits.
        let file = open_to_lock(&path).unwrap();
        flock(&file, FlockOperation::LockExclusive).unwrap();
        fs::write(&path, "4711\n").unwrap();

        let short = Duration::from_millis(20);
        let mut ticks = 0;
        assert!(
            !expect_running(&path)
                .wait_for_exit(5 * short, short, || ticks += 1)
                .unwrap()
        );
        assert!(ticks > 0);

        let mut file = Some(file);
        let exited = expect_running(&path)
            .wait_for_exit(Duration::from_secs(10), short, || drop(file.take()));
        assert!(exited.unwrap());
    }
}
