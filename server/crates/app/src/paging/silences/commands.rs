//! The `silence` and `silences` commands.

use super::db::{self, Silence};
use crate::accounts::revocation::silence_permissions;
use crate::chat::db::conversations;
use crate::context::{
    Call, Caller, Outcome, OwnedCall, Result, Server, SqlResult, validate_short_text,
};
use crate::paging::time::{Hours, Zone};
use crate::paging::{alerts, arguments, lists, monitors};
use hubbub_auth::records::Account;
use hubbub_auth::{AccessControl, Visibility, changes_channel};
use hubbub_broker::Login;
use hubbub_broker::quota::exceeded;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::{Pattern, fold_case, overlap};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::conversation::ConversationChange;
use hubbub_shared::protocol::delivery::{SilenceInfo, SilencesReply};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::limits::{
    MAX_MEMBER_SILENCE, MAX_MEMBER_SILENCE_TOTAL, MAX_SILENCES, MAX_SILENCES_PER_TENANT,
    MIN_SILENCE_GAP,
};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::{OFF, SilenceSpec, Spec};
use hubbub_shared::{Rfc3339, Timestamp, clock};
use hubbub_store::{HubLock, Sql, Transaction, Urgency};
use std::sync::Arc;
use std::time::Duration;

/// The length of a silence that recurs without an end.
const FOREVER: &str = "forever";

/// How far apart two starts may be and still be the same, in milliseconds. See [`make_unique`].
const SAME_START_MS: u64 = 500;

/// When a silence applies, which also tells it from its author's others of the same pattern.
enum Start {
    Now,
    At(Timestamp),
    Weekly(Hours),
}

/// The effect of a `silence` command.
struct Change {
    pattern: Pattern,
    /// The silence to set, unless the command lifts one.
    new: Option<Silence>,
    /// The silences that the command replaces or lifts.
    ended: Vec<Silence>,
    /// All other silences of the hub.
    others: Vec<Silence>,
    /// The number of monitors that need one which the new silence covers, and that it does not cover.
    exposed_dependents: usize,
}

/// Sets, plans, changes or lifts a silence of a channel or pattern.
pub(crate) async fn silence(call: Arc<OwnedCall>) -> Result<Reply> {
    let pattern = Pattern::parse(&call.command().required("channel")?)?;
    authorize(&call.caller, &call.server.access, &pattern)?;

    if call.command().value("hours").is_some() && call.server.access.has_accounts() {
        call.require_admin("a silence that recurs")?;
    }

    let is_dry_run = arguments::dry_run(&call.command(), true)?;
    let write = call.transact(move |sql, call| write(sql, call, &pattern, is_dry_run));
    let change = write.await?;
    if !change.is_empty() && !is_dry_run {
        notify(&call, &change).await;
    }
    Ok(reply(&call, &change))
}

/// Lists the silences that cover a channel which the caller may read.
pub(crate) fn silences(call: Call<'_>) -> Result<Outcome> {
    let access = &call.server.access;
    let login = call.caller.login.as_deref();
    let table = call.server.delivery.table();
    let now = call.turn.now.wall;
    let mut silences: Vec<_> = table
        .silences(now)
        .filter(|(pattern, _)| may_see(access, login, pattern.as_str()))
        .map(|(_, silence)| describe(silence, now))
        .collect();

    let truncated = lists::truncate(&mut silences, lists::max_bytes(call.caller)?);
    Ok(Outcome::Reply(Reply::Silences(SilencesReply {
        silences,
        feedback: Feedback::default(),
        truncated,
    })))
}

