//! Tests flushes on a database in memory.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::journal::JournalEntry;
use crate::messages::channels::for_each_row;
use crate::threads::{StoreShared, WriteOp};
use crate::{BatchSize, Durability, SqlExt, Sqlite, Transaction};
use hubbub_broker::{Broker, DeliveryScope, Item, Metadata, Now, Publisher, TurnContext};
use hubbub_shared::clock::{self, Reading};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::Limits;
use hubbub_shared::token_bucket::TokenBucket;
use parking_lot::Mutex;

/// Returns a broker with `limits`, and its writer on a database in memory.
fn broker_and_writer(limits: Limits) -> (Arc<Broker>, DatabaseWriter) {
    let broker = Broker::new("alpha", "alpha-1", limits, Default::default(), Vec::new());
    let broker = Arc::new(broker);
    broker.channels.history.resume(7, Hlc::ZERO);
    let database = Box::new(Sqlite::in_memory(1 << 28).unwrap());
    let callbacks = async_channel::unbounded().0;
    let writer = DatabaseWriter::new(database, &broker, Arc::default(), None, callbacks);
    (broker, writer)
}

fn publish(broker: &Broker, name: &str, text: &str, count: usize) {
    let channel = broker.channels.open(name, Now::read()).unwrap();
    let items = vec![Item::new(Payload::Text(text)); count];
    let publisher = Publisher::named("a", DeliveryScope::Cluster);
    let mut turn = TurnContext::new(Now::read());
    broker
        .publish(&channel, &publisher, &items, &mut turn)
        .unwrap();
}

/// Returns the number of a channel's stored messages, including staged ones.
fn stored(writer: &DatabaseWriter, name: &str) -> u64 {
    let select = "SELECT count(*) FROM history WHERE channel = $1";
    let mut reader = writer.database.reader().unwrap();
    reader.query_one(select, &[&name]).unwrap()
}

/// Makes `writer` use small batches until the returned time.
fn use_small_batches(writer: &mut DatabaseWriter) -> Instant {
    let later = clock::now() + Duration::from_secs(600);
    *writer.shared.commits.lock() = Some(TokenBucket::new(later));
    writer.background_started = later;
    later
}

fn after(elapsed: Duration) -> Reading {
    Reading {
        monotonic: clock::now() + elapsed,
        wall: clock::wall() + elapsed,
    }
}

#[test]
fn concurrent_requests_share_one_transaction() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let channels = ["a", "b", "c"].map(|name| broker.channels.open(name, Now::read()).unwrap());
    let publisher = Publisher::named("ann", DeliveryScope::Cluster);

    // The messages of the second round are staged.
    for round in 1..=2 {
        for channel in &channels {
            let items = [Item::new(Payload::Text("x"))];
            let mut turn = TurnContext::new(Now::read());
            broker
                .publish(channel, &publisher, &items, &mut turn)
                .unwrap();
        }
        let (mut requests, results): (Vec<_>, Vec<_>) = channels
            .windows(2)
            .map(|pair| {
                let (done, result) = oneshot::channel();
                let request = FlushRequest {
                    channels: pair.to_vec(),
                    includes_backlog: false,
                    done,
                };
                (request, result)
            })
            .unzip();
        let deadline = clock::now() + Duration::from_secs(600);
        run_round(&mut writer, &mut requests, deadline).unwrap();

        for mut result in results {
            assert_eq!(result.try_recv(), Ok(Some(true)));
        }
        // The histogram has no accessor for its number of observations.
        let commits = format!("{:?}", broker.counters.commit_latency.0);
        assert!(commits.contains(&format!("count: {round},")), "{commits}");
        let mut reader = writer.database.reader().unwrap();
        let stored: u64 = reader
            .query_one("SELECT count(*) FROM history", &[])
            .unwrap();
        assert_eq!(stored, 3 * round);
    }
}

