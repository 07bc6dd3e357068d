//! The writer process of a test client.
//!
//! It is a separate process so that its CPU and memory usage can be measured in isolation. It writes a
//! trial chunk, waits for `go` on stdin, and then writes files until its run time has elapsed. Each further
//! byte on stdin acknowledges one chunk. Only a few chunks may be unacknowledged, so suspending the parent
//! (Ctrl-Z) also pauses the writer. When stdin closes or the parent dies, the writer removes its directory
//! and exits.
//!
//! Progress is reported on stdout:
//!
//! ```text
//! trial MICROSECONDS      duration of the trial chunk
//! wrote BYTES             a chunk was written; total bytes so far
//! roll FILES              a file was completed; total files so far
//! over MICROSECONDS       the run time has elapsed; actual time spent writing
//! failed MESSAGE          a fatal error
//! ```

use super::folder;
use crate::exit::{Exit, Failure};
use async_signal::{Signal, Signals};
use clap::Args;
use futures::StreamExt;
use rustix::process::set_parent_process_death_signal;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{sync_channel, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Bytes that are written at once. A guess: large enough that the calls cost nothing.
const BLOCK_SIZE: usize = 1 << 20;

/// Chunks that are written and not acknowledged, at the most. A guess: the parent acknowledges at once, and
/// on a disk in memory this is some 25 ms of its time; it is 80 MB of the smallest chunks.
const MAX_UNACKED_CHUNKS: usize = 8;
/// What acknowledges a chunk.
pub const ACK_BYTE: u8 = b'.';

/// Write files (what `hubbub legacy fleet client` runs)
#[derive(Debug, Args)]
pub struct WriterArgs {
    /// The folder, which goes at the end
    dir: PathBuf,
    /// Bytes of a chunk
    chunk: u64,
    /// Bytes of a file
    file: u64,
    /// How long to write, in microseconds
    runtime: u64,
}

/// `hubbub legacy fleet writer`
pub fn run(args: &WriterArgs) -> Result<(), Failure> {
    // It is removed with all that is in it.
    if !folder::is_fresh(&args.dir).unwrap_or(false) {
        let message = "the writer takes a fresh folder of `hubbub legacy fleet client`, which starts it";
        return Err(Failure::usage(message));
    }
    // What asks for an end removes the folder: so it is in place before anything can.
    let signal_handler = spawn_signal_handler(args.dir.clone());
    // The parent's death is told by a signal, and by the end of the input, whichever is first; one that has
    // died before this line, by the input alone.
    let death_signal = set_parent_process_death_signal(Some(rustix::process::Signal::TERM));
    signal_handler.and(death_signal.map_err(io::Error::from))
        .map_err(|error| Failure::usage(format!("cannot watch over the parent process: {error}")))?;
    let mut writer = Writer::new(args);
    let mut stdin = io::stdin().lock();
    let result = (|| {
        let started = Instant::now();
        writer.write_chunk(args.chunk.min(args.file), None)?;
        let elapsed = started.elapsed();
        writer.discard_trial()?;
        report(&format!("trial {}", elapsed.as_micros()))?;
        let mut line = String::new();
        if stdin.read_line(&mut line)? == 0 {
            return Ok(());
        }
        drop(stdin);
        let started = Instant::now();
        let acks = spawn_ack_reader(args.dir.clone())?;
        writer.write_until(started + Duration::from_micros(args.runtime), &acks)?;
        report(&format!("over {}", started.elapsed().as_micros()))?;
        // What it took is still to be looked at.
        while acks.recv().is_ok() {}
        Ok(())
    })();
    if let Err(error) = result {
        let message = writer.describe_error(&error);
        // Who hears it removes the folder too; nobody may be there to hear it.
        let _ = report(&format!("failed {message}"));
        folder::remove(&args.dir);
        return Err(Failure::silent(Exit::Usage));
    }
    folder::remove(&args.dir);
    Ok(())
}

fn report(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}

/// Removes the folder and ends the process at a signal.
fn spawn_signal_handler(dir: PathBuf) -> io::Result<()> {
    let mut signals = Signals::new([Signal::Term, Signal::Int, Signal::Hup])?;
    spawn_thread("signals", move || {
        futures::executor::block_on(signals.next());
        folder::remove(&dir);
        std::process::exit(0);
    })
}

/// The same when the input ends; each byte that comes before is passed on.
fn spawn_ack_reader(dir: PathBuf) -> io::Result<Receiver<()>> {
    // More are not under way.
    let (sender, receiver) = sync_channel(MAX_UNACKED_CHUNKS);
    spawn_thread("input", move || {
        for byte in io::stdin().lock().bytes() {
            if byte.is_err() || sender.send(()).is_err() {
                break;
            }
        }
        folder::remove(&dir);
        std::process::exit(0);
    })?;
    Ok(receiver)
}

fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

struct Writer<'a> {
    args: &'a WriterArgs,
    /// What is written again and again: nothing that a disk could make smaller.
    block: Vec<u8>,
    current_file: Option<(File, u64)>,
    /// Files that are full.
    completed_files: u64,
    bytes_written: u64,
}

