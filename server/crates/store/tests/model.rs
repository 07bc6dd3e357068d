//! Model-based test: applies random operations, including reopening, to the database and to an
//! in-memory model, and compares the results.

#![allow(clippy::unwrap_used)]

use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, Position};
use hubbub_shared::{Retention, Timestamp, Topic};
use hubbub_store::messages::channels::{self, StoredMetadata};
use hubbub_store::messages::history::{self, HistoryQuery};
use hubbub_store::messages::retention;
use hubbub_store::{
    BatchSize, Database, Durability, HlcRange, Payload, Reader, Record, Sqlite, Transaction, check,
};
use proptest::prelude::*;
use std::collections::BTreeMap;

const CHANNELS: [&str; 4] = ["ops", "builds.512", "alerts.disk", "größe"];
/// An arbitrary start time. A hybrid logical clock (HLC) value is such a time shifted left by 13
/// bits.
const NOW: Timestamp = Timestamp::from_unix_ms(1_797_532_800_000);

/// A random operation. Channels are indexes into [`CHANNELS`].
#[derive(Debug, Clone)]
enum Step {
    Append {
        channel: usize,
        count: usize,
        /// The assigned sequence numbers must be greater than this one.
        floor: u64,
    },
    RetryAppend {
        channel: usize,
        /// Selects the message to append again, counting back from the channel's newest.
        from_end: usize,
    },
    Save {
        channel: usize,
        count: usize,
        /// The number of sequence numbers to skip before the first message.
        skipped: u64,
    },
    Trim {
        channel: usize,
        messages: u64,
        bytes: u64,
    },
    SetMetadata {
        channel: usize,
        topic: String,
        retention: Option<Retention>,
    },
    Delete {
        channel: usize,
    },
    Evict {
        channel: usize,
    },
    Clean {
        limit: usize,
    },
    Commit,
    RollBack,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let channel = || 0..CHANNELS.len();
    let limit = || proptest::option::of(0..2_000u64);
    let retention = (limit(), limit()).prop_map(|(seconds, bytes)| Retention { seconds, bytes });
    prop_oneof![
        6 => (channel(), 1..20usize, 0..50u64)
            .prop_map(|(channel, count, floor)| Step::Append { channel, count, floor }),
        1 => (channel(), 0..9usize)
            .prop_map(|(channel, from_end)| Step::RetryAppend { channel, from_end }),
        4 => (channel(), 1..20usize, 0..5u64)
            .prop_map(|(channel, count, skipped)| Step::Save { channel, count, skipped }),
        2 => (channel(), 0..30u64, 0..2_000u64)
            .prop_map(|(channel, messages, bytes)| Step::Trim { channel, messages, bytes }),
        2 => (channel(), ".{1,9}", proptest::option::of(retention)).prop_map(
            |(channel, topic, retention)| Step::SetMetadata { channel, topic, retention }
        ),
        1 => channel().prop_map(|channel| Step::Delete { channel }),
        1 => channel().prop_map(|channel| Step::Evict { channel }),
        2 => (1..30usize).prop_map(|limit| Step::Clean { limit }),
        6 => Just(Step::Commit),
        1 => Just(Step::RollBack),
        2 => Just(Step::Reopen),
    ]
}

/// An owned [`Record`].
#[derive(Debug, Clone, PartialEq)]
struct Message {
    hlc: u64,
    seq: u64,
    text: String,
    is_json: bool,
    headers: Option<String>,
}

