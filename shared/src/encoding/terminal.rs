//! Converts a program's output to the text that a terminal shows for it.

use std::borrow::Cow;
use vte::{Params, Parser, Perform};

/// The one-character form of `ESC [`.
const CSI: char = '\u{9b}';
/// The column up to which moving the cursor pads a line. It keeps a short text from growing large.
const MAX_PADDED_COLUMN: usize = 80;

/// Returns the text that remains of `output` on a terminal of unlimited size: without colors and
/// other escape sequences (ECMA-48), and with only the last state of each progress bar.
///
/// Unlike on a terminal, writing at the start of a line replaces all of it, clearing the screen
/// erases nothing, and a stray ESC does not swallow the text after it. Other control characters
/// remain, so the result must still be escaped.
pub fn render(output: &str) -> Cow<'_, str> {
    if memchr::memchr3(0x1b, b'\r', 0x08, output.as_bytes()).is_none() && !output.contains(CSI) {
        return output.into();
    }

    let mut screen = Screen {
        lines: vec![Vec::new()],
        row: 0,
        column: 0,
    };
    for (index, line) in output.replace(CSI, "\x1b[").split('\n').enumerate() {
        if index > 0 {
            screen.start_next_line();
        }
        for part in split_at_unfinished_string(line) {
            Parser::new().advance(&mut screen, part.as_bytes());
        }
    }
    let lines = Vec::from_iter(screen.lines.iter().map(String::from_iter));
    lines.join("\n").into()
}

/// Returns the parts of `line` around the start of a control string that has no terminator.
fn split_at_unfinished_string(line: &str) -> [&str; 2] {
    // Any ESC ends a string, so only the last one can start an unfinished one.
    let Some((before, sequence)) = line.rsplit_once('\x1b') else {
        return [line, ""];
    };
    match sequence.split_at_checked(1) {
        Some(("]", rest)) if !rest.contains('\x07') => [before, rest],
        Some(("P" | "X" | "^" | "_", rest)) => [before, rest],
        _ => [line, ""],
    }
}

/// Lines of text with a cursor, whose `row` is always one of them.
struct Screen {
    lines: Vec<Vec<char>>,
    row: usize,
    column: usize,
}

impl Screen {
    fn start_next_line(&mut self) {
        self.row += 1;
        self.column = 0;
        if self.row == self.lines.len() {
            self.lines.push(Vec::new());
        }
    }
}

impl Perform for Screen {
    fn print(&mut self, char: char) {
        let line = &mut self.lines[self.row];
        if self.column == 0 {
            line.clear();
        }
        self.column = self.column.min(line.len().max(MAX_PADDED_COLUMN));
        if line.len() <= self.column {
            line.resize(self.column + 1, ' ');
        }
        line[self.column] = char;
        self.column += 1;
    }

    fn execute(&mut self, control: u8) {
        match control {
            b'\r' => self.column = 0,
            0x08 => self.column = self.column.saturating_sub(1),
            // Shift out and shift in, which `tput sgr0` writes for some terminals.
            0x0e | 0x0f => {}
            _ => self.print(control.into()),
        }
    }

    fn csi_dispatch(&mut self, params: &Params, intermediates: &[u8], _: bool, action: char) {
        if !intermediates.is_empty() {
            return;
        }
        let parameter = params.iter().flatten().next().copied().unwrap_or(0);
        let count = usize::from(parameter.max(1));
        let last_row = self.lines.len() - 1;
        let line = &mut self.lines[self.row];
        match (action, parameter) {
            // Cursor up, down, forward, back, and to a column.
            ('A' | 'F', _) => self.row = self.row.saturating_sub(count),
            ('B' | 'E', _) => self.row = (self.row + count).min(last_row),
            ('C', _) => self.column = self.column.saturating_add(count),
            ('D', _) => self.column = self.column.saturating_sub(count),
            ('G', _) => self.column = count - 1,
            // Erase the rest of the line, the whole line, and the rest of the screen.
            ('K', 0) => line.truncate(self.column),
            ('K', 1) if self.column >= line.len() => line.clear(),
            ('K', 2) => line.clear(),
            ('J', 0) => {
                line.truncate(self.column);
                self.lines.truncate(self.row + 1);
            }
            _ => {}
        }
        if matches!(action, 'E' | 'F') {
            self.column = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::proptest;

    #[test]
    fn whole_sequences_are_removed() {
        for (output, shown) in [
            ("\x1b[1;38:5:9mü\x1b(B\x1b[m\x0f\x1b[K", "ü"),
            ("\x1b[?25l\x1b[2 q\x1b7a\x1b8\x1b=\x1bc", "a"),
            ("\x1b]0;tïtle\x07a\x1bP1$r\x1b\\b\x1b_G\x1b\\", "ab"),
            ("\x1b]8;;https://x\x1b\\label\x1b]8;;\x1b\\", "label"),
            ("\u{9b}31ma\tb [31m\x1b[3", "a\tb [31m"),
            ("a \x1b]disk full\nnow", "a disk full\nnow"),
            ("error\n\x1b[H\x1b[2J", "error\n"),
        ] {
            assert_eq!(render(output), shown, "{output:?}");
        }
    }

    #[test]
    fn only_the_last_state_of_a_progress_bar_remains() {
        for (output, shown) in [
            ("get\r\n 10%\r100%\r\x1b[0m\r\ndone\r", "get\n100%\ndone"),
            ("downloading\rdone\n\r\rnext", "done\nnext"),
            ("building 3/9\r\x1b[Kerror", "error"),
            ("1%\x1b[2K\x1b[1G2%\x1b[1K\r", ""),
            ("wait |\x08/\x08-\x08\x1b[Kok", "wait ok"),
            ("a 1%\nb 1%\n\x1b[2Aa 9%\nb 7%\n", "a 9%\nb 7%\n"),
            ("log\na\nb\n\x1b[2F\x1b[Jdone", "log\ndone"),
            ("\x1b[9A\x1b[9Ba\x1b[2Cb", "a  b"),
        ] {
            assert_eq!(render(output), shown, "{output:?}");
        }
    }

    proptest! {
        #[test]
        fn result_is_small_and_final(output in "(\x1b\\[[0-9]{0,5}[A-Km]|[\x1b\r\n\x08aü]){0,40}") {
            let shown = render(&output);
            assert!(shown.len() <= MAX_PADDED_COLUMN * output.len());
            assert_eq!(render(&shown), shown);
        }
    }
}
