//! Typed lines on their way to the hub, and their results.

use super::super::conversation::Kind;
use super::super::entry::{payload, What};
use super::super::safe::safe_line;
use super::{App, Confirm, Effect, Mode, Search, Unlocking, MAX_TYPED};
use crate::terminal::history::is_secret;
use crate::terminal::line::{wants_password, Target};
use crate::terminal::local::{Local, LocalOp};
use hubbub_shared::command::Op;
use hubbub_shared::encoding::text::split_verb;

/// The result of a line.
#[derive(Debug, Default)]
pub struct Came {
    /// The text of the hub's answer.
    pub lines: String,
    /// What failed.
    pub failures: Vec<String>,
    /// Whether it may have worked anyway: no answer came in time.
    pub perhaps: bool,
    /// The receiver and text of a direct message.
    pub told: Option<(String, String)>,
}

/// The word after the slash of a line, and the rest.
fn command_of(line: &str) -> Option<(&str, &str)> {
    let rest = line.strip_prefix('/').filter(|rest| !rest.starts_with('/'))?;
    let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
    Some((&rest[..end], rest[end..].trim()))
}

/// Whether a line is text and not a command.
fn is_plain(line: &str) -> bool {
    command_of(line).is_none()
}

/// The hub's command in a line.
fn verb_of(line: &str) -> Option<Op> {
    command_of(line).and(split_verb(line).0).map(|verb| verb.op)
}

impl App {
    /// Sends the draft, or asks first.
    pub(super) fn send_draft(&mut self) {
        let text = self.here().draft.text();
        if text.trim().is_empty() {
            self.here_mut().draft.take();
            return;
        }
        let lines = self.here().draft.lines().len();
        if lines > self.config.paste_lines {
            self.mode = Mode::Confirming(Confirm { text, lines });
            return;
        }
        self.send(text);
    }

    /// Sends the confirmed text.
    pub(super) fn send_confirmed(&mut self) {
        if let Mode::Confirming(confirm) = std::mem::replace(&mut self.mode, Mode::Typing) {
            self.send(confirm.text);
        }
    }

    pub(super) fn send(&mut self, line: String) {
        if let Some(name) = wants_password(&line) {
            self.here_mut().draft.take();
            self.mode = Mode::Unlocking(Unlocking { name: name.to_owned(), password: String::new() });
            return;
        }
        if self.here().kind == Kind::Anonymous && is_plain(&line) {
            return self.flash("several senders share this conversation; reply with /msg NAME TEXT");
        }
        self.here_mut().draft.take();
        self.remember_line(&line);
        self.here_mut().follow();
        let parts = verb_of(&line) == Some(Op::Unsubscribe) && !line.trim().contains(' ');
        if parts && self.here().kind == Kind::Anonymous {
            return self.remove(self.current);
        }
        // Local commands need no connection.
        let local = command_of(&line).and_then(|(word, rest)| Some((Local::find(word)?, rest)));
        if let Some((row, rest)) =
            local.filter(|(row, rest)| row.full && !(row.needs_words() && rest.is_empty()))
        {
            return self.local(row.op, rest);
        }
        let line = self.about_here(line);
        let here = self.here();
        let (target, from) = (here.target(), here.kind.clone());
        if let Some(Target::Person(_)) = target {
            self.here_mut().kept = true;
        }
        self.effect(Effect::Line { line, target, from });
    }

    /// Completes what the user may leave out: the pattern of `/part` in a conversation with a pattern, and
    /// the server in `/msg NAME` for a known person.
    fn about_here(&self, line: String) -> String {
        let Some((word, rest)) = command_of(&line) else { return line };
        match (verb_of(&line), &self.here().kind) {
            (Some(Op::Unsubscribe), Kind::Channel(pattern)) if rest.is_empty() => {
                format!("/{word} {}", hubbub_shared::encoding::text::quoted(pattern.as_str()))
            }
            (Some(Op::Msg), _) => {
                let (name, text) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
                let known = self.person(name).and_then(|index| self.conversations[index].target());
                match known {
                    Some(Target::Person(full)) if !text.is_empty() => format!("/{word} {full} {text}"),
                    _ => line,
                }
            }
            _ => line,
        }
    }

    fn remember_line(&mut self, line: &str) {
        if is_secret(line) {
            return;
        }
        if self.typed.last().is_none_or(|last| last != line) {
            self.typed.push(line.to_owned());
        }
        if self.typed.len() > MAX_TYPED {
            self.typed.remove(0);
        }
        // The history file has one entry per line.
        if !line.contains('\n') {
            self.effect(Effect::Typed(line.to_owned()));
        }
    }

