//! Decides which links to keep: servers dial each other, and one link per pair carries traffic. Pure:
//! [`super::node`] reports what happened and when, and carries out what [`LinkArbiter::poll`] returns. Owns
//! neither sockets nor members; the membership says which peers to link with ([`LinkArbiter::add_peer`]).
//!
//! Of two servers, **the one with the lower run id decides**. It dials at once and adopts a link as soon as
//! the handshake is done, with the first frame that it sends on the link. The other server uses a link only
//! after it has read that frame, and then closes any others. It also dials, once it has had no link for
//! [`FALLBACK_DIAL_DELAY`], because its network may reach where the other's does not, and [`REDIAL_DELAY`] after losing a
//! link, because a dial shows whether the peer's process is alive.
//!
//! What the caller must do: end each [`Action::Dial`] with `handshaken` or `on_dial_failed` within a few
//! seconds; report a link as `lost` at both ends when the peer misses a few heartbeats; and add an unknown
//! peer to the membership before `handshaken`, so that it is wanted. A link closed by [`Action::Close`] needs
//! no `lost`.

use super::handshake::RejectCode;
use super::Member;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// How long the higher id waits for the lower one's link before it dials itself: several round trips around
/// the world, and less than people are willing to wait.
pub const FALLBACK_DIAL_DELAY: Duration = Duration::from_secs(3);
/// How long the higher id waits after losing a link. A live peer dials at once; if its process is dead, a
/// dial shows it. A few round trips.
pub const REDIAL_DELAY: Duration = Duration::from_millis(500);
/// If the peer dials, a link adopted more recently than this stays: both dialed at the same time. Less than
/// [`FALLBACK_DIAL_DELAY`], after which the peer dials because it has lost the link.
pub const SIMULTANEOUS_DIAL_WINDOW: Duration = Duration::from_secs(2);
/// How long a link may wait for adoption. The frame follows the handshake, so it takes one round trip.
pub const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// After a link that lasted this long, the peer counts as healthy and is dialed again at once.
pub const STABLE_LINK_AGE: Duration = Duration::from_secs(10);
/// The pause after the first failure. It doubles with each further one.
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause, and the pause after a refusal that people have to resolve.
pub const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The most links with one peer that may wait for adoption. A peer opens one at a time, and the next only
/// after losing it; one more closes the oldest.
pub const MAX_PENDING_LINKS: usize = 4;

/// Why a dial failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DialError {
    /// Nothing listens there (ECONNREFUSED).
    ConnectionRefused,
    /// The peer completed the handshake and refused the link.
    Rejected(RejectCode, String),
    /// Anything else: no route, a timeout, a failed handshake.
    Unreachable,
}

/// Why a link is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkCloseReason {
    /// The peer is not a member.
    NotMember,
    /// Another link is already in use.
    Redundant,
    /// A newer link replaced it.
    Replaced,
    /// The peer did not adopt it in time.
    NotAdopted,
    /// The peer adopted a link, but the decision is ours.
    UnexpectedAdopt,
}

/// What the caller has to do, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Connect to a peer and perform the handshake.
    Dial {
        /// Its run id.
        peer: Uuid,
        /// Where it accepts links.
        addr: SocketAddr,
    },
    /// Send the frame that adopts a link. [`Action::Activate`] follows.
    Adopt {
        /// The link.
        link: u64,
    },
    /// Start using a link. No other link with the peer is in use at this point.
    Activate {
        /// The link.
        link: u64,
        /// Its run id.
        peer: Uuid,
    },
    /// Close a link.
    Close {
        /// The link.
        link: u64,
        /// Why.
        reason: LinkCloseReason,
    },
    /// The link in use with a peer was lost. Also precedes the use of a replacement, because messages in
    /// transit on the old link may be lost.
    Lost {
        /// The peer's run id.
        peer: Uuid,
    },
    /// The peer's process is dead: nothing, or another run, answers at its address. Sent once per loss.
    Dead {
        /// The peer's run id.
        peer: Uuid,
    },
    /// The peer may be dead. Sent once per loss.
    Suspect {
        /// The peer's run id.
        peer: Uuid,
    },
    /// The peer refuses us, and people have to resolve it. Sent once, and again if its answer changes.
    Conflict {
        /// The peer's run id.
        peer: Uuid,
        /// The reason.
        code: RejectCode,
        /// The reason, for people.
        message: String,
    },
}

/// When to dial a peer next.
#[derive(Debug, Clone, Copy)]
enum NextDial {
    At(Instant),
    /// After a partly random pause that is still to be drawn, but not before `floor`.
    Backoff {
        since: Instant,
        backoff: Duration,
        earliest: Instant,
    },
}

