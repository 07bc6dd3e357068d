//! The WebSocket transport, for hubs behind an HTTP proxy. Maps each text message to one line of a
//! byte stream.

use crate::transport::tls::HubStream;
use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;
use std::io::{self, ErrorKind, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Bytes, Error, Message};

/// The read size in bytes. Kept small because tungstenite zeroes the buffer before each read.
const READ_SIZE: usize = 16 << 10;

/// An established WebSocket connection that a single task reads and writes.
#[derive(Debug)]
pub(crate) struct WebSocket {
    pub(crate) socket: HubStream,
    state: Mutex<WebSocketState>,
}

#[derive(Debug)]
struct WebSocketState {
    framing: WebSocketContext,
    /// The unread part of the current message. If it is empty, only the terminating newline remains
    /// to be returned.
    incoming: Option<Bytes>,
    /// An incomplete outgoing line.
    outgoing: Vec<u8>,
}

impl WebSocket {
    /// Wraps a socket after the handshake. `unread` holds any bytes received beyond the handshake
    /// response.
    pub(crate) fn new(socket: HubStream, unread: Vec<u8>) -> Self {
        // The hub does not fragment its messages, so a frame may be as large as a message.
        let config = WebSocketConfig::default().read_buffer_size(READ_SIZE);
        let config = config.max_frame_size(config.max_message_size);
        let framing = WebSocketContext::from_partially_read(unread, Role::Client, Some(config));
        WebSocket {
            socket,
            state: Mutex::new(WebSocketState {
                framing,
                incoming: None,
                outgoing: Vec::new(),
            }),
        }
    }

    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.state.lock();
        let mut rest = loop {
            if let Some(rest) = state.incoming.take() {
                break rest;
            }
            match ready!(to_poll(
                state.framing.read(&mut NonBlocking(&self.socket, cx))
            ))? {
                Message::Close(_) => return Poll::Ready(Ok(0)),
                Message::Text(text) => state.incoming = Some(text.into()),
                _ => {}
            }
        };

        let length = rest.len().min(buf.len());
        buf[..length].copy_from_slice(&rest.split_to(length));
        let Some(end) = buf.get_mut(length) else {
            state.incoming = Some(rest);
            return Poll::Ready(Ok(length));
        };
        *end = b'\n';
        Poll::Ready(Ok(length + 1))
    }

    /// Flushes earlier data, then accepts all of `bytes`.
    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx))?;

        let state = &mut *self.state.lock();
        let mut socket = NonBlocking(&self.socket, cx);
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            state.outgoing.extend_from_slice(chunk);
            if state.outgoing.pop_if(|last| *last == b'\n').is_some() {
                let line = String::from_utf8(std::mem::take(&mut state.outgoing))
                    .map_err(io::Error::other)?;
                // A message that would block stays in the write buffer.
                let _ = to_poll(state.framing.write(&mut socket, line.into()))?;
            }
        }
        Poll::Ready(Ok(bytes.len()))
    }

    pub(crate) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut socket = NonBlocking(&self.socket, cx);
        to_poll(self.state.lock().framing.flush(&mut socket))
    }

    /// Sends a close frame if that is possible without blocking.
    pub(crate) fn close(&self) {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut socket = NonBlocking(&self.socket, &mut cx);
        let _ = self.state.lock().framing.close(&mut socket, None);
    }
}

fn to_poll<T>(result: Result<T, Error>) -> Poll<io::Result<T>> {
    match result {
        Ok(value) => Poll::Ready(Ok(value)),
        Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
        Err(Error::Io(error)) => Poll::Ready(Err(error)),
        Err(error) => Poll::Ready(Err(io::Error::other(error))),
    }
}

/// Adapts an asynchronous socket to tungstenite: `Pending` becomes `WouldBlock`, with the task's
/// waker registered.
struct NonBlocking<'a, 'b>(&'a HubStream, &'a mut Context<'b>);

fn from_poll<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl Read for NonBlocking<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        from_poll(Pin::new(&mut self.0).poll_read(self.1, buf))
    }
}

impl Write for NonBlocking<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        from_poll(Pin::new(&mut self.0).poll_write(self.1, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        from_poll(Pin::new(&mut self.0).poll_flush(self.1))
    }
}
