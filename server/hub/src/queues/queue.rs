//! What one group still has to do, of the messages that this server accepted. [`super::Queues`] puts messages in, hands
//! them out as jobs, and saves the queue in the background. It knows no members, no links and no disk.
//!
//! Memory is bounded: if many jobs wait, the later ones are only on disk, and are read again when their turn comes.

use hubbub_shared::event::Message;
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Bytes of jobs in memory. Beyond it, those that are on disk are dropped until half is left. A guess.
pub const MAX_BYTES: usize = 16 << 20;
/// If the disk does not take them, the oldest jobs are lost beyond so many times that. A guess.
const UNSAVED: usize = 4;
/// More jobs are read from disk when fewer than this are ready. A guess: a page of them takes some milliseconds.
const FEW: usize = 200;
/// But not while there are so many bytes: large jobs would have to be dropped again. Half of what [`Queue::shrink`] leaves
/// when memory is short.
const FEW_BYTES: usize = MAX_BYTES / 64;
/// What a job takes besides its payload. Measured: the texts, and its place in four tables.
const JOB_BYTES: usize = 600;

/// A message that somebody has to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Job {
    /// Its place among the messages of the server that accepted it.
    pub place: u64,
    /// How often it was handed out, including this time.
    pub attempt: u32,
    /// The message.
    pub message: Message,
}

/// What became of a job that was handed out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is done.
    Done,
    /// Somebody else should try, after this time.
    Again {
        /// Milliseconds from now.
        after_ms: u64,
    },
    /// It reached no member.
    Back,
    /// Nobody will try again, for this reason.
    Failed(String),
}

/// What of a queue is to be written to disk, in one transaction.
#[derive(Debug, Default)]
pub struct Changes {
    /// New jobs, and those with another number of attempts.
    pub add: Vec<Job>,
    /// Jobs that are done.
    pub remove: Vec<u64>,
    /// Messages up to this place have come.
    pub seen: u64,
}

/// Whether the disk has a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Saved {
    No,
    /// It is being written.
    Soon,
    Yes,
}

#[derive(Debug)]
struct Entry {
    job: Job,
    saved: Saved,
    /// Whether the disk may have it, perhaps with an older number of attempts.
    is_on_disk: bool,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    Later(Instant),
    /// This one has it: the members here, or another server.
    With(u64),
    /// Out of attempts, and waiting for its dead letter to be committed.
    Failed,
}

/// The queue.
#[derive(Debug, Default)]
pub struct Queue {
    /// By place.
    jobs: BTreeMap<u64, Entry>,
    ready: BTreeSet<u64>,
    /// Jobs that the disk neither has nor gets.
    unsaved: BTreeSet<u64>,
    later: BTreeSet<(Instant, u64)>,
    /// The reason for each job in [`State::Failed`].
    failed: BTreeMap<u64, String>,
    bytes: usize,
    unsaved_bytes: usize,
    /// Some jobs after this place are only on disk, and how many. They are read before any later ones are handed out.
    more_after: Option<u64>,
    left_out: usize,
    is_reading: bool,
    /// Jobs that are done, and still on disk.
    to_remove: BTreeSet<u64>,
    /// Jobs that are being removed from disk.
    removing: BTreeSet<u64>,
    /// Jobs that were removed from disk while it was read. They may be in what was read.
    removed: BTreeSet<u64>,
    /// The latest message that has come.
    newest: u64,
    /// While older messages are being read: up to where that is done, and the messages that have come since it began.
    catching_up: Option<(u64, BTreeSet<u64>)>,
    has_begun: bool,
    /// Whether something has changed since it was saved.
    is_changed: bool,
}

impl Queue {
    /// A new queue. It is to be saved.
    pub fn new() -> Queue {
        Queue { is_changed: true, ..Queue::default() }
    }

    /// A queue of which the disk has some jobs, as an earlier run of the server left it.
    pub fn on_disk(jobs: usize, seen: u64) -> Queue {
        Queue { more_after: (jobs > 0).then_some(0), left_out: jobs, newest: seen, ..Queue::default() }
    }

