//! Load balancing: decides whether a new client stays here or is redirected, and where the clients of a
//! stopping server go. The `hello` command and the drain call it. Pure: it sees only the loads that servers
//! report and remembers only its own recent decisions. It never moves a connected client; the load evens out
//! as clients come and go.
//!
//! A server knows its own load exactly, but the others' only from their last report. When clients arrive
//! faster than reports, every server thinks that it has more than the others and redirects some clients
//! needlessly, once each. So a server should report early when its client count has changed by more than a
//! few percent.

use super::member::Load;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::net::SocketAddr;
use uuid::Uuid;

/// Addresses given to one redirected client. If the best server is gone, there are two more; after that the
/// client's own knowledge of the cluster is as good.
pub const MAX_TARGETS: usize = 3;

/// A server redirects clients while it is above its fair share by this many per mille. A guess: less would
/// bounce clients for differences that reports a few seconds old cannot show; more would leave one server
/// with a quarter more work than the others.
const MARGIN_PER_MILLE: f64 = 200.0;
/// The margin is at least this many clients. A guess: below it, one person's few terminals would be spread
/// over the cluster for no benefit.
const MIN_MARGIN: f64 = 8.0;
/// How much a fully busy core weighs, as a share of the mean number of clients. At one half, two servers
/// differ by more than the margin when one uses 40 % of a core more than the other. Processes that do the
/// same work differ by less from second to second.
const CPU_WEIGHT: f64 = 0.5;
/// How much full queues weigh: half as much as the core. Queued bytes are often the fault of a slow receiver,
/// which would be as slow elsewhere, but they take memory, and new clients wait behind them.
const QUEUE_WEIGHT: f64 = 0.25;
/// Queued bytes that count as full queues: eight clients about to be closed as slow consumers, each with the
/// default 8 MiB.
const FULL_QUEUE_BYTES: f64 = (64 << 20) as f64;

/// Another server, as of its last report.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PeerLoad {
    /// Its run id.
    pub id: Uuid,
    /// Where clients reach it.
    pub addr: SocketAddr,
    /// Its last report.
    pub load: Load,
}

/// What to do with a new client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// Keep it here.
    Local,
    /// Redirect it to one of these addresses, best first.
    Redirect(Vec<String>),
}

/// This server's recent decisions.
#[derive(Debug)]
pub struct Balancer {
    own_id: Uuid,
    /// Whether clients are being redirected. That starts above the fair share plus the margin and stops below
    /// the fair share plus half the margin, so that it does not flap.
    is_redirecting: bool,
    redirects: HashMap<Uuid, RedirectCount>,
}

/// Clients redirected to a server since its report number `at`.
#[derive(Debug, Clone, Copy)]
struct RedirectCount {
    report_seq: u32,
    clients: u32,
}

/// A server that could take a client.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: Uuid,
    addr: SocketAddr,
    report_seq: u32,
    score: f64,
}

impl Balancer {
    /// Starts with no decisions. `own_id` is this server's run id.
    pub fn new(own_id: Uuid) -> Self {
        Balancer { own_id, is_redirecting: false, redirects: HashMap::new() }
    }

    /// Decides for one new client that can follow a redirect, and remembers the decision. `own` is this
    /// server's current load, with or without the new client. `others` are the servers believed to be alive.
    pub fn place(&mut self, own: &Load, peers: &[PeerLoad]) -> Placement {
        self.prune_redirects(peers);
        let scores = self.score_servers(own, peers);
        let targets = if own.draining || is_full(own, own.clients) {
            // A client that stayed would be refused, so any other server is better.
            scores.candidates
        } else {
            self.is_redirecting = match self.is_redirecting {
                true => scores.own_score >= scores.fair_share + scores.margin / 2.0,
                false => scores.own_score > scores.fair_share + scores.margin,
            };
            match self.is_redirecting {
                // With one more client, the target must still be below the mean and below this server.
                true => {
                    let most = scores.mean.max(1.0).min(scores.own_score);
                    scores.candidates.into_iter().filter(|c| c.score + 1.0 <= most).collect()
                }
                false => Vec::new(),
            }
        };
        match self.choose(targets) {
            targets if targets.is_empty() => Placement::Local,
            targets => Placement::Redirect(targets),
        }
    }

    /// Where one client of a stopping server should go, least loaded first. If no server is known to have
    /// room, names servers that have not reported yet; the list is empty if there are none of those either.
    /// Call it for each client: it counts the client towards the first server named, so equal servers take
    /// turns, and one with few clients comes first until it has caught up.
    pub fn drain_targets(&mut self, peers: &[PeerLoad]) -> Vec<String> {
        self.prune_redirects(peers);
        let draining = Load { draining: true, ..Load::default() };
        let scores = self.score_servers(&draining, peers);
        let mut targets = self.choose(scores.candidates);
        // A server that has just started or has just been discovered has not reported yet. It more likely has room than
        // not, and this server is stopping anyway.
        let unreported = peers.iter().filter(|candidate| is_unreported(&candidate.load) && is_reachable(candidate));
        targets.extend(unreported.map(|candidate| candidate.addr.to_string()));
        targets.truncate(MAX_TARGETS);
        targets
    }

