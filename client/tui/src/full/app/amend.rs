//! Edits and deletes the user's messages, and applies the amendments that the hub announces.

use super::{App, Confirmation, Confirmed, Mode};
use crate::full::model::entry::{ChatMessage, Entry};
use hubbub_client::{Message, MessageId};
use hubbub_console::render::channel_label;
use hubbub_shared::datetime;
use hubbub_shared::encoding::text::{quoted, split_arguments};

/// The start of a draft that replaces the text of a message.
const EDIT_PREFIX: &str = "/edit ";

impl App {
    /// Returns `true` if `args` starts with a conversation and a message id, as the arguments of
    /// the hub's own `edit` and `redact` do.
    pub(super) fn names_message(&self, args: &str) -> bool {
        let mut words = split_arguments(args);
        let (Some(name), Some(id)) = (words.next(), words.next()) else {
            return false;
        };
        let is_open = self.conversations.iter().any(|c| c.label() == name);
        (is_open || name.starts_with('#')) && id.parse::<MessageId>().is_ok()
    }

    /// Replaces the text of the message being edited, or else of the user's last message, with
    /// `text`. If `text` is empty, puts the current text into the draft instead.
    pub(super) fn edit_message(&mut self, text: &str) {
        let id = self.editing.take();
        self.active_mut().highlighted = None;
        let Some((channel, id, _)) = self.own_message(id) else {
            // Keep what the user has typed.
            if !text.is_empty() {
                self.active_mut().draft.set(&format!("{EDIT_PREFIX}{text}"));
            }
            return;
        };
        if text.is_empty() {
            return self.start_editing(id);
        }
        self.execute(format!("/edit {} {id} {text}", quoted(&channel)));
    }

    /// Puts the text of the message `id` into the draft, as an `/edit` command.
    pub(super) fn start_editing(&mut self, id: MessageId) {
        let Some((_, _, text)) = self.own_message(Some(id)) else {
            return;
        };
        self.mode = Mode::Typing;
        self.replace_draft(EDIT_PREFIX);
        if !self.active_mut().draft.insert(&text) {
            self.active_mut().draft.take();
            return self.flash("this message is too long to edit here");
        }
        self.editing = Some(id);
        self.active_mut().highlighted = Some(id);
    }

    /// Ends the edit if the draft is no longer an `/edit` command.
    pub(super) fn check_editing(&mut self) {
        let first_line = self.active().draft.lines().first();
        if !first_line.is_some_and(|line| line.starts_with(EDIT_PREFIX.trim_end()))
            && self.editing.take().is_some()
        {
            self.active_mut().highlighted = None;
        }
    }

    /// Asks whether to delete the message `id`, or else the user's last message. The hub decides
    /// whether the user may delete somebody else's.
    pub(super) fn confirm_redact(&mut self, id: Option<MessageId>) {
        let Some((channel, id, message)) = self.find_amendable(id) else {
            return self.flash("no message of yours is loaded here");
        };
        let text = format!("{}: {}{}", message.from, message.text(), message.suffix);
        self.mode = Mode::Confirm(Confirmation {
            question: "Delete this message for everybody?".to_owned(),
            preview: Confirmation::preview_of(&text),
            keys: "Enter or y to delete, Esc or n to keep it",
            action: Confirmed::Execute(format!("/redact {} {id}", quoted(&channel))),
        });
    }

    /// Returns the id of the message under the cursor in copy mode, if it can be amended.
    pub(super) fn selected_message(&mut self) -> Option<MessageId> {
        let Mode::Copy(selection) = &self.mode else {
            return None;
        };
        let scrollback = &self.active().scrollback;
        let index = scrollback.index_of(selection.cursor);
        let id = index.and_then(|index| scrollback.get(index)?.message_id());
        let id = id.filter(|id| self.find_amendable(Some(*id)).is_some());
        if id.is_none() {
            self.flash("this is not a stored message");
        }
        id
    }

    /// Returns the channel, id and content of the message `id` of the active conversation, or else
    /// of the user's last message in it.
    fn find_amendable(&self, id: Option<MessageId>) -> Option<(String, MessageId, &ChatMessage)> {
        let c = self.active();
        let mut messages = c.scrollback.iter().rev().filter_map(Entry::message);
        let message = match id {
            Some(_) => messages.find(|m| m.id == id && !m.deleted)?,
            // If the newest messages are not loaded, the user's last one is unknown.
            None if c.scrollback.newer.is_some() => return None,
            None => messages.find(|m| m.own && !m.deleted)?,
        };
        let channel = message.channel.as_deref().or(c.history_channel())?;
        Some((channel.to_owned(), message.id?, message))
    }

    /// Like [`Self::find_amendable`], but returns the text, and explains why a message cannot be
    /// edited.
    fn own_message(&mut self, id: Option<MessageId>) -> Option<(String, MessageId, String)> {
        let reason = match self.find_amendable(id) {
            Some((channel, id, m)) if self.is_own_name(&m.from) => {
                return Some((channel, id, m.text().into_owned()));
            }
            Some(_) => "you can edit only your own messages",
            None => "no message of yours is loaded here",
        };
        self.flash(reason);
        None
    }

    /// Applies an edit or deletion to the conversations, the output of `/history`, the search
    /// results and the input history.
    pub(super) fn handle_amended(&mut self, message: &Message) {
        self.amend_results(message);
        let Message { channel, from, .. } = message;
        let at = datetime::format_local(message.time().unwrap_or_default());
        let history_row = format!("  {at} [{}] {from}: ", channel_label(channel));
        for index in 0..self.conversations.len() {
            let scrollback = &mut self.conversations[index].scrollback;
            scrollback.remove_reply_rows(|row| row.starts_with(&history_row));
            if !self.conversations[index].includes(&message.channel) {
                continue;
            }

            let amended = self.prepare_message(index, message.clone());
            let c = &mut self.conversations[index];
            let original = message.id.and_then(|id| c.scrollback.find_message(id));
            let own_text = original.and_then(Entry::message).filter(|m| m.own);
            let own_text = own_text.map(|m| m.text().into_owned());
            let replaced = own_text.filter(|text| !text.is_empty() && *text != amended.text());
            c.scrollback.amend(amended);
            c.sync.stale = c.synced_channel().is_some();

            // A page in flight may still have the original.
            if let Some((page, _)) = c.paging.loading {
                c.paging.cancel();
                self.request_page(index, page);
            }
            if let Some(text) = replaced {
                self.input_history.retain(|line| !sends_text(line, &text));
            }
        }
    }
}

/// Returns `true` if the input line `line` is `text`, or a command whose last words are `text`.
fn sends_text(line: &str, text: &str) -> bool {
    line.strip_suffix(text).is_some_and(|start| {
        matches!(start, "" | "/") || (start.starts_with('/') && start.ends_with(' '))
    })
}
