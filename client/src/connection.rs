//! One connection to a hub: connects, reads lines and writes. The reader waits for no subscription, except
//! for those that may lose nothing; the writer sends everything that is queued with one write. [`crate::keeper`] runs it, and reconnects after it
//! ends.

use crate::addresses;
use crate::client::Shared;
use crate::error::Error;
use crate::http;
use crate::line::{self, Line, HelloOptions};
use crate::login::{Login, Identity};
use crate::options::Options;
use crate::outgoing::{Adoption, SendBuffer};
use crate::rt;
use crate::session::{Effects, Session};
use crate::tls::{self, Stream};
use crate::websocket::WebSocket;
use futures::{pin_mut, select_biased, AsyncReadExt, AsyncWriteExt, FutureExt};
use hubbub_shared::event::{Closing, Event, Incoming};
use hubbub_shared::reply::HelloReply;
use hubbub_shared::Code;
use hubbub_shared::ProtocolError;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The smallest read buffer. It is small for programs with thousands of idle clients, and grows as soon as a read
/// fills it: under load, 4 KiB reads cost 3.4 times as much as 64 KiB reads.
const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 64 << 10;
/// A longer line ends the connection. A guess: lists may be as long as the hub's queue to one client (8 MiB by
/// default).
const MAX_LINE: usize = 64 << 20;
/// How long to wait for the closing event after the hub refused `hello`. It is part of the same write.
const CLOSING_EVENT_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest allowed silence is divided into this many checks. A guess: enough that a lost packet or a long pause
/// does not end the connection.
pub(crate) const IDLE_CHECKS: u32 = 5;
/// The shortest interval of heartbeats.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a closed client waits for the hub to receive everything sent before. A guess.
const LINGER: Duration = Duration::from_secs(5);

/// A connection after `hello`.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The address, as it was given.
    pub(crate) addr: String,
    /// The socket's local and peer address.
    pub(crate) socket_addrs: Option<(SocketAddr, SocketAddr)>,
    /// The reply to `hello`.
    pub(crate) hello: HelloReply,
    stream: Stream,
    lines: LineBuffer,
    /// What the hub sent before that reply.
    early_events: Vec<Incoming>,
}

/// Why a connection ended, and what the hub said about reconnecting.
#[derive(Debug, Default)]
pub(crate) struct Disconnect {
    pub(crate) reason: String,
    /// The hub's reason, if it closed the connection because the client is not allowed any more.
    pub(crate) revocation: Option<ProtocolError>,
    pub(crate) retry_ms: u64,
    pub(crate) alternate_servers: Vec<String>,
}

impl From<String> for Disconnect {
    fn from(reason: String) -> Self {
        Disconnect { reason, ..Disconnect::default() }
    }
}

/// Why connecting failed, and which other servers the hub named.
#[derive(Debug)]
pub(crate) struct ConnectFailure {
    pub(crate) error: Error,
    pub(crate) retry_ms: u64,
    pub(crate) alternate_servers: Vec<String>,
}

impl From<Error> for ConnectFailure {
    fn from(error: Error) -> Self {
        ConnectFailure { error, retry_ms: 0, alternate_servers: Vec::new() }
    }
}

impl ConnectFailure {
    /// The hub refused. Its closing event, if any, may name other servers.
    fn rejected(error: ProtocolError, closing: Option<Closing>, options: &Options) -> Self {
        let (retry_ms, mut alternate_servers) = closing.map(|c| (c.retry_ms, c.alternate_servers)).unwrap_or_default();
        options.apply_transport(&mut alternate_servers);
        ConnectFailure { error: Error::Rejected(error), retry_ms, alternate_servers: addresses::usable(&alternate_servers) }
    }
}

/// Opens a stream of lines to a hub, over the transport that the address names.
async fn connect(addr: &str, options: &Options) -> Result<Stream, Error> {
    let socket = tls::connect_socket(addr, &options.servers, &options.tls).await?;
    if !addresses::is_http(addr) {
        return Ok(socket);
    }
    let unread = http::upgrade(&socket, addr).await?;
    Ok(Stream::WebSocket(Box::new(WebSocket::new(socket, unread))))
}

