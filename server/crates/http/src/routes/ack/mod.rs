//! Acknowledgment links, which mail, push notifications, text messages and calls carry.
//!
//! The token in the URL is the only credential. `GET` shows a button and only `POST` acknowledges,
//! because mail scanners open links.

pub(super) mod page;

use crate::body::RequestBody;
use crate::error::HttpError;
use crate::request::{HttpRequest, MAX_HEAD};
use crate::response::{self, Response, ResponseExt, TEXT};
use crate::session::HttpSession;
use hubbub_app::AckLink;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::display_name;
use hyper::StatusCode;

impl HttpSession {
    /// Shows the alerts that `token` refers to. Acknowledges them first, or gives the `answer` in the
    /// query, unless the method is `GET` or `HEAD`.
    pub(super) async fn open_ack_link(
        &mut self,
        token: &str,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let link = self.find_link(token).await?;
        let is_drill = self.shared.server.is_drill();
        let _ = self.admit_public();
        body.discard_if_unread(MAX_HEAD).await;

        if request.method == "GET" {
            return Ok(page::link(&link, &describe_successors(&link), is_drill));
        }
        let (link, outcome, status) = match request.query_parameter(&["answer"]) {
            Some(choice) => self.answer(token, &choice).await?,
            None => {
                let (link, outcome) = self.acknowledge(token).await?;
                (link, outcome, StatusCode::OK)
            }
        };
        // The button of a push notification has no page to show.
        if request.header("accept") == Some("text/plain") {
            return Ok(response::ok(TEXT, outcome).with_status(status));
        }
        Ok(page::link(&link, &outcome, is_drill).with_status(status))
    }

    /// Answers the question of a link. Returns its new state, and says what has happened. The ntfy
    /// app shows only the status, which is therefore an error unless `choice` is the answer.
    async fn answer(
        &self,
        token: &str,
        choice: &str,
    ) -> Result<(AckLink, String, StatusCode), HttpError> {
        let link = self.find_link(token).await?;
        self.require_open()?;
        let answered = (self.shared.server).answer_link(&link, choice, Some(self.client.ip()));
        self.wait_for(answered).await?;

        let link = self.find_link(token).await?;
        let question = link.question().ok_or_else(HttpError::not_found)?;
        let by = link.alerts[0].info.resolved_by.as_deref().map(display_name);
        let (outcome, status) = match question.answer.as_deref() {
            None => (page::WITHDRAWN.to_owned(), StatusCode::GONE),
            answer if answer == question.find_choice(choice) => {
                (format!("{}.", question.describe_end(by)), StatusCode::OK)
            }
            Some(_) => {
                let outcome = format!("Too late. {}.", question.describe_end(by));
                (outcome, StatusCode::CONFLICT)
            }
        };
        Ok((link, outcome, status))
    }

    /// Handles the form that Twilio posts during a call, and returns what to say next, as TwiML.
    /// Only the digit 1 acknowledges, because voicemail also answers calls.
    pub(super) async fn press_key(
        &mut self,
        token: &str,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        self.find_link(token).await?;
        let _ = self.admit_public();
        let form = body.peek_all(MAX_HEAD).await?;

        let mut fields = form_urlencoded::parse(&form);
        let text = if fields.any(|(name, value)| name == "Digits" && value == "1") {
            self.acknowledge(token).await?.1
        } else {
            "Not acknowledged.".to_owned()
        };
        let twiml = format!("<Response><Say>{text} Goodbye.</Say></Response>");
        Ok(response::ok("text/xml", twiml))
    }

    /// Acknowledges the alerts of a link. Returns their new state, and says what has happened, in
    /// words that need no escaping.
    async fn acknowledge(&self, token: &str) -> Result<(AckLink, String), HttpError> {
        // The link, or the sender's address, may have lost its access while the body arrived.
        let link = self.find_link(token).await?;
        self.require_open()?;
        let server = &self.shared.server;
        let acknowledged = server.acknowledge_link(&link, Some(self.client.ip()));
        let count = self.wait_for(acknowledged).await?;
        let link = self.find_link(token).await?;

        let total = link.alerts.len();
        let mut outcome = match (count, total) {
            (0, 1) if link.alerts[0].info.resolved_at.is_some() => {
                "This alert was already resolved.".to_owned()
            }
            (0, 1) => "This alert had already been acknowledged.".to_owned(),
            (0, _) => "These alerts were already acknowledged or resolved.".to_owned(),
            (_, 1) => "Acknowledged.".to_owned(),
            _ if count == total => format!("Acknowledged {total} alerts."),
            _ => format!("Acknowledged {count} of {total} alerts."),
        };
        if let open @ 1.. = link.open().count() - link.pending().count() {
            outcome += &format!(
                " You may not acknowledge {}.",
                pluralize(open, "open alert")
            );
        }
        outcome = format!("{outcome} {}", describe_successors(&link));
        Ok((link, outcome.trim_end().to_owned()))
    }

    async fn find_link(&self, token: &str) -> Result<AckLink, HttpError> {
        let tenant = self.client.tenant().id;
        let link = self.wait_for(self.shared.server.find_link(token, tenant));
        link.await?.ok_or_else(|| {
            HttpError::new(
                40401,
                "The alert may have been deleted, or the link was not copied completely.",
            )
        })
    }
}

/// Says how many of a link's alerts have been resolved and are open again, if any.
fn describe_successors(link: &AckLink) -> String {
    let alerts = link.alerts.iter();
    match alerts.filter(|alert| alert.successor.is_some()).count() {
        0 => String::new(),
        _ if link.alerts.len() == 1 => "It has fired again, and a new one is open.".to_owned(),
        1 => "One has fired again, and a new one is open.".to_owned(),
        count => format!("{count} have fired again, and new ones are open."),
    }
}

/// Returns an error as a page for a person.
pub(super) fn error_response(error: &HttpError, is_drill: bool) -> Response {
    let heading = match error.status() {
        404 => "This link is no longer valid",
        403 => "You cannot respond to this alert",
        _ => "That did not work. Please try again.",
    };
    response::error_with_body(error, page::error(heading, &error.message, is_drill))
}
