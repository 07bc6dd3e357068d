//! The database that all servers of a hub share: an SQLite file, `hubbub.db`, or a PostgreSQL database.
//!
//! This crate is plain functions that block: it knows no async runtime. The server
//! calls [`Database`] from the one thread that writes, and any number of [`Reader`]s from threads for blocking work.
//!
//! Whatever is written is borrowed ([`Record`], [`ChannelRow`], …), so that a message costs no allocation here.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! use hubbub_store::repository::history;
//! use hubbub_store::{Database, Durability, Payload, Range, Record, Sqlite};
//!
//! let now_ms = 1_797_532_800_000;
//! let mut database = Sqlite::open(folder.path())?;
//! let mut transaction = database.begin(Durability::Disk, &[])?;
//! let place = hubbub_shared::message_id::MessageId::place_at(now_ms);
//! let record = Record { place, at_ms: now_ms, from: "ann", payload: Payload::Text("hello"), ..Record::default() };
//! let seq = transaction.append("ops", 0, &record)?;
//! transaction.commit()?;
//!
//! let page = history::newest(&mut *database.reader()?, "ops", Range::ALL, 10, 1 << 20)?;
//! assert_eq!(page.iter().map(|(_, record)| record.payload.to_str()).collect::<Vec<_>>(), ["hello"]);
//! # assert_eq!(seq, 1);
//! # Ok(())
//! # }
//! ```

mod copy;
mod error;
mod key_expiry;
mod migrations;
mod page;
mod postgres;
pub mod repository;
mod respell;
pub mod sql;
mod sqlite;
mod traits;

pub use copy::{check_complete, copy, CopyStats};
pub use error::{Error, ErrorKind};
pub use hubbub_shared::encoding::Payload;
pub use page::Page;
pub use postgres::{PostgresUrl, Postgres};
pub use repository::retention::{Budget, Expiry};
pub use sql::{Param, Row, Sql, ToParam, Value};
pub use sqlite::{check, CheckReport, Sqlite, SqliteReader};
pub use traits::{WriteIntent, Database, Durability, Replication, HlcRange, Reader, Transaction, Watch};

use hubbub_shared::message::Item;

/// A message.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Record<'a> {
    /// Its place in time: the first part of its id. No two messages of one server have the same.
    pub hlc: u64,
    /// Its number in the channel.
    pub seq: u64,
    /// The id of the server run that accepted it.
    pub origin: &'a str,
    /// The number of the server that accepted it. A writer may omit its own.
    pub server: Option<u16>,
    /// When, in milliseconds since 1970.
    pub at_ms: i64,
    /// The publisher's name.
    pub from: &'a str,
    /// The payload.
    pub payload: Payload<'a>,
    /// Headers: a JSON object of strings.
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<&'a str>,
}

impl Default for Record<'_> {
    fn default() -> Self {
        let payload = Payload::Text("");
        let (hlc, seq, at_ms) = (0, 0, 0);
        Record { hlc, seq, origin: "", server: None, at_ms, from: "", payload, headers: None, reply: None }
    }
}

impl<'a> Record<'a> {
    /// Returns what its publisher has sent.
    pub fn item(&self) -> Item<'a> {
        Item { payload: self.payload, headers: self.headers, reply: self.reply.map(Into::into) }
    }

    /// What the message counts towards a limit in bytes: its payload, headers, publisher and reply channel.
    pub fn bytes(&self) -> u64 {
        let metadata = [Some(self.from), self.headers, self.reply];
        let metadata_len: usize = metadata.iter().flatten().map(|text| text.len()).sum();
        (self.payload.len() + metadata_len) as u64
    }
}

/// What is known of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ChannelRow<'a> {
    /// Its name.
    pub name: &'a str,
    /// When it was first used, in milliseconds since 1970.
    pub created_ms: i64,
    /// The number of its last message. Numbers are never used again, not even after the channel was deleted.
    pub last_seq: u64,
    /// How many messages were ever published to it.
    pub published: u64,
    /// Whether somebody created or described it, so that it stays.
    pub is_permanent: bool,
    /// The rule of a kept channel.
    pub retention: Option<RetentionLimits>,
    /// Whether any server has stored messages in it.
    pub has_messages: bool,
}

/// What a transaction has to know of a channel before it adds messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ChannelState {
    /// Whether it has a stored retention.
    pub is_durable: bool,
    /// The metadata version of its last deletion, or 0.
    pub deleted_version: i64,
    /// The number of its stored messages.
    pub messages: u64,
    /// Their size, as [`Record::bytes`] counts it.
    pub bytes: u64,
}

/// How long a channel keeps its messages. [`Database::clean`] deletes what is beyond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionLimits {
    /// For so many milliseconds; `None` is for ever.
    pub max_age_ms: Option<u64>,
    /// At most so many bytes, as [`Record::bytes`] counts them.
    pub max_bytes: Option<u64>,
}

/// Messages that were published with consecutive keys: a stem and a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DedupRecord {
    /// The number of the first key.
    pub number: u64,
    /// How many messages.
    pub count: u64,
    /// The number of the first message in its channel.
    pub seq: u64,
    /// The place of the first message.
    pub hlc: u64,
    /// The number of the server that accepted them, if that was another one.
    pub server: Option<u16>,
}
