//! The groups, and the jobs that members here have. Used only by [`super::Queues`], under its lock.

use super::queue::{Changes, Job, Outcome, Queue, MAX_BYTES};
use super::words::{What, Word};
use crate::batch::Batch;
use crate::client::{Client, Terms};
use crate::feed::{Feed, Key};
use crate::memory;
use crate::remote::Remote;
use crate::time::Now;
use hubbub_shared::encoding::{MessageRef, Out};
use hubbub_shared::event::Message;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{channel_str, client_str};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How old a change is when it is saved. A crash loses no more. As for the messages of channels.
const SAVE_EVERY: Duration = Duration::from_millis(200);
/// How long a group waits for a member's outbox to drain. A guess.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Jobs of a queue that are saved at a time. A guess at ten milliseconds.
const MAX_SAVED: usize = 2_000;
/// After this time, a message has come. Those of kept channels wait for the disk first. A guess.
const SETTLED_MS: i64 = 1_000;
/// The work of handing out one job, in the batch's unit. A guess at five microseconds.
const HANDED_OUT: usize = 1_280;
/// The same for ending a delivery. A guess at a microsecond.
const FINISHED: usize = 256;
/// Stands for the members here, among the keys of links.
const HERE: u64 = 0;
/// Bytes of jobs in one answer to another server. A guess. The first job is always in it.
const MAX_ANSWER: usize = 1 << 20;
/// What a job takes there besides its payload. A guess.
const JOB_BYTES: usize = 300;

/// One group.
pub struct Group {
    /// What it has to do, of the messages that this server accepted.
    pub queue: Queue,
    /// The time of the first message that it wants, in milliseconds since 1970.
    pub start_ms: i64,
    /// When it last had members, in milliseconds since 1970.
    pub used_ms: i64,
    pub(super) feed: Arc<Feed>,
    /// How many jobs each member here has.
    busy: HashMap<u64, usize>,
    /// Servers that said that they have jobs, by link, and how many were asked of them.
    sources: BTreeMap<u64, usize>,
    /// Links to servers that want to know when there are more jobs.
    hungry: BTreeSet<u64>,
    turn: usize,
    is_saving: bool,
    /// Whether the disk took the last changes.
    can_save: bool,
}

/// How large a group is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Members here.
    pub members: usize,
    /// Messages that wait here.
    pub waiting: usize,
    /// Messages of this server that members have, here or elsewhere.
    pub in_flight: usize,
}

/// A job that a member here has.
pub(super) struct Held {
    pub client: Arc<Client>,
    pub terms: Terms,
    pub key: Key,
    /// The name of the server that has it in its queue; `None` is this one.
    from: Option<Arc<str>>,
    place: u64,
    attempt: u32,
    deadline: Instant,
}

impl Held {
    /// What becomes of it when the member does not do it.
    pub fn again(&self, why: &str, after_ms: u64) -> Outcome {
        if self.attempt >= self.terms.attempts {
            Outcome::Failed(why.to_owned())
        } else {
            Outcome::Again { after_ms }
        }
    }
}

#[derive(Default)]
pub(super) struct State {
    pub groups: BTreeMap<Key, Group>,
    /// By the number of the delivery.
    pub held: HashMap<u32, Held>,
    by_client: BTreeSet<(u64, u32)>,
    by_deadline: BTreeSet<(Instant, u32)>,
    /// The groups with a member whose outbox was filling, and when they try again.
    deferred: BTreeSet<Key>,
    retry_at: Option<Instant>,
    /// The linked servers.
    pub servers: BTreeMap<u64, Arc<dyn Remote>>,
    /// Whether the server stops. Then it hands out no more jobs.
    pub is_draining: bool,
    /// When to save what has changed.
    pub save_at: Option<Instant>,
    /// When the task wakes by itself.
    pub alarm: Option<Instant>,
}

impl Group {
    pub(super) fn new(feed: Arc<Feed>, queue: Queue, start_ms: i64, used_ms: i64) -> Group {
        let (busy, sources, hungry) = (HashMap::new(), BTreeMap::new(), BTreeSet::new());
        let (turn, is_saving, can_save) = (0, false, false);
        Group { queue, start_ms, used_ms, feed, busy, sources, hungry, turn, is_saving, can_save }
    }

