//! Commands that schedule, list and cancel messages.
//!
//! A schedule is authorized twice: when it is created, and again when it is due. Schedules are
//! stored by [`timers`].

pub mod db;
pub(crate) mod scheduler;
pub mod timers;

use super::context::{
    Call, Caller, Outcome, OwnedCall, Result, Server, optional_pattern, text_reply,
};
use super::publish::parse_message;
use super::publish::submission::PublishFuture;
use hubbub_auth::AccessControl;
use hubbub_broker::quota::{Tenant, network};
use hubbub_broker::{ANONYMOUS_PREFIX, Principal, TurnContext, check_size};
use hubbub_shared::datetime::{Tense, When};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::{ClientName, Pattern, is_inbox, quote, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_LIST_ROWS, MAX_SCHEDULE_AHEAD, MAX_SCHEDULE_KEY_BYTES};
use hubbub_shared::protocol::reply::{Reply, ScheduleInfo, ScheduleReply, SchedulesReply};
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::Lease;
use std::sync::Arc;
use std::time::Duration;
use timers::{Schedule, ScheduleEnvelope, ScheduleSender, scoped_key};

/// When a scheduled message is to be published.
#[derive(Debug, Clone, Copy)]
pub struct DueTime {
    pub at: Timestamp,
    /// The delay from now, if the time was given as a duration.
    delay: Option<Duration>,
}

pub(super) async fn schedule(call: Arc<OwnedCall>) -> Result<Reply> {
    let at = call.command().word("at")?.unwrap_or_default();
    let due = parse_due(&at, &call.caller.zone, clock::timestamp())?;
    store_schedule(call, due, false).await
}

/// Runs a `schedule` command for ntfy.
///
/// If the command has no key, the schedule's id is stored in the message's `sequence` header. The
/// id in the reply then also identifies the notification once it is published.
pub fn schedule_notification(call: Call<'_>, due: DueTime) -> Result<Outcome> {
    super::check_permissions(call.server, &call.server.access, call.caller, call.command)?;
    super::check_quotas(&call)?;
    call.server.require_shared_database()?;
    call.spawn(|call| store_schedule(call, due, true))
}

async fn store_schedule(
    call: Arc<OwnedCall>,
    DueTime { at, delay }: DueTime,
    adds_sequence_header: bool,
) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let now = clock::timestamp();
    let channel = &call.channel()?;
    if is_inbox(channel) {
        let message =
            "cannot schedule a message for an inbox, which is removed when its client disconnects";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    call.authorize(Permission::Write, channel)?;
    check_token_outlives(caller, at, &server.access)?;

    let id = server.broker.channels.history.next_id(now, 1);
    let key = command.text("key")?.map(String::from);
    if let Some(key) = &key {
        check_key(key)?;
    }
    let mut message = parse_message(caller, command)?;
    message.reply = message
        .reply
        .map(|reply| reply.trim_start_matches('#').to_owned().into());
    if adds_sequence_header && key.is_none() {
        message.headers.set("sequence", &id.to_string());
    }
    let item = message.item();
    check_size(item.payload, item.headers, &server.broker.limits)?;

    let sender = match caller.principal() {
        Principal::Anonymous => ScheduleSender::Address(call.client.ip()),
        principal => ScheduleSender::Principal(principal.clone()),
    };
    let envelope = ScheduleEnvelope {
        id,
        key,
        at,
        created_at: now,
        from: caller.name.to_string(),
        sender: sender.clone(),
    };
    let schedule = Schedule::new(&server.key_scope(caller), channel, envelope, message);

    let locker = call.clone();
    let stored = (server.schedules).put(schedule, delay, call.tenant(), move |sql| {
        let (sql, access) = locker.lock_hub_with_access(sql)?;
        check_not_revoked(&sender, &access)?;
        Ok(sql)
    });
    let (id, at) = stored.await?;
    let in_memory = server.store.is_in_memory;
    Ok(Reply::Schedule(ScheduleReply { id, at, in_memory }))
}

