//! The message log: channels, their stored messages, retention and the search index.

pub mod amendments;
pub mod channels;
pub mod convert;
pub mod history;
mod matching_channels;
pub mod retention;
pub mod search;
