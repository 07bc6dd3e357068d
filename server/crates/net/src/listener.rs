//! The accept loop, which starts a connection handler for each client or rejects it if the server
//! is full.

use super::connection_handler::{self, Detection, Protocol};
use super::proxy_protocol::ProxyProtocol;
use super::request_line::{FirstLine, classify_first_line};
use super::tcp::Tcp;
use super::tls::TlsAcceptor;
use super::writer::SocketWriter;
use crate::rt::{self, Acceptor, Socket};
use hubbub_broker::quota::memory;
use hubbub_broker::{Broker, Client, Format, LogLimit, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use socket2::{Domain, TcpKeepalive, Type};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The listen backlog. With the usual value of 128, accepting 10,000 simultaneous connections took
/// 6 s instead of 1 s.
const BACKLOG: i32 = 4096;
/// Idle time before TCP keepalive starts. With two probes 15 s apart, an idle dead connection is
/// detected within 90 s.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 2;
/// How long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`). Matches the time that
/// keepalive needs to detect a dead connection.
#[cfg(target_os = "linux")]
const USER_TIMEOUT: Duration = Duration::from_secs(90);
/// Number of connections to accept before yielding to other tasks, roughly a millisecond of work.
const ACCEPTS_PER_YIELD: u64 = 16;
/// Delay after `accept` fails for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of rejected connections kept open so that their clients can read the error.
const MAX_LINGERING: usize = 64;
/// How long a rejection waits for the first bytes, which show whether the client speaks HTTP.
const REQUEST_WAIT: Duration = Duration::from_millis(100);
/// How long a rejected connection is kept open.
const REJECTION_LINGER: Duration = Duration::from_secs(1);

/// The protocols served on a port.
pub struct Port {
    /// The output format used until a client's protocol is detected.
    pub format: &'static Format,
    /// Detectors to try in order on a client's first bytes. The most likely protocol is last.
    pub detectors: Vec<ProtocolDetector>,
    /// Creates the default protocol for a new client, before its first byte.
    pub default_protocol: ProtocolFactory,
}

/// Checks whether the bytes received from a client so far belong to a particular protocol.
pub type ProtocolDetector = Box<dyn Fn(&Arc<Client>, &[u8]) -> Detection + Send + Sync>;
/// Creates the protocol of a new client.
pub type ProtocolFactory =
    Box<dyn Fn(&Arc<Client>, &mut TurnContext) -> Box<dyn Protocol> + Send + Sync>;

/// A listening socket for client connections.
pub struct Listener {
    acceptor: Acceptor,
    /// Released briefly when file descriptors run out, so that a client can be accepted and sent an
    /// error.
    spare_fd: Option<File>,
    /// The number of rejected connections that are still open.
    lingering: Arc<AtomicUsize>,
    log_limit: LogLimit,
    /// Set if clients may connect over TLS.
    pub tls: Option<Arc<TlsAcceptor>>,
    /// The proxies whose connections start with the client's address.
    pub proxy_protocol: Arc<ProxyProtocol>,
}

impl Listener {
    /// Binds to `addr` and listens. Port 0 selects a free port.
    pub fn bind(addr: SocketAddr) -> io::Result<Listener> {
        let socket = socket2::Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        // `[::]` includes IPv4, whatever the system's default is.
        if addr.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.bind(&addr.into())?;
        Listener::from_std(socket.into())
    }

    /// Listens on an already bound socket.
    pub fn from_std(socket: TcpListener) -> io::Result<Listener> {
        let socket = socket2::Socket::from(socket);
        // Accepted sockets inherit these options, which saves four system calls per connection.
        socket.set_tcp_nodelay(true)?;
        let keepalive = TcpKeepalive::new()
            .with_time(KEEPALIVE_IDLE)
            .with_interval(KEEPALIVE_INTERVAL);
        socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES))?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
        socket.listen(BACKLOG)?;

        Ok(Listener {
            acceptor: Acceptor::new(socket.into())?,
            spare_fd: open_spare_fd(),
            lingering: Arc::default(),
            log_limit: LogLimit::default(),
            tls: None,
            proxy_protocol: Arc::default(),
        })
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.acceptor.get_ref().local_addr()
    }

    /// Accepts clients forever. Dropping the future closes the socket.
    pub async fn run(mut self, port: Arc<Port>, writer: Arc<SocketWriter>) {
        for attempt in 1..u64::MAX {
            // `accept` never yields while connections are pending, which would starve other tasks.
            if attempt % ACCEPTS_PER_YIELD == 0 {
                rt::yield_now().await;
            }
            match self.acceptor.accept().await {
                Ok((socket, mut addr)) => {
                    // A dual-stack socket reports IPv4 clients with mapped IPv6 addresses.
                    addr.set_ip(addr.ip().to_canonical());
                    evict_if_full(&writer).await;
                    self.start_or_reject(socket, addr, &port, &writer);
                }
                Err(e) => self.handle_accept_error(&e, &port, &writer.broker).await,
            }
        }
    }

    /// Starts a handler for an accepted connection, or rejects it if the server is full or low on
    /// memory.
    fn start_or_reject(
        &mut self,
        socket: Socket,
        addr: SocketAddr,
        port: &Arc<Port>,
        writer: &Arc<SocketWriter>,
    ) {
        let max_clients = writer.broker.limits.max_clients;
        let is_low_on_memory = memory::is_exhausted();
        if writer.sockets.count() < max_clients as u64 && !is_low_on_memory {
            #[cfg(target_os = "linux")]
            extend_user_timeout(socket.get_ref(), writer.broker.limits.stall_timeout_s);
            if self.proxy_protocol.applies_to(addr.ip()) {
                return self.start_proxied(socket, addr, port.clone(), writer.clone());
            }
            let tcp = Tcp::new(socket, Some(writer.sockets.register()));
            return start(tcp, addr, self.tls.as_ref(), port, writer);
        }

        writer.broker.counters.clients_rejected.add(1);
        if let Some(suppressed) = self.log_limit.try_acquire(clock::now()) {
            let reason = if is_low_on_memory {
                "low on memory"
            } else {
                "full"
            };
            log::warn!(
                addr:% = addr,
                clients = writer.sockets.count(),
                suppressed;
                "client rejected: the server is {reason}"
            );
        }

        let reason = if is_low_on_memory {
            "this server is low on memory; try again later".to_owned()
        } else {
            format!("this server is full (limit: {max_clients} clients); try again later")
        };
        let format = port.format;
        if self.lingering.load(Ordering::Relaxed) >= MAX_LINGERING {
            return send_rejection(socket.get_ref(), format, reason);
        }

        let lingering = self.lingering.clone();
        lingering.fetch_add(1, Ordering::Relaxed);
        rt::spawn(async move {
            rt::timeout_at(clock::now() + REQUEST_WAIT, socket.readable()).await;
            send_rejection(socket.get_ref(), format, reason);
            let deadline = clock::now() + REJECTION_LINGER;
            let mut discarded = [0; 512];
            while rt::timeout_at(deadline, socket.readable()).await.is_some() {
                if matches!(socket.get_ref().read(&mut discarded), Ok(0)) {
                    break;
                }
            }
            lingering.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// Starts a handler for a connection from `proxy` once its PROXY protocol header has arrived.
    /// The connection counts toward the client limit in the meantime.
    fn start_proxied(
        &self,
        socket: Socket,
        proxy: SocketAddr,
        port: Arc<Port>,
        writer: Arc<SocketWriter>,
    ) {
        let guard = writer.sockets.register();
        let proxy_protocol = self.proxy_protocol.clone();
        let tls = self.tls.clone();
        rt::spawn(async move {
            // A drain that began during the wait may have disconnected its last client already.
            if let Some(addr) = proxy_protocol.accept(&socket, proxy).await
                && !writer.broker.is_draining()
            {
                let tcp = Tcp::new(socket, Some(guard)).proxied();
                start(tcp, addr, tls.as_ref(), &port, &writer);
            }
        });
    }

    async fn handle_accept_error(&mut self, error: &io::Error, port: &Port, broker: &Broker) {
        // The client disconnected before it was accepted.
        if matches!(
            error.kind(),
            io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset
        ) {
            return;
        }

        broker.counters.clients_rejected.add(1);
        log::warn!(error:% = error; "cannot accept connection");
        if self.spare_fd.take().is_some() {
            if let Ok((socket, _)) = self.acceptor.get_ref().accept() {
                let reason = "this server is out of file descriptors; try again later";
                send_rejection(&socket, port.format, reason.into());
            }
            self.spare_fd = open_spare_fd();
        }

        rt::sleep(ACCEPT_BACKOFF).await;
        if self.spare_fd.is_none() {
            self.spare_fd = open_spare_fd();
        }
    }
}

/// Starts a handler for the client at `addr`.
fn start(
    tcp: Tcp,
    addr: SocketAddr,
    tls: Option<&Arc<TlsAcceptor>>,
    port: &Arc<Port>,
    writer: &Arc<SocketWriter>,
) {
    let stream = match tls {
        None => Box::new(tcp),
        Some(tls) => tls.accept(tcp, addr),
    };
    connection_handler::start(writer, port, stream, addr);
}

/// Evicts provisional connections (usually those not yet logged in) until the server is below its
/// client limit or there are no more to evict.
async fn evict_if_full(writer: &Arc<SocketWriter>) {
    while writer.sockets.count() >= writer.broker.limits.max_clients as u64 {
        let Some(victim) = writer.broker.provisional.pop_victim(clock::now()) else {
            return;
        };
        let closed = writer.sockets.closed.listen();
        writer.evict(&victim);
        drop(victim);
        rt::timeout_at(clock::now() + ACCEPT_BACKOFF, closed).await;
    }
}

fn open_spare_fd() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Sends a `too-many` error, or status 503 if an HTTP request has arrived, and shuts down the write
/// side.
///
/// On the main client port, the error is a line of text, because the client's protocol is still
/// unknown. JSON clients ignore that line.
fn send_rejection(mut socket: &TcpStream, format: &Format, reason: String) {
    let mut input = [0; 1024];
    let peeked = socket
        .set_nonblocking(true)
        .and_then(|()| socket.peek(&mut input));
    let mut bytes = Vec::new();
    if peeked.is_ok_and(|length| classify_first_line(&input[..length]) == FirstLine::Http) {
        let head = "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 5\r\nConnection: close";
        bytes = format!("{head}\r\n\r\n{reason}\n").into_bytes();
    } else {
        let error = ProtocolError::new(Code::TooMany, reason);
        (format.encode_output)(&Outgoing::Closing(&error, 0, &[]), &mut bytes);
    }
    let _ = socket.write(&bytes);
    let _ = socket.shutdown(Shutdown::Write);
}

/// Raises `TCP_USER_TIMEOUT` if it would expire before the stall timeout does.
///
/// The kernel also applies that option to a client that is reachable but does not read. Such a
/// client is allowed two stall timeouts: one to resume reading, and one to receive the error.
#[cfg(target_os = "linux")]
fn extend_user_timeout(socket: &std::net::TcpStream, stall_timeout_s: u64) {
    let timeout = 2 * Duration::from_secs(stall_timeout_s);
    if timeout > USER_TIMEOUT {
        let _ = socket2::SockRef::from(socket).set_tcp_user_timeout(Some(timeout));
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use std::net::TcpStream;

    #[test]
    fn user_timeout_outlasts_stall_timeout() {
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = futures::executor::block_on(listener.acceptor.accept()).unwrap();

        for (stall_timeout_s, expected_s) in [(10, 90), (45, 90), (300, 600)] {
            extend_user_timeout(socket.get_ref(), stall_timeout_s);
            let timeout = socket2::SockRef::from(socket.get_ref()).tcp_user_timeout();
            assert_eq!(timeout.unwrap(), Some(Duration::from_secs(expected_s)));
        }
    }
}
