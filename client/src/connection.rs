//! One connection to a hub: connects, reads lines and writes. The reader waits for no subscription, except
//! for those that may lose nothing; the writer sends everything that is queued with one write. [`crate::keeper`] runs it, and reconnects after it
//! ends.

use crate::addresses;
use crate::client::Shared;
use crate::error::Error;
use crate::http;
use crate::line::{self, Line, Wants};
use crate::login::{Login, Who};
use crate::options::Options;
use crate::outgoing::{Adoption, Outgoing};
use crate::rt;
use crate::session::{Effects, Session};
use crate::tls::{self, Stream};
use crate::websocket::WebSocket;
use futures::{pin_mut, select_biased, AsyncReadExt, AsyncWriteExt, FutureExt};
use hubbub_shared::event::{Closing, Event, Incoming};
use hubbub_shared::reply::HelloReply;
use hubbub_shared::Code;
use hubbub_shared::Refusal;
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
const LAST_WORDS: Duration = Duration::from_millis(500);
/// The longest allowed silence is divided into this many checks. A guess: enough that a lost packet or a long pause
/// does not end the connection.
pub(crate) const LOOKS: u32 = 5;
/// The shortest interval of heartbeats.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);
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
    lines: Lines,
    /// What the hub sent before that reply.
    early: Vec<Incoming>,
}

/// Why a connection ended, and what the hub said about reconnecting.
#[derive(Debug, Default)]
pub(crate) struct End {
    pub(crate) why: String,
    /// The hub's reason, if it closed the connection because the client is not allowed any more.
    pub(crate) revocation: Option<Refusal>,
    pub(crate) retry_ms: u64,
    pub(crate) elsewhere: Vec<String>,
}

impl From<String> for End {
    fn from(why: String) -> Self {
        End { why, ..End::default() }
    }
}

/// Why connecting failed, and which other servers the hub named.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) why: Error,
    pub(crate) retry_ms: u64,
    pub(crate) elsewhere: Vec<String>,
}

impl From<Error> for Failed {
    fn from(why: Error) -> Self {
        Failed { why, retry_ms: 0, elsewhere: Vec::new() }
    }
}

impl Failed {
    /// The hub refused. Its closing event, if any, may name other servers.
    fn refused(refusal: Refusal, closing: Option<Closing>, options: &Options) -> Self {
        let (retry_ms, mut elsewhere) = closing.map(|c| (c.retry_ms, c.elsewhere)).unwrap_or_default();
        options.adapt(&mut elsewhere);
        Failed { why: Error::Refused(refusal), retry_ms, elsewhere: addresses::usable(&elsewhere) }
    }
}

/// Opens a stream of lines to a hub, over the transport that the address names.
async fn connect(addr: &str, options: &Options) -> Result<Stream, Error> {
    let socket = tls::connect_socket(addr, &options.servers, &options.trust).await?;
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
        who: Who<'_>,
        options: &Options,
        follow: bool,
        limit: Duration,
    ) -> Result<Self, Failed> {
        rt::within(limit, greet(addr, who, options, follow)).await.unwrap_or_else(|| {
            Err(Error::Timeout { what: format!("connecting to {addr}"), after: limit }.into())
        })
    }

    /// Reads and writes until the connection or the client ends.
    pub(crate) async fn run(mut self, shared: &Shared) -> End {
        let received = AtomicU64::new(0);
        let end = {
            let reading = read(&self.stream, &mut self.lines, self.early, shared, &received).fuse();
            let writing = write(&self.stream, &shared.out).fuse();
            let watching = watch(shared, &received).fuse();
            let retrying = retry(shared).fuse();
            let lingering = async {
                shared.out.closed().await;
                rt::sleep(LINGER).await;
                End::from("closed, though not everything could be sent".to_owned())
            }
            .fuse();
            pin_mut!(reading, writing, watching, retrying, lingering);
            select_biased! {
                end = retrying => end,
                end = reading => end,
                end = writing => end,
                end = watching => end,
                end = lingering => end,
            }
        };
        // Shut down before dropping the socket: with unread input, dropping it would reset the connection, and the
        // hub could lose data.
        self.stream.end();
        if shared.out.is_closed() {
            let mut rest = vec![0; MIN_READ];
            let drained = async { while matches!((&self.stream).read(&mut rest).await, Ok(1..)) {} };
            rt::within(Duration::from_secs(1), drained).await;
        }
        end
    }
}

