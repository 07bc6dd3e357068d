//! Early termination of fleet commands by an error or a signal.

use async_signal::{Signal, Signals};
use futures::StreamExt;
use futures::future::{Either, select};
use hubbub_console::exit::Failure;
use hubbub_console::output::print_error;
use std::future::Future;

/// The reason a command was aborted. Signals are propagated like errors so that cleanup code runs.
pub(super) enum Abort {
    Failure(Failure),
    Signal(Signal),
}

impl<T: Into<Failure>> From<T> for Abort {
    fn from(failure: T) -> Self {
        Abort::Failure(failure.into())
    }
}

impl Abort {
    /// Returns the failure to report. If a signal caused the abort, does not return: the process
    /// exits with 128 plus the signal number.
    pub(super) fn into_failure(self) -> Failure {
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
        print_error(&format!("stopped by {name}; cleanup complete"));
        std::process::exit(128 + signal as i32)
    }
}

/// Registers handlers for the signals that stop a command.
pub(super) fn register_stop_signals() -> Result<Signals, Failure> {
    Signals::new([Signal::Int, Signal::Term, Signal::Hup])
        .map_err(|error| Failure::usage(format!("cannot install signal handlers: {error}")))
}

/// Awaits `future`, unless a signal arrives first.
pub(super) async fn interruptible<T>(
    signals: &mut Signals,
    future: impl Future<Output = T>,
) -> Result<T, Abort> {
    futures::pin_mut!(future);
    match select(signals.next(), future).await {
        Either::Left((Some(Ok(signal)), _)) => Err(Abort::Signal(signal)),
        Either::Left((_, future)) => Ok(future.await),
        Either::Right((output, _)) => Ok(output),
    }
}
