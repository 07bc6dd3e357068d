//! Delivery of messages that were committed to the database.
//!
//! Ordinary subscribers receive these messages in commit order, which
//! [`crate::channel::tail::Tail`] enforces. Groups, in which each message goes to one member,
//! receive them immediately from the server that accepted them.

use super::{Channel, ChannelRemoved, PUBLISH_COST};
use crate::message::{MessageBatch, Publisher};
use crate::routing::fan_out::FanOut;
use crate::routing::matcher::{Matcher, PatternNode};
use crate::turn::TurnContext;
use hubbub_shared::message::Seq;
use std::sync::Arc;

impl Channel {
    /// Returns the highest sequence number that this server has seen on a durable message, or 0.
    pub fn durable_seq(&self) -> Seq {
        self.state.lock().durable_seq
    }

    /// Updates the channel's counters for a batch that this server has committed, and delivers the
    /// batch to groups on all servers.
    ///
    /// Returns two counts. The first covers the receivers that are in groups or on other servers.
    /// The second covers the local subscriptions that are not in a group.
    pub(crate) fn accept_committed(
        &self,
        batch: &MessageBatch<'_>,
        publisher: &Publisher<'_>,
        matcher: &Matcher,
        turn: &mut TurnContext,
    ) -> Result<(u64, u64), ChannelRemoved> {
        let mut state = self.lock_live()?;
        state.recently_used = true;
        state.durable_seq = state.durable_seq.max(batch.last_seq());
        state.committed_count += batch.items.len() as u64;
        turn.consume_budget(PUBLISH_COST);

        let uncached = state.refresh_matched(&self.name, matcher, turn);
        let nodes: &[Arc<PatternNode>] = uncached.as_deref().unwrap_or(&state.matched);
        let exact = state.subscribers.as_deref();
        let ungrouped = exact.map_or(0, |subscribers| subscribers.ungrouped_count())
            + nodes
                .iter()
                .map(|node| node.subscribers.read().ungrouped_count())
                .sum::<usize>();

        let mut fan_out = FanOut::new(batch, publisher, None, turn);
        fan_out.restrict_to_groups();
        let served_groups = fan_out.deliver_local(exact, nodes);
        let receivers = fan_out.receivers;

        let (remote_receivers, _) = state.forward(batch, nodes, &served_groups, turn);
        Ok((receivers + remote_receivers, ungrouped as u64))
    }
}
