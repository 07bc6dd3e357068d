//! Frees the space of deleted attachments.

use crate::{Error, Sql, SqlExt};

/// Removes the chunks of deleted attachments, at most 4 MiB per call. Returns whether there may be
/// more.
pub fn purge_attachments(sql: &mut dyn Sql) -> Result<bool, Error> {
    let select = "SELECT id
        FROM attachment
        WHERE state = 2
        ORDER BY created_ms, id LIMIT 16 FOR UPDATE SKIP LOCKED";
    let ids: Vec<i64> = sql.query(select, &[])?;
    if ids.is_empty() {
        return Ok(false);
    }

    let delete_chunks = "DELETE FROM attachment_chunk WHERE (attachment, start) IN
        (SELECT attachment, start FROM attachment_chunk WHERE attachment = ANY($1) LIMIT 16)";
    sql.request_scrub();
    sql.execute(delete_chunks, &[&ids])?;
    let delete_empty = "DELETE FROM attachment
        WHERE id = ANY($1) AND NOT EXISTS
            (SELECT 1 FROM attachment_chunk WHERE attachment_chunk.attachment = attachment.id)";
    sql.execute(delete_empty, &[&ids])?;
    Ok(true)
}
