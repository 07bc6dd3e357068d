//! Commands that change a channel: `create`, `topic` and `delete`.
//!
//! Each is one transaction. Ownership, and whether the channel is in use, are decided inside it: the cache may be stale.

use super::context::{
    done, later, no_such_channel, short_text, Asker, Call, Caller, Outcome, Result, Server,
};
use super::ownership::{with_is_unused, Authority};
use crate::engine::ChannelChange;
use crate::retention;
use crate::store::as_keep;
use hubbub_hub::quota::{exceeded, Lease, Resource, Tenant};
use hubbub_hub::{memory, Hub, Now, Retention, Stamp};
use hubbub_shared::access::{Kind, Right};
use hubbub_shared::limits::{MAX_CREATED_CHANNELS, MAX_CREATED_PER_TENANT, MAX_KEPT_CHANNELS, MIN_RETENTION};
use hubbub_shared::names::{channel_str, is_hubs_own};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Reply, TopicReply};
use hubbub_store::repository::channels::{self, Metadata, StoredChannel, Topic};
use hubbub_store::{Error, Sql};
use std::future::Future;

/// A request to make a channel permanent, and to change its settings.
#[derive(Default)]
pub struct ChannelUpdate {
    /// The new topic. An empty text removes it.
    pub topic: Option<String>,
    /// The new retention. `Some(None)` removes it, unless a rule covers the channel.
    pub retention: Option<Option<Retention>>,
    /// Whether no server has messages of the channel in memory. If the database has none either, the caller becomes its owner.
    pub is_unused: bool,
    /// Whether to fail with `no-such-channel` instead of creating the channel.
    pub must_exist: bool,
}

pub(super) fn create(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let name = channel_str(&name)?.to_owned();
    not_hubs_own(&name, "create")?;
    let topic = call.command.text("topic")?.map(|t| short_text(&t, "a topic")).transpose()?;
    let retention = match call.command.text("keep")?.as_deref() {
        None => None,
        Some("none") => Some(None),
        Some(time) => Some(Some(retention::parse(time).map_err(Refusal::bad_argument)?)),
    };
    call.server.engine()?;

    with_is_unused(call.asker(), name.clone(), move |asker, is_unused| {
        let update = ChannelUpdate { topic, retention, is_unused, must_exist: false };
        let committed = asker.server.update_channel(Some(asker.caller), &name, update, asker.batch.now)?;
        later(asker, committed, move |_, before| {
            let is_new = !before?.metadata.is_permanent;
            done(if is_new { format!("created {name}") } else { format!("{name} exists already") })
        })
    })
}

pub(super) fn topic(call: Call<'_>) -> Result<Outcome> {
    let (server, name) = (call.server, call.command.required("channel")?);
    let name = channel_str(&name)?.to_owned();
    let Some(text) = call.command.text("topic")? else { return topic_reply(&server.hub, name) };
    let topic = Some(short_text(&text, "a topic")?);
    not_hubs_own(&name, "describe")?;
    call.caller.may(Right::Write, Kind::Channel, &name, &server.access)?;

    let update = ChannelUpdate { topic, must_exist: true, ..ChannelUpdate::default() };
    let committed = server.update_channel(Some(call.caller), &name, update, call.batch.now)?;
    later(call.asker(), committed, |asker, before| topic_reply(&asker.server.hub, before?.name))
}

fn topic_reply(hub: &Hub, channel: String) -> Result<Outcome> {
    if hub.channels.find(&channel).is_none() && !hub.channels.metadata.is_permanent(&channel) {
        return Err(no_such_channel(&channel));
    }
    let topic = hub.channels.metadata.topic(&channel);
    Ok(Outcome::Reply(Reply::Topic(TopicReply {
        channel,
        set_by: topic.as_ref().map(|topic| topic.by.clone()),
        set_at: topic.as_ref().map(|topic| Stamp::of(topic.at_ms).to_string()),
        topic: topic.map(|topic| topic.text).unwrap_or_default(),
    })))
}

