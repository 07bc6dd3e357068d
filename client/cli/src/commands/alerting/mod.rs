//! Subcommands for alerts, routes, silences and monitors.

pub(crate) mod alerts;
pub(crate) mod monitors;
pub(crate) mod open;
pub(crate) mod routes;
pub(crate) mod silences;

use crate::commands::messaging::schedules::format_timestamp;
use hubbub_console::table::or_dash;
use hubbub_shared::encoding::text::delivery::format_seconds;
use hubbub_shared::message::notification::PRIORITIES;
use std::time::Duration;

/// Formats a duration as the argument of a command.
fn duration_argument(duration: Duration) -> String {
    if duration.subsec_millis() == 0 {
        format_seconds(duration.as_secs())
    } else {
        format!("{}ms", duration.as_millis())
    }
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
