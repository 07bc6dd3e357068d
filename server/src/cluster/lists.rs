//! Lists of clients, channels, services and messages: this server's part, and merging the parts of several
//! servers. Called for a client ([`crate::operations`]) or for another server ([`super::answers`]). Never
//! sends anything.

use crate::access::View;
use crate::retention;
use crate::services::{message_bytes, unreadable, Answers, LookUp, Page, RetentionWindow, Services};
use hubbub_hub::{Batch, Channel, Client, Hub, Record, Since, Source, Stamp};
use hubbub_shared::access::Kind as About;
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::event::Message;
use hubbub_shared::limits::{Limits, MAX_LIST_ROWS};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{
    ChannelInfo, ChannelsReply, ClientInfo, ClientsReply, HistoryReply, Reply, ServiceInfo, ServicesReply,
};
use serde::de::DeserializeOwned;
use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

/// The cost of one list entry, in the batch's unit of work.
pub const LOOK: usize = 64;

/// The cost of one service, in the same unit: quantiles walk through histograms.
const LOOK_AT_SERVICE: usize = 1 << 10;

/// Channels that are taken from the hub at a time. A guess.
const PART: usize = 64;

/// The messages of one channel in a page from memory. A guess at a millisecond.
pub const PAGE: usize = 1_000;

/// Bytes of messages in such a page, roughly. A guess: pages of some servers come at a time.
const PAGE_BYTES: usize = 2 << 20;

/// Up to this many subscriptions to one channel are compared, so that a client with several counts once in the list
/// of channels. A guess.
const MAX_COMPARED: usize = 1_000;

/// A list that may take long to make. Each call makes a part of it, until the batch is long, so that other clients
/// get their turn. It returns the list when it is complete; `None` inside means that the channel does not exist.
pub type Listing<T> = Box<dyn FnMut(&Hub, &Services, &mut Batch) -> Option<Option<T>> + Send + Sync>;

/// The rows of a list, up to a limit on their number and their bytes. The byte limit leaves room in the
/// client's queue, so a client that reads everything is not closed.
pub(super) struct Rows<T> {
    pub rows: Vec<T>,
    most: usize,
    bytes: usize,
    pub truncated: bool,
}

impl<T> Rows<T> {
    pub fn new(most: usize) -> Self {
        Rows { rows: Vec::new(), most, bytes: 0, truncated: false }
    }

    /// Adds a row if it fits. If not, the list is truncated.
    pub fn push(&mut self, row: T, bytes: usize, limits: &Limits, batch: &mut Batch) {
        batch.worked(LOOK + bytes);
        if self.rows.len() >= self.most || self.bytes + bytes > limits.max_queue / 4 {
            self.truncated = true;
            return;
        }
        self.bytes += bytes;
        self.rows.push(row);
    }
}

impl Rows<ClientInfo> {
    /// Adds clients while they last and fit. Returns whether that is done: not if the batch became long.
    fn fill<C>(
        &mut self,
        clients: &mut impl Iterator<Item = C>,
        row: impl Fn(&C) -> Option<ClientInfo>,
        view: &View,
        hub: &Hub,
        batch: &mut Batch,
    ) -> bool {
        while !self.truncated && !batch.is_long() {
            let Some(client) = clients.next() else { return true };
            match row(&client) {
                Some(mut row) => {
                    batch.worked(LOOK * row.channels.len());
                    row.channels.retain(|name| view.shows(About::Channel, name));
                    let bytes = row_bytes(&row);
                    self.push(row, bytes, &hub.limits, batch);
                }
                None => batch.worked(LOOK),
            }
        }
        self.truncated
    }

    fn take(&mut self) -> ClientsReply {
        let clients = std::mem::take(&mut self.rows);
        ClientsReply { clients, truncated: self.truncated, missing: Vec::new() }
    }
}

