//! Formats the results of the `hubbub legacy points` load test as text tables or JSON.

use super::blocking::BACKLOG;
use super::load::{FAILURE_KINDS, FailureKind, LoadResult};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::latency::{latency_columns, round};
use hubbub_console::style::Style;
use hubbub_console::table::Table;
use hubbub_console::units::format_count;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The load test result of one server.
#[derive(Debug)]
pub(super) struct ServerResult {
    pub name: String,
    pub result: LoadResult,
}

/// The results for the server under test, followed by those for the blocking server if it was run.
#[derive(Debug)]
pub(super) struct LoadReport {
    pub clients: u64,
    pub concurrency: u64,
    pub timeout: Duration,
    pub servers: Vec<ServerResult>,
}

/// The JSON keys of the two results: the server under test, and the blocking server.
const JSON_KEYS: [&str; 2] = ["listener", "blocking"];

impl LoadReport {
    /// Renders the report as text tables.
    pub(super) fn text(&self, style: Style) -> String {
        let mut text = format!(
            "{} clients, {} at once, {} timeout\n\n",
            format_count(self.clients),
            format_count(self.concurrency),
            humantime::format_duration(self.timeout)
        );
        let mut table = Table::new(&self.servers)
            .left("", |server| &server.name)
            .right("SERVED", |server| format_count(server.result.served()));
        for (index, (title, _)) in FAILURE_KINDS.iter().enumerate() {
            table = table.right(title, |server| format_count(server.result.failed[index]));
        }
        let table = table
            .right("MOST AT ONCE", |server| {
                format_count(server.result.peak_concurrency)
            })
            .right("SECONDS", |server| {
                format!("{:.3}", server.result.elapsed.as_secs_f64())
            });
        text.push_str(&table.render(style));

        let table =
            Table::new(&self.servers).left("LATENCY, CONNECT TO CLOSE", |server| &server.name);
        let table = latency_columns(table, |server| &server.result.latencies);
        text.push('\n');
        text.push_str(&table.render(style));

        if self.servers.len() > 1 {
            text.push_str(&format!(
                "\nThe blocking server serves one client at a time, with a backlog of {BACKLOG}. \
                 Further clients are not refused:\nTCP retransmits their SYN after 1, 3, 7 and 15 \
                 s. If Linux falls back to SYN cookies, it keeps no\nstate for the connection, so \
                 the client appears connected but times out.\n"
            ));
        }
        text
    }

    /// Renders the report as a JSON object.
    pub(super) fn json(&self) -> Value {
        let mut object = Map::new();
        object.insert("clients".into(), self.clients.into());
        object.insert("at_once".into(), self.concurrency.into());
        object.insert("limit_s".into(), self.timeout.as_secs_f64().into());
        for (key, ServerResult { name, result }) in JSON_KEYS.iter().zip(&self.servers) {
            let counts = FAILURE_KINDS.iter().zip(result.failed);
            let failed: Map<String, Value> = counts
                .map(|((_, key), count)| ((*key).to_owned(), count.into()))
                .collect();
            let server = json!({
                "name": name,
                "served": result.served(),
                "failed": failed,
                "first_failure": result.first_failure,
                "most_at_once": result.peak_concurrency,
                "seconds": round(result.elapsed.as_secs_f64(), 6),
                "delay_us": result.latencies.json(),
            });
            object.insert((*key).into(), server);
        }
        if self.servers.len() > 1 {
            object[JSON_KEYS[1]]["backlog"] = BACKLOG.into();
        }
        object.into()
    }

    /// Returns a failure unless the server under test served every client. Failures of the blocking
    /// server are expected and ignored.
    pub(super) fn failure(&self) -> Option<Failure> {
        let ServerResult { name, result } = self.servers.first()?;
        let first_error = result.first_failure.as_ref()?;
        let failed = result.clients - result.served();
        let total = format_count(result.clients);
        let failed = format_count(failed);
        let exit = if result.failure_count(FailureKind::Refused) == result.clients {
            Exit::NoConnection
        } else if result.failure_count(FailureKind::TimedOut) == result.clients {
            Exit::Timeout
        } else {
            Exit::Rejected
        };
        Some(Failure::new(
            exit,
            format!(
                "{name}: {failed} of {total} clients were not served; first error: {first_error}"
            ),
        ))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use hubbub_console::latency::Latencies;

    /// Returns a report for 1,000 clients, five of which time out on the blocking server.
    pub(crate) fn example() -> LoadReport {
        let result = |scale: u64, served: u64| {
            let mut latencies = Latencies::default();
            for n in 1..=served {
                latencies.record(Duration::from_micros(n * scale));
            }
            let failed = [0, 0, 0, 1000 - served, 0, 0];
            let first_failure = (served < 1000).then(|| "no response within 30s".to_owned());
            let elapsed = Duration::from_micros(served * scale);
            LoadResult {
                clients: 1000,
                latencies,
                failed,
                first_failure,
                peak_concurrency: 500,
                elapsed,
            }
        };
        let server = |name: &str, result| ServerResult {
            name: name.into(),
            result,
        };
        LoadReport {
            clients: 1000,
            concurrency: 500,
            timeout: Duration::from_secs(30),
            servers: vec![
                server("the server at 127.0.0.1:5000", result(10, 1000)),
                server("blocking, backlog 128", result(1000, 995)),
            ],
        }
    }

    #[test]
    fn text_report_lists_both_servers() {
        let text = example().text(Style::PLAIN);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "1,000 clients, 500 at once, 30s timeout");
        let row = |line: usize| {
            lines[line]
                .split("  ")
                .map(str::trim)
                .filter(|c| !c.is_empty())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            row(3),
            [
                "the server at 127.0.0.1:5000",
                "1,000",
                "0",
                "0",
                "0",
                "0",
                "0",
                "0",
                "500",
                "0.010"
            ]
        );
        assert_eq!(
            row(4),
            [
                "blocking, backlog 128",
                "995",
                "0",
                "0",
                "0",
                "5",
                "0",
                "0",
                "500",
                "0.995"
            ]
        );
        assert_eq!(
            row(7)[1..],
            ["5.0 ms", "9.0 ms", "9.9 ms", "10.0 ms", "10.0 ms"]
        );
        assert!(text.contains("backlog of 128"), "{text}");
    }

    #[test]
    fn json_report_has_both_servers() {
        let json = example().json();
        assert_eq!(
            (
                &json["listener"]["served"],
                &json["blocking"]["failed"]["timed_out"]
            ),
            (&1000.into(), &5.into())
        );
        assert_eq!(json["blocking"]["backlog"], 128);
        assert!(
            json["listener"]["delay_us"]["p99_9"]
                .as_f64()
                .is_some_and(|us| us > 9_900.0)
        );
    }

    #[test]
    fn only_server_under_test_affects_exit_code() {
        let mut report = example();
        assert!(report.failure().is_none());
        report.servers.swap(0, 1);
        let failure = report.failure().expect("five were not served");
        assert_eq!(failure.exit, Exit::Rejected);
        assert!(
            failure
                .message
                .contains("5 of 1,000 clients were not served"),
            "{}",
            failure.message
        );
        report.servers[0].result.failed = [1000, 0, 0, 0, 0, 0];
        assert_eq!(
            report.failure().map(|failure| failure.exit),
            Some(Exit::NoConnection)
        );
    }
}
