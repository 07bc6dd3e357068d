//! The texts of the alert for a missed deadline or a failed job, and those that all alerts share.

use super::blind;
use super::monitor::Monitor;
use super::runs::started_at;
use hubbub_broker::Item;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::text::approximate_duration;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::HEARTBEAT;
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use percent_encoding::percent_decode_str;
use std::time::Duration;

/// Returns the name of a channel for people.
pub(super) fn name(channel: &str) -> String {
    // Some characters of an MQTT topic, such as a dot, are percent-encoded in its channel.
    escape_text(&percent_decode_str(channel).decode_utf8_lossy())
}

/// Returns what a device has not sent since its last report, to follow the word "no". Returns `None`
/// if any message would do.
pub(super) fn lack(monitor: &Monitor) -> Option<String> {
    let verdicts = &monitor.state.verdicts;
    let mut fields = Vec::new();
    let mut is_sending = !verdicts.blind.is_empty();
    for rule in monitor.due_rules() {
        let state = verdicts.rules.get(rule.key());
        if state.is_some_and(|state| state.fresh_at.is_some()) {
            is_sending = true;
        } else {
            fields.extend(rule.condition().and_then(|it| it.field.as_deref()));
        }
    }
    fields.dedup();
    match fields[..] {
        [] if is_sending => Some("usable reading".to_owned()),
        [] => None,
        _ if is_sending => Some(format!("usable value for {}", fields.join(", "))),
        _ => Some(format!("reading with {}", fields.join(", "))),
    }
}

/// Returns the text of the alert for a missed deadline. It gives a duration instead of a time,
/// because its readers may be in different time zones.
pub(super) fn overdue_text(monitor: &Monitor, deadline: Timestamp) -> String {
    let since = |at| {
        let ms = deadline.ms_since(at).unsigned_abs();
        approximate_duration(Duration::from_millis(ms))
    };
    // The clock may have been set back since the monitor was created.
    let created_at = monitor.definition.created_at.min(monitor.state.armed_at);
    if let Some(lack) = lack(monitor).filter(|_| !monitor.definition.is_probe()) {
        let last = monitor.state.success_at;
        let since = since(last.unwrap_or(created_at));
        let text = format!("No {lack} for over {since}\n{}", blind::alert_text(monitor));
        return text.trim_end().to_owned();
    }
    match (started_at(&monitor.state), monitor.state.success_at) {
        (_, at) if monitor.definition.is_probe() => format!(
            "The hub has not checked the address for over {}",
            since(at.unwrap_or(created_at))
        ),
        (Some(at), _) => format!("The job has not finished after {}", since(at)),
        (None, Some(at)) => format!("No heartbeat for over {}", since(at)),
        (None, None) => format!(
            "No heartbeat since the monitor was created, over {} ago",
            since(created_at)
        ),
    }
}

/// Returns the description that a monitor stores, if `item` reports a failure. Of a long text, it
/// keeps the end, where the error is, and a short first line such as the exit status.
pub(crate) fn reported_failure(item: &Item<'_>) -> Option<String> {
    const MAX_FIRST_LINE_BYTES: usize = 200;
    const ELLIPSIS: &str = "…";
    if Headers::trusted(item.headers).get(HEARTBEAT)? != "fail" {
        return None;
    }
    let output = item.payload.to_text();
    let text = terminal::render(&output);
    if text.len() <= MAX_SHORT_TEXT_BYTES {
        return Some(text.into());
    }

    let first_line = match text.find('\n') {
        Some(end) if end < MAX_FIRST_LINE_BYTES => &text[..=end],
        _ => "",
    };
    let room = MAX_SHORT_TEXT_BYTES - first_line.len() - ELLIPSIS.len();
    let end = &text[text.ceil_char_boundary(text.len() - room)..];
    Some([first_line, ELLIPSIS, end].concat())
}

/// Returns the text of the alert for a [`reported_failure`].
pub(crate) fn failure_alert_text(failure: &str) -> String {
    match failure {
        "" | "failed" => "The job failed".to_owned(),
        _ if failure.starts_with("failed with ") => format!("The job {failure}"),
        _ => format!("The job failed: {failure}"),
    }
}
