//! `POST /v1/ask/CHANNEL`, which asks a question and responds once it has ended.
//!
//! Only an answer other than `no` has a status of success, so that `curl --fail` can guard a
//! command. The other ends have statuses that curl does not retry.

use crate::error::HttpError;
use crate::request::HttpRequest;
use crate::response::{self, JSON, Response, ResponseExt, TEXT};
use crate::routes::commands::Arguments;
use crate::session::HttpSession;
use hubbub_broker::HttpReply;
use hubbub_net::rt;
use hubbub_shared::encoding::lossy;
use hubbub_shared::message::Headers;
use hubbub_shared::protocol::delivery::AlertReply;
use hubbub_shared::{Code, Op, ProtocolError, clock};
use hyper::{StatusCode, header};
use serde_json::json;
use std::time::Duration;

/// The parameters that become the question's headers.
const HEADERS: [&str; 4] = ["title", "priority", "tags", "click"];

/// The pause before the next attempt while the database is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl HttpSession {
    /// Asks `recipient`, which is a channel or `@NAME`, the question in `body`.
    pub(super) async fn ask(
        &mut self,
        recipient: &str,
        request: &HttpRequest<'_>,
        body: &[u8],
    ) -> Result<Response, HttpError> {
        let arguments = parse_question(recipient, request, body)?;
        let mut reply = self.run_for_alert(Op::Ask, arguments).await??;
        let expires_at = reply
            .alert
            .question
            .as_ref()
            .map(|question| question.expires_at);
        let deadline = clock::now() + expires_at.map_or_default(|at| at.since(clock::timestamp()));
        while reply.alert.resolved_at.is_none() {
            let (channel, key) = (&reply.alert.channel, &reply.alert.key);
            let has_gone = self.socket.has_hung_up();
            if has_gone && request.header("idempotency-key").is_some() {
                // A retry may be waiting in our place. If none is, the question's lease runs out.
                return Ok(response::ok(TEXT, "").with_status(StatusCode::REQUEST_TIMEOUT));
            }
            let arguments =
                json!({ "op": "await", "channel": channel, "key": key, "withdraw": has_gone });
            match self.run_for_alert(Op::Await, arguments.to_string()).await? {
                Ok(latest) => reply = latest,
                // The question outlasts an outage of the database, so its asker must too.
                Err(error) if is_transient(&error) && clock::now() < deadline => {
                    self.wait_for(rt::sleep(RETRY_INTERVAL)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }

        let question = reply.alert.question.as_ref();
        let answer = question.and_then(|question| question.answer.as_ref());
        let status = match answer {
            None => StatusCode::GONE,
            Some(_) if question.is_some_and(|question| question.is_declined()) => {
                StatusCode::CONFLICT
            }
            Some(_) => StatusCode::OK,
        };
        let response = if request.header("accept") == Some(JSON) {
            response::json(&reply.alert.outcome())
        } else {
            let text = answer.unwrap_or(&reply.feedback.summary);
            response::ok(TEXT, format!("{text}\n"))
        };
        Ok(response
            .with_status(status)
            .with_header(header::CONNECTION, "close"))
    }

    /// Runs a command, which is given as JSON. The inner error is the command's own.
    async fn run_for_alert(
        &mut self,
        op: Op,
        command: String,
    ) -> Result<Result<AlertReply, ProtocolError>, HttpError> {
        let arguments = Arguments::Json(command);
        let command = arguments.to_command(op.spec())?;
        let result = self.execute(&command, hubbub_app::run).await?;
        Ok(result.map(|reply| match reply {
            HttpReply::Json(json) => serde_json::from_slice(&json).expect("the reply is an alert"),
            _ => unreachable!("only a publish has another kind of reply"),
        }))
    }
}

fn is_transient(error: &ProtocolError) -> bool {
    matches!(error.code, Code::Storage | Code::RateLimited)
}

/// Returns the command `ask` as JSON.
fn parse_question(
    recipient: &str,
    request: &HttpRequest<'_>,
    body: &[u8],
) -> Result<String, HttpError> {
    let mut choices = Vec::new();
    let mut wait = None;
    for (name, value) in request.query_pairs() {
        match &*name {
            "choice" => choices.extend(value.split(',').map(str::to_owned)),
            "wait" => wait = Some(value),
            name if name == "auth" || HEADERS.contains(&name) => {}
            name => {
                return Err(HttpError::bad_request(format!(
                    "unknown parameter {name:?}; expected one of: choice, wait, {}",
                    HEADERS.join(", ")
                )));
            }
        }
    }
    let mut headers = Headers::default();
    for name in HEADERS {
        let value = match name {
            "priority" => request.priority(),
            _ => request.parameter(&[&format!("x-{name}"), name]),
        };
        if let Some(value) = value {
            headers.set(name, &value);
        }
    }
    let once = request.header("idempotency-key").map(str::to_owned);
    let command = json!({
        "op": "ask",
        "channel": recipient,
        "text": lossy::decode(body),
        "once": once.unwrap_or_else(|| uuid::Uuid::now_v7().to_string()),
        "choices": choices,
        "wait": wait,
        "headers": headers,
    });
    Ok(command.to_string())
}
