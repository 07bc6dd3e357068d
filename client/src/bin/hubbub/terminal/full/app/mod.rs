//! The state of the full screen. Pure: keys, arrivals, answers and the time go in, effects come out.
//! `press.rs` handles keys, `arrivals.rs` what the hub sends, `lines.rs` typed lines, `asking.rs` the
//! questions to the hub.

mod arrivals;
mod asking;
mod completing;
mod lines;
mod list;
mod press;
#[cfg(test)]
pub mod tests;

use super::completion::CompletionMenu;
use super::config::Config;
use super::conversation::{Conversation, ConversationKind};
use super::keys::{Keymap, KeyAction};
use super::lay::{local_clock, LayoutOptions};
use super::picker::Picker;
use super::place::ScrollPosition;
use super::theme::Theme;
use crate::terminal::line::Target;
pub use asking::{QueryResult, NameCache, Query};
pub use lines::LineResult;
use ratatui::layout::Rect;

/// Lines that were typed, kept for the arrow keys.
const MAX_HISTORY_LINES: usize = 1_000;
/// How long a short message stays in the status line, in milliseconds.
const FLASH_DURATION_MS: i64 = 4_000;
/// A second Ctrl-C within this time quits, in milliseconds. A guess.
const DOUBLE_INTERRUPT_WINDOW_MS: i64 = 2_000;

/// What the loop around the state has to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Run a line with this target, and show the result in this conversation.
    Execute {
        /// What was typed.
        line: String,
        /// Where plain text goes.
        target: Option<Target>,
        /// Where it was typed.
        source: ConversationKind,
    },
    /// Ask the hub something.
    Query(Query),
    /// Drop all questions: the connection is lost.
    CancelQueries,
    /// Ring.
    Bell,
    /// Put a text on the clipboard.
    Copy(String),
    /// Keep a line that was typed.
    SaveHistory(String),
    /// Capture the mouse, or release it.
    CaptureMouse(bool),
    /// Redraw everything.
    Redraw,
    /// Stop until the shell says `fg`.
    Suspend,
    /// End.
    Quit,
}

/// The user's name and server.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Identity {
    /// One's name.
    pub name: String,
    /// The account that one has logged in with.
    pub account: Option<String>,
    /// The server of the connection.
    pub server: String,
    /// Its run.
    pub origin: String,
}

/// The state of the connection.
#[derive(Debug, Clone, PartialEq)]
pub struct ConnectionStatus {
    /// When it was lost.
    pub lost_at: Option<i64>,
    /// The last round trip to the hub, in microseconds.
    pub latency_us: Option<u64>,
    /// The names of the cluster's servers that are alive.
    pub live_servers: Vec<String>,
    /// When the oldest unanswered ping was sent.
    pub ping_pending_since: Option<i64>,
}

/// What keys do at the moment.
#[derive(Debug)]
pub enum Mode {
    /// They are typed.
    Typing,
    /// A completion is chosen.
    Completion(CompletionMenu),
    /// A line that was typed before is looked for.
    HistorySearch(Picker),
    /// A conversation is chosen.
    Switcher(Picker),
    /// A text is looked for.
    Search(SearchState),
    /// Messages are chosen to be copied.
    Copy(Selection),
    /// The keys are shown, from a row on.
    Help(usize),
    /// A question waits for its answer.
    Confirm(SendConfirmation),
    /// A password is typed, which is not shown.
    Password(PasswordPrompt),
}

/// A login that waits for its password.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PasswordPrompt {
    /// The account.
    pub name: String,
    /// What was typed so far.
    pub password: String,
}

/// A search in a conversation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SearchState {
    /// What is looked for.
    pub text: String,
    /// Where it was found.
    pub match_id: Option<u64>,
    /// Whether there are no more matches.
    pub exhausted: bool,
    /// The place before the search.
    pub saved_scroll: ScrollPosition,
}

