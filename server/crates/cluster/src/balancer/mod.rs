//! Load balancing between the servers of a cluster.
//!
//! The balancer redirects new clients, and the existing clients of a draining server. Other clients
//! are never moved, so load evens out only as clients connect and disconnect. The balancer performs
//! no I/O: its inputs are the gossiped load reports and its own recent decisions.
//!
//! A server knows its own load exactly, but its peers' reports are stale. When clients arrive
//! faster than reports do, every server overestimates its share and redirects some clients
//! needlessly. No client is redirected more than once.

use super::membership::member::Load;
use hubbub_shared::RunId;
use std::collections::HashMap;
use std::net::SocketAddr;

/// The maximum number of addresses in a redirect: the best server and two fallbacks.
pub(crate) const MAX_TARGETS: usize = 3;

/// How far a server must exceed its fair share before it redirects clients, in thousandths of the
/// mean client count.
///
/// A smaller margin would react to differences that stale reports cannot resolve; a larger one
/// would tolerate a noticeable imbalance.
const MARGIN_PER_MILLE: f64 = 200.0;
/// The minimum margin, in clients. Spreading only a handful of clients has no benefit.
const MIN_MARGIN: f64 = 8.0;
/// The score penalty for one saturated core, as a fraction of the mean client count.
///
/// With this weight, CPU usage alone causes redirects only if two servers differ by at least 40% of
/// a core. Servers under equal load differ by less than that.
const CPU_WEIGHT: f64 = 0.5;
/// The score penalty for full client outboxes, as a fraction of the mean client count.
///
/// Lower than [`CPU_WEIGHT`], because a backlog is often due to a slow consumer that would be as
/// slow on any server.
const QUEUE_WEIGHT: f64 = 0.25;
/// The queued bytes at which [`QUEUE_WEIGHT`] applies in full: eight outboxes at the default limit
/// of 8 MiB.
const FULL_QUEUE_BYTES: f64 = (64 << 20) as f64;

/// A peer's client address and latest load report.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PeerLoad {
    /// The run ID.
    pub id: RunId,
    /// The address that clients connect to.
    pub addr: SocketAddr,
    pub load: Load,
}

/// Chooses the server for a client, accounting for redirects that load reports do not reflect yet.
#[derive(Debug)]
pub(crate) struct Balancer {
    own_id: RunId,
    /// Whether new clients are being redirected. Redirecting starts when this server's score
    /// exceeds its fair share by the margin. It stops when the excess falls below half the margin.
    /// The gap between the two thresholds prevents flapping.
    is_redirecting: bool,
    redirects: HashMap<RunId, RedirectCount>,
}

/// The number of clients redirected to a server since its load report `report_seq`.
#[derive(Debug, Clone, Copy, Default)]
struct RedirectCount {
    report_seq: u32,
    clients: u32,
}

/// A server that can accept a client.
#[derive(Debug, Clone, Copy)]
struct EligibleServer {
    peer: PeerLoad,
    score: f64,
}

impl Balancer {
    /// Creates a balancer for the server with the run ID `own_id`.
    pub(crate) fn new(own_id: RunId) -> Self {
        Balancer {
            own_id,
            is_redirecting: false,
            redirects: HashMap::new(),
        }
    }

    /// Chooses the server for one new client that supports redirects, and records the decision.
    /// Returns the addresses to redirect it to, best first, or `None` to serve it here.
    ///
    /// `own` is this server's current load, which may or may not include the new client. `peers`
    /// are the other live servers.
    pub(crate) fn place(&mut self, own: &Load, peers: &[PeerLoad]) -> Option<Vec<String>> {
        self.prune_redirects(peers);
        let scores = self.score_servers(own, peers);
        let mut targets = scores.candidates;
        // If the client would be rejected here, any other server is better.
        if !own.draining && !is_full(own, own.clients) {
            self.is_redirecting = if self.is_redirecting {
                scores.own_score >= scores.fair_share + scores.margin / 2.0
            } else {
                scores.own_score > scores.fair_share + scores.margin
            };
            if !self.is_redirecting {
                return None;
            }
            // Keep only the targets whose score, with this client added, is at most the mean and at
            // most this server's score.
            let max_score = scores.mean.max(1.0).min(scores.own_score);
            targets.retain(|target| target.score + 1.0 <= max_score);
        }
        Some(self.choose(targets)).filter(|addrs| !addrs.is_empty())
    }

    /// Returns the redirect targets for one client of a draining server, least loaded first.
    ///
    /// Servers that have not reported their load come last. Each call adds one to the estimated
    /// client count of the first target, so repeated calls fill the emptiest server and then rotate
    /// among equally loaded ones.
    pub(crate) fn drain_targets(&mut self, peers: &[PeerLoad]) -> Vec<String> {
        self.prune_redirects(peers);
        let draining = Load {
            draining: true,
            ..Load::default()
        };
        let scores = self.score_servers(&draining, peers);
        let mut targets = self.choose(scores.candidates);
        // Fall back to servers without a report. They are new and probably have capacity.
        let unreported = peers
            .iter()
            .filter(|peer| is_unreported(&peer.load) && is_reachable(peer));
        targets.extend(unreported.map(|peer| peer.addr.to_string()));
        targets.truncate(MAX_TARGETS);
        targets
    }

