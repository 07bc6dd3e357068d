//! `hubbub bench pub`: runs publishers, and optionally subscribers that verify delivery.

use super::common::{DEFAULT_TIMEOUT, MAX_CLIENTS, connect, parse_size};
use super::receiver::{Arrival, BenchSubscriber};
use super::report::{BenchReport, RoleTotals};
use super::schedule::{SendSchedule, client_share};
use super::stamp::{self, Stamp};
use super::tally::Tally;
use super::window::Window;
use async_io::Timer;
use async_std::task::spawn;
use clap::Args;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, StreamExt, pin_mut, select_biased};
use hubbub_client::{Client, Error, Event, Events};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::latency::Latencies;
use hubbub_console::progress::with_progress;
use hubbub_console::units::{format_count, parse_count};
use hubbub_shared::clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The number of messages between checks for errors from the hub.
const MESSAGES_PER_CHECK: u64 = 256;

/// Benchmark publishing, with or without subscribers
///
/// With --subs, measures the latency from the publishers to each subscriber and counts lost
/// messages. With --rate, messages are scheduled at even intervals, and latency is measured from
/// the scheduled time, even if a message is sent late. Without --rate, publishers send as fast as
/// possible, up to --window messages ahead of the slowest subscriber, so the latency includes the
/// time spent queued behind those messages.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub bench pub test                       throughput without subscribers
  hubbub bench pub test --subs 1              throughput with one
  hubbub bench pub test --pubs 4 --subs 50 --msgs 20k --size 1024
  hubbub bench pub test --subs 4 --rate 10k   latency at this rate
  hubbub bench pub test --ack --json | jq .acknowledged_us.p99")]
pub(super) struct BenchPubArgs {
    /// Channel name
    channel: String,
    /// Total number of messages across all publishers
    #[arg(long, value_name = "N", default_value = "100k", value_parser = parse_count)]
    msgs: u64,
    /// Message size in bytes
    #[arg(long, value_name = "B", default_value = "128", value_parser = parse_size)]
    size: usize,
    /// Number of publishers, each with its own connection
    #[arg(long, value_name = "P", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    pubs: u64,
    /// Number of subscribers, each with its own connection; each receives all messages
    #[arg(long, value_name = "S", default_value = "0")]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=MAX_CLIENTS))]
    subs: u64,
    /// Total messages per second across all publishers [default: unlimited]
    #[arg(long, value_name = "R", value_parser = parse_count)]
    rate: Option<u64>,
    /// Wait for each acknowledgment and measure its latency
    #[arg(long)]
    ack: bool,
    /// Maximum messages in flight per subscriber, without --rate [default: 1000, fewer for large
    /// messages]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    window: Option<u64>,
}

/// The state shared by all benchmark tasks.
struct PubBenchmark {
    args: BenchPubArgs,
    start: Instant,
    schedule: SendSchedule,
    /// Flow control for the publishers. Present only with subscribers and without `--rate`.
    window: Option<Window>,
    idle_timeout: Duration,
    sent: AtomicU64,
    received: AtomicU64,
    /// Set once the hub has accepted the messages of all publishers.
    is_publishing_done: AtomicBool,
}

/// Runs `hubbub bench pub`.
pub(super) async fn run(globals: &Globals, args: BenchPubArgs) -> Result<(), Failure> {
    let mut publishers = Vec::new();
    let mut publisher_totals = Vec::new();

    for number in 0..args.pubs {
        let client = connect(globals, "pub", number + 1).await?;
        publisher_totals.push((client.name(), client_share(args.msgs, args.pubs, number)));
        publishers.push(client);
    }

    let idle_timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let channels = std::slice::from_ref(&args.channel);
    let subscribers = BenchSubscriber::connect_all(globals, channels, args.subs).await?;

    let needs_window = args.subs > 0 && args.rate.is_none();
    let start = clock::now();
    let bench = Arc::new(PubBenchmark {
        start,
        schedule: SendSchedule::new(start, args.rate),
        window: needs_window
            .then(|| Window::new(args.pubs, args.subs, window_size(&args) / args.pubs)),
        idle_timeout,
        sent: AtomicU64::new(0),
        received: AtomicU64::new(0),
        is_publishing_done: AtomicBool::new(false),
        args,
    });
    let publishing: Vec<_> = (0..)
        .zip(publishers)
        .map(|(index, client)| spawn(publish(bench.clone(), index, client)))
        .collect();
    let receiving: Vec<_> = (0..)
        .zip(subscribers)
        .map(|(index, receiver)| {
            let tally = Tally::new(publisher_totals.clone());
            spawn(receive(bench.clone(), index, receiver, tally))
        })
        .collect();

    let work = async {
        let publisher_stats = try_join_all(publishing).await?;
        bench.is_publishing_done.store(true, Ordering::Relaxed);
        Ok::<_, Failure>((publisher_stats, join_all(receiving).await))
    };
    let total = bench.args.msgs * bench.args.subs.max(1);
    let counter = if bench.args.subs > 0 {
        &bench.received
    } else {
        &bench.sent
    };
    let (publisher_stats, subscriber_stats) = with_progress(work, total, counter).await?;
    build_report(&bench, &publisher_stats, &subscriber_stats).finish(globals.json)
}

