//! The per-client connection task and the [`Protocol`] trait that it drives.
//!
//! A [`ConnectionHandler`] reads from the client's stream, passes the bytes to the protocol, and
//! waits for the resulting output to be flushed before it reads again. Each such round is a *turn*,
//! and has a limited work budget. An idle connection holds no read buffer.
//!
//! Every command that has arrived is run, even if its sender has left and replies cannot be written.
//! Only the hub stops a client early; see [`Client::may_run_commands`].

use super::listener::Port;
use super::writer::{PendingFlush, SocketWriter};
use crate::logging::audit;
use crate::{rt, supervisor};
use futures::future::BoxFuture;
use hubbub_broker::outbox::buffers::{MAX_PINNED_RATIO, ReceiveBuffer};
use hubbub_broker::quota::{QuotaPermit, memory};
use hubbub_broker::{Broker, Client, CloseReason, Now, Stream, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Bytes per read. In measurements, 4 KiB reads made fan-out 3.4 times as expensive.
const READ_SIZE: usize = 64 << 10;
/// An incomplete frame of up to this many bytes is copied to the start of the shared read buffer
/// before the next read. A longer one accumulates in a per-connection buffer.
const MAX_CARRY_OVER: usize = 4 << 10;
/// Input buffers of up to this many bytes, enough for one read, are not charged to the client's
/// memory quota.
const UNCHARGED_INPUT: usize = MAX_CARRY_OVER + READ_SIZE;
/// Bytes per read while receiving a large frame.
const LARGE_READ_SIZE: usize = 256 << 10;
/// After a frame of at least this many bytes, the next read uses a per-connection buffer, so that
/// payloads can be retained without copying. Smaller frames would not benefit, because their
/// payloads are copied anyway.
pub const LARGE_FRAME_THRESHOLD: usize = (LARGE_READ_SIZE + READ_SIZE) / MAX_PINNED_RATIO;

/// Delay before a publisher's next read when a subscriber's outbox (output queue) is more than half
/// full.
///
/// This throttles publishers that outpace their subscribers. A subscriber that has stopped reading
/// cannot delay a publisher for long, because its outbox overflows within 64 of the publisher's
/// reads. NATS stalls publishers for the same time.
pub const PUBLISHER_PAUSE: Duration = Duration::from_millis(10);
/// How long to keep reading after the hub closes a connection, so that a TCP reset does not discard
/// the final message. Covers several round trips on a slow network.
const LINGER: Duration = Duration::from_secs(2);
/// Replaces [`LINGER`] while the server is draining.
const DRAIN_LINGER: Duration = Duration::from_millis(500);
/// Interval between keepalives sent to a half-closed client that is waiting for replies. If the
/// client no longer exists, sending fails and its requests are canceled.
const HALF_CLOSE_KEEPALIVE: Duration = Duration::from_secs(1);

/// Maximum number of subscriptions that a disconnect removes immediately, which takes roughly 30
/// µs. If a client has more, the disconnect first waits in [`rt::acquire_time_slice`].
const MAX_INLINE_UNSUBSCRIBES: usize = 16;

/// The close reason recorded when a client closes its connection cleanly.
pub const CLOSED_BY_CLIENT: &str = "closed by client";

/// A sans-I/O protocol state machine for one client.
///
/// Implementations receive bytes and the current time, and queue their output through the
/// [`TurnContext`].
pub trait Protocol: Send + Sync {
    /// Processes received bytes and returns the number consumed.
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize;

    /// Returns `true` if the handler should stop reading and close the connection.
    fn is_finished(&self) -> bool;

    /// Returns the protocol to switch to, if the client requested a switch.
    fn take_next_protocol(&mut self) -> Option<Box<dyn Protocol>> {
        None
    }

    /// Returns a future that performs the connection's I/O in place of the handler, starting with
    /// the bytes in `unread`.
    fn take_over(
        &mut self,
        _writer: &Arc<SocketWriter>,
        _unread: &mut Vec<u8>,
    ) -> Option<BoxFuture<'static, TakeoverOutcome>> {
        None
    }

    /// Returns the time at which to call [`Protocol::on_deadline`] unless data arrives first.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// Called when the deadline passes before any data arrives.
    fn on_deadline(&mut self, _turn: &mut TurnContext) {}

    /// Called when the client half-closes the connection, possibly in the middle of a frame.
    fn on_eof(&mut self, _unread: &[u8], _turn: &mut TurnContext) {}

    /// Called when the connection closes, just before the client is removed from the broker.
    fn on_disconnect(&mut self, _reason: &'static str, _turn: &mut TurnContext) {}

    /// Returns `true` if reading is suspended until a reply wakes the task.
    fn is_blocked(&self) -> bool {
        false
    }

    /// Returns `true` if a reply has arrived, so that the protocol can make progress without new
    /// input.
    fn has_work(&self) -> bool {
        false
    }

    /// Returns `true` if frames are large enough that retaining payloads by reference is cheaper
    /// than copying them.
    fn last_frame_was_large(&self) -> bool {
        false
    }

    /// Returns `true` if partial frames should be acknowledged immediately (`TCP_QUICKACK`).
    ///
    /// A client that writes a length prefix and its body separately would otherwise stall for the
    /// 40 ms delayed ACK.
    fn needs_quick_ack(&self) -> bool {
        false
    }

    /// Returns how long to wait for pending replies after the client half-closes the connection. A
    /// half-close looks the same as a full close until the server sends data.
    fn half_close_timeout(&self) -> Duration {
        Duration::MAX
    }

    /// Sends a probe to a half-closed client to detect whether it is still connected.
    fn send_keepalive(&mut self, _turn: &mut TurnContext) {}
}

/// The result of [`Protocol::take_over`].
pub enum TakeoverOutcome {
    /// The connection closed. `reached_eof` is set if all of the client's input has been read.
    Closed {
        reason: &'static str,
        reached_eof: bool,
    },
    /// The connection continues with the given protocol and the bytes already read for it.
    Switched(Box<dyn Protocol>, Vec<u8>),
}

/// The unread bytes of a connection.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    /// Bytes in the thread-local read buffer, which must be copied to be retained.
    Borrowed(&'a [u8]),
    /// Bytes in a per-connection buffer, which may be retained by reference.
    Owned(&'a ReceiveBuffer),
}

impl<'a> Input<'a> {
    pub fn unread(self) -> &'a [u8] {
        match self {
            Input::Borrowed(bytes) => bytes,
            Input::Owned(received) => received.bytes(),
        }
    }

    /// Returns the underlying buffer if slices of it may be retained.
    pub fn receive_buffer(self) -> Option<&'a ReceiveBuffer> {
        match self {
            Input::Borrowed(_) => None,
            Input::Owned(received) => Some(received),
        }
    }
}

