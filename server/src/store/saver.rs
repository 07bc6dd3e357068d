//! Saves channels that have changed: their new messages and their counts. Used only by the writer's thread.
//!
//! It takes its time: if more is published than the disk takes, some channels wait, and their older messages are out of
//! date before they are saved.

use super::Then;
use async_channel::Sender;
use hubbub_hub::{Channel, Hub, Now, Past, SysEvent, Unsaved};
use hubbub_store::repository::{history, retention};
use hubbub_store::{Adds, Budget, Database, Durability, Error, Expiry, Kind, Record, Transaction};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How old a message is when it is saved, if the disk keeps up. A crash loses no more. Each commit writes some pages however
/// little it has, so this bounds what a trickle of messages costs.
const EVERY: Duration = Duration::from_secs(2);
/// After a quiet time, this many saves follow each other at the shorter interval.
const BURST: u32 = 3;
const BURST_EVERY: Duration = Duration::from_millis(200);
/// Up to this many changed channels are a trickle, whose messages the database may stage. A guess.
const MAX_STAGED: usize = 256;
/// How long it saves without a pause.
const AT_A_TIME: Duration = Duration::from_millis(20);
/// How long a flush may hold up other writes. A guess.
const MAX_FLUSH: Duration = Duration::from_millis(200);
/// How many times as long the pause is, by the messages per second that are published. A quiet server catches up quickly, a busy
/// one gives a twentieth of a core, and a hundredth in a flood, most of which would be trimmed soon anyway.
const PAUSES: [(f64, u32); 3] = [(1_000.0, 1), (50_000.0, 19), (f64::INFINITY, 99)];
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// Messages in one transaction. A guess at some ten milliseconds: others wait for it.
const MAX_MESSAGES: usize = 2_000;
/// When to try again after an error. A guess.
const AFTER_ERROR: Duration = Duration::from_secs(1);
/// What was saved is certain to survive a power cut after this time. A guess: a sync may take some ten milliseconds.
const SYNC_EVERY: Duration = Duration::from_secs(5);
/// How often old messages are looked for, and how many are deleted at a time.
const IDLE: Duration = Duration::from_secs(10);
const MAX_DELETED: usize = 2_000;
/// How many times as long as a scan of all channels the pause before the next one is.
const SWEEP_PAUSE: u32 = 99;
/// How often a transaction is tried that another server was in the way of.
const MAX_TRIES: usize = 3;

/// When to call [`Saver::save`] again.
pub struct NextSave {
    /// At this time.
    pub at: Instant,
    /// If something changes before, at this time.
    pub on_change: Option<Instant>,
}

/// Saves the channels of a hub.
pub struct Saver {
    pub database: Box<dyn Database>,
    pub hub: Arc<Hub>,
    results: Sender<Vec<Then>>,
    /// What is wrong with the disk, if it failed last time.
    pub problem: Option<Kind>,
    /// When to save again, at the earliest.
    next_save: Instant,
    /// When the saves so far would have ended at one per [`EVERY`] (the generic cell rate algorithm).
    paced_until: Instant,
    /// When it last saved, and how many messages had been published by then.
    last_save: (Instant, u64),
    /// When it may scan the sizes of all channels again.
    next_sweep: Instant,
    /// The bytes that it has saved since the last scan. `None` if no channel can have grown, or got a lower limit.
    unswept: Option<usize>,
    /// When to delete old messages again.
    pub(super) next_clean: Instant,
    /// When to sync what was saved, if it is not yet.
    next_sync: Option<Instant>,
}

impl Saver {
    /// Saves to this database.
    pub fn new(database: Box<dyn Database>, hub: &Arc<Hub>, results: Sender<Vec<Then>>) -> Saver {
        Saver {
            database,
            hub: hub.clone(),
            results,
            problem: None,
            next_save: Instant::now(),
            paced_until: Instant::now(),
            last_save: (Instant::now(), 0),
            next_sweep: Instant::now(),
            unswept: Some(0),
            next_clean: Instant::now(),
            next_sync: None,
        }
    }