#[test]
fn nothing_is_staged_among_many_channels_or_frequent_commits() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let staged_after_flush = |writer: &mut DatabaseWriter, channels: u32| -> u64 {
        for n in 0..channels {
            publish(&broker, &format!("sensor.{n}"), "x", 1);
        }
        let deadline = clock::now() + Duration::from_secs(6_000);
        assert!(writer.flush_until(deadline).unwrap());
        let mut reader = writer.database.reader().unwrap();
        let select = "SELECT count(*) FROM staged_message";
        reader.query_one(select, &[]).unwrap()
    };

    clock::scope(after(Duration::ZERO), || {
        // A channel's first message is never staged.
        assert_eq!(staged_after_flush(&mut writer, 10), 0);
        assert_eq!(staged_after_flush(&mut writer, 10), 10);
        assert_eq!(staged_after_flush(&mut writer, 300), 10);
        assert_eq!(staged_after_flush(&mut writer, 10), 10);
        clock::set(after(Duration::from_secs(10)));
        assert_eq!(staged_after_flush(&mut writer, 10), 20);
        use_small_batches(&mut writer);
        assert_eq!(staged_after_flush(&mut writer, 10), 20);
    });
}

/// A publisher that always has an operation queued. It records how many messages each one finds.
#[derive(Clone)]
struct Observer {
    shared: Arc<StoreShared>,
    counts: Arc<Mutex<Vec<u64>>>,
    commit_time: Duration,
}

impl Observer {
    /// Makes 200 commits, and leaves the next one queued.
    fn start(writer: &mut DatabaseWriter, commit_time: Duration) -> Observer {
        let observer = Observer {
            shared: writer.shared.clone(),
            counts: Arc::default(),
            commit_time,
        };
        writer.commit(vec![Box::new(observer.clone())]);
        for _ in 1..200 {
            writer.yield_to_commits();
        }
        observer
    }
}

impl WriteOp for Observer {
    fn bytes(&self) -> usize {
        0
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Broker) -> Result<(), Error> {
        let count = transaction.query_one("SELECT count(*) FROM history", &[])?;
        self.counts.lock().push(count);
        clock::set(after(self.commit_time));
        self.shared.queue.lock().ops.push(Box::new(self.clone()));
        Ok(())
    }

    fn finish(self: Box<Self>, _: Result<(), ProtocolError>, _: &Broker, _: &mut TurnContext) {}
}

/// Flushes 2,000 messages after 200 commits, while a publisher always has an operation queued. Only
/// commits take time. Returns the most messages that were saved between two of them.
fn largest_flush_step(commit_time: Duration) -> u64 {
    clock::scope(after(Duration::ZERO), || flush_between_commits(commit_time))
}

fn flush_between_commits(commit_time: Duration) -> u64 {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    // With PostgreSQL's threshold, even slow commits are frequent enough.
    writer.shared = Arc::new(StoreShared {
        is_postgres: true,
        ..StoreShared::default()
    });
    for n in 0..500 {
        publish(&broker, &format!("sensor.{n}"), "x", 1);
    }
    publish(&broker, "log", "x", 1_500);

    let observer = Observer::start(&mut writer, commit_time);
    writer.tick();

    let counts = observer.counts.lock();
    assert_eq!(counts.last(), Some(&2_000));
    let steps = counts.windows(2).map(|pair| pair[1] - pair[0]);
    steps.max().unwrap()
}

#[test]
fn flush_yields_to_frequent_commits_after_each_small_batch() {
    assert_eq!(largest_flush_step(Duration::from_millis(1)), 200);
}

#[test]
fn long_backlog_is_saved_from_both_ends() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    for n in 0..2 * batch::LONG_BACKLOG {
        publish(&broker, &format!("burst.{n}"), "x", 1);
    }
    publish(&broker, "ops", "x", 1);

    writer.tick();
    assert_eq!(stored(&writer, "ops"), 1);
    assert_eq!(stored(&writer, "burst.0"), 1);
}