/// The result of matching a connection's first bytes against a protocol.
pub enum Detection {
    /// The bytes do not belong to this protocol.
    No,
    /// More bytes are needed to decide.
    Incomplete,
    /// The bytes match. The given protocol receives the input from the first byte.
    Yes(Box<dyn Protocol>),
}

/// The result of one read from the stream.
#[derive(Default)]
struct ReadOutcome {
    bytes: usize,
    /// The close reason, if the input has ended.
    closed: Option<&'static str>,
}

/// The event that woke the connection's task.
enum WakeReason {
    Readable,
    /// Buffered commands or replies are waiting to be processed.
    Resume,
    Deadline,
}

/// Serves one client: reads its stream and drives its [`Protocol`].
struct ConnectionHandler {
    writer: Arc<SocketWriter>,
    client: Arc<Client>,
    protocol: Box<dyn Protocol>,
    /// The port that accepted the connection. `None` once the protocol has been detected.
    detection_port: Option<Arc<Port>>,
    /// Input that the protocol has not consumed yet.
    unread: Vec<u8>,
    /// Whether processing stopped early, so that `unread` may contain complete frames.
    is_paused: bool,
    /// Whether processing of the last read was postponed because the server is overloaded.
    is_deferred: bool,
    /// Whether [`Protocol::on_disconnect`] was called.
    is_disconnected: bool,
    deadline_timer: rt::LazyTimer,
}

