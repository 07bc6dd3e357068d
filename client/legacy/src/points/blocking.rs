//! The baseline server for the `hubbub legacy points` load test.
//!
//! Like the protocol's original server, it uses blocking I/O and serves one client at a time.

use hubbub_shared::legacy::points::{RANDOM_LEN, encode_response};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The listen backlog, as in the original server.
pub(super) const BACKLOG: i32 = 128;
/// The timeout for the dummy connection that unblocks `accept` during shutdown.
const WAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// A blocking points server that runs on a background thread and stops when dropped.
pub(super) struct BlockingServer {
    addr: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl BlockingServer {
    /// Starts the server on a free loopback port.
    pub(super) fn start() -> io::Result<BlockingServer> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        // Listening again replaces the standard library's backlog.
        rustix::net::listen(&listener, BACKLOG)?;
        let addr = listener.local_addr()?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::Builder::new()
            .name("blocking".into())
            .spawn(move || {
                for client in listener.incoming() {
                    if stopped.load(Ordering::Relaxed) {
                        return;
                    }
                    // Ignore errors, because the load test counts them on the client side.
                    let _ = client.and_then(serve);
                }
            })?;
        Ok(BlockingServer {
            addr,
            stop,
            thread: Some(thread),
        })
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for BlockingServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // Connect once to unblock `accept`, so that the thread sees the flag.
        let woken = TcpStream::connect_timeout(&self.addr, WAKE_TIMEOUT).is_ok();
        if let Some(thread) = self.thread.take()
            && woken
        {
            let _ = thread.join();
        }
    }
}

fn serve(mut client: TcpStream) -> io::Result<()> {
    let mut random = [0; RANDOM_LEN];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    client.write_all(&encode_response(&random))
}

#[cfg(test)]
mod tests {
    use super::super::response::fetch_points;
    use super::*;

    #[test]
    fn serves_clients_sequentially_and_stops_on_drop() {
        let server = BlockingServer::start().expect("a free port");
        let timeout = Duration::from_secs(20);
        let fetch = |addr| async_io::block_on(fetch_points(addr, timeout));
        let first = fetch(server.addr()).expect("points");
        let second = fetch(server.addr()).expect("points");
        assert_ne!(first.bytes, second.bytes);
        let addr = server.addr();
        drop(server);
        assert!(fetch(addr).is_err(), "the listener should be closed");
    }
}
