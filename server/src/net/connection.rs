//! The connection handler: one task per client. It reads from the client's stream, passes the bytes to its
//! [`Protocol`], and waits until the subscribers are written to. An idle connection costs a suspended read and no
//! buffer.

use super::listener::Port;
use super::writer::{Turn, Writer};
use crate::logging::audit;
use crate::rt;
use crate::supervisor;
use futures::future::BoxFuture;
use hubbub_hub::buffers::{Received, MAX_PINNED};
use hubbub_hub::quota::Lease;
use hubbub_hub::{memory, Batch, Client, Farewell, Hub, Now, Stream};
use hubbub_shared::refusal::{Code, Refusal};
use std::cell::RefCell;
use std::future::{poll_fn, Future};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Bytes per read. Measured: reads of 4 KiB cost 3.4 times as much on fan-out.
const READ: usize = 64 << 10;
/// Up to this many unread bytes are copied in front of the next read. A longer unit is collected in a buffer of its
/// own.
const HEAD: usize = 4 << 10;
/// An input buffer of up to this many bytes, one read, is not charged to a quota.
const UNCHARGED_INPUT: usize = HEAD + READ;
/// Bytes per read of a long unit.
const LARGE_READ: usize = 256 << 10;
/// From this length on, the connection's next read uses a buffer of its own. Shorter texts could not be kept by
/// reference anyway.
pub const LONG_UNIT: usize = (LARGE_READ + READ) / MAX_PINNED;

/// How long a publisher waits before its next read if a subscriber's queue is more than half full. It slows down
/// publishers that are faster than their subscribers, and costs little if a subscriber has stopped reading (64
/// reads until its queue is full). NATS stalls its publishers for as long.
pub const PUBLISHER_PAUSE: Duration = Duration::from_millis(10);
/// How long a connection is still read after the hub closed it, so that a reset does not destroy the last message.
/// A guess: some round trips on a bad line.
const LINGER: Duration = Duration::from_secs(2);
/// The same while the server stops.
const SHORT_LINGER: Duration = Duration::from_millis(500);
/// How often a client that has closed its side and waits for replies gets a keepalive. If the client is gone, that
/// breaks the connection and cancels its requests. A guess.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// A client with more subscriptions takes some time to remove. A guess at 30 µs.
const MANY: usize = 16;

/// The reason that is recorded when a client has ended its connection in good order.
pub const CLOSED_BY_CLIENT: &str = "closed by client";

/// The protocol of one client, without I/O: it gets bytes and the time, and leaves in the batch what must be
/// written.
pub trait Protocol: Send + Sync {
    /// Handles received bytes, and returns how many it used.
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize;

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
    ) -> Option<BoxFuture<'static, Served>> {
        None
    }

    /// When to call [`Protocol::on_deadline`] if no data arrives before.
    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// No data arrived before the deadline.
    fn on_deadline(&mut self, _batch: &mut Batch) {}

    /// The client closed its side, possibly in the middle of a unit.
    fn on_eof(&mut self, _unread: &[u8], _batch: &mut Batch) {}

    /// The connection is lost. The client is removed from the hub after this call.
    fn on_disconnect(&mut self, _reason: &'static str, _batch: &mut Batch) {}

    /// Whether to stop reading until a reply wakes the task.
    fn is_blocked(&self) -> bool {
        false
    }

    /// Whether there is work without new data, because a reply has arrived.
    fn has_work(&self) -> bool {
        false
    }

    /// Whether units are long enough that keeping parts by reference pays off.
    fn sends_long_units(&self) -> bool {
        false
    }

    /// Whether the client may wait for an acknowledgement in the middle of a unit. That happens if it writes a
    /// length and its body separately, because operating systems delay acknowledgements by 40 ms.
    fn wants_quick_ack(&self) -> bool {
        false
    }

    /// How long to wait for pending replies after the client closed its side. A client that is gone looks the same
    /// until something is sent to it.
    fn half_close_timeout(&self) -> Duration {
        Duration::MAX
    }

    /// Sends something to a client that has closed its side, to find out whether it is still there.
    fn send_keepalive(&mut self, _batch: &mut Batch) {}
}

