//! `hubbub legacy blob busy`: a load test with concurrent clients.
//!
//! It reproduces the benchmark of the original blob server, which Hubbub replaces. Each client
//! sends four requests, one per connection, and verifies the responses. The original server's
//! published results are printed for comparison.

use super::wire::{BlobEndpoint, Framing};
use crate::connection::raise_fd_limit;
use async_process::{Command, Stdio};
use clap::Args;
use futures::stream::{FuturesUnordered, StreamExt};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::latency::{Latencies, format_rate, per_second, round};
use hubbub_console::output::{Output, print_result};
use hubbub_console::progress::with_progress;
use hubbub_console::style::Style;
use hubbub_console::table::Table;
use hubbub_console::units::format_count;
use hubbub_shared::clock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum `--clients`; a larger value is probably a typo.
const MAX_CLIENTS: u64 = 10_000;
/// The maximum `--clients` with `--processes`, which needs more memory per client.
const MAX_PROCESSES: u64 = 1_000;
/// File descriptors per child process: stdout, stderr and exit notification.
const FDS_PER_PROCESS: u64 = 4;
/// The run times in seconds that were published for the original server, before and after it was
/// optimized. They include client startup.
const BASELINES: [(&str, f64); 2] = [
    ("the old server at first", 24.059),
    ("the old server optimised", 0.059),
];
/// The number of clients in the baseline runs.
const BASELINE_CLIENTS: u64 = 10;
const REQUESTS_PER_CLIENT: u64 = 4;

/// Run the original benchmark with many concurrent clients
///
/// Each client requests the factors of 75757575, a palindrome check, Fibonacci number 121212 and
/// the factors of 757575, and verifies the responses. The original server's results are printed for
/// comparison. Those results include the time to start the client processes; use --processes to
/// include it here too.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy blob busy --clients 100
  hubbub legacy blob busy --clients 10 --processes
  hubbub legacy blob busy --json | jq .request_us.p99

Each client uses one connection at a time. The server accepts up to --max-clients connections in total and \
closes further ones without a response; these requests count as failed.")]
pub(super) struct BusyArgs {
    /// Number of clients
    #[arg(long, value_name = "N", default_value = "100")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    clients: u64,
    /// Run each client in a separate process
    #[arg(long)]
    processes: bool,
}

/// The benchmark's requests, each with the prefix, suffix and length of its expected response. The
/// expected values were computed with Python.
const WORKLOAD: [(&str, &str, &str, usize); REQUESTS_PER_CLIENT as usize] = [
    ("{\"factor\": 75757575}", "[3, 5, 5, 73, 101, 137]", "", 23),
    ("{\"palindrome\": \"was it a cat i saw\"}", "true", "", 4),
    (
        "{\"fibonacci\": 121212}",
        "288645624314486011",
        "156798005827502544",
        25_332,
    ),
    ("{\"factor\": 757575}", "[3, 3, 5, 5, 7, 13, 37]", "", 23),
];

/// The results of one client.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ClientResult {
    /// The latency of each successful request in microseconds, including the time to connect.
    latencies_us: Vec<f64>,
    /// The exit code and message of each failed request.
    failures: Vec<(u8, String)>,
}

/// The aggregated results of all clients.
#[derive(Default)]
struct BusyReport {
    clients: u64,
    processes: bool,
    elapsed: Duration,
    request_latencies: Latencies,
    /// For each client, the time from the start of the test until the client finished.
    completion_times: Latencies,
    /// The number of correct responses.
    succeeded: u64,
    failures: Vec<(u8, String)>,
}

