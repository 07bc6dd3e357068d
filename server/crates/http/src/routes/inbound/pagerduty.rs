//! PagerDuty's Events API v2. The `routing_key` in the body is a Hubbub token.
//!
//! In PagerDuty, each routing key has its own `dedup_key`s (Events API v2, "Trigger Events",
//! in PagerDuty/developer-docs). The header `alert-routing-key` asks the hub for the same.

use super::alertmanager::{self, INSTALLATION_LABELS};
use super::{Converted, InboundMessage, parse_object, to_key};
use crate::body::RequestBody;
use crate::error::HttpError;
use crate::ntfy::template::alert_group::{hash_key, priority_of};
use crate::ntfy::template::webhooks::{list, text};
use crate::request::check_json_size;
use crate::response::{self, Response, ResponseExt};
use hubbub_shared::encoding::tree;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::notification::shorten;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::fmt;

/// How much of the body is searched for the routing key, in bytes. The sender is unauthenticated
/// until then, so this is no more than any connection may buffer.
const ROUTING_KEY_WINDOW: usize = 64 << 10;
/// The maximum length of a `dedup_key` in characters, as in PagerDuty.
const MAX_DEDUP_KEY_CHARS: usize = 255;
/// The maximum length of an alert's text in bytes. Push services accept up to 4 KiB.
const MAX_TEXT_BYTES: usize = 4000;
/// The length in bytes below which a field is not shortened.
const MIN_FIELD_BYTES: usize = 100;
/// The number of alerts that are read from a text, which bounds the memory.
const MAX_TEXT_ALERTS: usize = 5_000;
/// The `dedup_key` of all that Uptime Kuma sends without a monitor, since 2.1.2 and before: its
/// warnings about certificates and domains, and its tests. It never resolves them. See
/// `server/notification-providers/pagerduty.js` in louislam/uptime-kuma.
const KUMA_SHARED_KEYS: [&str; 2] = ["Uptime Kuma/test", "Uptime Kuma/undefined"];

/// The response to a PagerDuty event.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PagerDutyResponse")]
pub(crate) struct Accepted<'a> {
    /// Always `success`.
    status: &'a str,
    /// Always `Event processed`.
    message: &'a str,
    /// The key with which later events refer to the alert. It is generated if the event had none.
    dedup_key: &'a str,
}

/// The response to a PagerDuty event that has failed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PagerDutyError")]
pub(crate) struct Rejected<'a> {
    /// The kind of failure, such as `invalid event`.
    status: &'a str,
    /// A description of that kind of failure.
    message: &'a str,
    /// The specific reasons.
    errors: Vec<&'a str>,
}

/// Returns the routing key from the start of the body, without consuming the body.
pub(crate) async fn peek_routing_key(body: &mut RequestBody) -> Result<Option<String>, HttpError> {
    Ok(find_routing_key(&body.peek(ROUTING_KEY_WINDOW).await?))
}

/// Returns an error response with the fields that PagerDuty's clients expect.
pub(crate) fn error_response(error: &HttpError) -> Response {
    let (status, message) = match error.status() {
        401 | 403 => ("unauthorized", "The routing key was rejected"),
        429 => ("throttle exceeded", "Too many requests"),
        500.. => ("server error", "The event was not processed"),
        _ => ("invalid event", "Event object is invalid"),
    };
    let body = Rejected {
        status,
        message,
        errors: vec![&error.message],
    };
    response::error_with_body(error, response::json(&body))
}

/// Converts an event. Fails with 400 if a required field is missing or invalid.
pub(super) fn convert(body: &[u8]) -> Result<Converted, HttpError> {
    let event = parse_object(body)?;
    let invalid = |message: &'static str| Err(HttpError::bad_request(message));
    let state = match text(&event["event_action"]) {
        "trigger" => AlertState::Open,
        "acknowledge" => AlertState::Acked,
        "resolve" => AlertState::Resolved,
        _ => return invalid("event_action must be trigger, acknowledge or resolve"),
    };
    let dedup_key = match &event["dedup_key"] {
        Value::String(key) if key.chars().count() > MAX_DEDUP_KEY_CHARS => {
            return invalid("dedup_key may have at most 255 characters");
        }
        Value::String(key) if !key.is_empty() => key.clone(),
        Value::Number(key) => key.to_string(),
        _ if state == AlertState::Open => uuid::Uuid::now_v7().simple().to_string(),
        _ => return invalid("acknowledge and resolve require the dedup_key of the trigger"),
    };

    let payload = &event["payload"];
    let summary = text(&payload["summary"]).trim();
    let key = if KUMA_SHARED_KEYS.contains(&&*dedup_key) && !summary.is_empty() {
        hash_key(kuma_subject(summary))
    } else {
        to_key(&dedup_key)
    };
    let mut content = match state {
        AlertState::Open if summary.is_empty() => {
            return invalid(
                r#"trigger requires a summary, as in "payload":{"summary":"disk full"}"#,
            );
        }
        AlertState::Open => InboundMessage {
            title: summary.to_owned(),
            text: details(payload),
            priority: priority_of(text(&payload["severity"])),
            ..InboundMessage::default()
        },
        AlertState::Acked | AlertState::Resolved => InboundMessage {
            title: summary.to_owned(),
            text: state.default_text(&key).unwrap_or_default(),
            ..InboundMessage::default()
        },
    };
    for link in list(&event["links"]) {
        content.add_link(text(&link["text"]), text(&link["href"]));
    }
    if state == AlertState::Open {
        content.add_link(text(&event["client"]), text(&event["client_url"]));
    }
    for image in list(&event["images"]) {
        content.add_image(text(&image["src"]));
    }

    // A group keeps its senders apart by itself, and their replicas may have different tokens.
    content.members = members(&event);
    if content.members.is_empty() {
        content.routing_key = hash_key(text(&event["routing_key"]));
        if let Some(source) = payload["source"].as_str() {
            content.source = hash_key(source);
        }
    }

    let accepted = Accepted {
        status: "success",
        message: "Event processed",
        dedup_key: &dedup_key,
    };
    Ok(Converted {
        message: Some(InboundMessage {
            alert: Some((state, key)),
            ..content
        }),
        response: Some(response::json(&accepted).with_status(StatusCode::ACCEPTED)),
    })
}

