//! Attachment uploads and downloads.
//!
//! Downloads require no authentication because attachment URLs are unguessable. Storage is
//! implemented in [`hubbub_app::attachments`].

use crate::body::{self, RequestBody};
use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, Response, ResponseExt};
use crate::session::HttpSession;
use bytesize::ByteSize;
use flate2::Crc;
use hubbub_app::attachments::{
    Attachments, CHUNK_BYTES, StoredAttachment, UNKNOWN_TYPE, UPLOAD_IDLE_TIMEOUT_MS, Upload,
    UploadTarget,
};
use hubbub_broker::Now;
use hubbub_net::connection_handler::{reserve_buffer, wait_until};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::notification::Attachment;
use hubbub_shared::names::is_system_channel;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::limits::MAX_ATTACHMENT_BYTES;
use hyper::{StatusCode, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The response to an upload.
#[derive(serde::Serialize, schemars::JsonSchema)]
#[schemars(rename = "Uploaded")]
pub(crate) struct UploadResponse {
    /// The stored file. To attach it to a message, set the `attachment` header to this object as
    /// JSON.
    pub attachment: Attachment,
}

/// The metadata of a file about to be uploaded.
pub(crate) struct NewFile<'a> {
    /// The file name provided by the client, which may be empty.
    pub name: &'a str,
    /// Whether the file is sent to a channel or to a user. Deleting a channel also deletes its
    /// files.
    pub kind: SubjectKind,
    /// The name of the receiving channel or user.
    pub subject: &'a str,
    /// The size of the accompanying message, which counts toward the rate limit.
    pub message_bytes: usize,
}

/// A file that has been uploaded. Call [`Upload::accept`] to keep it.
pub(crate) struct StoredFile {
    pub attachment: Attachment,
    pub upload: Upload,
    /// The CRC-32 of the content, which tells a retry from another file of the same name.
    pub checksum: u32,
}

impl HttpSession {
    /// Checks that the caller may store a file for the given channel or user.
    pub(crate) fn authorize_file(&self, kind: SubjectKind, name: &str) -> Result<(), HttpError> {
        self.caller
            .authorize(Permission::Write, kind, name, &self.shared.server.access)?;
        // Any client may publish a reply to an inbox channel, even without write permission. That
        // exception must not let it store files.
        if is_system_channel(name) {
            return Err(HttpError::new(
                40301,
                "files cannot be sent to inboxes; publish to a channel",
            ));
        }
        Ok(())
    }

    /// Streams a request body into the database, one chunk at a time. Permissions and quotas are
    /// checked up front and again for each chunk.
    ///
    /// Fails with 413 if the file is too large or exceeds the tenant's quota, 429 if it exceeds
    /// another limit, and 503 on a database error.
    pub(crate) async fn store_file(
        &mut self,
        file: NewFile<'_>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<StoredFile, HttpError> {
        let NewFile { kind, subject, .. } = file;
        let shared = self.shared.clone();
        let tenant = self.client.tenant();
        self.authorize_file(kind, subject)?;
        shared.server.require_shared_database()?;
        let files = shared
            .files
            .as_ref()
            .ok_or_else(|| HttpError::new(40014, "attachments are disabled on this server"))?;
        let max = MAX_ATTACHMENT_BYTES.max(shared.server.broker.limits.max_frame);
        let mut charged_bytes = body.known_length();
        body::check_length(charged_bytes, max)?;
        if charged_bytes as u64 > files.budget {
            return Err(HttpError::new(
                41301,
                format!(
                    "file exceeds this server's attachment storage of {}",
                    ByteSize(files.budget)
                ),
            ));
        }
        self.caller.charge_rate_limit(
            1,
            || file.name.len() + charged_bytes + file.message_bytes,
            Now::read(),
        )?;
        self.wait_for(files.check_quota(tenant, charged_bytes))
            .await?;

        let first_chunk = body.peek(CHUNK_BYTES).await?;
        let target = UploadTarget {
            channel: (kind == SubjectKind::Channel).then_some(subject),
            tenant,
            base_url: &self.base_url(request),
        };
        let mut upload = self
            .wait_for(files.begin(file.name, first_chunk, target))
            .await?;

        let mut size = 0;
        let mut crc = Crc::new();
        let attachment = loop {
            // The number of unfinished uploads is limited. Without a deadline, a slow sender could
            // hold one of those slots indefinitely.
            let deadline =
                clock::now() + Duration::from_millis(UPLOAD_IDLE_TIMEOUT_MS.unsigned_abs());
            let chunk = rt::timeout_at(deadline, body.read(CHUNK_BYTES)).await;
            let chunk =
                chunk.ok_or_else(|| HttpError::bad_request("upload timed out; please retry"))??;
            size += chunk.len();
            crc.update(&chunk);
            body::check_length(size, max)?;
            if size > charged_bytes {
                self.throttle(size - std::mem::replace(&mut charged_bytes, size))
                    .await?;
            }

            self.require_open()?;
            self.caller.refresh();
            self.authorize_file(kind, subject)?;
            if body.is_fully_received() && body.known_length() == 0 {
                break self.wait_for(upload.finish(chunk)).await?;
            }
            self.wait_for(upload.write(chunk)).await?;
        };

        Ok(StoredFile {
            attachment,
            upload,
            checksum: crc.sum(),
        })
    }

