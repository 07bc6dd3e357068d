//! Keeps the order of durable channels where all servers share a database ([`hubbub_hub::order`]): reads what this server has not
//! delivered yet, and hears of what others have written. [`crate::app`] starts it.

use crate::net::writer::Writer;
use crate::operations::Incoming;
use crate::rt;
use crate::store::Store;
use hubbub_hub::order::End;
use hubbub_hub::{Batch, Channel, Hub, Item, Now, Run, Stamp};
use hubbub_shared::message_id::MessageId;
use hubbub_store::{Error, Page, Promise, Record, Watch};
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// Messages that are read at a time, and their bytes. A guess at a few milliseconds.
const PAGE: usize = 1_000;
const PAGE_BYTES: usize = 2 << 20;
/// How often to look for what nobody has told, and at the replicas. A guess.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A message is committed within this time after it got its place. A guess: twice as long as a statement may take.
const LOOK_BACK_MS: i64 = 20_000;
/// When to try again after the database has failed. A guess.
const AGAIN: Duration = Duration::from_millis(250);

/// Reads the channels whose messages did not come in their order, as long as the server runs.
pub async fn keep(writer: Arc<Writer>, store: Arc<Store>) {
    loop {
        for channel in poll_fn(|context| writer.hub.channels.order.poll_behind(context)).await {
            read(&store, channel);
        }
    }
}

fn read(store: &Arc<Store>, channel: Arc<Channel>) {
    let weak = Arc::downgrade(store);
    store.read(move |reader| {
        let page = reader.follow(&channel.name, channel.end().place, PAGE, PAGE_BYTES);
        Box::new(move |hub, batch| match page {
            Ok(page) => {
                deliver(hub, &channel, &page, batch);
                channel.was_read(page.has_more(), &hub.channels.order);
            }
            Err(error) => {
                log::debug!(channel = &*channel.name; "cannot read on: {error}");
                rt::spawn(async move {
                    rt::sleep(AGAIN).await;
                    weak.upgrade().into_iter().for_each(|store| read(&store, channel.clone()));
                });
            }
        })
    });
}

/// Delivers messages in runs: what one publisher has sent together.
fn deliver(hub: &Hub, channel: &Channel, page: &Page, batch: &mut Batch) {
    let Some(origin) = hub.channels.order.origin() else { return };
    let server = hub.channels.history.id(0).server;
    let records: Vec<Record<'_>> = page.iter().map(|(_, record)| record).collect();
    let is_next = |a: &Record<'_>, b: &Record<'_>| {
        (a.from, a.at_ms, a.server, a.seq + 1, a.place + 1) == (b.from, b.at_ms, b.server, b.seq, b.place)
    };
    for run in records.chunk_by(is_next) {
        let first = &run[0];
        let items: Vec<Item<'_>> = run.iter().map(item).collect();
        let run = Run {
            channel: &channel.name,
            origin,
            from: first.from,
            at: &Stamp::of(first.at_ms),
            first_seq: first.seq,
            first_id: MessageId { place: first.place, server: first.server.unwrap_or(server) },
            items: &items,
            once: &[],
            is_ordered: true,
        };
        let queued = hub.channels.catch_up(channel, &run, batch);
        hub.counters.messages_out.add(queued);
    }
}

fn item<'a>(record: &Record<'a>) -> Item<'a> {
    let Record { payload, headers, reply, .. } = *record;
    Item { payload, headers, reply: reply.map(Into::into) }
}

/// Starts the thread that hears of what others have written. It ends when the server drains.
pub fn watch(watch: Box<dyn Watch>, store: &Arc<Store>, hub: &Arc<Hub>) -> std::io::Result<()> {
    let mut watcher = Watcher { watch, store: store.clone(), hub: hub.clone(), taking: None };
    hub.channels.order.looked_ms.store(Now::read().unix_ms, Ordering::Relaxed);
    // The first client may ask for the promise.
    watcher.look();
    thread::Builder::new().name("watch".to_owned()).spawn(|| watcher.run()).map(drop)
}

struct Watcher {
    watch: Box<dyn Watch>,
    store: Arc<Store>,
    hub: Arc<Hub>,
    /// Tells when the writer has taken the messages of applications.
    taking: Option<Receiver<bool>>,
}

impl Watcher {
    fn run(mut self) {
        let mut next_look = Instant::now() + LOOK_EVERY;
        while !self.hub.is_draining() {
            if let Err(error) = self.take(next_look.saturating_duration_since(Instant::now())) {
                log::debug!("cannot watch the database: {error}");
                self.store.note_promise(Promise::Unavailable);
                thread::sleep(AGAIN);
                next_look = Instant::now();
            }
            if next_look <= Instant::now() {
                self.look();
                next_look = Instant::now() + LOOK_EVERY;
            }
        }
    }

    /// Has the next messages of applications published, or waits so long for that, or for new ones.
    fn take(&mut self, most: Duration) -> Result<(), Error> {
        match self.taking.as_ref().map(|taking| taking.recv_timeout(most)) {
            Some(Err(RecvTimeoutError::Timeout)) => return Ok(()),
            Some(Ok(false)) => thread::sleep(AGAIN),
            _ => {}
        }
        self.taking = None;
        let names = self.watch.incoming(Incoming::MOST)?;
        // Messages wait while there is no room for their channel.
        let open = |name: &String| self.hub.channels.open(name, Now::read()).ok();
        let channels: Vec<_> = names.iter().filter_map(open).collect();
        if channels.is_empty() {
            return self.watch.wait(most);
        }
        let (done, taking) = mpsc::channel();
        self.store.write(Box::new(Incoming::new(channels, done)));
        self.taking = Some(taking);
        Ok(())
    }

    /// Finds out how far the channels are, and what the database promises.
    fn look(&mut self) {
        let looked_ms = &self.hub.channels.order.looked_ms;
        let (now, since) = (Now::read(), MessageId::before(looked_ms.load(Ordering::Relaxed) - LOOK_BACK_MS));
        let found = self.watch.ends(since.place, &mut |name, last| {
            // The database may not know yet that the channel was deleted.
            if self
                .hub
                .channels
                .deleted_at(name)
                .is_none_or(|at_ms| MessageId::place_at(at_ms + 1) <= last.place)
            {
                self.hub.channels.hear_of(name, End { seq: last.seq, place: last.place }, now);
            }
        });
        let promise = found.and_then(|()| self.watch.promise()).unwrap_or(Promise::Unavailable);
        if !matches!(promise, Promise::Unavailable | Promise::NoReplica) {
            looked_ms.store(now.unix_ms, Ordering::Relaxed);
        }
        self.store.note_promise(promise);
    }
}