#[derive(Debug)]
struct PeerState {
    addr: SocketAddr,
    /// False if the entry is kept only until a dial in progress ends.
    is_member: bool,
    is_dialing: bool,
    /// The link in use, and its start.
    active: Option<(u64, Instant)>,
    /// Links that the peer has to adopt, and their start. Oldest first.
    pending: Vec<(u64, Instant)>,
    /// The earliest time at which the higher id dials.
    dial_not_before: Instant,
    next_dial: NextDial,
    /// Failures since the last lasting link.
    failures: u32,
    reported_dead: bool,
    reported_suspect: bool,
    reported_conflict: Option<(RejectCode, String)>,
}

/// The state of all links. See the module's documentation.
#[derive(Debug)]
pub struct LinkArbiter {
    me: Uuid,
    peers: BTreeMap<Uuid, PeerState>,
    /// Open links and their peers.
    links: BTreeMap<u64, Uuid>,
    actions: VecDeque<Action>,
}

impl LinkArbiter {
    /// Starts without links.
    pub fn new(me: Uuid) -> Self {
        LinkArbiter { me, peers: BTreeMap::new(), links: BTreeMap::new(), actions: VecDeque::new() }
    }

    /// Whether we adopt the links with `peer`.
    fn is_decider(&self, peer: Uuid) -> bool {
        self.me < peer
    }

    /// A member joined or changed its address.
    pub fn add_peer(&mut self, now: Instant, member: &Member) {
        let id = member.id;
        if id == self.me {
            return;
        }
        let first_dial = if self.is_decider(id) { now } else { now + FALLBACK_DIAL_DELAY };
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

    /// A member is gone. Closes its links and stops dialing it.
    pub fn remove_peer(&mut self, _now: Instant, id: Uuid) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.is_member = false;
        if let Some((link, _)) = peer.active.take() {
            self.links.remove(&link);
            self.actions.extend([Action::Lost { peer: id }, Action::Close { link, reason: LinkCloseReason::NotMember }]);
        }
        for (link, _) in std::mem::take(&mut peer.pending) {
            self.links.remove(&link);
            self.actions.push_back(Action::Close { link, reason: LinkCloseReason::NotMember });
        }
        if !peer.is_dialing {
            self.peers.remove(&id);
        }
    }

    /// A handshake succeeded. `link` is a number that no other link of this run has.
    pub fn on_handshake(&mut self, now: Instant, link: u64, id: Uuid, outbound: bool) {
        if self.links.contains_key(&link) {
            return;
        }
        let is_decider = self.is_decider(id);
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_member) else {
            self.actions.push_back(Action::Close { link, reason: LinkCloseReason::NotMember });
            if outbound {
                self.peers.remove(&id);
            }
            return;
        };
        peer.is_dialing &= !outbound;
        if is_decider {
            match peer.active {
                // We dial only without a link, so the one in use came later, from a peer that missed our
                // dial. If the peer dialed, it has lost the old link, unless that is so young that the two
                // dials crossed.
                Some((_, since)) if outbound || now.saturating_duration_since(since) < SIMULTANEOUS_DIAL_WINDOW => {
                    self.actions.push_back(Action::Close { link, reason: LinkCloseReason::Redundant });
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
                self.links.remove(&oldest);
                self.actions.push_back(Action::Close { link: oldest, reason: LinkCloseReason::NotAdopted });
            }
        }
    }

    /// The peer adopted a link.
    pub fn on_adopted(&mut self, now: Instant, link: u64) {
        let Some(&id) = self.links.get(&link) else { return };
        if self.is_decider(id) {
            self.on_link_lost(now, link);
            self.actions.push_back(Action::Close { link, reason: LinkCloseReason::UnexpectedAdopt });
        } else if self.peers.get(&id).is_some_and(|peer| peer.active.is_none_or(|(active, _)| active != link)) {
            self.activate(now, link, id);
        }
    }

    /// Uses a link with a peer and closes the others.
    fn activate(&mut self, now: Instant, link: u64, id: Uuid) {
        let is_decider = self.is_decider(id);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let old = peer.active.replace((link, now));
        if old.is_some() {
            self.actions.push_back(Action::Lost { peer: id });
        }
        let others = old.into_iter().chain(std::mem::take(&mut peer.pending));
        for (other, _) in others.filter(|(other, _)| *other != link) {
            self.links.remove(&other);
            self.actions.push_back(Action::Close { link: other, reason: LinkCloseReason::Replaced });
        }
        (peer.reported_dead, peer.reported_suspect, peer.reported_conflict) = (false, false, None);
        if is_decider {
            self.actions.push_back(Action::Adopt { link });
        }
        self.actions.push_back(Action::Activate { link, peer: id });
    }

