//! Subcommands for alerts, monitors, silences and routes, and for who is paged.

pub(crate) mod alerts;
pub(crate) mod calendar;
pub(crate) mod contacts;
pub(crate) mod monitors;
pub(crate) mod oncall;
pub(crate) mod open;
pub(crate) mod policies;
pub(crate) mod providers;
pub(crate) mod rotations;
pub(crate) mod routes;
pub(crate) mod silences;
mod targets;

use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::Runner;
use hubbub_client::reply::Done;
use hubbub_console::exit::Failure;
use hubbub_console::table::or_dash;
use hubbub_console::units::parse_delay;
use hubbub_shared::Op;
use hubbub_shared::encoding::text::delivery::format_seconds;
use hubbub_shared::message::notification::PRIORITIES;
use serde::Serialize;
use std::time::Duration;

/// Formats a duration as the argument of a command.
fn duration_argument(duration: Duration) -> String {
    if duration.subsec_millis() == 0 {
        format_seconds(duration.as_secs())
    } else {
        format!("{}ms", duration.as_millis())
    }
}

/// Parses a duration into the argument of a command. It needs a unit, because whoever writes
/// `--for 2` does not mean seconds.
fn parse_duration_argument(text: &str) -> Result<String, String> {
    let time = parse_delay(text)
        .ok()
        .filter(|time| time.is_zero() || text.parse::<f64>().is_err());
    let time = time.ok_or("expected a duration with its unit, such as 90s, 15m, 2h or 1w")?;
    Ok(duration_argument(time))
}

/// Runs a command that deletes `what`, or previews that.
async fn confirm_deletion(
    hub: Runner<'_>,
    op: Op,
    params: impl Serialize,
    what: &str,
    is_dry_run: bool,
) -> Result<(), Failure> {
    hub.print(op, params, |reply: &Done, out| {
        match (reply.unchanged, is_dry_run) {
            (true, _) => out.line("nothing changed")?,
            (false, true) => out.line(&format!("would delete {what}"))?,
            (false, false) => out.line(&format!("deleted {what}"))?,
        }
        oncall::print_problems(out, reply.warning.as_deref())
    })
    .await
}

/// Formats an optional RFC 3339 timestamp as a table cell.
fn time_cell(at: &Option<String>) -> String {
    or_dash(at.as_deref().map(format_timestamp))
}

/// Returns the name of a priority from 1 to 5.
fn priority_name(priority: u8) -> String {
    PRIORITIES
        .get(usize::from(priority).wrapping_sub(1))
        .map_or_else(|| priority.to_string(), |name| (*name).to_owned())
}