/// Messages that are chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Selection {
    /// The one under the cursor.
    pub cursor: u64,
    /// The other end, once it is set.
    pub mark: Option<u64>,
}

/// A question before sending.
#[derive(Debug, Clone, PartialEq)]
pub struct SendConfirmation {
    /// The text to send.
    pub text: String,
    /// How many lines it has.
    pub line_count: usize,
}

/// The layout of the last frame.
#[derive(Debug, Clone, Default)]
pub struct FrameLayout {
    /// The messages.
    pub messages: Rect,
    /// The entries of the rows of messages.
    pub row_entries: Vec<Option<u64>>,
    /// The rows of the list at the left, and which conversations they are.
    pub list_rows: Vec<(Rect, usize)>,
}

/// The state.
pub struct App {
    /// How it is to be.
    pub config: Config,
    /// Colours.
    pub theme: Theme,
    /// What keys do.
    pub keymap: Keymap,
    /// Who one is.
    pub identity: Identity,
    /// The run of the server before this one.
    previous_origin: String,
    /// The connection.
    pub connection: ConnectionStatus,
    /// The conversations, in the order of the list. The first is the hub's.
    pub conversations: Vec<Conversation>,
    /// Which of them is shown.
    pub active_index: usize,
    /// What keys mean.
    pub mode: Mode,
    /// Whether the list at the left is shown.
    pub show_list: bool,
    /// Whether the people at the right are.
    pub show_members: bool,
    /// Lines that were typed, the oldest first.
    pub input_history: Vec<String>,
    /// What can be completed.
    pub name_cache: NameCache,
    /// A short message in the status line, and until when it stays.
    pub flash: Option<(String, i64)>,
    /// The away state.
    pub away: Option<Away>,
    /// Where things stand.
    pub last_frame: FrameLayout,
    /// Whether the connection has ended for good.
    pub closed: bool,
    /// When the line was sent that all others wait for.
    pub sending_since: Option<i64>,
    /// Converts a time to the local clock.
    pub clock: fn(i64) -> chrono::NaiveDateTime,
    now: i64,
    last_input_at: i64,
    interrupted_at: Option<i64>,
    last_bell_at: i64,
    /// The conversation of the last message.
    last_channel_index: usize,
    focused: bool,
    mouse_released: bool,
    poll_times: asking::PollTimes,
    effects: Vec<Effect>,
}

/// Being away.
#[derive(Debug, Clone, PartialEq)]
pub struct Away {
    /// The text that others see.
    pub text: String,
    /// The user's welcome, to be restored. Unknown until the hub has answered.
    pub previous_welcome: Option<String>,
}

impl App {
    /// The state at the start.
    pub fn new(config: Config, theme: Theme, identity: Identity, now: i64) -> Self {
        let hub = Conversation::new(ConversationKind::Hub, config.scrollback);
        let live_servers = vec![identity.server.clone()];
        App {
            keymap: config.keys.clone(),
            show_list: config.conversations,
            show_members: config.people,
            config,
            theme,
            identity,
            previous_origin: String::new(),
            connection: ConnectionStatus { lost_at: None, latency_us: None, live_servers, ping_pending_since: None },
            conversations: vec![hub],
            active_index: 0,
            mode: Mode::Typing,
            input_history: Vec::new(),
            name_cache: NameCache::default(),
            flash: None,
            away: None,
            last_frame: FrameLayout::default(),
            closed: false,
            sending_since: None,
            clock: local_clock,
            now,
            last_input_at: now,
            interrupted_at: None,
            last_bell_at: 0,
            last_channel_index: 0,
            focused: true,
            mouse_released: false,
            poll_times: asking::PollTimes::default(),
            effects: Vec::new(),
        }
    }