    /// A dial failed.
    pub fn on_dial_failed(&mut self, now: Instant, id: Uuid, error: DialError) {
        let earliest = self.earliest_dial(now, id);
        let Some(peer) = self.peers.get_mut(&id) else { return };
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
                    self.actions.push_back(Action::Dead { peer: id });
                }
            }
            DialError::Unreachable | DialError::Rejected(RejectCode::Draining, _) => self.report_suspect(id),
            DialError::Rejected(code, message) => {
                peer.next_dial = NextDial::At(now + MAX_BACKOFF);
                let previous = peer.reported_conflict.replace((code, message.clone()));
                if previous.is_none_or(|(old_code, old_message)| old_code != code || old_message != message) {
                    self.actions.push_back(Action::Conflict { peer: id, code, message });
                }
            }
        }
    }

    /// A link broke, or the peer closed it.
    pub fn on_link_lost(&mut self, now: Instant, link: u64) {
        let Some(id) = self.links.remove(&link) else { return };
        let delay = if self.is_decider(id) { Duration::ZERO } else { REDIAL_DELAY };
        let earliest = self.earliest_dial(now, id);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        match peer.active.take_if(|(active, _)| *active == link) {
            Some((_, since)) => {
                peer.dial_not_before = now + delay;
                if now.saturating_duration_since(since) >= STABLE_LINK_AGE {
                    peer.failures = 0;
                    peer.next_dial = NextDial::At(now + delay);
                } else {
                    peer.back_off(now, now + delay);
                }
                self.actions.push_back(Action::Lost { peer: id });
                self.report_suspect(id);
            }
            None => {
                peer.pending.retain(|(pending, _)| *pending != link);
                peer.back_off(now, earliest);
            }
        }
        self.dial_if_due(now, id);
    }

    /// The earliest time at which we may dial the peer.
    fn earliest_dial(&self, now: Instant, id: Uuid) -> Instant {
        match self.peers.get(&id) {
            Some(peer) if !self.is_decider(id) => peer.dial_not_before,
            _ => now,
        }
    }

    fn report_suspect(&mut self, id: Uuid) {
        if let Some(peer) = self.peers.get_mut(&id) {
            if !std::mem::replace(&mut peer.reported_suspect, true) {
                self.actions.push_back(Action::Suspect { peer: id });
            }
        }
    }

    /// Whether a link with the peer is in use.
    pub fn is_linked(&self, id: Uuid) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.active.is_some())
    }

    /// When to call [`LinkArbiter::handle_timeout`]. May be in the past: then call it at once.
    pub fn deadline(&self) -> Option<Instant> {
        self.peers.values().filter_map(PeerState::deadline).min()
    }

    /// Handles expired timers. `chance` (0 to 1) spreads the pauses, so that servers that failed together do
    /// not retry together.
    pub fn handle_timeout(&mut self, now: Instant, jitter: f64) {
        let due: Vec<Uuid> = self
            .peers
            .iter()
            .filter(|(_, p)| p.deadline().is_some_and(|d| d <= now))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let earliest = self.earliest_dial(now, id);
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            let stale = peer.pending.iter().take_while(|(_, since)| *since + ADOPTION_TIMEOUT <= now).count();
            for (link, _) in peer.pending.drain(..stale) {
                self.links.remove(&link);
                self.actions.push_back(Action::Close { link, reason: LinkCloseReason::NotAdopted });
            }
            if stale > 0 {
                peer.back_off(now, earliest);
            }
            peer.apply_jitter(id, jitter);
            self.dial_if_due(now, id);
        }
    }

    /// Dials a peer if it is due.
    fn dial_if_due(&mut self, now: Instant, id: Uuid) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        if peer.needs_dial() && matches!(peer.next_dial, NextDial::At(at) if at <= now) {
            peer.is_dialing = true;
            self.actions.push_back(Action::Dial { peer: id, addr: peer.addr });
        }
    }

    /// The next action.
    pub fn poll(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }
}

impl PeerState {
    fn needs_dial(&self) -> bool {
        self.is_member && !self.is_dialing && self.active.is_none() && self.pending.is_empty()
    }

    /// Counts a failure and pauses before the next dial.
    fn back_off(&mut self, now: Instant, earliest: Instant) {
        let backoff = INITIAL_BACKOFF.saturating_mul(1 << self.failures.min(16)).min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        self.next_dial = NextDial::Backoff { since: now, backoff, earliest };
    }

    /// Half of the pause is fixed and half is random. Mixes in the peer's id, so that peers that failed
    /// together get different pauses.
    fn apply_jitter(&mut self, id: Uuid, jitter: f64) {
        if let NextDial::Backoff { since, backoff, earliest } = self.next_dial {
            let offset = (id.as_u128() % 1009) as f64 / 1009.0;
            let fraction = (jitter + offset).rem_euclid(1.0);
            let fraction = if fraction.is_finite() { fraction } else { 0.5 };
            self.next_dial = NextDial::At(earliest.max(since + backoff.mul_f64(0.5 + fraction / 2.0)));
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let dial = self.needs_dial().then_some(match self.next_dial {
            NextDial::At(at) => at,
            NextDial::Backoff { since, .. } => since,
        });
        let adoption = self.pending.first().map(|(_, since)| *since + ADOPTION_TIMEOUT);
        dial.into_iter().chain(adoption).min()
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
