//! `hubbub sub`: prints messages as they arrive, or runs a command for each.
//!
//! The library fetches missed messages from the history. Those that are no longer available are
//! reported as a gap.
//!
//! With both `--group` and `--exec`, messages are *jobs*: the hub redelivers a job unless it is
//! acknowledged within the ack timeout.

use crate::commands::messaging::attachment::{is_gone, restore_long_text};
use crate::commands::messaging::checkpoint::{self, Checkpoint};
use crate::commands::messaging::exec::{self, ShellCommand};
use crate::commands::messaging::shutdown::{self, Shutdown};
use crate::commands::target;
use async_io::Timer;
use clap::Args;
use futures::future::{OptionFuture, pending};
use futures::stream::{Fuse, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use hubbub_client::{
    Client, ConsumerConfig, Delivery, Direct, Error, Event, Events, Gap, Message, Since,
    Subscription,
};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Failure, describe_status};
use hubbub_console::output::{Output, OutputFormat, print_notice, raw_payload};
use hubbub_console::render;
use hubbub_console::units::parse_positive;
use hubbub_shared::clock;
use hubbub_shared::encoding::json;
use hubbub_shared::encoding::text::{pluralize, quoted_list};
use hubbub_shared::message::alert::is_monitor_alert;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use std::num::{NonZeroU64, NonZeroUsize};
use std::pin::pin;
use std::time::{Duration, Instant};

/// The maximum connect timeout, equal to the library's default.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a running job is reported as in progress. Each report restarts the job's
/// ack timeout, which prevents redelivery. The interval is a third of that timeout.
const IN_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a job is redelivered after its first failure. It quadruples with each attempt,
/// so five attempts take about 20 seconds.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(200);

/// With `--resume`, the delay before a failed command runs again. It doubles up to
/// [`MAX_RERUN_DELAY`].
const INITIAL_RERUN_DELAY: Duration = Duration::from_secs(1);
const MAX_RERUN_DELAY: Duration = Duration::from_secs(30);
/// With `--resume`, how long a command may keep failing before its message is skipped. That outlasts
/// the restart of a service that the command needs, and does not block later messages for good.
const MAX_FAILING_TIME: Duration = Duration::from_secs(600);

/// Print messages as they arrive, or run a command for each
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub sub ops
  hubbub sub 'ops.>' '*.alerts'
  hubbub sub 'home/+/temperature'
  hubbub sub ops --count 1 --timeout 30s --raw
  hubbub sub --json 'builds.*' | jq -c .data
  hubbub sub jobs --group workers --exec './work.sh'
  hubbub sub ops --since 2h
  hubbub sub 'alerts.>' --resume mailer --exec './mail.sh'

In a pattern, * matches one dot-separated part of a name and > matches the rest. Messages go to standard output and \
everything else to standard error. With --json, notices of possible message loss (gap, disconnected, reconnected) \
also go to standard output; filter them out with jq 'select(.event == \"message\")'. After --timeout, the command \
exits with 4 unless it has received --count messages. Messages that are missed during an outage are fetched from the \
history, and only those that it lacks are reported as a gap. After a crash of the hub, unacknowledged messages such as QoS 0 \
readings leave no trace, so their channels get a warning.

A message that is edited or deleted is printed again, marked as such. --raw, --json, --exec and --count ignore \
these changes, and skip deleted messages in a replay. --raw and --exec also skip the alerts of a device's monitor.

--since first replays the history from an age (10m), a time (2026-05-01T09:30:00Z) or a message ID. --resume NAME \
saves the position of the last message that was printed or processed by --exec, and continues from there the next \
time. The first run starts now, or at --since. After a crash or SIGKILL, its last few messages may be repeated. \
With --resume, a failed command is retried, also by the next run. After ten minutes of failures, its message is \
reported and skipped.

