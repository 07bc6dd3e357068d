//! Word wrapping for sanitized text.
//!
//! Rows are returned as byte ranges, without copying. The running time is linear in the length of
//! the text.

use super::sanitize::{Cells, cells};
use hubbub_shared::encoding::escape::is_printable_ascii;
use std::ops::Range;

/// Maximum row width for the ASCII fast path. That path scans a full row's worth of bytes even if
/// the row ends earlier, so an unbounded width could make wrapping quadratic.
const MAX_FAST_PATH_WIDTH: usize = 1024;

/// Wraps sanitized `text` and returns the byte range of each row.
///
/// The first row is `first_width` columns wide and all later rows are `rest_width` columns wide. A
/// width of 0 is treated as 1. Spaces at a wrap point are dropped, while leading spaces of a line
/// are preserved as far as they fit. An empty line yields an empty row, so the result is never
/// empty. A two-column character overflows a row that is only one column wide.
pub(crate) fn wrap(text: &str, first_width: usize, rest_width: usize) -> Vec<Range<usize>> {
    rows(text, first_width, rest_width).collect()
}

/// Returns the number of rows that [`wrap`] would produce.
pub(crate) fn count_rows(text: &str, first_width: usize, rest_width: usize) -> usize {
    rows(text, first_width, rest_width).count()
}

/// Lazy version of [`wrap`].
pub(crate) fn rows(text: &str, first_width: usize, rest_width: usize) -> Rows<'_> {
    Rows {
        text,
        next_start: Some(0),
        width: first_width.max(1),
        rest_width: rest_width.max(1),
    }
}

/// The iterator returned by [`rows`].
#[derive(Debug, Clone)]
pub(crate) struct Rows<'a> {
    text: &'a str,
    /// The offset of the next row, or `None` after the last.
    next_start: Option<usize>,
    width: usize,
    rest_width: usize,
}

impl Iterator for Rows<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        let start = self.next_start?;
        let width = std::mem::replace(&mut self.width, self.rest_width);
        // Fast path: the remainder is ASCII and fits in one row.
        if self.text.len() - start <= width.min(MAX_FAST_PATH_WIDTH)
            && is_printable_ascii(&self.text.as_bytes()[start..])
        {
            self.next_start = None;
            return Some(start..self.text.len());
        }
        let (end, next) = break_ascii_row(self.text, start, width)
            .unwrap_or_else(|| break_row(self.text, start, width));
        self.next_start = next;
        Some(start..end)
    }
}

/// Fast path of [`break_row`] for a full row of printable ASCII, where each byte is one column.
fn break_ascii_row(text: &str, start: usize, width: usize) -> Option<(usize, Option<usize>)> {
    let bytes = &text.as_bytes()[start..];
    let (row, following) = bytes.split_at_checked(width.min(MAX_FAST_PATH_WIDTH + 1))?;
    let (&overflow, following) = following.split_first()?;
    // `overflow` is the first byte that does not fit. Use the general path if non-ASCII text
    // follows it, because that may be a combining mark.
    if width > MAX_FAST_PATH_WIDTH
        || !is_printable_ascii(row)
        || !is_printable_ascii(&[overflow])
        || following.first().is_some_and(|b| !b.is_ascii())
    {
        return None;
    }

    let words_end = |part: &[u8]| {
        part.iter()
            .rposition(|b| *b != b' ')
            .map(|pos| start + pos + 1)
    };
    let row_end = start + width;
    if overflow == b' ' {
        let next = skip_spaces(text, row_end + 1, cells(&text[row_end + 1..]));
        return Some((words_end(row).unwrap_or(row_end), next));
    }
    let word_break = memchr::memrchr(b' ', row)
        .and_then(|space| Some((words_end(&row[..space])?, start + space + 1)));
    let (end, next) = word_break.unwrap_or((row_end, row_end));
    Some((end, Some(next)))
}

