//! Stores the results, formats them as tables, and checks their growth.

use crate::metric::Metric;
use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::fs;
use std::path::{Path, PathBuf};

/// The factor by which a cost may exceed its complexity, because of noise and CPU caches. A linear
/// cost exceeds it hundreds of times.
const NOISE_ALLOWANCE: f64 = 2.0;
/// The limit for an idle PostgreSQL server, in percent of one core.
const MAX_IDLE_PERCENT: f64 = 1.0;
/// The lines between which [`Results::update_document`] writes the tables.
const BEGIN: &str = "<!-- begin results -->\n";
const END: &str = "<!-- end results -->\n";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Store {
    Sqlite,
    Postgres,
}

impl Store {
    pub(crate) const ALL: [Store; 2] = [Store::Sqlite, Store::Postgres];
}

impl Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Store::Sqlite => "SQLite",
            Store::Postgres => "PostgreSQL",
        })
    }
}

/// The quantity that grows.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Sweep {
    Messages,
    Channels,
}

impl Sweep {
    pub(crate) const ALL: [Sweep; 2] = [Sweep::Messages, Sweep::Channels];
}

impl Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Sweep::Messages => "messages",
            Sweep::Channels => "channels",
        })
    }
}

/// The measurements at one size.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Point {
    pub size: usize,
    pub values: BTreeMap<Metric, f64>,
}

/// One sweep on one store, in ascending order of size.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Series {
    pub sweep: Sweep,
    pub store: Store,
    pub points: Vec<Point>,
}

impl Series {
    pub(crate) fn new(sweep: Sweep, store: Store) -> Series {
        Series {
            sweep,
            store,
            points: Vec::new(),
        }
    }

    pub(crate) fn metrics(&self) -> impl Iterator<Item = Metric> {
        let first = self.points.first().into_iter();
        first.flat_map(|point| point.values.keys().copied())
    }

    /// Returns each size with its value.
    pub(crate) fn values(&self, metric: Metric) -> Vec<(usize, f64)> {
        let value = |point: &Point| Some((point.size, *point.values.get(&metric)?));
        self.points.iter().filter_map(value).collect()
    }

    /// Returns the factor by which a cost has grown from the smallest to the largest size, and the
    /// greatest acceptable factor.
    fn growth(&self, metric: Metric) -> Option<(f64, f64)> {
        let [(from, first), .., (to, last)] = self.values(metric)[..] else {
            return None;
        };
        let limit = NOISE_ALLOWANCE * metric.complexity(self.sweep).factor(from, to);
        Some((metric.cost(last) / metric.cost(first), limit))
    }

    fn table(&self) -> String {
        let mut header = vec![format!("{}, by {}", self.store, self.sweep)];
        header.extend(self.points.iter().map(|point| format_size(point.size)));
        header.extend(["growth", "limit"].map(str::to_owned));
        let mut rule = vec!["---:".to_owned(); header.len()];
        rule[0] = "---".to_owned();

        let mut rows = vec![header, rule];
        for metric in self.metrics() {
            let mut row = vec![format!("{} ({})", metric.title(), metric.unit())];
            let values = self.values(metric).into_iter();
            row.extend(values.map(|(_, value)| format_value(value)));
            if let Some((growth, limit)) = self.growth(metric) {
                row.extend([format!("{growth:.1} ×"), format!("{limit:.1} ×")]);
            }
            rows.push(row);
        }

        let line = |row: &Vec<String>| {
            let cells: String = row[1..].iter().map(|c| format!(" {c:>7} |")).collect();
            format!("| {:<31} |{cells}\n", row[0])
        };
        rows.iter().map(line).collect()
    }

    fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for metric in self.metrics() {
            if let Some((growth, limit)) = self.growth(metric)
                && (growth > limit || growth.is_nan())
            {
                let title = metric.title();
                failures.push(format!("{title} grew {growth:.1} ×, limit {limit:.1} ×"));
            }
        }

        for Point { size, values } in &self.points {
            let mut fail = |problem| failures.push(format!("at {}, {problem}", format_size(*size)));
            if values.get(&Metric::ExpiryRate) < values.get(&Metric::IngestionRate) {
                fail("expiry is slower than ingestion");
            }
            if values.get(&Metric::Expire) > values.get(&Metric::PublishDurable) {
                fail("expiring a message costs more than publishing it");
            }
            if values.get(&Metric::IdlePostgres) > Some(&MAX_IDLE_PERCENT) {
                fail("PostgreSQL is not idle");
            }
        }

        let describe = |failure| format!("{}, by {}: {failure}", self.store, self.sweep);
        failures.into_iter().map(describe).collect()
    }
}

/// The results of all sweeps.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub series: Vec<Series>,
}

impl Results {
    /// Combines files that [`Results::save`] has written.
    pub(crate) fn load(paths: &[PathBuf]) -> Result<Results> {
        let mut results = Results::default();
        for path in paths {
            let context = || format!("cannot read {}", path.display());
            let json = fs::read(path).with_context(context)?;
            let loaded: Results = serde_json::from_slice(&json).with_context(context)?;
            for series in loaded.series {
                results.insert(series);
            }
        }
        Ok(results)
    }

    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        fs::write(path, serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Adds a series, in place of any other for the same sweep and store.
    pub(crate) fn insert(&mut self, series: Series) {
        self.series
            .retain(|old| (old.sweep, old.store) != (series.sweep, series.store));
        self.series.push(series);
    }

    /// Returns one Markdown table per series.
    pub(crate) fn tables(&self) -> String {
        let tables: Vec<_> = self.series.iter().map(Series::table).collect();
        tables.join("\n")
    }

    /// Describes each requirement that is not met.
    pub(crate) fn failures(&self) -> Vec<String> {
        self.series.iter().flat_map(Series::failures).collect()
    }

    /// Replaces the tables in a Markdown file.
    pub(crate) fn update_document(&self, path: &Path) -> Result<()> {
        let context = || format!("cannot update {}", path.display());
        let text = fs::read_to_string(path).with_context(context)?;
        let ((before, _), (_, after)) = text
            .split_once(BEGIN)
            .zip(text.split_once(END))
            .with_context(|| format!("{} lacks the lines {BEGIN}{END}", path.display()))?;
        let tables = self.tables();
        fs::write(path, format!("{before}{BEGIN}\n{tables}\n{END}{after}")).with_context(context)
    }
}

/// Formats a power of ten, as in `100k`.
pub(crate) fn format_size(size: usize) -> String {
    match size {
        ..1_000 => size.to_string(),
        1_000..1_000_000 => format!("{}k", size / 1_000),
        _ => format!("{}M", size / 1_000_000),
    }
}

/// Formats a value with at least two significant digits.
fn format_value(value: f64) -> String {
    let decimals = usize::from(value < 10.0) + usize::from(value < 1.0);
    format!("{value:.decimals$}")
}
