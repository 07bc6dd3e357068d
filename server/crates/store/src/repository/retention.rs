//! Retention: deletes messages that have expired, exceed a byte limit or the disk budget, or belong
//! to deleted channels.
//!
//! Channels with expired messages are found through the indexes on `oldest_ms`. A message's hybrid
//! logical clock (HLC) value is the column `place`, and `place >> 13` is its time in milliseconds.
//! That time is normally within `MAX_SKEW_MS` of the message's timestamp, so a channel's expired
//! messages come first in HLC order. The partial index `message_skewed` covers the exceptions.
//!
//! In the schema, `kept` means durable and `stays` means permanent. `keep_ms` and `keep_bytes` are
//! the retention limits, and the table `once` stores idempotency keys.

use super::history::raise_watermark;
use super::search;
use crate::key_expiry::KeyExpiry;
use crate::{ChannelState, Error, Row, Sql, Transaction};
use hubbub_shared::message::id::MessageId;
use std::collections::{HashMap, VecDeque};

/// Must match the constant in the definition of `message_skewed`.
const MAX_SKEW_MS: i64 = 2_000;
/// The expiry cutoff for non-durable history advances in this many steps per retention period. For
/// 30 days, that is one step per hour. Each step deletes from all channels together, which writes
/// far fewer pages than deleting continuously.
const EXPIRY_STEPS: i64 = 720;
/// How long a deleted channel's tombstone is retained, in milliseconds. Allows for a server that is
/// offline for a month.
const TOMBSTONE_TTL_MS: i64 = 30 * 86_400_000;
/// The maximum number of messages that one call to [`trim`] deletes.
const MAX_TRIMMED: usize = 25_000;
/// The maximum number of channels that one transaction cleans. Their publishers block until it
/// commits.
const MAX_CHANNELS: usize = 100;
/// The maximum number of channels that one *sweep* selects. A sweep scans the sizes of all channels
/// to find the oversized ones.
const MAX_SWEEP_CHANNELS: usize = 10_000;
/// The size of a database page. Deleting this many bytes costs as much as deleting one short
/// message.
const PAGE_BYTES: i64 = 4_096;

/// A way to measure a channel's size: the weight of each byte, and the weight of each message.
#[derive(Clone, Copy)]
struct SizeMetric(i64, i64);

const BYTES: SizeMetric = SizeMetric(1, 0);
const MESSAGES: SizeMetric = SizeMetric(0, 1);
/// Disk usage, including a measured overhead per message for the other columns and the index
/// entries.
const DISK: SizeMetric = SizeMetric(1, 100);

impl SizeMetric {
    fn size(self, bytes: i64, messages: i64) -> i64 {
        self.0 * bytes + self.1 * messages
    }
}

/// Selects the columns that [`LockedChannel::decode`] expects.
macro_rules! select_channel {
    ($condition:literal) => {
        concat!(
            "SELECT id, name IS NULL, kept, keep_ms, keep_bytes, messages, bytes, oldest_ms FROM \
             channel WHERE ",
            $condition
        )
    };
}

/// The parameters that determine which messages have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The retention period of non-durable channels, in milliseconds. Durable channels have their
    /// own.
    pub max_age_ms: i64,
}

impl Expiry {
    /// Disables expiry.
    pub const NEVER: Expiry = Expiry {
        now_ms: 0,
        max_age_ms: i64::MAX,
    };
}

/// The limits on all non-durable channels together.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    /// The maximum disk usage of messages, in bytes.
    pub bytes: u64,
    /// The maximum number of channels. The rows of empty channels are deleted as this limit is
    /// approached.
    pub channels: usize,
}

impl Budget {
    pub const UNLIMITED: Budget = Budget {
        bytes: u64::MAX,
        channels: usize::MAX,
    };
}

/// Returns `true` if the database has more than `max` channel rows.
pub fn exceeds_channel_limit(sql: &mut dyn Sql, max: usize) -> Result<bool, Error> {
    // Counting is slow, so check the greatest id first, which is an upper bound.
    let select = "SELECT CASE WHEN (SELECT max(id) FROM channel) > $1
            THEN (SELECT count(*) FROM channel) > $1
            ELSE false END";
    sql.query_one(select, &[&max])?.get(0)
}

