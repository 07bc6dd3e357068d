//! A single connection to a hub: the handshake, the read and write loops, and idle detection.
//!
//! The reader does not wait for slow subscribers. The exception is a *lossless* subscription (see
//! [`crate::Client::subscribe_since`]), which pauses the reader while its queue is full. The writer
//! sends all queued lines in one write.

pub(crate) mod backoff;
pub(crate) mod line;
pub(crate) mod login;
pub(crate) mod race;
pub(crate) mod send_buffer;
pub(crate) mod supervisor;

use crate::client::ClientShared;
use crate::connection::backoff::ConnectRound;
use crate::connection::line::CommandLine;
use crate::connection::login::{LoginIdentity, LoginSecret};
use crate::connection::send_buffer::{AdoptionChange, SendBuffer};
use crate::error::Error;
use crate::options::Options;
use crate::rt;
use crate::session::{ClientSession, SessionEffects};
use crate::transport::tls::HubStream;
use crate::transport::websocket::WebSocket;
use crate::transport::{addresses, dial, http};
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt, pin_mut, select_biased};
use hubbub_shared::protocol::event::{Closing, Incoming, ServerEvent};
use hubbub_shared::protocol::reply::HelloReply;
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Code, ProtocolError, clock};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How the client describes itself in `hello`, unless [`Options::agent`] is set.
const DEFAULT_AGENT: &str = concat!("hubbub-client/", env!("CARGO_PKG_VERSION"));
/// The initial read size in bytes. It is small, to save memory in programs with thousands of idle
/// clients. The size grows whenever a read fills the buffer, because under load, reading in 4 KiB
/// chunks costs 3.4 times as much as reading in 64 KiB chunks.
const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 64 << 10;
/// The maximum length of an incoming line in bytes. List replies can be as large as the hub's
/// buffer per client (8 MiB by default).
const MAX_LINE: usize = 64 << 20;
/// How long to wait for the closing event after a rejected `hello`. The hub sends both in the same
/// write.
const CLOSING_EVENT_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of times per idle timeout that the client checks whether data has arrived. There are
/// several checks so that one lost packet or one long pause does not end the connection.
pub(crate) const IDLE_CHECKS: u32 = 5;
/// The interval between keepalives while reading is paused. Equals the shortest possible heartbeat
/// interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a closed client keeps trying to send its buffered data.
const LINGER: Duration = Duration::from_secs(5);

/// A connection that has completed the `hello` handshake.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The address that was dialed.
    pub(crate) addr: String,
    /// The socket's local and peer addresses.
    pub(crate) socket_addrs: Option<(SocketAddr, SocketAddr)>,
    /// The reply to `hello`.
    pub(crate) hello: HelloReply,
    stream: HubStream,
    lines: LineBuffer,
    /// Events received before the reply to `hello`.
    early_events: Vec<Incoming>,
}

/// The reason a connection ended, and the delay and addresses that the hub suggested for
/// reconnecting.
#[derive(Debug, Default)]
pub(crate) struct Disconnect {
    pub(crate) reason: String,
    /// Set if the hub closed the connection because the client's access was revoked.
    pub(crate) revocation: Option<ProtocolError>,
    pub(crate) retry_ms: u64,
    pub(crate) alternate_servers: Vec<String>,
}

impl From<String> for Disconnect {
    fn from(reason: String) -> Self {
        Disconnect {
            reason,
            ..Disconnect::default()
        }
    }
}

/// A failed connection attempt, with any redirect from the hub.
#[derive(Debug)]
pub(crate) struct ConnectFailure {
    pub(crate) error: Error,
    pub(crate) retry_ms: u64,
    pub(crate) alternate_servers: Vec<String>,
}

impl From<Error> for ConnectFailure {
    fn from(error: Error) -> Self {
        ConnectFailure {
            error,
            retry_ms: 0,
            alternate_servers: Vec::new(),
        }
    }
}

impl ConnectFailure {
    /// Creates the failure for a rejected `hello`. The closing event, if any, may list alternate
    /// servers.
    fn rejected(error: ProtocolError, closing: Option<Closing>, options: &Options) -> Self {
        let (retry_ms, mut alternate_servers) = closing
            .map(|c| (c.retry_ms, c.alternate_servers))
            .unwrap_or_default();
        options.apply_transport(&mut alternate_servers);
        ConnectFailure {
            error: Error::Rejected(error),
            retry_ms,
            alternate_servers: addresses::usable(&alternate_servers),
        }
    }
}