/// The result of [`Protocol::take_over`].
pub enum Served {
    /// The connection has ended for this reason.
    Ended(&'static str),
    /// The connection continues with this protocol, and these bytes that were read for it.
    Switched(Box<dyn Protocol>, Vec<u8>),
}

/// The unread bytes of a connection.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    /// In the thread's shared buffer.
    Lent(&'a [u8]),
    /// In a buffer of its own, parts of which may be kept.
    Own(&'a Received),
}

impl<'a> Input<'a> {
    /// The bytes.
    pub fn unread(self) -> &'a [u8] {
        match self {
            Input::Lent(bytes) => bytes,
            Input::Own(received) => received.bytes(),
        }
    }

    /// The buffer, if parts of it may be kept.
    pub fn received(self) -> Option<&'a Received> {
        match self {
            Input::Lent(_) => None,
            Input::Own(received) => Some(received),
        }
    }
}

/// Whether the first bytes of a connection belong to a protocol.
pub enum Detected {
    /// They do not.
    No,
    /// More bytes are needed to decide.
    Incomplete,
    /// They do. This protocol gets all bytes from the first one on.
    Yes(Box<dyn Protocol>),
}

/// The result of a read.
enum Progress {
    Going,
    Ended(&'static str),
}

/// Why the connection's task continues.
enum Ready {
    ToRead,
    /// Commands that were read before are left.
    ToGoOn,
    OutOfTime,
}

struct Connection {
    writer: Arc<Writer>,
    client: Arc<Client>,
    protocol: Box<dyn Protocol>,
    /// The port that it came in on, until its protocol is detected.
    undetected: Option<Arc<Port>>,
    /// The beginning of an incomplete unit.
    unread: Vec<u8>,
    /// Whether `unread` may contain complete units.
    paused: bool,
    /// Whether the last read was left for later, because there is much to do.
    is_deferred: bool,
    /// Whether [`Protocol::on_disconnect`] was called.
    is_disconnected: bool,
    alarm: rt::Alarm,
}

/// Releases the client's slot, subscriptions and protocol state if the handler panics.
impl Drop for Connection {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        let mut batch = Batch::new(Now::read());
        self.hub().close(&self.client, internal_error(), &mut batch);
        if !self.is_disconnected {
            supervisor::isolate(|| self.protocol.on_disconnect("internal error", &mut batch));
        }
        let _ = self.writer.hand_over(batch);
    }
}

fn internal_error() -> Farewell {
    Farewell::Sent(Refusal::new(Code::Internal, "the connection handler failed; see the hub's log"))
}

/// Registers a client and serves it until its connection ends.
pub fn start(writer: &Arc<Writer>, port: &Arc<Port>, stream: Box<dyn Stream>, addr: SocketAddr) {
    let mut batch = Batch::new(Now::read());
    let client = writer.hub.open(addr, Some(stream), port.format, &mut batch);
    let Some(protocol) = supervisor::isolate(|| (port.start)(&client, &mut batch)) else {
        writer.hub.close(&client, internal_error(), &mut batch);
        let _ = writer.hand_over(batch);
        return;
    };
    let connection = Connection {
        writer: writer.clone(),
        protocol,
        client,
        undetected: Some(port.clone()),
        unread: Vec::new(),
        paused: false,
        is_deferred: false,
        is_disconnected: false,
        alarm: rt::Alarm::default(),
    };
    let turn = writer.hand_over(batch);
    rt::spawn(supervisor::isolate_task(connection.serve(turn)));
}

impl Connection {
    /// The task of one client. Every future awaited here adds to the size of an idle connection, so all but the
    /// plain wait for data are boxed.
    #[expect(clippy::manual_async_fn, reason = "an async fn stores its arguments twice")]
    fn serve(mut self, turn: Turn) -> impl Future<Output = ()> {
        async move {
            turn.written(&self.writer).await;
            let is_read_to_end = self.run().await;
            let linger_for = if self.hub().is_draining() { SHORT_LINGER } else { LINGER };
            let client = self.client.clone();
            drop(self);
            if !is_read_to_end {
                Box::pin(linger(&client, Instant::now() + linger_for)).await;
            }
        }
    }

