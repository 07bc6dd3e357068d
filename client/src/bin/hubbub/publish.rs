//! `hubbub pub`: one message, the same message many times, or each line of standard input.
//!
//! Lines are pipelined: nothing waits for the hub's word on each, and the flush at the end tells
//! whether all were accepted. If the connection is lost, the library repeats what the hub has not
//! answered.

use crate::board::Progress;
use crate::connect::Globals;
use crate::exit::{Exit, Failure};
use crate::lines;
use crate::link::Link;
use crate::output::{Form, Output};
use crate::schedules::{self, Later, When};
use crate::show;
use crate::template::{self, Scene};
use crate::units::{delay, duration, some_number};
use crate::words::free_text;
use async_io::Timer;
use chrono::Utc;
use clap::builder::TypedValueParser;
use clap::Args;
use futures::FutureExt;
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::limits::MAX_FILE;
use hubbub_shared::notification::{self, Attachment, PRIORITIES};
use serde::Serialize;
use serde_json::value::RawValue;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Messages between two looks at whether the hub is content. A guess: few enough that a refusal
/// stops the rest within a fraction of a second, many enough to cost nothing.
const CHECK_EVERY: u64 = 256;
/// Messages between two flushes, so that an error can say how far it got.
const FLUSH_EVERY: u64 = 20_000;

const EXAMPLES: &str = "\
Examples:
  hubbub pub ops 'Build 512 failed'
  hubbub pub ops 'Disk is full' --title db1 --priority high --tag disk
  hubbub pub ops --header build=512 --json '{\"state\":\"failed\"}'
  hubbub pub door 'Somebody is there' --file door.jpg
  hubbub pub ops standup --at 9:30
  hubbub pub ops 'no backup' --in 25h --schedule-key backup     (postpones it)
  hubbub pub ops 'beat {{Count}}' --template --count 10 --interval 1s
  tail -f app.log | hubbub -t 1d pub logs.app -     (waits a day for a hub)
  git log -1 | hubbub pub commits     (all of standard input as one message)";

/// Publish messages
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{}", template::HELP))]
pub struct PubArgs {
    /// The channel
    channel: String,
    /// The message; `-` publishes each line of standard input; without TEXT, all of standard input is one
    /// message
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// Add a header; can be repeated
    #[arg(long = "header", short = 'H', value_name = "K=V", value_parser = free_text().try_map(|text| header(&text)))]
    headers: Vec<(String, String)>,
    /// Attach a file; `-` reads it from standard input. Without TEXT, the message is its name
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// The name of the attached file [default: the last part of PATH, or stdin]
    #[arg(long, value_name = "NAME", requires = "file")]
    filename: Option<String>,
    /// The channel for replies
    #[arg(long, value_name = "CHANNEL")]
    reply: Option<String>,
    /// Publish TEXT this many times
    #[arg(long, short = 'c', value_name = "N", value_parser = some_number::<NonZeroU64>)]
    count: Option<NonZeroU64>,
    /// Time to wait between messages
    #[arg(long, short = 'i', value_name = "DURATION", value_parser = duration)]
    interval: Option<Duration>,
    /// Publish it later: at 9:30, 'tomorrow 9:30' or '2026-12-24 18:00' of your time
    #[arg(long, value_name = "TIME", value_parser = schedules::at, conflicts_with_all = ["count", "interval"])]
    #[arg(group = "later")]
    at: Option<When>,
    /// Publish it after this time, such as 20m or 'two hours'
    #[arg(long = "in", value_name = "DURATION", value_parser = delay)]
    #[arg(conflicts_with_all = ["count", "interval", "at"], group = "later")]
    after: Option<Duration>,
    /// With --at or --in: replace the message that you scheduled with this key in the channel
    #[arg(long, value_name = "KEY", requires = "later")]
    schedule_key: Option<String>,
    /// Fill in {{…}} in TEXT and in headers
    #[arg(long)]
    template: bool,
    /// Was needed when templates were the default; scripts may still have it
    #[arg(long, hide = true)]
    no_templates: bool,
    /// Print nothing on success
    #[arg(long, short = 'q')]
    quiet: bool,
    // Last, because its heading is for all that follows.
    #[command(flatten)]
    look: Look,
}

