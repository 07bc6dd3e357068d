//! Aggregates samples into medians and ratios, and renders them as a table or as JSON.

use crate::peers::{Peer, Role};
use crate::scenarios::{Row, Sample, Scenario, Unit};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The version of the JSON format.
const FORMAT_VERSION: u32 = 2;

/// The utilization at which a core counts as saturated.
const SATURATED: f64 = 0.95;

/// The background load above which the report warns that the results are unreliable.
const MAX_BACKGROUND_LOAD: f64 = 0.03;

/// The outcome of one run.
pub(crate) enum Outcome {
    Measured(Vec<Sample>),
    /// The server or its protocol does not support the scenario.
    Unsupported,
    Failed(String),
}

/// The environment and parameters of an invocation.
#[derive(Serialize)]
pub(crate) struct RunInfo {
    format_version: u32,
    command: String,
    kernel: String,
    cpu: String,
    /// The fraction of the two cores that unrelated processes used.
    pub background_load: f64,
    rounds: u32,
    seconds: f64,
    versions: BTreeMap<&'static str, String>,
    /// The servers that could not be measured, each with the reason.
    missing: Vec<String>,
}

/// All results of one invocation.
pub(crate) struct Report {
    pub run_info: RunInfo,
    pub rows: Vec<&'static Row>,
    pub peers: Vec<&'static Peer>,
    /// Keyed by the row's key and the server's key.
    entries: BTreeMap<(&'static str, &'static str), Entry>,
}

/// The runs of one server for one row.
#[derive(Default)]
pub(crate) struct Entry {
    samples: Vec<Sample>,
    failures: Vec<String>,
}

/// Medians of the runs of one server for one row.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Median {
    pub value: f64,
    pub cpu_us: Option<f64>,
    /// In a cluster, the CPU microseconds per operation on the publishers' server and on the
    /// subscribers' server.
    pub cpu_us_per_server: Option<[f64; 2]>,
    /// The utilization of the load generator's core.
    pub generator_utilization: f64,
    /// The utilization of the server's core.
    pub server_utilization: f64,
}

/// Ratios to the best competitor and to the minimal relay, which approximates the kernel's limit.
/// Values above 1 are better.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Ratios {
    pub value_to_best_peer: Option<f64>,
    pub value_to_relay: Option<f64>,
    pub cpu_to_best_peer: Option<f64>,
    pub cpu_to_relay: Option<f64>,
}

impl RunInfo {
    pub(crate) fn collect(
        rounds: u32,
        seconds: f64,
        versions: BTreeMap<&'static str, String>,
        missing: Vec<String>,
    ) -> RunInfo {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let info = read("/proc/cpuinfo");
        let cpu = info
            .lines()
            .find_map(|l| l.strip_prefix("model name"))
            .unwrap_or_default();
        let arguments: Vec<_> = std::env::args()
            .skip(1)
            .filter(|a| a != "--bench")
            .collect();
        RunInfo {
            format_version: FORMAT_VERSION,
            command: format!(
                "cargo bench -p hubbub-tests --bench peers -- {}",
                arguments.join(" ")
            ),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            cpu: cpu.trim_start_matches([' ', '\t', ':']).to_owned(),
            background_load: 0.0,
            rounds,
            seconds,
            versions,
            missing,
        }
    }
}

impl Entry {
    /// Returns the median CPU time of server `index` of a cluster.
    fn server_cpu(&self, index: usize) -> Option<f64> {
        median(
            self.samples
                .iter()
                .filter_map(|s| Some(s.cpu_us_per_server?[index]))
                .collect(),
        )
    }

    pub(crate) fn median(&self) -> Option<Median> {
        let median_of = |f: &dyn Fn(&Sample) -> f64| median(self.samples.iter().map(f).collect());
        Some(Median {
            value: median_of(&|s| s.value)?,
            cpu_us: median(self.samples.iter().filter_map(|s| s.cpu_us).collect()),
            cpu_us_per_server: self
                .server_cpu(0)
                .zip(self.server_cpu(1))
                .map(|(a, b)| [a, b]),
            generator_utilization: median_of(&|s| s.generator_utilization)?,
            server_utilization: median_of(&|s| s.server_utilization)?,
        })
    }
}

