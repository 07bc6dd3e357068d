//! Runs hyper on a client connection, until the connection closes or switches protocols.
//!
//! One task does two things at a time. [`HttpDriver`] lets hyper exchange requests and responses,
//! which [`HttpService`] passes to the session. And [`next_successor`] does the work that outlasts a
//! handler, which the service sends to it as a [`FollowUp`].

use super::request::MAX_HEAD;
use super::service::{FollowUp, HttpService};
use super::session::{HttpContext, HttpSession, Successor};
use super::timeouts;
use super::transport::{SharedSocket, Transport};
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{BoxFuture, Either, FutureExt, select};
use hubbub_broker::{Client, Stream, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, Protocol, TakeoverOutcome};
use hubbub_net::writer::SocketWriter;
use hubbub_net::{rt, supervisor};
use hyper::server::conn::http1;
use std::future::poll_fn;
use std::net::Shutdown;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The size limit of hyper's read buffer and of its write buffer. hyper stops polling a response
/// body while the write buffer is full.
const MAX_BUFFER: usize = 2 * MAX_HEAD;

/// The reason for which a connection has failed, as it is recorded for the client.
type Failure = &'static str;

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
        let session = HttpSession::new(&self.shared, &socket);
        let (service, follow_ups) = HttpService::new(session, self.is_redirecting);
        let http = http1::Builder::new()
            // `printf … | nc` shuts down its write side before reading the response.
            .half_close(true)
            // Some embedded clients compare header names case-sensitively.
            .title_case_headers(true)
            // hyper's timer would add system calls to every request, unlike `timeouts`.
            .header_read_timeout(None)
            .max_header_size(MAX_HEAD)
            .max_buf_size(MAX_BUFFER)
            .serve_connection(transport, service);
        let driver = Box::new(HttpDriver {
            http,
            socket,
            writer: writer.clone(),
        });
        Some(serve(driver, follow_ups).boxed())
    }
}

/// Serves requests until the connection closes or a handler passes it to another protocol.
async fn serve(
    mut driver: Box<HttpDriver>,
    follow_ups: mpsc::Receiver<FollowUp>,
) -> TakeoverOutcome {
    let end = {
        let requests = pin!(driver.run(Phase::Requests));
        match select(requests, pin!(next_successor(follow_ups))).await {
            Either::Left((result, _)) => Either::Left(result),
            Either::Right((successor, _)) => Either::Right(successor),
        }
    };
    match end {
        Either::Left(result) => driver.close(result),
        Either::Right(Successor::Body(protocol)) => {
            // hyper does not read while it sends a response, so it cannot detect a disconnect. The
            // new protocol does that, while hyper sends the body in a separate task.
            rt::spawn(driver.send_stream());
            TakeoverOutcome::Switched(protocol, Vec::new())
        }
        // hyper finishes once it has sent `101 Switching Protocols`.
        Either::Right(Successor::Upgrade(protocol)) => match driver.run(Phase::Requests).await {
            Ok(()) => TakeoverOutcome::Switched(protocol, driver.into_unread()),
            failure => driver.close(failure),
        },
    }
}

/// Completes responses until a handler passes the connection to another protocol, and returns that.
async fn next_successor(mut follow_ups: mpsc::Receiver<FollowUp>) -> Successor {
    loop {
        match follow_ups.next().await.expect("hyper keeps its service") {
            FollowUp::Complete(mut session, task) => {
                Box::pin(session.complete_response(task)).await
            }
            FollowUp::Switch(successor) => return successor,
        }
    }
}

/// A hyper connection with the hub's timeouts and memory accounting.
struct HttpDriver {
    http: http1::Connection<Transport, HttpService>,
    socket: Arc<SharedSocket>,
    writer: Arc<SocketWriter>,
}

/// The phase of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Requests and their responses. The connection ends when it is idle or the hub closes its client.
    Requests,
    /// One open-ended response. The protocol that writes its body decides when it ends.
    Stream,
}

impl HttpDriver {
    /// Sends an open-ended response, and then closes the connection.
    async fn send_stream(mut self: Box<Self>) {
        let result = supervisor::isolate_task(self.run(Phase::Stream).map(Some)).await;
        self.close(result.unwrap_or(Err("internal error")));
        // The protocol may be waiting for the pipe to drain.
        self.socket.client.outbox.fail();
        self.socket.client.waker.wake();
    }

    /// Runs hyper until it has finished and all responses are sent, or until a timeout.
    async fn run(&mut self, phase: Phase) -> Result<(), Failure> {
        let exchange = pin!(exchange(&mut self.http, &self.socket, &self.writer, phase));
        // The timeouts depend on what hyper has just done, so they are polled second.
        let may_idle_out = phase == Phase::Requests;
        let timeout = pin!(timeouts::expire(&self.socket, &self.writer, may_idle_out));
        select(exchange, timeout).await.factor_first().0
    }

    /// Releases the socket for another protocol. Returns the bytes that were already read for it.
    fn into_unread(self: Box<Self>) -> Vec<u8> {
        self.socket.client.admission.lock().set_http_bytes(0);
        self.socket.pipe.detach();
        let http1::Parts { read_buf, io, .. } = self.http.into_parts();
        [read_buf, io.unread].concat()
    }

    /// Shuts down the socket.
    fn close(&self, result: Result<(), Failure>) -> TakeoverOutcome {
        self.socket.pipe.shutdown(Shutdown::Both);
        if let Some(stream) = self.socket.client.stream() {
            stream.shutdown(match result {
                Ok(()) => Shutdown::Write,
                Err(_) => Shutdown::Both,
            });
        }
        TakeoverOutcome::Closed {
            reason: result.err().unwrap_or(CLOSED_BY_CLIENT),
            reached_eof: self.socket.activity.lock().reached_eof,
        }
    }
}

/// Runs hyper until it has finished and all responses are sent.
async fn exchange(
    http: &mut http1::Connection<Transport, HttpService>,
    socket: &SharedSocket,
    writer: &Arc<SocketWriter>,
    phase: Phase,
) -> Result<(), Failure> {
    let client = &socket.client;
    let finished = poll_fn(|context| {
        if phase == Phase::Requests {
            client.waker.register(context.waker());
            if !client.outbox.is_open() {
                Pin::new(&mut *http).graceful_shutdown();
            }
        }
        let Poll::Ready(result) = http.poll_unpin(context) else {
            ready!(poll_output(socket, writer, context))?;
            return Poll::Pending;
        };
        Poll::Ready(Ok::<_, Failure>(result))
    });
    let result = finished.await?;
    poll_fn(|context| poll_output(socket, writer, context)).await?;

    if let Some(failure) = socket.activity.lock().failure {
        return Err(failure);
    }
    match result {
        // After a parse error, hyper has already sent an error response.
        Err(error) if error.is_parse() || error.is_incomplete_message() => {
            socket.broker.log_failure(client, &error.to_string());
            Ok(())
        }
        result => result.map_err(|_| "connection reset"),
    }
}

/// Sends the coalesced responses, and charges the client with the memory that its connection holds.
fn poll_output(
    socket: &SharedSocket,
    writer: &Arc<SocketWriter>,
    context: &mut Context<'_>,
) -> Poll<Result<(), Failure>> {
    let sent = socket.poll_drain(context).map_err(|_| "connection reset");
    let bytes = socket.activity.lock().memory_size();
    socket.client.admission.lock().set_http_bytes(bytes);
    writer.charge(&socket.client, 0);
    sent
}