/// How the message is shown. Each becomes a header.
#[derive(Debug, Args)]
#[command(next_help_heading = "How it is shown")]
struct Look {
    /// A title
    #[arg(long, value_name = "TEXT", value_parser = free_text())]
    title: Option<String>,
    /// min, low, default, high or max; the last two ring
    #[arg(long, value_name = "PRIORITY", value_parser = priority)]
    priority: Option<String>,
    /// A tag; can be repeated
    #[arg(long = "tag", value_name = "WORD", value_delimiter = ',', value_parser = free_text())]
    tags: Vec<String>,
    /// What a click opens
    #[arg(long, value_name = "URL", value_parser = free_text().try_map(|text| url(&text)))]
    click: Option<String>,
    /// A picture
    #[arg(long, value_name = "URL", value_parser = free_text().try_map(|text| url(&text)))]
    icon: Option<String>,
    /// TEXT is Markdown
    #[arg(long)]
    markdown: bool,
}

impl Look {
    fn headers(&self) -> impl Iterator<Item = (String, String)> {
        let all = [
            ("title", self.title.clone()),
            ("priority", self.priority.clone()),
            ("tags", Some(self.tags.join(",")).filter(|tags| !tags.is_empty())),
            ("click", self.click.clone()),
            ("icon", self.icon.clone()),
            ("content-type", self.markdown.then(|| "text/markdown".to_owned())),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }
}

fn priority(text: &str) -> Result<String, String> {
    let number = notification::priority(text);
    let word = number.and_then(|number| PRIORITIES.get(usize::from(number) - 1));
    word.map(|word| (*word).to_owned()).ok_or_else(|| format!("try {}", PRIORITIES.join(", ")))
}

fn url(text: &str) -> Result<String, String> {
    notification::is_url(text).then(|| text.to_owned()).ok_or_else(|| "try https://example.com".into())
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("a header is written KEY=VALUE".into()),
    }
}

/// Publishes what the arguments say.
pub async fn run(globals: &Globals, mut args: PubArgs) -> Result<(), Failure> {
    args.headers.extend(args.look.headers());
    let expand = args.template && !args.no_templates;
    if expand && (args.text.is_empty() || args.text == ["-"]) {
        return Err(Failure::local("--template is for TEXT; standard input is published as it is"));
    }
    if args.text == ["-"] {
        if args.file.is_some() {
            return Err(Failure::local("--file is for one message, not for the lines of standard input"));
        }
        if args.count.is_some() {
            return Err(Failure::local("--count is for TEXT; with - each line is one message"));
        }
        if args.at.is_some() || args.after.is_some() {
            return Err(Failure::local(
                "--at and --in are for one message, not for the lines of standard input",
            ));
        }
        return publish_lines(globals, &args).await;
    }
    let text = match (args.text.as_slice(), &args.file) {
        ([], None) => whole_stdin()?,
        ([], Some(path)) if globals.json => serde_json::json!(file_name(&args, path)).to_string(),
        ([], Some(path)) => file_name(&args, path),
        (words, _) => words.join(" "),
    };
    publish_text(globals, args, &text, expand).await
}

fn file_name(args: &PubArgs, path: &Path) -> String {
    match &args.filename {
        Some(name) => name.clone(),
        None if path == Path::new("-") => "stdin".to_owned(),
        None => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    }
}

/// Stores a file on the hub.
async fn upload(globals: &Globals, args: &PubArgs, path: &Path) -> Result<Attachment, Failure> {
    let (mut content, limit) = (Vec::new(), MAX_FILE as u64 + 1);
    let read = if path == Path::new("-") {
        std::io::stdin().take(limit).read_to_end(&mut content)
    } else {
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content))
    };
    read.map_err(|why| Failure::local(format!("cannot read {}: {why}", path.display())))?;
    if content.len() > MAX_FILE {
        return Err(Failure::local(format!(
            "{} is too large: a file may have {} MiB",
            path.display(),
            MAX_FILE >> 20
        )));
    }

    let client = Link::open(globals).await?.client;
    let attachment = client.upload(&args.channel, &file_name(args, path), &content).await?;
    let _ = client.close().await;
    Ok(attachment)
}

