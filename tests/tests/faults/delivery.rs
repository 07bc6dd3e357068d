//! Checks what becomes of messages: who must receive each one, how often, in which order, and whether a subscriber
//! learns of those that it does not receive.

use crate::promises::{
    Found, CLOSING_COMES, COUNTED, LOSS_SHOWS, ONE_COPY, ONE_MEMBER, ONE_NAME, ORDER, REACHES_ALL,
    SUBSCRIBERS,
};
use crate::record::{Conn, Entry, Record, Time, AGREED};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

/// docs/guides/high-availability.md: a subscription is confirmed after 250 ms if a server does not respond.
const CONFIRMED: Duration = Duration::from_millis(250);

/// A message that a client has published. Its `id` is also what its data starts with.
#[derive(Debug)]
struct Message {
    conn: usize,
    server: usize,
    channel: String,
    sent: Time,
    acked: Option<Ack>,
}

#[derive(Debug)]
struct Ack {
    at: Time,
    origin: String,
    seq: u64,
    subscribers: u64,
}

#[derive(Debug)]
struct Subscription {
    /// The `id` of the command, and when it was sent.
    id: Value,
    asked: Time,
    pattern: String,
    group: Option<String>,
    /// When its `ok` came.
    since: Option<Time>,
}

/// What one connection has subscribed to and received.
#[derive(Debug, Default)]
struct Listener {
    subscriptions: Vec<Subscription>,
    heard: HashSet<u64>,
    /// By origin and channel: the first and last `seq`.
    span: HashMap<(String, String), (u64, u64)>,
    /// By publisher and channel: the last message.
    latest: HashMap<(usize, String), u64>,
    /// When it was told that messages may be missing.
    notices: Vec<Time>,
}

/// A client that is subscribed to a channel, or was.
struct Hearer<'a> {
    conn: usize,
    client: &'a Conn,
    listener: &'a Listener,
    /// Since when it receives every message, and through how many subscriptions.
    since: Option<Time>,
    copies: u64,
    /// Whether a server did not respond before the subscription was confirmed. It may have learned of it later.
    was_hasty: bool,
    /// The group that it shares messages with, and since when.
    group: Option<(&'a str, Time)>,
}

/// All messages since everything was settled.
#[derive(Debug, Default)]
pub struct Delivery {
    messages: BTreeMap<u64, Message>,
    listeners: HashMap<usize, Listener>,
    /// By origin and channel: which `seq` names which message.
    names: HashMap<(String, String), BTreeMap<u64, u64>>,
    /// How many messages were checked, and how many of them a subscriber lost and learned of it.
    pub checked: u64,
    pub declared: u64,
}

impl Delivery {
    pub fn note(&mut self, record: &Record, at: Time, entry: &Entry, found: &mut Found) {
        match entry {
            Entry::Sent { conn, command } => self.sent(record, at, *conn, command),
            Entry::Got { conn, object } if object["event"] == "message" => {
                self.message(at, *conn, object, found);
            }
            Entry::Got { conn, object } if object["event"] == "notice" && object["code"] == "gap" => {
                self.listeners.entry(*conn).or_default().notices.push(at);
            }
            Entry::Got { conn, object } if object.get("re").is_some() => {
                self.answer(at, *conn, object, found);
            }
            _ => {}
        }
    }

    fn sent(&mut self, record: &Record, at: Time, conn: usize, command: &Value) {
        let channel = || command["channel"].as_str().unwrap_or_default().to_owned();
        match command["op"].as_str() {
            Some("publish") => {
                let server = record.conns[&conn].server;
                let message = Message { conn, server, channel: channel(), sent: at, acked: None };
                self.messages.insert(command["id"].as_u64().unwrap_or_default(), message);
            }
            Some("subscribe") => {
                let listener = self.listeners.entry(conn).or_default();
                let group = command["group"].as_str().map(str::to_owned);
                let (id, pattern) = (command["id"].clone(), channel());
                listener.subscriptions.push(Subscription { id, asked: at, pattern, group, since: None });
            }
            _ => {}
        }
    }

