//! The pid file: proves that a hub is running with this data folder, and helps to find it. The server takes
//! it at the start; `status` and `shutdown` read it.
//!
//! The file contains only the process id, for scripts that run `kill $(cat …)`. Next to it, `….json` has the
//! [`Serving`] of a hub that serves. The proof is the lock (`flock`) on the pid file, which the kernel
//! releases with the process: a file without a lock is left from a crash and is ignored.

use super::Serving;
use crate::files;
use anyhow::{bail, Context};
use rustix::fs::{flock, FlockOperation};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How long a starting hub waits for another hub to release the lock. A guess at the last moments of a process.
const HUB_GRACE: Duration = Duration::from_millis(200);
/// How long another process may take for a check ([`look`]), or to write its process id after locking. Both take
/// microseconds unless the process is descheduled.
const LOOK_GRACE: Duration = Duration::from_secs(5);
/// Pause between attempts to take the lock.
const LOOK_PAUSE: Duration = Duration::from_millis(5);
/// How much of a pid file to read: a process id has at most ten digits.
const MAX_PID_FILE: u64 = 64;

/// This process's pid file. Dropping it removes the files, but the lock lasts until the process has ended, so
/// that [`Holder::wait_gone`] really waits for the end.
pub struct PidFile {
    path: PathBuf,
    // Never closed, see above. Costs one descriptor in the last moments of the process.
    _locked: ManuallyDrop<File>,
}

/// What a pid file says.
#[allow(clippy::large_enum_variant)] // there is one, for a moment
pub enum Found {
    /// No hub is running. `stale` if a crashed run left the file.
    Nobody {
        /// Whether the file exists.
        stale: bool,
    },
    /// A hub holds the lock.
    Running(Holder),
}

/// A running hub.
pub struct Holder {
    /// Its process id.
    pub pid: u32,
    /// The user who owns the pid file.
    pub owner: u32,
    /// What it reports about itself; `None` until it serves.
    pub serving: Option<Serving>,
    file: File,
}

impl PidFile {
    /// Takes the pid file for this process and creates its folder. If another hub holds the file, the error
    /// says which.
    pub fn acquire(path: &Path) -> anyhow::Result<PidFile> {
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            files::create_private_dir(folder)
                .with_context(|| format!("cannot create the folder {} for the pid file", folder.display()))?;
        }
        let context = || format!("cannot take the pid file {}", path.display());
        let started = Instant::now();
        loop {
            let file = open_to_lock(path).with_context(context)?;
            match flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(io::Error::from) {
                // The last holder may have removed the file between our opening and locking it.
                Ok(()) if !is_at(&file, path) => continue,
                Ok(()) => return Self::take(path, file).with_context(context),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Err(error).with_context(context);
                }
                Err(_) => {}
            }

            // A hub holds the lock exclusively, while checks share it.
            let is_checked = flock(&file, FlockOperation::NonBlockingLockShared).is_ok();
            if started.elapsed() >= if is_checked { LOOK_GRACE } else { HUB_GRACE } {
                bail!(held_by(path, &file));
            }
            drop(file);
            std::thread::sleep(LOOK_PAUSE);
        }
    }

    fn take(path: &Path, mut file: File) -> io::Result<PidFile> {
        let length = file.metadata()?.len();
        if length > MAX_PID_FILE || length > 0 && read_pid(&mut file).is_none() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the file contains something other than a process id; choose another file, or remove this one",
            ));
        }
        // The address of a crashed run must not pass for ours.
        let _ = fs::remove_file(serving_path(path));
        file.set_len(0)?;
        io::Seek::rewind(&mut file)?;
        file.write_all(format!("{}\n", std::process::id()).as_bytes())?;
        Ok(PidFile { path: path.into(), _locked: ManuallyDrop::new(file) })
    }

    /// Publishes this hub's addresses, for `status` and for servers that want the same pid file.
    pub fn write(&self, serving: &Serving) -> io::Result<()> {
        files::write_whole(&serving_path(&self.path), &serving.to_json(), 0o644)
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(serving_path(&self.path));
        let _ = fs::remove_file(&self.path);
    }
}

