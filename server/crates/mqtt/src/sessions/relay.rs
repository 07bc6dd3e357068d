//! Provides a fallback during a database outage: messages for a session that is connected to
//! another server (a peer) are relayed to that server instead of being queued.
//!
//! The publisher waits for the peer's reply. The peer replies once each message has been
//! acknowledged or stored, or has failed (see [`AckHold`]).

use super::super::queue::QueueEntry;
use super::Mqtt;
use super::buffer::{EnqueueBatch, QueueProgress, SessionWrite};
use super::hold::{AckHold, AckWaiter};
use super::record::SessionKey;
use hubbub_app::mqtt::db::sessions::{Fence, SessionId};
use hubbub_broker::TurnContext;
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::sync::Arc;

/// Messages for a session that is connected to the receiving server.
#[derive(Serialize, Deserialize)]
pub(super) struct RelayRequest {
    key: String,
    session: SessionId,
    entries: Vec<QueueEntry>,
    /// Whether the publisher is waiting for the reply.
    is_publisher_waiting: bool,
}

/// During a database outage, sends a session's messages to the peer that it is connected to. See
/// [`Mqtt::receive_relayed`].
pub(super) const RELAY: Procedure<RelayRequest, bool> = Procedure::new("mqtt-relay");

impl Mqtt {
    /// Relays a batch that failed to commit. If a target session is connected to a peer, the
    /// messages are sent to that peer and the target is removed from the batch.
    pub(super) fn relay(&self, batch: &mut EnqueueBatch) {
        let rpc = &self.server.rpc;
        batch.targets.retain(|target| {
            let session = &target.session;
            let filter = &target.route.filter;
            let peer = match &session.connected_server {
                Some(peer) if self.is_connected_to_peer(session) => peer.clone(),
                _ => return true,
            };
            let entries = batch.messages.iter().map(|(id, attrs, message)| {
                QueueEntry::for_filter(*id, attrs, filter, target.group.clone())
                    .with_message(&batch.channel, &message.item())
            });
            let request = RelayRequest {
                key: session.key.to_string(),
                session: session.fence.session,
                entries: entries.collect(),
                is_publisher_waiting: batch.hold.is_some(),
            };
            let reply = rpc.call(&RELAY, &request, &peer, self.timeout());
            let hold = batch.hold.as_ref().and_then(AckHold::fork);
            rt::spawn(async move {
                if let (Some(true), Some(hold)) = (reply.await, hold) {
                    hold.release();
                }
            });
            false
        });
    }

    /// Delivers relayed messages. The future resolves to `false` if a message whose publisher is
    /// waiting could be neither delivered nor stored.
    pub(super) fn receive_relayed(
        &self,
        request: RelayRequest,
        turn: &mut TurnContext,
    ) -> impl Future<Output = bool> + use<> {
        let (sender, failures) = async_channel::bounded(1);
        let now = turn.now.instant;
        let waiter = Arc::new(AckWaiter::Task(sender));
        let deadline = now + self.timeout();

        if let Some(key) = SessionKey::parse(&request.key)
            && let Some(session) = self.connected_session_by_id(key, request.session)
        {
            let mut state = session.state.lock();
            for mut entry in request.entries {
                if request.is_publisher_waiting {
                    entry.hold = Some(AckHold::new(&waiter, deadline));
                }
                if let Some((channel, message)) = entry.message.take().as_deref() {
                    session.send_or_defer(&mut state, entry, channel, &message.item(), turn);
                }
            }
        } else if request.is_publisher_waiting {
            // The client has disconnected. Dropping the hold fails the publish, so the publisher
            // retransmits.
            drop(AckHold::new(&waiter, deadline));
        } else {
            // No publisher is waiting, so queue the messages. The fencing token 0 belongs to no
            // connection.
            let progress = QueueProgress {
                add: request.entries,
                ..QueueProgress::default()
            };
            let session = request.session;
            let write = SessionWrite::Progress(Fence { session, token: 0 }, progress);
            self.buffer.push(write, now);
        }
        // The channel closes without a message if no hold fails.
        async move { failures.recv().await.is_err() }
    }
}
