//! `hubbub msg` and `hubbub request`, which send a message to one client or a request to a service.

use crate::commands::messaging::connection::{DEFAULT_TIMEOUT, RetryingConnection};
use crate::commands::messaging::publish::{invalid_json, parse_payload};
use crate::text_args::free_text;
use clap::Args;
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_console::{input, render};
use hubbub_shared::encoding::escape::escape_text;

/// Send a direct message to a client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub msg bob 'Lunch?'
  hubbub msg bob@alpha --json '{\"lunch\":true}'
  uptime | hubbub msg bob -")]
pub(crate) struct MsgArgs {
    /// Client name, or NAME@SERVER in a cluster
    to: String,
    /// Message text, or `-` to read it from standard input
    #[arg(required = true, allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
}

/// Runs `hubbub msg`.
pub(crate) async fn msg(globals: &Globals, args: MsgArgs) -> Result<(), Failure> {
    let text = text_or_stdin(&args.text)?;
    let data = parse_payload(&text, globals.json).map_err(|e| invalid_json("the message", &e))?;

    let mut connection = RetryingConnection::open(globals).await?;
    let client = connection.client.clone();
    let reply = connection.drive(client.send_direct(&args.to, data)).await?;

    let mut out = Output::lock();
    if globals.json {
        out.text(&format!("{}\n", serde_json::json!(reply)))?;
    } else {
        let to = escape_text(&args.to);
        let confirmation = match reply.delivered_to.len() as u64 {
            0 => format!("{to} is offline; the message will be delivered later\n"),
            clients => format!("sent to {to} ({})\n", render::pluralize(clients, "client")),
        };
        out.text(&confirmation)?;
    }
    out.flush()?;
    let _ = client.close().await;
    Ok(())
}

/// Send a request to a service and print the response
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub request upper hello
  hubbub request resize --json '{\"width\":80}' --timeout 30s
  hubbub request format --raw - < main.c > formatted.c

--timeout limits the wait for the response, 30s by default. With --json, the request and the response are JSON.")]
pub(crate) struct RequestArgs {
    /// Service name
    service: String,
    /// Request payload, or `-` to read it from standard input
    #[arg(allow_hyphen_values = true, value_parser = free_text())]
    text: Vec<String>,
    /// Print the response unescaped
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

/// Runs `hubbub request`.
pub(crate) async fn request(globals: &Globals, args: RequestArgs) -> Result<(), Failure> {
    let text = text_or_stdin(&args.text)?;
    // Default to `null`, so that `hubbub request time --json` works.
    let text = if globals.json && args.text.is_empty() {
        "null".to_owned()
    } else {
        text
    };
    let data = parse_payload(&text, globals.json).map_err(|e| invalid_json("the request", &e))?;

    let mut connection = RetryingConnection::open(globals).await?;
    let client = connection.client.clone();
    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let response = connection
        .drive(client.request_timeout(&args.service, data, timeout))
        .await?;

    let mut out = Output::lock();
    out.payload(&response, globals.output_format(args.raw))?;
    out.flush()?;
    let _ = client.close().await;
    Ok(())
}

/// Joins `words` with spaces. If the only word is `-`, reads standard input instead and strips the
/// final newline.
fn text_or_stdin(words: &[String]) -> Result<String, Failure> {
    if words != ["-"] {
        return Ok(words.join(" "));
    }
    let mut text = input::read_stdin()?;
    if text.ends_with('\n') {
        text.pop();
    }
    Ok(text)
}
