//! Why a command of the fleet ends early: a failure, or a signal, after which everything is cleaned up.

use crate::exit::{Exit, Failure};
use crate::output::print_error;
use async_signal::{Signal, Signals};
use futures::future::{select, Either};
use futures::StreamExt;
use std::future::Future;

/// Why a command ends early.
pub enum Abort {
    /// Something went wrong.
    Failure(Failure),
    /// It was told to stop.
    Signal(Signal),
}

impl<T: Into<Failure>> From<T> for Abort {
    fn from(failure: T) -> Self {
        Abort::Failure(failure.into())
    }
}

impl Abort {
    /// The failure to report. After a signal, the process ends here with the exit code that shells use.
    pub fn into_failure(self) -> Failure {
        let signal = match self {
            Abort::Failure(failure) => return failure,
            Abort::Signal(signal) => signal,
        };
        let name = match signal {
            Signal::Int => "SIGINT",
            Signal::Hup => "SIGHUP",
            // No other signal is handled.
            _ => "SIGTERM",
        };
        print_error(&format!("stopped by {name}; all is cleaned up"));
        std::process::exit(128 + signal as i32)
    }
}

/// A failure of this machine: its disk, its processes, or what was typed.
pub fn local_error(message: impl Into<String>) -> Abort {
    Abort::Failure(Failure::new(Exit::Usage, message))
}

/// The signals that stop a command.
pub fn stop_signals() -> Result<Signals, Failure> {
    Signals::new([Signal::Int, Signal::Term, Signal::Hup])
        .map_err(|error| Failure::usage(format!("cannot listen to signals: {error}")))
}

/// Awaits something, unless a signal comes first.
pub async fn interruptible<T>(signals: &mut Signals, future: impl Future<Output = T>) -> Result<T, Abort> {
    futures::pin_mut!(future);
    match select(signals.next(), future).await {
        Either::Left((Some(Ok(signal)), _)) => Err(Abort::Signal(signal)),
        Either::Left((_, future)) => Ok(future.await),
        Either::Right((output, _)) => Ok(output),
    }
}
