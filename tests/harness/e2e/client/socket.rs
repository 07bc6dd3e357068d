//! A blocking TCP connection that reads bytes, lines and frames, with a timeout on every operation.

use crate::wait::current_timeout;
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// A blocking byte stream: a TCP connection, or a simulated one that has its own timeout.
pub trait Transport: Read + Write + Send + Sync {
    fn as_tcp(&self) -> Option<&TcpStream> {
        None
    }
}

impl Transport for TcpStream {
    fn as_tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// A raw connection to a hub.
pub struct Socket {
    stream: Box<dyn Transport>,
    /// Received bytes, of which the first `consumed` have been returned to the caller.
    buffer: Vec<u8>,
    consumed: usize,
    eof: bool,
    /// Chunked input that is not decoded yet. `None` until [`Socket::decode_chunks`] is called.
    chunks: Option<Vec<u8>>,
    /// The read timeout, after which the test fails.
    pub timeout: Duration,
}

impl Socket {
    /// Connects to `addr`. Panics on failure.
    pub fn connect(addr: SocketAddr) -> Socket {
        Socket::try_connect(addr).unwrap_or_else(|e| panic!("connecting to {addr}: {e}"))
    }

    /// Connects from the local IPv4 address `source`.
    pub fn connect_from(source: IpAddr, addr: SocketAddr) -> std::io::Result<Socket> {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
        bind(&socket, &SocketAddr::new(source, 0))?;
        connect(&socket, &addr)?;
        Socket::from_stream(socket.into())
    }

    pub fn try_connect(addr: SocketAddr) -> std::io::Result<Socket> {
        Socket::from_stream(TcpStream::connect_timeout(&addr, current_timeout())?)
    }

