//! A client's command that takes longer than a batch: when to go on with it, and its reply. The client's next command waits
//! for it. Protocols keep one of these for each connection.

use super::context::{Asker, Caller, Outcome, Rest, Server};
use hubbub_hub::{Batch, Client, PendingCommand};
use hubbub_shared::encoding::Out;
use hubbub_shared::refusal::Refusal;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// The cost of a refusal, not counting its bytes: formatting the message takes a while.
const REFUSAL: usize = 2 << 10;

/// The command that is not finished, if there is one.
#[derive(Default)]
pub struct Ongoing(Option<Box<Unfinished>>);

struct Unfinished {
    id: Option<Box<str>>,
    rest: Rest,
    /// It goes on when fewer commands than this are pending: one of them was its own question.
    goes_on_below: u32,
    /// A draining server waits for it.
    _pending: PendingCommand,
}

impl Server {
    /// Refuses a command.
    pub fn refuse(&self, client: &Arc<Client>, id: Option<&str>, refusal: &Refusal, batch: &mut Batch) {
        batch.worked(REFUSAL);
        self.hub.refuse(client, id, refusal, batch);
    }
}

impl Ongoing {
    /// Whether there is none.
    pub fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Whether it waits for answers, or for room in the outbox.
    pub fn is_blocked(&self, client: &Client) -> bool {
        self.0.as_ref().is_some_and(|unfinished| {
            let pending = client.pending_commands();
            // `has_read_all` arms the wake-up again, which any earlier drain has consumed.
            pending >= unfinished.goes_on_below || !client.has_read_all() && client.outbox.is_filling()
        })
    }

    /// Replies to a command, now or later.
    pub fn settle(
        &mut self,
        client: &Arc<Client>,
        id: Option<&str>,
        outcome: Outcome,
        server: &Server,
        batch: &mut Batch,
    ) {
        match outcome {
            Outcome::Reply(reply) => {
                server.hub.tell(client, &Out::Ok(id, &reply), 0, batch);
            }
            Outcome::Later => {}
            Outcome::Unfinished(rest) => {
                let (id, _pending) = (id.map(Box::from), PendingCommand::new(client));
                self.wait(client, Unfinished { id, rest, goes_on_below: 0, _pending }.into(), batch);
            }
        }
    }

    /// It has either made the batch long, or waits for answers or for room in the outbox.
    fn wait(&mut self, client: &Client, mut unfinished: Box<Unfinished>, batch: &Batch) {
        let pending = client.pending_commands();
        unfinished.goes_on_below = if batch.is_long() { u32::MAX } else { pending.max(2) };
        client.awaits_room.store(true, Ordering::Release);
        self.0 = Some(unfinished);
    }

    /// Goes on with it.
    pub fn go_on(&mut self, caller: &mut Caller, server: &Server, batch: &mut Batch) {
        let (Some(mut unfinished), Some(client)) = (self.0.take(), caller.client.clone()) else { return };
        let Unfinished { id, rest, .. } = &mut *unfinished;
        let Some(result) = rest(Asker { server, caller, id: id.as_deref(), batch }) else {
            return self.wait(&client, unfinished, batch);
        };
        // It may have been a login.
        caller.refresh();
        match result {
            Ok(outcome) => self.settle(&client, id.as_deref(), outcome, server, batch),
            Err(refusal) => server.refuse(&client, id.as_deref(), &refusal, batch),
        }
    }
}
