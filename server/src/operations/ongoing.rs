//! A client's command that takes longer than a batch: when to go on with it, and its reply. The client's next command waits
//! for it. Protocols keep one of these for each connection.

use super::context::{RequestContext, Caller, Outcome, Continuation, Server};
use hubbub_hub::{TurnContext, Client, PendingCommand};
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::refusal::ProtocolError;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// The cost of a refusal, not counting its bytes: formatting the message takes a while.
const ERROR_COST: usize = 2 << 10;

/// The command that is not finished, if there is one.
#[derive(Default)]
pub struct CommandSlot(Option<Box<SuspendedCommand>>);

struct SuspendedCommand {
    id: Option<Box<str>>,
    continuation: Continuation,
    /// It goes on when fewer commands than this are pending: one of them was its own question.
    resume_threshold: u32,
    /// A draining server waits for it.
    _pending: PendingCommand,
}

impl Server {
    /// Refuses a command.
    pub fn reject(&self, client: &Arc<Client>, id: Option<&str>, error: &ProtocolError, turn: &mut TurnContext) {
        turn.consume_budget(ERROR_COST);
        self.hub.send_error(client, id, error, turn);
    }
}

impl CommandSlot {
    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether it waits for answers, or for room in the outbox.
    pub fn is_blocked(&self, client: &Client) -> bool {
        self.0.as_ref().is_some_and(|command| {
            let pending = client.pending_commands();
            // `is_drained` arms the wake-up again, which any earlier drain has consumed.
            pending >= command.resume_threshold || !client.is_drained() && client.outbox.is_backlogged()
        })
    }

    /// Replies to a command, now or later.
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
                let (id, _pending) = (id.map(Box::from), PendingCommand::new(client));
                self.suspend(client, SuspendedCommand { id, continuation, resume_threshold: 0, _pending }.into(), turn);
            }
        }
    }

    /// It has either made the batch long, or waits for answers or for room in the outbox.
    fn suspend(&mut self, client: &Client, mut command: Box<SuspendedCommand>, turn: &TurnContext) {
        let pending = client.pending_commands();
        command.resume_threshold = if turn.should_yield() { u32::MAX } else { pending.max(2) };
        client.awaits_drain.store(true, Ordering::Release);
        self.0 = Some(command);
    }

    /// Goes on with it.
    pub fn resume(&mut self, caller: &mut Caller, server: &Server, turn: &mut TurnContext) {
        let (Some(mut command), Some(client)) = (self.0.take(), caller.client.clone()) else { return };
        let SuspendedCommand { id, continuation, .. } = &mut *command;
        let Some(result) = continuation(RequestContext { server, caller, id: id.as_deref(), turn }) else {
            return self.suspend(&client, command, turn);
        };
        // It may have been a login.
        caller.refresh();
        match result {
            Ok(outcome) => self.handle_outcome(&client, id.as_deref(), outcome, server, turn),
            Err(error) => server.reject(&client, id.as_deref(), &error, turn),
        }
    }
}
