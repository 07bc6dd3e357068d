//! The write half of all connections. One task empties the outboxes at the end of each turn, and another one those of
//! batches with much to write, in slices, so that a short reply never waits for a long fan-out. If a stream does not
//! accept everything at once, the rest is left to a task for that receiver, which ends when its queue is empty.

use super::stream::Sockets;
use crate::rt;
use futures::task::AtomicWaker;
use hubbub_hub::outbox::{Chunk, Next, Outbox};
use hubbub_hub::{Batch, Client, Dirty, Farewell, Hub, Now, Remote, Stream, MAX_WORK};
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::Shutdown;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// How many receivers are written to before other tasks get their turn. It limits how long one fan-out delays other
/// clients. Measured: a short write takes 8 µs.
const SLICE: usize = 128;
/// The same for bytes. A guess at two milliseconds.
const SLICE_BYTES: usize = 4 << 20;
/// A batch with fewer receivers and bytes is always written at the end of its turn. A guess: replies.
const FEW: usize = 4;
const FEW_BYTES: usize = 1 << 20;
/// How much other batches may add to a turn. What is more waits for the slices. A guess at twenty milliseconds: the
/// more is written together, the fewer writes it takes.
const MAX_TURN: usize = 2_000;
const MAX_TURN_BYTES: usize = 64 << 20;

/// The work of all clients in one turn, after which each of them may do only a little. A guess at twenty milliseconds.
const TURN_WORK: usize = 20 * MAX_WORK;
/// What each may still do then. A guess at 60 µs.
const LEAST_WORK: usize = MAX_WORK / 16;
/// A turn without any reply has no end that shows. It is taken to be over after this time.
const MAX_TURN_MS: i64 = 50;
/// From this length on, what is left for a receiver counts as long work. A guess at 50 µs.
const LONG: usize = 128 << 10;

/// Writes to the clients and linked servers of a hub. Receivers are written to at the end of the turn, so that the
/// messages of several publishers for one receiver become one write.
pub struct Writer {
    /// The hub whose outboxes it empties.
    pub hub: Arc<Hub>,
    /// The open sockets of its clients.
    pub sockets: Arc<Sockets>,
    /// What is written at the end of the turn, and what is written in slices.
    queues: [Queue; 2],
    /// The work of all batches in this turn, and when it began, in milliseconds since 1970.
    work: AtomicUsize,
    began_ms: AtomicI64,
}

/// Receivers that have something to write.
#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    task: AtomicWaker,
}

#[derive(Default)]
struct State {
    dirty: Dirty,
    /// Bytes queued to them in these batches.
    bytes: usize,
    /// When the first of these batches began.
    since: Option<Instant>,
    /// Tasks that wait for the turn being collected, and for the one being written.
    waiting: [Vec<Waker>; 2],
    /// How many turns have been written.
    written: u64,
    is_writing: bool,
}

/// The turn at whose end a batch is written.
#[must_use]
pub struct Turn {
    /// Whether it is in the second queue, and its number.
    at: Option<(bool, u64)>,
    /// Whether the batch has filled a queue more than half.
    pub pressed: bool,
}

impl Writer {
    /// Starts the writer's tasks.
    pub fn start(hub: Arc<Hub>) -> Arc<Writer> {
        let writer = Arc::new(Writer {
            hub,
            sockets: Arc::default(),
            queues: Default::default(),
            work: AtomicUsize::new(0),
            began_ms: AtomicI64::new(0),
        });
        for queue in 0..writer.queues.len() {
            rt::spawn(writer.clone().write_at_end_of_turn(queue));
        }
        writer
    }

    /// A batch for a client that has sent something. It may do less if there was already much to do in this turn: each
    /// client's first commands run at once, and what is left waits for its turn as long work.
    pub fn batch(&self) -> Batch {
        let mut batch = Batch::new(Now::read());
        if self.is_crowded() {
            let work = self.work.load(Ordering::Relaxed);
            let is_over = batch.now.unix_ms - self.began_ms.load(Ordering::Relaxed) > MAX_TURN_MS;
            if is_over {
                self.turn_begins(batch.now.unix_ms);
            } else {
                batch.limit_work(TURN_WORK.saturating_sub(work).max(LEAST_WORK));
            }
        }
        batch
    }

