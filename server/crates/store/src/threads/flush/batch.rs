//! Writes the changes of channels in batches, one transaction each.

use crate::messages::retention::{self, cost};
use crate::messages::{history, keys, unclean_stop};
use crate::threads::history_writer::DatabaseWriter;
use crate::{BatchSize, Durability, Error, ErrorKind, Record, Transaction, WriteIntent};
use hubbub_broker::{Broker, CachedRecord, Channel, RecordBuffer, UnsavedState};
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A flush may use SQLite's staging table, which makes small writes cheaper, if at most this many
/// channels have changed. With more, merges would be frequent, and commits wait for each.
const MAX_STAGED_CHANNELS: usize = 256;
/// How long nothing is staged after more channels have changed. A flush that is short only because
/// it is early, as for a search, would gain nothing.
const STAGING_PAUSE: Duration = Duration::from_secs(10);
/// The [`cost`] of a large and of a small batch. Writing them takes about 10 and 1 ms, or four times
/// as long if the messages are large.
const LARGE_FLUSH: usize = 2_000;
const SMALL_FLUSH: usize = 200;
/// The [`cost`] after which a small batch trims no further channel. It is more than the batch
/// writes, so the remaining channels catch up in later flushes.
const SMALL_TRIM: usize = 2 * SMALL_FLUSH;
/// A pause of this length ends a channel's burst of messages.
const MAX_BURST_PAUSE_MS: i64 = 100;
/// The number of changed channels that takes a quiet server about half a second to save.
pub(super) const LONG_BACKLOG: usize = 10_000;

impl DatabaseWriter {
    /// Saves one batch from the end of a [`LONG_BACKLOG`], so that a channel that changes after a
    /// burst does not wait for all of it. This is also known as adaptive LIFO.
    pub(crate) fn flush_newest(&mut self) -> Result<(), Error> {
        let broker = self.broker.clone();
        let history = &broker.channels.history;
        if history.backlog().len() >= LONG_BACKLOG {
            self.flush_batch(&mut std::iter::from_fn(|| history.newest_changed()))?;
        }
        Ok(())
    }

    /// Flushes the channels that have changed so far, stopping when
    /// [`DatabaseWriter::background_time`] passes `deadline`. Returns `true` if all were flushed.
    pub(crate) fn flush_until(&mut self, deadline: Instant) -> Result<bool, Error> {
        self.flush_except(|_| false, deadline)
    }

    /// Like [`DatabaseWriter::flush_until`], but leaves the channels that `can_wait` in the backlog.
    pub(crate) fn flush_except(
        &mut self,
        can_wait: fn(&Channel) -> bool,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let broker = self.broker.clone();
        let history = &broker.channels.history;
        let mut backlog = history.backlog();
        loop {
            self.flush_batch(&mut backlog.by_ref().filter(|channel| {
                let is_skipped = can_wait(channel);
                if is_skipped {
                    history.mark_changed(channel);
                }
                !is_skipped
            }))?;
            if backlog.is_empty() || self.background_time() > deadline {
                return Ok(backlog.is_empty());
            }
        }
    }

    /// Takes channels from `source` until their messages fill a batch, and saves them. Yields to
    /// commits after each transaction.
    pub(crate) fn flush_batch(
        &mut self,
        source: &mut dyn Iterator<Item = Arc<Channel>>,
    ) -> Result<(), Error> {
        if self.broker.channels.history.backlog().len() > MAX_STAGED_CHANNELS {
            self.next_staging = clock::now() + STAGING_PAUSE;
        }
        let max_cost = flush_limit(self.batch_size());
        let mut channels = Vec::new();
        let mut total = 0;
        while total < max_cost
            && let Some(channel) = source.next()
        {
            let unsaved = channel.unsaved();
            total += 1 + unsaved_cost(&unsaved);
            channels.push((channel, unsaved));
        }

        // `source` can repeat a channel, whose messages must not be staged twice. Its last state
        // includes the earlier ones.
        let mut seen = HashSet::new();
        channels.reverse();
        channels.retain(|(channel, _)| seen.insert(Arc::as_ptr(channel)));
        channels.reverse();

        // A channel with more messages than fit in a batch is the last, and is saved on its own.
        let mut result = self.save_keys();
        for group in channels.chunk_by(|_, (_, next)| unsaved_cost(next) <= max_cost) {
            result = result.and_then(|()| self.write_in_parts(group));
            self.mark_written(group, result.is_ok());
            if result.is_ok() {
                self.yield_to_commits();
            }
        }
        result
    }

