//! A pair of well-behaved clients that monitors the hub while a test attacks it.
//!
//! The canary publishes at a steady rate, and checks that no message is lost or stalled. A
//! [stall](crate::process::Process::measure_stall) is the CPU time that the hub uses while a
//! message is in flight.

use crate::hub::Hub;
use hubbub_shared::Encoding;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const MESSAGES_PER_SECOND: u32 = 20;
/// The longest acceptable stall. On an idle machine, the worst attack stalls a message for 500 ms
/// in a debug build and 50 ms in a release build.
const MAX_STALL: Duration = Duration::from_secs(5);

/// A publisher and a subscriber running on a background thread.
pub struct Canary {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Duration>>>,
}

impl Canary {
    /// Connects both clients and starts publishing.
    pub fn start(hub: &Hub) -> Canary {
        let mut subscriber = hub.client(Encoding::Json);
        let mut publisher = hub.client(Encoding::Json);
        subscriber.call("subscribe canary.song").ok();
        // A connection that has made no request may be evicted.
        publisher.call("ping").ok();

        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = stop.clone();
        let process = hub.process();

        let run = move || {
            let mut stalls = Vec::new();
            // Send at least one message, however short the attack was.
            while stalls.is_empty() || !should_stop.load(Ordering::Relaxed) {
                let started = Instant::now();
                let stall = process.measure_stall(|| {
                    publisher.call("publish canary.song tweet").ok();
                    assert_eq!(
                        subscriber.event().get("seq"),
                        stalls.len() as u64 + 1,
                        "a message was lost"
                    );
                });
                stalls.push(stall);
                std::thread::park_timeout(
                    (Duration::from_secs(1) / MESSAGES_PER_SECOND)
                        .saturating_sub(started.elapsed()),
                );
            }
            subscriber.assert_no_events();
            stalls
        };
        Canary {
            stop,
            thread: Some(std::thread::spawn(run)),
        }
    }

    /// Stops the canary and asserts that no message was lost or stalled for too long.
    pub fn assert_healthy(mut self) -> CanaryReport {
        let mut stalls = self
            .stop_and_join()
            .unwrap_or_else(|_| panic!("the canary failed"));
        stalls.sort_unstable();
        let max_stall = *stalls.last().expect("canary sent no messages");
        assert!(
            max_stall < MAX_STALL,
            "a message waited for {max_stall:?} of the hub's CPU time"
        );
        CanaryReport {
            messages: stalls.len(),
            max_stall,
        }
    }

    fn stop_and_join(&mut self) -> std::thread::Result<Vec<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map_or(Ok(Vec::new()), |handle| {
            handle.thread().unpark();
            handle.join()
        })
    }
}

/// Statistics of a finished canary.
#[derive(Debug)]
pub struct CanaryReport {
    /// The number of messages delivered.
    pub messages: usize,
    pub max_stall: Duration,
}

impl Drop for Canary {
    fn drop(&mut self) {
        let _ = self.stop_and_join();
    }
}
