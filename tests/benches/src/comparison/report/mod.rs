//! The results of one invocation: samples, their medians, and the ratios between servers.
//!
//! A [`Report`] is also the format of the `--json` file, so it holds everything that is rendered.

mod chart;
mod page;
mod targets;
#[cfg(test)]
mod tests;
mod text;
mod verdict;

pub(crate) use page::{check_page, write_page};
pub(crate) use text::text;

use crate::comparison::scenarios::{Row, Sample, Scenario, Unit};
use crate::peers::{Peer, Role};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The version of the JSON format.
const FORMAT_VERSION: u32 = 3;

/// The utilization at which a core counts as saturated.
const SATURATED: f64 = 0.95;

/// The background load above which the report warns that the results are unreliable.
const MAX_BACKGROUND_LOAD: f64 = 0.03;

/// All results of one invocation.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    pub run: RunInfo,
    pub rows: Vec<RowResults>,
}

/// The environment and parameters of an invocation.
#[derive(Serialize, Deserialize)]
pub(crate) struct RunInfo {
    format_version: u32,
    /// The day on which the invocation started, as `YYYY-MM-DD`.
    date: String,
    kernel: String,
    cpu: String,
    rounds: u32,
    /// The value of `--seconds`.
    seconds: f64,
    /// The duration of all rounds together.
    pub elapsed_seconds: u64,
    /// The fraction of the two cores that unrelated processes used.
    pub background_load: f64,
    /// The version of each program.
    pub versions: BTreeMap<String, String>,
    /// The servers that could not be measured, each with the reason.
    pub missing: Vec<String>,
}

/// The results of all servers for one row.
#[derive(Serialize, Deserialize)]
pub(crate) struct RowResults {
    #[serde(flatten)]
    pub row: Row,
    pub results: Vec<Entry>,
}

/// The runs of one server for one row.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The server's key.
    pub peer: String,
    pub title: String,
    role: Role,
    /// The median of each field of `samples`, or `None` if every run failed.
    pub median: Option<Sample>,
    samples: Vec<Sample>,
    failures: Vec<String>,
}

/// The quantity that a ratio compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The row's value: a rate, a time or an amount of memory.
    Value,
    /// The CPU time per operation.
    Cpu,
}

/// The roles of the servers that the hub is compared with.
pub(crate) const COMPETITORS: &[Role] = &[Role::Competitor];

/// The roles that show what the kernel or the database alone can do.
pub(crate) const LIMITS: &[Role] = &[Role::Kernel, Role::Database];

impl RunInfo {
    pub(crate) fn collect(rounds: u32, seconds: f64) -> RunInfo {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let info = read("/proc/cpuinfo");
        let cpu = info
            .lines()
            .find_map(|l| l.strip_prefix("model name"))
            .unwrap_or_default();
        let mut date = humantime::format_rfc3339(SystemTime::now()).to_string();
        date.truncate("YYYY-MM-DD".len());

        RunInfo {
            format_version: FORMAT_VERSION,
            date,
            kernel: crate::server::version_number(&read("/proc/sys/kernel/osrelease")).to_owned(),
            cpu: cpu.trim_start_matches([' ', '\t', ':']).to_owned(),
            rounds,
            seconds,
            elapsed_seconds: 0,
            background_load: 0.0,
            versions: BTreeMap::new(),
            missing: Vec::new(),
        }
    }

    /// Describes the repetitions, as in "medians of 3 rounds of 1.5 s".
    fn describe_rounds(&self) -> String {
        match self.rounds {
            1 => format!("a single round of {} s", self.seconds),
            rounds => format!("medians of {rounds} rounds of {} s", self.seconds),
        }
    }

    /// Returns a warning if other processes disturbed the measurements.
    fn load_warning(&self) -> Option<String> {
        (self.background_load > MAX_BACKGROUND_LOAD).then(|| {
            format!(
                "Other processes used {:.0} % of the two cores, so rates and latencies are \
                 unreliable.",
                self.background_load * 100.0
            )
        })
    }
}

impl Report {
    pub(crate) fn new(run: RunInfo) -> Report {
        Report {
            run,
            rows: Vec::new(),
        }
    }

    /// Parses the contents of a `--json` file.
    ///
    /// # Errors
    ///
    /// Fails if the file is malformed or has another format version.
    pub(crate) fn from_json(text: &str) -> Result<Report> {
        let json: serde_json::Value = serde_json::from_str(text)?;
        let version = &json["run"]["format_version"];
        ensure!(
            *version == FORMAT_VERSION,
            "expected format version {FORMAT_VERSION}, found {version}"
        );
        Ok(serde_json::from_value(json)?)
    }

    /// Records the outcome of one run: a sample for each of the scenario's rows, or an error.
    pub(crate) fn add(&mut self, scenario: &Scenario, peer: &Peer, outcome: &Result<Vec<Sample>>) {
        for (n, row) in scenario.rows().into_iter().enumerate() {
            let position = self.rows.iter().position(|known| known.row.key == row.key);
            let position = position.unwrap_or_else(|| {
                let results = Vec::new();
                self.rows.push(RowResults { row, results });
                self.rows.len() - 1
            });

            let entry = self.rows[position].entry_mut(peer);
            match outcome {
                Ok(samples) => entry.add(samples[n]),
                Err(error) => entry.failures.push(format!("{error:#}")),
            }
        }
    }