    /// Saves the idempotency keys of all messages that have been published so far. If a crash left a
    /// message without its key, a retry would publish it again.
    fn save_keys(&mut self) -> Result<(), Error> {
        let broker = self.broker.clone();
        // A publisher holds this lock from before it caches a message until it has queued the key.
        let mut remaining = broker.dedup.lock().unsaved_len();
        while remaining > 0 {
            let limit = remaining.min(flush_limit(self.batch_size()));
            let ranges = broker.dedup.lock().take_unsaved(limit);
            let result = self.transact(Durability::Relaxed, &[], |transaction| {
                keys::save(transaction, &ranges, &broker.origin)
            });
            if result.is_err() {
                let mut dedup = broker.dedup.lock();
                for range in ranges {
                    dedup.queue_unsaved(range);
                }
                return result;
            }
            self.record_growth(|| ranges.len(), 0);
            self.yield_to_commits();
            remaining -= limit;
        }
        Ok(())
    }

    fn mark_written(&mut self, channels: &[(Arc<Channel>, UnsavedState)], is_saved: bool) {
        let history = &self.broker.channels.history;
        for (channel, unsaved) in channels {
            if unsaved.has_loss {
                // The history has a hole until the truncation recovers the messages.
                self.journal.expedite();
            }
            if !is_saved {
                history.mark_changed(channel);
            } else if unsaved.is_removed {
                history.mark_eviction_saved(&channel.name, unsaved.last_seq);
            } else {
                let records = unsaved.records.as_deref();
                history.mark_saved(channel, records.map_or(Seq::ZERO, RecordBuffer::last_seq));
            }
        }
    }

    /// Saves `channels`, with up to a batch of each one's messages in one transaction.
    fn write_in_parts(&mut self, channels: &[(Arc<Channel>, UnsavedState)]) -> Result<(), Error> {
        let mut remaining: Vec<_> = channels
            .iter()
            .map(|(_, unsaved)| unsaved.records.iter().flat_map(|new| new.iter()).peekable())
            .collect();
        loop {
            let size = self.batch_size();
            let records = remaining
                .iter_mut()
                .map(|records| take_part(records, flush_limit(size)));
            let records: Vec<Vec<_>> = records.collect();
            self.write(channels, &records, size)?;
            if remaining.iter_mut().all(|records| records.peek().is_none()) {
                break;
            }
            self.yield_to_commits();
        }

        let saved = channels
            .iter()
            .filter_map(|(_, unsaved)| unsaved.records.as_deref());
        let disk_bytes = |records: &RecordBuffer| {
            records.memory() + records.len() * retention::MESSAGE_OVERHEAD_BYTES
        };
        let messages = || saved.clone().map(RecordBuffer::len).sum();
        self.record_growth(messages, saved.clone().map(disk_bytes).sum());
        Ok(())
    }

