//! Drives hyper on a client connection and enforces the hub's timeouts, until the connection closes
//! or switches protocols.

use super::request::MAX_HEAD;
use super::response::Response;
use super::session::{HttpContext, HttpSession, Successor};
use super::transport::{HttpActivity, SharedSocket, Transport};
use futures::future::{BoxFuture, FutureExt};
use hubbub_broker::{Client, Stream, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, Protocol, TakeoverOutcome};
use hubbub_net::writer::{SocketWriter, WriteTarget};
use hubbub_net::{rt, supervisor};
use hubbub_shared::clock;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

/// The size limit of hyper's read buffer and of its write buffer. hyper stops polling a response
/// body while the write buffer is full.
const MAX_BUFFER: usize = 2 * MAX_HEAD;
/// The number of pipelined requests in a batch. To keep pipelining fast, only the first request of
/// each batch waits until the messages that it published have been flushed to subscribers.
const PIPELINE_BATCH: usize = 32;

/// The [`Protocol`] of an HTTP client. It hands the connection over to hyper.
pub struct HttpConnection {
    shared: Arc<HttpContext>,
    client: Arc<Client>,
    /// Whether hyper has taken over the connection.
    is_finished: bool,
    is_redirecting: bool,
}

impl HttpConnection {
    /// Creates the protocol and redirects the client's output to an in-memory pipe. Message streams
    /// are read from that pipe.
    pub fn new(shared: &Arc<HttpContext>, client: &Arc<Client>) -> HttpConnection {
        client.redirect();
        client.set_format(&crate::FORMAT);
        HttpConnection {
            shared: shared.clone(),
            client: client.clone(),
            is_finished: false,
            is_redirecting: false,
        }
    }

    /// Like [`HttpConnection::new`], for a client of a dedicated HTTP listener.
    pub fn on_http_port(shared: &Arc<HttpContext>, client: &Arc<Client>) -> HttpConnection {
        HttpConnection {
            is_redirecting: shared.web.redirects_http,
            ..HttpConnection::new(shared, client)
        }
    }
}

impl Protocol for HttpConnection {
    fn on_data(&mut self, _: &mut TurnContext, _: Input<'_>) -> usize {
        0
    }

    fn is_finished(&self) -> bool {
        self.is_finished
    }

    fn take_over(
        &mut self,
        writer: &Arc<SocketWriter>,
        unread: &mut Vec<u8>,
    ) -> Option<BoxFuture<'static, TakeoverOutcome>> {
        self.is_finished = true;
        let unread = std::mem::take(unread);
        let transport = Transport::new(writer.broker.clone(), self.client.clone(), unread);
        let socket = transport.socket.clone();
        let successor = Arc::default();
        let session = HttpSession::new(&self.shared, &socket, &successor);
        let next_completion = Arc::<Mutex<_>>::default();
        let service = HttpService {
            session: Arc::new(futures::lock::Mutex::new(session)),
            socket: socket.clone(),
            completion: next_completion.clone(),
            is_redirecting: self.is_redirecting,
        };

        let http = http1::Builder::new()
            // `printf … | nc` shuts down its write side before reading the response.
            .half_close(true)
            // Some embedded clients compare header names case-sensitively.
            .title_case_headers(true)
            // hyper's timer would add system calls to every request, so `HttpDriver::poll_timeout`
            // enforces the timeouts instead.
            .header_read_timeout(None)
            .max_header_size(MAX_HEAD)
            .max_buf_size(MAX_BUFFER)
            .serve_connection(transport, service);
        let driver = Box::new(HttpDriver {
            http,
            result: None,
            socket,
            writer: writer.clone(),
            client: self.client.clone(),
            next_completion,
            completion: None,
            timer: rt::LazyTimer::default(),
            last_progress_at_close: None,
        });
        Some(driver.serve(successor).boxed())
    }
}

