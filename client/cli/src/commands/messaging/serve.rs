//! `hubbub serve`: provides a service that runs a shell command for each request.
//!
//! Requests beyond the `--parallel` limit wait in the client library's queue.

use crate::commands::messaging::exec::{self, ExecOutput, ShellCommand};
use crate::commands::messaging::shutdown::Shutdown;
use clap::Args;
use futures::future::{Either, pending};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hubbub_client::{Error, IncomingRequest};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::{Failure, describe_status};
use hubbub_console::output::{print_notice, raw_payload};
use hubbub_console::render;
use hubbub_console::units::parse_positive;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::{json, lossy};
use hubbub_shared::protocol::limits::{Limits, MAX_REQUEST_TIMEOUT};
use serde_json::value::RawValue;
use std::num::NonZeroUsize;
use std::time::Duration;

/// Provide a service that runs a shell command
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub serve upper --exec 'tr a-z A-Z'
  hubbub serve disk --description 'free space' --exec 'df -h'
  hubbub serve sum --json --exec 'jq add' --parallel 8 --timeout 2s

The command receives the request on standard input. Its standard output, without the final newline, is the \
response. With --json, both are JSON. If the command fails, the caller receives an error with the last line of \
its standard error. The environment contains HUBBUB_SERVICE, HUBBUB_FROM, HUBBUB_REQUEST_ID and HUBBUB_DATA (if \
shorter than 64 KiB and without NUL).

A command that runs longer than --timeout is killed, and the caller receives an error. A request whose \
caller has given up is skipped. The first Ctrl-C or SIGTERM lets running commands finish, and passes queued requests \
to another provider; the second kills the commands.")]
pub(crate) struct ServeArgs {
    /// Service name
    service: String,
    /// Shell command to run for each request
    #[arg(long, value_name = "CMD")]
    exec: String,
    /// Description shown by hubbub services
    #[arg(long, value_name = "TEXT", default_value = "")]
    description: String,
    /// Maximum number of concurrent commands [default: the number of CPUs]
    #[arg(long, value_name = "N", value_parser = parse_positive::<NonZeroUsize>)]
    parallel: Option<NonZeroUsize>,
}

/// Runs `hubbub serve`.
pub(crate) async fn run(globals: &Globals, args: ServeArgs) -> Result<(), Failure> {
    let mut shutdown = Shutdown::listen()?;
    // `--timeout` applies to the shell command, not to connecting.
    let connect_globals = Globals {
        timeout: None,
        ..globals.clone()
    };
    let client = connect_globals.connect(OnDisconnect::Reconnect).await?;
    let mut events = client.events().fuse();
    let mut requests = client.serve(&args.service, &args.description).await?;
    print_notice(&format!(
        "serving {} as {} on {}",
        args.service,
        client.name(),
        client.server_info().server
    ));

    let processors = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let parallel = args.parallel.unwrap_or(processors).get();
    // By default, a command may run for as long as the hub's maximum request timeout.
    let timeout = globals.timeout.unwrap_or(MAX_REQUEST_TIMEOUT);
    let mut running = FuturesUnordered::new();
    let result = loop {
        let next = if running.len() < parallel {
            Either::Left(requests.next())
        } else {
            Either::Right(pending())
        };
        let request = futures::select_biased! {
            () = shutdown.requested().fuse() => break Ok(()),
            () = running.select_next_some() => continue,
            event = events.select_next_some() => {
                if let Some(text) = render::event_text(&event) {
                    print_notice(&text);
                }
                continue;
            }
            request = next.fuse() => request,
        };
        let Some(request) = request else {
            break Err(Failure::stream_ended(requests.error()));
        };
        running.push(handle_request(request, &args.exec, globals.json, timeout));
    };

    // This withdraws the service, and hands back the queued requests.
    drop(requests);
    shutdown.finish(running, drop).await?;
    let _ = client.close().await;
    result
}

async fn handle_request(request: IncomingRequest, command: &str, json: bool, timeout: Duration) {
    let label = format!("{} for {}", request.service, escape_text(&request.from));
    if !request.is_wanted().await {
        return print_notice(&format!(
            "{label}: skipped, because the caller no longer waits"
        ));
    }

    let input = if json {
        json::compact(request.data.get()).into_owned()
    } else {
        raw_payload(&request.data)
    };
    let env = vec![
        ("HUBBUB_SERVICE", request.service.clone()),
        ("HUBBUB_FROM", request.from.clone()),
        ("HUBBUB_REQUEST_ID", request.request_id.clone()),
        ("HUBBUB_DATA", input.clone()),
    ];
    let capture_limit = Some(Limits::default().max_frame);
    let shell_command = ShellCommand {
        command,
        env,
        input: input.into_bytes(),
        timeout: Some(timeout),
        capture_limit,
    };

    let outcome = exec::run(shell_command)
        .await
        .map_err(|error| error.to_string());
    let sent = match outcome.and_then(|output| to_response(output, json)) {
        Ok(ExecResponse::Text(text)) => request.respond(text).await,
        Ok(ExecResponse::Json(value)) => request.respond(value).await,
        Err(reason) => {
            print_notice(&format!("{label}: {reason}"));
            request.fail(&reason).await
        }
    };
    match sent {
        // Neither a canceled request nor a lost connection stops the service.
        Ok(()) | Err(Error::Disconnected { .. }) => {}
        Err(e) => print_notice(&format!("{label}: {e}")),
    }
}

enum ExecResponse {
    Text(String),
    Json(Box<RawValue>),
}

/// Converts the output of a command to a response, or to an error message for the caller.
fn to_response(output: ExecOutput, json: bool) -> Result<ExecResponse, String> {
    if !output.status.success() {
        let status = describe_status(output.status);
        return Err(output
            .last_error_line
            .unwrap_or_else(|| format!("the command failed with {status}")));
    }
    if lossy::is_binary(&output.stdout) {
        return Err("the command's output is not text; encode it with base64".to_owned());
    }
    let mut text = lossy::decode(&output.stdout).into_owned();
    if json {
        return serde_json::from_str(text.trim())
            .map(ExecResponse::Json)
            .map_err(|e| format!("the command's output is not valid JSON: {e}"));
    }
    if text.ends_with('\n') {
        text.pop();
    }
    Ok(ExecResponse::Text(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    fn respond(
        code: i32,
        stdout: &[u8],
        last_error_line: Option<&str>,
        json: bool,
    ) -> Result<String, String> {
        let last_error_line = last_error_line.map(str::to_owned);
        let output = ExecOutput {
            status: ExitStatus::from_raw(code << 8),
            stdout: stdout.to_vec(),
            last_error_line,
        };
        to_response(output, json).map(|response| match response {
            ExecResponse::Text(text) => text,
            ExecResponse::Json(value) => value.get().to_owned(),
        })
    }

    #[test]
    fn command_output_becomes_response_or_error() {
        assert_eq!(respond(0, b"a\n\n", None, false).as_deref(), Ok("a\n"));
        assert_eq!(
            respond(0, b" {\"a\":1}\n", None, true).as_deref(),
            Ok("{\"a\":1}")
        );
        assert_eq!(
            respond(2, b"a", Some("no such file"), false),
            Err("no such file".into())
        );
        assert_eq!(
            respond(2, b"a", None, false),
            Err("the command failed with exit code 2".into())
        );
        assert_eq!(respond(0, b"T\xfcr", None, false).as_deref(), Ok("Tür"));
        assert!(respond(0, b"\xff\xd8\0", None, false).is_err_and(|e| e.contains("not text")));
        assert!(respond(0, b"{", None, true).is_err_and(|e| e.contains("JSON")));
    }
}
