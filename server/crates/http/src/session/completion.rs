//! Completes streamed responses of finite length: file downloads, and ntfy polls (`?poll=1`), which
//! return the stored messages and then end.
//!
//! The next request on the connection waits until such a response is complete.

use super::HttpSession;
use crate::error::HttpError;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use hubbub_broker::{Stream, TurnContext};
use hubbub_net::connection_handler::{Input, Protocol, wait_until};
use std::net::Shutdown;

/// Work that continues after a handler returns, while hyper sends the response body.
///
/// It cannot run inside the body stream, because hyper stops polling the body while the client is
/// not reading.
pub(crate) enum ResponseTask {
    /// An ntfy poll. Runs the protocol that produces the body, then signals the end of the body.
    NtfyPoll(Box<dyn Protocol>, oneshot::Sender<()>),
    /// A file download. Waits until hyper drops the body.
    Download(oneshot::Receiver<()>),
}

impl HttpSession {
    /// Starts a protocol that writes the response body to the client's output pipe. The returned
    /// future resolves once all of that output has been sent.
    pub(crate) async fn begin_ntfy_poll(
        &mut self,
        start: impl FnOnce(&mut HttpSession, &mut TurnContext) -> Result<Box<dyn Protocol>, HttpError>,
    ) -> Result<BoxFuture<'static, ()>, HttpError> {
        let (sender, sent) = oneshot::channel();
        self.completion = Some(ResponseTask::NtfyPoll(self.run_turn(start).await?, sender));
        Ok(Box::pin(async {
            if sent.await.is_err() {
                // The hub closed the client. Never resolve, so that the body ends only when the
                // pipe closes.
                std::future::pending::<()>().await;
            }
        }))
    }

    /// Returns a guard for a download. The request counts against its quotas until the guard is
    /// dropped.
    pub(crate) fn begin_download(&mut self) -> oneshot::Sender<()> {
        let (guard, dropped) = oneshot::channel();
        self.completion = Some(ResponseTask::Download(dropped));
        guard
    }

    /// Completes a response and prepares the connection for the next request.
    pub(crate) async fn complete_response(&mut self, completion: ResponseTask) {
        match completion {
            ResponseTask::NtfyPoll(mut protocol, sent_tx) => {
                if self.run_to_end(&mut *protocol).await.is_err() {
                    if protocol.has_work() {
                        // Omitting the final chunk lets the client detect that the response is
                        // truncated.
                        self.socket.pipe.shutdown(Shutdown::Both);
                    }
                    return;
                }
                let _ = sent_tx.send(());
                self.client.end_stream();
            }
            ResponseTask::Download(dropped) => drop(dropped.await),
        }
        self.release_quota();
    }

    /// Drives a protocol to completion without input. Fails if the hub closes the client first.
    async fn run_to_end(&mut self, protocol: &mut dyn Protocol) -> Result<(), HttpError> {
        while !protocol.is_finished() {
            wait_until(&self.client, || !protocol.is_blocked()).await;
            self.run_turn(|_, turn| Ok(protocol.on_data(turn, Input::Borrowed(&[]))))
                .await?;
        }
        Ok(())
    }
}
