//! Ownership of channels and consumer groups.
//!
//! ACLs grant reading and publishing. Two actions also require ownership, because they affect other
//! users: deleting a channel's history, and consuming the messages of a shared group.

use super::db::acl::channel_owner;
use crate::context::{Caller, OwnedCall, Result, Server, SqlResult};
use crate::history::page::latest_cached;
use crate::history::{LATEST, LatestQuery};
use crate::paging::monitors::definition::MonitorDefinition;
use crate::paging::{monitors, silences};
use hubbub_auth::{AccessControl, digest};
use hubbub_broker::groups::GroupKey;
use hubbub_broker::{Client, ClientSubscription, Login, Principal, ReadStart, TurnContext};
use hubbub_shared::names::{Pattern, is_system_channel};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::MAX_NAME_BYTES;
use hubbub_store::READ_TIMEOUT;
use hubbub_store::Sql;
use hubbub_store::messages::channels::{StoredChannel, StoredMetadata, TEAM_DISK_SHARE};
use std::sync::Arc;

/// A caller's privileges on one channel, captured so that a transaction can compare them with the
/// stored owner.
#[derive(Clone)]
pub(crate) struct ChannelPrivileges {
    /// The value that is stored as the owner of the caller's channels, or `None` for an admin.
    pub identity: Option<String>,
    /// Whether the owner would be an anonymous connection instead of an account.
    pub is_anonymous: bool,
    /// Whether the caller is an admin, or the hub has no access control.
    pub is_trusted: bool,
    can_read: bool,
}

impl ChannelPrivileges {
    /// The privileges of admins and of the hub itself.
    pub(crate) const OPERATOR: ChannelPrivileges = ChannelPrivileges {
        identity: None,
        is_anonymous: false,
        is_trusted: true,
        can_read: true,
    };

    pub(crate) fn of(server: &Server, caller: &Caller, channel: &str) -> ChannelPrivileges {
        if server.access.is_admin(caller.login.as_deref()) {
            return ChannelPrivileges::OPERATOR;
        }
        let is_anonymous = *caller.principal() == Principal::Anonymous;
        // An identity is never reused. Once an account is deleted or a connection is closed, only
        // admins can manage its channels.
        let identity = if is_anonymous {
            // Include the tenant, because a reverse proxy sends the requests of several clients
            // over one connection.
            let connection = caller.client.as_ref().map(|it| it.id).unwrap_or_default();
            format!("connection/{connection}/{:x}", server.tenant_of(caller).id)
        } else {
            channel_owner(caller.principal())
        };
        ChannelPrivileges {
            identity: Some(identity),
            is_anonymous,
            is_trusted: server.access.is_open(),
            can_read: server.authorize(caller, Permission::Read, channel).is_ok(),
        }
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.identity.is_none()
    }

    /// Checks that the caller is an admin, or owns the channel and may read it.
    pub(crate) fn check_owner(&self, channel: &StoredMetadata, action: &str) -> Result<()> {
        if self.is_admin() || self.can_read && channel.owner == self.identity {
            return Ok(());
        }
        let message = format!("only the channel's owner or an admin can {action}");
        Err(ProtocolError::new(Code::NotAllowed, message))
    }
}

/// Returns `true` if no server holds messages of a channel in memory.
///
/// Peers are queried because they may have messages that are not in the database yet. If a peer
/// does not respond, the channel counts as used.
pub(crate) async fn is_unused(call: &OwnedCall, channel: &str) -> Result<bool> {
    let broker = &call.server.broker;
    if call.server.access.is_open() || call.is_admin() {
        return Ok(broker.channels.find(channel).is_none());
    }

    let request = LatestQuery {
        channel: channel.to_owned(),
        limit: 1,
        since: ReadStart::Start,
    };
    let remote = call.wait_for_peers(&LATEST, &request, READ_TIMEOUT).await?;
    let (local, _) = call.turn(|turn| latest_cached(broker, channel, 1, ReadStart::Start, turn));
    let mut pages = remote.results.iter().chain([&local]);
    Ok(remote.missing.is_empty() && pages.all(|page| page.messages.is_empty()))
}

