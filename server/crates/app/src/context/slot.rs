//! Makes a connection's next command wait for the one that is running.

use super::{Caller, Outcome, Server};
use hubbub_broker::{Client, TurnContext};
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::error::ProtocolError;
use std::sync::Arc;

/// The fixed cost of formatting an error, in units of a turn's work budget. The error's bytes are
/// charged separately.
const ERROR_COST: usize = 2 << 10;

/// Records whether a connection has a [running](Outcome::Running) command. Its next command must
/// wait until the slot is empty.
#[derive(Default)]
pub struct CommandSlot {
    is_occupied: bool,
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
        self.broker.send_error(client, id, error, turn);
    }
}

impl CommandSlot {
    pub fn is_empty(&self) -> bool {
        !self.is_occupied
    }

    /// Returns `true` if the command is still running, or the client must first read its output.
    /// The client is woken when that changes.
    pub fn is_blocked(&self, client: &Client) -> bool {
        self.is_occupied && (client.has_exclusive_command() || client.is_backlogged())
    }

    /// Sends a command's reply, or occupies the slot if the command is still running.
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
                server
                    .broker
                    .send(client, &Outgoing::Ok(id, &reply), 0, turn);
            }
            Outcome::Deferred => {}
            Outcome::Running => self.is_occupied = true,
        }
    }

    /// Empties the slot if its command has ended. Then refreshes `caller`, because the command may
    /// have been a login.
    pub fn release(&mut self, caller: &mut Caller) {
        let client = caller.client.as_deref();
        if self.is_occupied && !client.is_some_and(Client::has_exclusive_command) {
            self.is_occupied = false;
            caller.refresh();
        }
    }
}
