//! Consumer group membership and settings.

use crate::client::since::Since;
use std::time::Duration;

/// Delivery settings for [`Client::subscribe_jobs`](crate::Client::subscribe_jobs).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// The maximum number of unacknowledged jobs that this member holds at once.
    pub max_in_flight: usize,
    /// How long the member has to acknowledge a job or report progress before the job is
    /// redelivered.
    pub ack_timeout: Duration,
    /// The number of delivery attempts after which a job moves to the dead-letter channel
    /// `$dead.GROUP`.
    pub max_attempts: u32,
    /// The point in the channel's history from which a new group starts receiving messages. With
    /// `None`, it receives only new messages. Ignored if the group already exists.
    pub since: Option<Since>,
}

impl Default for ConsumerConfig {
    /// Returns the hub's defaults: one job in flight, a 30-second ack timeout and five attempts.
    fn default() -> Self {
        ConsumerConfig {
            max_in_flight: 1,
            ack_timeout: Duration::from_secs(30),
            max_attempts: 5,
            since: None,
        }
    }
}

/// A subscription's membership in a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupMembership {
    pub(crate) group: String,
    /// `None` for a group without acknowledgments.
    pub(crate) config: Option<ConsumerConfig>,
}