/// The hyper service that passes each request to the connection's [`HttpSession`].
struct HttpService {
    /// Locked from the start of a request until its
    /// [`ResponseTask`](super::session::completion::ResponseTask) has finished. A completion is
    /// work that continues while the response body is being sent.
    session: Arc<futures::lock::Mutex<HttpSession>>,
    socket: Arc<SharedSocket>,
    /// Passes a response's completion to the [`HttpDriver`].
    completion: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    /// Whether the connection serves only redirects and ACME challenges.
    is_redirecting: bool,
}

impl hyper::service::Service<hyper::Request<Incoming>> for HttpService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn call(&self, request: hyper::Request<Incoming>) -> Self::Future {
        let mut activity = self.socket.activity.lock();
        activity.awaits_head = false;
        activity.last_progress = clock::now();
        let pipeline_index = activity.requests_since_read;
        activity.requests_since_read += 1;

        let session = self.session.clone();
        let completion_slot = self.completion.clone();
        let is_redirecting = self.is_redirecting;
        Box::pin(async move {
            let is_batched = !pipeline_index.is_multiple_of(PIPELINE_BATCH);
            if pipeline_index > 0 {
                // A single read may contain a thousand pipelined requests, so let other connections
                // run between them.
                rt::acquire_time_slice().await;
            }
            let mut session = session.lock_owned().await;
            if is_redirecting {
                let (head, _body) = request.into_parts();
                return Ok(Box::pin(session.redirect_or_answer_challenge(&head)).await);
            }
            session.is_batched = is_batched;
            let response = session.handle(request).await;
            session.socket.activity.lock().is_streaming = response.size_hint().exact().is_none();
            if let Some(completion) = session.completion.take() {
                *completion_slot.lock() = Some(Box::pin(async move {
                    session.complete_response(completion).await
                }));
            } else if pipeline_index == 0 && session.count_request() {
                // Other connections are active, so let them run before responding. Otherwise this
                // client's next request would interrupt them, which costs a context switch.
                rt::yield_now().await;
            }
            Ok(response)
        })
    }
}

/// Polls a hyper connection together with its timeouts and response completions.
struct HttpDriver {
    http: http1::Connection<Transport, HttpService>,
    /// The result of `http`, held until the remaining responses have been sent.
    result: Option<hyper::Result<()>>,
    socket: Arc<SharedSocket>,
    writer: Arc<SocketWriter>,
    client: Arc<Client>,
    /// The completion of the most recently started response, set by [`HttpService`].
    next_completion: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    /// The completion of the response currently being sent.
    completion: Option<BoxFuture<'static, ()>>,
    timer: rt::LazyTimer,
    /// The value of `last_progress` at the first blocked write after the hub closed the client. The
    /// stall timeout runs from this time, so a closed client cannot extend it by reading slowly.
    last_progress_at_close: Option<Instant>,
}

impl HttpDriver {
    /// Serves requests until the connection closes or a handler stores another protocol in
    /// `successor`.
    async fn serve(
        mut self: Box<Self>,
        successor: Arc<Mutex<Option<Successor>>>,
    ) -> TakeoverOutcome {
        let outcome = poll_fn(|context| {
            self.client.waker.register(context.waker());
            if !self.client.outbox.is_open() {
                Pin::new(&mut self.http).graceful_shutdown();
            }
            let enforce_idle_timeout = true;
            match self.poll(context, enforce_idle_timeout) {
                Poll::Pending if matches!(*successor.lock(), Some(Successor::Body(_))) => {
                    Poll::Ready(None)
                }
                polled => polled.map(Some),
            }
        });
        let outcome = outcome.await;
        let successor = successor.lock().take();

        match (outcome, successor) {
            (None, Some(Successor::Body(protocol))) => {
                // hyper does not read while it sends a response, so it cannot detect a disconnect.
                // The new protocol does that, while hyper keeps sending the body in a separate
                // task.
                rt::spawn(async move {
                    let result = supervisor::isolate_task(poll_fn(|context| {
                        let enforce_idle_timeout = false;
                        self.poll(context, enforce_idle_timeout).map(Some)
                    }))
                    .await;
                    self.close(result.unwrap_or(Err("internal error")));
                    // The protocol may be waiting for the pipe to drain.
                    self.client.outbox.fail();
                    self.client.waker.wake();
                });
                TakeoverOutcome::Switched(protocol, Vec::new())
            }
            (Some(Ok(())), Some(Successor::Upgrade(protocol))) => {
                self.client.admission.lock().set_http_bytes(0);
                let http1::Parts { read_buf, io, .. } = self.http.into_parts();
                io.socket.pipe.detach();
                TakeoverOutcome::Switched(protocol, [read_buf, io.unread].concat())
            }
            (outcome, _) => TakeoverOutcome::Closed(self.close(outcome.unwrap_or(Ok(())))),
        }
    }

