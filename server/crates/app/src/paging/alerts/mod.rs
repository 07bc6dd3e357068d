//! Alerts: problems that are open, acknowledged or resolved.
//!
//! An alert changes state only through a message with the `alert` header, in the transaction that
//! stores that message ([`transition`]). The same transaction creates the notifications that are
//! due ([`escalation`]), and sets a timer for the next ones ([`timers`]).
//!
//! Commands, links, webhooks and timers all publish such a message. It is alone in its batch, so that a
//! storm queues little work. The hub rewrites it to show the resulting state, and makes it quiet unless
//! it is news.

mod answers;
pub(crate) mod ask;
mod clock;
pub(crate) mod commands;
pub mod db;
pub(crate) mod escalation;
mod feedback;
mod group;
mod info;
pub(crate) mod key;
pub(crate) mod links;
mod list;
pub(crate) mod outsiders;
mod ownership;
pub(crate) mod question;
pub(crate) mod quota;
pub(crate) mod reminder;
pub(crate) mod responders;
pub(crate) mod timeline;
pub(crate) mod timers;
pub(crate) mod transition;
