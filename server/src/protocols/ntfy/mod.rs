//! The ntfy-compatible HTTP API: publishing, message streams and account endpoints.

pub(crate) mod account;
pub(crate) mod actions;
mod filter;
mod json;
pub(crate) mod message;
pub(crate) mod publication;
pub(crate) mod stream;
mod template;