    /// Whether there was already much to do in this turn.
    pub fn is_crowded(&self) -> bool {
        self.work.load(Ordering::Relaxed) > TURN_WORK - MAX_WORK
    }

    fn turn_begins(&self, now_ms: i64) {
        self.work.store(0, Ordering::Relaxed);
        self.began_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Ends a batch, and schedules its receivers for the end of the turn.
    pub fn hand_over(&self, mut batch: Batch) -> Turn {
        self.hub.settle(&mut batch);
        // A command may take far longer than it estimates. Many of those would exceed a turn before it counts as crowded.
        if batch.is_long() {
            batch.charge_elapsed();
        }
        self.work.fetch_add(batch.work(), Ordering::Relaxed);
        let (bytes, pressed, since) = (batch.bytes, batch.pressed, batch.now.instant);
        let dirty = batch.into_dirty();
        if dirty.is_empty() {
            return Turn { at: None, pressed };
        }
        let [at_end, _] = &self.queues;
        let turn = at_end.add(dirty, bytes, since, true);
        let (is_second, turn) = match turn {
            Ok(turn) => (false, turn),
            Err(dirty) => (true, self.queues[1].add(dirty, bytes, since, false).unwrap_or_default()),
        };
        Turn { at: Some((is_second, turn)), pressed }
    }

    /// Runs `work`, and ends the batch even if that panics: the outboxes that a lost batch lists would never be flushed again.
    pub fn run<T>(&self, mut batch: Batch, work: impl FnOnce(&mut Batch) -> T) -> (T, Turn) {
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut batch)));
        let turn = self.hand_over(batch);
        (result.unwrap_or_else(|panic| resume_unwind(panic)), turn)
    }

    /// Ends a batch, and waits until it is written.
    pub async fn finish(&self, batch: Batch) {
        self.hand_over(batch).written(self).await;
    }

    /// If a batch is long, finishes it, lets others have their turn, and begins the next one.
    pub async fn pace(&self, batch: &mut Batch) {
        if batch.is_long() {
            self.finish(std::mem::replace(batch, Batch::new(Now::read()))).await;
            rt::turn_of_long_work().await;
        }
    }

    /// Writes at the end of each turn, forever. The executor runs tasks in the order in which they were woken. So
    /// this one runs after all tasks that were ready when the first batch woke it.
    async fn write_at_end_of_turn(self: Arc<Self>, queue: usize) {
        let queue = &self.queues[queue];
        loop {
            let (Dirty { clients, servers }, since) = poll_fn(|context| queue.poll_take(context)).await;
            self.turn_begins(Now::read().unix_ms);
            // Servers first: their messages have the longer way.
            for server in &servers {
                self.flush(server);
            }
            let (mut receivers, mut bytes) = (0, 0);
            for client in &clients {
                if receivers >= SLICE || bytes >= SLICE_BYTES {
                    (receivers, bytes) = (0, 0);
                    rt::yield_now().await;
                }
                receivers += 1;
                bytes += self.flush(client);
            }
            queue.taken_are_written();
            since.iter().for_each(|since| self.hub.counters.delivery.add(since.elapsed()));
        }
    }
}

