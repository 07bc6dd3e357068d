//! The endpoints under `/v1/sso`, through which the web client logs in with OpenID Connect.

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, Response, ResponseExt};
use crate::session::HttpSession;
use crate::web;
use hubbub_app::finish_sso;
use hubbub_shared::{Command, Op};
use hyper::header;
use serde_json::json;

impl HttpSession {
    /// Routes a request. `path` is what follows `/v1/sso`.
    pub(super) async fn route_sso(
        &mut self,
        path: &[&str],
        request: &HttpRequest<'_>,
        body: &[u8],
    ) -> Result<Response, HttpError> {
        let server = &self.shared.server;
        let redirect_uri = format!("{}/v1/sso/callback", self.base_url(request));
        let response = match (request.method, path) {
            ("GET", []) => response::json(&json!({"issuer": server.sso_issuer()})),
            ("POST", ["start"]) => {
                response::json(&server.start_sso(&self.client, redirect_uri).await?)
            }
            // The web client reads the code from its URL, and posts it with the secret it has kept.
            ("GET", ["callback"]) => web::respond("index.html", request, server.is_drill()).await?,
            ("POST", ["finish"]) => {
                let response = serde_json::from_slice(body).map_err(|_| {
                    HttpError::new(40024, "expected JSON with a code, a state and a verifier")
                })?;
                let command = Command::new(Op::Login);
                let finished =
                    self.execute(&command, |call| finish_sso(call, response, redirect_uri));
                response::reply(finished.await?)
            }
            _ => return Err(HttpError::not_found()),
        };
        Ok(response.with_header(header::CACHE_CONTROL, "no-store"))
    }
}
