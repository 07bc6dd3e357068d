//! The conversation switcher: the user's conversations, then people and their channels, and then
//! all other channels as a collapsed tree.

use super::picker::{MAX_QUERY_CHARS, rank};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::{ChannelName, is_system_channel};
use std::collections::{BTreeMap, HashSet};

/// Up to this many matches among the other channels are listed instead of being collapsed.
const MAX_UNGROUPED_MATCHES: usize = 8;

/// The action of a row of the switcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Shows the open conversation with this label.
    Show(String),
    /// Opens the direct conversation with this person.
    Person(String),
    /// Joins an existing channel.
    Join(String),
    /// Expands or collapses the channels that start with these tokens.
    Toggle(String),
    /// Creates a public channel.
    Create(String),
    /// Starts the command that creates a private channel.
    CreatePrivate(String),
}

/// A row of the switcher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SwitcherItem {
    /// The text that is displayed and matched.
    pub title: String,
    /// The kind of thing that the row stands for.
    pub about: String,
    pub choice: Choice,
}

/// The conversations, people and channels that the switcher lists.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// Conversations, people and people's channels, in order of preference.
    pub items: Vec<SwitcherItem>,
    /// The names of all other channels, which machines presumably use.
    pub other_channels: Vec<String>,
    pub can_create_private: bool,
}

/// The query, rows and selection of the switcher.
#[derive(Debug, Default)]
pub(crate) struct Switcher {
    directory: Directory,
    query: String,
    /// The prefixes whose channels are shown.
    expanded: HashSet<String>,
    rows: Vec<SwitcherItem>,
    /// The row that the user has moved to, if any.
    cursor: Option<Choice>,
}

impl Switcher {
    pub(crate) fn new(directory: Directory) -> Self {
        let mut switcher = Switcher::default();
        switcher.set_directory(directory);
        switcher
    }

    /// Replaces the directory, preserving the query and the selection.
    pub(crate) fn set_directory(&mut self, directory: Directory) {
        self.directory = directory;
        self.rebuild();
    }

    pub(crate) fn query(&self) -> &str {
        &self.query
    }

    /// Changes the query, and selects the best match.
    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut String)) {
        edit(&mut self.query);
        let chars = self.query.chars().filter(|c| !c.is_control());
        self.query = chars.take(MAX_QUERY_CHARS).collect();
        self.cursor = None;
        self.rebuild();
    }

    pub(crate) fn rows(&self) -> &[SwitcherItem] {
        &self.rows
    }

    /// Returns the index of the selected row. A row that creates a channel is selected only if the
    /// user has moved to it, so that a mistyped name creates nothing.
    pub(crate) fn selected(&self) -> Option<usize> {
        let is_cursor = |row: &SwitcherItem| Some(&row.choice) == self.cursor.as_ref();
        let is_existing = |row: &SwitcherItem| {
            !matches!(row.choice, Choice::Create(_) | Choice::CreatePrivate(_))
        };
        let rows = || self.rows.iter();
        rows()
            .position(is_cursor)
            .or_else(|| rows().position(is_existing))
    }

    pub(crate) fn choice(&self) -> Option<&Choice> {
        Some(&self.rows[self.selected()?].choice)
    }

    /// Selects the next or previous row, wrapping around.
    pub(crate) fn step(&mut self, down: bool) {
        let count = self.rows.len();
        let index = match self.selected() {
            Some(index) if down => (index + 1) % count,
            Some(index) => (index + count - 1) % count,
            None => 0,
        };
        self.cursor = self.rows.get(index).map(|row| row.choice.clone());
    }

    /// Expands or collapses the channels that start with `prefix`.
    pub(crate) fn toggle(&mut self, prefix: String) {
        if !self.expanded.remove(&prefix) {
            self.expanded.insert(prefix.clone());
        }
        self.cursor = Some(Choice::Toggle(prefix));
        self.rebuild();
    }

    fn rebuild(&mut self) {
        let query = self.query.trim().trim_start_matches('#');
        let items = &self.directory.items;
        let titles: Vec<&str> = items.iter().map(|item| item.title.as_str()).collect();
        let ranked = rank(query, &titles).into_iter();
        let mut rows: Vec<SwitcherItem> = ranked.map(|index| items[index].clone()).collect();

        let lowercase = query.to_lowercase();
        let others = self.directory.other_channels.iter().map(String::as_str);
        let (exact, others): (Vec<&str>, Vec<&str>) = others
            .filter(|name| name.to_lowercase().contains(&lowercase))
            .partition(|name| *name == query);
        rows.extend(exact.iter().map(|name| channel_row(name, 0)));
        if !query.is_empty() && others.len() <= MAX_UNGROUPED_MATCHES {
            rows.extend(others.iter().map(|name| channel_row(name, 0)));
        } else {
            self.push_tree(&others, 0, 0, &mut rows);
        }

        // An exact name comes first. If a person and a channel share it, the person does.
        let wants_channel = self.query.starts_with('#');
        let name = query.trim_start_matches('@');
        let exact_rank = |row: &SwitcherItem| match &row.choice {
            Choice::Person(person) if !wants_channel && person.eq_ignore_ascii_case(name) => 0,
            Choice::Show(label) => match label.strip_prefix('@') {
                Some(person) if !wants_channel && person.eq_ignore_ascii_case(name) => 0,
                _ if label == query => 1,
                _ => 2,
            },
            Choice::Join(channel) if channel == query => 1,
            _ => 2,
        };
        rows.sort_by_key(exact_rank);

        let is_taken = rows.first().is_some_and(|row| exact_rank(row) < 2);
        let is_valid = ChannelName::parse(query).is_ok() && !is_system_channel(query);
        if is_valid && !is_taken && !query.starts_with('@') {
            rows.push(create_row(
                "public",
                Choice::Create(query.to_owned()),
                query,
            ));
            if self.directory.can_create_private {
                let choice = Choice::CreatePrivate(query.to_owned());
                rows.push(create_row("private", choice, query));
            }
        }
        self.rows = rows;
    }

    /// Appends the rows for `names`, grouped by the token that starts at the byte offset `start`.
    fn push_tree(&self, names: &[&str], start: usize, depth: usize, rows: &mut Vec<SwitcherItem>) {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for name in names {
            // A prefix includes its final dot, so a channel is never in a group of its own name.
            let end = name[start..]
                .find('.')
                .map_or(name.len(), |dot| start + dot + 1);
            groups.entry(&name[..end]).or_default().push(name);
        }

        for (prefix, names) in groups {
            if names.len() == 1 || !prefix.ends_with('.') {
                rows.push(channel_row(names[0], depth));
                continue;
            }
            let is_expanded = self.expanded.contains(prefix);
            let arrow = if is_expanded { '▾' } else { '▸' };
            rows.push(SwitcherItem {
                title: format!(
                    "{}{arrow} {}",
                    "  ".repeat(depth),
                    prefix.trim_end_matches('.')
                ),
                about: pluralize(names.len(), "channel"),
                choice: Choice::Toggle(prefix.to_owned()),
            });
            if is_expanded {
                self.push_tree(&names, prefix.len(), depth + 1, rows);
            }
        }
    }
}

fn channel_row(name: &str, depth: usize) -> SwitcherItem {
    SwitcherItem {
        title: format!("{}{name}", "  ".repeat(depth)),
        about: "join channel".to_owned(),
        choice: Choice::Join(name.to_owned()),
    }
}

fn create_row(visibility: &str, choice: Choice, name: &str) -> SwitcherItem {
    SwitcherItem {
        title: format!("+ {name}"),
        about: format!("create a {visibility} channel"),
        choice,
    }
}
