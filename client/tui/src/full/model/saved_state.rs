//! Persists the open conversations between sessions.
//!
//! The state file is readable only by its owner and has one entry per `--server` value. Each
//! running client updates only its own entry, under a file lock. A corrupt file is treated as
//! empty, and is renamed to `terminal.json.bad` on the next save.

use crate::parser::parse_user;
use hubbub_client::MessageId;
use hubbub_console::connect::state_dir;
use hubbub_console::private_file::{create_private_dir, open_private, replace};
use hubbub_shared::names::Pattern;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// Maximum length of each list in an entry.
pub(crate) const MAX_LIST_LEN: usize = 1000;
/// Maximum total size of the names in one list.
const MAX_LIST_BYTES: usize = 256 * MAX_LIST_LEN;
/// Maximum number of server entries. The least recently used entries are dropped first.
pub(crate) const MAX_SERVERS: usize = 100;
/// Maximum file size, enforced by dropping the least recently used entries. A single entry is at
/// most half this size.
const MAX_FILE_BYTES: usize = 4 << 20;
/// Maximum number of saved messages from anonymous senders: about one night of script output.
const MAX_MESSAGES: usize = 100;
/// Maximum total size of the saved anonymous messages.
const MAX_MESSAGES_BYTES: usize = 64 << 10;
/// Maximum size of a conversation label: a channel name plus a one-byte prefix.
const MAX_LABEL_BYTES: usize = hubbub_shared::protocol::limits::MAX_ENCODED_CHANNEL_BYTES + 1;

/// The state that one session saves for the next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SavedState {
    /// The joined channels and patterns, in list order.
    pub channels: Vec<Pattern>,
    /// The users of the direct conversations to restore, in list order. Each is written as
    /// `NAME@SERVER` if the server is known.
    pub users: Vec<String>,
    /// The labels of the muted conversations.
    pub muted: Vec<String>,
    /// The labels of the conversations in which every message notifies.
    pub notify_all: Vec<String>,
    /// The read markers that the hub does not store, by channel or pattern.
    pub markers: BTreeMap<String, MessageId>,
    /// The account whose conversations the hub stores. If it is set, the saved conversations are a
    /// copy of those, and are never imported.
    pub account: Option<String>,
    /// The label of the active conversation.
    pub active: Option<String>,
    /// Recent messages from anonymous senders, oldest first. They cannot be fetched from the hub
    /// again.
    pub anonymous: Vec<SavedMessage>,
}

/// A direct message as stored in the state file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedMessage {
    /// When the hub accepted the message, in Unix milliseconds.
    pub at: i64,
    /// The sender's name.
    pub from: String,
    /// The payload, as JSON.
    pub data: String,
}

/// Reads and writes the state file entry for one `--server` value.
#[derive(Debug)]
pub(crate) struct StateStore {
    dir: Option<PathBuf>,
    server: String,
    /// The most recently saved state, used to skip redundant writes.
    saved: SavedState,
    /// Whether a failure has been reported since the last successful save.
    failure_reported: bool,
}

impl StateStore {
    /// Opens the store and loads the state for `server`. The state is empty if the file is missing
    /// or unreadable.
    pub(crate) fn open(server: &str) -> (StateStore, SavedState) {
        StateStore::open_in(state_dir(), server)
    }

    fn open_in(dir: Option<PathBuf>, server: &str) -> (StateStore, SavedState) {
        let file = dir.as_deref().and_then(|dir| read_file(dir).ok()?);
        let mut entries = file.unwrap_or_default().servers.into_iter();
        let entry = entries.find(|entry| entry.server == server);
        let saved = entry.map(ServerEntry::into_state).unwrap_or_default();
        let store = StateStore {
            dir,
            server: server.to_owned(),
            saved: saved.clone(),
            failure_reported: false,
        };
        (store, saved)
    }

