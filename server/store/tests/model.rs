//! Random operations against a plain model, with reopening in between: the database says what the model says.

#![allow(clippy::unwrap_used)]

use hubbub_store::repository::channels::{self, Metadata, Topic};
use hubbub_store::repository::history::{self, Query};
use hubbub_store::repository::retention;
use hubbub_store::{check, Database, Durability, Keep, Payload, Range, Reader, Record, Sqlite, Transaction};
use proptest::prelude::*;
use std::collections::BTreeMap;

const CHANNELS: [&str; 4] = ["ops", "builds.512", "alerts.disk", "größe"];
const NOW_MS: i64 = 1_797_532_800_000;

/// One step. Channels are given by their index.
#[derive(Debug, Clone)]
enum Step {
    Append { channel: usize, count: usize, floor: u64 },
    AppendAgain { channel: usize, back: usize },
    Save { channel: usize, count: usize, skipped: u64 },
    Trim { channel: usize, messages: u64, bytes: u64 },
    Set { channel: usize, topic: String, keep: Option<Keep> },
    Delete { channel: usize },
    Forget { channel: usize },
    Clean { most: usize },
    Commit,
    RollBack,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let channel = || 0..CHANNELS.len();
    let limit = || proptest::option::of(0..2_000u64);
    let keep = (limit(), limit()).prop_map(|(ms, bytes)| Keep { ms, bytes });
    prop_oneof![
        6 => (channel(), 1..20usize, 0..50u64)
            .prop_map(|(channel, count, floor)| Step::Append { channel, count, floor }),
        1 => (channel(), 0..9usize).prop_map(|(channel, back)| Step::AppendAgain { channel, back }),
        4 => (channel(), 1..20usize, 0..5u64)
            .prop_map(|(channel, count, skipped)| Step::Save { channel, count, skipped }),
        2 => (channel(), 0..30u64, 0..2_000u64)
            .prop_map(|(channel, messages, bytes)| Step::Trim { channel, messages, bytes }),
        2 => (channel(), ".{1,9}", proptest::option::of(keep))
            .prop_map(|(channel, topic, keep)| Step::Set { channel, topic, keep }),
        1 => channel().prop_map(|channel| Step::Delete { channel }),
        1 => channel().prop_map(|channel| Step::Forget { channel }),
        2 => (1..30usize).prop_map(|most| Step::Clean { most }),
        6 => Just(Step::Commit),
        1 => Just(Step::RollBack),
        2 => Just(Step::Reopen),
    ]
}

/// An owned [`Record`].
#[derive(Debug, Clone, PartialEq)]
struct Message {
    place: u64,
    seq: u64,
    text: String,
    is_json: bool,
    headers: Option<String>,
}

