//! The multi-line input editor, a wrapper around `ratatui-textarea` that adds history navigation.

use crate::full::text::sanitize::sanitize;
use crate::full::text::wrap::count_rows;
use ratatui::style::Style;
use ratatui_textarea::{CursorMove, TextArea, WrapMode};

/// Maximum size of a draft. The limit exists because the whole draft is rewrapped on every key
/// press. Larger messages can be sent with `hubbub pub`.
pub(crate) const MAX_DRAFT_BYTES: usize = 64 << 10;

/// The unsent text of a conversation.
#[derive(Debug)]
pub(crate) struct Draft {
    editor: TextArea<'static>,
    /// Set while the user browses the input history. Holds the index of the displayed line (0 is
    /// the newest) and the draft to restore afterward.
    browsing: Option<(usize, String)>,
}

impl Default for Draft {
    fn default() -> Self {
        Draft {
            editor: new_editor(Vec::new()),
            browsing: None,
        }
    }
}

fn new_editor(lines: Vec<String>) -> TextArea<'static> {
    let mut editor = TextArea::new(lines);
    editor.set_cursor_line_style(Style::default());
    editor.set_wrap_mode(WrapMode::WordOrGlyph);
    editor.set_max_histories(200);
    editor.move_cursor(CursorMove::Bottom);
    editor.move_cursor(CursorMove::End);
    editor
}

impl Draft {
    pub(crate) fn editor_mut(&mut self) -> &mut TextArea<'static> {
        &mut self.editor
    }

    pub(crate) fn text(&self) -> String {
        self.editor.lines().join("\n")
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.editor.is_empty()
    }

    pub(crate) fn lines(&self) -> &[String] {
        self.editor.lines()
    }

    /// Replaces the text and moves the cursor to its end.
    pub(crate) fn set(&mut self, text: &str) {
        self.editor = new_editor(text.split('\n').map(str::to_owned).collect());
    }

    /// Returns the text and clears the draft.
    pub(crate) fn take(&mut self) -> String {
        let text = self.text();
        *self = Draft::default();
        text
    }

    /// Inserts `text` at the cursor, stripping control characters. Returns `false` and leaves the
    /// draft unchanged if it would exceed [`MAX_DRAFT_BYTES`].
    pub(crate) fn insert(&mut self, text: &str) -> bool {
        let bytes: usize = self.lines().iter().map(|line| line.len() + 1).sum();
        if bytes + text.len() > MAX_DRAFT_BYTES {
            return false;
        }
        let mut text = text
            .replace("\r\n", "\n")
            .replace('\r', "\n")
            .replace('\t', "    ");
        text.retain(|c| c == '\n' || !c.is_control());
        self.editor.insert_str(text);
        true
    }

    /// Returns the line under the cursor and the cursor's byte offset in it.
    pub(crate) fn cursor_line(&self) -> (&str, usize) {
        let cursor = self.editor.cursor();
        let line = self.editor.lines().get(cursor.0).map_or("", String::as_str);
        let offset = line
            .char_indices()
            .nth(cursor.1)
            .map_or(line.len(), |(offset, _)| offset);
        (line, offset)
    }

    /// Replaces the line under the cursor and moves the cursor to byte `offset`.
    pub(crate) fn set_cursor_line(&mut self, line: &str, offset: usize) {
        let row = self.editor.cursor().0;
        let mut lines = self.editor.lines().to_vec();
        if let Some(slot) = lines.get_mut(row) {
            *slot = line.to_owned();
        }
        let column = line
            .get(..offset)
            .map_or(0, |before| before.chars().count());
        self.editor = new_editor(lines);
        let to_u16 = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
        self.editor
            .move_cursor(CursorMove::Jump(to_u16(row), to_u16(column)));
    }

    /// Returns `true` if the cursor is on the first line (when `first` is `true`) or on the last
    /// line (when it is `false`).
    pub(crate) fn is_at_edge(&self, first: bool) -> bool {
        let row = self.editor.cursor().0;
        if first {
            row == 0
        } else {
            row + 1 >= self.editor.lines().len()
        }
    }

    /// Replaces the text with the next older or newer line of `history`.
    pub(crate) fn recall(&mut self, older: bool, history: &[String]) {
        let index = self.browsing.as_ref().map(|(index, _)| *index);
        let next = match (index, older) {
            (None, true) => 0,
            (Some(index), true) => index + 1,
            (None, false) => return,
            (Some(0), false) => {
                let (_, stashed) = self.browsing.take().unwrap_or_default();
                return self.set(&stashed);
            }
            (Some(index), false) => index - 1,
        };

        let nth_newest = |index| history.iter().rev().nth(index);
        let Some(line) = nth_newest(next) else {
            return;
        };
        let stashed = match self.browsing.take() {
            // Keep the stashed draft if the recalled line is unchanged. If the user has edited that
            // line, stash the edited text instead.
            Some((index, stashed)) if nth_newest(index) == Some(&self.text()) => stashed,
            _ => self.text(),
        };
        self.set(line);
        self.browsing = Some((next, stashed));
    }

    /// Returns the number of rows needed to display the draft at a width of `columns`, capped at
    /// `max_rows`.
    pub(crate) fn height(&self, columns: usize, max_rows: usize) -> usize {
        // Reserve a column for the cursor after the last character.
        let columns = columns.saturating_sub(1);
        let rows = |line: &String| count_rows(&sanitize(line), columns, columns).max(1);
        let total: usize = self.lines().iter().take(max_rows).map(rows).sum();
        total.clamp(1, max_rows.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_navigation_restores_draft() {
        let history: Vec<String> = ["one", "two"].map(str::to_owned).into();
        let mut draft = Draft::default();
        draft.insert("begun");
        for (older, expected) in [
            (true, "two"),
            (true, "one"),
            (true, "one"),
            (false, "two"),
            (false, "begun"),
            (false, "begun"),
        ] {
            draft.recall(older, &history);
            assert_eq!(draft.text(), expected);
        }
    }

    #[test]
    fn paste_is_sanitized_and_bounded() {
        let mut draft = Draft::default();
        assert!(draft.insert("a\r\nb\rc\td\u{1b}[2Je\u{7f}"));
        assert_eq!(draft.text(), "a\nb\nc    d[2Je");
        assert!(!draft.insert(&"x".repeat(MAX_DRAFT_BYTES)));
        assert_eq!(draft.take(), "a\nb\nc    d[2Je");
        assert!(draft.is_empty());
    }

    #[test]
    fn set_cursor_line_preserves_other_lines() {
        let mut draft = Draft::default();
        draft.insert("first\n/wh süd");
        assert_eq!(draft.cursor_line(), ("/wh süd", 8));
        draft.set_cursor_line("/whois süd", 7);
        assert_eq!(draft.text(), "first\n/whois süd");
        assert_eq!(draft.cursor_line(), ("/whois süd", 7));
        assert!(draft.is_at_edge(false) && !draft.is_at_edge(true));
    }
}
