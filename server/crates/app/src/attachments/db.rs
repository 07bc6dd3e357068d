//! Attachments, stored in chunks to keep transactions short.
//!
//! An upload starts with [`create`] and writes one chunk per transaction. After [`complete`], the
//! attachment is visible, and after [`set_charge`] it counts toward quotas. Deleting an attachment
//! hides it and releases its quota immediately; the store's cleanup removes the chunks later.
//!
//! The `state` column is 0 during the upload, 1 once it is complete, and 2 after deletion.

use super::lifetime;
use hubbub_shared::Timestamp;
use hubbub_shared::tenant::Tenant;
use hubbub_store::{Error, FromRow, Param, Row, Sql, SqlExt, ToParam};
use std::collections::BTreeMap;

/// The maximum size of a chunk in bytes.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The pseudo-owner whose row in `attachment_usage` holds the total of all owners. Locking that row
/// serializes all usage changes.
const ALL_OWNERS: &str = "*";

/// A complete attachment.
#[derive(Debug, Clone)]
pub struct StoredAttachment {
    pub id: i64,
    /// The size in bytes.
    pub size: usize,
    /// The original file name.
    pub filename: Option<String>,
}

/// An attachment that may be deleted to free space.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EvictionCandidate {
    /// The sort key: creation time and id.
    pub cursor: (Timestamp, i64),
    /// The bytes counted toward quotas.
    pub charged: u64,
}

/// Locks the usage counters until the transaction ends, and returns the total quota usage of all
/// owners, in bytes.
pub(crate) fn lock_usage(sql: &mut dyn Sql) -> Result<u64, Error> {
    let upsert = "INSERT INTO attachment_usage (owner, bytes) VALUES ($1, 0)
        ON CONFLICT (owner) DO UPDATE SET bytes = attachment_usage.bytes RETURNING bytes";
    sql.query_one(upsert, &[&ALL_OWNERS])
}

/// Returns a tenant's quota usage, in bytes.
pub(crate) fn usage(sql: &mut dyn Sql, tenant: Tenant) -> Result<u64, Error> {
    usage_of(sql, &owner(tenant))
}

/// Like [`lock_usage`], but without taking the lock.
pub(crate) fn total_usage(sql: &mut dyn Sql) -> Result<u64, Error> {
    usage_of(sql, ALL_OWNERS)
}

fn usage_of(sql: &mut dyn Sql, owner: &str) -> Result<u64, Error> {
    let select = "SELECT bytes FROM attachment_usage WHERE owner = $1";
    Ok(sql.query_opt(select, &[&owner])?.unwrap_or(0))
}

/// Returns the owner that a tenant's attachments are charged to. All tenants without a quota share
/// one owner.
fn owner(tenant: Tenant) -> String {
    if tenant.is_limited() {
        return tenant.to_string();
    }
    Tenant::default().to_string()
}

fn charge(sql: &mut dyn Sql, owner: &str, bytes: u64) -> Result<(), Error> {
    let upsert = "INSERT INTO attachment_usage (owner, bytes) VALUES ($1, $2)
        ON CONFLICT (owner) DO UPDATE SET bytes = attachment_usage.bytes + excluded.bytes";
    let rows = [ALL_OWNERS, owner].map(|owner| vec![Param::Text(owner), bytes.to_param()]);
    sql.execute_many(upsert, &rows).map(drop)
}

/// Creates an empty, incomplete attachment without checking quotas, and returns its id.
///
/// `name` is the last segment of its URL, and `filename` its original name. Deleting `channel` also
/// deletes it.
pub(crate) fn create(
    sql: &mut dyn Sql,
    name: &str,
    filename: Option<&str>,
    channel: Option<&str>,
    tenant: Tenant,
) -> Result<i64, Error> {
    let owner = owner(tenant);
    charge(sql, &owner, 0)?;
    let insert =
        "INSERT INTO attachment (name, channel, owner, created_ms, size, charged, filename, is_kept)
        VALUES ($1, $2, $3, now_ms(), 0, 0, $4, $5) RETURNING id";
    let is_kept = lifetime::is_kept_in(sql, channel)?;
    sql.query_one(insert, &[&name, &channel, &owner, &filename, &is_kept])
}