/// The clients of this server: `open` ones, `closed` ones, or `all`.
pub fn clients(state: &str, matching: Option<String>, limit: usize, view: View) -> Listing<ClientsReply> {
    let (has_open, has_closed) = (state != "closed", state != "open");
    let mut rows = Rows::new(limit.min(MAX_LIST_ROWS));
    let mut found = None;
    Box::new(move |hub, _, batch| {
        let (open, closed) = found.get_or_insert_with(|| {
            let open = if has_open { hub.clients.all() } else { Vec::new() };
            let closed = if has_closed { hub.clients.closed() } else { Vec::new() };
            batch.worked(LOOK * open.len());
            (open.into_iter(), closed.into_iter())
        });
        let now = batch.now;
        let wanted = |name: &str| {
            matching.as_deref().is_none_or(|pattern| glob(pattern, name)) && view.shows(About::Person, name)
        };
        let open_row = |client: &Arc<Client>| {
            (!client.is_idle_http() && wanted(client.name().as_str())).then(|| client.info(&hub.name, now))
        };
        let closed_row = |info: &Arc<ClientInfo>| wanted(&info.name).then(|| ClientInfo::clone(info));
        let is_done =
            rows.fill(open, open_row, &view, hub, batch) && rows.fill(closed, closed_row, &view, hub, batch);
        is_done.then(|| Some(rows.take()))
    })
}

/// The clients of this server that receive a channel's messages.
pub fn who(channel: String, view: View) -> Listing<ClientsReply> {
    let mut rows = Rows::new(MAX_LIST_ROWS);
    let mut sources = None;
    let mut found = BTreeMap::new();
    let mut receivers = None;
    Box::new(move |hub, _, batch| {
        if sources.is_none() {
            let Some(all) = hub.channels.sources(&channel) else { return Some(None) };
            batch.worked(LOOK * all.len());
            sources = Some(all.into_iter());
        }
        while receivers.is_none() && !batch.is_long() {
            if let Some(source) = sources.as_mut()?.next() {
                let clients = source.clients(usize::MAX);
                batch.worked(LOOK * (1 + clients.len()));
                found.extend(clients.into_iter().map(|client| (client.key, client)));
            } else {
                receivers = Some(std::mem::take(&mut found).into_values());
            }
        }
        let now = batch.now;
        let row = |client: &Arc<Client>| Some(client.info(&hub.name, now));
        rows.fill(receivers.as_mut()?, row, &view, hub, batch).then(|| Some(rows.take()))
    })
}

/// Returns the text before a pattern's first wildcard. The channels that it covers begin with it, and so are adjacent.
pub fn literal_prefix(pattern: &Pattern) -> &str {
    pattern.as_str().split(['*', '>']).next().unwrap_or_default()
}

/// Returns the name after which a list of channels starts. Without a prefix, it skips the hub's own, which begin with `$`.
pub fn list_start(prefix: &str) -> &'static str {
    if prefix.is_empty() {
        "%"
    } else {
        ""
    }
}

/// The channels of this server, in alphabetical order. Without a pattern, those of the hub are left out.
pub fn channels(pattern: Option<Pattern>, view: View) -> Listing<ChannelsReply> {
    let prefix = pattern.as_ref().map_or("", literal_prefix).to_owned();
    let mut rows = Rows::new(MAX_LIST_ROWS);
    let mut last: Arc<str> = list_start(&prefix).into();
    let (first, mut default_retention) = (prefix.clone(), None);
    Box::new(move |hub, _, batch| loop {
        let from = if *last == *"" { Bound::Included(&*first) } else { Bound::Excluded(&*last) };
        let part = hub.channels.after(from, PART);
        for channel in &part {
            if batch.is_long() {
                return None;
            }
            batch.worked(LOOK);
            if !channel.name.starts_with(&prefix) || rows.truncated {
                break;
            }
            last = channel.name.clone();
            if pattern.as_ref().is_none_or(|pattern| pattern.matches(&channel.name))
                && view.shows(About::Channel, &channel.name)
            {
                let durable = hub.channels.retention(&channel.name).filter(|_| channel.is_durable());
                let row = ChannelInfo {
                    name: channel.name.to_string(),
                    topic: hub.channels.metadata.topic(&channel.name).map(|t| t.text).unwrap_or_default(),
                    subscribers: subscribers(hub, &channel.name, batch),
                    messages: channel.messages(),
                    created_at: Stamp::of(channel.created_ms).to_string(),
                    durable: durable.is_some(),
                    retention: durable.map_or_else(
                        || {
                            default_retention
                                .get_or_insert_with(|| retention::show_default(&hub.limits))
                                .clone()
                        },
                        retention::show,
                    ),
                };
                let bytes = channel_bytes(&row);
                rows.push(row, bytes, &hub.limits, batch);
            }
        }
        let is_over = part.last().is_none_or(|channel| channel.name != last);
        if is_over || rows.truncated {
            let channels = std::mem::take(&mut rows.rows);
            return Some(Some(ChannelsReply { channels, truncated: rows.truncated, missing: Vec::new() }));
        }
    })
}

