//! The configuration of the full-screen terminal: `hubbub/terminal.toml` in the user's configuration folder,
//! read once at the start into checked values. It reports all mistakes at once, each with its line, its key,
//! what was found and what would have been right. The caller handles flags: `--name` and `--join` take
//! precedence. `config/example.toml` is a complete file.

mod values;

use crate::connect::config_dir;
use crate::exit::Failure;
use crate::terminal::full::keys::Keymap;
use crate::terminal::full::theme;
use hubbub_shared::names::{closest_match, quote, Pattern};
use hubbub_shared::settings;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml::de::DeValue;
use toml::Spanned;

/// A whole file with every default, commented out.
#[cfg(test)]
pub const EXAMPLE: &str = include_str!("config/example.toml");

/// What the terminal runs with. `config/example.toml` tells the same to users.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The name to take, unless the command line gives one. Default: none, the hub gives a guest's name.
    pub name: Option<String>,
    /// The colours. Default: auto.
    pub theme: theme::ThemeChoice,
    /// Channels to join at the start, besides those of the last session. Default: none. Each costs its
    /// history and its messages.
    pub join: Vec<Pattern>,
    /// Whether the last session's channels are joined again. Default: true.
    pub rejoin: bool,
    /// Whether the people of the channel are shown at the right, where there is room. Default: true.
    pub people: bool,
    /// Whether the list of conversations is shown at the left, where there is room. Default: true.
    pub conversations: bool,
    /// Whether the wheel scrolls and clicks choose. Default: true. The terminal's own selection then
    /// needs Shift.
    pub mouse: bool,
    /// Lines that are kept of a conversation, 100 to 1,000,000. Default: 10,000. Few: what was said an
    /// hour ago is gone. Many: memory, some hundred bytes a line and conversation.
    pub scrollback: usize,
    /// Messages that are fetched when a channel is joined, 0 to 1,000. Default: 50. Many: joining many
    /// channels is slow.
    pub history: u32,
    /// Lines of a message from which on sending asks first, 0 to 1,000: more lines than this ask.
    /// Default: 5. 0 asks always; 1,000 lets a slip of the mouse flood a channel.
    pub paste_lines: usize,
    /// How the time of a message is written, as strftime has it, at most 12 columns wide. Default:
    /// `%H:%M`. Empty shows none.
    pub time: String,
    /// Words that count as a mention, besides one's name: at most 100. Default: none.
    pub highlight: Vec<String>,
    /// After which time without a key one is away, 10 s to 7 days; none is never. Default: 15 min.
    /// Short: everybody sees one come and go.
    pub away_after: Option<Duration>,
    /// What rings. Default: mentions.
    pub bell: BellPolicy,
    /// Whether the terminal's title tells what is unread. Default: true.
    pub title: bool,
    /// Frames a second at the most, 10 to 240. Default: 100. Few: what one types appears late (one frame:
    /// 1 s / frames). Many: a flood costs more of the processor, here and in the terminal.
    pub frames: u16,
    /// The keys.
    pub keys: Keymap,
}

/// What rings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BellPolicy {
    /// Mentions, direct messages and high priority.
    Mentions,
    /// Every message that is not shown or not one's own.
    All,
    /// Nothing.
    Never,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            name: None,
            theme: theme::ThemeChoice::Auto,
            join: Vec::new(),
            rejoin: true,
            people: true,
            conversations: true,
            mouse: true,
            scrollback: 10_000,
            history: 50,
            paste_lines: 5,
            time: "%H:%M".into(),
            highlight: Vec::new(),
            away_after: Some(Duration::from_secs(15 * 60)),
            bell: BellPolicy::Mentions,
            title: true,
            frames: 100,
            keys: Keymap::default(),
        }
    }
}

