//! Link arbitration: a sans-I/O state machine that selects one active link (TCP connection) per
//! pair of servers.
//!
//! Either server may dial, but **the one with the lower run ID decides** which link is used. A run
//! ID is a UUID that is unique to each start of a server.
//!
//! The deciding server dials immediately. It *adopts* a link by sending an `Adopt` frame right
//! after the handshake.
//!
//! The other server activates a link only when it receives that frame, and then closes any other
//! links. It dials in only two cases. If it still has no link after [`FALLBACK_DIAL_DELAY`], it
//! dials in case a firewall blocks connections in the other direction. If it loses a link, it dials
//! after [`REDIAL_DELAY`] to check whether the peer's process is still alive.
//!
//! The caller must:
//!
//! - complete each [`ArbiterAction::Dial`] with `on_handshake` or `on_dial_failed` within a few
//!   seconds;
//! - call `on_link_lost` when a link breaks or misses heartbeats, but not after
//!   [`ArbiterAction::Close`];
//! - call `add_peer` for an unknown peer before `on_handshake`.

use super::handshake::RejectCode;
use crate::Member;
use hubbub_shared::RunId;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long the server with the higher ID waits to be dialed before it dials. Allows for several
/// intercontinental round trips.
pub const FALLBACK_DIAL_DELAY: Duration = Duration::from_secs(3);
/// How long the server with the higher ID waits before redialing after a lost link. The delay lets
/// the deciding server redial first.
pub const REDIAL_DELAY: Duration = Duration::from_millis(500);
/// If an inbound link arrives within this time of an adoption, both servers are assumed to have
/// dialed simultaneously, and the new link is closed.
///
/// A later inbound link means that the peer has no working link, so it replaces the active one. The
/// window must therefore be shorter than [`FALLBACK_DIAL_DELAY`].
pub const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(2);
/// How long a link may wait for the `Adopt` frame, which normally takes one round trip.
pub const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The age at which a link counts as stable. Losing a stable link resets the backoff.
pub const STABLE_LINK_AGE: Duration = Duration::from_secs(10);
/// The backoff after the first failure. It doubles with each further failure.
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum backoff. It is also the retry interval after a rejection that only an operator can
/// resolve, such as a duplicate name.
pub const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum number of links to one peer that may await adoption. Beyond that, the oldest is
/// closed.
pub const MAX_PENDING_LINKS: usize = 4;

/// The reason that a dial failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DialError {
    /// No process listens at the address (`ECONNREFUSED`).
    ConnectionRefused,
    /// The peer authenticated but rejected the link.
    Rejected(RejectCode, String),
    /// Any other failure, such as a missing route, a timeout or a failed handshake.
    Unreachable,
}

/// The reason that the arbiter closes a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkCloseReason {
    /// The peer is not a member.
    NotMember,
    /// Another link is already active.
    Redundant,
    /// A newer link replaced this one.
    Replaced,
    /// The peer did not adopt the link in time.
    NotAdopted,
    /// The peer sent an `Adopt` frame although it has the higher run ID.
    UnexpectedAdopt,
}

/// An action for the caller to perform. Actions must be applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArbiterAction {
    /// Connect to a peer and perform the handshake.
    Dial { peer: RunId, addr: SocketAddr },
    /// Send an `Adopt` frame. Always followed by [`ArbiterAction::Activate`].
    Adopt { link: u64 },
    /// Start routing traffic over a link. No other link to the peer is active at this point.
    Activate { link: u64, peer: RunId },
    /// Close a link.
    Close { link: u64, reason: LinkCloseReason },
    /// The active link to a peer was lost. Also emitted before a replacement is activated, because
    /// messages in flight may be lost.
    Lost { peer: RunId },
    /// The peer's process is dead: its address refuses connections or belongs to another process.
    /// Emitted once per outage.
    Dead { peer: RunId },
    /// The peer may be dead. Emitted once per outage.
    Suspect { peer: RunId },
    /// The peer rejects this server for a reason that only an operator can resolve. Emitted again
    /// only if the reason changes.
    Conflict {
        peer: RunId,
        code: RejectCode,
        message: String,
    },
}

