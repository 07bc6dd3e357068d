//! Types that describe messages in transit.
//!
//! Consecutive messages from one publisher to one channel are processed together as a
//! [`MessageBatch`].

use crate::client::Client;
use crate::client::pending::PendingCommand;
use crate::commit::CommitStatus;
use crate::dedup::IdempotencyKeys;
use crate::outbox::buffers::ReceiveBuffer;
use crate::time::Rfc3339;
pub use hubbub_shared::message::Item;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{MessageId, Position};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;

/// The sender of a batch, and its delivery options.
pub struct Publisher<'a> {
    /// The name shown to subscribers.
    pub name: &'a str,
    /// The publisher's connection, if any.
    pub client: Option<&'a Arc<Client>>,
    /// Set if the publisher's acknowledgment must wait for database commits. Records whether any of
    /// those commits failed.
    pub commit_status: Option<&'a CommitStatus>,
    /// Whether the publisher receives its own messages.
    pub echo: bool,
    /// The network buffer that contains the payloads. If it is set, large payloads can be retained
    /// by reference instead of being copied.
    pub receive_buffer: Option<&'a ReceiveBuffer>,
    /// The messages' idempotency keys, which are forwarded to the other servers.
    pub idempotency_keys: &'a [IdempotencyKeys<'a>],
    pub scope: DeliveryScope,
    /// Whether the publisher will enqueue jobs for routes after the delivery.
    pub will_enqueue_routes: bool,
    /// Whether the publisher will append the messages to the database's journal after the delivery.
    pub will_journal: bool,
}

/// The values assigned to a batch of durable messages when it was committed.
#[derive(Debug, Clone, Copy)]
pub struct CommitInfo {
    pub first_seq: Seq,
    pub first_id: MessageId,
    /// When the server accepted the batch.
    pub at: Rfc3339,
    /// The position of the preceding durable message in the global order across all channels.
    pub previous_position: Position,
}

impl<'a> Publisher<'a> {
    /// Creates a publisher without a connection, such as the hub itself or an HTTP request.
    pub fn named(name: &'a str, scope: DeliveryScope) -> Publisher<'a> {
        Publisher {
            name,
            client: None,
            commit_status: None,
            echo: true,
            receive_buffer: None,
            idempotency_keys: &[],
            scope,
            will_enqueue_routes: false,
            will_journal: false,
        }
    }

    /// Returns a guard that marks a command as pending on the publisher's connection, if it has
    /// one.
    pub fn pending_command(&self) -> Option<PendingCommand> {
        self.client
            .map(|client| PendingCommand::with_status(client, self.commit_status))
    }
}

/// The subscribers that a batch may be delivered to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryScope {
    /// Subscribers on this server only. Used for system events.
    Server,
    /// Subscribers on all servers.
    Cluster,
    /// Currently connected subscribers on all servers. The batch is not stored in any history,
    /// consumer group or session. It holds a single message, whose `seq` is
    /// [`TRANSIENT_SEQ`](hubbub_shared::message::TRANSIENT_SEQ).
    Transient,
}

/// Consecutive messages from one publisher to one channel.
pub struct MessageBatch<'a> {
    pub channel: &'a str,
    /// The ID of the source that assigned the sequence numbers: a server process, or the database
    /// if the batch is durable.
    pub origin: &'a str,
    /// The publisher's name.
    pub from: &'a str,
    /// When the server accepted the batch.
    pub at: &'a Rfc3339,
    /// The sequence number of the first message.
    pub first_seq: Seq,
    /// The ID of the first message. The remaining IDs are consecutive.
    pub first_id: MessageId,
    pub items: &'a [Item<'a>],
    pub idempotency_keys: &'a [IdempotencyKeys<'a>],
    /// The position of the preceding durable message in the global order across all channels, or 0
    /// if this batch is not durable.
    pub previous_position: Position,
}

impl<'a> MessageBatch<'a> {
    pub(crate) fn last_seq(&self) -> Seq {
        self.first_seq
            .saturating_add(self.items.len().saturating_sub(1) as u64)
    }

    /// Returns the ID of the last message.
    pub(crate) fn last_id(&self) -> MessageId {
        self.first_id.offset_by(self.items.len().saturating_sub(1))
    }

    /// Returns the batch without its first `count` messages and without idempotency keys.
    pub(crate) fn skip(&self, count: usize) -> MessageBatch<'a> {
        MessageBatch {
            first_seq: self.first_seq + count as u64,
            first_id: self.first_id.offset_by(count),
            items: &self.items[count..],
            idempotency_keys: &[],
            ..*self
        }
    }
}

/// A batch that was published on this server, as passed to a [`crate::PublishHook`].
pub struct AcceptedBatch<'a> {
    pub channel: &'a str,
    /// The ID of the first message. The remaining IDs are consecutive.
    pub first_id: MessageId,
    pub items: &'a [Item<'a>],
    /// The publisher's connection, if it is local.
    pub publisher: Option<&'a Arc<Client>>,
    /// Set if the publisher waits for the hook to store the messages.
    pub commit_status: Option<&'a CommitStatus>,
    /// Whether jobs for consumer groups or routes will be enqueued in a separate transaction.
    pub needs_enqueue: bool,
}

impl PublishOutcome {
    /// Returns the outcome for the part of the batch that starts at index `n`.
    pub fn advanced_by(self, n: usize) -> PublishOutcome {
        PublishOutcome {
            first_seq: self.first_seq + n as u64,
            first_id: self.first_id.offset_by(n),
            ..self
        }
    }
}

/// The names of the groups in which a local member received the batch, or `None` if there are no
/// groups.
pub(crate) type ServedGroups = Option<HashSet<Arc<str>, foldhash::fast::RandomState>>;

/// Selects the subscribers on one server that receive a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Audience<'a> {
    /// Whether subscribers outside any group are included.
    pub ungrouped: bool,
    /// The groups to deliver to, sorted. Each message goes to one member of each group.
    pub groups: &'a [&'a str],
}

impl Audience<'_> {
    /// The subscribers that are not in a group.
    pub const UNGROUPED: Audience<'static> = Audience {
        ungrouped: true,
        groups: &[],
    };

    /// Returns `true` if `name` is one of the groups. Takes logarithmic time.
    pub fn has_group(&self, name: &str) -> bool {
        self.groups.binary_search(&name).is_ok()
    }
}

/// A batch that has been delivered without a commit.
#[derive(Debug, Clone, Copy)]
pub struct Delivered {
    pub outcome: PublishOutcome,
    /// The number of consumer groups that take the batch. The publisher must enqueue their jobs.
    pub consumer_groups: usize,
}

/// The result of publishing a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PublishOutcome {
    /// The sequence number of the first message.
    pub first_seq: Seq,
    /// The ID of the first message. The remaining IDs are consecutive.
    pub first_id: MessageId,
    /// The number of clients that each message was queued to.
    pub receivers: u64,
}
