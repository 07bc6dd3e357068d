//! Runs a shell command for a message or request.
//!
//! The payload is passed on standard input and the metadata in the environment. Each command gets
//! its own process group, so that a timeout or cancellation kills the whole pipeline rather than
//! only the shell.

use async_process::{Child, Command, Stdio};
use futures::{AsyncRead, AsyncReadExt, AsyncWriteExt, try_join};
use hubbub_shared::encoding::lossy;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::ExitStatus;
use std::time::Duration;

/// The maximum length of an environment variable's value. Linux rejects values of 128 KiB or more.
/// Larger payloads are available only on standard input.
const MAX_ENV_VALUE_BYTES: usize = 64 << 10;
/// How many bytes from the end of standard error are retained, in order to extract its last line.
const STDERR_TAIL_BYTES: usize = 8 << 10;

/// A shell command with its input and limits.
pub(crate) struct ShellCommand<'a> {
    /// The script passed to `sh -c`.
    pub command: &'a str,
    /// Environment variables. Values that are too long or contain NUL are omitted.
    pub env: Vec<(&'static str, String)>,
    /// The data written to standard input.
    pub input: Vec<u8>,
    /// The time after which the command is killed.
    pub timeout: Option<Duration>,
    /// The maximum number of bytes of standard output to capture. With `None`, the command inherits
    /// standard output and standard error.
    pub capture_limit: Option<usize>,
}

/// The result of a command that ran to completion.
pub(crate) struct ExecOutput {
    pub status: ExitStatus,
    /// The captured standard output.
    pub stdout: Vec<u8>,
    /// The last non-blank line of standard error, if output was captured.
    pub last_error_line: Option<String>,
}

/// The reason that a command did not run to completion.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExecError {
    /// Spawning, reading from or waiting for the command failed.
    #[error("cannot run the command: {0}")]
    Io(std::io::Error),
    #[error("the command timed out after {} and was killed", humantime::format_duration(*.0))]
    Timeout(Duration),
    #[error("the command wrote more than {0} bytes and was killed")]
    OutputTooLarge(usize),
}

/// Runs a command to completion. Dropping the future kills its process group.
pub(crate) async fn run(spec: ShellCommand<'_>) -> Result<ExecOutput, ExecError> {
    let mut command = std::process::Command::new("/bin/sh");
    command.arg("-c").arg(spec.command).process_group(0);
    for (key, value) in spec.env {
        if value.len() <= MAX_ENV_VALUE_BYTES && !value.contains('\0') {
            command.env(key, value);
        }
    }

    let mut command = Command::from(command);
    command.stdin(Stdio::piped());
    if spec.capture_limit.is_some() {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
    }
    let mut child = command.spawn().map_err(ExecError::Io)?;

    let guard = KillGuard::new(&child);
    let work = communicate(&mut child, &spec.input, spec.capture_limit);
    let output = match spec.timeout {
        None => work.await?,
        Some(timeout) => {
            let result = async_std::future::timeout(timeout, work).await;
            result.map_err(|_| ExecError::Timeout(timeout))??
        }
    };
    guard.disarm();
    Ok(output)
}

/// Writes the child's input, collects its output and waits for it to exit.
async fn communicate(
    child: &mut Child,
    input: &[u8],
    capture_limit: Option<usize>,
) -> Result<ExecOutput, ExecError> {
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // The command is not required to read its input.
            let _ = stdin.write_all(input).await;
            let _ = stdin.close().await;
        }
        Ok(())
    };
    let last_error_line = async { Ok(forward_stderr(stderr).await) };
    let status = async { child.status().await.map_err(ExecError::Io) };
    let ((), stdout, last_error_line, status) = try_join!(
        write_input,
        read_up_to(stdout, capture_limit.unwrap_or(0)),
        last_error_line,
        status
    )?;
    Ok(ExecOutput {
        status,
        stdout,
        last_error_line,
    })
}

async fn read_up_to(
    reader: Option<impl AsyncRead + Unpin>,
    limit: usize,
) -> Result<Vec<u8>, ExecError> {
    let mut bytes = Vec::new();
    if let Some(reader) = reader {
        reader
            .take(limit as u64 + 1)
            .read_to_end(&mut bytes)
            .await
            .map_err(ExecError::Io)?;
    }
    if bytes.len() > limit {
        return Err(ExecError::OutputTooLarge(limit));
    }
    Ok(bytes)
}

/// Forwards the child's standard error and returns its last non-blank line.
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
    text.lines()
        .map(str::trim)
        .rfind(|line| !line.is_empty())
        .map(str::to_owned)
}

/// Kills a process group on drop, unless disarmed.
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

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_console::exit::describe_status;
    use hubbub_shared::clock;

    fn sh(command: &str, input: &str, timeout: Option<Duration>) -> Result<ExecOutput, ExecError> {
        let env = vec![
            ("HUBBUB_FROM", "bob".to_owned()),
            ("HUBBUB_DATA", "x\0y".to_owned()),
        ];
        let input = input.as_bytes().to_vec();
        async_io::block_on(run(ShellCommand {
            command,
            env,
            input,
            timeout,
            capture_limit: Some(100),
        }))
    }

    #[test]
    fn input_environment_output_and_status_pass_through() {
        let output = sh(
            "read x; echo $x $HUBBUB_FROM ${HUBBUB_DATA-none}; exit 3",
            "hi\n",
            None,
        );
        let output = output.unwrap_or_else(|error| panic!("{error}"));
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
        let start = clock::now();
        let output = sh("sleep 60 | cat", "", Some(Duration::from_millis(50)));
        assert!(matches!(output, Err(ExecError::Timeout(_))));
        assert!(clock::since(start) < Duration::from_secs(30));
    }

    #[test]
    fn unbounded_output_is_rejected() {
        assert!(matches!(
            sh("yes", "", Some(Duration::from_secs(30))),
            Err(ExecError::OutputTooLarge(100))
        ));
    }

    #[test]
    fn last_line_skips_blank_lines() {
        assert_eq!(last_line(b"one\ntwo \n\n").as_deref(), Some("two"));
        assert_eq!(last_line(b"\n"), None);
    }
}
