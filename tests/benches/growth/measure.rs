//! Starts a server on a seeded database, and takes all measurements.

use crate::cpu::{CpuTime, Meter};
use crate::metric::Metric;
use crate::observer::Observer;
use crate::seed::{self, DATA, KEEP_RULE, PROBE_MESSAGES, RECENT_MESSAGES, Seeded, channel};
use anyhow::{Result, ensure};
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_shared::message::id::MessageId;
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::{Hub, Storage, wait};
use serde_json::json;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The length of the idle and the quiet period: one interval of the server's cleanup.
const PERIOD: Duration = Duration::from_secs(10);
/// The number of channels that a busy publisher uses. The smallest database has this many of each
/// kind.
const BUSY_CHANNELS: usize = 50;
const BUSY_MESSAGES: usize = 10_000;
const BURST_MESSAGES: usize = 100_000;
const NEW_CHANNELS: usize = 4_000;
/// The number of starts that are measured. A start on a small database is too short for one sample.
const STARTS: usize = 5;
/// A replay is repeated until it has used this much CPU time.
const MIN_REPLAY_TIME: Duration = Duration::from_millis(200);

/// Measures every [`Metric`]. `postgres` is the server that holds the database, if there is one.
pub(crate) fn all(
    storage: &Storage,
    postgres: Option<&Postgres>,
    seeded: &Seeded,
) -> Result<BTreeMap<Metric, f64>> {
    let mut meter = Meter {
        postmaster: postgres.map(Postgres::process),
        ..Meter::default()
    };
    let (hub, start_time) = start_repeatedly(storage, &mut meter)?;
    let start_ms = start_time.as_secs_f64() * 1e3;

    let mut observer = Observer::open(storage)?;
    meter.observer_pid = postgres.map(|_| observer.backend_pid()).transpose()?;
    let mut session = Session {
        hub,
        meter,
        observer,
        seeded,
        wakeups: 0,
        values: BTreeMap::from([(Metric::Start, start_ms)]),
    };
    session.idle();
    session.verify()?;
    session.replay_stored()?;
    session.quiet()?;
    session.publish_to_existing_channels()?;
    session.publish_to_new_channels()?;
    session.publish_and_expire()?;
    session.finish()
}

/// Starts a server [`STARTS`] times. Returns the last one, and the median CPU time of a start.
fn start_repeatedly(storage: &Storage, meter: &mut Meter) -> Result<(Hub, Duration)> {
    let mut times = Vec::new();
    loop {
        meter.hub = None;
        let before = meter.read();
        let builder = storage.hub().args(["--keep", KEEP_RULE]);
        let mut hub = builder.try_start().map_err(anyhow::Error::msg)?;
        meter.hub = Some(hub.process());
        times.push((meter.read() - before).total());
        if times.len() == STARTS {
            times.sort();
            return Ok((hub, times[STARTS / 2]));
        }
        stop(&mut hub)?;
    }
}

fn stop(hub: &mut Hub) -> Result<()> {
    hub.terminate();
    let status = hub.wait_exit();
    ensure!(status.success(), "{status}\n{}", hub.log());
    Ok(())
}

/// One server's lifetime.
struct Session<'a> {
    hub: Hub,
    meter: Meter,
    observer: Observer,
    seeded: &'a Seeded,
    /// The number of times that the server's cleanup has been triggered.
    wakeups: usize,
    values: BTreeMap<Metric, f64>,
}