/// The value of a key in the file.
type Value<'a> = &'a Spanned<DeValue<'a>>;
/// Takes a value into the configuration.
type Setter = fn(&mut Config, Value<'_>) -> Result<(), ConfigError>;

/// Every key of the file. `[keys]` is one of them.
const OPTIONS: &[(&str, Setter)] = &[
    ("name", |config, value| values::name(value).map(|name| config.name = name)),
    ("theme", |config, value| values::one_of(value, theme::CHOICES).map(|theme| config.theme = theme)),
    ("join", |config, value| values::patterns(value).map(|join| config.join = join)),
    ("rejoin", |config, value| values::boolean(value).map(|rejoin| config.rejoin = rejoin)),
    ("people", |config, value| values::boolean(value).map(|people| config.people = people)),
    ("conversations", |config, value| values::boolean(value).map(|shown| config.conversations = shown)),
    ("mouse", |config, value| values::boolean(value).map(|mouse| config.mouse = mouse)),
    ("scrollback", |config, value| values::integer(value, 100..=1_000_000).map(|n| config.scrollback = n)),
    ("history", |config, value| values::integer(value, 0..=1000).map(|n| config.history = n)),
    ("paste-lines", |config, value| values::integer(value, 0..=1000).map(|n| config.paste_lines = n)),
    ("time", |config, value| values::time(value).map(|time| config.time = time)),
    ("highlight", |config, value| values::words(value).map(|words| config.highlight = words)),
    ("away-after", |config, value| values::away_after(value).map(|time| config.away_after = time)),
    ("bell", |config, value| values::one_of(value, BELL_POLICIES).map(|bell| config.bell = bell)),
    ("title", |config, value| values::boolean(value).map(|title| config.title = title)),
    ("frames", |config, value| values::integer(value, 10..=240).map(|n| config.frames = n)),
    ("keys", |config, value| values::keys(value).map(|keys| config.keys = keys)),
];

const BELL_POLICIES: &[(&str, BellPolicy)] = &[("mentions", BellPolicy::Mentions), ("all", BellPolicy::All), ("never", BellPolicy::Never)];

/// What is wrong, where in the text, and under which key, where that is not the option itself.
#[derive(Debug)]
struct ConfigError {
    span: Range<usize>,
    message: String,
    key: Option<String>,
}

impl ConfigError {
    fn new(span: Range<usize>, message: impl Into<String>) -> Self {
        ConfigError { span, message: message.into(), key: None }
    }
}

/// Reads the given file, or the user's. A given file must exist; without a user's file the defaults apply.
pub fn load(explicit_path: Option<&Path>) -> Result<Config, Failure> {
    let Some(path) = explicit_path.map(Path::to_owned).or_else(default_path) else {
        return Ok(Config::default());
    };
    let text = match settings::read(&path) {
        Err(e) if e.kind() == ErrorKind::NotFound && explicit_path.is_none() => return Ok(Config::default()),
        text => text.map_err(|e| Failure::usage(e.to_string()))?,
    };
    let location = |line, column| format!("{}:{line}:{column}", path.display());
    parse_with_locations(&text, location).map_err(Failure::usage)
}

/// The user's file, where it is looked for when none is given.
pub fn default_path() -> Option<PathBuf> {
    config_dir().map(|dir| dir.join("terminal.toml"))
}

/// Parses a file's text. Returns all mistakes, one per line.
#[cfg(test)]
pub fn parse(text: &str) -> Result<Config, String> {
    parse_with_locations(text, |line, column| format!("line {line}, column {column}"))
}

fn parse_with_locations(text: &str, location: impl Fn(usize, usize) -> String) -> Result<Config, String> {
    let mut errors = Vec::new();
    let mut report = |offset: usize, message: String| {
        let (line, column) = settings::position(text, offset);
        errors.push((offset, format!("{}: {message}", location(line, column))));
    };
    let mut config = Config::default();
    match settings::parse(text) {
        Err((offset, message)) => report(offset, message),
        Ok(table) => {
            for (key, value) in table.iter() {
                let Some((name, set)) = OPTIONS.iter().find(|(name, _)| *name == key.get_ref().as_ref())
                else {
                    report(key.span().start, unknown_setting(key.get_ref()));
                    continue;
                };
                if let Err(ConfigError { span, message, key }) = set(&mut config, value) {
                    report(span.start, format!("{}: {message}", key.as_deref().unwrap_or(name)));
                }
            }
        }
    }
    if errors.is_empty() {
        return Ok(config);
    }
    errors.sort();
    Err(errors.into_iter().map(|(_, line)| line).collect::<Vec<_>>().join("\n"))
}

fn unknown_setting(key: &str) -> String {
    let names = || OPTIONS.iter().map(|(name, _)| *name);
    match closest_match(key, names()) {
        Some(suggestion) => format!("there is no {}; is {suggestion} meant?", quote(key)),
        None => {
            let all = names().collect::<Vec<_>>().join(", ");
            format!("there is no {}; there are {all}", quote(key))
        }
    }
}

#[cfg(test)]
mod tests;
