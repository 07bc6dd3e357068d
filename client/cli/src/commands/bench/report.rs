//! Benchmark results, printed as tables or as one line of JSON.

use hubbub_console::exit::Failure;
use hubbub_console::latency::{Latencies, format_rate, latency_columns, per_second, round};
use hubbub_console::output::print_result;
use hubbub_console::style::Style;
use hubbub_console::table::{Table, or_dash};
use hubbub_console::units::format_count;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The combined totals of the clients in one role, such as the publishers.
#[derive(Debug)]
pub(crate) struct RoleTotals {
    pub name: &'static str,
    pub clients: u64,
    pub messages: u64,
    /// The total payload size.
    pub bytes: u64,
    /// The time over which the messages were sent or received.
    pub time: Duration,
}

/// The results of a benchmark.
#[derive(Debug)]
pub(crate) struct BenchReport {
    /// The name of the subcommand, such as `pub`.
    pub kind: &'static str,
    /// The channel names or the service name.
    pub target: String,
    pub roles: Vec<RoleTotals>,
    /// The latency histograms, each with a label. The label also determines the JSON key:
    /// `end to end` becomes `end_to_end_us`.
    pub latencies: Vec<(&'static str, Latencies)>,

    /// The value of `--rate`, in messages per second. It applies to the first entry of `roles`.
    pub rate: Option<u64>,
    /// Additional counters, with their JSON keys.
    pub counts: Vec<(&'static str, u64)>,
    /// A description of lost or failed messages, or empty on success.
    pub error: String,
}

impl BenchReport {
    /// Prints the report, then fails if it has an error.
    pub(crate) fn finish(&self, json: bool) -> Result<(), Failure> {
        print_result(json, &self.json(), |out| out.text(&self.text(out.style)))?;
        match self.error.as_str() {
            "" => Ok(()),
            error => Err(Failure::rejected(error)),
        }
    }

    /// Returns the point from which latency is measured: `due` for a message's scheduled send time,
    /// or `sending` for its actual send time.
    fn measured_from(&self) -> &'static str {
        if self.rate.is_some() {
            "due"
        } else {
            "sending"
        }
    }

    fn json(&self) -> Value {
        let mut object = Map::new();
        object.insert("bench".into(), self.kind.into());
        object.insert("target".into(), self.target.as_str().into());
        for role in &self.roles {
            let rates = json!({
                "clients": role.clients,
                "messages": role.messages,
                "bytes": role.bytes,
                "seconds": round(role.time.as_secs_f64(), 6),
                "messages_per_s": per_second(role.messages, role.time).map(|r| round(r, 1)),
                "mib_per_s": mib_per_second(role.bytes, role.time).map(|r| round(r, 3)),
            });
            object.insert(role.name.into(), rates);
        }
        for (label, latencies) in &self.latencies {
            let mut fields = latencies.json();
            fields.insert("count".into(), latencies.count().into());
            fields.insert("since".into(), self.measured_from().into());
            object.insert(format!("{}_us", label.replace(' ', "_")), fields.into());
        }
        if let Some(rate) = self.rate {
            object.insert("rate".into(), rate.into());
        }
        for (label, count) in &self.counts {
            object.insert((*label).into(), (*count).into());
        }
        object.into()
    }

    fn text(&self, style: Style) -> String {
        let table = Table::new(&self.roles)
            .left("", |role| role.name)
            .right("CLIENTS", |role| format_count(role.clients))
            .right("MESSAGES", |role| format_count(role.messages))
            .right("SECONDS", |role| format!("{:.3}", role.time.as_secs_f64()))
            .right("MESSAGES/S", |role| format_rate(role.messages, role.time))
            .right("MIB/S", |role| {
                or_dash(mib_per_second(role.bytes, role.time).map(|rate| format!("{rate:.2}")))
            });
        let mut text = table.render(style);

        let table = Table::new(&self.latencies).left("LATENCY", |(label, _)| {
            format!("{label}, from {}", self.measured_from())
        });
        let latencies = latency_columns(table, |(_, latencies)| latencies).render(style);
        if !latencies.is_empty() {
            text.push('\n');
            text.push_str(&latencies);
        }

        let counts = self
            .counts
            .iter()
            .filter(|(label, n)| *label == "lost" || *n > 0);
        let counts: Vec<String> = counts
            .map(|(label, n)| format!("{label} {}", format_count(*n)))
            .collect();
        if !counts.is_empty() {
            text.push_str(&format!("\n{}\n", counts.join(", ")));
        }
        if let Some(warning) = self.rate_warning() {
            text.push_str(&format!("{warning}\n"));
        }
        text
    }

    /// Returns a warning if the achieved rate is more than 5% below the target.
    fn rate_warning(&self) -> Option<String> {
        let rate = self.rate?;
        let role = self.roles.first()?;
        let reached = per_second(role.messages, role.time)?;
        (reached < rate as f64 * 0.95).then(|| {
            format!(
                "target rate was {}/s, but only {}/s was reached",
                format_count(rate),
                format_count(reached.round() as u64)
            )
        })
    }
}

fn mib_per_second(bytes: u64, time: Duration) -> Option<f64> {
    per_second(bytes, time).map(|rate| rate / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> BenchReport {
        let mut latencies = Latencies::default();
        for us in 1..=1000u64 {
            latencies.record(Duration::from_micros(us));
        }
        let time = Duration::from_millis(500);
        BenchReport {
            kind: "pub",
            target: "ops".into(),
            roles: vec![RoleTotals {
                name: "publishers",
                clients: 2,
                messages: 100_000,
                bytes: 1 << 20,
                time,
            }],
            latencies: vec![("end to end", latencies)],
            rate: Some(400_000),
            counts: vec![("lost", 0), ("gaps", 0), ("repeated", 3)],
            error: String::new(),
        }
    }

    #[test]
    fn text_report_shows_tables() {
        assert_eq!(
            report().text(Style::PLAIN),
            "            CLIENTS  MESSAGES  SECONDS  MESSAGES/S  MIB/S\n\
             publishers        2   100,000    0.500     200,000   2.00\n\
             \n\
             LATENCY                  P50     P90     P99   P99.9     MAX\n\
             end to end, from due  500 µs  900 µs  990 µs  1.0 ms  1.0 ms\n\
             \n\
             lost 0, repeated 3\n\
             target rate was 400,000/s, but only 200,000/s was reached\n"
        );
    }

    #[test]
    fn json_report_is_one_object() {
        let json = report().json();
        assert_eq!(json["publishers"]["messages_per_s"], 200_000.0);
        assert_eq!(json["publishers"]["mib_per_s"], 2.0);
        assert_eq!(json["end_to_end_us"]["count"], 1000);
        let p99 = json["end_to_end_us"]["p99"].as_f64().expect("a number");
        assert!((989.0..991.0).contains(&p99), "{p99}");
        assert_eq!((&json["lost"], &json["repeated"]), (&json!(0), &json!(3)));
    }

    #[test]
    fn zero_duration_has_no_rate() {
        assert_eq!(per_second(5, Duration::ZERO), None);
        let roles = vec![RoleTotals {
            name: "subscribers",
            clients: 1,
            messages: 1,
            bytes: 9,
            time: Duration::ZERO,
        }];
        let report = BenchReport {
            roles,
            rate: None,
            latencies: Vec::new(),
            ..report()
        };
        assert!(
            report
                .text(Style::PLAIN)
                .contains("1    0.000           -      -"),
            "{}",
            report.text(Style::PLAIN)
        );
        assert_eq!(report.json()["subscribers"]["mib_per_s"], Value::Null);
    }
}
