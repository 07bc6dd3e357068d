//! Tab completion for commands, command arguments, and user and channel names in message text.

use crate::local_commands::{CHAT_COMMANDS, LOCAL_COMMANDS, LocalCommand};
use hubbub_shared::encoding::text;
use hubbub_shared::protocol::command::{Arg, ArgKind, COMMANDS, CommandSpec, Encodings, Op};
use std::collections::HashSet;

/// Maximum number of candidates. In a longer list, typing another letter would be faster than
/// scrolling.
pub(crate) const MAX_CANDIDATES: usize = 50;

/// Minimum length of the typed text for it to match in the middle of a word.
const MIN_SUBSTRING_LEN: usize = 2;

/// The type of an argument, which determines its completion candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArgType {
    /// A command name, without the slash.
    Command,
    Channel,
    User,
    Service,
    /// One of a fixed set of keywords.
    Choice(&'static [&'static str]),
    /// Free text up to the end of the line, in which user names, `@user` and `#channel` are
    /// completed.
    Text,
    /// An argument without completion.
    Other,
}

/// The completion metadata of a hub command or local command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommandInfo<'a> {
    /// The name, without the slash.
    pub name: &'a str,
    /// Alternative names.
    pub aliases: &'a [&'static str],
    /// The types of the positional arguments. A final [`ArgType::Text`] covers the rest of the
    /// line.
    pub arg_types: Vec<ArgType>,
    /// Whether the last argument can be repeated.
    pub repeats: bool,
    /// The names of `name=VALUE` arguments, which are not positional.
    pub flags: Vec<&'a str>,
}

impl CommandInfo<'static> {
    pub(crate) fn from_spec(spec: &'static CommandSpec) -> Self {
        CommandInfo {
            name: spec.name,
            aliases: spec.aliases,
            arg_types: (0..positional_args(spec).count())
                .map(|index| spec_arg_type(spec, index))
                .collect(),
            repeats: positional_args(spec)
                .last()
                .is_some_and(|arg| arg.kind == ArgKind::Words),
            flags: spec
                .args
                .iter()
                .filter(|arg| arg.kind == ArgKind::Flag)
                .map(|arg| arg.name)
                .collect(),
        }
    }

    fn from_local(local: &'static LocalCommand) -> Self {
        CommandInfo {
            name: local.name,
            aliases: local.aliases,
            arg_types: local.arg_types.to_vec(),
            ..CommandInfo::default()
        }
    }

    /// Returns all commands that can be typed.
    pub(crate) fn all() -> Vec<Self> {
        let hub = COMMANDS
            .iter()
            .filter(|spec| spec.encodings != Encodings::JsonOnly)
            .filter(|spec| LocalCommand::find(spec.name).is_none())
            .map(CommandInfo::from_spec);
        hub.chain(LOCAL_COMMANDS.iter().map(CommandInfo::from_local))
            .collect()
    }
}

impl CommandInfo<'_> {
    fn has_name(&self, word: &str) -> bool {
        self.name.eq_ignore_ascii_case(word)
            || self.aliases.iter().any(|a| a.eq_ignore_ascii_case(word))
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
        word.split_once('=')
            .is_some_and(|(name, _)| self.flags.iter().any(|f| f.eq_ignore_ascii_case(name)))
    }
}

/// Returns the positional arguments of a hub command.
fn positional_args(spec: &CommandSpec) -> impl Iterator<Item = &Arg> {
    spec.args
        .iter()
        .filter(|arg| !matches!(arg.kind, ArgKind::Flag | ArgKind::JsonOnly))
}

/// Returns the type of a hub command's positional argument at `index`.
pub(crate) fn spec_arg_type(spec: &CommandSpec, index: usize) -> ArgType {
    let repeated = positional_args(spec).last().filter(|arg| {
        matches!(
            arg.kind,
            ArgKind::Words | ArgKind::RestOfLine | ArgKind::Data
        )
    });
    let Some(arg) = positional_args(spec).nth(index).or(repeated) else {
        return ArgType::Other;
    };
    match (arg.kind, arg.name, spec.op) {
        (ArgKind::Choice(choices), ..) => ArgType::Choice(choices),
        (.., Op::Help) if index == 0 => ArgType::Command,
        (.., Op::Help) => ArgType::Other,
        (ArgKind::RestOfLine | ArgKind::Data, ..) => ArgType::Text,
        (_, "channel" | "channels", _) => ArgType::Channel,
        (_, "service", _) => ArgType::Service,
        (_, "to" | "members" | "people" | "person", _) | (_, "name", Op::Whois | Op::People) => {
            ArgType::User
        }
        _ => ArgType::Other,
    }
}

/// The names available for completion, each list in order of preference.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CompletionSources<'a> {
    pub commands: &'a [CommandInfo<'a>],
    /// Channel names, without `#`.
    pub channels: &'a [String],
    pub users: &'a [String],
    pub services: &'a [String],
}