/// Writes up to [`CHUNK_BYTES`] at `offset`, which must be a multiple of the chunk size. Returns
/// `false` if the attachment was deleted.
pub(crate) fn write_chunk(
    sql: &mut dyn Sql,
    id: i64,
    offset: usize,
    data: &[u8],
) -> Result<bool, Error> {
    let insert = "INSERT INTO attachment_chunk (attachment, start, data)
        SELECT id, $2, $3 FROM attachment WHERE id = $1 AND state = 0";
    Ok(sql.execute(insert, &[&id, &offset, &data])? > 0)
}

/// Resets the timeout after which an incomplete upload is considered abandoned.
pub(crate) fn touch(sql: &mut dyn Sql, id: i64) -> Result<(), Error> {
    let update = "UPDATE attachment SET created_ms = now_ms() WHERE id = $1 AND state = 0";
    sql.execute(update, &[&id]).map(drop)
}

/// Makes an attachment visible.
///
/// Returns `false` if the attachment was deleted or is missing a chunk.
/// Chunks are committed without an fsync, so a database crash can lose the latest ones.
pub(crate) fn complete(sql: &mut dyn Sql, id: i64, size: usize) -> Result<bool, Error> {
    let update = "UPDATE attachment
        SET state = 1, size = $2, created_ms = now_ms()
        WHERE id = $1 AND state = 0
            AND (SELECT count(*) FROM attachment_chunk WHERE attachment = $1) = $3";
    Ok(sql.execute(update, &[&id, &size, &size.div_ceil(CHUNK_BYTES)])? > 0)
}

/// Charges `bytes` to the owner of a complete attachment, without checking quotas. Returns `false`
/// if the attachment was deleted or is already charged.
pub(crate) fn set_charge(sql: &mut dyn Sql, id: i64, bytes: u64) -> Result<bool, Error> {
    let update = "UPDATE attachment SET charged = $2
        WHERE id = $1 AND state = 1 AND charged = 0 RETURNING owner";
    let Some(owner) = sql.query_opt::<String>(update, &[&id, &bytes])? else {
        return Ok(false);
    };
    charge(sql, &owner, bytes)?;
    Ok(true)
}

/// Returns a complete attachment.
pub(crate) fn find(sql: &mut dyn Sql, name: &str) -> Result<Option<StoredAttachment>, Error> {
    let select = "SELECT id, size, filename FROM attachment WHERE name = $1 AND state = 1";
    sql.query_opt(select, &[&name])
}

/// Returns the chunk that starts at an offset, unless it was purged.
pub(crate) fn read_chunk(
    sql: &mut dyn Sql,
    id: i64,
    offset: usize,
) -> Result<Option<Vec<u8>>, Error> {
    let select = "SELECT data FROM attachment_chunk WHERE attachment = $1 AND start = $2";
    sql.query_opt(select, &[&id, &offset])
}

/// Returns the next page of a tenant's attachments that count toward its quota, oldest first, either
/// the [kept](lifetime) ones or the others. `after` is the [`EvictionCandidate::cursor`] at which the previous page ended.
pub(crate) fn oldest_by_owner(
    sql: &mut dyn Sql,
    tenant: Tenant,
    is_kept: bool,
    after: (Timestamp, i64),
) -> Result<Vec<EvictionCandidate>, Error> {
    let select = "SELECT created_ms, id, charged FROM attachment
        WHERE owner = $1 AND state < 2 AND charged > 0 AND (created_ms, id) > ($2, $3)
            AND is_kept = $4
        ORDER BY created_ms, id LIMIT 64";
    sql.query(select, &[&owner(tenant), &after.0, &after.1, &is_kept])
}

/// Like [`oldest_by_owner`], but returns the complete attachments of all other owners.
pub(crate) fn oldest_by_other_owners(
    sql: &mut dyn Sql,
    tenant: Tenant,
    is_kept: bool,
    after: (Timestamp, i64),
) -> Result<Vec<EvictionCandidate>, Error> {
    let select = "SELECT created_ms, id, charged
        FROM attachment
        WHERE state = 1 AND owner <> $1 AND (created_ms, id) > ($2, $3) AND is_kept = $4
        ORDER BY created_ms, id LIMIT 64";
    sql.query(select, &[&owner(tenant), &after.0, &after.1, &is_kept])
}

/// Returns the ids of up to 500 incomplete attachments that have been idle for `max_idle_ms`.
pub(crate) fn abandoned(sql: &mut dyn Sql, max_idle_ms: i64) -> Result<Vec<i64>, Error> {
    let select =
        "SELECT id FROM attachment WHERE state = 0 AND created_ms <= now_ms() - $1 LIMIT 500";
    sql.query(select, &[&max_idle_ms])
}

