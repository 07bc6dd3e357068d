//! `hubbub pub`: publishes a message once or repeatedly, or each line of standard input.
//!
//! Multiple messages are pipelined, and a final flush confirms that all were accepted. After a
//! reconnect, the client library resends unacknowledged messages.

use super::schedules::check_time;
use crate::commands::messaging::attachment::{file_name, upload};
use crate::commands::messaging::connection::RetryingConnection;
use crate::commands::messaging::schedules::{self, ScheduleRequest};
use crate::commands::messaging::template::{self, TemplateContext};
use crate::commands::messaging::{buttons, key, stdin};
use crate::commands::runner::joined;
use crate::text_args::free_text;
use async_io::Timer;
use clap::Args;
use clap::builder::TypedValueParser;
use futures::FutureExt;
use hubbub_client::{Client, PublishBuilder};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::{print_line, print_result};
use hubbub_console::progress::MessageCounter;
use hubbub_console::units::{parse_delay, parse_duration, parse_positive};
use hubbub_console::{input, render};
use hubbub_shared::clock;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::alert;
use hubbub_shared::message::notification::{self, PRIORITIES};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// The number of messages between checks for errors from the hub. Checking this often stops
/// publishing within a fraction of a second of an error.
const MESSAGES_PER_CHECK: u64 = 256;
/// The maximum number of messages between flushes. Each flush confirms the messages sent so far,
/// which lets an error report say how many were accepted.
const MESSAGES_PER_FLUSH: u64 = 20_000;

const EXAMPLES: &str = "\
Examples:
  hubbub pub ops 'Build 512 failed'
  hubbub pub ops 'Disk is full' --title db1 --priority high --tag disk
  hubbub pub ops --header build=512 --json '{\"state\":\"failed\"}'
  hubbub pub training --key run-7 'epoch 12 of 40'     (updates one message)
  hubbub pub ops 'Build failed' --action 'view, Log, https://ci.example.org'
  hubbub pub door 'Motion detected' --file door.jpg
  hubbub pub -p 5 https://hub.example.org/ops 'Site is down'
  hubbub pub home/door open     (an MQTT topic: the channel home.door)
  hubbub pub ops standup --at 9:30
  hubbub pub ops 'no backup' --in 25h --key backup     (reschedules)
  hubbub pub ops 'beat {{Count}}' --template --count 10 --interval 1s
  tail -f app.log | hubbub -t 1d pub logs.app -     (retries for up to a day)
  git log -1 | hubbub pub commits     (all of standard input as one message)";

/// Publish a message, or each line of standard input
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{}", template::HELP))]
pub(crate) struct PubArgs {
    /// Channel name, a channel's URL, or an MQTT topic
    channel: String,
    /// Message text, or `-` to publish each line of standard input [default: all of standard input
    /// as one message]
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// The same as TEXT
    #[arg(
        long,
        visible_short_alias = 'm',
        value_name = "TEXT",
        conflicts_with = "text"
    )]
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    message: Option<String>,
    /// Replace your earlier message with this key, which notifies again only at a higher priority or
    /// after 15 minutes. With --at or --in, also replace the one that you have scheduled
    #[arg(long, alias = "schedule-key", value_name = "KEY", value_parser = key::parse)]
    key: Option<String>,
    /// Add a header (repeatable)
    #[arg(long = "header", short = 'H', value_name = "K=V")]
    #[arg(value_parser = free_text().try_map(|text| parse_header(&text)))]
    headers: Vec<(String, String)>,
    /// Attach a file, or `-` for standard input. TEXT defaults to the file name
    #[arg(
        long,
        visible_short_alias = 'f',
        value_name = "PATH",
        group = "attachment"
    )]
    file: Option<PathBuf>,
    /// Attach the file at a URL, without uploading it. TEXT defaults to the file name
    #[arg(
        long,
        visible_short_alias = 'a',
        value_name = "URL",
        group = "attachment"
    )]
    #[arg(value_parser = parse_url)]
    attach: Option<String>,
    /// Name of the attachment [default: the file name in PATH or URL, or stdin]
    #[arg(long, value_name = "NAME", requires = "attachment")]
    filename: Option<String>,
    /// Channel to which replies should be sent
    #[arg(long, value_name = "CHANNEL")]
    reply: Option<String>,
    /// Publish TEXT this many times
    #[arg(long, short = 'c', value_name = "N", value_parser = parse_positive::<NonZeroU64>)]
    count: Option<NonZeroU64>,
    /// Delay between messages
    #[arg(long, short = 'i', value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,
    /// Schedule the message for a local time, such as 9:30, 'tomorrow 9:30' or '2026-12-24 18:00'
    #[arg(long, value_name = "TIME", value_parser = check_time)]
    #[arg(conflicts_with_all = ["count", "interval"], group = "later")]
    at: Option<String>,
    /// Schedule the message after a delay, such as 20m or 'two hours'
    #[arg(long = "in", alias = "delay", short_alias = 'D', value_name = "DURATION", value_parser = parse_delay)]
    #[arg(conflicts_with_all = ["count", "interval", "at"], group = "later")]
    after: Option<Duration>,
    /// Expand {{…}} placeholders in TEXT and header values
    #[arg(long)]
    template: bool,
    /// Print nothing on success
    #[arg(long, short = 'q')]
    quiet: bool,
    // Must come last: its help heading applies to all later fields.
    #[command(flatten)]
    notification: NotificationArgs,
}

