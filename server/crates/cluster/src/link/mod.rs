//! TCP links between servers: dialing, accepting and the per-link read task.
//!
//! Writes go through [`hubbub_net::writer`], as they do for clients.

pub mod arbiter;
pub mod frame;
pub mod handshake;

use self::arbiter::DialError;
use self::frame::Frame;
use self::handshake::{
    Decryptor, Encryptor, HandshakeConfig, HandshakeError, Initiator, LinkSession, Responder,
};
use super::driver::NodeDriver;
use super::peers::CONGESTION_BACKOFF;
use super::peers::peer::Peer;
use crate::Member;
use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_broker::{Broker, Remote, Stream};
use hubbub_net::rt::{self, Socket};
use hubbub_net::supervisor::isolate_task;
use hubbub_net::tcp::Tcp;
use hubbub_shared::RunId;
use hubbub_shared::clock;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

/// Allows for several round trips on a slow network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The buffer space for one read. A large read picks up messages from many publishers, which can
/// then be sent to each subscriber in fewer writes.
const READ_SIZE: usize = 256 << 10;
/// The buffer space for one read while a large frame is arriving.
const LARGE_READ_SIZE: usize = 1 << 20;
/// The maximum number of frame bytes processed in one turn. This is a few milliseconds of work.
const MAX_BYTES_PER_TURN: usize = 4 << 20;

/// Connects to the server at `addr`, performs the handshake and runs the link until it closes. `to`
/// is the run ID that the server is expected to have; a restarted server has a different one.
pub async fn dial(driver: Arc<NodeDriver>, to: RunId, addr: SocketAddr) {
    match connect(&driver, to, addr).await {
        Ok(link) => run(driver, link, /* outbound */ true).await,
        Err(error) => driver.on_dial_failed(to, error),
    }
}

/// Performs the handshake on an inbound connection, and runs the link until it closes. The handshake
/// is abandoned when `aborted` resolves.
pub async fn accept(
    driver: Arc<NodeDriver>,
    socket: Socket,
    addr: SocketAddr,
    aborted: oneshot::Receiver<()>,
) {
    let link = match select(aborted, isolate_task(respond(&driver, socket, addr))).await {
        Either::Left(_) => None,
        Either::Right((link, _)) => link,
    };
    if let Some(link) = link {
        run(driver, link, /* outbound */ false).await;
    }
}

/// A connection whose handshake has completed.
struct Established {
    socket: Socket,
    session: LinkSession,
    /// The bytes that were read past the end of the handshake.
    early_data: Vec<u8>,
}

/// Connects to `addr`, and performs the handshake as the initiator.
async fn connect(
    driver: &NodeDriver,
    to: RunId,
    addr: SocketAddr,
) -> Result<Established, DialError> {
    let socket = match rt::timeout_at(clock::now() + CONNECT_TIMEOUT, rt::connect(addr)).await {
        Some(Ok(socket)) => socket,
        Some(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => {
            return Err(DialError::ConnectionRefused);
        }
        Some(Err(_)) | None => return Err(DialError::Unreachable),
    };

    let me = driver.me();
    let config = handshake_config(driver, &me, &socket);
    let exchange = async {
        let (initiator, hello) = Initiator::new(config, to)?;
        (&socket).write_all(&hello).await?;
        let mut early_data = Vec::new();
        let (session, proof) = initiator.finish(&read_message(&socket, &mut early_data).await?)?;
        (&socket).write_all(&proof).await?;
        Ok(Established {
            socket,
            session,
            early_data,
        })
    };

    match rt::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, exchange).await {
        Some(Ok(link)) => Ok(link),
        Some(Err(HandshakeError::Rejected(code, text))) => Err(DialError::Rejected(code, text)),
        Some(Err(error)) => {
            log::debug!(addr:% = addr; "handshake failed: {error}");
            Err(DialError::Unreachable)
        }
        None => Err(DialError::Unreachable),
    }
}

/// Performs the handshake as the responder. Returns `None` if it fails.
async fn respond(
    driver: &Arc<NodeDriver>,
    socket: Socket,
    addr: SocketAddr,
) -> Option<Established> {
    let me = driver.me();
    let config = handshake_config(driver, &me, &socket);
    if !config.is_local && !driver.keys.has_secret() {
        log::debug!(
            addr:% = addr;
            "rejected a link from another host: this server has no cluster secret"
        );
        return None;
    }

    let exchange = async {
        let mut early_data = Vec::new();
        let hello = read_message(&socket, &mut early_data).await?;
        let mut response = Vec::new();
        let responder =
            Responder::new(config, &hello, |member| driver.admit(member), &mut response);
        (&socket).write_all(&response).await?;
        let session = responder?.finish(&read_message(&socket, &mut early_data).await?)?;
        driver.wait_until_registered(session.peer.id).await;
        Ok(Established {
            socket,
            session,
            early_data,
        })
    };

    match rt::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, exchange).await? {
        Ok(link) => return Some(link),
        Err(HandshakeError::Rejected(_, text)) => {
            log::info!(addr:% = addr; "rejected a peer: {text}")
        }
        Err(error) => log::debug!(addr:% = addr; "handshake failed: {error}"),
    }
    None
}

