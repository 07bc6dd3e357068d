//! `hubbub bench sub`: runs subscribers that count the messages published by other processes.

use super::common::MAX_CLIENTS;
use super::receiver::{Arrival, BenchSubscriber};
use super::report::{BenchReport, RoleTotals};
use async_std::task::spawn;
use clap::Args;
use futures::future::join_all;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_console::progress::with_progress;
use hubbub_console::units::{format_count, parse_count};
use hubbub_shared::clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Benchmark receiving from other publishers
///
/// Timing starts with the first message, however long it takes to arrive. The benchmark ends when
/// all messages have arrived, or when none arrives within --timeout (5s by default). Missing
/// messages count as lost.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub bench sub test                     while hubbub bench pub test runs
  hubbub bench sub 'ops.>' --msgs 1M --subs 4
  hubbub bench sub test --msgs 1k --timeout 1m --json | jq .subscribers")]
pub(super) struct BenchSubArgs {
    /// Channels or patterns
    #[arg(required = true, value_name = "CHANNEL")]
    channels: Vec<String>,
    /// Number of messages for each subscriber to receive
    #[arg(long, value_name = "N", default_value = "100k", value_parser = parse_count)]
    msgs: u64,
    /// Number of subscribers, each with its own connection
    #[arg(long, value_name = "S", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    subs: u64,
}

/// The results of one subscriber.
#[derive(Default)]
struct SubscriberStats {
    messages: u64,
    bytes: u64,
    /// The total number of messages that gap notices reported as missed.
    gaps: u64,
    first_arrival: Option<Instant>,
    last_arrival: Option<Instant>,
}

/// Runs `hubbub bench sub`.
pub(super) async fn run(globals: &Globals, args: BenchSubArgs) -> Result<(), Failure> {
    let subscribers = BenchSubscriber::connect_all(globals, &args.channels, args.subs).await?;
    print_notice(&format!("subscribed to {}", args.channels.join(" ")));

    let received = Arc::new(AtomicU64::new(0));
    let receiving: Vec<_> = subscribers
        .into_iter()
        .map(|receiver| spawn(receive(receiver, args.msgs, received.clone())))
        .collect();
    let total = args.msgs.saturating_mul(args.subs);
    let results = with_progress(join_all(receiving), total, &received).await;
    build_report(&args, &results).finish(globals.json)
}

async fn receive(
    mut receiver: BenchSubscriber,
    expected: u64,
    received: Arc<AtomicU64>,
) -> SubscriberStats {
    let mut stats = SubscriberStats::default();
    while stats.messages + stats.gaps < expected {
        match receiver.next().await {
            Arrival::Message(message) => {
                let now = clock::now();
                stats.first_arrival.get_or_insert(now);
                stats.last_arrival = Some(now);
                stats.messages += 1;
                stats.bytes += payload_bytes(message.data.get());
                received.fetch_add(1, Ordering::Relaxed);
            }
            Arrival::Gap(missed) => stats.gaps += missed,
            Arrival::Idle if stats.first_arrival.is_none() => {}
            Arrival::Idle => {
                receiver.report("timed out");
                break;
            }
            Arrival::Closed => break,
        }
    }
    receiver.close().await;
    stats
}

/// Returns the size of a JSON payload, excluding the quotes of a string.
fn payload_bytes(json: &str) -> u64 {
    json.len() as u64 - if json.starts_with('"') { 2 } else { 0 }
}

fn build_report(args: &BenchSubArgs, results: &[SubscriberStats]) -> BenchReport {
    let total = |count: fn(&SubscriberStats) -> u64| results.iter().map(count).sum::<u64>();
    let messages = total(|r| r.messages);
    let gaps = total(|r| r.gaps);
    let first = results.iter().filter_map(|r| r.first_arrival).min();
    let last = results.iter().filter_map(|r| r.last_arrival).max();
    let time = first
        .zip(last)
        .map_or(Duration::ZERO, |(first, last)| last - first);
    let role = RoleTotals {
        name: "subscribers",
        clients: args.subs,
        messages,
        bytes: total(|r| r.bytes),
        time,
    };
    let expected = args.msgs.saturating_mul(args.subs);
    let lost = expected.saturating_sub(messages);
    let error = match lost {
        0 => String::new(),
        lost => format!(
            "of {} messages, {} did not arrive",
            format_count(expected),
            format_count(lost)
        ),
    };
    BenchReport {
        kind: "sub",
        target: args.channels.join(" "),
        roles: vec![role],
        latencies: Vec::new(),

        rate: None,
        counts: vec![("lost", lost), ("gaps", gaps)],
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_missing_messages_count_as_lost() {
        let args = BenchSubArgs {
            channels: vec!["a".into(), "b.*".into()],
            msgs: 10,
            subs: 2,
        };
        let full = SubscriberStats {
            messages: 10,
            bytes: 100,
            ..SubscriberStats::default()
        };
        let partial = SubscriberStats {
            messages: 7,
            bytes: 70,
            gaps: 2,
            ..SubscriberStats::default()
        };
        let report = build_report(&args, &[full, partial]);
        assert_eq!(report.counts, [("lost", 3), ("gaps", 2)]);
        assert_eq!(report.error, "of 20 messages, 3 did not arrive");
        assert_eq!(report.target, "a b.*");
    }

    #[test]
    fn payload_size_excludes_string_quotes() {
        assert_eq!(
            (
                payload_bytes("\"abc\""),
                payload_bytes("{}"),
                payload_bytes("7")
            ),
            (3, 2, 1)
        );
    }
}
