//! Replay, expiry and eviction of stored messages, on both SQLite and PostgreSQL.

use hubbub_app::history::stored::read_before;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_store::messages::channels::sequence_watermark;
use hubbub_store::messages::history::{self, HistoryQuery};
use hubbub_store::sql::SqlDialect;
use hubbub_store::{
    Budget, Database, Durability, Error, Execution, Expiry, HlcRange, Param, Payload, Reader,
    Record, Sql, WriteIntent,
};
use hubbub_tests::{Encoding, Storage, on_every_store, wait};
use std::cell::Cell;

on_every_store!(
    replay_examines_few_channels_per_message,
    selective_replay_examines_only_its_prefixes,
    replay_of_a_few_channels_does_not_scan_the_others,
    replay_pages_are_full_and_omit_no_messages,
    messages_expire_by_their_timestamps,
    one_cleanup_expires_hundreds_of_channels,
    byte_limit_of_written_channel_needs_no_sweep,
    disk_budget_evicts_from_largest_non_durable_channels,
    empty_channels_are_evicted_near_channel_limit,
    reused_channel_is_evicted_once_its_tombstone_has_expired,
    abandoned_durable_channels_are_evicted_near_channel_limit,
    server_applies_retention_options,
    message_committed_during_a_read_does_not_look_expired,
);

const NOW: Timestamp = Timestamp::from_unix_ms(1_797_532_800_000);

/// Returns a message with the sequence number `seq`, timestamped `seq` milliseconds after
/// [`NOW`].
fn record(seq: u64) -> Record<'static> {
    let at = NOW.add_ms(seq as i64);
    let hlc = Hlc::at(at);
    Record {
        hlc,
        seq: Seq::new(seq),
        origin: "alpha-1",
        server: Some(7),
        at,
        payload: Payload::Text("x"),
        ..Record::default()
    }
}

