//! The sans-I/O state machine of one cluster node.
//!
//! [`Node`] combines [`Membership`], which tracks the other servers by gossip, with
//! [`LinkArbiter`], which maintains one TCP link to each of them. Its inputs are packets, timeouts
//! and connection events. Its output is a queue of [`NodeEffect`]s for the I/O driver.

use super::crypto::PacketError;
use super::link::arbiter::{ArbiterAction, DialError, LinkArbiter, LinkCloseReason};
use super::link::handshake::RejectCode;
use super::membership::member::{Load, Member};
use super::membership::{
    GossipConfig, GossipEffect, GossipTraffic, MemberEvent, MemberRef, Membership,
};
use hubbub_broker::Now;
use hubbub_shared::RunId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// If this server discovers within this time of starting that its name is taken, it shuts down.
/// This applies only if the cluster has a secret.
///
/// Joining takes a small fraction of this time. After it has passed, clients depend on the server,
/// so the server keeps running, without a link to the conflicting peer.
const FATAL_CONFLICT_WINDOW: Duration = Duration::from_secs(30);
/// How long a peer with a working link has to refute a report of its death.
///
/// After a partition heals, the servers that were cut off spread such reports about healthy
/// members. A refutation takes a second or two.
const REFUTATION_GRACE: Duration = Duration::from_secs(3);

/// An action for the driver to perform. Effects must be applied in order.
#[derive(Debug)]
pub enum NodeEffect {
    /// Send a gossip packet.
    Send { to: SocketAddr, packet: Vec<u8> },
    /// Connect to a peer and perform the handshake.
    Dial { peer: RunId, addr: SocketAddr },
    /// Send an `Adopt` frame, which selects this link to carry all traffic between the two servers.
    Adopt { link: u64 },
    /// Start routing traffic over a link.
    Activate { link: u64 },
    /// Close a link.
    Close { link: u64, reason: LinkCloseReason },
    /// The active link to a peer was lost.
    LinkLost { peer: RunId },
    /// A server joined the cluster.
    MemberUp(Member),
    /// A server left the cluster or was declared dead.
    MemberDown {
        member: Member,
        /// Whether the server left gracefully.
        left: bool,
    },
    /// This server rejoined the cluster after being declared dead.
    Rejoined,
    /// A peer cannot be linked until an operator intervenes, for example because of a duplicate
    /// name.
    Conflict {
        message: String,
        /// Whether this server must shut down.
        fatal: bool,
    },
}

/// This server's membership and link state.
pub struct Node {
    membership: Membership,
    arbiter: LinkArbiter,
    /// Members that were reported dead despite a working link, with their deadlines for refuting
    /// the report.
    awaiting_refutation: BTreeMap<RunId, (Member, Instant)>,
    started: Instant,
    /// Whether peers authenticate with a secret. Without one, any local user could join under this
    /// server's name, so a name conflict must not shut the server down.
    has_secret: bool,
    /// The last reported conflict. Suppresses duplicate reports while the peer keeps redialing.
    last_conflict: Option<String>,
    /// Members that this server has been linked to at least once.
    ever_linked: BTreeSet<RunId>,
    effects: VecDeque<NodeEffect>,
}

impl Node {
    /// Creates a node with no known members.
    pub fn new(me: Member, settings: GossipConfig, now: Now) -> Node {
        Node {
            arbiter: LinkArbiter::new(me.id),
            has_secret: settings.keys.has_secret(),
            membership: Membership::new(me, settings, now),
            awaiting_refutation: BTreeMap::new(),
            started: now.instant,
            last_conflict: None,
            ever_linked: BTreeSet::new(),
            effects: VecDeque::new(),
        }
    }

    /// Returns this server's identity.
    pub fn me(&self) -> &Member {
        self.membership.me()
    }