/// A possible completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The text that replaces the word.
    pub text: String,
    /// The description displayed in the popup.
    pub about: String,
}

/// The candidates for the word at the cursor. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Completions {
    /// The start of the byte range to replace.
    pub start: usize,
    /// The exclusive end of that range.
    pub end: usize,
    /// Ordered from best to worst.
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
    /// The first word of a command, such as `/wh`.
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
        let end = after
            .find(char::is_whitespace)
            .map_or(line.len(), |pos| cursor + pos);

        let is_command = line.starts_with('/') && !line.starts_with("//");
        let context = if !is_command {
            WordContext::Text
        } else if start == 0 {
            WordContext::CommandName
        } else {
            match next_arg_type(&line[..start], commands) {
                ArgType::Text => WordContext::Text,
                arg_type => WordContext::Argument(arg_type),
            }
        };
        Word {
            start,
            end,
            prefix: &before[start..],
            context,
        }
    }
}

/// Returns the type of the argument that follows the partial command `before`.
fn next_arg_type(before: &str, commands: &[CommandInfo<'_>]) -> ArgType {
    let mut words = text::split_arguments(&before[1..]);
    // The name must directly follow the slash.
    let name = words.next().filter(|name| before[1..].starts_with(name));
    let Some(command) =
        name.and_then(|name| commands.iter().find(|command| command.has_name(name)))
    else {
        return ArgType::Other;
    };
    command.arg_type(words.filter(|word| !command.is_flag(word)).count())
}

/// Returns the kind of name that the word at the cursor can be completed to, so that the caller can
/// fetch such names from the hub first.
///
/// Never returns [`ArgType::Text`]: a word in free text is a channel if it starts with `#`,
/// otherwise a user.
pub(crate) fn arg_type_at_cursor(
    line: &str,
    cursor: usize,
    commands: &[CommandInfo<'_>],
) -> ArgType {
    let word = Word::at_cursor(line, cursor, commands);
    match word.context {
        WordContext::CommandName => ArgType::Command,
        WordContext::Argument(arg_type) => arg_type,
        WordContext::Text if word.prefix.starts_with('#') => ArgType::Channel,
        WordContext::Text if word.prefix.is_empty() => ArgType::Other,
        WordContext::Text => ArgType::User,
    }
}

/// Returns the completions for the word at `cursor`, or `None` if nothing matches.
///
/// The part before the cursor is matched, and the whole word is replaced. A cursor that is out of
/// range or inside a character is rounded down.
pub(crate) fn complete(
    line: &str,
    cursor: usize,
    sources: &CompletionSources<'_>,
) -> Option<Completions> {
    let Word {
        start,
        mut end,
        prefix,
        context,
    } = Word::at_cursor(line, cursor, sources.commands);
    let mut candidates = match context {
        WordContext::CommandName => command_candidates(prefix.trim_start_matches('/')),
        WordContext::Argument(arg_type) => argument_candidates(arg_type, prefix, sources),
        WordContext::Text => text_candidates(prefix, line[..start].trim().is_empty(), sources),
    };
    // If the word is already complete, append a space.
    if let [single_candidate] = &mut candidates[..]
        && single_candidate.text == line[start..end]
    {
        single_candidate.text.push(' ');
    }
    // Avoid a double space after the completion.
    if line[end..].starts_with(' ') && candidates.iter().all(|c| c.text.ends_with(' ')) {
        end += 1;
    }
    (!candidates.is_empty()).then_some(Completions {
        start,
        end,
        candidates,
    })
}

fn argument_candidates(
    arg_type: ArgType,
    prefix: &str,
    sources: &CompletionSources<'_>,
) -> Vec<Candidate> {
    // Drop a leading `#`, `@`, `/` or quote, because the candidates are bare names.
    let name = prefix.trim_start_matches(match arg_type {
        ArgType::Channel => &['#', '"'][..],
        ArgType::User => &['@'],
        _ => &['/'],
    });
    match arg_type {
        ArgType::Command => {
            let names: Vec<&str> = sources.commands.iter().map(|it| it.name).collect();
            name_candidates(name, &names, "", "")
        }
        ArgType::Channel => name_candidates(name, sources.channels, "", " "),
        ArgType::User => name_candidates(name, sources.users, "", " "),
        ArgType::Service => name_candidates(prefix, sources.services, "", " "),
        ArgType::Choice(choices) => name_candidates(prefix, choices, "", " "),
        ArgType::Text | ArgType::Other => Vec::new(),
    }
}

fn text_candidates(
    prefix: &str,
    is_first_word: bool,
    sources: &CompletionSources<'_>,
) -> Vec<Candidate> {
    match (prefix.chars().next(), is_first_word) {
        (None, _) => Vec::new(),
        (Some('@'), _) => name_candidates(&prefix[1..], sources.users, "@", ""),
        (Some('#'), _) => name_candidates(&prefix[1..], sources.channels, "#", ""),
        // A name at the start of a line addresses that user, and may already end in `:` or `,`.
        (_, true) => name_candidates(prefix.trim_end_matches([':', ',']), sources.users, "", ": "),
        (_, false) => name_candidates(prefix, sources.users, "", " "),
    }
}

fn name_candidates(
    prefix: &str,
    list: &[impl AsRef<str>],
    sigil: &str,
    suffix: &str,
) -> Vec<Candidate> {
    let mut best = best_matches(prefix, list);
    // Sort an exact match first and generated names last.
    best.sort_by_key(|name| {
        (
            !name.eq_ignore_ascii_case(prefix),
            name.starts_with("anon-"),
        )
    });
    best.into_iter()
        .map(|name| Candidate {
            text: format!("{sigil}{}{suffix}", text::quoted(name)),
            about: String::new(),
        })
        .collect()
}

/// Returns the [`CHAT_COMMANDS`] that start with `prefix`.
fn command_candidates(prefix: &str) -> Vec<Candidate> {
    CHAT_COMMANDS
        .iter()
        .filter(|(name, _)| rank(prefix, name) == Some(0))
        .map(|(name, about)| Candidate {
            text: format!("/{name} "),
            about: (*about).to_owned(),
        })
        .collect()
}

/// Returns up to [`MAX_CANDIDATES`] distinct names that match `prefix`, stably sorted by rank.
fn best_matches<'a>(prefix: &str, list: &'a [impl AsRef<str>]) -> Vec<&'a str> {
    let mut seen = HashSet::new();
    let mut best: Vec<&str> = list.iter().map(AsRef::as_ref).collect();
    best.retain(|name| rank(prefix, name).is_some() && seen.insert(*name));
    best.sort_by_cached_key(|name| rank(prefix, name));
    best.truncate(MAX_CANDIDATES);
    best
}