impl Queue {
    /// Adds receivers, and returns the number of their turn. With `is_bounded`, returns them if they are too many for
    /// the turn.
    fn add(&self, dirty: Dirty, bytes: usize, since: Instant, is_bounded: bool) -> Result<u64, Dirty> {
        let mut state = self.state.lock();
        let receivers = dirty.clients.len();
        if is_bounded
            && (receivers > FEW || bytes > FEW_BYTES)
            && (state.dirty.clients.len() + receivers > MAX_TURN || state.bytes + bytes > MAX_TURN_BYTES)
        {
            return Err(dirty);
        }
        state.bytes += bytes;
        let is_first = state.dirty.is_empty();
        if is_first {
            state.dirty = dirty;
            state.since = Some(since);
        } else {
            state.dirty.clients.extend(dirty.clients);
            state.dirty.servers.extend(dirty.servers);
        }
        if is_first {
            self.task.wake();
        }
        Ok(state.written + 1 + u64::from(state.is_writing))
    }

    fn poll_take(&self, context: &Context<'_>) -> Poll<(Dirty, Option<Instant>)> {
        self.task.register(context.waker());
        let mut state = self.state.lock();
        if state.dirty.is_empty() {
            return Poll::Pending;
        }
        state.is_writing = true;
        state.bytes = 0;
        state.waiting.swap(0, 1);
        Poll::Ready((std::mem::take(&mut state.dirty), state.since))
    }

    fn taken_are_written(&self) {
        let mut state = self.state.lock();
        state.is_writing = false;
        state.written += 1;
        state.waiting[1].drain(..).for_each(Waker::wake);
    }

    fn poll_written(&self, turn: u64, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.written >= turn {
            return Poll::Ready(());
        }
        let gathered = state.written + 1 + u64::from(state.is_writing);
        state.waiting[usize::from(turn < gathered)].push(context.waker().clone());
        Poll::Pending
    }
}

impl Turn {
    /// Waits until the turn is written. This limits publishers to the speed of the writer.
    pub async fn written(self, writer: &Writer) {
        if let Some((is_second, turn)) = self.at {
            poll_fn(|context| writer.queues[usize::from(is_second)].poll_written(turn, context)).await;
        }
    }
}

enum Written {
    All,
    Blocked,
    Broken,
}

/// A client or another server: something with an outbox and a stream.
pub trait Receiver: Clone + Send + 'static {
    /// The queue of bytes to it.
    fn outbox(&self) -> &Outbox;
    /// The stream that carries its bytes; `None` in tests.
    fn output(&self) -> Option<&dyn Stream>;
    /// Wakes the task that reads from it.
    fn wake(&self);
    /// Called when it has read everything after a while.
    fn has_room(&self) {}
    /// Called when it has read nothing for too long.
    fn stalled(&self, writer: &Arc<Writer>, message: String);
}

impl Receiver for Arc<Client> {
    fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    fn output(&self) -> Option<&dyn Stream> {
        Client::output(self)
    }

    fn wake(&self) {
        self.task.wake();
    }

    fn has_room(&self) {
        if self.awaits_room.swap(false, Ordering::AcqRel) {
            self.task.wake();
        }
    }

    /// Closes the client as a slow consumer.
    fn stalled(&self, writer: &Arc<Writer>, message: String) {
        let mut batch = Batch::new(Now::read());
        writer.hub.close(self, Farewell::Sent(Refusal::new(Code::SlowConsumer, message)), &mut batch);
        let _ = writer.hand_over(batch);
    }
}

impl Receiver for Arc<dyn Remote> {
    fn outbox(&self) -> &Outbox {
        Remote::outbox(&**self)
    }

    fn output(&self) -> Option<&dyn Stream> {
        Remote::stream(&**self)
    }

    fn wake(&self) {
        Remote::wake(&**self);
    }

    /// The link's task notices that the connection is closed.
    fn stalled(&self, _: &Arc<Writer>, message: String) {
        log::warn!(server = &**self.name(); "closing the link: {message}");
    }
}