    /// How large it is.
    pub fn counts(&self) -> Counts {
        let (waiting, in_flight) = self.queue.counts();
        Counts { members: self.feed.members(), waiting, in_flight }
    }

    /// What is to be saved, unless something is being saved.
    pub fn changes(&mut self, now: Now) -> Option<Changes> {
        let settled = MessageId::place_at(now.unix_ms - SETTLED_MS);
        let changes = if self.is_saving { None } else { self.queue.changes(MAX_SAVED, settled) };
        self.is_saving |= changes.is_some();
        changes
    }

    /// The disk has these changes, or it could not take them.
    pub fn saved(&mut self, changes: &Changes, is_ok: bool) {
        (self.is_saving, self.can_save) = (false, is_ok);
        self.queue.saved(changes, is_ok, max_bytes());
    }

    /// Whether it may take more messages at once, or should save some first.
    pub fn has_room(&self) -> bool {
        self.queue.has_room(max_bytes())
    }

    /// Whether publishers should wait until the disk has more of its jobs.
    pub(super) fn is_behind(&self) -> bool {
        self.can_save && !self.has_room()
    }

    /// Takes less memory if the server is short of it.
    pub(super) fn shrink(&mut self) {
        self.queue.shrink(max_bytes());
    }

    pub(super) fn introduction(&self) -> What {
        What::Exists { start_ms: self.start_ms, used_ms: self.used_ms }
    }

    /// A link is lost.
    pub(super) fn lose(&mut self, server: u64) {
        self.sources.remove(&server);
        self.hungry.remove(&server);
        self.queue.lose(server);
        self.feed.ring();
    }
}

/// Returns a function that computes how many more jobs a member of `group` can take.
///
/// A member whose outbox is filling takes none, and the group is added to `deferred`. A member without any delivery is exempt, so
/// that its other subscriptions cannot starve it.
fn capacity<'a>(
    group: &'a Group,
    by_client: &'a BTreeSet<(u64, u32)>,
    deferred: &'a mut BTreeSet<Key>,
) -> impl FnMut(&Client, &Terms) -> usize + 'a {
    move |client, terms| {
        let left = terms.in_flight.saturating_sub(group.busy.get(&client.key).copied().unwrap_or_default());
        if left == 0 || !client.outbox.is_open() {
            return 0;
        }

        let has_deliveries = || by_client.range((client.key, 0)..=(client.key, u32::MAX)).next().is_some();
        if client.outbox.is_filling() && has_deliveries() {
            deferred.insert(group.feed.key.clone());
            return 0;
        }
        left
    }
}

impl State {
    /// Moves new messages into a group's queue. Returns how many jobs were lost because there is no room.
    pub fn collect(&mut self, feed: &Feed, batch: &mut Batch) -> usize {
        let Some(group) = self.groups.get_mut(&feed.key) else { return 0 };
        let max_bytes = max_bytes();
        let new = feed.take();
        let has_new = !new.is_empty();
        let lost = new.into_iter().map(|message| group.queue.add(message, max_bytes)).sum();
        // Publishers wait a little, so that the disk can follow.
        batch.pressed |= has_new && !group.has_room();
        if group.is_behind() && !group.is_saving {
            self.save_at = Some(batch.now.instant);
        } else if group.queue.is_changed() {
            self.save_at.get_or_insert(batch.now.instant + SAVE_EVERY);
        }
        lost
    }

    /// Gives jobs to the members here that can take more: from this server's queue and from those of others, in turn.
    /// What is left then is for the members of others.
    pub fn hand_out(&mut self, feed: &Arc<Feed>, batch: &mut Batch) {
        let Some(group) = self.groups.get_mut(&feed.key) else { return };
        let mut sources: Vec<u64> =
            group.sources.iter().filter(|(_, asked)| **asked == 0).map(|(server, _)| *server).collect();
        if group.queue.is_ready() {
            sources.push(HERE);
        }
        if sources.is_empty() {
            return;
        }
        let asked: usize = group.sources.values().sum();
        let mut free = feed.free(capacity(group, &self.by_client, &mut self.deferred)).saturating_sub(asked);
        group.turn = group.turn.wrapping_add(1);
        let (turn, count) = (group.turn, sources.len());
        for n in 0..count {
            let Some(group) = self.groups.get_mut(&feed.key) else { return };
            let (source, most) = (sources[(turn + n) % count], free.div_ceil(count - n));
            if most == 0 {
                break;
            }
            if source != HERE {
                group.sources.insert(source, most);
                free -= most;
                self.send(source, &feed.key, What::Take(most), batch);
                continue;
            }
            for _ in 0..most {
                let group = self.groups.get_mut(&feed.key);
                let Some(job) = group.and_then(|group| group.queue.take(HERE)) else { break };
                let place = job.place;
                if !self.deliver(feed, job, None, batch) {
                    if let Some(group) = self.groups.get_mut(&feed.key) {
                        group.queue.answer(place, HERE, &Outcome::Back, batch.now.instant);
                    }
                    break;
                }
                free -= 1;
                if batch.is_long() {
                    // The next batch goes on.
                    feed.ring();
                    return;
                }
            }
        }
        let Some(group) = self.groups.get_mut(&feed.key) else { return };
        if group.queue.is_ready() {
            for server in std::mem::take(&mut group.hungry) {
                self.send(server, &feed.key, What::More, batch);
            }
        }
    }