/// How many clients here receive a channel's messages. Where there are many subscriptions, a client counts once for
/// each of its own.
fn subscribers(hub: &Hub, channel: &str, batch: &mut Batch) -> u64 {
    let mut sources = hub.channels.sources(channel).unwrap_or_default();
    batch.worked(LOOK * sources.len());
    batch.ran_command();
    sources.retain(|source| !source.is_empty());
    let total: usize = sources.iter().map(Source::len).sum();
    if sources.len() < 2 || total > MAX_COMPARED {
        return total as u64;
    }
    batch.worked(LOOK * total);
    let clients = sources.iter().flat_map(|source| source.clients(MAX_COMPARED));
    clients.map(|client| client.key).collect::<HashSet<u64>>().len() as u64
}

/// Returns the last messages of a channel that this server accepted and has in memory, or `None` if it does not know the
/// channel. Also returns the query for the rest, if there is a database.
pub fn history(
    hub: &Hub,
    name: &str,
    limit: usize,
    since: Since,
    batch: &mut Batch,
) -> (Option<HistoryReply>, Option<LookUp>) {
    let history = &hub.channels.history;
    let query = |is_durable: bool, in_memory, evicted_place| {
        let window =
            (!is_durable).then_some(RetentionWindow { limits: history.keep, in_memory, evicted_place });
        history.is_saved().then(|| LookUp::Last { channel: name.to_owned(), since, limit, window })
    };
    let Some(channel) = hub.channels.find(name) else {
        return (None, query(hub.channels.retention(name).is_some(), Vec::new(), 0));
    };

    let past = channel.past(since, limit, history);
    let (messages, _) = remembered(hub, &channel, past.iter(), usize::MAX, batch);
    let size = |(_, record): (u64, Record<'_>)| (history.id(record.place), record.bytes());
    let rest = query(channel.is_durable(), past.iter().map(size).collect(), past.evicted_place.unwrap_or(0));
    (Some(HistoryReply { messages, ..HistoryReply::default() }), rest)
}

/// Converts the first `most` records that have not expired. Also returns the place of the last one that it has skipped.
fn remembered<'a>(
    hub: &Hub,
    channel: &Channel,
    records: impl Iterator<Item = (u64, Record<'a>)>,
    most: usize,
    batch: &mut Batch,
) -> (Vec<Message>, Option<u64>) {
    let mut records = records.peekable();
    if records.peek().is_none() {
        return (Vec::new(), None);
    }
    let (expired_before, mut expired, mut bytes) = (hub.expired_before(&channel.name, batch.now), None, 0);
    let message = |(seq, record): (u64, Record<'_>)| {
        if record.at_ms < expired_before {
            expired = Some(record.place);
            return None;
        }
        bytes += record.item.payload.len() + record.item.headers.map_or(0, str::len);
        Message::of(&MessageRef {
            channel: &channel.name,
            from: record.from,
            seq,
            id: Some(hub.channels.history.id(record.place)),
            origin: &hub.origin,
            at: Stamp::of(record.at_ms).as_str(),
            payload: record.item.payload,
            via: None,
            headers: record.item.headers,
            reply: record.item.reply.as_deref(),
        })
    };
    let messages: Vec<_> = records.filter_map(message).take(most).collect();
    batch.worked(LOOK * messages.len() + bytes);
    (messages, expired)
}

/// The messages after a place that this server accepted and has in memory, of all channels that the patterns cover.
pub fn after(patterns: Vec<Pattern>, place: u64) -> Listing<Page> {
    let mut left = patterns.into_iter();
    let (mut pattern, mut page, mut bytes) = (None, Page::default(), 0);
    let mut last: Arc<str> = "".into();
    Box::new(move |hub, _, batch| {
        let since = Since::AfterId(MessageId { place, server: 0 });
        while !batch.is_long() {
            let Some(next) = pattern.take().or_else(|| left.next()) else {
                return Some(Some(Page::join([std::mem::take(&mut page)])));
            };
            let prefix = literal_prefix(&next);
            let mut channels = match next.to_channel() {
                Some(name) => hub.channels.find(name.as_str()).into_iter().collect(),
                None => hub.channels.after(Bound::Excluded(prefix.max(&last)), PART),
            };
            page.is_known |= next.is_wild() || !channels.is_empty();
            batch.worked(LOOK * channels.len());
            channels.retain(|channel| channel.name.starts_with(prefix));
            let is_over = !next.is_wild() || channels.is_empty();
            for channel in &channels {
                last = channel.name.clone();
                if !next.matches(&channel.name) {
                    continue;
                }
                let past = channel.past(since, usize::MAX, &hub.channels.history);
                batch.worked(LOOK / 4 * past.len());
                let until = page.until.map_or(u64::MAX, |until| until.place);
                let records = past.iter().take_while(|(_, record)| record.place <= until);
                let (mut messages, expired) = remembered(hub, channel, records, PAGE + 1, batch);
                if let Some(place) = past.evicted_place.max(expired) {
                    page.evicted.push((channel.name.to_string(), hub.channels.history.id(place)));
                }
                if messages.len() > PAGE {
                    messages.truncate(PAGE);
                    page.until = messages[PAGE - 1].id;
                }

                bytes += messages.iter().map(message_bytes).sum::<usize>();
                page.messages.extend(messages);
                if bytes > 2 * PAGE_BYTES {
                    page = Page::join([std::mem::take(&mut page)]);
                    page.cut(usize::MAX, PAGE_BYTES);
                    bytes = page.messages.iter().map(message_bytes).sum();
                }
                if batch.is_long() {
                    break;
                }
            }
            if is_over {
                last = "".into();
                // Last, to include the channels that were evicted before their turn.
                let lost = hub.channels.history.unsaved_evictions(&next, prefix).filter(|lost| *lost > place);
                page.evicted.extend(lost.map(|lost| (next.to_string(), hub.channels.history.id(lost))));
            }
            pattern = (!is_over).then_some(next);
        }
        None
    })
}

/// The place after which this server's messages follow an id.
pub fn place_after(id: MessageId, hub: &Hub) -> u64 {
    // Of two with the same place, that of the server with the higher number comes later.
    id.place.saturating_sub(u64::from(hub.channels.history.id(0).server > id.server))
}

/// Joins the messages in memory with those that others have found. Also returns whether a disk could not be read.
pub fn page(here: Page, from: Answers<'_>) -> (Page, bool) {
    let mut has_failed = false;
    let mut pages = vec![here];
    for answer in from.answers {
        match answer {
            Ok(answer) => match serde_json::from_str(&answer) {
                Ok(page) => pages.push(page),
                Err(error) => {
                    // Omitting it would move a cursor past its messages.
                    log::warn!("cannot decode a page of messages: {error}");
                    has_failed = true;
                }
            },
            // A server of another version does not know the question.
            Err(refusal) => has_failed |= refusal.code == Code::Storage,
        }
    }
    (Page::join(pages), has_failed)
}

/// The same, or a refusal if the database could not be read.
pub fn whole_page(here: Page, from: Answers<'_>) -> Result<Page, Refusal> {
    match page(here, from) {
        (_, true) => Err(unreadable()),
        (page, false) => Ok(page),
    }
}

/// Merges another server's list, or that of the disk, into this one. Fails if it cannot be decoded.
pub fn merge<L: Merge>(list: &mut Option<L>, other: &str) -> serde_json::Result<()> {
    match (list, serde_json::from_str::<Option<L>>(other)?) {
        (_, None) => {}
        (Some(list), Some(other)) => list.merge(other),
        (list, other) => *list = other,
    }
    Ok(())
}

/// The services offered on this server, in alphabetical order.
pub fn services(view: View) -> Listing<ServicesReply> {
    let mut rows = Rows::new(MAX_LIST_ROWS);
    let mut last: Arc<str> = "".into();
    Box::new(move |hub, services, batch| {
        while !rows.truncated {
            if batch.is_long() {
                return None;
            }
            let part = services.after(&last, PART);
            let Some((name, _)) = part.last() else { break };
            last = name.clone();
            for service in part.into_iter().filter_map(|(_, service)| service) {
                let bytes = service_bytes(&service);
                batch.worked(LOOK_AT_SERVICE);
                if view.shows(About::Service, &service.name) {
                    rows.push(service, bytes, &hub.limits, batch);
                }
            }
        }
        let services = std::mem::take(&mut rows.rows);
        Some(Some(ServicesReply { services, truncated: rows.truncated, missing: Vec::new() }))
    })
}

/// The approximate size of a client's row in a reply.
pub fn row_bytes(info: &ClientInfo) -> usize {
    let channels: usize = info.channels.iter().map(|c| c.len() + 3).sum();
    400 + channels
        + 2 * info.welcome.as_deref().map_or(0, str::len)
        + info.client.as_deref().map_or(0, str::len)
}

/// Matches a name against a pattern in which `*` stands for any characters. Ignores case.
fn glob(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.to_ascii_lowercase(), name.to_ascii_lowercase());
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

/// Truncates the list to the limits. Returns whether anything was cut.
pub(super) fn cut<T>(rows: &mut Vec<T>, limit: usize, max_bytes: usize, bytes: impl Fn(&T) -> usize) -> bool {
    let mut total = 0;
    let fits = rows.iter().take(limit).take_while(|row| {
        total += bytes(row);
        total <= max_bytes
    });
    let kept = fits.count();
    let is_cut = kept < rows.len();
    rows.truncate(kept);
    is_cut
}

/// The approximate size of a channel's row in a reply.
pub fn channel_bytes(channel: &ChannelInfo) -> usize {
    200 + channel.name.len() + 2 * channel.topic.len()
}

/// The approximate size of a service's row in a reply.
fn service_bytes(service: &ServiceInfo) -> usize {
    150 + service.name.len() + 2 * service.about.len()
}

/// Whether the caller may read something.
pub type May<'a> = dyn Fn(About, &str) -> bool + 'a;

/// Lists that can be merged.
pub trait Merge: DeserializeOwned + Send + 'static {
    /// Adds another server's answer.
    fn merge(&mut self, other: Self);
    /// Leaves out what the caller may not read.
    fn retain(&mut self, may: &May<'_>);
    /// Returns the bytes of a row that is worth sending even if it alone exceeds the byte limit of a list.
    fn min_bytes(&self) -> usize {
        0
    }
    /// Sorts the rows and cuts them to the limits on number and bytes.
    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>);
    /// Converts the list to a reply.
    fn reply(self) -> Reply;
}

