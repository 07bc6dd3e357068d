//! Reaches a host that may have several addresses, before a deadline.

use super::body::MAX_BODY_BYTES;
use super::budget::Pool;
use super::error::is_exhaustion;
use crate::address::is_public;
use hubbub_shared::clock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

/// The most connection attempts, echo requests or queries for one host.
const MAX_ATTEMPTS: usize = 10;
/// The Connection Attempt Delay of RFC 8305, section 5.
const CONNECT_DELAY: Duration = Duration::from_millis(250);
/// The time between echo requests or queries, as with ping(8).
const DATAGRAM_INTERVAL: Duration = Duration::from_secs(1);
/// How long an attempt may take if the next one needs its descriptor.
const UNSHARED_DELAY: Duration = Duration::from_secs(2);

/// How much a connection may receive. Without a limit, endless framing such as interim responses or
/// trailers would keep a core busy until the deadline.
const MAX_RECEIVED_BYTES: usize = 2 * MAX_BODY_BYTES;

/// A TCP connection whose reads and writes fail with [`ErrorKind::TimedOut`] after a deadline.
pub(super) struct DeadlineStream {
    stream: TcpStream,
    deadline: Instant,
    received_bytes: usize,
}

impl DeadlineStream {
    /// Returns `true` if the peer is known to have an address that is not public.
    pub(super) fn is_private(&self) -> bool {
        let peer = self.stream.peer_addr();
        peer.is_ok_and(|address| !is_public(address.ip()))
    }
}

impl Read for DeadlineStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.received_bytes > MAX_RECEIVED_BYTES {
            return Err(ErrorKind::QuotaExceeded.into());
        }
        loop {
            self.stream
                .set_read_timeout(Some(time_left(self.deadline)?))?;
            match self.stream.read(buffer) {
                Err(error) if should_retry(&error) => {}
                result => return result.inspect(|len| self.received_bytes += len),
            }
        }
    }
}

impl Write for DeadlineStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            self.stream
                .set_write_timeout(Some(time_left(self.deadline)?))?;
            match self.stream.write(bytes) {
                Err(error) if should_retry(&error) => {}
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the attempts of one check to reach a host.
#[derive(Clone, Copy)]
pub(super) struct Dialer<'a> {
    pub(super) deadline: Instant,
    /// The descriptors for attempts that overlap.
    pub(super) spare_sockets: &'a Pool,
}

