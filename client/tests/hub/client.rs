//! One client and one hub.

use crate::support::{script, Hub, Relay};
use crate::{connect, run, told, until, HELLO};
use futures::stream::select;
use futures::{Stream, StreamExt};
use hubbub_client::{Backoff, Code, Delivery, Error, Event, Options};
use hubbub_shared::limits::Limits;
use serde_json::json;
use std::time::Duration;

/// Options that come back quickly.
fn options(addr: &str) -> Options {
    let backoff = Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(20) };
    Options::new(addr).name("alice").backoff(backoff)
}

/// The first event that is wanted.
async fn event<T>(
    events: &mut (impl Stream<Item = Event> + Unpin),
    wanted: impl Fn(Event) -> Option<T>,
) -> T {
    loop {
        if let Some(found) = wanted(events.next().await.expect("the events ended")) {
            return found;
        }
    }
}

async fn disconnected(events: &mut (impl Stream<Item = Event> + Unpin)) {
    event(events, |event| matches!(event, Event::Disconnected { .. }).then_some(())).await;
}

async fn reconnected(events: &mut (impl Stream<Item = Event> + Unpin)) -> String {
    event(events, |event| match event {
        Event::Reconnected { name, .. } => Some(name),
        _ => None,
    })
    .await
}

#[test]
fn a_message_arrives_with_everything_that_was_given() {
    run(async {
        let hub = Hub::start("alpha");
        let (alice, bob) = (connect(&hub, "alice").await, connect(&hub, "bob").await);
        let mut exact = bob.subscribe(["ops"]).await.unwrap();
        let mut wild = bob.subscribe([">"]).await.unwrap();
        let message = alice.publish_with("#ops", json!({"build": 512}));
        let published = message.header("kind", "ci").reply("answers").send().await.unwrap();
        assert_eq!((published.seq, published.subscribers), (1, 1));
        for sub in [&mut exact, &mut wild] {
            let Some(Delivery::Message(message)) = sub.next().await else { panic!("a message") };
            assert_eq!((message.channel.as_str(), message.from.as_str(), message.seq), ("ops", "alice", 1));
            assert_eq!(message.data.get(), r#"{"build":512}"#);
            assert_eq!(message.headers.get("kind").unwrap(), "ci");
            assert_eq!(message.reply.as_deref(), Some("answers"));
        }
    });
}

#[test]
fn forgotten_publishes_keep_their_order_and_flush_waits_for_all() {
    run(async {
        let hub = Hub::start("alpha");
        let (alice, bob) = (connect(&hub, "alice").await, connect(&hub, "bob").await);
        let mut sub = bob.subscribe(["ops"]).await.unwrap();
        for n in 0..20_000 {
            alice.publish_with("ops", n).forget().await.unwrap();
        }
        alice.flush().await.unwrap();
        assert_eq!(alice.publish("ops", "last").await.unwrap().seq, 20_001);
        for n in 0..20_000 {
            let Some(Delivery::Message(message)) = sub.next().await else { panic!("message {n}") };
            assert_eq!(message.data.get(), n.to_string());
        }
    });
}

#[test]
fn a_group_gets_each_message_once_and_calls_no_hole_a_gap() {
    run(async {
        let hub = Hub::start("alpha");
        let (alice, bob) = (connect(&hub, "alice").await, connect(&hub, "bob").await);
        let (a, b) = (alice.subscribe_group("g", ["jobs"]), bob.subscribe_group("g", ["jobs"]));
        let (mut a, mut b) = (a.await.unwrap(), b.await.unwrap());
        assert!(matches!(alice.subscribe(["jobs"]).await, Err(Error::BadArgument(_))));
        for n in 0..20 {
            assert_eq!(alice.publish("jobs", n).await.unwrap().subscribers, 1);
        }
        let mut both = told(&mut select(&mut a, &mut b), 20).await;
        both.sort_by_key(|said| (said.len(), said.clone()));
        assert_eq!(both, (0..20).map(|n| format!("jobs: {n}")).collect::<Vec<_>>());
        drop(b);
        until(|| hub.subscriptions("bob").is_empty()).await;
        assert_eq!(alice.publish("jobs", 20).await.unwrap().subscribers, 1);
        assert_eq!(told(&mut a, 1).await, ["jobs: 20"]);
    });
}

#[test]
fn refusals_that_nobody_waits_for_are_told() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let mut events = client.events();
        client.publish_with("$sys.forged", 1).forget().await.unwrap();
        let refused = client.flush().await.unwrap_err();
        assert!(matches!(refused, Error::Refused(refusal) if refusal.code == Code::NotAllowed));
        let told = event(&mut events, |event| match event {
            Event::Refused(refusal) => Some(refusal.code),
            _ => None,
        });
        assert_eq!(told.await, Code::NotAllowed);
        client.flush().await.expect("told once");
    });
}

