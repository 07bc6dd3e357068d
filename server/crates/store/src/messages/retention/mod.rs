//! Retention: deletes messages that have expired, exceed a byte limit or the disk budget, or belong
//! to deleted channels.
//!
//! Channels with expired messages are found through the indexes on `oldest_ms`. A message's hybrid
//! logical clock (HLC) value is the column `hlc`, and `hlc >> 13` is its time in milliseconds.
//! That time is normally within `MAX_SKEW` of the message's timestamp, so a channel's expired
//! messages come first in HLC order. The partial index `message_skewed` covers the exceptions.

mod attachments;
mod deleter;
pub mod policy;
pub mod typed;

pub use self::deleter::cost;
pub use attachments::purge_attachments;

use self::deleter::{BYTES, DISK, Deleter, MESSAGES};
use super::channels::{parent_share, release_abandoned};
use super::history::raise_watermark;
use crate::key_expiry::KeyExpiry;
use crate::{
    BatchSize, ChannelState, Error, Sql, SqlExt, ToParam, Transaction, WriteIntent, is_automatic,
};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The measured disk usage of a message beyond its size, for the other columns and the index
/// entries.
pub const MESSAGE_OVERHEAD_BYTES: usize = 100;

/// The expiry cutoff for non-durable history advances in this many steps per retention period. For
/// 30 days, that is one step per hour. Each step deletes from all channels together, which writes
/// far fewer pages than deleting continuously.
const EXPIRY_STEPS: i64 = 720;
/// How long a deleted channel's tombstone and an abandoned durable channel are retained, in
/// milliseconds. Allows for a server or a subscriber that is offline for a month.
const TOMBSTONE_TTL_MS: i64 = 30 * 86_400_000;
/// How long a row outlives [`release_abandoned`], so that all servers read the change.
const RELEASE_GRACE: Duration = Duration::from_secs(3_600);
/// The maximum number of messages that one call to [`trim`] deletes.
const MAX_TRIMMED: usize = 25_000;
/// The maximum number of channels that one transaction cleans. Their publishers block until it
/// commits.
const MAX_CHANNELS: usize = 500;
/// The maximum number of channels that one *sweep* selects. A sweep scans the sizes of all channels
/// to find the oversized ones.
const MAX_SWEEP_CHANNELS: usize = 10_000;

/// Selects the id and the [`deleter::LockedRow`] of channels.
macro_rules! select_channel {
    ($condition:literal) => {
        concat!(
            "SELECT id, name IS NULL AS is_deleted, is_durable, max_age_ms, max_bytes, messages,
                bytes, oldest_ms, NOT is_durable OR disk_share IS NOT NULL AS is_budgeted,
                typed_messages, typed_bytes, ",
            is_automatic!(),
            " AS is_automatic FROM channel WHERE ",
            $condition
        )
    };
}

/// Expands to the size of a channel's messages that count toward its retention.
macro_rules! counted_bytes {
    () => {
        concat!(
            "bytes - CASE WHEN ",
            is_automatic!(),
            " THEN typed_bytes ELSE 0 END"
        )
    };
}

/// The parameters that determine which messages have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    pub now: Timestamp,
    /// The retention period of non-durable channels, in milliseconds. Durable channels have their
    /// own.
    pub max_age_ms: i64,
}

impl Expiry {
    /// Disables expiry.
    pub const NEVER: Expiry = Expiry {
        now: Timestamp::EPOCH,
        max_age_ms: i64::MAX,
    };
}

