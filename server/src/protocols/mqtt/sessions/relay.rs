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
use hubbub_hub::{Batch, Now};
use hubbub_store::repository::sessions::{Fence, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

const TOPIC: &str = "mqtt-relay";

#[derive(Serialize, Deserialize)]
enum Signal {
    /// Messages for one session. There is a request id if their publisher waits.
    Deliver {
        request: Option<u64>,
        key: String,
        session: SessionId,
        entries: Vec<Entry>,
    },
    Reply {
        request: u64,
        is_released: bool,
    },
}

/// The relayed runs that wait for a reply.
#[derive(Default)]
pub(super) struct Requests {
    last: u64,
    holds: BTreeMap<u64, Hold>,
}

impl Requests {
    fn insert(&mut self, hold: Hold) -> u64 {
        self.last += 1;
        self.holds.insert(self.last, hold);
        self.last
    }

    /// Refuses the runs whose reply is overdue.
    pub fn expire(&mut self, now: Instant) {
        while let Some(oldest) = self.holds.first_entry().filter(|oldest| oldest.get().expire(now)) {
            oldest.remove();
        }
    }
}

impl Mqtt {
    pub(super) fn start_relay(self: &Arc<Self>) {
        let this = self.clone();
        self.server.cluster.peers.on_protocol_message(TOPIC, move |from, signal, batch| match signal {
            Signal::Deliver { request, key, session, entries } => {
                let waiter = request.map(|request| this.reply_later(from.clone(), request));
                this.receive(&key, session, entries, waiter, batch);
            }
            Signal::Reply { request, is_released } => {
                if let Some(hold) = this.relayed.lock().holds.remove(&request).filter(|_| is_released) {
                    hold.release();
                }
            }
        });
    }

    /// Sends a run that could not be committed to the servers where its targets are connected, and removes these targets.
    pub(super) fn relay(&self, run: &mut Run, batch: &mut Batch) {
        let (Run { channel, messages, targets, hold }, deadline) = (run, batch.now.instant + self.timeout());
        targets.retain(|target| {
            let (session, filter) = (&target.session, &target.route().filter);
            let Some(holder) = session.holder.as_ref().filter(|_| self.is_elsewhere(session)) else {
                return true;
            };
            let entries = messages.iter().map(|(id, terms, draft)| {
                Entry::new((*id, filter.number), filter.delivery(terms)).with(channel, &draft.item())
            });
            let hold = hold.as_ref().and_then(|hold| hold.fork(deadline));
            let deliver = Signal::Deliver {
                request: hold.map(|hold| self.relayed.lock().insert(hold)),
                key: session.key.to_string(),
                session: session.fence.session,
                entries: entries.collect(),
            };
            !self.server.cluster.peers.send_protocol_message(holder, TOPIC, &deliver, batch)
        });
    }

    fn receive(
        &self,
        key: &str,
        id: SessionId,
        entries: Vec<Entry>,
        waiter: Option<Arc<Waiter>>,
        batch: &mut Batch,
    ) {
        let deadline = batch.now.instant + self.timeout();
        let hold = || waiter.as_ref().map(|waiter| Hold::new(waiter, deadline));
        let Some(session) = Key::parse(key).and_then(|key| self.connection_of(key, id)) else {
            // The client has left. A publisher that waits is refused, and repeats its messages.
            if hold().is_none() {
                let progress = Progress { add: entries, ..Progress::default() };
                self.buffer
                    .push(Write::Progress(Fence { session: id, token: 0 }, progress), batch.now.instant);
            }
            return;
        };

        let mut state = session.state.lock();
        for mut entry in entries {
            entry.hold = hold();
            if let Some((channel, draft)) = entry.message.take().as_deref() {
                session.deliver(&mut state, entry, channel, &draft.item(), batch);
            }
        }
    }

    /// Returns a waiter whose outcome is sent to the server `to`.
    fn reply_later(self: &Arc<Self>, to: Arc<str>, request: u64) -> Arc<Waiter> {
        let (this, (sender, refusals)) = (self.clone(), async_channel::bounded(1));
        rt::spawn(async move {
            let reply = Signal::Reply { request, is_released: refusals.recv().await.is_err() };
            let mut batch = Batch::new(Now::read());
            this.server.cluster.peers.send_protocol_message(&to, TOPIC, &reply, &mut batch);
            let _ = this.runtime().writer.hand_over(batch);
        });
        Arc::new(Waiter::Relay(sender))
    }
}
