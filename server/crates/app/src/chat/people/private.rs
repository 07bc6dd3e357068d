//! The `private` and `members` commands.

use super::admit_change;
use crate::accounts::no_such_account;
use crate::accounts::ownership::{ChannelPrivileges, already_owned, check_takeover, is_unused};
use crate::channels::metadata::ChannelUpdate;
use crate::channels::team::TEAM_RETENTION;
use crate::chat::db::conversations;
use crate::context::{OwnedCall, Result, Server, SqlResult};
use crate::paging::{alerts, monitors};
use crate::schedules;
use hubbub_auth::records::{AclChanges, EVERYONE, Invitation, PrivateChannel, Role};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_broker::{Now, SubscriberSet};
use hubbub_shared::names::{fold_case, is_inbox, is_system_channel, overlap, quote};
use hubbub_shared::protocol::access::{Access, Permission, Rule, SubjectKind, is_push_topic};
use hubbub_shared::protocol::conversation::ConversationChange;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, Warning, WarningCode};
use hubbub_shared::protocol::limits::{
    MAX_LIST_ROWS, MAX_PRIVATE_CHANNELS, MAX_PRIVATE_CHANNELS_PER_ACCOUNT, MAX_PRIVATE_MEMBERS,
};
use hubbub_shared::protocol::people::MembersReply;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::messages::{channels, history};
use hubbub_store::{HlcRange, Reader};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A change to a private channel.
#[derive(Clone)]
struct PrivacyChange {
    call: Arc<OwnedCall>,
    channel: String,
    /// The case-folded name of the caller's account, or `None` for the operator.
    caller: Option<String>,
    /// The case-folded names of the accounts to add or remove.
    names: BTreeSet<String>,
    /// Whether an admin creates the channel with exactly these members, in place of any that it has.
    is_replacing: bool,
    /// Whether `create` must fail if the channel exists, even for its owner or an admin.
    is_exclusive: bool,
}

/// The stored state that determines whether the caller may make a channel private.
struct StoredUse {
    /// Whether the caller is the channel's owner or an admin.
    is_owner: bool,
    /// Whether anybody but the caller has the channel's monitor, an unresolved alert or a scheduled
    /// message. Privacy would hide the alerts from wildcard routes, and could reject the message.
    has_other_users: bool,
    /// Whether a non-admin has chosen the channel's retention.
    has_user_retention: bool,
    /// Whether the channel has settings, messages or jobs.
    has_data: bool,
    /// The accounts that follow the channel, but will not be members.
    other_followers: Vec<String>,
}

pub(crate) async fn private(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let action = command.choice("action", &["create", "add", "remove", "off"])?;
    let channel = call.channel()?;
    if is_system_channel(&channel) || is_inbox(&channel) {
        let message = "system channels and inboxes cannot be private; use a name such as leads";
        return Err(ProtocolError::new(Code::BadChannel, message));
    }
    if action == Some("create") && is_push_topic(&channel) {
        call.require_admin("making a UnifiedPush topic private")?;
    }
    let names = command.words("members")?;
    if names.len() > MAX_PRIVATE_MEMBERS {
        return Err(too_many_members(&channel));
    }
    let is_replacing = command.flag("replace")? == Some(true) && action == Some("create");
    if is_replacing {
        call.require_admin("replacing the members of a private channel")?;
    }
    let request = PrivacyChange {
        call: call.clone(),
        channel,
        caller: admit_change(&call)?.map(|name| fold_case(&name).into()),
        names: names.iter().map(|name| fold_case(name).into()).collect(),
        is_replacing,
        is_exclusive: command.flag("exclusive")? == Some(true),
    };

    let plan = match (action, request.names.is_empty()) {
        (Some("create"), _) => return create(&call, request).await,
        (Some("add"), false) => PrivacyChange::add,
        (Some("remove"), false) => PrivacyChange::remove,
        (Some("off"), true) => PrivacyChange::make_public,
        _ => {
            return Err(ProtocolError::bad_argument(
                "expected private add|remove CHANNEL NAME…, or private off CHANNEL",
            ));
        }
    };
    let planned = request.clone();
    let commit = call.change_acl(move |_, _, changes| plan(&planned, changes));
    let warnings = commit.await?;
    let channel = request.channel.clone();
    let change = match action {
        Some("remove") => ConversationChange::Removed { channel },
        _ => ConversationChange::Updated { channel },
    };
    for name in &request.names {
        call.announce_conversation(name, &change);
    }
    Ok(Reply::Members(
        describe_change(&call, request.channel, warnings).await?,
    ))
}

