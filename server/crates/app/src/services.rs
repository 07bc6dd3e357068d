//! Commands for offering services, sending requests to them and responding.

use super::channels::sync_peers;
use super::context::{
    Call, Caller, Outcome, OwnedCall, Result, Server, payload, reply_done, text_reply,
};
use crate::context::lists::{self, BoundedRows, ListRequest, SCAN_CHUNK, truncate_rows};
use hubbub_auth::Visibility;
use hubbub_broker::{Client, TurnContext};
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_services::NewRequest;
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    DEFAULT_REQUEST_TIMEOUT, MAX_LIST_ROWS, MAX_REQUEST_TIMEOUT,
};
use hubbub_shared::protocol::reply::{Done, Reply, ServiceInfo, ServicesReply, TextReply};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The cost of one row of `services` in work units, which includes computing quantiles.
const SERVICE_COST: usize = 1 << 10;

/// Lists the services that a peer provides.
const SERVICES: Procedure<ListRequest<()>, ServicesReply> = Procedure::bulk("list-services");
/// Asks the peer that has forwarded the request with this ID whether its caller still waits.
const IS_WANTED: Procedure<u64, bool> = Procedure::new("request-is-wanted");

/// Starts the tasks that complete requests.
pub(crate) fn start(server: &Arc<Server>) {
    rt::spawn(expire_replies(server.clone()));
    rt::spawn(deliver_results(server.clone()));
}

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&SERVICES, |server, request| async move {
        Ok(list_local(&server, &request.visibility(&server)).await)
    });
    server.serve_procedure(&IS_WANTED, |server, id| async move {
        Ok(server.services.retain_if_wanted(id))
    });
}

pub(super) fn request(call: Call<'_>) -> Result<Outcome> {
    let command = call.command;
    let caller = &*call.caller;
    let service = command.required("service")?;
    let empty = if caller.uses_text_protocol() {
        Payload::Text("")
    } else {
        Payload::Json("null")
    };
    let payload = payload(command, "data").unwrap_or(empty);
    let max_ms = MAX_REQUEST_TIMEOUT.as_millis() as u64;
    let timeout = match command.number("timeout_ms")? {
        None => DEFAULT_REQUEST_TIMEOUT,
        Some(ms) if (1..=max_ms).contains(&ms) => Duration::from_millis(ms),
        Some(ms) => {
            let message = format!("timeout_ms must be from 1 to {max_ms}, not {ms}");
            return Err(ProtocolError::bad_argument(message));
        }
    };

    // `once` is the protocol's name for the idempotency key.
    let once = command.text("once")?;
    let target = validate_channel_name(&service).unwrap_or(&service);
    let key = call.server.scoped_idempotency_key(caller, target, once)?;
    let request = NewRequest {
        service: &service,
        payload,
        timeout,
        command_id: command.id,
        fairness_key: None,
        idempotency_key: key.as_deref(),
    };
    call.server.send_request(caller, &request, call.turn)?;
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
        let kind = SubjectKind::Service;
        caller.authorize(Permission::Write, kind, request.service, &self.access)?;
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
            .request(&self.broker, caller.client()?, request, turn)
    }
}

pub(super) async fn serve(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = call.command();
    let service = command.required("service")?;
    let description = command.text("description")?.unwrap_or_default();
    let server = &call.server;
    server
        .services
        .offer(&call.client, &service, description.trim(), None)?;
    call.pipelined(sync_peers(server, &call.client)).await?;
    let name = validate_channel_name(&service)?;
    Ok(text_reply(format!("serving {name}")))
}

pub(super) fn unserve(call: Call<'_>) -> Result<Outcome> {
    let service = call.command.required("service")?;
    let client = call.caller.client()?;
    call.server.services.withdraw(client, &service)?;
    let name = validate_channel_name(&service)?;
    reply_done(format!("no longer serving {name}"))
}

pub(super) fn respond(call: Call<'_>) -> Result<Outcome> {
    let Server {
        broker, services, ..
    } = &**call.server;
    let command = call.command;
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
    services.respond(
        call.caller.client()?,
        &request_id,
        response,
        broker,
        call.turn,
    )?;
    reply_done(format!("responded to {request_id}"))
}

/// Runs `working` for a request: fails with `timeout` unless its caller still waits.
pub(super) async fn working(call: Arc<OwnedCall>) -> Result<Reply> {
    let Server {
        services, cluster, ..
    } = &*call.server;
    let request_id = call.command().required("request_id")?.into_owned();
    let is_wanted = match services.locate_caller(&call.client, &request_id) {
        None => false,
        Some((None, id)) => services.retain_if_wanted(id),
        Some((Some(peer), id)) => {
            let targets = cluster.target_by_name(&peer).unwrap_or_default();
            // Without a response, assume that the caller waits.
            !call
                .ask(&IS_WANTED, &id, targets)
                .await?
                .results
                .contains(&false)
        }
    };
    if !is_wanted {
        return Err(ProtocolError::new(Code::Timeout, "the caller has given up"));
    }
    Ok(Reply::Done(Done::new(format!(
        "the caller of {request_id} is waiting"
    ))))
}