/// When to dial a peer next.
#[derive(Debug, Clone, Copy)]
enum NextDial {
    At(Instant),
    /// Dial at `since + backoff`, but not before `earliest`. The next call to `handle_timeout` adds
    /// jitter and converts this to [`NextDial::At`].
    Backoff {
        since: Instant,
        backoff: Duration,
        earliest: Instant,
    },
}

#[derive(Debug)]
struct PeerState {
    addr: SocketAddr,
    /// `false` if the peer was removed during a dial. The entry is then kept until that dial
    /// completes.
    is_member: bool,
    is_dialing: bool,
    /// The active link and when it was activated.
    active: Option<(u64, Instant)>,
    /// The links that await adoption and when they were established, oldest first.
    pending: Vec<(u64, Instant)>,
    /// The earliest time to dial if this server has the higher ID.
    dial_not_before: Instant,
    next_dial: NextDial,
    /// The number of failures since the last stable link.
    failures: u32,
    reported_dead: bool,
    reported_suspect: bool,
    reported_conflict: Option<(RejectCode, String)>,
}

/// Decides when to dial each peer and which link to use.
#[derive(Debug)]
pub struct LinkArbiter {
    me: RunId,
    peers: BTreeMap<RunId, PeerState>,
    /// Maps the ID of each open link to its peer's run ID.
    links: BTreeMap<u64, RunId>,
    actions: VecDeque<ArbiterAction>,
}

impl LinkArbiter {
    /// Creates an arbiter for the server with the run ID `me`.
    pub fn new(me: RunId) -> Self {
        LinkArbiter {
            me,
            peers: BTreeMap::new(),
            links: BTreeMap::new(),
            actions: VecDeque::new(),
        }
    }

    /// Returns `true` if this server, rather than `peer`, decides which link the two use.
    fn is_decider(&self, peer: RunId) -> bool {
        self.me < peer
    }

    /// Starts maintaining a link to `member`, or updates its address.
    pub fn add_peer(&mut self, now: Instant, member: &Member) {
        let id = member.id;
        if id == self.me {
            return;
        }

        let first_dial = if self.is_decider(id) {
            now
        } else {
            now + FALLBACK_DIAL_DELAY
        };
        let new_state = |is_dialing| PeerState {
            addr: member.peer_addr,
            is_member: true,
            is_dialing,
            active: None,
            pending: Vec::new(),
            dial_not_before: now + FALLBACK_DIAL_DELAY,
            next_dial: NextDial::At(first_dial),
            failures: 0,
            reported_dead: false,
            reported_suspect: false,
            reported_conflict: None,
        };
        let peer = self.peers.entry(id).or_insert_with(|| new_state(false));
        if peer.is_member {
            peer.addr = member.peer_addr;
        } else {
            *peer = new_state(peer.is_dialing);
        }
        self.dial_if_due(now, id);
    }

