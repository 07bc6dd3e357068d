//! Tests of the client against a single server.

use crate::{HELLO, connect, next_deliveries, run, wait_until};
use futures::stream::select;
use futures::{Stream, StreamExt};
use hubbub_client::{Backoff, Code, Delivery, Error, Event, Options};
use hubbub_shared::protocol::limits::Limits;
use hubbub_test_server::{Hub, Relay, mock_server};
use serde_json::json;
use std::time::Duration;

/// Returns options with a short reconnect backoff.
fn options(addr: &str) -> Options {
    let backoff = Backoff {
        initial: Duration::from_millis(1),
        max: Duration::from_millis(20),
    };
    Options::new(addr).name("alice").backoff(backoff)
}

/// Skips events until `select_event` returns `Some`.
async fn find_event<T>(
    events: &mut (impl Stream<Item = Event> + Unpin),
    select_event: impl Fn(Event) -> Option<T>,
) -> T {
    loop {
        if let Some(found) = select_event(events.next().await.expect("the event stream ended")) {
            return found;
        }
    }
}

async fn disconnected(events: &mut (impl Stream<Item = Event> + Unpin)) {
    find_event(events, |event| {
        matches!(event, Event::Disconnected { .. }).then_some(())
    })
    .await;
}

async fn reconnected(events: &mut (impl Stream<Item = Event> + Unpin)) -> String {
    find_event(events, |event| match event {
        Event::Reconnected { name, .. } => Some(name),
        _ => None,
    })
    .await
}

#[test]
fn message_is_delivered_with_headers_and_reply_channel() {
    run(async {
        let hub = Hub::start("alpha");
        let alice = connect(&hub, "alice").await;
        let bob = connect(&hub, "bob").await;
        let mut exact = bob.subscribe(["ops"]).await.unwrap();
        let mut wildcard = bob.subscribe([">"]).await.unwrap();
        let message = alice.publish_with("#ops", json!({"build": 512}));
        let published = message
            .header("kind", "ci")
            .reply_to("answers")
            .send()
            .await
            .unwrap();
        assert_eq!((published.seq.get(), published.subscribers), (1, 1));
        for sub in [&mut exact, &mut wildcard] {
            let Some(Delivery::Message(message)) = sub.next().await else {
                panic!("expected a message")
            };
            assert_eq!(
                (
                    message.channel.as_str(),
                    message.from.as_str(),
                    message.seq.get()
                ),
                ("ops", "alice", 1)
            );
            assert_eq!(message.data.get(), r#"{"build":512}"#);
            assert_eq!(message.headers.get("kind").unwrap(), "ci");
            assert_eq!(message.reply.as_deref(), Some("answers"));
        }
    });
}

#[test]
fn unacked_publishes_are_ordered_and_flushed() {
    run(async {
        let hub = Hub::start("alpha");
        let alice = connect(&hub, "alice").await;
        let bob = connect(&hub, "bob").await;
        let mut sub = bob.subscribe(["ops"]).await.unwrap();
        for n in 0..20_000 {
            alice.publish_with("ops", n).send_unacked().await.unwrap();
        }
        alice.flush().await.unwrap();
        assert_eq!(
            alice.publish("ops", "last").await.unwrap().seq.get(),
            20_001
        );
        for n in 0..20_000 {
            let Some(Delivery::Message(message)) = sub.next().await else {
                panic!("expected message {n}")
            };
            assert_eq!(message.data.get(), n.to_string());
        }
    });
}

#[test]
fn group_receives_each_message_once_without_gaps() {
    run(async {
        let hub = Hub::start("alpha");
        let alice = connect(&hub, "alice").await;
        let bob = connect(&hub, "bob").await;
        let a = alice.subscribe_group("g", ["jobs"]);
        let b = bob.subscribe_group("g", ["jobs"]);
        let mut a = a.await.unwrap();
        let mut b = b.await.unwrap();
        assert!(matches!(
            alice.subscribe(["jobs"]).await,
            Err(Error::BadArgument(_))
        ));
        for n in 0..20 {
            assert_eq!(alice.publish("jobs", n).await.unwrap().subscribers, 1);
        }
        let mut both = next_deliveries(&mut select(&mut a, &mut b), 20).await;
        both.sort_by_key(|line| (line.len(), line.clone()));
        assert_eq!(
            both,
            (0..20).map(|n| format!("jobs: {n}")).collect::<Vec<_>>()
        );
        drop(b);
        wait_until(|| hub.subscriptions("bob").is_empty()).await;
        assert_eq!(alice.publish("jobs", 20).await.unwrap().subscribers, 1);
        assert_eq!(next_deliveries(&mut a, 1).await, ["jobs: 20"]);
    });
}

#[test]
fn rejected_unacked_publish_is_reported_once() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let mut events = client.events();
        client
            .publish_with("$sys.forged", 1)
            .send_unacked()
            .await
            .unwrap();
        let flush_error = client.flush().await.unwrap_err();
        assert!(matches!(flush_error, Error::Rejected(error) if error.code == Code::NotAllowed));
        let code = find_event(&mut events, |event| match event {
            Event::Rejected(error) => Some(error.code),
            _ => None,
        });
        assert_eq!(code.await, Code::NotAllowed);
        client
            .flush()
            .await
            .expect("the error is reported only once");
    });
}

