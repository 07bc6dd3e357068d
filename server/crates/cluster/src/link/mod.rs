//! TCP links between servers: dialing, accepting and the per-link read task.
//!
//! Writes go through [`hubbub_net::writer`], as they do for clients.

pub mod arbiter;
pub mod frame;
pub mod handshake;

use self::arbiter::DialError;
use self::frame::Frame;
use self::handshake::{Decryptor, Encryptor, HandshakeConfig, Initiator, LinkSession, Responder};
use super::driver::NodeDriver;
use super::peers::CONGESTION_BACKOFF;
use super::peers::peer::Peer;
use futures::{AsyncReadExt, AsyncWriteExt};
use hubbub_hub::{Hub, Remote, Stream};
use hubbub_net::tcp::Tcp;
use hubbub_runtime::rt::{self, Socket};
use hubbub_shared::clock;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use uuid::Uuid;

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
pub async fn dial(driver: Arc<NodeDriver>, to: Uuid, addr: SocketAddr) {
    let report_failure = |error| driver.on_dial_failed(to, error);
    let socket = match rt::timeout_at(clock::now() + CONNECT_TIMEOUT, rt::connect(addr)).await {
        Some(Ok(socket)) => socket,
        Some(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => {
            return report_failure(DialError::ConnectionRefused);
        }
        Some(Err(_)) | None => return report_failure(DialError::Unreachable),
    };

    let me = driver.me();
    let config = HandshakeConfig {
        keys: &driver.keys,
        me: &me,
        is_local: is_local(&socket),
        tls: driver.view.fingerprint(),
    };
    let exchange = async {
        let (initiator, hello) = Initiator::new(config, to)?;
        (&socket).write_all(&hello).await?;
        let mut received = Vec::new();
        let (session, proof) = initiator.finish(&read_message(&socket, &mut received).await?)?;
        (&socket).write_all(&proof).await?;
        Ok((session, received))
    };

    match rt::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, exchange).await {
        Some(Ok((session, early_data))) => {
            run(
                driver.clone(),
                socket,
                session,
                early_data,
                /* outbound */ true,
            )
            .await
        }
        Some(Err(handshake::HandshakeError::Rejected(code, message))) => {
            report_failure(DialError::Rejected(code, message))
        }
        Some(Err(error)) => {
            log::debug!(addr:% = addr; "handshake failed: {error}");
            report_failure(DialError::Unreachable)
        }
        None => report_failure(DialError::Unreachable),
    }
}

