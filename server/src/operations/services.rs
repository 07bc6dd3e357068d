//! Commands about services: request, offer, respond.

use super::context::{done, gather, payload, when_known, Call, Caller, Outcome, Result, Server};
use crate::access::Access;
use crate::cluster::lists;
use crate::cluster::questions::Question;
use crate::services::{Authorizer, NewRequest};
use hubbub_hub::{Batch, Client};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::encoding::Payload;
use hubbub_shared::limits::{DEFAULT_REQUEST_TIMEOUT, MAX_REQUEST_TIMEOUT};
use hubbub_shared::names::channel_str;
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::{Done, Reply, TextReply};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn request(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, batch } = call;
    let service = command.required("service")?;
    let nothing = if caller.speaks_text() { Payload::Text("") } else { Payload::Json("null") };
    let payload = payload(command, "data").unwrap_or(nothing);
    let within = match command.number("timeout_ms")? {
        None => DEFAULT_REQUEST_TIMEOUT,
        Some(ms) => Some(Duration::from_millis(ms))
            .filter(|within| *within <= MAX_REQUEST_TIMEOUT && !within.is_zero())
            .ok_or_else(|| {
                let most = MAX_REQUEST_TIMEOUT.as_millis();
                Refusal::bad_argument(format!("timeout_ms must be from 1 to {most}, not {ms}"))
            })?,
    };
    let once = server.scoped_key(caller, channel_str(&service).unwrap_or(&service), command.text("once")?)?;
    let once = once.as_deref();
    let request = NewRequest { service: &service, payload, within, re: command.id, turn: None, once };
    server.send_request(caller, &request, batch)?;
    Ok(Outcome::Later)
}

impl Server {
    /// Sends a request to a service, for a protocol without commands. The reply goes to the client.
    pub fn request(&self, client: &Arc<Client>, request: &NewRequest<'_>, batch: &mut Batch) -> Result<()> {
        let caller = Caller::new(client.clone());
        caller.may(Right::Write, Kind::Service, request.service, &self.access)?;
        self.send_request(&caller, request, batch)
    }

    /// Sends a request of a caller who may use the service.
    fn send_request(&self, caller: &Caller, request: &NewRequest<'_>, batch: &mut Batch) -> Result<()> {
        self.require_admitted(caller.client.as_ref())?;
        caller.spend(1, || request.payload.len(), batch.now)?;
        self.services.request(&self.hub, caller.client()?, request, batch)
    }
}

/// Returns the check for pending requests, whose caller or provider may have lost a right, or its login, since they were made.
pub(super) fn authorizer(access: Arc<Access>) -> Authorizer {
    Box::new(move |client, right, service, now_ms| {
        if access.is_plain() {
            return Ok(());
        }
        let login = client.login();
        access.may_connect(client.ip(), now_ms)?;
        if let Some(login) = &login {
            access.check_not_revoked(&login.principal, now_ms)?;
        }
        access.may(login.as_deref(), Some(client), right, Kind::Service, service)
    })
}

pub(super) fn serve(call: Call<'_>) -> Result<Outcome> {
    let service = call.command.required("service")?;
    let about = call.command.text("about")?.unwrap_or_default();
    call.server.services.offer(call.caller.client()?, &service, about.trim(), None)?;
    let said = format!("serving {}", channel_str(&service)?);
    when_known(call.asker(), Reply::Done(Done { said }))
}

pub(super) fn unserve(call: Call<'_>) -> Result<Outcome> {
    let service = call.command.required("service")?;
    call.server.services.withdraw(call.caller.client()?, &service)?;
    done(format!("no longer serving {}", channel_str(&service)?))
}

pub(super) fn respond(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, batch } = call;
    let request_id = command.required("request_id")?;
    let error = command.text("error")?;
    let answer = match (&error, payload(command, "data")) {
        (Some(text), None) => Err(&**text),
        (None, Some(payload)) => Ok(payload),
        (None, None) if command.id.is_none() => Ok(Payload::Text("")),
        (None, None) => return Err(command.missing("data or error")),
        (Some(_), Some(_)) => return Err(Refusal::bad_argument("respond takes data or error, not both")),
    };
    server.services.respond(caller.client()?, &request_id, answer, &server.hub, batch)?;
    done(format!("responded to {request_id}"))
}

pub(super) fn services(call: Call<'_>) -> Result<Outcome> {
    gather(call, Question::Services, lists::services, true, None)
}

pub(super) fn reverse(call: Call<'_>) -> Result<Outcome> {
    let text = hubbub_builtin::text::reversed(&call.command.required("text")?);
    Ok(Outcome::Reply(Reply::Text(TextReply { text })))
}
