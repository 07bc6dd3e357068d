//! The write half of all connections. One task empties the outboxes at the end of each turn, and another one those of
//! batches with much to write, in slices, so that a short reply never waits for a long fan-out. If a stream does not
//! accept everything at once, the rest is left to a task for that receiver, which ends when its queue is empty.

use super::stream::SocketCounter;
use crate::rt;
use futures::task::AtomicWaker;
use hubbub_hub::outbox::{Chunk, NextWrite, Outbox};
use hubbub_hub::{TurnContext, Client, DirtyOutboxes, CloseReason, Hub, Now, Remote, Stream, MAX_WORK};
use hubbub_shared::refusal::{Code, ProtocolError};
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
const SLICE_RECIPIENTS: usize = 128;
/// The same for bytes. A guess at two milliseconds.
const SLICE_BYTES: usize = 4 << 20;
/// A batch with fewer receivers and bytes is always written at the end of its turn. A guess: replies.
const SMALL_OUTPUT_RECIPIENTS: usize = 4;
const SMALL_OUTPUT_BYTES: usize = 1 << 20;
/// How much other batches may add to a turn. What is more waits for the slices. A guess at twenty milliseconds: the
/// more is written together, the fewer writes it takes.
const MAX_CYCLE_RECIPIENTS: usize = 2_000;
const MAX_CYCLE_BYTES: usize = 64 << 20;

/// The work of all clients in one turn, after which each of them may do only a little. A guess at twenty milliseconds.
const CYCLE_BUDGET: usize = 20 * MAX_WORK;
/// What each may still do then. A guess at 60 µs.
const MIN_TURN_BUDGET: usize = MAX_WORK / 16;
/// A turn without any reply has no end that shows. It is taken to be over after this time.
const MAX_CYCLE_MS: i64 = 50;
/// From this length on, what is left for a receiver counts as long work. A guess at 50 µs.
const LARGE_CHUNK_BYTES: usize = 128 << 10;

/// Writes to the clients and linked servers of a hub. Receivers are written to at the end of the turn, so that the
/// messages of several publishers for one receiver become one write.
pub struct Writer {
    /// The hub whose outboxes it empties.
    pub hub: Arc<Hub>,
    /// The open sockets of its clients.
    pub sockets: Arc<SocketCounter>,
    /// What is written at the end of the turn, and what is written in slices.
    queues: [FlushQueue; 2],
    /// The work of all batches in this turn, and when it began, in milliseconds since 1970.
    cycle_work: AtomicUsize,
    cycle_start_ms: AtomicI64,
}

/// Receivers that have something to write.
#[derive(Default)]
struct FlushQueue {
    state: Mutex<FlushState>,
    task: AtomicWaker,
}

#[derive(Default)]
struct FlushState {
    dirty: DirtyOutboxes,
    /// Bytes queued to them in these batches.
    bytes: usize,
    /// When the first of these batches began.
    started: Option<Instant>,
    /// Tasks that wait for the turn being collected, and for the one being written.
    waiters: [Vec<Waker>; 2],
    /// How many turns have been written.
    completed_cycles: u64,
    is_writing: bool,
}

/// The turn at whose end a batch is written.
#[must_use]
pub struct PendingFlush {
    /// Whether it is in the second queue, and its number.
    ticket: Option<(bool, u64)>,
    /// Whether the batch has filled a queue more than half.
    pub congested: bool,
}

impl Writer {
    /// Starts the writer's tasks.
    pub fn start(hub: Arc<Hub>) -> Arc<Writer> {
        let writer = Arc::new(Writer {
            hub,
            sockets: Arc::default(),
            queues: Default::default(),
            cycle_work: AtomicUsize::new(0),
            cycle_start_ms: AtomicI64::new(0),
        });
        for queue in 0..writer.queues.len() {
            rt::spawn(writer.clone().flush_loop(queue));
        }
        writer
    }

