//! A healthy client that shares the hub with an attack. It publishes steadily, receives its own messages, and
//! records losses and [stalls](crate::process::Process::stall).

use crate::hub::Hub;
use hubbub_shared::Encoding;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Messages per second.
const MESSAGES_PER_SECOND: u32 = 20;
/// The longest stall of a message. On a quiet machine the worst attack costs half a second in a debug
/// build, and a tenth of that in a release build.
const MAX_STALL: Duration = Duration::from_secs(5);

/// A running canary.
pub struct Canary {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Duration>>>,
}

impl Canary {
    /// Connects two clients, and starts to send messages from one to the other.
    pub fn start(hub: &Hub) -> Canary {
        let mut subscriber = hub.client(Encoding::Json);
        let mut publisher = hub.client(Encoding::Json);
        subscriber.call("subscribe canary.song").ok();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let process = hub.process();
        let run = move || {
            let mut stalls = Vec::new();
            // Send at least one message, however short the attack was.
            while stalls.is_empty() || !stopped.load(Ordering::Relaxed) {
                let started = Instant::now();
                let stall = process.stall(|| {
                    publisher.call("publish canary.song tweet").ok();
                    assert_eq!(subscriber.event().get("seq"), stalls.len() as u64 + 1, "a message was lost");
                });
                stalls.push(stall);
                std::thread::park_timeout((Duration::from_secs(1) / MESSAGES_PER_SECOND).saturating_sub(started.elapsed()));
            }
            subscriber.assert_no_events();
            stalls
        };
        Canary { stop, thread: Some(std::thread::spawn(run)) }
    }

    /// Stops the canary, and checks that it lost no message and never waited long.
    pub fn assert_healthy(mut self) -> CanaryReport {
        let mut stalls = self.stop_and_join().unwrap_or_else(|_| panic!("the canary failed"));
        stalls.sort_unstable();
        let max_stall = *stalls.last().expect("at least one message was sent");
        assert!(max_stall < MAX_STALL, "a message waited for {max_stall:?} of the hub's CPU time");
        CanaryReport { messages: stalls.len(), max_stall }
    }

    fn stop_and_join(&mut self) -> std::thread::Result<Vec<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map_or(Ok(Vec::new()), |handle| {
            handle.thread().unpark();
            handle.join()
        })
    }
}

/// The results of a canary.
#[derive(Debug)]
pub struct CanaryReport {
    /// Messages delivered.
    pub messages: usize,
    /// The longest stall.
    pub max_stall: Duration,
}

impl Drop for Canary {
    fn drop(&mut self) {
        let _ = self.stop_and_join();
    }
}
