//! Helpers that start terminals and wait for parts of the screen.

use hubbub_tests::terminal::Builder;
use hubbub_tests::{Client, Encoding, Hub, Terminal, wait};

// The areas of a screen with 100 columns.
pub(crate) const SIDEBAR_WIDTH: u16 = 17;
pub(crate) const MESSAGES_COLUMN: u16 = 18;
pub(crate) const MEMBER_LIST_COLUMN: u16 = 83;

/// The number of columns of the message area that tests inspect.
pub(crate) const MESSAGES_WIDTH: u16 = 60;

/// The escape sequence with which the UI switches to the alternate screen.
pub(crate) const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h";

/// Starts a terminal of 24 rows and 100 columns for the user `name`, and waits until it shows
/// `#ops`.
pub(crate) fn start_user(hub: &Hub, name: &str) -> Terminal {
    ops_terminal(hub, name).start_in_ops()
}

/// Returns a builder for a terminal that joins `#ops` as `name`.
pub(crate) fn ops_terminal(hub: &Hub, name: &str) -> Builder {
    Terminal::builder()
        .hub(hub)
        .args(["--name", name, "--join", "ops"])
}

/// An extension of [`Builder`] for terminals that join `#ops`.
pub(crate) trait BuilderExt {
    /// Starts the terminal and waits until it shows `#ops`.
    fn start_in_ops(self) -> Terminal;
}

impl BuilderExt for Builder {
    fn start_in_ops(self) -> Terminal {
        let terminal = self.start();
        wait_for_conversation(&terminal, "ops");
        terminal
    }
}

/// Creates a home directory whose `terminal.toml` contains `text`.
pub(crate) fn home_with_config(text: &str) -> tempfile::TempDir {
    let home = tempfile::tempdir().expect("failed to create a temporary directory");
    let dir = home.path().join("config/hubbub");
    std::fs::create_dir_all(&dir)
        .and_then(|()| std::fs::write(dir.join("terminal.toml"), text))
        .expect("failed to write the configuration");
    home
}

/// Connects a client that uses the text protocol.
pub(crate) fn text_client(hub: &Hub, name: &str) -> Client {
    hub.named(Encoding::Text, name)
}

/// Waits until the header shows the name of `conversation`.
#[track_caller]
pub(crate) fn wait_for_conversation(terminal: &Terminal, conversation: &str) {
    let start = format!(" {conversation} ");
    terminal.wait_for(&format!("{conversation} in the header"), |screen| {
        (row_text(screen, 0) + " ")
            .starts_with(&start)
            .then_some(())
    });
}

/// Waits until the header contains `text`.
#[track_caller]
pub(crate) fn wait_for_header(terminal: &Terminal, text: &str) {
    terminal.wait_for(&format!("{text:?} in the header"), |screen| {
        row_text(screen, 0).contains(text).then_some(())
    });
}

/// Waits until the sidebar entry `number` reads `text`.
///
/// For example, `dev 3 2!` is the conversation `dev` with three unread messages, of which two are
/// mentions.
#[track_caller]
pub(crate) fn wait_for_sidebar_entry(terminal: &Terminal, number: usize, text: &str) {
    let start = format!("{number} ");
    terminal.wait_for(&format!("{number} {text:?} in the sidebar"), |screen| {
        let rows = (1..screen.size().0.get()).map(|row| row_text(screen, row));
        let sidebar_rows =
            rows.filter_map(|row| row.split_once('│').map(|(left, _)| left.to_owned()));
        sidebar_rows
            .filter_map(|left| left.strip_prefix(&start).map(collapse_whitespace))
            .any(|rest| rest == text)
            .then_some(())
    });
}

/// Waits until the status line contains `text`, and returns the line.
#[track_caller]
pub(crate) fn wait_for_status(terminal: &Terminal, text: &str) -> String {
    terminal.wait_for(&format!("{text:?} in the status line"), |screen| {
        let status = status_line(screen);
        status.contains(text).then_some(status)
    })
}

/// Returns the status line, assuming that the input below it is one row high.
pub(crate) fn status_line(screen: &vt100::Screen) -> String {
    row_text(screen, screen.size().0.get().saturating_sub(2))
}

/// Returns one row of the screen without trailing spaces.
pub(crate) fn row_text(screen: &vt100::Screen, row: u16) -> String {
    let columns = screen.size().1.get();
    screen
        .rows(0, columns)
        .nth(usize::from(row))
        .unwrap_or_default()
        .trim_end()
        .to_owned()
}

/// Collapses each run of whitespace into a single space.
pub(crate) fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until `channel` has exactly `count` subscribers.
#[track_caller]
pub(crate) fn wait_for_subscribers(hub: &Hub, channel: &str, count: usize) {
    let mut client = hub.client(Encoding::Json);
    wait::until(&format!("{count} subscribers in {channel}"), || {
        let clients = client.call(&format!("who {channel}")).json()["clients"].clone();
        (clients.as_array().map(Vec::len) == Some(count)).then_some(())
    });
}