--exec runs the command with sh and passes the payload on standard input. The environment contains HUBBUB_CHANNEL, \
HUBBUB_FROM, HUBBUB_SEQ, HUBBUB_ORIGIN, HUBBUB_AT, HUBBUB_PRIORITY (1 to 5) and HUBBUB_DATA (if shorter than 64 KiB \
and without NUL). If the message has them, it also contains HUBBUB_TITLE, HUBBUB_TAGS, HUBBUB_CLICK, HUBBUB_ICON, \
HUBBUB_ATTACHMENT (a URL), HUBBUB_HEADERS (JSON), HUBBUB_REPLY and HUBBUB_VIA.

With --group and --exec, delivery is at least once: if the command fails or this process dies, the message is \
redelivered to a member of the group. HUBBUB_ATTEMPT counts attempts from 1. After five attempts, the message goes \
to the channel $dead.GROUP. --since sets where a new group starts, and is ignored if the group exists. With \
--no-ack, messages are never redelivered.

With --exec, the first Ctrl-C or SIGTERM lets running commands finish, and hands a group's queued messages back; the \
second kills the commands.")]
pub(crate) struct SubArgs {
    /// Channels, patterns, URLs or MQTT topics, or @NAME for your direct messages with a person
    #[arg(required = true, value_name = "CHANNEL")]
    channels: Vec<String>,
    /// Print only the payloads, unescaped
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Exit after this many messages
    #[arg(long, short = 'c', short_alias = 'C', value_name = "N", value_parser = parse_positive::<NonZeroU64>)]
    count: Option<NonZeroU64>,
    /// Join a group, in which each message is delivered to one member
    #[arg(long, short = 'g', value_name = "NAME")]
    group: Option<String>,
    /// Replay the history from an age, a time or a message ID
    #[arg(long, value_name = "WHEN")]
    since: Option<Since>,
    /// Resume where the last run with this name stopped
    #[arg(long, value_name = "NAME", conflicts_with = "group")]
    resume: Option<String>,
    /// Shell command to run for each message
    #[arg(long, value_name = "CMD", conflicts_with = "raw")]
    exec: Option<String>,
    /// Do not redeliver a message if the command fails or is killed
    #[arg(long, requires = "exec", requires = "group")]
    no_ack: bool,
    /// Maximum number of concurrent commands; only 1 preserves message order
    #[arg(long, value_name = "N", default_value = "1", requires = "exec")]
    #[arg(value_parser = parse_positive::<NonZeroUsize>)]
    parallel: NonZeroUsize,
}

/// Runs `hubbub sub`.
pub(crate) async fn run(globals: &Globals, mut args: SubArgs) -> Result<(), Failure> {
    let acknowledges = args.exec.is_some() && !args.no_ack;
    if args.group.is_some() && args.since.is_some() && !acknowledges {
        return Err(Failure::usage(
            "--since with --group requires --exec and cannot be used with --no-ack",
        ));
    }

    let deadline = globals.timeout.map(|limit| clock::now() + limit);
    // `--timeout` bounds the whole subscription, and may be far too long for connecting.
    let connect_timeout = globals
        .timeout
        .map(|timeout| timeout.min(MAX_CONNECT_TIMEOUT));
    let mut checkpoint = args.resume.as_deref().map(Checkpoint::open).transpose()?;
    let connect_globals = Globals {
        timeout: connect_timeout,
        ..globals.clone()
    };
    // Accept direct messages only when printing, because `--exec` does not pass them to the
    // command.
    let accept_direct = args.exec.is_none();
    let client = connect_globals
        .connect_with(OnDisconnect::Reconnect, |options| {
            options.direct_messages(accept_direct)
        })
        .await?;
    let events = client.events();
    let targets = quoted_list(&args.channels);
    for channel in &mut args.channels {
        *channel = target::resolve(&client, channel).await?;
    }

    if let Some(checkpoint) = &mut checkpoint
        && checkpoint.progress().is_none()
    {
        checkpoint.start(start_position(&client, &args).await?);
    }
    let progress = checkpoint.as_ref().and_then(Checkpoint::progress);
    let subscription = match (&args.group, progress, args.since) {
        (Some(group), _, since) if acknowledges => {
            let config = ConsumerConfig {
                max_in_flight: args.parallel.get(),
                since,
                ..ConsumerConfig::default()
            };
            client.subscribe_jobs(group, &args.channels, config).await?
        }
        (Some(group), ..) => client.subscribe_group(group, &args.channels).await?,
        (None, Some(progress), _) => client.resume(&args.channels, progress).await?,
        (None, None, Some(since)) => client.subscribe_since(&args.channels, since).await?,
        (None, None, None) => client.subscribe(&args.channels).await?,
    };
    print_notice(&format!(
        "subscribed to {targets} on {}",
        client.server_info().server
    ));

    let subscriber = Subscriber {
        subscription: subscription.fuse(),
        events: events.fuse(),
        channels: args.channels.clone(),
        deadline,
        format: globals.output_format(args.raw),
        timeout: globals.timeout.unwrap_or_default(),
        checkpoint,
    };
    match &args.exec {
        None => print(subscriber, args.count, &client).await?,
        Some(command) => execute(subscriber, &args, command, &client).await?,
    }

    // Skip the graceful close if history may still be replaying, because closing would wait until
    // the hub has sent all of it.
    let has_replay = args.since.is_some() || args.resume.is_some();
    if !has_replay || args.group.is_some() {
        let _ = client.close().await;
    }
    Ok(())
}