impl Merge for ClientsReply {
    fn merge(&mut self, other: Self) {
        self.clients.extend(other.clients);
        self.truncated |= other.truncated;
    }

    fn retain(&mut self, may: &May<'_>) {
        self.clients.retain(|client| may(About::Person, &client.name));
        self.clients.iter_mut().for_each(|client| client.channels.retain(|name| may(About::Channel, name)));
    }

    /// Open clients first, longest connected first; then closed ones, latest first.
    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.clients.sort_by(|a, b| match (&a.closed_at, &b.closed_at) {
            (None, None) => a.connected_at.cmp(&b.connected_at),
            (a, b) => a.is_some().cmp(&b.is_some()).then_with(|| b.cmp(a)),
        });
        self.truncated |= cut(&mut self.clients, limit, max_bytes, row_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Clients(self)
    }
}

impl Merge for ChannelsReply {
    fn merge(&mut self, other: Self) {
        self.truncated |= other.truncated;
        let mut by_name: BTreeMap<String, ChannelInfo> =
            std::mem::take(&mut self.channels).into_iter().map(|c| (c.name.clone(), c)).collect();
        for channel in other.channels {
            let known = by_name.entry(channel.name.clone()).or_insert_with(|| ChannelInfo {
                subscribers: 0,
                messages: 0,
                ..channel.clone()
            });
            known.subscribers += channel.subscribers;
            known.messages += channel.messages;
            if known.topic.is_empty() {
                known.topic = channel.topic;
            }
            if channel.created_at < known.created_at {
                known.created_at = channel.created_at;
            }
        }
        self.channels = by_name.into_values().collect();
    }