/// Tells open clients that the caller has set a silence, or has caused it to be lifted. Only the
/// accounts that may see it and have a conversation that it covers are told.
pub(crate) async fn announce(call: &Arc<OwnedCall>, silence: Silence, is_lifted: bool) {
    let read = call.query(move |sql, call| {
        let period = silence.period(clock::timestamp());
        let mut events = Vec::new();
        for (name, login) in affected_accounts(sql, &call.server, &silence.pattern)? {
            let mut by = call.caller.actor().name;
            Visibility::new(&call.server.access, Some(login.into())).redact_names([&mut by]);
            let event = ConversationChange::Silence {
                channel: silence.pattern.clone(),
                by,
                reason: silence.reason.clone(),
                since: period.start,
                until: (!is_lifted).then_some(period.end),
            };
            events.push((name, event));
        }
        Ok(events)
    });

    // The change has been made even if it cannot be announced.
    let events = read.await.unwrap_or_default();
    call.turn(|turn| {
        for (name, event) in &events {
            call.server.announce_conversation(name, event, turn);
        }
    });
}

/// Finds the silences that the command refers to, changes them and saves the result.
fn write(
    sql: &mut dyn Transaction,
    call: &OwnedCall,
    pattern: &Pattern,
    is_dry_run: bool,
) -> SqlResult<Change> {
    sql.set_urgency(Urgency::Critical)?;
    let (sql, access) = call.lock_hub_with_access(sql)?;
    // A silence requires more than the command table says, and ends when its author loses that.
    authorize(&call.caller, &access, pattern)?;

    let now = hubbub_store::now(sql)?;
    let command = &call.command();
    let start = parse_start(call, now)?;
    let length = match (command.text("for")?, &start) {
        (Some(length), _) => length,
        (None, Start::Weekly(..)) => FOREVER.into(),
        (None, _) => command.required("for")?,
    };
    let is_lifting = length.eq_ignore_ascii_case(OFF);
    let is_admin = !access.has_accounts() || access.is_admin(call.login());
    let author = command.text("by")?;
    if author.is_some() && !is_lifting {
        let message = "only lifting a silence takes the name of its author";
        return Err(ProtocolError::bad_argument(message).into());
    }

    let all = db::current(sql)?;
    let is_meant = |old: &Silence| old.pattern == pattern.as_str() && start.matches(old, now);
    // An admin who lifts the only such silence can mean no other.
    let is_obvious = is_lifting && is_admin && all.iter().filter(|old| is_meant(old)).count() == 1;
    let may_end = |old: &Silence| match &author {
        Some(author) => visible_author(call, old).eq_ignore_ascii_case(author),
        // Like a policy, a silence that recurs belongs to all admins.
        None => is_own(call, old) || is_obvious || old.recurrence.is_some(),
    };
    let (ended, others) = all
        .into_iter()
        .partition(|old| is_meant(old) && may_end(old));
    let mut change = Change {
        pattern: pattern.clone(),
        new: None,
        ended,
        others,
        exposed_dependents: 0,
    };

    if !is_lifting {
        let mut new = parse_silence(call, pattern, &start, &length, change.ended.last(), now)?;
        make_unique(&mut new, &change.others);
        if !is_admin {
            check_member_limits(&access, &new, &change.others, now)?;
        }
        check_quota(call, &new, &change.others)?;
        change.new = Some(new);
        let causes = monitors::db::needed(sql, pattern)?;
        let mut dependents = monitors::needs::dependents(sql, &causes)?;
        dependents.retain(|name| !pattern.matches(name));
        change.exposed_dependents = dependents.len();
    } else if change.ended.is_empty() && author.is_none() {
        if let Some(other) = change.others.iter().rfind(|other| is_meant(other)) {
            let message = format!(
                "{} is not yours; to lift it, name its author in the option \"by\"",
                describe_silence(call, other)
            );
            return Err(ProtocolError::bad_argument(message).into());
        }
        if matches!(start, Start::Now) {
            check_not_covered(pattern, &change.others, now)?;
        }
    }

    if !is_dry_run {
        change.save(sql)?;
    }
    Ok(change)
}

