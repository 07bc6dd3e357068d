//! Tests of failover and redirects between several servers.

use crate::{connect, next_deliveries, run, wait_until};
use futures::{Stream, StreamExt};
use hubbub_client::{Backoff, Code, Error, Event, Options, ProtocolError};
use hubbub_shared::clock;
use hubbub_test_server::{Hub, Relay, mock_server};
use std::time::Duration;

/// A timeout so long that the test fails if the client waits for it to expire.
const HOUR: Duration = Duration::from_secs(3600);

/// A peer with this client limit is advertised for failover, but is never a redirect target.
const NO_CAPACITY: u32 = 0;
/// A peer with this client limit has spare capacity, so new clients are redirected to it.
const SPARE_CAPACITY: u32 = 100;

/// Returns an address that refuses connections.
fn closed_port() -> String {
    hubbub_testkit::port::reserve().to_string()
}

/// Returns the address of a server that accepts connections but never responds.
async fn black_hole() -> String {
    mock_server(&[]).await.0
}

/// Waits for the next reconnect, and returns the new server's name and address.
async fn reconnected(events: &mut (impl Stream<Item = Event> + Unpin)) -> (String, String) {
    loop {
        if let Event::Reconnected { server, addr, .. } =
            events.next().await.expect("the event stream ended")
        {
            return (server, addr);
        }
    }
}

#[test]
fn client_fails_over_to_advertised_server() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.set_peers(&["0.0.0.0:7411", beta.addr()], NO_CAPACITY);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let _requests = client.serve("add", "adds").await.unwrap();
        alpha.kill().await;
        assert_eq!(
            reconnected(&mut events).await,
            ("beta".to_owned(), beta.addr().to_owned())
        );
        assert_eq!(
            (client.addr(), client.server_info().server),
            (beta.addr().to_owned(), "beta".to_owned())
        );
        assert_eq!(
            (beta.subscriptions("alice"), beta.has_provider("add")),
            (vec!["ops".into()], true)
        );
        beta.publish("ops", "1");
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["disconnected", "reconnected", "ops: 1"]
        );
    });
}

#[test]
fn next_address_is_tried_immediately_after_refused_connection() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let mut dead = Vec::new();
        for _ in 0..20 {
            dead.push(closed_port());
        }
        let configured = format!("{},{},{}", alpha.addr(), dead.join(","), beta.addr());
        // If this backoff applied per address, the test would time out.
        let backoff = Backoff {
            initial: Duration::from_secs(2),
            max: Duration::from_secs(2),
        };
        let client = Options::from_servers(&configured)
            .backoff(backoff)
            .connect()
            .await
            .unwrap();
        let mut events = client.events();
        alpha.kill().await;
        assert_eq!(reconnected(&mut events).await.0, "beta");
    });
}

#[test]
fn reconnect_skips_unresponsive_addresses() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let black_holes = [black_hole().await, black_hole().await, black_hole().await];
        let relay = Relay::to(&alpha).await;
        let configured = format!("{},{},{}", relay.addr(), black_holes.join(","), beta.addr());
        let client = Options::from_servers(&configured)
            .connect_timeout(HOUR)
            .connect()
            .await
            .unwrap();
        let mut events = client.events();
        relay.set_target(Some(&black_holes[0]));
        alpha.drop_connections();
        assert_eq!(reconnected(&mut events).await.0, "beta");
    });
}

#[test]
fn unresponsive_address_does_not_prevent_retrying_other_addresses() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let (unresponsive, received) = mock_server(&[]).await;
        let late = Relay::to(&beta).await;
        let configured = [alpha.addr(), &unresponsive, late.addr()].join(",");
        let client = Options::from_servers(&configured)
            .connect_timeout(HOUR)
            .connect()
            .await
            .unwrap();
        let mut events = client.events();
        late.set_target(None);
        alpha.kill().await;
        // The mock server logs "gone" when the client abandons the connection.
        wait_until(|| received.lock().unwrap().contains("gone")).await;
        late.set_target(Some(beta.addr()));
        assert_eq!(
            reconnected(&mut events).await.0,
            "beta",
            "the client must retry beta despite the unresponsive address"
        );
    });
}

#[test]
fn initial_connect_skips_unresponsive_address() {
    run(async {
        let beta = Hub::start("beta");
        let unresponsive = black_hole().await;
        let both = Options::from_servers(&format!("{unresponsive},{}", beta.addr()));
        let client = both
            .connect_timeout(Duration::from_secs(10))
            .connect()
            .await
            .unwrap();
        assert_eq!(client.server_info().server, "beta");
    });
}