/// Removes the client, its subscriptions and its protocol state if the handler panics.
impl Drop for ConnectionHandler {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        let mut turn = TurnContext::new(Now::read());
        self.broker()
            .close(&self.client, internal_error(), &mut turn);
        if !self.is_disconnected {
            supervisor::isolate(|| self.protocol.on_disconnect("internal error", &mut turn));
        }
        let _ = self.writer.submit(turn);
    }
}

fn internal_error() -> CloseReason {
    let message = "the connection handler failed; see the hub's log";
    CloseReason::Error(ProtocolError::new(Code::Internal, message))
}

/// Registers a client with the broker and spawns its [`ConnectionHandler`].
pub fn start(
    writer: &Arc<SocketWriter>,
    port: &Arc<Port>,
    stream: Box<dyn Stream>,
    addr: SocketAddr,
) {
    let mut turn = TurnContext::new(Now::read());
    let client = writer
        .broker
        .open(addr, Some(stream), port.format, &mut turn);
    let Some(protocol) = supervisor::isolate(|| (port.default_protocol)(&client, &mut turn)) else {
        writer.broker.close(&client, internal_error(), &mut turn);
        let _ = writer.submit(turn);
        return;
    };

    let handler = ConnectionHandler {
        writer: writer.clone(),
        protocol,
        client,
        detection_port: Some(port.clone()),
        unread: Vec::new(),
        is_paused: false,
        is_deferred: false,
        is_disconnected: false,
        deadline_timer: rt::LazyTimer::default(),
    };
    let flush = writer.submit(turn);
    writer.charge(&handler.client, 0);
    rt::spawn(supervisor::isolate_task(handler.serve(flush)));
}