impl Message {
    fn new(place: u64, seq: u64) -> Message {
        let text = "é".repeat(place as usize % 50);
        let headers = (place.is_multiple_of(3)).then(|| r#"{"branch":"main"}"#.to_owned());
        Message { place, seq, text, is_json: place.is_multiple_of(2), headers }
    }

    fn record(&self) -> Record<'_> {
        Record {
            place: self.place,
            seq: self.seq,
            origin: if self.place.is_multiple_of(5) { "beta-1" } else { "alpha-1" },
            at_ms: (self.place >> 13) as i64,
            from: "ann",
            payload: if self.is_json { Payload::Json(&self.text) } else { Payload::Text(&self.text) },
            headers: self.headers.as_deref(),
            reply: self.headers.as_ref().map(|_| "ops.replies"),
            server: None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Known {
    messages: Vec<Message>,
    last_seq: u64,
    published: u64,
    stays: bool,
    topic: Option<String>,
    keep: Option<Keep>,
    was_deleted: bool,
}

impl Known {
    fn bytes(&self) -> u64 {
        self.messages.iter().map(|message| message.record().bytes()).sum()
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    channels: BTreeMap<usize, Known>,
    /// The last sequence number of each channel that was appended to.
    durable_seqs: BTreeMap<usize, u64>,
    last_place: u64,
}

impl Model {
    /// Does a step to the open transaction and to the model.
    fn apply(&mut self, step: &Step, transaction: &mut dyn Transaction, place: &mut u64) {
        let mut next_place = || {
            // Between two and three messages in a millisecond.
            *place += 3_001;
            *place
        };
        match *step {
            Step::Append { channel, count, floor } => {
                let known = self.channels.entry(channel).or_default();
                for _ in 0..count {
                    let durable_seq = self.durable_seqs.entry(channel).or_insert(known.last_seq);
                    *durable_seq = floor.max(*durable_seq) + 1;
                    let message = Message::new(next_place(), *durable_seq);
                    let seq = transaction.append(CHANNELS[channel], floor, &message.record()).unwrap();
                    assert_eq!(seq, message.seq);
                    (known.last_seq, known.published) = (known.last_seq.max(seq), known.published + 1);
                    self.last_place = message.place;
                    known.messages.push(message);
                }
            }
            Step::AppendAgain { channel, back } => {
                let Some(known) = self.channels.get(&channel) else { return };
                let Some(message) = known.messages.iter().rev().nth(back) else { return };
                let seq = transaction.append(CHANNELS[channel], 1_000_000, &message.record()).unwrap();
                assert_eq!(seq, message.seq);
                transaction.save(CHANNELS[channel], &message.record()).unwrap();
            }
            Step::Save { channel, count, skipped } => {
                let known = self.channels.entry(channel).or_default();
                known.last_seq += skipped;
                for _ in 0..count {
                    let message = Message::new(next_place(), known.last_seq + 1);
                    transaction.save(CHANNELS[channel], &message.record()).unwrap();
                    known.last_seq += 1;
                    self.last_place = message.place;
                    known.messages.push(message);
                }
                known.published = known.published.max(known.last_seq);
                transaction.count(CHANNELS[channel], known.last_seq, known.published, 0).unwrap();
            }
            Step::Trim { channel, messages, bytes } => {
                retention::trim(transaction, CHANNELS[channel], (messages, bytes)).unwrap();
                let Some(known) = self.channels.get_mut(&channel) else { return };
                let is_near = |count: u64, limit: u64| count <= limit + limit / 4;
                if known.keep.is_some()
                    || is_near(known.messages.len() as u64, messages) && is_near(known.bytes(), bytes)
                {
                    return;
                }
                while known.messages.len() as u64 > messages || known.bytes() > bytes {
                    known.messages.remove(0);
                }
            }
            Step::Set { channel, ref topic, keep } => {
                let known = self.channels.entry(channel).or_default();
                (known.stays, known.topic, known.keep) = (true, Some(topic.clone()), keep);
                let topic = Some(Topic { text: topic.clone(), by: "bob".to_owned(), at_ms: NOW_MS });
                let metadata = Metadata { is_permanent: true, topic, retention: keep, ..Metadata::default() };
                channels::put(transaction, CHANNELS[channel], &metadata).unwrap();
            }
            Step::Delete { channel } => {
                channels::delete(transaction, CHANNELS[channel]).unwrap();
                let last_seq = self.channels.get(&channel).map_or(0, |known| known.last_seq);
                let deleted = Known { last_seq, was_deleted: true, ..Known::default() };
                self.channels.insert(channel, deleted);
            }
            Step::Forget { channel } => {
                transaction.forget_channel(CHANNELS[channel]).unwrap();
                if self.channels.get(&channel).is_some_and(|known| !known.stays && !known.was_deleted) {
                    self.channels.remove(&channel);
                    self.durable_seqs.remove(&channel);
                }
            }
            Step::Clean { .. } | Step::Commit | Step::RollBack | Step::Reopen => unreachable!(),
        }
    }

    /// What [`Database::clean`] leaves.
    fn clean(&mut self, now_ms: i64) {
        for known in self.channels.values_mut() {
            let Some(Keep { ms, bytes }) = known.keep else { continue };
            let oldest = ms.map_or(0, |ms| (now_ms as u64 - ms) << 13);
            known.messages.retain(|message| message.place >= oldest);
            while bytes.is_some_and(|bytes| known.bytes() > bytes) {
                known.messages.remove(0);
            }
        }
    }

    fn compare(&self, database: &Sqlite, reader: &mut dyn Reader) {
        let mut channels = BTreeMap::new();
        reader
            .channels(&mut |channel| {
                let index = CHANNELS.iter().position(|name| *name == channel.name).unwrap();
                let known = Known {
                    last_seq: channel.last_seq,
                    published: channel.published,
                    stays: channel.stays,
                    keep: channel.keep,
                    ..Known::default()
                };
                channels.insert(index, known);
            })
            .unwrap();
        for (index, known) in &mut channels {
            let page = history::newest(reader, CHANNELS[*index], Range::ALL, usize::MAX, usize::MAX).unwrap();
            known.messages = messages(&page);
            let stored = channels::get(reader, CHANNELS[*index]).unwrap();
            known.topic = stored.metadata.topic.map(|topic| topic.text);
            known.was_deleted = stored.deleted_version > 0;
        }
        assert_eq!(channels, self.channels);
        assert_eq!(database.last_place(), self.last_place);

        // All channels but one, in small pages.
        let mut expected: Vec<(&str, Message)> = Vec::new();
        for (channel, known) in self.channels.iter().filter(|(channel, _)| **channel != 1) {
            expected.extend(known.messages.iter().map(|message| (CHANNELS[*channel], message.clone())));
        }
        expected.sort_by_key(|(_, message)| message.place);
        let (mut found, mut after) = (Vec::new(), Some(0));
        while after.is_some() {
            let accept = &|name: &str| name != CHANNELS[1];
            let page = history::read(
                reader,
                &Query { after, position: 0, names: None, accept, most: 7, bytes: 300 },
            )
            .unwrap();
            let names = page.iter().map(|(name, _)| *CHANNELS.iter().find(|known| **known == name).unwrap());
            found.extend(names.zip(messages(&page)));
            after = page.resume_after();
        }
        assert_eq!(found, expected);
    }
}

/// The messages of a page; all other fields must be as they were written.
fn messages(page: &hubbub_store::Page) -> Vec<Message> {
    page.iter()
        .map(|(_, record)| {
            let message = Message::new(record.place, record.seq);
            assert_eq!(Record { server: None, ..record }, message.record());
            message
        })
        .collect()
}

fn clean(database: &mut Sqlite, now_ms: i64, most: usize) {
    let mut budget = Some(hubbub_store::Budget::UNLIMITED);
    while database.clean(hubbub_store::Expiry { now_ms, max_age_ms: i64::MAX }, budget.take(), most).unwrap()
    {
    }
}

fn run(steps: Vec<Step>) {
    // In memory if possible: what a disk adds is tested elsewhere, and takes a minute.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let mut database = Sqlite::open(folder.path()).unwrap();
    let mut reader = database.reader().unwrap();
    let (mut model, mut place, server) = (Model::default(), (NOW_MS as u64) << 13, database.server());
    let mut steps = steps.into_iter().peekable();
    while let Some(step) = steps.next() {
        match step {
            Step::Reopen => {
                drop((database, reader));
                database = Sqlite::open(folder.path()).unwrap();
                reader = database.reader().unwrap();
                assert_eq!(database.server(), server);
            }
            Step::Clean { most } => {
                let now_ms = (place >> 13) as i64;
                clean(&mut database, now_ms, most);
                model.clean(now_ms);
            }
            Step::Commit | Step::RollBack => {}
            first => {
                let mut changed = model.clone();
                let mut transaction = database
                    .begin(if place.is_multiple_of(2) { Durability::Disk } else { Durability::Soon }, &[])
                    .unwrap();
                changed.apply(&first, &mut *transaction, &mut place);
                let is_end = |step: &Step| {
                    matches!(step, Step::Commit | Step::RollBack | Step::Reopen | Step::Clean { .. })
                };
                while let Some(step) = steps.next_if(|step| !is_end(step)) {
                    changed.apply(&step, &mut *transaction, &mut place);
                }
                if steps.peek().is_some_and(|step| matches!(step, Step::RollBack)) {
                    drop(transaction);
                } else {
                    transaction.commit().unwrap();
                    model = changed;
                }
            }
        }
        model.compare(&database, &mut *reader);
    }
    let now_ms = (place >> 13) as i64;
    clean(&mut database, now_ms, 100);
    model.clean(now_ms);
    model.compare(&database, &mut *reader);
    let report = check(folder.path()).unwrap();
    assert_eq!((report.damage, report.oddities), (vec![], vec![]));
    let messages: usize = model.channels.values().map(|known| known.messages.len()).sum();
    assert_eq!(report.messages, messages as u64);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn the_database_does_what_a_plain_model_does(steps in proptest::collection::vec(step(), 1..60)) {
        run(steps);
    }
}
