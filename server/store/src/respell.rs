//! The data migration to Unicode channel names. Earlier versions percent-encoded spaces and all characters beyond ASCII.
//!
//! Messages keep their `reply` and their headers, so readers that publish them again must call [`respell`].

use crate::{Error, Param, Sql, ToParam, Value};
use hubbub_shared::access::Kind;
use hubbub_shared::names::respell;
use serde_json::value::{to_raw_value, RawValue};
use std::collections::{BTreeMap, HashSet};

/// The rows that are updated in one round trip.
const BATCH: usize = 1_000;

/// A column that contains channel names.
struct Column {
    /// Selects the scope and the value of the rows that may have to change. Values are unique within their scope.
    select: &'static str,
    /// Takes the new value, the scope and the old value.
    update: &'static str,
    convert: fn(&str) -> Option<String>,
}

macro_rules! column {
    ($table:literal, $column:literal, $scope:literal, $convert:expr) => {
        Column {
            select: concat!(
                "SELECT ",
                $scope,
                ", ",
                $column,
                " FROM ",
                $table,
                " WHERE ",
                $column,
                " LIKE '%!%%' ESCAPE '!'"
            ),
            update: concat!(
                "UPDATE ",
                $table,
                " SET ",
                $column,
                " = $1 WHERE ",
                $scope,
                " = $2 AND ",
                $column,
                " = $3"
            ),
            convert: $convert,
        }
    };
}

const COLUMNS: &[Column] = &[
    column!("channel", "name", "0", name),
    column!("queue", "name", "0", key),
    column!("consumer_group", "pattern", "name", name),
    column!("job", "channel", "id", name),
    column!("job", "key", "queue", schedule_key),
    column!("job", "metadata", "id", json),
    column!("attachment", "channel", "id", name),
    column!("acl_rule", "subject", "who", subject),
    column!("token", "can", "id", rules),
    column!("mqtt_retained", "reply", "channel", name),
    column!("mqtt_retained", "channel", "0", name),
    column!("legacy_queue", "pattern", "group_name", name),
    column!("access", "entry", "key", json),
    column!("access", "key", "0", key),
];

const INCOMING: Column = column!("incoming", "channel", "id", name);

/// Gives all stored names their current spelling. Only PostgreSQL has the table `incoming`.
pub(crate) fn run(sql: &mut dyn Sql, has_incoming: bool) -> Result<(), Error> {
    COLUMNS.iter().chain(has_incoming.then_some(&INCOMING)).try_for_each(|column| convert(sql, column))
}

fn convert(sql: &mut dyn Sql, column: &Column) -> Result<(), Error> {
    let rows = sql.query(column.select, &[])?;
    let id = |scope: &Value, value: &str| format!("{scope:?}{value}");
    let mut taken = HashSet::new();
    for row in &rows {
        taken.insert(id(&row.0[0], row.get(1)?));
    }

    for batch in rows.chunks(BATCH) {
        let mut changes = Vec::new();
        for row in batch {
            let (scope, old) = (&row.0[0], row.get::<&str>(1)?);
            let Some(mut new) = (column.convert)(old).filter(|new| new != old) else { continue };
            // Only names with a literal `%` can collide: `50%` and `50%25` were two channels.
            while new.contains('%') && !taken.insert(id(scope, &new)) {
                new = new.replacen('%', "~%", 1);
                log::warn!(old = old, new = new.as_str(); "renamed a channel whose new spelling is taken");
                // The rules for its new spelling must also protect its history.
                let copy =
                    "INSERT INTO acl_rule SELECT who, $1, access, account FROM acl_rule WHERE subject = $2
                    ON CONFLICT DO NOTHING";
                if column.select == COLUMNS[0].select {
                    sql.execute(copy, &[&new, &old])?;
                }
            }
            changes.push((new, scope, old));
        }
        let params: Vec<Vec<Param<'_>>> = changes
            .iter()
            .map(|(new, scope, old)| vec![new.to_param(), scope.to_param(), old.to_param()])
            .collect();
        sql.execute_many(column.update, &params)?;
    }
    Ok(())
}

