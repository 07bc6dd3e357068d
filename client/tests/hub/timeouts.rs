//! Tests of timeouts against unreachable and unresponsive servers.

use crate::run;
use futures::StreamExt;
use hubbub_client::{Error, Event, Options};
use hubbub_test_server::{Hub, Relay};
use std::time::Duration;

#[test]
fn operations_on_unresponsive_hub_time_out() {
    run(async {
        let listener = async_std::net::TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let short = Duration::from_millis(50);
        let connecting = Options::new(&addr).connect_timeout(short).connect().await;
        assert!(matches!(connecting, Err(Error::Timeout { .. })));

        let addr = hubbub_testkit::port::reserve().to_string();
        for invalid in ["", "localhost", "127.0.0.1:99999"] {
            let result = Options::new(invalid).connect().await;
            assert!(
                matches!(result, Err(Error::BadArgument(message)) if message.contains("HOST:PORT"))
            );
        }
        let refused = Options::new(&addr).connect().await;
        assert!(matches!(refused, Err(Error::Connect { addr: reported, .. }) if reported == addr));

        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let both = Options::from_servers(&format!("{addr}, {}", relay.addr()));
        let client = both.command_timeout(short).connect().await.unwrap();
        let provider = crate::connect(&hub, "provider").await;
        let _requests = provider.serve("slow", "").await.unwrap();
        assert!(matches!(
            client.request("slow", 1).await,
            Err(Error::Timeout { .. })
        ));

        let mut events = client.events();
        relay.set_target(None);
        hub.drop_connections();
        while !matches!(events.next().await.unwrap(), Event::Disconnected { .. }) {}
        assert!(matches!(
            client.publish("ops", 1).await,
            Err(Error::Timeout { .. })
        ));
    });
}

#[test]
fn idle_timeout_detects_hung_server() {
    run(async {
        let relay = Relay::to(&Hub::start("alpha")).await;
        let client = Options::new(relay.addr())
            .heartbeat(Some(1))
            .reconnect(false)
            .connect()
            .await
            .unwrap();
        relay.freeze();
        let events: Vec<_> = client.events().collect().await;
        assert!(matches!(
            &events[..],
            [Event::Disconnected { reason }] if reason.contains("no data from the hub")
        ));
    });
}

#[test]
fn client_fails_over_from_hung_server() {
    run(async {
        let hung = Relay::to(&Hub::start("alpha")).await;
        let healthy = Hub::start("beta");
        let both = Options::from_servers(&format!("{},{}", hung.addr(), healthy.addr()));
        let client = both
            .idle_timeout(Duration::from_secs(2))
            .connect()
            .await
            .unwrap();
        let mut events = client.events();
        hung.freeze();
        let disconnected = events.next().await.unwrap();
        assert!(matches!(
            &disconnected,
            Event::Disconnected { reason } if reason.contains("no data from the hub")
        ));
        let reconnected = events.next().await.unwrap();
        assert!(
            matches!(&reconnected, Event::Reconnected { addr, .. } if *addr == healthy.addr()),
            "{reconnected:?}"
        );
    });
}
