//! Measures the terminal UI under a message flood: its output rate, its CPU and memory use, and how
//! long the last message takes to appear.

use crate::publisher::{Flood, wait_subscribed};
use crate::table::Table;
use crate::{Options, TIMEOUT, find_text, millis};
use anyhow::{Context, Result, ensure};
use hubbub_tests::Hub;
use std::time::{Duration, Instant};

/// The time after which memory use should be stable.
const WARM_UP: Duration = Duration::from_secs(2);
const MIB: f64 = (1u64 << 20) as f64;

pub(crate) fn measure(options: &Options, hub: &Hub, table: &mut Table) -> Result<()> {
    let terminal = options.terminal(hub);
    wait_subscribed(hub);
    let process = terminal.process();
    let output_counters = || {
        terminal.wait_for_view(TIMEOUT, |view| {
            Some((view.bytes_written(), view.updates(), view.bursts()))
        })
    };

    let idle_rss = process.rss();
    let cpu_before = process.cpu_time();
    let (bytes_before, updates_before, bursts_before) = output_counters().unwrap_or_default();
    let started = Instant::now();
    let flood = Flood::start(hub, options.rate)?;
    std::thread::sleep(WARM_UP);
    let warm_rss = process.rss();
    std::thread::sleep(Duration::from_secs(options.seconds).saturating_sub(started.elapsed()));

    let cpu_used = process.cpu_time() - cpu_before;
    let (bytes_after, updates_after, bursts_after) = output_counters().unwrap_or_default();
    let seconds = started.elapsed().as_secs_f64();
    let final_rss = process.rss();

    let stats = flood.stop()?;
    let marker = stats.last_marker();
    let shown = terminal.wait_for_within(TIMEOUT, |screen| find_text(screen, &marker));
    let lag = stats.ended_at.elapsed();
    ensure!(
        terminal.is_running(),
        "hubbub exited:\n{}",
        terminal.bordered_screen()
    );
    shown.with_context(|| {
        format!(
            "the last message {marker} was never shown:\n{}",
            terminal.bordered_screen()
        )
    })?;

    let per_second = |count: u64| count as f64 / seconds;
    table.add("flood: actual messages per second", "", stats.rate());
    table.add(
        "flood: synchronized screen updates per second",
        "",
        per_second(updates_after - updates_before),
    );
    table.add(
        "flood: output bursts per second, at least 1 ms apart",
        "",
        per_second(bursts_after - bursts_before),
    );
    table.add(
        "flood: terminal output",
        "KiB/s",
        per_second(bytes_after - bytes_before) / 1024.0,
    );
    table.add(
        "flood: CPU usage, all threads",
        "%",
        cpu_used.as_secs_f64() / seconds * 100.0,
    );
    table.add("flood: initial memory", "MiB", idle_rss as f64 / MIB);
    table.add("flood: peak memory", "MiB", process.peak_rss() as f64 / MIB);
    table.add(
        "flood: memory growth after the first 2 s",
        "MiB",
        (final_rss as f64 - warm_rss as f64) / MIB,
    );
    table.add(
        "flood: slow-consumer disconnects",
        "times",
        hub.stat("slow_consumers") as f64,
    );
    table.add(
        "flood: display latency of the last message",
        "ms",
        millis(lag),
    );
    Ok(())
}