async fn greet(addr: &str, who: Who<'_>, options: &Options, follow: bool) -> Result<Connection, Failed> {
    let stream = connect(addr, options).await?;
    let (mut lines, mut early) = (Lines::default(), Vec::new());
    let mut hello = handshake(addr, &stream, &mut lines, &mut early, who, options, follow).await?;

    let socket_addrs = stream.addrs();
    let source = options.fallback_token.as_ref().filter(|_| hello.restricted);
    if let Some(token) = source.zip(socket_addrs).and_then(|(source, (local, peer))| source.0(local, peer)) {
        let who = Who { login: Some(&Login::Token(token)), ..who };
        match handshake(addr, &stream, &mut lines, &mut Vec::new(), who, options, false).await {
            Err(Failed { why: Error::Refused(refusal), .. }) if refusal.code == Code::NotAllowed => {}
            reply => hello = reply?,
        }
    }
    Ok(Connection { addr: addr.to_owned(), socket_addrs, hello, stream, lines, early })
}

/// Sends `hello` and reads its reply. Events that arrive first are added to `early`.
async fn handshake(
    addr: &str,
    mut stream: &Stream,
    lines: &mut Lines,
    early: &mut Vec<Incoming>,
    who: Who<'_>,
    options: &Options,
    follow: bool,
) -> Result<HelloReply, Failed> {
    let failed = |source: io::Error| Error::Connect { addr: addr.to_owned(), source };
    let agent = options.agent.as_deref().unwrap_or(concat!("hubbub-client/", env!("CARGO_PKG_VERSION")));
    let wants = Wants {
        echo: options.echo,
        direct: options.direct,
        heartbeat: options.heartbeat,
        ordered: options.reconnect,
    };
    let hello = line::hello(who, agent, wants, follow);
    stream.write_all(&hello).await.map_err(failed)?;
    stream.flush().await.map_err(failed)?;
    let mut rejected = None;
    loop {
        while let Some(at) = lines.next() {
            let line = lines.get(at);
            if is_silent(line) {
                rejected = rejected.or(Refusal::of_closing_line(line));
                continue;
            }
            if line.starts_with(b"HTTP/") {
                let scheme =
                    if matches!(stream, Stream::Tls(_)) { addresses::HTTPS } else { addresses::HTTP };
                let authority = addr.strip_prefix(addresses::TLS).unwrap_or(addr);
                let advice = format!("the server speaks HTTP, as a proxy does; use {scheme}{authority}");
                return Err(failed(io::Error::new(io::ErrorKind::InvalidData, advice)).into());
            }
            let incoming = Incoming::parse(line)
                .map_err(|why| Error::BadReply(format!("{addr} does not answer like a hub: {why}")))?;
            match incoming {
                Incoming::Reply { re, result: Ok(ok) } if re.as_ref().is_some_and(|re| re.get() == "0") => {
                    let mut hello: HelloReply = serde_json::from_str(ok.get())
                        .map_err(|why| Error::BadReply(format!("hello: {why}")))?;
                    hello.servers.truncate(addresses::MAX_ADDRESSES);
                    options.adapt(&mut hello.servers);
                    if matches!(stream, Stream::Tls(_)) {
                        options.trust.learn(&hello.fingerprints);
                    }
                    return Ok(hello);
                }
                Incoming::Reply { re: _, result: Ok(_) } => {}
                Incoming::Reply { re: _, result: Err(refusal) } => {
                    let closing = match is_about_this_server(&refusal) {
                        true => rt::within(LAST_WORDS, last_words(stream, lines)).await.flatten(),
                        false => None,
                    };
                    return Err(Failed::refused(refusal, closing, options));
                }
                Incoming::Event(Event::Closing(closing)) => {
                    return Err(Failed::refused(closing.why.clone(), Some(closing), options));
                }
                other => early.push(other),
            }
        }
        if lines.read(stream).await.map_err(failed)? == 0 {
            if let Some(refusal) = rejected {
                return Err(Failed::refused(refusal, None, options));
            }
            let what = "the connection was closed before the answer to hello";
            return Err(failed(io::Error::new(io::ErrorKind::UnexpectedEof, what)).into());
        }
    }
}

/// Whether another server of the same cluster may answer differently.
pub(crate) fn is_about_this_server(refusal: &Refusal) -> bool {
    matches!(refusal.code, Code::TooMany | Code::Draining)
}

/// The closing event that follows a refused `hello`.
async fn last_words(stream: &Stream, lines: &mut Lines) -> Option<Closing> {
    loop {
        while let Some(at) = lines.next() {
            if let Ok(Incoming::Event(Event::Closing(closing))) = Incoming::parse(lines.get(at)) {
                return Some(closing);
            }
        }
        if !matches!(lines.read(stream).await, Ok(1..)) {
            return None;
        }
    }
}

