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
    lines: Receiver<String>,
    complaints: Receiver<String>,
    heard: String,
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
        Program { child, name, lines: lines_of(stdout), complaints: lines_of(stderr), heard: String::new() }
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
        match self.lines.recv_timeout(wait::PATIENCE) {
            Ok(line) => Some(line.trim_end_matches('\n').to_owned()),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => panic!("{} wrote nothing more in time", self.name),
        }
    }

    /// A line that is available now.
    pub fn line_now(&mut self) -> Option<String> {
        self.lines.try_recv().ok().map(|line| line.trim_end_matches('\n').to_owned())
    }

    /// The next line. Panics at the end of the output.
    pub fn must_line(&mut self) -> String {
        self.line().unwrap_or_else(|| panic!("{} ended before the next line", self.name))
    }

    /// Waits for a line on standard error that contains this text.
    pub fn says_aside(&mut self, part: &str) -> String {
        let deadline = Instant::now() + wait::PATIENCE;
        loop {
            match self.complaints.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    self.heard.push_str(&line);
                    if line.contains(part) {
                        return line;
                    }
                }
                Err(e) => panic!("{} did not write {part:?} ({e}), but {:?}", self.name, self.heard),
            }
        }
    }

    /// Waits until it ends. The result contains the lines that were not read.
    pub fn finish(mut self) -> Finished {
        drop(self.child.stdin.take());
        let mut stdout = String::new();
        let status = self.end(&mut stdout);
        let mut stderr = std::mem::take(&mut self.heard);
        while let Ok(line) = self.complaints.recv_timeout(wait::PATIENCE) {
            stderr.push_str(&line);
        }
        Finished { code: status.code(), stdout, stderr }
    }

    fn end(&mut self, stdout: &mut String) -> ExitStatus {
        // It has no children, so its output ends with it.
        let deadline = Instant::now() + wait::PATIENCE * 3;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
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
fn lines_of(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (send, lines) = channel();
    std::thread::spawn(move || {
        let mut pipe = BufReader::new(pipe);
        let mut line = Vec::new();
        while pipe.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
            if send.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                return;
            }
            line.clear();
        }
    });
    lines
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
