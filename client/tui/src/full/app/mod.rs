//! The sans-I/O state machine of the full-screen interface.
//!
//! Its inputs are terminal events, hub events, query results and the current time. Its outputs are
//! [`UiEffect`]s for the event loop to perform. All times are Unix milliseconds.

mod amend;
mod commands;
mod conversations;
mod incoming;
mod input;
mod queries;
mod reading;
mod results;
mod search;
mod switcher;
mod sync;
#[cfg(test)]
pub(super) mod tests;

use super::config::TuiConfig;
use super::config::theme::Theme;
use super::input::completion::CompletionMenu;
use super::input::keys::{KeyAction, Keymap};
use super::input::picker::Picker;
use super::input::switcher::Switcher;
use super::model::conversation::{Conversation, ConversationKind};
use super::model::scroll_position::{ScrollPosition, Viewport};
use super::view::layout::{LayoutOptions, local_clock};
use crate::parser::Addressee;
pub(super) use commands::LineResult;
use hubbub_client::MessageId;
use hubbub_shared::names::Pattern;
pub(super) use queries::{HubQuery, NameCache, QueryResult};
use ratatui::layout::Rect;
pub(super) use reading::PageRequest;
pub(super) use results::SearchResults;
pub(super) use sync::{CountRequest, CountScope};

/// Maximum number of lines in the input history.
const MAX_HISTORY_LINES: usize = 1_000;
/// How long a flash (a temporary message) stays in the status line.
const FLASH_DURATION_MS: i64 = 4_000;
/// A second Ctrl-C within this interval quits.
const DOUBLE_INTERRUPT_WINDOW_MS: i64 = 2_000;

/// A side effect for the event loop to perform.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum UiEffect {
    /// Executes an input line.
    Execute {
        line: String,
        /// The recipient if the line is not a command.
        target: Option<Addressee>,
        /// The conversation in which the line was typed, and which displays the result.
        source: ConversationKind,
    },
    /// Queues a background query.
    Query(HubQuery),
    /// Discards all queued queries, because the connection was lost.
    CancelQueries,
    /// Subscribes to channels that are among the account's conversations.
    Subscribe(Vec<Pattern>),
    /// Unsubscribes from a channel that is no longer among the account's conversations.
    Unsubscribe(Pattern),
    /// Subscribes to the account's direct conversations and to the changes of its list.
    SubscribeFeeds(Vec<Pattern>),
    /// Rings the terminal bell.
    Bell,
    /// Copies text to the clipboard.
    Copy(String),
    /// Appends a line to the history file, if it is of a kind that is saved.
    SaveHistory(String),
    /// Enables or disables mouse capture.
    CaptureMouse(bool),
    /// Forces a full redraw.
    Redraw,
    /// Suspends the process, as Ctrl-Z does.
    Suspend,
    Quit,
}

/// The identity of this client on the hub.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SessionIdentity {
    pub name: String,
    /// The account, if logged in.
    pub account: Option<String>,
    /// The name of the connected server.
    pub server: String,
}

/// Connection health, as displayed in the status line.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ConnectionStatus {
    /// When the connection was lost, or `None` while connected.
    pub lost_at: Option<i64>,
    /// The most recent round-trip time.
    pub latency_us: Option<u64>,
    /// The names of the cluster's live servers.
    pub live_servers: Vec<String>,
    /// When the oldest unanswered ping was sent.
    pub ping_pending_since: Option<i64>,
}

/// The input mode, which determines how keys are handled.
#[derive(Debug)]
pub(super) enum Mode {
    /// Editing the draft.
    Typing,
    /// The completion popup is open.
    Completion(CompletionMenu),
    /// Searching the input history.
    HistorySearch(Picker),
    /// The conversation switcher is open.
    Switcher(Switcher),
    /// The results of a search on the hub are shown.
    Results(SearchResults),
    /// Searching the scrollback.
    Search(SearchState),
    /// Selecting messages to copy.
    Copy(Selection),
    /// The key help is open, scrolled down by this many rows.
    Help(usize),
    /// Awaiting confirmation before sending a long message or a file, or deleting a message.
    Confirm(Confirmation),
    /// Reading a password without echo.
    Password(PasswordPrompt),
}