/// Reads everything that the hub sends, until the end.
async fn read(
    stream: &Stream,
    lines: &mut Lines,
    mut incoming: Vec<Incoming>,
    shared: &Shared,
    received: &AtomicU64,
) -> End {
    loop {
        while let Some(at) = lines.next() {
            let line = lines.get(at);
            if is_silent(line) {
                continue;
            }
            match Incoming::parse(line) {
                Ok(one) => incoming.push(one),
                // If it was a message, the next one shows the gap.
                Err(why) => log::warn!("ignored a line of {} bytes from the hub: {why}", line.len()),
            }
        }
        if let Some(end) = take_in(&mut incoming, shared) {
            return end;
        }
        wait_for_readers(shared, received).await;
        match lines.read(stream).await {
            Ok(0) => return "the hub closed the connection".to_owned().into(),
            Ok(count) => drop(received.fetch_add(count as u64, Ordering::Relaxed)),
            Err(why) => return format!("the connection failed: {why}").into(),
        }
        // If the hub sends without a pause, the writer must still get its turn.
        rt::yield_now().await;
    }
}

/// Passes the events and replies of one read to the session, and carries out their effects.
fn take_in(incoming: &mut Vec<Incoming>, shared: &Shared) -> Option<End> {
    if incoming.is_empty() {
        return None;
    }
    let (mut effects, mut needs_login) = (Effects::default(), false);
    // The reader of a stream that ends here may subscribe again at once, so the `unsubscribe` is queued under the same lock.
    shared.out.update(|bytes, kept| {
        let mut session = shared.session.lock();
        for one in incoming.drain(..) {
            if needs_fallback_login(&one, &session, &shared.options) {
                needs_login = true;
                break;
            }
            session.handle(one, &mut effects);
        }
        if effects.restored {
            session.reconnected();
        }
        bytes.append(&mut effects.lines);
        // Under this lock too: a ping that was answered after the refusal must not confirm the kept lines.
        if let Some(refusal) = &effects.unidentified {
            session.adopt(kept, refusal, Instant::now());
        }
        Adoption { takes_kept: effects.unidentified.is_some(), released: effects.released }
    });
    if effects.retries {
        shared.out.refused.notify(1);
    }
    if effects.restored {
        shared.out.open();
    }
    if let Some(passed) = effects.passed {
        shared.out.passed(passed);
    }
    if needs_login {
        return Some("the hub requires a login now".to_owned().into());
    }
    let closing = effects.closing?;
    let Closing { why: refusal, retry_ms, mut elsewhere, .. } = closing;
    shared.options.adapt(&mut elsewhere);
    let why = format!("{}: {}", refusal.code, refusal.message);
    let revocation = Some(refusal).filter(|refusal| refusal.code == Code::NotAllowed);
    Some(End { why, revocation, retry_ms, elsewhere })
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
async fn wait_for_readers(shared: &Shared, received: &AtomicU64) {
    let full = shared.session.lock().routes.full();
    for queue in full {
        while rt::within(SIGN_OF_LIFE, queue.room()).await.is_none() {
            received.fetch_add(1, Ordering::Relaxed);
            shared.out.send_now(|lines| lines.push(b'\n'));
        }
    }
}

/// Resends the commands that the hub refuses with `storage`, with backoff. Never returns.
async fn retry(shared: &Shared) -> End {
    loop {
        // The reader runs in the same task, so no refusal can arrive between the last round and this.
        shared.out.refused.listen().await;
        for round in 0.. {
            rt::sleep(shared.options.backoff.delay(round, fastrand::f64())).await;
            let mut is_retrying = false;
            shared.out.update(|lines, kept| {
                let mut session = shared.session.lock();
                let released = session.expire(shared.options.command_timeout, Instant::now());
                is_retrying = session.retry(kept, lines);
                Adoption { takes_kept: false, released }
            });
            if !is_retrying {
                break;
            }
        }
    }
}

/// Writes what is queued, until the client is closed.
async fn write(mut stream: &Stream, out: &Outgoing) -> End {
    let mut buffer = Vec::new();
    while out.take(&mut buffer).await {
        let written = async {
            stream.write_all(&buffer).await?;
            stream.flush().await
        };
        if let Err(why) = written.await {
            return format!("the connection failed: {why}").into();
        }
    }
    "closed by this client".to_owned().into()
}

/// Returns when the hub has been silent for too long. It pings the hub in between, because a hub that receives data
/// from its client may send no heartbeats.
async fn watch(shared: &Shared, received: &AtomicU64) -> End {
    let Some(limit) = shared.options.longest_silence() else { return std::future::pending().await };
    let step = limit / LOOKS;
    let mut silence = Silence::default();
    while !silence.is_death() {
        rt::sleep(step).await;
        if silence.look(received.load(Ordering::Relaxed)) {
            let id = shared.session.lock().next_id();
            shared.out.send_now(|lines| lines.extend(Line::new("ping").finish(Some(id))));
        }
    }
    format!("no sign of life from the hub for {} s", (step * silence.looks).as_secs_f64()).into()
}

/// Measures the hub's silence in checks, not in seconds. If this process or its machine is suspended for an hour,
/// that counts as one check, and what the hub has sent meanwhile is still read.
#[derive(Debug, Default)]
struct Silence {
    received: u64,
    looks: u32,
}

impl Silence {
    /// Takes the number of bytes received so far. Returns whether nothing is new.
    fn look(&mut self, received: u64) -> bool {
        self.looks = if received == self.received { self.looks + 1 } else { 0 };
        self.received = received;
        self.looks > 0
    }

    /// One check less than there are: the silence may have started right after the previous one.
    fn is_death(&self) -> bool {
        self.looks + 1 >= LOOKS
    }
}

/// Whether a line can be ignored: it is blank, or a text line sent before the hub knew the encoding.
fn is_silent(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start().first(), None | Some(b'*'))
}

