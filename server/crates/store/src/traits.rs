//! The traits implemented by the [`crate::Sqlite`] and [`crate::Postgres`] backends.

use crate::queue::{NewJob, QueueId};
use crate::{Budget, ChannelState, DedupRecord, Error, Expiry, PostgresUrl, Record, Sql};
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, Position};

/// The durability guarantee of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The data is on disk when `commit` returns, and survives a power failure.
    Sync,
    /// The data survives a process crash, but a power failure can lose the last few seconds of
    /// commits.
    Relaxed,
}

/// How much a transaction of background work may do, while other writes wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchSize {
    /// A millisecond or two of work, unless cleanup is behind. Used while publishers are waiting for
    /// commits.
    Small,
    /// Enough work that many messages share each page that is written.
    Large,
}

/// How much of a full disk's reserve a write may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// May not use the space that is reserved for paging.
    Ordinary,
    /// May use a quarter of the reserve, so that minor alerts leave room for critical ones.
    Alert,
    /// May use the whole reserve. For critical alerts, acknowledgments, timers and deliveries.
    Critical,
}

/// The state of the database's disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space that is left for messages, including the free pages inside the database.
    pub available: u64,
    pub total: u64,
}

/// An exclusive range of hybrid logical clock (HLC) values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HlcRange {
    /// The exclusive lower bound. To start at a given time, use `Hlc::at(time) - 1`.
    pub after: Hlc,
    /// The exclusive upper bound.
    pub before: Hlc,
}

impl HlcRange {
    /// The unbounded range.
    pub const ALL: HlcRange = HlcRange {
        after: Hlc::ZERO,
        before: Hlc::MAX,
    };
}

/// Declares that a transaction will write to a channel, so that the backend can take its locks and
/// prefetch idempotency keys up front.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteIntent {
    pub channel: String,
    /// The idempotency keys of the messages, each as a prefix and a range of numeric suffixes.
    pub keys: Vec<(String, std::ops::Range<u64>)>,
}

impl WriteIntent {
    /// Declares a write without idempotency keys.
    pub fn new(channel: &str) -> WriteIntent {
        WriteIntent {
            channel: channel.to_owned(),
            keys: Vec::new(),
        }
    }
}