impl ConnectionHandler {
    /// Runs the connection to completion.
    ///
    /// Every future awaited here adds to the memory used by an idle connection. All of them are
    /// therefore boxed, except for the wait for input.
    #[expect(
        clippy::manual_async_fn,
        reason = "an async fn stores its arguments twice"
    )]
    fn serve(mut self, flush: PendingFlush) -> impl Future<Output = ()> {
        async move {
            flush.wait(&self.writer).await;
            let reached_eof = self.run().await;
            let linger_timeout = if self.broker().is_draining() {
                DRAIN_LINGER
            } else {
                LINGER
            };
            let client = self.client.clone();
            drop(self);

            if !reached_eof {
                Box::pin(linger(&client, clock::now() + linger_timeout)).await;
            }
        }
    }

    fn broker(&self) -> &Broker {
        &self.writer.broker
    }

    /// Runs the read loop. Returns `true` if the input reached EOF.
    async fn run(&mut self) -> bool {
        // A script's commands arrive with its connection. Reading them at once keeps consecutive
        // connections in order, which the reactor would not.
        let mut is_new = true;
        loop {
            if let Some(takeover) = self.protocol.take_over(&self.writer, &mut self.unread)
                && Box::pin(self.await_takeover(takeover)).await
            {
                return true;
            }
            if self.protocol.is_finished() || !self.client.may_run_commands() {
                break;
            }

            let wake_reason = if self.protocol.is_blocked() {
                let protocol = &self.protocol;
                Box::pin(wait_until(&self.client, || !protocol.is_blocked())).await;
                WakeReason::Resume
            } else if self.is_paused {
                Box::pin(rt::acquire_time_slice()).await;
                WakeReason::Resume
            } else if std::mem::take(&mut is_new) {
                WakeReason::Readable
            } else {
                let is_ready = poll_fn(|context| self.poll_ready(context)).await;
                if self.unread.len() >= READ_SIZE {
                    Box::pin(rt::acquire_time_slice()).await;
                }
                if self.protocol.has_work() {
                    WakeReason::Resume
                } else if is_ready {
                    WakeReason::Readable
                } else {
                    WakeReason::Deadline
                }
            };
            if self.writer.input_gate.is_closed(clock::wall()) {
                Box::pin(self.writer.input_gate.wait()).await;
            }
            if !self.client.may_run_commands() {
                break;
            }

            let (closed, congested, flush) = self.run_turn(wake_reason);
            flush.wait(&self.writer).await;
            if let Some(reason) = closed {
                Box::pin(self.handle_read_closed(reason)).await;
                return reason == CLOSED_BY_CLIENT;
            }
            if congested {
                Box::pin(rt::sleep(PUBLISHER_PAUSE)).await;
            }
        }

        // If only its outbox was closed, the client is still registered with the broker, so remove
        // it. The reason is ignored if the client was already closed.
        Box::pin(self.disconnect("connection reset")).await;
        false
    }

    /// Awaits the future returned by [`Protocol::take_over`] and applies its outcome. Returns `true`
    /// if the connection has closed at EOF.
    async fn await_takeover(&mut self, takeover: BoxFuture<'static, TakeoverOutcome>) -> bool {
        self.detection_port = None;
        match takeover.await {
            TakeoverOutcome::Closed {
                reason,
                reached_eof,
            } => {
                self.disconnect(reason).await;
                reached_eof
            }
            TakeoverOutcome::Switched(protocol, unread) => {
                self.protocol = protocol;
                self.is_paused = !unread.is_empty();
                self.unread = unread;
                false
            }
        }
    }

    /// Resolves to `false` when the protocol's deadline passes. Resolves to `true` if the stream is
    /// readable or has failed, the protocol has work to do, or the hub has closed the connection.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let client = &self.client;
        client.waker.register(context.waker());
        if self.protocol.has_work()
            || !client.may_run_commands()
            || client
                .stream()
                .is_none_or(|stream| stream.poll_readable(context).is_ready())
        {
            return Poll::Ready(true);
        }
        self.deadline_timer
            .poll(self.protocol.deadline(), context)
            .map(|()| false)
    }

    /// Runs one turn. Returns the close reason if the input has ended, whether to apply
    /// backpressure, and a handle to wait until the turn's output is flushed.
    fn run_turn(&mut self, wake_reason: WakeReason) -> (Option<&'static str>, bool, PendingFlush) {
        let mut turn = match wake_reason {
            // The task has already waited for a time slice, so the turn gets a full budget.
            WakeReason::Resume => TurnContext::new(Now::read()),
            _ => self.writer.begin_turn(),
        };
        turn.start_timing();

        let writer = self.writer.clone();
        let (read, flush) = writer.run_turn(turn, |turn| self.process(wake_reason, turn));
        writer.charge(&self.client, self.unread.capacity());

        // Throttle only bulk senders, since their messages are what fills the outboxes.
        let congested = flush.congested && (self.is_paused || read.bytes >= READ_SIZE / 2);
        (read.closed, congested, flush)
    }

    /// Handles the event that woke the task.
    fn process(&mut self, wake_reason: WakeReason, turn: &mut TurnContext) -> ReadOutcome {
        let capacity_before = self.unread.capacity();
        let mut read = ReadOutcome::default();
        match wake_reason {
            WakeReason::Readable => read = self.read(turn),
            WakeReason::Resume => self.resume(turn),
            WakeReason::Deadline => self.protocol.on_deadline(turn),
        }

        let capacity = self.unread.capacity();
        if capacity != capacity_before && capacity.max(capacity_before) > UNCHARGED_INPUT {
            self.charge_input(turn);
        }
        let is_deferred = std::mem::take(&mut self.is_deferred);
        self.is_paused = turn.should_yield() || is_deferred || self.protocol.is_blocked();
        read
    }

    /// Runs `work` in a new turn and waits until its output is flushed.
    async fn write_with(&mut self, work: impl FnOnce(&mut Self, &mut TurnContext)) {
        let writer = self.writer.clone();
        let turn = TurnContext::new(Now::read());
        let ((), flush) = writer.run_turn(turn, |turn| work(self, turn));
        flush.wait(&writer).await;
    }

    /// Charges the input buffer to the client's memory quota, closing the connection if the quota
    /// is exhausted.
    fn charge_input(&mut self, turn: &mut TurnContext) {
        self.client.admission.lock().input = QuotaPermit::default();
        match reserve_input(&self.client, self.unread.capacity()) {
            Ok(permit) => self.client.admission.lock().input = permit,
            Err(error) => self.reject_input(error, turn),
        }
    }

    /// Discards the buffered input, and closes the connection with `error`.
    fn reject_input(&mut self, error: ProtocolError, turn: &mut TurnContext) {
        self.unread = Vec::new();
        self.broker()
            .close(&self.client, CloseReason::Error(error), turn);
    }

    /// Processes commands that were left buffered by an earlier turn.
    fn resume(&mut self, turn: &mut TurnContext) {
        let received = ReceiveBuffer::new(std::mem::take(&mut self.unread));
        let consumed = self.handle(turn, Input::Owned(&received));
        self.store_unread(received.into_remainder(consumed));
    }

    /// Reads from the stream once and processes the commands received.
    fn read(&mut self, turn: &mut TurnContext) -> ReadOutcome {
        let carried_over = self.unread.len();
        let (result, unread) =
            if carried_over <= MAX_CARRY_OVER && !self.protocol.last_frame_was_large() {
                let mut buffer = take_read_buffer();
                buffer.extend_from_slice(&self.unread);
                let result = self.try_read(&mut buffer);
                let consumed =
                    self.run_commands(turn, Input::Borrowed(&buffer), buffer.len() - carried_over);
                let unread = buffer[consumed..].to_vec();
                return_read_buffer(buffer);
                (result, unread)
            } else {
                // Accumulate a large frame in place to avoid copying it on every read.
                let mut buffer = std::mem::take(&mut self.unread);
                if buffer.capacity() - carried_over < READ_SIZE {
                    buffer.reserve(LARGE_READ_SIZE);
                }
                let result = self.try_read(&mut buffer);
                let bytes_read = buffer.len() - carried_over;
                let received = ReceiveBuffer::new(buffer);
                let consumed = self.run_commands(turn, Input::Owned(&received), bytes_read);
                (result, received.into_remainder(consumed))
            };

        if !unread.is_empty()
            && self.protocol.needs_quick_ack()
            && let Some(stream) = self.client.stream()
        {
            stream.quick_ack();
        }
        self.store_unread(unread);
        // Check memory only if an incomplete command is buffered, because only that can keep
        // growing. Commands that were postponed to a later turn are bounded by the read size.
        if !turn.should_yield() && !self.is_deferred && !memory::may_hold(self.unread.capacity()) {
            self.reject_input(memory::exhausted_error(), turn);
        }

        let closed = match &result {
            // The kernel reports a reset only once, so the input may be truncated.
            Ok(0) if self.client.outbox.has_write_failed() => Some("connection reset"),
            Ok(0) => Some(CLOSED_BY_CLIENT),
            Ok(_) => None,
            Err(error) => classify_read_error(error, &self.client, self.broker()),
        };
        let bytes = result.unwrap_or(0);
        ReadOutcome { bytes, closed }
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.client
            .stream()
            .map_or(Ok(0), |stream| stream.try_read(buffer))
    }

    fn run_commands(
        &mut self,
        turn: &mut TurnContext,
        input: Input<'_>,
        bytes_read: usize,
    ) -> usize {
        if bytes_read == 0 {
            return 0;
        }
        self.broker().counters.bytes_in.add(bytes_read as u64);
        self.client.has_input.store(true, Ordering::Relaxed);

        if turn.is_limited() && input.unread().len() > MAX_CARRY_OVER {
            // Under overload, only short inputs are processed immediately.
            self.is_deferred = true;
            return 0;
        }
        self.handle(turn, input)
    }

    /// Passes input to the protocol, detecting the protocol first if necessary. Returns the number
    /// of bytes consumed.
    fn handle(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        // Whitespace does not identify a protocol, and interactive users often press Enter first.
        if let Some(port) = &self.detection_port
            && !input.unread().trim_ascii().is_empty()
        {
            match self.detect(port, input.unread()) {
                Detection::Incomplete => return 0,
                Detection::Yes(protocol) => self.protocol = protocol,
                Detection::No => {}
            }
            self.detection_port = None;
        }

        let consumed = self.protocol.on_data(turn, input);
        let Some(next) = self.protocol.take_next_protocol() else {
            return consumed;
        };
        self.protocol = next;
        match &input.unread()[consumed..] {
            [] => consumed,
            rest => consumed + self.protocol.on_data(turn, Input::Borrowed(rest)),
        }
    }

    /// Returns the result of the first of the port's detectors that does not reject `input`.
    fn detect(&self, port: &Port, input: &[u8]) -> Detection {
        // The record that holds a ClientHello (RFC 8446 §5.1).
        if let [0x16, 3, 0..=4, _, _, 1, ..] = input {
            let reason = "unexpected TLS handshake; TLS needs the server option --tls, and \
                          mail needs STARTTLS instead of SSL";
            self.broker().log_failure(&self.client, reason);
        }
        port.detectors
            .iter()
            .map(|detect| detect(&self.client, input))
            .find(|detection| !matches!(detection, Detection::No))
            .unwrap_or(Detection::No)
    }

    /// Stores unconsumed input. Shrinks a mostly empty buffer, since the rest of the frame may be
    /// slow to arrive.
    fn store_unread(&mut self, mut unread: Vec<u8>) {
        if unread.len() <= unread.capacity() / 4 {
            unread.shrink_to_fit();
        }
        self.unread = unread;
    }

    /// Disconnects the client after its input ends. After a clean half-close, pending replies are
    /// delivered first.
    async fn handle_read_closed(&mut self, reason: &'static str) {
        if !self.unread.trim_ascii().is_empty() {
            let failure = format!("the input ended in the middle of a command: {reason}");
            self.broker().log_failure(&self.client, &failure);
        }
        if reason == CLOSED_BY_CLIENT {
            self.write_with(|this, turn| this.protocol.on_eof(&this.unread, turn))
                .await;
            let client = self.client.clone();
            let is_done = || !client.is_waiting() || !client.outbox.is_open();
            let eof_at = clock::now();
            let timeout = self.protocol.half_close_timeout();
            while !is_done() && clock::since(eof_at) < timeout {
                let next_keepalive = clock::now() + HALF_CLOSE_KEEPALIVE.min(timeout);
                if rt::timeout_at(next_keepalive, wait_until(&client, is_done))
                    .await
                    .is_none()
                {
                    self.write_with(|this, turn| this.protocol.send_keepalive(turn))
                        .await;
                }
            }
        }
        self.disconnect(reason).await;
    }

    async fn disconnect(&mut self, reason: &'static str) {
        // Yield first if cleanup may be expensive, since many clients can disconnect
        // simultaneously.
        if self.writer.is_overloaded() || self.client.subscription_count() > MAX_INLINE_UNSUBSCRIBES
        {
            rt::acquire_time_slice().await;
        }
        self.write_with(|this, turn| {
            // If the outbox overflowed since the last check, report that as the close reason.
            if this.client.outbox.is_overflowed() {
                this.broker().close_overflowed(&this.client, turn);
            }
            this.is_disconnected = true;
            this.protocol.on_disconnect(reason, turn);
            this.broker()
                .close(&this.client, CloseReason::Silent(reason), turn);
        })
        .await;
    }
}