impl Connection {
    /// Connects and sends `hello`, both within the timeout. `follow` tells the hub whether it may send this client
    /// to another server.
    pub(crate) async fn establish(
        addr: &str,
        identity: Identity<'_>,
        options: &Options,
        follow_redirects: bool,
        timeout: Duration,
    ) -> Result<Self, ConnectFailure> {
        rt::timeout(timeout, connect_and_login(addr, identity, options, follow_redirects)).await.unwrap_or_else(|| {
            Err(Error::Timeout { operation: format!("connecting to {addr}"), after: timeout }.into())
        })
    }

    /// Reads and writes until the connection or the client ends.
    pub(crate) async fn run(mut self, shared: &Shared) -> Disconnect {
        let received = AtomicU64::new(0);
        let disconnect = {
            let reading = read_loop(&self.stream, &mut self.lines, self.early_events, shared, &received).fuse();
            let writing = write_loop(&self.stream, &shared.send_buffer).fuse();
            let idle_watchdog = detect_idle(shared, &received).fuse();
            let retrying = retry_loop(shared).fuse();
            let lingering = async {
                shared.send_buffer.closed().await;
                rt::sleep(LINGER).await;
                Disconnect::from("closed, though not everything could be sent".to_owned())
            }
            .fuse();
            pin_mut!(reading, writing, idle_watchdog, retrying, lingering);
            select_biased! {
                disconnect = retrying => disconnect,
                disconnect = reading => disconnect,
                disconnect = writing => disconnect,
                disconnect = idle_watchdog => disconnect,
                disconnect = lingering => disconnect,
            }
        };
        // Shut down before dropping the socket: with unread input, dropping it would reset the connection, and the
        // hub could lose data.
        self.stream.shutdown();
        if shared.send_buffer.is_closed() {
            let mut discard = vec![0; MIN_READ];
            let drained = async { while matches!((&self.stream).read(&mut discard).await, Ok(1..)) {} };
            rt::timeout(Duration::from_secs(1), drained).await;
        }
        disconnect
    }
}

async fn connect_and_login(addr: &str, identity: Identity<'_>, options: &Options, follow_redirects: bool) -> Result<Connection, ConnectFailure> {
    let stream = connect(addr, options).await?;
    let (mut lines, mut early_events) = (LineBuffer::default(), Vec::new());
    let mut hello = handshake(addr, &stream, &mut lines, &mut early_events, identity, options, follow_redirects).await?;

    let socket_addrs = stream.addrs();
    let source = options.fallback_token.as_ref().filter(|_| hello.restricted);
    if let Some(token) = source.zip(socket_addrs).and_then(|(source, (local, peer))| source.0(local, peer)) {
        let identity = Identity { login: Some(&Login::Token(token)), ..identity };
        match handshake(addr, &stream, &mut lines, &mut Vec::new(), identity, options, false).await {
            Err(ConnectFailure { error: Error::Rejected(error), .. }) if error.code == Code::NotAllowed => {}
            reply => hello = reply?,
        }
    }
    Ok(Connection { addr: addr.to_owned(), socket_addrs, hello, stream, lines, early_events })
}

