//! Snapshots of the tables that this server replicates to its peers: its services, its clients, and
//! its *interest* (the channels and patterns that it has subscribers for).
//!
//! The tables can hold a million rows, so a snapshot is produced in chunks. Changes that occur in
//! the meantime are sent as ordinary updates.

use super::client_row;
use crate::link::frame::RowUpdate;
use hubbub_broker::{Broker, Client, Interest};
use hubbub_services::Services;
use hubbub_shared::names::{Pattern, is_server_local};
use std::ops::Bound;
use std::sync::Arc;

/// The number of entries scanned per chunk, roughly half a millisecond of work.
const CHUNK_ROWS: usize = 250;

/// Patterns are sorted only if there are at most this many. Sorting keeps simulations
/// deterministic, but is too slow for large sets.
const MAX_SORTED: usize = 1_000;

/// The progress of a snapshot that is being sent to one peer.
pub struct Snapshot {
    stage: Stage,
    /// The timestamp of the peer's latest heartbeat, if it has not been acknowledged yet. The peer
    /// treats an acknowledgment as proof that it has received all of this server's subscriptions,
    /// so the acknowledgment is withheld until the snapshot ends.
    pub pending_heartbeat: Option<u64>,
}

enum Stage {
    /// Scanning channels, starting after the given name.
    Channels(Arc<str>),
    Patterns(std::vec::IntoIter<Pattern>),
    /// Scanning services, starting after the given name.
    Services(Arc<str>),
    Clients(std::vec::IntoIter<Arc<Client>>),
}

impl Default for Snapshot {
    fn default() -> Snapshot {
        Snapshot {
            stage: Stage::Channels("".into()),
            pending_heartbeat: None,
        }
    }
}

impl Snapshot {
    /// Returns the next chunk, which may be empty, or `None` once the snapshot is complete.
    pub fn next_chunk(&mut self, broker: &Broker, services: &Services) -> Option<Vec<RowUpdate>> {
        let mut rows = Vec::new();
        let next_stage = match &mut self.stage {
            Stage::Channels(last) => {
                let chunk = broker
                    .channels
                    .list_from(Bound::Excluded(&**last), CHUNK_ROWS);
                for channel in &chunk {
                    rows.extend(interest_row(&channel.name, channel.interest()));
                }
                match chunk.last() {
                    Some(channel) => Stage::Channels(channel.name.clone()),
                    None => {
                        let mut patterns = broker.channels.matcher.patterns();
                        if patterns.len() <= MAX_SORTED {
                            patterns.sort_unstable();
                        }
                        Stage::Patterns(patterns.into_iter())
                    }
                }
            }
            Stage::Patterns(patterns) => {
                for pattern in patterns.by_ref().take(CHUNK_ROWS) {
                    let interest = broker.channels.interest(&pattern);
                    rows.extend(interest_row(pattern.as_str(), interest));
                }
                if patterns.len() > 0 {
                    return Some(rows);
                }
                Stage::Services("".into())
            }
            Stage::Services(last) => {
                let chunk = services.offers_after(last, CHUNK_ROWS);
                let next_stage = chunk.last().map(|(name, _)| Stage::Services(name.clone()));
                for (name, offer) in chunk {
                    if offer.is_some() {
                        rows.push(RowUpdate::Service(name.to_string(), offer));
                    }
                }
                next_stage.unwrap_or_else(|| Stage::Clients(broker.clients.all().into_iter()))
            }
            Stage::Clients(clients) => {
                let chunk: Vec<_> = clients.by_ref().take(CHUNK_ROWS).collect();
                if chunk.is_empty() {
                    return None;
                }
                // Skip closed clients, since their `Closed` row may already have been sent.
                for client in chunk.iter().filter(|client| !client.is_closed()) {
                    rows.push(RowUpdate::Client(client.id.to_string(), client_row(client)));
                }
                return Some(rows);
            }
        };
        self.stage = next_stage;
        Some(rows)
    }
}

/// Returns the row for a channel or pattern, or `None` if peers need not know about it.
fn interest_row(pattern: &str, interest: Interest) -> Option<RowUpdate> {
    if interest.is_empty() || is_server_local(pattern) {
        return None;
    }
    Some(RowUpdate::Interest(pattern.to_owned(), Some(interest)))
}