    /// A batch for a client that has sent something. It may do less if there was already much to do in this turn: each
    /// client's first commands run at once, and what is left waits for its turn as long work.
    pub fn begin_turn(&self) -> TurnContext {
        let mut turn = TurnContext::new(Now::read());
        if self.is_overloaded() {
            let work = self.cycle_work.load(Ordering::Relaxed);
            let cycle_expired = turn.now.unix_ms - self.cycle_start_ms.load(Ordering::Relaxed) > MAX_CYCLE_MS;
            if cycle_expired {
                self.begin_cycle(turn.now.unix_ms);
            } else {
                turn.limit_work(CYCLE_BUDGET.saturating_sub(work).max(MIN_TURN_BUDGET));
            }
        }
        turn
    }

    /// Whether there was already much to do in this turn.
    pub fn is_overloaded(&self) -> bool {
        self.cycle_work.load(Ordering::Relaxed) > CYCLE_BUDGET - MAX_WORK
    }

    fn begin_cycle(&self, now_ms: i64) {
        self.cycle_work.store(0, Ordering::Relaxed);
        self.cycle_start_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Ends a batch, and schedules its receivers for the end of the turn.
    pub fn submit(&self, mut turn: TurnContext) -> PendingFlush {
        self.hub.finish_turn(&mut turn);
        // A command may take far longer than it estimates. Many of those would exceed a turn before it counts as crowded.
        if turn.should_yield() {
            turn.charge_elapsed();
        }
        self.cycle_work.fetch_add(turn.work(), Ordering::Relaxed);
        let (bytes, congested, started) = (turn.bytes_queued, turn.congested, turn.now.instant);
        let dirty = turn.into_dirty();
        if dirty.is_empty() {
            return PendingFlush { ticket: None, congested };
        }
        let [priority, _] = &self.queues;
        let cycle = priority.add(dirty, bytes, started, true);
        let (is_bulk, cycle) = match cycle {
            Ok(cycle) => (false, cycle),
            Err(dirty) => (true, self.queues[1].add(dirty, bytes, started, false).unwrap_or_default()),
        };
        PendingFlush { ticket: Some((is_bulk, cycle)), congested }
    }

    /// Runs `work`, and ends the batch even if that panics: the outboxes that a lost batch lists would never be flushed again.
    pub fn run_turn<T>(&self, mut turn: TurnContext, work: impl FnOnce(&mut TurnContext) -> T) -> (T, PendingFlush) {
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut turn)));
        let flush = self.submit(turn);
        (result.unwrap_or_else(|panic| resume_unwind(panic)), flush)
    }

    /// Ends a batch, and waits until it is written.
    pub async fn finish_turn(&self, turn: TurnContext) {
        self.submit(turn).wait(self).await;
    }

    /// If a batch is long, finishes it, lets others have their turn, and begins the next one.
    pub async fn yield_if_needed(&self, turn: &mut TurnContext) {
        if turn.should_yield() {
            self.finish_turn(std::mem::replace(turn, TurnContext::new(Now::read()))).await;
            rt::acquire_time_slice().await;
        }
    }

    /// Writes at the end of each turn, forever. The executor runs tasks in the order in which they were woken. So
    /// this one runs after all tasks that were ready when the first batch woke it.
    async fn flush_loop(self: Arc<Self>, queue: usize) {
        let queue = &self.queues[queue];
        loop {
            let (DirtyOutboxes { clients, peers }, started) = poll_fn(|context| queue.poll_take(context)).await;
            self.begin_cycle(Now::read().unix_ms);
            // Servers first: their messages have the longer way.
            for peer in &peers {
                self.flush(peer);
            }
            let (mut recipients, mut bytes) = (0, 0);
            for client in &clients {
                if recipients >= SLICE_RECIPIENTS || bytes >= SLICE_BYTES {
                    (recipients, bytes) = (0, 0);
                    rt::yield_now().await;
                }
                recipients += 1;
                bytes += self.flush(client);
            }
            queue.complete_cycle();
            started.iter().for_each(|started| self.hub.counters.delivery_latency.observe(started.elapsed()));
        }
    }
}