/// Sends `hello` and reads its reply. Events that arrive first are added to `early`.
async fn handshake(
    addr: &str,
    mut stream: &Stream,
    lines: &mut LineBuffer,
    early_events: &mut Vec<Incoming>,
    identity: Identity<'_>,
    options: &Options,
    follow_redirects: bool,
) -> Result<HelloReply, ConnectFailure> {
    let connect_error = |source: io::Error| Error::Connect { addr: addr.to_owned(), source };
    let agent = options.agent.as_deref().unwrap_or(concat!("hubbub-client/", env!("CARGO_PKG_VERSION")));
    let hello_options = HelloOptions {
        echo: options.echo,
        direct: options.direct_messages,
        heartbeat: options.heartbeat,
        ordered: options.reconnect,
    };
    let hello = line::hello(identity, agent, hello_options, follow_redirects);
    stream.write_all(&hello).await.map_err(connect_error)?;
    stream.flush().await.map_err(connect_error)?;
    let mut rejection = None;
    loop {
        while let Some(range) = lines.next() {
            let line = lines.get(range);
            if is_ignorable(line) {
                rejection = rejection.or(ProtocolError::from_closing_line(line));
                continue;
            }
            if line.starts_with(b"HTTP/") {
                let scheme =
                    if matches!(stream, Stream::Tls(_)) { addresses::HTTPS } else { addresses::HTTP };
                let authority = addr.strip_prefix(addresses::TLS).unwrap_or(addr);
                let advice = format!("the server speaks HTTP, as a proxy does; use {scheme}{authority}");
                return Err(connect_error(io::Error::new(io::ErrorKind::InvalidData, advice)).into());
            }
            let incoming = Incoming::parse(line)
                .map_err(|error| Error::BadReply(format!("{addr} does not answer like a hub: {error}")))?;
            match incoming {
                Incoming::Reply { re, result: Ok(ok) } if re.as_ref().is_some_and(|re| re.get() == "0") => {
                    let mut hello: HelloReply = serde_json::from_str(ok.get())
                        .map_err(|error| Error::BadReply(format!("hello: {error}")))?;
                    hello.servers.truncate(addresses::MAX_ADDRESSES);
                    options.apply_transport(&mut hello.servers);
                    if matches!(stream, Stream::Tls(_)) {
                        options.tls.add_cluster_fingerprints(&hello.fingerprints);
                    }
                    return Ok(hello);
                }
                Incoming::Reply { re: _, result: Ok(_) } => {}
                Incoming::Reply { re: _, result: Err(error) } => {
                    let closing = match is_server_specific(&error) {
                        true => rt::timeout(CLOSING_EVENT_TIMEOUT, read_closing_event(stream, lines)).await.flatten(),
                        false => None,
                    };
                    return Err(ConnectFailure::rejected(error, closing, options));
                }
                Incoming::Event(Event::Closing(closing)) => {
                    return Err(ConnectFailure::rejected(closing.error.clone(), Some(closing), options));
                }
                other => early_events.push(other),
            }
        }
        if lines.read(stream).await.map_err(connect_error)? == 0 {
            if let Some(error) = rejection {
                return Err(ConnectFailure::rejected(error, None, options));
            }
            let message = "the connection was closed before the answer to hello";
            return Err(connect_error(io::Error::new(io::ErrorKind::UnexpectedEof, message)).into());
        }
    }
}

/// Whether another server of the same cluster may answer differently.
pub(crate) fn is_server_specific(error: &ProtocolError) -> bool {
    matches!(error.code, Code::TooMany | Code::Draining)
}

/// The closing event that follows a refused `hello`.
async fn read_closing_event(stream: &Stream, lines: &mut LineBuffer) -> Option<Closing> {
    loop {
        while let Some(range) = lines.next() {
            if let Ok(Incoming::Event(Event::Closing(closing))) = Incoming::parse(lines.get(range)) {
                return Some(closing);
            }
        }
        if !matches!(lines.read(stream).await, Ok(1..)) {
            return None;
        }
    }
}