    fn answer(&mut self, at: Time, conn: usize, object: &Value, found: &mut Found) {
        if let Some(listener) = self.listeners.get_mut(&conn) {
            let is_it = |s: &Subscription| s.id == object["re"] && s.since.is_none();
            if let Some(place) = listener.subscriptions.iter().position(is_it) {
                match object.get("ok") {
                    Some(_) => listener.subscriptions[place].since = Some(at),
                    None => drop(listener.subscriptions.remove(place)),
                }
            }
        }
        let Some(n) = object["re"].as_u64() else { return };
        let Some(message) = self.messages.get_mut(&n) else { return };
        let ok = &object["ok"];
        let (Some(origin), Some(seq)) = (ok["origin"].as_str(), ok["seq"].as_u64()) else { return };
        let subscribers = ok["subscribers"].as_u64().unwrap_or_default();
        message.acked = Some(Ack { at, origin: origin.to_owned(), seq, subscribers });
        let name = (origin.to_owned(), message.channel.clone());
        self.named(at, name, seq, n, found);
    }

    /// Two messages must not have the same name.
    fn named(&mut self, at: Time, name: (String, String), seq: u64, n: u64, found: &mut Found) {
        let (origin, channel) = name.clone();
        let before = self.names.entry(name).or_default().insert(seq, n);
        if let Some(before) = before.filter(|before| *before != n) {
            found.push(ONE_NAME, at, format!("{origin} {channel} {seq} is message {before} and message {n}"));
        }
    }

    fn message(&mut self, at: Time, conn: usize, object: &Value, found: &mut Found) {
        let text = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
        let (channel, seq) = (text("channel"), object["seq"].as_u64().unwrap_or_default());
        let listener = self.listeners.entry(conn).or_default();
        let name = (text("origin"), channel.clone());
        let shown = format!("client {conn}: {} {channel} {seq}", name.0);
        let span = listener.span.entry(name.clone()).or_insert((seq, seq - 1));
        let last = span.1;
        span.1 = last.max(seq);
        if channel.starts_with("$sys.") {
            // These come from the client's own server, so nothing excuses a gap.
            if seq != last + 1 {
                found.push(COUNTED, at, format!("{shown} came after {last}"));
            }
            return;
        }
        let data = text("data");
        let Ok(n) = data.split(' ').next().unwrap_or_default().parse::<u64>() else { return };
        if !listener.heard.insert(n) {
            found.push(ONE_COPY, at, format!("{shown} (message {n}) came twice"));
        } else if seq <= last {
            found.push(COUNTED, at, format!("{shown} (message {n}) came after {last}"));
        }
        // A message that was settled before still counts as one of its origin.
        if let Some(message) = self.messages.get(&n) {
            let latest = listener.latest.entry((message.conn, channel)).or_default();
            if n < *latest {
                found.push(
                    ORDER,
                    at,
                    format!("{shown}: message {n} came after {latest} of the same publisher"),
                );
            }
            *latest = n.max(*latest);
        }
        self.named(at, name, seq, n, found);
    }

    /// Whether anybody has received a message.
    pub fn was_heard(&self, n: u64) -> bool {
        self.listeners.values().any(|listener| listener.heard.contains(&n))
    }

    /// Whether everything has arrived that was published since the calm.
    pub fn is_complete(&self, record: &Record) -> bool {
        let recent = |m: &&Message| record.calm.is_some_and(|calm| m.sent >= calm);
        let channels: BTreeSet<&str> =
            self.messages.values().filter(recent).map(|m| m.channel.as_str()).collect();
        channels.into_iter().all(|channel| {
            let audience = self.audience(record, channel);
            let mut of_it = self.messages.iter().filter(|(_, m)| recent(m) && m.channel == channel);
            of_it.all(|(n, message)| {
                // By group: whether a member has received it. Clients without a group are groups of one.
                let mut groups: HashMap<Result<&str, usize>, bool> = HashMap::new();
                for hearer in audience.iter().filter(|hearer| hearer.client.ended.is_none()) {
                    let group = hearer.group.filter(|_| hearer.copies == 0);
                    let is_heard = groups.entry(group.map(|(name, _)| name).ok_or(hearer.conn)).or_default();
                    *is_heard |= hearer.listener.heard.contains(n);
                }
                message.acked.is_some() && groups.values().all(|is_heard| *is_heard)
            })
        })
    }