impl FlushQueue {
    /// Adds receivers, and returns the number of their turn. With `is_bounded`, returns them if they are too many for
    /// the turn.
    fn add(&self, dirty: DirtyOutboxes, bytes: usize, started: Instant, is_bounded: bool) -> Result<u64, DirtyOutboxes> {
        let mut state = self.state.lock();
        let recipients = dirty.clients.len();
        if is_bounded
            && (recipients > SMALL_OUTPUT_RECIPIENTS || bytes > SMALL_OUTPUT_BYTES)
            && (state.dirty.clients.len() + recipients > MAX_CYCLE_RECIPIENTS || state.bytes + bytes > MAX_CYCLE_BYTES)
        {
            return Err(dirty);
        }
        state.bytes += bytes;
        let is_first = state.dirty.is_empty();
        if is_first {
            state.dirty = dirty;
            state.started = Some(started);
        } else {
            state.dirty.clients.extend(dirty.clients);
            state.dirty.peers.extend(dirty.peers);
        }
        if is_first {
            self.task.wake();
        }
        Ok(state.completed_cycles + 1 + u64::from(state.is_writing))
    }

    fn poll_take(&self, context: &Context<'_>) -> Poll<(DirtyOutboxes, Option<Instant>)> {
        self.task.register(context.waker());
        let mut state = self.state.lock();
        if state.dirty.is_empty() {
            return Poll::Pending;
        }
        state.is_writing = true;
        state.bytes = 0;
        state.waiters.swap(0, 1);
        Poll::Ready((std::mem::take(&mut state.dirty), state.started))
    }

    fn complete_cycle(&self) {
        let mut state = self.state.lock();
        state.is_writing = false;
        state.completed_cycles += 1;
        state.waiters[1].drain(..).for_each(Waker::wake);
    }

    fn poll_flushed(&self, cycle: u64, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.completed_cycles >= cycle {
            return Poll::Ready(());
        }
        let next_cycle = state.completed_cycles + 1 + u64::from(state.is_writing);
        state.waiters[usize::from(cycle < next_cycle)].push(context.waker().clone());
        Poll::Pending
    }
}

impl PendingFlush {
    /// Waits until the turn is written. This limits publishers to the speed of the writer.
    pub async fn wait(self, writer: &Writer) {
        if let Some((is_bulk, cycle)) = self.ticket {
            poll_fn(|context| writer.queues[usize::from(is_bulk)].poll_flushed(cycle, context)).await;
        }
    }
}

enum WriteStatus {
    Complete,
    Blocked,
    Failed,
}

/// A client or another server: something with an outbox and a stream.
pub trait Recipient: Clone + Send + 'static {
    /// The queue of bytes to it.
    fn outbox(&self) -> &Outbox;
    /// The stream that carries its bytes; `None` in tests.
    fn output(&self) -> Option<&dyn Stream>;
    /// Wakes the task that reads from it.
    fn wake(&self);
    /// Called when it has read everything after a while.
    fn on_drained(&self) {}
    /// Called when it has read nothing for too long.
    fn on_stalled(&self, writer: &Arc<Writer>, message: String);
}

impl Recipient for Arc<Client> {
    fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    fn output(&self) -> Option<&dyn Stream> {
        Client::output(self)
    }

    fn wake(&self) {
        self.waker.wake();
    }