    /// Adds a new message. Returns how many jobs were lost because `max_bytes` leave no room.
    pub fn add(&mut self, message: Message, max_bytes: usize) -> usize {
        let Some(place) = message.id.map(|id| id.place) else { return 0 };
        self.newest = self.newest.max(place);
        if let Some((_, came)) = &mut self.catching_up {
            came.insert(place);
        }
        self.insert(Job { place, attempt: 0, message }, Saved::No);
        self.is_changed = true;
        let mut lost = 0;
        while self.unsaved_bytes > UNSAVED * max_bytes {
            let Some(oldest) = self.unsaved.first().copied() else { break };
            self.remove(oldest);
            lost += 1;
        }
        lost
    }

    /// From now on, [`Queue::add_old`] adds messages after a place that were published before.
    pub fn catch_up(&mut self, after: u64) {
        self.catching_up = Some((after, BTreeSet::new()));
        self.is_changed = true;
    }

    /// Adds messages that may have come already. With `until`, everything up to there was read from disk.
    pub fn add_old(&mut self, messages: Vec<Message>, until: Option<u64>) {
        let Some((done, came)) = &mut self.catching_up else { return };
        *done = until.unwrap_or(*done);
        let new = |message: &Message| message.id.is_some_and(|id| came.insert(id.place));
        let new: Vec<Message> = messages.into_iter().filter(new).collect();
        for message in new {
            let place = message.id.map_or(0, |id| id.place);
            self.add(message, usize::MAX / UNSAVED);
            // An earlier run of the server may have saved it.
            self.jobs.get_mut(&place).into_iter().for_each(|entry| entry.is_on_disk = true);
        }
        if let (Some(until), Some((_, came))) = (until, &mut self.catching_up) {
            // Nothing up to there is read again.
            *came = came.split_off(&until.saturating_add(1));
        }
        self.is_changed = true;
    }

    /// If older messages are to be added from now on: those after this place.
    pub fn begin_to_catch_up(&mut self) -> Option<u64> {
        let (after, _) = self.catching_up.as_ref()?;
        (!std::mem::replace(&mut self.has_begun, true)).then_some(*after)
    }

    /// All older messages were added.
    pub fn caught_up(&mut self) {
        self.catching_up = None;
        self.is_changed = true;
    }

    /// Whether it may take more messages at once, or should save some first.
    pub fn has_room(&self, max_bytes: usize) -> bool {
        self.unsaved_bytes < max_bytes
    }

    /// Hands out the next job.
    pub fn take(&mut self, to: u64) -> Option<Job> {
        let place = self.next()?;
        self.ready.remove(&place);
        let entry = self.jobs.get_mut(&place)?;
        entry.state = State::With(to);
        entry.job.attempt += 1;
        Some(entry.job.clone())
    }

    fn next(&self) -> Option<u64> {
        let next = *self.ready.first()?;
        self.more_after.is_none_or(|after| next <= after).then_some(next)
    }

    /// Whether there is a job to hand out now.
    pub fn is_ready(&self) -> bool {
        self.next().is_some()
    }

    /// Somebody tells what became of a job. Whoever did it is believed, even if
    /// its time was over; the rest counts only from the one who has it.
    pub fn answer(&mut self, place: u64, from: u64, outcome: &Outcome, now: Instant) {
        let Some(entry) = self.jobs.get_mut(&place) else { return };
        if *outcome != Outcome::Done && entry.state != State::With(from) {
            return;
        }
        match outcome {
            Outcome::Done => drop(self.remove(place)),
            Outcome::Failed(reason) => {
                entry.state = State::Failed;
                self.failed.insert(place, reason.clone());
            }
            Outcome::Back => {
                entry.job.attempt -= 1;
                entry.state = State::Ready;
                self.ready.insert(place);
            }
            Outcome::Again { after_ms } => {
                if entry.saved == Saved::Yes {
                    // The disk counts the attempts too.
                    entry.saved = Saved::No;
                    self.unsaved.insert(place);
                    self.unsaved_bytes += size(&entry.job);
                    self.is_changed = true;
                }
                let at = now + Duration::from_millis(*after_ms);
                if at > now {
                    entry.state = State::Later(at);
                    self.later.insert((at, place));
                } else {
                    entry.state = State::Ready;
                    self.ready.insert(place);
                }
            }
        }
    }