fn name(old: &str) -> Option<String> {
    Some(respell(old).into_owned())
}

/// Converts the subject of an ACL rule.
fn subject(old: &str) -> Option<String> {
    let prefix =
        [Kind::Service, Kind::Person].map(Kind::prefix).into_iter().find(|prefix| old.starts_with(prefix));
    let prefix = prefix.unwrap_or_default();
    Some(format!("{prefix}{}", respell(&old[prefix.len()..])))
}

/// Converts a JSON array of rules such as `read=SUBJECT`.
fn rules(old: &str) -> Option<String> {
    let convert = |rule: &String| {
        let (access, old) = rule.split_once('=')?;
        Some(format!("{access}={}", subject(old)?))
    };
    let rules: Vec<String> = serde_json::from_str(old).ok()?;
    serde_json::to_string(&rules.iter().map(convert).collect::<Option<Vec<_>>>()?).ok()
}

/// Converts the name of a queue, or a key of the table `access`.
fn key(old: &str) -> Option<String> {
    if let Some(channel) = old.strip_prefix("value/mqtt/retained/") {
        return Some(format!("value/mqtt/retained/{}", respell(channel)));
    }
    if let Some(rule) = old.strip_prefix("policy/keep/") {
        let (pattern, limits) = rule.rsplit_once('=')?;
        return Some(format!("policy/keep/{}={limits}", respell(pattern)));
    }
    match old.splitn(3, '/').collect::<Vec<_>>()[..] {
        ["group", group, pattern] => Some(format!("group/{group}/{}", respell(pattern))),
        ["rule", who, old] => Some(format!("rule/{who}/{}", subject(old)?)),
        _ => None,
    }
}

fn schedule_key(old: &str) -> Option<String> {
    let [scope, channel, key] = old.splitn(3, '\t').collect::<Vec<_>>()[..] else { return None };
    Some(format!("{scope}\t{}\t{key}", respell(channel)))
}

/// Converts the names in a JSON record, and leaves the publisher's payload and headers as they are.
fn json(old: &str) -> Option<String> {
    let string = |old: &str| serde_json::to_string(&respell(&serde_json::from_str::<String>(old).ok()?)).ok();
    let raw = |new: String| RawValue::from_string(new).ok();

    // A queued MQTT message of version 0.2.0 is its channel and its content.
    if let Ok([channel, message]) = serde_json::from_str::<[&RawValue; 2]>(old) {
        return Some(format!("[{},{}]", string(channel.get())?, json(message.get())?));
    }
    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(old).ok()?;
    let mut is_changed = false;
    for (key, value) in &mut fields {
        let new = match key.as_str() {
            "data" | "payload" | "headers" => None,
            "channel" | "reply" => string(value.get()),
            "can" => rules(value.get()),
            _ => json(value.get()),
        };
        if let Some(new) = new.filter(|new| new != value.get()).and_then(raw) {
            (*value, is_changed) = (new, true);
        }
    }
    Some(if is_changed { to_raw_value(&fields).ok()?.get().to_owned() } else { old.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_keys_are_converted() {
        for (old, new) in [
            ("rule/ann/service:%24SRV.b%C3%BCro", "rule/ann/service:%24SRV.büro"),
            ("group/g/a/b%20c.>", "group/g/a/b c.>"),
            ("policy/keep/b%C3%BCro.*=60/", "policy/keep/büro.*=60/"),
            ("value/mqtt/retained/b%C3%BCro", "value/mqtt/retained/büro"),
        ] {
            assert_eq!(key(old).as_deref(), Some(new));
        }
    }

    #[test]
    fn names_in_records_are_converted_but_not_in_payloads() {
        let record = |name: &str| {
            let message = format!(r#"{{"data":{{"channel":"a%20b"}},"reply":"{name}"}}"#);
            format!(
                r#"{{"Token":{{"can":["read={name}"]}},"message":["{name}",{message}],"will":{{"channel":"{name}"}}}}"#
            )
        };
        assert_eq!(json(&record("a%20b")), Some(record("a b")));
    }
}
