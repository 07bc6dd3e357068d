//! Tests SQLite's staging table, which buffers messages before they are merged into the main table.
//! Staged messages must behave like merged ones and reduce write amplification.

#![allow(clippy::unwrap_used)]

use hubbub_shared::message::id::MessageId;
use hubbub_store::repository::history::{self, Query};
use hubbub_store::repository::{channels, retention, search};
use hubbub_store::{
    Database, Durability, Expiry, HlcRange, Page, Payload, Record, Sqlite, Transaction, check,
};

const NOW_MS: i64 = 1_797_532_800_000;
/// A payload of 100 bytes.
const TEXT: &str = "01234567890123456789012345678901234567890123456789\
                    01234567890123456789012345678901234567890123456789";

/// Returns the `n`th message across all channels, with sequence number `seq`.
fn record(n: u64, seq: u64) -> Record<'static> {
    let at_ms = NOW_MS + 100 * n as i64;
    let (hlc, payload) = (MessageId::hlc_at(at_ms), Payload::Text(TEXT));
    Record {
        hlc,
        seq,
        origin: "alpha-1",
        at_ms,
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
        .stage(channel, &[record], record.seq, (max_messages, 4 << 20))
        .unwrap();
    if !is_staged {
        transaction
            .update_counters(channel, record.seq, record.seq, NOW_MS)
            .unwrap();
        transaction.save(channel, &record).unwrap();
        retention::trim(transaction, channel, (max_messages, 4 << 20)).unwrap();
    }
    is_staged
}

fn seqs(page: &Page) -> Vec<u64> {
    page.iter().map(|(_, record)| record.seq).collect()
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
            let (channel, record) = (["a", "b"][n as usize % 2], record(n, n / 2 + 1));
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
        let (mut actual, mut after) = (Vec::new(), Some(0));
        while after.is_some() {
            let query = Query {
                after,
                position: 0,
                names,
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
        channels::delete(transaction, "b").unwrap()
    });
    while database.clean(Expiry::NEVER, None, 100).unwrap() {}
    assert_eq!(newest("b"), [0; 0]);

    drop(database);
    let mut database = Sqlite::open(dir.path()).unwrap();
    let mut counts = Vec::new();
    reader
        .for_each_channel(&mut |channel| {
            counts.push((channel.name.to_owned(), channel.last_seq, channel.published))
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
                now_ms: NOW_MS + 60_000,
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

/// Returns a sensor reading of 100 bytes, whose values depend on `seed`.
fn reading(seed: u64) -> String {
    let n = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    let (temperature, humidity, battery) = (n % 1_000, n / 1_000 % 90, n / 90_000 % 90);
    format!(
        r#"{{"temperature":2{}.{:02},"humidity":{},"battery":{},"state":"online","unit":"celsius","at":{}}}"#,
        temperature / 100,
        temperature % 100,
        10 + humidity,
        10 + battery,
        seed >> 13,
    )
}

/// Simulates ten messages per second in total, spread across 200 channels whose history is already
/// full. Commits every two seconds, until the staging table has filled up and been merged and
/// indexed once.
#[test]
#[cfg(target_os = "linux")]
fn slow_publishing_writes_under_two_kilobytes_per_message() {
    const HISTORY_LIMIT: u64 = 600;
    const MEASURED_MESSAGES: u64 = 24_020;
    let bytes_written = || -> u64 {
        let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        io.lines()
            .find_map(|line| line.strip_prefix("wchar: "))
            .unwrap()
            .parse()
            .unwrap()
    };
    let dir = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    let message = |n: u64| (format!("z.{}", n * 37 % 200), record(n, n / 200 + 1));
    commit(&mut database, |transaction| {
        // Insert in the order that earlier merges would have produced.
        let mut messages: Vec<_> = (0..200 * HISTORY_LIMIT).map(message).collect();
        messages.sort_by_key(|(channel, record)| ((record.seq - 1) / 120, channel.clone()));
        for (channel, record) in &messages {
            let text = reading(record.hlc);
            let payload = Payload::Json(&text);
            transaction
                .save(channel, &Record { payload, ..*record })
                .unwrap();
        }
    });
    while search::index(&mut database).unwrap() {}
    database.checkpoint().unwrap();

    let before = bytes_written();
    for first in (200 * HISTORY_LIMIT..)
        .step_by(20)
        .take(MEASURED_MESSAGES as usize / 20)
    {
        commit(&mut database, |transaction| {
            for (channel, record) in (first..first + 20).map(message) {
                let text = reading(record.hlc);
                let payload = Payload::Json(&text);
                save(
                    transaction,
                    &channel,
                    Record { payload, ..record },
                    HISTORY_LIMIT,
                );
            }
        });
        while search::index(&mut database).unwrap() {}
    }
    database.checkpoint().unwrap();

    let bytes_per_message = (bytes_written() - before) / MEASURED_MESSAGES;
    println!("{bytes_per_message} bytes per message");
    let merged = database
        .reader()
        .unwrap()
        .query_one("SELECT sum(messages) FROM channel", &[])
        .unwrap();
    assert!(merged.get::<u64>(0).unwrap() <= 200 * HISTORY_LIMIT + 20);
    assert!(
        history::newest(
            &mut *database.reader().unwrap(),
            "z.0",
            HlcRange::ALL,
            1_000,
            1 << 20
        )
        .unwrap()
        .len() as u64
            <= HISTORY_LIMIT + 1
    );
    assert!(
        bytes_per_message < 2_000,
        "{bytes_per_message} bytes per message"
    );
}
