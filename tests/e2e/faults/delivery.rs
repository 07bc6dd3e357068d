//! Checks message delivery: which clients must receive each message, how often and in which order,
//! and whether losses are detectable.
//!
//! Each message has a sequence number, `seq`, which is consecutive per channel and origin. The
//! origin is the server process that accepted the message.

use crate::faults::guarantees::{
    CLOSING_AFTER_QUEUED_DATA, CLUSTER_DELIVERY, GROUP_AT_MOST_ONCE, LOSS_DETECTABLE,
    NO_DUPLICATES, ORDER, SEQ_CONTIGUOUS, SEQ_UNIQUE, SUBSCRIBER_COUNT, Violations,
};
use crate::faults::history::{CONVERGENCE_TIME, Conn, Entry, History, Time};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

/// A server confirms a subscription after this long, even if one of its peers has not responded
/// (docs/reference/server.md).
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(250);

/// A published message. It is identified by the `id` of its `publish` command, and its payload
/// starts with that `id`.
#[derive(Debug)]
struct Message {
    conn: usize,
    server: usize,
    channel: String,
    sent_at: Time,
    ack: Option<Ack>,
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
    /// The `id` of the `subscribe` command.
    id: Value,
    requested_at: Time,
    pattern: String,
    group: Option<String>,
    /// When the `ok` reply arrived.
    confirmed_at: Option<Time>,
}

/// The subscriptions and received messages of one connection.
#[derive(Debug, Default)]
struct Inbox {
    subscriptions: Vec<Subscription>,
    received: HashSet<u64>,
    /// The first and highest `seq` received, keyed by origin and channel.
    seq_ranges: HashMap<(String, String), (u64, u64)>,
    /// The highest message id received, keyed by publisher and channel.
    highest_ids: HashMap<(usize, String), u64>,
    /// Arrival times of `gap` notices.
    gap_notices: Vec<Time>,
}

/// A current or former subscriber of one channel.
struct Subscriber<'a> {
    conn: usize,
    client: &'a Conn,
    inbox: &'a Inbox,
    /// When the client's first matching subscription was confirmed, ignoring group subscriptions.
    since: Option<Time>,
    /// The number of matching subscriptions, ignoring group subscriptions.
    subscription_count: u64,
    /// Whether a subscription was confirmed only because [`SUBSCRIBE_TIMEOUT`] expired. If so, some
    /// peer may have registered the subscription after the confirmation.
    confirmed_by_timeout: bool,
    /// The client's group, and when its group subscription was confirmed.
    group: Option<(&'a str, Time)>,
}

/// Tracks the messages of the current round.
#[derive(Debug, Default)]
pub(crate) struct DeliveryChecker {
    messages: BTreeMap<u64, Message>,
    inboxes: HashMap<usize, Inbox>,
    /// For each origin and channel, the message id that belongs to each `seq`.
    ids_by_seq: HashMap<(String, String), BTreeMap<u64, u64>>,
    /// Total number of messages checked.
    pub checked: u64,
    /// Total number of losses that were detectable by the subscriber.
    pub detected_losses: u64,
}

impl DeliveryChecker {
    pub(crate) fn observe(
        &mut self,
        history: &History,
        at: Time,
        entry: &Entry,
        violations: &mut Violations,
    ) {
        match entry {
            Entry::Sent { conn, command } => self.on_command(history, at, *conn, command),
            Entry::Received { conn, object } if object["event"] == "message" => {
                self.on_message(at, *conn, object, violations);
            }
            Entry::Received { conn, object }
                if object["event"] == "notice" && object["code"] == "gap" =>
            {
                self.inboxes.entry(*conn).or_default().gap_notices.push(at);
            }
            // In a reply, `re` is the `id` of the command.
            Entry::Received { conn, object } if object.get("re").is_some() => {
                self.on_reply(at, *conn, object, violations);
            }
            _ => {}
        }
    }

    fn on_command(&mut self, history: &History, at: Time, conn: usize, command: &Value) {
        let channel = || command["channel"].as_str().unwrap_or_default().to_owned();
        match command["op"].as_str() {
            Some("publish") => {
                let server = history.conns[&conn].server;
                let message = Message {
                    conn,
                    server,
                    channel: channel(),
                    sent_at: at,
                    ack: None,
                };
                self.messages
                    .insert(command["id"].as_u64().unwrap_or_default(), message);
            }
            Some("subscribe") => {
                let inbox = self.inboxes.entry(conn).or_default();
                let group = command["group"].as_str().map(str::to_owned);
                let id = command["id"].clone();
                let pattern = channel();
                inbox.subscriptions.push(Subscription {
                    id,
                    requested_at: at,
                    pattern,
                    group,
                    confirmed_at: None,
                });
            }
            _ => {}
        }
    }