/// Returns the position at which a new checkpoint starts: `--since`, or else the hub's current one.
async fn start_position(client: &Client, args: &SubArgs) -> Result<Since, Failure> {
    if let Some(since) = args.since {
        return Ok(since);
    }
    // Subscribe briefly to obtain the hub's current position.
    let cursor = client.subscribe(&args.channels).await?.start_cursor();
    Ok(cursor.ok_or_else(checkpoint::unsupported_hub)?.into())
}

/// Merges a subscription's deliveries with the events of its connection.
struct Subscriber {
    subscription: Fuse<Subscription>,
    events: Fuse<Events>,
    /// The subscription's channels and patterns.
    channels: Vec<String>,
    deadline: Option<Instant>,
    /// The value of `--timeout`, for the error message.
    timeout: Duration,
    format: OutputFormat,
    /// Present with `--resume`.
    checkpoint: Option<Checkpoint>,
}

/// An item produced by a [`Subscriber`].
// Nearly all items are messages, so boxing them would not help.
#[allow(clippy::large_enum_variant)]
enum Received {
    Message(Message),
    /// The new form of an earlier message, which is shown only to people.
    Amended(Message),
    /// A status notice. Holds its text, and its JSON form if it also belongs in `--json` output.
    Notice(String, Option<Vec<u8>>),
}

impl Subscriber {
    /// Returns the next item if one is ready.
    fn try_next(&mut self) -> Option<Result<Received, Failure>> {
        if self.is_expired() {
            return Some(Err(self.timeout_failure()));
        }
        while let Some(delivery) = self.subscription.next().now_or_never() {
            if let Some(result) = self.handle_delivery(delivery).transpose() {
                return Some(result);
            }
        }
        None
    }

    /// Waits for the next item, failing at the deadline.
    async fn next(&mut self) -> Result<Received, Failure> {
        loop {
            if self.is_expired() {
                return Err(self.timeout_failure());
            }
            let next_save = self.checkpoint.as_ref().and_then(Checkpoint::next_save);
            let save = next_save.map_or_else(Timer::never, Timer::at);
            let deadline = self.deadline.map_or_else(Timer::never, Timer::at);
            let item = futures::select_biased! {
                delivery = self.subscription.next() => self.handle_delivery(delivery)?,
                event = self.events.select_next_some() => self.handle_event(event),
                _ = FutureExt::fuse(save) => {
                    self.save_checkpoint();
                    None
                }
                _ = FutureExt::fuse(deadline) => return Err(self.timeout_failure()),
            };
            if let Some(item) = item {
                return Ok(item);
            }
        }
    }

    /// Waits for the deadline, and returns the failure to report.
    async fn expired(&self) -> Failure {
        self.deadline.map_or_else(Timer::never, Timer::at).await;
        self.timeout_failure()
    }

