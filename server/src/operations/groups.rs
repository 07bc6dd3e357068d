//! The commands of consumer groups with acknowledgement. [`crate::groups`] dispatches their jobs.

use super::context::{ask, done, later, Call, Outcome, Result};
use super::membership::{Join, Opening};
use crate::access::View;
use crate::cluster::hints::Hint;
use crate::cluster::questions::Question;
use hubbub_hub::groups::{unknown_delivery, GroupId, Key, OnCommit};
use hubbub_hub::{is_servers_own, PendingCommand, Principal, Terms};
use hubbub_shared::access::Kind;
use hubbub_shared::command::Command;
use hubbub_shared::duration;
use hubbub_shared::encoding::Out;
use hubbub_shared::limits::{MAX_IN_FLIGHT, MAX_JOB_TIME};
use hubbub_shared::names::{channel_str, is_inbox, quote, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Done, GroupInfo, GroupsReply, Reply, RetryReply};
use hubbub_store::repository::groups as repository;
use std::collections::HashMap;
use std::time::Duration;

/// How long a member may take, if it does not say. Protocol.
const WAIT: Duration = Duration::from_secs(30);
/// How often a message is tried, if a member does not say. Protocol.
const ATTEMPTS: u64 = 5;
/// The most attempts. A guess.
const MAX_ATTEMPTS: u64 = 1_000_000;

/// On which terms a new member acknowledges messages; `None` if it does not.
pub(super) fn terms(command: &Command<'_>, has_group: bool) -> Result<Option<Terms>> {
    let number = |name: &str, otherwise: u64, most: u64| match command.number(name)? {
        Some(number) if !(1..=most).contains(&number) => {
            Err(Refusal::bad_argument(format!("{name} must be a number from 1 to {most}, not {number}")))
        }
        number => Ok(number.unwrap_or(otherwise)),
    };
    if command.flag("ack")? != Some(true) {
        let only = ["in_flight", "wait", "attempts"].into_iter().find(|name| command.value(name).is_some());
        return match only {
            Some(name) => Err(Refusal::bad_argument(format!("{name} needs ack=on"))),
            None => Ok(None),
        };
    }
    if !has_group {
        return Err(Refusal::bad_argument("ack=on needs group=NAME: it is for messages that members share"));
    }
    Ok(Some(Terms {
        in_flight: number("in_flight", 1, MAX_IN_FLIGHT)? as usize,
        wait: time(command, "wait")?.filter(|wait| !wait.is_zero()).unwrap_or(WAIT),
        attempts: number("attempts", ATTEMPTS, MAX_ATTEMPTS)? as u32,
    }))
}

