//! Prompts for names, passwords and tokens.
//!
//! Secrets are never passed as command-line arguments, because other users of the machine could
//! read them there. If standard input is not a terminal, each prompt reads one line from standard
//! input.

use crate::exit::{Exit, Failure};
use hubbub_shared::encoding::lossy::{self, LineReader};
use hubbub_shared::protocol::limits::MIN_PASSWORD_BYTES;
use rustix::io::Errno;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use std::io::{self, IsTerminal, Stdin, Write};
use std::sync::{Mutex, PoisonError};

/// The byte that Ctrl-C produces (ETX).
const INTERRUPT: u8 = 3;
/// The maximum length of an answer from a file or a pipe, far above that of any secret or URL.
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// Prompts for a value with echo enabled.
pub fn read_text(label: &str) -> Result<String, Failure> {
    read(label, false)
}

/// Prompts for a value with echo disabled.
pub fn read_secret(label: &str) -> Result<String, Failure> {
    read(label, true)
}

/// Prompts for a new password. On a terminal, the user must type it twice. `qualifier`, such as
/// `for ann`, is inserted into the prompt.
pub fn read_new_password(qualifier: &str) -> Result<String, Failure> {
    let qualifier = if qualifier.is_empty() {
        String::new()
    } else {
        format!(" {qualifier}")
    };
    let password = read_secret(&format!(
        "New password{qualifier} (at least {MIN_PASSWORD_BYTES} characters)"
    ))?;
    if !io::stdin().is_terminal() || read_secret("Retype new password")? == password {
        return Ok(password);
    }
    Err(Failure::usage(
        "passwords do not match; nothing was changed",
    ))
}

fn read(label: &str, is_secret: bool) -> Result<String, Failure> {
    let stdin = io::stdin();
    let read_error =
        |error: io::Error| Failure::usage(format!("cannot read from standard input: {error}"));
    let eof_error = || {
        Failure::usage(format!(
            "missing {}: unexpected end of standard input",
            label.to_lowercase()
        ))
    };
    if !stdin.is_terminal() {
        return read_piped_line().map_err(read_error)?.ok_or_else(eof_error);
    }

    let echo_guard = if is_secret {
        Some(EchoGuard::new(&stdin).map_err(read_error)?)
    } else {
        None
    };
    eprint!("{label}: ");
    let _ = io::stderr().flush();
    let mut line = Vec::new();
    read_terminal_line(&stdin, &mut line).map_err(read_error)?;
    drop(echo_guard);

    if line.last() == Some(&INTERRUPT) {
        eprintln!();
        return Err(Failure::silent(Exit::Usage));
    }
    if line.is_empty() {
        return Err(eof_error());
    }
    Ok(lossy::decode(&line)
        .trim_end_matches(['\r', '\n'])
        .to_owned())
}

/// Returns the next line of a file or a pipe on standard input, or `None` at its end.
fn read_piped_line() -> io::Result<Option<String>> {
    // All prompts share one reader, because it reads ahead and remembers the encoding.
    static READER: Mutex<Option<LineReader>> = Mutex::new(None);
    let mut reader = READER.lock().unwrap_or_else(PoisonError::into_inner);
    let reader = match &mut *reader {
        Some(reader) => reader,
        empty => empty.insert(LineReader::new(io::stdin())?),
    };

    let line = reader.next_line(MAX_ANSWER_BYTES)?;
    lossy::refuse_nul(line.as_deref().unwrap_or_default())?;
    Ok(line)
}

/// Reads from a terminal in canonical mode until a newline, Ctrl-C or EOF.
fn read_terminal_line(stdin: &Stdin, line: &mut Vec<u8>) -> io::Result<()> {
    let mut buffer = [0; 1024];
    while !matches!(line.last(), Some(b'\n' | &INTERRUPT)) {
        match rustix::io::read(stdin, &mut buffer) {
            Ok(0) => break,
            Ok(count) => line.extend_from_slice(&buffer[..count]),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Disables terminal echo until dropped.
struct EchoGuard<'a> {
    stdin: &'a Stdin,
    original: Termios,
}

impl<'a> EchoGuard<'a> {
    fn new(stdin: &'a Stdin) -> io::Result<EchoGuard<'a>> {
        let original = tcgetattr(stdin)?;
        let mut modes = original.clone();
        // Killing the process with Ctrl-C would leave echo disabled, so make Ctrl-C end the line
        // instead.
        modes
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ISIG);
        modes.local_modes.insert(LocalModes::ECHONL);
        modes.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        tcsetattr(stdin, OptionalActions::Now, &modes)?;
        Ok(EchoGuard { stdin, original })
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        let _ = tcsetattr(self.stdin, OptionalActions::Now, &self.original);
    }
}
