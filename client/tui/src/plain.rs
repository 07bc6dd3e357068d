//! The line-based interactive front end: a prompt at the bottom, with incoming messages printed
//! above it.
//!
//! The client library reads the socket on its own task. The hub therefore does not disconnect this
//! client as a slow consumer when the terminal or a command is slow.

use crate::history::{HistoryFile, contains_secret};
use crate::job_control::JobControl;
use crate::parser::{InputMode, needs_password_prompt};
use crate::session::{ChatOutcome, ChatSession, Execution, PendingOutcome, connect_interactive};
use async_signal::{Signal, Signals};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::prompt;
use hubbub_console::style::Style;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use rustyline_async::{Readline, ReadlineEvent, SharedWriter};
use std::collections::VecDeque;
use std::io::Write;
use std::time::{Duration, Instant};

/// A second Ctrl-C within this interval quits.
const DOUBLE_INTERRUPT_WINDOW: Duration = Duration::from_secs(2);

/// A command in flight. The flag in its output is `true` if the command was exclusive, meaning that
/// later input lines had to wait for it.
type CommandFuture = LocalBoxFuture<'static, (bool, ChatOutcome)>;

/// Adds the flag of a [`CommandFuture`] to a command's outcome.
fn tag(command: PendingOutcome, is_exclusive: bool) -> CommandFuture {
    Box::pin(command.map(move |outcome| (is_exclusive, outcome)))
}

/// Runs until the user quits.
pub(crate) async fn run(globals: &Globals, join: &[String]) -> Result<Exit, Failure> {
    let client = connect_interactive(globals).await?;
    let server = client.server_info();
    let style = Style::detect(&std::io::stdout());
    let mut session = ChatSession::new(client, globals, InputMode::Interactive, style);
    let mut signals = Signals::new([Signal::Term, Signal::Hup])
        .map_err(|e| Failure::usage(format!("cannot install signal handlers: {e}")))?
        .fuse();

    let (mut history, saved_lines) = HistoryFile::open();
    let mut prompt = session.prompt();
    let (mut readline, mut printer) = open_editor(&prompt, saved_lines)?;
    let mut job_control = JobControl::watch().map_err(terminal_error)?;
    let greeting = format!(
        "* {} {}; /help for commands, Ctrl-D to quit",
        server.server, server.version
    );
    printer.print_line(&style.dim(&escape_text(&greeting)));

    let mut queued_lines: VecDeque<String> = VecDeque::new();
    let mut in_flight: FuturesUnordered<CommandFuture> = FuturesUnordered::new();
    let mut exclusive_running = !join.is_empty();
    if exclusive_running {
        in_flight.push(tag(session.join(join), true));
    }
    in_flight.push(tag(session.open_account(), false));
    let mut interrupted_at: Option<Instant> = None;
    let mut pending_login: Option<String> = None;
    let exit = 'main: loop {
        if let Some(name) = pending_login.take() {
            // Close the line editor, which would echo the password.
            let entries: Vec<String> = readline.get_history_entries().iter().cloned().collect();
            let _ = readline.flush();
            drop(readline);
            let password = prompt::read_secret(&format!("Password for {}", escape_text(&name)));
            (readline, printer) = open_editor(&prompt, entries)?;
            if let Ok(password) = password {
                queued_lines.push_back(format!("/login {name} {password}"));
            }
        }

        while !exclusive_running && let Some(line) = queued_lines.pop_front() {
            match session.start(&line) {
                Execution::Quit => break 'main Exit::Success,
                Execution::Concurrent(future) => in_flight.push(tag(future, false)),
                Execution::Exclusive(future) => {
                    exclusive_running = true;
                    in_flight.push(tag(future, true));
                }
            }
        }

        if session.stream.is_closed() {
            printer.print_line(&style.error(&session.stream.close_error().message));
            break Exit::NoConnection;
        }

        let new_prompt = session.prompt();
        if new_prompt != prompt {
            readline
                .update_prompt(&new_prompt)
                .map_err(terminal_error)?;
            prompt = new_prompt;
        }

        futures::select_biased! {
            _ = signals.next() => break Exit::Success,
            continued = job_control.continued().fuse() => {
                continued.map_err(terminal_error)?;
                readline.update_prompt(&prompt).map_err(terminal_error)?;
            }
            event = readline.readline().fuse() => match event {
                Ok(ReadlineEvent::Line(line)) => {
                    interrupted_at = None;
                    if !contains_secret(&line) {
                        readline.add_history_entry(line.clone());
                    }
                    history.add(&line);
                    pending_login = needs_password_prompt(&line).map(str::to_owned);
                    if pending_login.is_none() {
                        queued_lines.push_back(line);
                    }
                }
                Ok(ReadlineEvent::Interrupted)
                    if interrupted_at.is_none_or(|at| clock::since(at) >= DOUBLE_INTERRUPT_WINDOW) =>
                {
                    interrupted_at = Some(clock::now());
                    printer.print_line(&style.dim("* press Ctrl-C again to quit"));
                }
                Ok(ReadlineEvent::Interrupted | ReadlineEvent::Eof) => break Exit::Success,
                Err(e) => return Err(terminal_error(e)),
            },
            (was_exclusive, mut outcome) = in_flight.select_next_some() => {
                exclusive_running &= !was_exclusive;
                session.apply(&mut outcome);
                printer.print_outcome(&outcome, style);
            }
            batch = session.next_lines().fuse() => printer.print(&batch),
        }
    };

    let _ = readline.flush();
    drop(readline);
    session.close().await;
    Ok(exit)
}

/// Opens the line editor with the given history entries.
fn open_editor(prompt: &str, entries: Vec<String>) -> Result<(Readline, Printer), Failure> {
    let (mut readline, writer) = Readline::new(prompt.to_owned()).map_err(terminal_error)?;
    readline.set_history_entries(entries);
    // Leave a submitted line visible, because the user's own messages are not printed when they
    // come back from the hub. Erase a line that is abandoned with Ctrl-C.
    readline.should_print_line_on(true, false);
    Ok((readline, Printer { writer }))
}

fn terminal_error(error: impl std::error::Error) -> Failure {
    Failure::usage(format!("terminal error: {error}"))
}

/// Prints output above the prompt.
struct Printer {
    writer: SharedWriter,
}

impl Printer {
    /// Prints complete lines in a single write, so that the prompt is redrawn only once.
    fn print(&mut self, lines: &[u8]) {
        if lines.is_empty() {
            return;
        }
        // After `WouldBlock`, the writer has buffered the bytes and emits them with the next write.
        // Any other error means that the editor was dropped, so the main loop is ending.
        let _ = self.writer.write_all(lines);
    }

    fn print_line(&mut self, text: &str) {
        self.print(format!("{text}\n").as_bytes());
    }

    fn print_outcome(&mut self, outcome: &ChatOutcome, style: Style) {
        self.print(&outcome.lines);
        for failure in &outcome.failures {
            self.print_line(&style.error(&format!("error {}", failure.message)));
        }
    }
}
