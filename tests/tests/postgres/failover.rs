//! The primary dies, or its replica does.

use crate::library::member;
use crate::order::compare;
use crate::{cluster, history, insist, keyed, on, promises, subscriber, Load, Running};
use hubbub_tests::brokers::Connect;
use hubbub_tests::postgres::Postgres;
use hubbub_tests::process::Process;
use hubbub_tests::{hub, hubbub, wait, Encoding};
use std::thread;

/// Processes are killed here, not machines, and a busy disk is not to decide a test.
const SETTINGS: &[&str] = &["fsync=off"];
const WAITING: &str = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// A primary, its replica, and the address of both.
fn pair() -> Option<(Postgres, Postgres, String)> {
    let primary = Postgres::start(SETTINGS)?;
    let replica = primary.replica(SETTINGS);
    let url = format!("postgres://hubbub@127.0.0.1:{},127.0.0.1:{}/postgres", primary.port(), replica.port());
    Some((primary, replica, url))
}

/// Suspends the process that sends to the replica.
fn hold_back(primary: &Postgres) {
    Process(primary.sql("postgres", "SELECT pid FROM pg_stat_replication").parse().unwrap()).pause();
}

/// More runs are better, and take longer: `HUBBUB_FAILOVERS=10`.
#[test]
fn no_acknowledged_message_is_lost_with_the_primary() {
    for run in 0..std::env::var("HUBBUB_FAILOVERS").map_or(2, |runs| runs.parse().unwrap()) {
        fail_over(1_000 + run * 377 % 1_000, run % 2 == 1);
    }
}

fn fail_over(after_messages: u64, is_replica_late: bool) {
    let Some((mut primary, replica, url)) = pair() else { return };
    primary.await_replica();
    let (cluster, load) = (cluster(&url), &Load::default());
    assert_eq!(promises(cluster.hub(0), "two-machines")["healthy"], true);
    let readers = [0, 1, 2].map(|n| member(&cluster.addrs(n), &format!("reader{n}")));
    let heard = readers.each_ref().map(|reader| reader.subscribe("logs.shop"));
    let mut eve = subscriber(cluster.hub(1), "chat");
    let acknowledged = thread::scope(|scope| {
        let running = Running(load);
        let publisher = |n| {
            let mut client = cluster.client(n % 3, Encoding::Json);
            scope.spawn(move || load.publish(n, |text| insist(&mut client, text)))
        };
        let publishers: Vec<_> = (0..24).map(publisher).collect();
        running.more(after_messages);
        if is_replica_late {
            hold_back(&primary);
            // A hub that did not wait for the replica would acknowledge much in this time.
            thread::sleep(std::time::Duration::from_millis(500));
        }
        primary.kill();

        assert_eq!(promises(cluster.hub(0), "unavailable")["healthy"], false);
        assert!(hubbub(cluster.hub(0), ["servers"]).ok().contains("kept channels refuse messages for now"));
        let mut bob = cluster.client(0, Encoding::Text);
        assert!(bob.ask("publish logs.shop now?").refusal().1.contains("accepts no writes right now"));
        bob.ask("publish chat still here").ok();
        assert_eq!(eve.message().get("data"), "still here");

        replica.promote();
        cluster.hubs().iter().for_each(|hub| drop(promises(hub, "one-machine")));
        running.more(500);
        drop(running);
        publishers.into_iter().flat_map(|publisher| publisher.join().unwrap()).collect()
    });
    compare(acknowledged, &heard, &replica, "postgres");
    replica.wait_for("postgres", "SELECT 1 FROM hubbub.history WHERE channel = 'chat'");
}

#[test]
fn nothing_is_acknowledged_that_the_replica_does_not_have() {
    let Some((primary, mut replica, url)) = pair() else { return };
    primary.await_replica();
    let hub = on(&url, hub::builder()).start();
    let mut bob = hub.client(Encoding::Json);
    insist(&mut bob, "first");
    let receiver = Process(replica.sql("postgres", "SELECT pid FROM pg_stat_wal_receiver").parse().unwrap());
    receiver.pause();
    // The second time, the primary has the message already.
    for _ in 0..2 {
        let reply = thread::scope(|scope| {
            let asking = scope.spawn(|| bob.ask_object(keyed("second")));
            while !asking.is_finished() {
                primary
                    .sql("postgres", &format!("SELECT pg_cancel_backend(pid) FROM ({WAITING}) AS waiting"));
            }
            asking.join().unwrap()
        });
        assert_eq!(reply.code(), "storage");
    }
    receiver.resume();
    assert_eq!(insist(&mut bob, "second"), 2);

    replica.kill();
    assert_eq!(promises(&hub, "no-replica")["healthy"], false);
    assert!(bob.ask_object(keyed("third")).refusal().1.contains("was not stored"));
    primary.set("synchronous_standby_names = ''");
    promises(&hub, "one-machine");
    insist(&mut bob, "third");
    assert_eq!(history(&hub, "logs.shop"), ["first", "second", "third"]);
}

#[test]
fn subscribers_go_on_after_an_asynchronous_replica_has_lost_messages() {
    let Some((mut primary, replica, url)) = pair() else { return };
    let hub = on(&url, hub::builder()).start();
    promises(&hub, "two-machines-soon");
    let (mut bob, mut eve) = (hub.client(Encoding::Json), subscriber(&hub, "logs.shop"));
    insist(&mut bob, "safe");
    let end = primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
    replica.wait_for("postgres", &format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{end}'"));
    replica.set("primary_conninfo = ''");
    promises(&hub, "one-machine");
    insist(&mut bob, "lost");
    primary.kill();
    replica.promote();
    assert_eq!(insist(&mut bob, "new"), 3, "a number is not used again");
    assert_eq!([0; 3].map(|_| eve.event().get("data").clone()), ["safe", "lost", "new"]);
    assert_eq!(history(&hub, "logs.shop"), ["safe", "new"]);
}

#[test]
fn caches_follow_a_replica_that_has_used_lost_versions_again() {
    let Some((mut primary, replica, url)) = pair() else { return };
    let alpha = on(&url, hub::builder().name("alpha")).start();
    let end = primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
    replica.wait_for("postgres", &format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{end}'"));
    replica.set("primary_conninfo = ''");
    replica.wait_for("postgres", "SELECT 1 WHERE NOT EXISTS (SELECT FROM pg_stat_wal_receiver)");

    // Each database gets one change of the retained messages, the channels, the groups, and the ACLs.
    let change = |hub: &hubbub_tests::Hub, name: &str| {
        assert!(Connect::default().to(hub).publish(&format!("state/{name}"), name, true) < 0x80);
        let mut operator = hub.operator();
        for line in ["create NAME about-NAME", "subscribe jobs group=NAME ack=on", "allow everyone NAME read"]
        {
            operator.ask(&line.replace("NAME", name)).ok();
        }
    };
    change(&alpha, "lost");
    replica.promote();
    change(&on(&replica.url("postgres"), hub::builder().name("beta")).start(), "survivor");
    primary.kill();

    let mut operator = alpha.operator();
    let mut has = |line: &str, text: &str| operator.ask(line).whole().to_string().contains(text);
    wait::until("the topics", || {
        (has("channels", "about-survivor") && !has("channels", "about-lost")).then_some(())
    });
    for list in ["groups", "access"] {
        wait::until(list, || (has(list, "survivor") && !has(list, "lost")).then_some(()));
    }
    wait::until("the retained message", || {
        let mut app = Connect::default().to(&alpha);
        app.subscribe("state/+", 0);
        app.expect(0x31).ends_with(b"survivor").then(|| app.nothing_more())
    });
}
