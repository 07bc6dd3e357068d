//! Responses whose body is streamed but finite: polls and downloads. The connection's next request waits for their end.

use super::problem::HttpError;
use super::session::Session;
use crate::net::connection::{wait_until, Input, Protocol};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use hubbub_hub::{TurnContext, FlowControl, Stream};
use std::net::Shutdown;

/// The work that a handler leaves for the time in which hyper sends the body.
///
/// It cannot be part of the body, which hyper stops polling while the client does not read.
pub enum Completion {
    /// Runs a protocol whose output is the body, and then ends the body.
    Poll(Box<dyn Protocol>, oneshot::Sender<()>),
    /// Waits until the body is dropped.
    Download(oneshot::Receiver<()>),
}

impl Session {
    /// Starts a protocol that writes the body to the pipe. The returned future is ready once all of that is sent.
    pub async fn begin_poll(
        &mut self,
        start: impl FnOnce(&mut Session, &mut TurnContext) -> Result<Box<dyn Protocol>, HttpError>,
    ) -> Result<BoxFuture<'static, ()>, HttpError> {
        let (sender, sent) = oneshot::channel();
        self.completion = Some(Completion::Poll(self.start_protocol(FlowControl::Bounded, start).await?, sender));
        Ok(Box::pin(async {
            if sent.await.is_err() {
                // The hub has closed the client, so the body ends with the pipe.
                std::future::pending::<()>().await;
            }
        }))
    }

    /// Keeps the request's leases until the returned guard is dropped.
    pub fn begin_download(&mut self) -> oneshot::Sender<()> {
        let (guard, dropped) = oneshot::channel();
        self.completion = Some(Completion::Download(dropped));
        guard
    }

    /// Finishes a response, and prepares the connection for the next request.
    pub async fn complete_response(&mut self, completion: Completion) {
        match completion {
            Completion::Poll(mut protocol, sent) => {
                if self.run_to_end(&mut *protocol).await.is_err() {
                    if protocol.has_work() {
                        // Without the last chunk, the client can tell that messages are missing.
                        self.pipe.shutdown(Shutdown::Both);
                    }
                    return;
                }
                let _ = sent.send(());
                self.client.end_stream();
                self.pipe.set_flow(FlowControl::Unbounded);
            }
            Completion::Download(dropped) => drop(dropped.await),
        }
        self.release();
    }

    /// Runs a protocol without input. Fails if the hub closes the client before its end.
    async fn run_to_end(&mut self, protocol: &mut dyn Protocol) -> Result<(), HttpError> {
        while !protocol.is_finished() {
            wait_until(&self.client, || !protocol.is_blocked()).await;
            self.run_turn(|_, turn| Ok(protocol.on_data(turn, Input::Borrowed(&[])))).await?;
        }
        Ok(())
    }
}
