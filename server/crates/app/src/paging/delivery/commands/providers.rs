//! The `provider` and `providers` commands, and the task that notices when a provider works again.

use super::targets::{self, TestAttempt};
use crate::context::{OwnedCall, Result, Server, SqlResult};
use crate::paging::change::{Draft, change};
use crate::paging::delivery::db::destinations::{
    self, Definition, DestinationId, StoredDestination,
};
use crate::paging::delivery::db::providers::{self, StoredProvider};
use crate::paging::delivery::{DeliveryTable, Destination};
use crate::paging::{arguments, lists};
use hubbub_broker::quota::Tenant;
use hubbub_net::rt;
use hubbub_notify::{OutboundKind, Provider};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::protocol::delivery::{
    PROVIDER_KINDS, ProviderInfo, ProvidersReply, TargetState, TestReply,
};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::feedback::WarningCode;
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::{Sql, Transaction};
use std::sync::Arc;
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// The bounds of the pause between two probes, which grows with the age of the outage.
const MIN_PROBE_PAUSE_MS: i64 = 15_000;
const MAX_PROBE_PAUSE_MS: i64 = 900_000;

pub(crate) async fn provider(call: Arc<OwnedCall>) -> Result<Reply> {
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
            let changed = change(&call, is_dry_run, move |draft| delete(draft, kind)).await?;
            changed.into_reply()
        }
    };
    Ok(reply)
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

/// Returns the time and the error of the latest attempt with a provider's settings, whether it was
/// a test or a delivery.
fn latest_attempt(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    stored: &StoredProvider,
) -> SqlResult<Option<(Timestamp, Option<String>)>> {
    let deliveries = destinations::load(sql, &dependents(table, &stored.kind))?.into_iter();
    let latest_delivery = deliveries
        .filter_map(|StoredDestination { status, .. }| {
            if status.is_failing {
                Some((status.error_at?, status.error))
            } else {
                Some((status.success_at?, None))
            }
        })
        .filter(|(at, _)| *at > stored.updated_at)
        .max();
    let test = (stored.updated_at, stored.error.clone());
    Ok(latest_delivery.or(stored.is_tested.then_some(test)))
}

fn describe(
    sql: &mut dyn Sql,
    table: &DeliveryTable,
    stored: StoredProvider,
) -> SqlResult<ProviderInfo> {
    let ids = dependents(table, &stored.kind);
    let attempt = latest_attempt(sql, table, &stored)?;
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
        checked_at: attempt.as_ref().map(|(at, _)| *at),
        last_error: attempt.and_then(|(_, error)| error),
        targets: ids.len() as u64,
    })
}

/// Returns the kinds of the providers that targets need, and that have delivered nothing since
/// their test failed. A refused recipient counts too, because services refuse a wrong sender or
/// token with the same status.
pub(crate) fn with_failed_test(sql: &mut dyn Sql, table: &DeliveryTable) -> SqlResult<Vec<String>> {
    let mut kinds = Vec::new();
    for stored in providers::all(sql)? {
        if stored.error.is_none() {
            continue;
        }
        let targets = destinations::load(sql, &dependents(table, &stored.kind))?;
        let has_delivered = |it: &StoredDestination| it.status.success_at > Some(stored.updated_at);
        if !targets.is_empty() && !targets.iter().any(has_delivered) {
            kinds.push(stored.kind);
        }
    }
    Ok(kinds)
}

/// A provider that was down during its latest test, or the latest deliveries of some destinations.
struct Outage {
    provider: StoredProvider,
    destinations: Vec<DestinationId>,
    /// The time of the latest error.
    failed_at: Timestamp,
    /// The time of the provider's latest attempt, if that has succeeded.
    worked_at: Option<Timestamp>,
}

/// Detects the end of providers' outages, until the server drains. One successful attempt marks all
/// destinations of a provider as recovered. A mail relay is also probed.
pub(crate) async fn watch(server: Arc<Server>) {
    let mut probed_at = Timestamp::EPOCH;
    while !server.broker.is_draining() {
        rt::tick(WATCH_INTERVAL).await;
        let table = server.delivery.table();
        if table.providers.0.is_empty() {
            continue;
        }
        let store = &server.store;
        let read = store.query(Tenant::default().id, move |sql| outages(sql, &table));
        // After an error, the next round finds the same outages.
        for outage in read.await.unwrap_or_default() {
            let now = clock::timestamp();
            // A relay may lock an account after many failed logins.
            let pause_ms =
                (now.ms_since(outage.failed_at) / 4).clamp(MIN_PROBE_PAUSE_MS, MAX_PROBE_PAUSE_MS);
            if let Some(at) = outage.worked_at {
                if outage.destinations.is_empty() {
                    continue;
                }
                let record = store.transact_without_fsync(move |sql| {
                    let sql = sql.lock_hub()?;
                    destinations::record_recovery(sql, &outage.destinations, at)
                });
                let _ = record.await;
            } else if outage.provider.kind == "mail" && now.ms_since(probed_at).abs() >= pause_ms {
                probed_at = now;
                probe_mail(&server, outage.provider).await;
            }
        }
    }
}

