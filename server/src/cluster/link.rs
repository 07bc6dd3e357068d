//! One TCP link to another server: dialing, accepting, the handshake, and the task that reads it.
//! [`super::shell`] starts it. Writing is in [`crate::net::writer`], as for clients.

use super::answers;
use super::frame::{self, Frame};
use super::handshake::{self, Accepting, Dialing, Met, Open, Ours, Seal};
use super::peer::Peer;
use super::settlement::Failure;
use super::shell::Shell;
use crate::net::stream::Tcp;
use crate::rt::{self, Socket};
use hubbub_hub::{Batch, Hub, Now, Remote, Stream};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use uuid::Uuid;

/// Timeout for the connection, and again for the handshake. A guess: several round trips on a bad line.
const CONNECT: Duration = Duration::from_secs(3);
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Buffer for one read. Reading the messages of many publishers at once means fewer writes to each
/// subscriber.
const READ: usize = 256 << 10;
/// Buffer size while a long frame arrives.
const LARGE_READ: usize = 1 << 20;
/// How long lists wait before they look again whether the link has room. A guess.
const CROWDED: Duration = Duration::from_millis(5);
/// Bytes of frames handled in one batch. A guess at a few milliseconds of work.
const HANDLED_AT_ONCE: usize = 4 << 20;

