//! Monitors, which open an alert when a job or a device does not report in time, a reading breaks a
//! condition, or an address does not answer.

pub(crate) mod activity;
mod add;
mod advice;
mod blind;
pub(crate) mod cache;
mod cause;
mod changes;
mod checks;
pub(crate) mod clock_step;
pub(crate) mod commands;
mod condition;
#[cfg(test)]
mod condition_tests;
mod cron;
pub mod db;
pub mod definition;
mod faults;
mod fields;
mod fleet;
pub(crate) mod history;
mod hold;
mod impact;
mod judge;
pub(crate) mod list;
mod monitor;
pub(crate) mod needs;
mod options;
pub(crate) mod patterns;
pub(crate) mod pings;
mod preview;
pub(crate) mod probes;
mod reading;
pub(crate) mod readings;
pub(crate) mod recheck;
pub(crate) mod record;
mod review;
mod rules;
mod runs;
pub(crate) mod state;
mod status;
pub(crate) mod status_page;
mod syntax;
pub(crate) mod texts;
mod timers;
mod uptime;
pub(crate) mod wills;
