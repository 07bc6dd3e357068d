//! `hubbub sub`: prints the messages of channels as they arrive, or runs a command for each. The
//! connection is kept up; what was missed meanwhile comes late, and what cannot be had any more is told on standard error.

use crate::connect::{Globals, Lost};
use crate::exec::{self, status_in_words, Run};
use crate::exit::Failure;
use crate::output::{aside, plain, Form, Output};
use crate::resume::{self, Comes, Place};
use crate::show;
use crate::units::some_number;
use async_io::Timer;
use async_signal::{Signal, Signals};
use clap::Args;
use futures::future::{pending, Either};
use futures::stream::{Fuse, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use hubbub_client::{Client, Delivery, Event, Events, Gap, Message, Since, Subscription, Terms};
use hubbub_shared::encoding::json;
use hubbub_shared::encoding::text::quoted_list;
use hubbub_shared::notification::DEFAULT_PRIORITY;
use std::num::{NonZeroU64, NonZeroUsize};
use std::pin::pin;
use std::time::{Duration, Instant};

/// The longest time limit to connect: the library's default.
const MAX_CONNECT: Duration = Duration::from_secs(5);
/// How often to ask for more time while a command runs. A third of what the hub gives.
const WORKING: Duration = Duration::from_secs(10);
/// When a message is tried again after the first failure. Each time after that, it is four times as long. A guess: five
/// attempts take twenty seconds.
const RETRY: Duration = Duration::from_millis(200);

/// Print messages as they arrive
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub sub ops
  hubbub sub 'ops.>' '*.alerts'
  hubbub sub ops --count 1 --timeout 30s --raw
  hubbub sub --json 'builds.*' | jq -c .data
  hubbub sub jobs --group workers --exec './work.sh'
  hubbub sub ops --since 2h
  hubbub sub 'alerts.>' --resume mailer --exec './mail.sh'

In a pattern, * stands for one token and > for all that follow. Messages go to standard output, everything \
else to standard error. With --json, notices of possibly lost messages (gap, disconnected, reconnected) go to \
standard output too; jq 'select(.event == \"message\")' drops them. After --timeout the command exits with 4, \
unless it has received --count messages.

--since starts with what the hub still has since an age (10m), a time (2026-05-01T09:30:00Z), or after the id of a message. \
--resume NAME remembers under this name what was printed, or for which the command of --exec has ended, and goes on after \
that the next time. The first time, it starts now or at --since. If it is killed, it repeats the last moment at most.

--exec runs the command with sh. The payload is its standard input. Its environment has HUBBUB_CHANNEL, \
HUBBUB_FROM, HUBBUB_SEQ, HUBBUB_ORIGIN, HUBBUB_AT, HUBBUB_PRIORITY (1 to 5) and HUBBUB_DATA (if shorter than 64 KiB \
and without NUL), and if the message has them, HUBBUB_TITLE, HUBBUB_TAGS, HUBBUB_CLICK, HUBBUB_ICON, \
HUBBUB_ATTACHMENT (its URL), HUBBUB_HEADERS (JSON), HUBBUB_REPLY and HUBBUB_VIA.

With --group and --exec, every message is done: if the command fails, or this program or its machine dies, another \
member of the group gets the message. HUBBUB_ATTEMPT counts from 1. After five attempts the message goes to the \
channel $dead.GROUP. A message may be done twice. --no-ack delivers each message once, whatever becomes of it.")]
pub struct SubArgs {
    /// Channels or patterns
    #[arg(required = true, value_name = "CHANNEL")]
    channels: Vec<String>,
    /// Print only the payloads, without escapes
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Exit after this many messages
    #[arg(long, short = 'c', value_name = "N", value_parser = some_number::<NonZeroU64>)]
    count: Option<NonZeroU64>,
    /// Join this group, in which each message goes to one member
    #[arg(long, short = 'g', value_name = "NAME")]
    group: Option<String>,
    /// Start with the messages since an age, a time or a message's id
    #[arg(long, value_name = "WHEN", conflicts_with = "group")]
    since: Option<Since>,
    /// Go on where the last run with this name ended
    #[arg(long, value_name = "NAME", conflicts_with = "group")]
    resume: Option<String>,
    /// Run this command for each message
    #[arg(long, value_name = "CMD", conflicts_with = "raw")]
    exec: Option<String>,
    /// Forget the message if the command fails or is killed
    #[arg(long, requires = "exec", requires = "group")]
    no_ack: bool,
    /// How many commands may run at once; only 1 keeps the order of the messages
    #[arg(long, value_name = "N", default_value = "1", requires = "exec", value_parser = some_number::<NonZeroUsize>)]
    parallel: NonZeroUsize,
}

/// `hubbub sub`
pub async fn run(globals: &Globals, args: SubArgs) -> Result<(), Failure> {
    let deadline = globals.timeout.map(|limit| Instant::now() + limit);
    // Who listens for an hour does not want to wait for a connection as long.
    let limit = globals.timeout.map(|limit| limit.min(MAX_CONNECT));
    let mut place = args.resume.as_deref().map(Place::open).transpose()?;
    let limited = Globals { timeout: limit, ..globals.clone() };
    // Somebody may read what is printed, but not what a command does not get.
    let is_read = args.exec.is_none();
    let client = limited.connect_with(Lost::Reconnect, |options| options.direct(is_read)).await?;
    let events = client.events();
    let since = match &mut place {
        Some(place) => Some(resume(place, &client, &args).await?),
        None => args.since,
    };
    let subscription = match (&args.group, since) {
        (Some(group), _) if args.exec.is_some() && !args.no_ack => {
            let terms = Terms { in_flight: args.parallel.get(), ..Terms::default() };
            client.subscribe_jobs(group, &args.channels, terms).await?
        }
        (Some(group), _) => client.subscribe_group(group, &args.channels).await?,
        (None, Some(since)) => client.subscribe_since(&args.channels, since).await?,
        (None, None) => client.subscribe(&args.channels).await?,
    };
    aside(&format!("subscribed to {} on {}", quoted_list(&args.channels), client.server().server));
    let listener = Listener {
        subscription: subscription.fuse(),
        events: events.fuse(),
        deadline,
        form: globals.form(args.raw),
        limit: globals.timeout.unwrap_or_default(),
        place,
        held: None,
    };
    match &args.exec {
        None => print(listener, args.count).await?,
        Some(command) => execute(listener, &args, command, &client).await?,
    }
    // A hub that still sends the past would answer only after that.
    if since.is_none() {
        let _ = client.close().await;
    }
    Ok(())
}

/// Where to start: after what the last run handled, or else at `--since` or now.
async fn resume(place: &mut Place, client: &Client, args: &SubArgs) -> Result<Since, Failure> {
    if let Some(since) = place.since() {
        return Ok(since);
    }
    let since = match args.since {
        Some(since) => since,
        // Only the hub knows where now is.
        None => client.subscribe(&args.channels).await?.start().ok_or_else(resume::without_ids)?.into(),
    };
    place.start(since);
    Ok(since)
}

/// What comes from a subscription and its connection.
struct Listener {
    subscription: Fuse<Subscription>,
    events: Fuse<Events>,
    deadline: Option<Instant>,
    limit: Duration,
    form: Form,
    /// With `--resume`.
    place: Option<Place>,
    /// A message that comes after what was said last.
    held: Option<Message>,
}

/// Something that a listener heard.
// Nearly all are messages.
#[allow(clippy::large_enum_variant)]
enum Heard {
    Message(Message),
    /// For the reader, in words and as JSON.
    Aside(String, Option<Vec<u8>>),
}

impl Listener {
    /// What is there already.
    fn next_now(&mut self) -> Option<Result<Heard, Failure>> {
        if self.is_over() {
            return Some(Err(self.over()));
        }
        if let Some(message) = self.held.take() {
            return Some(Ok(Heard::Message(message)));
        }
        while let Some(delivery) = self.subscription.next().now_or_never() {
            match self.heard(delivery) {
                Ok(None) => {}
                Ok(Some(heard)) => return Some(Ok(heard)),
                Err(failure) => return Some(Err(failure)),
            }
        }
        None
    }

    /// What comes next, until the deadline.
    async fn next(&mut self) -> Result<Heard, Failure> {
        loop {
            if self.is_over() {
                return Err(self.over());
            }
            if let Some(message) = self.held.take() {
                return Ok(Heard::Message(message));
            }
            let save = match self.place.as_ref().and_then(Place::due) {
                Some(due) => Either::Left(Timer::at(due)),
                None => Either::Right(pending()),
            };
            let deadline = match self.deadline {
                Some(deadline) => Either::Left(Timer::at(deadline)),
                None => Either::Right(pending()),
            };
            let heard = futures::select_biased! {
                delivery = self.subscription.next() => self.heard(delivery)?,
                event = self.events.select_next_some() => told(&event),
                _ = FutureExt::fuse(save) => {
                    self.save();
                    None
                }
                _ = FutureExt::fuse(deadline) => return Err(self.over()),
            };
            if let Some(heard) = heard {
                return Ok(heard);
            }
        }
    }

    /// The command for a message has ended.
    fn handled(&mut self, number: Option<u64>) {
        if let (Some(place), Some(number)) = (&mut self.place, number) {
            place.done(number);
            place.save();
        }
    }

    fn save(&mut self) {
        if let Some(place) = &mut self.place {
            place.save();
        }
    }

    fn heard(&mut self, delivery: Option<Delivery>) -> Result<Option<Heard>, Failure> {
        match delivery {
            Some(Delivery::Message(message)) => {
                match self.place.as_mut().map_or(Comes::Next, |place| place.compare(&message)) {
                    Comes::Next => Ok(Some(Heard::Message(message))),
                    Comes::Again => Ok(None),
                    Comes::After(gap) => {
                        self.held = Some(message);
                        Ok(Some(missed(&gap)))
                    }
                }
            }
            Some(Delivery::Gap(gap)) => Ok(Some(missed(&gap))),
            // The events tell why.
            Some(Delivery::Disconnected | Delivery::Reconnected) => Ok(None),
            None => Err(Failure::stream_ended(self.subscription.get_ref().refusal())),
        }
    }

    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    fn over(&self) -> Failure {
        Failure::time_limit(format!("the time limit of {} is over", humantime::format_duration(self.limit)))
    }
}

fn missed(gap: &Gap) -> Heard {
    let words = show::gap(gap);
    let mut object = Vec::new();
    json::push_notice("gap", &words, &mut object);
    Heard::Aside(words, Some(object))
}

/// An event, for the reader's information. As JSON it stands among the messages only if messages may
/// be missing there.
fn told(event: &Event) -> Option<Heard> {
    let mut object = None;
    if matches!(event, Event::Disconnected { .. } | Event::Reconnected { .. }) {
        let (code, words) = show::event_as_notice(event)?;
        json::push_notice(code, &words, object.insert(Vec::new()));
    }
    Some(Heard::Aside(show::event_aside(event)?, object))
}

async fn print(mut listener: Listener, count: Option<NonZeroU64>) -> Result<(), Failure> {
    let mut out = Output::new();
    let ended = print_to(&mut out, &mut listener, count).await;
    flush(&mut out, &mut listener)?;
    ended
}

/// Hands everything on. Then it counts as printed.
fn flush(out: &mut Output, listener: &mut Listener) -> Result<(), Failure> {
    out.flush()?;
    if let Some(place) = &mut listener.place {
        place.all_done();
    }
    Ok(())
}

async fn print_to(
    out: &mut Output,
    listener: &mut Listener,
    count: Option<NonZeroU64>,
) -> Result<(), Failure> {
    let mut left = count.map_or(u64::MAX, NonZeroU64::get);
    let mut line = Vec::new();
    let mut is_due = false;
    while left > 0 {
        // In a flood there is never nothing more.
        if std::mem::take(&mut is_due) {
            flush(out, listener)?;
            listener.save();
        }
        // Lines are handed on when nothing more is there: many at once in a burst, each at once else.
        let heard = match listener.next_now() {
            Some(heard) => heard?,
            None => {
                flush(out, listener)?;
                listener.next().await?
            }
        };
        match heard {
            Heard::Message(message) => {
                if let Some(place) = &mut listener.place {
                    place.begin(&message);
                    is_due = place.is_overdue();
                }
                line.clear();
                show::push_message(&message, listener.form, out.style, &mut line);
                out.bytes(&line)?;
                left -= 1;
            }
            Heard::Aside(_, Some(mut object)) if listener.form == Form::Json => {
                object.push(b'\n');
                out.bytes(&object)?;
            }
            Heard::Aside(words, _) => {
                out.flush()?;
                aside(&words);
            }
        }
    }
    Ok(())
}

/// Runs the command for each message, until the count, the deadline or a signal.
async fn execute(
    mut listener: Listener,
    args: &SubArgs,
    command: &str,
    client: &Client,
) -> Result<(), Failure> {
    let mut signals = Signals::new([Signal::Int, Signal::Term])
        .map_err(|e| Failure::local(format!("cannot listen to signals: {e}")))?
        .fuse();
    let mut running = FuturesUnordered::new();
    let mut left = args.count.map_or(u64::MAX, NonZeroU64::get);
    loop {
        if left == 0 && running.is_empty() {
            return Ok(());
        }
        let heard = {
            let next = if left > 0 && running.len() < args.parallel.get() {
                Either::Left(listener.next().boxed_local())
            } else {
                Either::Right(pending())
            };
            futures::select_biased! {
                // The runs are dropped, and with each its process group.
                _ = signals.next() => return Ok(()),
                number = running.select_next_some() => Err(number),
                heard = FutureExt::fuse(next) => Ok(heard),
            }
        };
        let heard = match heard {
            Ok(heard) => heard,
            Err(number) => {
                listener.handled(number);
                continue;
            }
        };
        match heard {
            Ok(Heard::Message(message)) => {
                left -= 1;
                let number = listener.place.as_mut().map(|place| place.begin(&message));
                running.push(run_one(command, message, listener.form, client).map(move |()| number));
            }
            Ok(Heard::Aside(words, _)) => aside(&words),
            Err(failure) => {
                // What was begun is ended, whatever ended the listening.
                while let Some(number) = running.next().await {
                    listener.handled(number);
                }
                return Err(failure);
            }
        }
    }
}

/// Runs the command for a message, and acknowledges it if the group wants that.
async fn run_one(command: &str, message: Message, form: Form, client: &Client) {
    let what = format!("{} {}", message.channel, message.seq);
    if message.delivery.is_none() {
        run_command(command, message, form, &what).await;
        return;
    }
    let mut running = pin!(run_command(command, message.clone(), form, &what).fuse());
    let is_done = loop {
        futures::select_biased! {
            is_done = running => break is_done,
            _ = FutureExt::fuse(Timer::after(WORKING)) => {
                // If it comes too late, so does the answer below, which tells.
                let _ = client.working(&message).await;
            }
        }
    };
    let answered = if is_done {
        client.ack(&message).await
    } else {
        client.nack(&message, RETRY * 4u32.saturating_pow(message.attempt.clamp(1, 8) - 1)).await
    };
    if let Err(why) = answered {
        aside(&format!("{what}: the group will do it again: {why}"));
    }
}

/// Returns whether the command succeeded.
async fn run_command(command: &str, message: Message, form: Form, what: &str) -> bool {
    let data = match form {
        Form::Json => json::compact(message.data.get()).into_owned(),
        _ => plain(&message.data),
    };
    let shown = message.notification();
    let priority = shown.priority.unwrap_or(DEFAULT_PRIORITY);
    let optional = [
        ("HUBBUB_TITLE", shown.title.map(String::from)),
        ("HUBBUB_TAGS", Some(shown.tags.join(",")).filter(|tags| !tags.is_empty())),
        ("HUBBUB_CLICK", shown.click.map(String::from)),
        ("HUBBUB_ICON", shown.icon.map(String::from)),
        ("HUBBUB_ATTACHMENT", shown.attachment.map(|file| file.url)),
        ("HUBBUB_HEADERS", message.headers.as_json().map(str::to_owned)),
        ("HUBBUB_REPLY", message.reply),
        ("HUBBUB_VIA", message.via),
        ("HUBBUB_ATTEMPT", (message.attempt > 0).then(|| message.attempt.to_string())),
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
    env.extend(optional.into_iter().filter_map(|(key, value)| Some((key, value?))));
    let run = Run { command, env, input: data.into_bytes(), limit: None, capture: None };
    match exec::run(run).await {
        Ok(ended) if ended.status.success() => return true,
        Ok(ended) => aside(&format!("{what}: the command ended with {}", status_in_words(ended.status))),
        Err(broken) => aside(&format!("{what}: {broken}")),
    }
    false
}
