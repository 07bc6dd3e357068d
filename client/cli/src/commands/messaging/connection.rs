//! A connection that survives a hub restart, used by `pub`, `msg`, `request` and `alert`.
//!
//! This module retries the initial connection and shows the status on a terminal. After that, the
//! client library reconnects and resends unacknowledged commands.

use futures::{FutureExt, StreamExt, pin_mut, select_biased};
use hubbub_client::{Client, Code, Error, Event, Events, Options, ProtocolError};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::known_servers;
use hubbub_console::output::print_notice;
use hubbub_console::progress::StatusLine;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use std::future::Future;
use std::io::IsTerminal;
use std::time::Duration;

/// The default timeout for connecting and for each reply. It is long enough to outlast a server
/// restart during an upgrade.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a single connection attempt, equal to the library's default.
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time without traffic before a hub is considered dead rather than busy.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial delay between connection attempts. It doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// How long to retry before printing a notice, if standard error is not a terminal. Because of this
/// delay, a quick restart of the hub adds nothing to log files.
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// A client connection that tolerates temporary outages.
pub(crate) struct RetryingConnection {
    pub client: Client,
    events: Events,
    timeout: Duration,
    /// The reason for the current outage, or `None` while connected.
    disconnect_reason: Option<String>,
    /// The first error that the hub reported for a command sent without waiting for a reply.
    first_error: Option<ProtocolError>,
    status: StatusLine,
}

impl RetryingConnection {
    /// Connects, retrying transient failures until the timeout.
    pub(crate) async fn open(globals: &Globals) -> Result<RetryingConnection, Failure> {
        RetryingConnection::open_with(globals, |options| options).await
    }

    /// Like [`Self::open`], after applying `configure` to the client options.
    pub(crate) async fn open_with(
        globals: &Globals,
        configure: impl FnOnce(Options) -> Options,
    ) -> Result<RetryingConnection, Failure> {
        let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let options = configure(globals.options(OnDisconnect::Reconnect)?)
            .connect_timeout(timeout.min(MAX_ATTEMPT_TIMEOUT))
            .command_timeout(timeout);
        // Detect a hung server well before the timeout, to leave time to fail over to another one.
        let options = options.idle_timeout((timeout / 3).max(MIN_IDLE_TIMEOUT));

        let started = clock::now();
        let mut backoff = INITIAL_BACKOFF;
        let mut status = StatusLine::default();
        let mut is_notice_printed = false;
        loop {
            let error = match options.clone().connect().await {
                Ok(client) => {
                    status.clear();
                    globals.remember_cluster(&client);
                    let events = client.events();
                    return Ok(RetryingConnection {
                        client,
                        events,
                        timeout,
                        disconnect_reason: None,
                        first_error: None,
                        status,
                    });
                }
                Err(error) => error,
            };
            if known_servers::prompt_for_trust(&error, &globals.server)? {
                continue;
            }

            let is_transient = match &error {
                Error::Connect { .. } | Error::Timeout { .. } => true,
                Error::Rejected(error) => error.code == Code::Draining,
                _ => false,
            };
            let failure = globals.connect_failure(error);
            if !is_transient || clock::since(started) + backoff >= timeout {
                status.clear();
                return Err(failure);
            }

            let message = format!("waiting for a hub: {}", failure.message);
            if !is_notice_printed
                && !std::io::stderr().is_terminal()
                && clock::since(started) >= NOTICE_DELAY
            {
                print_notice(&message);
                is_notice_printed = true;
            }
            status.show(message);
            async_io::Timer::after(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Awaits `work` while processing connection events. If `work` times out while the client is
    /// disconnected, the failure is reported as a lost connection.
    pub(crate) async fn drive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let work = work.fuse();
        pin_mut!(work);
        let result = loop {
            let mut events = self.events.next().fuse();
            let event = select_biased! {
                result = work => break result,
                event = events => event,
            };
            match event {
                Some(event) => self.handle_event(event),
                // The client has shut down, so `work` is about to complete.
                None => break work.await,
            }
        };

        self.status.clear();
        match (result, &self.disconnect_reason) {
            (Err(Error::Timeout { .. }), Some(reason)) => {
                let message = format!(
                    "disconnected: {}; could not reconnect within {:?}",
                    escape_text(reason),
                    self.timeout
                );
                Err(Failure::no_connection(message))
            }
            (result, _) => Ok(result?),
        }
    }

    /// Waits until the hub reports an error or the client shuts down.
    pub(crate) async fn wait_for_failure(&mut self) -> Failure {
        loop {
            if let Some(error) = self.first_error.take() {
                return error.into();
            }
            match self.events.next().await {
                Some(event) => self.handle_event(event),
                None => return Failure::no_connection("connection closed"),
            }
        }
    }

    /// Processes pending events and returns the first error that the hub has reported, if any.
    pub(crate) fn take_error(&mut self) -> Option<ProtocolError> {
        while let Some(Some(event)) = self.events.next().now_or_never() {
            self.handle_event(event);
        }
        self.first_error.take()
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Rejected(error) => {
                self.first_error.get_or_insert(error);
            }
            Event::Disconnected { reason } => {
                self.status
                    .show(format!("waiting for a hub: {}", escape_text(&reason)));
                self.disconnect_reason = Some(reason);
            }
            Event::Reconnected { .. } => {
                self.status.clear();
                self.disconnect_reason = None;
            }
            _ => {}
        }
    }
}
