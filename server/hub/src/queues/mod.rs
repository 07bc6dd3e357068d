//! Groups with acknowledgement: every message is done by some member, sooner or later.
//!
//! Each server keeps what it accepted: it has a [`Queue`] for each group, which a [`Feed`] fills. Members take jobs from
//! the queues of all servers: their own server asks the others for as many as its members can do. It also watches their
//! time, and tells the queue what became of each job. If a link is lost, the jobs that went over it are handed out again.
//!
//! The end of each batch calls [`Queues::serve`]. A task calls [`Queues::on_time`], and has the disk do what is to be
//! done. Locks are taken in this order: this state, a channel's, a feed's.

mod queue;
mod state;
pub mod words;

pub use queue::{Changes, Job, Outcome, Queue};
pub use state::{Counts, Group};

use crate::batch::Batch;
use crate::channel_manager::ChannelManager;
use crate::client::Client;
use crate::feed::{Bell, Feed, Key};
use crate::remote::Remote;
use crate::time::seconds;
use event_listener::Event;
use futures::task::AtomicWaker;
use hubbub_shared::limits::{MAX_QUEUES, QUEUE_LIVES};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::quote;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use state::{Held, State};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use words::{What, Word};

/// A member's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The job is done.
    Done,
    /// Somebody else should try, after this time.
    Again(Duration),
    /// The member needs more time.
    Working,
}

/// A queue as an earlier run of the server left it on disk.
#[derive(Debug, Clone, Copy)]
pub struct Remains {
    /// The time of the first message that the group wants, in milliseconds since 1970.
    pub start_ms: i64,
    /// When it last had members, in milliseconds since 1970.
    pub used_ms: i64,
    /// Messages up to this place have come.
    pub seen: u64,
    /// How many jobs there are.
    pub jobs: usize,
}

/// All groups with acknowledgement, as one server sees them.
#[derive(Default)]
pub struct Queues {
    state: Mutex<State>,
    bell: Arc<Bell>,
    /// The task, and whether it has to look earlier than it wanted to.
    task: AtomicWaker,
    is_called: AtomicBool,
    /// Notified when a queue has jobs in [`Queue::failed`].
    pub job_failed: Event,
}

impl Queues {
    /// Makes sure that there is a queue for this group, here and on the other servers. A new one has the messages since
    /// this time; `None` is from now on.
    pub fn open(
        &self,
        channels: &ChannelManager,
        key: &Key,
        since_ms: Option<i64>,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let mut queue = Queue::new();
        since_ms.into_iter().for_each(|since_ms| queue.catch_up(MessageId::before(since_ms).place));
        let start_ms = since_ms.unwrap_or(batch.now.unix_ms);
        self.add(channels, key, queue, start_ms, batch.now.unix_ms, batch)
    }

    /// Adds the queue that an earlier run of the server left on disk.
    pub fn restore(
        &self,
        channels: &ChannelManager,
        key: &Key,
        remains: Remains,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let mut queue = Queue::on_disk(remains.jobs, remains.seen);
        // What came last may be only among the messages of the channel.
        queue.catch_up(remains.seen);
        self.add(channels, key, queue, remains.start_ms, remains.used_ms, batch)
    }

    fn add(
        &self,
        channels: &ChannelManager,
        key: &Key,
        queue: Queue,
        start_ms: i64,
        used_ms: i64,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if let Some(known) = state.groups.get_mut(key) {
            known.used_ms = known.used_ms.max(used_ms);
            return Ok(());
        }
        if state.groups.len() >= MAX_QUEUES {
            let message = format!("this server has {MAX_QUEUES} groups with ack=on, and that is the most");
            return Err(Refusal::new(Code::TooMany, message));
        }
        let feed = Feed::new(key.clone(), &self.bell);
        channels.attach(&feed, batch.now)?;
        let group = Group::new(feed, queue, start_ms, used_ms);
        for server in state.servers.keys() {
            state.send(*server, key, group.introduction(), batch);
        }
        // It has to be saved.
        group.feed.ring();
        state.groups.insert(key.clone(), group);
        drop(state);
        self.call();
        Ok(())
    }

    /// Hands out the jobs of the next group that has something to do. Returns false if there is nothing to do.
    #[inline]
    pub fn serve(&self, batch: &mut Batch) -> bool {
        let Some(feed) = self.bell.next() else { return false };
        self.serve_one(&feed, batch);
        true
    }

    #[cold]
    fn serve_one(&self, feed: &Arc<Feed>, batch: &mut Batch) {
        let mut state = self.state.lock();
        let lost = state.collect(feed, batch);
        if !state.is_draining {
            state.hand_out(feed, batch);
        }
        state.schedule_retry(batch.now.instant);
        let is_sooner = state.is_sooner(&feed.key);
        let has_failed = state.groups.get(&feed.key).is_some_and(|group| group.queue.has_failed());
        drop(state);
        if has_failed {
            self.job_failed.notify(1);
        }
        if is_sooner {
            self.call();
        }
        if lost > 0 {
            let (channel, group) = (feed.key.0.as_str(), &*feed.key.1);
            log::error!(channel, group, jobs = lost; "jobs are lost: there is no room in memory or on disk");
        }
    }

