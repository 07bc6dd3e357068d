//! Writes the queued output of all connections to their sockets.
//!
//! A turn's output is queued in each recipient's *outbox*, and written later in a *flush cycle*. A
//! cycle covers all turns that ran since the previous cycle, so messages from several publishers to
//! one recipient are coalesced into a single write.
//!
//! Output normally goes through the priority queue. Large fan-outs go to a separate bulk queue,
//! where they cannot delay short replies. If a stream would block, a dedicated task drains that
//! recipient's outbox.

use super::input_gate::InputGate;
use super::tcp::SocketCounter;
use crate::rt;
use futures::future::{BoxFuture, FutureExt};
use futures::task::AtomicWaker;
use hubbub_broker::outbox::{Chunk, NextWrite, Outbox};
use hubbub_broker::{
    Broker, Client, CloseReason, DirtyOutboxes, MAX_WORK, Now, Remote, Stream, TurnContext,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::{Timestamp, clock};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::Shutdown;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// Number of recipients to flush before yielding, which bounds how long one fan-out delays other
/// clients. Writing a small message was measured at 8 µs.
const RECIPIENTS_PER_YIELD: usize = 128;
/// Number of bytes to write before yielding, roughly 2 ms of work.
const BYTES_PER_YIELD: usize = 4 << 20;
/// A turn's output always uses the priority queue if it has at most this many recipients and at
/// most [`SMALL_OUTPUT_BYTES`]. Such output is typically a reply.
const SMALL_OUTPUT_RECIPIENTS: usize = 4;
const SMALL_OUTPUT_BYTES: usize = 1 << 20;
/// Capacity of one cycle of the priority queue, roughly 20 ms of work. The excess goes to the bulk
/// queue. Larger cycles coalesce more writes.
const MAX_CYCLE_RECIPIENTS: usize = 2_000;
const MAX_CYCLE_BYTES: usize = 64 << 20;

/// Work budget shared by all turns in one cycle, roughly 20 ms.
const CYCLE_BUDGET: usize = 20 * MAX_WORK;
/// Budget of each turn once [`CYCLE_BUDGET`] is exhausted, roughly 60 µs.
const MIN_TURN_BUDGET: usize = MAX_WORK / 16;
/// Time after which the cycle budget resets even without a flush. This is needed because turns that
/// produce no output never trigger a flush.
const MAX_CYCLE_MS: i64 = 50;
/// Writing a chunk larger than this takes over 50 µs. A task that drains an outbox therefore waits
/// in [`rt::acquire_time_slice`] before such a write.
const LARGE_CHUNK_BYTES: usize = 128 << 10;

/// Flushes the outboxes of a broker's clients and peers.
pub struct SocketWriter {
    pub broker: Arc<Broker>,
    /// The number of open client sockets.
    pub sockets: Arc<SocketCounter>,
    /// Must be open before a task processes what a client, a peer or the database has sent.
    pub input_gate: InputGate,
    /// The priority queue and the bulk queue, in that order.
    queues: [FlushQueue; 2],
    /// Work performed by all turns in the current cycle.
    cycle_work: AtomicUsize,
    /// The number of turns that have left an outbox more than half full.
    congested_turns: AtomicUsize,
    /// Start of the current cycle, in Unix milliseconds.
    cycle_start_ms: AtomicI64,
}

/// Recipients with output waiting for the next flush cycle.
#[derive(Default)]
struct FlushQueue {
    state: Mutex<FlushState>,
    task: AtomicWaker,
}

#[derive(Default)]
struct FlushState {
    dirty: DirtyOutboxes,
    /// Bytes queued to the recipients in `dirty`.
    bytes: usize,
    /// Start time of the first turn in this cycle.
    started: Option<Instant>,
    /// Tasks waiting for the next cycle (index 0) and for the cycle being written (index 1).
    waiters: [Vec<Waker>; 2],
    completed_cycles: u64,
    is_writing: bool,
}

/// A handle to wait until a turn's output has been flushed.
#[must_use]
pub struct PendingFlush {
    /// Whether the output is in the bulk queue, and its cycle number. `None` if the turn produced
    /// no output.
    cycle: Option<(bool, u64)>,
    /// Whether the turn left an outbox more than half full.
    pub congested: bool,
}

/// A turn that a task has begun. Dropping it schedules its output for the next flush cycle.
///
/// Output that is queued in a turn is not written before the turn ends. A task must therefore await
/// nothing but the methods of its turn.
pub struct Turn<'a> {
    writer: &'a SocketWriter,
    /// `None` while the task waits between two turns.
    context: Option<TurnContext>,
}

