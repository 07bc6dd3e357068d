//! The checkpoint of `hubbub sub --resume NAME`: a file in the user's state directory that records
//! which messages have been processed.
//!
//! The file holds the position at which to resume, and the last sequence number for each channel
//! and origin. An *origin* is the server process or database that numbered a message. The next
//! invocation uses these numbers to detect duplicates and gaps.

use hubbub_client::{Cursor, Gap, Message, Since};
use hubbub_console::connect::state_dir;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::private_file;
use hubbub_shared::clock;
use hubbub_shared::message::{Seq, TRANSIENT_SEQ};
use hubbub_shared::names::ClientName;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval between periodic saves. If the process is killed, the next invocation receives the
/// messages since the last save again.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum interval between writes of a backup copy of the file. Only the backup is synced to
/// disk, so after a power failure, the messages since the last backup may be received again.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of (channel, origin) pairs in the file. The least recently active pairs are
/// evicted, and duplicates and gaps are no longer detected for them.
const MAX_SEEN_ENTRIES: usize = 1000;

/// The last processed message per channel and origin.
type Seen = HashMap<(String, String), LastProcessed>;

#[derive(Debug, Clone, Copy)]
struct LastProcessed {
    seq: Seq,
    /// The value of [`Checkpoint::committed`] when the message was processed, for LRU eviction.
    tick: u64,
}

/// The serialized form of a checkpoint.
#[derive(Debug, Default, Serialize, Deserialize)]
struct CheckpointFile {
    /// The position at which the next invocation resumes.
    since: String,
    /// The last processed messages, as (channel, origin, sequence number).
    #[serde(default)]
    seen: Vec<(String, String, Seq)>,
}

/// The persistent read position of a named subscriber.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    path: PathBuf,
    /// Prevents concurrent use of the same name.
    lock: File,
    /// The current position, which advances as messages are processed.
    since: Option<Since>,
    /// The cursor at which this invocation started.
    resumed_at: Option<Cursor>,
    seen: Seen,
    /// The last sequence numbers that the previous invocation processed, by channel and origin. An
    /// entry is removed when the first new message for it arrives.
    previous_seqs: HashMap<(String, String), Seq>,
    /// The messages being processed, oldest first, as (message, is completed).
    in_flight: VecDeque<(Message, bool)>,
    /// The number of messages removed from the front of `in_flight`. Messages are identified by
    /// consecutive *tickets*, so this is also the ticket of the first remaining message.
    committed: u64,
    is_dirty: bool,
    saved_at: Option<Instant>,
    synced_at: Option<Instant>,
    /// Whether a write error has been reported since the last successful save.
    is_error_reported: bool,
}

/// How a message relates to the messages that the previous invocation processed.
#[derive(Debug, PartialEq)]
pub(crate) enum Continuity {
    InOrder,
    /// The previous invocation already processed the message.
    Duplicate,
    /// Messages before this one are missing.
    AfterGap(Gap),
}

impl Checkpoint {
    /// Opens and locks the checkpoint called `name`. Fails if it is in use, unreadable or corrupt.
    pub(crate) fn open(name: &str) -> Result<Checkpoint, Failure> {
        let name = ClientName::parse(name).map_err(|_| {
            Failure::usage(
                "invalid --resume name: use up to 32 letters, digits, _ - and ., such as mailer",
            )
        })?;
        let dir = state_dir().ok_or_else(|| {
            Failure::usage(
                "--resume needs a state directory, but neither XDG_STATE_HOME nor HOME is set",
            )
        })?;
        Checkpoint::open_in(&dir.join("resume"), name.as_str())
    }

