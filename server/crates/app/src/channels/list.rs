//! The `channels` command, which merges the in-memory channels of all servers with those in the
//! database.

use crate::chat::db::conversations;
use crate::context::lists::{self, BoundedRows, ListRequest, SCAN_CHUNK, truncate_rows};
use crate::context::{OwnedCall, Result, Server, optional_pattern};
use crate::history::reader::DATABASE_SOURCE;
use futures::future::try_join;
use hubbub_auth::Visibility;
use hubbub_broker::{Broker, Channel, ENTRY_COST, SubscriberSet, TurnContext, retention};
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{ChannelInfo, ChannelsReply, Reply};
use hubbub_shared::{Retention, Timestamp, clock};
use hubbub_store::Store;
use hubbub_store::messages::channels::{self, ChannelSummary};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// How long `channels` waits for the database before it replies with only the in-memory channels.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// The channels in the database, and the number of followers of each channel that has any.
type StoredChannels = (ChannelsReply, HashMap<String, u64>);

/// A client can receive a channel's messages through several subscriptions. Subscriber counts
/// eliminate such duplicates only for channels with at most this many subscriptions.
const MAX_DEDUPLICATED: usize = 1_000;

/// Lists the channels in the memory of a peer that match a pattern.
pub(super) const CHANNELS: Procedure<ListRequest<Option<String>>, ChannelsReply> =
    Procedure::bulk("list-channels");

pub(crate) async fn channels(call: Arc<OwnedCall>) -> Result<Reply> {
    if call.command().flag("configured")? == Some(true) {
        return super::settings::list(call).await.map(Reply::Channels);
    }
    let server = &call.server;
    let pattern = optional_pattern(&call.command(), "match")?;
    let sample = call.command().number("sample")?;
    let pattern_text = pattern.as_ref().map(Pattern::to_string);
    let query = Arc::new(ChannelQuery::new(server, pattern, call.visibility()));
    let mut list = call.until_closed(query.read_memory(server)).await?;
    let stored = read_stored(&call, &query).await;

    let mut targets = server.cluster.all_targets();
    if stored.is_none() {
        targets.missing.push(DATABASE_SOURCE.to_owned());
    }
    let remote = lists::gather(&call, &CHANNELS, pattern_text, targets).await?;
    for other in remote.results {
        merge(&mut list, other);
    }
    let visibility = call.visibility();
    list.channels
        .retain(|row| visibility.includes(SubjectKind::Channel, &row.name));

    let (stored, followers) = stored.unwrap_or_default();
    add_stored(&mut list, stored);
    for row in &mut list.channels {
        row.private = server.access.is_members_only(&row.name);
        row.followers = followers.get(&row.name).copied().unwrap_or(0);
    }
    list.omitted = sample.map(|size| keep_sample(&mut list.channels, size));
    let max_bytes = call.client.outbox.reply_capacity();
    list.truncated |= truncate_rows(&mut list.channels, MAX_LIST_ROWS, max_bytes, channel_bytes);
    list.missing = remote.missing;
    Ok(Reply::Channels(list))
}

/// Keeps the channels that are private or have a topic or followers, and up to `size` others, of which
/// those without a dot in their names come first. Returns the number of channels that it has removed.
fn keep_sample(channels: &mut Vec<ChannelInfo>, size: u64) -> u64 {
    let is_team = |row: &ChannelInfo| row.private || row.followers > 0 || !row.topic.is_empty();
    let mut others = Vec::from_iter(channels.extract_if(.., |row| !is_team(row)));
    let omitted = (others.len() as u64).saturating_sub(size);
    others.sort_by_key(|row| row.name.contains('.'));
    others.truncate(size as usize);
    channels.append(&mut others);
    channels.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    omitted
}

/// The handler of [`CHANNELS`].
pub(super) async fn list_for_peer(
    server: Arc<Server>,
    request: ListRequest<Option<String>>,
) -> Result<ChannelsReply> {
    let pattern = request.query.as_deref().map(Pattern::parse).transpose()?;
    let query = ChannelQuery::new(&server, pattern, request.visibility(&server));
    Ok(query.read_memory(&server).await)
}

