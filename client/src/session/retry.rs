//! Retries the commands that the hub refuses with `storage`, until their timeout.
//!
//! Publishes are retried go-back-N. After a refusal, the hub refuses every later durable publish of the connection (`ordered` in
//! `hello`). A retry round lifts that with `resume`, and resends all unanswered publishes in their original order. Their
//! idempotency keys make the hub drop those that it has already.

use super::{About, Pending, Session};
use crate::events::Event;
use crate::line;
use crate::outgoing::Kept;
use hubbub_shared::{Op, Refusal};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A command that may be sent again.
#[derive(Debug)]
pub(crate) struct Repeat {
    pub(super) op: Op,
    pub(super) line: Arc<Vec<u8>>,
    /// How many lines without acknowledgement were sent before it.
    pub(super) after: u64,
    /// Whether it is also sent on the next connection.
    pub(super) survives_disconnect: bool,
    /// Why the hub has refused it so far.
    refusal: Option<Refusal>,
    /// Whether the last attempt was refused. Otherwise it is unanswered.
    is_refused: bool,
    /// Whether the last attempt belongs to a retry round.
    is_resent: bool,
    /// For a publish that no caller waits for: when its timeout began, and its bytes in the send buffer's limit.
    detached: Option<(Instant, usize)>,
}

impl Repeat {
    /// Returns `None` unless sending the command twice has the effect of sending it once. Only a client that reconnects adds keys.
    pub(crate) fn new(
        op: Op,
        line: Arc<Vec<u8>>,
        has_key: bool,
        reconnects: bool,
        after: u64,
    ) -> Option<Self> {
        let survives_disconnect = reconnects && (has_key || op == Op::Ping);
        let is_query = matches!(op, Op::History | Op::Schedules | Op::Groups | Op::Retained | Op::Sessions);
        let is_idempotent = matches!(op, Op::Create | Op::Topic | Op::Allow | Op::Ban);
        (survives_disconnect || is_query || is_idempotent).then_some(Repeat {
            op,
            line,
            after,
            survives_disconnect,
            refusal: None,
            is_refused: false,
            is_resent: false,
            detached: None,
        })
    }

    /// Records a `storage` refusal. Returns false if it is final: the hub caches the result of a request under its key.
    pub(super) fn retry_after(&mut self, new: &Refusal) -> bool {
        // An earlier reason still counts: it may say that the message is possibly stored.
        let refusal = self.refusal.get_or_insert_with(|| new.clone());
        if !refusal.message.contains(&*new.message) {
            *refusal = Refusal::new(new.code, format!("{}; then: {}", refusal.message, new.message));
        }
        self.is_refused = true;
        self.op != Op::Request
    }

    /// Returns the bytes to release in the send buffer's limit when the command ends.
    pub(super) fn detached_bytes(&self) -> usize {
        self.detached.map_or(0, |(_, bytes)| bytes)
    }
}

impl Session {
    /// Turns publishes without acknowledgement into pending commands, because a refusal without an id concerns one of them.
    pub(crate) fn adopt(&mut self, kept: &VecDeque<Kept>, refusal: &Refusal, now: Instant) {
        for (count, line) in kept.iter().flat_map(Kept::lines) {
            let id = self.next_id();
            let repeat = Repeat {
                op: Op::Publish,
                line: Arc::new(line::with_id(line, id)),
                after: count - 1,
                survives_disconnect: true,
                refusal: Some(refusal.clone()),
                is_refused: true,
                is_resent: false,
                detached: Some((now, line.len())),
            };
            self.pending
                .insert(id, Pending { to: None, about: About::Other, restores: false, repeat: Some(repeat) });
        }
    }

