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
    let member_lost = &server.cluster.member_lost;
    let mut listener = member_lost.listen();
    loop {
        listener.await;
        listener = member_lost.listen();
        while recover(&server).await.is_err() {
            rt::tick(POLL_INTERVAL).await;
        }
    }
}

async fn recover(server: &Server) -> Result<()> {
    let store = &server.store;
    let now = server
        .broker
        .channels
        .history
        .next_id(clock::timestamp(), 1);
    let recorded = store.transact_without_fsync(move |sql| unclean_stop::record(sql, now.hlc));
    recorded.await?;

    let peers = server.cluster.peers.all();
    let linked = Vec::from_iter(peers.iter().map(|peer| peer.origin.clone()));
    store.recover_journals(&linked).await
}
