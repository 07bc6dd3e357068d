//! A single-threaded event loop over non-blocking TCP connections, with edge-triggered epoll and
//! optional TLS.
//!
//! It is protocol-agnostic, and used by both the load generator and the relay.

use anyhow::{Context, Result, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with, sockopt};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The read buffer size. Larger than the data that any scenario has in flight, so that one read
/// drains a socket.
pub const READ_BYTES: usize = 256 << 10;

/// The maximum plaintext size of a TLS record.
const TLS_RECORD_LEN: usize = 16 << 10;

/// The epoll events registered for each connection.
const INTEREST: EventFlags = EventFlags::IN
    .union(EventFlags::OUT)
    .union(EventFlags::RDHUP)
    .union(EventFlags::ET);

/// The number of connections from each loopback address. One address has too few ports for the
/// largest scenario.
const CONNECTIONS_PER_ADDRESS: usize = 10_000;

/// The first source port on the additional loopback addresses, below the ephemeral range. The
/// kernel would take milliseconds to choose each port once earlier runs have left most of the
/// ephemeral ones in `TIME_WAIT`.
const FIRST_SOURCE_PORT: u16 = 2_000;

/// The epoll token of the listener.
const LISTENER_TOKEN: u64 = u64::MAX;

/// A set of connections, identified by index.
pub struct Net {
    epoll: OwnedFd,
    events: Vec<Event>,
    /// The TLS configuration for outgoing connections.
    tls: Option<Arc<ClientConfig>>,
    /// All connections, including closed ones, so that indices stay valid.
    pub conns: Vec<Conn>,
    /// The readable connections, as of the last [`Net::wait`].
    pub readable: Vec<usize>,
    /// Whether the listener has pending connections, as of the last [`Net::wait`].
    pub acceptable: bool,
}

/// A non-blocking connection with its buffers.
pub struct Conn {
    stream: TcpStream,
    tls: Option<Box<ClientConnection>>,
    /// Queued output, of which the first `sent` bytes have been written.
    outbox: Vec<u8>,
    sent: usize,
    /// Whether the socket is believed to be writable. `false` until it is connected.
    pub writable: bool,
    /// Received bytes that do not form a complete packet (message, reply or ping) yet.
    pub inbox: Vec<u8>,
}

/// The result of one read.
pub enum ReadOutcome {
    /// This many bytes were read, and more may be available.
    More(usize),
    /// This many bytes were read, and the socket is now empty.
    Drained(usize),
    /// The remote end closed or reset the connection.
    Closed,
}

