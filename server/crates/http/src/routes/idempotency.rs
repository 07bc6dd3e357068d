//! Makes the retries of a publish one message, by their content or by the header `Idempotency-Key`.
//!
//! See <https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>.

use crate::error::HttpError;
use crate::ntfy::publication::Publication;
use crate::request::HttpRequest;
use crate::session::HttpSession;
use hubbub_app::RequestIdentity;
use hubbub_shared::protocol::command::{Command, Value};

/// Identifies the request for `publication`, whose file has this CRC-32. Call this before the hub
/// adds anything that a retry would not repeat.
pub(super) fn identify_publication(
    request: &HttpRequest<'_>,
    publication: &Publication<'_>,
    file_checksum: Option<u32>,
) -> RequestIdentity {
    let checksum = file_checksum.map(|checksum| checksum.to_string());
    let content = [
        &publication.text,
        publication.headers.as_json().unwrap_or_default(),
        publication.filename.as_deref().unwrap_or_default(),
        checksum.as_deref().unwrap_or_default(),
    ];
    identify(request, &content)
}

/// Identifies the request for the command `publish`.
pub(super) fn identify_command(
    request: &HttpRequest<'_>,
    command: &Command<'_>,
) -> RequestIdentity {
    let content = ["data", "headers", "reply"].map(|name| match command.value(name) {
        Some(Value::Text(raw) | Value::Json(raw)) => raw,
        None => "",
    });
    identify(request, &content)
}

fn identify(request: &HttpRequest<'_>, content: &[&str]) -> RequestIdentity {
    let header = request.decoded_headers(&["idempotency-key"]).next();
    // The specification quotes the key, and most clients do not.
    let key = header.as_deref().map(|header| header.trim_matches('"'));
    RequestIdentity::new(key.filter(|key| !key.is_empty()), content)
}

impl HttpSession {
    /// Prepares the hub to recognize a retry with the `Idempotency-Key` of `identity`, if it has one.
    /// Fails with 422 if another message has used the key on `channel`.
    pub(super) async fn check_request_key(
        &self,
        channel: &str,
        identity: &mut RequestIdentity,
    ) -> Result<(), HttpError> {
        if identity.key_id().is_none() {
            return Ok(());
        }
        let check = (self.shared.server).check_request_key(&self.caller, channel, identity);
        if Box::pin(self.wait_for(check)).await? {
            return Ok(());
        }
        let message = "not published: this Idempotency-Key was used for a different message; give \
                       each message a key of its own";
        Err(HttpError::new(42201, message))
    }
}
