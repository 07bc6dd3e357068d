//! Handles key presses, pastes and mouse events.

use super::{App, DOUBLE_INTERRUPT_WINDOW_MS, Mode, Selection, UiEffect};
use crate::full::input::draft::MAX_DRAFT_BYTES;
use crate::full::input::keys::{KeyAction, KeyContext};
use crate::full::model::paging::PageSpec;
use crate::full::model::scroll_position::ScrollPosition;
use crate::full::text::sanitize::sanitize;
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers, MouseButton, MouseEvent, MouseEventKind};
use hubbub_client::MessageId;
use hubbub_shared::encoding::text::pluralize;
use ratatui::layout::Position;
use ratatui_textarea::{CursorMove, TextArea};

/// Rows scrolled per mouse wheel step, as in most terminals.
const WHEEL_ROWS: isize = 3;

impl App {
    pub(crate) fn handle_key(&mut self, key: &KeyEvent) {
        self.record_activity();
        let action = self.keymap.find(self.key_context(), key);
        if !matches!(
            action,
            Some(KeyAction::Interrupt | KeyAction::DeleteForward)
        ) {
            self.interrupted_at = None;
        }
        if let Mode::Password(_) = self.mode {
            return self.handle_password_key(action, key);
        }
        if matches!(self.mode, Mode::Help(_) | Mode::Confirm(_)) {
            return self.handle_popup_key(action, key);
        }
        match action {
            Some(action) => self.perform(action, key),
            None => self.handle_unbound_key(key),
        }
        self.check_editing();
    }

    fn key_context(&self) -> KeyContext {
        match self.mode {
            Mode::Typing | Mode::Help(_) | Mode::Confirm(_) | Mode::Password(_) => {
                KeyContext::Typing
            }
            Mode::Completion(_) | Mode::HistorySearch(_) | Mode::Switcher(_) | Mode::Results(_) => {
                KeyContext::List
            }
            Mode::Search(_) => KeyContext::Search,
            Mode::Copy(_) => KeyContext::Copy,
        }
    }

    /// Inserts the character of an unbound key into the focused input.
    fn handle_unbound_key(&mut self, key: &KeyEvent) {
        let KeyCode::Char(c) = key.code else {
            return;
        };
        let command_modifiers = KeyModifiers::CONTROL | KeyModifiers::ALT;
        if key.modifiers.intersects(command_modifiers) {
            return;
        }
        if let Mode::Completion(_) = self.mode {
            self.accept_completion();
        }
        match self.mode {
            Mode::Typing => self.insert(c.encode_utf8(&mut [0; 4])),
            _ => self.edit_query(|query| query.push(c)),
        }
    }

    /// Changes the query of the switcher or of a search, if one is open.
    fn edit_query(&mut self, edit: impl FnOnce(&mut String)) {
        match &mut self.mode {
            Mode::Switcher(switcher) => switcher.edit(edit),
            Mode::HistorySearch(picker) => picker.edit(edit),
            Mode::Search(_) => self.edit_search(edit),
            _ => {}
        }
    }

    fn insert(&mut self, text: &str) {
        if !self.active_mut().draft.insert(text) {
            let message = format!(
                "too long: {} bytes (the limit is {MAX_DRAFT_BYTES})",
                text.len()
            );
            self.flash(message);
        }
    }

    /// Records user activity. Also marks the terminal as focused and clears the away status.
    fn record_activity(&mut self) {
        let was_present = self.is_present();
        self.last_input_at = self.now;
        self.focused = true;
        if self.away.is_some() {
            self.clear_away();
        }
        if !was_present {
            self.resume_reading();
        }
    }

    pub(crate) fn handle_paste(&mut self, text: &str) {
        self.record_activity();
        if let Mode::Completion(_) = self.mode {
            self.accept_completion();
        }
        let first_line = text.lines().next().unwrap_or_default().to_owned();
        match &mut self.mode {
            Mode::Switcher(_) | Mode::HistorySearch(_) | Mode::Search(_) => {
                self.edit_query(|query| query.push_str(&first_line))
            }
            Mode::Password(prompt) => prompt.password.push_str(&first_line),
            Mode::Typing => self.insert(text),
            _ => self.flash("cannot paste here; press Esc first"),
        }
    }