    fn on_reply(&mut self, at: Time, conn: usize, object: &Value, violations: &mut Violations) {
        if let Some(inbox) = self.inboxes.get_mut(&conn) {
            let is_pending = |s: &Subscription| s.id == object["re"] && s.confirmed_at.is_none();
            if let Some(index) = inbox.subscriptions.iter().position(is_pending) {
                match object.get("ok") {
                    Some(_) => inbox.subscriptions[index].confirmed_at = Some(at),
                    None => drop(inbox.subscriptions.remove(index)),
                }
            }
        }

        let Some(id) = object["re"].as_u64() else {
            return;
        };
        let Some(message) = self.messages.get_mut(&id) else {
            return;
        };
        let ok = &object["ok"];
        let (Some(origin), Some(seq)) = (ok["origin"].as_str(), ok["seq"].as_u64()) else {
            return;
        };
        let subscribers = ok["subscribers"].as_u64().unwrap_or_default();
        message.ack = Some(Ack {
            at,
            origin: origin.to_owned(),
            seq,
            subscribers,
        });
        let key = (origin.to_owned(), message.channel.clone());
        self.record_seq(at, key, seq, id, violations);
    }

    /// Records that `seq` identifies message `id`, and checks that it identifies no other message.
    fn record_seq(
        &mut self,
        at: Time,
        key: (String, String),
        seq: u64,
        id: u64,
        violations: &mut Violations,
    ) {
        let (origin, channel) = key.clone();
        let previous = self.ids_by_seq.entry(key).or_default().insert(seq, id);
        if let Some(previous) = previous.filter(|previous| *previous != id) {
            violations.push(
                SEQ_UNIQUE,
                at,
                format!(
                    "seq {seq} of {origin} on {channel} identifies both messages \
                     {previous} and {id}"
                ),
            );
        }
    }

    fn on_message(&mut self, at: Time, conn: usize, object: &Value, violations: &mut Violations) {
        let text = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
        let channel = text("channel");
        let seq = object["seq"].as_u64().unwrap_or_default();
        let inbox = self.inboxes.entry(conn).or_default();
        let key = (text("origin"), channel.clone());
        let label = format!("client {conn}: {} {channel} {seq}", key.0);
        let range = inbox
            .seq_ranges
            .entry(key.clone())
            .or_insert((seq, seq - 1));
        let last = range.1;
        range.1 = last.max(seq);
        if channel.starts_with("$sys.") {
            // The client's own server generates system events, so no fault can explain a gap.
            if seq != last + 1 {
                violations.push(SEQ_CONTIGUOUS, at, format!("{label} arrived after {last}"));
            }
            return;
        }

        let data = text("data");
        let Ok(id) = data.split(' ').next().unwrap_or_default().parse::<u64>() else {
            return;
        };
        if !inbox.received.insert(id) {
            violations.push(
                NO_DUPLICATES,
                at,
                format!("{label} (message {id}) arrived twice"),
            );
        } else if seq <= last {
            violations.push(
                SEQ_CONTIGUOUS,
                at,
                format!("{label} (message {id}) arrived after {last}"),
            );
        }
        // A message from an earlier round is no longer tracked, but its `seq` is still recorded.
        if let Some(message) = self.messages.get(&id) {
            let latest = inbox
                .highest_ids
                .entry((message.conn, channel))
                .or_default();
            if id < *latest {
                violations.push(
                    ORDER,
                    at,
                    format!("{label}: message {id} arrived after {latest} from the same publisher"),
                );
            }
            *latest = id.max(*latest);
        }
        self.record_seq(at, key, seq, id, violations);
    }

    /// Returns `true` if any client has received the message.
    pub(crate) fn was_received(&self, id: u64) -> bool {
        self.inboxes
            .values()
            .any(|inbox| inbox.received.contains(&id))
    }