impl Net {
    pub fn new(tls: Option<Arc<ClientConfig>>) -> io::Result<Net> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let events = Vec::with_capacity(1024);
        Ok(Net {
            epoll,
            events,
            tls,
            conns: Vec::new(),
            readable: Vec::new(),
            acceptable: false,
        })
    }

    /// Starts connecting and returns the connection's index. Output may be queued immediately.
    pub fn dial(&mut self, addr: SocketAddr) -> io::Result<usize> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        bind_source(&socket, self.conns.len())?;
        match connect(&socket, &addr) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let index = self.adopt(TcpStream::from(socket))?;
        if let Some(config) = &self.tls {
            let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
            let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
            // The scenarios already bound the data in flight.
            tls.set_buffer_limit(None);
            self.conns[index].tls = Some(Box::new(tls));
        }
        Ok(index)
    }

    /// Registers a non-blocking socket and returns its index.
    pub fn adopt(&mut self, stream: TcpStream) -> io::Result<usize> {
        stream.set_nodelay(true)?;
        let index = self.conns.len();
        epoll::add(
            &self.epoll,
            &stream,
            EventData::new_u64(index as u64),
            INTEREST,
        )?;
        let outbox = Vec::new();
        let inbox = Vec::new();
        self.conns.push(Conn {
            stream,
            tls: None,
            outbox,
            sent: 0,
            writable: false,
            inbox,
        });
        Ok(index)
    }

    /// Replaces the connection at `index` with a new one.
    pub fn redial(&mut self, index: usize, addr: SocketAddr) -> io::Result<()> {
        let new = self.dial(addr)?;
        let conn = self.conns.swap_remove(new);
        let data = EventData::new_u64(index as u64);
        epoll::modify(&self.epoll, &conn.stream, data, INTEREST)?;
        self.conns[index] = conn;
        Ok(())
    }

    /// Shuts down a connection. Its index and file descriptor are not reused.
    pub fn close(&mut self, index: usize) -> io::Result<()> {
        let stream = &self.conns[index].stream;
        epoll::delete(&self.epoll, stream)?;
        self.readable.retain(|readable| *readable != index);
        match stream.shutdown(Shutdown::Both) {
            Err(error) if error.kind() != ErrorKind::NotConnected => Err(error),
            _ => Ok(()),
        }
    }

    /// Registers a listener. The caller accepts its connections.
    pub fn listen(&mut self, listener: &TcpListener) -> io::Result<()> {
        epoll::add(
            &self.epoll,
            listener,
            EventData::new_u64(LISTENER_TOKEN),
            EventFlags::IN,
        )?;
        Ok(())
    }

    /// Waits for events, flushes writable connections, and records the readable ones.
    pub fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let timeout = timeout.map(|t| Timespec {
            tv_sec: t.as_secs() as i64,
            tv_nsec: t.subsec_nanos().into(),
        });
        self.events.clear();
        self.readable.clear();
        self.acceptable = false;
        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut self.events),
            timeout.as_ref(),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        for event in &self.events {
            let data = event.data.u64();
            let flags = event.flags;
            if data == LISTENER_TOKEN {
                self.acceptable = true;
                continue;
            }
            let index = data as usize;
            if flags.contains(EventFlags::OUT) {
                let conn = &mut self.conns[index];
                conn.writable = true;
                conn.flush()?;
            }
            if flags
                .intersects(EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR)
            {
                self.readable.push(index);
            }
        }
        Ok(())
    }

    /// Runs the event loop, passing received bytes to `on_data`, until `done` returns `true`.
    ///
    /// # Errors
    ///
    /// Fails if a connection closes, a callback fails, or `timeout` elapses.
    pub(crate) fn run_until(
        &mut self,
        description: &str,
        timeout: Duration,
        buffer: &mut [u8],
        mut on_data: impl FnMut(usize, &mut Conn, &[u8]) -> Result<()>,
        mut done: impl FnMut(&mut Net) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !done(self)? {
            ensure!(
                Instant::now() < deadline,
                "{description}: timed out after {} s",
                timeout.as_secs()
            );
            self.wait(Some(Duration::from_millis(200)))?;
            self.read_ready(buffer, &mut on_data)
                .with_context(|| description.to_owned())?;
        }
        Ok(())
    }

    /// Drains all readable connections, passing their bytes to `on_data`.
    pub(crate) fn read_ready(
        &mut self,
        buffer: &mut [u8],
        mut on_data: impl FnMut(usize, &mut Conn, &[u8]) -> Result<()>,
    ) -> Result<()> {
        for &index in &self.readable {
            let conn = &mut self.conns[index];
            loop {
                match conn.read(buffer)? {
                    ReadOutcome::More(n) => on_data(index, conn, &buffer[..n])?,
                    ReadOutcome::Drained(0) => break,
                    ReadOutcome::Drained(n) => {
                        on_data(index, conn, &buffer[..n])?;
                        break;
                    }
                    ReadOutcome::Closed => {
                        let unread = String::from_utf8_lossy(&conn.inbox);
                        anyhow::bail!(
                            "the server closed connection {index}; unread: {:?}",
                            unread.trim_end()
                        );
                    }
                }
            }
        }
        Ok(())
    }
}

impl Conn {
    /// Reads from the socket once, decrypting if needed.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
        let Some(tls) = &mut self.tls else {
            return receive(&self.stream, buffer);
        };
        // Read ciphertext into the second part of the buffer, and decrypt it into the first. The
        // first part is larger, because it must also fit a record that began in the previous read.
        let (plaintext, ciphertext) = buffer.split_at_mut(buffer.len() / 2 + TLS_RECORD_LEN);
        let outcome = receive(&self.stream, ciphertext)?;
        let (ReadOutcome::More(received) | ReadOutcome::Drained(received)) = outcome else {
            return Ok(outcome);
        };

