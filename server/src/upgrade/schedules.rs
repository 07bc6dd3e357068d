//! Imports the scheduled messages of earlier versions from the `legacy_schedule` table.

use hubbub_engine::schedules::{Envelope, Schedule, Sender};
use hubbub_hub::{Item, Principal};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::migrate_stored_name;
use hubbub_store::repository::{queue, schedule};
use hubbub_store::{Error, Row, Transaction};

/// Converts each row to a timer in the durable queue, skipping any whose ID already exists.
pub(super) fn import(sql: &mut dyn Transaction) -> Result<(), Error> {
    let select = "SELECT server, id, due_ms, created_ms, channel, sender, principal,
            is_json, payload, headers, reply
        FROM legacy_schedule
        ORDER BY due_ms, id";
    let rows = sql.query(select, &[])?;
    if rows.is_empty() {
        return Ok(());
    }

    let queue = queue::open(sql, schedule::QUEUE)?;
    for row in rows {
        let converted = convert(&row)?;
        if schedule::get(sql, &converted.value.id.to_string())?.is_none() {
            converted.write(sql, queue)?;
        }
    }
    sql.execute("DELETE FROM legacy_schedule", &[]).map(drop)
}

fn convert(row: &Row) -> Result<Schedule, Error> {
    let from: String = row.get(5)?;
    // Treat a principal that cannot be parsed as anonymous, which grants the fewest permissions.
    let principal = serde_json::from_str(row.get(6)?).unwrap_or(Some(Principal::Anonymous));
    let scope = principal
        .as_ref()
        .map(Principal::namespace)
        .unwrap_or_default();
    let envelope = Envelope {
        id: MessageId {
            server: row.get(0)?,
            hlc: row.get(1)?,
        },
        key: None,
        at_ms: row.get(2)?,
        created_ms: row.get(3)?,
        sender: principal.map_or_else(|| Sender::Name(from.clone()), Sender::Principal),
        from,
    };
    let payload = if row.get(7)? {
        Payload::Json(row.get(8)?)
    } else {
        Payload::Text(row.get(8)?)
    };
    let item = Item {
        payload,
        headers: row.get(9)?,
        reply: row.get::<Option<&str>>(10)?.map(migrate_stored_name),
    };
    Ok(Schedule::new(
        &scope,
        &migrate_stored_name(row.get(4)?),
        envelope,
        item.to_message(),
    ))
}