impl Turn<'_> {
    /// Ends the turn, and waits until its output is flushed.
    pub async fn finish(mut self) {
        self.flush().await;
    }

    /// If the work budget is exhausted, lets other tasks run, and then continues in a new turn.
    pub async fn yield_if_needed(&mut self) {
        if self.should_yield() {
            self.flush().await;
            rt::acquire_time_slice().await;
            self.context = Some(TurnContext::new(Now::read()));
            self.start_timing();
        }
    }

    async fn flush(&mut self) {
        if let Some(context) = self.context.take() {
            self.writer.submit(context).wait(self.writer).await;
        }
    }
}

impl Deref for Turn<'_> {
    type Target = TurnContext;

    fn deref(&self) -> &TurnContext {
        self.context.as_ref().expect("the turn has not ended")
    }
}

impl DerefMut for Turn<'_> {
    fn deref_mut(&mut self) -> &mut TurnContext {
        self.context.as_mut().expect("the turn has not ended")
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some(context) = self.context.take() {
            let _ = self.writer.submit(context);
        }
    }
}

impl SocketWriter {
    /// Starts the writer's tasks.
    pub fn start(broker: Arc<Broker>) -> Arc<SocketWriter> {
        let writer = Arc::new(SocketWriter {
            broker,
            sockets: Arc::default(),
            input_gate: InputGate::new(),
            queues: Default::default(),
            cycle_work: AtomicUsize::new(0),
            congested_turns: AtomicUsize::new(0),
            cycle_start_ms: AtomicI64::new(0),
        });
        for queue in 0..writer.queues.len() {
            rt::spawn(writer.clone().flush_loop(queue));
        }
        writer
    }

    /// Begins a turn for a client that has sent input.
    ///
    /// Under overload the turn has a reduced budget. Each client's first commands still run
    /// immediately, and the rest wait in `rt::acquire_time_slice`.
    pub fn begin_turn(&self) -> TurnContext {
        let mut turn = TurnContext::new(Now::read());
        if self.is_overloaded() {
            let work = self.cycle_work.load(Ordering::Relaxed);
            let start = Timestamp::from_unix_ms(self.cycle_start_ms.load(Ordering::Relaxed));
            let cycle_expired = turn.now.wall.ms_since(start) > MAX_CYCLE_MS;
            if cycle_expired {
                self.begin_cycle(turn.now.wall);
            } else {
                turn.limit_work(CYCLE_BUDGET.saturating_sub(work).max(MIN_TURN_BUDGET));
            }
        }
        turn
    }

    /// Begins a turn for a task.
    pub fn turn(&self) -> Turn<'_> {
        Turn {
            writer: self,
            context: Some(TurnContext::new(Now::read())),
        }
    }

    /// Begins a turn for a long command. Like [`SocketWriter::begin_turn`], it has a reduced budget
    /// under overload.
    pub fn command_turn(&self) -> Turn<'_> {
        let mut context = self.begin_turn();
        context.start_timing();
        Turn {
            writer: self,
            context: Some(context),
        }
    }

    /// Polls `future` once, and charges `turn` with the work and the congestion of the turns that
    /// it runs meanwhile.
    pub fn poll_once<T>(&self, future: &mut BoxFuture<'_, T>, turn: &mut TurnContext) -> Option<T> {
        let work = self.cycle_work.load(Ordering::Relaxed);
        let congested_turns = self.congested_turns.load(Ordering::Relaxed);
        let output = future.now_or_never();
        turn.consume_budget(self.cycle_work.load(Ordering::Relaxed).saturating_sub(work));
        turn.congested |= self.congested_turns.load(Ordering::Relaxed) != congested_turns;
        output
    }

    /// Returns `true` if the cycle's remaining budget is less than a full turn's.
    pub fn is_overloaded(&self) -> bool {
        self.cycle_work.load(Ordering::Relaxed) > CYCLE_BUDGET - MAX_WORK
    }

    fn begin_cycle(&self, now: Timestamp) {
        self.cycle_work.store(0, Ordering::Relaxed);
        self.cycle_start_ms.store(now.unix_ms(), Ordering::Relaxed);
    }

    /// Ends a turn and schedules its output for the next flush cycle.
    pub fn submit(&self, mut turn: TurnContext) -> PendingFlush {
        self.broker.finish_turn(&mut turn);
        // Commands can far exceed their estimated cost. Charge the actual time so that overload is
        // detected promptly.
        if turn.should_yield() {
            turn.charge_elapsed();
        }
        self.cycle_work.fetch_add(turn.work(), Ordering::Relaxed);

        let bytes = turn.bytes_queued;
        let congested = turn.congested;
        if congested {
            self.congested_turns.fetch_add(1, Ordering::Relaxed);
        }
        let started = turn.now.instant;
        let dirty = turn.into_dirty();
        let cycle = if dirty.is_empty() {
            None
        } else {
            // Only the priority queue is bounded, so adding to the bulk queue cannot fail.
            let [priority, bulk] = &self.queues;
            match priority.add(dirty, bytes, started, true) {
                Ok(cycle) => Some((false, cycle)),
                Err(dirty) => Some((true, bulk.add(dirty, bytes, started, false).unwrap_or(0))),
            }
        };
        PendingFlush { cycle, congested }
    }

    /// Runs `work` and submits the turn even if `work` panics. Otherwise the turn's dirty outboxes
    /// would never be flushed again.
    pub fn run_turn<T>(
        &self,
        mut turn: TurnContext,
        work: impl FnOnce(&mut TurnContext) -> T,
    ) -> (T, PendingFlush) {
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut turn)));
        let flush = self.submit(turn);
        (result.unwrap_or_else(|panic| resume_unwind(panic)), flush)
    }

    /// Runs the flush cycles of one queue forever.
    ///
    /// The executor runs tasks in the order in which they were woken. When a turn wakes this task,
    /// all tasks that are already ready therefore run first, and their output joins the same cycle.
    async fn flush_loop(self: Arc<Self>, queue: usize) {
        let queue = &self.queues[queue];
        loop {
            let (DirtyOutboxes { clients, peers }, started) =
                poll_fn(|context| queue.poll_take(context)).await;
            self.begin_cycle(clock::timestamp());

            // Flush to other servers first, since those messages have an extra hop ahead of them.
            for peer in &peers {
                self.flush(peer);
            }

            let mut recipients = 0;
            let mut bytes = 0;
            for client in &clients {
                if recipients >= RECIPIENTS_PER_YIELD || bytes >= BYTES_PER_YIELD {
                    (recipients, bytes) = (0, 0);
                    rt::yield_now().await;
                }
                recipients += 1;
                bytes += self.flush(client);
            }

            queue.complete_cycle();
            if let Some(started) = started {
                self.broker
                    .counters
                    .delivery_latency
                    .observe(clock::since(started));
            }
        }
    }
}

