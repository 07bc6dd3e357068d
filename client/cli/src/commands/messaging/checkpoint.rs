//! The checkpoint of `hubbub sub --resume NAME`: a file in the user's state directory that records
//! which messages have been processed.
//!
//! The file holds the library's [`Progress`], and what `--exec` has done with the messages beyond it.

use hubbub_client::{Gap, Message, MessageId, Progress, Since, Subscription};
use hubbub_console::connect::state_dir;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::private_file;
use hubbub_shared::names::ClientName;
use hubbub_shared::{Timestamp, clock};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval between periodic saves. If the process is killed, the next invocation receives the
/// messages since the last save again.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum interval between writes of a backup copy of the file. Only the backup is synced to
/// disk, so after a power failure, the messages since the last backup may be received again.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How far processing may run ahead of the first unfinished message, which limits the file's size.
const MAX_IN_FLIGHT: usize = 1000;

/// The serialized form of a checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct CheckpointFile {
    /// Covers the messages up to the first one that is not processed yet.
    #[serde(flatten)]
    progress: Progress,
    /// The later messages that have been processed, as happens with `--parallel`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    done: BTreeSet<MessageId>,
    /// When the command first failed for each message that is being retried, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    failing_since: BTreeMap<MessageId, i64>,
    /// In a file of version 0.5, the last processed messages, as (channel, origin, sequence number).
    #[serde(default, skip_serializing)]
    seen: Vec<(String, String, u64)>,
}

/// Reads a file, or of a huge one only so much that it fails to parse as a checkpoint.
fn read_start(path: &Path) -> std::io::Result<Vec<u8>> {
    const MAX_BYTES: u64 = 64 << 20;
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

impl CheckpointFile {
    /// Returns `None` if the file is corrupt.
    fn parse(text: &[u8]) -> Option<CheckpointFile> {
        let mut file: CheckpointFile = serde_json::from_slice(text).ok()?;
        let id = file.progress.since().cursor().map(|cursor| cursor.id);
        for (channel, origin, seq) in std::mem::take(&mut file.seen) {
            let message = serde_json::json!({
                "channel": channel, "origin": origin, "seq": seq, "id": id,
                "from": "", "at": "", "data": null,
            });
            file.progress.record(&serde_json::from_value(message).ok()?);
        }
        Some(file)
    }
}

/// The persistent read position of a named subscriber.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    path: PathBuf,
    /// Prevents concurrent use of the same name.
    lock: File,
    /// `None` until a new checkpoint is started.
    file: Option<CheckpointFile>,
    /// The items that the progress does not cover yet, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The number of items removed from the front of `in_flight`. Items are identified by
    /// consecutive *tickets*, so this is also the ticket of the first remaining item.
    committed: u64,
    is_dirty: bool,
    saved_at: Option<Instant>,
    synced_at: Option<Instant>,
    /// Whether a write error has been reported since the last successful save.
    is_error_reported: bool,
}

#[derive(Debug)]
// Nearly all items are messages, so boxing them would not help.
#[allow(clippy::large_enum_variant)]
enum InFlight {
    Message { message: Message, is_done: bool },
    Gap(Gap),
}

impl InFlight {
    fn is_done(&self) -> bool {
        !matches!(self, InFlight::Message { is_done: false, .. })
    }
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