/// The limits on all channels together, except those that an admin or a rule has made durable.
///
/// The disk space is divided into *shares* by max-min fairness: one for all non-durable channels,
/// and one for each [`disk_share`](super::channels::StoredMetadata::disk_share). The largest share
/// loses messages first, so a flood of one share cannot evict the messages of a smaller one.
/// The parts of one [`parent_share`] count as one share, and divide it in the same way.
/// Within a share, private durable channels lose messages last, because others can flood the public
/// ones.
///
/// The channels to which anonymous clients may write shrink first, down to a sixteenth of the
/// space.
#[derive(Clone)]
pub struct Budget {
    /// The maximum disk usage of messages, in bytes.
    pub bytes: u64,
    /// The maximum number of channels. The rows of empty channels are deleted as this limit is
    /// approached.
    pub channels: usize,
    /// Selects the non-durable channels to which anonymous clients may write, or is `None` if there
    /// are no such channels. Their durable ones are those in the share `anonymous`.
    pub is_public: Option<ChannelPredicate>,
}

/// A predicate on the names of channels.
pub type ChannelPredicate = Arc<dyn Fn(&str) -> bool + Send + Sync>;

impl Budget {
    pub const UNLIMITED: Budget = Budget {
        bytes: u64::MAX,
        channels: usize::MAX,
        is_public: None,
    };
}

/// Returns the bytes that count toward [`Budget::bytes`], excluding SQLite's staging table.
pub(crate) fn disk_usage(sql: &mut dyn Sql) -> Result<u64, Error> {
    let select = "SELECT CAST(coalesce(sum(bytes + $1 * messages), 0) AS BIGINT) FROM channel
        WHERE (NOT is_durable OR disk_share IS NOT NULL) AND name IS NOT NULL";
    sql.query_one(select, &[&MESSAGE_OVERHEAD_BYTES])
}

/// Returns `true` if the database has more than `max` channel rows.
pub fn exceeds_channel_limit(sql: &mut dyn Sql, max: usize) -> Result<bool, Error> {
    excess_channels(sql, max).map(|excess| excess > 0)
}

/// Returns by how many the stored channels exceed `max`.
fn excess_channels(sql: &mut dyn Sql, max: usize) -> Result<usize, Error> {
    // Counting is slow, so check the greatest id first, which is an upper bound.
    let select = "SELECT CASE WHEN (SELECT max(id) FROM channel) > $1
            THEN (SELECT count(*) FROM channel)
            ELSE 0 END";
    let count: usize = sql.query_one(select, &[&max])?;
    Ok(count.saturating_sub(max))
}

/// Deletes the oldest messages of a non-durable channel that exceeds `limits` (messages and bytes).
///
/// Does nothing until a limit is exceeded by 25%, because deleting in batches modifies half as many
/// pages as deleting one message at a time. A large batch trims down to the limits, and a small one
/// to 122.5% of them. Returns the [`cost`] of the work done.
pub fn trim(
    sql: &mut dyn Transaction,
    name: &str,
    limits: (u64, u64),
    size: BatchSize,
) -> Result<usize, Error> {
    if !needs_trim(sql.channel_state(name)?, limits) {
        return Ok(0);
    }
    let target = |limit: u64| match size {
        BatchSize::Small => limit + limit / 4 - limit / 40,
        BatchSize::Large => limit,
    };
    sql.flush_channel(name)?;
    trim_now(sql, [(name, (target(limits.0), target(limits.1)))])
}

pub(crate) fn needs_trim(channel: ChannelState, (messages, bytes): (u64, u64)) -> bool {
    let counted_messages = channel.messages.saturating_sub(channel.typed_messages);
    let counted_bytes = channel.bytes.saturating_sub(channel.typed_bytes);
    !channel.is_durable
        && (counted_messages > messages + messages / 4 || counted_bytes > bytes + bytes / 4)
}