impl FlushQueue {
    /// Adds recipients to the next cycle and returns the cycle's number. If `is_bounded` is set and
    /// the recipients exceed the cycle's capacity, they are returned as the error instead.
    fn add(
        &self,
        dirty: DirtyOutboxes,
        bytes: usize,
        started: Instant,
        is_bounded: bool,
    ) -> Result<u64, DirtyOutboxes> {
        let mut state = self.state.lock();
        let recipients = dirty.clients.len();
        if is_bounded
            && (recipients > SMALL_OUTPUT_RECIPIENTS || bytes > SMALL_OUTPUT_BYTES)
            && (state.dirty.clients.len() + recipients > MAX_CYCLE_RECIPIENTS
                || state.bytes + bytes > MAX_CYCLE_BYTES)
        {
            return Err(dirty);
        }

        state.bytes += bytes;
        if state.dirty.is_empty() {
            state.dirty = dirty;
            state.started = Some(started);
            self.task.wake();
        } else {
            state.dirty.clients.extend(dirty.clients);
            state.dirty.peers.extend(dirty.peers);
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
    /// Waits until the output is flushed, which limits publishers to the writer's speed.
    pub async fn wait(self, writer: &SocketWriter) {
        if let Some((is_bulk, cycle)) = self.cycle {
            poll_fn(|context| writer.queues[usize::from(is_bulk)].poll_flushed(cycle, context))
                .await;
        }
    }
}

enum WriteStatus {
    Complete,
    Blocked,
    Failed,
}

/// A client or peer (another server) whose outbox the [`SocketWriter`] flushes.
pub trait WriteTarget: Clone + Send + 'static {
    fn outbox(&self) -> &Outbox;
    /// Returns the stream to write to, or `None` in tests.
    fn output(&self) -> Option<&dyn Stream>;
    /// Wakes the recipient's read task.
    fn wake(&self);
    /// Called when the outbox becomes empty.
    fn on_drained(&self) {}
    /// Called when the recipient has read nothing within the stall timeout.
    fn on_stalled(&self, writer: &Arc<SocketWriter>, timeout: Duration);
}

impl WriteTarget for Arc<Client> {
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
        // Load first, to avoid an atomic write for each recipient of a fan-out.
        if self.awaits_drain.load(Ordering::SeqCst)
            && self.awaits_drain.swap(false, Ordering::AcqRel)
        {
            self.waker.wake();
        }
    }