fn outages(sql: &mut dyn Sql, table: &DeliveryTable) -> SqlResult<Vec<Outage>> {
    let failed = destinations::in_outage(sql)?;
    let mut outages = Vec::new();
    for provider in providers::all(sql)? {
        let ids = dependents(table, &provider.kind);
        let affected = Vec::from_iter(failed.iter().filter(|it| ids.contains(&it.id)));
        let errors = affected.iter().filter_map(|it| it.status.error_at);
        let test = provider.is_outage.then_some(provider.updated_at);
        if let Some(failed_at) = errors.chain(test).max() {
            let attempt = latest_attempt(sql, table, &provider)?;
            outages.push(Outage {
                provider,
                destinations: affected.iter().map(|it| it.id).collect(),
                failed_at,
                worked_at: attempt.and_then(|(at, error)| error.is_none().then_some(at)),
            });
        }
    }
    Ok(outages)
}

/// Probes the mail relay without sending a mail, and records a passed test if that succeeds.
async fn probe_mail(server: &Server, stored: StoredProvider) {
    let service = server.delivery.clone();
    if rt::unblock(move || service.sender.probe_mail(&service.table().providers)).await {
        let record =
            move |sql: &mut dyn Transaction| providers::record_test(sql, &stored, None, false);
        // If this fails, the next probe is recorded.
        let _ = server.store.transact_without_fsync(record).await;
    }
}

/// Returns the enabled destinations that need the provider of this kind.
fn dependents(table: &DeliveryTable, kind: &str) -> Vec<DestinationId> {
    let all = table.destinations();
    all.filter(|it| it.is_enabled() && it.target.provider() == Some(kind))
        .map(|it| it.id)
        .collect()
}

/// Sets a provider. The secret is part of the URL, so it cannot be kept for another host.
fn set(draft: &mut Draft<'_>, kind: &str) -> SqlResult<Done> {
    let command = draft.call.command();
    let old = providers::get(draft.sql, kind)?;
    let url = match (command.text("url")?, &old) {
        (Some(url), _) => url.into_owned(),
        (None, Some(old)) => old.url.clone(),
        (None, None) => return Err(no_such_provider(kind).into()),
    };
    let from = command.text("from")?.map(String::from);
    let from = from.or_else(|| old.as_ref()?.sender.clone());
    let provider = Provider::parse(kind, &url, from.as_deref())?;
    provider
        .check()
        .map_err(|error| ProtocolError::bad_argument(error.0))?;

    let mut summary = format!("set provider {kind} to {}", provider.url);
    if !command.has("url") {
        summary += "; kept its URL";
    }
    if let Some(from) = from.as_ref().filter(|_| !command.has("from")) {
        summary += &format!("; kept the sender {from}");
    }
    let reply = Done::new(summary);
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
    let failing = call.query(move |sql, _| destinations::failing(sql, &ids, Timestamp::EPOCH));
    // If this fails, the deliveries leave with their next retry, and pages with their next repeat.
    if let Ok(ids) = failing.await
        && !ids.is_empty()
    {
        let _ = targets::resend(call, ids).await;
    }
}

fn delete(draft: &mut Draft<'_>, kind: &str) -> SqlResult<Done> {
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
        WarningCode::MayBeLost.saying(format!(
            "{targets} will receive nothing until the provider is set again"
        ))
    });
    Ok(draft.deleted(&format!("provider {kind}")).with(warning))
}

/// Sends a test notification through a provider, and records the response.
async fn test(call: Arc<OwnedCall>, kind: &'static str) -> Result<Reply> {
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

    let name = &call.caller.name;
    let provider = display_name(kind);
    let text = format!("It works: Hubbub can send by {provider}. This test is from {name}.");
    let sent = targets::send_now(&call, vec![destination.into()], OutboundKind::Test, &text);
    let TestAttempt {
        result,
        is_outage,
        is_inconclusive,
        ..
    } = call.in_background(sent).await?.remove(0);

    let error = (!result.accepted).then(|| result.response.clone());
    if !is_inconclusive {
        let store = &call.server.store;
        let record = store
            .transact(move |sql| providers::record_test(sql, &stored, error.as_deref(), is_outage));
        // The response is of use even if it cannot be stored.
        let _ = record.await;
    }
    Ok(Reply::Test(TestReply {
        results: vec![result],
    }))
}

fn no_such_provider(kind: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "the provider {kind} is not set up; use provider set {kind} URL"
    ))
}

/// Returns the display name of a kind of provider.
pub(crate) fn display_name(kind: &str) -> &str {
    match kind {
        "mail" => "e-mail",
        "twilio" => "Twilio",
        "pushover" => "Pushover",
        "telegram" => "Telegram",
        _ => kind,
    }
}
