//! Looks up idempotency keys on the peers, for a client that retries a publish on another server.

use super::idempotency::scope_keys;
use crate::context::{Caller, Result, Server};
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt};
use hubbub_broker::{Broker, PublishOutcome};
use hubbub_cluster::rpc::Procedure;
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Returns the receipts in a peer's deduplication cache, from one key on.
const RECEIPTS: Procedure<FirstKey, Vec<RemoteReceipt>> = Procedure::new("receipts");

#[derive(Serialize, Deserialize)]
struct FirstKey {
    channel: String,
    /// The common prefix of the keys.
    prefix: String,
    /// The numeric suffix of the first key.
    number: u64,
}

/// The publish receipt for a range of idempotency keys in a peer's deduplication cache.
#[derive(Serialize, Deserialize)]
struct RemoteReceipt {
    /// The numeric suffix of the first key.
    number: u64,
    /// The number of consecutive keys.
    count: usize,
    /// Whether the responding server accepted the messages itself.
    is_own: bool,
    /// Identifies the server process that accepted the messages, as in a message's `origin` field.
    origin: String,
    published: PublishOutcome,
}

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&RECEIPTS, local_receipts);
}

impl Server {
    /// Asks the connected peers for the messages that they have accepted on `channel` under `keys`,
    /// or under keys with the same prefix and a higher number. The caller has a pending command until
    /// their receipts are in the local deduplication cache.
    ///
    /// Call this before publishing a message that a peer may already have accepted. Returns `false`
    /// if there is no peer to ask.
    pub fn fetch_peer_receipts(
        &self,
        caller: &Caller,
        channel: &str,
        keys: &IdempotencyKeys<'_>,
    ) -> bool {
        let peers = self.cluster.peers.all();
        let (Some(client), false) = (&caller.client, peers.is_empty()) else {
            return false;
        };

        let keys = scope_keys(&self.key_scope(caller), keys);
        let first = FirstKey {
            channel: channel.to_owned(),
            prefix: keys.prefix.into_owned(),
            number: keys.number,
        };
        let responses = self
            .rpc
            .gather(&RECEIPTS, &first, peers.into(), self.cluster.peer_timeout);
        let broker = self.broker.clone();
        self.spawn_pending(client, async move {
            let rows = responses.await.results.into_iter().flatten().collect();
            record(&broker, &first, rows);
        });
        true
    }
}

async fn local_receipts(server: Arc<Server>, first: FirstKey) -> Result<Vec<RemoteReceipt>> {
    let broker = &server.broker;
    let entries = broker.dedup.lock().entries_from(
        &first.channel,
        &first.prefix,
        first.number,
        MAX_LIST_ROWS,
    );
    let rows = entries
        .into_iter()
        .map(|(number, count, receipt)| RemoteReceipt {
            number,
            count: count as usize,
            is_own: receipt.origin.is_none(),
            origin: receipt
                .origin
                .as_deref()
                .unwrap_or(&broker.origin)
                .to_owned(),
            published: receipt.published,
        });
    Ok(rows.collect())
}

fn record(broker: &Broker, first: &FirstKey, mut rows: Vec<RemoteReceipt>) {
    // Only the server that has accepted a message knows the number of all its subscribers.
    rows.sort_by_key(|row| !row.is_own);

    let now = clock::now();
    let mut dedup = broker.dedup.lock();
    for row in rows {
        let keys = IdempotencyKeys {
            index: 0,
            count: row.count,
            prefix: first.prefix.as_str().into(),
            number: row.number,
        };
        let receipt = PublishReceipt {
            origin: Some(row.origin.into()),
            published: row.published,
        };
        dedup.record_remote(&first.channel, &keys, &receipt, now);
    }
}
