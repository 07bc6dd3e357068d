//! `hubbub sub --resume NAME`: remembers between runs which messages were printed or handled, in a small file in the
//! user's state folder. It reads no messages from the hub: `subscribe` tells it of each.

use crate::connect::state_folder;
use crate::exit::{Exit, Failure};
use crate::files;
use crate::output::aside;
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
const EVERY: Duration = Duration::from_millis(100);
/// How often a copy is synced to disk at most. A guess: what a power cut repeats, at a cost of some milliseconds.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// How many channels the file lists, once for each server that took messages of them. Beyond that, the ones that were
/// silent for longest are left out: then a repeated message is not recognised, and a missing one not noticed. A guess.
const MAX_SEEN: usize = 1000;

/// The number of the last message of a channel and an origin.
type Seen = HashMap<(String, String), Last>;

#[derive(Debug, Clone, Copy)]
struct Last {
    seq: u64,
    /// When that was, counted in messages.
    turn: u64,
}

/// What the file holds.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    /// Where the next run starts.
    since: String,
    /// The last messages of each channel: channel, origin and number.
    #[serde(default)]
    seen: Vec<(String, String, u64)>,
}

/// The place that a subscriber has reached.
#[derive(Debug)]
pub struct Place {
    path: PathBuf,
    /// No other run may use the same name.
    lock: File,
    since: Option<Since>,
    /// The cursor at which this run has started.
    resumed_at: Option<Cursor>,
    seen: Seen,
    /// What the last run had seen of those channels from which nothing new has come yet.
    before: HashMap<(String, String), u64>,
    turn: u64,
    /// Messages that are being handled, the oldest first, and whether each is done.
    under_way: VecDeque<(Message, bool)>,
    /// How many were done and taken from that list.
    taken: u64,
    is_changed: bool,
    saved_at: Option<Instant>,
    synced_at: Option<Instant>,
    /// Whether the user knows that the file cannot be written.
    is_told: bool,
}

/// What a message is to a run that goes on.
#[derive(Debug, PartialEq)]
pub enum Comes {
    Next,
    /// The last run has handled it.
    Again,
    /// Messages before it are gone.
    After(Gap),
}

impl Place {
    /// Opens the place of this name. A new one has no [`Self::since`].
    pub fn open(name: &str) -> Result<Place, Failure> {
        let name = ClientName::parse(name).map_err(|_| {
            Failure::local("--resume takes a name such as mailer: up to 32 letters, digits, _ - and .")
        })?;
        let folder = state_folder().ok_or_else(|| {
            Failure::local("--resume needs a folder: neither XDG_STATE_HOME nor HOME is set")
        })?;
        Place::open_in(&folder.join("resume"), name.as_str())
    }