impl Dialer<'_> {
    /// Connects to the first of `addresses` that answers.
    pub(super) fn connect(self, addresses: &[SocketAddr]) -> io::Result<DeadlineStream> {
        let attempts = interleave_families(addresses).into_iter();
        let socket = self.race(attempts, start_connect, PollFlags::OUT, CONNECT_DELAY)?;
        socket.set_nonblocking(false)?;
        Ok(DeadlineStream {
            stream: socket.into(),
            deadline: self.deadline,
            received_bytes: 0,
        })
    }

    /// Sends ICMP echo requests to `addresses` in turn, until any of them is answered.
    pub(super) fn ping(self, addresses: &[SocketAddr]) -> io::Result<()> {
        let attempts = interleave_families(addresses).into_iter().cycle();
        self.race(attempts, send_echo, PollFlags::IN, DATAGRAM_INTERVAL)
            .map(drop)
    }

    /// Sends `datagram` to `addresses` in turn. Returns the first nonblocking socket with an answer.
    pub(super) fn ask(self, addresses: &[SocketAddr], datagram: &[u8]) -> io::Result<UdpSocket> {
        let send = |address| {
            let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
            socket.set_nonblocking(true)?;
            socket.connect(&address.into())?;
            socket.send(datagram)?;
            Ok(socket)
        };
        let attempts = addresses.iter().copied().cycle();
        self.race(attempts, send, PollFlags::IN, DATAGRAM_INTERVAL)
            .map(UdpSocket::from)
    }

    /// Starts an attempt for each address, when the previous one has failed or `delay` has passed.
    /// Returns the first socket that is `ready` without an error (Happy Eyeballs, RFC 8305).
    fn race(
        self,
        addresses: impl Iterator<Item = SocketAddr>,
        start: impl Fn(SocketAddr) -> io::Result<Socket>,
        ready: PollFlags,
        delay: Duration,
    ) -> io::Result<Socket> {
        let mut addresses = addresses.take(MAX_ATTEMPTS).peekable();
        let mut spare = self.spare_sockets.share();
        let mut pending = Vec::new();
        let mut failure = io::Error::from(ErrorKind::HostUnreachable);
        loop {
            let time_left = time_left(self.deadline)?;
            match addresses.next().map(&start) {
                Some(Ok(socket)) => pending.push(socket),
                Some(Err(error)) if is_exhaustion(&error) => return Err(error),
                Some(Err(error)) => {
                    keep_telling_error(&mut failure, error);
                    continue;
                }
                None if pending.is_empty() => return Err(failure),
                None => {}
            }

            // Without a descriptor for the next attempt, the oldest one has to give way.
            let has_next = addresses.peek().is_some();
            let must_give_way = has_next && !spare.grow_to(pending.len());
            let timeout = match (has_next, must_give_way) {
                (false, _) => time_left,
                (true, false) => time_left.min(delay),
                (true, true) => time_left.min(UNSHARED_DELAY),
            };
            if let Some(index) = wait_for_any(&pending, ready, timeout)? {
                let socket = pending.remove(index);
                match socket.take_error()? {
                    Some(error) => keep_telling_error(&mut failure, error),
                    None => return Ok(socket),
                }
            } else if must_give_way {
                pending.remove(0);
            }
        }
    }
}