    /// Returns `true` if every message published since the cluster converged has been acknowledged
    /// and delivered.
    pub(crate) fn is_complete(&self, history: &History) -> bool {
        let is_recent = |m: &&Message| {
            history
                .converged_at
                .is_some_and(|converged_at| m.sent_at >= converged_at)
        };
        let channels: BTreeSet<&str> = self
            .messages
            .values()
            .filter(is_recent)
            .map(|m| m.channel.as_str())
            .collect();
        channels.into_iter().all(|channel| {
            let subscribers = self.subscribers_of(history, channel);
            let mut messages = self
                .messages
                .iter()
                .filter(|(_, m)| is_recent(m) && m.channel == channel);
            messages.all(|(id, message)| {
                // Records for each group (`Ok(name)`) whether any member has received the message.
                // A client without a group is treated as a group of its own (`Err(conn)`).
                let mut groups: HashMap<Result<&str, usize>, bool> = HashMap::new();
                for subscriber in subscribers
                    .iter()
                    .filter(|subscriber| subscriber.client.closed.is_none())
                {
                    let group = match subscriber.subscription_count {
                        0 => subscriber.group,
                        _ => None,
                    };
                    let is_received = groups
                        .entry(group.map(|(name, _)| name).ok_or(subscriber.conn))
                        .or_default();
                    *is_received |= subscriber.inbox.received.contains(id);
                }
                message.ack.is_some() && groups.values().all(|is_received| *is_received)
            })
        })
    }

    pub(crate) fn finish_round(&mut self, history: &History, violations: &mut Violations) {
        let channels: BTreeSet<&str> = self.messages.values().map(|m| m.channel.as_str()).collect();
        let subscribers_by_channel: HashMap<&str, Vec<Subscriber>> = channels
            .into_iter()
            .map(|channel| (channel, self.subscribers_of(history, channel)))
            .collect();
        let mut detected_losses = 0;
        for (id, message) in &self.messages {
            if let Some(ack) = &message.ack {
                let subscribers = &subscribers_by_channel[message.channel.as_str()];
                detected_losses +=
                    check_subscribers(history, subscribers, *id, message, ack, violations);
                check_groups(history, subscribers, *id, message, ack, violations);
            }
        }
        self.checked += self.messages.len() as u64;
        self.detected_losses += detected_losses;
        self.check_seq_gaps(history, violations);

        self.messages.clear();
        self.inboxes.retain(|conn, _| {
            history
                .conns
                .get(conn)
                .is_some_and(|conn| conn.closed.is_none())
        });
        for inbox in self.inboxes.values_mut() {
            inbox.received.clear();
            inbox.gap_notices.clear();
            inbox.highest_ids.clear();
        }
        // Keep the last `seq` of each running server, so that the next round can check that
        // numbering continues from it.
        let origins: BTreeSet<&str> = history
            .servers
            .values()
            .map(|info| info.origin.as_str())
            .collect();
        self.ids_by_seq
            .retain(|(origin, _), _| origins.contains(origin.as_str()));
        for ids_by_seq in self.ids_by_seq.values_mut() {
            let last = ids_by_seq.pop_last();
            ids_by_seq.clear();
            ids_by_seq.extend(last);
        }
    }

    /// Returns the current and former subscribers of `channel`.
    fn subscribers_of<'a>(&'a self, history: &'a History, channel: &str) -> Vec<Subscriber<'a>> {
        let to_subscriber = |(conn, inbox): (&usize, &'a Inbox)| {
            let client = history.conns.get(conn)?;
            let mut subscriber = Subscriber {
                conn: *conn,
                client,
                inbox,
                since: None,
                subscription_count: 0,
                confirmed_by_timeout: false,
                group: None,
            };
            for subscription in inbox
                .subscriptions
                .iter()
                .filter(|s| matches(&s.pattern, channel))
            {
                let since = subscription.confirmed_at.unwrap_or(Time::MAX);
                match &subscription.group {
                    Some(name) => subscriber.group = Some((name, since)),
                    None => {
                        subscriber.since = Some(since.min(subscriber.since.unwrap_or(Time::MAX)));
                        subscriber.subscription_count += 1;
                        subscriber.confirmed_by_timeout |=
                            since - subscription.requested_at >= SUBSCRIBE_TIMEOUT;
                    }
                }
            }
            (subscriber.subscription_count > 0 || subscriber.group.is_some()).then_some(subscriber)
        };
        self.inboxes.iter().filter_map(to_subscriber).collect()
    }

