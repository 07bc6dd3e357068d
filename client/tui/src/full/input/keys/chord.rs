//! Parses, formats and normalizes key chords such as `ctrl-k`, `alt-up` and `f1`.

use crossterm::event::{KeyCode, KeyModifiers};
use hubbub_shared::names::quote;

/// A key and its modifiers, in the form produced by [`normalize`].
pub(crate) type Chord = (KeyCode, KeyModifiers);

/// The highest function key number.
const MAX_FUNCTION_KEY: u8 = 24;

const MODIFIERS: &[(&str, KeyModifiers)] = &[
    ("ctrl", KeyModifiers::CONTROL),
    ("alt", KeyModifiers::ALT),
    ("shift", KeyModifiers::SHIFT),
];

/// Named keys. If a key has several names, the first is used for display.
const NAMES: &[(&str, KeyCode)] = &[
    ("enter", KeyCode::Enter),
    ("return", KeyCode::Enter),
    ("esc", KeyCode::Esc),
    ("escape", KeyCode::Esc),
    ("tab", KeyCode::Tab),
    ("space", KeyCode::Char(' ')),
    ("backspace", KeyCode::Backspace),
    ("delete", KeyCode::Delete),
    ("del", KeyCode::Delete),
    ("insert", KeyCode::Insert),
    ("up", KeyCode::Up),
    ("down", KeyCode::Down),
    ("left", KeyCode::Left),
    ("right", KeyCode::Right),
    ("home", KeyCode::Home),
    ("end", KeyCode::End),
    ("page-up", KeyCode::PageUp),
    ("pageup", KeyCode::PageUp),
    ("page-down", KeyCode::PageDown),
    ("pagedown", KeyCode::PageDown),
];

/// Maps the different events that terminals report for the same key to one chord.
pub(super) fn normalize(code: KeyCode, modifiers: KeyModifiers) -> Chord {
    let ctrl = modifiers.contains(KeyModifiers::CONTROL);
    match code {
        KeyCode::BackTab => (KeyCode::Tab, modifiers | KeyModifiers::SHIFT),
        KeyCode::Char(c) if ctrl => match c {
            // Terminals send the same byte for Ctrl-I and Tab, for Ctrl-M and Enter, and so on. In
            // addition, crossterm reports the bytes 0x1C to 0x1F as Ctrl-4 to Ctrl-7.
            'i' | 'I' => (KeyCode::Tab, modifiers - KeyModifiers::CONTROL),
            'm' | 'M' => (KeyCode::Enter, modifiers - KeyModifiers::CONTROL),
            '[' => (KeyCode::Esc, modifiers - KeyModifiers::CONTROL),
            '4' => (KeyCode::Char('\\'), modifiers - KeyModifiers::SHIFT),
            '5' => (KeyCode::Char(']'), modifiers - KeyModifiers::SHIFT),
            '6' => (KeyCode::Char('^'), modifiers - KeyModifiers::SHIFT),
            '7' | '/' => (KeyCode::Char('_'), modifiers - KeyModifiers::SHIFT),
            // With Ctrl, do not infer Shift from an uppercase letter, which may be due to Caps
            // Lock.
            c => match lower(c) {
                Some(lowercase) => (KeyCode::Char(lowercase), modifiers),
                None => normalize_non_uppercase(c, modifiers),
            },
        },
        KeyCode::Char(c) => match lower(c) {
            Some(lowercase) => (KeyCode::Char(lowercase), modifiers | KeyModifiers::SHIFT),
            None => normalize_non_uppercase(c, modifiers),
        },
        code => (code, modifiers),
    }
}

/// Normalizes any character other than an uppercase letter. Shift is kept for a lowercase letter.
/// It is dropped for a symbol such as `!`, where the character itself already shows the effect of
/// Shift.
fn normalize_non_uppercase(c: char, modifiers: KeyModifiers) -> Chord {
    match upper(c) {
        Some(_) => (KeyCode::Char(c), modifiers),
        None => (KeyCode::Char(c), modifiers - KeyModifiers::SHIFT),
    }
}

/// Returns the lowercase form of an uppercase letter, if the case mapping is one-to-one.
fn lower(c: char) -> Option<char> {
    let lowercase = single_char(c.to_lowercase())?;
    (lowercase != c && single_char(lowercase.to_uppercase()) == Some(c)).then_some(lowercase)
}

