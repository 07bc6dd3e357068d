//! Starts the background work of chat.

use super::direct;
use crate::context::{Result, Server};
use hubbub_net::rt;
use std::sync::Arc;

/// Starts to follow edits and deletions, and to deliver direct messages from peers and mailboxes.
/// Fails with `storage` if the database cannot be read.
pub(crate) async fn start(server: &Arc<Server>) -> Result<()> {
    server.serve_procedure(&direct::DELIVER, direct::deliver_forwarded);
    server.chat.conversations.start().await?;
    let mailboxes = server.chat.mailboxes.clone();
    rt::spawn(mailboxes.run(server.store.clone(), server.writer.clone()));
    Ok(())
}
