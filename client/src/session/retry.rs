//! Retries commands that fail with a `storage` error. Retrying stops when the command times out.
//!
//! Publishes are retried in the manner of go-back-N. After one publish fails, the hub rejects all
//! later durable publishes on that connection (the client requests this with the `ordered` option
//! of `hello`). A *retry round* resends all outstanding publishes in their original order. The
//! first one carries the `resume` flag, which makes the hub accept publishes again. The hub
//! discards duplicates by their idempotency keys.
//!
//! An *unacked* publish has no command ID, and normally stays in the send buffer until a ping
//! confirms it. To retry such a publish, the session *adopts* it: it assigns an ID and tracks the
//! publish as a pending command.

use super::{ClientSession, CommandKind, InFlightCommand};
use crate::connection::line;
use crate::connection::send_buffer::UnackedSegment;
use crate::events::Event;
use hubbub_shared::{Op, ProtocolError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The state needed to resend a command.
#[derive(Debug)]
pub(crate) struct Resend {
    pub(super) op: Op,
    pub(super) line: Arc<Vec<u8>>,
    /// The number of unacked lines sent before this command.
    pub(super) unacked_before: u64,
    /// Whether the command is also resent after a reconnect.
    pub(super) survives_disconnect: bool,
    /// The accumulated errors of all attempts so far.
    error: Option<ProtocolError>,
    /// Whether the latest attempt was rejected, as opposed to still being in flight.
    is_rejected: bool,
    /// Whether the latest attempt was part of a retry round.
    is_resent: bool,
    /// If this is an adopted publish, the time of adoption and its size in bytes, which counts
    /// against the send buffer's limit.
    adopted: Option<(Instant, usize)>,
}

impl Resend {
    /// Returns `None` if the command cannot be resent safely. `has_key` is set if the command has
    /// an idempotency key, and `reconnects` is set if reconnection is enabled.
    pub(crate) fn new(
        op: Op,
        line: Arc<Vec<u8>>,
        has_key: bool,
        reconnects: bool,
        unacked_before: u64,
    ) -> Option<Self> {
        let survives_disconnect = reconnects && (has_key || matches!(op, Op::Ping | Op::Lookup));
        let is_query = matches!(
            op,
            Op::History | Op::Schedules | Op::Groups | Op::Retained | Op::Sessions
        );
        let is_idempotent = matches!(op, Op::Create | Op::Topic | Op::Allow | Op::Ban);
        (survives_disconnect || is_query || is_idempotent).then_some(Resend {
            op,
            line,
            unacked_before,
            survives_disconnect,
            error: None,
            is_rejected: false,
            is_resent: false,
            adopted: None,
        })
    }

    /// Records a `storage` error and returns whether to retry. A service request is not retried,
    /// because the hub would only return the result that it has cached under the idempotency key.
    pub(super) fn record_failure(&mut self, latest: &ProtocolError) -> bool {
        // Keep earlier errors too, because one of them may warn that the message could have been
        // stored.
        let error = self.error.get_or_insert_with(|| latest.clone());
        if !error.message.contains(&*latest.message) {
            *error = ProtocolError::new(
                latest.code,
                format!("{}; then: {}", error.message, latest.message),
            );
        }
        self.is_rejected = true;
        self.op != Op::Request
    }

    /// Returns the size of an adopted publish in bytes, or 0 for any other command.
    pub(super) fn adopted_bytes(&self) -> usize {
        self.adopted.map_or(0, |(_, bytes)| bytes)
    }
}

impl ClientSession {
    /// Adopts all unconfirmed publishes, converting them into pending commands. `error` has no
    /// command ID, so it could refer to any of them.
    pub(crate) fn adopt_unconfirmed(
        &mut self,
        unconfirmed: &VecDeque<UnackedSegment>,
        error: &ProtocolError,
        now: Instant,
    ) {
        for (line_number, line) in unconfirmed.iter().flat_map(UnackedSegment::lines) {
            let id = self.next_id();
            let resend = Resend {
                op: Op::Publish,
                line: Arc::new(line::with_id(line, id)),
                unacked_before: line_number - 1,
                survives_disconnect: true,
                error: Some(error.clone()),
                is_rejected: true,
                is_resent: false,
                adopted: Some((now, line.len())),
            };
            let command = InFlightCommand {
                reply_tx: None,
                kind: CommandKind::Other,
                is_restore: false,
                resend: Some(resend),
            };
            self.pending.insert(id, command);
        }
    }

    /// Fails the adopted publishes that are still rejected after `timeout`, and returns their total
    /// size in bytes.
    pub(crate) fn expire_adopted(&mut self, timeout: Duration, now: Instant) -> usize {
        let is_expired = |resend: &Resend| {
            resend.is_rejected
                && resend
                    .adopted
                    .is_some_and(|(since, _)| now - since >= timeout)
        };
        let expired = self
            .pending
            .extract_if(|_, pending| pending.resend.as_ref().is_some_and(is_expired));
        let expired: Vec<Resend> = expired.filter_map(|(_, pending)| pending.resend).collect();
        let mut bytes = 0;
        for resend in expired {
            bytes += resend.adopted_bytes();
            if let Some(error) = resend.error {
                self.report_unacked_error(error);
            }
        }
        bytes
    }

    /// Writes a retry round, including the `unconfirmed` lines, unless the previous round is still
    /// in flight. Returns `false` if no command is being retried.
    pub(crate) fn write_retry_round(
        &mut self,
        unconfirmed: &VecDeque<UnackedSegment>,
        lines: &mut Vec<u8>,
    ) -> bool {
        if self
            .resends()
            .any(|resend| resend.is_resent && !resend.is_rejected)
        {
            return true;
        }
        if !self.resends().any(|resend| resend.is_rejected) {
            return false;
        }

        // Also resend the publishes that are still in flight. They were sent before `resume`, so
        // the hub will reject them. If they were left for a later round, newer publishes would
        // overtake them.
        let is_due = |resend: &Resend| resend.is_rejected || resend.op == Op::Publish;
        let mut has_resumed = false;
        self.visit_in_order(unconfirmed, is_due, |op, line| {
            if op == Op::Publish && !std::mem::replace(&mut has_resumed, true) {
                line::push_with_suffix(line, line::RESUME_SUFFIX, lines);
            } else {
                lines.extend_from_slice(line);
            }
        });
        for resend in self.resends_mut() {
            if is_due(resend) {
                resend.is_rejected = false;
                resend.is_resent = true;
            }
        }
        true
    }

    /// Writes the lines left outstanding by the previous connection, in their original order.
    pub(crate) fn resend_outstanding(
        &mut self,
        unconfirmed: &VecDeque<UnackedSegment>,
        lines: &mut Vec<u8>,
    ) {
        self.visit_in_order(
            unconfirmed,
            |_| true,
            |_, line| line::push_with_suffix(line, line::REPEAT_SUFFIX, lines),
        );
        for resend in self.resends_mut() {
            resend.is_rejected = false;
        }
    }

    /// Visits the `unconfirmed` lines and the selected pending commands in their original send
    /// order.
    fn visit_in_order(
        &self,
        unconfirmed: &VecDeque<UnackedSegment>,
        select: impl Fn(&Resend) -> bool,
        mut visit: impl FnMut(Op, &[u8]),
    ) {
        let resends = self
            .pending
            .iter()
            .filter_map(|(id, pending)| Some((id, pending.resend.as_ref()?)));
        let mut resends: Vec<_> = resends.filter(|(_, resend)| select(resend)).collect();
        resends.sort_by_key(|(id, resend)| (resend.unacked_before, resend.adopted.is_some(), **id));

        let mut unconfirmed = unconfirmed
            .iter()
            .flat_map(UnackedSegment::lines)
            .peekable();
        for (_, resend) in resends {
            while let Some((_, line)) =
                unconfirmed.next_if(|(line_number, _)| *line_number <= resend.unacked_before)
            {
                visit(Op::Publish, line);
            }
            visit(resend.op, &resend.line);
        }
        for (_, line) in unconfirmed {
            visit(Op::Publish, line);
        }
    }

    /// Returns the error that caused command `id` to be retried. Returns `None` while an attempt is
    /// in flight, because that attempt may still succeed.
    pub(crate) fn retry_error(&self, id: u64) -> Option<ProtocolError> {
        let resend = self.pending.get(&id)?.resend.as_ref()?;
        if !resend.is_rejected {
            return None;
        }
        resend.error.clone()
    }

    /// Returns the error of the oldest adopted publish, if any.
    pub(crate) fn oldest_adopted_error(&self) -> Option<ProtocolError> {
        self.resends()
            .filter(|resend| resend.adopted.is_some())
            .min_by_key(|resend| resend.unacked_before)?
            .error
            .clone()
    }

    /// Returns the resend state of each pending command that has one.
    fn resends(&self) -> impl Iterator<Item = &Resend> {
        self.pending.values().flat_map(|pending| &pending.resend)
    }

    fn resends_mut(&mut self) -> impl Iterator<Item = &mut Resend> {
        let commands = self.pending.values_mut();
        commands.flat_map(|pending| &mut pending.resend)
    }

    /// Reports the rejection of an unacked command, both as an event and to the next flush.
    pub(super) fn report_unacked_error(&mut self, error: ProtocolError) {
        self.unacked_error.get_or_insert_with(|| error.clone());
        self.emit(Event::Rejected(error));
    }
}