#[test]
fn batches_are_small_while_commits_are_frequent() {
    for (is_postgres, interval_ms, expected) in [
        (false, 10, BatchSize::Small),
        (false, 25, BatchSize::Large),
        (true, 150, BatchSize::Small),
        (true, 250, BatchSize::Large),
    ] {
        clock::scope(after(Duration::ZERO), || {
            let (_, mut writer) = broker_and_writer(Limits::default());
            writer.shared = Arc::new(StoreShared {
                is_postgres,
                ..StoreShared::default()
            });
            Observer::start(&mut writer, Duration::from_millis(interval_ms));
            assert_eq!(writer.shared.batch_size(), expected);
        });
    }
}

#[test]
fn flush_switches_to_large_batches_if_commits_are_slow() {
    let step = largest_flush_step(Duration::from_millis(30));
    assert!((201..1_500).contains(&step), "{step}");
}

#[test]
fn small_batches_of_large_messages_are_short_and_trim_all_channels() {
    const LIMIT: usize = 8;
    let limits = Limits {
        history_messages: LIMIT,
        ..Limits::default()
    };
    let (broker, mut writer) = broker_and_writer(limits);
    let later = use_small_batches(&mut writer);

    let text = "x".repeat(32 << 10);
    for _ in 0..8 {
        for n in 0..40 {
            publish(&broker, &format!("c{n}"), &text, 3);
        }
        assert!(writer.flush_until(later).unwrap());
    }

    // A message of 32 KiB costs nine times a short one, so 40 channels take five batches.
    let commits = format!("{:?}", broker.counters.commit_latency.0);
    assert!(commits.contains("count: 40,"), "{commits}");

    let mut reader = writer.database.reader().unwrap();
    let largest = reader.query_one("SELECT max(messages) FROM channel", &[]);
    let largest: usize = largest.unwrap();
    assert!((LIMIT..=LIMIT * 3 / 2).contains(&largest), "{largest}");
}

/// An operation that only appends to the journal.
struct Append(JournalEntry);

impl WriteOp for Append {
    fn bytes(&self) -> usize {
        0
    }

    fn journal_entry(&self) -> Option<&JournalEntry> {
        Some(&self.0)
    }

    fn write(&mut self, _: &mut dyn Transaction, _: &Broker) -> Result<(), Error> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: Result<(), ProtocolError>, _: &Broker, _: &mut TurnContext) {}
}

/// Publishes a message, and returns the operation that appends it to the journal.
fn publish_journaled(broker: &Broker, channel: &Arc<Channel>, text: &str) -> Box<dyn WriteOp> {
    let items = [Item::new(Payload::Text(text))];
    let publisher = Publisher {
        will_journal: true,
        ..Publisher::named("a", DeliveryScope::Cluster)
    };
    let mut turn = TurnContext::new(Now::read());
    let delivered = broker.publish(channel, &publisher, &items, &mut turn);
    let published = delivered.unwrap().outcome;
    let entry = JournalEntry::new(channel, &publisher, &items, published, turn.now.wall);
    Box::new(Append(entry))
}

#[test]
fn journal_restores_a_channel_that_was_evicted_for_lack_of_memory() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let channel = broker.channels.open("ops", Now::read()).unwrap();
    writer.commit(vec![publish_journaled(&broker, &channel, "x")]);
    channel.try_evict(true, &Default::default());
    broker.channels.history.mark_changed(&channel);
    writer.flush_all().unwrap();

    assert_eq!(stored(&writer, "ops"), 1);
    let mut reader = writer.database.reader().unwrap();
    assert!(
        !reader
            .exists("SELECT 1 FROM eviction_watermark", &[])
            .unwrap()
    );
}

