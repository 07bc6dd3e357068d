//! Deletes the messages of locked channels, within a work budget.
//!
//! Each statement handles many channels, because a round trip to PostgreSQL costs as much as
//! deleting dozens of messages.

use super::MESSAGE_OVERHEAD_BYTES;
use super::typed::{self, Usage};
use crate::messages::{amendments, search};
use crate::{Error, FromRow, Param, Row, Sql, SqlExt, is_typed};
use hubbub_shared::Timestamp;
use hubbub_shared::message::id::Hlc;
use std::collections::BTreeMap;
use std::time::Duration;

/// Must match the constant in the definition of `message_skewed`.
const MAX_SKEW: Duration = Duration::from_millis(2_000);
/// Writing or deleting this many bytes is as much work as one short message.
const UNIT_BYTES: usize = 4_096;

/// The number of typed messages above which a full channel is shrunk by a further percent.
const MAX_TYPED_WITHOUT_SLACK: i64 = 1_000;

/// Returns the work of writing or deleting `messages` of `bytes` in total: one unit per message, and
/// one per 4 KiB.
pub fn cost(messages: usize, bytes: usize) -> usize {
    messages + bytes / UNIT_BYTES
}

/// A way to measure a channel's size: the weight of each byte, and the weight of each message.
#[derive(Clone, Copy)]
pub(super) struct SizeMetric(i64, i64);

pub(super) const BYTES: SizeMetric = SizeMetric(1, 0);
pub(super) const MESSAGES: SizeMetric = SizeMetric(0, 1);
pub(super) const DISK: SizeMetric = SizeMetric(1, MESSAGE_OVERHEAD_BYTES as i64);

impl SizeMetric {
    fn size(self, bytes: i64, messages: i64) -> i64 {
        self.0 * bytes + self.1 * messages
    }
}

/// The locked row of a channel.
#[derive(Clone, Copy)]
pub(super) struct LockedRow {
    is_deleted: bool,
    pub is_durable: bool,
    /// Whether the channel counts toward the disk budget.
    pub is_budgeted: bool,
    /// Whether the channel's retention does not apply to [typed] messages.
    is_automatic: bool,
    max_age_ms: Option<i64>,
    pub max_bytes: Option<i64>,
    messages: i64,
    bytes: i64,
    typed: Usage,
    oldest: Option<Timestamp>,
    /// The greatest HLC value deleted since the row was read.
    evicted_hlc: i64,
    /// Whether the row must be written back.
    is_changed: bool,
}

impl LockedRow {
    pub(super) fn size(&self, metric: SizeMetric) -> i64 {
        metric.size(self.bytes, self.messages)
    }

    /// Returns the messages that have expired, if the channel may have any.
    fn expired(&self, now: Timestamp, default_cutoff: Timestamp) -> Option<Selection> {
        if self.is_deleted {
            return Some(Selection::ALL);
        }
        let cutoff = if self.is_durable {
            now.sub_ms(self.max_age_ms?)
        } else {
            default_cutoff
        };
        (self.oldest? < cutoff).then_some(Selection {
            cutoff,
            spares_typed: self.is_automatic,
        })
    }
}

/// The messages of a channel that may be deleted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Selection {
    /// Their timestamps precede this one.
    cutoff: Timestamp,
    spares_typed: bool,
}

impl Selection {
    const ALL: Selection = Selection {
        cutoff: Timestamp::MAX,
        spares_typed: false,
    };
}

/// Expands to an SQL condition for a [`Selection`], whose fields are the parameters `$2` and `$3`.
macro_rules! is_selected {
    () => {
        concat!(
            "at_ms < $2 AND NOT ($3 AND coalesce(",
            is_typed!(),
            ", false))"
        )
    };
}

/// A message that is to be deleted.
struct Victim {
    channel: i64,
    hlc: i64,
    bytes: i64,
}

/// Deletes messages. Methods return `false` if the work budget ran out before they finished.
pub(super) struct Deleter<'a> {
    sql: &'a mut dyn Sql,
    channels: BTreeMap<i64, LockedRow>,
    /// The remaining work budget, in units of [`cost`].
    pub(super) remaining: usize,
    /// The HLC values of the messages deleted so far.
    deleted: Vec<i64>,
}

