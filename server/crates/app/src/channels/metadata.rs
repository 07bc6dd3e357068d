//! Commands that change a channel: `create`, `topic` and `delete`.
//!
//! Each command is one transaction. Ownership and usage are checked inside the transaction, because
//! the cache may be stale.

use super::limits::ChannelLimits;
use super::settings;
use super::sync::ChannelChange;
use super::team::{TEAM_RETENTION, UpdateCause};
use crate::accounts::commit::done;
use crate::accounts::db::acl::channel_owner_name;
use crate::accounts::ownership::{ChannelPrivileges, already_owned, check_takeover, is_unused};
use crate::chat::amend::derived::{AmendedContent, cascade};
use crate::context::{
    Caller, OwnedCall, Result, Server, SqlResult, no_such_channel, short_text, usage,
};
use crate::paging::alerts::commands::resolve_all;
use crate::paging::{alerts, monitors};
use futures::TryFutureExt;
use hubbub_broker::quota::{QuotaPermit, Resource, Tenant, exceeded, memory};
use hubbub_broker::{Now, retention};
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::{HUB_SENDER, is_system_channel};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::limits::{
    Limits, MAX_ANONYMOUS_CHANNELS, MAX_CHANNELS_PER_TENANT, MAX_PERMANENT_CHANNELS, MIN_RETENTION,
};
use hubbub_shared::protocol::reply::{CreateReply, Reply, TopicReply};
use hubbub_shared::{Retention, Timestamp, Topic};
use hubbub_store::Sql;
use hubbub_store::messages::channels::{
    self, StoredChannel, StoredMetadata, TEAM_DISK_SHARE, parent_share,
};
use std::future::Future;
use std::sync::Arc;

/// Tells a non-admin that the retention which they have set is subject to `--history-disk-bytes`.
const DISK_LIMIT_WARNING: &str = "old messages may be deleted early when the hub reaches its disk \
                                  limit, unless an admin sets the retention";

/// A request to change a channel's settings. It also makes the channel permanent, so that it is not
/// evicted when idle.
#[derive(Default)]
pub struct ChannelUpdate {
    /// The new topic (the channel's description, as in IRC). An empty string removes the topic.
    pub topic: Option<String>,
    /// The new retention. `Some(None)` removes the channel's own retention, leaving any retention
    /// rule that matches the channel in effect.
    pub retention: Option<Option<Retention>>,
    /// Whether the channel has no messages in the memory of any server, apart from those that cause
    /// the update. If it has none in the database either, the caller becomes its owner.
    pub is_unused: bool,
    /// Whether to fail with `no-such-channel` instead of creating the channel.
    pub must_exist: bool,
    /// Whether to fail with `bad-argument` if the new retention would delete messages at once.
    pub refuses_loss: bool,
    pub cause: UpdateCause,
}

