//! Tab completion. This file has the rules for commands, their arguments, and names in text, and the state of
//! the popup. Pure: the caller provides the names.

use crate::terminal::local::{LocalCommand, LOCAL_COMMANDS};
use hubbub_shared::command::{Arg, ArgKind, Op, Encodings, CommandSpec, COMMANDS};
use hubbub_shared::encoding::text;

/// Maximum number of candidates. The popup shows a dozen; with fifty, people type another letter.
pub const MAX_CANDIDATES: usize = 50;

/// Matches inside a word count from this many letters on.
const MIN_SUBSTRING_LEN: usize = 2;

/// The kind of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgType {
    /// A command, without its slash.
    Command,
    /// A channel.
    Channel,
    /// A client.
    User,
    /// A service.
    Service,
    /// One of a few words.
    Choice(&'static [&'static str]),
    /// Text up to the end of the line, with people, `@people` and `#channels` in it.
    Text,
    /// Something that cannot be completed.
    Other,
}

/// One command, as completion sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommandInfo<'a> {
    /// Its name, without the slash.
    pub name: &'a str,
    /// Other names, offered where they are typed.
    pub aliases: &'a [&'static str],
    /// What is written behind the name; empty for a command without arguments.
    pub usage: &'a str,
    /// One line of help.
    pub about: &'a str,
    /// What its arguments are, in order. [`ArgType::Text`] stands for all that follow.
    pub arg_types: Vec<ArgType>,
    /// Whether the last argument may be given many times.
    pub repeats: bool,
    /// Names of `name=VALUE` arguments, which are not counted among the others.
    pub flags: Vec<&'a str>,
}

impl CommandInfo<'static> {
    /// The row of a command of the hub.
    pub fn from_spec(spec: &'static CommandSpec) -> Self {
        CommandInfo {
            name: spec.name,
            aliases: spec.aliases,
            usage: spec.usage,
            about: spec.about,
            arg_types: (0..positional(spec).count()).map(|index| spec_arg_type(spec, index)).collect(),
            repeats: positional(spec).last().is_some_and(|arg| arg.kind == ArgKind::Words),
            flags: spec.args.iter().filter(|arg| arg.kind == ArgKind::Flag).map(|arg| arg.name).collect(),
        }
    }

    /// The row of a command of the terminal.
    fn from_local(local: &'static LocalCommand) -> Self {
        CommandInfo {
            name: local.name,
            aliases: local.aliases,
            usage: local.usage,
            about: local.about,
            arg_types: local.arg_types.to_vec(),
            ..CommandInfo::default()
        }
    }

    /// The rows of all commands that can be typed.
    pub fn all() -> Vec<Self> {
        let hub = COMMANDS.iter().filter(|spec| spec.encodings != Encodings::JsonOnly).map(CommandInfo::from_spec);
        hub.chain(LOCAL_COMMANDS.iter().map(CommandInfo::from_local)).collect()
    }
}

impl CommandInfo<'_> {
    fn has_name(&self, word: &str) -> bool {
        self.name.eq_ignore_ascii_case(word) || self.aliases.iter().any(|a| a.eq_ignore_ascii_case(word))
    }

    fn arg_type(&self, index: usize) -> ArgType {
        match (self.arg_types.get(index), self.arg_types.last()) {
            (Some(arg_type), _) => *arg_type,
            (None, Some(ArgType::Text)) => ArgType::Text,
            (None, Some(last)) if self.repeats => *last,
            _ => ArgType::Other,
        }
    }

    fn is_flag(&self, word: &str) -> bool {
        word.split_once('=').is_some_and(|(name, _)| self.flags.iter().any(|f| f.eq_ignore_ascii_case(name)))
    }
}

/// The arguments that are told apart by their place.
fn positional(spec: &CommandSpec) -> impl Iterator<Item = &Arg> {
    spec.args.iter().filter(|arg| !matches!(arg.kind, ArgKind::Flag | ArgKind::JsonOnly))
}