impl<'a> Deleter<'a> {
    /// Creates a deleter for the locked `channels`, by id, with a work budget of about `limit`
    /// messages. [`Deleter::finish`] must be called before the commit.
    pub(super) fn new(sql: &'a mut dyn Sql, channels: Vec<(i64, LockedRow)>, limit: usize) -> Self {
        Deleter {
            sql,
            channels: BTreeMap::from_iter(channels),
            remaining: limit,
            deleted: Vec::new(),
        }
    }

    /// Returns the current state of a channel, or `None` if it has no row.
    pub(super) fn channel(&self, id: i64) -> Option<LockedRow> {
        self.channels.get(&id).copied()
    }

    pub(super) fn size(&self, id: i64, metric: SizeMetric) -> i64 {
        self.channel(id).map_or(0, |channel| channel.size(metric))
    }

    /// Like [`Deleter::shrink`], for a limit of the channel's own retention.
    pub(super) fn enforce(&mut self, id: i64, metric: SizeMetric, max: i64) -> Result<bool, Error> {
        let Some(channel) = self.channel(id) else {
            return Ok(true);
        };
        // Each call reads all typed messages. If there are many, make room, so that not every message
        // causes a call. A non-durable channel has its slack above the limit.
        let has_many = channel.is_durable && channel.typed.messages > MAX_TYPED_WITHOUT_SLACK;
        let max = if has_many { max - max / 100 } else { max };
        if !channel.is_automatic {
            return self.shrink(id, metric, max);
        }
        let typed = self.count_typed(id, metric)?;
        self.delete_beyond(id, metric, max.saturating_add(typed), true)
    }

    /// Deletes a channel's oldest messages until its size is at most `max`. Spares the typed ones,
    /// unless they take so much that the newest of the others would have to go.
    pub(super) fn shrink(&mut self, id: i64, metric: SizeMetric, max: i64) -> Result<bool, Error> {
        let typed = self.count_typed(id, metric)?;
        self.delete_beyond(id, metric, max, typed <= max / 2)
    }

    /// Updates a channel's count of typed messages, and returns their size.
    fn count_typed(&mut self, id: i64, metric: SizeMetric) -> Result<i64, Error> {
        let typed = typed::count(self.sql, id)?;
        if self
            .channel(id)
            .is_some_and(|channel| channel.typed != typed)
        {
            self.update(id, |channel| channel.typed = typed);
        }
        Ok(metric.size(typed.bytes, typed.messages))
    }

    fn delete_beyond(
        &mut self,
        id: i64,
        metric: SizeMetric,
        max: i64,
        spares_typed: bool,
    ) -> Result<bool, Error> {
        let selection = Selection {
            spares_typed,
            ..Selection::ALL
        };
        while let Some(channel) = self.channel(id)
            && channel.size(metric) > max
            && self.remaining > 0
        {
            let mut excess = channel.size(metric) - max;
            let average = (channel.size(metric) / channel.messages.max(1)).max(1);
            let limit = self.remaining.min((excess / average) as usize + 1);
            let mut oldest = self.select_oldest(&[id], selection, limit)?;
            if oldest.is_empty() {
                // The counters are stale because rows were deleted manually.
                let left = if spares_typed {
                    channel.typed
                } else {
                    Usage::default()
                };
                self.update(id, |channel| {
                    channel.messages = left.messages;
                    channel.bytes = left.bytes;
                });
            }

            oldest.retain(|victim| {
                let is_needed = excess > 0;
                excess -= metric.size(victim.bytes, 1);
                is_needed
            });
            self.charge(&mut oldest);
            self.delete_oldest(&oldest, selection)?;
        }
        Ok(self.size(id, metric) <= max)
    }

