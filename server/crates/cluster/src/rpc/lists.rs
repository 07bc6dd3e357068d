//! Builds the cluster-wide lists of clients, channels and services.
//!
//! Each server builds its own portion as a [`Listing`], and the server that received the command
//! combines the portions with [`Merge`].

use hubbub_auth::{AUTHORIZATION_COST, Visibility};
use hubbub_hub::{Client, Hub, SubscriberSet, Timestamp, TurnContext, retention};
use hubbub_services::Services;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::limits::{Limits, MAX_LIST_ROWS};
use hubbub_shared::protocol::reply::{
    ChannelInfo, ChannelsReply, ClientInfo, ClientsReply, Reply, ServiceInfo, ServicesReply,
};
use serde::de::DeserializeOwned;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

/// The cost of visiting one list entry. It is charged to the work budget of the current turn.
pub const ENTRY_COST: usize = 64;

/// The budget cost of one service row, which includes computing quantiles from histograms.
const SERVICE_COST: usize = 1 << 10;

/// The number of channels or services fetched at a time.
pub(super) const SCAN_CHUNK: usize = 64;

/// A client can receive a channel's messages through several subscriptions. Subscriber counts
/// eliminate such duplicates only for channels with at most this many subscriptions.
const MAX_DEDUPLICATED: usize = 1_000;

/// A list that is built incrementally.
///
/// Each call works until the turn should yield, and returns `None` until the list is complete.
/// `Some(None)` means that the requested channel does not exist.
pub type Listing<T> =
    Box<dyn FnMut(&Hub, &Services, &mut TurnContext) -> Option<Option<T>> + Send + Sync>;

/// A list of rows that is limited in both row count and total size. The size limit keeps a reply
/// from overflowing the client's outbox.
pub struct BoundedRows<T> {
    pub rows: Vec<T>,
    max_rows: usize,
    bytes: usize,
    pub truncated: bool,
}

impl<T> BoundedRows<T> {
    pub fn new(max_rows: usize) -> Self {
        BoundedRows {
            rows: Vec::new(),
            max_rows,
            bytes: 0,
            truncated: false,
        }
    }

    /// Adds a row if it fits, and otherwise marks the list as truncated.
    pub fn push(&mut self, row: T, bytes: usize, limits: &Limits, turn: &mut TurnContext) {
        turn.consume_budget(ENTRY_COST + bytes);
        if self.rows.len() >= self.max_rows || self.bytes + bytes > limits.max_queue / 4 {
            self.truncated = true;
            return;
        }
        self.bytes += bytes;
        self.rows.push(row);
    }
}

impl BoundedRows<ClientInfo> {
    /// Adds rows until `clients` is exhausted or the list is full, and then returns `true`. Returns
    /// `false` if it stopped early because the turn must yield.
    fn fill<C>(
        &mut self,
        clients: &mut impl Iterator<Item = C>,
        row: impl Fn(&C) -> Option<ClientInfo>,
        visibility: &Visibility,
        hub: &Hub,
        turn: &mut TurnContext,
    ) -> bool {
        while !self.truncated && !turn.should_yield() {
            let Some(client) = clients.next() else {
                return true;
            };
            match row(&client) {
                Some(mut row) => {
                    turn.consume_budget(AUTHORIZATION_COST + ENTRY_COST * row.channels.len());
                    if visibility.filter_client(&mut row) {
                        let bytes = client_bytes(&row);
                        self.push(row, bytes, &hub.limits, turn);
                    }
                }
                None => turn.consume_budget(ENTRY_COST),
            }
        }
        self.truncated
    }

    fn take_reply(&mut self) -> ClientsReply {
        let clients = std::mem::take(&mut self.rows);
        ClientsReply {
            clients,
            truncated: self.truncated,
            missing: Vec::new(),
        }
    }
}

/// Lists the local clients in the given `state`: `open`, `closed` or `all`.
pub fn clients(
    state: &str,
    matching: Option<String>,
    limit: usize,
    visibility: Visibility,
) -> Listing<ClientsReply> {
    let include_open = state != "closed";
    let include_closed = state != "open";
    let mut rows = BoundedRows::new(limit.min(MAX_LIST_ROWS));
    let mut remaining = None;
    Box::new(move |hub, _, turn| {
        let (open, closed) = remaining.get_or_insert_with(|| {
            let open = if include_open {
                hub.clients.all()
            } else {
                Vec::new()
            };
            let closed = if include_closed {
                hub.clients.closed()
            } else {
                Vec::new()
            };
            turn.consume_budget(ENTRY_COST * open.len());
            (open.into_iter(), closed.into_iter())
        });
        let now = turn.now;
        let is_listed = |name: &str| {
            matching
                .as_deref()
                .is_none_or(|pattern| glob(pattern, name))
        };
        let open_row = |client: &Arc<Client>| {
            (!client.is_idle_http() && is_listed(client.name().as_str()))
                .then(|| client.info(&hub.name, now))
        };
        let closed_row =
            |info: &Arc<ClientInfo>| is_listed(&info.name).then(|| ClientInfo::clone(info));
        let is_done = rows.fill(open, open_row, &visibility, hub, turn)
            && rows.fill(closed, closed_row, &visibility, hub, turn);
        is_done.then(|| Some(rows.take_reply()))
    })
}

