//! The connection handler: one task per client. It reads from the client's stream, passes the bytes to its
//! [`Protocol`], and waits until the subscribers are written to. An idle connection costs a suspended read and no
//! buffer.

use super::listener::Port;
use super::writer::{PendingFlush, Writer};
use crate::logging::audit;
use crate::rt;
use crate::supervisor;
use futures::future::BoxFuture;
use hubbub_hub::buffers::{ReceiveBuffer, MAX_PINNED_RATIO};
use hubbub_hub::quota::Lease;
use hubbub_hub::{memory, TurnContext, Client, CloseReason, Hub, Now, Stream};
use hubbub_shared::refusal::{Code, ProtocolError};
use std::cell::RefCell;
use std::future::{poll_fn, Future};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Bytes per read. Measured: reads of 4 KiB cost 3.4 times as much on fan-out.
const READ_SIZE: usize = 64 << 10;
/// Up to this many unread bytes are copied in front of the next read. A longer unit is collected in a buffer of its
/// own.
const MAX_CARRY_OVER: usize = 4 << 10;
/// An input buffer of up to this many bytes, one read, is not charged to a quota.
const UNCHARGED_INPUT: usize = MAX_CARRY_OVER + READ_SIZE;
/// Bytes per read of a long unit.
const LARGE_READ_SIZE: usize = 256 << 10;
/// From this length on, the connection's next read uses a buffer of its own. Shorter texts could not be kept by
/// reference anyway.
pub const LARGE_FRAME_THRESHOLD: usize = (LARGE_READ_SIZE + READ_SIZE) / MAX_PINNED_RATIO;

/// How long a publisher waits before its next read if a subscriber's queue is more than half full. It slows down
/// publishers that are faster than their subscribers, and costs little if a subscriber has stopped reading (64
/// reads until its queue is full). NATS stalls its publishers for as long.
pub const PUBLISHER_PAUSE: Duration = Duration::from_millis(10);
/// How long a connection is still read after the hub closed it, so that a reset does not destroy the last message.
/// A guess: some round trips on a bad line.
const LINGER: Duration = Duration::from_secs(2);
/// The same while the server stops.
const DRAIN_LINGER: Duration = Duration::from_millis(500);
/// How often a client that has closed its side and waits for replies gets a keepalive. If the client is gone, that
/// breaks the connection and cancels its requests. A guess.
const HALF_CLOSE_KEEPALIVE: Duration = Duration::from_secs(1);

/// A client with more subscriptions takes some time to remove. A guess at 30 µs.
const MAX_INLINE_UNSUBSCRIBES: usize = 16;

/// The reason that is recorded when a client has ended its connection in good order.
pub const CLOSED_BY_CLIENT: &str = "closed by client";

/// The protocol of one client, without I/O: it gets bytes and the time, and leaves in the batch what must be
/// written.
pub trait Protocol: Send + Sync {
    /// Handles received bytes, and returns how many it used.
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize;

    /// Whether the connection is done, so that nothing more is read.
    fn is_finished(&self) -> bool;

    /// The protocol that follows, if the client has asked for another one.
    fn successor(&mut self) -> Option<Box<dyn Protocol>> {
        None
    }

    /// Returns a future that does the connection's I/O by itself, starting with the bytes in `unread`.
    fn take_over(
        &mut self,
        _writer: &Arc<Writer>,
        _unread: &mut Vec<u8>,
    ) -> Option<BoxFuture<'static, TakeoverOutcome>> {
        None
    }

    /// When to call [`Protocol::on_deadline`] if no data arrives before.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// No data arrived before the deadline.
    fn on_deadline(&mut self, _turn: &mut TurnContext) {}

    /// The client closed its side, possibly in the middle of a unit.
    fn on_eof(&mut self, _unread: &[u8], _turn: &mut TurnContext) {}

    /// The connection is lost. The client is removed from the hub after this call.
    fn on_disconnect(&mut self, _reason: &'static str, _turn: &mut TurnContext) {}

    /// Whether to stop reading until a reply wakes the task.
    fn is_blocked(&self) -> bool {
        false
    }

    /// Whether there is work without new data, because a reply has arrived.
    fn has_work(&self) -> bool {
        false
    }

    /// Whether units are long enough that keeping parts by reference pays off.
    fn sends_large_frames(&self) -> bool {
        false
    }

    /// Whether the client may wait for an acknowledgement in the middle of a unit. That happens if it writes a
    /// length and its body separately, because operating systems delay acknowledgements by 40 ms.
    fn needs_quick_ack(&self) -> bool {
        false
    }

    /// How long to wait for pending replies after the client closed its side. A client that is gone looks the same
    /// until something is sent to it.
    fn half_close_timeout(&self) -> Duration {
        Duration::MAX
    }

    /// Sends something to a client that has closed its side, to find out whether it is still there.
    fn send_keepalive(&mut self, _turn: &mut TurnContext) {}
}

