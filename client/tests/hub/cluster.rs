//! The library and several hubs: where a client goes when its hub goes, is full or says so.

use crate::support::{script, Hub, Relay};
use crate::{connect, run, told, until};
use futures::{Stream, StreamExt};
use hubbub_client::{Backoff, Code, Error, Event, Options, Refusal};
use std::time::{Duration, Instant};

/// A timeout that fails the test if the client waits for it.
const HOUR: Duration = Duration::from_secs(3600);

/// An address on which nobody listens.
fn nobody() -> String {
    hubbub_testkit::port::reserve().to_string()
}

/// A hub that takes connections and says nothing.
async fn black_hole() -> String {
    script(&[]).await.0
}

/// Where the client is after its connection was lost.
async fn back(events: &mut (impl Stream<Item = Event> + Unpin)) -> (String, String) {
    loop {
        if let Event::Reconnected { server, addr, .. } = events.next().await.expect("the events ended") {
            return (server, addr);
        }
    }
}

#[test]
fn a_client_of_a_killed_server_is_back_on_another_that_it_was_told_of() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.sees(&["0.0.0.0:7411", beta.addr()], 0);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        let _requests = client.serve("add", "adds").await.unwrap();
        alpha.vanish().await;
        assert_eq!(back(&mut events).await, ("beta".to_owned(), beta.addr().to_owned()));
        assert_eq!((client.addr(), client.server().server), (beta.addr().to_owned(), "beta".to_owned()));
        assert_eq!((beta.subscriptions("alice"), beta.offers("add")), (vec!["ops".into()], true));
        beta.publish("ops", "1");
        assert_eq!(told(&mut ops, 3).await, ["off", "on", "ops: 1"]);
    });
}

#[test]
fn a_refused_connection_moves_on_to_the_next_address_at_once() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let mut dead = Vec::new();
        for _ in 0..20 {
            dead.push(nobody());
        }
        let configured = format!("{},{},{}", alpha.addr(), dead.join(","), beta.addr());
        // This delay for each address would exceed the test's deadline.
        let backoff = Backoff { initial: Duration::from_secs(2), max: Duration::from_secs(2) };
        let client = Options::from_servers(&configured).backoff(backoff).connect().await.unwrap();
        let mut events = client.events();
        alpha.vanish().await;
        assert_eq!(back(&mut events).await.0, "beta");
    });
}

#[test]
fn reconnecting_does_not_wait_for_the_connect_timeout_of_black_holes() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let holes = [black_hole().await, black_hole().await, black_hole().await];
        let relay = Relay::to(&alpha).await;
        let configured = format!("{},{},{}", relay.addr(), holes.join(","), beta.addr());
        let client = Options::from_servers(&configured).connect_timeout(HOUR).connect().await.unwrap();
        let mut events = client.events();
        relay.lead_to(Some(&holes[0]));
        alpha.drop_connections();
        assert_eq!(back(&mut events).await.0, "beta");
    });
}

#[test]
fn a_black_hole_does_not_hide_a_server_that_starts_late() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let ((hole, heard), late) = (script(&[]).await, Relay::to(&beta).await);
        let configured = [alpha.addr(), &hole, late.addr()].join(",");
        let client = Options::from_servers(&configured).connect_timeout(HOUR).connect().await.unwrap();
        let mut events = client.events();
        late.lead_to(None);
        alpha.vanish().await;
        until(|| heard.lock().unwrap().contains("gone")).await;
        late.lead_to(Some(beta.addr()));
        assert_eq!(back(&mut events).await.0, "beta", "the first round was not spent on the black hole");
    });
}

#[test]
fn the_first_connection_passes_over_a_black_hole_too() {
    run(async {
        let beta = Hub::start("beta");
        let hole = black_hole().await;
        let both = Options::from_servers(&format!("{},{}", &hole, beta.addr()));
        let client = both.connect_timeout(Duration::from_secs(10)).connect().await.unwrap();
        assert_eq!(client.server().server, "beta");
    });
}

