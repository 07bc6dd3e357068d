//! The rules of paging: [`alerts`] decide when somebody is paged, [`oncall`] decides who, and
//! [`delivery`] sends the page.
//!
//! These rules run inside the transaction that accepts a message, so `hubbub_app` depends on this
//! crate. The commands and timers, which publish messages, are in its `paging` module.

pub mod alerts;
pub mod delivery;
pub mod oncall;
pub mod time;
