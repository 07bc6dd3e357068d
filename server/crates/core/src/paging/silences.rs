//! The `silence` and `silences` commands.

use super::{arguments, lists};
use crate::auth::revocation::silence_permissions;
use crate::context::{Call, Outcome, OwnedCall, Result, SqlResult, validate_short_text};
use hubbub_auth::records::Account;
use hubbub_auth::{AccessControl, Visibility, changes_channel};
use hubbub_hub::quota::exceeded;
use hubbub_hub::{AccountId, Login, Principal};
use hubbub_paging::time::{Zone, parse_next_time};
use hubbub_persistence::acl;
use hubbub_shared::names::{Pattern, fold_case, overlap};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::conversation::ConversationChange;
use hubbub_shared::protocol::delivery::{SilenceInfo, SilencesReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_MEMBER_SILENCE, MAX_MEMBER_SILENCE_TOTAL, MAX_SILENCES, MAX_SILENCES_PER_TENANT,
    MIN_SILENCE_GAP,
};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_store::repository::silences::{self, Silence};
use hubbub_store::repository::{self, alerts, conversations, lock_hub};
use hubbub_store::{Sql, Urgency};
use std::sync::Arc;
use std::time::Duration;

/// What a `silence` command does.
struct Change {
    /// The silence to set, unless the command lifts one.
    new: Option<Silence>,
    /// The silences that the command replaces or lifts.
    ended: Vec<Silence>,
    /// All other silences of the hub.
    others: Vec<Silence>,
}

/// Sets, plans, changes or lifts a silence of a channel or pattern.
pub(crate) async fn silence(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let pattern = Pattern::parse(&call.command().required("channel")?)?;
    // Neither a sensor that may only publish nor a mere reader may stop the notifications of others.
    let permissions = silence_permissions(&pattern);
    for permission in permissions {
        call.authorize(permission, pattern.as_str())?;
    }

    let name = pattern.to_string();
    let write = call.transact(move |sql, call| {
        sql.set_urgency(Urgency::Critical)?;
        lock_hub(sql)?;
        // A revocation that has committed in the meantime could not lift this silence.
        let newer = acl::load_if_changed(sql, &call.server.access)?;
        let access = newer.as_ref().unwrap_or(&call.server.access);
        let now_ms = repository::now_ms(sql)?;
        if !access.still_allows(
            call.caller.principal(),
            &permissions,
            pattern.as_str(),
            now_ms,
        ) {
            let message = format!("a silence requires read-write access to {pattern}");
            return Err(ProtocolError::new(Code::NotAllowed, message).into());
        }

        let change = Change::new(
            call,
            access,
            pattern.as_str(),
            silences::current(sql)?,
            now_ms,
        )?;
        change.write(sql, &pattern)?;
        Ok(change)
    });
    let change = write.await?;

    let mut clauses = vec![match &change.new {
        Some(new) => format!("set {}", describe_period(new)),
        None => "lifted".to_owned(),
    }];
    let author = caller.actor().name;
    let mut warnings = Vec::new();
    for old in change.ended.iter().filter(|old| old.author != author) {
        let mut old = old.clone();
        clauses.push(describe_ended(&old));
        Visibility::new(&server.access, caller.login.clone()).redact_names([&mut old.author]);
        warnings.push(describe_ended(&old));
    }
    if !change.is_empty() {
        call.audit(&format!("silence/{name}"), &clauses.join("; "));
        server.delivery.propagate().await;
        server.engine.queue(alerts::TIMER_QUEUE).wake_consumers();
    }

    if let Some(new) = &change.new {
        if !change.is_empty() {
            announce(&call, new.clone(), false).await;
        }
        return Ok(Reply::Silences(SilencesReply {
            silences: vec![describe(new)],
            warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
            truncated: false,
        }));
    }

    if change.is_empty() {
        warnings.push(format!(
            "{name} has no such silence; the silences command lists them"
        ));
    }
    if let Some(other) = change.others.iter().find(|other| other.pattern == name) {
        let period = describe_period(other);
        warnings.push(format!(
            "the silence {period} remains; {} lifts it",
            lift_command(other)
        ));
    }
    if change.is_empty() {
        return Ok(Reply::Done(Done::unchanged(warnings.join("; "))));
    }
    for old in change.ended {
        announce(&call, old, true).await;
    }
    let done = Done::new(format!("lifted the silence of {name}"));
    let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    Ok(Reply::Done(done.with_warning(warning)))
}