/// Charges a buffer of `bytes` to the client's memory quota, unless it is no larger than one read.
/// Fails with `too-many` if the quota is exhausted.
pub fn reserve_input(client: &Client, bytes: usize) -> Result<QuotaPermit, ProtocolError> {
    if bytes <= UNCHARGED_INPUT {
        return Ok(QuotaPermit::default());
    }
    client.reserve_memory(bytes)
}

/// Like [`reserve_input`], but also fails with `too-many` if the server is low on memory.
pub fn reserve_buffer(client: &Client, bytes: usize) -> Result<QuotaPermit, ProtocolError> {
    if !memory::may_hold(bytes) {
        return Err(memory::exhausted_error());
    }
    reserve_input(client, bytes)
}

/// Maps a read error to a close reason, or to `None` if the read can be retried. Logs failures of
/// TLS, and records a rejected client certificate in the audit log.
pub fn classify_read_error(
    error: &io::Error,
    client: &Client,
    broker: &Broker,
) -> Option<&'static str> {
    let reason = match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::Interrupted => return None,
        ErrorKind::TimedOut => return Some("connection timed out"),
        ErrorKind::InvalidData => "TLS failed",
        ErrorKind::ConnectionRefused => {
            let rejection =
                ProtocolError::new(Code::NotAllowed, "the client certificate is not valid");
            audit::login_failed(client, "certificate", None, &rejection);
            "TLS failed"
        }
        ErrorKind::PermissionDenied => "not encrypted",
        _ => return Some("connection reset"),
    };
    broker.log_failure(client, &format!("{reason}: {error}"));
    Some(reason)
}

