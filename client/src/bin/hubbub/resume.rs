//! `hubbub sub --resume NAME`: remembers between runs which messages were printed or handled, in a small file in the
//! user's state folder. It reads no messages from the hub: `subscribe` tells it of each.

use crate::connect::state_dir;
use crate::exit::{Exit, Failure};
use crate::files;
use crate::output::print_notice;
use hubbub_client::{Cursor, Gap, Message, Since};
use hubbub_shared::message::TRANSIENT_SEQ;
use hubbub_shared::names::ClientName;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often the file is written at most. A guess: what a killed program repeats, at a cost that nobody notices.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a copy is synced to disk at most. A guess: what a power cut repeats, at a cost of some milliseconds.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How many channels the file lists, once for each server that took messages of them. Beyond that, the ones that were
/// silent for longest are left out: then a repeated message is not recognised, and a missing one not noticed. A guess.
const MAX_SEEN: usize = 1000;

/// The number of the last message of a channel and an origin.
type Seen = HashMap<(String, String), LastSeen>;

#[derive(Debug, Clone, Copy)]
struct LastSeen {
    seq: u64,
    /// When that was, counted in messages.
    tick: u64,
}

/// What the file holds.
#[derive(Debug, Default, Serialize, Deserialize)]
struct CheckpointFile {
    /// Where the next run starts.
    since: String,
    /// The last messages of each channel: channel, origin and number.
    #[serde(default)]
    seen: Vec<(String, String, u64)>,
}

/// The place that a subscriber has reached.
#[derive(Debug)]
pub struct Checkpoint {
    path: PathBuf,
    /// No other run may use the same name.
    lock: File,
    since: Option<Since>,
    /// The cursor at which this run has started.
    resumed_at: Option<Cursor>,
    seen: Seen,
    /// What the last run had seen of those channels from which nothing new has come yet.
    previous: HashMap<(String, String), u64>,
    clock: u64,
    /// Messages that are being handled, the oldest first, and whether each is done.
    in_flight: VecDeque<(Message, bool)>,
    /// How many were done and taken from that list.
    committed: u64,
    is_dirty: bool,
    saved_at: Option<Instant>,
    synced_at: Option<Instant>,
    /// Whether the user knows that the file cannot be written.
    is_error_reported: bool,
}

/// What a message is to a run that goes on.
#[derive(Debug, PartialEq)]
pub enum Continuity {
    InOrder,
    /// The last run has handled it.
    Duplicate,
    /// Messages before it are gone.
    AfterGap(Gap),
}

impl Checkpoint {
    /// Opens the place of this name. A new one has no [`Self::since`].
    pub fn open(name: &str) -> Result<Checkpoint, Failure> {
        let name = ClientName::parse(name).map_err(|_| {
            Failure::usage("--resume takes a name such as mailer: up to 32 letters, digits, _ - and .")
        })?;
        let dir = state_dir().ok_or_else(|| {
            Failure::usage("--resume needs a folder: neither XDG_STATE_HOME nor HOME is set")
        })?;
        Checkpoint::open_in(&dir.join("resume"), name.as_str())
    }

