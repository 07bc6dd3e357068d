//! Sanitizes untrusted text for the terminal and measures its width.
//!
//! Control characters become visible escapes, invisible characters are dropped, and combining marks
//! are limited per character. Every remaining character is 1 or 2 columns wide, except that a
//! combining mark shares the cell of the base character before it.
//!
//! Like a terminal, this module counts columns per character rather than per grapheme cluster, so
//! emoji sequences are split into their parts. It runs for every row drawn, so ASCII has a fast
//! path.

use hubbub_shared::encoding::escape::{escape_char, is_printable_ascii, needs_escape};
use std::borrow::Cow;
use unicode_width::UnicodeWidthChar;

/// Maximum number of combining marks per character; the rest are dropped. Vietnamese and Hebrew
/// need two or three.
pub(crate) const MAX_MARKS: usize = 4;

/// Maximum size of one cell: a character and its marks, at 4 bytes each.
#[cfg(test)]
pub(crate) const MAX_CELL_BYTES: usize = 4 * (1 + MAX_MARKS);

/// The character that ends truncated text.
const ELLIPSIS: char = '…';

/// The reason why a character must be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unprintable {
    /// A line break. For CRLF, only the line feed is reported.
    LineBreak,
    Tab,
    /// A control or bidirectional formatting character, or one whose width varies between
    /// terminals.
    Control,
    /// An invisible character, or a combining mark that has no base character or exceeds
    /// [`MAX_MARKS`].
    Hidden,
}

/// The role of a character in a terminal cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CharClass {
    /// A character with this width in columns.
    Visible(u16),
    /// A combining mark, which has no width of its own.
    Mark,
    /// The zero-width joiner or non-joiner (ZWJ, ZWNJ), which controls how letters connect in some
    /// scripts.
    Joiner,
    Unprintable(Unprintable),
}

fn classify(ch: char) -> CharClass {
    match ch {
        ' '..='~' => CharClass::Visible(1),
        '\n' => CharClass::Unprintable(Unprintable::LineBreak),
        '\t' => CharClass::Unprintable(Unprintable::Tab),
        '\u{200c}' | '\u{200d}' => CharClass::Joiner,
        c if needs_escape(c) || is_format(c) || is_noncharacter(c) => {
            CharClass::Unprintable(Unprintable::Control)
        }
        c if is_ignorable(c) => CharClass::Unprintable(Unprintable::Hidden),
        c => match c.width() {
            Some(0) => CharClass::Mark,
            Some(width @ 1..=2) => CharClass::Visible(width as u16),
            _ => CharClass::Unprintable(Unprintable::Control),
        },
    }
}

/// Returns `true` for the Unicode format characters that are not default-ignorable: prepended
/// number signs, annotation marks and hieroglyph controls. Terminals disagree on their width.
fn is_format(ch: char) -> bool {
    matches!(ch,
        '\u{600}'..='\u{605}' | '\u{6dd}' | '\u{70f}' | '\u{890}'..='\u{891}' | '\u{8e2}'
        | '\u{fff9}'..='\u{fffb}' | '\u{110bd}' | '\u{110cd}' | '\u{13430}'..='\u{1343f}')
}

/// Returns `true` for Unicode noncharacters.
fn is_noncharacter(ch: char) -> bool {
    matches!(ch, '\u{fdd0}'..='\u{fdef}') || u32::from(ch) & 0xfffe == 0xfffe
}

/// Returns `true` for Unicode's default-ignorable code points, except those that [`classify`]
/// handles separately. They have no glyph, and terminals disagree on whether some of them (the
/// Hangul fillers) are 0, 1 or 2 columns wide.
fn is_ignorable(ch: char) -> bool {
    matches!(ch,
        '\u{ad}' | '\u{34f}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
        | '\u{180b}'..='\u{180f}' | '\u{200b}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fff8}'
        | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

/// Makes `text` safe to display. Idempotent.
///
/// Line breaks are preserved, tabs become four spaces, control characters are escaped and invisible
/// characters are dropped.
pub(crate) fn sanitize(text: &str) -> Cow<'_, str> {
    if is_ascii_lines(text) {
        return Cow::Borrowed(text);
    }
    replace_unprintable(text, true, push_replacement)
}

/// Like [`sanitize`], but replaces line breaks with `⏎`.
pub(crate) fn sanitize_line(text: &str) -> Cow<'_, str> {
    if is_printable_ascii(text.as_bytes()) {
        return Cow::Borrowed(text);
    }
    replace_unprintable(text, false, push_replacement)
}

