//! What the fuzz targets share. For the native encodings: one connection's bytes, decoded whole and in pieces, with the
//! same result, and every command that comes of them asked for its arguments.

mod conversation;

pub use conversation::fuzz_session;

use hubbub_shared::command::Command;
use hubbub_shared::encoding::{Decoder, Encoding, Decoded};
use hubbub_shared::limits::Limits;

/// Limits that short inputs reach.
fn limits() -> Limits {
    Limits { max_line: 256, max_frame: 512, ..Limits::default() }
}

/// Runs one input through the decoder of an encoding. The first byte tells how the rest is cut.
pub fn fuzz_decoder(encoding: Encoding, data: &[u8]) {
    let Some((&chunk_size, bytes)) = data.split_first() else { return };
    if bytes.first().is_none_or(|&first| Encoding::from_first_byte(first) != encoding) {
        return;
    }
    let whole = decode(&[bytes]);
    let chunks: Vec<&[u8]> = bytes.chunks(usize::from(chunk_size).max(1)).collect();
    assert_eq!(whole, decode(&chunks), "the units depend on how the bytes arrive");
    for unit in whole.iter().flatten() {
        if let Some(Ok(command)) = encoding.parse(unit) {
            read_arguments(&command);
        }
    }
}

/// The units, and `None` for the refusal that ends the stream.
fn decode(chunks: &[&[u8]]) -> Vec<Option<Vec<u8>>> {
    let (mut decoder, mut buffer, mut units) = (Decoder::default(), Vec::new(), Vec::new());
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&buffer, &limits()) {
                Decoded::Incomplete => break,
                Decoded::Unit(unit, used) => {
                    units.push(Some(unit.to_vec()));
                    buffer.drain(..used);
                }
                Decoded::Fatal(_) => {
                    units.push(None);
                    return units;
                }
            }
        }
        assert!(buffer.len() <= 600, "more than a unit is kept");
    }
    units
}

/// Reads every argument in every way.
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
