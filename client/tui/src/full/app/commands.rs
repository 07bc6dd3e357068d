//! Submits input lines, runs local commands and displays the results.

use super::{
    App, Confirmation, Confirmed, HubQuery, MAX_HISTORY_LINES, Mode, PasswordPrompt, SearchState,
    UiEffect,
};
use crate::full::model::conversation::ConversationKind;
use crate::full::model::entry::EntryKind;
use crate::full::text::sanitize::sanitize_line;
use crate::history::contains_secret;
use crate::local_commands::{LocalCommand, LocalOp};
use crate::parser::{Addressee, needs_password_prompt};
use crate::session::SentDirect;
use crate::upload::split_path;
use hubbub_client::MessageId;
use hubbub_client::conversation::NotifyLevel;
use hubbub_console::render::level_name;
use hubbub_shared::encoding::text::quoted;
use hubbub_shared::encoding::text::split_command;
use hubbub_shared::protocol::command::Op;
use hubbub_shared::protocol::error::ProtocolError;

/// The result of executing an input line.
#[derive(Debug, Default)]
pub(crate) struct LineResult {
    /// The reply, in the hub's text encoding.
    pub output: String,
    /// Error messages.
    pub failures: Vec<String>,
    /// Whether the line may have taken effect even though it failed, as after a timeout.
    pub in_doubt: bool,
    pub sent_direct: Option<SentDirect>,
    /// The id of a message that was published to a channel.
    pub published: Option<MessageId>,
}

/// Splits a slash command into its name and arguments. Returns `None` for message text.
fn split_slash_command(line: &str) -> Option<(&str, &str)> {
    let rest = line
        .strip_prefix('/')
        .filter(|rest| !rest.starts_with('/'))?;
    let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
    Some((&rest[..end], rest[end..].trim()))
}

/// Returns `true` if `line` is message text rather than a command.
fn is_message(line: &str) -> bool {
    split_slash_command(line).is_none()
}

/// Returns the hub operation that `line` invokes, if any.
fn hub_op(line: &str) -> Option<Op> {
    split_slash_command(line)
        .and(split_command(line).0)
        .map(|spec| spec.op)
}

impl App {
    /// Sends the draft, first asking for confirmation if it has more than `paste-lines` lines.
    pub(super) fn send_draft(&mut self) {
        let text = self.active().draft.text();
        if text.trim().is_empty() {
            self.active_mut().draft.take();
            return;
        }
        let line_count = self.active().draft.lines().len();
        if line_count > self.config.paste_lines {
            let to = self.active().title();
            self.mode = Mode::Confirm(Confirmation {
                question: format!("Send {line_count} lines to {to} as one message?"),
                preview: Confirmation::preview_of(&text),
                keys: "Enter or y to send, Esc or n to keep editing",
                action: Confirmed::Send(text),
            });
            return;
        }
        self.send(text);
    }

    /// Takes the action for which confirmation was requested.
    pub(super) fn confirm(&mut self) {
        if let Mode::Confirm(confirmation) = std::mem::replace(&mut self.mode, Mode::Typing) {
            match confirmation.action {
                Confirmed::Send(text) => self.send(text),
                Confirmed::Execute(line) => self.execute(line),
            }
        }
    }

    /// Asks whether to run `/upload args`, which was typed in the conversation `label`. `file` is
    /// the file's summary and first lines, or the reason why it cannot be sent.
    pub(super) fn confirm_upload(
        &mut self,
        label: &str,
        args: &str,
        file: Result<(String, Vec<String>), String>,
    ) {
        let line = format!("/upload {args}");
        match file {
            Ok(_) if self.active().label() != label => self.flash("the file was not sent"),
            Ok((summary, preview)) => {
                self.mode = Mode::Confirm(Confirmation {
                    question: format!("Send {summary} to {}?", self.active().title()),
                    preview,
                    keys: "Enter or y to send, Esc or n to cancel",
                    action: Confirmed::Execute(line),
                });
            }
            Err(error) => self.show_error(error),
        }
    }

