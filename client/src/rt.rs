//! The async runtime facade. The library uses async-std's sockets, tasks and timers only through
//! this module.

use std::future::Future;
use std::io;
use std::time::Duration;

pub(crate) use async_std::net::TcpStream;
pub(crate) use async_std::task::{JoinHandle, sleep, spawn, spawn_blocking, yield_now};

/// Connects to `HOST:PORT`, trying each resolved address. Disables Nagle's algorithm, because
/// writes are already batched.
pub(crate) async fn connect(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the output of `future`, or `None` if it does not complete within `duration`.
pub(crate) async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
    async_std::future::timeout(duration, future).await.ok()
}