    /// Saves `state` if it has changed. If several saves fail in a row, only the first returns an
    /// error.
    pub(crate) fn save(&mut self, state: &SavedState) -> Result<(), String> {
        if *state == self.saved {
            return Ok(());
        }
        let Some(dir) = &self.dir else {
            return self.report_once("neither XDG_STATE_HOME nor HOME is set".into());
        };
        match update_file(dir, ServerEntry::new(&self.server, state)) {
            Ok(()) => {
                self.saved = state.clone();
                self.failure_reported = false;
                Ok(())
            }
            Err(e) => {
                let reason = format!("{}: {e}", dir.join(FILE_NAME).display());
                self.report_once(reason)
            }
        }
    }

    fn report_once(&mut self, reason: String) -> Result<(), String> {
        if std::mem::replace(&mut self.failure_reported, true) {
            return Ok(());
        }
        Err(format!("cannot save the session state: {reason}"))
    }
}

const FILE_NAME: &str = "terminal.json";

/// The contents of the state file. Its entries are ordered from least to most recently used.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
struct StateFile {
    #[serde(default)]
    servers: Vec<ServerEntry>,
}

/// The serialized form of one server's [`SavedState`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct ServerEntry {
    server: String,
    #[serde(default)]
    channels: Vec<String>,
    /// The stored form of [`SavedState::users`].
    #[serde(default)]
    people: Vec<String>,
    #[serde(default)]
    muted: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    notify_all: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    markers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    /// The stored form of [`SavedState::active`].
    #[serde(default)]
    current: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    anonymous: Vec<SavedMessage>,
}

impl ServerEntry {
    fn new(server: &str, state: &SavedState) -> ServerEntry {
        let channels = collect_within_limits(state.channels.iter().map(Pattern::to_string));
        let marker = |name: &String| Some((name.clone(), state.markers.get(name)?.to_string()));
        ServerEntry {
            server: server.to_owned(),
            markers: channels.iter().filter_map(marker).collect(),
            channels,
            people: state.users.iter().take(MAX_LIST_LEN).cloned().collect(),
            muted: valid_labels(&state.muted),
            notify_all: valid_labels(&state.notify_all),
            account: state.account.clone(),
            current: state.active.clone().filter(|name| is_valid_label(name)),
            anonymous: state.anonymous.clone(),
        }
    }

    /// Converts the entry, dropping invalid names in case the file was edited.
    fn into_state(self) -> SavedState {
        let channels = self
            .channels
            .iter()
            .filter_map(|name| Pattern::parse(name).ok());
        let users = self
            .people
            .into_iter()
            .filter(|name| parse_user(name).is_ok());
        SavedState {
            channels: channels.take(MAX_LIST_LEN).collect(),
            users: users.take(MAX_LIST_LEN).collect(),
            muted: valid_labels(&self.muted),
            notify_all: valid_labels(&self.notify_all),
            markers: self
                .markers
                .into_iter()
                .filter_map(|(name, id)| Some((name, id.parse().ok()?)))
                .collect(),
            account: self.account,
            active: self.current.filter(|name| is_valid_label(name)),
            anonymous: self.anonymous,
        }
    }
}

/// Returns the newest messages that fit the limits, oldest first. `newest_first` yields the
/// timestamp, sender and payload of each.
pub(crate) fn recent_messages<'a>(
    newest_first: impl Iterator<Item = (i64, &'a str, &'a str)>,
) -> Vec<SavedMessage> {
    let mut budget = MAX_MESSAGES_BYTES;
    let mut messages = Vec::new();
    for (at, from, data) in newest_first.take(MAX_MESSAGES) {
        // Skip oversized messages instead of stopping at them.
        if let Some(remaining) = budget.checked_sub(from.len() + data.len()) {
            budget = remaining;
            messages.push(SavedMessage {
                at,
                from: from.to_owned(),
                data: data.to_owned(),
            });
        }
    }
    messages.reverse();
    messages
}

fn valid_labels(labels: &[String]) -> Vec<String> {
    collect_within_limits(labels.iter().filter(|label| is_valid_label(label)).cloned())
}

