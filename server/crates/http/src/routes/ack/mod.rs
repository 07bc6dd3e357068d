//! Acknowledgment links, which mail, push notifications, text messages and calls carry.
//!
//! The token in the URL is the only credential. `GET` shows a button and only `POST` acknowledges,
//! because mail scanners open links.

mod page;

use crate::body::RequestBody;
use crate::error::HttpError;
use crate::request::{HttpRequest, MAX_HEAD};
use crate::response::{self, Response};
use crate::session::HttpSession;
use hubbub_core::{LinkedAlert, RequestContext};
use hubbub_shared::clock;

impl HttpSession {
    /// Shows the alert that `token` refers to. Acknowledges it first unless the method is `GET` or
    /// `HEAD`.
    pub(super) async fn open_ack_link(
        &mut self,
        token: &str,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let mut link = self.find_link(token).await?;
        let server = &self.shared.server;
        let _ = server.admit_public(&self.client, clock::now());
        body.discard_if_unread(MAX_HEAD).await;

        if request.method != "GET" {
            self.acknowledge(link).await?;
            link = self.find_link(token).await?;
        }
        Ok(page::alert(&link, clock::unix_ms()))
    }

    /// Handles the form that Twilio posts during a call, and returns what to say next, as TwiML.
    /// Only the digit 1 acknowledges, because voicemail also answers calls.
    pub(super) async fn press_key(
        &mut self,
        token: &str,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let link = self.find_link(token).await?;
        let server = &self.shared.server;
        let _ = server.admit_public(&self.client, clock::now());
        let form = body.peek_all(MAX_HEAD).await?;

        let mut fields = form_urlencoded::parse(&form);
        let text = if fields.any(|(name, value)| name == "Digits" && value == "1") {
            self.acknowledge(link).await?;
            "Acknowledged"
        } else {
            "Not acknowledged"
        };
        let twiml = format!("<Response><Say>{text}. Goodbye.</Say></Response>");
        Ok(response::ok("text/xml", twiml))
    }

    async fn acknowledge(&mut self, link: LinkedAlert) -> Result<(), HttpError> {
        let acknowledged = self.execute(None, |server, caller, turn| {
            let ctx = RequestContext {
                server,
                caller,
                id: None,
                turn,
            };
            hubbub_core::acknowledge_link(ctx, link)
        });
        response::into_result(acknowledged.await?).await.map(drop)
    }

    async fn find_link(&self, token: &str) -> Result<LinkedAlert, HttpError> {
        let tenant = self.client.tenant().id;
        let link = self.wait_for(self.shared.server.linked_alert(token, tenant));
        link.await?.ok_or_else(|| {
            HttpError::new(
                40401,
                "The alert may have been deleted, or the link was not copied completely.",
            )
        })
    }
}

/// Returns an error as a page for a person.
pub(super) fn error_response(error: &HttpError) -> Response {
    let heading = match error.status() {
        404 => "This link is no longer valid",
        403 => "You cannot acknowledge this alert",
        _ => "That did not work. Please try again.",
    };
    response::error_with_body(error, page::error(heading, &error.message))
}
