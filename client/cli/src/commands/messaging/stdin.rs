//! Reads standard input as the text of one message, with bounded memory.

use crate::commands::messaging::connection::RetryingConnection;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::input::StdinText;
use hubbub_console::output::print_notice;
use hubbub_console::units::format_bytes;
use hubbub_shared::protocol::limits::Limits;
use std::io::IsTerminal;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

/// The maximum size of an alert's input in MiB. The alert keeps only its start and its end.
const MAX_ALERT_INPUT_MIB: usize = 32;

/// How long standard input may take to end before the user is told that nothing has been sent.
const PATIENCE: Duration = Duration::from_secs(3);

/// Joins `words` with spaces. If the only word is `-`, reads standard input instead.
pub(crate) async fn text_or_stdin(globals: &Globals, words: &[String]) -> Result<String, Failure> {
    if words == ["-"] {
        let _notice = explain_wait("message");
        read_within_hub_limit(globals).await
    } else {
        Ok(words.join(" "))
    }
}

/// Reads the message of `hubbub pub`. Fails if standard input is a terminal, or empty.
pub(crate) async fn read_message(globals: &Globals) -> Result<String, Failure> {
    reject_terminal("nothing to publish: pass TEXT, or - to read lines from standard input")?;
    // The output of a slow job is the usual input here, and cron mails whatever is printed.
    let _notice = std::io::stderr()
        .is_terminal()
        .then(|| explain_wait("message; to publish each line, use - as the text"));
    reject_empty(read_within_hub_limit(globals).await?)
}

/// Like [`read_message`], for the text of an alert, which may exceed the hub's limit.
pub(crate) fn read_alert_text() -> Result<String, Failure> {
    reject_terminal("no text for the alert: pass TEXT, such as 'disk full'")?;
    let _notice = explain_wait(
        "alert; to report each line, pipe into: \
         while read -r line; do hubbub alert CHANNEL --key KEY -- \"$line\"; done",
    );
    let mut input = StdinText::default();
    if !input.read_up_to(MAX_ALERT_INPUT_MIB << 20)? {
        return Err(Failure::usage(format!(
            "standard input is larger than {MAX_ALERT_INPUT_MIB} MiB; pass only its end, with tail"
        )));
    }
    reject_empty(input.decode()?)
}

/// Says that all of standard input becomes one `result`, unless the returned guard is dropped within
/// [`PATIENCE`]. The output of `tail -F` never ends.
fn explain_wait(result: &'static str) -> Sender<()> {
    let (guard, dropped) = mpsc::channel();
    std::thread::spawn(move || {
        if dropped.recv_timeout(PATIENCE) == Err(RecvTimeoutError::Timeout) {
            print_notice(&format!(
                "waiting for the end of standard input, which becomes one {result}"
            ));
        }
    });
    guard
}

/// Reads all of standard input, but stops as soon as it cannot fit in a message.
async fn read_within_hub_limit(globals: &Globals) -> Result<String, Failure> {
    // Most input is small, and a slow producer must not depend on the hub being up before it ends.
    let mut input = StdinText::default();
    if input.read_up_to(Limits::default().max_frame)? {
        return input.decode();
    }

    let client = RetryingConnection::open(globals).await?.client;
    let max_bytes = client.server_info().limits.max_frame;
    let _ = client.close().await;
    // UTF-16 can be twice as long as the text that is sent.
    if !input.read_up_to(2 * max_bytes)? {
        return Err(Failure::rejected(format!(
            "too-large: standard input exceeds the hub's limit of {} for a message; send less, or \
             attach it with hubbub pub CHANNEL --file -",
            format_bytes(max_bytes as u64)
        )));
    }
    input.decode()
}

fn reject_terminal(message: &str) -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return Err(Failure::usage(message));
    }
    Ok(())
}

fn reject_empty(text: String) -> Result<String, Failure> {
    if text.is_empty() {
        return Err(Failure::usage(
            "nothing to publish: standard input is empty",
        ));
    }
    Ok(text)
}
