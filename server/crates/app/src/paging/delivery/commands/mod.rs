//! The commands for routes, contact methods and providers.

pub(crate) mod contacts;
pub(crate) mod providers;
pub(crate) mod routes;
pub(crate) mod targets;