/// Standard input as one message, without the line end that `echo` and editors leave.
fn whole_stdin() -> Result<String, Failure> {
    if std::io::stdin().is_terminal() {
        return Err(Failure::local("nothing to publish: give TEXT, or - for the lines of standard input"));
    }
    let text = lines::read_stdin()?;
    let text = text.strip_suffix('\n').unwrap_or(&text);
    match text.strip_suffix('\r').unwrap_or(text) {
        "" => Err(Failure::local("nothing to publish: standard input is empty")),
        text => Ok(text.to_owned()),
    }
}

async fn publish_text(globals: &Globals, mut args: PubArgs, text: &str, expand: bool) -> Result<(), Failure> {
    // What is wrong with the text is found before anybody is connected to.
    let check = if expand { template::expand(text, &scene(1)) } else { text.to_owned() };
    let data = payload(&check, globals.json).map_err(|e| not_json("the message", &e))?;
    let Some(path) = &args.file else { return send(globals, &args, text, data, expand).await };

    let file = upload(globals, &args, path).await?;
    args.headers.push(("attachment".to_owned(), serde_json::json!(file).to_string()));
    send(globals, &args, text, data, expand).await?;
    if !args.quiet && !globals.json {
        let mut out = Output::new();
        out.text(&format!("attached {}: {}\n", shown(&file.name), shown(&file.url)))?;
        out.flush()?;
    }
    Ok(())
}

/// Publishes or schedules `text`. `data` is the payload of its first message.
async fn send(
    globals: &Globals,
    args: &PubArgs,
    text: &str,
    data: Outgoing<'_>,
    expand: bool,
) -> Result<(), Failure> {
    let count = args.count.map_or(1, NonZeroU64::get);
    if let Some(when) = args.at.clone().or(args.after.map(When::In)) {
        let headers = if expand { filled(&args.headers, &scene(1)) } else { args.headers.clone() };
        let later = Later::new(
            &when,
            &args.channel,
            args.schedule_key.as_deref(),
            data,
            &headers,
            args.reply.as_deref(),
        );
        return schedules::schedule(globals, later, args.quiet).await;
    }
    let mut publisher = Publisher::new(globals, args, Link::open(globals).await?);
    let headers_vary = args.headers.iter().any(|(_, value)| template::is_template(value));
    let fixed = !(expand && (template::is_template(text) || headers_vary));
    if count == 1 {
        return publisher.single(args, text, expand).await;
    }
    for n in 1..=count {
        if fixed {
            publisher.push(text, &args.headers).await?;
        } else {
            let scene = scene(n);
            publisher.push(&template::expand(text, &scene), &filled(&args.headers, &scene)).await?;
        }
        if let Some(interval) = args.interval.filter(|_| n < count) {
            // If it waits anyway, it reports a refusal at once.
            publisher.flush().await?;
            Timer::after(interval).await;
        }
    }
    publisher.finish().await
}

async fn publish_lines(globals: &Globals, args: &PubArgs) -> Result<(), Failure> {
    let mut publisher = Publisher::new(globals, args, Link::open(globals).await?);
    let input = lines::of_stdin();
    let mut number = 0u64;
    loop {
        let batch = match input.try_recv() {
            Ok(batch) => batch,
            Err(_) => {
                // Nothing to send for the moment: a time to learn how it stands.
                publisher.flush().await?;
                let batch = futures::select_biased! {
                    batch = input.recv().fuse() => batch,
                    failure = publisher.trouble().fuse() => return Err(failure),
                };
                let Ok(batch) = batch else { break };
                batch
            }
        };
        for line in publisher.or_all_before(batch).await? {
            number += 1;
            if globals.json && line.trim().is_empty() {
                continue;
            }
            if let Err(e) = payload(&line, globals.json) {
                let wrong = not_json(&format!("line {number} of standard input"), &e);
                return publisher.or_all_before(Err(wrong)).await;
            }
            publisher.push(&line, &args.headers).await?;
            if let Some(interval) = args.interval {
                publisher.flush().await?;
                Timer::after(interval).await;
            }
        }
    }
    publisher.finish().await
}