    fn retain(&mut self, may: &May<'_>) {
        self.channels.retain(|channel| may(About::Channel, &channel.name));
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.truncated |= cut(&mut self.channels, limit, max_bytes, channel_bytes);
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::Channels(self)
    }
}

/// Orders messages by id, and those without one by time.
fn chronological(a: &Message, b: &Message) -> Ordering {
    (a.id, &a.at, &a.origin, a.seq).cmp(&(b.id, &b.at, &b.origin, b.seq))
}

impl Merge for HistoryReply {
    fn merge(&mut self, other: Self) {
        self.truncated |= other.truncated;
        self.messages.extend(other.messages);
    }

    /// Whoever may read the channel may read all of it.
    fn retain(&mut self, _: &May<'_>) {}

    /// Returns the size of the newest message.
    fn min_bytes(&self) -> usize {
        self.messages.iter().max_by(|a, b| chronological(a, b)).map_or(0, message_bytes)
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.messages.sort_by(|a, b| chronological(b, a));
        // A message may be in memory and on disk.
        self.messages.dedup_by(|a, b| (&a.origin, a.seq) == (&b.origin, b.seq));
        let wanted = self.messages.len().min(limit);
        cut(&mut self.messages, limit, max_bytes, message_bytes);
        self.truncated |= self.messages.len() < wanted;
        self.messages.reverse();
        self.missing = missing;
    }

    fn reply(self) -> Reply {
        Reply::History(self)
    }
}

impl Merge for ServicesReply {
    /// Counts are added. For latencies, the longest counts.
    fn merge(&mut self, other: Self) {
        self.truncated |= other.truncated;
        let mut by_name: BTreeMap<String, ServiceInfo> =
            std::mem::take(&mut self.services).into_iter().map(|s| (s.name.clone(), s)).collect();
        for service in other.services {
            match by_name.entry(service.name.clone()) {
                Entry::Vacant(vacant) => drop(vacant.insert(service)),
                Entry::Occupied(mut occupied) => {
                    let known = occupied.get_mut();
                    known.providers += service.providers;
                    known.requests += service.requests;
                    known.errors += service.errors;
                    known.p50_us = known.p50_us.max(service.p50_us);
                    known.p99_us = known.p99_us.max(service.p99_us);
                    if known.about.is_empty() {
                        known.about = service.about;
                    }
                }
            }
        }
        self.services = by_name.into_values().collect();
    }