    /// Polls the connection until it ends. The error is the close reason to record for the client.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        enforce_idle_timeout: bool,
    ) -> Poll<Result<(), &'static str>> {
        if self.result.is_none() {
            match self.http.poll_unpin(context) {
                Poll::Ready(result) => self.result = Some(result),
                Poll::Pending => self.poll_completion(context),
            }
        }

        let is_drained = self
            .socket
            .poll_drain(context)
            .map_err(|_| "connection reset")?
            .is_ready();
        let Some(result) = self.result.take_if(|_| is_drained) else {
            let bytes = self.socket.activity.lock().memory_size();
            self.client.admission.lock().set_http_bytes(bytes);
            self.writer.charge(&self.client, 0);
            return self.poll_timeout(context, enforce_idle_timeout);
        };

        Poll::Ready(match (result, self.socket.activity.lock().failure) {
            (_, Some(failure)) => Err(failure),
            // After a parse error, hyper has already sent an error response.
            (Err(error), _) if error.is_parse() || error.is_incomplete_message() => {
                let broker = &self.writer.broker;
                broker.log_failure(&self.client, &error.to_string());
                Ok(())
            }
            (result, _) => result.map_err(|_| "connection reset"),
        })
    }

    /// Polls the completion of the current response, if any.
    fn poll_completion(&mut self, context: &mut Context<'_>) {
        if self.completion.is_none() {
            self.completion = self.next_completion.lock().take();
        }
        if let Some(completion) = &mut self.completion
            && completion.poll_unpin(context).is_ready()
        {
            self.completion = None;
        }
    }

    /// Resolves when the client has not read any output for `--stall-timeout`, or has not sent a
    /// request for `--idle-timeout`.
    fn poll_timeout(
        &mut self,
        context: &mut Context<'_>,
        enforce_idle_timeout: bool,
    ) -> Poll<Result<(), &'static str>> {
        let limits = &self.writer.broker.limits;
        loop {
            let HttpActivity {
                mut last_progress,
                is_write_blocked,
                ..
            } = *self.socket.activity.lock();
            if is_write_blocked && !self.client.outbox.is_open() {
                last_progress = *self.last_progress_at_close.get_or_insert(last_progress);
            }
            let timeout_s = if is_write_blocked {
                limits.stall_timeout_s
            } else {
                limits.idle_timeout_s
            };
            let deadline = (is_write_blocked || enforce_idle_timeout)
                .then(|| last_progress + Duration::from_secs(timeout_s));
            ready!(self.timer.poll(deadline, context));

            if is_write_blocked {
                self.client
                    .on_stalled(&self.writer, Duration::from_secs(timeout_s));
                return Poll::Ready(Err("connection timed out"));
            }
            if !self.client.is_waiting() && self.client.outbox.queued() == 0 {
                // Browsers open connections speculatively, so an idle timeout is not an error.
                return Poll::Ready(Ok(()));
            }
            self.socket.activity.lock().last_progress = clock::now();
        }
    }

    /// Shuts down the socket and returns the close reason.
    fn close(&self, result: Result<(), &'static str>) -> &'static str {
        self.socket.pipe.shutdown(Shutdown::Both);
        if let Some(stream) = self.client.stream() {
            stream.shutdown(if result.is_ok() {
                Shutdown::Write
            } else {
                Shutdown::Both
            });
        }
        result.err().unwrap_or(CLOSED_BY_CLIENT)
    }
}