    /// Saves what has changed, and deletes messages whose time is over. Returns when to do that again.
    pub fn save(&mut self) -> NextSave {
        // First, because saving fails until this has made room on a full disk.
        self.clean();
        if self.next_save <= Instant::now() && self.hub.channels.history.changed() > 0 {
            self.save_some();
        }
        self.sync();
        if self.unswept.is_some_and(|bytes| bytes > self.hub.limits.history_disk_bytes / 8) {
            self.next_clean = self.next_clean.min(self.next_sweep);
        }

        let later = self.next_sync.map_or(self.next_clean, |sync| sync.min(self.next_clean));
        if self.hub.channels.history.await_change() {
            NextSave { at: later.min(self.next_save), on_change: None }
        } else {
            NextSave { at: later, on_change: Some(self.next_save) }
        }
    }

    /// Saves for a moment, and decides how long to pause.
    fn save_some(&mut self) {
        let started = Instant::now();
        let is_done = self.save_until(started + AT_A_TIME);

        let (now, published) = (Instant::now(), self.hub.counters.messages_in.get());
        let (before, published_before) = std::mem::replace(&mut self.last_save, (now, published));
        let rate = published.saturating_sub(published_before) as f64 / (now - before).as_secs_f64();
        let factor = PAUSES.iter().find(|(max_rate, _)| rate <= *max_rate).map_or(1, |(_, factor)| *factor);
        let pause = ((now - started) * factor).min(MAX_PAUSE);
        self.next_save = match is_done {
            Err(_) => now + AFTER_ERROR,
            Ok(false) => now + pause,
            Ok(true) => {
                self.paced_until = self.paced_until.max(now) + EVERY;
                now + pause.max(BURST_EVERY).max((self.paced_until - now).saturating_sub(EVERY * (BURST - 1)))
            }
        };
    }

    /// Saves what has changed, regardless of the pacing, for up to [`MAX_FLUSH`].
    pub fn flush(&mut self) {
        // An error is logged, and the next save retries.
        let _ = self.save_until(Instant::now() + MAX_FLUSH);
    }

    fn sync(&mut self) {
        if self.next_sync.take_if(|at| *at <= Instant::now()).is_some() {
            let synced = self.database.sync();
            // Success proves nothing: for PostgreSQL, this needs no connection.
            if synced.is_err() {
                self.note(&synced);
            }
        }
    }

    /// Deletes some messages, if that is due. Its work is proportional to what was written, so it may take half of the time.
    fn clean(&mut self) {
        let started = Instant::now();
        if self.next_clean > started {
            return;
        }

        let sweep = self.unswept.take_if(|_| self.next_sweep <= started);
        let limits = &self.hub.limits;
        let sweep =
            sweep.map(|_| Budget { bytes: limits.history_disk_bytes as u64, channels: limits.max_channels });
        let has_more = self.database.clean(expiry(&self.hub), sweep, MAX_DELETED);
        let now = Instant::now();
        if sweep.is_some() {
            self.next_sweep = now + ((now - started) * SWEEP_PAUSE).min(IDLE);
        }
        self.next_clean = match has_more {
            Ok(true) => now + (now - started),
            Ok(false) => now + IDLE,
            Err(error) => {
                log::debug!("cannot delete old messages: {error}");
                self.unswept = Some(0);
                self.next_clean = now + AFTER_ERROR;
                return;
            }
        };
        if self.problem == Some(Kind::Full) {
            self.note(&Ok(()));
        }
    }

    /// Saves everything, because the server stops. After an error, the remaining changes are lost.
    pub fn save_all(&mut self) -> Result<(), Error> {
        while self.hub.channels.history.changed() > 0 {
            self.save_until(Instant::now() + Duration::from_secs(60))?;
        }
        if let Err(error) = self.database.finish() {
            log::warn!("{error}; what is in hubbub.db-wal belongs to the database");
        }
        Ok(())
    }