#[test]
fn reconnect_restores_name_subscriptions_and_services() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let _: serde_json::Value = client
            .command("name", json!({"name": "carol"}))
            .await
            .unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let _requests = client.serve("add", "adds numbers").await.unwrap();
        let dropped = client.subscribe(["gone"]).await.unwrap();
        dropped.unsubscribe().await.unwrap();
        hub.publish("ops", "1");
        assert_eq!(next_deliveries(&mut ops, 1).await, ["ops: 1"]);
        hub.drop_connections();
        assert_eq!(reconnected(&mut events).await, "carol");
        assert_eq!(hub.subscriptions("carol"), ["ops"]);
        assert!(hub.has_provider("add"));
        hub.publish("ops", "2");
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["disconnected", "reconnected", "ops: 2"]
        );
    });
}

#[test]
fn reconnect_replays_history_and_reports_evicted_messages() {
    run(async {
        let hub = Hub::with_limits(
            "alpha",
            Limits {
                history_messages: 2,
                ..Limits::default()
            },
        );
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        hub.publish("ops", "1");
        assert_eq!(next_deliveries(&mut ops, 1).await, ["ops: 1"]);
        relay.set_target(None);
        hub.drop_connections();
        for missed in ["2", "3", "4"] {
            hub.publish("ops", missed);
        }
        relay.set_target(Some(hub.addr()));
        reconnected(&mut events).await;
        let gap = find_event(&mut events, |event| match event {
            Event::Gap(gap) => Some(gap),
            _ => None,
        });
        assert_eq!(gap.await.missed, 1);
        hub.publish("ops", "5");
        assert_eq!(
            next_deliveries(&mut ops, 6).await,
            [
                "disconnected",
                "gap ops 1",
                "ops: 3",
                "ops: 4",
                "reconnected",
                "ops: 5"
            ]
        );

        let restarted = Hub::start("alpha");
        relay.set_target(Some(restarted.addr()));
        hub.drop_connections();
        reconnected(&mut events).await;
        restarted.publish("ops", "1");
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["disconnected", "reconnected", "ops: 1"]
        );
    });
}

#[test]
fn in_flight_request_survives_reconnect_and_runs_once() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let alice = connect(&hub, "alice").await;
        let bob = options(relay.addr()).name("bob");
        let bob = bob.connect().await.unwrap();
        let mut events = bob.events();
        let mut requests = alice.serve("slow", "").await.unwrap();
        for responds_while_disconnected in [false, true] {
            let interrupt = async {
                let request = requests.next().await.unwrap();
                relay.set_target(None);
                hub.drop_connection("bob");
                disconnected(&mut events).await;
                if responds_while_disconnected {
                    request.respond("done").await.unwrap();
                    relay.set_target(Some(hub.addr()));
                } else {
                    relay.set_target(Some(hub.addr()));
                    reconnected(&mut events).await;
                    request.respond("done").await.unwrap();
                }
            };
            let (response, ()) = futures::join!(bob.request("slow", 1), interrupt);
            assert_eq!(response.unwrap().get(), r#""done""#);
        }
        let (_, _, total_requests) = hub.server.services.counts();
        assert_eq!(total_requests, 2, "each request was executed once");
    });
}

#[test]
fn commands_wait_for_reconnect() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        relay.set_target(None);
        hub.drop_connections();
        disconnected(&mut events).await;
        let restore_route = async { relay.set_target(Some(hub.addr())) };
        let (published, welcome, ()) = futures::join!(
            client.publish("ops", 1),
            client.command::<serde_json::Value>("welcome", json!({"text": "on call"})),
            restore_route
        );
        assert_eq!(published.unwrap().seq.get(), 1);
        assert_eq!(welcome.unwrap()["text"], "on call");
    });
}

