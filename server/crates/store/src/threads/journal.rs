//! Appends to this server's [`journal`], and truncates it once its messages are flushed.
//!
//! The rows since the last truncation are a *generation*. A truncation ends it, flushes its channels,
//! and deletes its rows. It proceeds in steps, between which the writer commits.

use super::flood::Flood;
use super::flush::history_limits;
use super::history_writer::{DatabaseWriter, RETRY_DELAY};
use super::{Store, WriteOp};
use crate::journal::{self, JournalEntry, Recovery, Segment, Span};
use crate::{Durability, Error, Transaction};
use hubbub_broker::Channel;
use hubbub_broker::quota::Tenant;
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_DEDUP_ENTRIES;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The age at which a generation ends. At low traffic, the ordinary flushes have then saved nearly
/// all of it.
const MAX_AGE: Duration = Duration::from_secs(10);
/// The size at which a generation ends. A larger one lets the retention drop more messages of a busy
/// channel before they need a row, and takes longer to recover.
const MAX_BYTES: usize = 64 << 20;
/// On a nearly full disk, a generation leaves this many times its size for its rows.
const DISK_HEADROOM: u64 = 8;
/// The number of entries with idempotency keys at which a generation ends. The keys are thus saved
/// before the deduplication cache evicts them.
const MAX_KEYED_ENTRIES: usize = MAX_DEDUP_ENTRIES / 4;
/// The size of the rows that one transaction deletes, which takes a few milliseconds.
const CHUNK_BYTES: usize = 1 << 20;

/// The writer's record of the rows that this server has appended and not deleted.
pub(super) struct Journal {
    /// The IDs of the rows that this run has appended.
    appended: Range<i64>,
    /// The last known value of [`crate::Database::reconnects`].
    reconnects: u64,
    /// The rows from before a reconnect. They are recovered, because a failover may have undone their
    /// flush, which is not repeated.
    unverified: Option<RangeInclusive<i64>>,
    current: Option<Generation>,
    /// The previous generation, while it is being truncated.
    previous: Option<Generation>,
    /// The time before which a failed truncation is not continued.
    retry_at: Option<Instant>,
}

struct Generation {
    /// When to truncate the generation.
    due_at: Instant,
    /// The bytes that may still be appended before the generation is full.
    room: usize,
    keyed_entries: usize,
    /// The IDs of the rows, and their total size, in parts of about [`CHUNK_BYTES`].
    chunks: VecDeque<(RangeInclusive<i64>, usize)>,
    /// The channels that remain to be flushed, each with its first message in the generation.
    channels: Vec<(Arc<Channel>, Seq)>,
    /// The addresses of the generation's channels. An evicted channel and its successor share a name.
    addresses: HashSet<usize, foldhash::fast::RandomState>,
    /// The channels whose messages are recovered from the rows, because the cache has lost some.
    lost: BTreeSet<String>,
    /// Whether the rows may hold content that somebody has deleted.
    needs_scrub: bool,
    flood: Flood,
}

/// What one commit changes in the journal.
pub(super) struct JournalWrite {
    id: i64,
    entries: Vec<u8>,
    /// The rows that the new one makes obsolete.
    obsolete: Option<Span>,
}

impl JournalWrite {
    pub(super) fn apply(
        &self,
        transaction: &mut dyn Transaction,
        origin: &str,
    ) -> Result<(), Error> {
        if let Some(span) = &self.obsolete {
            journal::delete(transaction, span)?;
        }
        transaction.append_to_journal(self.id, origin, &self.entries)
    }
}

impl Journal {
    pub(super) fn new(next_id: i64) -> Journal {
        Journal {
            appended: next_id..next_id,
            reconnects: 0,
            unverified: None,
            current: None,
            previous: None,
            retry_at: None,
        }
    }

    /// Returns when to call [`DatabaseWriter::truncate_journal`], or `None` if there are no rows.
    pub(super) fn next_step(&self) -> Option<Instant> {
        if self.unverified.is_some() {
            return Some(self.retry_at.unwrap_or_else(clock::now));
        }
        let oldest = self.previous.as_ref().or(self.current.as_ref())?;
        Some(self.retry_at.unwrap_or(oldest.due_at))
    }

    /// Records the value of [`crate::Database::reconnects`].
    pub(super) fn set_reconnects(&mut self, reconnects: u64) {
        if std::mem::replace(&mut self.reconnects, reconnects) != reconnects
            && !self.appended.is_empty()
        {
            self.unverified = Some(self.appended.start..=self.appended.end - 1);
        }
    }

    /// Returns `true` if publishers have outrun the truncation, and must wait for it. They do not
    /// wait for one that fails.
    pub(super) fn is_congested(&self) -> bool {
        let is_full = self.current.as_ref().is_some_and(Generation::is_full);
        is_full && self.retry_at.is_none()
    }

