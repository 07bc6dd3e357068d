//! Subscriptions that start in the past, and those that go on after a lost connection.

use crate::support::{script, Hub};
use crate::{connect, run, told, until, HELLO};
use futures::StreamExt;
use hubbub_client::{Backoff, Code, Delivery, Error, Event, Options};
use hubbub_shared::limits::Limits;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn options(addr: &str) -> Options {
    let backoff = Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(20) };
    Options::new(addr).name("alice").backoff(backoff)
}

/// A hub that keeps many messages of each channel.
fn with_a_long_memory() -> Hub {
    Hub::with("alpha", Limits { history_messages: 100_000, history_bytes: 64 << 20, ..Limits::default() })
}

#[test]
fn the_past_comes_first_and_then_what_is_live() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let mut live = client.subscribe(["ops"]).await.unwrap();
        let start = live.start().unwrap();
        for n in ["1", "2", "3"] {
            hub.publish("ops", n);
        }
        let mut all = client.subscribe_since([">"], HOUR).await.unwrap();
        hub.publish("ops", "4");
        assert_eq!(told(&mut live, 4).await, ["ops: 1", "ops: 2", "ops: 3", "ops: 4"]);
        assert_eq!(told(&mut all, 4).await, ["ops: 1", "ops: 2", "ops: 3", "ops: 4"]);
        let taken = client.subscribe_since(["ops"], HOUR).await.unwrap_err();
        assert!(matches!(&taken, Error::BadArgument(why) if why.contains("already subscribed")), "{taken}");

        drop(live);
        let mut ops = client.subscribe_since(["ops"], start).await.unwrap();
        let Some(Delivery::Message(first)) = ops.next().await else { panic!("a message") };
        assert_eq!(first.data.get(), "1");
        drop(ops);
        let mut ops = client.subscribe_since(["ops"], first.id.unwrap()).await.unwrap();
        assert_eq!(told(&mut ops, 3).await, ["ops: 2", "ops: 3", "ops: 4"]);
    });
}

#[test]
fn a_past_that_is_longer_than_the_queue_waits_for_its_reader() {
    run(async {
        let hub = with_a_long_memory();
        let wanted: Vec<_> = (0..20_000).map(|n| format!("ops: {n}")).collect();
        for n in 0..20_000 {
            hub.publish("ops", &n.to_string());
        }
        let client = options(hub.addr()).queue(10).connect().await.unwrap();
        let mut ops = client.subscribe_since(["ops"], HOUR).await.unwrap();
        // Halfway, the connection is lost.
        assert_eq!(told(&mut ops, 10_000).await, wanted[..10_000]);
        hub.drop_connections();
        let (mut messages, mut marks) = (Vec::new(), Vec::new());
        while messages.len() < 10_000 {
            let word = told(&mut ops, 1).await.remove(0);
            if word.starts_with("ops") {
                messages.push(word)
            } else {
                marks.push(word)
            }
        }
        assert_eq!(messages, wanted[10_000..]);
        assert!(marks.iter().all(|mark| mark == "off" || mark == "on"), "{marks:?}");
        assert_eq!(client.publish("ops", "last").await.unwrap().seq, 20_001);
    });
}

#[test]
fn a_quiet_subscription_misses_nothing_either() {
    run(async {
        let mut hub = Hub::start("alpha");
        let beta = Hub::start("beta");
        hub.sees(&[beta.addr()], 0);
        let client = options(hub.addr()).connect().await.unwrap();
        let mut quiet = client.subscribe(["quiet"]).await.unwrap();
        let mut busy = client.subscribe(["busy.*"]).await.unwrap();
        // Messages of two servers are in order by the millisecond.
        let start = busy.start().unwrap().id.unix_ms();
        until(|| chrono::Utc::now().timestamp_millis() > start).await;
        hub.publish("busy.a", "1");
        assert_eq!(told(&mut busy, 1).await, ["busy.a: 1"]);
        let mut events = client.events();
        hub.vanish().await;
        // Whether the client has arrived yet or not.
        beta.publish("quiet", "2");
        beta.publish("busy.a", "3");
        while !matches!(events.next().await, Some(Event::Reconnected { .. }) | None) {}
        beta.publish("quiet", "4");
        let said = |words: Vec<String>| words.into_iter().filter(|w| w.contains(':')).collect::<Vec<_>>();
        assert_eq!(said(told(&mut quiet, 4).await), ["quiet: 2", "quiet: 4"]);
        assert_eq!(said(told(&mut busy, 3).await), ["busy.a: 3"]);
    });
}

#[test]
fn whoever_wants_no_echo_gets_none_late() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).echo(false).connect().await.unwrap();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        client.publish("ops", "own").await.unwrap();
        hub.drop_connections();
        hub.publish("ops", "1");
        until(|| !hub.subscriptions("alice").is_empty()).await;
        hub.publish("ops", "2");
        let mut words = told(&mut ops, 4).await;
        words.retain(|word| word.contains(':'));
        assert_eq!(words, ["ops: 1", "ops: 2"]);
    });
}

#[test]
fn a_hub_without_ids_is_asked_for_no_past() {
    run(async {
        let message =
            r#"{"event":"message","channel":"ops","from":"hub","seq":1,"origin":"odd-1","at":"T","data":1}"#;
        let closing = r#"{"event":"closing","code":"timeout","message":"bye"}"#;
        let says = format!("{{\"re\":2,\"ok\":{{}}}}\n{message}\n{closing}\n");
        let (addr, heard) = script(&[HELLO, &says]).await;
        let client = options(&addr).connect().await.unwrap();
        let ops = client.subscribe(["ops"]).await.unwrap();
        assert_eq!(ops.start(), None);
        until(|| heard.lock().unwrap().matches("subscribe").count() >= 2).await;
        assert!(!heard.lock().unwrap().contains("since"));
    });
}

#[test]
fn what_the_hub_refuses_is_told_at_once() {
    run(async {
        let hub = Hub::with("alpha", Limits { max_subscriptions: 0, ..Limits::default() });
        let client = connect(&hub, "alice").await;
        let refused = client.subscribe_since(["ops"], HOUR).await.unwrap_err();
        assert!(matches!(refused, Error::Refused(refusal) if refusal.code == Code::TooMany));
    });
}
