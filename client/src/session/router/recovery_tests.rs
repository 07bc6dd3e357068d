//! Tests of how subscriptions fetch the messages that they have missed.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::client::progress::Progress;
use crate::events::Event;
use crate::queue::{QueueReceiver, queue};
use crate::session::backfill::PageEnd;
use futures::{FutureExt, StreamExt};
use hubbub_shared::{Timestamp, clock};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A router with one subscription, and a model of the hub.
struct Fixture {
    router: Router,
    receiver: QueueReceiver<Delivery>,
    /// Every published message. Its payload is its index, and its ID that many seconds.
    published: Vec<Message>,
    /// The indexes of the messages that the history lacks.
    expired: Vec<usize>,
    /// The ID at which a partition began. It has ended after the last message.
    partition_start: Option<MessageId>,
    is_readable: bool,
    page_size: usize,
    now: Instant,
    /// The number of messages that `history` has returned.
    fetched: usize,
    progress: Progress,
}

fn id_at(second: usize) -> MessageId {
    let at = Timestamp::from_unix_ms(1_000_000 + 1000 * second as i64);
    MessageId {
        server: 1,
        ..MessageId::first_at(at)
    }
}

fn parse(patterns: &[&str]) -> Vec<Pattern> {
    let patterns = patterns.iter();
    patterns.map(|text| Pattern::parse(text).unwrap()).collect()
}

impl Fixture {
    fn new(patterns: &[&str]) -> Fixture {
        let start = MessageId::last_before(id_at(0).timestamp());
        let (sender, receiver) = queue(10_000, 64 << 20);
        let mut router = Router::new(true);
        router.add(1, parse(patterns), None, None, sender);
        router.confirm(1, Some(start.into()));
        Fixture {
            router,
            receiver,
            published: Vec::new(),
            expired: Vec::new(),
            partition_start: None,
            is_readable: true,
            page_size: 3,
            now: clock::now(),
            fetched: 0,
            progress: Progress::new(start),
        }
    }

    /// Replaces the router with one that resumes from the serialized progress.
    fn restart(&mut self, patterns: &[&str]) {
        let progress: Progress = serde_json::from_value(json!(self.progress)).unwrap();
        let (sender, receiver) = queue(10_000, 64 << 20);
        (self.router, self.receiver) = (Router::new(true), receiver);
        let since = Some(progress.since);
        self.router.add(1, parse(patterns), None, since, sender);
        self.router.resume(1, &progress);
        let start = id_at(self.published.len() - 1);
        self.router.confirm(1, Some(start.into()));
    }

    /// Publishes a message that does not reach the client.
    fn lose(&mut self, channel: &str, origin: &str) -> Message {
        let is_same = |other: &&Message| other.channel == channel && other.origin == origin;
        let index = self.published.len();
        let message = json!({
            "channel": channel, "from": "bob", "origin": origin, "at": "T", "data": index,
            "seq": self.published.iter().filter(is_same).count() + 1, "id": id_at(index),
        });
        let message: Message = serde_json::from_value(message).unwrap();
        self.published.push(message.clone());
        message
    }

    fn deliver(&mut self, channel: &str, origin: &str) {
        let message = self.lose(channel, origin);
        self.router.route_message(message);
    }

    /// Loses the message 2000 in a partition, and delivers 2,000 messages before and after it.
    fn partition(&mut self) {
        self.page_size = 50;
        for index in 0..=4000 {
            if index == 2000 {
                self.lose("door", "b");
            } else {
                self.deliver("busy", "a");
            }
        }
        self.received();
        self.partition_start = Some(id_at(1999));
    }

    /// Answers the commands that are due. Returns `None` if there are none.
    fn answer(&mut self) -> Option<Vec<Event>> {
        let (id, line) = self.router.poll_backfills(self.now).pop()?;
        let command: Value = serde_json::from_slice(&line.finish(None)).unwrap();
        let pattern = Pattern::parse(command["channel"].as_str().unwrap()).unwrap();
        let after = command["after"].as_str().unwrap().parse().ok();

        let mut page = Vec::new();
        for (index, message) in self.published.iter().enumerate() {
            let is_stored = self.is_readable && !self.expired.contains(&index);
            if is_stored && message.id > after && pattern.matches(&message.channel) {
                page.push(message.clone());
            }
        }
        let size = self.page_size;
        let until = page.get(size).and_then(|_| page[size - 1].id);
        page.truncate(size);
        self.fetched += page.len();
        let end = PageEnd {
            until,
            partition_start: self.partition_start.filter(|start| Some(*start) < after),
            is_complete: self.is_readable,
        };
        Some(self.router.handle_page(id, page, end))
    }