    fn handle_password_key(&mut self, action: Option<KeyAction>, key: &KeyEvent) {
        let Mode::Password(prompt) = &mut self.mode else {
            return;
        };
        match (action, key.code) {
            (Some(KeyAction::Interrupt), _) | (_, KeyCode::Esc) => self.mode = Mode::Typing,
            (Some(KeyAction::Send), _) => {
                let line = format!("/login {} {}", prompt.name, prompt.password);
                self.mode = Mode::Typing;
                self.send(line);
            }
            (Some(KeyAction::DeleteToStart), _) => prompt.password.clear(),
            (_, KeyCode::Backspace) => drop(prompt.password.pop()),
            (None, KeyCode::Char(c)) => prompt.password.push(c),
            _ => {}
        }
    }

    /// Handles a key while the help or a confirmation is open.
    fn handle_popup_key(&mut self, action: Option<KeyAction>, key: &KeyEvent) {
        match (&mut self.mode, action, key.code) {
            (_, Some(KeyAction::Interrupt), _) | (_, _, KeyCode::Esc) => self.mode = Mode::Typing,
            (Mode::Help(top), ..) => match action {
                Some(KeyAction::Up | KeyAction::ScrollUp) => *top = top.saturating_sub(1),
                Some(KeyAction::Down | KeyAction::ScrollDown) => *top += 1,
                Some(KeyAction::PageUp) => *top = top.saturating_sub(10),
                Some(KeyAction::PageDown) => *top += 10,
                _ => self.mode = Mode::Typing,
            },
            (Mode::Confirm(_), Some(KeyAction::Send), _) => self.confirm(),
            (Mode::Confirm(_), _, KeyCode::Char('y' | 'Y')) => self.confirm(),
            (Mode::Confirm(_), _, KeyCode::Char('n' | 'N')) => self.mode = Mode::Typing,
            _ => {}
        }
    }