pub(crate) async fn create(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    let name = call.channel()?;
    reject_system_channel(&name, "create")?;
    let topic = short_text(&call.command(), "topic", "a topic")?;
    // `keep` is the protocol's name for the retention.
    let retention = match call.command().text("keep")?.as_deref() {
        None => None,
        Some("none") => Some(None),
        Some("default") => settings::default_retention(&call, name.clone()).await?,
        Some(time) => Some(Some(
            retention::parse(time).map_err(ProtocolError::bad_argument)?,
        )),
    };
    server.check_private_owner(caller, &name)?;

    let update = ChannelUpdate {
        topic,
        retention,
        is_unused: is_unused(&call, &name).await?,
        must_exist: false,
        refuses_loss: call.command().flag("force")? != Some(true),
        cause: server.update_cause(caller),
    };
    if call.command().flag("dry_run")? == Some(true) {
        let preview = settings::preview(&call, name, update);
        return preview.await.map(Reply::Create);
    }
    let is_in_memory = server.broker.channels.find(&name).is_some();
    let is_admin = call.is_admin();
    let requested = retention.flatten();
    let sets_topic = update.topic.is_some();
    let is_change = requested != server.broker.channels.retention(&name);
    let commit = server.update_channel(Some(caller), &name, update, Now::read())?;
    let previous = commit.await?;

    let is_limited = requested.is_some()
        && call.tenant().is_limited()
        && (is_change || previous.metadata.disk_share.is_some());
    let warning = match non_admin_owner(&previous.metadata) {
        Some(owner) if is_admin => {
            let message = format!("you have taken {name} over from {owner}");
            Some(WarningCode::SideEffect.saying(message))
        }
        _ => is_limited.then(|| WarningCode::MayBeLost.saying(DISK_LIMIT_WARNING)),
    };
    let existed = previous.is_used() || is_in_memory;
    let mut summary = if existed {
        format!("{name} already exists")
    } else {
        format!("created {name}")
    };
    if existed && sets_topic {
        summary += "; its topic was set";
    }
    match call.command().text("keep")?.as_deref() {
        None => {}
        Some("none" | "default") => summary += "; it has no retention setting of its own",
        Some(keep) => summary += &format!("; it is durable, with the retention {keep}"),
    }
    Ok(Reply::Create(CreateReply {
        existed,
        preview: None,
        feedback: Feedback::new(summary).with(warning),
    }))
}

/// Returns the name of a channel's owner, unless it has none or an admin has created it.
fn non_admin_owner(metadata: &StoredMetadata) -> Option<&str> {
    let creator = metadata.tenant?;
    let name = channel_owner_name(metadata.owner.as_deref()?).unwrap_or("an anonymous client");
    creator.is_limited().then_some(name)
}

pub(crate) async fn topic(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    let name = call.channel()?;
    let topic = short_text(&call.command(), "topic", "a topic")?;
    if topic.is_none() {
        return read_topic(&call, name).await;
    }
    reject_system_channel(&name, "set the topic of")?;
    call.authorize(Permission::Write, &name)?;

    let cause = server.update_cause(&call.caller);
    let may_start =
        cause == UpdateCause::Person && !server.broker.channels.metadata.is_permanent(&name);
    let update = ChannelUpdate {
        topic,
        is_unused: may_start && is_unused(&call, &name).await?,
        must_exist: true,
        cause,
        ..ChannelUpdate::default()
    };
    let committed = server.update_channel(Some(&call.caller), &name, update, Now::read())?;
    read_topic(&call, committed.await?.name).await
}

/// Fails with `no-such-channel` unless the channel is in this server's memory or in the database.
async fn read_topic(call: &Arc<OwnedCall>, channel: String) -> Result<Reply> {
    let cache = &call.server.broker.channels;
    let topic = if cache.find(&channel).is_some() || cache.metadata.is_permanent(&channel) {
        cache.metadata.topic(&channel)
    } else {
        let name = channel.clone();
        let stored = call.query(move |sql, _| channels::get(sql, &name)).await?;
        if !stored.is_used() {
            return Err(no_such_channel(&channel));
        }
        stored.metadata.topic
    };
    Ok(Reply::Topic(TopicReply {
        channel,
        set_by: topic.as_ref().map(|topic| topic.by.clone()),
        set_at: topic.as_ref().map(|topic| topic.at),
        topic: topic.map(|topic| topic.text).unwrap_or_default(),
    }))
}