/// Returns the end of the row that begins at `start`, and the start of the next row.
///
/// Each byte is scanned at most twice: a word that is moved to the next row starts that row, so it
/// cannot be moved again.
fn break_row(text: &str, start: usize, width: usize) -> (usize, Option<usize>) {
    let mut pos = start;
    let mut used = 0;
    // The end of the last complete word, and the start of the following word.
    let mut last_break: Option<(usize, usize)> = None;
    let mut word_end: Option<usize> = None;
    let mut rest = cells(&text[start..]);
    while let Some((cell, columns)) = rest.next() {
        let columns = usize::from(columns);
        let is_full = used + columns > width && pos > start;
        match cell {
            "\n" => return (pos, Some(pos + 1)),
            " " if is_full => return (word_end.unwrap_or(pos), skip_spaces(text, pos + 1, rest)),
            " " => {}
            _ => {
                if let Some(end) = word_end.filter(|end| *end < pos) {
                    last_break = Some((end, pos));
                }
                if is_full {
                    let (end, next) = last_break.unwrap_or((pos, pos));
                    return (end, Some(next));
                }
                word_end = Some(pos + cell.len());
            }
        }
        used += columns;
        pos += cell.len();
    }
    (pos, None)
}

/// Skips the spaces at a wrap point, and a line break that follows them. Returns the start of the
/// next row, if any.
fn skip_spaces(text: &str, mut pos: usize, rest: Cells<'_>) -> Option<usize> {
    for (cell, _) in rest {
        match cell {
            " " => pos += 1,
            "\n" => return Some(pos + 1),
            _ => return Some(pos),
        }
    }
    debug_assert_eq!(pos, text.len());
    None
}

#[cfg(test)]
mod tests {
    use super::super::sanitize::{sanitize, width};
    use super::*;
    use hubbub_shared::clock;
    use proptest::prelude::*;
    use std::time::Duration;

    fn wrapped(text: &str, first: usize, rest: usize) -> Vec<&str> {
        wrap(text, first, rest)
            .into_iter()
            .map(|row| &text[row])
            .collect()
    }

    #[test]
    fn wraps_at_word_boundaries() {
        assert_eq!(
            wrapped("the quick brown fox", 10, 10),
            ["the quick", "brown fox"]
        );
        assert_eq!(
            wrapped("the quick brown fox", 5, 11),
            ["the", "quick brown", "fox"]
        );
        assert_eq!(wrapped("aaa bbb", 7, 7), ["aaa bbb"]);
        assert_eq!(wrapped("aaa    bbb", 5, 5), ["aaa", "bbb"]);
        assert_eq!(wrapped("aaa bbb", 3, 3), ["aaa", "bbb"]);
    }

    #[test]
    fn line_breaks_are_preserved() {
        assert_eq!(wrapped("", 5, 5), [""]);
        assert_eq!(wrapped("a\n\nb\n", 5, 5), ["a", "", "b", ""]);
        assert_eq!(wrapped("\n", 5, 5), ["", ""]);
        assert_eq!(wrapped("aaaaa\nb", 5, 5), ["aaaaa", "b"]);
    }

    #[test]
    fn spaces_are_dropped_only_at_wrap_points() {
        assert_eq!(wrapped("  a\n    b", 9, 9), ["  a", "    b"]);
        assert_eq!(wrapped("        b", 5, 5), ["     ", "b"]);
        assert_eq!(wrapped("aaaaa     \nb", 5, 5), ["aaaaa", "b"]);
        assert_eq!(wrapped("aaaaa     ", 5, 5), ["aaaaa"]);
        assert_eq!(wrapped("aa  ", 5, 5), ["aa  "]);
    }

    #[test]
    fn overlong_word_is_split() {
        assert_eq!(wrapped("abcdefghijkl", 5, 4), ["abcde", "fghi", "jkl"]);
        assert_eq!(
            wrapped("ab abcdefghijkl m", 5, 5),
            ["ab", "abcde", "fghij", "kl m"]
        );
        assert_eq!(wrapped("  abcdefg", 5, 5), ["  abc", "defg"]);
        assert_eq!(wrap(&"x".repeat(10_000), 10, 80).len(), 126);
    }

    #[test]
    fn wide_characters_and_combining_marks_are_not_split() {
        assert_eq!(wrapped("日本語", 5, 5), ["日本", "語"]);
        assert_eq!(wrapped("日 本\na", 1, 1), ["日", "本", "a"]);
        assert_eq!(
            wrapped("e\u{301}e\u{301}e\u{301}", 2, 2),
            ["e\u{301}e\u{301}", "e\u{301}"]
        );
        assert_eq!(wrapped("ab", 0, 0), ["a", "b"]);
    }