    fn open_in(dir: &Path, name: &str) -> Result<Checkpoint, Failure> {
        let path = dir.join(format!("{name}.json"));
        let file_error = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", path.display()));
        files::create_private_dir(dir).map_err(|e| file_error(&e))?;
        let lock = files::open_private(&dir.join(format!("{name}.lock"))).map_err(|e| file_error(&e))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::usage(format!("another program runs with --resume {name}")));
            }
            // Without locks in the file system, the user has to take care.
            Err(TryLockError::Error(e)) if e.kind() != ErrorKind::Unsupported => return Err(file_error(&e)),
            _ => {}
        }
        let saved: Option<CheckpointFile> = match std::fs::read(&path) {
            Ok(text) => {
                let synced = || serde_json::from_slice(&std::fs::read(backup_path(&path)).ok()?).ok();
                let saved = serde_json::from_slice(&text).ok().or_else(synced);
                Some(saved.ok_or_else(|| file_error(&"it is damaged; delete it to start over"))?)
            }
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => return Err(file_error(&e)),
        };
        let since =
            saved.as_ref().map(|saved| saved.since.parse::<Since>()).transpose().map_err(|e| file_error(&e))?;
        let (mut seen, mut previous) = (Seen::new(), HashMap::new());
        for (channel, origin, seq) in saved.unwrap_or_default().seen {
            seen.insert((channel.clone(), origin.clone()), LastSeen { seq, tick: 0 });
            previous.insert((channel, origin), seq);
        }
        Ok(Checkpoint {
            path,
            lock,
            since,
            resumed_at: since.and_then(Since::cursor),
            seen,
            previous,
            clock: 0,
            in_flight: VecDeque::new(),
            committed: 0,
            is_dirty: false,
            saved_at: None,
            synced_at: None,
            is_error_reported: false,
        })
    }

    /// Where a subscription resumes; `None` before the first run.
    pub fn since(&self) -> Option<Since> {
        self.since
    }

    /// Sets where the first run starts.
    pub fn start(&mut self, since: Since) {
        self.since = Some(since.to_absolute());
        self.is_dirty = true;
        self.save();
    }

    /// Compares a message with what the last run has seen. The library does the same within one run.
    pub fn check_continuity(&mut self, message: &Message) -> Continuity {
        if self.previous.is_empty() || message.seq == TRANSIENT_SEQ {
            return Continuity::InOrder;
        }
        let key = (message.channel.clone(), message.origin.clone());
        // After the database is restored from a backup, `seq` repeats, but positions do not.
        let durable_id = message.id.filter(|id| id.position().is_some());
        let is_new = self.resumed_at.zip(durable_id).is_some_and(|(cursor, id)| cursor.precedes(id));
        match self.previous.get(&key) {
            Some(seq) if message.seq <= *seq && !is_new => Continuity::Duplicate,
            Some(seq) => {
                let missed = message.seq.saturating_sub(seq + 1);
                self.previous.remove(&key);
                match missed {
                    0 => Continuity::InOrder,
                    _ => Continuity::AfterGap(Gap { channel: key.0, origin: key.1, missed }),
                }
            }
            None => Continuity::InOrder,
        }
    }

    /// A message is being handled. Returns its number for [`Self::complete`].
    pub fn begin(&mut self, message: &Message) -> u64 {
        self.in_flight.push_back((message.clone(), false));
        self.committed + self.in_flight.len() as u64 - 1
    }

    /// A message is handled. It counts as soon as all before it are handled too.
    pub fn complete(&mut self, ticket: u64) {
        let index = ticket.checked_sub(self.committed).map(|index| index as usize);
        if let Some((_, is_done)) = index.and_then(|index| self.in_flight.get_mut(index)) {
            *is_done = true;
        }
        while let Some((message, _)) = self.in_flight.pop_front_if(|(_, is_done)| *is_done) {
            self.commit(message);
        }
    }

    /// Everything so far is handled.
    pub fn complete_all(&mut self) {
        for (message, _) in std::mem::take(&mut self.in_flight) {
            self.commit(message);
        }
    }

    fn commit(&mut self, message: Message) {
        self.committed += 1;
        self.clock += 1;
        if let Some(id) = message.id {
            self.since = Some(Cursor::advance(self.since.and_then(Since::cursor), id).into());
        }
        self.is_dirty = true;
        if message.seq != TRANSIENT_SEQ {
            self.seen.insert((message.channel, message.origin), LastSeen { seq: message.seq, tick: self.clock });
        }
        if self.seen.len() > 2 * MAX_SEEN {
            self.evict();
        }
    }

    /// Forgets the channels that were silent for longest.
    fn evict(&mut self) {
        let mut ticks: Vec<u64> = self.seen.values().map(|last| last.tick).collect();
        ticks.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(oldest) = ticks.get(MAX_SEEN - 1) {
            self.seen.retain(|_, last| last.tick >= *oldest);
        }
    }

    /// When the file should be written; `None` if nothing has changed.
    pub fn next_save(&self) -> Option<Instant> {
        self.is_dirty.then(|| self.saved_at.map_or_else(Instant::now, |at| at + SAVE_INTERVAL))
    }

    /// Whether messages should be counted and the file written, though more messages are there.
    pub fn is_overdue(&self) -> bool {
        self.saved_at.is_none_or(|at| at.elapsed() > SAVE_INTERVAL)
    }

    /// Writes the file if something has changed. The first of several failures in a row is told.
    pub fn save(&mut self) {
        if !self.is_dirty {
            return;
        }
        self.evict();
        let since = self.since.map(|since| since.to_string());
        let seen =
            self.seen.iter().map(|((channel, origin), last)| (channel.clone(), origin.clone(), last.seq));
        let saved = CheckpointFile { since: since.unwrap_or_default(), seen: seen.collect() };
        let written = serde_json::to_vec(&saved).map_err(std::io::Error::from).and_then(|text| {
            if self.synced_at.is_none_or(|at| at.elapsed() > SYNC_INTERVAL) {
                files::replace_synced(&backup_path(&self.path), &text)?;
                self.synced_at = Some(Instant::now());
            }
            files::replace(&self.path, &text)
        });
        (self.is_dirty, self.saved_at) = (written.is_err(), Some(Instant::now()));
        match written {
            Ok(()) => self.is_error_reported = false,
            Err(e) if !std::mem::replace(&mut self.is_error_reported, true) => {
                print_notice(&format!("{}: {e}; the next run will repeat messages", self.path.display()));
            }
            Err(_) => {}
        }
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        self.save();
        // Closing is not enough: a forked child shares the lock until its `exec`.
        let _ = self.lock.unlock();
    }
}