/// Runs `release` for a request.
pub(super) fn release(call: Call<'_>) -> Result<Outcome> {
    let Server {
        broker, services, ..
    } = &**call.server;
    let request_id = call.command.required("request_id")?;
    services.release(call.caller.client()?, &request_id, broker, call.turn)?;
    reply_done(format!("released {request_id}"))
}

pub(super) async fn services(call: Arc<OwnedCall>) -> Result<Reply> {
    let visibility = call.visibility();
    let mut list = call
        .until_closed(list_local(&call.server, &visibility))
        .await?;
    let remote = lists::gather(&call, &SERVICES, (), call.server.cluster.all_targets()).await?;
    for other in remote.results {
        merge(&mut list, other);
    }

    let rows = &mut list.services;
    rows.retain(|service| visibility.includes(SubjectKind::Service, &service.name));
    let max_bytes = call.client.outbox.reply_capacity();
    list.truncated |= truncate_rows(rows, MAX_LIST_ROWS, max_bytes, service_bytes);
    list.missing = remote.missing;
    Ok(Reply::Services(list))
}

/// Lists the services that this server provides, in alphabetical order.
async fn list_local(server: &Server, visibility: &Visibility) -> ServicesReply {
    let mut turn = server.writer.command_turn();
    let mut services = BoundedRows::new(MAX_LIST_ROWS);
    let mut last = Arc::from("");
    while !services.truncated {
        turn.yield_if_needed().await;
        let chunk = server.services.list_after(&last, SCAN_CHUNK);
        let Some((name, _)) = chunk.last() else {
            break;
        };
        last = name.clone();
        for service in chunk.into_iter().filter_map(|(_, service)| service) {
            turn.consume_budget(SERVICE_COST);
            if visibility.includes(SubjectKind::Service, &service.name) {
                let bytes = service_bytes(&service);
                services.push(service, bytes, &server.broker.limits, &mut turn);
            }
        }
    }
    ServicesReply {
        services: services.rows,
        truncated: services.truncated,
        missing: Vec::new(),
    }
}

/// Adds the services of another server. Sums their counters, and takes the greater latencies.
fn merge(list: &mut ServicesReply, other: ServicesReply) {
    list.truncated |= other.truncated;
    let rows = list.services.drain(..);
    let mut by_name: BTreeMap<_, _> = rows.map(|row| (row.name.clone(), row)).collect();
    for service in other.services {
        let Some(merged) = by_name.get_mut(&service.name) else {
            by_name.insert(service.name.clone(), service);
            continue;
        };
        merged.providers += service.providers;
        merged.requests += service.requests;
        merged.errors += service.errors;
        merged.p50_us = merged.p50_us.max(service.p50_us);
        merged.p99_us = merged.p99_us.max(service.p99_us);
        if merged.description.is_empty() {
            merged.description = service.description;
        }
    }
    list.services = by_name.into_values().collect();
}

/// Returns the approximate encoded size of a service's row.
fn service_bytes(service: &ServiceInfo) -> usize {
    150 + service.name.len() + 2 * service.description.len()
}

pub(super) fn reverse(call: Call<'_>) -> Result<Outcome> {
    let text = hubbub_services::builtin::text::reversed(&call.command.required("text")?);
    Ok(Outcome::Reply(Reply::Text(TextReply { text })))
}

/// Delivers the results of the worker pool to the requesting clients.
async fn deliver_results(server: Arc<Server>) {
    while let Some(outcome) = server.services.pool.next_outcome().await {
        let mut turn = server.writer.turn();
        server
            .services
            .on_pool_outcome(&outcome, &server.broker, &mut turn);
        turn.finish().await;
    }
}

/// Times out pending requests at their deadlines.
async fn expire_replies(server: Arc<Server>) {
    let services = &server.services;
    loop {
        let deadline_changed = services.deadline_changed.listen();
        match services.next_deadline() {
            None => deadline_changed.await,
            Some(deadline) => {
                if rt::timeout_at(deadline, deadline_changed).await.is_none() {
                    let mut turn = server.writer.turn();
                    services.expire(&server.broker, &mut turn);
                    turn.finish().await;
                    rt::acquire_time_slice().await;
                }
            }
        }
    }
}
