//! Measures the time from launch until the screen shows the server and the channel.

use crate::table::Table;
use crate::{CHANNEL, Options, SERVER, TIMEOUT, find_text, millis};
use anyhow::{Context, Result};
use hubbub_tests::Hub;
use std::time::Instant;

const STARTS_PER_ROUND: usize = 20;

pub(crate) fn measure(options: &Options, hub: &Hub, table: &mut Table) -> Result<()> {
    for _ in 0..STARTS_PER_ROUND {
        let started = Instant::now();
        let terminal = options.terminal(hub);
        terminal
            .wait_for_within(TIMEOUT, |screen| {
                find_text(screen, SERVER).and(find_text(screen, CHANNEL))
            })
            .with_context(|| {
                format!(
                    "server and channel did not appear:\n{}",
                    terminal.bordered_screen()
                )
            })?;
        table.add(
            "start: exec to first complete frame",
            "ms",
            millis(started.elapsed()),
        );
    }
    Ok(())
}
