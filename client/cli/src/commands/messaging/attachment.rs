//! The `--file` and `--filename` options of `hubbub pub` and `hubbub msg`, and the texts that `hubbub sub`
//! gets as files.

use crate::commands::messaging::connection::{DEFAULT_TIMEOUT, RetryingConnection};
use hubbub_client::{Client, Code, Error, Message};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_shared::clock;
use hubbub_shared::encoding::lossy;
use hubbub_shared::message::notification::{Attachment, FILE_PLACEHOLDER};
use hubbub_shared::protocol::limits::MAX_ATTACHMENT_BYTES;
use serde_json::value::to_raw_value;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

/// Returns the name of the attachment: the `--filename` value, or else one derived from `path`.
pub(crate) fn file_name(path: &Path, explicit: Option<&str>) -> String {
    match explicit {
        Some(name) => name.to_owned(),
        None if path == Path::new("-") => "stdin".to_owned(),
        None => path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
    }
}

/// Uploads a file, or standard input if `path` is `-`. `subject` is the channel or the
/// `person:NAME` that it will be sent to.
pub(crate) async fn upload(
    globals: &Globals,
    subject: &str,
    path: &Path,
    name: Option<&str>,
) -> Result<Attachment, Failure> {
    let limit = MAX_ATTACHMENT_BYTES as u64 + 1;
    let mut content = Vec::new();
    let result = if path == Path::new("-") {
        std::io::stdin().take(limit).read_to_end(&mut content)
    } else {
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content))
    };
    result.map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
    if content.len() > MAX_ATTACHMENT_BYTES {
        return Err(Failure::usage(format!(
            "{} is too large: attachments are limited to {} MiB",
            path.display(),
            MAX_ATTACHMENT_BYTES >> 20
        )));
    }

    let client = RetryingConnection::open(globals).await?.client;
    let attachment = client
        .upload(subject, &file_name(path, name), &content)
        .await?;
    let _ = client.close().await;
    Ok(attachment)
}

/// Gives a message its text back, if the hub has stored that as a file because it was long.
pub(crate) async fn restore_long_text(client: &Client, message: &mut Message) -> Result<(), Error> {
    if message.data.get().trim_matches('"') != FILE_PLACEHOLDER {
        return Ok(());
    }
    let Some(file) = message.notification().attachment else {
        return Ok(());
    };
    // A file that its sender has linked is elsewhere, and has no type.
    if (file.media_type.as_ref()).is_some_and(|media_type| media_type.starts_with("text/")) {
        let content = download_patiently(client, &file).await?;
        message.data = to_raw_value(&lossy::decode(&content)).expect("text serializes to JSON");
    }
    Ok(())
}

/// Downloads a file, and retries for [`DEFAULT_TIMEOUT`] unless the hub says that it is gone.
async fn download_patiently(client: &Client, file: &Attachment) -> Result<Vec<u8>, Error> {
    let deadline = clock::now() + DEFAULT_TIMEOUT;
    loop {
        let result = client.download(file).await;
        if result.as_ref().err().is_none_or(is_gone) || clock::now() >= deadline {
            return result;
        }
        async_io::Timer::after(Duration::from_secs(1)).await;
    }
}

/// Returns `true` if a download has failed because the hub no longer has the file.
pub(crate) fn is_gone(error: &Error) -> bool {
    matches!(error, Error::Rejected(error) if error.code == Code::BadArgument)
}
