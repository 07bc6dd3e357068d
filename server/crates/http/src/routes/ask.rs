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
use hubbub_shared::Op;
use hubbub_shared::encoding::lossy;
use hubbub_shared::message::Headers;
use hubbub_shared::protocol::delivery::AlertReply;
use hyper::StatusCode;
use serde_json::{Value, json};

/// The parameters that become the question's headers.
const HEADERS: [&str; 4] = ["title", "priority", "tags", "click"];

impl HttpSession {
    /// Asks `recipient`, which is a channel or `@NAME`, the question in `body`.
    pub(super) async fn ask(
        &mut self,
        recipient: &str,
        request: &HttpRequest<'_>,
        body: &[u8],
    ) -> Result<Response, HttpError> {
        let arguments = parse_arguments(recipient, request, body)?;
        let mut reply = self.run_for_alert(Op::Ask, arguments).await?;
        while reply.alert.resolved_at.is_none() {
            let arguments = json!({ "channel": reply.alert.channel, "key": reply.alert.key });
            reply = self.run_for_alert(Op::Await, arguments).await?;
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
        Ok(response.with_status(status))
    }

    async fn run_for_alert(
        &mut self,
        op: Op,
        mut arguments: Value,
    ) -> Result<AlertReply, HttpError> {
        arguments["op"] = op.spec().name.into();
        let arguments = Arguments::Json(arguments.to_string());
        let command = arguments.to_command(op.spec())?;
        let HttpReply::Json(json) = self.execute(&command, hubbub_app::run).await?? else {
            unreachable!("only a publish has another kind of reply");
        };
        Ok(serde_json::from_slice(&json).expect("the command replies with an alert"))
    }
}

/// Returns the arguments of the command `ask`.
fn parse_arguments(
    recipient: &str,
    request: &HttpRequest<'_>,
    body: &[u8],
) -> Result<Value, HttpError> {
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
    Ok(json!({
        "channel": recipient,
        "text": lossy::decode(body),
        "once": once.unwrap_or_else(|| uuid::Uuid::now_v7().to_string()),
        "choices": choices,
        "wait": wait,
        "headers": headers,
    }))
}