    /// A line has opened another conversation: shows it, unless the user has moved on.
    pub fn switch_after_command(&mut self, source: &ConversationKind, target: Option<&Target>, created: Option<usize>) {
        if self.active().kind != *source || !self.active().draft.is_empty() {
            if let Some(index) = created {
                self.flash(format!("{} is joined", self.conversations[index].name()));
            }
            return;
        }
        match (target, created) {
            (Some(Target::User(_)), None) | (None, None) => {}
            (Some(target @ Target::Channel(_)), _) => self.activate_target(target),
            (_, Some(index)) => self.activate(index),
        }
    }

    /// What has to be done.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        // In copy mode the terminal has the mouse, however that mode started or ended.
        let copying = matches!(self.mode, Mode::Copy(_));
        if std::mem::replace(&mut self.mouse_released, copying) != copying {
            self.effects.push(Effect::CaptureMouse(!copying));
        }
        std::mem::take(&mut self.effects)
    }

    fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Sets the time: milliseconds of UTC.
    pub fn set_now(&mut self, now: i64) {
        self.now = now;
    }

    /// The time.
    pub fn now(&self) -> i64 {
        self.now
    }

    /// The conversation that is shown.
    pub fn active(&self) -> &Conversation {
        &self.conversations[self.active_index]
    }

    /// The same, mutable.
    pub fn active_mut(&mut self) -> &mut Conversation {
        &mut self.conversations[self.active_index]
    }

    /// How entries are laid out at the moment.
    pub fn layout_options(&self, width: usize) -> LayoutOptions<'_> {
        let search = match &self.mode {
            Mode::Search(search) => Some(search.text.as_str()),
            _ => None,
        };
        LayoutOptions {
            width: width.max(1),
            theme: &self.theme,
            time_format: &self.config.time,
            clock: self.clock,
            search,
            expand_key: self.key_name(KeyAction::Expand),
        }
    }

    /// The key of an action, in readable form.
    pub fn key_name(&self, action: KeyAction) -> String {
        self.keymap.keys_for(action).into_iter().next().unwrap_or_else(|| "no key".to_owned())
    }

    /// Shows a short message in the status line.
    pub fn flash(&mut self, text: impl Into<String>) {
        self.flash = Some((text.into(), self.now + FLASH_DURATION_MS));
    }

    /// Shows a conversation.
    pub fn activate(&mut self, index: usize) {
        if index >= self.conversations.len() || index == self.active_index {
            return;
        }
        self.active_mut().deactivate();
        self.active_index = index;
        self.mode = Mode::Typing;
        self.active_mut().mark_read();
    }

    /// Says hello.
    pub fn greet(&mut self, version: &str) {
        let (server, now) = (self.identity.server.clone(), self.now);
        let (keys, leave) = (self.key_name(KeyAction::Help), self.key_name(KeyAction::Interrupt));
        let text =
            format!("{server} {version}; /help lists the commands, {keys} the keys, {leave} twice quits");
        self.conversations[0].push_notice(now, text);
    }

    /// Shows the first of these conversations that exists, and moves the draft there: the hub's conversation
    /// takes no text.
    pub fn activate_initial(&mut self, labels: &[String]) {
        let index_of = |label: &String| self.conversations.iter().position(|c| c.label() == *label);
        let Some(index) = labels.iter().find_map(index_of).filter(|index| *index != self.active_index) else {
            return;
        };
        let draft = self.active_mut().draft.take();
        self.activate(index);
        self.active_mut().draft.set(&draft);
    }

    /// What the terminal's title says.
    pub fn title(&self) -> String {
        let mentions: u64 = self.conversations.iter().filter(|c| !c.muted).map(|c| c.mentions).sum();
        match mentions {
            0 => format!("{} · hubbub", self.active().name()),
            n => format!("({n}) {} · hubbub", self.active().name()),
        }
    }

    /// Rings, at most once a second.
    fn ring_bell(&mut self) {
        if self.now - self.last_bell_at >= 1_000 {
            self.last_bell_at = self.now;
            self.emit(Effect::Bell);
        }
    }
}
