//! The settings, events and effects of the membership state machine.

use super::member::{Load, Member};
use crate::crypto::KeyRing;
use std::net::SocketAddr;

/// The configuration of a [`Membership`](super::Membership).
pub struct GossipConfig {
    /// A seed for all randomness, including nonces. Set it only in simulations. With `None`, nonces
    /// come from the OS.
    pub seed: Option<u64>,
    pub keys: KeyRing,
    /// The maximum size of a packet, in bytes.
    pub max_packet: usize,
}

/// A change in the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEvent {
    /// A server joined the cluster.
    Up(Member),
    /// A server left the cluster or was declared dead.
    Down {
        member: Member,
        /// Whether the server left gracefully.
        left: bool,
    },
    /// This server rejoined under a new identity after being declared dead.
    Rejoined(Member),
}

/// An action for the caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipEffect {
    /// Send an encrypted gossip packet.
    Send { to: SocketAddr, packet: Vec<u8> },
    /// Report a membership change.
    Event(MemberEvent),
}

/// The state of a member according to the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The member responds to probes.
    Alive,
    /// The member failed a probe. It is declared down unless it responds within a few seconds.
    Suspect,
    /// The member is dead or unreachable.
    Down,
    /// The member left gracefully.
    Left,
}

impl MemberState {
    /// Returns `true` if the member is alive or only suspected.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// Returns the state as shown by the `servers` command.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        }
    }
}

/// A borrowed view of a member with its state and load.
#[derive(Debug, Clone, Copy)]
pub struct MemberRef<'a> {
    pub member: &'a Member,
    pub state: MemberState,
    /// The latest load report, or all zeros if none has been received.
    pub load: Load,
}

/// Gossip traffic counters since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GossipTraffic {
    pub packets_out: u64,
    /// Bytes received, excluding UDP and IP headers.
    pub bytes_in: u64,
    /// Bytes sent, excluding UDP and IP headers.
    pub bytes_out: u64,
    pub packets_rejected: u64,
}