    /// Returns all other known members.
    pub fn members(&self) -> impl Iterator<Item = MemberRef<'_>> {
        self.membership.members()
    }

    /// Returns the gossip traffic counters.
    pub fn traffic(&self) -> GossipTraffic {
        self.membership.traffic()
    }

    /// Announces this server to `seed`, an address where a peer may be listening. Does nothing if a
    /// live member already has that address.
    pub fn add_seed(&mut self, now: Now, seed: SocketAddr) {
        let is_known = self
            .members()
            .any(|entry| entry.member.peer_addr == seed && entry.state.is_live());
        if !is_known {
            self.membership.announce(now, seed);
            self.drain_events(now);
        }
    }

    /// Processes a gossip packet.
    pub fn handle_packet(
        &mut self,
        now: Now,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<(), PacketError> {
        let result = self.membership.handle_packet(now, from, packet);
        self.drain_events(now);
        result
    }

    /// Updates the load that this server gossips.
    pub fn set_load(&mut self, now: Now, load: Load) {
        self.membership.set_load(now, load);
        self.drain_events(now);
    }

    /// Checks whether an authenticated peer may open a link to this server. The peer is rejected if
    /// it has the same name as this server.
    pub fn admit(&mut self, now: Now, member: &Member) -> Result<(), (RejectCode, String)> {
        if !member.name.eq_ignore_ascii_case(&self.me().name) {
            return Ok(());
        }
        let is_peer_older = member.id < self.me().id;
        let message = name_conflict_message(if is_peer_older { member } else { self.me() });
        if is_peer_older {
            self.report_conflict(now, message.clone());
        }
        Err((RejectCode::NameTaken, message))
    }

    /// Handles a completed handshake, adding the peer as a member if gossip has not yet done so.
    pub fn on_handshake(&mut self, now: Now, link: u64, peer: &Member, outbound: bool) {
        self.membership.add_members(now, [peer.clone()]);
        self.drain_events(now);
        self.arbiter
            .on_handshake(now.instant, link, peer.id, outbound);
        self.drain_events(now);
    }

    /// Handles an `Adopt` frame received on `link`.
    pub fn on_adopted(&mut self, now: Now, link: u64) {
        self.arbiter.on_adopted(now.instant, link);
        self.drain_events(now);
    }

    /// Handles a failed [`NodeEffect::Dial`].
    pub fn on_dial_failed(&mut self, now: Now, peer: RunId, error: DialError) {
        self.arbiter.on_dial_failed(now.instant, peer, error);
        self.drain_events(now);
    }

    /// Handles a link that broke or was closed.
    pub fn on_link_lost(&mut self, now: Now, link: u64) {
        self.arbiter.on_link_lost(now.instant, link);
        self.drain_events(now);
    }

    /// Returns when [`Node::handle_timeout`] must next be called.
    pub fn deadline(&self) -> Option<Instant> {
        let refutations = self.awaiting_refutation.values().map(|(_, until)| *until);
        refutations
            .chain(self.membership.deadline())
            .chain(self.arbiter.deadline())
            .min()
    }

    /// Processes expired timers. `jitter` is a random number between 0 and 1.
    pub fn handle_timeout(&mut self, now: Now, jitter: f64) {
        self.membership.handle_timeout(now);
        self.arbiter.handle_timeout(now.instant, jitter);
        self.drain_events(now);

        let expired = self
            .awaiting_refutation
            .extract_if(.., |_, (_, until)| *until <= now.instant);
        for (_, (member, _)) in Vec::from_iter(expired) {
            self.remove_member(now, member, /* left */ false);
        }
        self.drain_events(now);
    }

    /// Leaves the cluster gracefully.
    pub fn leave(&mut self, now: Now) {
        self.membership.leave(now);
        self.drain_events(now);
    }

    /// Returns the next pending effect.
    pub fn poll(&mut self) -> Option<NodeEffect> {
        self.effects.pop_front()
    }

    /// Exchanges events between the membership and the arbiter until both are idle.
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

    fn handle_membership_effect(&mut self, now: Now, effect: GossipEffect) {
        let effect = match effect {
            GossipEffect::Send { to, packet } => NodeEffect::Send { to, packet },
            GossipEffect::Event(MemberEvent::Up(member)) => {
                self.arbiter.add_peer(now.instant, &member);
                if self.awaiting_refutation.remove(&member.id).is_some() {
                    return; // refuted in time, so no `MemberDown` was emitted
                }
                NodeEffect::MemberUp(member)
            }
            GossipEffect::Event(MemberEvent::Down { member, left }) => {
                let id = member.id;
                if !left && self.arbiter.is_linked(id) {
                    self.awaiting_refutation
                        .insert(id, (member, now.instant + REFUTATION_GRACE));
                    return;
                }
                return self.remove_member(now, member, left);
            }
            GossipEffect::Event(MemberEvent::Rejoined(_)) => NodeEffect::Rejoined,
        };
        self.effects.push_back(effect);
    }

    fn handle_arbiter_action(&mut self, now: Now, action: ArbiterAction) {
        let effect = match action {
            ArbiterAction::Dial { peer, addr } => NodeEffect::Dial { peer, addr },
            ArbiterAction::Adopt { link } => NodeEffect::Adopt { link },
            ArbiterAction::Activate { link, peer } => {
                self.ever_linked.insert(peer);
                NodeEffect::Activate { link }
            }
            ArbiterAction::Close { link, reason } => NodeEffect::Close { link, reason },
            ArbiterAction::Lost { peer } => {
                self.effects.push_back(NodeEffect::LinkLost { peer });
                return self.remove_if_reported_dead(now, peer);
            }
            // A refused connection proves that the peer is dead only if a link to it has worked
            // before. Otherwise a firewall may be the cause.
            ArbiterAction::Dead { peer } if self.ever_linked.contains(&peer) => {
                return self.membership.mark_dead(now, peer);
            }
            ArbiterAction::Dead { peer } => return self.membership.suspect(now, peer),
            ArbiterAction::Suspect { peer } => return self.membership.suspect(now, peer),
            ArbiterAction::Conflict {
                code: RejectCode::NameTaken,
                peer,
                message,
            } if peer < self.me().id => {
                return self.report_conflict(now, message);
            }
            ArbiterAction::Conflict { message, .. } => NodeEffect::Conflict {
                message,
                fatal: false,
            },
        };
        self.effects.push_back(effect);
    }

    /// If the member `id` was reported dead and has not refuted the report, removes it. Otherwise
    /// does nothing.
    fn remove_if_reported_dead(&mut self, now: Now, id: RunId) {
        if let Some((member, _)) = self.awaiting_refutation.remove(&id) {
            self.remove_member(now, member, /* left */ false);
        }
    }

    /// Closes the links to a departed member and emits [`NodeEffect::MemberDown`]. `left` is `true`
    /// if the member left gracefully.
    fn remove_member(&mut self, now: Now, member: Member, left: bool) {
        self.arbiter.remove_peer(member.id);
        // `LinkLost` must precede `MemberDown`.
        while let Some(action) = self.arbiter.poll() {
            self.handle_arbiter_action(now, action);
        }
        self.ever_linked.remove(&member.id);
        self.effects
            .push_back(NodeEffect::MemberDown { member, left });
    }

    /// Reports that an older member already has this server's name.
    fn report_conflict(&mut self, now: Now, message: String) {
        if self.last_conflict.as_ref() != Some(&message) {
            self.last_conflict = Some(message.clone());
            let fatal = self.has_secret
                && now.instant.saturating_duration_since(self.started) < FATAL_CONFLICT_WINDOW;
            self.effects
                .push_back(NodeEffect::Conflict { message, fatal });
        }
    }
}

fn name_conflict_message(older: &Member) -> String {
    let Member {
        name,
        pid,
        peer_addr,
        client_addr,
        ..
    } = older;
    format!(
        "a server named {name} is already in the cluster (pid {pid}, client address {client_addr}, \
         peer address {peer_addr}); choose a different name with --name"
    )
}
