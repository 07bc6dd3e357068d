//! The server that `hubbub legacy points` compares with. Like the old server, it blocks: it accepts one client,
//! writes the response, closes, and only then accepts the next.

use hubbub_shared::points::{encode_response, RANDOM_LEN};
use rustix::net::{bind, listen, socket_with, sockopt, AddressFamily, SocketFlags, SocketType};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Connections that may wait to be accepted: the old server's number.
pub const BACKLOG: i32 = 128;
/// How long stopping it waits for the connection that wakes it.
const WAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// The server, in a thread. Dropping it ends it.
pub struct BlockingServer {
    addr: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl BlockingServer {
    /// Starts it on a free port.
    pub fn start() -> io::Result<BlockingServer> {
        let listener = listen_with_backlog(BACKLOG)?;
        let addr = listener.local_addr()?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::Builder::new().name("blocking".into()).spawn(move || {
            for client in listener.incoming() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                // What becomes of one client is for that client to report.
                let _ = client.and_then(serve);
            }
        })?;
        Ok(BlockingServer { addr, stop, thread: Some(thread) })
    }

    /// Where it is.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for BlockingServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let woken = TcpStream::connect_timeout(&self.addr, WAKE_TIMEOUT).is_ok();
        if let Some(thread) = self.thread.take().filter(|_| woken) {
            let _ = thread.join();
        }
    }
}

fn serve(mut client: TcpStream) -> io::Result<()> {
    let mut random = [0; RANDOM_LEN];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    client.write_all(&encode_response(&random))
}

/// The standard library's own listener leaves the backlog to the library's version.
fn listen_with_backlog(backlog: i32) -> io::Result<TcpListener> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
    listen(&socket, backlog)?;
    Ok(TcpListener::from(socket))
}

#[cfg(test)]
mod tests {
    use super::super::answer::fetch_points;
    use super::*;

    #[test]
    fn serves_clients_sequentially_and_stops_on_drop() {
        let server = BlockingServer::start().expect("a free port");
        let timeout = Duration::from_secs(20);
        let fetch = |addr| async_io::block_on(fetch_points(addr, timeout));
        let (first, second) = (fetch(server.addr()).expect("points"), fetch(server.addr()).expect("points"));
        assert_ne!(first.bytes, second.bytes);
        let addr = server.addr();
        drop(server);
        assert!(fetch(addr).is_err(), "nobody listens any more");
    }
}
