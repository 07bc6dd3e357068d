//! `hubbub history --export` and `hubbub import`, which transfer channel history as JSON Lines.

use crate::commands::target;
use chrono::DateTime;
use clap::Args;
use hubbub_client::reply::{ChannelsReply, HistoryReply, ImportReply};
use hubbub_client::{Client, Code, Error, Message};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_result, print_warning, push_json};
use hubbub_console::progress::MessageCounter;
use hubbub_console::units::format_bytes;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::lossy::LineReader;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::Notification;
use hubbub_shared::names::{is_system_channel, strip_hash};
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Read, stdin};
use std::path::PathBuf;
use std::time::Duration;

/// The default timeout for each exported page or imported batch. It is longer than the hub's own
/// database timeout of ten seconds.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of an import batch. It is small enough for the hub to commit within
/// milliseconds.
const MAX_BATCH_BYTES: usize = 256 << 10;

async fn connect(globals: &Globals) -> Result<Client, Failure> {
    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    globals
        .connect_with(OnDisconnect::Exit, |options| {
            options.command_timeout(timeout)
        })
        .await
}

/// Writes the stored history of a channel or `@NAME` to standard output, oldest message first.
pub(crate) async fn export(
    globals: &Globals,
    channel: &str,
    since: Option<String>,
) -> Result<(), Failure> {
    let client = connect(globals).await?;
    let channel = target::resolve(&client, channel).await?;
    let is_private = is_private(&client, &channel).await?;
    let mut out = Output::lock();
    // Progress output would interleave with the messages on a terminal.
    let mut progress = MessageCounter::new(!std::io::stdout().is_terminal());
    let mut count = 0;
    let mut file_count = 0;
    let mut first_time = None;
    let mut missing_servers = BTreeSet::new();
    let mut after = since.unwrap_or_else(|| MessageId::default().to_string());
    loop {
        let page: HistoryReply = client
            .command("history", json!({ "channel": channel, "after": after }))
            .await?;
        let mut lines = Vec::new();
        for message in &page.messages {
            // The message was parsed from JSON, so serializing it cannot fail.
            let mut json = serde_json::to_string(message).unwrap_or_default();
            if is_private {
                json.insert_str(json.len() - 1, r#","private":true"#);
            }
            file_count += u64::from(links_to_file(&json));
            push_json(&json, &mut lines);
            lines.push(b'\n');
        }
        out.bytes(&lines)?;
        count += page.messages.len() as u64;
        missing_servers.extend(page.missing);

        // Estimate the progress from the timestamps: the export runs from the time of the first
        // message to the present.
        let to_millis = |message: &Message| {
            let time = DateTime::parse_from_rfc3339(&message.at).ok()?;
            Some(time.timestamp_millis() as f64)
        };
        let last_time = page.messages.last().and_then(to_millis);
        first_time = first_time.or_else(|| page.messages.first().and_then(to_millis));
        let fraction = first_time.zip(last_time).map(|(first_time, last_time)| {
            (last_time - first_time) / (clock::timestamp().unix_ms() as f64 - first_time).max(1.0)
        });
        progress.tick(count, fraction);
        // `until` is the cursor for the next page, and is absent on the last page.
        match page.until {
            Some(until) => after = until.to_string(),
            None => break,
        }
    }

    progress.clear();
    print_warning(&mut out, file_warning(file_count).as_deref())?;
    let _ = client.close().await;
    if missing_servers.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = missing_servers
        .iter()
        .map(|name| escape_text(name))
        .collect();
    Err(Failure::rejected(format!(
        "no response from {}; the export is incomplete",
        names.join(", ")
    )))
}

/// Returns `true` if `channel` is a private channel. A wildcard never matches one.
async fn is_private(client: &Client, channel: &str) -> Result<bool, Failure> {
    if channel.contains(['*', '>']) || is_system_channel(strip_hash(channel)) {
        return Ok(false);
    }
    let list: ChannelsReply = client
        .command("channels", json!({ "match": channel }))
        .await?;
    Ok(list.channels.iter().any(|row| row.private))
}

/// Returns `true` if an exported message has a file on a hub, which may be the rest of a long text.
fn links_to_file(json: &str) -> bool {
    const PATH: &str = "/file/";
    // Most messages need no parsing.
    if !json.contains(PATH) {
        return false;
    }
    let Ok(message) = serde_json::from_str::<Message>(json) else {
        return false;
    };
    let attachment = Notification::from_headers(&message.headers).attachment;
    attachment.is_some_and(|file| file.url.contains(PATH))
}

fn file_warning(count: u64) -> Option<String> {
    (count > 0).then(|| {
        format!(
            "the export has only links to the files or long texts of {}. They stay on the exporting \
             hub for as long as their messages do; to move them, restore a backup",
            pluralize(count, "message")
        )
    })
}

/// Import messages exported with history --export
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub history ops --export > ops.jsonl
  hubbub import ops.jsonl
  ssh other hubbub history ops --export | hubbub import

Messages keep their time, sender, headers and ID, so importing them again has no effect. The import fails if \
the channel would not keep them all (hubbub create ops keep=forever), or if they are from a private channel and this \
one is not private (hubbub private create leads ann bob).

Requires admin privileges.")]
pub(crate) struct ImportArgs {
    /// File to import, or - for standard input [default: -]
    file: Option<PathBuf>,
}

/// Runs `hubbub import`.
pub(crate) async fn import(globals: &Globals, args: ImportArgs) -> Result<(), Failure> {
    let path = args.file.filter(|file| file.as_os_str() != "-");
    let name = match &path {
        Some(path) => escape_text(&path.to_string_lossy()),
        None => "standard input".to_owned(),
    };
    let read_error = |error| Failure::usage(format!("cannot read {name}: {error}"));
    let (input, length): (Box<dyn Read + Send>, _) = match &path {
        None => (Box::new(stdin()), 0),
        Some(path) => {
            let file = File::open(path).map_err(read_error)?;
            let length = file.metadata().map_or(0, |metadata| metadata.len());
            (Box::new(file), length)
        }
    };

    let client = connect(globals).await?;
    globals.login_as_operator(&client).await?;
    let max_frame = client.server_info().limits.max_frame;
    let max_batch_bytes = MAX_BATCH_BYTES.min(max_frame / 2);
    let mut lines = LineReader::new(input).map_err(read_error)?;
    let mut importer = Importer {
        client,
        first_line: 1,
        batch: Vec::new(),
        added: 0,
        expired: 0,
    };
    let mut progress = MessageCounter::new(true);
    let mut line_number = 0;
    let mut count = 0;
    let mut file_count = 0;
    let mut bytes_read = 0;
    let mut batch_bytes = 0;

    loop {
        let line = match lines.next_line(max_frame) {
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                importer.send(line_number).await?;
                let limit = format_bytes(max_frame as u64);
                return Err(Failure::rejected(format!(
                    "line {} of {name}: too-large: it exceeds the hub's limit of {limit}{}",
                    line_number + 1,
                    importer.advice(true)
                )));
            }
            line => line.map_err(read_error)?,
        };
        let is_eof = line.is_none();
        let line = line.unwrap_or_default();
        if batch_bytes + line.len() > max_batch_bytes || is_eof {
            importer.send(line_number).await?;
            batch_bytes = 0;
            let fraction = (length > 0).then(|| bytes_read as f64 / length as f64);
            progress.tick(count, fraction);
        }
        if is_eof {
            break;
        }

        line_number += 1;
        bytes_read += line.len() + 1;
        if !line.trim().is_empty() {
            let message: Box<RawValue> = serde_json::from_str(line.trim()).map_err(|error| {
                Failure::usage(format!(
                    "line {line_number} of {name} is not valid JSON: {error}"
                ))
            })?;
            importer.batch.push(message);
            count += 1;
            file_count += u64::from(links_to_file(&line));
            batch_bytes += line.len() + 1;
        }
    }

    progress.clear();
    let Importer { added, expired, .. } = importer;
    let mut summary = format!("imported {}", pluralize(added, "message"));
    if let present @ 1.. = count.saturating_sub(added + expired) {
        summary += &format!("; skipped {present} already present");
    }
    if expired > 0 {
        summary += &format!("; skipped {expired} older than the channel's retention");
    }
    let result = json!({ "read": count, "added": added, "expired": expired });
    print_result(globals.json, &result, |out| out.line(&summary))?;
    print_warning(&mut Output::lock(), file_warning(file_count).as_deref())?;
    let _ = importer.client.close().await;
    Ok(())
}