    /// Appends an error to the active conversation, and scrolls to it.
    fn show_error(&mut self, text: String) {
        let conversation = &mut self.conversations[self.active_index];
        conversation.scroll_to_newest();
        conversation.push_error(self.now, &text);
    }

    /// Submits `line`: runs it here if it is a local command, and otherwise emits an effect that
    /// executes it. Prompts first if it is a `/login` without a password.
    pub(super) fn send(&mut self, line: String) {
        if let Some(name) = needs_password_prompt(&line) {
            self.active_mut().draft.take();
            self.mode = Mode::Password(PasswordPrompt {
                name: name.to_owned(),
                password: String::new(),
            });
            return;
        }
        if self.active().kind == ConversationKind::Anonymous && is_message(&line) {
            return self.flash("this conversation has several senders; reply with /msg NAME TEXT");
        }

        self.active_mut().draft.take();
        self.record_history(&line);
        if is_message(&line) {
            self.active_mut().scroll_to_newest();
        }
        // `/part` is the IRC name for unsubscribing. The conversation with anonymous senders has no
        // subscription, so it is simply closed.
        let is_part_without_args =
            hub_op(&line) == Some(Op::Unsubscribe) && !line.trim().contains(' ');
        if is_part_without_args && self.active().kind == ConversationKind::Anonymous {
            return self.remove_conversation(self.active_index);
        }

        if let Some((word, rest)) = split_slash_command(&line) {
            if hub_op(&line) == Some(Op::Search) {
                return self.search_hub(&line, rest);
            }
            // The session reports a missing argument, and runs the commands of all front ends.
            let is_handled_here = |command: &&LocalCommand| {
                let is_incomplete = command.requires_args() && rest.is_empty();
                let is_hub_form = command.shortens_hub_command() && self.names_message(rest);
                (command.full_screen_only || command.op == LocalOp::Upload)
                    && !is_incomplete
                    && !is_hub_form
            };
            if let Some(command) = LocalCommand::find(word).filter(is_handled_here) {
                return self.run_local(command.op, rest);
            }
        }

        let line = self.expand_arguments(line);
        self.execute(line);
    }

    /// Has the session execute `line` in the active conversation.
    pub(super) fn execute(&mut self, line: String) {
        let active = self.active();
        let target = active.target();
        let source = active.kind.clone();
        if let Some(Addressee::User(_)) = target {
            self.active_mut().pinned = true;
        }
        self.emit(UiEffect::Execute {
            line,
            target,
            source,
        });
    }

    /// Fills in omitted arguments. `/part` without arguments gets the active conversation's
    /// pattern. `/msg NAME` becomes `/msg NAME@SERVER` if an open conversation records that user's
    /// server.
    fn expand_arguments(&self, line: String) -> String {
        let Some((word, rest)) = split_slash_command(&line) else {
            return line;
        };
        match (hub_op(&line), &self.active().kind) {
            (Some(Op::Unsubscribe), ConversationKind::Channel(pattern)) if rest.is_empty() => {
                format!("/{word} {}", quoted(pattern.as_str()))
            }
            (Some(Op::Msg), _) => {
                let (name, text) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
                let index = self.find_direct(name);
                match index.and_then(|index| self.conversations[index].target()) {
                    Some(Addressee::User(qualified_name)) if !text.is_empty() => {
                        format!("/{word} {qualified_name} {text}")
                    }
                    _ => line,
                }
            }
            _ => line,
        }
    }

    fn record_history(&mut self, line: &str) {
        if contains_secret(line) {
            return;
        }
        if self.input_history.last().is_none_or(|last| last != line) {
            self.input_history.push(line.to_owned());
        }
        if self.input_history.len() > MAX_HISTORY_LINES {
            self.input_history.remove(0);
        }
        // The history file cannot represent multi-line entries.
        if !line.contains('\n') {
            self.emit(UiEffect::SaveHistory(line.to_owned()));
        }
    }

