//! Saves the acknowledged messages of peers that have been declared dead.
//!
//! Reads recover a journal as soon as its server stops responding. This task does it without a read,
//! so that the messages are indexed, expire, and appear in the database's `history` view.

use crate::context::{Result, Server};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::messages::unclean_stop;
use std::sync::Arc;

/// Never returns.
pub(crate) async fn recover_lost_members(server: Arc<Server>) {
    loop {
        let (origin, is_alive) = server.cluster.next_liveness_change().await;
        while recover(&server, origin.clone(), is_alive).await.is_err() {
            rt::tick(POLL_INTERVAL).await;
        }
    }
}

async fn recover(server: &Server, origin: String, is_alive: bool) -> Result<()> {
    let store = &server.store;
    if is_alive {
        let forget =
            store.transact_without_fsync(move |sql| unclean_stop::forget_lost(sql, &origin));
        return forget.await;
    }

    let history = &server.broker.channels.history;
    let now = history.next_id(clock::timestamp(), 1).hlc;
    let record =
        store.transact_without_fsync(move |sql| unclean_stop::record_lost(sql, &origin, now));
    record.await?;
    store
        .recover_journals(&server.cluster.peers.origins())
        .await
}