fn is_valid_label(label: &str) -> bool {
    !label.is_empty() && label.len() <= MAX_LABEL_BYTES
}

impl StateFile {
    /// Returns `None` if `text` is not a valid state file.
    fn parse(text: &[u8]) -> Option<StateFile> {
        // Require an object, because serde would also deserialize a struct from an array.
        if !text.trim_ascii_start().starts_with(b"{") {
            return None;
        }
        serde_json::from_slice(text).ok()
    }

    /// Inserts or replaces a server's entry, making it the most recently used.
    fn upsert(&mut self, entry: ServerEntry) {
        self.servers.retain(|other| other.server != entry.server);
        self.servers.push(entry);
        let excess = self.servers.len().saturating_sub(MAX_SERVERS);
        self.servers.drain(..excess);
    }

    /// Serializes the file with one line per server. Drops the oldest entries if the file would
    /// exceed [`MAX_FILE_BYTES`].
    fn to_bytes(&self) -> io::Result<Vec<u8>> {
        const START: &[u8] = b"{\"servers\":[\n";
        const END: &[u8] = b"\n]}\n";
        let mut budget = MAX_FILE_BYTES - START.len() - END.len();
        let mut lines = Vec::new();
        for entry in self.servers.iter().rev() {
            let line = serde_json::to_vec(entry)?;
            let Some(remaining) = budget.checked_sub(line.len() + 2) else {
                break;
            };
            budget = remaining;
            lines.push(line);
        }
        if lines.is_empty() && !self.servers.is_empty() {
            return Err(io::Error::other("state exceeds the size limit"));
        }

        lines.reverse();
        Ok([START, &lines.join(&b",\n"[..]), END].concat())
    }
}

/// Reads the state file. Returns an empty one if it does not exist, and `None` if it is corrupt.
fn read_file(dir: &Path) -> io::Result<Option<StateFile>> {
    let mut text = Vec::new();
    let file = File::open(dir.join(FILE_NAME));
    match file.and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut text)) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Some(StateFile::default())),
        result => result?,
    };
    if text.len() > MAX_FILE_BYTES {
        return Ok(None);
    }
    Ok(StateFile::parse(&text))
}

/// Updates one entry and atomically replaces the file.
fn update_file(dir: &Path, entry: ServerEntry) -> io::Result<()> {
    create_private_dir(dir)?;
    let lock = open_private(&dir.join("terminal.lock"))?;
    // Blocking is acceptable, because the lock is held only briefly.
    while let Err(e) = lock.lock() {
        match e.kind() {
            ErrorKind::Interrupted => {}
            // If the file system does not support locks, the last writer wins.
            ErrorKind::Unsupported => break,
            _ => return Err(e),
        }
    }

    let path = dir.join(FILE_NAME);
    let mut file = match read_file(dir)? {
        Some(file) => file,
        // Move the corrupt file aside. This must happen under the lock, or it could move a valid
        // file that another client has just written.
        None => {
            std::fs::rename(&path, path.with_extension("json.bad"))?;
            StateFile::default()
        }
    };
    file.upsert(entry);
    replace(&path, &file.to_bytes()?)
    // Dropping `lock` releases it.
}