#[test]
fn in_flight_publishes_are_resent_in_order() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).connect().await.unwrap();
        let bob = connect(&hub, "bob").await;
        let mut ops = bob.subscribe(["ops"]).await.unwrap();
        let publishing = async {
            for n in 0..3_000 {
                match n % 7 {
                    0 => drop(client.publish("ops", n).await.unwrap()),
                    _ => client.publish_with("ops", n).send_unacked().await.unwrap(),
                }
            }
            client.flush().await.unwrap();
        };
        let disconnecting = async {
            for threshold in (100..3_000).step_by(290) {
                wait_until(|| {
                    hub.server
                        .broker
                        .channels
                        .find("ops")
                        .is_some_and(|ops| ops.message_count() >= threshold)
                })
                .await;
                wait_until(|| !hub.server.broker.clients.find("alice").is_empty()).await;
                hub.drop_connection("alice");
            }
        };
        futures::join!(publishing, disconnecting);
        let expected: Vec<_> = (0..3_000).map(|n| format!("ops: {n}")).collect();
        assert_eq!(next_deliveries(&mut ops, 3_000).await, expected);
    });
}

#[test]
fn direct_message_of_a_generic_command_is_resent() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).connect().await.unwrap();
        let _bob = connect(&hub, "bob").await;
        for _ in 0..10 {
            hub.drop_connection("alice");
            let sent = client.command("msg", json!({"to": "bob", "data": "hi"}));
            let _: serde_json::Value = sent.await.unwrap();
        }
    });
}

#[test]
fn name_conflict_on_reconnect_emits_rename_notice() {
    run(async {
        let hub = Hub::start("alpha");
        let other = connect(&hub, "Alice").await;
        let client = options(hub.addr()).connect().await.unwrap();
        let mut events = client.events();
        // The names differ only in case, so they conflict once `other` has its own account.
        hub.log_in(&other, "another account");
        hub.drop_connection("alice");
        let notice = find_event(&mut events, |event| match event {
            Event::Notice(notice) => Some(notice),
            _ => None,
        });
        assert_eq!(notice.await.code, "rename");
        assert!(reconnected(&mut events).await.starts_with("anon-"));
        assert!(client.name().starts_with("anon-"));
        let conflict = options(hub.addr()).connect().await.unwrap_err();
        assert!(matches!(conflict, Error::Rejected(error) if error.code == Code::NameTaken));
    });
}

#[test]
fn drain_redirects_client_to_advertised_server() {
    run(async {
        let old = Hub::start("alpha");
        let new = Hub::start("beta");
        let client = connect(&old, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let max_clients = 100;
        old.set_peers(&[new.addr()], max_clients);
        old.drain();
        let closing = find_event(&mut events, |event| match event {
            Event::Closing(closing) => Some(closing),
            _ => None,
        });
        assert_eq!(closing.await.error.code, Code::Draining);
        assert_eq!(reconnected(&mut events).await, "alice");
        assert_eq!(new.subscriptions("alice"), ["ops"]);
        new.publish("ops", "1");
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["disconnected", "reconnected", "ops: 1"]
        );
    });
}

#[test]
fn rejected_resubscribe_ends_subscription_and_emits_error() {
    run(async {
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let client = options(relay.addr()).connect().await.unwrap();
        let mut events = client.events();
        let ops = client.subscribe(["ops"]).await.unwrap();
        let strict = Hub::with_limits(
            "beta",
            Limits {
                max_subscriptions: 0,
                ..Limits::default()
            },
        );
        relay.set_target(Some(strict.addr()));
        hub.drop_connections();
        assert!(matches!(
            ops.collect::<Vec<_>>().await[..],
            [Delivery::Disconnected]
        ));
        let code = find_event(&mut events, |event| match event {
            Event::Rejected(error) => Some(error.code),
            _ => None,
        });
        assert_eq!(code.await, Code::TooMany);
        client.flush().await.expect("the client is still usable");
    });
}

#[test]
fn disconnect_closes_client_when_reconnect_is_disabled() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr())
            .reconnect(false)
            .connect()
            .await
            .unwrap();
        let ops = client.subscribe(["ops"]).await.unwrap();
        let events = client.events();
        hub.drop_connections();
        assert!(matches!(
            ops.collect::<Vec<_>>().await[..],
            [Delivery::Disconnected]
        ));
        assert!(matches!(
            events.collect::<Vec<_>>().await[..],
            [Event::Disconnected { .. }]
        ));
        assert!(matches!(
            client.publish("ops", 1).await,
            Err(Error::Disconnected { .. })
        ));
        assert!(client.events().next().await.is_none());
    });
}

