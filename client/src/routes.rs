//! Routes messages to subscriptions, finds gaps, and knows where each subscription goes on after a lost connection. It
//! does no I/O: the session calls it, and it puts messages into queues.
//!
//! The hub sends one copy of a message to a client, however many of its patterns match. So each message goes to
//! every subscription here that covers the channel. The matching subscriptions are cached per channel until the
//! subscriptions change.
//!
//! A new connection replays what was missed after the last message of the old one, and a little more. Each subscription
//! counts the messages of each channel and origin, so it drops what it has.

use crate::events::{Delivery, Gap};
use crate::gaps::{Origins, Seen};
use crate::queue::Queue;
use crate::since::Since;
use crate::terms::Member;
use hubbub_shared::cursor::Cursor;
use hubbub_shared::event::Message;
use hubbub_shared::names::{is_inbox, Pattern};
use hubbub_shared::Refusal;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// How many channels are cached. Beyond that, all are forgotten, and gaps are counted from the next message of
/// each. As many as a hub's default limit: a client that sees more has subscribed to everything.
const MAX_CHANNELS: usize = 1 << 20;
/// How many counts are kept, one per subscription, channel and origin. Beyond that, each channel keeps only its latest
/// origin. Every restart of a server is a new origin, so this allows two per channel before those of dead servers must go.
const MAX_COUNTS: usize = 2 * MAX_CHANNELS;
/// How many gaps of different channels are listed separately in a full queue. Beyond that, they are added up. A
/// guess.
const MAX_GAPS: usize = 64;

/// The id of a subscription.
pub(crate) type Id = u64;

/// A subscription for a new connection: its patterns, its membership in a group, and where it goes on.
type Restored<'a> = (Id, &'a [Pattern], Option<&'a Member>, Option<Since>);

#[derive(Debug)]
pub(crate) struct Routes {
    subscriptions: HashMap<Id, Sub>,
    channels: HashMap<Box<str>, Channel>,
    /// An upper bound of the number of counts: those found at the last recount, and all added since.
    counts: usize,
    max_counts: usize,
    /// Off if the client does not receive its own messages, because those would look like gaps.
    find_gaps: bool,
    /// Subscriptions that still get what was before them.
    replaying: Vec<Id>,
    /// One of them has got its first message.
    began: Option<Id>,
    /// The cursor of the others.
    newest: Option<Cursor>,
    /// The same, when the connection was lost: the others go on from there.
    cursor: Option<Cursor>,
    /// Whether some of them have not gone on yet.
    is_restoring: bool,
    /// How many messages came in a replay.
    replayed: u64,
    /// Queues that are full and may lose nothing.
    full: Vec<Arc<Queue<Delivery>>>,
}

#[derive(Debug)]
struct Sub {
    patterns: Vec<Pattern>,
    member: Option<Member>,
    queue: Arc<Queue<Delivery>>,
    stage: Stage,
    /// Its first message is later than this.
    start: Option<Cursor>,
    /// If its queue is full, nothing more is read from the hub.
    is_lossless: bool,
}

#[derive(Debug, PartialEq)]
enum Stage {
    /// The hub has not confirmed it. Messages of an earlier subscription may arrive, and would set a wrong start for the
    /// count.
    New,
    /// The hub sends what was before it. If the connection is lost, it goes on from here.
    Replaying(Since),
    Live,
}

impl Sub {
    fn has(&self, pattern: &str) -> bool {
        self.patterns.iter().any(|own| own.as_str() == pattern)
    }
}

#[derive(Debug, Default)]
struct Channel {
    to: Vec<Target>,
}

/// A subscription that covers a channel.
#[derive(Debug)]
struct Target {
    id: Id,
    queue: Arc<Queue<Delivery>>,
    /// What it has. Nothing for a member of a group, which has gaps by design.
    origins: Option<Origins>,
    start: Option<Cursor>,
    is_replaying: bool,
    is_lossless: bool,
}

