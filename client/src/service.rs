//! The provider's side of a service: requests in, replies out.

use crate::client::Client;
use crate::error::Error;
use crate::line::{self, Line};
use crate::queue::{QueueItem, Receiver};
use futures::Stream;
use hubbub_shared::event::Request;
use hubbub_shared::ProtocolError;
use serde::Serialize;
use serde_json::value::RawValue;
use std::pin::Pin;
use std::task::{Context, Poll};

/// How many requests may wait to be taken, and their bytes. Further ones are answered with an error at once. A
/// guess: a provider that is a thousand requests behind would reply too late.
pub(crate) const MAX_REQUESTS: usize = 1_000;
pub(crate) const MAX_BYTES: usize = 16 << 20;

impl QueueItem for Request {
    fn cost(&self) -> usize {
        256 + self.data.get().len()
    }
}

/// The requests to a service that this client offers, as a stream of [`IncomingRequest`]. Dropping it withdraws the
/// service.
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
///         Err(why) => request.fail(&why.to_string()).await?,
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
pub struct Requests {
    pub(crate) client: Client,
    pub(crate) service: String,
    pub(crate) receiver: Receiver<Request>,
}

impl Requests {
    /// Returns the refusal with which the hub ended the service: a right or the login was revoked, or it could not be
    /// restored after a reconnect. `None` while it is active, and if it ended for another reason.
    pub fn error(&self) -> Option<ProtocolError> {
        self.receiver.error()
    }

    /// Withdraws the service, and waits until the hub has processed that. Requests that were not taken are answered
    /// with an error.
    ///
    /// # Errors
    /// [`Error::Timeout`] and [`Error::Disconnected`]. The service has ended anyway.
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
        // After the hub has ended this service, its name may belong to a newer one.
        if !self.receiver.is_ended() {
            self.client.end_service(&self.service);
        }
        for request in self.receiver.drain() {
            drop(IncomingRequest::new(request, &self.client));
        }
    }
}

/// One request. Answer it once. Dropping it sends an error, so that the caller does not wait in vain.
#[derive(Debug)]
pub struct IncomingRequest {
    /// The name of the service.
    pub service: String,
    /// The caller's name.
    pub from: String,
    /// The payload, as it was written.
    pub data: Box<RawValue>,
    /// The id of the request.
    pub request_id: String,
    responder: Responder,
}

/// A reply that must still be sent.
#[derive(Debug)]
struct Responder {
    client: Client,
    /// Empty after the reply.
    request_id: String,
}

impl IncomingRequest {
    fn new(request: Request, client: &Client) -> Self {
        let Request { request_id, service, from, data } = request;
        let responder = Responder { client: client.clone(), request_id: request_id.clone() };
        IncomingRequest { service, from, data, request_id, responder }
    }

    /// Replies, and waits for the hub to confirm that the reply was in time.
    ///
    /// # Errors
    /// [`Error::Refused`] if the request is no longer pending: it has timed out, or the caller or the connection
    /// that it came on is gone.
    pub async fn respond(self, data: impl Serialize) -> Result<(), Error> {
        let line = Line::new("respond").text("request_id", &self.request_id).value("data", data)?;
        self.responder.send(line).await
    }

    /// Replies with an error.
    ///
    /// # Errors
    /// As for [`Self::respond`].
    pub async fn fail(self, error: &str) -> Result<(), Error> {
        let line = Line::new("respond").text("request_id", &self.request_id).text("error", error);
        self.responder.send(line).await
    }
}

impl Responder {
    async fn send(mut self, line: Line) -> Result<(), Error> {
        let client = self.client.clone();
        // From here on the hub has the reply, or the connection that the request came on is gone.
        self.request_id.clear();
        client.call_raw("respond", line).await.map(drop)
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.request_id.is_empty() {
            let reason = "the provider dropped the request";
            self.client.send_now(|session| line::respond_error(&self.request_id, reason, session.next_id()));
        }
    }
}
