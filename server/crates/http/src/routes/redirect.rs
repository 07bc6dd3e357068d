//! The plaintext port of a hub that gets its certificate by ACME. It answers HTTP-01 challenges
//! (RFC 8555, section 8.3), and redirects every other request to HTTPS without looking at its
//! credentials.

use crate::error::HttpError;
use crate::response::{self, Response, ResponseExt, TEXT};
use crate::session::HttpSession;
use hubbub_store::repository::certificates;
use hyper::{StatusCode, Uri, header};

const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

impl HttpSession {
    /// Handles one request, and closes the connection.
    pub(crate) async fn redirect_or_answer_challenge(&self, uri: &Uri) -> Response {
        let response = match uri.path().strip_prefix(CHALLENGE_PREFIX) {
            Some(token) => self
                .answer_challenge(token.to_owned())
                .await
                .unwrap_or_else(|error| response::error(&error)),
            None => self.redirect(uri),
        };
        response.with_header(header::CONNECTION, "close")
    }

    async fn answer_challenge(&self, token: String) -> Result<Response, HttpError> {
        let store = &self.shared.server.store;
        let found = store.query(self.client.tenant().id, move |sql| {
            certificates::challenge_response(sql, &token)
        });
        match self.wait_for(found).await? {
            Some(text) => Ok(response::ok(TEXT, text)),
            None => Err(HttpError::new(40401, "no such challenge")),
        }
    }

    fn redirect(&self, uri: &Uri) -> Response {
        let base_url = self.shared.web.base_url.as_deref().unwrap_or_default();
        let target = match uri.path_and_query() {
            Some(target) if target.path().starts_with('/') => target.as_str(),
            _ => "/",
        };
        // curl does not follow redirects by default, so its user needs to read what has happened.
        response::ok(TEXT, format!("this hub requires HTTPS; use {base_url}\n"))
            .with_status(StatusCode::PERMANENT_REDIRECT)
            .with_header_value(header::LOCATION, format!("{base_url}{target}"))
    }
}