impl Routes {
    pub(crate) fn new(find_gaps: bool) -> Self {
        Routes {
            subscriptions: HashMap::new(),
            channels: HashMap::new(),
            counts: 0,
            max_counts: MAX_COUNTS,
            find_gaps,
            replaying: Vec::new(),
            began: None,
            newest: None,
            cursor: None,
            is_restoring: false,
            replayed: 0,
            full: Vec::new(),
        }
    }

    /// Adds a subscription. Without `since`, it receives nothing before it is confirmed. With it, no other subscription may
    /// have one of its patterns.
    pub(crate) fn add(
        &mut self,
        id: Id,
        patterns: Vec<Pattern>,
        member: Option<Member>,
        since: Option<Since>,
        queue: Arc<Queue<Delivery>>,
    ) {
        let stage = since.map_or(Stage::New, Stage::Replaying);
        let sub = Sub { patterns, member, queue, stage, start: None, is_lossless: since.is_some() };
        if since.is_some() {
            self.replaying.push(id);
            for_each(&mut self.channels, &sub.patterns, |channel| channel.add(id, &sub));
        }
        self.subscriptions.insert(id, sub);
    }

    /// The hub has confirmed a subscription, for the first time or on a new connection. What comes now is later than
    /// `start`.
    pub(crate) fn confirm(&mut self, id: Id, start: Option<Cursor>) {
        let Some(sub) = self.subscriptions.get_mut(&id) else { return };
        if std::mem::replace(&mut sub.stage, Stage::Live) == Stage::New {
            sub.start = start;
        }
        self.replaying.retain(|other| *other != id);
        if let Some(start) = start {
            // The position is that of the whole connection. It goes back if this subscription could not catch up.
            self.newest = Some(Cursor { id: Cursor::advance(self.newest, start.id).id, ..start });
        }
        // A channel that is not cached finds its subscriptions with its next message.
        for_each(&mut self.channels, &sub.patterns, |channel| channel.add(id, sub));
    }

    /// Removes a subscription. Returns the patterns that no other subscription here has.
    pub(crate) fn remove(&mut self, id: Id, refusal: Option<&Refusal>) -> Vec<Pattern> {
        let Some(sub) = self.subscriptions.remove(&id) else { return Vec::new() };
        sub.queue.end(refusal);
        self.replaying.retain(|other| *other != id);
        for_each(&mut self.channels, &sub.patterns, |channel| channel.to.retain(|target| target.id != id));
        if sub.patterns.iter().any(Pattern::is_wild) {
            self.channels.retain(|_, channel| !channel.to.is_empty());
        } else {
            for pattern in &sub.patterns {
                if self.channels.get(pattern.as_str()).is_some_and(|channel| channel.to.is_empty()) {
                    self.channels.remove(pattern.as_str());
                }
            }
        }
        sub.patterns.into_iter().filter(|p| self.holder(p).is_none()).collect()
    }