    /// Returns the jobs that are out of attempts, with the reasons. They stay in the queue until [`Queue::remove`].
    pub fn failed(&self) -> impl Iterator<Item = (&Job, &str)> {
        self.failed.iter().filter_map(|(place, reason)| Some((&self.jobs.get(place)?.job, reason.as_str())))
    }

    /// Returns whether [`Queue::failed`] has any jobs.
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Others get the jobs that a server had, because its link is lost.
    pub fn lose(&mut self, from: u64) {
        for (place, entry) in self.jobs.iter_mut().filter(|(_, entry)| entry.state == State::With(from)) {
            entry.state = State::Ready;
            self.ready.insert(*place);
        }
    }

    /// Makes those jobs ready that were to be tried later. Returns whether there are any.
    pub fn on_time(&mut self, now: Instant) -> bool {
        let mut any = false;
        while let Some((_, place)) = self.later.first().copied().filter(|(at, _)| *at <= now) {
            self.later.pop_first();
            if let Some(entry) = self.jobs.get_mut(&place) {
                entry.state = State::Ready;
                self.ready.insert(place);
                any = true;
            }
        }
        any
    }

    /// When to call [`Queue::on_time`].
    pub fn deadline(&self) -> Option<Instant> {
        self.later.first().map(|(at, _)| *at)
    }

    /// How many jobs wait, and how many are being done.
    pub fn counts(&self) -> (usize, usize) {
        let waiting = self.ready.len() + self.later.len();
        (waiting + self.left_out, self.jobs.len() - waiting)
    }

    /// What is to be saved, at most so many jobs, if anything has changed. Tell the result with [`Queue::saved`]. Messages
    /// after `settled` may overtake each other on their way here, so a crash has to look for them.
    pub fn changes(&mut self, most: usize, settled: u64) -> Option<Changes> {
        if !std::mem::take(&mut self.is_changed) {
            return None;
        }
        let mut add = Vec::new();
        while let Some(place) = self.unsaved.first().copied() {
            if add.len() == most {
                self.is_changed = true;
                break;
            }
            self.unsaved.pop_first();
            if let Some(entry) = self.jobs.get_mut(&place) {
                (entry.saved, entry.is_on_disk) = (Saved::Soon, true);
                add.push(entry.job.clone());
            }
        }
        let seen = self.catching_up.as_ref().map_or(self.newest, |(after, _)| *after);
        // If not all are written, a crash must find the others again.
        let seen = if self.is_changed { add.last().map_or(seen, |last| seen.min(last.place)) } else { seen };
        self.is_changed |= seen > settled;
        let seen = seen.min(settled);
        self.removing = std::mem::take(&mut self.to_remove);
        Some(Changes { add, remove: self.removing.iter().copied().collect(), seen })
    }

    /// The disk has these changes, or it could not take them. Jobs that it has are dropped if there are more than
    /// `max_bytes`.
    pub fn saved(&mut self, changes: &Changes, is_ok: bool, max_bytes: usize) {
        for job in &changes.add {
            let Some(entry) = self.jobs.get_mut(&job.place).filter(|entry| entry.saved == Saved::Soon) else {
                continue;
            };
            let is_same = entry.job.attempt == job.attempt || matches!(entry.state, State::With(_));
            entry.saved = if is_ok && is_same { Saved::Yes } else { Saved::No };
            if entry.saved == Saved::Yes {
                self.unsaved_bytes -= size(&entry.job);
            } else {
                self.unsaved.insert(job.place);
                self.is_changed = true;
            }
        }
        self.removing.clear();
        if !is_ok {
            self.to_remove.extend(&changes.remove);
            self.is_changed = true;
        } else if self.is_reading {
            self.removed.extend(&changes.remove);
        }
        self.shrink(max_bytes);
    }

