//! Tests SQLite's staging table, which buffers messages before they are merged into the main table.
//! Staged messages must behave like merged ones and reduce write amplification.

use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::messages::history::{self, HistoryQuery};
use hubbub_store::messages::{channels, retention, search};
use hubbub_store::{
    BatchSize, Budget, Database, Durability, Expiry, HlcRange, Page, Payload, Record, SqlExt,
    Sqlite, Transaction, check,
};

const NOW: Timestamp = Timestamp::from_unix_ms(1_797_532_800_000);
/// A payload of 100 bytes.
const TEXT: &str = "01234567890123456789012345678901234567890123456789\
                    01234567890123456789012345678901234567890123456789";

/// Returns the `n`th message across all channels, with sequence number `seq`.
fn record(n: u64, seq: u64) -> Record<'static> {
    let at = NOW.add_ms(100 * n as i64);
    let hlc = Hlc::at(at);
    let payload = Payload::Text(TEXT);
    Record {
        hlc,
        seq: Seq::new(seq),
        origin: "alpha-1",
        at,
        from: "sensor",
        payload,
        ..Record::default()
    }
}

fn commit(database: &mut Sqlite, work: impl FnOnce(&mut dyn Transaction)) {
    let mut transaction = database.begin(Durability::Relaxed, &[]).unwrap();
    work(&mut *transaction);
    transaction.commit().unwrap();
}

/// Saves a message as the server does. Returns whether it was staged.
fn save(
    transaction: &mut dyn Transaction,
    channel: &str,
    record: Record<'_>,
    max_messages: u64,
) -> bool {
    let is_staged = transaction
        .stage(
            channel,
            &[record],
            record.seq.get(),
            (max_messages, 4 << 20),
        )
        .unwrap();
    if !is_staged {
        transaction
            .update_counters(channel, record.seq, record.seq.get(), NOW)
            .unwrap();
        transaction.save(channel, &record).unwrap();
        retention::trim(
            transaction,
            channel,
            (max_messages, 4 << 20),
            BatchSize::Large,
        )
        .unwrap();
    }
    is_staged
}

fn seqs(page: &Page) -> Vec<u64> {
    page.iter().map(|(_, record)| record.seq.get()).collect()
}

#[test]
fn staged_messages_are_read_restored_deleted_and_expired() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    let mut reader = database.reader().unwrap();
    let mut newest_reader = database.reader().unwrap();
    let mut newest = |channel| {
        seqs(&history::newest(&mut *newest_reader, channel, HlcRange::ALL, 100, 1 << 20).unwrap())
    };
    commit(&mut database, |transaction| {
        for n in 0..12 {
            let channel = ["a", "b"][n as usize % 2];
            let record = record(n, n / 2 + 1);
            // Store one message directly, so that staged and merged messages are interleaved. The
            // first message of each channel is never staged.
            if n == 6 {
                transaction.save(channel, &record).unwrap();
            } else {
                assert_eq!(save(transaction, channel, record, 100), n >= 2);
            }
        }
    });
    assert_eq!(newest("a"), [1, 2, 3, 4, 5, 6]);
    assert_eq!(check(dir.path()).unwrap().messages, 12);
    for (names, expected) in [
        (None, &[1, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6, 6][..]),
        (Some(&["a"][..]), &[1, 2, 3, 4, 5, 6]),
    ] {
        let mut actual = Vec::new();
        let mut after = Some(Hlc::ZERO);
        while after.is_some() {
            let query = HistoryQuery {
                after,
                position: Position::ZERO,
                names,
                prefixes: &[],
                accept: &|_| true,
                max_messages: 2,
                max_bytes: 1 << 20,
            };
            let page = history::read(&mut *reader, &query).unwrap();
            actual.extend(seqs(&page));
            after = page.resume_after();
        }
        assert_eq!(actual, expected);
    }

    commit(&mut database, |transaction| {
        channels::delete(transaction.lock_hub().unwrap(), "b").unwrap()
    });
    while database.clean(Expiry::NEVER, None, 100).unwrap() {}
    assert_eq!(newest("b"), [0; 0]);

    drop(database);
    let mut database = Sqlite::open(dir.path()).unwrap();
    let mut counts = Vec::new();
    channels::for_each_row(&database, |channel| {
        counts.push((
            channel.name.to_owned(),
            channel.last_seq.get(),
            channel.published,
        ))
    })
    .unwrap();
    counts.sort();
    assert_eq!(counts, [("a".to_owned(), 6, 6), ("b".to_owned(), 6, 0)]);
    assert_eq!(database.last_hlc(), record(11, 6).hlc);

    commit(&mut database, |transaction| {
        assert!(save(transaction, "a", record(12, 7), 100))
    });
    while database
        .clean(
            Expiry {
                now: NOW.add_ms(60_000),
                max_age_ms: 1_000,
            },
            None,
            100,
        )
        .unwrap()
    {}
    let report = check(dir.path()).unwrap();
    assert_eq!((report.messages, report.inconsistencies), (0, vec![]));
}