impl PubArgs {
    /// Returns the content of the message with this `number`, from 1, with any templates expanded.
    fn content<'a>(&'a self, text: &'a str, number: u64) -> MessageContent<'a> {
        let mut content = MessageContent {
            text: text.into(),
            headers: self.headers.as_slice().into(),
        };
        if self.template {
            let context = TemplateContext {
                count: number,
                now: clock::local().to_utc(),
            };
            content.text = template::expand(text, &context).into();
            for (_, value) in content.headers.to_mut() {
                *value = template::expand(value, &context);
            }
        }
        content
    }
}

/// The text and headers of one message.
struct MessageContent<'a> {
    text: Cow<'a, str>,
    headers: Cow<'a, [(String, String)]>,
}

/// Options that control how a message is displayed. Each sets a header.
#[derive(Debug, Args)]
#[command(next_help_heading = "Notification options")]
pub(crate) struct NotificationArgs {
    /// Notification title
    #[arg(long, value_name = "TEXT", value_parser = free_text())]
    title: Option<String>,
    /// Priority: min, low, default, high or max; high and max ring like a mention
    #[arg(long, visible_short_alias = 'p', value_name = "PRIORITY", value_parser = parse_priority)]
    priority: Option<String>,
    /// Add a tag (repeatable)
    #[arg(
        long = "tag",
        alias = "tags",
        visible_short_alias = 'T',
        value_name = "WORD"
    )]
    #[arg(value_delimiter = ',', value_parser = free_text())]
    tags: Vec<String>,
    /// URL to open when the notification is clicked
    #[arg(long, short_alias = 'U', value_name = "URL")]
    #[arg(value_parser = free_text().try_map(|text| parse_url(&text)))]
    click: Option<String>,
    /// Add a button, such as 'view, LABEL, URL', 'http, LABEL, URL' or 'copy, LABEL, TEXT' (up to 3)
    #[arg(
        long = "action",
        alias = "actions",
        short_alias = 'A',
        value_name = "BUTTON"
    )]
    #[arg(value_parser = free_text())]
    actions: Vec<String>,
    /// URL of the notification icon
    #[arg(long, value_name = "URL", value_parser = free_text().try_map(|text| parse_url(&text)))]
    icon: Option<String>,
    /// Render TEXT as Markdown
    #[arg(long, alias = "md")]
    markdown: bool,
}

impl NotificationArgs {
    /// Adds the names and values of the headers that the options set to those of `--header`.
    ///
    /// # Errors
    /// Fails if a button of either is invalid.
    pub(crate) fn add_to(&self, headers: &mut Vec<(String, String)>) -> Result<(), Failure> {
        let options = [
            ("title", self.title.clone()),
            ("priority", self.priority.clone()),
            (
                "tags",
                joined(&self.tags, ",").filter(|tags| !tags.is_empty()),
            ),
            ("click", self.click.clone()),
            ("icon", self.icon.clone()),
            (
                "content-type",
                self.markdown.then(|| "text/markdown".to_owned()),
            ),
        ];
        for (name, value) in options {
            headers.extend(value.map(|value| (name.to_owned(), value)));
        }
        for action in &self.actions {
            headers.push(("actions".to_owned(), action.clone()));
        }
        buttons::normalize(headers)
    }
}

/// Parses a priority given as a name or a number, and returns its name.
pub(crate) fn parse_priority(text: &str) -> Result<String, String> {
    let level = notification::parse_priority(text);
    let name = level.and_then(|level| PRIORITIES.get(usize::from(level) - 1));
    name.map(|name| (*name).to_owned())
        .ok_or_else(|| format!("must be one of {}, or 1 to 5", PRIORITIES.join(", ")))
}

