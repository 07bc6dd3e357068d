//! The legacy fleet protocol, which coordinates test clients that write files and report
//! statistics.
//!
//! Up to five clients run concurrently while the rest are queued, and a report is published once
//! all have left. This module handles a single connection: it splits input into lines and enforces
//! the idle timeout.

mod archive;
mod coordinator;
mod line;
mod shared;

pub use shared::Fleet;

use coordinator::LineOutcome;
use hubbub_broker::{Client, CloseReason, Format, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use line::FleetLine;
use shared::FleetMember;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A format that discards all hub output, because fleet clients only understand the coordinator's
/// lines.
pub static FORMAT: Format = Format::replies_only("fleet", |_, _| {});

/// The work budget charged per line for creating, publishing and storing its event.
const LINE_COST: usize = 4 << 10;

/// The [`Protocol`] of a test client.
pub struct FleetConnection {
    fleet: Arc<Fleet>,
    member: Arc<FleetMember>,
    /// When the client connected, last sent a line or was assigned its id.
    last_activity: Instant,
    /// Whether this connection has noticed that its client was assigned an id. Another connection's
    /// task may make the assignment.
    has_seen_id: bool,
    /// Whether a complete line is buffered while the client is queued.
    has_pending_line: bool,
    is_closed: bool,
}

impl FleetConnection {
    pub fn new(fleet: &Arc<Fleet>, client: &Arc<Client>) -> FleetConnection {
        let member = Arc::new(FleetMember::new(client.clone()));
        FleetConnection {
            fleet: fleet.clone(),
            member,
            last_activity: client.connected.instant,
            has_seen_id: false,
            has_pending_line: false,
            is_closed: false,
        }
    }

    fn handle_line(&mut self, line: &[u8], turn: &mut TurnContext) {
        turn.consume_budget(LINE_COST);
        self.last_activity = turn.now.instant;
        if let Err(error) = self.fleet.authorize(&self.member) {
            return self.close(
                CloseReason::Error(error),
                "not authorized to publish reports",
                turn,
            );
        }
        let outcome = match FleetLine::parse(line) {
            Ok(line) => self.fleet.handle_line(&self.member, line, turn),
            Err(reason) => LineOutcome::Invalid(reason),
        };
        match outcome {
            LineOutcome::Accepted => {}
            LineOutcome::QueueFull => self.close(
                CloseReason::Silent("the queue is full"),
                "the queue is full",
                turn,
            ),
            LineOutcome::Done => self.close(CloseReason::Silent("done"), "done", turn),
            LineOutcome::Invalid(reason) => {
                self.fleet
                    .handle_invalid_line(&self.member, line, reason, turn)
            }
        }
    }

    fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.fleet.server.broker.limits.idle_timeout_s)
    }

    /// Closes the connection. If the client has not finished, the report lists it as aborted and
    /// gives `report_reason` as the cause.
    fn close(&mut self, close_reason: CloseReason, report_reason: &str, turn: &mut TurnContext) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.fleet
                .handle_disconnect(&self.member, report_reason, turn);
            self.fleet
                .server
                .broker
                .close(&self.member.client, close_reason, turn);
        }
    }
}

impl Protocol for FleetConnection {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        let unread = input.unread();
        let max = self.fleet.server.broker.limits.max_line;
        let mut used = 0;
        self.has_pending_line = false;
        while !self.is_closed && !turn.should_yield() {
            let rest = &unread[used..];
            match memchr::memchr(b'\n', rest) {
                Some(_) if self.member.is_queued() => {
                    self.has_pending_line = true;
                    break;
                }
                Some(end) if end <= max => {
                    used += end + 1;
                    self.handle_line(&rest[..end], turn);
                }
                None if rest.len() <= max => break,
                _ => {
                    let message = format!("line exceeds the limit of {max} bytes");
                    self.fleet
                        .handle_invalid_line(&self.member, rest, &message, turn);
                    let error = ProtocolError::new(Code::TooLarge, message);
                    self.close(CloseReason::Error(error), "line too long", turn);
                }
            }
        }
        // The assignment of an id restarts the idle timeout.
        if !self.has_seen_id && self.member.has_id() {
            self.has_seen_id = true;
            self.last_activity = turn.now.instant;
        }
        // Discard any input that follows the close.
        if self.is_closed { unread.len() } else { used }
    }

    fn is_finished(&self) -> bool {
        self.is_closed
    }

    /// If a queued client sends a line, reading pauses until the client has been assigned an id.
    fn is_blocked(&self) -> bool {
        self.has_pending_line && self.member.is_queued()
    }

    fn has_work(&self) -> bool {
        !self.has_seen_id && self.member.has_id()
    }

    /// A half-close without `done` counts as a disconnect.
    fn half_close_timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn deadline(&self) -> Option<Instant> {
        let is_exempt = self.is_closed || self.member.is_queued();
        (!is_exempt).then(|| self.last_activity + self.idle_timeout())
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        let message = format!(
            "no line received within {} s",
            self.idle_timeout().as_secs()
        );
        let reason = message.clone();
        self.close(
            CloseReason::Error(ProtocolError::new(Code::Timeout, message)),
            &reason,
            turn,
        );
    }

    fn on_eof(&mut self, unread: &[u8], turn: &mut TurnContext) {
        if !self.is_closed && !unread.trim_ascii().is_empty() {
            self.fleet
                .handle_invalid_line(&self.member, unread, "unterminated line", turn);
        }
    }

    fn on_disconnect(&mut self, reason: &'static str, turn: &mut TurnContext) {
        let reason = if self.fleet.server.broker.is_draining() {
            "the server stopped"
        } else {
            reason
        };
        self.close(CloseReason::Silent(reason), reason, turn);
    }
}
