//! The `provider` and `providers` commands.

use super::change::{ChangeResult, Draft, change};
use super::{arguments, lists, targets};
use crate::context::{OwnedCall, Result, SqlResult, Stage};
use hubbub_notify::{OutboundKind, Provider};
use hubbub_paging::delivery::{DeliveryTable, Destination};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::protocol::delivery::{
    PROVIDER_KINDS, ProviderInfo, ProvidersReply, TargetState, TestReply,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_store::Sql;
use hubbub_store::repository::destinations::{self, Definition, DestinationId, StoredDestination};
use hubbub_store::repository::providers::{self, StoredProvider};
use std::sync::Arc;

pub(crate) async fn provider(call: Arc<OwnedCall>) -> Result<Stage> {
    let command = &call.command();
    let action = command.choice("action", &["set", "test", "delete"])?;
    let is_dry_run = arguments::dry_run(command, action == Some("delete"))?;
    // The usual error would quote a secret URL that stands in the kind's place.
    let Ok(Some(kind)) = command.choice("kind", PROVIDER_KINDS) else {
        let message = format!("the kind must be one of {}", PROVIDER_KINDS.join(", "));
        return Err(ProtocolError::bad_argument(message));
    };

    let reply = match action {
        Some("set") => {
            let changed = change(&call, false, move |draft| set(draft, kind)).await?;
            resume(&call, dependents(&changed.table, kind)).await;
            changed.into_reply()
        }
        Some("test") => return test(call.clone(), kind).await,
        _ => {
            let mut changed = change(&call, is_dry_run, move |draft| delete(draft, kind)).await?;
            if let (Some(warning), Some(gap)) = (&mut changed.value.warning, &changed.warning) {
                *warning += &format!("; {gap}");
            }
            changed.into_reply()
        }
    };
    Ok(Stage::Done(reply))
}

pub(crate) async fn providers(call: Arc<OwnedCall>) -> Result<Reply> {
    let read = call.query(|sql, call| {
        let table = call.server.delivery.current_table(sql)?;
        let rows = providers::all(sql)?.into_iter();
        rows.map(|stored| describe(sql, &table, stored)).collect()
    });
    let providers = read.await?;
    Ok(Reply::Providers(ProvidersReply { providers }))
}

fn describe(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    stored: StoredProvider,
) -> SqlResult<ProviderInfo> {
    // The latest attempt with these settings decides the state, whether it was a test or a delivery.
    let ids = dependents(table, &stored.kind);
    let deliveries = destinations::load(sql, &ids)?.into_iter();
    let latest_delivery = deliveries
        .filter_map(|StoredDestination { status, .. }| {
            if status.is_failing {
                Some((status.error_ms?, status.error))
            } else {
                Some((status.success_ms?, None))
            }
        })
        .filter(|(at_ms, _)| *at_ms > stored.updated_ms)
        .max();
    let test = stored
        .is_tested
        .then_some((stored.updated_ms, stored.error));
    let attempt = latest_delivery.or(test);

    let provider = table.providers.0.get(&stored.kind);
    Ok(ProviderInfo {
        url: provider.map(|it| it.url.clone()).unwrap_or_default(),
        user: provider.and_then(|it| it.user.clone()),
        kind: stored.kind,
        from: stored.sender,
        state: match attempt {
            None => TargetState::Untested,
            Some((_, None)) => TargetState::Ok,
            Some((_, Some(_))) => TargetState::Failing,
        },
        checked_at: attempt.as_ref().map(|(at_ms, _)| lists::time(*at_ms)),
        last_error: attempt.and_then(|(_, error)| error),
        targets: ids.len() as u64,
    })
}

/// Returns the kinds of the providers that targets need, and that have delivered nothing since
/// their test failed. A refused recipient counts too, because services refuse a wrong sender or
/// token with the same status.
pub(super) fn with_failed_test(sql: &mut dyn Sql, table: &DeliveryTable) -> SqlResult<Vec<String>> {
    let mut kinds = Vec::new();
    for stored in providers::all(sql)? {
        if stored.error.is_none() {
            continue;
        }
        let targets = destinations::load(sql, &dependents(table, &stored.kind))?;
        let has_delivered = |it: &StoredDestination| it.status.success_ms > Some(stored.updated_ms);
        if !targets.is_empty() && !targets.iter().any(has_delivered) {
            kinds.push(stored.kind);
        }
    }
    Ok(kinds)
}

/// Returns the enabled destinations that need the provider of this kind.
fn dependents(table: &DeliveryTable, kind: &str) -> Vec<DestinationId> {
    let all = table.destinations();
    all.filter(|it| it.is_enabled() && it.target.provider() == Some(kind))
        .map(|it| it.id)
        .collect()
}

/// Sets a provider. The secret is part of the URL, so it cannot be kept for another host.
fn set(draft: &mut Draft<'_>, kind: &str) -> ChangeResult<Done> {
    let command = draft.call.command();
    let old = providers::get(draft.sql, kind)?;
    let url = match (command.text("url")?, &old) {
        (Some(url), _) => url.into_owned(),
        (None, Some(old)) => old.url.clone(),
        (None, None) => return Err(no_such_provider(kind).into()),
    };
    let from = command.text("from")?.map(String::from);
    let from = from.or_else(|| old.as_ref()?.sender.clone());
    let provider = Provider::parse(kind, &url, from.as_deref())
        .map_err(|error| ProtocolError::bad_argument(error.0))?;

    let reply = Done::new(format!("set provider {kind} to {}", provider.url));
    if old.is_some_and(|old| old.url == url && old.sender == from) {
        return Ok(reply);
    }
    providers::set(draft.sql, kind, &url, from.as_deref())?;
    let sender = from.map_or(String::new(), |from| format!(" from {from}"));
    let change = format!("set to {}{sender}", provider.url);
    draft.audit(format!("provider/{kind}"), change);
    draft.table.providers.0.insert(kind.to_owned(), provider);
    Ok(reply)
}

/// Retries those destinations that are failing. This must follow the propagation of new
/// settings, or a server could spend the attempt on the old ones.
async fn resume(call: &Arc<OwnedCall>, ids: Vec<DestinationId>) {
    let failing = call.query(move |sql, _| destinations::failing(sql, &ids, 0));
    // If this fails, the deliveries leave with their next retry, and pages with their next repeat.
    if let Ok(ids) = failing.await
        && !ids.is_empty()
    {
        let _ = targets::resend(call, ids).await;
    }
}

fn delete(draft: &mut Draft<'_>, kind: &str) -> ChangeResult<Done> {
    if providers::get(draft.sql, kind)?.is_none() {
        return Ok(lists::nothing_deleted(no_such_provider(kind)));
    }
    if !draft.is_dry_run {
        providers::delete(draft.sql, kind)?;
    }
    draft.audit(format!("provider/{kind}"), "deleted".to_owned());
    draft.table.providers.0.remove(kind);

    let count = dependents(&draft.table, kind).len();
    let warning = (count > 0).then(|| {
        let targets = pluralize(count, "target");
        format!("{targets} will receive nothing until the provider is set again")
    });
    Ok(lists::deleted(&format!("provider {kind}"), draft.is_dry_run).with_warning(warning))
}

/// Sends a test notification through a provider, and records the response.
async fn test(call: Arc<OwnedCall>, kind: &'static str) -> Result<Stage> {
    let text = call.command().required("url")?.into_owned();
    if targets::parse(&text)?.provider() != Some(kind) {
        let example = match kind {
            "mail" => "mailto:ann@example.org",
            "twilio" => "sms:+12025550187",
            "pushover" => "pushover:USER_KEY",
            _ => "telegram:CHAT_ID",
        };
        let message = format!("a test of {kind} needs a target such as {example}");
        return Err(ProtocolError::bad_argument(message));
    }
    // No stored destination has the id 0, so none records this attempt.
    let destination = Destination::parse(StoredDestination {
        definition: Definition {
            target: text,
            conditions: "{}".to_owned(),
            ..Definition::default()
        },
        ..StoredDestination::default()
    })?;
    let stored = call.query(move |sql, _| providers::get(sql, kind)).await?;
    let stored = stored.ok_or_else(|| no_such_provider(kind))?;
    call.server.delivery.refresh().await?;

    Ok(Stage::Waiting(Box::pin(async move {
        let name = &call.caller.name;
        let provider = display_name(kind);
        let text = format!("It works: Hubbub can send by {provider}. This test is from {name}.");
        let results =
            targets::send_now(&call, vec![destination.into()], OutboundKind::Test, &text).await?;

        let failure = results.iter().find(|result| !result.accepted);
        let error = failure.map(|result| result.response.clone());
        let store = &call.server.store;
        let record =
            store.transact(move |sql| providers::record_test(sql, &stored, error.as_deref()));
        // The response is of use even if it cannot be stored.
        let _ = record.await;
        Ok(Reply::Test(TestReply { results }))
    })))
}

fn no_such_provider(kind: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "the provider {kind} is not set up; use provider set {kind} URL"
    ))
}

/// Returns what people call a kind of provider.
pub(super) fn display_name(kind: &str) -> &str {
    match kind {
        "mail" => "e-mail",
        "twilio" => "Twilio",
        "pushover" => "Pushover",
        "telegram" => "Telegram",
        _ => kind,
    }
}
