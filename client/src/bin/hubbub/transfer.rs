//! Channels as files: `hubbub history --export` writes their messages as JSON lines, and `hubbub import` reads them back.

use crate::board::Progress;
use crate::connect::{Globals, Lost};
use crate::exit::{Exit, Failure};
use crate::output::{push_json, Output};
use crate::show;
use chrono::{DateTime, Utc};
use clap::Args;
use hubbub_client::reply::{HistoryReply, ImportReply};
use hubbub_client::Client;
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::message_id::MessageId;
use serde_json::json;
use serde_json::value::RawValue;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{stdin, BufRead, BufReader, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

/// How long a page or a part may take, unless `--timeout` says otherwise. The hub gives its disks ten seconds.
const PATIENCE: Duration = Duration::from_secs(30);
/// Bytes of the messages that are sent together, if the hub takes so many. A guess at some milliseconds of its disk.
const PART: usize = 256 << 10;

async fn connect(globals: &Globals) -> Result<Client, Failure> {
    let limit = globals.timeout.unwrap_or(PATIENCE);
    globals.connect_with(Lost::End, |options| options.command_timeout(limit)).await
}

/// Writes all messages of a channel that are kept, from the oldest on.
pub async fn export(globals: &Globals, channel: &str, since: Option<String>) -> Result<(), Failure> {
    let client = connect(globals).await?;
    let mut out = Output::new();
    // Rows of progress between the lines would be no help.
    let mut progress = Progress::new(!std::io::stdout().is_terminal());
    let (mut count, mut first, mut missing) = (0, None, BTreeSet::new());
    let mut after = since.unwrap_or_else(|| MessageId::default().to_string());
    loop {
        let page: HistoryReply =
            client.command("history", json!({ "channel": channel, "after": after })).await?;
        let mut lines = Vec::new();
        for message in &page.messages {
            // The server has written it, and so it can be written.
            push_json(&serde_json::to_string(message).unwrap_or_default(), &mut lines);
            lines.push(b'\n');
        }
        out.bytes(&lines)?;
        count += page.messages.len() as u64;
        missing.extend(page.missing);
        let time = |at: &str| DateTime::parse_from_rfc3339(at).ok().map(|at| at.timestamp_millis() as f64);
        let last = page.messages.last().and_then(|message| time(&message.at));
        first = first.or_else(|| page.messages.first().and_then(|message| time(&message.at)));
        let part = first
            .zip(last)
            .map(|(first, last)| (last - first) / (Utc::now().timestamp_millis() as f64 - first).max(1.0));
        progress.tick(count, part);
        match page.until {
            Some(until) => after = until.to_string(),
            None => break,
        }
    }
    progress.clear();
    out.flush()?;
    let _ = client.close().await;
    if missing.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = missing.iter().map(|name| shown(name)).collect();
    Err(Failure::new(Exit::Refused, format!("no answer from {}; its messages are missing", names.join(", "))))
}

/// Read messages back that were exported
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub history ops --export > ops.jsonl
  hubbub import ops.jsonl
  ssh other hubbub history ops --export | hubbub import

Messages keep their time, sender, headers and id, so importing them again changes nothing. A channel that is not
kept (hubbub create ops keep=30d) remembers only the last ones.

This is for admins.")]
pub struct ImportArgs {
    /// The file; without it, or with -, standard input is read
    file: Option<PathBuf>,
}

/// `hubbub import`
pub async fn import(globals: &Globals, args: ImportArgs) -> Result<(), Failure> {
    let cannot = |what: &str, error: std::io::Error| Failure::local(format!("cannot read {what}: {error}"));
    let args = ImportArgs { file: args.file.filter(|file| file.as_os_str() != "-") };
    let name = args.file.as_ref().map_or("standard input".to_owned(), |path| shown(&path.to_string_lossy()));
    let (mut input, length): (Box<dyn BufRead>, _) = match &args.file {
        None => (Box::new(stdin().lock()), None),
        Some(path) => {
            let file = File::open(path).map_err(|error| cannot(&name, error))?;
            let length = file.metadata().ok().map(|about| about.len()).filter(|length| *length > 0);
            (Box::new(BufReader::new(file)), length)
        }
    };
    let client = connect(globals).await?;
    globals.become_operator(&client).await?;
    let most = PART.min(client.server().limits.max_frame / 2);
    let mut importer = Importer { client, first: 1, part: Vec::new(), added: 0 };
    let (mut progress, mut line) = (Progress::new(true), String::new());
    let (mut number, mut count, mut read, mut bytes) = (0, 0, 0, 0);
    loop {
        line.clear();
        let length_read = input.read_line(&mut line).map_err(|error| cannot(&name, error))?;
        let is_end = length_read == 0;
        if bytes + line.len() > most || is_end {
            importer.send(number).await?;
            bytes = 0;
            progress.tick(count, length.map(|length| read as f64 / length as f64));
        }
        if is_end {
            break;
        }
        number += 1;
        read += length_read;
        if !line.trim().is_empty() {
            let message: Box<RawValue> = serde_json::from_str(line.trim())
                .map_err(|error| Failure::local(format!("line {number} of {name} is not JSON: {error}")))?;
            importer.part.push(message);
            count += 1;
            bytes += line.len();
        }
    }
    progress.clear();
    let mut out = Output::new();
    let (added, others) = (importer.added, count - importer.added.min(count));
    if globals.json {
        out.text(&format!("{}\n", json!({ "read": count, "added": added })))?;
    } else {
        let others = match others {
            0 => String::new(),
            others => {
                format!("; {others} were there already, or are older than what their channel remembers")
            }
        };
        out.text(&format!("imported {}{others}\n", show::count(added, "message")))?;
    }
    out.flush()?;
    let _ = importer.client.close().await;
    Ok(())
}

/// Sends messages in parts.
struct Importer {
    client: Client,
    /// The line on which the part begins.
    first: u64,
    part: Vec<Box<RawValue>>,
    added: u64,
}

impl Importer {
    /// Sends the part that ends with this line.
    async fn send(&mut self, last: u64) -> Result<(), Failure> {
        let part = std::mem::take(&mut self.part);
        let first = std::mem::replace(&mut self.first, last + 1);
        if part.is_empty() {
            return Ok(());
        }
        #[derive(serde::Serialize)]
        struct Messages {
            messages: Vec<Box<RawValue>>,
        }
        let reply: Result<ImportReply, _> = self.client.command("import", Messages { messages: part }).await;
        let reply = reply.map_err(|error| {
            let Failure { exit, mut message } = Failure::from(error);
            if message.starts_with("too-large") {
                message +=
                    "; start the server with a larger --max-frame or --max-queue, and import the file again";
            }
            Failure::new(exit, format!("lines {first} to {last}: {message}"))
        })?;
        self.added += reply.added;
        Ok(())
    }
}
