//! Discovery, peer authentication and load balancing.

pub(crate) mod discovery;
pub(crate) mod intruders;
pub(crate) mod load_balancing;
pub(crate) mod secrets;
