//! The webhook of Prometheus Alertmanager. Each alert group becomes one alert.

use super::{Converted, InboundMessage, parse_object};
use crate::error::HttpError;
use crate::ntfy::template::FieldValues;
use crate::ntfy::template::alert_group::{self, hash_key, member_id, parse_time};
use crate::ntfy::template::webhooks::{self, is_resolved, list, text, truncated_alerts};
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{AlertState, GroupReport};
use hyper::Uri;
use serde_json::{Value, json};

/// The labels that conventionally name an installation. They separate Alertmanagers whose
/// `externalURL` does not.
pub(super) const INSTALLATION_LABELS: [&str; 6] = [
    "cluster",
    "env",
    "environment",
    "prometheus",
    "region",
    "site",
];

/// The hosts by which any installation may call itself, as Grafana does by default.
const LOCAL_HOSTS: [&str; 4] = ["localhost", "127.0.0.1", "[::1]", "0.0.0.0"];

/// Converts a notification. Fails with 400 if the body is not one.
pub(super) fn convert(body: &[u8]) -> Result<Converted, HttpError> {
    let group = alert_group::reduce(body)?.map_or_else(|| parse_object(body), Ok)?;
    convert_group(&group, webhooks::alertmanager(&group))
}

/// Converts an alert group, whose content is in `fields`.
pub(super) fn convert_group(
    group: &Value,
    mut fields: FieldValues,
) -> Result<Converted, HttpError> {
    // Notifications prefix the title with the alert's current state.
    if let Some(title) = fields.get_mut("title")
        && let Some(name) = ["🚨 Alert: ", "✅ Resolved: "]
            .iter()
            .find_map(|state| title.strip_prefix(state))
    {
        *title = name.to_owned();
    }

    let invalid = |problem: &str| {
        let example = r#"{"status":"firing","groupKey":"…","alerts":[{"labels":{…}}]}"#;
        Err(HttpError::bad_request(format!(
            "{problem}; expected {example}"
        )))
    };
    let state = match (text(&group["status"]), group["alerts"].is_array()) {
        ("firing", true) => AlertState::Open,
        ("resolved", true) => AlertState::Resolved,
        _ => return invalid("the body is not an alert group"),
    };
    let has_keys = |value: &Value| value.as_object().is_some_and(|object| !object.is_empty());
    let key = match text(&group["groupKey"]) {
        "" if !has_keys(&group["groupLabels"]) => return invalid("the group has no groupKey"),
        "" => hash_key(&format!("{}{}", group["receiver"], group["groupLabels"])),
        group_key => hash_key(group_key),
    };

    let alerts = list(&group["alerts"]);
    let is_named =
        |alert: &Value| has_keys(&alert["labels"]) || !text(&alert["fingerprint"]).is_empty();
    if !alerts.iter().all(is_named) {
        return invalid("an alert has neither labels nor a fingerprint");
    }
    let (firing, resolved): (Vec<_>, Vec<_>) = alerts
        .iter()
        .partition(|alert| state == AlertState::Open && !is_resolved(alert));
    let mut report = report(&group["externalURL"], &firing, &resolved);
    report.omitted = truncated_alerts(group).try_into().unwrap_or(u32::MAX);
    if state == AlertState::Open && report.firing.is_empty() && report.omitted == 0 {
        return invalid("the group is firing, but none of its alerts is");
    }

    Ok(Converted {
        message: Some(InboundMessage {
            alert: Some((state, key)),
            priority: firing.into_iter().map(alert_group::priority).max(),
            members: json!(report).to_string(),
            ..InboundMessage::from_fields(fields)
        }),
        response: None,
    })
}

/// Describes the alerts of the Alertmanager at `url`.
pub(super) fn report(url: &Value, firing: &[&Value], resolved: &[&Value]) -> GroupReport {
    // One Alertmanager can serve several clusters, so labels identify the sender only if its URL
    // has a local host.
    let labels = match firing.iter().chain(resolved).next() {
        Some(alert) if !names_installation(text(url)) => &alert["labels"],
        _ => &Value::Null,
    };
    let installation = INSTALLATION_LABELS.map(|name| &labels[name]);
    let member = |alert: &&Value| (member_id(alert), parse_time(&alert["startsAt"]));
    let ends = resolved.iter().map(|alert| parse_time(&alert["endsAt"]));
    GroupReport {
        sender: hash_key(&json!([url, installation]).to_string()),
        firing: firing.iter().map(member).collect(),
        omitted: 0,
        resolved: resolved.iter().map(member).collect(),
        ended_at: ends.max().unwrap_or(Timestamp::EPOCH),
    }
}

/// Returns `true` if `url` has a host other than the local one.
fn names_installation(url: &str) -> bool {
    let url: Uri = url.to_ascii_lowercase().parse().unwrap_or_default();
    url.host().is_some_and(|host| !LOCAL_HOSTS.contains(&host))
}
