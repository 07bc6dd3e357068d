//! Commands for routes, alerts, silences and monitors.

pub(crate) mod alerts;
pub(crate) mod links;
pub(crate) mod monitors;
pub(crate) mod pings;
pub(crate) mod route_test;
pub(crate) mod routes;
pub(crate) mod self_check;
pub(crate) mod silences;
pub(crate) mod timer_tasks;

mod arguments;
mod lists;
mod problems;
mod timers;