    /// Checks that `seq` has no gaps. Each unacknowledged publish may account for one missing
    /// number.
    fn check_seq_gaps(&self, history: &History, violations: &mut Violations) {
        for ((origin, channel), ids_by_seq) in &self.ids_by_seq {
            let (Some((first, _)), Some((last, _))) =
                (ids_by_seq.first_key_value(), ids_by_seq.last_key_value())
            else {
                continue;
            };
            let unmatched = last - first + 1 - ids_by_seq.len() as u64;
            let unacked = self
                .messages
                .values()
                .filter(|m| m.ack.is_none() && m.channel == *channel);
            let unacked = unacked.count() as u64;
            if unmatched > unacked {
                let details = format!(
                    "{origin} {channel}: {unmatched} sequence numbers in {first}..={last} match no \
                     message"
                );
                let at = history.converged_at.unwrap_or_default();
                violations.push(
                    SEQ_CONTIGUOUS,
                    at,
                    format!("{details}; {unacked} publishes were not acknowledged"),
                );
            }
        }
    }
}

/// How long servers may disagree about whether a peer is dead. It covers a few pings, plus the time
/// that a suspected peer has to respond.
const DETECTION_SKEW: Time = Time::from_secs(5);

impl Inbox {
    /// Returns `true` if the client can detect the loss of a message, from a jump in `seq` or from
    /// a `gap` notice.
    fn can_detect_loss(&self, message: &Message, ack: &Ack) -> bool {
        let range = self
            .seq_ranges
            .get(&(ack.origin.clone(), message.channel.clone()));
        range.is_some_and(|(first, last)| (first + 1..*last).contains(&ack.seq))
            || self.has_gap_notice_after(message)
    }

    /// Returns `true` if a `gap` notice arrived after a group message was sent, or shortly before.
    ///
    /// An earlier notice counts because servers detect a failure at different times. The
    /// publisher's server may still route to a member on a dead server after other servers have
    /// sent their notices.
    fn has_gap_notice_near_or_after(&self, message: &Message) -> bool {
        self.gap_notices
            .iter()
            .any(|notice| *notice + DETECTION_SKEW >= message.sent_at)
    }

    /// Returns `true` if a `gap` notice arrived after the message was sent. An earlier notice
    /// cannot refer to it.
    fn has_gap_notice_after(&self, message: &Message) -> bool {
        self.gap_notices
            .iter()
            .any(|notice| *notice >= message.sent_at)
    }
}

/// Checks the clients that subscribed before the message was sent. Each must either receive it or
/// be able to detect its loss. Returns the number of detectable losses.
fn check_subscribers(
    history: &History,
    subscribers: &[Subscriber],
    id: u64,
    message: &Message,
    ack: &Ack,
    violations: &mut Violations,
) -> u64 {
    let mut detected_losses = 0;
    for Subscriber {
        conn,
        client,
        inbox,
        since,
        confirmed_by_timeout,
        ..
    } in subscribers
    {
        let Some(since) = since.filter(|since| *since < message.sent_at) else {
            continue;
        };
        if inbox.received.contains(&id) {
            continue;
        }
        let describe = || {
            let uptime = |origin: &str| {
                (message
                    .sent_at
                    .saturating_sub(history.start_time(origin).unwrap_or(message.sent_at)))
                .as_secs_f64()
            };
            format!(
                "client {conn} on server {} was subscribed at {:.3} s and did not receive {} {} \
                 {}, which server {} accepted from client {} between {:.3} and {:.3} s (message \
                 {id}); the servers were up for {:.2} and {:.2} s",
                client.server,
                since.as_secs_f64(),
                ack.origin,
                message.channel,
                ack.seq,
                message.server,
                message.conn,
                message.sent_at.as_secs_f64(),
                ack.at.as_secs_f64(),
                uptime(&client.origin),
                uptime(&ack.origin),
            )
        };
        // The publisher's server may not have registered a subscription that was confirmed by
        // timeout.
        let subscription_may_be_unknown = *confirmed_by_timeout
            && message.server != client.server
            && message.sent_at < since + CONVERGENCE_TIME;
        if client.closed.is_some() {
            if must_have_been_queued(client, ack) {
                violations.push(CLOSING_AFTER_QUEUED_DATA, ack.at, describe());
            }
        } else if !history.can_explain_loss(message.server, client.server, message.sent_at, since)
            && !subscription_may_be_unknown
        {
            violations.push(CLUSTER_DELIVERY, ack.at, describe());
        } else if inbox.can_detect_loss(message, ack) {
            detected_losses += 1;
        } else {
            violations.push(LOSS_DETECTABLE, ack.at, describe());
        }
    }
    detected_losses
}