/// The result of [`Protocol::take_over`].
pub enum TakeoverOutcome {
    /// The connection has ended for this reason.
    Closed(&'static str),
    /// The connection continues with this protocol, and these bytes that were read for it.
    Switched(Box<dyn Protocol>, Vec<u8>),
}

/// The unread bytes of a connection.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    /// In the thread's shared buffer.
    Borrowed(&'a [u8]),
    /// In a buffer of its own, parts of which may be kept.
    Owned(&'a ReceiveBuffer),
}

impl<'a> Input<'a> {
    /// The bytes.
    pub fn unread(self) -> &'a [u8] {
        match self {
            Input::Borrowed(bytes) => bytes,
            Input::Owned(received) => received.bytes(),
        }
    }

    /// The buffer, if parts of it may be kept.
    pub fn received(self) -> Option<&'a ReceiveBuffer> {
        match self {
            Input::Borrowed(_) => None,
            Input::Owned(received) => Some(received),
        }
    }
}

/// Whether the first bytes of a connection belong to a protocol.
pub enum Detection {
    /// They do not.
    No,
    /// More bytes are needed to decide.
    Incomplete,
    /// They do. This protocol gets all bytes from the first one on.
    Yes(Box<dyn Protocol>),
}

/// The result of a read.
enum ReadStatus {
    Open,
    Closed(&'static str),
}

/// Why the connection's task continues.
enum WakeReason {
    Readable,
    /// Commands that were read before are left.
    Resume,
    Deadline,
}

struct ConnectionHandler {
    writer: Arc<Writer>,
    client: Arc<Client>,
    protocol: Box<dyn Protocol>,
    /// The port that it came in on, until its protocol is detected.
    detection_port: Option<Arc<Port>>,
    /// The beginning of an incomplete unit.
    unread: Vec<u8>,
    /// Whether `unread` may contain complete units.
    is_paused: bool,
    /// Whether the last read was left for later, because there is much to do.
    is_deferred: bool,
    /// Whether [`Protocol::on_disconnect`] was called.
    is_disconnected: bool,
    alarm: rt::LazyTimer,
}

/// Releases the client's slot, subscriptions and protocol state if the handler panics.
impl Drop for ConnectionHandler {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        let mut turn = TurnContext::new(Now::read());
        self.hub().close(&self.client, internal_error(), &mut turn);
        if !self.is_disconnected {
            supervisor::isolate(|| self.protocol.on_disconnect("internal error", &mut turn));
        }
        let _ = self.writer.submit(turn);
    }
}

fn internal_error() -> CloseReason {
    CloseReason::Error(ProtocolError::new(Code::Internal, "the connection handler failed; see the hub's log"))
}

/// Registers a client and serves it until its connection ends.
pub fn start(writer: &Arc<Writer>, port: &Arc<Port>, stream: Box<dyn Stream>, addr: SocketAddr) {
    let mut turn = TurnContext::new(Now::read());
    let client = writer.hub.open(addr, Some(stream), port.format, &mut turn);
    let Some(protocol) = supervisor::isolate(|| (port.default_protocol)(&client, &mut turn)) else {
        writer.hub.close(&client, internal_error(), &mut turn);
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
        alarm: rt::LazyTimer::default(),
    };
    let flush = writer.submit(turn);
    rt::spawn(supervisor::isolate_task(handler.serve(flush)));
}

impl ConnectionHandler {
    /// The task of one client. Every future awaited here adds to the size of an idle connection, so all but the
    /// plain wait for data are boxed.
    #[expect(clippy::manual_async_fn, reason = "an async fn stores its arguments twice")]
    fn serve(mut self, flush: PendingFlush) -> impl Future<Output = ()> {
        async move {
            flush.wait(&self.writer).await;
            let reached_eof = self.run().await;
            let linger_timeout = if self.hub().is_draining() { DRAIN_LINGER } else { LINGER };
            let client = self.client.clone();
            drop(self);
            if !reached_eof {
                Box::pin(linger(&client, Instant::now() + linger_timeout)).await;
            }
        }
    }