fn parse_url(text: &str) -> Result<String, String> {
    if notification::is_url(text) {
        Ok(text.to_owned())
    } else {
        Err("must be a URL, such as https://example.com".into())
    }
}

/// Parses `KEY=VALUE`.
pub(crate) fn parse_header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("must be in the form KEY=VALUE".into()),
    }
}

/// Runs `hubbub pub`.
pub(crate) async fn run(globals: &Globals, mut args: PubArgs) -> Result<(), Failure> {
    args.text.extend(args.message.take());
    args.notification.add_to(&mut args.headers)?;
    if let Some(key) = &args.key {
        args.headers.push((alert::KEY.to_owned(), key.clone()));
    }
    if let Some(url) = &args.attach {
        let name = args.filename.clone();
        let name = name.unwrap_or_else(|| notification::file_name(url));
        let attachment = json!({ "name": name, "url": url }).to_string();
        args.headers.push(("attachment".to_owned(), attachment));
        if args.text.is_empty() {
            args.text.push(default_text(name, globals.json));
        }
    }
    if let Some(name) = args.channel.strip_prefix('@') {
        return Err(Failure::usage(format!(
            "@{name} is a person: use hubbub msg {name}, or write '#@{name}' for a channel"
        )));
    }

    if args.template && (args.text.is_empty() || args.text == ["-"]) {
        return Err(Failure::usage(
            "--template requires TEXT and cannot be used with standard input",
        ));
    }

    if args.text == ["-"] {
        let option = if args.file.is_some() {
            "--file"
        } else if args.count.is_some() {
            "--count"
        } else if args.at.is_some() || args.after.is_some() {
            "--at and --in"
        } else {
            return publish_lines(globals, &args).await;
        };
        let message = format!("{option} cannot be used when publishing lines from standard input");
        return Err(Failure::usage(message));
    }

    let text = match (args.text.as_slice(), &args.file) {
        ([], None) => stdin::read_message(globals).await?,
        ([], Some(path)) => default_text(file_name(path, args.filename.as_deref()), globals.json),
        (words, _) => words.join(" "),
    };
    publish_text(globals, args, &text).await
}

/// Returns the text of a message that consists only of the attachment `name`.
fn default_text(name: String, json: bool) -> String {
    if json { json!(name).to_string() } else { name }
}

async fn publish_text(globals: &Globals, mut args: PubArgs, text: &str) -> Result<(), Failure> {
    // Validate the payload before connecting.
    message_payload(&args.content(text, 1).text, globals.json)?;
    let Some(path) = &args.file else {
        return publish_or_schedule(globals, &args, text).await;
    };

    let attachment = upload(globals, &args.channel, path, args.filename.as_deref()).await?;
    args.headers
        .push(("attachment".to_owned(), json!(attachment).to_string()));
    publish_or_schedule(globals, &args, text).await?;
    if !args.quiet && !globals.json {
        print_line(&format!("attached {}: {}", attachment.name, attachment.url))?;
    }
    Ok(())
}

async fn publish_or_schedule(globals: &Globals, args: &PubArgs, text: &str) -> Result<(), Failure> {
    let delay = args
        .after
        .map(|delay| humantime::format_duration(delay).to_string());
    if let Some(at) = args.at.clone().or(delay) {
        let content = args.content(text, 1);
        let request = ScheduleRequest {
            channel: &args.channel,
            key: args.key.as_deref(),
            at,
            data: message_payload(&content.text, globals.json)?,
            headers: content.headers.iter().cloned().collect(),
            reply: args.reply.as_deref(),
        };
        return schedules::schedule(globals, request, args.quiet).await;
    }

    let mut publisher = PublishPipeline::open(globals, args).await?;
    let count = args.count.map_or(1, NonZeroU64::get);
    if count == 1 {
        return publisher.publish_one(text).await;
    }

    for n in 1..=count {
        publisher.publish_pipelined(text).await?;
        if let Some(interval) = args.interval
            && n < count
        {
            // Flush before sleeping, so that an error is reported immediately.
            publisher.flush().await?;
            Timer::after(interval).await;
        }
    }
    publisher.finish().await
}