/// The results of one publisher.
struct PublisherStats {
    elapsed: Duration,
    ack_latencies: Latencies,
}

/// Sends one publisher's share of the messages and waits until the hub has accepted them.
async fn publish(
    bench: Arc<PubBenchmark>,
    index: u64,
    client: Client,
) -> Result<PublisherStats, Failure> {
    let args = &bench.args;
    let mut events = client.events();
    let mut text = stamp::blank_payload(args.size);
    let mut ack_latencies = Latencies::default();
    // Messages numbered below `limit` may be sent without consulting the window again.
    let mut limit = 0;
    for number in 0..client_share(args.msgs, args.pubs, index) {
        limit = wait_for_window(&bench, index, number, limit, &mut events).await?;
        let sent_at = bench.schedule.wait(number * args.pubs + index).await;
        Stamp {
            at: sent_at - bench.start,
            number,
        }
        .write(&mut text);
        let message = client.publish_with(&args.channel, &text);
        if args.ack {
            message.send().await?;
            ack_latencies.record(clock::since(sent_at));
        } else {
            message.send_unacked().await?;
        }
        bench.sent.fetch_add(1, Ordering::Relaxed);
        if number % MESSAGES_PER_CHECK == 0 {
            check_events(&mut events)?;
        }
    }

    client.flush().await?;
    let elapsed = clock::since(bench.start);
    let _ = client.close().await;
    Ok(PublisherStats {
        elapsed,
        ack_latencies,
    })
}

/// Returns the maximum number of messages in flight to a subscriber.
fn window_size(args: &BenchPubArgs) -> u64 {
    /// Enough messages to keep both the publishers and the subscribers busy.
    const MAX_MESSAGES: u64 = 1_000;
    /// Half of the hub's default queue limit per client.
    const MAX_BYTES: u64 = 4 << 20;
    /// The approximate size of a message without its payload.
    const ENVELOPE_BYTES: u64 = 256;
    args.window
        .unwrap_or_else(|| (MAX_BYTES / (args.size as u64 + ENVELOPE_BYTES)).clamp(1, MAX_MESSAGES))
}

/// Waits until the flow-control window allows publisher `index` to send message `number`.
///
/// Returns the new limit: the publisher may send all messages numbered below it without waiting.
/// `limit` is the result of the previous call. Fails if the hub reports an error or a subscriber
/// stalls.
async fn wait_for_window(
    bench: &PubBenchmark,
    index: u64,
    number: u64,
    limit: u64,
    events: &mut Events,
) -> Result<u64, Failure> {
    let window = match &bench.window {
        Some(window) if number >= limit => window,
        _ => return Ok(limit),
    };
    let capacity = || window.wait_for_capacity(index as usize, number, limit);
    if let Some(limit) = capacity().now_or_never() {
        return Ok(limit);
    }
    let capacity = capacity().fuse();
    let timeout = FutureExt::fuse(Timer::after(bench.idle_timeout));
    pin_mut!(capacity, timeout);
    loop {
        select_biased! {
            limit = capacity => return Ok(limit),
            event = events.next().fuse() => check_event(event)?,
            _ = timeout => {
                let size = window_size(&bench.args);
                let waited = humantime::format_duration(bench.idle_timeout);
                let message = format!(
                    "a subscriber received none of the {size} messages in flight within {waited}"
                );
                return Err(Failure::rejected(message));
            }
        }
    }
}

/// Fails if a pending event reports an error or a disconnect.
fn check_events(events: &mut Events) -> Result<(), Failure> {
    while let Some(Some(event)) = events.next().now_or_never() {
        check_event(Some(event))?;
    }
    Ok(())
}