    pub fn settle(&mut self, record: &Record, found: &mut Found) {
        let channels: BTreeSet<&str> = self.messages.values().map(|m| m.channel.as_str()).collect();
        let audiences: HashMap<&str, Vec<Hearer>> =
            channels.into_iter().map(|channel| (channel, self.audience(record, channel))).collect();
        let mut declared = 0;
        for (n, message) in &self.messages {
            if let Some(ack) = &message.acked {
                let audience = &audiences[message.channel.as_str()];
                declared += check_subscribers(record, audience, *n, message, ack, found);
                check_groups(record, audience, *n, message, ack, found);
            }
        }
        self.checked += self.messages.len() as u64;
        self.declared += declared;
        self.check_counts(record, found);
        self.messages.clear();
        self.listeners.retain(|conn, _| record.conns.get(conn).is_some_and(|conn| conn.ended.is_none()));
        for listener in self.listeners.values_mut() {
            listener.heard.clear();
            listener.notices.clear();
            listener.latest.clear();
        }
        // The last ones stay, so that the next ones must follow them.
        let origins: BTreeSet<&str> = record.servers.values().map(|run| run.origin.as_str()).collect();
        self.names.retain(|(origin, _), _| origins.contains(origin.as_str()));
        for names in self.names.values_mut() {
            let last = names.pop_last();
            names.clear();
            names.extend(last);
        }
    }

    /// Who is subscribed to a channel, or was.
    fn audience<'a>(&'a self, record: &'a Record, channel: &str) -> Vec<Hearer<'a>> {
        let hearer = |(conn, listener): (&usize, &'a Listener)| {
            let client = record.conns.get(conn)?;
            let mut hearer = Hearer {
                conn: *conn,
                client,
                listener,
                since: None,
                copies: 0,
                was_hasty: false,
                group: None,
            };
            for subscription in listener.subscriptions.iter().filter(|s| matches(&s.pattern, channel)) {
                let since = subscription.since.unwrap_or(Time::MAX);
                match &subscription.group {
                    Some(name) => hearer.group = Some((name, since)),
                    None => {
                        hearer.since = Some(since.min(hearer.since.unwrap_or(Time::MAX)));
                        hearer.copies += 1;
                        hearer.was_hasty |= since - subscription.asked >= CONFIRMED;
                    }
                }
            }
            (hearer.copies > 0 || hearer.group.is_some()).then_some(hearer)
        };
        self.listeners.iter().filter_map(hearer).collect()
    }

    /// Each `seq` names a message. Only a publisher that got no answer can explain one that nobody knows.
    fn check_counts(&self, record: &Record, found: &mut Found) {
        for ((origin, channel), names) in &self.names {
            let (Some((first, _)), Some((last, _))) = (names.first_key_value(), names.last_key_value())
            else {
                continue;
            };
            let unknown = last - first + 1 - names.len() as u64;
            let unanswered = self.messages.values().filter(|m| m.acked.is_none() && m.channel == *channel);
            let unanswered = unanswered.count() as u64;
            if unknown > unanswered {
                let what = format!("{origin} {channel}: of {first} to {last}, nobody published {unknown}");
                let at = record.calm.unwrap_or_default();
                found.push(COUNTED, at, format!("{what}; {unanswered} publishes got no answer"));
            }
        }
    }
}

/// How long servers may disagree whether another one is dead: some pings, and the time for an objection.
const DISAGREEMENT: Time = Time::from_secs(5);

impl Listener {
    /// Whether the client can know that a message is missing: it received earlier and later ones of the same origin,
    /// or a notice.
    fn learned(&self, message: &Message, ack: &Ack) -> bool {
        let span = self.span.get(&(ack.origin.clone(), message.channel.clone()));
        span.is_some_and(|(first, last)| (first + 1..*last).contains(&ack.seq)) || self.was_told(message)
    }

    /// Whether a notice came after a message to a group was sent, or shortly before: its server may have noticed later
    /// than others that the chosen one is dead.
    fn was_told_lately(&self, message: &Message) -> bool {
        self.notices.iter().any(|notice| *notice + DISAGREEMENT >= message.sent)
    }

    /// Whether a notice came after a message was sent. An earlier one cannot mean this message.
    fn was_told(&self, message: &Message) -> bool {
        self.notices.iter().any(|notice| *notice >= message.sent)
    }
}

