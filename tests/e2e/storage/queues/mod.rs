//! Durable queues: consumer groups, schedules and timers.

pub(crate) mod groups;
pub(crate) mod timers;
