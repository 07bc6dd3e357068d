//! The input history, persisted in a file that only its owner can read. Only commands are saved,
//! and only those without a secret or the text of a message, which may later be deleted.

use crate::local_commands::{LocalCommand, LocalOp};
use crate::upload::split_path;
use hubbub_console::connect::state_dir;
use hubbub_console::private_file::{create_private_dir, replace};
use hubbub_shared::encoding::lossy;
use hubbub_shared::encoding::text::split_command;
use hubbub_shared::protocol::command::{ArgKind, CommandSpec, Op};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Maximum number of saved lines; matches the line editor's own limit.
const MAX_LINES: usize = 1000;
/// Maximum number of bytes read from the end of the file.
const MAX_BYTES: u64 = 1 << 20;

/// The history file, open for appending. If the file is unusable, new lines are not saved.
pub(crate) struct HistoryFile {
    file: Option<File>,
}

impl HistoryFile {
    /// Opens the history file and returns the lines saved in it.
    pub(crate) fn open() -> (HistoryFile, Vec<String>) {
        match state_dir().map(|dir| open_in(&dir)) {
            Some(Ok((file, lines))) => (Self { file: Some(file) }, lines),
            _ => (Self { file: None }, Vec::new()),
        }
    }

    /// Appends `line`, if it is of a kind that is saved.
    pub(crate) fn add(&mut self, line: &str) {
        if !is_saved(line) {
            return;
        }

        // A write error disables the history but must not end the session.
        if let Some(file) = &mut self.file
            && file.write_all(format!("{line}\n").as_bytes()).is_err()
        {
            self.file = None;
        }
    }
}

/// Returns `true` if `line` belongs in the file. An unknown command does not, because it may be a
/// mistyped message.
fn is_saved(line: &str) -> bool {
    let command = match line.strip_prefix('/') {
        Some(command) if !contains_secret(line) => command,
        _ => return false,
    };
    let (word, rest) = command
        .split_once(char::is_whitespace)
        .unwrap_or((command, ""));
    let rest = rest.trim();
    match LocalCommand::find(word).map(|local| local.op) {
        Some(LocalOp::Me | LocalOp::Edit | LocalOp::Find) => rest.is_empty(),
        Some(LocalOp::Query) => !rest.contains(char::is_whitespace),
        Some(LocalOp::Upload) => split_path(rest).1.is_empty(),
        Some(_) => true,
        None => split_command(line).0.is_some_and(|spec| {
            !matches!(spec.op, Op::Alert | Op::Search | Op::Invite | Op::Qr)
                && spec
                    .args
                    .iter()
                    .all(|arg| !matches!(arg.kind, ArgKind::Data))
        }),
    }
}

/// Returns `true` if `line` is a command that may contain a password, a token, a ping key, a
/// verification code or a target.
pub(crate) fn contains_secret(line: &str) -> bool {
    let mut words = line
        .trim_start()
        .trim_start_matches('/')
        .split_ascii_whitespace();
    match words.next().and_then(CommandSpec::find).map(|spec| spec.op) {
        Some(Op::Login | Op::Account | Op::Password | Op::Signup | Op::Provider | Op::Totp) => true,
        Some(Op::Route | Op::Contact | Op::Policy) => {
            let mut parts = words.flat_map(|word| word.split([',', '=']));
            parts.any(is_target_or_code)
        }
        Some(Op::Token | Op::Monitor) => {
            let mut options = words.filter_map(|word| word.split_once('='));
            options.any(|(name, _)| matches!(name, "secret" | "ping_key" | "header"))
        }
        _ => false,
    }
}

/// Returns `true` if `text` may be a target or a verification code, even a mistyped one.
fn is_target_or_code(text: &str) -> bool {
    match text.split_once(':') {
        Some((scheme, _)) => !matches!(scheme, "person" | "rotation" | "target"),
        None => text.bytes().filter(u8::is_ascii_digit).count() >= 3,
    }
}

fn open_in(dir: &Path) -> io::Result<(File, Vec<String>)> {
    create_private_dir(dir)?;
    let path = dir.join("history");
    let mut lines = read_lines(&path);
    let count = lines.len();
    lines.drain(..lines.len().saturating_sub(MAX_LINES));
    if lines.len() < count {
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
    lossy::decode(&bytes)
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
    fn only_commands_without_secrets_or_messages_are_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("state/hubbub");
        let (file, lines) = open_in(&dir).unwrap();
        assert!(lines.is_empty());
        let mut history = HistoryFile { file: Some(file) };
        let saved = ["/join ops", "/query ann", "/upload a.txt", "/list clients"];
        let others = "hello||//join x|/OPERATOR s3cret|operator x|/msg ann x|/pub ops x|/me x|\
                      /dm ann x|/edit x|/upload a.txt x|/schedule ops 1h x|/search x|/find x|\
                      /mgs ann x|/qr x|/invite create";
        for line in others.split('|').chain(saved) {
            history.add(line);
        }
        assert_eq!(read_lines(&dir.join("history")), saved);
        let mode = std::fs::metadata(dir.join("history"))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn targets_and_codes_are_secrets() {
        for (line, is_secret) in [
            ("/route add ops slack:https://hooks/T0/s3cret", true),
            ("/route add https://ci.example/s3cret", true),
            ("/route test 3", false),
            ("/contact add pushover:s3cret", true),
            ("/provider set mail smtp://hub:s3cret@example.org", true),
            ("/contact verify 3 492817", true),
            ("/contact verify 3 492 817", true),
            ("/contact verify 3", false),
            ("/token create nas secret=s3cret", true),
            ("/monitor add db every=1d", false),
            (
                "/policy set ops 5m=person:ann,https://ci.example/s3cret",
                true,
            ),
            ("/policy set ops rotation:ops 5m=person:ann,target:3", false),
        ] {
            assert_eq!(contains_secret(line), is_secret, "{line}");
        }
    }

    #[test]
    fn oldest_lines_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let text: String = (0..MAX_LINES + 5).map(|n| format!("/go {n}\n")).collect();
        std::fs::write(dir.path().join("history"), text).unwrap();
        let (_, lines) = open_in(dir.path()).unwrap();
        assert_eq!((lines.len(), lines[0].as_str()), (MAX_LINES, "/go 5"));
        assert_eq!(read_lines(&dir.path().join("history")).len(), MAX_LINES);
    }
}
