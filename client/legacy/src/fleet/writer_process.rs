//! A fleet test client's handle to the child process that writes its files. See [`super::writer`]
//! for the protocol between them.

use super::monitor::ProcessMonitor;
use super::plan::Plan;
use super::wire::Lines;
use super::work_dir::WorkDir;
use super::writer::ACK_BYTE;
use async_process::{Child, ChildStdout, Command, Stdio};
use async_std::future::timeout;
use futures::AsyncWriteExt;
use hubbub_console::exit::{Failure, describe_status};
use hubbub_console::output::print_error;
use std::path::PathBuf;
use std::time::Duration;

/// The time allowed for the writer to finish or exit. It is long enough to tolerate a temporarily
/// slow disk.
pub(super) const WRITER_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A progress message from the writer.
pub(super) enum Progress {
    /// The trial chunk, which measures the disk's speed before the test, took this long to write.
    Trial(Duration),
    /// A chunk was written. Holds the total number of bytes so far.
    ChunkWritten(u64),
    /// A file was completed. Holds the total number of files so far.
    FileCompleted(u64),
    /// The run time has elapsed. Holds the actual time spent writing.
    Finished(Duration),
}

/// A running writer process, which is killed on drop.
pub(super) struct WriterProcess {
    child: Child,
    /// The directory that the process writes to.
    pub dir: PathBuf,
    lines: Lines<ChildStdout>,
}

impl WriterProcess {
    /// Spawns the writer, which immediately writes its trial chunk.
    pub(super) fn spawn(dir: &WorkDir, plan: &Plan) -> Result<WriterProcess, Failure> {
        let spawn_error =
            |error: std::io::Error| Failure::usage(format!("cannot start the writer: {error}"));
        let mut command = std::process::Command::new(std::env::current_exe().map_err(spawn_error)?);
        // Use a separate process group so that only this process receives Ctrl-C.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut command = Command::from(command);
        command.args(["legacy", "fleet", "writer"]).arg(dir.path());
        command.args(
            [plan.chunk_bytes(), plan.file_bytes(), plan.runtime_us()]
                .map(|number| number.to_string()),
        );
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true);

        let mut child = command.spawn().map_err(spawn_error)?;
        let stdout = child.stdout.take().expect("stdout is piped");
        Ok(WriterProcess {
            child,
            dir: dir.path().to_owned(),
            lines: Lines::new(stdout),
        })
    }

    /// Waits for the trial write and returns its duration.
    pub(super) async fn wait_for_trial(&mut self) -> Result<Duration, Failure> {
        loop {
            if let Progress::Trial(elapsed) = self.next_progress().await? {
                return Ok(elapsed);
            }
        }
    }

    /// Signals the writer to start writing, and returns a monitor for its resource usage.
    pub(super) async fn start_writing(&mut self) -> Result<ProcessMonitor, Failure> {
        let monitor = ProcessMonitor::new(self.child.id()).map_err(monitor_error)?;
        let sent = self.send(b"go\n").await;
        sent.map_err(|error| Failure::usage(format!("the writer has exited: {error}")))?;
        Ok(monitor)
    }

    /// Returns the next progress message. EOF is an error, because the writer must not exit until
    /// it is stopped.
    pub(super) async fn next_progress(&mut self) -> Result<Progress, Failure> {
        loop {
            let line =
                self.lines.next().await.map_err(|error| {
                    Failure::usage(format!("cannot read from the writer: {error}"))
                })?;
            let Some(line) = line else {
                let status = self.child.status().await;
                let exit_status = status.map_or_else(|e| e.to_string(), describe_status);
                return Err(Failure::usage(format!(
                    "the writer terminated unexpectedly with {exit_status}"
                )));
            };
            let (keyword, argument) = line.split_once(' ').unwrap_or((&line, ""));
            let number = argument.parse().unwrap_or(0);
            match keyword {
                "trial" => return Ok(Progress::Trial(Duration::from_micros(number))),
                "wrote" => return Ok(Progress::ChunkWritten(number)),
                "roll" => return Ok(Progress::FileCompleted(number)),
                "over" => return Ok(Progress::Finished(Duration::from_micros(number))),
                "failed" => return Err(Failure::usage(argument)),
                other => print_error(&format!("unexpected message from the writer: {other}")),
            }
        }
    }

    /// Acknowledges one chunk, which allows the writer to write another.
    pub(super) async fn acknowledge(&mut self) {
        // Ignore errors: if the writer has exited, `next_progress` reports it.
        let _ = self.send(&[ACK_BYTE]).await;
    }

    /// Writes `bytes` to the writer's stdin, unless that has been closed.
    async fn send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        match &mut self.child.stdin {
            Some(stdin) => stdin.write_all(bytes).await,
            None => Ok(()),
        }
    }

    /// Closes the writer's stdin and waits for it to exit.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.child.stdin = None;
        if self.wait_for_exit().await? {
            Ok(())
        } else {
            Err(hang_error("its work was done"))
        }
    }

    /// Kills the writer and waits for it to exit.
    pub(super) async fn kill(&mut self) -> Result<(), Failure> {
        let _ = self.child.kill();
        if self.wait_for_exit().await? {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "cannot kill the writer, possibly because the disk is unresponsive; {} was not removed",
            self.dir.display()
        )))
    }

    /// Returns `true` if the writer exits within the grace period.
    async fn wait_for_exit(&mut self) -> Result<bool, Failure> {
        match timeout(WRITER_GRACE_PERIOD, self.child.status()).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error)) => Err(Failure::usage(format!(
                "cannot wait for the writer: {error}"
            ))),
            Err(_) => Ok(false),
        }
    }
}

/// Creates the error for a writer that did not stop within the grace period. `event` names what
/// started that period, such as `its run time ended`.
pub(super) fn hang_error(event: &str) -> Failure {
    let seconds = WRITER_GRACE_PERIOD.as_secs();
    Failure::usage(format!(
        "the writer did not stop within {seconds} s after {event}; the disk may be unresponsive"
    ))
}

pub(super) fn monitor_error(error: std::io::Error) -> Failure {
    Failure::usage(format!("cannot read the writer's resource usage: {error}"))
}