fn check_event(event: Option<Event>) -> Result<(), Failure> {
    match event {
        Some(Event::Rejected(error)) => Err(error.into()),
        Some(Event::Disconnected { reason }) => Err(Error::Disconnected { reason }.into()),
        None => Err(Failure::no_connection("connection closed")),
        Some(_) => Ok(()),
    }
}

/// The results of one subscriber.
struct DeliveryStats {
    tally: Tally,
    /// The total number of messages that gap notices reported as missed.
    gaps: u64,
    /// The arrival time of the last message, relative to the start of the benchmark.
    last_arrival: Duration,
    latencies: Latencies,
}

/// Receives until all messages have arrived, the subscription goes idle or the connection closes.
async fn receive(
    bench: Arc<PubBenchmark>,
    index: usize,
    mut receiver: BenchSubscriber,
    mut tally: Tally,
) -> DeliveryStats {
    let mut gaps = 0;
    let mut last_arrival = Duration::ZERO;
    let mut latencies = Latencies::default();
    let mut idle_periods = 0;
    while !tally.is_complete() {
        match receiver.next().await {
            Arrival::Message(message) => {
                let stamp = Stamp::read(message.data.get());
                let Some((publisher, position)) = tally.record(&message.from, stamp) else {
                    continue;
                };
                last_arrival = clock::since(bench.start);
                latencies.record(
                    last_arrival.saturating_sub(stamp.map_or(last_arrival, |stamp| stamp.at)),
                );
                bench.received.fetch_add(1, Ordering::Relaxed);
                if let Some(window) = &bench.window {
                    window.advance(index, publisher, position);
                }
            }
            Arrival::Gap(missed) => gaps += missed,
            // Give up only at the second idle timeout, because the first idle period may have begun
            // before the publishers finished.
            Arrival::Idle if bench.is_publishing_done.load(Ordering::Relaxed) => {
                idle_periods += 1;
                if idle_periods > 1 {
                    receiver.report("timed out");
                    break;
                }
            }
            Arrival::Idle => {}
            Arrival::Closed => break,
        }
    }

    if let Some(window) = &bench.window {
        window.remove_subscriber(index);
    }
    receiver.close().await;
    DeliveryStats {
        tally,
        gaps,
        last_arrival,
        latencies,
    }
}

fn build_report(
    bench: &PubBenchmark,
    publishers: &[PublisherStats],
    subscribers: &[DeliveryStats],
) -> BenchReport {
    let args = &bench.args;
    let role = |name, clients, messages, time: Option<Duration>| RoleTotals {
        name,
        clients,
        messages,
        bytes: messages * args.size as u64,
        time: time.unwrap_or_default(),
    };
    let elapsed = publishers.iter().map(|s| s.elapsed).max();
    let mut roles = vec![role("publishers", args.pubs, args.msgs, elapsed)];
    let mut latencies = Vec::new();
    let mut counts = Vec::new();
    if args.ack {
        let sum = publishers.iter().map(|s| &s.ack_latencies).sum();
        latencies.push(("acknowledged", sum));
    }
    let mut error = String::new();
    if args.subs > 0 {
        let total = |count: fn(&DeliveryStats) -> u64| subscribers.iter().map(count).sum::<u64>();
        let messages = total(|r| r.tally.received);
        let last_arrival = subscribers.iter().map(|r| r.last_arrival).max();
        roles.push(role("subscribers", args.subs, messages, last_arrival));
        let sum = subscribers.iter().map(|r| &r.latencies).sum();
        latencies.push(("end to end", sum));
        let lost = total(|r| r.tally.missing());
        let repeated = total(|r| r.tally.repeated);
        counts.push(("lost", lost));
        counts.push(("gaps", total(|r| r.gaps)));
        counts.push(("repeated", repeated));
        // The `others` counter holds the messages from clients outside the benchmark.
        counts.push(("others", total(|r| r.tally.unrelated)));
        if lost > 0 || repeated > 0 {
            let expected = format_count(args.msgs * args.subs);
            error = format!(
                "of {expected} messages, {} were lost and {} repeated",
                format_count(lost),
                format_count(repeated)
            );
        }
    }

    let target = args.channel.clone();
    BenchReport {
        kind: "pub",
        target,
        roles,
        latencies,

        rate: args.rate,
        counts,
        error,
    }
}
