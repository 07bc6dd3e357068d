//! What the last session left: open channels and people, muted conversations, the current one, and messages
//! of senders without a name. It is a file in the user's state folder that only its owner can read, with one
//! entry for each `--server`. Names are checked when it is read. A damaged file counts as empty, and is set
//! aside before a new one is written. Two terminals may save at the same time: each changes only its own
//! entry, under a lock. Failures are reported once and never stop a conversation.

use crate::connect::state_folder;
use crate::files::{private, private_folder, replace};
use crate::terminal::line::person;
use hubbub_shared::names::{respell, Pattern};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// Entries of a list. A guess: more conversations than anybody reads.
pub const MAX_ENTRIES: usize = 1000;
/// Bytes of the names in a list.
const MAX_LIST_BYTES: usize = 256 * MAX_ENTRIES;
/// Servers. A guess; the least recently used are dropped.
pub const MAX_SERVERS: usize = 100;
/// Bytes of the file. The longest lists of one server take half of it. The least recently used servers are
/// dropped.
const MAX_BYTES: usize = 4 << 20;
/// Messages to keep of senders without a name, and their total bytes. Guesses: one night of scripts.
const MAX_NOTES: usize = 100;
const MAX_NOTE_BYTES: usize = 64 << 10;
/// Bytes of the name of a conversation that is muted or shown: a channel name and its prefix.
const MAX_CONVERSATION: usize = hubbub_shared::limits::MAX_ENCODED_CHANNEL_BYTES + 1;

/// What a session leaves behind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remembered {
    /// Channels and patterns, in the order of the list.
    pub channels: Vec<Pattern>,
    /// People that the user has written to, as `NAME@SERVER` where known, in the order of the list.
    pub people: Vec<String>,
    /// Conversations that are muted, as the caller names them.
    pub muted: Vec<String>,
    /// The conversation that was shown, as the caller names it.
    pub current: Option<String>,
    /// The last messages of senders without a name, the oldest first. The hub keeps no direct messages.
    pub anonymous: Vec<Note>,
}

/// A saved message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// When the hub accepted it: milliseconds of UTC.
    pub at: i64,
    /// The sender's name.
    pub from: String,
    /// The payload, as JSON.
    pub data: String,
}

/// Saves a session.
#[derive(Debug)]
pub struct Memory {
    folder: Option<PathBuf>,
    server: String,
    /// What this session last saved.
    kept: Remembered,
    /// Whether the current failure has been reported.
    told: bool,
}

impl Memory {
    /// What the last session with these servers left; nothing if the file is unreadable.
    pub fn open(server: &str) -> (Memory, Remembered) {
        Memory::open_in(state_folder(), server)
    }

    fn open_in(folder: Option<PathBuf>, server: &str) -> (Memory, Remembered) {
        let all = folder.as_deref().and_then(|folder| read(folder).ok()).flatten().unwrap_or_default();
        let own = all.servers.into_iter().find(|entry| entry.server == server);
        let kept = own.map(Entry::remembered).unwrap_or_default();
        (Memory { folder, server: server.to_owned(), kept: kept.clone(), told: false }, kept)
    }

    /// Saves the session if it has changed. Only the first of several failures in a row is returned.
    pub fn keep(&mut self, now: &Remembered) -> Result<(), String> {
        if *now == self.kept {
            return Ok(());
        }
        let Some(folder) = &self.folder else {
            return self.tell("there is no folder for it: neither XDG_STATE_HOME nor HOME is set".into());
        };
        match change(folder, Entry::new(&self.server, now)) {
            Ok(()) => {
                (self.kept, self.told) = (now.clone(), false);
                Ok(())
            }
            Err(e) => {
                let why = format!("{}: {e}", folder.join(FILE).display());
                self.tell(why)
            }
        }
    }

    fn tell(&mut self, why: String) -> Result<(), String> {
        if std::mem::replace(&mut self.told, true) {
            return Ok(());
        }
        Err(format!("this session's conversations cannot be kept for the next one: {why}"))
    }
}

const FILE: &str = "terminal.json";

/// The file. A list, because its order shows which server was used last.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
struct All {
    #[serde(default)]
    servers: Vec<Entry>,
}