/// Lists the local clients that receive a channel's messages.
pub fn who(channel: String, visibility: Visibility) -> Listing<ClientsReply> {
    let mut rows = BoundedRows::new(MAX_LIST_ROWS);
    let mut subscriber_sets = None;
    let mut by_key = BTreeMap::new();
    let mut receivers = None;
    Box::new(move |hub, _, turn| {
        if subscriber_sets.is_none() {
            let Some(all) = hub.channels.subscriber_sets(&channel) else {
                return Some(None);
            };
            turn.consume_budget(ENTRY_COST * all.len());
            subscriber_sets = Some(all.into_iter());
        }
        while receivers.is_none() && !turn.should_yield() {
            if let Some(set) = subscriber_sets.as_mut()?.next() {
                let clients = set.clients(usize::MAX);
                turn.consume_budget(ENTRY_COST * (1 + clients.len()));
                by_key.extend(clients.into_iter().map(|client| (client.key, client)));
            } else {
                receivers = Some(std::mem::take(&mut by_key).into_values());
            }
        }
        let now = turn.now;
        let row = |client: &Arc<Client>| Some(client.info(&hub.name, now));
        rows.fill(receivers.as_mut()?, row, &visibility, hub, turn)
            .then(|| Some(rows.take_reply()))
    })
}

/// Returns the name after which a channel scan starts. Without a prefix, the scan skips the system
/// channels: they begin with `$`, which sorts just before `%`.
pub fn scan_start(prefix: &str) -> &'static str {
    if prefix.is_empty() { "%" } else { "" }
}

/// Lists the local channels in alphabetical order. System channels are omitted unless `pattern` has
/// a prefix that selects them.
pub fn channels(pattern: Option<Pattern>, visibility: Visibility) -> Listing<ChannelsReply> {
    let prefix = pattern
        .as_ref()
        .map_or("", Pattern::literal_prefix)
        .to_owned();
    let mut rows = BoundedRows::new(MAX_LIST_ROWS);
    let mut last: Arc<str> = scan_start(&prefix).into();
    let start_name = prefix.clone();
    let mut default_retention = None;
    Box::new(move |hub, _, turn| {
        loop {
            let from = if *last == *"" {
                Bound::Included(&*start_name)
            } else {
                Bound::Excluded(&*last)
            };
            let chunk = hub.channels.list_from(from, SCAN_CHUNK);
            for channel in &chunk {
                if turn.should_yield() {
                    return None;
                }
                turn.consume_budget(ENTRY_COST);
                if !channel.name.starts_with(&prefix) || rows.truncated {
                    break;
                }
                last = channel.name.clone();
                if pattern
                    .as_ref()
                    .is_none_or(|pattern| pattern.matches(&channel.name))
                    && visibility.includes(SubjectKind::Channel, &channel.name)
                {
                    let durable = if channel.is_durable() {
                        hub.channels.retention(&channel.name)
                    } else {
                        None
                    };
                    let row = ChannelInfo {
                        name: channel.name.to_string(),
                        topic: hub
                            .channels
                            .metadata
                            .topic(&channel.name)
                            .map(|t| t.text)
                            .unwrap_or_default(),
                        subscribers: subscriber_count(hub, &channel.name, turn),
                        messages: channel.message_count(),
                        created_at: Timestamp::from_unix_ms(channel.created_ms).to_string(),
                        durable: durable.is_some(),
                        retention: durable.map_or_else(
                            || {
                                default_retention
                                    .get_or_insert_with(|| retention::format_default(&hub.limits))
                                    .clone()
                            },
                            retention::format,
                        ),
                        ..ChannelInfo::default()
                    };
                    let bytes = channel_bytes(&row);
                    rows.push(row, bytes, &hub.limits, turn);
                }
            }
            let is_exhausted = chunk.last().is_none_or(|channel| channel.name != last);
            if is_exhausted || rows.truncated {
                let channels = std::mem::take(&mut rows.rows);
                return Some(Some(ChannelsReply {
                    channels,
                    truncated: rows.truncated,
                    missing: Vec::new(),
                }));
            }
        }
    })
}

