//! The hub's watch over itself: whether it can page, its own alerts, and its outages.

pub(crate) mod liveness;
mod problems;
pub(crate) mod self_check;
pub(crate) mod status;
pub(crate) mod watchdog;
