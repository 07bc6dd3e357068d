//! Helpers shared by the benchmarks.

use super::stamp;
use hubbub_client::Client;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use std::time::Duration;

/// The default of `--timeout` for benchmarks.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of clients in each role, such as publishers or subscribers. A larger value is
/// likely a typo.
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

/// Connects a benchmark client. With `--name`, appends the client's role and number to that name,
/// as in `bob-pub1`.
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
