//! Events and reports published by the coordinator of the legacy fleet protocol.
//!
//! The fleet protocol coordinates a *test run*, in which test clients write files and report
//! statistics. The server acts as the coordinator.

use crate::encoding::text::pluralize;
use serde::{Deserialize, Serialize, Serializer};

/// The channel that retains the reports of all test runs.
pub const REPORTS_CHANNEL: &str = "fleet.reports";
/// The pattern that matches all fleet channels.
pub const ALL_CHANNELS: &str = "fleet.>";

/// The outcome of a client's test run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum FleetStatus {
    /// The client sent `done`.
    Pass,
    /// The client disconnected without sending `done`.
    #[default]
    Aborted,
}

impl FleetStatus {
    /// Returns the status as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "PASS",
            Self::Aborted => "ABORTED",
        }
    }
}

/// An event in a test run.
///
/// Events are published to `fleet.RUN.ID`, where `RUN` is the name of the run and `ID` is the
/// client's id. Queued clients have no id yet, so their events are published to `fleet.RUN.line`.
/// The report is published to `fleet.RUN.report`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[allow(missing_docs)] // the fields are described in docs/reference/legacy-protocols.md
pub enum FleetEvent {
    /// The client was queued because five clients are already running. Its position in the queue is
    /// serialized as `place`.
    Waiting {
        client: String,
        #[serde(rename = "place")]
        position: usize,
    },
    /// The client left the queue, which the wire format calls `line`.
    #[serde(rename = "left_line")]
    LeftQueue { client: String },
    /// The client was assigned an id.
    Joined {
        id: u64,
        client: String,
        addr: String,
        waited_s: f64,
    },
    /// The coordinator instructed the client to start.
    Ready { id: u64 },
    /// The client reported its chunk and file sizes, in MB.
    FileStats {
        id: u64,
        #[serde(serialize_with = "serialize_rounded")]
        chunk_mb: f64,
        #[serde(serialize_with = "serialize_rounded")]
        file_mb: f64,
    },
    /// The client started writing.
    Started { id: u64 },
    /// The client sent a heartbeat.
    Heartbeat { id: u64 },
    /// The client reported the resource usage of its file-writing process.
    Stats {
        id: u64,
        #[serde(serialize_with = "serialize_rounded")]
        cpu_percent: f64,
        #[serde(serialize_with = "serialize_rounded")]
        memory_percent: f64,
    },
    /// The client completed a file. `files` is the total so far.
    FileRoll { id: u64, files: u64 },
    /// The client sent an invalid line. These events are rate-limited, and are serialized as
    /// `nonsense`.
    #[serde(rename = "nonsense")]
    InvalidLine {
        id: u64,
        line: String,
        reason: String,
    },
    /// The client finished or disconnected.
    Ended(ClientReport),
    /// The test run ended.
    Report(FleetReport),
}

/// The results of one client.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientReport {
    /// The client's id within the test run.
    pub id: u64,
    /// The outcome.
    pub status: FleetStatus,
    /// A human-readable explanation of `status`.
    pub reason: String,
    /// The client's name on the hub.
    pub client: String,
    /// The client's remote address.
    pub addr: String,
    /// Seconds from `start` until the client finished or disconnected.
    pub ran_s: f64,
    /// The average CPU usage of the client's file-writing process as a percentage of one core, if
    /// reported.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub cpu_percent: Option<f64>,
    /// The average memory usage of that process as a percentage of the machine's memory, if
    /// reported.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub memory_percent: Option<f64>,
    /// The number of completed files.
    pub files: u64,
    /// Size of a file in MB, if reported.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub file_mb: Option<f64>,
    /// Size of a chunk in MB, if reported.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub chunk_mb: Option<f64>,
    /// Heartbeats received.
    pub heartbeats: u64,
}

/// The report of a test run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FleetReport {
    /// The name of the run.
    pub run: String,
    /// The server that coordinated the run.
    pub server: String,
    /// When the first client joined.
    pub started_at: String,
    /// When the last client left.
    pub ended_at: String,
    /// The duration of the run.
    pub seconds: f64,
    /// Clients that sent `done`.
    pub passed: u64,
    /// Clients that disconnected without sending `done`.
    pub aborted: u64,
    /// The results of each client, sorted by id.
    pub clients: Vec<ClientReport>,
}

const COLUMNS: [&str; 9] = [
    "ID", "STATUS", "SECONDS", "CPU %", "MEMORY %", "FILES", "FILE MB", "CHUNK MB", "CLIENT",
];
/// The indices of the left-aligned text columns. Numeric columns are right-aligned.
const TEXT_COLUMNS: [usize; 2] = [1, 8];

impl FleetReport {
    /// Returns a one-line summary.
    pub fn headline(&self) -> String {
        format!(
            "Fleet run {}: {}, {} passed, {} aborted, {:.1} s",
            self.run,
            pluralize(self.clients.len(), "client"),
            self.passed,
            self.aborted,
            self.seconds
        )
    }

    /// Formats the report as a summary, a table, and the reason for each aborted client.
    pub fn to_text(&self) -> String {
        let mut out = self.headline();
        out.push_str(&format!(
            "\n{} to {} on {}\n\n",
            self.started_at, self.ended_at, self.server
        ));

        let rows: Vec<[String; 9]> = self.clients.iter().map(row).collect();
        let width = |column: usize| {
            let cells = rows.iter().map(|row| row[column].chars().count());
            cells.max().unwrap_or(0).max(COLUMNS[column].len())
        };
        let widths: [usize; 9] = std::array::from_fn(width);
        push_row(COLUMNS, widths, &mut out);
        for row in &rows {
            push_row(row.each_ref().map(String::as_str), widths, &mut out);
        }

        for client in &self.clients {
            if client.status == FleetStatus::Aborted {
                out.push_str(&format!("{} aborted: {}\n", client.id, client.reason));
            }
        }
        out
    }