    /// Saves the channels that have changed until now. Returns whether these are all.
    fn save_until(&mut self, deadline: Instant) -> Result<bool, Error> {
        let hub = self.hub.clone();
        let history = &hub.channels.history;
        let mut left = history.changed();
        let is_trickle = left <= MAX_STAGED;
        while left > 0 {
            let (mut channels, mut messages) = (Vec::new(), 0);
            while left > 0 && messages < MAX_MESSAGES {
                left -= 1;
                let Some(channel) = history.next_changed() else { break };
                let unsaved = channel.unsaved();
                messages += 1 + unsaved.new.as_deref().map_or(0, Past::len);
                channels.push((channel, unsaved));
            }
            let saved = self.write(&channels, is_trickle);
            for (channel, unsaved) in &channels {
                match &saved {
                    Ok(()) if unsaved.is_gone => history.eviction_saved(&channel.name, unsaved.last_seq),
                    Ok(()) => history.saved(channel, unsaved.new.as_deref().map_or(0, Past::last_seq)),
                    Err(_) => history.note_changed(channel),
                }
            }
            saved?;
            if channels.is_empty() {
                return Ok(true);
            }
            if Instant::now() > deadline {
                return Ok(left == 0);
            }
        }
        Ok(true)
    }

    fn write(&mut self, channels: &[(Arc<Channel>, Unsaved)], is_trickle: bool) -> Result<(), Error> {
        let hub = self.hub.clone();
        let name = |(channel, _): &(Arc<Channel>, Unsaved)| channel.name.to_string();
        let add = |channel| Adds { channel, keys: Vec::new() };
        let adds: Vec<Adds> = channels.iter().map(name).map(add).collect();
        let is_spilled = |(channel, unsaved): &(Arc<Channel>, Unsaved)| {
            unsaved.is_gone && !channel.is_discarded.load(Ordering::Relaxed)
        };
        self.transact(Durability::Soon, &adds, |transaction| {
            let is_full = channels.iter().any(is_spilled)
                && retention::exceeds_channels(transaction, hub.limits.max_channels)?;
            let mut losses = Vec::new();
            for (channel, unsaved) in channels {
                let name = &*channel.name;
                if transaction.channel_state(name)?.deleted_version > unsaved.epoch {
                    // The channel was deleted, and these messages with it. The cache follows soon.
                    continue;
                }
                if !unsaved.is_gone || channel.is_durable() {
                    save(transaction, channel, unsaved, is_trickle, &hub)?;
                    continue;
                }

                // An eviction for lack of memory keeps the stored history only if the database has room for the channel.
                // One that is back continues with what it had.
                channel.is_discarded.fetch_or(is_full, Ordering::Relaxed);
                let is_discarded =
                    channel.is_discarded.load(Ordering::Relaxed) && !hub.channels.is_in_use(name);
                let stored = if is_discarded { transaction.forget_channel(name)? } else { 0 };
                if stored > 0 || unsaved.dropped_until.is_some() {
                    losses.push((name, unsaved.dropped_until.unwrap_or(0), stored));
                }
            }
            history::record_evicted_channels(transaction, &losses)
        })?;
        let saved = channels.iter().filter_map(|(_, unsaved)| unsaved.new.as_deref());
        *self.unswept.get_or_insert(0) += saved.map(Past::memory).sum::<usize>();
        self.next_sync.get_or_insert_with(|| Instant::now() + SYNC_EVERY);
        Ok(())
    }

    /// Writes something in one transaction. Tries again if another server was in the way.
    pub fn transact(
        &mut self,
        durability: Durability,
        adds: &[Adds],
        mut write: impl FnMut(&mut dyn Transaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut tries, began) = (0, Instant::now());
        let written = loop {
            let written = self.database.begin(durability, adds).and_then(|mut transaction| {
                write(&mut *transaction)?;
                transaction.commit()
            });
            tries += 1;
            if tries == MAX_TRIES || !matches!(&written, Err(error) if error.kind == Kind::InUse) {
                break written;
            }
        };
        self.hub.counters.commits.add(began.elapsed());
        self.hub.counters.failed_commits.add(u64::from(written.is_err()));
        if durability == Durability::Disk || !adds.is_empty() {
            self.unswept.get_or_insert(0);
        }
        self.note(&written);
        written
    }