#[test]
fn a_server_with_too_many_clients_sends_a_new_one_on_and_nobody_notices() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.sees(&[beta.addr()], 100);
        let client = connect(&alpha, "alice").await;
        assert_eq!((client.server().server.as_str(), client.name().as_str()), ("beta", "alice"));
        assert_eq!((alpha.visits(), beta.visits()), (1, 1));
        let events = client.events();
        client.close().await.unwrap();
        assert!(events.collect::<Vec<_>>().await.is_empty(), "as if it had been named in the first place");
    });
}

#[test]
fn two_servers_that_send_clients_to_each_other_send_each_only_once() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.sees(&[beta.addr()], 100);
        beta.sees(&[alpha.addr()], 100);
        assert_eq!(connect(&alpha, "alice").await.server().server, "beta");
        assert_eq!((alpha.visits(), beta.visits()), (1, 1));
    });
}

#[test]
fn a_client_that_is_sent_to_nobody_comes_back_and_is_kept() {
    run(async {
        let alpha = Hub::start("alpha");
        alpha.sees(&[&nobody(), &nobody()], 100);
        assert_eq!(connect(&alpha, "alice").await.server().server, "alpha");
        assert_eq!(alpha.visits(), 2);
    });
}

#[test]
fn a_client_that_is_sent_to_several_takes_the_first_that_answers() {
    run(async {
        let [alpha, beta, gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        let hole = black_hole().await;
        alpha.sees(&[&nobody(), &hole, beta.addr(), gamma.addr()], 100);
        let options = Options::new(alpha.addr()).connect_timeout(Duration::from_secs(10));
        assert_eq!(options.connect().await.unwrap().server().server, "beta");
    });
}

#[test]
fn where_the_name_is_taken_on_the_other_server_the_client_stays() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        beta.log_in(&other, "another account");
        alpha.sees(&[beta.addr()], 100);
        let client = connect(&alpha, "alice").await;
        assert_eq!((client.server().server.as_str(), client.name().as_str()), ("alpha", "alice"));
    });
}

#[test]
fn who_does_not_want_to_follow_says_so_and_stays() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        alpha.sees(&[beta.addr()], 100);
        let client = Options::new(alpha.addr()).follow(false).connect().await.unwrap();
        assert_eq!(client.server().server, "alpha");
        assert_eq!(alpha.visits(), 1);
    });
}

