//! The `route`, `routes` and `pushkey` commands.

use super::{arguments, lists, route_test};
use crate::context::{Caller, OwnedCall, Result, Server, SqlResult, text_reply};
use hubbub_auth::AccessControl;
use hubbub_engine::Hint;
use hubbub_hub::{Login, Principal, is_server_local};
use hubbub_notify::{Network, new_signing_secret};
use hubbub_paging::delivery::hours::{Hours, time_zone};
use hubbub_paging::delivery::{
    DeliveryTable, Destination, RouteSource, RouteTarget, SigningKeys, Wakeups, watchdog,
};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::names::direct::is_personal_channel;
use hubbub_shared::names::{HUB_ALERTS, Pattern, fold_case, is_inbox, overlap};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::{
    PushKeyReply, RouteConditions, RouteInfo, RouteReply, RouteState, RoutesReply,
};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_ROUTES, MAX_ROUTES_PER_ACCOUNT, MAX_ROUTES_PER_PERSON, MAX_TIMED_ROUTES_PER_ACCOUNT,
    MIN_ALERT_REPEAT,
};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::Sql;
use hubbub_store::repository::destinations::{self, Definition, DestinationId, StoredDestination};
use hubbub_store::repository::{alerts, lock_hub};
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn route(call: Arc<OwnedCall>) -> Result<Reply> {
    require_manager(&call.server, &call.caller)?;
    match call
        .command()
        .choice("action", &["add", "delete", "test", "retry"])?
    {
        Some("add") => add(call).await,
        Some("delete") => delete(call).await,
        Some("test") => {
            let route = find(&call)?.swap_remove(0);
            route_test::run(call, route).await
        }
        _ => retry(call).await,
    }
}

/// Lists the routes that the caller owns or that name the caller, or all routes for an admin.
pub(crate) async fn routes(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    require_manager(server, caller)?;
    let filter = call.command().text("match")?;
    let filter = filter.as_deref().map(RouteSource::parse).transpose()?;

    let max_bytes = lists::max_bytes(caller)?;
    let read = call.query(move |sql, call| {
        let cache = &call.server.delivery;
        let table = cache.current_table(sql)?;
        let ids: Vec<_> = table
            .destinations()
            .filter(|route| can_manage(&cache.access, call.login(), route))
            .filter(|route| filter.as_ref().is_none_or(|filter| matches(route, filter)))
            .map(|route| route.id)
            .take(lists::READ_ROWS)
            .collect();
        let mut routes = describe(sql, &table, &cache.access, &ids)?;
        let truncated = lists::truncate(&mut routes, max_bytes);
        Ok(RoutesReply { routes, truncated })
    });
    read.await.map(Reply::Routes)
}

/// Returns the hub's VAPID public key, and generates it on first use.
pub(crate) async fn push_key(call: Arc<OwnedCall>) -> Result<Reply> {
    let cache = &call.server.delivery;
    if cache.table().vapid_key.is_none() {
        let keys = rt::unblock(SigningKeys::generate).await;
        let store = call.transact(move |sql, _| {
            lock_hub(sql)?;
            keys.store(sql)
        });
        store.await?;
        cache.refresh().await?;
    }
    let key = cache.table().vapid_key.as_ref().map(|key| key.public_key());
    let key =
        key.ok_or_else(|| ProtocolError::new(Code::Internal, "the stored push key is corrupt"))?;
    Ok(Reply::PushKey(PushKeyReply { key }))
}

/// Checks that the caller may own routes. A route has all permissions of its owner's account, so a
/// restricted token must not create one.
fn require_manager(server: &Server, caller: &Caller) -> Result<()> {
    let login = caller.login.as_deref();
    if *caller.principal() == Principal::Anonymous {
        if !server.access.has_accounts() {
            return server.access.require_admin(login, "managing routes");
        }
        let message = "routes belong to accounts; log in first";
        return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
    }
    if server.access.is_restricted(login) {
        let message = "a restricted token cannot manage routes; log in with a password";
        return Err(ProtocolError::denied(DenialReason::AccessDenied, message));
    }
    Ok(())
}