    /// Waits until the rate limit allows `bytes` more bytes of a chunked upload. Failing instead of
    /// waiting would make large uploads impossible.
    async fn throttle(&self, bytes: usize) -> Result<(), HttpError> {
        while let Err(error) = self.caller.charge_rate_limit(0, || bytes, Now::read()) {
            let wait = Duration::from_millis(error.retry_ms.unwrap_or_default().max(1));
            // The condition is never true, so this resolves only if the client is closed.
            let closed = wait_until(&self.client, || false);
            self.wait_for(rt::timeout_at(clock::now() + wait, closed))
                .await;
            self.require_open()?;
        }
        Ok(())
    }
}

/// Serves an attachment, or the part of it selected by the `Range` header.
///
/// Each chunk is read by a separate query, so a slow client ties up only one chunk of memory and
/// does not keep a transaction open. Fails with 429 if that memory is unavailable.
pub(crate) fn download(
    attachments: Arc<Attachments>,
    name: &str,
    file: StoredAttachment,
    request: &HttpRequest<'_>,
    session: &mut HttpSession,
) -> Result<Response, HttpError> {
    let StoredAttachment { id, size, filename } = file;
    // The content at a URL never changes, so `If-Range` need not be checked.
    let requested_range = request
        .header("range")
        .and_then(|range| parse_byte_range(range, size));
    if requested_range.as_ref().is_some_and(Range::is_empty) {
        let error = HttpError::new(
            41600,
            format!("range not satisfiable: the file has {size} bytes"),
        );
        return Ok(response::error(&error)
            .with_header_value(header::CONTENT_RANGE, format!("bytes */{size}")));
    }

    let Range { start, end } = requested_range.clone().unwrap_or(0..size);
    let client = session.client.clone();
    let guards = (
        reserve_buffer(&client, CHUNK_BYTES.min(size))?,
        session.begin_download(),
    );
    let chunks = futures::stream::try_unfold(start, move |offset| {
        // Move the guards into the stream, so that they are dropped with the response body.
        let _guards = &guards;
        let attachments = attachments.clone();
        let client = client.clone();
        async move {
            if offset == end {
                return Ok(None);
            }
            // A failed read aborts the response. The client notices because the body is shorter
            // than `Content-Length`.
            let mut chunk = match attachments.read(id, offset, client.tenant().id).await {
                Ok(Some(chunk)) if client.outbox.is_open() => chunk,
                _ => return Err(io::Error::from(ErrorKind::NotFound)),
            };
            chunk.truncate(end - offset);
            let next = offset + chunk.len();
            Ok(Some((chunk, next)))
        }
    });

    let media_type = media_type(name);
    let mut response = response::stream(media_type, chunks)
        .with_header_value(header::CONTENT_LENGTH, end - start)
        .with_header(header::ACCEPT_RANGES, "bytes")
        .with_header_value(header::ETAG, format!("\"{name}\""))
        // A cached copy would outlive the deletion of the file, and the logout of its reader.
        .with_header(header::CACHE_CONTROL, "no-store")
        // An uploaded HTML page must not run with the hub's origin.
        .with_header(
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; sandbox",
        );
    if let Some(filename) = filename {
        response = response.with_header_value(
            header::CONTENT_DISPOSITION,
            content_disposition(&filename, media_type),
        );
    }
    if requested_range.is_some() {
        let range = format!("bytes {start}-{}/{size}", end - 1);
        response = response
            .with_status(StatusCode::PARTIAL_CONTENT)
            .with_header_value(header::CONTENT_RANGE, range);
    }
    Ok(response)
}

/// Parses a `Range` header with a single byte range (RFC 9110 §14.1.2). Returns an empty range if
/// it is unsatisfiable, and `None` if the header should be ignored.
fn parse_byte_range(header: &str, size: usize) -> Option<Range<usize>> {
    let parse_number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    };
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => Some(size.saturating_sub(parse_number(length)?)..size),
        (first, "") => Some(parse_number(first)?..size),
        (first, last) => {
            let first = parse_number(first)?;
            let last = parse_number(last)?;
            (first <= last).then(|| first..size.min(last.saturating_add(1)))
        }
    }
}

/// Builds a `Content-Disposition` value (RFC 6266), with an ASCII fallback for the file name.
fn content_disposition(filename: &str, media_type: &str) -> String {
    let kind = if media_type == UNKNOWN_TYPE {
        "attachment"
    } else {
        "inline"
    };
    let ascii = filename.replace(
        |c: char| !c.is_ascii() || matches!(c, '"' | '\\' | '/' | '%'),
        "_",
    );
    if ascii == filename {
        return format!("{kind}; filename=\"{ascii}\"");
    }
    format!(
        "{kind}; filename=\"{ascii}\"; filename*=UTF-8''{}",
        utf8_percent_encode(filename, NON_ALPHANUMERIC)
    )
}

/// Returns the media type for a file's extension, if browsers may display it inline. All other files
/// are served as downloads.
fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "txt" => "text/plain; charset=utf-8",
        "png" => "image/png",
        "jpg" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "avif" => "image/avif",
        "mp4" => "video/mp4",
        "webm" => "video/webm",
        "mp3" => "audio/mpeg",
        "pdf" => "application/pdf",
        _ => UNKNOWN_TYPE,
    }
}