/// Everybody who was subscribed before the message was sent receives it, or learns that it is lost. Returns how often it
/// was lost that way.
fn check_subscribers(
    record: &Record,
    audience: &[Hearer],
    n: u64,
    m: &Message,
    ack: &Ack,
    found: &mut Found,
) -> u64 {
    let mut declared = 0;
    for Hearer { conn, client, listener, since, was_hasty, .. } in audience {
        let Some(since) = since.filter(|since| *since < m.sent) else { continue };
        if listener.heard.contains(&n) {
            continue;
        }
        let shown = || {
            let age = |origin: &str| {
                (m.sent.saturating_sub(record.started(origin).unwrap_or(m.sent))).as_secs_f64()
            };
            format!(
                "client {conn} on server {} was subscribed at {:.3} s and did not receive {} {} {}, which server {} \
                 accepted from client {} between {:.3} and {:.3} s (message {n}); the servers were up for {:.2} and \
                 {:.2} s",
                client.server,
                since.as_secs_f64(),
                ack.origin,
                m.channel,
                ack.seq,
                m.server,
                m.conn,
                m.sent.as_secs_f64(),
                ack.at.as_secs_f64(),
                age(&client.origin),
                age(&ack.origin),
            )
        };
        if client.ended.is_some() {
            if must_have_been_queued(client, ack) {
                found.push(CLOSING_COMES, ack.at, shown());
            }
        } else if !(record.may_lose(m.server, client.server, m.sent, since)
            || *was_hasty && m.server != client.server && m.sent < since + AGREED)
        {
            found.push(REACHES_ALL, ack.at, shown());
        } else if listener.learned(m, ack) {
            declared += 1;
        } else {
            found.push(LOSS_SHOWS, ack.at, shown());
        }
    }
    declared
}

/// One member of each group receives the message. If none does, because of a fault, a member must have been told, or have
/// left.
fn check_groups(record: &Record, audience: &[Hearer], n: u64, m: &Message, ack: &Ack, found: &mut Found) {
    // By group: the members that received it, whether all were there all the time, and whether one was told of a loss.
    let mut groups: BTreeMap<&str, (Vec<usize>, bool, bool)> = BTreeMap::new();
    let (mut clients, mut copies) = (0, 0);
    // Who had left before does not matter.
    for hearer in audience.iter().filter(|hearer| hearer.client.ended.is_none_or(|ended| ended > m.sent)) {
        let heard = hearer.listener.heard.contains(&n);
        match hearer.group {
            // A member that came later may receive it, but need not.
            Some((_, since)) if hearer.copies == 0 && since >= m.sent && !heard => {}
            Some((name, since)) if hearer.copies == 0 => {
                let (receivers, steady, told) = groups.entry(name).or_insert((Vec::new(), true, false));
                receivers.extend(heard.then_some(hearer.conn));
                let stayed = hearer.client.ended.is_none();
                *steady &= stayed && since < m.sent;
                *told |= !stayed || hearer.listener.was_told_lately(m);
            }
            _ if heard => (clients, copies) = (clients + 1, copies + hearer.copies),
            _ => {}
        }
    }
    for (group, (receivers, steady, told)) in &groups {
        let shown = format!("message {n} ({} {} {})", ack.origin, m.channel, ack.seq);
        if receivers.len() > 1 {
            found.push(ONE_MEMBER, ack.at, format!("{shown} went to the members {receivers:?} of {group}"));
        } else if receivers.is_empty() && *steady && !record.any_trouble_since(m.sent) {
            found.push(ONE_MEMBER, ack.at, format!("{shown} went to no member of {group}"));
        } else if receivers.is_empty() && !told {
            found.push(
                LOSS_SHOWS,
                ack.at,
                format!("{shown} went to no member of {group}, and none was told"),
            );
        }
    }
    // A client elsewhere with overlapping subscriptions may count more than once.
    let reached = groups.values().filter(|(receivers, ..)| !receivers.is_empty()).count() as u64;
    let may_count = clients + reached..=copies + reached;
    if record.calm.is_some_and(|calm| calm < m.sent) && !may_count.contains(&ack.subscribers) {
        let what = format!("message {n} to {} has subscribers={}", m.channel, ack.subscribers);
        found.push(SUBSCRIBERS, ack.at, format!("{what}, and {may_count:?} received it"));
    }
}

/// Whether a message was in a client's queue before its own server closed the connection in good order.
fn must_have_been_queued(client: &Conn, ack: &Ack) -> bool {
    let drained = client.closing.as_ref().filter(|(_, closing)| closing["code"] == "draining");
    client.origin == ack.origin && drained.is_some_and(|(closed, _)| ack.at < *closed)
}

/// Whether a subscription covers a channel.
pub fn matches(pattern: &str, channel: &str) -> bool {
    if channel.starts_with('$') && !pattern.starts_with('$') {
        return false;
    }
    let mut tokens = channel.split('.');
    for wanted in pattern.split('.') {
        match (wanted, tokens.next()) {
            (">", Some(_)) => return true,
            (wanted, Some(token)) if wanted == "*" || wanted == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}
