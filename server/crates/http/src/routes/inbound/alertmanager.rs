//! The webhook of Prometheus Alertmanager. Each alert group becomes one alert.

use super::{Converted, InboundMessage, hash_key, parse_object, priority_of, to_key};
use crate::error::HttpError;
use crate::ntfy::template::FieldValues;
use crate::ntfy::template::webhooks::{self, is_resolved, list, text};
use hubbub_shared::message::alert::{AlertState, DEFAULT_ALERT_PRIORITY};
use serde_json::Value;
use std::collections::BTreeSet;

/// The maximum length of a group's member list in bytes, which fits 963 fingerprints.
const MAX_MEMBERS_BYTES: usize = 16 << 10;

/// Converts a notification. Fails with 400 if the body is not one.
pub(super) fn convert(body: &[u8]) -> Result<Converted, HttpError> {
    let group = parse_object(body)?;
    convert_group(&group, webhooks::alertmanager(&group))
}

/// Converts an alert group, whose title, text and click URL are in `fields`.
pub(super) fn convert_group(
    group: &Value,
    mut fields: FieldValues,
) -> Result<Converted, HttpError> {
    // Notifications prefix the title with the alert's current state.
    if let Some(title) = fields.get_mut("title")
        && let Some(name) = title.strip_prefix("🚨 Alert: ")
    {
        *title = name.to_owned();
    }

    let state = match (text(&group["status"]), group["alerts"].is_array()) {
        ("firing", true) => AlertState::Open,
        ("resolved", true) => AlertState::Resolved,
        _ => {
            let example = r#"{"status":"firing","groupKey":"…","alerts":[…]}"#;
            let message = format!("the body is not an alert group; expected {example}");
            return Err(HttpError::new(40000, message));
        }
    };

    let key = match text(&group["groupKey"]) {
        "" => hash_key(&format!("{}{}", group["receiver"], group["groupLabels"])),
        group_key => hash_key(group_key),
    };
    let firing: Vec<&Value> = list(&group["alerts"])
        .iter()
        .filter(|alert| state == AlertState::Open && !is_resolved(alert))
        .collect();
    let priority = |alert: &&Value| {
        priority_of(text(&alert["labels"]["severity"])).unwrap_or(DEFAULT_ALERT_PRIORITY)
    };

    Ok(Converted {
        message: Some(InboundMessage {
            alert: Some((state, key)),
            priority: firing.iter().map(priority).max(),
            members: members(&firing),
            ..InboundMessage::from_fields(fields)
        }),
        response: None,
    })
}

/// Joins the fingerprints of `alerts` with commas. They are sorted, so that the same ones are
/// omitted each time if the list is too long.
fn members(alerts: &[&Value]) -> String {
    let fingerprint = |alert: &&Value| match text(&alert["fingerprint"]) {
        "" => hash_key(&alert["labels"].to_string()),
        fingerprint => to_key(fingerprint),
    };

    let mut members = String::new();
    for member in alerts.iter().map(fingerprint).collect::<BTreeSet<_>>() {
        if members.len() + member.len() > MAX_MEMBERS_BYTES {
            break;
        }
        members.extend([&member, ","]);
    }
    members.pop();
    members
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn member_list_is_bounded_and_independent_of_order() {
        let alerts: Vec<_> = (0..2000)
            .map(|n| json!({"fingerprint": format!("{n:016x}")}))
            .collect();
        let forward = members(&alerts.iter().collect::<Vec<_>>());
        assert_eq!(forward, members(&alerts.iter().rev().collect::<Vec<_>>()));
        assert_eq!(forward.split(',').count(), 963);
        assert!(forward.len() <= MAX_MEMBERS_BYTES);
    }
}