fn save(database: &mut dyn Database, messages: &[(String, Record<'_>)]) {
    let intents: Vec<_> = messages
        .iter()
        .map(|(name, _)| WriteIntent {
            channel: name.clone(),
            keys: Vec::new(),
        })
        .collect();
    let mut transaction = database.begin(Durability::Relaxed, &intents).unwrap();
    for (channel, record) in messages {
        transaction.save(channel, record).unwrap();
    }
    transaction.commit().unwrap();
}

/// Replays the non-durable messages in pages of 20. Returns their sequence numbers, and how many
/// times a channel name was passed to `accept`.
fn replay(reader: &mut dyn Reader, accept: impl Fn(&str) -> bool) -> (Vec<u64>, usize) {
    replay_in_pages(reader, 20, accept)
}

fn replay_in_pages(
    reader: &mut dyn Reader,
    max_messages: usize,
    accept: impl Fn(&str) -> bool,
) -> (Vec<u64>, usize) {
    let mut seqs = Vec::new();
    let examined = Cell::new(0);
    let mut after = Some(Hlc::ZERO);
    let accept = &|name: &str| {
        examined.set(examined.get() + 1);
        accept(name)
    };
    while after.is_some() {
        let query = HistoryQuery {
            after,
            position: Position::MAX,
            names: None,
            prefixes: &[],
            accept,
            max_messages,
            max_bytes: 1 << 20,
        };
        let page = history::read(reader, &query).unwrap();
        seqs.extend(page.iter().map(|(_, record)| record.seq.get()));
        after = page.resume_after();
    }
    (seqs, examined.get())
}

fn replay_examines_few_channels_per_message(storage: &Storage) {
    let mut database = storage.open("alpha");
    let mut messages: Vec<_> = (0..3_000)
        .map(|seq| (format!("c{}", seq % 1_000), record(seq)))
        .collect();
    messages.push((
        "c5".into(),
        Record {
            server: Some(0),
            ..record(3_000)
        },
    ));
    save(&mut *database, &messages);
    let mut reader = database.reader().unwrap();

    let (all, examined) = replay(&mut *reader, |_| true);
    assert_eq!(all, Vec::from_iter(0..3_000));
    assert!(examined < 5 * 3_000, "{examined}");

    let (every_tenth, examined) = replay(&mut *reader, |name| name.ends_with('5'));
    assert_eq!(every_tenth, Vec::from_iter((5..3_000).step_by(10)));
    assert!(examined < 2 * 3_000, "{examined}");

    let (single_channel, examined) = replay(&mut *reader, |name| name == "c5");
    assert_eq!(single_channel, [5, 1_005, 2_005]);
    assert!(examined < 1_500, "{examined}");
}

fn selective_replay_examines_only_its_prefixes(storage: &Storage) {
    let mut database = storage.open("alpha");
    // Every hundredth message is in one of four rare channels. Half of the channels are durable.
    let message = |seq: u64| {
        let (channel, is_durable) = if seq.is_multiple_of(100) {
            (format!("rare.{}", seq / 100 % 4), seq.is_multiple_of(200))
        } else {
            (format!("common.{}", seq % 2_000), seq.is_multiple_of(2))
        };
        let server = Some(if is_durable { MessageId::DURABLE } else { 7 });
        (
            channel,
            Record {
                server,
                ..record(seq)
            },
        )
    };
    save(&mut *database, &(0..6_000).map(message).collect::<Vec<_>>());

    let examined = Cell::new(0);
    let accept = &|name: &str| {
        examined.set(examined.get() + 1);
        name.starts_with("rare.")
    };
    let mut reader = database.reader().unwrap();
    let mut seqs = Vec::new();
    let mut after = Some(Hlc::ZERO);
    while let Some(position) = after {
        let query = HistoryQuery {
            after,
            position: Position::from_hlc(position),
            names: None,
            prefixes: &["rare.1", "absent.", "rare."],
            accept,
            max_messages: 20,
            max_bytes: 1 << 20,
        };
        let page = history::read(&mut *reader, &query).unwrap();
        seqs.extend(page.iter().map(|(_, record)| record.seq.get()));
        after = page.resume_after();
    }
    assert_eq!(seqs, Vec::from_iter((0..6_000).step_by(100)));
    assert!(examined.get() < 1_000, "{examined:?}");
}

fn replay_of_a_few_channels_does_not_scan_the_others(storage: &Storage) {
    let mut database = storage.open("alpha");
    // The quiet channels have a twentieth of the messages, which is enough to fill part of a page.
    let message = |seq: u64| match seq % 20 {
        0 => (format!("quiet.{}", seq / 20 % 4), record(seq)),
        _ => ("busy".to_owned(), record(seq)),
    };
    save(&mut *database, &(0..2_000).map(message).collect::<Vec<_>>());

    let mut reader = database.reader().unwrap();
    let (seqs, examined) = replay_in_pages(&mut *reader, 100, |name| name.starts_with("quiet."));
    assert_eq!(seqs, Vec::from_iter((0..2_000).step_by(20)));
    assert!(examined < 1_000, "{examined}");
}

fn replay_pages_are_full_and_omit_no_messages(storage: &Storage) {
    let mut database = storage.open("alpha");
    // The first 600 messages fill one channel after another, and the rest go round-robin. Three
    // messages share each clock value. Those with server number 0 are durable.
    let message = |seq: u64| {
        let channel = if seq < 600 { seq / 50 } else { seq % 12 };
        let server = Some((seq % 3) as u16 + u16::from(!seq.is_multiple_of(7)));
        (
            format!("c{channel}"),
            Record {
                seq: Seq::new(seq),
                server,
                ..record(seq / 3)
            },
        )
    };
    let mut messages: Vec<_> = (0..900).map(message).collect();
    messages.dedup_by_key(|(channel, record)| (channel.clone(), record.hlc, record.server));
    save(&mut *database, &messages);

    let mut reader = database.reader().unwrap();
    let all: Vec<_> = (0..12).map(|n| format!("c{n}")).collect();
    for (count, query_by_name) in [(1, true), (3, true), (11, true), (1, false), (11, false)] {
        let names: Vec<&str> = all.iter().rev().take(count).map(String::as_str).collect();
        let accept = &|name: &str| names.contains(&name);
        let mut seqs = Vec::new();
        let mut pages = 0;
        let mut after = Some(Hlc::ZERO);
        while let Some(position) = after {
            let query = HistoryQuery {
                after,
                position: Position::from_hlc(position),
                names: query_by_name.then_some(&names),
                prefixes: &[],
                accept,
                max_messages: 20,
                max_bytes: 1 << 20,
            };
            let page = history::read(&mut *reader, &query).unwrap();
            assert!(
                page.len() <= 30
                    && page
                        .iter()
                        .is_sorted_by_key(|(_, record)| (record.hlc, record.server))
            );
            seqs.extend(page.iter().map(|(_, record)| record.seq.get()));
            pages += 1;
            after = page.resume_after();
        }

        seqs.sort_unstable();
        let expected = messages
            .iter()
            .filter(|(name, _)| accept(name))
            .map(|(_, record)| record.seq.get());
        assert_eq!(seqs, Vec::from_iter(expected), "{names:?}");
        assert!(
            !query_by_name || pages <= seqs.len() / 15 + 1,
            "{pages} pages for {names:?}"
        );
    }
}

/// Runs the database's cleanup until nothing is left to delete.
fn clean(database: &mut dyn Database, expiry: Expiry, mut budget: Option<Budget>) {
    while database.clean(expiry, budget.take(), 3).unwrap() {}
}

fn messages_expire_by_their_timestamps(storage: &Storage) {
    const DAY_MS: i64 = 86_400_000;
    let mut database = storage.open("alpha");
    let at = |day: i64| NOW.add_ms(day * DAY_MS);
    // Each pair holds the day encoded in a message's ID and the day of its timestamp. The first and
    // fourth messages were accepted by servers whose clocks were ahead.
    let days = [(0, 365), (1, 1), (5, 5), (365, 365), (366, 2), (367, 6)];
    let mut messages = Vec::new();
    for (channel, server) in [
        ("recent", Some(7)),
        ("durable", Some(MessageId::DURABLE)),
        ("forever", Some(7)),
    ] {
        for (seq, (hlc_day, day)) in (1..).zip(days) {
            let hlc = Hlc::at(at(hlc_day)) + messages.len() as u64;
            messages.push((
                channel.to_owned(),
                Record {
                    hlc,
                    at: at(day),
                    server,
                    ..record(seq)
                },
            ));
        }
    }
    save(&mut *database, &messages);
    storage.sql("UPDATE channel SET is_durable = true WHERE name <> 'recent'");
    storage.sql(&format!(
        "UPDATE channel SET max_age_ms = {} WHERE name = 'durable'",
        20 * DAY_MS
    ));

    let all: &[u64] = &[1, 2, 3, 4, 5, 6];
    let mut reader = database.reader().unwrap();
    for (day, recent, durable) in [
        (10, all, all),
        (14, &[1, 3, 4, 6], all),
        (24, &[1, 4], &[1, 3, 4, 6]),
        (380, &[], &[1, 4]),
    ] {
        let expiry = Expiry {
            now: at(day),
            max_age_ms: 10 * DAY_MS,
        };
        let expected = [("recent", recent), ("durable", durable), ("forever", all)];
        // Check twice: first with expired messages filtered out on read, then after they have been
        // deleted.
        for is_deleted in [false, true] {
            reader.set_expiry(if is_deleted { Expiry::NEVER } else { expiry });
            for (channel, seqs) in expected {
                let newest =
                    history::newest(&mut *reader, channel, HlcRange::ALL, 10, 1 << 20).unwrap();
                let names = [channel];
                let accept = |name: &str| name == channel;
                let [by_name, by_predicate] = [Some(&names[..]), None].map(|names| {
                    let query = HistoryQuery {
                        after: Some(Hlc::ZERO),
                        position: Position::ZERO,
                        names,
                        prefixes: &[],
                        accept: &accept,
                        max_messages: 10,
                        max_bytes: 1 << 20,
                    };
                    history::read(&mut *reader, &query).unwrap()
                });
                for page in [newest, by_name, by_predicate] {
                    assert_eq!(
                        Vec::from_iter(page.iter().map(|(_, record)| record.seq.get())),
                        seqs,
                        "{channel}, day {day}"
                    );
                }
            }
            clean(&mut *database, expiry, None);
        }
    }
    assert_eq!(storage.sql("SELECT sum(messages) FROM channel"), ["8"]);
}

fn one_cleanup_expires_hundreds_of_channels(storage: &Storage) {
    let mut database = storage.open("alpha");
    let message = |seq| (format!("c{}", seq % 300), record(seq));
    save(&mut *database, &(0..1_500).map(message).collect::<Vec<_>>());
    let expiry = |seq: i64| Expiry {
        now: NOW.add_ms(seq + 1),
        max_age_ms: 1,
    };
    let stored = || {
        storage.sql(
            "SELECT (SELECT min(seq) FROM message), (SELECT count(*) FROM message), sum(messages),
                sum(bytes), count(DISTINCT evicted_hlc)
            FROM channel",
        )
    };

    assert!(!database.clean(expiry(450), None, 2_000).unwrap());
    assert_eq!(stored(), ["450|1050|1050|1050|300"]);

    // Each of these calls runs out of budget in the middle of a channel.
    while database.clean(expiry(1_350), None, 7).unwrap() {}
    assert_eq!(stored(), ["1350|150|150|150|300"]);
}

fn byte_limit_of_written_channel_needs_no_sweep(storage: &Storage) {
    let mut database = storage.open("alpha");
    let message = |seq| ("audit".to_owned(), record(seq));
    save(&mut *database, &(0..10).map(message).collect::<Vec<_>>());
    storage.sql("UPDATE channel SET is_durable = true, max_bytes = 4");

    let intents = [WriteIntent {
        channel: "audit".to_owned(),
        keys: Vec::new(),
    }];
    let mut transaction = database.begin(Durability::Sync, &intents).unwrap();
    transaction.save("audit", &record(10)).unwrap();
    transaction.commit().unwrap();
    clean(&mut *database, Expiry::NEVER, None);
    assert_eq!(storage.sql("SELECT min(seq) FROM history"), ["7"]);
}

fn disk_budget_evicts_from_largest_non_durable_channels(storage: &Storage) {
    let mut database = storage.open("alpha");
    let counts = [("small", 5), ("durable", 90), ("medium", 30), ("large", 60)];
    let names = counts
        .iter()
        .flat_map(|(name, count)| std::iter::repeat_n(name.to_string(), *count));
    save(
        &mut *database,
        &names.zip((0..).map(record)).collect::<Vec<_>>(),
    );
    storage.sql("UPDATE channel SET is_durable = true WHERE name = 'durable'");

    // Each message counts as 101 bytes.
    let stored = || {
        storage.sql(
            "SELECT channel, count(*), min(seq) FROM history GROUP BY channel ORDER BY channel",
        )
    };
    clean(
        &mut *database,
        Expiry::NEVER,
        Some(Budget {
            bytes: 75 * 101,
            ..Budget::UNLIMITED
        }),
    );
    assert_eq!(
        stored(),
        ["durable|90|5", "large|40|145", "medium|30|95", "small|5|0"]
    );
    clean(
        &mut *database,
        Expiry::NEVER,
        Some(Budget {
            bytes: 25 * 101,
            ..Budget::UNLIMITED
        }),
    );
    assert_eq!(
        stored(),
        ["durable|90|5", "large|10|175", "medium|10|115", "small|5|0"]
    );
}

fn empty_channels_are_evicted_near_channel_limit(storage: &Storage) {
    let mut database = storage.open("alpha");
    save(
        &mut *database,
        &(0..8)
            .map(|seq| (format!("c{seq}"), record(seq)))
            .collect::<Vec<_>>(),
    );
    storage.sql("UPDATE channel SET is_permanent = true WHERE name = 'c0'");
    clean(
        &mut *database,
        Expiry {
            now: NOW.add_ms(7),
            max_age_ms: 1,
        },
        None,
    );

    let mut channels_after_clean = |max_channels| {
        clean(
            &mut *database,
            Expiry::NEVER,
            Some(Budget {
                channels: max_channels,
                ..Budget::UNLIMITED
            }),
        );
        storage
            .sql("SELECT name FROM channel ORDER BY name")
            .join(" ")
    };
    assert_eq!(channels_after_clean(100), "c0 c1 c2 c3 c4 c5 c6 c7");
    assert_eq!(channels_after_clean(8), "c0 c3 c4 c5 c6 c7");
    assert_eq!(channels_after_clean(1), "c0 c6 c7");
}

fn reused_channel_is_evicted_once_its_tombstone_has_expired(storage: &Storage) {
    let mut database = storage.open("alpha");
    save(&mut *database, &[("reused".into(), record(1))]);
    let now_ms = NOW.unix_ms();
    storage.sql(&format!(
        "UPDATE channel
        SET version = 1, deleted_version = 1, created_ms = {now_ms}, deleted_ms = {now_ms}"
    ));

    let mut sweep = |day: i64| {
        let expiry = Expiry {
            now: NOW.add_ms(day * 86_400_000),
            max_age_ms: 1,
        };
        let budget = Budget {
            channels: 0,
            ..Budget::UNLIMITED
        };
        clean(&mut *database, expiry, Some(budget));
        storage.sql("SELECT count(*) FROM channel WHERE evicted_hlc > 0")
    };
    assert_eq!(sweep(1), ["1"]);
    assert_eq!(sweep(29), ["1"]);
    assert_eq!(sweep(31), ["0"]);
}

fn abandoned_durable_channels_are_evicted_near_channel_limit(storage: &Storage) {
    let mut database = storage.open("alpha");
    let names = ["abandoned", "created", "monitored", "unexpired"].map(String::from);
    let messages: Vec<_> = names.into_iter().zip((0..).map(record)).collect();
    save(&mut *database, &messages);
    storage.sql(
        "UPDATE channel SET is_durable = true, created_ms = 0, last_seq = 41,
            is_permanent = (name = 'created'),
            monitored = CASE name WHEN 'monitored' THEN 1 ELSE 0 END,
            max_age_ms = CASE WHEN name <> 'unexpired' THEN 1 END",
    );

    let mut sweep = |day: i64, channels| {
        let expiry = Expiry {
            now: NOW.add_ms(day * 86_400_000),
            ..Expiry::NEVER
        };
        clean(
            &mut *database,
            expiry,
            Some(Budget {
                channels,
                ..Budget::UNLIMITED
            }),
        );
        storage
            .sql("SELECT name FROM channel WHERE is_durable ORDER BY name")
            .join(" ")
    };
    assert_eq!(sweep(1, 1), "abandoned created monitored unexpired");
    assert_eq!(sweep(29, 1), "abandoned created monitored unexpired");
    assert_eq!(sweep(31, 100), "abandoned created monitored unexpired");

    // The change is published to the other servers before the row is deleted.
    assert_eq!(sweep(31, 1), "created monitored unexpired");
    assert_eq!(
        storage.sql("SELECT name FROM channel WHERE version > 0"),
        ["abandoned"]
    );
    sweep(31, 1);
    assert_eq!(storage.sql("SELECT count(*) FROM channel"), ["4"]);
    sweep(32, 1);
    assert_eq!(storage.sql("SELECT count(*) FROM channel"), ["3"]);

    let imported = Record {
        server: Some(MessageId::DURABLE),
        ..record(9)
    };
    save(&mut *database, &[("imported".into(), imported)]);
    let watermark = sequence_watermark(&mut *database.reader().unwrap(), "imported");
    assert_eq!(watermark.unwrap(), Seq::ZERO);

    drop(database);
    let hub = storage.hub().args(["--keep=abandoned=1h"]).start();
    let reply = hub.client(Encoding::Json).call("publish abandoned again");
    assert_eq!(reply.json()["seq"], 42);
}

fn server_applies_retention_options(storage: &Storage) {
    let hub = storage
        .hub()
        .args(["--history-age=1s", "--keep=audit=1h/1MiB"])
        .start();
    let mut client = hub.client(Encoding::Json);
    for channel in ["audit", "ops"] {
        client.call(&format!("publish {channel} x")).ok();
    }
    let list = client.call("channels").json()["channels"].clone();
    let retention =
        [0, 1].map(|row| format!("{} {}", list[row]["durable"], list[row]["retention"]));
    assert_eq!(
        retention,
        [r#"true "1h/1.0MiB""#, r#"false "1s/4.0MiB/10000msgs""#]
    );
    wait::until("the message to expire", || {
        crate::storage::history::restart::history_texts(&mut client, "ops")
            .is_empty()
            .then_some(())
    });
    assert_eq!(
        crate::storage::history::restart::history_texts(&mut client, "audit"),
        ["x"]
    );

    let storage = storage.new_with_same_backend();
    let hub = storage.hub().args(["--history-disk-bytes=50000"]).start();
    let mut client = hub.client(Encoding::Json);
    for _ in 0..10 {
        client
            .call(&format!("publish ops {}", "x".repeat(20_000)))
            .ok();
    }
    wait::until("the eviction", || {
        (storage.sql("SELECT seq FROM history WHERE channel = 'ops' ORDER BY seq") == ["9", "10"])
            .then_some(())
    });
}

/// A reader after each of whose queries another message is committed to `ops`.
struct RacingReader<'a> {
    reader: &'a mut dyn Reader,
    writer: &'a mut dyn Database,
    commits: &'a mut u64,
}

impl Sql for RacingReader<'_> {
    fn dialect(&self) -> SqlDialect {
        self.reader.dialect()
    }

    fn execute_many(
        &mut self,
        sql: &'static str,
        params: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error> {
        let rows = self.reader.execute_many(sql, params);
        *self.commits += 1;
        save(self.writer, &[("ops".into(), record(*self.commits))]);
        rows
    }
}

impl Reader for RacingReader<'_> {
    fn with_snapshot(
        &mut self,
        work: &mut dyn FnMut(&mut dyn Reader) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.reader.with_snapshot(&mut |reader| {
            work(&mut RacingReader {
                reader,
                writer: self.writer,
                commits: self.commits,
            })
        })
    }

    fn set_expiry(&mut self, _: Expiry) {
        unreachable!()
    }

    fn expiry(&self) -> Expiry {
        self.reader.expiry()
    }
}

fn message_committed_during_a_read_does_not_look_expired(storage: &Storage) {
    let mut database = storage.open("alpha");
    let mut reader = database.reader().unwrap();
    let mut reader = RacingReader {
        reader: &mut *reader,
        writer: &mut *database,
        commits: &mut 0,
    };
    let end = MessageId::durable(Position::MAX);
    for _ in 0..2 {
        let stored = *reader.commits;
        let page = read_before(&mut reader, "ops", end, 10, 7).unwrap();
        assert_eq!(page.messages.len() as u64, stored);
        assert!(!page.expired);
    }
}