    fn perform(&mut self, action: KeyAction, key: &KeyEvent) {
        match action {
            KeyAction::Help => self.mode = Mode::Help(0),
            KeyAction::Switcher => self.open_switcher(),
            KeyAction::Conversation(n) => self.activate(usize::from(n).saturating_sub(1)),
            KeyAction::PreviousConversation => self.cycle_conversation(false),
            KeyAction::NextConversation => self.cycle_conversation(true),
            KeyAction::NextUnread => self.activate_next_unread(),
            KeyAction::PageUp if matches!(self.mode, Mode::Results(_)) => {
                self.step_results(-self.page_rows())
            }
            KeyAction::PageDown if matches!(self.mode, Mode::Results(_)) => {
                self.step_results(self.page_rows())
            }
            KeyAction::PageUp => self.scroll(self.page_rows()),
            KeyAction::PageDown => self.scroll(-self.page_rows()),
            KeyAction::ScrollUp => self.scroll(1),
            KeyAction::ScrollDown => self.scroll(-1),
            KeyAction::ScrollToOldest => self.scroll_to_oldest(),
            KeyAction::ScrollToNewest => self.active_mut().scroll_to_newest(),
            KeyAction::ToggleMemberList => self.show_members = !self.show_members,
            KeyAction::ToggleConversationList => {
                self.show_conversation_list = !self.show_conversation_list;
            }
            KeyAction::Search => self.start_search(),
            KeyAction::CopyMode if matches!(self.mode, Mode::Copy(_)) => self.exit_copy_mode(),
            KeyAction::CopyMode => self.enter_copy_mode(),
            KeyAction::Expand => self.toggle_expand_all(),
            KeyAction::Mute => self.toggle_mute(""),
            KeyAction::Redraw => self.emit(UiEffect::Redraw),
            KeyAction::Suspend => self.emit(UiEffect::Suspend),
            KeyAction::Interrupt => self.interrupt(),

            KeyAction::Send => self.send_draft(),
            KeyAction::NewLine => self.insert("\n"),
            KeyAction::Complete => self.complete(),
            KeyAction::CompleteBack => {
                self.complete();
                self.cycle_completion(false);
            }
            KeyAction::Up => self.move_or_recall(true),
            KeyAction::Down => self.move_or_recall(false),
            KeyAction::HistoryEarlier => self.recall_history(true),
            KeyAction::HistoryLater => self.recall_history(false),
            KeyAction::HistorySearch => self.open_history_search(),
            KeyAction::Left => self.editor().move_cursor(CursorMove::Back),
            KeyAction::Right => self.editor().move_cursor(CursorMove::Forward),
            KeyAction::WordLeft => self.editor().move_cursor(CursorMove::WordBack),
            KeyAction::WordRight => self.editor().move_cursor(CursorMove::WordForward),
            KeyAction::LineStart => self.editor().move_cursor(CursorMove::Head),
            KeyAction::LineEnd => self.handle_line_end_key(key),
            KeyAction::DeleteBack => _ = self.editor().delete_char(),
            // As in a shell, Ctrl-D on an empty line means end of input.
            KeyAction::DeleteForward
                if self.active().draft.is_empty() && key.code != KeyCode::Delete =>
            {
                self.interrupt()
            }
            KeyAction::DeleteForward => _ = self.editor().delete_next_char(),
            KeyAction::DeleteWord => _ = self.editor().delete_word(),
            KeyAction::DeleteToStart => _ = self.editor().delete_line_by_head(),
            KeyAction::DeleteToEnd => _ = self.editor().delete_line_by_end(),
            KeyAction::Undo => _ = self.editor().undo(),
            KeyAction::Cancel => {
                self.flash = None;
                self.active_mut().highlighted = self.editing;
            }

            KeyAction::ListUp => self.move_list_selection(false),
            KeyAction::ListDown => self.move_list_selection(true),
            KeyAction::ListAccept => self.accept_list_selection(key),
            KeyAction::ListErase | KeyAction::SearchErase => self.erase(false),
            KeyAction::ListEraseAll | KeyAction::SearchEraseAll => self.erase(true),
            KeyAction::ListClose => self.close_list(),

            KeyAction::SearchOlder => self.find_next(true),
            KeyAction::SearchNewer => self.find_next(false),
            KeyAction::SearchClose => self.mode = Mode::Typing,

            KeyAction::CopyUp => self.step_copy_cursor(false),
            KeyAction::CopyDown => self.step_copy_cursor(true),
            KeyAction::CopyTop => self.move_copy_cursor_to(0),
            KeyAction::CopyBottom => self.move_copy_cursor_to(usize::MAX),
            KeyAction::CopyMark => self.toggle_selection_mark(),
            KeyAction::CopySelection => self.copy_selection(),
            KeyAction::CopyExpand => self.toggle_expanded_at_cursor(),
            KeyAction::CopyEdit => {
                if let Some(id) = self.selected_message() {
                    self.start_editing(id);
                }
            }
            KeyAction::CopyRedact => {
                if let Some(id) = self.selected_message() {
                    self.confirm_redact(Some(id));
                }
            }
            KeyAction::CopyClose => self.exit_copy_mode(),
        }
    }

    /// Handles Ctrl-C: the first press closes the popup or clears the draft, and a second one
    /// quits.
    fn interrupt(&mut self) {
        if self
            .interrupted_at
            .is_some_and(|at| self.now - at < DOUBLE_INTERRUPT_WINDOW_MS)
        {
            return self.emit(UiEffect::Quit);
        }
        self.interrupted_at = Some(self.now);
        if let Mode::Typing = self.mode {
            let line = self.active_mut().draft.take();
            self.stash_in_history(&line);
        }
        self.close_list();
        let key = self.key_name(KeyAction::Interrupt);
        self.flash(format!("press {key} again to quit"));
    }

    fn cycle_conversation(&mut self, next: bool) {
        let count = self.conversations.len();
        self.activate((self.active_index + if next { 1 } else { count - 1 }) % count);
    }

    /// Activates the next unread conversation, preferring those with mentions.
    fn activate_next_unread(&mut self) {
        let count = self.conversations.len();
        let others = (1..count).map(|n| (self.active_index + n) % count);
        let unread = others.filter(|index| {
            let c = &self.conversations[*index];
            !c.is_muted() && c.unread > 0
        });
        // `false` sorts first, and the first of equal keys is chosen.
        match unread.min_by_key(|index| self.conversations[*index].mentions == 0) {
            Some(index) => self.activate(index),
            None => self.flash("no unread messages"),
        }
    }

