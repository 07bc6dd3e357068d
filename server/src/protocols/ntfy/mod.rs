//! The ntfy-compatible HTTP API: publishing, message streams and account endpoints.

pub mod account;
pub mod actions;
mod filter;
mod json;
pub mod message;
pub mod publication;
pub mod stream;
mod template;