#[test]
fn disk_budget_counts_staged_messages_and_deletes_the_oldest() {
    let mut database = Sqlite::in_memory(1 << 24).unwrap();
    commit(&mut database, |transaction| {
        for seq in 1..=10 {
            assert_eq!(save(transaction, "a", record(seq, seq), 100), seq > 1);
        }
    });
    let mut reader = database.reader().unwrap();
    let mut sweep = |messages: u64| {
        let size = record(0, 0).bytes() + retention::MESSAGE_OVERHEAD_BYTES as u64;
        let mut budget = Some(Budget {
            bytes: messages * size,
            ..Budget::UNLIMITED
        });
        while database.clean(Expiry::NEVER, budget.take(), 100).unwrap() {}
        let stored = history::newest(&mut *reader, "a", HlcRange::ALL, 100, 1 << 20);
        (staged_count(&database), seqs(&stored.unwrap()))
    };
    assert_eq!(sweep(10), (9, Vec::from_iter(1..=10)));
    assert_eq!(sweep(3), (0, vec![8, 9, 10]));
}

#[test]
fn full_history_still_stages_messages() {
    let mut database = Sqlite::in_memory(1 << 24).unwrap();
    let size = record(0, 0).bytes() + retention::MESSAGE_OVERHEAD_BYTES as u64;
    let budget = Budget {
        bytes: 160 * size,
        ..Budget::UNLIMITED
    };
    let mut merges = 0;
    for seq in 1..=320 {
        commit(&mut database, |transaction| {
            save(transaction, "a", record(seq, seq), 10_000);
        });
        while database
            .clean(Expiry::NEVER, Some(budget.clone()), 1_000)
            .unwrap()
        {}
        merges += usize::from(staged_count(&database) == 0);
    }
    assert!((10..=20).contains(&merges), "{merges}");
}

#[test]
fn channel_eviction_includes_staged_messages() {
    let mut database = Sqlite::in_memory(1 << 24).unwrap();
    commit(&mut database, |transaction| {
        assert_eq!(
            [1, 2].map(|seq| save(transaction, "a", record(seq, seq), 100)),
            [false, true]
        );
        assert_eq!(transaction.evict_channel("a").unwrap(), record(2, 2).hlc);
    });
}

#[test]
fn staged_messages_are_trimmed() {
    let mut database = Sqlite::in_memory(1 << 24).unwrap();
    for seq in 1..200 {
        commit(&mut database, |transaction| {
            save(transaction, "a", record(seq, seq), 20);
        });
        let stored = history::newest(
            &mut *database.reader().unwrap(),
            "a",
            HlcRange::ALL,
            200,
            1 << 20,
        )
        .unwrap()
        .len() as u64;
        assert!((seq.min(20)..=30).contains(&stored), "{stored} of {seq}");
    }
}

#[test]
fn small_batch_trims_a_tenth_of_the_slack() {
    for (size, expected) in [(BatchSize::Small, 26), (BatchSize::Large, 251)] {
        let mut database = Sqlite::in_memory(1 << 24).unwrap();
        commit(&mut database, |transaction| {
            for n in 1..=1_251 {
                transaction.save("a", &record(n, n)).unwrap();
            }
            let trimmed = retention::trim(transaction, "a", (1_000, 4 << 20), size);
            assert_eq!(trimmed.unwrap(), expected);
        });
    }
}

fn staged_count(database: &Sqlite) -> u64 {
    let mut reader = database.reader().unwrap();
    let count = reader.query_one("SELECT count(*) FROM staged_message", &[]);
    count.unwrap()
}

/// Returns the `n`th durable message, with sequence number `seq`.
fn durable(n: u64, seq: u64) -> Record<'static> {
    Record {
        server: Some(MessageId::DURABLE),
        ..record(n, seq)
    }
}

#[test]
fn imported_message_does_not_renumber_a_channel() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    commit(&mut database, |transaction| {
        transaction.append("d", Seq::ZERO, &durable(0, 0)).unwrap();
        transaction.save("d", &durable(1, 5_000)).unwrap();
        transaction.flush_channel("d").unwrap();
        let seq = transaction.append("d", Seq::ZERO, &durable(2, 0));
        assert_eq!(seq.unwrap().get(), 2);
    });
}

