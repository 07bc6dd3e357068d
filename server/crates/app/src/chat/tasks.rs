//! Starts the background work of chat.

use crate::context::{Result, Server};
use hubbub_net::rt;
use std::sync::Arc;

/// Starts to follow edits and deletions, to store security notices, and to deliver the direct
/// messages in mailboxes. Fails with `storage` if the database cannot be read.
pub(crate) async fn start(server: &Arc<Server>) -> Result<()> {
    server.chat.conversations.start().await?;
    let mailboxes = server.chat.mailboxes.clone();
    rt::spawn(mailboxes.run(server.store.clone(), server.writer.clone()));
    rt::spawn(super::notices::publish_queued(server.clone()));
    Ok(())
}
