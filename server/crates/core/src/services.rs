//! Commands for offering services, sending requests to them and responding.

use super::context::{
    Call, Caller, Outcome, Result, Server, gather_list, payload, reply_after_sync, reply_done,
};
use hubbub_auth::AccessControl;
use hubbub_cluster::rpc::{PeerRequest, lists};
use hubbub_hub::{Client, TurnContext};
use hubbub_services::{Authorizer, NewRequest};
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{DEFAULT_REQUEST_TIMEOUT, MAX_REQUEST_TIMEOUT};
use hubbub_shared::protocol::reply::{Done, Reply, TextReply};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn request(call: Call<'_>) -> Result<Outcome> {
    let Call {
        server,
        caller,
        command,
        turn,
    } = call;
    let service = command.required("service")?;
    let empty = if caller.uses_text_protocol() {
        Payload::Text("")
    } else {
        Payload::Json("null")
    };
    let payload = payload(command, "data").unwrap_or(empty);
    let timeout = match command.number("timeout_ms")? {
        None => DEFAULT_REQUEST_TIMEOUT,
        Some(ms) => Some(Duration::from_millis(ms))
            .filter(|timeout| *timeout <= MAX_REQUEST_TIMEOUT && !timeout.is_zero())
            .ok_or_else(|| {
                let max_ms = MAX_REQUEST_TIMEOUT.as_millis();
                ProtocolError::bad_argument(format!(
                    "timeout_ms must be from 1 to {max_ms}, not {ms}"
                ))
            })?,
    };

    // `once` is the protocol's name for the idempotency key.
    let idempotency_key = server.scoped_idempotency_key(
        caller,
        validate_channel_name(&service).unwrap_or(&service),
        command.text("once")?,
    )?;
    let idempotency_key = idempotency_key.as_deref();
    let request = NewRequest {
        service: &service,
        payload,
        timeout,
        command_id: command.id,
        fairness_key: None,
        idempotency_key,
    };
    server.send_request(caller, &request, turn)?;
    Ok(Outcome::Deferred)
}

impl Server {
    /// Authorizes and sends a service request, for protocols that do not use commands. The response
    /// is sent to `client`.
    pub fn request(
        &self,
        client: &Arc<Client>,
        request: &NewRequest<'_>,
        turn: &mut TurnContext,
    ) -> Result<()> {
        let caller = Caller::new(client.clone());
        caller.authorize(
            Permission::Write,
            SubjectKind::Service,
            request.service,
            &self.access,
        )?;
        self.send_request(&caller, request, turn)
    }

    /// Sends a request that has already been authorized.
    fn send_request(
        &self,
        caller: &Caller,
        request: &NewRequest<'_>,
        turn: &mut TurnContext,
    ) -> Result<()> {
        self.require_admitted(caller.client.as_ref())?;
        caller.charge_rate_limit(1, || request.payload.len(), turn.now)?;
        self.services
            .request(&self.hub, caller.client()?, request, turn)
    }
}

/// Returns a callback that re-authorizes pending requests. The caller or the provider may have lost
/// a permission or its login since the request was sent.
pub(super) fn authorizer(access: Arc<AccessControl>) -> Authorizer {
    Box::new(move |client, permission, service, now_ms| {
        if access.is_open() {
            return Ok(());
        }
        let login = client.login();
        access.check_address(client.ip(), now_ms)?;
        if let Some(login) = &login {
            access.check_not_revoked(&login.principal, now_ms)?;
        }
        access.authorize(
            login.as_deref(),
            Some(client),
            permission,
            SubjectKind::Service,
            service,
        )
    })
}

pub(super) fn serve(call: Call<'_>) -> Result<Outcome> {
    let service = call.command.required("service")?;
    let description = call.command.text("description")?.unwrap_or_default();
    call.server
        .services
        .offer(call.caller.client()?, &service, description.trim(), None)?;
    let text = format!("serving {}", validate_channel_name(&service)?);
    reply_after_sync(call.into_context(), Reply::Done(Done::new(text)))
}

pub(super) fn unserve(call: Call<'_>) -> Result<Outcome> {
    let service = call.command.required("service")?;
    call.server
        .services
        .withdraw(call.caller.client()?, &service)?;
    reply_done(format!(
        "no longer serving {}",
        validate_channel_name(&service)?
    ))
}

pub(super) fn respond(call: Call<'_>) -> Result<Outcome> {
    let Call {
        server,
        caller,
        command,
        turn,
    } = call;
    let request_id = command.required("request_id")?;
    let error = command.text("error")?;
    let response = match (&error, payload(command, "data")) {
        (Some(text), None) => Err(&**text),
        (None, Some(payload)) => Ok(payload),
        (None, None) if command.id.is_none() => Ok(Payload::Text("")),
        (None, None) => return Err(command.missing_argument("data or error")),
        (Some(_), Some(_)) => {
            return Err(ProtocolError::bad_argument(
                "respond takes data or error, not both",
            ));
        }
    };
    server
        .services
        .respond(caller.client()?, &request_id, response, &server.hub, turn)?;
    reply_done(format!("responded to {request_id}"))
}

pub(super) fn services(call: Call<'_>) -> Result<Outcome> {
    gather_list(call, PeerRequest::Services, lists::services, true)
}

pub(super) fn reverse(call: Call<'_>) -> Result<Outcome> {
    let text = hubbub_builtin::text::reversed(&call.command.required("text")?);
    Ok(Outcome::Reply(Reply::Text(TextReply { text })))
}
