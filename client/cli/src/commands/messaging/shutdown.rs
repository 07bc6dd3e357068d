//! The graceful shutdown of `hubbub serve`, and of `hubbub sub` with `--exec` or `--resume`.
//!
//! After the first SIGINT or SIGTERM, no command starts and the running ones finish. The second
//! kills them. There is no timeout, because a service manager has its own.

use async_signal::{Signal, Signals};
use futures::channel::oneshot;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, select_biased};
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_shared::encoding::text::pluralize;
use std::time::Duration;

const MAX_SAVE_TIME: Duration = Duration::from_secs(2);

/// The handler of SIGINT and SIGTERM.
pub(crate) struct Shutdown {
    signals: Signals,
    is_requested: bool,
}

impl Shutdown {
    pub(crate) fn listen() -> Result<Shutdown, Failure> {
        let signals = Signals::new([Signal::Int, Signal::Term])
            .map_err(|e| Failure::usage(format!("cannot register signal handlers: {e}")))?;
        Ok(Shutdown {
            signals,
            is_requested: false,
        })
    }

    /// Waits for the first signal.
    pub(crate) async fn requested(&mut self) {
        self.signals.next().await;
        self.is_requested = true;
    }

    /// Waits for the `running` commands, and passes the output of each to `on_exit`. On the second
    /// signal, kills them and fails.
    pub(crate) async fn finish<F: Future>(
        mut self,
        mut running: FuturesUnordered<F>,
        mut on_exit: impl FnMut(F::Output),
    ) -> Result<(), Failure> {
        while !running.is_empty() {
            let was_requested = self.is_requested;
            let commands = pluralize(running.len(), "running command");
            if was_requested {
                print_notice(&format!("waiting for {commands}; Ctrl-C stops at once"));
            }
            select_biased! {
                output = running.select_next_some() => on_exit(output),
                () = self.requested().fuse() => if was_requested {
                    return Err(Failure::timeout(format!("killed {commands}")));
                },
            }
        }
        Ok(())
    }
}

/// Delays the end of the process by SIGINT or SIGTERM, so that it can save its state. Sends the
/// exit status that a shell reports for the signal.
///
/// The process ends in any case after [`MAX_SAVE_TIME`], because it may be blocked in a write.
pub(crate) fn interruption() -> Result<oneshot::Receiver<i32>, Failure> {
    let mut signals = Shutdown::listen()?.signals;
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        if let Some(Ok(signal)) = async_io::block_on(signals.next()) {
            let status = 128 + signal as i32;
            let _ = sender.send(status);
            std::thread::sleep(MAX_SAVE_TIME);
            std::process::exit(status);
        }
    });
    Ok(receiver)
}
