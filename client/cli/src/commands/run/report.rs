//! What the hub is told about a run.

use super::destination::Destination;
use super::output;
use super::process::End;
use hubbub_shared::encoding::text::delivery::format_millis;
use hubbub_shared::message::notification::shorten;
use hubbub_shared::message::run::RunReport;
use hubbub_shared::{Rfc3339, Timestamp, clock};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::ffi::OsString;
use std::time::{Duration, Instant};
use uuid::Uuid;

const MAX_TITLE_BYTES: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Running,
    Success,
    Failure,
    /// A person has pressed Ctrl-C.
    Interrupted,
}

/// The start or the end of a run.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub destination: Destination,
    /// Identifies the run, and is the key of its message.
    pub id: Uuid,
    /// A hash that the runs of one job share: of their title if they were given one, and otherwise
    /// of their command line.
    pub job: String,
    pub title: String,
    pub outcome: Outcome,
    pub is_from_terminal: bool,
    /// When the run has started or ended.
    pub at: Timestamp,
    duration_ms: Option<u64>,
    limit_ms: Option<u64>,
    /// The first line of the text.
    summary: String,
    last_lines: String,
    /// Whether an earlier process has left the report in the spool.
    #[serde(skip)]
    pub is_late: bool,
}

/// A command that starts now.
pub(super) struct Job {
    report: Report,
    started_at: Instant,
}

impl Job {
    pub(super) fn new(
        destination: Destination,
        title: Option<String>,
        command: &[OsString],
    ) -> Job {
        let job = match &title {
            Some(title) => hash(&format!("{title:?}")),
            None => hash(&format!("{command:?}")),
        };
        let title = title.unwrap_or_else(|| program_name(command));
        let report = Report {
            destination,
            id: Uuid::now_v7(),
            job,
            title: shorten(&title, MAX_TITLE_BYTES).into_owned(),
            outcome: Outcome::Running,
            is_from_terminal: output::has_terminal(),
            at: clock::timestamp(),
            duration_ms: None,
            limit_ms: None,
            summary: format!("running on {}", host_name()),
            last_lines: String::new(),
            is_late: false,
        };
        Job {
            report,
            started_at: clock::now(),
        }
    }

    pub(super) fn started(&self, limit: Option<Duration>) -> Report {
        Report {
            limit_ms: limit.map(|limit| limit.as_millis() as u64),
            ..self.report.clone()
        }
    }

    pub(super) fn ended(self, end: &End) -> Report {
        let duration_ms = end.at.duration_since(self.started_at).as_millis() as u64;
        let duration = format_millis(duration_ms);
        Report {
            outcome: end.outcome,
            at: clock::timestamp() - clock::since(end.at),
            duration_ms: Some(duration_ms),
            summary: format!("{} after {duration} on {}", end.summary, host_name()),
            last_lines: end.last_lines.clone(),
            ..self.report
        }
    }
}

impl Report {
    /// Returns `true` for a success or a failure.
    pub(super) fn is_verdict(&self) -> bool {
        matches!(self.outcome, Outcome::Success | Outcome::Failure)
    }

    /// Returns the message's text, which mentions the account `starter`.
    pub(super) fn text(&self, starter: Option<&str>) -> String {
        let mut text = self.summary.clone();
        if let Some(name) = starter {
            text += &format!(" for @{name}");
        }
        if self.is_late {
            text += &format!(", at {} (reported late)", Rfc3339::new(self.at).as_str());
        }
        if !self.last_lines.is_empty() {
            text += &format!("\n{}", self.last_lines);
        }
        text
    }

    /// Returns the details for a monitor, as of now.
    pub(super) fn details(&self, is_superseded: bool) -> RunReport {
        RunReport {
            age_ms: clock::timestamp().since(self.at).as_millis() as u64,
            duration_ms: self.duration_ms,
            limit_ms: self.limit_ms,
            has_failed: self.outcome == Outcome::Failure,
            is_superseded,
        }
    }
}

/// Returns the name of a command's program. It ends at a space or an equals sign, because a command
/// line in quotes, or a variable before the command, may hold a secret.
pub(super) fn program_name(command: &[OsString]) -> String {
    let program = command[0].to_string_lossy();
    let path = if std::path::Path::new(&command[0]).exists() {
        &program
    } else {
        program.split([' ', '=']).next().unwrap_or_default()
    };
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns a hash of `text` that is the same in every release, and can be a file name.
pub(super) fn hash(text: &str) -> String {
    let digest = Sha256::digest(text);
    String::from_iter(digest[..16].iter().map(|byte| format!("{byte:02x}")))
}

fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}