/// Makes 300 commits of 100 durable messages, which go to `channels` in turn. Returns the size of
/// the write-ahead log in MiB.
fn log_size_after_commits(channels: u64, payload: &str) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    for first in (0..30_000).step_by(100) {
        let mut transaction = database.begin(Durability::Sync, &[]).unwrap();
        for n in first..first + 100 {
            let record = Record {
                payload: Payload::Text(payload),
                ..durable(n, 0)
            };
            let channel = format!("d.{}", n % channels);
            transaction.append(&channel, Seq::ZERO, &record).unwrap();
        }
        transaction.commit().unwrap();
    }
    dir.path().join("hubbub.db-wal").metadata().unwrap().len() >> 20
}

#[test]
fn checkpoints_are_deferred_only_for_scattered_messages() {
    // The log never grows that large on a disk with less than 4 GiB free.
    let disk = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    if disk.f_bavail * disk.f_frsize > 5 << 30 {
        assert!(log_size_after_commits(100, TEXT) > 32);
    }
    assert!(log_size_after_commits(1, &TEXT.repeat(10)) <= 16);
    assert!(log_size_after_commits(100, &TEXT.repeat(11)) <= 16);
}

/// Returns the number of bytes that this thread has made the kernel write to disk.
#[cfg(target_os = "linux")]
fn written_bytes() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let bytes = io
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "));
    bytes.unwrap().parse().unwrap()
}

/// Returns 15 words of about 100 bytes, whose frequencies follow Zipf's law. They depend on `seed`.
/// Such text causes more writes to the search index than a sensor reading.
fn sentence(seed: u64) -> String {
    let hash = |n: u64| {
        (n ^ n >> 29)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(31)
    };
    let words: [String; 15] = std::array::from_fn(|index| {
        let fraction = hash(hash(seed + index as u64)) as f64 / u64::MAX as f64;
        format!("{:06x}", hash(20_000_f64.powf(fraction) as u64) >> 40)
    });
    words.join(" ")
}

/// Simulates the `disk` benchmark: ten messages per second in total, spread across 200 channels
/// whose history is already full. Flushes, syncs, indexes and cleans as often as the server, for
/// two merges of the staging table and the checkpoint that they share. Later merges write slightly
/// more, because the free pages become scattered.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow system test"]
fn slow_publishing_writes_under_two_kilobytes_per_message() {
    const HISTORY_LIMIT: u64 = 600;
    const PREFILL: u64 = 200 * HISTORY_LIMIT;
    const FLUSHES: u64 = 82 * 30;
    // The system's temporary directory may be in memory, where `write_bytes` counts nothing.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    let message = |n: u64| (format!("home.{}", n % 200), record(n, n / 200 + 1));
    commit(&mut database, |transaction| {
        // A burst is saved channel by channel.
        let numbers = (0..200).flat_map(|first| (first..PREFILL).step_by(200));
        for (channel, record) in numbers.map(message) {
            let text = sentence(record.hlc.get());
            let payload = Payload::Text(&text);
            transaction
                .save(&channel, &Record { payload, ..record })
                .unwrap();
        }
    });
    while search::index(&mut database, BatchSize::Large).unwrap() {}
    database.checkpoint().unwrap();

    let before = written_bytes();
    for flush in 0..FLUSHES {
        let first = PREFILL + 20 * flush;
        commit(&mut database, |transaction| {
            for (channel, record) in (first..first + 20).map(message) {
                let text = sentence(record.hlc.get());
                let payload = Payload::Text(&text);
                let record = Record { payload, ..record };
                save(transaction, &channel, record, HISTORY_LIMIT);
            }
        });
        while search::index(&mut database, BatchSize::Large).unwrap() {}
        if flush % 3 == 2 {
            database.sync().unwrap();
        }
        if flush % 5 == 4 {
            let expiry = Expiry {
                now: record(first, 0).at,
                max_age_ms: 30 * 86_400_000,
            };
            while database
                .clean(expiry, Some(Budget::UNLIMITED), 2_000)
                .unwrap()
            {}
        }
    }
    database.checkpoint().unwrap();

    let bytes_per_message = (written_bytes() - before) / (20 * FLUSHES);
    println!("{bytes_per_message} bytes per message");
    // The lower bound is the payload itself. It fails if the file system does not count writes.
    assert!(
        (100..2_000).contains(&bytes_per_message),
        "{bytes_per_message}"
    );

    let mut reader = database.reader().unwrap();
    let last_seq = (PREFILL + 20 * FLUSHES) / 200;
    for (channel, _) in (0..200).map(message) {
        let page = history::newest(&mut *reader, &channel, HlcRange::ALL, 10_000, 1 << 24).unwrap();
        let count = page.len() as u64;
        // Staged messages are not yet subject to the limit.
        assert!(
            (HISTORY_LIMIT..HISTORY_LIMIT * 5 / 4).contains(&count),
            "{count}"
        );
        assert_eq!(seqs(&page), Vec::from_iter(last_seq + 1 - count..=last_seq));
    }
}
