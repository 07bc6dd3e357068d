//! Full-text search, and the index of mentions.
//!
//! The index only finds candidates. Each is checked against the stored message, so both backends
//! return the same results. An entry of the index holds hashes of words (see `terms`), and is
//! keyed by a hybrid logical clock (HLC) value, the column `hlc`. It covers all messages with
//! that value, of which there is usually one.
//!
//! [`index`] adds messages in batches, in HLC order, and advances two *watermarks*: one for durable
//! and one for write-behind messages. A message that is stored or changed behind its watermark is
//! added to `search_queue` by the same transaction. So every message is indexed, or ahead of its
//! watermark, or queued, or in SQLite's staging table. Queries scan the last three groups, which
//! are called the *backlog*.

mod backlog;
mod document;
mod indexer;
mod inverted_index;
mod mentions;
mod phrases;
mod query;
mod terms;
mod words;

pub(crate) use backlog::Watermarks;
pub use indexer::index;
pub(crate) use indexer::{forget, reindex};
pub use mentions::count_mentions;
pub use phrases::Phrases;
pub use query::{MAX_SCAN_BYTES, SearchMatches, SearchQuery, find};