    /// Returns the rows of each suite.
    fn suites(&self) -> impl Iterator<Item = &[RowResults]> {
        self.rows.chunk_by(|a, b| a.row.suite == b.row.suite)
    }

    pub(crate) fn has_failures(&self) -> bool {
        let mut entries = self.rows.iter().flat_map(|row| &row.results);
        entries.any(|entry| !entry.failures.is_empty())
    }
}

impl RowResults {
    /// Returns the results of the server with the key `peer`, if it took part.
    fn entry(&self, peer: &str) -> Option<&Entry> {
        self.results.iter().find(|entry| entry.peer == peer)
    }

    /// Returns the best of the servers with one of `roles`, and how many times better `own` is.
    pub(crate) fn ratio(
        &self,
        own: &Entry,
        metric: Metric,
        roles: &[Role],
    ) -> Option<(f64, &Entry)> {
        self.ratio_among(own, metric, |other| roles.contains(&other.role))
    }

    /// Like [`RowResults::ratio`], for the servers that `is_compared` selects.
    fn ratio_among(
        &self,
        own: &Entry,
        metric: Metric,
        is_compared: impl Fn(&Entry) -> bool,
    ) -> Option<(f64, &Entry)> {
        let own = own.figure(metric)?;
        let is_higher_better = metric == Metric::Value && self.row.unit == Unit::Rate;
        let others = self.results.iter().filter(|other| is_compared(other));
        others
            .filter_map(|entry| {
                let other = entry.figure(metric)?;
                Some((
                    if is_higher_better {
                        own / other
                    } else {
                        other / own
                    },
                    entry,
                ))
            })
            .filter(|(ratio, _)| ratio.is_normal())
            .min_by(|a, b| a.0.total_cmp(&b.0))
    }

    /// Returns `true` if the hub is measured against the database's limit instead of a server.
    fn has_database_limit(&self) -> bool {
        let mut entries = self.results.iter();
        entries.any(|entry| entry.role == Role::Database)
    }

    /// Returns `true` if the server's rate was limited by the load generator instead of the server.
    fn is_load_limited(&self, entry: &Entry) -> bool {
        self.row.unit == Unit::Rate
            && entry.median.is_some_and(|median| {
                median.generator_utilization >= SATURATED && median.server_utilization < SATURATED
            })
    }

    fn entry_mut(&mut self, peer: &Peer) -> &mut Entry {
        let position = self.results.iter().position(|entry| entry.peer == peer.key);
        let position = position.unwrap_or_else(|| {
            self.results.push(Entry {
                peer: peer.key.to_owned(),
                title: peer.title.to_owned(),
                role: peer.role,
                median: None,
                samples: Vec::new(),
                failures: Vec::new(),
            });
            self.results.len() - 1
        });
        &mut self.results[position]
    }
}

impl Entry {
    fn add(&mut self, sample: Sample) {
        self.samples.push(sample);
        let median_of = |field: &dyn Fn(&Sample) -> Option<f64>| {
            median(self.samples.iter().filter_map(field).collect())
        };
        let server_cpu = |index: usize| median_of(&|s| Some(s.cpu_us_per_server?[index]));
        self.median = Some(Sample {
            value: median_of(&|s| Some(s.value)).unwrap_or_default(),
            cpu_us: median_of(&|s| s.cpu_us),
            cpu_us_per_server: server_cpu(0).zip(server_cpu(1)).map(Into::into),
            generator_utilization: median_of(&|s| Some(s.generator_utilization))
                .unwrap_or_default(),
            server_utilization: median_of(&|s| Some(s.server_utilization)).unwrap_or_default(),
        });
    }

    /// Returns the median of `metric`, if it was measured.
    fn figure(&self, metric: Metric) -> Option<f64> {
        match metric {
            Metric::Value => Some(self.median?.value),
            Metric::Cpu => self.median?.cpu_us,
        }
    }
}

/// Returns the median, or `None` if `values` is empty.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

/// Formats a value with three significant digits and its unit.
fn format_value(value: f64, unit: Unit) -> String {
    let (value, unit) = match unit {
        Unit::Rate if value >= 1e6 => (value / 1e6, "M/s"),
        Unit::Rate if value >= 1e3 => (value / 1e3, "k/s"),
        Unit::Rate => (value, "/s"),
        Unit::Micros if value >= 1e3 => (value / 1e3, "ms"),
        Unit::Micros => (value, "µs"),
        Unit::Millis if value >= 1e3 => (value / 1e3, "s"),
        Unit::Millis => (value, "ms"),
        Unit::Kib => (value, "KiB"),
    };
    format!("{} {unit}", format_number(value))
}

/// Formats a number with three significant digits, but at most three decimals.
fn format_number(value: f64) -> String {
    let decimals = [1.0, 10.0, 100.0]
        .iter()
        .filter(|limit| value < **limit)
        .count();
    format!("{value:.decimals$}")
}

fn format_ratio(ratio: f64) -> String {
    match ratio {
        ..0.1 => format!("{ratio:.3}"),
        0.1..10.0 => format!("{ratio:.2}"),
        _ => format!("{ratio:.0}"),
    }
}
