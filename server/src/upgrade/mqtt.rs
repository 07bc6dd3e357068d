//! Imports MQTT state from the rows `value/mqtt/…` of the table `access`. A row without an entry is a deletion.

use crate::translate::{each_header, Draft};
use hubbub_hub::quota::Tenant;
use hubbub_store::repository::retained::{self, Retained};
use hubbub_store::{Error, Row, Transaction};
use serde::Deserialize;

/// The member with which a value was charged to a tenant.
#[derive(Deserialize)]
struct Charged<T> {
    quota: Option<String>,
    #[serde(flatten)]
    value: T,
}

impl<T> Charged<T> {
    fn owner(&self) -> String {
        self.quota.clone().unwrap_or_else(|| Tenant::default().to_string())
    }
}

pub(super) fn import_retained(sql: &mut dyn Transaction) -> Result<(), Error> {
    for row in take(sql, "value/mqtt/retained/")? {
        let (channel, at_ms) = (row.get::<&str>(0)?, row.get(1)?);
        let message = row.get::<Option<&str>>(2)?.and_then(parse::<Charged<Draft<'_>>>).map(|stored| {
            let (draft, mut expires_ms) = (&stored.value, None);
            each_header(draft.headers.as_deref().unwrap_or("{}"), |name, value| {
                if name == "mqtt-expires" {
                    expires_ms = value.parse().ok();
                }
            });
            Retained {
                owner: stored.owner(),
                expires_ms,
                headers: draft.headers.as_deref().map(str::to_owned),
                reply: draft.reply.as_deref().map(str::to_owned),
                payload: draft.stored_payload().into_owned(),
            }
        });
        retained::import(sql, channel, message.as_ref(), at_ms)?;
    }
    Ok(())
}

/// Deletes the rows whose keys have a prefix. Returns the rest of each key, its time and its entry.
fn take(sql: &mut dyn Transaction, prefix: &str) -> Result<Vec<Row>, Error> {
    let delete = "DELETE FROM access WHERE substr(key, 1, length(CAST($1 AS TEXT))) = $1
        RETURNING substr(key, length(CAST($1 AS TEXT)) + 1), at_ms, entry";
    sql.query(delete, &[&prefix])
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Option<T> {
    serde_json::from_str(json).inspect_err(|error| log::warn!("dropped unreadable MQTT state: {error}")).ok()
}
