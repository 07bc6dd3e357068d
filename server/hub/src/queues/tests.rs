//! A queue against a simple list, with a disk that is sometimes slow, fails, or survives a crash.

#![allow(clippy::unwrap_used)]

use super::queue::{Changes, Job, Outcome, Queue};
use hubbub_shared::event::Message;
use hubbub_shared::message_id::MessageId;
use proptest::prelude::*;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

fn message(place: u64) -> Message {
    Message {
        channel: "jobs".into(),
        from: "ann".into(),
        seq: place,
        origin: "alpha-1".into(),
        at: String::new(),
        id: Some(MessageId { place, server: 0 }),
        data: RawValue::from_string(place.to_string()).unwrap(),
        via: None,
        headers: None,
        reply: None,
        delivery: None,
        attempt: 0,
    }
}

#[derive(Debug, Clone)]
enum Step {
    Add,
    /// One of two members takes a job.
    Take(u64),
    /// What becomes of the n-th job that somebody has.
    Answer(usize, Outcome),
    /// A link is lost.
    Lose(u64),
    /// The task writes what has changed. A slow disk has it only when it is done.
    Save {
        is_ok: bool,
        is_slow: bool,
    },
    /// The disk is done.
    Saved,
    /// The task begins to read jobs, and the disk is done with it.
    Read,
    HaveRead {
        is_ok: bool,
    },
    Wait,
    Crash,
    /// After a crash, what was published before is added.
    CatchUp,
}

fn step() -> impl Strategy<Value = Step> {
    let again = (0..2u64).prop_map(|after_ms| Outcome::Again { after_ms: after_ms * 1_000 });
    let outcome = prop_oneof![4 => Just(Outcome::Done), 1 => again, 1 => Just(Outcome::Back)];
    prop_oneof![
        8 => Just(Step::Add),
        8 => (1..3u64).prop_map(Step::Take),
        6 => (0..9usize, outcome).prop_map(|(n, outcome)| Step::Answer(n, outcome)),
        1 => (1..3u64).prop_map(Step::Lose),
        4 => (prop::bool::weighted(0.8), any::<bool>()).prop_map(|(is_ok, is_slow)| Step::Save { is_ok, is_slow }),
        4 => Just(Step::Saved),
        3 => Just(Step::Read),
        3 => prop::bool::weighted(0.8).prop_map(|is_ok| Step::HaveRead { is_ok }),
        1 => Just(Step::Wait),
        1 => Just(Step::Crash),
        2 => Just(Step::CatchUp),
    ]
}

/// Some jobs fit into memory.
const MAX_BYTES: usize = 4_000;
/// Jobs in one page.
const PAGE: usize = 3;

struct World {
    queue: Queue,
    now: Instant,
    /// The channel's history: everything that was published.
    published: BTreeSet<u64>,
    done: BTreeSet<u64>,
    /// Who has which jobs.
    held: Vec<(u64, u64)>,
    disk: BTreeMap<u64, Job>,
    seen: u64,
    /// What is being written, whether that succeeds, and whether the disk has it only at the end.
    saving: Option<(Changes, bool, bool)>,
    reading: Option<(Vec<Job>, bool)>,
    catches_up: bool,
    /// After a crash, jobs may be done twice.
    may_repeat: BTreeSet<u64>,
}

impl World {
    fn write(&mut self, changes: &Changes) {
        self.disk.extend(changes.add.iter().map(|job| (job.place, job.clone())));
        changes.remove.iter().for_each(|place| drop(self.disk.remove(place)));
        self.seen = changes.seen;
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Add => {
                let place = self.published.last().map_or(1, |last| last + 1);
                self.published.insert(place);
                assert_eq!(self.queue.add(message(place), usize::MAX / 8), 0);
            }
            Step::Take(who) => {
                let Some(job) = self.queue.take(who) else { return };
                assert!(self.held.iter().all(|(place, _)| *place != job.place), "{} is taken", job.place);
                assert!(
                    !self.done.contains(&job.place) || self.may_repeat.contains(&job.place),
                    "{} is done",
                    job.place
                );
                assert!(job.attempt >= 1 && job.message.data.get() == job.place.to_string());
                self.held.push((job.place, who));
            }
            Step::Answer(n, outcome) if !self.held.is_empty() => {
                let (place, who) = self.held.remove(n % self.held.len());
                self.queue.answer(place, who, &outcome, self.now);
                assert!(!self.queue.has_failed());
                if outcome == Outcome::Done {
                    self.done.insert(place);
                }
            }
            Step::Answer(..) => {}
            Step::Lose(who) => {
                self.queue.lose(who);
                self.held.retain(|(_, holder)| *holder != who);
            }
            Step::Save { is_ok, is_slow } if self.saving.is_none() => {
                if let Some(changes) = self.queue.changes(2, u64::MAX) {
                    if is_ok && !is_slow {
                        self.write(&changes);
                    }
                    self.saving = Some((changes, is_ok, is_slow));
                }
            }
            Step::Save { .. } => {}
            Step::Saved => {
                if let Some((changes, is_ok, is_slow)) = self.saving.take() {
                    if is_ok && is_slow {
                        self.write(&changes);
                    }
                    self.queue.saved(&changes, is_ok, MAX_BYTES);
                }
            }
            Step::Read => {
                if let Some(after) = self.queue.wants_more() {
                    let mut later = self.disk.range(after + 1..).map(|(_, job)| job.clone());
                    let page = later.by_ref().take(PAGE).collect();
                    self.reading = Some((page, later.next().is_some()));
                }
            }
            Step::HaveRead { is_ok } => {
                if let Some((page, has_more)) = self.reading.take() {
                    self.queue.read(Some(page).filter(|_| is_ok), has_more && is_ok);
                }
            }
            Step::CatchUp => {
                if std::mem::take(&mut self.catches_up) {
                    let missed = self.published.range(self.seen + 1..).map(|place| message(*place)).collect();
                    self.queue.add_old(missed, self.published.last().copied());
                    self.queue.caught_up();
                }
            }
            Step::Wait => {
                self.now += Duration::from_secs(2);
                self.queue.on_time(self.now);
            }
            Step::Crash => {
                // Some messages are read again to be sure.
                self.seen = self.seen.saturating_sub(3);
                self.queue = Queue::on_disk(self.disk.len(), self.seen);
                (self.saving, self.reading, self.held) = (None, None, Vec::new());
                self.may_repeat.extend(&self.done);
                self.queue.catch_up(self.seen);
                self.catches_up = true;
            }
        }
    }
}

