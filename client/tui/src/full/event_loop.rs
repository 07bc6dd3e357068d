//! The event loop of the full-screen interface.
//!
//! It feeds terminal events, command results and hub events to [`App`], performs the resulting
//! effects, and redraws after changes at a limited frame rate.

use super::app::{App, HubQuery, LineResult, QueryResult, SessionIdentity, UiEffect};
use super::config::theme::Theme;
use super::config::{self, TuiConfig};
use super::model::conversation::ConversationKind;
use super::model::saved_state::{SavedState, StateStore};
use super::query::run_query;
use super::screen::{self, Screen, ScreenOptions};
use crate::history::{HistoryFile, contains_secret};
use crate::job_control::JobControl;
use crate::parser::Addressee;
use crate::session::{ChatOutcome, ChatSession, Execution, connect_interactive};
use crate::stream::StreamItem;
use async_channel::Receiver;
use async_io::Timer;
use async_signal::{Signal, Signals};
use crossterm::event::{Event, EventStream, KeyEventKind};
use futures::future::{LocalBoxFuture, join_all, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hubbub_client::Event as ClientEvent;
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::print_notice;
use hubbub_console::render::label_direct_channels;
use hubbub_shared::clock;
use hubbub_shared::names::Pattern;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Interval between calls to [`App::tick`].
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time spent on incoming messages before checking for input again: about a quarter of a
/// frame.
const INCOMING_BUDGET: Duration = Duration::from_millis(3);
/// Time allowed for a graceful shutdown after a signal.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of input events handled per iteration. Without bracketed paste, a paste arrives
/// as one event per character.
const MAX_INPUT_EVENTS: usize = 512;

/// Time allowed for sending the read markers on exit.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of background queries in flight. The limit matters because importing a list takes
/// one query per conversation.
const MAX_CONCURRENT_QUERIES: usize = 8;

/// An executed input line and its outcome.
struct CompletedLine {
    /// Whether later lines had to wait for this one.
    exclusive: bool,
    /// Whether the client was disconnected when the line started.
    offline: bool,
    line: String,
    /// The channel or user that was the recipient of message text when the line was entered.
    target: Option<Addressee>,
    /// The conversation in which the line was entered.
    source: ConversationKind,
    outcome: ChatOutcome,
}

type LineFuture = LocalBoxFuture<'static, CompletedLine>;

/// A subscription that the interface has made in the background, without a command from the user.
enum Subscribed {
    /// Channels that are among the account's conversations.
    Channels(Vec<Pattern>),
    /// The account's own channels.
    Feeds,
}

/// Runs until the user quits.
pub(crate) async fn run(
    globals: &Globals,
    join: &[String],
    config_path: Option<&Path>,
) -> Result<Exit, Failure> {
    let config = config::load(config_path)?;
    let mut globals = globals.clone();
    globals.name = globals.name.or_else(|| config.name.clone());
    let signals = watch_signals()?;
    let client = connect_interactive(&globals).await?;
    let session = ChatSession::new_full_screen(client, &globals);

    let (store, mut saved) = StateStore::open(&globals.server);
    if saved.account.is_some() && saved.account != session.client().account() {
        // The conversations are a copy of those of another account.
        saved = SavedState {
            anonymous: saved.anonymous,
            ..SavedState::default()
        };
    }
    let (channels, cli_channels) = startup_channels(&config, join, &saved)?;
    let name = |pattern: &Pattern| pattern.as_str().to_owned();
    let cli_channel = cli_channels.last().map(name);
    // An account's direct conversations appear only once the hub has listed them. Opening another
    // conversation in the meantime would mark its messages as read.
    let fallback = match saved.account {
        None => channels.first(),
        Some(_) => None,
    };
    let initial_labels = cli_channel
        .into_iter()
        .chain(saved.active.clone())
        .chain(fallback.map(name))
        .collect();

    let theme = Theme::new(config.theme, |name| std::env::var(name).ok());
    let screen_options = ScreenOptions {
        mouse: config.mouse,
        title: config.title,
    };
    let is_cached = |pattern: &&Pattern| {
        saved.account.is_some() && !config.join.contains(pattern) && !cli_channels.contains(pattern)
    };
    let cached: Vec<Pattern> = channels.iter().filter(is_cached).cloned().collect();
    let mut app = App::new(config, theme, identity(&session), now());
    app.expect_listed(&cached);
    app.greet(&session.client().server_info().version);
    app.restore_anonymous(&saved.anonymous);
    let (history, input_history) = HistoryFile::open();
    app.input_history = input_history;

    let screen = Screen::open(screen_options).map_err(terminal_error)?;
    let mut event_loop = EventLoop {
        app,
        session,
        screen,
        signals,
        history,
        store,
        initial_labels,
        saved,
        unjoined: Vec::new(),
        queued_lines: VecDeque::new(),
        running_lines: FuturesUnordered::new(),
        subscribing: FuturesUnordered::new(),
        queued_queries: VecDeque::new(),
        running_queries: FuturesUnordered::new(),
        exclusive_line: None,
        restored: false,
        dirty: true,
        next_frame_at: clock::now(),
    };
    event_loop.join(channels);

    let result = event_loop.run().await;
    event_loop.report_markers().await;
    event_loop.save_state();

    let EventLoop {
        app,
        session,
        screen,
        queued_lines,
        exclusive_line,
        ..
    } = event_loop;
    let close_error = session.stream.close_error();
    drop(screen);
    // Print unsent lines after the terminal is restored, so that they remain visible.
    let running = exclusive_line.map(|line| ("possibly not sent", line));
    let queued = queued_lines
        .into_iter()
        .map(|(line, ..)| ("not sent", line));
    for (status, line) in running.into_iter().chain(queued) {
        if !contains_secret(&line) {
            print_notice(&format!("{status}: {}", label_direct_channels(&line)));
        }
    }
    if !app.closed {
        session.close().await;
    }
    result.map_err(terminal_error)?;
    if app.closed {
        return Err(close_error);
    }
    Ok(Exit::Success)
}

/// Converts the outcome of a line for display. `was_offline` says whether the client was
/// disconnected when the line started.
fn line_result(outcome: ChatOutcome, was_offline: bool) -> LineResult {
    // After a timeout or disconnect, the hub may or may not have received the line. But if the
    // client was already offline when the line started, it was certainly not sent.
    let is_in_doubt =
        |failure: &Failure| matches!(failure.exit, Exit::Timeout | Exit::NoConnection);
    LineResult {
        output: String::from_utf8_lossy(&outcome.lines).into_owned(),
        in_doubt: !was_offline && outcome.failures.iter().any(is_in_doubt),
        failures: outcome.failures.into_iter().map(|f| f.message).collect(),
        sent_direct: outcome.sent_direct,
        published: outcome.published,
    }
}

fn terminal_error(error: io::Error) -> Failure {
    Failure::usage(format!("terminal error: {error}; try --plain"))
}

/// Returns a channel that receives termination signals.
///
/// If the terminal stops accepting output, the event loop blocks in the middle of a frame. The
/// signal thread therefore exits the process itself after [`SHUTDOWN_GRACE`].
fn watch_signals() -> Result<Receiver<()>, Failure> {
    let failed = |e: io::Error| Failure::usage(format!("cannot install signal handlers: {e}"));
    let mut signals = Signals::new([Signal::Term, Signal::Hup, Signal::Int]).map_err(failed)?;
    let (sender, receiver) = async_channel::bounded(1);
    let watch = move || {
        async_io::block_on(signals.next());
        let _ = sender.try_send(());
        std::thread::sleep(SHUTDOWN_GRACE);
        screen::force_exit();
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(watch)
        .map_err(failed)?;
    Ok(receiver)
}

fn now() -> i64 {
    clock::timestamp().unix_ms()
}

fn identity(session: &ChatSession) -> SessionIdentity {
    let info = session.client().server_info();
    SessionIdentity {
        name: info.name,
        account: info.account,
        server: info.server,
    }
}

/// Returns two lists: all channels to join at startup, and the subset given on the command line.
/// The others come from the previous session and the configuration file.
fn startup_channels(
    config: &TuiConfig,
    cli_channels: &[String],
    saved: &SavedState,
) -> Result<(Vec<Pattern>, Vec<Pattern>), Failure> {
    let parse = |channel: &String| {
        Pattern::parse(channel)
            .map_err(|error| Failure::usage(format!("--join: {}", error.message)))
    };
    let cli_channels: Vec<_> = cli_channels.iter().map(parse).collect::<Result<_, _>>()?;
    let mut channels: Vec<Pattern> = Vec::new();
    let previous: &[Pattern] = if config.rejoin { &saved.channels } else { &[] };
    for pattern in previous.iter().chain(&config.join).chain(&cli_channels) {
        if !channels.contains(pattern) {
            channels.push(pattern.clone());
        }
    }
    Ok((channels, cli_channels))
}

struct EventLoop {
    app: App,
    session: ChatSession,
    screen: Screen,
    signals: Receiver<()>,
    history: HistoryFile,
    store: StateStore,
    /// The state saved by the previous session.
    saved: SavedState,
    /// Labels of the conversations to activate at startup, in order of preference.
    initial_labels: Vec<String>,
    /// Channels that could not be joined at startup. Unless the hub stores the conversations, they
    /// are saved so that the next session retries them.
    unjoined: Vec<Pattern>,
    queued_lines: VecDeque<(String, Option<Addressee>, ConversationKind)>,
    running_lines: FuturesUnordered<LineFuture>,
    subscribing: FuturesUnordered<LocalBoxFuture<'static, (Subscribed, ChatOutcome)>>,
    queued_queries: VecDeque<HubQuery>,
    running_queries: FuturesUnordered<LocalBoxFuture<'static, QueryResult>>,
    /// The text of the running exclusive line, for which later lines must wait. It is reported if
    /// the user quits before it completes.
    exclusive_line: Option<String>,
    /// Whether the startup channels have been joined and the previous session has been restored.
    /// No input line starts before then.
    restored: bool,
    /// Whether the state has changed since the last frame.
    dirty: bool,
    /// The earliest time at which the next frame may be drawn.
    next_frame_at: Instant,
}

impl EventLoop {
    /// Starts joining the startup `channels`. This runs like an exclusive input line with empty
    /// text.
    fn join(&mut self, channels: Vec<Pattern>) {
        let joined = self.session.subscribe(channels.clone(), None);
        self.unjoined = channels;
        let completed = joined.map(|outcome| CompletedLine {
            exclusive: true,
            offline: false,
            line: String::new(),
            target: None,
            source: ConversationKind::Hub,
            outcome,
        });
        self.running_lines.push(completed.boxed_local());
    }

    async fn run(&mut self) -> io::Result<()> {
        let mut job_control = JobControl::watch()?;
        let mut events = EventStream::new();
        let mut tick = Timer::interval(TICK_INTERVAL);
        loop {
            self.app.set_now(now());
            if self.perform_effects()? || self.app.closed {
                return Ok(());
            }
            if self.dirty && clock::now() >= self.next_frame_at {
                self.draw()?;
            }

            let frame_timer = if self.dirty {
                Timer::at(self.next_frame_at)
            } else {
                Timer::never()
            };
            futures::select_biased! {
                _ = self.signals.recv().fuse() => return Ok(()),
                continued = job_control.continued().fuse() => {
                    continued?;
                    self.screen.resume()?;
                    self.dirty = true;
                }
                event = events.next().fuse() => match event {
                    Some(event) => self.handle_terminal_event(event?),
                    None => return Ok(()),
                },
                completed = self.running_lines.select_next_some() => self.finish_line(completed),
                (what, outcome) = self.subscribing.select_next_some() => self.finish_subscribing(what, outcome),
                result = self.running_queries.select_next_some() => {
                    self.app.set_now(now());
                    self.app.handle_query_result(result);
                    self.start_queries();
                    self.dirty = true;
                }
                _ = tick.next().fuse() => self.tick(),
                _ = FutureExt::fuse(frame_timer) => {}
                incoming = self.session.stream.next().fuse() => self.handle_incoming(incoming),
            }
            // Batch all ready events into the same frame.
            poll_fn(|cx| Poll::Ready(self.drain_ready(&mut events, cx))).await?;
        }
    }

    /// Handles the ready input events, then incoming items for up to [`INCOMING_BUDGET`].
    fn drain_ready(&mut self, events: &mut EventStream, cx: &mut Context<'_>) -> io::Result<()> {
        for _ in 0..MAX_INPUT_EVENTS {
            let Poll::Ready(Some(event)) = events.poll_next_unpin(cx) else {
                break;
            };
            self.handle_terminal_event(event?);
        }
        let start = clock::now();
        while clock::since(start) < INCOMING_BUDGET {
            let Poll::Ready(incoming) = self.session.stream.poll(cx) else {
                break;
            };
            self.handle_incoming(incoming);
        }
        Ok(())
    }

    fn handle_incoming(&mut self, incoming: StreamItem) {
        self.app.set_now(now());
        // The identity changes only together with a connection event.
        if matches!(incoming, StreamItem::Event(_)) {
            self.app.set_identity(identity(&self.session));
        }
        // A notice can announce that a subscription was revoked.
        let may_have_unsubscribed = matches!(
            incoming,
            StreamItem::Unsubscribed(_) | StreamItem::Event(ClientEvent::Notice(_))
        );
        self.app.handle_incoming(incoming);
        if may_have_unsubscribed {
            self.sync_channels();
        }
        self.dirty = true;
    }

    /// Updates the list of conversations to match the subscriptions. Returns the index of a newly
    /// added conversation, if any.
    fn sync_channels(&mut self) -> Option<usize> {
        let joined: Vec<Pattern> = self.session.stream.joined().cloned().collect();
        self.app.set_has_feeds(self.session.stream.has_feeds());
        self.app.sync_channels(&joined)
    }

    fn finish_subscribing(&mut self, what: Subscribed, mut outcome: ChatOutcome) {
        self.app.set_now(now());
        self.dirty = true;
        self.session.apply(&mut outcome);
        self.sync_channels();
        match what {
            Subscribed::Feeds => self
                .app
                .handle_feeds_subscribed(self.session.stream.has_feeds()),
            Subscribed::Channels(patterns) => self.app.handle_subscribed(&patterns),
        }

        let result = LineResult {
            failures: outcome.failures.into_iter().map(|f| f.message).collect(),
            ..LineResult::default()
        };
        self.app
            .handle_line_result(&ConversationKind::Hub, "", result);
    }

    /// Sends the read markers and the other changes that the hub has not received yet.
    async fn report_markers(&mut self) {
        self.app.save_markers(true);
        if self.app.closed || self.app.connection.lost_at.is_some() {
            return;
        }
        for effect in self.app.take_effects() {
            if let UiEffect::Query(query) = effect {
                self.queued_queries.push_back(query);
            }
        }
        let changes = self.queued_queries.drain(..).filter(HubQuery::is_change);
        let sent = join_all(changes.map(|query| run_query(self.session.client().clone(), query)));
        select(sent, Timer::after(FINAL_REPORT_TIMEOUT)).await;
    }

    fn tick(&mut self) {
        self.app.set_now(now());
        // Redraw while the status line shows a running timer or a temporary message.
        let connection = &self.app.connection;
        self.dirty |= connection.lost_at.is_some()
            || connection.ping_pending_since.is_some()
            || self.app.flash.is_some();
        self.dirty |= self.app.sending_since.is_some();
        self.app.set_identity(identity(&self.session));
        self.app.tick();
        self.save_state();
    }

    fn handle_terminal_event(&mut self, event: Event) {
        self.app.set_now(now());
        self.dirty = true;
        match event {
            Event::Key(key) if key.kind != KeyEventKind::Release => self.app.handle_key(&key),
            Event::Key(_) => {}
            Event::Paste(text) => self.app.handle_paste(&text),
            Event::Mouse(mouse) => self.app.handle_mouse(mouse),
            Event::FocusGained => self.app.set_focused(true),
            Event::FocusLost => self.app.set_focused(false),
            // Force a full redraw: even if the size ends up unchanged, the terminal may have
            // discarded content.
            Event::Resize(..) => {
                self.next_frame_at = clock::now();
                self.screen.invalidate();
            }
        }
    }

    fn draw(&mut self) -> io::Result<()> {
        let start = clock::now();
        self.screen.draw(&mut self.app)?;
        self.dirty = self.app.mark_frame_read();
        let frame_interval =
            Duration::from_secs(1) / u32::from(self.app.config.max_frame_rate.max(1));
        // Lower the frame rate on a slow terminal, so that drawing takes at most half of the time.
        self.next_frame_at = start + frame_interval.max(2 * clock::since(start));
        Ok(())
    }

    /// Performs all pending effects. Returns `true` if the loop should exit.
    fn perform_effects(&mut self) -> io::Result<bool> {
        loop {
            let effects = self.app.take_effects();
            if effects.is_empty() && !self.can_start_line() {
                self.start_queries();
                return Ok(false);
            }
            self.dirty = true;
            let mut has_unsubscribed = false;
            for effect in effects {
                match effect {
                    UiEffect::Execute {
                        line,
                        target,
                        source,
                    } => self.queued_lines.push_back((line, target, source)),
                    UiEffect::Query(query) => self.queue_query(query),
                    UiEffect::CancelQueries => {
                        for query in std::mem::take(&mut self.queued_queries) {
                            self.app
                                .handle_query_result(QueryResult::Failed(query, None));
                        }
                    }
                    UiEffect::Subscribe(patterns) => {
                        let joined = self.session.join_in_background(patterns.clone());
                        let done = joined.map(|outcome| (Subscribed::Channels(patterns), outcome));
                        self.subscribing.push(done.boxed_local());
                    }
                    UiEffect::SubscribeFeeds(patterns) => {
                        let joined = self.session.subscribe_feeds(patterns);
                        let done = joined.map(|outcome| (Subscribed::Feeds, outcome));
                        self.subscribing.push(done.boxed_local());
                    }
                    UiEffect::Unsubscribe(pattern) => {
                        self.session.stream.leave(&pattern);
                        has_unsubscribed = true;
                    }
                    UiEffect::Bell => self.screen.ring_bell()?,
                    UiEffect::Copy(text) => self.screen.copy(&text)?,
                    UiEffect::SaveHistory(line) => self.history.add(&line),
                    UiEffect::CaptureMouse(on) => self.screen.set_mouse_capture(on)?,
                    UiEffect::Redraw => self.screen.invalidate(),
                    UiEffect::Suspend => self.screen.suspend()?,
                    UiEffect::Quit => return Ok(true),
                }
            }
            if has_unsubscribed {
                self.sync_channels();
            }
            while self.can_start_line() {
                if self.start_line() {
                    return Ok(true);
                }
            }
        }
    }

    /// Queues `query` unless it is already queued. A normal query goes ahead of the low-priority
    /// ones, and queries of equal priority keep their order.
    fn queue_query(&mut self, query: HubQuery) {
        let queue = &mut self.queued_queries;
        if queue.contains(&query) {
            return;
        }
        match queue.iter().position(HubQuery::is_low_priority) {
            Some(index) if !query.is_low_priority() => queue.insert(index, query),
            _ => queue.push_back(query),
        }
    }

    /// Starts queued queries, up to [`MAX_CONCURRENT_QUERIES`].
    fn start_queries(&mut self) {
        while self.running_queries.len() < MAX_CONCURRENT_QUERIES {
            let Some(query) = self.queued_queries.pop_front() else {
                return;
            };
            let result = run_query(self.session.client().clone(), query);
            self.running_queries.push(result.boxed_local());
        }
    }

    fn can_start_line(&self) -> bool {
        self.restored && self.exclusive_line.is_none() && !self.queued_lines.is_empty()
    }

    /// Starts the next queued line. Returns `true` if it is `/quit`.
    fn start_line(&mut self) -> bool {
        let Some((line, target, mut source)) = self.queued_lines.pop_front() else {
            return false;
        };
        self.session.set_target(target.clone());
        let offline = self.app.connection.lost_at.is_some();
        let (exclusive, outcome) = match self.session.start(&line) {
            Execution::Quit => return true,
            Execution::Exclusive(outcome) => (true, outcome),
            Execution::Concurrent(outcome) => (false, outcome),
        };

        // `/query NAME` switches to the direct conversation immediately, whereas `/join` waits for
        // the hub's confirmation.
        if let Some(user @ Addressee::User(_)) = self.session.target()
            && Some(user) != target.as_ref()
        {
            self.app.activate_target(user);
            source = self.app.active().kind.clone();
        }

        if exclusive {
            self.exclusive_line = Some(line.clone());
            self.app.sending_since = Some(self.app.now());
        }
        let completed = outcome.map(move |outcome| CompletedLine {
            exclusive,
            offline,
            line,
            target,
            source,
            outcome,
        });
        self.running_lines.push(completed.boxed_local());
        false
    }

    /// Applies and displays the outcome of a line.
    fn finish_line(&mut self, mut completed: CompletedLine) {
        self.app.set_now(now());
        self.dirty = true;
        let target_changed = self.session.target() != completed.target.as_ref();
        self.session.apply(&mut completed.outcome);
        if let Some(user) = &completed.outcome.closed_direct {
            self.app.close_direct(user);
        }
        for pattern in &completed.outcome.left {
            self.app.unlist(pattern.as_str());
        }

        let added = self.sync_channels();
        if completed.exclusive {
            self.exclusive_line = None;
            self.app.sending_since = None;
            let target = if target_changed {
                self.session.target()
            } else {
                None
            };
            if self.restored && (target.is_some() || added.is_some()) {
                self.app
                    .switch_after_command(&completed.source, target, added);
            }
        }

        let result = line_result(completed.outcome, completed.offline);
        if !self.restored {
            self.restore();
        }
        self.app.set_identity(identity(&self.session));
        self.app
            .handle_line_result(&completed.source, &completed.line, result);
    }

    /// Restores the previous session once the startup joins have completed.
    fn restore(&mut self) {
        self.restored = true;
        self.app.handle_subscribed(&self.unjoined);
        let stream = &self.session.stream;
        self.unjoined
            .retain(|pattern| !stream.is_joined(pattern.as_str()));
        self.app.restore(&self.saved);
        let labels = std::mem::take(&mut self.initial_labels);
        // Index 0 is the initial conversation. Stay in any other, because the user has selected it.
        if self.app.active_index == 0 {
            self.app.activate_initial(&labels);
        }
    }

    /// Saves the state for the next session.
    fn save_state(&mut self) {
        if !self.restored {
            return;
        }
        let mut state = self.app.saved_state();
        if state.account.is_none() {
            state.channels.extend(self.unjoined.iter().cloned());
        }
        // A write error must not end the session.
        if let Err(error) = self.store.save(&state) {
            self.app.flash(error);
        }
    }
}
