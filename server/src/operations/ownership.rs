//! Ownership of channels and consumer groups.
//!
//! ACLs grant reading and publishing. Erasing a channel's history, or consuming messages on behalf of other
//! subscribers, takes more than that, and is authorized here.

use super::context::{ask_then, Asker, Call, Caller, Outcome, Result, Server};
use crate::access::digest;
use crate::cluster::lists;
use crate::cluster::questions::{Question, DISK_DEADLINE};
use crate::services::{Answers, Asked, LookUp};
use hubbub_hub::groups::Key;
use hubbub_hub::{Batch, Client, Hub, Login, Principal, Since, Subscription};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::limits::MAX_NAME_BYTES;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::HistoryReply;
use std::sync::Arc;

/// Checks that the caller is an admin, or created the channel on this connection and may read it.
pub(super) fn check_owner(server: &Server, caller: &Caller, channel: &str, action: &str) -> Result<()> {
    let is_creator =
        caller.client.as_ref().is_some_and(|client| server.hub.channels.is_owner(channel, client));
    if server.access.is_admin(caller.login.as_deref())
        || is_creator && caller.may(Right::Read, Kind::Channel, channel, &server.access).is_ok()
    {
        return Ok(());
    }
    let message = format!("only an admin, or the connection that created the channel, can {action}");
    Err(Refusal::new(Code::NotAllowed, message))
}

/// Finds out whether a channel is unused, and then runs `finish`. Creating an unused channel makes the caller its owner.
///
/// A channel that is absent from memory may have history in the database or on another server, so these are asked too.
/// If one does not answer, the channel counts as used.
pub(super) fn with_is_unused(
    call: Call<'_>,
    channel: &str,
    finish: impl Fn(Asker<'_>, bool) -> Result<Outcome> + Send + Sync + 'static,
) -> Result<Outcome> {
    let Server { hub, access, services, cluster, .. } = call.server;
    if access.is_plain() || access.is_admin(call.caller.login.as_deref()) {
        return finish(call.asker(), hub.channels.find(channel).is_none());
    }

    let (channel, since, limit) = (channel.to_owned(), Since::Start, 1);
    let look_up =
        services.archive.get().map(|_| LookUp::Last { channel: channel.clone(), since, limit, window: None });
    let to = Asked { look_up, ..cluster.everyone() };
    let is_unused = is_unused_here(hub, &channel, call.batch) && to.missing.is_empty();
    if !is_unused || to.is_nobody() {
        return finish(call.asker(), is_unused);
    }

    let collect = |from: Answers<'_>| {
        let is_empty = |answer: &str| serde_json::from_str(answer).is_ok_and(has_no_messages);
        from.missing.is_empty() && from.answers.iter().all(|answer| answer.as_deref().is_ok_and(is_empty))
    };
    let question = Question::History { channel: channel.clone(), limit, since };
    ask_then(call.asker(), &question, to, DISK_DEADLINE, collect, move |asker, are_empty| {
        asker.caller.may(Right::Write, Kind::Channel, &channel, &asker.server.access)?;
        let is_unused = are_empty && is_unused_here(&asker.server.hub, &channel, asker.batch);
        finish(asker, is_unused)
    })
}

fn is_unused_here(hub: &Hub, name: &str, batch: &mut Batch) -> bool {
    hub.channels.history.rule(name).is_none()
        && hub.channels.find(name).is_none_or(|channel| channel.kept().is_none())
        && has_no_messages(lists::history(hub, name, 1, Since::Start, batch).0)
}

fn has_no_messages(history: Option<HistoryReply>) -> bool {
    history.is_none_or(|history| history.messages.is_empty() && !history.truncated)
}

impl Server {
    /// Checks that a reader of its pattern may consume the jobs of a group with acknowledgement.
    pub(super) fn may_join(&self, login: Option<&Login>, key: &Key) -> Result<()> {
        let (pattern, group) = key;
        if self.access.is_plain() || self.access.is_admin(login) {
            return Ok(());
        }
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        let is_anonymous = *principal == Principal::Anonymous;

        let message = match self.group_owner(key) {
            Some(owner) if owner.namespace() == principal.namespace() => return Ok(()),
            None if self.may_write(principal, pattern) => return Ok(()),
            None if is_anonymous => {
                format!("a group with ack=on needs an account or write access to {pattern}; log in first")
            }
            None => format!(
                "the group {group} has no owner; join it once with read-write access to {pattern}, or choose another name"
            ),
            Some(owner)
                if !is_anonymous && self.may_write(principal, pattern) && self.may_write(&owner, pattern) =>
            {
                return Ok(());
            }
            Some(_) => format!(
                "the group {group} belongs to another account; choose another name, \
                 or share it between accounts that all have read-write access to {pattern}"
            ),
        };
        Err(Refusal::new(Code::NotAllowed, message))
    }

    /// Returns the owner of a group, unless it has none or the account was deleted.
    pub(super) fn group_owner(&self, key: &Key) -> Option<Principal> {
        self.hub.groups.find(key)?.owner().filter(|owner| self.access.records().check_current(owner).is_ok())
    }

    /// Returns the internal name of a group without acknowledgement: a NATS queue group or an MQTT shared subscription.
    ///
    /// A member takes messages away from the other members. So accounts share a group only if they may write to its
    /// channels, and the groups of other principals are private to them.
    pub fn queue_group(&self, client: &Client, pattern: &Pattern, group: &Arc<str>) -> Arc<str> {
        if !self.may_share_groups(client, pattern) {
            return digest(&[&client.principal().namespace(), group]).into();
        }
        // No client can spell the name of a private group, because a name of that length is always hashed.
        if group.len() < MAX_NAME_BYTES {
            return group.clone();
        }
        digest(&["*", group]).into()
    }

    /// Moves a subscription into the group that the client's current rights select, if that is another one.
    pub(super) fn regroup(&self, client: &Arc<Client>, subscription: &Subscription, batch: &mut Batch) {
        let (Some(name), Some(current)) = (&subscription.group_name, &subscription.group) else { return };
        let group = self.queue_group(client, &subscription.pattern, name);
        if group == *current {
            return;
        }

        let (channels, max) = (&self.hub.channels, self.hub.limits.max_subscriptions);
        let moved = Subscription { group: Some(group), ..subscription.clone() };
        if channels.subscribe(client, moved, max, batch.now).is_err() {
            self.revoke_subscription(client, &subscription.pattern, batch);
        }
    }

    fn may_share_groups(&self, client: &Client, pattern: &Pattern) -> bool {
        let principal = client.principal();
        let is_trusted = principal != Principal::Anonymous || !self.access.has_accounts();
        self.access.is_plain() || is_trusted && self.may_write(&principal, pattern)
    }

    pub(super) fn may_write(&self, principal: &Principal, pattern: &Pattern) -> bool {
        let login = self.access.login(principal.clone());
        self.access.allows(Some(&login), Right::Write, Kind::Channel, pattern.as_str())
    }
}
