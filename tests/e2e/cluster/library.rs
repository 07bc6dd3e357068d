//! Blocking wrappers around the client library, with timeouts.

use futures::Stream;
use futures::executor::{block_on, block_on_stream};
use hubbub_client::{Client, Delivery, Event, Options};
use hubbub_tests::wait;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// The items of a stream, each with its arrival time.
pub(crate) struct TimedStream<T>(Receiver<(Instant, T)>);

impl<T: Send + 'static> TimedStream<T> {
    /// Spawns a thread that reads `stream` until it ends or the returned value is dropped.
    pub(crate) fn spawn(stream: impl Stream<Item = T> + Send + Unpin + 'static) -> TimedStream<T> {
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            for item in block_on_stream(stream) {
                if sender.send((Instant::now(), item)).is_err() {
                    return;
                }
            }
        });
        TimedStream(receiver)
    }

    /// Waits for the next item, and panics on timeout.
    pub(crate) fn next(&self) -> (Instant, T) {
        self.0
            .recv_timeout(wait::DEFAULT_TIMEOUT)
            .expect("timed out waiting for the next item")
    }

    /// Returns the items received so far, without blocking.
    pub(crate) fn drain(&self) -> Vec<(Instant, T)> {
        self.0.try_iter().collect()
    }
}

/// A library client and its connection events.
pub(crate) struct LibraryClient {
    pub client: Client,
    pub events: TimedStream<Event>,
}

/// Connects to the first available server in the comma-separated list `addrs`.
pub(crate) fn library_client(addrs: &str, name: &str) -> LibraryClient {
    let client =
        block_on(Options::from_servers(addrs).name(name).connect()).expect("failed to connect");
    let events = TimedStream::spawn(client.events());
    LibraryClient { client, events }
}

impl LibraryClient {
    pub(crate) fn subscribe(&self, pattern: &str) -> TimedStream<Delivery> {
        TimedStream::spawn(block_on(self.client.subscribe([pattern])).expect("failed to subscribe"))
    }

    /// Waits for a reconnect, and returns its time and the server's name.
    pub(crate) fn wait_reconnected(&self) -> (Instant, String) {
        loop {
            if let (at, Event::Reconnected { server, .. }) = self.events.next() {
                return (at, server);
            }
        }
    }
}