    fn open_in(dir: &Path, name: &str) -> Result<Checkpoint, Failure> {
        let path = dir.join(format!("{name}.json"));
        let file_error =
            |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", path.display()));
        private_file::create_private_dir(dir).map_err(|e| file_error(&e))?;
        let lock = private_file::open_private(&dir.join(format!("{name}.lock")))
            .map_err(|e| file_error(&e))?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::usage(format!(
                    "--resume {name} is in use by another process"
                )));
            }
            // Proceed unlocked on file systems that do not support locking.
            Err(TryLockError::Error(e)) if e.kind() != ErrorKind::Unsupported => {
                return Err(file_error(&e));
            }
            _ => {}
        }

        let saved: Option<CheckpointFile> = match std::fs::read(&path) {
            Ok(text) => {
                let read_backup =
                    || serde_json::from_slice(&std::fs::read(backup_path(&path)).ok()?).ok();
                let saved = serde_json::from_slice(&text).ok().or_else(read_backup);
                Some(saved.ok_or_else(|| file_error(&"file is corrupt; delete it to start over"))?)
            }
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => return Err(file_error(&e)),
        };
        let since = saved
            .as_ref()
            .map(|saved| saved.since.parse::<Since>())
            .transpose()
            .map_err(|e| file_error(&e))?;

        let mut seen = Seen::new();
        let mut previous_seqs = HashMap::new();
        for (channel, origin, seq) in saved.unwrap_or_default().seen {
            let key = (channel, origin);
            seen.insert(key.clone(), LastProcessed { seq, tick: 0 });
            previous_seqs.insert(key, seq);
        }
        Ok(Checkpoint {
            path,
            lock,
            since,
            resumed_at: since.and_then(Since::cursor),
            seen,
            previous_seqs,
            in_flight: VecDeque::new(),
            committed: 0,
            is_dirty: false,
            saved_at: None,
            synced_at: None,
            is_error_reported: false,
        })
    }

    /// Returns the position at which to resume, or `None` for a new checkpoint.
    pub(crate) fn since(&self) -> Option<Since> {
        self.since
    }

    /// Sets and saves the initial position of a new checkpoint.
    pub(crate) fn start(&mut self, since: Since) {
        self.since = Some(since.to_absolute());
        self.is_dirty = true;
        self.save();
    }

    /// Detects duplicates and gaps relative to the previous invocation. Within one invocation, the
    /// client library detects them.
    pub(crate) fn check_continuity(&mut self, message: &Message) -> Continuity {
        if self.previous_seqs.is_empty() || message.seq == TRANSIENT_SEQ {
            return Continuity::InOrder;
        }
        let key = (message.channel.clone(), message.origin.clone());
        // Restoring the hub's database from a backup causes sequence numbers to be reused. A
        // message in a durable channel that comes after the saved cursor is therefore new, whatever
        // its sequence number.
        let durable_id = message.id.filter(|id| id.position().is_some());
        let is_beyond_cursor = self
            .resumed_at
            .zip(durable_id)
            .is_some_and(|(cursor, id)| cursor.precedes(id));
        match self.previous_seqs.get(&key) {
            Some(seq) if message.seq <= *seq && !is_beyond_cursor => Continuity::Duplicate,
            Some(seq) => {
                let missed = message.seq.distance_from(*seq + 1);
                self.previous_seqs.remove(&key);
                match missed {
                    0 => Continuity::InOrder,
                    _ => Continuity::AfterGap(Gap {
                        channel: key.0,
                        origin: key.1,
                        missed,
                    }),
                }
            }
            None => Continuity::InOrder,
        }
    }

    /// Records that processing of `message` has started, and returns a ticket for
    /// [`Self::complete`].
    pub(crate) fn begin(&mut self, message: &Message) -> u64 {
        self.in_flight.push_back((message.clone(), false));
        self.committed + self.in_flight.len() as u64 - 1
    }

    /// Marks a message as processed. The checkpoint advances past it once all earlier messages are
    /// processed too.
    pub(crate) fn complete(&mut self, ticket: u64) {
        let index = ticket
            .checked_sub(self.committed)
            .map(|index| index as usize);
        if let Some((_, is_done)) = index.and_then(|index| self.in_flight.get_mut(index)) {
            *is_done = true;
        }
        while let Some((message, _)) = self.in_flight.pop_front_if(|(_, is_done)| *is_done) {
            self.commit(message);
        }
    }

    /// Marks all in-flight messages as processed.
    pub(crate) fn complete_all(&mut self) {
        for (message, _) in std::mem::take(&mut self.in_flight) {
            self.commit(message);
        }
    }

    /// Advances the checkpoint past a processed message.
    fn commit(&mut self, message: Message) {
        self.committed += 1;
        if let Some(id) = message.id {
            self.since = Some(Cursor::advance(self.since.and_then(Since::cursor), id).into());
        }
        self.is_dirty = true;
        if message.seq != TRANSIENT_SEQ {
            let last = LastProcessed {
                seq: message.seq,
                tick: self.committed,
            };
            self.seen.insert((message.channel, message.origin), last);
        }
        if self.seen.len() > 2 * MAX_SEEN_ENTRIES {
            self.evict();
        }
    }

    /// Evicts all but the [`MAX_SEEN_ENTRIES`] most recently active entries.
    fn evict(&mut self) {
        let mut ticks: Vec<u64> = self.seen.values().map(|last| last.tick).collect();
        ticks.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(oldest) = ticks.get(MAX_SEEN_ENTRIES - 1) {
            self.seen.retain(|_, last| last.tick >= *oldest);
        }
    }

    /// Returns the time of the next save, or `None` if nothing has changed.
    pub(crate) fn next_save(&self) -> Option<Instant> {
        self.is_dirty.then(|| {
            self.saved_at
                .map_or_else(clock::now, |at| at + SAVE_INTERVAL)
        })
    }

    /// Returns `true` if the save interval has elapsed.
    pub(crate) fn is_save_overdue(&self) -> bool {
        self.saved_at
            .is_none_or(|at| clock::since(at) > SAVE_INTERVAL)
    }

    /// Writes the file if anything has changed. If several saves fail in a row, only the first
    /// failure is reported.
    pub(crate) fn save(&mut self) {
        if !self.is_dirty {
            return;
        }

        self.evict();
        let since = self.since.map(|since| since.to_string());
        let seen = self
            .seen
            .iter()
            .map(|((channel, origin), last)| (channel.clone(), origin.clone(), last.seq));
        let saved = CheckpointFile {
            since: since.unwrap_or_default(),
            seen: seen.collect(),
        };
        let written = self.write(&saved);

        self.is_dirty = written.is_err();
        self.saved_at = Some(clock::now());
        match written {
            Ok(()) => self.is_error_reported = false,
            Err(e) if !std::mem::replace(&mut self.is_error_reported, true) => {
                print_notice(&format!(
                    "cannot save {}: {e}; the next run will repeat messages",
                    self.path.display()
                ));
            }
            Err(_) => {}
        }
    }

    /// Writes the file, and first its backup if [`SYNC_INTERVAL`] has elapsed.
    fn write(&mut self, saved: &CheckpointFile) -> std::io::Result<()> {
        let text = serde_json::to_vec(saved)?;
        if self
            .synced_at
            .is_none_or(|at| clock::since(at) > SYNC_INTERVAL)
        {
            private_file::replace_synced(&backup_path(&self.path), &text)?;
            self.synced_at = Some(clock::now());
        }
        private_file::replace(&self.path, &text)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        self.save();
        // Unlock explicitly. Closing the file is not enough, because a forked child process shares
        // the lock until it calls `exec`.
        let _ = self.lock.unlock();
    }
}