/// A `/login` that is waiting for its password.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PasswordPrompt {
    /// The account name.
    pub name: String,
    /// The characters typed so far.
    pub password: String,
}

/// The state of a scrollback search.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SearchState {
    pub text: String,
    /// The entry ID of the current match.
    pub match_id: Option<u64>,
    /// Whether the last search step found no further match.
    pub exhausted: bool,
    /// The scroll position before the search, restored when the text is cleared.
    pub saved_scroll: ScrollPosition,
}

/// The range of entries selected in copy mode.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Selection {
    /// The ID of the entry under the cursor.
    pub cursor: u64,
    /// The ID of the entry at the other end of the range, if marked.
    pub mark: Option<u64>,
}

/// A question that must be answered before an action is taken.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Confirmation {
    pub question: String,
    /// The start of what will be sent or deleted.
    pub preview: Vec<String>,
    /// The instructions for answering.
    pub keys: &'static str,
    action: Confirmed,
}

/// The action that a [`Confirmation`] guards.
#[derive(Debug, Clone, PartialEq)]
enum Confirmed {
    /// Submits the draft, which has this text.
    Send(String),
    /// Executes a command.
    Execute(String),
}

impl Confirmation {
    /// Returns the first lines of `text`, and the number of the others.
    fn preview_of(text: &str) -> Vec<String> {
        const MAX_LINES: usize = 3;
        let mut lines = text.split('\n');
        let mut preview: Vec<String> = lines.by_ref().take(MAX_LINES).map(str::to_owned).collect();
        match lines.count() {
            0 => {}
            more => preview.push(format!("… {more} more")),
        }
        preview
    }
}

/// The geometry of the last frame, used for scrolling and mouse hit-testing.
#[derive(Debug, Clone, Default)]
pub(super) struct FrameLayout {
    /// The area of the message pane.
    pub messages: Rect,
    /// The ID of the entry displayed in each row of the message pane.
    pub row_entries: Vec<Option<u64>>,
    /// The area and conversation index of each row in the conversation list.
    pub conversation_rows: Vec<(Rect, usize)>,
}

impl FrameLayout {
    /// Returns the ID of the lowest entry in the message pane.
    fn bottom_entry(&self) -> Option<u64> {
        self.row_entries.iter().rev().find_map(|id| *id)
    }
}

/// The complete state of the full-screen interface.
pub(super) struct App {
    pub config: TuiConfig,
    pub theme: Theme,
    pub keymap: Keymap,
    pub identity: SessionIdentity,
    pub connection: ConnectionStatus,
    /// All conversations in list order. Index 0 is always the hub conversation, which displays the
    /// hub's notices.
    pub conversations: Vec<Conversation>,
    /// The index of the displayed conversation.
    pub active_index: usize,
    pub mode: Mode,
    /// Whether the conversation list is enabled.
    pub show_conversation_list: bool,
    /// Whether the member list is enabled.
    pub show_members: bool,
    /// The input history, oldest first.
    pub input_history: Vec<String>,
    pub name_cache: NameCache,
    /// A transient status line message and its expiry time.
    pub flash: Option<(String, i64)>,
    pub away: Option<Away>,
    pub last_frame: FrameLayout,
    /// Whether the connection is permanently closed.
    pub closed: bool,
    /// When the command that is blocking later input lines started, or `None` if there is no such
    /// command.
    pub sending_since: Option<i64>,
    /// Converts a timestamp to local time. Replaced in tests.
    pub clock: fn(i64) -> chrono::NaiveDateTime,
    now: i64,
    last_input_at: i64,
    /// When Ctrl-C was last pressed. Cleared by other keys.
    interrupted_at: Option<i64>,
    last_bell_at: i64,
    /// The id of the alert that last rang the bell, and when.
    last_alert_bell: Option<(u64, i64)>,
    /// The index of the conversation that received the last channel message, cached to speed up the
    /// next lookup.
    last_channel_index: usize,
    focused: bool,
    /// Whether mouse capture is currently disabled for copy mode.
    mouse_released: bool,
    poll_times: queries::PollTimes,
    sync: sync::HubSync,
    /// Whether the active conversation has yet to be scrolled to where reading starts.
    opening: bool,
    /// The number of live messages that the user has watched arriving while `opening` was set.
    seen_while_opening: u64,
    /// The search result to show when its conversation opens.
    jump: Option<reading::Jump>,
    /// The serial number of the last request for a page of history or of search results.
    page_serial: u64,
    /// The message whose text is in the draft.
    editing: Option<MessageId>,
    /// The text of the draft when a channel was joined from a popup.
    draft_at_join: Option<String>,
    /// The most recent `/search` line.
    last_search: Option<String>,
    /// The label of the conversation to activate at startup, as long as none has been opened.
    initial_label: Option<String>,
    effects: Vec<UiEffect>,
}

