//! The plaintext port of a hub that gets its certificate by ACME. It answers HTTP-01 challenges
//! (RFC 8555, section 8.3), and redirects every other request to HTTPS without looking at its
//! credentials.

use crate::error::HttpError;
use crate::response::{self, Response, ResponseExt, TEXT};
use crate::session::HttpSession;
use hyper::http::request::Parts;
use hyper::{StatusCode, header};

const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

impl HttpSession {
    /// Handles one request, and closes the connection.
    pub(crate) async fn redirect_or_answer_challenge(&self, head: &Parts) -> Response {
        let response = match head.uri.path().strip_prefix(CHALLENGE_PREFIX) {
            Some(token) => self
                .answer_challenge(token.to_owned())
                .await
                .unwrap_or_else(|error| response::error(&error)),
            None => self.redirect(head),
        };
        response.with_header(header::CONNECTION, "close")
    }

    async fn answer_challenge(&self, token: String) -> Result<Response, HttpError> {
        let store = &self.shared.server.store;
        let found = store.query(self.client.tenant().id, move |sql| {
            hubbub_acme::db::challenge_response(sql, &token)
        });
        match self.wait_for(found).await? {
            Some(text) => Ok(response::ok(TEXT, text)),
            None => Err(HttpError::new(40401, "no such challenge")),
        }
    }

    fn redirect(&self, head: &Parts) -> Response {
        // Clients drop their credentials if a redirect leads to another host.
        let web = &self.shared.web;
        let host = head.headers.get(header::HOST);
        let other_url = host.and_then(|it| web.other_url(it.to_str().ok()?));
        let base_url = other_url.or(web.base_url.clone()).unwrap_or_default();
        let target = match head.uri.path_and_query() {
            Some(target) if target.path().starts_with('/') => target.as_str(),
            _ => "/",
        };
        // curl does not follow redirects by default, so its user needs to read what has happened.
        response::ok(TEXT, format!("this hub requires HTTPS; use {base_url}\n"))
            .with_status(StatusCode::PERMANENT_REDIRECT)
            .with_header_value(header::LOCATION, format!("{base_url}{target}"))
    }
}
