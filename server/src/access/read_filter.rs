//! The ACL filter of a wildcard subscription that delivers the permitted subset of its pattern, as those of MQTT and NATS do.
//! The fan-out consults it for every run of messages, so a changed rule applies from the next message on.

use super::Access;
use hubbub_hub::{Batch, ChannelFilter, Client, Login};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::names::{is_hubs_own, Pattern};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// The cost of one authorization, in the batch's unit of work. A guess at two microseconds.
pub const AUTHORIZATION: usize = 512;

/// Flags of a cached decision. They fit into the lower half of [`Access::stamp`], which is 0 without a login.
const WHOLE: u64 = 1;
const PARTIAL: u64 = 2;

/// Passes the channels of a pattern that a login may read.
pub struct ReadFilter {
    access: Arc<Access>,
    login: Option<Arc<Login>>,
    pattern: Pattern,
    /// Whether the whole pattern is readable, and the version of the ACLs under which that was decided.
    decision: AtomicU64,
}

impl ReadFilter {
    /// Creates the filter for a client whose login does not change any more.
    ///
    /// Returns `None` for a subscription that must be allowed as a whole: one without wildcards, or to the hub's own channels.
    pub fn new(access: &Arc<Access>, client: &Client, pattern: &Pattern) -> Option<ReadFilter> {
        (pattern.is_wild() && !is_hubs_own(pattern.as_str())).then(|| ReadFilter {
            access: access.clone(),
            login: client.login(),
            pattern: pattern.clone(),
            decision: AtomicU64::new(0),
        })
    }

    fn may_read(&self, name: &str, batch: &mut Batch) -> bool {
        batch.worked(AUTHORIZATION);
        self.access.allows(self.login.as_deref(), Right::Read, Kind::Channel, name)
    }
}

impl ChannelFilter for ReadFilter {
    fn passes(&self, channel: &str, batch: &mut Batch) -> bool {
        // The version is read first, so a decision is never cached under a version that is newer than its rules.
        let version = self.access.stamp(None);
        let mut decision = self.decision.load(Ordering::Relaxed);
        if decision != version | WHOLE && decision != version | PARTIAL {
            decision = version | if self.may_read(self.pattern.as_str(), batch) { WHOLE } else { PARTIAL };
            self.decision.store(decision, Ordering::Relaxed);
        }
        decision & WHOLE != 0 || self.may_read(channel, batch)
    }
}
