//! A subscription's place in a group, and on which terms it takes messages.

use std::time::Duration;

/// On which terms a member takes messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// How many it may have at a time.
    pub max_in_flight: usize,
    /// How long it may take to answer, or to ask for more time. Then another member gets the message.
    pub ack_timeout: Duration,
    /// How often a message is tried before it goes to `$dead.GROUP`.
    pub max_attempts: u32,
}

impl Default for ConsumerConfig {
    /// The hub's own: one at a time, 30 seconds, five attempts.
    fn default() -> Self {
        ConsumerConfig { max_in_flight: 1, ack_timeout: Duration::from_secs(30), max_attempts: 5 }
    }
}

/// A subscription's place in a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) group: String,
    /// If it acknowledges messages.
    pub(crate) config: Option<ConsumerConfig>,
}