/// What was left of one server.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Entry {
    server: String,
    #[serde(default)]
    channels: Vec<String>,
    #[serde(default)]
    people: Vec<String>,
    #[serde(default)]
    muted: Vec<String>,
    #[serde(default)]
    current: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    anonymous: Vec<Note>,
}

impl Entry {
    fn new(server: &str, now: &Remembered) -> Entry {
        Entry {
            server: server.to_owned(),
            channels: bounded(now.channels.iter().map(Pattern::to_string)),
            people: now.people.iter().take(MAX_ENTRIES).cloned().collect(),
            muted: bounded(now.muted.iter().filter(|name| fits(name)).cloned()),
            current: now.current.clone().filter(|name| fits(name)),
            anonymous: now.anonymous.clone(),
        }
    }

    /// The valid part of the entry: somebody may have edited the file.
    fn remembered(self) -> Remembered {
        let channels = self.channels.iter().filter_map(|name| Pattern::parse(&respell(name)).ok());
        let people = self.people.into_iter().filter(|name| person(name).is_ok());
        Remembered {
            channels: channels.take(MAX_ENTRIES).collect(),
            people: people.take(MAX_ENTRIES).collect(),
            muted: self.muted.into_iter().filter(|name| fits(name)).take(MAX_ENTRIES).collect(),
            current: self.current.filter(|name| fits(name)),
            anonymous: self.anonymous,
        }
    }
}

/// The last messages, as many as are kept. The iterator yields time, sender and payload, newest first.
pub fn last_notes<'a>(newest_first: impl Iterator<Item = (i64, &'a str, &'a str)>) -> Vec<Note> {
    let mut room = MAX_NOTE_BYTES;
    // Skips those that are too long, and goes on with older ones.
    let fits = |(_, from, data): &(i64, &str, &str)| {
        let left = room.checked_sub(from.len() + data.len());
        room = left.unwrap_or(room);
        left.is_some()
    };
    let last = newest_first.take(MAX_NOTES).filter(fits);
    let mut last: Vec<Note> =
        last.map(|(at, from, data)| Note { at, from: from.to_owned(), data: data.to_owned() }).collect();
    last.reverse();
    last
}

fn fits(conversation: &str) -> bool {
    !conversation.is_empty() && conversation.len() <= MAX_CONVERSATION
}

impl All {
    /// `None` if it is not such a file.
    fn parse(text: &[u8]) -> Option<All> {
        // serde would accept a list, too.
        let object = text.trim_ascii_start().starts_with(b"{");
        serde_json::from_slice(text).ok().filter(|_| object)
    }

    /// Replaces the entry of the same server, and moves it to the end.
    fn put(&mut self, entry: Entry) {
        self.servers.retain(|other| other.server != entry.server);
        self.servers.push(entry);
        let surplus = self.servers.len().saturating_sub(MAX_SERVERS);
        self.servers.drain(..surplus);
    }

    /// The file's text, one line for each server. Drops the oldest if it is too long.
    fn text(&self) -> io::Result<Vec<u8>> {
        const START: &[u8] = b"{\"servers\":[\n";
        const END: &[u8] = b"\n]}\n";
        let mut room = MAX_BYTES - START.len() - END.len();
        let mut lines = Vec::new();
        for entry in self.servers.iter().rev() {
            let line = serde_json::to_vec(entry)?;
            let Some(left) = room.checked_sub(line.len() + 2) else { break };
            room = left;
            lines.push(line);
        }
        if lines.is_empty() && !self.servers.is_empty() {
            return Err(io::Error::other("it is too much"));
        }
        lines.reverse();
        Ok([START, &lines.join(&b",\n"[..]), END].concat())
    }
}

/// The content of the file: empty if there is no file, `None` if it is damaged.
fn read(folder: &Path) -> io::Result<Option<All>> {
    let mut text = Vec::new();
    let file = File::open(folder.join(FILE));
    match file.and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut text)) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Some(All::default())),
        read => read?,
    };
    Ok(All::parse(&text).filter(|_| text.len() <= MAX_BYTES))
}