    fn from_stream(stream: TcpStream) -> std::io::Result<Socket> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(current_timeout()))?;
        Ok(Socket::new(stream))
    }

    pub fn new(stream: impl Transport + 'static) -> Socket {
        Socket {
            stream: Box::new(stream),
            buffer: Vec::new(),
            consumed: 0,
            eof: false,
            chunks: None,
            timeout: current_timeout(),
        }
    }

    pub fn stream(&self) -> &TcpStream {
        self.stream.as_tcp().expect("not a TCP connection")
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.stream()
            .local_addr()
            .expect("failed to get the local address")
    }

    /// Writes all bytes. Panics on failure.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes)
            .unwrap_or_else(|e| panic!("sending to the hub: {e}"));
    }

    /// Writes all bytes. Fails if the hub has closed the connection.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
        self.stream.write_all(bytes.as_ref())
    }

    /// Shuts down the write half of the connection.
    pub fn shutdown_write(&mut self) {
        self.stream()
            .shutdown(Shutdown::Write)
            .unwrap_or_else(|e| panic!("shutting down the write half: {e}"));
    }

    /// Reads a line and strips the line feed. Returns `None` at the end of the stream.
    pub fn line(&mut self) -> Option<String> {
        self.line_within(self.timeout)
            .unwrap_or_else(|| self.timed_out("a line"))
    }

    /// Reads a line. Returns `None` on timeout and `Some(None)` at the end of the stream.
    pub fn line_within(&mut self, timeout: Duration) -> Option<Option<String>> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(mut line) = self.take_line() {
                line.pop();
                return Some(Some(utf8(line)));
            }
            if self.eof {
                assert!(
                    self.unread().is_empty(),
                    "stream ended in the middle of a line: {:?}",
                    self.preview()
                );
                return Some(None);
            }
            if !self.fill(deadline) {
                return None;
            }
        }
    }

    /// Reads a line, including its line feed. Returns `None` at the end of the stream.
    ///
    /// A partial last line, which a killed server may leave, is ignored.
    pub fn line_or_eof(&mut self) -> Option<Vec<u8>> {
        let deadline = Instant::now() + self.timeout;
        loop {
            if let Some(line) = self.take_line() {
                return Some(line);
            }
            if self.eof {
                return None;
            }
            if !self.fill(deadline) {
                self.timed_out::<()>("a line or the end of the stream");
            }
        }
    }

    /// Reads a line. Panics at the end of the stream.
    pub fn expect_line(&mut self) -> String {
        self.line()
            .expect("expected a line, but the connection closed")
    }

    /// Reads a frame and returns its body, or `None` at the end of the stream.
    pub fn frame(&mut self) -> Option<Vec<u8>> {
        self.frame_within(self.timeout)
            .unwrap_or_else(|| self.timed_out("a frame"))
    }

    /// Reads a frame's body. Returns `None` on timeout and `Some(None)` at the end of the stream.
    pub fn frame_within(&mut self, timeout: Duration) -> Option<Option<Vec<u8>>> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(prefix) = self.unread().first_chunk::<4>() {
                let length = u32::from_be_bytes(*prefix) as usize;
                assert!(
                    length < 64 << 20,
                    "implausible frame length {length}: {:?}",
                    self.preview()
                );
                if self.unread().len() >= 4 + length {
                    return Some(Some(self.consume(4 + length).split_off(4)));
                }
            }
            if self.eof {
                assert!(
                    self.unread().is_empty(),
                    "stream ended in the middle of a frame: {:?}",
                    self.preview()
                );
                return Some(None);
            }
            if !self.fill(deadline) {
                return None;
            }
        }
    }

    /// Reads exactly `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let deadline = Instant::now() + self.timeout;
        while self.unread().len() < count {
            if self.eof || !self.fill(deadline) {
                self.timed_out::<()>("more bytes");
            }
        }
        self.consume(count)
    }

    /// Reads until the hub closes the connection.
    pub fn read_to_end(&mut self) -> Vec<u8> {
        let deadline = Instant::now() + self.timeout;
        while !self.eof {
            if !self.fill(deadline) {
                self.timed_out::<()>("the end of the stream");
            }
        }
        self.consume(self.unread().len())
    }

    /// Like [`Socket::read_to_end`], but splits the result into lines.
    pub fn read_lines_to_end(&mut self) -> Vec<String> {
        utf8(self.read_to_end())
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Closes the connection with a TCP reset.
    pub fn reset(self) {
        rustix::net::sockopt::set_socket_linger(self.stream(), Some(Duration::ZERO))
            .expect("failed to set SO_LINGER");
    }

    /// Waits until the hub's kernel has received everything that was sent over IPv4. A reset would
    /// discard the rest.
    pub fn wait_until_acknowledged(&self) {
        let local = format!(":{:04X}", self.local_addr().port());
        let remote = format!(
            ":{:04X}",
            self.stream().peer_addr().expect("connected").port()
        );
        // The columns are a row number, both addresses, the state, and `tx_queue:rx_queue`.
        let is_acknowledged = |row: &str| {
            let columns = Vec::from_iter(row.split_whitespace());
            columns[1].ends_with(&local)
                && columns[2].ends_with(&remote)
                && columns[4].starts_with("00000000:")
        };
        crate::wait::until("the send queue to empty", || {
            let table = std::fs::read_to_string("/proc/net/tcp").expect("failed to list sockets");
            table.lines().any(is_acknowledged).then_some(())
        });
    }

    /// Shrinks the receive buffer, so that backpressure reaches the hub soon after the test stops
    /// reading.
    pub fn shrink_receive_buffer(&self) {
        rustix::net::sockopt::set_socket_recv_buffer_size(self.stream(), 32 << 10)
            .expect("failed to set SO_RCVBUF");
    }

    /// Decodes all further input as a chunked HTTP body. The final chunk counts as the end of the
    /// stream.
    pub fn decode_chunks(&mut self) {
        let encoded = self.consume(self.unread().len());
        self.chunks = Some(Vec::new());
        self.receive(&encoded);
    }

    fn receive(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        let Some(encoded) = &mut self.chunks else {
            return self.buffer.extend_from_slice(bytes);
        };

        encoded.extend_from_slice(bytes);
        let mut rest = encoded.as_slice();
        while let Some(start) = memchr::memchr(b'\n', rest).map(|end| end + 1) {
            let size = usize::from_str_radix(utf8(rest[..start].to_vec()).trim(), 16)
                .expect("invalid chunk size");
            let Some(chunk) = rest.get(start..start + size + 2) else {
                break;
            };
            self.buffer.extend_from_slice(
                chunk
                    .strip_suffix(b"\r\n")
                    .expect("chunk does not end with CRLF"),
            );
            self.eof |= size == 0;
            rest = &rest[start + chunk.len()..];
        }
        encoded.drain(..encoded.len() - rest.len());
    }

    fn unread(&self) -> &[u8] {
        &self.buffer[self.consumed..]
    }

    fn consume(&mut self, count: usize) -> Vec<u8> {
        let bytes = self.unread()[..count].to_vec();
        self.consumed += count;
        bytes
    }

    fn take_line(&mut self) -> Option<Vec<u8>> {
        let end = memchr::memchr(b'\n', self.unread())?;
        Some(self.consume(end + 1))
    }

    /// Reads once into the buffer. Returns `false` on timeout.
    fn fill(&mut self, deadline: Instant) -> bool {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return false;
        }
        if let Some(tcp) = self.stream.as_tcp() {
            tcp.set_read_timeout(Some(remaining))
                .expect("failed to set the read timeout");
        }
        let mut scratch = [0; 64 << 10];
        match self.stream.read(&mut scratch) {
            Ok(0) => self.eof = true,
            Ok(n) => self.receive(&scratch[..n]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                return false;
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(_) => self.eof = true,
        }
        true
    }

    fn preview(&self) -> String {
        String::from_utf8_lossy(self.unread())
            .chars()
            .take(500)
            .collect()
    }

    fn timed_out<T>(&self, expected: &str) -> T {
        panic!(
            "waited {:?} for {expected}; unread input: {:?}",
            self.timeout,
            self.preview()
        )
    }
}

fn utf8(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes)
        .unwrap_or_else(|e| panic!("the hub sent invalid UTF-8: {:?}", e.into_bytes()))
}
