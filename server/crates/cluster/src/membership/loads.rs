//! The latest load report of each member. Reports are spread as custom broadcasts of foca, the
//! gossip library.
//!
//! Members are identified by their run ID.

use super::member::Load;
use bytes::{Buf, BufMut};
use foca::{BroadcastHandler, Invalidates};
use hubbub_shared::RunId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of reports buffered from servers that are not yet members is limited to this value
/// plus the number of members.
const MAX_PENDING: usize = 64;
const ENCODED_LEN: usize = 16 + 4 * 4 + 8 + 2 + 4 + 1;
/// The maximum accepted size of a report. Later versions may append fields, which are ignored.
const MAX_ENCODED_LEN: usize = 128;

#[derive(Default)]
pub(super) struct LoadTable {
    members: BTreeMap<RunId, Load>,
    /// Reports that arrived before their sender became a known member.
    pending: BTreeMap<RunId, Load>,
}

impl LoadTable {
    pub(super) fn get(&self, run_id: RunId) -> Load {
        self.members.get(&run_id).copied().unwrap_or_default()
    }

    /// Starts tracking a member, taking over its pending report if there is one.
    pub(super) fn add_member(&mut self, run_id: RunId) {
        let load = self.pending.remove(&run_id).unwrap_or_default();
        self.members.entry(run_id).or_insert(load);
    }

    pub(super) fn remove_member(&mut self, run_id: RunId) {
        self.members.remove(&run_id);
    }

    /// Stores `load` unless it is outdated. Returns `true` if it was stored.
    fn update(&mut self, run_id: RunId, load: Load) -> bool {
        let capacity = self.members.len() + MAX_PENDING;
        let current = self.members.get_mut(&run_id);
        let current = current.or_else(|| self.pending.get_mut(&run_id));
        match current {
            Some(current) if current.seq >= load.seq => return false,
            Some(current) => *current = load,
            None => {
                if self.pending.len() >= capacity {
                    self.pending.clear();
                }
                self.pending.insert(run_id, load);
            }
        }
        true
    }
}

/// The broadcast key of a report. A newer report invalidates older ones from the same server.
pub(super) struct LoadKey(RunId);

impl Invalidates for LoadKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

#[derive(Debug, thiserror::Error)]
#[error("invalid load report")]
pub(super) struct InvalidLoad;

/// The broadcast handler for load reports. foca owns the handler and provides no access to it, so
/// the table is shared through an `Arc`.
pub(super) struct LoadHandler(pub(super) Arc<Mutex<LoadTable>>);

impl<T> BroadcastHandler<T> for LoadHandler {
    type Key = LoadKey;
    type Error = InvalidLoad;

    fn receive_item(
        &mut self,
        data: &[u8],
        _sender: Option<&T>,
    ) -> Result<Option<LoadKey>, InvalidLoad> {
        let (run_id, load) = decode(data).ok_or(InvalidLoad)?;
        let is_new = self.0.lock().update(run_id, load);
        Ok(is_new.then_some(LoadKey(run_id)))
    }
}

pub(super) fn encode(run_id: RunId, load: &Load) -> Vec<u8> {
    let mut out = Vec::with_capacity(ENCODED_LEN);
    out.put_slice(run_id.as_bytes());
    for number in [load.seq, load.clients, load.max_clients, load.channels] {
        out.put_u32(number);
    }
    out.put_u64(load.queued);
    out.put_u16(load.cpu);
    out.put_u32(load.uptime_s);
    out.put_u8(u8::from(load.draining));
    out
}

fn decode(mut data: &[u8]) -> Option<(RunId, Load)> {
    if !(ENCODED_LEN..=MAX_ENCODED_LEN).contains(&data.len()) {
        return None;
    }
    let run_id = RunId::from_u128(data.get_u128());
    let load = Load {
        seq: data.get_u32(),
        clients: data.get_u32(),
        max_clients: data.get_u32(),
        channels: data.get_u32(),
        queued: data.get_u64(),
        cpu: data.get_u16(),
        uptime_s: data.get_u32(),
        draining: data.get_u8() != 0,
    };
    Some((run_id, load))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_report_wins_and_pending_reports_are_bounded() {
        let mut loads = LoadTable::default();
        let run_id = RunId::from_u128(7);
        assert!(loads.update(
            run_id,
            Load {
                seq: 2,
                clients: 5,
                ..Load::default()
            }
        ));
        assert!(!loads.update(
            run_id,
            Load {
                seq: 1,
                ..Load::default()
            }
        ));
        assert_eq!(loads.get(run_id), Load::default(), "not a member yet");
        loads.add_member(run_id);
        assert_eq!(loads.get(run_id).clients, 5);
        for n in 0..10_000 {
            assert!(loads.update(
                RunId::from_u128(1000 + n),
                Load {
                    seq: 1,
                    ..Load::default()
                }
            ));
            assert!(loads.pending.len() <= 1 + MAX_PENDING);
        }
        assert_eq!(loads.get(run_id).clients, 5);
    }

    #[test]
    fn loads_round_trip() {
        let load = Load {
            seq: 1,
            clients: 2,
            max_clients: 3,
            channels: 4,
            queued: 5,
            cpu: 6,
            uptime_s: 7,
            draining: true,
        };
        let bytes = encode(RunId::from_u128(9), &load);
        assert_eq!(decode(&bytes), Some((RunId::from_u128(9), load)));
        assert_eq!(decode(&bytes[1..]), None);
        assert_eq!(decode(&[0; MAX_ENCODED_LEN + 1]), None);
    }
}