    #[test]
    fn wrapping_takes_linear_time() {
        for text in [
            " ",
            "x",
            "\n",
            "日",
            "x ",
            "a 日",
            "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx ",
        ] {
            for (first, rest, length) in [
                (60, 80, 1 << 20),
                (1 << 20, 1, 1 << 17),
                (1, 1 << 20, 1 << 17),
            ] {
                let text = text.repeat(length / text.len());
                let start = clock::now();
                assert_ne!(count_rows(&text, first, rest), 0);
                // A quadratic algorithm would take hours.
                assert!(
                    clock::since(start) < Duration::from_secs(30),
                    "{:?}",
                    clock::since(start)
                );
            }
        }
    }

    fn tricky_text() -> impl Strategy<Value = String> {
        let piece = prop_oneof![
            "[a-z]{1,9}",
            " {1,4}",
            proptest::sample::select(vec![
                "\n",
                "日",
                "日本語",
                "e\u{301}",
                "👍🏽",
                " \u{301}",
                "\t"
            ])
            .prop_map(String::from),
            any::<String>(),
        ];
        proptest::collection::vec(piece, 0..20)
            .prop_map(|pieces| sanitize(&pieces.concat()).into_owned())
    }

    proptest! {
        #[test]
        fn rows_preserve_all_visible_text_in_order(
            text in tricky_text(),
            first in 1..20usize,
            rest in 1..20usize,
        ) {
            let rows = wrap(&text, first, rest);
            let visible = |text: &str| {
                cells(text)
                    .map(|(cell, _)| cell)
                    .filter(|cell| !matches!(*cell, " " | "\n"))
                    .collect::<Vec<_>>()
                    .concat()
            };
            let joined: String = rows.iter().map(|row| visible(&text[row.clone()])).collect();
            prop_assert_eq!(joined, visible(&text));
            for pair in rows.windows(2) {
                prop_assert!(pair[0].end <= pair[1].start);
                let gap = &text[pair[0].end..pair[1].start];
                prop_assert!(gap.chars().all(|c| matches!(c, ' ' | '\n')));
                prop_assert!(gap.matches('\n').count() <= 1);
            }
            prop_assert_eq!(rows.first().map(|row| row.start), Some(0));
            prop_assert!(rows.iter().all(|row| !text[row.clone()].contains('\n')));
            prop_assert!(rows.len() > text.matches('\n').count());
        }

        #[test]
        fn no_row_exceeds_its_width(
            text in tricky_text(),
            first in 1..20usize,
            rest in 1..20usize,
        ) {
            for (n, row) in wrap(&text, first, rest).into_iter().enumerate() {
                let max_width = if n == 0 { first } else { rest };
                let row = &text[row];
                prop_assert!(
                    width(row) <= max_width || max_width == 1 && cells(row).count() == 1,
                    "{row:?} in {max_width}"
                );
            }
        }

        #[test]
        fn ascii_fast_path_matches_general_path(
            text in prop_oneof![tricky_text(), "[a-c ]{0,60}"],
            start in 0..40usize,
            width in 1..20usize,
        ) {
            let start = text.floor_char_boundary(start);
            if let Some(row) = break_ascii_row(&text, start, width) {
                prop_assert_eq!(row, break_row(&text, start, width));
            }
        }

        #[test]
        fn rows_are_filled_greedily(text in "[a-c ]{0,60}", columns in 3..12usize) {
            for pair in wrap(&text, columns, columns).windows(2) {
                let word = text[pair[1].clone()].split(' ').next().map_or(0, str::len);
                let gap = pair[1].start - pair[0].end;
                prop_assert!(gap == 0 || pair[0].len() + gap + word > columns, "{:?}", pair);
            }
        }

        #[test]
        fn unsanitized_text_does_not_panic(
            text in any::<String>(),
            first in 0..9usize,
            rest in 0..9usize,
        ) {
            prop_assert_eq!(wrap(&text, first, rest).len(), count_rows(&text, first, rest));
        }
    }
}