impl Start {
    /// Returns `true` if `silence` has this start.
    fn matches(&self, silence: &Silence, now: Timestamp) -> bool {
        match (self, silence.hours()) {
            (Start::Now, None) => silence.has_begun(now),
            (Start::At(from), None) => silence.since.ms_since(*from).unsigned_abs() < SAME_START_MS,
            (Start::Weekly(hours), Some(other)) => *hours == other,
            _ => false,
        }
    }
}

/// Returns `true` if the caller's account has set `silence`. Anonymous clients count as one account.
fn is_own(call: &OwnedCall, silence: &Silence) -> bool {
    silence.principal.without_credential() == call.caller.principal().without_credential()
}

/// Moves the start of `new` by a few milliseconds if one of `others` has the same, because the start
/// is part of a silence's key.
fn make_unique(new: &mut Silence, others: &[Silence]) {
    // A planned start stays in its minute, and any other silence has begun.
    let step_ms = if new.is_planned && new.recurrence.is_none() {
        1
    } else {
        -1
    };
    while others
        .iter()
        .any(|other| other.pattern == new.pattern && other.since == new.since)
    {
        new.since = new.since.add_ms(step_ms);
    }
}

impl Change {
    /// Returns `true` if the silences stay as they are.
    fn is_empty(&self) -> bool {
        self.ended == self.new.as_slice()
    }

    fn save(&self, sql: &mut dyn HubLock) -> SqlResult<()> {
        if self.is_empty() {
            return Ok(());
        }
        for old in &self.ended {
            db::delete(sql, old)?;
        }
        if let Some(new) = &self.new {
            db::put(sql, new)?;
        }
        // A silence may now begin or end earlier than the timers of its alerts expect.
        alerts::db::expedite_timers(sql, std::slice::from_ref(&self.pattern))
    }

    /// Iterates over the ended silences that somebody other than the caller had set.
    fn overruled(&self, call: &OwnedCall) -> impl Iterator<Item = &Silence> + use<'_> {
        let author = call.caller.actor().name;
        self.ended.iter().filter(move |old| old.author != author)
    }

    /// Iterates over the silences that `login` may see, and that keep the pattern silent after the
    /// new one, or although one was lifted.
    fn remaining(
        &self,
        access: &AccessControl,
        login: Option<&Login>,
        now: Timestamp,
    ) -> impl Iterator<Item = &Silence> {
        let name = self.pattern.as_str();
        let end = self.new.as_ref().map_or(now, |new| new.period(now).end);
        self.others.iter().filter(move |other| {
            let period = other.period(now);
            let is_covered = overlap(&other.pattern, name) == Some(true)
                && covers(access, &other.pattern, name)
                && period.contains(&end);
            let is_left = self.new.is_none() && other.pattern == name;
            (is_covered || is_left) && may_see(access, login, &other.pattern)
        })
    }
}

/// Reports a committed change to the audit log, all servers, the timers of alerts and open clients.
async fn notify(call: &Arc<OwnedCall>, change: &Change) {
    let utc = |at| Rfc3339::new(at).to_string();
    let mut clauses = vec![match &change.new {
        Some(new) => format!("set {}", describe_period(new, utc)),
        None => "lifted".to_owned(),
    }];
    for old in change.overruled(call) {
        let period = describe_period(old, utc);
        clauses.push(format!(
            "this ends the silence that {} had set {period}",
            old.author
        ));
    }
    call.audit(&format!("silence/{}", change.pattern), &clauses.join("; "));

    call.server.delivery.propagate().await;
    let timers = call.server.store.queue(alerts::db::TIMER_QUEUE);
    timers.wake_consumers();
    if let Some(new) = &change.new {
        return announce(call, new.clone(), false).await;
    }
    for old in &change.ended {
        announce(call, old.clone(), true).await;
    }
}