#[test]
fn a_lost_connection_comes_back_with_name_subscriptions_and_services() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let _: serde_json::Value = client.command("name", json!({"name": "carol"})).await.unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let _requests = client.serve("add", "adds numbers").await.unwrap();
        let dropped = client.subscribe(["gone"]).await.unwrap();
        dropped.unsubscribe().await.unwrap();
        hub.publish("ops", "1");
        assert_eq!(told(&mut ops, 1).await, ["ops: 1"]);
        hub.drop_connections();
        assert_eq!(reconnected(&mut events).await, "carol");
        assert_eq!(hub.subscriptions("carol"), ["ops"]);
        assert!(hub.offers("add"));
        hub.publish("ops", "2");
        assert_eq!(told(&mut ops, 3).await, ["off", "on", "ops: 2"]);
    });
}

#[test]
fn what_was_missed_while_away_comes_late_and_what_is_gone_is_told() {
    run(async {
        let hub = Hub::with("alpha", Limits { history_messages: 2, ..Limits::default() });
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        hub.publish("ops", "1");
        assert_eq!(told(&mut ops, 1).await, ["ops: 1"]);
        relay.lead_to(None);
        hub.drop_connections();
        for missed in ["2", "3", "4"] {
            hub.publish("ops", missed);
        }
        relay.lead_to(Some(hub.addr()));
        let gap = event(&mut events, |event| match event {
            Event::Gap(gap) => Some(gap),
            _ => None,
        });
        assert_eq!(gap.await.missed, 1);
        reconnected(&mut events).await;
        hub.publish("ops", "5");
        assert_eq!(told(&mut ops, 6).await, ["off", "gap ops 1", "ops: 3", "ops: 4", "on", "ops: 5"]);
        let new_run = Hub::start("alpha");
        relay.lead_to(Some(new_run.addr()));
        hub.drop_connections();
        reconnected(&mut events).await;
        new_run.publish("ops", "1");
        assert_eq!(told(&mut ops, 3).await, ["off", "on", "ops: 1"]);
    });
}

#[test]
fn a_request_under_way_is_answered_on_the_next_connection_and_made_once() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let (alice, bob) = (connect(&hub, "alice").await, options(relay.addr()).name("bob"));
        let bob = bob.connect().await.unwrap();
        let mut events = bob.events();
        let mut requests = alice.serve("slow", "").await.unwrap();
        for is_answered_meanwhile in [false, true] {
            let cut = async {
                let request = requests.next().await.unwrap();
                relay.lead_to(None);
                hub.drop_connection("bob");
                disconnected(&mut events).await;
                if is_answered_meanwhile {
                    request.respond("done").await.unwrap();
                    relay.lead_to(Some(hub.addr()));
                } else {
                    relay.lead_to(Some(hub.addr()));
                    reconnected(&mut events).await;
                    request.respond("done").await.unwrap();
                }
            };
            let (answer, ()) = futures::join!(bob.request("slow", 1), cut);
            assert_eq!(answer.unwrap().get(), r#""done""#);
        }
        assert_eq!(hub.server.services.counts().2, 2, "each request was made once");
    });
}

#[test]
fn commands_given_while_there_is_no_connection_wait_for_it() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        relay.lead_to(None);
        hub.drop_connections();
        disconnected(&mut events).await;
        let back = async { relay.lead_to(Some(hub.addr())) };
        let (published, welcome, ()) = futures::join!(
            client.publish("ops", 1),
            client.command::<serde_json::Value>("welcome", json!({"text": "on call"})),
            back
        );
        assert_eq!(published.unwrap().seq, 1);
        assert_eq!(welcome.unwrap()["text"], "on call");
    });
}