/// What the n-th argument of a command of the hub is, from 0, by the table.
pub fn spec_arg_type(spec: &CommandSpec, index: usize) -> ArgType {
    let repeated =
        positional(spec).last().filter(|arg| matches!(arg.kind, ArgKind::Words | ArgKind::RestOfLine | ArgKind::Data));
    let Some(arg) = positional(spec).nth(index).or(repeated) else { return ArgType::Other };
    match (arg.kind, arg.name, spec.op) {
        (ArgKind::Choice(choices), ..) => ArgType::Choice(choices),
        (.., Op::Help) if index == 0 => ArgType::Command,
        (.., Op::Help) => ArgType::Other,
        (ArgKind::RestOfLine | ArgKind::Data, ..) => ArgType::Text,
        (_, "channel" | "channels", _) => ArgType::Channel,
        (_, "service", _) => ArgType::Service,
        (_, "to", _) | (_, "name", Op::Whois) => ArgType::User,
        _ => ArgType::Other,
    }
}

/// Everything that can be completed. Recently used names come first.
#[derive(Debug, Clone, Copy)]
pub struct CompletionSources<'a> {
    /// All commands.
    pub commands: &'a [CommandInfo<'a>],
    /// Channels, without `#`.
    pub channels: &'a [String],
    /// Clients.
    pub users: &'a [String],
    /// Services.
    pub services: &'a [String],
}

/// One candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The text that replaces the word.
    pub text: String,
    /// The text beside it in the popup.
    pub about: String,
}

/// The candidates for the word at the cursor; there is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    /// The first byte of the line that is replaced.
    pub start: usize,
    /// The byte behind the last.
    pub end: usize,
    /// The best first.
    pub candidates: Vec<Candidate>,
}

/// The word at the cursor, and its context.
struct Word<'a> {
    start: usize,
    end: usize,
    /// The part of the word before the cursor.
    prefix: &'a str,
    context: WordContext,
}

enum WordContext {
    /// `/wh`
    CommandName,
    Argument(ArgType),
    Text,
}

impl<'a> Word<'a> {
    fn at_cursor(line: &'a str, cursor: usize, commands: &[CommandInfo<'_>]) -> Self {
        let cursor = line.floor_char_boundary(cursor);
        let (before, after) = line.split_at(cursor);
        let start = before
            .char_indices()
            .rev()
            .find(|(_, c)| c.is_whitespace())
            .map_or(0, |(pos, c)| pos + c.len_utf8());
        let end = after.find(char::is_whitespace).map_or(line.len(), |pos| cursor + pos);
        let is_command = line.starts_with('/') && !line.starts_with("//");
        let context = match () {
            () if !is_command => WordContext::Text,
            () if start == 0 => WordContext::CommandName,
            () => match next_arg_type(&line[..start], commands) {
                ArgType::Text => WordContext::Text,
                arg_type => WordContext::Argument(arg_type),
            },
        };
        Word { start, end, prefix: &before[start..], context }
    }
}