    fn open_in(folder: &Path, name: &str) -> Result<Place, Failure> {
        let path = folder.join(format!("{name}.json"));
        let failed = |why: &dyn std::fmt::Display| Failure::local(format!("{}: {why}", path.display()));
        files::private_folder(folder).map_err(|e| failed(&e))?;
        let lock = files::private(&folder.join(format!("{name}.lock"))).map_err(|e| failed(&e))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::local(format!("another program runs with --resume {name}")));
            }
            // Without locks in the file system, the user has to take care.
            Err(TryLockError::Error(e)) if e.kind() != ErrorKind::Unsupported => return Err(failed(&e)),
            _ => {}
        }
        let saved: Option<Saved> = match std::fs::read(&path) {
            Ok(text) => {
                let synced = || serde_json::from_slice(&std::fs::read(synced_copy(&path)).ok()?).ok();
                let saved = serde_json::from_slice(&text).ok().or_else(synced);
                Some(saved.ok_or_else(|| failed(&"it is damaged; delete it to start over"))?)
            }
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => return Err(failed(&e)),
        };
        let since =
            saved.as_ref().map(|saved| saved.since.parse::<Since>()).transpose().map_err(|e| failed(&e))?;
        let (mut seen, mut before) = (Seen::new(), HashMap::new());
        for (channel, origin, seq) in saved.unwrap_or_default().seen {
            seen.insert((channel.clone(), origin.clone()), Last { seq, turn: 0 });
            before.insert((channel, origin), seq);
        }
        Ok(Place {
            path,
            lock,
            since,
            resumed_at: since.and_then(Since::cursor),
            seen,
            before,
            turn: 0,
            under_way: VecDeque::new(),
            taken: 0,
            is_changed: false,
            saved_at: None,
            synced_at: None,
            is_told: false,
        })
    }

    /// Where a subscription resumes; `None` before the first run.
    pub fn since(&self) -> Option<Since> {
        self.since
    }

    /// Sets where the first run starts.
    pub fn start(&mut self, since: Since) {
        self.since = Some(since.fixed());
        self.is_changed = true;
        self.save();
    }

    /// Compares a message with what the last run has seen. The library does the same within one run.
    pub fn compare(&mut self, message: &Message) -> Comes {
        if self.before.is_empty() || message.seq == TRANSIENT_SEQ {
            return Comes::Next;
        }
        let key = (message.channel.clone(), message.origin.clone());
        // After the database is restored from a backup, `seq` repeats, but positions do not.
        let durable_id = message.id.filter(|id| id.position().is_some());
        let is_new = self.resumed_at.zip(durable_id).is_some_and(|(cursor, id)| cursor.precedes(id));
        match self.before.get(&key) {
            Some(seq) if message.seq <= *seq && !is_new => Comes::Again,
            Some(seq) => {
                let missed = message.seq.saturating_sub(seq + 1);
                self.before.remove(&key);
                match missed {
                    0 => Comes::Next,
                    _ => Comes::After(Gap { channel: key.0, origin: key.1, missed }),
                }
            }
            None => Comes::Next,
        }
    }

    /// A message is being handled. Returns its number for [`Self::done`].
    pub fn begin(&mut self, message: &Message) -> u64 {
        self.under_way.push_back((message.clone(), false));
        self.taken + self.under_way.len() as u64 - 1
    }

    /// A message is handled. It counts as soon as all before it are handled too.
    pub fn done(&mut self, number: u64) {
        let index = number.checked_sub(self.taken).map(|index| index as usize);
        if let Some((_, is_done)) = index.and_then(|index| self.under_way.get_mut(index)) {
            *is_done = true;
        }
        while let Some((message, _)) = self.under_way.pop_front_if(|(_, is_done)| *is_done) {
            self.count(message);
        }
    }

    /// Everything so far is handled.
    pub fn all_done(&mut self) {
        for (message, _) in std::mem::take(&mut self.under_way) {
            self.count(message);
        }
    }

    fn count(&mut self, message: Message) {
        self.taken += 1;
        self.turn += 1;
        if let Some(id) = message.id {
            self.since = Some(Cursor::advance(self.since.and_then(Since::cursor), id).into());
        }
        self.is_changed = true;
        if message.seq != TRANSIENT_SEQ {
            self.seen.insert((message.channel, message.origin), Last { seq: message.seq, turn: self.turn });
        }
        if self.seen.len() > 2 * MAX_SEEN {
            self.forget();
        }
    }

    /// Forgets the channels that were silent for longest.
    fn forget(&mut self) {
        let mut turns: Vec<u64> = self.seen.values().map(|last| last.turn).collect();
        turns.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(oldest) = turns.get(MAX_SEEN - 1) {
            self.seen.retain(|_, last| last.turn >= *oldest);
        }
    }

    /// When the file should be written; `None` if nothing has changed.
    pub fn due(&self) -> Option<Instant> {
        self.is_changed.then(|| self.saved_at.map_or_else(Instant::now, |at| at + EVERY))
    }

    /// Whether messages should be counted and the file written, though more messages are there.
    pub fn is_overdue(&self) -> bool {
        self.saved_at.is_none_or(|at| at.elapsed() > EVERY)
    }

    /// Writes the file if something has changed. The first of several failures in a row is told.
    pub fn save(&mut self) {
        if !self.is_changed {
            return;
        }
        self.forget();
        let since = self.since.map(|since| since.to_string());
        let seen =
            self.seen.iter().map(|((channel, origin), last)| (channel.clone(), origin.clone(), last.seq));
        let saved = Saved { since: since.unwrap_or_default(), seen: seen.collect() };
        let written = serde_json::to_vec(&saved).map_err(std::io::Error::from).and_then(|text| {
            if self.synced_at.is_none_or(|at| at.elapsed() > SYNC_EVERY) {
                files::replace_synced(&synced_copy(&self.path), &text)?;
                self.synced_at = Some(Instant::now());
            }
            files::replace(&self.path, &text)
        });
        (self.is_changed, self.saved_at) = (written.is_err(), Some(Instant::now()));
        match written {
            Ok(()) => self.is_told = false,
            Err(e) if !std::mem::replace(&mut self.is_told, true) => {
                aside(&format!("{}: {e}; the next run will repeat messages", self.path.display()));
            }
            Err(_) => {}
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.save();
        // Closing is not enough: a forked child shares the lock until its `exec`.
        let _ = self.lock.unlock();
    }
}

