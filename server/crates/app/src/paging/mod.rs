//! Paging: [`alerts`] and [`monitors`] decide when somebody is paged, [`oncall`] decides who, and
//! [`delivery`] sends the page.

pub mod alerts;
pub mod delivery;
pub(crate) mod health;
mod hub_message;
pub mod monitors;
pub(crate) mod oncall;
pub(crate) mod rekey;
pub(crate) mod report;
pub(crate) mod silences;
pub(crate) mod state;
pub(crate) mod tasks;
mod time;

pub(crate) mod arguments;
pub(crate) mod change;
mod lists;
