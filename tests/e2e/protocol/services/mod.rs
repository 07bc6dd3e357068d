//! Built-in services, and services that clients provide.

pub(crate) mod builtin;
pub(crate) mod providers;