pub(crate) async fn members(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = call.channel()?;
    if is_system_channel(&channel) {
        let message = "system channels have no members; use a name such as general";
        return Err(ProtocolError::new(Code::BadChannel, message));
    }

    let name = channel.clone();
    let stored = call.query(move |sql, _| channels::get(sql, &name)).await;
    let privileges = ChannelPrivileges::of(&call.server, &call.caller, &channel);
    // The members of a private channel are known even while the database is down.
    let is_owner = stored.is_ok_and(|stored| privileges.check_owner(&stored.metadata, "").is_ok());
    let may_write = call.may(Permission::Write, &channel);
    let other_owner = call.server.outranked_private_owner(&call.caller, &channel);
    Ok(Reply::Members(MembersReply {
        may_write,
        may_set_retention: may_write
            && other_owner.is_none()
            && (privileges.is_trusted || is_owner),
        ..list_members(&call, channel).await?
    }))
}

/// Adds an account to a private channel, and returns whether it is new there. Fails with `too-many`
/// if the channel is full.
pub(crate) fn add_member(private: &mut PrivateChannel, channel: &str, name: &str) -> Result<bool> {
    let is_new = private.members.insert(fold_case(name).into());
    if private.members.len() > MAX_PRIVATE_MEMBERS {
        return Err(too_many_members(channel));
    }
    Ok(is_new)
}

/// Finds out whether the channel is in use, in the memory of all servers and in the database, and
/// then makes it private, permanent and durable.
async fn create(call: &Arc<OwnedCall>, mut request: PrivacyChange) -> Result<Reply> {
    if !request.is_replacing {
        request.names.extend(request.caller.clone());
        if request.names.is_empty() {
            let message = "name the members, as in: private create leads ann bob";
            return Err(ProtocolError::bad_argument(message));
        }
    }
    let server = &call.server;
    let channel = &request.channel;
    request.authorize()?;

    if request.is_exclusive {
        let conversations = &server.chat.conversations;
        conversations.flush_channels(vec![channel.clone()]).await?;
    }
    let is_unused = is_unused(call, channel).await?;
    let queried = request.clone();
    let stored = call.query(move |sql, _| queried.stored_use(sql)).await?;
    let exists = stored.has_data
        || !stored.other_followers.is_empty()
        || request.has_other_subscribers(server);
    if request.is_exclusive
        && (exists || stored.has_other_users || server.is_default_channel(channel))
    {
        return Err(already_exists(channel));
    }
    let is_free = is_unused && !exists;
    let is_admin = call.is_admin();
    let may_claim = is_admin
        || (stored.is_owner || is_free)
            && !stored.has_other_users
            && !request.is_configured(server);

    // By setting a retention, even the current one, an admin takes the channel over.
    let retention = match server.broker.channels.retention(channel) {
        Some(_) if !is_admin => None,
        Some(current) if !stored.has_user_retention => Some(current),
        _ => Some(TEAM_RETENTION),
    };
    let update = ChannelUpdate {
        retention: retention.map(Some),
        is_unused,
        ..ChannelUpdate::default()
    };
    // Create this future first, so that nothing changes if the server has no room for the channel.
    let make_durable = server.update_channel(Some(&call.caller), channel, update, Now::read())?;

    let old = server.access.cache().private_channel(channel).cloned();
    let mut affected = old.map(|old| old.members).unwrap_or_default();
    affected.extend(request.names.iter().chain(&stored.other_followers).cloned());

    let planned = request.clone();
    let others = stored.other_followers.clone();
    let commit = call.change_acl(move |_, _, changes| planned.create(may_claim, &others, changes));
    let mut warnings = commit.await?;
    warnings.extend(request.describe_nonreaders());
    let made_durable = make_durable.await;
    // Other followers remain only if they are admins, so let each client reload the conversation.
    let change = ConversationChange::Updated {
        channel: channel.clone(),
    };
    for name in &affected {
        call.announce_conversation(name, &change);
    }
    if let Err(ProtocolError { code, message, .. }) = made_durable {
        let message = format!("{channel} is now private, but could not be made durable: {message}");
        return Err(ProtocolError::new(code, message));
    }
    let reply = describe_change(call, request.channel, warnings).await;
    reply.map(Reply::Members)
}