    fn hub(&self) -> &Hub {
        &self.writer.hub
    }

    /// Returns whether the client has closed its side, so that nothing more can come.
    async fn run(&mut self) -> bool {
        loop {
            if let Some(serving) = self.protocol.take_over(&self.writer, &mut self.unread) {
                Box::pin(self.take_back(serving)).await;
            }
            if self.protocol.is_finished() || !self.client.outbox.is_open() {
                break;
            }
            let ready = if self.protocol.is_blocked() {
                let protocol = &self.protocol;
                Box::pin(answered(&self.client, || !protocol.is_blocked())).await;
                Ready::ToGoOn
            } else if self.paused {
                Box::pin(rt::turn_of_long_work()).await;
                Ready::ToGoOn
            } else {
                let in_time = poll_fn(|context| self.poll_ready(context)).await;
                if self.unread.len() >= READ {
                    Box::pin(rt::turn_of_long_work()).await;
                }
                match in_time {
                    _ if self.protocol.has_work() => Ready::ToGoOn,
                    true => Ready::ToRead,
                    false => Ready::OutOfTime,
                }
            };
            if !self.client.outbox.is_open() {
                break;
            }
            let (progress, pressed, turn) = self.batch(ready);
            turn.written(&self.writer).await;
            if let Progress::Ended(reason) = progress {
                Box::pin(self.ended(reason)).await;
                return reason == CLOSED_BY_CLIENT;
            }
            if pressed {
                Box::pin(rt::sleep(PUBLISHER_PAUSE)).await;
            }
        }
        // If the writer found the connection broken, the hub does not know yet.
        Box::pin(self.leave("connection reset")).await;
        false
    }

    /// Waits for a protocol that has taken the connection over.
    async fn take_back(&mut self, serving: BoxFuture<'static, Served>) {
        self.undetected = None;
        match serving.await {
            Served::Ended(reason) => self.leave(reason).await,
            Served::Switched(protocol, unread) => {
                (self.protocol, self.paused, self.unread) = (protocol, !unread.is_empty(), unread);
            }
        }
    }

    /// True when there is data, an error or work, or the hub has closed the connection; false at the protocol's deadline.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let client = &self.client;
        client.task.register(context.waker());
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
    fn batch(&mut self, ready: Ready) -> (Progress, bool, Turn) {
        let mut batch = match ready {
            // This is its turn for long work.
            Ready::ToGoOn => Batch::new(Now::read()),
            _ => self.writer.batch(),
        };
        batch.watch_clock();
        let buffered = self.unread.capacity();
        let (mut read_bytes, mut progress) = (0, Progress::Going);
        let turn = self.with_batch(batch, |this, batch| {
            match ready {
                Ready::ToRead => progress = this.read(batch, &mut read_bytes),
                Ready::ToGoOn => progress = this.go_on(batch),
                Ready::OutOfTime => this.protocol.on_deadline(batch),
            }
            if buffered != this.unread.capacity() && buffered.max(this.unread.capacity()) > UNCHARGED_INPUT {
                this.charge_input(batch);
            }
            let is_deferred = std::mem::take(&mut this.is_deferred);
            this.paused = batch.is_long() || is_deferred || this.protocol.is_blocked();
        });
        // Only clients that send much at once are slowed down: their messages fill the queues.
        let pressed = turn.pressed && (self.paused || read_bytes >= READ / 2);
        (progress, pressed, turn)
    }

    fn with_batch(&mut self, batch: Batch, work: impl FnOnce(&mut Self, &mut Batch)) -> Turn {
        self.writer.clone().run(batch, |batch| work(self, batch)).1
    }

    /// Runs `work` in a new batch, and waits until its output is written.
    async fn write_with(&mut self, work: impl FnOnce(&mut Self, &mut Batch)) {
        self.with_batch(Batch::new(Now::read()), work).written(&self.writer).await;
    }

