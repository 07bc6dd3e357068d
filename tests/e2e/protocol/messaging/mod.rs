//! Channels, messages, groups and schedules.

pub(crate) mod channels;
pub(crate) mod consumer_groups;
pub(crate) mod idempotency;
pub(crate) mod messages;
pub(crate) mod queue_groups;
pub(crate) mod schedules;
