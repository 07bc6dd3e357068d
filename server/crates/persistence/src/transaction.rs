//! Runs database transactions and queries on the store's threads, and returns their results as
//! futures.

use super::{Store, WriteOp};
use futures::FutureExt;
use futures::channel::oneshot;
use hubbub_hub::{Hub, TurnContext};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::{Durability, Error, Reader, Transaction, WriteIntent};
use std::future::Future;

type WriteWork<T> = Box<dyn FnMut(&mut dyn Transaction) -> Result<T, Error> + Send>;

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
        self.submit(Durability::Sync, Vec::new(), Box::new(work), |_| false)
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
        self.submit(Durability::Sync, channels, Box::new(work), |_| false)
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
        self.submit(Durability::Sync, Vec::new(), Box::new(work), writes_acl)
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
        self.submit(Durability::Relaxed, Vec::new(), Box::new(work), |_| false)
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
        receive(receiver)
    }

    fn submit<T: Send + 'static>(
        &self,
        durability: Durability,
        channels: Vec<String>,
        work: WriteWork<T>,
        writes_acl: fn(&T) -> bool,
    ) -> impl Future<Output = Result<T, ProtocolError>> + Send + use<T> {
        let (sender, receiver) = oneshot::channel();
        self.write(Box::new(TransactionOp {
            work,
            durability,
            channels,
            writes_acl,
            output: None,
            sender,
        }));
        receive(receiver)
    }
}

/// Returns the result of queued work. Fails with `storage` if the store has discarded the work.
fn receive<T>(
    receiver: oneshot::Receiver<Result<T, ProtocolError>>,
) -> impl Future<Output = Result<T, ProtocolError>> {
    let stopping = |_| {
        Err(ProtocolError::new(
            Code::Storage,
            "this server is stopping; try another one",
        ))
    };
    receiver.map(move |result| result.unwrap_or_else(stopping))
}

struct TransactionOp<T> {
    work: WriteWork<T>,
    durability: Durability,
    channels: Vec<String>,
    writes_acl: fn(&T) -> bool,
    output: Option<T>,
    sender: oneshot::Sender<Result<T, ProtocolError>>,
}

impl<T: Send + 'static> WriteOp for TransactionOp<T> {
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
        self.output.as_ref().is_some_and(self.writes_acl)
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Hub) -> Result<(), Error> {
        self.output = Some((self.work)(transaction)?);
        Ok(())
    }

    fn finish(self: Box<Self>, result: Result<(), ProtocolError>, _: &Hub, _: &mut TurnContext) {
        let TransactionOp { output, sender, .. } = *self;
        let _ = sender.send(result.map(|()| output.expect("a committed operation has an output")));
    }
}