/// Creates the groups that a `subscribe` names, if necessary, and then calls `join`.
pub(super) fn open(call: Call<'_>, mut keys: Vec<Key>, since_ms: Option<i64>, join: Join) -> Result<Outcome> {
    keys.sort();
    keys.dedup();
    let Some((_, group)) = keys.first() else { return join(call.asker()) };
    if channel_str(&format!("$dead.{group}")).is_err() {
        let message = format!(
            "the group {} must have a name that a channel could have: what it cannot do goes to $dead.GROUP",
            quote(group)
        );
        return Err(Refusal::new(Code::BadName, message));
    }
    call.caller.client()?;
    for (pattern, _) in &keys {
        if is_servers_own(pattern.as_str()) || is_inbox(pattern.as_str()) {
            let message = format!("{pattern} cannot have groups with ack=on; its messages are not kept");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
    }
    Opening { keys, since_ms, join }.run(call.asker())
}

/// A length of time, such as `30s`.
fn time(command: &Command<'_>, name: &str) -> Result<Option<Duration>> {
    let Some(text) = command.text(name)? else { return Ok(None) };
    match duration::parse(&text) {
        Ok(time) if time <= MAX_JOB_TIME => Ok(Some(time)),
        _ => {
            let message =
                format!("{name} must be a time such as 30s or 5m, at most a day, not {}", quote(&text));
            Err(Refusal::bad_argument(message))
        }
    }
}

/// Ends a delivery, and replies once that is committed. JSON clients may pipeline these, so that they share a commit.
fn complete(call: Call<'_>, retry_after: Option<Duration>, verb: &str) -> Result<Outcome> {
    let (client, delivery) = (call.caller.client()?, call.command.required("delivery")?);
    let on_commit: OnCommit = {
        let (hub, client, pending) = (call.server.hub.clone(), client.clone(), PendingCommand::new(client));
        let (id, delivery) = (call.command.id.map(str::to_owned), delivery.to_string());
        let reply = Reply::Done(Done { said: format!("{verb} {delivery}") });
        Box::new(move |result, batch| {
            match result {
                Ok(true) => hub.tell(&client, &Out::Ok(id.as_deref(), &reply), 0, batch),
                Ok(false) => hub.refuse(&client, id.as_deref(), &unknown_delivery(&delivery), batch),
                Err(_) => {
                    let message = "the database has not stored this answer yet; the server keeps trying, \
                        and the message may be delivered again";
                    hub.refuse(&client, id.as_deref(), &Refusal::new(Code::Storage, message), batch)
                }
            };
            // A draining server waits for this counter to change.
            hub.counters.replies.add(1);
            drop(pending);
        })
    };
    call.server.hub.groups.deliveries.complete(client, &delivery, retry_after, on_commit)?;
    Ok(Outcome::Later)
}

pub(super) fn ack(call: Call<'_>) -> Result<Outcome> {
    complete(call, None, "acknowledged")
}

pub(super) fn nack(call: Call<'_>) -> Result<Outcome> {
    let delay = time(call.command, "delay")?.unwrap_or_default();
    complete(call, Some(delay), "gave back")
}

pub(super) fn working(call: Call<'_>) -> Result<Outcome> {
    let delivery = call.command.required("delivery")?;
    call.server.hub.groups.deliveries.extend(call.caller.client()?, &delivery, call.batch.now.instant)?;
    done(format!("more time for {delivery}"))
}

/// Lists the groups and their jobs from the database. Only the members are counted by each server.
pub(super) fn groups(call: Call<'_>) -> Result<Outcome> {
    let Ok(engine) = call.server.engine() else {
        return Ok(Outcome::Reply(Reply::Groups(GroupsReply::default())));
    };
    let view = View::new(&call.server.access, call.caller.login.clone());
    let read = engine.store.query(call.server.tenant_of(call.caller).id, move |sql| {
        let mut rows = Vec::new();
        for group in
            repository::all(sql)?.into_iter().filter(|group| view.shows(Kind::Channel, &group.pattern))
        {
            let (waiting, in_flight) = repository::count_jobs(sql, group.queue)?;
            let info =
                GroupInfo { group: group.name, channel: group.pattern, members: 0, waiting, in_flight };
            rows.push((group.queue, info));
        }
        Ok(rows)
    });

    later(call.asker(), read, |asker, rows| {
        let mut rows: HashMap<GroupId, GroupInfo> = rows?.into_iter().collect();
        let to = asker.server.cluster.everyone();
        ask(asker, &Question::GroupMembers, to, move |from| {
            let answers = from.answers.iter().flatten();
            let remote =
                answers.filter_map(|answer| serde_json::from_str::<Vec<(GroupId, usize)>>(answer).ok());
            for (id, members) in remote.flatten().chain(from.hub.groups.member_counts()) {
                if let Some(row) = rows.get_mut(&id) {
                    row.members += members as u64;
                }
            }
            let mut groups: Vec<_> = rows.into_values().collect();
            groups.sort_by(|a, b| (&a.group, &a.channel).cmp(&(&b.group, &b.channel)));
            Ok(Reply::Groups(GroupsReply { groups, missing: from.missing }))
        })
    })
}

/// Deletes a group with its jobs, or retries its dead letters.
pub(super) fn group(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, .. } = &call;
    let is_delete = command.choice("action", &["delete", "retry"])? == Some("delete");
    let key: Key = (Pattern::parse(&command.required("channel")?)?, command.required("group")?.into());
    let engine = server.engine()?.clone();
    let Some(group) = server.hub.groups.find(&key) else {
        let message = format!("{} has no group {} with ack=on; groups lists them", key.0, quote(&key.1));
        return Err(Refusal::bad_argument(message));
    };
    let login = caller.login.as_deref();
    server.may_join(login, &key)?;

    if !is_delete {
        let tenant = server.tenant_of(caller).id;
        let retry = async move { engine.retry_dead_letters(group, tenant).await };
        return later(call.asker(), retry, |_, retried| {
            Ok(Outcome::Reply(Reply::Retry(RetryReply { retried: retried? as u64 })))
        });
    }

    // Anonymous clients share one identity, so none of them is the owner.
    let principal = caller.principal();
    let is_owner = *principal != Principal::Anonymous
        && server.group_owner(&key).is_some_and(|owner| owner.namespace() == principal.namespace());
    if server.access.has_accounts() && !is_owner && !server.access.is_admin(login) {
        return Err(Refusal::new(Code::NotAllowed, "only the owner of a group or an admin can delete it"));
    }
    let id = group.id;
    let delete = async move {
        engine.store.transact(move |sql| repository::delete(sql, id)).await?;
        engine.hints.announce(Hint::Groups);
        Ok(())
    };
    later(call.asker(), delete, move |asker, deleted: Result<()>| {
        deleted?;
        let hub = &asker.server.hub;
        hub.groups.remove(&group, &hub.channels, asker.batch);
        done(format!("deleted the group {} of {}", key.1, key.0))
    })
}