    /// Picks the best candidates and counts the client towards the first.
    fn choose(&mut self, mut candidates: Vec<Candidate>) -> Vec<String> {
        // Each server breaks ties in its own order, so they do not all choose the same target.
        let own = self.own_id.as_u128();
        candidates.sort_by(|a, b| {
            let by_score = a.score.partial_cmp(&b.score).unwrap_or(Ordering::Equal);
            by_score.then_with(|| (a.id.as_u128() ^ own).cmp(&(b.id.as_u128() ^ own)))
        });
        if let Some(best) = candidates.first() {
            let redirects = self.redirects.entry(best.id).or_insert(RedirectCount { report_seq: best.report_seq, clients: 0 });
            if redirects.report_seq != best.report_seq {
                *redirects = RedirectCount { report_seq: best.report_seq, clients: 0 };
            }
            redirects.clients = redirects.clients.saturating_add(1);
        }
        candidates.iter().take(MAX_TARGETS).map(|candidate| candidate.addr.to_string()).collect()
    }

    /// Scores every server. A score is in clients: the connected ones, plus as many as the server's work is
    /// worth.
    fn score_servers(&self, own: &Load, peers: &[PeerLoad]) -> Scores {
        let eligible: Vec<(&PeerLoad, u32)> = peers
            .iter()
            .map(|candidate| (candidate, self.estimated_clients(candidate)))
            .filter(|(candidate, clients)| is_target(candidate, *clients))
            .collect();
        // A server that accepts no clients does not count towards the fair share.
        let own_counts = u32::from(!own.draining);
        let servers = f64::from(own_counts) + eligible.len() as f64;
        let clients: f64 = eligible.iter().map(|(_, clients)| f64::from(*clients)).sum();
        let mean_clients = (clients + f64::from(own.clients * own_counts)) / servers.max(1.0);
        let score = |load: &Load, clients: u32| f64::from(clients) + mean_clients * utilization_penalty(load);
        let candidates: Vec<Candidate> = eligible
            .into_iter()
            .map(|(PeerLoad { id, addr, load }, clients)| Candidate {
                id: *id,
                addr: *addr,
                report_seq: load.seq,
                score: score(load, clients),
            })
            .collect();
        let own_score = score(own, own.clients);
        let total_score: f64 = candidates.iter().map(|candidate| candidate.score).sum();
        let mean = (total_score + own_score * f64::from(own_counts)) / servers.max(1.0);
        let margin = (mean_clients * MARGIN_PER_MILLE / 1000.0).max(MIN_MARGIN);
        let lowest = candidates.iter().map(|candidate| candidate.score).fold(f64::INFINITY, f64::min);
        Scores { own_score, mean, fair_share: mean.min(lowest + margin), margin, candidates }
    }

    /// Clients that a server should have by now: those in its report plus those redirected there since.
    fn estimated_clients(&self, candidate: &PeerLoad) -> u32 {
        let redirects = self.redirects.get(&candidate.id).filter(|redirects| redirects.report_seq == candidate.load.seq);
        candidate.load.clients.saturating_add(redirects.map_or(0, |redirects| redirects.clients))
    }

    /// Bounds the memory of redirects to one more entry than there are servers.
    fn prune_redirects(&mut self, peers: &[PeerLoad]) {
        if self.redirects.len() > peers.len() {
            self.redirects.retain(|id, _| peers.iter().any(|candidate| candidate.id == *id));
        }
    }
}

/// The servers that could take a client, and their averages.
struct Scores {
    own_score: f64,
    mean: f64,
    /// The fair share: the mean, but at most the margin above the lowest score. Without that cap, a server
    /// that has just started could stay empty beside many that are just above the mean.
    fair_share: f64,
    margin: f64,
    candidates: Vec<Candidate>,
}

/// A server's work as a share of the mean number of clients: 0 to 0.75.
fn utilization_penalty(load: &Load) -> f64 {
    // Capped at one core: one saturated thread is already too much.
    let cpu = f64::from(load.cpu.min(1000)) / 1000.0;
    let queues = (load.queued as f64 / FULL_QUEUE_BYTES).min(1.0);
    CPU_WEIGHT * cpu + QUEUE_WEIGHT * queues
}

fn is_full(load: &Load, clients: u32) -> bool {
    clients >= load.max_clients
}

/// Whether the server has not reported yet.
fn is_unreported(load: &Load) -> bool {
    load.seq == 0 && load.max_clients == 0 && !load.draining
}

/// Whether clients may be redirected there. A server that has not reported yet has no known room.
fn is_target(candidate: &PeerLoad, clients: u32) -> bool {
    is_reachable(candidate) && !candidate.load.draining && !is_full(&candidate.load, clients)
}

fn is_reachable(candidate: &PeerLoad) -> bool {
    !candidate.addr.ip().is_unspecified() && candidate.addr.port() != 0
}

#[cfg(test)]
mod tests;