fn scene(count: u64) -> Scene {
    Scene { count, now: Utc::now() }
}

fn filled(headers: &[(String, String)], scene: &Scene) -> Vec<(String, String)> {
    headers.iter().map(|(key, value)| (key.clone(), template::expand(value, scene))).collect()
}

/// A payload on its way out: a text, or JSON as it was written.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Outgoing<'a> {
    /// Becomes a JSON string.
    Text(&'a str),
    /// Stays as it is.
    Json(&'a RawValue),
}

/// A text as a payload.
pub fn payload(text: &str, json: bool) -> Result<Outgoing<'_>, serde_json::Error> {
    if json {
        serde_json::from_str(text).map(Outgoing::Json)
    } else {
        Ok(Outgoing::Text(text))
    }
}

/// What to say of a text that should have been JSON.
pub fn not_json(what: &str, error: &serde_json::Error) -> Failure {
    let words = error.to_string();
    // serde names a line and a column of the text; the text may be one line of many itself.
    let words = words.split(" at line ").next().unwrap_or_default();
    let place = match error.line() {
        0 | 1 => format!("column {}", error.column()),
        line => format!("line {line}, column {}", error.column()),
    };
    Failure::local(format!("{what} is not valid JSON: {words} at {place}"))
}

/// Sends messages without waiting for each, and keeps count.
struct Publisher<'a> {
    link: Link,
    channel: &'a str,
    reply: Option<&'a str>,
    form: Form,
    quiet: bool,
    sent: u64,
    /// How many of those the hub is known to have taken.
    confirmed: u64,
    progress: Progress,
}

impl<'a> Publisher<'a> {
    fn new(globals: &Globals, args: &'a PubArgs, link: Link) -> Self {
        Publisher {
            link,
            channel: &args.channel,
            reply: args.reply.as_deref(),
            form: globals.form(false),
            quiet: args.quiet,
            sent: 0,
            confirmed: 0,
            progress: Progress::new(true),
        }
    }

    /// One message, whose place and receivers are told.
    async fn single(mut self, args: &PubArgs, text: &str, expand: bool) -> Result<(), Failure> {
        let scene = scene(1);
        let text = if expand { template::expand(text, &scene) } else { text.to_owned() };
        let headers = if expand { filled(&args.headers, &scene) } else { args.headers.clone() };
        let data = payload(&text, self.form == Form::Json).map_err(|e| not_json("the message", &e))?;
        let client = self.link.client.clone();
        let mut message = client.publish_with(self.channel, data);
        for (key, value) in &headers {
            message = message.header(key, value);
        }
        if let Some(reply) = self.reply {
            message = message.reply(reply);
        }
        let reply = self.link.hold(message.send()).await?;
        if !self.quiet {
            let mut out = Output::new();
            match self.form {
                Form::Json => out.text(&format!("{}\n", serde_json::json!(reply)))?,
                _ => out.text(&show::published(self.channel, &reply))?,
            }
            out.flush()?;
        }
        let _ = self.link.client.close().await;
        Ok(())
    }