fn reply(call: &OwnedCall, change: &Change) -> Reply {
    let now = clock::timestamp();
    let mut warnings = Vec::new();
    for old in change.overruled(call) {
        warnings.push(
            WarningCode::SideEffect.saying(format!("this ends {}", describe_silence(call, old))),
        );
    }
    for other in change.remaining(&call.server.access, call.login(), now) {
        let message = format!("{} remains", describe_silence(call, other));
        let mut warning = WarningCode::Remains.saying(message);
        if change.is_empty() && other.recurrence.is_none() && !other.has_begun(now) {
            warning = warning.with_hint("to lift a planned silence, give its start with --from");
        }
        warnings.push(warning);
    }
    if change.exposed_dependents > 0 {
        let monitors = pluralize(change.exposed_dependents, "monitor");
        let message = format!("if it fails during the silence, {monitors} behind it can page");
        let hint = "for maintenance, silence those too";
        warnings.push(WarningCode::Remains.saying(message).with_hint(hint));
    }
    if let Some(new) = &change.new {
        let period = describe_period(new, |at| call.caller.zone.readable(at));
        let verb = if new.has_begun(now) {
            "silenced"
        } else {
            "planned a silence of"
        };
        let mut summary = format!("{verb} {} {period}", new.pattern);
        if !new.reason.is_empty() && !call.command().has("reason") {
            summary += "; kept its reason";
        }
        return Reply::Silences(SilencesReply {
            silences: vec![describe(new, now)],
            feedback: Feedback::new(summary).with(warnings),
            truncated: false,
        });
    }

    let name = change.pattern.as_str();
    if change.is_empty() {
        let done = Done::unchanged(format!("{name} has no such silence"));
        return Reply::Done(done.with(warnings));
    }
    let done = Done::new(format!("lifted the silence of {name}"));
    Reply::Done(done.with(warnings))
}

/// Parses the arguments `from`, `hours` and `tz`. This may read files.
fn parse_start(call: &OwnedCall, now: Timestamp) -> Result<Start> {
    let command = &call.command();
    let message = match (command.has("from"), command.text("hours")?) {
        (false, None) if !command.has("tz") => return Ok(Start::Now),
        (true, None) => {
            return arguments::time(command, "from", &arguments::zone(call)?, now).map(Start::At);
        }
        (false, Some(hours)) => return Hours::parse(&hours).map(Start::Weekly),
        (false, None) => "a time zone needs a start such as 22:00, or hours",
        (true, Some(_)) => "a silence either has a start or recurs; leave out one of them",
    };
    Err(ProtocolError::bad_argument(message))
}

