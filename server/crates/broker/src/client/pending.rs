//! The commands of a client that have started but not finished, and how it waits for them.

use crate::client::Client;
use crate::commit::CommitStatus;
use crossbeam_utils::atomic::AtomicCell;
use futures::task::AtomicWaker;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::PENDING_BATCH_BYTES;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

/// Whether the later commands of a client wait for a pending one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concurrency {
    /// Its next command waits.
    Exclusive,
    /// Its next command may run if the replies have IDs. A `ping` waits.
    Pipelined,
    /// Like [`Concurrency::Pipelined`], for messages that are delivered and wait only for the
    /// journal. Many more of them may be pending, so that they share a commit.
    Journaling,
    /// Nothing waits, as with a request to a service.
    Background,
}

/// A guard for a command that has started but not finished. A graceful shutdown waits for it, and
/// dropping it wakes the client.
pub struct PendingCommand {
    client: Arc<Client>,
    concurrency: Concurrency,
    /// The number of commands that this one counts as.
    weight: u32,
    commit_status: Option<CommitStatus>,
}

impl PendingCommand {
    /// Creates the guard of a [pipelined](Concurrency::Pipelined) command.
    pub fn new(client: &Arc<Client>) -> PendingCommand {
        PendingCommand::with_concurrency(client, Concurrency::Pipelined)
    }

    pub fn with_concurrency(client: &Arc<Client>, concurrency: Concurrency) -> PendingCommand {
        PendingCommand::with_weight(client, concurrency, 1)
    }

    /// Creates the guard of `bytes` of messages that wait for the [journal](Concurrency::Journaling).
    /// `commit_status` is as in [`PendingCommand::with_status`].
    pub fn journaling(
        client: &Arc<Client>,
        bytes: usize,
        commit_status: Option<&CommitStatus>,
    ) -> PendingCommand {
        let weight = (1 + bytes / PENDING_BATCH_BYTES) as u32;
        let mut pending = PendingCommand::with_weight(client, Concurrency::Journaling, weight);
        pending.commit_status = commit_status.cloned();
        pending
    }

    fn with_weight(client: &Arc<Client>, concurrency: Concurrency, weight: u32) -> PendingCommand {
        client.pending[concurrency as usize].fetch_add(weight, Ordering::AcqRel);
        PendingCommand {
            client: client.clone(),
            concurrency,
            weight,
            commit_status: None,
        }
    }

    /// Like [`PendingCommand::new`], but [`PendingCommand::fail`] records failures in `commit_status`.
    pub fn with_status(
        client: &Arc<Client>,
        commit_status: Option<&CommitStatus>,
    ) -> PendingCommand {
        let mut pending = PendingCommand::new(client);
        pending.commit_status = commit_status.cloned();
        pending
    }

    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Returns the commit status, if the client's protocol requested one.
    pub fn commit_status(&self) -> Option<&CommitStatus> {
        self.commit_status.as_ref()
    }

    /// Records a failure in the commit status, if there is one.
    pub fn fail(&self, error: &ProtocolError) {
        if let Some(commit_status) = &self.commit_status {
            commit_status.fail(error);
        }
    }
}

impl Clone for PendingCommand {
    fn clone(&self) -> PendingCommand {
        let mut clone = PendingCommand::with_weight(&self.client, self.concurrency, self.weight);
        clone.commit_status.clone_from(&self.commit_status);
        clone
    }
}

impl Drop for PendingCommand {
    fn drop(&mut self) {
        self.client.pending[self.concurrency as usize].fetch_sub(self.weight, Ordering::AcqRel);
        self.client.waker.wake();
    }
}

/// The wakers of the two tasks that may wait for a change in a client's state.
#[derive(Default)]
pub struct ClientWaker {
    connection: AtomicWaker,
    /// Boxed, because few commands register one.
    command: AtomicCell<Option<Box<Waker>>>,
}

impl ClientWaker {
    /// Registers the task that serves the client's connection.
    pub fn register(&self, waker: &Waker) {
        self.connection.register(waker);
    }

    /// Registers the task of the client's [exclusive](Concurrency::Exclusive) command.
    pub fn register_command(&self, waker: &Waker) {
        self.command.swap(Some(Box::new(waker.clone())));
    }

    pub fn wake(&self) {
        self.connection.wake();
        if let Some(command) = self.command.take() {
            command.wake();
        }
    }
}