    fn hub(&self) -> &Hub {
        &self.writer.hub
    }

    /// Returns whether the client has closed its side, so that nothing more can come.
    async fn run(&mut self) -> bool {
        loop {
            if let Some(takeover) = self.protocol.take_over(&self.writer, &mut self.unread) {
                Box::pin(self.await_takeover(takeover)).await;
            }
            if self.protocol.is_finished() || !self.client.outbox.is_open() {
                break;
            }
            let wake_reason = if self.protocol.is_blocked() {
                let protocol = &self.protocol;
                Box::pin(wait_until(&self.client, || !protocol.is_blocked())).await;
                WakeReason::Resume
            } else if self.is_paused {
                Box::pin(rt::acquire_time_slice()).await;
                WakeReason::Resume
            } else {
                let before_deadline = poll_fn(|context| self.poll_ready(context)).await;
                if self.unread.len() >= READ_SIZE {
                    Box::pin(rt::acquire_time_slice()).await;
                }
                match before_deadline {
                    _ if self.protocol.has_work() => WakeReason::Resume,
                    true => WakeReason::Readable,
                    false => WakeReason::Deadline,
                }
            };
            if !self.client.outbox.is_open() {
                break;
            }
            let (status, congested, flush) = self.run_turn(wake_reason);
            flush.wait(&self.writer).await;
            if let ReadStatus::Closed(reason) = status {
                Box::pin(self.handle_read_closed(reason)).await;
                return reason == CLOSED_BY_CLIENT;
            }
            if congested {
                Box::pin(rt::sleep(PUBLISHER_PAUSE)).await;
            }
        }
        // If the writer found the connection broken, the hub does not know yet.
        Box::pin(self.disconnect("connection reset")).await;
        false
    }

    /// Waits for a protocol that has taken the connection over.
    async fn await_takeover(&mut self, takeover: BoxFuture<'static, TakeoverOutcome>) {
        self.detection_port = None;
        match takeover.await {
            TakeoverOutcome::Closed(reason) => self.disconnect(reason).await,
            TakeoverOutcome::Switched(protocol, unread) => {
                (self.protocol, self.is_paused, self.unread) = (protocol, !unread.is_empty(), unread);
            }
        }
    }