fn push_replacement(ch: char, reason: Unprintable, out: &mut String) {
    match reason {
        Unprintable::LineBreak => out.push('⏎'),
        Unprintable::Tab => out.push_str("    "),
        Unprintable::Control => out.push_str(&escape_char(ch)),
        Unprintable::Hidden => {}
    }
}

/// Like [`sanitize_line`], but calls `replace` to append the substitute for each unprintable
/// character.
pub(crate) fn sanitize_with(
    text: &str,
    replace: impl FnMut(char, Unprintable, &mut String),
) -> Cow<'_, str> {
    replace_unprintable(text, false, replace)
}

fn replace_unprintable(
    text: &str,
    keep_breaks: bool,
    mut replace: impl FnMut(char, Unprintable, &mut String),
) -> Cow<'_, str> {
    let mut out: Option<String> = None;
    // The current base character and its number of marks. Both describe the output rather than the
    // input, so that sanitizing the output again changes nothing.
    let mut base: Option<char> = None;
    let mut marks = 0;
    let mut chars = text.char_indices().peekable();
    while let Some((pos, ch)) = chars.next() {
        let reason = match classify(ch) {
            CharClass::Visible(_) => {
                (base, marks) = (Some(ch), 0);
                None
            }
            CharClass::Unprintable(Unprintable::LineBreak) => {
                (base, marks) = (None, 0);
                (!keep_breaks).then_some(Unprintable::LineBreak)
            }
            CharClass::Unprintable(reason) => Some(reason),
            CharClass::Mark | CharClass::Joiner if base.is_none() || marks == MAX_MARKS => {
                Some(Unprintable::Hidden)
            }
            CharClass::Joiner
                if !base.is_some_and(is_letter)
                    || !chars.peek().is_some_and(|n| is_letter(n.1)) =>
            {
                Some(Unprintable::Hidden)
            }
            CharClass::Mark | CharClass::Joiner => {
                marks += 1;
                None
            }
        };

        let Some(reason) = reason else {
            if let Some(out) = &mut out {
                out.push(ch);
            }
            continue;
        };

        let out = out.get_or_insert_with(|| {
            let mut out = String::with_capacity(text.len() + 16);
            out.push_str(&text[..pos]);
            out
        });
        if ch == '\r' && chars.peek().is_some_and(|n| n.1 == '\n') {
            continue;
        }
        let old_len = out.len();
        replace(ch, reason, out);
        if let Some(last) = out[old_len..].chars().next_back() {
            (base, marks) = (Some(last), 0);
        }
    }
    out.map_or(Cow::Borrowed(text), Cow::Owned)
}

/// Returns `true` if `ch` is a single-width letter, which ZWJ and ZWNJ may join, as in Persian or
/// Hindi.
fn is_letter(ch: char) -> bool {
    ch.is_alphabetic() && classify(ch) == CharClass::Visible(1)
}

/// Returns `true` if `text` has only printable ASCII and line feeds. The loop has no early exit, so
/// that the compiler can vectorize it.
fn is_ascii_lines(text: &str) -> bool {
    text.bytes().fold(true, |plain, b| {
        plain & ((0x20..0x7f).contains(&b) | (b == b'\n'))
    })
}

/// Returns the width of a sanitized character.
fn char_width(ch: char) -> u16 {
    match ch {
        ' '..='~' => 1,
        c => c.width().map_or(0, |width| width.min(2) as u16),
    }
}

/// Iterates over the terminal cells of sanitized `text`. Each item is a visible character with its
/// combining marks, paired with its width of 1 or 2 columns.
///
/// A line feed is a separate item of width 0. Unsanitized text does not cause a panic, but its
/// widths may differ from the terminal's.
pub(crate) fn cells(text: &str) -> Cells<'_> {
    Cells { rest: text }
}

/// The iterator returned by [`cells`].
#[derive(Debug, Clone)]
pub(crate) struct Cells<'a> {
    rest: &'a str,
}

impl<'a> Iterator for Cells<'a> {
    type Item = (&'a str, u16);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // Fast path: an ASCII character has no combining marks if the next character is ASCII too.
        let (len, width) = match *self.rest.as_bytes() {
            [] => return None,
            [b'\n', ..] => (1, 0),
            [first, second, ..] if first < 0x80 && second < 0x80 => (1, u16::from(first >= 0x20)),
            _ => first_cell(self.rest),
        };
        let (cell, rest) = self.rest.split_at(len);
        self.rest = rest;
        Some((cell, width))
    }
}