    /// Closes the client as a slow consumer.
    fn on_stalled(&self, writer: &Arc<SocketWriter>, timeout: Duration) {
        let error = ProtocolError::new(Code::SlowConsumer, stall_message(timeout));
        let mut turn = TurnContext::new(Now::read());
        writer
            .broker
            .close(self, CloseReason::Error(error), &mut turn);
        let _ = writer.submit(turn);
    }
}

impl WriteTarget for Arc<dyn Remote> {
    fn outbox(&self) -> &Outbox {
        Remote::outbox(&**self)
    }

    fn output(&self) -> Option<&dyn Stream> {
        Remote::stream(&**self)
    }

    fn wake(&self) {
        Remote::wake(&**self);
    }

    /// Only logs the stall. The task that reads from the peer detects the closed connection.
    fn on_stalled(&self, _: &Arc<SocketWriter>, timeout: Duration) {
        let message = stall_message(timeout);
        log::warn!(server = &**self.name(); "closing link: {message}");
    }
}

fn stall_message(timeout: Duration) -> String {
    format!("no data was read for {} s", timeout.as_secs())
}

impl SocketWriter {
    /// Writes as much of an outbox as its stream accepts without blocking, and returns the number
    /// of bytes written.
    ///
    /// Must be called by the task whose push returned [`hubbub_broker::outbox::PushResult::Flush`].
    pub fn flush(self: &Arc<Self>, recipient: &impl WriteTarget) -> usize {
        let mut completed = Chunk::default();
        let mut bytes = 0;
        loop {
            let mut chunk = match recipient.outbox().next_chunk(completed) {
                NextWrite::Chunk(chunk) => chunk,
                NextWrite::Idle => {
                    recipient.on_drained();
                    break;
                }
                NextWrite::Ended => {
                    shutdown_write(recipient);
                    break;
                }
            };
            let length = chunk.remaining();
            let status = self.try_write(recipient, &mut chunk);
            bytes += length - chunk.remaining();
            match status {
                WriteStatus::Complete => completed = chunk,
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
        bytes
    }

    /// Writes whenever the stream is writable, until the outbox is empty, the recipient stalls or
    /// the connection fails.
    async fn drain<R: WriteTarget>(self: Arc<Self>, recipient: R, mut chunk: Chunk) {
        let stall_timeout = Duration::from_secs(self.broker.limits.stall_timeout_s);
        let mut close_deadline: Option<Instant> = None;
        loop {
            let Some(stream) = recipient.output() else {
                return;
            };
            // A closing connection has a fixed deadline that progress does not extend.
            let deadline = close_deadline.unwrap_or_else(|| clock::now() + stall_timeout);
            let writable = poll_fn(|context| stream.poll_writable(context));
            let is_writable = rt::timeout_at(deadline, writable).await.is_some();
            if chunk.remaining() > LARGE_CHUNK_BYTES {
                // Yield first, since thousands of recipients may be draining concurrently.
                rt::acquire_time_slice().await;
            }

            // Attempt a write even after the deadline. The kernel reports writability only when
            // much of the send buffer is free, and a slow reader may have freed less.
            let before = (chunk.remaining(), stream.bytes_sent());
            match self.try_write(&recipient, &mut chunk) {
                WriteStatus::Failed => return abort(&recipient),
                // Progress includes bytes sent from the stream's internal buffer.
                WriteStatus::Blocked
                    if !is_writable
                        && (close_deadline.is_some()
                            || (chunk.remaining(), stream.bytes_sent()) == before) =>
                {
                    if recipient.outbox().is_open() {
                        recipient.on_stalled(&self, stall_timeout);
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
                close_deadline = Some(clock::now() + stall_timeout);
            }
        }
    }

    fn try_write(&self, recipient: &impl WriteTarget, chunk: &mut Chunk) -> WriteStatus {
        let Some(stream) = recipient.output() else {
            return WriteStatus::Failed;
        };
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
                        self.broker.counters.bytes_out.add(n as u64);
                    }
                    written += n;
                    // A short write means that the stream is full. Also stop after
                    // `BYTES_PER_YIELD`, to let other tasks run.
                    if n < offered || written >= BYTES_PER_YIELD && chunk.remaining() > 0 {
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
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                WriteStatus::Blocked
            }
            Err(_) => WriteStatus::Failed,
        }
    }
}

/// Half-closes the stream after the final message. The read task waits for the client to close its
/// side.
fn shutdown_write(recipient: &impl WriteTarget) {
    if let Some(stream) = recipient.output() {
        stream.shutdown(Shutdown::Write);
    }
}

/// Aborts a failed connection and wakes its read task, which can still read the input that has
/// already arrived.
fn abort(recipient: &impl WriteTarget) {
    recipient.outbox().fail_write();
    recipient.wake();
    if let Some(stream) = recipient.output() {
        stream.shutdown(Shutdown::Both);
    }
}
