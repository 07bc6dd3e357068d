//! Commands that wait. Each is an `async fn` that takes an [`OwnedCall`].
//!
//! A command runs on its connection until it first has to wait, and then in a task, which sends the
//! reply. Unless it only reads, it runs to completion even if its client disconnects. The client's
//! next command waits, unless the command ends with [`OwnedCall::pipelined`] or
//! [`OwnedCall::in_background`].
//!
//! A caller can lose its permissions while its command waits. [`OwnedCall::wait`] and the methods
//! for the database therefore authorize it again. They check the login and the permissions in the
//! command table. A command that requires more must check that itself. A transaction that needs the
//! hub lock takes it with [`OwnedCall::lock_hub`], which does not rely on the ACL cache.
//!
//! A command that has committed its change has succeeded. Its later queries are therefore not
//! authorized again, and must themselves omit what the caller may no longer see.

use super::read_queue::ReadTicket;
use super::{Call, Caller, Outcome, Result, Server};
use crate::accounts::db::acl;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use hubbub_auth::{AccessControl, Visibility};
use hubbub_broker::quota::{QuotaPermit, Tenant, memory};
use hubbub_broker::{Client, Concurrency, Login, PendingCommand, TurnContext};
use hubbub_cluster::rpc::{Procedure, Responses, Targets};
use hubbub_net::connection_handler::reserve_input;
use hubbub_net::{rt, supervisor};
use hubbub_shared::clock;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::command::{Command, CommandSpec, MAX_ARGS, Op, Semantics, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::{Error, HubLock, Pending, Reader, Transaction};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

/// The result of work on the database. Its error is a failure of the database, or a refusal: a
/// [`ProtocolError`] for the caller.
pub(crate) type SqlResult<T> = std::result::Result<T, Error>;

/// A [`Call`] that has been copied out of the connection's input buffer.
pub struct OwnedCall {
    pub server: Arc<Server>,
    pub caller: Caller,
    /// The caller's connection.
    pub client: Arc<Client>,
    spec: &'static CommandSpec,
    /// The ID that the reply echoes.
    id: Option<Box<str>>,
    /// Each argument, with whether it is JSON.
    arguments: [Option<(String, bool)>; MAX_ARGS],
    has_committed: AtomicBool,
    /// Whether the command is waiting in [`OwnedCall::until_closed`].
    is_cancelable: AtomicBool,
    /// Set from the command's first wait until its reply.
    pending: Mutex<Option<PendingCommand>>,
    read_ticket: Mutex<Option<ReadTicket>>,
    _memory: QuotaPermit,
}

impl Call<'_> {
    /// Runs an asynchronous command, and replies with its result.
    ///
    /// # Errors
    /// Those that the command returns before it first waits. Also `too-many` if the caller's memory
    /// quota cannot hold the arguments.
    pub fn spawn<F>(self, command: impl FnOnce(Arc<OwnedCall>) -> F) -> Result<Outcome>
    where
        F: Future<Output = Result<Reply>> + Send + 'static,
    {
        let call = OwnedCall::new(&self)?;
        let future = command(call.clone()).boxed();
        call.start(future, self.turn)
    }

    /// Like [`Call::spawn`], for a command that returns stored messages. It starts after
    /// [`OwnedCall::begin_bulk_read`].
    pub(crate) fn spawn_bulk_read<F>(self, command: fn(Arc<OwnedCall>) -> F) -> Result<Outcome>
    where
        F: Future<Output = Result<Reply>> + Send + 'static,
    {
        self.spawn(|call| async move {
            call.wait(call.begin_bulk_read()).await??;
            command(call).await
        })
    }
}

/// The commands of a server that are running in tasks.
#[derive(Default)]
pub(super) struct RunningCommands {
    next_key: AtomicU64,
    calls: Mutex<BTreeMap<u64, Weak<OwnedCall>>>,
}

impl RunningCommands {
    /// Replies to the commands that can be canceled with `draining`.
    pub(super) fn cancel_all(&self, turn: &mut TurnContext) {
        let calls = std::mem::take(&mut *self.calls.lock());
        for call in calls.values().filter_map(Weak::upgrade) {
            if call.is_cancelable.load(Ordering::Relaxed) {
                call.reply(Err(call.server.broker.draining_error()), turn);
            }
        }
    }
}

