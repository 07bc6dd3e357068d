//! Checks the costs against their limits, and formats them as a Markdown table.

use crate::job::{FLAT, LINEAR, Limit, Row, Scenario, Unit};
use anyhow::{Context, Result};
use hubbub_tests::Backend;
use std::path::Path;
use std::{fmt, fs};

/// The lines between which [`Table::update_document`] writes the table.
const BEGIN: &str = "<!-- begin results -->\n";
const END: &str = "<!-- end results -->\n";
/// The number of columns on the left that hold text rather than numbers.
const TEXT_COLUMNS: usize = 3;

/// What a row costs on one store. NaN stands for a job that has failed, and meets no limit.
#[derive(Clone, Copy)]
pub(crate) struct Costs {
    pub usual: f64,
    pub tenfold: f64,
}

pub(crate) struct Table {
    backends: Vec<Backend>,
    lines: Vec<Vec<String>>,
    /// The lines of the jobs that have a target of their own or exceed their limit, with their headings.
    notable: Vec<Vec<String>>,
    failures: Vec<String>,
}

impl Table {
    pub(crate) fn new(backends: Vec<Backend>) -> Table {
        Table {
            backends,
            lines: Vec::new(),
            notable: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Adds the rows of a scenario. `costs` has a list for each store, in the order of `rows`.
    pub(crate) fn add(&mut self, scenario: &Scenario, rows: &[&Row], costs: &[Vec<Costs>]) {
        let heading = format!("**{} {}**", with_commas(scenario.usual), scenario.name);
        self.lines.push(vec![heading.clone()]);
        let mut heading = Some(vec![heading]);

        for (index, row) in rows.iter().enumerate() {
            let earlier_failures = self.failures.len();
            let limit = match row.limit {
                Limit::Growth(factor) => format!("{factor} ×"),
                Limit::TimesRowAbove(factor) => format!("{factor} × row above"),
                Limit::AtMost(cost) => format!("{cost} {}", symbol(row.unit)),
            };
            let labels = [row.title, row.interface, symbol(row.unit)];
            let mut line = Vec::from(labels.map(str::to_owned));
            for (backend, costs) in self.backends.iter().zip(costs) {
                let Costs { usual, tenfold } = costs[index];
                let growth = ratio(tenfold, usual, row.unit);
                let is_met = match row.limit {
                    Limit::Growth(factor) => growth <= factor,
                    Limit::TimesRowAbove(factor) => {
                        ratio(tenfold, costs[index - 1].tenfold, row.unit) <= factor
                    }
                    Limit::AtMost(cost) => usual <= cost && tenfold <= cost,
                };

                let [usual, tenfold] = [usual, tenfold].map(format_cost);
                if !is_met {
                    self.failures.push(format!(
                        "{} on {}: from {usual} to {tenfold} {}, limit {limit}",
                        scenario.name_of(row),
                        name(*backend),
                        symbol(row.unit),
                    ));
                }
                let mark = if is_met { "" } else { " ✗" };
                line.extend([usual, tenfold + mark, format!("{growth:.1} ×")]);
            }
            line.push(limit);

            let next_limit = rows.get(index + 1).map(|next| next.limit);
            if ![FLAT, LINEAR].contains(&row.limit)
                || matches!(next_limit, Some(Limit::TimesRowAbove(_)))
                || self.failures.len() > earlier_failures
            {
                self.notable.extend(heading.take());
                self.notable.push(line.clone());
            }
            self.lines.push(line);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Describes each limit that is exceeded.
    pub(crate) fn failures(&self) -> &[String] {
        &self.failures
    }

    /// Replaces the table in a Markdown file with the notable lines.
    pub(crate) fn update_document(&self, path: &Path) -> Result<()> {
        let table = Table {
            lines: self.notable.clone(),
            ..Table::new(self.backends.clone())
        };
        let context = || format!("cannot update {}", path.display());
        let text = fs::read_to_string(path).with_context(context)?;
        let ((before, _), (_, after)) = text
            .split_once(BEGIN)
            .zip(text.split_once(END))
            .with_context(|| format!("{} lacks the lines {BEGIN}{END}", path.display()))?;
        fs::write(path, format!("{before}{BEGIN}\n{table}\n{END}{after}")).with_context(context)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut header = vec!["Job", "Through", "Unit"];
        for backend in &self.backends {
            header.extend([name(*backend), "Ten times", "Growth"]);
        }
        header.push("Limit");
        let header: Vec<String> = header.into_iter().map(str::to_owned).collect();
        let mut rule = vec!["---:".to_owned(); header.len()];
        rule[..TEXT_COLUMNS].fill("---".to_owned());

        let lines: Vec<_> = [&header, &rule].into_iter().chain(&self.lines).collect();
        let width = |column: usize| {
            let cells = lines.iter().filter_map(|line| line.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..header.len()).map(width).collect();
        for line in &lines {
            for (column, &width) in widths.iter().enumerate() {
                let cell = line.get(column).map_or("", String::as_str);
                if column < TEXT_COLUMNS {
                    write!(f, "| {cell:<width$} ")?;
                } else {
                    write!(f, "| {cell:>width$} ")?;
                }
            }
            writeln!(f, "|")?;
        }
        Ok(())
    }
}

/// Divides two costs, after raising each to a floor below which differences are noise.
fn ratio(cost: f64, base: f64, unit: Unit) -> f64 {
    let floor = match unit {
        Unit::Cpu | Unit::Elapsed => 2.0,
        Unit::Received | Unit::Memory => 1.0,
    };
    // Unlike `max`, `clamp` preserves NaN.
    cost.clamp(floor, f64::MAX) / base.clamp(floor, f64::MAX)
}

fn name(backend: Backend) -> &'static str {
    match backend {
        Backend::Sqlite => "SQLite",
        Backend::Postgres => "PostgreSQL",
    }
}

fn symbol(unit: Unit) -> &'static str {
    match unit {
        Unit::Cpu => "ms",
        Unit::Elapsed => "ms elapsed",
        Unit::Received => "kB",
        Unit::Memory => "MiB",
    }
}

/// Formats a cost with at least two significant digits, if it is 0.1 or more.
fn format_cost(cost: f64) -> String {
    let decimals = usize::from(cost < 10.0) + usize::from(cost < 1.0);
    format!("{cost:.decimals$}")
}

fn with_commas(number: usize) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}