    /// Returns the addresses of the best candidates, and records a redirect to the first.
    fn choose(&mut self, mut candidates: Vec<EligibleServer>) -> Vec<String> {
        // Break ties differently on each server, so that they do not all choose the same target.
        // The second sort is stable.
        let own = self.own_id.as_u128();
        candidates.sort_by_key(|candidate| candidate.peer.id.as_u128() ^ own);
        candidates.sort_by(|a, b| a.score.total_cmp(&b.score));
        if let Some(EligibleServer { peer: best, .. }) = candidates.first() {
            let redirects = self.redirects.entry(best.id).or_default();
            if redirects.report_seq != best.load.seq {
                redirects.report_seq = best.load.seq;
                redirects.clients = 0;
            }
            redirects.clients = redirects.clients.saturating_add(1);
        }
        candidates
            .iter()
            .take(MAX_TARGETS)
            .map(|candidate| candidate.peer.addr.to_string())
            .collect()
    }

    /// Scores this server and all eligible peers. A score is the client count plus a penalty for
    /// CPU usage and queued bytes.
    fn score_servers(&self, own: &Load, peers: &[PeerLoad]) -> Scores {
        let eligible: Vec<(&PeerLoad, u32)> = peers
            .iter()
            .map(|peer| (peer, self.estimated_clients(peer)))
            .filter(|(peer, clients)| is_target(peer, *clients))
            .collect();

        // A draining server does not count toward the fair share.
        let own_weight = u32::from(!own.draining);
        let servers = f64::from(own_weight) + eligible.len() as f64;
        let clients: f64 = eligible
            .iter()
            .map(|(_, clients)| f64::from(*clients))
            .sum();
        let mean_clients = (clients + f64::from(own.clients * own_weight)) / servers.max(1.0);

        let score = |load: &Load, clients: u32| {
            f64::from(clients) + mean_clients * utilization_penalty(load)
        };
        let candidates: Vec<EligibleServer> = eligible
            .into_iter()
            .map(|(peer, clients)| EligibleServer {
                peer: *peer,
                score: score(&peer.load, clients),
            })
            .collect();

        let own_score = score(own, own.clients);
        let total_score: f64 = candidates.iter().map(|candidate| candidate.score).sum();
        let mean = (total_score + own_score * f64::from(own_weight)) / servers.max(1.0);
        let margin = (mean_clients * MARGIN_PER_MILLE / 1000.0).max(MIN_MARGIN);
        let lowest = candidates
            .iter()
            .map(|candidate| candidate.score)
            .fold(f64::INFINITY, f64::min);
        Scores {
            own_score,
            mean,
            fair_share: mean.min(lowest + margin),
            margin,
            candidates,
        }
    }

    /// Returns a peer's reported client count plus the clients redirected to it since that report.
    fn estimated_clients(&self, peer: &PeerLoad) -> u32 {
        let redirects = self
            .redirects
            .get(&peer.id)
            .filter(|redirects| redirects.report_seq == peer.load.seq);
        peer.load
            .clients
            .saturating_add(redirects.map_or(0, |redirects| redirects.clients))
    }

    /// Drops the redirect counts of departed servers once there are more entries than peers.
    fn prune_redirects(&mut self, peers: &[PeerLoad]) {
        if self.redirects.len() > peers.len() {
            self.redirects
                .retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        }
    }
}

/// The scores of this server and of the peers that can accept a client.
struct Scores {
    own_score: f64,
    mean: f64,
    /// The mean score, capped at the lowest score plus the margin. Without the cap, one empty
    /// server among many equally loaded ones would barely lower the mean, so no clients would be
    /// redirected to it.
    fair_share: f64,
    margin: f64,
    candidates: Vec<EligibleServer>,
}

/// Returns the score penalty for CPU usage and queued bytes, as a fraction of the mean client count
/// (0 to 0.75).
fn utilization_penalty(load: &Load) -> f64 {
    // CPU usage is capped at one core, because one saturated thread already overloads the server.
    let cpu = f64::from(load.cpu.min(1000)) / 1000.0;
    let queues = (load.queued as f64 / FULL_QUEUE_BYTES).min(1.0);
    CPU_WEIGHT * cpu + QUEUE_WEIGHT * queues
}

fn is_full(load: &Load, clients: u32) -> bool {
    clients >= load.max_clients
}

/// Returns `true` if `load` is the placeholder for a server that has not reported yet.
fn is_unreported(load: &Load) -> bool {
    load.seq == 0 && load.max_clients == 0 && !load.draining
}

/// Returns `true` if clients may be redirected to `peer`. A server without a report counts as
/// full.
fn is_target(peer: &PeerLoad, clients: u32) -> bool {
    is_reachable(peer) && !peer.load.draining && !is_full(&peer.load, clients)
}

fn is_reachable(peer: &PeerLoad) -> bool {
    !peer.addr.ip().is_unspecified() && peer.addr.port() != 0
}

#[cfg(test)]
mod tests;
