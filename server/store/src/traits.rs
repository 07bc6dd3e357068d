//! The interface of a database. [`crate::Sqlite`] is shared by the servers of one machine, and [`crate::Postgres`] by those of
//! several.

use crate::repository::queue::{NewJob, QueueId};
use crate::{Budget, ChannelRow, ChannelState, Error, Expiry, Record, Sql, DedupRecord};
use std::time::Duration;

/// What a commit survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// It is on disk when `commit` returns: it survives a power cut.
    Sync,
    /// It survives a killed process. A power cut may take the last seconds, but nothing older.
    Relaxed,
}

/// The places between two others, without these.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HlcRange {
    /// Only later places. For a time, that is one less than `MessageId::hlc_at`.
    pub after: u64,
    /// Only earlier places.
    pub before: u64,
}

impl HlcRange {
    /// All places.
    pub const ALL: HlcRange = HlcRange { after: 0, before: u64::MAX };
}

/// Messages that a transaction will add to a channel. A database with other writers wants to know before.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteIntent {
    /// The channel.
    pub channel: String,
    /// The keys of the messages: a stem, and numbers.
    pub keys: Vec<(String, std::ops::Range<u64>)>,
}

/// The writing side of a database. A server has one.
pub trait Database: Send {
    /// The number of this server, for the ids of its messages. It was chosen at random when the server first came.
    fn server(&self) -> u16;
    /// The largest place ever written. New ones must be larger, even if the clock went back.
    fn last_hlc(&self) -> u64;
    /// Returns the `origin` of the messages that all servers number together, those of durable channels.
    fn origin(&self) -> &str;
    /// Opens a reader. It works beside this writer, on any thread.
    fn reader(&self) -> Result<Box<dyn Reader>, Error>;
    /// Opens a connection that observes what others write.
    fn watch(&self) -> Result<Box<dyn Watch>, Error>;
    /// Begins a transaction. Nothing of it is there until it is committed.
    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error>;
    /// Writes everything to disk that was committed [`Durability::Relaxed`].
    fn sync(&mut self) -> Result<(), Error>;
    /// Deletes expired messages and those of deleted channels: about `most` in one transaction, and fewer if they are large.
    /// Returns whether there is more to do: call it again then.
    ///
    /// With a `budget`, it also scans all channels, and this and the following calls delete the oldest messages of those that
    /// are too large: of durable ones beyond their byte limit, and of the largest others until all these together are within the
    /// budget.
    fn clean(&mut self, expiry: Expiry, budget: Option<Budget>, limit: usize) -> Result<bool, Error>;
    /// Returns whether the disk had next to no room for messages at the last transaction, as far as that is known.
    fn is_nearly_full(&self) -> bool {
        false
    }
    /// Copies committed changes from the write-ahead log into the main file, as far as running reads allow.
    fn checkpoint(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// The server stops. Call it last.
    fn finish(&mut self) -> Result<(), Error>;
}

/// Everything that can be written, in one transaction. It is rolled back if it is dropped, or if any part of it fails.
pub trait Transaction: Sql {
    /// Adds a message to a kept channel and returns its number: the next one after the channel's last and after `floor`, the
    /// last that the hub knows. `record.seq` is ignored. If the place is there already, because this is a retry, nothing is
    /// added, and the number is that of the first time.
    fn append(&mut self, channel: &str, floor: u64, record: &Record<'_>) -> Result<u64, Error>;
    /// Takes the commit lock of durable messages, and returns the last position. Adding a message with the server number
    /// `MessageId::DURABLE` advances it.
    fn last_position(&mut self) -> Result<u64, Error>;
    /// The place of a channel's last message, or 0. A new one must have a later place.
    fn last_hlc_of(&mut self, channel: &str) -> Result<u64, Error>;
    /// Makes the common sequence numbers of a channel continue after `seq`, unless they have begun.
    fn init_durable_seq(&mut self, channel: &str, seq: u64) -> Result<(), Error>;
    /// Adds a message to a recent channel. It has its number already. Does nothing if the place is there.
    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error>;
    /// Does what [`Transaction::save`] for each of a channel's latest messages, [`Transaction::update_counters`] and
    /// [`crate::repository::retention::trim`] with `limits` do, if the database has a way to write less for so few. Returns false
    /// if it has not added them.
    fn stage(
        &mut self,
        _channel: &str,
        _records: &[Record<'_>],
        _published: u64,
        _limits: (u64, u64),
    ) -> Result<bool, Error> {
        Ok(false)
    }
    /// Records the last number of a recent channel, and how many messages were ever published to it: most may never be
    /// saved.
    fn update_counters(&mut self, channel: &str, last_seq: u64, published: u64, now_ms: i64) -> Result<(), Error>;
    /// Returns the state of a channel, which no other transaction can change before this one ends.
    fn channel_state(&mut self, name: &str) -> Result<ChannelState, Error>;
    /// Writes and discards the cached copy of a channel's row. Call it before changing the row with SQL.
    fn flush_channel(&mut self, name: &str) -> Result<(), Error>;
    /// Replaces a channel's row with an empty one that continues its numbers. [`Database::clean`] deletes the old messages.
    /// This is a part of [`crate::repository::channels::delete`].
    fn reset_channel(&mut self, name: &str) -> Result<(), Error>;
    /// Removes an evicted channel, unless it is permanent or durable, was deleted, or is used by other servers.
    /// If it may have been removed, returns the place of its last message, and otherwise 0.
    fn evict_channel(&mut self, name: &str) -> Result<u64, Error>;
    /// Messages of a channel that were taken under these keys before: those with the stem and one of the numbers.
    fn find_dedup_records(
        &mut self,
        channel: &str,
        prefix: &str,
        numbers: std::ops::Range<u64>,
    ) -> Result<Vec<DedupRecord>, Error>;
    /// Remembers for some minutes under which keys messages were taken.
    fn save_dedup_record(&mut self, channel: &str, prefix: &str, record: &DedupRecord, now_ms: i64) -> Result<(), Error>;
    /// Returns [`crate::repository::groups::version`], as of the start of the transaction or later.
    fn groups_version(&mut self) -> Result<i64, Error>;
    /// Returns the version of [`crate::repository::sessions::changes`], as of the start of the transaction or later. It is read
    /// together with [`Transaction::groups_version`].
    fn sessions_version(&mut self) -> Result<i64, Error>;
    /// Adds jobs to each of the consumer groups, except for those whose key the group has. This is part of publishing, so
    /// a database may buffer them, and report an error later.
    fn enqueue_for_groups(&mut self, groups: &[QueueId], jobs: &[NewJob<'_>]) -> Result<(), Error> {
        crate::repository::groups::enqueue(self, groups, jobs)
    }
    /// Removes the first messages that applications have published to these channels: at most `most` of about `bytes`. They
    /// have no place, time or number yet. The transaction must have begun with the channels.
    /// The callback gets the channel and the message.
    fn take_incoming(
        &mut self,
        _channels: &[&str],
        _max_messages: usize,
        _max_bytes: usize,
        _visit: &mut dyn FnMut(&str, Record<'_>),
    ) -> Result<(), Error> {
        Ok(())
    }
    /// Makes generated ids continue after the rows that were inserted with explicit ones.
    fn advance_sequences(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// Commits. After any error but [`crate::Kind::InDoubt`], nothing of the transaction is there, and no number is used up.
    fn commit(self: Box<Self>) -> Result<(), Error>;
}

/// Reads beside the writer, from any thread. Each call sees one moment of the database and ends quickly.
pub trait Reader: Sql + Send {
    /// Runs several statements on one consistent snapshot of the database.
    fn snapshot(&mut self, work: &mut dyn FnMut(&mut dyn Sql) -> Result<(), Error>) -> Result<(), Error>;
    /// Returns a number that changes with each new connection, which may be to a replica that has lost commits.
    fn generation(&self) -> u64 {
        0
    }
    /// Omits expired messages from the following pages, even if they are not deleted yet.
    fn set_expiry(&mut self, expiry: Expiry);
    /// Returns what was last passed to [`Reader::set_expiry`], or [`Expiry::NEVER`].
    fn expiry(&self) -> Expiry;
    /// Calls `each` for every channel, also for the deleted ones.
    fn channels(&mut self, visit: &mut dyn FnMut(ChannelRow<'_>)) -> Result<(), Error>;
}

/// What a shared database can promise for a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    /// Nothing: it does not answer, or refuses.
    Unavailable,
    /// Nothing: a commit would wait for a replica that is away.
    ReplicaDown,
    /// It survives a crash, but not the loss of the SQLite file.
    LocalFile,
    /// It survives a crash, but not the loss of the database's disk.
    Standalone,
    /// It survives the loss of one of two machines, except in its first moments.
    Async,
    /// It survives the loss of one of two machines.
    Sync,
}

/// Looks at what others do in a shared database.
pub trait Watch: Send {
    /// Returns when an application may have published something, and after this time in any case.
    fn wait(&mut self, timeout: Duration) -> Result<(), Error>;
    /// The channels of the first messages that applications have published, if this server is to take them.
    fn incoming(&mut self, limit: usize) -> Result<Vec<String>, Error>;
    /// What a commit survives right now.
    fn replication(&mut self) -> Result<Replication, Error>;
}
