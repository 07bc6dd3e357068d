//! Helpers for building the replies of this module.

use crate::context::{Caller, Result};
use hubbub_broker::Principal;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::DEFAULT_LIST_ROWS;
use hubbub_shared::protocol::reply::Done;
use hubbub_store::count_fitting;
use serde::Serialize;

/// The number of rows to read for a list. The extra one shows whether the list is truncated.
pub(super) const READ_ROWS: usize = DEFAULT_LIST_ROWS + 1;

/// Returns the size in bytes that a list for `caller` may have.
pub(super) fn max_bytes(caller: &Caller) -> Result<usize> {
    Ok(caller.client()?.outbox.reply_capacity())
}

/// Shortens a list to [`DEFAULT_LIST_ROWS`] rows and about `max_bytes`, but keeps its first row.
/// Returns `true` if any row was removed.
pub(super) fn truncate<T: Serialize>(rows: &mut Vec<T>, max_bytes: usize) -> bool {
    let fitting = count_fitting(rows.iter().map(size), DEFAULT_LIST_ROWS, max_bytes);
    let is_truncated = fitting < rows.len();
    rows.truncate(fitting);
    is_truncated
}

/// Returns the size of a row as JSON, in bytes.
pub(super) fn size<T: Serialize>(row: &T) -> usize {
    serde_json::to_string(row).map_or(0, |json| json.len())
}

/// Returns the account name in a principal, if it has one.
pub(super) fn owner_name(principal: &Principal) -> Option<String> {
    Some(principal.account()?.name.to_string())
}

/// Returns the reply to the deletion of something that does not exist. Deletions are idempotent, so
/// this is a success that carries the message of `missing`.
pub(super) fn nothing_deleted(missing: ProtocolError) -> Done {
    Done::unchanged(missing.message.into_owned())
}
