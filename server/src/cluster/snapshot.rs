//! Everything that a server tells another one over a new link: its subscriptions, services and clients.
//! There may be a million, so they are collected in parts. What changes meanwhile is told as always.
//! [`super::peers`] sends the parts.

use super::frame::Row;
use super::peers::client_row;
use crate::services::Services;
use hubbub_hub::{is_server_local, Client, Hub};
use hubbub_shared::names::Pattern;
use std::ops::Bound;
use std::sync::Arc;

/// Rows of a part. A guess at half a millisecond.
const CHUNK_ROWS: usize = 250;

/// Up to this many patterns are sorted: simulations must be able to repeat a run. More would take long.
const MAX_SORTED: usize = 1_000;

/// What is left to tell.
pub struct Snapshot {
    stage: Stage,
    /// The last heartbeat of the other server. It is acknowledged at the end: only then does that server know the
    /// subscriptions here.
    pub pending_heartbeat: Option<u64>,
}

enum Stage {
    /// Channels after this one.
    Channels(Arc<str>),
    Patterns(std::vec::IntoIter<Pattern>),
    /// Services after this one.
    Services(Arc<str>),
    Clients(std::vec::IntoIter<Arc<Client>>),
}

impl Default for Snapshot {
    fn default() -> Snapshot {
        Snapshot { stage: Stage::Channels("".into()), pending_heartbeat: None }
    }
}

impl Snapshot {
    /// The next part; `None` at the end. A part may be empty.
    pub fn next_chunk(&mut self, hub: &Hub, services: &Services) -> Option<Vec<Row>> {
        let mut rows = Vec::new();
        let next_stage = match &mut self.stage {
            Stage::Channels(last) => {
                let chunk = hub.channels.list_from(Bound::Excluded(&**last), CHUNK_ROWS);
                for channel in &chunk {
                    let interest = channel.interest();
                    if !interest.is_empty() && !is_server_local(&channel.name) {
                        rows.push(Row::Interest(channel.name.to_string(), Some(interest)));
                    }
                }
                match chunk.last() {
                    Some(channel) => Stage::Channels(channel.name.clone()),
                    None => {
                        let mut patterns = hub.channels.matcher.patterns();
                        if patterns.len() <= MAX_SORTED {
                            patterns.sort_unstable();
                        }
                        Stage::Patterns(patterns.into_iter())
                    }
                }
            }
            Stage::Patterns(patterns) => {
                for pattern in patterns.by_ref().take(CHUNK_ROWS) {
                    let interest = hub.channels.interest(&pattern);
                    if !interest.is_empty() && !is_server_local(pattern.as_str()) {
                        rows.push(Row::Interest(pattern.to_string(), Some(interest)));
                    }
                }
                if patterns.len() > 0 {
                    return Some(rows);
                }
                Stage::Services("".into())
            }
            Stage::Services(last) => {
                let chunk = services.offers_after(last, CHUNK_ROWS);
                let next_stage = chunk.last().map(|(name, _)| Stage::Services(name.clone()));
                let offered = chunk.into_iter().filter_map(|(name, offer)| Some((name, offer?)));
                rows.extend(offered.map(|(name, offer)| Row::Service(name.to_string(), Some(offer))));
                next_stage.unwrap_or_else(|| Stage::Clients(hub.clients.all().into_iter()))
            }
            Stage::Clients(clients) => {
                let chunk: Vec<_> = clients.by_ref().take(CHUNK_ROWS).collect();
                if chunk.is_empty() {
                    return None;
                }
                // The end of one that has gone may already have been told.
                let connected = chunk.iter().filter(|client| !client.is_closed());
                rows.extend(connected.map(|client| Row::Client(client.id.to_string(), client_row(client))));
                return Some(rows);
            }
        };
        self.stage = next_stage;
        Some(rows)
    }
}
