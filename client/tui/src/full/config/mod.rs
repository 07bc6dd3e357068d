//! Loads and validates `hubbub/terminal.toml` from the user's configuration directory.
//!
//! All errors are reported together, each with its position and key. The caller applies `--name`
//! and `--join` on top of the result.

pub(crate) mod theme;
mod values;

use crate::full::input::keys::Keymap;
use hubbub_console::connect::config_dir;
use hubbub_console::exit::Failure;

use hubbub_shared::config_file;
use hubbub_shared::names::{Pattern, closest_match, quote};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml::Spanned;
use toml::de::DeValue;

/// A complete configuration file with every default commented out.
#[cfg(test)]
pub(super) const EXAMPLE: &str = include_str!("example.toml");

/// The settings of the full-screen interface. `example.toml` documents them for users, with their
/// defaults.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct TuiConfig {
    /// The client name, unless `--name` is given. If `None`, the hub generates one.
    pub name: Option<String>,
    pub theme: theme::ThemeChoice,
    /// Channels to join at startup, in addition to those of the previous session.
    pub join: Vec<Pattern>,
    /// Whether to rejoin the previous session's channels.
    pub rejoin: bool,
    /// Whether to show the member list, if the terminal is wide enough.
    pub show_members: bool,
    /// Whether to show the conversation list, if the terminal is wide enough.
    pub show_conversations: bool,
    /// Whether to capture the mouse for scrolling and clicking. The terminal's own selection then
    /// requires Shift.
    pub mouse: bool,
    /// Maximum number of scrollback entries per conversation, from 100 to 1,000,000. Each entry
    /// takes a few hundred bytes.
    pub scrollback: usize,
    /// Number of messages to fetch when joining a channel, from 0 to 1,000.
    pub history_limit: u32,
    /// Maximum number of lines that a message can have without requiring confirmation, from 0
    /// (always confirm) to 1,000.
    pub paste_lines: usize,
    /// The `strftime` format of timestamps, at most 12 columns wide. Empty to hide them.
    pub time_format: String,
    /// Up to 100 words that highlight a message and ring the bell.
    pub highlight: Vec<String>,
    /// Idle time after which the user is marked as away, from 10 s to 7 days. `None` disables this.
    pub away_after: Option<Duration>,
    pub bell: BellPolicy,
    /// Whether to show the active conversation and the number of unread mentions in the window
    /// title.
    pub title: bool,
    /// Maximum frame rate, from 10 to 240 per second. Higher rates reduce input latency but use
    /// more CPU under heavy traffic.
    pub max_frame_rate: u16,
    pub keys: Keymap,
}

/// Selects the messages that ring the terminal bell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BellPolicy {
    /// Mentions, direct messages and high-priority messages.
    Mentions,
    /// All messages from other users, except low-priority ones.
    All,
    Never,
}

impl Default for TuiConfig {
    fn default() -> Self {
        Self {
            name: None,
            theme: theme::ThemeChoice::Auto,
            join: Vec::new(),
            rejoin: true,
            show_members: true,
            show_conversations: true,
            mouse: true,
            scrollback: 10_000,
            history_limit: 50,
            paste_lines: 5,
            time_format: "%H:%M".into(),
            highlight: Vec::new(),
            away_after: Some(Duration::from_secs(15 * 60)),
            bell: BellPolicy::Mentions,
            title: true,
            max_frame_rate: 100,
            keys: Keymap::default(),
        }
    }
}