/// Deletes the oldest messages of a non-durable channel until it is within `limits` (messages and
/// bytes).
///
/// Does nothing until a limit is exceeded by 25%, because deleting in batches modifies half as many
/// pages as deleting one message at a time.
pub fn trim(sql: &mut dyn Transaction, name: &str, limits: (u64, u64)) -> Result<(), Error> {
    if needs_trim(sql.channel_state(name)?, limits) {
        sql.flush_channel(name)?;
        trim_now(sql, name, limits)?;
    }
    Ok(())
}

pub(crate) fn needs_trim(channel: ChannelState, (messages, bytes): (u64, u64)) -> bool {
    !channel.is_durable
        && (channel.messages > messages + messages / 4 || channel.bytes > bytes + bytes / 4)
}

/// Like [`trim`], but without the 25% slack. The transaction must not have a cached copy of the
/// channel's row.
pub(crate) fn trim_now(
    sql: &mut dyn Sql,
    name: &str,
    (messages, bytes): (u64, u64),
) -> Result<(), Error> {
    let select = select_channel!("name = $1 AND NOT kept AND (messages > $2 OR bytes > $3)");
    let Some(row) = sql.query_opt(select, &[&name, &messages, &bytes])? else {
        return Ok(());
    };
    let mut channel = LockedChannel::decode(&row)?;
    let mut deleter = Deleter {
        sql,
        remaining: MAX_TRIMMED,
    };
    deleter.shrink(&mut channel, MESSAGES, messages as i64)?;
    deleter.shrink(&mut channel, BYTES, bytes as i64)?;
    channel.store(sql)
}

/// The state of a server's incremental cleanup.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    key_expiry: KeyExpiry,
    /// The budget to enforce in the next sweep, or `None` if no sweep is pending.
    pub sweep: Option<Budget>,
    /// The ids of the channels that the last sweep found too large. Non-durable channels are
    /// ordered largest first.
    oversized: VecDeque<i64>,
    /// The size to which oversized non-durable channels are shrunk.
    target_size: i64,
    /// The bytes that must still be freed to meet the budget.
    excess_bytes: i64,
}

impl Cleaner {
    /// Deletes about `limit` idempotency keys and about `limit` messages, or fewer if they are
    /// large. Returns `true` if work remains.
    pub(crate) fn clean(
        &mut self,
        sql: &mut dyn Sql,
        expiry: Expiry,
        limit: usize,
    ) -> Result<bool, Error> {
        let delete = "DELETE FROM once
            WHERE at_ms <= (SELECT max(at_ms)
                FROM (SELECT at_ms FROM once WHERE at_ms < $1 ORDER BY at_ms LIMIT $2) AS oldest)";
        let deleted_keys =
            sql.execute(delete, &[&self.key_expiry.cutoff_ms(expiry.now_ms), &limit])?;
        Ok(self.clean_messages(sql, expiry, limit)? || deleted_keys >= limit as u64)
    }

    fn clean_messages(
        &mut self,
        sql: &mut dyn Sql,
        expiry: Expiry,
        limit: usize,
    ) -> Result<bool, Error> {
        let is_idle = self.oversized.is_empty();
        if let Some(budget) = self.sweep.take_if(|_| is_idle) {
            let evicted_hlc = purge_channels(sql, expiry.now_ms, budget.channels)?;
            self.select_oversized(sql, budget)?;
            if evicted_hlc > 0 {
                // Raising the watermark and then locking channels could deadlock, so leave the
                // remaining work to the next transaction.
                return raise_watermark(sql, evicted_hlc).map(|()| true);
            }
        }

        let step_ms = (expiry.max_age_ms / EXPIRY_STEPS).max(1);
        let default_cutoff = expiry.now_ms.saturating_sub(expiry.max_age_ms) / step_ms * step_ms;
        let select_due =
            "SELECT id FROM (SELECT id FROM channel WHERE name IS NULL LIMIT $3) AS deleted
            UNION ALL SELECT id FROM (
                SELECT id FROM channel WHERE kept AND oldest_ms + keep_ms < $1
                ORDER BY oldest_ms + keep_ms LIMIT $3) AS durable
            UNION ALL SELECT id FROM (
                SELECT id FROM channel WHERE NOT kept AND oldest_ms < $2
                ORDER BY oldest_ms LIMIT $3) AS others";
        let mut ids: Vec<i64> = self.oversized.iter().copied().take(MAX_CHANNELS).collect();
        for row in sql.query(
            select_due,
            &[&expiry.now_ms, &default_cutoff, &(MAX_CHANNELS - ids.len())],
        )? {
            ids.push(row.get(0)?);
        }
        ids.truncate(MAX_CHANNELS);
        if ids.is_empty() {
            return Ok(false);
        }

        let mut channels = HashMap::new();
        for row in sql.query(
            select_channel!("id = ANY($1) ORDER BY id FOR UPDATE"),
            &[&ids],
        )? {
            channels.insert(row.get::<i64>(0)?, LockedChannel::decode(&row)?);
        }

        let mut deleter = Deleter {
            sql,
            remaining: limit,
        };
        for id in &ids {
            if let Some(channel) = channels.remove(id) {
                let cutoff_ms = if channel.is_durable {
                    channel.max_age_ms.map(|ms| expiry.now_ms - ms)
                } else {
                    Some(default_cutoff)
                };
                if !self.clean_channel(&mut deleter, channel, cutoff_ms)? {
                    return Ok(true);
                }
            }
            self.oversized.pop_front();
        }
        Ok(ids.len() == MAX_CHANNELS || self.sweep.is_some())
    }