    /// Answers all commands, and returns what the subscription has yielded, such as `0 gap:2 3`.
    fn received(&mut self) -> String {
        while self.answer().is_some() {}
        let mut received = Vec::new();
        while let Some(Some(delivery)) = self.receiver.next().now_or_never() {
            match delivery {
                Delivery::Message(message) => {
                    self.progress.record(&message);
                    received.push(message.data.to_string());
                }
                Delivery::Gap(gap) => {
                    self.progress.record_gap(&gap);
                    received.push(format!("gap:{}", gap.missed));
                }
                Delivery::Disconnected | Delivery::Reconnected => {}
            }
        }
        received.join(" ")
    }

    fn wait(&mut self) {
        self.now += Duration::from_secs(10);
    }
}

#[test]
fn notice_fetches_unseen_channels_and_origins_in_order() {
    let mut hub = Fixture::new(&["ops.*", "ops.eu", "dev"]);
    hub.deliver("dev", "a");
    for channel in [
        "ops.eu", "dev", "ops.us", "other", "ops.eu", "ops.us", "dev",
    ] {
        hub.lose(channel, "b");
    }
    assert!(hub.router.backfill_all());
    hub.deliver("ops.eu", "b");
    assert_eq!(hub.received(), "0 1 2 3 5 6 7 8");

    assert!(hub.router.backfill_all());
    assert_eq!(hub.received(), "", "a false alarm repeats nothing");
    assert!(!hub.router.is_backfilling());
}

#[test]
fn fetched_message_names_its_pattern() {
    let mut hub = Fixture::new(&["ops.*"]);
    hub.lose("ops.eu", "a");
    hub.router.backfill_all();
    hub.answer();
    let delivery = hub.receiver.next().now_or_never().flatten();
    assert!(
        matches!(delivery, Some(Delivery::Message(message)) if message.via.as_deref() == Some("ops.*"))
    );
}

#[test]
fn only_what_the_history_lacks_is_reported() {
    let mut hub = Fixture::new(&["ops"]);
    hub.expired = vec![1, 2, 6];
    hub.page_size = 100;
    for is_delivered in [true, false, false, false, true, false, false, true] {
        if is_delivered {
            hub.deliver("ops", "a");
        } else {
            hub.lose("ops", "a");
        }
    }
    assert_eq!(hub.received(), "0 gap:2 3 4 5 gap:1 7");
    hub.restart(&["ops"]);
    assert_eq!(hub.received(), "", "gaps are reported once");
}

#[test]
fn hole_that_opens_during_a_round_gets_its_own() {
    let mut hub = Fixture::new(&["a", "b"]);
    hub.deliver("a", "x");
    hub.router.backfill_all();
    hub.answer();
    hub.lose("a", "x");
    hub.deliver("a", "x");
    assert_eq!(hub.received(), "0 1 2");
}

#[test]
fn live_messages_wait_only_briefly_for_unreadable_history() {
    let mut hub = Fixture::new(&["ops"]);
    hub.is_readable = false;
    hub.deliver("ops", "a");
    hub.lose("ops", "a");
    hub.deliver("ops", "a");
    let events = hub.answer().unwrap();
    assert!(matches!(&events[..], [Event::Notice(notice)] if notice.code == "backfill"));
    assert_eq!(hub.received(), "0");
    hub.wait();
    assert_eq!(hub.received(), "2");
    hub.deliver("ops", "a");
    assert_eq!(hub.received(), "3");
    assert!(hub.router.settled(1).is_none());

    hub.is_readable = true;
    hub.wait();
    assert_eq!(hub.received(), "1");
}

#[test]
fn round_starts_over_after_reconnect() {
    let mut hub = Fixture::new(&["ops"]);
    hub.lose("ops", "a");
    hub.router.backfill_all();
    assert_eq!(hub.router.poll_backfills(hub.now).len(), 1);
    hub.router.on_disconnected(true);
    assert_eq!(hub.received(), "", "the round waits for the replay");
    hub.router.on_restored();
    assert_eq!(hub.received(), "0");
}

#[test]
fn loss_that_the_previous_server_never_reported_is_fetched() {
    let mut hub = Fixture::new(&["ops"]);
    hub.lose("ops", "b");
    hub.deliver("ops", "a");
    hub.router.on_disconnected(true);
    hub.router.backfill_before_resume();
    hub.router.on_restored();
    assert_eq!(hub.received(), "1 0");
}