pub(crate) async fn delete(call: Arc<OwnedCall>) -> Result<Reply> {
    let name = call.channel()?;
    reject_system_channel(&name, "delete")?;
    let OwnedCall { server, caller, .. } = &*call;
    let privileges = ChannelPrivileges::of(server, caller, &name);
    let is_in_memory = server.broker.channels.find(&name).is_some();
    let tenant = call.tenant();

    let plan = move |sql: &mut dyn Sql, stored: &StoredChannel| {
        let name = &stored.name;
        if !is_in_memory && !stored.is_used() {
            return Err(no_such_channel(name).into());
        }
        privileges.check_owner(&stored.metadata, "delete it")?;
        // The deletion cascades to rows that other users may own.
        if !privileges.is_trusted && channels::has_pending_work(sql, name)? {
            let message = format!(
                "{name} has schedules, jobs, a monitor or a retained message, so only an admin can \
                 delete it"
            );
            return Err(ProtocolError::new(Code::NotAllowed, message).into());
        }
        if !privileges.is_trusted && alerts::db::has_other_reporters(sql, name, tenant)? {
            let message =
                format!("{name} has unresolved alerts from others, so only an admin can delete it");
            return Err(ProtocolError::new(Code::NotAllowed, message).into());
        }
        Ok(ChannelChange::Delete)
    };

    let dry_run = plan.clone();
    let channel = name.clone();
    let check = call.query(move |sql, _| {
        let stored = channels::get(sql, &channel)?;
        dry_run(sql, &stored)?;
        let losses = describe_paging(sql, &channel)?;
        Ok((losses, alerts::db::paged_in(sql, &channel)?))
    });
    let (losses, paged) = check.await?;

    // The dead letters go first, so that the command can be repeated after a crash.
    call.wait(cascade(&call, &name, AmendedContent::Channel))
        .await??;
    // Notify the people who were paged. Ignore a failure, because a full disk must not prevent the
    // deletion.
    if let Err(error) = resolve_all(&call, &paged).await {
        log::warn!(channel = name.as_str(); "cannot resolve the alerts: {}", error.message);
    }
    let sync = server.channel_sync.clone();
    sync.commit(tenant.id, name.clone(), plan).await?;
    let change = match &losses {
        Some(losses) => format!("deleted with {losses}"),
        None => "deleted".to_owned(),
    };
    call.audit(&format!("channel/{name}"), &change);
    // More of the channel's jobs may have failed meanwhile.
    let cascaded = cascade(&call, &name, AmendedContent::Channel).await;
    server.chat.conversations.announce_deletion(&name).await;
    cascaded?;
    let warning =
        losses.map(|losses| WarningCode::SideEffect.saying(format!("this also deleted {losses}")));
    done(format!("deleted {name}"), warning)
}

/// Names a channel's monitor and unresolved alerts, if it has any.
fn describe_paging(sql: &mut dyn Sql, channel: &str) -> SqlResult<Option<String>> {
    const MAX_KEYS: usize = 10;
    let mut parts = Vec::new();
    if monitors::db::definition(sql, channel)?.is_some() {
        parts.push("its monitor".to_owned());
    }

    let unresolved = alerts::db::unresolved_in(sql, channel, MAX_KEYS + 1)?;
    let mut keys: Vec<_> = unresolved.iter().map(|alert| &*alert.key).collect();
    keys.sort_unstable();
    if let Some(extra) = keys.get_mut(MAX_KEYS) {
        *extra = "and more";
    }
    if !keys.is_empty() {
        parts.push(format!("its unresolved alerts ({})", keys.join(", ")));
    }
    Ok((!parts.is_empty()).then(|| parts.join(" and ")))
}