    /// Scans all channels and selects the oversized ones.
    fn select_oversized(&mut self, sql: &mut dyn Sql, budget: Budget) -> Result<(), Error> {
        let select_durable = "SELECT id FROM channel WHERE kept AND bytes > keep_bytes LIMIT $1";
        self.oversized = sql
            .query(select_durable, &[&MAX_SWEEP_CHANNELS])?
            .iter()
            .map(|row| row.get(0))
            .collect::<Result<_, _>>()?;

        let select_total =
            "SELECT CAST(coalesce(sum(bytes + $1 * messages), 0) AS BIGINT) FROM channel
            WHERE NOT kept AND name IS NOT NULL";
        self.excess_bytes = sql
            .query_one(select_total, &[&DISK.1])?
            .get::<u64>(0)?
            .saturating_sub(budget.bytes) as i64;
        if self.excess_bytes == 0 {
            return Ok(());
        }

        // Compute `target_size`. Select channels in descending order of size, until shrinking all
        // selected channels to one common size frees `excess_bytes`.
        let select_largest = "SELECT id, bytes + $1 * messages AS size
            FROM channel
            WHERE NOT kept AND name IS NOT NULL AND messages > 0
            ORDER BY size DESC, last_place LIMIT $2";
        let mut sum = 0;
        self.target_size = 0;
        for (count, row) in (1..).zip(sql.query(select_largest, &[&DISK.1, &MAX_SWEEP_CHANNELS])?) {
            let size: i64 = row.get(1)?;
            if size <= self.target_size {
                break;
            }
            self.oversized.push_back(row.get(0)?);
            sum += size;
            self.target_size = (sum - self.excess_bytes).max(0) / count;
        }
        // Schedule another sweep if the selected channels cannot free enough.
        self.sweep = (sum < self.excess_bytes && sum > 0).then_some(budget);
        Ok(())
    }

    /// Expires the messages before `cutoff_ms` and enforces the size limits. Returns `false` if the
    /// deleter's work budget ran out first.
    fn clean_channel(
        &mut self,
        deleter: &mut Deleter<'_>,
        mut channel: LockedChannel,
        cutoff_ms: Option<i64>,
    ) -> Result<bool, Error> {
        if channel.is_deleted {
            let is_done = deleter.expire(&mut channel, i64::MAX)?;
            if is_done {
                deleter
                    .sql
                    .execute("DELETE FROM channel WHERE id = $1", &[&channel.id])?;
            }
            return Ok(is_done);
        }

        let mut is_done = true;
        if let Some(cutoff_ms) =
            cutoff_ms.filter(|cutoff| channel.oldest_ms.is_some_and(|ms| ms < *cutoff))
        {
            is_done = deleter.expire(&mut channel, cutoff_ms)?;
            if is_done {
                channel.oldest_ms = oldest_ms(deleter.sql, channel.id, cutoff_ms)?;
            }
        }
        if channel.is_durable {
            let max_bytes = channel.max_bytes.unwrap_or(i64::MAX);
            is_done &= deleter.shrink(&mut channel, BYTES, max_bytes)?;
        } else if !self.oversized.is_empty() && self.excess_bytes > 0 {
            let size = channel.size(DISK);
            is_done &= deleter.shrink(
                &mut channel,
                DISK,
                self.target_size.max(size - self.excess_bytes),
            )?;
            self.excess_bytes -= size - channel.size(DISK);
        }

        channel.store(deleter.sql).map(|()| is_done)
    }
}