    /// Discards the queued messages, and prints how many there were.
    fn report_unprocessed(&mut self) {
        let mut count = 0u64;
        while let Some(Some(delivery)) = self.subscription.next().now_or_never() {
            count += u64::from(matches!(delivery, Delivery::Message(_)));
        }
        if count > 0 {
            let messages = pluralize(count, "queued message");
            print_notice(&format!(
                "skipped {messages}; --resume would keep them for the next run"
            ));
        }
    }

    fn save_checkpoint(&mut self) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.catch_up(self.subscription.get_ref());
            checkpoint.save();
        }
    }

    fn handle_delivery(&mut self, delivery: Option<Delivery>) -> Result<Option<Received>, Failure> {
        match delivery {
            Some(Delivery::Message(message)) => Ok(Some(Received::Message(message))),
            Some(Delivery::Gap(gap)) => {
                let notice = gap_notice(&gap);
                if let Some(checkpoint) = &mut self.checkpoint {
                    checkpoint.add_gap(gap);
                }
                Ok(Some(notice))
            }
            // These are reported through the event stream, which includes the reason.
            Some(Delivery::Disconnected | Delivery::Reconnected) => Ok(None),
            None => Err(Failure::stream_ended(self.subscription.get_ref().error())),
        }
    }

    fn handle_event(&self, event: Event) -> Option<Received> {
        match event {
            Event::Amended(message) => Some(Received::Amended(message)),
            // The subscription delivers this message too.
            Event::Direct(Direct {
                channel: Some(channel),
                ..
            }) if self.channels.contains(&channel) => None,
            event => event_notice(&event),
        }
    }

    fn is_expired(&self) -> bool {
        self.deadline
            .is_some_and(|deadline| clock::now() >= deadline)
    }

    fn timeout_failure(&self) -> Failure {
        Failure::timeout(format!(
            "timed out after {}",
            humantime::format_duration(self.timeout)
        ))
    }
}

fn gap_notice(gap: &Gap) -> Received {
    let text = render::gap(gap);
    let mut json_line = Vec::new();
    json::push_notice("gap", &text, &mut json_line);
    Received::Notice(text, Some(json_line))
}

/// Converts an event to a notice. The notice has a JSON form only if the event may indicate lost
/// messages.
fn event_notice(event: &Event) -> Option<Received> {
    let mut json_line = None;
    let is_gap = matches!(event, Event::Notice(notice) if notice.code == "gap");
    if is_gap
        || matches!(
            event,
            Event::Disconnected { .. } | Event::Reconnected { .. }
        )
    {
        let (code, text) = render::event_as_notice(event)?;
        json::push_notice(code, &text, json_line.insert(Vec::new()));
    }
    Some(Received::Notice(render::event_text(event)?, json_line))
}

async fn print(
    mut subscriber: Subscriber,
    count: Option<NonZeroU64>,
    client: &Client,
) -> Result<(), Failure> {
    let mut out = Output::lock();
    let result = print_to(&mut out, &mut subscriber, count, client).await;
    flush(&mut out, &mut subscriber)?;
    subscriber.save_checkpoint();
    result
}

/// Flushes standard output, then marks the printed messages as processed.
fn flush(out: &mut Output, subscriber: &mut Subscriber) -> Result<(), Failure> {
    out.flush()?;
    if let Some(checkpoint) = &mut subscriber.checkpoint {
        checkpoint.complete_all();
    }
    Ok(())
}