#[test]
fn full_journal_holds_back_publishers_until_its_truncation_begins() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let channel = broker.channels.open("ops", Now::read()).unwrap();
    let text = "x".repeat(1 << 20);
    while !writer.journal.is_congested() {
        writer.commit(vec![publish_journaled(&broker, &channel, &text)]);
    }
    let op = publish_journaled(&broker, &channel, "held");
    writer.shared.queue.lock().ops.push(op);
    writer.yield_to_commits();
    assert_eq!(writer.shared.queue.lock().ops.len(), 1);

    writer.truncate_journal().unwrap();
    writer.yield_to_commits();
    assert!(writer.shared.queue.lock().ops.is_empty());
}

#[test]
fn evicted_channels_stay_in_database_up_to_channel_limit() {
    let (broker, mut writer) = broker_and_writer(Limits {
        max_channels: 4,
        ..Limits::default()
    });
    for n in 0..9 {
        let channel = broker.channels.open(&format!("c{n}"), Now::read()).unwrap();
        broker.channels.history.mark_changed(&channel);
        writer.flush_all().unwrap();
        channel.try_evict(true, &Default::default());
        broker.channels.history.mark_changed(&channel);
        // Setting the metadata removes the evicted channel from the broker's in-memory table.
        broker
            .channels
            .set_metadata(&channel.name, Metadata::default(), 0, Now::read());
        writer.flush_all().unwrap();
    }

    let mut names = Vec::new();
    for_each_row(&*writer.database, |row| names.push(row.name.to_owned())).unwrap();
    assert_eq!(names, ["c0", "c1", "c2", "c3"]);
}

#[test]
fn large_messages_of_one_channel_are_saved_in_parts() {
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let later = use_small_batches(&mut writer);
    // Each costs almost two short messages.
    publish(&broker, "log", &"x".repeat(4_000), 150);
    assert!(writer.flush_until(later).unwrap());

    assert_eq!(stored(&writer, "log"), 150);
    let commits = format!("{:?}", broker.counters.commit_latency.0);
    assert!(commits.contains("count: 2,"), "{commits}");
}

#[test]
fn retry_after_failure_between_parts_stores_each_message_once() {
    let execute = |writer: &mut DatabaseWriter, sql: &'static str| {
        let result = writer.transact(Durability::Relaxed, &[], |transaction| {
            transaction.execute(sql, &[]).map(drop)
        });
        result.unwrap();
    };
    let (broker, mut writer) = broker_and_writer(Limits::default());
    let later = use_small_batches(&mut writer);
    // More than a small batch, but few enough bytes to be staged.
    publish(&broker, "log", "x", 250);

    let fault = "CREATE TEMP TRIGGER fault BEFORE INSERT ON message
        WHEN (SELECT count(*) FROM message) >= 200 BEGIN SELECT RAISE(ABORT, 'fault'); END";
    execute(&mut writer, fault);
    assert!(writer.flush_until(later).is_err());
    assert_eq!(stored(&writer, "log"), 200);

    // The retry is one large batch, which includes the stored part.
    execute(&mut writer, "DROP TRIGGER fault");
    *writer.shared.commits.lock() = None;
    assert!(writer.flush_until(later).unwrap());
    assert_eq!(stored(&writer, "log"), 250);
}

#[test]
fn unfinished_cleanup_makes_up_for_new_messages() {
    clock::scope(after(Duration::ZERO), || {
        let (broker, mut writer) = broker_and_writer(Limits {
            history_age_s: 1,
            ..Limits::default()
        });
        publish(&broker, "old", "x", 6_000);
        writer.flush_until(clock::now()).unwrap();
        clock::set(after(Duration::from_secs(10)));
        writer.tick();
        assert_eq!(stored(&writer, "old"), 4_000);

        publish(&broker, "new", "x", 1_000);
        writer.flush_until(clock::now()).unwrap();
        writer.tick();
        let left = stored(&writer, "old");
        assert!((900..=1_000).contains(&left), "{left}");
    });
}