impl Writer {
    /// Writes as much of a receiver's queue as its stream accepts now, and returns how many bytes that were. Called
    /// by the caller that got [`hubbub_hub::outbox::Push::Flush`].
    pub fn flush(self: &Arc<Self>, receiver: &impl Receiver) -> usize {
        let (mut spent, mut bytes) = (Chunk::default(), 0);
        loop {
            match receiver.outbox().next(spent) {
                Next::Nothing => break,
                Next::Ended => {
                    ended(receiver);
                    break;
                }
                Next::Chunk(mut chunk) => {
                    let length = chunk.left();
                    let written = self.write_now(receiver, &mut chunk);
                    bytes += length - chunk.left();
                    match written {
                        Written::All => spent = chunk,
                        Written::Blocked => {
                            rt::spawn(self.clone().drain(receiver.clone(), chunk));
                            break;
                        }
                        Written::Broken => {
                            broken(receiver);
                            break;
                        }
                    }
                }
            }
        }
        bytes
    }

    /// Writes as the stream accepts more, until the queue is empty, the receiver stalls, or the connection breaks.
    async fn drain<R: Receiver>(self: Arc<Self>, receiver: R, mut chunk: Chunk) {
        let stall = Duration::from_secs(self.hub.limits.stall_timeout_s);
        let mut last_words: Option<Instant> = None;
        loop {
            let Some(stream) = receiver.output() else { return };
            // The time for a client that is being closed is fixed, however slowly it reads.
            let deadline = last_words.unwrap_or_else(|| Instant::now() + stall);
            let writable = poll_fn(|context| stream.poll_writable(context));
            let in_time = rt::before(deadline, writable).await.is_some();
            if chunk.left() > LONG {
                // There may be a thousand such receivers.
                rt::turn_of_long_work().await;
            }
            // Try to write even after the deadline. The kernel reports a socket as writable only when a good part
            // of its buffer is free, and a slow reader may have read less than that.
            let before = (chunk.left(), stream.sent());
            match self.write_now(&receiver, &mut chunk) {
                Written::Broken => return broken(&receiver),
                // What the stream has accepted may still wait in its buffer.
                Written::Blocked
                    if !in_time && (last_words.is_some() || (chunk.left(), stream.sent()) == before) =>
                {
                    if receiver.outbox().is_open() {
                        let message = format!("nothing was read of what was sent for {} s", stall.as_secs());
                        receiver.stalled(&self, message);
                    }
                    return broken(&receiver);
                }
                Written::Blocked => {}
                Written::All => match receiver.outbox().next(chunk) {
                    Next::Chunk(more) => chunk = more,
                    Next::Nothing => return receiver.has_room(),
                    Next::Ended => return ended(&receiver),
                },
            }
            if last_words.is_none() && !receiver.outbox().is_open() {
                last_words = Some(Instant::now() + stall);
            }
        }
    }

    fn write_now(&self, receiver: &impl Receiver, chunk: &mut Chunk) -> Written {
        let Some(stream) = receiver.output() else { return Written::Broken };
        let mut written = 0;
        while chunk.left() > 0 {
            let (slices, offered) = chunk.slices();
            let result = stream.try_write(&slices);
            drop(slices);
            match result {
                Ok(0) => return Written::Broken,
                Ok(n) => {
                    chunk.wrote(n);
                    if stream.is_socket() {
                        self.hub.counters.bytes_out.add(n as u64);
                    }
                    written += n;
                    // A short write means that the stream is full. What is more than a slice takes turns.
                    if n < offered || written >= SLICE_BYTES && chunk.left() > 0 {
                        return Written::Blocked;
                    }
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Written::Blocked,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Written::Broken,
            }
        }
        match stream.try_flush() {
            Ok(()) => Written::All,
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Written::Blocked,
            Err(_) => Written::Broken,
        }
    }
}

/// The last message is written. Ends the stream; the reader waits for the client to close.
fn ended(receiver: &impl Receiver) {
    if let Some(stream) = receiver.output() {
        stream.shutdown(Shutdown::Write);
    }
}

/// Gives the connection up. The shutdown wakes its reader.
fn broken(receiver: &impl Receiver) {
    receiver.outbox().fail();
    receiver.wake();
    if let Some(stream) = receiver.output() {
        stream.shutdown(Shutdown::Both);
    }
}
