//! Uploads and downloads of attachments. An attachment is served to whoever knows its URL, which cannot be guessed.
//! [`crate::engine::attachments`] stores them.

use super::body;
use super::problem::Problem;
use super::request::Request;
use super::response::{self, Response, ResponseExt};
use super::session::Session;
use crate::access::unguessable;
use crate::engine::attachments::{Attachments, Stored, CHUNK};
use crate::rt;
use bytes::Bytes;
use hubbub_hub::quota::Tenant;
use hubbub_shared::notification::Attachment;
use hubbub_shared::refusal::Code;
use hyper::{header, StatusCode};
use percent_encoding::{utf8_percent_encode, NON_ALPHANUMERIC};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

/// The response to an upload.
#[derive(serde::Serialize, schemars::JsonSchema)]
pub struct Uploaded {
    /// The stored file. To attach it to a message, put this object as JSON in the header `attachment`.
    pub attachment: Attachment,
}

/// The bytes of a file name that are stored for downloads: what file systems allow.
const MAX_FILENAME: usize = 255;
const UNKNOWN_TYPE: &str = "application/octet-stream";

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

        let filename = (!name.is_empty()).then(|| {
            name[name.ceil_char_boundary(name.len().saturating_sub(MAX_FILENAME))..]
                .replace(char::is_control, "")
        });
        let expires_ms = match attachments.put(stored_name, filename, channel, content, tenant).await {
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
        None => (UNKNOWN_TYPE, "bin"),
    }
}

/// Returns an attachment, or the part of it that the header `Range` selects.
///
/// Each chunk is a separate query, so a slow client holds no transaction open, and one chunk of memory.
///
/// # Errors
/// 429 if there is no memory for that chunk.
pub fn download(
    attachments: Arc<Attachments>,
    name: &str,
    file: Stored,
    request: &Request<'_>,
    session: &mut Session,
) -> Result<Response, Problem> {
    let Stored { id, size, filename } = file;
    // The content of a URL never changes, so `If-Range` always holds.
    let part = request.header("range").and_then(|range| byte_range(range, size));
    if part.as_ref().is_some_and(Range::is_empty) {
        let problem =
            Problem::new(41600, format!("the range is outside of the file, which has {size} bytes"));
        return Ok(response::problem(&problem).with_value(header::CONTENT_RANGE, format!("bytes */{size}")));
    }

    let Range { start, end } = part.clone().unwrap_or(0..size);
    let client = session.client.clone();
    let guards = (body::lease_buffer(&client, CHUNK.min(size))?, session.begin_download());
    let chunks = futures::stream::try_unfold(start, move |offset| {
        let _owned = &guards;
        let (attachments, client) = (attachments.clone(), client.clone());
        async move {
            if offset == end {
                return Ok(None);
            }
            // The client detects a failure by the missing bytes.
            let chunk = attachments.read(id, offset, client.tenant().id).await.ok().flatten();
            let mut chunk =
                chunk.filter(|_| client.outbox.is_open()).ok_or(io::Error::from(ErrorKind::NotFound))?;
            chunk.truncate(end - offset);
            let next = offset + chunk.len();
            Ok(Some((chunk, next)))
        }
    });

    let media_type = media_type(name);
    let mut response = response::stream(media_type, chunks)
        .with_value(header::CONTENT_LENGTH, end - start)
        .with(header::ACCEPT_RANGES, "bytes")
        .with_value(header::ETAG, format!("\"{name}\""))
        .with(header::CACHE_CONTROL, "private, max-age=604800, immutable")
        // An upload may be a page, which must not run as one of the hub's.
        .with(header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox");
    if let Some(filename) = filename {
        response = response.with_value(header::CONTENT_DISPOSITION, disposition(&filename, media_type));
    }
    if part.is_some() {
        let range = format!("bytes {start}-{}/{size}", end - 1);
        response = response.with_status(StatusCode::PARTIAL_CONTENT).with_value(header::CONTENT_RANGE, range);
    }
    Ok(response)
}

/// Parses a single range (RFC 9110, section 14.1.2). It is empty if it is unsatisfiable, and `None` if it is to be ignored.
fn byte_range(header: &str, size: usize) -> Option<Range<usize>> {
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    };
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => Some(size.saturating_sub(number(length)?)..size),
        (first, "") => Some(number(first)?..size),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..size.min(last.saturating_add(1)))
        }
    }
}

/// Returns the header `Content-Disposition` (RFC 6266), with an ASCII name for clients that read no other.
fn disposition(filename: &str, media_type: &str) -> String {
    let kind = if media_type == UNKNOWN_TYPE { "attachment" } else { "inline" };
    let ascii = filename.replace(|c: char| !c.is_ascii() || matches!(c, '"' | '\\' | '/' | '%'), "_");
    if ascii == filename {
        return format!("{kind}; filename=\"{ascii}\"");
    }
    format!(
        "{kind}; filename=\"{ascii}\"; filename*=UTF-8''{}",
        utf8_percent_encode(filename, NON_ALPHANUMERIC)
    )
}

fn media_type(name: &str) -> &'static str {
    let extension = name.rsplit('.').next().unwrap_or_default();
    KINDS.iter().find(|(known, _)| *known == extension).map_or(UNKNOWN_TYPE, |(_, kind)| kind)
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