/// Returns what a warning of Uptime Kuma is about: its summary without the days that are left.
fn kuma_subject(summary: &str) -> &str {
    let warning = summary.trim_start_matches("[Uptime Kuma Alert] ");
    let warning = warning.trim_start_matches("[undefined] ");
    [" will expire in ", " will be expired in "]
        .into_iter()
        .find_map(|countdown| warning.rsplit_once(countdown))
        .map_or(warning, |(subject, _)| subject)
}

/// Lists the payload's descriptive fields and custom details as `name: value` lines.
fn details(payload: &Value) -> String {
    let mut fields: Vec<(&str, &Value)> = ["source", "component", "group", "class"]
        .map(|name| (name, &payload[name]))
        .into();
    match &payload["custom_details"] {
        Value::Object(custom) => fields.extend(custom.iter().map(|(name, v)| (name.as_str(), v))),
        custom => fields.push(("details", custom)),
    }

    let line = |(name, value): (&str, &Value)| match value {
        Value::Null => None,
        Value::String(text) if text.trim().is_empty() => None,
        Value::String(text) => Some(format!("{name}: {}\n", text.trim())),
        value => Some(format!("{name}: {value}\n")),
    };
    let mut lines: Vec<String> = fields.into_iter().filter_map(line).collect();

    // The longest fields share the bytes that the others leave, so that a long log cannot push out
    // other fields.
    let mut by_length: Vec<&mut String> = lines.iter_mut().collect();
    by_length.sort_by_key(|line| line.len());
    let mut room = MAX_TEXT_BYTES;
    for (others, line) in by_length.into_iter().rev().enumerate().rev() {
        *line = shorten(line, (room / (others + 1)).max(MIN_FIELD_BYTES)).into_owned();
        room = room.saturating_sub(line.len());
    }
    lines.concat()
}

/// Returns the members of a group that Alertmanager has sent in this format, or `""` if there are
/// none.
fn members(event: &Value) -> String {
    let details = &event["payload"]["custom_details"];
    let details = ["firing", "resolved"].map(|name| alerts(&details[name]));
    let [firing, resolved]: [Vec<_>; 2] = details.each_ref().map(|alerts| {
        let has_labels = |alert: &&Value| alert["labels"].is_object();
        list(alerts).iter().filter(has_labels).collect()
    });
    if firing.is_empty() && (resolved.is_empty() || event["event_action"] == "trigger") {
        return String::new();
    }
    let report = alertmanager::report(&event["client_url"], &firing, &resolved);
    json!(report).to_string()
}

/// Returns the array of alerts in a detail. Depending on its version, Alertmanager sends an array,
/// a string that holds one, or a text without start times.
fn alerts(detail: &Value) -> Cow<'_, Value> {
    let Value::String(detail) = detail else {
        return Cow::Borrowed(detail);
    };
    if check_json_size(detail.as_bytes()).is_ok()
        && let Ok(array) = tree::parse(detail.as_bytes())
    {
        return Cow::Owned(array);
    }

    let alerts = detail.split("Labels:\n").skip(1).take(MAX_TEXT_ALERTS);
    let lists = alerts.filter_map(|alert| alert.split("Annotations:").next());
    let alerts = lists.map(|lines| {
        let labels: Map<_, _> = lines
            .lines()
            .filter_map(|line| line.strip_prefix(" - ")?.split_once(" = "))
            .filter(|(name, _)| INSTALLATION_LABELS.contains(name))
            .map(|(name, value)| (name.to_owned(), value.into()))
            .collect();
        json!({"fingerprint": hash_key(lines), "labels": labels})
    });
    Cow::Owned(alerts.collect())
}

/// Returns the top-level `routing_key` of a JSON object that may be truncated. Other values are
/// skipped without building a tree.
fn find_routing_key(json: &[u8]) -> Option<String> {
    struct Finder<'a>(&'a mut Option<String>);

    impl<'de> Visitor<'de> for Finder<'_> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            while let Some(name) = map.next_key::<String>()? {
                if name == "routing_key" {
                    *self.0 = map.next_value()?;
                    break;
                }
                map.next_value::<IgnoredAny>()?;
            }
            Ok(())
        }
    }

    let mut key = None;
    // The visitor stops in the middle of the object, which the parser reports as an error.
    let _ = serde_json::Deserializer::from_slice(json).deserialize_map(Finder(&mut key));
    key.filter(|key| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_top_level_routing_key_is_found() {
        let json = br#"{"payload":{"routing_key":"inner"},"routing_key":"outer","cut":"of"#;
        assert_eq!(find_routing_key(json).as_deref(), Some("outer"));
        for json in [r#"{"routing_key":"cut"#, r#"{"routing_key":1}"#, "[]", ""] {
            assert_eq!(find_routing_key(json.as_bytes()), None, "{json}");
        }
    }
}
