//! The database shared by all servers of a hub: an SQLite file (`hubbub.db`) or PostgreSQL.
//!
//! This crate has the schema, the message log ([`messages`]) and its [`journal`], the job [`queue`] and the change
//! [`feed`]s. The queries of a feature are in that feature's `db` module.
//!
//! Async code passes closures to a [`Store`], whose threads run them against a blocking API: one
//! [`Database`] on the writer thread, and [`Reader`]s on the others. Writes take borrowed data such
//! as [`Record`] to avoid an allocation per message.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! use hubbub_shared::Timestamp;
//! use hubbub_shared::message::{Seq, id::Hlc};
//! use hubbub_store::messages::history;
//! use hubbub_store::{Database, Durability, Payload, HlcRange, Record, Sqlite};
//!
//! let now = Timestamp::from_unix_ms(1_797_532_800_000);
//! let mut database = Sqlite::open(dir.path())?;
//! let mut transaction = database.begin(Durability::Sync, &[])?;
//! let hlc = Hlc::at(now);
//! let payload = Payload::Text("hello");
//! let record = Record { hlc, at: now, from: "ann", payload, ..Record::default() };
//! let seq = transaction.append("ops", Seq::ZERO, &record)?;
//! transaction.commit()?;
//!
//! let page = history::newest(&mut *database.reader()?, "ops", HlcRange::ALL, 10, 1 << 20)?;
//! let texts: Vec<_> = page.iter().map(|(_, record)| record.payload.to_str()).collect();
//! assert_eq!(texts, ["hello"]);
//! # assert_eq!(seq.get(), 1);
//! # Ok(())
//! # }
//! ```

pub mod copy;
mod error;
pub mod feed;
pub mod hints;
pub mod journal;
mod key_expiry;
pub mod messages;
mod migrations;
mod page;
mod postgres;
mod queries;
pub mod queue;
pub mod sql;
mod sqlite;
mod threads;
mod traits;
mod upgrade_notices;

pub use copy::{CopyStats, check_complete, copy};
pub use error::{Error, ErrorKind};
pub use hubbub_shared::encoding::Payload;
pub use messages::retention::{Budget, ChannelPredicate, Expiry};
pub use page::{Page, count_fitting};
pub use postgres::{
    Postgres, PostgresUrl, PostgresWatch, Timeline, TimelineFence, rebuild_indexes, take_incoming,
};
pub use queries::{PAGE_ROWS, first_accepted, now, prefix_end};
pub use sql::{Execution, FromRow, Param, Row, Sql, SqlExt, SqlValue, ToParam};
pub use sqlite::{CheckReport, Sqlite, SqliteReader, check, make_room};
pub use threads::{
    ALL_CHANNELS, Callback, CommitHook, Pending, READ_TIMEOUT, Store, WriteOp, read_error, restore,
    run_store_callbacks, to_stored_record,
};
pub use traits::{
    BatchSize, Database, DiskSpace, Durability, HlcRange, HubLock, Reader, Replication,
    Transaction, Urgency, WriteIntent, snapshot,
};

use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::message::{Item, Seq};
use hubbub_shared::{Retention, Timestamp};

/// A borrowed message, as stored in the history.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Record<'a> {
    /// The hybrid logical clock value in the message's id. Unique among the messages of one server.
    pub hlc: Hlc,
    /// The sequence number within the channel.
    pub seq: Seq,
    /// The name of the counter that assigned `seq`. Each start of a server has its own origin, and
    /// all durable messages have the origin of the database.
    pub origin: &'a str,
    /// The number of the server that accepted the message. When writing, `None` means this server.
    pub server: Option<u16>,
    /// The publish time.
    pub at: Timestamp,
    /// The publisher's name.
    pub from: &'a str,
    pub payload: Payload<'a>,
    /// The headers, as a JSON object of strings.
    pub headers: Option<&'a str>,
    /// The channel to reply to.
    pub reply: Option<&'a str>,
}

impl<'a> Record<'a> {
    /// Returns the message's id. Panics if `server` is `None`, which it never is in a [`Page`].
    pub fn id(&self) -> MessageId {
        MessageId {
            hlc: self.hlc,
            server: self.server.expect("a stored message has a server number"),
        }
    }

    /// Returns the payload, headers and reply channel.
    pub fn item(&self) -> Item<'a> {
        Item {
            payload: self.payload,
            headers: self.headers,
            reply: self.reply.map(Into::into),
        }
    }

    /// Returns the size that counts toward byte limits: the payload, headers, publisher name and
    /// reply channel.
    pub fn bytes(&self) -> u64 {
        let metadata = [Some(self.from), self.headers, self.reply];
        let metadata_len: usize = metadata.iter().flatten().map(|text| text.len()).sum();
        (self.payload.len() + metadata_len) as u64
    }
}

/// A channel's stored counters and settings, as listed by [`messages::channels::for_each_row`].
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ChannelRow<'a> {
    pub name: &'a str,
    /// The time at which the channel was first used.
    pub created_at: Timestamp,
    /// The last sequence number. Sequence numbers are never reused, even after the channel is
    /// deleted.
    pub last_seq: Seq,
    /// The total number of messages ever published.
    pub published: u64,
    /// Whether the channel was explicitly created or configured, and so exists until it is deleted.
    pub is_permanent: bool,
    /// The retention limits, if the channel is durable.
    pub retention: Option<Retention>,
    /// Whether the channel counts toward the disk budget although it is durable.
    pub has_disk_share: bool,
    /// Whether the channel has stored messages from any server.
    pub has_messages: bool,
}

/// The channel state that a transaction checks before adding messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ChannelState {
    /// The last sequence number that the database has assigned to a durable message, or 0.
    pub durable_seq: Seq,
    /// The HLC value of the last message, or 0. New messages must have a greater one.
    pub last_hlc: Hlc,
    /// Whether the channel has stored retention limits.
    pub is_durable: bool,
    /// Whether the channel has a monitor.
    pub is_monitored: bool,
    /// The version of the channel metadata at which the channel was last deleted, or 0 if it never
    /// was.
    pub deleted_version: i64,
    /// The number of stored messages.
    pub messages: u64,
    /// The total [`Record::bytes`] of the stored messages.
    pub bytes: u64,
    /// The part of `messages` and `bytes` that people had typed when the channel was last shrunk.
    pub typed_messages: u64,
    pub typed_bytes: u64,
}

/// A batch of published messages whose idempotency keys share a prefix and have consecutive numeric
/// suffixes. Used to detect duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DedupRecord {
    /// The numeric suffix of the first key.
    pub number: u64,
    /// The number of messages.
    pub count: u64,
    /// The sequence number of the first message.
    pub seq: Seq,
    /// The HLC value of the first message.
    pub hlc: Hlc,
    /// The number of the server that accepted the messages. When writing, `None` means this server.
    pub server: Option<u16>,
}
