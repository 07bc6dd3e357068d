//! Reading and parsing of TOML configuration files, for the server and the terminal client.

use crate::encoding::lossy;
use std::fs::File;
use std::io::Error;
use std::path::Path;
use toml::de::DeTable;

/// The maximum size of a configuration file in MiB, far above any realistic one.
const MAX_FILE_MIB: u64 = 1;

/// Reads a configuration file, in any encoding that [`lossy::read`] accepts.
///
/// Fails if the file is unreadable, binary or larger than 1 MiB. The error message includes the
/// path.
pub fn read(path: &Path) -> Result<String, Error> {
    let file = path.display();
    let add_path = |error: Error| Error::new(error.kind(), format!("cannot read {file}: {error}"));
    File::open(path)
        .and_then(|file| lossy::read(file, MAX_FILE_MIB))
        .map_err(add_path)
}

/// Parses TOML. On failure, returns the byte offset of the error and a single-line message.
pub fn parse(text: &str) -> Result<DeTable<'_>, (usize, String)> {
    DeTable::parse(text)
        .map(|table| table.into_inner())
        .map_err(|error| {
            // The parser's messages may have several lines.
            let message = error
                .message()
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ");
            (error.span().unwrap_or_default().start, message)
        })
}

/// Converts a byte offset to a one-based line and column. Columns count characters.
pub fn position(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset.min(text.len())).unwrap_or(text);
    let line_start = before.rfind('\n').map_or(0, |at| at + 1);
    (
        before.matches('\n').count() + 1,
        before[line_start..].chars().count() + 1,
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn read_errors_include_path() {
        let dir = tempfile::tempdir().unwrap();
        let read_error = |name: &str| read(&dir.path().join(name)).unwrap_err().to_string();
        assert!(read_error("absent.toml").contains("absent.toml: No such file"));
        std::fs::write(dir.path().join("huge.toml"), vec![b'#'; 2 << 20]).unwrap();
        assert!(read_error("huge.toml").ends_with("huge.toml: it is larger than 1 MiB"));
        assert!(read(dir.path()).is_err());
    }

    #[test]
    fn parse_error_has_offset_and_single_line_message() {
        let (at, message) = parse("a = 1\nname = \"ø\" x\n").unwrap_err();
        assert_eq!(position("a = 1\nname = \"ø\" x\n", at), (2, 12));
        assert!(!message.is_empty() && !message.contains('\n'), "{message}");
    }
}