/// Connects to a server, performs the handshake, and reads until the link ends.
pub async fn dial(shell: Arc<Shell>, to: Uuid, addr: SocketAddr) {
    let failed = |failure| shell.dial_failed(to, failure);
    let socket = match rt::before(Instant::now() + CONNECT, rt::connect(addr)).await {
        Some(Ok(socket)) => socket,
        Some(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => {
            return failed(Failure::ConnectionRefused)
        }
        Some(Err(_)) | None => return failed(Failure::Unreachable),
    };
    let me = shell.me();
    let ours =
        Ours { keys: &shell.keys, me: &me, is_local: is_local(&socket), tls: shell.servers.fingerprint() };
    let greeted = async {
        let (dialing, hello) = Dialing::new(ours, to)?;
        write_all(&socket, &hello).await?;
        let mut received = Vec::new();
        let (met, proof) = dialing.finish(&read_message(&socket, &mut received).await?)?;
        write_all(&socket, &proof).await?;
        Ok((met, received))
    };
    match rt::before(Instant::now() + HANDSHAKE, greeted).await {
        Some(Ok((met, early))) => run(shell.clone(), socket, met, early, true).await,
        Some(Err(handshake::Failure::Refused(code, message))) => failed(Failure::TurnedAway(code, message)),
        Some(Err(failure)) => {
            log::debug!(addr:% = addr; "no link: {failure}");
            failed(Failure::Unreachable)
        }
        None => failed(Failure::Unreachable),
    }
}

/// Performs the handshake on an accepted connection. `None` if the other end is not a server of this cluster.
pub async fn accept(shell: &Arc<Shell>, socket: Socket, addr: SocketAddr) -> Option<(Met, Socket, Vec<u8>)> {
    let (me, is_local) = (shell.me(), is_local(&socket));
    if !is_local && !shell.keys.is_secret() {
        log::debug!(addr:% = addr; "refused a link from another machine: this server has no cluster secret");
        return None;
    }
    let ours = Ours { keys: &shell.keys, me: &me, is_local, tls: shell.servers.fingerprint() };
    let greeted = async {
        let mut received = Vec::new();
        let hello = read_message(&socket, &mut received).await?;
        let mut answer = Vec::new();
        let accepting = Accepting::new(ours, &hello, |member| shell.admit(member), &mut answer);
        write_all(&socket, &answer).await?;
        let met = accepting?.finish(&read_message(&socket, &mut received).await?)?;
        shell.wait_until_admitted(met.peer.id).await;
        Ok((met, received))
    };
    match rt::before(Instant::now() + HANDSHAKE, greeted).await? {
        Ok((met, early)) => Some((met, socket, early)),
        Err(handshake::Failure::Refused(_, message)) => {
            log::info!(addr:% = addr; "refused a server: {message}");
            None
        }
        Err(failure) => {
            log::debug!(addr:% = addr; "no link: {failure}");
            None
        }
    }
}

/// Whether both ends of the connection are on this machine.
fn is_local(socket: &Socket) -> bool {
    let both = (socket.get_ref().local_addr(), socket.get_ref().peer_addr());
    matches!(both, (Ok(here), Ok(there)) if here.ip().to_canonical().is_loopback() && there.ip().to_canonical().is_loopback())
}

/// The byte stream of a link: TCP, sealed if it leaves this machine.
struct LinkStream {
    tcp: Tcp,
    hub: Arc<Hub>,
    records: Option<(Mutex<Sealing>, Mutex<Opening>)>,
}

struct Sealing {
    seal: Seal,
    /// How many sealed bytes were sent so far.
    total: u64,
    /// Sealed bytes; those from `sent` on still have to be sent.
    out: Vec<u8>,
    sent: usize,
}

struct Opening {
    open: Open,
    /// Received bytes that are not opened yet. Between two reads, less than one record.
    received: Vec<u8>,
}

impl LinkStream {
    /// Sends sealed bytes.
    fn flush(&self, sealing: &mut Sealing) -> io::Result<()> {
        while sealing.sent < sealing.out.len() {
            let sent = self.tcp.try_write(&[IoSlice::new(&sealing.out[sealing.sent..])])?;
            self.hub.counters.link_bytes_out.add(sent as u64);
            sealing.sent += sent;
            sealing.total += sent as u64;
        }
        (sealing.sent, sealing.out) = (0, Vec::new());
        Ok(())
    }
}

impl Stream for LinkStream {
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let count = |read: usize| {
            self.hub.counters.bytes_in.add(read as u64);
            self.hub.counters.link_bytes_in.add(read as u64);
            read
        };
        let Some((_, opening)) = &self.records else { return self.tcp.try_read(buffer).map(count) };
        let Opening { open, received } = &mut *opening.lock();
        received.reserve(READ);
        if count(self.tcp.try_read(received)?) == 0 {
            return Ok(0);
        }
        let before = buffer.len();
        open.open(received, buffer).map_err(io::Error::other)?;
        match buffer.len() - before {
            // The record is incomplete.
            0 => Err(ErrorKind::WouldBlock.into()),
            read => Ok(read),
        }
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some((sealing, _)) = &self.records else {
            let sent = self.tcp.try_write(slices)?;
            self.hub.counters.link_bytes_out.add(sent as u64);
            return Ok(sent);
        };
        let sealing = &mut *sealing.lock();
        self.flush(sealing)?;
        let plain: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        sealing.seal.seal(&plain, &mut sealing.out);
        Ok(plain.iter().map(|slice| slice.len()).sum())
    }

    fn try_flush(&self) -> io::Result<()> {
        self.records.as_ref().map_or(Ok(()), |(sealing, _)| self.flush(&mut sealing.lock()))
    }

    fn sent(&self) -> u64 {
        self.records.as_ref().map_or(0, |(sealing, _)| sealing.lock().total)
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.tcp.poll_readable(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.tcp.poll_writable(context)
    }

    fn shutdown(&self, how: Shutdown) {
        self.tcp.shutdown(how);
    }
}

/// Runs a link from the handshake to its end.
pub async fn run(shell: Arc<Shell>, socket: Socket, met: Met, mut early: Vec<u8>, dialed_by_us: bool) {
    let Met { peer: member, tls, is_plain, seal, mut open } = met;
    let _ = socket.get_ref().set_nodelay(true);
    let mut bytes = Vec::new();
    let records = if is_plain {
        std::mem::swap(&mut bytes, &mut early);
        None
    } else {
        if let Err(e) = open.open(&mut early, &mut bytes) {
            return log::debug!(server = member.name.as_str(); "a link ended: {e}");
        }
        let sealing = Sealing { seal, total: 0, out: Vec::new(), sent: 0 };
        Some((Mutex::new(sealing), Mutex::new(Opening { open, received: early })))
    };
    let stream = LinkStream { tcp: Tcp::new(socket, None), hub: shell.hub.clone(), records };
    let number = shell.next_link();
    let mut peer = Peer::new(number, member, Some(Box::new(stream)));
    peer.tls = tls;
    let peer = Arc::new(peer);
    peer.heard_ms.store(shell.clock_ms(), Ordering::Relaxed);
    shell.handshaken(&peer, dialed_by_us).await;
    let mut reader = Reader { shell: shell.clone(), peer: peer.clone(), bytes };
    let why = reader.run().await;
    log::debug!(server = &*peer.name, link = number; "a link ended: {why}");
    peer.end();
    shell.link_lost(&peer).await;
}

struct Reader {
    shell: Arc<Shell>,
    peer: Arc<Peer>,
    /// Bytes read but not handled yet.
    bytes: Vec<u8>,
}

impl Reader {
    /// Reads until the link ends, and returns why.
    async fn run(&mut self) -> String {
        let peer = self.peer.clone();
        loop {
            if let Err(why) = self.handle().await {
                return why;
            }
            let Some(stream) = peer.stream() else { return "the stream is gone".into() };
            poll_fn(|context| {
                peer.task.register(context.waker());
                if peer.outbox.is_overflowed() {
                    return Poll::Ready(());
                }
                stream.poll_readable(context)
            })
            .await;
            if peer.outbox.is_overflowed() {
                log::warn!(server = &*peer.name; "the server reads too slowly; replacing the link");
                return "the other server reads too slowly".into();
            }
            self.bytes.reserve(if self.bytes.len() >= READ { LARGE_READ } else { READ });
            match stream.try_read(&mut self.bytes) {
                Ok(0) => return "closed by the other server".into(),
                Ok(_) => peer.heard_ms.store(self.shell.clock_ms(), Ordering::Relaxed),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(e) => return e.to_string(),
            }
        }
    }

    /// Handles the complete frames read so far.
    async fn handle(&mut self) -> Result<(), String> {
        let (hub, peers) = (&self.shell.hub, &self.shell.servers.peers);
        let mut used = 0;
        loop {
            let mut batch = Batch::new(Now::read());
            let (start, mut adopted) = (used, false);
            while used - start < HANDLED_AT_ONCE && !batch.is_long() && !adopted {
                let next = frame::read(&self.bytes[used..]).map_err(|e| e.to_string())?;
                let Some((frame, length)) = next else { break };
                used += length;
                match frame {
                    Frame::Adopt => adopted = true,
                    frame => peers.hear(hub, &self.peer, frame, &mut batch),
                }
            }
            let was_long = batch.is_long();
            self.shell.writer.finish(batch).await;
            if was_long {
                rt::yield_now().await;
            }
            if adopted {
                self.shell.adopted(&self.peer).await;
            }
            if used == start {
                break;
            }
        }
        go_on(&self.shell, &self.peer);
        self.bytes.drain(..used);
        if self.bytes.is_empty() && self.bytes.capacity() > LARGE_READ {
            self.bytes = Vec::new();
        }
        Ok(())
    }
}

/// Starts a task for what a server could not be told at once, unless there is one.
pub fn go_on(shell: &Arc<Shell>, peer: &Arc<Peer>) {
    let has_more = peer.snapshot.lock().is_some();
    let answers = &mut *peer.answers.lock();
    if (has_more || answers.is_waiting()) && !std::mem::replace(&mut answers.has_task, true) {
        rt::spawn(tell_the_rest(shell.clone(), peer.clone()));
    }
}

async fn tell_the_rest(shell: Arc<Shell>, peer: Arc<Peer>) {
    loop {
        let mut batch = Batch::new(Now::read());
        let has_more = shell.servers.peers.go_on(&shell.hub, &peer, &mut batch);
        shell.writer.finish(batch).await;
        if !has_more {
            // What came in the meantime has a task of its own.
            peer.answers.lock().has_task = false;
            return go_on(&shell, &peer);
        }
        if answers::is_full(&peer) {
            rt::sleep(CROWDED).await;
        }
        rt::turn_of_long_work().await;
    }
}

async fn write_all(socket: &Socket, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.get_ref().write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(n) => bytes = &bytes[n..],
            Err(e) if e.kind() == ErrorKind::WouldBlock => socket.writable().await?,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Reads one handshake message; the bytes after it stay in `received`.
async fn read_message(socket: &Socket, received: &mut Vec<u8>) -> Result<Vec<u8>, handshake::Failure> {
    let mut room = [0; 1024];
    loop {
        if let Some(message) = handshake::take_message(received)? {
            return Ok(message);
        }
        match socket.get_ref().read(&mut room) {
            Ok(0) => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
            Ok(n) => received.extend_from_slice(&room[..n]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => socket.readable().await?,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(e.into()),
        }
    }
}
