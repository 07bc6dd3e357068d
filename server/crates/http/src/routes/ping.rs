//! The ping URLs of heartbeat monitors, which follow the ping API of Healthchecks.

use super::build_command;
use crate::body::RequestBody;
use crate::endpoint::PingCredential;
use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, Response, ResponseExt, TEXT};
use crate::session::HttpSession;
use hubbub_core::{Call, RequestContext};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::{Headers, ItemBuf, alert};
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Value;
use hubbub_shared::{Op, clock};
use hyper::{StatusCode, header};

/// How much of a ping's body is published, in bytes. The rest is discarded.
const MAX_BODY_BYTES: usize = 10 << 10;
/// The interval and grace period of a monitor that a ping creates. They are those of Healthchecks.
const DEFAULT_SCHEDULE: [(&str, &str); 2] = [("every", "1d"), ("grace", "1h")];

/// What a ping reports.
#[derive(Debug, Clone, Copy)]
enum Signal {
    Success,
    Start,
    Fail,
    Log,
    /// A non-zero exit status.
    Exit(u8),
}

impl Signal {
    /// Parses the path segment after the channel.
    fn parse(segment: Option<&str>) -> Result<Signal, HttpError> {
        match segment {
            None => Ok(Signal::Success),
            Some("start") => Ok(Signal::Start),
            Some("fail") => Ok(Signal::Fail),
            Some("log") => Ok(Signal::Log),
            Some(status) => match status.parse() {
                Ok(0) => Ok(Signal::Success),
                Ok(status) => Ok(Signal::Exit(status)),
                Err(_) => Err(HttpError::new(
                    40000,
                    "a ping URL ends with the channel, /start, /fail, /log or an exit status from \
                     /0 to /255",
                )),
            },
        }
    }

    /// Returns the value of the [`alert::HEARTBEAT`] header.
    fn header(self) -> &'static str {
        match self {
            Signal::Success => "success",
            Signal::Start => "start",
            Signal::Fail | Signal::Exit(_) => "fail",
            Signal::Log => "log",
        }
    }

    /// Returns the message text for a ping whose body is `output`.
    fn text(self, output: &str) -> String {
        match (self, output) {
            (Signal::Exit(status), "") => format!("exit status {status}"),
            (Signal::Exit(status), _) => format!("exit status {status}\n{output}"),
            (Signal::Success, "") => "succeeded".to_owned(),
            (Signal::Start, "") => "started".to_owned(),
            (Signal::Fail, "") => "failed".to_owned(),
            (Signal::Log, "") => "no output".to_owned(),
            _ => output.to_owned(),
        }
    }
}

impl HttpSession {
    /// Publishes a ping to a monitor's channel, and responds once it is committed.
    pub(super) async fn ping(
        &mut self,
        credential: PingCredential<'_>,
        channel: &str,
        signal: Option<&str>,
        request: &HttpRequest<'_>,
        body: &mut RequestBody,
    ) -> Result<Response, HttpError> {
        let server = self.shared.server.clone();
        let channel = validate_channel_name(channel)?;
        let signal = Signal::parse(signal)?;
        let mut headers = Headers::default();
        headers.append(alert::HEARTBEAT, signal.header());
        headers.append("priority", "1");
        self.caller.add_hops(&mut headers);

        let tenant = self.client.tenant().id;
        let mut status = StatusCode::OK;
        let owner = match credential {
            PingCredential::Key(key) => {
                let owner = self.wait_for(server.monitor_owner(channel, key, tenant));
                let owner = owner.await?.ok_or_else(not_found)?;
                server.admit_public(&self.client, clock::now())?;
                Some(owner)
            }
            PingCredential::Token(_) => {
                self.authorize_ping(channel)?;
                let should_create = request.is_enabled(&["create"]);
                let creator = if should_create {
                    self.client.login()
                } else {
                    None
                };
                let exists = server.has_monitor(channel, creator.as_deref(), tenant);
                if !self.wait_for(exists).await? {
                    if !should_create {
                        return Err(not_found());
                    }
                    self.create_monitor(channel).await?;
                    status = StatusCode::CREATED;
                }
                None
            }
        };

        // Escaping can expand a byte to six, and the message must fit a small `--max-frame` too.
        let max_bytes = MAX_BODY_BYTES.min(server.hub.limits.max_message() / 8);
        let output = body.peek(max_bytes + char::MAX.len_utf8()).await?;
        let output = String::from_utf8_lossy(&output);
        let text = signal.text(output[..output.floor_char_boundary(max_bytes)].trim());
        let message = ItemBuf {
            payload: Payload::Text(&text).into(),
            headers,
            reply: None,
        };
        let published = self.execute(None, |server, caller, turn| {
            let ctx = RequestContext {
                server,
                caller,
                id: None,
                turn,
            };
            hubbub_core::publish_ping(ctx, channel, owner, &message)
        });
        response::into_result(published.await?).await?;

        // Closing the connection during an upload would make the sender report a failure.
        body.discard_rest().await;
        Ok(response::ok(TEXT, "OK")
            .with_status(status)
            .with_header(header::CACHE_CONTROL, "no-store"))
    }

    /// Checks that the caller may write to `channel`. An anonymous caller has sent an invalid
    /// token, which gets the same error as a wrong key.
    fn authorize_ping(&self, channel: &str) -> Result<(), HttpError> {
        let caller = &self.caller;
        let access = &self.shared.server.access;
        match caller.authorize(Permission::Write, SubjectKind::Channel, channel, access) {
            Err(_) if !self.is_authenticated() => Err(not_found()),
            result => Ok(result?),
        }
    }

    async fn create_monitor(&mut self, channel: &str) -> Result<(), HttpError> {
        let arguments: Vec<_> = [("action", "add"), ("channel", channel)]
            .into_iter()
            .chain(DEFAULT_SCHEDULE)
            .map(|(name, value)| (name, Some(Value::Text(value))))
            .collect();
        let command = &build_command(Op::Heartbeat, None, &arguments);
        let created = self.execute(None, |server, caller, turn| {
            hubbub_core::run(Call {
                server,
                caller,
                command,
                turn,
            })
        });
        response::into_result(created.await?).await.map(drop)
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
        "no such monitor, or wrong key; create a monitor with `hubbub heartbeat add`",
    )
}