impl PrivacyChange {
    /// Plans `private create`. If the channel is already private, this succeeds only if it ends up
    /// with exactly the requested owner and members, or if it replaces them.
    fn create(
        &self,
        may_claim: bool,
        other_followers: &[String],
        changes: &mut AclChanges,
    ) -> Result<()> {
        let cache = self.call.server.access.cache();
        let channel = &self.channel;
        self.authorize()?;
        if let Some(private) = cache.private_channel(channel) {
            if self.is_exclusive {
                return Err(already_exists(channel));
            }
            if self.is_replacing {
                return self.replace(private, changes);
            }
            if private.owner == self.caller && private.members.is_subset(&self.names) {
                return self.add(changes);
            }
            let access = &self.call.server.access;
            let owner = match private.owner.as_deref() {
                Some(name) if access.can_see(self.call.login(), SubjectKind::Person, name) => name,
                Some(_) => "another account",
                None => "the admins",
            };
            let what = format!("the private channel {channel}");
            let remedy = "choose another name, or check its members and add yours to them";
            return Err(already_owned(&what, owner, remedy));
        }
        if !may_claim {
            let message = format!(
                "{channel} is in use, so you cannot make it private; choose another name, or ask an \
                 admin"
            );
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        self.check_quota(&cache)?;

        let private = PrivateChannel {
            owner: self.caller.clone(),
            members: BTreeSet::new(),
        };
        self.add_to(private, changes)?;
        for name in other_followers {
            let role = cache.account(name).map(|account| account.role);
            if role != Some(Role::Admin) {
                changes.unfollowed.insert((name.clone(), channel.clone()));
            }
        }
        // An invitation to the public channel must not admit anybody to the private one.
        for (id, invitation) in cache.invitations() {
            if invitation.channels.contains(channel) {
                let mut invitation = Invitation::clone(invitation);
                invitation.channels.retain(|other| other != channel);
                changes.invitations.insert(id.to_owned(), Some(invitation));
            }
        }
        Ok(())
    }

    fn replace(&self, old: &PrivateChannel, changes: &mut AclChanges) -> Result<()> {
        for name in old.members.difference(&self.names) {
            changes
                .unfollowed
                .insert((name.clone(), self.channel.clone()));
        }
        let private = PrivateChannel {
            owner: self.caller.clone(),
            members: &old.members & &self.names,
        };
        self.add_to(private, changes)
    }

    /// Returns a warning if the rules keep some of the requested members from reading the channel.
    fn describe_nonreaders(&self) -> Option<Warning> {
        let access = &self.call.server.access;
        let cache = access.cache();
        let accounts = self.names.iter().filter_map(|name| cache.account(name));
        let nonreaders = accounts.filter(|it| !access.rules_allow_reading(it, &self.channel));
        let names = Vec::from_iter(nonreaders.map(|it| &*it.name)).join(", ");
        let message = format!("the rules do not let {names} read {}", self.channel);
        (!names.is_empty()).then(|| WarningCode::NoEffect.saying(message))
    }

    fn add(&self, changes: &mut AclChanges) -> Result<()> {
        self.authorize()?;
        self.add_to(self.find()?, changes)
    }

    fn remove(&self, changes: &mut AclChanges) -> Result<()> {
        let is_leaving = self.names.iter().eq(&self.caller);
        if !is_leaving {
            self.authorize()?;
        }
        let mut private = self.find()?;
        if !is_leaving {
            self.require_owner(&private, "remove other members")?;
        }

        for name in &self.names {
            // An admin who removes the owner takes the channel over, even if the owner has left.
            let is_takeover = !is_leaving && private.owner.as_ref() == Some(name);
            if is_takeover {
                private.owner.clone_from(&self.caller);
            }
            if !private.members.remove(name) && !is_takeover {
                let message = format!("{} is not a member of {}", quote(name), self.channel);
                return Err(ProtocolError::bad_argument(message));
            }
            changes
                .unfollowed
                .insert((name.clone(), self.channel.clone()));
        }
        changes.put_private_channel(&self.channel, private);
        Ok(())
    }

    fn make_public(&self, changes: &mut AclChanges) -> Result<()> {
        self.authorize()?;
        self.require_owner(&self.find()?, "make it public")?;
        changes.private_channels.insert(self.channel.clone(), None);
        Ok(())
    }

    /// Records the changes that store `private` with the requested accounts among its members.
    fn add_to(&self, mut private: PrivateChannel, changes: &mut AclChanges) -> Result<()> {
        let cache = self.call.server.access.cache();
        let channel = &self.channel;
        let access = &self.call.server.access;
        let login = self.call.login();
        for name in &self.names {
            // This comes first, so that the error does not reveal whether the account exists.
            if !access.can_see(login, SubjectKind::Person, name) {
                access.authorize(login, None, Permission::Write, SubjectKind::Person, name)?;
            }
            let Some(account) = cache.account(name) else {
                return Err(no_such_account(name, "people"));
            };
            if !self.is_replacing && !access.rules_allow_reading(account, channel) {
                let message = format!(
                    "the rules do not let {name} read {channel}; an admin can change that with: \
                     allow {name} {channel} read-write"
                );
                return Err(ProtocolError::new(Code::NotAllowed, message));
            }
            if add_member(&mut private, channel, name)? {
                changes.followed.insert((name.clone(), channel.clone()));
            }
        }
        changes.put_private_channel(channel, private);
        Ok(())
    }

    /// Checks that the caller may read and write the channel. If it is private, that implies being
    /// a member or an admin.
    fn authorize(&self) -> Result<()> {
        self.call.authorize(Permission::Read, &self.channel)?;
        self.call.authorize(Permission::Write, &self.channel)
    }

    fn find(&self) -> Result<PrivateChannel> {
        let channel = &self.channel;
        let cache = self.call.server.access.cache();
        cache.private_channel(channel).cloned().ok_or_else(|| {
            let message = format!("{channel} is not private, so it has no members to change");
            ProtocolError::new(Code::NoSuchChannel, message)
        })
    }

    fn require_owner(&self, private: &PrivateChannel, action: &str) -> Result<()> {
        let is_owner = self.caller.is_some() && self.caller == private.owner;
        if is_owner || self.call.is_admin() {
            return Ok(());
        }
        let channel = &self.channel;
        let message = format!("only the owner of {channel} or an admin can {action}");
        Err(ProtocolError::new(Code::NotAllowed, message))
    }

    fn check_quota(&self, cache: &AclCache) -> Result<()> {
        let is_own = |private: &&PrivateChannel| private.owner == self.caller;
        let message = if cache.private_channels().len() >= MAX_PRIVATE_CHANNELS {
            format!("the hub has reached its limit of {MAX_PRIVATE_CHANNELS} private channels")
        } else if !self.call.is_admin()
            && cache.private_channels().filter(is_own).count() >= MAX_PRIVATE_CHANNELS_PER_ACCOUNT
        {
            format!("you have created {MAX_PRIVATE_CHANNELS_PER_ACCOUNT} private channels")
        } else {
            return Ok(());
        };
        let message = format!("{message}; delete one, and make it public to release its name");
        Err(ProtocolError::new(Code::TooMany, message))
    }

    fn stored_use(&self, sql: &mut dyn Reader) -> SqlResult<StoredUse> {
        let PrivacyChange { call, channel, .. } = self;
        let stored = channels::get(sql, channel)?;
        check_takeover(sql, &call.server.access, call.login(), &stored)?;

        let privileges = ChannelPrivileges::of(&call.server, &call.caller, channel);
        let own = call.caller.principal().without_credential();
        let mut other_followers = conversations::followers(sql, channel)?;
        other_followers.retain(|name| !self.names.contains(name));
        let monitor = monitors::db::definition(sql, channel)?;
        Ok(StoredUse {
            is_owner: privileges.check_owner(&stored.metadata, "").is_ok(),
            has_other_users: monitor.is_some_and(|monitor| monitor.owner.as_ref() != Some(&own))
                || alerts::db::has_other_reporters(sql, channel, call.tenant())?
                || schedules::db::has_other_owners(
                    sql,
                    channel,
                    &call.caller.principal().namespace(),
                )?,
            has_user_retention: stored.metadata.disk_share.is_some(),
            // `is_used` overlooks messages that are still in SQLite's staging table.
            has_data: stored.is_used()
                || !history::newest(sql, channel, HlcRange::ALL, 1, usize::MAX)?.is_empty()
                || channels::has_pending_work(sql, channel)?,
            other_followers,
        })
    }

    /// Returns `true` if somebody other than the members subscribes to the channel's exact name.
    fn has_other_subscribers(&self, server: &Server) -> bool {
        let broker = &server.broker;
        let channel = self.channel.as_str();
        let local = broker.channels.find(channel).map(SubscriberSet::Channel);
        let local = local.map_or(Vec::new(), |set| set.clients(MAX_LIST_ROWS));
        let is_member = |name: &str| self.names.contains(&*fold_case(name));
        // The accounts of a peer's subscribers are unknown.
        broker.channels.is_subscribed_on_peer(channel)
            || local
                .iter()
                .any(|client| !client.account().is_some_and(|name| is_member(&name)))
    }

    /// Returns `true` if the hub is set up to use the channel: it is a default channel, it has a
    /// consumer group, a route or a policy, or somebody else is expected to publish there.
    fn is_configured(&self, server: &Server) -> bool {
        let groups = server.broker.groups.all();
        let table = server.delivery.table();
        let sources = table.destinations().filter_map(|route| route.source());
        let policies = table.policies.iter().flat_map(|policy| &policy.channels);
        let consumed = groups.iter().map(|group| group.pattern());
        let mut patterns = consumed.chain(sources).chain(policies);
        self.has_other_publisher(&server.access)
            || patterns.any(|pattern| self.is_named_by(pattern.as_str()))
            || server.is_default_channel(&self.channel)
    }

    /// Returns `true` if somebody else has a `write` rule that names the channel. For a program or a
    /// restricted token, `read-write` counts too.
    fn has_other_publisher(&self, access: &AccessControl) -> bool {
        // Other members get no exemption, because the caller could remove them afterward.
        let is_caller = |name: &str| self.caller.as_deref() == Some(&*fold_case(name));
        let publishes = |rules: &[Rule], is_script: bool| {
            rules.iter().any(|Rule { access, subject }| {
                (*access == Access::Write || is_script && *access == Access::ReadWrite)
                    && subject.kind == SubjectKind::Channel
                    && self.is_named_by(&subject.pattern)
            })
        };

        let cache = access.cache();
        let has_rule = publishes(cache.rules_of(EVERYONE), false)
            || cache.accounts().any(|account| {
                publishes(cache.rules_of(&account.name), !account.can_log_in())
                    && !is_caller(&account.name)
            });
        let tokens = cache.tokens().filter(|(_, token)| {
            publishes(token.restrictions.as_deref().unwrap_or_default(), true)
                && !is_caller(&token.account)
        });
        let logins: Vec<_> = tokens
            .map(|(id, token)| access.login(token.principal(id)))
            .collect();
        drop(cache);

        // A token's restrictions can name channels that its account may not use.
        let now = Now::read().wall;
        has_rule
            || logins.iter().any(|login| {
                access.validate_login(login, None, now).is_ok()
                    && access.may(Some(login), Permission::Write, &self.channel)
            })
    }

    /// Returns `true` if `pattern` matches the channel, and does not start with a wildcard.
    fn is_named_by(&self, pattern: &str) -> bool {
        !pattern.starts_with(['*', '>']) && overlap(pattern, &self.channel).is_some()
    }
}

/// Returns the reply to a change of a channel's members.
async fn describe_change(
    call: &Arc<OwnedCall>,
    channel: String,
    warnings: Vec<Warning>,
) -> Result<MembersReply> {
    let mut reply = list_members(call, channel).await?;
    let status = match (reply.private, reply.members.as_slice()) {
        (false, _) => "public".to_owned(),
        (true, []) => "private, without members".to_owned(),
        (true, members) => format!("private: @{}", members.join(" @")),
    };
    reply.feedback = Feedback::new(format!("{} is {status}", reply.channel)).with(warnings);
    Ok(reply)
}

/// Lists the members of a private channel, or the followers of a public one, that the caller may
/// look up.
async fn list_members(call: &Arc<OwnedCall>, channel: String) -> Result<MembersReply> {
    let access = &call.server.access;
    let stored = access.cache().private_channel(&channel).cloned();
    let private = stored.is_some();
    let (owner, keys) = match stored {
        Some(PrivateChannel { owner, members }) => (owner, members),
        None => {
            let name = channel.clone();
            let followers = call.query(move |sql, _| conversations::followers(sql, &name));
            let mut followers = BTreeSet::from_iter(followers.await?);
            // The caller of `private off` need not be able to read the channel afterward.
            if !call.may(Permission::Read, &channel) {
                followers.clear();
            }
            (None, followers)
        }
    };

    let cache = access.cache();
    let spelling = |key: String| Some(cache.account(&key)?.name.clone());
    Ok(MembersReply {
        channel,
        private,
        may_write: false,
        may_set_retention: false,
        feedback: Feedback::default(),
        owner: owner.filter(|key| keys.contains(key)).and_then(spelling),
        members: keys
            .into_iter()
            .filter(|key| access.can_see(call.login(), SubjectKind::Person, key))
            .filter_map(spelling)
            .take(MAX_LIST_ROWS)
            .collect(),
    })
}

fn already_exists(channel: &str) -> ProtocolError {
    let message = format!("{channel} already exists; choose another name");
    ProtocolError::new(Code::NotAllowed, message)
}

fn too_many_members(channel: &str) -> ProtocolError {
    let message = format!("{channel} may have at most {MAX_PRIVATE_MEMBERS} members");
    ProtocolError::new(Code::TooMany, message)
}