async fn print_to(
    out: &mut Output,
    subscriber: &mut Subscriber,
    count: Option<NonZeroU64>,
    client: &Client,
) -> Result<(), Failure> {
    let mut remaining = count.map_or(u64::MAX, NonZeroU64::get);
    let mut is_save_due = false;
    // Without a position to save, a signal may simply end the process.
    let is_resumable = subscriber.checkpoint.is_some();
    let mut interruption =
        OptionFuture::from(is_resumable.then(shutdown::interruption).transpose()?);
    let format = subscriber.format;
    let is_for_people = format == OutputFormat::Human;
    let mut line = Vec::new();
    let mut print_message = |out: &mut Output, message: &Message| {
        line.clear();
        render::push_message(message, format, out.style, &mut line);
        out.bytes(&line)
    };

    while remaining > 0 {
        // Under sustained load, an item is always ready and the flush below never runs. Flush
        // periodically here, so that the checkpoint still advances.
        if std::mem::take(&mut is_save_due) {
            flush(out, subscriber)?;
            subscriber.save_checkpoint();
            if let Some(Some(Ok(status))) = (&mut interruption).now_or_never() {
                std::process::exit(status);
            }
        }
        // Flush only when no item is ready. This batches the output of a burst, but prints an
        // isolated message immediately.
        let item = match subscriber.try_next() {
            Some(item) => item?,
            None => {
                flush(out, subscriber)?;
                futures::select_biased! {
                    status = interruption => {
                        subscriber.save_checkpoint();
                        std::process::exit(status.and_then(Result::ok).unwrap_or(1));
                    }
                    item = subscriber.next().fuse() => item?,
                }
            }
        };
        match item {
            Received::Message(mut message) => {
                let is_skipped = match format {
                    OutputFormat::Raw if is_hidden_from_scripts(&message) => true,
                    OutputFormat::Raw => match fetch_text(client, &mut message).await {
                        Err(error) if !is_gone(&error) => {
                            // Save the position before this message, so that the next run gets it.
                            flush(out, subscriber)?;
                            if let Some(mut checkpoint) = subscriber.checkpoint.take() {
                                checkpoint.save();
                            }
                            return Err(error.into());
                        }
                        result => result.is_err(),
                    },
                    _ => message.deleted_by().is_some(),
                };
                if let Some(checkpoint) = &mut subscriber.checkpoint {
                    if checkpoint.begin(&message).is_none() {
                        continue;
                    }
                    is_save_due = checkpoint.is_save_overdue();
                }
                if !is_skipped || is_for_people {
                    print_message(out, &message)?;
                }
                remaining -= u64::from(!is_skipped);
            }
            Received::Amended(message) if is_for_people => print_message(out, &message)?,
            Received::Amended(_) => {}
            Received::Notice(_, Some(mut json_line)) if subscriber.format == OutputFormat::Json => {
                json_line.push(b'\n');
                out.bytes(&json_line)?;
            }
            Received::Notice(text, _) => {
                out.flush()?;
                print_notice(&text);
            }
        }
    }
    Ok(())
}

/// A message for which the command has to run.
struct Task {
    message: Message,
    /// The result of [`Checkpoint::begin`], or `None` without `--resume`.
    ticket: Option<u64>,
    /// The delay before the next attempt, if this one fails.
    rerun_delay: Duration,
}

/// What [`execute`] waits for.
enum Step {
    Received(Result<Received, Failure>),
    /// The command has exited, successfully or not.
    Exited(Task, bool),
    /// A failed command is due to run again.
    Rerun(Task),
}

