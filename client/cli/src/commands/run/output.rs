//! Copies a command's output to ours, and keeps its end.
//!
//! The command writes to a pseudo-terminal where we write to a terminal, and otherwise to a pipe. It
//! keeps our standard input and our controlling terminal, so job control works as it does without us.

use super::Event;
use super::pty::{self, Relay};
use super::tail::Tail;
use hubbub_shared::clock;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::termios;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::{Command, Stdio};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 128 << 10;
/// How long output may follow the command's end, as from the `tee` in `exec > >(tee log)`.
const LINGER: Duration = Duration::from_millis(250);
/// How often an idle stream checks whether the command has ended.
const IDLE_CHECK: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

/// The streams of a command.
#[derive(Default)]
pub(super) struct Output {
    streams: Vec<Arc<Stream>>,
}

struct Stream {
    /// The other end of what the command writes to. Closing it makes the command's writes fail.
    source: Mutex<Option<Arc<OwnedFd>>>,
    target: BorrowedFd<'static>,
    /// Set for a pseudo-terminal, until the copying starts.
    relay: Mutex<Option<Relay>>,
    tail: Mutex<Tail>,
    /// When the command has ended.
    ended_at: OnceLock<Instant>,
}

impl Output {
    /// Creates the streams, and returns them with the command's standard output and standard error.
    pub(super) fn open() -> io::Result<(Output, [OwnedFd; 2])> {
        let (stdout, stderr) = (rustix::stdio::stdout(), rustix::stdio::stderr());
        let mut output = Output::default();
        let first = output.add_stream(stdout)?;
        // Only a shared stream keeps the order of the lines in a terminal or after `2>&1`.
        let second = if is_same_file(stdout, stderr)? {
            first.try_clone()?
        } else {
            output.add_stream(stderr)?
        };
        Ok((output, [first, second]))
    }

    fn add_stream(&mut self, target: BorrowedFd<'static>) -> io::Result<OwnedFd> {
        let (source, writer) = pty::open(target).or_else(|_| open_pipe())?;
        rustix::io::ioctl_fionbio(&source, true)?;
        self.streams.push(Arc::new(Stream {
            relay: Mutex::new(Relay::new(source.as_fd(), target)),
            source: Mutex::new(Some(source.into())),
            target,
            tail: Mutex::default(),
            ended_at: OnceLock::new(),
        }));
        Ok(writer)
    }

    /// Starts copying. Returns the number of [`Event::Copied`] that will follow.
    pub(super) fn start(&self, events: &Sender<Event>) -> usize {
        for stream in &self.streams {
            let (stream, events) = (stream.clone(), events.clone());
            std::thread::spawn(move || {
                let result = stream.copy();
                stream.source.lock().take();
                let _ = events.send(Event::Copied(result));
            });
        }
        self.streams.len()
    }

    /// Gives the pseudo-terminals the current size of their terminals.
    pub(super) fn resize(&self) {
        for stream in &self.streams {
            if let Some(source) = &*stream.source.lock()
                && let Ok(size) = termios::tcgetwinsize(stream.target)
            {
                let _ = termios::tcsetwinsize(source, size);
            }
        }
    }

    /// Makes the copying end, although a background process may still hold a stream.
    pub(super) fn finish(&self) {
        for stream in &self.streams {
            stream.ended_at.get_or_init(clock::now);
        }
    }

    pub(super) fn take_tails(&self) -> Vec<Tail> {
        let take = |stream: &Arc<Stream>| std::mem::take(&mut *stream.tail.lock());
        self.streams.iter().map(take).collect()
    }
}

