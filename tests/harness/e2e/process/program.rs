//! Runs `hubbub` and other programs, either to completion or in the background with line-by-line
//! output.

use crate::process::{Process, binaries};
use crate::{Hub, isolated_command, wait};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

/// A running program with piped standard streams. It is killed on drop.
pub struct Program {
    child: Child,
    name: String,
    stdout_lines: Receiver<String>,
    stderr_lines: Receiver<String>,
    stderr_seen: String,
}

/// The exit code and output of a finished program.
#[derive(Debug)]
pub struct Finished {
    /// The exit code, or `None` if the program was killed by a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// Runs `hubbub --server ADDR args…` to completion.
pub fn hubbub<S: AsRef<OsStr>>(hub: &Hub, args: impl IntoIterator<Item = S>) -> Finished {
    Program::hubbub(hub, args).finish()
}

impl Program {
    /// Starts `hubbub --server ADDR args…`.
    pub fn hubbub<S: AsRef<OsStr>>(hub: &Hub, args: impl IntoIterator<Item = S>) -> Program {
        let mut command = hubbub_command();
        command
            .arg("--server")
            .arg(hub.addr().to_string())
            .args(args);
        Program::start(command)
    }

    /// Spawns `command`.
    pub fn start(mut command: Command) -> Program {
        let name = format!("{command:?}");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .unwrap_or_else(|e| panic!("starting {name}: {e}"));
        let stdout = child.stdout.take().expect("stdout is not piped");
        let stderr = child.stderr.take().expect("stderr is not piped");
        Program {
            child,
            name,
            stdout_lines: spawn_line_reader(stdout),
            stderr_lines: spawn_line_reader(stderr),
            stderr_seen: String::new(),
        }
    }

    pub fn process(&self) -> Process {
        Process(self.child.id())
    }

    /// Takes the standard input. Dropping the handle closes it.
    pub fn stdin(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("stdin was already taken")
    }

    /// Writes `text` to the standard input and closes it.
    pub fn feed(&mut self, text: impl AsRef<[u8]>) {
        // The write fails if the program has exited. The test detects that from the exit code.
        let _ = self.stdin().write_all(text.as_ref());
    }

    /// Reads a line of standard output, without the line feed. Returns `None` at the end of the
    /// output.
    pub fn line(&mut self) -> Option<String> {
        match self.stdout_lines.recv_timeout(wait::current_timeout()) {
            Ok(line) => Some(line.trim_end_matches('\n').to_owned()),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                panic!("timed out waiting for output from {}", self.name)
            }
        }
    }

    /// Returns a line of standard output if one is available without blocking.
    pub fn try_line(&mut self) -> Option<String> {
        self.stdout_lines
            .try_recv()
            .ok()
            .map(|line| line.trim_end_matches('\n').to_owned())
    }

    /// Reads a line of standard output. Panics at the end of the output.
    pub fn expect_line(&mut self) -> String {
        self.line()
            .unwrap_or_else(|| panic!("expected a line, but {} closed its output", self.name))
    }

    /// Waits for a line of standard error that contains `needle`, and returns it.
    pub fn wait_for_stderr(&mut self, needle: &str) -> String {
        let deadline = Instant::now() + wait::current_timeout();
        loop {
            match self
                .stderr_lines
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            {
                Ok(line) => {
                    self.stderr_seen.push_str(&line);
                    if line.contains(needle) {
                        return line;
                    }
                }
                Err(e) => panic!(
                    "{} did not write {needle:?} ({e}); stderr: {:?}",
                    self.name, self.stderr_seen
                ),
            }
        }
    }

    /// Closes the standard input and waits for the program to exit. The result omits standard
    /// output that was already read.
    pub fn finish(mut self) -> Finished {
        drop(self.child.stdin.take());
        let mut stdout = String::new();
        let status = self.wait_exit(&mut stdout);
        let mut stderr = std::mem::take(&mut self.stderr_seen);
        while let Ok(line) = self.stderr_lines.recv_timeout(wait::current_timeout()) {
            stderr.push_str(&line);
        }
        Finished {
            code: status.code(),
            stdout,
            stderr,
        }
    }

    fn wait_exit(&mut self, stdout: &mut String) -> ExitStatus {
        // The program does not pass its stdout on to child processes, so the pipe closes when it
        // exits.
        let deadline = Instant::now() + wait::current_timeout() * 3;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.stdout_lines.recv_timeout(remaining) {
                Ok(line) => stdout.push_str(&line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    let _ = self.child.kill();
                    panic!("{} did not exit; stdout: {stdout:?}", self.name);
                }
            }
        }
        wait::until("the program to exit", || {
            self.child.try_wait().expect("failed to poll the program")
        })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Finished {
    /// Asserts success and returns the standard output.
    #[track_caller]
    pub fn ok(&self) -> &str {
        assert_eq!(self.code, Some(0), "{self:?}");
        &self.stdout
    }

    /// Asserts failure with exit code `code` and returns the standard error.
    #[track_caller]
    pub fn failed(&self, code: i32) -> &str {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(
            !self.stderr.trim().is_empty(),
            "program failed without an error message: {self:?}"
        );
        &self.stderr
    }

    /// Asserts success and parses the standard output as JSON lines.
    #[track_caller]
    pub fn json(&self) -> Vec<serde_json::Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        self.ok().lines().map(parse).collect()
    }
}

/// Forwards the lines of `pipe` to a channel from a background thread.
fn spawn_line_reader(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut pipe = BufReader::new(pipe);
        let mut line = Vec::new();
        while pipe.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
            if sender
                .send(String::from_utf8_lossy(&line).into_owned())
                .is_err()
            {
                return;
            }
            line.clear();
        }
    });
    receiver
}

/// Returns a `hubbub` command without arguments or inherited `HUBBUB_*` variables.
pub fn hubbub_command() -> Command {
    isolated_command(binaries::hubbub())
}
