//! The thread that delivers a run's start, its result, and the results that earlier runs have left.

use super::Event;
use super::destination::{Connection, Later};
use super::report::Report;
use super::spool::{Entry, Spool};
use crate::commands::login;
use hubbub_client::{Code, Error};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{print_error, print_notice};
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use std::cell::RefCell;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

/// How many results a spool holds.
const MAX_SPOOLED_RESULTS: usize = 100;
/// How long earlier results wait for the end of this run, whose result may supersede them.
const BACKLOG_DELAY: Duration = Duration::from_secs(5);
/// The pause between two attempts after the command's end, and the first one before it.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest pause while the command runs.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The handle of the thread.
pub(super) struct Reporter {
    spool: Spool,
    result: Sender<Entry>,
}

impl Reporter {
    /// Starts to deliver `start`, the report that the command runs.
    pub(super) fn start(globals: Globals, start: Report, events: Sender<Event>) -> Reporter {
        let spool = Spool::new(&globals);
        let (sender, result) = mpsc::channel();
        let courier = Courier {
            globals,
            spool: spool.clone(),
            cluster: RefCell::default(),
        };
        std::thread::spawn(move || courier.run(&start, &result, &events));
        Reporter {
            spool,
            result: sender,
        }
    }

    /// Saves the result and has it delivered, which ends with [`Event::Reported`]. Fails if it cannot
    /// be saved, and has it delivered nevertheless.
    pub(super) fn submit(self, result: Report) -> io::Result<()> {
        let (entry, saved) = self.spool.add(result);
        let _ = self.result.send(entry);
        saved
    }
}

struct Courier {
    globals: Globals,
    spool: Spool,
    /// The servers that the hub had at the start. The one that took the start may fail before the result.
    cluster: RefCell<Vec<String>>,
}

impl Courier {
    fn run(mut self, start: &Report, result: &Receiver<Entry>, events: &Sender<Event>) {
        // This may probe ports, for which the command must not wait.
        self.globals = login::with_server(&self.globals, &self.globals.server);
        let result = self.until_result(start, result);

        let mut entries = self.spool.claim();
        entries.extend(result);
        drop_surplus(&mut entries);
        while let Err(failure) = self.deliver(&mut entries) {
            let _ = events.send(Event::Retrying(failure.message));
            std::thread::sleep(RETRY_DELAY);
        }
        let _ = events.send(Event::Reported);
    }

    /// Delivers the start and then the spool while the command runs. Returns the command's result.
    fn until_result(&self, start: &Report, result: &Receiver<Entry>) -> Option<Entry> {
        let backlog_at = clock::now() + BACKLOG_DELAY;
        let retry = |attempt: &dyn Fn() -> Result<(), Failure>| {
            let mut delay = RETRY_DELAY;
            while attempt().is_err() {
                if let Ok(entry) = result.recv_timeout(delay) {
                    return Some(entry);
                }
                delay = (delay * 2).min(MAX_RETRY_DELAY);
            }
            None
        };
        let deliver_backlog = || self.deliver(&mut self.spool.claim());

        if let Some(entry) = retry(&|| self.announce(start)) {
            return Some(entry);
        }
        if let Ok(entry) = result.recv_timeout(backlog_at.saturating_duration_since(clock::now())) {
            return Some(entry);
        }
        retry(&deliver_backlog).or_else(|| result.recv().ok())
    }

    fn connection(&self) -> Result<Connection, Failure> {
        // The timeout of the options is that of all attempts together.
        let mut globals = Globals {
            timeout: None,
            ..self.globals.clone()
        };
        for addr in self.cluster.borrow().iter() {
            if !globals.has_address(addr) {
                globals.server += &format!(",{addr}");
            }
        }
        Ok(Connection::new(globals.options(OnDisconnect::Exit)?))
    }

    /// Makes one attempt to send the start. A refusal is left for the result to show.
    fn announce(&self, start: &Report) -> Result<(), Failure> {
        let mut connection = self.connection()?;
        let sent = async_io::block_on(connection.send(start, Later::default()));
        if let Some(cluster) = connection.cluster() {
            self.cluster.replace(cluster);
        }
        match sent {
            Err(error) if !is_final(&error) => return Err(error.into()),
            _ => async_io::block_on(connection.close()),
        }
        Ok(())
    }

    /// Makes one attempt to send `entries`, oldest first. Leaves those that are worth a retry.
    fn deliver(&self, entries: &mut Vec<Entry>) -> Result<(), Failure> {
        let mut connection = self.connection()?;
        let mut result = Ok(());
        let mut index = 0;
        while let Some(entry) = entries.get(index) {
            let sent = connection.send(&entry.report, later_than(index, entries));
            match async_io::block_on(sent) {
                Ok(()) => entries.remove(index).remove(),
                Err(error) if is_final(&error) => {
                    let title = escape_text(&entry.report.title);
                    let reason = self.globals.add_permission_hint(error.into()).message;
                    print_error(&format!("the result of {title} was refused: {reason}"));
                    entries.remove(index).remove();
                }
                // One channel's quota must not hold up the results for the others.
                Err(error @ Error::Rejected(_)) => {
                    result = Err(error.into());
                    index += 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        async_io::block_on(connection.close());
        result
    }
}

/// Returns `true` if a retry would fail in the same way.
fn is_final(error: &Error) -> bool {
    match error {
        Error::Rejected(error) => matches!(
            error.code,
            Code::NotAllowed
                | Code::BadArgument
                | Code::BadChannel
                | Code::BadName
                | Code::TooLarge
        ),
        Error::BadArgument(_) => true,
        _ => false,
    }
}

/// Compares the entry at `index` with the successes and failures after it.
fn later_than(index: usize, entries: &[Entry]) -> Later {
    let report = &entries[index].report;
    let mut later = Later::default();
    for Entry { report: other, .. } in &entries[index + 1..] {
        if other.is_verdict() && other.destination == report.destination {
            later.at_destination = true;
            later.of_job |= other.job == report.job;
        }
    }
    later
}

/// Keeps the spool small. Superseded results go first, so that a frequent job displaces no other.
fn drop_surplus(entries: &mut Vec<Entry>) {
    while entries.len() > MAX_SPOOLED_RESULTS {
        let superseded = (0..entries.len()).find(|index| later_than(*index, entries).of_job);
        let entry = entries.remove(superseded.unwrap_or(0));
        let title = escape_text(&entry.report.title);
        print_notice(&format!(
            "the spool is full; dropped an old result of {title}"
        ));
        entry.remove();
    }
}
