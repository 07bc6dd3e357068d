//! Runs the command, in our process group, and decides how it has ended.

use super::output::{self, Output};
use super::report::Outcome;
use super::witness::Witness;
use super::{Event, signals, tail, tree};
use hubbub_console::output::print_error;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, getpgrp, kill_process};
use signal_hook::consts::{SIGINT, SIGWINCH};
use signal_hook::low_level::signal_name;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

/// The exit codes of `timeout` and of shells.
const EXIT_TIMED_OUT: i32 = 124;
const EXIT_CANNOT_RUN: i32 = 126;
const EXIT_NOT_FOUND: i32 = 127;
const EXIT_INTERRUPTED: i32 = 128 + SIGINT;

/// How long after Ctrl-C the command's end is attributed to that. Some commands carry on.
const INTERRUPT_WINDOW: Duration = Duration::from_secs(30);
/// How long a stopped command's output may wait for its reader.
const HURRIED_COPY_TIME: Duration = Duration::from_secs(1);

/// How a command has ended.
pub(super) struct End {
    /// The status with which this process ends.
    pub status: ExitStatus,
    pub outcome: Outcome,
    /// The outcome in words, such as `failed with exit status 7`.
    pub summary: String,
    pub last_lines: String,
    pub at: Instant,
    /// Whether a signal has asked this process to end.
    pub is_hurried: bool,
}

/// What has happened while a command ran.
#[derive(Default)]
struct Observed {
    exit: Option<(io::Result<ExitStatus>, Instant)>,
    is_timed_out: bool,
    interrupted_at: Option<Instant>,
    /// When the last signal that asks for the end has arrived.
    hurried_at: Option<Instant>,
    write_error: Option<io::Error>,
}

/// Runs `command` until it has ended and its output is copied.
pub(super) fn run(
    command: &[OsString],
    limit: Option<Duration>,
    sender: &Sender<Event>,
    events: &Receiver<Event>,
) -> End {
    let started = Output::open().and_then(|(output, ends)| Ok((output, spawn(command, &ends)?)));
    if let Err(error) = signals::listen(sender.clone()) {
        print_error(&format!("cannot pass on signals: {error}"));
    }
    let (output, mut child) = match started {
        Ok(started) => started,
        Err(error) => return failed_to_start(command, &error),
    };

    let pid = Pid::from_child(&child);
    let open_streams = output.start(sender);
    let sender = sender.clone();
    std::thread::spawn(move || sender.send(Event::Exited(child.wait())));
    let observed = supervise(pid, &output, open_streams, limit, events);
    observed.judge(tail::last_lines(output.take_tails()))
}

fn spawn(command: &[OsString], [stdout, stderr]: &[OwnedFd; 2]) -> io::Result<Child> {
    let start = |command: &mut Command| {
        command.stdout(stdout.try_clone()?);
        command.stderr(stderr.try_clone()?).spawn()
    };
    match start(Command::new(&command[0]).args(&command[1..])) {
        // A script without `#!` is for the shell, as it is in a crontab.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            let script = ["-c", r#"exec "$@""#, "sh"];
            start(Command::new("/bin/sh").args(script).args(command))
        }
        result => result,
    }
}

fn failed_to_start(command: &[OsString], error: &io::Error) -> End {
    let code = match error.kind() {
        ErrorKind::NotFound => EXIT_NOT_FOUND,
        _ => EXIT_CANNOT_RUN,
    };
    // A whole command line in quotes is not found either, and its arguments may hold secrets.
    let name = super::report::program_name(command);
    let message = format!("cannot run {}: {error}", escape_text(&name));
    print_error(&message);
    let observed = Observed {
        exit: Some((Ok(exit_status(code)), clock::now())),
        ..Observed::default()
    };
    observed.judge(message)
}

