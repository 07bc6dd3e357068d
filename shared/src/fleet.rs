//! What the coordinator of test fleets reports: its events, and the report of a run as JSON for programs and as
//! text for people. The server writes them; `hubbub fleet` and the tests read them. The protocol of the test
//! clients is in the server.

use serde::{Deserialize, Serialize, Serializer};

/// The channel that keeps the reports of all runs.
pub const REPORTS_CHANNEL: &str = "fleet.reports";
/// The pattern that covers all channels of the fleets.
pub const ALL_CHANNELS: &str = "fleet.>";

/// How a client's run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Status {
    /// It sent `done`.
    Pass,
    /// It left without `done`.
    Aborted,
}

impl Status {
    /// Its spelling in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Pass => "PASS",
            Status::Aborted => "ABORTED",
        }
    }
}

/// Something that happened in a run. Events are published on `fleet.RUN.ID`, those of waiting clients, which have
/// no id yet, on `fleet.RUN.line`, and the report on `fleet.RUN.report`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[allow(missing_docs)] // the fields are described in docs/reference/legacy-protocols.md
pub enum Event {
    /// Five clients are running already, so this one waits in line.
    Waiting { client: String, #[serde(rename = "place")] position: usize },
    /// It left the line.
    #[serde(rename = "left_line")] LeftQueue { client: String },
    /// It got its id.
    Joined { id: u64, client: String, addr: String, waited_s: f64 },
    /// The coordinator told it to run.
    Ready { id: u64 },
    /// The sizes that it is going to write, in MB.
    FileStats {
        id: u64,
        #[serde(serialize_with = "serialize_rounded")]
        chunk_mb: f64,
        #[serde(serialize_with = "serialize_rounded")]
        file_mb: f64,
    },
    /// It started to write.
    Started { id: u64 },
    /// It sent a heartbeat.
    Heartbeat { id: u64 },
    /// What its writer uses.
    Stats {
        id: u64,
        #[serde(serialize_with = "serialize_rounded")]
        cpu_percent: f64,
        #[serde(serialize_with = "serialize_rounded")]
        memory_percent: f64,
    },
    /// A file is full; `files` are full by now.
    FileRoll { id: u64, files: u64 },
    /// It sent an invalid line. These events are rate-limited.
    #[serde(rename = "nonsense")] InvalidLine { id: u64, line: String, #[serde(rename = "why")] reason: String },
    /// It is done, or left.
    Ended(ClientReport),
    /// The run has ended.
    Report(Report),
}

/// One client in the report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClientReport {
    /// Its id within the run.
    pub id: u64,
    /// How it ended.
    pub status: Status,
    /// Why, in words.
    pub reason: String,
    /// Its name on the hub.
    pub client: String,
    /// Where it came from.
    pub addr: String,
    /// Seconds from `start` to its end.
    pub ran_s: f64,
    /// Average processor time of its writer, in percent of one processor, if it reported any.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub cpu_percent: Option<f64>,
    /// Average memory of its writer, in percent of the machine's, if it reported any.
    #[serde(serialize_with = "serialize_rounded_option")]
    pub memory_percent: Option<f64>,
    /// Files that it filled.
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

/// The report of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The name of the run.
    pub run: String,
    /// The server that coordinated it.
    pub server: String,
    /// When the first client joined.
    pub started_at: String,
    /// When the last client left.
    pub ended_at: String,
    /// Seconds between the two.
    pub seconds: f64,
    /// Clients that sent `done`.
    pub passed: u64,
    /// Clients that left without `done`.
    pub aborted: u64,
    /// The clients, by id.
    pub clients: Vec<ClientReport>,
}

const COLUMNS: [&str; 9] =
    ["ID", "STATUS", "SECONDS", "CPU %", "MEMORY %", "FILES", "FILE MB", "CHUNK MB", "CLIENT"];
/// Columns with text, aligned left. The others hold numbers, aligned right.
const TEXT_COLUMNS: [usize; 2] = [1, 8];

impl Report {
    /// A one-line summary.
    pub fn headline(&self) -> String {
        let count = self.clients.len();
        let clients = if count == 1 { "client" } else { "clients" };
        format!(
            "Fleet run {}: {count} {clients}, {} passed, {} aborted, {:.1} s",
            self.run, self.passed, self.aborted, self.seconds
        )
    }

    /// The report for people: a summary, a table, and why clients were aborted.
    pub fn to_text(&self) -> String {
        let mut out = self.headline();
        out.push_str(&format!("\n{} to {} on {}\n\n", self.started_at, self.ended_at, self.server));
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
        for client in self.clients.iter().filter(|client| client.status == Status::Aborted) {
            out.push_str(&format!("{} aborted: {}\n", client.id, client.reason));
        }
        out
    }

    /// The report for programs: one line of JSON.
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

/// Writes whole numbers without a fraction and others with three digits. Measurements are no more precise.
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
fn serialize_rounded_option<S: Serializer>(value: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => serialize_rounded(value, serializer),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: u64, status: Status, cpu: Option<f64>) -> ClientReport {
        ClientReport {
            id,
            status,
            reason: if status == Status::Pass { "done" } else { "closed by client" }.into(),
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

    fn report() -> Report {
        Report {
            run: "alpha-20260501T093000Z".into(),
            server: "alpha".into(),
            started_at: "2026-05-01T09:30:00.000Z".into(),
            ended_at: "2026-05-01T09:30:15.300Z".into(),
            seconds: 15.3,
            passed: 1,
            aborted: 1,
            clients: vec![client(100, Status::Pass, Some(12.345_678)), client(101, Status::Aborted, None)],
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
        assert!(json.contains(r#""status":"PASS""#) && json.contains(r#""cpu_percent":12.346"#), "{json}");
        assert!(json.contains(r#""file_mb":50,"#) && json.contains(r#""file_mb":null"#), "{json}");
        let mut parsed: Report = serde_json::from_str(&json).expect("a report");
        parsed.clients[0].cpu_percent = Some(12.345_678);
        assert_eq!(parsed, report());
    }

    #[test]
    fn events_are_tagged_with_their_kind() {
        let event = Event::FileStats { id: 100, chunk_mb: 10.0, file_mb: 2.5 };
        let json = serde_json::to_string(&event).expect("JSON");
        assert_eq!(json, r#"{"event":"file_stats","id":100,"chunk_mb":10,"file_mb":2.5}"#);
        assert_eq!(serde_json::from_str::<Event>(&json).expect("an event"), event);
        let ended = Event::Ended(client(100, Status::Aborted, None));
        let json = serde_json::to_string(&ended).expect("JSON");
        assert!(json.starts_with(r#"{"event":"ended","id":100,"status":"ABORTED""#), "{json}");
        assert_eq!(serde_json::from_str::<Event>(&json).expect("an event"), ended);
        let last = serde_json::to_string(&Event::Report(report())).expect("JSON");
        assert!(last.starts_with(r#"{"event":"report","run":"#), "{last}");
    }
}
