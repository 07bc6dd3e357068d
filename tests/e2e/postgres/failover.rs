//! Failure of the PostgreSQL primary or its replica.

use crate::cluster::library::library_client;
use crate::postgres::ordering::assert_same_history;
use crate::postgres::{
    Load, LoadGuard, history, keyed_publish, publish_with_retry, start_cluster, subscriber,
    wait_for_durability, with_postgres,
};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::environment::relay::{Cut, Relay};
use hubbub_tests::process::Process;
use hubbub_tests::{Cluster, Encoding, hub, hubbub, wait};
use std::thread;

/// The tests kill processes, not machines, so `fsync` is unnecessary. Disabling it keeps their
/// timing independent of disk load.
const SETTINGS: &[&str] = &["fsync=off"];
/// Finds the sessions that are waiting for the synchronous replica.
const SYNC_REP_WAITERS: &str = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Starts a primary and its replica, and returns them with a URL that lists both.
fn start_replicated() -> (Postgres, Postgres, String) {
    let primary = Postgres::start(SETTINGS);
    let replica = primary.replica(SETTINGS);
    let url = format!(
        "postgres://hubbub@127.0.0.1:{},127.0.0.1:{}/postgres",
        primary.port(),
        replica.port()
    );
    (primary, replica, url)
}

/// Suspends the primary's WAL sender.
fn pause_replication(primary: &Postgres) {
    Process(
        primary
            .sql("postgres", "SELECT pid FROM pg_stat_replication")
            .parse()
            .unwrap(),
    )
    .pause();
}

/// Set `HUBBUB_FAILOVERS` to run more than the default two failovers.
#[test]
#[ignore = "system test"]
fn failover_loses_no_acknowledged_message() {
    for round in 0..std::env::var("HUBBUB_FAILOVERS").map_or(2, |count| count.parse().unwrap()) {
        fail_over(1_000 + round * 377 % 1_000, round % 2 == 1);
    }
}

/// Kills the primary after `messages_before_kill` messages, promotes the replica, and checks that
/// no acknowledged message is lost. If `replica_lags` is set, replication is paused before the
/// kill.
fn fail_over(messages_before_kill: u64, replica_lags: bool) {
    let (mut primary, replica, url) = start_replicated();
    primary.enable_synchronous_replication();
    let cluster = start_cluster(&url);
    let load = &Load::default();
    // The level `two-machines` means that replication is synchronous.
    assert_eq!(
        wait_for_durability(cluster.hub(0), "two-machines")["healthy"],
        true
    );
    let readers = [0, 1, 2].map(|n| library_client(&cluster.addrs(n), &format!("reader{n}")));
    let subscriptions = readers
        .each_ref()
        .map(|reader| reader.subscribe("logs.shop"));
    let mut eve = subscriber(cluster.hub(1), "chat");

    let acknowledged = thread::scope(|scope| {
        let guard = LoadGuard(load);
        let publisher = |n| {
            let mut client = cluster.client(n % 3, Encoding::Json);
            scope.spawn(move || load.publish(n, |text| publish_with_retry(&mut client, text)))
        };
        let publishers: Vec<_> = (0..24).map(publisher).collect();
        guard.wait_for_messages(messages_before_kill);
        if replica_lags {
            pause_replication(&primary);
            // If the hub did not wait for the replica, it would acknowledge many messages during
            // this pause.
            thread::sleep(std::time::Duration::from_millis(500));
        }
        primary.kill();

        assert_eq!(
            wait_for_durability(cluster.hub(0), "unavailable")["healthy"],
            false
        );
        assert!(
            hubbub(cluster.hub(0), ["servers"])
                .ok()
                .contains("publishers get an error")
        );
        let mut bob = cluster.client(0, Encoding::Text);
        assert!(
            bob.call("publish logs.shop now?")
                .error()
                .1
                .contains("is not accepting writes")
        );
        assert_eq!(bob.call("publish chat still here").code(), "storage");
        assert_eq!(eve.message().get("data"), "still here");

        replica.promote();
        for hub in cluster.hubs() {
            wait_for_durability(hub, "one-machine");
        }
        guard.wait_for_messages(500);
        drop(guard);
        publishers
            .into_iter()
            .flat_map(|publisher| publisher.join().unwrap())
            .collect()
    });
    assert_same_history(acknowledged, &subscriptions, &replica, "postgres");
    replica.wait_for(
        "postgres",
        "SELECT 1 FROM hubbub.history WHERE channel = 'chat'",
    );
}

