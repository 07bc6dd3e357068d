//! Publishes jobs that are out of attempts to `$dead.GROUP`. A task of [`crate::app`] drives it.
//!
//! A job stays in its queue until its dead letter is committed. A crash or a failed commit can therefore repeat a job or
//! its dead letter, but cannot lose both.

use super::context::{Result, Server};
use super::durable::{Doubt, Durable};
use super::publish::deliver;
use crate::store::Job;
use futures::channel::oneshot;
use hubbub_hub::queues::Queue;
use hubbub_hub::quota::WindowQuota;
use hubbub_hub::{Batch, Hub, Item, Key, Principal, Publisher, Reach};
use hubbub_shared::encoding::Payload;
use hubbub_shared::event::Message;
use hubbub_shared::names::ClientName;
use hubbub_store::{Adds, Error, Transaction};
use std::sync::Arc;
use std::time::Instant;

/// Dead letters per commit, and their payload bytes. A guess at a millisecond of delivering.
const MAX_LETTERS: usize = 500;
const MAX_BYTES: usize = 1 << 20;
/// Bytes that a dead letter is charged besides its payload and headers. A guess at a row and its index entries.
const ROW_BYTES: usize = 256;

impl Server {
    /// Returns the groups with jobs that wait to become dead letters.
    pub fn groups_with_failed_jobs(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        self.hub.queues.each(|key, group| {
            if group.queue.has_failed() {
                keys.push(key.clone());
            }
        });
        keys
    }

    /// Publishes a group's next dead letters. Await the receiver before the next call. It is cancelled if publishing
    /// fails, and the jobs then remain in their queue.
    pub fn publish_dead_letters(&self, key: Key, batch: &mut Batch) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        let mut letters =
            Box::new(DeadLetters { key, jobs: Vec::new(), runs: Vec::new(), charge: None, done });
        match (letters.prepare(self, batch), &self.store) {
            (Err(refusal), _) => {
                log::warn!(group = &*letters.key.1; "cannot publish dead letters yet: {refusal}")
            }
            (Ok(()), Some(store)) => store.write(letters),
            (Ok(()), None) => letters.finish(Ok(()), &self.hub, batch),
        }
        receiver
    }
}

/// Dead letters of one group that are committed together.
struct DeadLetters {
    key: Key,
    /// The positions of their jobs in the queue.
    jobs: Vec<u64>,
    runs: Vec<Durable>,
    /// Set if the group's owner may only read its channels.
    charge: Option<Charge>,
    done: oneshot::Sender<()>,
}

/// Bytes consumed from an account's quota of dead letters. They are refunded on drop, because a failed commit is retried.
struct Charge {
    quota: Arc<WindowQuota>,
    account: String,
    bytes: u64,
}

impl Charge {
    /// Consumes more bytes. Returns false if they exceed the quota.
    fn add(&mut self, bytes: u64, now: Instant) -> bool {
        let fits = self.quota.consume(&self.account, bytes, now);
        if fits {
            self.bytes += bytes;
        }
        fits
    }

    fn commit(mut self) {
        self.bytes = 0;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.quota.refund(&self.account, self.bytes);
    }
}

impl DeadLetters {
    /// Collects the next dead letters. Without a database, delivers them at once.
    fn prepare(&mut self, server: &Server, batch: &mut Batch) -> Result<()> {
        let (hub, group) = (&server.hub, &self.key.1);
        let channel = hub.channels.open(&format!("$dead.{group}"), batch.now)?;
        let charge = |owner: Principal| Charge {
            quota: server.dead_letter_quota.clone(),
            account: owner.namespace(),
            bytes: 0,
        };
        self.charge = server.read_only_owner(&self.key).map(charge);
        let mut discarded = 0;
        for (place, message) in
            hub.queues.with(&self.key, |group| next_letters(&group.queue)).unwrap_or_default()
        {
            self.jobs.push(place);
            let headers = message.headers_json();
            let bytes = ROW_BYTES + message.data.get().len() + headers.as_deref().map_or(0, str::len);
            if self.charge.as_mut().is_some_and(|charge| !charge.add(bytes as u64, batch.now.instant)) {
                discarded += 1;
                continue;
            }

            let items = [Item {
                payload: Payload::Json(message.data.get()),
                headers: headers.as_deref(),
                reply: message.reply.as_deref().map(Into::into),
            }];
            // An invalid sender must not block the jobs behind it.
            let from = ClientName::parse(&message.from).or_else(|_| ClientName::parse(&hub.name))?;
            let publisher = Publisher::named(&message.from, Reach::Cluster);
            if server.store.is_some() {
                self.runs.push(Durable::new(
                    hub,
                    &channel,
                    &publisher,
                    &from,
                    &items,
                    Vec::new(),
                    batch.stamp,
                ));
            } else {
                deliver(hub, &channel, &publisher, &items, batch)?;
            }
        }
        if discarded > 0 {
            log::warn!(group = &**group, discarded; "discarded failed jobs: the group's owner has used up its quota of dead letters");
        }
        Ok(())
    }
}

/// Copies the oldest failed jobs of a queue, and adds the headers that explain the failure.
fn next_letters(queue: &Queue) -> Vec<(u64, Message)> {
    let (mut letters, mut bytes) = (Vec::new(), 0);
    for (job, reason) in queue.failed().take(MAX_LETTERS) {
        let mut message = job.message.clone();
        message.headers.get_or_insert_default().extend([
            ("reason".to_owned(), reason.to_owned()),
            ("channel".to_owned(), job.message.channel.clone()),
            ("attempts".to_owned(), job.attempt.to_string()),
        ]);
        bytes += message.data.get().len();
        letters.push((job.place, message));
        if bytes >= MAX_BYTES {
            break;
        }
    }
    letters
}

impl Job for DeadLetters {
    fn bytes(&self) -> usize {
        self.runs.iter().map(Job::bytes).sum()
    }

    fn adds(&self) -> Vec<Adds> {
        self.runs.first().map(Job::adds).unwrap_or_default()
    }

    fn write(&mut self, transaction: &mut dyn Transaction, hub: &Hub) -> std::result::Result<(), Error> {
        self.runs.iter_mut().try_for_each(|run| run.write(transaction, hub))
    }

    fn doubt(&self) -> Option<Box<dyn Job>> {
        Some(Box::new(Doubt(self.runs.clone())))
    }

    fn finish(self: Box<Self>, result: Result<()>, hub: &Hub, batch: &mut Batch) {
        if result.is_err() {
            return self.runs.iter().for_each(Durable::roll_back);
        }

        let DeadLetters { key, jobs, runs, charge, done } = *self;
        if let Some(charge) = charge {
            charge.commit();
        }
        for run in runs {
            Box::new(run).finish(Ok(()), hub, batch);
        }
        hub.queues.with(&key, |group| {
            for place in jobs {
                group.queue.remove(place);
            }
        });
        let _ = done.send(());
    }
}
