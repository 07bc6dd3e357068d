//! A healthy client that shares the hub with an attack. It publishes steadily, receives its own messages, and
//! records losses and [stalls](crate::process::Process::stall).

use crate::hub::Hub;
use hubbub_shared::Encoding;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Messages per second.
const RATE: u32 = 20;
/// The longest stall of a message. On a quiet machine the worst attack costs half a second in a debug
/// build, and a tenth of that in a release build.
const BOUND: Duration = Duration::from_secs(5);

/// A running canary.
pub struct Canary {
    stop: Arc<AtomicBool>,
    singer: Option<JoinHandle<Vec<Duration>>>,
}

impl Canary {
    /// Connects two clients, and starts to send messages from one to the other.
    pub fn start(hub: &Hub) -> Canary {
        let mut listener = hub.client(Encoding::Json);
        let mut singer = hub.client(Encoding::Json);
        listener.ask("subscribe canary.song").ok();
        let stop = Arc::new(AtomicBool::new(false));
        let until = stop.clone();
        let process = hub.process();
        let sing = move || {
            let mut took = Vec::new();
            // Send at least one message, however short the attack was.
            while took.is_empty() || !until.load(Ordering::Relaxed) {
                let started = Instant::now();
                let stall = process.stall(|| {
                    singer.ask("publish canary.song tweet").ok();
                    assert_eq!(listener.event().get("seq"), took.len() as u64 + 1, "a message was lost");
                });
                took.push(stall);
                std::thread::park_timeout((Duration::from_secs(1) / RATE).saturating_sub(started.elapsed()));
            }
            listener.nothing_more();
            took
        };
        Canary { stop, singer: Some(std::thread::spawn(sing)) }
    }

    /// Stops the canary, and checks that it lost no message and never waited long.
    pub fn unharmed(mut self) -> Song {
        let mut took = self.end().unwrap_or_else(|_| panic!("the canary failed"));
        took.sort_unstable();
        let worst = *took.last().expect("at least one message was sent");
        assert!(worst < BOUND, "a message waited for {worst:?} of the hub's CPU time");
        Song { messages: took.len(), worst }
    }

    fn end(&mut self) -> std::thread::Result<Vec<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        self.singer.take().map_or(Ok(Vec::new()), |singer| {
            singer.thread().unpark();
            singer.join()
        })
    }
}

/// The results of a canary.
#[derive(Debug)]
pub struct Song {
    /// Messages delivered.
    pub messages: usize,
    /// The longest stall.
    pub worst: Duration,
}

impl Drop for Canary {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