/// Reads the file, updates one entry, and replaces the whole file.
fn change(folder: &Path, entry: Entry) -> io::Result<()> {
    private_folder(folder)?;
    let lock = private(&folder.join("terminal.lock"))?;
    // Held for a moment only.
    while let Err(e) = lock.lock() {
        match e.kind() {
            ErrorKind::Interrupted => {}
            // Without locks in the file system, the last writer wins.
            ErrorKind::Unsupported => break,
            _ => return Err(e),
        }
    }
    let path = folder.join(FILE);
    let mut all = match read(folder)? {
        Some(all) => all,
        // Under the lock, so that a good file of another terminal is not moved.
        None => {
            std::fs::rename(&path, path.with_extension("json.bad"))?;
            All::default()
        }
    };
    all.put(entry);
    replace(&path, &all.text()?)
    // The lock goes with its file.
}

/// Collects the first names, up to [`MAX_ENTRIES`] and [`MAX_LIST_BYTES`].
fn bounded(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut bytes = 0;
    let has_room = |name: &String| {
        bytes += name.len();
        bytes <= MAX_LIST_BYTES
    };
    names.take(MAX_ENTRIES).take_while(has_room).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use std::os::unix::fs::PermissionsExt;

    fn left(channels: &[&str], people: &[&str]) -> Remembered {
        Remembered {
            channels: channels.iter().map(|name| Pattern::parse(name).unwrap()).collect(),
            people: people.iter().map(|name| name.to_string()).collect(),
            muted: vec!["build.>".into()],
            current: Some("@bob".into()),
            anonymous: vec![Note { at: 7, from: "anon-3fa9c1".into(), data: "\"backup done\"".into() }],
        }
    }

    fn open(folder: &Path, server: &str) -> (Memory, Remembered) {
        Memory::open_in(Some(folder.to_owned()), server)
    }

    #[test]
    fn what_a_session_leaves_comes_back_to_the_same_server_only() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("state/hubbub");
        let (mut memory, last) = open(&folder, "alpha:7411");
        assert_eq!(last, Remembered::default());
        let now = left(&["ops", "build.>"], &["bob"]);
        memory.keep(&now).unwrap();
        assert_eq!(open(&folder, "alpha:7411").1, now);
        assert_eq!(open(&folder, "beta:7411").1, Remembered::default());
        for file in ["terminal.json", "terminal.lock"] {
            let mode = std::fs::metadata(folder.join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
        assert_eq!(std::fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
        assert!(!folder.join("terminal.json.new").exists());
    }

    #[test]
    fn two_terminals_keep_beside_each_other() {
        let folder = tempfile::tempdir().unwrap();
        let terminals = ["alpha", "beta", "gamma", "delta"].map(|server| {
            let (mut memory, _) = open(folder.path(), server);
            std::thread::spawn(move || {
                for n in 0..20 {
                    memory.keep(&left(&[&format!("{}-{n}", memory.server)], &[])).unwrap();
                }
            })
        });
        terminals.into_iter().for_each(|terminal| terminal.join().unwrap());
        for server in ["alpha", "beta", "gamma", "delta"] {
            assert_eq!(open(folder.path(), server).1.channels[0].as_str(), format!("{server}-19"));
        }
    }

    #[test]
    fn a_damaged_file_is_as_none_and_put_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        let too_long = format!("{{\"servers\":[]}}{}", " ".repeat(MAX_BYTES));
        for damaged in
            ["", "{", "[]", "{\"servers\":7}", "{\"servers\":[{\"server\":\"a\",\"people\":{}}]}", &too_long]
        {
            std::fs::write(&path, damaged).unwrap();
            let (mut memory, last) = open(folder.path(), "alpha");
            assert_eq!(last, Remembered::default());
            memory.keep(&left(&["ops"], &[])).unwrap();
            assert_eq!(std::fs::read(folder.path().join("terminal.json.bad")).unwrap(), damaged.as_bytes());
            assert_eq!(open(folder.path(), "alpha").1, left(&["ops"], &[]));
        }
    }

    #[test]
    fn what_newer_versions_write_is_skipped_and_wrong_names_are_left_out() {
        let text = br##"{"version":2,"servers":[{"server":"a","colour":"red","channels":["#ops","a..b",""],
            "people":["bob","b b","eve@beta","@x"],"muted":["","x"]}]}"##;
        let entry = All::parse(text).unwrap().servers.remove(0);
        let got = entry.remembered();
        assert_eq!(got.channels.iter().map(Pattern::as_str).collect::<Vec<_>>(), ["ops"]);
        assert_eq!(got.people, ["bob", "eve@beta"]);
        assert_eq!((got.muted, got.current), (vec!["x".to_owned()], None));
    }

    #[test]
    fn the_oldest_servers_and_the_surplus_go() {
        let mut all = All::default();
        for n in 0..MAX_SERVERS + 5 {
            all.put(Entry { server: n.to_string(), ..Entry::default() });
        }
        all.put(Entry { server: "5".into(), ..Entry::default() });
        assert_eq!((all.servers.len(), all.servers[0].server.as_str()), (MAX_SERVERS, "6"));
        assert_eq!(all.servers.last().unwrap().server, "5", "the one that was used last");

        let mut many = left(&[], &[]);
        many.channels = (0..MAX_ENTRIES + 9).map(|n| Pattern::parse(&format!("c{n}")).unwrap()).collect();
        many.muted = vec!["\u{1}".repeat(MAX_CONVERSATION); MAX_ENTRIES + 9];
        let entry = Entry::new("x", &many);
        assert_eq!(
            (entry.channels.len(), entry.muted.len()),
            (MAX_ENTRIES, MAX_LIST_BYTES / MAX_CONVERSATION)
        );
        for n in 0..MAX_SERVERS {
            all.put(Entry { server: format!("long-{n}"), ..entry.clone() });
        }
        let text = all.text().unwrap();
        let kept = All::parse(&text).unwrap().servers;
        assert!(text.len() <= MAX_BYTES && (1..MAX_SERVERS).contains(&kept.len()));
        assert_eq!(kept.last().unwrap().server, format!("long-{}", MAX_SERVERS - 1));
    }

    #[test]
    fn the_last_messages_are_kept_up_to_a_number_and_a_size() {
        let kept = |newest_first: Vec<&str>| {
            let all = newest_first.iter().enumerate().map(|(n, data)| (-(n as i64), "anon-000000", *data));
            last_notes(all).iter().map(|note| note.at).collect::<Vec<_>>()
        };
        assert_eq!(kept(vec!["1"; 3]), [-2, -1, 0]);
        assert_eq!(kept(vec!["1"; 2 * MAX_NOTES]).len(), MAX_NOTES);
        let large = "x".repeat(MAX_NOTE_BYTES / 2);
        assert_eq!(kept(vec!["1", &large, &large, "1"]), [-3, -1, 0], "one that is too long is left out");
    }

    #[test]
    fn what_cannot_be_kept_is_told_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        std::fs::write(&file, "no folder").unwrap();
        let (mut memory, last) = open(&file, "alpha");
        assert_eq!(last, Remembered::default());
        let why = memory.keep(&left(&["a"], &[])).unwrap_err();
        assert!(
            why.starts_with("this session's conversations cannot be kept") && why.contains("file"),
            "{why}"
        );
        assert_eq!(memory.keep(&left(&["b"], &[])), Ok(()));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(memory.keep(&left(&["b"], &[])), Ok(()));
        assert_eq!(open(&file, "alpha").1, left(&["b"], &[]), "kept as soon as it can be");

        let (mut memory, _) = Memory::open_in(None, "alpha");
        assert!(memory.keep(&left(&["a"], &[])).unwrap_err().contains("XDG_STATE_HOME"));
        assert_eq!(memory.keep(&left(&["a"], &[])), Ok(()));
    }

    #[test]
    fn nothing_is_written_when_nothing_changed() {
        let folder = tempfile::tempdir().unwrap();
        let (mut memory, last) = open(folder.path(), "alpha");
        memory.keep(&last).unwrap();
        assert!(!folder.path().join(FILE).exists());
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "\\PC{0,60}|\\{\"servers\":\\[\\{\"server\":\"a\",\"muted\":\\[\"\\PC{0,9}\"\\]\\}\\]\\}") {
            if let Some(all) = All::parse(text.as_bytes()) {
                prop_assert_eq!(All::parse(&all.text().unwrap()), Some(all.clone()));
                all.servers.into_iter().for_each(|entry| drop(entry.remembered()));
            }
        }
    }
}
