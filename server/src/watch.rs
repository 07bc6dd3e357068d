//! Watches a shared database for messages that applications have published, and for the state of its replicas.

use crate::operations::Incoming;
use crate::store::Store;
use hubbub_hub::{Hub, Now};
use hubbub_store::{Error, Promise, Watch};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// How often the replicas are checked. A guess.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The delay after the database has failed. A guess.
const AGAIN: Duration = Duration::from_millis(250);

/// Starts the thread that watches the database. It ends when the server drains.
pub fn start(watch: Box<dyn Watch>, store: &Arc<Store>, hub: &Arc<Hub>) -> std::io::Result<()> {
    let mut watcher = Watcher { watch, store: store.clone(), hub: hub.clone(), taking: None };
    // The first client may ask for the promise.
    watcher.look();
    thread::Builder::new().name("watch".to_owned()).spawn(|| watcher.run()).map(drop)
}

struct Watcher {
    watch: Box<dyn Watch>,
    store: Arc<Store>,
    hub: Arc<Hub>,
    /// Tells when the writer has taken the messages of applications.
    taking: Option<Receiver<bool>>,
}

impl Watcher {
    fn run(mut self) {
        let mut next_look = Instant::now() + LOOK_EVERY;
        while !self.hub.is_draining() {
            if let Err(error) = self.take(next_look.saturating_duration_since(Instant::now())) {
                log::debug!("cannot watch the database: {error}");
                self.store.note_promise(Promise::Unavailable);
                thread::sleep(AGAIN);
                next_look = Instant::now();
            }
            if next_look <= Instant::now() {
                self.look();
                next_look = Instant::now() + LOOK_EVERY;
            }
        }
    }

    /// Has the next messages of applications published, or waits so long for that, or for new ones.
    fn take(&mut self, most: Duration) -> Result<(), Error> {
        match self.taking.as_ref().map(|taking| taking.recv_timeout(most)) {
            Some(Err(RecvTimeoutError::Timeout)) => return Ok(()),
            Some(Ok(false)) => thread::sleep(AGAIN),
            _ => {}
        }
        self.taking = None;
        let names = self.watch.incoming(Incoming::MOST)?;
        // Messages wait while there is no room for their channel.
        let open = |name: &String| self.hub.channels.open(name, Now::read()).ok();
        let channels: Vec<_> = names.iter().filter_map(open).collect();
        if channels.is_empty() {
            return self.watch.wait(most);
        }
        let (done, taking) = mpsc::channel();
        self.store.write(Box::new(Incoming::new(channels, done)));
        self.taking = Some(taking);
        Ok(())
    }

    /// Records what a commit survives right now.
    fn look(&mut self) {
        self.store.note_promise(self.watch.promise().unwrap_or(Promise::Unavailable));
    }
}
