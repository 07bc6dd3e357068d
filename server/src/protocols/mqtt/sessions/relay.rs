//! Delivers to sessions that are connected to other servers while the database fails.
//!
//! The accepting server sends the messages over the mesh. Its publisher waits for the reply, which the other server sends once
//! its holds have ended.

use super::super::buffer::{Progress, Run, Write};
use super::super::hold::{Hold, Waiter};
use super::super::queue::Entry;
use super::super::record::Key;
use super::Mqtt;
use crate::rt;
use hubbub_hub::Batch;
use hubbub_store::repository::sessions::{Fence, SessionId};
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::sync::Arc;

/// Messages for a session that is connected to the receiver.
#[derive(Serialize, Deserialize)]
pub(super) struct Relayed {
    key: String,
    session: SessionId,
    entries: Vec<Entry>,
    /// Whether their publisher waits for the reply.
    is_held: bool,
}

impl Mqtt {
    /// Sends a run that could not be committed to the servers where its targets are connected, and removes these targets.
    pub(super) fn relay(&self, Run { channel, messages, targets, hold, .. }: &mut Run) {
        targets.retain(|target| {
            let (session, filter) = (&target.session, &target.route().filter);
            let Some(holder) = session.holder.clone().filter(|_| self.is_elsewhere(session)) else {
                return true;
            };
            let entries = messages.iter().map(|(id, terms, draft)| {
                let entry = Entry::new((*id, filter.number), filter.delivery(terms));
                Entry { group: target.group.clone(), ..entry }.with(channel, &draft.item())
            });
            let relayed = Relayed {
                key: session.key.to_string(),
                session: session.fence.session,
                entries: entries.collect(),
                is_held: hold.is_some(),
            };
            let reply = self.runtime().relay.call(holder, relayed, self.timeout());
            let hold = hold.as_ref().and_then(Hold::fork);
            rt::spawn(async move {
                if let (true, Some(hold)) = (reply.await, hold) {
                    hold.release();
                }
            });
            false
        });
    }

    /// Delivers relayed messages. The future returns whether all their holds were released.
    pub(super) fn receive(&self, relayed: Relayed, batch: &mut Batch) -> impl Future<Output = bool> {
        let Relayed { key, session: id, entries, is_held } = relayed;
        let ((sender, refusals), now) = (async_channel::bounded(1), batch.now.instant);
        let waiter = Arc::new(Waiter::Task(sender));
        let hold = || is_held.then(|| Hold::new(&waiter, now + self.timeout()));

        if let Some(session) = Key::parse(&key).and_then(|key| self.connection_of(key, id)) {
            let mut state = session.state.lock();
            for mut entry in entries {
                entry.hold = hold();
                if let Some((channel, draft)) = entry.message.take().as_deref() {
                    session.deliver(&mut state, entry, channel, &draft.item(), batch);
                }
            }
        } else if let Some(hold) = hold() {
            // The client has left. The publisher is refused, and repeats its messages.
            drop(hold);
        } else {
            let progress = Progress { add: entries, ..Progress::default() };
            self.buffer.push(Write::Progress(Fence { session: id, token: 0 }, progress), now);
        }
        async move { refusals.recv().await.is_err() }
    }
}
