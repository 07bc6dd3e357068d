//! Delivers committed messages. Subscribers get them in the order of the [`crate::tail::Tail`]. Groups get them at once, from
//! the server that has accepted them.

use super::{Channel, Dead, PUBLISHED};
use crate::batch::Batch;
use crate::fan_out::FanOut;
use crate::matcher::{Matcher, PatternNode};
use crate::message::{Publisher, Run};
use crate::remote;
use smallvec::SmallVec;
use std::sync::Arc;

impl Channel {
    /// Returns the greatest `seq` of a durable message that this server has seen, or 0.
    pub fn durable_seq(&self) -> u64 {
        self.state.lock().durable_seq
    }

    /// Counts a run that this server has committed, and delivers it to the groups on all servers.
    ///
    /// Returns the number of receivers in groups and on other servers, and the number of the other subscriptions here.
    pub(crate) fn accept_committed(
        &self,
        run: &Run<'_>,
        publisher: &Publisher<'_>,
        matcher: &Matcher,
        batch: &mut Batch,
    ) -> Result<(u64, u64), Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.touched = true;
        state.durable_seq = state.durable_seq.max(run.last_seq());
        state.committed += run.items.len() as u64;
        batch.worked(PUBLISHED);

        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let exact = state.subscribers.as_deref();
        let plain = exact.map_or(0, |subscribers| subscribers.plain())
            + nodes.iter().map(|node| node.subscribers.read().plain()).sum::<usize>();

        let mut fan_out = FanOut::new(run, publisher, None, batch);
        fan_out.only_groups();
        let served = fan_out.local(exact, nodes);
        let receivers = fan_out.receivers;

        let exact = state.remote.iter().flat_map(|shares| shares.iter());
        let wild: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
        let shares = exact.chain(wild.iter().flat_map(|shares| shares.iter()));
        let is_served = |group: &str| served.as_ref().is_some_and(|served| served.contains(group));
        Ok((receivers + remote::send(run, shares, is_served, batch), plain as u64))
    }
}
