//! The process that writes for a test client: starts it, reads its progress, measures it, and always ends it.

use super::early::{local_error, Abort};
use super::folder::WorkDir;
use super::measure::ProcessMonitor;
use super::plan::Plan;
use super::wire::Lines;
use super::writer::ACK_BYTE;
use crate::output::print_error;
use async_io::Timer;
use async_process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use futures::future::{select, Either};
use futures::AsyncWriteExt;
use std::path::PathBuf;
use std::time::Duration;

/// How long a writer may take to end by itself, beyond its time too. A guess: a disk's slow moment.
pub const WRITER_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// What the writer tells.
pub enum Progress {
    /// A chunk was written in this time.
    Trial(Duration),
    /// So many bytes are written.
    Wrote(u64),
    /// So many files are full.
    Rolled(u64),
    /// It writes no more: its time is over, which was so long.
    Finished(Duration),
}

/// The process that writes.
pub struct WriterProcess {
    child: Child,
    /// Where it writes.
    pub dir: PathBuf,
    lines: Lines<ChildStdout>,
    /// Its input; its end is the writer's.
    stdin: Option<ChildStdin>,
}

impl WriterProcess {
    /// Starts it; it makes its trial at once.
    pub fn spawn(dir: &WorkDir, plan: &Plan) -> Result<WriterProcess, Abort> {
        let spawn_error = |error: std::io::Error| local_error(format!("cannot start the writer: {error}"));
        let mut command = std::process::Command::new(std::env::current_exe().map_err(spawn_error)?);
        // In a group of its own: a Ctrl-C is this process's to deal with.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut command = Command::from(command);
        command.args(["legacy", "fleet", "writer"]).arg(dir.path());
        command.args([plan.chunk_bytes(), plan.file_bytes(), plan.runtime_us()].map(|number| number.to_string()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut child = command.spawn().map_err(spawn_error)?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(local_error("cannot start the writer: it has no pipes"));
        };
        let dir = dir.path().to_owned();
        Ok(WriterProcess { child, dir, lines: Lines::new(stdout), stdin: Some(stdin) })
    }

    /// How long a chunk takes.
    pub async fn wait_for_trial(&mut self) -> Result<Duration, Abort> {
        loop {
            if let Progress::Trial(elapsed) = self.next_progress().await? {
                return Ok(elapsed);
            }
        }
    }

    /// Lets it write, and begins to measure it.
    pub async fn start_writing(&mut self) -> Result<ProcessMonitor, Abort> {
        let monitor = ProcessMonitor::new(self.child.id())
            .map_err(|error| local_error(format!("cannot measure the writer: {error}")))?;
        if let Some(stdin) = &mut self.stdin {
            let sent = async {
                stdin.write_all(b"go\n").await?;
                stdin.flush().await
            };
            sent.await.map_err(|error| local_error(format!("the writer has ended: {error}")))?;
        }
        Ok(monitor)
    }

    /// What it tells next. Its end is a failure: it writes until it is stopped.
    pub async fn next_progress(&mut self) -> Result<Progress, Abort> {
        loop {
            let line = self.lines.next().await.map_err(|error| local_error(format!("the writer: {error}")))?;
            let Some(line) = line else {
                let status = self.child.status().await;
                let exit_status = status.map_or_else(|e| e.to_string(), crate::exec::describe_status);
                return Err(local_error(format!("the writer was ended from outside, with {exit_status}")));
            };
            let (keyword, argument) = line.split_once(' ').unwrap_or((&line, ""));
            let number = argument.parse().unwrap_or(0);
            match keyword {
                "trial" => return Ok(Progress::Trial(Duration::from_micros(number))),
                "wrote" => return Ok(Progress::Wrote(number)),
                "roll" => return Ok(Progress::Rolled(number)),
                "over" => return Ok(Progress::Finished(Duration::from_micros(number))),
                "failed" => return Err(local_error(argument)),
                other => print_error(&format!("the writer said {other}")),
            }
        }
    }

    /// Lets it write a chunk more, for one that it has written.
    pub async fn acknowledge(&mut self) {
        if let Some(stdin) = &mut self.stdin {
            // Where it has ended, that is told by the end of what it says.
            let _ = async {
                stdin.write_all(&[ACK_BYTE]).await?;
                stdin.flush().await
            }
            .await;
        }
    }

    /// Ends it by the end of its input, and waits for that: all of its work is done.
    pub async fn finish(&mut self) -> Result<(), Abort> {
        self.stdin = None;
        match self.wait_for_exit().await? {
            true => Ok(()),
            false => Err(hang_error("work")),
        }
    }

    /// Ends it at once.
    pub async fn kill(&mut self) -> Result<(), Abort> {
        let _ = self.child.kill();
        match self.wait_for_exit().await? {
            true => Ok(()),
            false => Err(local_error(format!(
                "the writer cannot be ended, as where a disk hangs; its folder {} stays",
                self.dir.display()
            ))),
        }
    }

    async fn wait_for_exit(&mut self) -> Result<bool, Abort> {
        let status = self.child.status();
        futures::pin_mut!(status);
        match select(status, Timer::after(WRITER_GRACE_PERIOD)).await {
            Either::Left((Ok(_), _)) => Ok(true),
            Either::Left((Err(error), _)) => Err(local_error(format!("cannot wait for the writer: {error}"))),
            Either::Right(_) => Ok(false),
        }
    }
}

/// It did not end after its time, or after its work.
pub fn hang_error(event: &str) -> Abort {
    let seconds = WRITER_GRACE_PERIOD.as_secs();
    local_error(format!("the writer did not end within {seconds} s after its {event}: a disk that hangs?"))
}
