//! Dropped connections, a slow or full database, and a server that hangs in a transaction.

use crate::postgres::{
    history, keyed_publish, publish_with_retry, subscriber, wait_for_durability, with_postgres,
};
use hubbub_tests::environment::postgres::{self, Postgres};
use hubbub_tests::{Encoding, Program, hub};
use rustix::process::Signal;
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Starts a proxy to PostgreSQL and returns its port.
///
/// The proxy breaks the first connection that sends `marker`: it drops the response to that
/// connection's next `COMMIT` and closes the socket to the hub, but keeps the socket to PostgreSQL
/// open.
fn start_faulty_proxy(pg: &Postgres, marker: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let database_port = pg.port();
    let port = listener.local_addr().unwrap().port();
    let marker_seen = Arc::new(AtomicBool::new(false));
    thread::spawn(move || {
        for hub_stream in listener.incoming().flatten() {
            let connection = Arc::new((
                hub_stream,
                TcpStream::connect(("127.0.0.1", database_port)).unwrap(),
                AtomicBool::new(false),
            ));
            let upstream = connection.clone();
            let marker_seen = marker_seen.clone();
            thread::spawn(move || {
                let (hub_stream, database_stream, is_marked) = &*upstream;
                forward(hub_stream, database_stream, marker, || {
                    is_marked.fetch_or(!marker_seen.swap(true, Ordering::SeqCst), Ordering::SeqCst);
                    true
                })
            });
            thread::spawn(move || {
                let (hub_stream, database_stream, is_marked) = &*connection;
                forward(database_stream, hub_stream, "COMMIT", || {
                    !is_marked.load(Ordering::SeqCst)
                })?;
                hub_stream.shutdown(Shutdown::Both)?;
                io::copy(&mut &*database_stream, &mut io::sink())
            });
        }
    });
    port
}

/// Copies bytes until the stream ends, or until a chunk contains `marker` and `should_continue`
/// returns `false`.
fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    marker: &str,
    should_continue: impl Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    to.set_nodelay(true)?;
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0
            || memchr::memmem::find(&buffer[..length], marker.as_bytes()).is_some()
                && !should_continue()
        {
            return Ok(());
        }
        to.write_all(&buffer[..length])?;
    }
}

/// Installs a trigger that runs `statement` before inserting a durable message whose payload
/// contains `marker`. Durable messages have `origin = 1`.
fn on_insert(pg: &Postgres, url: &str, marker: &str, statement: &str) {
    let sql = format!(
        "CREATE FUNCTION trouble() RETURNS trigger LANGUAGE plpgsql
         AS $$ BEGIN {statement}; RETURN new; END $$;
         CREATE TRIGGER trouble BEFORE INSERT ON hubbub.message FOR EACH ROW
         WHEN (new.payload LIKE '%{marker}%' AND new.origin = 1) EXECUTE FUNCTION trouble()"
    );
    pg.sql(url, &sql);
}

#[test]
#[ignore = "system test"]
fn in_doubt_commit_is_stored_and_delivered_once() {
    let pg = postgres::shared();
    let url = pg.create_database().replace(
        &pg.port().to_string(),
        &start_faulty_proxy(pg, "break-connection").to_string(),
    );
    let hub = with_postgres(&url, hub::builder()).start();
    let mut readers = ["logs.shop", "logs.shop group=workers ack=on in_flight=9"]
        .map(|args| subscriber(&hub, args));
    let mut bob = hub.client(Encoding::Json);
    publish_with_retry(&mut bob, "first");
    // Wait for this message to be delivered before breaking the connection. Otherwise, the worker's
    // claim on the job could be part of the interrupted commit, and the job would be delayed until
    // that claim expired.
    for reader in &mut readers {
        assert_eq!(reader.event().get("data"), "first");
    }

    let mut publish = keyed_publish("second");
    publish["headers"] = serde_json::json!({"title": "break-connection"});
    assert!(
        bob.call_json(publish)
            .error()
            .1
            .contains("may or may not be stored")
    );
    assert_eq!(
        [
            publish_with_retry(&mut bob, "second"),
            publish_with_retry(&mut bob, "third")
        ],
        [2, 3]
    );
    for mut reader in readers {
        assert_eq!(
            [0; 2].map(|_| reader.event().get("data").clone()),
            ["second", "third"]
        );
    }
    assert_eq!(history(&hub, "logs.shop"), ["first", "second", "third"]);
}

#[test]
#[ignore = "system test"]
fn slow_database_delays_only_durable_deliveries() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    // Block the insert until the test creates a table named `go`.
    on_insert(
        pg,
        &url,
        "slow",
        "WHILE NOT EXISTS (SELECT FROM pg_tables WHERE tablename = 'go') LOOP PERFORM \
         pg_sleep(0.1); END LOOP",
    );
    let mut bob = hub.client(Encoding::Json);
    let mut eve = subscriber(&hub, "chat logs.shop");
    thread::scope(|scope| {
        scope.spawn(|| {
            assert!(
                bob.call_json(keyed_publish("slow"))
                    .error()
                    .1
                    .contains("may or may not be stored")
            )
        });
        pg.wait_for(
            &url,
            "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = \
             current_database()",
        );
        eve.publish_without_reply("chat", "quick");
        assert_eq!(eve.event().get("data"), "quick");
    });

    wait_for_durability(&hub, "unavailable");
    pg.sql(&url, "CREATE TABLE go ()");
    wait_for_durability(&hub, "one-machine");
    assert_eq!(publish_with_retry(&mut bob, "slow"), 1);
    assert_eq!(eve.event().get("data"), "slow");
    eve.assert_no_events();
}