/// Opens the transport selected by the address's scheme.
async fn connect(addr: &str, options: &Options) -> Result<HubStream, Error> {
    let socket = dial::connect(addr, &options.servers, &options.tls).await?;
    if !addresses::is_http(addr) {
        return Ok(socket);
    }
    let unread = http::upgrade(&socket, addr).await?;
    let websocket = WebSocket::new(socket, unread);
    Ok(HubStream::WebSocket(Box::new(websocket)))
}

/// The settings shared by the connection attempts of one round.
#[derive(Clone, Copy)]
struct Dialer<'a> {
    options: &'a Options,
    identity: LoginIdentity<'a>,
    round: ConnectRound,
}

impl Dialer<'_> {
    /// Connects and performs the handshake within the round's timeout. `follow_redirects` allows
    /// the server to redirect the client.
    async fn establish(
        self,
        addr: &str,
        follow_redirects: bool,
    ) -> Result<Connection, ConnectFailure> {
        let timeout = self.round.timeout;
        let result = rt::timeout(timeout, self.connect_and_login(addr, follow_redirects)).await;
        result
            .unwrap_or_else(|| Err(Error::timeout(format!("connecting to {addr}"), timeout).into()))
    }

    /// Connects and sends `hello`, then logs in with the fallback token if that is needed or
    /// preferred.
    async fn connect_and_login(
        self,
        addr: &str,
        follow_redirects: bool,
    ) -> Result<Connection, ConnectFailure> {
        let options = self.options;
        let stream = connect(addr, options).await?;
        let mut lines = LineBuffer::default();
        let request = hello(self.identity, options, follow_redirects);
        let (mut reply, early_events) =
            handshake(addr, &stream, &mut lines, &request, options).await?;
        let socket_addrs = stream.addrs();
        let is_anonymous = self.identity.login.is_none() && reply.account.is_none();
        if (reply.restricted || options.prefer_fallback_token && is_anonymous)
            && let Some(token) = options.fallback_token_for(socket_addrs, &reply.origin)
        {
            let identity = LoginIdentity {
                login: Some(&LoginSecret::Token(token)),
                ..self.identity
            };
            let request = hello(identity, options, /* follow_redirects */ false);
            match handshake(addr, &stream, &mut lines, &request, options).await {
                Ok((logged_in, _)) => reply = logged_in,
                // The token was rejected, so stay anonymous.
                Err(failure) if failure.error.code() == Some(Code::NotAllowed) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(Connection {
            addr: addr.to_owned(),
            socket_addrs,
            hello: reply,
            stream,
            lines,
            early_events,
        })
    }
}

impl Connection {
    /// Drives the connection until it fails or the client is closed.
    pub(crate) async fn run(mut self, shared: &ClientShared) -> Disconnect {
        let received = AtomicU64::new(0);
        let disconnect = {
            let reading = read_loop(
                &self.stream,
                &mut self.lines,
                self.early_events,
                shared,
                &received,
            )
            .fuse();
            let writing = write_loop(&self.stream, &shared.send_buffer).fuse();
            let idle_watchdog = detect_idle(shared, &received).fuse();
            let retrying = retry_loop(shared).fuse();
            let backfilling = backfill_loop(shared).fuse();
            let lingering = async {
                shared.send_buffer.closed().await;
                rt::sleep(LINGER).await;
                Disconnect::from("closed before all data could be sent".to_owned())
            }
            .fuse();
            pin_mut!(
                reading,
                writing,
                idle_watchdog,
                retrying,
                backfilling,
                lingering
            );
            select_biased! {
                disconnect = retrying => disconnect,
                disconnect = reading => disconnect,
                disconnect = backfilling => disconnect,
                disconnect = writing => disconnect,
                disconnect = idle_watchdog => disconnect,
                disconnect = lingering => disconnect,
            }
        };

        // Shut down and drain before dropping the socket: dropping it with unread input resets the
        // connection, and the hub could lose data.
        self.stream.shutdown();
        if shared.send_buffer.is_closed() {
            let mut discard = vec![0; MIN_READ];
            let drained =
                async { while matches!((&self.stream).read(&mut discard).await, Ok(1..)) {} };
            rt::timeout(Duration::from_secs(1), drained).await;
        }
        disconnect
    }
}

/// Sends the `hello` command `request`. Returns the reply, and the events that arrived before it.
async fn handshake(
    addr: &str,
    mut stream: &HubStream,
    lines: &mut LineBuffer,
    request: &[u8],
    options: &Options,
) -> Result<(HelloReply, Vec<Incoming>), ConnectFailure> {
    let connect_error = |source: io::Error| Error::connect(addr, source);
    stream.write_all(request).await.map_err(connect_error)?;
    stream.flush().await.map_err(connect_error)?;

    let mut early_events = Vec::new();
    let mut rejection = None;
    loop {
        while let Some(line) = lines.next() {
            if is_ignorable(line) {
                rejection = rejection.or(ProtocolError::from_closing_line(line));
                continue;
            }
            if line.starts_with(b"HTTP/") {
                let scheme = if matches!(stream, HubStream::Tls(_)) {
                    addresses::HTTPS
                } else {
                    addresses::HTTP
                };
                let authority = addr.strip_prefix(addresses::TLS).unwrap_or(addr);
                let advice = format!(
                    "the server responded with HTTP and may be a proxy; use {scheme}{authority}"
                );
                let error = io::Error::new(io::ErrorKind::InvalidData, advice);
                return Err(connect_error(error).into());
            }
            let incoming = Incoming::parse(line).map_err(|error| {
                Error::BadReply(format!("{addr} does not appear to be a hub: {error}"))
            })?;
            match incoming {
                // `hello` is always sent with command ID 0.
                Incoming::Reply { re, result: Ok(ok) }
                    if re.as_ref().is_some_and(|re| re.get() == "0") =>
                {
                    let mut hello: HelloReply = serde_json::from_str(ok.get())
                        .map_err(|error| Error::BadReply(format!("hello: {error}")))?;
                    hello.servers.truncate(addresses::MAX_ADDRESSES);
                    options.apply_transport(&mut hello.servers);
                    if stream.is_authenticated() {
                        options.tls.add_cluster_fingerprints(&hello.fingerprints);
                    }
                    return Ok((hello, early_events));
                }
                Incoming::Reply { result, .. } => {
                    let Err(error) = result else { continue };
                    let mut closing = None;
                    if is_server_specific(&error) {
                        let event = read_closing_event(stream, lines);
                        closing = rt::timeout(CLOSING_EVENT_TIMEOUT, event).await.flatten();
                    }
                    return Err(ConnectFailure::rejected(error, closing, options));
                }
                Incoming::Event(ServerEvent::Closing(closing)) => {
                    let error = closing.error.clone();
                    return Err(ConnectFailure::rejected(error, Some(closing), options));
                }
                other => early_events.push(other),
            }
        }
        if lines.read(stream).await.map_err(connect_error)? == 0 {
            if let Some(error) = rejection {
                return Err(ConnectFailure::rejected(error, None, options));
            }
            let message = "connection closed before the reply to hello";
            let error = io::Error::new(io::ErrorKind::UnexpectedEof, message);
            return Err(connect_error(error).into());
        }
    }
}

/// Returns `true` if another server of the cluster might accept a client that was rejected with
/// `error`.
pub(crate) fn is_server_specific(error: &ProtocolError) -> bool {
    matches!(error.code, Code::TooMany | Code::Draining)
}

/// Reads the closing event that follows a rejected `hello`.
async fn read_closing_event(stream: &HubStream, lines: &mut LineBuffer) -> Option<Closing> {
    loop {
        while let Some(line) = lines.next() {
            if let Ok(Incoming::Event(ServerEvent::Closing(closing))) = Incoming::parse(line) {
                return Some(closing);
            }
        }
        if !matches!(lines.read(stream).await, Ok(1..)) {
            return None;
        }
    }
}

/// Reads and dispatches incoming lines until the connection ends.
async fn read_loop(
    stream: &HubStream,
    lines: &mut LineBuffer,
    mut incoming: Vec<Incoming>,
    shared: &ClientShared,
    received: &AtomicU64,
) -> Disconnect {
    loop {
        while let Some(line) = lines.next() {
            if is_ignorable(line) {
                continue;
            }
            match Incoming::parse(line) {
                Ok(item) => incoming.push(item),
                // If this line was a message, the sequence number of the next message reveals the
                // loss.
                Err(error) => log::warn!(
                    "ignoring an invalid line of {} bytes from the hub: {error}",
                    line.len()
                ),
            }
        }
        if let Some(disconnect) = dispatch(&mut incoming, shared) {
            return disconnect;
        }
        wait_for_consumers(shared, received).await;
        match lines.read(stream).await {
            Ok(0) => return "the hub closed the connection".to_owned().into(),
            Ok(count) => drop(received.fetch_add(count as u64, Ordering::Relaxed)),
            Err(error) => return format!("the connection failed: {error}").into(),
        }
        // Do not starve the writer when data arrives continuously.
        rt::yield_now().await;
    }
}

/// Passes the events and replies of one read to the session and applies the resulting effects.
fn dispatch(incoming: &mut Vec<Incoming>, shared: &ClientShared) -> Option<Disconnect> {
    if incoming.is_empty() {
        return None;
    }

    let mut effects = SessionEffects::default();
    let mut needs_login = false;
    let mut needs_backfill = false;
    // Handling an item may end a subscription, whose consumer may resubscribe immediately. Hold the
    // send buffer's lock throughout, so that the `unsubscribe` is queued before the new
    // `subscribe`.
    shared.send_buffer.send_now_or_adopt(|bytes, unconfirmed| {
        let mut session = shared.session.lock();
        for item in incoming.drain(..) {
            if needs_fallback_login(&item, &session, &shared.options) {
                needs_login = true;
                break;
            }
            session.handle(item, &mut effects);
        }
        if effects.restored {
            session.on_reconnected();
        }
        needs_backfill = session.router.is_backfilling();
        bytes.append(&mut effects.lines);
        // An *unacked* publish (one sent without a command ID) has failed. The session therefore
        // adopts (takes over) all unconfirmed publishes in order to retry them. This must happen
        // under the same lock. Otherwise, the reply to a later ping could mark the rejected
        // publishes as confirmed.
        if let Some(error) = &effects.unacked_storage_error {
            session.adopt_unconfirmed(unconfirmed, error, clock::now());
        }
        AdoptionChange {
            adopts_all: effects.unacked_storage_error.is_some(),
            released_bytes: effects.released_bytes,
        }
    });

    if effects.needs_retry {
        shared.send_buffer.retry_needed.notify(1);
    }
    if needs_backfill {
        shared.backfill_needed.notify(1);
    }
    if effects.restored {
        shared.send_buffer.open();
    }
    if let Some(count) = effects.checkpoint {
        shared.send_buffer.on_checkpoint(count);
    }

    if needs_login {
        return Some("the hub now requires a login".to_owned().into());
    }
    let mut closing = effects.closing?;
    shared
        .options
        .apply_transport(&mut closing.alternate_servers);
    let error = closing.error;
    Some(Disconnect {
        reason: format!("{}: {}", error.code, error.message),
        revocation: (error.code == Code::NotAllowed).then_some(error),
        retry_ms: closing.retry_ms,
        alternate_servers: closing.alternate_servers,
    })
}

/// Returns `true` if the client should reconnect in order to log in with its fallback token.
///
/// This is the case if the hub enabled access control after the client connected anonymously. The
/// client detects this when an `access` notice revokes one of its permissions.
fn needs_fallback_login(incoming: &Incoming, session: &ClientSession, options: &Options) -> bool {
    let Incoming::Event(ServerEvent::Notice(notice)) = incoming else {
        return false;
    };
    notice.code == "access"
        && notice.group.is_none()
        && options.reconnect
        && !session.hello().restricted
        && session.hello().account.is_none()
        && options
            .fallback_token_for(session.socket_addrs, &session.hello().origin)
            .is_some()
}

/// Applies backpressure while a lossless subscription's queue is full, sending keepalives to the
/// hub in the meantime.
async fn wait_for_consumers(shared: &ClientShared, received: &AtomicU64) {
    let full_queues = shared.session.lock().router.take_full_queues();
    for queue in full_queues {
        while rt::timeout(KEEPALIVE_INTERVAL, queue.wait_for_capacity())
            .await
            .is_none()
        {
            // Count the pause as activity, so that the idle timeout does not fire.
            received.fetch_add(1, Ordering::Relaxed);
            shared.send_buffer.send_now(|lines| lines.push(b'\n'));
        }
    }
}

/// Resends commands that failed with a `storage` error, with backoff. Never returns.
async fn retry_loop(shared: &ClientShared) -> Disconnect {
    loop {
        // No notification can be missed between the last round and this call, because the reader
        // that sends them runs in the same task.
        shared.send_buffer.retry_needed.listen().await;
        for round in 0.. {
            // Limit the delay to one second, so that the client soon notices if the server starts
            // to turn senders away.
            let delay = shared.options.backoff.delay(round, fastrand::f64());
            rt::sleep(delay.min(Duration::from_secs(1))).await;
            let mut is_retrying = false;
            shared.send_buffer.send_now_or_adopt(|lines, unconfirmed| {
                let mut session = shared.session.lock();
                let released_bytes =
                    session.expire_adopted(shared.options.command_timeout, clock::now());
                is_retrying = session.write_retry_round(unconfirmed, lines);
                AdoptionChange {
                    adopts_all: false,
                    released_bytes,
                }
            });
            if !is_retrying {
                break;
            }
        }
    }
}

/// Requests the pages of the history that the subscriptions need, and runs their timers. Never
/// returns.
async fn backfill_loop(shared: &ClientShared) -> Disconnect {
    loop {
        let needed = shared.backfill_needed.listen();
        let now = clock::now();
        let mut deadline = None;
        shared.send_buffer.send_now(|lines| {
            deadline = shared.session.lock().poll_backfills(now, lines);
        });
        match deadline {
            Some(deadline) => drop(rt::timeout(deadline.duration_since(now), needed).await),
            None => needed.await,
        }
    }
}

/// Writes queued lines until the client is closed.
async fn write_loop(mut stream: &HubStream, send_buffer: &SendBuffer) -> Disconnect {
    let mut buffer = Vec::new();
    while send_buffer.take_queued(&mut buffer).await {
        let written = async {
            stream.write_all(&buffer).await?;
            stream.flush().await
        };
        if let Err(error) = written.await {
            return format!("the connection failed: {error}").into();
        }
    }
    "closed by this client".to_owned().into()
}

/// Returns when no data has arrived within the idle timeout.
///
/// Pings the hub while no data arrives. Waiting for heartbeats is not enough, because the hub may
/// omit them while it is receiving data from the client.
async fn detect_idle(shared: &ClientShared, received: &AtomicU64) -> Disconnect {
    let Some(timeout) = shared.options.effective_idle_timeout() else {
        return std::future::pending().await;
    };
    let interval = timeout / IDLE_CHECKS;
    let mut detector = IdleDetector::default();
    while !detector.is_timed_out() {
        rt::sleep(interval).await;
        if detector.check(received.load(Ordering::Relaxed)) {
            let id = shared.session.lock().next_id();
            let ping = CommandLine::new("ping").finish(Some(id));
            shared.send_buffer.send_now(|lines| lines.extend(ping));
        }
    }
    let seconds = (interval * detector.idle_checks).as_secs_f64();
    format!("no data from the hub for {seconds} s").into()
}

/// Counts consecutive checks during which no data arrived.
///
/// The detector counts checks instead of measuring time, so that it tolerates a suspended machine.
/// Even an hour of suspension counts as one check, which gives the client time to read the data
/// that arrived in the meantime.
#[derive(Debug, Default)]
struct IdleDetector {
    received: u64,
    idle_checks: u32,
}

impl IdleDetector {
    /// Records the total number of bytes received. Returns `true` if it is unchanged since the
    /// previous check.
    fn check(&mut self, received: u64) -> bool {
        self.idle_checks = if received == self.received {
            self.idle_checks + 1
        } else {
            0
        };
        self.received = received;
        self.idle_checks > 0
    }

    /// Returns `true` if the idle timeout has elapsed. This needs only `IDLE_CHECKS - 1` idle
    /// checks, because the connection may already have been idle for most of the preceding
    /// interval.
    fn is_timed_out(&self) -> bool {
        self.idle_checks + 1 >= IDLE_CHECKS
    }
}

/// Returns `true` for blank lines, and for text notices (`* …`) that the hub sent before it
/// detected that this client uses JSON.
fn is_ignorable(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start().first(), None | Some(b'*'))
}