/// Starting and ending.
impl OwnedCall {
    /// Fails like [`reserve_input`], because the arguments are charged like any other input.
    fn new(call: &Call<'_>) -> Result<Arc<OwnedCall>> {
        let client = call.caller.client()?;
        let arguments = call.command.values.map(|value| match value? {
            Value::Text(text) => Some((text.to_owned(), false)),
            Value::Json(raw) => Some((raw.to_owned(), true)),
        });
        let bytes: usize = arguments.iter().flatten().map(|(raw, _)| raw.len()).sum();
        Ok(Arc::new(OwnedCall {
            server: call.server.clone(),
            caller: call.caller.clone(),
            client: client.clone(),
            spec: call.command.spec,
            id: call.command.id.map(Box::from),
            arguments,
            has_committed: AtomicBool::new(false),
            is_cancelable: AtomicBool::new(false),
            pending: Mutex::default(),
            read_ticket: Mutex::default(),
            _memory: reserve_input(client, bytes)?,
        }))
    }

    /// Polls the command once, and moves it to a task if it has to wait.
    fn start(
        self: Arc<Self>,
        mut command: BoxFuture<'static, Result<Reply>>,
        turn: &mut TurnContext,
    ) -> Result<Outcome> {
        let result = self.server.writer.poll_once(&mut command, turn);
        for (raw, _) in self.arguments.iter().flatten() {
            turn.consume_budget(raw.len());
        }
        if let Some(result) = result {
            *self.pending.lock() = None;
            return result.map(Outcome::Reply);
        }

        let mut outcome = Outcome::Deferred;
        if self.pending.lock().is_none() {
            self.set_concurrency(Concurrency::Exclusive);
            outcome = Outcome::Running;
        }
        let running = &self.server.running;
        let key = running.next_key.fetch_add(1, Ordering::Relaxed);
        running.calls.lock().insert(key, Arc::downgrade(&self));

        rt::spawn(async move {
            let result = supervisor::isolate_task(command.map(Some)).await;
            let panicked = || Err(ProtocolError::new(Code::Internal, "the command panicked"));
            self.server.writer.input_gate.wait().await;
            self.server.running.calls.lock().remove(&key);
            self.turn(|turn| self.reply(result.unwrap_or_else(panicked), turn));
        });
        Ok(outcome)
    }

    /// Sends the reply, unless it has been sent.
    fn reply(&self, result: Result<Reply>, turn: &mut TurnContext) {
        let Some(_pending) = self.pending.lock().take() else {
            return;
        };
        let broker = &self.server.broker;
        let id = self.id.as_deref();
        match result {
            Ok(mut reply) => {
                self.visibility().redact(&mut reply);
                broker.send(&self.client, &Outgoing::Ok(id, &reply), 0, turn);
            }
            // Closing wakes the command before it shuts the outbox. A client that got this error
            // would give up instead of trying again on its next connection.
            Err(_) if self.client.is_closed() => {}
            Err(error) => self.server.reject(&self.client, id, &error, turn),
        }
        broker.counters.deferred_replies.add(1);
        *self.read_ticket.lock() = None;
    }

    fn set_concurrency(&self, concurrency: Concurrency) {
        *self.pending.lock() = Some(PendingCommand::with_concurrency(&self.client, concurrency));
    }
}

