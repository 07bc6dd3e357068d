//! Commands for alerts, monitors and silences, for who is paged, and for routes.

pub(crate) mod alerts;
pub(crate) mod calendar;
pub(crate) mod contacts;
pub(crate) mod links;
pub(crate) mod monitors;
pub(crate) mod oncall;
pub(crate) mod pings;
pub(crate) mod policies;
pub(crate) mod providers;
pub(crate) mod rotations;
pub(crate) mod routes;
pub(crate) mod self_check;
pub(crate) mod silences;
pub(crate) mod timer_tasks;

mod arguments;
pub(crate) mod change;
pub mod emergencies;
mod lists;
mod policy_warnings;
mod problems;
mod targets;
pub mod timers;
