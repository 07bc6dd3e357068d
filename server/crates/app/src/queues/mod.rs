//! Commands for consumer groups with acknowledgments. [`tasks`] dispatches their jobs.

mod backfill;
mod create;
pub(crate) mod db;
mod dead_letters;
pub mod job;
pub(crate) mod tasks;

use crate::context::{Call, Outcome, OwnedCall, Result, Server, reply_done, text_reply};
use hubbub_broker::groups::{
    Disposition, GroupDefinition, GroupId, GroupKey, OnCommit, unknown_delivery,
};
use hubbub_broker::{MemberConfig, PendingCommand};
use hubbub_cluster::rpc::Procedure;
use hubbub_shared::duration;
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::names::direct::is_personal_channel;
use hubbub_shared::names::{Pattern, is_inbox, is_server_local, quote, validate_channel_name};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::Feedback;
use hubbub_shared::protocol::limits::{MAX_IN_FLIGHT, MAX_JOB_TIME};
use hubbub_shared::protocol::reply::{GroupInfo, GroupsReply, Reply, RetryReply};
use hubbub_store::hints::Hint;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The default ack timeout, as documented in the protocol.
const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(30);
/// The default number of delivery attempts, as documented in the protocol.
const DEFAULT_ATTEMPTS: u64 = 5;
/// The largest allowed value of `attempts`.
const MAX_ATTEMPTS: u64 = 1_000_000;

/// Returns the ID and the number of members of each group that has members on a peer.
const MEMBER_COUNTS: Procedure<(), Vec<(GroupId, usize)>> = Procedure::bulk("group-members");
/// Adds newly committed groups to a peer's cache. Messages that are published through that peer then
/// reach them.
const ADD_GROUPS: Procedure<Vec<GroupDefinition>, ()> = Procedure::new("add-groups");

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&MEMBER_COUNTS, |server, ()| async move {
        Ok(server.broker.groups.member_counts())
    });
    server.serve_procedure(&ADD_GROUPS, add_groups);
}

async fn add_groups(server: Arc<Server>, groups: Vec<GroupDefinition>) -> Result<()> {
    let broker = &server.broker;
    let mut turn = server.writer.turn();
    for group in groups {
        if broker.groups.get(group.id).is_none() {
            broker.groups.add(group, &broker.channels, &mut turn)?;
        }
    }
    Ok(())
}

/// Parses the consumer options of `subscribe`. Returns `None` unless `ack=on` is set.
pub(super) fn parse_consumer_config(
    command: &Command<'_>,
    has_group: bool,
) -> Result<Option<MemberConfig>> {
    let number = |name: &str, default: u64, max: u64| match command.number(name)? {
        Some(number) if !(1..=max).contains(&number) => Err(ProtocolError::bad_argument(format!(
            "{name} must be a number from 1 to {max}, not {number}"
        ))),
        number => Ok(number.unwrap_or(default)),
    };

    if command.flag("ack")? != Some(true) {
        for name in ["in_flight", "wait", "attempts"] {
            if command.value(name).is_some() {
                let message = format!("{name} requires ack=on");
                return Err(ProtocolError::bad_argument(message));
            }
        }
        return Ok(None);
    }
    if !has_group {
        return Err(ProtocolError::bad_argument("ack=on requires group=NAME"));
    }
    Ok(Some(MemberConfig {
        max_in_flight: number("in_flight", 1, MAX_IN_FLIGHT)? as usize,
        // `wait` is the protocol's name for the ack timeout.
        ack_timeout: parse_duration(command, "wait")?
            .filter(|wait| !wait.is_zero())
            .unwrap_or(DEFAULT_ACK_TIMEOUT),
        max_attempts: number("attempts", DEFAULT_ATTEMPTS, MAX_ATTEMPTS)? as u32,
    }))
}

