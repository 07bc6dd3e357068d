//! Channel topics.

use crate::timestamp::Timestamp;

/// The description of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The description. Never empty.
    pub text: String,
    /// The name of the client that set the topic.
    pub by: String,
    /// When the topic was set.
    pub at: Timestamp,
}
