//! `hubbub bench request`: runs clients that call a service. With `--serve`, also provides that
//! service, which echoes each request.

use super::common::{DEFAULT_TIMEOUT, MAX_CLIENTS, connect, parse_size};
use super::report::{BenchReport, RoleTotals};
use super::schedule::SendSchedule;
use super::stamp::{self, Stamp};
use async_std::task::spawn;
use clap::Args;
use futures::StreamExt;
use futures::future::try_join_all;
use hubbub_client::{Client, Error, Requests};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::latency::Latencies;
use hubbub_console::progress::with_progress;
use hubbub_console::units::{format_count, parse_count};
use hubbub_shared::clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of failures after which the benchmark is aborted.
const MAX_FAILURES: u64 = 100;
/// The maximum number of requests in flight with `--serve`. The client library queues no more than
/// this for a service provider.
const MAX_SERVE_IN_FLIGHT: u64 = 1_000;

/// Benchmark requests to a service
///
/// Each caller keeps --in-flight requests outstanding on one connection. With --rate, requests are
/// scheduled at even intervals, and latency is measured from the scheduled time. A request fails if
/// the response is an error or takes longer than --timeout (5s by default).
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub bench request echo                       a built-in service
  hubbub bench request parrot --serve             a service in this process
  hubbub bench request parrot --serve --callers 4 --in-flight 16
  hubbub bench request upper --msgs 1k --rate 200
  hubbub bench request echo --json | jq .answered_us.p99")]
pub(super) struct BenchRequestArgs {
    /// Service name
    service: String,
    /// Total number of requests across all callers
    #[arg(long, value_name = "N", default_value = "10k", value_parser = parse_count)]
    msgs: u64,
    /// Request size in bytes
    #[arg(long, value_name = "B", default_value = "128", value_parser = parse_size)]
    size: usize,
    /// Number of callers, each with its own connection
    #[arg(long, value_name = "C", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    callers: u64,
    /// Concurrent requests per caller
    #[arg(long, value_name = "F", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100_000))]
    in_flight: u64,
    /// Total requests per second across all callers [default: unlimited]
    #[arg(long, value_name = "R", value_parser = parse_count)]
    rate: Option<u64>,
    /// Also provide the service from this process, echoing each request
    #[arg(long)]
    serve: bool,
}

/// The state shared by all benchmark tasks.
struct RequestBenchmark {
    args: BenchRequestArgs,
    schedule: SendSchedule,
    timeout: Duration,
    /// The number of the next request to send.
    next_number: AtomicU64,
    succeeded: AtomicU64,
    failed: AtomicU64,
    first_error: Mutex<Option<String>>,
}

/// Runs `hubbub bench request`.
pub(super) async fn run(globals: &Globals, args: BenchRequestArgs) -> Result<(), Failure> {
    if args.serve && args.callers.saturating_mul(args.in_flight) > MAX_SERVE_IN_FLIGHT {
        let message = format!(
            "--serve supports at most {MAX_SERVE_IN_FLIGHT} concurrent requests; reduce --callers \
             or --in-flight"
        );
        return Err(Failure::usage(message));
    }

    let mut provider = None;
    if args.serve {
        let client = connect(globals, "provider", 1).await?;
        let description = "hubbub bench: echoes the request";
        let requests = client.serve(&args.service, description).await?;
        // The detached task ends when the connection closes.
        drop(spawn(echo(requests)));
        provider = Some(client);
    }

    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut callers = Vec::new();
    for number in 0..args.callers {
        let client = connect(globals, "caller", number + 1).await?;
        // Check that the service exists before measuring.
        client
            .request_timeout(&args.service, stamp::blank_payload(args.size), timeout)
            .await?;
        callers.push(client);
    }

    let start = clock::now();
    let bench = Arc::new(RequestBenchmark {
        schedule: SendSchedule::new(start, args.rate),
        timeout,
        next_number: AtomicU64::new(0),
        succeeded: AtomicU64::new(0),
        failed: AtomicU64::new(0),
        first_error: Mutex::new(None),
        args,
    });
    let workers = callers
        .iter()
        .flat_map(|client| (0..bench.args.in_flight).map(move |_| client));
    let workers: Vec<_> = workers
        .map(|client| spawn(send_requests(bench.clone(), client.clone())))
        .collect();
    let latencies = with_progress(try_join_all(workers), bench.args.msgs, &bench.succeeded).await?;
    let elapsed = clock::since(start);

    for client in callers.into_iter().chain(provider) {
        let _ = client.close().await;
    }
    build_report(&bench, &latencies, elapsed).finish(globals.json)
}

/// Responds to each request with its own payload, with unlimited concurrency.
async fn echo(requests: Requests) {
    let respond = |request: hubbub_client::IncomingRequest| async move {
        let data = request.data.clone();
        // Ignore errors, because the caller counts a missing response as a failure.
        let _ = request.respond(data).await;
    };
    requests.for_each_concurrent(None, respond).await;
}

/// Sends requests sequentially until none remain or too many have failed.
async fn send_requests(bench: Arc<RequestBenchmark>, client: Client) -> Result<Latencies, Failure> {
    let mut latencies = Latencies::default();
    let mut text = stamp::blank_payload(bench.args.size);
    loop {
        let number = bench.next_number.fetch_add(1, Ordering::Relaxed);
        if number >= bench.args.msgs || bench.failed.load(Ordering::Relaxed) >= MAX_FAILURES {
            return Ok(latencies);
        }
        let sent_at = bench.schedule.wait(number).await;

        Stamp {
            at: Duration::ZERO,
            number,
        }
        .write(&mut text);
        let error = match client
            .request_timeout(&bench.args.service, &text, bench.timeout)
            .await
        {
            Ok(response) if bench.args.serve && response.get().trim_matches('"') != text => {
                "a response did not match its request; another client also provides the service"
                    .to_owned()
            }
            Ok(_) => {
                latencies.record(clock::since(sent_at));
                bench.succeeded.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            Err(error @ Error::Disconnected { .. }) => return Err(error.into()),
            Err(error) => error.to_string(),
        };
        bench.failed.fetch_add(1, Ordering::Relaxed);
        bench.first_error.lock().get_or_insert(error);
    }
}

fn build_report(bench: &RequestBenchmark, latencies: &[Latencies], time: Duration) -> BenchReport {
    let args = &bench.args;
    let messages = bench.succeeded.load(Ordering::Relaxed);

    let bytes = messages * args.size as u64;
    let failed = bench.failed.load(Ordering::Relaxed);
    let lost = args.msgs - messages;
    let error = match bench.first_error.lock().take() {
        None => String::new(),
        Some(error) => {
            format!(
                "of {} requests, {} failed and {} were not sent; first error: {error}",
                format_count(args.msgs),
                format_count(failed),
                format_count(lost - failed)
            )
        }
    };
    BenchReport {
        kind: "request",
        target: args.service.clone(),
        roles: vec![RoleTotals {
            name: "callers",
            clients: args.callers,
            messages,
            bytes,
            time,
        }],
        latencies: vec![("answered", latencies.iter().sum())],

        rate: args.rate,
        counts: vec![("lost", lost), ("failed", failed)],
        error,
    }
}
