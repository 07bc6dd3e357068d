//! Queries and helpers that the modules of all tables share.

use crate::{Error, Sql, SqlExt};
use hubbub_shared::Timestamp;

/// The number of rows that [`first_accepted`] reads at a time, which bounds its memory use.
pub const PAGE_ROWS: usize = 10_000;

/// Returns the database clock.
pub fn now(sql: &mut dyn Sql) -> Result<Timestamp, Error> {
    sql.query_one("SELECT now_ms()", &[])
}

/// Returns the text that sorts after all names which start with `prefix`.
pub fn prefix_end(prefix: &str) -> String {
    // `char::MAX` is a noncharacter, which no name contains.
    format!("{prefix}{}", char::MAX)
}

/// Returns the first `limit` rows whose first column, a channel name, passes `accept`. Unlike with
/// SQL's `LIMIT`, rejected rows do not count, so they cannot affect the result.
///
/// `page_after` selects the [`PAGE_ROWS`] rows that follow a given row, or the first ones.
pub fn first_accepted<T: Clone>(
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
