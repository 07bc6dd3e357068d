//! Tracks a client's commands that complete in the background, and the outcome of their commits.

use crate::client::Client;
use futures::task::AtomicWaker;
use hubbub_shared::protocol::error::ProtocolError;
use std::any::Any;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// The combined outcome of the database commits for one message batch. A batch may need separate
/// commits for the history, for consumer group jobs, and for MQTT sessions.
///
/// Used by protocols that send their own acknowledgments, and for pipelined commands whose order
/// must be preserved. Clones share the outcome.
#[derive(Clone, Default)]
pub struct CommitReceipt(Arc<ReceiptInner>);

#[derive(Default)]
struct ReceiptInner {
    failure: OnceLock<ProtocolError>,
    completion: Option<Box<dyn CommitCallback>>,
}

/// A callback that receives the outcome of a [`CommitReceipt`].
pub trait CommitCallback: Any + Send + Sync {
    /// Runs when the last clone of the receipt is dropped, which may happen on any thread and with
    /// locks held.
    fn complete(self: Box<Self>, failure: Option<&ProtocolError>);
}

impl Drop for ReceiptInner {
    fn drop(&mut self) {
        if let Some(completion) = self.completion.take() {
            completion.complete(self.failure.get());
        }
    }
}

impl CommitReceipt {
    /// Creates a receipt that passes its outcome to `completion`.
    pub fn with_completion(completion: impl CommitCallback) -> CommitReceipt {
        CommitReceipt(Arc::new(ReceiptInner {
            failure: OnceLock::new(),
            completion: Some(Box::new(completion)),
        }))
    }

    /// Returns the receipt's completion, if it is a `T`.
    pub fn completion<T: CommitCallback>(&self) -> Option<&T> {
        let completion: &dyn Any = self.0.completion.as_deref()?;
        completion.downcast_ref()
    }

    /// Returns the first failure. The result is final once all of the publisher's
    /// [`PendingCommand`] guards have been dropped.
    pub fn failure(&self) -> Option<&ProtocolError> {
        self.0.failure.get()
    }

    /// Records a failed commit. Only the first failure is retained.
    pub fn fail(&self, error: &ProtocolError) {
        self.0.failure.get_or_init(|| error.clone());
    }
}

/// What a client may do while one of its commands is pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concurrency {
    /// Its next command waits.
    Exclusive,
    /// Its next command may run if the replies have IDs. A `ping` waits.
    Pipelined,
    /// Nothing waits, as with a request to a service.
    Background,
}

/// A guard for a command that has started but not finished. A graceful shutdown waits for it, and
/// dropping it wakes the client.
pub struct PendingCommand {
    client: Arc<Client>,
    concurrency: Concurrency,
    receipt: Option<CommitReceipt>,
}

impl PendingCommand {
    /// Creates the guard of a [pipelined](Concurrency::Pipelined) command.
    pub fn new(client: &Arc<Client>) -> PendingCommand {
        PendingCommand::with_concurrency(client, Concurrency::Pipelined)
    }

    pub fn with_concurrency(client: &Arc<Client>, concurrency: Concurrency) -> PendingCommand {
        client.pending[concurrency as usize].fetch_add(1, Ordering::AcqRel);
        PendingCommand {
            client: client.clone(),
            concurrency,
            receipt: None,
        }
    }

    /// Like [`PendingCommand::new`], but [`PendingCommand::fail`] records failures in `receipt`.
    pub fn with_receipt(client: &Arc<Client>, receipt: Option<&CommitReceipt>) -> PendingCommand {
        let mut pending = PendingCommand::new(client);
        pending.receipt = receipt.cloned();
        pending
    }

    pub fn concurrency(&self) -> Concurrency {
        self.concurrency
    }

    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Returns the receipt, if the client's protocol requested one.
    pub fn receipt(&self) -> Option<&CommitReceipt> {
        self.receipt.as_ref()
    }

    /// Records a failure in the receipt, if there is one.
    pub fn fail(&self, error: &ProtocolError) {
        if let Some(receipt) = &self.receipt {
            receipt.fail(error);
        }
    }
}

impl Clone for PendingCommand {
    fn clone(&self) -> PendingCommand {
        let mut clone = PendingCommand::with_concurrency(&self.client, self.concurrency);
        clone.receipt.clone_from(&self.receipt);
        clone
    }
}

impl Drop for PendingCommand {
    fn drop(&mut self) {
        self.client.pending[self.concurrency as usize].fetch_sub(1, Ordering::AcqRel);
        self.client.waker.wake();
    }
}

/// The wakers of the two tasks that may wait for a change in a client's state.
#[derive(Default)]
pub struct ClientWaker {
    connection: AtomicWaker,
    command: AtomicWaker,
}

impl ClientWaker {
    /// Registers the task that serves the client's connection.
    pub fn register(&self, waker: &Waker) {
        self.connection.register(waker);
    }

    /// Registers the task of the client's [exclusive](Concurrency::Exclusive) command.
    pub fn register_command(&self, waker: &Waker) {
        self.command.register(waker);
    }

    pub fn wake(&self) {
        self.connection.wake();
        self.command.wake();
    }
}
