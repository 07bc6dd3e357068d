//! `hubbub legacy persistent`: a client for the legacy "persistent" protocol, which sends many
//! requests over one connection. Messages are plain JSON, or Python's jsonpickle format.

use clap::{Args, Subcommand, ValueEnum};
use hubbub_client::legacy::persistent::{Error, PersistentClient, PersistentOptions};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::latency::{Latencies, round};
use hubbub_console::operator::ServerId;
use hubbub_console::output::{Output, print_result};
use hubbub_console::ping::PingArgs;
use hubbub_console::units::{format_count, parse_count};
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::json as raw_json;
use hubbub_shared::encoding::tree;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::time::Duration;

/// A request that takes at least this long is counted as stalled by a delayed TCP ACK. This is the
/// minimum ACK delay on Linux.
const STALL_THRESHOLD: Duration = Duration::from_millis(40);
/// The maximum `--size`, in bytes.
const MAX_SIZE: u64 = 1 << 20;

/// Send requests over one connection using the persistent protocol
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy persistent ping
  hubbub legacy persistent uuid 'Build 512' --pickle
  hubbub legacy persistent normalize 'DR. MÜLLER,  Anna' --at hub.example:7411
  hubbub legacy persistent bench --msgs 100k

The server accepts this protocol on its client port.")]
pub struct PersistentArgs {
    #[command(subcommand)]
    command: PersistentCommand,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum PersistentCommand {
    /// Measure round-trip time over one connection
    #[command(after_help = "\
Examples:
  hubbub legacy persistent ping
  hubbub legacy persistent ping --count 1 --timeout 1s && echo alive
  hubbub legacy persistent ping --json --count 100 --interval 0 | jq .rtt_us")]
    Ping(PingArgs),
    Uuid(UuidArgs),
    Normalize(NormalizeArgs),
    Bench(PersistentBenchArgs),
    /// Stop the server
    #[command(after_help = "\
Examples:
  hubbub legacy persistent shutdown
  hubbub legacy persistent shutdown --data-dir ~/.local/share/hubbub

Requires the operator token, from --token or from the server's data directory (--data-dir). A server that \
runs with --allow-shutdown lets any client on the same machine stop it.")]
    Shutdown,
}

/// Connection options shared by all subcommands.
#[derive(Debug, Args)]
struct ConnectArgs {
    /// The server's address [default: --server]
    #[arg(long, global = true, value_name = "ADDR")]
    at: Option<String>,
    /// Encode messages as jsonpickle, with class names
    #[arg(long, global = true)]
    pickle: bool,
}

/// Generate a UUID
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy persistent uuid
  hubbub legacy persistent uuid 'Build 512' --json")]
struct UuidArgs {
    /// A title to echo in the response
    title: Vec<String>,
}

/// Convert names to their canonical form
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy persistent normalize 'DR. MÜLLER,  Anna'
  hubbub legacy persistent normalize 'acme  gmbh' --kind organisation")]
struct NormalizeArgs {
    /// The names to normalize, one per argument
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// The kind of name, if known
    #[arg(long)]
    kind: Option<NameKind>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum NameKind {
    Person,
    Organisation,
}

/// Benchmark small requests over one connection
///
/// Requests are sent sequentially: each waits for the previous response.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy persistent bench
  hubbub legacy persistent bench --pickle --msgs 100k --size 1000
  hubbub legacy persistent bench --service uuid --json | jq .answered_us.p99")]
struct PersistentBenchArgs {
    /// Number of requests
    #[arg(long, value_name = "N", default_value = "10k", value_parser = parse_count)]
    msgs: u64,
    /// The service to call; each request is {"title":TEXT}
    #[arg(long, value_name = "NAME", default_value = "echo")]
    service: String,
    /// Length of TEXT in bytes
    #[arg(long, value_name = "B", default_value = "32")]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=MAX_SIZE))]
    size: u64,
}

/// Runs `hubbub legacy persistent`.
pub(super) async fn run(globals: &Globals, args: PersistentArgs) -> Result<(), Failure> {
    let connection = args.connect.open(globals).await?;
    match args.command {
        PersistentCommand::Ping(args) => ping(globals, &connection, &args).await?,
        PersistentCommand::Uuid(args) => uuid(globals, &connection, args).await?,
        PersistentCommand::Normalize(args) => normalize(globals, &connection, args).await?,
        PersistentCommand::Bench(args) => bench(globals, &connection, args).await?,
        PersistentCommand::Shutdown => return shutdown(globals, &connection).await,
    }
    let _ = connection.close().await;
    Ok(())
}

impl ConnectArgs {
    /// Connects to the first reachable address.
    async fn open(&self, globals: &Globals) -> Result<PersistentClient, Failure> {
        let addrs = globals.addresses(self.at.as_deref());
        let mut last_failure = None;
        for addr in addrs {
            let mut options = PersistentOptions::new(addr);
            if self.pickle {
                options = options.pickle();
            }
            if let Some(timeout) = globals.timeout {
                options = options.connect_timeout(timeout).request_timeout(timeout);
            }
            match options.connect().await {
                Ok(connection) => return Ok(connection),
                Err(error @ Error::Rejected { .. }) => return Err(error.into()),
                Err(error) => last_failure = Some(error.into()),
            }
        }
        Err(last_failure
            .unwrap_or_else(|| Failure::usage("specify at least one address with --at")))
    }
}

async fn ping(
    globals: &Globals,
    connection: &PersistentClient,
    ping_args: &PingArgs,
) -> Result<(), Failure> {
    let ping = async || {
        connection.ping().await?;
        let pid = connection.process_id();
        Ok((format!("process {pid}"), json!({ "process_id": pid })))
    };
    ping_args.measure(globals.json, ping).await
}

async fn bench(
    globals: &Globals,
    connection: &PersistentClient,
    args: PersistentBenchArgs,
) -> Result<(), Failure> {
    let request = json!({ "title": "x".repeat(args.size as usize) });
    let mut latencies = Latencies::default();
    let mut stalls = 0_u64;

    let start = clock::now();
    for _ in 0..args.msgs {
        let sent_at = clock::now();
        let _: IgnoredAny = connection.call(&args.service, &request).await?;
        let latency = clock::since(sent_at);
        latencies.record(latency);
        stalls += u64::from(latency >= STALL_THRESHOLD);
    }

    let elapsed = clock::since(start);
    let rate = args.msgs as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE);