/// Collects names until [`MAX_LIST_LEN`] or [`MAX_LIST_BYTES`] is reached.
fn collect_within_limits(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut bytes = 0;
    let fits = |name: &String| {
        bytes += name.len();
        bytes <= MAX_LIST_BYTES
    };
    names.take(MAX_LIST_LEN).take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_shared::Timestamp;
    use proptest::prelude::*;
    use std::os::unix::fs::PermissionsExt;

    fn sample_state(channels: &[&str], users: &[&str]) -> SavedState {
        SavedState {
            channels: channels
                .iter()
                .map(|name| Pattern::parse(name).unwrap())
                .collect(),
            users: users.iter().map(|name| name.to_string()).collect(),
            muted: vec!["build.>".into()],
            notify_all: vec!["ops".into()],
            markers: channels
                .iter()
                .map(|name| {
                    (
                        name.to_string(),
                        MessageId::last_before(Timestamp::from_unix_ms(7)),
                    )
                })
                .collect(),
            account: Some("ann".into()),
            active: Some("@bob".into()),
            anonymous: vec![SavedMessage {
                at: 7,
                from: "anon-3fa9c1".into(),
                data: "\"backup done\"".into(),
            }],
        }
    }

    fn open(dir: &Path, server: &str) -> (StateStore, SavedState) {
        StateStore::open_in(Some(dir.to_owned()), server)
    }

    #[test]
    fn state_is_restored_per_server() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("state/hubbub");
        let (mut store, loaded) = open(&dir, "alpha:7411");
        assert_eq!(loaded, SavedState::default());
        let state = sample_state(&["ops", "build.>"], &["bob"]);
        store.save(&state).unwrap();
        assert_eq!(open(&dir, "alpha:7411").1, state);
        assert_eq!(open(&dir, "beta:7411").1, SavedState::default());
        for file in ["terminal.json", "terminal.lock"] {
            let mode = std::fs::metadata(dir.join(file))
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
        assert_eq!(
            std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777,
            0o700
        );
        assert!(!dir.join("terminal.json.new").exists());
    }

    #[test]
    fn concurrent_saves_preserve_other_entries() {
        let dir = tempfile::tempdir().unwrap();
        let terminals = ["alpha", "beta", "gamma", "delta"].map(|server| {
            let (mut store, _) = open(dir.path(), server);
            std::thread::spawn(move || {
                for n in 0..20 {
                    store
                        .save(&sample_state(&[&format!("{}-{n}", store.server)], &[]))
                        .unwrap();
                }
            })
        });
        for terminal in terminals {
            terminal.join().unwrap();
        }
        for server in ["alpha", "beta", "gamma", "delta"] {
            assert_eq!(
                open(dir.path(), server).1.channels[0].as_str(),
                format!("{server}-19")
            );
        }
    }

    #[test]
    fn corrupt_file_is_ignored_and_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        let too_long = format!("{{\"servers\":[]}}{}", " ".repeat(MAX_FILE_BYTES));
        for corrupt in [
            "",
            "{",
            "[]",
            "{\"servers\":7}",
            "{\"servers\":[{\"server\":\"a\",\"people\":{}}]}",
            &too_long,
        ] {
            std::fs::write(&path, corrupt).unwrap();
            let (mut store, loaded) = open(dir.path(), "alpha");
            assert_eq!(loaded, SavedState::default());
            store.save(&sample_state(&["ops"], &[])).unwrap();
            assert_eq!(
                std::fs::read(dir.path().join("terminal.json.bad")).unwrap(),
                corrupt.as_bytes()
            );
            assert_eq!(open(dir.path(), "alpha").1, sample_state(&["ops"], &[]));
        }
    }

    #[test]
    fn unknown_fields_and_invalid_names_are_ignored() {
        let text = br##"{"version":2,"servers":[{"server":"a","colour":"red","channels":["#ops","a..b",""],
            "people":["bob","b b","eve@beta","@x"],"muted":["","x"]}]}"##;
        let entry = StateFile::parse(text).unwrap().servers.remove(0);
        let state = entry.into_state();
        assert_eq!(
            state
                .channels
                .iter()
                .map(Pattern::as_str)
                .collect::<Vec<_>>(),
            ["ops"]
        );
        assert_eq!(state.users, ["bob", "eve@beta"]);
        assert_eq!((state.muted, state.active), (vec!["x".to_owned()], None));
    }

    #[test]
    fn limits_evict_oldest_servers_and_truncate_lists() {
        let mut file = StateFile::default();
        for n in 0..MAX_SERVERS + 5 {
            file.upsert(ServerEntry {
                server: n.to_string(),
                ..ServerEntry::default()
            });
        }
        file.upsert(ServerEntry {
            server: "5".into(),
            ..ServerEntry::default()
        });
        assert_eq!(
            (file.servers.len(), file.servers[0].server.as_str()),
            (MAX_SERVERS, "6")
        );
        assert_eq!(
            file.servers.last().unwrap().server,
            "5",
            "the most recently used entry is last"
        );

        let mut many = sample_state(&[], &[]);
        many.channels = (0..MAX_LIST_LEN + 9)
            .map(|n| Pattern::parse(&format!("c{n}")).unwrap())
            .collect();
        many.muted = vec!["\u{1}".repeat(MAX_LABEL_BYTES); MAX_LIST_LEN + 9];
        let entry = ServerEntry::new("x", &many);
        assert_eq!(
            (entry.channels.len(), entry.muted.len()),
            (MAX_LIST_LEN, MAX_LIST_BYTES / MAX_LABEL_BYTES)
        );
        for n in 0..MAX_SERVERS {
            file.upsert(ServerEntry {
                server: format!("long-{n}"),
                ..entry.clone()
            });
        }
        let text = file.to_bytes().unwrap();
        let remaining = StateFile::parse(&text).unwrap().servers;
        assert!(text.len() <= MAX_FILE_BYTES && (1..MAX_SERVERS).contains(&remaining.len()));
        assert_eq!(
            remaining.last().unwrap().server,
            format!("long-{}", MAX_SERVERS - 1)
        );
    }

    #[test]
    fn saved_messages_are_limited_by_count_and_size() {
        let saved_times = |newest_first: Vec<&str>| {
            let all = newest_first
                .iter()
                .enumerate()
                .map(|(n, data)| (-(n as i64), "anon-000000", *data));
            recent_messages(all)
                .iter()
                .map(|message| message.at)
                .collect::<Vec<_>>()
        };
        assert_eq!(saved_times(vec!["1"; 3]), [-2, -1, 0]);
        assert_eq!(saved_times(vec!["1"; 2 * MAX_MESSAGES]).len(), MAX_MESSAGES);
        let large = "x".repeat(MAX_MESSAGES_BYTES / 2);
        assert_eq!(
            saved_times(vec!["1", &large, &large, "1"]),
            [-3, -1, 0],
            "an oversized message is skipped"
        );
    }

    #[test]
    fn save_failure_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "not a directory").unwrap();
        let (mut store, loaded) = open(&file, "alpha");
        assert_eq!(loaded, SavedState::default());
        let reason = store.save(&sample_state(&["a"], &[])).unwrap_err();
        assert!(
            reason.starts_with("cannot save the session state") && reason.contains("file"),
            "{reason}"
        );
        assert_eq!(store.save(&sample_state(&["b"], &[])), Ok(()));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(store.save(&sample_state(&["b"], &[])), Ok(()));
        assert_eq!(
            open(&file, "alpha").1,
            sample_state(&["b"], &[]),
            "saving resumes after the failure"
        );

        let (mut store, _) = StateStore::open_in(None, "alpha");
        assert!(
            store
                .save(&sample_state(&["a"], &[]))
                .unwrap_err()
                .contains("XDG_STATE_HOME")
        );
        assert_eq!(store.save(&sample_state(&["a"], &[])), Ok(()));
    }

    #[test]
    fn unchanged_state_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, loaded) = open(dir.path(), "alpha");
        store.save(&loaded).unwrap();
        assert!(!dir.path().join(FILE_NAME).exists());
    }

    proptest! {
        #[test]
        fn arbitrary_file_does_not_panic(
            text in "\\PC{0,60}|\
                     \\{\"servers\":\\[\\{\"server\":\"a\",\"muted\":\\[\"\\PC{0,9}\"\\]\\}\\]\\}",
        ) {
            if let Some(file) = StateFile::parse(text.as_bytes()) {
                prop_assert_eq!(StateFile::parse(&file.to_bytes().unwrap()), Some(file.clone()));
                for entry in file.servers {
                    entry.into_state();
                }
            }
        }
    }
}