/// The copy that is used if a power cut has damaged the file.
fn synced_copy(path: &Path) -> PathBuf {
    path.with_extension("json.synced")
}

/// For a hub that is too old.
pub fn without_ids() -> Failure {
    Failure::new(Exit::Refused, "this hub cannot tell where you are: --resume needs a newer one")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn message(channel: &str, seq: u64) -> Message {
        let id = hubbub_client::MessageId { place: seq, server: 1 };
        serde_json::from_value(serde_json::json!({
            "channel": channel, "from": "bob", "seq": seq, "origin": "a-1", "at": "T", "id": id, "data": 1,
        }))
        .unwrap()
    }

    fn open(folder: &Path) -> Place {
        Place::open_in(folder, "mailer").unwrap_or_else(|failure| panic!("{failure:?}"))
    }

    fn since(place: &Place) -> String {
        place.since().unwrap().to_string()
    }

    #[test]
    fn the_next_run_starts_after_what_was_handled() {
        let folder = tempfile::tempdir().unwrap();
        let mut place = open(folder.path());
        assert!(place.since().is_none() && place.due().is_none());
        place.start(Since::from(Duration::from_secs(60)));
        drop(place);
        let mut place = open(folder.path());
        assert!(since(&place).ends_with('Z'), "an age would start later each time");
        assert!(Place::open_in(folder.path(), "mailer").unwrap_err().message.contains("another program"));
        let numbers: Vec<u64> = (1..=4).map(|seq| place.begin(&message("ops", seq))).collect();
        place.done(numbers[0]);
        place.done(numbers[2]);
        drop(place);
        let mut place = open(folder.path());
        assert_eq!(since(&place), message("", 1).id.unwrap().to_string(), "the second one was not done");
        assert_eq!(place.compare(&message("ops", 1)), Comes::Again);
        assert_eq!(place.compare(&message("dev", 7)), Comes::Next);
        let gap = Gap { channel: "ops".into(), origin: "a-1".into(), missed: 1 };
        assert_eq!(place.compare(&message("ops", 3)), Comes::After(gap));
        assert_eq!(place.compare(&message("ops", 5)), Comes::Next, "the library tells of later ones");
    }

    #[test]
    fn a_thousand_channels_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let mut place = open(folder.path());
        for seq in 1..=3 * MAX_SEEN as u64 {
            place.begin(&message(&format!("c{seq}"), seq));
            place.all_done();
        }
        drop(place);
        let mut place = open(folder.path());
        assert_eq!(place.before.len(), MAX_SEEN);
        assert_eq!(place.compare(&message("c3000", 3000)), Comes::Again);
    }

    #[test]
    fn a_power_cut_costs_a_second() {
        let folder = tempfile::tempdir().unwrap();
        let mut place = open(folder.path());
        place.begin(&message("ops", 1));
        place.all_done();
        drop(place);
        let path = folder.path().join("mailer.json");
        std::fs::write(&path, "").unwrap();
        assert_eq!(since(&open(folder.path())), message("", 1).id.unwrap().to_string());
        // Without the file, the next run starts now.
        std::fs::remove_file(path).unwrap();
        assert!(open(folder.path()).since().is_none());
    }

    #[test]
    fn a_damaged_file_is_told_and_left() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("mailer.json"), "{").unwrap();
        assert!(Place::open_in(folder.path(), "mailer").unwrap_err().message.contains("delete it"));
    }
}
