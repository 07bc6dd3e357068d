//! Runs database transactions on the writer thread, and returns their results as futures.

use super::{Store, WriteOp};
use crate::{Durability, Error, Transaction, WriteIntent};
use futures::FutureExt;
use futures::channel::oneshot;
use hubbub_broker::{Broker, TurnContext};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

type WriteWork<T> = Box<dyn FnMut(&mut dyn Transaction) -> Result<T, Error> + Send>;

impl Store {
    /// Runs `work` in a transaction on the writer thread and returns its result once the commit is
    /// durable.
    ///
    /// The work is queued immediately, in call order, and runs even if the future is dropped. It
    /// shares a group commit with other work, and runs again if that commit is rolled back. It must
    /// therefore have no side effects outside the transaction.
    ///
    /// # Errors
    ///
    /// If `work` refuses with a [`ProtocolError`], its writes are rolled back and that error is
    /// returned. Fails with [`Code::Storage`] if the commit failed or its outcome is unknown.
    pub fn transact<T: Send + 'static>(
        &self,
        work: impl FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(Durability::Sync, Vec::new(), Box::new(work), |_| false)
    }

    /// Like [`Store::transact`], but locks `channels` at the start of the transaction.
    pub fn transact_channels<T: Send + 'static>(
        &self,
        channels: Vec<String>,
        work: impl FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(Durability::Sync, channels, Box::new(work), |_| false)
    }

    /// Like [`Store::transact`], but for a change to access control. `writes_acl` receives the
    /// result of `work` and returns the value for [`WriteOp::writes_acl`].
    pub fn transact_acl<T: Send + 'static>(
        &self,
        work: impl FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
        writes_acl: fn(&T) -> bool,
    ) -> Pending<T> {
        self.submit(Durability::Sync, Vec::new(), Box::new(work), writes_acl)
    }

    /// Like [`Store::transact`], but without an fsync. The commit survives a crash of the server,
    /// but not a power failure.
    ///
    /// This is meant for frequent bookkeeping, and therefore sets no savepoint. A refusal is
    /// expensive: it rolls back the whole group commit, which is then repeated in parts.
    pub fn transact_without_fsync<T: Send + 'static>(
        &self,
        work: impl FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(Durability::Relaxed, Vec::new(), Box::new(work), |_| false)
    }

    fn submit<T: Send + 'static>(
        &self,
        durability: Durability,
        channels: Vec<String>,
        work: WriteWork<T>,
        writes_acl: fn(&T) -> bool,
    ) -> Pending<T> {
        let (sender, receiver) = oneshot::channel();
        self.write(Box::new(TransactionOp {
            work,
            durability,
            intents: channels.iter().map(|name| WriteIntent::new(name)).collect(),
            writes_acl,
            output: None,
            sender,
        }));
        Pending(receiver)
    }
}

/// The result of work that has been queued. Fails with `storage` if the store discards the work.
#[must_use = "await the result, or drop it explicitly"]
pub struct Pending<T>(pub(super) oneshot::Receiver<Result<T, ProtocolError>>);

impl<T> Future for Pending<T> {
    type Output = Result<T, ProtocolError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let message = "this server is stopping; try another one";
        let result = ready!(self.0.poll_unpin(context));
        Poll::Ready(result.unwrap_or_else(|_| Err(ProtocolError::new(Code::Storage, message))))
    }
}

struct TransactionOp<T> {
    work: WriteWork<T>,
    durability: Durability,
    intents: Vec<WriteIntent>,
    writes_acl: fn(&T) -> bool,
    /// The output or the refusal of the latest run of `work`.
    output: Option<Result<T, ProtocolError>>,
    sender: oneshot::Sender<Result<T, ProtocolError>>,
}

impl<T: Send + 'static> WriteOp for TransactionOp<T> {
    fn bytes(&self) -> usize {
        0
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        self.intents.clone()
    }

    fn durability(&self) -> Durability {
        self.durability
    }

    fn writes_acl(&self) -> bool {
        matches!(&self.output, Some(Ok(output)) if (self.writes_acl)(output))
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Broker) -> Result<(), Error> {
        if self.durability == Durability::Relaxed {
            self.output = Some(Ok((self.work)(transaction)?));
            return Ok(());
        }

        transaction.savepoint()?;
        match (self.work)(transaction) {
            Ok(output) => {
                self.output = Some(Ok(output));
                transaction.release_savepoint()
            }
            Err(error) => {
                self.output = Some(Err(error.refusal().ok_or(error)?));
                transaction.roll_back_to_savepoint()
            }
        }
    }

    fn finish(self: Box<Self>, result: Result<(), ProtocolError>, _: &Broker, _: &mut TurnContext) {
        let TransactionOp { output, sender, .. } = *self;
        let _ = sender.send(result.and_then(|()| output.expect("committed work has an output")));
    }
}