/// The user's away status.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Away {
    /// The away message. The hub has no away status, so this is stored as the user's welcome text,
    /// which other users see in `/whois`.
    pub text: String,
    /// The welcome text to restore when the user returns. `None` until the hub has reported it.
    pub previous_welcome: Option<String>,
}

impl App {
    pub(super) fn new(
        config: TuiConfig,
        theme: Theme,
        identity: SessionIdentity,
        now: i64,
    ) -> Self {
        let hub = Conversation::new(ConversationKind::Hub, config.scrollback);
        let live_servers = vec![identity.server.clone()];
        App {
            keymap: config.keys.clone(),
            show_conversation_list: config.show_conversations,
            show_members: config.show_members,
            config,
            theme,
            identity,
            connection: ConnectionStatus {
                live_servers,
                ..ConnectionStatus::default()
            },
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
            last_alert_bell: None,
            last_channel_index: 0,
            focused: true,
            mouse_released: false,
            poll_times: queries::PollTimes::default(),
            sync: sync::HubSync::default(),
            opening: false,
            seen_while_opening: 0,
            jump: None,
            page_serial: 0,
            editing: None,
            draft_at_join: None,
            last_search: None,
            initial_label: None,
            effects: Vec::new(),
        }
    }

    /// Switches to the conversation that a command selected (`target`) or created (`created`).
    ///
    /// Does not switch if the user has since started typing or has left `source`, the conversation
    /// in which the command was typed.
    pub(super) fn switch_after_command(
        &mut self,
        source: &ConversationKind,
        target: Option<&Addressee>,
        created: Option<usize>,
    ) {
        // The switcher and the search results join a channel without submitting the draft.
        let draft = self.active().draft.text();
        let is_typing = self.draft_at_join.take().unwrap_or_default() != draft;
        if self.active().kind != *source || is_typing {
            if let Some(index) = created {
                self.flash(format!("joined {}", self.conversations[index].name()));
            }
            return;
        }
        match (target, created) {
            (Some(Addressee::User(_)), None) | (None, None) => {}
            (Some(target @ Addressee::Channel(_)), _) => self.activate_target(target),
            (_, Some(index)) => self.activate(index),
        }
    }

    /// Issues the requests that the current state calls for, and returns all pending effects.
    pub(super) fn take_effects(&mut self) -> Vec<UiEffect> {
        self.sync_with_hub();
        self.open_active();

        // Disable mouse capture during copy mode. Checking the mode here covers every way of
        // entering or leaving copy mode.
        let copying = matches!(self.mode, Mode::Copy(_));
        if std::mem::replace(&mut self.mouse_released, copying) != copying {
            self.effects.push(UiEffect::CaptureMouse(!copying));
        }
        std::mem::take(&mut self.effects)
    }

    fn emit(&mut self, effect: UiEffect) {
        self.effects.push(effect);
    }

    /// Sets the current time in Unix milliseconds.
    pub(super) fn set_now(&mut self, now: i64) {
        self.now = now;
    }

    pub(super) fn now(&self) -> i64 {
        self.now
    }

    /// Returns the displayed conversation.
    pub(super) fn active(&self) -> &Conversation {
        &self.conversations[self.active_index]
    }

    pub(super) fn active_mut(&mut self) -> &mut Conversation {
        &mut self.conversations[self.active_index]
    }

    /// Returns the index of the first conversation for which `predicate` returns `true`.
    fn position(&self, predicate: impl Fn(&Conversation) -> bool) -> Option<usize> {
        self.conversations.iter().position(predicate)
    }