    /// Gives a job to the next member here. Returns false if none can take it.
    fn deliver(&mut self, feed: &Feed, job: Job, from: Option<Arc<str>>, batch: &mut Batch) -> bool {
        let Some(group) = self.groups.get_mut(&feed.key) else { return false };
        let member = feed.next_member(capacity(group, &self.by_client, &mut self.deferred));
        let Some((client, terms)) = member else { return false };
        let id = loop {
            let id = fastrand::u32(..);
            if !self.held.contains_key(&id) {
                break id;
            }
        };
        let Job { place, attempt, message } = job;
        let headers = message.headers_json();
        let event = MessageRef {
            id: message.id.filter(|_| client.format().has_ids),
            via: Some(feed.key.0.as_str()).filter(|_| feed.key.0.is_wild()),
            ..message.to_ref(headers.as_deref())
        };
        batch.worked(HANDED_OUT);
        let delivery = format!("{id:08x}");
        if !batch.write(&client, 1, |out| client.push(&Out::Job(&event, &delivery, attempt), out)) {
            return false;
        }
        let deadline = batch.now.instant + terms.wait;
        *group.busy.entry(client.key).or_default() += 1;
        self.by_client.insert((client.key, id));
        self.by_deadline.insert((deadline, id));
        self.held.insert(id, Held { client, terms, key: feed.key.clone(), from, place, attempt, deadline });
        true
    }

