//! Hubs that refuse, do not answer, or fall silent: nothing waits for them beyond the time limits.

use crate::run;
use crate::support::{Hub, Relay};
use futures::StreamExt;
use hubbub_client::{Error, Event, Options};
use std::time::Duration;

#[test]
fn a_hub_that_does_not_answer_costs_no_more_than_the_time_limits() {
    run(async {
        let silent = async_std::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = silent.local_addr().unwrap().to_string();
        let short = Duration::from_millis(50);
        let connecting = Options::new(&addr).connect_timeout(short).connect().await;
        assert!(matches!(connecting, Err(Error::Timeout { .. })));
        let addr = hubbub_testkit::port::reserve().to_string();
        for no_address in ["", "localhost", "127.0.0.1:99999"] {
            let bad = Options::new(no_address).connect().await;
            assert!(matches!(bad, Err(Error::BadArgument(message)) if message.contains("HOST:PORT")));
        }
        let refused = Options::new(&addr).connect().await;
        assert!(matches!(refused, Err(Error::Connect { addr: named, .. }) if named == addr));
        let hub = Hub::start("alpha");
        let relay = Relay::to(&hub).await;
        let both = Options::from_servers(&format!("{addr}, {}", relay.addr()));
        let client = both.command_timeout(short).connect().await.unwrap();
        let provider = crate::connect(&hub, "provider").await;
        let _requests = provider.serve("slow", "").await.unwrap();
        assert!(matches!(client.request("slow", 1).await, Err(Error::Timeout { .. })));
        let mut events = client.events();
        relay.lead_to(None);
        hub.drop_connections();
        while !matches!(events.next().await.unwrap(), Event::Disconnected { .. }) {}
        assert!(matches!(client.publish("ops", 1).await, Err(Error::Timeout { .. })));
    });
}

#[test]
fn a_hub_that_hangs_is_noticed_by_its_silence() {
    run(async {
        let relay = Relay::to(&Hub::start("alpha")).await;
        let client = Options::new(relay.addr()).heartbeat(Some(1)).reconnect(false).connect().await.unwrap();
        relay.fall_silent();
        let ended: Vec<_> = client.events().collect().await;
        assert!(matches!(&ended[..], [Event::Disconnected { why }] if why.contains("no sign of life")));
    });
}

#[test]
fn a_client_leaves_a_hub_that_hangs_for_another() {
    run(async {
        let (hangs, lives) = (Relay::to(&Hub::start("alpha")).await, Hub::start("beta"));
        let both = Options::from_servers(&format!("{},{}", hangs.addr(), lives.addr()));
        let client = both.dead_after(Duration::from_secs(2)).connect().await.unwrap();
        let mut events = client.events();
        hangs.fall_silent();
        let disconnected = events.next().await.unwrap();
        assert!(matches!(&disconnected, Event::Disconnected { why } if why.contains("no sign of life")));
        let reconnected = events.next().await.unwrap();
        assert!(
            matches!(&reconnected, Event::Reconnected { addr, .. } if *addr == lives.addr()),
            "{reconnected:?}"
        );
    });
}
