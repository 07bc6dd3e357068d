//! Typed queries on the tables common to both backends. Each module is a set of functions over
//! [`Sql`].

pub mod alerts;
pub mod amendments;
pub mod attachment;
pub mod calendars;
pub mod certificates;
pub mod channels;
pub mod conversations;
pub mod destinations;
pub mod envelope;
pub mod feed;
pub mod groups;
pub mod history;
pub mod inbox;
pub mod liveness;
mod matching_channels;
pub mod monitors;
pub mod mqtt;
pub mod oncall;
pub mod peers;
pub mod providers;
pub mod queue;
pub mod redundancy;
pub mod retention;
pub mod schedule;
pub mod search;
pub mod silences;
pub mod unread;
pub mod usage;

pub use feed::{FeedChanges, FeedCursor};

use crate::{Error, Sql, SqlExt};

/// The number of rows that [`first_accepted`] reads at a time, which bounds its memory use.
const PAGE_ROWS: usize = 10_000;

/// Acquires the hub-wide lock, which is held until the transaction ends.
pub fn lock_hub(sql: &mut dyn Sql) -> Result<(), Error> {
    sql.query_one::<String>("SELECT origin FROM hub FOR UPDATE", &[])
        .map(drop)
}

/// Returns `true` if the database has ever contained an account, ACL rule or ban.
pub fn has_acl(sql: &mut dyn Sql) -> Result<bool, Error> {
    let select = "SELECT EXISTS (SELECT 1 FROM acl_state WHERE had_acl)";
    sql.query_one(select, &[])
}

/// Returns the database clock, in milliseconds since the Unix epoch.
pub fn now_ms(sql: &mut dyn Sql) -> Result<i64, Error> {
    sql.query_one("SELECT now_ms()", &[])
}

/// Returns the text that sorts after all names which start with `prefix`.
fn prefix_end(prefix: &str) -> String {
    // `char::MAX` is a noncharacter, which no name contains.
    format!("{prefix}{}", char::MAX)
}

/// Returns the first `limit` rows whose first column, a channel name, passes `accept`. Unlike with
/// SQL's `LIMIT`, rejected rows do not count, so they cannot affect the result.
///
/// `page_after` selects the [`PAGE_ROWS`] rows that follow a given row, or the first ones.
fn first_accepted<T: Clone>(
    limit: usize,
    accept: impl Fn(&str) -> bool,
    mut page_after: impl FnMut(Option<&(String, T)>) -> Result<Vec<(String, T)>, Error>,
) -> Result<Vec<(String, T)>, Error> {
    let mut accepted = Vec::new();
    let mut last = None;
    loop {
        let page = page_after(last.as_ref())?;
        last = page.get(PAGE_ROWS - 1).cloned();
        let rows = page.into_iter().filter(|(name, _)| accept(name));
        accepted.extend(rows.take(limit - accepted.len()));
        if last.is_none() || accepted.len() == limit {
            return Ok(accepted);
        }
    }
}