/// Returns the silence that the command sets in place of `old`. This may read files.
fn parse_silence(
    call: &OwnedCall,
    pattern: &Pattern,
    start: &Start,
    length: &str,
    old: Option<&Silence>,
    now: Timestamp,
) -> Result<Silence> {
    let command = &call.command();
    let is_whole = command.flag("replace")? == Some(true);
    let kept = old.filter(|_| !is_whole);
    let spec = kept.map(spec).unwrap_or_default().patched(command)?;
    let reason = validate_short_text(&spec.reason.unwrap_or_default(), "a reason")?;
    let mut silence = Silence {
        pattern: pattern.to_string(),
        tenant: call.tenant(),
        author: call.caller.actor().name,
        principal: call.caller.principal().clone(),
        reason,
        since: now,
        until: Timestamp::MAX,
        is_planned: !matches!(start, Start::Now),
        recurrence: None,
    };
    match *start {
        Start::Now => {}
        Start::At(from) => silence.since = from,
        Start::Weekly(hours) => {
            let zone = match spec.tz {
                Some(name) => Zone::get(Some(&name))?,
                None => Zone::for_hours(&call.caller.zone)?,
            };
            silence.recurrence = Some((hours, zone));
            // Like a policy, it outlasts the login with which it was added.
            silence.principal = silence.principal.without_credential();
        }
    }
    if silence.recurrence.is_none() || !length.eq_ignore_ascii_case(FOREVER) {
        let seconds = arguments::seconds(command, "for", Duration::from_secs(1))?;
        silence.until = silence.since + Duration::from_secs(seconds.unwrap_or(0));
    }

    if silence.until <= now {
        let message =
            "the silence would already be over; give a later start, such as \"Sat 22:00\"";
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(silence)
}

/// Fails with `not-allowed` unless the caller has the permissions that a silence needs. Neither a
/// sensor that may only publish nor a mere reader may stop the notifications of others.
fn authorize(caller: &Caller, access: &AccessControl, pattern: &Pattern) -> Result<()> {
    for permission in silence_permissions(pattern) {
        caller.authorize(permission, SubjectKind::Channel, pattern.as_str(), access)?;
    }
    Ok(())
}

/// Fails with `bad-argument` if one of `others` silences all of `pattern` now. Lifting the silence
/// of `pattern` would then wrongly suggest that it pages again.
fn check_not_covered(pattern: &Pattern, others: &[Silence], now: Timestamp) -> Result<()> {
    for other in others {
        if other.has_begun(now) && overlap(&other.pattern, pattern.as_str()) == Some(true) {
            let wider = &other.pattern;
            let message = match other.hours() {
                Some(hours) => {
                    format!("the silence of {wider} recurs; to lift it, give its hours, {hours}")
                }
                None => format!("{pattern} has no silence of its own; lift that of {wider}"),
            };
            return Err(ProtocolError::bad_argument(message));
        }
    }
    Ok(())
}

/// Fails with `too-many` unless the caller's quota has room for `new` besides `others`.
fn check_quota(call: &OwnedCall, new: &Silence, others: &[Silence]) -> Result<()> {
    let own = others.iter().filter(|it| it.tenant == new.tenant).count();
    let tenant = call.tenant();
    if !tenant.may_add(own, MAX_SILENCES_PER_TENANT, others.len(), MAX_SILENCES) {
        return Err(exceeded("silences"));
    }
    Ok(())
}

/// Fails with `not-allowed` if only an admin may add the silence `new` to `others`.
fn check_member_limits(
    access: &AccessControl,
    new: &Silence,
    others: &[Silence],
    now: Timestamp,
) -> Result<()> {
    let mut related: Vec<_> = others
        .iter()
        .filter(|other| overlap(&other.pattern, &new.pattern).is_some())
        .filter(|other| !access.is_admin(Some(&access.login(other.principal.clone()))))
        .chain([new])
        .collect();
    related.sort_by_key(|silence| silence.since);

    let message = if new.pattern.starts_with(['*', '>']) {
        "only admins can silence a pattern that starts with a wildcard; use one such as ops.>"
    } else if planned_ms(new, &related, now) > MAX_MEMBER_SILENCE_TOTAL.as_millis() as i64 {
        "only admins can plan more than 3d of silence for a channel"
    } else if continuous_ms(new, &related, now) > MAX_MEMBER_SILENCE.as_millis() as i64 {
        "only admins can silence a channel for more than 1d; silences that are less than 1h apart count as one"
    } else {
        return Ok(());
    };
    Err(ProtocolError::new(Code::NotAllowed, message))
}

/// Returns the remaining milliseconds of all `silences` that the author of `new` has set.
fn planned_ms(new: &Silence, silences: &[&Silence], now: Timestamp) -> i64 {
    // Compare accounts, because a tenant changes with the role of its account.
    silences
        .iter()
        .filter(|silence| silence.principal.account() == new.principal.account())
        .map(|silence| silence.until.ms_since(silence.since.max(now)))
        .sum()
}

/// Returns the remaining milliseconds of the period that includes `new`, and in which `silences`
/// leave no gap of [`MIN_SILENCE_GAP`]. They must be sorted by their start.
fn continuous_ms(new: &Silence, silences: &[&Silence], now: Timestamp) -> i64 {
    let mut period = Timestamp::EPOCH..Timestamp::EPOCH;
    for silence in silences {
        if silence.since.ms_since(period.end) < MIN_SILENCE_GAP.as_millis() as i64 {
            period.end = period.end.max(silence.until);
        } else if silence.since <= new.since {
            period = silence.since..silence.until;
        }
    }
    period.end.ms_since(period.start.max(now))
}

/// Returns the case-folded name and the login of each account that has a client open, may see
/// `pattern`, and has a conversation that a silence of it covers.
fn affected_accounts(
    sql: &mut dyn Sql,
    server: &Server,
    pattern: &str,
) -> SqlResult<Vec<(Box<str>, Login)>> {
    let access = &server.access;
    let principals = Vec::from_iter(access.cache().accounts().map(Account::password_principal));
    let mut affected = Vec::new();
    for principal in principals {
        let name = match principal.account() {
            Some(id) if server.broker.channels.is_subscribed(&changes_channel(id)) => {
                fold_case(&id.name)
            }
            _ => continue,
        };
        let login = access.login(principal);
        if may_see(access, Some(&login), pattern)
            && conversations::list(sql, &name)?.iter().any(|it| {
                covers(access, pattern, &it.channel) && may_see(access, Some(&login), &it.channel)
            })
        {
            affected.push((name, login));
        }
    }
    Ok(affected)
}

/// Returns `true` if a silence of `pattern` affects a conversation, which is a channel or a pattern.
fn covers(access: &AccessControl, pattern: &str, conversation: &str) -> bool {
    let is_public = !access.is_private(conversation) && !access.is_private(pattern);
    conversation == pattern || is_public && overlap(conversation, pattern).is_some()
}

/// Returns `true` if `login` may know of a channel, or of some that a pattern matches.
fn may_see(access: &AccessControl, login: Option<&Login>, pattern: &str) -> bool {
    access.may_read_some_channels(login, pattern)
        && (pattern.contains(['*', '>']) || access.can_see(login, SubjectKind::Channel, pattern))
}

fn describe(silence: &Silence, now: Timestamp) -> SilenceInfo {
    let period = silence.period(now);
    let recurrence = silence.recurrence.as_ref();
    let has_last_day = recurrence.is_some() && silence.until < Timestamp::MAX;
    SilenceInfo {
        channel: silence.pattern.clone(),
        by: silence.author.clone(),
        reason: silence.reason.clone(),
        since: period.start,
        until: period.end,
        hours: recurrence.map(|(hours, _)| hours.to_string()),
        tz: recurrence.map(|(_, zone)| zone.name().to_owned()),
        recurs_until: has_last_day.then_some(silence.until),
        spec: (silence.until == Timestamp::MAX).then(|| spec(silence)),
    }
}

fn spec(silence: &Silence) -> SilenceSpec {
    let recurrence = silence.recurrence.as_ref();
    SilenceSpec {
        hours: recurrence.map(|(hours, _)| hours.to_string()),
        tz: recurrence.map(|(_, zone)| zone.name().to_owned()),
        reason: Some(silence.reason.clone()).filter(|reason| !reason.is_empty()),
    }
}

fn describe_period(silence: &Silence, format_time: impl Fn(Timestamp) -> String) -> String {
    if let Some((hours, zone)) = &silence.recurrence {
        let mut text = format!("for the hours {hours} in {}", zone.name());
        if silence.until < Timestamp::MAX {
            text += &format!(" until {}", format_time(silence.until));
        }
        return text;
    }
    let until = format_time(silence.until);
    if silence.is_planned {
        format!("from {} until {until}", format_time(silence.since))
    } else {
        format!("until {until}")
    }
}

/// Describes a silence to the caller, as in `the silence of ops that ann set until …`.
fn describe_silence(call: &OwnedCall, silence: &Silence) -> String {
    let author = visible_author(call, silence);
    let period = describe_period(silence, |at| call.caller.zone.readable(at));
    format!(
        "the silence of {} that {author} set {period}",
        silence.pattern
    )
}

/// Returns the name of a silence's author, as the caller sees it.
fn visible_author(call: &OwnedCall, silence: &Silence) -> String {
    let mut author = silence.author.clone();
    call.visibility().redact_names([&mut author]);
    author
}
