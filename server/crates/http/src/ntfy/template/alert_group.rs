//! Reads the alerts of Alertmanager's and Grafana's notifications, however many there are.

use super::webhooks::{is_resolved, text, truncated_alerts};
use crate::error::HttpError;
use crate::ntfy::json;
use crate::request::{MAX_JSON_TREE, check_json_size, json_tree_bytes};
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::encoding::tree;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::protocol::limits::MAX_ALERT_MEMBERS;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Value};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The number of alerts that are read, which bounds the time. Further ones are only counted.
const MAX_READ_ALERTS: usize = 50_000;
/// A body of this size in bytes is too short to hold more than [`MAX_ALERT_MEMBERS`] real alerts.
const SMALL_BODY_BYTES: usize = 32 << 10;
/// The field that [`reduce`] adds to a notification.
pub(super) const OMITTED_RESOLVED: &str = "omittedResolvedAlerts";

/// Returns a notification with only its most urgent and newest alerts, as if the sender had
/// truncated it. The resolved alerts that are left out are counted separately, in the field
/// [`OMITTED_RESOLVED`]. Returns `None` if the body is small, or is not a notification.
///
/// Fails with 413 if one alert, or the rest of the notification, has too many values.
pub(crate) fn reduce(body: &[u8]) -> Result<Option<Value>, HttpError> {
    #[derive(Deserialize)]
    struct Outline<'a> {
        #[serde(borrow)]
        alerts: &'a RawValue,
    }

    let source = json::repair(body);
    let alerts = match serde_json::from_str::<Outline<'_>>(&source) {
        Ok(Outline { alerts }) if body.len() > SMALL_BODY_BYTES => alerts.get(),
        _ => return Ok(None),
    };
    let start = alerts.as_ptr().addr() - source.as_ptr().addr();
    let envelope = [&source[..start], "[]", &source[start + alerts.len()..]].concat();
    check_json_size(envelope.as_bytes())?;
    let (Ok(mut group @ Value::Object(_)), Some(mut rest)) =
        (tree::parse(envelope.as_bytes()), alerts.strip_prefix('['))
    else {
        return Ok(None);
    };

    let mut kept = BTreeMap::new();
    let mut tree_bytes = json_tree_bytes(envelope.as_bytes());
    drop(envelope);
    let is_group_firing = !is_resolved(&group);
    let mut omitted = truncated_alerts(&group);
    let mut omitted_resolved = 0;
    let mut omit = |is_firing: bool| {
        if is_firing && is_group_firing {
            omitted = omitted.saturating_add(1);
        } else {
            omitted_resolved += 1;
        }
    };
    let mut count = 0;
    while let Ok(raw) = <&RawValue>::deserialize(&mut Deserializer::from_str(rest)) {
        rest = rest.trim_start()[raw.get().len()..].trim_start();
        rest = rest.strip_prefix(',').unwrap_or(rest);
        count += 1;
        if count > MAX_READ_ALERTS {
            omit(true);
            continue;
        }

        let bytes = raw.get().as_bytes();
        check_json_size(bytes)?;
        let alert = tree::parse(bytes).unwrap_or_default();
        let started_at = parse_time(&alert["startsAt"]);
        let rank = (
            !is_resolved(&alert),
            priority(&alert),
            started_at,
            member_id(&alert),
        );
        let size = json_tree_bytes(bytes);
        tree_bytes += size;
        tree_bytes -= kept.insert(rank, (alert, size)).map_or(0, |(_, size)| size);

        // The other half of the limit leaves room for the list itself.
        while kept.len() > MAX_ALERT_MEMBERS || kept.len() > 1 && tree_bytes > MAX_JSON_TREE / 2 {
            if let Some(((is_firing, ..), (_, size))) = kept.pop_first() {
                tree_bytes -= size;
                omit(is_firing);
            }
        }
    }

    group["alerts"] = kept.into_values().map(|(alert, _)| alert).collect();
    group["truncatedAlerts"] = omitted.into();
    group[OMITTED_RESOLVED] = omitted_resolved.into();
    Ok(Some(group))
}

/// Identifies an alert within its group.
pub(crate) fn member_id(alert: &Value) -> String {
    match text(&alert["fingerprint"]) {
        "" => hash_key(&alert["labels"].to_string()),
        fingerprint => hash_key(fingerprint),
    }
}

/// Returns the priority for an alert's `severity` label.
pub(crate) fn priority(alert: &Value) -> u8 {
    priority_of(text(&alert["labels"]["severity"])).unwrap_or(DEFAULT_ALERT_PRIORITY)
}

/// Maps a conventional severity name to a priority. Returns `None` for an unknown name.
pub(crate) fn priority_of(severity: &str) -> Option<u8> {
    match severity.to_ascii_lowercase().as_str() {
        "critical" | "emergency" | "fatal" | "page" => Some(5),
        "error" | "high" | "major" => Some(4),
        "warning" | "warn" | "medium" | "minor" => Some(3),
        "info" | "low" | "none" => Some(2),
        _ => None,
    }
}

/// Parses an RFC 3339 time. Returns the epoch if it is missing or Go's zero.
pub(crate) fn parse_time(time: &Value) -> Timestamp {
    let time = chrono::DateTime::parse_from_rfc3339(text(time));
    Timestamp::from_unix_ms(time.map_or(0, |time| time.timestamp_millis().max(0)))
}

/// Derives a key of 16 hexadecimal digits from a sender's identifier.
pub(crate) fn hash_key(identifier: &str) -> String {
    hex(&Sha256::digest(identifier)[..8])
}
