//! Reads standard input, either line by line or all at once.
//!
//! Lines are read on a dedicated thread, so that blocking reads do not stall the executor. The
//! lines from each read are delivered as one batch.

use crate::exit::Failure;
use async_channel::{Receiver, Sender};
use hubbub_shared::encoding::lossy::{self, LineReader};
use std::io::{self, ErrorKind, Read};

/// The maximum line length. The hub accepts no larger payload in any encoding.
const MAX_LINE_BYTES: usize = 1 << 20;
/// The number of batches buffered between the reader thread and the consumer.
const MAX_QUEUED_BATCHES: usize = 8;

/// The lines completed by one read, without their terminators.
pub type LineBatch = Result<Vec<String>, Failure>;

/// Spawns a thread that reads lines from standard input. The thread stops at EOF, on an error, or
/// when the receiver is dropped.
pub fn stdin_lines() -> Receiver<LineBatch> {
    let (sender, receiver) = async_channel::bounded(MAX_QUEUED_BATCHES);
    std::thread::spawn(move || {
        if let Err(failure) = send_lines(io::stdin(), &sender) {
            let _ = sender.send_blocking(Err(failure));
        }
    });
    receiver
}

fn send_lines(
    input: impl Read + Send + 'static,
    sender: &Sender<LineBatch>,
) -> Result<(), Failure> {
    let mut lines = LineReader::new(input).map_err(read_failure)?;
    let mut batch = Vec::new();
    for number in 1_u64.. {
        match lines.next_line(MAX_LINE_BYTES) {
            Ok(Some(line)) => batch.push(line),
            Ok(None) => break,
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                return Err(Failure::usage(format!(
                    "line {number} of standard input is longer than {MAX_LINE_BYTES} bytes"
                )));
            }
            Err(error) => return Err(read_failure(error)),
        }

        // Only a line that is not buffered yet can block or fail, so the batch is sent before it.
        if !lines.has_line()
            && sender
                .send_blocking(Ok(std::mem::take(&mut batch)))
                .is_err()
        {
            break;
        }
    }
    Ok(())
}

/// The part of standard input that has been read, as the text of one message.
#[derive(Debug, Default)]
pub struct StdinText(Vec<u8>);

impl StdinText {
    /// Reads on until the end, and returns `true`, or until there are more than `max_bytes` in all.
    pub fn read_up_to(&mut self, max_bytes: usize) -> Result<bool, Failure> {
        let wanted = (max_bytes + 1).saturating_sub(self.0.len());
        let mut input = io::stdin().take(wanted as u64);
        input.read_to_end(&mut self.0).map_err(read_failure)?;
        Ok(self.0.len() <= max_bytes)
    }

    /// Returns the text without its final line terminator. Fails if the input is binary.
    pub fn decode(self) -> Result<String, Failure> {
        if lossy::is_binary(&self.0) {
            return Err(not_text());
        }
        let text = lossy::decode(&self.0);
        let text = text.strip_suffix('\n').unwrap_or(&text);
        Ok(text.strip_suffix('\r').unwrap_or(text).to_owned())
    }
}

fn not_text() -> Failure {
    Failure::usage(
        "standard input is not text; attach it with hubbub pub CHANNEL --file - or hubbub msg \
         NAME --file -, or encode it with base64",
    )
}

fn read_failure(error: io::Error) -> Failure {
    if error.kind() == ErrorKind::InvalidData {
        return not_text();
    }
    Failure::usage(format!("cannot read standard input: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_line_fails_after_earlier_lines_are_delivered() {
        let (sender, receiver) = async_channel::unbounded();
        let result = send_lines(b"one\ntwo\n".chain(io::repeat(b'x')), &sender);
        assert!(result.is_err_and(|failure| failure.message.starts_with("line 3 of standard")));
        assert!(matches!(receiver.try_recv(), Ok(Ok(lines)) if lines == ["one", "two"]));
    }
}