#[test]
#[ignore = "system test"]
fn no_server_returns_to_the_old_primary() {
    const REFUSAL: &str = "an old primary, on timeline 1 although the hub has used timeline 2";
    let (mut old, mut new, url) = start_replicated();
    let using = |pg: &Postgres| format!("using PostgreSQL at 127.0.0.1:{}", pg.port());
    let dir = tempfile::tempdir().unwrap();
    let server = |name: &str, url: &str| {
        let builder = hub::builder().name(name).data_dir(&dir.path().join(name));
        with_postgres(url, builder)
    };
    // A server that is refused retries for half a minute. Its log has the reason at once.
    let assert_refused = |name: &str, url: &str| {
        let builder = hub::builder();
        let mut command = builder.command();
        command.args([
            "--name",
            name,
            "--store",
            url,
            "--run-dir",
            "run",
            "--data-dir",
        ]);
        command.arg(dir.path().join(name));
        let mut refused = hubbub_tests::Program::start(command);
        while !refused.expect_line().contains(REFUSAL) {}
    };

    let alpha = server("alpha", &url).start();
    alpha.wait_for_log(&using(&old));
    new.wait_for("postgres", "SELECT 1 FROM hubbub.peer");
    old.kill();
    new.promote();
    alpha.wait_for_log(&using(&new));
    publish_with_retry(&mut alpha.client(Encoding::Json), "after the failover");
    old.restart();

    // A new server compares the hosts. One that knows only the old primary asks its peers.
    let beta = server("beta", &url).start();
    assert_eq!(history(&beta, "logs.shop"), ["after the failover"]);
    assert_refused("gamma", &old.url("postgres"));

    // Each server remembers.
    alpha.kill();
    beta.kill();
    new.stop();
    assert_refused("alpha", &url);

    std::fs::remove_file(dir.path().join("alpha/timeline")).unwrap();
    let restored = server("alpha", &url).start();
    restored.wait_for_log(&using(&old));
    restored.kill();

    // Another PostgreSQL cluster, as after `pg_upgrade`, begins at timeline 1 again.
    let upgraded = Postgres::start(SETTINGS);
    server("delta", &upgraded.url("postgres")).start();
    server("beta", &upgraded.url("postgres")).start();
}

#[test]
#[ignore = "system test"]
fn server_leaves_a_running_old_primary_when_a_peer_has_failed_over() {
    let (old, new, url) = start_replicated();
    let relay = Relay::start(old.port());
    let relayed = relay.replace_port(&url);
    let cluster = Cluster::with(2, move |n, hub| {
        with_postgres(if n == 0 { &relayed } else { &url }, hub)
    });
    cluster.wait_joined();
    new.wait_for("postgres", "SELECT 1 FROM hubbub.peer WHERE name = 'beta'");

    new.promote();
    relay.set(Some(Cut::Reset));
    let moved = format!("using PostgreSQL at 127.0.0.1:{}", new.port());
    cluster.hub(1).wait_for_log(&moved);
    publish_with_retry(&mut cluster.client(1, Encoding::Json), "moved");
    let count = "SELECT count(*) FROM hubbub.history WHERE channel = 'logs.shop'";
    assert_eq!(
        [old.sql("postgres", count), new.sql("postgres", count)],
        ["0", "1"]
    );
}

#[test]
#[ignore = "system test"]
fn admins_and_metrics_learn_of_a_lost_replica() {
    wait::allow_long_operations();
    let (primary, mut replica, url) = start_replicated();
    let hub = with_postgres(&url, hub::builder()).start();
    let receiver = Receiver::start();
    let route = format!("route add $sys.alerts {}", receiver.url("admins"));
    hub.operator().call(&route).ok();
    wait_for_durability(&hub, "two-machines-soon");

    replica.stop();
    let report = receiver.next("admins").json();
    assert!(
        report["data"]
            .to_string()
            .contains("the database's replica"),
        "{report}"
    );
    let metrics = hub.http("GET /metrics", &[], "").body;
    assert!(
        metrics.contains("hubbub_redundancy_lost{kind=\"replica\"} 1"),
        "{metrics}"
    );
    replica.restart();
    assert_eq!(receiver.next("admins").json()["type"], "alert.resolved");

    primary.enable_synchronous_replication();
    wait_for_durability(&hub, "two-machines");
    replica.stop();
    let notice = wait::until("the notice", || {
        let notice = receiver.next("admins").json();
        (notice["headers"]["title"] == "The hub cannot page").then_some(notice)
    });
    assert!(
        notice["data"].to_string().contains("synchronous replica"),
        "{notice}"
    );
    let metrics = hub.http("GET /metrics", &[], "").body;
    assert!(
        metrics.contains("hubbub_redundancy_lost{kind=\"replica\"} 1"),
        "{metrics}"
    );
}