impl Server {
    /// Makes a channel permanent and changes its settings. The future resolves to the channel's
    /// previous state.
    ///
    /// If `caller` is `None`, the hub itself makes the change. Write access to the channel is not
    /// checked here.
    ///
    /// # Errors
    /// `not-allowed`, `too-many`, `no-such-channel` or `storage`, immediately or from the future.
    pub fn update_channel(
        &self,
        caller: Option<&Caller>,
        name: &str,
        update: ChannelUpdate,
        now: Now,
    ) -> Result<impl Future<Output = Result<StoredChannel>> + Send + use<>> {
        self.require_shared_database()?;
        let channels = &self.broker.channels;
        let tenant = caller.map_or(Tenant::default(), |caller| self.tenant_of(caller));
        if !update.must_exist {
            // Fail early if this server has no capacity for the channel.
            channels.open_for_publish(name, 0, || tenant, now)?;
        }

        let privileges = caller.map_or(ChannelPrivileges::OPERATOR, |caller| {
            ChannelPrivileges::of(self, caller, name)
        });
        let is_admin = privileges.is_admin();
        let audit_entry = caller.map(Caller::actor).zip(update.retention);
        let rule_retention = channels.history.configured_retention(name);
        let audit = move |previous: &StoredChannel| {
            if let Some((actor, requested)) = audit_entry {
                let keep = requested.map_or_else(|| "none".to_owned(), retention::format);
                let object = format!("channel/{}", previous.name);
                if requested.or(rule_retention) != previous.metadata.retention {
                    actor.log(&object, &format!("retention {keep}"));
                }
                if is_admin && let Some(owner) = non_admin_owner(&previous.metadata) {
                    actor.log(&object, &format!("taken over from {owner}"));
                }
            }
        };

        let is_default = self.is_default_channel(name);
        let charged = if is_default {
            Tenant::default()
        } else {
            tenant
        };
        let sender = match caller {
            Some(caller) if update.cause == UpdateCause::Chat => caller.name.to_string(),
            _ => String::new(),
        };
        let plan = UpdatePlan {
            update,
            privileges,
            author: caller.map_or_else(|| HUB_SENDER.to_owned(), |caller| caller.actor().name),
            now: now.wall,
            tenant,
            reservation: self.reserve_channel(charged, name, now),
            permanent_count: channels.metadata.permanent_count(),
            cached_messages: channels.find(name).map(|channel| channel.message_count()),
            sender,
            is_default,
            has_accounts: self.access.has_accounts(),
            rule_retention,
            limits: self.broker.limits.clone(),
        };
        let access = self.access.clone();
        let login = caller.and_then(|caller| caller.login.clone());
        let plan = move |sql: &mut dyn Sql, stored: &StoredChannel| {
            if plan.update.retention.is_some() {
                check_takeover(sql, &access, login.as_deref(), stored)?;
            }
            // `private create` makes the channel private after it has created this plan.
            let is_private = access.cache().private_channel(&stored.name).is_some();
            plan.run(sql, stored, is_private)
        };
        let sync = self.channel_sync.clone();
        let commit = sync.commit(tenant.id, name.to_owned(), plan);
        Ok(commit.inspect_ok(audit))
    }

    /// Reserves memory and quota for one more permanent channel. Dropping the returned guard
    /// releases the quota.
    fn reserve_channel(&self, tenant: Tenant, name: &str, now: Now) -> Result<QuotaPermit> {
        if self.broker.channels.metadata.permanent_count() >= MAX_PERMANENT_CHANNELS {
            let message = format!(
                "the hub has reached its limit of {MAX_PERMANENT_CHANNELS} permanent channels"
            );
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        if memory::is_exhausted() {
            return Err(memory::exhausted_error());
        }
        self.quotas
            .for_tenant(tenant, now.instant)
            .acquire_shared(Resource::Channels, name)
    }
}

/// A [`ChannelUpdate`] together with the server and caller state that its transaction needs.
struct UpdatePlan {
    update: ChannelUpdate,
    privileges: ChannelPrivileges,
    author: String,
    now: Timestamp,
    tenant: Tenant,
    /// The quota reserved for the channel, or the error from reserving it. The quota is held until
    /// the metadata cache has charged the channel to its tenant. The error is ignored if the
    /// channel is already permanent.
    reservation: Result<QuotaPermit>,
    permanent_count: usize,
    /// The number of messages that this server knows of, if the channel is in its memory.
    cached_messages: Option<u64>,
    /// The sender of the message that causes the update. Empty for a command.
    sender: String,
    /// See [`Server::is_default_channel`].
    is_default: bool,
    has_accounts: bool,
    /// The retention from the configured rule that matches the channel, if any.
    rule_retention: Option<Retention>,
    limits: Limits,
}

impl UpdatePlan {
    fn run(
        &self,
        sql: &mut dyn Sql,
        stored: &StoredChannel,
        is_private: bool,
    ) -> SqlResult<ChannelChange> {
        let is_started = !is_private && self.starts_team_channel(sql, stored)?;
        if self.update.cause == UpdateCause::Chat && !is_started {
            return Ok(ChannelChange::Put(stored.metadata.clone()));
        }
        let metadata = self.updated_metadata(stored, is_started, is_private)?;
        if metadata.retention.is_none()
            && stored.metadata.retention.is_some()
            && monitors::db::definition(sql, &stored.name)?
                .is_some_and(|monitor| monitor.source.is_job())
        {
            let message = format!(
                "{} must stay durable while it has a monitor; delete the monitor first",
                stored.name
            );
            return Err(ProtocolError::new(Code::NotAllowed, message).into());
        }
        if !stored.metadata.is_permanent {
            self.check_quota(sql)?;
        }
        if self.update.refuses_loss && self.update.retention.is_some() {
            self.check_loss(sql, stored, metadata.retention)?;
        }
        Ok(ChannelChange::Put(metadata))
    }