/// Performs the handshake on an inbound connection.
///
/// Returns the session, the socket and any bytes received after the handshake, or `None` if the
/// handshake fails.
pub async fn accept(
    driver: &Arc<NodeDriver>,
    socket: Socket,
    addr: SocketAddr,
) -> Option<(LinkSession, Socket, Vec<u8>)> {
    let me = driver.me();
    let is_local = is_local(&socket);
    if !is_local && !driver.keys.has_secret() {
        log::debug!(
            addr:% = addr;
            "rejected a link from another host: this server has no cluster secret"
        );
        return None;
    }

    let config = HandshakeConfig {
        keys: &driver.keys,
        me: &me,
        is_local,
        tls: driver.view.fingerprint(),
    };
    let exchange = async {
        let mut received = Vec::new();
        let hello = read_message(&socket, &mut received).await?;
        let mut response = Vec::new();
        let responder =
            Responder::new(config, &hello, |member| driver.admit(member), &mut response);
        (&socket).write_all(&response).await?;
        let session = responder?.finish(&read_message(&socket, &mut received).await?)?;
        driver.wait_until_registered(session.peer.id).await;
        Ok((session, received))
    };

    match rt::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, exchange).await? {
        Ok((session, early_data)) => Some((session, socket, early_data)),
        Err(handshake::HandshakeError::Rejected(_, message)) => {
            log::info!(addr:% = addr; "rejected a peer: {message}");
            None
        }
        Err(error) => {
            log::debug!(addr:% = addr; "handshake failed: {error}");
            None
        }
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
    hub: Arc<Hub>,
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
            self.hub.counters.link_bytes_out.add(sent as u64);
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
            self.hub.counters.bytes_in.add(read as u64);
            self.hub.counters.link_bytes_in.add(read as u64);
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
            self.hub.counters.link_bytes_out.add(sent as u64);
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

/// Runs an established link until it closes. `early_data` holds any bytes that were read past the
/// end of the handshake.
pub async fn run(
    driver: Arc<NodeDriver>,
    socket: Socket,
    session: LinkSession,
    mut early_data: Vec<u8>,
    outbound: bool,
) {
    let LinkSession {
        peer: member,
        tls,
        is_plaintext,
        encryptor,
        mut decryptor,
    } = session;
    let _ = socket.get_ref().set_nodelay(true);
    let mut bytes = Vec::new();
    let encryption = if is_plaintext {
        std::mem::swap(&mut bytes, &mut early_data);
        None
    } else {
        if let Err(e) = decryptor.decrypt(&mut early_data, &mut bytes) {
            return log::debug!(server = member.name.as_str(); "link closed: {e}");
        }
        let write_state = WriteState {
            encryptor,
            total_sent: 0,
            out: Vec::new(),
            sent: 0,
        };
        Some((
            Mutex::new(write_state),
            Mutex::new(LinkReadState {
                decryptor,
                received: early_data,
            }),
        ))
    };

    let stream = LinkStream {
        tcp: Tcp::new(socket, None),
        hub: driver.hub.clone(),
        encryption,
    };
    let link_id = driver.next_link_id();
    let mut peer = Peer::new(link_id, member, Some(Box::new(stream)));
    peer.tls = tls;
    let peer = Arc::new(peer);
    peer.last_received_ms
        .store(driver.clock_ms(), Ordering::Relaxed);
    driver.on_handshake(&peer, outbound).await;

    let mut reader = LinkReader {
        driver: driver.clone(),
        peer: peer.clone(),
        bytes,
    };
    let reason = reader.run().await;
    log::debug!(server = &*peer.name, link = link_id; "link closed: {reason}");
    peer.close();
    driver.on_link_lost(&peer).await;
}

struct LinkReader {
    driver: Arc<NodeDriver>,
    peer: Arc<Peer>,
    /// Received bytes that have not been processed yet.
    bytes: Vec<u8>,
}

impl LinkReader {
    /// Reads and processes frames until the link closes, and returns the reason.
    async fn run(&mut self) -> String {
        let peer = self.peer.clone();
        loop {
            if let Err(reason) = self.process_frames().await {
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

            self.bytes.reserve(if self.bytes.len() >= READ_SIZE {
                LARGE_READ_SIZE
            } else {
                READ_SIZE
            });
            match stream.try_read(&mut self.bytes) {
                Ok(0) => return "closed by peer".into(),
                Ok(_) => peer
                    .last_received_ms
                    .store(self.driver.clock_ms(), Ordering::Relaxed),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(e) => return e.to_string(),
            }
        }
    }

    /// Processes all complete frames in the buffer.
    async fn process_frames(&mut self) -> Result<(), String> {
        let hub = &self.driver.hub;
        let peers = &self.driver.view.peers;
        let mut consumed = 0;
        loop {
            self.driver.writer.input_gate.wait().await;
            let mut turn = self.driver.writer.turn();
            let start = consumed;
            let mut adopted = false;
            while consumed - start < MAX_BYTES_PER_TURN && !turn.should_yield() && !adopted {
                let next = frame::decode(&self.bytes[consumed..]).map_err(|e| e.to_string())?;
                let Some((frame, length)) = next else {
                    break;
                };
                consumed += length;
                match frame {
                    Frame::Adopt => adopted = true,
                    frame => peers.handle_frame(hub, &self.peer, frame, &mut turn),
                }
            }

            let should_yield = turn.should_yield();
            turn.finish().await;
            if should_yield {
                rt::yield_now().await;
            }
            if adopted {
                self.driver.on_adopted(&self.peer).await;
            }
            if consumed == start {
                break;
            }
        }

        spawn_snapshot_task(&self.driver, &self.peer);
        self.bytes.drain(..consumed);
        if self.bytes.is_empty() && self.bytes.capacity() > LARGE_READ_SIZE {
            self.bytes = Vec::new();
        }
        Ok(())
    }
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
            .send_snapshot(&driver.hub, &peer, &mut turn);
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
) -> Result<Vec<u8>, handshake::HandshakeError> {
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
