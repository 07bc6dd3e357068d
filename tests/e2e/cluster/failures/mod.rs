//! Crashes, network partitions and rolling restarts.

pub(crate) mod crashes;
pub(crate) mod gaps;
pub(crate) mod partitions;
pub(crate) mod rolling_restart;
