//! The membership's inputs and outputs: settings, events, effects, and members as others see them. Plain data
//! without logic, used by [`crate::cluster::node`].

use crate::cluster::sealed::KeyRing;
use crate::cluster::{Load, Member};
use std::net::SocketAddr;

/// The configuration of a membership.
pub struct Settings {
    /// For simulations: derives all randomness from this number, nonces included. `None` uses the system's.
    pub seed: Option<u64>,
    /// The cluster's keys.
    pub keys: KeyRing,
    /// The longest packet to send or accept: 1400 fits any network.
    pub max_packet: usize,
}

/// A change in the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A server joined.
    Up(Member),
    /// A server is gone.
    Down {
        /// The run.
        member: Member,
        /// Whether it left on purpose.
        left: bool,
    },
    /// The others had declared us dead, and we rejoined with this identity.
    Rejoined(Member),
}

/// An action for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a packet.
    Send {
        /// The destination.
        to: SocketAddr,
        /// The sealed packet.
        packet: Vec<u8>,
    },
    /// Report a change.
    Event(Event),
}

/// The state of a member, as far as we know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It answers.
    Alive,
    /// It did not answer somebody; it has a few seconds to refute the suspicion.
    Suspect,
    /// It is dead or unreachable.
    Down,
    /// It left on purpose.
    Left,
}

impl State {
    /// Whether it counts as alive. A suspect does.
    pub fn is_live(self) -> bool {
        matches!(self, State::Alive | State::Suspect)
    }

    /// The word that `servers` shows.
    pub fn as_str(self) -> &'static str {
        match self {
            State::Alive => "alive",
            State::Suspect => "suspect",
            State::Down => "down",
            State::Left => "left",
        }
    }
}

/// A known member.
#[derive(Debug, Clone, Copy)]
pub struct MemberRef<'a> {
    /// The member.
    pub member: &'a Member,
    /// Its state.
    pub state: State,
    /// Its last load report; zeros if there is none yet.
    pub load: Load,
}

/// Counters since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Packets received, including refused ones.
    pub packets_in: u64,
    /// Packets sent.
    pub packets_out: u64,
    /// Bytes received, without UDP and IP headers.
    pub bytes_in: u64,
    /// Bytes sent, without UDP and IP headers.
    pub bytes_out: u64,
    /// Packets refused.
    pub packets_rejected: u64,
}
