//! The connection of commands that ride out a restart of the hub: `pub`, `msg` and `request`. Waits for a hub that is not
//! there yet, and says on a terminal what the command waits for. The library connects again and repeats what was not
//! answered.

use crate::board::Board;
use crate::connect::{Globals, Lost};
use crate::exit::{Exit, Failure};
use crate::known;
use crate::output::aside;
use futures::{pin_mut, select_biased, FutureExt, StreamExt};
use hubbub_client::{Client, Code, Error, Event, Events, Refusal};
use hubbub_shared::encoding::escape::shown;
use std::future::Future;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// How long these commands wait for a hub, and then for its answer, unless `--timeout` says otherwise. A guess: a server
/// that is updated is back by then.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// One attempt to connect. The library's default.
const MAX_ATTEMPT: Duration = Duration::from_secs(5);
/// A hub that is silent for a shorter time may only be busy. A guess.
const MIN_SILENCE: Duration = Duration::from_secs(5);
/// The first and the longest pause between attempts. A guess: soon enough for people, and no load for the machine.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// How long a script waits before it says so in its output. A guess: a restart is no news.
const WORTH_A_WORD: Duration = Duration::from_secs(3);

/// A connection that may be away for a while.
pub struct Link {
    /// The client.
    pub client: Client,
    events: Events,
    limit: Duration,
    /// Why there is no connection at the moment.
    lost: Option<String>,
    /// The first refusal of something whose answer nobody waits for.
    refused: Option<Refusal>,
    board: Board,
}

impl Link {
    /// Connects, and tries until the time limit if there is no hub.
    pub async fn open(globals: &Globals) -> Result<Link, Failure> {
        let limit = globals.timeout.unwrap_or(PATIENCE);
        let options = globals.options(Lost::Reconnect)?;
        let options = options.connect_timeout(limit.min(MAX_ATTEMPT)).command_timeout(limit);
        // So that there is time for another server if this one hangs.
        let options = options.dead_after((limit / 3).max(MIN_SILENCE));
        let (started, mut pause, mut board) = (Instant::now(), PAUSES.0, Board::new(true));
        let mut is_told = false;
        loop {
            let error = match options.clone().connect().await {
                Ok(client) => {
                    board.clear();
                    let events = client.events();
                    return Ok(Link { client, events, limit, lost: None, refused: None, board });
                }
                Err(error) => error,
            };
            if known::ask(&error, &globals.server)? {
                continue;
            }
            let may_pass = match &error {
                Error::Connect { .. } | Error::Timeout { .. } => true,
                Error::Refused(refusal) => refusal.code == Code::Draining,
                _ => false,
            };
            let failure = globals.explain(error);
            if !may_pass || started.elapsed() + pause >= limit {
                board.clear();
                return Err(failure);
            }
            let why = format!("waiting for a hub: {}", failure.message);
            if !is_told && !std::io::stderr().is_terminal() && started.elapsed() >= WORTH_A_WORD {
                aside(&why);
                is_told = true;
            }
            board.draw(&[why]);
            async_io::Timer::after(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Waits for a result.
    pub async fn hold<T>(&mut self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        let work = work.fuse();
        pin_mut!(work);
        let result = loop {
            let mut events = self.events.next().fuse();
            let event = select_biased! {
                result = work => break result,
                event = events => event,
            };
            match event {
                Some(event) => self.heed(event),
                // The client has ended, and the work with it.
                None => break work.await,
            }
        };
        self.board.clear();
        match (result, &self.lost) {
            (Err(Error::Timeout { .. }), Some(why)) => {
                let message =
                    format!("disconnected: {}; no hub was back within {:?}", shown(why), self.limit);
                Err(Failure::new(Exit::NoConnection, message))
            }
            (result, _) => Ok(result?),
        }
    }

    /// Waits until the hub refuses something, or the client ends.
    pub async fn trouble(&mut self) -> Failure {
        loop {
            if let Some(refusal) = self.refused.take() {
                return refusal.into();
            }
            match self.events.next().await {
                Some(event) => self.heed(event),
                None => return Failure::new(Exit::NoConnection, "the connection ended"),
            }
        }
    }

    /// What the hub has refused so far, if anything.
    pub fn refusal(&mut self) -> Option<Refusal> {
        while let Some(Some(event)) = self.events.next().now_or_never() {
            self.heed(event);
        }
        self.refused.take()
    }

    fn heed(&mut self, event: Event) {
        match event {
            Event::Refused(refusal) => {
                self.refused.get_or_insert(refusal);
            }
            Event::Disconnected { why } => {
                self.board.draw(&[format!("waiting for a hub: {}", shown(&why))]);
                self.lost = Some(why);
            }
            Event::Reconnected { .. } => {
                self.board.clear();
                self.lost = None;
            }
            _ => {}
        }
    }
}