impl<'a> Writer<'a> {
    fn new(args: &'a WriterArgs) -> Self {
        let mut block = vec![0; BLOCK_SIZE];
        fastrand::fill(&mut block);
        Writer { args, block, current_file: None, completed_files: 0, bytes_written: 0 }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.args.dir.join(format!("file-{number}"))
    }

    /// Fills one file after the other until the time is over; never far ahead of what is acknowledged.
    fn write_until(&mut self, deadline: Instant, acks: &Receiver<()>) -> io::Result<()> {
        let mut unacked = 0;
        loop {
            unacked -= acks.try_iter().count().min(unacked);
            if unacked == MAX_UNACKED_CHUNKS {
                match acks.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                    Ok(()) => unacked -= 1,
                    Err(RecvTimeoutError::Timeout) => return Ok(()),
                    // Where its input has ended, the process ends, too.
                    Err(RecvTimeoutError::Disconnected) => return Err(ErrorKind::UnexpectedEof.into()),
                }
            }
            unacked += 1;
            let file_len = self.current_file.as_ref().map_or(0, |(_, bytes)| *bytes);
            if !self.write_chunk(self.args.chunk.min(self.args.file - file_len), Some(deadline))? {
                return Ok(());
            }
            report(&format!("wrote {}", self.bytes_written))?;
            if self.current_file.as_ref().is_some_and(|(_, bytes)| *bytes >= self.args.file) {
                self.current_file = None;
                self.completed_files += 1;
                // Two files are on the disk at the most: the last full one, and the next.
                if let Some(oldest) = self.completed_files.checked_sub(2) {
                    remove_file(&self.path(oldest))?;
                }
                report(&format!("roll {}", self.completed_files))?;
            }
        }
    }

    /// Writes one chunk to the disk. One that is begun when the time is over stays a part, which counts for
    /// nothing: then it is not whole.
    fn write_chunk(&mut self, bytes: u64, deadline: Option<Instant>) -> io::Result<bool> {
        if self.current_file.is_none() {
            let file = OpenOptions::new().write(true).create_new(true).open(self.path(self.completed_files))?;
            self.current_file = Some((file, 0));
        }
        let Some((file, file_len)) = &mut self.current_file else { return Ok(false) };
        let mut remaining = bytes;
        while remaining > 0 {
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Ok(false);
            }
            let marker = self.bytes_written.to_le_bytes();
            self.block[..marker.len()].copy_from_slice(&marker);
            let len = usize::try_from(remaining).map_or(BLOCK_SIZE, |remaining| remaining.min(BLOCK_SIZE));
            file.write_all(&self.block[..len])?;
            remaining -= len as u64;
            *file_len += len as u64;
            self.bytes_written += len as u64;
        }
        file.sync_data()?;
        Ok(true)
    }

    /// Forgets what was written for a trial.
    fn discard_trial(&mut self) -> io::Result<()> {
        (self.current_file, self.bytes_written) = (None, 0);
        remove_file(&self.path(0))
    }

    fn describe_error(&self, error: &io::Error) -> String {
        let dir = self.args.dir.parent().unwrap_or(&self.args.dir).display();
        if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            return format!("cannot write in {dir}: {error}");
        }
        let file_len = self.current_file.as_ref().map_or(0, |(_, bytes)| *bytes);
        let mb = |bytes: u64| bytes as f64 / super::plan::MB;
        let free =
            folder::available_space(&self.args.dir).map_or_else(|e| e.to_string(), |b| format!("{:.1} MB", mb(b)));
        format!(
            "the disk is full: file {} needed {:.1} MB more, and {free} were free in {dir}",
            self.completed_files + 1,
            mb(self.args.file - file_len.min(self.args.file)),
        )
    }
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