/// Runs `hubbub legacy blob busy`.
pub(super) async fn run(
    globals: &Globals,
    args: BusyArgs,
    server: impl Future<Output = Result<BlobEndpoint, Failure>>,
) -> Result<(), Failure> {
    if args.processes && args.clients > MAX_PROCESSES {
        return Err(Failure::usage(format!(
            "--processes supports at most {MAX_PROCESSES} clients"
        )));
    }
    let fds_per_client = if args.processes { FDS_PER_PROCESS } else { 1 };
    raise_fd_limit(args.clients * fds_per_client)?;
    let server = server.await?;

    let completed = AtomicU64::new(0);
    let start = clock::now();
    let mut report = BusyReport {
        clients: args.clients,
        processes: args.processes,
        ..BusyReport::default()
    };
    let run_clients = async {
        let mut clients: FuturesUnordered<_> = (0..args.clients)
            .map(|_| async {
                if args.processes {
                    run_client_process(&server).await
                } else {
                    run_client(&server).await
                }
            })
            .collect();
        while let Some(result) = clients.next().await {
            report.completion_times.record(clock::since(start));
            report.succeeded += result.latencies_us.len() as u64;
            for us in result.latencies_us {
                let latency = Duration::try_from_secs_f64(us / 1e6).unwrap_or_default();
                report.request_latencies.record(latency);
            }
            report.failures.extend(result.failures);
            completed.fetch_add(1, Ordering::Relaxed);
        }
    };

    with_progress(run_clients, args.clients, &completed).await;
    report.elapsed = clock::since(start);

    print_result(globals.json, &report.json(), |out| {
        out.text(&report.text(out.style))
    })?;
    report.failure().map_or(Ok(()), Err)
}

/// Runs `hubbub legacy blob busy-client`, the child process of `busy --processes`. Prints its
/// result as one line of JSON.
pub(super) async fn run_child(server: &BlobEndpoint) -> Result<(), Failure> {
    let result = run_client(server).await;
    let mut out = Output::lock();
    out.value(&result)?;
    out.flush()
}

/// Sends the benchmark's requests sequentially and verifies the responses.
async fn run_client(server: &BlobEndpoint) -> ClientResult {
    let mut result = ClientResult::default();
    for (request, prefix, suffix, length) in WORKLOAD {
        let started = clock::now();
        let response = server.request(request).await;
        let latency = clock::since(started);
        let checked = response.and_then(|response| {
            if response.len() == length
                && response.starts_with(prefix)
                && response.ends_with(suffix)
            {
                return Ok(());
            }
            let actual: String = response.chars().take(40).collect();
            let bytes = response.len();
            let message = format!(
                "{request}: {actual} instead of {prefix}{suffix} ({bytes} bytes, expected {length})"
            );
            Err(Failure::rejected(message))
        });
        match checked {
            Ok(()) => result.latencies_us.push(latency.as_nanos() as f64 / 1e3),
            Err(failure) => result.failures.push((failure.exit as u8, failure.message)),
        }
    }
    result
}

/// Runs one client in a child process. If the process fails, all of its requests count as failed.
async fn run_client_process(server: &BlobEndpoint) -> ClientResult {
    spawn_and_collect(server).await.unwrap_or_else(|message| {
        let message = format!("client process failed: {message}");
        ClientResult {
            latencies_us: Vec::new(),
            failures: vec![(Exit::Usage as u8, message); REQUESTS_PER_CLIENT as usize],
        }
    })
}

async fn spawn_and_collect(server: &BlobEndpoint) -> Result<ClientResult, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let timeout = format!("{}ms", server.timeout.as_millis().max(1));
    let mut command = Command::new(program);
    command.args(["legacy", "blob", "busy-client"]);
    command.args(["--at", &server.addr.to_string(), "--timeout", &timeout]);
    if server.framing == Framing::Bare {
        command.arg("--bare");
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = command.output().await.map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
}

impl BusyReport {
    fn failed(&self) -> u64 {
        (self.clients * REQUESTS_PER_CLIENT).saturating_sub(self.succeeded)
    }

    fn text(&self, style: Style) -> String {
        struct Run {
            label: &'static str,
            clients: u64,
            failed: u64,
            time: Duration,
        }

        let mut runs = vec![Run {
            label: if self.processes {
                "this run, one process each"
            } else {
                "this run, in one process"
            },
            clients: self.clients,
            failed: self.failed(),
            time: self.elapsed,
        }];
        runs.extend(BASELINES.map(|(label, seconds)| Run {
            label,
            clients: BASELINE_CLIENTS,
            failed: 0,
            time: Duration::from_secs_f64(seconds),
        }));
        let requests = |run: &Run| run.clients * REQUESTS_PER_CLIENT;
        let runs = Table::new(&runs)
            .left("", |run| run.label)
            .right("CLIENTS", |run| format_count(run.clients))
            .right("REQUESTS", |run| format_count(requests(run)))
            .right("FAILED", |run| format_count(run.failed))
            .right("SECONDS", |run| format!("{:.3}", run.time.as_secs_f64()))
            .right("REQUESTS/S", |run| {
                format_rate(requests(run) - run.failed, run.time)
            });

        let latencies = [
            ("request, including connect", self.request_latencies.cells()),
            (self.completion_label(), self.completion_times.cells()),
        ];
        let latencies = Table::new(&latencies)
            .left("LATENCY", |(label, _)| label)
            .right("P50", |(_, [p50, ..])| p50)
            .right("P90", |(_, [_, p90, ..])| p90)
            .right("P99", |(_, [_, _, p99, ..])| p99)
            .right("MAX", |(_, [.., max])| max);
        format!("{}\n{}", runs.render(style), latencies.render(style))
    }