pub(super) fn delete(call: Call<'_>) -> Result<Outcome> {
    let name = call.command.required("channel")?;
    let name = channel_str(&name)?.to_owned();
    not_hubs_own(&name, "delete")?;
    let asker = call.asker();
    let Asker { server, caller, .. } = asker;
    let authority = Authority::of(server, caller, &name);
    let is_in_memory = server.hub.channels.find(&name).is_some();

    let plan = move |sql: &mut dyn Sql, stored: &StoredChannel| {
        let name = &stored.name;
        if !is_in_memory && !stored.is_used() {
            return Ok(Err(no_such_channel(name)));
        }
        if let Err(refusal) = authority.check_owner(&stored.metadata, "delete it") {
            return Ok(Err(refusal));
        }
        // The deletion cascades to rows that other users may own.
        if !authority.is_trusted && channels::has_pending_work(sql, name)? {
            let message =
                format!("{name} has schedules, jobs or a retained message, so only an admin can delete it");
            return Ok(Err(Refusal::new(Code::NotAllowed, message)));
        }
        Ok(Ok(ChannelChange::Delete))
    };
    let (engine, tenant) = (server.engine()?.clone(), server.tenant_of(caller));
    let committed = server.channel_sync.clone().commit(engine, tenant.id, name, plan);
    later(asker, committed, |_, before| done(format!("deleted {}", before?.name)))
}

impl Server {
    /// Makes a channel permanent and changes its settings. The future returns its previous state. Without a caller, the hub
    /// itself acts. The caller's right to write to the channel is not checked here.
    ///
    /// # Errors
    /// `not-allowed`, `too-many`, `no-such-channel` or `storage`, at once or from the future.
    pub fn update_channel(
        &self,
        caller: Option<&Caller>,
        name: &str,
        update: ChannelUpdate,
        now: Now,
    ) -> Result<impl Future<Output = Result<StoredChannel>> + Send + 'static> {
        let (engine, channels) = (self.engine()?.clone(), &self.hub.channels);
        let tenant = caller.map(|caller| self.tenant_of(caller)).unwrap_or_default();
        if !update.must_exist {
            // Fails if this server has no room for it.
            channels.open_for(name, 0, || tenant, now)?;
        }

        let plan = Plan {
            update,
            authority: caller.map_or(Authority::OPERATOR, |caller| Authority::of(self, caller, name)),
            by: caller.map_or(self.hub.name.as_str(), |caller| caller.name.as_str()).to_owned(),
            now_ms: now.unix_ms,
            tenant,
            reservation: self.reserve_channel(tenant, name, now),
            permanent_count: channels.metadata.permanent_count(),
            is_in_memory: channels.find(name).is_some(),
            rule: channels.history.rule(name),
            min_bytes: self.hub.limits.history_bytes as u64,
        };
        let plan = move |sql: &mut dyn Sql, stored: &StoredChannel| plan.run(sql, stored);
        Ok(self.channel_sync.clone().commit(engine, tenant.id, name.to_owned(), plan))
    }

    /// Reserves this server's resources for one more permanent channel.
    fn reserve_channel(&self, tenant: Tenant, name: &str, now: Now) -> Result<Lease> {
        if self.hub.channels.metadata.permanent_count() >= MAX_KEPT_CHANNELS {
            let message = format!("the hub has {MAX_KEPT_CHANNELS} permanent channels, which is the limit");
            return Err(Refusal::new(Code::TooMany, message));
        }
        if !memory::may_hold(0) {
            return Err(memory::refusal());
        }
        self.quotas.of(tenant, now.instant).acquire_shared(Resource::Channels, name)
    }
}

/// A [`ChannelUpdate`], with everything that its transaction needs to know of the server and the caller.
struct Plan {
    update: ChannelUpdate,
    authority: Authority,
    by: String,
    now_ms: i64,
    tenant: Tenant,
    /// Held until the cache has charged the channel. Only a channel that is not permanent yet needs it.
    reservation: Result<Lease>,
    permanent_count: usize,
    is_in_memory: bool,
    rule: Option<Retention>,
    /// The smallest limit in bytes that a user may set.
    min_bytes: u64,
}