    /// The deliveries that a client has not answered.
    pub fn deliveries_of(&self, client: u64) -> impl Iterator<Item = u32> + '_ {
        self.by_client.range((client, 0)..=(client, u32::MAX)).map(|(_, id)| *id)
    }

    /// Gives a member more time.
    pub fn extend(&mut self, id: u32, now: Instant) {
        let Some(held) = self.held.get_mut(&id) else { return };
        self.by_deadline.remove(&(held.deadline, id));
        held.deadline = now + held.terms.wait;
        self.by_deadline.insert((held.deadline, id));
    }

    /// A delivery whose time is over.
    pub fn next_overdue(&self, now: Instant) -> Option<u32> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// Ends a delivery, and tells the queue that the job is from.
    pub fn finish(&mut self, id: u32, outcome: impl FnOnce(&Held) -> Outcome, batch: &mut Batch) {
        let Some(held) = self.held.remove(&id) else { return };
        batch.worked(FINISHED);
        let outcome = outcome(&held);
        let Held { client, key, from, place, deadline, .. } = held;
        self.by_client.remove(&(client.key, id));
        self.by_deadline.remove(&(deadline, id));
        let Some(group) = self.groups.get_mut(&key) else { return };
        if let Some(busy) = group.busy.get_mut(&client.key) {
            *busy -= 1;
            if *busy == 0 {
                group.busy.remove(&client.key);
            }
        }
        group.feed.ring();
        match from {
            None => self.answer(&key, place, HERE, outcome, batch),
            Some(name) => {
                // If there is no link, that server hands the job out again.
                let server = self.servers.values().find(|server| *server.name() == name).map(|it| it.key());
                if let Some(server) = server {
                    self.send(server, &key, What::Answer(place, outcome), batch);
                }
            }
        }
    }

    fn answer(&mut self, key: &Key, place: u64, from: u64, outcome: Outcome, batch: &mut Batch) {
        let Some(group) = self.groups.get_mut(key) else { return };
        group.feed.ring();
        group.queue.answer(place, from, &outcome, batch.now.instant);
    }

    /// Starts the timer of the deferred groups, if there are some and it does not run.
    pub fn schedule_retry(&mut self, now: Instant) {
        if !self.deferred.is_empty() {
            self.retry_at.get_or_insert(now + RETRY_AFTER);
        }
    }

    /// Wakes the deferred groups if their timer has expired.
    pub fn retry_deferred(&mut self, now: Instant) {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            let deferred = std::mem::take(&mut self.deferred);
            for group in deferred.iter().filter_map(|key| self.groups.get(key)) {
                group.feed.ring();
            }
        }
    }

    /// When something is due next. Sets the alarm.
    pub fn next(&mut self) -> Option<Instant> {
        let later = self.groups.values().filter_map(|group| group.queue.deadline()).min();
        self.alarm = [self.alarm_of_members(), later].into_iter().flatten().min();
        self.alarm
    }

    /// Whether something of this group is due before the alarm. Then the task has to look.
    pub fn is_sooner(&mut self, key: &Key) -> bool {
        let Some(group) = self.groups.get(key) else { return false };
        let next = [self.alarm_of_members(), group.queue.deadline()].into_iter().flatten().min();
        let is_sooner = next.is_some_and(|next| self.alarm.is_none_or(|alarm| next < alarm));
        if is_sooner {
            self.alarm = next;
        }
        is_sooner || group.queue.is_short()
    }

    fn alarm_of_members(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(at, _)| *at).into_iter().chain(self.save_at).chain(self.retry_at).min()
    }

    /// Tells a server which groups there are.
    pub fn introduce(&self, server: u64, batch: &mut Batch) {
        self.groups.iter().for_each(|(key, group)| self.send(server, key, group.introduction(), batch));
    }

    pub fn send(&self, server: u64, key: &Key, what: What, batch: &mut Batch) {
        if let Some(server) = self.servers.get(&server) {
            let word = Word::new(key, what);
            batch.write_to(server, |out| server.push_word(&word, out));
        }
    }

    /// Handles what another server says about a group.
    pub fn hear(&mut self, server: &Arc<dyn Remote>, key: &Key, what: What, batch: &mut Batch) {
        let link = server.key();
        let Some(group) = self.groups.get_mut(key) else { return };
        let feed = group.feed.clone();
        match what {
            // It may have jobs for the members here.
            What::Exists { .. } | What::More => {
                group.sources.entry(link).or_default();
            }
            What::Take(most) => {
                let (mut jobs, mut bytes) = (Vec::new(), 0);
                while jobs.len() < most && bytes < MAX_ANSWER && !self.is_draining {
                    let Some(job) = group.queue.take(link) else { break };
                    bytes += JOB_BYTES + job.message.data.get().len();
                    batch.worked(HANDED_OUT);
                    jobs.push(job);
                    if batch.is_long() {
                        break;
                    }
                }
                let has_more = group.queue.is_ready() && !self.is_draining;
                if !has_more {
                    group.hungry.insert(link);
                }
                group.used_ms = batch.now.unix_ms;
                self.send(link, key, What::Jobs { jobs, has_more }, batch);
            }
            What::Jobs { jobs, has_more } => {
                if has_more {
                    group.sources.insert(link, 0);
                } else {
                    group.sources.remove(&link);
                }
                for job in jobs.into_iter().filter(|job| is_valid(&job.message)) {
                    let place = job.place;
                    if self.is_draining || !self.deliver(&feed, job, Some(server.name().clone()), batch) {
                        self.send(link, key, What::Answer(place, Outcome::Back), batch);
                    }
                }
            }
            What::Answer(place, outcome) => self.answer(key, place, link, outcome, batch),
        }
        feed.ring();
    }
}

/// Whether a message of another server may be written to clients as it is.
fn is_valid(message: &Message) -> bool {
    let Message { channel, from, origin, at, reply, .. } = message;
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
    channel_str(channel).is_ok()
        && client_str(from).is_ok()
        && reply.as_ref().is_none_or(|reply| channel_str(reply).is_ok())
        && is_plain(origin)
        && is_plain(at)
}

/// Bytes of jobs that one queue may have in memory now.
fn max_bytes() -> usize {
    if memory::is_short() {
        MAX_BYTES / 16
    } else {
        MAX_BYTES
    }
}