/// Like [`trim`], but without the 25% slack, and for several channels with their limits. The
/// transaction must not have cached copies of their rows.
///
/// Removes all messages from the search index at once. Otherwise, FTS5 would compact segments whose
/// remaining entries are about to be deleted too.
pub(crate) fn trim_now<'a>(
    sql: &mut dyn Sql,
    channels: impl IntoIterator<Item = (&'a str, (u64, u64))>,
) -> Result<usize, Error> {
    let select = select_channel!(
        "name = $1 AND NOT is_durable
            AND (messages - typed_messages > $2 OR bytes - typed_bytes > $3)"
    );
    let mut rows = Vec::new();
    let mut targets = Vec::new();
    for (name, (messages, bytes)) in channels {
        if let Some((id, row)) = sql.query_opt(select, &[&name, &messages, &bytes])? {
            targets.push((id, messages, bytes));
            rows.push((id, row));
        }
    }

    let budget = MAX_TRIMMED * rows.len();
    let mut deleter = Deleter::new(sql, rows, budget);
    for (id, messages, bytes) in targets {
        deleter.enforce(id, MESSAGES, messages as i64)?;
        deleter.enforce(id, BYTES, bytes as i64)?;
    }
    let work = budget - deleter.remaining;
    deleter.finish().map(|()| work)
}

/// The limit that an oversized channel is shrunk for.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Retention,
    Budget,
}

/// The state of a server's incremental cleanup.
#[derive(Default)]
pub(crate) struct Cleaner {
    key_expiry: KeyExpiry,
    /// The budget to enforce in the next sweep, or `None` if no sweep is pending.
    pub sweep: Option<Budget>,
    /// The channels that may have outgrown their byte limit since they were last checked. Holds at
    /// most [`MAX_SWEEP_CHANNELS`].
    written: HashSet<String>,
    /// The ids of the channels that were found too large. Those over the budget are ordered largest
    /// first.
    oversized: VecDeque<(i64, Limit)>,
    /// The size to which the channels over the budget are shrunk.
    target_size: i64,
    /// The bytes that must still be freed from those channels.
    excess_bytes: i64,
}

impl Cleaner {
    /// Records the channels of a synchronous commit, so that their byte limits are enforced without
    /// a sweep.
    pub(crate) fn record_writes(&mut self, intents: &[WriteIntent]) {
        for WriteIntent { channel, .. } in intents {
            if self.written.len() < MAX_SWEEP_CHANNELS && !self.written.contains(channel) {
                self.written.insert(channel.clone());
            }
        }
    }

    /// Deletes about `limit` idempotency keys and about `limit` messages, or fewer if they are
    /// large, and purges deleted attachments. Returns `true` if work remains.
    pub(crate) fn clean(
        &mut self,
        sql: &mut dyn Transaction,
        expiry: Expiry,
        limit: usize,
    ) -> Result<bool, Error> {
        let delete = "DELETE FROM idempotency_key
            WHERE at_ms <= (SELECT max(at_ms)
                FROM (SELECT at_ms FROM idempotency_key WHERE at_ms < $1
                    ORDER BY at_ms LIMIT $2) AS oldest)";
        let cutoff = self.key_expiry.cutoff(expiry.now);
        let deleted_keys =
            sql.execute(delete, &[&cutoff, &limit])? + super::keys::expire(sql, cutoff, limit)?;
        let has_messages = self.clean_messages(sql, expiry, limit)?;
        Ok(purge_attachments(sql)? || has_messages || deleted_keys >= limit as u64)
    }

