//! Recovers from a stop signal that another process has sent.
//!
//! The shell then resets the terminal's mode for itself, and `fg` does not bring back the client's.

use async_signal::{Signal, Signals};
use futures::StreamExt;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io;

/// Watches for the process being continued.
pub(crate) struct JobControl {
    signals: Signals,
    raw_mode: Termios,
}

impl JobControl {
    /// Remembers the mode of the terminal, which must be raw already.
    pub(crate) fn watch() -> io::Result<JobControl> {
        Ok(JobControl {
            signals: Signals::new([Signal::Cont])?,
            raw_mode: tcgetattr(io::stdin())?,
        })
    }

    /// Waits until the process has been continued, and restores the terminal's mode. After `bg`,
    /// that stops the process again until it is in the foreground.
    pub(crate) async fn continued(&mut self) -> io::Result<()> {
        self.signals.next().await;
        rustix::io::retry_on_intr(|| tcsetattr(io::stdin(), OptionalActions::Now, &self.raw_mode))?;
        Ok(())
    }
}