    /// Sends one message, and from time to time looks whether the hub is content.
    async fn push(&mut self, text: &str, headers: &[(String, String)]) -> Result<(), Failure> {
        let data = payload(text, self.form == Form::Json).map_err(|e| not_json("the message", &e))?;
        let client = self.link.client.clone();
        let mut message = client.publish_with(self.channel, data);
        for (key, value) in headers {
            message = message.header(key, value);
        }
        if let Some(reply) = self.reply {
            message = message.reply(reply);
        }
        let mut sending = std::pin::pin!(message.forget());
        let sent = match sending.as_mut().now_or_never() {
            Some(sent) => sent.map_err(Failure::from),
            None => self.link.hold(sending).await,
        };
        match sent {
            Ok(()) => self.sent += 1,
            // Not sent at all: what was sent before it is still to be accepted.
            Err(e) if e.exit == Exit::Refused => return self.or_all_before(Err(e)).await,
            Err(e) => return Err(self.so_far(e)),
        }
        if self.sent.is_multiple_of(CHECK_EVERY) {
            self.check()?;
            self.progress.tick(self.sent, None);
        }
        if self.sent - self.confirmed >= FLUSH_EVERY {
            self.flush().await?;
        }
        Ok(())
    }

    /// Waits for something to go wrong.
    async fn trouble(&mut self) -> Failure {
        let failure = self.link.trouble().await;
        self.so_far(failure)
    }

    /// Whether the hub refused something of what was sent.
    fn check(&mut self) -> Result<(), Failure> {
        match self.link.refusal() {
            Some(refusal) => Err(self.so_far(refusal.into())),
            None => Ok(()),
        }
    }

    /// Waits until the hub has taken everything that was sent.
    async fn flush(&mut self) -> Result<(), Failure> {
        let client = self.link.client.clone();
        let outcome = self.link.hold(client.flush()).await;
        // A refusal tells more than the end of the connection that may follow it.
        self.check()?;
        outcome.map_err(|e| self.so_far(e))?;
        self.confirmed = self.sent;
        self.progress.tick(self.sent, None);
        Ok(())
    }

    /// Lets a failure of the input through only after all that came before it is accepted, and says
    /// how much that was.
    async fn or_all_before<T>(&mut self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        match outcome {
            Ok(fine) => Ok(fine),
            Err(mut failure) => {
                self.flush().await?;
                self.progress.clear();
                failure
                    .message
                    .push_str(&format!("; published before it: {}", show::count(self.sent, "message")));
                Err(failure)
            }
        }
    }

    async fn finish(mut self) -> Result<(), Failure> {
        self.flush().await?;
        self.progress.clear();
        if !self.quiet {
            let mut out = Output::new();
            match self.form {
                Form::Json => out.text(&format!("{}\n", serde_json::json!({ "published": self.sent })))?,
                _ => out.text(&format!(
                    "published {} to {}\n",
                    show::count(self.sent, "message"),
                    hubbub_shared::encoding::escape::shown(self.channel)
                ))?,
            }
            out.flush()?;
        }
        let _ = self.link.client.close().await;
        Ok(())
    }

    /// Adds to a failure what is known of the messages before it.
    fn so_far(&mut self, mut failure: Failure) -> Failure {
        self.progress.clear();
        if self.sent > 0 {
            let sent = show::count(self.sent, "message");
            let accepted = match failure.exit {
                Exit::Refused => match self.confirmed {
                    0 => format!("; any of the {sent} sent until then may be missing"),
                    taken => format!(
                        "; {taken} were accepted, and any of the next {} may be missing",
                        self.sent - taken
                    ),
                },
                _ if self.confirmed == self.sent => format!("; accepted before it: {sent}"),
                _ => format!("; of {sent} at least {} were accepted", self.confirmed),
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
    fn headers_are_pairs() {
        assert_eq!(header("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(header("a="), Ok(("a".into(), String::new())));
        assert!(header("=b").is_err() && header("a").is_err());
    }

    #[test]
    fn payloads_are_texts_or_json() {
        let written = |text, json| payload(text, json).map(|p| serde_json::json!(p).to_string()).ok();
        assert_eq!(written("a \"b\"", false).as_deref(), Some(r#""a \"b\"""#));
        assert_eq!(written("{\"a\": 1}", true).as_deref(), Some(r#"{"a":1}"#));
        assert_eq!(written("{", true), None);
        assert_eq!(written("1 2", true), None);
        let wrong = payload("{\"a\" 1}", true).err().map(|e| not_json("line 7", &e).message);
        assert_eq!(wrong.as_deref(), Some("line 7 is not valid JSON: expected `:` at column 6"));
    }
}