/// Parses a due time, which is a [`When`] in `zone`.
///
/// # Errors
/// `bad-argument` if the text is not a time, or the time is past or too far ahead.
pub fn parse_due(text: &str, zone: &ClientZone, now: Timestamp) -> Result<DueTime> {
    let invalid = |message: String| Err(ProtocolError::bad_argument(message));
    let when: When = text.parse()?;
    let due_at = when.resolve(now, Tense::Future, || zone.rules())?;
    if due_at < now {
        let [due_at, now] = [due_at, now].map(|at| zone.readable(at));
        return invalid(format!("{due_at} is in the past; it is now {now}"));
    }
    if due_at.since(now) > MAX_SCHEDULE_AHEAD {
        return invalid("a message can be scheduled at most a year ahead".to_owned());
    }
    Ok(DueTime {
        at: due_at,
        delay: matches!(when, When::Distance(..)).then(|| due_at.since(now)),
    })
}

/// Checks that a caller's token will still be valid at `due_at`. Session tokens, which a
/// password login creates, are exempt, because a schedule remains valid after its session expires.
fn check_token_outlives(caller: &Caller, due_at: Timestamp, access: &AccessControl) -> Result<()> {
    let cache = access.cache();
    let token = cache
        .token_of(caller.principal())
        .filter(|it| !it.is_session());
    let expiry = token.and_then(|token| token.expires_at);
    let Some(expires_at) = expiry.filter(|at| *at <= due_at) else {
        return Ok(());
    };
    let message = format!(
        "your token expires on {}; schedule an earlier time, or use a token that lasts longer",
        caller.zone.readable(expires_at)
    );
    Err(ProtocolError::new(Code::NotAllowed, message))
}

fn check_key(key: &str) -> Result<&str> {
    if (1..=MAX_SCHEDULE_KEY_BYTES).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Ok(key);
    }
    Err(ProtocolError::bad_argument(format!(
        "key must have 1 to {MAX_SCHEDULE_KEY_BYTES} printable ASCII characters and no spaces, \
         not {}",
        quote(key)
    )))
}

pub(super) async fn schedules(call: Arc<OwnedCall>) -> Result<Reply> {
    let pattern = optional_pattern(&call.command(), "match")?;
    let channel = only_channel(pattern.as_slice());
    let visibility = call.visibility();
    let filter = move |channel: &str| {
        pattern.as_ref().is_none_or(|it| it.matches(channel))
            && visibility.includes(SubjectKind::Channel, channel)
    };
    let capacity = call.client.outbox.reply_capacity();
    let list = list(
        &call.server,
        &call.caller,
        channel,
        filter,
        capacity,
        call.tenant(),
    );
    call.wait(list).await?.map(Reply::Schedules)
}

/// Lists the scheduled messages that subscriptions to `patterns` would receive. The list is
/// truncated to half of the free space in the caller's outbox.
///
/// # Errors
/// `storage` if the database cannot be read.
pub async fn list_scheduled(
    server: &Server,
    caller: &Caller,
    patterns: Vec<Pattern>,
) -> Result<SchedulesReply> {
    let client = caller.client()?;
    let access = server.access.clone();
    let login = caller.login.clone();
    let channel = only_channel(&patterns);
    let filter = move |channel: &str| {
        let is_match = |pattern| access.private.matches(pattern, channel);
        patterns.iter().any(is_match) && access.may(login.as_deref(), Permission::Read, channel)
    };
    let capacity = client.outbox.reply_capacity() / 2;
    list(server, caller, channel, filter, capacity, client.tenant()).await
}

/// Returns the channel that `patterns` name, if they can match no other.
fn only_channel(patterns: &[Pattern]) -> Option<String> {
    match patterns {
        [pattern] if !pattern.has_wildcards() => Some(pattern.as_str().to_owned()),
        _ => None,
    }
}

/// Lists the schedules whose channels pass `filter`, up to a total of `capacity` bytes.
/// Filtered-out schedules do not count toward any limit. `channel` is the only one that can pass
/// the filter, if that is known.
async fn list(
    server: &Server,
    caller: &Caller,
    channel: Option<String>,
    filter: impl Fn(&str) -> bool + Clone + Send + 'static,
    mut capacity: usize,
    tenant: Tenant,
) -> Result<SchedulesReply> {
    /// The page size in bytes. Converting a page to rows takes a millisecond or two.
    const PAGE_BYTES: usize = 256 << 10;
    let mut list = SchedulesReply::default();
    let mut cursor = Some((Timestamp::MIN, 0));
    while let Some(after) = cursor
        && !list.truncated
    {
        let max_bytes = capacity.min(PAGE_BYTES);
        let read = server
            .schedules
            .page(after, channel.clone(), filter.clone(), max_bytes, tenant);
        let (mut page, next) = read.await?;
        cursor = next;
        page.retain(|schedule| may_see(server, caller, &schedule.value.sender));
        for row in page.into_iter().filter_map(|it| to_row(it, server)) {
            // The fixed-size fields of a row take about 300 bytes.
            let bytes = 300 + row.channel.len() + row.data.get().len() + row.headers.byte_len();
            if bytes > capacity || list.schedules.len() == MAX_LIST_ROWS {
                list.truncated = true;
                break;
            }
            capacity -= bytes;
            list.schedules.push(row);
        }
    }

    // When a server claims a due schedule, the schedule moves within the queue. It can therefore be
    // listed out of order or twice.
    list.schedules
        .sort_by(|a, b| (&a.at, a.id).cmp(&(&b.at, b.id)));
    list.schedules.dedup_by_key(|row| row.id);
    Ok(list)
}