    /// Closes all links to a peer and stops dialing it.
    pub fn remove_peer(&mut self, id: RunId) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.is_member = false;
        let active = peer.active.take();
        let pending = std::mem::take(&mut peer.pending);
        if !peer.is_dialing {
            self.peers.remove(&id);
        }
        if active.is_some() {
            self.actions.push_back(ArbiterAction::Lost { peer: id });
        }
        for (link, _) in active.into_iter().chain(pending) {
            self.close(link, LinkCloseReason::NotMember);
        }
    }

    /// Handles a completed handshake. `link` must be unique within this process.
    pub fn on_handshake(&mut self, now: Instant, link: u64, id: RunId, outbound: bool) {
        if self.links.contains_key(&link) {
            return;
        }
        let is_decider = self.is_decider(id);
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_member) else {
            self.close(link, LinkCloseReason::NotMember);
            if outbound {
                self.peers.remove(&id);
            }
            return;
        };

        peer.is_dialing &= !outbound;
        if is_decider {
            match peer.active {
                // This server dials only while it has no link. If its dial completes and a link is
                // already active, the dial lost a race. An inbound link is redundant only if both
                // servers dialed simultaneously. Otherwise the peer has lost the active link, and
                // the new one replaces it.
                Some((_, since))
                    if outbound
                        || now.saturating_duration_since(since) < SIMULTANEOUS_DIAL_WINDOW =>
                {
                    self.close(link, LinkCloseReason::Redundant);
                }
                _ => {
                    self.links.insert(link, id);
                    self.activate(now, link, id);
                }
            }
        } else {
            peer.pending.push((link, now));
            self.links.insert(link, id);
            if peer.pending.len() > MAX_PENDING_LINKS {
                let (oldest, _) = peer.pending.remove(0);
                self.close(oldest, LinkCloseReason::NotAdopted);
            }
        }
    }

    /// Handles an `Adopt` frame received on `link`.
    pub fn on_adopted(&mut self, now: Instant, link: u64) {
        let Some(&id) = self.links.get(&link) else {
            return;
        };
        if self.is_decider(id) {
            self.on_link_lost(now, link);
            self.close(link, LinkCloseReason::UnexpectedAdopt);
        } else if self
            .peers
            .get(&id)
            .is_some_and(|peer| peer.active.is_none_or(|(active, _)| active != link))
        {
            self.activate(now, link, id);
        }
    }

    /// Activates `link` and closes all other links to the peer.
    fn activate(&mut self, now: Instant, link: u64, id: RunId) {
        let is_decider = self.is_decider(id);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.reported_dead = false;
        peer.reported_suspect = false;
        peer.reported_conflict = None;
        let old = peer.active.replace((link, now));
        if old.is_some() {
            self.actions.push_back(ArbiterAction::Lost { peer: id });
        }
        let others = old.into_iter().chain(std::mem::take(&mut peer.pending));
        for (other, _) in others.filter(|(other, _)| *other != link) {
            self.close(other, LinkCloseReason::Replaced);
        }
        if is_decider {
            self.actions.push_back(ArbiterAction::Adopt { link });
        }
        self.actions
            .push_back(ArbiterAction::Activate { link, peer: id });
    }

    /// Handles a failed [`ArbiterAction::Dial`].
    pub fn on_dial_failed(&mut self, now: Instant, id: RunId, error: DialError) {
        let earliest = self.earliest_dial(now, id);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.is_dialing = false;
        if !peer.is_member {
            self.peers.remove(&id);
            return;
        }

        peer.back_off(now, earliest);
        // If another link came up meanwhile, there is nothing to report.
        if peer.active.is_some() || !peer.pending.is_empty() {
            return;
        }
        match error {
            DialError::ConnectionRefused | DialError::Rejected(RejectCode::WrongRunId, _) => {
                if !std::mem::replace(&mut peer.reported_dead, true) {
                    self.actions.push_back(ArbiterAction::Dead { peer: id });
                }
            }
            DialError::Unreachable | DialError::Rejected(RejectCode::Draining, _) => {
                self.report_suspect(id)
            }
            DialError::Rejected(code, message) => {
                peer.next_dial = NextDial::At(now + MAX_BACKOFF);
                let conflict = Some((code, message.clone()));
                if peer.reported_conflict != conflict {
                    peer.reported_conflict = conflict;
                    self.actions.push_back(ArbiterAction::Conflict {
                        peer: id,
                        code,
                        message,
                    });
                }
            }
        }
    }

    /// Handles a link that broke or was closed by the peer.
    pub fn on_link_lost(&mut self, now: Instant, link: u64) {
        let Some(id) = self.links.remove(&link) else {
            return;
        };
        let delay = if self.is_decider(id) {
            Duration::ZERO
        } else {
            REDIAL_DELAY
        };
        let earliest = self.earliest_dial(now, id);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        match peer.active.take_if(|(active, _)| *active == link) {
            Some((_, since)) => {
                peer.dial_not_before = now + delay;
                if now.saturating_duration_since(since) >= STABLE_LINK_AGE {
                    peer.failures = 0;
                    peer.next_dial = NextDial::At(now + delay);
                } else {
                    peer.back_off(now, now + delay);
                }
                self.actions.push_back(ArbiterAction::Lost { peer: id });
                self.report_suspect(id);
            }
            None => {
                peer.pending.retain(|(pending, _)| *pending != link);
                peer.back_off(now, earliest);
            }
        }
        self.dial_if_due(now, id);
    }

    /// Returns the earliest time at which this server may dial the peer.
    fn earliest_dial(&self, now: Instant, id: RunId) -> Instant {
        match self.peers.get(&id) {
            Some(peer) if !self.is_decider(id) => peer.dial_not_before,
            _ => now,
        }
    }

    fn report_suspect(&mut self, id: RunId) {
        if let Some(peer) = self.peers.get_mut(&id)
            && !std::mem::replace(&mut peer.reported_suspect, true)
        {
            self.actions.push_back(ArbiterAction::Suspect { peer: id });
        }
    }

    /// Returns `true` if there is an active link to the peer.
    pub fn is_linked(&self, id: RunId) -> bool {
        self.peers
            .get(&id)
            .is_some_and(|peer| peer.active.is_some())
    }

    /// Returns when [`LinkArbiter::handle_timeout`] must next be called. The time may be in the
    /// past.
    pub fn deadline(&self) -> Option<Instant> {
        self.peers.values().filter_map(PeerState::deadline).min()
    }

    /// Processes expired timers. `jitter` is a random number between 0 and 1 that desynchronizes
    /// retries.
    pub fn handle_timeout(&mut self, now: Instant, jitter: f64) {
        let due: Vec<RunId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.deadline().is_some_and(|d| d <= now))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let earliest = self.earliest_dial(now, id);
            let Some(peer) = self.peers.get_mut(&id) else {
                continue;
            };
            let expired_count = peer
                .pending
                .iter()
                .take_while(|(_, since)| *since + ADOPTION_TIMEOUT <= now)
                .count();
            let expired: Vec<_> = peer.pending.drain(..expired_count).collect();
            if expired_count > 0 {
                peer.back_off(now, earliest);
            }
            peer.apply_jitter(id, jitter);
            for (link, _) in expired {
                self.close(link, LinkCloseReason::NotAdopted);
            }
            self.dial_if_due(now, id);
        }
    }

    fn dial_if_due(&mut self, now: Instant, id: RunId) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.needs_dial() && matches!(peer.next_dial, NextDial::At(at) if at <= now) {
            peer.is_dialing = true;
            self.actions.push_back(ArbiterAction::Dial {
                peer: id,
                addr: peer.addr,
            });
        }
    }

    /// Returns the next pending action.
    pub fn poll(&mut self) -> Option<ArbiterAction> {
        self.actions.pop_front()
    }

    /// Forgets `link` and asks the driver to close it.
    fn close(&mut self, link: u64, reason: LinkCloseReason) {
        self.links.remove(&link);
        self.actions
            .push_back(ArbiterAction::Close { link, reason });
    }
}

