//! Handles the control sequences that `vt100` delegates to callbacks.
//!
//! Tracks the title, bell, clipboard and additional modes, and responds to queries like xterm.

use vt100::{Callbacks, Screen};

/// Terminal state outside the screen.
#[derive(Default)]
pub(super) struct Xterm {
    pub title: String,
    title_stack: Vec<String>,
    pub bells: usize,
    pub clipboard: Option<String>,
    pub focus_reporting: bool,
    /// The depth of the enhanced keyboard protocol's mode stack.
    pub keyboard_mode_depth: usize,
    pub in_synchronized_update: bool,
    /// The number of completed synchronized updates.
    pub completed_updates: u64,
    /// Responses to queries, not yet sent to the program.
    pub responses: Vec<u8>,
    /// Whether the terminal has dark text on a light background.
    light_background: bool,
}

impl Xterm {
    pub(super) fn new(light_background: bool) -> Xterm {
        Xterm {
            light_background,
            ..Xterm::default()
        }
    }

    fn respond(&mut self, text: &str) {
        self.responses.extend_from_slice(text.as_bytes());
    }

    fn set_mode(&mut self, mode: u16, on: bool) {
        match mode {
            1004 => self.focus_reporting = on,
            // Synchronized updates.
            2026 => {
                self.completed_updates += u64::from(self.in_synchronized_update && !on);
                self.in_synchronized_update = on;
            }
            _ => {}
        }
    }
}

impl Callbacks for Xterm {
    fn audible_bell(&mut self, _: &mut Screen) {
        self.bells += 1;
    }

    fn set_window_title(&mut self, _: &mut Screen, title: &[u8]) {
        self.title = String::from_utf8_lossy(title).into_owned();
    }

    fn copy_to_clipboard(&mut self, _: &mut Screen, _ty: &[u8], data: &[u8]) {
        self.clipboard = decode_base64(data);
    }

    fn unhandled_csi(
        &mut self,
        screen: &mut Screen,
        first: Option<u8>,
        second: Option<u8>,
        params: &[&[u16]],
        final_byte: char,
    ) {
        let param = params.first().and_then(|p| p.first()).copied().unwrap_or(0);
        match (first, second, final_byte) {
            // Device status reports: the cursor position (6) and the terminal's status (5).
            (None, None, 'n') if param == 6 => {
                let (row, column) = screen.cursor_position();
                self.respond(&format!("\x1b[{};{}R", row + 1, column + 1));
            }
            (None, None, 'n') if param == 5 => self.respond("\x1b[0n"),
            // Identify as a VT220 with color support.
            (None, None, 'c') => self.respond("\x1b[?62;22c"),
            (Some(b'>'), None, 'c') => self.respond("\x1b[>1;10;0c"),
            // DECRQM: only mode 2026 (synchronized updates) is reported as supported.
            (Some(b'?'), Some(b'$'), 'p') => {
                let status = if param == 2026 { 2 } else { 0 };
                self.respond(&format!("\x1b[?{param};{status}$y"));
            }
            (Some(b'?'), None, 'h' | 'l') => {
                // `vt100` passes on the whole sequence if any of its modes is unknown.
                for mode in params.iter().filter_map(|p| p.first()) {
                    self.set_mode(*mode, final_byte == 'h');
                }
            }
            // Push and pop a mode of the enhanced keyboard protocol.
            (Some(b'>'), None, 'u') => self.keyboard_mode_depth += 1,
            (Some(b'<'), None, 'u') => {
                self.keyboard_mode_depth = self
                    .keyboard_mode_depth
                    .saturating_sub(usize::from(param.max(1)));
            }
            // Save (22) and restore (23) the window title.
            (None, None, 't') if param == 22 => self.title_stack.push(self.title.clone()),
            (None, None, 't') if param == 23 => {
                if let Some(title) = self.title_stack.pop() {
                    self.title = title;
                }
            }
            _ => {}
        }
    }

    fn unhandled_osc(&mut self, _: &mut Screen, params: &[&[u8]]) {
        let dark = "rgb:1e1e/1e1e/1e1e";
        let bright = "rgb:f0f0/f0f0/f0f0";
        match params {
            // Queries for the foreground color (10) and the background color (11).
            [b"10", b"?"] => {
                let color = if self.light_background { dark } else { bright };
                self.respond(&format!("\x1b]10;{color}\x1b\\"));
            }
            [b"11", b"?"] => {
                let color = if self.light_background { bright } else { dark };
                self.respond(&format!("\x1b]11;{color}\x1b\\"));
            }
            _ => {}
        }
    }
}

/// Decodes Base64. Returns `None` if the input is invalid or the result is not UTF-8.
fn decode_base64(data: &[u8]) -> Option<String> {
    let mut bytes = Vec::new();
    let mut bits = 0u32;
    let mut bit_count = 0u32;
    for byte in data.iter().filter(|byte| **byte != b'=') {
        let value = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => return None,
        };
        bits = bits << 6 | u32::from(value);
        bit_count += 6;
        if bit_count >= 8 {
            bit_count -= 8;
            bytes.push((bits >> bit_count) as u8);
            bits &= (1 << bit_count) - 1;
        }
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::screen::dimension;

    fn emulate(bytes: &[u8]) -> Xterm {
        let mut parser =
            vt100::Parser::new_with_callbacks(dimension(24), dimension(80), 0, Xterm::default());
        parser.process(bytes);
        std::mem::take(parser.callbacks_mut())
    }

    #[test]
    fn responds_to_queries() {
        assert_eq!(emulate(b"\x1b[3;7H\x1b[6n").responses, b"\x1b[3;7R");
        assert_eq!(emulate(b"\x1b[c").responses, b"\x1b[?62;22c");
        assert_eq!(
            emulate(b"\x1b]11;?\x07").responses,
            b"\x1b]11;rgb:1e1e/1e1e/1e1e\x1b\\"
        );
        assert_eq!(
            emulate(b"\x1b]10;?\x1b\\").responses,
            b"\x1b]10;rgb:f0f0/f0f0/f0f0\x1b\\"
        );
        assert_eq!(emulate(b"\x1b[?2026$p").responses, b"\x1b[?2026;2$y");
    }

    #[test]
    fn tracks_title_bell_and_clipboard() {
        let xterm =
            emulate(b"\x1b]0;one\x07\x1b[22;0t\x1b]2;two\x07\x07\x1b]52;c;aGVsbG8gd8O2cmxk\x07");
        assert_eq!(xterm.title, "two");
        assert_eq!(xterm.bells, 1);
        assert_eq!(xterm.clipboard.as_deref(), Some("hello w\u{f6}rld"));
        assert_eq!(
            emulate(b"\x1b]0;one\x07\x1b[22;0t\x1b]2;two\x07\x1b[23;0t").title,
            "one"
        );
    }

    #[test]
    fn tracks_updates_and_modes() {
        let xterm = emulate(b"\x1b[?2026hx\x1b[?2026l\x1b[?2026hy\x1b[?2026l\x1b[?1004h\x1b[>1u");
        assert_eq!(
            (
                xterm.completed_updates,
                xterm.in_synchronized_update,
                xterm.focus_reporting,
                xterm.keyboard_mode_depth
            ),
            (2, false, true, 1)
        );
        let xterm = emulate(b"\x1b[?1004h\x1b[>1u\x1b[<1u\x1b[?1004l");
        assert_eq!(
            (xterm.focus_reporting, xterm.keyboard_mode_depth),
            (false, 0)
        );
    }
}
