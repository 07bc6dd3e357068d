//! The current and former members, as exposed outside the membership module.
//!
//! The gossip library, foca, gives a process a new identity, or *generation*, each time it rejoins
//! the cluster. The roster instead tracks each process by its unique run ID, so a change of
//! generation does not emit a join or departure event.

use super::codec::FocaId;
use super::member::Member;
use super::{MemberEvent, MemberState};
use hubbub_shared::RunId;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long members stay listed after they die or leave.
pub(super) const DEPARTED_RETENTION: Duration = Duration::from_secs(3600);
/// The maximum number of departed members listed. Enough for a full restart of a large cluster.
const MAX_DEPARTED: usize = 256;

pub(super) struct RosterEntry {
    pub(super) member: Arc<Member>,
    pub(super) state: MemberState,
    pub(super) since: Instant,
}

/// The live members by address, and the departed members from oldest to newest.
#[derive(Default)]
pub(super) struct Roster {
    live: BTreeMap<SocketAddr, RosterEntry>,
    departed: VecDeque<RosterEntry>,
}

impl Roster {
    /// Records a live member and returns the event to emit. Returns `None` if the process is
    /// already listed as live, even under a different generation.
    pub(super) fn mark_up(&mut self, id: &FocaId, now: Instant) -> Option<MemberEvent> {
        if let Some(entry) = self.live.get_mut(&id.addr)
            && entry.member.id == id.member.id
        {
            entry.member = id.member.clone();
            return None;
        }
        self.departed
            .retain(|entry| entry.member.id != id.member.id);
        let entry = RosterEntry {
            member: id.member.clone(),
            state: MemberState::Alive,
            since: now,
        };
        self.live.insert(id.addr, entry);
        Some(MemberEvent::Up((*id.member).clone()))
    }

    /// Records the departure of the member at `addr` and returns the event to emit.
    pub(super) fn mark_down(
        &mut self,
        addr: SocketAddr,
        left: bool,
        now: Instant,
    ) -> Option<MemberEvent> {
        let mut entry = self.live.remove(&addr)?;
        let member = (*entry.member).clone();
        entry.state = if left {
            MemberState::Left
        } else {
            MemberState::Down
        };
        entry.since = now;
        self.departed.push_back(entry);
        Some(MemberEvent::Down { member, left })
    }

    /// Removes the oldest departed member if its retention has expired or too many are listed, and
    /// returns its run ID.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<RunId> {
        let is_overfull = self.departed.len() > MAX_DEPARTED;
        self.departed
            .pop_front_if(|entry| is_overfull || now >= entry.since + DEPARTED_RETENTION)
            .map(|entry| entry.member.id)
    }

    pub(super) fn live_at(&self, addr: SocketAddr) -> Option<&RosterEntry> {
        self.live.get(&addr)
    }

    pub(super) fn contains(&self, run_id: RunId) -> bool {
        self.iter().any(|entry| entry.member.id == run_id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RosterEntry> {
        self.live.values().chain(&self.departed)
    }
}
