//! Reads and subscriptions while the database is unavailable, and after it was restored from a backup.

use crate::library::{member, Items};
use crate::{insist, on, promises};
use futures::executor::block_on;
use hubbub_client::Delivery;
use hubbub_tests::postgres::{self, Postgres};
use hubbub_tests::{hub, Encoding, Hub};

/// Returns the payloads of the next messages, and fails at a gap.
fn next_texts<const N: usize>(items: &Items<Delivery>) -> [String; N] {
    std::array::from_fn(|_| loop {
        match items.next().1 {
            Delivery::Message(message) => break message.data.get().replace('"', ""),
            Delivery::Gap(gap) => panic!("{gap:?}"),
            Delivery::Disconnected | Delivery::Reconnected => {}
        }
    })
}

/// Returns the name of the database.
fn allow_connections<'a>(server: &Postgres, url: &'a str, is_allowed: bool) -> &'a str {
    let name = url.rsplit('/').next().unwrap();
    server.sql(&server.url("postgres"), &format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {is_allowed}"));
    name
}

/// Makes a hub's database unavailable.
fn cut_off(server: &Postgres, url: &str, hub: &Hub) {
    let name = allow_connections(server, url, false);
    let end =
        format!("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = '{name}'");
    server.sql(&server.url("postgres"), &end);
    promises(hub, "unavailable");
}

#[test]
fn the_messages_in_memory_do_not_pass_for_the_history_during_an_outage() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let mut hub = on(&url, hub::builder()).start();
    hub.client(Encoding::Json).ask("publish chat stored").ok();
    hub.terminate();
    hub.wait_end();
    let mut hub = on(&url, hub::builder()).start();
    let mut bob = hub.client(Encoding::Json);
    cut_off(server, &url, &hub);
    bob.ask("publish chat unsaved").ok();

    assert_eq!(bob.ask("history chat").code(), "storage");
    assert_eq!(hub.http("GET /v1/history?channel=chat", &[], "").code(), 50701);
    for poll in ["json?poll=1", "raw?poll=1", "json?poll=1&since=latest"] {
        assert_eq!(hub.http(&format!("GET /chat/{poll}"), &[], "").status, 507, "{poll}");
    }

    // A stream still gets live messages.
    let mut stream = hub.stream("/chat/json?since=all", &[]);
    let mut next = || serde_json::from_str::<serde_json::Value>(&stream.must_line()).unwrap();
    let events = [0; 3].map(|_| next());
    assert_eq!(events.each_ref().map(|event| event["event"].clone()), ["open", "message", "gap"]);
    assert_eq!(events[2]["message"], "the database did not answer; its earlier messages may be missing");
    bob.ask("publish chat live").ok();
    assert_eq!(next()["message"], "live");

    let list = bob.ask("channels").json().clone();
    assert_eq!(list["channels"][0]["name"], "chat");
    assert_eq!(list["missing"][0], "the database");

    // The log is complete once the server has ended.
    hub.terminate();
    hub.wait_end();
    let log = hub.log();
    let is_read_error =
        |line: &&str| line.contains("cannot read from the database") && line.to_lowercase().contains("error");
    assert_eq!(log.lines().filter(is_read_error).count(), 1, "{log}");
}

#[test]
fn a_subscriber_gets_live_messages_during_an_outage_and_durable_ones_after_it() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let hub = on(&url, hub::builder()).start();
    let (mut bob, reader) = (hub.client(Encoding::Json), member(&hub.addr().to_string(), "reader"));
    let cursor = block_on(reader.client.subscribe(["other"])).unwrap().start().unwrap();
    insist(&mut bob, "missed");

    cut_off(server, &url, &hub);

    // An id alone cannot express that only the durable messages are still to come.
    assert_eq!(bob.ask(&format!("subscribe * logs.* since={}", cursor.id)).code(), "storage");
    let items = Items::of(block_on(reader.client.subscribe_since(["*", "logs.*"], cursor)).unwrap());
    bob.ask("publish chat live").ok();
    assert_eq!(next_texts(&items), ["live"]);

    allow_connections(server, &url, true);
    insist(&mut bob, "later");
    assert_eq!(next_texts(&items), ["missed", "later"]);
}

#[test]
fn a_subscriber_gets_new_messages_whose_numbers_repeat_after_a_restore() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let hub = on(&url, hub::builder()).start();
    let reader = member(&hub.addr().to_string(), "reader");
    let (mut bob, items) = (hub.client(Encoding::Json), reader.subscribe("logs.>"));
    assert_eq!([insist(&mut bob, "saved"), insist(&mut bob, "lost")], [1, 2]);
    assert_eq!(next_texts(&items), ["saved", "lost"]);

    let (addr, _) = hub.kill();
    let restore = "DELETE FROM hubbub.message WHERE server = 0 AND seq = 2;
        UPDATE hubbub.channel SET last_seq = 1 WHERE name = 'logs.shop';
        UPDATE hubbub.durable_position SET position = (SELECT place FROM hubbub.message WHERE server = 0)";
    server.sql(&url, restore);
    let hub = on(&url, hub::builder().name("restored").listen(addr)).start();
    assert_eq!(insist(&mut hub.client(Encoding::Json), "new"), 2);
    assert_eq!(next_texts(&items), ["new"]);
}