    /// Records that the latest row may not have been committed, and so makes no other obsolete.
    pub(super) fn record_failure(&mut self) {
        if let Some(generation) = &mut self.current {
            generation.flood = Flood::default();
        }
    }

    /// Makes the truncation of all rows due.
    pub(super) fn expedite(&mut self) {
        if let Some(generation) = &mut self.current {
            generation.due_at = generation.due_at.min(clock::now());
        }
    }

    /// Like [`Journal::expedite`], and then removes the rows from the database's files.
    pub(super) fn purge(&mut self) {
        self.expedite();
        for generation in self.current.iter_mut().chain(&mut self.previous) {
            generation.needs_scrub = true;
        }
    }
}

impl Generation {
    fn new(available_bytes: Option<u64>) -> Generation {
        let share = available_bytes.map_or(u64::MAX, |bytes| bytes / DISK_HEADROOM);
        Generation {
            due_at: clock::now() + MAX_AGE,
            room: share.min(MAX_BYTES as u64) as usize,
            keyed_entries: 0,
            chunks: VecDeque::new(),
            channels: Vec::new(),
            addresses: HashSet::default(),
            lost: BTreeSet::new(),
            needs_scrub: false,
            flood: Flood::default(),
        }
    }

    fn is_full(&self) -> bool {
        self.room == 0 || self.keyed_entries >= MAX_KEYED_ENTRIES
    }

    fn add_entry(&mut self, entry: &JournalEntry) {
        self.keyed_entries += usize::from(entry.has_keys);
        if self.addresses.insert(Arc::as_ptr(&entry.channel).addr()) {
            self.channels.push((entry.channel.clone(), entry.first_seq));
        }
    }

    fn add_row(&mut self, id: i64, bytes: usize) {
        match self.chunks.back_mut() {
            Some((ids, total)) if *total < CHUNK_BYTES => {
                *ids = *ids.start()..=id;
                *total += bytes;
            }
            _ => self.chunks.push_back((id..=id, bytes)),
        }
        self.room = self.room.saturating_sub(bytes);
        if self.is_full() {
            self.due_at = self.due_at.min(clock::now());
        }
    }
}

impl DatabaseWriter {
    /// Prepares the row for the journal entries of `ops`, if they have any.
    ///
    /// The row is recorded whatever the outcome of its commit, which may remain unknown.
    pub(super) fn prepare_journal_row(&mut self, ops: &[Box<dyn WriteOp>]) -> Option<JournalWrite> {
        let entries = Vec::from_iter(ops.iter().filter_map(|op| op.journal_entry()));
        if entries.is_empty() {
            return None;
        }

        let journal = &mut self.journal;
        let generation = journal
            .current
            .get_or_insert_with(|| Generation::new(self.database.available_bytes()));
        let mut row = Vec::with_capacity(entries.iter().map(|entry| entry.size()).sum());
        for entry in &entries {
            row.extend_from_slice(&entry.bytes);
            generation.add_entry(entry);
        }
        let id = journal.appended.end;
        journal.appended.end += 1;

        let limit = self.broker.channels.history.limits.messages;
        let obsolete = generation.flood.add(id, &entries, limit);
        let freed = obsolete.as_ref().map_or(0, |rows| rows.bytes);
        generation.add_row(id, row.len().saturating_sub(freed));
        Some(JournalWrite {
            id,
            entries: row,
            obsolete: obsolete.map(|rows| self.own_span(rows.ids)),
        })
    }

    /// Takes the next step of truncating the journal.
    pub(super) fn truncate_journal(&mut self) -> Result<(), Error> {
        let result = match self.journal.unverified.clone() {
            Some(ids) => self.recover_own(ids, None).map(|has_rows| {
                self.journal.unverified.take_if(|_| !has_rows);
            }),
            None => self.truncate_generation(),
        };
        self.journal.retry_at = result.is_err().then(|| clock::now() + RETRY_DELAY);
        result
    }

    /// Takes the next step of truncating the oldest generation.
    fn truncate_generation(&mut self) -> Result<(), Error> {
        let journal = &mut self.journal;
        let Some(mut generation) = journal.previous.take().or_else(|| journal.current.take())
        else {
            return Ok(());
        };

        // As in any flush, the batches become large if the truncation takes long.
        self.background_started = generation.due_at;
        let result = if generation.channels.is_empty() {
            self.delete_chunk(&mut generation)
        } else {
            self.flush_generation(&mut generation)
        };
        if !generation.chunks.is_empty() {
            self.journal.previous = Some(generation);
        }
        result
    }

