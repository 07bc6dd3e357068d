//! Matches messages to local and remote subscribers, and fans them out.

pub(crate) mod fan_out;
pub(crate) mod interest;
pub(crate) mod matcher;
pub(crate) mod private;
pub(crate) mod remote;
pub(crate) mod subscribers;