/// Returns the byte length and width of the first cell, which must not be a line break.
fn first_cell(text: &str) -> (usize, u16) {
    let mut chars = text.char_indices();
    let width = chars.next().map_or(0, |(_, ch)| char_width(ch));
    let end = chars.find(|(_, ch)| *ch == '\n' || char_width(*ch) > 0);
    (end.map_or(text.len(), |(pos, _)| pos), width)
}

/// Returns the width of sanitized `text` in columns.
pub(crate) fn width(text: &str) -> usize {
    if is_printable_ascii(text.as_bytes()) {
        return text.len();
    }
    cells(text).map(|(_, width)| usize::from(width)).sum()
}

/// Truncates sanitized `text` to `width` columns, ending it with `…` if anything was removed.
pub(crate) fn truncate(text: &str, width: usize) -> Cow<'_, str> {
    if width == 0 {
        return Cow::Borrowed("");
    }
    let mut pos = 0;
    let mut used = 0;
    // The offset at which the ellipsis would be inserted.
    let mut ellipsis_at = 0;
    for (cell, columns) in cells(text) {
        used += usize::from(columns);
        if used > width {
            let mut out = String::with_capacity(ellipsis_at + ELLIPSIS.len_utf8());
            out.push_str(&text[..ellipsis_at]);
            out.push(ELLIPSIS);
            return Cow::Owned(out);
        }
        pos += cell.len();
        if used < width {
            ellipsis_at = pos;
        }
    }
    Cow::Borrowed(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use unicode_width::UnicodeWidthStr;

    #[test]
    fn printable_text_is_borrowed_unchanged() {
        for text in [
            "",
            "plain",
            "two\nlines",
            "grüße\n日本",
            "e\u{301}",
            "⠀ braille",
        ] {
            assert!(
                matches!(sanitize(text), Cow::Borrowed(same) if same == text),
                "{text}"
            );
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(sanitize("a\x1b[2Jb\u{7f}\u{9b}"), "a\\x1b[2Jb\\x7f\\u{9b}");
        assert_eq!(
            sanitize("\u{202e}evil\u{2066}\u{2028}"),
            "\\u{202e}evil\\u{2066}\\u{2028}"
        );
        assert_eq!(
            sanitize("one\ntwo\r\nthree\rfour\tfive"),
            "one\ntwo\nthree\\x0dfour    five"
        );
        assert_eq!(sanitize_line("one\ntwo\r\nthree"), "one⏎two⏎three");
        assert_eq!(sanitize("\u{fff9}a\u{600}"), "\\u{fff9}a\\u{600}");
    }

    #[test]
    fn combining_marks_need_base_and_are_limited() {
        assert_eq!(sanitize("e\u{301}"), "e\u{301}");
        assert_eq!(
            sanitize(&format!("e{}x", "\u{301}".repeat(1000))),
            format!("e{}x", "\u{301}".repeat(MAX_MARKS))
        );
        assert_eq!(sanitize("\u{301}\u{302}a\n\u{303}b"), "a\nb");
        // A decomposed Hangul syllable: the vowel and the final consonant share the cell of the
        // wide initial consonant.
        assert_eq!(
            cells("\u{1112}\u{1161}\u{11ab}").collect::<Vec<_>>(),
            [("\u{1112}\u{1161}\u{11ab}", 2)]
        );
        assert_eq!(
            sanitize("\u{1112}\u{1161}\u{11ab}"),
            "\u{1112}\u{1161}\u{11ab}"
        );
    }

    #[test]
    fn invisible_characters_are_dropped() {
        assert_eq!(
            sanitize("a\u{200b}b\u{2060}c\u{feff}d\u{ad}e\u{34f}f"),
            "abcdef"
        );
        assert_eq!(
            sanitize("tag\u{e0001}\u{e0041}s \u{3164}\u{115f}\u{1160}\u{ffa0}!"),
            "tags !"
        );
        assert_eq!(sanitize("\u{180e}\u{e0100}\u{fe00}\u{1d173}"), "");
    }

    #[test]
    fn emoji_sequences_are_split() {
        assert_eq!(sanitize("❤\u{fe0f}"), "❤");
        assert_eq!(sanitize("👨\u{200d}👩\u{200d}👧"), "👨👩👧");
        assert_eq!(cells("👍🏽").collect::<Vec<_>>(), [("👍", 2), ("🏽", 2)]);
        assert_eq!(
            cells("🇩🇪").map(|(_, width)| width).collect::<Vec<_>>(),
            [1, 1]
        );
    }

    #[test]
    fn joiners_are_preserved_only_between_letters() {
        assert_eq!(sanitize("می\u{200c}خواهم"), "می\u{200c}خواهم");
        assert_eq!(sanitize("क\u{94d}\u{200d}ष"), "क\u{94d}\u{200d}ष");
        assert_eq!(
            sanitize("a\u{200d} \u{200d}b日\u{200d}本\u{200c}"),
            "a b日本"
        );
    }

    #[test]
    fn every_cell_is_one_or_two_columns_wide() {
        // The omitted ranges are unassigned or for private use.
        for ch in ('\0'..'\u{34000}').chain('\u{dffff}'..'\u{f0010}') {
            for text in [format!("{ch}"), format!("x{ch}")] {
                let sanitized = sanitize(&text);
                for (cell, width) in cells(&sanitized).filter(|(cell, _)| *cell != "\n") {
                    assert!(
                        (1..=2).contains(&width),
                        "{ch:?} is {width} wide in {sanitized:?}"
                    );
                    assert!(cell.len() <= MAX_CELL_BYTES);
                    // Must agree with ratatui, which measures each cell as a whole string.
                    assert_eq!(cell.width(), usize::from(width), "{ch:?} in {sanitized:?}");
                }
            }
        }
    }

    #[test]
    fn truncated_text_ends_with_ellipsis() {
        assert_eq!(truncate("hello", 5), "hello");
        assert_eq!(truncate("hello", 4), "hel…");
        assert_eq!(truncate("hello", 1), "…");
        assert_eq!(truncate("hello", 0), "");
        assert_eq!(truncate("日本語", 5), "日本…");
        assert_eq!(truncate("日本語", 4), "日…");
        assert_eq!(truncate("日", 1), "…");
        assert_eq!(truncate("e\u{301}e\u{301}", 1), "…");
        assert_eq!(truncate("e\u{301}e\u{301}e", 2), "e\u{301}…");
        assert_eq!(truncate("", 3), "");
    }

    /// Generates strings that consist mostly of characters with special handling.
    fn tricky_text() -> impl Strategy<Value = String> {
        let special = "a x\n\r\t\x1b\u{301}\u{200d}\u{200c}\u{fe0f}日👍🏽🇩ي\u{94d}क\
                       \u{1112}\u{1161}\u{202e}\u{200b}\u{e0041}⏎";
        let ch = prop_oneof![
            proptest::sample::select(special.chars().collect::<Vec<_>>()),
            any::<char>(),
        ];
        prop_oneof![
            any::<String>(),
            proptest::collection::vec(ch, 0..40).prop_map(String::from_iter)
        ]
    }

    proptest! {
        #[test]
        fn sanitizing_is_idempotent(text in tricky_text()) {
            let once = sanitize(&text);
            prop_assert_eq!(sanitize(&once), once.clone());
            let line = sanitize_line(&text);
            prop_assert_eq!(sanitize_line(&line), line.clone());
            prop_assert_eq!(sanitize(&line), line.clone());
            prop_assert!(!line.contains('\n'));
        }

        #[test]
        fn sanitized_text_has_no_control_characters(text in tricky_text()) {
            let sanitized = sanitize(&text);
            prop_assert!(
                sanitized.chars().all(|c| c == '\n' || !needs_escape(c) && !c.is_control())
            );
            let joined: String = cells(&sanitized).map(|(cell, _)| cell).collect();
            prop_assert_eq!(joined, sanitized.as_ref());
            let mut sum = 0;
            for (cell, width) in cells(&sanitized) {
                prop_assert!(
                    cell == "\n" && width == 0 || (1..=2).contains(&width),
                    "{cell:?} {width}"
                );
                prop_assert!(cell.len() <= MAX_CELL_BYTES);
                prop_assert_eq!(usize::from(width), if cell == "\n" { 0 } else { cell.width() });
                sum += usize::from(width);
            }
            prop_assert_eq!(sum, width(&sanitized));
        }

        #[test]
        fn truncated_text_never_exceeds_width(text in tricky_text(), max_width in 0..30usize) {
            let sanitized = sanitize(&text);
            let truncated = truncate(&sanitized, max_width);
            prop_assert!(width(&truncated) <= max_width);
            if width(&sanitized) <= max_width && max_width > 0 {
                prop_assert_eq!(&truncated, &sanitized);
            } else if max_width > 0 {
                prop_assert!(truncated.ends_with(ELLIPSIS));
            }
        }

        #[test]
        fn unsanitized_text_does_not_panic(text in any::<String>(), max_width in 0..30usize) {
            prop_assert_eq!(cells(&text).map(|(cell, _)| cell).collect::<String>(), text.clone());
            let _ = (width(&text), truncate(&text, max_width));
        }
    }
}