    /// Handles the revocation of a pattern. Returns the other patterns that no subscription has any more.
    ///
    /// A subscription ends with its last pattern. A lossless one ends at once: its reader has a single cursor, which the other
    /// patterns would move past the messages of this one.
    pub(crate) fn close(&mut self, pattern: &str, refusal: &Refusal) -> Vec<Pattern> {
        let mut unused = Vec::new();
        let with_it = self.subscriptions.iter().filter(|(_, sub)| sub.has(pattern));
        for id in with_it.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(sub) = self.subscriptions.get_mut(&id) else { continue };
            sub.patterns.retain(|own| own.as_str() != pattern);
            if sub.patterns.is_empty() || sub.is_lossless {
                unused.extend(self.remove(id, Some(refusal)));
            }
        }
        if let Ok(pattern) = Pattern::parse(pattern) {
            // The next message of each channel finds its subscriptions again.
            self.channels.retain(|name, _| !pattern.matches(name));
        }
        unused
    }

    /// The group with which this client is already subscribed to a pattern. The hub keeps one subscription per
    /// pattern.
    pub(crate) fn holder(&self, pattern: &Pattern) -> Option<Option<&Member>> {
        let mut subs = self.subscriptions.values();
        subs.find(|sub| sub.patterns.contains(pattern)).map(|sub| sub.member.as_ref())
    }

    /// All subscriptions with their patterns, groups and where they go on, to restore them on a new connection. Those that
    /// still get what was before them come last: what is sent to them alone must not hide what others missed.
    pub(crate) fn all(&self) -> Vec<Restored<'_>> {
        let since = |sub: &Sub| match sub.stage {
            Stage::New => None,
            Stage::Replaying(since) => Some(since),
            Stage::Live => self.cursor.map(Since::from),
        };
        let all = self.subscriptions.iter();
        let mut all: Vec<_> =
            all.map(|(id, sub)| (*id, sub.patterns.as_slice(), sub.member.as_ref(), since(sub))).collect();
        all.sort_by_key(|(id, ..)| (self.replaying.contains(id), *id));
        all
    }

    /// Delivers a message to its subscriptions. Returns the gap before it, if there is one.
    pub(crate) fn deliver(&mut self, message: Message) -> Option<Gap> {
        if message.delivery.is_some() {
            self.deliver_job(message);
            return None;
        }
        if self.counts >= self.max_counts {
            self.bound_counts();
        }
        let only = if self.replaying.is_empty() { None } else { self.replay_of(&message) };
        if let Some(id) = message.id.filter(|_| only.is_none()) {
            self.newest = Some(Cursor::advance(self.newest, id));
        }
        self.replayed += u64::from(only.is_some() || self.is_restoring);
        if !self.channels.contains_key(message.channel.as_str()) {
            let mut channel = Channel::default();
            for (id, sub) in &self.subscriptions {
                if sub.stage != Stage::New && sub.patterns.iter().any(|p| p.matches(&message.channel)) {
                    channel.add(*id, sub);
                }
            }
            if channel.to.is_empty() {
                // It was on its way when the subscription ended, or the subscription is not confirmed yet.
                return None;
            }
            if self.channels.len() >= MAX_CHANNELS {
                self.channels.clear();
            }
            self.channels.insert(message.channel.as_str().into(), channel);
        }
        let channel = self.channels.get_mut(message.channel.as_str()).expect("inserted above");
        let (mut first_gap, mut last) = (None, None);
        for target in &mut channel.to {
            let is_for_it = match only {
                Some(id) => target.id == id,
                None if target.is_replaying => false,
                None if self.is_restoring => {
                    target.wants_replayed(&message, self.cursor, &self.subscriptions)
                }
                None => true,
            };
            if !is_for_it {
                continue;
            }
            if let Some(origins) = &mut target.origins {
                let before = origins.len();
                let seen = origins.see(&message.origin, message.seq, message.id.and_then(|id| id.position()));
                self.counts += origins.len() - before;
                match seen {
                    Seen::Again => continue,
                    Seen::After(missed) if self.find_gaps && !is_inbox(&message.channel) => {
                        let gap = gap_before(&message, missed);
                        push_gap(&target.queue, gap.clone());
                        first_gap.get_or_insert(gap);
                    }
                    Seen::Next | Seen::After(_) => {}
                }
            }
            let target: &Target = target;
            if let Some(before) = last.replace(target) {
                push(before, message.clone(), &mut self.full);
            }
        }
        if let Some(target) = last {
            push(target, message, &mut self.full);
        }
        first_gap
    }

    /// The subscription to which the hub replays a message, if it does that for the first time. No other one has its
    /// patterns, and `via` tells which pattern it was.
    fn replay_of(&mut self, message: &Message) -> Option<Id> {
        let pattern = pattern_of(message);
        for id in &self.replaying {
            let Some(sub) = self.subscriptions.get_mut(id).filter(|sub| sub.has(pattern)) else { continue };
            if let (Stage::Replaying(since), Some(id)) = (&mut sub.stage, message.id) {
                *since = since.advance(id);
            }
            self.began = Some(*id);
            return Some(*id);
        }
        None
    }

    /// The subscription that has got its first replayed message, or another one, since the last call.
    pub(crate) fn began(&mut self) -> Option<Id> {
        self.began.take()
    }

    /// How many messages came in replays: a sign that the hub is not idle.
    pub(crate) fn replayed(&self) -> u64 {
        self.replayed
    }

    /// The queues that must be read before more is read from the hub.
    pub(crate) fn full(&mut self) -> Vec<Arc<Queue<Delivery>>> {
        std::mem::take(&mut self.full)
    }

    /// Delivers a message that has to be acknowledged. It comes again if nobody here takes it.
    fn deliver_job(&self, message: Message) {
        let takes = |sub: &&Sub| sub.is_acknowledging() && sub.has(pattern_of(&message));
        if let Some(sub) = self.subscriptions.values().find(takes) {
            let _ = sub.queue.push(Delivery::Message(message));
        }
    }

    /// Recounts the counts. If there are really too many, each channel keeps only its latest origin. That frees at
    /// least half of them, so the cost per message is close to nothing.
    fn bound_counts(&mut self) {
        let counts = |channels: &HashMap<_, Channel>| {
            let all = channels.values().flat_map(|channel| &channel.to);
            all.filter_map(|target| target.origins.as_ref()).map(Origins::len).sum()
        };
        self.counts = counts(&self.channels);
        if self.counts > self.max_counts / 2 {
            let all = self.channels.values_mut().flat_map(|channel| &mut channel.to);
            all.filter_map(|target| target.origins.as_mut()).for_each(Origins::keep_last);
            self.counts = counts(&self.channels);
        }
    }

    /// The connection is lost: marks it in every subscription, and remembers where they go on.
    pub(crate) fn lost(&mut self, is_told: bool) {
        // If the last one was not restored, some have not gone on from there yet.
        if !std::mem::replace(&mut self.is_restoring, true) {
            self.cursor = self.newest;
        }
        if is_told {
            self.mark(false);
        }
    }

    /// Everything is restored: marks it in every subscription.
    pub(crate) fn restored(&mut self) {
        self.is_restoring = false;
        self.mark(true);
    }

    fn mark(&self, connected: bool) {
        for sub in self.subscriptions.values() {
            sub.queue.mark(|items| mark(items, connected));
        }
    }

    /// Ends every subscription.
    pub(crate) fn end(&mut self, refusal: Option<&Refusal>) {
        for (_, sub) in self.subscriptions.drain() {
            sub.queue.end(refusal);
        }
        self.channels.clear();
        self.replaying.clear();
    }
}

