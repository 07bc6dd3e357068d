//! Everything that a server tells another one over a new link: its subscriptions, services and clients.
//! There may be a million, so they are collected in parts. What changes meanwhile is told as always.
//! [`super::peers`] sends the parts.

use super::frame::Row;
use super::peers::row;
use crate::services::Services;
use hubbub_hub::{is_servers_own, Client, Hub};
use hubbub_shared::names::Pattern;
use std::ops::Bound;
use std::sync::Arc;

/// Rows of a part. A guess at half a millisecond.
const PART: usize = 250;

/// Up to this many patterns are sorted: simulations must be able to repeat a run. More would take long.
const MAX_SORTED: usize = 1_000;

/// What is left to tell.
pub struct Snapshot {
    stage: Stage,
    /// The last heartbeat of the other server. It is acknowledged at the end: only then does that server know the
    /// subscriptions here.
    pub heartbeat: Option<u64>,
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
        Snapshot { stage: Stage::Channels("".into()), heartbeat: None }
    }
}

impl Snapshot {
    /// The next part; `None` at the end. A part may be empty.
    pub fn next(&mut self, hub: &Hub, services: &Services) -> Option<Vec<Row>> {
        let mut rows = Vec::new();
        let next = match &mut self.stage {
            Stage::Channels(last) => {
                let part = hub.channels.after(Bound::Excluded(&**last), PART);
                for channel in &part {
                    let share = channel.share();
                    if !share.is_empty() && !is_servers_own(&channel.name) {
                        rows.push(Row::Interest(channel.name.to_string(), Some(share)));
                    }
                }
                match part.last() {
                    Some(channel) => Stage::Channels(channel.name.clone()),
                    None => {
                        let mut patterns = hub.channels.matcher.all();
                        if patterns.len() <= MAX_SORTED {
                            patterns.sort_unstable();
                        }
                        Stage::Patterns(patterns.into_iter())
                    }
                }
            }
            Stage::Patterns(patterns) => {
                for pattern in patterns.by_ref().take(PART) {
                    let share = hub.channels.share(&pattern);
                    if !share.is_empty() && !is_servers_own(pattern.as_str()) {
                        rows.push(Row::Interest(pattern.to_string(), Some(share)));
                    }
                }
                if patterns.len() > 0 {
                    return Some(rows);
                }
                Stage::Services("".into())
            }
            Stage::Services(last) => {
                let part = services.offers_after(last, PART);
                let next = part.last().map(|(name, _)| Stage::Services(name.clone()));
                let offered = part.into_iter().filter_map(|(name, offer)| Some((name, offer?)));
                rows.extend(offered.map(|(name, offer)| Row::Service(name.to_string(), Some(offer))));
                next.unwrap_or_else(|| Stage::Clients(hub.clients.all().into_iter()))
            }
            Stage::Clients(clients) => {
                let part: Vec<_> = clients.by_ref().take(PART).collect();
                if part.is_empty() {
                    return None;
                }
                // The end of one that has gone may already have been told.
                let there = part.iter().filter(|client| !client.is_gone());
                rows.extend(there.map(|client| Row::Client(client.id.to_string(), row(client))));
                return Some(rows);
            }
        };
        self.stage = next;
        Some(rows)
    }
}