/// Returns the error for an attempt to create `what`, which exists and belongs to `owner`.
pub(crate) fn already_owned(what: &str, owner: &str, remedy: &str) -> ProtocolError {
    let message = format!("{what} already exists and belongs to {owner}; {remedy}");
    ProtocolError::new(Code::NotAllowed, message)
}

/// Returns `true` if `login` is an admin and `owner` is not, on a hub with access control.
///
/// The admin must then not reuse a channel, group or monitor of `owner` without taking it over,
/// because `owner` could still change it.
pub(crate) fn outranks(access: &AccessControl, login: Option<&Login>, owner: &Principal) -> bool {
    !access.is_open()
        && access.is_admin(login)
        && !access.is_admin_principal(&owner.without_credential())
}

/// Fails with `not-allowed` if an admin is about to take over a non-admin's channel, and a non-admin
/// would still control its paging through a monitor or a silence.
pub(crate) fn check_takeover(
    sql: &mut dyn Sql,
    access: &AccessControl,
    login: Option<&Login>,
    channel: &StoredChannel,
) -> SqlResult<()> {
    let StoredChannel { name, metadata, .. } = channel;
    let has_personal_share =
        !matches!(metadata.disk_share.as_deref(), None | Some(TEAM_DISK_SHARE));
    if !access.is_admin(login) || metadata.owner.is_none() && !has_personal_share {
        return Ok(());
    }

    let covers = |pattern: Pattern| access.private.matches(&pattern, name);
    let mut silences = silences::db::current(sql)?;
    silences.retain(|silence| Pattern::parse(&silence.pattern).is_ok_and(covers));
    for silence in &silences {
        if outranks(access, login, &silence.principal) {
            let what = format!("a silence of {name}");
            let remedy = format!(
                "to take the channel over, first lift their silence of {}",
                silence.pattern
            );
            return Err(already_owned(&what, &silence.author, &remedy).into());
        }
    }
    if let Some(monitor) = monitors::db::definition(sql, name)? {
        check_reuse(access, login, &monitor)?;
    }
    Ok(())
}

/// Fails with `not-allowed` if an admin asks for a new monitor, but `existing` belongs to a
/// non-admin, who knows its ping URL and can change it.
pub(crate) fn check_reuse(
    access: &AccessControl,
    login: Option<&Login>,
    existing: &MonitorDefinition,
) -> Result<()> {
    let owner = existing.owner.clone().unwrap_or(Principal::Anonymous);
    if !outranks(access, login, &owner) {
        return Ok(());
    }
    Err(already_owned(
        &format!("the monitor of {}", existing.channel),
        &owner.to_string(),
        "to take it over, regenerate it first, which replaces its ping URL",
    ))
}

impl Server {
    /// Fails with `not-allowed` if an admin is about to set up the private channel of a non-admin,
    /// who has chosen its readers and hidden it from wildcard routes.
    pub(crate) fn check_private_owner(&self, caller: &Caller, channel: &str) -> Result<()> {
        let Some(owner) = self.outranked_private_owner(caller, channel) else {
            return Ok(());
        };
        Err(already_owned(
            &format!("the private channel {channel}"),
            &owner.to_string(),
            &format!("to take it over, remove {owner} from its members"),
        ))
    }

    /// Returns the owner of a private channel if the caller [`outranks`] that owner.
    pub(crate) fn outranked_private_owner(
        &self,
        caller: &Caller,
        channel: &str,
    ) -> Option<Principal> {
        let cache = self.access.cache();
        let name = cache.private_channel(channel)?.owner.as_ref()?;
        let owner = cache.account(name)?.password_principal();
        outranks(&self.access, caller.login.as_deref(), &owner).then_some(owner)
    }

