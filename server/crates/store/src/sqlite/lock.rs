//! File locks that let several processes share one database: a write lock, and one numbered lock
//! file ([`Slot`]) per process.
//!
//! SQLite's own busy handler polls, which can starve a writer for up to a second. Writers therefore
//! queue in the kernel, using `flock` on a separate file.

use super::files::{Files, private_file_options};
use crate::{Error, ErrorKind};
use parking_lot::{Condvar, Mutex};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of processes per database. Arbitrary, but far above the number of cores.
const MAX_SLOTS: u16 = 1_024;

/// A writer waits at the turnstile for at most its timeout divided by this value.
const TURNSTILE_DIVISOR: u32 = 50;

/// The lock that a process holds during each write transaction.
#[derive(Debug)]
pub(super) struct WriteLock {
    lock: FileLock,
    /// Held while waiting for `lock`. `flock` only wakes a waiter and does not hand the lock over, so
    /// a busy process could otherwise take it again and again before that waiter runs.
    turnstile: FileLock,
}

impl WriteLock {
    pub(super) fn open(files: &Files) -> Result<WriteLock, Error> {
        Ok(WriteLock {
            lock: FileLock::open(files.companion(".lock"))?,
            turnstile: FileLock::open(files.companion(".turnstile"))?,
        })
    }

    /// Acquires the lock. After `timeout`, fails with [`ErrorKind::Unavailable`] and a message that
    /// names the process holding the lock.
    pub(super) fn acquire(&mut self, timeout: Duration) -> Result<WriteGuard, Error> {
        // Skip the turnstile after a timeout, so that a suspended process that holds it causes only
        // one delay.
        let _place = (!self.turnstile.is_overdue())
            .then(|| self.turnstile.acquire(timeout / TURNSTILE_DIVISOR));
        self.lock.acquire(timeout)
    }
}

/// An exclusive `flock` with a timeout.
#[derive(Debug)]
struct FileLock {
    path: PathBuf,
    shared: Arc<LockShared>,
}

#[derive(Debug)]
struct LockShared {
    file: File,
    waiter: Mutex<Waiter>,
    acquired: Condvar,
}

/// The state of the helper thread that blocks in `flock`. The thread is needed because `flock` has
/// no timeout.
#[derive(Debug)]
enum Waiter {
    Idle,
    Waiting,
    /// The caller timed out, so the thread releases the lock as soon as it acquires it.
    Abandoned,
    Done(io::Result<()>),
}

/// Holds a lock until it is dropped.
#[derive(Debug)]
pub(super) struct WriteGuard(Arc<LockShared>);

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let _ = self.0.file.unlock();
    }
}

impl FileLock {
    fn open(path: PathBuf) -> Result<FileLock, Error> {
        let file = private_file_options()
            .open(&path)
            .map_err(|error| lock_error(&path, error))?;
        let shared = Arc::new(LockShared {
            file,
            waiter: Mutex::new(Waiter::Idle),
            acquired: Condvar::new(),
        });
        Ok(FileLock { path, shared })
    }

    /// Returns `true` if the last attempt timed out, and the lock has not been free since.
    fn is_overdue(&self) -> bool {
        matches!(*self.shared.waiter.lock(), Waiter::Abandoned)
    }

    fn acquire(&mut self, timeout: Duration) -> Result<WriteGuard, Error> {
        let mut waiter = self.shared.waiter.lock();
        if matches!(*waiter, Waiter::Idle) {
            match self.shared.file.try_lock() {
                Ok(()) => return Ok(WriteGuard(self.shared.clone())),
                Err(TryLockError::Error(error)) => return Err(lock_error(&self.path, error)),
                Err(TryLockError::WouldBlock) => {}
            }
            let shared = self.shared.clone();
            let thread = std::thread::Builder::new().name("lock".to_owned());
            thread
                .spawn(move || shared.wait_for_lock())
                .map_err(|error| lock_error(&self.path, error))?;
        }
        *waiter = Waiter::Waiting;

        let acquired = &self.shared.acquired;
        acquired.wait_while_for(&mut waiter, |it| matches!(it, Waiter::Waiting), timeout);
        if let Waiter::Done(result) = std::mem::replace(&mut *waiter, Waiter::Abandoned) {
            *waiter = Waiter::Idle;
            return result
                .map(|()| WriteGuard(self.shared.clone()))
                .map_err(|error| lock_error(&self.path, error));
        }

        let holder = match self.holder_pid() {
            Some(pid) => format!("process {pid}"),
            None => "another process".to_owned(),
        };
        let message = format!(
            "{holder} has held the write lock {} for {} s; unless it is upgrading the \
             database, it may be suspended, so resume or stop it",
            self.path.display(),
            timeout.as_secs()
        );
        Err(Error::unavailable(message))
    }

    /// Looks up the holder's pid in `/proc/locks`, whose lines have the form `1: FLOCK ADVISORY
    /// WRITE PID MAJOR:MINOR:INODE 0 EOF` (see proc_locks(5)).
    fn holder_pid(&self) -> Option<u32> {
        let inode = format!(":{}", self.shared.file.metadata().ok()?.ino());
        let find = |_| {
            let locks = fs::read_to_string("/proc/locks").ok()?;
            let mut lines = locks.lines().map(str::split_whitespace);
            lines.find_map(|fields| match Vec::from_iter(fields)[..] {
                [_, "FLOCK", _, _, pid, file, ..] if file.ends_with(&inode) => pid.parse().ok(),
                _ => None,
            })
        };
        // The file takes several reads, and skips a line if another lock is released between them.
        (0..5).find_map(find)
    }
}

