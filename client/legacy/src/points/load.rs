//! The load generator for `hubbub legacy points --clients`. It runs many concurrent clients on one
//! thread and classifies their results.

use super::response::fetch_points;
use crate::connection::{CLOSED_MESSAGE, RequestError};
use futures::stream::{self, StreamExt};
use hubbub_console::latency::Latencies;
use hubbub_shared::clock;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Why a client was not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Refused,
    Reset,
    /// The connection was closed before any data arrived. A server does this when it has reached
    /// its connection limit.
    Closed,
    TimedOut,
    /// The response was truncated or malformed.
    WrongBytes,
    /// Any other error, such as port exhaustion or an unreachable network.
    Other,
}

/// The table heading and the JSON key of each [`FailureKind`], in the order of its variants.
pub(super) const FAILURE_KINDS: [(&str, &str); 6] = [
    ("REFUSED", "refused"),
    ("RESET", "reset"),
    ("CLOSED", "closed"),
    ("TIMED OUT", "timed_out"),
    ("WRONG BYTES", "wrong_bytes"),
    ("OTHER", "other"),
];

/// The result of a load test against one server.
#[derive(Debug, Default)]
pub(super) struct LoadResult {
    pub clients: u64,
    /// The time from connecting to the end of the response, for each served client.
    pub latencies: Latencies,
    /// Failure counts, in the order of [`FAILURE_KINDS`].
    pub failed: [u64; FAILURE_KINDS.len()],
    /// The message of the first failure.
    pub first_failure: Option<String>,
    /// The peak number of clients that were connecting or connected.
    pub peak_concurrency: u64,
    pub elapsed: Duration,
}

impl LoadResult {
    /// Returns the number of clients that were served.
    pub(super) fn served(&self) -> u64 {
        self.latencies.count()
    }

    /// Returns the number of clients that failed with `kind`.
    pub(super) fn failure_count(&self, kind: FailureKind) -> u64 {
        self.failed[kind as usize]
    }

    fn record_failure(&mut self, error: RequestError) {
        self.failed[classify(&error) as usize] += 1;
        self.first_failure.get_or_insert_with(|| match error {
            RequestError::Io(error) => error.to_string(),
            RequestError::Timeout(timeout) => {
                format!("no response within {}", humantime::format_duration(timeout))
            }
            RequestError::Closed => CLOSED_MESSAGE.to_owned(),
            RequestError::Truncated(message) | RequestError::Protocol(message) => message,
        });
    }
}

fn classify(error: &RequestError) -> FailureKind {
    match error {
        RequestError::Timeout(_) => FailureKind::TimedOut,
        RequestError::Closed => FailureKind::Closed,
        RequestError::Truncated(_) | RequestError::Protocol(_) => FailureKind::WrongBytes,
        RequestError::Io(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => FailureKind::Refused,
            io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe => FailureKind::Reset,
            // The kernel's connect timeout expired.
            io::ErrorKind::TimedOut => FailureKind::TimedOut,
            _ => FailureKind::Other,
        },
    }
}

/// Runs `clients` clients, at most `concurrency` at a time, and increments `completed` as each one
/// finishes.
pub(super) async fn run_load(
    addr: SocketAddr,
    clients: u64,
    concurrency: u64,
    timeout: Duration,
    completed: &AtomicU64,
) -> LoadResult {
    let in_flight = Cell::new(0);
    let peak = Cell::new(0);
    let run_client = || async {
        let start = clock::now();
        in_flight.set(in_flight.get() + 1);
        peak.set(peak.get().max(in_flight.get()));
        let fetched = fetch_points(addr, timeout).await;
        in_flight.set(in_flight.get() - 1);
        fetched.map(|_| clock::since(start))
    };

    let mut result = LoadResult {
        clients,
        ..LoadResult::default()
    };
    let start = clock::now();
    let requests = stream::iter(0..clients).map(|_| run_client());
    let mut running = requests.buffer_unordered(concurrency as usize);
    while let Some(finished) = running.next().await {
        match finished {
            Ok(latency) => result.latencies.record(latency),
            Err(error) => result.record_failure(error),
        }
        completed.fetch_add(1, Ordering::Relaxed);
    }

    result.elapsed = clock::since(start);
    result.peak_concurrency = peak.get();
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::legacy::points::encode_response;
    use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    /// Spawns a server that calls `serve` for one client at a time.
    fn spawn_server(serve: impl Fn(TcpStream) + Send + 'static) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("an address");
        std::thread::spawn(move || listener.incoming().flatten().for_each(serve));
        addr
    }

    fn run_test(addr: SocketAddr, clients: u64, concurrency: u64, timeout: Duration) -> LoadResult {
        async_io::block_on(run_load(
            addr,
            clients,
            concurrency,
            timeout,
            &AtomicU64::new(0),
        ))
    }

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn concurrency_limit_is_respected() {
        let addr = spawn_server(|mut client| {
            client
                .write_all(&encode_response(&[7; 16]))
                .expect("the client is connected")
        });
        let result = run_test(addr, 50, 7, TIMEOUT);
        assert_eq!(
            (result.served(), result.failed),
            (50, [0; FAILURE_KINDS.len()])
        );
        assert!(
            (1..=7).contains(&result.peak_concurrency),
            "{}",
            result.peak_concurrency
        );
        assert!(result.latencies.max() <= result.elapsed && result.first_failure.is_none());
    }

    #[test]
    fn requested_concurrency_is_reached() {
        let addr = spawn_server(|mut client| {
            client
                .write_all(&encode_response(&[7; 16]))
                .expect("the client is connected")
        });
        let result = run_test(addr, 60, 50, TIMEOUT);
        assert_eq!((result.served(), result.peak_concurrency), (60, 50));
    }

    #[test]
    fn failures_are_classified() {
        // Bind without listening, so that connections are refused and no other process can take the
        // port.
        let reserved = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        bind(&reserved, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let closed_addr = getsockname(&reserved)
            .ok()
            .and_then(|addr| addr.try_into().ok())
            .expect("an address");
        let refused = run_test(closed_addr, 3, 3, TIMEOUT);
        assert_eq!(
            (
                refused.served(),
                refused.failure_count(FailureKind::Refused)
            ),
            (0, 3)
        );
        let truncated = spawn_server(|mut client| {
            client
                .write_all(&encode_response(&[7; 16])[..80])
                .expect("the client is connected")
        });
        let truncated = run_test(truncated, 2, 2, TIMEOUT);
        assert_eq!(truncated.failure_count(FailureKind::WrongBytes), 2);
        assert_eq!(
            truncated.first_failure.as_deref(),
            Some("connection closed after 80 of 81 bytes")
        );
        let at_capacity = run_test(spawn_server(drop), 2, 2, TIMEOUT);
        assert_eq!(at_capacity.failure_count(FailureKind::Closed), 2);
        assert_eq!(
            at_capacity.first_failure.as_deref(),
            Some("connection closed before any data was received")
        );
        let connections = std::sync::Mutex::new(Vec::new());
        let unresponsive =
            spawn_server(move |client| connections.lock().expect("no panic").push(client));
        let unresponsive = run_test(unresponsive, 2, 1, Duration::from_millis(50));
        assert_eq!(
            (
                unresponsive.failure_count(FailureKind::TimedOut),
                unresponsive.peak_concurrency
            ),
            (2, 1)
        );
        let reset = spawn_server(|client| {
            // With a zero linger time, closing sends a reset.
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO))
                .expect("SO_LINGER is supported");
        });
        assert_eq!(
            run_test(reset, 2, 2, TIMEOUT).failure_count(FailureKind::Reset),
            2
        );
    }
}
