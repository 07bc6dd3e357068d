//! Providing a service: receiving requests and responding to them.

use crate::client::Client;
use crate::connection::line::CommandLine;
use crate::error::Error;
use crate::queue::{QueueItem, QueueReceiver};
use futures::Stream;
use hubbub_shared::protocol::event::Request;
use hubbub_shared::{Code, ProtocolError};
use serde::Serialize;
use serde_json::value::RawValue;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The capacity of a service's request queue. When the queue is full, further requests fail
/// immediately, because the provider would respond to them too late.
pub(crate) const MAX_REQUESTS: usize = 1_000;
/// Capacity of a service's request queue in bytes.
pub(crate) const MAX_BYTES: usize = 16 << 20;

impl QueueItem for Request {
    fn cost(&self) -> usize {
        // 256 bytes is an estimate of the memory used by the other fields.
        256 + self.data.get().len()
    }
}

/// A stream of [`IncomingRequest`]s, returned by [`Client::serve`].
///
/// Dropping the stream unregisters the service.
///
/// ```no_run
/// use futures::StreamExt;
/// use hubbub_client::Client;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let mut requests = client.serve("double", "doubles a number").await?;
/// while let Some(request) = requests.next().await {
///     match serde_json::from_str::<i64>(request.data.get()) {
///         Ok(number) => request.respond(number * 2).await?,
///         Err(error) => request.fail(&error.to_string()).await?,
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct Requests {
    pub(crate) client: Client,
    pub(crate) service: String,
    pub(crate) receiver: QueueReceiver<Request>,
}

impl Requests {
    /// Returns the error that ended the service, if any.
    ///
    /// This is set when the client loses a required permission, when its credentials are revoked,
    /// or when the service cannot be restored after a reconnect.
    pub fn error(&self) -> Option<ProtocolError> {
        self.receiver.error()
    }

    /// Unregisters the service and waits for the hub to confirm. Requests that are still queued
    /// go to another provider, or fail if there is none.
    ///
    /// # Errors
    /// Returns [`Error::Timeout`] or [`Error::Disconnected`] if no confirmation arrives. The
    /// service ends regardless.
    pub async fn unserve(self) -> Result<(), Error> {
        let client = self.client.clone();
        drop(self);
        client.ping().await
    }
}

impl Stream for Requests {
    type Item = IncomingRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<IncomingRequest>> {
        let request = Pin::new(&mut self.receiver).poll_next(cx);
        request.map(|request| request.map(|request| IncomingRequest::new(request, &self.client)))
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        // If the hub has already ended this service, do not unregister it. The client may have
        // registered a new service with the same name since then.
        if !self.receiver.is_ended() {
            self.client.end_service(&self.service);
        }
        for request in self.receiver.drain() {
            self.client
                .send_and_forget(CommandLine::release_request(&request.request_id));
        }
    }
}

/// A request to a service that this client provides.
///
/// Complete it with [`Self::respond`] or [`Self::fail`]. Dropping it instead sends an error
/// response, so that the caller does not have to wait for a timeout.
#[derive(Debug)]
pub struct IncomingRequest {
    /// The name of the requested service.
    pub service: String,
    /// The caller's name.
    pub from: String,
    /// The payload, as raw JSON.
    pub data: Box<RawValue>,
    /// The ID that correlates the response with this request.
    pub request_id: String,
    responder: ResponseGuard,
}

/// Sends the response to a request, or an error response if dropped first.
#[derive(Debug)]
struct ResponseGuard {
    client: Client,
    /// Cleared once a response is being sent.
    request_id: String,
}

impl IncomingRequest {
    fn new(request: Request, client: &Client) -> Self {
        let responder = ResponseGuard {
            client: client.clone(),
            request_id: request.request_id.clone(),
        };
        IncomingRequest {
            service: request.service,
            from: request.from,
            data: request.data,
            request_id: request.request_id,
            responder,
        }
    }

    /// Asks the hub whether the caller still waits for a response. Check this before starting work
    /// that has side effects, because the request may have been queued for a long time.
    ///
    /// Returns `true` if the hub cannot tell, or does not reply in time.
    pub async fn is_wanted(&self) -> bool {
        let line = CommandLine::new("working").text("request_id", &self.request_id);
        match self.responder.client.call_raw("working", line).await {
            Err(Error::Rejected(error)) => error.code != Code::Timeout,
            // The hub reassigns the requests of a provider that has disconnected.
            Err(Error::Disconnected { .. }) => false,
            _ => true,
        }
    }

    /// Sends a response and waits for the hub to accept it.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the request is no longer pending: it timed out, the caller
    /// disconnected, or the connection that delivered it was lost.
    pub async fn respond(self, data: impl Serialize) -> Result<(), Error> {
        let line = CommandLine::new("respond")
            .text("request_id", &self.request_id)
            .value("data", data)?;
        self.responder.send(line).await
    }

    /// Sends an error response and waits for the hub to accept it.
    ///
    /// # Errors
    /// See [`Self::respond`].
    pub async fn fail(self, error: &str) -> Result<(), Error> {
        let line = CommandLine::respond_error(&self.request_id, error);
        self.responder.send(line).await
    }
}

impl ResponseGuard {
    async fn send(mut self, line: CommandLine) -> Result<(), Error> {
        // Clear the ID so that `drop` does not also send an error response. Either this response
        // reaches the hub, or the connection is lost and the request fails anyway.
        self.request_id.clear();
        self.client.call_raw("respond", line).await.map(drop)
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        if !self.request_id.is_empty() {
            let reason = "the provider dropped the request";
            let line = CommandLine::respond_error(&self.request_id, reason);
            self.client.send_and_forget(line);
        }
    }
}
