//! Delays a client's acknowledgements until what they promise is committed.

use crate::operations::PendingCommand;
use hubbub_hub::Client;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// Holds back a client's acknowledgements until it is dropped.
pub struct Hold {
    client: Arc<Client>,
    _pending: PendingCommand,
}

impl Hold {
    /// Starts to hold them back.
    pub fn new(client: &Arc<Client>) -> Hold {
        Hold { client: client.clone(), _pending: PendingCommand::new(client) }
    }

    /// Returns the client.
    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Turns the waiting acknowledgements of messages into refusals.
    pub fn fail(&self) {
        self.client.was_refused.store(true, Ordering::Release);
    }
}
