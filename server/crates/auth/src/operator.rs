//! The operator token: a secret that is generated at startup and written to the data directory.
//!
//! Any user who can read that file can log in as the operator.

use super::secrets::constant_time_eq;
use hubbub_net::files;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::run_file::TOKEN_FILE;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Number of random bytes in a token.
const TOKEN_BYTES: usize = 32;

/// The operator token of this process. Implements neither `Debug` nor `Display`, so that it cannot
/// be logged by accident.
#[derive(Clone)]
pub struct OperatorToken(String);

impl OperatorToken {
    /// Generates a token and writes it to a file that only the current user can read.
    ///
    /// Replaces any previous token, and creates the data directory if needed.
    pub fn create(data_dir: &Path) -> io::Result<OperatorToken> {
        let token = OperatorToken::generate()?;
        files::create_private_dir(data_dir)?;
        let path = data_dir.join(TOKEN_FILE);
        let line = format!("{}\n", token.0).into_bytes();
        match files::write_atomic(&path, &line, 0o600) {
            // Overwriting needs no space.
            Err(error) if error.kind() == ErrorKind::StorageFull && path.exists() => {
                File::options().write(true).open(path)?.write_all(&line)?;
            }
            result => result?,
        }
        Ok(token)
    }

    /// Generates a token without writing it to a file.
    pub fn generate() -> io::Result<OperatorToken> {
        let mut random = [0u8; TOKEN_BYTES];
        getrandom::fill(&mut random).map_err(io::Error::other)?;
        Ok(OperatorToken(hex(&random)))
    }

    /// Compares `candidate` with the token in constant time. Ignores surrounding whitespace, such
    /// as the file's trailing newline.
    pub fn matches(&self, candidate: &str) -> bool {
        constant_time_eq(&self.0, candidate.trim_ascii())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn token_file_is_private_and_contains_token() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let token = OperatorToken::create(&data).unwrap();
        let path = data.join(TOKEN_FILE);
        let written = fs::read_to_string(&path).unwrap();
        assert_eq!(written.trim_end().len(), 2 * TOKEN_BYTES);
        assert!(token.matches(&written) && token.matches(written.trim_end()));
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            fs::metadata(&data).unwrap().permissions().mode() & 0o777,
            0o700
        );
    }

    #[test]
    fn only_exact_token_matches() {
        let dir = tempfile::tempdir().unwrap();
        let token = OperatorToken::create(dir.path()).unwrap();
        let correct = token.0.clone();
        for index in [0, 31, 63] {
            let mut wrong = correct.clone().into_bytes();
            wrong[index] = if wrong[index] == b'0' { b'1' } else { b'0' };
            assert!(
                !token.matches(std::str::from_utf8(&wrong).unwrap()),
                "differs at {index}"
            );
        }
        for wrong in [
            "",
            &correct[1..],
            &format!("{correct}0"),
            &correct.to_uppercase().replace('0', "O"),
        ] {
            assert!(!token.matches(wrong), "{wrong}");
        }
    }

    #[test]
    fn each_start_creates_new_token() {
        let dir = tempfile::tempdir().unwrap();
        let first = OperatorToken::create(dir.path()).unwrap();
        let second = OperatorToken::create(dir.path()).unwrap();
        assert!(!second.matches(&first.0));
        assert!(second.matches(&fs::read_to_string(dir.path().join(TOKEN_FILE)).unwrap()));
    }
}
