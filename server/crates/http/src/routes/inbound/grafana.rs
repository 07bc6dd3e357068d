//! The webhook of Grafana. Unified alerting extends Alertmanager's format, and legacy alerting
//! (before Grafana 11) reports the state of one rule.

use super::{Converted, InboundMessage, alertmanager, hash_key, parse_object, priority_of};
use crate::error::HttpError;
use crate::ntfy::template::webhooks::{self, text};
use hubbub_shared::message::alert::AlertState;
use serde_json::Value;

/// The ways in which the output of Grafana's default message template starts.
const DEFAULT_MESSAGE_PREFIXES: [&str; 2] = ["**Firing**", "**Resolved**"];

/// Converts a notification. Fails with 400 if the body is not one.
pub(super) fn convert(body: &[u8]) -> Result<Converted, HttpError> {
    let mut json = parse_object(body)?;
    if json.get("alerts").is_none() && json.get("state").is_some() {
        return Ok(convert_legacy(&json));
    }

    // The default message puts values and labels before the summary, so a phone would show none of
    // it. Without a message, the alerts are listed with their summaries first.
    let message = text(&json["message"]).trim_start();
    if DEFAULT_MESSAGE_PREFIXES
        .iter()
        .any(|prefix| message.starts_with(prefix))
    {
        json["message"] = Value::Null;
    }
    alertmanager::convert_group(&json, webhooks::grafana(&json))
}

fn convert_legacy(json: &Value) -> Converted {
    let (state, priority) = match text(&json["state"]) {
        "alerting" | "no_data" => (
            AlertState::Open,
            priority_of(text(&json["tags"]["severity"])),
        ),
        "ok" => (AlertState::Resolved, None),
        // `pending` and `paused` say nothing about the problem.
        _ => return Converted::default(),
    };

    let key = hash_key(&format!("{}/{}", json["orgId"], json["ruleId"]));
    Converted {
        message: Some(InboundMessage {
            alert: Some((state, key)),
            priority,
            ..InboundMessage::from_fields(webhooks::grafana(json))
        }),
        response: None,
    }
}