/// Checks whether a hub holds the pid file, without disturbing it.
pub fn look(path: &Path) -> io::Result<Found> {
    let give_up = Instant::now() + LOOK_GRACE;
    loop {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Found::Nobody { stale: false })
            }
            opened => opened?,
        };
        match flock(&file, FlockOperation::NonBlockingLockShared).map_err(io::Error::from) {
            Ok(()) => return Ok(Found::Nobody { stale: is_at(&file, path) }),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => {}
        }
        // A hub that has just taken the lock writes its process id a moment later.
        if let Some(pid) = read_pid(&mut file) {
            let owner = file.metadata()?.uid();
            return Ok(Found::Running(Holder { pid, owner, serving: read_serving(path, pid), file }));
        }
        if Instant::now() >= give_up {
            let why = format!("{} is locked but contains no process id", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        std::thread::sleep(LOOK_PAUSE);
    }
}

impl Holder {
    /// Waits until the process has ended, and calls `tick` regularly meanwhile. Returns false if it is still
    /// running at the time limit.
    pub fn wait_gone(self, limit: Duration, every: Duration, mut tick: impl FnMut()) -> io::Result<bool> {
        let deadline = Instant::now() + limit;
        let (gone, ended) = mpsc::channel();
        // The kernel grants the lock when the process ends. Taking a lock has no timeout, so a thread waits
        // for it; after the limit, that thread is abandoned and ends with this process.
        std::thread::Builder::new().name("wait".into()).spawn(move || {
            let answer = loop {
                match flock(&self.file, FlockOperation::LockShared) {
                    Err(rustix::io::Errno::INTR) => {}
                    answer => break answer,
                }
            };
            let _ = gone.send(answer);
        })?;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match ended.recv_timeout(left.min(every)) {
                Ok(answer) => return answer.map(|()| true).map_err(io::Error::from),
                Err(_) if left.is_zero() => return Ok(false),
                Err(_) => tick(),
            }
        }
    }
}

/// Only the owner may read it: whoever can read a file can lock it, and a hub would not start.
fn open_to_lock(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn serving_path(path: &Path) -> PathBuf {
    files::with_suffix(path, ".json")
}

/// Whether the path still names the open file.
fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::metadata(path)) {
        (Ok(ours), Ok(theirs)) => (ours.dev(), ours.ino()) == (theirs.dev(), theirs.ino()),
        _ => false,
    }
}

fn read_pid(file: &mut impl Read) -> Option<u32> {
    let mut text = String::new();
    file.take(MAX_PID_FILE).read_to_string(&mut text).ok()?;
    parse_pid(&text)
}

fn parse_pid(text: &str) -> Option<u32> {
    // Must be positive in the kernel's signed type: `kill` takes 0 and negative numbers for process groups.
    text.trim_ascii().parse().ok().filter(|pid| (1..=i32::MAX as u32).contains(pid))
}

fn read_serving(path: &Path, pid: u32) -> Option<Serving> {
    let json = fs::read(serving_path(path)).ok()?;
    serde_json::from_slice(&json).ok().filter(|serving: &Serving| serving.pid == pid)
}