    /// Saves `channels` in one transaction, each with its element of `records`.
    fn write(
        &mut self,
        channels: &[(Arc<Channel>, UnsavedState)],
        records: &[Vec<(Seq, CachedRecord<'_>)>],
        size: BatchSize,
    ) -> Result<(), Error> {
        let broker = self.broker.clone();
        let intents: Vec<_> = channels
            .iter()
            .map(|(channel, _)| WriteIntent::new(&channel.name))
            .collect();
        // Staging leads to merges, which take too long for a small batch.
        let may_stage = size == BatchSize::Large && self.next_staging <= clock::now();
        let max_trimmed = match size {
            BatchSize::Small => SMALL_TRIM,
            BatchSize::Large => usize::MAX,
        };
        let is_evicted = |(channel, unsaved): &(Arc<Channel>, UnsavedState)| {
            unsaved.is_removed && !channel.is_discarded.load(Ordering::Relaxed)
        };

        let follows_doubt = self.is_flush_in_doubt;
        let result = self.transact(Durability::Relaxed, &intents, |transaction| {
            if follows_doubt {
                // Staged twice, a message would count twice towards its channel's limit.
                transaction.merge_staged()?;
            }
            let is_at_channel_limit = channels.iter().any(is_evicted)
                && retention::exceeds_channel_limit(transaction, broker.limits.max_channels)?;
            let mut losses = Vec::new();
            let mut write_behind = Vec::new();
            let mut trimmed = 0;
            for ((channel, unsaved), new) in channels.iter().zip(records) {
                let name = &*channel.name;
                if transaction.channel_state(name)?.deleted_version > unsaved.epoch {
                    // The channel was deleted in the database after these messages were published,
                    // and the in-memory channel does not reflect that yet.
                    continue;
                }
                if !unsaved.is_removed || channel.is_durable() {
                    let is_staged =
                        write_channel(transaction, channel, unsaved, new, may_stage, &broker)?;
                    if unsaved.has_write_behind {
                        write_behind.push(name.to_owned());
                    }
                    if trimmed < max_trimmed && !is_staged && !channel.is_durable() {
                        trimmed +=
                            retention::trim(transaction, name, history_limits(&broker), size)?;
                    }
                    continue;
                }

                // A channel that was evicted from memory keeps its stored history, unless the
                // database is at its channel limit. If the channel has been reopened since the
                // eviction, it keeps its history in any case.
                channel
                    .is_discarded
                    .fetch_or(is_at_channel_limit, Ordering::Relaxed);
                let is_discarded = channel.is_discarded.load(Ordering::Relaxed)
                    && !broker.channels.is_in_use(name);
                let last_stored_hlc = if is_discarded {
                    transaction.evict_channel(name)?
                } else {
                    Hlc::ZERO
                };
                if unsaved.is_recoverable() && !is_discarded {
                    continue;
                }
                if last_stored_hlc > Hlc::ZERO || unsaved.dropped_until.is_some() {
                    let last_unsaved_hlc = unsaved.dropped_until.unwrap_or_default();
                    losses.push((name, last_unsaved_hlc, last_stored_hlc));
                }
            }
            unclean_stop::mark_write_behind(transaction, &write_behind)?;
            history::record_evicted_channels(transaction, &losses)
        });
        self.is_flush_in_doubt = result.as_ref().is_err_and(|error| {
            follows_doubt || matches!(error.kind, ErrorKind::InDoubt | ErrorKind::Io)
        });
        result?;

        self.schedule_sync();
        Ok(())
    }
}

fn unsaved_cost(unsaved: &UnsavedState) -> usize {
    let records = unsaved.records.as_deref();
    records.map_or(0, |records| cost(records.len(), records.content_len()))
}

/// Returns `true` if the channel is in a burst of messages that the journal has. Its retention would
/// soon drop most of their rows, so they can wait for the burst's end or the journal's truncation.
pub(crate) fn is_in_journaled_burst(channel: &Channel) -> bool {
    let unsaved = channel.unsaved();
    let Some(records) = &unsaved.records else {
        return false;
    };
    let is_recent = |(_, record): (Seq, CachedRecord<'_>)| {
        (0..MAX_BURST_PAUSE_MS).contains(&clock::timestamp().ms_since(record.at))
    };
    unsaved.is_journaled
        && !unsaved.has_loss
        && records.len() > LARGE_FLUSH
        // If the channel has later messages, the backlog yields it again with them.
        && (records.last_seq() < unsaved.last_seq || records.iter().last().is_some_and(is_recent))
}

/// Takes records from `source` until their [`cost`] reaches `max_cost`.
fn take_part<'a>(
    source: impl Iterator<Item = (Seq, CachedRecord<'a>)>,
    max_cost: usize,
) -> Vec<(Seq, CachedRecord<'a>)> {
    let mut part = Vec::new();
    let mut bytes = 0;
    for (seq, record) in source {
        bytes += record.content_len();
        part.push((seq, record));
        if cost(part.len(), bytes) >= max_cost {
            break;
        }
    }
    part
}

/// Returns the [`cost`] of one transaction of a flush.
fn flush_limit(size: BatchSize) -> usize {
    match size {
        BatchSize::Small => SMALL_FLUSH,
        BatchSize::Large => LARGE_FLUSH,
    }
}

/// Returns the limits of a non-durable channel's history, in messages and bytes.
pub(crate) fn history_limits(broker: &Broker) -> (u64, u64) {
    let limits = broker.channels.history.limits;
    (limits.messages as u64, limits.bytes as u64)
}

/// Writes a channel's new messages and counters. Returns `true` if they were staged.
fn write_channel(
    transaction: &mut dyn Transaction,
    channel: &Channel,
    unsaved: &UnsavedState,
    new: &[(Seq, CachedRecord<'_>)],
    may_stage: bool,
    broker: &Broker,
) -> Result<bool, Error> {
    let name = &*channel.name;
    let records: Vec<_> = new
        .iter()
        .map(|(seq, record)| to_stored_record(*seq, &broker.origin, record))
        .collect();
    let limits = history_limits(broker);
    let includes_latest = records.last().map(|last| last.seq) == Some(unsaved.last_seq);
    // A retry may include messages that an earlier part has stored, which staging would duplicate.
    if may_stage
        && unsaved_cost(unsaved) <= SMALL_FLUSH
        && includes_latest
        && unsaved.dropped_until.is_none()
        && !channel.is_durable()
        && transaction.stage(name, &records, unsaved.message_count, limits)?
    {
        return Ok(true);
    }

    transaction.update_counters(
        name,
        unsaved.last_seq,
        unsaved.message_count,
        channel.created_at,
    )?;
    records
        .iter()
        .try_for_each(|record| transaction.save(name, record))?;
    if let Some(hlc) = unsaved.dropped_until
        && !unsaved.is_recoverable()
    {
        history::record_eviction(transaction, name, hlc)?;
    }
    Ok(false)
}

/// Converts an in-memory record to its stored form.
pub fn to_stored_record<'a>(seq: Seq, origin: &'a str, record: &'a CachedRecord<'_>) -> Record<'a> {
    Record {
        hlc: record.hlc,
        seq,
        origin,
        server: None,
        at: record.at,
        from: record.from,
        payload: record.item.payload,
        headers: record.item.headers,
        reply: record.item.reply.as_deref(),
    }
}