impl LockShared {
    fn wait_for_lock(&self) {
        let result = loop {
            match self.file.lock() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result,
            }
        };

        let mut waiter = self.waiter.lock();
        if matches!(*waiter, Waiter::Waiting) {
            *waiter = Waiter::Done(result);
            drop(waiter);
            self.acquired.notify_one();
        } else {
            let _ = self.file.unlock();
            *waiter = Waiter::Idle;
        }
    }
}

/// A small index that is unique among running processes. The kernel releases it when the process
/// exits.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) index: u16,
    file: File,
}

impl Slot {
    /// Acquires the lowest free slot.
    pub(super) fn acquire(files: &Files, _: &WriteGuard) -> Result<Slot, Error> {
        for index in 0..MAX_SLOTS {
            if let Some(slot) = Slot::try_acquire(files, index)? {
                return Ok(slot);
            }
        }
        let message = format!("too many servers are using this database (at most {MAX_SLOTS})");
        Err(Error::new(ErrorKind::InUse, message))
    }

    /// Returns `true` if all other slots are free. Requires the write lock, because probing briefly
    /// occupies slots that a starting process might need.
    pub(super) fn is_alone(&self, files: &Files, _: &WriteGuard) -> bool {
        let used = (0..MAX_SLOTS).take_while(|index| slot_path(files, *index).exists());
        used.filter(|index| *index != self.index)
            .all(|index| matches!(Slot::try_acquire(files, index), Ok(Some(_))))
    }

    fn try_acquire(files: &Files, index: u16) -> Result<Option<Slot>, Error> {
        let path = slot_path(files, index);
        let file = private_file_options()
            .open(&path)
            .map_err(|error| lock_error(&path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Slot { index, file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(lock_error(&path, error)),
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // Closing is not enough: a child forked by another thread shares the lock until it calls
        // `exec`.
        let _ = self.file.unlock();
    }
}

fn slot_path(files: &Files, slot: u16) -> PathBuf {
    files.companion(&format!(".slot-{slot}"))
}

fn lock_error(path: &std::path::Path, error: io::Error) -> Error {
    Error::io(format!("cannot lock {}", path.display()), error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn timeout_reports_holder_pid_and_leaves_lock_usable() {
        let directory = tempfile::tempdir().unwrap();
        let [mut first, mut second] =
            [(); 2].map(|()| WriteLock::open(&Files::new(directory.path())).unwrap());
        let guard = first.acquire(TIMEOUT).unwrap();

        let error = second.acquire(Duration::from_millis(10)).unwrap_err();
        assert!(
            error
                .message
                .starts_with(&format!("process {} ", std::process::id())),
            "{error}"
        );

        drop(guard);
        drop(first.acquire(TIMEOUT).unwrap());
        drop(second.acquire(TIMEOUT).unwrap());
    }

    #[test]
    fn busy_writer_cannot_overtake_a_waiter() {
        let directory = tempfile::tempdir().unwrap();
        let [mut busy, mut waiter] =
            [(); 2].map(|()| WriteLock::open(&Files::new(directory.path())).unwrap());
        let waiter_state = waiter.lock.shared.clone();
        for _ in 0..20 {
            let order = Mutex::new(Vec::new());
            let write = |lock: &mut WriteLock, name| {
                let _guard = lock.acquire(TIMEOUT * TURNSTILE_DIVISOR).unwrap();
                order.lock().push(name);
            };
            let guard = busy.acquire(TIMEOUT).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| write(&mut waiter, "waiter"));
                while !matches!(*waiter_state.waiter.lock(), Waiter::Waiting) {
                    std::thread::yield_now();
                }
                drop(guard);
                write(&mut busy, "busy");
            });
            assert_eq!(order.into_inner(), ["waiter", "busy"]);
        }
    }

    #[test]
    fn suspended_waiter_blocks_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let [mut suspended, mut other] =
            [(); 2].map(|()| WriteLock::open(&Files::new(directory.path())).unwrap());
        let _place = suspended.turnstile.acquire(TIMEOUT).unwrap();

        drop(other.acquire(Duration::from_secs(1)).unwrap());
        assert!(other.turnstile.is_overdue());
        drop(other.acquire(Duration::MAX).unwrap());
    }

    #[test]
    fn lowest_free_slot_is_reused() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path());
        let guard = WriteLock::open(&files).unwrap().acquire(TIMEOUT).unwrap();
        let [first, second] = [(); 2].map(|()| Slot::acquire(&files, &guard).unwrap());
        assert!(!second.is_alone(&files, &guard));

        // A duplicate descriptor, like that of a forked child, must not keep the slot locked.
        let _inherited = first.file.try_clone().unwrap();
        drop(first);
        assert!(second.is_alone(&files, &guard));
        assert_eq!(
            (Slot::acquire(&files, &guard).unwrap().index, second.index),
            (0, 1)
        );
    }
}
