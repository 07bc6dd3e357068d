//! Harnesses shared by the fuzz targets.
//!
//! To run one of those in `fuzz_targets/`, install cargo-fuzz, and in the repository's root:
//!
//! ```text
//! cargo +nightly fuzz run --fuzz-dir tests/fuzz --features fuzz json tests/fuzz/seeds/json
//! ```

mod session;

pub use session::fuzz_session;

use hubbub_shared::encoding::{Decoded, Decoder, Encoding};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::limits::Limits;

/// Returns limits that are low enough for short inputs to reach.
fn limits() -> Limits {
    Limits {
        max_line: 256,
        max_frame: 512,
        ..Limits::default()
    }
}

/// Fuzzes the decoder and parser of a native encoding.
///
/// Checks that decoding gives the same result whether the input arrives whole or in chunks, then
/// reads the arguments of every parsed command. The first byte of `data` selects the chunk size.
pub fn fuzz_decoder(encoding: Encoding, data: &[u8]) {
    let Some((&chunk_size, bytes)) = data.split_first() else {
        return;
    };
    if bytes
        .first()
        .is_none_or(|&first| Encoding::from_first_byte(first) != encoding)
    {
        return;
    }

    let whole = decode(&[bytes]);
    let chunks: Vec<&[u8]> = bytes.chunks(usize::from(chunk_size).max(1)).collect();
    assert_eq!(
        whole,
        decode(&chunks),
        "decoding depends on chunk boundaries"
    );

    for raw_command in whole.iter().flatten() {
        if let Some(Ok(command)) = encoding.parse(raw_command) {
            read_arguments(&command);
        }
    }
}

/// Returns the decoded lines or frames, followed by `None` if a fatal error ended the
/// stream.
fn decode(chunks: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
    let mut decoder = Decoder::default();
    let mut buffer = Vec::new();
    let mut raw_commands = Vec::new();
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&buffer, &limits()) {
                Decoded::Incomplete => break,
                Decoded::Complete(raw_command, used) => {
                    raw_commands.push(Some(raw_command.to_vec()));
                    buffer.drain(..used);
                }
                Decoded::Fatal(_) => {
                    raw_commands.push(None);
                    return raw_commands;
                }
            }
        }
        assert!(buffer.len() <= 600, "more than one command is buffered");
    }
    raw_commands
}

/// Reads every argument through every typed accessor.
fn read_arguments(command: &Command<'_>) {
    for arg in command.spec.args {
        let _ = (
            command.text(arg.name),
            command.number(arg.name),
            command.flag(arg.name),
            command.words(arg.name),
        );
    }
}