impl Sub {
    fn is_acknowledging(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.terms.is_some())
    }
}

impl Channel {
    /// Adds a subscription, or updates what is known of it.
    fn add(&mut self, id: Id, sub: &Sub) {
        if sub.is_acknowledging() {
            return;
        }
        let is_replaying = matches!(sub.stage, Stage::Replaying(_));
        match self.to.iter_mut().find(|target| target.id == id) {
            Some(target) => target.is_replaying = is_replaying,
            None => self.to.push(Target {
                id,
                queue: sub.queue.clone(),
                origins: sub.member.is_none().then(Origins::default),
                start: sub.start,
                is_replaying,
                is_lossless: sub.is_lossless,
            }),
        }
    }
}

impl Target {
    /// Whether a message that comes while subscriptions are restored is for this one. The replay for one may have what was
    /// before another, and what other members of a group got.
    fn wants_replayed(
        &self,
        message: &Message,
        cursor: Option<Cursor>,
        subscriptions: &HashMap<Id, Sub>,
    ) -> bool {
        // Each server tells of the same events by itself, so their numbers do not show which are known.
        let mut starts = self.start.into_iter().chain(cursor.filter(|_| message.channel.starts_with('$')));
        match self.origins {
            Some(_) => message.id.is_none_or(|id| starts.all(|start| start.precedes(id))),
            None => subscriptions.get(&self.id).is_some_and(|sub| sub.has(pattern_of(message))),
        }
    }
}

/// The pattern by which a message came.
fn pattern_of(message: &Message) -> &str {
    message.via.as_deref().unwrap_or(&message.channel)
}

