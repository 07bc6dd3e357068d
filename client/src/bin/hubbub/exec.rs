//! Runs one shell command for one message or request: data on its standard input, facts about it in
//! its environment. Each run is a process group of its own, so that a time limit or the end of
//! `hubbub` ends the whole pipeline and not only its shell.

use crate::exit::Failure;
use async_io::Timer;
use async_process::{Child, Command, Stdio};
use futures::future::{select, Either};
use futures::{try_join, AsyncRead, AsyncReadExt, AsyncWriteExt};
use hubbub_shared::encoding::lossy;
use rustix::process::{kill_process_group, Pid, Signal};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::ExitStatus;
use std::time::Duration;

/// The longest value that goes into the environment; Linux refuses 128 KiB. Whoever needs longer
/// data reads standard input, where it always is.
const MAX_ENV_VALUE_BYTES: usize = 64 << 10;
/// How much of the end of standard error is kept for the last line. A guess: a long line.
const STDERR_TAIL_BYTES: usize = 8 << 10;

/// What to run.
pub struct ShellCommand<'a> {
    /// For `sh -c`.
    pub command: &'a str,
    /// Variables; values that no environment can hold are left out.
    pub env: Vec<(&'static str, String)>,
    /// For standard input.
    pub input: Vec<u8>,
    /// When to kill it.
    pub timeout: Option<Duration>,
    /// How many bytes of standard output to take; `None` lets it go to our own.
    pub capture_limit: Option<usize>,
}

/// How it ended.
pub struct ExecOutput {
    /// Its exit code or signal.
    pub status: ExitStatus,
    /// What it wrote, when captured.
    pub stdout: Vec<u8>,
    /// The last line of standard error that is not blank, when captured.
    pub last_error_line: Option<String>,
}

/// Why there is no end to report.
pub enum ExecError {
    /// It could not be started or waited for.
    Io(std::io::Error),
    /// It was killed at the time limit.
    Timeout(Duration),
    /// It was killed for writing more than was asked for.
    OutputTooLarge(usize),
}

impl std::fmt::Display for ExecError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ExecError::Io(e) => write!(f, "cannot run the command: {e}"),
            ExecError::Timeout(timeout) => {
                write!(f, "the command ran longer than {} and was killed", humantime::format_duration(*timeout))
            }
            ExecError::OutputTooLarge(bytes) => write!(f, "the command wrote more than {bytes} bytes and was killed"),
        }
    }
}

/// Runs a command to its end.
pub async fn run(run: ShellCommand<'_>) -> Result<ExecOutput, ExecError> {
    let mut command = std::process::Command::new("/bin/sh");
    command.arg("-c").arg(run.command).process_group(0);
    for (key, value) in run.env {
        if value.len() <= MAX_ENV_VALUE_BYTES && !value.contains('\0') {
            command.env(key, value);
        }
    }
    let mut command = Command::from(command);
    command.stdin(Stdio::piped());
    let output = || if run.capture_limit.is_some() { Stdio::piped() } else { Stdio::inherit() };
    command.stdout(output()).stderr(output());
    let mut child = command.spawn().map_err(ExecError::Io)?;
    let guard = KillGuard::new(&child);
    let work = Box::pin(communicate(&mut child, &run.input, run.capture_limit));
    let result = match run.timeout {
        None => work.await,
        Some(timeout) => match select(work, Timer::after(timeout)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(ExecError::Timeout(timeout)),
        },
    };
    if result.is_ok() {
        guard.disarm();
    }
    result
}

/// Feeds a child, listens to it, and waits for it.
async fn communicate(child: &mut Child, input: &[u8], capture_limit: Option<usize>) -> Result<ExecOutput, ExecError> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // Whether it reads its input is the command's own affair.
            let _ = stdin.write_all(input).await;
            let _ = stdin.close().await;
        }
        Ok(())
    };
    let last_error_line = async { Ok(forward_stderr(stderr).await) };
    let status = async { child.status().await.map_err(ExecError::Io) };
    let ((), stdout, last_error_line, status) =
        try_join!(write_input, read_up_to(stdout, capture_limit.unwrap_or(0)), last_error_line, status)?;
    Ok(ExecOutput { status, stdout, last_error_line })
}

async fn read_up_to(reader: Option<impl AsyncRead + Unpin>, limit: usize) -> Result<Vec<u8>, ExecError> {
    let mut bytes = Vec::new();
    if let Some(reader) = reader {
        reader.take(limit as u64 + 1).read_to_end(&mut bytes).await.map_err(ExecError::Io)?;
    }
    if bytes.len() > limit {
        return Err(ExecError::OutputTooLarge(limit));
    }
    Ok(bytes)
}

/// Passes standard error on as it comes, and keeps its end.
async fn forward_stderr(reader: Option<impl AsyncRead + Unpin>) -> Option<String> {
    let mut reader = reader?;
    let mut tail = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(n @ 1..) = reader.read(&mut buffer).await {
        let _ = std::io::stderr().write_all(&buffer[..n]);
        tail.extend_from_slice(&buffer[..n]);
        let surplus = tail.len().saturating_sub(STDERR_TAIL_BYTES);
        tail.drain(..surplus);
    }
    last_line(&tail)
}

fn last_line(bytes: &[u8]) -> Option<String> {
    let text = lossy::decode(bytes);
    text.lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned)
}

/// A status in words: `exit code 3`, `signal 9`.
pub fn describe_status(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// Kills a process group unless it ended by itself.
struct KillGuard(Option<Pid>);

impl KillGuard {
    fn new(child: &Child) -> Self {
        KillGuard(i32::try_from(child.id()).ok().and_then(Pid::from_raw))
    }

    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for KillGuard {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

impl From<ExecError> for Failure {
    fn from(error: ExecError) -> Self {
        Failure::usage(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn sh(command: &str, input: &str, timeout: Option<Duration>) -> Result<ExecOutput, ExecError> {
        let env = vec![("HUBBUB_FROM", "bob".to_owned()), ("HUBBUB_DATA", "x\0y".to_owned())];
        let input = input.as_bytes().to_vec();
        async_io::block_on(run(ShellCommand { command, env, input, timeout, capture_limit: Some(100) }))
    }

    #[test]
    fn input_environment_output_and_status_pass_through() {
        let output = sh("read x; echo $x $HUBBUB_FROM ${HUBBUB_DATA-none}; exit 3", "hi\n", None);
        let output = output.unwrap_or_else(|b| panic!("{b}"));
        assert_eq!(output.stdout, b"hi bob none\n");
        assert_eq!(describe_status(output.status), "exit code 3");
    }

    #[test]
    fn unread_input_is_not_an_error() {
        let big = "x".repeat(1 << 20);
        assert!(sh("exec true", &big, None).is_ok_and(|output| output.status.success()));
    }

    #[test]
    fn timeout_kills_whole_pipeline() {
        let start = Instant::now();
        let output = sh("sleep 60 | cat", "", Some(Duration::from_millis(50)));
        assert!(matches!(output, Err(ExecError::Timeout(_))));
        assert!(start.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn unbounded_output_is_rejected() {
        assert!(matches!(sh("yes", "", Some(Duration::from_secs(30))), Err(ExecError::OutputTooLarge(100))));
    }

    #[test]
    fn last_line_skips_blank_lines() {
        assert_eq!(last_line(b"one\ntwo \n\n").as_deref(), Some("two"));
        assert_eq!(last_line(b"\n"), None);
    }
}
