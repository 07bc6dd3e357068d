//! The ntfy-compatible HTTP API: publishing, message streams and account endpoints.

pub(crate) mod account;
pub(crate) mod buttons;
mod filter;
pub(crate) mod json;
pub(crate) mod message;
pub(crate) mod publication;
pub(crate) mod stream;
pub(crate) mod template;