/// Calls `change` for every cached channel that one of the patterns covers.
fn for_each(
    channels: &mut HashMap<Box<str>, Channel>,
    patterns: &[Pattern],
    mut change: impl FnMut(&mut Channel),
) {
    for pattern in patterns {
        if pattern.is_wild() {
            channels.iter_mut().filter(|(name, _)| pattern.matches(name)).for_each(|(_, c)| change(c));
        } else if let Some(channel) = channels.get_mut(pattern.as_str()) {
            change(channel);
        }
    }
}

fn gap_before(message: &Message, missed: u64) -> Gap {
    Gap { channel: message.channel.clone(), origin: message.origin.clone(), missed }
}

fn push(to: &Target, message: Message, full: &mut Vec<Arc<Queue<Delivery>>>) {
    if to.is_lossless {
        if to.queue.push_anyway(Delivery::Message(message)) && !full.iter().any(|q| Arc::ptr_eq(q, &to.queue))
        {
            full.push(to.queue.clone());
        }
    } else if let Err(Delivery::Message(message)) = to.queue.push(Delivery::Message(message)) {
        push_gap(&to.queue, gap_before(&message, 1));
    }
}

/// Adds a gap to the end of a queue, even if it is full, and merges it with an existing one.
fn push_gap(queue: &Queue<Delivery>, gap: Gap) {
    queue.mark(|items| {
        let mut gaps = 0;
        for item in items.iter_mut().rev().take(MAX_GAPS) {
            match item {
                Delivery::Gap(there) if there.channel == gap.channel && there.origin == gap.origin => {
                    there.missed += gap.missed;
                    return;
                }
                Delivery::Gap(_) => gaps += 1,
                _ => break,
            }
        }
        match items.back_mut() {
            Some(Delivery::Gap(there)) if gaps == MAX_GAPS => {
                let missed = there.missed + gap.missed;
                *there = Gap { channel: ">".into(), origin: String::new(), missed };
            }
            _ => items.push_back(Delivery::Gap(gap)),
        }
    });
}

