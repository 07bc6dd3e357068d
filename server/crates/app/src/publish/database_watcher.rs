//! A thread that watches PostgreSQL for two things: messages that applications publish through SQL,
//! which wait in the `incoming` table, and changes in the status of database replication.

use crate::context::Server;
use crate::publish::incoming::PublishIncoming;
use hubbub_broker::Now;
use hubbub_shared::clock;
use hubbub_store::{Error, PostgresUrl, PostgresWatch, Replication};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

const REPLICATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a database error.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Spawns the watcher thread, which exits when the server starts draining.
pub fn watch_database(url: PostgresUrl, server: Arc<Server>) -> std::io::Result<()> {
    let mut watcher = Watcher {
        watch: PostgresWatch::new(url),
        server,
        in_flight: None,
    };
    // Check once up front, so that the replication status is known before the first client
    // connects.
    watcher.check_replication();
    thread::Builder::new()
        .name("watch".to_owned())
        .spawn(|| watcher.run())
        .map(drop)
}

struct Watcher {
    watch: PostgresWatch,
    server: Arc<Server>,
    /// Receives the result of the [`PublishIncoming`] job in flight: `true` on success. `None` if
    /// no job is in flight.
    in_flight: Option<Receiver<bool>>,
}

impl Watcher {
    fn run(mut self) {
        let mut next_check = clock::now() + REPLICATION_CHECK_INTERVAL;
        while !self.server.broker.is_draining() {
            let timeout = next_check.saturating_duration_since(clock::now());
            if let Err(error) = self.poll_incoming(timeout) {
                log::debug!("cannot watch the database: {error}");
                self.server.store.set_replication(Replication::Unavailable);
                thread::sleep(RETRY_DELAY);
                next_check = clock::now();
            }
            if next_check <= clock::now() {
                self.check_replication();
                next_check = clock::now() + REPLICATION_CHECK_INTERVAL;
            }
        }
    }

    /// Submits the next batch of incoming messages to the database writer. Waits up to `timeout`
    /// for the previous batch to finish or for new messages to arrive.
    fn poll_incoming(&mut self, timeout: Duration) -> Result<(), Error> {
        match self.in_flight.as_ref().map(|it| it.recv_timeout(timeout)) {
            Some(Err(RecvTimeoutError::Timeout)) => return Ok(()),
            Some(Ok(false)) => thread::sleep(RETRY_DELAY),
            _ => {}
        }
        self.in_flight = None;

        let channel_names = self
            .watch
            .channels_with_sql_messages(PublishIncoming::MAX_MESSAGES)?;
        // A channel cannot be opened while the server is at capacity. Its messages then stay queued
        // in the database.
        let open = |name: &String| self.server.broker.channels.open(name, Now::read()).ok();
        let channels: Vec<_> = channel_names.iter().filter_map(open).collect();
        if channels.is_empty() {
            return self.watch.wait(timeout);
        }

        let (done, in_flight) = mpsc::channel();
        let publish = PublishIncoming::new(self.server.effects.clone(), channels, done);
        self.server.store.write(Box::new(publish));
        self.in_flight = Some(in_flight);
        Ok(())
    }

    /// Updates the store's replication status.
    fn check_replication(&mut self) {
        let replication = self.watch.replication().unwrap_or(Replication::Unavailable);
        self.server.store.set_replication(replication);
    }
}
