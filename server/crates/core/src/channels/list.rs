//! The `channels` command, which merges the in-memory channels of all servers with those in the
//! database.

use crate::context::{
    Call, Outcome, RequestContext, Result, merge_lists, optional_pattern, run_incrementally,
    spawn_then,
};
use crate::history::reader::DATABASE_SOURCE;
use futures::future::try_join;
use hubbub_auth::Visibility;
use hubbub_cluster::rpc::{PeerRequest, lists};
use hubbub_hub::{Timestamp, retention};
use hubbub_persistence::{Store, from_stored_retention};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{ChannelInfo, ChannelsReply};
use hubbub_store::repository::channels::{self, ChannelSummary};
use hubbub_store::repository::conversations;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// How long `channels` waits for the database before it replies with only the in-memory channels.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// The channels in the database, and the number of followers of each channel that has any.
type StoredChannels = (ChannelsReply, HashMap<String, u64>);

pub(crate) fn channels(call: Call<'_>) -> Result<Outcome> {
    let pattern = optional_pattern(call.command, "match")?;
    let mut list_local = lists::channels(
        pattern.clone(),
        Visibility::new(&call.server.access, call.caller.login.clone()),
    );
    run_incrementally(call, move |ctx| {
        let list = list_local(&ctx.server.hub, &ctx.server.services, ctx.turn)?.unwrap_or_default();
        Some(gather_channels(ctx, pattern.clone(), list))
    })
}

/// Merges the local list with those of the database and the peers.
fn gather_channels(
    ctx: RequestContext<'_>,
    pattern: Option<Pattern>,
    local: ChannelsReply,
) -> Result<Outcome> {
    let request = PeerRequest::Channels {
        matching: pattern.as_ref().map(Pattern::to_string),
    };
    let finish = move |ctx: RequestContext<'_>, stored: Option<StoredChannels>| {
        let mut targets = ctx.server.cluster.all_targets();
        if stored.is_none() {
            targets.missing.push(DATABASE_SOURCE.to_owned());
        }
        let access = ctx.server.access.clone();
        merge_lists(ctx, request, Some(local), targets, move |list| {
            let (stored, followers) = stored.unwrap_or_default();
            add_stored(list, stored);
            for row in &mut list.channels {
                row.private = access.is_members_only(&row.name);
                row.followers = followers.get(&row.name).copied().unwrap_or(0);
            }
        })
    };
    if ctx.caller.client.is_none() || !ctx.server.has_shared_database() {
        return finish(ctx, Some(StoredChannels::default()));
    }

    let limits = &ctx.server.hub.limits;
    let query = Arc::new(StoredChannelsQuery {
        pattern,
        visibility: Visibility::new(&ctx.server.access, ctx.caller.login.clone()),
        default_retention: retention::format_default(limits),
        max_bytes: limits.max_queue / 4,
    });
    let tenant = ctx.server.tenant_of(ctx.caller).id;
    let store = ctx.server.store.clone();
    let filter = query.clone();
    let followers = store.query(tenant, move |sql| {
        conversations::follower_counts(sql, MAX_LIST_ROWS, |name| filter.accepts(name))
    });
    let stored = try_join(query.run(store, tenant), followers);
    let stored = rt::timeout_at(clock::now() + STORE_TIMEOUT, stored);
    spawn_then(ctx, stored, |ctx, stored| {
        finish(ctx, stored.and_then(Result::ok))
    })
}

/// A query for the channels that have stored messages and are visible to the caller.
struct StoredChannelsQuery {
    pattern: Option<Pattern>,
    visibility: Visibility,
    default_retention: String,
    /// The maximum total size of the rows, in bytes (approximate).
    max_bytes: usize,
}

impl StoredChannelsQuery {
    /// Reads pages until the list is full. Queries of other tenants can run between pages.
    async fn run(self: Arc<Self>, store: Arc<Store>, tenant: u64) -> Result<ChannelsReply> {
        let mut list = ChannelsReply::default();
        let mut bytes = 0;
        let mut next = Some(lists::scan_start(self.prefix()).to_owned());
        while let Some(after) = next {
            let query = self.clone();
            let page = store.query(tenant, move |sql| {
                let page = channels::with_messages(sql, query.prefix(), &after)?;
                let last = page.last().map(|channel| channel.name.clone());
                Ok((
                    page.into_iter()
                        .filter_map(|channel| query.row(channel))
                        .collect::<Vec<_>>(),
                    last,
                ))
            });
            let (rows, last) = page.await?;
            for row in rows {
                bytes += lists::channel_bytes(&row);
                if bytes > self.max_bytes || list.channels.len() == MAX_LIST_ROWS {
                    list.truncated = true;
                    return Ok(list);
                }
                list.channels.push(row);
            }
            next = last;
        }
        Ok(list)
    }

    fn prefix(&self) -> &str {
        self.pattern.as_ref().map_or("", Pattern::literal_prefix)
    }

    fn accepts(&self, name: &str) -> bool {
        let pattern = self.pattern.as_ref();
        pattern.is_none_or(|pattern| pattern.matches(name))
            && self.visibility.includes(SubjectKind::Channel, name)
    }

    /// Converts a stored channel to a row, or returns `None` if it is filtered out.
    fn row(&self, channel: ChannelSummary) -> Option<ChannelInfo> {
        let ChannelSummary {
            name,
            topic,
            retention,
            messages,
            created_ms,
        } = channel;
        if !self.accepts(&name) {
            return None;
        }

        let durable_retention = retention.map(from_stored_retention);
        Some(ChannelInfo {
            name,
            topic,
            subscribers: 0,
            messages,
            created_at: Timestamp::from_unix_ms(created_ms).to_string(),
            durable: durable_retention.is_some(),
            retention: durable_retention
                .map_or_else(|| self.default_retention.clone(), retention::format),
            ..ChannelInfo::default()
        })
    }
}

/// Merges the stored channels into `list`.
///
/// Each server counts only the messages that it has accepted, so a channel's count is raised to at
/// least the number of stored messages.
fn add_stored(list: &mut ChannelsReply, mut stored: ChannelsReply) {
    if let Some(last) = list.channels.last()
        && list.truncated
    {
        // The in-memory list was truncated, so the subscriber counts of the channels after its last
        // row are unknown. Omit those channels.
        stored.channels.retain(|row| row.name <= last.name);
    }
    list.truncated |= stored.truncated;

    let mut by_name: BTreeMap<_, _> = list
        .channels
        .drain(..)
        .map(|row| (row.name.clone(), row))
        .collect();
    for row in stored.channels {
        if let Some(live) = by_name.get_mut(&row.name) {
            live.messages = live.messages.max(row.messages);
            if row.created_at < live.created_at {
                live.created_at = row.created_at;
            }
        } else {
            by_name.insert(row.name.clone(), row);
        }
    }
    list.channels = by_name.into_values().collect();
}