/// Returns `None` if the database fails or times out.
async fn read_stored(call: &OwnedCall, query: &Arc<ChannelQuery>) -> Option<StoredChannels> {
    if !call.server.has_shared_database() {
        return Some(StoredChannels::default());
    }

    let store = &call.server.store;
    let tenant = call.tenant().id;
    let filter = query.clone();
    let followers = store.scan(tenant, move |sql| {
        conversations::follower_counts(sql, MAX_LIST_ROWS, |name| filter.accepts(name))
    });
    let stored = try_join(query.read_database(store, tenant), followers);
    rt::timeout_at(clock::now() + STORE_TIMEOUT, stored)
        .await?
        .ok()
}

/// A query for the channels that match a pattern and are visible to the caller. System channels are
/// omitted unless the pattern has a prefix that selects them.
struct ChannelQuery {
    pattern: Option<Pattern>,
    visibility: Visibility,
    default_retention: String,
    /// The maximum total size of the rows, in bytes (approximate).
    max_bytes: usize,
}

impl ChannelQuery {
    fn new(server: &Server, pattern: Option<Pattern>, visibility: Visibility) -> ChannelQuery {
        ChannelQuery {
            pattern,
            visibility,
            default_retention: retention::format_default(&server.broker.limits),
            max_bytes: server.broker.limits.max_queue / 4,
        }
    }