/// Checks that exactly one member of each group receives the message. If a fault prevents that, a
/// member must have received a `gap` notice or disconnected. Also checks the subscriber count in
/// the acknowledgment.
fn check_groups(
    history: &History,
    subscribers: &[Subscriber],
    id: u64,
    message: &Message,
    ack: &Ack,
    violations: &mut Violations,
) {
    // Per group: the members that received the message, whether membership was stable, and whether
    // a loss was detectable.
    let mut groups: BTreeMap<&str, (Vec<usize>, bool, bool)> = BTreeMap::new();
    let mut min_count = 0;
    let mut max_count = 0;
    // Ignore clients that disconnected before the message was sent.
    for subscriber in subscribers.iter().filter(|subscriber| {
        subscriber
            .client
            .closed
            .is_none_or(|closed| closed > message.sent_at)
    }) {
        let has_received = subscriber.inbox.received.contains(&id);
        match subscriber.group {
            // A member that joined later may receive the message, but does not have to.
            Some((_, since))
                if subscriber.subscription_count == 0
                    && since >= message.sent_at
                    && !has_received => {}
            Some((name, since)) if subscriber.subscription_count == 0 => {
                let (receivers, is_stable, is_detectable) =
                    groups.entry(name).or_insert((Vec::new(), true, false));
                receivers.extend(has_received.then_some(subscriber.conn));
                let is_connected = subscriber.client.closed.is_none();
                *is_stable &= is_connected && since < message.sent_at;
                *is_detectable |=
                    !is_connected || subscriber.inbox.has_gap_notice_near_or_after(message);
            }
            _ if has_received => {
                (min_count, max_count) = (min_count + 1, max_count + subscriber.subscription_count)
            }
            _ => {}
        }
    }

    for (group, (receivers, is_stable, is_detectable)) in &groups {
        let label = format!(
            "message {id} ({} {} {})",
            ack.origin, message.channel, ack.seq
        );
        if receivers.len() > 1 {
            violations.push(
                GROUP_AT_MOST_ONCE,
                ack.at,
                format!("{label} was delivered to members {receivers:?} of {group}"),
            );
        } else if receivers.is_empty() && *is_stable && !history.any_fault_since(message.sent_at) {
            violations.push(
                GROUP_AT_MOST_ONCE,
                ack.at,
                format!("{label} was delivered to no member of {group}"),
            );
        } else if receivers.is_empty() && !is_detectable {
            violations.push(
                LOSS_DETECTABLE,
                ack.at,
                format!(
                    "{label} was delivered to no member of {group}, and none received a gap notice"
                ),
            );
        }
    }

    // A client on another server may be counted once per overlapping subscription.
    let groups_reached = groups
        .values()
        .filter(|(receivers, ..)| !receivers.is_empty())
        .count() as u64;
    let expected = min_count + groups_reached..=max_count + groups_reached;
    if history
        .converged_at
        .is_some_and(|converged_at| converged_at < message.sent_at)
        && !expected.contains(&ack.subscribers)
    {
        let details = format!(
            "message {id} to {} has subscribers={}",
            message.channel, ack.subscribers
        );
        violations.push(
            SUBSCRIBER_COUNT,
            ack.at,
            format!("{details}, expected {expected:?}"),
        );
    }
}

/// Returns `true` if the client's own server accepted the message and only then closed the client's
/// connection for a graceful shutdown. Such a message must be delivered before the close.
fn must_have_been_queued(client: &Conn, ack: &Ack) -> bool {
    let drained = client
        .closing
        .as_ref()
        .filter(|(_, closing)| closing["code"] == "draining");
    client.origin == ack.origin && drained.is_some_and(|(closed, _)| ack.at < *closed)
}

/// Returns `true` if `pattern` matches `channel`.
pub(crate) fn matches(pattern: &str, channel: &str) -> bool {
    if channel.starts_with('$') && !pattern.starts_with('$') {
        return false;
    }
    let mut tokens = channel.split('.');
    for expected in pattern.split('.') {
        match (expected, tokens.next()) {
            (">", Some(_)) => return true,
            (expected, Some(token)) if expected == "*" || expected == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}
