//! The ping URLs of monitors, which follow the ping API of Healthchecks.

use super::build_command;
use crate::body::RequestBody;
use crate::endpoint::PingCredential;
use crate::error::HttpError;
use crate::request::{HttpRequest, is_truthy};
use crate::response::{self, Response, ResponseExt, TEXT};
use crate::session::HttpSession;
use hubbub_app::{MAX_PING_BYTES, PingSignal, text_reply};
use hubbub_broker::Principal;
use hubbub_shared::Op;
use hubbub_shared::encoding::{lossy, terminal};
use hubbub_shared::message::notification::{MAX_TITLE_BYTES, shorten};
use hubbub_shared::message::run::{RUN, RunReport};
use hubbub_shared::message::{ItemBuf, alert};
use hubbub_shared::names::{quote, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, is_uuid_key};
use hubbub_shared::protocol::command::{Command, Value};
use hyper::{StatusCode, header};

/// The maximum length of a run ID. Healthchecks requires a UUID, which takes 36 bytes.
const MAX_RUN_ID_BYTES: usize = 64;
/// The options of a monitor that a ping creates. The schedule is that of Healthchecks.
const DEFAULT_OPTIONS: [(&str, &str); 3] = [("kind", "ping"), ("every", "1d"), ("grace", "1h")];

/// Parses the path segment after the channel.
fn parse_signal(segment: Option<&str>) -> Result<PingSignal, HttpError> {
    let message = "a ping URL ends with the channel, /start, /fail, /log or an exit status from \
                   /0 to /255";
    segment
        .map_or(Some(PingSignal::Success), PingSignal::parse)
        .ok_or_else(|| HttpError::bad_request(message))
}

/// The query parameters of a ping.
#[derive(Default)]
struct PingQuery {
    run_id: Option<String>,
    should_create: bool,
    report: Option<RunReport>,
    title: Option<String>,
}

impl PingQuery {
    /// Fails with 400 unless the whole URL is understood. An unknown part could be an exit status
    /// that a script has appended, as in `?create=1/3`, or left empty. If `is_failure` is set, and on
    /// the paths of Healthchecks, such parts are ignored.
    fn parse(request: &HttpRequest<'_>, is_failure: bool) -> Result<PingQuery, HttpError> {
        // The URLs that were taken over from Healthchecks may have anything that it ignores.
        let is_lenient = is_failure || request.path[0] == "ping";
        if request.has_trailing_slash && !is_lenient {
            let message = "a ping URL must not end with a slash; is the exit status missing?";
            return Err(HttpError::bad_request(message));
        }

        let is_run_id = |text: &str| {
            (1..=MAX_RUN_ID_BYTES).contains(&text.len())
                && text
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"-_.:".contains(&b))
        };
        let mut query = PingQuery::default();
        for (name, value) in request.query_pairs() {
            match (&*name, &*value) {
                ("rid", id) if is_run_id(id) && query.run_id.is_none() => {
                    query.run_id = Some(id.to_owned());
                }
                (RUN, json) if let Ok(report) = serde_json::from_str(json) => {
                    query.report = Some(report);
                }
                ("title", title) if request.query_pairs().any(|(name, _)| name == RUN) => {
                    query.title = Some(shorten(title, MAX_TITLE_BYTES).into_owned());
                }
                ("create", "0" | "no" | "false" | "off") => {}
                ("create", value) if is_truthy(value) => query.should_create = true,
                _ if is_lenient => {}
                _ => {
                    let message = format!(
                        "invalid parameter {}; a ping takes create=1 and a run ID such as rid=UUID, \
                         and /start, /fail or the exit status goes before the question mark",
                        quote(&format!("{name}={value}"))
                    );
                    return Err(HttpError::bad_request(message));
                }
            }
        }
        Ok(query)
    }
}

