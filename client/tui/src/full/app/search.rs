//! Handles tab completion, and searches of the input history and the scrollback.

use super::{App, Mode};
use crate::full::input::completion::{
    CommandInfo, CompletionMenu, CompletionSources, arg_type_at_cursor, complete,
};
use crate::full::input::picker::Picker;
use crate::full::model::entry::Entry;
use crate::full::text::mention::find_ignore_case;

impl App {
    /// Completes the word at the cursor, opening the popup if there are several candidates.
    pub(super) fn complete(&mut self) {
        let commands = CommandInfo::all();
        let (line, cursor) = self.active().draft.cursor_line();
        let line = line.to_owned();
        self.fetch_names(arg_type_at_cursor(&line, cursor, &commands));
        let menu = self.build_menu(&line, cursor, &commands);
        let is_pending = menu.is_none() && self.is_fetching_names();
        self.name_cache.pending_completion = is_pending.then_some((line, cursor));
        if let Some(mut menu) = menu {
            menu.next();
            let (text, cursor) = menu.apply();
            self.active_mut().draft.set_cursor_line(&text, cursor);
            // Accept a single candidate without a popup, unless more names may still arrive.
            if menu.candidates().len() > 1 || self.is_fetching_names() {
                self.mode = Mode::Completion(menu);
            }
        }
    }

    fn build_menu(
        &self,
        line: &str,
        cursor: usize,
        commands: &[CommandInfo],
    ) -> Option<CompletionMenu> {
        let channels = self.channel_names();
        let users = self.user_names();
        let sources = CompletionSources {
            commands,
            channels: &channels,
            users: &users,
            services: &self.name_cache.services,
        };
        complete(line, cursor, &sources)
            .map(|completion| CompletionMenu::new(line, cursor, completion))
    }

    /// Recomputes the completion after new names have arrived.
    pub(super) fn refresh_completion(&mut self) {
        let Mode::Completion(menu) = &self.mode else {
            // Retry a Tab press that found no candidates, if the line has not changed since.
            let pending = self.name_cache.pending_completion.take();
            let (line, cursor) = self.active().draft.cursor_line();
            if matches!(self.mode, Mode::Typing)
                && pending.is_some_and(|p| (p.0.as_str(), p.1) == (line, cursor))
            {
                self.complete();
            }
            return;
        };

        let selected = menu.selected().map(|candidate| candidate.text.clone());
        let (line, cursor) = menu.clone().revert();
        let Some(mut menu) = self.build_menu(&line, cursor, &CommandInfo::all()) else {
            return;
        };
        // Move the selection back to the candidate that was selected before, or to the first if
        // there was none.
        for _ in 0..menu.candidates().len() {
            menu.next();
            if selected.is_none() || menu.selected().map(|c| &c.text) == selected.as_ref() {
                break;
            }
        }
        self.mode = Mode::Completion(menu);
    }

    /// Selects the next or previous candidate and inserts it into the draft.
    pub(super) fn cycle_completion(&mut self, forward: bool) {
        if let Mode::Completion(menu) = &mut self.mode {
            if forward {
                menu.next();
            } else {
                menu.previous();
            }
            let (text, cursor) = menu.apply();
            self.active_mut().draft.set_cursor_line(&text, cursor);
        }
    }

    /// Closes the popup and keeps the selected candidate, which is already in the draft.
    pub(super) fn accept_completion(&mut self) {
        self.mode = Mode::Typing;
    }

    /// Closes the popup and restores the original text.
    pub(super) fn cancel_completion(&mut self) {
        if let Mode::Completion(mut menu) = std::mem::replace(&mut self.mode, Mode::Typing) {
            let (line, cursor) = menu.revert();
            self.active_mut().draft.set_cursor_line(&line, cursor);
        }
    }

    /// Returns channel names for completion: the active channel, joined channels, then all others.
    fn channel_names(&self) -> Vec<String> {
        let active = self.active().channel();
        let joined = self.conversations.iter().filter_map(|c| c.pattern());
        let joined = joined.map(|pattern| pattern.as_str().to_owned());
        let others = self.name_cache.channels.iter().map(|c| c.name.clone());
        unique(active.into_iter().chain(joined).chain(others))
    }

    /// Returns user names for completion, in this order: recent senders, users with a direct
    /// conversation, channel members, accounts and all other connected clients.
    fn user_names(&self) -> Vec<String> {
        let active = self.active();
        let recent = active.scrollback.iter().rev().take(500);
        let received = recent.filter_map(Entry::message).filter(|m| !m.own);
        let senders = received.map(|message| message.from.to_string());
        let members = active.members.iter().map(|member| member.name.clone());
        let direct = self.conversations.iter().filter_map(|c| c.kind.user());
        let accounts = self.name_cache.people.iter().map(|p| p.name.clone());
        let connected = self.name_cache.users.iter().cloned();
        let names = senders
            .chain(direct.map(str::to_owned))
            .chain(members)
            .chain(accounts)
            .chain(connected)
            .filter(|name| *name != self.identity.name && !name.starts_with('$'));
        unique(names)
    }

    /// Opens the fuzzy search over the input history.
    pub(super) fn open_history_search(&mut self) {
        let lines = unique(self.input_history.iter().rev().cloned());
        self.mode = Mode::HistorySearch(Picker::new(lines));
    }

    /// Puts the selected line of the history search into the draft.
    pub(super) fn accept_history_search(&mut self) {
        if let Mode::HistorySearch(picker) = std::mem::replace(&mut self.mode, Mode::Typing)
            && let Some(line) = picker.selected_item()
        {
            self.replace_draft(line);
        }
    }

    /// Moves to the next older or newer match and scrolls it into view.
    pub(super) fn find_next(&mut self, older: bool) {
        let Mode::Search(search) = &self.mode else {
            return;
        };
        if search.text.is_empty() {
            return;
        }
        let scrollback = &self.active().scrollback;
        let from = search.match_id.and_then(|id| scrollback.index_of(id));
        let is_hit =
            |entry: &&Entry| find_ignore_case(&entry.plain_text(), &search.text, 0).is_some();
        let hit = match (older, from) {
            (true, from) => scrollback
                .iter()
                .take(from.unwrap_or(usize::MAX))
                .rfind(is_hit),
            (false, Some(from)) => scrollback.iter().skip(from + 1).find(is_hit),
            (false, None) => None,
        };
        let id = hit.map(|entry| entry.id);

        if let Mode::Search(search) = &mut self.mode {
            search.exhausted = id.is_none();
            search.match_id = id.or(search.match_id);
        }
        if let Some(id) = id {
            self.active_mut().scroll = self.active_viewport().showing(id);
        }
    }

    /// Edits the search text and restarts the search from the newest entry.
    pub(super) fn edit_search(&mut self, edit: impl FnOnce(&mut String)) {
        let Mode::Search(search) = &mut self.mode else {
            return;
        };
        edit(&mut search.text);
        search.match_id = None;
        search.exhausted = false;
        let saved_scroll = search.saved_scroll;
        if search.text.is_empty() {
            self.active_mut().scroll = saved_scroll;
        }
        self.find_next(/* older */ true);
    }
}

/// Removes duplicates, preserving the order.
fn unique(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::HashSet::new();
    names.filter(|name| seen.insert(name.clone())).collect()
}
