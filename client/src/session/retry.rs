//! Retries the commands that the hub refuses with `storage`, until their timeout.
//!
//! Publishes are retried go-back-N. After a refusal, the hub refuses every later durable publish of the connection (`ordered` in
//! `hello`). A retry round lifts that with `resume`, and resends all unanswered publishes in their original order. Their
//! idempotency keys make the hub drop those that it has already.

use super::{CommandKind, PendingCommand, Session};
use crate::events::Event;
use crate::line;
use crate::outgoing::UnackedSegment;
use hubbub_shared::{Op, ProtocolError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A command that may be sent again.
#[derive(Debug)]
pub(crate) struct Resend {
    pub(super) op: Op,
    pub(super) line: Arc<Vec<u8>>,
    /// How many lines without acknowledgement were sent before it.
    pub(super) unacked_before: u64,
    /// Whether it is also sent on the next connection.
    pub(super) survives_disconnect: bool,
    /// Why the hub has refused it so far.
    error: Option<ProtocolError>,
    /// Whether the last attempt was refused. Otherwise it is unanswered.
    is_rejected: bool,
    /// Whether the last attempt belongs to a retry round.
    is_resent: bool,
    /// For a publish that no caller waits for: when its timeout began, and its bytes in the send buffer's limit.
    adopted: Option<(Instant, usize)>,
}

impl Resend {
    /// Returns `None` unless sending the command twice has the effect of sending it once. Only a client that reconnects adds keys.
    pub(crate) fn new(
        op: Op,
        line: Arc<Vec<u8>>,
        has_key: bool,
        reconnects: bool,
        unacked_before: u64,
    ) -> Option<Self> {
        let survives_disconnect = reconnects && (has_key || op == Op::Ping);
        let is_query = matches!(op, Op::History | Op::Schedules | Op::Groups | Op::Retained | Op::Sessions);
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

    /// Records a `storage` refusal. Returns false if it is final: the hub caches the result of a request under its key.
    pub(super) fn record_failure(&mut self, latest: &ProtocolError) -> bool {
        // An earlier reason still counts: it may say that the message is possibly stored.
        let error = self.error.get_or_insert_with(|| latest.clone());
        if !error.message.contains(&*latest.message) {
            *error = ProtocolError::new(latest.code, format!("{}; then: {}", error.message, latest.message));
        }
        self.is_rejected = true;
        self.op != Op::Request
    }

    /// Returns the bytes to release in the send buffer's limit when the command ends.
    pub(super) fn adopted_bytes(&self) -> usize {
        self.adopted.map_or(0, |(_, bytes)| bytes)
    }
}

impl Session {
    /// Turns publishes without acknowledgement into pending commands, because a refusal without an id concerns one of them.
    pub(crate) fn adopt(&mut self, unconfirmed: &VecDeque<UnackedSegment>, error: &ProtocolError, now: Instant) {
        for (count, line) in unconfirmed.iter().flat_map(UnackedSegment::lines) {
            let id = self.next_id();
            let resend = Resend {
                op: Op::Publish,
                line: Arc::new(line::with_id(line, id)),
                unacked_before: count - 1,
                survives_disconnect: true,
                error: Some(error.clone()),
                is_rejected: true,
                is_resent: false,
                adopted: Some((now, line.len())),
            };
            self.pending
                .insert(id, PendingCommand { reply_tx: None, kind: CommandKind::Other, is_restore: false, resend: Some(resend) });
        }
    }

    /// Fails the adopted publishes that are still refused after `timeout`. Returns their bytes.
    pub(crate) fn expire(&mut self, timeout: Duration, now: Instant) -> usize {
        let is_expired = |resend: &Resend| {
            resend.is_rejected && resend.adopted.is_some_and(|(since, _)| now - since >= timeout)
        };
        let expired = self.pending.extract_if(|_, pending| pending.resend.as_ref().is_some_and(is_expired));
        let mut bytes = 0;
        for resend in expired.filter_map(|(_, pending)| pending.resend).collect::<Vec<_>>() {
            bytes += resend.adopted_bytes();
            if let Some(error) = resend.error {
                self.report(error);
            }
        }
        bytes
    }

    /// Writes a retry round, unless the previous one is still unanswered. `kept` must follow it. Returns false if no command is
    /// being retried.
    pub(crate) fn retry(&mut self, unconfirmed: &VecDeque<UnackedSegment>, lines: &mut Vec<u8>) -> bool {
        let resends = || self.pending.values().filter_map(|pending| pending.resend.as_ref());
        if resends().any(|resend| resend.is_resent && !resend.is_rejected) {
            return true;
        }
        if !resends().any(|resend| resend.is_rejected) {
            return false;
        }

        // Publishes that are still under way would fail behind the old fence, and newer ones would overtake them.
        let is_due = |resend: &Resend| resend.is_rejected || resend.op == Op::Publish;
        let mut has_resumed = false;
        self.visit_in_order(unconfirmed, is_due, |op, line| {
            if op == Op::Publish && !std::mem::replace(&mut has_resumed, true) {
                line::push_with_suffix(line, line::RESUME_SUFFIX, lines);
            } else {
                lines.extend_from_slice(line);
            }
        });
        for resend in self.pending.values_mut().filter_map(|pending| pending.resend.as_mut()) {
            if is_due(resend) {
                (resend.is_rejected, resend.is_resent) = (false, true);
            }
        }
        true
    }

    /// Writes the lines that the last connection left without a reply, in the order in which they were sent.
    pub(crate) fn resend_outstanding(&mut self, unconfirmed: &VecDeque<UnackedSegment>, lines: &mut Vec<u8>) {
        self.visit_in_order(unconfirmed, |_| true, |_, line| line::push_with_suffix(line, line::REPEAT_SUFFIX, lines));
        for resend in self.pending.values_mut().filter_map(|pending| pending.resend.as_mut()) {
            resend.is_rejected = false;
        }
    }

    /// Visits `kept` and the selected pending commands in the order in which they were first sent.
    fn visit_in_order(
        &self,
        unconfirmed: &VecDeque<UnackedSegment>,
        select: impl Fn(&Resend) -> bool,
        mut visit: impl FnMut(Op, &[u8]),
    ) {
        let resends = self.pending.iter().filter_map(|(id, pending)| Some((id, pending.resend.as_ref()?)));
        let mut resends: Vec<_> = resends.filter(|(_, resend)| select(resend)).collect();
        resends.sort_by_key(|(id, resend)| (resend.unacked_before, resend.adopted.is_some(), **id));
        let mut unconfirmed = unconfirmed.iter().flat_map(UnackedSegment::lines).peekable();
        for (_, resend) in resends {
            while let Some((_, line)) = unconfirmed.next_if(|(count, _)| *count <= resend.unacked_before) {
                visit(Op::Publish, line);
            }
            visit(resend.op, &resend.line);
        }
        unconfirmed.for_each(|(_, line)| visit(Op::Publish, line));
    }

    /// Returns why a command is being retried, unless an attempt is unanswered and may still succeed.
    pub(crate) fn retry_error(&self, id: u64) -> Option<ProtocolError> {
        self.pending.get(&id)?.resend.as_ref().filter(|resend| resend.is_rejected)?.error.clone()
    }

    /// Returns why publishes without acknowledgement are being retried, if any are.
    pub(crate) fn adopted_error(&self) -> Option<ProtocolError> {
        let resends = self.pending.values().filter_map(|pending| pending.resend.as_ref());
        resends.filter(|resend| resend.adopted.is_some()).min_by_key(|resend| resend.unacked_before)?.error.clone()
    }

    /// Reports the refusal of something whose sender did not wait, as an event and to the next flush.
    pub(super) fn report(&mut self, error: ProtocolError) {
        self.unacked_error.get_or_insert_with(|| error.clone());
        self.emit(Event::Rejected(error));
    }
}