impl HttpSession {
    /// Publishes a ping to a monitor's channel, and responds once it is committed.
    pub(super) async fn ping(
        &mut self,
        credential: PingCredential<'_>,
        channel: Option<&str>,
        signal: Option<&str>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let server = self.shared.server.clone();
        let tenant = self.client.tenant().id;
        let channel = &match (channel, credential) {
            (Some(channel), _) => validate_channel_name(channel)?.to_owned(),
            (None, PingCredential::Key(key)) if is_uuid_key(key) => {
                let found = self.wait_for(server.ping_channel(key, tenant)).await?;
                found.ok_or_else(not_found)?
            }
            (None, _) => return Err(not_found()),
        };
        let signal = parse_signal(signal)?;
        // A failure must be noticed even if its query is wrong or its output is incomplete.
        let is_failure = signal.is_failure();
        let query = PingQuery::parse(request, is_failure)?;
        let mut headers = signal.headers();
        if let Some(id) = &query.run_id {
            headers.append(alert::RUN_ID, id);
            // The result of a supervised run replaces its start.
            if let Some(report) = &query.report {
                headers.append(alert::KEY, id);
                headers.append(RUN, &report.to_json());
            }
        }
        if let Some(title) = &query.title {
            headers.append("title", title);
        }
        self.caller.add_hops(&mut headers);

        let mut status = StatusCode::OK;
        let mut owner = match credential {
            PingCredential::Key(key) => {
                let owner = self.check_ping_key(channel, key).await?;
                let _ = self.admit_public();
                owner
            }
            PingCredential::Token(_) => {
                match self.authorize(Permission::Write, channel) {
                    // The token is invalid, which gets the same error as a wrong key.
                    Err(_) if !self.is_authenticated() => return Err(not_found()),
                    result => result?,
                }
                let creator = if query.should_create {
                    self.client.login()
                } else {
                    None
                };
                let owner = server.monitor_owner(channel, creator.as_deref(), tenant);
                match self.wait_for(owner).await? {
                    Some(owner) => owner,
                    None if query.should_create => {
                        self.create_monitor(channel).await?;
                        status = StatusCode::CREATED;
                        self.caller.principal().without_credential()
                    }
                    None => return Err(not_found()),
                }
            }
        };

        let max_bytes = MAX_PING_BYTES.min(server.broker.limits.max_unescaped_text());
        let has_body = !body.is_fully_received();
        let (output, upload) = read_end(body, max_bytes).await;
        if !is_failure {
            upload.clone()?;
        }
        if has_body && let PingCredential::Key(key) = credential {
            // The key may have been replaced meanwhile. A revoked token closes the connection.
            owner = self.check_ping_key(channel, key).await?;
        }
        let has_key = matches!(credential, PingCredential::Key(_));
        let text = signal.text(&end_of_text(&request.to_utf8(output.into()), max_bytes));
        let message = ItemBuf::text(text, headers);
        let command = Command::new(Op::Publish);
        let published = self.execute(&command, |call| {
            let published =
                server.publish_ping(call.caller, channel, owner, has_key, &message, call.turn)?;
            call.spawn(|_| async { published.await.map(|_| text_reply("")) })
        });
        published.await??;

        upload?;
        Ok(response::ok(TEXT, "OK")
            .with_status(status)
            .with_header(header::CACHE_CONTROL, "no-store"))
    }

    /// Returns the owner of a channel's monitor. Fails with 404 unless `key` is its ping key.
    async fn check_ping_key(&self, channel: &str, key: &str) -> Result<Principal, HttpError> {
        let tenant = self.client.tenant().id;
        let owner = self.wait_for(self.shared.server.ping_key_owner(channel, key, tenant));
        owner.await?.ok_or_else(not_found)
    }

    async fn create_monitor(&mut self, channel: &str) -> Result<(), HttpError> {
        let arguments: Vec<_> = [("action", "add"), ("channel", channel)]
            .into_iter()
            .chain(DEFAULT_OPTIONS)
            .map(|(name, value)| (name, Some(Value::Text(value))))
            .collect();
        let command = build_command(Op::Monitor, &arguments);
        self.execute(&command, hubbub_app::run).await??;
        Ok(())
    }
}

/// Reads a body of any length, and returns about its last `max_bytes`. If the upload fails, returns
/// what has arrived together with the error.
async fn read_end(body: &mut RequestBody, max_bytes: usize) -> (Vec<u8>, Result<(), HttpError>) {
    let mut end = Vec::new();
    let upload = loop {
        match body.read(MAX_PING_BYTES).await {
            Ok(chunk) if !chunk.is_empty() => {
                // Keep enough to see that something is missing, even in UTF-16. Its byte order
                // mark stays in front, and its code units stay aligned.
                let surplus = end.len().saturating_sub(2 * max_bytes + 16) / 2 * 2;
                if surplus > 0 {
                    end.drain(2..2 + surplus);
                }
                end.extend_from_slice(&chunk);
            }
            result => break result.map(drop),
        }
    };
    (end, upload)
}

/// Decodes `bytes`, and keeps about the last `max_bytes`.
fn end_of_text(bytes: &[u8], max_bytes: usize) -> String {
    let mut text = lossy::decode(bytes);
    let is_long = text.len() > max_bytes;
    if is_long {
        text = terminal::render(&text).into_owned().into();
    }
    // The start of a long body may be missing, however short its rendering is.
    match text.ceil_char_boundary(text.len().saturating_sub(max_bytes)) {
        0 if !is_long => text.trim().to_owned(),
        start => format!("…{}", text[start..].trim_end()),
    }
}

/// Returns the response to a failed ping. An invalid token is reported like a wrong key.
pub(super) fn error_response(error: &HttpError) -> Response {
    if error.status() == 401 {
        return response::error(&not_found());
    }
    response::error(error)
}

fn not_found() -> HttpError {
    HttpError::new(
        40401,
        "no such monitor, or wrong key; this ping URL may have been replaced. `hubbub monitor add` \
         creates a monitor, or shows its current URL",
    )
}