    /// Deletes the expired messages of all channels, and the deleted channels with their messages.
    /// The messages of non-durable channels expire before `default_cutoff`.
    pub(super) fn expire_all(
        &mut self,
        now: Timestamp,
        default_cutoff: Timestamp,
    ) -> Result<bool, Error> {
        let mut groups: BTreeMap<Selection, Vec<i64>> = BTreeMap::new();
        for (id, channel) in &self.channels {
            if let Some(selection) = channel.expired(now, default_cutoff) {
                groups.entry(selection).or_default().push(*id);
            }
        }

        for (selection, ids) in groups {
            let finished = &ids[..self.expire(&ids, selection)?];
            if selection == Selection::ALL {
                let delete = "DELETE FROM channel WHERE id = ANY($1)";
                self.sql.execute(delete, &[&finished])?;
                self.sql.request_scrub();
            } else {
                self.update_oldest(finished, selection.cutoff)?;
            }
            if finished.len() < ids.len() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the search index entries and amendments of the deleted messages, and writes the
    /// channels' rows.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        if !self.deleted.is_empty() {
            search::forget(self.sql, self.deleted)?;
        }
        self.channels
            .retain(|_, channel| channel.is_changed && !channel.is_deleted);
        if self.channels.is_empty() {
            return Ok(());
        }

        let update = "UPDATE channel
            SET messages = $2, bytes = $3, oldest_ms = $4, typed_messages = $6, typed_bytes = $7,
                evicted_hlc = CASE WHEN evicted_hlc < $5 THEN $5 ELSE evicted_hlc END
            WHERE id = $1";
        let params = |(id, channel): (&i64, &LockedRow)| {
            vec![
                Param::Int(*id),
                Param::Int(channel.messages),
                Param::Int(channel.bytes),
                channel
                    .oldest
                    .map_or(Param::Null, |at| Param::Int(at.unix_ms())),
                Param::Int(channel.evicted_hlc),
                Param::Int(channel.typed.messages),
                Param::Int(channel.typed.bytes),
            ]
        };
        let rows: Vec<_> = self.channels.iter().map(params).collect();
        self.sql.execute_many(update, &rows)?;

        let evicted = self.channels.iter().map(|(id, c)| (*id, c.evicted_hlc));
        amendments::prune(self.sql, &evicted.collect())
    }

    /// Deletes the selected messages from the channels `ids`, which must be sorted. Returns how many
    /// of the channels, from the first, have none left.
    fn expire(&mut self, ids: &[i64], selection: Selection) -> Result<usize, Error> {
        self.expire_skewed(ids, selection)?;
        if self.remaining == 0 {
            return Ok(0);
        }

        let mut oldest = self.select_oldest(ids, selection, self.remaining)?;
        self.charge(&mut oldest);
        self.delete_oldest(&oldest, selection)?;
        match oldest.last() {
            Some(last) if self.remaining == 0 => Ok(ids.partition_point(|id| *id < last.channel)),
            _ => Ok(ids.len()),
        }
    }

    /// Deletes the expired messages whose timestamp does not match their HLC value.
    fn expire_skewed(&mut self, ids: &[i64], selection: Selection) -> Result<(), Error> {
        let Selection {
            cutoff,
            spares_typed,
        } = selection;
        let select = concat!(
            "SELECT channel, hlc, message.bytes AS bytes
            FROM message
            WHERE channel = ANY($1) AND abs(at_ms - (hlc >> 13)) > 2000 AND ",
            is_selected!(),
            " ORDER BY channel, at_ms LIMIT $4"
        );
        let mut skewed =
            (self.sql).query(select, &[&ids, &cutoff, &spares_typed, &self.remaining])?;
        self.charge(&mut skewed);

        // Check the selection again, because messages from different servers can have the same HLC
        // value.
        let delete = concat!(
            "DELETE FROM message WHERE channel = $1 AND hlc = ANY($4) AND ",
            is_selected!(),
            " RETURNING channel, hlc, message.bytes AS bytes"
        );
        for victims in skewed.chunk_by(|a, b| a.channel == b.channel) {
            let hlcs: Vec<i64> = victims.iter().map(|victim| victim.hlc).collect();
            let channel = victims[0].channel;
            let deleted = (self.sql).query(delete, &[&channel, &cutoff, &spares_typed, &hlcs])?;
            self.record_deletions(deleted);
        }
        Ok(())
    }

    /// Returns the first `limit` selected messages, ordered by channel and HLC value. May omit those
    /// that [`Deleter::expire_skewed`] finds.
    fn select_oldest(
        &mut self,
        ids: &[i64],
        selection: Selection,
        limit: usize,
    ) -> Result<Vec<Victim>, Error> {
        let Selection {
            cutoff,
            spares_typed,
        } = selection;
        let select = concat!(
            "SELECT channel, hlc, message.bytes AS bytes
            FROM message
            WHERE channel = ANY($1) AND hlc < $4 AND ",
            is_selected!(),
            " ORDER BY channel, hlc LIMIT $5"
        );
        let before = Hlc::at(cutoff + MAX_SKEW);
        (self.sql).query(select, &[&ids, &cutoff, &spares_typed, &before, &limit])
    }