/// Fails if the process cannot open another descriptor. Libraries that cannot report this instead
/// find no addresses, or no certificates.
pub(super) fn require_descriptor() -> io::Result<()> {
    match Socket::new(Domain::IPV4, Type::DGRAM, None) {
        Err(error) if is_exhaustion(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Returns `true` if the system refuses ICMP datagram sockets. On Linux, one setting governs both
/// IPv4 and IPv6; see `ping_group_range` in icmp(7).
pub(super) fn is_ping_forbidden() -> bool {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::ICMPV4));
    socket.is_err_and(|error| {
        error.kind() == ErrorKind::PermissionDenied
            || Errno::from_io_error(&error) == Some(Errno::PROTONOSUPPORT)
    })
}

/// Replaces `kept`, unless `error` only says that there is no route, as for an IPv6 address on a
/// system with only IPv4.
fn keep_telling_error(kept: &mut io::Error, error: io::Error) {
    let errno = Errno::from_io_error(&error);
    if !matches!(
        errno,
        Some(Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT)
    ) {
        *kept = error;
    }
}

/// Returns the index of a socket that is `ready` or has failed, or `None` after `timeout`.
fn wait_for_any(
    sockets: &[Socket],
    ready: PollFlags,
    timeout: Duration,
) -> io::Result<Option<usize>> {
    let mut polled: Vec<_> = sockets.iter().map(|it| PollFd::new(it, ready)).collect();
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    match poll(&mut polled, Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => Ok(polled.iter().position(|it| !it.revents().is_empty())),
        Err(error) => Err(error.into()),
    }
}

/// Alternates between IPv6 and IPv4, starting with the first address (RFC 8305, section 4).
fn interleave_families(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let (mut ordered, others): (Vec<_>, Vec<_>) = addresses
        .iter()
        .partition(|address| address.is_ipv6() == addresses[0].is_ipv6());
    for (index, address) in others.into_iter().enumerate() {
        ordered.insert(ordered.len().min(2 * index + 1), address);
    }
    ordered
}

fn start_connect(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// Sends an echo request (RFC 792, RFC 4443) of the usual 64 bytes. Linux chooses its identifier,
/// and delivers only the matching reply to the socket.
fn send_echo(address: SocketAddr) -> io::Result<Socket> {
    // The type, the code and the checksum, which the kernel always computes for ICMPv6.
    let (protocol, header) = match address {
        SocketAddr::V4(_) => (Protocol::ICMPV4, [8, 0, 0xf7, 0xff]),
        SocketAddr::V6(_) => (Protocol::ICMPV6, [128, 0, 0, 0]),
    };
    let mut request = [0; 64];
    request[..header.len()].copy_from_slice(&header);

    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(protocol))?;
    socket.connect(&address.into())?;
    socket.send(&request)?;
    Ok(socket)
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    match deadline.saturating_duration_since(clock::now()) {
        Duration::ZERO => Err(ErrorKind::TimedOut.into()),
        left => Ok(left),
    }
}

/// Returns `true` if a signal or the socket's timeout has ended a call.
fn should_retry(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::sync::LazyLock;
    use std::thread;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect(text)
    }

    fn dialer() -> Dialer<'static> {
        static SPARE_SOCKETS: LazyLock<Pool> = LazyLock::new(|| Pool::new(100));
        Dialer {
            deadline: clock::now() + Duration::from_secs(60),
            spare_sockets: &SPARE_SOCKETS,
        }
    }

    /// Returns a listener that drops connection requests, and the connections that fill its queue.
    fn black_hole() -> io::Result<(TcpListener, Vec<TcpStream>)> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&address("127.0.0.1:0").into())?;
        socket.listen(1)?;
        let listener = TcpListener::from(socket);
        let mut queued = Vec::new();
        let timeout = Duration::from_millis(100);
        while let Ok(stream) = TcpStream::connect_timeout(&listener.local_addr()?, timeout) {
            queued.push(stream);
        }
        Ok((listener, queued))
    }

    #[test]
    fn dead_addresses_do_not_hide_a_live_one() -> io::Result<()> {
        let (silent, _queued) = black_hole()?;
        let live = TcpListener::bind("127.0.0.1:0")?;
        let addresses = [
            address("[::1]:1"),
            silent.local_addr()?,
            address("127.0.0.1:1"),
            live.local_addr()?,
        ];
        for spare_sockets in [&Pool::new(3), &Pool::new(0)] {
            let dialer = Dialer {
                spare_sockets,
                ..dialer()
            };
            let connected = dialer.connect(&addresses)?;
            assert_eq!(connected.stream.peer_addr()?, live.local_addr()?);
        }

        let mut hurried = dialer();
        hurried.deadline = clock::now() + Duration::from_millis(50);
        let error = hurried.connect(&addresses[1..2]).err();
        assert_eq!(error.map(|it| it.kind()), Some(ErrorKind::TimedOut));
        Ok(())
    }

    #[test]
    fn a_missing_route_does_not_hide_a_refusal() {
        // TCP has no route to a multicast address.
        let addresses = [address("127.0.0.1:1"), address("224.0.0.1:1")];
        let error = dialer().connect(&addresses).err();
        assert_eq!(
            error.map(|it| it.kind()),
            Some(ErrorKind::ConnectionRefused)
        );
    }

    #[test]
    fn a_lost_datagram_is_sent_again() -> io::Result<()> {
        let server = UdpSocket::bind("127.0.0.1:0")?;
        let address = server.local_addr()?;
        thread::spawn(move || {
            server.recv_from(&mut [0])?;
            let (_, client) = server.recv_from(&mut [0])?;
            server.send_to(b"!", client)
        });
        dialer().ask(&[address], b"?").map(drop)
    }

    #[test]
    fn families_alternate() {
        let [a, b, c] = ["[::1]:1", "[::2]:1", "[::3]:1"].map(address);
        let [x, y] = ["1.1.1.1:1", "2.2.2.2:1"].map(address);
        assert_eq!(interleave_families(&[a, b, c, x, y]), [a, x, b, y, c]);
        assert_eq!(interleave_families(&[x, a, b, c]), [x, a, b, c]);
        assert_eq!(interleave_families(&[]), []);
    }
}