    /// Calls the task: it has to look.
    pub fn call(&self) {
        self.is_called.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Ready when the task was called since the last time.
    pub fn poll_called(&self, context: &mut Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        if self.is_called.swap(false, Ordering::AcqRel) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// The server stops: no more jobs are handed out.
    pub fn begin_drain(&self) {
        self.state.lock().is_draining = true;
    }

    /// Handles a member's answer to a delivery.
    pub fn answer(
        &self,
        client: &Client,
        delivery: &str,
        answer: Answer,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let id = u32::from_str_radix(delivery, 16).ok();
        let Some(id) = id.filter(|id| state.held.get(id).is_some_and(|held| held.client.key == client.key))
        else {
            let message = format!(
                "you have no delivery {}: it was answered, or its time was over and another member gets the message",
                quote(delivery)
            );
            return Err(Refusal::bad_argument(message));
        };
        match answer {
            Answer::Working => state.extend(id, batch.now.instant),
            Answer::Done => state.finish(id, |_| Outcome::Done, batch),
            Answer::Again(delay) => {
                let after_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
                state.finish(id, |held| held.again("refused by its member", after_ms), batch);
            }
        }
        Ok(())
    }

    /// Whether a client has jobs that it has not answered.
    pub fn is_busy(&self, client: &Client) -> bool {
        self.state.lock().deliveries_of(client.key).next().is_some()
    }

    /// A client has gone: others get its jobs.
    pub fn client_closed(&self, client: &Client, batch: &mut Batch) {
        let mut state = self.state.lock();
        let ids: Vec<u32> = state.deliveries_of(client.key).collect();
        for id in ids {
            state.finish(id, |held| held.again("its member has gone", 0), batch);
        }
    }

    /// Takes back a client's unacknowledged jobs in the groups that `is_denied` selects. This counts as no attempt.
    pub fn requeue(&self, client: &Client, is_denied: impl Fn(&Key) -> bool, batch: &mut Batch) {
        let mut state = self.state.lock();
        let is_denied = |id: &u32| state.held.get(id).is_some_and(|held| is_denied(&held.key));
        let ids: Vec<u32> = state.deliveries_of(client.key).filter(is_denied).collect();
        for id in ids {
            state.finish(id, |_| Outcome::Back, batch);
        }
    }

    /// Takes the jobs back whose time is over, and makes others ready. Returns when to call it again, and whether it is
    /// time to save what has changed.
    pub fn on_time(&self, batch: &mut Batch) -> (Option<Instant>, bool) {
        let now = batch.now.instant;
        let mut state = self.state.lock();
        // What is left then is due at once.
        while let Some(id) = state.next_overdue(now).filter(|_| !batch.is_long()) {
            let late =
                |held: &Held| held.again(&format!("not answered within {} s", seconds(held.terms.wait)), 0);
            state.finish(id, late, batch);
        }
        for group in state.groups.values_mut() {
            group.shrink();
            if group.queue.on_time(now) {
                group.feed.ring();
            }
        }
        state.retry_deferred(now);
        let saves = state.save_at.take_if(|at| *at <= now).is_some();
        (state.next(), saves)
    }

    /// Whether publishers should wait until the disk has more of the jobs of some group.
    pub fn is_behind(&self) -> bool {
        self.state.lock().groups.values().any(Group::is_behind)
    }

    /// Does something with each queue.
    pub fn each(&self, mut work: impl FnMut(&Key, &mut Group)) {
        self.state.lock().groups.iter_mut().for_each(|(key, group)| work(key, group));
    }

    /// Does something with one queue, if it is still there, and hands out what is ready then.
    pub fn with<T>(&self, key: &Key, work: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let mut state = self.state.lock();
        let group = state.groups.get_mut(key)?;
        let result = work(group);
        group.feed.ring();
        Some(result)
    }

    /// Removes the queues that nobody has used for long, and tells the other servers of the rest. Returns what it removed.
    pub fn expire(&self, channels: &ChannelManager, batch: &mut Batch) -> Vec<Key> {
        let mut state = self.state.lock();
        let now_ms = batch.now.unix_ms;
        for group in state.groups.values_mut().filter(|group| group.feed.members() > 0) {
            group.used_ms = now_ms;
        }
        let gone: Vec<_> = state.groups.extract_if(.., |_, group| !is_used(group.used_ms, now_ms)).collect();
        for server in state.servers.keys() {
            state.introduce(*server, batch);
        }
        gone.iter().for_each(|(_, group)| channels.detach(&group.feed));
        gone.into_iter().map(|(key, _)| key).collect()
    }

    /// A server is linked.
    pub fn joined(&self, server: &Arc<dyn Remote>, batch: &mut Batch) {
        let mut state = self.state.lock();
        state.servers.insert(server.key(), server.clone());
        state.introduce(server.key(), batch);
    }

    /// A link is lost. Others get the jobs that went over it.
    pub fn parted(&self, server: u64) {
        let mut state = self.state.lock();
        state.servers.remove(&server);
        state.groups.values_mut().for_each(|group| group.lose(server));
    }

    /// Handles what another server says.
    pub fn hear(&self, channels: &ChannelManager, server: &Arc<dyn Remote>, word: Word, batch: &mut Batch) {
        let Some(key) = word.key() else { return };
        if let What::Exists { start_ms, used_ms } = word.what {
            if !is_used(used_ms, batch.now.unix_ms) {
                return;
            }
            let mut queue = Queue::new();
            queue.catch_up(MessageId::before(start_ms).place);
            if let Err(refusal) = self.add(channels, &key, queue, start_ms, used_ms, batch) {
                let (channel, group) = (key.0.as_str(), &*key.1);
                log::warn!(channel, group; "cannot keep messages for a group of another server: {refusal}");
            }
        }
        self.state.lock().hear(server, &key, word.what, batch);
    }
}

fn is_used(used_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(used_ms) < QUEUE_LIVES.as_millis() as i64
}

#[cfg(test)]
mod tests;