    fn page_rows(&self) -> isize {
        (self.last_frame.messages.height as isize - 2).max(1)
    }

    /// Scrolls up by `rows_up` rows, or down if it is negative.
    pub(super) fn scroll(&mut self, rows_up: isize) {
        let active = self.active();
        let position = self.active_viewport().scrolled(active.scroll, rows_up);
        match position {
            ScrollPosition::Newest if active.scrollback.newer.is_none() && rows_up < 0 => {
                self.active_mut().scroll_to_newest();
            }
            position => self.active_mut().scroll = position,
        }
        self.prefetch(rows_up > 0);
    }

    fn scroll_to_oldest(&mut self) {
        if self.active().scrollback.older.is_some() && self.connection.lost_at.is_none() {
            self.request_page(self.active_index, PageSpec::Around(MessageId::default()));
        }
        self.active_mut().scroll = self.active_viewport().oldest();
    }

    /// Moves the cursor to the end of the line. If the key is End and there are unseen messages,
    /// scrolls to the newest message instead.
    fn handle_line_end_key(&mut self, key: &KeyEvent) {
        let has_unseen = !self.active().is_following() || self.active().skipped > 0;
        if key.code == KeyCode::End && has_unseen {
            self.active_mut().scroll_to_newest();
        } else {
            self.editor().move_cursor(CursorMove::End);
        }
    }