    /// Fails the adopted publishes that are still refused after `timeout`. Returns their bytes.
    pub(crate) fn expire(&mut self, timeout: Duration, now: Instant) -> usize {
        let is_expired = |repeat: &Repeat| {
            repeat.is_refused && repeat.detached.is_some_and(|(since, _)| now - since >= timeout)
        };
        let expired = self.pending.extract_if(|_, pending| pending.repeat.as_ref().is_some_and(is_expired));
        let mut bytes = 0;
        for repeat in expired.filter_map(|(_, pending)| pending.repeat).collect::<Vec<_>>() {
            bytes += repeat.detached_bytes();
            if let Some(refusal) = repeat.refusal {
                self.report(refusal);
            }
        }
        bytes
    }

    /// Writes a retry round, unless the previous one is still unanswered. `kept` must follow it. Returns false if no command is
    /// being retried.
    pub(crate) fn retry(&mut self, kept: &VecDeque<Kept>, lines: &mut Vec<u8>) -> bool {
        let repeats = || self.pending.values().filter_map(|pending| pending.repeat.as_ref());
        if repeats().any(|repeat| repeat.is_resent && !repeat.is_refused) {
            return true;
        }
        if !repeats().any(|repeat| repeat.is_refused) {
            return false;
        }

        // Publishes that are still under way would fail behind the old fence, and newer ones would overtake them.
        let is_due = |repeat: &Repeat| repeat.is_refused || repeat.op == Op::Publish;
        let mut has_resumed = false;
        self.in_order(kept, is_due, |op, line| {
            if op == Op::Publish && !std::mem::replace(&mut has_resumed, true) {
                line::push_with_end(line, line::RESUME, lines);
            } else {
                lines.extend_from_slice(line);
            }
        });
        for repeat in self.pending.values_mut().filter_map(|pending| pending.repeat.as_mut()) {
            if is_due(repeat) {
                (repeat.is_refused, repeat.is_resent) = (false, true);
            }
        }
        true
    }

    /// Writes the lines that the last connection left without a reply, in the order in which they were sent.
    pub(crate) fn repeat(&mut self, kept: &VecDeque<Kept>, lines: &mut Vec<u8>) {
        self.in_order(kept, |_| true, |_, line| line::push_with_end(line, line::REPEAT, lines));
        for repeat in self.pending.values_mut().filter_map(|pending| pending.repeat.as_mut()) {
            repeat.is_refused = false;
        }
    }

    /// Visits `kept` and the selected pending commands in the order in which they were first sent.
    fn in_order(
        &self,
        kept: &VecDeque<Kept>,
        select: impl Fn(&Repeat) -> bool,
        mut visit: impl FnMut(Op, &[u8]),
    ) {
        let repeats = self.pending.iter().filter_map(|(id, pending)| Some((id, pending.repeat.as_ref()?)));
        let mut repeats: Vec<_> = repeats.filter(|(_, repeat)| select(repeat)).collect();
        repeats.sort_by_key(|(id, repeat)| (repeat.after, repeat.detached.is_some(), **id));
        let mut kept = kept.iter().flat_map(Kept::lines).peekable();
        for (_, repeat) in repeats {
            while let Some((_, line)) = kept.next_if(|(count, _)| *count <= repeat.after) {
                visit(Op::Publish, line);
            }
            visit(repeat.op, &repeat.line);
        }
        kept.for_each(|(_, line)| visit(Op::Publish, line));
    }

    /// Returns why a command is being retried, unless an attempt is unanswered and may still succeed.
    pub(crate) fn refusal_of(&self, id: u64) -> Option<Refusal> {
        self.pending.get(&id)?.repeat.as_ref().filter(|repeat| repeat.is_refused)?.refusal.clone()
    }

    /// Returns why publishes without acknowledgement are being retried, if any are.
    pub(crate) fn detached_refusal(&self) -> Option<Refusal> {
        let repeats = self.pending.values().filter_map(|pending| pending.repeat.as_ref());
        repeats.filter(|repeat| repeat.detached.is_some()).min_by_key(|repeat| repeat.after)?.refusal.clone()
    }

    /// Reports the refusal of something whose sender did not wait, as an event and to the next flush.
    pub(super) fn report(&mut self, refusal: Refusal) {
        self.refused.get_or_insert_with(|| refusal.clone());
        self.tell(Event::Refused(refusal));
    }
}