    /// Serializes the report as one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a report has string keys and finite numbers")
    }
}

fn row(client: &ClientReport) -> [String; 9] {
    let rounded = |value: Option<f64>, digits: usize| {
        value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
    };
    let size = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
    [
        client.id.to_string(),
        client.status.as_str().to_owned(),
        format!("{:.1}", client.ran_s),
        rounded(client.cpu_percent, 1),
        rounded(client.memory_percent, 2),
        client.files.to_string(),
        size(client.file_mb),
        size(client.chunk_mb),
        client.client.clone(),
    ]
}

fn push_row(cells: [&str; 9], widths: [usize; 9], out: &mut String) {
    let mut line = String::new();
    for (column, (cell, width)) in cells.into_iter().zip(widths).enumerate() {
        if TEXT_COLUMNS.contains(&column) {
            line.push_str(&format!("{cell:<width$}  "));
        } else {
            line.push_str(&format!("{cell:>width$}  "));
        }
    }
    out.push_str(line.trim_end());
    out.push('\n');
}

/// Serializes a measurement rounded to three decimal places, and as an integer if it is whole.
#[allow(clippy::trivially_copy_pass_by_ref)] // required by serde
fn serialize_rounded<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    let rounded = (value * 1000.0).round() / 1000.0;
    if rounded.fract() == 0.0 && rounded.abs() < 1e15 {
        serializer.serialize_i64(rounded as i64)
    } else {
        serializer.serialize_f64(rounded)
    }
}

#[allow(clippy::ref_option)] // required by serde
fn serialize_rounded_option<S: Serializer>(
    value: &Option<f64>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => serialize_rounded(value, serializer),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: u64, status: FleetStatus, cpu: Option<f64>) -> ClientReport {
        ClientReport {
            id,
            status,
            reason: if status == FleetStatus::Pass {
                "done"
            } else {
                "closed by client"
            }
            .into(),
            client: format!("anon-{id}"),
            addr: "127.0.0.1:9".into(),
            ran_s: 15.04,
            cpu_percent: cpu,
            memory_percent: cpu.map(|_| 0.125),
            files: 4,
            file_mb: cpu.map(|_| 50.0),
            chunk_mb: cpu.map(|_| 12.5),
            heartbeats: 3,
        }
    }

    fn report() -> FleetReport {
        FleetReport {
            run: "alpha-20260501T093000Z".into(),
            server: "alpha".into(),
            started_at: "2026-05-01T09:30:00.000Z".into(),
            ended_at: "2026-05-01T09:30:15.300Z".into(),
            seconds: 15.3,
            passed: 1,
            aborted: 1,
            clients: vec![
                client(100, FleetStatus::Pass, Some(12.345_678)),
                client(101, FleetStatus::Aborted, None),
            ],
        }
    }

    #[test]
    fn text_report_has_headline_and_table() {
        assert_eq!(
            report().to_text(),
            "Fleet run alpha-20260501T093000Z: 2 clients, 1 passed, 1 aborted, 15.3 s\n\
             2026-05-01T09:30:00.000Z to 2026-05-01T09:30:15.300Z on alpha\n\
             \n\
             \u{20}ID  STATUS   SECONDS  CPU %  MEMORY %  FILES  FILE MB  CHUNK MB  CLIENT\n\
             100  PASS        15.0   12.3      0.12      4       50      12.5  anon-100\n\
             101  ABORTED     15.0      -         -      4        -         -  anon-101\n\
             101 aborted: closed by client\n"
        );
    }

    #[test]
    fn json_report_rounds_numbers() {
        let json = report().to_json();
        assert!(
            json.contains(r#""status":"PASS""#) && json.contains(r#""cpu_percent":12.346"#),
            "{json}"
        );
        assert!(
            json.contains(r#""file_mb":50,"#) && json.contains(r#""file_mb":null"#),
            "{json}"
        );
        let mut parsed: FleetReport = serde_json::from_str(&json).expect("a report");
        parsed.clients[0].cpu_percent = Some(12.345_678);
        assert_eq!(parsed, report());
    }

    #[test]
    fn events_are_tagged_with_their_kind() {
        let event = FleetEvent::FileStats {
            id: 100,
            chunk_mb: 10.0,
            file_mb: 2.5,
        };
        let json = serde_json::to_string(&event).expect("JSON");
        assert_eq!(
            json,
            r#"{"event":"file_stats","id":100,"chunk_mb":10,"file_mb":2.5}"#
        );
        assert_eq!(
            serde_json::from_str::<FleetEvent>(&json).expect("an event"),
            event
        );
        let ended = FleetEvent::Ended(client(100, FleetStatus::Aborted, None));
        let json = serde_json::to_string(&ended).expect("JSON");
        assert!(
            json.starts_with(r#"{"event":"ended","id":100,"status":"ABORTED""#),
            "{json}"
        );
        assert_eq!(
            serde_json::from_str::<FleetEvent>(&json).expect("an event"),
            ended
        );
        let last = serde_json::to_string(&FleetEvent::Report(report())).expect("JSON");
        assert!(last.starts_with(r#"{"event":"report","run":"#), "{last}");
    }
}