/// The copy that is used if a power cut has damaged the file.
fn backup_path(path: &Path) -> PathBuf {
    path.with_extension("json.synced")
}

/// For a hub that is too old.
pub fn unsupported_hub() -> Failure {
    Failure::new(Exit::Rejected, "this hub cannot tell where you are: --resume needs a newer one")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn message(channel: &str, seq: u64) -> Message {
        let id = hubbub_client::MessageId { hlc: seq, server: 1 };
        serde_json::from_value(serde_json::json!({
            "channel": channel, "from": "bob", "seq": seq, "origin": "a-1", "at": "T", "id": id, "data": 1,
        }))
        .unwrap()
    }

    fn open(dir: &Path) -> Checkpoint {
        Checkpoint::open_in(dir, "mailer").unwrap_or_else(|failure| panic!("{failure:?}"))
    }

    fn since(checkpoint: &Checkpoint) -> String {
        checkpoint.since().unwrap().to_string()
    }

    #[test]
    fn resumes_after_last_processed_message() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = open(dir.path());
        assert!(checkpoint.since().is_none() && checkpoint.next_save().is_none());
        checkpoint.start(Since::from(Duration::from_secs(60)));
        drop(checkpoint);
        let mut checkpoint = open(dir.path());
        assert!(since(&checkpoint).ends_with('Z'), "an age would start later each time");
        assert!(Checkpoint::open_in(dir.path(), "mailer").unwrap_err().message.contains("another program"));
        let tickets: Vec<u64> = (1..=4).map(|seq| checkpoint.begin(&message("ops", seq))).collect();
        checkpoint.complete(tickets[0]);
        checkpoint.complete(tickets[2]);
        drop(checkpoint);
        let mut checkpoint = open(dir.path());
        assert_eq!(since(&checkpoint), message("", 1).id.unwrap().to_string(), "the second one was not done");
        assert_eq!(checkpoint.check_continuity(&message("ops", 1)), Continuity::Duplicate);
        assert_eq!(checkpoint.check_continuity(&message("dev", 7)), Continuity::InOrder);
        let gap = Gap { channel: "ops".into(), origin: "a-1".into(), missed: 1 };
        assert_eq!(checkpoint.check_continuity(&message("ops", 3)), Continuity::AfterGap(gap));
        assert_eq!(checkpoint.check_continuity(&message("ops", 5)), Continuity::InOrder, "the library tells of later ones");
    }

    #[test]
    fn least_recent_channels_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = open(dir.path());
        for seq in 1..=3 * MAX_SEEN as u64 {
            checkpoint.begin(&message(&format!("c{seq}"), seq));
            checkpoint.complete_all();
        }
        drop(checkpoint);
        let mut checkpoint = open(dir.path());
        assert_eq!(checkpoint.previous.len(), MAX_SEEN);
        assert_eq!(checkpoint.check_continuity(&message("c3000", 3000)), Continuity::Duplicate);
    }

    #[test]
    fn truncated_file_falls_back_to_backup() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = open(dir.path());
        checkpoint.begin(&message("ops", 1));
        checkpoint.complete_all();
        drop(checkpoint);
        let path = dir.path().join("mailer.json");
        std::fs::write(&path, "").unwrap();
        assert_eq!(since(&open(dir.path())), message("", 1).id.unwrap().to_string());
        // Without the file, the next run starts now.
        std::fs::remove_file(path).unwrap();
        assert!(open(dir.path()).since().is_none());
    }

    #[test]
    fn corrupt_file_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("mailer.json"), "{").unwrap();
        assert!(Checkpoint::open_in(dir.path(), "mailer").unwrap_err().message.contains("delete it"));
    }
}