impl Message {
    fn new(hlc: u64, seq: u64) -> Message {
        let text = "é".repeat(hlc as usize % 50);
        let headers = (hlc.is_multiple_of(3)).then(|| r#"{"branch":"main"}"#.to_owned());
        Message {
            hlc,
            seq,
            text,
            is_json: hlc.is_multiple_of(2),
            headers,
        }
    }

    fn record(&self) -> Record<'_> {
        Record {
            hlc: Hlc::new(self.hlc),
            seq: Seq::new(self.seq),
            origin: if self.hlc.is_multiple_of(5) {
                "beta-1"
            } else {
                "alpha-1"
            },
            at: Timestamp::from_unix_ms((self.hlc >> 13) as i64),
            from: "ann",
            payload: if self.is_json {
                Payload::Json(&self.text)
            } else {
                Payload::Text(&self.text)
            },
            headers: self.headers.as_deref(),
            reply: self.headers.as_ref().map(|_| "ops.replies"),
            server: None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
struct ModelChannel {
    messages: Vec<Message>,
    last_seq: u64,
    published: u64,
    is_permanent: bool,
    topic: Option<String>,
    retention: Option<Retention>,
    was_deleted: bool,
}

impl ModelChannel {
    fn bytes(&self) -> u64 {
        self.messages
            .iter()
            .map(|message| message.record().bytes())
            .sum()
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    channels: BTreeMap<usize, ModelChannel>,
    /// The last sequence number of each channel that was appended to.
    durable_seqs: BTreeMap<usize, u64>,
    last_hlc: u64,
}

impl Model {
    /// Applies a step to both the open transaction and the model.
    fn apply(&mut self, step: &Step, transaction: &mut dyn Transaction, hlc: &mut u64) {
        let mut next_hlc = || {
            // Yields two to three messages per millisecond.
            *hlc += 3_001;
            // Time advances in whole seconds, so that messages reach their exact maximum age.
            if !(*hlc >> 13).is_multiple_of(1000) {
                *hlc += 999 << 13;
            }
            *hlc
        };
        match *step {
            Step::Append {
                channel,
                count,
                floor,
            } => {
                let state = self.channels.entry(channel).or_default();
                for _ in 0..count {
                    let durable_seq = self.durable_seqs.entry(channel).or_insert(state.last_seq);
                    *durable_seq = floor.max(*durable_seq) + 1;
                    let message = Message::new(next_hlc(), *durable_seq);
                    let seq = transaction
                        .append(CHANNELS[channel], Seq::new(floor), &message.record())
                        .unwrap()
                        .get();
                    assert_eq!(seq, message.seq);
                    (state.last_seq, state.published) =
                        (state.last_seq.max(seq), state.published + 1);
                    self.last_hlc = message.hlc;
                    state.messages.push(message);
                }
            }
            Step::RetryAppend { channel, from_end } => {
                let Some(state) = self.channels.get(&channel) else {
                    return;
                };
                let Some(message) = state.messages.iter().rev().nth(from_end) else {
                    return;
                };
                let seq = transaction
                    .append(CHANNELS[channel], Seq::new(1_000_000), &message.record())
                    .unwrap()
                    .get();
                assert_eq!(seq, message.seq);
                transaction
                    .save(CHANNELS[channel], &message.record())
                    .unwrap();
            }
            Step::Save {
                channel,
                count,
                skipped,
            } => {
                let state = self.channels.entry(channel).or_default();
                state.last_seq += skipped;
                for _ in 0..count {
                    let message = Message::new(next_hlc(), state.last_seq + 1);
                    transaction
                        .save(CHANNELS[channel], &message.record())
                        .unwrap();
                    state.last_seq += 1;
                    self.last_hlc = message.hlc;
                    state.messages.push(message);
                }
                state.published = state.published.max(state.last_seq);
                transaction
                    .update_counters(
                        CHANNELS[channel],
                        Seq::new(state.last_seq),
                        state.published,
                        Timestamp::EPOCH,
                    )
                    .unwrap();
            }
            Step::Trim {
                channel,
                messages,
                bytes,
            } => {
                retention::trim(
                    transaction,
                    CHANNELS[channel],
                    (messages, bytes),
                    BatchSize::Large,
                )
                .unwrap();
                let Some(state) = self.channels.get_mut(&channel) else {
                    return;
                };
                let is_within_slack = |count: u64, limit: u64| count <= limit + limit / 4;
                if state.retention.is_some()
                    || is_within_slack(state.messages.len() as u64, messages)
                        && is_within_slack(state.bytes(), bytes)
                {
                    return;
                }
                while state.messages.len() as u64 > messages || state.bytes() > bytes {
                    state.messages.remove(0);
                }
            }
            Step::SetMetadata {
                channel,
                ref topic,
                retention,
            } => {
                let state = self.channels.entry(channel).or_default();
                (state.is_permanent, state.topic, state.retention) =
                    (true, Some(topic.clone()), retention);
                let topic = Some(Topic {
                    text: topic.clone(),
                    by: "bob".to_owned(),
                    at: NOW,
                });
                let metadata = StoredMetadata {
                    is_permanent: true,
                    topic,
                    retention,
                    ..StoredMetadata::default()
                };
                channels::put(transaction, CHANNELS[channel], &metadata).unwrap();
            }
            Step::Delete { channel } => {
                channels::delete(transaction.lock_hub().unwrap(), CHANNELS[channel]).unwrap();
                let last_seq = self
                    .channels
                    .get(&channel)
                    .map_or(0, |state| state.last_seq);
                let deleted = ModelChannel {
                    last_seq,
                    was_deleted: true,
                    ..ModelChannel::default()
                };
                self.channels.insert(channel, deleted);
            }
            Step::Evict { channel } => {
                transaction.evict_channel(CHANNELS[channel]).unwrap();
                if self
                    .channels
                    .get(&channel)
                    .is_some_and(|state| !state.is_permanent && !state.was_deleted)
                {
                    self.channels.remove(&channel);
                    self.durable_seqs.remove(&channel);
                }
            }
            Step::Clean { .. } | Step::Commit | Step::RollBack | Step::Reopen => unreachable!(),
        }
    }

    /// Models [`Database::clean`].
    fn clean(&mut self, now: Timestamp) {
        for state in self.channels.values_mut() {
            let Some(Retention { seconds, bytes }) = state.retention else {
                continue;
            };
            let oldest = seconds.map_or(0, |seconds| (now.unix_ms() as u64 - seconds * 1000) << 13);
            state.messages.retain(|message| message.hlc >= oldest);
            while bytes.is_some_and(|max_bytes| state.bytes() > max_bytes) {
                state.messages.remove(0);
            }
        }
    }

    fn compare(&self, database: &Sqlite, reader: &mut dyn Reader) {
        let mut channels = BTreeMap::new();
        channels::for_each_row(database, |channel| {
            let index = CHANNELS
                .iter()
                .position(|name| *name == channel.name)
                .unwrap();
            let state = ModelChannel {
                last_seq: channel.last_seq.get(),
                published: channel.published,
                is_permanent: channel.is_permanent,
                retention: channel.retention,
                ..ModelChannel::default()
            };
            channels.insert(index, state);
        })
        .unwrap();
        for (index, state) in &mut channels {
            let page = history::newest(
                reader,
                CHANNELS[*index],
                HlcRange::ALL,
                usize::MAX,
                usize::MAX,
            )
            .unwrap();
            state.messages = messages(&page);
            let stored = channels::get(reader, CHANNELS[*index]).unwrap();
            state.topic = stored.metadata.topic.map(|topic| topic.text);
            state.was_deleted = stored.deleted_version > 0;
        }
        assert_eq!(channels, self.channels);
        assert_eq!(database.last_hlc().get(), self.last_hlc);

        // Read all channels but one, in small pages.
        let mut expected: Vec<(&str, Message)> = Vec::new();
        for (channel, state) in self.channels.iter().filter(|(channel, _)| **channel != 1) {
            expected.extend(
                state
                    .messages
                    .iter()
                    .map(|message| (CHANNELS[*channel], message.clone())),
            );
        }
        expected.sort_by_key(|(_, message)| message.hlc);
        let mut actual = Vec::new();
        let mut after = Some(Hlc::ZERO);
        while after.is_some() {
            let accept = &|name: &str| name != CHANNELS[1];
            let page = history::read(
                reader,
                &HistoryQuery {
                    after,
                    position: Position::ZERO,
                    names: None,
                    prefixes: &[],
                    accept,
                    max_messages: 7,
                    max_bytes: 300,
                },
            )
            .unwrap();
            let names = page.iter().map(|(name, _)| {
                *CHANNELS
                    .iter()
                    .find(|candidate| **candidate == name)
                    .unwrap()
            });
            actual.extend(names.zip(messages(&page)));
            after = page.resume_after();
        }
        assert_eq!(actual, expected);
    }
}

/// Returns the messages of a page, asserting that every field matches what was written.
fn messages(page: &hubbub_store::Page) -> Vec<Message> {
    page.iter()
        .map(|(_, record)| {
            let message = Message::new(record.hlc.get(), record.seq.get());
            assert_eq!(
                Record {
                    server: None,
                    ..record
                },
                message.record()
            );
            message
        })
        .collect()
}

fn clean(database: &mut Sqlite, now: Timestamp, limit: usize) {
    let mut budget = Some(hubbub_store::Budget::UNLIMITED);
    while database
        .clean(
            hubbub_store::Expiry {
                now,
                max_age_ms: i64::MAX,
            },
            budget.take(),
            limit,
        )
        .unwrap()
    {}
}

fn run(steps: Vec<Step>) {
    // Prefer a RAM disk. The test takes a minute on a real disk, and durability is tested
    // elsewhere.
    let dir = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    let mut reader = database.reader().unwrap();
    let mut model = Model::default();
    let mut hlc = (NOW.unix_ms() as u64) << 13;
    let server = database.server();

    let mut steps = steps.into_iter().peekable();
    while let Some(step) = steps.next() {
        match step {
            Step::Reopen => {
                drop((database, reader));
                database = Sqlite::open(dir.path()).unwrap();
                reader = database.reader().unwrap();
                assert_eq!(database.server(), server);
            }
            Step::Clean { limit } => {
                let now = Timestamp::from_unix_ms((hlc >> 13) as i64);
                clean(&mut database, now, limit);
                model.clean(now);
            }
            Step::Commit | Step::RollBack => {}
            first => {
                let mut uncommitted = model.clone();
                let mut transaction = database
                    .begin(
                        if hlc.is_multiple_of(2) {
                            Durability::Sync
                        } else {
                            Durability::Relaxed
                        },
                        &[],
                    )
                    .unwrap();
                uncommitted.apply(&first, &mut *transaction, &mut hlc);
                let ends_transaction = |step: &Step| {
                    matches!(
                        step,
                        Step::Commit | Step::RollBack | Step::Reopen | Step::Clean { .. }
                    )
                };
                while let Some(step) = steps.next_if(|step| !ends_transaction(step)) {
                    uncommitted.apply(&step, &mut *transaction, &mut hlc);
                }
                if steps
                    .peek()
                    .is_some_and(|step| matches!(step, Step::RollBack))
                {
                    drop(transaction);
                } else {
                    transaction.commit().unwrap();
                    model = uncommitted;
                }
            }
        }
        model.compare(&database, &mut *reader);
    }

    let now = Timestamp::from_unix_ms((hlc >> 13) as i64);
    clean(&mut database, now, 100);
    model.clean(now);
    model.compare(&database, &mut *reader);
    let report = check(dir.path()).unwrap();
    assert_eq!(
        (report.corruption, report.inconsistencies),
        (vec![], vec![])
    );
    let messages: usize = model
        .channels
        .values()
        .map(|state| state.messages.len())
        .sum();
    assert_eq!(report.messages, messages as u64);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn database_matches_model(steps in proptest::collection::vec(step(), 1..60)) {
        run(steps);
    }
}
