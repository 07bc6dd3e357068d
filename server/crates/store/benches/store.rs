//! Measures SQLite write and read throughput with 128-byte payloads, in the temporary directory.
//!
//! Run with `cargo bench -p hubbub-store [FILTER]`. Each line reports the median of several rounds.

#![allow(clippy::unwrap_used)]

use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, Position};
use hubbub_store::repository::history::{self, HistoryQuery};
use hubbub_store::repository::retention;
use hubbub_store::{BatchSize, Database, Durability, HlcRange, Payload, Record, Sqlite};
use std::time::Duration;

/// An arbitrary current time. A hybrid logical clock (HLC) value is such a time shifted left by 13
/// bits.
const NOW_MS: i64 = 1_797_532_800_000;

/// A benchmark fixture that publishes to the channels in `names`, round-robin.
struct Publisher {
    database: Sqlite,
    names: Vec<String>,
    hlc: u64,
    seq: u64,
    payload: String,
    _dir: tempfile::TempDir,
}

impl Publisher {
    fn new(channels: usize) -> Publisher {
        let dir = tempfile::tempdir().unwrap();
        let database = Sqlite::open(dir.path()).unwrap();
        let names = (0..channels).map(|n| format!("builds.{n}")).collect();
        let hlc = (NOW_MS as u64) << 13;
        Publisher {
            database,
            names,
            hlc,
            seq: 0,
            payload: "x".repeat(128),
            _dir: dir,
        }
    }

    /// Advances the clock and returns the next message.
    fn record<'a>(hlc: &mut u64, seq: u64, payload: &'a str) -> Record<'a> {
        *hlc += 7;
        let at_ms = (*hlc >> 13) as i64;
        let payload = Payload::Text(payload);
        Record {
            hlc: Hlc::new(*hlc),
            seq: Seq::new(seq),
            origin: "alpha-b67c13",
            at_ms,
            from: "ann",
            payload,
            headers: None,
            reply: None,
            server: None,
        }
    }

    /// Appends `count` durable messages in one transaction.
    fn append(&mut self, durability: Durability, count: usize) {
        let mut transaction = self.database.begin(durability, &[]).unwrap();
        for _ in 0..count {
            self.seq += 1;
            let record = Self::record(&mut self.hlc, 0, &self.payload);
            transaction
                .append(
                    &self.names[self.seq as usize % self.names.len()],
                    Seq::ZERO,
                    &record,
                )
                .unwrap();
        }
        transaction.commit().unwrap();
    }

    /// Saves `count` new non-durable messages per channel, and trims each channel to 100 messages.
    fn save(&mut self, count: u64) {
        let mut transaction = self.database.begin(Durability::Relaxed, &[]).unwrap();
        for name in &self.names {
            for seq in 0..count {
                let record = Self::record(&mut self.hlc, self.seq + seq, &self.payload);
                transaction.save(name, &record).unwrap();
            }
            retention::trim(&mut *transaction, name, (100, 256 << 10), BatchSize::Large).unwrap();
        }
        self.seq += count;
        transaction.commit().unwrap();
    }
}

/// Runs one benchmark, unless the command-line filter excludes it.
fn measure<T>(
    name: &str,
    messages: usize,
    rounds: usize,
    prepare: impl FnOnce() -> T,
    run: impl Fn(&mut T),
) {
    let filter = std::env::args()
        .skip(1)
        .find(|argument| !argument.starts_with('-'));
    if filter.is_some_and(|filter| !name.contains(&filter)) {
        return;
    }

    let mut fixture = prepare();
    let mut round = || run(&mut fixture);
    // Warm up.
    round();
    let cpu = cpu_time();
    let mut times: Vec<Duration> = (0..rounds)
        .map(|_| {
            let start = clock::now();
            round();
            clock::since(start)
        })
        .collect();

    let cpu = (cpu_time() - cpu).as_secs_f64() / (rounds * messages) as f64;
    times.sort();
    let median = times[rounds / 2];
    let slowest = times[rounds - 1];
    let rate = messages as f64 / median.as_secs_f64();
    println!(
        "{name:<44} {median:>10.2?} {slowest:>10.2?} {rate:>10.0}/s {:>10.2} µs",
        cpu * 1e6
    );
}