/// Waiting, without authorizing the caller again.
impl OwnedCall {
    /// Awaits `future`. Drops it and fails as soon as the client is closed. If a drain closes it,
    /// the reply is `draining`, so the command must have no commit ahead.
    pub(crate) async fn until_closed<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.is_cancelable.store(true, Ordering::Relaxed);
        let output = until_closed(&self.client, future).await;
        self.is_cancelable.store(false, Ordering::Relaxed);
        output.ok_or_else(closed)
    }

    /// Like [`OwnedCall::until_closed`], but lets the caller's later commands run from now on.
    pub(crate) async fn pipelined<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        let mut future = pin!(future);
        if let Poll::Ready(output) = futures::poll!(&mut future) {
            return Ok(output);
        }
        self.set_concurrency(Concurrency::Pipelined);
        let output = self.until_closed(future).await?;
        // After a suspension, the output may be newer than the cached ACLs.
        self.server.writer.input_gate.wait().await;
        Ok(output)
    }

    /// Awaits an outside service. From now on, the command delays neither the later commands of its
    /// client nor its pings, unless the client's replies have no IDs.
    pub(crate) async fn in_background<T>(&self, future: impl Future<Output = T>) -> T {
        if self.id.is_some() {
            self.set_concurrency(Concurrency::Background);
        }
        future.await
    }

    /// Calls a procedure on `targets` in a [pipelined](OwnedCall::pipelined) wait, for at most
    /// `--peer-timeout`.
    pub(crate) async fn ask<A: Serialize, R: DeserializeOwned>(
        &self,
        procedure: &Procedure<A, R>,
        argument: &A,
        targets: Targets,
    ) -> Result<Responses<R>> {
        let Server { rpc, cluster, .. } = &*self.server;
        self.pipelined(rpc.gather(procedure, argument, targets, cluster.peer_timeout))
            .await
    }

    /// Waits until `condition` holds, checking it whenever the client is woken. Fails if the
    /// connection closes first.
    pub(crate) async fn until(&self, condition: impl Fn(&Client) -> bool) -> Result<()> {
        poll_fn(|context| {
            self.client.waker.register_command(context.waker());
            if !self.client.outbox.is_open() {
                Poll::Ready(Err(closed()))
            } else if condition(&self.client) {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Waits until the caller's tenant has few enough bulk reads in progress; see
    /// [`read_queue`](super::read_queue). Tenants without quotas wait only while memory is low.
    /// Fails if the client is closed first.
    pub(crate) async fn begin_bulk_read(&self) -> Result<()> {
        if self.client.tenant().is_limited() || memory::is_low() {
            let ticket = self.server.read_queue.enter(&self.client);
            let ticket = self.until_closed(ticket).await?;
            *self.read_ticket.lock() = Some(ticket);
        }
        Ok(())
    }
}

/// Awaits `future`, or drops it and returns `None` as soon as `client` is closed.
pub(crate) async fn until_closed<T>(client: &Client, future: impl Future<Output = T>) -> Option<T> {
    match select(client.on_close()?, pin!(future)).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}

fn closed() -> ProtocolError {
    ProtocolError::new(Code::Internal, "the connection has closed")
}

impl OwnedCall {
    /// Returns the command, without its id.
    pub(crate) fn command(&self) -> Command<'_> {
        let values = self.arguments.each_ref().map(|value| match value {
            Some((raw, true)) => Some(Value::Json(raw)),
            Some((text, false)) => Some(Value::Text(text)),
            None => None,
        });
        Command {
            spec: self.spec,
            id: None,
            values,
        }
    }

    /// Returns the argument `channel`. Fails if it is missing, or is not the name of a channel.
    pub(crate) fn channel(&self) -> Result<String> {
        Ok(validate_channel_name(&self.command().required("channel")?)?.to_owned())
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.caller.login.as_deref()
    }

    pub(crate) fn tenant(&self) -> Tenant {
        self.server.tenant_of(&self.caller)
    }

    /// Returns the filter for what the caller may see.
    pub(crate) fn visibility(&self) -> Visibility {
        Visibility::new(&self.server.access, self.caller.login.clone())
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.server.access.is_admin(self.login())
    }

    /// Returns `true` if `account` names the caller's account.
    pub(crate) fn is_own_account(&self, account: &str) -> bool {
        self.caller.principal().has_account_name(account)
    }

    /// Returns `true` if the caller's login has `permission` on a channel or pattern.
    pub(crate) fn may(&self, permission: Permission, channel: &str) -> bool {
        self.server.access.may(self.login(), permission, channel)
    }

    /// Fails with `not-allowed` unless the caller has `permission` on a channel or pattern.
    pub(crate) fn authorize(&self, permission: Permission, channel: &str) -> Result<()> {
        self.server.authorize(&self.caller, permission, channel)
    }

    /// Fails with `not-allowed` if the caller could no longer start this command.
    pub(crate) fn reauthorize(&self) -> Result<()> {
        self.reauthorize_with(&self.server.access)
    }

    fn reauthorize_with(&self, access: &AccessControl) -> Result<()> {
        if let Some(login) = self.login() {
            access.validate_login(login, None, clock::timestamp())?;
        }
        super::check_permissions(&self.server, access, &self.caller, &self.command())
    }

    /// Writes a change that the caller has made to the audit log.
    pub(crate) fn audit(&self, object: &str, change: &str) {
        self.caller.actor().log(object, change);
    }

    /// Runs `work` in a turn of its own.
    pub fn turn<T>(&self, work: impl FnOnce(&mut TurnContext) -> T) -> T {
        work(&mut self.server.writer.turn())
    }

    /// Sends the caller a notice, such as a `gap`.
    pub(crate) fn send_notice(&self, kind: &'static str, text: &str) {
        let notice = Outgoing::Notice(kind, text);
        self.turn(|turn| self.server.broker.send(&self.client, &notice, 0, turn));
    }

    /// Fails with `not-allowed` unless the caller is an admin. The error names the `action`.
    pub(crate) fn require_admin(&self, action: &str) -> Result<()> {
        self.server.access.require_admin(self.login(), action)
    }

    /// Awaits `future`, and then authorizes the caller again.
    pub(crate) async fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        let output = future.await;
        self.server.writer.input_gate.wait().await;
        self.reauthorize().map(|()| output)
    }

    /// Calls a procedure on all peers, and [waits](OwnedCall::wait) for at most `timeout`.
    pub(crate) async fn wait_for_peers<A: Serialize, R: DeserializeOwned>(
        &self,
        procedure: &Procedure<A, R>,
        argument: &A,
        timeout: Duration,
    ) -> Result<Responses<R>> {
        let Server { rpc, cluster, .. } = &*self.server;
        let responses = rpc.gather(procedure, argument, cluster.all_targets(), timeout);
        self.wait(responses).await
    }

    /// Awaits the commit of the command's change.
    pub(crate) async fn commit<T>(&self, commit: impl Future<Output = Result<T>>) -> Result<T> {
        let output = commit.await?;
        self.has_committed.store(true, Ordering::Relaxed);
        Ok(output)
    }

    /// Reads from the database. Fails with the refusal of `work`, with `storage` or, before a commit,
    /// with `not-allowed`.
    ///
    /// For a search, a list or a preview, this is a [scan](hubbub_store::Store::scan), which ends when
    /// the client is closed.
    pub(crate) async fn query<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut dyn Reader, &OwnedCall) -> SqlResult<T> + Send + 'static,
    ) -> Result<T> {
        if self.is_scan() {
            let scan = self.scan(|sql, call| {
                // A client whose output has failed is closed only after its last command.
                if !call.client.outbox.is_open() {
                    return Err(closed().into());
                }
                work(sql, call)
            });
            return self.until_closed(scan).await?;
        }
        let call = self.clone();
        let store = &self.server.store;
        self.read(store.query(self.tenant().id, move |sql| work(sql, &call)))
            .await
    }

    /// Like [`OwnedCall::query`], for a command that changes something and reads any number of rows.
    pub(crate) async fn scan<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut dyn Reader, &OwnedCall) -> SqlResult<T> + Send + 'static,
    ) -> Result<T> {
        let call = self.clone();
        let store = &self.server.store;
        self.read(store.scan(self.tenant().id, move |sql| work(sql, &call)))
            .await
    }

    /// Awaits a read. Before a commit, it then authorizes the caller again.
    async fn read<T>(&self, read: Pending<T>) -> Result<T> {
        if self.has_committed.load(Ordering::Relaxed) {
            return read.await;
        }
        self.wait(read).await?
    }

    /// Returns `true` if the command changes nothing, and may read any number of rows.
    fn is_scan(&self) -> bool {
        // These read one row. Scripts wait for `lookup`, and `topic` can also set the topic.
        if matches!(self.spec.op, Op::Lookup | Op::Topic) {
            return false;
        }
        let has_dry_run = self.spec.args.iter().any(|arg| arg.name == "dry_run");
        self.spec.semantics == Semantics::ReadOnly
            || has_dry_run && self.command().flag("dry_run") == Ok(Some(true))
    }

    /// Commits a transaction, or rolls it back if `work` fails. Fails with the refusal of `work`, or
    /// with `storage` or `not-allowed`.
    pub(crate) async fn transact<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Fn(&mut dyn Transaction, &OwnedCall) -> SqlResult<T> + Send + 'static,
    ) -> Result<T> {
        self.transact_channels(Vec::new(), work).await
    }

    /// Like [`OwnedCall::transact`], but first locks `channels`.
    pub(crate) async fn transact_channels<T: Send + 'static>(
        self: &Arc<Self>,
        channels: Vec<String>,
        work: impl Fn(&mut dyn Transaction, &OwnedCall) -> SqlResult<T> + Send + 'static,
    ) -> Result<T> {
        let call = self.clone();
        let store = &self.server.store;
        let write = store.transact_channels(channels, move |sql| {
            call.reauthorize()?;
            work(sql, &call)
        });
        self.commit(write).await
    }

    /// Takes the hub lock in the command's transaction, and authorizes the caller against the ACLs
    /// in the database. Refuses with `not-allowed`.
    ///
    /// A revocation holds the lock while it removes what its victim has set up, so it misses whatever
    /// is written after it. The ACL cache cannot reveal such a revocation, because it is updated
    /// after the commit, which may be this very group commit or that of another server.
    pub(crate) fn lock_hub<'a>(
        &self,
        sql: &'a mut dyn Transaction,
    ) -> SqlResult<&'a mut dyn HubLock> {
        Ok(self.lock_hub_with_access(sql)?.0)
    }

    /// Like [`OwnedCall::lock_hub`], but also returns these ACLs, for further checks.
    pub(crate) fn lock_hub_with_access<'a>(
        &self,
        sql: &'a mut dyn Transaction,
    ) -> SqlResult<(&'a mut dyn HubLock, Arc<AccessControl>)> {
        let sql = sql.lock_hub()?;
        let access = acl::current(sql, &self.server.access)?;
        self.reauthorize_with(&access)?;
        Ok((sql, access))
    }
}