    /// Charges the input buffer to the client's memory quota, and closes the connection if that is used up.
    fn charge_input(&mut self, batch: &mut Batch) {
        self.client.admission.lock().input = Lease::default();
        match lease_input(&self.client, self.unread.capacity()) {
            Ok(lease) => self.client.admission.lock().input = lease,
            Err(refusal) => {
                self.unread = Vec::new();
                self.hub().close(&self.client, Farewell::Sent(refusal), batch);
            }
        }
    }

    /// Runs commands that were read before, but had to wait for other clients' turns.
    fn go_on(&mut self, batch: &mut Batch) -> Progress {
        let received = Received::new(std::mem::take(&mut self.unread));
        let used = self.handle(batch, Input::Own(&received));
        self.keep_unread(received.into_rest(used));
        Progress::Going
    }

    /// Reads once, and runs the commands in it.
    fn read(&mut self, batch: &mut Batch, read_bytes: &mut usize) -> Progress {
        let had = self.unread.len();
        let (result, unread) = if had <= HEAD && !self.protocol.sends_long_units() {
            let mut buffer = lent_buffer();
            buffer.extend_from_slice(&self.unread);
            let result = self.try_read(&mut buffer);
            let used = self.run_commands(batch, Input::Lent(&buffer), buffer.len() - had);
            let unread = buffer[used..].to_vec();
            return_buffer(buffer);
            (result, unread)
        } else {
            // A long unit is collected in place, so that it is not copied with each read.
            let mut buffer = std::mem::take(&mut self.unread);
            if buffer.capacity() - had < READ {
                buffer.reserve(LARGE_READ);
            }
            let result = self.try_read(&mut buffer);
            let read = buffer.len() - had;
            let received = Received::new(buffer);
            let used = self.run_commands(batch, Input::Own(&received), read);
            (result, received.into_rest(used))
        };
        if !unread.is_empty() && self.protocol.wants_quick_ack() {
            self.client.stream().into_iter().for_each(Stream::acknowledge);
        }
        self.keep_unread(unread);
        // Complete commands that wait for their turn are as long as a read. A command that is not complete grows.
        if !batch.is_long() && !self.is_deferred && !memory::may_hold(self.unread.capacity()) {
            self.unread = Vec::new();
            self.hub().close(&self.client, Farewell::Sent(memory::refusal()), batch);
        }
        *read_bytes = *result.as_ref().unwrap_or(&0);
        match result {
            Ok(0) => Progress::Ended(CLOSED_BY_CLIENT),
            Err(error) => read_failure(&error, &self.client).map_or(Progress::Going, Progress::Ended),
            Ok(_) => Progress::Going,
        }
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.client.stream().map_or(Ok(0), |stream| stream.try_read(buffer))
    }

    fn run_commands(&mut self, batch: &mut Batch, input: Input<'_>, read: usize) -> usize {
        if read == 0 {
            return 0;
        }
        self.hub().counters.bytes_in.add(read as u64);
        if batch.is_limited() && input.unread().len() > HEAD {
            // Short commands are still run at once.
            self.is_deferred = true;
            return 0;
        }
        self.handle(batch, input)
    }

    /// Passes the bytes to the protocol, after detecting which one it is.
    fn handle(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        // A line end alone shows nothing: people press Enter to see whether anybody is there.
        if let Some(port) = self.undetected.take_if(|_| !input.unread().trim_ascii().is_empty()) {
            for detect in &port.detect {
                match detect(&self.client, input.unread()) {
                    Detected::No => {}
                    Detected::Incomplete => {
                        self.undetected = Some(port);
                        return 0;
                    }
                    Detected::Yes(protocol) => {
                        self.protocol = protocol;
                        break;
                    }
                }
            }
        }
        let used = self.protocol.on_data(batch, input);
        let Some(next) = self.protocol.successor() else { return used };
        self.protocol = next;
        match &input.unread()[used..] {
            [] => used,
            rest => used + self.protocol.on_data(batch, Input::Lent(rest)),
        }
    }