/// Reads everything that the hub sends, until the end.
async fn read_loop(
    stream: &Stream,
    lines: &mut LineBuffer,
    mut incoming: Vec<Incoming>,
    shared: &Shared,
    received: &AtomicU64,
) -> Disconnect {
    loop {
        while let Some(range) = lines.next() {
            let line = lines.get(range);
            if is_ignorable(line) {
                continue;
            }
            match Incoming::parse(line) {
                Ok(item) => incoming.push(item),
                // If it was a message, the next one shows the gap.
                Err(error) => log::warn!("ignored a line of {} bytes from the hub: {error}", line.len()),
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
        // If the hub sends without a pause, the writer must still get its turn.
        rt::yield_now().await;
    }
}

/// Passes the events and replies of one read to the session, and carries out their effects.
fn dispatch(incoming: &mut Vec<Incoming>, shared: &Shared) -> Option<Disconnect> {
    if incoming.is_empty() {
        return None;
    }
    let (mut effects, mut needs_login) = (Effects::default(), false);
    // The reader of a stream that ends here may subscribe again at once, so the `unsubscribe` is queued under the same lock.
    shared.send_buffer.update(|bytes, unconfirmed| {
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
        bytes.append(&mut effects.lines);
        // Under this lock too: a ping that was answered after the refusal must not confirm the kept lines.
        if let Some(error) = &effects.unacked_storage_error {
            session.adopt(unconfirmed, error, Instant::now());
        }
        Adoption { adopts_all: effects.unacked_storage_error.is_some(), released_bytes: effects.released_bytes }
    });
    if effects.needs_retry {
        shared.send_buffer.retry_needed.notify(1);
    }
    if effects.restored {
        shared.send_buffer.open();
    }
    if let Some(count) = effects.checkpoint {
        shared.send_buffer.on_checkpoint(count);
    }
    if needs_login {
        return Some("the hub requires a login now".to_owned().into());
    }
    let closing = effects.closing?;
    let Closing { error: error, retry_ms, mut alternate_servers, .. } = closing;
    shared.options.apply_transport(&mut alternate_servers);
    let reason = format!("{}: {}", error.code, error.message);
    let revocation = Some(error).filter(|error| error.code == Code::NotAllowed);
    Some(Disconnect { reason, revocation, retry_ms, alternate_servers })
}

/// Whether a hub that was open has revoked a right, which reconnecting with the fallback token restores.
fn needs_fallback_login(incoming: &Incoming, session: &Session, options: &Options) -> bool {
    let (Some(source), Some((local, peer))) = (&options.fallback_token, session.socket_addrs) else {
        return false;
    };
    matches!(incoming, Incoming::Event(Event::Notice(notice)) if notice.code == "access")
        && options.reconnect
        && !session.hello().restricted
        && session.hello().account.is_none()
        && source.0(local, peer).is_some()
}

/// Waits while a subscription that may lose nothing has a full queue. The hub hears meanwhile that this client is alive.
async fn wait_for_consumers(shared: &Shared, received: &AtomicU64) {
    let full_queues = shared.session.lock().router.take_full_queues();
    for queue in full_queues {
        while rt::timeout(KEEPALIVE_INTERVAL, queue.wait_for_capacity()).await.is_none() {
            received.fetch_add(1, Ordering::Relaxed);
            shared.send_buffer.send_now(|lines| lines.push(b'\n'));
        }
    }
}

/// Resends the commands that the hub refuses with `storage`, with backoff. Never returns.
async fn retry_loop(shared: &Shared) -> Disconnect {
    loop {
        // The reader runs in the same task, so no refusal can arrive between the last round and this.
        shared.send_buffer.retry_needed.listen().await;
        for round in 0.. {
            rt::sleep(shared.options.backoff.delay(round, fastrand::f64())).await;
            let mut is_retrying = false;
            shared.send_buffer.update(|lines, unconfirmed| {
                let mut session = shared.session.lock();
                let released_bytes = session.expire(shared.options.command_timeout, Instant::now());
                is_retrying = session.retry(unconfirmed, lines);
                Adoption { adopts_all: false, released_bytes }
            });
            if !is_retrying {
                break;
            }
        }
    }
}

/// Writes what is queued, until the client is closed.
async fn write_loop(mut stream: &Stream, send_buffer: &SendBuffer) -> Disconnect {
    let mut buffer = Vec::new();
    while send_buffer.take(&mut buffer).await {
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

/// Returns when the hub has been silent for too long. It pings the hub in between, because a hub that receives data
/// from its client may send no heartbeats.
async fn detect_idle(shared: &Shared, received: &AtomicU64) -> Disconnect {
    let Some(timeout) = shared.options.effective_idle_timeout() else { return std::future::pending().await };
    let interval = timeout / IDLE_CHECKS;
    let mut detector = IdleDetector::default();
    while !detector.is_timed_out() {
        rt::sleep(interval).await;
        if detector.check(received.load(Ordering::Relaxed)) {
            let id = shared.session.lock().next_id();
            shared.send_buffer.send_now(|lines| lines.extend(Line::new("ping").finish(Some(id))));
        }
    }
    format!("no sign of life from the hub for {} s", (interval * detector.idle_checks).as_secs_f64()).into()
}

/// Measures the hub's silence in checks, not in seconds. If this process or its machine is suspended for an hour,
/// that counts as one check, and what the hub has sent meanwhile is still read.
#[derive(Debug, Default)]
struct IdleDetector {
    received: u64,
    idle_checks: u32,
}

impl IdleDetector {
    /// Takes the number of bytes received so far. Returns whether nothing is new.
    fn check(&mut self, received: u64) -> bool {
        self.idle_checks = if received == self.received { self.idle_checks + 1 } else { 0 };
        self.received = received;
        self.idle_checks > 0
    }

    /// One check less than there are: the silence may have started right after the previous one.
    fn is_timed_out(&self) -> bool {
        self.idle_checks + 1 >= IDLE_CHECKS
    }
}

/// Whether a line can be ignored: it is blank, or a text line sent before the hub knew the encoding.
fn is_ignorable(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start().first(), None | Some(b'*'))
}

/// The unread bytes of a connection, split into lines.
#[derive(Debug, Default)]
struct LineBuffer {
    buffer: Vec<u8>,
    /// The unread bytes.
    unread: Range<usize>,
    /// How many of them are known to contain no line end.
    scanned: usize,
    /// The size of the next read.
    read_size: usize,
}

impl LineBuffer {
    /// The next complete line, without its end.
    fn next(&mut self) -> Option<Range<usize>> {
        let from = self.unread.start + self.scanned;
        match memchr::memchr(b'\n', &self.buffer[from..self.unread.end]) {
            Some(length) => {
                let line = self.unread.start..from + length;
                self.unread.start = line.end + 1;
                self.scanned = 0;
                Some(line)
            }
            None => {
                self.scanned = self.unread.len();
                None
            }
        }
    }

    fn get(&self, line: Range<usize>) -> &[u8] {
        &self.buffer[line]
    }

    /// Reads once. Returns 0 at the end of the stream.
    async fn read(&mut self, mut stream: &Stream) -> io::Result<usize> {
        if self.unread.len() > MAX_LINE {
            return Err(io::Error::other(format!("the hub sent a line of more than {MAX_LINE} bytes")));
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds bytes as a read does, and takes the complete lines.
    fn feed(lines: &mut LineBuffer, bytes: &[u8]) -> Vec<String> {
        lines.reserve();
        lines.buffer[lines.unread.end..][..bytes.len()].copy_from_slice(bytes);
        lines.unread.end += bytes.len();
        let mut found = Vec::new();
        while let Some(range) = lines.next() {
            found.push(String::from_utf8_lossy(lines.get(range)).into_owned());
        }
        found
    }

    #[test]
    fn lines_are_reassembled_across_reads() {
        let mut lines = LineBuffer::default();
        assert!(feed(&mut lines, b"{\"a\"").is_empty());
        assert_eq!(feed(&mut lines, b":1}\r\n{}\n\n{"), ["{\"a\":1}\r", "{}", ""]);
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
        assert!(detector.is_timed_out() && pings == [true; 4], "{detector:?}");
    }

    #[test]
    fn blank_and_text_lines_are_ignored() {
        for line in ["", "\r", "* welcome to alpha", "*"] {
            assert!(is_ignorable(line.as_bytes()));
        }
        assert!(!is_ignorable(br#"{"event":"ping"}"#));
    }
}
