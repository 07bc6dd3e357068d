//! Runs the real `hubbub`: until it ends, or in parallel to the test, which reads its output line by line.

use crate::process::Process;
use crate::{binaries, wait, Hub};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{channel, Receiver, RecvTimeoutError};
use std::time::Instant;

/// A running program.
pub struct Program {
    child: Child,
    name: String,
    stdout_lines: Receiver<String>,
    stderr_lines: Receiver<String>,
    stderr_seen: String,
}

/// The result of a program.
#[derive(Debug)]
pub struct Finished {
    /// Its exit code; `None` if a signal ended it.
    pub code: Option<i32>,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

/// Runs `hubbub --server ADDR args…` until it ends.
pub fn hubbub<S: AsRef<OsStr>>(hub: &Hub, args: impl IntoIterator<Item = S>) -> Finished {
    Program::hubbub(hub, args).finish()
}

impl Program {
    /// Starts `hubbub --server ADDR args…`.
    pub fn hubbub<S: AsRef<OsStr>>(hub: &Hub, args: impl IntoIterator<Item = S>) -> Program {
        let mut command = hubbub_command();
        command.arg("--server").arg(hub.addr().to_string()).args(args);
        Program::start(command)
    }

    /// Starts any program.
    pub fn start(mut command: Command) -> Program {
        let name = format!("{command:?}");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|e| panic!("starting {name}: {e}"));
        let stdout = child.stdout.take().expect("its output is a pipe");
        let stderr = child.stderr.take().expect("its error output is a pipe");
        Program { child, name, stdout_lines: spawn_line_reader(stdout), stderr_lines: spawn_line_reader(stderr), stderr_seen: String::new() }
    }

    /// The process.
    pub fn process(&self) -> Process {
        Process(self.child.id())
    }

    /// Its standard input. Dropping it closes the input.
    pub fn stdin(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("the input is taken once")
    }

    /// Writes to its standard input and closes it.
    pub fn feed(&mut self, text: impl AsRef<[u8]>) {
        // A program that has ended reads nothing. Its exit code tells the test.
        let _ = self.stdin().write_all(text.as_ref());
    }

    /// The next line of its output, without its end; `None` after the last one.
    pub fn line(&mut self) -> Option<String> {
        match self.stdout_lines.recv_timeout(wait::DEFAULT_TIMEOUT) {
            Ok(line) => Some(line.trim_end_matches('\n').to_owned()),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("{} wrote nothing more in time", self.name),
        }
    }

    /// A line that is available now.
    pub fn try_line(&mut self) -> Option<String> {
        self.stdout_lines.try_recv().ok().map(|line| line.trim_end_matches('\n').to_owned())
    }

    /// The next line. Panics at the end of the output.
    pub fn expect_line(&mut self) -> String {
        self.line().unwrap_or_else(|| panic!("{} ended before the next line", self.name))
    }

    /// Waits for a line on standard error that contains this text.
    pub fn wait_for_stderr(&mut self, needle: &str) -> String {
        let deadline = Instant::now() + wait::DEFAULT_TIMEOUT;
        loop {
            match self.stderr_lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    self.stderr_seen.push_str(&line);
                    if line.contains(needle) {
                        return line;
                    }
                }
                Err(e) => panic!("{} did not write {needle:?} ({e}), but {:?}", self.name, self.stderr_seen),
            }
        }
    }

    /// Waits until it ends. The result contains the lines that were not read.
    pub fn finish(mut self) -> Finished {
        drop(self.child.stdin.take());
        let mut stdout = String::new();
        let status = self.wait_exit(&mut stdout);
        let mut stderr = std::mem::take(&mut self.stderr_seen);
        while let Ok(line) = self.stderr_lines.recv_timeout(wait::DEFAULT_TIMEOUT) {
            stderr.push_str(&line);
        }
        Finished { code: status.code(), stdout, stderr }
    }

    fn wait_exit(&mut self, stdout: &mut String) -> ExitStatus {
        // It has no children, so its output ends with it.
        let deadline = Instant::now() + wait::DEFAULT_TIMEOUT * 3;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.stdout_lines.recv_timeout(remaining) {
                Ok(line) => stdout.push_str(&line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    let _ = self.child.kill();
                    panic!("{} has not ended; it wrote {stdout:?}", self.name);
                }
            }
        }
        wait::until("the end of a program", || self.child.try_wait().expect("a child can be waited for"))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Finished {
    /// Checks that it succeeded, and returns its standard output.
    #[track_caller]
    pub fn ok(&self) -> &str {
        assert_eq!(self.code, Some(0), "{self:?}");
        &self.stdout
    }

    /// Checks its exit code after a failure, and returns its standard error.
    #[track_caller]
    pub fn failed(&self, code: i32) -> &str {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(!self.stderr.trim().is_empty(), "it failed without an error message: {self:?}");
        &self.stderr
    }

    /// Its output as JSON values, one per line.
    #[track_caller]
    pub fn json(&self) -> Vec<serde_json::Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        self.ok().lines().map(parse).collect()
    }
}

/// Reads a pipe line by line on its own thread.
fn spawn_line_reader(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut pipe = BufReader::new(pipe);
        let mut line = Vec::new();
        while pipe.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
            if sender.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    receiver
}

/// `hubbub` without arguments, and without options from the environment.
pub fn hubbub_command() -> Command {
    let mut command = Command::new(binaries::hubbub());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HUBBUB_") {
            command.env_remove(name);
        }
    }
    command
}
