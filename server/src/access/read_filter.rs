//! The ACL filter of a wildcard subscription that delivers the permitted subset of its pattern, as those of MQTT and NATS do.
//! The fan-out consults it for every run of messages, so a changed rule applies from the next message on.

use super::AccessControl;
use hubbub_hub::{TurnContext, ChannelFilter, Client, Login};
use hubbub_shared::access::{SubjectKind, Permission};
use hubbub_shared::names::{is_system_channel, Pattern};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// The cost of one authorization, in the batch's unit of work. A guess at two microseconds.
pub const AUTHORIZATION_COST: usize = 512;

/// Flags of a cached decision. They fit into the lower half of [`AccessControl::acl_version`], which is 0 without a login.
const FULLY_READABLE: u64 = 1;
const PARTLY_READABLE: u64 = 2;

/// Passes the channels of a pattern that a login may read.
pub struct ReadFilter {
    access: Arc<AccessControl>,
    login: Option<Arc<Login>>,
    pattern: Pattern,
    /// Whether the whole pattern is readable, and the version of the ACLs under which that was decided.
    decision: AtomicU64,
}

impl ReadFilter {
    /// Creates the filter for a client whose login does not change any more.
    ///
    /// Returns `None` for a subscription that must be allowed as a whole: one without wildcards, or to the hub's own channels.
    pub fn new(access: &Arc<AccessControl>, client: &Client, pattern: &Pattern) -> Option<ReadFilter> {
        (pattern.has_wildcards() && !is_system_channel(pattern.as_str())).then(|| ReadFilter {
            access: access.clone(),
            login: client.login(),
            pattern: pattern.clone(),
            decision: AtomicU64::new(0),
        })
    }

    fn can_read(&self, name: &str, turn: &mut TurnContext) -> bool {
        turn.consume_budget(AUTHORIZATION_COST);
        self.access.allows(self.login.as_deref(), Permission::Read, SubjectKind::Channel, name)
    }
}

impl ChannelFilter for ReadFilter {
    fn passes(&self, channel: &str, turn: &mut TurnContext) -> bool {
        // The version is read first, so a decision is never cached under a version that is newer than its rules.
        let version = self.access.acl_version(None);
        let mut decision = self.decision.load(Ordering::Relaxed);
        if decision != version | FULLY_READABLE && decision != version | PARTLY_READABLE {
            decision = version | if self.can_read(self.pattern.as_str(), turn) { FULLY_READABLE } else { PARTLY_READABLE };
            self.decision.store(decision, Ordering::Relaxed);
        }
        decision & FULLY_READABLE != 0 || self.can_read(channel, turn)
    }
}