/// Lists the silences that cover a channel which the caller may read.
pub(crate) fn silences(call: Call<'_>) -> Result<Outcome> {
    let access = &call.server.access;
    let login = call.caller.login.as_deref();
    let table = call.server.delivery.table();
    let mut silences: Vec<_> = table
        .silences(call.turn.now.unix_ms)
        .filter(|(pattern, _)| may_see(access, login, pattern.as_str()))
        .map(|(_, silence)| describe(silence))
        .collect();

    let truncated = lists::truncate(&mut silences, lists::max_bytes(call.caller)?);
    Ok(Outcome::Reply(Reply::Silences(SilencesReply {
        silences,
        warning: None,
        truncated,
    })))
}

/// Tells open clients that the caller has set a silence, or has caused it to be lifted. Only the
/// accounts that may see it and have a conversation that it covers are told.
pub(crate) async fn announce(call: &Arc<OwnedCall>, silence: Silence, is_lifted: bool) {
    let read = call.query(move |sql, call| {
        let access = &call.server.access;
        let pattern = silence.pattern.as_str();
        let is_covered = |channel: &str| {
            let is_public = !access.is_private(channel) && !access.is_private(pattern);
            channel == pattern || is_public && overlap(channel, pattern).is_some()
        };
        let accounts = Vec::from_iter(access.cache().accounts().map(Account::password_principal));

        let mut changes = Vec::new();
        for principal in accounts {
            let is_present =
                |id: &&AccountId| call.server.hub.channels.is_subscribed(&changes_channel(id));
            let Some(account) = principal.account().filter(is_present) else {
                continue;
            };
            let name = fold_case(&account.name);
            let login = Arc::new(access.login(principal));
            let is_affected =
                |channel: &str| is_covered(channel) && may_see(access, Some(&login), channel);
            if may_see(access, Some(&login), pattern)
                && conversations::list(sql, &name)?
                    .iter()
                    .any(|it| is_affected(&it.channel))
            {
                let mut by = call.caller.actor().name;
                Visibility::new(access, Some(login)).redact_names([&mut by]);
                let change = ConversationChange::Silence {
                    channel: pattern.to_owned(),
                    by,
                    reason: silence.reason.clone(),
                    since: lists::time(silence.since_ms),
                    until: (!is_lifted).then(|| lists::time(silence.until_ms)),
                };
                changes.push((name, change));
            }
        }
        Ok(changes)
    });

    // The change has been made even if it cannot be announced.
    let changes = read.await.unwrap_or_default();
    call.turn(|turn| {
        for (name, change) in &changes {
            call.server.announce_conversation(name, change, turn);
        }
    });
}

/// Returns the command that lifts a silence.
pub(crate) fn lift_command(silence: &Silence) -> String {
    let mut command = format!("silence {} off", silence.pattern);
    if silence.is_planned {
        command += &format!(" from={}", lists::time(silence.since_ms));
    }
    command
}

impl Change {
    /// Applies the arguments of `call` to the `current` silences. This may read files.
    fn new(
        call: &OwnedCall,
        access: &AccessControl,
        pattern: &str,
        current: Vec<Silence>,
        now_ms: i64,
    ) -> Result<Change> {
        let command = &call.command();
        let from_ms = match (command.text("from")?, command.text("tz")?) {
            (Some(from), tz) => Some(parse_next_time(&from, &Zone::get(tz.as_deref())?, now_ms)?),
            (None, None) => None,
            (None, Some(_)) => {
                let message = "tz needs a start, as in from=22:00 tz=Europe/Berlin";
                return Err(ProtocolError::bad_argument(message));
            }
        };
        let is_meant = |old: &Silence| {
            old.pattern == pattern && from_ms.map_or(old.has_begun(now_ms), |ms| ms == old.since_ms)
        };
        let (ended, others): (Vec<_>, Vec<_>) = current.into_iter().partition(is_meant);

        if command
            .required("for")?
            .eq_ignore_ascii_case(arguments::OFF)
        {
            let is_covering = |other: &&Silence| {
                other.has_begun(now_ms) && overlap(&other.pattern, pattern) == Some(true)
            };
            // Success would suggest that the channel pages again.
            if ended.is_empty()
                && from_ms.is_none()
                && let Some(other) = others.iter().find(is_covering)
            {
                return Err(ProtocolError::bad_argument(format!(
                    "{pattern} has no silence of its own; lift that of {}",
                    other.pattern
                )));
            }
            return Ok(Change {
                new: None,
                ended,
                others,
            });
        }

        let seconds = arguments::seconds(command, "for", Duration::from_secs(1))?;
        let since_ms = from_ms.unwrap_or(now_ms);
        let tenant = call.tenant();
        let new = Silence {
            pattern: pattern.to_owned(),
            tenant: tenant.to_string(),
            author: call.caller.actor().name,
            principal: call.caller.principal().to_json(),
            reason: validate_short_text(&command.text("reason")?.unwrap_or_default(), "a reason")?,
            since_ms,
            until_ms: since_ms + seconds.unwrap_or(0) as i64 * 1000,
            is_planned: from_ms.is_some(),
        };
        if new.until_ms <= now_ms {
            let message =
                "the silence would already be over; give a later time, as in from=\"Sat 22:00\"";
            return Err(ProtocolError::bad_argument(message));
        }
        if access.has_accounts() && !access.is_admin(call.login()) {
            check_member_limits(access, &new, &others, now_ms)?;
        }
        let own = others
            .iter()
            .filter(|other| other.tenant == new.tenant)
            .count();
        if !tenant.may_add(own, MAX_SILENCES_PER_TENANT, others.len(), MAX_SILENCES) {
            return Err(exceeded("silences"));
        }
        Ok(Change {
            new: Some(new),
            ended,
            others,
        })
    }