/// Returns the charge of a tenant's attachments that are not [kept](lifetime), in bytes.
pub(crate) fn unkept_usage(sql: &mut dyn Sql, tenant: Tenant) -> Result<u64, Error> {
    let select = "SELECT CAST(coalesce(sum(charged), 0) AS BIGINT) FROM attachment
        WHERE owner = $1 AND state < 2 AND is_kept = false";
    sql.query_one(select, &[&owner(tenant)])
}

/// Returns each owner of [kept](lifetime) attachments, with their charge in bytes.
pub(crate) fn kept_usage(sql: &mut dyn Sql) -> Result<Vec<(Tenant, u64)>, Error> {
    let select = "SELECT owner, CAST(sum(charged) AS BIGINT) FROM attachment
        WHERE state = 1 AND is_kept = true GROUP BY owner";
    let rows: Vec<(String, u64)> = sql.query(select, &[])?;
    let parse = |(owner, bytes): (String, u64)| (Tenant::from_stored(&owner), bytes);
    Ok(rows.into_iter().map(parse).collect())
}

/// Deletes attachments, and releases their quota.
pub(crate) fn delete(sql: &mut dyn Sql, ids: &[i64]) -> Result<(), Error> {
    if ids.is_empty() {
        return Ok(());
    }
    lock_usage(sql)?;
    let update = "UPDATE attachment
        SET state = 2, name = NULL
        WHERE id = ANY($1) AND state <> 2
        RETURNING owner, charged";
    let rows: Vec<(String, i64)> = sql.query(update, &[&ids])?;
    let mut released = BTreeMap::<&str, i64>::new();
    for (owner, charged) in &rows {
        for owner in [ALL_OWNERS, owner] {
            *released.entry(owner).or_default() += charged;
        }
    }

    let release = "UPDATE attachment_usage SET bytes = bytes - $2 WHERE owner = $1";
    let params = released
        .iter()
        .map(|(owner, bytes)| vec![Param::Text(owner), Param::Int(*bytes)]);
    sql.execute_many(release, &params.collect::<Vec<_>>())?;
    released.remove(ALL_OWNERS);
    let owners: Vec<String> = released.into_keys().map(str::to_owned).collect();
    let delete = "DELETE FROM attachment_usage WHERE owner = ANY($1) AND bytes <= 0";
    sql.execute(delete, &[&owners]).map(drop)
}

/// Deletes the attachment with this name, if there is one.
pub(crate) fn delete_by_name(sql: &mut dyn Sql, name: &str) -> Result<(), Error> {
    let ids = sql.query("SELECT id FROM attachment WHERE name = $1", &[&name])?;
    delete(sql, &ids)
}

/// Deletes the attachment with this name if it was uploaded to `channel`, or to a person if that is
/// `None`. With a `tenant`, it must also be charged to that one.
pub(crate) fn delete_upload(
    sql: &mut dyn Sql,
    name: &str,
    channel: Option<&str>,
    tenant: Option<Tenant>,
) -> Result<(), Error> {
    let select = "SELECT id FROM attachment
        WHERE name = $1 AND coalesce(channel, '') = $2 AND owner = coalesce($3, owner)";
    let channel = channel.unwrap_or_default();
    let ids = sql.query(select, &[&name, &channel, &tenant.map(owner)])?;
    delete(sql, &ids)
}

pub(crate) fn delete_by_channel(sql: &mut dyn Sql, channel: &str) -> Result<(), Error> {
    let select = "SELECT id FROM attachment WHERE channel = $1 AND state < 2";
    let ids = sql.query(select, &[&channel])?;
    delete(sql, &ids)
}

/// Returns whether deleted attachments still have to be purged.
pub(crate) fn needs_purge(sql: &mut dyn Sql) -> Result<bool, Error> {
    sql.exists("SELECT id FROM attachment WHERE state = 2 LIMIT 1", &[])
}

impl FromRow for EvictionCandidate {
    fn from_row(row: &mut Row) -> Result<EvictionCandidate, Error> {
        Ok(EvictionCandidate {
            cursor: (row.take("created_ms")?, row.take("id")?),
            charged: row.take("charged")?,
        })
    }
}

impl FromRow for StoredAttachment {
    fn from_row(row: &mut Row) -> Result<StoredAttachment, Error> {
        Ok(StoredAttachment {
            id: row.take("id")?,
            size: row.take("size")?,
            filename: row.take("filename")?,
        })
    }
}