impl PeerState {
    fn needs_dial(&self) -> bool {
        self.is_member && !self.is_dialing && self.active.is_none() && self.pending.is_empty()
    }

    /// Records a failure and schedules the next dial with exponential backoff.
    fn back_off(&mut self, now: Instant, earliest: Instant) {
        let backoff = INITIAL_BACKOFF
            .saturating_mul(1 << self.failures.min(16))
            .min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        self.next_dial = NextDial::Backoff {
            since: now,
            backoff,
            earliest,
        };
    }

    /// Picks a delay between 50% and 100% of the backoff. The peer's ID is mixed in, so that peers
    /// that failed together are redialed at different times.
    fn apply_jitter(&mut self, id: RunId, jitter: f64) {
        if let NextDial::Backoff {
            since,
            backoff,
            earliest,
        } = self.next_dial
        {
            // Maps the ID to a value between 0 and 1. The modulus is an arbitrary prime.
            let offset = (id.as_u128() % 1009) as f64 / 1009.0;
            let fraction = (jitter + offset).rem_euclid(1.0);
            let fraction = if fraction.is_finite() { fraction } else { 0.5 };
            self.next_dial =
                NextDial::At(earliest.max(since + backoff.mul_f64(0.5 + fraction / 2.0)));
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let dial = self.needs_dial().then_some(match self.next_dial {
            NextDial::At(at) => at,
            NextDial::Backoff { since, .. } => since,
        });
        let adoption = self
            .pending
            .first()
            .map(|(_, since)| *since + ADOPTION_TIMEOUT);
        dial.into_iter().chain(adoption).min()
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
