//! Reads standard input, either line by line or all at once.
//!
//! Lines are read on a dedicated thread, so that blocking reads do not stall the executor. The
//! lines from each read are delivered as one batch.

use crate::exit::Failure;
use async_channel::{Receiver, Sender};
use hubbub_shared::encoding::lossy;
use std::io::Read;

/// The maximum line length. The hub accepts no larger payload in any encoding.
const MAX_LINE_BYTES: usize = 1 << 20;
/// The read buffer size in bytes, equal to the default pipe capacity on Linux.
const READ_SIZE: usize = 64 << 10;
/// The number of batches buffered between the reader thread and the consumer.
const MAX_QUEUED_BATCHES: usize = 8;

/// The lines completed by one read, without their terminators.
pub type LineBatch = Result<Vec<String>, Failure>;

/// Spawns a thread that reads lines from standard input. The thread stops at EOF, on an error, or
/// when the receiver is dropped.
pub fn stdin_lines() -> Receiver<LineBatch> {
    let (sender, receiver) = async_channel::bounded(MAX_QUEUED_BATCHES);
    std::thread::spawn(move || read_lines(std::io::stdin().lock(), &sender));
    receiver
}

/// Reads all of standard input as text. Invalid UTF-8 is accepted (see [`lossy::decode`]), so only
/// an I/O error causes a failure.
pub fn read_stdin() -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let result = std::io::stdin().read_to_end(&mut bytes);
    result.map_err(|e| Failure::usage(format!("cannot read standard input: {e}")))?;
    Ok(lossy::decode(&bytes).into_owned())
}

fn read_lines(mut input: impl Read, sender: &Sender<LineBatch>) {
    let mut splitter = LineSplitter::default();
    let mut buffer = vec![0; READ_SIZE];
    loop {
        let (batch, is_last) = match input.read(&mut buffer) {
            Ok(0) => (Ok(splitter.finish()), true),
            Ok(n) => (splitter.push(&buffer[..n]), false),
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(e) => (
                Err(Failure::usage(format!("cannot read standard input: {e}"))),
                true,
            ),
        };
        let (lines, failure) = match batch {
            Ok(lines) => (lines, None),
            Err(failure) => (std::mem::take(&mut splitter.lines), Some(failure)),
        };

        if !lines.is_empty() && sender.send_blocking(Ok(lines)).is_err() {
            return;
        }
        if let Some(failure) = failure {
            let _ = sender.send_blocking(Err(failure));
            return;
        }
        if is_last {
            return;
        }
    }
}

/// An incremental line splitter.
#[derive(Default)]
struct LineSplitter {
    partial: Vec<u8>,
    lines: Vec<String>,
    line_count: u64,
}

impl LineSplitter {
    /// Consumes `bytes` and returns the lines they complete. On error, the preceding complete lines
    /// remain in `self.lines`.
    fn push(&mut self, bytes: &[u8]) -> LineBatch {
        let mut pieces = bytes.split(|b| *b == b'\n');
        let last = pieces.next_back().unwrap_or_default();
        for piece in pieces {
            self.append(piece)?;
            self.finish_line();
        }
        self.append(last)?;
        Ok(std::mem::take(&mut self.lines))
    }

    /// Returns the remaining lines, including an unterminated last one.
    fn finish(&mut self) -> Vec<String> {
        if !self.partial.is_empty() {
            self.finish_line();
        }
        std::mem::take(&mut self.lines)
    }

    fn append(&mut self, piece: &[u8]) -> Result<(), Failure> {
        if self.partial.len() + piece.len() > MAX_LINE_BYTES {
            let line = self.line_count + 1;
            let message =
                format!("line {line} of standard input is longer than {MAX_LINE_BYTES} bytes");
            return Err(Failure::usage(message));
        }
        self.partial.extend_from_slice(piece);
        Ok(())
    }

    fn finish_line(&mut self) {
        self.line_count += 1;
        let mut line = std::mem::take(&mut self.partial);
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        let line =
            String::from_utf8(line).unwrap_or_else(|e| lossy::decode(e.as_bytes()).into_owned());
        self.lines.push(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> (Vec<String>, Option<String>) {
        let (sender, receiver) = async_channel::unbounded();
        read_lines(input, &sender);
        drop(sender);
        let mut lines = Vec::new();
        let mut error = None;
        while let Ok(batch) = receiver.recv_blocking() {
            match batch {
                Ok(batch) => lines.extend(batch),
                Err(failure) => error = Some(failure.message),
            }
        }
        (lines, error)
    }

    #[test]
    fn lines_end_at_lf_crlf_or_eof() {
        assert_eq!(read(b"a\r\n\nb\r\rc").0, ["a", "", "b\r\rc"]);
        assert_eq!(read(b"").0.len(), 0);
        assert_eq!(read(b"a\n").0, ["a"]);
    }

    #[test]
    fn lines_are_reassembled_across_reads() {
        let mut splitter = LineSplitter::default();
        let mut lines = Vec::new();
        for byte in "grüße\r\nzwei\n".as_bytes() {
            lines.extend(splitter.push(&[*byte]).expect("valid lines"));
        }
        assert_eq!(lines, ["grüße", "zwei"]);
    }

    #[test]
    fn overlong_line_fails_after_earlier_lines_are_delivered() {
        let (lines, error) =
            read(format!("one\ntwo\n{}", "x".repeat(MAX_LINE_BYTES + 1)).as_bytes());
        assert_eq!(lines, ["one", "two"]);
        assert!(
            error.is_some_and(|message| message.starts_with("line 3 of standard input is longer"))
        );
    }
}
