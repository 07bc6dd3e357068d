//! Safety of stored data: corruption, metadata, replay and retention.

pub(crate) mod database;
pub(crate) mod metadata;
pub(crate) mod replay;
pub(crate) mod retention;
