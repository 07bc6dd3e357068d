//! One HTTP/1.1 exchange on a blocking stream.
//!
//! hyper speaks the protocol, because ureq cannot tolerate the malformed headers that browsers do.
//! It reads and writes only buffers, so it needs no runtime, and the stream keeps its own deadline.

use super::chunks::ChunkRepair;
use super::head::{self, Head};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{Builder, Connection};
use hyper::rt::ReadBufCursor;
use hyper::{Request, Response};
use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The size limit of a response's headers, as in Chromium.
const MAX_HEADER_BYTES: usize = 256 << 10;
const MAX_HEADERS: usize = 1000;
/// How much is read from the stream at once.
const READ_BYTES: usize = 8 << 10;

/// Sends `request`, and returns the response once its headers have arrived.
///
/// Fails with the error of `stream`, or with one that wraps a [`hyper::Error`].
pub(super) fn send<S: Read + Write>(
    stream: S,
    request: Request<()>,
) -> io::Result<Response<BodyReader<S>>> {
    let buffers = SharedBuffers::default();
    let handshake = Builder::new()
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .max_header_size(MAX_HEADER_BYTES)
        .max_headers(MAX_HEADERS)
        // Some devices understand only the spelling of browsers.
        .title_case_headers(true)
        .handshake(buffers.clone());
    let handshake = futures::executor::block_on(handshake);
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;

    let mut driver = Driver {
        stream,
        buffers,
        connection: Some(connection),
    };
    let mut response = pin!(sender.send_request(request.map(|()| String::new())));
    let response = driver.run(|context| response.as_mut().poll(context))?;
    Ok(response.map_err(io::Error::other)?.map(|body| BodyReader {
        driver,
        body,
        chunk: Bytes::new(),
    }))
}

/// The body of a response, without its framing.
pub(super) struct BodyReader<S> {
    driver: Driver<S>,
    body: Incoming,
    /// The unread rest of the latest frame.
    chunk: Bytes,
}

impl<S: Read + Write> Read for BodyReader<S> {
    /// Fails with [`ErrorKind::ConnectionAborted`] if the body breaks off or its framing is invalid.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let mut body = Pin::new(&mut self.body);
            match (self.driver).run(|context| body.as_mut().poll_frame(context))? {
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                Some(Err(_)) => return Err(ErrorKind::ConnectionAborted.into()),
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.chunk.len());
        buffer[..len].copy_from_slice(&self.chunk.split_to(len));
        Ok(len)
    }
}

/// Moves bytes between a stream and hyper.
struct Driver<S> {
    stream: S,
    buffers: SharedBuffers,
    /// `None` once it has ended. Dropping it ends the response.
    connection: Option<Connection<SharedBuffers, String>>,
}

impl<S: Read + Write> Driver<S> {
    /// Runs the connection until `poll` is ready. Waits for input only if nothing else helps.
    fn run<T>(&mut self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> io::Result<T> {
        let mut context = Context::from_waker(Waker::noop());
        // hyper parses a body only after it has been asked for it.
        if let Poll::Ready(output) = poll(&mut context) {
            return Ok(output);
        }
        loop {
            // The errors of the connection also reach the response or its body.
            (self.connection).take_if(|running| Pin::new(running).poll(&mut context).is_ready());
            if let Poll::Ready(output) = poll(&mut context) {
                return Ok(output);
            }
            self.transfer()?;
        }
    }

    /// Sends all output, and waits for more input.
    fn transfer(&mut self) -> io::Result<()> {
        let mut buffers = self.buffers.0.borrow_mut();
        if buffers.is_closed {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        if !buffers.output.is_empty() {
            self.stream
                .write_all(&std::mem::take(&mut buffers.output))?;
            self.stream.flush()?;
        }

        let mut input = [0; READ_BYTES];
        let len = match self.stream.read(&mut input) {
            // Like browsers, accept that a server closes a connection without TLS's `close_notify`.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            result => result?,
        };
        buffers.receive(&input[..len]);
        Ok(())
    }
}

#[derive(Default)]
struct Buffers {
    input: Vec<u8>,
    output: Vec<u8>,
    /// Whether the head of the response has arrived. Until then, hyper gets no input.
    has_head: bool,
    /// Whether the input has ended.
    is_closed: bool,
    /// `Some` in a chunked body.
    chunks: Option<ChunkRepair>,
}

impl Buffers {
    /// Adds `bytes` to the input, and repairs it. No bytes are its end.
    fn receive(&mut self, bytes: &[u8]) {
        self.is_closed = bytes.is_empty();
        match &mut self.chunks {
            Some(chunks) => chunks.copy(bytes, &mut self.input),
            None => self.input.extend_from_slice(bytes),
        }
        if self.has_head {
            return;
        }
        match head::repair(&mut self.input, bytes.len()) {
            Head::Partial if self.input.len() <= MAX_HEADER_BYTES && !self.is_closed => return,
            Head::Partial | Head::Other => {}
            Head::Chunked(start) => {
                let body = self.input.split_off(start);
                let chunks = self.chunks.insert(ChunkRepair::new());
                chunks.copy(&body, &mut self.input);
            }
        }
        self.has_head = true;
    }
}

/// What hyper takes for its socket.
#[derive(Clone, Default)]
struct SharedBuffers(Rc<RefCell<Buffers>>);

impl hyper::rt::Read for SharedBuffers {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffers = self.0.borrow_mut();
        if !buffers.has_head || buffers.input.is_empty() && !buffers.is_closed {
            return Poll::Pending;
        }
        let len = cursor.remaining().min(buffers.input.len());
        cursor.put_slice(buffers.input.drain(..len).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for SharedBuffers {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.borrow_mut().output.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
