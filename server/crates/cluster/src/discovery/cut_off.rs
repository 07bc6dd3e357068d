//! Detects the servers that use the database, but have no link to this one.
//!
//! Their messages reach the history, but no local subscriber. So each sign of life of such a server
//! causes a `gap` notice, after which the subscribers read the history.

use super::db::peers::{PeerRow, RENEW_INTERVAL};
use crate::driver::NodeDriver;
use crate::peers::{local_subscribers, notify_gap};
use hubbub_shared::clock;
use std::collections::BTreeMap;
use std::time::Instant;

/// The registered servers that have no link.
#[derive(Default)]
pub(super) struct CutOffPeers {
    /// Their rows at the previous read of the registry.
    unlinked: Vec<PeerRow>,
    /// The name of each that has renewed its row, and when it last did, by run ID.
    renewals: BTreeMap<String, (String, Instant)>,
}

impl CutOffPeers {
    /// Reports each server that has renewed its row between two reads at which it was unlinked. Unlike
    /// one that has just crashed, it is alive.
    pub(super) async fn update(&mut self, registered: &[PeerRow], driver: &NodeDriver) {
        let is_unlinked = |id: &str| {
            id.parse()
                .is_ok_and(|id| driver.view.peers.get(id).is_none())
        };
        let unlinked = registered.iter().filter(|peer| is_unlinked(&peer.id));
        let previous = std::mem::replace(&mut self.unlinked, unlinked.cloned().collect());
        // A new link causes a notice of its own.
        self.renewals.retain(|id, _| is_unlinked(id));

        let now = clock::now();
        let mut names = Vec::new();
        for peer in &self.unlinked {
            let has_renewed = previous
                .iter()
                .any(|old| old.id == peer.id && old.renewed_at != peer.renewed_at);
            if has_renewed {
                log::warn!(
                    server = peer.name.as_str(), addr = peer.address.as_str();
                    "another server uses this database but is not linked; set the same --cluster on \
                     both, and a --peer-listen address that is reachable over UDP and TCP"
                );
                (self.renewals).insert(peer.id.clone(), (peer.name.clone(), now));
                names.push(peer.name.clone());
            }
        }

        // A server that has stopped may have accepted messages after its last renewal.
        let max_age = RENEW_INTERVAL * 3 / 2;
        let stopped = (self.renewals).extract_if(.., |_, (_, at)| now > *at + max_age);
        names.extend(stopped.map(|(_, (name, _))| name));

        let broker = &driver.broker;
        for name in names {
            let mut turn = driver.writer.turn();
            let reason = "the server was unreachable";
            notify_gap(broker, &name, reason, local_subscribers(broker), &mut turn);
            turn.finish().await;
        }
    }
}