/// Marks a lost or restored connection. Several interruptions that nobody has read become one, so that they do not
/// pile up for a reader that is away.
fn mark(items: &mut VecDeque<Delivery>, connected: bool) {
    let mut tail = items.iter().rev();
    match (connected, tail.next(), tail.next()) {
        (false, Some(Delivery::Disconnected), _) => {}
        (false, Some(Delivery::Reconnected), Some(Delivery::Disconnected)) => {
            items.pop_back();
        }
        (false, ..) => items.push_back(Delivery::Disconnected),
        (true, ..) => items.push_back(Delivery::Reconnected),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::queue::{queue, Receiver};
    use crate::terms::Terms;
    use futures::{FutureExt, StreamExt};
    use hubbub_shared::message_id::MessageId;

    fn message(channel: &str, origin: &str, seq: u64) -> Message {
        let json = format!(
            r#"{{"channel":"{channel}","from":"bob","seq":{seq},"origin":"{origin}","at":"now","data":1}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    fn subscribe(routes: &mut Routes, id: Id, patterns: &[&str], group: Option<&str>) -> Receiver<Delivery> {
        let (sender, receiver) = queue(6, 1 << 20);
        let patterns: Vec<_> = patterns.iter().map(|p| Pattern::parse(p).unwrap()).collect();
        let member = group.map(|group| Member { group: group.to_owned(), terms: None });
        routes.add(id, patterns, member, None, sender);
        routes.confirm(id, None);
        receiver
    }

    /// What has arrived, such as `ops 3`, `gap ops 2`, `off`, `on`.
    fn received(receiver: &mut Receiver<Delivery>) -> Vec<String> {
        std::iter::from_fn(|| receiver.next().now_or_never().flatten())
            .map(|delivery| match delivery {
                Delivery::Message(m) => format!("{} {}", m.channel, m.seq),
                Delivery::Gap(g) => format!("gap {} {}", g.channel, g.missed),
                Delivery::Disconnected => "off".into(),
                Delivery::Reconnected => "on".into(),
            })
            .collect()
    }

    #[test]
    fn one_copy_reaches_every_subscription_that_covers_it() {
        let mut routes = Routes::new(true);
        let mut exact = subscribe(&mut routes, 1, &["ops.eu"], None);
        let mut wild = subscribe(&mut routes, 2, &["ops.*", "ops.>"], None);
        let mut other = subscribe(&mut routes, 3, &["deploys"], None);
        routes.deliver(message("ops.eu", "a", 1));
        routes.deliver(message("ops.us", "a", 1));
        assert_eq!(received(&mut exact), ["ops.eu 1"]);
        assert_eq!(received(&mut wild), ["ops.eu 1", "ops.us 1"]);
        assert!(received(&mut other).is_empty());
    }

    #[test]
    fn gaps_are_reported_and_duplicates_dropped() {
        let mut routes = Routes::new(true);
        let mut sub = subscribe(&mut routes, 1, &[">"], None);
        assert_eq!(routes.deliver(message("ops", "a", 5)), None);
        let gap = routes.deliver(message("ops", "a", 8)).unwrap();
        assert_eq!((gap.channel.as_str(), gap.origin.as_str(), gap.missed), ("ops", "a", 2));
        routes.deliver(message("ops", "a", 8));
        assert_eq!(received(&mut sub), ["ops 5", "gap ops 2", "ops 8"]);
    }

    #[test]
    fn an_interruption_is_a_gap_only_if_messages_were_missed() {
        let mut routes = Routes::new(true);
        let mut sub = subscribe(&mut routes, 1, &["ops"], None);
        routes.deliver(message("ops", "a", 1));
        routes.lost(true);
        routes.restored();
        routes.deliver(message("ops", "a", 4));
        assert_eq!(received(&mut sub), ["ops 1", "off", "on", "gap ops 2", "ops 4"]);
        routes.deliver(message("ops", "a-restarted", 1));
        assert_eq!(received(&mut sub), ["ops 1"]);
        for connected in [false, true, false, true, false] {
            if connected {
                routes.restored()
            } else {
                routes.lost(true)
            }
        }
        assert_eq!(received(&mut sub), ["off"], "unread interruptions are merged");
    }

    #[test]
    fn counts_continue_on_another_server() {
        let mut routes = Routes::new(true);
        let (mut one, mut two) =
            (subscribe(&mut routes, 1, &["ops"], None), subscribe(&mut routes, 2, &[">"], None));
        for (origin, seq) in [("alpha", 1), ("beta", 7)] {
            routes.deliver(message("ops", origin, seq));
        }
        assert_eq!((received(&mut one).len(), received(&mut two).len()), (2, 2));
        routes.lost(true);
        routes.restored();
        for (origin, seq) in [("beta", 7), ("beta", 8), ("alpha", 4)] {
            routes.deliver(message("ops", origin, seq));
        }
        for sub in [&mut one, &mut two] {
            assert_eq!(received(sub), ["off", "on", "ops 8", "gap ops 2", "ops 4"]);
        }
    }

    #[test]
    fn origins_of_dead_servers_do_not_pile_up() {
        let mut routes = Routes::new(true);
        let mut sub = subscribe(&mut routes, 1, &[">"], None);
        routes.max_counts = 100;
        for run in 0..50 {
            for channel in 0..10 {
                routes.deliver(message(&format!("c{channel}"), &format!("alpha-{run}"), 1));
            }
            let targets = routes.channels.values().flat_map(|channel| &channel.to);
            let counts: usize = targets.map(|target| target.origins.as_ref().unwrap().len()).sum();
            assert!(counts <= 100 && counts <= routes.counts, "{counts} of {}", routes.counts);
        }
        received(&mut sub);
        routes.deliver(message("c3", "alpha-49", 3));
        assert_eq!(received(&mut sub), ["gap c3 1", "c3 3"], "the counts of live servers continue");
    }

    #[test]
    fn members_of_a_group_report_no_gaps() {
        let mut routes = Routes::new(true);
        let mut member = subscribe(&mut routes, 1, &["jobs"], Some("workers"));
        assert_eq!(routes.deliver(message("jobs", "a", 1)), None);
        assert_eq!(routes.deliver(message("jobs", "a", 9)), None);
        assert_eq!(received(&mut member), ["jobs 1", "jobs 9"]);
        let mut whole = subscribe(&mut routes, 2, &["jobs"], None);
        routes.deliver(message("jobs", "a", 20));
        routes.deliver(message("jobs", "a", 22));
        assert_eq!(received(&mut whole), ["jobs 20", "gap jobs 1", "jobs 22"]);
        assert_eq!(received(&mut member), ["jobs 20", "jobs 22"]);
    }

    #[test]
    fn a_job_is_for_the_group_that_sent_it() {
        let mut routes = Routes::new(true);
        let mut add = |id, pattern: &str| {
            let (sender, receiver) = queue(6, 1 << 20);
            let member = Member { group: format!("group-{id}"), terms: Some(Terms::default()) };
            routes.add(id, vec![Pattern::parse(pattern).unwrap()], Some(member), None, sender);
            routes.confirm(id, None);
            receiver
        };
        let (mut wild, mut exact) = (add(1, "jobs.*"), add(2, "jobs.a"));
        for (seq, via) in [(1, Some("jobs.*")), (2, None), (3, None), (4, Some("jobs.*"))] {
            let (via, delivery) = (via.map(str::to_owned), Some(format!("{seq:08x}")));
            routes.deliver(Message { via, delivery, ..message("jobs.a", "a", seq) });
        }
        assert_eq!(received(&mut wild), ["jobs.a 1", "jobs.a 4"]);
        assert_eq!(received(&mut exact), ["jobs.a 2", "jobs.a 3"]);
    }

    #[test]
    fn a_new_subscription_ignores_messages_of_an_old_one() {
        let mut routes = Routes::new(true);
        drop(subscribe(&mut routes, 1, &["ops"], None));
        routes.deliver(message("ops", "a", 1));
        assert_eq!(routes.remove(1, None), [Pattern::parse("ops").unwrap()]);
        assert!(routes.channels.is_empty());
        let (sender, mut receiver) = queue(4, 1 << 20);
        routes.add(2, vec![Pattern::parse("ops").unwrap()], None, None, sender);
        routes.deliver(message("ops", "a", 2));
        routes.confirm(2, None);
        routes.deliver(message("ops", "a", 7));
        assert_eq!(received(&mut receiver), ["ops 7"]);
    }

    #[test]
    fn a_pattern_ends_with_its_last_subscription() {
        let mut routes = Routes::new(true);
        let _first = subscribe(&mut routes, 1, &["ops", "deploys"], None);
        let _second = subscribe(&mut routes, 2, &["ops"], None);
        assert_eq!(routes.remove(1, None), [Pattern::parse("deploys").unwrap()]);
        assert_eq!(routes.remove(2, None), [Pattern::parse("ops").unwrap()]);
        assert!(routes.remove(2, None).is_empty());
    }

    #[test]
    fn a_slow_reader_gets_gaps() {
        let mut routes = Routes::new(true);
        let mut sub = subscribe(&mut routes, 1, &[">"], None);
        for seq in 1..=10 {
            routes.deliver(message("ops", "a", seq));
        }
        assert_eq!(received(&mut sub), ["ops 1", "ops 2", "ops 3", "ops 4", "ops 5", "ops 6", "gap ops 4"]);
        routes.deliver(message("ops", "a", 11));
        assert_eq!(received(&mut sub), ["ops 11"]);
        for n in 0..500 {
            routes.deliver(message(&format!("c{n}"), "a", 1));
        }
        let received = received(&mut sub);
        assert_eq!(received.len(), 6 + MAX_GAPS);
        assert_eq!(received.last().unwrap(), &format!("gap > {}", 494 - (MAX_GAPS - 1)));
    }

    #[test]
    fn without_echo_there_are_no_gaps() {
        let mut routes = Routes::new(false);
        let mut sub = subscribe(&mut routes, 1, &["ops"], None);
        routes.deliver(message("ops", "a", 1));
        assert_eq!(routes.deliver(message("ops", "a", 3)), None);
        routes.deliver(message("ops", "a", 3));
        assert_eq!(received(&mut sub), ["ops 1", "ops 3"]);
    }

    /// The same with an id, as if the hub had sent it because of this pattern.
    fn with_id(place: u64, server: u16, pattern: &str, seq: u64) -> Message {
        let id = Some(MessageId { place, server });
        let via = (pattern != "ops").then(|| pattern.to_owned());
        Message { id, via, ..message("ops", if server == 1 { "a" } else { "b" }, seq) }
    }

    #[test]
    fn a_new_connection_goes_on_where_the_last_one_ended() {
        let mut routes = Routes::new(true);
        let mut ops = subscribe(&mut routes, 1, &["ops"], None);
        let since = |routes: &Routes| routes.all()[0].3.map(|since| since.to_string());
        assert_eq!(since(&routes), None, "a hub without ids");
        let id = |place| MessageId { place, server: 1 };
        routes.confirm(1, Some(id(10).into()));
        routes.lost(true);
        assert_eq!(since(&routes), Some(id(10).to_string()));
        routes.restored();
        routes.deliver(with_id(20, 1, "ops", 1));
        routes.deliver(with_id(15, 2, "ops", 7));
        routes.lost(true);
        assert_eq!(since(&routes), Some(id(20).to_string()));
        assert_eq!(received(&mut ops), ["off", "on", "ops 1", "ops 7", "off"]);
        // Some of it comes again, and then the connection is lost before every subscription was restored.
        for (place, server, seq) in [(15, 2, 7), (18, 2, 8), (21, 1, 2)] {
            routes.deliver(with_id(place, server, "ops", seq));
        }
        routes.lost(true);
        assert_eq!(since(&routes), Some(id(20).to_string()));
        assert_eq!(received(&mut ops), ["ops 8", "ops 2", "off"]);
    }

    #[test]
    fn what_was_before_a_subscription_is_not_for_it() {
        let mut routes = Routes::new(true);
        let (sender, mut ops) = queue(6, 1 << 20);
        routes.add(1, vec![Pattern::parse("ops").unwrap()], None, None, sender);
        routes.confirm(1, Some(MessageId { place: 10, server: 1 }.into()));
        let mut jobs = subscribe(&mut routes, 2, &["ops"], Some("workers"));
        routes.lost(false);
        routes.deliver(with_id(9, 2, ">", 1));
        routes.deliver(with_id(11, 2, ">", 2));
        assert_eq!(received(&mut ops), ["ops 2"]);
        assert!(received(&mut jobs).is_empty(), "another member may have it");
    }

    #[test]
    fn a_past_is_for_one_subscription_and_waits_for_its_reader() {
        let mut routes = Routes::new(true);
        let mut live = subscribe(&mut routes, 1, &["ops"], None);
        routes.deliver(with_id(100, 1, "ops", 100));
        let (sender, mut past) = queue(2, 1 << 20);
        let hour = Since::from(std::time::Duration::from_secs(3600));
        routes.add(2, vec![Pattern::parse(">").unwrap()], None, Some(hour), sender);
        assert_eq!(routes.began(), None);
        routes.deliver(with_id(50, 1, ">", 50));
        assert_eq!((routes.began(), routes.began(), routes.replayed()), (Some(2), None, 1));
        routes.deliver(with_id(101, 1, "ops", 101));
        assert!(routes.full().is_empty());
        for seq in 51..=101 {
            routes.deliver(with_id(seq, 1, ">", seq));
        }
        assert_eq!((routes.full().len(), routes.full().len()), (1, 0));
        routes.lost(false);
        let since: Vec<_> =
            routes.all().iter().map(|(id, _, _, since)| (*id, since.unwrap().to_string())).collect();
        let id = MessageId { place: 101, server: 1 }.to_string();
        assert_eq!(since, [(1, id.clone()), (2, id)]);
        routes.restored();
        routes.confirm(2, None);
        routes.deliver(with_id(102, 1, "ops", 102));
        assert_eq!(received(&mut live), ["ops 100", "ops 101", "on", "ops 102"]);
        let wanted = (50..=101).map(|seq| format!("ops {seq}")).chain(["on".into(), "ops 102".into()]);
        assert_eq!(received(&mut past), wanted.collect::<Vec<_>>());
    }
}
