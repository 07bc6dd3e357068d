//! Helpers shared by the benchmarks.

use super::stamp;
use crate::progress::{REFRESH_INTERVAL, StatusArea, bar};
use async_io::Timer;
use futures::{FutureExt, pin_mut, select_biased};
use hubbub_client::Client;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::units::format_count;
use std::future::Future;
use std::time::{Duration, Instant};

/// The default of `--timeout` for benchmarks.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of clients per role. A larger value is likely a typo.
pub(crate) const MAX_CLIENTS: u64 = 10_000;

/// Parses the value of `--size`.
pub(crate) fn parse_size(text: &str) -> Result<usize, String> {
    let size = text
        .parse::<usize>()
        .ok()
        .filter(|size| (stamp::SIZE..1 << 30).contains(size));
    size.ok_or_else(|| {
        format!(
            "must be at least {} bytes, to hold a timestamp and a counter, and less than 1 GiB",
            stamp::SIZE
        )
    })
}

/// Connects a benchmark client. With `--name`, the role and number are appended to the name.
pub(crate) async fn connect(globals: &Globals, role: &str, number: u64) -> Result<Client, Failure> {
    let name = globals
        .name
        .as_ref()
        .map(|name| format!("{name}-{role}{number}"));
    Globals {
        name,
        ..globals.clone()
    }
    .connect(OnDisconnect::Exit)
    .await
}

/// Spawns a task on the multi-threaded executor.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    // The client library uses the same executor.
    async_std::task::spawn(work)
}

/// Awaits `work` while displaying its progress.
pub(crate) async fn with_progress<T>(
    work: impl Future<Output = T>,
    total: u64,
    done: impl Fn() -> u64,
) -> T {
    let mut status = StatusArea::new(true);
    let started = Instant::now();
    let work = work.fuse();
    pin_mut!(work);
    loop {
        select_biased! {
            output = work => {
                status.clear();
                return output;
            }
            _ = FutureExt::fuse(Timer::after(REFRESH_INTERVAL)) => status.draw(&[progress_line(done(), total, started.elapsed())]),
        }
    }
}

/// Sleeps until `deadline`, returning immediately if it has passed.
pub(crate) async fn sleep_until(deadline: Instant) {
    if deadline > Instant::now() {
        Timer::at(deadline).await;
    }
}

fn progress_line(done: u64, total: u64, elapsed: Duration) -> String {
    let (done, total) = (done.min(total), total.max(1));
    let rate = done as f64 / elapsed.as_secs_f64().max(1e-9);
    let bar = bar(done as f64 / total as f64);
    format!(
        "{bar}  {} of {}, {}/s",
        format_count(done),
        format_count(total),
        format_count(rate as u64)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_count_and_rate() {
        let elapsed = Duration::from_secs(2);
        assert_eq!(
            progress_line(0, 4000, elapsed),
            "[........................]   0 %  0 of 4,000, 0/s"
        );
        assert_eq!(
            progress_line(1000, 4000, elapsed),
            "[######..................]  25 %  1,000 of 4,000, 500/s"
        );
        assert!(progress_line(9, 4, elapsed).starts_with("[########################] 100 %"));
        assert!(progress_line(0, 0, Duration::ZERO).contains("0 %"));
    }
}
