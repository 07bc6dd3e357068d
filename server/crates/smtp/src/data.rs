//! Reads the content that follows a `DATA` command.

use hubbub_app::Result;
use hubbub_broker::Client;
use hubbub_broker::quota::QuotaPermit;
use hubbub_net::connection_handler::reserve_buffer;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_MAIL_BYTES;

const TERMINATOR: &[u8] = b".\r\n";

/// A mail as it was sent, and its charge against the sender's memory quota.
#[derive(Default)]
pub(crate) struct RawMail {
    pub bytes: Vec<u8>,
    pub memory: QuotaPermit,
}

/// The line ending, if any, that precedes the next byte.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preceding {
    CrLf,
    BareLf,
    Text,
}

/// Finds the end of a mail, and removes its dot-stuffing (RFC 5321 §4.5.2).
pub(crate) struct DataReader {
    /// Whether a bare LF may surround the final dot. A relay could pass that on as content, which
    /// would let its sender append commands (SMTP smuggling). It is therefore set only if `DATA`
    /// itself ended with a bare LF, which no relay sends.
    allows_bare_lf: bool,
    preceding: Preceding,
    /// The length of the mail before a final dot that has a bare LF instead of CRLF. It is `None`
    /// once anything but `QUIT` follows the dot. Scripts end mails this way, as with `cat log;
    /// printf '.\r\n'`.
    pub loose_end: Option<usize>,
    /// After an error, the rest of the mail is discarded.
    mail: Result<RawMail>,
}

impl DataReader {
    /// Starts reading after `command`, which includes its line ending.
    pub(crate) fn new(command: &[u8]) -> DataReader {
        DataReader {
            allows_bare_lf: !command.ends_with(b"\r\n"),
            preceding: Preceding::CrLf,
            loose_end: None,
            mail: Ok(RawMail::default()),
        }
    }

    /// Consumes the start of `input`. At the end of the mail, returns it, or else `too-large` or, if
    /// memory ran out, `too-many`.
    pub(crate) fn read(&mut self, input: &mut &[u8], client: &Client) -> Option<Result<RawMail>> {
        loop {
            let piece = match memchr::memchr(b'\n', input) {
                Some(end) => &input[..=end],
                // These bytes may be the start of the terminator or of a CRLF, so wait for more.
                None if input.len() < TERMINATOR.len() => return None,
                None => input.strip_suffix(b"\r").unwrap_or(input),
            };
            *input = &input[piece.len()..];

            let is_line_start = self.preceding != Preceding::Text;
            let is_dot = is_line_start && (piece == TERMINATOR || piece == b".\n");
            let is_strict = self.preceding == Preceding::CrLf && piece == TERMINATOR;
            if is_dot && (is_strict || self.allows_bare_lf) {
                return Some(std::mem::replace(&mut self.mail, Ok(RawMail::default())));
            }
            if is_dot {
                self.loose_end = Some(self.mail.as_ref().map_or(0, |mail| mail.bytes.len()));
            } else if !piece.trim_ascii().eq_ignore_ascii_case(b"QUIT") {
                self.loose_end = None;
            }

            self.preceding = match piece {
                [.., b'\r', b'\n'] => Preceding::CrLf,
                [.., b'\n'] => Preceding::BareLf,
                _ => Preceding::Text,
            };
            let is_stuffed = is_line_start && piece.starts_with(b"..");
            if let Ok(mail) = &mut self.mail
                && let Err(error) = mail.append(&piece[usize::from(is_stuffed)..], client)
            {
                self.mail = Err(error);
            }
        }
    }

    /// Returns the mail up to its [loose end](Self::loose_end), like [`DataReader::read`]. To rule
    /// out smuggling, the connection must not execute further commands.
    pub(crate) fn end_loosely(&mut self) -> Option<Result<RawMail>> {
        let length = self.loose_end.take()?;
        if let Ok(mail) = &mut self.mail {
            mail.bytes.truncate(length);
        }
        Some(std::mem::replace(&mut self.mail, Ok(RawMail::default())))
    }
}

impl RawMail {
    fn append(&mut self, piece: &[u8], client: &Client) -> Result<()> {
        let length = self.bytes.len() + piece.len();
        check_size(length)?;
        if length > self.bytes.capacity() {
            let capacity = MAX_MAIL_BYTES.min(length + length / 2);
            self.memory = QuotaPermit::default();
            self.memory = reserve_buffer(client, capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(piece);
        Ok(())
    }
}

/// Fails with `too-large` if a mail of `bytes` bytes is not accepted.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_MAIL_BYTES {
        let message = format!("a mail may have at most {MAX_MAIL_BYTES} bytes");
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    Ok(())
}
