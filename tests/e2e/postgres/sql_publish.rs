//! Publishing from an application's own transaction with the SQL function `hubbub_publish`.

use crate::postgres::{history, start_cluster, subscriber, with_postgres};
use hubbub_tests::environment::postgres;
use hubbub_tests::{Encoding, Program, hub};
use serde_json::json;
use std::io::Write;
use std::time::{Duration, Instant};

#[test]
#[ignore = "system test"]
fn publish_is_atomic_with_application_transaction() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let cluster = start_cluster(&url);
    pg.sql(
        &url,
        "CREATE TABLE orders (id int, state text); INSERT INTO orders VALUES (7, 'new')",
    );
    for channel in ["logs.orders", "chat"] {
        let mut readers = [0, 1, 2].map(|index| cluster.client(index, Encoding::Json));
        for reader in &mut readers {
            reader.call(&format!("subscribe {channel}"));
        }
        let update_order = |state: &str, commit_or_rollback: &str| {
            let headers = r#"{"title": "Shop", "edited": "now", "hops": "3"}"#;
            let sql = format!(
                "BEGIN; UPDATE orders SET state = '{state}' WHERE id = 7;
                 SELECT hubbub_publish('{channel}', 'order 7 is {state}', '{headers}');
                 {commit_or_rollback}"
            );
            pg.sql(&url, &sql);
        };
        update_order("lost", "ROLLBACK");
        update_order("paid", "COMMIT");
        for reader in &mut readers {
            let event = reader.event();
            assert_eq!(
                (event.get("data"), event.get("headers")),
                (&"order 7 is paid".into(), &json!({"title": "Shop"}))
            );
        }
    }
    assert_eq!(pg.sql(&url, "SELECT state FROM orders"), "paid");
}

#[test]
#[ignore = "system test"]
fn application_message_is_delivered_promptly() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let cluster = start_cluster(&url);
    let mut reader = subscriber(cluster.hub(2), "logs.orders");
    let mut application = Program::start(pg.psql(&url));
    let mut input = application.stdin();

    let mut latencies = [0; 41].map(|_| {
        let sent = Instant::now();
        writeln!(
            input,
            "SELECT hubbub_publish('logs.orders', json_build_object('id', 7));"
        )
        .unwrap();
        assert_eq!(reader.event().get("data"), &json!({"id": 7}));
        sent.elapsed()
    });

    latencies.sort();
    println!(
        "latency: median {:?}, maximum {:?}",
        latencies[20], latencies[40]
    );
    // Without `NOTIFY`, each message would wait up to a second, until a server next polled the
    // database. Check the lower quartile to tolerate a busy machine.
    assert!(latencies[10] < Duration::from_millis(500), "{latencies:?}");
}

#[test]
#[ignore = "system test"]
fn messages_are_published_once_in_order_despite_crashes() {
    const BATCH_SIZE: u64 = 2_000;
    let pg = postgres::shared();
    let url = pg.create_database();
    let mut cluster = start_cluster(&url);
    let publish = |batch: u64| {
        let numbers = format!(
            "generate_series({}, {})",
            batch * BATCH_SIZE + 1,
            (batch + 1) * BATCH_SIZE
        );
        pg.sql(
            &url,
            &format!("SELECT count(hubbub_publish('logs.n', to_jsonb(n))) FROM {numbers} AS n"),
        );
    };
    for index in 0..3 {
        publish(index as u64);
        cluster.kill(index);
    }
    // Publish while no server is running.
    publish(3);
    cluster.restart(0);
    pg.wait_for(
        &url,
        "SELECT 1 WHERE NOT EXISTS (SELECT FROM hubbub.incoming)",
    );
    assert!(
        history(cluster.hub(0), "logs.n")
            .into_iter()
            .eq(1..=4 * BATCH_SIZE)
    );
}