/// A read buffer that splits its contents into lines.
#[derive(Debug, Default)]
struct LineBuffer {
    buffer: Vec<u8>,
    /// The range of `buffer` that has not been consumed.
    unread: Range<usize>,
    /// The number of unread bytes already searched for a newline.
    scanned: usize,
    /// The size of the next read.
    read_size: usize,
}

impl LineBuffer {
    /// Consumes the next complete line and returns it, excluding the newline.
    fn next(&mut self) -> Option<&[u8]> {
        let Range { start, end } = self.unread;
        let from = start + self.scanned;
        let Some(length) = memchr::memchr(b'\n', &self.buffer[from..end]) else {
            self.scanned = self.unread.len();
            return None;
        };
        self.unread.start = from + length + 1;
        self.scanned = 0;
        Some(&self.buffer[start..from + length])
    }

    /// Performs one read. Returns 0 at the end of the stream.
    async fn read(&mut self, mut stream: &HubStream) -> io::Result<usize> {
        if self.unread.len() > MAX_LINE {
            return Err(io::Error::other(format!(
                "the hub sent a line of more than {MAX_LINE} bytes"
            )));
        }
        self.reserve();
        let count = stream.read(&mut self.buffer[self.unread.end..]).await?;
        self.unread.end += count;
        if self.unread.end == self.buffer.len() {
            self.read_size = (self.read_size * 4).min(MAX_READ);
        }
        Ok(count)
    }