thread_local! {
    /// The read buffer shared by this thread's connections, each of which borrows it for one turn.
    static READ_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Takes the thread-local read buffer, empty and with capacity for one read. Pass it to
/// [`return_read_buffer`] afterwards.
pub fn take_read_buffer() -> Vec<u8> {
    let mut buffer = READ_BUFFER.take();
    buffer.clear();
    if buffer.capacity() == 0 {
        buffer.reserve_exact(MAX_CARRY_OVER + READ_SIZE);
    }
    buffer
}

/// Puts back the buffer obtained from [`take_read_buffer`].
pub fn return_read_buffer(buffer: Vec<u8>) {
    READ_BUFFER.set(buffer);
}

/// Waits until `condition` holds or the hub closes the connection. Rechecks whenever the client's
/// task is woken.
pub async fn wait_until(client: &Client, condition: impl Fn() -> bool) {
    poll_fn(|context| {
        client.waker.register(context.waker());
        if condition() || !client.may_run_commands() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Discards input until the client closes its side or `deadline` passes. Closing a socket with
/// unread input would reset the connection and could discard the final message.
async fn linger(client: &Client, deadline: Instant) {
    let Some(stream) = client.stream() else {
        return;
    };
    while rt::timeout_at(deadline, poll_fn(|context| stream.poll_readable(context)))
        .await
        .is_some()
    {
        let mut buffer = take_read_buffer();
        let result = stream.try_read(&mut buffer);
        return_read_buffer(buffer);
        match result {
            Ok(0) => return,
            Err(e) if !matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connection_stays_within_size_budget() {
        fn future_size<F: std::future::Future, A, B>(_: fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let task = future_size(ConnectionHandler::serve);
        // With the counters of its `Arc`, a client fills an allocation of 512 bytes.
        let client = size_of::<Client>();
        assert!(
            task <= 240 && client <= 496,
            "the task is {task} bytes and the client is {client} bytes"
        );
    }
}