/// Deletes old tombstones. If the number of channels exceeds 75% of `max`, also deletes the least
/// recently used empty channels.
///
/// Returns the greatest HLC value up to which the deleted channels had lost messages, or 0.
fn purge_channels(sql: &mut dyn Sql, now_ms: i64, max: usize) -> Result<u64, Error> {
    let max = max - max / 4;
    let mut evicted_hlc = 0;
    if exceeds_channel_limit(sql, max)? {
        let excess = sql
            .query_one("SELECT count(*) FROM channel", &[])?
            .get::<usize>(0)?
            .saturating_sub(max);
        let delete = "DELETE FROM channel WHERE id IN (
                SELECT id FROM channel
                WHERE messages = 0 AND NOT stays AND NOT kept AND deleted_ms IS NULL
                    AND id NOT IN (SELECT channel FROM staged_message)
                ORDER BY last_place LIMIT $1 FOR UPDATE SKIP LOCKED)
            RETURNING evicted_place";
        for row in sql.query(delete, &[&excess.min(MAX_SWEEP_CHANNELS)])? {
            evicted_hlc = row.get::<u64>(0)?.max(evicted_hlc);
        }
    }

    let delete =
        "DELETE FROM channel WHERE deleted_ms < $1 AND last_place >> 13 < $1 AND evicted_place = 0
        AND messages = 0 AND NOT stays AND NOT kept";
    sql.execute(delete, &[&(now_ms - TOMBSTONE_TTL_MS)])
        .map(|_| evicted_hlc)
}

/// The locked row of a channel.
struct LockedChannel {
    id: i64,
    is_deleted: bool,
    is_durable: bool,
    max_age_ms: Option<i64>,
    max_bytes: Option<i64>,
    messages: i64,
    bytes: i64,
    oldest_ms: Option<i64>,
    /// The greatest HLC value deleted since the row was read.
    evicted_hlc: i64,
}

impl LockedChannel {
    fn decode(row: &Row) -> Result<LockedChannel, Error> {
        Ok(LockedChannel {
            id: row.get(0)?,
            is_deleted: row.get(1)?,
            is_durable: row.get(2)?,
            max_age_ms: row.get(3)?,
            max_bytes: row.get(4)?,
            messages: row.get(5)?,
            bytes: row.get(6)?,
            oldest_ms: row.get(7)?,
            evicted_hlc: 0,
        })
    }

    fn store(&self, sql: &mut dyn Sql) -> Result<(), Error> {
        if self.evicted_hlc > 0 {
            super::amendments::prune(sql, self.id, self.evicted_hlc)?;
        }
        let update = "UPDATE channel
            SET messages = $2, bytes = $3, oldest_ms = $4,
                evicted_place = CASE WHEN evicted_place < $5 THEN $5 ELSE evicted_place END
            WHERE id = $1";
        sql.execute(
            update,
            &[
                &self.id,
                &self.messages,
                &self.bytes,
                &self.oldest_ms,
                &self.evicted_hlc,
            ],
        )
        .map(drop)
    }

    fn size(&self, metric: SizeMetric) -> i64 {
        metric.size(self.bytes, self.messages)
    }
}

/// Deletes messages within a work budget. Methods return `false` if the budget ran out before they
/// finished.
struct Deleter<'a> {
    sql: &'a mut dyn Sql,
    /// The remaining work budget. Each message costs 1, plus 1 for every [`PAGE_BYTES`] of its
    /// size.
    remaining: usize,
}

/// Selects the oldest `$4` messages of channel `$1` with an HLC value below `$2` and a timestamp
/// before `$3`.
const SELECT_OLDEST: &str = "SELECT place, message.bytes
    FROM message
    WHERE channel = $1 AND place < $2 AND at_ms < $3
    ORDER BY place LIMIT $4";