#[test]
fn messages_under_way_are_repeated_in_order_before_new_ones() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).connect().await.unwrap();
        let bob = connect(&hub, "bob").await;
        let mut ops = bob.subscribe(["ops"]).await.unwrap();
        let publishing = async {
            for n in 0..3_000 {
                match n % 7 {
                    0 => drop(client.publish("ops", n).await.unwrap()),
                    _ => client.publish_with("ops", n).forget().await.unwrap(),
                }
            }
            client.flush().await.unwrap();
        };
        let cutting = async {
            for at in (100..3_000).step_by(290) {
                until(|| hub.server.hub.channels.find("ops").is_some_and(|ops| ops.messages() >= at)).await;
                until(|| !hub.server.hub.clients.find("alice").is_empty()).await;
                hub.drop_connection("alice");
            }
        };
        futures::join!(publishing, cutting);
        let wanted: Vec<_> = (0..3_000).map(|n| format!("ops: {n}")).collect();
        assert_eq!(told(&mut ops, 3_000).await, wanted);
    });
}

#[test]
fn a_name_that_somebody_else_has_taken_is_given_up_and_that_is_told() {
    run(async {
        let hub = Hub::start("alpha");
        let other = connect(&hub, "Alice").await;
        let client = options(hub.addr()).connect().await.unwrap();
        let mut events = client.events();
        hub.log_in(&other, "another account");
        hub.drop_connection("alice");
        let notice = event(&mut events, |event| match event {
            Event::Notice(notice) => Some(notice),
            _ => None,
        });
        assert_eq!(notice.await.code, "rename");
        assert!(reconnected(&mut events).await.starts_with("anon-"));
        assert!(client.name().starts_with("anon-"));
        let taken = options(hub.addr()).connect().await.unwrap_err();
        assert!(matches!(taken, Error::Refused(refusal) if refusal.code == Code::NameTaken));
    });
}

#[test]
fn a_draining_hub_is_left_for_the_one_that_it_names() {
    run(async {
        let (old, new) = (Hub::start("alpha"), Hub::start("beta"));
        let client = connect(&old, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        old.sees(&[new.addr()], 100);
        old.drain();
        let closing = event(&mut events, |event| match event {
            Event::Closing(closing) => Some(closing),
            _ => None,
        });
        assert_eq!(closing.await.why.code, Code::Draining);
        assert_eq!(reconnected(&mut events).await, "alice");
        assert_eq!(new.subscriptions("alice"), ["ops"]);
        new.publish("ops", "1");
        assert_eq!(told(&mut ops, 3).await, ["off", "on", "ops: 1"]);
    });
}

#[test]
fn a_subscription_that_is_not_given_back_ends_and_that_is_told() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        let ops = client.subscribe(["ops"]).await.unwrap();
        let strict = Hub::with("beta", Limits { max_subscriptions: 0, ..Limits::default() });
        relay.lead_to(Some(strict.addr()));
        hub.drop_connections();
        assert!(matches!(ops.collect::<Vec<_>>().await[..], [Delivery::Disconnected]));
        let refused = event(&mut events, |event| match event {
            Event::Refused(refusal) => Some(refusal.code),
            _ => None,
        });
        assert_eq!(refused.await, Code::TooMany);
        client.flush().await.expect("the rest goes on");
    });
}

#[test]
fn without_reconnecting_everything_ends_with_the_connection() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).reconnect(false).connect().await.unwrap();
        let (ops, events) = (client.subscribe(["ops"]).await.unwrap(), client.events());
        hub.drop_connections();
        assert!(matches!(ops.collect::<Vec<_>>().await[..], [Delivery::Disconnected]));
        assert!(matches!(events.collect::<Vec<_>>().await[..], [Event::Disconnected { .. }]));
        assert!(matches!(client.publish("ops", 1).await, Err(Error::Disconnected { .. })));
        assert!(client.events().next().await.is_none());
    });
}

#[test]
fn requests_are_answered_refused_or_given_up_but_never_left_open() {
    run(async {
        let hub = Hub::start("alpha");
        let (alice, bob) = (connect(&hub, "alice").await, connect(&hub, "bob").await);
        let mut requests = alice.serve("double", "doubles a number").await.unwrap();
        assert!(matches!(alice.serve("double", "").await, Err(Error::BadArgument(_))));
        let provider = async {
            let request = requests.next().await.unwrap();
            assert_eq!((request.from.as_str(), request.service.as_str()), ("bob", "double"));
            let number: i64 = serde_json::from_str(request.data.get()).unwrap();
            request.respond(number * 2).await.unwrap();
            requests.next().await.unwrap().fail("not a number").await.unwrap();
            drop(requests.next().await.unwrap());
        };
        let caller = async {
            assert_eq!(bob.request("double", 21).await.unwrap().get(), "42");
            let failed = bob.request("double", "x").await.unwrap_err();
            assert!(failed.to_string().contains("not a number"), "{failed}");
            let failed = bob.request("double", 1).await.unwrap_err();
            assert!(failed.to_string().contains("dropped the request"), "{failed}");
        };
        futures::join!(provider, caller);
        requests.unserve().await.unwrap();
        let none = bob.request("double", 1).await.unwrap_err();
        assert!(matches!(none, Error::Refused(refusal) if refusal.code == Code::NoResponders));
    });
}