    /// Deletes a prefix of the result of [`Deleter::select_oldest`].
    fn delete_oldest(&mut self, victims: &[Victim], selection: Selection) -> Result<(), Error> {
        let Selection {
            cutoff,
            spares_typed,
        } = selection;
        let delete = concat!(
            "DELETE FROM message WHERE channel = ANY($1) AND hlc <= $4 AND ",
            is_selected!(),
            " RETURNING channel, hlc, message.bytes AS bytes"
        );
        // Only the last channel can have further expired messages, so the others share one bound.
        let last_channel = victims.last().map(|victim| victim.channel);
        let split = victims.partition_point(|victim| Some(victim.channel) < last_channel);
        for part in [&victims[..split], &victims[split..]] {
            let Some(until) = part.iter().map(|victim| victim.hlc).max() else {
                continue;
            };
            let mut ids: Vec<i64> = part.iter().map(|victim| victim.channel).collect();
            ids.dedup();
            let deleted = (self.sql).query(delete, &[&ids, &cutoff, &spares_typed, &until])?;
            self.record_deletions(deleted);
        }
        Ok(())
    }

    /// Charges the work budget for `victims`, and drops those that it does not cover.
    fn charge(&mut self, victims: &mut Vec<Victim>) {
        victims.retain(|victim| {
            let is_covered = self.remaining > 0;
            let cost = cost(1, victim.bytes as usize);
            self.remaining = self.remaining.saturating_sub(cost);
            is_covered
        });
    }

    fn record_deletions(&mut self, victims: Vec<Victim>) {
        for victim in victims {
            self.deleted.push(victim.hlc);
            self.update(victim.channel, |channel| {
                channel.messages = (channel.messages - 1).max(0);
                channel.bytes = (channel.bytes - victim.bytes).max(0);
                channel.evicted_hlc = channel.evicted_hlc.max(victim.hlc);
            });
        }
    }

    /// Finds a lower bound on the timestamps of each channel's messages. Those before `cutoff`
    /// must already have been deleted or spared.
    fn update_oldest(&mut self, ids: &[i64], cutoff: Timestamp) -> Result<(), Error> {
        let select = "SELECT id,
                (SELECT hlc >> 13 FROM message
                    WHERE message.channel = channel.id AND hlc >= $2 ORDER BY hlc LIMIT 1),
                (SELECT min(at_ms) FROM message
                    WHERE message.channel = channel.id AND abs(at_ms - (hlc >> 13)) > 2000
                        AND at_ms >= $3)
            FROM channel
            WHERE id = ANY($1)";
        let start = Hlc::at(cutoff - MAX_SKEW);
        let rows: Vec<(i64, Option<Timestamp>, Option<Timestamp>)> =
            self.sql.query(select, &[&ids, &start, &cutoff])?;
        for (id, by_hlc, skewed) in rows {
            let by_hlc = by_hlc.map(|at| (at - MAX_SKEW).max(cutoff));
            let oldest = [by_hlc, skewed].into_iter().flatten().min();
            self.update(id, |channel| channel.oldest = oldest);
        }
        Ok(())
    }

    fn update(&mut self, id: i64, change: impl FnOnce(&mut LockedRow)) {
        if let Some(channel) = self.channels.get_mut(&id) {
            change(channel);
            channel.is_changed = true;
        }
    }
}

impl FromRow for Victim {
    fn from_row(row: &mut Row) -> Result<Victim, Error> {
        Ok(Victim {
            channel: row.take("channel")?,
            hlc: row.take("hlc")?,
            bytes: row.take("bytes")?,
        })
    }
}

impl FromRow for LockedRow {
    fn from_row(row: &mut Row) -> Result<LockedRow, Error> {
        Ok(LockedRow {
            is_deleted: row.take("is_deleted")?,
            is_durable: row.take("is_durable")?,
            is_budgeted: row.take("is_budgeted")?,
            is_automatic: row.take("is_automatic")?,
            max_age_ms: row.take("max_age_ms")?,
            max_bytes: row.take("max_bytes")?,
            messages: row.take("messages")?,
            bytes: row.take("bytes")?,
            typed: Usage {
                messages: row.take("typed_messages")?,
                bytes: row.take("typed_bytes")?,
            },
            oldest: row.take("oldest_ms")?,
            evicted_hlc: 0,
            is_changed: false,
        })
    }
}
