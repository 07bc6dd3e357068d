//! Reads and subscriptions while the database is unavailable, and after it was restored from a
//! backup.

use crate::cluster::library::{TimedStream, library_client};
use crate::postgres::{publish_with_retry, wait_for_durability, with_postgres};
use futures::executor::block_on;
use hubbub_client::Delivery;
use hubbub_tests::environment::postgres::{self, Postgres};
use hubbub_tests::{Encoding, Hub, hub};

/// Returns the payloads of the next `N` messages, and panics on a gap.
fn next_texts<const N: usize>(subscription: &TimedStream<Delivery>) -> [String; N] {
    std::array::from_fn(|_| {
        loop {
            match subscription.next().1 {
                Delivery::Message(message) => break message.data.get().replace('"', ""),
                Delivery::Gap(gap) => panic!("{gap:?}"),
                Delivery::Disconnected | Delivery::Reconnected => {}
            }
        }
    })
}

/// Allows or forbids new connections to the database at `url`, and returns the database's name.
fn allow_connections<'a>(pg: &Postgres, url: &'a str, is_allowed: bool) -> &'a str {
    let name = url.rsplit('/').next().unwrap();
    pg.sql(
        &pg.url("postgres"),
        &format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {is_allowed}"),
    );
    name
}

/// Closes all connections to the database, blocks new ones, and waits until `hub` reports the
/// outage.
fn start_outage(pg: &Postgres, url: &str, hub: &Hub) {
    let name = allow_connections(pg, url, /* is_allowed */ false);
    let terminate = format!(
        "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = '{name}'"
    );
    pg.sql(&pg.url("postgres"), &terminate);
    wait_for_durability(hub, "unavailable");
}

#[test]
#[ignore = "system test"]
fn cached_history_is_not_reported_as_complete_during_outage() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let mut hub = with_postgres(&url, hub::builder()).start();
    hub.client(Encoding::Json).call("publish chat stored").ok();
    hub.terminate();
    hub.wait_exit();

    let mut hub = with_postgres(&url, hub::builder()).start();
    let mut bob = hub.client(Encoding::Json);
    start_outage(pg, &url, &hub);
    assert_eq!(bob.call("publish chat unsaved").code(), "storage");

    assert_eq!(bob.call("history chat").code(), "storage");
    assert_eq!(
        hub.http("GET /v1/history?channel=chat", &[], "").code(),
        50701
    );
    for poll in ["json?poll=1", "raw?poll=1", "json?poll=1&since=latest"] {
        assert_eq!(
            hub.http(&format!("GET /chat/{poll}"), &[], "").status,
            503,
            "{poll}"
        );
    }

    // A streaming subscription still receives new messages, after a `gap` event.
    let mut stream = hub.stream("/chat/json?since=all", &[]);
    let mut next = || serde_json::from_str::<serde_json::Value>(&stream.expect_line()).unwrap();
    let events = [0; 3].map(|_| next());
    assert_eq!(
        events.each_ref().map(|event| event["event"].clone()),
        ["open", "message", "gap"]
    );
    assert_eq!(
        events[2]["message"],
        "no response from the database; earlier messages may be missing"
    );
    assert_eq!(bob.call("publish chat live").code(), "storage");
    assert_eq!(next()["message"], "live");

    let list = bob.call("channels").json().clone();
    assert_eq!(list["channels"][0]["name"], "chat");
    assert_eq!(list["missing"][0], "the database");

    // The log is complete only after the server has exited.
    hub.terminate();
    hub.wait_exit();
    let log = hub.log();
    let is_read_error = |line: &&str| {
        line.contains("cannot read from the database") && line.to_lowercase().contains("error")
    };
    assert_eq!(log.lines().filter(is_read_error).count(), 1, "{log}");
}

#[test]
#[ignore = "system test"]
fn outage_delays_only_durable_messages() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    let mut bob = hub.client(Encoding::Json);
    let reader = library_client(&hub.addr().to_string(), "reader");
    let cursor = block_on(reader.client.subscribe(["other"]))
        .unwrap()
        .start_cursor()
        .unwrap();
    publish_with_retry(&mut bob, "missed");

    start_outage(pg, &url, &hub);

    // A cursor includes the subscriber's position among the durable messages, so the server can
    // replay them once the database is back. A plain message ID lacks that position, so it is
    // rejected during the outage.
    assert_eq!(
        bob.call(&format!("subscribe * logs.* since={}", cursor.id))
            .code(),
        "storage"
    );
    let subscription = TimedStream::spawn(
        block_on(reader.client.subscribe_since(["*", "logs.*"], cursor)).unwrap(),
    );
    assert_eq!(bob.call("publish chat live").code(), "storage");
    assert_eq!(next_texts(&subscription), ["live"]);

    allow_connections(pg, &url, /* is_allowed */ true);
    publish_with_retry(&mut bob, "later");
    assert_eq!(next_texts(&subscription), ["missed", "later"]);
}

#[test]
#[ignore = "system test"]
fn message_reusing_sequence_number_is_delivered_after_restore() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    let reader = library_client(&hub.addr().to_string(), "reader");
    let mut bob = hub.client(Encoding::Json);
    let subscription = reader.subscribe("logs.>");
    assert_eq!(
        [
            publish_with_retry(&mut bob, "saved"),
            publish_with_retry(&mut bob, "lost")
        ],
        [1, 2]
    );
    assert_eq!(next_texts(&subscription), ["saved", "lost"]);

    let (addr, _) = hub.kill();
    // Simulate restoring a backup that was taken before the second message. Durable messages have
    // `server = 0`, and `hlc` is their position in the global order.
    let restore = "DELETE FROM hubbub.message WHERE server = 0 AND seq = 2;
        UPDATE hubbub.channel SET last_seq = 1 WHERE name = 'logs.shop';
        UPDATE hubbub.durable_position
        SET position = (SELECT hlc FROM hubbub.message WHERE server = 0)";
    pg.sql(&url, restore);
    let hub = with_postgres(&url, hub::builder().name("restored").listen(addr)).start();
    assert_eq!(
        publish_with_retry(&mut hub.client(Encoding::Json), "new"),
        2
    );
    assert_eq!(next_texts(&subscription), ["new"]);
}
