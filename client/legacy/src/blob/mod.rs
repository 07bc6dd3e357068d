//! `hubbub legacy blob`: a client for the legacy blob protocol, and commands that start, inspect
//! and stop a server for it.
//!
//! The protocol has three JSON requests: prime factors, palindrome checks and Fibonacci numbers.

mod busy;
mod control;
mod demo;
mod start;
mod wire;

use super::connection::{at_help, select_address};
use clap::{Args, Subcommand};
use hubbub_console::connect::{Globals, with_default_port};
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::output::Output;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::legacy::BLOB;
use serde_json::value::RawValue;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;
use wire::{BlobEndpoint, BlobRequest, Framing, parse_integer};

/// The default `--timeout` for each step of a request: connecting, sending and receiving. The
/// server computes even the largest allowed request much faster than this, but the request may be
/// queued behind many others.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Send requests using the blob protocol, or run a server for it
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy blob start                  run a server in the background
  hubbub legacy blob factor 75              [3, 5, 5]
  hubbub legacy blob palindrome 'no lemon'  false
  hubbub legacy blob fibonacci 12           144
  hubbub legacy blob demo                   one request of each kind, logged
  hubbub legacy blob busy --clients 100     100 concurrent clients
  hubbub legacy blob status && hubbub legacy blob shutdown

Each request uses a separate connection.")]
pub struct BlobArgs {
    #[arg(long, global = true, value_name = "ADDR", help = at_help(&BLOB))]
    at: Option<String>,
    /// Send JSON without a length prefix
    #[arg(long, global = true)]
    bare: bool,
    #[command(subcommand)]
    command: BlobCommand,
}

#[derive(Debug, Subcommand)]
enum BlobCommand {
    /// Print the prime factors of a number
    #[command(after_help = "\
Examples:
  hubbub legacy blob factor 75
  hubbub legacy blob factor 18446744073709551557 --at 127.0.0.1:9500")]
    Factor {
        /// The number to factor
        #[arg(value_parser = parse_integer, allow_negative_numbers = true)]
        number: String,
    },
    /// Check whether a text is a palindrome, ignoring whitespace
    #[command(after_help = "\
Examples:
  hubbub legacy blob palindrome was it a cat i saw
  hubbub legacy blob palindrome --bare 'was it a cat i saw'")]
    Palindrome {
        /// The text to check
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Print a Fibonacci number with full precision
    #[command(after_help = "\
Examples:
  hubbub legacy blob fibonacci 12
  hubbub legacy blob fibonacci 121212 | wc -c")]
    Fibonacci {
        /// The index in the sequence, where F(0) = 0 and F(1) = 1
        #[arg(value_parser = parse_integer, allow_negative_numbers = true)]
        index: String,
    },
    /// Send one request of each kind and log the traffic
    #[command(after_help = "\
Examples:
  hubbub legacy blob demo
  hubbub legacy blob demo --bare --at 127.0.0.1:9500
  hubbub legacy blob demo --json | jq .bytes")]
    Demo,
    Busy(busy::BusyArgs),
    Start(start::StartArgs),
    /// Show whether a blob server is running, with its address and uptime
    #[command(after_help = "\
Examples:
  hubbub legacy blob status
  hubbub legacy blob status --json | jq .pid

With --at, only that address is checked. Exits with 0 if a server is running and 1 otherwise.")]
    Status,
    /// Stop the server started by `hubbub legacy blob start`
    #[command(after_help = "\
Examples:
  hubbub legacy blob shutdown
  hubbub legacy blob shutdown --timeout 1m")]
    Shutdown,
    /// Run one client for `busy --processes`
    #[command(hide = true)]
    BusyClient,
    #[command(hide = true)]
    InSession(start::SessionArgs),
}

/// Runs `hubbub legacy blob`.
pub(super) async fn run(globals: &Globals, args: BlobArgs) -> Result<Exit, Failure> {
    let at = args.at.as_deref();
    let framing = if args.bare {
        Framing::Bare
    } else {
        Framing::LengthPrefixed
    };
    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let server = async {
        Ok(BlobEndpoint {
            addr: select_address(at, &BLOB, timeout).await?,
            framing,
            timeout,
        })
    };

    match args.command {
        BlobCommand::Factor { number } => {
            send_and_print(globals, &server.await?, BlobRequest::Factor(number)).await
        }
        BlobCommand::Palindrome { text } => {
            let request = BlobRequest::Palindrome(text.join(" "));
            send_and_print(globals, &server.await?, request).await
        }
        BlobCommand::Fibonacci { index } => {
            send_and_print(globals, &server.await?, BlobRequest::Fibonacci(index)).await
        }
        BlobCommand::Demo => demo::run(globals, &server.await?).await,
        BlobCommand::Busy(args) => busy::run(globals, args, server).await,
        BlobCommand::BusyClient => busy::run_child(&server.await?).await,
        BlobCommand::Start(args) => start::run(globals, resolve_listen_addr(at)?, args).await,
        BlobCommand::Status => return control::status(globals, resolve_listen_addr(at)?),
        BlobCommand::Shutdown => control::shutdown(globals, resolve_listen_addr(at)?).await,
        BlobCommand::InSession(args) => Err(start::exec_in_new_session(args)),
    }?;
    Ok(Exit::Success)
}

/// Resolves `--at` without connecting, since the server may not be running. Prefers an IPv4
/// address, because the default address is IPv4 too.
fn resolve_listen_addr(at: Option<&str>) -> Result<Option<SocketAddr>, Failure> {
    let Some(at) = at else {
        return Ok(None);
    };
    let port = BLOB.port;
    let addrs: Vec<SocketAddr> = with_default_port(at, port)
        .to_socket_addrs()
        .map_or_else(|_| Vec::new(), Iterator::collect);
    let first = addrs
        .iter()
        .find(|addr| addr.is_ipv4())
        .or(addrs.first())
        .copied();
    first.map(Some).ok_or_else(|| {
        let examples = format!("{}, localhost:{port} or {port}", BLOB.addr());
        Failure::usage(format!(
            "--at: invalid address {}: expected an address such as {examples}",
            escape_text(at)
        ))
    })
}

/// Sends one request and prints the response verbatim, or compacted with `--json`.
async fn send_and_print(
    globals: &Globals,
    server: &BlobEndpoint,
    request: BlobRequest,
) -> Result<(), Failure> {
    let response = server.request(&request.json()).await?;
    if let Some(failure) = wire::parse_error(&response) {
        return Err(failure);
    }

    let mut out = Output::lock();
    if globals.json {
        out.json(&RawValue::from_string(response).expect("the response was validated as JSON"))?;
    } else {
        out.line(&response)?;
    }
    out.flush()
}
