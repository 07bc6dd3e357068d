//! Per-channel ACL filtering for the wildcard subscriptions of MQTT and NATS clients.
//!
//! Such a subscription receives the readable subset of its pattern. Fan-out consults the filter for
//! every message batch, so a rule change applies from the next message.

use super::AccessControl;
use hubbub_hub::{ChannelFilter, Client, Login, TurnContext};
use hubbub_shared::names::{Pattern, is_system_channel};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The turn budget that one authorization consumes (roughly two microseconds).
pub const AUTHORIZATION_COST: usize = 512;

/// Flags of a cached decision. They occupy the lower half of [`AccessControl::acl_version`], which
/// is 0 without a login.
const FULLY_READABLE: u64 = 1;
const PARTLY_READABLE: u64 = 2;

/// A channel filter that accepts only the channels that a login may read.
pub struct ReadFilter {
    access: Arc<AccessControl>,
    login: Option<Arc<Login>>,
    pattern: Pattern,
    /// Whether the whole pattern is readable, and the version of the ACLs under which that was
    /// decided.
    decision: AtomicU64,
}

impl ReadFilter {
    /// Creates the filter for a client whose login will not change.
    ///
    /// Returns `None` if the subscription must be authorized as a whole, because it has no
    /// wildcards or is for system channels.
    pub fn new(
        access: &Arc<AccessControl>,
        client: &Client,
        pattern: &Pattern,
    ) -> Option<ReadFilter> {
        (pattern.has_wildcards() && !is_system_channel(pattern.as_str())).then(|| ReadFilter {
            access: access.clone(),
            login: client.login(),
            pattern: pattern.clone(),
            decision: AtomicU64::new(0),
        })
    }

    fn can_read(&self, name: &str, turn: &mut TurnContext) -> bool {
        turn.consume_budget(AUTHORIZATION_COST);
        self.access.allows(
            self.login.as_deref(),
            Permission::Read,
            SubjectKind::Channel,
            name,
        )
    }
}

impl ChannelFilter for ReadFilter {
    fn passes(&self, channel: &str, turn: &mut TurnContext) -> bool {
        // The version is read first, so a decision is never cached under a version that is newer
        // than its rules.
        let version = self.access.acl_version(None);
        let mut decision = self.decision.load(Ordering::Relaxed);
        if decision != version | FULLY_READABLE && decision != version | PARTLY_READABLE {
            decision = version
                | if self.can_read(self.pattern.as_str(), turn) {
                    FULLY_READABLE
                } else {
                    PARTLY_READABLE
                };
            self.decision.store(decision, Ordering::Relaxed);
        }
        decision & FULLY_READABLE != 0 || self.can_read(channel, turn)
    }
}
