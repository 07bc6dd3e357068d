//! Publishes UnifiedPush messages from senders whose only permission is a rule for `up*`.

use crate::body::RequestBody;
use crate::error::HttpError;
use crate::ntfy::publication::Publication;
use crate::request::HttpRequest;
use crate::response::{self, Response};
use crate::session::{HttpSession, origin};
use hubbub_shared::protocol::limits::MAX_PUSH_BYTES;

impl HttpSession {
    /// Returns `true` if the caller can publish to `channel` only with [`HttpSession::push`].
    pub(super) fn may_only_push(&self, channel: &str) -> bool {
        let login = self.caller.login.as_deref();
        self.shared.server.access.may_only_push(login, channel)
    }

    /// Publishes the body verbatim, and ignores the request's options. `is_matrix` is as in
    /// [`Publication::is_matrix`]. Fails with 413 above [`MAX_PUSH_BYTES`].
    pub(super) async fn push(
        &mut self,
        channel: &str,
        is_matrix: bool,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        if !self.is_authenticated() {
            origin::check(&self.shared.web, request, true)?;
        }
        self.admit_public()?;
        let bytes = body.peek_all(MAX_PUSH_BYTES).await;
        let bytes = self.after_read(bytes).await?;
        let mut publication = Publication {
            channel: channel.into(),
            is_matrix,
            ..Publication::default()
        };
        publication.set_verbatim(&bytes);

        self.caller.is_pushing = true;
        let result = self.publish(publication, request, body).await;
        self.caller.is_pushing = false;
        Ok(result?.unwrap_or_else(|error| response::error(&error.into())))
    }
}
