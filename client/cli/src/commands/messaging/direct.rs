//! `hubbub msg` and `hubbub request`, which send a message to one client or a request to a service.

use crate::commands::messaging::attachment::{file_name, upload};
use crate::commands::messaging::connection::{DEFAULT_TIMEOUT, RetryingConnection};
use crate::commands::messaging::publish::{
    OutgoingPayload, invalid_json, message_payload, parse_payload,
};
use crate::commands::messaging::stdin::text_or_stdin;
use crate::commands::target;
use crate::text_args::free_text;
use clap::Args;
use hubbub_client::{Error, Headers};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::{Output, print_notice, print_result};
use hubbub_shared::encoding::text::pluralize;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Send a direct message to a person or client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub msg bob 'Lunch?'
  hubbub msg bob 'The minutes' --file minutes.pdf
  hubbub msg bob@alpha --json '{\"lunch\":true}'
  uptime | hubbub msg bob -

Messages between two accounts are stored; read them with hubbub history @NAME.")]
pub(crate) struct MsgArgs {
    /// Account or client name, or NAME@SERVER in a cluster
    to: String,
    /// Message text, or `-` to read it from standard input
    #[arg(required_unless_present = "file", allow_hyphen_values = true)]
    #[arg(value_parser = free_text())]
    text: Vec<String>,
    /// Attach a file, or `-` for standard input. TEXT defaults to the file name
    #[arg(long, visible_short_alias = 'f', value_name = "PATH")]
    file: Option<PathBuf>,
    /// Name of the attachment [default: the file name in PATH, or stdin]
    #[arg(long, value_name = "NAME", requires = "file")]
    filename: Option<String>,
}

/// Runs `hubbub msg`.
pub(crate) async fn msg(globals: &Globals, args: MsgArgs) -> Result<(), Failure> {
    if args.text == ["-"] && args.file.as_deref() == Some(Path::new("-")) {
        return Err(Failure::usage(
            "the text and the file cannot both come from standard input",
        ));
    }
    let to = target::person(&args.to);
    let account = to.split_once('@').map_or(to, |(name, _server)| name);
    let filename = args.filename.as_deref();
    let (text, is_json) = match &args.file {
        Some(path) if args.text.is_empty() => (file_name(path, filename), false),
        _ => (text_or_stdin(globals, &args.text).await?, globals.json),
    };
    let mut data = message_payload(&text, is_json)?;
    let attachment = match &args.file {
        Some(path) => Some(upload(globals, &format!("person:{account}"), path, filename).await?),
        None => None,
    };

    let mut connection = RetryingConnection::open(globals).await?;
    let client = connection.client.clone();
    let mut headers = Headers::default();
    let text_with_link;
    if let Some(attachment) = attachment {
        match client.direct_channel(account).await {
            Ok(_) => headers.set("attachment", &json!(attachment).to_string()),
            // A message that is not stored has no headers, so its text must carry the link.
            Err(Error::Rejected(_)) => {
                text_with_link = format!("{text} {}", attachment.url);
                data = OutgoingPayload::Text(&text_with_link);
            }
            Err(error) => return Err(error.into()),
        }
    }
    let reply = connection
        .drive(client.send_direct_with(to, data, &headers))
        .await?;
    if reply.stored.is_none() && client.direct_channel(account).await.is_ok() {
        print_notice("the message was not saved in the conversation's history");
    }

    let confirmation = match reply.delivered_to.len() {
        0 => format!("{to} is offline; the message will be delivered later"),
        clients => format!("sent to {to} ({})", pluralize(clients, "client")),
    };
    print_result(globals.json, &json!(reply), |out| out.line(&confirmation))?;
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
    let text = text_or_stdin(globals, &args.text).await?;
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
