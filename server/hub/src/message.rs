//! Messages on their way to subscribers. Consecutive messages from one publisher to one channel travel together, as
//! a run.

use crate::buffers::ReceiveBuffer;
use crate::client::Client;
use crate::once::IdempotencyKeys;
use crate::pending::{CommitReceipt, PendingCommand};
use crate::time::Timestamp;
pub use hubbub_shared::message::Item;
use hubbub_shared::message_id::MessageId;
use std::sync::Arc;

/// Who publishes a run.
pub struct Publisher<'a> {
    /// The name that subscribers see.
    pub name: &'a str,
    /// Its connection, if it has one.
    pub client: Option<&'a Arc<Client>>,
    /// Receives the failure of any commit that the connection's acknowledgement depends on.
    pub receipt: Option<&'a CommitReceipt>,
    /// Whether that connection receives its own messages.
    pub echo: bool,
    /// The receive buffer that contains the payloads, if large ones may be kept without a copy.
    pub receive_buffer: Option<&'a ReceiveBuffer>,
    /// The keys of messages that may come again, for other servers.
    pub idempotency_keys: &'a [IdempotencyKeys<'a>],
    /// Who may receive the messages.
    pub scope: DeliveryScope,
    /// What the disk gave them, if they were committed before they are delivered.
    pub commit: Option<CommitInfo>,
}

/// What the disk gave the messages of a durable channel.
#[derive(Debug, Clone, Copy)]
pub struct CommitInfo {
    /// The number of the first message.
    pub first_seq: u64,
    /// The id of the first message.
    pub first_id: MessageId,
    /// When the server accepted them.
    pub at: Timestamp,
    /// The position of the durable message before them, in any channel.
    pub previous_position: u64,
}

impl<'a> Publisher<'a> {
    /// A publisher without a connection: the hub, or an HTTP request.
    pub fn named(name: &'a str, scope: DeliveryScope) -> Publisher<'a> {
        Publisher {
            name,
            client: None,
            receipt: None,
            echo: true,
            receive_buffer: None,
            idempotency_keys: &[],
            scope,
            commit: None,
        }
    }

    /// Makes its connection, if it has one, wait for a commit until the result is dropped.
    pub fn pending_command(&self) -> Option<PendingCommand> {
        self.client.map(|client| PendingCommand::with_receipt(client, self.receipt))
    }
}

/// How far a run goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryScope {
    /// To the subscribers of this server only. Events about a server use it.
    Server,
    /// To all subscribers.
    Cluster,
    /// To the subscribers that are connected now, on all servers. The run is *transient*: it has one message, whose `seq` is
    /// [`TRANSIENT_SEQ`](hubbub_shared::message::TRANSIENT_SEQ), and no history, consumer group or session stores it.
    Transient,
}

/// Consecutive messages from one publisher to one channel.
pub struct MessageBatch<'a> {
    /// The channel.
    pub channel: &'a str,
    /// The id of the server run that accepted them.
    pub origin: &'a str,
    /// The publisher's name.
    pub from: &'a str,
    /// When the server accepted them.
    pub at: &'a Timestamp,
    /// The number of the first message.
    pub first_seq: u64,
    /// The id of the first message. The places of the others follow.
    pub first_id: MessageId,
    /// The messages.
    pub items: &'a [Item<'a>],
    /// The keys of those that have one.
    pub idempotency_keys: &'a [IdempotencyKeys<'a>],
    /// For durable messages, the position of the one before them, in any channel. Otherwise 0.
    pub previous_position: u64,
}

impl<'a> MessageBatch<'a> {
    /// Returns the `seq` of its last message.
    pub(crate) fn last_seq(&self) -> u64 {
        self.first_seq.saturating_add(self.items.len().saturating_sub(1) as u64)
    }

    /// Returns the run without its first `count` messages, and without keys.
    pub(crate) fn skip(&self, count: usize) -> MessageBatch<'a> {
        MessageBatch {
            first_seq: self.first_seq + count as u64,
            first_id: self.first_id.after(count),
            items: &self.items[count..],
            idempotency_keys: &[],
            ..*self
        }
    }
}

/// A run as a [`crate::PublishHook`] sees it.
pub struct AcceptedBatch<'a> {
    /// The channel.
    pub channel: &'a str,
    /// The id of the first message. Those of the others follow.
    pub first_id: MessageId,
    /// The messages.
    pub items: &'a [Item<'a>],
    /// The publisher's connection, if it is to this server.
    pub publisher: Option<&'a Arc<Client>>,
    /// Its receipt, if it waits until the hook has stored the messages.
    pub receipt: Option<&'a CommitReceipt>,
}

impl PublishOutcome {
    /// The same about the n-th message after the first.
    pub fn advanced_by(self, n: usize) -> PublishOutcome {
        PublishOutcome { first_seq: self.first_seq + n as u64, first_id: self.first_id.after(n), ..self }
    }
}

/// Which subscribers of a server should get a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Audience<'a> {
    /// Whether subscribers outside of groups get it.
    pub ungrouped: bool,
    /// Groups in which one member gets each message.
    pub groups: &'a [&'a str],
}

/// The result of publishing a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PublishOutcome {
    /// The number of the first message.
    pub first_seq: u64,
    /// The id of the first message. The places of the others follow.
    pub first_id: MessageId,
    /// How many clients each message was queued to.
    pub receivers: u64,
}
