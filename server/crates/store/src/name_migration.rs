//! Converts stored channel names to Unicode. Earlier versions percent-encoded spaces and non-ASCII
//! characters.
//!
//! The `reply` field and headers of stored messages are not converted, so code that republishes
//! them must convert the names itself.

use crate::{Error, Param, Sql, ToParam, Value};
use hubbub_shared::names::migrate_stored_name;
use hubbub_shared::protocol::access::SubjectKind;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::{BTreeMap, HashSet};

/// The maximum number of rows updated in one round trip.
const BATCH_SIZE: usize = 1_000;

/// A column that contains channel names.
struct Column {
    /// Selects the scope and value of each row that may need conversion. The *scope* is a second
    /// column, within which the values are unique. It is the constant 0 if they are unique across
    /// the table.
    select: &'static str,
    /// Updates one row, given the new value, the scope and the old value.
    update: &'static str,
    convert: fn(&str) -> Option<String>,
}

/// Defines a [`Column`] from its table, name, scope and conversion function.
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
    column!("channel", "name", "0", convert_name),
    column!("queue", "name", "0", convert_key),
    column!("consumer_group", "pattern", "name", convert_name),
    column!("job", "channel", "id", convert_name),
    column!("job", "key", "queue", convert_schedule_key),
    column!("job", "metadata", "id", convert_json),
    column!("attachment", "channel", "id", convert_name),
    // `who` is the grantee of a rule, and `can` holds the restrictions of a token.
    column!("acl_rule", "subject", "who", convert_subject),
    column!("token", "can", "id", convert_token_rules),
    column!("mqtt_retained", "reply", "channel", convert_name),
    column!("mqtt_retained", "channel", "0", convert_name),
    column!("legacy_queue", "pattern", "group_name", convert_name),
    column!("access", "entry", "key", convert_json),
    column!("access", "key", "0", convert_key),
];

const INCOMING: Column = column!("incoming", "channel", "id", convert_name);

/// Converts all stored names. `has_incoming` is `true` for PostgreSQL, the only backend with an
/// `incoming` table.
pub(crate) fn run(sql: &mut dyn Sql, has_incoming: bool) -> Result<(), Error> {
    COLUMNS
        .iter()
        .chain(has_incoming.then_some(&INCOMING))
        .try_for_each(|column| convert_column(sql, column))
}