    fn completion_label(&self) -> &'static str {
        if self.processes {
            "client completion, including startup"
        } else {
            "client completion, from start of test"
        }
    }

    fn json(&self) -> Value {
        let baselines = BASELINES.map(|(label, seconds)| {
            json!({
                "what": label,
                "clients": BASELINE_CLIENTS,
                "requests": BASELINE_CLIENTS * REQUESTS_PER_CLIENT,
                "seconds": seconds,
            })
        });
        json!({
            "clients": self.clients,
            "processes": self.processes,
            "requests": self.clients * REQUESTS_PER_CLIENT,
            "failed": self.failed(),
            "seconds": round(self.elapsed.as_secs_f64(), 6),
            "requests_per_s": per_second(self.succeeded, self.elapsed).map(|rate| round(rate, 1)),
            "request_us": self.request_latencies.json(),
            "client_us": self.completion_times.json(),
            "first_failure": self.failures.first().map(|(_, message)| message),
            "old": baselines,
        })
    }

    /// Returns a failure if any request failed. If all requests failed, it has the exit code of the
    /// first failed request. Otherwise, the exit code is [`Exit::Rejected`].
    fn failure(&self) -> Option<Failure> {
        let (code, first_error) = self.failures.first()?;
        let message = format!(
            "{} of {} requests failed; first error: {first_error}",
            format_count(self.failed()),
            format_count(self.clients * REQUESTS_PER_CLIENT)
        );
        let exits = [Exit::Usage, Exit::NoConnection, Exit::Timeout];
        let exit = exits
            .into_iter()
            .find(|exit| self.succeeded == 0 && *exit as u8 == *code);
        Some(Failure::new(exit.unwrap_or(Exit::Rejected), message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_report(succeeded: u64, failures: Vec<(u8, String)>) -> BusyReport {
        let mut request_latencies = Latencies::default();
        for ms in 1..=100 {
            request_latencies.record(Duration::from_millis(ms));
        }
        let elapsed = Duration::from_millis(500);
        BusyReport {
            clients: 100,
            processes: false,
            elapsed,
            completion_times: request_latencies.clone(),
            request_latencies,
            succeeded,
            failures,
        }
    }

    #[test]
    fn report_includes_baselines() {
        assert_eq!(
            sample_report(400, Vec::new()).text(Style::PLAIN),
            "                          CLIENTS  REQUESTS  FAILED  SECONDS  REQUESTS/S\n\
             this run, in one process      100       400       0    0.500         800\n\
             the old server at first        10        40       0   24.059           2\n\
             the old server optimised       10        40       0    0.059         678\n\
             \n\
             LATENCY                                    P50      P90      P99     MAX\n\
             request, including connect             50.0 ms  90.0 ms  99.0 ms  100 ms\n\
             client completion, from start of test  50.0 ms  90.0 ms  99.0 ms  100 ms\n"
        );
        let json = sample_report(400, Vec::new()).json();
        assert_eq!(
            (&json["failed"], &json["requests_per_s"]),
            (&0.into(), &800.0.into())
        );
        assert_eq!(json["old"][1]["seconds"], 0.059);
    }

    #[test]
    fn exit_code_distinguishes_partial_from_total_failure() {
        let failures = |code: Exit| vec![(code as u8, "connection reset".to_owned())];
        assert!(sample_report(400, Vec::new()).failure().is_none());
        let partial = sample_report(399, failures(Exit::NoConnection))
            .failure()
            .expect("a failure");
        assert_eq!(partial.exit, Exit::Rejected);
        assert_eq!(
            partial.message,
            "1 of 400 requests failed; first error: connection reset"
        );
        let total = sample_report(0, failures(Exit::NoConnection))
            .failure()
            .expect("a failure");
        assert_eq!(total.exit, Exit::NoConnection);
    }
}