#[test]
fn a_reader_that_is_away_keeps_no_other_waiting_and_is_told_what_it_lost() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).queue(10).connect().await.unwrap();
        let mut lazy = client.subscribe(["ops"]).await.unwrap();
        for n in 0..100 {
            client.publish_with("ops", n).forget().await.unwrap();
        }
        client.flush().await.unwrap();
        let told = told(&mut lazy, 11).await;
        assert_eq!((told[9].as_str(), told[10].as_str()), ("ops: 9", "gap ops 90"));
    });
}

#[test]
fn closing_ends_every_stream_and_dropping_the_last_handle_closes() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let (ops, events) = (client.subscribe(["ops"]).await.unwrap(), client.events());
        let other = client.clone();
        client.publish_with("ops", "last").forget().await.unwrap();
        client.close().await.unwrap();
        assert!(matches!(ops.collect::<Vec<_>>().await[..], [Delivery::Message(_)]));
        assert!(events.collect::<Vec<_>>().await.is_empty());
        assert!(matches!(other.publish("ops", 1).await, Err(Error::Disconnected { .. })));
        let client = connect(&hub, "bob").await;
        let mut sub = client.subscribe(["ops"]).await.unwrap();
        drop(client);
        hub.publish("ops", "1");
        assert_eq!(told(&mut sub, 1).await, ["ops: 1"]);
        drop(sub);
        until(|| hub.server.hub.clients.count() == 0).await;
    });
}

#[test]
fn what_is_no_protocol_is_passed_over_and_heartbeats_are_answered() {
    run(async {
        let odd = concat!(
            "{\"re\":2,\"ok\":{}}\n* hello\n\n{\nnonsense\n{\"event\":\"later\"}\n{\"event\":\"ping\"}\n",
            r#"{"event":"notice","code":"welcome","message":"hi"}"#,
            "\n",
            r#"{"event":"message","channel":"ops","from":"hub","seq":1,"origin":"odd-1","at":"T","data":1}"#,
            "\n"
        );
        let (addr, heard) = script(&[HELLO, odd]).await;
        let client = options(&addr).connect().await.unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let notice = event(&mut events, |event| match event {
            Event::Notice(notice) => Some(notice.message),
            other => panic!("{other:?}"),
        });
        assert_eq!(notice.await, "hi");
        assert_eq!(told(&mut ops, 1).await, ["ops: 1"]);
        until(|| heard.lock().unwrap().ends_with("\n\n")).await;
    });
}

#[test]
fn whatever_becomes_of_the_connection_every_message_arrives_or_is_told_as_missed() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).connect().await.unwrap();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        hub.publish("ops", "0");
        let cutting = async {
            for _ in 0..20 {
                for _ in 0..100 {
                    hub.publish("ops", "1");
                    async_std::task::yield_now().await;
                }
                hub.drop_connections();
                until(|| !hub.subscriptions("alice").is_empty()).await;
            }
            hub.publish("ops", r#""last""#)
        };
        let reading = async {
            let (mut arrived, mut missed, mut last) = (0, 0, 0);
            loop {
                match ops.next().await.unwrap() {
                    Delivery::Message(message) => {
                        assert!(message.seq > last, "{} after {last}", message.seq);
                        (arrived, last) = (arrived + 1, message.seq);
                        if message.data.get() == r#""last""# {
                            return (arrived, missed);
                        }
                    }
                    Delivery::Gap(gap) => missed += gap.missed,
                    Delivery::Disconnected | Delivery::Reconnected => {}
                }
            }
        };
        let (total, (arrived, missed)) = futures::join!(cutting, reading);
        assert_eq!(arrived + missed, total);
        assert!(arrived > 100, "only {arrived} of {total} arrived");
    });
}