/// Returns this thread's CPU time, which is less sensitive to other load than wall time.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(stat.split_whitespace().next().unwrap().parse().unwrap())
}

fn main() {
    println!(
        "{:<44} {:>10} {:>10} {:>12} {:>13}",
        "", "median", "slowest", "messages", "CPU/message"
    );
    for (durability, batch, rounds) in [
        (Durability::Relaxed, 1, 2000),
        (Durability::Relaxed, 100, 1000),
        (Durability::Relaxed, 1000, 200),
        (Durability::Sync, 1, 200),
        (Durability::Sync, 100, 200),
        (Durability::Sync, 1000, 200),
    ] {
        let name = format!("append {batch} across 100 channels, {durability:?}");
        measure(
            &name,
            batch,
            rounds,
            || Publisher::new(100),
            |publisher| publisher.append(durability, batch),
        );
    }
    for (channels, count, rounds) in [
        (1000, 100, 10),
        (1000, 10, 50),
        (1000, 1, 50),
        (100_000, 1, 3),
    ] {
        let name = format!("save {count} to each of {channels} channels");
        let prepare = || {
            let mut publisher = Publisher::new(channels);
            publisher.save(if channels > 1000 { 1 } else { 100 });
            publisher
        };
        measure(
            &name,
            channels * count as usize,
            rounds,
            prepare,
            |publisher| publisher.save(count),
        );
    }

    let prepare = || {
        let mut publisher = Publisher::new(1_000_000);
        let mut transaction = publisher.database.begin(Durability::Relaxed, &[]).unwrap();
        for name in &publisher.names {
            transaction
                .update_counters(name, Seq::new(1), 1, NOW_MS)
                .unwrap();
        }
        transaction.commit().unwrap();
        (publisher.database.reader().unwrap(), publisher)
    };
    measure(
        "list 1,000,000 channels",
        1_000_000,
        3,
        prepare,
        |(reader, _)| {
            let mut count = 0;
            reader
                .for_each_channel(&mut |channel| count += channel.name.len().min(1))
                .unwrap();
            assert_eq!(count, 1_000_000);
        },
    );

    let prepare = || {
        let mut publisher = Publisher::new(1000);
        for _ in 0..300 {
            publisher.append(Durability::Relaxed, 1000);
        }
        (publisher.database.reader().unwrap(), publisher)
    };
    // The HLC value of the middle one of the 300,000 messages.
    let middle = Hlc::at(NOW_MS) + 150_000 * 7;
    let query = |accept, max_messages| HistoryQuery {
        after: Some(middle),
        position: Position::from_hlc(middle),
        names: None,
        prefixes: &[],
        accept,
        max_messages,
        max_bytes: 1 << 20,
    };
    let all_channels = query(&|_| true, 1000);
    let one_channel = query(&|name| name == "builds.7", 100);
    measure(
        "read the newest 100 messages of a channel",
        100,
        1000,
        prepare,
        |(reader, _)| {
            assert_eq!(
                history::newest(&mut **reader, "builds.7", HlcRange::ALL, 100, 1 << 20)
                    .unwrap()
                    .len(),
                100
            );
        },
    );
    measure(
        "replay 1000 messages across 1000 channels",
        1000,
        100,
        prepare,
        |(reader, _)| {
            assert_eq!(
                history::read(&mut **reader, &all_channels).unwrap().len(),
                1000
            );
        },
    );
    measure(
        "replay 100 messages of one channel in 1000",
        100,
        100,
        prepare,
        |(reader, _)| {
            assert_eq!(
                history::read(&mut **reader, &one_channel).unwrap().len(),
                100
            );
        },
    );
}