/// The kind of the argument after these words of a command.
fn next_arg_type(before: &str, commands: &[CommandInfo<'_>]) -> ArgType {
    let mut words = text::split_arguments(&before[1..]);
    // `/ name` is no command.
    let name = words.next().filter(|name| before[1..].starts_with(name));
    let Some(command) = name.and_then(|name| commands.iter().find(|command| command.has_name(name))) else {
        return ArgType::Other;
    };
    command.arg_type(words.filter(|word| !command.is_flag(word)).count())
}

/// The list that completes the word at the cursor, for callers that fetch it first. Never [`ArgType::Text`]:
/// in text it is a person or a channel, depending on how the word starts.
pub fn arg_type_at_cursor(line: &str, cursor: usize, commands: &[CommandInfo<'_>]) -> ArgType {
    let word = Word::at_cursor(line, cursor, commands);
    match word.context {
        WordContext::CommandName => ArgType::Command,
        WordContext::Argument(arg_type) => arg_type,
        WordContext::Text if word.prefix.starts_with('#') => ArgType::Channel,
        WordContext::Text if word.prefix.is_empty() => ArgType::Other,
        WordContext::Text => ArgType::User,
    }
}

/// What the word at the cursor may become; none if nothing is known that fits. What stands before
/// the cursor is looked for, and the whole word is replaced. A cursor that is no place in the line
/// counts as the nearest before it.
pub fn complete(line: &str, cursor: usize, sources: &CompletionSources<'_>) -> Option<Completion> {
    let Word { start, mut end, prefix, context } = Word::at_cursor(line, cursor, sources.commands);
    let mut candidates = match context {
        WordContext::CommandName => command_candidates(prefix.strip_prefix('/').unwrap_or(prefix), sources.commands, "/"),
        WordContext::Argument(arg_type) => argument_candidates(arg_type, prefix, sources),
        WordContext::Text => text_candidates(prefix, line[..start].trim().is_empty(), sources),
    };
    // The word is complete already: only the space is missing.
    if let [only] = &mut candidates[..] {
        if only.text == line[start..end] {
            only.text.push(' ');
        }
    }
    // An existing space replaces the inserted one.
    if line[end..].starts_with(' ') && candidates.iter().all(|c| c.text.ends_with(' ')) {
        end += 1;
    }
    (!candidates.is_empty()).then_some(Completion { start, end, candidates })
}

fn argument_candidates(arg_type: ArgType, prefix: &str, sources: &CompletionSources<'_>) -> Vec<Candidate> {
    // People type `#` or `@` where the hub wants the bare name.
    let name = prefix.trim_start_matches(match arg_type {
        ArgType::Channel => &['#', '"'][..],
        ArgType::User => &['@'],
        _ => &['/'],
    });
    match arg_type {
        ArgType::Command => command_candidates(name, sources.commands, ""),
        ArgType::Channel => name_candidates(name, sources.channels, "", " "),
        ArgType::User => name_candidates(name, sources.users, "", " "),
        ArgType::Service => name_candidates(prefix, sources.services, "", " "),
        ArgType::Choice(choices) => name_candidates(prefix, choices, "", " "),
        ArgType::Text | ArgType::Other => Vec::new(),
    }
}

fn text_candidates(prefix: &str, is_first_word: bool, sources: &CompletionSources<'_>) -> Vec<Candidate> {
    match (prefix.chars().next(), is_first_word) {
        (None, _) => Vec::new(),
        (Some('@'), _) => name_candidates(&prefix[1..], sources.users, "@", ""),
        (Some('#'), _) => name_candidates(&prefix[1..], sources.channels, "#", ""),
        // `eve:` was completed before, or typed by somebody who knows.
        (_, true) => name_candidates(prefix.trim_end_matches([':', ',']), sources.users, "", ": "),
        (_, false) => name_candidates(prefix, sources.users, "", " "),
    }
}

fn name_candidates(prefix: &str, list: &[impl AsRef<str>], sigil: &str, suffix: &str) -> Vec<Candidate> {
    let mut best: Vec<&str> = best_matches(list.iter().map(AsRef::as_ref), |name| rank(prefix, name));
    // An exact match comes first, and clients without a name, such as scripts, come last.
    best.sort_by_key(|name| (!name.eq_ignore_ascii_case(prefix), name.starts_with("anon-")));
    best
        .into_iter()
        .map(|name| Candidate {
            text: format!("{sigil}{}{suffix}", text::quoted(name)),
            about: String::new(),
        })
        .collect()
}

/// Commands by their names, then by other names where those alone begin like what was typed.
fn command_candidates(prefix: &str, commands: &[CommandInfo<'_>], sigil: &str) -> Vec<Candidate> {
    let alias = |command: &CommandInfo<'_>| {
        let matching = command.aliases.iter().copied().filter(|alias| rank(prefix, alias) == Some(0));
        matching.min_by_key(|alias| alias.len())
    };
    let mut found = best_matches(commands.iter(), |command| match (rank(prefix, command.name), alias(command)) {
        (Some(0), _) => Some(0),
        (_, Some(_)) => Some(1),
        (Some(class), None) => Some(class + 1),
        (None, None) => None,
    });
    found.sort_by_key(|command| !command.has_name(prefix));
    let mut candidates = Vec::with_capacity(found.len());
    for command in found {
        let matched_alias = alias(command).filter(|_| rank(prefix, command.name) != Some(0));
        let space = if command.usage.is_empty() { "" } else { " " };
        let text = format!("{sigil}{}{space}", matched_alias.unwrap_or(command.name));
        let usage = match matched_alias {
            Some(_) => format!("= {}{space}{}", command.name, command.usage),
            None => command.usage.to_string(),
        };
        let about =
            if usage.is_empty() { command.about.to_string() } else { format!("{usage} · {}", command.about) };
        candidates.push(Candidate { text, about });
    }
    candidates
}

/// Classes of [`rank`], and the one that the other names of commands stand in.
const RANK_CLASSES: usize = 4;

/// The best of a list, class by class, each in the order of the list; what stands twice comes once.
fn best_matches<T: PartialEq + Copy>(list: impl Iterator<Item = T>, rank: impl Fn(T) -> Option<usize>) -> Vec<T> {
    let mut classes: [Vec<T>; RANK_CLASSES] = Default::default();
    for item in list {
        let Some(class) = rank(item).and_then(|class| classes.get_mut(class)) else { continue };
        if class.len() < MAX_CANDIDATES && !class.contains(&item) {
            class.push(item);
        }
    }
    let mut best = classes.concat();
    best.truncate(MAX_CANDIDATES);
    best
}

/// How well a name fits what was typed: 0 begins with it, 1 has a part that does (`ops.db` and
/// `db`), 2 holds it somewhere. The case of ASCII letters does not count.
fn rank(prefix: &str, name: &str) -> Option<usize> {
    let (prefix, name) = (prefix.as_bytes(), name.as_bytes());
    if prefix.is_empty() {
        return Some(0);
    }
    let mut substring_rank = None;
    for (pos, part) in name.windows(prefix.len()).enumerate() {
        if !part.eq_ignore_ascii_case(prefix) {
            continue;
        }
        match pos.checked_sub(1).map(|before| name[before]) {
            None => return Some(0),
            Some(separator) if separator.is_ascii() && !separator.is_ascii_alphanumeric() => return Some(1),
            Some(_) if prefix.len() >= MIN_SUBSTRING_LEN => substring_rank = Some(2),
            Some(_) => {}
        }
    }
    substring_rank
}

/// The open popup: the completion, the text it was made for, and the selected candidate.
#[derive(Debug, Clone)]
pub struct CompletionMenu {
    line: String,
    cursor: usize,
    completion: Completion,
    /// None: the text is as it was typed.
    selected: Option<usize>,
}

impl CompletionMenu {
    /// Opens a popup; nothing is chosen yet.
    pub fn new(line: &str, cursor: usize, completion: Completion) -> Self {
        CompletionMenu { line: line.to_string(), cursor: line.floor_char_boundary(cursor), completion, selected: None }
    }

    /// All candidates, for the popup.
    pub fn candidates(&self) -> &[Candidate] {
        &self.completion.candidates
    }

    /// Which one is chosen.
    pub fn selected_index(&self) -> Option<usize> {
        self.selected
    }

    /// The one that is chosen.
    pub fn selected(&self) -> Option<&Candidate> {
        self.completion.candidates.get(self.selected?)
    }

    /// Chooses the next; behind the last comes the first.
    pub fn next(&mut self) -> Option<&Candidate> {
        let count = self.candidates().len();
        self.selected = self.selected.map_or(0, |index| index + 1).checked_rem(count);
        self.selected()
    }

    /// Chooses the one before; before the first comes the last.
    pub fn previous(&mut self) -> Option<&Candidate> {
        let count = self.candidates().len();
        self.selected = self.selected.filter(|index| *index > 0).unwrap_or(count).checked_sub(1);
        self.selected()
    }

    /// The text with the chosen candidate in it, and the cursor behind that; the text as it was
    /// where none is chosen.
    pub fn apply(&self) -> (String, usize) {
        let Completion { start, end, .. } = self.completion;
        match (self.selected(), self.line.get(..start), self.line.get(end..)) {
            (Some(candidate), Some(before), Some(after)) => {
                (format!("{before}{}{after}", candidate.text), start + candidate.text.len())
            }
            _ => (self.line.clone(), self.cursor),
        }
    }

    /// Cancels: restores the text and the cursor.
    pub fn revert(&mut self) -> (String, usize) {
        self.selected = None;
        self.apply()
    }
}

#[cfg(test)]
mod tests;
