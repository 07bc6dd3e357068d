//! Commands that are written as `async fn`.
//!
//! A caller can lose its permissions while its command waits. The methods of [`OwnedCall`] therefore
//! authorize it again after each read and within each transaction. They check the login and the
//! permissions in the command table. A command that requires more must check that itself.
//!
//! A command that has committed its change has succeeded. Its later queries are therefore not
//! authorized again, and must themselves omit what the caller may no longer see.

use super::{Call, Caller, Outcome, RequestContext, Result, Server, run_bulk_read, spawn_then};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use hubbub_cluster::rpc::PeerRequest;
use hubbub_hub::quota::{QuotaLease, Tenant};
use hubbub_hub::{Login, Now, TurnContext};
use hubbub_net::connection_handler::lease_input;
use hubbub_runtime::rt;
use hubbub_runtime::supervisor;
use hubbub_services::{GatherRequest, ReplyTo};
use hubbub_shared::clock;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::{Command, CommandSpec, MAX_ARGS, Value};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::{Error, Reader, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The result of work on the database. Its error is a failure of the database, or a refusal: a
/// [`ProtocolError`] for the caller.
pub(crate) type SqlResult<T> = std::result::Result<T, Error>;

/// A [`Call`] that has been copied out of the connection's input buffer.
pub(crate) struct OwnedCall {
    pub server: Arc<Server>,
    pub caller: Caller,
    spec: &'static CommandSpec,
    /// Each argument, with whether it is JSON.
    arguments: [Option<(String, bool)>; MAX_ARGS],
    has_committed: AtomicBool,
    _memory: QuotaLease,
}

/// The state of a command whose effects on the hub are complete.
pub(crate) enum Stage {
    Done(Reply),
    /// The reply depends on an outside service. The caller's later commands run meanwhile.
    Waiting(BoxFuture<'static, Result<Reply>>),
}

impl Call<'_> {
    /// Runs `operation`, and replies with its result. See [`run_async`].
    pub(crate) fn spawn<F>(self, operation: impl FnOnce(Arc<OwnedCall>) -> F) -> Result<Outcome>
    where
        F: Future<Output = Result<Reply>> + Send + 'static,
    {
        self.spawn_staged(|call| operation(call).map_ok(Stage::Done))
    }

    /// Like [`Call::spawn`], for an operation that may end by waiting for an outside service.
    pub(crate) fn spawn_staged<F>(
        self,
        operation: impl FnOnce(Arc<OwnedCall>) -> F,
    ) -> Result<Outcome>
    where
        F: Future<Output = Result<Stage>> + Send + 'static,
    {
        let call = OwnedCall::new(&self)?;
        for (raw, _) in call.arguments.iter().flatten() {
            self.turn.consume_budget(raw.len());
        }
        let future = operation(call.clone());
        run_async(self.into(), future, |ctx, stage| match stage {
            Stage::Done(reply) => Ok(Outcome::Reply(reply)),
            Stage::Waiting(future) => reply_later(ctx, call, future),
        })
    }

    /// Passes the command to [`run_bulk_read`], and authorizes it again when `operation` may start.
    pub(crate) fn queue(self, operation: fn(Call<'_>) -> Result<Outcome>) -> Result<Outcome> {
        let call = OwnedCall::new(&self)?;
        run_bulk_read(self.into(), move |ctx| {
            call.reauthorize()?;
            operation(Call {
                server: &call.server,
                caller: &mut ctx.caller.clone(),
                command: &Command {
                    id: ctx.id,
                    ..call.command()
                },
                turn: ctx.turn,
            })
        })
    }
}

/// Replies with the result of `future`. Like a request to a service, it delays neither the later
/// commands of a client nor its pings, unless the client's replies have no IDs.
fn reply_later(
    ctx: RequestContext<'_>,
    call: Arc<OwnedCall>,
    future: BoxFuture<'static, Result<Reply>>,
) -> Result<Outcome> {
    let Some(id) = ctx.id.map(str::to_owned) else {
        return run_async(ctx, future, |_, reply| Ok(Outcome::Reply(reply)));
    };
    let client = ctx.caller.client()?.clone();
    client.pending_bytes.fetch_add(1, Ordering::AcqRel);
    rt::spawn(async move {
        let hub = &call.server.hub;
        let result = supervisor::isolate_task(future.map(Some)).await;
        call.turn(|turn| match result.unwrap_or_else(|| Err(panicked())) {
            Ok(reply) => hub.send(&client, &Outgoing::Ok(Some(&id), &reply), 0, turn),
            Err(error) => hub.send_error(&client, Some(&id), &error, turn),
        });
        client.pending_bytes.fetch_sub(1, Ordering::AcqRel);
        client.waker.wake();
    });
    Ok(Outcome::Deferred)
}

fn panicked() -> ProtocolError {
    ProtocolError::new(Code::Internal, "the command panicked")
}

/// Like [`spawn_then`], but runs `future` on the connection until it first has to wait. Rejecting a
/// command thus needs no task.
pub(crate) fn run_async<T: Send + 'static>(
    ctx: RequestContext<'_>,
    future: impl Future<Output = Result<T>> + Send + 'static,
    finish: impl FnOnce(RequestContext<'_>, T) -> Result<Outcome> + Send + Sync + 'static,
) -> Result<Outcome> {
    let mut future = future.boxed();
    if let Some(result) = (&mut future).now_or_never() {
        return finish(ctx, result?);
    }
    let isolated = supervisor::isolate_task(future.map(Some));
    spawn_then(ctx, isolated, |ctx, result| match result {
        Some(result) => finish(ctx, result?),
        None => Err(panicked()),
    })
}

impl OwnedCall {
    /// Fails like [`lease_input`], because the arguments are charged like any other input.
    pub(crate) fn new(call: &Call<'_>) -> Result<Arc<OwnedCall>> {
        let client = call.caller.client()?;
        let arguments = call.command.values.map(|value| match value? {
            Value::Text(text) => Some((text.to_owned(), false)),
            Value::Json(raw) => Some((raw.to_owned(), true)),
        });
        let bytes: usize = arguments.iter().flatten().map(|(raw, _)| raw.len()).sum();
        Ok(Arc::new(OwnedCall {
            server: call.server.clone(),
            caller: Caller {
                read_ticket: None,
                ..call.caller.clone()
            },
            spec: call.command.spec,
            arguments,
            has_committed: AtomicBool::new(false),
            _memory: lease_input(client, bytes)?,
        }))
    }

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

    pub(crate) fn login(&self) -> Option<&Login> {
        self.caller.login.as_deref()
    }

    pub(crate) fn tenant(&self) -> Tenant {
        self.server.tenant_of(&self.caller)
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.server.access.is_admin(self.login())
    }

    /// Returns `true` if `account` names the caller's account.
    pub(crate) fn is_own_account(&self, account: &str) -> bool {
        let own = self.caller.principal().account();
        own.is_some_and(|id| id.name.eq_ignore_ascii_case(account))
    }

    /// Returns `true` if the caller's login has `permission` on a channel or pattern.
    pub(crate) fn may(&self, permission: Permission, channel: &str) -> bool {
        let access = &self.server.access;
        access.allows(self.login(), permission, SubjectKind::Channel, channel)
    }

    /// Fails with `not-allowed` unless the caller has `permission` on a channel or pattern.
    pub(crate) fn authorize(&self, permission: Permission, channel: &str) -> Result<()> {
        let OwnedCall { server, caller, .. } = self;
        caller.authorize(permission, SubjectKind::Channel, channel, &server.access)
    }

    /// Fails with `not-allowed` if the caller could no longer start this command.
    pub(crate) fn reauthorize(&self) -> Result<()> {
        if let Some(login) = self.login() {
            let access = &self.server.access;
            access.validate_login(login, None, clock::unix_ms())?;
        }
        super::check_permissions(&self.server, &self.caller, &self.command())
    }

    /// Writes a change that the caller has made to the audit log.
    pub(crate) fn audit(&self, object: &str, change: &str) {
        self.caller.actor().log(object, change);
    }

    /// Runs `work` in a turn of its own.
    pub(crate) fn turn<T>(&self, work: impl FnOnce(&mut TurnContext) -> T) -> T {
        let turn = TurnContext::new(Now::read());
        self.server.writer.run_turn(turn, work).0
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

    /// Awaits the commit of the command's change.
    pub(crate) async fn commit<T>(&self, commit: impl Future<Output = Result<T>>) -> Result<T> {
        let output = commit.await?;
        self.has_committed.store(true, Ordering::Relaxed);
        Ok(output)
    }

    /// Reads from the database. Fails with the refusal of `work`, with `storage` or, before a commit,
    /// with `not-allowed`.
    pub(crate) async fn query<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut dyn Reader, &OwnedCall) -> SqlResult<T> + Send + 'static,
    ) -> Result<T> {
        let call = self.clone();
        let store = &self.server.store;
        let read = store.query(self.tenant().id, move |sql| work(sql, &call));
        if self.has_committed.load(Ordering::Relaxed) {
            return read.await;
        }
        self.wait(read).await?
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

    /// Returns the responses of the peers to `request`, as JSON, and the names of those that are
    /// unreachable, fail or time out. Fails like [`OwnedCall::reauthorize`].
    pub(crate) async fn gather(
        &self,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<(Vec<String>, Vec<String>)> {
        let targets = self.server.cluster.all_targets();
        if targets.servers.is_empty() {
            return Ok((Vec::new(), targets.missing));
        }

        let (sender, responses) = oneshot::channel();
        let request = GatherRequest {
            query: &request.to_json(),
            targets,
            timeout,
            reply_to: ReplyTo::Nobody,
            on_complete: Box::new(|gathered| {
                let responses = gathered.responses.into_iter().flatten().collect();
                let _ = sender.send((responses, gathered.missing));
                Ok(None)
            }),
        };
        self.turn(|turn| self.server.services.scatter_gather(request, turn));
        let canceled = |_| ProtocolError::new(Code::Internal, "the peer request was canceled");
        self.wait(responses).await?.map_err(canceled)
    }
}
