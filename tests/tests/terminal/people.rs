//! People before the full screen, as all suites want them: in `#ops` of a hub, and what they look at.

use hubbub_tests::terminal::Builder;
use hubbub_tests::{wait, Client, Encoding, Hub, Terminal};

/// Somebody in `#ops`, on a screen of 24 rows and 100 columns, who looks at it.
pub fn start_user(hub: &Hub, name: &str) -> Terminal {
    ops_terminal(hub, name).start_in_ops()
}

/// The same before it is started, for those who want more.
pub fn ops_terminal(hub: &Hub, name: &str) -> Builder {
    Terminal::builder().hub(hub).args(["--name", name, "--join", "ops"])
}

/// Starting, and waiting until `#ops` is joined and shown.
pub trait BuilderExt {
    /// Starts it.
    fn start_in_ops(self) -> Terminal;
}

impl BuilderExt for Builder {
    fn start_in_ops(self) -> Terminal {
        let terminal = self.start();
        wait_for_conversation(&terminal, "ops");
        terminal
    }
}

/// Makes a folder the home of somebody whose `terminal.toml` says this.
pub fn home_with_config(text: &str) -> tempfile::TempDir {
    let home = tempfile::tempdir().expect("a temporary folder can be made");
    let dir = home.path().join("config/hubbub");
    std::fs::create_dir_all(&dir)
        .and_then(|()| std::fs::write(dir.join("terminal.toml"), text))
        .expect("a configuration can be written");
    home
}

/// A script that sends and hears lines of text.
pub fn text_client(hub: &Hub, name: &str) -> Client {
    hub.named(Encoding::Text, name)
}

/// Waits until this conversation is shown: its name stands at the top.
#[track_caller]
pub fn wait_for_conversation(terminal: &Terminal, conversation: &str) {
    let start = format!(" {conversation} ");
    terminal.wait_for(&format!("{conversation} at the top"), |screen| {
        (row_text(screen, 0) + " ").starts_with(&start).then_some(())
    });
}

/// Waits until the line at the top holds this.
#[track_caller]
pub fn wait_for_header(terminal: &Terminal, text: &str) {
    terminal.wait_for(&format!("{text:?} at the top"), |screen| row_text(screen, 0).contains(text).then_some(()));
}

/// Waits for a line of the list at the left: a number, a name, and what is unread.
#[track_caller]
pub fn wait_for_sidebar_entry(terminal: &Terminal, number: usize, text: &str) {
    let start = format!("{number} ");
    terminal.wait_for(&format!("{number} {text:?} at the left"), |screen| {
        let rows = (1..screen.size().0).map(|row| row_text(screen, row));
        let found = rows.filter_map(|row| row.split_once('│').map(|(left, _)| left.to_owned()));
        found
            .filter_map(|left| left.strip_prefix(&start).map(collapse_whitespace))
            .any(|rest| rest == text)
            .then_some(())
    });
}

/// Waits until the line of state holds this, and returns it.
#[track_caller]
pub fn wait_for_status(terminal: &Terminal, text: &str) -> String {
    terminal.wait_for(&format!("{text:?} in the line of state"), |screen| {
        let status = status_line(screen);
        status.contains(text).then_some(status)
    })
}

/// The line above what is typed, on a screen where one line is typed.
pub fn status_line(screen: &vt100::Screen) -> String {
    row_text(screen, screen.size().0.saturating_sub(2))
}

/// One row of a screen, without blanks at its end.
pub fn row_text(screen: &vt100::Screen, row: u16) -> String {
    let (_, columns) = screen.size();
    screen.rows(0, columns).nth(usize::from(row)).unwrap_or_default().trim_end().to_owned()
}

/// The words with one blank between them.
pub fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until so many listen to a channel.
#[track_caller]
pub fn wait_for_subscribers(hub: &Hub, channel: &str, count: usize) {
    let mut client = hub.client(Encoding::Json);
    wait::until(&format!("{count} in {channel}"), || {
        let clients = client.call(&format!("who {channel}")).json()["clients"].clone();
        (clients.as_array().map(Vec::len) == Some(count)).then_some(())
    });
}
