//! Watches a shared database for messages that applications have published, and for the state of its replicas.

use crate::operations::Incoming;
use crate::store::Store;
use hubbub_hub::{Hub, Now};
use hubbub_store::{Error, Replication, Watch};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// How often the replicas are checked. A guess.
const REPLICATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after the database has failed. A guess.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Starts the thread that watches the database. It ends when the server drains.
pub fn start(watch: Box<dyn Watch>, store: &Arc<Store>, hub: &Arc<Hub>) -> std::io::Result<()> {
    let mut watcher = Watcher { watch, store: store.clone(), hub: hub.clone(), in_flight: None };
    // The first client may ask for the promise.
    watcher.check_replication();
    thread::Builder::new().name("watch".to_owned()).spawn(|| watcher.run()).map(drop)
}

struct Watcher {
    watch: Box<dyn Watch>,
    store: Arc<Store>,
    hub: Arc<Hub>,
    /// Tells when the writer has taken the messages of applications.
    in_flight: Option<Receiver<bool>>,
}

impl Watcher {
    fn run(mut self) {
        let mut next_check = Instant::now() + REPLICATION_CHECK_INTERVAL;
        while !self.hub.is_draining() {
            if let Err(error) = self.poll_incoming(next_check.saturating_duration_since(Instant::now())) {
                log::debug!("cannot watch the database: {error}");
                self.store.set_replication(Replication::Unavailable);
                thread::sleep(RETRY_DELAY);
                next_check = Instant::now();
            }
            if next_check <= Instant::now() {
                self.check_replication();
                next_check = Instant::now() + REPLICATION_CHECK_INTERVAL;
            }
        }
    }

    /// Has the next messages of applications published, or waits so long for that, or for new ones.
    fn poll_incoming(&mut self, timeout: Duration) -> Result<(), Error> {
        match self.in_flight.as_ref().map(|in_flight| in_flight.recv_timeout(timeout)) {
            Some(Err(RecvTimeoutError::Timeout)) => return Ok(()),
            Some(Ok(false)) => thread::sleep(RETRY_DELAY),
            _ => {}
        }
        self.in_flight = None;
        let names = self.watch.incoming(Incoming::MAX_MESSAGES)?;
        // Messages wait while there is no room for their channel.
        let open = |name: &String| self.hub.channels.open(name, Now::read()).ok();
        let channels: Vec<_> = names.iter().filter_map(open).collect();
        if channels.is_empty() {
            return self.watch.wait(timeout);
        }
        let (done, in_flight) = mpsc::channel();
        self.store.write(Box::new(Incoming::new(channels, done)));
        self.in_flight = Some(in_flight);
        Ok(())
    }

    /// Records what a commit survives right now.
    fn check_replication(&mut self) {
        self.store.set_replication(self.watch.replication().unwrap_or(Replication::Unavailable));
    }
}