fn convert_column(sql: &mut dyn Sql, column: &Column) -> Result<(), Error> {
    let rows = sql.query(column.select, &[])?;
    let scoped_name = |scope: &Value, value: &str| format!("{scope:?}{value}");
    let mut used_names = HashSet::new();
    for row in &rows {
        used_names.insert(scoped_name(&row.0[0], row.get(1)?));
    }

    for batch in rows.chunks(BATCH_SIZE) {
        let mut changes = Vec::new();
        for row in batch {
            let scope = &row.0[0];
            let old = row.get::<&str>(1)?;
            let Some(mut new) = (column.convert)(old).filter(|new| new != old) else {
                continue;
            };
            // Only names with a literal `%` can collide: `50%` and `50%25` used to be distinct
            // channels.
            while new.contains('%') && !used_names.insert(scoped_name(scope, &new)) {
                new = new.replacen('%', "~%", 1);
                log::warn!(
                    old = old, new = new.as_str();
                    "renamed a channel because its converted name is already in use"
                );
                // If this is the `channel` table, copy the ACL rules so that the renamed channel's
                // history stays protected.
                let copy_rules = "INSERT INTO acl_rule
                    SELECT who, $1, access, account
                    FROM acl_rule
                    WHERE subject = $2
                    ON CONFLICT DO NOTHING";
                if column.select == COLUMNS[0].select {
                    sql.execute(copy_rules, &[&new, &old])?;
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

fn convert_name(old: &str) -> Option<String> {
    Some(migrate_stored_name(old).into_owned())
}

/// Converts the subject of an ACL rule: a name or pattern with an optional prefix such as
/// `service:`.
fn convert_subject(old: &str) -> Option<String> {
    let prefix = [SubjectKind::Service, SubjectKind::Person]
        .map(SubjectKind::prefix)
        .into_iter()
        .find(|prefix| old.starts_with(prefix));
    let prefix = prefix.unwrap_or_default();
    Some(format!(
        "{prefix}{}",
        migrate_stored_name(&old[prefix.len()..])
    ))
}

/// Converts a JSON array of rules such as `read=SUBJECT`.
fn convert_token_rules(old: &str) -> Option<String> {
    let convert = |rule: &String| {
        let (access, old) = rule.split_once('=')?;
        Some(format!("{access}={}", convert_subject(old)?))
    };
    let rules: Vec<String> = serde_json::from_str(old).ok()?;
    serde_json::to_string(&rules.iter().map(convert).collect::<Option<Vec<_>>>()?).ok()
}

/// Converts a queue name or a key of the `access` table.
fn convert_key(old: &str) -> Option<String> {
    if let Some(channel) = old.strip_prefix("value/mqtt/retained/") {
        return Some(format!(
            "value/mqtt/retained/{}",
            migrate_stored_name(channel)
        ));
    }
    if let Some(rule) = old.strip_prefix("policy/keep/") {
        let (pattern, limits) = rule.rsplit_once('=')?;
        return Some(format!(
            "policy/keep/{}={limits}",
            migrate_stored_name(pattern)
        ));
    }
    match old.splitn(3, '/').collect::<Vec<_>>()[..] {
        ["group", group, pattern] => {
            Some(format!("group/{group}/{}", migrate_stored_name(pattern)))
        }
        ["rule", principal, old] => Some(format!("rule/{principal}/{}", convert_subject(old)?)),
        _ => None,
    }
}

/// Converts the channel name in the key of a scheduled message's job.
fn convert_schedule_key(old: &str) -> Option<String> {
    let [scope, channel, key] = old.splitn(3, '\t').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(format!("{scope}\t{}\t{key}", migrate_stored_name(channel)))
}

/// Converts the names in a JSON record, leaving message payloads and headers untouched.
fn convert_json(old: &str) -> Option<String> {
    let convert_string = |old: &str| {
        serde_json::to_string(&migrate_stored_name(
            &serde_json::from_str::<String>(old).ok()?,
        ))
        .ok()
    };
    let raw = |new: String| RawValue::from_string(new).ok();

    // Version 0.2.0 stored a queued MQTT message as `[channel, message]`.
    if let Ok([channel, message]) = serde_json::from_str::<[&RawValue; 2]>(old) {
        return Some(format!(
            "[{},{}]",
            convert_string(channel.get())?,
            convert_json(message.get())?
        ));
    }

    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(old).ok()?;
    let mut is_changed = false;
    for (key, value) in &mut fields {
        let new = match key.as_str() {
            "data" | "payload" | "headers" => None,
            "channel" | "reply" => convert_string(value.get()),
            "can" => convert_token_rules(value.get()),
            _ => convert_json(value.get()),
        };
        if let Some(new) = new.filter(|new| new != value.get()).and_then(raw) {
            (*value, is_changed) = (new, true);
        }
    }
    Some(if is_changed {
        to_raw_value(&fields).ok()?.get().to_owned()
    } else {
        old.to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_names_in_keys() {
        for (old, new) in [
            (
                "rule/ann/service:%24SRV.b%C3%BCro",
                "rule/ann/service:%24SRV.büro",
            ),
            ("group/g/a/b%20c.>", "group/g/a/b c.>"),
            ("policy/keep/b%C3%BCro.*=60/", "policy/keep/büro.*=60/"),
            ("value/mqtt/retained/b%C3%BCro", "value/mqtt/retained/büro"),
        ] {
            assert_eq!(convert_key(old).as_deref(), Some(new));
        }
    }

    #[test]
    fn converts_names_in_json_but_not_in_payloads() {
        let record = |name: &str| {
            let message = format!(r#"{{"data":{{"channel":"a%20b"}},"reply":"{name}"}}"#);
            format!(
                r#"{{"Token":{{"can":["read={name}"]}},"message":["{name}",{message}],"will":{{"channel":"{name}"}}}}"#
            )
        };
        assert_eq!(convert_json(&record("a%20b")), Some(record("a b")));
    }
}