/// Returns the uppercase form of a lowercase letter, if the case mapping is one-to-one.
fn upper(c: char) -> Option<char> {
    let uppercase = single_char(c.to_uppercase())?;
    (uppercase != c && single_char(uppercase.to_lowercase()) == Some(c)).then_some(uppercase)
}

fn single_char(mut chars: impl Iterator<Item = char>) -> Option<char> {
    let first = chars.next()?;
    chars.next().is_none().then_some(first)
}

/// Parses a chord such as `ctrl-k`, `shift-tab`, `page-up` or `f1`. Case is ignored, except that a
/// lone uppercase letter implies `shift-`.
pub(crate) fn parse_key(text: &str) -> Result<Chord, String> {
    let invalid = || {
        format!(
            "invalid key {}: expected a key such as ctrl-k, alt-1, alt-up, shift-tab, shift-g, \
             page-up, f1, enter, esc or space",
            quote(text)
        )
    };

    let mut rest = text;
    let mut modifiers = KeyModifiers::NONE;
    while let Some((modifier, tail)) = strip_modifier(rest) {
        if modifiers.contains(modifier) {
            return Err(invalid());
        }
        modifiers |= modifier;
        rest = tail;
    }

    let mut named = NAMES.iter();
    if let Some((_, code)) = named.find(|(name, _)| name.eq_ignore_ascii_case(rest)) {
        return Ok(normalize(*code, modifiers));
    }
    if let Some(c) = single_char(rest.chars()) {
        if c.is_control() || c.is_whitespace() {
            return Err(invalid());
        }
        // With a modifier, case is ignored: `Ctrl-K` means `ctrl-k`.
        let c = if modifiers.is_empty() {
            c
        } else {
            lower(c).unwrap_or(c)
        };
        // Terminals never report `shift-1`; they send a layout-dependent symbol instead.
        if modifiers.contains(KeyModifiers::SHIFT) && upper(c).is_none() {
            return Err(format!(
                "invalid key {}: use the shifted character instead of shift-",
                quote(text)
            ));
        }
        return Ok(normalize(KeyCode::Char(c), modifiers));
    }

    let number = rest
        .strip_prefix(['f', 'F'])
        .filter(|digits| !digits.starts_with(['0', '+']));
    match number.and_then(|digits| digits.parse().ok()) {
        Some(number) if (1..=MAX_FUNCTION_KEY).contains(&number) => {
            Ok(normalize(KeyCode::F(number), modifiers))
        }
        _ => Err(invalid()),
    }
}

/// Splits `text` into a leading modifier, such as `ctrl-`, and the remainder. Returns `None` if
/// there is no modifier or nothing follows it.
fn strip_modifier(text: &str) -> Option<(KeyModifiers, &str)> {
    let (front, tail) = text.split_once('-').filter(|(_, tail)| !tail.is_empty())?;
    let mut modifiers = MODIFIERS.iter();
    let (_, modifier) = modifiers.find(|(name, _)| front.eq_ignore_ascii_case(name))?;
    Some((*modifier, tail))
}

/// Formats a chord in the syntax of [`parse_key`].
pub(crate) fn format_key((code, modifiers): Chord) -> String {
    let mut out = String::new();
    for (name, modifier) in MODIFIERS {
        if modifiers.contains(*modifier) {
            out.push_str(name);
            out.push('-');
        }
    }
    match (NAMES.iter().find(|(_, named)| *named == code), code) {
        (Some((name, _)), _) => out.push_str(name),
        (None, KeyCode::Char(c)) => out.push(c),
        (None, KeyCode::F(number)) => out.push_str(&format!("f{number}")),
        // Other key codes cannot be bound.
        (None, other) => out.push_str(&format!("{other:?}").to_ascii_lowercase()),
    }
    out
}

/// Formats a chord for display, such as `Ctrl-K`, `Page-Up` or `k`. [`parse_key`] also accepts this
/// form.
pub(crate) fn pretty_key(chord: Chord) -> String {
    let text = format_key(chord);
    if single_char(text.chars()).is_some() {
        return text;
    }
    let mut out = String::with_capacity(text.len());
    let mut at_word_start = true;
    for c in text.chars() {
        out.extend(if at_word_start { upper(c) } else { None }.or(Some(c)));
        at_word_start = c == '-';
    }
    out
}
