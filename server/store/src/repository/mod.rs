//! Typed access to the tables that are the same in both databases. Each module is a set of functions over [`Sql`].

pub mod attachment;
mod feed;
pub mod groups;
pub mod history;
pub mod inbox;
pub mod peers;
pub mod queue;
pub mod retained;
pub mod schedule;
pub mod session_queue;
pub mod sessions;

pub use feed::Changes;

use crate::{Error, Sql};

/// Deletes the rows that belong to a channel. Runs in the transaction that deletes the channel.
pub fn delete_channel_dependents(sql: &mut dyn Sql, channel: &str) -> Result<(), Error> {
    retained::delete(sql, channel)?;
    session_queue::discount_channel(sql, channel)?;
    queue::delete_by_channel(sql, channel)?;
    attachment::delete_by_channel(sql, channel)?;
    Ok(())
}

/// Returns whether a channel has jobs, such as schedules and queued messages, or a retained message.
pub fn has_pending_work(sql: &mut dyn Sql, channel: &str) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM job WHERE channel = $1)
        OR EXISTS (SELECT 1 FROM mqtt_retained WHERE channel = $1)";
    sql.query_one(select, &[&channel])?.get(0)
}

/// Excludes other servers that call this until the transaction ends.
pub fn lock_hub(sql: &mut dyn Sql) -> Result<(), Error> {
    sql.query_one("SELECT origin FROM hub FOR UPDATE", &[]).map(drop)
}

/// Returns the database clock, in milliseconds since the Unix epoch.
pub fn now_ms(sql: &mut dyn Sql) -> Result<i64, Error> {
    sql.query_one("SELECT now_ms()", &[])?.get(0)
}
