//! The `silence` and `silences` commands.

use super::{arguments, lists};
use crate::auth::revocation::silence_permissions;
use crate::context::{Call, Outcome, OwnedCall, Result, SqlResult, validate_short_text};
use hubbub_auth::Visibility;
use hubbub_engine::Hint;
use hubbub_hub::quota::{Tenant, exceeded};
use hubbub_persistence::acl;
use hubbub_shared::names::{Pattern, overlap};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::delivery::{SilenceInfo, SilencesReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_SILENCES, MAX_SILENCES_PER_TENANT};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_store::repository::silences::{self, Silence};
use hubbub_store::repository::{self, alerts, lock_hub};
use hubbub_store::{Sql, Urgency};
use std::sync::Arc;
use std::time::Duration;

/// Sets, changes or lifts the silence of a channel or pattern.
pub(crate) async fn silence(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let pattern = Pattern::parse(&command.required("channel")?)?;
    // Neither a sensor that may only publish nor a mere reader may stop the notifications of others.
    let permissions = silence_permissions(&pattern);
    for permission in permissions {
        call.authorize(permission, pattern.as_str())?;
    }
    let seconds = if command.required("for")?.eq_ignore_ascii_case("off") {
        None
    } else {
        arguments::seconds(command, "for", Duration::from_secs(1))?
    };

    let tenant = call.tenant();
    let principal = caller.principal().clone();
    let template = Silence {
        pattern: pattern.to_string(),
        tenant: tenant.to_string(),
        author: caller.actor().name,
        principal: principal.to_json(),
        reason: validate_short_text(&command.text("reason")?.unwrap_or_default(), "a reason")?,
        since_ms: 0,
        until_ms: 0,
    };
    let name = template.pattern.clone();
    let engine = &server.engine;
    let write = call.transact(move |sql, call| {
        sql.set_urgency(Urgency::Critical)?;
        lock_hub(sql)?;
        // A revocation that has committed in the meantime could not lift this silence.
        let newer = acl::load_if_changed(sql, &call.server.access)?;
        let access = newer.as_ref().unwrap_or(&call.server.access);
        let now_ms = repository::now_ms(sql)?;
        if !access.still_allows(&principal, &permissions, pattern.as_str(), now_ms) {
            let message = format!("a silence requires read-write access to {pattern}");
            return Ok(Err(ProtocolError::new(Code::NotAllowed, message)));
        }

        let replaced = silences::current(sql)?
            .into_iter()
            .find(|old| old.pattern == template.pattern && old.author != template.author);
        let result = match seconds {
            Some(seconds) => set(sql, &template, seconds, tenant)?.map(Some),
            None => lift(sql, &pattern)?.map(|()| None),
        };
        if result.is_ok() {
            // The silence may now end earlier than the timers of its alerts expect.
            alerts::expedite_timers(sql, std::slice::from_ref(&pattern))?;
        }
        Ok(result.map(|silence| (silence, replaced)))
    });

    let (silence, mut replaced) = write.await??;
    let mut change = match &silence {
        Some(silence) => format!("set until {}", lists::time(silence.until_ms)),
        None => "lifted".to_owned(),
    };
    if let Some(replaced) = &mut replaced {
        change = format!("{change}; {}", describe_replaced(replaced));
        Visibility::new(&server.access, caller.login.clone()).redact_names([&mut replaced.author]);
    }
    call.audit(&format!("silence/{name}"), &change);
    server.delivery.propagate().await;
    engine
        .hints
        .broadcast(Hint::NamedQueue(alerts::TIMER_QUEUE.to_owned()));

    let warning = replaced.as_ref().map(describe_replaced);
    let Some(silence) = silence else {
        let summary = format!("lifted the silence of {name}");
        return Ok(Reply::Done(Done { summary, warning }));
    };
    Ok(Reply::Silences(SilencesReply {
        silences: vec![describe(&silence)],
        warning,
        truncated: false,
    }))
}

/// Lists the silences that cover a channel which the caller may read.
pub(crate) fn silences(call: Call<'_>) -> Result<Outcome> {
    let access = &call.server.access;
    let login = call.caller.login.as_deref();
    let table = call.server.delivery.table();
    let mut silences: Vec<_> = table
        .silences(call.turn.now.unix_ms)
        .filter(|(pattern, _)| access.may_read_some_channels(login, pattern.as_str()))
        .filter(|(pattern, _)| {
            pattern.has_wildcards() || access.can_see(login, SubjectKind::Channel, pattern.as_str())
        })
        .map(|(_, silence)| describe(silence))
        .collect();

    let truncated = lists::truncate(&mut silences, lists::max_bytes(call.caller)?);
    Ok(Outcome::Reply(Reply::Silences(SilencesReply {
        silences,
        warning: None,
        truncated,
    })))
}

fn set(
    sql: &mut dyn Sql,
    template: &Silence,
    seconds: u64,
    tenant: Tenant,
) -> SqlResult<Result<Silence>> {
    let mut others = silences::current(sql)?;
    others.retain(|other| other.pattern != template.pattern);
    let own = others
        .iter()
        .filter(|other| other.tenant == template.tenant)
        .count();
    if others.len() >= MAX_SILENCES
        || tenant.is_limited() && own >= MAX_SILENCES_PER_TENANT
        || !tenant.may_hold(own + 1, others.len(), MAX_SILENCES)
    {
        return Ok(Err(exceeded("silences")));
    }

    let now_ms = repository::now_ms(sql)?;
    let silence = Silence {
        since_ms: now_ms,
        until_ms: now_ms + seconds as i64 * 1000,
        ..template.clone()
    };
    silences::put(sql, &silence)?;
    Ok(Ok(silence))
}

fn lift(sql: &mut dyn Sql, pattern: &Pattern) -> SqlResult<Result<()>> {
    if silences::delete(sql, pattern.as_str())? {
        return Ok(Ok(()));
    }

    let is_covering = |other: &Silence| overlap(&other.pattern, pattern.as_str()) == Some(true);
    let message = match silences::current(sql)?.into_iter().find(is_covering) {
        Some(other) => format!(
            "{pattern} has no silence of its own; lift that of {}",
            other.pattern
        ),
        None => format!("{pattern} is not silenced; the silences command lists what is"),
    };
    Ok(Err(ProtocolError::bad_argument(message)))
}

fn describe(silence: &Silence) -> SilenceInfo {
    SilenceInfo {
        channel: silence.pattern.clone(),
        by: silence.author.clone(),
        reason: silence.reason.clone(),
        since: lists::time(silence.since_ms),
        until: lists::time(silence.until_ms),
    }
}

fn describe_replaced(silence: &Silence) -> String {
    let until = lists::time(silence.until_ms);
    format!(
        "this ends the silence that {} had set until {until}",
        silence.author
    )
}