    /// Adds unsent text to the in-memory input history, so that it can be recalled.
    pub(super) fn stash_in_history(&mut self, text: &str) {
        if !text.trim().is_empty()
            && !contains_secret(text)
            && !self.input_history.iter().any(|entry| entry == text)
        {
            self.input_history.push(text.to_owned());
        }
    }

    /// Displays the result of `line` in the conversation where it was typed.
    pub(crate) fn handle_line_result(
        &mut self,
        source: &ConversationKind,
        line: &str,
        result: LineResult,
    ) {
        let source_index = self.position(|c| c.kind == *source);
        // If the source was closed, use the conversation for hub notices, which is at index 0.
        let index = source_index.unwrap_or(0);
        let now = self.now;

        if let Some(op) = hub_op(line) {
            if op == Op::Topic {
                self.invalidate_topics();
            }
            if matches!(op, Op::Who | Op::Subscribe | Op::Name) {
                // Refresh the member list on the next tick.
                self.conversations[index].members_polled_at = 0;
            }
        }
        if let Some(sent) = &result.sent_direct {
            self.handle_sent_direct(sent);
        }
        if let Some(id) = result.published
            && is_message(line)
        {
            // The hub counts the user's own messages too. The user may have switched away before
            // this one came back.
            let conversation = &mut self.conversations[index];
            conversation.advance_marker(id);
            conversation.sync.stale |=
                conversation.unread > 0 && conversation.synced_channel().is_some();
        }

        let output = result.output.trim_end_matches('\n');
        // The text encoding ends a reply with an `ok` summary. Display that summary first.
        let (rows, summary) = output.rsplit_once('\n').unwrap_or(("", output));
        let summary = summary.strip_prefix("ok ").unwrap_or(summary);
        let summary = if summary == "ok" { "" } else { summary };
        let has_output = !rows.is_empty() || !summary.is_empty() || !result.failures.is_empty();
        if has_output && !line.is_empty() && source_index == Some(self.active_index) {
            self.active_mut().scroll_to_newest();
        }
        if !rows.is_empty() {
            let reply = EntryKind::Reply {
                text: format!("{summary}\n{rows}").into(),
                lists_messages: matches!(hub_op(line), Some(Op::History | Op::Search)),
            };
            self.conversations[index].scrollback.push(now, reply);
        } else if !summary.is_empty() {
            self.conversations[index].push_notice(now, summary);
        }

        // `line` is empty for the automatic joins at startup. A message that is merely unsaved has
        // been sent.
        let is_unsaved = |failure: &String| failure.contains(ProtocolError::UNSAVED);
        let is_unsent =
            !line.is_empty() && is_message(line) && !result.failures.iter().any(is_unsaved);
        for failure in &result.failures {
            let text = match (is_unsent, result.in_doubt) {
                (true, true) => format!("{failure}; may not have been sent: {line}"),
                (true, false) => format!("{failure}; not sent: {line}"),
                (false, _) => failure.clone(),
            };
            self.conversations[index].push_error(now, &text);
        }
        if !is_unsent || result.failures.is_empty() {
            return;
        }

        self.suggest_new_lookup(index);
        self.stash_in_history(line);
        // Restore the draft only if the line was certainly not sent. Otherwise, pressing Enter
        // could send it twice.
        if source_index.is_some() && !result.in_doubt && self.conversations[index].draft.is_empty()
        {
            self.conversations[index].draft.set(line);
        }
    }

    /// Says how to find a recipient who may have failed over. The conversation does not follow by
    /// itself, because without an account the same name on another server may be another person.
    fn suggest_new_lookup(&mut self, index: usize) {
        let conversation = &mut self.conversations[index];
        let Some(Addressee::User(recipient)) = conversation.target() else {
            return;
        };
        if let Some((name, server)) = recipient.split_once('@')
            && server != self.identity.server
        {
            let hint = format!("if {name} has moved to another server, type /query {name}");
            conversation.push_notice(self.now, hint);
        }
    }