fn handshake_config<'a>(
    driver: &'a NodeDriver,
    me: &'a Member,
    socket: &Socket,
) -> HandshakeConfig<'a> {
    HandshakeConfig {
        keys: &driver.keys,
        me,
        is_local: is_local(socket),
        tls: driver.view.fingerprint(),
    }
}

/// Returns `true` if both ends of the connection have loopback addresses.
fn is_local(socket: &Socket) -> bool {
    let is_loopback = |addr: io::Result<SocketAddr>| {
        addr.is_ok_and(|addr| addr.ip().to_canonical().is_loopback())
    };
    is_loopback(socket.get_ref().local_addr()) && is_loopback(socket.get_ref().peer_addr())
}

/// The byte stream of a link, encrypted unless both ends are on the same host.
struct LinkStream {
    tcp: Tcp,
    broker: Arc<Broker>,
    encryption: Option<(Mutex<WriteState>, Mutex<LinkReadState>)>,
}

struct WriteState {
    encryptor: Encryptor,
    /// The total number of ciphertext bytes sent.
    total_sent: u64,
    /// Buffered ciphertext, of which the first `sent` bytes have been written.
    out: Vec<u8>,
    sent: usize,
}

struct LinkReadState {
    decryptor: Decryptor,
    /// Ciphertext that has not been decrypted yet. After each read, at most one incomplete record
    /// remains.
    received: Vec<u8>,
}

impl LinkStream {
    /// Writes the buffered ciphertext to the socket.
    fn flush(&self, write_state: &mut WriteState) -> io::Result<()> {
        while write_state.sent < write_state.out.len() {
            let sent = self
                .tcp
                .try_write(&[IoSlice::new(&write_state.out[write_state.sent..])])?;
            self.broker.counters.link_bytes_out.add(sent as u64);
            write_state.sent += sent;
            write_state.total_sent += sent as u64;
        }
        (write_state.sent, write_state.out) = (0, Vec::new());
        Ok(())
    }
}