    /// Rejects a retention that would delete messages which the current one keeps.
    fn check_loss(
        &self,
        sql: &mut dyn Sql,
        stored: &StoredChannel,
        retention: Option<Retention>,
    ) -> SqlResult<()> {
        let name = &stored.name;
        let old = ChannelLimits::new(stored.metadata.retention, &self.limits);
        let new = ChannelLimits::new(retention, &self.limits);
        if !new.is_shorter_than(old) || !new.would_delete(old, sql, name, self.now)? {
            return Ok(());
        }
        let limit = match retention {
            Some(Retention {
                seconds: Some(seconds),
                bytes: None,
            }) if seconds < 3_600 && seconds % 60 == 0 => pluralize(seconds / 60, "minute"),
            Some(retention) => retention::format(retention),
            None => retention::format_default(&self.limits),
        };
        let message = format!(
            "nothing was changed, because a retention of {limit} would delete messages of {name} at \
             once; to delete them, add force=on"
        );
        Err(ProtocolError::bad_argument(message).into())
    }

    /// Returns `true` if the update makes a public channel a [team channel](super::team).
    fn starts_team_channel(&self, sql: &mut dyn Sql, stored: &StoredChannel) -> SqlResult<bool> {
        if self.update.retention.is_some()
            || self.rule_retention.is_some()
            || stored.metadata.is_permanent
            || stored.metadata.retention.is_some()
        {
            return Ok(false);
        }
        if self.is_default {
            return Ok(self.has_accounts);
        }

        let is_first = match self.update.cause {
            UpdateCause::Program => false,
            // For a trusted caller, `is_unused` is also false if the channel only has subscribers.
            UpdateCause::Person if self.privileges.is_trusted => {
                self.cached_messages.unwrap_or(0) == 0
            }
            UpdateCause::Person | UpdateCause::Chat => self.update.is_unused,
        };
        Ok(is_first && !channels::has_other_senders(sql, &stored.name, &self.sender)?)
    }

