//! Reads standard input, either line by line or all at once.
//!
//! Lines are read on a dedicated thread, so that blocking reads do not stall the executor. The
//! lines from each read are delivered as one batch.

use crate::exit::Failure;
use async_channel::{Receiver, Sender};
use hubbub_shared::encoding::lossy;
use std::io::{BufRead, BufReader, Read};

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

/// Reads all of standard input as text, which need not be UTF-8 (see [`lossy::decode`]). Fails on an
/// I/O error, or if the input is binary.
pub fn read_stdin() -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let result = std::io::stdin().read_to_end(&mut bytes);
    result.map_err(read_failure)?;
    reject_binary(&bytes)?;
    Ok(lossy::decode(&bytes).into_owned())
}

fn read_lines(input: impl Read, sender: &Sender<LineBatch>) {
    let mut input = BufReader::with_capacity(READ_SIZE, input);
    // Only the start is checked, so that one garbled line does not end the stream of a log file.
    if let Err(failure) = input
        .fill_buf()
        .map_err(read_failure)
        .and_then(reject_binary)
    {
        let _ = sender.send_blocking(Err(failure));
        return;
    }

    let mut batch = Vec::new();
    for number in 1.. {
        let line = match read_line(&mut input, number) {
            Ok(line) if line.is_empty() => return,
            Ok(line) => line,
            Err(failure) => {
                let _ = sender.send_blocking(Err(failure));
                return;
            }
        };
        let text = line.strip_suffix(b"\n").unwrap_or(&line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        batch.push(lossy::decode(text).into_owned());

        // Only a line that is not buffered yet can block or fail, so the batch is sent before it.
        if !input.buffer().contains(&b'\n') {
            let sent = sender.send_blocking(Ok(std::mem::take(&mut batch)));
            if sent.is_err() || !line.ends_with(b"\n") {
                return;
            }
        }
    }
}

/// Reads the line with this number, including its terminator, which is missing only at EOF.
fn read_line(input: impl BufRead, number: u64) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    let mut input = input.take(MAX_LINE_BYTES as u64 + 1);
    input.read_until(b'\n', &mut line).map_err(read_failure)?;
    if line.len() > MAX_LINE_BYTES && !line.ends_with(b"\n") {
        return Err(Failure::usage(format!(
            "line {number} of standard input is longer than {MAX_LINE_BYTES} bytes"
        )));
    }
    Ok(line)
}

fn reject_binary(bytes: &[u8]) -> Result<(), Failure> {
    if lossy::is_binary(bytes) {
        return Err(Failure::usage(
            "standard input is not text; attach it with hubbub pub CHANNEL --file - or hubbub msg \
             NAME --file -, or encode it with base64",
        ));
    }
    Ok(())
}

fn read_failure(error: std::io::Error) -> Failure {
    Failure::usage(format!("cannot read standard input: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: impl Read) -> (Vec<String>, Option<String>) {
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
        assert_eq!(read("a\r\n\nb\r\rc".as_bytes()).0, ["a", "", "b\r\rc"]);
        assert_eq!(read("".as_bytes()).0.len(), 0);
        assert_eq!(read("a\n".as_bytes()).0, ["a"]);
    }

    #[test]
    fn lines_are_reassembled_across_reads() {
        let mut input: Box<dyn Read> = Box::new(std::io::empty());
        for byte in "grüße\r\nzwei\n".as_bytes().chunks(1) {
            input = Box::new(input.chain(byte));
        }
        assert_eq!(read(input), (vec!["grüße".into(), "zwei".into()], None));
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
