//! Subcommands for alerts, monitors, silences and routes, and for who is paged.

pub(crate) mod alerts;
pub(crate) mod ask;
pub(crate) mod calendar;
pub(crate) mod contacts;
mod monitor_list;
pub(crate) mod monitors;
pub(crate) mod oncall;
pub(crate) mod open;
pub(crate) mod policies;
pub(crate) mod providers;
mod report;
pub(crate) mod rotations;
pub(crate) mod routes;
mod selection;
pub(crate) mod silences;
mod targets;

use crate::commands::messaging::schedules::format_timestamp;
use crate::commands::runner::Runner;
use hubbub_console::exit::Failure;
use hubbub_console::table::or_dash;
use hubbub_console::units::parse_period;
use hubbub_shared::Op;
use hubbub_shared::Timestamp;
use hubbub_shared::duration::format_seconds;
use serde_json::Value;
use std::time::Duration;

/// Formats a duration as the argument of a command.
fn duration_argument(duration: Duration) -> String {
    if duration.subsec_millis() == 0 {
        format_seconds(duration.as_secs())
    } else {
        format!("{}ms", duration.as_millis())
    }
}

/// Parses a duration into the argument of a command.
fn parse_duration_argument(text: &str) -> Result<String, String> {
    parse_period(text).map(duration_argument)
}

/// Fails if the command `list` reports a `noun` with this `name`, which `add` would then overwrite.
async fn require_new(hub: &Runner<'_>, list: Op, noun: &str, name: &str) -> Result<(), Failure> {
    let reply: Value = hub.call(list, ()).await?;
    let mut rows = reply[list.spec().name].as_array().into_iter().flatten();
    if rows.any(|row| row["name"] == name) {
        let message = format!("{noun} {name} already exists; change it with hubbub {noun} set");
        return Err(Failure::rejected(message));
    }
    Ok(())
}

/// Formats an optional time as a table cell.
fn time_cell(at: Option<Timestamp>) -> String {
    or_dash(at.map(format_timestamp))
}
