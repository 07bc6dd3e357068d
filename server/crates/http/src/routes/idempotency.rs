//! The header `Idempotency-Key`, which makes the retries of a publish one message.
//!
//! See <https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>.

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::session::HttpSession;
use hubbub_app::RequestKey;
use hubbub_shared::protocol::command::{Command, Value};

/// Returns the key of a request, if it has one. `content` is whatever a retry repeats.
pub(super) fn request_key(request: &HttpRequest<'_>, content: &[&str]) -> Option<RequestKey> {
    let header = request.decoded_headers(&["idempotency-key"]).next()?;
    // The specification quotes the key, and most clients do not.
    let header = header.trim_matches('"');
    (!header.is_empty()).then(|| RequestKey::new(header, content))
}

impl HttpSession {
    /// Prepares the hub to recognize a retry of the command `publish`, and returns the request's key.
    pub(super) async fn prepare_publish_command(
        &self,
        command: &Command<'_>,
        request: &HttpRequest<'_>,
    ) -> Result<Option<RequestKey>, HttpError> {
        let content = ["data", "headers", "reply"].map(|name| match command.value(name) {
            Some(Value::Text(raw) | Value::Json(raw)) => raw,
            None => "",
        });
        let mut key = request_key(request, &content);
        if let Some(key) = &mut key {
            let channel = command.required("channel")?;
            self.check_request_key(&channel, key).await?;
        }
        Ok(key)
    }

    /// Prepares the hub to recognize a retry with `key` on `channel`. Fails with 422 if another
    /// message has used the key.
    pub(super) async fn check_request_key(
        &self,
        channel: &str,
        key: &mut RequestKey,
    ) -> Result<(), HttpError> {
        let check = (self.shared.server).check_request_key(&self.caller, channel, key);
        if self.wait_for(check).await? {
            return Ok(());
        }
        let message = "not published: this Idempotency-Key was used for a different message; give \
                       each message a key of its own";
        Err(HttpError::new(42201, message))
    }
}