fn can_manage(access: &AccessControl, login: Option<&Login>, route: &Destination) -> bool {
    let is_involved = |Login { principal, .. }: &Login| {
        route.is_for(principal) || route.owner.principal.namespace() == principal.namespace()
    };
    access.is_admin(login) || login.is_some_and(is_involved)
}

/// Returns `true` if a route's source overlaps `filter`, or the route names the same person.
fn matches(route: &Destination, filter: &RouteSource) -> bool {
    match (filter, &route.source) {
        (RouteSource::Person(name), _) => route.person() == Some(name),
        (RouteSource::Channels(filter), RouteSource::Channels(source)) => {
            overlap(filter.as_str(), source.as_str()).is_some()
        }
        (RouteSource::Channels(_), RouteSource::Person(_)) => false,
    }
}

/// Returns the routes that a command names, by id or by source and target. There is at least one.
fn find(call: &OwnedCall) -> Result<Vec<Arc<Destination>>> {
    let command = &call.command();
    let table = call.server.delivery.table();
    let source = command.text("source")?;
    let target = command.text("target")?;
    let id = command.number("route_id")?.map(|id| id as DestinationId);

    let mut found: Vec<_> = match (
        id.or_else(|| source.as_deref()?.parse().ok()),
        &source,
        &target,
    ) {
        (_, Some(source), Some(target)) => {
            let source = RouteSource::parse(source)?.to_string();
            let fingerprint = RouteTarget::parse(target)?.fingerprint();
            let is_named = |route: &&Arc<Destination>| {
                route.definition.source == source && route.definition.fingerprint == fingerprint
            };
            table.destinations().filter(is_named).cloned().collect()
        }
        (Some(id), ..) => table.get(id).cloned().into_iter().collect(),
        _ => {
            return Err(ProtocolError::bad_argument(
                "expected a route's id, such as 12, or its source and target",
            ));
        }
    };

    found.retain(|route| can_manage(&call.server.access, call.login(), route));
    if found.is_empty() {
        return Err(ProtocolError::bad_argument(
            "no such route; the routes command lists yours",
        ));
    }
    Ok(found)
}

fn describe(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    access: &AccessControl,
    ids: &[DestinationId],
) -> SqlResult<Vec<RouteInfo>> {
    let mut rows = Vec::new();
    for stored in destinations::load(sql, ids)? {
        let Some(route) = table.get(stored.id) else {
            continue;
        };
        let mut status = stored.status;
        // A route without permission or a target makes no attempts, so it has no stored error.
        let now_ms = clock::unix_ms();
        if !stored.definition.is_ended
            && let Err(reason) = table.check_route(route, access, now_ms)
        {
            (status.is_failing, status.error, status.error_ms) = (true, Some(reason), Some(now_ms));
        }

        rows.push(RouteInfo {
            id: route.id as u64,
            source: route.source.to_string(),
            kind: route.endpoint.kind().to_owned(),
            target: route.endpoint.masked(),
            owner: lists::owner_name(&stored.definition.owner),
            conditions: route.conditions.clone(),
            waiting: destinations::count_jobs(sql, route.id)?,
            last_success_at: status.success_ms.map(lists::time),
            last_error: status.error,
            last_error_at: status.error_ms.map(lists::time),
            state: if stored.definition.is_ended {
                RouteState::Ended
            } else if status.is_failing {
                RouteState::Failing
            } else {
                RouteState::Ok
            },
            created_at: lists::time(stored.created_ms),
        });
    }
    Ok(rows)
}

/// An authorized `route add`.
struct NewRoute {
    source: RouteSource,
    endpoint: RouteTarget,
    /// The target as it was entered.
    target: String,
    conditions: RouteConditions,
    /// The case-folded name and the serial number of the account that the route names.
    person: Option<(Box<str>, u64)>,
}

