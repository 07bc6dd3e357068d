//! The last lines of a command's output, in bounded memory.

use hubbub_shared::clock;
use hubbub_shared::encoding::{lossy, terminal};
use std::time::Instant;

/// How many lines a result shows.
const MAX_SHOWN_LINES: usize = 20;
/// The size of those lines, which leaves room in the 4 KiB that push services carry.
const MAX_SHOWN_BYTES: usize = 3000;
/// How many lines are kept. Some are blank, and a program may redraw several.
const MAX_KEPT_LINES: usize = 100;
/// How much of the end of a line is kept, in bytes. That has the last state of a progress bar.
const MAX_LINE_BYTES: usize = 2 << 10;
/// The size at which the rest is discarded. Doing so rarely keeps a fast command fast.
const MAX_BUFFER_BYTES: usize = 384 << 10;

/// The end of one stream.
#[derive(Default)]
pub(super) struct Tail {
    bytes: Vec<u8>,
    written_at: Option<Instant>,
}

impl Tail {
    pub(super) fn push(&mut self, chunk: &[u8]) {
        self.written_at = Some(clock::now());
        match memchr::memchr(b'\n', chunk) {
            None => self.bytes.extend_from_slice(end_of_line(chunk)),
            Some(_) => self.bytes.extend_from_slice(chunk),
        }
        if self.bytes.len() > MAX_BUFFER_BYTES {
            let kept = self.kept();
            self.bytes.clear();
            self.bytes.extend_from_slice(&kept);
        }
    }

    /// Returns the ends of the last lines.
    fn kept(&self) -> Vec<u8> {
        let mut lines = Vec::with_capacity(MAX_KEPT_LINES);
        let mut end = self.bytes.len();
        let starts = memchr::memrchr_iter(b'\n', &self.bytes).map(|line_feed| line_feed + 1);
        for start in starts.chain([0]).take(MAX_KEPT_LINES) {
            lines.push(end_of_line(&self.bytes[start..end]));
            end = start;
        }
        lines.reverse();
        lines.concat()
    }

    /// Returns the last lines that are not blank, as a terminal shows them.
    fn lines(&self) -> Vec<String> {
        let kept = self.kept();
        // What follows a dump's or an archive's last NUL on its line is no text either.
        let text = match memchr::memrchr(0, &kept) {
            Some(nul) => {
                let line_feed = memchr::memchr(b'\n', &kept[nul..]);
                let rest = line_feed.map_or(&[][..], |offset| &kept[nul + offset..]);
                format!("(binary output){}", lossy::decode(rest))
            }
            None => lossy::decode(&kept).into_owned(),
        };
        let shown = terminal::render(&text);
        let lines = shown.lines().map(str::trim_end);
        Vec::from_iter(lines.filter(|line| !line.is_empty()).map(str::to_owned))
    }
}

/// Returns at most [`MAX_LINE_BYTES`] of `line`, from the start of a character of UTF-8.
fn end_of_line(line: &[u8]) -> &[u8] {
    if line.len() <= MAX_LINE_BYTES {
        return line;
    }
    let end = &line[line.len() - MAX_LINE_BYTES..];
    let is_continuation = |byte: &&u8| **byte & 0xc0 == 0x80;
    &end[end.iter().take(3).take_while(is_continuation).count()..]
}

/// Returns the last lines of all streams, ending with the stream that was written last. Each has its
/// share, so that much output does not displace an error.
pub(super) fn last_lines(mut tails: Vec<Tail>) -> String {
    tails.retain(|tail| tail.written_at.is_some());
    tails.sort_by_key(|tail| tail.written_at);

    let mut shown = Vec::new();
    for tail in &tails {
        let lines = tail.lines();
        let first = lines.len().saturating_sub(MAX_SHOWN_LINES / tails.len());
        let text = lines[first..].join("\n");
        let surplus = text.len().saturating_sub(MAX_SHOWN_BYTES / tails.len());
        match text.ceil_char_boundary(surplus) {
            0 => shown.push(text),
            start => shown.push(format!("…{}", &text[start..])),
        }
    }
    shown.retain(|text| !text.is_empty());
    shown.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(output: &[u8]) -> Tail {
        let mut tail = Tail::default();
        for chunk in output.chunks(4099) {
            tail.push(chunk);
            assert!(tail.bytes.len() <= MAX_BUFFER_BYTES);
        }
        tail
    }

    #[test]
    fn long_progress_bar_displaces_no_line() {
        let bar = "\r\x1b[32m██ 99%\x1b[0m".repeat(200_000);
        let output = format!("score=0.2\n\n{bar}\r██ 100%\nout of memory");
        let shown = last_lines(vec![tail(output.as_bytes())]);
        assert_eq!(shown, "score=0.2\n██ 100%\nout of memory");
    }

    #[test]
    fn much_output_displaces_no_error() {
        let output = format!("{}\n", "é".repeat(5000)).repeat(200);
        let shown = last_lines(vec![tail(b"disk full\n"), tail(output.as_bytes())]);
        assert!(shown.starts_with("disk full\n…éé"), "{shown}");
        assert!(shown.len() <= MAX_SHOWN_BYTES);
    }

    #[test]
    fn binary_output_is_left_out() {
        let shown = last_lines(vec![tail(b"a\n\x1f\x8b\0secret\ntar: error\n")]);
        assert_eq!(shown, "(binary output)\ntar: error");
    }
}