/// Sends messages to the hub in batches.
struct Importer {
    client: Client,
    /// The line number at which the current batch starts.
    first_line: u64,
    batch: Vec<Box<RawValue>>,
    /// The number of messages that the hub has stored, excluding those it skipped.
    added: u64,
    /// The number of messages that it has skipped because of their age.
    expired: u64,
}

impl Importer {
    /// Sends the current batch, which ends at `last_line`.
    async fn send(&mut self, last_line: u64) -> Result<(), Failure> {
        let batch = std::mem::take(&mut self.batch);
        let first_line = std::mem::replace(&mut self.first_line, last_line + 1);
        if batch.is_empty() {
            return Ok(());
        }

        #[derive(serde::Serialize)]
        struct Messages {
            messages: Vec<Box<RawValue>>,
        }

        let reply: Result<ImportReply, _> = self
            .client
            .command("import", Messages { messages: batch })
            .await;
        let reply = reply.map_err(|error| {
            let is_too_large =
                matches!(&error, Error::Rejected(error) if error.code == Code::TooLarge);
            let Failure { exit, message, .. } = Failure::from(error);
            let advice = self.advice(is_too_large);
            Failure::new(
                exit,
                format!("lines {first_line} to {last_line}: {message}{advice}"),
            )
        })?;
        self.added += reply.added;
        self.expired += reply.expired;
        Ok(())
    }

    /// Returns the end of an error message, which says how to go on and what has been imported.
    fn advice(&self, is_too_large: bool) -> String {
        let mut advice = String::new();
        if is_too_large {
            advice += "; start the server with a larger --max-frame or --max-queue, and import the \
                       file again";
        }
        if self.added > 0 {
            let added = pluralize(self.added, "message");
            advice += &format!("; {added} before them stay imported");
        }
        advice
    }
}
