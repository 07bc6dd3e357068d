//! The webhook of Grafana. Unified alerting extends Alertmanager's format, and legacy alerting
//! (before Grafana 11) reports the state of one rule.

use super::{Converted, InboundMessage, alertmanager, parse_object};
use crate::error::HttpError;
use crate::ntfy::template::alert_group::{self, hash_key, priority_of};
use crate::ntfy::template::webhooks::{self, list, text};
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{AlertState, GroupReport};
use serde_json::{Value, json};

/// The ways in which the output of Grafana's default message template starts.
const DEFAULT_MESSAGE_PREFIXES: [&str; 2] = ["**Firing**", "**Resolved**"];

/// Converts a notification. Fails with 400 if the body is not one.
pub(super) fn convert(body: &[u8]) -> Result<Converted, HttpError> {
    let mut json = alert_group::reduce(body)?.map_or_else(|| parse_object(body), Ok)?;
    if json.get("alerts").is_none() && json.get("state").is_some() {
        return convert_legacy(&json);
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
    let mut fields = webhooks::grafana(&json);
    // The list also replaces a custom message that is long or incomplete.
    let custom = text(&json["message"]).trim();
    if let Some(list) = fields.get_mut("message")
        && !list.contains(custom)
    {
        *list = format!("{custom}\n\n{list}");
    }
    alertmanager::convert_group(&json, fields)
}

fn convert_legacy(json: &Value) -> Result<Converted, HttpError> {
    let invalid = |message: &'static str| Err(HttpError::bad_request(message));
    let (state, priority) = match text(&json["state"]) {
        "alerting" | "no_data" => (
            AlertState::Open,
            priority_of(text(&json["tags"]["severity"])),
        ),
        "ok" => (AlertState::Resolved, None),
        // These say nothing about the problem.
        "pending" | "paused" => return Ok(Converted::default()),
        _ => return invalid("state must be alerting, no_data, ok, pending or paused"),
    };
    if !json["ruleId"].is_number() && text(&json["ruleId"]).is_empty() {
        return invalid("a legacy notification requires a ruleId");
    }

    // Different installations use the same rule IDs, so each member includes the host.
    let mut members = String::new();
    if let Some(host) = text(&json["ruleUrl"]).split('/').nth(2) {
        let mut metrics: Vec<_> = list(&json["evalMatches"])
            .iter()
            .map(|series| text(&series["metric"]))
            .collect();
        metrics.push("");
        let report = GroupReport {
            sender: hash_key(host),
            firing: metrics
                .iter()
                .map(|metric| (hash_key(&format!("{host}/{metric}")), Timestamp::EPOCH))
                .collect(),
            ..GroupReport::default()
        };
        members = json!(report).to_string();
    }

    let key = hash_key(&format!("{}/{}", json["orgId"], json["ruleId"]));
    Ok(Converted {
        message: Some(InboundMessage {
            alert: Some((state, key)),
            priority,
            members,
            ..InboundMessage::from_fields(webhooks::grafana(json))
        }),
        response: None,
    })
}
