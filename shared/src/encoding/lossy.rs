//! The conversion of bytes to text, for all input from people and their scripts.
//!
//! It never fails, so that an invalid byte does not cost a notification. The wire protocols and
//! stored data are strictly UTF-8, and do not use it.

use content_inspector::ContentType;
use encoding_rs::{UTF_8, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::sync::LazyLock;

pub use charset::Charset;

/// The character for each byte in Windows-1252.
static EIGHT_BIT_CHARS: LazyLock<Vec<char>> = LazyLock::new(|| {
    let bytes = Vec::from_iter(0..=u8::MAX);
    let (text, _) = WINDOWS_1252.decode_without_bom_handling(&bytes);
    text.chars().collect()
});

/// Decodes UTF-8, or UTF-16 after a byte order mark, and removes the mark. Valid UTF-8 is borrowed.
///
/// A byte that is invalid in UTF-8 is read as Windows-1252. Character set detectors choose one
/// encoding for the whole text, and so garble a UTF-8 log that has one such byte.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed || encoding != UTF_8 {
        return text;
    }

    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid().trim_start_matches('\u{feff}'));
        for &byte in chunk.invalid() {
            text.push(EIGHT_BIT_CHARS[usize::from(byte)]);
        }
    }
    Cow::Owned(text)
}

/// Returns the character set that a `charset` parameter names, or `None` if it is unknown or
/// [`decode`] covers it.
pub fn declared_charset(label: &str) -> Option<Charset> {
    let charset = Charset::for_label_no_replacement(label.as_bytes())?;
    let is_covered = charset.name() == "UTF-8" || label.eq_ignore_ascii_case("us-ascii");
    (!is_covered).then_some(charset)
}

/// Like [`decode`], for bytes with a [`declared_charset`]. UTF-8 is recognized whatever the
/// declaration, because cron and HTTP libraries often declare their default.
pub fn decode_as(bytes: &[u8], charset: Option<Charset>) -> Cow<'_, str> {
    match charset {
        // ISO-2022-JP and much of UTF-16 consist of ASCII bytes.
        Some(charset) if bytes.is_ascii() || !is_utf8(bytes) => charset.decode(bytes).0,
        _ => decode(bytes),
    }
}

/// Returns `true` if `bytes` are not text, so that [`decode`] would corrupt them. UTF-8 never is.
pub fn is_binary(bytes: &[u8]) -> bool {
    if is_utf8(bytes) {
        return false;
    }
    match content_inspector::inspect(bytes) {
        // This only means that the first KiB has no NUL, like many small encrypted files. Neither
        // 8-bit text nor a terminal's output has the first few control characters.
        ContentType::UTF_8 => bytes.iter().any(|byte| *byte <= 6),
        // The Encoding Standard has no UTF-32, and would take its mark for that of UTF-16.
        ContentType::UTF_32LE | ContentType::UTF_32BE => true,
        content_type => content_type.is_binary(),
    }
}

fn is_utf8(bytes: &[u8]) -> bool {
    simdutf8::basic::from_utf8(bytes).is_ok()
}

