//! Whoever publishes where, a durable channel has one order, and every subscriber hears all of it.

use crate::library::{member, Items};
use crate::{cluster, history, insist, Load, Running};
use futures::executor::block_on;
use hubbub_client::Delivery;
use hubbub_tests::postgres::{self, Postgres};
use hubbub_tests::Encoding;
use serde_json::json;
use std::thread;

/// Messages that are published before each server is killed, and while it is gone.
const MESSAGES: u64 = 300;

/// Checks that the database and each reader have exactly what was acknowledged, in the order of its numbers.
pub fn compare(
    mut acknowledged: Vec<(u64, String)>,
    heard: &[Items<Delivery>],
    server: &Postgres,
    database: &str,
) {
    acknowledged.sort();
    let count = acknowledged.len();
    assert!(
        acknowledged.iter().map(|(seq, _)| *seq).eq(1..=count as u64),
        "a number is missing, or there twice"
    );
    for (n, heard) in heard.iter().enumerate() {
        let wrong =
            messages(heard, count).into_iter().zip(&acknowledged).find(|(heard, sent)| heard != *sent);
        assert_eq!(wrong, None, "reader {n}");
    }
    let kept = server
        .sql(database, "SELECT seq, message FROM hubbub.history WHERE channel = 'logs.shop' ORDER BY place");
    let lines = acknowledged.iter().map(|(seq, text)| format!("{seq}|{text}"));
    assert!(kept.lines().eq(lines), "the database has something else");
    println!("{count} messages were acknowledged, kept and heard");
}

/// The next messages of a subscription: their number and text. Nothing may be missing.
fn messages(items: &Items<Delivery>, count: usize) -> Vec<(u64, String)> {
    let mut found = Vec::new();
    while found.len() < count {
        match items.next().1 {
            Delivery::Message(message) => found.push((message.seq, message.data.get().replace('"', ""))),
            Delivery::Gap(gap) => panic!("a gap of {} after {:?}", gap.missed, found.last()),
            Delivery::Disconnected | Delivery::Reconnected => {}
        }
    }
    found
}

#[test]
fn three_servers_have_one_history_while_each_is_killed_in_turn() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let mut cluster = cluster(&url);
    let readers: Vec<_> = (0..3).map(|n| member(&cluster.addrs(n), &format!("reader{n}"))).collect();
    let heard: Vec<_> = readers.iter().map(|reader| reader.subscribe("logs.shop")).collect();
    let load = &Load::default();
    let acknowledged = thread::scope(|scope| {
        let running = Running(load);
        let publishers = [0, 1, 2, 3, 4, 5].map(|n| {
            let client = member(&cluster.addrs(n), &format!("p{n}")).client;
            scope.spawn(move || {
                load.publish(n, |text| block_on(client.publish("logs.shop", text)).unwrap().seq)
            })
        });
        for at in 0..3 {
            running.more(MESSAGES);
            cluster.kill(at);
            running.more(MESSAGES);
            cluster.restart_in_place(at);
            cluster.wait_joined();
        }
        running.more(MESSAGES);
        drop(running);
        publishers.into_iter().flat_map(|publisher| publisher.join().unwrap()).collect()
    });
    compare(acknowledged, &heard, server, &url);
}

/// Without the library, which drops what comes twice.
#[test]
fn a_subscriber_that_moves_under_load_goes_on_exactly_after_its_last_message() {
    let Some(server) = postgres::shared() else { return };
    let (cluster, load) = (cluster(&server.database()), &Load::default());
    thread::scope(|scope| {
        let running = Running(load);
        for n in 0..6 {
            let mut client = cluster.client(n % 3, Encoding::Json);
            scope.spawn(move || load.publish(n, |text| insist(&mut client, text)));
        }
        let (mut since, mut seq) = (json!("1h"), 0);
        for round in 0..30 {
            let mut reader = cluster.client(round % 3, Encoding::Json);
            reader.ask_object(json!({"op": "hello", "ids": true})).ok();
            let channel = ["logs.shop", "logs.>"][round % 2];
            reader.ask_object(json!({"op": "subscribe", "channel": channel, "since": since})).ok();
            running.more(10);
            for event in reader.events_so_far().iter().filter(|event| event.json["event"] == "message") {
                seq += 1;
                assert_eq!(event.get("seq"), seq, "round {round}");
                since = event.get("id").clone();
            }
        }
    });
}

#[test]
fn a_publisher_that_wants_no_echo_gets_none_from_the_database() {
    let Some(server) = postgres::shared() else { return };
    let cluster = cluster(&server.database());
    thread::scope(|scope| {
        for n in 0..6 {
            let (mut client, name) = (cluster.client(n % 3, Encoding::Json), format!("p{n}"));
            client.ask_object(json!({"op": "hello", "name": name, "echo": false})).ok();
            client.ask("subscribe logs.shop").ok();
            scope.spawn(move || {
                (0..100).for_each(|_| drop(client.ask("publish logs.shop hello")));
                assert!(client.events_so_far().iter().all(|event| event.json["from"] != *name));
            });
        }
    });
}

#[test]
fn a_page_begins_after_the_message_of_another_server() {
    let Some(server) = postgres::shared() else { return };
    let cluster = cluster(&server.database());
    for (from, to) in [(0, 1), (1, 0)] {
        let id = cluster.client(from, Encoding::Json).ask("publish logs.shop last").json()["id"].clone();
        let page = json!({"op": "history", "channel": "logs.shop", "after": id});
        assert_eq!(cluster.client(to, Encoding::Json).ask_object(page).json()["messages"], json!([]));
    }
}

#[test]
fn what_a_dead_server_has_accepted_is_in_the_history_of_the_others() {
    let Some(server) = postgres::shared() else { return };
    let mut cluster = cluster(&server.database());
    let mut bob = cluster.named(0, Encoding::Json, "bob");
    for text in ["kept", "too"] {
        bob.ask(&format!("publish logs.shop {text}")).ok();
    }
    bob.ask("publish chat hello").ok();
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
    drop(bob);
    cluster.terminate(0);
    assert_eq!(history(cluster.hub(1), "logs.shop"), ["kept", "too"]);
    assert_eq!(history(cluster.hub(1), "chat"), ["hello"]);
}