async fn publish_lines(globals: &Globals, args: &PubArgs) -> Result<(), Failure> {
    let mut publisher = PublishPipeline::open(globals, args).await?;
    let input = input::stdin_lines();
    let mut line_number = 0u64;
    loop {
        let batch = match input.try_recv() {
            Ok(batch) => batch,
            Err(_) => {
                // No input is ready, so use the pause to confirm the messages sent so far.
                publisher.flush().await?;
                let batch = futures::select_biased! {
                    batch = input.recv().fuse() => batch,
                    failure = publisher.wait_for_failure().fuse() => return Err(failure),
                };
                let Ok(batch) = batch else {
                    break;
                };
                batch
            }
        };
        for line in publisher.flush_on_error(batch).await? {
            line_number += 1;
            if globals.json && line.trim().is_empty() {
                continue;
            }
            if let Err(e) = parse_payload(&line, globals.json) {
                let failure = invalid_json(&format!("line {line_number} of standard input"), &e);
                return publisher.flush_on_error(Err(failure)).await;
            }
            publisher.publish_pipelined(&line).await?;
            if let Some(interval) = args.interval {
                publisher.flush().await?;
                Timer::after(interval).await;
            }
        }
    }
    publisher.finish().await
}

/// A payload to be sent.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum OutgoingPayload<'a> {
    /// Text, serialized as a JSON string.
    Text(&'a str),
    /// JSON, serialized verbatim.
    Json(&'a RawValue),
}

/// Converts `text` to a payload, validating it as JSON if `json` is set.
pub(crate) fn parse_payload(
    text: &str,
    json: bool,
) -> Result<OutgoingPayload<'_>, serde_json::Error> {
    if json {
        serde_json::from_str(text).map(OutgoingPayload::Json)
    } else {
        Ok(OutgoingPayload::Text(text))
    }
}

/// Like [`parse_payload`], with an error for the user.
pub(crate) fn message_payload(text: &str, json: bool) -> Result<OutgoingPayload<'_>, Failure> {
    parse_payload(text, json).map_err(|e| invalid_json("the message", &e))
}

/// Creates the failure for invalid JSON. `source` names the input, such as `the message`.
pub(crate) fn invalid_json(source: &str, error: &serde_json::Error) -> Failure {
    let reason = error.to_string();
    // Omit serde's "line 1", which is misleading when the text is itself one line of the input.
    let reason = reason.split(" at line ").next().unwrap_or_default();
    let location = match error.line() {
        0 | 1 => format!("column {}", error.column()),
        line => format!("line {line}, column {}", error.column()),
    };
    Failure::usage(format!(
        "{source} is not valid JSON: {reason} at {location}"
    ))
}

/// Publishes messages in a pipeline and tracks how many were accepted.
struct PublishPipeline<'a> {
    connection: RetryingConnection,
    args: &'a PubArgs,
    json: bool,
    sent: u64,
    /// The number of sent messages that the hub has acknowledged.
    confirmed: u64,
    progress: MessageCounter,
}

impl<'a> PublishPipeline<'a> {
    async fn open(globals: &Globals, args: &'a PubArgs) -> Result<Self, Failure> {
        Ok(PublishPipeline {
            connection: RetryingConnection::open(globals).await?,
            args,
            json: globals.json,
            sent: 0,
            confirmed: 0,
            progress: MessageCounter::new(true),
        })
    }

