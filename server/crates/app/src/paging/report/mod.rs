//! Reports, which sum up the alerts and pages of a period for each escalation policy.

pub(crate) mod commands;
pub(crate) mod db;
mod period;