    /// Checks that a caller may join a group with `ack=on`. Read access to the group's pattern is
    /// checked separately.
    pub(crate) fn authorize_join(&self, login: Option<&Login>, key: &GroupKey) -> Result<()> {
        let (pattern, group) = key;
        if self.access.is_open() || self.access.is_admin(login) {
            return Ok(());
        }
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        let is_anonymous = *principal == Principal::Anonymous;

        let message = match self.group_owner(key) {
            Some(owner) if owner.namespace() == principal.namespace() => return Ok(()),
            None if self.can_write(principal, pattern) => return Ok(()),
            None if is_anonymous => {
                let message = format!(
                    "a group with ack=on requires an account or write access to {pattern}; log in \
                     first"
                );
                return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
            }
            None => format!(
                "the group {group} has no owner; join it once with read-write access to \
                 {pattern}, or choose another name"
            ),
            Some(owner)
                if !is_anonymous
                    && self.can_write(principal, pattern)
                    && self.can_write(&owner, pattern) =>
            {
                return Ok(());
            }
            Some(_) => format!(
                "the group {group} belongs to another account; choose another name, \
                 or share it between accounts that all have read-write access to {pattern}"
            ),
        };
        Err(ProtocolError::new(Code::NotAllowed, message))
    }

    /// Returns the owner of a group, unless it has none or the account was deleted.
    pub(crate) fn group_owner(&self, key: &GroupKey) -> Option<Principal> {
        let owner = self.broker.groups.find(key)?.owner();
        owner.filter(|owner| self.access.cache().check_credential_exists(owner).is_ok())
    }

    /// Returns the internal name of a group without acknowledgments: a NATS queue group or an MQTT
    /// shared subscription.
    ///
    /// Each message goes to only one member, so joining a group takes messages away from the other
    /// members. Accounts therefore share a group only if they may write to its channels. Any other
    /// principal gets a private group.
    ///
    /// If a member may read only some of the channels that the pattern matches, it shares a group
    /// only with members that have the same permissions. A message is routed to a server without
    /// regard to ACLs, so it would be lost if no member on that server could read it.
    pub fn queue_group_name(
        &self,
        login: Option<&Login>,
        pattern: &Pattern,
        group: &Arc<str>,
    ) -> Arc<str> {
        let principal = login.map_or(&Principal::Anonymous, |login| &login.principal);
        let is_filtered = pattern.has_wildcards() && !is_system_channel(pattern.as_str());
        if is_filtered && !self.access.may(login, Permission::Read, pattern.as_str()) {
            let scope = self.access.token_scope(login);
            return digest(&[&principal.namespace(), group, &scope]).into();
        }
        if !self.can_share_groups(principal, pattern) {
            return digest(&[&principal.namespace(), group]).into();
        }
        // A private group's name is a digest, which is `MAX_NAME_BYTES` long. Names of that length
        // are hashed too, so that a client cannot join a private group by using its digest as the
        // name.
        if group.len() < MAX_NAME_BYTES {
            return group.clone();
        }
        digest(&["*", group]).into()
    }

    /// Moves a subscription to the queue group that corresponds to the client's current
    /// permissions, if that has changed.
    pub(crate) fn update_queue_group(
        &self,
        client: &Arc<Client>,
        subscription: &ClientSubscription,
        turn: &mut TurnContext,
    ) {
        let (Some(name), Some(current)) = (&subscription.group_name, &subscription.group) else {
            return;
        };
        let group = self.queue_group_name(client.login().as_deref(), &subscription.pattern, name);
        if group == *current {
            return;
        }

        let channels = &self.broker.channels;
        let max = self.broker.limits.max_subscriptions;
        let moved = ClientSubscription {
            group: Some(group),
            ..subscription.clone()
        };
        if channels.subscribe(client, moved, max, turn.now).is_err() {
            self.revoke_subscription(client, &subscription.pattern, turn);
        }
    }

    fn can_share_groups(&self, principal: &Principal, pattern: &Pattern) -> bool {
        let is_trusted = *principal != Principal::Anonymous || !self.access.has_accounts();
        self.access.is_open() || is_trusted && self.can_write(principal, pattern)
    }

    pub(crate) fn can_write(&self, principal: &Principal, pattern: &Pattern) -> bool {
        let login = self.access.login(principal.clone());
        self.access
            .may(Some(&login), Permission::Write, pattern.as_str())
    }
}
