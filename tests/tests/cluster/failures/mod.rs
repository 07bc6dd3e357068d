//! Crashes, network partitions and rolling restarts.

pub(crate) mod crashes;
pub(crate) mod gaps;
#[cfg(feature = "system")]
pub(crate) mod partitions;
pub(crate) mod rolling_restart;