/// The unread bytes of a connection, split into lines.
#[derive(Debug, Default)]
struct Lines {
    buffer: Vec<u8>,
    /// The unread bytes.
    unread: Range<usize>,
    /// How many of them are known to contain no line end.
    scanned: usize,
    /// The size of the next read.
    room: usize,
}

impl Lines {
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
        self.make_room();
        let count = stream.read(&mut self.buffer[self.unread.end..]).await?;
        self.unread.end += count;
        if self.unread.end == self.buffer.len() {
            self.room = (self.room * 4).min(MAX_READ);
        }
        Ok(count)
    }

    /// Moves the unread bytes to the front, and resizes the buffer.
    fn make_room(&mut self) {
        self.room = self.room.max(MIN_READ);
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let wanted = self.unread.len() + self.room;
        if self.buffer.len() < wanted {
            // Double the buffer for a long line, so that it is not copied for every read.
            self.buffer.resize(wanted.max(self.unread.len() * 2), 0);
        } else if self.buffer.len() > 4 * MAX_READ && wanted <= 2 * MAX_READ {
            self.buffer.truncate(wanted);
            self.buffer.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds bytes as a read does, and takes the complete lines.
    fn feed(lines: &mut Lines, bytes: &[u8]) -> Vec<String> {
        lines.make_room();
        lines.buffer[lines.unread.end..][..bytes.len()].copy_from_slice(bytes);
        lines.unread.end += bytes.len();
        let mut found = Vec::new();
        while let Some(at) = lines.next() {
            found.push(String::from_utf8_lossy(lines.get(at)).into_owned());
        }
        found
    }

    #[test]
    fn lines_are_whole_however_they_arrive() {
        let mut lines = Lines::default();
        assert!(feed(&mut lines, b"{\"a\"").is_empty());
        assert_eq!(feed(&mut lines, b":1}\r\n{}\n\n{"), ["{\"a\":1}\r", "{}", ""]);
        assert_eq!(feed(&mut lines, b"}\n"), ["{}"]);
    }

    #[test]
    fn a_long_line_is_kept_and_its_memory_released() {
        let mut lines = Lines::default();
        for _ in 0..1000 {
            assert!(feed(&mut lines, &[b'x'; 4000]).is_empty());
        }
        assert_eq!(feed(&mut lines, b"\n")[0].len(), 4_000_000);
        lines.make_room();
        assert!(lines.buffer.capacity() <= 2 * MAX_READ);
    }

    #[test]
    fn only_complete_silence_ends_the_connection() {
        let mut silence = Silence::default();
        // A slow hub that sends a byte now and then.
        for received in [1, 1, 1, 1, 2, 2, 2, 2, 3] {
            silence.look(received);
            assert!(!silence.is_death(), "{silence:?}");
        }
        let asks: Vec<bool> = (0..4).map(|_| silence.look(3)).collect();
        assert!(silence.is_death() && asks == [true; 4], "{silence:?}");
    }

    #[test]
    fn text_for_people_is_ignored() {
        for silent in ["", "\r", "* welcome to alpha", "*"] {
            assert!(is_silent(silent.as_bytes()));
        }
        assert!(!is_silent(br#"{"event":"ping"}"#));
    }
}
