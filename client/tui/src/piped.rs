//! The non-interactive front end. It reads one command per line from standard input and executes
//! them sequentially.
//!
//! Replies and messages go to standard output and errors to standard error. If several lines fail,
//! the process exits with the most severe of their exit codes.

use crate::parser::InputMode;
use crate::session::{ChatSession, Execution, PendingOutcome};
use futures::FutureExt;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::input;
use hubbub_console::output::{Output, print_error};

/// Executes commands from standard input until end of file or `quit`.
pub(crate) async fn run(globals: &Globals, join: &[String]) -> Result<Exit, Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    let out = Output::lock();
    let session = ChatSession::new(client, globals, InputMode::Script, out.style);
    let mut script = Script {
        session,
        out,
        worst_exit: Exit::Success,
    };
    if !join.is_empty() {
        let join_future = script.session.join(join);
        script.execute(join_future).await?;
    }
    script.run().await?;
    script.session.close().await;
    Ok(script.worst_exit)
}

struct Script {
    session: ChatSession,
    out: Output,
    worst_exit: Exit,
}

impl Script {
    async fn run(&mut self) -> Result<(), Failure> {
        let input = input::stdin_lines();
        loop {
            let batch = futures::select_biased! {
                batch = input.recv().fuse() => batch,
                output = self.session.next_lines().fuse() => {
                    self.print(&output)?;
                    continue;
                }
            };
            let Ok(batch) = batch else {
                break;
            };
            for line in batch? {
                match self.session.start(&line) {
                    Execution::Quit => return self.finish().await,
                    Execution::Exclusive(future) | Execution::Concurrent(future) => {
                        self.execute(future).await?
                    }
                }
            }
        }
        self.finish().await
    }

    /// Drives a command to completion, printing incoming messages in the meantime.
    async fn execute(&mut self, mut future: PendingOutcome) -> Result<(), Failure> {
        let mut outcome = loop {
            futures::select_biased! {
                outcome = (&mut future).fuse() => break outcome,
                output = self.session.next_lines().fuse() => self.print(&output)?,
            }
        };

        self.session.apply(&mut outcome);
        self.worst_exit = self.worst_exit.max(outcome.exit());
        self.out.bytes(&outcome.lines)?;
        self.out.flush()?;
        for failure in &outcome.failures {
            print_error(&failure.message);
        }
        Ok(())
    }

    /// Waits for the hub to process all commands, then prints the remaining messages.
    async fn finish(&mut self) -> Result<(), Failure> {
        match self.session.flush().await {
            // This script sent a drain or shutdown command, so a closed connection is expected.
            Err(_) if self.session.is_draining() => {}
            result => result?,
        }
        loop {
            let output = self.session.ready_lines();
            if output.is_empty() {
                return Ok(());
            }
            self.print(&output)?;
        }
    }

    fn print(&mut self, output: &[u8]) -> Result<(), Failure> {
        self.out.bytes(output)?;
        self.out.flush()?;
        if self.session.stream.is_closed() && !self.session.is_draining() {
            return Err(self.session.stream.close_error());
        }
        Ok(())
    }
}
