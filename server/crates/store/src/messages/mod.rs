//! The message log: channels, their stored messages, retention and the search index.

pub mod amendments;
pub mod channels;
pub mod convert;
pub mod history;
pub mod keys;
mod matching_channels;
pub mod page_start;
pub mod retention;
pub mod search;
pub mod unclean_stop;