    fn clean_messages(
        &mut self,
        sql: &mut dyn Transaction,
        expiry: Expiry,
        limit: usize,
    ) -> Result<bool, Error> {
        let is_idle = self.oversized.is_empty();
        if let Some(budget) = self.sweep.take_if(|_| is_idle) {
            let excess = excess_channels(sql, budget.channels - budget.channels / 4)?;
            let (purged, evicted_hlc) = purge_channels(sql, expiry.now, excess)?;
            self.select_oversized(sql, budget)?;
            let has_released = purged < excess
                && release_abandoned(sql, expiry.now, TOMBSTONE_TTL_MS, MAX_SWEEP_CHANNELS)?;
            if evicted_hlc > Hlc::ZERO || has_released {
                // Locking channels after the hub or the watermark could deadlock, so leave the
                // remaining work to the next transaction.
                return raise_watermark(sql, evicted_hlc).map(|()| true);
            }
        } else if is_idle && !self.written.is_empty() {
            let is_complete = self.written.len() < MAX_SWEEP_CHANNELS;
            self.select_oversized_durable(sql, is_complete)?;
        }

        let step_ms = (expiry.max_age_ms / EXPIRY_STEPS).max(1);
        let exact_cutoff = expiry.now.sub_ms(expiry.max_age_ms);
        let default_cutoff = Timestamp::from_unix_ms(exact_cutoff.unix_ms() / step_ms * step_ms);
        let select_due =
            "SELECT id FROM (SELECT id FROM channel WHERE name IS NULL LIMIT $3) AS deleted
            UNION ALL SELECT id FROM (
                SELECT id FROM channel WHERE is_durable AND oldest_ms + max_age_ms < $1
                ORDER BY oldest_ms + max_age_ms LIMIT $3) AS durable
            UNION ALL SELECT id FROM (
                SELECT id FROM channel WHERE NOT is_durable AND oldest_ms < $2
                ORDER BY oldest_ms LIMIT $3) AS others";
        let oversized = self.oversized.iter().take(MAX_CHANNELS);
        let mut ids: Vec<i64> = oversized.map(|(id, _)| *id).collect();
        let oversized_count = ids.len();
        let room = MAX_CHANNELS - ids.len();
        ids.extend(sql.query::<i64>(select_due, &[&expiry.now, &default_cutoff, &room])?);
        ids.truncate(MAX_CHANNELS);
        if ids.is_empty() {
            return Ok(false);
        }

        let lock = select_channel!("id = ANY($1) ORDER BY id FOR UPDATE");
        let rows = sql.query(lock, &[&ids])?;
        let mut deleter = Deleter::new(sql, rows, limit);
        let is_done = self.shrink_oversized(&mut deleter, oversized_count)?
            && deleter.expire_all(expiry.now, default_cutoff)?;
        deleter.finish()?;

        let has_pending_check = self.sweep.is_some() || !self.written.is_empty();
        Ok(!is_done || ids.len() == MAX_CHANNELS || has_pending_check)
    }

    /// Selects the durable channels that exceed their byte limit, among those that were written or
    /// among all.
    fn select_oversized_durable(
        &mut self,
        sql: &mut dyn Sql,
        only_written: bool,
    ) -> Result<(), Error> {
        let written = std::mem::take(&mut self.written);
        let ids: Vec<i64> = if only_written {
            // Unlike `is_durable`, the `CASE` cannot make the planner choose a partial index.
            let select = concat!(
                "SELECT id FROM channel WHERE name = ANY($1) AND ",
                counted_bytes!(),
                " > CASE WHEN is_durable THEN max_bytes END"
            );
            sql.query(select, &[&Vec::from_iter(written)])?
        } else {
            let select = concat!(
                "SELECT id FROM channel WHERE is_durable AND ",
                counted_bytes!(),
                " > max_bytes LIMIT $1"
            );
            sql.query(select, &[&MAX_SWEEP_CHANNELS])?
        };
        if ids.len() == MAX_SWEEP_CHANNELS {
            // There may be more.
            self.sweep.get_or_insert(Budget::UNLIMITED);
        }

        self.excess_bytes = 0;
        self.oversized = ids.into_iter().map(|id| (id, Limit::Retention)).collect();
        Ok(())
    }

    /// Scans all channels and selects the oversized ones.
    fn select_oversized(&mut self, sql: &mut dyn Sql, budget: Budget) -> Result<(), Error> {
        self.select_oversized_durable(sql, false)?;

        let excess = disk_usage(sql)?.saturating_sub(budget.bytes) as i64;
        if excess == 0 {
            return Ok(());
        }

        let mut channels = strangers_channels(sql, &budget)?;
        let held: i64 = channels.iter().map(|(_, size)| size).sum();
        self.excess_bytes = excess.min(held - (budget.bytes / 16) as i64);
        if self.excess_bytes <= 0 {
            (channels, self.excess_bytes) = largest_share_channels(sql, excess)?;
        }
        channels.truncate(MAX_SWEEP_CHANNELS);
        let (count, size) = level_largest(&channels, self.excess_bytes);
        self.target_size = size;
        self.oversized
            .extend(channels[..count].iter().map(|&(id, _)| (id, Limit::Budget)));

        // Schedule another sweep if the selected channels may not free enough.
        if count > 0 && (self.excess_bytes < excess || count == MAX_SWEEP_CHANNELS || size == 0) {
            self.sweep = Some(budget);
        }
        Ok(())
    }