/// The write side of a database. Each server writes its messages through exactly one.
pub trait Database: Send {
    /// Returns the number that identifies this server in message ids. It was chosen at random when
    /// the server first opened the database.
    fn server(&self) -> u16;
    /// Returns the greatest HLC value ever written. New values must be greater, even if the system
    /// clock went backward.
    fn last_hlc(&self) -> Hlc;
    /// Returns the name that identifies this database as the source of sequence numbers. It is the
    /// [`Record::origin`] of every durable message, whichever server wrote it.
    fn origin(&self) -> &str;
    /// Opens a reader, which can run on any thread concurrently with this writer.
    fn reader(&self) -> Result<Box<dyn Reader>, Error>;
    /// Returns a handle for [`crate::messages::search::index`], whose transactions run concurrently
    /// with this writer's. It connects on first use. Returns `None` if the backend allows only one
    /// write transaction at a time.
    fn concurrent_writer(&self) -> Option<Box<dyn Database>> {
        None
    }
    /// Returns how often the writer has reconnected. A failover may have undone its earlier commits,
    /// unless they were [`Durability::Sync`].
    fn reconnects(&self) -> u64 {
        0
    }
    /// Returns the path of the file if this is SQLite.
    fn path(&self) -> Option<&std::path::Path> {
        None
    }
    /// Returns the URL if this is PostgreSQL.
    fn postgres_url(&self) -> Option<&PostgresUrl> {
        None
    }
    /// Begins a transaction.
    fn begin<'a>(
        &'a mut self,
        durability: Durability,
        intents: &[WriteIntent],
    ) -> Result<Box<dyn Transaction + 'a>, Error>;
    /// Flushes all [`Durability::Relaxed`] commits to disk.
    fn sync(&mut self) -> Result<(), Error>;
    /// Deletes expired messages and the messages of deleted channels. Each call deletes about
    /// `limit` messages in one transaction, or fewer if they are large. Returns `true` if work
    /// remains, in which case it should be called again. Also shrinks the durable channels that
    /// this server has written to their byte limits.
    ///
    /// Passing a `budget` also starts a *sweep*, which scans all channels, and enforces the size
    /// limits during this call and the following ones. It shrinks every durable channel to its byte
    /// limit, and shrinks the largest non-durable channels until all of them together fit the
    /// budget. The oldest messages are deleted first.
    fn clean(
        &mut self,
        expiry: Expiry,
        budget: Option<Budget>,
        limit: usize,
    ) -> Result<bool, Error>;
    /// Returns the `limit` of [`Database::clean`] for a batch of this size.
    fn cleanup_batch(&self, size: BatchSize) -> usize;
    /// Returns `true` if, as of the last transaction, the disk had almost no space left for
    /// messages. Returns `false` if the backend cannot detect that.
    fn is_nearly_full(&self) -> bool {
        false
    }
    /// Returns the bytes that were left for messages at the last transaction, if they may be scarce.
    fn available_bytes(&self) -> Option<u64> {
        None
    }
    /// Frees some of the disk's reserve if the last transaction was [`Urgency::Critical`]. Call it
    /// after [`crate::ErrorKind::Full`]. Returns `true` if another attempt may now succeed.
    fn release_reserve(&mut self) -> bool {
        false
    }
    /// Copies committed changes from the write-ahead log into the main file, as far as active
    /// readers allow.
    fn checkpoint(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// Removes the old versions of deleted rows from the database's files, if the backend can and
    /// [`Sql::request_scrub`] has been called. If another connection prevents that, the request
    /// stays pending.
    fn scrub(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// Finalizes the database at shutdown. Must be the last call.
    fn finish(&mut self) -> Result<(), Error>;
}

impl dyn Database + '_ {
    /// Runs `work` in a transaction, and commits it unless `work` fails.
    pub fn transact(
        &mut self,
        durability: Durability,
        intents: &[WriteIntent],
        work: impl FnOnce(&mut dyn Transaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut transaction = self.begin(durability, intents)?;
        work(&mut *transaction)?;
        transaction.commit()
    }
}

/// A write transaction. Rolled back if it is dropped or any operation fails.
pub trait Transaction: Sql {
    /// Acquires the hub-wide lock, unless this transaction holds it already. It is held until the
    /// transaction ends, or is rolled back to an earlier savepoint.
    fn lock_hub(&mut self) -> Result<&mut dyn HubLock, Error>;
    /// Appends a message to a durable channel and returns its sequence number.
    ///
    /// `record.seq` is ignored. The assigned number is greater than both the channel's last stored
    /// sequence number and `floor`, the last sequence number in the hub's memory. If the message is
    /// already stored because this is a retry, its original sequence number is returned.
    fn append(&mut self, channel: &str, floor: Seq, record: &Record<'_>) -> Result<Seq, Error>;
    /// Returns the position of the last durable message, and blocks other writers of durable
    /// messages until this transaction ends.
    ///
    /// A *position* is the HLC value of a durable message, which orders it across all channels.
    /// Adding a message with the server number `MessageId::DURABLE` advances the position.
    fn last_position(&mut self) -> Result<Position, Error>;
    /// Makes a durable channel's sequence numbers start after `seq`, unless any have already been
    /// assigned.
    fn init_durable_seq(&mut self, channel: &str, seq: Seq) -> Result<(), Error>;
    /// Stores a message of a non-durable channel under its existing sequence number. Does nothing
    /// if it is already stored.
    fn save(&mut self, channel: &str, record: &Record<'_>) -> Result<(), Error>;
    /// Writes a few messages to the backend's staging table, which buffers them for a later bulk
    /// insert. Returns `false`, and stores nothing, if the backend has no such table or declines to
    /// use it.
    ///
    /// This is a cheaper equivalent of calling [`Transaction::save`] for each record, then
    /// [`Transaction::update_counters`] with `published`, and then
    /// [`crate::messages::retention::trim`] with `limits`.
    fn stage(
        &mut self,
        _channel: &str,
        _records: &[Record<'_>],
        _published: u64,
        _limits: (u64, u64),
    ) -> Result<bool, Error> {
        Ok(false)
    }
    /// Moves all staged messages to the main table, so that [`Transaction::save`] knows of them.
    fn merge_staged(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// Inserts a row of the [`crate::journal`]. It may use only the disk space that is left for
    /// messages.
    fn append_to_journal(&mut self, id: i64, origin: &str, entries: &[u8]) -> Result<(), Error>;
    /// Records a non-durable channel's last sequence number and how many messages were ever
    /// published to it. Both include messages that are never saved.
    fn update_counters(
        &mut self,
        channel: &str,
        last_seq: Seq,
        published: u64,
        now: Timestamp,
    ) -> Result<(), Error>;
    /// Returns a channel's state and locks it until this transaction ends.
    fn channel_state(&mut self, name: &str) -> Result<ChannelState, Error>;
    /// Writes back and discards the cached copy of a channel's row. Must be called before modifying
    /// the row with SQL.
    fn flush_channel(&mut self, name: &str) -> Result<(), Error>;
    /// Replaces a channel's row with an empty one that continues its sequence numbers, leaving the
    /// old messages to [`Database::clean`]. Used by [`crate::messages::channels::delete`].
    fn reset_channel(&mut self, name: &str) -> Result<(), Error>;
    /// Removes a channel that was evicted from memory, unless it is permanent, durable, marked as
    /// deleted or used by other servers.
    ///
    /// Returns the HLC value of the channel's last message, or 0 if the channel is not removed. A
    /// backend that only decides at the commit returns the HLC value in both cases.
    fn evict_channel(&mut self, name: &str) -> Result<Hlc, Error>;
    /// Returns the records of earlier publishes to a channel whose idempotency keys have this
    /// prefix and a suffix in `numbers`.
    fn find_dedup_records(
        &mut self,
        channel: &str,
        prefix: &str,
        numbers: std::ops::Range<u64>,
    ) -> Result<Vec<DedupRecord>, Error>;
    /// Stores the idempotency keys of published messages. They expire after a few minutes.
    fn save_dedup_record(
        &mut self,
        channel: &str,
        prefix: &str,
        record: &DedupRecord,
        now: Timestamp,
    ) -> Result<(), Error>;
    /// Returns the version of the consumer groups, as of the start of the transaction or later.
    fn groups_version(&mut self) -> Result<i64, Error>;
    /// Returns the version of the MQTT sessions, as of the start of the transaction or later. It is
    /// read together with [`Transaction::groups_version`].
    fn sessions_version(&mut self) -> Result<i64, Error>;
    /// Adds `jobs` to each consumer group, skipping any job whose key is already in that group's
    /// queue. This is on the publish path, so a backend may buffer the write and report errors
    /// later.
    fn enqueue_for_groups(&mut self, groups: &[QueueId], jobs: &[NewJob<'_>]) -> Result<(), Error> {
        crate::queue::enqueue_for_groups(self, groups, jobs)
    }
    /// Lets this transaction free pages without zeroing them, which saves disk writes. It must not
    /// change any table that holds the content of messages.
    fn skip_zeroing(&mut self) -> Result<(), Error> {
        Ok(())
    }
    /// Sets the urgency of the following statements. A transaction begins as
    /// [`Urgency::Ordinary`]. Has no effect on a backend without a disk reserve.
    fn set_urgency(&mut self, _urgency: Urgency) -> Result<(), Error> {
        Ok(())
    }
    /// Measures the disk, and refills its reserve if there is room. Returns `None` if the backend
    /// cannot see its disk.
    fn check_disk(&mut self) -> Result<Option<DiskSpace>, Error> {
        Ok(None)
    }
    /// Sets a savepoint, which lasts until it is released or rolled back to. Savepoints do not nest.
    fn savepoint(&mut self) -> Result<(), Error>;
    /// Ends the savepoint, and keeps the writes that followed it.
    fn release_savepoint(&mut self) -> Result<(), Error>;
    /// Ends the savepoint, and undoes the writes that followed it.
    fn roll_back_to_savepoint(&mut self) -> Result<(), Error>;
    /// Commits the transaction. After any error other than [`crate::ErrorKind::InDoubt`], nothing
    /// was written and no sequence numbers were consumed.
    fn commit(self: Box<Self>) -> Result<(), Error>;
}

/// A transaction that holds the hub-wide lock, which serializes it with those of all other servers.
///
/// Only backends implement this trait, and they hand out their transactions as `dyn Transaction`.
/// A `&mut dyn HubLock` can therefore only come from [`Transaction::lock_hub`]. It coerces to
/// `&mut dyn Transaction` and to `&mut dyn Sql`.
pub trait HubLock: Transaction {}

/// A read-only connection that runs concurrently with the writer. Each statement sees the
/// latest commit, unless it runs in a [`snapshot`].
pub trait Reader: Sql + Send {
    /// The dyn-compatible form of [`snapshot`]. Calls `work` once, or fails.
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error>;
    /// Returns a number that changes on every reconnect. After a failover, the new primary may be
    /// missing recent commits.
    fn generation(&self) -> u64 {
        0
    }
    /// Returns the size of SQLite's write-ahead log, which cannot be reused during a read.
    fn log_bytes(&self) -> u64 {
        0
    }
    /// Makes subsequent pages omit expired messages, even if they have not been deleted yet.
    fn set_expiry(&mut self, expiry: Expiry);
    /// Returns the value last passed to [`Reader::set_expiry`], or [`Expiry::NEVER`].
    fn expiry(&self) -> Expiry;
}

/// Runs `work` on one consistent snapshot of the database. Snapshots must not be nested.
///
/// # Errors
/// Fails if `work` does, or if the database is unavailable.
pub fn snapshot<T>(
    reader: &mut dyn Reader,
    mut work: impl FnMut(&mut dyn Reader) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut output = None;
    reader.with_snapshot(&mut |reader| work(reader).map(|value| output = Some(value)))?;
    Ok(output.expect("the work has succeeded"))
}

/// The replication state of the database, which determines the failures that a commit survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    /// The database is unreachable or rejects writes.
    Unavailable,
    /// The synchronous replica is down, so commits would block.
    ReplicaDown,
    /// An SQLite file. Commits survive a crash, but not the loss of the file.
    LocalFile,
    /// PostgreSQL without a replica. Commits survive a crash, but not the loss of the disk.
    Standalone,
    /// Asynchronous replication. A failover can lose the most recent commits.
    Async,
    /// Synchronous replication. Commits survive the loss of either machine.
    Sync,
}
