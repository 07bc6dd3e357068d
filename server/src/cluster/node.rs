//! One server of the cluster as a state machine. Connects membership, which knows the members, with
//! settlement, which decides on links. Pure: packets, times and the outcome of connections go in, effects
//! come out. [`super::shell`] calls it and has the sockets.

use super::handshake::RejectCode;
use super::member::{Load, Member};
use super::membership::{self, Event, MemberRef, Membership, Settings, Traffic};
use super::sealed::PacketError;
use super::settlement::{Action, DialError, LinkArbiter, LinkCloseReason};
use hubbub_hub::Now;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// How long a server counts as new. If its name turns out to be taken within this time, and the cluster has a
/// secret, it stops. Later it keeps running without a link to the other server, since clients rely on it. A guess:
/// many times what joining takes.
const FATAL_CONFLICT_WINDOW: Duration = Duration::from_secs(30);
/// How long a server may refute news of its death while the link to it is up. Servers that return from the
/// other side of a partition spread such news about servers that never went away. A server refutes it one
/// round trip after hearing it, which takes a second or two. A guess, with room.
const REFUTATION_GRACE: Duration = Duration::from_secs(3);

/// An action for the shell, in order.
#[derive(Debug)]
pub enum Effect {
    /// Send a packet.
    Send {
        /// The destination.
        to: SocketAddr,
        /// The bytes.
        packet: Vec<u8>,
    },
    /// Connect to a server and perform the handshake.
    Dial {
        /// Its run id.
        peer: Uuid,
        /// Its address.
        addr: SocketAddr,
    },
    /// Send the frame that adopts a link.
    Adopt {
        /// The link.
        link: u64,
    },
    /// Start using a link.
    Activate {
        /// The link.
        link: u64,
    },
    /// Close a link.
    Close {
        /// The link.
        link: u64,
        /// Why.
        reason: LinkCloseReason,
    },
    /// The link in use with a server was lost.
    LinkLost {
        /// Its run id.
        peer: Uuid,
    },
    /// A server joined.
    MemberUp(Member),
    /// A server is gone.
    MemberDown {
        /// Which server.
        member: Member,
        /// Whether it left on purpose.
        left: bool,
    },
    /// The others had declared this server dead, and it rejoined.
    Rejoined,
    /// Another server refuses links with this one.
    Conflict {
        /// The reason, for people.
        message: String,
        /// Whether this server has to stop.
        fatal: bool,
    },
}

/// One server of the cluster.
pub struct Node {
    membership: Membership,
    arbiter: LinkArbiter,
    /// Members reported dead while the link to them is up, and their deadline for refuting it.
    awaiting_refutation: BTreeMap<Uuid, (Member, Instant)>,
    started: Instant,
    /// Whether the others have proven that they know a secret. Without one, any user of this machine can join, and
    /// must not be able to stop this server.
    has_secret: bool,
    /// The last conflict that was reported. The other server keeps trying to link.
    last_conflict: Option<String>,
    /// Members that this server has had a link to.
    ever_linked: BTreeSet<Uuid>,
    effects: VecDeque<Effect>,
}

impl Node {
    /// A server that has just started and knows no others.
    pub fn new(me: Member, settings: Settings, now: Now) -> Node {
        let (arbiter, has_secret) = (LinkArbiter::new(me.id), settings.keys.has_secret());
        let membership = Membership::new(me, settings, now);
        Node {
            membership,
            arbiter,
            awaiting_refutation: BTreeMap::new(),
            started: now.instant,
            has_secret,
            last_conflict: None,
            ever_linked: BTreeSet::new(),
            effects: VecDeque::new(),
        }
    }

    /// This server.
    pub fn me(&self) -> &Member {
        self.membership.me()
    }

