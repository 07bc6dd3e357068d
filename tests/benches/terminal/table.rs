//! The result table, which aggregates the samples of all rounds.

/// The samples of one metric, and an optional upper limit.
struct Row {
    title: String,
    unit: &'static str,
    values: Vec<f64>,
    target: Option<f64>,
}

#[derive(Default)]
pub(crate) struct Table(Vec<Row>);

impl Table {
    /// Records a sample.
    pub(crate) fn add(&mut self, title: &str, unit: &'static str, value: f64) {
        self.record(title, unit, value, None);
    }

    /// Records a sample that should not exceed `target`.
    pub(crate) fn add_with_target(
        &mut self,
        title: &str,
        unit: &'static str,
        value: f64,
        target: f64,
    ) {
        self.record(title, unit, value, Some(target));
    }

    fn record(&mut self, title: &str, unit: &'static str, value: f64, target: Option<f64>) {
        match self.0.iter_mut().find(|row| row.title == title) {
            Some(row) => row.values.push(value),
            None => self.0.push(Row {
                title: title.to_owned(),
                unit,
                values: vec![value],
                target,
            }),
        }
    }

    /// Prints all rows, and whether each target was met.
    pub(crate) fn print(&self) {
        println!(
            "{:<60}{:>7}{:>12}{:>12}{:>12}{:>12}",
            "", "samples", "min", "median", "p99", "max"
        );
        for row in &self.0 {
            let mut values = row.values.clone();
            values.sort_unstable_by(f64::total_cmp);
            let last = values.len().saturating_sub(1);
            let quantile = |q: f64| {
                let value = values[((values.len() as f64 * q) as usize).min(last)];
                if value.abs() >= 1000.0 {
                    format!("{value:.0}")
                } else {
                    format!("{value:.2}")
                }
            };
            let unit = if row.unit.is_empty() {
                String::new()
            } else {
                format!(", {}", row.unit)
            };
            let title = format!("{}{unit}", row.title);
            let [min, median, p99, max] = [0.0, 0.5, 0.99, 1.0].map(quantile);
            println!(
                "{title:<60}{:>7}{min:>12}{median:>12}{p99:>12}{max:>12}",
                values.len()
            );
            if let Some(target) = row.target {
                let misses = values.iter().filter(|value| **value > target).count();
                let verdict = if misses == 0 {
                    "met".into()
                } else {
                    format!("missed in {misses} of {} samples", values.len())
                };
                println!("  at most {target} {}: {verdict}", row.unit);
            }
        }
    }
}
