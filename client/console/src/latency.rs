//! Latency histograms and rates, for the reports of benchmarks.

use crate::table::{Table, or_dash};
use crate::units::{format_count, format_latency};
use hdrhistogram::Histogram;
use serde_json::{Map, Value};
use std::iter::Sum;
use std::time::Duration;

/// The largest recordable latency: one hour. Values are recorded with three significant digits.
const MAX_LATENCY_NS: u64 = 3_600_000_000_000;
/// The reported percentiles, with their column titles and JSON keys.
const PERCENTILES: [(f64, &str, &str); 4] = [
    (50.0, "P50", "p50"),
    (90.0, "P90", "p90"),
    (99.0, "P99", "p99"),
    (99.9, "P99.9", "p99_9"),
];

/// A latency histogram.
#[derive(Debug, Clone)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Latencies(
            Histogram::new_with_bounds(1, MAX_LATENCY_NS, 3).expect("histogram bounds are valid"),
        )
    }
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        self.0
            .saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns the latency at a percentile between 0 and 100.
    pub fn percentile(&self, percentile: f64) -> Duration {
        Duration::from_nanos(self.0.value_at_percentile(percentile).min(self.0.max()))
    }

    /// Returns the percentiles and the maximum as table cells, or `-` if the histogram is empty.
    pub fn cells(&self) -> [String; 5] {
        let [p50, p90, p99, p99_9] =
            PERCENTILES.map(|(percentile, ..)| self.percentile(percentile));
        [p50, p90, p99, p99_9, self.max()].map(|latency| match self.count() {
            0 => "-".to_owned(),
            _ => format_latency(latency),
        })
    }

    /// Returns the percentiles and the maximum in microseconds, as JSON fields.
    pub fn json(&self) -> Map<String, Value> {
        let percentiles =
            PERCENTILES.map(|(percentile, _, key)| (key, self.percentile(percentile)));
        let to_micros = |latency: Duration| round(latency.as_nanos() as f64 / 1e3, 1).into();
        percentiles
            .into_iter()
            .chain([("max", self.max())])
            .map(|(key, latency)| (key.to_owned(), to_micros(latency)))
            .collect()
    }

    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.0.max())
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the recorded latencies in ascending order, each with its cumulative sample count.
    pub fn cumulative_counts(&self) -> impl Iterator<Item = (Duration, u64)> + '_ {
        self.0.iter_recorded().scan(0, |sum, step| {
            *sum += step.count_at_value();
            Some((Duration::from_nanos(step.value_iterated_to()), *sum))
        })
    }
}

impl<'a> Sum<&'a Latencies> for Latencies {
    fn sum<I: Iterator<Item = &'a Latencies>>(parts: I) -> Self {
        let mut sum = Latencies::default();
        for part in parts {
            sum.0.add(&part.0).expect("histograms have the same bounds");
        }
        sum
    }
}

/// Returns the rate per second, or `None` if `time` is zero.
pub fn per_second(count: u64, time: Duration) -> Option<f64> {
    (!time.is_zero()).then(|| count as f64 / time.as_secs_f64())
}

/// Formats the rate per second as a table cell.
pub fn format_rate(count: u64, time: Duration) -> String {
    or_dash(per_second(count, time).map(|rate| format_count(rate.round() as u64)))
}

/// Adds columns for the percentiles and the maximum of each row's `latencies`.
pub fn latency_columns<T>(
    mut table: Table<'_, T>,
    latencies: fn(&T) -> &Latencies,
) -> Table<'_, T> {
    let titles = PERCENTILES.iter().map(|(_, title, _)| *title);
    for (index, title) in titles.chain(["MAX"]).enumerate() {
        table = table.right(title, |row| latencies(row).cells()[index].clone());
    }
    table
}

/// Rounds `value` to `digits` decimal places.
pub fn round(value: f64, digits: i32) -> f64 {
    let scale = 10f64.powi(digits);
    (value * scale).round() / scale
}