        let file: Option<CheckpointFile> = match read_start(&path) {
            Ok(text) => {
                let read_backup = || CheckpointFile::parse(&read_start(&backup_path(&path)).ok()?);
                let saved = CheckpointFile::parse(&text).or_else(read_backup);
                Some(saved.ok_or_else(|| file_error(&"file is corrupt; delete it to start over"))?)
            }
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => return Err(file_error(&e)),
        };
        Ok(Checkpoint {
            path,
            lock,
            file,
            in_flight: VecDeque::new(),
            committed: 0,
            is_dirty: false,
            saved_at: None,
            synced_at: None,
            is_error_reported: false,
        })
    }

    /// Returns the progress from which to resume, or `None` for a new checkpoint.
    pub(crate) fn progress(&self) -> Option<&Progress> {
        self.file.as_ref().map(|file| &file.progress)
    }

    /// Sets and saves the initial position of a new checkpoint.
    pub(crate) fn start(&mut self, since: Since) {
        self.file = Some(CheckpointFile {
            progress: Progress::new(since),
            done: BTreeSet::new(),
            failing_since: BTreeMap::new(),
            seen: Vec::new(),
        });
        self.is_dirty = true;
        self.save();
    }

    /// Records that processing of `message` has started, and returns a ticket for
    /// [`Self::complete`]. Returns `None` if an earlier invocation has processed it.
    pub(crate) fn begin(&mut self, message: &Message) -> Option<u64> {
        let file = self.file.as_ref()?;
        let is_done = message.id.is_some_and(|id| file.done.contains(&id));
        let ticket = self.committed + self.in_flight.len() as u64;
        let message = message.clone();
        self.in_flight
            .push_back(InFlight::Message { message, is_done });
        self.commit();
        (!is_done).then_some(ticket)
    }

    /// Returns `true` if no further message should begin until an earlier one is complete.
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight.len() >= MAX_IN_FLIGHT
    }

    /// Records that `gap` has been reported.
    pub(crate) fn add_gap(&mut self, gap: Gap) {
        self.in_flight.push_back(InFlight::Gap(gap));
        self.commit();
    }

    /// Marks a message as processed. The progress advances past it once all earlier messages are
    /// processed too.
    pub(crate) fn complete(&mut self, ticket: u64) {
        let index = ticket.checked_sub(self.committed);
        let item = index.and_then(|index| self.in_flight.get_mut(index as usize));
        let (Some(InFlight::Message { message, is_done }), Some(file)) = (item, &mut self.file)
        else {
            return;
        };

        *is_done = true;
        if let Some(id) = message.id {
            file.failing_since.remove(&id);
            file.done.insert(id);
        }
        self.is_dirty = true;
        self.commit();
    }

    /// Marks all in-flight messages as processed.
    pub(crate) fn complete_all(&mut self) {
        for item in &mut self.in_flight {
            if let InFlight::Message { is_done, .. } = item {
                *is_done = true;
            }
        }
        self.commit();
    }

    /// Records that the command has failed for `message`. Returns the time since its first failure,
    /// which may have been in an earlier invocation.
    pub(crate) fn fail(&mut self, message: &Message, now: Timestamp) -> Duration {
        let (Some(file), Some(id)) = (&mut self.file, message.id) else {
            return Duration::ZERO;
        };
        let first = file.failing_since.entry(id).or_insert(now.unix_ms());
        // The clock may have been set back.
        *first = now.unix_ms().min(*first);
        self.is_dirty = true;
        now.since(Timestamp::from_unix_ms(*first))
    }

    /// Records how far `subscription` is known to have missed nothing. Every item that it has
    /// yielded must have been passed to this checkpoint.
    pub(crate) fn catch_up(&mut self, subscription: &Subscription) {
        let Some(file) = self.file.as_mut().filter(|_| self.in_flight.is_empty()) else {
            return;
        };
        let since = file.progress.since().cursor();
        if file.progress.catch_up(subscription) {
            self.is_dirty |= file.progress.since().cursor() != since;
            // These messages have not been replayed, so they have expired.
            file.done.clear();
            file.failing_since.clear();
        }
    }

    /// Advances the progress past the processed items at the front.
    fn commit(&mut self) {
        let Some(file) = &mut self.file else {
            return;
        };
        while let Some(item) = self.in_flight.pop_front_if(|item| item.is_done()) {
            match item {
                InFlight::Message { message, .. } => {
                    file.progress.record(&message);
                    if let Some(id) = message.id {
                        file.done.remove(&id);
                    }
                }
                InFlight::Gap(gap) => file.progress.record_gap(&gap),
            }
            self.committed += 1;
            self.is_dirty = true;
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

        let written = self.write();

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
    fn write(&mut self) -> std::io::Result<()> {
        let text = serde_json::to_vec(&self.file)?;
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

    fn saved(checkpoint: &Checkpoint) -> serde_json::Value {
        serde_json::to_value(checkpoint.progress()).unwrap()
    }

    fn since(checkpoint: &Checkpoint) -> String {
        saved(checkpoint)["since"].as_str().unwrap().to_owned()
    }

    fn start(dir: &Path) -> Checkpoint {
        let mut checkpoint = open(dir);
        checkpoint.start(Since::from(Duration::from_secs(60)));
        checkpoint
    }

    #[test]
    fn resumes_after_last_processed_message() {
        let dir = tempfile::tempdir().unwrap();
        let checkpoint = open(dir.path());
        assert!(checkpoint.progress().is_none() && checkpoint.next_save().is_none());
        drop(checkpoint);
        drop(start(dir.path()));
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
        let tickets = [1, 2, 3, 4].map(|seq| checkpoint.begin(&message("ops", seq)).unwrap());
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
            [2, 3, 4].map(|seq| checkpoint.begin(&message("ops", seq)).is_some()),
            [true, false, true],
            "the third was"
        );
    }

    #[test]
    fn failures_are_timed_across_invocations() {
        let dir = tempfile::tempdir().unwrap();
        let at = |seconds: i64| Timestamp::from_unix_ms(seconds * 1000);
        let failing = message("ops", 1);
        assert_eq!(start(dir.path()).fail(&failing, at(100)).as_secs(), 0);
        let mut checkpoint = open(dir.path());
        assert_eq!(checkpoint.fail(&failing, at(160)).as_secs(), 60);
        assert_eq!(checkpoint.fail(&message("ops", 2), at(160)).as_secs(), 0);
    }

    #[test]
    fn least_recent_channels_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = start(dir.path());
        for seq in 1..=3000 {
            checkpoint.begin(&message(&format!("c{seq}"), seq));
            checkpoint.complete_all();
        }
        drop(checkpoint);
        let saved = saved(&open(dir.path()));
        let channels = saved["channels"].as_object().unwrap();
        assert!((1000..1300).contains(&channels.len()) && channels.contains_key("c3000"));
    }

    #[test]
    fn file_of_version_0_5_opens_whole() {
        let dir = tempfile::tempdir().unwrap();
        let file = r#"{"since":"Ve5QRQ800H39","seen":[["ops","a-1",6]]}"#;
        std::fs::write(dir.path().join("mailer.json"), file).unwrap();
        let checkpoint = open(dir.path());
        assert_eq!(since(&checkpoint), "Ve5QRQ800H39");
        let received = &saved(&checkpoint)["channels"]["ops"]["origins"][0];
        assert_eq!(received["origin"], "a-1");
        assert_eq!(received["seqs"][1], 6);
    }

    #[test]
    fn truncated_file_falls_back_to_backup() {
        let dir = tempfile::tempdir().unwrap();
        let mut checkpoint = open(dir.path());
        checkpoint.start(message("ops", 1).id.unwrap().into());
        drop(checkpoint);
        let path = dir.path().join("mailer.json");
        std::fs::write(&path, "").unwrap();
        assert_eq!(
            since(&open(dir.path())),
            message("", 1).id.unwrap().to_string()
        );
        // Deleting the main file resets the checkpoint.
        std::fs::remove_file(path).unwrap();
        assert!(open(dir.path()).progress().is_none());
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
