//! Tests of history replay, both for new subscriptions and after a reconnect.

use crate::{HELLO, connect, next_deliveries, run, wait_until};
use futures::StreamExt;
use hubbub_client::{Backoff, Code, Delivery, Error, Event, Options};
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::Limits;
use hubbub_test_server::{Hub, mock_server};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn options(addr: &str) -> Options {
    let backoff = Backoff {
        initial: Duration::from_millis(1),
        max: Duration::from_millis(20),
    };
    Options::new(addr).name("alice").backoff(backoff)
}

/// Starts a hub with a large history cache.
fn hub_with_large_history() -> Hub {
    Hub::with_limits(
        "alpha",
        Limits {
            history_messages: 100_000,
            history_bytes: 64 << 20,
            ..Limits::default()
        },
    )
}

#[test]
fn replay_precedes_live_messages() {
    run(async {
        let hub = Hub::start("alpha");
        let client = connect(&hub, "alice").await;
        let mut live = client.subscribe(["ops"]).await.unwrap();
        let start = live.start_cursor().unwrap();
        for n in ["1", "2", "3"] {
            hub.publish("ops", n);
        }
        let mut all = client.subscribe_since([">"], HOUR).await.unwrap();
        hub.publish("ops", "4");
        assert_eq!(
            next_deliveries(&mut live, 4).await,
            ["ops: 1", "ops: 2", "ops: 3", "ops: 4"]
        );
        assert_eq!(
            next_deliveries(&mut all, 4).await,
            ["ops: 1", "ops: 2", "ops: 3", "ops: 4"]
        );
        let error = client.subscribe_since(["ops"], HOUR).await.unwrap_err();
        assert!(
            matches!(&error, Error::BadArgument(message) if message.contains("already subscribed")),
            "{error}"
        );

        drop(live);
        let mut ops = client.subscribe_since(["ops"], start).await.unwrap();
        let Some(Delivery::Message(first)) = ops.next().await else {
            panic!("expected a message")
        };
        assert_eq!(first.data.get(), "1");
        drop(ops);
        let mut ops = client
            .subscribe_since(["ops"], first.id.unwrap())
            .await
            .unwrap();
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["ops: 2", "ops: 3", "ops: 4"]
        );
    });
}

#[test]
fn replay_longer_than_queue_applies_backpressure() {
    run(async {
        let hub = hub_with_large_history();
        let expected: Vec<_> = (0..20_000).map(|n| format!("ops: {n}")).collect();
        for n in 0..20_000 {
            hub.publish("ops", &n.to_string());
        }
        let client = options(hub.addr())
            .queue_capacity(10)
            .connect()
            .await
            .unwrap();
        let mut ops = client.subscribe_since(["ops"], HOUR).await.unwrap();
        // Drop the connection halfway through the replay.
        assert_eq!(next_deliveries(&mut ops, 10_000).await, expected[..10_000]);
        hub.drop_connections();
        let mut messages = Vec::new();
        let mut markers = Vec::new();
        while messages.len() < 10_000 {
            let delivery = next_deliveries(&mut ops, 1).await.remove(0);
            if delivery.starts_with("ops") {
                messages.push(delivery)
            } else {
                markers.push(delivery)
            }
        }
        assert_eq!(messages, expected[10_000..]);
        assert!(
            markers
                .iter()
                .all(|marker| marker == "disconnected" || marker == "reconnected"),
            "{markers:?}"
        );
        assert_eq!(
            client.publish("ops", "last").await.unwrap().seq.get(),
            20_001
        );
    });
}

#[test]
fn idle_subscription_resumes_without_loss() {
    run(async {
        let mut hub = Hub::start("alpha");
        let beta = Hub::start("beta");
        // Advertise beta for failover, but with no capacity, so that the client is not redirected.
        hub.set_peers(&[beta.addr()], 0);
        let client = options(hub.addr()).connect().await.unwrap();
        let mut quiet = client.subscribe(["quiet"]).await.unwrap();
        let mut busy = client.subscribe(["busy.*"]).await.unwrap();
        // Message IDs from different servers are ordered only to the millisecond, so wait until the
        // clock has advanced.
        let start = busy.start_cursor().unwrap().id.timestamp();
        wait_until(|| clock::timestamp() > start).await;
        hub.publish("busy.a", "1");
        assert_eq!(next_deliveries(&mut busy, 1).await, ["busy.a: 1"]);
        let mut events = client.events();
        hub.kill().await;
        // These must be delivered whether or not the client has reconnected yet.
        beta.publish("quiet", "2");
        beta.publish("busy.a", "3");
        while !matches!(events.next().await, Some(Event::Reconnected { .. }) | None) {}
        beta.publish("quiet", "4");
        let messages_only = |deliveries: Vec<String>| {
            deliveries
                .into_iter()
                .filter(|delivery| delivery.contains(':'))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            messages_only(next_deliveries(&mut quiet, 4).await),
            ["quiet: 2", "quiet: 4"]
        );
        assert_eq!(
            messages_only(next_deliveries(&mut busy, 3).await),
            ["busy.a: 3"]
        );
    });
}

#[test]
fn replay_omits_own_messages_when_echo_is_disabled() {
    run(async {
        let hub = Hub::start("alpha");
        let client = options(hub.addr()).echo(false).connect().await.unwrap();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        client.publish("ops", "own").await.unwrap();
        hub.drop_connections();
        hub.publish("ops", "1");
        wait_until(|| !hub.subscriptions("alice").is_empty()).await;
        hub.publish("ops", "2");
        let mut deliveries = next_deliveries(&mut ops, 4).await;
        deliveries.retain(|delivery| delivery.contains(':'));
        assert_eq!(deliveries, ["ops: 1", "ops: 2"]);
    });
}

#[test]
fn replay_is_not_requested_if_messages_lack_ids() {
    run(async {
        let message = concat!(
            r#"{"event":"message","channel":"ops","from":"hub","#,
            r#""seq":1,"origin":"odd-1","at":"T","data":1}"#
        );
        let closing = r#"{"event":"closing","code":"timeout","message":"bye"}"#;
        let response = format!("{{\"re\":2,\"ok\":{{}}}}\n{message}\n{closing}\n");
        let (addr, received) = mock_server(&[HELLO, &response]).await;
        let client = options(&addr).connect().await.unwrap();
        let ops = client.subscribe(["ops"]).await.unwrap();
        assert_eq!(ops.start_cursor(), None);
        wait_until(|| received.lock().unwrap().matches("subscribe").count() >= 2).await;
        assert!(!received.lock().unwrap().contains("since"));
    });
}

#[test]
fn rejected_subscribe_since_returns_error() {
    run(async {
        let hub = Hub::with_limits(
            "alpha",
            Limits {
                max_subscriptions: 0,
                ..Limits::default()
            },
        );
        let client = connect(&hub, "alice").await;
        let error = client.subscribe_since(["ops"], HOUR).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(rejection) if rejection.code == Code::TooMany));
    });
}