    fn next_message<'c>(
        &self,
        client: &'c Client,
        text: &str,
    ) -> Result<PublishBuilder<'c>, Failure> {
        let content = self.args.content(text, self.sent + 1);
        let data = message_payload(&content.text, self.json)?;
        let mut message = client.publish_with(&self.args.channel, data);
        for (key, value) in content.headers.iter() {
            message = message.header(key, value);
        }
        if let Some(reply) = &self.args.reply {
            message = message.reply_to(reply);
        }
        Ok(message)
    }

    /// Publishes a single message and prints its sequence number and subscriber count.
    async fn publish_one(mut self, text: &str) -> Result<(), Failure> {
        let client = self.connection.client.clone();
        let message = self.next_message(&client, text)?;
        let reply = self.connection.drive(message.send()).await?;

        if !self.args.quiet {
            print_result(self.json, &json!(reply), |out| {
                out.text(&render::publish_confirmation(&self.args.channel, &reply))
            })?;
        }
        let _ = self.connection.client.close().await;
        Ok(())
    }

    /// Sends a message without waiting for its reply, periodically checking for errors.
    async fn publish_pipelined(&mut self, text: &str) -> Result<(), Failure> {
        let client = self.connection.client.clone();
        let message = self.next_message(&client, text)?;

        let mut sending = std::pin::pin!(message.send_unacked());
        let sent = match sending.as_mut().now_or_never() {
            Some(sent) => sent.map_err(Failure::from),
            None => self.connection.drive(sending).await,
        };
        match sent {
            Ok(()) => self.sent += 1,
            // This message was not sent, but earlier ones may still be in flight.
            Err(e) if e.exit == Exit::Rejected => return self.flush_on_error(Err(e)).await,
            Err(e) => return Err(self.with_accepted_count(e)),
        }

        if self.sent.is_multiple_of(MESSAGES_PER_CHECK) {
            self.check_errors()?;
            self.progress.tick(self.sent, None);
        }
        if self.sent - self.confirmed >= MESSAGES_PER_FLUSH {
            self.flush().await?;
        }
        Ok(())
    }

    /// Waits until the hub reports an error or the client shuts down.
    async fn wait_for_failure(&mut self) -> Failure {
        let failure = self.connection.wait_for_failure().await;
        self.with_accepted_count(failure)
    }

    /// Fails if the hub has rejected a message.
    fn check_errors(&mut self) -> Result<(), Failure> {
        match self.connection.take_error() {
            Some(error) => Err(self.with_accepted_count(error.into())),
            None => Ok(()),
        }
    }

    /// Waits until the hub has accepted all sent messages.
    async fn flush(&mut self) -> Result<(), Failure> {
        let client = self.connection.client.clone();
        let outcome = self.connection.drive(client.flush()).await;
        // Report a rejection in preference to the disconnect that may follow it.
        self.check_errors()?;
        outcome.map_err(|e| self.with_accepted_count(e))?;
        self.confirmed = self.sent;
        self.progress.tick(self.sent, None);
        Ok(())
    }

    /// Returns a successful `outcome` unchanged. If it is an error, first flushes the messages sent
    /// so far, and then adds to the error message how many were published.
    async fn flush_on_error<T>(&mut self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let Err(mut failure) = outcome else {
            return outcome;
        };
        self.flush().await?;
        self.progress.clear();
        let sent = pluralize(self.sent, "message");
        failure.message += &format!("; published {sent} before the error");
        Err(failure)
    }

    /// Waits until all messages are accepted, prints a summary and closes the connection.
    async fn finish(mut self) -> Result<(), Failure> {
        self.flush().await?;
        self.progress.clear();
        if !self.args.quiet {
            let result = json!({ "published": self.sent });
            let count = pluralize(self.sent, "message");
            print_result(self.json, &result, |out| {
                out.line(&format!("published {count} to {}", self.args.channel))
            })?;
        }
        let _ = self.connection.client.close().await;
        Ok(())
    }

    /// Extends the message of `failure` with the number of messages that the hub is known to have
    /// accepted.
    fn with_accepted_count(&mut self, mut failure: Failure) -> Failure {
        self.progress.clear();
        if self.sent > 0 {
            let sent = pluralize(self.sent, "message");
            let accepted = match failure.exit {
                Exit::Rejected => match self.confirmed {
                    0 => format!("; any of the {sent} sent so far may be missing"),
                    confirmed => format!(
                        "; {confirmed} were accepted, and any of the next {} may be missing",
                        self.sent - confirmed
                    ),
                },
                _ if self.confirmed == self.sent => {
                    format!("; the hub accepted {sent} before the error")
                }
                _ => format!("; the hub accepted at least {} of {sent}", self.confirmed),
            };
            failure.message.push_str(&accepted);
        }
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_splits_at_first_equals_sign() {
        assert_eq!(parse_header("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(parse_header("a="), Ok(("a".into(), String::new())));
        assert!(parse_header("=b").is_err() && parse_header("a").is_err());
    }

    #[test]
    fn payload_is_text_or_validated_json() {
        let serialize = |text, json| parse_payload(text, json).map(|p| json!(p).to_string()).ok();
        assert_eq!(serialize("a \"b\"", false).as_deref(), Some(r#""a \"b\"""#));
        assert_eq!(serialize("{\"a\": 1}", true).as_deref(), Some(r#"{"a":1}"#));
        assert_eq!(serialize("{", true), None);
        assert_eq!(serialize("1 2", true), None);
        let message = parse_payload("{\"a\" 1}", true)
            .err()
            .map(|e| invalid_json("line 7", &e).message);
        assert_eq!(
            message.as_deref(),
            Some("line 7 is not valid JSON: expected `:` at column 6")
        );
    }
}
