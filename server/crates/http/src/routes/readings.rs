//! Lets monitors judge a text that is stored as a file, because it is long or has a file name.

use super::attachments::StoredFile;
use crate::body::RequestBody;
use crate::error::HttpError;
use crate::ntfy::publication::Publication;
use crate::response::Response;
use crate::session::HttpSession;
use bytes::Bytes;
use hubbub_app::RequestIdentity;
use hubbub_broker::Now;
use hubbub_shared::encoding::lossy;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_READING_JSON_BYTES;

impl HttpSession {
    /// Returns the start of the file in `body`, if that is text and a reading for a monitor.
    pub(super) async fn peek_reading(
        &mut self,
        publication: &Publication<'_>,
        body: &mut RequestBody,
    ) -> Result<Option<Bytes>, HttpError> {
        let is_reading = publication.is_file_only
            && publication.due.is_none()
            && !publication.is_transient
            && (self.shared.server).is_monitored(&publication.channel, Now::read());
        if !is_reading {
            return Ok(None);
        }
        let start = body.peek(MAX_READING_JSON_BYTES + 1).await;
        Ok(Some(self.after_read(start).await?).filter(|start| !lossy::is_binary(start)))
    }

    /// Like [`HttpSession::publish_with_file`], but monitors judge the file's `start` in place of the
    /// sentence that announces it.
    pub(super) async fn publish_reading(
        &mut self,
        publication: Publication<'_>,
        file: Option<StoredFile>,
        identity: RequestIdentity,
        start: &[u8],
    ) -> Result<Result<Response, ProtocolError>, HttpError> {
        let channel = publication.channel.to_string();
        self.caller.skips_monitor = true;
        let result = self.publish_with_file(publication, file, identity).await;
        self.caller.skips_monitor = false;
        if matches!(result, Ok(Ok(_))) {
            let record = self.run_turn(|session, turn| {
                let server = &session.shared.server;
                server.record_file(&session.caller, &channel, start, turn);
                Ok(())
            });
            record.await?;
        }
        result
    }
}
