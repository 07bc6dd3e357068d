//! `hubbub run`: runs a command, and reports its start and its end.
//!
//! The main thread supervises the command, and never waits for the hub while the command runs. Other
//! threads copy its output, receive signals and talk to the hub, and each tells it of [`Event`]s.

mod destination;
mod output;
mod process;
mod pty;
mod report;
mod reporter;
mod signals;
mod spool;
mod tail;
mod tree;
mod witness;

use self::destination::Destination;
use self::report::{Job, Outcome};
use self::reporter::Reporter;
use crate::commands::messaging::connection::DEFAULT_TIMEOUT;
use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::units::{parse_period, parse_timeout};
use hubbub_shared::clock;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::process::ExitStatus;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// How long a result is retried if a signal has asked for the end.
const HURRIED_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub run builds -- make release
  hubbub run backups.db --timeout 4h -- /usr/local/bin/backup.sh
  hubbub run https://hub.example.org/v1/ping/hb_KEY/backups.db -- ./backup.sh

Input, output, signals and the exit code are the command's. One message shows that it runs, and then \
becomes its result, with its last lines. A failure has priority 4. A success notifies only if the \
command was started from a terminal. If the channel has a job's monitor, only its alert notifies.

The command starts at once, with or without the hub. A result that cannot be delivered goes out with \
the next run.")]
pub(crate) struct RunArgs {
    /// Name or URL of a channel, or the ping URL of a monitor
    #[arg(value_name = "CHANNEL|PING_URL")]
    destination: String,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Title of the message [default: the command's name, without its arguments]
    #[arg(long)]
    title: Option<String>,
    /// Stop the command after this time, and exit with 124
    #[arg(long = "timeout", short = 't', value_name = "DURATION", value_parser = parse_period)]
    limit: Option<Duration>,
    /// How long to retry the result before it is kept for the next run [default: 30s]
    // This renames the global option with the same ID, which frees `--timeout` for the command.
    #[arg(id = "timeout", long = "hub-timeout", value_name = "DURATION", value_parser = parse_timeout)]
    hub_timeout: Option<Duration>,
}

/// What the other threads tell the main thread.
enum Event {
    /// The command has ended.
    Exited(io::Result<ExitStatus>),
    /// One of the command's streams has been copied, or could not be written.
    Copied(io::Result<()>),
    Signal(signals::Received),
    /// An attempt to deliver the results has failed for this reason, and will be repeated.
    Retrying(String),
    /// No result is left to deliver.
    Reported,
}

/// Runs `hubbub run`, and ends the process as the command has ended. Fails only for invalid
/// arguments, before the command starts.
pub(crate) async fn run(globals: &Globals, args: RunArgs) -> Result<Infallible, Failure> {
    let mut globals = globals.clone();
    let destination = Destination::parse(&mut globals, &args.destination).await?;
    let mut timeout = (args.hub_timeout.or(globals.timeout)).unwrap_or(DEFAULT_TIMEOUT);
    // As for `timeout`, zero is no limit.
    let limit = args.limit.filter(|limit| !limit.is_zero());
    let job = Job::new(destination, args.title, &args.command);

    let (sender, events) = mpsc::channel();
    let reporter = Reporter::start(globals, job.started(limit), sender.clone());
    let end = process::run(&args.command, limit, &sender, &events);
    if end.is_hurried || end.outcome == Outcome::Interrupted {
        timeout = timeout.min(HURRIED_TIMEOUT);
    }

    let saved = reporter.submit(job.ended(&end));
    if let Err(reason) = wait_for_delivery(&events, timeout) {
        print_notice(&match saved {
            Ok(()) => format!("{reason}; the result will go out with the next run"),
            Err(error) => format!("{reason}; the result is lost, as it cannot be saved: {error}"),
        });
    }
    signals::exit_like(end.status)
}

/// Waits until the results are delivered. Gives up, with the reason, after `timeout` or soon after
/// a signal that asks for the end.
fn wait_for_delivery(events: &Receiver<Event>, timeout: Duration) -> Result<(), String> {
    let mut deadline = clock::now() + timeout;
    let mut reason = "the hub has not responded".to_owned();
    loop {
        match events.recv_timeout(deadline.saturating_duration_since(clock::now())) {
            Ok(Event::Reported) => return Ok(()),
            Ok(Event::Retrying(error)) => reason = error,
            Ok(Event::Signal(signal)) if signal.asks_for_the_end() => {
                deadline = deadline.min(clock::now() + HURRIED_TIMEOUT);
            }
            Ok(_) => {}
            Err(_) => return Err(reason),
        }
    }
}
