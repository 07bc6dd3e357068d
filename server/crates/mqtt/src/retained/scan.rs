//! Incremental delivery of retained messages to a new subscription.
//!
//! A scan advances only as fast as the client receives, and reads each message from the cache when
//! it is sent. The session defers live messages until all of its scans are complete.

use super::index::PatternCursor;
use super::{RetainedMessage, RetainedStore};
use crate::codec::message::MessageAttributes;
use crate::filter::{ParsedFilter, TopicFilter};
use crate::queue::QueueEntry;
use crate::session::{LiveSession, MESSAGE_COST};
use hubbub_broker::TurnContext;
use std::sync::Arc;

/// A cursor over the retained messages that a subscription has yet to receive.
pub(crate) struct RetainedScan {
    pub filter: TopicFilter,
    parsed: ParsedFilter,
    search: PatternCursor,
    /// The next channel and its message, while the scan waits to find out whether the subscription
    /// receives that as a live message instead.
    unsettled: Option<(Arc<str>, Arc<RetainedMessage>)>,
}

/// The result of [`RetainedScan::step`].
pub(crate) enum ScanStep {
    /// There may be more messages.
    More,
    /// The next message may also be on its way as a live message. Call [`RetainedStore::catch_up`],
    /// then step again.
    NeedsCatchUp,
    /// The scan is complete.
    Done,
}

impl RetainedScan {
    /// Starts a scan. Returns `None` if the subscription has no retained messages pending.
    pub(crate) fn new(filter: TopicFilter) -> Option<RetainedScan> {
        let parsed = filter.retained_pending.then(|| filter.parse())?.ok()?;
        let mut search = PatternCursor::new(&parsed.pattern);
        // The parent sorts before the pattern's prefix if they are escaped differently, as in `%/#`.
        if let Some(parent) = &parsed.parent
            && !parent.has_wildcards()
        {
            search.advance_to(&parent.as_str().into());
        }
        Some(RetainedScan {
            search,
            filter,
            parsed,
            unsettled: None,
        })
    }

    /// Examines the next message, and sends it if it matches.
    pub(crate) fn step(
        &mut self,
        retained: &RetainedStore,
        session: &LiveSession,
        turn: &mut TurnContext,
    ) -> ScanStep {
        let Some((channel, mut message)) = retained.candidate(&self.search) else {
            return ScanStep::Done;
        };
        let awaited = self
            .unsettled
            .take()
            .filter(|(awaited, _)| *awaited == channel);
        turn.consume_budget(MESSAGE_COST / 4 * self.search.lookups());
        if self.matches(session, &channel) {
            // Check `is_settled` before `is_superseded`. In the other order, the live message could
            // arrive between the two checks and be sent twice.
            let is_settled = retained.is_settled(&message);
            let mut state = session.state.lock();
            let should_send = !state.is_superseded(self.filter.number, &channel);
            if should_send && !is_settled {
                let Some((_, awaited)) = awaited else {
                    self.search.advance_to(&channel);
                    self.unsettled = Some((channel, message));
                    return ScanStep::NeedsCatchUp;
                };
                // The cached message was replaced during the wait. Send the old one, because its
                // replacement will follow as a live message.
                message = awaited;
            }

            if should_send && message.expires_at > turn.now.wall {
                turn.consume_budget(MESSAGE_COST + message.content.byte_len());
                let history = &session.server.broker.channels.history;
                let id = history.next_id(turn.now.wall, 1);
                let attrs = MessageAttributes::of(&message.content);
                let mut entry = QueueEntry::for_filter(id, &attrs, &self.filter, None);
                entry.delivery.retain = true;
                session.send_now(&mut state, entry, &channel, &message.content.item(), turn);
            }
        }

        self.search.advance_past(&channel);
        ScanStep::More
    }

    /// Returns `true` if the filter matches `channel`, and the client may read it.
    fn matches(&self, session: &LiveSession, channel: &str) -> bool {
        let access = &session.server.access;
        let login = session.client.login();
        let mut patterns = self.parsed.patterns();
        patterns.any(|pattern| access.matches(login.as_deref(), pattern, channel))
            && !self.filter.excludes(channel)
            && session.can_read(channel)
    }
}
