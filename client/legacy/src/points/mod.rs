//! `hubbub legacy points`: a client for the legacy points protocol, in which the server sends each
//! client the coordinates of two random points.
//!
//! With `--clients`, the command runs a load test. It first checks that enough local ports and file
//! descriptors are available, and compares the server's results with those of a simple blocking
//! server.

mod blocking;
mod load;
mod plot;
mod report;
mod response;

use super::connection::{at_help, raise_fd_limit, select_address};
use blocking::{BACKLOG, BlockingServer};
use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::print_result;
use hubbub_console::progress::with_progress;
use hubbub_shared::legacy::POINTS;
use load::run_load;
use report::{LoadReport, ServerResult};
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The default `--timeout` for a single request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default `--timeout` per client in a load test. It allows for TCP's SYN retransmissions after
/// 1, 3, 7 and 15 seconds.
const LOAD_TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The file that holds Linux's ephemeral port range.
const PORT_RANGE_PATH: &str = "/proc/sys/net/ipv4/ip_local_port_range";
/// The maximum `--clients`; a larger value is probably a typo.
const MAX_CLIENTS: u64 = 1_000_000;

/// Fetch two random points, or load-test a points server
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy points
  hubbub legacy points --json | jq .a
  hubbub legacy points --clients 10000 --at-once 10000
  hubbub legacy points --clients 10000 --svg points.svg --no-comparison

With --clients, runs a load test with up to --at-once concurrent clients: first against the server, then \
for comparison against an in-process blocking server that serves one client at a time. A client counts as \
served once it has received the whole response, and as failed after --timeout (30s by default).")]
pub struct PointsArgs {
    #[arg(long, value_name = "ADDR", help = at_help(&POINTS))]
    at: Option<String>,
    /// Run a load test with this many clients
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    clients: Option<u64>,
    /// Maximum number of concurrent clients [default: all]
    #[arg(long, value_name = "N", requires = "clients")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_CLIENTS))]
    at_once: Option<u64>,
    /// Write an SVG plot of the fraction of clients served over time to this file
    #[arg(long, value_name = "FILE", requires = "clients")]
    svg: Option<PathBuf>,
    /// Skip the comparison with a blocking server
    #[arg(long, requires = "clients")]
    no_comparison: bool,
}

/// Runs `hubbub legacy points`.
pub(super) async fn run(globals: &Globals, args: PointsArgs) -> Result<(), Failure> {
    if let Some(clients) = args.clients {
        return load_test(globals, &args, clients).await;
    }

    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let addr = select_address(args.at.as_deref(), &POINTS, timeout).await?;
    let points = response::fetch_points(addr, timeout)
        .await
        .map_err(|error| error.into_failure(addr))?;

    let hex = points.bytes.iter().map(|byte| format!("{byte:02x}"));
    let result = json!({ "a": points.a, "b": points.b, "bytes": hex.collect::<String>() });
    print_result(globals.json, &result, |out| out.text(&points.to_string()))
}

/// Runs `hubbub legacy points --clients N`.
async fn load_test(globals: &Globals, args: &PointsArgs, clients: u64) -> Result<(), Failure> {
    let concurrency = args.at_once.unwrap_or(clients).min(clients);
    let port_range = std::fs::read_to_string(PORT_RANGE_PATH).ok();
    check_ports(concurrency, port_range.as_deref())?;
    raise_fd_limit(concurrency)?;
    let timeout = globals.timeout.unwrap_or(LOAD_TEST_TIMEOUT);
    let mut svg = args.svg.as_deref().map(open_plot_file).transpose()?;
    let addr = select_address(args.at.as_deref(), &POINTS, timeout).await?;

    let measure = async |name, addr| {
        let completed = AtomicU64::new(0);
        let load = run_load(addr, clients, concurrency, timeout, &completed);
        let result = with_progress(load, clients, &completed).await;
        ServerResult { name, result }
    };
    let mut servers = vec![measure(format!("the server at {addr}"), addr).await];
    if !args.no_comparison {
        let start_failure =
            |error| Failure::usage(format!("cannot start the blocking server: {error}"));
        let blocking = BlockingServer::start().map_err(start_failure)?;
        servers.push(measure(format!("blocking, backlog {BACKLOG}"), blocking.addr()).await);
    }

    let report = LoadReport {
        clients,
        concurrency,
        timeout,
        servers,
    };
    if let (Some(file), Some(path)) = (&mut svg, &args.svg) {
        let written = file
            .set_len(0)
            .and_then(|()| file.write_all(plot::draw(&report).as_bytes()));
        written.map_err(|error| write_failure(path, error))?;
    }

    print_result(globals.json, &report.json(), |out| {
        out.text(&report.text(out.style))
    })?;
    report.failure().map_or(Ok(()), Err)
}

/// Opens the plot file. Call this before the test, so that an invalid path is reported before the
/// test has run.
fn open_plot_file(path: &Path) -> Result<File, Failure> {
    let opened = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path);
    opened.map_err(|error| write_failure(path, error))
}

fn write_failure(path: &Path, error: std::io::Error) -> Failure {
    Failure::usage(format!("cannot write {}: {error}", path.display()))
}

/// Checks that there are enough ephemeral ports, since each concurrent connection to the same
/// address needs its own local port. `range` is the content of [`PORT_RANGE_PATH`], if it could be
/// read.
fn check_ports(concurrency: u64, range: Option<&str>) -> Result<(), Failure> {
    let mut bounds = range
        .unwrap_or_default()
        .split_whitespace()
        .map(str::parse::<u64>);
    let (Some(Ok(first)), Some(Ok(last))) = (bounds.next(), bounds.next()) else {
        return Ok(());
    };
    let ports = (last + 1).saturating_sub(first);
    if concurrency > ports {
        return Err(Failure::usage(format!(
            "{concurrency} concurrent connections to one address need as many local ports, but \
             only {ports} are available ({first} to {last}): widen net.ipv4.ip_local_port_range \
             with sysctl (at most 1024 to 65535), or lower --at-once; --clients can stay as it is"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_console::exit::Exit;

    #[test]
    fn concurrency_beyond_port_range_is_rejected() {
        let range = Some("32768\t60999\n");
        assert!(check_ports(28_232, range).is_ok());
        let failure = check_ports(28_233, range).expect_err("not enough ports");
        assert_eq!(failure.exit, Exit::Usage);
        for part in ["28232", "32768 to 60999", "net.ipv4.ip_local_port_range"] {
            assert!(failure.message.contains(part), "{}", failure.message);
        }
        assert!(check_ports(1 << 40, None).is_ok() && check_ports(1 << 40, Some("what")).is_ok());
    }
}