    /// Lists the channels in this server's memory, in alphabetical order.
    async fn read_memory(&self, server: &Server) -> ChannelsReply {
        let broker = &server.broker;
        let mut turn = server.writer.command_turn();
        let mut channels = BoundedRows::new(MAX_LIST_ROWS);
        let first = self.prefix().max(self.scan_start());
        let mut chunk = broker
            .channels
            .list_from(Bound::Included(first), SCAN_CHUNK);
        'scan: while let Some(last) = chunk.last().map(|channel| channel.name.clone()) {
            for channel in chunk {
                turn.yield_if_needed().await;
                turn.consume_budget(ENTRY_COST);
                if !channel.name.starts_with(self.prefix()) || channels.truncated {
                    break 'scan;
                }
                if self.accepts(&channel.name) {
                    let row = self.live_row(broker, &channel, &mut turn);
                    let bytes = channel_bytes(&row);
                    channels.push(row, bytes, &broker.limits, &mut turn);
                }
            }
            chunk = broker
                .channels
                .list_from(Bound::Excluded(&*last), SCAN_CHUNK);
        }
        ChannelsReply {
            channels: channels.rows,
            truncated: channels.truncated,
            ..ChannelsReply::default()
        }
    }

    /// Lists the channels that have stored messages, a page at a time. Queries of other tenants can
    /// run between pages.
    async fn read_database(self: &Arc<Self>, store: &Store, tenant: u64) -> Result<ChannelsReply> {
        let mut list = ChannelsReply::default();
        let mut bytes = 0;
        let mut next = Some(self.scan_start().to_owned());
        while let Some(after) = next {
            let query = self.clone();
            let page = store.scan(tenant, move |sql| {
                let page = channels::with_messages(sql, query.prefix(), &after)?;
                let last = page.last().map(|channel| channel.name.clone());
                let rows = page.into_iter().filter_map(|it| query.stored_row(it));
                Ok((Vec::from_iter(rows), last))
            });
            let (rows, last) = page.await?;
            for row in rows {
                bytes += channel_bytes(&row);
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

    /// Returns the name after which a scan starts. Without a prefix, it skips the system channels:
    /// they begin with `$`, which sorts just before `%`.
    fn scan_start(&self) -> &'static str {
        if self.prefix().is_empty() { "%" } else { "" }
    }

    fn live_row(&self, broker: &Broker, channel: &Channel, turn: &mut TurnContext) -> ChannelInfo {
        let name = &channel.name;
        let retention = if channel.is_durable() {
            broker.channels.retention(name)
        } else {
            None
        };
        let topic = broker.channels.metadata.topic(name);
        ChannelInfo {
            topic: topic.map(|topic| topic.text).unwrap_or_default(),
            subscribers: subscriber_count(broker, name, turn),
            messages: channel.message_count(),
            ..self.new_row(name, channel.created_at, retention)
        }
    }

    /// Converts a stored channel to a row, or returns `None` if it is filtered out.
    fn stored_row(&self, channel: ChannelSummary) -> Option<ChannelInfo> {
        self.accepts(&channel.name).then(|| ChannelInfo {
            topic: channel.topic,
            messages: channel.messages,
            ..self.new_row(&channel.name, channel.created_at, channel.retention)
        })
    }

    /// Returns a row without a topic or counts. Only a durable channel has a `retention`.
    fn new_row(
        &self,
        name: &str,
        created_at: Timestamp,
        retention: Option<Retention>,
    ) -> ChannelInfo {
        ChannelInfo {
            name: name.to_owned(),
            created_at,
            durable: retention.is_some(),
            retention: retention.map_or_else(|| self.default_retention.clone(), retention::format),
            ..ChannelInfo::default()
        }
    }
}

/// Counts the local clients that receive a channel's messages. If the channel has more than
/// [`MAX_DEDUPLICATED`] subscriptions, returns the number of subscriptions instead.
fn subscriber_count(broker: &Broker, channel: &str, turn: &mut TurnContext) -> u64 {
    let mut subscriber_sets = broker.channels.subscriber_sets(channel).unwrap_or_default();
    turn.consume_budget(ENTRY_COST * subscriber_sets.len());
    turn.record_command();
    subscriber_sets.retain(|set| !set.is_empty());
    let total: usize = subscriber_sets.iter().map(SubscriberSet::len).sum();
    if subscriber_sets.len() < 2 || total > MAX_DEDUPLICATED {
        return total as u64;
    }
    turn.consume_budget(ENTRY_COST * total);
    let mut keys = HashSet::new();
    for set in subscriber_sets {
        keys.extend(set.clients(MAX_DEDUPLICATED).iter().map(|it| it.key));
    }
    keys.len() as u64
}

/// Returns the approximate encoded size of a channel's row.
fn channel_bytes(channel: &ChannelInfo) -> usize {
    200 + channel.name.len() + 2 * channel.topic.len()
}

/// Adds the channels of another server, and sums the counts of those that both have.
fn merge(list: &mut ChannelsReply, other: ChannelsReply) {
    list.truncated |= other.truncated;
    merge_rows(list, other.channels, |merged, row| {
        merged.subscribers += row.subscribers;
        merged.messages += row.messages;
        if merged.topic.is_empty() {
            merged.topic = row.topic;
        }
    });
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
    merge_rows(list, stored.channels, |live, row| {
        live.messages = live.messages.max(row.messages)
    });
}

/// Inserts `rows` in alphabetical order. A channel that is already listed gets the earlier time of
/// creation, and `combine` merges the rest.
fn merge_rows(
    list: &mut ChannelsReply,
    rows: Vec<ChannelInfo>,
    combine: fn(&mut ChannelInfo, ChannelInfo),
) {
    let listed = list.channels.drain(..);
    let mut by_name: BTreeMap<_, _> = listed.map(|row| (row.name.clone(), row)).collect();
    for row in rows {
        if let Some(listed) = by_name.get_mut(&row.name) {
            if row.created_at < listed.created_at {
                listed.created_at.clone_from(&row.created_at);
            }
            combine(listed, row);
        } else {
            by_name.insert(row.name.clone(), row);
        }
    }
    list.channels = by_name.into_values().collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_on_several_servers_merges_into_one_row() {
        let row = |name: &str, topic: &str, subscribers, created_ms| ChannelInfo {
            name: name.into(),
            topic: topic.into(),
            subscribers,
            messages: 2,
            created_at: hubbub_shared::Timestamp::from_unix_ms(created_ms),
            durable: false,
            retention: String::new(),
            ..ChannelInfo::default()
        };
        let list = |channels| ChannelsReply {
            channels,
            ..ChannelsReply::default()
        };
        let mut all = list(vec![row("ops", "", 1, 4), row("web", "w", 1, 1)]);
        merge(
            &mut all,
            list(vec![row("dev", "", 1, 3), row("ops", "builds", 3, 2)]),
        );
        assert!(truncate_rows(&mut all.channels, 2, 10_000, channel_bytes));
        let rows: Vec<_> = all
            .channels
            .iter()
            .map(|c| {
                (
                    &*c.name,
                    &*c.topic,
                    c.subscribers,
                    c.messages,
                    c.created_at.unix_ms(),
                )
            })
            .collect();
        assert_eq!(rows, [("dev", "", 1, 2, 3), ("ops", "builds", 4, 4, 2)]);
    }
}
