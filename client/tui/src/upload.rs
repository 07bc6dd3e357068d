//! Sends a local file as the attachment of a message.

use crate::parser::Addressee;
use hubbub_client::notification::TYPED;
use hubbub_client::{Client, Headers};
use hubbub_console::exit::Failure;
use hubbub_console::units::format_bytes;
use hubbub_shared::encoding::lossy;
use hubbub_shared::protocol::limits::MAX_ATTACHMENT_BYTES;
use serde_json::json;
use std::path::PathBuf;

/// The number of leading lines of a text file that its preview shows.
const PREVIEW_LINES: usize = 3;
/// The number of leading bytes from which a preview is made.
const PREVIEW_BYTES: usize = 4 << 10;

/// The contents of a file that is small enough to be attached.
pub(crate) struct LocalFile {
    name: String,
    content: Vec<u8>,
}

/// Splits the arguments of `/upload` into the path, which may be in double quotes, and the text.
pub(crate) fn split_path(args: &str) -> (&str, &str) {
    let quoted = args.strip_prefix('"').and_then(|rest| rest.split_once('"'));
    let (path, text) = quoted
        .or_else(|| args.split_once(char::is_whitespace))
        .unwrap_or((args, ""));
    (path, text.trim())
}

impl LocalFile {
    /// Reads the file at `path`, in which a leading `~/` is the home directory.
    ///
    /// Fails if it is not a readable regular file, or exceeds [`MAX_ATTACHMENT_BYTES`].
    pub(crate) fn read(path: &str) -> Result<LocalFile, Failure> {
        let failed = |reason: String| Failure::usage(format!("cannot send {path}: {reason}"));
        let resolved = match (path.strip_prefix("~/"), std::env::home_dir()) {
            (Some(rest), Some(home)) => home.join(rest),
            _ => PathBuf::from(path),
        };

        // Reading a pipe or a device could block the interface forever.
        let metadata = resolved.metadata().map_err(|e| failed(e.to_string()))?;
        if !metadata.is_file() {
            return Err(failed("it is not a regular file".to_owned()));
        }
        if metadata.len() > MAX_ATTACHMENT_BYTES as u64 {
            let limit = MAX_ATTACHMENT_BYTES >> 20;
            return Err(failed(format!("attachments are limited to {limit} MiB")));
        }

        let name = resolved.file_name().unwrap_or_default();
        Ok(LocalFile {
            name: name.to_string_lossy().into_owned(),
            content: std::fs::read(&resolved).map_err(|e| failed(e.to_string()))?,
        })
    }

    /// Returns the name and size, such as `df.txt (12 kB)`.
    pub(crate) fn summary(&self) -> String {
        let size = format_bytes(self.content.len() as u64);
        format!("{} ({size})", self.name)
    }

    /// Returns the first lines of a text file, or none for a binary file.
    pub(crate) fn preview(&self) -> Vec<String> {
        let start = &self.content[..self.content.len().min(PREVIEW_BYTES)];
        if lossy::is_binary(start) {
            return Vec::new();
        }
        let text = lossy::decode(start);
        let lines = text.lines().take(PREVIEW_LINES);
        lines.map(str::to_owned).collect()
    }

    /// Uploads the file and sends it to `target` with `text`, or with its name if `text` is empty.
    /// `is_typed` is `true` in an interactive session, and sets the [`TYPED`] header of a channel
    /// message.
    pub(crate) async fn send(
        &self,
        client: &Client,
        target: &Addressee,
        text: &str,
        is_typed: bool,
    ) -> Result<(), Failure> {
        let subject = match target {
            Addressee::Channel(channel) => channel.clone(),
            Addressee::User(name) => {
                // Only a stored direct message is delivered with its headers.
                client.direct_channel(name).await?;
                format!("person:{name}")
            }
        };

        let attachment = client.upload(&subject, &self.name, &self.content).await?;
        let attachment = json!(attachment).to_string();
        let text = if text.is_empty() { &self.name } else { text };
        match target {
            Addressee::Channel(channel) => {
                let mut message = client.publish_with(channel, text);
                if is_typed {
                    message = message.header(TYPED, "true");
                }
                message.header("attachment", &attachment).send().await?;
            }
            Addressee::User(name) => {
                let mut headers = Headers::default();
                headers.set("attachment", &attachment);
                client.send_direct_with(name, text, &headers).await?;
            }
        }
        Ok(())
    }
}
