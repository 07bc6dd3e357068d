//! Many sockets on one thread: edge-triggered epoll over non-blocking TCP connections, each with the
//! bytes that did not fit its socket yet, and encrypted where the row wants it. It knows no protocol. The
//! generator's works and the relay drive it.

use anyhow::{ensure, Context, Result};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::Timespec;
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{connect, socket_with, AddressFamily, SocketFlags, SocketType};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Bytes read at once. Larger than any window in flight, so that one receive takes all there is.
pub const READ_BYTES: usize = 256 << 10;

/// More than a TLS record holds.
const TLS_RECORD_LEN: usize = 16 << 10;

/// What is watched of each connection.
const INTEREST: EventFlags =
    EventFlags::IN.union(EventFlags::OUT).union(EventFlags::RDHUP).union(EventFlags::ET);

/// The data of a listener's events.
const LISTENER_TOKEN: u64 = u64::MAX;

/// The connections, by index.
pub struct Net {
    epoll: OwnedFd,
    events: Vec<Event>,
    /// How the connections that are dialled speak TLS, if they do.
    tls: Option<Arc<ClientConfig>>,
    /// All connections ever made here; none is forgotten before the end.
    pub conns: Vec<Conn>,
    /// Those that have something to read, after [`Net::wait`].
    pub readable: Vec<usize>,
    /// Whether a listener has connections to accept, after [`Net::wait`].
    pub acceptable: bool,
}

/// One connection.
pub struct Conn {
    stream: TcpStream,
    tls: Option<Box<ClientConnection>>,
    /// Bytes to send, of which `sent` are gone.
    outbox: Vec<u8>,
    sent: usize,
    /// Whether the socket has room as far as is known; false until connected.
    pub writable: bool,
    /// Bytes received and not yet understood, where a work keeps them.
    pub inbox: Vec<u8>,
}

/// What a read found.
pub enum ReadOutcome {
    /// So many bytes, and there may be more.
    More(usize),
    /// So many bytes, and no more for now.
    Drained(usize),
    /// The other side closed or reset the connection.
    Closed,
}

impl Net {
    pub fn new(tls: Option<Arc<ClientConfig>>) -> io::Result<Net> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let events = Vec::with_capacity(1024);
        Ok(Net { epoll, events, tls, conns: Vec::new(), readable: Vec::new(), acceptable: false })
    }

    /// Starts to connect; bytes may be given to the connection at once.
    pub fn dial(&mut self, addr: SocketAddr) -> io::Result<usize> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        match connect(&socket, &addr) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let index = self.adopt(TcpStream::from(socket))?;
        if let Some(config) = &self.tls {
            let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
            let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
            // It takes all that it is given: what is in flight is bounded by the works.
            tls.set_buffer_limit(None);
            self.conns[index].tls = Some(Box::new(tls));
        }
        Ok(index)
    }

    /// Takes in a non-blocking socket.
    pub fn adopt(&mut self, stream: TcpStream) -> io::Result<usize> {
        stream.set_nodelay(true)?;
        let index = self.conns.len();
        epoll::add(&self.epoll, &stream, EventData::new_u64(index as u64), INTEREST)?;
        let (outbox, inbox) = (Vec::new(), Vec::new());
        self.conns.push(Conn { stream, tls: None, outbox, sent: 0, writable: false, inbox });
        Ok(index)
    }

    /// Closes a connection, and connects again in its place.
    pub fn redial(&mut self, index: usize, addr: SocketAddr) -> io::Result<()> {
        let new = self.dial(addr)?;
        let conn = self.conns.swap_remove(new);
        let data = EventData::new_u64(index as u64);
        epoll::modify(&self.epoll, &conn.stream, data, INTEREST)?;
        self.conns[index] = conn;
        Ok(())
    }

    /// Closes a connection; its index stays taken, and its socket until the end.
    pub fn close(&mut self, index: usize) -> io::Result<()> {
        let stream = &self.conns[index].stream;
        epoll::delete(&self.epoll, stream)?;
        self.readable.retain(|readable| *readable != index);
        match stream.shutdown(Shutdown::Both) {
            Err(error) if error.kind() != ErrorKind::NotConnected => Err(error),
            _ => Ok(()),
        }
    }

    /// Watches a listener; its connections are accepted by the caller.
    pub fn listen(&mut self, listener: &TcpListener) -> io::Result<()> {
        epoll::add(&self.epoll, listener, EventData::new_u64(LISTENER_TOKEN), EventFlags::IN)?;
        Ok(())
    }

    /// Waits for something to happen, sends what waits for room, and lists what can be read.
    pub fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let timeout =
            timeout.map(|t| Timespec { tv_sec: t.as_secs() as i64, tv_nsec: t.subsec_nanos().into() });
        self.events.clear();
        self.readable.clear();
        self.acceptable = false;
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for event in &self.events {
            let (data, flags) = (event.data.u64(), event.flags);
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
            if flags.intersects(EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR) {
                self.readable.push(index);
            }
        }
        Ok(())
    }

    /// Offers each connection's new bytes to `take` until `done` says so.
    ///
    /// # Errors
    /// A connection that closes, what `take` refuses, and the deadline.
    pub fn run_until(
        &mut self,
        description: &str,
        timeout: Duration,
        buffer: &mut [u8],
        mut on_data: impl FnMut(usize, &mut Conn, &[u8]) -> Result<()>,
        mut done: impl FnMut(&mut Net) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while !done(self)? {
            ensure!(Instant::now() < deadline, "{description}: not done after {} s", timeout.as_secs());
            self.wait(Some(Duration::from_millis(200)))?;
            self.read_ready(buffer, &mut on_data).with_context(|| description.to_owned())?;
        }
        Ok(())
    }

    /// Reads everything readable.
    pub fn read_ready(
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
                        anyhow::bail!("the server closed connection {index}; unread: {:?}", unread.trim_end());
                    }
                }
            }
        }
        Ok(())
    }
}