#[test]
fn every_request_gets_response_or_error() {
    run(async {
        let hub = Hub::start("alpha");
        let alice = connect(&hub, "alice").await;
        let bob = connect(&hub, "bob").await;
        let mut requests = alice.serve("double", "doubles a number").await.unwrap();
        assert!(matches!(
            alice.serve("double", "").await,
            Err(Error::BadArgument(_))
        ));
        let provider = async {
            let request = requests.next().await.unwrap();
            assert_eq!(
                (request.from.as_str(), request.service.as_str()),
                ("bob", "double")
            );
            let number: i64 = serde_json::from_str(request.data.get()).unwrap();
            request.respond(number * 2).await.unwrap();
            requests
                .next()
                .await
                .unwrap()
                .fail("not a number")
                .await
                .unwrap();
            drop(requests.next().await.unwrap());
        };
        let caller = async {
            assert_eq!(bob.request("double", 21).await.unwrap().get(), "42");
            let error = bob.request("double", "x").await.unwrap_err();
            assert!(error.to_string().contains("not a number"), "{error}");
            let error = bob.request("double", 1).await.unwrap_err();
            assert!(error.to_string().contains("dropped the request"), "{error}");
        };
        futures::join!(provider, caller);
        requests.unserve().await.unwrap();
        let no_provider = bob.request("double", 1).await.unwrap_err();
        assert!(matches!(no_provider, Error::Rejected(error) if error.code == Code::NoResponders));
    });
}

#[test]
fn slow_subscriber_gets_gap_without_blocking_client() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr())
            .queue_capacity(10)
            .connect()
            .await
            .unwrap();
        let mut slow = client.subscribe(["ops"]).await.unwrap();
        for n in 0..100 {
            client.publish_with("ops", n).send_unacked().await.unwrap();
        }
        client.flush().await.unwrap();
        let deliveries = next_deliveries(&mut slow, 11).await;
        assert_eq!(
            (deliveries[9].as_str(), deliveries[10].as_str()),
            ("ops: 9", "gap ops 90")
        );
    });
}

#[test]
fn close_ends_streams_and_dropping_last_handle_disconnects() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let ops = client.subscribe(["ops"]).await.unwrap();
        let events = client.events();
        let other = client.clone();
        client
            .publish_with("ops", "last")
            .send_unacked()
            .await
            .unwrap();
        client.close().await.unwrap();
        assert!(matches!(
            ops.collect::<Vec<_>>().await[..],
            [Delivery::Message(_)]
        ));
        assert!(events.collect::<Vec<_>>().await.is_empty());
        assert!(matches!(
            other.publish("ops", 1).await,
            Err(Error::Disconnected { .. })
        ));

        let client = connect(&hub, "bob").await;
        let mut sub = client.subscribe(["ops"]).await.unwrap();
        drop(client);
        hub.publish("ops", "1");
        assert_eq!(next_deliveries(&mut sub, 1).await, ["ops: 1"]);
        drop(sub);
        wait_until(|| hub.server.broker.clients.count() == 0).await;
    });
}

#[test]
fn invalid_lines_are_skipped_and_heartbeats_acknowledged() {
    run(async {
        let lines = concat!(
            "{\"re\":2,\"ok\":{}}\n* hello\n\n{\nnonsense\n",
            "{\"event\":\"later\"}\n{\"event\":\"ping\"}\n",
            r#"{"event":"notice","code":"welcome","message":"hi"}"#,
            "\n",
            r#"{"event":"message","channel":"ops","from":"hub","#,
            r#""seq":1,"origin":"odd-1","at":"T","data":1}"#,
            "\n"
        );
        let (addr, received) = mock_server(&[HELLO, lines]).await;
        let client = options(&addr).connect().await.unwrap();
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let notice = find_event(&mut events, |event| match event {
            Event::Notice(notice) => Some(notice.message),
            other => panic!("{other:?}"),
        });
        assert_eq!(notice.await, "hi");
        assert_eq!(next_deliveries(&mut ops, 1).await, ["ops: 1"]);
        // The client acknowledges the heartbeat with an empty line.
        wait_until(|| received.lock().unwrap().ends_with("\n\n")).await;
    });
}

#[test]
fn disconnects_never_lose_messages_without_reporting_gap() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).connect().await.unwrap();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        hub.publish("ops", "0");
        let disconnecting = async {
            for _ in 0..20 {
                for _ in 0..100 {
                    hub.publish("ops", "1");
                    async_std::task::yield_now().await;
                }
                hub.drop_connections();
                wait_until(|| !hub.subscriptions("alice").is_empty()).await;
            }
            hub.publish("ops", r#""last""#)
        };
        let reading = async {
            let mut arrived = 0;
            let mut missed = 0;
            let mut last_seq = 0;
            loop {
                match ops.next().await.unwrap() {
                    Delivery::Message(message) => {
                        assert!(
                            message.seq.get() > last_seq,
                            "{} after {last_seq}",
                            message.seq.get()
                        );
                        arrived += 1;
                        last_seq = message.seq.get();
                        if message.data.get() == r#""last""# {
                            return (arrived, missed);
                        }
                    }
                    Delivery::Gap(gap) => missed += gap.missed,
                    Delivery::Disconnected | Delivery::Reconnected => {}
                }
            }
        };
        let (total, (arrived, missed)) = futures::join!(disconnecting, reading);
        assert_eq!(arrived + missed, total);
        assert!(arrived > 100, "only {arrived} of {total} arrived");
    });
}