    /// Returns the editor of the active conversation's draft.
    fn editor(&mut self) -> &mut TextArea<'static> {
        self.active_mut().draft.editor_mut()
    }

    /// Moves the cursor up or down one line. If the draft has no more lines in that direction,
    /// recalls an input history entry instead.
    fn move_or_recall(&mut self, up: bool) {
        if self.active().draft.is_at_edge(up) {
            self.recall_history(up);
        } else {
            self.editor()
                .move_cursor(if up { CursorMove::Up } else { CursorMove::Down });
        }
    }

    fn recall_history(&mut self, older: bool) {
        let draft = &mut self.conversations[self.active_index].draft;
        draft.recall(older, &self.input_history);
    }

    fn move_list_selection(&mut self, down: bool) {
        match &mut self.mode {
            Mode::Completion(_) => self.cycle_completion(down),
            Mode::Switcher(switcher) => switcher.step(down),
            Mode::Results(_) => self.step_results(if down { 1 } else { -1 }),
            Mode::HistorySearch(picker) if down => picker.down(),
            Mode::HistorySearch(picker) => picker.up(),
            _ => {}
        }
    }

    fn accept_list_selection(&mut self, key: &KeyEvent) {
        match &self.mode {
            // As in a shell, Tab cycles through the candidates and Enter accepts one.
            Mode::Completion(_) if key.code == KeyCode::Tab => self.cycle_completion(true),
            Mode::Completion(_) => self.accept_completion(),
            Mode::Switcher(_) => self.accept_switcher(),
            Mode::Results(_) => self.open_result(),
            _ => self.accept_history_search(),
        }
    }

    /// Deletes the last typed character, or all typed text, while a list or a search is open.
    fn erase(&mut self, all: bool) {
        if let Mode::Completion(_) = self.mode {
            self.accept_completion();
            if all {
                self.editor().delete_line_by_head();
            } else {
                self.editor().delete_char();
            }
        } else if all {
            self.edit_query(String::clear);
        } else {
            self.edit_query(|query| _ = query.pop());
        }
    }

    fn close_list(&mut self) {
        if let Mode::Completion(_) = self.mode {
            self.cancel_completion();
        }
        self.mode = Mode::Typing;
    }

    /// Expands all entries, or folds them if any recent entry is expanded.
    fn toggle_expand_all(&mut self) {
        let newest_first = self.active().scrollback.iter().rev();
        let expand = !newest_first.take(500).any(|entry| entry.expanded);
        for entry in self.active_mut().scrollback.iter_mut() {
            entry.expanded = expand;
        }
    }

    fn enter_copy_mode(&mut self) {
        let newest = self.active().scrollback.last().map(|entry| entry.id);
        let Some(cursor) = self.last_frame.bottom_entry().or(newest) else {
            return self.flash("nothing to copy");
        };
        self.mode = Mode::Copy(Selection { cursor, mark: None });
        // Anchor the view so that new messages do not move it.
        if let Some(id) = newest
            && self.active().scroll.is_following()
        {
            self.active_mut().scroll = ScrollPosition::Anchored { id, rows_below: 0 };
        }
    }

    fn exit_copy_mode(&mut self) {
        self.mode = Mode::Typing;
    }

    fn step_copy_cursor(&mut self, down: bool) {
        let Mode::Copy(selection) = &self.mode else {
            return;
        };
        let scrollback = &self.active().scrollback;
        let index = scrollback.index_of(selection.cursor).unwrap_or(0);
        self.move_copy_cursor_to(if down {
            index + 1
        } else {
            index.saturating_sub(1)
        });
        self.prefetch(!down);
    }

    fn move_copy_cursor_to(&mut self, index: usize) {
        let scrollback = &self.active().scrollback;
        let last = scrollback.len().saturating_sub(1);
        let Some(id) = scrollback.get(index.min(last)).map(|entry| entry.id) else {
            return;
        };
        if let Mode::Copy(selection) = &mut self.mode {
            selection.cursor = id;
        }
        if !self.last_frame.row_entries.contains(&Some(id)) {
            self.active_mut().scroll = self.active_viewport().showing(id);
        }
    }

    /// Starts a range selection at the cursor, or cancels the current one.
    fn toggle_selection_mark(&mut self) {
        if let Mode::Copy(selection) = &mut self.mode {
            selection.mark = selection.mark.is_none().then_some(selection.cursor);
        }
    }

    fn toggle_expanded_at_cursor(&mut self) {
        if let Mode::Copy(selection) = self.mode {
            self.toggle_expanded(selection.cursor);
        }
    }

    fn toggle_expanded(&mut self, id: u64) {
        if let Some(entry) = self.active_mut().scrollback.by_id_mut(id) {
            entry.expanded = !entry.expanded;
        }
    }

    /// Returns the scrollback indices selected in copy mode. Returns `None` in other modes, or if
    /// the first or last selected entry has been evicted.
    pub(crate) fn selected_range(&self) -> Option<std::ops::RangeInclusive<usize>> {
        let Mode::Copy(Selection { cursor, mark }) = self.mode else {
            return None;
        };
        let index = |id| self.active().scrollback.index_of(id);
        let a = index(cursor)?;
        let b = index(mark.unwrap_or(cursor))?;
        Some(a.min(b)..=a.max(b))
    }

    fn copy_selection(&mut self) {
        let Some(range) = self.selected_range() else {
            self.exit_copy_mode();
            return self.flash("the selected messages are no longer in the scrollback");
        };

        let count = range.clone().count();
        let entries = range.filter_map(|index| self.active().scrollback.get(index));
        // Sanitize the text, because it may be pasted into a shell.
        let lines: Vec<String> = entries
            .map(|entry| sanitize(&entry.plain_text()).into_owned())
            .collect();
        self.emit(UiEffect::Copy(lines.join("\n")));
        self.exit_copy_mode();
        self.flash(format!("copied {}", pluralize(count, "message")));
    }

    pub(crate) fn handle_mouse(&mut self, mouse: MouseEvent) {
        self.record_activity();
        let pointer = Position::new(mouse.column, mouse.row);
        match mouse.kind {
            MouseEventKind::ScrollUp => self.scroll(WHEEL_ROWS),
            MouseEventKind::ScrollDown => self.scroll(-WHEEL_ROWS),
            MouseEventKind::Down(MouseButton::Left) => {
                let mut rows = self.last_frame.conversation_rows.iter();
                if let Some(&(_, index)) = rows.find(|(area, _)| area.contains(pointer)) {
                    return self.activate(index);
                }
                let messages = self.last_frame.messages;
                if messages.contains(pointer) {
                    let row = usize::from(pointer.y - messages.y);
                    if let Some(Some(id)) = self.last_frame.row_entries.get(row).copied() {
                        self.toggle_expanded(id);
                    }
                }
            }
            _ => {}
        }
    }
}
