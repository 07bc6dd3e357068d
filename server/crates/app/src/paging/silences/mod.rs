//! Silences, during which some channels page nobody and are not forwarded.

pub(crate) mod commands;
pub(crate) mod db;
