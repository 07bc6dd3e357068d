//! Completes the deduplication cache from the peers and the database, for clients that retry a publish
//! on another server or after a crash.

use super::claims::{Claim, Ticket};
use super::idempotency::scope_keys;
use super::retries;
use crate::context::{Caller, Result, Server};
use hubbub_broker::dedup::{IdempotencyKeys, PublishReceipt, PublishedKeys};
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Broker, PublishOutcome};
use hubbub_cluster::rpc::{Procedure, Responses};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_store::messages::keys;
use hubbub_store::{ALL_CHANNELS, Pending, READ_TIMEOUT, journal};
use serde::{Deserialize, Serialize};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The most ranges of keys that one lookup reads from the database. It exceeds the number of lines
/// that the client library can have to resend.
const MAX_STORED_RANGES: usize = 20_000;
/// If the database takes longer than this, a lookup gives up its claim, and asks the peers again
/// afterwards. The client may have retried on one of them, which must not wait for this database.
const MAX_CLAIM_TIME: Duration = Duration::from_millis(100);
/// For this long after a suspension, a lookup is repeated until all sources have responded. The
/// connections to them may have been closed meanwhile, and take under a second to replace.
const RECONNECT_TIME: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the receipts in a peer's deduplication cache, from one key on.
const RECEIPTS: Procedure<(FirstKey, Ticket), Vec<RemoteReceipt>> = Procedure::new("receipts");

#[derive(Clone, Serialize, Deserialize)]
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
    server.serve_procedure(&retries::REFUSED, |server, (sender, latest)| async move {
        server.retries.record_refusal(sender, latest);
        Ok(())
    });
    server.serve_procedure(&retries::SETTLED, |server, (sender, id)| async move {
        server.retries.forget_until(sender, id);
        Ok(())
    });
}

impl Server {
    /// Starts looking up the messages that were published on `channel` under `keys`, or under keys
    /// with the same prefix and a higher number. The caller has a pending command until their receipts
    /// are in the deduplication cache.
    ///
    /// Call this before publishing a message that may be a retry. Returns `false` if there is nothing
    /// to wait for.
    pub fn fetch_receipts(
        self: &Arc<Self>,
        caller: &Caller,
        channel: &str,
        keys: &IdempotencyKeys<'_>,
    ) -> bool {
        let has_sources = !self.store.is_in_memory || self.cluster.peers.has_links();
        let (Some(client), true) = (&caller.client, has_sources) else {
            return false;
        };

        let keys = scope_keys(&self.key_scope(caller), keys).to_owned();
        let channel = channel.to_owned();
        let server = self.clone();
        self.spawn_pending(client, async move {
            (server.look_up_keys(&channel, &keys.prefix, keys.number)).await;
        });
        true
    }

    /// Caches the receipts of a channel's keys with this scoped prefix, from `number` on. Skips the
    /// sources that do not respond in time, because live delivery must go on without them. No peer
    /// finds the keys new while the returned claim is held.
    pub(super) async fn look_up_keys(&self, channel: &str, prefix: &str, number: u64) -> Claim {
        let first = FirstKey {
            channel: channel.to_owned(),
            prefix: prefix.to_owned(),
            number,
        };
        loop {
            let started = clock::now();
            let (claim, is_complete) = self.query_sources(&first).await;
            self.writer.input_gate.wait().await;
            // While this server was suspended, the client may have retried on another.
            let is_doubtful = self.claims.resumed_at().is_some_and(|at| {
                started < at || !is_complete && clock::since(at) < RECONNECT_TIME
            });
            if !is_doubtful {
                return claim;
            }
            drop(claim);
            rt::sleep(RECONNECT_INTERVAL).await;
        }
    }