    /// Drops jobs that the disk has if there are more than `max_bytes`.
    pub fn shrink(&mut self, max_bytes: usize) {
        if !self.is_reading && self.bytes > max_bytes {
            self.drop_saved(max_bytes / 2);
        }
    }

    /// Drops jobs that the disk has, the latest first, until so many bytes are left.
    fn drop_saved(&mut self, until: usize) {
        let is_saved = |place: &&u64| self.jobs.get(place).is_some_and(|entry| entry.saved == Saved::Yes);
        let saved: Vec<u64> = self.ready.iter().rev().filter(is_saved).copied().collect();
        for place in saved {
            // The next one would be read again at once.
            if self.bytes <= until || self.ready.len() == 1 {
                break;
            }
            self.ready.remove(&place);
            if let Some(entry) = self.jobs.remove(&place) {
                self.bytes -= size(&entry.job);
            }
            self.more_after = Some(self.more_after.map_or(place - 1, |after| after.min(place - 1)));
            self.left_out += 1;
        }
    }

    /// Whether something has changed since [`Queue::changes`].
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Whether jobs should be read from disk.
    pub fn is_short(&self) -> bool {
        let Some(after) = self.more_after.filter(|_| !self.is_reading) else { return false };
        if self.has_failed() && self.bytes > MAX_BYTES {
            // Failed jobs stay in memory while the database rejects their dead letters.
            return false;
        }
        let mut ready = self.ready.range(..=after);
        ready.next().is_none() || self.bytes < FEW_BYTES && ready.nth(FEW - 1).is_none()
    }

    /// If jobs are to be read from disk now: those after this place. Tell them with [`Queue::read`].
    pub fn wants_more(&mut self) -> Option<u64> {
        if !self.is_short() {
            return None;
        }
        self.is_reading = true;
        self.more_after
    }

    /// The disk has been read. `has_more` says whether there are later jobs; nothing is known after an error.
    pub fn read(&mut self, jobs: Option<Vec<Job>>, has_more: bool) {
        self.is_reading = false;
        let mut removed = std::mem::take(&mut self.removed);
        removed.extend(&self.removing);
        let Some(jobs) = jobs else { return };
        let last = jobs.last().map(|job| job.place);
        for job in jobs {
            let place = job.place;
            if self.jobs.contains_key(&place) || removed.contains(&place) || self.to_remove.contains(&place) {
                continue;
            }
            self.left_out = self.left_out.saturating_sub(1);
            self.insert(job, Saved::Yes);
        }
        self.more_after = last.filter(|_| has_more);
        if self.more_after.is_none() {
            self.left_out = 0;
        }
    }

    fn insert(&mut self, job: Job, saved: Saved) {
        let (place, bytes) = (job.place, size(&job));
        if let MapEntry::Vacant(vacant) = self.jobs.entry(place) {
            vacant.insert(Entry { job, saved, is_on_disk: saved == Saved::Yes, state: State::Ready });
            self.bytes += bytes;
            if saved != Saved::Yes {
                self.unsaved.insert(place);
                self.unsaved_bytes += bytes;
            }
            self.ready.insert(place);
        }
    }

    /// Removes a job from the queue, and from the database at the next save.
    pub fn remove(&mut self, place: u64) -> Option<Job> {
        let Entry { job, saved, is_on_disk, state } = self.jobs.remove(&place)?;
        if let Some((_, came)) = &mut self.catching_up {
            came.insert(place);
        }
        self.ready.remove(&place);
        self.unsaved.remove(&place);
        self.failed.remove(&place);
        if let State::Later(at) = state {
            self.later.remove(&(at, place));
        }
        self.bytes -= size(&job);
        if saved != Saved::Yes {
            self.unsaved_bytes -= size(&job);
        }
        if is_on_disk {
            self.to_remove.insert(place);
        }
        self.is_changed = true;
        Some(job)
    }
}

fn size(job: &Job) -> usize {
    JOB_BYTES + job.message.data.get().len()
}
