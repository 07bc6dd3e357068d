//! Monitors, which open an alert when a job stops pinging or a device stops publishing.

pub(crate) mod activity;
pub(crate) mod commands;
mod cron;
pub mod db;
pub(crate) mod pings;
pub(crate) mod state;
mod timers;