/// Creates the groups that a `subscribe` names, unless they exist. See [`create::ensure_groups`].
pub(super) async fn create_groups(
    call: &Arc<OwnedCall>,
    patterns: &[Pattern],
    group: &Arc<str>,
    backfill_after: Option<Hlc>,
) -> Result<()> {
    let key = |pattern: &Pattern| (pattern.clone(), group.clone());
    let mut keys: Vec<GroupKey> = patterns.iter().map(key).collect();
    keys.sort();
    keys.dedup();
    if validate_channel_name(&format!("$dead.{group}")).is_err() {
        let message = format!(
            "invalid group name {}: it must be valid in a channel name, because dead letters are \
             published to $dead.GROUP",
            quote(group)
        );
        return Err(ProtocolError::new(Code::BadName, message));
    }

    for (pattern, _) in &keys {
        if is_personal_channel(pattern.as_str()) {
            let message = "direct conversations cannot have groups with ack=on";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        if is_server_local(pattern.as_str()) || is_inbox(pattern.as_str()) {
            let message = format!(
                "{pattern} cannot have groups with ack=on, because its messages are not stored"
            );
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
    }
    create::ensure_groups(call.clone(), keys, backfill_after).await
}

/// Parses an optional duration argument, such as `30s`.
fn parse_duration(command: &Command<'_>, name: &str) -> Result<Option<Duration>> {
    let Some(text) = command.text(name)? else {
        return Ok(None);
    };
    match duration::parse(&text) {
        Ok(value) if value <= MAX_JOB_TIME => Ok(Some(value)),
        _ => {
            let message = format!(
                "{name} must be a duration of at most a day, such as 30s or 5m, not {}",
                quote(&text)
            );
            Err(ProtocolError::bad_argument(message))
        }
    }
}

/// Ends a delivery. The reply is sent after the commit, and its text starts with `action`.
///
/// JSON clients may pipeline these commands, so that they share a commit.
fn complete(call: Call<'_>, disposition: Disposition, action: &str) -> Result<Outcome> {
    let delivery = call.command.required("delivery")?;
    let client = call.caller.client()?;
    let broker = call.server.broker.clone();
    let pending = PendingCommand::new(client);
    let id = call.command.id.map(str::to_owned);
    let delivery_id = delivery.to_string();
    let reply = text_reply(format!("{action} {delivery}"));
    let on_commit: OnCommit = Box::new(move |result, turn| {
        let client = pending.client();
        let id = id.as_deref();
        match result {
            Ok(true) => broker.send(client, &Outgoing::Ok(id, &reply), 0, turn),
            Ok(false) => broker.send_error(client, id, &unknown_delivery(&delivery_id), turn),
            Err(_) => {
                let message = "the database has not stored this acknowledgment yet; the server \
                               will retry, but the message may be redelivered";
                let error = ProtocolError::new(Code::Storage, message);
                broker.send_error(client, id, &error, turn)
            }
        };
        broker.counters.deferred_replies.add(1);
    });
    let deliveries = &call.server.broker.groups.deliveries;
    deliveries.complete(client, &delivery, disposition, on_commit)?;
    Ok(Outcome::Deferred)
}

pub(super) fn ack(call: Call<'_>) -> Result<Outcome> {
    complete(call, Disposition::Ack, "acknowledged")
}

pub(super) fn nack(call: Call<'_>) -> Result<Outcome> {
    let delay = parse_duration(call.command, "delay")?.unwrap_or_default();
    complete(call, Disposition::Retry(delay), "rejected")
}

pub(super) fn release(call: Call<'_>) -> Result<Outcome> {
    complete(call, Disposition::Release, "released")
}

/// Restarts the ack timeout of a job that is still being processed.
pub(super) fn working(call: Call<'_>) -> Result<Outcome> {
    let delivery = call.command.required("delivery")?;
    let deliveries = &call.server.broker.groups.deliveries;
    deliveries.extend_deadline(call.caller.client()?, &delivery, call.turn.now.instant)?;
    reply_done(format!("extended the ack timeout of {delivery}"))
}

/// Lists the groups and their job counts from the database. Member counts are gathered from all
/// servers.
pub(super) async fn groups(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    let visibility = call.visibility();
    let read = call.query(move |sql, _| {
        let mut rows = HashMap::new();
        for group in db::all(sql)? {
            if visibility.includes(SubjectKind::Channel, &group.pattern) {
                let (waiting, in_flight) = db::count_jobs(sql, group.queue)?;
                let info = GroupInfo {
                    group: group.name,
                    channel: group.pattern,
                    members: 0,
                    waiting,
                    in_flight,
                };
                rows.insert(group.queue, info);
            }
        }
        Ok(rows)
    });
    let mut rows = read.await?;

    let timeout = server.cluster.peer_timeout;
    let remote = call.wait_for_peers(&MEMBER_COUNTS, &(), timeout).await?;
    let local = server.broker.groups.member_counts();
    for (id, members) in remote.results.into_iter().flatten().chain(local) {
        if let Some(row) = rows.get_mut(&id) {
            row.members += members as u64;
        }
    }
    let mut groups: Vec<_> = rows.into_values().collect();
    groups.sort_by(|a, b| (&a.group, &a.channel).cmp(&(&b.group, &b.channel)));
    let missing = remote.missing;
    Ok(Reply::Groups(GroupsReply { groups, missing }))
}

/// Deletes a group with its jobs, or retries its dead letters.
pub(super) async fn group(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let command = &call.command();
    let is_delete = command.choice("action", &["delete", "retry"])? == Some("delete");
    let key: GroupKey = (
        Pattern::parse(&command.required("channel")?)?,
        command.required("group")?.into(),
    );
    let store = &server.store;
    let Some(group) = server.broker.groups.find(&key) else {
        let message = format!(
            "{} has no group {} with ack=on; use groups to list them",
            key.0,
            quote(&key.1)
        );
        return Err(ProtocolError::bad_argument(message));
    };
    let login = call.login();
    server.authorize_join(login, &key)?;

    if !is_delete {
        let retry =
            backfill::retry_dead_letters(store, group, &server.access.private, call.tenant().id);
        let retried = retry.await? as u64;
        let (pattern, name) = &key;
        let count = pluralize(retried, "dead letter");
        let feedback = Feedback::new(format!("retried {count} of the group {name} of {pattern}"));
        return Ok(Reply::Retry(RetryReply { retried, feedback }));
    }

    // All anonymous clients share one identity, so none of them counts as the owner.
    let owner = server.group_owner(&key);
    let is_owner = caller.is_authenticated()
        && owner.is_some_and(|owner| owner.namespace() == caller.principal().namespace());
    if server.access.has_accounts() && !is_owner && !server.access.is_admin(login) {
        let message = "only the owner of a group or an admin can delete it";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    let id = group.id;
    call.transact(move |sql, call| db::delete(call.lock_hub(sql)?, id))
        .await?;
    let (pattern, name) = key;
    call.audit(&format!("group/{pattern}/{name}"), "deleted");
    store.hints.broadcast(Hint::Groups);
    call.turn(|turn| {
        server
            .broker
            .groups
            .remove(&group, &server.broker.channels, turn)
    });
    Ok(text_reply(format!("deleted the group {name} of {pattern}")))
}