/// Reads and decodes all of `input`, and converts its line endings to LF.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] as soon as there are more than `max_mib` MiB, and
/// [`ErrorKind::InvalidData`] if the input is binary or has a NUL.
pub fn read(input: impl Read, max_mib: u64) -> io::Result<String> {
    let max_bytes = max_mib << 20;
    let mut bytes = Vec::new();
    input.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let message = format!("it is larger than {max_mib} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    require_text(&bytes)?;
    let text = decode(&bytes);
    refuse_nul(&text)?;
    Ok(text.replace("\r\n", "\n"))
}

/// Fails with [`ErrorKind::InvalidData`] if a text has a NUL, which nobody types.
pub fn refuse_nul(text: &str) -> io::Result<()> {
    if text.contains('\0') {
        let message =
            "it has NUL bytes, as UTF-16 without a byte order mark does; save it as UTF-8";
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    Ok(())
}

fn require_text(bytes: &[u8]) -> io::Result<()> {
    if is_binary(bytes) {
        let message = "it is not text, or it is UTF-16 without a byte order mark";
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    Ok(())
}

/// Reads and decodes a stream line by line.
pub struct LineReader(BufReader<Box<dyn Read + Send>>);

impl LineReader {
    /// The size of the buffer in bytes, equal to the default capacity of a pipe on Linux.
    const BUFFER_BYTES: usize = 64 << 10;

    /// Waits for the start of `input`. Fails with [`ErrorKind::InvalidData`] if that is binary. The
    /// rest is not checked, so that one garbled line does not end the stream of a log file.
    pub fn new(input: impl Read + Send + 'static) -> io::Result<LineReader> {
        let mut input = BufReader::with_capacity(Self::BUFFER_BYTES, input);
        let start = input.fill_buf()?;
        require_text(start)?;

        // UTF-16 must be converted before it is split into lines. Other input bypasses the
        // converter, which would hold back a first line of less than three bytes.
        let input: Box<dyn Read + Send> = match Charset::for_bom(start) {
            Some(_) => Box::new(
                DecodeReaderBytesBuilder::new()
                    .utf8_passthru(true)
                    .build(input),
            ),
            None => Box::new(input),
        };
        Ok(Self(BufReader::with_capacity(Self::BUFFER_BYTES, input)))
    }

    /// Returns the next line without its LF or CRLF, or `None` at the end. Fails with
    /// [`ErrorKind::FileTooLarge`] as soon as the line has more than `max_bytes`.
    pub fn next_line(&mut self, max_bytes: usize) -> io::Result<Option<String>> {
        let mut bytes = Vec::new();
        let mut input = self.0.by_ref().take(max_bytes as u64 + 1);
        if input.read_until(b'\n', &mut bytes)? == 0 {
            return Ok(None);
        }

        let line = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        if line.len() > max_bytes {
            let message = format!("a line is longer than {max_bytes} bytes");
            return Err(io::Error::new(ErrorKind::FileTooLarge, message));
        }
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        Ok(Some(decode(line).into_owned()))
    }

    /// Returns `true` if the next line has arrived, so that reading it cannot block.
    pub fn has_line(&self) -> bool {
        self.0.buffer().contains(&b'\n')
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::Cursor;

    /// Returns `text` in each of the encodings in which Windows and editors save it.
    fn saved_forms(text: &str) -> [Vec<u8>; 5] {
        let marked = format!("\u{feff}{text}");
        [
            text.into(),
            marked.clone().into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            WINDOWS_1252.encode(text).0.into(),
        ]
    }

    fn lines(input: impl Read + Send + 'static) -> Vec<String> {
        let mut reader = LineReader::new(input).unwrap();
        std::iter::from_fn(|| reader.next_line(100).unwrap()).collect()
    }

    #[test]
    fn all_saved_forms_give_the_same_text() {
        for text in ["åäö", "5 €", "£5", "it’s “done” – São João"] {
            for bytes in saved_forms(text) {
                assert_eq!(decode(&bytes), text);
                assert!(!is_binary(&bytes), "{bytes:?}");
            }
        }
        for bytes in saved_forms("Büro\r\n\r\n5 €") {
            assert_eq!(read(&*bytes, 1).unwrap(), "Büro\n\n5 €");
            assert_eq!(lines(Cursor::new(bytes)), ["Büro", "", "5 €"]);
        }
    }

    #[test]
    fn invalid_byte_spares_the_rest_of_utf8() {
        let log = ["\u{feff}磁盘 ✗ M".as_bytes(), b"\xfcller"].concat();
        assert_eq!(decode(&log), "磁盘 ✗ Müller");
        assert_eq!(lines(Cursor::new(log)), ["磁盘 ✗ Müller"]);
        assert!(matches!(decode("Tür".as_bytes()), Cow::Borrowed(_)));
    }

    #[test]
    fn random_bytes_are_binary_but_terminal_output_is_not() {
        assert!(is_binary(b"\xff\xfe\0\0u\0\0\0"));
        assert!(is_binary(b"\x8c\x0d\x04\x09\x03\xf2"));
        assert!(!is_binary(b"M\xfcller \x1b[1m50%\x08\x07\r\n\x1a"));
    }

    #[test]
    fn declared_charset_applies_unless_the_text_is_utf8() {
        let cyrillic = declared_charset("windows-1251");
        assert_eq!(decode_as(b"\xc4\xe0", cyrillic), "Да");
        assert_eq!(decode_as("Да".as_bytes(), cyrillic), "Да");
        assert_eq!(decode_as(b"\x14\x04", declared_charset("utf-16")), "Д");
    }

    #[test]
    fn lines_are_reassembled_across_reads() {
        let mut input: Box<dyn Read + Send> = Box::new(io::empty());
        for byte in "grüße\r\nb\r\rc\n".as_bytes().chunks(1) {
            input = Box::new(input.chain(byte));
        }
        assert_eq!(lines(input), ["grüße", "b\r\rc"]);
    }

    #[test]
    fn endless_and_binary_input_is_refused() {
        let kind = |result: io::Result<String>| result.unwrap_err().kind();
        assert_eq!(kind(read(io::repeat(b'x'), 1)), ErrorKind::FileTooLarge);
        assert_eq!(kind(read(&b"\x1f\x8b\0"[..], 1)), ErrorKind::InvalidData);
        let unmarked = read(&b"a\0=\0"[..], 1).unwrap_err();
        assert!(unmarked.to_string().contains("UTF-16"));
        let mut endless = LineReader::new(io::repeat(b'x')).unwrap();
        let error = endless.next_line(100).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }
}