/// Counts the local clients that receive a channel's messages. If the channel has more than
/// [`MAX_DEDUPLICATED`] subscriptions, returns the number of subscriptions instead.
fn subscriber_count(hub: &Hub, channel: &str, turn: &mut TurnContext) -> u64 {
    let mut subscriber_sets = hub.channels.subscriber_sets(channel).unwrap_or_default();
    turn.consume_budget(ENTRY_COST * subscriber_sets.len());
    turn.record_command();
    subscriber_sets.retain(|set| !set.is_empty());
    let total: usize = subscriber_sets.iter().map(SubscriberSet::len).sum();
    if subscriber_sets.len() < 2 || total > MAX_DEDUPLICATED {
        return total as u64;
    }
    turn.consume_budget(ENTRY_COST * total);
    let clients = subscriber_sets
        .iter()
        .flat_map(|set| set.clients(MAX_DEDUPLICATED));
    clients
        .map(|client| client.key)
        .collect::<HashSet<u64>>()
        .len() as u64
}

/// Decodes a list from a peer and merges it into `list`.
pub fn merge<L: Merge>(list: &mut Option<L>, other: &str) -> serde_json::Result<()> {
    match (list, serde_json::from_str::<Option<L>>(other)?) {
        (_, None) => {}
        (Some(list), Some(other)) => list.merge(other),
        (list, other) => *list = other,
    }
    Ok(())
}

/// Lists the services provided on this server, in alphabetical order.
pub fn services(visibility: Visibility) -> Listing<ServicesReply> {
    let mut rows = BoundedRows::new(MAX_LIST_ROWS);
    let mut last: Arc<str> = "".into();
    Box::new(move |hub, services, turn| {
        while !rows.truncated {
            if turn.should_yield() {
                return None;
            }
            let chunk = services.list_after(&last, SCAN_CHUNK);
            let Some((name, _)) = chunk.last() else {
                break;
            };
            last = name.clone();
            for service in chunk.into_iter().filter_map(|(_, service)| service) {
                let bytes = service_bytes(&service);
                turn.consume_budget(SERVICE_COST);
                if visibility.includes(SubjectKind::Service, &service.name) {
                    rows.push(service, bytes, &hub.limits, turn);
                }
            }
        }
        let services = std::mem::take(&mut rows.rows);
        Some(Some(ServicesReply {
            services,
            truncated: rows.truncated,
            missing: Vec::new(),
        }))
    })
}

/// Returns the approximate encoded size of a client's row.
pub fn client_bytes(info: &ClientInfo) -> usize {
    let channels: usize = info.channels.iter().map(|c| c.len() + 3).sum();
    400 + channels
        + 2 * info.welcome.as_deref().map_or(0, str::len)
        + info.client.as_deref().map_or(0, str::len)
}

/// Matches a name against a pattern in which `*` stands for any characters. Ignores case.
fn glob(pattern: &str, name: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let name = name.to_ascii_lowercase();
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        let Some(index) = rest.find(part) else {
            return false;
        };
        rest = &rest[index + part.len()..];
    }
    rest.ends_with(last)
}

/// Truncates `rows` to at most `limit` rows and `max_bytes` bytes. Returns `true` if any row was
/// removed.
pub fn truncate_rows<T>(
    rows: &mut Vec<T>,
    limit: usize,
    max_bytes: usize,
    bytes: impl Fn(&T) -> usize,
) -> bool {
    let mut total = 0;
    let fits = rows.iter().take(limit).take_while(|row| {
        total += bytes(row);
        total <= max_bytes
    });
    let count = fits.count();
    let is_truncated = count < rows.len();
    rows.truncate(count);
    is_truncated
}

/// Returns the approximate encoded size of a channel's row.
pub fn channel_bytes(channel: &ChannelInfo) -> usize {
    200 + channel.name.len() + 2 * channel.topic.len()
}

/// Returns the approximate encoded size of a service's row.
fn service_bytes(service: &ServiceInfo) -> usize {
    150 + service.name.len() + 2 * service.description.len()
}

/// A list reply that is assembled from the responses of several servers.
pub trait Merge: DeserializeOwned + Send + 'static {
    /// Adds the rows from another server.
    fn merge(&mut self, other: Self);
    /// Removes the rows that the caller may not see.
    fn retain(&mut self, visibility: &Visibility);
    /// Sorts and truncates the rows, and records the servers that did not respond.
    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>);
    /// Converts the list to a reply.
    fn reply(self) -> Reply;
}

impl Merge for ClientsReply {
    fn merge(&mut self, other: Self) {
        self.clients.extend(other.clients);
        self.truncated |= other.truncated;
    }

    fn retain(&mut self, visibility: &Visibility) {
        self.clients
            .retain_mut(|client| visibility.filter_client(client));
    }

