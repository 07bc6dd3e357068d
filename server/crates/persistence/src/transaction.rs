//! Runs database transactions and queries on the store's threads, and returns their results as
//! futures.
//!
//! These methods have well over a hundred callers. They erase the types of the work and its output, so
//! that the queueing and the channel are compiled only once.

use super::{Store, WriteOp};
use futures::FutureExt;
use futures::channel::oneshot;
use hubbub_hub::{Hub, TurnContext};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::{Durability, Error, Reader, Transaction, WriteIntent};
use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

type AnyOutput = Box<dyn Any + Send>;
type ResultReceiver = oneshot::Receiver<Result<AnyOutput, ProtocolError>>;
type ReadWork = Box<dyn FnOnce(&mut dyn Reader) -> Result<AnyOutput, Error> + Send>;
/// Returns the output, and whether access control has changed.
type WriteWork = Box<dyn FnMut(&mut dyn Transaction) -> Result<(AnyOutput, bool), Error> + Send>;

impl Store {
    /// Runs `work` in a transaction on the writer thread and returns its result once the commit is
    /// durable.
    ///
    /// The work is queued immediately, in call order, and runs even if the future is dropped. It
    /// shares a group commit with other work, and runs again if that commit is rolled back. It must
    /// therefore have no side effects outside the transaction. If it decides to reject a request,
    /// it must do so before writing anything, because its writes are committed regardless.
    ///
    /// # Errors
    ///
    /// Fails with [`Code::Storage`] if the commit failed or its outcome is unknown.
    pub fn transact<T, W>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    {
        self.submit(Durability::Sync, Vec::new(), work, |_| false)
    }

    /// Like [`Store::transact`], but locks `channels` at the start of the transaction.
    pub fn transact_channels<T, W>(
        &self,
        channels: Vec<String>,
        work: W,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    {
        self.submit(Durability::Sync, channels, work, |_| false)
    }

    /// Like [`Store::transact`], but for a change to access control. `writes_acl` receives the
    /// result of `work` and returns the value for [`WriteOp::writes_acl`].
    pub fn transact_acl<T, W>(
        &self,
        work: W,
        writes_acl: fn(&T) -> bool,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    {
        self.submit(Durability::Sync, Vec::new(), work, writes_acl)
    }

    /// Like [`Store::transact`], but without an fsync. The commit survives a crash of the server,
    /// but not a power failure.
    pub fn transact_without_fsync<T, W>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
    {
        self.submit(Durability::Relaxed, Vec::new(), work, |_| false)
    }

    /// Runs `work` on the reader thread, which serves tenants round-robin. All completed
    /// transactions are visible to `work`.
    ///
    /// The work is queued immediately, and skipped if the future is dropped before it starts.
    ///
    /// # Errors
    ///
    /// Fails with [`Code::Storage`] if the database cannot be read.
    pub fn query<T, W>(
        &self,
        tenant: u64,
        work: W,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&mut dyn Reader) -> Result<T, Error> + Send + 'static,
    {
        let work: ReadWork = Box::new(|reader| Ok(Box::new(work(reader)?)));
        PendingResult(self.queue_read(tenant, work), PhantomData)
    }

    fn queue_read(&self, tenant: u64, work: ReadWork) -> ResultReceiver {
        let (sender, receiver) = oneshot::channel();
        self.read_for(tenant, move |reader| {
            if !sender.is_canceled() {
                let result = work(reader).map_err(|error| {
                    log::debug!("cannot read from the database: {error}");
                    crate::read_error()
                });
                let _ = sender.send(result);
            }
        });
        receiver
    }

    fn submit<T: Send + 'static>(
        &self,
        durability: Durability,
        channels: Vec<String>,
        mut work: impl FnMut(&mut dyn Transaction) -> Result<T, Error> + Send + 'static,
        writes_acl: fn(&T) -> bool,
    ) -> PendingResult<T> {
        let work: WriteWork = Box::new(move |transaction| {
            let output = work(transaction)?;
            let writes_acl = writes_acl(&output);
            Ok((Box::new(output), writes_acl))
        });
        PendingResult(self.queue_write(durability, channels, work), PhantomData)
    }

    fn queue_write(
        &self,
        durability: Durability,
        channels: Vec<String>,
        work: WriteWork,
    ) -> ResultReceiver {
        let (sender, receiver) = oneshot::channel();
        self.write(Box::new(TransactionOp {
            work,
            durability,
            channels,
            writes_acl: false,
            output: None,
            sender,
        }));
        receiver
    }
}

/// The future result of queued work whose output has type `T`.
struct PendingResult<T>(ResultReceiver, PhantomData<fn() -> T>);

impl<T: 'static> Future for PendingResult<T> {
    type Output = Result<T, ProtocolError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        poll_output(&mut self.0, cx)
            .map_ok(|output| *output.downcast().expect("the work returns a `T`"))
    }
}

fn poll_output(
    receiver: &mut ResultReceiver,
    cx: &mut Context<'_>,
) -> Poll<Result<AnyOutput, ProtocolError>> {
    let stopping = || ProtocolError::new(Code::Storage, "this server is stopping; try another one");
    receiver
        .poll_unpin(cx)
        .map(|result| result.unwrap_or_else(|_| Err(stopping())))
}

struct TransactionOp {
    work: WriteWork,
    durability: Durability,
    channels: Vec<String>,
    writes_acl: bool,
    output: Option<AnyOutput>,
    sender: oneshot::Sender<Result<AnyOutput, ProtocolError>>,
}

impl WriteOp for TransactionOp {
    fn bytes(&self) -> usize {
        0
    }

    fn write_intents(&self) -> Vec<WriteIntent> {
        self.channels
            .iter()
            .map(|channel| WriteIntent {
                channel: channel.clone(),
                keys: Vec::new(),
            })
            .collect()
    }

    fn durability(&self) -> Durability {
        self.durability
    }

    fn writes_acl(&self) -> bool {
        self.writes_acl
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Hub) -> Result<(), Error> {
        let (output, writes_acl) = (self.work)(transaction)?;
        (self.output, self.writes_acl) = (Some(output), writes_acl);
        Ok(())
    }

    fn finish(self: Box<Self>, result: Result<(), ProtocolError>, _: &Hub, _: &mut TurnContext) {
        let TransactionOp { output, sender, .. } = *self;
        let _ = sender.send(result.map(|()| output.expect("a committed operation has an output")));
    }
}