    /// Keeps an unsent text for the arrow keys.
    pub(super) fn keep_typed(&mut self, text: &str) {
        if !text.trim().is_empty() && !is_secret(text) && !self.typed.iter().any(|typed| typed == text) {
            self.typed.push(text.to_owned());
        }
    }

    /// Processes the result of a line.
    pub fn came(&mut self, from: &Kind, line: &str, came: Came) {
        let there = self.conversations.iter().position(|c| c.kind == *from);
        // If the conversation is closed, the hub's shows the result.
        let index = there.unwrap_or(0);
        let now = self.now;
        if let Some(op) = verb_of(line) {
            if op == Op::Topic {
                self.topics_changed();
            }
            if matches!(op, Op::Who | Op::Subscribe | Op::Name) {
                self.conversations[index].people_at = 0;
            }
        }
        if let Some((to, text)) = &came.told {
            self.told(to, payload(text));
        }
        let lines = came.lines.trim_end_matches('\n');
        // The last line is `ok` with a count, as in the hub's text encoding. Here it comes first.
        let (rows, last) = lines.rsplit_once('\n').map_or(("", lines), |(rows, last)| (rows, last));
        let last = last.strip_prefix("ok ").unwrap_or(last);
        let last = if last == "ok" { "" } else { last };
        if !rows.is_empty() {
            let text = format!("{last}\n{rows}");
            self.conversations[index].scrollback.push(now, What::Reply(text.into()));
        } else if !last.is_empty() {
            self.conversations[index].notice(now, last);
        }
        // The joins at the start have no line.
        let plain = !line.is_empty() && is_plain(line);
        for failure in &came.failures {
            let words = match (plain, came.perhaps) {
                (true, true) => format!("{failure}: it may or may not have been sent: {line}"),
                (true, false) => format!("{failure}; not sent: {line}"),
                (false, _) => failure.clone(),
            };
            self.conversations[index].scrollback.push(now, What::Error(words.into()));
        }
        if !plain || came.failures.is_empty() {
            return;
        }
        self.keep_typed(line);
        // A line that may have been sent does not return to the draft: one more Enter would send it again.
        if there.is_some() && !came.perhaps && self.conversations[index].draft.is_empty() {
            self.conversations[index].draft.set(line);
        }
    }

    /// Runs a command of the full screen.
    pub fn local(&mut self, op: LocalOp, rest: &str) {
        match op {
            // The hub handles these two.
            LocalOp::Me | LocalOp::Query => {}
            LocalOp::Go => self.go_to(rest),
            LocalOp::Mute => self.mute(rest),
            LocalOp::Away => match (self.away.is_some(), rest.is_empty()) {
                (true, true) => self.be_back(),
                (_, true) => self.go_away("away".to_owned()),
                (_, false) => {
                    self.be_back();
                    self.go_away(rest.to_owned());
                }
            },
            LocalOp::Clear => self.here_mut().clear(),
            LocalOp::Search => {
                self.start_search();
                if let Mode::Searching(search) = &mut self.mode {
                    search.text = rest.to_owned();
                }
                self.search_further(true);
            }
            LocalOp::Keys => self.mode = Mode::Helping(0),
        }
    }

    /// A conversation by its name, or by its number in the list.
    fn named(&self, name: &str) -> Option<usize> {
        let name = name.trim_matches('"').trim_start_matches('#');
        let number = name.parse::<usize>().ok().and_then(|n| n.checked_sub(1));
        let all = || self.conversations.iter();
        let exact = all().position(|c| c.label() == name || c.name() == name);
        let number = number.filter(|n| *n < self.conversations.len());
        exact.or_else(|| all().position(|c| c.name().eq_ignore_ascii_case(name))).or(number)
    }

    fn go_to(&mut self, name: &str) {
        match self.named(name) {
            Some(index) => self.go(index),
            None => {
                let words = format!(
                    "there is no conversation {}; /join a channel or /query a person",
                    safe_line(name)
                );
                let now = self.now;
                self.here_mut().scrollback.push(now, What::Error(words.into()));
            }
        }
    }

    /// Mutes or unmutes a conversation.
    pub(super) fn mute(&mut self, name: &str) {
        let index = if name.is_empty() { Some(self.current) } else { self.named(name) };
        let Some(index) = index else { return self.go_to(name) };
        let conversation = &mut self.conversations[index];
        conversation.muted = !conversation.muted;
        let words = if conversation.muted { "is muted" } else { "is no longer muted" };
        let words = format!("{} {words}", conversation.name());
        self.flash(words);
    }

    pub(super) fn start_search(&mut self) {
        let before = self.here().place;
        self.mode = Mode::Searching(Search { before, ..Search::default() });
    }
}