    /// Authorizes the update and returns the channel's new metadata.
    fn updated_metadata(
        &self,
        stored: &StoredChannel,
        is_started: bool,
        is_private: bool,
    ) -> Result<StoredMetadata> {
        let update = &self.update;
        let privileges = &self.privileges;
        if update.must_exist && self.cached_messages.is_none() && !stored.is_used() {
            return Err(no_such_channel(&stored.name));
        }
        if let Some(owner) = non_admin_owner(&stored.metadata)
            && privileges.is_admin()
            && !update.must_exist
            && update.retention.is_none()
        {
            return Err(already_owned(
                &stored.name,
                owner,
                "to take it over, create it with a retention, such as 30d or none",
            ));
        }

        let mut metadata = StoredMetadata {
            is_permanent: true,
            ..stored.metadata.clone()
        };
        let is_unused = update.is_unused
            && !self.is_default
            && (is_started || !stored.is_used())
            && (self.rule_retention.is_none() || privileges.is_trusted);
        if is_unused {
            metadata.owner = privileges.identity.clone();
        }
        if !stored.metadata.is_permanent && !privileges.is_admin() && !self.is_default {
            metadata.tenant = Some(self.tenant);
        }
        if let Some(text) = update.topic.clone() {
            metadata.topic = (!text.is_empty()).then(|| Topic {
                text,
                by: self.author.clone(),
                at: self.now,
            });
        }

        metadata.retention = metadata.retention.or(self.rule_retention);
        if is_started {
            metadata.retention = Some(TEAM_RETENTION);
            // Only a retention that an admin has chosen is exempt from the disk budget.
            metadata.disk_share = Some(match self.tenant.disk_share() {
                // A member could displace the others by starting thousands of channels.
                Some(share) if !self.is_default => format!("{TEAM_DISK_SHARE}/{share}"),
                _ => TEAM_DISK_SHARE.to_owned(),
            });
        }
        // Within a share of the disk, private channels are trimmed last. In the team's share, one
        // of them could therefore evict the history of all public channels.
        let share = metadata.disk_share.as_deref().unwrap_or_default();
        if is_private && parent_share(share) == TEAM_DISK_SHARE {
            metadata.disk_share = self.tenant.disk_share();
        }
        // Setting the current retention again is a no-op, so that `create` is idempotent.
        let is_change =
            |requested: &Option<Retention>| requested.is_none() || *requested != metadata.retention;
        if let Some(requested) = update.retention.filter(is_change) {
            if !privileges.is_trusted {
                if !is_unused {
                    privileges.check_owner(&stored.metadata, "change its retention")?;
                }
                self.check_minimum(requested.unwrap_or_default())?;
            }
            metadata.retention = requested.or(self.rule_retention);
            metadata.disk_share = requested.and(self.tenant.disk_share());
        }
        if privileges.is_admin() && update.retention.is_some() {
            // Take the channel over, because its owner could otherwise undo the admin's choice.
            metadata.owner = None;
            metadata.tenant = None;
            metadata.disk_share = None;
        }
        Ok(metadata)
    }

    /// Rejects a retention that is short enough to erase the messages of other users.
    fn check_minimum(&self, Retention { seconds, bytes }: Retention) -> Result<()> {
        let min_bytes = self.limits.history_bytes;
        if seconds.is_some_and(|seconds| seconds < MIN_RETENTION.as_secs())
            || bytes.is_some_and(|bytes| bytes < min_bytes)
        {
            let message =
                "only an admin can set a retention below one day, or below the default size";
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        Ok(())
    }

    /// Checks that the caller may create another channel. Admins and default channels have no quota
    /// but the hub's.
    fn check_quota(&self, sql: &mut dyn Sql) -> SqlResult<()> {
        self.reservation.as_ref().map_err(ProtocolError::clone)?;
        if self.is_default {
            return Ok(());
        }
        // An admin has no identity.
        let Some(identity) = &self.privileges.identity else {
            return Ok(());
        };
        let tenant = self.tenant;
        if self.privileges.is_anonymous
            && channels::count_owned(sql, tenant, identity)? >= MAX_ANONYMOUS_CHANNELS
        {
            let message =
                format!("you have created {MAX_ANONYMOUS_CHANNELS} channels; delete some first");
            return Err(ProtocolError::new(Code::TooMany, message).into());
        }
        let charged = usage::get(sql, usage::StoredResource::Channels(tenant))?.own;
        if charged >= MAX_CHANNELS_PER_TENANT
            || !tenant.may_hold(charged + 1, self.permanent_count, MAX_PERMANENT_CHANNELS)
        {
            return Err(exceeded("created channels").into());
        }
        Ok(())
    }
}

/// Rejects system channels. `action` is the verb for the error message.
fn reject_system_channel(channel: &str, action: &str) -> Result<()> {
    if is_system_channel(channel) {
        let message =
            format!("cannot {action} a channel that starts with $: these are reserved for the hub");
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(())
}