#[test]
fn a_reconnecting_client_is_sent_on_just_so_and_follows_again_the_next_time() {
    run(async {
        let [mut alpha, beta, mut gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        // If gamma is slow, the client tries beta again in parallel. The relay rejects that attempt.
        let relay = Relay::to(&beta).await;
        relay.forward_once();
        alpha.sees(&[relay.addr()], 0);
        beta.sees(&[gamma.addr()], 100);
        gamma.sees(&[relay.addr()], 0);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let mut ops = client.subscribe(["ops"]).await.unwrap();
        alpha.vanish().await;
        assert_eq!(back(&mut events).await.0, "gamma");
        assert_eq!((beta.visits(), gamma.visits()), (1, 1));
        gamma.publish("ops", "1");
        assert_eq!(told(&mut ops, 3).await, ["off", "on", "ops: 1"], "one loss, one return");
        relay.lead_to(Some(beta.addr()));
        gamma.vanish().await;
        assert_eq!(back(&mut events).await.0, "beta", "gamma is gone: beta takes whom it would send there");
        assert_eq!(beta.visits(), 3);
    });
}

#[test]
fn a_hub_that_refuses_and_says_no_more_is_not_waited_for_long() {
    run(async {
        let beta = Hub::start("beta");
        let full = "{\"re\":0,\"error\":{\"code\":\"too-many\",\"message\":\"full\"}}\n";
        let (full, _) = script(&[full]).await;
        let refused = Options::new(&full).connect_timeout(HOUR).connect().await.unwrap_err();
        assert!(matches!(refused, Error::Refused(Refusal { code: Code::TooMany, .. })), "{refused}");
        let both = Options::from_servers(&[&full, beta.addr()].join(","));
        assert_eq!(both.connect().await.unwrap().server().server, "beta");
    });
}

#[test]
fn a_draining_server_sends_on_whoever_still_comes() {
    run(async {
        let beta = Hub::start("beta");
        let closing = |to: &str| {
            format!(
                "{{\"event\":\"closing\",\"code\":\"draining\",\"message\":\"bye\",\"retry_ms\":0{to}}}\n"
            )
        };
        let (sends_on, _) = script(&[&closing(&format!(",\"try\":[\"{}\"]", beta.addr()))]).await;
        assert_eq!(Options::new(&sends_on).connect().await.unwrap().server().server, "beta");
        let (only_stops, _) = script(&[&closing("")]).await;
        for options in [Options::new(&only_stops), Options::new(&sends_on).follow(false)] {
            let refused = options.connect().await.unwrap_err();
            assert!(matches!(refused, Error::Refused(Refusal { code: Code::Draining, .. })), "{refused}");
        }
    });
}

#[test]
fn the_clients_of_a_draining_server_move_with_everything_and_are_told_what_they_missed() {
    run(async {
        let [alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let client = connect(&alpha, "alice").await;
        let mut events = client.events();
        let (mut ops, mut all) =
            (client.subscribe(["ops"]).await.unwrap(), client.subscribe([">"]).await.unwrap());
        let _requests = client.serve("add", "adds").await.unwrap();
        alpha.publish("ops", "1");
        alpha.deliver("gamma-1", 7, "ops", "2");
        until(|| alpha.subscriptions("alice").len() == 2).await;
        for sub in [&mut ops, &mut all] {
            assert_eq!(told(sub, 2).await, ["ops: 1", "ops: 2"]);
        }
        // A second live server would win the connection race if beta took more than 250 ms.
        alpha.sees(&[beta.addr(), &nobody()], 100);
        let start = Instant::now();
        alpha.drain();
        let retry_ms = loop {
            if let Event::Closing(closing) = events.next().await.unwrap() {
                break closing.retry_ms;
            }
        };
        assert_eq!(back(&mut events).await.0, "beta");
        assert!(start.elapsed() >= Duration::from_millis(retry_ms), "not before the hub said");
        assert_eq!((client.name().as_str(), beta.offers("add")), ("alice", true));
        beta.deliver("gamma-1", 8, "ops", "3");
        beta.deliver(&alpha.server.hub.origin, 4, "ops", "4");
        for sub in [&mut ops, &mut all] {
            assert_eq!(told(sub, 5).await, ["off", "on", "ops: 3", "gap ops 2", "ops: 4"]);
        }
    });
}

#[test]
fn a_name_that_is_taken_on_one_server_is_kept_on_the_next() {
    run(async {
        let [mut alpha, beta, gamma] = ["alpha", "beta", "gamma"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        beta.log_in(&other, "another account");
        let configured = [alpha.addr(), beta.addr(), gamma.addr()].join(",");
        let client = Options::from_servers(&configured).name("alice").connect().await.unwrap();
        let mut events = client.events();
        alpha.vanish().await;
        assert_eq!(back(&mut events).await.0, "gamma");
        assert_eq!(client.name(), "alice");
    });
}

#[test]
fn a_name_that_is_taken_wherever_the_client_could_go_is_given_up() {
    run(async {
        let [mut alpha, beta] = ["alpha", "beta"].map(Hub::start);
        let other = connect(&beta, "alice").await;
        beta.log_in(&other, "another account");
        let backoff = Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(20) };
        let configured = [alpha.addr(), beta.addr()].join(",");
        let options = Options::from_servers(&configured).name("alice").backoff(backoff);
        let client = options.connect().await.unwrap();
        let mut events = client.events();
        alpha.vanish().await;
        assert_eq!(back(&mut events).await.0, "beta");
        assert!(client.name().starts_with("anon-"));
    });
}