    /// Shrinks the first `count` oversized channels. Returns `false` if the deleter's work budget
    /// ran out first.
    fn shrink_oversized(&mut self, deleter: &mut Deleter<'_>, count: usize) -> Result<bool, Error> {
        for _ in 0..count {
            let (id, limit) = self.oversized[0];
            let is_done = match (deleter.channel(id), limit) {
                (Some(channel), Limit::Retention) if channel.is_durable => {
                    deleter.enforce(id, BYTES, channel.max_bytes.unwrap_or(i64::MAX))?
                }
                (Some(channel), Limit::Budget) if channel.is_budgeted && self.excess_bytes > 0 => {
                    let size = channel.size(DISK);
                    let max = self.target_size.max(size - self.excess_bytes);
                    let is_done = deleter.shrink(id, DISK, max)?;
                    self.excess_bytes -= size - deleter.size(id, DISK);
                    is_done
                }
                _ => true,
            };
            if !is_done {
                return Ok(false);
            }
            self.oversized.pop_front();
        }
        Ok(true)
    }
}

/// Returns the id and the size in bytes of each channel to which anonymous clients may write,
/// largest first.
fn strangers_channels(sql: &mut dyn Sql, budget: &Budget) -> Result<Vec<(i64, i64)>, Error> {
    let mut channels = Vec::new();
    let Some(is_public) = &budget.is_public else {
        return Ok(channels);
    };
    let select = "SELECT id, bytes + $1 * messages, name, is_durable FROM channel
        WHERE id > $2 AND name IS NOT NULL AND messages > 0
            AND (NOT is_durable OR disk_share = 'anonymous')
        ORDER BY id LIMIT $3";
    let mut after = 0_i64;
    loop {
        let rows: Vec<(i64, i64, String, bool)> = sql.query(
            select,
            &[&MESSAGE_OVERHEAD_BYTES, &after, &MAX_SWEEP_CHANNELS],
        )?;
        for (id, size, name, is_durable) in &rows {
            after = *id;
            if *is_durable || is_public(name) {
                channels.push((*id, *size));
            }
        }
        if rows.len() < MAX_SWEEP_CHANNELS {
            channels.sort_by_key(|&(_, size)| Reverse(size));
            return Ok(channels);
        }
    }
}

/// Returns the id and the size in bytes of the largest channels in the share that shrinks first to
/// free `excess` bytes, and how many of those bytes it must free.
fn largest_share_channels(sql: &mut dyn Sql, excess: i64) -> Result<(Vec<(i64, i64)>, i64), Error> {
    let select_shares =
        "SELECT coalesce(disk_share, ''), CAST(sum(bytes + $1 * messages) AS BIGINT) AS size
        FROM channel
        WHERE (NOT is_durable OR disk_share IS NOT NULL) AND name IS NOT NULL AND messages > 0
        GROUP BY disk_share ORDER BY size DESC";
    let shares: Vec<(String, i64)> = sql.query(select_shares, &[&MESSAGE_OVERHEAD_BYTES])?;
    let Some((share, share_excess)) = largest_share(&shares, excess) else {
        return Ok((Vec::new(), 0));
    };

    let select_channels = "SELECT id, bytes + $1 * messages AS size
        FROM channel
        WHERE CASE WHEN is_durable THEN disk_share ELSE '' END = $3
            AND name IS NOT NULL AND messages > 0
            AND ($4 OR NOT is_durable OR name NOT IN (SELECT name FROM private_channel))
        ORDER BY size DESC, last_hlc LIMIT $2";
    let overhead = MESSAGE_OVERHEAD_BYTES;
    let mut select = |include_private: bool| {
        let params: [&dyn ToParam; 4] = [&overhead, &MAX_SWEEP_CHANNELS, &share, &include_private];
        sql.query(select_channels, &params)
    };
    let mut channels = select(false)?;
    if channels.is_empty() {
        channels = select(true)?;
    }
    Ok((channels, share_excess))
}

