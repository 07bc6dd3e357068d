//! Subscribers on other servers: knows which servers want a channel's messages, and sends runs to them. A run is
//! queued once per server, however many subscribers it has there. Runs from other servers never pass through here,
//! so they cannot be forwarded.

use crate::batch::Batch;
use crate::block::Encoded;
use crate::message::{Run, Wanted};
use crate::outbox::Outbox;
use crate::stream::Stream;
use hubbub_shared::message::TRANSIENT_SEQ;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Another server. It has an outbox, like a client.
pub trait Remote: Send + Sync {
    /// A number that is unique among all clients and servers.
    fn key(&self) -> u64;
    /// Its name.
    fn name(&self) -> &Arc<str>;
    /// The queue of bytes to it.
    fn outbox(&self) -> &Outbox;
    /// The stream that carries its bytes; `None` in tests.
    fn stream(&self) -> Option<&dyn Stream>;
    /// Wakes the task that reads from it, because the connection may have to end.
    fn wake(&self);
    /// Appends a run in the encoding of the links.
    fn push_run(&self, run: &Run<'_>, wanted: Wanted<'_>, out: &mut Vec<u8>);
}

/// How many subscribers a server has for one channel or pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Share {
    /// Clients that receive every message.
    #[serde(rename = "n", default)]
    pub plain: u32,
    /// The members of each group.
    #[serde(rename = "g", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, u32>,
}

impl Share {
    /// Whether there are no subscribers.
    pub fn is_empty(&self) -> bool {
        self.plain == 0 && self.groups.is_empty()
    }
}

/// The subscribers that one server has for a channel or pattern.
#[derive(Clone)]
pub struct RemoteShare {
    /// The server.
    pub server: Arc<dyn Remote>,
    /// How many there are.
    pub share: Share,
}

/// The subscribers on all other servers for a channel or pattern.
pub type RemoteShares = Vec<RemoteShare>;

/// Replaces the entry of one server.
pub fn set(shares: &mut RemoteShares, server: &Arc<dyn Remote>, share: Option<Share>) {
    let at = shares.iter().position(|s| s.server.key() == server.key());
    match (at, share.filter(|share| !share.is_empty())) {
        (Some(at), Some(share)) => shares[at].share = share,
        (None, Some(share)) => shares.push(RemoteShare { server: server.clone(), share }),
        (Some(at), None) => drop(shares.remove(at)),
        (None, None) => {}
    }
}

/// One server that gets a run.
struct Target<'a> {
    server: &'a Arc<dyn Remote>,
    /// Whether it has subscribers outside of groups.
    plain: bool,
    /// Groups in which one of its members gets each message.
    groups: SmallVec<[&'a str; 2]>,
}

#[derive(Default)]
struct Targets<'a>(SmallVec<[Target<'a>; 4]>);

impl<'a> Targets<'a> {
    fn of(&mut self, server: &'a Arc<dyn Remote>) -> &mut Target<'a> {
        let at = self.0.iter().position(|target| target.server.key() == server.key()).unwrap_or_else(|| {
            self.0.push(Target { server, plain: false, groups: SmallVec::new() });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    /// Whether one of the servers already serves the group.
    fn serves(&self, group: &str) -> bool {
        self.0.iter().any(|target| target.groups.contains(&group))
    }
}

/// Queues the run to every server with subscribers outside of groups. For each group without a member here, it also
/// chooses one server that has members. Returns how many clients will get it, as far as is known here.
pub fn send<'a>(
    run: &Run<'_>,
    shares: impl Iterator<Item = &'a RemoteShare> + Clone,
    is_served: impl Fn(&str) -> bool,
    batch: &mut Batch,
) -> u64 {
    let mut targets = Targets::default();
    let mut receivers = 0;
    for RemoteShare { server, share } in shares.clone() {
        if share.plain > 0 {
            // All servers get durable runs anyway.
            if run.first_id.position().is_none() {
                targets.of(server).plain = true;
            }
            receivers += u64::from(share.plain);
        }
        for group in share.groups.keys() {
            if is_served(group) || targets.serves(group) {
                continue;
            }
            let turn = if run.first_seq == TRANSIENT_SEQ { fastrand::u64(..) } else { run.first_seq };
            if let Some(server) = pick(shares.clone(), group, turn) {
                targets.of(server).groups.push(group);
                receivers += 1;
            }
        }
    }
    queue(run, &targets.0, batch);
    receivers
}

/// Queues the run to one server that has members of `group`, for that group only. Returns whether there is such a server.
pub fn send_to_group<'a>(
    run: &Run<'_>,
    shares: impl Iterator<Item = &'a RemoteShare> + Clone,
    group: &'a str,
    batch: &mut Batch,
) -> bool {
    let Some(server) = pick(shares, group, run.first_id.place) else { return false };
    queue(run, &[Target { server, plain: false, groups: SmallVec::from_slice(&[group]) }], batch);
    true
}

fn queue(run: &Run<'_>, targets: &[Target<'_>], batch: &mut Batch) {
    let encode = |target: &Target<'_>, out: &mut Vec<u8>| {
        let wanted = Wanted { plain: target.plain, groups: &target.groups };
        target.server.push_run(run, wanted, out);
    };
    let mut common: Option<Encoded> = None;
    for target in targets {
        // Usually there is one server; encode straight into its outbox.
        if targets.len() == 1 || !target.groups.is_empty() {
            batch.write_to(target.server, |out| encode(target, out));
            continue;
        }
        let block = common.get_or_insert_with(|| {
            let mut block = batch.block();
            encode(target, block.out());
            Encoded::new(block)
        });
        batch.send(target.server, block);
    }
    if let Some(block) = common {
        batch.reuse(block);
    }
}

/// Chooses a server for a group: in turn, weighted by the number of members.
fn pick<'a>(
    shares: impl Iterator<Item = &'a RemoteShare> + Clone,
    group: &str,
    turn: u64,
) -> Option<&'a Arc<dyn Remote>> {
    let having = || {
        let members = |s: &RemoteShare| s.share.groups.get(group).copied().map_or(0, u64::from);
        shares.clone().filter(|s| s.server.outbox().is_open()).map(move |s| (s, members(s)))
    };
    let all: u64 = having().map(|(_, members)| members).sum();
    let mut turn = turn.checked_rem(all)?;
    having().find_map(|(share, members)| match turn.checked_sub(members) {
        Some(left) => {
            turn = left;
            None
        }
        None => Some(&share.server),
    })
}