    fn retain(&mut self, may: &May<'_>) {
        self.services.retain(|service| may(About::Service, &service.name));
    }

    fn finish(&mut self, limit: usize, max_bytes: usize, missing: Vec<String>) {
        self.truncated |= cut(&mut self.services, limit, max_bytes, service_bytes);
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
        for (pattern, name) in
            [("bob", "BOB"), ("*", "x"), ("b*", "bob"), ("*b", "bob"), ("b*o*b", "boob"), ("**", "a")]
        {
            assert!(glob(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("bob", "bobby"), ("b*z", "bob"), ("a*a", "a"), ("", "x"), ("ab*ba", "aba")] {
            assert!(!glob(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_channel_on_several_servers_is_one_row() {
        let row = |name: &str, topic: &str, subscribers, created_at: &str| ChannelInfo {
            name: name.into(),
            topic: topic.into(),
            subscribers,
            messages: 2,
            created_at: created_at.into(),
            durable: false,
            retention: String::new(),
        };
        let list = |channels| ChannelsReply { channels, truncated: false, missing: Vec::new() };
        let mut all = list(vec![row("ops", "", 1, "2026-02-01"), row("web", "w", 1, "2026-01-01")]);
        all.merge(list(vec![row("dev", "", 1, "2026-01-03"), row("ops", "builds", 3, "2026-01-02")]));
        all.finish(2, 10_000, vec!["gamma".into()]);
        let shown: Vec<_> = all
            .channels
            .iter()
            .map(|c| (&*c.name, &*c.topic, c.subscribers, c.messages, &*c.created_at))
            .collect();
        assert_eq!(shown, [("dev", "", 1, 2, "2026-01-03"), ("ops", "builds", 4, 4, "2026-01-02")]);
        assert!(all.truncated && all.missing == ["gamma"]);
    }
}
