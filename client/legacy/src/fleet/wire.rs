//! A fleet test client's line-based connection to the coordinator, the server that runs the test.

use crate::connection::{RequestError, resolve, with_timeout};
use async_std::net::TcpStream;
use futures::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use hubbub_console::connect::with_default_port;
use hubbub_console::exit::Failure;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::legacy::FLEET;
use std::io;
use std::time::Duration;

/// The maximum line length in bytes, far above any valid line.
const MAX_LINE_LEN: usize = 8 << 10;

/// The advice appended to errors when no coordinator is found.
const START_COORDINATOR_HINT: &str = "start one with: hubbubd --legacy fleet";

/// How far the client has progressed through the protocol. The stage determines the error message
/// for a lost connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FleetStage {
    /// The client has requested an id and has no response yet.
    IdRequested,
    /// The client is queued, because the maximum number of clients is already running.
    Queued,
    /// The client has an id but has not started writing.
    IdAssigned,
    /// The writer process is writing files.
    Writing,
}

/// The connection to the coordinator.
pub(super) struct CoordinatorLink {
    /// The coordinator's address, as `HOST:PORT`.
    pub addr: String,
    stream: TcpStream,
    pub stage: FleetStage,
    pub lines: Lines<TcpStream>,
}

impl CoordinatorLink {
    /// Connects to `at`, or to the default address.
    pub(super) async fn connect(
        at: Option<&str>,
        timeout: Duration,
    ) -> Result<CoordinatorLink, Failure> {
        let at = &at.map_or_else(
            || FLEET.addr().to_string(),
            |at| with_default_port(at, FLEET.port),
        );
        let connect_failure = |reason: String| {
            Failure::no_connection(format!(
                "no coordinator at {at}: {reason}; {START_COORDINATOR_HINT}"
            ))
        };
        let addrs = resolve(at, timeout).await?;
        let connecting = with_timeout(timeout, TcpStream::connect(&*addrs));
        let stream = connecting.await.map_err(|error| match error {
            RequestError::Io(error) => connect_failure(error.to_string()),
            _ => connect_failure("connection timed out".to_owned()),
        })?;
        // Disable Nagle's algorithm so that heartbeats are not delayed.
        let _ = stream.set_nodelay(true);
        Ok(Self {
            addr: at.to_owned(),
            lines: Lines::new(stream.clone()),
            stream,
            stage: FleetStage::IdRequested,
        })
    }

    /// Sends one line.
    pub(super) async fn send(&mut self, line: &str) -> Result<(), Failure> {
        let sent = self.stream.write_all(format!("{line}\n").as_bytes()).await;
        sent.map_err(|error| self.connection_lost_error(&error.to_string()))
    }

    /// Receives the next line.
    pub(super) async fn recv(&mut self) -> Result<String, Failure> {
        match self.lines.next().await {
            Ok(Some(line)) => Ok(line),
            Ok(None) => Err(self.connection_lost_error("connection closed by peer")),
            Err(error) => Err(self.connection_lost_error(&error.to_string())),
        }
    }

    /// Creates the error for an invalid response to the ID request (`get_cid`). Such a response
    /// suggests that the server is not a coordinator.
    pub(super) fn not_a_coordinator_error(&self, response: &str) -> Failure {
        let message = format!(
            "no coordinator at {}: unexpected response {}; {START_COORDINATOR_HINT}",
            self.addr,
            escape_text(response)
        );
        Failure::no_connection(message)
    }

    fn connection_lost_error(&self, reason: &str) -> Failure {
        let addr = &self.addr;
        let message = match self.stage {
            FleetStage::IdRequested => format!(
                "no id from {addr} ({reason}), so nothing was written: it is not a coordinator, \
                 or its queue is full; {START_COORDINATOR_HINT}"
            ),
            FleetStage::Queued => {
                format!(
                    "the coordinator disconnected while this client was queued ({reason}); \
                     nothing was written"
                )
            }
            FleetStage::IdAssigned => format!(
                "the coordinator disconnected before the test started ({reason}); nothing was \
                 written"
            ),
            FleetStage::Writing => {
                format!(
                    "the coordinator disconnected ({reason}); writing was stopped and the files \
                     were removed"
                )
            }
        };
        Failure::no_connection(message)
    }
}

/// A cancel-safe line reader: dropping a pending [`Lines::next`] loses no data.
pub(super) struct Lines<R> {
    reader: R,
    buffer: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(super) fn new(reader: R) -> Self {
        Lines {
            reader,
            buffer: Vec::new(),
        }
    }

    /// Returns the next line without its terminator, or `None` at EOF. An unterminated last line is
    /// discarded.
    pub(super) async fn next(&mut self) -> io::Result<Option<String>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer) {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                let line = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]);
                return Ok(Some(String::from_utf8_lossy(line).into_owned()));
            }
            if self.buffer.len() > MAX_LINE_LEN {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "line too long"));
            }
            let mut chunk = [0; 1024];
            match self.reader.read(&mut chunk).await? {
                0 => return Ok(None),
                read => self.buffer.extend_from_slice(&chunk[..read]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;

    #[test]
    fn line_terminators_are_stripped() {
        let mut lines = Lines::new(&b"set_cid:100\r\nrun_tests\nunfinished"[..]);
        let mut next = || block_on(lines.next()).expect("readable");
        assert_eq!(next().as_deref(), Some("set_cid:100"));
        assert_eq!(next().as_deref(), Some("run_tests"));
        assert_eq!((next(), next()), (None, None));
    }

    #[test]
    fn overlong_line_is_rejected() {
        let mut lines = Lines::new(futures::io::repeat(b'x'));
        assert!(block_on(lines.next()).is_err());
    }
}
