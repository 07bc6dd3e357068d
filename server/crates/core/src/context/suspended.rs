//! Suspension and resumption of commands that span several turns.

use super::{Caller, Continuation, Outcome, RequestContext, Server};
use hubbub_hub::{Client, PendingCommand, TurnContext};
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::error::ProtocolError;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The fixed cost of formatting an error, in units of a turn's work budget. The error's bytes are
/// charged separately.
const ERROR_COST: usize = 2 << 10;

/// A connection's suspended command, if any. The connection's next command must wait until the slot
/// is empty.
#[derive(Default)]
pub struct CommandSlot(Option<Box<SuspendedCommand>>);

struct SuspendedCommand {
    id: Option<Box<str>>,
    continuation: Continuation,
    /// The command can resume once the client's count of pending commands drops below this value.
    /// That count includes this command, and the task or peer request that it is waiting for.
    resume_threshold: u32,
    /// Counts this command as pending, so that a graceful shutdown waits for it.
    _pending: PendingCommand,
}

impl Server {
    /// Sends the error reply to a command.
    pub fn reject(
        &self,
        client: &Arc<Client>,
        id: Option<&str>,
        error: &ProtocolError,
        turn: &mut TurnContext,
    ) {
        turn.consume_budget(ERROR_COST);
        self.hub.send_error(client, id, error, turn);
    }
}

impl CommandSlot {
    /// Returns `true` if no command is suspended.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns `true` if the suspended command is waiting for responses or for outbox capacity.
    pub fn is_blocked(&self, client: &Client) -> bool {
        self.0.as_ref().is_some_and(|command| {
            let pending = client.pending_commands();
            // `is_drained` is also called for its side effect: it requests a wakeup for when the
            // outbox empties. An earlier wakeup request may already have fired.
            pending >= command.resume_threshold
                || !client.is_drained() && client.outbox.is_backlogged()
        })
    }

    /// Sends a command's reply, or stores its continuation if it was suspended.
    pub fn handle_outcome(
        &mut self,
        client: &Arc<Client>,
        id: Option<&str>,
        outcome: Outcome,
        server: &Server,
        turn: &mut TurnContext,
    ) {
        match outcome {
            Outcome::Reply(reply) => {
                server.hub.send(client, &Outgoing::Ok(id, &reply), 0, turn);
            }
            Outcome::Deferred => {}
            Outcome::Suspended(continuation) => {
                let id = id.map(Box::from);
                let _pending = PendingCommand::new(client);
                self.suspend(
                    client,
                    SuspendedCommand {
                        id,
                        continuation,
                        resume_threshold: 0,
                        _pending,
                    }
                    .into(),
                    turn,
                );
            }
        }
    }

    /// Stores a command that has used up the turn's budget, or is waiting for responses or for
    /// outbox capacity.
    fn suspend(&mut self, client: &Client, mut command: Box<SuspendedCommand>, turn: &TurnContext) {
        let pending = client.pending_commands();
        // A command that has only run out of budget can resume in the next turn. Otherwise it waits
        // for one pending operation to finish. The command itself counts as pending, so a threshold
        // below 2 would never be met.
        command.resume_threshold = if turn.should_yield() {
            u32::MAX
        } else {
            pending.max(2)
        };
        client.awaits_drain.store(true, Ordering::Release);
        self.0 = Some(command);
    }

    /// Resumes the suspended command, if any.
    pub fn resume(&mut self, caller: &mut Caller, server: &Server, turn: &mut TurnContext) {
        let (Some(mut command), Some(client)) = (self.0.take(), caller.client.clone()) else {
            return;
        };
        let SuspendedCommand {
            id, continuation, ..
        } = &mut *command;
        let Some(result) = continuation(RequestContext {
            server,
            caller,
            id: id.as_deref(),
            turn,
        }) else {
            return self.suspend(&client, command, turn);
        };

        // During a graceful shutdown, the server watches this counter to detect that a reply has
        // been sent.
        server.hub.counters.deferred_replies.add(1);
        // The command may have been a login.
        caller.refresh();
        match result {
            Ok(outcome) => self.handle_outcome(&client, id.as_deref(), outcome, server, turn),
            Err(error) => server.reject(&client, id.as_deref(), &error, turn),
        }
    }
}