    /// Tells the operator when the disk fails, and when it works again.
    pub fn note(&mut self, result: &Result<(), Error>) {
        if result.is_ok() && self.problem == Some(Kind::Full) && self.database.is_nearly_full() {
            // A small write has fitted.
            return;
        }
        let problem = result.as_ref().err().map(|error| error.message.clone());
        let before = std::mem::replace(&mut self.problem, result.as_ref().err().map(|error| error.kind));
        if problem.is_some() == before.is_some() {
            return;
        }
        match &problem {
            Some(problem) => log::error!(
                "{problem}; messages of kept channels are refused, others are only in memory until it works again"
            ),
            None => log::info!("the database works again"),
        }
        let announce: Then = Box::new(move |hub, batch| {
            let problem = problem.as_deref();
            hub.announce(&SysEvent::ServerDisk { name: &hub.name, origin: &hub.origin, problem }, batch);
        });
        let _ = self.results.send_blocking(vec![announce]);
    }
}

/// Returns which messages have expired now.
pub(super) fn expiry(hub: &Hub) -> Expiry {
    let now = Now::read();
    if !hub.may_expire(now) {
        return Expiry::NEVER;
    }
    Expiry { now_ms: now.unix_ms, max_age_ms: hub.limits.history_age_s as i64 * 1000 }
}

/// Saves what has changed of a channel.
fn save(
    transaction: &mut dyn Transaction,
    channel: &Channel,
    unsaved: &Unsaved,
    is_trickle: bool,
    hub: &Hub,
) -> Result<(), Error> {
    let (name, keep) = (&*channel.name, hub.channels.history.keep);
    let new = unsaved.new.iter().flat_map(|new| new.iter()).collect::<Vec<_>>();
    let records: Vec<_> = new.iter().map(|(seq, record)| as_stored(*seq, &hub.origin, record)).collect();
    let limits = (keep.messages as u64, keep.bytes as u64);
    let is_complete = records.last().is_some_and(|last| last.seq == unsaved.last_seq);
    if is_trickle
        && is_complete
        && unsaved.dropped_until.is_none()
        && !channel.is_durable()
        && transaction.stage(name, &records, unsaved.messages, limits)?
    {
        return Ok(());
    }

    transaction.count(name, unsaved.last_seq, unsaved.messages, channel.created_ms)?;
    records.iter().try_for_each(|record| transaction.save(name, record))?;
    if let Some(place) = unsaved.dropped_until {
        history::record_eviction(transaction, name, place)?;
    }
    if channel.is_durable() {
        return Ok(());
    }
    retention::trim(transaction, name, limits)
}

/// A message, as the database has it.
pub fn as_stored<'a>(seq: u64, origin: &'a str, record: &'a hubbub_hub::Record<'_>) -> Record<'a> {
    let hubbub_hub::Record { place, at_ms, from, item } = record;
    Record {
        place: *place,
        seq,
        origin,
        server: None,
        at_ms: *at_ms,
        from,
        payload: item.payload,
        headers: item.headers,
        reply: item.reply.as_deref(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_hub::Metadata;
    use hubbub_shared::limits::Limits;
    use hubbub_store::Sqlite;

    #[test]
    fn channels_that_are_evicted_for_memory_keep_their_rows_up_to_the_limit() {
        let hub = Arc::new(Hub::new(
            "alpha",
            "alpha-1",
            Limits { max_channels: 4, ..Limits::default() },
            Vec::new(),
        ));
        hub.channels.history.resume(7, 0);
        let mut saver =
            Saver::new(Box::new(Sqlite::in_memory(1 << 24).unwrap()), &hub, async_channel::unbounded().0);
        for n in 0..9 {
            let channel = hub.channels.open(&format!("c{n}"), Now::read()).unwrap();
            hub.channels.history.note_changed(&channel);
            saver.save_all().unwrap();
            channel.retire(true, &Default::default());
            hub.channels.history.note_changed(&channel);
            // This removes a retired channel.
            hub.channels.set_metadata(&channel.name, Metadata::default(), 0, Now::read());
            saver.save_all().unwrap();
        }

        let mut names = Vec::new();
        saver
            .database
            .reader()
            .unwrap()
            .channels(&mut |channel| names.push(channel.name.to_owned()))
            .unwrap();
        assert_eq!(names, ["c0", "c1", "c2", "c3"]);
    }
}