/// Returns the path of the synced backup, which is used if a power failure corrupts the main file.
fn backup_path(path: &Path) -> PathBuf {
    path.with_extension("json.synced")
}

/// Returns the failure for a hub that is too old to provide message IDs.
pub(crate) fn unsupported_hub() -> Failure {
    Failure::rejected("this hub does not support --resume; upgrade it")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_shared::message::id::Hlc;

    fn message(channel: &str, seq: u64) -> Message {
        let id = hubbub_client::MessageId {
            hlc: Hlc::new(seq),
            server: 1,
        };
        serde_json::from_value(serde_json::json!({
            "channel": channel, "from": "bob", "seq": seq, "origin": "a-1", "at": "T", "id": id,
            "data": 1,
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
        assert!(
            since(&checkpoint).ends_with('Z'),
            "a relative age is saved as an absolute time"
        );
        assert!(
            Checkpoint::open_in(dir.path(), "mailer")
                .unwrap_err()
                .message
                .contains("another process")
        );
        let tickets: Vec<u64> = (1..=4)
            .map(|seq| checkpoint.begin(&message("ops", seq)))
            .collect();
        checkpoint.complete(tickets[0]);
        checkpoint.complete(tickets[2]);
        drop(checkpoint);
        let mut checkpoint = open(dir.path());
        assert_eq!(
            since(&checkpoint),
            message("", 1).id.unwrap().to_string(),
            "the second message was not completed"
        );
        assert_eq!(
            checkpoint.check_continuity(&message("ops", 1)),
            Continuity::Duplicate
        );
        assert_eq!(
            checkpoint.check_continuity(&message("dev", 7)),
            Continuity::InOrder
        );
        let gap = Gap {
            channel: "ops".into(),
            origin: "a-1".into(),
            missed: 1,
        };
        assert_eq!(
            checkpoint.check_continuity(&message("ops", 3)),
            Continuity::AfterGap(gap)
        );
        assert_eq!(
            checkpoint.check_continuity(&message("ops", 5)),
            Continuity::InOrder,
            "the library reports later gaps"
        );
    }

    #[test]
    fn least_recent_channels_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = open(dir.path());
        for seq in 1..=3 * MAX_SEEN_ENTRIES as u64 {
            checkpoint.begin(&message(&format!("c{seq}"), seq));
            checkpoint.complete_all();
        }
        drop(checkpoint);
        let mut checkpoint = open(dir.path());
        assert_eq!(checkpoint.previous_seqs.len(), MAX_SEEN_ENTRIES);
        assert_eq!(
            checkpoint.check_continuity(&message("c3000", 3000)),
            Continuity::Duplicate
        );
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
        assert_eq!(
            since(&open(dir.path())),
            message("", 1).id.unwrap().to_string()
        );
        // Deleting the main file resets the checkpoint.
        std::fs::remove_file(path).unwrap();
        assert!(open(dir.path()).since().is_none());
    }

    #[test]
    fn corrupt_file_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("mailer.json"), "{").unwrap();
        assert!(
            Checkpoint::open_in(dir.path(), "mailer")
                .unwrap_err()
                .message
                .contains("delete it")
        );
    }
}
