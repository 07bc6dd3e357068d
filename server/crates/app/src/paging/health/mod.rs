//! Self-monitoring: checks that the hub can page, raises its own alerts, and detects its outages.

pub(crate) mod liveness;
mod notice;
mod problems;
pub(crate) mod self_check;
pub(crate) mod status;
pub(crate) mod unchecked;
pub(crate) mod watchdog;