impl Conn {
    /// Receives once.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
        let Some(tls) = &mut self.tls else { return receive(&self.stream, buffer) };
        // The first part gets what was encrypted in the second, and may begin with a record that was cut.
        let (plaintext, ciphertext) = buffer.split_at_mut(buffer.len() / 2 + TLS_RECORD_LEN);
        let outcome = receive(&self.stream, ciphertext)?;
        let (ReadOutcome::More(received) | ReadOutcome::Drained(received)) = outcome else { return Ok(outcome) };
        let (mut ciphertext, mut length) = (&ciphertext[..received], 0);
        while !ciphertext.is_empty() {
            tls.read_tls(&mut ciphertext)?;
            tls.process_new_packets().map_err(io::Error::other)?;
            while let Ok(count @ 1..) = tls.reader().read(&mut plaintext[length..]) {
                length += count;
            }
        }
        // The handshake goes on.
        self.flush_tls()?;
        Ok(if matches!(outcome, ReadOutcome::More(_)) { ReadOutcome::More(length) } else { ReadOutcome::Drained(length) })
    }

    /// Sends what fits and says how much that was; the rest stays the caller's.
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
                // After a short write the kernel tells when there is room again.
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

    /// Sends what is encrypted, as far as there is room.
    fn flush_tls(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        while self.writable && tls.wants_write() {
            match tls.write_tls(&mut &self.stream) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.writable = false,
                sent => drop(sent?),
            }
        }
        Ok(())
    }

    /// Sends all of it, now or when there is room.
    pub fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = if self.is_flushed() { self.send(bytes)? } else { 0 };
        self.outbox.extend_from_slice(&bytes[sent..]);
        Ok(())
    }

    /// Adds to what [`Conn::flush`] will send.
    pub fn stage(&mut self, bytes: &[u8]) {
        self.outbox.extend_from_slice(bytes);
    }

    /// Sends what waits, as far as there is room.
    pub fn flush(&mut self) -> io::Result<()> {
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

    /// Whether nothing waits to be sent.
    pub fn is_flushed(&self) -> bool {
        self.sent == self.outbox.len()
    }

    /// Offers the whole units of what was received so far; keeps the rest.
    pub fn for_each_unit(
        &mut self,
        data: &[u8],
        unit_len: impl Fn(&[u8]) -> Option<usize>,
        mut on_unit: impl FnMut(&mut Conn, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut unread = std::mem::take(&mut self.inbox);
        unread.extend_from_slice(data);
        let mut offset = 0;
        while let Some(length) = unit_len(&unread[offset..]) {
            on_unit(self, &unread[offset..offset + length])?;
            offset += length;
        }
        unread.drain(..offset);
        self.inbox = unread;
        Ok(())
    }
}

/// Receives once from a socket.
fn receive(mut stream: &TcpStream, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
    match stream.read(buffer) {
        Ok(0) => Ok(ReadOutcome::Closed),
        Ok(n) if n == buffer.len() => Ok(ReadOutcome::More(n)),
        Ok(n) => Ok(ReadOutcome::Drained(n)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(ReadOutcome::Drained(0))
        }
        Err(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused) => {
            Ok(ReadOutcome::Closed)
        }
        Err(error) => Err(error),
    }
}
