//! A connection that is cut, a database that is slow or full, and a hub that hangs.

use crate::{history, insist, keyed, on, promises, subscriber};
use hubbub_tests::postgres::{self, Postgres};
use hubbub_tests::{hub, Encoding};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::thread;

/// Passes connections on, and returns its port. It cuts the first one that carries the word, when the commit is done and its
/// answer is on the way. PostgreSQL does not notice.
fn cutting(server: &Postgres, word: &'static str) -> u16 {
    let (listener, to) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.port());
    let (port, was_seen) = (listener.local_addr().unwrap().port(), Arc::new(AtomicBool::new(false)));
    thread::spawn(move || {
        for hub in listener.incoming().flatten() {
            let ends =
                Arc::new((hub, TcpStream::connect(("127.0.0.1", to)).unwrap(), AtomicBool::new(false)));
            let (same, was_seen) = (ends.clone(), was_seen.clone());
            thread::spawn(move || {
                let (hub, database, is_marked) = &*same;
                pass(hub, database, word, || {
                    is_marked.fetch_or(!was_seen.swap(true, Ordering::SeqCst), Ordering::SeqCst);
                    true
                })
            });
            thread::spawn(move || {
                let (hub, database, is_marked) = &*ends;
                pass(database, hub, "COMMIT", || !is_marked.load(Ordering::SeqCst))?;
                hub.shutdown(Shutdown::Both)?;
                io::copy(&mut &*database, &mut io::sink())
            });
        }
    });
    port
}

/// Copies bytes, and asks at a word whether to go on.
fn pass(mut from: &TcpStream, mut to: &TcpStream, word: &str, goes_on: impl Fn() -> bool) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    to.set_nodelay(true)?;
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 || memchr::memmem::find(&buffer[..length], word.as_bytes()).is_some() && !goes_on() {
            return Ok(());
        }
        to.write_all(&buffer[..length])?;
    }
}

/// Has PostgreSQL do something before it adds a message that has this word.
fn on_insert(server: &Postgres, url: &str, word: &str, statement: &str) {
    let sql = format!(
        "CREATE FUNCTION trouble() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {statement}; RETURN new; END $$;
         CREATE TRIGGER trouble BEFORE INSERT ON hubbub.message FOR EACH ROW
         WHEN (new.payload LIKE '%{word}%' AND new.origin = 1) EXECUTE FUNCTION trouble()"
    );
    server.sql(url, &sql);
}

#[test]
fn a_message_whose_answer_is_cut_off_is_kept_heard_and_done_once() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database().replace(&server.port().to_string(), &cutting(server, "scissors").to_string());
    let hub = on(&url, hub::builder()).start();
    let mut readers =
        ["logs.shop", "logs.shop group=workers ack=on in_flight=9"].map(|to| subscriber(&hub, to));
    let mut bob = hub.client(Encoding::Json);
    insist(&mut bob, "first");
    // Otherwise its claim may share the commit that is cut off, and the job waits for the end of that lease.
    for reader in &mut readers {
        assert_eq!(reader.event().get("data"), "first");
    }
    let mut publish = keyed("second");
    publish["headers"] = serde_json::json!({"title": "scissors"});
    assert!(bob.ask_object(publish).refusal().1.contains("may be stored or not"));
    assert_eq!([insist(&mut bob, "second"), insist(&mut bob, "third")], [2, 3]);
    for mut reader in readers {
        assert_eq!([0; 2].map(|_| reader.event().get("data").clone()), ["second", "third"]);
    }
    assert_eq!(history(&hub, "logs.shop"), ["first", "second", "third"]);
}

#[test]
fn a_slow_database_holds_up_kept_channels_alone() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let hub = on(&url, hub::builder()).start();
    on_insert(server, &url, "slow", "WHILE NOT EXISTS (SELECT FROM pg_tables WHERE tablename = 'go') LOOP PERFORM pg_sleep(0.1); END LOOP");
    let (mut bob, mut eve) = (hub.client(Encoding::Json), subscriber(&hub, "chat logs.shop"));
    thread::scope(|scope| {
        scope.spawn(|| assert!(bob.ask_object(keyed("slow")).refusal().1.contains("may be stored or not")));
        server.wait_for(
            &url,
            "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()",
        );
        eve.ask("publish chat quick").ok();
        assert_eq!(eve.event().get("data"), "quick");
    });
    promises(&hub, "unavailable");
    server.sql(&url, "CREATE TABLE go ()");
    promises(&hub, "one-machine");
    assert_eq!(insist(&mut bob, "slow"), 1);
    assert_eq!(eve.event().get("data"), "slow");
    eve.nothing_more();
}

/// With the error that PostgreSQL has for it, and not a real disk.
#[test]
fn a_full_disk_refuses_and_uses_no_number() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let hub = on(&url, hub::builder()).start();
    on_insert(server, &url, "large", "RAISE disk_full");
    let mut bob = hub.client(Encoding::Json);
    assert!(bob.ask_object(keyed("large")).refusal().1.contains("the disk of the database is full"));
    assert_eq!(insist(&mut bob, "small"), 1);
}

#[test]
fn a_hub_that_hangs_in_a_transaction_lets_go_of_its_channel() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let [hanging, other] = ["alpha", "beta"].map(|name| on(&url, hub::builder().name(name)).start());
    let mut bob = hanging.client(Encoding::Json);
    insist(&mut bob, "first");
    let mut holder = hubbub_tests::Program::start(server.psql(&url));
    let mut input = holder.stdin();
    writeln!(input, "BEGIN; SELECT 1 FROM hubbub.channel WHERE name = 'logs.shop' FOR UPDATE;").unwrap();
    holder.must_line();
    bob.say_object(keyed("never"));
    server.wait_for(
        &url,
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()",
    );
    hanging.process().pause();
    drop(input);
    // It was also the one that publishes for applications.
    let mut eve = subscriber(&other, "orders");
    server.sql(&url, "SELECT hubbub_publish('orders', 'paid')");
    assert_eq!(insist(&mut other.client(Encoding::Json), "second"), 2);
    assert_eq!(eve.message().get("data"), "paid");
}

#[test]
fn a_stop_that_cannot_save_exits_with_an_error() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let mut hub = on(&url, hub::builder()).start();
    server.sql(&url, "ALTER TABLE hubbub.message ADD CHECK (payload NOT LIKE '%unsaved%')");
    hub.client(Encoding::Json).ask("publish chat unsaved").ok();
    hub.terminate();
    assert_eq!(hub.wait_end().code(), Some(1));
    assert!(hub.log().contains("not everything could be saved"));
}