/// Ranks how well `name` matches `prefix`, ignoring ASCII case: 0 at its start, 1 at a word
/// boundary (`db` in `ops.db`), 2 anywhere else.
fn rank(prefix: &str, name: &str) -> Option<usize> {
    let prefix = prefix.as_bytes();
    let name = name.as_bytes();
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
            Some(separator) if separator.is_ascii() && !separator.is_ascii_alphanumeric() => {
                return Some(1);
            }
            Some(_) if prefix.len() >= MIN_SUBSTRING_LEN => substring_rank = Some(2),
            Some(_) => {}
        }
    }
    substring_rank
}

/// The state of the completion popup: the original line, the candidates and the selection.
#[derive(Debug, Clone)]
pub(crate) struct CompletionMenu {
    line: String,
    cursor: usize,
    completion: Completions,
    /// The index of the selected candidate, or `None` to keep the original text.
    selected: Option<usize>,
}

impl CompletionMenu {
    /// Creates a menu with no selection.
    pub(crate) fn new(line: &str, cursor: usize, completion: Completions) -> Self {
        CompletionMenu {
            line: line.to_string(),
            cursor: line.floor_char_boundary(cursor),
            completion,
            selected: None,
        }
    }

    pub(crate) fn candidates(&self) -> &[Candidate] {
        &self.completion.candidates
    }

    pub(crate) fn selected_index(&self) -> Option<usize> {
        self.selected
    }

    pub(crate) fn selected(&self) -> Option<&Candidate> {
        self.completion.candidates.get(self.selected?)
    }

    /// Selects the next candidate, wrapping around.
    pub(crate) fn next(&mut self) -> Option<&Candidate> {
        let count = self.candidates().len();
        self.selected = self
            .selected
            .map_or(0, |index| index + 1)
            .checked_rem(count);
        self.selected()
    }

    /// Selects the previous candidate, wrapping around.
    pub(crate) fn previous(&mut self) -> Option<&Candidate> {
        let count = self.candidates().len();
        self.selected = self
            .selected
            .filter(|index| *index > 0)
            .unwrap_or(count)
            .checked_sub(1);
        self.selected()
    }

    /// Returns the line with the selected candidate inserted, and the cursor offset just past the
    /// candidate. Returns the original line and cursor if nothing is selected.
    pub(crate) fn apply(&self) -> (String, usize) {
        let Completions { start, end, .. } = self.completion;
        if let Some(Candidate { text, .. }) = self.selected()
            && let Some(before) = self.line.get(..start)
            && let Some(after) = self.line.get(end..)
        {
            return (format!("{before}{text}{after}"), start + text.len());
        }
        (self.line.clone(), self.cursor)
    }

    /// Clears the selection and returns the original line and cursor.
    pub(crate) fn revert(&mut self) -> (String, usize) {
        self.selected = None;
        self.apply()
    }
}

#[cfg(test)]
mod tests;
