//! The API of ntfy, for its apps and for the many tools that speak it: how messages are published and written, streams of
//! them, and accounts.

pub mod account;
pub mod actions;
mod filter;
mod json;
pub mod message;
pub mod publication;
pub mod stream;
mod template;
