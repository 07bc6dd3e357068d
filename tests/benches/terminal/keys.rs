//! Measures how long a keystroke takes to appear on the screen, both when idle and while the open
//! channel is flooded with messages.

use crate::baseline::Baseline;
use crate::publisher::{Flood, wait_subscribed};
use crate::table::Table;
use crate::{Options, Pauses, TIMEOUT, find_text, millis};
use anyhow::{Context, Result};
use hubbub_tests::{Hub, Terminal};
use std::time::{Duration, Instant};

/// The text that is typed, one key at a time.
const DRAFT: &str = "qwjkzxvbfypq";
/// The number of keys typed before timing starts. The prefix must be long enough not to occur
/// elsewhere on the screen.
const PREFIX_LEN: usize = 3;
/// The longest pause between two keys.
const MAX_GAP: Duration = Duration::from_millis(60);

pub(crate) fn measure(options: &Options, hub: &Hub, table: &mut Table) -> Result<()> {
    let terminal = options.terminal(hub);
    wait_subscribed(hub);
    let mut baseline = Baseline::start()?;
    type_keys(options, &terminal, &mut baseline, "keys: idle", table)?;
    let flood = Flood::start(hub, options.rate)?;
    let title = format!("keys: at {} messages per second", options.rate);
    type_keys(options, &terminal, &mut baseline, &title, table)?;
    table.add("keys: actual messages per second", "", flood.stop()?.rate());
    Ok(())
}

fn type_keys(
    options: &Options,
    terminal: &Terminal,
    baseline: &mut Baseline,
    title: &str,
    table: &mut Table,
) -> Result<()> {
    let mut pauses = Pauses::new(options.samples);
    let failure =
        |expected: &str| format!("{title}: {expected:?}:\n{}", terminal.bordered_screen());
    let baseline_title = format!("{title}: cat baseline");
    let mut typed = 0;
    while typed < options.samples {
        terminal.type_text(&DRAFT[..PREFIX_LEN]);
        let prefix_shown = |screen: &vt100::Screen| find_text(screen, &DRAFT[..PREFIX_LEN]);
        terminal
            .wait_for_within(TIMEOUT, prefix_shown)
            .with_context(|| failure(&DRAFT[..PREFIX_LEN]))?;
        for end in PREFIX_LEN + 1..=DRAFT.len() {
            pauses.pause(MAX_GAP);
            let draft = &DRAFT[..end];
            let pressed_at = Instant::now();
            terminal.type_text(&DRAFT[end - 1..end]);
            terminal
                .wait_for_within(TIMEOUT, |screen| find_text(screen, draft))
                .with_context(|| failure(draft))?;
            table.add(title, "ms", millis(pressed_at.elapsed()));
            table.add(&baseline_title, "ms", millis(baseline.sample()?));
            typed += 1;
        }
        terminal.type_text(&"\u{7f}".repeat(DRAFT.len()));
        let cleared = |screen: &vt100::Screen| match find_text(screen, &DRAFT[..PREFIX_LEN]) {
            Some(()) => None,
            None => Some(()),
        };
        terminal
            .wait_for_within(TIMEOUT, cleared)
            .with_context(|| failure("draft was not cleared"))?;
    }
    Ok(())
}