impl Deleter<'_> {
    /// Deletes the messages with a timestamp before `cutoff_ms`.
    fn expire(&mut self, channel: &mut LockedChannel, cutoff_ms: i64) -> Result<bool, Error> {
        let select_skewed = "SELECT place, message.bytes
            FROM message
            WHERE channel = $1 AND abs(at_ms - (place >> 13)) > 2000 AND at_ms < $2
            ORDER BY at_ms LIMIT $3";
        let before = MessageId::hlc_at(cutoff_ms.saturating_add(MAX_SKEW_MS));

        let oldest = self.sql.query(
            SELECT_OLDEST,
            &[&channel.id, &before, &cutoff_ms, &self.remaining],
        )?;
        self.delete(channel, &oldest, cutoff_ms)?;
        let skewed = self
            .sql
            .query(select_skewed, &[&channel.id, &cutoff_ms, &self.remaining])?;
        self.delete(channel, &skewed, cutoff_ms)?;
        Ok(self.remaining > 0)
    }

    /// Deletes the oldest messages until the channel's size is at most `max`.
    fn shrink(
        &mut self,
        channel: &mut LockedChannel,
        metric: SizeMetric,
        max: i64,
    ) -> Result<bool, Error> {
        while channel.size(metric) > max && self.remaining > 0 {
            let mut excess = channel.size(metric) - max;
            let average = (channel.size(metric) / channel.messages.max(1)).max(1);
            let limit = self.remaining.min((excess / average) as usize + 1);
            let mut oldest = self
                .sql
                .query(SELECT_OLDEST, &[&channel.id, &i64::MAX, &i64::MAX, &limit])?;
            if oldest.is_empty() {
                // The counters are stale because rows were deleted manually.
                (channel.messages, channel.bytes) = (0, 0);
            }

            let mut count = 0;
            while count < oldest.len() && excess > 0 {
                excess -= metric.size(oldest[count].get(1)?, 1);
                count += 1;
            }
            oldest.truncate(count);
            self.delete(channel, &oldest, i64::MAX)?;
        }
        Ok(channel.size(metric) <= max)
    }

    /// Deletes the messages in `rows` (HLC value and size), as far as the budget allows.
    fn delete(
        &mut self,
        channel: &mut LockedChannel,
        rows: &[Row],
        cutoff_ms: i64,
    ) -> Result<(), Error> {
        let mut hlcs: Vec<i64> = Vec::new();
        for row in rows {
            if self.remaining > 0 {
                hlcs.push(row.get(0)?);
                self.remaining = self
                    .remaining
                    .saturating_sub(1 + (row.get::<i64>(1)? / PAGE_BYTES) as usize);
            }
        }
        if hlcs.is_empty() {
            return Ok(());
        }

        // Check the timestamp again, because messages from different servers can have the same HLC
        // value.
        let delete = "DELETE FROM message
            WHERE channel = $1 AND place = ANY($2) AND at_ms < $3
            RETURNING message.bytes";
        for row in self.sql.query(delete, &[&channel.id, &hlcs, &cutoff_ms])? {
            channel.messages = (channel.messages - 1).max(0);
            channel.bytes = (channel.bytes - row.get::<i64>(0)?).max(0);
        }
        search::forget(self.sql, channel.id, &hlcs)?;
        channel.evicted_hlc = hlcs.into_iter().fold(channel.evicted_hlc, i64::max);
        Ok(())
    }
}

/// Returns a lower bound on the timestamps of a channel's messages, or `None` if the channel is
/// empty. The messages before `cutoff_ms` must already have been deleted.
fn oldest_ms(sql: &mut dyn Sql, channel: i64, cutoff_ms: i64) -> Result<Option<i64>, Error> {
    let select = "SELECT
            (SELECT place >> 13 FROM message
                WHERE channel = $1 AND place >= $2 ORDER BY place LIMIT 1),
            (SELECT min(at_ms) FROM message
            WHERE channel = $1 AND abs(at_ms - (place >> 13)) > 2000)";
    let row = sql.query_one(
        select,
        &[&channel, &MessageId::hlc_at(cutoff_ms - MAX_SKEW_MS)],
    )?;
    let by_hlc = row
        .get::<Option<i64>>(0)?
        .map(|ms| (ms - MAX_SKEW_MS).max(cutoff_ms));
    Ok([by_hlc, row.get(1)?].into_iter().flatten().min())
}