impl Stream for LinkStream {
    fn try_read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let count_bytes = |read: usize| {
            self.broker.counters.bytes_in.add(read as u64);
            self.broker.counters.link_bytes_in.add(read as u64);
            read
        };
        let Some((_, read_state)) = &self.encryption else {
            return self.tcp.try_read(buffer).map(count_bytes);
        };
        let LinkReadState {
            decryptor,
            received,
        } = &mut *read_state.lock();
        received.reserve(READ_SIZE);
        if count_bytes(self.tcp.try_read(received)?) == 0 {
            return Ok(0);
        }
        let old_len = buffer.len();
        decryptor
            .decrypt(received, buffer)
            .map_err(io::Error::other)?;
        match buffer.len() - old_len {
            // The record is incomplete.
            0 => Err(ErrorKind::WouldBlock.into()),
            read => Ok(read),
        }
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some((write_state, _)) = &self.encryption else {
            let sent = self.tcp.try_write(slices)?;
            self.broker.counters.link_bytes_out.add(sent as u64);
            return Ok(sent);
        };
        let write_state = &mut *write_state.lock();
        self.flush(write_state)?;
        let plaintext: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        write_state
            .encryptor
            .encrypt(&plaintext, &mut write_state.out);
        Ok(plaintext.iter().map(|slice| slice.len()).sum())
    }

    fn try_flush(&self) -> io::Result<()> {
        self.encryption.as_ref().map_or(Ok(()), |(write_state, _)| {
            self.flush(&mut write_state.lock())
        })
    }

    fn bytes_sent(&self) -> u64 {
        self.encryption
            .as_ref()
            .map_or(0, |(write_state, _)| write_state.lock().total_sent)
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

/// Runs an established link until it closes.
async fn run(driver: Arc<NodeDriver>, link: Established, outbound: bool) {
    let mut session = link.session;
    let mut bytes = link.early_data;
    let _ = link.socket.get_ref().set_nodelay(true);
    let mut stream = LinkStream {
        tcp: Tcp::new(link.socket, None),
        broker: driver.broker.clone(),
        encryption: None,
    };
    if !session.is_plaintext {
        let mut received = std::mem::take(&mut bytes);
        if let Err(e) = session.decryptor.decrypt(&mut received, &mut bytes) {
            return log::debug!(server = session.peer.name.as_str(); "link closed: {e}");
        }
        let write_state = WriteState {
            encryptor: session.encryptor,
            total_sent: 0,
            out: Vec::new(),
            sent: 0,
        };
        let read_state = LinkReadState {
            decryptor: session.decryptor,
            received,
        };
        stream.encryption = Some((Mutex::new(write_state), Mutex::new(read_state)));
    }

    let link_id = driver.next_link_id();
    let mut peer = Peer::new(link_id, session.peer, Some(Box::new(stream)));
    peer.tls = session.tls;
    peer.last_received_ms = driver.clock_ms().into();
    let peer = Arc::new(peer);
    driver.on_handshake(&peer, outbound).await;

    let reason = read_frames(&driver, &peer, bytes).await;
    log::debug!(server = &*peer.name, link = link_id; "link closed: {reason}");
    peer.close();
    driver.on_link_lost(&peer).await;
}

/// Reads and processes frames until the link closes, and returns the reason. `bytes` holds what has
/// been received but not processed yet.
async fn read_frames(driver: &Arc<NodeDriver>, peer: &Arc<Peer>, mut bytes: Vec<u8>) -> String {
    loop {
        if let Err(reason) = process_frames(driver, peer, &mut bytes).await {
            return reason;
        }

        let Some(stream) = peer.stream() else {
            return "link has no stream".into();
        };
        poll_fn(|context| {
            peer.reader_waker.register(context.waker());
            if peer.outbox.is_overflowed() {
                return Poll::Ready(());
            }
            stream.poll_readable(context)
        })
        .await;
        if peer.outbox.is_overflowed() {
            log::warn!(server = &*peer.name; "peer reads too slowly; replacing the link");
            return "peer reads too slowly".into();
        }

        bytes.reserve(if bytes.len() >= READ_SIZE {
            LARGE_READ_SIZE
        } else {
            READ_SIZE
        });
        match stream.try_read(&mut bytes) {
            Ok(0) => return "closed by peer".into(),
            Ok(_) => peer
                .last_received_ms
                .store(driver.clock_ms(), Ordering::Relaxed),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(e) => return e.to_string(),
        }
    }
}

/// Processes all complete frames in `bytes`, and removes them.
async fn process_frames(
    driver: &Arc<NodeDriver>,
    peer: &Arc<Peer>,
    bytes: &mut Vec<u8>,
) -> Result<(), String> {
    let broker = &driver.broker;
    let peers = &driver.view.peers;
    let mut consumed = 0;
    loop {
        driver.writer.input_gate.wait().await;
        let mut turn = driver.writer.turn();
        let start = consumed;
        let mut adopted = false;
        while consumed - start < MAX_BYTES_PER_TURN && !turn.should_yield() && !adopted {
            let next = frame::decode(&bytes[consumed..]).map_err(|e| e.to_string())?;
            let Some((frame, length)) = next else {
                break;
            };
            consumed += length;
            match frame {
                Frame::Adopt => adopted = true,
                frame => peers.handle_frame(broker, peer, frame, &mut turn),
            }
        }

        let should_yield = turn.should_yield();
        turn.finish().await;
        if should_yield {
            rt::yield_now().await;
        }
        if adopted {
            driver.on_adopted(peer).await;
        }
        if consumed == start {
            break;
        }
    }

    spawn_snapshot_task(driver, peer);
    bytes.drain(..consumed);
    if bytes.is_empty() && bytes.capacity() > LARGE_READ_SIZE {
        *bytes = Vec::new();
    }
    Ok(())
}

/// Spawns a task that sends the peer the rest of the snapshot of this server's tables. Does nothing
/// if there is no snapshot, or the task is already running.
pub fn spawn_snapshot_task(driver: &Arc<NodeDriver>, peer: &Arc<Peer>) {
    if peer.snapshot.lock().is_some() && !peer.has_snapshot_task.swap(true, Ordering::AcqRel) {
        rt::spawn(send_snapshot(driver.clone(), peer.clone()));
    }
}

async fn send_snapshot(driver: Arc<NodeDriver>, peer: Arc<Peer>) {
    loop {
        let mut turn = driver.writer.turn();
        let has_more = driver
            .view
            .peers
            .send_snapshot(&driver.broker, &peer, &mut turn);
        turn.finish().await;
        if !has_more {
            break;
        }
        if peer.is_congested() {
            rt::sleep(CONGESTION_BACKOFF).await;
        }
        rt::acquire_time_slice().await;
    }

    // The peer may have requested another snapshot meanwhile.
    peer.has_snapshot_task.store(false, Ordering::Release);
    if peer.outbox.is_open() {
        spawn_snapshot_task(&driver, &peer);
    }
}

/// Reads one handshake message, leaving any bytes that follow it in `received`.
async fn read_message(
    mut socket: &Socket,
    received: &mut Vec<u8>,
) -> Result<Vec<u8>, HandshakeError> {
    let mut buffer = [0; 1024];
    loop {
        if let Some(message) = handshake::take_message(received)? {
            return Ok(message);
        }
        match socket.read(&mut buffer).await? {
            0 => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
            n => received.extend_from_slice(&buffer[..n]),
        }
    }
}