async fn add(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let source = RouteSource::parse(&command.required("source")?)?;
    let target = command.required("target")?.into_owned();
    let endpoint = RouteTarget::parse(&target)?;
    let route = NewRoute {
        person: authorize_add(server, caller, &source, &endpoint)?,
        conditions: parse_conditions(command)?,
        source,
        endpoint,
        target,
    };

    let mut reply = route.commit(&call).await?;
    let source = &reply.route.source;
    if let Some(owner) = server.outranked_private_owner(caller, source) {
        let note = format!("the private channel {source} belongs to {owner}");
        reply.warning = Some(match reply.warning {
            Some(warning) => format!("{note}; {warning}"),
            None => note,
        });
    }
    Ok(Reply::Route(Box::new(reply)))
}

/// Checks that the caller may add a route, and that the route can work. Returns the account that it
/// names.
fn authorize_add(
    server: &Server,
    caller: &Caller,
    source: &RouteSource,
    endpoint: &RouteTarget,
) -> Result<Option<(Box<str>, u64)>> {
    let access = &server.access;
    let login = caller.login.as_deref();
    let is_caller = |name: &str| {
        let account = caller.principal().account();
        account.is_some_and(|account| account.name.eq_ignore_ascii_case(name))
    };

    if let RouteSource::Channels(pattern) = source {
        if is_personal_channel(pattern.as_str()) {
            let message = "direct conversations cannot have routes; use the source person:NAME";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        if is_server_local(pattern.as_str()) || is_inbox(pattern.as_str()) {
            let message =
                format!("{pattern} cannot have routes, because its messages are not stored");
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        // Each channel is authorized again when one of its messages is sent.
        if !(pattern.has_wildcards() && access.may_read_some_channels(login, pattern.as_str())) {
            caller.authorize(
                Permission::Read,
                SubjectKind::Channel,
                pattern.as_str(),
                access,
            )?;
        }
    }

    let person = match (source, endpoint) {
        (RouteSource::Person(_), RouteTarget::Person(_)) => {
            return Err(ProtocolError::bad_argument(
                "a route from a person must lead out of the hub, such as to mailto:ann@example.org",
            ));
        }
        (RouteSource::Channels(_), RouteTarget::Person(name)) => {
            if !is_caller(name) {
                caller.authorize(Permission::Write, SubjectKind::Person, name, access)?;
            }
            Some(name)
        }
        (RouteSource::Channels(_), RouteTarget::External(target)) if target.is_device() => {
            return Err(ProtocolError::bad_argument(
                "a device belongs to a person; use person:NAME as the source",
            ));
        }
        (RouteSource::Person(name), RouteTarget::External(target))
            if target.is_device() && is_caller(name) =>
        {
            Some(name)
        }
        (RouteSource::Person(name), RouteTarget::External(_)) => {
            access.require_admin(
                login,
                "a route from a person, other than to your own device,",
            )?;
            Some(name)
        }
        (RouteSource::Channels(_), RouteTarget::External(_)) => {
            access.require_admin(login, "a route out of the hub")?;
            None
        }
    };

    if let Some(target) = endpoint.target() {
        let network = if access.is_admin(login) {
            Network::Any
        } else {
            Network::Public
        };
        let checked = server.delivery.sender.check(target, network);
        checked.map_err(|error| ProtocolError::bad_argument(error.0))?;
    }
    let find_account = |name: &str| {
        let serial = access.cache().account(name).map(|account| account.serial);
        Ok((
            fold_case(name),
            serial.ok_or_else(|| no_such_account(name))?,
        ))
    };
    person.map(|name| find_account(name)).transpose()
}

fn no_such_account(name: &str) -> ProtocolError {
    let message = format!("there is no account named {name}; only accounts can have routes");
    ProtocolError::new(Code::NoSuchClient, message)
}

/// Parses the conditions of `route add`. The hours and the time zone are not validated yet.
fn parse_conditions(command: &Command<'_>) -> Result<RouteConditions> {
    let repeat_s = arguments::seconds(command, "repeat", MIN_ALERT_REPEAT)?;
    let until_s = arguments::seconds(command, "until", MIN_ALERT_REPEAT)?;
    if until_s.is_some_and(|until_s| repeat_s.is_none_or(|repeat_s| until_s < repeat_s)) {
        return Err(ProtocolError::bad_argument(
            "until requires repeat, and must allow at least one, as in repeat=5m until=3h",
        ));
    }

    Ok(RouteConditions {
        priority: arguments::priority(command)?,
        hours: command.text("hours")?.map(Into::into),
        tz: command.text("tz")?.map(Into::into),
        after_s: arguments::seconds(command, "after", Duration::ZERO)?,
        repeat_s,
        until_s,
    })
}

/// Validates and normalizes the hours and the time zone. This may read files.
fn resolve_hours(mut conditions: RouteConditions) -> Result<RouteConditions> {
    let (zone, name) = time_zone(conditions.tz.as_deref())?;
    match &conditions.hours {
        Some(hours) => {
            conditions.hours = Some(Hours::parse(hours, zone)?.to_string());
            conditions.tz = Some(name);
        }
        None if conditions.tz.is_some() => {
            let message = "tz requires hours, as in hours=8-22 tz=Europe/Berlin";
            return Err(ProtocolError::bad_argument(message));
        }
        None => {}
    }
    Ok(conditions)
}

impl NewRoute {
    async fn commit(mut self, call: &Arc<OwnedCall>) -> Result<RouteReply> {
        let engine = &call.server.engine;
        if self.conditions.hours.is_some() || self.conditions.tz.is_some() {
            let conditions = std::mem::take(&mut self.conditions);
            self.conditions = rt::unblock(move || resolve_hours(conditions)).await?;
        }
        // This also seeds the generator of the route's secret, off the executor.
        let keys = rt::unblock(SigningKeys::generate).await;
        let definition = self.definition(call.caller.principal());
        let secret = definition.secret.clone();
        let summary = format!(
            "from {} to {} {}",
            self.source,
            self.endpoint.masked(),
            definition.conditions
        );

        let write = call.transact(move |sql, call| self.write(sql, &definition, &keys, call));
        let (id, created) = write.await??;
        let verb = if created { "added" } else { "set" };
        call.audit(&format!("route/{id}"), &format!("{verb} {summary}"));
        call.server.delivery.propagate().await;
        engine
            .hints
            .broadcast(Hint::NamedQueue(alerts::TIMER_QUEUE.to_owned()));

        let read = call.query(move |sql, call| {
            let cache = &call.server.delivery;
            let table = cache.current_table(sql)?;
            let info = describe(sql, &table, &cache.access, &[id])?.pop();
            let warning = table
                .get(id)
                .and_then(|route| warning(route, &table, &cache.access));
            Ok(info.map(|route| (route, warning)))
        });
        let (route, warning) = read
            .await?
            .ok_or_else(|| ProtocolError::bad_argument("the route was deleted concurrently"))?;
        Ok(RouteReply {
            route,
            created,
            secret: if created { secret } else { None },
            warning,
        })
    }

    fn definition(&self, principal: &Principal) -> Definition {
        let target = self.endpoint.target();
        let is_device = target.is_some_and(|target| target.is_device());
        let token = if is_device { principal.token() } else { None };
        Definition {
            owner: principal.without_credential().to_json(),
            source: self.source.to_string(),
            target: self.target.clone(),
            fingerprint: self.endpoint.fingerprint(),
            person: self.person.as_ref().map(|(name, _)| name.to_string()),
            conditions: serde_json::to_string(&self.conditions)
                .expect("conditions serialize to JSON"),
            secret: target
                .filter(|target| target.is_signed())
                .map(|_| new_signing_secret()),
            is_device,
            token: token.map(str::to_owned),
            is_ended: false,
        }
    }

    /// Creates the route, or updates the one that it replaces. Returns the id, and whether it is new.
    fn write(
        &self,
        sql: &mut dyn Sql,
        definition: &Definition,
        keys: &SigningKeys,
        call: &OwnedCall,
    ) -> SqlResult<Result<(DestinationId, bool)>> {
        lock_hub(sql)?;
        // A revocation may have committed while this transaction waited for the lock.
        if let Err(error) = call.reauthorize() {
            return Ok(Err(error));
        }
        if let Some((name, serial)) = &self.person
            && !destinations::account_exists(sql, name, *serial)?
        {
            return Ok(Err(no_such_account(name)));
        }

        let (same, others): (Vec<_>, Vec<_>) =
            destinations::with_fingerprint(sql, &definition.fingerprint)?
                .into_iter()
                .partition(|stored| self.replaces(stored, definition));
        if !call.is_admin() && is_timed(&self.conditions) {
            let mut timed = destinations::owned_by(sql, &definition.owner)?;
            timed.retain(|route| {
                is_timed(&stored_conditions(&route.definition))
                    && same.iter().all(|replaced| replaced.id != route.id)
            });
            if timed.len() >= MAX_TIMED_ROUTES_PER_ACCOUNT {
                let message = format!(
                    "an account may own at most {MAX_TIMED_ROUTES_PER_ACCOUNT} routes with after or \
                     repeat; use a pattern as the source, or delete some with route delete"
                );
                return Ok(Err(ProtocolError::new(Code::TooMany, message)));
            }
        }

        let result = match same.first() {
            Some(existing) => {
                let updated = Definition {
                    owner: existing.definition.owner.clone(),
                    secret: existing.definition.secret.clone(),
                    ..definition.clone()
                };
                if updated == existing.definition {
                    return Ok(Ok((existing.id, false)));
                }
                destinations::update(sql, existing.id, &updated)?;
                (existing.id, false)
            }
            None => {
                if let Err(error) = self.check_quota(sql, definition, call.is_admin())? {
                    return Ok(Err(error));
                }
                keys.store(sql)?;
                (destinations::create(sql, definition)?, true)
            }
        };

        if definition.is_device {
            // A browser that somebody else has logged in to must not receive the previous person's
            // messages.
            destinations::delete(
                sql,
                &others.iter().map(|other| other.id).collect::<Vec<_>>(),
            )?;
        }
        page_open_alerts(sql, &self.source)?;
        Ok(Ok(result))
    }

    /// Returns `true` if this route takes the place of a stored one with the same destination. The
    /// steps of an escalation are distinct routes.
    fn replaces(&self, stored: &StoredDestination, definition: &Definition) -> bool {
        let stored = &stored.definition;
        let is_same_step = stored_conditions(stored).after_s == self.conditions.after_s;
        stored.source == definition.source
            && (definition.is_device || stored.owner == definition.owner && is_same_step)
    }

    fn check_quota(
        &self,
        sql: &mut dyn Sql,
        definition: &Definition,
        is_admin: bool,
    ) -> SqlResult<Result<()>> {
        // The last tenth of the capacity is reserved for admins.
        let capacity = if is_admin {
            MAX_ROUTES
        } else {
            MAX_ROUTES / 10 * 9
        };
        let message = if destinations::count(sql)? >= capacity {
            format!("the hub has reached its limit of {capacity} routes")
        } else if !is_admin
            && destinations::count_owned(sql, &definition.owner)? >= MAX_ROUTES_PER_ACCOUNT
        {
            format!("an account may own at most {MAX_ROUTES_PER_ACCOUNT} routes")
        } else if matches!(self.source, RouteSource::Person(_))
            && destinations::count_from_person(sql, definition)? >= MAX_ROUTES_PER_PERSON
        {
            format!("a person may have at most {MAX_ROUTES_PER_PERSON} devices and other targets")
        } else {
            return Ok(Ok(()));
        };
        Ok(Err(ProtocolError::new(
            Code::TooMany,
            message + "; delete some with route delete",
        )))
    }
}

/// Makes the alerts that are already open reach the routes from `source` now.
fn page_open_alerts(sql: &mut dyn Sql, source: &RouteSource) -> SqlResult<()> {
    let patterns = match source {
        RouteSource::Channels(pattern) => vec![pattern.clone()],
        RouteSource::Person(name) => {
            let to_person = RouteTarget::Person(name.clone()).fingerprint();
            destinations::with_fingerprint(sql, &to_person)?
                .iter()
                .filter_map(|route| Pattern::parse(&route.definition.source).ok())
                .chain(Pattern::parse(HUB_ALERTS))
                .collect()
        }
    };
    alerts::expedite_timers(sql, &patterns)
}

fn stored_conditions(definition: &Definition) -> RouteConditions {
    serde_json::from_str(&definition.conditions).unwrap_or_default()
}

/// Returns `true` if a route delays or repeats alerts.
fn is_timed(conditions: &RouteConditions) -> bool {
    conditions.after_s.unwrap_or(0) > 0 || conditions.repeat_s.is_some()
}

/// Explains why a new route cannot reach anyone yet.
fn warning(route: &Destination, table: &DeliveryTable, access: &AccessControl) -> Option<String> {
    if let Err(reason) = route.authorize_source(access, clock::unix_ms()) {
        return Some(format!("{reason}, so the route sends nothing"));
    }
    for (prefix, url) in [
        ("slack", "https://hooks.slack.com/"),
        ("discord", "https://discord.com/api/webhooks/"),
    ] {
        if route.definition.target.starts_with(url) {
            return Some(format!(
                "this service needs its own format; use {prefix}:{url}… as the target"
            ));
        }
    }
    let person = route.person()?;
    if !table.paths_through(route).is_empty() {
        return None;
    }
    Some(format!(
        "{person} has no device or address yet; enable notifications in the web client, or add a \
         route from person:{person}"
    ))
}

async fn delete(call: Arc<OwnedCall>) -> Result<Reply> {
    let mut found = find(&call)?;
    if found[0].definition.source == watchdog::SOURCE {
        return Err(ProtocolError::bad_argument(
            "the hub manages this route; remove the setting watchdog, and restart the servers",
        ));
    }
    // An on-call rotation deletes routes by name, and must not remove a step of the escalation.
    if call.command().text("target")?.is_some() {
        let after_s = arguments::seconds(&call.command(), "after", Duration::ZERO)?.unwrap_or(0);
        let other = found[0].id;
        found.retain(|route| route.conditions.after_s.unwrap_or(0) == after_s);
        if found.is_empty() {
            return Err(ProtocolError::bad_argument(format!(
                "route {other} has a different delay; to delete it, use route delete {other}"
            )));
        }
    }
    let ids: Vec<_> = found.iter().map(|route| route.id).collect();
    let names = ids
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ");

    let delete = call.transact(move |sql, _| {
        lock_hub(sql)?;
        destinations::delete(sql, &ids)
    });
    delete.await?;
    for route in found {
        let change = format!(
            "deleted from {} to {}",
            route.source,
            route.endpoint.masked()
        );
        call.audit(&format!("route/{}", route.id), &change);
    }
    call.server.delivery.propagate().await;
    Ok(text_reply(format!("deleted route {names}")))
}

/// Sends a route's waiting deliveries now, along with the open alerts that it has failed to send.
/// Enables the route if it has ended.
async fn retry(call: Arc<OwnedCall>) -> Result<Reply> {
    let route = find(&call)?.swap_remove(0);
    let id = route.id;
    // The operator's routes have more permissions than the person whom they name.
    if route.definition.is_ended && route.owner.principal == Principal::Operator {
        let login = call.login();
        call.server
            .access
            .require_admin(login, "enabling this route")?;
    }

    let write = call.transact(move |sql, _| {
        lock_hub(sql)?;
        if let Some(StoredDestination { mut definition, .. }) =
            destinations::load(sql, &[id])?.pop()
            && std::mem::take(&mut definition.is_ended)
        {
            destinations::update(sql, id, &definition)?;
        }
        destinations::retry_now(sql, id)?;
        alerts::reset_failed_deliveries(sql, id)?;
        page_open_alerts(sql, &route.source)?;
        destinations::count_jobs(sql, id)
    });
    let waiting = write.await?;
    call.audit(&format!("route/{id}"), "retried");
    call.server.delivery.propagate().await;

    let mut wakeups = Wakeups::default();
    wakeups.add_destination(id, 0, false);
    wakeups.add_queue(alerts::TIMER_QUEUE);
    call.server.delivery.wake(wakeups);
    Ok(text_reply(format!(
        "retrying route {id}: {waiting} waiting"
    )))
}