/// A TOML value with its position in the file.
type ConfigValue<'a> = &'a Spanned<DeValue<'a>>;
/// Validates a value and stores it in the configuration.
type Setter = fn(&mut TuiConfig, ConfigValue<'_>) -> Result<(), ConfigError>;

/// All top-level keys, including the `[keys]` table. The `people` key controls the member list.
const OPTIONS: &[(&str, Setter)] = &[
    ("name", |config, value| {
        values::name(value).map(|name| config.name = name)
    }),
    ("theme", |config, value| {
        values::one_of(value, theme::CHOICES).map(|theme| config.theme = theme)
    }),
    ("join", |config, value| {
        values::patterns(value).map(|join| config.join = join)
    }),
    ("rejoin", |config, value| {
        values::boolean(value).map(|rejoin| config.rejoin = rejoin)
    }),
    ("people", |config, value| {
        values::boolean(value).map(|shown| config.show_members = shown)
    }),
    ("conversations", |config, value| {
        values::boolean(value).map(|shown| config.show_conversations = shown)
    }),
    ("mouse", |config, value| {
        values::boolean(value).map(|mouse| config.mouse = mouse)
    }),
    ("scrollback", |config, value| {
        values::integer(value, 100..=1_000_000).map(|n| config.scrollback = n)
    }),
    ("history", |config, value| {
        values::integer(value, 0..=1000).map(|n| config.history_limit = n)
    }),
    ("paste-lines", |config, value| {
        values::integer(value, 0..=1000).map(|n| config.paste_lines = n)
    }),
    ("time", |config, value| {
        values::time(value).map(|time| config.time_format = time)
    }),
    ("highlight", |config, value| {
        values::words(value).map(|words| config.highlight = words)
    }),
    ("away-after", |config, value| {
        values::away_after(value).map(|time| config.away_after = time)
    }),
    ("bell", |config, value| {
        values::one_of(value, BELL_POLICIES).map(|bell| config.bell = bell)
    }),
    ("title", |config, value| {
        values::boolean(value).map(|title| config.title = title)
    }),
    ("frames", |config, value| {
        values::integer(value, 10..=240).map(|n| config.max_frame_rate = n)
    }),
    ("keys", |config, value| {
        values::keys(value).map(|keys| config.keys = keys)
    }),
];

const BELL_POLICIES: &[(&str, BellPolicy)] = &[
    ("mentions", BellPolicy::Mentions),
    ("all", BellPolicy::All),
    ("never", BellPolicy::Never),
];

/// An invalid configuration value.
#[derive(Debug)]
struct ConfigError {
    span: Range<usize>,
    message: String,
    /// The key to report, if it is more specific than the top-level one.
    key: Option<String>,
}

impl ConfigError {
    fn new(span: Range<usize>, message: impl Into<String>) -> Self {
        ConfigError {
            span,
            message: message.into(),
            key: None,
        }
    }
}

/// Loads the file at `explicit_path`, which must exist, or else the user's configuration file,
/// which is optional.
pub(super) fn load(explicit_path: Option<&Path>) -> Result<TuiConfig, Failure> {
    let Some(path) = explicit_path.map(Path::to_owned).or_else(default_path) else {
        return Ok(TuiConfig::default());
    };
    let text = match config_file::read(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound && explicit_path.is_none() => {
            return Ok(TuiConfig::default());
        }
        text => text.map_err(|e| Failure::usage(e.to_string()))?,
    };
    let location = |line, column| format!("{}:{line}:{column}", path.display());
    parse_with_locations(&text, location).map_err(Failure::usage)
}

/// Returns the path of the user's configuration file.
pub(super) fn default_path() -> Option<PathBuf> {
    config_dir().map(|dir| dir.join("terminal.toml"))
}

/// Parses a configuration. The error lists all problems, one per line.
#[cfg(test)]
pub(super) fn parse(text: &str) -> Result<TuiConfig, String> {
    parse_with_locations(text, |line, column| format!("line {line}, column {column}"))
}

fn parse_with_locations(
    text: &str,
    location: impl Fn(usize, usize) -> String,
) -> Result<TuiConfig, String> {
    let mut errors = Vec::new();
    let mut report = |offset: usize, message: String| {
        let (line, column) = config_file::position(text, offset);
        errors.push((offset, format!("{}: {message}", location(line, column))));
    };

    let mut config = TuiConfig::default();
    match config_file::parse(text) {
        Err((offset, message)) => report(offset, message),
        Ok(table) => {
            for (key, value) in table.iter() {
                let name: &str = key.get_ref();
                let Some((_, set)) = OPTIONS.iter().find(|(known, _)| *known == name) else {
                    report(key.span().start, unknown_setting(name));
                    continue;
                };
                if let Err(ConfigError { span, message, key }) = set(&mut config, value) {
                    let key = key.as_deref().unwrap_or(name);
                    report(span.start, format!("{key}: {message}"));
                }
            }
        }
    }

    if errors.is_empty() {
        return Ok(config);
    }
    errors.sort();
    let lines: Vec<String> = errors.into_iter().map(|(_, line)| line).collect();
    Err(lines.join("\n"))
}

fn unknown_setting(key: &str) -> String {
    let names = || OPTIONS.iter().map(|(name, _)| *name);
    match closest_match(key, names()) {
        Some(suggestion) => format!("unknown setting {}; did you mean {suggestion}?", quote(key)),
        None => {
            let all = names().collect::<Vec<_>>().join(", ");
            format!("unknown setting {}; expected one of {all}", quote(key))
        }
    }
}

#[cfg(test)]
mod tests;