#[test]
#[ignore = "system test"]
fn commits_do_not_wait_for_the_search_index() {
    const BLOCKED: &str = "SELECT 1 FROM pg_stat_activity
        WHERE wait_event_type = 'Lock' AND datname = current_database()";
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    let mut lock_holder = Program::start(pg.psql(&url));
    let mut input = lock_holder.stdin();
    writeln!(input, "BEGIN; LOCK hubbub.search_index; SELECT 1;").unwrap();
    lock_holder.expect_line();

    let mut bob = hub.client(Encoding::Json);
    for n in 0..1_000 {
        bob.send_json(json!({"op": "publish", "channel": "logs.bulk", "data": n}));
    }
    pg.wait_for(&url, BLOCKED);
    hub.client(Encoding::Json)
        .call_json(keyed_publish("quick"))
        .ok();
    assert_eq!(pg.sql(&url, BLOCKED), "1");

    drop(input);
    pg.wait_for(&url, "SELECT 1 FROM hubbub.search_index LIMIT 1");
}

/// Simulates the full disk by raising PostgreSQL's `disk_full` error.
#[test]
#[ignore = "system test"]
fn full_disk_rejects_publish_without_consuming_sequence_number() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    on_insert(pg, &url, "large", "RAISE disk_full");
    let mut bob = hub.client(Encoding::Json);
    assert!(
        bob.call_json(keyed_publish("large"))
            .error()
            .1
            .contains("the database disk is full")
    );
    assert_eq!(publish_with_retry(&mut bob, "small"), 1);
}

#[test]
#[ignore = "system test"]
fn channel_lock_is_released_if_server_hangs_in_transaction() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let [hanging, other] =
        ["alpha", "beta"].map(|name| with_postgres(&url, hub::builder().name(name)).start());
    let mut bob = hanging.client(Encoding::Json);
    publish_with_retry(&mut bob, "first");

    let mut lock_holder = Program::start(pg.psql(&url));
    let mut input = lock_holder.stdin();
    writeln!(
        input,
        "BEGIN; SELECT 1 FROM hubbub.channel WHERE name = 'logs.shop' FOR UPDATE;"
    )
    .unwrap();
    lock_holder.expect_line();
    bob.send_json(keyed_publish("never"));
    pg.wait_for(
        &url,
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = \
         current_database()",
    );
    // The server is now waiting for the row lock. Suspend it and then end the `psql` session, so
    // that the server acquires the lock while it is suspended.
    hanging.process().pause();
    drop(input);

    // The suspended server was also responsible for delivering messages published with the SQL
    // function `hubbub_publish`. The other server must take over that job.
    let mut eve = subscriber(&other, "orders");
    pg.sql(&url, "SELECT hubbub_publish('orders', 'paid')");
    assert_eq!(
        publish_with_retry(&mut other.client(Encoding::Json), "second"),
        2
    );
    assert_eq!(eve.message().get("data"), "paid");
}

#[test]
#[ignore = "system test"]
fn shutdown_exits_with_error_if_flush_fails() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let mut hub = with_postgres(&url, hub::builder()).start();
    pg.sql(
        &url,
        "ALTER TABLE hubbub.message ADD CHECK (payload NOT LIKE '%unsaved%')",
    );
    hub.client(Encoding::Json).call("publish chat unsaved").ok();
    hub.terminate();
    assert_eq!(hub.wait_exit().code(), Some(1));
    assert!(hub.log().contains("cannot save all data"));
}

#[test]
#[ignore = "system test"]
fn stop_signal_ends_a_start_that_waits_for_the_database() {
    let pg = postgres::shared();
    let url = pg.create_database();
    with_postgres(&url, hub::builder()).start().kill();
    let mut lock_holder = Program::start(pg.psql(&url));
    let mut input = lock_holder.stdin();
    writeln!(input, "BEGIN; LOCK TABLE hubbub.mqtt_session; SELECT 1;").unwrap();
    lock_holder.expect_line();

    let builder = hub::builder();
    let mut command = builder.command();
    command.args(["--store", &url, "--drain-deadline", "100ms"]);
    command.args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    command.args(["--data-dir", "data", "--run-dir", "run"]);
    let server = Program::start(command);
    pg.wait_for(
        &url,
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = \
         current_database()",
    );
    server.process().signal(Signal::TERM);
    let finished = server.finish();
    let output = format!("{}{}", finished.stdout, finished.stderr);
    assert!(output.contains("stopped while waiting"), "{output}");
}