proptest! {
    /// Whatever happens, every message is done in the end, and none twice without a crash.
    #[test]
    fn everything_is_done(steps in prop::collection::vec(step(), 0..200)) {
        let mut world = World {
            queue: Queue::new(),
            now: Instant::now(),
            published: BTreeSet::new(),
            done: BTreeSet::new(),
            held: Vec::new(),
            disk: BTreeMap::new(),
            seen: 0,
            saving: None,
            reading: None,
            catches_up: false,
            may_repeat: BTreeSet::new(),
        };
        steps.into_iter().for_each(|step| world.step(step));
        world.step(Step::CatchUp);
        for _ in 0..4 * world.published.len() + 8 {
            for step in [
                Step::Saved, Step::HaveRead { is_ok: true }, Step::Wait, Step::Read, Step::HaveRead { is_ok: true },
                Step::Take(1), Step::Answer(0, Outcome::Done), Step::Save { is_ok: true, is_slow: false }, Step::Saved,
            ] {
                world.step(step);
            }
        }
        prop_assert_eq!(&world.done, &world.published);
        prop_assert_eq!(world.queue.counts(), (0, 0));
        prop_assert!(world.disk.is_empty(), "{:?}", world.disk.keys());
    }
}

#[test]
fn a_flood_loses_nothing_that_is_on_disk() {
    let mut queue = Queue::new();
    (1..=5).for_each(|place| assert_eq!(queue.add(message(place), MAX_BYTES), 0));
    let changes = queue.changes(usize::MAX, u64::MAX).unwrap();
    queue.saved(&changes, true, usize::MAX);
    let lost: usize = (6..=100).map(|place| queue.add(message(place), MAX_BYTES)).sum();
    assert!(lost > 50, "{lost}");
    let left: Vec<u64> = std::iter::from_fn(|| queue.take(0)).map(|job| job.place).collect();
    assert_eq!(left, (1..=5).chain(6 + lost as u64..=100).collect::<Vec<_>>());
}

#[test]
fn large_jobs_are_not_read_again_and_again() {
    for (bytes, max_bytes) in [(100_000, 16 << 20), (100_000, 1 << 20), (1_000_000, 1 << 20)] {
        let data = RawValue::from_string(format!("\"{}\"", "x".repeat(bytes))).unwrap();
        let job =
            |place| Job { place, attempt: 0, message: Message { data: data.clone(), ..message(place) } };
        let mut queue = Queue::on_disk(1_000, 1_000);
        let mut reads = 0;
        while let Some(after) = queue.wants_more() {
            queue.read(Some((after + 1..).take(2_000_000 / bytes).map(job).collect()), true);
            queue.shrink(max_bytes);
            reads += 1;
            assert!(reads < 10, "{bytes} {max_bytes}");
        }
        assert_eq!(queue.take(0).map(|job| job.place), Some(1));
    }
}

#[test]
fn a_job_does_not_come_back_while_it_is_removed_from_disk() {
    let mut queue = Queue::new();
    let jobs: Vec<Job> = (1..=3).map(|place| Job { place, attempt: 0, message: message(place) }).collect();
    (1..=3).for_each(|place| assert_eq!(queue.add(message(place), MAX_BYTES), 0));
    let changes = queue.changes(usize::MAX, u64::MAX).unwrap();
    queue.saved(&changes, true, usize::MAX);
    // Somebody has the last one while those before it are dropped from memory.
    while queue.take(0).is_some() {}
    let now = Instant::now();
    (1..=2).for_each(|place| queue.answer(place, 0, &Outcome::Back, now));
    queue.shrink(0);
    queue.answer(3, 0, &Outcome::Done, now);
    assert_eq!(queue.take(0).map(|job| job.place), Some(1));
    let changes = queue.changes(usize::MAX, u64::MAX).unwrap();
    assert_eq!((changes.remove.as_slice(), queue.wants_more()), ([3].as_slice(), Some(1)));
    // The disk still has it.
    queue.read(Some(jobs[1..].to_vec()), false);
    queue.saved(&changes, true, usize::MAX);
    assert_eq!(queue.take(0).map(|job| job.place), Some(2));
    assert!(queue.take(0).is_none());
}

#[test]
fn without_a_disk_the_oldest_jobs_are_lost_when_there_is_no_room() {
    let mut queue = Queue::new();
    let lost: usize = (1..=100).map(|place| queue.add(message(place), MAX_BYTES)).sum();
    assert_eq!(queue.counts(), (100 - lost, 0));
    assert_eq!(queue.take(0).map(|job| job.place), Some(lost as u64 + 1));
    assert!(lost > 50, "{lost}");
}