impl Stream {
    /// Copies the stream until it ends. Fails if output is lost that somebody wanted.
    fn copy(&self) -> io::Result<()> {
        let source = self.source.lock().clone().expect("it is copied once");
        let mut relay = self.relay.lock().take();
        let mut buffer = vec![0; CHUNK_BYTES];
        // What the command has left in the stream at its end.
        let mut unread: Option<u64> = None;
        let mut is_drained = true;
        loop {
            if let Some(ended_at) = self.ended_at.get() {
                let count = || rustix::io::ioctl_fionread(&source).unwrap_or(0);
                if *unread.get_or_insert_with(count) == 0
                    && clock::since(*ended_at) >= LINGER
                    && !is_closed(source.as_fd())
                {
                    return hand_over(&source, self.target);
                }
            }
            // A short read has emptied the stream, so another would only fail.
            if is_drained {
                wait_for_output(source.as_fd(), relay.as_mut());
            }
            let result = rustix::io::read(&source, &mut buffer[..]);
            is_drained = result != Ok(CHUNK_BYTES);
            if let Some(relay) = &mut relay {
                relay.pass_on_modes(source.as_fd());
            }
            let chunk = match result {
                Err(Errno::AGAIN | Errno::INTR) => continue,
                // A pseudo-terminal ends with EIO.
                Ok(0) | Err(_) => return Ok(()),
                Ok(length) => &buffer[..length],
            };

            unread = unread.map(|unread| unread.saturating_sub(chunk.len() as u64));
            self.tail.lock().push(chunk);
            match write_all(self.target, chunk) {
                Ok(()) => {}
                // The reader has left, as `head` does, or the terminal has been closed.
                Err(Errno::PIPE) => return Ok(()),
                Err(Errno::IO) if relay.is_some() => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns `true` if this process was started from a terminal.
pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

fn is_same_file(first: BorrowedFd<'_>, second: BorrowedFd<'_>) -> io::Result<bool> {
    let (first, second) = (rustix::fs::fstat(first)?, rustix::fs::fstat(second)?);
    Ok((first.st_dev, first.st_ino) == (second.st_dev, second.st_ino))
}

/// Waits until `source` is readable, for at most [`IDLE_CHECK`]. Relays keys meanwhile.
fn wait_for_output(source: BorrowedFd<'_>, relay: Option<&mut Relay>) {
    let output = PollFd::new(&source, PollFlags::IN);
    let Some(keyboard) = relay.and_then(Relay::wanted_keyboard) else {
        let _ = poll(&mut [output], Some(&IDLE_CHECK));
        return;
    };
    let mut fds = [output, PollFd::new(&keyboard, PollFlags::IN)];
    let _ = poll(&mut fds, Some(&IDLE_CHECK));
    let mut keys = [0; 256];
    if fds[1].revents().contains(PollFlags::IN)
        && let Ok(length) = rustix::io::read(keyboard, &mut keys[..])
    {
        let _ = rustix::io::write(source, &keys[..length]);
    }
}

/// Returns `true` if no process can write to `source` any longer.
fn is_closed(source: BorrowedFd<'_>) -> bool {
    let mut fds = [PollFd::new(&source, PollFlags::IN)];
    let _ = poll(&mut fds, Some(&Timespec::default()));
    fds[0].revents().contains(PollFlags::HUP)
}

fn open_pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    // A larger pipe needs fewer context switches.
    #[cfg(target_os = "linux")]
    let _ = rustix::pipe::fcntl_setpipe_size(&reader, 2 * CHUNK_BYTES);
    Ok((reader.into(), writer.into()))
}

/// Writes all of `bytes`, also if another process has made `target` non-blocking.
fn write_all(target: BorrowedFd<'_>, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match rustix::io::write(target, bytes) {
            Ok(length) => bytes = &bytes[length..],
            Err(Errno::AGAIN | Errno::INTR) => {
                let _ = poll(&mut [PollFd::new(&target, PollFlags::OUT)], None);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Leaves a stream to a `cat` that outlives this process. Otherwise, a daemon that the command has
/// started would die of SIGPIPE when it next writes.
fn hand_over(source: &OwnedFd, target: BorrowedFd<'_>) -> io::Result<()> {
    rustix::io::ioctl_fionbio(source, false)?;
    let mut cat = Command::new("/bin/cat");
    cat.stdin(source.try_clone()?);
    cat.stdout(target.try_clone_to_owned()?);
    // The command's own output is complete, so it has not failed if there is no `cat`.
    let _ = cat.stderr(Stdio::null()).current_dir("/").spawn();
    Ok(())
}