        let mut ciphertext = &ciphertext[..received];
        let mut length = 0;
        while !ciphertext.is_empty() {
            tls.read_tls(&mut ciphertext)?;
            tls.process_new_packets().map_err(io::Error::other)?;
            while let Ok(count @ 1..) = tls.reader().read(&mut plaintext[length..]) {
                length += count;
            }
        }
        // The handshake may need to send a response.
        self.flush_tls()?;
        Ok(if matches!(outcome, ReadOutcome::More(_)) {
            ReadOutcome::More(length)
        } else {
            ReadOutcome::Drained(length)
        })
    }

    /// Writes as much of `bytes` as possible without blocking, and returns that length.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.writable || bytes.is_empty() {
            return Ok(0);
        }
        if let Some(tls) = &mut self.tls {
            let written = tls.writer().write(bytes)?;
            self.flush_tls()?;
            return Ok(written);
        }
        match (&self.stream).write(bytes) {
            Ok(n) => {
                // After a short write, epoll reports when the socket is writable again.
                self.writable = n == bytes.len();
                Ok(n)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.writable = false;
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }

    /// Writes pending TLS records until the socket would block.
    fn flush_tls(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return Ok(());
        };
        while self.writable && tls.wants_write() {
            match tls.write_tls(&mut &self.stream) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.writable = false,
                sent => drop(sent?),
            }
        }
        Ok(())
    }

    /// Writes `bytes`, and queues the part that would block.
    pub fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = if self.is_flushed() {
            self.send(bytes)?
        } else {
            0
        };
        self.outbox.extend_from_slice(&bytes[sent..]);
        Ok(())
    }

    /// Queues `bytes` for the next [`Conn::flush`].
    pub(crate) fn enqueue(&mut self, bytes: &[u8]) {
        self.outbox.extend_from_slice(bytes);
    }

    /// Writes queued output until the socket would block.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.flush_tls()?;
        if self.is_flushed() {
            return Ok(());
        }
        let outbox = std::mem::take(&mut self.outbox);
        let sent = self.send(&outbox[self.sent..]);
        self.outbox = outbox;
        self.sent += sent?;
        if self.sent == self.outbox.len() {
            self.outbox.clear();
            self.sent = 0;
        }
        Ok(())
    }

    /// Returns `true` if no output is queued.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sent == self.outbox.len()
    }

    /// Appends `data` to the inbox and passes each complete packet to `on_packet`.
    pub(crate) fn for_each_packet(
        &mut self,
        data: &[u8],
        packet_len: impl Fn(&[u8]) -> Option<usize>,
        mut on_packet: impl FnMut(&mut Conn, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut unread = std::mem::take(&mut self.inbox);
        unread.extend_from_slice(data);
        let mut offset = 0;
        while let Some(length) = packet_len(&unread[offset..]) {
            on_packet(self, &unread[offset..offset + length])?;
            offset += length;
        }
        unread.drain(..offset);
        self.inbox = unread;
        Ok(())
    }
}

/// Binds the socket of connection `index` to an additional loopback address, if it needs one.
fn bind_source(socket: &OwnedFd, index: usize) -> io::Result<()> {
    let host = index / CONNECTIONS_PER_ADDRESS;
    let offset = index % CONNECTIONS_PER_ADDRESS;
    if host == 0 {
        return Ok(());
    }
    let address = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + host as u32);
    let source = SocketAddr::from((address, FIRST_SOURCE_PORT + offset as u16));
    sockopt::set_socket_reuseaddr(socket, true)?;
    match bind(socket, &source) {
        // If another program listens on this port, the connection uses an ephemeral one.
        Ok(()) | Err(Errno::ADDRINUSE) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Reads from `stream` once.
fn receive(mut stream: &TcpStream, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
    match stream.read(buffer) {
        Ok(0) => Ok(ReadOutcome::Closed),
        Ok(n) if n == buffer.len() => Ok(ReadOutcome::More(n)),
        Ok(n) => Ok(ReadOutcome::Drained(n)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(ReadOutcome::Drained(0))
        }
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused
            ) =>
        {
            Ok(ReadOutcome::Closed)
        }
        Err(error) => Err(error),
    }
}
