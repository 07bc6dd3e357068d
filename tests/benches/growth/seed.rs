//! Grows a database through the store's own write path, which is much faster than publishing.

use anyhow::Result;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::{Retention, Timestamp};
use hubbub_store::messages::{channels, search};
use hubbub_store::{BatchSize, Database, Durability, Payload, Record, WriteIntent};
use hubbub_tests::Storage;
use std::collections::{BTreeSet, HashMap};
use std::time::SystemTime;

/// The `--keep` rule that makes every second channel durable, and the retention that it assigns.
pub(crate) const KEEP_RULE: &str = "*.durable.>=30d";
const RETENTION: Retention = Retention {
    seconds: Some(30 * 86_400),
    bytes: None,
};
/// The group of channels that holds almost all messages.
pub(crate) const DATA: &str = "data";
/// The number of messages in each `single` channel, and in all `selective` channels together.
pub(crate) const PROBE_MESSAGES: usize = 1_000;
/// The number of [`DATA`] messages after [`Seeded::recent`].
pub(crate) const RECENT_MESSAGES: usize = 5_000;

const SELECTIVE_CHANNELS: usize = 10;
/// The least number of [`DATA`] messages that each step adds.
const MIN_MESSAGES: usize = 7 * PROBE_MESSAGES;
const MESSAGES_PER_COMMIT: usize = 20_000;
const ORIGIN: &str = "alpha-seeded";

/// A summary of the data that [`grow`] has stored.
pub(crate) struct Seeded {
    /// The number of [`DATA`] channels.
    pub channels: usize,
    /// The number of messages in the whole database.
    pub messages: usize,
    /// A group of two channels, one of each kind, whose messages are spread evenly among the others.
    pub single: String,
    /// A group of ten such channels.
    pub selective: String,
    /// The cursor before the first new message.
    pub start: MessageId,
    /// The cursor before the last [`RECENT_MESSAGES`].
    pub recent: MessageId,
}

/// Returns the name of a channel in `group`. Those with an odd `index` are durable.
pub(crate) fn channel(group: &str, index: usize) -> String {
    let kind = ["ordinary", "durable"][index % 2];
    format!("{group}.{kind}.{index}")
}

/// Returns a payload like a sensor reading.
pub(crate) fn payload(n: usize) -> String {
    format!("temperature {} in room{}", n % 40, n % 997)
}

pub(crate) fn now() -> Timestamp {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp::EPOCH + elapsed
}

/// Adds messages until there are `channels` [`DATA`] channels and at least `messages` messages.
/// `step` makes the names of the probe channels unique. No server may be running.
pub(crate) fn grow(
    storage: &Storage,
    step: usize,
    channels: usize,
    messages: usize,
) -> Result<Seeded> {
    let mut seeder = Seeder::open(storage)?;
    let is_data = |name: &&String| name.starts_with(DATA);
    let old_channels = seeder.counters.keys().filter(is_data).count();
    let old_messages = seeder.stored_messages()?;
    let count = messages
        .saturating_sub(old_messages + 3 * PROBE_MESSAGES)
        .max(channels - old_channels)
        .max(MIN_MESSAGES);

    let single = format!("single{step}");
    let selective = format!("selective{step}");
    let start = MessageId::durable(Position::from_hlc(seeder.next_hlc()));
    let mut recent = start;
    let mut probes = 0;
    for n in 0..count {
        if n == count - RECENT_MESSAGES {
            recent = MessageId::durable(Position::from_hlc(seeder.next_hlc()));
        }
        seeder.push(channel(DATA, (old_channels + n) % channels))?;
        if probes * count <= n * PROBE_MESSAGES && probes < PROBE_MESSAGES {
            seeder.push(channel(&single, 0))?;
            seeder.push(channel(&single, 1))?;
            seeder.push(channel(&selective, probes % SELECTIVE_CHANNELS))?;
            probes += 1;
        }
    }
    seeder.commit()?;
    seeder.database.finish()?;

    Ok(Seeded {
        channels,
        messages: old_messages + count + 3 * PROBE_MESSAGES,
        single,
        selective,
        start,
        recent,
    })
}

/// A channel's counters.
#[derive(Default)]
struct Counters {
    /// The last sequence number that the server, rather than the database, has assigned.
    last_seq: Seq,
    published: u64,
}

/// Writes messages as the server `alpha` would have.
struct Seeder {
    database: Box<dyn Database>,
    counters: HashMap<String, Counters>,
    last_hlc: Hlc,
    /// The channel and the id's clock value of each message in the next commit.
    pending: Vec<(String, Hlc)>,
}

impl Seeder {
    fn open(storage: &Storage) -> Result<Seeder> {
        let database = storage.open("alpha");
        let mut counters = HashMap::new();
        channels::for_each_row(&*database, |row| {
            let stored = Counters {
                last_seq: row.last_seq,
                published: row.published,
            };
            counters.insert(row.name.to_owned(), stored);
        })?;
        Ok(Seeder {
            last_hlc: database.last_hlc(),
            database,
            counters,
            pending: Vec::new(),
        })
    }

    fn stored_messages(&self) -> Result<usize> {
        crate::observer::stored_messages(&mut *self.database.reader()?)
    }

    fn next_hlc(&mut self) -> Hlc {
        self.last_hlc = Hlc::at(now()).max(self.last_hlc + 1);
        self.last_hlc
    }

    fn push(&mut self, channel: String) -> Result<()> {
        let hlc = self.next_hlc();
        self.pending.push((channel, hlc));
        if self.pending.len() == MESSAGES_PER_COMMIT {
            self.commit()?;
        }
        Ok(())
    }

    /// Stores the pending messages and adds them to the search index.
    fn commit(&mut self) -> Result<()> {
        let is_durable = |name: &str| name.contains(".durable.");
        let pending = std::mem::take(&mut self.pending);
        let names: BTreeSet<&str> = pending.iter().map(|(name, _)| name.as_str()).collect();
        let intent = |name: &&str| WriteIntent {
            channel: (*name).to_owned(),
            keys: Vec::new(),
        };
        let intents: Vec<_> = names.iter().map(intent).collect();

        let new_durable: Vec<_> = names
            .iter()
            .filter(|name| is_durable(name) && !self.counters.contains_key(**name))
            .map(|name| (*name, RETENTION))
            .collect();
        if !new_durable.is_empty() {
            let mut transaction = self.database.begin(Durability::Relaxed, &intents)?;
            channels::set_retention(&mut *transaction, &new_durable, i64::MAX)?;
            transaction.commit()?;
        }

        let durable_origin = self.database.origin().to_owned();
        let mut transaction = self.database.begin(Durability::Relaxed, &intents)?;
        for (n, (name, hlc)) in pending.iter().enumerate() {
            let counters = self.counters.entry(name.clone()).or_default();
            counters.published += 1;
            let text = payload(n);
            let mut record = Record {
                hlc: *hlc,
                at: hlc.timestamp(),
                from: "sensor",
                payload: Payload::Text(&text),
                ..Record::default()
            };
            if is_durable(name) {
                (record.origin, record.server) = (&durable_origin, Some(MessageId::DURABLE));
                transaction.append(name, Seq::ZERO, &record)?;
            } else {
                counters.last_seq += 1;
                (record.origin, record.seq) = (ORIGIN, counters.last_seq);
                transaction.save(name, &record)?;
            }
        }
        for name in names {
            let counters = &self.counters[name];
            transaction.update_counters(name, counters.last_seq, counters.published, now())?;
        }
        transaction.commit()?;

        while search::index(&mut *self.database, BatchSize::Large)? {}
        Ok(())
    }
}