/// Returns `true` if a reader of its channel may see a schedule of `sender`. Until it is due, a person's
/// message is a draft, which only they and the admins see.
fn may_see(server: &Server, caller: &Caller, sender: &ScheduleSender) -> bool {
    let ScheduleSender::Principal(Principal::Account(author, ..)) = sender else {
        return true;
    };
    caller.principal().has_account_name(&author.name)
        || server.is_program(&author.name)
        || server.access.is_admin(caller.login.as_deref())
}

fn to_row(schedule: Schedule, server: &Server) -> Option<ScheduleInfo> {
    let envelope = schedule.value;
    let from = match envelope.sender {
        ScheduleSender::Principal(principal @ Principal::Account(..)) => principal.to_string(),
        _ => envelope.from,
    };
    Some(ScheduleInfo {
        id: envelope.id,
        key: envelope.key,
        at: envelope.at,
        channel: schedule.channel,
        from,
        data: schedule.message.payload.get().to_json()?,
        headers: schedule.message.headers,
        reply: schedule.message.reply.map(Into::into),
        created_at: envelope.created_at,
        server: server.broker.name.clone(),
    })
}

pub(super) async fn cancel(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let (description, id, key) = match (command.text("schedule_id")?, command.text("key")?) {
        (Some(text), None) => {
            let id = text.parse().map_err(|_| {
                ProtocolError::bad_argument(format!(
                    "{} is not a schedule id; use schedules to list them",
                    quote(&text)
                ))
            })?;
            (text.into_owned(), Some(id), None)
        }
        (None, Some(key)) => {
            let channel = &call.channel()?;
            call.authorize(Permission::Write, channel)?;
            let scoped = scoped_key(&server.key_scope(caller), channel, check_key(&key)?);
            (format!("{key} in {channel}"), None, Some(scoped))
        }
        _ => {
            return Err(ProtocolError::bad_argument(
                "cancel requires either schedule_id, or channel and key",
            ));
        }
    };
    match cancel_schedule(server, caller, key, id, None).await? {
        Some(schedule) => Ok(text_reply(format!("canceled {}", schedule.id))),
        None => Err(ProtocolError::bad_argument(format!(
            "schedule {description} does not exist; use schedules to list them"
        ))),
    }
}

/// Cancels the schedule that has the ntfy sequence id `sequence` in a channel, if there is one.
///
/// Returns `true` if `sequence` was the id of the canceled schedule itself. In that case,
/// no notification with this sequence id has been published.
///
/// # Errors
/// `not-allowed` if the caller may not write to the channel, or if the id belongs to another
/// sender's schedule.
pub async fn cancel_notification(
    server: &Server,
    caller: &Caller,
    channel: &str,
    sequence: &str,
) -> Result<bool> {
    let channel = validate_channel_name(channel)?;
    server.authorize(caller, Permission::Write, channel)?;

    let key = scoped_key(&server.key_scope(caller), channel, sequence);
    let id = sequence.parse().ok();
    let canceled = cancel_schedule(server, caller, Some(key), id, Some(channel)).await?;
    Ok(canceled.is_some_and(|schedule| Some(schedule.id) == id))
}