    /// Keeps the beginning of a unit. An oversized buffer is shrunk, because the rest may take long.
    fn keep_unread(&mut self, mut unread: Vec<u8>) {
        if unread.len() <= unread.capacity() / 4 {
            unread.shrink_to_fit();
        }
        self.unread = unread;
    }

    /// The client has closed its side. It still gets the replies that it waits for.
    async fn ended(&mut self, reason: &'static str) {
        if reason == CLOSED_BY_CLIENT {
            self.write_with(|this, batch| this.protocol.on_eof(&this.unread, batch)).await;
            let client = self.client.clone();
            let nothing_pending = || !client.is_waiting();
            let (ended, timeout) = (Instant::now(), self.protocol.half_close_timeout());
            while client.outbox.is_open() && !nothing_pending() && ended.elapsed() < timeout {
                let again = Instant::now() + KEEPALIVE.min(timeout);
                if rt::before(again, answered(&client, nothing_pending)).await.is_none() {
                    self.write_with(|this, batch| this.protocol.send_keepalive(batch)).await;
                }
            }
        }
        self.leave(reason).await;
    }

    async fn leave(&mut self, reason: &'static str) {
        // Many clients may leave at once, and each may leave much behind.
        if self.writer.is_crowded() || self.client.subscription_count() > MANY {
            rt::turn_of_long_work().await;
        }
        self.write_with(|this, batch| {
            // Its queue may have overflowed since this task last looked. Then that is why it leaves.
            if this.client.outbox.is_overflowed() {
                this.hub().close_overflowed(&this.client, batch);
            }
            this.is_disconnected = true;
            this.protocol.on_disconnect(reason, batch);
            this.hub().close(&this.client, Farewell::Left(reason), batch);
        })
        .await;
    }
}

/// Charges a buffer of `bytes` to a client's memory quota, unless it is no larger than one read. Fails with `too-many` if the quota
/// is used up.
pub fn lease_input(client: &Client, bytes: usize) -> Result<Lease, Refusal> {
    if bytes <= UNCHARGED_INPUT {
        return Ok(Lease::default());
    }
    client.lease_memory(bytes)
}

/// Returns why a connection has ended, or `None` if the read can be retried. Audits a rejected client certificate.
pub fn read_failure(error: &io::Error, client: &Arc<Client>) -> Option<&'static str> {
    Some(match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::Interrupted => return None,
        ErrorKind::TimedOut => "connection timed out",
        ErrorKind::InvalidData => "TLS failed",
        ErrorKind::ConnectionRefused => {
            let refusal = Refusal::new(Code::NotAllowed, "the client certificate is not valid");
            audit::login_failed(client, "certificate", None, &refusal);
            "TLS failed"
        }
        ErrorKind::PermissionDenied => "not encrypted",
        _ => "connection reset",
    })
}

thread_local! {
    /// The buffer that the thread's connections share. Each uses it for one batch.
    static LENT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The thread's buffer, empty, with room for one read. Pass it to [`return_buffer`] afterwards.
pub fn lent_buffer() -> Vec<u8> {
    let mut buffer = LENT.take();
    buffer.clear();
    if buffer.capacity() == 0 {
        buffer.reserve_exact(HEAD + READ);
    }
    buffer
}

/// Returns the buffer of [`lent_buffer`].
pub fn return_buffer(buffer: Vec<u8>) {
    LENT.set(buffer);
}

/// Waits until the client has its replies, or the hub has closed the connection.
pub async fn answered(client: &Client, is_there: impl Fn() -> bool) {
    poll_fn(|context| {
        client.task.register(context.waker());
        if is_there() || !client.outbox.is_open() {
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
    while rt::before(deadline, poll_fn(|context| stream.poll_readable(context))).await.is_some() {
        let mut buffer = lent_buffer();
        let read = stream.try_read(&mut buffer);
        return_buffer(buffer);
        match read {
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
    fn an_idle_connection_is_a_small_task() {
        fn future_size<F: std::future::Future, A, B>(_: fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let (task, client) = (future_size(Connection::serve), size_of::<Client>());
        assert!(task <= 240 && client <= 472, "the task has {task} bytes, the client {client}");
    }
}