#[test]
#[ignore = "system test"]
fn publish_is_not_acknowledged_until_replicated() {
    let (primary, mut replica, url) = start_replicated();
    primary.enable_synchronous_replication();
    let hub = with_postgres(&url, hub::builder()).start();
    let mut bob = hub.client(Encoding::Json);
    publish_with_retry(&mut bob, "first");

    let wal_receiver = Process(
        replica
            .sql("postgres", "SELECT pid FROM pg_stat_wal_receiver")
            .parse()
            .unwrap(),
    );
    wal_receiver.pause();
    // Publish twice, and cancel the primary's wait for the replica each time. The retry must fail
    // too, although the primary has already committed the message locally.
    for _ in 0..2 {
        let reply = thread::scope(|scope| {
            let publishing = scope.spawn(|| bob.call_json(keyed_publish("second")));
            while !publishing.is_finished() {
                primary.sql(
                    "postgres",
                    &format!("SELECT pg_cancel_backend(pid) FROM ({SYNC_REP_WAITERS}) AS waiting"),
                );
            }
            publishing.join().unwrap()
        });
        assert_eq!(reply.code(), "storage");
    }
    wal_receiver.resume();
    assert_eq!(publish_with_retry(&mut bob, "second"), 2);

    replica.kill();
    assert_eq!(wait_for_durability(&hub, "no-replica")["healthy"], false);
    assert!(
        bob.call_json(keyed_publish("third"))
            .error()
            .1
            .contains("not stored:")
    );
    primary.set("synchronous_standby_names = ''");
    wait_for_durability(&hub, "one-machine");
    publish_with_retry(&mut bob, "third");
    assert_eq!(history(&hub, "logs.shop"), ["first", "second", "third"]);
}

#[test]
#[ignore = "system test"]
fn delivery_continues_after_async_failover_loses_message() {
    let (mut primary, replica, url) = start_replicated();
    let hub = with_postgres(&url, hub::builder()).start();
    // This level means that replication is asynchronous.
    wait_for_durability(&hub, "two-machines-soon");
    let mut bob = hub.client(Encoding::Json);
    let mut eve = subscriber(&hub, "logs.shop");
    publish_with_retry(&mut bob, "safe");
    let flushed_lsn = primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
    replica.wait_for(
        "postgres",
        &format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{flushed_lsn}'"),
    );

    // Disconnect the replica, so that it misses the next message.
    replica.set("primary_conninfo = ''");
    wait_for_durability(&hub, "one-machine");
    publish_with_retry(&mut bob, "lost");

    primary.kill();
    replica.promote();
    assert_eq!(
        publish_with_retry(&mut bob, "new"),
        3,
        "sequence numbers must not be reused"
    );
    assert_eq!(
        [0; 3].map(|_| eve.event().get("data").clone()),
        ["safe", "lost", "new"]
    );
    assert_eq!(history(&hub, "logs.shop"), ["safe", "new"]);
}

#[test]
#[ignore = "system test"]
fn caches_reload_after_failover_despite_equal_versions() {
    let (mut primary, replica, url) = start_replicated();
    let alpha = with_postgres(&url, hub::builder().name("alpha")).start();
    let flushed_lsn = primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
    replica.wait_for(
        "postgres",
        &format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{flushed_lsn}'"),
    );
    replica.set("primary_conninfo = ''");
    replica.wait_for(
        "postgres",
        "SELECT 1 WHERE NOT EXISTS (SELECT FROM pg_stat_wal_receiver)",
    );

    // The server caches retained messages, channels, groups and ACLs, each under a version number.
    // Change each of them once in both databases, so that the versions are equal although the
    // contents differ.
    let change = |hub: &hubbub_tests::Hub, name: &str| {
        // MQTT reason codes below 0x80 indicate success.
        assert!(
            Connect::default().connect(hub).publish(
                &format!("state/{name}"),
                name,
                /* retain */ true
            ) < 0x80
        );
        let mut operator = hub.operator();
        for line in [
            "create NAME about-NAME",
            "subscribe jobs group=NAME ack=on",
            "allow everyone NAME read",
        ] {
            operator.call(&line.replace("NAME", name)).ok();
        }
    };
    change(&alpha, "lost");
    replica.promote();
    change(
        &with_postgres(&replica.url("postgres"), hub::builder().name("beta")).start(),
        "survivor",
    );
    primary.kill();

    let mut operator = alpha.operator();
    let mut reply_contains =
        |line: &str, text: &str| operator.call(line).raw_json().to_string().contains(text);
    wait::until("the channel topics to be reloaded", || {
        (reply_contains("channels", "about-survivor") && !reply_contains("channels", "about-lost"))
            .then_some(())
    });
    for list in ["groups", "access"] {
        wait::until(list, || {
            (reply_contains(list, "survivor") && !reply_contains(list, "lost")).then_some(())
        });
    }
    wait::until("the retained message", || {
        let mut app = Connect::default().connect(&alpha);
        app.subscribe("state/+", 0);
        // 0x31 is a retained PUBLISH.
        app.expect(0x31)
            .ends_with(b"survivor")
            .then(|| app.assert_no_packets())
    });
}
