//! Schedules the background work of the database writer thread: flushing the history and counters of
//! non-durable channels (write-behind), syncing, indexing and cleanup.
//!
//! Flushes are rate-limited. If publishers outrun the database, each channel is flushed less often,
//! and its older messages may be evicted from memory without ever being written.

use super::flush::is_in_journaled_burst;
use super::indexer::{INDEX_INTERVAL, Indexer};
use super::journal::Journal;
use super::pacer::{MAX_PAUSE, Pacer};
use super::unmarked::Unmarked;
use super::{Callback, StoreShared, WriteOp};
use crate::messages::retention::cost;
use crate::messages::unclean_stop;
use crate::{
    BatchSize, Budget, ChannelPredicate, Database, Durability, Error, ErrorKind, Expiry,
    Transaction, WriteIntent,
};
use async_channel::Sender;
use hubbub_auth::AccessControl;
use hubbub_auth::records::EVERYONE;
use hubbub_broker::{Broker, Now, SysEvent};
use hubbub_net::files::data_dir::Marker;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::token_bucket::{Rate, TokenBucket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Interval between flushes. As long as the database keeps up, a crash loses at most this much of the
/// messages that are not in the journal. Flushing more often would be costly at low traffic, because
/// even a tiny commit writes several pages.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// After an idle period, a burst of flushes may follow each other at the shorter [`BURST_INTERVAL`].
const FLUSH_RATE: Rate = Rate {
    burst: 3,
    interval: FLUSH_INTERVAL,
};
const BURST_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time spent flushing before a pause.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// The length of the pause after a flush, depending on the load. Each pair holds a maximum publish
/// rate in messages per second, and the pause as a multiple of the time spent flushing.
///
/// Flushing uses up to 80% of a core on a quiet server, 5% on a busy one, and 1% under extreme
/// load, when most messages would soon be trimmed anyway.
const PAUSE_FACTORS: [(f64, f64); 3] = [(1_000.0, 0.25), (50_000.0, 19.0), (f64::INFINITY, 99.0)];
/// Delay before retrying after an error.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum time between flushing data and syncing it to disk, after which it survives a power
/// failure. A sync can take tens of milliseconds.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks for expired messages.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);
/// The most that a cleanup pass adds to its batch to keep up with publishers, in large batches.
const MAX_ARREARS_BATCHES: usize = 4;
/// Like [`PAUSE_FACTORS`], for the pause between two cleanup passes. Cleanup has to keep up with the
/// write volume, so it may use half of the thread's time even on a busy server.
const CLEANUP_PAUSE_FACTORS: [(f64, f64); 2] = [(1_000.0, 0.0), (f64::INFINITY, 1.0)];
/// The pause between sweeps (scans of all channel sizes), as a multiple of a sweep's duration.
const SWEEP_PAUSE_FACTOR: u32 = 99;
/// Unless much has been written, sweeps scan this many channels per second on average. That takes
/// about 0.1% of a core, however many channels there are.
const SWEPT_CHANNELS_PER_SECOND: usize = 1_000;
/// Indexing waits for this long after an incomplete flush. On a quiet server, it therefore waits for
/// the whole backlog. A busy server pauses for longer, and indexes meanwhile.
const INDEX_DEFERRAL: Duration = Duration::from_millis(100);
/// The pause after a scrub, as a multiple of its duration. Frequent deletions therefore take at most
/// 5% of the thread's time.
const SCRUB_PAUSE_FACTOR: u32 = 19;
/// Maximum attempts for a transaction that conflicts with another server.
const MAX_ATTEMPTS: usize = 3;
/// A transaction that has taken this long is not attempted again. It has waited in vain for a lock.
const MAX_RETRY_TIME: Duration = Duration::from_secs(5);
/// The most different errors that are logged during one database failure.
const MAX_LOGGED_ERRORS: usize = 10;

/// When to call [`DatabaseWriter::tick`] next.
pub(super) struct NextTick {
    pub at: Instant,
    /// An alternative time, which applies if a channel changes before `at`. The earlier of the two
    /// times is then used.
    pub on_change: Option<Instant>,
}

/// The write side of the database. Between group commits, it flushes buffered channel history,
/// indexes it, and deletes expired messages.
pub(super) struct DatabaseWriter {
    pub database: Box<dyn Database>,
    pub broker: Arc<Broker>,
    pub shared: Arc<StoreShared>,
    pub callbacks: Sender<Vec<Callback>>,
    /// The data directory's marker file, which records that the hub has access control.
    pub marker: Option<Marker>,
    /// Operations that determine the outcome of unconfirmed (in-doubt) commits. They are prepended
    /// to every transaction until a transaction commits.
    pub in_doubt: Vec<Box<dyn WriteOp>>,
    pub journal: Journal,
    pub unmarked: Unmarked,
    /// When the current tick or round of requested flushes began.
    pub background_started: Instant,
    /// The total time spent in [`DatabaseWriter::yield_to_commits`].
    pub yielded: Duration,
    /// The kind of the current database failure, or `None` if the database is healthy.
    pub last_error: Option<ErrorKind>,
    /// The error messages that have been logged during the current database failure.
    logged_errors: Vec<String>,
    /// The earliest time for the next flush.
    next_flush: Instant,
    /// The earliest time at which a flush may stage messages.
    pub(super) next_staging: Instant,
    /// Whether the last flush may have staged its messages although it has failed.
    pub(super) is_flush_in_doubt: bool,
    /// Limits complete flushes to [`FLUSH_RATE`].
    flushes: TokenBucket,
    flush_pacer: Pacer,
    /// `None` if the indexer has a thread of its own.
    pub indexer: Option<Indexer>,
    /// The earliest time for the next sweep.
    next_sweep: Instant,
    /// The earliest time for the next sweep that is not [urgent](DatabaseWriter::is_sweep_urgent).
    next_routine_sweep: Instant,
    /// The bytes written since the last sweep, or `None` if no sweep is needed. `Some(0)` means
    /// that nothing was flushed, but another kind of write may have grown a channel or lowered its
    /// limit.
    unswept_bytes: Option<u64>,
    /// When to delete expired messages next.
    pub(super) next_cleanup: Instant,
    cleanup_pacer: Pacer,
    /// The [`cost`] of what has been stored since an unfinished cleanup pass. The next pass
    /// adds it to its batch, up to [`MAX_ARREARS_BATCHES`], to keep up with publishers. `None` if the
    /// last pass finished.
    cleanup_arrears: Option<usize>,
    /// When to sync, or `None` if all flushed data is synced.
    pub(super) next_sync: Option<Instant>,
    /// The earliest time for the next scrub.
    next_scrub: Instant,
}

/// Returns the filter for the channels to which anonymous clients may write, or `None` if the hub
/// has no accounts or no rule lets them write.
fn public_channels(access: Arc<AccessControl>) -> Option<ChannelPredicate> {
    let has_rule = access
        .cache()
        .rules_of(EVERYONE)
        .iter()
        .any(|rule| rule.access.grants(Permission::Write));
    (has_rule && access.has_accounts()).then(|| -> ChannelPredicate {
        Arc::new(move |name| {
            access.may_only_push(None, name)
                || access.allows(None, Permission::Write, SubjectKind::Channel, name)
        })
    })
}

impl DatabaseWriter {
    pub(super) fn new(
        database: Box<dyn Database>,
        broker: &Arc<Broker>,
        shared: Arc<StoreShared>,
        marker: Option<Marker>,
        callbacks: Sender<Vec<Callback>>,
    ) -> DatabaseWriter {
        DatabaseWriter {
            database,
            broker: broker.clone(),
            shared,
            callbacks,
            marker,
            in_doubt: Vec::new(),
            journal: Journal::new(0),
            unmarked: Unmarked::new(),
            background_started: clock::now(),
            yielded: Duration::ZERO,
            last_error: None,
            logged_errors: Vec::new(),
            next_flush: clock::now(),
            next_staging: clock::now(),
            is_flush_in_doubt: false,
            flushes: TokenBucket::new(clock::now()),
            flush_pacer: Pacer::new(&PAUSE_FACTORS),
            indexer: Some(Indexer::new()),
            next_sweep: clock::now(),
            next_routine_sweep: clock::now(),
            unswept_bytes: Some(0),
            next_cleanup: clock::now(),
            cleanup_pacer: Pacer::new(&CLEANUP_PAUSE_FACTORS),
            cleanup_arrears: None,
            next_sync: None,
            next_scrub: clock::now(),
        }
    }

    /// Performs any cleanup, flush, sync and indexing that is due, and returns when to run again.
    pub(super) fn tick(&mut self) -> NextTick {
        self.background_started = clock::now();
        // Clean up first, because on a full disk flushing fails until space is freed.
        self.cleanup();
        self.yield_to_commits();
        if self.next_flush <= clock::now() && !self.broker.channels.history.backlog().is_empty() {
            self.flush_slice();
        }
        self.scrub();
        self.sync();
        self.yield_to_commits();
        if let Some(indexer) = &mut self.indexer {
            indexer.tick(&mut *self.database, &self.shared, &self.broker);
        }
        if self.is_sweep_urgent() {
            self.next_cleanup = self.next_cleanup.min(self.next_sweep);
        }

        let next_index = self.indexer.as_ref().map(|indexer| indexer.next_run);
        let next_maintenance = [self.next_sync, next_index]
            .into_iter()
            .flatten()
            .fold(self.next_cleanup, Instant::min);
        if self.broker.channels.history.request_notification() {
            NextTick {
                at: next_maintenance.min(self.next_flush),
                on_change: None,
            }
        } else {
            NextTick {
                at: next_maintenance,
                on_change: Some(self.next_flush),
            }
        }
    }

    /// Flushes for up to [`TIME_SLICE`], unless the load calls for a longer pause, and schedules the
    /// next flush.
    fn flush_slice(&mut self) {
        let started = clock::now();
        if self.last_error.is_none() && self.flush_pacer.is_paused(started, &self.broker) {
            self.next_flush = self.flush_pacer.next_check();
            return;
        }

        let yielded = self.yielded;
        let write_behind_channels = self.broker.channels.history.write_behind_channels();
        let deadline = self.background_time() + TIME_SLICE;
        let result = self
            .flush_newest()
            .and_then(|()| self.flush_except(is_in_journaled_burst, deadline));
        self.flush_pacer
            .pause(started + (self.yielded - yielded), &self.broker);
        let now = clock::now();
        let next_check = self.flush_pacer.next_check();
        self.next_flush = match result {
            Err(_) => now + RETRY_DELAY,
            Ok(false) => {
                // A crash loses unsaved messages, but not unindexed ones.
                self.shared.defer_indexing(now + INDEX_DEFERRAL);
                next_check
            }
            Ok(true) => {
                self.unmarked.marked = write_behind_channels;
                self.flushes.take(FLUSH_RATE, now);
                let interval = self.flushes.time_until_token(FLUSH_RATE, now);
                next_check.max(now + interval.max(BURST_INTERVAL))
            }
        };
    }

    /// Removes deleted content from the database's files. A scrub that cannot run now stays pending
    /// until a later tick.
    pub(super) fn scrub(&mut self) {
        let started = clock::now();
        if self.next_scrub > started {
            return;
        }
        if let Err(error) = self.database.scrub() {
            log::debug!("cannot remove deleted content from the database's files: {error}");
        }
        self.next_scrub =
            clock::now() + (clock::since(started) * SCRUB_PAUSE_FACTOR).min(MAX_PAUSE);
    }

    /// Syncs within [`SYNC_INTERVAL`].
    pub(super) fn schedule_sync(&mut self) {
        self.next_sync
            .get_or_insert_with(|| clock::now() + SYNC_INTERVAL);
    }

    fn sync(&mut self) {
        if self.next_sync.is_some_and(|at| at <= clock::now()) {
            self.next_sync = None;
            let result = self.database.sync();
            // Record only failures. On PostgreSQL, a sync succeeds even without a connection.
            if result.is_err() {
                self.record_result(&result);
            }
        }
    }

    /// Records that the history may have grown by `bytes`, which brings the next sweep forward.
    /// `rows` counts the new rows, and is called only while a cleanup is unfinished.
    pub(super) fn record_growth(&mut self, rows: impl FnOnce() -> usize, bytes: usize) {
        *self.unswept_bytes.get_or_insert(0) += bytes as u64;
        if let Some(arrears) = &mut self.cleanup_arrears {
            *arrears += cost(rows(), bytes);
        }
    }

    /// Returns `true` if the history may have outgrown its disk budget by more than an eighth.
    fn is_sweep_urgent(&self) -> bool {
        self.unswept_bytes
            .is_some_and(|bytes| bytes > self.broker.limits.history_disk_bytes / 8)
    }

    /// Deletes a batch of obsolete messages if a cleanup is due.
    fn cleanup(&mut self) {
        let started = clock::now();
        if self.next_cleanup > started {
            return;
        }

        let is_sweep = self.unswept_bytes.is_some()
            && self.next_sweep <= started
            && (self.next_routine_sweep <= started || self.is_sweep_urgent());
        let sweep = is_sweep.then(|| Budget {
            bytes: self.broker.limits.history_disk_bytes,
            channels: self.broker.limits.max_channels,
            is_public: self.shared.access.clone().and_then(public_channels),
        });
        let max_arrears = MAX_ARREARS_BATCHES * self.database.cleanup_batch(BatchSize::Large);
        let arrears = self.cleanup_arrears.unwrap_or(0).min(max_arrears);
        let limit = self.database.cleanup_batch(self.batch_size()) + arrears;
        let has_more = self.database.clean(expiry(&self.broker), sweep, limit);
        self.cleanup_arrears = matches!(has_more, Ok(true)).then_some(0);
        let now = clock::now();
        if is_sweep {
            self.unswept_bytes = None;
            self.next_sweep = now + ((now - started) * SWEEP_PAUSE_FACTOR).min(CLEANUP_INTERVAL);
            let seconds = self.broker.channels.count() / SWEPT_CHANNELS_PER_SECOND;
            self.next_routine_sweep = now + Duration::from_secs(seconds as u64);
        }
        let pause = self.cleanup_pacer.pause(started, &self.broker);
        self.next_cleanup = match has_more {
            Ok(true) => {
                // The indexer starts with the oldest messages, which may be about to be deleted.
                self.shared.defer_indexing(now + INDEX_INTERVAL);
                now + pause
            }
            Ok(false) => rt::next_tick(CLEANUP_INTERVAL),
            Err(error) => {
                log::debug!("cannot delete old messages: {error}");
                // The database has forgotten which channels it was going to shrink.
                (self.unswept_bytes, self.next_routine_sweep) = (Some(0), now);
                self.next_cleanup = now + RETRY_DELAY;
                return;
            }
        };
        if self.last_error == Some(ErrorKind::Full) {
            self.record_result(&Ok(()));
        }
    }

    /// Flushes everything at shutdown. On error, the remaining changes are lost.
    pub(super) fn flush_all(&mut self) -> Result<(), Error> {
        while !self.broker.channels.history.backlog().is_empty() {
            self.flush_until(self.background_time() + Duration::from_secs(60))?;
        }
        while self.journal.next_step().is_some() {
            self.truncate_journal()?;
        }
        let server = self.database.server();
        let origin = &self.broker.origin;
        let stopped = (self.database).transact(Durability::Relaxed, &[], |transaction| {
            unclean_stop::set_unmarked(transaction, origin, false)?;
            unclean_stop::record_clean_stop(transaction, server)
        });
        if let Err(error) = stopped {
            log::debug!("cannot record the stop: {error}");
        }
        if let Err(error) = self.database.finish() {
            log::warn!("{error}; do not delete hubbub.db-wal, which is part of the database");
        }
        Ok(())
    }

    /// Runs `write` in a transaction, retrying on conflicts with other servers, and with the
    /// reserve of a full disk.
    pub(super) fn transact(
        &mut self,
        durability: Durability,
        intents: &[WriteIntent],
        mut write: impl FnMut(&mut dyn Transaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut attempts = 0;
        let started = clock::now();
        let result = loop {
            let result = self.database.transact(durability, intents, &mut write);
            attempts += 1;
            let may_succeed = match result.as_ref().map_err(|error| error.kind) {
                // A refusal is not a database failure, so it is not recorded as one.
                Err(ErrorKind::Refused) => return result,
                _ if attempts == MAX_ATTEMPTS => false,
                Err(ErrorKind::InUse) => clock::since(started) < MAX_RETRY_TIME,
                Err(ErrorKind::Full) => self.database.release_reserve(),
                _ => false,
            };
            if !may_succeed {
                break result;
            }
        };

        let counters = &self.broker.counters;
        counters.commit_latency.observe(clock::since(started));
        counters.failed_commits.add(u64::from(result.is_err()));
        if durability == Durability::Sync || !intents.is_empty() {
            self.unswept_bytes.get_or_insert(0);
        }
        self.record_result(&result);
        result
    }

    /// Records the result of a database operation. When the database starts failing or recovers,
    /// publishes a system event. Logs the errors and the recovery.
    pub(super) fn record_result(&mut self, result: &Result<(), Error>) {
        if result.is_ok()
            && self.last_error == Some(ErrorKind::Full)
            && self.database.is_nearly_full()
        {
            // The success of a small write does not prove that space has been freed.
            return;
        }
        let error = result.as_ref().err();
        let was_failing = self.last_error.is_some();
        self.last_error = error.map(|error| error.kind);
        self.shared
            .is_failing
            .store(error.is_some(), Ordering::Relaxed);
        let is_down = error.is_some_and(|error| error.kind != ErrorKind::Other);
        self.shared.is_down.store(is_down, Ordering::Relaxed);
        if let Some(error) = error {
            self.log_error(error);
            if is_down {
                self.abandon_best_effort(error);
            }
        } else if was_failing {
            self.logged_errors.clear();
            log::info!("the database has recovered");
        }
        if error.is_some() == was_failing {
            return;
        }

        let problem = error.map(|error| error.message.clone());
        let publish_event: Callback = Box::new(move |broker, turn| {
            let event = SysEvent::ServerDisk {
                name: &broker.name,
                origin: &broker.origin,
                problem: problem.as_deref(),
            };
            broker.publish_sys_event(&event, turn);
        });
        let _ = self.callbacks.send_blocking(vec![publish_event]);
    }

    /// Logs `error`, unless it has already been logged during the current failure. The first error
    /// is often just a lost connection, and only a later one says why the database stays unusable.
    fn log_error(&mut self, error: &Error) {
        if self.logged_errors.len() == MAX_LOGGED_ERRORS
            || self.logged_errors.contains(&error.message)
        {
            return;
        }
        self.logged_errors.push(error.message.clone());
        log::error!(
            path = self.database.path().and_then(|path| path.to_str());
            "{error}; until the database recovers, messages are held only in memory and their \
             publishers get an error"
        );
    }
}

/// Returns the current expiry cutoff.
pub(super) fn expiry(broker: &Broker) -> Expiry {
    let now = Now::read();
    if !broker.may_expire(now) {
        return Expiry::NEVER;
    }
    Expiry {
        now: now.wall,
        max_age_ms: broker.limits.history_age_s as i64 * 1000,
    }
}