    /// All other known members.
    pub fn members(&self) -> impl Iterator<Item = MemberRef<'_>> {
        self.membership.members()
    }

    /// Gossip counters.
    pub fn traffic(&self) -> Traffic {
        self.membership.traffic()
    }

    /// Tries an address where a server may be.
    pub fn add_seed(&mut self, now: Now, seed: SocketAddr) {
        let is_known = self.members().any(|entry| entry.member.peer_addr == seed && entry.state.is_live());
        if !is_known {
            self.membership.announce(now, seed);
            self.drain_events(now);
        }
    }

    /// Handles a packet.
    pub fn handle_packet(&mut self, now: Now, from: SocketAddr, packet: &[u8]) -> Result<(), PacketError> {
        let result = self.membership.handle_packet(now, from, packet);
        self.drain_events(now);
        result
    }

    /// Sets this server's load.
    pub fn set_load(&mut self, now: Now, load: Load) {
        self.membership.set_load(now, load);
        self.drain_events(now);
    }

    /// Whether a server that completed the handshake may have a link.
    pub fn admit(&mut self, now: Now, member: &Member) -> Result<(), (RejectCode, String)> {
        if !member.name.eq_ignore_ascii_case(&self.me().name) {
            return Ok(());
        }
        let (earlier, owns_name) = if member.id < self.me().id { (member, false) } else { (self.me(), true) };
        let message = name_conflict_message(earlier);
        if !owns_name {
            self.report_conflict(now, message.clone());
        }
        Err((RejectCode::NameTaken, message))
    }

    /// A handshake succeeded. Adds the peer as a member if gossip has not done so yet.
    pub fn on_handshake(&mut self, now: Now, link: u64, peer: &Member, outbound: bool) {
        self.membership.add_members(now, [peer.clone()]);
        self.drain_events(now);
        self.arbiter.on_handshake(now.instant, link, peer.id, outbound);
        self.drain_events(now);
    }

    /// The other end adopted a link.
    pub fn on_adopted(&mut self, now: Now, link: u64) {
        self.arbiter.on_adopted(now.instant, link);
        self.drain_events(now);
    }

    /// A dial failed.
    pub fn on_dial_failed(&mut self, now: Now, peer: Uuid, error: DialError) {
        self.arbiter.on_dial_failed(now.instant, peer, error);
        self.drain_events(now);
    }

    /// A link ended.
    pub fn on_link_lost(&mut self, now: Now, link: u64) {
        self.arbiter.on_link_lost(now.instant, link);
        self.drain_events(now);
    }

    /// When to call [`Node::handle_timeout`].
    pub fn deadline(&self) -> Option<Instant> {
        let refutation_deadline = self.awaiting_refutation.values().map(|(_, until)| *until).min();
        [self.membership.deadline(), self.arbiter.deadline(), refutation_deadline].into_iter().flatten().min()
    }

    /// Handles expired timers; `chance` is from 0 to 1.
    pub fn handle_timeout(&mut self, now: Now, jitter: f64) {
        if self.membership.deadline().is_some_and(|deadline| deadline <= now.instant) {
            self.membership.handle_timeout(now);
        }
        if self.arbiter.deadline().is_some_and(|deadline| deadline <= now.instant) {
            self.arbiter.handle_timeout(now.instant, jitter);
        }
        self.drain_events(now);
        let expired = self.awaiting_refutation.iter().filter(|(_, (_, until))| *until <= now.instant);
        let expired: Vec<Uuid> = expired.map(|(id, _)| *id).collect();
        expired.into_iter().for_each(|id| self.confirm_dead(now, id));
        self.drain_events(now);
    }

    /// Leaves the cluster and tells the others.
    pub fn leave(&mut self, now: Now) {
        self.membership.leave(now);
        self.drain_events(now);
    }

    /// The next effect.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Passes events between membership and settlement until neither has any left.
    fn drain_events(&mut self, now: Now) {
        loop {
            if let Some(effect) = self.membership.poll() {
                self.handle_membership_effect(now, effect);
            } else if let Some(action) = self.arbiter.poll() {
                self.handle_arbiter_action(now, action);
            } else {
                return;
            }
        }
    }

    fn handle_membership_effect(&mut self, now: Now, effect: membership::Effect) {
        let effect = match effect {
            membership::Effect::Send { to, packet } => Effect::Send { to, packet },
            membership::Effect::Event(Event::Up(member)) => {
                self.arbiter.add_peer(now.instant, &member);
                if self.awaiting_refutation.remove(&member.id).is_some() {
                    return; // it refuted the news, which was never passed on
                }
                Effect::MemberUp(member)
            }
            membership::Effect::Event(Event::Down { member, left }) => {
                let id = member.id;
                if !left && self.arbiter.is_linked(id) {
                    self.awaiting_refutation.insert(id, (member, now.instant + REFUTATION_GRACE));
                    return;
                }
                self.arbiter.remove_peer(now.instant, id);
                // The link ends before the member goes.
                while let Some(action) = self.arbiter.poll() {
                    self.handle_arbiter_action(now, action);
                }
                self.ever_linked.remove(&member.id);
                Effect::MemberDown { member, left }
            }
            membership::Effect::Event(Event::Rejoined(_)) => Effect::Rejoined,
        };
        self.effects.push_back(effect);
    }

    fn handle_arbiter_action(&mut self, now: Now, action: Action) {
        let effect = match action {
            Action::Dial { peer, addr } => Effect::Dial { peer, addr },
            Action::Adopt { link } => Effect::Adopt { link },
            Action::Activate { link, peer } => {
                self.ever_linked.insert(peer);
                Effect::Activate { link }
            }
            Action::Close { link, reason } => Effect::Close { link, reason },
            Action::Lost { peer } => {
                self.effects.push_back(Effect::LinkLost { peer });
                return self.confirm_dead(now, peer);
            }
            // Without an earlier link, a firewall may be refusing the connection.
            Action::Dead { peer } if self.ever_linked.contains(&peer) => return self.membership.mark_dead(now, peer),
            Action::Dead { peer } => return self.membership.suspect(now, peer),
            Action::Suspect { peer } => return self.membership.suspect(now, peer),
            Action::Conflict { code: RejectCode::NameTaken, peer, message } if peer < self.me().id => {
                return self.report_conflict(now, message);
            }
            Action::Conflict { message, .. } => Effect::Conflict { message, fatal: false },
        };
        self.effects.push_back(effect);
    }

    /// Removes a member that did not refute the news of its death. Does nothing for other members.
    fn confirm_dead(&mut self, now: Now, id: Uuid) {
        let Some((member, _)) = self.awaiting_refutation.remove(&id) else { return };
        self.arbiter.remove_peer(now.instant, id);
        while let Some(action) = self.arbiter.poll() {
            self.handle_arbiter_action(now, action);
        }
        self.ever_linked.remove(&id);
        self.effects.push_back(Effect::MemberDown { member, left: false });
    }

    /// An earlier server has this one's name.
    fn report_conflict(&mut self, now: Now, message: String) {
        if self.last_conflict.as_ref() != Some(&message) {
            self.last_conflict = Some(message.clone());
            let fatal = self.has_secret && now.instant.saturating_duration_since(self.started) < FATAL_CONFLICT_WINDOW;
            self.effects.push_back(Effect::Conflict { message, fatal });
        }
    }
}

fn name_conflict_message(earlier: &Member) -> String {
    let Member { name, pid, peer_addr, client_addr, .. } = earlier;
    format!(
        "a server called {name} is in the cluster already (pid {pid}, clients at {client_addr}, servers at \
         {peer_addr}); give this one another name with --name"
    )
}