    /// True when there is data, an error or work, or the hub has closed the connection; false at the protocol's deadline.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let client = &self.client;
        client.waker.register(context.waker());
        if self.protocol.has_work()
            || !client.outbox.is_open()
            || client.stream().is_none_or(|stream| stream.poll_readable(context).is_ready())
        {
            return Poll::Ready(true);
        }
        self.alarm.poll(self.protocol.deadline(), context).map(|()| false)
    }

    /// Runs one batch of commands. Returns how it ended, whether the publisher must be slowed down, and the turn in
    /// which the subscribers are written to.
    fn run_turn(&mut self, wake_reason: WakeReason) -> (ReadStatus, bool, PendingFlush) {
        let mut turn = match wake_reason {
            // This is its turn for long work.
            WakeReason::Resume => TurnContext::new(Now::read()),
            _ => self.writer.begin_turn(),
        };
        turn.start_timing();
        let buffered = self.unread.capacity();
        let (mut bytes_read, mut status) = (0, ReadStatus::Open);
        let flush = self.with_turn(turn, |this, turn| {
            match wake_reason {
                WakeReason::Readable => status = this.read(turn, &mut bytes_read),
                WakeReason::Resume => status = this.resume(turn),
                WakeReason::Deadline => this.protocol.on_deadline(turn),
            }
            if buffered != this.unread.capacity() && buffered.max(this.unread.capacity()) > UNCHARGED_INPUT {
                this.charge_input(turn);
            }
            let is_deferred = std::mem::take(&mut this.is_deferred);
            this.is_paused = turn.should_yield() || is_deferred || this.protocol.is_blocked();
        });
        // Only clients that send much at once are slowed down: their messages fill the queues.
        let congested = flush.congested && (self.is_paused || bytes_read >= READ_SIZE / 2);
        (status, congested, flush)
    }

    fn with_turn(&mut self, turn: TurnContext, work: impl FnOnce(&mut Self, &mut TurnContext)) -> PendingFlush {
        self.writer.clone().run_turn(turn, |turn| work(self, turn)).1
    }

    /// Runs `work` in a new batch, and waits until its output is written.
    async fn write_with(&mut self, work: impl FnOnce(&mut Self, &mut TurnContext)) {
        self.with_turn(TurnContext::new(Now::read()), work).wait(&self.writer).await;
    }

    /// Charges the input buffer to the client's memory quota, and closes the connection if that is used up.
    fn charge_input(&mut self, turn: &mut TurnContext) {
        self.client.admission.lock().input = Lease::default();
        match lease_input(&self.client, self.unread.capacity()) {
            Ok(lease) => self.client.admission.lock().input = lease,
            Err(error) => {
                self.unread = Vec::new();
                self.hub().close(&self.client, CloseReason::Error(error), turn);
            }
        }
    }

    /// Runs commands that were read before, but had to wait for other clients' turns.
    fn resume(&mut self, turn: &mut TurnContext) -> ReadStatus {
        let received = ReceiveBuffer::new(std::mem::take(&mut self.unread));
        let consumed = self.handle(turn, Input::Owned(&received));
        self.store_unread(received.into_remainder(consumed));
        ReadStatus::Open
    }

    /// Reads once, and runs the commands in it.
    fn read(&mut self, turn: &mut TurnContext, bytes_read: &mut usize) -> ReadStatus {
        let carried_over = self.unread.len();
        let (result, unread) = if carried_over <= MAX_CARRY_OVER && !self.protocol.sends_large_frames() {
            let mut buffer = take_read_buffer();
            buffer.extend_from_slice(&self.unread);
            let result = self.try_read(&mut buffer);
            let consumed = self.run_commands(turn, Input::Borrowed(&buffer), buffer.len() - carried_over);
            let unread = buffer[consumed..].to_vec();
            return_read_buffer(buffer);
            (result, unread)
        } else {
            // A long unit is collected in place, so that it is not copied with each read.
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
        if !unread.is_empty() && self.protocol.needs_quick_ack() {
            self.client.stream().into_iter().for_each(Stream::quick_ack);
        }
        self.store_unread(unread);
        // Complete commands that wait for their turn are as long as a read. A command that is not complete grows.
        if !turn.should_yield() && !self.is_deferred && !memory::may_hold(self.unread.capacity()) {
            self.unread = Vec::new();
            self.hub().close(&self.client, CloseReason::Error(memory::exhausted_error()), turn);
        }
        *bytes_read = *result.as_ref().unwrap_or(&0);
        match result {
            Ok(0) => ReadStatus::Closed(CLOSED_BY_CLIENT),
            Err(error) => classify_read_error(&error, &self.client).map_or(ReadStatus::Open, ReadStatus::Closed),
            Ok(_) => ReadStatus::Open,
        }
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.client.stream().map_or(Ok(0), |stream| stream.try_read(buffer))
    }

    fn run_commands(&mut self, turn: &mut TurnContext, input: Input<'_>, bytes_read: usize) -> usize {
        if bytes_read == 0 {
            return 0;
        }
        self.hub().counters.bytes_in.add(bytes_read as u64);
        if turn.is_limited() && input.unread().len() > MAX_CARRY_OVER {
            // Short commands are still run at once.
            self.is_deferred = true;
            return 0;
        }
        self.handle(turn, input)
    }

    /// Passes the bytes to the protocol, after detecting which one it is.
    fn handle(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        // A line end alone shows nothing: people press Enter to see whether anybody is there.
        if let Some(port) = self.detection_port.take_if(|_| !input.unread().trim_ascii().is_empty()) {
            for detect in &port.detectors {
                match detect(&self.client, input.unread()) {
                    Detection::No => {}
                    Detection::Incomplete => {
                        self.detection_port = Some(port);
                        return 0;
                    }
                    Detection::Yes(protocol) => {
                        self.protocol = protocol;
                        break;
                    }
                }
            }
        }
        let consumed = self.protocol.on_data(turn, input);
        let Some(next) = self.protocol.successor() else { return consumed };
        self.protocol = next;
        match &input.unread()[consumed..] {
            [] => consumed,
            rest => consumed + self.protocol.on_data(turn, Input::Borrowed(rest)),
        }
    }

    /// Keeps the beginning of a unit. An oversized buffer is shrunk, because the rest may take long.
    fn store_unread(&mut self, mut unread: Vec<u8>) {
        if unread.len() <= unread.capacity() / 4 {
            unread.shrink_to_fit();
        }
        self.unread = unread;
    }

    /// The client has closed its side. It still gets the replies that it waits for.
    async fn handle_read_closed(&mut self, reason: &'static str) {
        if reason == CLOSED_BY_CLIENT {
            self.write_with(|this, turn| this.protocol.on_eof(&this.unread, turn)).await;
            let client = self.client.clone();
            let nothing_pending = || !client.is_waiting();
            let (eof_at, timeout) = (Instant::now(), self.protocol.half_close_timeout());
            while client.outbox.is_open() && !nothing_pending() && eof_at.elapsed() < timeout {
                let next_keepalive = Instant::now() + HALF_CLOSE_KEEPALIVE.min(timeout);
                if rt::timeout_at(next_keepalive, wait_until(&client, nothing_pending)).await.is_none() {
                    self.write_with(|this, turn| this.protocol.send_keepalive(turn)).await;
                }
            }
        }
        self.disconnect(reason).await;
    }

    async fn disconnect(&mut self, reason: &'static str) {
        // Many clients may leave at once, and each may leave much behind.
        if self.writer.is_overloaded() || self.client.subscription_count() > MAX_INLINE_UNSUBSCRIBES {
            rt::acquire_time_slice().await;
        }
        self.write_with(|this, turn| {
            // Its queue may have overflowed since this task last looked. Then that is why it leaves.
            if this.client.outbox.is_overflowed() {
                this.hub().close_overflowed(&this.client, turn);
            }
            this.is_disconnected = true;
            this.protocol.on_disconnect(reason, turn);
            this.hub().close(&this.client, CloseReason::ByClient(reason), turn);
        })
        .await;
    }
}