    /// Flushes one batch of a generation's channels.
    fn flush_generation(&mut self, generation: &mut Generation) -> Result<(), Error> {
        let broker = self.broker.clone();
        let mut remaining = generation.channels.iter().rev();
        let mut unsaved = (remaining.by_ref())
            .map(|(channel, _)| channel.clone())
            .filter(|channel| channel.has_unsaved() && !channel.is_removed())
            .inspect(|channel| broker.channels.history.prepare_early_save(channel));
        self.flush_batch(&mut unsaved)?;

        let flushed = remaining.len()..;
        for (channel, first_seq) in generation.channels.drain(flushed) {
            let is_discarded = channel.is_discarded.load(Ordering::Relaxed)
                && !broker.channels.is_in_use(&channel.name);
            if channel.has_lost_since(first_seq) && !is_discarded {
                generation.lost.insert(channel.name.to_string());
            }
        }
        Ok(())
    }

    /// Deletes the oldest rows of a generation whose channels are flushed.
    fn delete_chunk(&mut self, generation: &mut Generation) -> Result<(), Error> {
        let Some((ids, _)) = generation.chunks.front() else {
            return Ok(());
        };
        if !generation.lost.is_empty() && self.recover_own(ids.clone(), Some(&generation.lost))? {
            return Ok(());
        }
        // This reconnects if necessary, which must not happen unnoticed in the deletion.
        self.transact(Durability::Relaxed, &[], |_| Ok(()))?;
        self.journal.set_reconnects(self.database.reconnects());
        if self.journal.unverified.is_some() {
            return Ok(());
        }

        let span = self.own_span(ids.clone());
        let needs_scrub = generation.needs_scrub && generation.chunks.len() == 1;
        self.transact(Durability::Relaxed, &[], |transaction| {
            if needs_scrub {
                transaction.request_scrub();
            }
            journal::delete(transaction, &span)
        })?;
        generation.chunks.pop_front();
        self.scrub();
        Ok(())
    }

    fn own_span(&self, ids: RangeInclusive<i64>) -> Span {
        let origin = self.broker.origin.clone();
        Span { origin, ids }
    }

    /// Recovers the messages of `channels`, or of all, from one segment of this server's rows.
    /// Returns `false` if none of `ids` was left.
    fn recover_own(
        &mut self,
        ids: RangeInclusive<i64>,
        channels: Option<&BTreeSet<String>>,
    ) -> Result<bool, Error> {
        let span = self.own_span(ids);
        let mut segment = None;
        self.transact(Durability::Relaxed, &[], |transaction| {
            segment = Segment::read(transaction, &span)?;
            Ok(())
        })?;
        let Some(segment) = segment else {
            return Ok(false);
        };

        let recovery = Recovery {
            server: self.database.server(),
            limits: Some(history_limits(&self.broker)),
            channels,
        };
        let intents = segment.intents(&recovery);
        self.transact(Durability::Relaxed, &intents, |transaction| {
            segment.recover(transaction, &recovery)
        })?;
        Ok(true)
    }
}

impl Store {
    /// Truncates this server's journal now, so that it keeps no copy of a deleted message.
    pub fn purge_journal(&self) {
        self.shared.queue.lock().purge_requested = true;
        self.shared.wakeup.wake();
    }

    /// Returns `true` if `span` belongs neither to this server nor to one of the `reachable` origins,
    /// whose caches have their messages.
    pub fn is_orphaned(&self, span: &Span, reachable: &[Arc<str>]) -> bool {
        span.origin != self.broker.origin && !reachable.iter().any(|peer| **peer == span.origin)
    }

    /// Recovers the journals of all other servers, except those of the `reachable` origins.
    ///
    /// # Errors
    /// `storage` if the database cannot be read or written.
    pub async fn recover_journals(&self, reachable: &[Arc<str>]) -> Result<(), ProtocolError> {
        let tenant = Tenant::default().id;
        // A server behind a partition keeps appending, so visit each run only once.
        let mut skipped = reachable.to_vec();
        loop {
            let spans = self.query(tenant, |sql| journal::spans(sql)).await?;
            let mut spans = spans.into_iter();
            let Some(span) = spans.find(|span| self.is_orphaned(span, &skipped)) else {
                return Ok(());
            };
            skipped.push(span.origin.as_str().into());
            while self.recover_segment(span.clone()).await? {}
        }
    }

    /// Recovers one segment of `span`. Returns `false` if it had no rows left.
    async fn recover_segment(&self, span: Span) -> Result<bool, ProtocolError> {
        // Concurrent callers would all recover the same segment.
        let _permit = self.recovery_permit.lock().await;
        let recovery = Recovery {
            server: self.server,
            limits: Some(history_limits(&self.broker)),
            channels: None,
        };
        let read = self.query(Tenant::default().id, move |sql| {
            let segment = Segment::read(sql, &span)?;
            Ok(segment.map(|segment| (segment.intents(&recovery), segment)))
        });
        let Some((intents, segment)) = read.await? else {
            return Ok(false);
        };
        let channels = intents.into_iter().map(|intent| intent.channel).collect();
        self.transact_channels(channels, move |sql| segment.recover(sql, &recovery))
            .await?;
        Ok(true)
    }
}
