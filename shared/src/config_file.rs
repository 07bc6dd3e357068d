//! Reading and parsing of TOML configuration files, for the server and the terminal client.

use std::fs::File;
use std::io::{Error, ErrorKind, Read};
use std::path::Path;
use toml::de::DeTable;

/// The maximum size of a configuration file, far above any realistic one.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a configuration file.
///
/// Fails if the file is unreadable, larger than 1 MiB or not UTF-8. The error message includes the
/// path.
pub fn read(path: &Path) -> Result<String, Error> {
    let file = path.display();
    let add_path = |error: Error| Error::new(error.kind(), format!("cannot read {file}: {error}"));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(add_path)?;

    let invalid_data = |message: String| Error::new(ErrorKind::InvalidData, message);
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(invalid_data(format!(
            "{file} is too large: a configuration file is limited to 1 MiB"
        )));
    }

    String::from_utf8(bytes).map_err(|error| {
        let valid = String::from_utf8_lossy(&error.as_bytes()[..error.utf8_error().valid_up_to()]);
        let (line, column) = position(&valid, valid.len());
        invalid_data(format!("{file}:{line}:{column}: invalid UTF-8"))
    })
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
        std::fs::write(dir.path().join("latin.toml"), b"# ok\nname = 'h\xf6rn'\n").unwrap();
        assert!(read_error("latin.toml").ends_with("latin.toml:2:10: invalid UTF-8"));
        std::fs::write(
            dir.path().join("huge.toml"),
            vec![b'#'; MAX_FILE_BYTES as usize + 1],
        )
        .unwrap();
        assert!(read_error("huge.toml").contains("limited to 1 MiB"));
        assert!(read(dir.path()).is_err());
    }

    #[test]
    fn parse_error_has_offset_and_single_line_message() {
        let (at, message) = parse("a = 1\nname = \"ø\" x\n").unwrap_err();
        assert_eq!(position("a = 1\nname = \"ø\" x\n", at), (2, 12));
        assert!(!message.is_empty() && !message.contains('\n'), "{message}");
    }
}