    /// Runs a command that only the full-screen interface implements, with the arguments `rest`.
    pub(crate) fn run_local(&mut self, op: LocalOp, rest: &str) {
        match op {
            // The parser turns these into other actions.
            LocalOp::Me | LocalOp::Query => {}
            LocalOp::Go => self.activate_by_name(rest),
            LocalOp::Mute => self.toggle_mute(rest),
            LocalOp::Away => match (self.away.is_some(), rest.is_empty()) {
                (true, true) => self.clear_away(),
                (_, true) => self.set_away("away".to_owned()),
                (_, false) => {
                    self.clear_away();
                    self.set_away(rest.to_owned());
                }
            },
            LocalOp::Notify => self.run_notify(rest),
            LocalOp::Edit => self.edit_message(rest),
            LocalOp::Redact if rest.is_empty() => self.confirm_redact(None),
            LocalOp::Redact => {
                self.show_error("usage: /redact, or /redact #CHANNEL MESSAGE_ID".to_owned())
            }
            LocalOp::Upload => self.send_query(HubQuery::PreviewFile {
                path: split_path(rest).0.to_owned(),
                args: rest.to_owned(),
                label: self.active().label(),
            }),
            LocalOp::Clear => {
                self.active_mut().clear();
                self.active_mut().mark_read();
            }
            LocalOp::Find => {
                self.start_search();
                if let Mode::Search(search) = &mut self.mode {
                    search.text = rest.to_owned();
                }
                self.find_next(/* older */ true);
            }
            LocalOp::Keys => self.mode = Mode::Help(0),
        }
    }

    /// Finds a conversation by name or by its 1-based position in the list.
    fn find_by_name(&self, name: &str) -> Option<usize> {
        let name = name.trim_matches('"').trim_start_matches('#');
        let number = name.parse::<usize>().ok().and_then(|n| n.checked_sub(1));
        self.position(|c| c.label() == name || c.name() == name)
            .or_else(|| self.position(|c| c.name().eq_ignore_ascii_case(name)))
            .or(number.filter(|n| *n < self.conversations.len()))
    }

    fn activate_by_name(&mut self, name: &str) {
        if let Some(index) = self.find_by_name(name) {
            return self.activate(index);
        }
        let name = sanitize_line(name);
        self.show_error(format!(
            "no conversation named {name}; use /join CHANNEL or /query NAME"
        ));
    }

    /// Toggles muting of the named conversation, or of the active one if `name` is empty.
    pub(super) fn toggle_mute(&mut self, name: &str) {
        let index = if name.is_empty() {
            Some(self.active_index)
        } else {
            self.find_by_name(name)
        };
        let Some(index) = index else {
            // There is no such conversation, so this displays the error.
            return self.activate_by_name(name);
        };
        let verb = if self.conversations[index].is_muted() {
            self.set_notify(index, self.conversations[index].unmuted);
            self.conversations[index].sync.is_unmuted = true;
            "unmuted"
        } else {
            self.set_notify(index, NotifyLevel::Muted);
            "muted"
        };
        self.flash(format!("{verb} {}", self.conversations[index].label()));
    }

    /// Sets the notification level of the active conversation, unless `level` is empty, and shows
    /// it.
    fn run_notify(&mut self, level: &str) {
        match NotifyLevel::parse(&level.to_ascii_lowercase()) {
            Some(level) => self.set_notify(self.active_index, level),
            None if level.is_empty() => {}
            None => return self.flash("usage: /notify all, /notify mentions or /notify muted"),
        }
        let label = self.active().label();
        let level = level_name(self.active().notify);
        self.flash(format!("notifications for {label}: {level}"));
    }

    pub(super) fn start_search(&mut self) {
        let saved_scroll = self.active().scroll;
        self.mode = Mode::Search(SearchState {
            saved_scroll,
            ..SearchState::default()
        });
    }
}