#[test]
fn progress_does_not_pass_an_unfilled_hole() {
    let mut hub = Fixture::new(&["*"]);
    hub.is_readable = false;
    hub.deliver("ops", "a");
    hub.lose("ops", "a");
    hub.lose("dev", "b");
    hub.deliver("ops", "a");
    assert_eq!(hub.received(), "0");
    hub.wait();
    assert_eq!(hub.received(), "3");

    hub.is_readable = true;
    hub.restart(&["*"]);
    assert_eq!(hub.received(), "1 2");
    hub.restart(&["*"]);
    assert_eq!(hub.received(), "");
}

#[test]
fn round_reads_recent_history_and_older_holes() {
    let mut hub = Fixture::new(&["*"]);
    hub.deliver("quiet", "b");
    hub.lose("quiet", "b");
    for _ in 0..2000 {
        hub.deliver("busy", "a");
    }
    hub.received();
    hub.deliver("quiet", "b");
    assert_eq!(hub.received(), "1 2002");
    assert!(hub.fetched < 600, "{}", hub.fetched);
}

#[test]
fn round_after_a_long_partition_covers_all_of_it() {
    let mut hub = Fixture::new(&["busy", "door"]);
    hub.partition();
    hub.router.backfill_all();
    assert_eq!(hub.received(), "2000");
    assert!(hub.fetched < 2100, "{}", hub.fetched);
}

#[test]
fn live_messages_wait_only_briefly_for_a_long_partition() {
    let mut hub = Fixture::new(&["*"]);
    hub.partition();
    hub.router.backfill_all();
    hub.deliver("busy", "a");
    for _ in 0..3 {
        hub.answer();
        hub.wait();
    }
    assert!(hub.router.is_backfilling());
    let mut delivered = std::iter::from_fn(|| hub.receiver.next().now_or_never().flatten());
    let is_live =
        |delivery| matches!(delivery, Delivery::Message(live) if live.data.get() == "4001");
    assert!(delivered.any(is_live));
}

#[test]
fn partition_that_ends_during_a_disconnect_is_covered() {
    let mut hub = Fixture::new(&["*"]);
    hub.partition();
    hub.router.on_disconnected(true);
    hub.router.backfill_before_resume();
    hub.router.on_restored();
    assert_eq!(hub.received(), "2000");
}

#[test]
fn partition_that_ends_between_two_runs_is_covered() {
    let mut hub = Fixture::new(&["*"]);
    hub.partition();
    hub.progress.settle(hub.router.settled(1).unwrap());
    hub.restart(&["*"]);
    assert_eq!(hub.received(), "2000");
    hub.restart(&["*"]);
    assert_eq!(hub.received(), "");
}

#[test]
fn partition_does_not_reach_back_before_the_subscription() {
    let mut hub = Fixture::new(&["busy"]);
    hub.partition();
    hub.progress.settle(hub.router.settled(1).unwrap());
    hub.restart(&["busy", "door"]);
    hub.received();
    hub.progress.settle(hub.router.settled(1).unwrap());
    hub.lose("door", "b");
    hub.deliver("busy", "a");
    hub.received();

    hub.restart(&["busy", "door"]);
    assert_eq!(hub.received(), "4001");
}

#[test]
fn pattern_that_is_added_starts_where_the_others_resume() {
    let mut hub = Fixture::new(&["ops"]);
    hub.lose("dev", "a");
    hub.deliver("ops", "a");
    assert_eq!(hub.received(), "1");
    hub.progress.settle(hub.router.settled(1).unwrap());
    hub.restart(&["ops", "dev"]);
    assert_eq!(hub.received(), "");
}

#[test]
fn quiet_subscription_resumes_where_its_replay_ended() {
    let mut hub = Fixture::new(&["ops"]);
    hub.deliver("ops", "a");
    hub.lose("dev", "a");
    hub.received();
    hub.restart(&["ops"]);
    hub.received();
    hub.progress.settle(hub.router.settled(1).unwrap());
    assert_eq!(hub.progress.since.cursor().unwrap().id, id_at(1));
}

#[test]
fn evicted_origins_are_not_delivered_again() {
    let mut hub = Fixture::new(&["ops"]);
    for restart in 0..100 {
        hub.deliver("ops", &format!("a-{restart}"));
    }
    hub.received();
    hub.router.backfill_all();
    assert_eq!(hub.received(), "");
}

#[test]
fn group_member_is_not_backfilled() {
    let mut router = Router::new(true);
    let (sender, _receiver) = queue(10, 1 << 20);
    let membership = GroupMembership {
        group: "workers".into(),
        config: None,
    };
    router.add(1, parse(&["jobs"]), Some(membership), None, sender);
    router.confirm(1, Some(id_at(0).into()));
    assert!(!router.backfill_all(), "the notice must be passed on");
    assert!(router.poll_backfills(clock::now()).is_empty());
}