/// Runs the command for each message, until `--count` is reached, the deadline passes or a signal
/// arrives.
async fn execute(
    mut subscriber: Subscriber,
    args: &SubArgs,
    command: &str,
    client: &Client,
) -> Result<(), Failure> {
    let mut shutdown = Shutdown::listen()?;
    let mut running = FuturesUnordered::new();
    let mut waiting = FuturesUnordered::new();
    let mut remaining = args.count.map_or(u64::MAX, NonZeroU64::get);
    let format = subscriber.format;
    let run = |task: Task| async move {
        let succeeded = process_message(command, task.message.clone(), format, client).await;
        (task, succeeded)
    };

    let result = loop {
        // A task that waits for its next attempt keeps its slot, which preserves the order.
        let tasks = running.len() + waiting.len();
        if remaining == 0 && tasks == 0 {
            break Ok(());
        }
        let is_full = subscriber
            .checkpoint
            .as_ref()
            .is_some_and(Checkpoint::is_full);
        let step = {
            let next = if remaining > 0 && tasks < args.parallel.get() && !is_full {
                subscriber.next().boxed_local()
            } else if waiting.is_empty() {
                pending().boxed_local()
            } else {
                subscriber.expired().map(Err).boxed_local()
            };
            futures::select_biased! {
                () = shutdown.requested().fuse() => break Ok(()),
                (task, succeeded) = running.select_next_some() => Step::Exited(task, succeeded),
                task = waiting.select_next_some() => Step::Rerun(task),
                item = FutureExt::fuse(next) => Step::Received(item),
            }
        };

        match step {
            Step::Received(Ok(Received::Message(message))) => {
                let ticket = match &mut subscriber.checkpoint {
                    Some(checkpoint) => match checkpoint.begin(&message) {
                        None => continue,
                        ticket => ticket,
                    },
                    None => None,
                };
                remaining -= u64::from(!is_hidden_from_scripts(&message));
                running.push(run(Task {
                    message,
                    ticket,
                    rerun_delay: INITIAL_RERUN_DELAY,
                }));
            }
            Step::Received(Ok(Received::Amended(_))) => {}
            Step::Received(Ok(Received::Notice(text, _))) => print_notice(&text),
            Step::Received(Err(failure)) => break Err(failure),
            Step::Exited(mut task, succeeded) => {
                let must_rerun = record_exit(&mut subscriber.checkpoint, &task, succeeded);
                subscriber.save_checkpoint();
                if must_rerun {
                    let delay = task.rerun_delay;
                    task.rerun_delay = MAX_RERUN_DELAY.min(delay * 2);
                    waiting.push(FutureExt::map(Timer::after(delay), move |_| task));
                }
            }
            Step::Rerun(task) => running.push(run(task)),
        }
    };

    // Without a group that acknowledges or a checkpoint, nothing remembers the queued messages.
    let is_redelivered = args.resume.is_some() || args.group.is_some() && !args.no_ack;
    if remaining > 0 && !is_redelivered {
        subscriber.report_unprocessed();
    }
    subscriber.save_checkpoint();
    // This unsubscribes, and hands back the queued jobs.
    drop(subscriber.subscription);
    let on_exit = |(task, succeeded)| {
        record_exit(&mut subscriber.checkpoint, &task, succeeded);
        if let Some(checkpoint) = &mut subscriber.checkpoint {
            checkpoint.save();
        }
    };
    shutdown.finish(running, on_exit).await?;
    result
}

/// Records in the checkpoint that the command for a task has exited. Returns `true` if it has to run
/// again, in this invocation or the next.
fn record_exit(checkpoint: &mut Option<Checkpoint>, task: &Task, succeeded: bool) -> bool {
    let (Some(checkpoint), Some(ticket)) = (checkpoint, task.ticket) else {
        return false;
    };
    if !succeeded {
        if checkpoint.fail(&task.message, clock::timestamp()) < MAX_FAILING_TIME {
            return true;
        }
        print_notice(&format!(
            "{}: skipped, because the command has been failing for {}",
            label(&task.message),
            humantime::format_duration(MAX_FAILING_TIME)
        ));
    }
    checkpoint.complete(ticket);
    false
}

/// Returns the name of a message or a job in notices.
fn label(message: &Message) -> String {
    let Message { seq, attempt, .. } = message;
    let channel = render::channel_label(&message.channel);
    match message.delivery {
        Some(_) => format!("job {seq} on {channel}, attempt {attempt}"),
        None => format!("message {seq} on {channel}"),
    }
}