    /// Returns the layout options for a message pane of `width` columns.
    pub(super) fn layout_options(&self, width: usize) -> LayoutOptions<'_> {
        let search = match &self.mode {
            Mode::Search(search) => Some(search.text.as_str()),
            _ => None,
        };
        LayoutOptions {
            width: width.max(1),
            theme: &self.theme,
            time_format: &self.config.time_format,
            clock: self.clock,
            search,
            expand_key: self.key_name(KeyAction::Expand),
        }
    }

    /// Returns the viewport that shows the conversation at `index` in `area`.
    pub(super) fn viewport(&self, index: usize, area: Rect) -> Viewport<'_> {
        Viewport {
            scrollback: &self.conversations[index].scrollback,
            options: self.layout_options(usize::from(area.width)),
            height: usize::from(area.height),
        }
    }

    /// Returns the viewport of the active conversation, at the size of the last frame.
    fn active_viewport(&self) -> Viewport<'_> {
        self.viewport(self.active_index, self.last_frame.messages)
    }

    /// Returns the display name of the first key bound to `action`.
    pub(super) fn key_name(&self, action: KeyAction) -> String {
        let first = self.keymap.keys_for(action).into_iter().next();
        first.unwrap_or_else(|| "(unbound)".to_owned())
    }

    /// Shows a transient message in the status line.
    pub(super) fn flash(&mut self, text: impl Into<String>) {
        self.flash = Some((text.into(), self.now + FLASH_DURATION_MS));
    }

    /// Switches to the conversation at `index`, if it exists.
    pub(super) fn activate(&mut self, index: usize) {
        if index >= self.conversations.len() || index == self.active_index {
            return;
        }
        self.active_mut().deactivate();
        self.active_index = index;
        self.start_opening();
    }

    /// Prepares to read the conversation that has just become active.
    fn start_opening(&mut self) {
        self.mode = Mode::Typing;
        self.editing = None;
        self.initial_label = None;
        self.active_mut().retained_stale = true;
        self.poll_topic();
        self.seen_while_opening = 0;
        self.opening = true;
        self.open_active();
    }

    /// Replaces the draft, which can then be recalled from the input history.
    fn replace_draft(&mut self, text: &str) {
        let draft = self.active().draft.text();
        self.stash_in_history(&draft);
        self.active_mut().draft.set(text);
    }

    /// Adds the startup notice to the hub conversation.
    pub(super) fn greet(&mut self, version: &str) {
        let server = &self.identity.server;
        let help_key = self.key_name(KeyAction::Help);
        let quit_key = self.key_name(KeyAction::Interrupt);
        let text = format!(
            "{server} {version}; /help lists the commands, /join CHANNEL opens a channel, \
             {help_key} shows the keys, {quit_key} twice quits"
        );
        self.conversations[0].push_notice(self.now, text);
    }

    /// Activates the first existing conversation among `labels` other than the hub's. Moves any text
    /// typed during startup into it, because messages cannot be sent from the hub conversation.
    pub(super) fn activate_initial(&mut self, labels: &[String]) {
        let index_of = |label: &String| self.position(|c| c.label() == *label);
        let Some(index) = labels.iter().filter_map(index_of).find(|index| *index > 0) else {
            self.initial_label = Some(labels.first().cloned().unwrap_or_default());
            return;
        };
        let draft = self.active_mut().draft.take();
        self.activate(index);
        self.active_mut().draft.set(&draft);
    }

    /// Activates the conversation that was missing at startup, now that the hub has listed it, or
    /// else the first channel.
    fn retry_initial_activation(&mut self) {
        if let Some(label) = self.initial_label.take()
            && matches!(self.mode, Mode::Typing)
        {
            let channel = self.conversations.iter().find_map(Conversation::channel);
            self.activate_initial(&[label, channel.unwrap_or_default()]);
        }
    }

    /// Returns the window title, prefixed with the number of unread mentions.
    pub(super) fn title(&self) -> String {
        let unmuted = self.conversations.iter().filter(|c| !c.is_muted());
        match unmuted.map(|c| c.mentions).sum::<u64>() {
            0 => format!("{} · hubbub", self.active().label()),
            n => format!("({n}) {} · hubbub", self.active().label()),
        }
    }

    /// Rings the bell, at most once per second.
    fn ring_bell(&mut self) {
        if self.now - self.last_bell_at >= 1_000 {
            self.last_bell_at = self.now;
            self.emit(UiEffect::Bell);
        }
    }
}
