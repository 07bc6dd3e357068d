//! Uploads and downloads of attachments. An attachment is served to whoever knows its URL, which cannot be guessed.
//! [`crate::engine::attachments`] stores them.

use super::problem::Problem;
use super::response::push_head;
use crate::access::unguessable;
use crate::engine::attachments::{Attachments, Chunk};
use crate::net::connection::{Input, Protocol};
use crate::operations::{ClientTask, Server};
use crate::rt;
use bytes::Bytes;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Batch, Client, Farewell};
use hubbub_shared::notification::Attachment;
use hubbub_shared::refusal::{Code, Refusal};
use std::sync::Arc;

/// A file that a client has sent.
pub struct Upload {
    /// The file name that the client gave. It may be empty.
    pub name: String,
    /// The channel whose deletion deletes the file.
    pub channel: Option<String>,
    /// The content.
    pub content: Bytes,
    /// The URL of the hub.
    pub base_url: String,
    /// The tenant that is charged.
    pub tenant: Tenant,
}

impl Upload {
    /// Stores the file. Fails with status 413 if it exceeds the tenant's quota, and with 507 if the database fails.
    pub async fn store(self, attachments: Arc<Attachments>) -> Result<Attachment, Problem> {
        let Upload { name, channel, content, base_url, tenant } = self;
        let (size, sniffed) = (content.len() as u64, content.clone());
        let (media_type, extension) = rt::unblock(move || sniff(&sniffed)).await;
        let stored_name = format!("{}.{extension}", unguessable()?);
        let url = format!("{base_url}/file/{stored_name}");

        let expires_ms = match attachments.put(stored_name, channel, content, tenant).await {
            Err(refusal) if refusal.code == Code::TooLarge => {
                return Err(Problem::new(41301, refusal.message))
            }
            stored => stored?,
        };
        Ok(Attachment {
            name: if name.is_empty() { format!("attachment.{extension}") } else { name },
            url,
            media_type: Some(media_type.to_owned()),
            size: Some(size),
            expires: u64::try_from(expires_ms / 1000).ok(),
        })
    }
}

/// Detects the media type and the file extension of some content.
fn sniff(content: &[u8]) -> (&'static str, &'static str) {
    match infer::get(content) {
        Some(kind) => (kind.mime_type(), kind.extension()),
        None if std::str::from_utf8(content).is_ok() => ("text/plain", "txt"),
        None => ("application/octet-stream", "bin"),
    }
}

/// A connection that receives an attachment. Each chunk is a separate query, so a slow client holds no transaction open.
pub struct Download {
    server: Arc<Server>,
    client: Arc<Client>,
    attachments: Arc<Attachments>,
    media_type: &'static str,
    /// The read of the next chunk. `None` once the response has ended.
    next: Option<ClientTask<Result<Chunk, Refusal>>>,
    sent_head: bool,
}

impl Download {
    /// Starts to read the attachment with this name.
    pub fn start(
        server: &Arc<Server>,
        client: &Arc<Client>,
        attachments: Arc<Attachments>,
        name: &str,
    ) -> Download {
        let (source, wanted, tenant) = (attachments.clone(), name.to_owned(), client.tenant().id);
        Download {
            server: server.clone(),
            client: client.clone(),
            attachments,
            media_type: media_type(name),
            next: Some(ClientTask::spawn(client, async move { source.open(wanted, tenant).await })),
            sent_head: false,
        }
    }

    /// Sends a chunk, and starts to read the next one.
    fn send(&mut self, chunk: Result<Chunk, Refusal>, batch: &mut Batch) -> Result<(), Problem> {
        let (bytes, cursor) = chunk?.ok_or_else(|| Problem::new(40401, "there is no such file"))?;
        let sent_head = std::mem::replace(&mut self.sent_head, true);
        batch.write(&self.client, 0, |out| {
            if !sent_head {
                push_head(200, self.media_type, HEADERS, cursor.size, out);
            }
            out.extend_from_slice(&bytes);
        });

        if !cursor.is_at_end() {
            let (source, tenant) = (self.attachments.clone(), self.client.tenant().id);
            self.next =
                Some(ClientTask::spawn(&self.client, async move { source.read(cursor, tenant).await }));
        }
        Ok(())
    }
}

/// What others have sent may be a page. It must not run as one of the hub's.
const HEADERS: &str = "Connection: close\r\nCache-Control: private, max-age=604800, immutable\r\n\
    Content-Security-Policy: default-src 'none'; sandbox\r\n";

fn media_type(name: &str) -> &'static str {
    let extension = name.rsplit('.').next().unwrap_or_default();
    KINDS.iter().find(|(known, _)| *known == extension).map_or("application/octet-stream", |(_, kind)| kind)
}

/// What browsers show. They offer to save everything else.
const KINDS: [(&str, &str); 10] = [
    ("txt", "text/plain; charset=utf-8"),
    ("png", "image/png"),
    ("jpg", "image/jpeg"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("avif", "image/avif"),
    ("mp4", "video/mp4"),
    ("webm", "video/webm"),
    ("mp3", "audio/mpeg"),
    ("pdf", "application/pdf"),
];

impl Protocol for Download {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        if let Some(chunk) = self.next.as_ref().and_then(ClientTask::take) {
            self.next = None;
            // After the head, the client detects a failure by the missing bytes.
            if let (Err(problem), false) = (self.send(chunk, batch), self.sent_head) {
                batch.write(&self.client, 0, |out| super::response::push_last_problem(&problem, out));
            }
        }
        input.unread().len()
    }

    /// A slow client gets all of it.
    fn is_finished(&self) -> bool {
        self.next.is_none() && self.client.has_read_all()
    }

    fn is_blocked(&self) -> bool {
        self.client.is_waiting() || !self.client.has_read_all()
    }

    fn has_work(&self) -> bool {
        self.next.is_some()
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        let reason = if self.next.is_none() { "closed by client" } else { reason };
        self.server.hub.close(&self.client, Farewell::Left(reason), batch);
    }
}
