//! Message history: durability, cursors, retention and exports.

pub(crate) mod backward;
mod cursors;
pub(crate) mod durable;
pub(crate) mod exports;
pub(crate) mod reads;
pub(crate) mod restart;
pub(crate) mod retention;