/// Returns the share that shrinks first to free `excess` bytes, and how many of them it must free.
/// `shares` holds names and sizes in bytes, largest first.
fn largest_share(shares: &[(String, i64)], excess: i64) -> Option<(&str, i64)> {
    let mut totals: BTreeMap<&str, i64> = BTreeMap::new();
    for (share, size) in shares {
        *totals.entry(parent_share(share)).or_default() += size;
    }
    let mut totals = Vec::from_iter(totals);
    totals.sort_by_key(|&(_, size)| Reverse(size));
    let (parent, excess) = largest_excess(&totals, excess)?;

    let parts: Vec<(&str, i64)> = shares
        .iter()
        .map(|(share, size)| (share.as_str(), *size))
        .filter(|(share, _)| parent_share(share) == parent)
        .collect();
    largest_excess(&parts, excess)
}

/// Returns the first of `shares`, which are ordered largest first, and the bytes by which
/// [`level_largest`] shrinks it.
fn largest_excess<'a>(shares: &[(&'a str, i64)], excess: i64) -> Option<(&'a str, i64)> {
    let (_, level) = level_largest(shares, excess);
    shares.first().map(|&(share, size)| (share, size - level))
}

/// Returns how many of `sizes` must shrink to free `excess` bytes, and their common size afterward.
/// Each entry is a key and a size in bytes, largest first.
fn level_largest<K>(sizes: &[(K, i64)], excess: i64) -> (usize, i64) {
    let mut sum = 0;
    let mut level = 0;
    for (count, &(_, size)) in sizes.iter().enumerate() {
        if size <= level {
            return (count, level);
        }
        sum += size;
        level = (sum - excess).max(0) / (count as i64 + 1);
    }
    (sizes.len(), level)
}

/// Deletes old tombstones, and up to `excess` of the least recently used empty channels.
///
/// Returns the number of deleted rows, and the greatest HLC value up to which those channels had lost
/// messages, or 0.
fn purge_channels(sql: &mut dyn Sql, now: Timestamp, excess: usize) -> Result<(usize, Hlc), Error> {
    let tombstone_cutoff = now.sub_ms(TOMBSTONE_TTL_MS);
    let mut purged = 0;
    let mut evicted_hlc = Hlc::ZERO;
    if excess > 0 {
        let delete = "DELETE FROM channel WHERE id IN (
                SELECT id FROM channel
                WHERE messages = 0 AND NOT is_permanent AND NOT is_durable
                    AND (deleted_ms IS NULL OR deleted_ms < $3)
                    AND (version = 0 OR created_ms < $2)
                    AND id NOT IN (SELECT channel FROM staged_message)
                ORDER BY last_hlc LIMIT $1 FOR UPDATE SKIP LOCKED)
            RETURNING evicted_hlc";
        let limit = excess.min(MAX_SWEEP_CHANNELS);
        let grace_cutoff = now - RELEASE_GRACE;
        let hlcs: Vec<Hlc> = sql.query(delete, &[&limit, &grace_cutoff, &tombstone_cutoff])?;
        purged = hlcs.len();
        evicted_hlc = hlcs.into_iter().max().unwrap_or(Hlc::ZERO);
    }

    let delete =
        "DELETE FROM channel WHERE deleted_ms < $1 AND last_hlc >> 13 < $1 AND evicted_hlc = 0
        AND messages = 0 AND NOT is_permanent AND NOT is_durable";
    sql.execute(delete, &[&tombstone_cutoff])
        .map(|tombstones| (purged + tombstones as usize, evicted_hlc))
}
