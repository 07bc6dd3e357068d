//! Prints results as they are measured, and checks them against their targets.

use hubbub_tests::Backend;
use std::process::ExitCode;
use std::time::Duration;

/// The requirement for a result, in the result's unit.
#[derive(Clone, Copy)]
pub enum Target {
    Above(f64),
    Below(f64),
}

#[derive(Default)]
pub struct Report {
    section: String,
    failures: Vec<String>,
}

impl Report {
    /// Starts a group of results.
    pub fn section(&mut self, backend: Backend, title: &str) {
        self.section = format!("{title} ({backend:?})");
        println!("\n{}", self.section);
    }

    /// Prints a result that has no target.
    pub fn add(&self, title: &str, value: f64, unit: &str) {
        println!("{}", row(title, value, unit).trim_end());
    }

    /// Prints a result, and whether it meets `target`.
    pub fn check(&mut self, title: &str, value: f64, unit: &str, target: Target) {
        let (is_met, requirement) = match target {
            Target::Above(limit) => (value > limit, format!("above {limit}")),
            Target::Below(limit) => (value < limit, format!("below {limit}")),
        };
        let verdict = if is_met { "ok" } else { "FAIL" };
        println!(
            "{}{verdict} (target: {requirement})",
            row(title, value, unit)
        );
        if !is_met {
            self.failures.push(format!("{}: {title}", self.section));
        }
    }

    /// Prints the median, the 99th percentile and the maximum. `p99_target` is in milliseconds.
    pub fn latencies(&mut self, title: &str, samples: &[Duration], p99_target: Option<Target>) {
        let mut samples_ms: Vec<f64> = samples.iter().map(|s| s.as_secs_f64() * 1e3).collect();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|q| quantile(&mut samples_ms, q));
        self.add(&format!("{title}, p50"), p50, "ms");
        match p99_target {
            Some(target) => self.check(&format!("{title}, p99"), p99, "ms", target),
            None => self.add(&format!("{title}, p99"), p99, "ms"),
        }
        self.add(&format!("{title}, max"), max, "ms");
    }

    /// Records that the current section could not be completed.
    pub fn fail(&mut self, error: &anyhow::Error) {
        println!("  FAIL: {error:#}");
        self.failures.push(format!("{}: {error:#}", self.section));
    }

    /// Prints the failures, and returns the benchmark's exit code.
    pub fn finish(self) -> ExitCode {
        if self.failures.is_empty() {
            println!("\nNo target was missed.");
            return ExitCode::SUCCESS;
        }
        println!("\nFailed:\n  {}", self.failures.join("\n  "));
        ExitCode::FAILURE
    }
}

fn row(title: &str, value: f64, unit: &str) -> String {
    let decimals = if value.abs() >= 100.0 || unit.is_empty() {
        0
    } else {
        2
    };
    format!("  {title:<56}{value:>10.decimals$} {unit:<10}")
}

/// Converts bytes to MiB.
pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Sorts `values` and returns the quantile `q`, from 0 to 1. Returns NaN, which meets no target, if
/// there are no values.
pub fn quantile(values: &mut [f64], q: f64) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    let index = ((values.len() as f64 * q) as usize).min(values.len().saturating_sub(1));
    values.get(index).copied().unwrap_or(f64::NAN)
}