    /// Returns `true` if the silences stay as they are.
    fn is_empty(&self) -> bool {
        self.ended == self.new.as_slice()
    }

    fn write(&self, sql: &mut dyn Sql, pattern: &Pattern) -> SqlResult<()> {
        if self.is_empty() {
            return Ok(());
        }
        for old in &self.ended {
            silences::delete(sql, old)?;
        }
        if let Some(new) = &self.new {
            silences::put(sql, new)?;
        }
        // A silence may now begin or end earlier than the timers of its alerts expect.
        alerts::expedite_timers(sql, std::slice::from_ref(pattern))
    }
}

/// Fails with `not-allowed` if only an admin may add the silence `new` to `others`.
fn check_member_limits(
    access: &AccessControl,
    new: &Silence,
    others: &[Silence],
    now_ms: i64,
) -> Result<()> {
    let deny = |message| Err(ProtocolError::new(Code::NotAllowed, message));
    if new.pattern.starts_with(['*', '>']) {
        return deny(
            "only admins can silence a pattern that starts with a wildcard; use one such as ops.>",
        );
    }

    let author =
        |it: &Silence| serde_json::from_str::<Principal>(&it.principal).unwrap_or_default();
    let is_by_member = |other: &Silence| !access.is_admin(Some(&access.login(author(other))));
    let mut related: Vec<_> = others
        .iter()
        .filter(|other| overlap(&other.pattern, &new.pattern).is_some() && is_by_member(other))
        .chain([new])
        .collect();
    related.sort_by_key(|silence| silence.since_ms);

    // A tenant changes with the role of its account.
    let account = |silence: &Silence| author(silence).account().cloned();
    let total_ms: i64 = related
        .iter()
        .filter(|it| account(it) == account(new))
        .map(|it| it.until_ms - it.since_ms.max(now_ms))
        .sum();
    if total_ms > MAX_MEMBER_SILENCE_TOTAL.as_millis() as i64 {
        return deny("only admins can plan more than 3d of silence for a channel");
    }

    // Find the run of silences that includes the new one.
    let mut run = 0..0;
    for silence in related {
        if silence.since_ms - run.end < MIN_SILENCE_GAP.as_millis() as i64 {
            run.end = run.end.max(silence.until_ms);
        } else if silence.since_ms <= new.since_ms {
            run = silence.since_ms..silence.until_ms;
        }
    }
    if run.end - run.start.max(now_ms) > MAX_MEMBER_SILENCE.as_millis() as i64 {
        return deny(
            "only admins can silence a channel for more than 1d; silences that are less than 1h apart count as one",
        );
    }
    Ok(())
}

/// Returns `true` if `login` may know of a channel, or of some that a pattern matches.
fn may_see(access: &AccessControl, login: Option<&Login>, pattern: &str) -> bool {
    access.may_read_some_channels(login, pattern)
        && (pattern.contains(['*', '>']) || access.can_see(login, SubjectKind::Channel, pattern))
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

fn describe_period(silence: &Silence) -> String {
    let until = lists::time(silence.until_ms);
    if silence.is_planned {
        format!("from {} until {until}", lists::time(silence.since_ms))
    } else {
        format!("until {until}")
    }
}

fn describe_ended(silence: &Silence) -> String {
    let period = describe_period(silence);
    format!(
        "this ends the silence that {} had set {period}",
        silence.author
    )
}