/// Charges a buffer of `bytes` to a client's memory quota, unless it is no larger than one read. Fails with `too-many` if the quota
/// is used up.
pub fn lease_input(client: &Client, bytes: usize) -> Result<Lease, ProtocolError> {
    if bytes <= UNCHARGED_INPUT {
        return Ok(Lease::default());
    }
    client.lease_memory(bytes)
}

/// Returns why a connection has ended, or `None` if the read can be retried. Audits a rejected client certificate.
pub fn classify_read_error(error: &io::Error, client: &Arc<Client>) -> Option<&'static str> {
    Some(match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::Interrupted => return None,
        ErrorKind::TimedOut => "connection timed out",
        ErrorKind::InvalidData => "TLS failed",
        ErrorKind::ConnectionRefused => {
            let rejection = ProtocolError::new(Code::NotAllowed, "the client certificate is not valid");
            audit::login_failed(client, "certificate", None, &rejection);
            "TLS failed"
        }
        ErrorKind::PermissionDenied => "not encrypted",
        _ => "connection reset",
    })
}

thread_local! {
    /// The buffer that the thread's connections share. Each uses it for one batch.
    static READ_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The thread's buffer, empty, with room for one read. Pass it to [`return_read_buffer`] afterwards.
pub fn take_read_buffer() -> Vec<u8> {
    let mut buffer = READ_BUFFER.take();
    buffer.clear();
    if buffer.capacity() == 0 {
        buffer.reserve_exact(MAX_CARRY_OVER + READ_SIZE);
    }
    buffer
}

/// Returns the buffer of [`take_read_buffer`].
pub fn return_read_buffer(buffer: Vec<u8>) {
    READ_BUFFER.set(buffer);
}

/// Waits until the client has its replies, or the hub has closed the connection.
pub async fn wait_until(client: &Client, condition: impl Fn() -> bool) {
    poll_fn(|context| {
        client.waker.register(context.waker());
        if condition() || !client.outbox.is_open() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Reads and ignores input until the client has closed too. Closing a socket with unread input would reset the
/// connection and destroy the last message.
async fn linger(client: &Client, deadline: Instant) {
    let Some(stream) = client.stream() else { return };
    while rt::timeout_at(deadline, poll_fn(|context| stream.poll_readable(context))).await.is_some() {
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
        let (task, client) = (future_size(ConnectionHandler::serve), size_of::<Client>());
        assert!(task <= 240 && client <= 472, "the task has {task} bytes, the client {client}");
    }
}