    /// Moves the unread bytes to the front, and resizes the buffer.
    fn reserve(&mut self) {
        self.read_size = self.read_size.max(MIN_READ);
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let required = self.unread.len() + self.read_size;
        if self.buffer.len() < required {
            // Double the buffer for a long line, so that it is not copied for every read.
            self.buffer.resize(required.max(self.unread.len() * 2), 0);
        } else if self.buffer.len() > 4 * MAX_READ && required <= 2 * MAX_READ {
            self.buffer.truncate(required);
            self.buffer.shrink_to_fit();
        }
    }
}

/// Encodes the `hello` command that opens a connection.
fn hello(identity: LoginIdentity<'_>, options: &Options, follow_redirects: bool) -> Vec<u8> {
    let agent = options.agent.as_deref().unwrap_or(DEFAULT_AGENT);
    let mut line = identity.add_to(CommandLine::new("hello").text("client", agent));
    for (name, value) in [("echo", options.echo), ("direct", options.direct_messages)] {
        if !value {
            line = line.flag(name, false);
        }
    }
    if let Some(zone) = options
        .zone
        .clone()
        .unwrap_or_else(ClientZone::system)
        .name()
    {
        line = line.text("tz", zone);
    }
    if let Some(seconds) = options.heartbeat {
        line = line.number("heartbeat", seconds);
    }
    // After one durable publish fails, the hub then rejects all later ones until the client
    // retries. This preserves their order.
    if options.reconnect {
        line = line.flag("ordered", true);
    }
    line.flag("follow", follow_redirects)
        .flag("ids", true)
        .finish(Some(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends bytes as a read would, and returns the complete lines.
    fn feed(lines: &mut LineBuffer, bytes: &[u8]) -> Vec<String> {
        lines.reserve();
        lines.buffer[lines.unread.end..][..bytes.len()].copy_from_slice(bytes);
        lines.unread.end += bytes.len();
        let mut found = Vec::new();
        while let Some(line) = lines.next() {
            found.push(String::from_utf8_lossy(line).into_owned());
        }
        found
    }

    #[test]
    fn lines_are_reassembled_across_reads() {
        let mut lines = LineBuffer::default();
        assert!(feed(&mut lines, b"{\"a\"").is_empty());
        assert_eq!(
            feed(&mut lines, b":1}\r\n{}\n\n{"),
            ["{\"a\":1}\r", "{}", ""]
        );
        assert_eq!(feed(&mut lines, b"}\n"), ["{}"]);
    }

    #[test]
    fn buffer_grows_for_long_line_and_shrinks_afterwards() {
        let mut lines = LineBuffer::default();
        for _ in 0..1000 {
            assert!(feed(&mut lines, &[b'x'; 4000]).is_empty());
        }
        assert_eq!(feed(&mut lines, b"\n")[0].len(), 4_000_000);
        lines.reserve();
        assert!(lines.buffer.capacity() <= 2 * MAX_READ);
    }

    #[test]
    fn any_received_byte_resets_idle_timeout() {
        let mut detector = IdleDetector::default();
        // A slow hub that sends a byte now and then.
        for received in [1, 1, 1, 1, 2, 2, 2, 2, 3] {
            detector.check(received);
            assert!(!detector.is_timed_out(), "{detector:?}");
        }
        let pings: Vec<bool> = (0..4).map(|_| detector.check(3)).collect();
        assert!(
            detector.is_timed_out() && pings == [true; 4],
            "{detector:?}"
        );
    }

    #[test]
    fn blank_and_text_lines_are_ignored() {
        for line in ["", "\r", "* welcome to alpha", "*"] {
            assert!(is_ignorable(line.as_bytes()));
        }
        assert!(!is_ignorable(br#"{"event":"ping"}"#));
    }
}