/// Forwards signals and enforces the time limit, until the command and its streams have ended.
fn supervise(
    pid: Pid,
    output: &Output,
    mut open_streams: usize,
    limit: Option<Duration>,
    events: &Receiver<Event>,
) -> Observed {
    let mut observed = Observed::default();
    let mut witness = Witness::start();
    let mut deadline = limit.map(|limit| clock::now() + limit);
    while observed.exit.is_none() || open_streams > 0 {
        let remaining = deadline.map(|at| at.saturating_duration_since(clock::now()));
        match events.recv_timeout(remaining.unwrap_or(Duration::MAX)) {
            Ok(Event::Exited(status)) => {
                observed.exit = Some((status, clock::now()));
                output.finish();
                let is_stopped = observed.is_timed_out || observed.is_hurried();
                deadline = is_stopped.then(|| clock::now() + HURRIED_COPY_TIME);
            }
            Ok(Event::Copied(result)) => {
                open_streams -= 1;
                observed.write_error = observed.write_error.or(result.err());
            }
            Ok(Event::Signal(signal)) => {
                observed.note(signal);
                let mut is_for_group = false;
                if signal.number == SIGWINCH {
                    output.resize();
                } else if let Ok(witness) = &mut witness {
                    // In doubt, a signal is better forwarded twice than not at all.
                    is_for_group = witness.was_signaled().unwrap_or(false);
                }
                if observed.exit.is_some() && signal.asks_for_the_end() {
                    deadline = Some(clock::now() + HURRIED_COPY_TIME);
                } else if observed.exit.is_none()
                    && !signal.is_from_keyboard
                    && !(is_for_group && getpgid(Some(pid)) == Ok(getpgrp()))
                    && let Some(signal) = Signal::from_named_raw(signal.number)
                {
                    let _ = kill_process(pid, signal);
                }
            }
            Ok(Event::Retrying(_) | Event::Reported) => {}
            Err(_) if observed.exit.is_none() => {
                observed.is_timed_out = true;
                deadline = None;
                tree::stop(pid);
            }
            Err(_) => {
                let error = io::Error::other("its reader has not taken all of it");
                observed.write_error.get_or_insert(error);
                break;
            }
        }
    }
    observed
}

impl Observed {
    fn note(&mut self, signal: signals::Received) {
        if signal.asks_for_the_end() {
            self.hurried_at = Some(clock::now());
        }
        if signal.number == SIGINT && signal.is_from_keyboard {
            self.interrupted_at = Some(clock::now());
        }
    }

    fn is_hurried(&self) -> bool {
        self.hurried_at.is_some_and(is_recent)
    }

    fn judge(self, last_lines: String) -> End {
        let is_hurried = self.is_hurried();
        let (result, at) = self.exit.expect("the command has ended");
        let failure =
            |status, cause: &str| (status, Outcome::Failure, format!("failed with {cause}"));
        // A command that reads keys itself sees Ctrl-C without a signal to us.
        let is_interrupted = |status: ExitStatus| {
            let says_so =
                status.signal() == Some(SIGINT) || status.code() == Some(EXIT_INTERRUPTED);
            self.interrupted_at.is_some_and(is_recent) || says_so && output::has_terminal()
        };

        let (status, outcome, summary) = match (result, self.write_error) {
            _ if self.is_timed_out => {
                print_error("the command was stopped at its time limit");
                failure(exit_status(EXIT_TIMED_OUT), "a timeout")
            }
            (Err(error), _) => failure(exit_status(1), &format!("an unknown status ({error})")),
            (Ok(status), _) if is_interrupted(status) => {
                (status, Outcome::Interrupted, "interrupted".to_owned())
            }
            // The command could not notice, or has died of our closing its stream.
            (Ok(status), Some(error)) if status.success() || !is_hurried => {
                print_error(&format!("cannot write the command's output: {error}"));
                let code = status.code().unwrap_or(1).max(1);
                failure(exit_status(code), &format!("lost output ({error})"))
            }
            (Ok(status), _) if status.success() => {
                (status, Outcome::Success, "succeeded".to_owned())
            }
            (Ok(status), _) => failure(status, &describe(status)),
        };
        End {
            status,
            outcome,
            summary,
            last_lines,
            at,
            is_hurried,
        }
    }
}

fn is_recent(signaled_at: Instant) -> bool {
    clock::since(signaled_at) < INTERRUPT_WINDOW
}

fn exit_status(code: i32) -> ExitStatus {
    ExitStatus::from_raw(code << 8)
}

/// Formats a status as `exit status 7` or `signal 9 (SIGKILL)`.
fn describe(status: ExitStatus) -> String {
    match status.signal().map(|number| (number, signal_name(number))) {
        Some((number, Some(name))) => format!("signal {number} ({name})"),
        Some((number, None)) => format!("signal {number}"),
        None => format!("exit status {}", status.code().unwrap_or_default()),
    }
}