#[test]
fn overloaded_server_redirects_transparently() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.set_peers(&[beta.addr()], SPARE_CAPACITY);
        let client = connect(&alpha, "alice").await;
        assert_eq!(
            (client.server_info().server.as_str(), client.name().as_str()),
            ("beta", "alice")
        );
        assert_eq!(
            (alpha.total_connections(), beta.total_connections()),
            (1, 1)
        );
        let events = client.events();
        client.close().await.unwrap();
        assert!(
            events.collect::<Vec<_>>().await.is_empty(),
            "a redirect emits no events"
        );
    });
}

#[test]
fn redirect_loop_stops_after_one_hop() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.set_peers(&[beta.addr()], SPARE_CAPACITY);
        beta.set_peers(&[alpha.addr()], SPARE_CAPACITY);
        assert_eq!(connect(&alpha, "alice").await.server_info().server, "beta");
        assert_eq!(
            (alpha.total_connections(), beta.total_connections()),
            (1, 1)
        );
    });
}

#[test]
fn unreachable_redirect_falls_back_to_original_server() {
    run(async {
        let alpha = Hub::start("alpha");
        alpha.set_peers(&[&closed_port(), &closed_port()], SPARE_CAPACITY);
        assert_eq!(connect(&alpha, "alice").await.server_info().server, "alpha");
        assert_eq!(alpha.total_connections(), 2);
    });
}

#[test]
fn redirect_uses_first_reachable_target() {
    run(async {
        let [alpha, beta, gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        let unresponsive = black_hole().await;
        alpha.set_peers(
            &[&closed_port(), &unresponsive, beta.addr(), gamma.addr()],
            SPARE_CAPACITY,
        );
        let options = Options::new(alpha.addr()).connect_timeout(Duration::from_secs(10));
        assert_eq!(
            options.connect().await.unwrap().server_info().server,
            "beta"
        );
    });
}

#[test]
fn redirect_is_abandoned_if_name_is_taken_at_target() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        // The name conflicts only if the other client belongs to a different account.
        beta.log_in(&other, "another account");
        alpha.set_peers(&[beta.addr()], SPARE_CAPACITY);
        let client = connect(&alpha, "alice").await;
        assert_eq!(
            (client.server_info().server.as_str(), client.name().as_str()),
            ("alpha", "alice")
        );
    });
}

#[test]
fn redirects_can_be_disabled() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.set_peers(&[beta.addr()], SPARE_CAPACITY);
        let client = Options::new(alpha.addr())
            .follow_redirects(false)
            .connect()
            .await
            .unwrap();
        assert_eq!(client.server_info().server, "alpha");
        assert_eq!(alpha.total_connections(), 1);
    });
}