/// Runs the command for a message and returns `true` if it succeeded. If the message is a job, then
/// sends an ack or a nack.
async fn process_message(
    command: &str,
    message: Message,
    format: OutputFormat,
    client: &Client,
) -> bool {
    let label = label(&message);
    if message.delivery.is_none() {
        return run_command(command, message, format, client).await;
    }

    // While the job was queued here, it may have timed out and gone to another member.
    if let Err(error @ (Error::Rejected(_) | Error::Disconnected { .. })) =
        client.in_progress(&message).await
    {
        print_notice(&format!("{label}: skipped: {error}"));
        return false;
    }

    let mut running = pin!(run_command(command, message.clone(), format, client).fuse());
    let succeeded = loop {
        futures::select_biased! {
            succeeded = running => break succeeded,
            _ = FutureExt::fuse(Timer::after(IN_PROGRESS_INTERVAL)) => {
                // Ignore errors. If the job has timed out, the ack or nack below fails too.
                let _ = client.in_progress(&message).await;
            }
        }
    };
    let result = if succeeded {
        client.ack(&message).await
    } else {
        let delay = INITIAL_RETRY_DELAY * 4u32.pow(message.attempt.clamp(1, 8) - 1);
        client.nack(&message, delay).await
    };
    if let Err(error) = result {
        print_notice(&format!(
            "{label}: the message will be redelivered: {error}"
        ));
    }
    succeeded
}

/// Returns `true` for the messages that `--raw` and `--exec` skip: tombstones, and those about the
/// alerts of a device's monitor.
fn is_hidden_from_scripts(message: &Message) -> bool {
    message.deleted_by().is_some() || is_monitor_alert(&message.channel, message.headers.as_json())
}

/// Calls [`restore_long_text`], and reports its failure.
async fn fetch_text(client: &Client, message: &mut Message) -> Result<(), Error> {
    let result = restore_long_text(client, message).await;
    result.inspect_err(|error| {
        print_notice(&format!(
            "{}: cannot fetch its text: {error}",
            label(message)
        ));
    })
}

/// Runs the command for a message and returns `true` if it succeeded. A message that is hidden from
/// scripts succeeds without running the command.
async fn run_command(
    command: &str,
    mut message: Message,
    format: OutputFormat,
    client: &Client,
) -> bool {
    if is_hidden_from_scripts(&message) {
        return true;
    }
    if let Err(error) = fetch_text(client, &mut message).await {
        // Retrying cannot bring the file back. A job still has to become a dead letter.
        return is_gone(&error) && message.delivery.is_none();
    }
    let label = label(&message);

    let data = match format {
        OutputFormat::Json => json::compact(message.data.get()).into_owned(),
        _ => raw_payload(&message.data),
    };
    let notification = message.notification();
    let priority = notification.priority.unwrap_or(DEFAULT_PRIORITY);
    let optional = [
        ("HUBBUB_TITLE", notification.title.map(String::from)),
        (
            "HUBBUB_TAGS",
            Some(notification.tags.join(",")).filter(|tags| !tags.is_empty()),
        ),
        ("HUBBUB_CLICK", notification.click.map(String::from)),
        ("HUBBUB_ICON", notification.icon.map(String::from)),
        (
            "HUBBUB_ATTACHMENT",
            notification.attachment.map(|file| file.url),
        ),
        (
            "HUBBUB_HEADERS",
            message.headers.as_json().map(str::to_owned),
        ),
        ("HUBBUB_REPLY", message.reply),
        ("HUBBUB_VIA", message.via),
        (
            "HUBBUB_ATTEMPT",
            (message.attempt > 0).then(|| message.attempt.to_string()),
        ),
    ];

    let mut env = vec![
        ("HUBBUB_CHANNEL", message.channel),
        ("HUBBUB_FROM", message.from),
        ("HUBBUB_SEQ", message.seq.to_string()),
        ("HUBBUB_ORIGIN", message.origin),
        ("HUBBUB_AT", message.at),
        ("HUBBUB_DATA", data.clone()),
        ("HUBBUB_PRIORITY", priority.to_string()),
    ];
    env.extend(
        optional
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?))),
    );
    let shell_command = ShellCommand {
        command,
        env,
        input: data.into_bytes(),
        timeout: None,
        capture_limit: None,
    };
    match exec::run(shell_command).await {
        Ok(output) if output.status.success() => return true,
        Ok(output) => print_notice(&format!(
            "{label}: the command failed with {}",
            describe_status(output.status)
        )),
        Err(error) => print_notice(&format!("{label}: {error}")),
    }
    false
}
