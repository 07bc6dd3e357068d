//! Reports the settings that admins have chosen for channels, and previews a change to them.

use super::limits::ChannelLimits;
use super::metadata::ChannelUpdate;
use super::team::{TEAM_RETENTION, UpdateCause};
use crate::accounts::db::acl::channel_owner_name;
use crate::accounts::ownership::already_owned;
use crate::context::lists::truncate_rows;
use crate::context::{OwnedCall, Result, Server};
use hubbub_broker::retention;
use hubbub_shared::Retention;
use hubbub_shared::names::is_system_channel;
use hubbub_shared::protocol::feedback::Feedback;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{ChannelInfo, ChannelPreview, ChannelsReply, CreateReply};
use hubbub_store::messages::channels::{self, StoredChannel};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Lists the channels that have a topic or a chosen retention, or are private, unless they belong to
/// a non-admin. Only those fields of a row are set, and `messages`, which is 0 only if there are none.
pub(super) async fn list(call: Arc<OwnedCall>) -> Result<ChannelsReply> {
    call.require_admin("listing the settings of all channels")?;
    let max_bytes = call.client.outbox.reply_capacity();
    let read = call.query(move |sql, call| {
        let mut stored = BTreeMap::new();
        channels::for_each(sql, |channel| {
            stored.insert(channel.name.clone(), channel);
        })?;
        // A name stays private when its channel is deleted.
        for name in call.server.access.cache().private_channel_names() {
            stored.entry(name.to_owned()).or_default().name = name.to_owned();
        }

        let rows = stored.values().filter_map(|it| describe(call, it));
        let mut channels = rows.collect();
        let size = |row: &ChannelInfo| 200 + row.name.len() + 2 * row.topic.len();
        Ok(ChannelsReply {
            truncated: truncate_rows(&mut channels, MAX_LIST_ROWS, max_bytes, size),
            channels,
            ..ChannelsReply::default()
        })
    });
    read.await
}

fn describe(call: &OwnedCall, channel: &StoredChannel) -> Option<ChannelInfo> {
    let StoredChannel { name, metadata, .. } = channel;
    let server = &call.server;
    if is_system_channel(name) || other_owner(call, channel).is_some() {
        return None;
    }
    let cached = server.broker.channels.find(name);
    let messages = cached.map_or(0, |it| it.message_count());
    let row = ChannelInfo {
        name: name.clone(),
        topic: metadata.topic.clone().map(|it| it.text).unwrap_or_default(),
        keep: chosen_retention(server, name, metadata.retention),
        private: server.access.is_members_only(name),
        messages: messages.max(channel.has_messages.into()),
        ..ChannelInfo::default()
    };
    (row.private || row.keep.is_some() || !row.topic.is_empty()).then_some(row)
}

/// Returns the name of the non-admin account that has started a channel, or made it private.
fn other_owner(call: &OwnedCall, channel: &StoredChannel) -> Option<String> {
    let server = &call.server;
    if server.access.is_members_only(&channel.name) {
        let owner = server.outranked_private_owner(&call.caller, &channel.name);
        return owner.map(|owner| owner.to_string());
    }
    let metadata = &channel.metadata;
    if !metadata.tenant?.is_limited() {
        return None;
    }
    channel_owner_name(metadata.owner.as_deref()?).map(str::to_owned)
}

/// Formats a channel's retention, unless it is one that the hub gives a channel by itself.
fn chosen_retention(server: &Server, name: &str, current: Option<Retention>) -> Option<String> {
    let automatic = [
        Some(TEAM_RETENTION),
        Some(super::durable::paging_retention(&server.broker.limits)),
        server.broker.channels.rule_retention(name),
    ];
    let chosen = current.filter(|it| !automatic.contains(&Some(*it)));
    chosen.map(retention::format_exact)
}

/// Returns the retention that `keep=default` requests, or `None` if the channel needs no change.
pub(super) async fn default_retention(
    call: &Arc<OwnedCall>,
    name: String,
) -> Result<Option<Option<Retention>>> {
    let stored = call.query(move |sql, _| channels::get(sql, &name)).await?;
    let server = &call.server;
    let name = &stored.name;
    if chosen_retention(server, name, stored.metadata.retention).is_none() {
        return Ok(None);
    }
    let is_durable = stored.is_monitored
        || server.access.is_members_only(name)
        || server.update_cause(&call.caller) == UpdateCause::Person;
    let has_rule = server.broker.channels.rule_retention(name).is_some();
    Ok(Some((is_durable && !has_rule).then_some(TEAM_RETENTION)))
}

/// Returns the reply to a dry run of `create`. Fails with `not-allowed` unless the caller is an admin,
/// or if the channel belongs to a non-admin.
pub(super) async fn preview(
    call: &Arc<OwnedCall>,
    name: String,
    update: ChannelUpdate,
) -> Result<CreateReply> {
    call.require_admin("a dry run of create")?;
    let stored = call.query(move |sql, _| channels::get(sql, &name)).await?;
    let server = &call.server;
    let StoredChannel { name, metadata, .. } = &stored;
    if let Some(owner) = other_owner(call, &stored) {
        server.check_private_owner(&call.caller, name)?;
        let remedy = format!("to take it over, create {name} with a retention, such as 30d");
        return Err(already_owned(name, &owner, &remedy));
    }

    let rule = server.broker.channels.rule_retention(name);
    let old = metadata.retention.or(rule);
    let new = update.retention.map_or(old, |requested| requested.or(rule));
    let limits = &server.broker.limits;
    let is_shorter =
        ChannelLimits::new(new, limits).is_shorter_than(ChannelLimits::new(old, limits));
    let is_used = stored.is_used() || server.broker.channels.find(name).is_some();
    let old_topic = metadata.topic.clone().map(|topic| topic.text);
    Ok(CreateReply {
        existed: is_used,
        preview: Some(ChannelPreview {
            topic: update.topic.or(old_topic).unwrap_or_default(),
            keep: chosen_retention(server, name, new),
            is_permanent: metadata.is_permanent,
            keeps_retention: new == old,
            shortens_retention: is_used && is_shorter,
        }),
        feedback: Feedback::default(),
    })
}