    /// Does one lookup for [`Server::look_up_keys`]. Also returns whether all sources have responded.
    async fn query_sources(&self, first: &FirstKey) -> (Claim, bool) {
        let (claim, responses) = self.ask_peers(first).await;
        let has_all_peers = responses.missing.is_empty();
        if self.store.is_in_memory {
            return (claim, has_all_peers);
        }

        let started = clock::now();
        let timeout = if self.store.is_down() {
            self.cluster.peer_timeout
        } else {
            READ_TIMEOUT
        };
        let mut read = pin!(async {
            let read = self.read_keys(first.clone(), responses.origins);
            let Some(Ok(ranges)) = rt::timeout_at(started + timeout, read).await else {
                return false;
            };
            self.cache_keys(ranges).await;
            true
        });
        if let Some(is_read) = rt::timeout_at(started + MAX_CLAIM_TIME, &mut read).await {
            return (claim, is_read && has_all_peers);
        }
        drop(claim);
        let is_read = read.await;
        let (claim, responses) = self.ask_peers(first).await;
        (claim, is_read && responses.missing.is_empty())
    }

    /// Claims the keys, and caches the peers' receipts. The responses say which peers have sent any.
    async fn ask_peers(&self, first: &FirstKey) -> (Claim, Responses<Vec<RemoteReceipt>>) {
        let claim = (self.claims).claim(&first.channel, &first.prefix, &self.broker.origin);
        let request = (first.clone(), claim.ticket().clone());
        let peers = self.cluster.all_targets();
        let timeout = self.cluster.peer_timeout;
        let mut responses = self.rpc.gather(&RECEIPTS, &request, peers, timeout).await;
        let rows = responses.results.drain(..).flatten().collect();
        record(&self.broker, first, rows);
        (claim, responses)
    }

    /// Reads keys from their table, and from the journals of the servers that are not `reachable`.
    /// This needs no commit, so it also works on a full disk.
    fn read_keys(&self, first: FirstKey, reachable: Vec<Arc<str>>) -> Pending<Vec<PublishedKeys>> {
        let store = self.store.clone();
        self.store.query(Tenant::default().id, move |sql| {
            let FirstKey {
                channel,
                prefix,
                number,
            } = &first;
            // The journals come first, so that a concurrent recovery cannot hide a key from both.
            let mut ranges = Vec::new();
            for span in journal::spans(sql)? {
                if store.is_orphaned(&span, &reachable) {
                    ranges.extend(journal::find_keys(sql, span, channel, prefix)?);
                }
            }
            ranges.extend(keys::starting_at(
                sql,
                channel,
                prefix,
                *number,
                MAX_STORED_RANGES,
            )?);
            Ok(ranges)
        })
    }

    /// Caches the stored idempotency keys of all channels. Fails with `storage`.
    pub(crate) async fn load_keys(&self) -> Result<()> {
        let query = (self.store).query(Tenant::default().id, |sql| keys::recent(sql));
        self.cache_keys(query.await?).await;
        Ok(())
    }

    /// Caches the keys that the other servers have accepted while this one was suspended. Its sockets
    /// may still hold the first attempts of those messages.
    pub(crate) async fn catch_up_with_keys(self: Arc<Self>) {
        self.claims.record_resumption();
        if !self.store.is_in_memory {
            // If the database is down, only the keys that the peers have forwarded are known.
            let everything = vec![ALL_CHANNELS.to_owned()];
            let _ = self.chat.conversations.flush_channels(everything).await;
            let _ = self.load_keys().await;
        }
    }

    async fn cache_keys(&self, ranges: Vec<PublishedKeys>) {
        let mut turn = self.writer.turn();
        for range in ranges {
            let PublishedKeys {
                channel,
                keys,
                receipt,
            } = &range;
            (self.broker.dedup.lock()).record_remote(channel, keys, receipt, turn.now.instant);
            turn.record_command();
            turn.yield_if_needed().await;
        }
    }
}

async fn local_receipts(
    server: Arc<Server>,
    (first, ticket): (FirstKey, Ticket),
) -> Result<Vec<RemoteReceipt>> {
    (server.claims)
        .wait_for_earlier(&first.channel, &first.prefix, &ticket)
        .await;

    let broker = &server.broker;
    let entries = broker.dedup.lock().entries_from(
        &first.channel,
        &first.prefix,
        first.number,
        MAX_LIST_ROWS,
        clock::now(),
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