impl Plan {
    fn run(
        &self,
        sql: &mut dyn Sql,
        stored: &StoredChannel,
    ) -> std::result::Result<Result<ChannelChange>, Error> {
        let new = self.settings(stored);
        if new.is_err() || stored.metadata.is_permanent {
            return Ok(new.map(ChannelChange::Put));
        }
        let usage = match &self.authority.identity {
            Some(identity) => Some(channels::usage(sql, &self.tenant.to_string(), identity)?),
            None => None,
        };
        Ok(self.check_quota(usage).and(new).map(ChannelChange::Put))
    }

    /// Authorizes the update, and returns the new settings.
    fn settings(&self, stored: &StoredChannel) -> Result<Metadata> {
        let Plan { update, authority, .. } = self;
        if update.must_exist && !self.is_in_memory && !stored.is_used() {
            return Err(no_such_channel(&stored.name));
        }

        let mut new = Metadata { is_permanent: true, ..stored.metadata.clone() };
        let is_unused =
            update.is_unused && !stored.is_used() && (self.rule.is_none() || authority.is_trusted);
        if is_unused {
            new.owner = authority.identity.clone();
        }
        if !stored.metadata.is_permanent && !authority.is_admin() {
            new.tenant = Some(self.tenant.to_string());
        }
        if let Some(text) = update.topic.clone() {
            new.topic = (!text.is_empty()).then(|| Topic { text, by: self.by.clone(), at_ms: self.now_ms });
        }

        let rule = self.rule.map(as_keep);
        new.retention = new.retention.or(rule);
        // Repeating the current retention is no change, so scripts can run `create` every time.
        let is_change = |wanted: &Option<Retention>| wanted.is_none() || wanted.map(as_keep) != new.retention;
        if let Some(wanted) = update.retention.filter(is_change) {
            if !authority.is_trusted {
                if !is_unused {
                    authority.check_owner(&stored.metadata, "change its retention")?;
                }
                self.check_minimum(wanted.unwrap_or_default())?;
            }
            if authority.is_admin() {
                // Otherwise the owner could undo it.
                new.owner = None;
            }
            new.retention = wanted.map(as_keep).or(rule);
        }
        Ok(new)
    }

    /// Refuses a retention that is so short that it would erase what other users publish.
    fn check_minimum(&self, Retention { seconds, bytes }: Retention) -> Result<()> {
        let min_bytes = self.min_bytes;
        if seconds.is_some_and(|seconds| seconds < MIN_RETENTION.as_secs())
            || bytes.is_some_and(|bytes| bytes < min_bytes)
        {
            let message = format!("only an admin can set a retention below one day or {min_bytes} bytes");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
        Ok(())
    }

    /// Checks that the caller may have one more channel. `usage` is that of [`channels::usage`], or `None` for an admin.
    fn check_quota(&self, usage: Option<(usize, usize)>) -> Result<()> {
        self.reservation.as_ref().map_err(Refusal::clone)?;
        let Some((charged, owned)) = usage else { return Ok(()) };
        if self.authority.is_anonymous && owned >= MAX_CREATED_CHANNELS {
            let message = format!("you have created {MAX_CREATED_CHANNELS} channels; delete some first");
            return Err(Refusal::new(Code::TooMany, message));
        }
        if charged >= MAX_CREATED_PER_TENANT
            || !self.tenant.may_hold(charged + 1, self.permanent_count, MAX_KEPT_CHANNELS)
        {
            return Err(exceeded("created channels"));
        }
        Ok(())
    }
}

/// Refuses to `what` a channel of the hub.
fn not_hubs_own(channel: &str, what: &str) -> Result<()> {
    if is_hubs_own(channel) {
        let message = format!("channels that start with $ belong to the hub; you cannot {what} them");
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    Ok(())
}