impl Report {
    pub(crate) fn new(
        run_info: RunInfo,
        scenarios: &[&'static Scenario],
        peers: &[&'static Peer],
    ) -> Report {
        let rows = scenarios
            .iter()
            .flat_map(|scenario| scenario.rows)
            .collect();
        Report {
            run_info,
            rows,
            peers: peers.to_vec(),
            entries: BTreeMap::new(),
        }
    }

    /// Records the outcome of one run.
    pub(crate) fn add(&mut self, scenario: &Scenario, peer: &Peer, outcome: Outcome) {
        for (n, row) in scenario.rows.iter().enumerate() {
            let entry = self.entries.entry((row.key, peer.key)).or_default();
            match &outcome {
                Outcome::Measured(samples) => entry.samples.push(samples[n]),
                Outcome::Failed(error) => entry.failures.push(error.clone()),
                Outcome::Unsupported => {}
            }
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.entries
            .values()
            .any(|entry| !entry.failures.is_empty())
    }

    /// Returns the medians of one server for one row.
    pub(crate) fn median(&self, row: &str, peer: &Peer) -> Option<Median> {
        self.entries
            .iter()
            .find(|((r, p), _)| *r == row && *p == peer.key)?
            .1
            .median()
    }

    /// Renders the report as a text table.
    pub(crate) fn table(&self) -> String {
        let m = &self.run_info;
        let mut out = String::new();
        let rounds = if m.rounds == 1 {
            "1 round".into()
        } else {
            format!("medians of {} rounds", m.rounds)
        };
        let _ = writeln!(
            out,
            "{rounds} of {} s; {}, Linux {}; server on core 0, load on core 1; 128 B payloads \
             unless noted\n",
            m.seconds, m.cpu, m.kernel
        );
        if m.background_load > MAX_BACKGROUND_LOAD {
            let _ = writeln!(
                out,
                "Warning: other processes used {:.0} % of the two cores. \
                 Rates and latencies are unreliable; CPU times are less affected.\n",
                m.background_load * 100.0
            );
        }

        for row in &self.rows {
            let cpu = if row.per.is_empty() {
                String::new()
            } else {
                format!("µs CPU/{}", row.per)
            };
            let _ = writeln!(
                out,
                "{:<46}{:>14}{:>18}{:>12}{:>9}{:>12}{:>9}",
                row.title, "", cpu, "× best peer", "× relay", "CPU: × best", "× relay"
            );
            for peer in &self.peers {
                self.write_line(row, peer, &mut out);
            }
            out.push('\n');
        }

        out.push_str(
            "×: ratio to the best other server, or to a minimal relay; above 1 is better.\n\
             *: limited by the load generator, not by the server; compare CPU time instead.\n\
             a + b: µs on the publishers' server and on the subscribers' server.\n",
        );
        if self
            .peers
            .iter()
            .any(|peer| peer.role == Role::WeakerDurability)
        {
            out.push_str(
                "deferred sync: acknowledges before the message is on disk, \
                 so a power failure can lose it; excluded from the ratios.\n",
            );
        }

        for line in &m.missing {
            let _ = writeln!(out, "missing: {line}");
        }
        for ((row, peer), entry) in &self.entries {
            for error in &entry.failures {
                let _ = writeln!(out, "failed: {row} {peer}: {error}");
            }
        }
        out
    }

    fn write_line(&self, row: &Row, peer: &Peer, out: &mut String) {
        let Some(median) = self.median(row.key, peer) else {
            if self
                .entries
                .get(&(row.key, peer.key))
                .is_some_and(|entry| !entry.failures.is_empty())
            {
                let _ = writeln!(out, "  {:<44}{:>14}", peer.title, "failed");
            }
            return;
        };

        let _ = write!(out, "  {:<44}", peer.title);
        let ratios = self.ratios(row, &median);
        let format_ratio =
            |ratio: Option<f64>| ratio.map(|r| format!("{r:.2}")).unwrap_or_default();
        let is_load_limited = row.unit == Unit::Rate
            && median.generator_utilization >= SATURATED
            && median.server_utilization < SATURATED;
        let line = format!(
            "{:>14}{}{:>17}{:>12}{:>9}{:>12}{:>9}",
            format_value(median.value, row.unit),
            if is_load_limited { '*' } else { ' ' },
            median
                .cpu_us
                .map(|us| format!("{us:.3}"))
                .unwrap_or_default(),
            format_ratio(ratios.value_to_best_peer),
            format_ratio(ratios.value_to_relay),
            format_ratio(ratios.cpu_to_best_peer),
            format_ratio(ratios.cpu_to_relay),
        );
        let sides = median
            .cpu_us_per_server
            .map(|[a, b]| format!("  {a:.3} + {b:.3}"))
            .unwrap_or_default();
        let _ = writeln!(out, "{}{sides}", line.trim_end());
    }

    /// Compares one server's medians with the competitors and the kernel limit.
    pub(crate) fn ratios(&self, row: &Row, own: &Median) -> Ratios {
        let medians_of = |role: Role| -> Vec<Median> {
            self.peers
                .iter()
                .filter(|p| p.role == role)
                .filter_map(|p| self.median(row.key, p))
                .collect()
        };
        let advantage = |own: f64, other: f64| {
            if row.unit == Unit::Rate {
                own / other
            } else {
                other / own
            }
        };
        let worst = |ratios: Vec<f64>| {
            ratios
                .into_iter()
                .min_by(f64::total_cmp)
                .filter(|r| r.is_finite())
        };
        let value = |others: &[Median]| {
            worst(
                others
                    .iter()
                    .map(|o| advantage(own.value, o.value))
                    .collect(),
            )
        };
        let cpu = |others: &[Median]| {
            worst(
                others
                    .iter()
                    .filter_map(|o| Some(o.cpu_us? / own.cpu_us.filter(|us| *us > 0.0)?))
                    .collect(),
            )
        };
        let (competitors, kernel) = (medians_of(Role::Competitor), medians_of(Role::Kernel));
        Ratios {
            value_to_best_peer: value(&competitors),
            value_to_relay: value(&kernel),
            cpu_to_best_peer: cpu(&competitors),
            cpu_to_relay: cpu(&kernel),
        }
    }

    /// Renders the report as JSON.
    pub(crate) fn json(&self) -> serde_json::Result<String> {
        let rows: Vec<_> = self.rows.iter().map(|row| self.json_row(row)).collect();
        let report = serde_json::json!({ "run": self.run_info, "rows": rows });
        serde_json::to_string_pretty(&report)
    }

    fn json_row(&self, row: &Row) -> serde_json::Value {
        let results: Vec<_> = self
            .peers
            .iter()
            .map(|peer| {
                let entry = self.entries.get(&(row.key, peer.key));
                let median = self.median(row.key, peer);
                let samples: Vec<_> = entry.iter().flat_map(|e| &e.samples).collect();
                serde_json::json!({
                    "peer": peer.key,
                    "median": median,
                    "ratios": median.map(|m| self.ratios(row, &m)),
                    "values": samples.iter().map(|s| s.value).collect::<Vec<_>>(),
                    "cpu_us": samples.iter().map(|s| s.cpu_us).collect::<Vec<_>>(),
                    "cpu_us_per_server":
                        samples.iter().map(|s| s.cpu_us_per_server).collect::<Vec<_>>(),
                    "failures": entry.map(|e| e.failures.clone()).unwrap_or_default(),
                })
            })
            .collect();
        let unit = match row.unit {
            Unit::Rate => "1/s",
            Unit::Micros => "us",
            Unit::Millis => "ms",
            Unit::Kib => "KiB",
        };
        serde_json::json!({
            "row": row.key,
            "title": row.title,
            "unit": unit,
            "better": if row.unit == Unit::Rate { "more" } else { "less" },
            "cpu_per": row.per,
            "results": results,
        })
    }
}

/// Returns the median, or `None` if `values` is empty.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

fn format_value(value: f64, unit: Unit) -> String {
    match unit {
        Unit::Rate if value >= 1e6 => format!("{:.2} M/s", value / 1e6),
        Unit::Rate if value >= 1e3 => format!("{:.1} k/s", value / 1e3),
        Unit::Rate => format!("{value:.0} /s"),
        Unit::Micros => format!("{value:.0} µs"),
        Unit::Millis => format!("{value:.1} ms"),
        Unit::Kib => format!("{value:.2} KiB"),
    }
}
