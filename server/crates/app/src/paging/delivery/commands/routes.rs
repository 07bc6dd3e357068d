//! The `route` and `routes` commands.

use super::targets;
use crate::context::{OwnedCall, Result, SqlResult, optional_pattern};
use crate::paging::change::{Draft, change, describe_update, summarize_changes, to_json};
use crate::paging::delivery::db::destinations::{
    self, Definition, DestinationId, StoredDestination,
};
use crate::paging::delivery::{DeliveryTable, Destination};
use crate::paging::health::watchdog;
use crate::paging::time::Filter;
use crate::paging::{arguments, lists};
use hubbub_notify::Target;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::direct::is_personal_channel;
use hubbub_shared::names::{Pattern, is_inbox, is_server_local, overlap};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::delivery::{Conditions, RouteInfo, RouteReply, RoutesReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::{Priority, RouteSpec, Spec};
use hubbub_store::Sql;
use std::sync::Arc;

pub(crate) async fn route(call: Arc<OwnedCall>) -> Result<Reply> {
    let actions = ["add", "set", "delete", "test", "retry"];
    let table = call.server.delivery.table();
    let action = call.command().choice("action", &actions)?;
    let is_dry_run = arguments::dry_run(&call.command(), action == Some("add"))?;
    let reply = match action {
        Some("add") => Reply::Route(Box::new(change(&call, is_dry_run, add).await?.value)),
        Some("set") => Reply::Route(Box::new(change(&call, false, set).await?.value)),
        Some("delete") => change(&call, false, delete).await?.value,
        Some("test") => targets::test(&call, vec![find(&call, &table)?]).await?,
        _ => targets::retry(&call, &*find(&call, &table)?).await?,
    };
    Ok(reply)
}

/// Lists the routes for an admin. Others see none.
pub(crate) async fn routes(call: Arc<OwnedCall>) -> Result<Reply> {
    let filter = optional_pattern(&call.command(), "match")?;
    if !call.is_admin() {
        return Ok(Reply::Routes(RoutesReply::default()));
    }

    let max_bytes = lists::max_bytes(&call.caller)?;
    let read = call.query(move |sql, call| {
        let table = call.server.delivery.current_table(sql)?;
        let filter = filter.as_ref().map(Pattern::as_str);
        let is_listed = |source: &Pattern| {
            filter.is_none_or(|filter| overlap(filter, source.as_str()).is_some())
        };
        let all = table.destinations();
        let listed = all.filter(|route| route.source().is_some_and(is_listed));
        let ids: Vec<_> = listed.map(|it| it.id).take(lists::READ_ROWS).collect();
        let stored = destinations::load(sql, &ids)?;
        let mut routes = describe(sql, &table, stored)?;
        let truncated = lists::truncate(&mut routes, max_bytes);
        Ok(RoutesReply { routes, truncated })
    });
    read.await.map(Reply::Routes)
}

/// Returns the route that a command names, by id or by source and target.
fn find(call: &OwnedCall, table: &DeliveryTable) -> Result<Arc<Destination>> {
    let command = &call.command();
    let source = command.text("source")?;
    let id = command.number("route_id")?.map(|id| id as DestinationId);
    let id = id.or_else(|| source.as_deref()?.parse().ok());
    let found = match (id, &source, command.text("target")?) {
        (_, Some(source), Some(target)) => {
            let source = parse_source(source)?;
            find_by_address(table, &source, &targets::parse(&target)?.fingerprint())
        }
        (Some(id), ..) => table.get(id).filter(|it| it.source().is_some()).cloned(),
        _ => {
            let message = "expected a route's id, such as 12, or its source and target";
            return Err(ProtocolError::bad_argument(message));
        }
    };
    found.ok_or_else(no_such_route)
}

fn no_such_route() -> ProtocolError {
    ProtocolError::bad_argument("no such route; see the list of routes")
}

fn find_by_address(
    table: &DeliveryTable,
    source: &Pattern,
    fingerprint: &str,
) -> Option<Arc<Destination>> {
    let mut all = table.destinations();
    all.find(|it| it.source() == Some(source) && it.definition.fingerprint == fingerprint)
        .cloned()
}

fn describe(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    routes: Vec<StoredDestination>,
) -> SqlResult<Vec<RouteInfo>> {
    let job_counts = destinations::count_jobs_of_each(sql, &routes)?;
    let mut rows = Vec::new();
    for stored in routes {
        let Some(route) = table.get(stored.id) else {
            continue;
        };
        rows.push(RouteInfo {
            id: route.id as u64,
            kind: route.target.kind().to_owned(),
            target: route.target.masked(),
            secret_id: route.target.secret_id(),
            added_by: lists::owner_name(&stored.definition.author),
            conditions: route.filter.conditions(),
            spec: spec(&route.filter),
            status: targets::status(sql, table, &stored, &job_counts)?,
            created_at: stored.created_at,
            source: stored.definition.source.unwrap_or_default(),
        });
    }
    Ok(rows)
}

fn spec(filter: &Filter) -> RouteSpec {
    let Conditions {
        priority,
        hours,
        tz,
    } = filter.conditions();
    RouteSpec {
        priority: priority.map(Priority),
        hours,
        tz,
    }
}

/// Returns the filter that a command gives a route which has the `old` one.
fn parse_filter(call: &OwnedCall, old: Option<&Filter>) -> Result<Filter> {
    let command = &call.command();
    let is_replacement = command.flag("replace")? == Some(true);
    let kept = old.filter(|_| !is_replacement).map(spec);
    let RouteSpec {
        priority,
        hours,
        tz,
    } = kept.unwrap_or_default().patched(command)?;
    arguments::filter(command, priority, hours, tz, &call.caller.zone)
}

/// Returns the reply about a route, which was new unless it had the `old` filter.
fn reply(
    draft: &mut Draft<'_>,
    stored: Vec<StoredDestination>,
    old: Option<&Filter>,
    secret: Option<String>,
) -> SqlResult<RouteReply> {
    let call = draft.call;
    let warnings = Vec::from_iter(
        stored
            .iter()
            .flat_map(|route| warnings(call, &route.definition)),
    );
    let route = describe(draft.sql, &draft.table, stored)?.swap_remove(0);
    let verb = if old.is_some() { "updated" } else { "added" };
    let RouteInfo {
        id, source, target, ..
    } = &route;
    let mut clauses = vec![format!("{verb} route {id} from {source} to {target}")];
    let old_spec = old.map(spec).unwrap_or_default();
    clauses.extend(describe_update(&old_spec, &route.spec, &call.command()));
    Ok(RouteReply {
        route,
        created: old.is_none(),
        secret,
        feedback: summarize_changes(&clauses, None, draft.is_dry_run).with(warnings),
    })
}

fn parse_source(text: &str) -> Result<Pattern> {
    if text.starts_with(SubjectKind::Person.prefix()) {
        let message =
            "a route starts at a channel; a person is reached through their contact methods";
        return Err(ProtocolError::bad_argument(message));
    }
    Pattern::parse(text)
}

fn add(draft: &mut Draft<'_>) -> SqlResult<RouteReply> {
    let command = &draft.call.command();
    let source = parse_source(&command.required("source")?)?;
    // The id of a route stands for its target, whose secret the caller may not know.
    let text = match command.text("target")? {
        None if command.has("route_id") => {
            find(draft.call, &draft.table)?.definition.target.clone()
        }
        _ => command.required("target")?.into_owned(),
    };
    let target = parse_target(draft.call, &source, &text)?;

    let old = find_by_address(&draft.table, &source, &target.fingerprint());
    let old_filter = old.as_ref().map(|old| &old.filter);
    let filter = parse_filter(draft.call, old_filter)?;
    draft.reserve(usize::from(old.is_none()))?;
    let new = draft.define(&text, &target);
    let definition = Definition {
        source: Some(source.to_string()),
        target: text.clone(),
        conditions: to_json(&filter),
        is_ended: false,
        ..old.as_ref().map_or(new, |old| old.definition.clone())
    };
    let id = draft.put_destination(old.as_ref().map(|old| old.id), definition.clone())?;
    let stored = if draft.is_dry_run {
        draft.new_secrets.clear();
        vec![StoredDestination {
            id,
            definition,
            ..StoredDestination::default()
        }]
    } else {
        destinations::load(draft.sql, &[id])?
    };

    let secret = draft.new_secrets.pop().map(|(_, secret)| secret);
    reply(draft, stored, old_filter, secret)
}

/// Changes what a command names of a route, which keeps its id and its backlog.
fn set(draft: &mut Draft<'_>) -> SqlResult<RouteReply> {
    let command = &draft.call.command();
    // In the text encoding, the id takes the place of the source.
    let (id, new_source) = match command.number("route_id")? {
        Some(id) => (Some(id), command.text("source")?),
        None => (arguments::id(command, "source"), None),
    };
    let old = id
        .and_then(|id| draft.table.get(id as DestinationId))
        .cloned();
    let Some((old, old_source)) = old.as_ref().and_then(|old| Some((old, old.source()?))) else {
        return Err(no_such_route().into());
    };
    check_not_managed(old)?;
    let source = new_source.map_or(Ok(old_source.clone()), |text| parse_source(&text))?;
    let text = command
        .text("target")?
        .map_or_else(|| old.definition.target.clone(), String::from);
    // The backlog from the old source goes to the new target.
    check_route(draft.call, old_source, &text)?;
    let target = parse_target(draft.call, &source, &text)?;
    if let Some(other) = find_by_address(&draft.table, &source, &target.fingerprint())
        && other.id != old.id
    {
        let message = format!(
            "route {} already leads from {source} to this target",
            other.id
        );
        return Err(ProtocolError::bad_argument(message).into());
    }

    let new = draft.define(&text, &target);
    let is_moved = new.fingerprint != old.definition.fingerprint;
    // A webhook that moves keeps its secret.
    let kept_secret = old.definition.secret.clone().filter(|_| target.is_signed());
    let new_secret = new.secret.filter(|_| kept_secret.is_none());
    let definition = Definition {
        source: Some(source.to_string()),
        target: new.target,
        fingerprint: new.fingerprint,
        conditions: to_json(&parse_filter(draft.call, Some(&old.filter))?),
        secret: kept_secret.or(new_secret.clone()),
        is_ended: old.definition.is_ended && !is_moved,
        ..old.definition.clone()
    };
    draft.put_destination(Some(old.id), definition)?;
    if is_moved {
        targets::resend_in(draft, old.id)?;
    }

    let stored = destinations::load(draft.sql, &[old.id])?;
    reply(draft, stored, Some(&old.filter), new_secret)
}

/// Parses the target of a route from `source`, and checks that the route can exist.
fn parse_target(call: &OwnedCall, source: &Pattern, text: &str) -> Result<Target> {
    check_route(call, source, text)?;
    if targets::parse(text)?.is_paid() {
        let message = "calls and text messages only page; add the number as a contact method, or to a step of a policy";
        return Err(ProtocolError::bad_argument(message));
    }
    targets::parse_outside(call, text)
}

fn warnings(call: &OwnedCall, route: &Definition) -> Vec<Warning> {
    let source = route.source.as_deref().unwrap_or_default();
    let mut warnings = Vec::new();
    if let Some(owner) = call.server.outranked_private_owner(&call.caller, source) {
        warnings.push(
            WarningCode::Exposed.saying(format!("the private channel {source} belongs to {owner}")),
        );
    }
    for (prefix, url) in [
        ("slack", "https://hooks.slack.com/"),
        ("discord", "https://discord.com/api/webhooks/"),
    ] {
        if route.target.starts_with(url) {
            warnings.push(WarningCode::MayBeLost.saying(format!(
                "this service needs its own format; use {prefix}:{url}… as the target"
            )));
        }
    }
    warnings
}

fn check_not_managed(route: &Destination) -> Result<()> {
    if route.definition.source.as_deref() == Some(watchdog::SOURCE) {
        let message = "the hub manages this route; change or remove the setting watchdog, and restart the servers";
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(())
}

/// Checks that a route from `source` to the text of a target can exist.
fn check_route(call: &OwnedCall, source: &Pattern, target: &str) -> Result<()> {
    if target.starts_with(SubjectKind::Person.prefix()) {
        return Err(ProtocolError::bad_argument(
            "a route leads out of the hub; to page a person, use an escalation policy, and for chat, their \
             notification level",
        ));
    }
    let name = source.as_str();
    if is_personal_channel(name) || is_server_local(name) || is_inbox(name) {
        let message =
            format!("{source} cannot have routes, because its messages are personal or not stored");
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    let access = &call.server.access;
    if source.has_wildcards() && access.may_read_some_channels(call.login(), name) {
        return Ok(());
    }
    call.authorize(Permission::Read, name)
}

fn delete(draft: &mut Draft<'_>) -> SqlResult<Reply> {
    let route = find(draft.call, &draft.table)?;
    check_not_managed(&route)?;
    let waiting = destinations::count_jobs(draft.sql, route.id)?;
    draft.delete_destination(&route)?;

    let source = route.definition.source.as_deref().unwrap_or_default();
    let place = if draft.call.server.access.is_private(source) {
        format!("the history of {source}")
    } else {
        format!("$dead.route-{}", route.id)
    };
    let unsent = pluralize(waiting as usize, "waiting notification");
    let message = format!("the route did not send {unsent}; see {place}");
    let warning = (waiting > 0).then(|| WarningCode::MayBeLost.saying(message));
    let done = Done::new(format!("deleted route {}", route.id));
    Ok(Reply::Done(done.with(warning)))
}
