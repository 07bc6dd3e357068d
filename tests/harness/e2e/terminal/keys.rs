//! Encodes keyboard and mouse input like xterm.

/// Keys that xterm sends as `ESC [ letter`.
const CURSOR_KEYS: &[(&str, char)] = &[
    ("up", 'A'),
    ("down", 'B'),
    ("right", 'C'),
    ("left", 'D'),
    ("end", 'F'),
    ("home", 'H'),
];
/// Keys that xterm sends as `ESC O letter`, and with a modifier as `ESC [ 1 ; modifier letter`.
const SS3_KEYS: &[(&str, char)] = &[("f1", 'P'), ("f2", 'Q'), ("f3", 'R'), ("f4", 'S')];
/// Keys that xterm sends as `ESC [ number ~`.
const TILDE_KEYS: &[(&str, u8)] = &[
    ("insert", 2),
    ("delete", 3),
    ("page-up", 5),
    ("page-down", 6),
    ("f5", 15),
    ("f6", 17),
    ("f7", 18),
    ("f8", 19),
    ("f9", 20),
    ("f10", 21),
    ("f11", 23),
    ("f12", 24),
];
const SINGLE_BYTE_KEYS: &[(&str, char)] = &[
    ("enter", '\r'),
    ("tab", '\t'),
    ("backspace", '\u{7f}'),
    ("escape", '\u{1b}'),
    ("space", ' '),
];

/// Encodes a key, given as a name from the tables above or a single character, with optional
/// `ctrl-`, `alt-` and `shift-` prefixes.
///
/// Returns `None` if the key is unknown or has no distinct encoding. For example, `ctrl-enter` is
/// indistinguishable from `enter`.
pub(super) fn encode(key: &str) -> Option<String> {
    let mut name = key;
    let mut shift = false;
    let mut alt = false;
    let mut ctrl = false;
    loop {
        let (flag, rest) = match name.split_once('-') {
            Some(("shift", rest)) => (&mut shift, rest),
            Some(("alt", rest)) => (&mut alt, rest),
            Some(("ctrl", rest)) => (&mut ctrl, rest),
            _ => break,
        };
        if std::mem::replace(flag, true) {
            return None;
        }
        name = rest;
    }

    let modifier = 1 + u8::from(shift) + 2 * u8::from(alt) + 4 * u8::from(ctrl);
    if let Some(letter) = find(CURSOR_KEYS, name) {
        return Some(match modifier {
            1 => format!("\x1b[{letter}"),
            _ => format!("\x1b[1;{modifier}{letter}"),
        });
    }
    if let Some(letter) = find(SS3_KEYS, name) {
        return Some(match modifier {
            1 => format!("\x1bO{letter}"),
            _ => format!("\x1b[1;{modifier}{letter}"),
        });
    }
    if let Some(number) = find(TILDE_KEYS, name) {
        return Some(match modifier {
            1 => format!("\x1b[{number}~"),
            _ => format!("\x1b[{number};{modifier}~"),
        });
    }
    if name == "tab" && shift && !alt && !ctrl {
        return Some("\x1b[Z".into());
    }

    let plain = match find(SINGLE_BYTE_KEYS, name) {
        Some(_) if shift || (ctrl && name != "space") => return None,
        Some(_) if ctrl => '\0',
        Some(byte) => byte,
        None => encode_character(name, shift, ctrl)?,
    };
    Some(if alt {
        format!("\x1b{plain}")
    } else {
        plain.to_string()
    })
}

fn encode_character(name: &str, shift: bool, ctrl: bool) -> Option<char> {
    let mut characters = name.chars();
    let (Some(character), None) = (characters.next(), characters.next()) else {
        return None;
    };
    match (ctrl, shift) {
        (false, false) => Some(character),
        (false, true) => character
            .is_lowercase()
            .then(|| character.to_uppercase().next())
            .flatten(),
        // Ctrl subtracts 64 from the code of an uppercase letter or one of @[\]^_.
        (true, false) => {
            let upper = character.to_ascii_uppercase();
            ('@'..='_')
                .contains(&upper)
                .then(|| char::from(upper as u8 & 0x1f))
        }
        (true, true) => None,
    }
}

fn find<T: Copy>(table: &[(&str, T)], name: &str) -> Option<T> {
    table
        .iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| *value)
}

/// A mouse button in an SGR report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Button {
    Left,
    WheelUp,
    WheelDown,
}

/// Encodes an SGR mouse report. `row` and `column` are zero-based.
pub(super) fn mouse(button: Button, pressed: bool, row: u16, column: u16) -> String {
    let number = match button {
        Button::Left => 0,
        Button::WheelUp => 64,
        Button::WheelDown => 65,
    };
    let final_byte = if pressed { 'M' } else { 'm' };
    format!("\x1b[<{number};{};{}{final_byte}", column + 1, row + 1)
}

/// Encodes a bracketed paste.
pub(super) fn paste(text: &str) -> String {
    // Terminals send pasted line breaks as carriage returns.
    format!(
        "\x1b[200~{}\x1b[201~",
        text.replace("\r\n", "\r").replace('\n', "\r")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_encoded_like_xterm() {
        for (key, expected) in [
            ("a", "a"),
            ("A", "A"),
            ("shift-a", "A"),
            ("-", "-"),
            ("alt--", "\x1b-"),
            ("alt-1", "\x1b1"),
            ("alt-up", "\x1b[1;3A"),
            ("ctrl-k", "\x0b"),
            ("ctrl-c", "\x03"),
            ("ctrl-space", "\0"),
            ("ctrl-_", "\x1f"),
            ("ctrl-alt-k", "\x1b\x0b"),
            ("up", "\x1b[A"),
            ("shift-left", "\x1b[1;2D"),
            ("home", "\x1b[H"),
            ("f1", "\x1bOP"),
            ("shift-f1", "\x1b[1;2P"),
            ("f5", "\x1b[15~"),
            ("page-up", "\x1b[5~"),
            ("ctrl-page-down", "\x1b[6;5~"),
            ("delete", "\x1b[3~"),
            ("enter", "\r"),
            ("alt-enter", "\x1b\r"),
            ("tab", "\t"),
            ("shift-tab", "\x1b[Z"),
            ("backspace", "\u{7f}"),
            ("escape", "\x1b"),
            ("é", "é"),
        ] {
            assert_eq!(encode(key).as_deref(), Some(expected), "{key}");
        }
    }

    #[test]
    fn unknown_keys_are_rejected() {
        for key in [
            "",
            "ctrl-",
            "nonsense",
            "ctrl-enter",
            "shift-shift-a",
            "ctrl-1",
            "shift-enter",
        ] {
            assert_eq!(encode(key), None, "{key}");
        }
    }

    #[test]
    fn mouse_reports_and_pastes_are_encoded_like_xterm() {
        assert_eq!(mouse(Button::WheelUp, true, 0, 4), "\x1b[<64;5;1M");
        assert_eq!(mouse(Button::Left, false, 23, 99), "\x1b[<0;100;24m");
        assert_eq!(paste("a\r\nb\nc"), "\x1b[200~a\rb\rc\x1b[201~");
    }
}