fn held_by(path: &Path, mut file: &File) -> String {
    let who = match read_pid(&mut file) {
        None => "another process holds it".to_owned(),
        Some(pid) => match read_serving(path, pid) {
            None => format!("a hub that does not serve yet holds it, pid {pid}"),
            Some(serving) => {
                format!("a hub holds it: pid {pid}, {} at {}", serving.name, serving.client_addr)
            }
        },
    };
    format!(
        "cannot take the pid file {}: {who}; stop that one with `hubbubd shutdown`, or give this one \
         another --data-dir (or --pid-file)",
        path.display()
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::tests::example;
    use super::*;

    fn running(path: &Path) -> Holder {
        match look(path).unwrap() {
            Found::Running(holder) => holder,
            Found::Nobody { stale } => panic!("nobody runs, stale: {stale}"),
        }
    }

    fn nobody(path: &Path) -> Option<bool> {
        match look(path).unwrap() {
            Found::Running(_) => None,
            Found::Nobody { stale } => Some(stale),
        }
    }

    #[test]
    fn a_running_hub_is_found_and_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("made/hubbubd.pid");
        assert_eq!(nobody(&path), Some(false));

        let held = PidFile::acquire(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        assert!(running(&path).serving.is_none());

        held.write(&example()).unwrap();
        let holder = running(&path);
        assert_eq!((holder.pid, holder.serving), (std::process::id(), Some(example())));

        drop(held);
        assert_eq!(nobody(&path), Some(false));
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
        // The next hub may start although the removed file is still locked.
        PidFile::acquire(&path).unwrap();
    }

    #[test]
    fn a_second_hub_learns_who_holds_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        let held = PidFile::acquire(&path).unwrap();
        let pid = std::process::id();
        let early = PidFile::acquire(&path).err().unwrap().to_string();
        assert!(early.contains(&format!("pid {pid}")) && early.contains("not serve yet"), "{early}");
        held.write(&example()).unwrap();
        let error = PidFile::acquire(&path).err().unwrap().to_string();
        assert!(error.contains(&format!("pid {pid}, alpha at 127.0.0.1:7411")), "{error}");
        assert!(error.contains("hubbubd shutdown"), "{error}");
        // The failed attempts did not touch the holder's files.
        assert_eq!(running(&path).serving, Some(example()));
    }

    #[test]
    fn a_slow_check_does_not_stop_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        let checked = File::create(&path).unwrap();
        flock(&checked, FlockOperation::LockShared).unwrap();
        let check = std::thread::spawn(move || {
            std::thread::sleep(2 * HUB_GRACE);
            flock(&checked, FlockOperation::Unlock).unwrap();
        });
        PidFile::acquire(&path).unwrap();
        check.join().unwrap();
    }

    #[test]
    fn files_of_a_crashed_run_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        fs::write(&path, "2147483647\n").unwrap();
        fs::write(serving_path(&path), example().to_json()).unwrap();
        assert_eq!(nobody(&path), Some(true));
        let _held = PidFile::acquire(&path).unwrap();
        assert_eq!(running(&path).pid, std::process::id());
        // In this test, the crashed run had the same pid. Its address must be gone all the same.
        assert!(running(&path).serving.is_none());
    }

    #[test]
    fn a_file_that_is_not_a_pid_file_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        for content in [b"listen = 1\n".to_vec(), b"1".repeat(5000), b"-1".into(), b"0".into(), vec![0xff; 9]]
        {
            let path = dir.path().join("hubbub.toml");
            fs::write(&path, &content).unwrap();
            let error = format!("{:#}", PidFile::acquire(&path).err().unwrap());
            assert!(error.contains("something other than a process id"), "{error}");
            assert_eq!(fs::read(&path).unwrap(), content);
        }
    }

    #[test]
    fn waiting_ends_with_the_lock_or_at_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hubbubd.pid");
        // Not a PidFile: its lock would last as long as this process.
        let file = open_to_lock(&path).unwrap();
        flock(&file, FlockOperation::LockExclusive).unwrap();
        fs::write(&path, "4711\n").unwrap();

        let short = Duration::from_millis(20);
        let mut ticks = 0;
        assert!(!running(&path).wait_gone(5 * short, short, || ticks += 1).unwrap());
        assert!(ticks > 0);

        let mut file = Some(file);
        let gone = running(&path).wait_gone(Duration::from_secs(10), short, || drop(file.take()));
        assert!(gone.unwrap());
    }
}