    fn on_drained(&self) {
        if self.awaits_drain.swap(false, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    /// Closes the client as a slow consumer.
    fn on_stalled(&self, writer: &Arc<Writer>, message: String) {
        let mut turn = TurnContext::new(Now::read());
        writer.hub.close(self, CloseReason::Error(ProtocolError::new(Code::SlowConsumer, message)), &mut turn);
        let _ = writer.submit(turn);
    }
}

impl Recipient for Arc<dyn Remote> {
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
    fn on_stalled(&self, _: &Arc<Writer>, message: String) {
        log::warn!(server = &**self.name(); "closing the link: {message}");
    }
}

impl Writer {
    /// Writes as much of a receiver's queue as its stream accepts now, and returns how many bytes that were. Called
    /// by the caller that got [`hubbub_hub::outbox::PushResult::Flush`].
    pub fn flush(self: &Arc<Self>, recipient: &impl Recipient) -> usize {
        let (mut recycled, mut bytes) = (Chunk::default(), 0);
        loop {
            match recipient.outbox().next_chunk(recycled) {
                NextWrite::Idle => break,
                NextWrite::Ended => {
                    shutdown_write(recipient);
                    break;
                }
                NextWrite::Chunk(mut chunk) => {
                    let length = chunk.remaining();
                    let status = self.try_write(recipient, &mut chunk);
                    bytes += length - chunk.remaining();
                    match status {
                        WriteStatus::Complete => recycled = chunk,
                        WriteStatus::Blocked => {
                            rt::spawn(self.clone().drain(recipient.clone(), chunk));
                            break;
                        }
                        WriteStatus::Failed => {
                            abort(recipient);
                            break;
                        }
                    }
                }
            }
        }
        bytes
    }

    /// Writes as the stream accepts more, until the queue is empty, the receiver stalls, or the connection breaks.
    async fn drain<R: Recipient>(self: Arc<Self>, recipient: R, mut chunk: Chunk) {
        let stall_timeout = Duration::from_secs(self.hub.limits.stall_timeout_s);
        let mut close_deadline: Option<Instant> = None;
        loop {
            let Some(stream) = recipient.output() else { return };
            // The time for a client that is being closed is fixed, however slowly it reads.
            let deadline = close_deadline.unwrap_or_else(|| Instant::now() + stall_timeout);
            let writable = poll_fn(|context| stream.poll_writable(context));
            let is_writable = rt::timeout_at(deadline, writable).await.is_some();
            if chunk.remaining() > LARGE_CHUNK_BYTES {
                // There may be a thousand such receivers.
                rt::acquire_time_slice().await;
            }
            // Try to write even after the deadline. The kernel reports a socket as writable only when a good part
            // of its buffer is free, and a slow reader may have read less than that.
            let before = (chunk.remaining(), stream.bytes_sent());
            match self.try_write(&recipient, &mut chunk) {
                WriteStatus::Failed => return abort(&recipient),
                // What the stream has accepted may still wait in its buffer.
                WriteStatus::Blocked
                    if !is_writable && (close_deadline.is_some() || (chunk.remaining(), stream.bytes_sent()) == before) =>
                {
                    if recipient.outbox().is_open() {
                        let message = format!("nothing was read of what was sent for {} s", stall_timeout.as_secs());
                        recipient.on_stalled(&self, message);
                    }
                    return abort(&recipient);
                }
                WriteStatus::Blocked => {}
                WriteStatus::Complete => match recipient.outbox().next_chunk(chunk) {
                    NextWrite::Chunk(next) => chunk = next,
                    NextWrite::Idle => return recipient.on_drained(),
                    NextWrite::Ended => return shutdown_write(&recipient),
                },
            }
            if close_deadline.is_none() && !recipient.outbox().is_open() {
                close_deadline = Some(Instant::now() + stall_timeout);
            }
        }
    }

    fn try_write(&self, recipient: &impl Recipient, chunk: &mut Chunk) -> WriteStatus {
        let Some(stream) = recipient.output() else { return WriteStatus::Failed };
        let mut written = 0;
        while chunk.remaining() > 0 {
            let (slices, offered) = chunk.slices();
            let result = stream.try_write(&slices);
            drop(slices);
            match result {
                Ok(0) => return WriteStatus::Failed,
                Ok(n) => {
                    chunk.advance(n);
                    if stream.is_socket() {
                        self.hub.counters.bytes_out.add(n as u64);
                    }
                    written += n;
                    // A short write means that the stream is full. What is more than a slice takes turns.
                    if n < offered || written >= SLICE_BYTES && chunk.remaining() > 0 {
                        return WriteStatus::Blocked;
                    }
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => return WriteStatus::Blocked,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return WriteStatus::Failed,
            }
        }
        match stream.try_flush() {
            Ok(()) => WriteStatus::Complete,
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => WriteStatus::Blocked,
            Err(_) => WriteStatus::Failed,
        }
    }
}

/// The last message is written. Ends the stream; the reader waits for the client to close.
fn shutdown_write(recipient: &impl Recipient) {
    if let Some(stream) = recipient.output() {
        stream.shutdown(Shutdown::Write);
    }
}

/// Gives the connection up. The shutdown wakes its reader.
fn abort(recipient: &impl Recipient) {
    recipient.outbox().fail();
    recipient.wake();
    if let Some(stream) = recipient.output() {
        stream.shutdown(Shutdown::Both);
    }
}
