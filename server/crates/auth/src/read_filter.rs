//! Per-channel ACL filtering for the wildcard subscriptions of MQTT and NATS clients.
//!
//! Such a subscription receives messages only from the matching channels that the client may read.
//! The filter is consulted for every message batch, so a rule change applies from the next message.

use super::AccessControl;
use hubbub_broker::{ChannelFilter, Client, Login, TurnContext};
use hubbub_shared::names::{Pattern, is_system_channel};
use hubbub_shared::protocol::access::Permission;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The cost of one authorization (roughly two microseconds), in units of the work budget of a turn.
pub const AUTHORIZATION_COST: usize = 512;

/// Flags that record whether all channels matching the pattern are readable. One of them is ORed
/// into [`AccessControl::acl_version`], whose low 32 bits are 0 if no login is passed.
const FULLY_READABLE: u64 = 1;
const PARTLY_READABLE: u64 = 2;

/// A channel filter that accepts only the channels that a login may read.
pub struct ReadFilter {
    access: Arc<AccessControl>,
    login: Option<Arc<Login>>,
    pattern: Pattern,
    /// The cached decision: the ACL version at which it was made, combined with [`FULLY_READABLE`]
    /// or [`PARTLY_READABLE`].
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
        let login = self.login.as_deref();
        self.access.may(login, Permission::Read, name)
    }
}

impl ChannelFilter for ReadFilter {
    fn passes(&self, channel: &str, turn: &mut TurnContext) -> bool {
        // Read the version before the rules. If the rules change in between, the decision is cached
        // under the old version and is recomputed on the next call.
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