/// Cancels the schedule with the scoped `key` or, failing that, the one with `id`. `channel`
/// restricts the lookup by id.
///
/// Returns `None` if no schedule matches, or if it is already being published.
async fn cancel_schedule(
    server: &Server,
    caller: &Caller,
    key: Option<String>,
    id: Option<MessageId>,
    channel: Option<&str>,
) -> Result<Option<ScheduleEnvelope>> {
    let schedules = &server.schedules;
    let tenant = caller.client()?.tenant();
    let mut found = match key {
        Some(key) => schedules.by_key(key, tenant).await?,
        None => None,
    };
    if found.is_none()
        && let Some(id) = id
        && let Some(schedule) = schedules.by_id(id, tenant).await?
        && channel.is_none_or(|name| name == schedule.channel)
        && may_know_of(&server.access, caller, &schedule.channel)
    {
        authorize_cancel(server, caller, &schedule)?;
        found = Some(schedule);
    }
    let Some(schedule) = found else {
        return Ok(None);
    };
    Ok(schedules.cancel(&schedule).await?.then_some(schedule.value))
}

/// Returns `true` if the caller may read or write a channel. To other callers, its schedules do not
/// exist.
fn may_know_of(access: &AccessControl, caller: &Caller, channel: &str) -> bool {
    let login = caller.login.as_deref();
    access.may(login, Permission::Read, channel) || access.may(login, Permission::Write, channel)
}

/// Fails with `not-allowed` unless the caller is an admin, or owns the schedule and may write to
/// its channel.
fn authorize_cancel(server: &Server, caller: &Caller, schedule: &Schedule) -> Result<()> {
    server.authorize(caller, Permission::Write, &schedule.channel)?;
    let ScheduleEnvelope { sender, from, .. } = &schedule.value;
    let is_owner = match sender.principal() {
        Principal::Anonymous if server.access.has_accounts() => {
            let own = network(caller.client()?.ip());
            matches!(sender, ScheduleSender::Address(ip) if network(*ip) == own)
        }
        // A generated name is lost when its connection closes. Any client with write access may
        // therefore cancel schedules that were created under such a name.
        Principal::Anonymous => {
            from.eq_ignore_ascii_case(caller.name.as_str()) || from.starts_with(ANONYMOUS_PREFIX)
        }
        owner => owner.namespace() == caller.principal().namespace(),
    };
    if is_owner || server.access.is_admin(caller.login.as_deref()) {
        return Ok(());
    }
    let message = format!("this schedule belongs to {from}; only {from} or an admin can cancel it");
    Err(ProtocolError::new(Code::NotAllowed, message))
}

impl Server {
    /// Publishes a due schedule with the current permissions of its sender, and removes it from the
    /// queue. `lease` is this server's claim on the schedule.
    ///
    /// # Errors
    /// `not-allowed` if the sender was revoked or may no longer write to the channel, and any error
    /// of [`Server::authorize_message`] or [`Server::publish_message`].
    fn publish_scheduled(
        &self,
        schedule: &Schedule,
        lease: Lease,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let access = &self.access;
        let ScheduleEnvelope { sender, from, .. } = &schedule.value;
        check_not_revoked(sender, access)?;
        let login = access.login(sender.principal());
        let from = ClientName::parse(from)?;
        let caller = Caller::deferred(from, login.into(), access, turn.now.wall)?;
        turn.record_command();
        let mut message =
            self.authorize_message(&caller, &schedule.channel, &schedule.message, turn.now)?;
        message.job = Some(lease);
        self.publish_message(message, turn)
    }

    /// Deletes the schedules of revoked principals and of banned anonymous clients. Fails with
    /// `storage`.
    async fn delete_revoked_schedules(&self) -> Result<()> {
        let schedules = &self.schedules;
        let is_revoked = |sender: &ScheduleSender| check_not_revoked(sender, &self.access).is_err();
        let mut senders = schedules.senders().await?;
        senders.retain(is_revoked);
        if senders.is_empty() {
            return Ok(());
        }

        // A credential that is not in the cache yet appears to be revoked, so refresh the cache and
        // check again.
        self.accounts.acl.refresh().await?;
        senders.retain(is_revoked);
        let deleted = schedules.delete_by_senders(&senders).await?;
        if deleted > 0 {
            log::warn!(schedules = deleted; "canceled the schedules of revoked credentials");
        }
        Ok(())
    }
}

fn check_not_revoked(sender: &ScheduleSender, access: &AccessControl) -> Result<()> {
    let now = clock::timestamp();
    match sender {
        ScheduleSender::Address(ip) => access.check_address(*ip, now),
        ScheduleSender::Principal(principal) => access.check_not_revoked(principal, now),
    }
}
