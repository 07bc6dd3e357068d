//! `hubbub legacy blob demo`: sends one request of each kind and logs the traffic in the same
//! format as the protocol's original clients.

use super::wire::{self, BlobEndpoint, BlobRequest};
use chrono::{DateTime, Local};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::output::Output;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::json;
use serde_json::value::RawValue;

/// Runs `hubbub legacy blob demo`.
pub(super) async fn run(globals: &Globals, server: &BlobEndpoint) -> Result<(), Failure> {
    let mut out = Output::lock();
    let mut first_error = None;
    for request in [
        BlobRequest::Factor("75".into()),
        BlobRequest::Palindrome("was it a cat i saw".into()),
        BlobRequest::Fibonacci("12".into()),
    ] {
        let response = send_logged(server, &request.json(), globals.json, &mut out).await?;
        first_error = first_error.or(wire::parse_error(&response));
    }
    first_error.map_or(Ok(()), Err)
}

async fn send_logged(
    server: &BlobEndpoint,
    request: &str,
    json: bool,
    out: &mut Output,
) -> Result<String, Failure> {
    let into_failure = |error: crate::connection::RequestError| error.into_failure(server.addr);
    let mut connection = server.connect().await.map_err(into_failure)?;
    connection.send(request).await.map_err(into_failure)?;
    // Flush each line so that it appears as the event happens.
    out.text(&log_line("Sent", request, clock::local(), json))?;
    out.flush()?;
    let response = connection.receive().await.map_err(into_failure)?;
    out.text(&log_line("Received", &response, clock::local(), json))?;
    out.flush()?;
    Ok(response)
}

fn log_line(direction: &str, text: &str, time: DateTime<Local>, as_json: bool) -> String {
    if as_json {
        let value: Option<&RawValue> = serde_json::from_str(text).ok();
        let line = json!({
            "time": time.to_rfc3339(),
            "what": direction,
            "bytes": text.len(),
            "json": value,
        });
        return format!("{line}\n");
    }
    format!(
        "{} {direction} {} bytes: {}\n",
        time.format("%Y-%m-%d %H:%M:%S,%3f"),
        text.len(),
        escape_text(text)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::TimeZone;

    #[test]
    fn log_format_matches_original_clients() {
        let time = Local
            .with_ymd_and_hms(2026, 5, 1, 9, 30, 0)
            .single()
            .expect("unambiguous local time");
        let time = time + chrono::TimeDelta::milliseconds(123);
        assert_eq!(
            log_line("Sent", "{\"factor\": 75}", time, false),
            "2026-05-01 09:30:00,123 Sent 14 bytes: {\"factor\": 75}\n"
        );
        assert_eq!(
            log_line("Received", "[3, 5, 5]", time, false),
            "2026-05-01 09:30:00,123 Received 9 bytes: [3, 5, 5]\n"
        );
        let json: serde_json::Value =
            serde_json::from_str(&log_line("Received", "144", time, true)).expect("JSON");
        assert_eq!(
            (&json["what"], &json["bytes"], &json["json"]),
            (&"Received".into(), &3.into(), &144.into())
        );
    }
}