    let mut out = Output::lock();
    if globals.json {
        let line = json!({
            "bench": "persistent",
            "target": args.service,
            "requests": args.msgs,
            "seconds": round(elapsed.as_secs_f64(), 6),
            "requests_per_s": round(rate, 1),
            "answered_us": latencies.json(),
            "at_least_40_ms": stalls,
        });
        out.text(&format!("{line}\n"))?;
    } else {
        out.text(&format!(
            "{} requests to {} over one connection in {:.3} s: {} per second\n",
            format_count(args.msgs),
            escape_text(&args.service),
            elapsed.as_secs_f64(),
            format_count(rate.round() as u64)
        ))?;
        let [p50, p90, p99, _, max] = latencies.cells();
        out.text(&format!("p50 {p50}  p90 {p90}  p99 {p99}  max {max}\n"))?;
        out.text(&match stalls {
            0 => "none took 40 ms or more\n".to_owned(),
            count => format!("{} took 40 ms or more\n", format_count(count)),
        })?;
    }
    out.flush()
}

async fn uuid(
    globals: &Globals,
    connection: &PersistentClient,
    args: UuidArgs,
) -> Result<(), Failure> {
    let data = match args.title.as_slice() {
        [] => Value::Null,
        words => json!({ "title": words.join(" ") }),
    };
    let response = connection.request("uuid", data).await?;
    let mut out = Output::lock();
    print_field(&response, "uuid", globals, &mut out)?;
    out.flush()
}

async fn normalize(
    globals: &Globals,
    connection: &PersistentClient,
    args: NormalizeArgs,
) -> Result<(), Failure> {
    let mut out = Output::lock();
    for name in &args.names {
        let data = match args.kind {
            None => json!({ "name": name }),
            Some(NameKind::Person) => json!({ "name": name, "kind": "person" }),
            Some(NameKind::Organisation) => json!({ "name": name, "kind": "organisation" }),
        };
        let response = connection.request("normalize", data).await?;
        print_field(&response, "normalized", globals, &mut out)?;
    }
    out.flush()
}

async fn shutdown(globals: &Globals, connection: &PersistentClient) -> Result<(), Failure> {
    let server = ServerId::Process(connection.process_id());
    let token = match &globals.token {
        Some(token) => Some(token.clone()),
        None => globals.data_dir_token(connection.socket_addrs(), server)?,
    };
    match token {
        Some(token) => connection.shutdown_as_operator(&token).await?,
        None => connection.shutdown().await?,
    }
    let pid = connection.process_id();

    let addr = connection.addr();
    print_result(globals.json, &json!({ "process_id": pid }), |out| {
        out.line(&format!("process {pid} at {addr} is stopping"))
    })
}

/// Prints `field` of the response, or the whole response with `--json`.
///
/// Also prints the whole response if the field is missing. That can happen when another client
/// provides a service with the same name as a built-in one.
fn print_field(
    response: &RawValue,
    field: &str,
    globals: &Globals,
    out: &mut Output,
) -> Result<(), Failure> {
    if globals.json {
        return out.json(response);
    }
    let value = tree::parse(response.get().as_bytes()).unwrap_or_default();
    match value.get(field).and_then(Value::as_str).or(value.as_str()) {
        Some(text) => out.line(text),
        None => out.line(&raw_json::compact(response.get())),
    }
}