#[test]
#[ignore = "system test"]
fn invalid_arguments_raise_sql_error() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let hub = with_postgres(&url, hub::builder()).start();
    for (arguments, expected) in [
        ("'a..b', 'x'", "such as alerts.disk"),
        ("'$sys.x', 'x'", "invalid channel name"),
        ("NULL, 'x'", "invalid channel name"),
        ("repeat('a', 1025), 'x'", "invalid channel name"),
        ("repeat('a.', 32) || 'a', 'x'", "invalid channel name"),
        ("'a', NULL", "message must not be null"),
        ("'a', repeat('x', 1000000)", "the limit is 1000000 bytes"),
        ("'a', 'x', '[]'", "object with at most 64 string values"),
        (
            "'a', 'x', '{\"a\": 1}'",
            "object with at most 64 string values",
        ),
        ("'a', 'x', sender => ''", "invalid sender"),
    ] {
        let error = pg
            .try_sql(&url, &format!("SELECT hubbub_publish({arguments})"))
            .unwrap_err();
        assert!(error.contains(expected), "{arguments}: {error}");
    }

    let mut eve = subscriber(&hub, "a.>");
    pg.sql(&url, "CREATE ROLE shop LOGIN");
    let publish_to_longest_name =
        "SELECT hubbub_publish(repeat('a.', 31) || repeat('ü', 481), 'x')";
    let publish = || pg.try_sql(&url.replace("hubbub@", "shop@"), publish_to_longest_name);
    assert!(publish().unwrap_err().contains("permission denied"));
    pg.sql(
        &url,
        "GRANT EXECUTE ON FUNCTION hubbub_publish(text, text, jsonb, text) TO shop",
    );
    publish().unwrap();
    assert_eq!(eve.event().get("from"), "shop");
}

#[test]
#[ignore = "system test"]
fn default_privileges_admit_nobody() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let set_up = "CREATE ROLE visitor LOGIN;
        ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON FUNCTIONS TO visitor";
    pg.sql(&url, set_up);
    let restart = || with_postgres(&url, hub::builder()).start().kill();
    let may_publish = || {
        let select = "SELECT hubbub_publish('ops', 'x')";
        pg.try_sql(&url.replace("hubbub@", "visitor@"), select)
            .is_ok()
    };
    restart();
    assert!(!may_publish());

    let grant = "GRANT EXECUTE ON FUNCTION hubbub_publish(text, text, jsonb, text) TO visitor";
    pg.sql(&url, grant);
    restart();
    assert!(may_publish());

    // This is the state after an upgrade.
    pg.sql(&url, "UPDATE hubbub.hub SET restricted_function = 0");
    restart();
    assert!(!may_publish());
}

/// If the SQL function accepted a channel name that the server rejects, the message would remain in
/// `hubbub.incoming` forever.
#[test]
#[ignore = "system test"]
fn sql_function_and_server_agree_on_valid_names() {
    let pg = postgres::shared();
    let url = pg.create_database();
    let _hub = with_postgres(&url, hub::builder()).start();
    let names = [
        "büro",
        "bu\u{308}ro",
        "b%C3%BCro",
        "a b",
        "a  b",
        " a",
        "a .b",
        "50%",
        "50%25",
        "%.a",
        "v1%2E2",
        "v1%2e2",
        "%24SYS.a",
        "%24sys.a",
        "a.%24b",
        "a.$b",
        "❤️",
        "🏳️‍🌈",
        "a\u{fe0f}",
        "می‌خواهم",
    ];
    let characters = (1..0x3200)
        .chain(0xfd00..0x1_0000)
        .filter_map(char::from_u32)
        .filter(|ch| *ch != '.');
    let names: Vec<_> = names
        .map(String::from)
        .into_iter()
        .chain(characters.map(|ch| format!("_{ch}_")))
        .collect();
    for names in names.chunks(4_000) {
        let list = serde_json::to_string(names).unwrap().replace('\'', "''");
        let select = format!(
            "SELECT string_agg(hubbub.is_channel(name)::int::text, '' ORDER BY n)
            FROM json_array_elements_text('{list}') WITH ORDINALITY AS names (name, n)"
        );
        let verdicts = pg.sql(&url, &select);
        assert_eq!(verdicts.len(), names.len());
        for (name, verdict) in names.iter().zip(verdicts.chars()) {
            assert_eq!(
                verdict == '1',
                hubbub_shared::names::validate_channel_name(name).is_ok(),
                "{name:?}"
            );
        }
    }
}
