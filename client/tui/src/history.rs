//! The input history, persisted in a file that only its owner can read. Lines that contain a secret
//! are never saved.

use hubbub_console::connect::state_dir;
use hubbub_console::private_file::{create_private_dir, replace};
use hubbub_shared::protocol::command::{CommandSpec, Op};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Maximum number of saved lines; matches the line editor's own limit.
const MAX_LINES: usize = 1000;
/// Maximum number of bytes read from the end of the file.
const MAX_BYTES: u64 = 1 << 20;

/// The history file, open for appending. If the file is unusable, new lines are not saved.
pub(crate) struct History {
    file: Option<File>,
}

impl History {
    /// Opens the history file and returns the lines saved in it.
    pub(crate) fn open() -> (History, Vec<String>) {
        match state_dir().map(|dir| open_in(&dir)) {
            Some(Ok((file, lines))) => (History { file: Some(file) }, lines),
            _ => (History { file: None }, Vec::new()),
        }
    }

    /// Appends `line`, unless it is blank or contains a secret.
    pub(crate) fn add(&mut self, line: &str) {
        if line.trim().is_empty() || contains_secret(line) {
            return;
        }

        // A write error disables the history but must not end the session.
        let written = self
            .file
            .as_mut()
            .map(|file| file.write_all(format!("{line}\n").as_bytes()));
        if matches!(written, Some(Err(_))) {
            self.file = None;
        }
    }

    /// Removes the lines that sent the message `text`.
    pub(crate) fn forget(&mut self, text: &str) {
        let (Some(file), Some(dir)) = (&mut self.file, state_dir()) else {
            return;
        };
        let lines = read_lines(&dir.join("history"));
        let kept = lines.iter().filter(|line| !sends_text(line, text));
        let kept: Vec<String> = kept.map(|line| format!("{line}\n")).collect();
        if kept.len() == lines.len() {
            return;
        }

        // Rewrite the file in place, because other clients may have it open for appending.
        let written = file
            .set_len(0)
            .and_then(|()| file.write_all(kept.concat().as_bytes()));
        if written.is_err() {
            self.file = None;
        }
    }
}

/// Returns `true` if the input line `line` is `text`, or a command whose last words are `text`.
pub(crate) fn sends_text(line: &str, text: &str) -> bool {
    line.strip_suffix(text).is_some_and(|start| {
        matches!(start, "" | "/") || (start.starts_with('/') && start.ends_with(' '))
    })
}

/// Returns `true` if `line` is a command that may contain a password, a token or a route's target.
pub(crate) fn contains_secret(line: &str) -> bool {
    let mut words = line
        .trim_start()
        .trim_start_matches('/')
        .split_ascii_whitespace();
    match words.next().and_then(CommandSpec::find).map(|spec| spec.op) {
        Some(Op::Login | Op::Account | Op::Password | Op::Signup) => true,
        // Any argument with a colon may be a target, even in a mistyped command.
        Some(Op::Route) => words.any(|word| word.contains(':') && !word.starts_with("person:")),
        _ => false,
    }
}

fn open_in(dir: &Path) -> io::Result<(File, Vec<String>)> {
    create_private_dir(dir)?;
    let path = dir.join("history");
    let mut lines = read_lines(&path);
    let excess = lines.len().saturating_sub(MAX_LINES);
    lines.drain(..excess);
    if excess > 0 {
        replace(&path, (lines.join("\n") + "\n").as_bytes())?;
    }

    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)?;
    // An existing file may have broader permissions.
    file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    Ok((file, lines))
}

/// Returns the non-empty lines in the last [`MAX_BYTES`] of the file.
fn read_lines(path: &Path) -> Vec<String> {
    let mut bytes = Vec::new();
    // An unreadable history counts as empty.
    let _ = File::open(path).and_then(|mut file| {
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(MAX_BYTES)))?;
        file.read_to_end(&mut bytes)
    });
    String::from_utf8_lossy(&bytes)
        .lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lines_without_secrets_are_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("state/hubbub");
        let (file, lines) = open_in(&dir).unwrap();
        assert!(lines.is_empty());
        let mut history = History { file: Some(file) };
        for line in ["/join ops", "hello", "", " /OPERATOR s3cret", "operator x"] {
            history.add(line);
        }
        let (_, lines) = open_in(&dir).unwrap();
        assert_eq!(lines, ["/join ops", "hello"]);
        let mode = std::fs::metadata(dir.join("history"))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn route_targets_are_secrets() {
        assert!(contains_secret(
            "/route add ops slack:https://hooks/T0/s3cret"
        ));
        assert!(contains_secret("/route add https://ci.example/s3cret"));
        assert!(!contains_secret("/route add ops person:ann") && !contains_secret("/route test 3"));
    }

    #[test]
    fn oldest_lines_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let text: String = (0..MAX_LINES + 5).map(|n| format!("{n}\n")).collect();
        std::fs::write(dir.path().join("history"), text).unwrap();
        let (_, lines) = open_in(dir.path()).unwrap();
        assert_eq!((lines.len(), lines[0].as_str()), (MAX_LINES, "5"));
        assert_eq!(read_lines(&dir.path().join("history")).len(), MAX_LINES);
    }
}