impl Session<'_> {
    fn idle(&mut self) {
        // The server checks the sizes of all channels once, just after it has started.
        wait::until("the server to settle", || {
            let before = self.meter.read();
            let interval = Duration::from_millis(300);
            sleep(interval);
            ((self.meter.read() - before).total() < interval / 20).then_some(())
        });

        let before = self.meter.read();
        sleep(PERIOD);
        let cpu = self.meter.read() - before;
        self.values.insert(Metric::IdleHub, percent(cpu.hub));
        if self.meter.postmaster.is_some() {
            self.values
                .insert(Metric::IdlePostgres, percent(cpu.postgres));
        }
        let mebibytes = self.hub.process().rss() as f64 / f64::from(1 << 20);
        self.values.insert(Metric::Memory, mebibytes);
    }

    /// Checks that the server treats the seeded messages like its own.
    fn verify(&mut self) -> Result<()> {
        let Seeded {
            channels, messages, ..
        } = *self.seeded;
        let stored = self.observer.stored_messages()?;
        // The server has added a few system events.
        ensure!(
            (messages..messages + 100).contains(&stored),
            "{stored} messages are stored instead of {messages}"
        );
        ensure!(self.observer.is_indexed()?, "the search index is behind");
        let known = self.hub.stat("channels");
        ensure!(known >= channels as u64, "the server has {known} channels");

        let mut client = self.hub.operator();
        let pattern = format!("{}.>", self.seeded.single);
        let list = client.call_json(json!({"op": "channels", "match": pattern}));
        for (index, is_durable) in [(0, false), (1, true)] {
            let name = channel(&self.seeded.single, index);
            let rows = list.json()["channels"].as_array().into_iter().flatten();
            let is_listed = rows.filter(|row| row["name"] == *name).any(|row| {
                row["messages"] == PROBE_MESSAGES && (row["durable"] == true) == is_durable
            });
            ensure!(is_listed, "{name} is listed wrongly: {}", list.json());

            let newest = client.call_json(json!({"op": "history", "channel": name, "limit": 1}));
            let seq = &newest.json()["messages"][0]["seq"];
            ensure!(*seq == PROBE_MESSAGES, "{name} ends at {seq}");

            let before = self.seeded.recent;
            let search =
                json!({"op": "search", "text": "temperature", "channel": name, "before": before});
            let found = client.call_json(search);
            ensure!(
                found.json()["messages"][0].is_object(),
                "a search in {name} finds nothing"
            );
        }
        Ok(())
    }

    fn replay_stored(&mut self) -> Result<()> {
        let Seeded {
            single,
            selective,
            start,
            recent,
            ..
        } = self.seeded;
        let ordinary = self.replay(&channel(single, 0), *start, PROBE_MESSAGES)?;
        let durable = self.replay(&channel(single, 1), *start, PROBE_MESSAGES)?;
        let selective = self.replay(&format!("{selective}.>"), *start, PROBE_MESSAGES)?;
        let all = self.replay(&format!("{DATA}.>"), *recent, RECENT_MESSAGES)?;
        self.values.extend([
            (Metric::ReplayChannel, ordinary.midpoint(durable)),
            (Metric::ReplaySelective, selective),
            (Metric::ReplayAll, all),
        ]);
        Ok(())
    }

    /// Returns the CPU time per message of a subscription that starts at `since`, in microseconds.
    fn replay(&self, pattern: &str, since: MessageId, expected: usize) -> Result<f64> {
        let command = json!({"op": "subscribe", "channel": pattern, "since": since, "id": 1});
        let before = self.meter.read();
        let mut total = 0;
        loop {
            let mut connection = Connection::open(&self.hub)?;
            connection.send(format!("{command}\n").as_bytes())?;
            let mut count = 0;
            loop {
                let line = connection.read_line()?;
                if line.starts_with(r#"{"re":"#) {
                    break;
                }
                let is_message = line.contains(r#""event":"message""#);
                ensure!(is_message, "the replay of {pattern} contains {line}");
                count += 1;
            }
            ensure!(
                count == expected,
                "the replay of {pattern} has {count} messages instead of {expected}"
            );

            total += count;
            let cpu = self.meter.read() - before;
            if cpu.total() >= MIN_REPLAY_TIME {
                return Ok(cpu.micros_per(total));
            }
        }
    }

    /// Publishes one message of each kind per second, so that no periodic task can be skipped.
    fn quiet(&mut self) -> Result<()> {
        let mut connection = Connection::open(&self.hub)?;
        let publish =
            |index| json!({"op": "publish", "channel": channel("quiet", index), "data": "up"});
        let before = self.meter.read();
        for _ in 0..PERIOD.as_secs() {
            connection.call_all([publish(0), publish(1)])?;
            sleep(Duration::from_secs(1));
        }
        let cpu = self.meter.read() - before;
        self.values.insert(Metric::Quiet, percent(cpu.total()));
        Ok(())
    }

    fn publish_to_existing_channels(&mut self) -> Result<()> {
        let stride = self.seeded.channels / BUSY_CHANNELS;
        let since = MessageId::first_at(seed::now().sub_ms(1));
        let ordinary = select(DATA, false, BUSY_CHANNELS, stride);
        let cost = self.publish_and_settle(&ordinary, BUSY_MESSAGES)?;
        self.values.insert(Metric::PublishOrdinary, cost);

        let cost = self.replay(&format!("{DATA}.>"), since, BUSY_MESSAGES)?;
        self.values.insert(Metric::ReplayCached, cost);

        let durable = select(DATA, true, BUSY_CHANNELS, stride);
        let cost = self.publish_and_settle(&durable, BUSY_MESSAGES)?;
        self.values.insert(Metric::PublishDurable, cost);
        Ok(())
    }

    fn publish_to_new_channels(&mut self) -> Result<()> {
        let mut all = Vec::new();
        for (metric, is_durable) in [
            (Metric::CreateOrdinary, false),
            (Metric::CreateDurable, true),
        ] {
            let channels = select("new", is_durable, NEW_CHANNELS, 2);
            let cost = self.publish_and_settle(&channels, NEW_CHANNELS)?;
            self.values.insert(metric, cost);
            all.extend(channels);
        }

        let (cpu, _) = self.expire(&all)?;
        self.values
            .insert(Metric::ExpireScattered, cpu.micros_per(all.len()));
        Ok(())
    }

    fn publish_and_expire(&mut self) -> Result<()> {
        let channels = select("indexed", true, BUSY_CHANNELS, 2);
        self.publish_and_settle(&channels, BUSY_MESSAGES)?;
        let (cpu, _) = self.expire(&channels)?;
        self.values
            .insert(Metric::Expire, cpu.micros_per(BUSY_MESSAGES));

        // Long runs are the fastest way to publish. Indexing does not keep up with them, so most of
        // these messages expire before they are indexed.
        let channels = select("burst", true, BUSY_CHANNELS, 2);
        let ingestion = self.publish(&channels, BURST_MESSAGES, BURST_MESSAGES / BUSY_CHANNELS)?;
        let (_, expiry) = self.expire(&channels)?;
        let rate = |elapsed: Duration| BURST_MESSAGES as f64 / elapsed.as_secs_f64() / 1e3;
        self.values.extend([
            (Metric::IngestionRate, rate(ingestion)),
            (Metric::ExpiryRate, rate(expiry)),
        ]);
        Ok(())
    }

    /// Pipelines `count` messages to `channels` in turn, in runs of `run_length` per channel. Returns
    /// the time until the last one was acknowledged.
    fn publish(&self, channels: &[String], count: usize, run_length: usize) -> Result<Duration> {
        let name = |n: usize| &channels[n / run_length % channels.len()];
        let lines: String = (1..count)
            .map(|n| publish_line(name(n), &seed::payload(n)))
            .collect();
        let mut connection = Connection::open(&self.hub)?;

        let started = Instant::now();
        connection.send(lines.as_bytes())?;
        connection.call(json!({"op": "publish", "channel": name(0), "data": seed::payload(0)}))?;
        Ok(started.elapsed())
    }

    /// Returns the CPU time per message until they are all stored and indexed, in microseconds.
    fn publish_and_settle(&mut self, channels: &[String], count: usize) -> Result<f64> {
        let expected = self.observer.count(channels)? + count;
        let before = self.meter.read();
        self.publish(channels, count, 1)?;
        self.observer.wait_until("the messages to be saved", |db| {
            Ok(db.count(channels)? == expected)
        })?;
        self.observer
            .wait_until("the search index", Observer::is_indexed)?;
        Ok((self.meter.read() - before).micros_per(count))
    }

    /// Lets all messages of `channels` expire. Returns the CPU time and the elapsed time until the
    /// server has deleted them.
    fn expire(&mut self, channels: &[String]) -> Result<(CpuTime, Duration)> {
        self.observer.expire(channels)?;
        let before = self.meter.read();
        let started = Instant::now();
        self.trigger_cleanup()?;
        self.observer.wait_until("expiry", |db| {
            Ok(!db.has_expired()? && db.count(channels)? == 0)
        })?;
        let elapsed = started.elapsed();
        Ok((self.meter.read() - before, elapsed))
    }

    /// Changes the retention of a channel, which makes the server run its cleanup at once.
    fn trigger_cleanup(&mut self) -> Result<()> {
        self.wakeups += 1;
        let keep = format!("{}d", self.wakeups);
        let create = json!({"op": "create", "channel": "wakeup", "keep": keep});
        Connection::open(&self.hub)?.call(create)
    }

    fn finish(mut self) -> Result<BTreeMap<Metric, f64>> {
        stop(&mut self.hub)?;
        self.observer.delete_expired_channels()?;
        Ok(self.values)
    }
}

/// Returns the names of `count` channels of one kind. `stride` is even.
fn select(group: &str, is_durable: bool, count: usize, stride: usize) -> Vec<String> {
    let name = |n| channel(group, n * stride + usize::from(is_durable));
    (0..count).map(name).collect()
}

/// Converts the CPU time used in one [`PERIOD`] to a percentage of one core.
fn percent(cpu: Duration) -> f64 {
    100.0 * cpu.as_secs_f64() / PERIOD.as_secs_f64()
}
