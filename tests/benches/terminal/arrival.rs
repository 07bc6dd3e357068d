//! Measures the time from a message's arrival until it appears on the screen, while the user types.
//!
//! A message counts as arrived when a raw socket client receives it. If the hub writes to the
//! terminal client first, the measured latency may be zero.

use crate::baseline::Baseline;
use crate::publisher::{Echo, wait_subscribed};
use crate::table::Table;
use crate::{Options, Pauses, TIMEOUT, find_text, millis};
use anyhow::{Context, Result};
use hubbub_tests::Hub;
use hubbub_tests::terminal::Keyboard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// One frame at 60 Hz.
const TARGET_MS: f64 = 16.0;
/// The longest pause between messages. It spans several frames, and is not a multiple of the frame
/// time.
const MAX_GAP: Duration = Duration::from_millis(90);
/// Approximates human typing speed.
const KEYSTROKE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of characters typed before they are deleted again.
const TEXT_LEN: usize = 30;

pub(crate) fn measure(options: &Options, hub: &Hub, table: &mut Table) -> Result<()> {
    let terminal = options.terminal(hub);
    wait_subscribed(hub);
    let mut echo = Echo::new(hub);
    let mut baseline = Baseline::start()?;
    let mut pauses = Pauses::new(options.samples);
    let done = AtomicBool::new(false);
    let keyboard = terminal.keyboard();

    std::thread::scope(|scope| {
        scope.spawn(|| type_until_done(&keyboard, &done));
        let result = (0..options.samples).try_for_each(|number| {
            pauses.pause(MAX_GAP);
            let text = format!("arrival-{number:06}-");
            // Start watching before publishing, because the terminal may receive the message first.
            let shown = std::thread::scope(|scope| {
                let watcher = scope.spawn(|| {
                    let shown =
                        terminal.wait_for_within(TIMEOUT, |screen| find_text(screen, &text));
                    shown.map(|()| Instant::now())
                });
                let arrived = echo.publish(&text);
                let shown = watcher.join().ok().flatten();
                arrived.map(|arrived| shown.map(|shown| shown.saturating_duration_since(arrived)))
            });
            let latency = shown?.with_context(|| {
                format!("{text} was never shown:\n{}", terminal.bordered_screen())
            })?;
            let title = "arrival: socket to screen, while typing";
            table.add_with_target(title, "ms", millis(latency), TARGET_MS);
            table.add("arrival: cat baseline", "ms", millis(baseline.sample()?));
            Ok(())
        });
        done.store(true, Ordering::Relaxed);
        result
    })
}

/// Repeatedly types some text and deletes it.
fn type_until_done(keyboard: &Keyboard, done: &AtomicBool) {
    for stroke in 0.. {
        let key = if (stroke / TEXT_LEN).is_multiple_of(2) {
            "z"
        } else {
            "\u{7f}"
        };
        if done.load(Ordering::Relaxed) || !keyboard.type_text(key) {
            return;
        }
        std::thread::sleep(KEYSTROKE_INTERVAL);
    }
}
