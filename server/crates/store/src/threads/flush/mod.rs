//! Flushes write-behind history. [`batch`] writes it, and this module serves the requests of commands
//! that read it from the database.
//!
//! The writer thread serves all waiting requests together, in one *round*. A pause after each round
//! keeps clients from occupying the thread.

mod batch;

pub use self::batch::to_stored_record;
pub(crate) use self::batch::{history_limits, is_in_journaled_burst};
use super::Store;
use super::history_writer::{DatabaseWriter, RETRY_DELAY};
use crate::Error;
use futures::FutureExt;
use futures::channel::oneshot;
use hubbub_broker::Channel;
use hubbub_shared::clock;
use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time after which a round begins no further batch, not counting the commits that it yields to.
const MAX_ROUND: Duration = Duration::from_millis(200);
/// The pause after a round, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 3;

/// The pattern with which [`Store::flush`] saves all channels.
pub const ALL_CHANNELS: &str = ">";

/// A waiting call of [`Store::flush`].
pub(super) struct FlushRequest {
    /// The named channels that remain to be saved.
    channels: Vec<Arc<Channel>>,
    /// Whether all other changed channels are to be saved too.
    includes_backlog: bool,
    done: oneshot::Sender<bool>,
}

impl Store {
    /// Saves the buffered messages of non-durable channels. Resolves to `true` once all that were
    /// accepted before the call are in the database.
    ///
    /// Named channels are saved ahead of all others, however long that takes. Any wildcard selects
    /// all others, because the backlog has no index by name. They are given one round. The result is
    /// `false` if that is not enough, or if the database fails.
    pub fn flush(&self, patterns: &[String]) -> impl Future<Output = bool> + Send + use<> {
        let includes_backlog = patterns.iter().any(|pattern| pattern.contains(['*', '>']));
        let channels: Vec<_> = patterns
            .iter()
            .filter_map(|name| self.broker.channels.find(name))
            .filter(|channel| channel.has_unsaved())
            .collect();

        let (done, receiver) = oneshot::channel();
        if channels.is_empty() && !includes_backlog {
            let _ = done.send(true);
        } else {
            let mut queue = self.shared.queue.lock();
            // Drop the requests that have timed out, so that a stalled writer does not collect them.
            queue.flushes.retain(|request| !request.done.is_canceled());
            queue.flushes.push(FlushRequest {
                channels,
                includes_backlog,
                done,
            });
            drop(queue);
            self.shared.wakeup.wake();
        }
        receiver.map(|result| result.unwrap_or(false))
    }
}

/// Runs one round, and returns the earliest time for the next. Unfinished requests remain in
/// `requests`.
pub(super) fn serve(writer: &mut DatabaseWriter, requests: &mut Vec<FlushRequest>) -> Instant {
    let started = writer.background_time();
    writer.background_started = clock::now();
    let pause = match run_round(writer, requests, started + MAX_ROUND) {
        Ok(()) => ((writer.background_time() - started) * PAUSE_FACTOR).min(RETRY_DELAY),
        Err(_) => {
            respond(requests, false, |_| true);
            RETRY_DELAY
        }
    };
    clock::now() + pause
}

fn run_round(
    writer: &mut DatabaseWriter,
    requests: &mut Vec<FlushRequest>,
    deadline: Instant,
) -> Result<(), Error> {
    // Serve the smallest requests first, so that a large one cannot delay them.
    requests.sort_by_key(|request| request.channels.len());
    let broker = writer.broker.clone();
    // A transaction that contained a channel twice would stage its messages twice.
    let mut seen = HashSet::new();

    let has_channels = |request: &FlushRequest| !request.channels.is_empty();
    while requests.iter().any(has_channels) && writer.background_time() < deadline {
        let mut unsaved = requests
            .iter_mut()
            .flat_map(|request| std::iter::from_fn(|| request.channels.pop()))
            .filter(|channel| seen.insert(Arc::as_ptr(channel)) && channel.has_unsaved())
            .inspect(|channel| broker.channels.history.prepare_early_save(channel));
        writer.flush_batch(&mut unsaved)?;
        drop(unsaved);
        respond(requests, true, |request| {
            !has_channels(request) && !request.includes_backlog
        });
    }

    let awaits_backlog = |request: &FlushRequest| !has_channels(request);
    if requests.iter().any(awaits_backlog) {
        let is_complete = writer.flush_until(deadline)?;
        respond(requests, is_complete, awaits_backlog);
    }
    Ok(())
}

/// Removes the requests that are `selected`, and sends them `is_saved`.
fn respond(
    requests: &mut Vec<FlushRequest>,
    is_saved: bool,
    selected: impl Fn(&FlushRequest) -> bool,
) {
    for request in requests.extract_if(.., |request| selected(request)) {
        let _ = request.done.send(is_saved);
    }
}

#[cfg(test)]
mod tests;