#[test]
fn redirects_are_followed_on_every_reconnect() {
    run(async {
        let [mut alpha, beta, mut gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        // If gamma is slow, the client tries beta again in parallel. The relay rejects that
        // attempt.
        let relay = Relay::to(&beta).await;
        relay.forward_once();
        alpha.set_peers(&[relay.addr()], NO_CAPACITY);
        beta.set_peers(&[gamma.addr()], SPARE_CAPACITY);
        gamma.set_peers(&[relay.addr()], NO_CAPACITY);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        alpha.kill().await;
        assert_eq!(reconnected(&mut events).await.0, "gamma");
        assert_eq!(
            (beta.total_connections(), gamma.total_connections()),
            (1, 1)
        );
        gamma.publish("ops", "1");
        assert_eq!(
            next_deliveries(&mut ops, 3).await,
            ["disconnected", "reconnected", "ops: 1"],
            "one disconnect and one reconnect"
        );
        relay.set_target(Some(beta.addr()));
        gamma.kill().await;
        assert_eq!(
            reconnected(&mut events).await.0,
            "beta",
            "gamma is dead, so the redirect fails and the client returns to beta"
        );
        assert_eq!(beta.total_connections(), 3);
    });
}

#[test]
fn connect_fails_promptly_if_hello_is_rejected() {
    run(async {
        let beta = Hub::start("beta");
        let rejection = "{\"re\":0,\"error\":{\"code\":\"too-many\",\"message\":\"full\"}}\n";
        let (full, _) = mock_server(&[rejection]).await;
        let error = Options::new(&full)
            .connect_timeout(HOUR)
            .connect()
            .await
            .unwrap_err();
        assert!(
            matches!(
                error,
                Error::Rejected(ProtocolError {
                    code: Code::TooMany,
                    ..
                })
            ),
            "{error}"
        );
        let both = Options::from_servers(&[&full, beta.addr()].join(","));
        assert_eq!(both.connect().await.unwrap().server_info().server, "beta");
    });
}

#[test]
fn draining_server_redirects_new_clients() {
    run(async {
        let beta = Hub::start("beta");
        let closing = |extra: &str| {
            format!(
                "{{\"event\":\"closing\",\"code\":\"draining\",\"message\":\"bye\",\
                 \"retry_ms\":0{extra}}}\n"
            )
        };
        let (redirecting, _) = mock_server(&[&closing(&format!(
            ",\"alternate_servers\":[\"{}\"]",
            beta.addr()
        ))])
        .await;
        assert_eq!(
            Options::new(&redirecting)
                .connect()
                .await
                .unwrap()
                .server_info()
                .server,
            "beta"
        );
        let (not_redirecting, _) = mock_server(&[&closing("")]).await;
        for options in [
            Options::new(&not_redirecting),
            Options::new(&redirecting).follow_redirects(false),
        ] {
            let error = options.connect().await.unwrap_err();
            assert!(
                matches!(
                    error,
                    Error::Rejected(ProtocolError {
                        code: Code::Draining,
                        ..
                    })
                ),
                "{error}"
            );
        }
    });
}

#[test]
fn drain_migrates_session_and_reports_gaps() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let mut all = client.subscribe([">"]).await.unwrap();
        let _requests = client.serve("add", "adds").await.unwrap();
        alpha.publish("ops", "1");
        alpha.inject_from_peer("gamma-1", 7, "ops", "2");
        wait_until(|| alpha.subscriptions("alice").len() == 2).await;
        for sub in [&mut ops, &mut all] {
            assert_eq!(next_deliveries(sub, 2).await, ["ops: 1", "ops: 2"]);
        }
        // Offer no other live server, because it would win the connection race if beta took more
        // than 250 ms.
        alpha.set_peers(&[beta.addr(), &closed_port()], SPARE_CAPACITY);
        let start = clock::now();
        alpha.drain();
        let retry_ms = loop {
            if let Event::Closing(closing) = events.next().await.unwrap() {
                break closing.retry_ms;
            }
        };
        assert_eq!(reconnected(&mut events).await.0, "beta");
        assert!(
            clock::since(start) >= Duration::from_millis(retry_ms),
            "the client honors the requested delay"
        );
        assert_eq!(
            (client.name().as_str(), beta.has_provider("add")),
            ("alice", true)
        );
        beta.inject_from_peer("gamma-1", 8, "ops", "3");
        beta.inject_from_peer(&alpha.server.broker.origin, 4, "ops", "4");
        for sub in [&mut ops, &mut all] {
            assert_eq!(
                next_deliveries(sub, 5).await,
                [
                    "disconnected",
                    "reconnected",
                    "ops: 3",
                    "gap ops 2",
                    "ops: 4"
                ]
            );
        }
    });
}

#[test]
fn failover_skips_server_where_name_is_taken() {
    run(async {
        let [mut alpha, beta, gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        beta.log_in(&other, "another account");
        let configured = [alpha.addr(), beta.addr(), gamma.addr()].join(",");
        let client = Options::from_servers(&configured)
            .name("alice")
            .connect()
            .await
            .unwrap();
        let mut events = client.events();
        alpha.kill().await;
        assert_eq!(reconnected(&mut events).await.0, "gamma");
        assert_eq!(client.name(), "alice");
    });
}

#[test]
fn client_gets_generated_name_if_its_name_is_taken() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        beta.log_in(&other, "another account");
        let backoff = Backoff {
            initial: Duration::from_millis(1),
            max: Duration::from_millis(20),
        };
        let configured = [alpha.addr(), beta.addr()].join(",");
        let options = Options::from_servers(&configured)
            .name("alice")
            .backoff(backoff);
        let client = options.connect().await.unwrap();
        let mut events = client.events();
        alpha.kill().await;
        assert_eq!(reconnected(&mut events).await.0, "beta");
        assert!(client.name().starts_with("anon-"));
    });
}