    /// Sorts open clients first, oldest connection first, and then closed clients, most recently
    /// closed first.
    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.clients
            .sort_by(|a, b| match (&a.closed_at, &b.closed_at) {
                (None, None) => a.connected_at.cmp(&b.connected_at),
                (a, b) => a.is_some().cmp(&b.is_some()).then_with(|| b.cmp(a)),
            });
        self.truncated |= truncate_rows(&mut self.clients, limit, max_bytes, client_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Clients(self)
    }
}

impl Merge for ChannelsReply {
    fn merge(&mut self, other: Self) {
        self.truncated |= other.truncated;
        let mut by_name: BTreeMap<String, ChannelInfo> = std::mem::take(&mut self.channels)
            .into_iter()
            .map(|c| (c.name.clone(), c))
            .collect();
        for channel in other.channels {
            let merged = by_name
                .entry(channel.name.clone())
                .or_insert_with(|| ChannelInfo {
                    subscribers: 0,
                    messages: 0,
                    ..channel.clone()
                });
            merged.subscribers += channel.subscribers;
            merged.messages += channel.messages;
            if merged.topic.is_empty() {
                merged.topic = channel.topic;
            }
            if channel.created_at < merged.created_at {
                merged.created_at = channel.created_at;
            }
        }
        self.channels = by_name.into_values().collect();
    }

    fn retain(&mut self, visibility: &Visibility) {
        self.channels
            .retain(|channel| visibility.includes(SubjectKind::Channel, &channel.name));
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.truncated |= truncate_rows(&mut self.channels, limit, max_bytes, channel_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Channels(self)
    }
}

impl Merge for ServicesReply {
    /// Sums the counters and takes the maximum of the latencies.
    fn merge(&mut self, other: Self) {
        self.truncated |= other.truncated;
        let mut by_name: BTreeMap<String, ServiceInfo> = std::mem::take(&mut self.services)
            .into_iter()
            .map(|s| (s.name.clone(), s))
            .collect();
        for service in other.services {
            match by_name.entry(service.name.clone()) {
                Entry::Vacant(vacant) => drop(vacant.insert(service)),
                Entry::Occupied(mut occupied) => {
                    let merged = occupied.get_mut();
                    merged.providers += service.providers;
                    merged.requests += service.requests;
                    merged.errors += service.errors;
                    merged.p50_us = merged.p50_us.max(service.p50_us);
                    merged.p99_us = merged.p99_us.max(service.p99_us);
                    if merged.description.is_empty() {
                        merged.description = service.description;
                    }
                }
            }
        }
        self.services = by_name.into_values().collect();
    }

    fn retain(&mut self, visibility: &Visibility) {
        self.services
            .retain(|service| visibility.includes(SubjectKind::Service, &service.name));
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.truncated |= truncate_rows(&mut self.services, limit, max_bytes, service_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Services(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_match_any_characters() {
        for (pattern, name) in [
            ("bob", "BOB"),
            ("*", "x"),
            ("b*", "bob"),
            ("*b", "bob"),
            ("b*o*b", "boob"),
            ("**", "a"),
        ] {
            assert!(glob(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("bob", "bobby"),
            ("b*z", "bob"),
            ("a*a", "a"),
            ("", "x"),
            ("ab*ba", "aba"),
        ] {
            assert!(!glob(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn channel_on_several_servers_merges_into_one_row() {
        let row = |name: &str, topic: &str, subscribers, created_at: &str| ChannelInfo {
            name: name.into(),
            topic: topic.into(),
            subscribers,
            messages: 2,
            created_at: created_at.into(),
            durable: false,
            retention: String::new(),
            ..ChannelInfo::default()
        };
        let list = |channels| ChannelsReply {
            channels,
            truncated: false,
            missing: Vec::new(),
        };
        let mut all = list(vec![
            row("ops", "", 1, "2026-02-01"),
            row("web", "w", 1, "2026-01-01"),
        ]);
        all.merge(list(vec![
            row("dev", "", 1, "2026-01-03"),
            row("ops", "builds", 3, "2026-01-02"),
        ]));
        all.finish(2, 10_000, vec!["gamma".into()]);
        let rows: Vec<_> = all
            .channels
            .iter()
            .map(|c| {
                (
                    &*c.name,
                    &*c.topic,
                    c.subscribers,
                    c.messages,
                    &*c.created_at,
                )
            })
            .collect();
        assert_eq!(
            rows,
            [
                ("dev", "", 1, 2, "2026-01-03"),
                ("ops", "builds", 4, 4, "2026-01-02")
            ]
        );
        assert!(all.truncated && all.missing == ["gamma"]);
    }
}
