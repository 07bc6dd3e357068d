//! Measures and prints the times of round trips.

use crate::exit::Failure;
use crate::output::Output;
use crate::units::{format_latency, parse_duration, parse_positive};
use async_io::Timer;
use clap::Args;
use hubbub_shared::clock;
use serde_json::Value;
use std::num::NonZeroU64;
use std::time::Duration;

/// Options shared by `hubbub ping` and `hubbub legacy persistent ping`.
#[derive(Debug, Args)]
pub struct PingArgs {
    /// Number of round trips
    #[arg(long, short = 'c', value_name = "N", default_value = "4")]
    #[arg(value_parser = parse_positive::<NonZeroU64>)]
    count: NonZeroU64,
    /// Delay between round trips
    #[arg(long, short = 'i', value_name = "DURATION", default_value = "250ms")]
    #[arg(value_parser = parse_duration)]
    interval: Duration,
}

impl PingArgs {
    /// Prints the time of each round trip, followed by a summary.
    ///
    /// `ping` performs one round trip and returns the responder's display name and the fields for
    /// JSON output.
    pub async fn measure(
        &self,
        json: bool,
        mut ping: impl AsyncFnMut() -> Result<(String, Value), Failure>,
    ) -> Result<(), Failure> {
        let mut out = Output::lock();
        let mut times = Vec::new();
        for n in 1..=self.count.get() {
            let start = clock::now();
            let (responder, mut fields) = ping().await?;
            let time = clock::since(start);

            if json {
                fields["n"] = n.into();
                fields["rtt_us"] = (time.as_micros() as u64).into();
                out.text(&format!("{fields}\n"))?;
            } else {
                out.text(&format!(
                    "pong from {responder}: {}\n",
                    format_latency(time)
                ))?;
            }
            // Show each result immediately.
            out.flush()?;
            times.push(time);
            if n < self.count.get() {
                Timer::after(self.interval).await;
            }
        }

        if !json && times.len() > 1 {
            out.text(&out.style.dim(&summary(times)))?;
            out.text("\n")?;
            out.flush()?;
        }
        Ok(())
    }
}

/// Formats the minimum, median and maximum of `times`, which must not be empty.
fn summary(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let min = times[0];
    let max = times[times.len() - 1];
    // For an even count, the median is the mean of the two middle values.
    let below = times[(times.len() - 1) / 2];
    let above = times[times.len() / 2];
    let median = below + (above - below) / 2;
    format!(
        "{} round trips: min {}, median {}, max {}",
        times.len(),
        format_latency(min),
        format_latency(median),
        format_latency(max)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_min_median_and_max() {
        let times = [3, 1, 2].map(Duration::from_micros).to_vec();
        assert_eq!(
            summary(times),
            "3 round trips: min 1 µs, median 2 µs, max 3 µs"
        );
        let times = [8, 2, 1, 4].map(Duration::from_micros).to_vec();
        assert_eq!(
            summary(times),
            "4 round trips: min 1 µs, median 3 µs, max 8 µs"
        );
    }
}
